//! Runs scenarios once to record their Kafka requests and SQL statements, and then once more for
//! each way in which one of those can fail.
//!
//! A disturbed step must have its undisturbed result, or end with an error or an inconclusive
//! verdict. In the second case it is repeated without the failure, and must then succeed.

mod cdc;
mod copy;
mod lane;
mod plan;
mod run;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Context as _, Result};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use self::lane::{Lane, Servers};
pub use self::plan::Case;
use self::run::{Batch, Run};

/// How many cases can share the setup of a scenario. More would leave jobs idle at the end.
const BATCH_CASES: usize = 12;

/// Something that a user does, with checks of its result by an independent reader. It has one step
/// in which requests fail.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    run: fn(&Run<'_>) -> Result<()>,
    /// The fault injection flags of its own cluster, if it has one.
    own_cluster: Option<&'static str>,
}

impl Scenario {
    const fn new(name: &'static str, run: fn(&Run<'_>) -> Result<()>) -> Self {
        Self { name, run, own_cluster: None }
    }

    /// For an operation of which a cluster runs only a few at a time.
    const fn on_own_cluster(self) -> Self {
        self.with_flags("short_intervals")
    }

    /// Makes even a small task store its position in parts.
    const fn with_split_positions(self) -> Self {
        self.with_flags("short_intervals,small_inputs")
    }

    const fn with_flags(self, flags: &'static str) -> Self {
        Self { own_cluster: Some(flags), ..self }
    }
}

/// Returns all scenarios.
#[must_use]
pub fn scenarios() -> Vec<Scenario> {
    [copy::SCENARIOS, cdc::SCENARIOS].concat()
}

/// Returns up to `count` of the items, chosen and ordered by `seed`.
#[must_use]
pub fn sample<T>(mut items: Vec<T>, count: usize, seed: u64) -> Vec<T> {
    items.shuffle(&mut StdRng::seed_from_u64(seed));
    items.truncate(count);
    items
}

/// How a case ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step had its undisturbed result.
    Unaffected,
    /// The step reported the failure, and succeeded when it was repeated.
    Reported,
    /// The request was not sent this time, as happens with periodic ones. The case proves nothing.
    NotReached,
    /// A result was wrong, or the task did not recover by itself.
    Faulty(String),
}

/// Shared servers, and the proxies with which several cases run side by side.
#[derive(Debug)]
pub struct Sweep {
    lanes: Vec<Lane>,
}

impl Sweep {
    /// Starts the servers and a cluster of `binary`, for `jobs` concurrent cases.
    pub fn start(binary: PathBuf, jobs: usize) -> Result<Self> {
        let servers = Arc::new(Servers::start(binary)?);
        let lanes = (0..jobs).map(|_| Lane::start(Arc::clone(&servers)));
        let mut lanes: Vec<_> = lanes.collect::<Result<_>>()?;
        // The first task creates the internal topics, with requests that no later run would repeat.
        lanes.first_mut().context("no jobs")?.run(copy::GROUPS, &Batch::undisturbed())?;
        Ok(Self { lanes })
    }

    /// Runs the scenarios undisturbed, and returns their cases.
    pub fn record(&mut self, scenarios: &[Scenario]) -> Result<Vec<Case>> {
        let recorded = self.side_by_side(scenarios, |lane, scenario| {
            let batch = Batch::undisturbed();
            lane.run(*scenario, &batch).with_context(|| format!("record {}", scenario.name))?;
            Ok((*scenario, batch.into_step().context("the scenario has no step")?))
        });
        Ok(plan::cases(&recorded.into_iter().collect::<Result<Vec<_>>>()?))
    }

    /// Runs the cases, and also passes each outcome to `report` as soon as it is known.
    pub fn run(
        &mut self,
        cases: &[Case],
        report: impl Fn(&Case, &Outcome) + Sync,
    ) -> Vec<(Case, Outcome)> {
        let size = BATCH_CASES.min(cases.len().div_ceil(self.lanes.len()));
        let outcomes = self.side_by_side(&plan::batches(cases, size), |lane, cases| {
            let batch = Batch::new(cases, &report);
            while let Some(case) = batch.case() {
                batch.end_case(lane.run(case.scenario, &batch));
            }
            batch.into_outcomes()
        });
        outcomes.concat()
    }

    fn side_by_side<T: Sync, R: Send>(
        &mut self,
        items: &[T],
        work: impl Fn(&mut Lane, &T) -> R + Sync,
    ) -> Vec<R> {
        let mut results: Vec<_> = items.iter().map(|_| None).collect();
        let queue = Mutex::new(items.iter().zip(&mut results));
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        thread::scope(|scope| {
            for lane in &mut self.lanes {
                scope.spawn(|| {
                    while let Some((item, result)) = next() {
                        *result = Some(work(lane, item));
                    }
                });
            }
        });
        results.into_iter().flatten().collect()
    }
}
