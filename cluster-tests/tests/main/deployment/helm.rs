//! Renders the Helm chart, and runs its pods on test hosts, without Kubernetes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tidewire_cluster_tests::deployment::{
    Cli, as_user, guide_block, install_binary, items, repository_path, retry,
};
use tidewire_testbed::cluster::{self, isolated_command};
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::tools;

use crate::lost_coordinators::empty_cluster;
use crate::prometheus::promtool;
use crate::task_fixture::TIMEOUT;

const GUIDE: &str = "kubernetes.md";
/// The commit of release 0.2.0.
const PREVIOUS_CHART: &str = "ca9f26ed";

/// Stands in for `helm` and `kubectl -n tidewire` on the host of the first coordinator.
const KUBECTL: &str = r#"
helm() { :; }
kubectl() {
    case "$3 $4" in
        "create secret") install -D /dev/stdin "tidewire-cluster/${6#tidewire-}/${8%%=*}" ;;
        "exec tidewire-coordinator-0") setpriv --reuid 10001 --regid 10001 --clear-groups "${@:6}" ;;
    esac
}
"#;

fn helm(chart: &Path, arguments: &[&str], values: &str) -> Result<String> {
    let mut helm = tools::require("helm", "micromamba install -c conda-forge kubernetes-helm")?;
    helm.args(arguments).arg(chart);
    process::run(helm.args([
        "--namespace=tidewire",
        "--kube-version=1.30.0",
        "--set=image.repository=tidewire",
        "--set",
        values,
    ]))
}

/// The objects of the release `tidewire`.
#[derive(Debug, PartialEq)]
struct Release(Vec<Value>);

impl Release {
    fn render(values: &str) -> Self {
        Self::of_chart(&repository_path("docker/helm"), values)
    }

    fn of_chart(chart: &Path, values: &str) -> Self {
        helm(chart, &["lint", "--strict"], values).unwrap();
        let manifests = helm(chart, &["template", "tidewire"], values).unwrap();
        Self(manifests.split("\n---\n").map(|it| serde_saphyr::from_str(it).unwrap()).collect())
    }

