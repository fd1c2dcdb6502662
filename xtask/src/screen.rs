//! Console output: results go to stdout, everything else to stderr.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};

/// Prints a result line to stdout.
pub(crate) fn result(line: impl Display) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()?;
    Ok(())
}

/// Prints a status line to stderr, ignoring write errors.
pub(crate) fn note(line: &str) {
    drop(writeln!(io::stderr().lock(), "{line}"));
}

/// Runs one step with a labelled spinner, then prints its duration.
pub(crate) fn step<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let bar = ProgressBar::new_spinner().with_message(name.to_owned());
    bar.set_style(ProgressStyle::with_template("{spinner} {msg} {elapsed:.dim}")?);
    bar.enable_steady_tick(Duration::from_millis(100));
    if bar.is_hidden() {
        note(&format!("… {name}"));
    }
    timed(name, || {
        let done = work();
        bar.finish_and_clear();
        done
    })
}

/// Runs a step that prints its own progress, then prints its duration.
pub(crate) fn timed<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let done = work();
    let sign = if done.is_ok() { "✓" } else { "✗" };
    note(&format!("{sign} {name} ({} s)", start.elapsed().as_secs()));
    done
}
