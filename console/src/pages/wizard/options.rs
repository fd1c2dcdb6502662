//! The fourth step: format, partitioning, start position, retries and limits.

use askama::Template;

use super::{WizardDraft, WizardFrame, WizardStep};
use crate::context::{PageResult, RequestContext};
use crate::form::FormControl::{Cards, Checkbox, List, Map, Number, Select, Text};
use crate::form::{self, FieldGroup, FormView, field, group};

#[derive(Template)]
#[template(path = "wizard/options.html")]
struct View<'a> {
    wizard: &'a WizardFrame<'a>,
    form: FormView,
}

fn groups(draft: &WizardDraft) -> Vec<FieldGroup> {
    let (mut groups, kind_specific) =
        if draft.is_copy() { copy_groups() } else { cdc_groups(draft.base.is_none()) };
    groups.push(group(
        "Retry time",
        [
            field("retry.connection", "For failed connections", Text),
            field("retry.other", "For other errors", Text),
        ],
    ));
    groups.extend((!draft.is_copy()).then(|| record_details().advanced()));
    groups.push(kind_specific.advanced());

    let compression = field("target.compression", "Compression", Select);
    groups.push(
        group(
            "Delivery and limits",
            [
                field("delivery", "Delivery guarantee", Select),
                if draft.is_copy() { compression } else { compression.without("keep") },
                field("limits.rowsPerSecond", "Records per second", Number),
                field("limits.bytesPerSecond", "Bytes per second", Text),
                field("limits.recordBytes", "Largest record", Text),
                field("dataPath", "Data path", Select),
                field("target.properties", "Producer properties", Map),
            ],
        )
        .advanced(),
    );
    form::lock(groups, &draft.immutable)
}

/// Returns the main field groups of a CDC task, and its group of advanced fields.
fn cdc_groups(is_new: bool) -> (Vec<FieldGroup>, FieldGroup) {
    let records = [
        field("format.type", "Format", Cards),
        field("partition", "Partition policy", Cards),
        field("schemaChanges.topic", "Topic for schema changes", Text),
    ];

    let start = [
        field("snapshot.mode", "Snapshot of existing rows", Cards),
        field("start", "Start position", Select),
        field("snapshot.rowsPerSecond", "Snapshot rows per second", Number),
        field("snapshot.parallelism", "Parallel snapshot readers", Number),
        field("snapshot.method", "Changes during snapshots and repairs", Select),
        field("snapshot.onDrift", "When a table changes outside the WAL", Select),
        field("snapshot.verifyInterval", "Compare each table with its topic every", Text),
        field("snapshot.maxRepairRows", "Most rows for an automatic repair", Number),
        field(
            "snapshot.deleteForeignRows",
            "Let repairs delete the rows of other writers",
            Checkbox,
        ),
    ];

    let existing = [
        field("source.slot.name", "Existing replication slot", Text),
        field("source.publication.name", "Existing publication", Text),
    ];

    let advanced = [
        field("source.walBudget.warn", "Warn at retained WAL", Text),
        field("source.walBudget.limit", "Limit of retained WAL", Text),
        field("source.walBudget.atLimit", "At the limit", Select),
        field("source.onSlotLoss", "When the slot is lost", Select),
        field("source.unchangedValues", "Large values that an update omits", Select),
        field("source.catchUp", "Reading a large backlog", Select),
        field("source.readFrom", "Server that decodes the WAL", Select),
        field("source.filterOn", "Where rows and columns are filtered", Select),
        field("source.slot.failover", "Failover slot", Select),
        field("source.heartbeat.mode", "Heartbeat", Select),
        field("partitionedTables", "Partitioned tables", Select),
        field("source.hypertables", "TimescaleDB hypertables", Checkbox),
        field("unpublishableTables", "Tables that cannot be published", Select),
        field("target.onTopicChange", "When a topic is recreated or resized", Select),
        field("onBadRecord", "Records that cannot be written", Select),
        field("atomic", "Atomic transactions", Checkbox),
    ];

    let mut source = if is_new { Vec::from(existing) } else { Vec::new() };
    source.extend(advanced);
    (vec![group("Records", records), group("Start", start)], group("Source and errors", source))
}

fn record_details() -> FieldGroup {
    let fields = [
        field("format.key", "Record key", Select),
        field("keyChange", "Updates that change the key", Select),
        field("format.headers", "Headers", Select),
        field("format.decimal", "Values of numeric columns", Select),
        field("snapshot.marker", "Operation of snapshot records", Select),
        field("format.lsn", "Value of source.lsn", Select),
        field("format.extensionTypes", "Encode PostGIS and pgvector types", Checkbox),
        field("format.oracleTypes", "Encode the Oracle types of IvorySQL and orafce", Checkbox),
        field("format.keyColumns", "Key columns", List),
        field("format.keyEncoding", "Encoding of keys", Text),
        field("format.valueEncoding", "Encoding of values", Text),
        field("format.schemaRegistry.url", "Schema registry", Text),
        field("format.schemaRegistry.register", "Register schemas", Checkbox),
        field("format.fieldNames", "Field names in Avro", Select),
        field("format.schemaNames", "Schema names in Avro", Select),
        field("format.heartbeats.topic", "Topic for heartbeat records", Text),
        field("format.heartbeats.interval", "Interval of heartbeat records", Text),
        field("format.messages.topic", "Topic for logical messages", Text),
    ];
    group("Keys and encodings", fields)
}

/// Returns the main field groups of a copy task, and its group of advanced fields.
fn copy_groups() -> (Vec<FieldGroup>, FieldGroup) {
    let start = [
        field("existingData", "Records already in the target topics", Cards),
        field("start", "Start position", Select),
    ];
    let synchronized = [
        field("syncGroups.match", "Consumer groups to synchronize", List),
        field("syncGroups.exclude", "Consumer groups to skip", List),
        field("syncConfigs.enabled", "Synchronize topic configurations", Checkbox),
        field("syncAcls", "Synchronize ACLs", Checkbox),
        field("verifyInterval", "Compare each topic with its copy every", Text),
    ];
    let advanced = [
        field("schemas.source.url", "Schema registry of the source", Text),
        field("schemas.target.url", "Schema registry of the target", Text),
        field("schemas.sync", "Copy schemas", Checkbox),
        field("newTopics.replicationFactor", "Replication factor of new topics", Number),
        field("newTopics.configs", "Configurations of new topics", Map),
        field("onBadRecord", "Records that cannot be written", Select),
        field("shards", "Shards", Number),
        field("syncConfigs.exclude", "Configurations that are not synchronized", List),
        field("source.properties", "Consumer properties", Map),
    ];
    (
        vec![group("Start", start), group("Offsets, configurations and ACLs", synchronized)],
        group("Schemas, new topics, errors and shards", advanced),
    )
}

pub(super) fn show(cx: &RequestContext, draft: &WizardDraft) -> PageResult {
    let wizard = &WizardFrame::new(cx, draft, WizardStep::Options);
    let form = FormView::new(groups(draft), &draft.document, &cx.params, &wizard.problems);
    wizard.render(&View { wizard, form })
}

pub(super) fn submit(cx: &RequestContext, draft: &mut WizardDraft) -> Option<String> {
    form::apply(&groups(draft), &mut draft.document, &cx.params);
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::EditableDocument;
    use crate::form::tests::assert_hints;
    use crate::pages::wizard::KINDS;

    #[test]
    fn every_field_has_a_hint() {
        for kind in KINDS {
            let draft = WizardDraft::new(EditableDocument::new(kind), None);
            assert_hints(groups(&draft), &draft.document);
        }
    }
}
