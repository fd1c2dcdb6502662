//! Keeps every guarantee in the default test run, by the rules of `docs/development/testing.md`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tidewire_testbed::process;

const PAGE: &str = "docs/development/testing.md";
const HEADING: &str = "## Guarantees";
const TESTS: &str = "cluster-tests/tests/main";

/// The reason in each cluster test's `#[ignore]`, if it has one, by the test's path.
type Tests = BTreeMap<String, Option<String>>;

/// Returns one line per rule violation.
pub(crate) fn findings(root: &Path) -> Result<Vec<String>> {
    let folder = root.join(TESTS);
    let search = ["grep", "--untracked", "--files-with-matches", "--fixed-strings", "#[test]"];
    let files = process::run(Command::new("git").current_dir(&folder).args(search))?;
    let mut tests = Tests::new();
    for file in files.lines() {
        tests.extend(parse(file, &fs::read_to_string(folder.join(file))?));
    }
    Ok(check(&tests, &fs::read_to_string(root.join(PAGE))?))
}

fn parse(file: &str, source: &str) -> Tests {
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
    let tests = source.split("#[test]\n").skip(1).filter_map(|rest| {
        let (attributes, signature) = rest.split_once("fn ")?;
        let reason = attributes.split_once("#[ignore").map(|(_, it)| it.split('"').nth(1));
        let path = format!("{module}::{}", signature.split_once('(')?.0);
        Some((path, reason.map(|it| it.unwrap_or_default().to_owned())))
    });
    tests.collect()
}

fn check(tests: &Tests, page: &str) -> Vec<String> {
    let is_default = |name: &str| {
        tests.iter().any(|(path, reason)| reason.is_none() && path.ends_with(&format!("::{name}")))
    };
    let mut findings = Vec::new();
    let ignored: Vec<_> =
        tests.iter().filter_map(|(path, it)| Some((path, it.as_ref()?))).collect();
    if ignored.len() * 4 > tests.len() {
        findings.push(format!("{TESTS}: over a quarter of the {} tests are ignored", tests.len()));
    }
    for (path, reason) in ignored {
        if !reason.starts_with("needs ")
            && !reason.strip_prefix("variant of ").is_some_and(is_default)
        {
            findings
                .push(format!("{path}: the reason must be `needs …` or `variant of DEFAULT_TEST`"));
        }
    }
    if !page.contains(HEADING) {
        findings.push(format!("{PAGE}: has no heading `{HEADING}`"));
    }
    let rows = page.lines().skip_while(|line| *line != HEADING);
    for path in
        rows.flat_map(|row| row.split('`').skip(1).step_by(2)).filter(|it| it.contains("::"))
    {
        match tests.get(path) {
            None => findings.push(format!("{PAGE}: there is no test {path}")),
            Some(Some(reason)) if !reason.starts_with("needs ") => {
                findings.push(format!("{PAGE}: {path} proves a guarantee, but is ignored"));
            }
            Some(_) => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_for(ignored: &[&str], page: &str) -> Vec<String> {
        let default = ["a", "b", "c"].map(|name| format!("#[test]\nfn {name}() {{}}\n"));
        let ignored = ignored.iter().zip(["x", "y"]);
        let ignored =
            ignored.map(|(it, name)| format!("#[test]\n#[ignore{it}]\nfn {name}() {{}}\n"));
        check(&parse("cdc/types.rs", &String::from_iter(default.into_iter().chain(ignored))), page)
    }

    #[test]
    fn few_tests_are_ignored_and_each_for_a_valid_reason() {
        let (root, variant) = (r#" = "needs root""#, r#" = "variant of a""#);
        for (ignored, count) in [
            (&[root][..], 0),
            (&[variant], 0),
            (&[root, variant], 1),
            (&[r#" = "variant of x""#], 1),
            (&[r#" = "long""#], 1),
            (&[""], 1),
        ] {
            assert_eq!(findings_for(ignored, HEADING).len(), count, "{ignored:?}");
        }
    }

    #[test]
    fn guarantee_names_an_existing_test_that_is_no_variant() {
        for (test, count) in [("a", 0), ("x", 1), ("missing", 1)] {
            let row = format!("{HEADING}\n| `task get` works | `cdc::types::{test}` |");
            assert_eq!(findings_for(&[r#" = "variant of a""#], &row).len(), count, "{test}");
        }
    }
}
