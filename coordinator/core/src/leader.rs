//! The leader's memory and its decisions. Nothing here is replicated.
//!
//! [`observed::ObservedCluster`] collects what nodes report. [`reconcile`], [`alert`] and [`drill`]
//! compare it with the replicated state, and return what the leader should propose or send.

pub mod action;
pub mod alert;
pub mod comparisons;
pub mod copy_topics;
pub mod cutover_remedies;
pub mod delay;
pub mod drill;
pub mod files;
pub mod group_survey;
pub mod liveness;
pub mod node_clock;
pub mod node_state;
pub mod observed;
pub mod phase;
pub mod problems;
pub mod reconcile;
pub mod routes;
pub mod schedule;
pub mod session;
pub mod task_health;
pub mod timing;

mod activity;
mod upgrade;
