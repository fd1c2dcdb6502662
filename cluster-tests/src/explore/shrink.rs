//! Removes the steps that a failure does not need.

use std::thread;
use std::time::Instant;

use super::script::{Script, Verb};
use super::{Explorer, Outcome, Violation};

impl Explorer {
    /// Returns the shortest script that is found by `deadline` to break the same invariant. It
    /// tries `jobs` removals at a time, of ever fewer steps.
    #[must_use]
    pub fn shrink(
        &self,
        mut failure: (Violation, Script),
        jobs: usize,
        deadline: Instant,
    ) -> (Violation, Script) {
        let mut size = failure.1.steps.len().div_ceil(jobs.max(2));
        // The steps from here on have been tried at this size. The last step is the check.
        let mut end = failure.1.steps.len() - 1;
        while size > 0 && Instant::now() < deadline {
            let starts =
                (0..end).rev().step_by(size).take(jobs).map(|last| (last + 1).saturating_sub(size));
            let ranges: Vec<_> = starts.map(|start| start..end.min(start + size)).collect();
            let without = |ranges: &[std::ops::Range<usize>]| {
                let steps = failure.1.steps.iter().enumerate().filter(|(at, step)| {
                    matches!(step.verb, Verb::Start | Verb::Install | Verb::Sabotage)
                        || !ranges.iter().any(|range| range.contains(at))
                });
                match self.run(&Script { steps: steps.map(|(_, step)| step.clone()).collect() }) {
                    Outcome::Broken(violation, script)
                        if violation.invariant == failure.0.invariant =>
                    {
                        Some((violation, script))
                    }
                    _ => None,
                }
            };

            let results: Vec<_> = thread::scope(|scope| {
                let runs: Vec<_> =
                    ranges.chunks(1).map(|range| scope.spawn(|| without(range))).collect();
                runs.into_iter().map(|run| run.join().unwrap()).collect()
            });

            let needless = ranges.iter().zip(&results).filter(|(_, result)| result.is_some());
            let needless: Vec<_> = needless.map(|(range, _)| range.clone()).collect();
            let combined = (needless.len() > 1).then(|| without(&needless)).flatten();

            end = ranges.last().map_or(0, |range| range.start);
            failure = combined.or_else(|| results.into_iter().flatten().next()).unwrap_or(failure);
            end = end.min(failure.1.steps.len() - 1);
            if end == 0 {
                size /= 2;
                end = failure.1.steps.len() - 1;
            }
        }
        failure
    }
}
