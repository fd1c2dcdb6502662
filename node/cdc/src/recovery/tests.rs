use tidewire_samples::position as position_at;
use tidewire_shared::documents::spec::ObjectRule;
use tidewire_shared::positions::table_catalog::{ColumnDefinition, TableDefinition};
use tidewire_shared::{CatalogEntry, Lsn, TableOid, TablePositions};

use super::*;
use crate::replication::reconnect::DecodingOptions;
use crate::tables::objects::destination;
use crate::values::facts::{ColumnFacts, TypeFacts};

fn name(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

/// A table of a task that excludes the column `email` of `users`.
fn table(oid: u32, table: &str, columns: &[&str]) -> SourceTable {
    let rule = |table| ObjectRule {
        tables: vec![name(table)],
        topic: "t".into(),
        ..ObjectRule::default()
    };
    let mut rules = [rule("users"), rule("members")];
    rules[0].columns.exclude = vec!["email".into()];
    let column = |name: &&str| ColumnFacts {
        name: (*name).to_owned(),
        type_oid: 25,
        type_modifier: -1,
        not_null: false,
        generated: false,
        is_virtual: false,
        default: None,
        base: TypeFacts::default(),
    };
    let columns = columns.iter().map(column).collect();
    let rule = TaskTables::new(&rules).unwrap().rule(&name(table)).unwrap().clone();
    let facts =
        TableFacts { oid: TableOid(oid), name: name(table), columns, ..TableFacts::default() };
    SourceTable { facts, rule: Arc::new(rule), topic: "t".into() }
}

/// A position at 100 that has delivered `users (id, note, email, city)`, whose OID is 1.
fn position() -> PgPosition {
    let column = |(number, name): (u32, &str)| ColumnDefinition {
        number,
        name: name.into(),
        ..Default::default()
    };
    let columns = [(1, "id"), (2, "note"), (3, "email"), (4, "city")].map(column).into();
    let definition =
        Some(TableDefinition { name: "public.users".into(), columns, ..Default::default() });
    let entry = CatalogEntry { definition, has_records: true, ..CatalogEntry::default() };
    let tables = TablePositions {
        known: Arc::new([(TableOid(1), destination("t", &name("users")))].into()),
        catalog: Arc::new([(TableOid(1), Arc::new(entry))].into()),
        ..TablePositions::default()
    };
    PgPosition {
        tables: Some(Arc::new(tables)),
        fingerprint: fingerprint(17).into(),
        ..position_at(100)
    }
}

fn fingerprint(server_major: u32) -> DecodingFingerprint {
    DecodingOptions {
        options: Default::default(),
        publication: Some(5),
        inserts: None,
        server_major,
    }
    .fingerprint()
}

fn server(position: &PgPosition) -> ServerFacts {
    ServerFacts {
        system_id: position.system_id,
        timeline: position.timeline,
        flush_lsn: Lsn(500),
        version_num: 180_000,
        in_recovery: false,
        wal_level: "logical".into(),
    }
}

fn slot(confirmed: u64) -> SlotFacts {
    SlotFacts {
        name: "s".into(),
        plugin: "pgoutput".into(),
        database: "shop".into(),
        temporary: false,
        two_phase: false,
        restart_lsn: Some(Lsn(confirmed)),
        confirmed_flush: Some(Lsn(confirmed)),
        wal_status: "reserved".into(),
        invalidation: None,
        active_pid: None,
        active_application: None,
        failover: false,
        synced: false,
    }
}

#[test]
fn skips_only_what_is_lost_and_asks_unless_the_database_is_the_same() {
    use WalRewindTarget::{Lsn as At, Now, Slot};
    let position = position();
    let same = server(&position);
    let other = ServerFacts { system_id: same.system_id + 1, ..same.clone() };
    let truncated = ServerFacts { flush_lsn: Lsn(90), ..same.clone() };
    for (server, confirmed, oid, expected) in [
        (&same, None, 1, (Now, true, false)),
        (&same, Some(80), 1, (At(Lsn(100)), false, false)),
        (&same, Some(200), 1, (At(Lsn(200)), true, false)),
        (&same, None, 2, (Now, false, true)),
        (&truncated, Some(80), 1, (Slot, false, false)),
        (&other, None, 1, (Now, false, true)),
        (&other, Some(20), 1, (Slot, false, true)),
        (&other, Some(20), 2, (Now, false, true)),
    ] {
        let slot = confirmed.map(slot);
        let situation = RecoverySituation {
            position: &position,
            server,
            history: &[],
            slot: slot.as_ref(),
            fingerprint: fingerprint(17),
            has_publications: true,
            tables: &[table(oid, "users", &["id"])],
        };
        let is_automatic = situation.check_automatic().is_ok();
        let actual = (situation.destination(), is_automatic, situation.is_other_database());
        assert_eq!(actual, expected, "{situation:?}");
    }
}

#[test]
fn columns_that_may_have_been_hidden_stay_hidden_in_another_database() {
    for (name, columns, expected) in [
        ("users", &["city", "id", "email"][..], &[3][..]),
        ("users", &["id", "email", "city", "added"], &[2]),
        ("users", &["id", "renamed", "city", "added"], &[2, 4]),
        ("users", &["id", "legacy", "city", "email"], &[2, 4]),
        ("users", &["id", "note", "city"], &[3]),
        ("members", &["id", "email", "city"], &[2]),
    ] {
        let carried =
            carry_over(&position().tables.unwrap(), &[table(7, name, columns)], &[], &[].into());
        let hidden =
            Vec::from_iter(carried.catalog[&TableOid(7)].hidden.iter().map(|column| column.number));
        assert_eq!(hidden, expected, "{name} {columns:?}");
        assert_eq!(carried.known.contains_key(&TableOid(7)), name == "users");
    }
}

#[test]
fn upgrade_needs_an_old_server_with_slots_the_same_tables_and_later_wal() {
    let moved = |old_major, oid, confirmed| {
        let position = &PgPosition { fingerprint: fingerprint(old_major).into(), ..position() };
        let server = &ServerFacts { system_id: 99, ..server(position) };
        let (untouched_slot, published) = (&slot(confirmed), [TableOid(oid)].into());
        let upgrade =
            ServerUpgrade { position, server, untouched_slot, published, marks: Arc::default() };
        upgrade.position(fingerprint).map(|position| (position.system_id, position.lsn))
    };
    assert_eq!(moved(17, 1, 300), Some((99, Lsn(300))));
    assert_eq!([moved(16, 1, 300), moved(17, 2, 300), moved(17, 1, 50)], [None; 3]);
}
