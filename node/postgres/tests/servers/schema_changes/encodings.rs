//! Text in databases whose encoding is not UTF-8.

use tidewire_cdc::values::change::ColumnValue;
use tidewire_postgres::SourceConnector;
use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::{FormatKind, PostgresSource};
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::{decode, start_options};
use crate::support::{VERSIONS, server, spec, sql};

#[tokio::test(flavor = "multi_thread")]
async fn unconvertible_text_affects_only_its_own_row() {
    let server = server(VERSIONS[0], &[]);
    for (encoding, word, invalid) in [
        ("win1252", "é€", "e2809d"),
        ("euc_jp", "日ｱ丂", "f5a1"),
        ("euc_cn", "订单", "aaa1"),
        ("euc_tw", "訂乂", "fefe"),
    ] {
        let options = "TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'";
        sql(&server, &format!("CREATE DATABASE {encoding} ENCODING '{encoding}' {options}")).await;
        let address = PostgresAddress { database: encoding.into(), ..server.address().clone() };
        let statements = [
            format!("CREATE TYPE \"{word}\" AS ENUM ('a')"),
            format!("CREATE TABLE t (\"{word}\" text, \"{word}2\" \"{word}\")"),
            format!("CREATE PUBLICATION \"{word}\" FOR TABLE t"),
            format!("SELECT pg_create_logical_replication_slot('{encoding}', 'pgoutput')"),
            format!(
                "INSERT INTO t VALUES (convert_from('\\x{invalid}', '{encoding}')), ('a{word}z')"
            ),
        ];
        tokio::task::block_in_place(|| {
            let mut client = address.connect().expect("connection");
            statements.iter().for_each(|it| client.batch_execute(it).expect(it));
        });
        let spec = PostgresSource { database: encoding.into(), ..spec(&server) };
        let source = SourceConnector::new(&spec, "encodings").expect("source");
        let options =
            start_options(&mut source.connect().await.expect("connection"), Lsn::ZERO).await;
        let decoded = decode(&source, encoding, word, options).await;

        let batch = &decoded.batch;
        let values: Vec<_> =
            batch.changes().iter().map(|it| batch.new_image(it).value(0)).collect();
        let expected = [format!("\\x{invalid}"), format!("a{word}z")];
        assert_eq!(
            values,
            expected.each_ref().map(|it| ColumnValue::Text(it.as_bytes())),
            "{encoding}"
        );
        assert_eq!(batch.relations()[0].columns[1].type_name, word);
        let fault = decoded.json(FormatKind::CanalJson).expect_err(encoding);
        assert!(fault.object.starts_with("table public.t at 0/"), "{fault}");
        assert!(fault.message.starts_with(&format!("column {word} holds bytes")), "{fault}");
    }
}
