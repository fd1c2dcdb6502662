//! Proptest strategies for the domain types that have a protobuf form, other than valid tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use strum::VariantArray;
use tidewire_samples::arbitrary::{one_of, postgres_task, secret, text};
use tidewire_shared::documents::channel::{ChannelTransport, Mail, MailSecurity, Shape, Webhook};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::status::precheck::{
    CheckItem, CheckResult, PrecheckReport, Waiver, WaiverKind,
};
use tidewire_shared::{
    ByteSize, CatalogRow, Channel, Clearing, Counters, Epoch, Fault, FaultKind, InTransaction,
    KafkaPosition, Lsn, PartitionPosition, PartitionProgress, PgPosition, PositionHint,
    PublicationMark, RetryWindow, SecretRef, ShardId, ShardPhase, ShardReport, SnapshotProgress,
    TableOid, TableReport, TableState, TopicPosition, TopicProblem, Xid,
};

fn topic_id() -> impl Strategy<Value = tidewire_shared::TopicId> {
    any::<(i64, i64)>().prop_map(|(high, low)| tidewire_shared::TopicId(high, low))
}

prop_compose! {
    /// Generates a CDC task that mixes the settings of two valid ones, and so breaks the rules that
    /// involve several keys. A stored task may predate any of those rules.
    pub(super) fn inconsistent_task()(
        mut task in postgres_task().boxed(),
        other in postgres_task().boxed(),
        (warn, limit, rows_per_second) in any::<(u64, u64, Option<u64>)>(),
    ) -> PostgresTask {
        task.source.tls.mode = other.source.tls.mode;
        task.source.slot = other.source.slot;
        task.source.heartbeat.mode = other.source.heartbeat.mode;
        task.source.wal_budget.warn = ByteSize(warn);
        task.source.wal_budget.limit = ByteSize(limit);
        task.target.security.protocol = other.target.security.protocol;
        task.objects[1].columns.exclude.clone_from(&other.objects[0].columns.exclude);
        task.objects[1].patterns.clear();
        task.format.kind = other.format.kind;
        task.snapshot.rows_per_second = rows_per_second;
        task.retry.other = other.retry.other;
        PostgresTask { partition: other.partition, delivery: other.delivery, ..task }
    }
}

pub(super) fn channel() -> impl Strategy<Value = Channel> {
    let url = prop_oneof![
        text().prop_map(SecretRef::Env),
        text().prop_map(SecretRef::File),
        "https://[a-z]{1,9}(:[1-9][0-9]{0,3})?/[a-z?=/]{0,9}".prop_map(SecretRef::Value),
        Just(SecretRef::Value("***".to_owned())),
    ];
    let shape = one_of(&[Shape::Plain, Shape::Slack, Shape::DingTalk, Shape::Feishu, Shape::WeCom]);
    let hook = (url, shape, option::of(secret()), option::of(secret())).prop_map(
        |(url, shape, sign, ca)| {
            let sign = sign.filter(|_| shape.signs());
            ChannelTransport::Webhook(Webhook { url, shape, sign, ca })
        },
    );
    let security = one_of(&[MailSecurity::StartTls, MailSecurity::Tls, MailSecurity::None]);
    let login = option::of((text(), secret()));
    let mail = (text(), security, login, text(), vec(text(), 1..4), option::of(secret())).prop_map(
        |(server, security, login, from, to, ca)| {
            let (user, password) = login.unzip();
            let user = user.unwrap_or_default();
            ChannelTransport::Mail(Mail { server, security, user, password, from, to, ca })
        },
    );
    (prop_oneof![hook, mail], ".{0,20}").prop_map(|(way, display_name)| Channel {
        name: "ops".parse().expect("a channel name"),
        display_name,
        way,
    })
}

pub(super) fn fault() -> impl Strategy<Value = Fault> {
    (one_of(FaultKind::VARIANTS), text(), text(), ".{0,9}").prop_map(
        |(kind, object, message, remedy)| Fault::new(kind, object, message).remedy(remedy),
    )
}

