//! Compatibility with released descriptors and position records (docs/development/stored-data.md).
//! The admin API reference is also checked against the current descriptors.

mod descriptors;
mod positions;
mod reference;

use std::path::Path;

/// Reads a fixture. With `TIDEWIRE_WRITE_FIXTURES` set, generates it first if it is missing.
fn fixture(name: &str, generate: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = Path::new("fixtures").join(name);
    if !path.exists() && std::env::var_os("TIDEWIRE_WRITE_FIXTURES").is_some() {
        std::fs::write(&path, generate()).expect("write");
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
