//! The servers of a secure cluster read only the files and variables that their flags allow.

use std::fs;

use tidewire_cluster_tests::prelude::*;

#[test(
    main_path,
    guarantee = "Documents on a secure cluster read only allowed files and variables"
)]
fn documents_read_only_allowed_files_and_variables() -> Result<()> {
    let address = postgres().create_database("allow_list")?;
    let directory = tempfile::tempdir()?;
    let [listed, unlisted] = ["listed", "unlisted"].map(|name| {
        fs::write(directory.path().join(name), &address.password).unwrap();
        directory.path().join(name).display().to_string()
    });
    let cluster = TestCluster::with(ClusterOptions {
        secure: true,
        env: ["SHOP_PASSWORD", "OTHER"].map(|it| (it.to_owned(), address.password.clone())).into(),
        node_args: vec![format!("--allow-file={listed}"), "--allow-env=SHOP_*".to_owned()],
        ..ClusterOptions::of(1, 1)
    })?;
    let test = |command: &str, document: &Document, keys: &str| {
        cluster.output(&format!("{command} test -f {}", cluster.file(document.clone().with(keys))))
    };
    let (hosts, user) = (address.hosts(), &address.user);
    let source = Document::new("postgres_connection", "it")
        .with(&format!("hosts: [{hosts}]\ndatabase: allow_list\nuser: {user}"));
    let target = Document::new("kafka_connection", "it")
        .with(&format!("brokers: ['{}']", kafka().bootstrap()));
    let webhook = Document::new("webhook_channel", "it");
    for password in [&format!("{{file: {listed}}}"), "{env: SHOP_PASSWORD}"] {
        let output = test("connection", &source, &format!("password: {password}"));
        assert_eq!(output.code, 0, "{output:?}");
    }
    let identity = format!("cert: {unlisted}, key: {unlisted}");
    for (command, document, keys) in [
        ("connection", &source, format!("password: {{file: {unlisted}}}")),
        ("connection", &source, "password: {env: OTHER}".to_owned()),
        ("connection", &source, format!("tls: {{mode: verify-ca, ca: {unlisted}}}")),
        ("connection", &source, format!("tls: {{mode: require, {identity}}}")),
        ("connection", &target, format!("security: {{protocol: ssl, ca: {unlisted}}}")),
        ("connection", &target, format!("security: {{protocol: ssl, {identity}}}")),
        // The coordinator has no list, so it allows nothing.
        ("alert", &webhook, format!("url: {{file: {listed}}}")),
    ] {
        let output = test(command, document, &keys);
        let is_refused = output.code != 0 && format!("{output:?}").contains("is not allowed");
        assert!(is_refused, "{keys}: {output:?}");
        let key = if keys.contains("env:") { "allowEnv" } else { "allowFiles" };
        assert!(format!("{output:?}").contains(key), "{keys}: {output:?}");
    }
    let property =
        test("connection", &target, &format!("properties: {{ssl.ca.location: {listed}}}"));
    assert!(property.code == 2 && property.stderr.contains("ssl.ca.location"), "{property:?}");
    Ok(())
}
