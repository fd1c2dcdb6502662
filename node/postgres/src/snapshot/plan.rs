//! Derives from the definition of a table how it is scanned.

use std::sync::Arc;

use tidewire_cdc::snapshot::{TableShape, scan_key};
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_cdc::values::facts::{TableFacts, UniqueKey, record_key};
use tidewire_cdc::values::hash::name_hash;
use tidewire_shared::{Fault, FaultKind, RowKey, ScanRange, TableOid};

use super::definition::{PublishedDefinition, RelationVersion};
use super::key_range::{KeyColumn, KeyOperators, KeyRange};
use crate::row::RowAccess;
use crate::{Sql, hypertables, partitions, quote};

/// For each column of index `$2` on table `$1`: its name, whether it is descending, whether NULLs
/// come first, its collation, the operators `<`, `<=`, `=`, `>=`, `>`, the collation's OID, and
/// whether queries need an explicit `COLLATE`. They need one if the table's column has a different
/// collation from the index, or its type is a domain.
const INDEX_COLUMNS: &str = "SELECT a.attname::text, k.flags & 1 <> 0, k.flags & 2 <> 0, \
       (SELECT format('%I.%I', n.nspname, c.collname) FROM pg_collation c \
          JOIN pg_namespace n ON n.oid = c.collnamespace \
        WHERE c.oid = k.coll), \
       ARRAY(SELECT format('OPERATOR(%I.%s)', n.nspname, o.oprname) FROM pg_amop m \
          JOIN pg_operator o ON o.oid = m.amopopr JOIN pg_namespace n ON n.oid = o.oprnamespace \
        WHERE m.amopfamily = p.opcfamily AND m.amoplefttype = p.opcintype \
          AND m.amoprighttype = p.opcintype ORDER BY m.amopstrategy), \
       k.coll, k.coll <> a.attcollation OR y.typtype = 'd' \
     FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid \
       CROSS JOIN LATERAL unnest(i.indkey::int2[], i.indoption::int2[], i.indcollation::oid[], \
         i.indclass::oid[]) WITH ORDINALITY AS k(attnum, flags, coll, opclass, place) \
       JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.attnum AND k.attnum > 0 \
       JOIN pg_type y ON y.oid = a.atttypid JOIN pg_opclass p ON p.oid = k.opclass \
     WHERE i.indrelid = $1 AND x.relname = $2::text::name ORDER BY k.place";

/// The OIDs for no collation, `C` and `POSIX`.
const BYTE_ORDER_COLLATIONS: [u32; 3] = [0, 950, 951];

/// The order in which a table is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScanOrder {
    /// The order of the [`scan_key`] if there is one, so that no row can move past the cursor.
    #[default]
    Key,
    /// The order of the heap, which relies on no index. If the role may not read the heap's pages,
    /// the scan follows the key after checking its index.
    Heap,
    /// No order: rows are looked up by the record key.
    Lookup,
}

/// What to read of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadScope {
    pub(super) table: TableOid,
    /// The lowest partition OID to read, for a partitioned table that is not read by key.
    pub(super) from_relation: TableOid,
    pub(super) order: ScanOrder,
    /// The rule that says which columns are needed. Without a rule, every published column is
    /// needed.
    pub(super) rule: Option<TableRule>,
    /// The row size above which oversized values are left out.
    pub(super) row_limit: usize,
}

impl ReadScope {
    pub(super) fn needs_column(&self, name: &str) -> bool {
        self.rule.as_ref().is_none_or(|rule| rule.needs_column(name))
    }
}

/// How to read one relation of a table.
#[derive(Debug)]
pub(super) struct ScanPlan {
    pub(super) shape: Arc<TableShape>,
    /// The table or, if it is partitioned and has no key, one of its partitions.
    pub(super) relation: TableOid,
    /// The partition to read after this one.
    pub(super) next_relation: Option<TableOid>,
    /// The relation as `LOCK TABLE` names it.
    pub(super) target: String,
    /// The `FROM` clause, and a `WHERE` clause to which conditions can be appended.
    pub(super) source: String,
    /// The publication's row filter.
    pub(super) row_filter: Option<String>,
    /// The select list.
    pub(super) columns: String,
    /// See [`ReadScope::row_limit`].
    pub(super) row_limit: usize,
    /// The scan's key, or nothing for `ctid` order.
    pub(super) key: Vec<KeyColumn>,
    /// The names of the key columns, and their indexes in the select list.
    pub(super) key_names: Vec<String>,
    pub(super) key_indexes: Vec<usize>,
    /// A hash of everything that the meaning of a cursor depends on.
    pub(super) order: u32,
    /// See [`ScanRange::file_of`].
    pub(super) file_of: TableOid,
    pub(super) file: u32,
    /// The name of the key's index, if it must be checked against the heap.
    pub(super) checked_index: Option<String>,
    /// An SQL expression that is true while this plan is valid.
    pub(super) is_current: String,
}

