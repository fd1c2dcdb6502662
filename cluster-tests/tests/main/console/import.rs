//! Imports a connector in the console and through the API.

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;
use tidewire_proto::admin::v1::ImportConfigurationRequest;
use tidewire_proto::transport::admin_client;
use tonic::transport::Channel;

use super::{ODD_TEXT, inspect, open};

const CONNECTOR: &str = "name=console-import
connector.class=io.debezium.connector.postgresql.PostgresConnector
database.hostname=127.0.0.1
database.dbname=shop
database.user=debezium
database.password=swordfish
topic.prefix=shop
tasks.max=1";
const WORKER: &str = "bootstrap.servers=127.0.0.1:1";

#[test]
#[ignore = "needs a browser"]
fn import_page_creates_a_task_and_stores_its_password() -> Result<()> {
    let browser = &Browser::start()?;
    open(browser, cluster(), "/new")?;
    browser.click("Import its configuration")?;
    browser.fill("Configuration", &format!("{CONNECTOR}\nsnapshot.mode={ODD_TEXT}"))?;
    browser.click("Translate")?;
    browser.wait_for("#outcome", "snapshot.mode")?;
    assert_mentions(&browser.text("#outcome")?, &["Debezium version", "key.converter", ODD_TEXT]);
    inspect(browser, "import-refused")?;

    browser.fill("Configuration", CONNECTOR)?;
    browser.fill("Worker settings", WORKER)?;
    browser.fill("Version", "2.7.4")?;
    browser.click("Translate")?;
    browser.wait_for("#outcome", "secret: console-import-password")?;
    assert!(!browser.text("#outcome")?.contains("swordfish"));
    inspect(browser, "import")?;
    browser.click("Create")?;
    browser.wait_for("main", "console-import")?;
    assert_mentions(&cluster().run("secret list"), &["console-import-password"]);
    (cluster(), "console-import").run("delete --yes");
    Ok(())
}

#[test(guarantee = "An import through the API reads none of the server's files")]
fn api_imports_without_reading_the_servers_files() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let endpoint = Channel::from_shared(cluster().endpoints[0].clone())?;
    let mut admin = admin_client(runtime.block_on(endpoint.connect())?);
    let mut import = |configuration: String| {
        let request = ImportConfigurationRequest {
            configuration,
            worker: WORKER.into(),
            from_version: "3.7".into(),
            rehearse: false,
        };
        runtime.block_on(admin.import_configuration(request)).map_err(Box::new)
    };
    let imported = import(CONNECTOR.to_owned())?.into_inner();
    assert_eq!(imported.secrets["console-import-password"], "database.password");
    assert!(
        imported.unused.contains_key("tasks.max")
            && imported.text.contains("debeziumVersion: 3.7.0.Final")
    );

    let refused = import(format!("{CONNECTOR}\ndatabase.user=${{env:PATH}}")).unwrap_err();
    assert_mentions(refused.message(), &["database.user", "reference"]);
    Ok(())
}
