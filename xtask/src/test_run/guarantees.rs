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

    /// Fails if a listed test is not among the cluster `tests`, so that a renamed test cannot leave CI.
    pub(super) fn check_exist(&self, tests: &[ListedTest]) -> Result<()> {
        match self.0.keys().find(|name| tests.iter().all(|test| test.name != **name)) {
            Some(name) => bail!("{PAGE}: there is no test {name}; correct its row"),
            None => Ok(()),
        }
    }
}

fn parse_row(row: &str) -> Result<(&str, Level)> {
    let cells: Vec<_> = row.split('|').map(str::trim).collect();
    let [.., test, main_path, ""] = cells[..] else { bail!("the row needs three cells") };
    let level = match main_path {
        "Yes" => Level::MainPath,
        "" => Level::Guarantee,
        _ => bail!("the last cell must be `Yes` or empty"),
    };

    let parts: Vec<_> = test.split('`').collect();
    let ["", path, _needs] = parts[..] else { bail!("the row must name one test, in backticks") };
    Ok((path, level))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "| Guarantee | Test | Main path |
|---|---|---|
| `task get` works | `cdc::a` | Yes |
| B | `cdc::b` (needs root) | |
| C | `cdc::a` | |";

    #[test]
    fn page_decides_the_level_of_a_test() {
        let guarantees = Guarantees::parse(TABLE).unwrap();
        assert_eq!(
            ["cdc::a", "cdc::b", "cdc::c"].map(|test| guarantees.level_of(test)),
            [Level::MainPath, Level::Guarantee, Level::FurtherCase]
        );
    }

    #[test]
    fn row_that_would_select_no_test_is_refused() {
        for row in ["| D | `d` |", "| D | d | |", "| D | `d`, `e` | |", "| D | `d` | Maybe |"] {
            assert!(Guarantees::parse(&format!("{TABLE}\n{row}")).is_err(), "{row}");
        }

        let tests =
            ["cdc::a", "cdc::b"].map(|it| ListedTest { name: it.into(), ignore_reason: None });
        let guarantees = Guarantees::parse(TABLE).unwrap();
        assert!(guarantees.check_exist(&tests).is_ok());
        assert!(guarantees.check_exist(&tests[..1]).is_err());
    }
}
