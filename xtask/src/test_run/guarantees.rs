//! Reads the page of guarantees, which says in which runs a cluster test takes part.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::level::Level;
use super::program::ListedTest;

const PAGE: &str = "docs/development/guarantees.md";

/// The level of each listed test, by its path.
#[derive(Debug)]
pub(super) struct Guarantees(BTreeMap<String, Level>);

impl Guarantees {
    pub(super) fn read(root: &Path) -> Result<Self> {
        Self::parse(&fs::read_to_string(root.join(PAGE)).context(PAGE)?).context(PAGE)
    }

    fn parse(page: &str) -> Result<Self> {
        let is_heading = |row: &&str| row.starts_with("| Guarantee |") || row.starts_with("|---");
        let rows = page.lines().filter(|line| line.starts_with('|') && !is_heading(line));

        let mut levels = BTreeMap::new();
        for row in rows {
            let (test, level) = parse_row(row).with_context(|| row.to_owned())?;
            let lowest = levels.entry(test.to_owned()).or_insert(level);
            *lowest = level.min(*lowest);
        }
        ensure!(levels.values().any(|level| *level == Level::MainPath), "no main path is listed");
        Ok(Self(levels))
    }

    pub(super) fn level_of(&self, test: &str) -> Level {
        self.0.get(test).copied().unwrap_or(Level::FurtherCase)
    }

    /// Fails if a listed test has left CI, because it was renamed or is ignored for a reason that its row
    /// does not give.
    pub(super) fn check(&self, cluster_tests: &[ListedTest]) -> Result<()> {
        for (name, level) in &self.0 {
            let test = cluster_tests.iter().find(|test| test.name == *name);
            let test =
                test.with_context(|| format!("{PAGE}: there is no test {name}; correct its row"))?;
            ensure!(
                test.reason()?.level <= *level,
                "{PAGE}: the #[ignore] of {name} keeps it out of CI; remove that, or name the need in its row"
            );
        }
        Ok(())
    }
}

fn parse_row(row: &str) -> Result<(&str, Level)> {
    let cells: Vec<_> = row.split('|').map(str::trim).collect();
    let [.., test, main_path, ""] = cells[..] else { bail!("the row needs three cells") };
    let parts: Vec<_> = test.split('`').collect();
    let ["", path, remark] = parts[..] else { bail!("the row must name one test, in backticks") };

    let level = match main_path {
        "Yes" => Level::MainPath,
        "" if remark.starts_with(" (needs ") => Level::Nightly,
        "" => Level::Guarantee,
        _ => bail!("the last cell must be `Yes` or empty"),
    };
    Ok((path, level))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "| Guarantee | Test | Main path |
|---|---|---|
| `task get` works | `cdc::a` | Yes |
| B | `cdc::b` (needs root) | |
| C | `cdc::a` | |
| D | `cdc::d` | |";

    #[test]
    fn page_decides_the_level_of_a_test() {
        let guarantees = Guarantees::parse(TABLE).unwrap();
        assert_eq!(
            ["cdc::a", "cdc::b", "cdc::c", "cdc::d"].map(|test| guarantees.level_of(test)),
            [Level::MainPath, Level::Nightly, Level::FurtherCase, Level::Guarantee]
        );
    }

    #[test]
    fn row_that_would_select_no_test_is_refused() {
        for row in ["| D | `d` |", "| D | d | |", "| D | `d`, `e` | |", "| D | `d` | Maybe |"] {
            assert!(Guarantees::parse(&format!("{TABLE}\n{row}")).is_err(), "{row}");
        }
    }

    #[test]
    fn listed_test_cannot_leave_ci_unnoticed() {
        let test = |name: &str, reason: Option<&str>| ListedTest {
            name: name.into(),
            ignore_reason: reason.map(Into::into),
        };
        let guarantees = Guarantees::parse(TABLE).unwrap();
        let check = |last| {
            guarantees.check(&[test("cdc::a", None), test("cdc::b", Some("needs root")), last])
        };

        assert!(check(test("cdc::d", Some("needs a browser"))).is_ok());
        assert!(check(test("cdc::d", Some("long"))).is_err());
        assert!(check(test("cdc::renamed", None)).is_err());
    }
}
