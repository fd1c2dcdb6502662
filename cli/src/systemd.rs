//! Reports a server's state to systemd, and gives its log lines a priority in the journal.

use std::io::{self, Write};

use sd_notify::NotifyState;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::target::variable;

// The priorities of syslog.
const LOG_ERR: u8 = 3;
const LOG_WARNING: u8 = 4;
const LOG_INFO: u8 = 6;
const LOG_DEBUG: u8 = 7;

/// Tells systemd that a `Type=notify` unit has finished starting or reloading.
pub(crate) fn notify_ready() {
    notify(NotifyState::Ready);
}

pub(crate) fn notify_reloading() {
    notify(NotifyState::Reloading);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Whether stderr is the journal. Compares its device and inode with `JOURNAL_STREAM`, because a
/// child process inherits that variable even if its stderr is another file.
pub(crate) fn logs_to_journal() -> bool {
    let Ok(stderr) = rustix::fs::fstat(io::stderr()) else { return false };
    variable("JOURNAL_STREAM") == Some(format!("{}:{}", stderr.st_dev, stderr.st_ino))
}

/// Writes to stderr, with the syslog priority that the journal reads from the start of each line.
pub(crate) struct Journal;

/// A writer that puts a syslog priority before each line. It gets each log event in one call.
pub(crate) struct WithPriority(u8);

impl MakeWriter<'_> for Journal {
    type Writer = WithPriority;

    fn make_writer(&self) -> WithPriority {
        WithPriority(LOG_INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> WithPriority {
        WithPriority(match *event.level() {
            Level::ERROR => LOG_ERR,
            Level::WARN => LOG_WARNING,
            Level::INFO => LOG_INFO,
            _ => LOG_DEBUG,
        })
    }
}

impl Write for WithPriority {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let lines: String = text.lines().map(|line| format!("<{}>{line}\n", self.0)).collect();
        crate::stderr::write(&lines);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
