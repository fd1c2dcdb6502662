//! The CPU time and memory of this process, under the names that Prometheus clients use.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::catalog::server;
use crate::scrape::Scrape;

pub(crate) fn collect(scrape: &mut Scrape) {
    let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    scrape.add(server::PROCESS_CPU, [], cpu_time.ok());
    scrape.add(server::PROCESS_MEMORY, [], resident_bytes());
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(size.strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1_024)
}
