use proptest::prelude::*;

use super::*;

fn row(name: &str, oid: u32, xmin: u32) -> CatalogRow {
    CatalogRow { name: name_hash(name), oid, xmin: Xid(xmin) }
}

/// Builds a snapshot from tuples of (table OID, name, catalog row OID, transaction ID).
fn snapshot(xmin: u32, tables: &[(u32, &str, u32, u32)]) -> PublicationSnapshot {
    let named = |name: &str| RelevantTable { name: name.to_owned(), is_essential: true };
    PublicationSnapshot {
        mark: PublicationMark {
            oid: 3,
            xmin: Xid(xmin),
            tables: tables.iter().map(|(it, name, oid, by)| (*it, row(name, *oid, *by))).collect(),
            schemas: BTreeMap::new(),
            places: BTreeMap::new(),
        },
        tables: tables.iter().map(|(it, name, ..)| (*it, named(name))).collect(),
        schemas: [(2200, "public".to_owned())].into(),
        own_xids: BTreeSet::new(),
    }
}

fn gap(before: &PublicationSnapshot, now: &PublicationSnapshot) -> Option<String> {
    MarkComparison { publication: "p", before: &before.mark, now }.gap().map(|gap| gap.to_string())
}

/// Two tables, added by transactions 8 and 9.
fn two() -> PublicationSnapshot {
    snapshot(7, &[(1, "a", 100, 8), (2, "b", 101, 9)])
}

#[test]
fn reverted_changes_are_detected() {
    let readded = snapshot(7, &[(1, "a", 110, 12), (2, "b", 101, 9)]);
    let both = snapshot(7, &[(1, "a", 110, 14), (2, "b", 111, 13)]);
    let altered = snapshot(15, &[(1, "a", 100, 8), (2, "b", 111, 13)]);
    // A superuser can update the catalog directly, which changes `xmin` but not the row's OID.
    let written = snapshot(7, &[(1, "a", 100, 16), (2, "b", 101, 9)]);
    let recreated = snapshot(7, &[(5, "a", 110, 12), (2, "b", 101, 9)]);
    for (now, text) in [
        (readded, "table a was removed and added again by transaction 12"),
        (both, "tables a, b were removed and added again, last by transaction 14"),
        (
            altered,
            "was altered by transaction 15; \
             table b was removed and added again by transaction 13",
        ),
        (written, "table a was removed and added again by transaction 16"),
        (recreated, "table a was dropped and recreated by transaction 12"),
    ] {
        assert_eq!(gap(&two(), &now).as_deref(), Some(text));
    }
}

#[test]
fn additions_removals_and_own_changes_are_not_gaps() {
    let added = snapshot(7, &[(1, "a", 100, 8), (2, "b", 101, 9), (3, "c", 102, 20)]);
    assert_eq!(gap(&two(), &added), None);
    // A table that was removed from the task is ignored.
    assert_eq!(gap(&two(), &snapshot(7, &[(1, "a", 100, 8), (3, "c", 102, 20)])), None);
    // A table that is still missing is reported by a separate check.
    let mut missing = two();
    missing.mark.tables.remove(&1);
    assert_eq!(gap(&two(), &missing), None);
    // A recreated table that matches a pattern counts as a new table.
    let mut by_pattern = snapshot(7, &[(5, "a", 110, 12), (2, "b", 101, 9)]);
    by_pattern.tables.insert(5, RelevantTable { name: "a".to_owned(), is_essential: false });
    assert_eq!(gap(&two(), &by_pattern), None);

    let mut ours = snapshot(12, &[(1, "a", 110, 12), (2, "b", 111, 13), (5, "a", 112, 12)]);
    assert!(gap(&two(), &ours).is_some());
    ours.own_xids = [12, 13].map(Xid).into();
    assert_eq!(gap(&two(), &ours), None);
    let another = PublicationMark { oid: 4, ..snapshot(30, &[(1, "a", 300, 31)]).mark };
    assert_eq!(gap(&two(), &PublicationSnapshot { mark: another, ..two() }), None);
}

#[test]
fn switch_between_table_and_schema_entries_needs_overlap() {
    let by_schema = |oid: u32, xmin: u32| {
        let mut snapshot = snapshot(7, &[(1, "a", 100, 8)]);
        snapshot.mark.tables.clear();
        snapshot.mark.schemas.insert(2200, row("public", oid, xmin));
        snapshot
    };
    assert_eq!(gap(&by_schema(50, 9), &by_schema(50, 9)), None);
    assert_eq!(
        gap(&by_schema(50, 9), &by_schema(51, 12)).as_deref(),
        Some("schema public was removed and added again by transaction 12")
    );
    let before = snapshot(7, &[(1, "a", 100, 8)]);
    assert_eq!(
        gap(&before, &by_schema(50, 12)).as_deref(),
        Some("table a was removed, possibly before a covering entry was added by transaction 12")
    );
    // The table is covered by both entries, then by one that existed throughout.
    let mut both = before.clone();
    both.mark.schemas.insert(2200, row("public", 50, 9));
    assert_eq!(gap(&before, &both), None);
    assert_eq!(gap(&both, &by_schema(50, 9)), None);
    assert_eq!(gap(&both, &before), None);
}

