//! Runs the shell blocks of docs/getting-started.md, and checks the task in the README.
//!
//! The shared test servers take the place of the first block. `tidewire run` uses free ports, so the test
//! never reaches a developer's own.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{binary, isolated_command};
use tidewire_testbed::servers::{free_port, shell_exports};

const PAGE: &str = include_str!("../../../../docs/getting-started.md");
const README: &str = include_str!("../../../../README.md");

const PRELUDE: &str = "trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT";

fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

/// Asserts that `output` has each line of `sample`, in which `…` stands for any text.
#[track_caller]
fn assert_prints(output: &str, sample: &str) {
    for expected in sample.lines() {
        let is_match = |line: &str| {
            expected
                .split('…')
                .try_fold(line, |rest, part| Some(rest.split_once(part)?.1))
                .is_some()
        };
        assert!(output.lines().any(is_match), "{expected} is not in {output}");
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
#[ignore = "needs psql"]
fn commands_of_the_page_show_the_first_row() -> Result<()> {
    let (database, home) = (postgres().create_database("gettingstarted")?, tempfile::tempdir()?);
    std::os::unix::fs::symlink(binary()?.canonicalize()?, home.path().join("tidewire"))?;
    let page = |language| {
        blocks(PAGE, language).into_iter().map(|it| it.replace("shop", &database.database))
    };
    let servers = shell_exports(Some(&database), &kafka().bootstrap());
    let script = format!("{PRELUDE}\n{servers}\n{}", String::from_iter(page("sh").skip(1)));
    let address = format!("127.0.0.1:{}", free_port()?);
    let output = Command::new("timeout")
        .args(["300", "bash", "-euxc", &script])
        .current_dir(&home)
        .env_clear()
        .env("PATH", format!("{}:{}", home.path().display(), std::env::var("PATH")?))
        .env("HOME", home.path())
        .envs([("TIDEWIRE_ENDPOINT", &address), ("TIDEWIRE_RUN_LISTEN", &address)])
        .env("TIDEWIRE_RUN_CONSOLE_LISTEN", "127.0.0.1:0")
        .output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    assert_prints(&stdout, &String::from_iter(page("text")));
    Ok(())
}
