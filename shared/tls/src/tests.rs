//! Tests with real certificate files and loopback connections.

mod files;
mod fixture;
mod handshake;
mod reload;
mod renewal;