    fn find(&self, kind: &str, role: &str) -> Option<&Value> {
        let name = format!("tidewire-{role}");
        self.0.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == *name)
    }

    fn spec(&self, kind: &str, role: &str) -> &Value {
        &self.find(kind, role).unwrap_or_else(|| panic!("no {kind} for {role}"))["spec"]
    }

    fn coordinators(&self) -> Vec<Pod> {
        let set = self.spec("StatefulSet", "coordinator");
        let pod = |ordinal| {
            let name = format!("tidewire-coordinator-{ordinal}");
            let host = format!("{name}.{}.tidewire.svc", text(&set["serviceName"]));
            Pod { name, host, spec: set["template"]["spec"].clone() }
        };
        (0..set["replicas"].as_u64().unwrap()).map(pod).collect()
    }

    /// Returns a pod of a Deployment, with a name like those that Kubernetes generates.
    fn pod(&self, role: &str, suffix: &str) -> Pod {
        Pod::new(&format!("{role}-7d9c5b8f6d-{suffix}"), self.spec("Deployment", role))
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

struct Pod {
    name: String,
    host: String,
    spec: Value,
}

impl Pod {
    fn new(name: &str, workload: &Value) -> Self {
        let name = format!("tidewire-{name}");
        Self { host: name.clone(), name, spec: workload["template"]["spec"].clone() }
    }

    /// Creates the volumes as the kubelet does, owned by root and `fsGroup`. The guide creates the
    /// Secret `tidewire-NAME` from the directory `NAME`, which is read from `admin`.
    fn mount(&self, network: &Network, admin: &Host) {
        let (host, group) = (&network[&self.host], &self.spec["securityContext"]["fsGroup"]);
        for mount in items(&self.spec["containers"][0]["volumeMounts"]) {
            let path = text(&mount["mountPath"]);
            let volume = items(&self.spec["volumes"]).find(|it| it["name"] == mount["name"]);
            let volume = volume.unwrap_or(&Value::Null);
            if let Some(secret) = volume["secret"]["secretName"].as_str() {
                let name = secret.strip_prefix("tidewire-").unwrap();
                let mode = volume["secret"]["defaultMode"].as_u64().unwrap();
                admin.copy_to(&format!("tidewire-cluster/{name}"), host).unwrap();
                let keys = volume["secret"]["items"][0]["key"].as_str().unwrap_or("*");
                let script = format!(
                    "install -D -g {group} -m {mode:o} -t {path}/..data {name}/{keys}
                     ln -srf {path}/..data/* {path}"
                );
                host.shell(&script).unwrap();
            } else if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
                let source = network.folder().join(claim);
                host.shell(&format!("install -d -g {group} -m 2775 {}", source.display())).unwrap();
                host.mount(&source, path, mount["readOnly"] == true).unwrap();
            } else {
                host.shell(&format!("install -d -g {group} -m 2775 {path}")).unwrap();
            }
        }
    }

    fn command(&self, container: &Value, network: &Network) -> Command {
        let user = self.spec["securityContext"]["runAsUser"].to_string();
        let mut command = as_user(&network[&self.host], &user);
        if container["command"].is_null() {
            command.arg("tidewire");
        }
        let arguments = items(&container["command"]).chain(items(&container["args"]));
        command.args(arguments.map(|it| text(it).replace("$(POD_NAME)", &self.name)));
        command
    }

    fn start(&self, network: &Network) -> Process {
        self.mount(network, &network["workstation"]);
        for container in items(&self.spec["initContainers"]) {
            process::run(&mut self.command(container, network)).unwrap();
        }
        let mut command = self.command(&self.spec["containers"][0], network);
        network[&self.host].spawn(&mut command).unwrap()
    }

    /// Like the kubelet, addresses the pod by its IP address.
    fn probe(&self, probe: &str, network: &Network) -> Result<String> {
        let container = &self.spec["containers"][0];
        let request = &container[probe]["httpGet"];
        let port = items(&container["ports"]).find(|it| it["name"] == request["port"]).unwrap();
        let (port, path) = (&port["containerPort"], text(&request["path"]));
        network["workstation"].shell(&format!(
            "read -r ip _ < <(grep -F ' {}' /etc/hosts)
             [[ $ip != *:* ]] || ip=[$ip]
             curl --fail --globoff \"http://$ip:{port}{path}\"",
            self.host
        ))
    }
}

/// Creates a host for each pod, and a workstation with the cluster's credentials.
fn network_for<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Network {
    let names: Vec<_> = pods.into_iter().map(|it| &*it.host).chain(["workstation"]).collect();
    let network = Network::new(&names).unwrap();
    install_binary(&network).unwrap();
    network["workstation"].shell(&guide_block(GUIDE, "Create the credentials").unwrap()).unwrap();
    network
}

/// Returns the host of `coordinator` with a CLI profile: a forwarded port leads to its loopback.
fn connect<'a>(network: &'a Network, coordinator: &Pod, nodes: usize) -> &'a Host {
    let host = &network[&coordinator.host];
    network["workstation"].copy_to("tidewire-cluster", host).unwrap();
    retry(|| host.shell(&guide_block(GUIDE, "Connect")?)).unwrap();
    Cli(&|| host.command("tidewire")).wait_for_secure_cluster(nodes).unwrap();
    host
}

#[test]
fn chart_deploys_this_version_by_default() {
    let chart: Value =
        serde_saphyr::from_str(include_str!("../../../docker/helm/Chart.yaml")).unwrap();
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
#[ignore = "long"]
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

    let release = Release::render("console.tlsSecret=web,console.hosts={console.example.com}");
    let console = release.pod("console", "a").spec.to_string();
    for expected in ["--listen=0.0.0.0:7490", "--host=console.example.com", "--tls-key=", "HTTPS"] {
        assert!(console.contains(expected), "{console}");
    }
    assert!(release.find("Service", "console").is_some());

    for (key, value) in [("antiAffinity", "coordinator.antiAffinity=x"), ("keep", "backup.keep=0")]
    {
        let error = helm(&repository_path("docker/helm"), &["template"], value).unwrap_err();
        assert!(error.to_string().contains(key), "{error}");
    }
}

#[test]
#[ignore = "long"]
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
#[ignore = "long"]
fn release_of_the_previous_chart_can_be_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    // `--reuse-values` combines the new templates with the old values.yaml.
    let script = format!(
        r#"git archive --prefix=old/ {PREVIOUS_CHART}:docker/helm | tar -xC "$0"
           cp -RL docker/helm "$0/reused" && cp "$0/old/values.yaml" "$0/reused""#
    );
    let mut shell = Command::new("sh");
    shell.current_dir(repository_path("")).args(["-ec", &script]).arg(folder.path());
    process::run(&mut shell).unwrap();
    let all = "podMonitor.enabled=true,prometheusRule.enabled=true,backup.enabled=true";
    for values in ["allowDrills=true", all] {
        let reused = Release::of_chart(&folder.path().join("reused"), values);
        assert_eq!(reused, Release::render(values));
    }

    let releases = [Release::of_chart(&folder.path().join("old"), all), Release::render(all)];
    let [old, new] = releases.each_ref().map(|it| it.spec("StatefulSet", "coordinator"));
    for key in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"] {
        assert_eq!(old[key], new[key], "{key} is immutable");
    }
    let [old, new] = [old, new].map(|it| &it["template"]["spec"]["containers"][0]["args"]);
    assert_eq!(old, new);
    let [old, new] = releases.each_ref().map(|it| &it.spec("Deployment", "console")["selector"]);
    assert_eq!(old, new);
}

#[test]
#[ignore = "long"]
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
    let source = include_str!("../../../docker/monitoring/alerts.yml");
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

#[test]
fn node_pod_waits_only_for_older_coordinators_that_answer() {
    let cluster = empty_cluster();
    let (coordinator, folder) = (&cluster.coordinators()[0], cluster.folder());
    let log = folder.join("wait.log");
    let start = |version: &str| {
        let binary = folder.join("tidewire");
        fs::write(&binary, format!("echo tidewire {version}")).unwrap();
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = Command::new("sh");
        command.arg(repository_path("docker/helm/files/wait-for-coordinators.sh"));
        command.arg(coordinator.http.trim_start_matches("http://"));
        command.env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()));
        command
    };
    for version in ["0.0.1", env!("CARGO_PKG_VERSION")] {
        assert_eq!(process::run(&mut start(version)).unwrap(), "");
    }
    let mut waiting = Process::spawn("wait", &mut start("100.0.0"), &log).unwrap();
    waiting.wait_ready(TIMEOUT, || process::tail(&log, 500).contains("to 100.0.0")).unwrap();
    assert!(waiting.is_running());
    process::signal(coordinator.pid, Signal::KILL).unwrap();
    process::run(&mut start("100.0.0")).unwrap();
}

#[test]
fn secure_cluster_listens_and_advertises_on_ipv6() -> Result<()> {
    let (folder, binary) = (tempfile::tempdir()?, cluster::binary()?.canonicalize()?);
    let (address, http) = (format!("[::1]:{}", free_port()?), format!("[::1]:{}", free_port()?));
    let command = |arguments: &str| {
        let mut command = isolated_command(&binary);
        command.current_dir(&folder).args(arguments.split_whitespace());
        command
    };
    let init = format!("cluster init --dir=c --data-dir=d --nodes=n1 --coordinators=c1={address}");
    process::run(&mut command(&init))?;
    let log = folder.path().join("log");
    let start = |arguments: &str| Process::spawn("server", &mut command(arguments), &log);
    let _coordinator = start("coordinator --config=c/c1/coordinator.yaml --bootstrap-wait=0s")?;
    let _node = start(&format!("node --config=c/n1/node.yaml --http-listen={http}"))?;

    let client =
        format!("--endpoint={address} --ca=c/admin/ca.crt --token-file=c/admin/admin.token");
    let status = Cli(&|| command(&client))
        .wait_for("cluster status", |status| status["nodes"][0]["state"] == "ready")?;
    ensure!(status["members"][0]["address"] == *address, "{status}");
    let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
    retry(|| Ok(agent.get(format!("http://{http}/readyz")).call()?)).map(drop)
}

#[test]
#[ignore = "long"]
fn pods_form_a_secure_cluster_and_replace_a_dead_node() {
    let release = Release::render("allowDrills=true");
    let [first, second, spare] = ["aaaaa", "bbbbb", "ccccc"].map(|it| release.pod("node", it));
    let (coordinators, console) = (release.coordinators(), release.pod("console", "aaaaa"));
    // Nodes first, so that only the last pod completes the cluster.
    let pods: Vec<_> = [&first, &second].into_iter().chain(&coordinators).collect();
    let network = network_for(pods.iter().copied().chain([&spare, &console]));
    let workstation = &network["workstation"];
    workstation
        .shell("printf '\\ntiming: {forget: 15s}' >> tidewire-cluster/coordinator/coordinator.yaml")
        .unwrap();

    let mut processes = Vec::new();
    for pod in &pods {
        processes.push(pod.start(&network));
        retry(|| pod.probe("startupProbe", &network)).unwrap();
        pod.probe("livenessProbe", &network).unwrap();
        if processes.len() < pods.len() {
            assert!(pod.probe("readinessProbe", &network).is_err(), "{} is ready", pod.name);
        }
    }
    for pod in &pods {
        retry(|| pod.probe("readinessProbe", &network)).unwrap();
    }
    let admin = connect(&network, &coordinators[2], 2);

    let _console = console.start(&network);
    let token = workstation.shell("cat tidewire-cluster/admin/admin.token").unwrap();
    let sign_in = format!(
        "curl --fail --location --cookie '' --header 'Origin: http://localhost:7490' \
         --data 'next=/cluster&token={}' http://localhost:7490/sign-in",
        token.trim()
    );
    assert!(retry(|| network[&console.host].shell(&sign_in)).unwrap().contains(&second.name));
    assert!(workstation.shell(&format!("curl http://{}:7490/healthz", console.host)).is_err());

    // One machine dies with a coordinator and a node.
    drop([processes.remove(2), processes.remove(0)]);
    let _spare = spare.start(&network);
    let is_replaced = |nodes: &Value| {
        let ready = items(nodes).filter(|it| it["state"] == "ready").map(|it| text(&it["id"]));
        items(nodes).count() == 2 && ready.eq([&*second.name, &*spare.name])
    };
    Cli(&|| admin.command("tidewire")).wait_for("nodes list", is_replaced).unwrap();
}

#[test]
#[ignore = "long"]
fn pods_work_without_ipv4() {
    let release = Release::render("ipv6=true,console.allowHttp=true");
    let mut pods = release.coordinators();
    pods.extend(["node", "console"].map(|role| release.pod(role, "aaaaa")));
    let network = network_for(&pods);
    let mut table = vec!["::1 localhost\n".to_owned()];
    for (host, number) in network.hosts().iter().zip(1..) {
        let address = format!("2001:db8::{number}");
        host.shell(&format!("ip -4 addr flush eth0; ip addr add {address}/64 dev eth0 nodad"))
            .unwrap();
        table.push(format!("{address} {}\n", host.name()));
    }
    network.hosts().iter().try_for_each(|host| host.write("/etc/hosts", &table.concat())).unwrap();

    let _processes: Vec<_> = pods.iter().map(|pod| pod.start(&network)).collect();
    for pod in &pods {
        retry(|| pod.probe("readinessProbe", &network)).unwrap();
    }
    connect(&network, &pods[0], 1);
}

#[test]
#[ignore = "long"]
fn backup_of_the_cron_job_is_restored_as_the_guide_describes() -> Result<()> {
    let release = Release::render("backup.enabled=true,backup.keep=2");
    let (coordinators, node) = (release.coordinators(), release.pod("node", "aaaaa"));
    let job = Pod::new("backup", &release.spec("CronJob", "backup")["jobTemplate"]["spec"]);
    let network = network_for(coordinators.iter().chain([&node, &job]));
    let start = || Vec::from_iter(coordinators.iter().map(|pod| pod.start(&network)));
    let (processes, _node) = (start(), node.start(&network));
    let admin = connect(&network, &coordinators[0], 1);
    let guide = |heading: &str, input: &str| {
        admin.shell(&format!("exec <<< '{input}'{KUBECTL}{}", guide_block(GUIDE, heading)?))
    };
    let run_job = || {
        job.mount(&network, admin);
        process::run(&mut job.command(&job.spec["containers"][0], &network))
    };

    admin.shell("echo value | tidewire secret set backed-up")?;
    guide("Back up", "")?;
    let backups = network.folder().join("tidewire-backup");
    fs::create_dir(&backups)?;
    let earlier = ["other-20200101", "tidewire-20200101", "tidewire-20200102"];
    let earlier = earlier.map(|it| backups.join(format!("{it}T000000Z.backup")));
    earlier.iter().try_for_each(|it| fs::write(it, ""))?;
    run_job()?;
    ensure!(earlier.each_ref().map(|it| it.exists()) == [true, false, true]);

    drop(processes);
    for pod in &coordinators {
        network[&pod.host].shell("rm -r /var/lib/tidewire/data")?;
    }
    let restoring = Release::render("backup.enabled=true,coordinator.restoring=true");
    let [idle] = &restoring.coordinators()[..] else { panic!("one pod must run") };
    ensure!(idle.spec["containers"][0]["livenessProbe"].is_null());
    ensure!(restoring.spec("CronJob", "backup")["suspend"] == true);
    let idle = idle.start(&network);
    let report = guide("2. Restore the backup", "")?;
    drop(idle);

    let _processes = start();
    for pod in &coordinators {
        retry(|| pod.probe("readinessProbe", &network))?;
    }
    ensure!(run_job().is_err() && earlier[2].exists(), "a failed job must delete nothing");
    guide("4. Update the clients", report.lines().last().unwrap())?;
    Cli(&|| admin.command("tidewire")).wait_for_secure_cluster(1)?;
    ensure!(admin.shell("tidewire secret list")?.contains("backed-up"));
    run_job().map(drop)
}
