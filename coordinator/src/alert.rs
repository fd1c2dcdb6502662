//! Alert evaluation and notification delivery on the leader.
//!
//! The core ([`tidewire_coordinator_core::leader::alert`]) decides when alerts fire and resolve.
//! This module proposes those transitions and sends the messages in the replicated outbox from
//! background tasks.
//!
//! | File | Purpose |
//! |---|---|
//! | `evaluate.rs` | evaluates all alert rules once per second |
//! | `dispatcher.rs` | sends queued messages and records the results |
//! | `quorum.rs` | the alert of a coordinator that has no leader |
//! | `pacing.rs`, `retry.rs` | chat rate limits and merging; retry policy |
//! | `notification.rs` | renders messages as text and JSON |
//! | `send.rs`, `attempt.rs` | a single delivery attempt; its secrets and errors |
//! | `webhook.rs`, `payload.rs`, `sign.rs` | HTTP requests, per-service formats, signatures |
//! | `mail.rs`, `ehlo.rs` | SMTP |

mod attempt;
mod dispatcher;
mod ehlo;
mod evaluate;
mod mail;
mod notification;
mod pacing;
mod payload;
mod quorum;
mod retry;
mod send;
mod sign;
mod webhook;

pub(crate) use dispatcher::{AlertDispatcher, delivery_status};
pub(crate) use evaluate::AlertEvaluator;
pub(crate) use notification::{Notification, subject};
pub(crate) use quorum::QuorumMonitor;
