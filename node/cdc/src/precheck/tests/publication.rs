//! Tests for the publication prechecks.

use super::*;

cases![
    managed_publication_with_existing_slot_is_reported,
    publication_newer_than_slot_warns,
    existing_publication_must_cover_selection,
    managed_publication_is_not_recreated,
    managed_publication_accepts_added_tables,
    ownership_is_required_only_for_unpublished_tables,
    partitioned_table_warns_and_fails_before_13
];

/// Gives the task an existing publication, and returns it.
fn existing(setup: &mut Setup) -> &mut PublicationFacts {
    setup.spec.source.publication = Managed::Existing(SLOT.into());
    setup.source.publication.insert(published(&["Orders"]))
}

fn managed_publication_with_existing_slot_is_reported(check: &Check) {
    check.item("publication", Pass, |_| {});
    check.item("publication", Warn, |it| it.spec.source.slot = Managed::Existing("theirs".into()));
    // The task that left the slot left its publication too.
    check.item("publication", Fail, |it| it.spec.source.slot = Managed::Existing(SLOT.into()));
}

fn publication_newer_than_slot_warns(check: &Check) {
    for (is_newer, started, outcome) in
        [(true, false, Warn), (false, false, Pass), (true, true, Pass)]
    {
        check.item("publication", outcome, |it| {
            existing(it);
            it.use_existing_slot(slot());
            it.source.slot_predates_publication = is_newer;
            it.started_before = started;
        });
    }
}

fn existing_publication_must_cover_selection(check: &Check) {
    let fails = |change: fn(&mut Setup)| {
        check.item("publication", Fail, |it| {
            existing(it);
            change(it);
        })
    };
    check.item("publication", Pass, |it| _ = existing(it));
    fails(|it| it.source.publication = None).runs("CREATE PUBLICATION");
    fails(|it| *existing(it) = published(&["other"])).finds("Orders").runs("ADD TABLE ONLY");
    let truncates = fails(|it| {
        it.rule().operations = Operations { truncate: true, delete: false, ..Operations::default() }
    });
    truncates.finds("truncate").runs("'insert, update, delete, truncate'");
    let partitions = fails(|it| {
        it.table().kind = RelationKind::Partitioned;
        existing(it).via_root = false;
    });
    partitions.runs("publish_via_partition_root = true");
    let filtered = |it: &mut Setup| existing(it).tables[0].row_filter = Some("(id > 3)".into());
    check.item("publication", Warn, filtered).finds("Orders");
}

fn managed_publication_is_not_recreated(check: &Check) {
    check.item("publication", Fail, |it| it.started_before = true).runs("recover <task>");
}

fn managed_publication_accepts_added_tables(check: &Check) {
    check.item("publication", Pass, |it| {
        it.started();
        it.source.publication = Some(published(&[]));
    });
}

fn ownership_is_required_only_for_unpublished_tables(check: &Check) {
    for (tables, outcome) in [(&[][..], Fail), (&["Orders"], Pass)] {
        check.item("tables_exist", outcome, |it| {
            it.started();
            it.source.publication = Some(published(tables));
            it.table().owned = false;
        });
    }
}

fn partitioned_table_warns_and_fails_before_13(check: &Check) {
    check
        .only("partition_roots", Warn, |it| it.table().kind = RelationKind::Partitioned)
        .finds("Orders");
    for kind in [RelationKind::Partitioned, RelationKind::Hypertable] {
        let repaired = check.item("partition_roots", Warn, |it| {
            it.table().kind = kind;
            it.spec.snapshot.on_drift = tidewire_shared::documents::spec::OnDrift::Repair;
        });
        repaired.finds("Orders");
        check.item("partition_roots", Pass, |it| {
            it.table().kind = kind;
            it.spec.objects[0].operations.delete = false;
        });
    }
    check.item("partition_roots", Fail, |it| {
        it.table().kind = RelationKind::Partitioned;
        it.source.server.version_num = 120_022;
    });
}
