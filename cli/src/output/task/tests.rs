use tidewire_shared::status::problem::{table_problems, topic_problems};

use super::*;

const DOCUMENT: &str = "
apiVersion: tidewire/v2
kind: postgres_to_kafka
name: orders
source: {url: postgres://tidewire@db1/shop}
target: {brokers: [kafka1:9092]}
objects: [{tables: [public.*]}]";

fn synchronizing() -> pb::Task {
    let totals = Some(wire::Counters { records: 9, bytes: 90, insert: 7, ..Default::default() });
    pb::Task {
        totals,
        health: "unknown".into(),
        spec: Some(tidewire_document::Document::parse(DOCUMENT).unwrap().spec.into()),
        name: "orders".into(),
        id: "k3v9".into(),
        kind: "postgres_to_kafka".into(),
        phase: "Synchronizing".into(),
        desired: "running".into(),
        revision: 3,
        created_at_ms: 1_767_225_600_000,
        updated_at_ms: 1_767_225_600_123,
        shards: vec![pb::Shard {
            index: 0,
            node: "node-2".into(),
            epoch: 7,
            committed_lsn: 0x16B_3700,
            totals,
            report: Some(wire::ShardReport {
                phase: wire::ShardPhase::Synchronizing.into(),
                source_lsn: 0x16B_3748,
                durable_lsn: 0x16B_3748,
                caught_up: true,
                delay_ms: 12,
                records_per_second: 5012.2,
                restarts: 1,
                wal_retained_bytes: 1 << 20,
                predicted_failover_ms: 4200,
                ..Default::default()
            }),
        }],
        precheck: Some(wire::PrecheckReport {
            at_ms: 1_767_225_600_000,
            items: vec![wire::CheckItem {
                name: "wal_level".into(),
                result: wire::CheckResult::Pass.into(),
                found: "logical".into(),
                ..Default::default()
            }],
            clusters: None,
        }),
        ..Default::default()
    }
}

#[test]
fn task_json_is_stable() {
    let view = TaskView::try_from(synchronizing()).expect("a task");
    assert_eq!(
        serde_json::to_string(&view).expect("json"),
        concat!(
            r#"{"name":"orders","id":"k3v9","kind":"postgres_to_kafka","displayName":"","phase":"Synchronizing","#,
            r#""health":"unknown","desired":"running","revision":3,"delayMs":12,"caughtUp":true,"#,
            r#""createdAt":"2026-01-01T00:00:00.000Z","updatedAt":"2026-01-01T00:00:00.123Z","#,
            r#""shards":[{"id":"orders/0","node":"node-2","epoch":7,"phase":"Synchronizing","#,
            r#""position":{"source":"0/16B3748","durable":"0/16B3748","committed":"0/16B3700","confirmed":null},"#,
            r#""delayMs":12,"records":9,"bytes":90,"recordsPerSecond":5012.2,"restarts":1,"retry":null,"dataPath":null,"readsBySql":false,"startupStep":null}],"#,
            r#""records":9,"bytes":90,"failovers":0,"#,
            r#""counters":{"insert":7,"update":0,"delete":0,"truncate":0,"transactions":0,"filtered":0,"deadLetters":0},"#,
            r#""walRetainedBytes":1048576,"wal":{"retainedBytes":1048576,"warnBytes":10737418240,"#,
            r#""limitBytes":53687091200,"state":"ok"},"tableWarnings":null,"predictedFailoverMs":4200,"#,
            r#""sourceFailover":{"survives":"unknown","problems":[]},"error":null,"problems":[],"problemCount":0,"#,
            r#""precheck":{"result":"passed","at":"2026-01-01T00:00:00.000Z","items":[{"name":"wal_level","#,
            r#""result":"pass","found":"logical","message":"","remedy":"","overridable":false,"#,
            r#""waiver":null}]},"modification":null,"alerts":[],"tables":[]}"#,
        )
    );
}

#[test]
fn caught_up_requires_all_shards() {
    let mut task = synchronizing();
    assert!(caught_up(&task));
    task.shards.push(pb::Shard { index: 1, ..Default::default() });
    assert!(!caught_up(&task));
    task.shards.clear();
    assert!(!caught_up(&task));
    let paused = pb::Task { phase: "Paused".into(), ..synchronizing() };
    assert!(!caught_up(&paused));
}

#[test]
fn table_shows_node_and_delay() {
    let view = TaskView::try_from(synchronizing()).expect("a task");
    let text = task_table(&view, false);
    let mut lines = text.lines();
    assert!(lines.next().is_some_and(|line| line.contains("DELAY")), "{text}");
    assert!(
        lines.next().is_some_and(|line| line.contains("node-2") && line.contains("12ms")),
        "{text}"
    );
}

#[test]
fn task_without_problems_shows_its_endpoints_progress_and_verdict() {
    let verdict = tidewire_shared::TopicVerdict::new(
        tidewire_shared::VerdictKind::Matched,
        1_767_225_600_000,
        "9 rows",
    );
    let orders = wire::TableReport {
        verdict: Some(verdict.into()),
        ..table("public.orders", wire::TableState::Streaming)
    };
    let mut task = pb::Task { health: "healthy".into(), ..with_tables(vec![orders]) };
    task.shards[0].report.as_mut().expect("a report").set_data_path(wire::DataPath::Batch);
    let view = TaskView::try_from(task).expect("a task");

    let text = task_table(&view, false);
    let expected = [
        "",
        "source:   db1:5432/shop",
        "target:   kafka1:9092",
        "progress: caught up",
        "verdict:  matched 1; last compared at 2026-01-01T00:00:00.000Z",
    ];
    assert_eq!(text.lines().skip(2).collect::<Vec<_>>(), expected);

    let details = "data path: batch\n\nsurvives a failover of the source: unknown";
    assert_eq!(task_details(&view, false), format!("{text}\n\n{details}"));
    let list = task_list(&[view], true);
    assert!(list.contains("db1:5432/shop  kafka1:9092"), "{list}");
}

#[test]
fn progress_is_what_is_left_to_deliver_or_unknown() {
    let copy = pb::Task { kind: "kafka_to_kafka".into(), ..synchronizing() };
    for (mut task, lag, expected) in [
        (synchronizing(), None, "unknown"),
        (synchronizing(), Some(2_048), "2.0KiB of WAL to deliver"),
        (degraded(), Some(0), "1 snapshot and 0B of WAL to deliver; 1 blocked table may have more"),
        (copy, Some(3), "3 offsets to deliver"),
    ] {
        task.lag = lag;
        task.shards[0].report.as_mut().expect("a report").caught_up = false;
        let text = task_table(&TaskView::try_from(task).expect("a task"), false);
        assert!(text.contains(&format!("\nprogress: {expected}\n")), "{text}");
    }
}

#[test]
fn progress_excepts_a_blocked_topic() {
    let fault = wire::Fault {
        kind: "SourceDenied".into(),
        object: "topic clicks".into(),
        message: "may not be read".into(),
        remedy: "grant READ".into(),
        ..Default::default()
    };
    let problem = wire::TopicProblem {
        topic: "clicks".into(),
        blocked: true,
        fault: Some(fault),
        ..Default::default()
    };
    for (is_caught_up, lag, expected) in [
        (true, 0, "caught up, except for 1 blocked topic"),
        (false, 0, "nothing to deliver, except for 1 blocked topic"),
        (false, 3, "3 offsets to deliver; 1 blocked topic may have more"),
    ] {
        let mut task =
            pb::Task { kind: "kafka_to_kafka".into(), lag: Some(lag), ..synchronizing() };
        let report = task.shards[0].report.as_mut().expect("a report");
        report.caught_up = is_caught_up;
        report.topic_problems.push(problem.clone());
        let text = task_table(&TaskView::try_from(with_problems(task)).expect("a task"), false);
        assert!(text.contains(&format!("\nprogress: {expected}\n")), "{text}");
    }
}

#[test]
fn finished_cutover_changes_the_progress_but_not_the_json() {
    let task = pb::Task { phase: "Paused".into(), ..synchronizing() };
    let view = TaskView::try_from(task.clone()).expect("a task");
    let json = serde_json::to_string(&view).expect("json");
    let view = TaskView::try_from(pb::Task { is_cut_over: true, ..task }).expect("a task");
    assert!(task_table(&view, false).contains("\nprogress: cut over\n"));
    assert_eq!(serde_json::to_string(&view).expect("json"), json);
    assert!(task_list(&[view], false).contains("Paused (cut over)"));
}

#[test]
fn shows_dead_letters_and_restamped_records() {
    let mut task = synchronizing();
    let counters = task.totals.as_mut().expect("totals");
    counters.dead_letters = 3;
    counters.restamped = 15;
    let text = state_table(&TaskView::try_from(task).expect("a task"), false);
    assert!(text.contains("\ndead letters: 3 since the task was created\n"), "{text}");
    assert!(text.contains("timestamp 0 was replaced with the time of copying: 15 "), "{text}");
}

#[test]
fn paused_task_shows_wal_over_budget() {
    let paused = |bytes| {
        let mut task = pb::Task { phase: "Paused".into(), ..synchronizing() };
        task.shards[0].report = None;
        task.idle_wal_bytes = bytes;
        TaskView::try_from(task).expect("a task")
    };
    let fine = paused(1 << 30);
    assert_eq!((fine.wal_retained_bytes, fine.wal.state), (1 << 30, "ok"));
    for (gib, state) in [(11, "warn"), (60, "limit")] {
        assert_eq!(paused((gib << 30) + 5).wal.state, state);
    }
}

fn retrying() -> pb::Task {
    let mut task = synchronizing();
    "Retrying".clone_into(&mut task.phase);
    let report = task.shards[0].report.as_mut().expect("report");
    report.set_phase(wire::ShardPhase::Retrying);
    report.retrying_since_ms = 1_767_225_600_000;
    report.retry_until_ms = 1_767_268_800_000;
    report.next_attempt_ms = 1_767_225_604_500;
    report.fault = Some(wire::Fault {
        kind: "SourceUnreachable".into(),
        object: "127.0.0.1:5432".into(),
        message: "connection refused".into(),
        remedy: "start the server".into(),
        ..Default::default()
    });
    task
}

#[test]
fn a_retry_is_shown_with_its_window_and_the_last_error() {
    let view = TaskView::try_from(retrying()).expect("a task");
    let json = serde_json::to_value(&view).expect("json");
    let expected = serde_json::json!({
        "since": "2026-01-01T00:00:00.000Z",
        "until": "2026-01-01T12:00:00.000Z",
        "nextAttempt": "2026-01-01T00:00:04.500Z",
        "error": {
            "kind": "SourceUnreachable", "object": "127.0.0.1:5432",
            "message": "connection refused", "remedy": "start the server",
        },
    });
    assert_eq!(json["shards"][0]["retry"], expected);
    let text = task_table(&view, false);
    let line = "retrying: shard orders/0 since 2026-01-01T00:00:00.000Z, next attempt \
                2026-01-01T00:00:04.500Z, fails at 2026-01-01T12:00:00.000Z";
    assert!(text.contains(line), "{text}");
}

#[test]
fn a_copy_shows_offsets_and_lag_instead_of_log_positions() {
    let partition = |partition, source, durable| wire::PartitionProgress {
        topic: "orders".into(),
        partition,
        source,
        durable,
    };
    let mut task = synchronizing();
    task.kind = "kafka_to_kafka".into();
    let report = task.shards[0].report.as_mut().expect("a report");
    report.partitions = vec![partition(0, 42, 42), partition(1, 20, 17)];
    let mut other = task.shards[0].clone();
    other.index = 1;
    let view = TaskView::try_from(task.clone()).expect("a task");
    let json = serde_json::to_value(&view).expect("json");
    let expected = serde_json::json!({"partitions": {"orders": {
        "0": {"source": 42, "target": 41, "lag": 0},
        "1": {"source": 20, "target": 16, "lag": 3},
    }}});
    assert_eq!(json["shards"][0]["position"], expected);
    assert!(task_list(&[view], true).contains("lag 3"));
    task.shards.push(other);
    let running = TaskView::try_from(task.clone()).expect("a task");
    let wide = task_list(&[running], true);
    assert!(wide.contains("lag 6") && !wide.contains("0B"), "{wide}");
    task.shards.iter_mut().for_each(|shard| shard.report = None);
    let paused = TaskView::try_from(task).expect("a task");
    let text = task_details(&paused, false);
    let shard =
        text.lines().find(|line| line.starts_with(" orders/1") || line.starts_with("orders/1"));
    let cells: Vec<_> = shard.expect("a shard").split_whitespace().collect();
    assert_eq!(cells[3..6], ["-", "-", "-"], "phase, partitions and lag: {text}");
}

fn table(name: &str, state: wire::TableState) -> wire::TableReport {
    wire::TableReport { name: name.into(), state: state.into(), ..Default::default() }
}

fn with_tables(tables: Vec<wire::TableReport>) -> pb::Task {
    let mut task = pb::Task { health: "degraded".into(), ..synchronizing() };
    task.shards[0].report.as_mut().expect("a report").tables = tables;
    with_problems(task)
}

/// Adds the problems of the task's tables and topics, as the leader does.
fn with_problems(task: pb::Task) -> pb::Task {
    let spec = tidewire_document::Document::parse(DOCUMENT).unwrap().spec;
    let tables = tidewire_client::task::tables(&task).unwrap();
    let mut problems = table_problems(spec.as_postgres().unwrap(), &tables, None);
    problems.extend(topic_problems(&tidewire_client::task::topic_problems(&task).unwrap()));
    problems.sort_by_key(|problem| problem.kind);
    let problem_count = problems.len().try_into().ok();
    pb::Task { problem_count, problems: problems.into_iter().map(Into::into).collect(), ..task }
}

fn degraded() -> pb::Task {
    use wire::TableState::{Snapshotting, Streaming, Waiting};
    let progress = wire::SnapshotProgress {
        rows: 250,
        estimated_rows: Some(1_000),
        remaining_ms: Some(61_200),
    };
    let fault = wire::Fault {
        kind: "SourceDenied".into(),
        object: "table public.backup".into(),
        message: "belongs to another role".into(),
        remedy: "change its owner".into(),
        ..Default::default()
    };
    with_tables(vec![
        table("public.orders", Streaming),
        wire::TableReport { snapshot: Some(progress), ..table("public.items", Snapshotting) },
        wire::TableReport { fault: Some(fault), ..table("public.backup", Waiting) },
        wire::TableReport { incomplete: true, ..table("public.Late Rows", Streaming) },
    ])
}

#[test]
fn another_warning_does_not_hide_that_rows_were_not_delivered() {
    let drift = tidewire_proto::position::v1::Drift {
        cause: "value_omitted".into(),
        message: "omits".into(),
    };
    let report = table("public.late", wire::TableState::Streaming);
    let task =
        with_tables(vec![wire::TableReport { incomplete: true, drift: vec![drift], ..report }]);
    let text = task_table(&TaskView::try_from(task).expect("a task"), false);
    assert!(text.contains("rows were not delivered") && text.contains("omits"), "{text}");
}

#[test]
fn text_shows_only_tables_that_are_not_simply_streaming() {
    let text = state_table(&TaskView::try_from(degraded()).expect("a task"), false);
    expect_test::expect![[r#"
         NAME    PHASE          NODE    DELAY  RECORDS  RECORDS/S  HEALTH    PROBLEMS
         orders  Synchronizing  node-2  12ms   9        5012       degraded  partly blocked, and 1 more

        source:   db1:5432/shop
        target:   kafka1:9092
        progress: caught up, except for 1 blocked table
        verdict:  not reported

        partly blocked: table public.backup
          why: belongs to another role
          do:  change its owner

        topic may differ: table public.Late Rows
          why: some existing rows were not delivered
          do:  deliver them:
                    tidewire task snapshot orders --table 'public.Late Rows'

        tables: 1 waiting, 1 snapshotting, 2 streaming
         TABLE          STATE         ROWS  DONE  LEFT
         public.items   snapshotting  250   25%   1m2s
         public.backup  waiting       -     -     -"#]].assert_eq(&text);
    let streaming = with_tables(vec![table("public.orders", wire::TableState::Streaming)]);
    assert_eq!(
        state_table(&TaskView::try_from(streaming).expect("a task"), false).lines().count(),
        7
    );
}

#[test]
fn text_is_bounded_and_json_lists_all_tables() {
    let tables = (0..500).map(|n| table(&format!("public.t{n}"), wire::TableState::Waiting));
    let view = TaskView::try_from(with_tables(tables.collect())).expect("a task");
    let text = state_table(&view, false);
    assert!(text.lines().count() < 25 && text.contains("tables: 500 waiting\n"), "{text}");
    assert!(text.ends_with("and 490 more; see `tidewire task get orders -o json`"), "{text}");
    let json = serde_json::to_value(&view).expect("json");
    assert_eq!(json["tables"].as_array().map(Vec::len), Some(500));
}

#[test]
fn table_json_is_stable_and_absent_from_lists() {
    let json = serde_json::to_value(TaskView::try_from(degraded()).expect("a task")).expect("json");
    let expected = serde_json::json!({
        "name": "public.items", "state": "snapshotting", "error": null, "warning": null,
        "drift": [], "repair": null, "comparison": null, "verdict": null,
        "topic": null, "inserts": null, "updates": null, "deletes": null, "lastChangeAt": null,
        "snapshot": {"rows": 250, "estimatedRows": 1000, "percent": 25, "remainingMs": 61200},
    });
    assert_eq!(json["tables"][2], expected);
    assert_eq!(json["tables"][1]["error"]["remedy"], "change its owner");
    assert!(json["tables"][0]["warning"].is_string());
    let listed = serde_json::to_value(TaskView::listed(degraded()).expect("a task")).expect("json");
    assert_eq!((listed["health"].as_str(), listed.get("tables")), (Some("degraded"), None));
}

#[test]
fn failover_verdict_has_its_fix_and_is_unknown_without_a_live_owner() {
    let problem =
        Fault::new(tidewire_shared::FaultKind::SourceBusy, "standby db2:5432", "has no slot")
            .remedy("copy it");
    let mut task = synchronizing();
    task.shards[0].report.as_mut().expect("a report").source_failover =
        Some(wire::SourceFailover {
            survives: wire::Survival::Unknown.into(),
            problems: vec![problem.into()],
        });
    let text = |task| task_table(&TaskView::try_from(task).expect("a task"), false);
    assert!(
        text(task.clone())
            .ends_with("source: unknown\n  why: standby db2:5432 has no slot\n  do:  copy it")
    );
    let stale = TaskView::try_from(pb::Task { wal_stale: true, ..task }).expect("a task");
    assert!(task_details(&stale, false).ends_with("source: unknown"));
}

#[test]
fn list_shows_display_names_if_a_task_has_one() {
    let list = |name: &str| {
        let task = pb::Task { display_name: name.into(), ..synchronizing() };
        task_list(&[TaskView::listed(task).expect("a task")], false)
    };
    assert!(list("订单\n同步").contains(r"订单\n同步"));
    assert!(!list("").contains("DISPLAY NAME"));
}

fn problems_of(tables: impl Iterator<Item = wire::TableReport>) -> TaskView {
    TaskView::try_from(with_tables(tables.collect())).unwrap()
}

#[test]
fn equal_errors_are_one_problem_with_every_command() {
    let view = problems_of((10..22).map(|number| {
        let name = format!("public.t{number}");
        let remedy = tidewire_shared::Remedy::run(
            format!("log {name}"),
            format!("ALTER TABLE {name} SET LOGGED;"),
        );
        let fault = Fault::new(
            tidewire_shared::FaultKind::SourceState,
            format!("table {name}"),
            "is unlogged",
        );
        wire::TableReport {
            oid: number,
            fault: Some(fault.remedy(remedy).into()),
            ..table(&name, wire::TableState::LeftOut)
        }
    }));

    assert_eq!(view.problems.entries.len(), 1);
    let commands = |wide| state_table(&view, wide).matches("SET LOGGED").count();
    assert_eq!([commands(false), commands(true)], [10, 12]);
    assert!(state_table(&view, false).contains("log the table (the first 10 of 12 commands)"));
    let tables = "each of 12 tables (public.t10, public.t11, public.t12, and 9 more)";
    assert!(task_list(&[view], false).contains(&format!("left out: {tables}: is unlogged")));
}

#[test]
fn equal_warnings_share_one_command_and_the_most_harmful_problem_is_first() {
    let warned = [("a", "rewritten"), ("b", "rewritten"), ("c", "column_exposed")];
    let view = problems_of(warned.into_iter().map(|(name, cause)| wire::TableReport {
        drift: vec![tidewire_proto::position::v1::Drift {
            cause: cause.into(),
            message: cause.into(),
        }],
        repairable: true,
        ..table(&format!("public.{name}"), wire::TableState::Streaming)
    }));

    let [first, second] = view.problems.entries.as_slice() else { panic!("{view:?}") };
    assert_eq!(first.object, "table public.c");
    assert_eq!(
        second.remedy.all_commands(),
        ["tidewire task verify orders --repair --table public.a --table public.b --yes"]
    );
    assert!(task_list(&[view], false).ends_with("(and 1 more)"));
}
