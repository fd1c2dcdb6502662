//! Checks that the selected tables exist, are logged, and can be published without breaking
//! application writes.

use std::collections::BTreeMap;

use tidewire_shared::precheck::CheckItem;
use tidewire_shared::spec::{
    Managed, MatchError, ObjectRule, PartitionPolicy, PostgresTask, RecordKey, TableName,
    TablePattern, try_any, try_filter,
};
use tidewire_shared::{Remedy, spelling};

use super::{SourceInput, selection};
use crate::cdc::facts::{
    ColumnFacts, MismatchedPartition, RelationKind, ReplicaIdentity, SourcePrecheck, TableFacts,
    UniqueKey,
};
use crate::cdc::identifier::{identifier, qualified};
use crate::cdc::publish::{has_replica_identity, unpublished_identity_column};
use crate::precheck::{Finding, MAX_LINES, combined, counted, lines, listed};

const SET_IDENTITY: &str = "set the replica identity";

/// Returns the names of the selected tables.
pub(super) fn selected<'a>(input: &SourceInput<'a>) -> impl Iterator<Item = &'a TableName> {
    input.tables.iter().map(|table| &table.name)
}

/// The tables of the task that exist, each with its rule.
pub(super) fn present<'a>(
    input: &SourceInput<'a>,
    observed: &'a SourcePrecheck,
) -> impl Iterator<Item = (&'a TableFacts, Option<&'a ObjectRule>)> {
    let facts: BTreeMap<_, _> = observed.tables.iter().map(|table| (&table.name, table)).collect();
    let objects = &input.spec.objects;
    input.tables.iter().filter_map(move |table| {
        facts.get(&table.name).map(|facts| (*facts, objects.get(table.rule)))
    })
}

/// Returns the only item of a precheck whose rules cannot be applied to the source's tables.
#[must_use]
pub fn unresolved_tables(error: MatchError) -> CheckItem {
    Finding::from_fault(&error.into()).item("tables_exist")
}

/// Checks that every table exists and that the role can read and publish it.
pub(super) fn exist(input: &SourceInput<'_>, observed: &SourcePrecheck) -> Finding {
    // Only the owner can add a newly selected table to the publication.
    let managed = input.spec.source.publication == Managed::Managed;
    let published = observed.publication.iter().flat_map(|it| &it.tables);
    let published: BTreeMap<_, _> = published.map(|table| (&table.name, table)).collect();
    let role = identifier(&input.spec.source.user);
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    let facts: BTreeMap<_, _> = observed.tables.iter().map(|table| (&table.name, table)).collect();
    for name in selected(input) {
        let quoted = qualified(name);
        let (what, repairs): (_, Vec<Remedy>) = match facts.get(name) {
            None => {
                let is_shown = problems.len() < MAX_LINES;
                let similar = is_shown.then(|| similar_table(name, &observed.all_tables)).flatten();
                let suggestion =
                    similar.map(|it| format!("did you mean {it}? Otherwise ")).unwrap_or_default();
                (
                    "does not exist".to_owned(),
                    vec![format!("{suggestion}create {quoted}, or remove it from objects").into()],
                )
            }
            Some(table) if is_system_table(table) => {
                let what = "is a system table and cannot be published".to_owned();
                (what, vec![format!("remove {quoted} from objects").into()])
            }
            Some(table)
                if !matches!(
                    table.kind,
                    RelationKind::Table
                        | RelationKind::Partitioned
                        | RelationKind::Hypertable
                        | RelationKind::Foreign
                ) =>
            {
                ("is not a table".to_owned(), vec![format!("remove {quoted} from objects").into()])
            }
            Some(table) => {
                let publishes = !managed || table.owned || published.contains_key(name);
                let listed = if managed {
                    None
                } else {
                    published.get(name).and_then(|it| it.columns.as_ref())
                };
                let needs = |column: &str| {
                    listed.is_none_or(|listed| listed.iter().any(|it| it == column))
                        && selection::needs_column(input.spec, name, column)
                };
                let (missing, grants) = missing_privileges(table, publishes, needs, &role);
                let mut steps =
                    Vec::from_iter(grants.iter().map(|it| Remedy::run("give the role access", it)));
                if !publishes
                    && table.superuser_owned
                    && let Some(change_owner) = steps.last_mut()
                {
                    *change_owner = change_owner.clone().or(format!(
                        "create a publication as {} and set it in source.publication",
                        identifier(&table.owner)
                    ));
                }
                (missing.join(", "), steps)
            }
        };
        problems.extend((!what.is_empty()).then(|| format!("{quoted} {what}")));
        remedies.extend(repairs);
    }
    if problems.is_empty() {
        return match unmatched_patterns(input) {
            Ok(Some(idle)) => idle,
            Ok(None) => Finding::pass(counted(selected(input).count(), "table")),
            Err(error) => Finding::from_fault(&error.into()),
        };
    }
    Finding::fail(
        lines(&problems),
        "the task cannot publish all of its tables",
        combined(&remedies),
    )
}

