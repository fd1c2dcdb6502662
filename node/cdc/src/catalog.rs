//! Keeps a task's table catalog in step with its stream (docs/guides/schema-changes.md).
//!
//! The catalog has two inputs. The stream supplies the *layout* with which each table is delivered.
//! An [`CatalogObservation`] supplies the definitions in the source, and takes effect when the
//! stream has passed the point at which they were read. A difference that may have changed rows
//! without a trace in the stream becomes *drift*, which only a comparison of the rows removes.

mod compare;
pub(crate) mod copies;
pub(crate) mod hidden;
mod layout;
mod names;
mod observation;
mod restriction_review;
pub(crate) mod restrictions;
mod rules;
pub(crate) mod schemas;
mod tracker;
mod unseen_name;

pub use layout::SchemaChange;
pub use observation::{CatalogObservation, ObservedTable};

pub(crate) use layout::layout_of;
pub use names::has_predecessor;
pub use restriction_review::{RestrictionReview, ReviewedRestrictions};
pub use restrictions::has_restrictions;
pub use rules::compare_rule;
pub(crate) use rules::has_other_effect;
pub(crate) use tracker::{CatalogTracker, REPLACED};
pub use unseen_name::{NameTraces, UnseenName};
