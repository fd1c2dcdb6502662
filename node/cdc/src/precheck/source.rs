//! Prechecks for a PostgreSQL source: version, privileges, WAL settings and replication slot.

use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_delivery::precheck::task_size;
use tidewire_shared::documents::spec::{Managed, PostgresTask, ReadFrom, StartAt, WalBudget};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{ByteSize, Fault, Remedy};

use super::environment::{self, MANAGED_SLOT_PREFIX};
use super::{
    RELOAD, child_tables, columns, hosts, publication, revealed, snapshot, synchronous_standby,
    tables,
};
use crate::replication::catch_up;
use crate::replication::reconnect::{ExpectedSlot, confirmed_lsn};
use crate::replication::topology::allows_logical_slots;
use crate::tables::objects::{ListedTable, ResolvedTable};
use crate::values::facts::{
    Capacity, POLARDB_RESERVED_SENDERS, POLARDB_RESERVED_SLOTS, SlotFacts, SlotOwner,
    SourcePrecheck, WalStatus,
};
use crate::values::identifier::identifier;
use crate::values::remedy::terminate_remedy;

/// Input to the source precheck.
#[derive(Clone, Copy, Debug)]
pub struct SourceInput<'a> {
    /// The task.
    pub spec: &'a PostgresTask,
    /// The selected tables, sorted by name.
    pub tables: &'a [ResolvedTable],
    /// All candidate tables, if the task uses patterns, or the error that prevented listing them.
    pub listed: Result<&'a [ListedTable], &'a Fault>,
    /// Name of the task's slot.
    pub slot: &'a str,
    /// Name of the task's publication.
    pub publication: &'a str,
    /// Whether the task has claimed its shard before, in which case its slot and publication must
    /// exist.
    pub started_before: bool,
    /// The task's current spec, if `spec` is an update.
    pub before: Option<&'a PostgresTask>,
    /// Whether the task is paused or has failed.
    pub is_stopped: bool,
    /// Whether the task was rebuilt from its position records. Its previous spec is then unknown,
    /// and may differ from `spec`.
    pub is_continued: bool,
    /// The slots of the other tasks of the cluster.
    pub slot_owners: &'a [SlotOwner],
    /// The collected facts, or the error that prevented collection.
    pub facts: Result<&'a SourcePrecheck, &'a Fault>,
}

impl SourceInput<'_> {
    /// Returns the finding for a problem that only a recovery solves, such as a missing slot. For
    /// an update of a stopped task the finding is only a warning, because the recovery may need
    /// that update.
    pub(super) fn until_recovery(
        &self,
        found: String,
        message: &str,
        remedy: Remedy,
    ) -> PrecheckFinding {
        if self.is_continued || (self.is_stopped && self.before.is_some()) {
            PrecheckFinding::warn(found, message, remedy)
        } else {
            PrecheckFinding::fail(found, message, remedy)
        }
    }
}

/// The oldest supported major version.
const MIN_MAJOR_VERSION: u32 = 11;

/// Whether the server is too old to support the remaining precheck queries.
#[must_use]
pub fn is_too_old(facts: &SourcePrecheck) -> bool {
    facts.server.version_num / 10_000 < MIN_MAJOR_VERSION
}

/// Checks the source and returns the items in a fixed order. Stops after `source_connect` if the
/// connection failed, and after `source_version` if the server is too old. If the tables could not
/// be listed, `tables_exist` fails, and the other items about tables are left out.
#[must_use]
pub fn check_source(input: &SourceInput<'_>) -> Vec<CheckItem> {
    let facts = match input.facts {
        Ok(facts) => facts,
        Err(fault) => return vec![PrecheckFinding::from_fault(fault).item("source_connect")],
    };
    let connect = connect(facts).item("source_connect");
    let version = version(input, facts).item("source_version");
    if is_too_old(facts) {
        return vec![connect, version];
    }

    let streaming = facts.slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    let mut items = vec![
        connect,
        version,
        account(input, facts).item("source_account"),
        wal_level(facts).item("wal_level"),
        capacity(
            facts.slots,
            facts.slot.is_some(),
            "max_replication_slots",
            POLARDB_RESERVED_SLOTS,
        )
        .item("replication_slots"),
        capacity(facts.wal_senders, streaming, "max_wal_senders", POLARDB_RESERVED_SENDERS)
            .item("wal_senders"),
        slot(input, facts).item("slot_state"),
    ];
    match input.listed {
        Ok(listed) => items.extend(table_items(input, facts, listed)),
        Err(fault) => items.push(PrecheckFinding::from_fault(fault).item("tables_exist")),
    }
    items.extend([
        environment::long_transactions(facts).item("long_transactions"),
        hosts::slot_failover(input, facts).item("slot_failover"),
        synchronous_standby::check(&facts.environment.synchronous_standby_names)
            .item("synchronous_standby"),
        environment::wal_retention(input.spec, facts).item("wal_retention"),
        environment::heartbeat_privileges(input.spec, facts).item("heartbeat_rights"),
        environment::slots_on_database(input, facts).item("slots_on_database"),
        environment::clock_skew(facts).item("clock_skew"),
        catch_up(input.spec, facts).item("catch_up"),
    ]);

    let size = task_size::check(input.tables.len(), "tables", input.spec.delivery);
    items.extend(size.map(|finding| finding.item("task_size")));
    if input.spec.source.read_from == ReadFrom::Standby {
        items.push(hosts::standby(input, &facts.environment.topology).item("standby"));
    }
    items
}