/// Returns the table that `name` probably misspells, preferring one in the same schema.
fn similar_table<'a>(name: &TableName, tables: &'a [TableName]) -> Option<&'a TableName> {
    let nearest = spelling::nearest(&name.table, tables.iter().map(|it| it.table.as_str()))?;
    tables.iter().filter(|it| it.table == nearest).max_by_key(|it| it.schema == name.schema)
}

/// Returns the quoted role's missing privileges on `table`, and the statements that grant them.
/// `publishes` is whether the role can publish the table or does not need to.
#[must_use]
pub fn missing_privileges(
    table: &TableFacts,
    publishes: bool,
    needs_column: impl Fn(&str) -> bool,
    role: &str,
) -> (Vec<String>, Vec<String>) {
    let mut missing = Vec::new();
    let mut grants = Vec::new();
    // A temporary schema belongs to its session. `tables_logged` reports temporary tables.
    if !table.reachable && table.persistence != 't' {
        let schema = identifier(&table.name.schema);
        missing.push(format!("is in schema {schema}, which {role} may not use"));
        grants.push(format!("GRANT USAGE ON SCHEMA {schema} TO {role};"));
    }
    if !publishes {
        let owner = identifier(&table.owner);
        missing.push(format!("is owned by {owner}, so {role} cannot publish it"));
        grants.push(match table.superuser_owned {
            false => format!("GRANT {owner} TO {role};"),
            // Membership in a superuser role would give the task superuser privileges.
            true => format!("ALTER TABLE {} OWNER TO {role};", qualified(&table.name)),
        });
    } else if let Some(grant) = select_grant(table, needs_column, role) {
        missing.push("is not readable by the role".to_owned());
        grants.push(grant);
    }
    (missing, grants)
}

/// Returns the statement that lets the quoted role read the columns that a task needs, unless it can.
#[must_use]
pub fn select_grant(
    table: &TableFacts,
    needs_column: impl Fn(&str) -> bool,
    role: &str,
) -> Option<String> {
    let stored = || table.columns.iter().filter(|it| !it.generated).map(|it| it.name.as_str());
    let missing: Vec<_> =
        stored().filter(|it| needs_column(it) && !table.may_read(it)).map(identifier).collect();
    if table.selectable || (missing.is_empty() && !table.readable_columns.is_empty()) {
        return None;
    }
    let columns = if stored().all(&needs_column) {
        String::new()
    } else {
        format!(" ({})", missing.join(", "))
    };
    Some(format!("GRANT SELECT{columns} ON {} TO {role};", qualified(&table.name)))
}

/// Warns about include and exclude patterns that match no table, which usually indicates a typo.
fn unmatched_patterns(input: &SourceInput<'_>) -> Result<Option<Finding>, MatchError> {
    // An exclusion also has no effect if the rule's patterns never select the table.
    let excludes_any = |rule: &ObjectRule, pattern: &TablePattern| {
        try_any(input.listed, |table| {
            Ok(try_any(&rule.patterns, |it| it.matches(&table.name))?
                && pattern.matches(&table.name)?)
        })
    };
    let mut idle = Vec::new();
    let mut unused_excludes = Vec::new();
    for rule in &input.spec.objects {
        for pattern in &rule.patterns {
            if !try_any(input.tables, |table| pattern.matches(&table.name))? {
                idle.push(format!("`{pattern}`"));
            }
        }
        for pattern in &rule.exclude {
            if !excludes_any(rule, pattern)? {
                unused_excludes.push(format!("`{pattern}`"));
            }
        }
    }
    let mut found = vec![counted(selected(input).count(), "table")];
    let mut consequences = Vec::new();
    if !idle.is_empty() {
        found.push(format!("no table matches {}", listed(&idle, ", ")));
        consequences.push("these patterns select nothing until matching tables are created");
    }
    if !unused_excludes.is_empty() {
        found.push(format!("no table is excluded by {}", listed(&unused_excludes, ", ")));
        consequences.push("tables that were meant to be excluded may be replicated");
    }
    let correct = "if this is not intended, correct objects";
    Ok((!consequences.is_empty())
        .then(|| Finding::warn(found.join("; "), consequences.join("; "), correct)))
}

