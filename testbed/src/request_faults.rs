//! Records the requests that pass through a proxy, and decides which of them fail.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

/// A Kafka request or an SQL statement, without the names and numbers that differ between runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// The name of the API, or the first word of the statement.
    pub kind: String,
    /// What distinguishes it from other requests of its kind.
    pub detail: String,
    /// Whether it can change something on the server.
    pub is_write: bool,
    /// Whether the proxy can answer it with [`Failure::Error`].
    pub has_error_reply: bool,
}

/// How a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    /// The connection closes before the server gets the request.
    LostRequest,
    /// The connection closes after the server has acted.
    LostReply,
    /// The reply has an error code that a server sends during a transient problem.
    Error,
}

/// Which requests fail.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// One occurrence of a request, from 1. A read that repeats on its connection is no new one.
    Once(Request, usize),
    /// All requests of these kinds.
    Every(Vec<String>),
}

/// A failure and the requests that it affects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestFault {
    /// The requests.
    pub scope: Scope,
    /// Their failure.
    pub failure: Failure,
}

impl RequestFault {
    /// Fails all requests of these kinds.
    #[must_use]
    pub fn every(kinds: &[&str], failure: Failure) -> Self {
        Self { scope: Scope::Every(kinds.iter().map(ToString::to_string).collect()), failure }
    }
}

impl fmt::Display for RequestFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} at ", self.failure)?;
        match &self.scope {
            Scope::Once(Request { kind, detail, .. }, occurrence) => {
                write!(out, "#{occurrence} {}", format!("{kind} {detail:.120}").trim_end())
            }
            Scope::Every(kinds) => write!(out, "every {}", kinds.join("+")),
        }
    }
}

/// What a proxy saw between [`Injector::begin`] and [`Injector::end`].
#[derive(Debug, Default)]
pub struct Recording {
    /// The number of occurrences of each request.
    pub requests: BTreeMap<Request, usize>,
    /// The number of requests that the proxy failed.
    pub injected: usize,
}

/// A request that a proxy has received.
#[derive(Debug)]
pub(crate) struct Received {
    request: Request,
    /// `None` outside a recording.
    occurrence: Option<usize>,
}

#[derive(Debug, Default)]
struct State {
    fault: Option<RequestFault>,
    /// The connection of each occurrence, identified by the thread that serves it.
    connections: BTreeMap<Request, Vec<ThreadId>>,
    injected: usize,
}

/// A handle to the faults of one proxy.
#[derive(Clone, Debug, Default)]
pub struct Injector(Arc<Mutex<Option<State>>>);

impl Injector {
    /// Starts a recording, during which `fault` applies.
    pub fn begin(&self, fault: Option<RequestFault>) {
        *self.state() = Some(State { fault, ..State::default() });
    }

    /// Ends the recording and its fault.
    pub fn end(&self) -> Recording {
        let State { connections, injected, .. } = self.state().take().unwrap_or_default();
        let requests = connections.into_iter().map(|(request, all)| (request, all.len()));
        Recording { requests: requests.collect(), injected }
    }

    /// Runs `action` while all requests of these kinds fail.
    ///
    /// # Panics
    /// Panics if no request failed.
    #[track_caller]
    pub fn failing<T>(&self, kinds: &[&str], failure: Failure, action: impl FnOnce() -> T) -> T {
        self.begin(Some(RequestFault::every(kinds, failure)));
        let result = action();
        assert_ne!(self.end().injected, 0, "no {kinds:?} request was failed");
        result
    }

    /// Records a request. The caller is the one thread that reads its connection.
    pub(crate) fn receive(&self, request: Request) -> Received {
        let connection = thread::current().id();
        let occurrence = self.state().as_mut().map(|state| {
            let connections = state.connections.entry(request.clone()).or_default();
            match connections.iter().position(|other| *other == connection) {
                Some(index) if !request.is_write => index + 1,
                _ => {
                    connections.push(connection);
                    connections.len()
                }
            }
        });
        Received { request, occurrence }
    }

    /// Returns whether the proxy must now fail the request in this way.
    pub(crate) fn injects(&self, received: &Received, failure: Failure) -> bool {
        self.inject(received, failure, || Some(())).is_some()
    }

    /// Calls `fail` if the failure is due. It counts as injected unless `fail` returns `None`.
    pub(crate) fn inject<T>(
        &self,
        received: &Received,
        failure: Failure,
        fail: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let mut state = self.state();
        let state = state.as_mut()?;
        let is_due = match &state.fault.as_ref().filter(|it| it.failure == failure)?.scope {
            Scope::Once(request, occurrence) => {
                state.injected == 0
                    && *request == received.request
                    && Some(*occurrence) == received.occurrence
            }
            Scope::Every(kinds) => kinds.contains(&received.request.kind),
        };
        is_due.then(fail)?.inspect(|_| state.injected += 1)
    }

    fn state(&self) -> MutexGuard<'_, Option<State>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_numbered_by_connection_and_writes_one_by_one() {
        for (is_write, failed, occurrences) in [(false, 2, 2), (true, 1, 4)] {
            let request = Request {
                kind: "K".into(),
                detail: String::new(),
                is_write,
                has_error_reply: true,
            };
            let injector = Injector::default();
            let scope = Scope::Once(request.clone(), 2);
            injector.begin(Some(RequestFault { scope, failure: Failure::Error }));
            let send = || injector.injects(&injector.receive(request.clone()), Failure::Error);
            let connection = || thread::scope(|it| it.spawn(|| [send(), send()]).join().unwrap());
            let outcomes = [connection(), connection()].concat();
            assert_eq!(outcomes.iter().position(|it| *it), Some(failed));
            let recording = injector.end();
            assert_eq!((recording.injected, recording.requests[&request]), (1, occurrences));
        }
    }
}
