//! The recorded duration and weight of each cluster test, and the duration of each other test
//! program.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::level::Level;
use super::runner::Results;

const FILE: &str = "cluster-tests/costs.txt";
const HEADER: &str =
    "# Seconds, weight and name. Written by `cargo x test --record-costs` on two idle cores.\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) seconds: u64,
    /// See `tidewire_testbed::admission`.
    pub(super) weight: u32,
}

/// Assumed for a new test: that of a typical one with its own cluster.
const UNRECORDED: Cost = Cost { seconds: 20, weight: 9 };

#[derive(Debug, Default)]
pub(super) struct Costs(BTreeMap<String, Cost>);

impl Costs {
    pub(super) fn read(root: &Path) -> Result<Self> {
        Self::parse(&fs::read_to_string(root.join(FILE)).with_context(|| format!("read {FILE}"))?)
    }

    fn parse(text: &str) -> Result<Self> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let rows = lines.map(|line| {
            parse_row(line)
                .with_context(|| format!("{FILE}: `{line}` is not `SECONDS WEIGHT NAME`"))
        });
        rows.collect::<Result<_>>().map(Self)
    }

    pub(super) fn of(&self, name: &str) -> Cost {
        self.0.get(name).copied().unwrap_or(UNRECORDED)
    }

    /// A program's duration depends on the selected tests, so only the runs of CI record it.
    pub(super) fn record(&mut self, results: &Results, highest: Level) {
        self.0.extend(results.test_costs.clone());
        if highest <= Level::Guarantee {
            self.0.extend(results.program_costs.clone());
        }
    }

    pub(super) fn write(&self, root: &Path) -> Result<()> {
        let mut text = HEADER.to_owned();
        for (name, Cost { seconds, weight }) in &self.0 {
            text += &format!("{seconds:>4} {weight:>2} {name}\n");
        }
        fs::write(root.join(FILE), text).with_context(|| format!("write {FILE}"))
    }
}

fn parse_row(line: &str) -> Option<(String, Cost)> {
    let (seconds, rest) = line.trim().split_once(' ')?;
    let (weight, name) = rest.trim().split_once(' ')?;
    Some((name.to_owned(), Cost { seconds: seconds.parse().ok()?, weight: weight.parse().ok()? }))
}