/// Checks replica identities. Publishing a table without a usable one makes the application's
/// UPDATE and DELETE fail. The identity must also cover the columns used for the record key,
/// partitioning and row filter.
pub(super) fn keyed(input: &SourceInput<'_>, observed: &SourcePrecheck) -> Finding {
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    let mut breaks_writes = false;
    let mut incomplete = false;
    for (table, rule) in present(input, observed) {
        // Foreign tables and views have no replica identity. `tables_logged` and `tables_exist`
        // report them.
        if !matches!(
            table.kind,
            RelationKind::Table | RelationKind::Partitioned | RelationKind::Hypertable
        ) || is_system_table(table)
            || rule.is_some_and(inserts_only)
            || is_published_without_identity(input, observed, table)
        {
            continue;
        }
        let name = qualified(&table.name);
        let version_num = observed.server.version_num;
        let withheld =
            unpublished_identity_column(table, list(table, rule, version_num), version_num)
                .filter(|column| !publishes(observed, table, column));
        let unusable = !has_replica_identity(table) || withheld.is_some();
        let identified = unusable.then(|| narrowest(table, version_num));
        match withheld {
            Some(column) => {
                breaks_writes |= version_num >= 180_000;
                incomplete |= version_num < 180_000;
                problems.push(format!(
                    "{name} has generated column {} in its replica identity, which is not published",
                    identifier(column)
                ));
            }
            None if unusable => {
                breaks_writes = true;
                problems.push(format!("{name} has no usable replica identity"));
            }
            None => {}
        }
        let missing = outside_identity(
            input.spec,
            identified.as_ref().map_or(table, |(table, _)| table),
            rule,
        );
        if !missing.is_empty() {
            incomplete = true;
            problems.extend(missing.into_iter().map(|what| format!("{name}: {what}")));
            remedies.push(Remedy::run(
                SET_IDENTITY,
                format!("ALTER TABLE {name} REPLICA IDENTITY FULL;"),
            ));
        } else if let Some((_, statement)) = identified {
            remedies.push(match statement {
                Some(statement) => Remedy::run(SET_IDENTITY, statement),
                None => format!(
                    "set operations: [insert, truncate] for {name}, or remove it from objects"
                )
                .into(),
            });
        }
    }
    for partition in &observed.mismatched_partitions {
        incomplete = true;
        let name = qualified(&partition.name);
        let root = qualified(&partition.root);
        problems.push(format!("partition {name} has a different replica identity than {root}"));
        remedies.push(match_root_identity(partition));
    }
    let harm = "publishing such tables would make the application's UPDATE and DELETE fail";
    let loss =
        "the key, partition or row filter result of an UPDATE or DELETE could not be determined";
    let message = match (breaks_writes, incomplete) {
        (false, false) => return super::records::completeness(input, observed),
        (true, false) => harm.to_owned(),
        (false, true) => loss.to_owned(),
        (true, true) => format!("{harm}; {loss}"),
    };
    Finding::fail(lines(&problems), message, combined(&remedies))
}

/// Whether `table` is a system table, which `tables_exist` reports.
fn is_system_table(table: &TableFacts) -> bool {
    matches!(table.name.schema.as_str(), "pg_catalog" | "information_schema")
}

/// Whether the rule selects neither UPDATE nor DELETE, so that no replica identity is needed.
fn inserts_only(rule: &ObjectRule) -> bool {
    !rule.operations.update && !rule.operations.delete
}

