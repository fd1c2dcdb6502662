//! Runs the pods of the Helm chart on test hosts, without Kubernetes.

use anyhow::Result;
use serde_json::Value;
use tidewire_cluster_tests::deployment::{
    Cli, as_user, guide_block, install_binary, items, repository_path, retry,
};
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::process::{self, Process};
use tidewire_testbed::tools;

const GUIDE: &str = "kubernetes.md";

fn helm(arguments: &[&str], values: &str) -> Result<String> {
    let mut helm = tools::require("helm", "micromamba install -c conda-forge kubernetes-helm")?;
    helm.args(arguments).arg(repository_path("docker/helm"));
    process::run(helm.args([
        "--namespace=tidewire",
        "--set=image.repository=tidewire",
        "--set",
        values,
    ]))
}

fn objects(kind: &str, values: &str) -> Vec<Value> {
    helm(&["lint", "--strict"], values).unwrap();
    let manifests = helm(&["template", "tidewire"], values).unwrap();
    let objects = manifests.split("\n---\n").map(|it| serde_saphyr::from_str::<Value>(it).unwrap());
    objects.filter(|object| object["kind"] == kind).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

struct Pod<'a> {
    name: String,
    host: String,
    spec: &'a Value,
}

impl<'a> Pod<'a> {
    fn of_deployment(deployment: &'a Value) -> Self {
        let name = text(&deployment["metadata"]["name"]).to_owned();
        Self { host: name.clone(), name, spec: &deployment["spec"]["template"]["spec"] }
    }

    fn all_of(set: &'a Value) -> impl Iterator<Item = Self> {
        (0..set["spec"]["replicas"].as_u64().unwrap()).map(|ordinal| {
            let name = format!("{}-{ordinal}", text(&set["metadata"]["name"]));
            let host = format!("{name}.{}.tidewire.svc", text(&set["spec"]["serviceName"]));
            Self { name, host, spec: &set["spec"]["template"]["spec"] }
        })
    }

    /// Creates the volumes as the kubelet does, owned by root and `fsGroup`, and starts the server.
    fn start(&self, host: &Host, workstation: &Host) -> Process {
        let (container, security) = (&self.spec["containers"][0], &self.spec["securityContext"]);
        for mount in items(&container["volumeMounts"]) {
            let (path, group) = (text(&mount["mountPath"]), &security["fsGroup"]);
            let mut secrets = items(&self.spec["volumes"]).filter(|it| it["secret"].is_object());
            let script = match secrets.find(|it| it["name"] == mount["name"]) {
                Some(volume) => {
                    // The guide creates the Secret `tidewire-ROLE` from the directory `ROLE`.
                    let role =
                        text(&volume["secret"]["secretName"]).strip_prefix("tidewire-").unwrap();
                    let mode = volume["secret"]["defaultMode"].as_u64().unwrap();
                    workstation.copy_to(&format!("tidewire-cluster/{role}"), host).unwrap();
                    let keys = volume["secret"]["items"][0]["key"].as_str().unwrap_or("*");
                    format!(
                        "install -D -g {group} -m {mode:o} -t {path}/..data {role}/{keys}
                         ln -sr {path}/..data/* {path}"
                    )
                }
                None => format!("install -d -g {group} -m 2775 {path}"),
            };
            host.shell(&script).unwrap();
        }
        let arguments =
            items(&container["args"]).map(|it| text(it).replace("$(POD_NAME)", &self.name));
        let mut command = as_user(host, &security["runAsUser"].to_string());
        host.spawn(command.arg("tidewire").args(arguments)).unwrap()
    }

    fn probe(&self, probe: &str, from: &Host) -> Result<String> {
        let container = &self.spec["containers"][0];
        let request = &container[probe]["httpGet"];
        let port = items(&container["ports"]).find(|it| it["name"] == request["port"]).unwrap();
        let (port, path) = (&port["containerPort"], text(&request["path"]));
        from.shell(&format!("curl --fail http://{}:{port}{path}", self.host))
    }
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
    let sets = objects(
        "StatefulSet",
        "node.drainSeconds=100,node.filesSecret=passwords,node.extraArgs={--capacity=7},\
         podMonitor.enabled=true,coordinator.storage.className=fast",
    );
    assert_eq!(sets[0]["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"], "fast");
    let node = &sets[1]["spec"]["template"]["spec"];
    let arguments: Vec<_> = items(&node["containers"][0]["args"]).map(text).collect();
    for expected in ["--drain=100s", "--allow-file=/etc/tidewire/secrets", "--capacity=7"] {
        assert!(arguments.contains(&expected), "{arguments:?}");
    }
    assert!(!arguments.contains(&"--allow-drills"));
    assert!(node["terminationGracePeriodSeconds"].as_u64() > Some(100));

    let values = "console.tlsSecret=web,console.hosts={console.example.com}";
    let console = objects("Deployment", values)[0]["spec"]["template"]["spec"].to_string();
    for expected in ["--listen=0.0.0.0:7490", "--host=console.example.com", "--tls-key=", "HTTPS"] {
        assert!(console.contains(expected), "{console}");
    }
    assert_eq!([values, "allowDrills=false"].map(|it| objects("Service", it).len()), [3, 2]);

    let error = helm(&["template"], "coordinator.antiAffinity=requierd").unwrap_err().to_string();
    assert!(error.contains("antiAffinity"), "{error}");
}

#[test]
#[ignore = "long"]
fn pods_form_a_secure_cluster_and_pass_their_probes() {
    let sets = objects("StatefulSet", "allowDrills=true");
    // Nodes first, so that only the last pod completes the cluster.
    let pods: Vec<_> = sets.iter().rev().flat_map(Pod::all_of).collect();
    let deployments = objects("Deployment", "allowDrills=true");
    let console = Pod::of_deployment(&deployments[0]);
    let hosts = pods.iter().chain([&console]).map(|pod| pod.host.as_str());
    let names: Vec<_> = hosts.chain(["workstation"]).collect();
    let network = Network::new(&names).unwrap();
    install_binary(&network).unwrap();
    let workstation = &network["workstation"];
    workstation.shell(&guide_block(GUIDE, "Create the credentials").unwrap()).unwrap();

    let mut processes = Vec::new();
    for pod in &pods {
        processes.push(pod.start(&network[&pod.host], workstation));
        retry(|| pod.probe("startupProbe", workstation)).unwrap();
        pod.probe("livenessProbe", workstation).unwrap();
        if processes.len() < pods.len() {
            assert!(pod.probe("readinessProbe", workstation).is_err(), "{} is ready", pod.name);
        }
    }
    for pod in &pods {
        retry(|| pod.probe("readinessProbe", workstation)).unwrap();
    }

    // A forwarded port leads to the loopback interface of one coordinator.
    let forwarded = &network[&pods.last().unwrap().host];
    workstation.copy_to("tidewire-cluster", forwarded).unwrap();
    forwarded.shell(&guide_block(GUIDE, "Connect").unwrap()).unwrap();
    Cli(&|| forwarded.command("tidewire")).wait_for_secure_cluster(2).unwrap();

    let host = &network[&console.host];
    let _console = console.start(host, workstation);
    let token = workstation.shell("cat tidewire-cluster/admin/admin.token").unwrap();
    let sign_in = format!(
        "curl --fail --location --cookie '' --header 'Origin: http://localhost:7490' \
         --data 'next=/cluster&token={}' http://localhost:7490/sign-in",
        token.trim()
    );
    assert!(retry(|| host.shell(&sign_in)).unwrap().contains("tidewire-node-1"));
    assert!(workstation.shell("curl http://tidewire-console:7490/healthz").is_err());
}
