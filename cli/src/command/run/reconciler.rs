//! Keeps the cluster of `tidewire run` equal to its files. A document that fails does not stop the
//! others.

use std::time::{Duration, Instant};

use tidewire_client::node::is_absent;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, wall_now};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::{ClusterId, Desired, Fault, NodeName, Remedy, WallTime};
use tokio::signal::unix::Signal;
use tokio::time::sleep;

use super::declaration::Declaration;
use super::document::{RunDocument, unapplied};
use super::heartbeats::ProcessHeartbeats;
use super::slots::SlotSearch;
use super::{POLL_INTERVAL, load, predecessors, waivers};
use crate::args::run::RunArgs;
use crate::command::apply::DocumentEntry;
use crate::command::task;
use crate::command::task::change::is_unstarted;
use crate::output::{self, OutputFormat};
use crate::systemd;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How long new documents wait for the node to connect, and for the tasks that the documents hold
/// back to stop.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Reconciler<'a> {
    client: &'a AdminClient,
    args: &'a RunArgs,
    format: OutputFormat,
    cluster: ClusterId,
    node: NodeName,
    documents: Vec<RunDocument>,
    /// When the files were read. It increases with every reload, even if the clock is set back.
    read_at: WallTime,
    /// Why the last reload has changed nothing.
    invalid_file: Option<Fault>,
    declaration: Declaration,
    heartbeats: ProcessHeartbeats,
    slots: SlotSearch,
    /// Whether every document has had its first attempt since the process started.
    is_ready: bool,
}

impl<'a> Reconciler<'a> {
    /// Does what has to precede the start of the node: declares the tasks, and applies the other
    /// documents.
    pub(super) async fn prepare(
        client: &'a AdminClient,
        cluster: &pb::ClusterStatusResponse,
        node: NodeName,
        entries: Vec<DocumentEntry>,
        args: &'a RunArgs,
        format: OutputFormat,
    ) -> Result<Self, CommandError> {
        let mut this = Self {
            client,
            args,
            format,
            cluster: parsed("cluster_id", &cluster.cluster_id)?,
            node,
            documents: Vec::new(),
            read_at: WallTime::default(),
            invalid_file: None,
            declaration: Declaration::new(client.clone()),
            heartbeats: ProcessHeartbeats::default(),
            slots: SlotSearch::default(),
            is_ready: false,
        };
        this.replace_documents(entries);

        let answer = this.declaration.answer(this.read_at).await;
        // A refused declaration is fatal only with a single coordinator. During an upgrade of a
        // larger cluster, the leader may run a release without that RPC.
        if cluster.members.len() == 1 {
            answer?;
        }

        for document in this.documents.iter_mut().filter(|document| document.entry.spec().is_none())
        {
            document.attempt(client, None, &args.waive, format).await;
        }
        Ok(this)
    }

    /// Keeps the documents applied, and reads the files again after each SIGHUP. Returns only if no
    /// task can run after the first attempt to apply them.
    pub(super) async fn run(&mut self, mut hangups: Signal, console_url: &str) -> CommandError {
        loop {
            tokio::select! {
                biased;
                _ = hangups.recv() => self.reload(),
                failure = Box::pin(self.reconcile(console_url)) => return failure,
            }
        }
    }

    /// Stops the heartbeats, so that another process can continue the tasks. The node must have
    /// stopped.
    pub(super) async fn stop(self) {
        self.heartbeats.stop().await;
    }

    fn reload(&mut self) {
        tracing::info!("reading the documents again");
        if self.is_ready {
            systemd::notify_reloading();
        }
        match load(self.args, self.format) {
            Ok(entries) => self.replace_documents(entries),
            Err(failure) => {
                output::error(self.format, &failure);
                self.invalid_file = Some(unapplied(&failure.object, &failure));
                self.declare();
            }
        }
    }

    /// Takes `entries` as the current documents, all of which are then due, and declares them.
    fn replace_documents(&mut self, entries: Vec<DocumentEntry>) {
        let specs = predecessors::specs(&entries);
        self.heartbeats.add(&specs, &self.cluster, &self.node);
        self.slots.restart(specs);
        self.documents = entries.into_iter().map(RunDocument::new).collect();
        self.read_at = wall_now().max(self.read_at + Duration::from_millis(1));
        self.invalid_file = None;
        self.declare();
    }

    /// Sends the tasks' documents and the current problems to the leader, in the background.
    fn declare(&self) {
        let mut tasks = Vec::new();
        let mut problems: Vec<_> =
            self.invalid_file.iter().chain(&self.slots.problems).cloned().collect();
        for document in &self.documents {
            match document.entry.spec() {
                Some(spec) => tasks.push(pb::DeclaredTask {
                    spec: Some(spec.clone().into()),
                    location: document.entry.view.location.clone(),
                    error: document.error().map(Into::into),
                }),
                None => problems.extend(document.error()),
            }
        }
        let problems = problems.into_iter().map(Into::into).collect();
        self.declaration.set(pb::DeclareFilesRequest {
            tasks,
            problems,
            read_at_ms: self.read_at.as_millis(),
        });
    }

