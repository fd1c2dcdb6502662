//! Tests for the column type and source environment prechecks.

use CheckResult::{Fail, Pass, Warn};
use tidewire_shared::ByteSize;
use tidewire_shared::spec::{HeartbeatMode, SlotFailover};

use super::*;
use crate::cdc::facts::{ColumnFacts, HeartbeatPrivileges, OpenTransaction, TypeFacts};
use crate::precheck::{lines, listed};

pub(super) fn column(name: &str, type_oid: u32) -> ColumnFacts {
    ColumnFacts {
        name: name.into(),
        type_oid,
        type_modifier: -1,
        not_null: false,
        generated: false,
        is_virtual: false,
        default: None,
        base: TypeFacts {
            oid: type_oid,
            name: "t".into(),
            schema: "pg_catalog".into(),
            kind: 'b',
            element: 0,
            element_kind: 'b',
            labels: Vec::new(),
            ..TypeFacts::default()
        },
    }
}

type Expected = (CheckResult, &'static str, &'static str, &'static str, bool);

/// Applies `change` and asserts the contents of the named item.
fn assert_item(
    name: &str,
    expected: Expected,
    change: impl FnOnce(&mut PostgresTask, &mut SourcePrecheck),
) {
    let (mut spec, mut facts) = (spec(), source());
    change(&mut spec, &mut facts);
    let item = named(run_checks(&spec, false, &facts), name);
    let (result, found, message, remedy, overridable) = expected;
    assert_eq!(fields(&item), (name, result, found, message, remedy, overridable));
}

#[test]
fn column_types_checks_encoding_and_generated_columns() {
    let stops = (
        Fail,
        "server_encoding SQL_ASCII",
        "SQL_ASCII does not validate text, and a value that is not UTF-8 stops the task or \
         becomes a dead letter",
        "dump the database and restore it into one created with ENCODING 'UTF8'",
        true,
    );
    assert_item("column_types", stops, |_, facts| facts.encoding = "SQL_ASCII".into());
    let absent = (
        Fail,
        "\"public\".\"Orders\" has no column \"tenant\"",
        "partitionBy refers to missing or unpublished columns",
        "correct partitionBy, or add the columns",
        false,
    );
    assert_item("column_types", absent, |spec, _| {
        spec.objects[0].partition_by = vec!["tenant".into()]
    });
    let generated = |facts: &mut SourcePrecheck| {
        facts.tables[0].columns = vec![ColumnFacts { generated: true, ..column("twice", 23) }];
    };
    let left_out = (
        Warn,
        "generated columns: \"public\".\"Orders\".\"twice\"",
        "these columns are not published, so records omit them",
        "compute the values in consumers; publishing stored generated columns requires \
         PostgreSQL 18",
        false,
    );
    assert_item("column_types", left_out, |_, facts| generated(facts));
    let unsent = (
        Fail,
        "\"public\".\"Orders\": \"twice\" is generated, and is not published",
        "partitionBy refers to missing or unpublished columns",
        "correct partitionBy, or add the columns",
        false,
    );
    assert_item("column_types", unsent, |spec, facts| {
        generated(facts);
        spec.objects[0].partition_by = vec!["twice".into()];
    });
    assert_item("column_types", (Pass, "server_encoding UTF8", "", "", false), |_, _| {});
}

#[test]
fn referenced_large_objects_warn() {
    let warned = (
        Warn,
        "large objects, and columns of type oid: \"public\".\"Orders\".\"scan\"",
        "large object contents are not decoded: records contain only their OIDs",
        "keep the content in bytea columns, or leave these columns out of the task",
        false,
    );
    let scan = |facts: &mut SourcePrecheck| facts.tables[0].columns = vec![column("scan", 26)];
    assert_item("large_objects", warned, |_, facts| {
        scan(facts);
        facts.environment.large_objects = true;
    });
    let none = (Pass, "the database holds no large objects", "", "", false);
    assert_item("large_objects", none, |_, facts| scan(facts));
    let elsewhere = (Pass, "no column refers to large objects", "", "", false);
    assert_item("large_objects", elsewhere, |_, facts| facts.environment.large_objects = true);
}

fn open(age_ms: Option<u64>, prepared: bool) -> OpenTransaction {
    let (description, end_statement) =
        ("pid 7 (app in shop, active)".into(), "SELECT pg_terminate_backend(7);".into());
    OpenTransaction { description, prepared, age_ms, end_statement }
}

#[test]
fn long_transactions_warn() {
    let waits = (
        Warn,
        "pid 7 (app in shop, active), 10 s",
        "slot creation will wait for these transactions to finish",
        "end the transactions: SELECT pg_terminate_backend(7);",
        false,
    );
    let with = |open: OpenTransaction| {
        move |_: &mut PostgresTask, facts: &mut SourcePrecheck| {
            facts.environment.open_transactions = vec![open]
        }
    };
    assert_item("long_transactions", waits, with(open(Some(10_000), false)));
    assert_item("long_transactions", (Pass, "none", "", "", false), with(open(Some(9_999), false)));
    let hidden = "none found; the role cannot see the age of 1 of the open transactions";
    assert_item("long_transactions", (Pass, hidden, "", "", false), with(open(None, false)));
    let keeps = (
        Warn,
        "pid 7 (app in shop, active), 600 s",
        "the slot retains all WAL since these transactions began",
        "end the transactions: SELECT pg_terminate_backend(7);",
        false,
    );
    assert_item("long_transactions", keeps, |_, facts| {
        facts.slot = Some(slot());
        facts.environment.open_transactions = vec![open(Some(600_000), false), open(Some(5), true)];
    });
}

#[test]
fn slot_failover_setup_is_checked() {
    let old = (
        Fail,
        "PostgreSQL 15.18",
        "failover slots require PostgreSQL 17 or later",
        "set source.slot.failover: auto, or upgrade the server",
        false,
    );
    assert_item("slot_failover", old, |spec, _| spec.source.slot_failover = SlotFailover::On);
    assert_item("slot_failover", (Pass, "no standby", "", "", false), |_, _| {});
    let standby = |facts: &mut SourcePrecheck, version| {
        facts.server.version_num = version;
        facts.environment.physical_slots = vec![("b".into(), true), ("idle".into(), false)];
    };
    let without = (
        Warn,
        "standbys stream from b",
        "a promoted standby would not have the slot, and the task could not resume",
        "plan to create a new task after a failover; failover slots require PostgreSQL 17 or \
         later",
        false,
    );
    assert_item("slot_failover", without, |_, facts| standby(facts, 150_018));
    let off = (without.0, without.1, without.2, "set source.slot.failover: auto", false);
    assert_item("slot_failover", off, |spec, facts| {
        standby(facts, 180_000);
        spec.source.slot_failover = SlotFailover::Off;
    });
    let ahead = (
        Warn,
        "standbys stream from b, and synchronized_standby_slots is empty",
        "the task can get ahead of a standby, and stops if that standby is promoted",
        "ALTER SYSTEM SET synchronized_standby_slots = 'b'; SELECT pg_reload_conf();",
        false,
    );
    assert_item("slot_failover", ahead, |_, facts| standby(facts, 180_000));
    let stuck = (
        Fail,
        "synchronized_standby_slots names gone, which does not exist",
        "the server would wait for that slot indefinitely and send no changes",
        "ALTER SYSTEM SET synchronized_standby_slots = 'b'; SELECT pg_reload_conf();",
        false,
    );
    assert_item("slot_failover", stuck, |_, facts| {
        standby(facts, 180_000);
        facts.environment.synchronized_standby_slots = vec!["b".into(), "gone".into()];
    });
    assert_item("slot_failover", (Pass, "standbys stream from b", "", "", false), |_, facts| {
        standby(facts, 180_000);
        facts.environment.synchronized_standby_slots = vec!["b".into()];
    });
    let left_behind = (
        Fail,
        "slot tidewire_k does not have failover enabled",
        "a promoted standby would not have the slot, and the task could not resume",
        "psql \"replication=database …\" -c 'ALTER_REPLICATION_SLOT \"tidewire_k\" (FAILOVER true)', \
         with the task paused",
        false,
    );
    assert_item("slot_failover", left_behind, |spec, facts| {
        facts.server.version_num = 170_006;
        spec.source.slot = Managed::Existing("tidewire_k".into());
        spec.source.slot_failover = SlotFailover::On;
        facts.slot = Some(slot());
    });
}

#[test]
fn wal_retention_limits_warn() {
    let warned = (
        Warn,
        "max_slot_wal_keep_size 1GiB, source.walBudget.limit 50GiB; \
         idle_replication_slot_timeout 12h",
        "the server can remove WAL that a paused or slow task still needs, after which the task \
         cannot resume",
        "ALTER SYSTEM SET max_slot_wal_keep_size = '51200MB'; \
         ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf();",
        false,
    );
    assert_item("wal_retention", warned, |_, facts| {
        facts.environment.wal_keep_bytes = Some(1 << 30);
        facts.environment.idle_slot_timeout_ms = 43_200_000;
    });
    let kept = (Pass, "max_slot_wal_keep_size 1GiB", "", "", false);
    assert_item("wal_retention", kept, |spec, facts| {
        facts.environment.wal_keep_bytes = Some(1 << 30);
        spec.source.wal_budget.limit = ByteSize(1 << 30);
    });
    assert_item(
        "wal_retention",
        (Pass, "max_slot_wal_keep_size unlimited", "", "", false),
        |_, _| {},
    );
}

#[test]
fn heartbeat_requires_privileges() {
    const SILENT: &str = "the task could not write its heartbeat";
    let messages = (
        Fail,
        "role \"tide\" may not call pg_catalog.pg_logical_emit_message(boolean,text,text)",
        SILENT,
        "GRANT EXECUTE ON FUNCTION pg_catalog.pg_logical_emit_message(boolean,text,text) TO \"tide\";",
        false,
    );
    let function = "pg_catalog.pg_logical_emit_message(boolean,text,text)";
    assert_item("heartbeat_rights", messages, |_, facts| {
        facts.environment.denied_emit_functions = vec![function.into()];
    });
    assert_item(
        "heartbeat_rights",
        (Pass, "the role can emit logical messages", "", "", false),
        |_, _| {},
    );
    let off = (
        Warn,
        "source.heartbeat.mode off",
        "without heartbeats, an idle database cannot be distinguished from a stalled stream",
        "set source.heartbeat.mode: auto",
        false,
    );
    assert_item("heartbeat_rights", off, |spec, _| spec.source.heartbeat.mode = HeartbeatMode::Off);
    let table = |schema: Option<bool>, table: Option<bool>| {
        move |spec: &mut PostgresTask, facts: &mut SourcePrecheck| {
            spec.source.heartbeat.mode = HeartbeatMode::Table;
            facts.may_create = false;
            facts.environment.heartbeat =
                HeartbeatPrivileges { schema, usage: true, table, owned: true };
        }
    };
    let name = "\"tidewire\".\"dts_postgres_heartbeat\"";
    let grant: String = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {name} TO \"tide\";");
    let item = |schema, of| {
        let (mut spec, mut facts) = (spec(), source());
        table(schema, of)(&mut spec, &mut facts);
        named(run_checks(&spec, false, &facts), "heartbeat_rights")
    };
    let may_not = format!("role \"tide\" may not write {name}");
    let refused = item(Some(true), Some(false));
    assert_eq!(fields(&refused), ("heartbeat_rights", Fail, &*may_not, SILENT, &*grant, false));
    let no_schema = (
        Fail,
        "schema \"tidewire\" does not exist, and role \"tide\" may not create it",
        SILENT,
        "CREATE SCHEMA \"tidewire\" AUTHORIZATION \"tide\";",
        false,
    );
    assert_item("heartbeat_rights", no_schema, table(None, None));
    let closed = (
        Fail,
        "role \"tide\" may not create in schema \"tidewire\"",
        SILENT,
        "GRANT USAGE, CREATE ON SCHEMA \"tidewire\" TO \"tide\";",
        false,
    );
    assert_item("heartbeat_rights", closed, table(Some(false), None));
    assert_eq!(item(Some(true), Some(true)).found, format!("{name} is writable"));
    assert_eq!(item(Some(true), None).result, Pass);
}

