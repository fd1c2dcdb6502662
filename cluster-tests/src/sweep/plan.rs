//! Derives the cases of the scenarios from their recordings.

use std::collections::BTreeSet;
use std::fmt;

use tidewire_testbed::request_faults::{Failure, Recording, Request, RequestFault, Scope};

use super::Scenario;
use super::lane::Server;
use super::run::{Step, StepKind};

/// The first writes of a kind differ: a shard commits its claim, then records, then its position.
const MAX_WRITES: usize = 3;
/// What fails together if a gateway serves metadata, but cannot reach the leader of a partition.
const PARTITION_READS: [&str; 2] = ["Fetch", "ListOffsets"];

/// One run of a scenario, with one failure.
#[derive(Clone, Debug)]
pub struct Case {
    pub(super) scenario: Scenario,
    pub(super) server: Server,
    pub(super) fault: RequestFault,
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scenario, server, fault } = self;
        write!(out, "{}: {server:?} {fault}", scenario.name)
    }
}

/// Several scenarios start a task, each with other options. A read that does not depend on those
/// fails only in the first of them.
pub(super) fn cases(recorded: &[(Scenario, Step)]) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut planned = BTreeSet::new();
    for (scenario, step) in recorded {
        for (server, recording) in &step.recordings {
            for fault in faults(recording, step.kind) {
                let is_new = planned.insert((step.kind, *server, fault.clone()));
                if is_new || step.kind == StepKind::Other || depends_on_options(&fault) {
                    cases.push(Case { scenario: *scenario, server: *server, fault });
                }
            }
        }
    }
    cases
}

fn depends_on_options(fault: &RequestFault) -> bool {
    let Scope::Once(Request { kind, detail, is_write, .. }, _) = &fault.scope else { return false };
    *is_write
        || detail.contains("pg_replication_slots")
        || (["ListOffsets", "Metadata"].contains(&kind.as_str()) && detail.ends_with("topics"))
}

/// Groups the cases by scenario, with at most `size` in each group.
pub(super) fn batches(cases: &[Case], size: usize) -> Vec<Vec<Case>> {
    let mut batches = Vec::<Vec<Case>>::new();
    for case in cases.iter().cloned() {
        let fits =
            |it: &&mut Vec<Case>| it.len() < size && it[0].scenario.name == case.scenario.name;
        match batches.iter_mut().find(fits) {
            Some(batch) => batch.push(case),
            None => batches.push(vec![case]),
        }
    }
    batches
}

fn faults(recording: &Recording, step: StepKind) -> BTreeSet<RequestFault> {
    let mut faults = BTreeSet::new();
    // In a first start, the prechecks of `apply` and `start` send many reads, and the task sends
    // them again.
    let max_reads = if step == StepKind::Other { 1 } else { 3 };
    for (request, count) in &recording.requests {
        let kind = request.kind.as_str();
        let limit = match request {
            Request { is_write: true, .. } => MAX_WRITES,
            // A new client often abandons this on its bootstrap connection, and sends it again.
            Request { detail, .. } if detail == "all topics" => 2 * max_reads,
            _ => max_reads,
        };
        for failure in failures(request) {
            for occurrence in 1..=limit.min(*count) {
                let scope = Scope::Once(request.clone(), occurrence);
                faults.insert(RequestFault { scope, failure });
            }
            if failure != Failure::LostRequest {
                faults.insert(RequestFault::every(&[kind], failure));
            }
        }
        if PARTITION_READS.contains(&kind) {
            faults.insert(RequestFault::every(&PARTITION_READS, Failure::LostReply));
        }
    }
    faults
}

/// For a read, neither side can tell a lost request from a lost reply.
fn failures(request: &Request) -> impl Iterator<Item = Failure> {
    let lost_request = request.is_write.then_some(Failure::LostRequest);
    let error = request.has_error_reply.then_some(Failure::Error);
    lost_request.into_iter().chain([Failure::LostReply]).chain(error)
}
