//! Runs the chart's pods on test hosts.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::deployment::{Cli, guide_block, in_container, install_image};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::process::Process;

use super::{Pod, Release};
use crate::deployment::text;

const GUIDE: &str = "containers.md";

/// Stands in for `helm` and `kubectl -n tidewire` on the host of the first coordinator.
const KUBECTL: &str = r#"
helm() { :; }
kubectl() {
    case "$3 $4" in
        "create secret") install -D /dev/stdin "tidewire-cluster/${6#tidewire-}/${8%%=*}" ;;
        "exec tidewire-coordinator-0") setpriv --reuid 10001 --regid 10001 --clear-groups env PATH=/usr/local/bin:/usr/local/image "${@:6}" ;;
    esac
}
"#;

impl Pod {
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
        let mut command = in_container(&network[&self.host], &user, "/");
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

    fn wait_for(&self, probe: &str, network: &Network) {
        until(&format!("{} passes its {probe}", self.name), || {
            self.probe(probe, network).map(Some)
        });
    }
}

/// Creates a host for each pod, and a workstation with the cluster's credentials.
fn network_for<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Network {
    let names: Vec<_> = pods.into_iter().map(|it| &*it.host).chain(["workstation"]).collect();
    let network = Network::new(&names).unwrap();
    install_image(&network).unwrap();
    network["workstation"].shell(&guide_block(GUIDE, "Create the credentials").unwrap()).unwrap();
    network
}

/// Returns the host of `coordinator` with a CLI profile: a forwarded port leads to its loopback.
fn connect<'a>(network: &'a Network, coordinator: &Pod, nodes: usize) -> &'a Host {
    let host = &network[&coordinator.host];
    network["workstation"].copy_to("tidewire-cluster", host).unwrap();
    let commands = guide_block(GUIDE, "Connect").unwrap();
    until("the CLI connects", || host.shell(&commands).map(Some));
    Cli(&|| host.command("tidewire")).wait_for_secure_cluster(nodes).unwrap();
    host
}

#[test(guarantee = "The Helm chart forms a secure cluster")]
#[ignore = "needs Helm; needs root"]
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
        pod.wait_for("startupProbe", &network);
        pod.probe("livenessProbe", &network).unwrap();
        if processes.len() < pods.len() {
            assert!(pod.probe("readinessProbe", &network).is_err(), "{} is ready", pod.name);
        }
    }
    for pod in &pods {
        pod.wait_for("readinessProbe", &network);
    }
    let admin = connect(&network, &coordinators[2], 2);

    let _console = console.start(&network);
    let token = workstation.shell("cat tidewire-cluster/admin/admin.token").unwrap();
    let sign_in = format!(
        "curl --fail --location --cookie '' --header 'Origin: http://localhost:7490' \
         --data 'next=/cluster&token={}' http://localhost:7490/sign-in",
        token.trim()
    );
    let page = until("the console responds", || network[&console.host].shell(&sign_in).map(Some));
    assert_mentions(&page, &[&second.name]);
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
#[ignore = "needs Helm; needs root"]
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
        pod.wait_for("readinessProbe", &network);
    }
    connect(&network, &pods[0], 1);
}

#[test]
#[ignore = "needs Helm; needs root"]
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
        pod.wait_for("readinessProbe", &network);
    }
    ensure!(run_job().is_err() && earlier[2].exists(), "a failed job must delete nothing");
    guide("4. Update the clients", report.lines().last().unwrap())?;
    Cli(&|| admin.command("tidewire")).wait_for_secure_cluster(1)?;
    ensure!(admin.shell("tidewire secret list")?.contains("backed-up"));
    run_job().map(drop)
}
