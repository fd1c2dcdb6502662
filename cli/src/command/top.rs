//! Implements `tidewire top`.

use std::time::Duration;

use console::Term;
use tidewire_client::{AdminClient, CommandError, ExitStatus, wall_now};

use crate::args::top::TopArgs;
use crate::output::top::{TopOrder, TopView};
use crate::output::{OutputFormat, print, redraw};
use crate::process::ShutdownSignals;

/// How long an outdated sample stays on the screen before the error replaces it.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(
    client: &AdminClient,
    args: TopArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let first = sample(client, args.sort).await?;
    let can_redraw = Term::stdout().is_term()
        && std::env::var_os("TERM").is_none_or(|terminal| terminal != "dumb");
    if args.once || !can_redraw || matches!(format, OutputFormat::Json | OutputFormat::Yaml) {
        return print(format, &first, |_| first.render(usize::MAX));
    }
    let mut signals = ShutdownSignals::listen()?;
    tokio::select! {
        () = signals.recv() => Ok(()),
        result = refresh(client, &args, first) => result,
    }
}

/// Redraws the screen at every interval, also while the cluster is unreachable.
async fn refresh(client: &AdminClient, args: &TopArgs, first: TopView) -> Result<(), CommandError> {
    let mut latest: Result<TopView, CommandError> = Ok(first);
    loop {
        let (height, width) = Term::stdout().size();
        // The cursor occupies the last row.
        let height = usize::from(height).saturating_sub(1);
        match latest {
            Ok(view) => redraw(&view.render(height), width.into(), height)?,
            Err(failure) if failure.exit == ExitStatus::Unreachable => {
                let text = format!("{}\n\nretrying; press Ctrl-C to quit", failure.lines());
                // Long lines wrap, so that the whole remedy is visible.
                redraw(&text, usize::MAX, height)?;
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(args.interval.duration()).await;
        latest = sample(&client.with_default_timeout(REFRESH_TIMEOUT), args.sort).await;
    }
}

async fn sample(client: &AdminClient, sort: TopOrder) -> Result<TopView, CommandError> {
    let cluster = super::cluster::status(client).await?;
    let tasks = super::task::all(client).await?.tasks;
    Ok(TopView::new(wall_now(), cluster, &tasks, sort)?)
}
