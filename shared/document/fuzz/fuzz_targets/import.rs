//! Fuzzes the import: it must not panic, and every task that it accepts must be valid. The
//! expressions of each task are applied to names.

#![no_main]

mod names;

use libfuzzer_sys::fuzz_target;
use tidewire_document::Document;
use tidewire_import::{ImportInput, import};

fuzz_target!(|text: &str| {
    let (configuration, worker) =
        text.split_once("#worker\n").unwrap_or((text, "bootstrap.servers=k1:9092"));
    let request =
        ImportInput { configuration, worker: Some(worker), version: Some("3.7"), ..ImportInput::default() };
    let Ok(imported) = import(request) else { return };
    for task in imported.tasks {
        let document = Document::parse(&task.document.yaml()).expect("it parses");
        drop(names::apply(&document.spec));
    }
});
