//! Takes every choice of both wizards to a running task.
//!
//! The tests collect the options, radio buttons and checkboxes that the pages offer, and fail if
//! one of them is in no task. A new choice therefore needs a place in one of the lists below.

use std::collections::BTreeSet;

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::mock_registry::MockRegistry;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::open;

/// Expands all groups, and returns `[NAME=VALUE, is chosen]` for each visible choice.
const CHOICES: &str = "
    document.querySelectorAll('#wizard details').forEach((it) => (it.open = true));
    return controls().flatMap((it) => {
      if (it.matches('select')) return [...it.options].map((one) => [`${it.name}=${one.value}`, one.selected]);
      if (it.type === 'radio') return [[`${it.name}=${it.value}`, it.checked]];
      if (it.type === 'checkbox') return [true, false].map((on) => [`${it.name}=${on}`, it.checked === on]);
      return [];
    })";
/// Returns the type and the label of the control that gives a name a value.
const CONTROL: &str = "
    const [name, value] = arguments;
    const found = controls().find((it) => it.name === name && (it.type !== 'radio' || it.value === value));
    return [found.type, labelOf(found)]";

/// One way through a wizard.
struct Route<'a> {
    /// The text for "Add by name or pattern".
    pattern: &'a str,
    /// The buttons that select the tables or topics.
    buttons: &'a [&'a str],
    /// The changes in the third step, as `NAME=VALUE`.
    mapping: &'a str,
    /// The same for the fourth step.
    options: &'a str,
}

struct Wizard {
    browser: Browser,
    cluster: TestCluster,
    kind: &'static str,
    offered: BTreeSet<String>,
    taken: BTreeSet<String>,
}

impl Wizard {
    fn new(kind: &'static str, source: &Document, target: &Broker) -> Result<Self> {
        let cluster = TestCluster::start(1, 1);
        for connection in [source, &kafka_connection("to", target)] {
            cluster.run(&format!("apply -f {}", cluster.file(connection.to_string())));
        }
        Ok(Self { browser: Browser::start()?, cluster, kind, offered: [].into(), taken: [].into() })
    }

    /// Completes the first two steps.
    fn select(&self, name: &str, route: &Route<'_>) -> Result<()> {
        let browser = &self.browser;
        open(browser, &self.cluster, "/new")?;
        browser.click(self.kind)?;
        browser.fill("Task name", name)?;
        browser.select("Source connection", "from")?;
        browser.select("Target connection", "to")?;
        browser.click("Next")?;

        browser.fill("Add by name or pattern", route.pattern)?;
        route.buttons.iter().try_for_each(|button| browser.click(button))
    }

    /// Creates and starts a task. `topic` sets its target topic.
    fn start(&mut self, name: &str, topic: &str, route: &Route<'_>) -> Result<()> {
        self.select(name, route)?;
        self.complete("Mapping", &format!("{topic} {}", route.mapping))?;
        self.complete("Options", route.options)?;

        self.browser.wait_for("main", "Precheck passed")?;
        self.browser.click("Start task")?;
        self.browser.wait_for("#phase", "Synchronizing")
    }

    /// Makes the changes of a step, notes the choices that the draft then has, and continues.
    fn complete(&mut self, step: &str, changes: &str) -> Result<()> {
        let browser = &self.browser;
        browser.wait_for("[aria-current=step]", step)?;
        browser.run(CHOICES, &[])?;
        for change in changes.split_whitespace() {
            let (name, value) = change.split_once('=').unwrap();
            let (kind, label): (String, String) =
                serde_json::from_value(browser.run(CONTROL, &[name, value])?)?;
            match kind.as_str() {
                "select-one" => browser.select(&label, value)?,
                "radio" | "checkbox" => browser.click(&label)?,
                _ => browser.fill(&label, value)?,
            }
        }

        browser.click(step)?;
        browser.open(browser.run("return location.href", &[])?.as_str().unwrap())?;
        let choices: Vec<(String, bool)> = serde_json::from_value(browser.run(CHOICES, &[])?)?;
        for (choice, is_chosen) in choices {
            if is_chosen {
                self.taken.insert(choice.clone());
            }
            self.offered.insert(choice);
        }
        browser.click("Next")
    }

