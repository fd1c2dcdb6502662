//! Fuzzes the parser: it must not panic, and every parsed document must round-trip through
//! `explain`. The expressions of each task are applied to names.

#![no_main]

mod names;

use libfuzzer_sys::fuzz_target;
use tidewire_document::{Explained, Resource, parse_all};

fuzz_target!(|text: &str| {
    for document in parse_all(text).unwrap_or_default() {
        let explained = match &document.resource {
            Resource::Connection(connection) => Explained::new(connection),
            Resource::Channel(channel) => Explained::new(channel),
            Resource::Task(task) => Explained::new(task),
        };
        let again = parse_all(&explained.yaml().expect("it writes")).expect("it parses");
        assert_eq!(again[0].resource, document.resource);
        if let Resource::Task(task) = &document.resource {
            drop(names::apply(task));
        }
    }
});
