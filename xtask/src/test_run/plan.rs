//! Selects the tests of a run.

use std::collections::BTreeMap;

use anyhow::{Result, bail};

use super::changes::Selection;
use super::guarantees::Guarantees;
use super::level::Level;
use super::reason::Reason;
use super::{CLUSTER_TESTS, TestArguments, libtest};
use crate::build::TestProgram;
use crate::prerequisites::{Missing, PREVIOUS_RELEASE};

/// The tests to run from one program.
pub(super) struct Suite {
    pub(super) program: TestProgram,
    /// The level of each test, by its name.
    pub(super) tests: BTreeMap<String, Level>,
}

impl Suite {
    /// Whether these are the cluster tests, each of which waits for its admission.
    pub(super) fn is_cluster(&self) -> bool {
        self.program.package == CLUSTER_TESTS && self.program.target == "main"
    }

    pub(super) fn name(&self) -> String {
        format!("{} ({})", self.program.package, self.program.target)
    }

    /// Returns a test's level, before the reason in its `#[ignore]` raises it.
    fn level_of(&self, test: &str, guarantees: &Guarantees) -> Level {
        if self.is_cluster() {
            guarantees.level_of(test)
        } else if self.program.needs_servers {
            Level::Guarantee
        } else {
            Level::MainPath
        }
    }

    /// Returns the top module of a cluster test, and the package of any other.
    pub(super) fn group_of(&self, test: &str) -> String {
        match test.split_once("::") {
            Some((module, _)) if self.is_cluster() => format!("cluster tests in {module}"),
            _ => format!("crate tests in {}", self.program.package),
        }
    }
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) suites: Vec<Suite>,
    /// The selected tests that cannot run here, by what is missing.
    pub(super) not_run: BTreeMap<String, Vec<String>>,
    /// How many tests `--changed` omits, by group.
    pub(super) left_out: BTreeMap<String, usize>,
    pub(super) needs_previous_release: bool,
}

impl Plan {
    pub(super) fn new(
        programs: Vec<TestProgram>,
        arguments: &TestArguments,
        guarantees: &Guarantees,
        selection: Option<&Selection>,
    ) -> Result<Self> {
        let mut plan = Self::default();
        let mut unmatched = arguments.names.clone();
        for program in programs {
            let mut suite = Suite { program, tests: BTreeMap::new() };
            if suite.is_cluster() && arguments.quick {
                continue;
            }

            let tests = libtest::list(&suite.program)?;
            if suite.is_cluster() {
                guarantees.check(&tests)?;
            }

            for (test, mut reason) in
                tests.into_iter().filter(|(test, _)| arguments.selects_name(test))
            {
                reason.level = reason.level.max(suite.level_of(&test, guarantees));
                if !arguments.levels().contains(&reason.level) {
                    continue;
                }

                if selection.is_some_and(|it| !is_selected(it, &suite, &test)) {
                    *plan.left_out.entry(suite.group_of(&test)).or_default() += 1;
                } else {
                    unmatched.retain(|name| !test.contains(name));
                    plan.add(&mut suite, test, &reason);
                }
            }

            if !suite.tests.is_empty() {
                plan.suites.push(suite);
            }
        }

        if let Some(name) = unmatched.first() {
            bail!("no selected test is named like `{name}`; some tests also need --all");
        }
        Ok(plan)
    }

    fn add(&mut self, suite: &mut Suite, test: String, reason: &Reason) {
        let lists = reason.needs.iter().flat_map(|need| need.prerequisites).copied();
        if let Some(missing) = Missing::among(&lists.collect::<Vec<_>>()) {
            self.not_run.entry(missing.describe()).or_default().push(test);
            return;
        }
        self.needs_previous_release |= reason.needs.iter().any(|it| it.name == PREVIOUS_RELEASE);
        suite.tests.insert(test, reason.level);
    }
}

fn is_selected(selection: &Selection, suite: &Suite, test: &str) -> bool {
    if suite.is_cluster() {
        selection.has_cluster_test(test)
    } else {
        selection.has_package(&suite.program.package)
    }
}