/// Whether the task reads Debezium's publication, which already keeps the table from having updates and
/// deletes.
fn is_published_without_identity(
    input: &SourceInput<'_>,
    observed: &SourcePrecheck,
    table: &TableFacts,
) -> bool {
    let mut published = observed.publication.iter().flat_map(|it| &it.tables);
    input.spec.format.debezium.debezium_version.is_some()
        && input.spec.source.publication != Managed::Managed
        && !has_replica_identity(table)
        && published.any(|it| it.name == table.name)
}

/// Describes the filter, key and partitioning columns that are outside the replica identity.
fn outside_identity(
    spec: &PostgresTask,
    table: &TableFacts,
    rule: Option<&ObjectRule>,
) -> Vec<String> {
    let condition = selection::filter_columns_outside_identity(rule, table);
    let mut missing: Vec<_> = condition
        .map(|columns| format!("where needs {}, not in the replica identity", columns.join(", ")))
        .into_iter()
        .collect();
    let hidden = hidden_columns(spec, table, rule);
    if !hidden.is_empty() {
        missing.push(format!("{} not in the replica identity", hidden.join(", ")));
    }
    missing
}

fn match_root_identity(partition: &MismatchedPartition) -> Remedy {
    let text = match partition.root_identity {
        ReplicaIdentity::Default | ReplicaIdentity::Full => SET_IDENTITY,
        _ => "set the replica identity to the index attached to the root's identity index",
    };
    Remedy::run(text, match_root_identity_sql(partition))
}

/// The statement that gives a partition the replica identity of its root.
#[must_use]
pub fn match_root_identity_sql(partition: &MismatchedPartition) -> String {
    let identity = match partition.root_identity {
        ReplicaIdentity::Default => "DEFAULT",
        ReplicaIdentity::Full => "FULL",
        _ => "USING INDEX PARTITION_INDEX",
    };
    format!("ALTER TABLE {} REPLICA IDENTITY {identity};", qualified(&partition.name))
}

/// Returns the rule's `columns.include` list.
pub(super) fn included(rule: Option<&ObjectRule>) -> &[String] {
    rule.map_or(&[][..], |rule| &rule.columns.include)
}

/// The column list that a table may be published with.
fn list<'a>(table: &TableFacts, rule: Option<&'a ObjectRule>, version_num: u32) -> &'a [String] {
    let include = included(rule);
    let unlisted = |column: &ColumnFacts| column.is_virtual && include.contains(&column.name);
    let supported = version_num >= 180_000
        && table.kind == RelationKind::Table
        && table.identity != ReplicaIdentity::Full;
    if supported && !table.columns.iter().any(unlisted) { include } else { &[] }
}

/// Whether the existing publication includes this generated column.
pub(super) fn publishes(observed: &SourcePrecheck, table: &TableFacts, column: &str) -> bool {
    let mut published = observed.publication.iter().flat_map(|it| &it.tables);
    published.any(|it| it.name == table.name && it.generated.iter().any(|name| name == column))
}

/// Whether the index has no generated columns, so that all its values are published.
fn is_stored(table: &TableFacts, key: &UniqueKey) -> bool {
    !table.columns.iter().any(|column| column.generated && key.columns.contains(&column.name))
}

/// Returns the columns of the record key.
pub(super) fn key(table: &TableFacts) -> &[String] {
    let keys = || table.unique_keys.iter().filter(|key| is_stored(table, key));
    let key = keys()
        .find(|key| key.primary)
        .or_else(|| keys().find(|key| key.replica_identity))
        .or_else(|| keys().filter(|key| key.not_null).min_by_key(|key| &key.name));
    key.map_or(&[][..], |key| &key.columns)
}

/// Returns the columns that `format` puts into the record key in place of [`key`].
pub(super) fn debezium_key(
    spec: &PostgresTask,
    table: &TableFacts,
) -> Result<Vec<String>, MatchError> {
    let options = &spec.format.debezium;
    let chosen =
        try_filter(&table.columns, |it| table.name.has_match(&it.name, &options.key_columns))?;
    Ok(match chosen.is_empty() && options.debezium_version.is_some() {
        true => table.debezium_key().to_vec(),
        false => chosen.into_iter().map(|column| column.name.clone()).collect(),
    })
}

