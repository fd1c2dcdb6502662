//! Follows each table by OID, and lists the rows and values that the document has always hidden.
//!
//! A table keeps the restrictions under which the task has certainly seen it, whatever its name
//! becomes. It loses them only by taking the name of a table that the task may have delivered.
//! A table `_NAME_new` begins with the restrictions of `NAME`, and a column `NAME_new` is hidden
//! with `NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use postgres::Client;
use serde_json::Value;

use super::settings::{Settings, TableChoice};
use crate::items;

/// Matches the values that the history puts into the columns `card` and `secret`.
const MARKER: &str = "(?:card|secret)-(?:of|in)-[a-z0-9_]+";

/// What a table must not deliver.
#[derive(Clone, Debug, Default)]
struct Restriction {
    is_excluded: bool,
    filters: BTreeSet<String>,
    /// The present names of the hidden columns.
    columns: BTreeSet<String>,
}

impl Restriction {
    fn add(&mut self, other: &Self) {
        self.is_excluded |= other.is_excluded;
        self.filters.extend(other.filters.iter().cloned());
        self.columns.extend(other.columns.iter().cloned());
    }

    fn covers(&self, other: &Self) -> bool {
        (self.is_excluded || !other.is_excluded)
            && self.filters.is_superset(&other.filters)
            && self.columns.is_superset(&other.columns)
    }
}

/// The restrictions that a table keeps under any name.
#[derive(Debug, Default)]
struct KeptRestriction {
    is_excluded: bool,
    filters: BTreeSet<String>,
    column_numbers: BTreeSet<i16>,
}

/// A table, partitioned table or partition, as the catalog has it now.
#[derive(Clone, Debug)]
struct Relation {
    oid: u32,
    /// With its schema. No name of a history needs quotes.
    name: String,
    /// The OID and name of the table whose partition it is.
    root: Option<(u32, String)>,
    is_partitioned: bool,
    /// The columns that can hold a [`MARKER`], by number.
    columns: BTreeMap<i16, String>,
}

#[derive(Debug)]
struct FollowedTable {
    relation: Relation,
    /// When it got its present name and root.
    placed_at: Instant,
    kept: KeptRestriction,
    /// What it keeps, and what the document says about its present name.
    restriction: Restriction,
    /// Whether an entry selects its present name.
    has_entry: bool,
    was_excluded: bool,
    /// Whether it was created as the copy of another table.
    is_copy: bool,
    /// Whether it took a name under which the task had reported a streaming table.
    is_replacement: bool,
    visible_ids: BTreeSet<String>,
}

/// The tables of one database.
#[derive(Debug, Default)]
pub(super) struct Restrictions {
    tables: BTreeMap<u32, FollowedTable>,
    /// The names under which the task may have delivered a table.
    deliverable_names: BTreeSet<String>,
    /// The names under which it certainly has.
    streamed_names: BTreeSet<String>,
}

/// Whether each row and value has ever been in a place where a task could deliver it.
#[derive(Debug, Default)]
pub(super) struct Visibility {
    ids: BTreeMap<String, bool>,
    /// A value is given as text, and in each form in which a format writes its bytes.
    values: BTreeMap<Vec<String>, bool>,
}

impl Visibility {
    pub(super) fn hides_row(&self, id: &str) -> bool {
        self.ids.get(id) == Some(&false)
    }

    pub(super) fn hidden_values(&self) -> impl Iterator<Item = &String> {
        self.values.iter().filter(|(_, is_visible)| !**is_visible).flat_map(|(forms, _)| forms)
    }
}

impl Restrictions {
    /// Follows the tables to their present names, and adds their rows and values to `visibility`.
    pub(super) fn observe(
        &mut self,
        client: &mut Client,
        settings: &Settings,
        visibility: &mut Visibility,
    ) -> Result<()> {
        let relations = relations(client)?;
        self.tables.retain(|oid, _| relations.iter().any(|relation| relation.oid == *oid));
        let oids: Vec<_> = relations.iter().map(|relation| relation.oid).collect();
        for relation in relations {
            self.follow(relation);
        }
        for oid in oids {
            self.restrict(oid, settings);
        }
        for table in self.tables.values_mut().filter(|table| !table.relation.is_partitioned) {
            table.read_rows(client, visibility)?;
            table.read_values(client, visibility)?;
        }
        Ok(())
    }

