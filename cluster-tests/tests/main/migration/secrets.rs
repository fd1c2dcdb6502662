//! Storing the secrets of an imported configuration.

use tidewire_cluster_tests::prelude::*;

const CONNECTOR: &str = "name=reimported
connector.class=io.debezium.connector.postgresql.PostgresConnector
database.hostname=127.0.0.1
database.dbname=shop
database.user=cdc
database.password=swordfish
plugin.name=pgoutput
topic.prefix=reimported
table.include.list=public.orders";

#[test(guarantee = "An import replaces a secret in use only if told to")]
fn import_replaces_a_secret_in_use_only_with_a_flag() {
    let connector = cluster().file(CONNECTOR);
    let worker = cluster().file("bootstrap.servers=127.0.0.1:1");
    let import = format!("import {connector} --worker {worker} --from-version 3.7 --store-secrets");
    cluster().exits(&import, 0, &["created"]);
    let unused = cluster().exits(&import, 0, &["changed"]);
    cluster().apply(unused.stdout, "");

    cluster().exits(&import, 4, &["secret reimported-password", "task reimported"]);
    cluster().exits(&format!("{import} --overwrite-secrets"), 0, &["changed"]);
}
