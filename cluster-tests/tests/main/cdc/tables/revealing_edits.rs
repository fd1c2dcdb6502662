//! The precheck of an edit that would deliver what the running document hides.

use std::io::Write;
use std::process::Stdio;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;

use crate::cdc::support::DEBEZIUM;

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, note text, email text, card text);
    CREATE TABLE salaries (id int PRIMARY KEY)";

/// Runs a command in a pseudo-terminal and types `answer`. Returns the exit code and the screen.
fn at_a_terminal(cluster: &TestCluster, line: &str, answer: &str) -> Result<(Option<i32>, String)> {
    let command = format!("{} {line} --timeout 2m", binary()?.display());
    let mut script = cluster.command_with("script".as_ref());
    script.args(["--quiet", "--return", "--command", &command, "/dev/null"]);
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    // The pipe stays open, because its end would be typed too.
    let mut keys = script.stdin.take().unwrap();
    keys.write_all(answer.as_bytes())?;
    let output = script.wait_with_output()?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[test(guarantee = "A misspelt mask is refused, also if the task has a stored salt")]
fn misspelt_mask_beside_a_stored_salt_is_refused() {
    cluster().run(&format!("secret set edited-salt --file {}", cluster().file("pepper")));
    let task = CdcTask::named("edited-salt").schema(SCHEMA).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         objects.0.exclude: [public.salaries]
         objects.0.masks: [{columns: [email], hash: {salt: {secret: edited-salt}}}]",
    );
    let mut task = task.start();
    for item in ["tables_exist", "column_types"] {
        cluster().assert_precheck(&task.document, item, "pass", &[]);
    }

    task.set(
        "objects.0.masks: [{columns: [email], hash: {salt: {secret: edited-salt}}}, \
         {columns: [crad], replace: '*'}]",
    );
    let apply = format!("task apply -f {} --timeout 2m", cluster().file(&task.document));
    cluster().exits(&apply, 5, &["column_types", "crad"]);
    assert_eq!(task.status()["revision"], 1);
}

#[test]
fn misspelt_mask_is_refused_in_the_edit_that_replaces_a_lost_salt() {
    let salt = cluster().file("pepper");
    let task = CdcTask::named("lost-salt").schema(SCHEMA).with(DEBEZIUM).with(&format!(
        "objects.0.tables: ['public.t*']
         objects.0.masks: [{{columns: [email], hash: {{salt: {{file: {salt}}}}}}}]"
    ));
    let mut task = task.start();
    task.pause();
    std::fs::remove_file(salt).unwrap();

    task.set("objects.0.masks: [{columns: [email, crad], replace: '*'}]");
    cluster().assert_precheck_fails(&task.document, "column_types", &["crad"]);
    task.update("objects.0.masks: [{columns: [email, card], replace: '*'}]");
    task.resume();
}

#[test(guarantee = "An edit names what it makes visible, and a terminal asks first")]
fn revealing_edit_is_named_and_confirmed_at_a_terminal() -> Result<()> {
    let task = CdcTask::named("revealing").schema(SCHEMA).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         objects.0.exclude: [public.salaries]
         objects.0.where: id > 1
         objects.0.masks: [{columns: [note, email, card], replace: '*'}]",
    );
    let mut task = task.start();
    let revision = |task: &CdcTask| task.status()["revision"].take();
    let apply = |task: &CdcTask| format!("apply -f {}", cluster().file(&task.document));

    // A script is warned, and not asked.
    task.set("objects.0.masks: [{columns: [email, card], replace: '*'}]");
    let warning = ["revealed_data", r#""public"."t": the values of "note""#];
    cluster().exits(&format!("task {} --timeout 2m", apply(&task)), 0, &warning);

    // A stored waiver does not answer for a later edit.
    task.run("precheck --ignore revealed_data");
    task.set("objects.0.exclude: []\nobjects.0.where: id > 0");
    task.set("objects.0.masks: [{columns: [card], replace: '*'}]");
    for line in [apply(&task), format!("task {}", apply(&task))] {
        let (code, screen) = at_a_terminal(cluster(), &line, "n\n")?;
        assert_mentions(&screen, &["salaries", "`where`", r#""email""#, "[y/N]"]);
        assert!(code == Some(2) && !screen.contains(r#""card""#), "{screen}");
    }
    assert_eq!(revision(&task), 2);
    let (code, screen) = at_a_terminal(cluster(), &format!("task {}", apply(&task)), "y\n")?;
    assert_eq!((code, revision(&task)), (Some(0), json!(3)), "{screen}");

    for (edit, flag) in [("masks: []", "--yes"), ("columns: {exclude: [card]}", "")] {
        task.set(&format!("objects.0.{edit}"));
        let (code, screen) = at_a_terminal(cluster(), &format!("{} {flag}", apply(&task)), "n\n")?;
        assert!(code == Some(0) && !screen.contains("[y/N]"), "{screen}");
    }
    assert_eq!(revision(&task), 5);
    Ok(())
}
