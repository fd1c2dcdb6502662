//! Keeps the tables out of a listing that DDL has put under a less restrictive name.

use tidewire_cdc::stream::catalog::{RestrictionReview, has_restrictions};
use tidewire_cdc::stream::snapshot::UnpublishedTable;
use tidewire_postgres::{Sql, catalog};
use tidewire_shared::{Fault, TablePositions};

use super::{Listing, Selection};

impl Selection {
    /// Compares the tables with the restrictions that the task has `stored`, and takes those that
    /// have to wait out of `listing`.
    pub(crate) async fn review_restrictions(
        &self,
        sql: &Sql,
        stored: &TablePositions,
        listing: &mut Listing,
    ) -> Result<(), Fault> {
        if !has_restrictions(&self.task.objects) && stored.restricted.is_empty() {
            return Ok(());
        }

        let all = catalog::list_with_unlogged(sql).await?;
        let review = RestrictionReview::new(&self.rules, stored, &all, &listing.tables)?;
        let reviewed = review.finish(&catalog::column_names(sql, &review.moved_tables()).await?);

        listing.tables.retain(|table| {
            !reviewed.holds_back(table)
                || self.rules.iter().any(|rule| rule.tables.contains(&table.name))
        });
        listing.restrictions = reviewed;
        Ok(())
    }
}

impl Listing {
    /// Returns the tables that wait because the document restricts a former name.
    pub(crate) fn restricted_tables(&self) -> Vec<UnpublishedTable> {
        let waiting = self.restrictions.waiting.iter();
        waiting
            .map(|(oid, (name, fault))| UnpublishedTable {
                oid: *oid,
                name: name.clone(),
                fault: fault.clone(),
            })
            .collect()
    }
}
