//! Changes that cannot be written, because they are too large or their text is invalid.

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;

use crate::cdc::support::{DEBEZIUM, assert_apply_fails, json_values, keys, while_writing};

/// Begins a `canal_json` task whose dead-letter topic is `NAME-dead`.
fn with_dead_letters(name: &str) -> CdcBuilder<'static> {
    let topic = format!("onBadRecord.deadLetterTopic: {name}-dead");
    CdcTask::named(name).format(Format::CanalJson).with(&topic)
}

/// Creates the dead-letter topic and starts the task.
fn launch(task: &mut CdcTask, flags: &str) {
    task.kafka.create_topic(&format!("{}-dead", task.name), 1, &[]).unwrap();
    task.launch(flags);
}

#[test]
fn oversized_record_is_dead_lettered() {
    let mut task = with_dead_letters("records").with("limits.recordBytes: 20KiB").create();
    // The precheck requires the dead-letter topic to exist.
    assert_apply_fails(&task, &task.document, "--start --wait", &["records-dead"]);
    launch(&mut task, "");
    task.sql(
        "INSERT INTO t SELECT n, CASE n WHEN 3 THEN repeat('ä\"', 30000) ELSE 'n' END
         FROM generate_series(1, 5) AS n",
    );
    assert_eq!(task.ids(), [1, 2, 4, 5]);

    let parts = kafka().records("records-dead");
    let first = parts[0].json();
    assert_eq!(first["parts"], parts.len());
    assert!(first["task"] == "records" && first["table"] == "public.t", "{first}");
    assert_eq!(keys(&task, "records-dead")[0], r#"{"id":"3"}"#);
    for header in ["tw.lsn", "tw.seq", "tw.xid"] {
        assert!(parts[0].header(header).is_some(), "no {header}");
    }
    let row: String =
        parts.iter().map(|it| it.json()["row"].as_str().unwrap().to_owned()).collect();
    let row: Value = serde_json::from_str(&row).unwrap();
    assert_eq!(row["new"]["note"], "ä\"".repeat(30_000), "the row is not lost");
    let counters = &task.status()["counters"];
    assert!(counters["deadLetters"] == 1 && counters["insert"] == 5, "{counters}");
    let line = "wrote 1 change to dead-letter topic records-dead: table public.t at ";
    task.wait_for_log(&[line, "is over the limit of 20480"]);

    task.wait_for(|it| it["tables"][0]["drift"].to_string().contains("is over the limit of 20480"));
    assert_mentions(&task.output("verify --table public.t --show-keys").stdout, &["id=3"]);
}

#[test(guarantee = "A node does not hold an oversized value in memory")]
fn oversized_value_is_left_out_on_every_path() -> Result<()> {
    const BYTES: u64 = 100_000_000;
    let env = vec![FaultPoints::flags("short_intervals,small_backlogs")];
    let cluster = TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) })?;
    let settings =
        "snapshot: {mode: initial}\nsource.unchangedValues: fetch\nsource.catchUp: stream";
    let task = with_dead_letters("huge").with(DEBEZIUM).with(settings);
    let mut task = task.cluster(cluster).create();
    let insert = |id| format!("INSERT INTO t VALUES ({id}, repeat('0123456789', {BYTES} / 10))");
    let node = task.cluster.member("node-1")?.pid;
    let peak_bytes = || process::status_number(node, "VmHWM").map(|kib| kib << 10);
    let peak_before = peak_bytes()?;

    // The value arrives in a snapshot, in the stream, as a fetched value, and in a backlog.
    task.sql(&insert(1));
    launch(&mut task, "");
    task.catch_up();
    task.sql(&insert(2));
    task.sql("UPDATE t SET id = 1 WHERE id = 1");
    task.catch_up();
    task.pause();
    task.update("source.catchUp: auto");
    task.sql("CREATE TABLE other AS SELECT generate_series(1, 100000)");
    task.sql(&insert(3));
    task.resume();
    task.wait_for_log(&["of WAL by SQL"]);

    let letters = json_values(&task, "huge-dead");
    let row =
        |id| format!(r#"{{"new":{{"id":"{id}","note":"__tidewire_omitted_{BYTES}_bytes"}}}}"#);
    assert_eq!(Vec::from_iter(letters.iter().map(|it| it["row"].clone())), [1, 2, 1, 3].map(row));
    assert_mentions(&letters[0]["reason"].to_string(), &["column note", "limits.recordBytes"]);
    let growth = peak_bytes()? - peak_before;
    assert!(growth < BYTES, "the node has grown by {growth} bytes");
    assert_mentions(&task.output("verify --table public.t --show-keys").stdout, &["id=2"]);
    Ok(())
}

