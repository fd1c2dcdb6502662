use tidewire_delivery::facts::{ClusterFacts, KafkaRelease, OtherTask, TargetPrecheck, TopicFacts};
use tidewire_samples::cases;
use tidewire_samples::precheck::Outcome::{Fail, Overridable, Pass, Warn};
use tidewire_samples::precheck::{Checker, Precheck, wording};
use tidewire_shared::documents::spec::{
    Managed, ObjectRule, Operations, PostgresTask, TableName, TlsMode,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult, item_rules};
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, TopicId};

use super::*;
use crate::tables::objects::{ListedTable, TopicNames, resolve};
use crate::values::facts::{
    Capacity, ColumnFacts, PublicationFacts, PublishedTable, RelationKind, ReplicaIdentity,
    ServerFacts, SlotFacts, SlotOwner, SourceEnvironment, SourcePrecheck, TableFacts, TypeFacts,
    UniqueKey,
};

mod agreement;
mod environment;
mod publication;
mod revealed;
mod selection;
mod source;
mod tables;
mod topics;

type Check = Checker<Setup>;

/// A task that replicates `public."Orders"` to topic `orders`, and the facts about both ends.
struct Setup {
    spec: PostgresTask,
    before: Option<PostgresTask>,
    started_before: bool,
    slot_owners: Vec<SlotOwner>,
    other_tasks: Vec<OtherTask>,
    listed: Result<Vec<ListedTable>, Fault>,
    source: SourcePrecheck,
    /// Replaces the facts about the source.
    source_fault: Option<Fault>,
    target: TargetPrecheck,
    all_topics: Result<Vec<String>, Fault>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            spec: spec(),
            before: None,
            started_before: false,
            slot_owners: Vec::new(),
            other_tasks: Vec::new(),
            listed: Ok(Vec::new()),
            source: source(),
            source_fault: None,
            target: target(),
            all_topics: Ok(Vec::new()),
        }
    }
}

impl Precheck for Setup {
    fn run(&self) -> Vec<CheckItem> {
        let listed = self.listed.as_deref();
        let mut tables =
            resolve(&self.spec.objects, "shop", listed.unwrap_or_default()).expect("tables");
        TopicNames::resume(&self.spec, None, []).assign(
            &self.spec.objects,
            "shop",
            &[],
            &mut tables,
        );
        let facts = self.source_fault.as_ref().map_or(Ok(&self.source), Err);
        let mut items = check_source(&SourceInput {
            spec: &self.spec,
            tables: &tables,
            listed,
            slot: SLOT,
            publication: SLOT,
            started_before: self.started_before,
            is_stopped: false,
            is_continued: false,
            before: self.before.as_ref(),
            slot_owners: &self.slot_owners,
            facts,
        });
        items.extend(check_target(&TargetInput {
            spec: &self.spec,
            tables: &tables,
            positions_in: None,
            other_tasks: &self.other_tasks,
            source: facts.ok(),
            observed: &self.target,
            all_topics: self.all_topics.as_deref(),
        }));
        items
    }
}

impl Setup {
    fn rule(&mut self) -> &mut ObjectRule {
        &mut self.spec.objects[0]
    }

    fn table(&mut self) -> &mut TableFacts {
        &mut self.source.tables[0]
    }

    fn environment(&mut self) -> &mut SourceEnvironment {
        &mut self.source.environment
    }

    fn topic(&mut self) -> &mut TopicFacts {
        self.target.topics[0].1.as_mut().expect("a lookup").as_mut().expect("a topic")
    }

    /// Makes the task one that has run, with its slot and publication.
    fn started(&mut self) {
        self.started_before = true;
        self.source.slot = Some(slot());
        self.source.publication = Some(published(&["Orders"]));
    }

    fn use_existing_slot(&mut self, slot: SlotFacts) {
        self.spec.source.slot = Managed::Existing(slot.name.clone());
        self.source.slot = Some(slot);
    }
}

/// The name of the task's slot and publication.
const SLOT: &str = "tidewire_k";

