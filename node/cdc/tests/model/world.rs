//! Transitions and invariants of the full model: two nodes, up to three epochs, one broker and one
//! source.

use std::sync::Arc;

use tidewire_cdc::replication::holder::{SessionOwner, SlotHolder};
use tidewire_cdc::replication::publish::{PublicationPlan, PublishTable};
use tidewire_cdc::replication::reconnect::{
    DecodingFingerprint, ExpectedPublication, ExpectedSlot, FirstSlot, ResumeCheck, SlotOrigin,
    first_position,
};
use tidewire_cdc::values::facts::{PublicationFacts, PublishedTable};
use tidewire_delivery::startup::{OwnershipCheck, SourceVerdict, StartupFact, StreamParams};
use tidewire_delivery::transaction::{CallOutcome, EndKind, EndVerdict, TransactionEnd};
use tidewire_shared::documents::spec::{Operations, StartAt, TableName};
use tidewire_shared::{ClusterId, Epoch, Lsn, PgPosition, TableOid};

use super::broker::{Broker, DelayedEndTxn, ForeignTxn, RequestRejected};
use super::explore::System;
use super::node::{NOW, NextStep, Run, Stream, shard};
use super::source::{History, Slot, Source};

const NODES: usize = 2;
const SLOT: ExpectedSlot<'static> =
    ExpectedSlot { name: "tidewire_t", database: "shop", managed: true };

/// Safety rules that tests can disable individually.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Commit a claim before the first output.
    pub(crate) claim: bool,
    /// Read the positions to the read_uncommitted end, not to the last stable offset.
    pub(crate) read_to_end: bool,
    /// Drop the producer after a commit that was not clean.
    pub(crate) clean_commit: bool,
    /// Drop the producer after an abort.
    pub(crate) clean_abort: bool,
}

impl Rules {
    pub(crate) const ALL: Self =
        Self { claim: true, read_to_end: true, clean_commit: true, clean_abort: true };
}

/// Bounds on the number of owners and injected failures.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) epochs: u64,
    pub(crate) late: u8,
    pub(crate) crashes: u8,
    pub(crate) aborts: u8,
    pub(crate) failovers: u8,
    pub(crate) foreign: bool,
    pub(crate) keepalives: u8,
    pub(crate) reconnects: u8,
}

/// Network behaviour for an EndTxn request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// The request and its response are delivered.
    Good,
    /// The connection breaks and the client retries. The original request arrives later.
    Retried,
    /// The call times out, and the request arrives later.
    TimedOut,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Reassign(usize),
    Begin(usize),
    Step(usize, Network),
    Accept(usize),
    Seal(usize),
    Commit(usize, Network),
    Abort(usize, Network),
    Keepalive(usize),
    Confirm(usize),
    /// The pipeline fails because the source failed over or the producer was fenced.
    LosePipeline(usize),
    /// The pipeline restarts between two transactions and reaches no coordinator.
    Reconnect(usize),
    Crash(usize),
    LateEndTxn,
    ForeignBegins,
    ForeignEnds,
    FailOver(History, bool),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// Current epoch and its node, at the coordinators.
    pub(crate) owner: (u64, usize),
    /// Assignments on their way to the nodes.
    pub(crate) inbox: [Option<u64>; NODES],
    pub(crate) nodes: [Option<Run>; NODES],
    pub(crate) broker: Broker,
    pub(crate) source: Source,
    /// The LSN at which the task first streamed. No later change may be lost.
    pub(crate) start_lsn: Option<Lsn>,
    pub(crate) budget: Budget,
}

/// The system under the given rules and faults.
#[derive(Debug)]
pub(crate) struct World {
    rules: Rules,
    budget: Budget,
    /// Check only the output that consumers see, not the internal invariants.
    readers_only: bool,
    cluster: ClusterId,
    publication: PublicationFacts,
    plan: PublicationPlan,
}