/// Every tenth row is oversized. Each row and each dead-letter part must appear exactly once.
#[test(
    main_path,
    guarantee = "A change that cannot be written goes to the dead-letter topic exactly once"
)]
fn rows_and_dead_letters_arrive_once_across_failover() {
    let task = with_dead_letters("letters").with("limits.recordBytes: 20KiB");
    let mut task = task.kafka(&Broker::lease()).cluster(TestCluster::start(1, 2)).create();
    launch(&mut task, "");
    let mut client = task.address.connect().unwrap();
    let insert = |id| {
        let size = if id % 10 == 0 { 30_000 } else { 1 };
        client.batch_execute(&format!("INSERT INTO t VALUES ({id}, repeat('x', {size}))")).unwrap();
    };
    while_writing(insert, || {
        task.wait_for_delivery(30).unwrap();
        for _ in 0..2 {
            faults::kill_owner(&mut task).unwrap();
            task.wait_for_more_records().unwrap();
        }
    });
    let rows: i32 = task.texts("SELECT count(*)::text FROM t").concat().parse().unwrap();
    let (oversized, small): (Vec<_>, Vec<_>) = (1..=rows).partition(|id| id % 10 == 0);
    assert_eq!(task.ids(), small);
    let values = json_values(&task, "letters-dead");
    let numbers = values.iter().map(|value| value["part"].as_u64().unwrap());
    let actual: Vec<_> = keys(&task, "letters-dead").into_iter().zip(numbers).collect();
    let parts = values[0]["parts"].as_u64().unwrap();
    let parts_of = |id| (1..=parts).map(move |part| (format!(r#"{{"id":"{id}"}}"#), part));
    assert_eq!(actual, Vec::from_iter(oversized.into_iter().flat_map(parts_of)));
}

#[test]
fn unconvertible_win1252_text_is_dead_lettered() {
    let mut task = with_dead_letters("western").encoding("WIN1252").with(DEBEZIUM).create();
    launch(&mut task, "");
    task.sql(r"INSERT INTO t VALUES (1, E'\xe2\x80\x9d'), (2, 'café €')");
    let fields =
        |topic, key| Vec::from_iter(json_values(&task, topic).iter().map(|it| it[key].clone()));
    assert_eq!(fields("western", "after"), [json!({"id": 2, "note": "café €"})]);
    assert_eq!(fields("western-dead", "row"), [r#"{"new":{"id":"1","note":"\\xe2809d"}}"#]);
}

#[test]
fn invalid_utf8_fails_task_or_goes_to_dead_letter_topic() {
    let mut task = CdcTask::named("ascii").encoding("SQL_ASCII").format(Format::CanalJson).create();
    assert_apply_fails(&task, &task.document, "--start", &["column_types", "SQL_ASCII"]);
    task.launch("--override column_types");
    for row in ["(1, 'first')", r"(2, E'caf\xE9')", r"(3, E'na\xC3\xAFve')"] {
        task.sql(&format!("INSERT INTO t VALUES {row}"));
    }
    let error = &task.wait_for_error("Failed", &[])["error"];
    assert_eq!(error["kind"], "Encode", "{error}");
    assert_mentions(&error["object"].to_string(), &["table public.t at ", "key hash"]);
    assert_mentions(&error["message"].to_string(), &["column note holds bytes that are not UTF-8"]);
    assert_mentions(&error["remedy"].to_string(), &["deadLetterTopic"]);
    assert!(!error.to_string().contains("caf"), "{error}");

    task.set("onBadRecord.deadLetterTopic: ascii-dead");
    launch(&mut task, "--override column_types");
    assert_eq!(task.ids(), [1, 3]);
    assert_eq!(json_values(&task, "ascii")[1]["data"][0]["note"], "naïve");
    let [dead_letter] = &kafka().records("ascii-dead")[..] else { panic!("not one dead letter") };
    let row: Value = serde_json::from_str(dead_letter.json()["row"].as_str().unwrap()).unwrap();
    assert_eq!(row["new"], json!({"id": "2", "note": "\\x636166e9"}));
    task.wait_for_log(&["wrote 1 change to dead-letter topic ascii-dead: table public.t at "]);
}

/// Columns that `where` reads must be valid UTF-8. Other columns matter only in matching rows.
#[test]
fn row_filter_decides_which_invalid_utf8_matters() {
    let task = with_dead_letters("ascii-where").encoding("SQL_ASCII");
    let mut task = task.with("objects.0.where: \"note <> 'no'\"").create();
    task.sql("ALTER TABLE t ADD rest text, REPLICA IDENTITY FULL");
    launch(&mut task, "--override column_types");
    task.sql(
        r"INSERT INTO t VALUES
          (1, 'yes', 'x'), (2, 'no', E'\xE9'), (3, E'\xE9', 'x'), (4, 'yes', E'\xE9')",
    );
    assert_eq!(task.ids(), [1]);
    // The filter may have been meant to hide row 3, so its dead letter has no key.
    assert_eq!(keys(&task, "ascii-where-dead"), ["", r#"{"id":"4"}"#]);
}
