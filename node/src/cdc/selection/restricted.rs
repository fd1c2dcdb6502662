//! Keeps the tables out of a listing that DDL has put under a less restrictive name, and the
//! copies of restricted tables.

use tidewire_cdc::catalog::{RestrictionReview, has_restrictions};
use tidewire_cdc::plan::TableListing;
use tidewire_postgres::{Sql, catalog};
use tidewire_shared::documents::spec::ObjectRule;
use tidewire_shared::{Fault, TablePositions};

use super::TableSelection;

impl TableSelection {
    /// Compares the tables with the restrictions that the task has `stored`, and takes those that
    /// have to wait out of `listing`.
    pub(crate) async fn review_restrictions(
        &self,
        sql: &Sql,
        stored: &TablePositions,
        listing: &mut TableListing,
    ) -> Result<(), Fault> {
        let has_stored_names =
            !stored.restricted.is_empty() || !stored.restricted_schemas.is_empty();
        if !has_restrictions(&self.task.objects) && !has_stored_names {
            return Ok(());
        }

        let all = catalog::list_with_unlogged(sql).await?;
        let schemas = catalog::schemas(sql).await?;
        let mut review =
            RestrictionReview::new(&self.rules, stored, &all, &listing.tables, &schemas)?;
        // A managed publication lacks the tables that the task has not seen, so the stream cannot
        // show their former names.
        if self.is_managed()
            && let Some(publication) = self.publications.first()
        {
            review = review.with_unseen_names(catalog::unseen_names(sql, publication).await?);
        }
        let columns = catalog::column_names(sql, &review.tables_to_describe()).await?;
        let reviewed = review.finish(&columns);

        listing.tables.retain(|table| {
            !reviewed.holds_back(table) || ObjectRule::is_listed(&self.rules, &table.name)
        });
        listing.restrictions = reviewed;
        Ok(())
    }
}
