//! Sets up logging to stderr.

mod rate_limit;

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use self::rate_limit::RaftRateLimit;
use crate::args::LogFormat;

/// Starts logging at the level in `TIDEWIRE_LOG`, by default `info` for servers and `warn` for
/// other commands.
pub(crate) fn start(format: LogFormat, server: bool) {
    let default = if server { "info" } else { "warn" };
    let filter = EnvFilter::try_from_env("TIDEWIRE_LOG").unwrap_or_else(|_| default.into());
    // Debug logging shows every line.
    let limit = (filter.max_level_hint() <= Some(LevelFilter::INFO)).then(RaftRateLimit::default);
    // At trace level, libraries log what they send, including secret webhook URLs.
    let libraries = (filter.max_level_hint() == Some(LevelFilter::TRACE)).then(|| {
        Targets::new().with_default(LevelFilter::DEBUG).with_target("tidewire", LevelFilter::TRACE)
    });
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    match format {
        LogFormat::Text => log.finish().with(limit).with(libraries).init(),
        LogFormat::Json => log.json().finish().with(limit).with(libraries).init(),
    }
}
