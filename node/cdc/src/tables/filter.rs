//! Row filters: the SQL subset allowed in a task's `where`.
//!
//! [`FilterCondition`] is a parsed filter, and [`BoundCondition`] is one that has been type-checked
//! against a table. The node evaluates every filter ([`BoundCondition::matches`]), and the
//! publication may have it too ([`BoundCondition::sql`]). Both must select the same rows, so
//! comparisons that cannot reproduce PostgreSQL's results exactly are rejected.

mod bound;
mod class;
mod like;

pub use bound::{BoundCondition, FilterColumn, FilterCondition, UnavailableColumn};
