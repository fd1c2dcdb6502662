//! The web console, in a browser.

mod access;
mod operations;
mod wizard;
