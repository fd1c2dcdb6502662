//! End-to-end tests that drive the public CLI against real servers, inject faults and verify the
//! delivered records.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

// Replaces `#[test]` in every module, so that each test waits for the runner to admit it, and can
// state its guarantee.
#[macro_use]
extern crate tidewire_test_macros;

mod broker_admin;
mod cdc;
mod console;
mod control;
mod copy;
mod deployment;
mod explore;
mod migration;
mod one_process;
mod security;
mod sweep;
