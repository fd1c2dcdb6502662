//! CPU time and memory of processes, from /proc.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;
use tidewire_testbed::process;

/// Clock ticks per second of /proc/PID/stat; fixed at 100 on Linux.
const TICKS: f64 = 100.0;

/// CPU seconds (user and system) that a process has used so far.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    // utime and stime.
    stat_seconds(pid, &[14, 15])
}

/// Like [`cpu_seconds`], including the children of the process, running or ended.
pub(crate) fn family_cpu_seconds(pid: u32) -> Result<f64> {
    loop {
        let children = || fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let before = children()?;
        let running = before.split_whitespace().map(|child| cpu_seconds(child.parse()?));
        // cutime and cstime count the children that have ended.
        let (running, own) = (running.sum::<Result<f64>>(), stat_seconds(pid, &[14, 15, 16, 17])?);
        if children()? == before {
            return Ok(own + running?);
        }
    }
}

/// Returns the share of a process's CPU time that its busiest thread has used.
pub(crate) fn busiest_thread_share(pid: u32) -> Result<f64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    // A thread can end meanwhile.
    let seconds = threads
        .flat_map(|it| stat_seconds(format!("{pid}/task/{}", it.file_name().display()), &[14, 15]));
    Ok(seconds.fold(0.0, f64::max) / cpu_seconds(pid)?)
}

/// Adds up fields of /proc/PID/stat, which are counted from 1.
fn stat_seconds(pid: impl Display, fields: &[usize]) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The process name in parentheses may contain spaces. The fields after it, from the third, do
    // not.
    let (_, rest) = stat.rsplit_once(')').context("stat has no name")?;
    let seconds = |field: &usize| -> Result<f64> {
        let ticks = rest.split_whitespace().nth(field - 3).context("stat is too short")?;
        Ok(ticks.parse::<f64>()? / TICKS)
    };
    fields.iter().map(seconds).sum()
}

/// Returns the peak resident set size in MiB.
pub(crate) fn peak_mib(pid: u32) -> Result<f64> {
    let kib = u32::try_from(process::status_number(pid, "VmHWM")?)?;
    Ok(f64::from(kib) / 1024.0)
}

/// Returns the number of TCP sockets that a process has open.
pub(crate) fn connections(pid: u32) -> Result<u32> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let files = BTreeSet::from_iter(descriptors.flat_map(|it| fs::read_link(it.path())));
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp"))?;
    let inodes = table.lines().filter_map(|line| line.split_whitespace().nth(9));
    let own = inodes.filter(|inode| files.contains(Path::new(&format!("socket:[{inode}]"))));
    Ok(own.count().try_into()?)
}

/// Prints this process's throughput and resource use for copying `bytes`, as one JSON object.
pub(crate) fn print_json(time: Duration, bytes: u64) -> Result<()> {
    let pid = std::process::id();
    #[allow(clippy::cast_precision_loss)]
    let megabytes = bytes as f64 / 1e6;
    let results = json!({
        "mbPerSecond": megabytes / time.as_secs_f64(),
        "cpuSecondsPerGb": cpu_seconds(pid)? / (megabytes / 1e3),
        "peakRssMib": peak_mib(pid)?,
    });
    writeln!(std::io::stdout(), "{results}").map_err(Into::into)
}
