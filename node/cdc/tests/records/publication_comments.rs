//! Reads the comments that release 0.1.0 stored on managed publications.
//!
//! Their wording is a stored format: a comment that is not recognized is treated as a user's.
//! See docs/development/stored-data.md.

use std::path::Path;

use tidewire_cdc::replication::publish::{
    PublicationComment, PublicationPlan, PublishTable, align, format_comment, missing_table_oids,
    repair,
};
use tidewire_cdc::values::facts::{PublicationFacts, PublishedTable};
use tidewire_shared::documents::spec::{Operations, TableName};
use tidewire_shared::{TableOid, Xid};

/// Reads a comment and checks that it is still written the same way.
fn comment(name: &str, current: &str, transaction: u32) -> PublicationComment {
    let path = Path::new("fixtures/0.1.0").join(name);
    if !path.exists() && std::env::var_os("TIDEWIRE_WRITE_FIXTURES").is_some() {
        std::fs::write(&path, current).expect("write");
    }
    let text = std::fs::read_to_string(path).expect("read");
    assert_eq!(current, text, "{name}");
    PublicationComment { text, transaction: Xid(transaction) }
}

fn plan() -> PublicationPlan {
    let table = |name: &str, oid| PublishTable {
        name: TableName { schema: "public".into(), table: name.into() },
        oid: TableOid(oid),
        named: true,
        is_essential: true,
        columns: None,
        row_filter: None,
    };
    let filtered = PublishTable {
        columns: Some(vec!["id".into(), "amount".into()]),
        row_filter: Some("\"id\" > 5".into()),
        ..table("orders", 16_400)
    };
    PublicationPlan {
        tables: vec![filtered, table("订单 \"2024\"\n", 16_410)],
        publish: Operations { insert: true, update: true, delete: true, truncate: false },
    }
}

fn publication() -> PublicationFacts {
    let tables = plan().tables.into_iter().map(|table| PublishedTable {
        name: table.name,
        oid: table.oid,
        row_filter: table.row_filter,
        columns: table.columns,
        generated: Vec::new(),
    });
    PublicationFacts {
        oid: 16_500,
        name: "tidewire_k3v9".into(),
        all_tables: false,
        insert: true,
        update: true,
        delete: true,
        truncate: false,
        via_root: true,
        generated_columns: false,
        excepted: Vec::new(),
        tables: tables.collect(),
    }
}

#[test]
fn released_comments_are_read_whole() {
    let (plan, publication) = (plan(), publication());
    let changes = |plan: &PublicationPlan, comment: &PublicationComment| {
        align(plan, &publication, Some(comment), &[], None).expect("no table is lost")
    };
    let created = comment("publication-created.txt", &format_comment(&plan.tables), 700);
    let altered = comment("publication-altered.txt", &changes(&plan, &created).comment, 701);
    let repair = repair(&plan, &publication, Some(&altered), false).expect("repair");
    let repaired = comment("publication-repaired.txt", &repair.comment, 702);

    assert_eq!(created.transactions(), [700].map(Xid).into());
    assert_eq!(altered.transactions(), [700, 701].map(Xid).into());
    assert_eq!(repaired.transactions(), [700, 701].map(Xid).into(), "a repair marks a gap");

    let (mut unfiltered, mut dropped) = (plan.clone(), plan.clone());
    unfiltered.tables[0].row_filter = None;
    dropped.tables.iter_mut().for_each(|table| table.oid = TableOid::INVALID);
    for comment in [&created, &altered, &repaired] {
        assert!(changes(&plan, comment).is_empty());
        assert_eq!(changes(&unfiltered, comment).add, unfiltered.tables[..1]);
        assert_eq!(missing_table_oids(&dropped, Some(comment)), [16_400, 16_410].map(TableOid));
    }
}
