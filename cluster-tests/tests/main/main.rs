//! End-to-end tests that drive the public CLI against real servers, inject faults and verify the
//! delivered records.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cdc;
mod console;
mod control;
mod copy;
mod deployment;
mod explore;
mod migration;
mod security;
mod sweep;