#[test]
fn heartbeat_table_must_be_published() {
    let name = "\"tidewire\".\"dts_postgres_heartbeat\"";
    let check = |privileges: HeartbeatPrivileges, publication: Managed, held: Option<&[&str]>| {
        let (mut spec, mut facts) = (spec(), source());
        spec.source.heartbeat.mode = HeartbeatMode::Table;
        spec.source.publication = publication;
        facts.environment.heartbeat = privileges;
        facts.publication = held.map(publication::published);
        for table in facts.publication.iter_mut().flat_map(|it| &mut it.tables) {
            if table.name.table.starts_with("dts") {
                "tidewire".clone_into(&mut table.name.schema);
            }
        }
        named(run_checks(&spec, false, &facts), "heartbeat_rights")
    };
    let theirs =
        HeartbeatPrivileges { schema: Some(true), usage: true, table: Some(true), owned: false };
    let item = check(theirs, Managed::Managed, None);
    let found = format!("role \"tide\" cannot publish {name} because it is not the owner");
    let message = "heartbeats would be written but never replicated";
    let remedy = format!("ALTER TABLE {name} OWNER TO \"tide\";");
    assert_eq!(fields(&item), ("heartbeat_rights", Fail, &*found, message, &*remedy, false));
    let held: &[&str] = &["Orders", "dts_postgres_heartbeat"];
    assert_eq!(check(theirs, Managed::Managed, Some(held)).result, Pass, "it is published already");

    let existing = || Managed::Existing("shop pub".into());
    let item = check(theirs, existing(), Some(&["Orders"]));
    let found = format!("publication \"shop pub\" does not include {name}");
    let remedy = format!("ALTER PUBLICATION \"shop pub\" ADD TABLE ONLY {name};");
    assert_eq!(fields(&item), ("heartbeat_rights", Fail, &*found, message, &*remedy, false));
    let absent = HeartbeatPrivileges { table: None, ..theirs };
    let item = check(absent, existing(), Some(&["Orders"]));
    assert!(
        item.remedy.starts_with("create the table") && item.remedy.ends_with(&remedy),
        "{item:?}"
    );
    assert_eq!(check(theirs, existing(), Some(held)).result, Pass);

    let outside = HeartbeatPrivileges { usage: false, owned: true, ..theirs };
    let item = check(outside, Managed::Managed, None);
    assert!(
        item.remedy.starts_with("GRANT USAGE ON SCHEMA \"tidewire\" TO \"tide\"; GRANT SELECT")
    );
}

