//! A few runs of `cargo x explore`.

use std::thread;

use tidewire_cluster_tests::explore::{Explorer, Outcome, Script};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::cluster::binary;

const RUNS: u64 = 2;

#[test]
fn random_tasks_and_histories_keep_the_invariants() -> Result<()> {
    explore(seed()..seed() + RUNS)
}

#[test]
#[ignore = "variant of random_tasks_and_histories_keep_the_invariants"]
fn random_edits_and_restarts_of_run_keep_the_invariants() -> Result<()> {
    explore([4 * seed()])
}

fn explore(seeds: impl IntoIterator<Item = u64>) -> Result<()> {
    let explorer = &Explorer::start(binary()?);
    thread::scope(|scope| {
        for seed in seeds {
            scope.spawn(move || match explorer.run(&Script::draw(seed)) {
                Outcome::Clean => {}
                Outcome::Broken(violation, script) => panic!("seed {seed}: {violation}\n{script}"),
                Outcome::Aborted(reason) => panic!("seed {seed}: {reason}"),
            });
        }
    });
    Ok(())
}
