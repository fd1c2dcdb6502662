//! `tidewire init`, the precheck and the running task find the same problems, with the same
//! remedies.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{RngSeed, TestRunner};
use tidewire_shared::documents::spec::SnapshotMode;

use super::*;
use crate::precheck::assess::{Assessor, TableProblem, TableProblemKind};
use crate::precheck::setup::DatabaseInventory;

/// Each changes one fact of the catalog, or one key of the document.
const VARIATIONS: [fn(&mut Setup); 19] = [
    |it| it.table().unique_keys.clear(),
    |it| it.table().unique_keys.push(key("unique", false, true)),
    |it| it.table().identity = ReplicaIdentity::Nothing,
    |it| it.table().identity = ReplicaIdentity::Full,
    |it| it.table().kind = RelationKind::Hypertable,
    |it| it.table().persistence = 'u',
    |it| it.table().reachable = false,
    |it| it.table().selectable = false,
    |it| it.table().owned = false,
    |it| it.table().row_security = true,
    |it| it.table().has_column_list = true,
    |it| {
        let name = format!("generated_{}", it.table().columns.len());
        it.table().columns.push(ColumnFacts { generated: true, ..column(&name, 23) });
    },
    |it| {
        it.table().kind = RelationKind::Partitioned;
        it.table().doubtful_partitions =
            vec![TableFacts { name: public("leaf"), ..TableFacts::default() }];
    },
    |it| it.source.server.version_num = 180_000,
    |it| it.rule().filter = "tenant = 1".into(),
    |it| it.rule().partition_by = vec!["tenant".into()],
    |it| {
        it.rule().operations =
            Operations { insert: true, update: false, delete: false, truncate: false }
    },
    |it| use_publication(it, &[]),
    |it| use_publication(it, &["Orders"]),
];

fn use_publication(setup: &mut Setup, tables: &[&str]) {
    setup.spec.source.publication = Managed::Existing(SLOT.into());
    setup.source.publication = Some(PublicationFacts { via_root: true, ..published(tables) });
}

/// Returns the statements of the script, unless it cannot make the table join.
fn of_init(setup: &Setup) -> Option<BTreeSet<String>> {
    let inventory = DatabaseInventory {
        role: setup.spec.source.user.clone(),
        version_num: setup.source.server.version_num,
        may_create: true,
        publication: setup.source.publication.clone(),
        ..DatabaseInventory::default()
    };
    let plan =
        inventory.plan(&setup.spec, &[(&setup.spec.objects[0], &setup.source.tables[0])], true);
    let lines = plan.required.iter().chain(&plan.optional);
    let statements =
        lines.flat_map(|line| line.sql.split_inclusive(';')).map(|it| it.trim().to_owned());
    plan.unsolved
        .is_empty()
        .then(|| statements.filter(|it| it != "BEGIN;" && it != "COMMIT;").collect())
}

#[test]
fn all_three_have_the_same_problems_and_statements() {
    let config =
        ProptestConfig { cases: 1_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    let seen = std::cell::RefCell::new(BTreeSet::new());
    let choices =
        proptest::collection::vec(select((0..VARIATIONS.len()).collect::<Vec<_>>()), 0..6);
    let result = TestRunner::new(config).run(&choices, |choices| {
        let mut setup = Setup::default();
        setup.spec.snapshot.mode = SnapshotMode::Initial;
        setup.table().columns = vec![column("id", 20), column("tenant", 23)];
        choices.into_iter().for_each(|choice| VARIATIONS[choice](&mut setup));

        let Setup { spec, source, .. } = &setup;
        let assessor =
            Assessor::new(spec, &spec.source.user, source.server.version_num, &source.publication);
        let problems = assessor.assess(&spec.objects[0], &source.tables[0]);
        let kinds: Vec<TableProblemKind> = problems.iter().map(|problem| problem.kind).collect();
        let fault = TableProblem::fault(&problems, &kinds);
        let of_task: BTreeSet<_> = fault.iter().flat_map(|it| it.remedy.all_commands()).collect();
        seen.borrow_mut().extend(kinds);

        let mut failed = setup.run();
        failed.retain(|item| item.result == CheckResult::Fail);
        let found: BTreeSet<_> =
            failed.iter().flat_map(|it| it.found.lines()).map(str::to_owned).collect();
        prop_assert_eq!(found, problems.iter().map(TableProblem::description).collect());
        prop_assert_eq!(&of_task, &failed.iter().flat_map(|it| it.remedy.all_commands()).collect());

        match of_init(&setup) {
            Some(script) => prop_assert_eq!(script, of_task),
            None => prop_assert!(problems.iter().any(|it| it.remedy.all_commands().is_empty())),
        }
        Ok(())
    });
    result.unwrap();
    assert_eq!(seen.borrow().len(), 10, "{seen:?}");
}