impl ScanPlan {
    /// Returns the builder of the queries in key order.
    pub(super) fn by_key(&self, raw_text: bool) -> KeyRange<'_> {
        KeyRange { key: &self.key, source: &self.source, raw_text }
    }

    /// Returns the range of a new scan that ends at `upper`.
    pub(super) fn range(&self, upper: Option<RowKey>) -> ScanRange {
        let Self { relation, order, file_of, file, .. } = *self;
        ScanRange { relation, order, file_of, file, key: self.key_names.clone(), upper }
    }

    /// Returns whether a scan of `range` can continue with this plan. That needs the same relation
    /// and order and, if both record the file of the same relation, the same file.
    pub(super) fn continues(&self, range: &ScanRange) -> bool {
        (range.relation, range.order) == (self.relation, self.order)
            && (range.file_of != self.file_of || range.file == self.file)
    }

    /// Plans a scan, or returns `None` if the table does not exist. `raw_text` is whether values
    /// arrive in the server's encoding.
    pub(super) async fn read(
        sql: &mut Sql,
        scope: &ReadScope,
        publications: &[String],
        raw_text: bool,
    ) -> Result<Option<Self>, Fault> {
        let mut found = PublishedDefinition::read(sql, &[scope.table], publications).await?;
        let Some(definition) = found.remove(&scope.table) else { return Ok(None) };
        Self::new(sql, &definition, scope, raw_text).await.map(Some)
    }

    /// Like [`Self::read`], with a definition that was read earlier.
    pub(super) async fn new(
        sql: &Sql,
        definition: &PublishedDefinition,
        scope: &ReadScope,
        raw_text: bool,
    ) -> Result<Self, Fault> {
        let table = scope.table;
        let root = &definition.version;
        let facts = &definition.shape.facts;
        let position = |name: &str| definition.position(name);
        // A column that the task does not need and may not read is selected as NULL.
        let is_read = |name: &str| facts.may_read(name) || scope.needs_column(name);
        let has_values = |name: &str| position(name).is_some() && is_read(name);

        // Without an index, the scan is in `ctid` order.
        let index = match scope.order {
            ScanOrder::Heap if may_read_heap(sql, facts).await? => None,
            ScanOrder::Key | ScanOrder::Heap => scan_key(facts, has_values),
            ScanOrder::Lookup => record_key(&facts.unique_keys)
                .filter(|key| key.columns.iter().all(|name| has_values(name))),
        };
        let key_names = index.map(|index| index.columns.clone()).unwrap_or_default();
        let key_indexes: Vec<_> = key_names.iter().filter_map(|name| position(name)).collect();

        // A scan by key reads a partitioned table through its root, and records the file of its
        // first partition. A scan by `ctid` reads one partition after another.
        let (leaf, next_relation) = match facts.kind {
            kind if kind.has_partitions() => {
                next_partition(
                    sql,
                    table,
                    if index.is_some() { TableOid::INVALID } else { scope.from_relation },
                )
                .await?
            }
            _ => (None, None),
        };
        let stored = leaf.as_ref().unwrap_or(root);
        let version = if index.is_some() { root } else { stored };
        let file = stored.file;

        let (key, order) = match (index, scan_key(facts, has_values)) {
            (Some(index), _) => key_columns(sql, facts, index).await?,
            // Include the key's columns, so that the scan starts over if the table gets another
            // key, as it does in key order.
            (None, Some(key)) => (Vec::new(), format!("file {file} {}", key.columns.join(" "))),
            (None, None) => (Vec::new(), format!("file {file}")),
        };

        // The index is checked if it stands in for the heap, or if a locale library decides its
        // order.
        let is_checked = (scope.order == ScanOrder::Heap || key.iter().any(|column| column.is_collated))
            // Skip the index check if there are compressed rows, which have no `ctid`.
            && !hypertables::has_compressed_chunks(sql, table).await?;
        let target = match facts.kind {
            kind if kind.has_partitions() && index.is_some() => quote::table(&version.name)?,
            _ => quote::only(&version.name)?,
        };

        Ok(Self {
            relation: version.oid,
            next_relation: if index.is_none() { next_relation } else { None },
            file_of: stored.oid,
            file,
            checked_index: if is_checked { index.map(|index| index.name.clone()) } else { None },
            source: format!("FROM {target} t WHERE true"),
            row_filter: definition.row_filter.clone(),
            target,
            columns: definition.select_list(is_read, scope.row_limit)?,
            row_limit: scope.row_limit,
            key,
            key_names,
            key_indexes,
            order: name_hash(&format!("{order} {raw_text}")),
            is_current: format!(
                "{} AND coalesce(pg_relation_filenode({}::oid), 0) = {file}::oid",
                RelationVersion::are_current([root, version])?,
                stored.oid
            ),
            shape: Arc::clone(&definition.shape),
        })
    }
}

