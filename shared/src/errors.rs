//! Errors that users see, and how to resolve them.

pub mod acknowledgement;
pub mod fault;
pub mod plural;
pub mod printable;
pub mod remedy;
