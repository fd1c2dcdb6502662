//! Runs the shell blocks of docs/getting-started.md.
//!
//! The `cargo` commands are replaced by their results: the shared test servers and the binary under
//! test. The cluster uses a free port, so the test never reaches a developer's own `tidewire dev`.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster;
use tidewire_testbed::servers::{free_port, shell_exports};

const PAGE: &str = include_str!("../../../docs/getting-started.md");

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

fn blocks(fence: &str) -> String {
    PAGE.split(fence).skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

#[test]
fn commands_of_the_page_show_the_first_row() {
    let database = postgres().create_database("getting_started").unwrap();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("wrapper"), WRAPPER).unwrap();
    let script = format!("{PRELUDE}{}", blocks("```sh\n"));
    let output = Command::new("timeout")
        .args(["180", "bash", "-euxc", &script])
        .current_dir(&directory)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("TMPDIR", directory.path())
        .env("SERVERS_ENV", shell_exports(Some(&database), &kafka().bootstrap()))
        .env("TIDEWIRE_BIN", cluster::binary().unwrap().canonicalize().unwrap())
        .env("TIDEWIRE_ENDPOINT", format!("http://127.0.0.1:{}", free_port().unwrap()))
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&output.stderr));

    let sample = blocks("```text\n").replace("shop", &database.database);
    for line in sample.lines() {
        let (_time_and_offset, change) = line.split_once("  ").unwrap();
        assert!(stdout.contains(change), "{stdout}");
    }
}
