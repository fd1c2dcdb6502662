//! Decides what starts next: the longest job whose weight fits the cores.

use std::cmp::Reverse;

use tidewire_testbed::admission::{CORE_WEIGHT, HEAVY_WEIGHT};

use super::costs::Cost;

/// Each further core would need about 2 GiB for brokers, and the shared servers would become the
/// limit.
const MAX_CORES: u32 = 6;

/// A cluster test, or all tests of another program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    /// The index of its suite.
    pub(super) suite: usize,
    pub(super) test: Option<String>,
    pub(super) cost: Cost,
}

impl Job {
    fn is_heavy(&self) -> bool {
        self.test.is_some() && self.cost.weight >= HEAVY_WEIGHT
    }
}

#[derive(Debug)]
pub(super) struct Schedule {
    cores: u32,
    waiting: Vec<Job>,
    running: Vec<Job>,
}

impl Schedule {
    /// Heavy tests come first, because they run one after another and would otherwise end last.
    /// Crate tests come next, because their failures are the easiest to understand.
    pub(super) fn new(mut jobs: Vec<Job>, cores: u32) -> Self {
        jobs.sort_by_key(|job| Reverse((job.is_heavy(), job.test.is_none(), job.cost.seconds)));
        Self { cores: cores.min(MAX_CORES), waiting: jobs, running: Vec::new() }
    }

    /// Returns a job that may start now. Lighter jobs do not overtake one that waits for its weight
    /// to fit.
    ///
    /// A saturated machine still gets a quarter of the usual weight, because other programs may
    /// never leave.
    pub(super) fn admit(&mut self, is_saturated: bool) -> Option<Job> {
        let budget = self.cores * CORE_WEIGHT;
        if is_saturated && self.weight() >= budget / 4 {
            return None;
        }

        let heavy = self.running.iter().filter(|job| job.is_heavy()).count();
        let admits_heavy = heavy < self.cores.div_ceil(2) as usize;
        let next = self.waiting.iter().position(|job| admits_heavy || !job.is_heavy())?;

        let weight = self.weight() + self.waiting[next].cost.weight;
        if weight > budget && !self.running.is_empty() {
            return None;
        }

        let job = self.waiting.remove(next);
        self.running.push(job.clone());
        Some(job)
    }

    pub(super) fn end_test(&mut self, suite: usize, test: &str) {
        self.running.retain(|job| job.suite != suite || job.test.as_deref() != Some(test));
    }

    /// Removes all jobs of a program that has ended.
    pub(super) fn end_suite(&mut self, suite: usize) {
        self.running.retain(|job| job.suite != suite);
        self.waiting.retain(|job| job.suite != suite);
    }

    pub(super) fn running(&self) -> &[Job] {
        &self.running
    }

    /// Returns the total weight of the running jobs.
    pub(super) fn weight(&self) -> u32 {
        self.running.iter().map(|job| job.cost.weight).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    fn schedule(cores: u32, tests: &[(&str, u64, u32)]) -> Schedule {
        let jobs = tests.iter().map(|&(name, seconds, weight)| Job {
            suite: 0,
            test: Some(name.to_owned()),
            cost: Cost { seconds, weight },
        });
        Schedule::new(jobs.collect(), cores)
    }

    fn admitted(schedule: &mut Schedule) -> Vec<String> {
        iter::from_fn(|| schedule.admit(false)?.test).collect()
    }

    #[test]
    fn longest_tests_start_first_and_fill_the_cores() {
        let weight = CORE_WEIGHT / 2 - 1;
        let tests = [("short", 1, 1), ("c", 7, weight), ("a", 9, weight), ("b", 8, weight)];
        assert_eq!(admitted(&mut schedule(2, &tests)), ["a", "b", "c", "short"]);

        let mut one_core = schedule(1, &tests);
        assert_eq!(admitted(&mut one_core), ["a", "b"]);
        one_core.end_test(0, "a");
        assert_eq!(admitted(&mut one_core), ["c", "short"]);
    }

    #[test]
    fn two_cores_run_one_heavy_test_beside_the_others() {
        let tests = [("light", 9, 1), ("browser", 5, HEAVY_WEIGHT), ("connect", 4, HEAVY_WEIGHT)];
        let mut two_cores = schedule(2, &tests);
        assert_eq!(admitted(&mut two_cores), ["browser", "light"]);
        two_cores.end_test(0, "browser");
        assert_eq!(admitted(&mut two_cores), ["connect"]);
    }

    #[test]
    fn saturated_machine_runs_fewer_tests_at_once() {
        let mut schedule = schedule(2, &[("a", 9, CORE_WEIGHT / 2), ("b", 8, 1)]);
        assert!(schedule.admit(true).is_some());
        assert_eq!(schedule.admit(true), None);
        assert_eq!(admitted(&mut schedule), ["b"]);
    }

    #[test]
    fn test_that_exceeds_the_budget_runs_alone() {
        let tests = [("large", 9, 2 * CORE_WEIGHT), ("small", 1, 1)];
        assert_eq!(admitted(&mut schedule(1, &tests)), ["large"]);
    }
}