    /// Applies the current documents, and then keeps them applied. Returns only if no task can run
    /// after the first round of the process.
    async fn reconcile(&mut self, console_url: &str) -> CommandError {
        self.settle().await;
        if self.is_ready {
            systemd::notify_ready();
        }
        self.apply_due_documents().await;
        let tasks = self.list_tasks().await.tasks;
        tasks.iter().for_each(|task| self.warn_about(task));
        if !self.is_ready {
            if let Some(failure) = self.report_first_round(&tasks) {
                self.search_slots().await;
                return failure;
            }
            self.is_ready = true;
            tracing::info!("the console is at {console_url}");
            systemd::notify_ready();
        }
        loop {
            if self.slots.is_due() {
                self.search_slots().await;
            }
            sleep(ROUND_INTERVAL).await;
            self.apply_due_documents().await;
        }
    }

    /// Waits until the node can run prechecks, and no task delivers what the documents hide.
    async fn settle(&mut self) {
        if let Err(failure) = self.declaration.answer(self.read_at).await {
            return output::error(self.format, &failure);
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while !self.has_node().await || self.list_tasks().await.tasks.iter().any(is_stopping) {
            if Instant::now() > deadline {
                return tracing::warn!(
                    "the node has not connected, or a changed task has not stopped yet"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        if self.invalid_file.is_none() {
            tracing::info!("applying the documents");
        }
    }

    async fn has_node(&self) -> bool {
        let listed = self.client.call("nodes", pb::ListNodesRequest {}, Admin::list_nodes).await;
        listed.is_ok_and(|listed| {
            listed.nodes.iter().any(|node| node.name == self.node.as_str() && is_connected(node))
        })
    }

    /// Lists the tasks, retrying until the cluster answers.
    async fn list_tasks(&self) -> pb::ListTasksResponse {
        let mut is_reported = false;
        loop {
            match task::all(self.client).await {
                Ok(listed) => return listed,
                Err(failure) if !is_reported => output::error(self.format, &failure),
                Err(_) => {}
            }
            is_reported = true;
            sleep(ROUND_INTERVAL).await;
        }
    }

    /// Attempts each document that is due.
    async fn apply_due_documents(&mut self) {
        let mut tasks = self.list_tasks().await.tasks;
        for index in 0..self.documents.len() {
            let task = self.documents[index].task(&tasks);
            if self.documents[index].observe(task) {
                if let Some(entry) = task.and_then(|task| self.saved_document(task)) {
                    self.documents[index] = RunDocument::new(entry);
                }
                self.declare();
            }

            let document = &mut self.documents[index];
            if !document.is_due(task) {
                continue;
            }
            let waive = waivers::of_task(&self.args.waive, &document.entry.view.name);
            let failure = document.attempt(self.client, task, &waive, self.format).await;
            if self.is_ready
                && let Some(failure) = failure
            {
                output::error(self.format, &failure);
            }
            self.declare();
            tasks = self.list_tasks().await.tasks;
        }
    }

    /// Reads the files again, and returns the document that equals the task's current spec. Such a
    /// document exists if a user has edited the file and applied it without a reload.
    fn saved_document(&self, task: &pb::Task) -> Option<DocumentEntry> {
        // Ignore an invalid file here, because the next reload reports it.
        let entries = load(self.args, self.format).ok()?;
        entries
            .into_iter()
            .find(|entry| entry.spec().map(|spec| spec.clone().redacted().into()) == task.spec)
    }

    /// Prints the errors. Returns the last one instead if the process has nothing to do, because no
    /// task has passed its precheck.
    fn report_first_round(&self, tasks: &[pb::Task]) -> Option<CommandError> {
        let mut failures: Vec<_> = self.documents.iter().filter_map(RunDocument::failure).collect();
        // Keep running if a secret is missing, because the user can store it only while the process
        // runs.
        let awaits_secret = failures.iter().any(|failure| failure.exit == ExitStatus::NotFound);
        let is_idle = tasks.iter().all(is_unstarted) && !awaits_secret;
        let last = if is_idle { failures.pop() } else { None };
        failures.iter().for_each(|failure| output::error(self.format, failure));
        last.cloned()
    }

    async fn search_slots(&mut self) {
        let listed = self.list_tasks().await;
        self.slots.run(&self.cluster, listed).await;
        self.declare();
    }

    /// Logs a warning if the task has no document, or has a document but is paused or terminated.
    fn warn_about(&self, task: &pb::Task) {
        let pb::Task { name, phase, .. } = task;
        let mut specs = self.documents.iter().filter_map(|document| document.entry.spec());
        if specs.any(|spec| spec.name().as_str() == name) {
            if matches!(task.desired(), Some(Desired::Paused | Desired::Terminated)) {
                tracing::warn!("task {name} stays {phase}; see `tidewire task get {name}`");
            }
            return;
        }
        let mut views = self.documents.iter().map(|document| &document.entry.view);
        let location = task.file.as_ref().map(|file| &file.location);
        // If another document is now at the task's location, assume that it renames the task.
        let remedy = match views.find(|view| Some(&view.location) == location) {
            Some(renamed) => Remedy::rename(name, &renamed.name),
            None => Remedy::run(
                "if it is no longer needed, delete it",
                format!("tidewire task delete {name}"),
            ),
        };
        tracing::warn!("task {name} is {phase}, although no document declares it; {remedy}");
    }
}

/// Whether the leader is stopping the task, because it delivers something that its document hides,
/// and a shard of it is still on a node.
fn is_stopping(task: &pb::Task) -> bool {
    task.file.as_ref().is_some_and(|file| file.is_held)
        && task.shards.iter().any(|shard| !shard.node.is_empty())
}

fn is_connected(node: &pb::Node) -> bool {
    node.last_heartbeat_ms.is_some() && !is_absent(node)
}