/// Returns the items that depend on which tables the task selects.
fn table_items(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    listed: &[ListedTable],
) -> Vec<CheckItem> {
    let problems = &tables::assess(input, facts);
    let mut items = vec![
        publication::check(input, facts, problems).item("publication"),
        tables::exist(input, facts, listed, problems).item("tables_exist"),
        tables::keyed(input, facts, problems).item("tables_keyed"),
        tables::logged(problems).item("tables_logged"),
        publication::partition_roots(input, facts).item("partition_roots"),
        child_tables::check(facts).item("child_tables"),
        columns::types(input, facts, listed).item("column_types"),
    ];
    let revealed = revealed::check(input, facts, listed);
    items.extend(revealed.map(|finding| finding.item(CheckItem::REVEALED_DATA)));
    items.extend([
        columns::large_objects(input, facts).item("large_objects"),
        snapshot::check(input, facts, problems).item("snapshot"),
    ]);
    items
}

fn connect(facts: &SourcePrecheck) -> PrecheckFinding {
    if facts.server.in_recovery {
        return PrecheckFinding::fail(
            "a standby in recovery",
            "only a primary can be the source",
            "list the primary in source.hosts, or promote this server",
        );
    }
    PrecheckFinding::pass(format!("system {}", facts.server.system_id))
}

/// The first minor releases with both logical decoding fixes: for changes lost during concurrent
/// publication DDL (May 2025) and for excessive memory use (August 2025). Versions 11 and 12 were
/// not fixed.
const DECODING_FIX_RELEASES: &[(u32, u32)] = &[(13, 22), (14, 19), (15, 14), (16, 10), (17, 6)];

fn version(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    if input.spec.format.debezium.messages.is_some() && facts.server.version_num < 140_000 {
        return PrecheckFinding::fail(
            &facts.version,
            "pgoutput sends logical decoding messages only from PostgreSQL 14",
            "remove format.messages",
        );
    }

    let found = format!("PostgreSQL {}", facts.version);
    match facts.server.version_num / 10_000 {
        MIN_MAJOR_VERSION..=19 if facts.server.includes_fix(DECODING_FIX_RELEASES) => {
            PrecheckFinding::pass(found)
        }
        MIN_MAJOR_VERSION..=19 => PrecheckFinding::warn(
            found,
            "this release may lose changes from transactions that are open while a table is \
             added to the publication, or run out of memory while decoding. Both bugs are \
             fixed in 13.22, 14.19, 15.14, 16.10 and 17.6",
            "install the latest minor release of a maintained PostgreSQL version",
        ),
        0..MIN_MAJOR_VERSION => PrecheckFinding::fail(
            found,
            "Tidewire requires PostgreSQL 11 or later",
            "upgrade the server to a supported version, 11 to 19",
        ),
        _ => PrecheckFinding::warn(
            found,
            "Tidewire is tested only with PostgreSQL 11 to 19",
            "monitor the task closely for the first few hours",
        ),
    }
}

fn account(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    let user = identifier(&input.spec.source.user);
    let database = identifier(&input.spec.source.database);
    let grant_create = (facts.publication.is_none() && !facts.may_create).then(|| {
        let statement = format!("GRANT CREATE ON DATABASE {database} TO {user};");
        Remedy::run("let the role create the publication", statement)
    });

    if facts.may_replicate == Some(false) {
        return PrecheckFinding::fail(
            format!("role {user} has no REPLICATION"),
            "the role may not stream changes",
            grant_create.into_iter().fold(grant_replication(&user, facts.rds), Remedy::then),
        );
    }
    if let Some(grant_create) = grant_create {
        return PrecheckFinding::fail(
            format!("role {user} has no CREATE on database {database}"),
            "the role cannot create the publication",
            grant_create,
        );
    }

    if facts.may_replicate.is_none() {
        return PrecheckFinding::warn(
            format!("the replication privilege of role {user} is unknown"),
            "no WAL sender was free for a test connection",
            "raise max_wal_senders and run the precheck again",
        );
    }
    PrecheckFinding::pass(format!("role {user} may replicate"))
}

