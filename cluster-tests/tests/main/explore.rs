//! A few runs of `cargo x explore`.

use std::thread;

use tidewire_cluster_tests::explore::{Explorer, Invariant, Outcome, Script};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::cluster::binary;

const RUNS: u64 = 2;

#[test(guarantee = "DDL on one table does not stop the others")]
fn random_tasks_and_histories_keep_the_invariants() -> Result<()> {
    explore(seed()..seed() + RUNS)
}

#[test]
fn random_edits_and_restarts_of_run_keep_the_invariants() -> Result<()> {
    explore([4 * seed()])
}

/// Snapshots of tables with four kinds of keys under writes, with a kill.
fn changelog_script(keys: &str) -> Result<Script> {
    let tables = [("t_1", "id"), ("t_2", "uid"), ("t_3", "label"), ("t_4", "grp, label")];
    let for_each = |sql: &str| {
        let step =
            |(table, key)| format!("a: sql {}", sql.replace("$t", table).replace("$key", key));
        tables.map(step).join("\n")
    };
    let create = for_each(
        "CREATE TABLE $t (LIKE other.template INCLUDING ALL, PRIMARY KEY ($key)); \
         ALTER TABLE $t REPLICA IDENTITY FULL; INSERT INTO $t (n) SELECT generate_series(1, 300)",
    );
    let write = for_each(
        "UPDATE $t SET n = n + 1; DELETE FROM $t WHERE n % 50 = 0; INSERT INTO $t (n) VALUES (1); \
         UPDATE $t SET id = -id, uid = DEFAULT, label = DEFAULT, grp = n % 3 WHERE n % 7 = 0",
    );
    let writes = format!("{write}\nwait\n").repeat(3);
    format!(
        "set format.type: debezium_json
         set objects.0.topic: '$run-{{table}}'
         set snapshot.mode: initial
         set snapshot.rowsPerSecond: 150
         {keys}
         {create}\na: start\n{writes}a: kill\n{writes}check"
    )
    .parse()
}

#[test]
fn changelogs_and_versions_hold_only_with_their_keys() -> Result<()> {
    let explorer = Explorer::start(binary()?);
    for (keys, broken) in [
        ("set snapshot.method: auto\nset format.lsn: rising", None),
        ("assume snapshot.method: auto", Some(Invariant::ValidChangelog)),
        ("assume format.lsn: rising", Some(Invariant::RisingVersion)),
    ] {
        match explorer.run(&changelog_script(keys)?) {
            Outcome::Clean => assert_eq!(broken, None),
            Outcome::Broken(found, _) => assert_eq!(Some(found.invariant), broken, "{found}"),
            Outcome::Aborted(reason) => panic!("{keys}: {reason}"),
        }
    }
    Ok(())
}

#[test]
fn table_that_loses_its_key_keeps_its_warning_although_its_rows_match() -> Result<()> {
    let script = "set format.type: dts_avro
         set objects.0.topic: '$run-{table}'
         set source.publication: {mode: existing, name: theirs}
         a: sql CREATE PUBLICATION theirs FOR ALL TABLES WITH (publish_via_partition_root = true)
         a: sql CREATE TABLE t_1 (LIKE other.template INCLUDING ALL, PRIMARY KEY (id))
         a: sql ALTER TABLE t_1 REPLICA IDENTITY FULL
         a: start
         a: sql INSERT INTO t_1 (n) SELECT generate_series(1, 8)
         check
         a: sql ALTER TABLE t_1 DROP CONSTRAINT t_1_pkey
         a: sql INSERT INTO t_1 (n) VALUES (9)
         check
         check
         a: sql DELETE FROM t_1 WHERE n < 9
         check";
    match Explorer::start(binary()?).run(&script.parse()?) {
        Outcome::Clean => Ok(()),
        Outcome::Broken(violation, _) => panic!("{violation}"),
        Outcome::Aborted(reason) => panic!("{reason}"),
    }
}

