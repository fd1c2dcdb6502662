//! Implements `tidewire task translate`.

use std::io::IsTerminal;
use std::path::Path;

use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, offsets};
use tidewire_proto::cutover::v1::TranslateOffsetsRequest;

use crate::args::task::TranslateArgs;
use crate::command::wait::WAIT_TIMEOUT;
use crate::input;
use crate::output::translation::{TranslationsView, translations_table};
use crate::output::{OutputFormat, print, progress};

pub(super) async fn run(
    client: &AdminClient,
    args: TranslateArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let TranslateArgs { name, offsets: arguments, reverse } = args;
    let reads_stdin =
        arguments == ["-"] || (arguments.is_empty() && !std::io::stdin().is_terminal());
    let text = if reads_stdin { input::read_text(Path::new("-"))? } else { arguments.join(" ") };

    let request = TranslateOffsetsRequest {
        name: name.to_string(),
        offsets: offsets::parse(&text)?,
        reverse,
    };

    let object = format!("task {name}");
    progress(format, "reading the offset map and the records");
    let client = client.with_default_timeout(WAIT_TIMEOUT);
    let translations = client.call(&object, request, Admin::translate_offsets).await?.translations;

    let view = TranslationsView::new(name.as_str(), &translations);
    print(format, &view, |_| translations_table(&translations))?;
    match translations.iter().filter(|translation| !translation.is_exact).count() {
        0 => Ok(()),
        count => {
            let reason =
                format!("{count} of {} offsets have no exact translation", translations.len());
            Err(CommandError::new(ExitStatus::Refused, "inexact", object, reason)
                .remedy("see the reasons in the report"))
        }
    }
}
