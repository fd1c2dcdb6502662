//! Row filters: the SQL subset allowed in a task's `where`.
//!
//! [`FilterCondition`] is a parsed filter, and [`BoundCondition`] is one that has been type-checked
//! against a table. A filter is either pushed down to the publication ([`BoundCondition::sql`]) or
//! evaluated on the node ([`BoundCondition::matches`]). Both must select the same rows, so
//! comparisons that cannot reproduce PostgreSQL's results exactly are rejected.

mod bound;
mod class;
mod like;

pub use bound::{BoundCondition, FilterColumn, FilterCondition, UnavailableColumn};