/// Whether the role may read the table and each of its partitions by `ctid`.
pub(super) async fn may_read_heap(sql: &Sql, table: &TableFacts) -> Result<bool, Fault> {
    let denied = format!(
        "SELECT FROM {} AS leaf WHERE NOT has_table_privilege(relid, 'SELECT')",
        partitions::leaves(sql.timescale, "$1::oid")
    );
    Ok(table.may_read("ctid")
        && (!table.kind.has_partitions() || sql.all(&denied, &[&table.oid.0]).await?.is_empty()))
}

/// Returns the first published partition of `table` whose OID is at least `from`, and the OID of
/// the next partition.
async fn next_partition(
    sql: &Sql,
    table: TableOid,
    from: TableOid,
) -> Result<(Option<RelationVersion>, Option<TableOid>), Fault> {
    let statement = format!(
        "SELECT c.oid FROM {} AS leaf JOIN pg_class c ON c.oid = leaf.relid \
         WHERE c.oid >= $2 AND c.relkind = 'r' AND c.relpersistence = 'p' ORDER BY 1",
        partitions::leaves(sql.timescale, "$1::oid")
    );
    let rows = sql.all(&statement, &[&table.0, &from.0]).await?;
    let mut oids = rows.iter().map(|row| row.table_oid(0));
    while let Some(oid) = oids.next().transpose()? {
        if let Some(version) = RelationVersion::read(sql, &[oid]).await?.pop() {
            return Ok((Some(version), oids.next().transpose()?));
        }
    }
    Ok((None, None))
}

/// Returns the columns of `index`, and a description of its order.
async fn key_columns(
    sql: &Sql,
    table: &TableFacts,
    index: &UniqueKey,
) -> Result<(Vec<KeyColumn>, String), Fault> {
    let changed = || {
        let message = format!("index {} changed while its definition was being read", index.name);
        Fault::new(FaultKind::SourceBusy, format!("table {}", table.name), message)
    };
    let rows = sql.all(INDEX_COLUMNS, &[&table.oid.0, &index.name]).await?;
    if rows.len() != index.columns.len() {
        return Err(changed());
    }

    let mut key = Vec::new();
    let mut order = String::new();
    for row in rows {
        let name: &str = row.value(0)?;
        let facts = table.columns.iter().find(|column| column.name == name).ok_or_else(changed)?;

        let [less, at_most, equal, at_least, greater] =
            if table.unordered_keys.contains(&index.name) {
                // This index is not a B-tree, or a column's `NOT NULL` is not validated. It is used
                // only for lookups and never for range scans, so `=` stands in for every operator.
                ["="; 5].map(str::to_owned)
            } else {
                <[String; 5]>::try_from(row.value::<Vec<String>>(4)?).map_err(|_| changed())?
            };
        let is_descending: bool = row.value(1)?;
        let operators = if is_descending {
            KeyOperators { before: greater, at_most: at_least, equal, after: less }
        } else {
            KeyOperators { before: less, at_most, equal, after: greater }
        };

        let base = &facts.base;
        let column = format!("t.{}", quote::identifier(name)?);
        let type_name =
            format!("{}.{}", quote::identifier(&base.schema)?, quote::identifier(&base.name)?);
        let mut operand = column.clone();
        if facts.type_oid != base.oid {
            operand = format!("{operand}::{type_name}");
        }
        let collate = row
            .value::<Option<&str>>(3)?
            .map(|collation| format!("COLLATE {collation}"))
            .unwrap_or_default();
        let needs_collate: bool = row.value(6)?;
        if needs_collate {
            operand = format!("({operand} {collate})");
        }

        let collation: u32 = row.value(5)?;
        order += &format!(
            "{name} {} {} {collation} {};",
            base.oid, facts.type_modifier, operators.before
        );
        let nulls_first = row.value(2)?;
        let is_collated = !BYTE_ORDER_COLLATIONS.contains(&collation);
        key.push(KeyColumn {
            column,
            operand,
            type_name,
            collate,
            operators,
            nulls_first,
            is_collated,
        });
    }
    Ok((key, order))
}
