//! Sets up logging to stderr.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::LogFormat;
use crate::stderr::{self, Stderr};
use crate::systemd::{Journal, logs_to_journal};
use crate::terminal::EscapedFields;

static IS_STRUCTURED: AtomicBool = AtomicBool::new(false);

/// Whether a program reads this server's stderr, so that notes and errors have to be log events
/// too.
pub(crate) fn is_structured() -> bool {
    IS_STRUCTURED.load(Ordering::Relaxed)
}

/// Starts logging at the level in `TIDEWIRE_LOG`, by default `info` for servers and `warn` for
/// other commands.
pub(crate) fn start(format: LogFormat, server: bool) {
    let default = if server { "info" } else { "warn" };
    let mut filter = EnvFilter::try_from_env("TIDEWIRE_LOG").unwrap_or_else(|_| default.into());
    // Silence openraft by default, because it logs its internal steps, and routine failures as
    // errors. The coordinator reports leader changes, unreachable members and storage errors
    // itself.
    if filter.max_level_hint() <= Some(LevelFilter::INFO)
        && !filter.to_string().contains("openraft")
        && let Ok(silence) = "openraft=off".parse()
    {
        filter = filter.add_directive(silence);
    }
    // Cap libraries at debug level, because at trace level they log what they send, including
    // secret webhook URLs. Silence AWS's crates, because at any level they quote STS responses,
    // which can repeat a session token.
    let libraries = Targets::new()
        .with_default(LevelFilter::DEBUG)
        .with_target("tidewire", LevelFilter::TRACE)
        .with_target("aws", LevelFilter::OFF);
    let is_journal = server && logs_to_journal();
    let is_json = server && matches!(format, LogFormat::Json);
    IS_STRUCTURED.store(is_journal || is_json, Ordering::Relaxed);
    let has_colours =
        matches!(format, LogFormat::Text) && !is_journal && std::io::stderr().is_terminal();
    let stderr = if has_colours { Stderr::Coloured } else { Stderr::Plain };
    let writer =
        if is_journal { BoxMakeWriter::new(Journal) } else { BoxMakeWriter::new(move || stderr) };
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(has_colours);
    match format {
        // The journal also gets the errors of the command, which have several lines.
        LogFormat::Text if is_journal => log.finish().with(libraries).init(),
        LogFormat::Text => log.fmt_fields(EscapedFields).finish().with(libraries).init(),
        LogFormat::Json => log.json().finish().with(libraries).init(),
    }

    if server && let Err(error) = stderr::write_in_background() {
        tracing::warn!(%error, "cannot start a thread for the log, so a slow log can delay this server");
    }
}
