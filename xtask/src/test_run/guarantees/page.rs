//! Generates the manual's page of guarantees.

use expect_test::expect_file;

use super::{GuaranteeTest, Guarantees};
use crate::cargo;

const INTRODUCTION: &str = "\
# Guarantees and their tests

<!-- Generated from the attributes of the tests. Update with `UPDATE_EXPECT=1 cargo x test _is_current`. -->

Each guarantee has an end-to-end test in `cluster-tests/tests/main`, whose attribute states it.

* `cargo x test` runs the tests of the main paths.
* `cargo x test --other-guarantees` runs the others, except those whose rows name a need. CI runs both commands.
* `cargo x test --all` adds the tests whose rows name a need, and the cluster tests that are not listed here.

[Testing](testing.md) explains how to run and write them.
";

/// Each heading, with the modules whose tests it lists.
const SECTIONS: &[(&str, &[&str])] = &[
    ("PostgreSQL to Kafka: delivery", &["cdc::delivery", "cdc::task", "cdc::target"]),
    ("PostgreSQL to Kafka: the source", &["cdc::source"]),
    ("PostgreSQL to Kafka: tables", &["cdc::tables"]),
    ("PostgreSQL to Kafka: records", &["cdc::records"]),
    ("Kafka to Kafka", &["copy"]),
    ("Migration", &["migration"]),
    ("Coordinators and operations", &["control", "one_process"]),
    ("Security", &["security"]),
    ("Console", &["console"]),
    ("Deployment", &["deployment"]),
    ("Generated faults and histories", &["sweep", "explore"]),
];

fn rows(test: &GuaranteeTest) -> String {
    let needs = match test.rare_needs().join(" and ") {
        needs if needs.is_empty() => needs,
        needs => format!(" (needs {needs})"),
    };
    let main_path = if test.is_main_path { " Yes" } else { "" };
    let mut rows = String::new();
    for guarantee in &test.guarantees {
        rows += &format!("| {guarantee} | `{}`{needs} |{main_path} |\n", test.name);
    }
    rows
}

#[test]
fn page_of_guarantees_is_current() {
    let Guarantees(mut tests) = Guarantees::read(cargo::repo_root()).unwrap();
    let mut page = INTRODUCTION.to_owned();
    for (heading, modules) in SECTIONS {
        page += &format!("\n## {heading}\n\n| Guarantee | Test | Main path |\n|---|---|---|\n");
        for module in *modules {
            let prefix = format!("{module}::");
            for test in tests.extract_if(.., |test| test.name.starts_with(&prefix)) {
                page += &rows(&test);
            }
        }
    }
    assert!(tests.is_empty(), "add the modules of these tests to SECTIONS: {tests:?}");
    expect_file![cargo::repo_root().join("docs/development/guarantees.md")].assert_eq(&page);
}
