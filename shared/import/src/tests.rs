use expect_test::expect;
use serde_json::{Value, json};
use tidewire_shared::documents::spec::{ObjectRule, TableName};

use super::*;

mod clients;
mod files;
mod switch;

const CONNECTOR: &str = "name=Orders CDC
connector.class=io.debezium.connector.postgresql.PostgresConnector
database.hostname=db
database.dbname=shop
database.user=cdc
database.password=swordfish
plugin.name=pgoutput
topic.prefix=shop
";
const WORKER: &str = "bootstrap.servers=PLAINTEXT://k1:9092, k2:9092\noffset.storage.topic=offsets";
const MIRROR: &str =
    "clusters=a,b\na.bootstrap.servers=a:9092\nb.bootstrap.servers=b:9092\na->b.enabled=true\n";
const FLATTEN: &str =
    "transforms=t\ntransforms.t.type=io.debezium.transforms.ExtractNewRecordState\n";

fn run(configuration: &str, version: &str) -> Result<Import, Vec<DocumentProblem>> {
    import(ImportInput {
        configuration,
        worker: Some(WORKER),
        version: Some(version),
        ..ImportInput::default()
    })
}

/// Returns a key of the task for the connector with further properties.
fn key(properties: &str, version: &str, path: &str) -> Value {
    run(&format!("{CONNECTOR}{properties}"), version).unwrap().tasks[0].document.get(path).clone()
}

fn refused(configuration: &str) -> String {
    run(configuration, "3.7").unwrap_err().iter().map(|it| format!("{it}\n")).collect()
}

