//! The Helm chart.

mod api_server;
mod chart;
mod pods;

use std::path::Path;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::tools;

use super::text;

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
}
