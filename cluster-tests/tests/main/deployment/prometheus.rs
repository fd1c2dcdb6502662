//! A real Prometheus scrapes a secure cluster, with the shipped rules and dashboard queries.

use std::fs::{self, File};
use std::process::Command;

use serde_json::{Value, json};
use tidewire_cluster_tests::{TASK, kafka};
use tidewire_testbed::cluster::{Cluster, ClusterOptions, Member};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::task::CopyDocument;

use crate::source_options::until;
use crate::target_failures::acl_broker;
use crate::task_fixture::TIMEOUT;
use crate::task_totals::{deliver_100_rows, start};

const MONITORING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docker/monitoring");
const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
const COPY: &str = "scraped-copy";

fn http() -> ureq::Agent {
    let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
    config.timeout_global(Some(TIMEOUT)).build().into()
}

fn get(server: &Member, path: &str) -> (u16, String) {
    let mut response = http().get(format!("{}{path}", server.http)).call().unwrap();
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
}

/// Waits until the leader exports `sample`, which is a whole line.
pub(crate) fn wait_for_sample(cluster: &Cluster, sample: &str) {
    until(sample, || get(&cluster.leader().unwrap(), "/metrics").1.lines().any(|it| it == sample));
}

pub(crate) fn promtool(arguments: &[&str]) -> Command {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(MONITORING);
    command
}

struct Prometheus {
    url: String,
    _process: Process,
}

impl Prometheus {
    fn scraping(cluster: &Cluster) -> Self {
        let job = |name: &str, servers: &[Member]| {
            let targets: Vec<_> = servers.iter().map(|it| it.http.replace("http://", "")).collect();
            json!({"job_name": name, "static_configs": [{"targets": targets}]})
        };
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [format!("{MONITORING}/alerts.yml")],
            "scrape_configs": [
                job("tidewire-coordinator", cluster.coordinators()),
                job("tidewire-node", cluster.nodes()),
            ],
        });
        let config = cluster.document("prometheus", &config.to_string()).unwrap();
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let mut command = Command::new("prometheus");
        command.args(["--web.listen-address", &address, "--config.file"]).arg(config);
        command.arg("--storage.tsdb.path").arg(cluster.folder().join("prometheus-data"));
        let log = cluster.folder().join("prometheus.log");
        let mut process = Process::spawn("prometheus", &mut command, &log).unwrap();
        let url = format!("http://{address}");
        let is_ready =
            || http().get(format!("{url}/-/ready")).call().is_ok_and(|it| it.status() == 200);
        process.wait_ready(TIMEOUT, is_ready).unwrap();
        Self { url, _process: process }
    }

    /// Whether the query returns at least one number.
    fn has_data(&self, query: &str) -> bool {
        let request = http().get(format!("{}/api/v1/query", self.url)).query("query", query);
        let body: Value =
            serde_json::from_reader(request.call().unwrap().into_body().into_reader()).unwrap();
        let series = body["data"]["result"].as_array().unwrap_or_else(|| panic!("{query}: {body}"));
        series.iter().any(|series| series["value"][1] != "NaN")
    }

    fn wait_for(&self, query: &str) {
        until(query, || self.has_data(query));
    }
}

fn dashboard_queries() -> Vec<String> {
    let text =
        fs::read_to_string(format!("{MONITORING}/grafana/dashboards/tidewire.json")).unwrap();
    let text = text.replace("$task", ".*").replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries: Vec<_> = targets.map(|it| it["expr"].as_str().unwrap().to_owned()).collect();
    assert_eq!(queries.len(), text.matches("\"expr\"").count());
    queries
}

/// Asserts that `promtool` has no complaint about any server, and that together they export every
/// metric in the reference.
fn assert_metrics_are_complete_and_valid(cluster: &Cluster) {
    let reference = fs::read_to_string(REFERENCE).unwrap();
    let mut missing: Vec<_> =
        reference.split('`').filter(|it| it.starts_with("tidewire_")).collect();
    assert!(!missing.is_empty());
    until("every metric is exported", || {
        for server in cluster.coordinators().iter().chain(cluster.nodes()) {
            let (_, metrics) = get(server, "/metrics");
            missing.retain(|name| !metrics.contains(&format!("# TYPE {name} ")));
            let file = File::open(cluster.document("scrape", &metrics).unwrap()).unwrap();
            let lint = promtool(&["check", "metrics"]).stdin(file).output().unwrap();
            assert!(lint.status.success() && lint.stderr.is_empty(), "{lint:?}");
        }
        eprintln!("not exported yet: {missing:?}");
        missing.is_empty()
    });
}

