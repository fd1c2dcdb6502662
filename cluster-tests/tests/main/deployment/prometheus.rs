//! A real Prometheus scrapes a secure cluster, with the shipped rules and dashboard queries.

use std::fs::File;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::Member;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::tools;
use tidewire_testbed::wait::TIMEOUT;

use super::{http, promtool, text};

const DASHBOARD: &str =
    include_str!("../../../../docker/monitoring/grafana/dashboards/tidewire.json");
const REFERENCE: &str = include_str!("../../../../docs/reference/metrics.md");
const COPY: &str = "scraped-copy";

fn get(server: &Member, path: &str) -> (u16, String) {
    let mut response = http().get(format!("{}{path}", server.http)).call().unwrap();
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
}

struct Prometheus {
    url: String,
    _process: Process,
}

impl Prometheus {
    fn scraping(cluster: &TestCluster) -> Self {
        let job = |name: &str, servers: &[Member]| {
            let targets: Vec<_> = servers.iter().map(|it| it.http.replace("http://", "")).collect();
            json!({"job_name": name, "static_configs": [{"targets": targets}]})
        };
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [repository_path("docker/monitoring/alerts.yml")],
            "scrape_configs": [
                job("tidewire-coordinator", cluster.coordinators()),
                job("tidewire-node", cluster.nodes()),
            ],
        });
        let config = cluster.file(config);
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let mut command = tools::require("prometheus", "apt install prometheus").unwrap();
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
    let source = DASHBOARD.replace("$task", ".*").replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&source).unwrap();
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let queries: Vec<_> = targets.map(|it| text(&it["expr"]).to_owned()).collect();
    assert_eq!(queries.len(), source.matches("\"expr\"").count());
    queries
}

/// Asserts that `promtool` has no complaint about any server, and that together they export every
/// metric in the reference.
fn assert_metrics_are_complete_and_valid(cluster: &TestCluster) {
    let mut missing: Vec<_> =
        REFERENCE.split('`').filter(|it| it.starts_with("tidewire_")).collect();
    // Only `tidewire run` exports this one, and its tests check that.
    missing.retain(|name| *name != "tidewire_task_file_differs");
    assert!(!missing.is_empty());
    until("every metric is exported", || {
        for server in cluster.coordinators().iter().chain(cluster.nodes()) {
            let (_, metrics) = get(server, "/metrics");
            missing.retain(|name| !metrics.contains(&format!("# TYPE {name} ")));
            let file = File::open(cluster.file(metrics)).unwrap();
            let lint = promtool(&["check", "metrics"]).stdin(file).output().unwrap();
            assert!(lint.status.success() && lint.stderr.is_empty(), "{lint:?}");
        }
        ensure!(missing.is_empty(), "not exported: {missing:?}");
        Ok(true)
    });
}

/// Kills both followers and then the leader.
fn assert_quorum_loss_is_reported(cluster: &TestCluster, prometheus: &Prometheus) {
    const ALERT: &str = r#"ALERTS{alertname="TidewireQuorumLost"}"#;
    prometheus.wait_for(&format!("absent({ALERT})"));
    let leader = cluster.wait_for_leader(None).unwrap();
    for follower in cluster.coordinators().iter().filter(|it| **it != leader) {
        cluster.kill(&follower.name).unwrap();
    }
    prometheus.wait_for(&format!("{ALERT} and on () absent(tidewire_task_phase)"));
    for (server, reason) in [(&leader, "no quorum"), (&cluster.nodes()[0], "no leader")] {
        until(reason, || matches!(get(server, "/readyz"), (503, body) if body.contains(reason)));
        assert_eq!(get(server, "/healthz").0, 200);
        let health = |path: &str| cluster.output(&format!("health {}{path}", server.http)).code;
        assert_eq!([health(""), health("/healthz")], [1, 0]);
    }
    assert!(!get(&leader, "/metrics").1.contains("tidewire_task"));
    cluster.kill(&leader.name).unwrap();
    until("health finds no server", || {
        cluster.output(&format!("health {}", leader.http)).code == 6
    });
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

#[test(guarantee = "The shipped alert rules fire as documented")]
#[ignore = "needs Prometheus"]
fn promtool_accepts_the_configuration_and_the_rule_tests() {
    process::run(&mut promtool(&["check", "config", "--lint-fatal", "prometheus.yml"])).unwrap();
    process::run(&mut promtool(&["test", "rules", "alerts.test.yml", "backups.test.yml"])).unwrap();
}

#[test(guarantee = "The shipped alert rules and dashboard work with the exported metrics")]
#[ignore = "needs Prometheus"]
fn prometheus_scrapes_a_secure_cluster() {
    let mut task = CdcTask::named("scraped").cluster(TestCluster::secure(3, 2)).start();
    let cluster = &task.cluster.clone();
    let prometheus = Prometheus::scraping(cluster);
    kafka().create_topic(COPY, 1, &[]).unwrap();
    let copy = Document::copy(COPY, &kafka().bootstrap(), &acl_broker().bootstrap());
    let copy = copy.with(&format!("topics: [{{match: [{COPY}]}}]"));
    cluster.apply(&copy, "--start --wait");
    prometheus.wait_for("sum(tidewire_ready) == 5");
    task.insert(1..=100);
    prometheus.wait_for("tidewire_task_records_total{task='scraped'} == 100");
    prometheus.wait_for("count(tidewire_certificate_expiry_timestamp_seconds > time()) == 10");
    cluster.run(&format!("cluster backup {}/scraped.backup", cluster.folder().display()));
    cluster.run("token create expiring --role=viewer");
    for query in dashboard_queries() {
        // Grafana's variable is empty if the series have no such label.
        prometheus.wait_for(&query.replace("$cluster", ""));
    }
    // A loaded test machine may really have a slow disk or a busy coordinator.
    prometheus.wait_for("absent(ALERTS{alertname!~'Tidewire(SlowRaftDisk|CoordinatorBusy)'})");

    // A failed precheck supplies the metric that exists only during an error.
    let broken = cluster.file(copy.with("name: broken").brokers("target", &kafka().bootstrap()));
    cluster.exits(&format!("apply -f {broken} --start --wait"), 5, &[]);
    // A throttled snapshot supplies the progress metrics.
    task.sql("ANALYZE t");
    let throttled = "snapshot: {mode: initial, rowsPerSecond: 1}";
    task.start_sibling("scraped-loading", Format::DtsAvro, throttled).unwrap();
    task.sql("ALTER TABLE t ADD drifted int DEFAULT 1");
    assert_metrics_are_complete_and_valid(cluster);
    task.run("dismiss");
    cluster.run("task delete scraped-loading --yes");
    prometheus.wait_for(
        "tidewire_task_error{task='broken'} unless on (task) tidewire_task_delay_seconds",
    );

    // The deletion may move the shard, and a shard that is stopping reports no error.
    until("a lost connection is counted", || {
        task.kill_walsender();
        prometheus.has_data("tidewire_task_errors_total{task='scraped'} > 0")
    });
    (cluster, COPY).run("delete --yes");
    prometheus.wait_for(&format!("absent({{task='{COPY}'}}) and on () sum(up) == 5"));
    assert_quorum_loss_is_reported(cluster, &prometheus);
}