#[test]
fn resume_acknowledges_only_the_reported_gap() {
    let now = snapshot(7, &[(1, "a", 110, 12), (2, "b", 101, 9)]);
    let before = two();
    let comparison = MarkComparison { publication: "p", before: &before.mark, now: &now };
    let gap = comparison.gap().expect("a gap");
    let fault = comparison.fault(&gap, Lsn(1), Lsn(2));
    assert!(fault.remedy.text().contains("between 0/1 and 0/2"), "{}", fault.remedy);
    assert!(fault.remedy.text().contains("resuming accepts the gap"), "{}", fault.remedy);
    let acknowledged = [*fault.acknowledgement.expect("an acknowledgement")];
    let is_acknowledged = |comparison: MarkComparison<'_>| {
        Acknowledgement::PublicationGap(comparison.gap().expect("a gap")).is_in(&acknowledged)
    };
    assert!(is_acknowledged(comparison));
    let later = snapshot(7, &[(1, "a", 111, 13), (2, "b", 101, 9)]);
    assert!(!is_acknowledged(MarkComparison { now: &later, ..comparison }));
    assert!(!is_acknowledged(MarkComparison { publication: "q", ..comparison }));
}

#[test]
fn many_tables_are_counted_and_transactions_wrap_around() {
    let names: Vec<String> = (0..20).map(|number| format!("t{number:02}")).collect();
    let with = |oid: u32, by: u32| {
        let tables: Vec<_> =
            (1..).zip(&names).map(|(it, name)| (it, name.as_str(), oid + it, by)).collect();
        snapshot(7, &tables)
    };
    let text = gap(&with(100, u32::MAX - 2), &with(200, u32::MAX)).expect("a gap");
    assert!(text.starts_with("tables t00, t01,"), "{text}");
    assert!(text.contains("t07 and 12 more were removed"), "{text}");
    assert_eq!(newest([u32::MAX, 5].into_iter().map(Xid)), Some(Xid(5)));
    assert_eq!(newest([5, u32::MAX].into_iter().map(Xid)), Some(Xid(5)));
    assert_eq!(newest(std::iter::empty()), None);
}

/// A change to a publication.
#[derive(Clone, Copy, Debug)]
enum PublicationChange {
    DropTable(u32),
    AddTable(u32),
    Alter,
}

fn changes() -> impl Strategy<Value = Vec<(PublicationChange, bool)>> {
    let change = prop_oneof![
        (1..4_u32).prop_map(PublicationChange::DropTable),
        (1..4_u32).prop_map(PublicationChange::AddTable),
        Just(PublicationChange::Alter),
    ];
    prop::collection::vec((change, any::<bool>()), 0..12)
}

proptest! {
    /// For any mix of changes, exactly the foreign ones are reported, with their latest transaction
    /// ID.
    #[test]
    fn only_foreign_changes_are_reported(changes in changes()) {
        let names = ["", "a", "b", "c"];
        let before = snapshot(5, &[(1, "a", 100, 6), (2, "b", 101, 6), (3, "c", 102, 6)]);
        let mut now = before.clone();
        let mut put_back_by = BTreeMap::new();
        let mut altered_by = None;
        for (xmin, (change, ours)) in (10..).zip(changes) {
            if ours {
                now.own_xids.insert(Xid(xmin));
            }
            match change {
                PublicationChange::DropTable(table) => {
                    now.mark.tables.remove(&table);
                    put_back_by.remove(&table);
                }
                PublicationChange::AddTable(table) => {
                    let name = names[usize::try_from(table).expect("small")];
                    now.mark.tables.entry(table).or_insert_with(|| {
                        put_back_by.insert(table, (name, xmin, ours));
                        row(name, 1000 + xmin, xmin)
                    });
                }
                PublicationChange::Alter => {
                    now.mark.xmin = Xid(xmin);
                    altered_by = Some((xmin, ours));
                }
            }
        }
        let foreign: Vec<_> = put_back_by.values().filter(|(_, _, ours)| !ours).collect();
        let altered = altered_by.filter(|(_, ours)| !ours);
        let text = gap(&before, &now).unwrap_or_default();
        prop_assert_eq!(text.is_empty(), foreign.is_empty() && altered.is_none(), "{}", text);
        for (name, _, _) in &foreign {
            prop_assert!(text.contains(name), "{}", text);
        }
        let last = foreign.iter().map(|(_, xmin, _)| *xmin).max();
        for xmin in last.into_iter().chain(altered.map(|(xmin, _)| xmin)) {
            let (expected, number) = (format!("transaction {xmin}"), xmin);
            prop_assert!(text.contains(&expected), "{} does not contain {}", text, number);
        }
    }
}