pub(super) fn precheck() -> impl Strategy<Value = PrecheckReport> {
    let result =
        prop_oneof![Just(CheckResult::Pass), Just(CheckResult::Warn), Just(CheckResult::Fail)];
    let kind = prop_oneof![Just(WaiverKind::Ignored), Just(WaiverKind::Overridden)];
    let waiver =
        (kind, ".{0,9}", any::<i64>()).prop_map(|(kind, by, at_ms)| Waiver { kind, by, at_ms });
    let texts = (".{0,9}", ".{0,9}", ".{0,9}");
    let item = (text(), result, texts, any::<bool>(), option::of(waiver)).prop_map(
        |(name, result, (found, message, remedy), overridable, waiver)| CheckItem {
            name,
            result,
            found,
            message,
            remedy: remedy.into(),
            overridable,
            setting: None,
            waiver,
        },
    );
    (any::<i64>(), vec(item, 0..5)).prop_map(|(at_ms, items)| PrecheckReport { at_ms, items })
}

prop_compose! {
    fn inside()(final_lsn in any::<u64>(), xid in any::<u32>(), sequence in 1..u64::MAX)
        -> InTransaction {
        InTransaction { final_lsn: Lsn(final_lsn), xid: Xid(xid), sequence }
    }
}

prop_compose! {
    pub(super) fn position()(
        (system_id, timeline, lsn, delivered) in any::<(u64, u32, u64, u64)>(),
        inside in option::of(inside()),
        (incarnation, fingerprint, next_ordinal) in any::<(u32, u64, u64)>(),
        (publications, slot_restart) in (vec(publication_mark(), 0..3), any::<u64>()),
    ) -> PgPosition {
        PgPosition {
            system_id, timeline, lsn: Lsn(lsn), delivered: Lsn(delivered), inside, incarnation,
            fingerprint, next_ordinal,
            publications: Arc::new(publications),
            slot_restart: Lsn(slot_restart),
            last_version: timeline.into(),
            rejected_tables: [(TableOid(timeline.rotate_left(7)), Some("too large".to_owned()))].into(),
            tables: None,
        }
    }
}

fn catalog_rows() -> impl Strategy<Value = BTreeMap<u32, CatalogRow>> {
    let row = any::<(u32, u32, u32)>().prop_map(|(name, oid, xmin)| CatalogRow {
        name,
        oid,
        xmin: Xid(xmin),
    });
    btree_map(any::<u32>(), row, 0..4)
}

prop_compose! {
    fn publication_mark()(
        (oid, xmin) in any::<(u32, u32)>(),
        tables in catalog_rows(),
        (schemas, places) in (catalog_rows(), catalog_rows()),
    ) -> PublicationMark {
        PublicationMark { oid, xmin: Xid(xmin), tables, schemas, places }
    }
}

prop_compose! {
    fn topic_position()(
        id in topic_id(),
        target in option::of(text()),
        partitions in btree_map(
            any::<u32>(),
            (0..i64::MAX, option::of(0..i32::MAX)).prop_map(|(next, leader_epoch)| {
                PartitionPosition { next, leader_epoch }
            }),
            0..4,
        ),
        (diverged, complete_at_ms, missed_tombstones) in any::<(Option<u32>, i64, bool)>(),
    ) -> TopicPosition {
        let diverged = diverged.into_iter().collect();
        TopicPosition { id, target, partitions, diverged, complete_at_ms, missed_tombstones, ..Default::default() }
    }
}

prop_compose! {
    pub(super) fn kafka_position()(
        topics in btree_map(text(), topic_position(), 0..3),
        clearing in vec((text(), any::<u32>(), 0..i64::MAX), 0..3),
        cluster in option::of(text()),
    ) -> KafkaPosition {
        let clearing = clearing
            .into_iter()
            .map(|(topic, partition, before)| Clearing { topic, partition, before });
        KafkaPosition { topics, clearing: clearing.collect(), cluster }
    }
}

prop_compose! {
    pub(super) fn hint()(
        topic_id in topic_id(),
        partition in any::<u32>(),
        offset in 0..i64::MAX,
        serial in 1..u64::MAX,
    ) -> PositionHint {
        PositionHint { topic_id, partition, offset, serial }
    }
}

prop_compose! {
    fn retry_window()(since_ms in 1..i64::MAX, (until_ms, next_attempt_ms) in any::<(i64, i64)>())
        -> RetryWindow {
        RetryWindow { since_ms, until_ms, next_attempt_ms }
    }
}

