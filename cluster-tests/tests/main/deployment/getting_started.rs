//! Runs the shell blocks of the introductory pages, and the task in the README.
//!
//! The shared test servers take the place of the first block. `tidewire run` uses free ports, so
//! the test never reaches a developer's own.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{binary, isolated_command};
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::servers::{free_port, shell_exports};

const PAGE: &str = include_str!("../../../../docs/getting-started.md");
const DTS: &str = include_str!("../../../../docs/guides/coming-from-dts.md");
const NINEDATA: &str = include_str!("../../../../docs/guides/coming-from-ninedata.md");
const README: &str = include_str!("../../../../README.md");

const PRELUDE: &str = "trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT";

fn blocks<'p>(page: &'p str, language: &str) -> Vec<&'p str> {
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

#[test(main_path, guarantee = "The README's document equals the example")]
fn task_of_the_readme_equals_the_example() {
    let readme = tempfile::NamedTempFile::new().unwrap();
    fs::write(&readme, blocks(README, "yaml")[0]).unwrap();
    let [readme, example] = [readme.path(), &repository_path("examples/orders.yaml")].map(|file| {
        let mut tidewire = isolated_command(&binary().unwrap());
        process::run(tidewire.args(["task", "explain", "-f"]).arg(file)).unwrap()
    });
    assert_eq!(readme, example);
}

#[test(
    guarantee = "The README's document delivers decimals, large values and the default of a new \
                 column"
)]
fn task_of_the_readme_delivers_decimals_large_values_and_new_columns() -> Result<()> {
    let (kafka, database) = (Broker::lease(), postgres().create_database("readme")?);
    let mut client = database.connect()?;
    client.batch_execute(
        "CREATE TABLE orders (id int PRIMARY KEY, amount numeric(10, 2), note text);
         INSERT INTO orders VALUES (1, 19.90, repeat('n', 1200000))",
    )?;
    let source = format!("{}@{}:{}/readme", database.user, database.host, database.port);
    let document = blocks(README, "yaml")[0]
        .replace("tidewire@db1.example.com/shop", &source)
        .replace("kafka1.example.com:9092", &kafka.bootstrap());

    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", database.password));
    machine.variables.push((FaultPoints::FLAGS, "short_intervals".to_owned()));
    machine.write("tasks.yaml", document);
    let _run = machine.run("");
    machine.catch_up("orders");
    let mut row = json!({"id": 1, "amount": "19.90", "note": "n".repeat(1_200_000)});
    for (statement, column, value) in [
        ("", "amount", "19.90"),
        ("UPDATE orders SET amount = 5", "amount", "5.00"),
        ("ALTER TABLE orders ADD state text DEFAULT 'open'", "state", "open"),
    ] {
        client.batch_execute(statement)?;
        row[column] = value.into();
        until(&format!("the last record is the whole row, with {column} {value}"), || {
            kafka.records("readme.public.orders").last().is_some_and(|it| it.json()["after"] == row)
        });
    }
    machine.exits("task delete orders --yes", 0);
    Ok(())
}

/// Runs a page with `exports` in place of its first block, and checks the output that it shows.
fn run_page(page: &str, exports: &str) -> Result<()> {
    let home = tempfile::tempdir()?;
    std::os::unix::fs::symlink(binary()?.canonicalize()?, home.path().join("tidewire"))?;
    let script = format!("{PRELUDE}\n{exports}\n{}", blocks(page, "sh")[1..].concat());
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
    assert_prints(&stdout, &blocks(page, "text").concat());
    Ok(())
}

fn run_page_on_database(page: &str, name: &str) -> Result<()> {
    let database = postgres().create_database(name)?;
    run_page(&page.replace("shop", name), &shell_exports(Some(&database), &kafka().bootstrap()))
}

#[test(main_path, guarantee = "The getting-started page works as written")]
#[ignore = "needs psql"]
fn commands_of_the_page_show_the_first_row() -> Result<()> {
    run_page_on_database(PAGE, "gettingstarted")
}

#[test]
#[ignore = "needs psql"]
fn commands_for_users_of_dts_deliver_its_avro() -> Result<()> {
    run_page_on_database(DTS, "fromdts")?;
    let value = kafka().records("fromdts.public.orders").remove(0).value.unwrap();
    assert_eq!(value[..2], [0, 2], "Avro's encoding of version 0 and record ID 1");
    Ok(())
}

#[test]
fn commands_for_users_of_ninedata_copy_a_topic() -> Result<()> {
    let (source, target, cluster) = (Broker::lease(), Broker::lease(), TestCluster::start(1, 1));
    source.create_topic("orders", 1, &[])?;
    let written = source.write("orders", "order", 0..3);
    let exports = format!(
        "export SOURCE={} TARGET={} TIDEWIRE_ENDPOINT={}",
        source.bootstrap(),
        target.bootstrap(),
        cluster.endpoints[0]
    );
    run_page(NINEDATA, &exports)?;
    assert_eq!(target.values("copy.orders"), written);
    Ok(())
}