/// Warns if only the lack of a `temp_file_limit` keeps the task from reading a backlog by SQL.
fn catch_up(spec: &PostgresTask, facts: &SourcePrecheck) -> PrecheckFinding {
    let source = &spec.source;
    if !(source.catch_up.is_default()
        && source.read_from.is_default()
        && catch_up::is_supported(&facts.server))
    {
        return PrecheckFinding::pass("a backlog is streamed");
    }
    if !facts.environment.lacks_temp_file_limit {
        return PrecheckFinding::pass("the role's temporary files are limited");
    }

    let user = identifier(&source.user);
    PrecheckFinding::warn(
        format!("role {user} has no temp_file_limit"),
        "a large backlog is streamed instead of read by SQL, which can take twice as long",
        Remedy::run("set a limit as a superuser", limit_temp_files(&user))
            .or("set source.catchUp: stream"),
    )
}

/// Returns the statement that lets `role`, a quoted identifier, read a backlog by SQL.
pub(crate) fn limit_temp_files(role: &str) -> String {
    format!("ALTER ROLE {role} SET temp_file_limit = '2GB';")
}

/// How to allow `role`, a quoted identifier, to replicate.
#[must_use]
pub fn grant_replication(role: &str, rds: bool) -> Remedy {
    let statement = if rds {
        format!("GRANT rds_replication TO {role};")
    } else {
        format!("ALTER ROLE {role} REPLICATION;")
    };
    Remedy::run("let the role replicate", statement)
}

/// How to set `wal_level` to `logical`.
#[must_use]
pub fn enable_logical_wal(rds: bool) -> Remedy {
    if rds {
        Remedy::from("set rds.logical_replication = 1 in the parameter group")
            .then("reboot the instance")
    } else {
        Remedy::run("change the setting", "ALTER SYSTEM SET wal_level = logical;")
            .then("restart the server")
    }
}

fn wal_level(facts: &SourcePrecheck) -> PrecheckFinding {
    let found = facts.server.wal_level.as_str();
    if allows_logical_slots(found, facts.server.version_num) {
        return PrecheckFinding::pass(found);
    }
    PrecheckFinding::fail(
        found,
        "logical decoding requires wal_level = logical",
        enable_logical_wal(facts.rds),
    )
}

/// Checks that a slot or WAL sender is free, unless the task already has one. `setting` names the
/// limit, and `reservation` the setting with which PolarDB keeps some for superusers.
fn capacity(
    capacity: Capacity,
    task_has_one: bool,
    setting: &str,
    reservation: &str,
) -> PrecheckFinding {
    let Capacity { limit, used, reserved } = capacity;
    let found = format!("{used} of {limit} used");
    if !capacity.is_exhausted() || task_has_one {
        return PrecheckFinding::pass(found);
    }

    let larger = used.saturating_add(reserved).saturating_add(10);
    let raise = format!("ALTER SYSTEM SET {setting} = {larger};");
    if used >= limit {
        let remedy = Remedy::run("raise the limit", raise).then("restart the server");
        return PrecheckFinding::fail(found, format!("the server has reached {setting}"), remedy);
    }

    let remedy = Remedy::from("end the reservation")
        .commands([format!("ALTER SYSTEM SET {reservation} = -1;"), RELOAD.to_owned()])
        .or(Remedy::run("raise the limit, and then restart the server", raise));
    PrecheckFinding::fail(
        found,
        format!("{reservation} keeps the free ones for superusers"),
        remedy,
    )
}

