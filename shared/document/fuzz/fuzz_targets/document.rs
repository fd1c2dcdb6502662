//! Fuzzes the task parser: it must not panic, and every parsed task must round-trip through
//! `explain`.

#![no_main]

use document::{Document, Explained};
use libfuzzer_sys::fuzz_target;

// Includes only this module: the rest of the CLI links librdkafka, which does not build with
// sanitizers.
#[allow(dead_code, unused_imports)]
#[path = "../../src/document/mod.rs"]
mod document;

fuzz_target!(|text: &str| {
    if let Ok(document) = Document::parse(text) {
        let yaml = Explained::new(&document.spec).yaml().expect("a task can be written");
        let again = Document::parse(&yaml).expect("what we write can be read");
        assert_eq!(again.spec, document.spec);
    }
});
