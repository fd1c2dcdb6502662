//! Resolves the host names of coordinators, and remembers the answers.
//!
//! A silent name server delays each lookup by seconds, which is longer than a Raft request may
//! take. A lookup therefore continues when its caller gives up, and callers use the last answer
//! meanwhile.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// How long to wait for a new answer if an earlier lookup has ended, even with an error.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(50);
/// How long to wait for the first answer. By default, glibc gives each of three name servers 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The resolver of this process.
pub(crate) static RESOLVER: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect())));

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

pub(crate) struct Resolver {
    lookup: Lookup,
    hosts: Mutex<HashMap<String, watch::Sender<Host>>>,
}

#[derive(Default)]
struct Host {
    /// The last answer. A failed lookup does not remove it.
    addresses: Vec<SocketAddr>,
    error: Option<io::Error>,
    is_resolving: bool,
}

impl Resolver {
    fn new(lookup: Lookup) -> Self {
        Self { lookup, hosts: Mutex::default() }
    }

    /// Returns the addresses of a host, without a port.
    pub(crate) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = name.parse() {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }

        let mut host = self.start_lookup(name);
        let has_result = host.borrow().has_result();
        let limit = if has_result { REFRESH_TIMEOUT } else { LOOKUP_TIMEOUT };
        // A timeout is no error here, because the last answer is then used.
        drop(tokio::time::timeout(limit, host.wait_for(|host| !host.is_resolving)).await);

        let host = host.borrow();
        match host.problem(name) {
            Some(problem) => Err(io::Error::other(problem)),
            None => Ok(host.addresses.clone()),
        }
    }

    /// Says why a host that was looked up has no address.
    pub(crate) fn problem(&self, name: &str) -> Option<String> {
        self.hosts().get(name)?.borrow().problem(name)
    }

    /// Starts a lookup, unless this host is already being looked up.
    fn start_lookup(&self, name: &str) -> watch::Receiver<Host> {
        let host = self.hosts().entry(name.to_owned()).or_default().clone();
        // Test and set the flag in one step, so that only one caller starts the lookup.
        let was_idle =
            host.send_if_modified(|host| !std::mem::replace(&mut host.is_resolving, true));
        if was_idle {
            let lookup = self.lookup;
            let name = name.to_owned();
            let resolving = host.clone();
            let spawned = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
                let answer = lookup(&name);
                resolving.send_modify(|host| host.record(answer));
            });
            if let Err(error) = spawned {
                host.send_modify(|host| host.record(Err(error)));
            }
        }
        host.subscribe()
    }

    fn hosts(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Host>>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Host {
    fn has_result(&self) -> bool {
        !self.addresses.is_empty() || self.error.is_some()
    }

    fn record(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        self.is_resolving = false;
        match answer {
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = Some(error),
        }
    }

    fn problem(&self, name: &str) -> Option<String> {
        self.addresses.is_empty().then(|| match &self.error {
            Some(error) => format!("DNS has no address for {name}: {error}"),
            None => format!("DNS has not answered for {name}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    type Answers = Receiver<io::Result<Vec<SocketAddr>>>;

    #[tokio::test]
    async fn last_answer_is_used_until_a_lookup_succeeds() {
        static ANSWERS: OnceLock<Mutex<Answers>> = OnceLock::new();
        let (name_server, answers) = sync_channel(0);
        ANSWERS.set(Mutex::new(answers)).unwrap();
        let resolver =
            Resolver::new(|_| ANSWERS.wait().lock().unwrap().recv().map_err(io::Error::other)?);
        let answer = async |result| {
            let mut host = resolver.hosts()["c1"].subscribe();
            name_server.send(result).unwrap();
            host.wait_for(|it| !it.is_resolving).await.unwrap();
        };
        let [old, new] = [1, 2].map(|last| vec![SocketAddr::from(([127, 0, 0, last], 0))]);

        tokio::time::timeout(Duration::ZERO, resolver.resolve("c1")).await.unwrap_err();
        assert_eq!(resolver.problem("c1").unwrap(), "DNS has not answered for c1");

        answer(Ok(old.clone())).await;
        assert_eq!(resolver.resolve("c1").await.unwrap(), old);
        answer(Err(io::Error::other("no name server"))).await;
        assert_eq!(resolver.resolve("c1").await.unwrap(), old);
        answer(Ok(new.clone())).await;
        assert_eq!(resolver.resolve("c1").await.unwrap(), new);
    }
}
