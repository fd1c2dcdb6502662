//! The servers of a secure cluster read only the files and variables that their flags allow.

use std::fs;

use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};

#[test]
fn documents_read_only_allowed_files_and_variables() {
    let address = postgres().create_database("allow_list").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let [listed, unlisted] = ["listed", "unlisted"].map(|name| {
        fs::write(directory.path().join(name), &address.password).unwrap();
        directory.path().join(name).display().to_string()
    });
    let cluster = Cluster::start(ClusterOptions {
        coordinators: 1,
        nodes: 1,
        secure: true,
        env: ["SHOP_PASSWORD", "OTHER"]
            .map(|it| (it.to_owned(), address.password.clone()))
            .to_vec(),
        node_args: vec![format!("--allow-file={listed}"), "--allow-env=SHOP_*".to_owned()],
        ..ClusterOptions::default()
    })
    .unwrap();
    let test = |command: &str, keys: &str| {
        let file = cluster
            .document("tested", &format!("apiVersion: tidewire/v1\nname: it\n{keys}"))
            .unwrap();
        cluster.cli(&[command, "test", "-f", file.to_str().unwrap()]).unwrap()
    };
    let assert_refused = |command: &str, keys: &str| {
        let output = test(command, keys);
        assert!(
            output.code != 0 && format!("{output:?}").contains("is not allowed"),
            "{keys}: {output:?}"
        );
    };
    let (hosts, user) = (address.hosts(), &address.user);
    let source =
        format!("kind: postgres_connection\nhosts: [{hosts}]\ndatabase: allow_list\nuser: {user}");
    for password in [&format!("{{file: {listed}}}"), "{env: SHOP_PASSWORD}"] {
        let output = test("connection", &format!("{source}\npassword: {password}"));
        assert_eq!(output.code, 0, "{output:?}");
    }
    let target = format!("kind: kafka_connection\nbrokers: ['{}']", kafka().bootstrap());
    for keys in [
        format!("{source}\npassword: {{file: {unlisted}}}"),
        format!("{source}\npassword: {{env: OTHER}}"),
        format!("{source}\ntls: {{mode: verify-ca, ca: {unlisted}}}"),
        format!("{source}\ntls: {{mode: require, cert: {unlisted}, key: {unlisted}}}"),
        format!("{target}\nsecurity: {{protocol: ssl, ca: {unlisted}}}"),
        format!("{target}\nsecurity: {{protocol: ssl, cert: {unlisted}, key: {unlisted}}}"),
    ] {
        assert_refused("connection", &keys);
    }
    let property =
        test("connection", &format!("{target}\nproperties: {{ssl.ca.location: {listed}}}"));
    assert!(property.code == 2 && property.stderr.contains("ssl.ca.location"), "{property:?}");
    // The coordinator has no list, so it allows nothing.
    assert_refused("alert", &format!("kind: webhook_channel\nurl: {{file: {listed}}}"));
}
