//! Runs the Tidewire services of docker/compose.yaml on test hosts, without a container engine.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;

use serde_json::Map;
use tidewire_cluster_tests::deployment::{
    Cli, forward_kafka, in_container, install_image, repository_path,
};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;
use tidewire_testbed::tools;

use super::text;

/// The user of the image.
const IMAGE_USER: u32 = 10001;

/// Returns the services as Compose validates and resolves them.
fn services() -> Map<String, Value> {
    let hint = "micromamba install -c conda-forge docker-compose";
    let mut compose = tools::require("docker-compose", hint).unwrap();
    compose.arg("--file").arg(repository_path("docker/compose.yaml"));
    let project = process::run(compose.args(["--profile=cli", "config", "--format=json"])).unwrap();
    serde_json::from_str::<Value>(&project).unwrap()["services"].as_object().unwrap().clone()
}

fn strings(array: &Value) -> impl Iterator<Item = &str> {
    items(array).map(text)
}

fn mount_volumes(network: &Network, name: &str, service: &Value) {
    for volume in items(&service["volumes"]) {
        // The source of a bind mount is absolute, so it replaces the folder.
        let source = network.folder().join(text(&volume["source"]));
        let target = text(&volume["target"]);
        if volume["type"] == "volume" {
            fs::create_dir_all(&source).unwrap();
            // A new volume inherits the owner of its mount point in the image.
            let owner = (target == "/var/lib/tidewire").then_some(IMAGE_USER);
            chown(&source, owner, owner).unwrap();
        }
        network[name].mount(&source, target, volume["read_only"] == true).unwrap();
    }
}

fn service_command(host: &Host, service: &Value) -> Command {
    let directory = service["working_dir"].as_str().unwrap_or("/");
    let mut command = in_container(host, &IMAGE_USER.to_string(), directory);
    command.arg("tidewire").args(strings(&service["command"]));
    for (name, value) in service["environment"].as_object().into_iter().flatten() {
        command.env(name, text(value));
    }
    command
}

#[test]
#[ignore = "needs Compose"]
fn ports_are_on_loopback_and_mounted_files_exist() {
    for (name, service) in services() {
        for port in items(&service["ports"]) {
            assert_eq!(port["host_ip"], "127.0.0.1", "{name}");
        }
        for volume in items(&service["volumes"]).filter(|it| it["type"] == "bind") {
            assert!(fs::exists(text(&volume["source"])).unwrap(), "{name}: {volume}");
        }
    }
}

#[test(guarantee = "The Compose file forms a secure cluster")]
#[ignore = "needs Compose; needs root"]
fn services_form_a_secure_cluster_and_run_the_sample_task() {
    let services = services();
    let network = Network::new(&services.keys().collect::<Vec<_>>()).unwrap();
    install_image(&network).unwrap();
    let tidewire = services.iter().filter(|(_, it)| it["image"] == services["init"]["image"]);
    tidewire.clone().for_each(|(name, service)| mount_volumes(&network, name, service));

    let credentials = || {
        let mut init = in_container(&network["init"], "0", "/");
        process::run(init.args(strings(&services["init"]["entrypoint"]))).unwrap();
        network["init"].shell("sha256sum /run/config/*/* /run/*-password/*").unwrap()
    };
    assert_eq!(credentials(), credentials(), "a second start must keep the credentials");

    let servers = tidewire.filter(|(_, it)| it["command"].is_array());
    let servers: Vec<_> = servers.map(|(name, service)| (&network[name], service)).collect();
    let _processes: Vec<_> = servers
        .iter()
        .map(|(host, it)| host.spawn(&mut service_command(host, it)).unwrap())
        .collect();

    let postgres = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut shop = postgres.connect().unwrap();
    let password = network["init"].shell("cat /run/postgres-password/password").unwrap();
    shop.batch_execute(&format!("ALTER ROLE postgres PASSWORD '{password}'")).unwrap();
    shop.batch_execute(include_str!("../../../../docker/compose/shop.sql")).unwrap();
    network["postgres"].forward(5432, postgres.address().port).unwrap();
    forward_kafka(&network).unwrap();

    for (host, service) in &servers {
        let mut check = in_container(host, &IMAGE_USER.to_string(), "/");
        check.args(strings(&service["healthcheck"]["test"]).skip(1));
        until("the health check passes", || process::run(&mut check).map(Some));
    }
    let cli = Cli(&|| service_command(&network["cli"], &services["cli"]));
    cli.wait_for_secure_cluster(3).unwrap();
    cli.run("apply -f orders.yaml --start --wait").unwrap();
    shop.batch_execute("INSERT INTO orders (note) VALUES ('from compose')").unwrap();
    cli.wait_for_record("from compose").unwrap();

    let page = network["cli"].shell(
        "curl --fail --location --cookie '' --header 'Host: localhost' --header 'Origin: http://localhost' \
         --data-urlencode token@/etc/tidewire/admin.token http://console:7490/sign-in",
    );
    assert!(page.unwrap().contains("/tasks/orders"));

    let prometheus =
        fs::read_to_string(repository_path("docker/monitoring/prometheus.yml")).unwrap();
    let prometheus: Value = serde_saphyr::from_str(&prometheus).unwrap();
    let groups = items(&prometheus["scrape_configs"]).flat_map(|job| items(&job["static_configs"]));
    let targets: Vec<_> = groups.flat_map(|group| strings(&group["targets"])).collect();
    assert_eq!(targets.len(), servers.len() - 1, "only the console has no metrics");
    for target in targets {
        network["prometheus"]
            .shell(&format!("curl --fail http://{target}/metrics | grep ^tidewire_"))
            .unwrap();
    }
}
