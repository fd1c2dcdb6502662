//! Fuzzes the parser: it must not panic, and every parsed document must round-trip through
//! `explain`. The expressions of each task are applied to names.

#![no_main]

mod names;

use libfuzzer_sys::fuzz_target;
use tidewire_document::{ExplainedDocument, DocumentResource, parse_all};

fuzz_target!(|text: &str| {
    for document in parse_all(text).unwrap_or_default() {
        let explained = match &document.resource {
            DocumentResource::Connection(connection) => ExplainedDocument::new(connection),
            DocumentResource::Channel(channel) => ExplainedDocument::new(channel),
            DocumentResource::Task(task) => ExplainedDocument::new(task),
        };
        let again = parse_all(&explained.yaml().expect("it writes")).expect("it parses");
        assert_eq!(again[0].resource, document.resource);
        if let DocumentResource::Task(task) = &document.resource {
            drop(names::apply(task));
        }
    }
});
