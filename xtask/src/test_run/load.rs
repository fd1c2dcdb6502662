//! Measures how many threads compete for the machine's cores, whichever program they belong to.
//!
//! The kernel's load average follows a change only after a minute, which is longer than most tests.

use std::fs;
use std::time::{Duration, Instant};

/// With more runnable threads for each core, a further test would only slow the others down. Their
/// work comes in bursts, so half this number leaves the cores idle for an eighth of the time.
const SATURATION: f64 = 5.0;
/// The time constant of the moving average.
const SMOOTHING: Duration = Duration::from_millis(1_500);
/// The threads that a new job is assumed to add, until the average shows its real number.
const THREADS_OF_NEW_JOB: f64 = 1.5;

/// A reading of `/proc/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    cores: u32,
    /// Without the thread that reads the file.
    runnable: u32,
    /// The user and system time of all cores since the boot.
    cpu_time: Duration,
}

impl Sample {
    fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let line = |name: &str| text.lines().find_map(|it| it.strip_prefix(name));
        let ticks = line("cpu ")?.split_whitespace().take(3).map(|it| it.parse::<u64>().ok());
        let cores = text.lines().filter(|it| it.starts_with("cpu")).count() - 1;
        Some(Self {
            cores: cores.try_into().ok()?,
            runnable: line("procs_running ")?.parse::<u32>().ok()?.saturating_sub(1),
            cpu_time: Duration::from_millis(10 * ticks.sum::<Option<u64>>()?),
        })
    }
}

/// The recent load of the machine. If Linux does not report it, only weights limit the run.
#[derive(Debug)]
pub(super) struct Load {
    last: Option<Sample>,
    sampled_at: Instant,
    average_runnable: f64,
}

impl Load {
    pub(super) fn new() -> Self {
        Self { last: Sample::read(), sampled_at: Instant::now(), average_runnable: 0.0 }
    }

    /// Takes a sample, and returns the CPU time that the machine has used since the last one.
    pub(super) fn update(&mut self) -> Option<Duration> {
        let elapsed = self.sampled_at.elapsed();
        self.sampled_at += elapsed;
        self.record(Sample::read()?, elapsed)
    }

    fn record(&mut self, sample: Sample, elapsed: Duration) -> Option<Duration> {
        let share = 1.0 - (-elapsed.div_duration_f64(SMOOTHING)).exp();
        self.average_runnable += share * (f64::from(sample.runnable) - self.average_runnable);
        Some(sample.cpu_time.saturating_sub(self.last.replace(sample)?.cpu_time))
    }

    pub(super) fn add_job(&mut self) {
        self.average_runnable += THREADS_OF_NEW_JOB;
    }

    pub(super) fn is_saturated(&self) -> bool {
        self.last.is_some_and(|it| self.average_runnable > SATURATION * f64::from(it.cores))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(running: u32) -> Sample {
        let text = format!("cpu  70 10 20 900\ncpu0 1\ncpu1 1\nprocs_running {running}\n");
        Sample::parse(&text).unwrap()
    }

    #[test]
    fn lasting_load_saturates_the_machine_and_a_burst_does_not() {
        assert_eq!(sample(9), Sample { cores: 2, runnable: 8, cpu_time: Duration::from_secs(1) });

        let mut load = Load::new();
        load.record(sample(40), SMOOTHING / 10);
        assert!(!load.is_saturated());
        load.record(sample(40), SMOOTHING);
        assert!(load.is_saturated());
        load.record(sample(2), 3 * SMOOTHING);
        assert!(!load.is_saturated());
    }
}
