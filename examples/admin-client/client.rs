//! Creates a task, waits until it has caught up, runs a failover drill and prints the report.
//! See docs/guides/automation.md.

#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use tidewire_proto::admin::v1::{ApplyDocumentsRequest, TaskRequest, WaitTaskRequest};
use tidewire_proto::drill::v1::drill_service_client::DrillServiceClient;
use tidewire_proto::drill::v1::{GetDrillRequest, RunDrillRequest};
use tidewire_proto::transport::admin_client;
use tokio::time::sleep;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig};
use tonic::{Code, Request, Response, Status};
use uuid::Uuid;

const ATTEMPTS: usize = 60;
const PAUSE: Duration = Duration::from_secs(1);
/// What a leader change or a broken connection causes.
const RETRIED: [Code; 4] = [Code::Unavailable, Code::Unknown, Code::Internal, Code::Cancelled];

struct Cluster {
    coordinators: Vec<Channel>,
    authorization: Option<AsciiMetadataValue>,
}

impl Cluster {
    /// Only a secure cluster has a CA and tokens. `tidewire dev` needs neither.
    fn from_env() -> Result<Self> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let endpoints = variable("TIDEWIRE_ENDPOINT").unwrap_or_else(|| "127.0.0.1:7400".into());
        let (tls, authorization) = match (variable("TIDEWIRE_CA"), variable("TIDEWIRE_TOKEN")) {
            (Some(ca), Some(token)) => {
                let ca = Certificate::from_pem(fs::read(ca).context("read TIDEWIRE_CA")?);
                let tls = ClientTlsConfig::new().ca_certificate(ca);
                (Some(tls), Some(format!("Bearer {token}").parse()?))
            }
            (None, None) if !endpoints.contains("https://") => (None, None),
            _ => bail!("a secure cluster needs TIDEWIRE_CA and TIDEWIRE_TOKEN"),
        };

        let mut coordinators = Vec::new();
        for url in endpoints.split(',') {
            let address = url.trim_start_matches("https://").trim_start_matches("http://");
            let endpoint = match tls.clone() {
                Some(tls) => Channel::from_shared(format!("https://{address}"))?.tls_config(tls)?,
                None => Channel::from_shared(format!("http://{address}"))?,
            };
            let endpoint = endpoint
                .connect_timeout(Duration::from_secs(5))
                .http2_keep_alive_interval(Duration::from_secs(10));
            coordinators.push(endpoint.connect_lazy());
        }
        Ok(Self { coordinators, authorization })
    }

    /// Tries the coordinators in turn. Every attempt has the same request ID, so it takes effect
    /// once.
    async fn call<M: Clone, R>(
        &mut self,
        message: M,
        send: impl AsyncFn(Channel, Request<M>) -> tonic::Result<Response<R>>,
    ) -> Result<R> {
        for _ in 0..ATTEMPTS {
            let mut request = Request::new(message.clone());
            if let Some(authorization) = &self.authorization {
                request.metadata_mut().insert("authorization", authorization.clone());
            }
            match send(self.coordinators[0].clone(), request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if RETRIED.contains(&status.code()) => {
                    eprintln!("retrying: {}", status.message());
                }
                Err(status) => bail!("{}", status.message()),
            }
            self.coordinators.rotate_left(1);
            sleep(PAUSE).await;
        }
        bail!("no coordinator has answered")
    }
}

async fn wait(channel: Channel, request: Request<WaitTaskRequest>) -> tonic::Result<Response<()>> {
    let mut updates = admin_client(channel).wait_task(request).await?.into_inner();
    while let Some(update) = updates.message().await? {
        if update.done {
            return Ok(Response::new(()));
        }
        eprintln!("waiting: {} {}", update.task.unwrap_or_default().phase, update.pending);
    }
    Err(Status::unavailable("the stream has ended early"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let file = env::args().nth(1).context("usage: admin-client TASK_FILE")?;
    let text = fs::read_to_string(&file).with_context(|| format!("read {file}"))?;
    let mut cluster = Cluster::from_env()?;
    let new_id = || Uuid::new_v4().to_string();

    let apply = ApplyDocumentsRequest { request_id: new_id(), text };
    let applied = cluster
        .call(apply, async |channel, request| admin_client(channel).apply_documents(request).await)
        .await?;
    let task = applied.documents.into_iter().find(|document| document.kind == "task");
    let name = task.context("the file defines no task")?.name;

    let start = TaskRequest { request_id: new_id(), name: name.clone(), ..Default::default() };
    cluster
        .call(start, async |channel, request| admin_client(channel).start_task(request).await)
        .await?;
    cluster.call(WaitTaskRequest { name: name.clone(), ..Default::default() }, wait).await?;
    println!("task {name} has caught up");

    let run = RunDrillRequest {
        request_id: new_id(),
        fault: "drain-node".into(),
        task: name,
        max_interruption_ms: Some(60_000),
        ..Default::default()
    };
    let mut drill = cluster
        .call(run, async |channel, request| {
            DrillServiceClient::new(channel).run_drill(request).await
        })
        .await?;
    while drill.result.is_empty() {
        sleep(PAUSE).await;
        let get = GetDrillRequest { id: drill.id };
        drill = cluster
            .call(get, async |channel, request| {
                DrillServiceClient::new(channel).get_drill(request).await
            })
            .await?;
    }

    println!("drill {} ({} {}): {}", drill.id, drill.fault, drill.victim, drill.result);
    for check in drill.checks {
        let result = if check.passed { "passed" } else { "failed" };
        println!("  {:12}  {result}  {}", check.name, check.detail);
    }
    ensure!(drill.result == "passed", "the drill has failed");
    Ok(())
}