/// Kills both followers and then the leader.
fn assert_quorum_loss_is_reported(cluster: &Cluster, prometheus: &Prometheus) {
    const ALERT: &str = r#"ALERTS{alertname="TidewireQuorumLost"}"#;
    prometheus.wait_for(&format!("absent({ALERT})"));
    let leader = cluster.leader().unwrap();
    for follower in cluster.coordinators().iter().filter(|it| **it != leader) {
        process::signal(follower.pid, Signal::KILL).unwrap();
    }
    prometheus.wait_for(&format!("{ALERT} and on () absent(tidewire_task_phase)"));
    for (server, reason) in [(&leader, "no quorum"), (&cluster.nodes()[0], "no leader")] {
        until(reason, || matches!(get(server, "/readyz"), (503, body) if body.contains(reason)));
        assert_eq!(get(server, "/healthz").0, 200);
    }
    assert!(!get(&leader, "/metrics").1.contains("tidewire_task"));
    process::signal(leader.pid, Signal::KILL).unwrap();
    prometheus.wait_for(&format!("{ALERT} and on () absent_over_time(tidewire_raft_term[3s])"));
    prometheus.wait_for("tidewire_shard_records_total");
}

#[test]
fn every_dashboard_query_selects_the_cluster() {
    for query in dashboard_queries() {
        let selectors = query.matches("tidewire_").chain(query.matches("process_")).count();
        assert_eq!(query.matches(r#"{cluster="$cluster""#).count(), selectors, "{query}");
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_configuration_and_the_rule_tests() {
    process::run(&mut promtool(&["check", "config", "--lint-fatal", "prometheus.yml"])).unwrap();
    process::run(&mut promtool(&["test", "rules", "alerts.test.yml"])).unwrap();
}

#[test]
#[ignore = "long"]
fn prometheus_scrapes_a_secure_cluster() {
    let mut fixture =
        start("scraped", ClusterOptions { secure: true, ..ClusterOptions::default() });
    let prometheus = Prometheus::scraping(&fixture.cluster);
    kafka().create_topic(COPY, 1, &[]).unwrap();
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = &format!("topics: [{{match: ['{COPY}']}}]");
    fixture
        .cluster
        .apply_and_start(&CopyDocument { name: COPY, source, target, lines }.yaml())
        .unwrap();
    prometheus.wait_for("sum(tidewire_ready) == 5");
    deliver_100_rows(&mut fixture);
    prometheus.wait_for(&format!("tidewire_task_records_total{{task='{TASK}'}} == 100"));
    prometheus.wait_for("count(tidewire_certificate_expiry_timestamp_seconds > time()) == 10");
    let backup = fixture.cluster.folder().join("scraped.backup");
    fixture.cluster.cli_ok(&["cluster", "backup", backup.to_str().unwrap()]).unwrap();
    fixture.cluster.cli_ok(&["token", "create", "expiring", "--role=viewer"]).unwrap();
    for query in dashboard_queries() {
        // Grafana's variable is empty if the series have no such label.
        prometheus.wait_for(&query.replace("$cluster", ""));
    }
    // A loaded test machine may really have a slow disk or a busy coordinator.
    prometheus.wait_for("absent(ALERTS{alertname!~'Tidewire(SlowRaftDisk|CoordinatorBusy)'})");

    // A failed precheck supplies the metric that exists only during an error.
    let broken = CopyDocument { name: "broken", source, target: source, lines }.yaml();
    let broken = fixture.cluster.document("broken", &broken).unwrap();
    let applied = fixture
        .cluster
        .cli(&["apply", "-f", broken.to_str().unwrap(), "--start", "--wait"])
        .unwrap();
    assert_eq!(applied.code, 5, "{applied:?}");
    // A throttled snapshot supplies the progress metrics.
    fixture.client.batch_execute("ANALYZE t").unwrap();
    let throttled = |yaml| format!("{yaml}\nsnapshot: {{mode: initial, rowsPerSecond: 1}}\n");
    fixture.start_task("loading", "scraped-loading", Format::DtsAvro, throttled).unwrap();
    assert_metrics_are_complete_and_valid(&fixture.cluster);
    fixture.cluster.cli_ok(&["task", "delete", "loading", "--yes"]).unwrap();
    prometheus.wait_for(
        "tidewire_task_error{task='broken'} unless on (task) tidewire_task_delay_seconds",
    );

    let disconnect = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
                      WHERE database = current_database()";
    fixture.client.batch_execute(disconnect).unwrap();
    prometheus.wait_for(&format!("tidewire_task_errors_total{{task='{TASK}'}} > 0"));
    fixture.cluster.cli_ok(&["task", "delete", COPY, "--yes"]).unwrap();
    prometheus.wait_for(&format!("absent({{task='{COPY}'}}) and on () sum(up) == 5"));
    assert_quorum_loss_is_reported(&fixture.cluster, &prometheus);
}
