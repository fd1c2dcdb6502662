//! What `init` and the other commands print is safe to show, and true.

use std::process::Command;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::url;

/// Runs `init`, and returns the machine with the command's document and notes.
fn init(database: &PostgresAddress, code: i32) -> (Machine, String, String) {
    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", database.password.clone()));
    machine.variables.push((FaultPoints::FLAGS, "short_intervals".to_owned()));
    let line = format!("init --source {} --brokers {}", url(database), kafka().bootstrap());
    let [document, notes] = machine.exits(&line, code);
    (machine, document, notes)
}

#[track_caller]
fn assert_printable(text: &str) {
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
}

#[test(guarantee = "The CLI shows control characters as text")]
fn control_characters_of_names_are_shown_as_text_and_commands_still_work() -> Result<()> {
    let name = "controls";
    let table = "t\x1b]0;title\x07\r\n\u{9b}2J";
    let database = postgres().create_database(name)?;
    let mut client = database.connect()?;
    client.batch_execute(&format!(
        "CREATE TABLE \"{table}\" (id int PRIMARY KEY, \"c\x1b[8m\" text);
         INSERT INTO \"{table}\" VALUES (1, 'a');
         CREATE ROLE controls LOGIN REPLICATION PASSWORD 'controls'"
    ))?;

    // The role lacks privileges, so `init` prints a script.
    let as_role = PostgresAddress { user: name.into(), password: name.into(), ..database };
    let (_, _, notes) = init(&as_role, 5);
    assert_printable(&notes);
    let script: Vec<_> =
        notes.lines().filter(|line| line.starts_with(' ') && line.ends_with(';')).collect();
    assert_mentions(&script.concat(), &[r#"U&"t\001B]0;title"#]);
    client.batch_execute(&script.join("\n"))?;

    let (machine, document, _) = init(&as_role, 0);
    machine.write("tasks.yaml", document + "snapshot: {onDrift: warn}\n");
    let _run = machine.run("");
    machine.wait_for(name, |status| status["tables"][0]["state"] == "streaming");
    client.batch_execute(&format!("TRUNCATE \"{table}\""))?;
    let status = machine.wait_for(name, |status| status["problems"][0]["cause"] == "rewritten");
    assert_eq!(status["tables"][0]["name"], format!("public.{table}"));

    for line in ["get", "get -o wide", "get -o json", "get -o yaml", "logs"] {
        let [output, notes] = machine.exits(&format!("task {line} {name}"), 0);
        assert_mentions(&output, &["]0;title"]);
        assert_printable(&(output + &notes));
    }
    assert_printable(&machine.log());
    assert_printable(&machine.exits("task get -o \x1b[2J\r", 2).concat());

    // A shell reads the table's name back from the printed command.
    let command = commands(&status["problems"][0])[0];
    let words = Command::new("bash").arg("-c").arg(format!(r"printf '%s\0' {command}")).output()?;
    let words = String::from_utf8(words.stdout)?;
    assert!(words.split('\0').any(|word| word.contains(table)), "{command}");
    Ok(())
}

#[test]
fn init_says_that_a_detached_partition_is_deleted_and_its_key_keeps_the_rows() -> Result<()> {
    let name = "history";
    let database = postgres().create_database(name)?;
    let mut client = database.connect()?;
    for table in ["kept", "repaired"] {
        client.batch_execute(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY) PARTITION BY RANGE (id);
             CREATE TABLE {table}_old PARTITION OF {table} FOR VALUES FROM (0) TO (10);
             CREATE TABLE {table}_new PARTITION OF {table} FOR VALUES FROM (10) TO (20);
             INSERT INTO {table} VALUES (1), (11), (12)"
        ))?;
    }
    let (machine, document, notes) = init(&database, 0);
    assert_mentions(
        &notes,
        &["the automatic repair deletes its rows", "operations: [insert, update]"],
    );

    let mut document: Value = serde_saphyr::from_str(&document)?;
    document["objects"] = json!([
        {"tables": ["public.kept"], "operations": ["insert", "update"]},
        {"tables": ["public.repaired"]},
    ]);
    machine.write("tasks.yaml", document);
    let _run = machine.run("");
    let operations = |table: &str| -> Vec<Value> {
        let records = kafka().records(&format!("{name}.public.{table}"));
        let changes = records.iter().filter(|record| record.value.is_some());
        changes.map(|record| record.json()["op"].take()).collect()
    };
    machine.catch_up(name);
    until("the snapshots end", || operations("kept").len() + operations("repaired").len() == 6);

    client.batch_execute(
        "ALTER TABLE kept DETACH PARTITION kept_old; TRUNCATE kept_new;
         ALTER TABLE repaired DETACH PARTITION repaired_old",
    )?;
    until("the repair deletes the row", || operations("repaired").contains(&json!("d")));
    machine.wait_for(name, |status| status["problemCount"] == 0);
    machine.catch_up(name);
    assert!(!operations("kept").contains(&json!("d")));
    Ok(())
}