/// Checks that the task's slot exists or will be created, and that the task can stream from it.
fn slot(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    if let Some(finding) = hosts::unmoved_slot(input, &facts.environment.topology) {
        return finding;
    }

    let name = input.slot;
    let Some(slot) = &facts.slot else {
        return match &input.spec.source.slot {
            _ if input.started_before => missing_slot(input, facts),
            Managed::Managed => PrecheckFinding::pass("will be created at startup"),
            Managed::Existing(_) => {
                // Changes written after the slot is created but before the publication exists
                // cannot be decoded.
                let text = match facts.publication {
                    None => "create the slot, after creating the publication",
                    Some(_) => "create the slot",
                };
                let create = format!(
                    "SELECT pg_create_logical_replication_slot('{}', 'pgoutput');",
                    name.replace('\'', "''")
                );
                PrecheckFinding::fail(
                    format!("slot {name} does not exist"),
                    "source.slot.mode is existing, so the task does not create it",
                    Remedy::run(text, create).or("set source.slot: {mode: managed}"),
                )
            }
        };
    };

    if matches!(input.spec.source.slot, Managed::Existing(_))
        && !input.started_before
        && let Some(in_use) = in_use(input.slot_owners, slot)
    {
        return in_use;
    }

    let finding = match unusable_slot(slot, input.spec.source.database.as_str()) {
        None if input.started_before => PrecheckFinding::pass(describe_slot(slot, facts)),
        None => start_position(input.spec.start, slot, facts),
        Some(message) if input.started_before => input.until_recovery(
            describe_slot(slot, facts),
            &message,
            lost_wal_remedy(input, facts),
        ),
        Some(message) => {
            let remedy = if may_serve_another_consumer(input, slot) {
                USE_ANOTHER_SLOT.into()
            } else {
                Remedy::run("remove the slot", drop_statement(slot))
            };
            PrecheckFinding::fail(describe_slot(slot, facts), message, remedy)
        }
    };

    match finding.result {
        CheckResult::Pass if slot.wal_status == WalStatus::Unreserved => PrecheckFinding::warn(
            describe_slot(slot, facts),
            "the next checkpoint removes WAL that the slot needs; unless the task reads it \
             first, the task cannot resume",
            keep_more_wal(input.spec),
        ),
        _ => finding,
    }
}

/// Returns the remedy that raises `max_slot_wal_keep_size` to the task's WAL budget, or to the
/// default budget if the task has none.
fn keep_more_wal(spec: &PostgresTask) -> Remedy {
    let budget = match spec.source.wal_budget.limit {
        ByteSize(0) => WalBudget::default().limit,
        limit => limit,
    };
    let megabytes = budget.0.div_ceil(1 << 20);
    let statement = format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{megabytes}MB';");
    Remedy::run("raise the limit", statement).commands([RELOAD]).then("let the task run")
}

/// Reports that a previously started task has no slot, either because it was dropped or because the
/// spec now points to another database.
fn missing_slot(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    let source = &input.spec.source;
    if let Err(fault) = facts.environment.topology.check_slot_is_known(source.read_from) {
        return input.until_recovery(fault.object, &fault.message, fault.remedy);
    }

    let found = format!("slot {} does not exist", input.slot);
    let before = input
        .before
        .map(|before| &before.source)
        .filter(|before| (&before.hosts, &before.database) != (&source.hosts, &source.database));
    let Some(before) = before else {
        let message = "the changes since the task last ran are no longer available";
        return input.until_recovery(found, message, lost_wal_remedy(input, facts));
    };

    let remedy = if input.is_stopped {
        lost_wal_remedy(input, facts).then(Remedy::run(
            "drop the slot on the old server if it still exists, because it retains WAL there",
            format!("SELECT pg_drop_replication_slot('{}');", input.slot),
        ))
    } else {
        Remedy::from("correct source.hosts").or(Remedy::run(
            "if the database has moved, pause the task and apply the document again",
            "tidewire task pause <task> --wait",
        ))
    };
    input.until_recovery(
        format!("{found} in database {} on {}", source.database, source.hosts.join(", ")),
        &format!(
            "the task has so far replicated from database {} on {}",
            before.database,
            before.hosts.join(", ")
        ),
        remedy,
    )
}

/// The remedy when the configured slot belongs to another consumer.
const USE_ANOTHER_SLOT: &str = "use a different slot, or set source.slot: {mode: managed}";

/// Whether a slot that this task cannot use is still valid, and so may serve another consumer.
fn may_serve_another_consumer(input: &SourceInput<'_>, slot: &SlotFacts) -> bool {
    matches!(input.spec.source.slot, Managed::Existing(_))
        && slot.wal_status != WalStatus::Lost
        && slot.invalidation.is_none()
}

/// Returns the statement that removes the slot. A temporary slot is removed by ending its session.
fn drop_statement(slot: &SlotFacts) -> String {
    match slot.active_pid {
        Some(pid) if slot.temporary => format!("SELECT pg_terminate_backend({pid});"),
        _ => format!("SELECT pg_drop_replication_slot('{}');", slot.name.replace('\'', "''")),
    }
}

