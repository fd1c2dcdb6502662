//! Runs the shell blocks of docs/getting-started.md, and checks the task and the record in the README.
//!
//! The `cargo` commands are replaced by their results: the shared test servers and the binary under
//! test. The cluster uses a free port, so the test never reaches a developer's own `tidewire dev`.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{binary, isolated_command};
use tidewire_testbed::servers::{free_port, shell_exports};

use super::text;

const PAGE: &str = include_str!("../../../../docs/getting-started.md");
const README: &str = include_str!("../../../../README.md");

const PRELUDE: &str = r#"
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
cargo() {
    case "$*" in
        "x servers up" | "x servers down") ;;
        "x servers env") echo "$SERVERS_ENV" ;;
        "build --package tidewire") install -D wrapper target/debug/tidewire ;;
        *) echo "the test does not know: cargo $*" >&2; return 1 ;;
    esac
}
"#;

const WRAPPER: &str = r#"#!/bin/sh
[ "$1" = dev ] && set -- "$@" --port "${TIDEWIRE_ENDPOINT##*:}"
exec "$TIDEWIRE_BIN" "$@"
"#;

fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

/// Asserts that `output` has each line of `sample`, apart from the digits of the time and the offset.
#[track_caller]
fn assert_tail_prints(output: &str, sample: &str) {
    let normalize = |line: &str| {
        let (time_and_offset, change) = line.split_once("  ")?;
        let (time_and_partition, _) = time_and_offset.split_once('@')?;
        let (time, partition) = time_and_partition.split_once(' ')?;
        Some(format!("{} {partition} {change}", time.replace(char::is_numeric, "0")))
    };
    let printed = Vec::from_iter(output.lines().filter_map(normalize));
    for line in sample.lines() {
        assert!(printed.contains(&normalize(line).unwrap()), "{line} is not in {output}");
    }
}

#[test]
fn task_of_the_readme_equals_the_example() {
    let readme = tempfile::NamedTempFile::new().unwrap();
    fs::write(&readme, blocks(README, "yaml")[0]).unwrap();
    let [readme, example] = [readme.path(), &repository_path("examples/orders.yaml")].map(|file| {
        let mut tidewire = isolated_command(&binary().unwrap());
        process::run(tidewire.args(["task", "explain", "-f"]).arg(file)).unwrap()
    });
    assert_eq!(readme, example);
}

#[test]
fn commands_of_the_page_show_the_first_row() {
    let database = postgres().create_database("getting_started").unwrap();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("wrapper"), WRAPPER).unwrap();
    let script = format!("{PRELUDE}{}", blocks(PAGE, "sh").concat());
    let output = Command::new("timeout")
        .args(["300", "bash", "-euxc", &script])
        .current_dir(&directory)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("TMPDIR", directory.path())
        .env("SERVERS_ENV", shell_exports(Some(&database), &kafka().bootstrap()))
        .env("TIDEWIRE_BIN", binary().unwrap().canonicalize().unwrap())
        .env("TIDEWIRE_ENDPOINT", format!("http://127.0.0.1:{}", free_port().unwrap()))
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&output.stderr));

    let stdout = stdout.replace(&database.database, "shop");
    assert_tail_prints(&stdout, &blocks(PAGE, "text").concat());
    // The README's task has other addresses and another topic.
    let task: Value = serde_saphyr::from_str(blocks(README, "yaml")[0]).unwrap();
    let stdout = stdout.replace("tutorial.orders", text(&task["objects"][0]["topic"]));
    assert_tail_prints(&stdout, blocks(README, "text")[0]);
}
