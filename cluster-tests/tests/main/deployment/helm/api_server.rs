//! Installs the chart on a real Kubernetes control plane. It has no machines, so pods are admitted
//! but never run.

use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::scratch::Scratch;
use tidewire_testbed::servers::free_port;

const CREDENTIALS: &str = "
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert
    token=$(openssl rand -hex 16)
    echo $token,admin,1,system:masters > tokens
    kubectl config set-cluster test --server=https://127.0.0.1:$API --certificate-authority=cert
    kubectl config set-credentials admin --token=$token
    kubectl config set-context test --cluster=test --user=admin --namespace=tidewire
    kubectl config use-context test";
const ETCD: &str = "--data-dir=etcd --listen-peer-urls=http://127.0.0.1:$PEER \
    --listen-client-urls=http://127.0.0.1:$ETCD --advertise-client-urls=http://127.0.0.1:$ETCD";
const API_SERVER: &str = "--etcd-servers=http://127.0.0.1:$ETCD --secure-port=$API \
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --tls-cert-file=cert --tls-private-key-file=key --token-auth-file=tokens --authorization-mode=RBAC \
    --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=test";
const CONTROLLERS: &str = "--kubeconfig=config --leader-elect=false --secure-port=0 \
    --controllers=deployment,replicaset,statefulset,job,resourcequota,serviceaccount";

struct ControlPlane {
    /// The latest first, so that each stops before the one that it uses.
    servers: Vec<Process>,
    ports: [(&'static str, u16); 3],
    folder: Scratch,
}

impl ControlPlane {
    fn start() -> Result<Self> {
        let ports = [("API", free_port()?), ("ETCD", free_port()?), ("PEER", free_port()?)];
        let mut plane =
            Self { servers: Vec::new(), ports, folder: Scratch::new("tidewire-kubernetes-")? };
        plane.run(CREDENTIALS)?;
        plane.spawn("etcd", ETCD)?;
        plane.spawn("kube-apiserver", API_SERVER)?;
        until("the API server is ready", || plane.run("kubectl get --raw /readyz").map(Some));
        plane.spawn("kube-controller-manager", CONTROLLERS)?;
        Ok(plane)
    }

    fn spawn(&mut self, program: &str, flags: &str) -> Result<()> {
        let log = self.folder.path().join(format!("{program}.log"));
        let mut command = self.shell(&format!("exec {program} {flags}"));
        self.servers.insert(0, Process::spawn(program, &mut command, &log)?);
        Ok(())
    }

    /// The environment has nothing that could lead to the developer's own cluster.
    fn shell(&self, script: &str) -> Command {
        let folder = self.folder.path();
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(folder).env_clear();
        shell.env("PATH", std::env::var("PATH").unwrap()).env("HOME", folder);
        shell.env("KUBECONFIG", folder.join("config")).env("CHART", repository_path("docker/helm"));
        shell.envs(self.ports.map(|(name, port)| (name, port.to_string())));
        shell
    }

    fn run(&self, script: &str) -> Result<String> {
        process::run(&mut self.shell(script))
    }
}

#[test(guarantee = "Kubernetes admits every pod of the chart under a quota and `restricted` Pod \
                 Security")]
#[ignore = "needs Helm; needs Kubernetes"]
fn every_pod_is_admitted_under_a_quota_and_restricted_pod_security() -> Result<()> {
    let plane = ControlPlane::start()?;
    std::fs::write(plane.folder.path().join("values.yaml"), include_str!("all_values.yaml"))?;
    let refuses_a_plain_pod = |reason: &str| {
        let create = || plane.run("kubectl run plain --image=plain --dry-run=server");
        until(reason, || create().is_err_and(|error| error.to_string().contains(reason)));
    };
    plane.run("kubectl create namespace tidewire; kubectl create priorityclass high --value=1")?;
    plane.run("kubectl create quota memory --hard=limits.memory=8Gi")?;
    refuses_a_plain_pod("must specify limits.memory");
    plane.run("kubectl label namespace tidewire pod-security.kubernetes.io/enforce=restricted")?;
    refuses_a_plain_pod("violates PodSecurity");

    // Helm would wait for the hook's pod to finish.
    plane.run(
        r#"helm install tidewire "$CHART" --values values.yaml --no-hooks
           helm get hooks tidewire | kubectl create --filename -
           kubectl create job backup --from cronjob/cdc-backup
           kubectl get ingress cdc-console"#,
    )?;
    let pods = until("three coordinators, two nodes, the console and two Jobs have pods", || {
        let pods: Value = serde_json::from_str(&plane.run("kubectl get pods --output json")?)?;
        anyhow::ensure!(items(&pods["items"]).count() == 8, "{}", plane.run("kubectl get events")?);
        Ok(Some(pods))
    });

    for pod in items(&pods["items"]) {
        let (spec, labels) = (&pod["spec"], &pod["metadata"]["labels"]);
        let container = &spec["containers"][0];
        assert_eq!([&labels["team"], &labels["tier"]], ["data", "one"]);
        assert_eq!([&spec["serviceAccountName"], &spec["priorityClassName"]], ["cdc", "high"]);
        assert_eq!(container["image"], "tidewire:20261230");
        assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], false);
        let coordinator = "cdc-coordinator-2.cdc-coordinator.tidewire.svc:7400";
        assert_mentions(
            &container.to_string(),
            &[coordinator, "TIDEWIRE_LOG", "variables", "/extra"],
        );
        assert_mentions(&spec.to_string(), &["nodeAffinity", "dedicated"]);
    }
    assert_mentions(&plane.run("kubectl get serviceaccount cdc --output yaml")?, &["role-arn"]);
    Ok(())
}
