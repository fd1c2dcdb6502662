//! The tables of a task: which it selects, and the settings and state of each.
//!
//! * [`relation`]: a table's columns, key and topic, as the encoders see them.
//! * [`objects`], [`filter`], [`table_rules`]: table selection, row filters and each table's
//!   settings.
//! * [`changelog`]: the tables whose records continue each other, and what their repairs need.
//! * [`table_state`]: the state machine for a table's snapshot, warnings and repair.

pub mod changelog;
pub mod filter;
pub(crate) mod name_words;
pub mod objects;
pub mod relation;
pub mod table_rules;
pub mod table_state;