impl World {
    pub(crate) fn new(rules: Rules, budget: Budget, readers_only: bool) -> Self {
        let table = TableName { schema: "public".into(), table: "orders".into() };
        let published = PublishedTable {
            name: table.clone(),
            oid: TableOid(2),
            row_filter: None,
            columns: None,
            generated: Vec::new(),
        };
        let publication = PublicationFacts {
            oid: 1,
            name: "tidewire_t".into(),
            all_tables: false,
            insert: true,
            update: true,
            delete: true,
            truncate: true,
            via_root: false,
            generated_columns: false,
            excepted: Vec::new(),
            tables: vec![published],
        };
        let cluster = "c".parse().expect("id");
        let planned = PublishTable {
            name: table,
            oid: TableOid(2),
            named: true,
            is_essential: true,
            columns: None,
            row_filter: None,
        };
        let plan = PublicationPlan { tables: vec![planned], publish: Operations::default() };
        Self { rules, budget, readers_only, cluster, publication, plan }
    }

    fn owner(&self, epoch: u64) -> SessionOwner {
        SessionOwner { cluster: self.cluster.clone(), shard: shard(), epoch: Epoch(epoch) }
    }

    fn step(&self, state: &mut State, node: usize, network: Network) -> Option<()> {
        let mut run = state.nodes[node].take()?;
        let history = state.source.history;
        let fact = match run.next_step.clone() {
            NextStep::InitProducer => {
                state.broker.init_producer();
                state.nodes.iter_mut().flatten().for_each(Run::fence);
                run.current = true;
                StartupFact::ProducerInitialised
            }
            NextStep::FindEnd => {
                run.next_step = NextStep::ReadTo(state.broker.positions.len());
                state.nodes[node] = Some(run);
                return Some(());
            }
            NextStep::ReadTo(end) => {
                let stable = state.broker.last_stable_offset();
                if self.rules.read_to_end && stable < end {
                    return None;
                }
                let end = if self.rules.read_to_end { end } else { stable };
                StartupFact::PositionsRead(state.broker.newest_before(end).cloned())
            }
            NextStep::Confirm => StartupFact::Ownership(if state.owner == (run.epoch, node) {
                OwnershipCheck::Current
            } else {
                OwnershipCheck::Superseded(Epoch(state.owner.0))
            }),
            NextStep::FindStart => self.ensure_slot(&mut state.source),
            NextStep::Claim(entry) => {
                let verdict = if self.rules.claim {
                    match state.broker.produce_position(run.current, entry) {
                        Err(RequestRejected) => EndVerdict::DropProducer,
                        Ok(()) => end(state, &run, EndKind::Commit, network, true)?,
                    }
                } else {
                    EndVerdict::Clean
                };
                StartupFact::ClaimEnded(verdict)
            }
            NextStep::TakeSource => self.take_slot(state, run.epoch),
            NextStep::Verify(position) => {
                let verdict = self.verify(&state.source, &position.0);
                StartupFact::SourceVerified(verdict)
            }
            NextStep::Stream(_) => return None,
        };
        let run = run.advance(fact, history);
        if let Some(stream) = run.as_ref().and_then(Run::stream) {
            let epoch = run.as_ref().map_or(0, |run| run.epoch);
            state.start_lsn.get_or_insert_with(|| stream.progress.durable().position().lsn);
            state.source.slot.as_mut()?.session = Some((node, epoch));
        }
        store_run(state, node, run);
        Some(())
    }

    fn ensure_slot(&self, source: &mut Source) -> StartupFact<PgPosition> {
        let origin = match source.slot_facts(|epoch| self.owner(epoch).application_name()) {
            Some(facts) => SlotOrigin::Found(facts),
            None => {
                let consistent_point = source.consistent_point();
                source.slot = Some(Slot {
                    confirmed: consistent_point,
                    confirmed_by_task: false,
                    session: None,
                });
                SlotOrigin::Created { consistent_point }
            }
        };
        let server = source.history.server();
        let fingerprint = DecodingFingerprint::from(0);
        match first_position(&FirstSlot {
            server: &server,
            expected: SLOT,
            origin,
            start: StartAt::Now,
            fingerprint,
            publications: Arc::default(),
        }) {
            Ok(position) => StartupFact::StartFound(position),
            Err(fault) => StartupFact::Failed(fault),
        }
    }