#[test]
fn former_key_of_a_flattened_update_is_no_unexplained_difference() -> Result<()> {
    let script = "set format.type: debezium_json
         set objects.0.topic: '$run-{table}'
         set keyChange: keep
         set format.flatten: {deletes: rewrite}
         set snapshot.verifyInterval: 2s
         a: sql CREATE TABLE t_1 (LIKE other.template INCLUDING ALL, PRIMARY KEY (id))
         a: start
         a: sql INSERT INTO t_1 (n) SELECT generate_series(1, 4)
         a: sql UPDATE t_1 SET id = -id WHERE n = 1
         check";
    run_clean(&[script.parse()?])
}

#[test]
fn rows_of_a_task_that_has_left_the_topic_are_no_unexplained_difference() -> Result<()> {
    run_clean(&[include_str!("explore/former-writer.txt").parse()?])
}

#[test]
fn ddl_reveals_nothing_and_no_topic_inherits_compaction() -> Result<()> {
    let scripts = [
        include_str!("explore/rename-excluded.txt"),
        include_str!("explore/rename-filtered.txt"),
        include_str!("explore/move.txt"),
        include_str!("explore/detach-filtered.txt"),
        include_str!("explore/detach-excluded.txt"),
        include_str!("explore/retype.txt"),
        include_str!("explore/replace.txt"),
        include_str!("explore/compacting.txt"),
    ];
    run_clean(&scripts.into_iter().map(str::parse).collect::<Result<Vec<_>>>()?)
}

#[test]
fn migrations_reveal_nothing_and_no_filter_fails_them() -> Result<()> {
    let scripts = [
        include_str!("explore/rebuild.txt"),
        include_str!("explore/rename-schema.txt"),
        include_str!("explore/filter-and-salt.txt"),
    ];
    run_clean(&scripts.into_iter().map(str::parse).collect::<Result<Vec<_>>>()?)
}

fn run_clean(scripts: &[Script]) -> Result<()> {
    let explorer = &Explorer::start(binary()?);
    for scripts in scripts.chunks(4) {
        thread::scope(|scope| {
            for script in scripts {
                scope.spawn(move || match explorer.run(script) {
                    Outcome::Clean => {}
                    Outcome::Broken(violation, script) => panic!("{violation}\n{script}"),
                    Outcome::Aborted(reason) => panic!("{reason}\n{script}"),
                });
            }
        });
    }
    Ok(())
}

#[test(guarantee = "Damage to a topic of either route soon is a problem, whose commands end it")]
fn every_act_of_a_saboteur_is_noticed() -> Result<()> {
    let acts = "purge 1 during-stop\noverwrite 2 during-kill\nadd 3";
    let scripts =
        [format!("sabotage postgres\n{acts}\ndrop-changes 4"), format!("sabotage kafka\n{acts}")];
    run_clean(&scripts.iter().map(|script| script.parse()).collect::<Result<Vec<_>>>()?)
}

#[test]
fn act_of_a_saboteur_is_noticed_on_every_occasion() -> Result<()> {
    let acts =
        "purge 1 during-pause\noverwrite 2 before-move\nadd 3 before-kill\nadd 4 during-stop";
    let scripts = ["postgres", "kafka"].map(|route| format!("sabotage {route}\n{acts}").parse());
    run_clean(&scripts.into_iter().collect::<Result<Vec<_>>>()?)
}

#[test]
fn samples_show_every_act_of_a_saboteur() -> Result<()> {
    let acts = "purge 1\noverwrite 2\nadd 3";
    let scripts = [
        format!("sample\nsabotage postgres\n{acts}\ndrop-changes 4"),
        format!("sample\nsabotage kafka\ninsert\n{acts}"),
    ];
    run_clean(&scripts.iter().map(|script| script.parse()).collect::<Result<Vec<_>>>()?)
}

fn explore(seeds: impl IntoIterator<Item = u64>) -> Result<()> {
    let explorer = &Explorer::start(binary()?);
    thread::scope(|scope| {
        for seed in seeds {
            scope.spawn(move || match explorer.run(&Script::draw(seed)) {
                Outcome::Clean => {}
                Outcome::Broken(violation, script) => panic!("seed {seed}: {violation}\n{script}"),
                Outcome::Aborted(reason) => panic!("seed {seed}: {reason}"),
            });
        }
    });
    Ok(())
}
