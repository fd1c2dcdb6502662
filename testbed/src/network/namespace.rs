//! A uniquely named network namespace that is removed however the test ends.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::process::Command;
use std::{io, panic, thread};

use anyhow::Result;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::guard::Guard;
use crate::process;

/// Kills the processes in namespace `$1`, which would keep it alive, and deletes it.
const REMOVE: &str = r#"ip netns pids "$1" | xargs -r kill -KILL; ip netns delete "$1""#;

#[derive(Debug)]
pub(super) struct Namespace {
    name: String,
    _guard: Guard,
}

impl Namespace {
    pub(super) fn new() -> Result<Self> {
        let name = format!("tidewire-{:016x}", rand::random::<u64>());
        let guard = Guard::new(REMOVE, std::slice::from_ref(&name))?;
        process::run(Command::new("ip").args(["netns", "add", &name]))?;
        Ok(Self { name, _guard: guard })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Runs `ip` in the namespace with space-separated arguments.
    pub(super) fn ip(&self, arguments: &str) -> Result<()> {
        process::run(Command::new("ip").args(["-n", &self.name]).args(arguments.split(' ')))
            .map(drop)
    }

    /// Runs `work` on a thread in the namespace. Sockets that it opens stay in the namespace.
    pub(super) fn enter<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let namespace = File::open(format!("/run/netns/{}", self.name))?;
        let inside = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        thread::scope(|scope| {
            scope.spawn(inside).join().unwrap_or_else(|it| panic::resume_unwind(it))
        })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(process::run(Command::new("sh").args(["-c", REMOVE, "remove", &self.name])));
    }
}