    fn follow(&mut self, relation: Relation) {
        let oid = relation.oid;
        let original = self.original_of(&relation.name).map(|table| table.restriction.clone());
        let table = self.tables.entry(oid).or_insert_with(|| {
            let mut table = FollowedTable::new(relation.clone());
            if let Some(restriction) = original {
                table.is_copy = true;
                table.keep(&restriction);
            }
            table
        });
        let is_renamed = table.relation.name != relation.name;
        if is_renamed || table.relation.root != relation.root {
            table.placed_at = Instant::now();
        }
        if is_renamed {
            table.is_replacement = self.streamed_names.contains(&relation.name);
        }
        let is_released = is_renamed && self.deliverable_names.contains(&relation.name);
        table.relation = relation;

        if is_released {
            for (member, table) in &mut self.tables {
                if *member == oid
                    || table.relation.root.as_ref().is_some_and(|(root, _)| *root == oid)
                {
                    table.kept = KeptRestriction::default();
                }
            }
        }
    }

    fn original_of(&self, name: &str) -> Option<&FollowedTable> {
        let (schema, table) = name.split_once("._")?;
        self.named(&format!("{schema}.{}", table.strip_suffix("_new")?))
    }

    /// Determines a table's restriction. That of its root must be up to date.
    fn restrict(&mut self, oid: u32, settings: &Settings) {
        let root = self.tables[&oid].relation.root.as_ref();
        let root = root.and_then(|(root, _)| self.tables.get(root)).filter(|root| root.has_entry);
        let of_root = root.map(|root| root.restriction.clone());
        let Some(table) = self.tables.get_mut(&oid) else { return };
        // An edit of the document has lifted the other filters.
        table.kept.filters.retain(|filter| settings.has_filter(filter));

        let Relation { name, root, columns, .. } = &table.relation;
        let choice = settings.choose(name, root.as_ref().map(|(_, name)| name.as_str()));
        let by_name = match &choice {
            TableChoice::Unselected => Restriction::default(),
            TableChoice::Excluded => Restriction { is_excluded: true, ..Restriction::default() },
            TableChoice::Entry { filter, hidden_columns } => Restriction {
                is_excluded: false,
                filters: filter.iter().cloned().collect(),
                columns: hidden_columns.clone(),
            },
        };
        let kept_columns =
            table.kept.column_numbers.iter().filter_map(|number| columns.get(number));
        let mut restriction = Restriction {
            // Each of these schemas had an excluded name when the task started.
            is_excluded: table.kept.is_excluded || name.starts_with("team_"),
            filters: table.kept.filters.clone(),
            columns: kept_columns.cloned().collect(),
        };
        table.has_entry = matches!(choice, TableChoice::Entry { .. });
        if table.has_entry && by_name.covers(&restriction) {
            self.deliverable_names.insert(name.clone());
        }
        restriction.add(&by_name);

        match of_root {
            Some(root) if root.is_excluded => {
                restriction.is_excluded |= settings.excludes_partitions_with_root();
            }
            Some(root) if !settings.selects_leaves() => restriction = root,
            _ => {}
        }
        table.was_excluded |= restriction.is_excluded;
        table.restriction = restriction;
    }

    /// Lets the tables keep their restrictions, if the running task of `status` has had `time` to
    /// see them.
    pub(super) fn confirm(&mut self, status: &Value, time: Duration) {
        for table in self.tables.values_mut().filter(|table| table.placed_at.elapsed() >= time) {
            table.keep(&table.restriction.clone());
        }
        let streaming = items(&status["tables"])
            .filter(|table| table["state"] == "streaming" && table["error"].is_null());
        self.streamed_names
            .extend(streaming.filter_map(|table| table["name"].as_str()).map(str::to_owned));
    }

    /// Whether a table is excluded under its present name or an earlier one.
    pub(super) fn is_excluded(&self, oid: u32) -> bool {
        self.tables.get(&oid).is_some_and(|table| table.restriction.is_excluded)
    }

    /// Whether the task may have seen a table while it was excluded, and is then right to leave it
    /// out.
    pub(super) fn may_be_excluded(&self, name: &str) -> bool {
        self.named(name).is_some_and(|table| table.was_excluded && !table.is_replacement)
    }

    /// Returns the rows to deliver, if a formerly excluded table or a copy has taken this name from
    /// a delivered table.
    pub(super) fn rows_of_replacement(&self, name: &str) -> Option<&BTreeSet<String>> {
        let table = self.named(name).filter(|table| table.is_replacement)?;
        (table.was_excluded || table.is_copy).then_some(&table.visible_ids)
    }