    fn take_slot(&self, state: &mut State, epoch: u64) -> StartupFact<PgPosition> {
        if let Some(facts) = state.source.slot_facts(|epoch| self.owner(epoch).application_name()) {
            match self.owner(epoch).classify_holder(&facts) {
                SlotHolder::Free => {}
                SlotHolder::Other(fault) => return StartupFact::Failed(fault),
                SlotHolder::Terminate(_) => {
                    if let Some(slot) = &mut state.source.slot {
                        slot.session = None;
                    }
                }
            }
        }
        StartupFact::SourceTaken
    }

    fn verify(&self, source: &Source, position: &PgPosition) -> SourceVerdict<StreamParams> {
        let slot = source.slot_facts(|epoch| self.owner(epoch).application_name());
        ResumeCheck {
            position,
            server: &source.history.server(),
            history: &source.history.timeline_history(),
            expected_slot: SLOT,
            slot: slot.as_ref(),
            publications: &[ExpectedPublication {
                name: "tidewire_t",
                managed: true,
                plan: &self.plan,
                actual: Some(&self.publication),
            }],
            fingerprint: DecodingFingerprint::from(0),
        }
        .verify()
    }

    fn stream_action(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Accept(node) => {
                let run = state.nodes[node].as_mut()?;
                let current = run.current;
                let stream = run.stream_mut()?;
                let (row, reached) = stream.peek()?;
                if state.broker.produce(current, row).is_err() {
                    return lose_producer(state, node);
                }
                stream.progress.accept(reached, 1).expect("rows come in order");
                stream.advance(reached);
            }
            Action::Seal(node) => {
                let run = state.nodes[node].as_mut()?;
                let current = run.current;
                let stream = run.stream_mut()?;
                let entry = stream.progress.seal().ok()??.clone();
                stream.sealed = true;
                if state.broker.produce_position(current, entry).is_err() {
                    return lose_producer(state, node);
                }
            }
            Action::Commit(node, network) => return self.commit(state, node, network),
            Action::Abort(node, network) => return self.abort(state, node, network),
            Action::Keepalive(node) => {
                let stream = state.nodes[node].as_mut()?.stream_mut()?;
                let end = stream.history.end();
                if !stream.progress.keepalive(end, true, NOW) {
                    return None;
                }
                state.budget.keepalives -= 1;
            }
            Action::Confirm(node) => {
                let stream = state.nodes[node].as_mut()?.stream_mut()?;
                let slot = state.source.slot.as_mut()?;
                let lsn = stream.progress.confirmable();
                stream.progress.confirm(lsn).expect("only what is durable is confirmed");
                slot.confirmed = slot.confirmed.max(lsn);
                slot.confirmed_by_task = true;
            }
            _ => return None,
        }
        Some(())
    }

    fn commit(&self, state: &mut State, node: usize, network: Network) -> Option<()> {
        let run = state.nodes[node].clone()?;
        let verdict = end(state, &run, EndKind::Commit, network, self.rules.clean_commit)?;
        if verdict == EndVerdict::DropProducer {
            return lose_producer(state, node);
        }
        let stream = state.nodes[node].as_mut()?.stream_mut()?;
        stream.progress.committed(NOW).expect("a position was sealed");
        (stream.produced, stream.sealed) = (false, false);
        Some(())
    }

    fn abort(&self, state: &mut State, node: usize, network: Network) -> Option<()> {
        state.budget.aborts -= 1;
        let run = state.nodes[node].clone()?;
        let verdict = end(state, &run, EndKind::Abort, network, self.rules.clean_abort)?;
        if verdict == EndVerdict::DropProducer {
            return lose_producer(state, node);
        }
        let rewound = run.stream()?.rewound(run.epoch)?;
        state.nodes[node].as_mut()?.next_step = NextStep::Stream(Box::new(rewound));
        Some(())
    }
}