    /// Waits until a topic has a record with this text, and pauses the task.
    fn expect_record(&self, name: &str, target: &Broker, topic: &str, text: &str) {
        until(&format!("{topic} has {text}"), || {
            let mut values = target.records(topic).into_iter().filter_map(|it| it.value);
            values.any(|value| String::from_utf8_lossy(&value).contains(text))
        });
        (&self.cluster, name).pause();
    }

    fn assert_all_taken(&self) {
        let untaken = Vec::from_iter(self.offered.difference(&self.taken));
        assert!(untaken.is_empty() && !self.taken.is_empty(), "no task has {untaken:?}");
    }
}

fn kafka_connection(name: &str, broker: &Broker) -> Document {
    Document::new("kafka_connection", name).with(&format!("brokers: ['{}']", broker.bootstrap()))
}

fn postgres_connection(address: &PostgresAddress) -> Document {
    Document::new("postgres_connection", "from").with(&format!(
        "hosts: [{}]\ndatabase: {}\nuser: {}\npassword.value: {}",
        address.hosts(),
        address.database,
        address.user,
        address.password
    ))
}

fn route<'a>(pattern: &'a str, buttons: &'a [&'a str], options: &'a str) -> Route<'a> {
    Route { pattern, buttons, mapping: "", options }
}

#[test]
#[ignore = "needs a browser"]
fn every_choice_of_the_copy_wizard_leads_to_a_running_task() -> Result<()> {
    let (source, target, registry) = (Broker::lease(), Broker::lease(), MockRegistry::start()?);
    source.create_topic("orders", 1, &[])?;
    let schemas = format!(
        "target.compression=zstd schemas.source.url={0} schemas.target.url={0} schemas.sync=true",
        registry.url
    );
    let routes = [
        route("", &["All topics", "Next"], ""),
        route(
            "",
            &["Add all", "Next"],
            "target.compression=none existingData=append start=latest onBadRecord=skip dataPath=batch",
        ),
        route(
            "ord*",
            &["Add pattern", "Next"],
            "target.compression=gzip existingData=rewrite start=offsets start:value=orders/0=1
             onBadRecord=deadLetterTopic onBadRecord:value=letters",
        ),
        route(
            "/orders|clicks/",
            &["Next"],
            "target.compression=snappy start=timestamp start:value=2020-01-01T00:00:00Z
             delivery=at_least_once dataPath=librdkafka",
        ),
        route(
            "",
            &["All topics", "Remove all", "Refresh", "Add orders", "Next"],
            "target.compression=lz4 syncAcls=true syncConfigs.enabled=false",
        ),
        route("", &["All topics", "Customize", "Done"], &schemas),
    ];

    let mut wizard = Wizard::new("Kafka → Kafka", &kafka_connection("from", &source), &target)?;
    for (number, route) in routes.iter().enumerate() {
        let name = format!("copy{number}");
        wizard.start(&name, &format!("topics[0].rename={name}.{{topic}}"), route)?;
        source.write("orders", &name, 0..1);
        wizard.expect_record(&name, &target, &format!("{name}.orders"), &name);
    }
    wizard.assert_all_taken();
    Ok(())
}

