//! All precheck items and whether their failures can be overridden (docs/reference/prechecks.md).
//! Both task kinds use the same name for equivalent checks.

/// The definition of a precheck item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemRule {
    /// Stable name, like `wal_level`.
    pub name: &'static str,
    /// Why failures of this item can never be overridden, or `None` if some can.
    pub mandatory_reason: Option<&'static str>,
    /// The title of the equivalent check in NineData's Kafka replication, if any.
    pub title: Option<&'static str>,
}

impl ItemRule {
    const fn titled(self, title: &'static str) -> Self {
        Self { title: Some(title), ..self }
    }
}

const REQUIRED: &str = "a task cannot run without it";
const LOSES_DATA: &str = "changes would be lost silently";
const HARMS_SOURCE: &str = "it would harm the source database";

const SOURCE: &str = "Source Data Source Connection Check";
const TARGET: &str = "Target Data Source Connection Check";
// NineData uses this title for two checks: whether objects exist, and whether they contain data.
const EXISTENCE: &str = "Target Database Data Existence Check";
const PERMISSION: &str = "Target Database Permission Check";

const fn mandatory(name: &'static str, reason: &'static str) -> ItemRule {
    ItemRule { name, mandatory_reason: Some(reason), title: None }
}

const fn overridable(name: &'static str) -> ItemRule {
    ItemRule { name, mandatory_reason: None, title: None }
}

/// All items, in report order.
const RULES: &[ItemRule] = &[
    mandatory("source_connect", REQUIRED).titled(SOURCE),
    mandatory("source_auth", REQUIRED).titled(SOURCE),
    mandatory("source_version", REQUIRED),
    mandatory("source_account", REQUIRED),
    mandatory("source_rights", REQUIRED),
    overridable("topics_match"),
    overridable("task_size"),
    mandatory("start_position", REQUIRED),
    mandatory("wal_level", REQUIRED),
    mandatory("replication_slots", REQUIRED),
    mandatory("wal_senders", REQUIRED),
    mandatory("slot_state", LOSES_DATA),
    mandatory("publication", LOSES_DATA),
    mandatory("tables_exist", REQUIRED),
    mandatory("tables_keyed", HARMS_SOURCE),
    mandatory("tables_logged", LOSES_DATA),
    mandatory("partition_roots", LOSES_DATA),
    overridable("child_tables"),
    overridable("column_types"),
    overridable("revealed_data"),
    overridable("large_objects"),
    overridable("snapshot"),
    overridable("long_transactions"),
    mandatory("standby", LOSES_DATA),
    mandatory("slot_failover", LOSES_DATA),
    overridable("synchronous_standby"),
    overridable("wal_retention"),
    mandatory("heartbeat_rights", HARMS_SOURCE),
    overridable("slots_on_database"),
    overridable("clock_skew"),
    overridable("catch_up"),
    mandatory("target_connect", REQUIRED).titled(TARGET),
    mandatory("target_auth", REQUIRED).titled(TARGET),
    mandatory("target_version", LOSES_DATA),
    mandatory("topics_exist", REQUIRED).titled(EXISTENCE),
    mandatory("topic_rights", REQUIRED).titled(PERMISSION),
    mandatory("topic_data", REQUIRED).titled(EXISTENCE),
    overridable("topic_partitions"),
    overridable("topic_configs"),
    overridable("topic_policy"),
    overridable("message_size"),
    overridable("topic_acls"),
    overridable("consumer_groups"),
    overridable("topic_collision"),
    overridable("loop"),
    mandatory("target_transactions", LOSES_DATA),
    overridable("earlier_position"),
    // Reported when the node could not run the precheck at all.
    mandatory("precheck", REQUIRED),
];

/// Returns all items, in report order.
#[must_use]
pub fn item_rules() -> &'static [ItemRule] {
    RULES
}

/// Looks up an item by name.
#[must_use]
pub fn item_rule(name: &str) -> Option<&'static ItemRule> {
    RULES.iter().find(|rule| rule.name == name)
}
