//! The metrics and health endpoints of coordinators and nodes.
//!
//! There is no registry. For each request, a server's [`StatusSource`] copies its current state
//! into a new [`Scrape`]. A series therefore exists only while its subject does, and an unknown
//! value is left out. [`catalog`] declares every metric, and docs/reference/metrics.md is generated
//! from it.

pub mod catalog;
pub mod clock;
mod listener;
mod process;
mod routes;
mod scrape;

pub use listener::HttpListener;
pub use routes::{StatusSource, routes};
pub use scrape::{Latency, Metric, MetricDescriptor, MetricValue, Scrape};