prop_compose! {
    fn counters()(
        (records, bytes, insert, update) in any::<(u64, u64, u64, u64)>(),
        (delete, truncate, transactions, filtered) in any::<(u64, u64, u64, u64)>(),
        (dead_letters, restamped) in any::<(u64, u64)>(),
    ) -> Counters {
        Counters {
            records,
            bytes,
            insert,
            update,
            delete,
            truncate,
            transactions,
            filtered,
            dead_letters,
            restamped,
        }
    }
}

prop_compose! {
    fn partition_progress()(
        topic in text(),
        partition in any::<u32>(),
        (source, durable) in any::<(i64, i64)>(),
    ) -> PartitionProgress {
        PartitionProgress { topic, partition, source, durable }
    }
}

prop_compose! {
    fn topic_problem()(
        topic in text(),
        (partition, blocked) in any::<(Option<u32>, bool)>(),
        fault in fault(),
    ) -> TopicProblem {
        TopicProblem { topic, partition, blocked, fault }
    }
}

prop_compose! {
    fn table_report()(
        (oid, published, incomplete) in any::<(u32, bool, bool)>(),
        name in text(),
        state in one_of(&TableState::ALL),
        fault in option::of(fault()),
        progress in any::<Option<(u64, Option<u64>, Option<u64>)>>(),
    ) -> TableReport {
        let snapshot = progress.map(|(rows, estimated_rows, remaining_ms)| {
            SnapshotProgress { rows, estimated_rows, remaining_ms }
        });
        let verdict = published.then(|| tidewire_shared::TopicVerdict {
            is_accepted: incomplete,
            remedy: "repair it".into(),
            ..tidewire_shared::TopicVerdict::new(tidewire_shared::VerdictKind::Differs, oid.into(), &name)
        });
        TableReport { state, published, fault, incomplete, snapshot, verdict, ..TableReport::streaming(oid, name) }
    }
}

prop_compose! {
    pub(super) fn report()(
        (task, index, epoch) in ("[a-z0-9]{1,12}", any::<u32>(), 1..u64::MAX),
        phase in prop_oneof![
            Just(ShardPhase::Initializing),
            Just(ShardPhase::Synchronizing),
            Just(ShardPhase::Retrying),
            Just(ShardPhase::Failed),
        ],
        fault in option::of(fault()),
        retry in option::of(retry_window()),
        (source, durable, confirmed) in any::<(u64, u64, u64)>(),
        (position, record) in (option::of(hint()), any::<Vec<u8>>()),
        (caught_up, delay_ms, restarts) in any::<(bool, u64, u32)>(),
        counters in counters(),
        records_per_second in 0.0..1e12_f64,
        (wal_retained_bytes, predicted_failover_ms) in any::<(u64, u64)>(),
        (partitions, topic_problems) in (vec(partition_progress(), 0..3), vec(topic_problem(), 0..3)),
        (tables, snapshot_request) in (vec(table_report(), 0..3), any::<u64>()),
    ) -> ShardReport {
        ShardReport {
            shard: ShardId { task: task.parse().expect("a task id"), index },
            epoch: Epoch(epoch),
            source_failover: fault.clone().map(|fault| tidewire_shared::SourceFailover {
                survives: tidewire_shared::Survival::No,
                problems: vec![fault],
            }),
            empty_shards: vec![index],
            suspected_topics: [(task, delay_ms)].into(),
            delay_cause: Some(tidewire_shared::DelayCause {
                bottleneck: tidewire_shared::Bottleneck::TargetQuota,
                percent: restarts,
                is_growing: caught_up,
                remaining_ms: Some(delay_ms),
            }),
            wal_holder: fault.clone(),
            problems: fault.iter().map(|fault| {
                tidewire_shared::Problem::new(tidewire_shared::ProblemKind::LeftOut, fault.clone())
            }).collect(),
            phase, fault, retry,
            source_lsn: Lsn(source),
            durable_lsn: Lsn(durable),
            confirmed_lsn: Lsn(confirmed),
            position, record, caught_up, delay_ms, counters, records_per_second,
            wal_retained_bytes, predicted_failover_ms, restarts, partitions, tables,
            snapshot_request, topic_problems, data_path: tidewire_shared::documents::spec::DataPath::Batch,
            reads_by_sql: true,
            received: Some(tidewire_shared::status::report::AssignmentVersion {
                revision: source,
                last_request: durable,
            }),
            revision: confirmed,
            startup_step: "creating topics: 100 of 200".to_owned(),
        }
    }
}