#[test]
fn second_task_on_database_warns() {
    let warned = (
        Warn,
        "tidewire_other",
        "another task uses the same database, and each slot decodes all of its WAL",
        "put the tables into one task, or delete the task that is not needed",
        false,
    );
    assert_item("slots_on_database", warned, |_, facts| {
        facts.environment.other_slots = vec!["audit".into(), "tidewire_other".into()];
    });
    assert_item("slots_on_database", (Pass, "1 other logical slots", "", "", false), |_, facts| {
        facts.environment.other_slots = vec!["audit".into()];
    });
}

#[test]
fn clock_skew_warns() {
    let warned = (
        Warn,
        "the server's clock is 5000 ms behind the node's",
        "the task's reported delay is off by this amount",
        "synchronize the server and node clocks, for example with chrony or ntpd",
        false,
    );
    assert_item("clock_skew", warned, |_, facts| facts.environment.clock_ahead_ms = -5_000);
    assert_item(
        "clock_skew",
        (Pass, "no skew detected (accuracy 3 ms)", "", "", false),
        |_, facts| {
            facts.environment.clock_ahead_ms = 2;
            facts.environment.clock_error_ms = 3;
        },
    );
    let close = "the server's clock is 1700 ms ahead of the node's";
    assert_item("clock_skew", (Pass, close, "", "", false), |_, facts| {
        facts.environment.clock_ahead_ms = 1_700;
        facts.environment.clock_error_ms = 700;
    });
}

#[test]
fn truncated_list_reports_omitted_count() {
    let many: Vec<String> = (0..22).map(|number| format!("t{number}")).collect();
    assert_eq!(listed(&many, ", "), "t0, t1, t2, and 19 more");
    assert_eq!(listed(&many[..2], ", "), "t0, t1");
    assert_eq!(lines(&many), "t0\nt1\nt2\nt3\nt4\nand 17 more");
}
