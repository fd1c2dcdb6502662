//! The files and scripts in which configurations are kept.

use super::*;

/// The connector as JSON, with an expression that has a backslash.
fn connector_json() -> String {
    let mut config: Value = CONNECTOR.lines().skip(1).filter_map(|it| it.split_once('=')).collect();
    config["column.exclude.list"] = json!(r"public\.users\.ssn");
    format!("{:#}", json!({"name": "Orders CDC", "config": config}))
}

fn with_worker(worker: &str) -> Result<Import, String> {
    let request = ImportInput {
        configuration: CONNECTOR,
        worker: Some(worker),
        version: Some("3.7"),
        ..ImportInput::default()
    };
    import(request).map_err(|problems| problems[0].to_string())
}

#[test]
fn scripts_are_read_as_the_shell_reads_them() {
    let json = connector_json();
    let doubled = json.replace('\\', r"\\");
    let config = serde_json::from_str::<Value>(&json).unwrap()["config"].take();
    let forms = [
        format!("curl -X POST $URL -d @-<<EOF\n{doubled}\nEOF\necho ${{DONE}}"),
        format!("cat > orders.json <<-'JSON'\n{json}\n\tJSON"),
        format!("curl -X POST ${{URL}} -d \"{}\"", doubled.replace('"', "\\\"")),
        json!({"connectorName": "Orders CDC", "connectorConfiguration": config}).to_string(),
        serde_saphyr::to_string(&json!({"kind": "ConfigMap", "data": {"orders.json": json}}))
            .unwrap(),
    ];
    let expected = run(&json, "3.7").unwrap().yaml();
    for form in forms {
        assert_eq!(run(&form, "3.7").expect(&form).yaml(), expected, "{form}");
    }
}

#[test]
fn text_that_another_tool_must_evaluate_is_refused_by_name() {
    let json = connector_json();
    for (text, cause) in [
        (format!("{CONNECTOR}slot.name={{{{ .Values.slot }}}}"), "template"),
        (json.replace("shop", "{% if x %}"), "template"),
        (
            format!("curl -d @- <<EOF\n{}\nEOF", json.replace("shop", "$DATABASE")),
            "the shell replaces",
        ),
        (format!("curl -d '{}'", json.replace("shop", "'\"$DATABASE\"'")), "several parts"),
        ("resource \"kafka-connect_connector\" \"orders\" {\n}".to_owned(), "Terraform"),
        ("debezium.source.database.hostname=db".to_owned(), "Debezium Server"),
        ("kind: KafkaTopic\n---\nkind: Service".to_owned(), "KafkaTopic, Service"),
    ] {
        assert!(refused(&text).contains(cause), "{text}: {}", refused(&text));
    }
}

#[test]
fn nested_config_map_is_refused() {
    let wrap = |text: String| json!({"kind": "ConfigMap", "data": {"file": text}}).to_string();
    let error = refused(&wrap(wrap(connector_json())));
    assert!(error.contains("inside a ConfigMap"), "{error}");
}

#[test]
fn variable_without_braces_is_refused() {
    for list in ["$HIDDEN", "public.t.a,$hidden", "public.$TABLE.ssn"] {
        assert!(
            refused(&format!("{CONNECTOR}column.exclude.list={list}")).contains("without braces")
        );
    }
    run(&format!(r"{CONNECTOR}column.exclude.list=public.t.\\$A,public.t.b$"), "3.7").unwrap();
}

#[test]
fn variable_that_the_script_sets_is_not_taken_from_the_importing_shell() {
    let json = connector_json().replace('\\', r"\\").replace("cdc", "${USER}");
    let user_after = |line: &str| {
        let imported = import(ImportInput {
            configuration: &format!("{line}\ncurl -d @- <<EOF\n{json}\nEOF"),
            worker: Some(WORKER),
            version: Some("3.7"),
            resolver: Some(&|_| Some("importer".to_owned())),
            ..ImportInput::default()
        });
        imported.map(|it| it.tasks[0].document.get("source.user").clone())
    };
    for line in ["USER=cdc", "set -e; export USER='cdc'", "read -r USER", ". ./settings"] {
        assert!(user_after(line).unwrap_err()[0].problem.contains("may set ${USER}"), "{line}");
    }
    assert_eq!(user_after("# USER=old\nDB_USER=other").unwrap(), "importer");
}

#[test]
fn braces_in_a_password_are_no_template() {
    let mut connector: Value = serde_json::from_str(&connector_json()).unwrap();
    connector["config"]["database.password"] = json!("a{{b");
    run(&connector.to_string(), "3.7").unwrap();
}

#[test]
fn worker_is_read_from_the_environment_of_its_container() {
    let expected =
        with_worker("bootstrap.servers=k1:9092\nkey.converter=StringConverter").unwrap().yaml();
    for form in [
        "services:\n  db: {environment: {POSTGRES_USER: a}}\n  connect:\n    environment:\n      - BOOTSTRAP_SERVERS=k1:9092\n      - KEY_CONVERTER=StringConverter",
        "services:\n  connect:\n    environment:\n      CONNECT_BOOTSTRAP_SERVERS: k1:9092\n      CONNECT_KEY_CONVERTER: StringConverter",
        "kind: Pod\nspec:\n  containers:\n  - env: [{name: BOOTSTRAP_SERVERS, value: 'k1:9092'}, {name: KEY_CONVERTER, value: StringConverter}]",
    ] {
        assert_eq!(with_worker(form).expect(form).yaml(), expected);
    }
}

#[test]
fn several_workers_are_refused_unless_they_are_alike() {
    let services = |second: &str| {
        format!(
            "services:\n  one:\n    environment: {{BOOTSTRAP_SERVERS: 'k1:9092', ADVERTISED_HOST_NAME: one}}\n  \
             two:\n    environment: {{BOOTSTRAP_SERVERS: '{second}', ADVERTISED_HOST_NAME: two}}"
        )
    };
    with_worker(&services("k1:9092")).unwrap();
    assert!(with_worker(&services("k2:9092")).unwrap_err().contains("one, two"));
    let variables = "BOOTSTRAP_SERVERS=k1:9092\nCONNECT_BOOTSTRAP_SERVERS=k2:9092";
    assert!(with_worker(variables).unwrap_err().contains("two values"));
}
