//! Models a transaction's batches between the production send queue and a partition's leader.

use std::collections::VecDeque;

use tidewire_delivery::send_queue::{OrderError, ProducerPartition, SealedBatch, SendQueue};

use super::explore::{System, explore};

const BATCHES: u8 = 4;
const TO: ProducerPartition = ProducerPartition { topic: 0, partition: 0 };
/// Stands for the five batches whose repetition a broker recognizes.
const REMEMBERED: usize = 2;

/// A batch of one record, with its sequence number.
#[derive(Clone, Copy, Debug, Hash)]
struct Batch(u8);

impl SealedBatch for Batch {
    fn size(&self) -> usize {
        1
    }

    fn count(&self) -> u32 {
        1
    }
}

#[derive(Clone, Copy, Debug, Hash)]
enum Answer {
    Offset(i64),
    Retriable,
    OutOfOrder,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Push,
    Route,
    Send,
    Append,
    Refuse,
    /// As a leader does that loses its role before the followers have the batch.
    AppendAndRefuse,
    Receive,
}

#[derive(Clone, Default, Hash)]
struct State {
    queue: SendQueue<Batch>,
    pushed: u8,
    requests: VecDeque<Vec<Batch>>,
    answers: VecDeque<Answer>,
    /// The transaction's records. They follow one earlier record.
    log: Vec<u8>,
    refusals: u8,
    has_refused_appended: bool,
    has_failed: bool,
}

impl State {
    fn append(&mut self, Batch(sequence): Batch) -> Answer {
        let repeated = self.log.iter().rposition(|it| *it == sequence);
        if let Some(index) = repeated.filter(|index| index + REMEMBERED >= self.log.len()) {
            return Answer::Offset(index as i64 + 1);
        }
        // Without state for the producer, a partition accepts any sequence number.
        if self.log.last().is_some_and(|last| last + 1 != sequence) {
            return Answer::OutOfOrder;
        }
        self.log.push(sequence);
        Answer::Offset(self.log.len() as i64)
    }

    fn may_commit(&self) -> bool {
        !self.has_failed && self.pushed == BATCHES && self.queue.records() == 0
    }
}

struct Partition {
    /// Whether the producer has written to the partition before, and its state there has expired.
    has_expired: bool,
}

/// Returns a queue whose first batch was stored at `offset`.
fn used_queue(offset: i64) -> SendQueue<Batch> {
    let mut queue = SendQueue::default();
    queue.push(TO, Batch(0));
    queue.route(TO, 0);
    queue.next_request(0);
    queue.accept(TO, offset).expect("accepted");
    queue
}

impl System for Partition {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State {
            queue: if self.has_expired { used_queue(0) } else { SendQueue::default() },
            ..State::default()
        }
    }

    fn actions(&self, state: &State, into: &mut Vec<Action>) {
        if !state.has_failed {
            into.extend([Action::Route, Action::Send, Action::Append, Action::Receive]);
            into.extend((state.pushed < BATCHES).then_some(Action::Push));
            into.extend(
                [Action::Refuse, Action::AppendAndRefuse]
                    .into_iter()
                    .filter(|_| state.refusals < 3),
            );
        }
    }

    fn next(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Push => {
                state.queue.push(TO, Batch(state.pushed));
                state.pushed += 1;
            }
            Action::Route => state.queue.route(TO, 0),
            Action::Send => {
                let request = state.queue.has_request(0).then(|| state.queue.next_request(0))?;
                state.requests.push_back(request.into_iter().map(|(_, batch)| batch).collect());
            }
            Action::Append | Action::Refuse | Action::AppendAndRefuse => {
                // Of several batches for one partition, a broker handles only the last.
                let request = state.requests.pop_front()?;
                let mut answer = Answer::Retriable;
                match action {
                    Action::Append => answer = state.append(*request.last()?),
                    Action::Refuse => state.refusals += 1,
                    _ => {
                        state.append(*request.last()?);
                        (state.refusals, state.has_refused_appended) = (state.refusals + 1, true);
                    }
                }
                state.answers.extend(request.iter().map(|_| answer));
            }
            Action::Receive => {
                state.has_failed = match state.answers.pop_front()? {
                    Answer::Offset(offset) => state.queue.accept(TO, offset).is_err(),
                    Answer::OutOfOrder if !state.queue.follows_refusal(TO) => true,
                    Answer::OutOfOrder | Answer::Retriable => state.queue.refuse(TO).is_err(),
                };
            }
        }
        Some(state)
    }

    fn violation(&self, state: &State) -> Option<String> {
        if state.may_commit() && !state.log.iter().copied().eq(0..BATCHES) {
            return Some(format!("commits {:?}", state.log));
        }
        if state.has_failed {
            return (!self.has_expired && !state.has_refused_appended)
                .then(|| "fails after plain refusals".to_owned());
        }
        let can_send = state.queue.has_request(0) || !state.queue.unrouted().is_empty();
        let is_idle = !can_send && state.requests.is_empty() && state.answers.is_empty();
        (is_idle && state.queue.records() > 0).then(|| "waits indefinitely".to_owned())
    }

    fn goals(&self, state: &State) -> Vec<&'static str> {
        let goals = [
            (state.may_commit() && state.refusals == 3, "commits after refusals"),
            (state.requests.len() > REMEMBERED, "has a deep window"),
        ];
        goals.into_iter().filter_map(|(holds, goal)| holds.then_some(goal)).collect()
    }
}

#[test]
fn deep_window_commits_each_batch_once_and_in_order() {
    for has_expired in [false, true] {
        let explored = explore(&Partition { has_expired });
        assert!(explored.violation.is_none() && explored.goals.len() == 2, "{explored:?}");
    }
}

#[test]
fn acceptance_after_a_refusal_or_at_a_used_offset_fails_the_transaction() {
    let mut queue = used_queue(9);
    for sequence in [1, 2] {
        queue.push(TO, Batch(sequence));
        assert_eq!(queue.next_request(0).len(), 1);
    }
    assert_eq!(queue.clone().accept(TO, 9), Err(OrderError::OffsetReused));
    assert_eq!(queue.refuse(TO), Ok(()));
    assert_eq!(queue.accept(TO, 10), Err(OrderError::Overtaken));
}