/// Ends the transaction of `run` and returns the verdict. If `rule` is disabled, any successful
/// call counts as clean.
fn end(
    state: &mut State,
    run: &Run,
    kind: EndKind,
    network: Network,
    rule: bool,
) -> Option<EndVerdict> {
    if network != Network::Good {
        state.budget.late = state.budget.late.checked_sub(1)?;
        state.broker.late = Some(DelayedEndTxn { current: run.current, kind });
    }
    let (served, end_requests) = match network {
        Network::Good => (state.broker.end(run.current, kind).is_ok(), 1),
        Network::Retried => (state.broker.end(run.current, kind).is_ok(), 2),
        Network::TimedOut => (false, 1),
    };
    let outcome = match network {
        Network::TimedOut => CallOutcome::TimedOut,
        _ if served => CallOutcome::Success,
        _ => CallOutcome::Failed,
    };
    if !rule && outcome == CallOutcome::Success {
        return Some(EndVerdict::Clean);
    }
    Some(TransactionEnd { kind, outcome, end_requests, produced: true }.verdict())
}

fn lose_producer(state: &mut State, node: usize) -> Option<()> {
    let history = state.source.history;
    let mut run = state.nodes[node].take()?;
    run.current = false;
    let run = run.advance(StartupFact::ProducerLost, history);
    close_session(state, node);
    state.nodes[node] = run;
    Some(())
}

fn reconnect(state: &mut State, node: usize) -> Option<()> {
    state.budget.reconnects -= 1;
    let history = state.source.history;
    let restarted = state.nodes[node].take()?.advance(StartupFact::ProducerLost, history)?;
    close_session(state, node);
    state.nodes[node] = restarted.advance(StartupFact::ProducerReused, history);
    Some(())
}

/// Stores the run, or closes its replication session if it has stopped.
fn store_run(state: &mut State, node: usize, run: Option<Run>) {
    if run.is_none() {
        close_session(state, node);
    }
    state.nodes[node] = run;
}

fn close_session(state: &mut State, node: usize) {
    if let Some(slot) = &mut state.source.slot {
        slot.session = slot.session.filter(|(holder, _)| *holder != node);
    }
}