/// Fails if another task owns the slot or a session is streaming from it. A terminated task's slot
/// is available.
fn in_use(owners: &[SlotOwner], slot: &SlotFacts) -> Option<PrecheckFinding> {
    let is_managed = slot.name.starts_with(MANAGED_SLOT_PREFIX);
    match owners.iter().find(|owner| is_managed && owner.slot == slot.name) {
        Some(SlotOwner { task, deleted: false, .. }) => Some(PrecheckFinding::fail(
            format!("slot {} of task {task}", slot.name),
            "this task would consume changes that the other task needs",
            Remedy::run(
                "terminate that task to continue from its position",
                format!("tidewire task terminate {task}"),
            )
            .or(USE_ANOTHER_SLOT),
        )),
        Some(SlotOwner { task, deleted: true, .. }) => Some(PrecheckFinding::fail(
            format!("slot {} of the deleted task {task}", slot.name),
            "the slot is scheduled to be dropped",
            USE_ANOTHER_SLOT,
        )),
        None => slot.active_pid.map(|pid| {
            let client = slot.active_application.as_deref().unwrap_or_default();
            PrecheckFinding::fail(
                format!("slot {} is in use by backend {pid} `{client}`", slot.name),
                "a slot cannot be shared: changes consumed by one client are lost to the others",
                Remedy::from("stop that client").or(terminate_remedy(pid)).or(USE_ANOTHER_SLOT),
            )
        }),
    }
}

/// Returns the remedy for a previously started task whose slot no longer has the required WAL.
fn lost_wal_remedy(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Remedy {
    confirmed_lsn(ExpectedSlot::new(input.slot, &input.spec.source), facts.slot.as_ref(), None)
        .err()
        .map_or_else(Remedy::default, |fault| fault.remedy)
}

/// Checks that the start LSN is within the range that the slot can provide.
fn start_position(start: StartAt, slot: &SlotFacts, facts: &SourcePrecheck) -> PrecheckFinding {
    let from = slot.confirmed_flush.unwrap_or_default();
    let to = facts.server.flush_lsn;
    match start {
        StartAt::Lsn(start) if !(from..=to).contains(&start) => PrecheckFinding::fail(
            format!("start {start}; slot {} covers WAL from {from} to {to}", slot.name),
            "the start LSN is no longer available or has not been reached yet",
            format!("set start: now, or start: {{lsn: …}} between {from} and {to}"),
        ),
        StartAt::Lsn(_) | StartAt::Now => PrecheckFinding::pass(describe_slot(slot, facts)),
    }
}

/// Describes the slot, including retained WAL and the limit if the limit is exceeded.
fn describe_slot(slot: &SlotFacts, facts: &SourcePrecheck) -> String {
    let plugin = if slot.plugin.is_empty() { "physical" } else { slot.plugin.as_str() };
    let mut found = vec![format!("{plugin} slot {}", slot.name)];
    if slot.wal_status != WalStatus::Unreported {
        found.push(format!("wal_status {}", slot.wal_status));
    }
    if matches!(slot.wal_status, WalStatus::Unreserved | WalStatus::Lost) {
        if slot.restart_lsn.is_some() {
            let retained = ByteSize(slot.retained_bytes(facts.server.flush_lsn)).rounded();
            found.push(format!("holds {retained} of WAL"));
        }
        let keep_size = facts.environment.wal_keep_bytes.map(ByteSize);
        found.extend(keep_size.map(|keep_size| format!("max_slot_wal_keep_size {keep_size}")));
    }
    found.join(", ")
}

/// Returns the reason why the task cannot stream from `slot`, if any.
#[must_use]
pub fn unusable_slot(slot: &SlotFacts, database: &str) -> Option<String> {
    if slot.plugin != "pgoutput" {
        Some("the slot's plugin is not pgoutput".into())
    } else if slot.database != database {
        Some(format!("the slot belongs to database {}, not {database}", slot.database))
    } else if slot.temporary {
        Some("the slot is temporary and is dropped when its session ends".into())
    } else if slot.two_phase {
        Some(
            "the slot uses two_phase, which decodes prepared transactions before they commit"
                .into(),
        )
    } else if let Some(reason) = &slot.invalidation {
        Some(format!("the server invalidated the slot: {reason}"))
    } else if slot.wal_status == WalStatus::Lost {
        Some("the server removed WAL that the slot needs".into())
    } else {
        None
    }
}
