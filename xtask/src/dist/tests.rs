//! Runs what `cargo x dist` builds.

mod deployment;
mod image;
