//! Calls about one task: its document, its state, its positions and its data.

pub(super) mod consumer;
pub(super) mod control;
pub(super) mod copy_topics;
pub(super) mod cutover;
pub(crate) mod drill;
pub(super) mod files;
pub(super) mod inspect;
pub(super) mod lifecycle;
mod loop_check;
pub(crate) mod recover;
pub(super) mod release;
pub(super) mod rewind;
pub(super) mod rewindable;
pub(super) mod snapshot;
mod table_lookup;
pub(super) mod tail;
pub(super) mod topics;
pub(super) mod translate;
pub(super) mod verify;
pub(super) mod wait;
mod waive;