/// Returns the key and partitioning columns that a DELETE does not include.
fn hidden_columns<'a>(
    spec: &PostgresTask,
    table: &'a TableFacts,
    rule: Option<&'a ObjectRule>,
) -> Vec<&'a str> {
    let identity = match table.identity {
        ReplicaIdentity::Default => table.unique_keys.iter().find(|key| key.primary),
        ReplicaIdentity::Index => table.unique_keys.iter().find(|key| key.replica_identity),
        _ => return Vec::new(),
    };
    let key = key(table);
    let partition_by = rule.map_or(&[][..], |rule| &rule.partition_by);
    // `column_types` reports missing columns.
    let exists = |name: &&String| table.columns.iter().any(|column| column.name == **name);
    let mut deciding = Vec::new();
    if spec.partition == PartitionPolicy::ByPrimaryKey {
        deciding.extend(partition_by.iter().filter(exists));
        deciding.extend(if partition_by.is_empty() { key } else { &[] });
    }
    if spec.format.key == RecordKey::Json {
        deciding.extend(key);
    }
    let in_identity = |name: &String| identity.is_some_and(|key| key.columns.contains(name));
    let mut hidden: Vec<_> =
        deciding.into_iter().filter(|name| !in_identity(name)).map(String::as_str).collect();
    hidden.sort_unstable();
    hidden.dedup();
    hidden
}

/// The statement that gives a table the narrowest replica identity it can have on a server of this version.
#[must_use]
pub fn replica_identity_remedy(table: &TableFacts, version_num: u32) -> String {
    // No existing key is usable, so the user has to choose columns that are not generated.
    narrowest(table, version_num).1.unwrap_or_else(|| {
        format!(
            "ALTER TABLE {} ADD CONSTRAINT KEY_NAME UNIQUE (NOT_NULL_COLUMNS), REPLICA IDENTITY \
             USING INDEX KEY_NAME;",
            qualified(&table.name)
        )
    })
}

/// Returns the table with its narrowest usable replica identity, and the statement that sets it.
/// There is none if every identity would include a generated column.
fn narrowest(original: &TableFacts, version_num: u32) -> (TableFacts, Option<String>) {
    let mut table = original.clone();
    table.unique_keys.retain(|key| is_stored(original, key));
    table.unique_keys.iter_mut().for_each(|key| key.replica_identity = false);
    let primary = table.unique_keys.iter().any(|key| key.primary);
    let full = version_num < 180_000 || !table.columns.iter().any(|column| column.generated);
    let keys = table.unique_keys.iter_mut().filter(|key| key.not_null);
    let (identity, how) = match keys.min_by(|a, b| a.name.cmp(&b.name)) {
        None if !primary && !full => return (table, None),
        _ if primary => (ReplicaIdentity::Default, "DEFAULT".to_owned()),
        Some(key) => {
            key.replica_identity = true;
            (ReplicaIdentity::Index, format!("USING INDEX {}", identifier(&key.name)))
        }
        None => (ReplicaIdentity::Full, "FULL".to_owned()),
    };
    table.identity = identity;
    let statement = format!("ALTER TABLE {} REPLICA IDENTITY {how};", qualified(&table.name));
    (table, Some(statement))
}

/// Rejects temporary, unlogged and foreign tables, whose changes are not in the WAL.
pub(super) fn logged(input: &SourceInput<'_>, observed: &SourcePrecheck) -> Finding {
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    for (table, _) in present(input, observed) {
        let name = qualified(&table.name);
        let (kind, remedy) = match (table.kind, table.persistence) {
            (RelationKind::Foreign, _) => ("foreign", format!("remove {name} from objects").into()),
            (_, 'u') => (
                "unlogged",
                Remedy::run("make the table logged", format!("ALTER TABLE {name} SET LOGGED;")),
            ),
            (_, 't') => ("temporary", format!("remove {name} from objects").into()),
            _ => continue,
        };
        problems.push(format!("{name} is {kind}"));
        remedies.push(remedy);
    }
    if problems.is_empty() {
        return Finding::pass("every table is logged");
    }
    Finding::fail(
        lines(&problems),
        "changes to these tables are not written to the WAL",
        combined(&remedies),
    )
}
