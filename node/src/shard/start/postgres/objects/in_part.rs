//! Tables that a publication has in part only, because somebody wants it so.

use tidewire_node_core::facts::{PublicationFacts, PublishedTable};
use tidewire_node_core::reconnect::ExpectedPublication;
use tidewire_postgres::{Sql, publication};
use tidewire_shared::{Fault, FaultKind};

use super::SourceObjects;

impl SourceObjects {
    /// The fault of a stream that lacks something of one of these tables, because somebody has the managed
    /// publications leave out rows or columns; nobody can tell that from the stream. It begins anew: a start says
    /// where the task stands, and how it goes on.
    pub(crate) async fn narrowed_by_others(
        &self,
        sql: &Sql,
        tables: &[u32],
    ) -> Result<Option<Fault>, Fault> {
        if !self.managed {
            return Ok(None);
        }
        let narrowed = publication::narrowed(sql, &self.names(), tables).await?;
        let mut unplanned = narrowed.into_iter().filter(|(name, table)| {
            let mut of_name = self.publications.iter().filter(|it| it.name == *name);
            of_name.any(|it| it.plan.narrowed_in(std::slice::from_ref(table)).is_some())
        });
        Ok(unplanned.next().map(|(_, table)| {
            let what = "is published in part only: somebody has changed the publication";
            Fault::new(FaultKind::SourceBusy, format!("table {}", table.name), what)
                .remedy("nothing to do: the task looks at it again")
        }))
    }

    /// A fault that somebody's change of a publication led to, with what that leaves out from now on.
    pub(super) fn with_what_is_left_out(
        &self,
        fault: Fault,
        now: Option<&PublicationFacts>,
    ) -> Fault {
        let expected =
            self.expected().into_iter().find(|it| now.is_some_and(|now| now.name == it.name));
        if let Some(Err(lack)) =
            expected.map(|it| ExpectedPublication { seen: now, ..it }.judge_operations())
        {
            let remedy = format!(
                "it {}, so the gap grows: first {} the next start names the whole gap. So far {}",
                lack.message, lack.remedy, fault.remedy
            );
            return fault.remedy(remedy);
        }
        let tables = now.filter(|_| !self.managed).map_or(&[][..], |now| &now.tables);
        let in_part = |it: &&PublishedTable| it.columns.is_some() || it.row_filter.is_some();
        let ours = tables.iter().filter(|it| self.tables.rule(&it.name).is_some());
        let names: Vec<_> = ours.filter(in_part).map(|it| it.name.to_string()).collect();
        if names.is_empty() {
            return fault;
        }
        let remedy = format!(
            "the publication has only some rows or columns of {}, also from now on: widen it first if all is to \
             go out. {}",
            names.join(", "),
            fault.remedy
        );
        fault.remedy(remedy)
    }
}
