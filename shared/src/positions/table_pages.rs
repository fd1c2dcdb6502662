//! Divides the lists of a [`PgPosition`] that grow with the number of tables into pages, so that a
//! commit can store only the pages that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{PgPosition, PublicationMark, TablePositions};

/// The number of consecutive OIDs in a page. A table takes several OIDs.
const OIDS_PER_PAGE: u32 = 1_024;

/// The entries of a position's lists whose OIDs lie in one range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TablePage {
    /// The publications that have catalog rows in the range, with those rows.
    pub publications: Vec<PublicationMark>,
    /// Has only `known`, `joining`, `incomplete`, `pending` and `topic_origins`.
    pub tables: TablePositions,
}

impl TablePage {
    /// Returns this page's rows of the publication with this OID. Adds an empty entry if the page
    /// has none.
    fn publication(&mut self, oid: u32) -> &mut PublicationMark {
        let index =
            self.publications.iter().position(|mark| mark.oid == oid).unwrap_or_else(|| {
                self.publications.push(PublicationMark { oid, ..PublicationMark::default() });
                self.publications.len() - 1
            });
        &mut self.publications[index]
    }
}

/// Pages by their numbers.
#[derive(Default)]
struct TablePages(BTreeMap<u32, TablePage>);

impl TablePages {
    /// Returns the page whose range has `oid`, creating it if necessary.
    fn page_of(&mut self, oid: u32) -> &mut TablePage {
        self.0.entry(oid / OIDS_PER_PAGE).or_default()
    }

    fn add_publication(&mut self, mark: &PublicationMark) {
        for (&oid, row) in &mark.tables {
            self.page_of(oid).publication(mark.oid).tables.insert(oid, *row);
        }
        for (&oid, row) in &mark.schemas {
            self.page_of(oid).publication(mark.oid).schemas.insert(oid, *row);
        }
        for (&oid, row) in &mark.places {
            self.page_of(oid).publication(mark.oid).places.insert(oid, *row);
        }
    }

    fn add_tables(&mut self, tables: &TablePositions) {
        for (&table, destination) in tables.known.iter() {
            Arc::make_mut(&mut self.page_of(table.0).tables.known).insert(table, *destination);
        }
        for (&table, lsn) in &tables.joining {
            self.page_of(table.0).tables.joining.insert(table, *lsn);
        }
        for &table in &tables.incomplete {
            self.page_of(table.0).tables.incomplete.insert(table);
        }
        for &table in &tables.pending {
            self.page_of(table.0).tables.pending.insert(table);
        }
    }
}

impl PgPosition {
    /// Returns the position without its pages and its topic origins.
    #[must_use]
    pub fn without_pages(&self) -> Self {
        let publications = self.publications.iter().map(|mark| PublicationMark {
            oid: mark.oid,
            xmin: mark.xmin,
            ..PublicationMark::default()
        });
        let tables = self.tables.as_deref().map(|tables| TablePositions {
            known: Arc::default(),
            joining: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            pending: BTreeSet::new(),
            topic_origins: Arc::default(),
            scans: tables.scans.clone(),
            catalog: Arc::clone(&tables.catalog),
            restricted: Arc::clone(&tables.restricted),
            restricted_schemas: Arc::clone(&tables.restricted_schemas),
            departed: tables.departed.clone(),
            departed_offsets: tables.departed_offsets.clone(),
            streamed_events: tables.streamed_events.clone(),
            partial_rows: tables.partial_rows.clone(),
            former_tables: tables.former_tables.clone(),
            former_columns: tables.former_columns.clone(),
            ..*tables
        });
        Self {
            publications: Arc::new(publications.collect()),
            tables: tables.map(Arc::new),
            ..self.clone()
        }
    }

    /// Returns the pages that have entries, by their numbers. They have no topic origins, which
    /// have no OID.
    #[must_use]
    pub fn pages(&self) -> BTreeMap<u32, TablePage> {
        let mut pages = TablePages::default();
        for mark in self.publications.iter() {
            pages.add_publication(mark);
        }
        if let Some(tables) = &self.tables {
            pages.add_tables(tables);
        }
        pages.0
    }

    /// Whether [`Self::pages`] returns the same for both positions.
    #[must_use]
    pub fn has_pages_of(&self, other: &Self) -> bool {
        let has_same_tables = match (&self.tables, &other.tables) {
            (Some(own), Some(other)) => {
                Arc::ptr_eq(own, other)
                    || (own.known == other.known
                        && own.joining == other.joining
                        && own.incomplete == other.incomplete
                        && own.pending == other.pending)
            }
            (own, other) => own.is_none() && other.is_none(),
        };
        has_same_tables && self.publications == other.publications
    }

    /// Adds the entries of a page to a result of [`Self::without_pages`].
    pub fn add_page(&mut self, page: TablePage) {
        for rows in page.publications {
            let marks = Arc::make_mut(&mut self.publications);
            if let Some(mark) = marks.iter_mut().find(|mark| mark.oid == rows.oid) {
                mark.tables.extend(rows.tables);
                mark.schemas.extend(rows.schemas);
                mark.places.extend(rows.places);
            }
        }
        if let Some(tables) = self.tables.as_mut().map(Arc::make_mut) {
            let TablePositions { known, joining, incomplete, pending, topic_origins, .. } =
                page.tables;
            Arc::make_mut(&mut tables.known).extend(Arc::unwrap_or_clone(known));
            tables.joining.extend(joining);
            tables.incomplete.extend(incomplete);
            tables.pending.extend(pending);
            Arc::make_mut(&mut tables.topic_origins).extend(Arc::unwrap_or_clone(topic_origins));
        }
    }
}
