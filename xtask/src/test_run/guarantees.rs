//! Checks that the default run has one cluster test for each guarantee, and stays within its time budget.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tidewire_testbed::admission::CORE_WEIGHT;
use tidewire_testbed::process;

use super::costs::{self, Costs};
use super::reason::{Reason, Scope};

const PAGE: &str = "docs/development/guarantees.md";
const TESTS: &str = "cluster-tests/tests/main";
/// How long the default cluster tests may take on two cores, by their recorded costs.
const BUDGET_SECONDS: u64 = 1_000;

/// The cluster tests by their paths.
type Tests = BTreeMap<String, Reason>;

/// Returns one line per rule violation.
pub(crate) fn findings(root: &Path) -> Result<Vec<String>> {
    let folder = root.join(TESTS);
    let search = ["grep", "--untracked", "--files-with-matches", "--fixed-strings", "#[test]"];
    let files = process::run(Command::new("git").current_dir(&folder).args(search))?;
    let mut tests = Tests::new();
    for file in files.lines() {
        tests.extend(parse(file, &fs::read_to_string(folder.join(file))?)?);
    }
    let page = fs::read_to_string(root.join(PAGE))?;
    Ok([check_page(&tests, &page), check_costs(&tests, &Costs::read(root)?)].concat())
}

fn parse(file: &str, source: &str) -> Result<Tests> {
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
    let mut tests = Tests::new();
    for test in source.split("#[test]\n").skip(1) {
        let (attributes, signature) = test.split_once("fn ").context("a test is no function")?;
        let (name, _) = signature.split_once('(').context("a test has no parameter list")?;
        let path = format!("{module}::{name}");
        let reason = match attributes.split_once("#[ignore") {
            Some((_, rest)) => Reason::parse(rest.split('"').nth(1).unwrap_or_default()),
            None => Ok(Reason::default()),
        };
        tests.insert(path.clone(), reason.context(path)?);
    }
    Ok(tests)
}

fn check_page(tests: &Tests, page: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let mut listed = BTreeSet::new();
    for row in page.lines().filter(|line| line.starts_with('|')) {
        let paths =
            Vec::from_iter(row.split('`').skip(1).step_by(2).filter(|it| it.contains("::")));
        if let [_, second, ..] = paths[..] {
            findings.push(format!("{PAGE}: give {second} its own guarantee, or make it a variant"));
        }
        listed.extend(paths);
    }

    for path in &listed {
        match tests.get(*path) {
            None => findings.push(format!("{PAGE}: there is no test {path}")),
            Some(reason) if !may_prove_a_guarantee(reason) => {
                findings
                    .push(format!("{PAGE}: {path} proves a guarantee, but is a variant or long"));
            }
            Some(_) => {}
        }
    }

    for (path, reason) in tests {
        if reason.scope == Scope::Default && !listed.contains(path.as_str()) {
            findings.push(format!("{path}: add its guarantee to {PAGE}, or make it a variant"));
        }
        if let Some(name) = &reason.variant_of
            && !listed.iter().any(|it| it.ends_with(&format!("::{name}")))
        {
            findings.push(format!("{path}: is a variant of {name}, which is not in {PAGE}"));
        }
    }
    findings
}

/// Only a prerequisite such as root keeps a guarantee out of the default run.
fn may_prove_a_guarantee(reason: &Reason) -> bool {
    reason.scope == Scope::Default || reason.needs.iter().any(|need| !need.is_default)
}

fn check_costs(tests: &Tests, costs: &Costs) -> Vec<String> {
    let unknown = costs.tests().filter(|name| !tests.contains_key(*name));
    let mut findings =
        Vec::from_iter(unknown.map(|name| format!("{}: there is no test {name}", costs::FILE)));

    let default = tests.iter().filter(|(_, reason)| reason.scope == Scope::Default);
    let work = default.map(|(name, _)| costs.of(name)).map(|it| it.seconds * u64::from(it.weight));
    let seconds = work.sum::<u64>() / u64::from(2 * CORE_WEIGHT);
    if seconds > BUDGET_SECONDS {
        findings.push(format!(
            "{}: the default cluster tests take {seconds} s on two cores, and the budget is \
             {BUDGET_SECONDS} s; make some of them cheaper",
            costs::FILE
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the default test `cdc::a`, and `cdc::b` with an attribute.
    fn two_tests(attribute: &str) -> Tests {
        parse("cdc/mod.rs", &format!("#[test]\nfn a() {{}}\n#[test]\n{attribute}\nfn b() {{}}"))
            .unwrap()
    }

    #[test]
    fn guarantees_and_default_tests_correspond() {
        let one_row = "| `task get` works | `cdc::a` |";
        let two_rows = "| A | `cdc::a` |\n| B | `cdc::b` |";
        for (attribute, page, findings) in [
            ("", two_rows, 0),
            ("", one_row, 1),
            ("", "| A | `cdc::a`, `cdc::b` |", 1),
            ("", &format!("{two_rows}\n| C | `cdc::c` |"), 1),
            (r#"#[ignore = "variant of a"]"#, one_row, 0),
            (r#"#[ignore = "variant of a"]"#, two_rows, 1),
            (r#"#[ignore = "variant of b"]"#, one_row, 1),
            (r#"#[ignore = "long"]"#, two_rows, 1),
            (r#"#[ignore = "needs root"]"#, two_rows, 0),
            (r#"#[ignore = "needs a browser"]"#, one_row, 1),
        ] {
            assert_eq!(
                check_page(&two_tests(attribute), page).len(),
                findings,
                "{attribute} {page}"
            );
        }
    }

    #[test]
    fn only_default_tests_count_against_the_budget() {
        let costs = Costs::parse("1 3 cdc::a\n9999 9 cdc::b").unwrap();
        assert_eq!(check_costs(&two_tests(""), &costs).len(), 1);
        assert_eq!(check_costs(&two_tests(r#"#[ignore = "variant of a"]"#), &costs).len(), 0);
    }
}
