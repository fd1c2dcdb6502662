//! The chart's manifests, rules and scripts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::wait::TIMEOUT;

use super::{Release, helm};
use crate::deployment::{promtool, text};

/// The commit of release 0.7.0.
const PREVIOUS_CHART: &str = "a69b41353be13ca99d4c4c6ca7717154829b7ac9";
/// The commit of release 0.2.0, whose values `--reuse-values` carries through every later upgrade.
const OLDEST_CHART: &str = "ca9f26ed983a117d262ff3e50f257e0dcb5325fe";

#[test(guarantee = "The Helm chart deploys its own release")]
fn chart_deploys_this_version_by_default() {
    let chart: Value =
        serde_saphyr::from_str(include_str!("../../../../../docker/helm/Chart.yaml")).unwrap();
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
#[ignore = "needs Helm"]
fn optional_values_reach_the_pods() {
    let release = Release::render(
        "node.drainSeconds=100,node.filesSecret=passwords,node.extraArgs={--capacity=7},\
         podMonitor.enabled=true,coordinator.storage.className=fast",
    );
    let claim = &release.spec("StatefulSet", "coordinator")["volumeClaimTemplates"][0];
    assert_eq!(claim["spec"]["storageClassName"], "fast");
    let node = release.pod("node", "a").spec;
    let arguments: Vec<_> = items(&node["containers"][0]["args"]).map(text).collect();
    for expected in ["--drain=100s", "--allow-file=/etc/tidewire/secrets", "--capacity=7"] {
        assert!(arguments.contains(&expected), "{arguments:?}");
    }
    assert!(!arguments.contains(&"--allow-drills"));
    assert!(node["terminationGracePeriodSeconds"].as_u64() > Some(100));
    assert!(release.find("Service", "console").is_none());

    let release = Release::render("node.rackLabel=topology.kubernetes.io/zone");
    let node = &release.spec("Deployment", "node")["template"]["spec"]["containers"][0];
    let rack = items(&node["env"]).find(|it| it["name"] == "TIDEWIRE_NODE_RACK").unwrap();
    let field = &rack["valueFrom"]["fieldRef"]["fieldPath"];
    assert_eq!(field, "metadata.labels['topology.kubernetes.io/zone']");

    let release = Release::render("console.tlsSecret=web,console.hosts={console.example.com}");
    let console = release.pod("console", "a").spec.to_string();
    let expected = ["--listen=0.0.0.0:7490", "--host=console.example.com", "--tls-key=", "HTTPS"];
    assert_mentions(&console, &expected);
    assert!(release.find("Service", "console").is_some());

    for (key, value) in [
        ("antiAffinity", "coordinator.antiAffinity=x"),
        ("keep", "backup.keep=0"),
        ("nodes", "nodes.replicas=3"),
        ("replica", "node.replica=3"),
        ("limit", "tasks.resources.limit.memory=1Gi"),
        ("console.hosts", "console.ingress.enabled=true"),
    ] {
        let error = helm(&repository_path("docker/helm"), &["template"], value).unwrap_err();
        assert!(error.to_string().contains(key), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn nodes_are_spread_and_replaced_without_losing_capacity() {
    let release = Release::render("node.tolerations[0].key=own");
    let update = &release.spec("Deployment", "node")["strategy"]["rollingUpdate"];
    assert_eq!(update["maxUnavailable"], 0);
    let node = release.pod("node", "a").spec;
    assert_eq!(items(&node["initContainers"][0]["args"]).count(), 3);
    assert_eq!(node["topologySpreadConstraints"][0]["matchLabelKeys"][0], "pod-template-hash");
    let tolerations = items(&node["tolerations"]).map(|it| [&it["key"], &it["tolerationSeconds"]]);
    assert_eq!(
        json!(Vec::from_iter(tolerations)),
        json!([
            ["own", null],
            ["node.kubernetes.io/unreachable", 30],
            ["node.kubernetes.io/not-ready", 30]
        ])
    );

    let release = Release::render("node.antiAffinity=required");
    assert_eq!(release.spec("Deployment", "node")["strategy"]["rollingUpdate"]["maxSurge"], 0);
}

#[test]
#[ignore = "needs Helm"]
fn release_of_the_previous_chart_can_be_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    // `--reuse-values` combines the new templates with the old values.yaml.
    let script = format!(
        r#"git archive --prefix=old/ {PREVIOUS_CHART}:docker | tar -xC "$0"
           for commit in {OLDEST_CHART} {PREVIOUS_CHART}; do
               cp -RL docker/helm "$0/$commit"
               git show "$commit:docker/helm/values.yaml" > "$0/$commit/values.yaml"
           done"#
    );
    let mut shell = Command::new("sh");
    shell.current_dir(repository_path("")).args(["-ec", &script]).arg(folder.path());
    process::run(&mut shell).unwrap();
    let all = "podMonitor.enabled=true,prometheusRule.enabled=true,backup.enabled=true";
    for values in ["allowDrills=true", all] {
        for commit in [OLDEST_CHART, PREVIOUS_CHART] {
            let reused = Release::of_chart(&folder.path().join(commit), values);
            assert_eq!(reused, Release::render(values), "{commit}");
        }
    }

    let releases = [Release::of_chart(&folder.path().join("old/helm"), all), Release::render(all)];
    let [old, new] = releases.each_ref().map(|it| it.spec("StatefulSet", "coordinator"));
    for key in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"] {
        assert_eq!(old[key], new[key], "{key} is immutable");
    }
    let [old, new] = [old, new].map(|it| &it["template"]["spec"]["containers"][0]["args"]);
    assert_eq!(old, new);
    for role in ["console", "node"] {
        let [old, new] = releases.each_ref().map(|it| &it.spec("Deployment", role)["selector"]);
        assert_eq!(old, new, "{role}");
    }
}

#[test]
#[ignore = "needs Helm; needs Prometheus"]
fn rules_of_a_release_see_only_its_series() {
    let release = Release::render(
        "podMonitor.enabled=true,prometheusRule.enabled=true,\
         prometheusRule.disabledAlerts={TidewireServerNotReady}",
    );
    let label = json!({"targetLabel": "cluster", "replacement": "tidewire/tidewire"});
    for role in ["coordinator", "node"] {
        let endpoint = &release.spec("PodMonitor", role)["podMetricsEndpoints"][0];
        assert!(items(&endpoint["relabelings"]).any(|it| *it == label), "{endpoint}");
    }
    let rules = release.spec("PrometheusRule", "alerts");
    let source = include_str!("../../../../../docker/monitoring/alerts.yml");
    let count = items(&rules["groups"]).flat_map(|it| items(&it["rules"])).count();
    assert_eq!(count + 1, source.matches("- alert:").count());

    // Service discovery has lost all pods of this release, and another one has a failed task.
    let series = |series: &str| json!({"series": series, "values": "1x5"});
    let firing = |alert: &str| {
        let labels = format!("{{alertname='{alert}',cluster='tidewire/tidewire'}}");
        json!({"labels": labels, "value": 1})
    };
    let test = json!({"rule_files": ["rules.json"], "tests": [{
        "interval": "1m",
        "input_series": [
            series("tidewire_raft_is_leader{cluster='other'}"),
            series("tidewire_task_phase{cluster='other',task='a',phase='Failed'}"),
            series("tidewire_task_health{cluster='tidewire/tidewire',task='b',health='degraded'}"),
        ],
        "promql_expr_test": [{
            "expr": "count by (alertname, cluster) (ALERTS{alertstate='firing'})",
            "eval_time": "5m",
            "exp_samples": [firing("TidewireQuorumLost"), firing("TidewireTaskDegraded")],
        }],
    }]});
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("rules.json"), rules.to_string()).unwrap();
    fs::write(folder.path().join("test.json"), test.to_string()).unwrap();
    process::run(promtool(&["test", "rules", "test.json"]).current_dir(&folder)).unwrap();
}

#[test(guarantee = "A node's pod waits only for older coordinators that answer")]
fn node_pod_waits_only_for_older_coordinators_that_answer() {
    let cluster = TestCluster::start(1, 1);
    let (coordinator, folder) = (&cluster.coordinators()[0], cluster.folder());
    let log = folder.join("wait.log");
    let start = |version: &str| {
        let binary = folder.join("tidewire");
        let script = r#"[ "$1" = --version ] && echo "tidewire $VERSION" || exec "$REAL" "$@""#;
        fs::write(&binary, script).unwrap();
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = Command::new("sh");
        command.arg(repository_path("docker/helm/files/wait-for-coordinators.sh"));
        command.arg(coordinator.http.trim_start_matches("http://"));
        command.env("VERSION", version).env("REAL", tidewire_testbed::cluster::binary().unwrap());
        command.env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()));
        command
    };
    for version in ["0.0.1", env!("CARGO_PKG_VERSION")] {
        assert_eq!(process::run(&mut start(version)).unwrap(), "");
    }
    let mut waiting = Process::spawn("wait", &mut start("100.0.0"), &log).unwrap();
    waiting.wait_ready(TIMEOUT, || process::tail(&log, 500).contains("to 100.0.0")).unwrap();
    assert!(waiting.is_running());
    cluster.kill(&coordinator.name).unwrap();
    process::run(&mut start("100.0.0")).unwrap();
}

#[test]
#[ignore = "needs Helm"]
fn job_applies_the_declared_documents() -> Result<()> {
    let keys = "apiVersion=tidewire/v2 kind=kafka_connection name=bus brokers=k1:9092";
    let values = keys.split(' ').map(|it| format!("tasks.documents[0].{it},")).collect::<String>();
    let release = Release::render(&format!("{values}tasks.prune=true"));
    let directory = tempfile::tempdir()?;
    for (name, document) in release.find("ConfigMap", "tasks").unwrap()["data"].as_object().unwrap()
    {
        fs::write(directory.path().join(name), text(document))?;
    }
    let arguments = &release.spec("Job", "tasks")["template"]["spec"]["containers"][0]["args"];
    let arguments = items(arguments).map(text).take_while(|it| !it.starts_with("--ca"));
    let line = Vec::from_iter(arguments).join(" ");
    let line = line.replace("/etc/tidewire/tasks", directory.path().to_str().unwrap());
    assert_eq!(TestCluster::start(1, 1).query(&line)[0]["outcome"], "created");
    assert!(Release::render("tasks.prune=true").find("Job", "tasks").is_none());
    Ok(())
}
