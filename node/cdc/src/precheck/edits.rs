//! Warns if an edit of `objects` selects other rows or values than the topics already hold.

use tidewire_delivery::precheck::{PrecheckFinding, listed};
use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{Delivery, ObjectRule, OnDrift};

use super::{SourceInput, tables};
use crate::catalog::has_other_effect;
use crate::tables::objects::ListedTable;
use crate::tables::table_rules::TaskTables;
use crate::values::facts::SourcePrecheck;
use crate::values::identifier::qualified;

pub(super) fn check(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    candidates: &[ListedTable],
) -> Option<PrecheckFinding> {
    let before = input
        .before
        .filter(|before| input.started_before && before.objects != input.spec.objects)?;
    // Other items report rules that cannot be resolved.
    let resolve = |rules: &[ObjectRule]| {
        TaskTables::resolve(rules, &input.spec.source.database, candidates).ok()
    };
    let (old, new) = resolve(&before.objects).zip(resolve(&input.spec.objects))?;

    let edited = tables::present(input, facts).map(|(table, _)| table).filter(|table| {
        old.rule(&table.name)
            .zip(new.rule(&table.name))
            .is_some_and(|(old, new)| has_other_effect(old, new, table))
    });
    let edited: Vec<_> = edited.map(|table| qualified(&table.name)).collect();
    if edited.is_empty() {
        return None;
    }

    let repair = |text| {
        Remedy::run(text, format!("tidewire task verify {} --repair --yes", input.spec.name))
    };
    let remedy = match (input.spec.delivery, input.spec.snapshot.on_drift) {
        (Delivery::AtLeastOnce, _) => "load these tables into new topics".into(),
        (_, OnDrift::Repair) => {
            repair("if the task does not repair these tables by itself, request a repair")
        }
        _ => repair("once the task runs, repair these tables"),
    };
    Some(PrecheckFinding::warn(
        format!("the document now selects other rows or values for {}", listed(&edited, ", ")),
        "these tables differ from their topics until a repair, and earlier values stay \
         readable until compaction or retention removes them",
        remedy,
    ))
}
