//! Measures the catch-up throughput of each record format, and of Debezium where it has that
//! format.

use anyhow::Result;
use tidewire_testbed::servers::Registry;
use tidewire_testbed::servers::maven::DEBEZIUM_VERSION;

use crate::Servers;
use crate::backlog::Backlog;
use crate::catch_up::{self, Reader};
use crate::peers::{Baseline, DEBEZIUM};
use crate::report::ResultTable;
use crate::task::{self, Task};

pub(crate) fn measure(
    servers: &Servers,
    rows: u64,
    rounds: usize,
    peers: bool,
) -> Result<ResultTable> {
    let registry = Registry::start()?;
    let mut readers = Vec::new();
    for format in ["dts_avro", "shareplex_json", "canal_json"] {
        readers.push(Reader::task(servers, Task { format, ..task::DEFAULT }));
    }
    for encoding in [Encoding::Schemas, Encoding::Avro, Encoding::Flattened] {
        let (task, format) = encoding.task(&registry);
        let document = task::document(servers, &task).format(&format);
        readers.push(Reader::Task { task, document: document.with("partition: by_record_key") });
        if peers {
            let (title, name) = ("the same with Debezium tuned, at least once", task.format);
            let baseline = Baseline { title, name, ..DEBEZIUM };
            readers.push(Reader::Debezium { baseline, properties: encoding.properties(&registry) });
        }
    }
    catch_up::measure(servers, &readers, Backlog::of(rows), rounds)
}

/// Settings with which a task and a connector write the same records.
#[derive(Clone, Copy)]
enum Encoding {
    Schemas,
    Avro,
    Flattened,
}

impl Encoding {
    /// Returns the task and its format.
    fn task(self, registry: &Registry) -> (Task, String) {
        let (format, options) = match self {
            Self::Schemas => ("debezium_schemas", "schemas: true".to_owned()),
            Self::Avro => (
                "debezium_avro",
                format!(
                    "keyEncoding: avro, valueEncoding: avro, schemaRegistry: {{url: '{}'}}",
                    registry.url()
                ),
            ),
            Self::Flattened => ("debezium_flattened", "flatten: {deletes: null_row}".to_owned()),
        };
        (
            Task { format, ..task::DEFAULT },
            format!("debezium_json, debeziumVersion: {DEBEZIUM_VERSION}, {options}"),
        )
    }

    fn properties(self, registry: &Registry) -> String {
        let with_schema =
            |side| format!("{side}.converter=org.apache.kafka.connect.json.JsonConverter\n");
        match self {
            Self::Schemas => ["key", "value"].map(with_schema).concat(),
            Self::Avro => registry.converters(),
            Self::Flattened => {
                "transforms=flat\ntransforms.flat.type=io.debezium.transforms.ExtractNewRecordState"
                    .to_owned()
            }
        }
    }
}