    fn named(&self, name: &str) -> Option<&FollowedTable> {
        self.tables.values().find(|table| table.relation.name == name)
    }
}

impl FollowedTable {
    fn new(relation: Relation) -> Self {
        Self {
            relation,
            placed_at: Instant::now(),
            kept: KeptRestriction::default(),
            restriction: Restriction::default(),
            has_entry: false,
            was_excluded: false,
            is_copy: false,
            is_replacement: false,
            visible_ids: BTreeSet::new(),
        }
    }

    fn keep(&mut self, restriction: &Restriction) {
        let Restriction { is_excluded, filters, columns } = restriction;
        let hidden = self.relation.columns.iter().filter(|(_, name)| columns.contains(*name));
        self.kept = KeptRestriction {
            is_excluded: *is_excluded,
            filters: filters.clone(),
            column_numbers: hidden.map(|(number, _)| *number).collect(),
        };
    }

    fn read_rows(&mut self, client: &mut Client, visibility: &mut Visibility) -> Result<()> {
        let Restriction { is_excluded, filters, .. } = &self.restriction;
        let conditions: Vec<_> = filters.iter().map(|filter| format!(" AND ({filter})")).collect();
        let query = format!(
            "SELECT id::text, NOT {is_excluded}{} FROM (SELECT id::int FROM {}) ids",
            conditions.concat(),
            self.relation.name
        );
        self.visible_ids.clear();
        for row in client.query(&query, &[])? {
            let (id, is_visible): (String, bool) = (row.get(0), row.get(1));
            if is_visible {
                self.visible_ids.insert(id.clone());
            }
            *visibility.ids.entry(id).or_default() |= is_visible;
        }
        Ok(())
    }

    fn read_values(&self, client: &mut Client, visibility: &mut Visibility) -> Result<()> {
        let Relation { name, columns, .. } = &self.relation;
        let fields =
            columns.values().map(|column| format!("('{column}', left({column}::text, 60))"));
        let query = format!(
            "SELECT field, ARRAY[marker, encode(bytes, 'hex'), upper(encode(bytes, 'hex')),
                                 rtrim(encode(bytes, 'base64'), '=')]
             FROM (SELECT DISTINCT field, substring(content FROM '{MARKER}') AS marker
                   FROM {name}, LATERAL (VALUES {}) fields (field, content)) markers,
               convert_to(marker, 'UTF8') bytes
             WHERE marker IS NOT NULL",
            fields.collect::<Vec<_>>().join(", ")
        );
        for row in client.query(&query, &[])? {
            let column: &str = row.get(0);
            let original = column.strip_suffix("_new").unwrap_or(column);
            let is_hidden =
                self.restriction.is_excluded || self.restriction.columns.contains(original);
            *visibility.values.entry(row.get(1)).or_default() |= !is_hidden;
        }
        Ok(())
    }
}

/// Lists the tables that a history changes, each root before its partitions.
fn relations(client: &mut Client) -> Result<Vec<Relation>> {
    let query = "SELECT c.oid, c.relnamespace::regnamespace || '.' || c.relname,
           root.oid, root.relnamespace::regnamespace || '.' || root.relname, c.relkind = 'p',
           array_agg(attnum ORDER BY attnum), array_agg(attname::text ORDER BY attnum)
         FROM pg_class c
         JOIN pg_attribute ON attrelid = c.oid
           AND atttypid = ANY ('{text, text[], jsonb, bytea}'::regtype[]::oid[])
         LEFT JOIN pg_inherits ON inhrelid = c.oid
         LEFT JOIN pg_class root ON root.oid = inhparent
         WHERE c.relnamespace::regnamespace::text ~ '^(public|vault|parked|team_.*)$' AND c.relkind IN ('r', 'p')
         GROUP BY 1, 2, 3, 4, 5 ORDER BY 3 NULLS FIRST";
    let rows = client.query(query, &[])?;
    let relations = rows.iter().map(|row| Relation {
        oid: row.get(0),
        name: row.get(1),
        root: row.get::<_, Option<u32>>(2).zip(row.get::<_, Option<String>>(3)),
        is_partitioned: row.get(4),
        columns: row.get::<_, Vec<i16>>(5).into_iter().zip(row.get::<_, Vec<String>>(6)).collect(),
    });
    Ok(relations.collect())
}