#[test]
fn connector_with_defaults_gets_debeziums_defaults() {
    expect![[r#"
        apiVersion: tidewire/v1
        kind: postgres_to_kafka
        name: orders-cdc
        source:
          hosts:
          - db:5432
          database: shop
          user: cdc
          password:
            secret: orders-cdc-password
        target:
          brokers:
          - k1:9092
          - k2:9092
          compression: none
          createTopics:
            enabled: true
            partitions: -1
            replicationFactor: -1
        objects:
        - tables:
          - "*.*"
          topic: shop.{schema}.{table}
        format:
          type: debezium_json
          debeziumVersion: 2.7.4.Final
          keyEncoding: json_with_schema
          lsn: rising
          messages:
            topic: shop.message
          topicPrefix: shop
          unknownTypes: false
          valueEncoding: json_with_schema
        partition: by_record_key
        snapshot:
          mode: initial
          method: auto
    "#]]
    .assert_eq(&run(CONNECTOR, "2.7.4").unwrap().yaml());
}

#[test]
fn every_saved_form_gives_the_same_task() {
    let config: Value = CONNECTOR.lines().skip(1).filter_map(|it| it.split_once('=')).collect();
    let rest = json!({"name": "Orders CDC", "config": config});
    let strimzi = json!({"kind": "KafkaConnector", "metadata": {"name": "Orders CDC"}, "spec": {"config": config}});
    let forms = [
        format!("\u{feff}# comment\r\n{}", CONNECTOR.replace('=', " = ").replace('\n', " \r\n")),
        format!("// comment\n{rest:#}"),
        format!("{rest:#}").replace("\"shop\"\n", "\"shop\",\n"),
        format!("```json\n[{rest}]\n```\n"),
        format!("curl -X POST ${{HOST}}/connectors \\\n -d '{rest}'"),
        json!({"Orders CDC": {"info": rest}}).to_string(),
        format!("kind: KafkaTopic\n---\n{}", serde_saphyr::to_string(&strimzi).unwrap()),
    ];
    for form in forms {
        assert_eq!(run(&form, "3.7").expect(&form).yaml(), run(CONNECTOR, "3.7").unwrap().yaml());
    }
}

#[test]
fn version_and_converters_are_asked_for() {
    let problems =
        import(ImportInput { configuration: CONNECTOR, ..ImportInput::default() }).unwrap_err();
    assert_eq!(
        problems.iter().map(|it| &it.path).collect::<Vec<_>>(),
        ["the Debezium version", "key.converter", "value.converter"]
    );
}

#[test]
fn converter_settings_apply_only_with_their_converter() {
    let setting = "value.converter.schemas.enable=false\n";
    assert_eq!(key(setting, "3.7", "format.valueEncoding"), "json_with_schema");
    assert_eq!(
        key(&format!("{setting}value.converter=JsonConverter"), "3.7", "format.valueEncoding"),
        "json"
    );
}

#[test]
fn old_delete_handling_depends_on_the_version() {
    let properties = format!("{FLATTEN}transforms.t.delete.handling.mode=rewrite");
    assert_eq!(key(&properties, "3.1", "format.flatten.deletes"), "rewrite");
    assert_eq!(key(&properties, "3.2", "format.flatten.deletes"), "null_row");
    assert_eq!(key(FLATTEN, "2.7", "format.flatten.deletes"), "drop");
}

#[test]
fn names_of_debezium_1_are_accepted_with_a_warning() {
    let import = run(
        &format!(
            "{}table.whitelist=public.orders",
            CONNECTOR.replace("topic.prefix", "database.server.name")
        ),
        "1.9",
    )
    .unwrap();
    assert_eq!(
        import.tasks[0].document.get("objects")[0],
        json!({"tables": [r"/(?i)public\.orders/"], "topic": "shop.{schema}.{table}", "masks": null, "operations": null, "topicRewrites": null})
    );
    assert!(import.warnings[0].contains("`ts_us`"), "{:?}", import.warnings);
}

#[test]
fn lists_select_the_tables_that_debezium_does() {
    let properties = r"schema.include.list=public,Sales
        table.include.list=public.orders,other.orders,sales\\.(?!tmp).*,.*\\.log";
    let import = run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap();
    let spec = import.tasks[0].document.spec(&import.secrets).unwrap();
    let selects = |name: &&str| {
        let (schema, table) = name.split_once('.').unwrap();
        let name = TableName { schema: schema.into(), table: table.into() };
        ObjectRule::index_of(&spec.as_postgres().unwrap().objects, &name).unwrap().is_some()
    };
    assert!(["public.orders", "sales.Items", "public.log"].iter().all(selects));
    assert!(!["other.orders", "sales.tmp1", "other.log", "public.items"].iter().any(selects));
}

#[test]
fn predicate_selects_the_outbox_among_patterns() {
    for pattern in
        [r"shop\\.public\\.outbox", "shop.public.outbox", ".*outbox", r".*\\.public\\.outbox"]
    {
        let properties = format!(
            "transforms=o\ntransforms.o.type=io.debezium.transforms.outbox.EventRouter\ntransforms.o.predicate=p\npredicates=p\npredicates.p.type=TopicNameMatches\npredicates.p.pattern={pattern}"
        );
        let import = run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap();
        let spec = import.tasks[0].document.spec(&import.secrets).unwrap();
        let rules = &spec.as_postgres().unwrap().objects;
        let topic = |table: &str| {
            &rules[ObjectRule::index_of(
                rules,
                &TableName { schema: "public".into(), table: table.into() },
            )
            .unwrap()
            .unwrap()]
            .topic
        };
        assert_eq!(
            [topic("outbox"), topic("outbox_old")],
            ["outbox.event.{route}", "shop.{schema}.{table}"],
            "{pattern}"
        );
    }
}

#[test]
fn each_property_that_cannot_be_reproduced_is_named() {
    let properties = "table.inclde.list=a.b\nsnapshot.mode=always\ndecimal.handling.mode=string\ntopic.delimiter=_
        transforms=t\ntransforms.t.type=org.apache.kafka.connect.transforms.MaskField$Value\ntransforms.t.fields=x
        producer.override.partitioner.class=com.example.Own";
    expect![[r#"
        producer.override.partitioner.class: is supported only as `DefaultPartitioner`; choose a `partition` policy in the document
        transforms.t.type: `org.apache.kafka.connect.transforms.MaskField$Value` is not supported; apply it to values, after ExtractNewRecordState and before ReplaceField, or use column.mask.with.N.chars
        snapshot.mode: `always` is not supported; use one of initial, when_needed, exported, no_data, never, schema_only
        topic.delimiter: is supported only as `.`; remove it, and set `objects[].topic` in the document
        table.inclde.list: is unknown, so its effect cannot be reproduced; did you mean `table.include.list`? Otherwise remove it if it does not affect the records
    "#]].assert_eq(&refused(&format!("{CONNECTOR}{properties}")));
    assert!(
        refused(&format!("{CONNECTOR}decimal.handling.mode=strng"))
            .starts_with("decimal.handling.mode: ")
    );
}

#[test]
fn only_the_default_itself_counts_as_the_default() {
    run(&format!("{CONNECTOR}topic.delimiter=.\nheader.converter=org.apache.kafka.connect.storage.SimpleHeaderConverter"), "3.7").unwrap();
    for property in
        ["topic.delimiter=", "producer.override.partitioner.class=com.example.DefaultPartitioner"]
    {
        assert!(
            refused(&format!("{CONNECTOR}{property}")).contains("is supported only as"),
            "{property}"
        );
    }
}

#[test]
fn secrets_become_references_and_appear_in_no_output() {
    let properties = r#"column.mask.hash.v2.SHA-256.with.salt.swordfish=a.b.c
        producer.override.security.protocol=SASL_SSL
        producer.override.sasl.mechanism=PLAIN
        producer.override.sasl.jaas.config=PlainLoginModule required username="u" password="sword\\"fish";
        value.converter=io.confluent.connect.avro.AvroConverter
        value.converter.schema.registry.url=https://registry
        value.converter.basic.auth.user.info=reader:swordfish"#;
    let import = run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap();
    let values = import.secrets.values().map(|it| it.value.as_ref().unwrap().expose());
    assert_eq!(values.collect::<Vec<_>>(), ["swordfish", "swordfish", "swordfish", "sword\"fish"]);
    assert!(!format!("{import:?}{}", import.yaml()).contains("fish"));
    for broken in [
        "column.mask.hash.MD5.with.salt.swordfish=(",
        "swordfish",
        "database.sslpassword=swordfish",
        "column.mask.hash.MD5.salt.swordfish=a",
        "column.mask.hash.MD5.with.salt.swordfish=a\ncolumn.masks.hash.MD5.with.saltswordfish=a",
    ] {
        assert!(!refused(&format!("{CONNECTOR}{broken}")).contains("fish"), "{broken}");
    }
    assert!(!refused(r#"{"database.password": "swordfish" "a": 1}"#).contains("fish"));

    let password =
        |value: &str| key(&format!("database.password={value}"), "3.7", "source.password");
    assert_eq!(password("${env:PG}"), json!({"env": "PG"}));
    assert_eq!(password("${dir:/run/db:pw}"), json!({"file": "/run/db/pw"}));
    assert_eq!(password("${file:/db.properties:pw}"), json!({"secret": "orders-cdc-password"}));
}

#[test]
fn two_way_mirror_excludes_what_came_from_the_target() {
    let import = run(
        &format!(
            "{MIRROR}b->a.enabled=true\nb->a.topics=orders, pay.*\nsync.group.offsets.enabled=true"
        ),
        "4.1",
    )
    .unwrap();
    expect![[r#"
        apiVersion: tidewire/v1
        kind: kafka_to_kafka
        name: b-to-a
        source:
          brokers:
          - b:9092
        target:
          brokers:
          - a:9092
          compression: none
        topics:
        - match:
          - /pay.*/
          - orders
          exclude:
          - /.*\.replica/
          - mm2*.internal
          - "*.checkpoints.internal"
          - a.*
          - "*.a.*"
          rename: b.{topic}
        newTopics:
          replicationFactor: 2
        syncAcls: true
        syncConfigs:
          exclude:
          - follower.replication.throttled.replicas
          - leader.replication.throttled.replicas
          - message.timestamp.difference.max.ms
          - message.timestamp.type
          - unclean.leader.election.enable
          - min.insync.replicas
        syncGroups:
          match:
          - "*"
          exclude:
          - console-consumer-*
          - connect-*
          - __*
    "#]]
    .assert_eq(&import.tasks[1].document.yaml());
    assert_eq!(import.tasks[0].worker.offset_topics, ["mm2-offsets.a.internal"]);
}

#[test]
fn strimzi_mirror_keeps_its_login_and_connector_name() {
    let text = "kind: KafkaMirrorMaker2
spec:
  clusters:
  - {alias: a, bootstrapServers: 'a:9092'}
  - alias: b
    bootstrapServers: b:9093
    tls: {trustedCertificates: [{secretName: ca, certificate: ca.crt}]}
    authentication: {type: scram-sha-512, username: mm, passwordSecret: {secretName: mm, password: password}}
  mirrors:
  - sourceCluster: a
    targetCluster: b
    topicsPattern: orders
    sourceConnector: {config: {replication.policy.class: org.apache.kafka.connect.mirror.IdentityReplicationPolicy}}";
    let task = &run(text, "4.1").unwrap().tasks[0];
    let security = json!({"protocol": "sasl_ssl", "mechanism": "SCRAM-SHA-512", "user": "mm", "password": {"secret": "a-to-b-target-password"}, "ca": {"secret": "a-to-b-target-ca"}});
    assert_eq!(task.document.get("target.security"), &security);
    assert_eq!(
        task.connector,
        ConnectorIdentity::Mirror {
            name: Some("a->b.MirrorSourceConnector".into()),
            alias: "a".into()
        }
    );
    assert_eq!(task.worker.offset_topics, ["mirrormaker2-cluster-offsets"]);
}

#[test]
fn default_replication_factor_of_the_brokers_gets_a_warning() {
    let warns = |factor: i32| {
        let import = run(&format!("{MIRROR}replication.factor={factor}"), "3.7").unwrap();
        import.warnings.iter().any(|warning| warning.contains("newTopics.replicationFactor"))
    };
    assert_eq!([warns(-1), warns(3)], [true, false]);
}

#[test]
fn mirror_that_changes_records_is_refused() {
    let problems = refused(&format!(
        "{MIRROR}value.converter=org.apache.kafka.connect.json.JsonConverter\na->b.transforms=x"
    ));
    assert!(
        problems.contains("value.converter: ") && problems.contains("a->b.transforms: "),
        "{problems}"
    );
}

#[test]
fn logins_and_key_stores_are_translated() {
    let security = |lines: &str| {
        let lines = format!("security.protocol=SASL_SSL\n{lines}");
        let lines: String =
            lines.lines().map(|it| format!("producer.override.{}\n", it.trim())).collect();
        let import = run(&format!("{CONNECTOR}{lines}"), "3.7").unwrap();
        assert!(!format!("{import:?}{}", import.yaml()).contains("fish"));
        import.tasks[0].document.get("target.security").clone()
    };
    let oauth = security(
        r#"sasl.mechanism=OAUTHBEARER
        sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
        sasl.oauthbearer.token.endpoint.url=https://id/token
        sasl.jaas.config=OAuthBearerLoginModule required clientId='a' clientSecret="swordfish" scope="b c" extension_logicalCluster="lkc";
        ssl.truststore.location=/trust.jks
        ssl.keystore.location=/keys.jks
        ssl.keystore.password=${env:STORE}
        ssl.key.password=${env:KEY}"#,
    );
    assert_eq!(
        oauth,
        json!({
            "protocol": "sasl_ssl", "mechanism": "OAUTHBEARER",
            "oauth": {
                "tokenUrl": "https://id/token", "clientId": "a", "scope": "b c", "extensions": {"logicalCluster": "lkc"},
                "clientSecret": {"secret": "orders-cdc-target-client-secret"},
            },
            "ca": {"file": "/trust.jks"}, "cert": {"file": "/keys.jks"}, "key": {"file": "/keys.jks"}, "keyPassword": {"env": "KEY"},
        })
    );
    let file = security(
        "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:///run/token",
    );
    assert_eq!(file["oauth"], json!({"token": {"file": "/run/token"}}));
    let msk = security(
        r#"sasl.mechanism=AWS_MSK_IAM
        bootstrap.servers=b-1.shop.a1.c2.kafka.eu-west-1.amazonaws.com:9098
        sasl.jaas.config=IAMLoginModule required awsRoleArn="arn:aws:iam::1:role/a";"#,
    );
    assert_eq!(msk["awsIam"], json!({"region": "eu-west-1", "role": "arn:aws:iam::1:role/a"}));
    let kerberos = security(
        r#"sasl.kerberos.service.name=broker
        sasl.jaas.config=Krb5LoginModule required useKeyTab=true keyTab="/a.keytab" principal="a@B";"#,
    );
    assert_eq!(
        kerberos["kerberos"],
        json!({"principal": "a@B", "keytab": "/a.keytab", "serviceName": "broker"})
    );
}

#[test]
fn expressions_that_cannot_be_evaluated_are_refused() {
    let router = "transforms=r\ntransforms.r.type=org.apache.kafka.connect.transforms.RegexRouter";
    let table = "table.include.list=public.customer_payment_methods_card";
    for (properties, path) in [
        (
            format!(
                "{router}\ntransforms.r.regex=(.*)\ntransforms.r.replacement={}",
                "$1".repeat(100)
            ),
            "transforms",
        ),
        (
            format!("{table}\ntable.exclude.list=(?:[a-z._]+_?)*ssn(?!_hash)|.*card"),
            "table.exclude.list",
        ),
        (r"column.exclude.list=(a\\g<1>?\\g<1>?\\g<1>?\\g<1>?)".to_owned(), "column.exclude.list"),
    ] {
        assert_eq!(run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap_err()[0].path, path);
    }
}

#[test]
fn number_of_flows_is_limited() {
    for count in [20, 2_000] {
        let aliases = (0..count).map(|it| format!("c{it}")).collect::<Vec<_>>().join(",");
        assert!(refused(&format!("clusters={aliases}\nenabled=true")).contains("more than 256"));
    }
}