impl System for World {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State {
            owner: (1, 0),
            inbox: [Some(1), None],
            nodes: [None, None],
            broker: Broker::new(),
            source: Source::new(),
            start_lsn: None,
            budget: self.budget.clone(),
        }
    }

    fn actions(&self, state: &State, into: &mut Vec<Action>) {
        let budget = &state.budget;
        for node in 0..NODES {
            if state.owner.0 < budget.epochs {
                into.push(Action::Reassign(node));
            }
            if state.inbox[node].is_some() {
                into.push(Action::Begin(node));
            }
            if let Some(run) = &state.nodes[node] {
                if budget.crashes > 0 {
                    into.push(Action::Crash(node));
                }
                match run.stream() {
                    None => steps(node, run, budget, into),
                    Some(stream) => stream_actions(state, node, !run.current, stream, into),
                }
            }
        }
        if state.broker.late.is_some() {
            into.push(Action::LateEndTxn);
        }
        match state.broker.foreign {
            ForeignTxn::NotYet if budget.foreign => into.push(Action::ForeignBegins),
            ForeignTxn::Open(_) => into.push(Action::ForeignEnds),
            ForeignTxn::NotYet | ForeignTxn::Ended => {}
        }
        if budget.failovers > 0 {
            into.push(Action::FailOver(History::AfterLoss, true));
            into.push(Action::FailOver(History::AfterClean, true));
            into.push(Action::FailOver(History::AfterClean, false));
        }
    }

    fn next(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Reassign(node) => {
                next.owner = (state.owner.0 + 1, node);
                next.inbox[node] = Some(next.owner.0);
            }
            Action::Begin(node) => {
                let epoch = next.inbox[node].take()?;
                close_session(&mut next, node);
                next.nodes[node] = Some(Run::begin(epoch));
            }
            Action::Crash(node) => {
                next.budget.crashes -= 1;
                store_run(&mut next, node, None);
            }
            Action::Step(node, network) => self.step(&mut next, node, network)?,
            Action::LosePipeline(node) => lose_producer(&mut next, node)?,
            Action::Reconnect(node) => reconnect(&mut next, node)?,
            Action::LateEndTxn => next.broker.deliver_late(),
            Action::ForeignBegins => {
                next.broker.foreign = ForeignTxn::Open(next.broker.positions.len());
            }
            Action::ForeignEnds => next.broker.foreign = ForeignTxn::Ended,
            Action::FailOver(to, keeps_slot) => {
                next.budget.failovers -= 1;
                next.source.fail_over(to, keeps_slot);
            }
            streaming => self.stream_action(&mut next, streaming)?,
        }
        let reading = |run: &Run| matches!(run.next_step, NextStep::ReadTo(_));
        let held = matches!(next.broker.foreign, ForeignTxn::Open(_));
        if !held && !next.nodes.iter().flatten().any(reading) {
            next.broker.compact();
        }
        Some(next)
    }

    fn violation(&self, state: &State) -> Option<String> {
        let output = &state.broker.output;
        let start_lsn = state.start_lsn.unwrap_or(Lsn(u64::MAX));
        let follows = |history: History| {
            let expected: Vec<_> = history.rows_after(start_lsn).collect();
            expected.starts_with(output).then_some(expected)
        };
        let histories = [History::Before, state.source.history];
        if !histories.iter().any(|history| follows(*history).is_some()) {
            return Some(format!("readers see {output:?} after {start_lsn}"));
        }
        if self.readers_only {
            return None;
        }
        let newest = state.broker.newest();
        let durable = newest.map(|entry| entry.position.lsn);
        if let (Some(slot), Some(durable)) = (state.source.slot, durable)
            && slot.confirmed_by_task
            && slot.confirmed > durable
        {
            return Some(format!("the slot is at {}, the position at {durable}", slot.confirmed));
        }
        state.broker.out_of_order.then(|| "serials or epochs are out of order".to_owned())
    }

    fn goals(&self, state: &State) -> Vec<&'static str> {
        let fully_delivered = |history: History| {
            state
                .start_lsn
                .is_some_and(|lsn| history.rows_after(lsn).eq(state.broker.output.iter().copied()))
        };
        let mut goals = Vec::new();
        if fully_delivered(History::Before) && state.start_lsn == Some(Lsn(5)) {
            goals.push("everything is delivered");
        }
        if state.source.history == History::AfterLoss && fully_delivered(History::AfterLoss) {
            goals.push("everything is delivered after a failover");
        }
        if state.owner.0 == self.budget.epochs
            && state.broker.newest().is_some_and(|e| e.epoch.0 == self.budget.epochs)
        {
            goals.push("the last owner has claimed");
        }
        goals
    }
}

fn steps(node: usize, run: &Run, budget: &Budget, into: &mut Vec<Action>) {
    into.push(Action::Step(node, Network::Good));
    if matches!(run.next_step, NextStep::Claim(_)) && budget.late > 0 {
        into.push(Action::Step(node, Network::Retried));
        into.push(Action::Step(node, Network::TimedOut));
    }
}

fn stream_actions(
    state: &State,
    node: usize,
    fenced: bool,
    stream: &Stream,
    into: &mut Vec<Action>,
) {
    let budget = &state.budget;
    if !fenced && stream.sealed {
        into.push(Action::Commit(node, Network::Good));
        if budget.late > 0 {
            into.push(Action::Commit(node, Network::Retried));
            into.push(Action::Commit(node, Network::TimedOut));
        }
    } else if !fenced {
        into.push(Action::Accept(node));
        into.push(Action::Seal(node));
    }
    if budget.aborts > 0 && stream.produced && !fenced {
        into.push(Action::Abort(node, Network::Good));
        if budget.late > 0 {
            into.push(Action::Abort(node, Network::Retried));
        }
    }
    if budget.reconnects > 0 && !stream.produced && !stream.sealed {
        into.push(Action::Reconnect(node));
    }
    if budget.keepalives > 0 && stream.peek().is_none() {
        into.push(Action::Keepalive(node));
    }
    let current = stream.history == state.source.history;
    let behind = |slot: Slot| slot.confirmed < stream.progress.confirmable();
    if current && state.source.slot.is_some_and(behind) {
        into.push(Action::Confirm(node));
    }
    if !current || fenced {
        into.push(Action::LosePipeline(node));
    }
}