#[test]
#[ignore = "needs a browser"]
fn every_choice_of_the_postgres_wizard_leads_to_a_running_task() -> Result<()> {
    let (pair, target, registry) =
        (PostgresPair::start("18.0.0")?, Broker::lease(), MockRegistry::start()?);
    let mut client = pair.primary.connect()?;
    client.batch_execute(
        "CREATE TABLE orders (id serial PRIMARY KEY, note text); CREATE PUBLICATION own FOR TABLE orders",
    )?;
    let slot = "SELECT lsn::text FROM pg_create_logical_replication_slot('own', 'pgoutput')";
    let existing = format!(
        "format.type=canal_json partition=by_table target.compression=snappy snapshot.marker=init
         source.slot.name=own source.publication.name=own start=lsn start:value={}
         delivery=at_least_once
         dataPath=librdkafka source.heartbeat.mode=off target.onTopicChange=accept",
        client.query_one(slot, &[])?.get::<_, String>(0)
    );
    let avro = |register| {
        format!(
            "format.type=debezium_json format.valueEncoding=avro format.schemaRegistry.url={} {register}",
            registry.url
        )
    };
    let registering = avro(
        "target.compression=zstd format.fieldNames=avro format.schemaNames=avro source.slot.failover=off",
    );
    let registered = avro("format.schemaRegistry.register=false source.heartbeat.mode=table");
    let routes = [
        route("", &["Add all", "Next"], ""),
        Route {
            mapping: "target.createTopics.enabled=false",
            ..route("public.*", &["Add pattern", "Next"],
                "format.type=shareplex_json partition=all_to_partition_0 target.compression=none
                 snapshot.mode=new_tables snapshot.method=upsert snapshot.deleteForeignRows=true
                 format.key=none format.headers=identity keyChange=keep atomic=true dataPath=batch
                 source.walBudget.atLimit=drop_slot source.onSlotLoss=repair source.catchUp=stream
                 source.slot.failover=on source.heartbeat.mode=message source.hypertables=false
                 partitionedTables=root unpublishableTables=wait target.onTopicChange=accept_growth")
        },
        route("public.orders", &["Next"], &existing),
        route("", &["Add public.orders", "Customize public.orders", "Done"],
            "format.type=debezium_json partition=by_record_key target.compression=lz4 format.lsn=commit
             format.extensionTypes=false format.fieldNames=none format.schemaNames=none
             partitionedTables=leaves format.oracleTypes=false format.decimal=precise"),
        route("*.ord*", &["Add pattern", "Customize *.ord*", "Done"],
            "format.type=debezium_json format.fieldNames=avro_unicode format.schemaNames=avro_unicode
             source.readFrom=standby format.decimal=double"),
        route("", &["Add all", "Remove all", "Refresh", "Add public.orders", "Next"], &registering),
        route("", &["Add public.orders", "Next"], &registered),
        route("", &["Add all", "Next"], "format.type=dts_avro source.filterOn=server"),
    ];

    let source = postgres_connection(&pair.address());
    let mut wizard = Wizard::new("PostgreSQL → Kafka", &source, &target)?;
    target.create_topic("cdc1", 1, &[])?;
    for (number, route) in routes.iter().enumerate() {
        let name = format!("cdc{number}");
        if route.options == registered {
            // The previous task has registered the same schema under its own name.
            let schema = registry.state().schemas[&1].to_string().replace("cdc5", &name);
            registry.put(&format!("{name}-value"), 1, 100, serde_json::from_str(&schema)?);
        }
        wizard.start(&name, &format!("objects[0].topic={name}"), route)?;
        let note = format!("row of {name}");
        client.execute("INSERT INTO orders (note) VALUES ($1)", &[&note])?;
        wizard.expect_record(&name, &target, &name, &note);
    }
    wizard.assert_all_taken();
    Ok(())
}

/// The wizard names registered connections where `init` writes addresses.
fn without_addresses(yaml: &str) -> Result<Value> {
    let mut document: Value = serde_saphyr::from_str(yaml)?;
    for side in ["source", "target"] {
        let keys = document[side].as_object_mut().unwrap();
        keys.retain(|key, _| !["connection", "url", "brokers"].contains(&key.as_str()));
    }
    Ok(document)
}

#[test]
#[ignore = "needs a browser"]
fn wizard_and_init_write_the_same_document() -> Result<()> {
    let [source, target] = [Broker::lease(), Broker::lease()];
    for topic in ["orders", "a-connect-configs", "a-connect-offsets", "a-connect-status"] {
        source.create_topic(topic, 1, &[])?;
    }
    let address = postgres().create_database("same")?;
    address.connect()?.batch_execute(TABLE)?;
    let url =
        format!("postgres://{}:{}@127.0.0.1:{}/same", address.user, address.password, address.port);

    for (kind, connection, source, pattern) in [
        ("PostgreSQL → Kafka", postgres_connection(&address), url, "*.*"),
        ("Kafka → Kafka", kafka_connection("from", &source), source.bootstrap(), "*"),
    ] {
        let init = format!("init --name same --source {source} --brokers {}", target.bootstrap());
        let [of_init, _] = Machine::default().exits(&init, 0);

        let wizard = Wizard::new(kind, &connection, &target)?;
        wizard.select("same", &route(pattern, &["Next"; 3], ""))?;
        wizard.browser.wait_for("main", "Precheck passed")?;
        let of_wizard =
            wizard.browser.run("return document.querySelector('#yaml pre').textContent", &[])?;
        assert_eq!(without_addresses(of_wizard.as_str().unwrap())?, without_addresses(&of_init)?);
    }
    Ok(())
}
