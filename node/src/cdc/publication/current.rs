//! Reads the state of a managed publication that is needed to align it with its plan.

use tidewire_cdc::replication::publish::{
    self, InheritedTables, PublicationComment, PublicationDiff, PublicationPlan,
};
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, inheritance, publication};
use tidewire_shared::{Fault, Lsn, TableOid};

use super::missing_oids;

/// A managed publication as it exists on the server.
pub(super) struct CurrentPublication<'a> {
    facts: &'a PublicationFacts,
    comment: Option<PublicationComment>,
    /// The OIDs of tables that the publication once contained and that no longer exist.
    dropped: Vec<TableOid>,
    pub(super) inherited: InheritedTables,
}

impl<'a> CurrentPublication<'a> {
    /// Reads the publication's state. Returns `None` if the publication does not exist.
    pub(super) async fn read(
        sql: &mut Sql,
        facts: Option<&'a PublicationFacts>,
        plan: &PublicationPlan,
    ) -> Result<Option<Self>, Fault> {
        let Some(facts) = facts else { return Ok(None) };
        let comment = publication::note(sql, &facts.name).await?;
        let dropped =
            missing_oids(sql, &publish::missing_table_oids(plan, comment.as_ref())).await?;
        let own = comment.as_ref().map(PublicationComment::transactions).unwrap_or_default();
        let candidates = inheritance::published_with_parent(sql, facts.oid, &own).await?;
        let inherited = InheritedTables::find(facts, comment.as_ref(), candidates);
        Ok(Some(Self { facts, comment, dropped, inherited }))
    }

    /// Returns the changes that make the publication match `plan`.
    pub(super) fn align(
        &self,
        plan: &PublicationPlan,
        position: Option<Lsn>,
    ) -> Result<PublicationDiff, Fault> {
        let comment = self.comment.as_ref();
        let alignment = publish::align(plan, self.facts, comment, &self.dropped, position)?;
        Ok(self.inherited.repair(alignment, plan))
    }
}