fn public(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

fn column(name: &str, oid: u32) -> ColumnFacts {
    ColumnFacts {
        name: name.into(),
        type_oid: oid,
        type_modifier: -1,
        not_null: false,
        generated: false,
        is_virtual: false,
        default: None,
        base: TypeFacts { oid, schema: "pg_catalog".into(), kind: 'b', ..TypeFacts::default() },
    }
}

fn spec() -> PostgresTask {
    let mut task = tidewire_samples::postgres_task();
    task.source.hosts = vec!["db:5432".into()];
    task.source.user = "tide".into();
    task.source.tls.mode = TlsMode::Disable;
    task.target.brokers = vec!["k:9092".into()];
    task.objects[0].tables = vec![public("Orders")];
    task
}

fn key(name: &str, primary: bool, not_null: bool) -> UniqueKey {
    let columns = vec!["id".into()];
    UniqueKey {
        name: name.into(),
        primary,
        replica_identity: false,
        not_null,
        columns,
        ..UniqueKey::default()
    }
}

fn source() -> SourcePrecheck {
    SourcePrecheck {
        all_tables: Vec::new(),
        server: ServerFacts {
            system_id: 7,
            timeline: 1,
            flush_lsn: Lsn(0x200),
            version_num: 150_018,
            in_recovery: false,
            wal_level: "logical".into(),
        },
        version: "15.18".into(),
        may_replicate: Some(true),
        rds: false,
        may_create: true,
        slots: Capacity { limit: 10, used: 3, reserved: 0 },
        wal_senders: Capacity { limit: 10, used: 3, reserved: 0 },
        slot: None,
        publication: None,
        slot_predates_publication: false,
        tables: vec![TableFacts {
            name: public("Orders"),
            oid: TableOid(1),
            kind: RelationKind::Table,
            persistence: 'p',
            identity: ReplicaIdentity::Default,
            reachable: true,
            selectable: true,
            owner: "shop_owner".into(),
            superuser_owned: false,
            owned: true,
            columns: Vec::new(),
            unique_keys: vec![key("orders_pkey", true, true)],
            ..TableFacts::default()
        }],
        shifted_partitions: Vec::new(),
        encoding: "UTF8".into(),
        environment: SourceEnvironment::default(),
    }
}

fn slot() -> SlotFacts {
    SlotFacts {
        name: SLOT.into(),
        plugin: "pgoutput".into(),
        database: "shop".into(),
        temporary: false,
        two_phase: false,
        restart_lsn: None,
        confirmed_flush: None,
        wal_status: "reserved".into(),
        invalidation: None,
        active_pid: None,
        active_application: None,
        failover: false,
        synced: false,
    }
}

fn topic() -> TopicFacts {
    TopicFacts {
        name: "orders".into(),
        id: TopicId(1, 2),
        partitions: 4,
        cleanup_policy: "delete".into(),
        max_message_bytes: 1_048_588,
        segment_bytes: 1 << 30,
        min_insync_replicas: 1,
        replication_factor: 1,
        unclean_elections: false,
    }
}

fn target() -> TargetPrecheck {
    TargetPrecheck {
        brokers: Ok(1),
        cluster: ClusterFacts {
            id: Some("k".into()),
            addresses: vec!["k:9092".into()],
            link: None,
        },
        release: Some(KafkaRelease::V2_8),
        health: Vec::new(),
        topics: vec![("orders".into(), Ok(Some(topic())))],
        unreadable: Vec::new(),
        writable: vec![("orders".into(), Ok(()))],
        transactions: Ok(()),
        positions_topic: Ok(None),
    }
}

fn published(tables: &[&str]) -> PublicationFacts {
    let table = |name: &&str| PublishedTable {
        name: public(name),
        oid: TableOid(1),
        row_filter: None,
        columns: None,
        generated: Vec::new(),
    };
    PublicationFacts {
        oid: 9,
        name: "shop_pub".into(),
        all_tables: false,
        insert: true,
        update: true,
        delete: true,
        truncate: false,
        via_root: true,
        generated_columns: false,
        excepted: Vec::new(),
        tables: tables.iter().map(table).collect(),
    }
}

#[test]
fn valid_task_passes_all_checks_in_rule_order() {
    let items = Setup::default().run();
    assert!(items.iter().all(|item| item.result == CheckResult::Pass), "{items:?}");
    let names: Vec<_> = items.iter().map(|item| item.name.as_str()).collect();
    let expected = [
        "source_connect",
        "source_version",
        "source_account",
        "wal_level",
        "replication_slots",
        "wal_senders",
        "slot_state",
        "publication",
        "tables_exist",
        "tables_keyed",
        "tables_logged",
        "partition_roots",
        "child_tables",
        "column_types",
        "large_objects",
        "snapshot",
        "long_transactions",
        "slot_failover",
        "synchronous_standby",
        "wal_retention",
        "heartbeat_rights",
        "slots_on_database",
        "clock_skew",
        "catch_up",
    ];
    assert_eq!(names[..expected.len()], expected);
    let rules = item_rules().iter().map(|rule| rule.name);
    assert_eq!(names, Vec::from_iter(rules.filter(|rule| names.contains(rule))));
}

#[test]
fn wording_is_current() {
    let cases = [
        source::CASES,
        publication::CASES,
        tables::CASES,
        selection::CASES,
        revealed::CASES,
        environment::CASES,
        topics::CASES,
    ];
    expect_test::expect_file!["tests/wording.txt"].assert_eq(&wording(&cases));
}
