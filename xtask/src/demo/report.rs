//! Formats the demo's result as text or JSON.

use std::time::Duration;

use serde_json::{Value, json};
use tidewire_testbed::cluster::Member;
use tidewire_testbed::oracle::{CopyProof, Proof};

/// The result of one demo.
pub(crate) struct DemoResult {
    pub(crate) kind: &'static str,
    /// The report line that summarizes the workload.
    pub(crate) load: String,
    /// Some records of the target topic, decoded.
    pub(crate) samples: Vec<String>,
    pub(crate) killed: Member,
    pub(crate) takeover: Duration,
    /// Median latency from commit to receipt before the kill.
    pub(crate) delay: Duration,
    pub(crate) proof: ProofSummary,
    pub(crate) seconds: u64,
    /// The console's URL, if the cluster keeps running.
    pub(crate) console: Option<String>,
}

/// A verification result in a form common to both task kinds.
pub(crate) struct ProofSummary {
    pub(crate) passed: bool,
    /// A description of the comparison.
    compared: &'static str,
    /// The human-readable details.
    details: String,
    counts: Value,
}

impl From<Proof> for ProofSummary {
    fn from(proof: Proof) -> Self {
        Self {
            passed: proof.holds(),
            compared: "Compared PostgreSQL's committed changes (a second slot, test_decoding) with the \
                 Kafka topic\n  (Kafka's Java client, read_committed). A key change produces two \
                 records.",
            details: proof.to_string(),
            counts: json!({
                "rows": proof.rows,
                "records": proof.records,
                "missing": proof.missing,
                "doubled": proof.doubled,
                "outOfOrder": proof.out_of_order,
                "neverCommitted": proof.unexpected,
                "wrongValues": proof.wrong_values,
                "offenders": proof.offenders,
            }),
        }
    }
}

impl From<CopyProof> for ProofSummary {
    fn from(proof: CopyProof) -> Self {
        Self {
            passed: proof.holds(),
            compared: "Compared each source partition with its target partition, byte for byte\n  \
                 (Kafka's Java client, read_committed).",
            details: proof.to_string(),
            counts: json!({
                "rows": proof.originals,
                "records": proof.copies,
                "missing": proof.missing,
                "doubled": proof.doubled,
                "outOfOrder": proof.out_of_order,
                "neverCommitted": proof.unexpected,
                "wrongValues": proof.other_timestamps,
                "offenders": proof.offenders,
            }),
        }
    }
}

/// The result that `cargo x demo --json` prints.
pub(crate) fn json(demo: &DemoResult) -> Value {
    let mut result = demo.proof.counts.clone();
    result["kind"] = json!(demo.kind);
    result["killedNode"] = json!(demo.killed.name);
    result["takeoverMs"] = json!(demo.takeover.as_millis());
    result["delayMs"] = json!(demo.delay.as_millis());
    result["seconds"] = json!(demo.seconds);
    if let Some(console) = &demo.console {
        result["console"] = json!(console);
    }
    result
}

/// Formats the result as text.
pub(crate) fn text(demo: &DemoResult) -> String {
    let proof = demo.proof.details.replace('\n', "\n  ");
    let samples = demo.samples.join("\n    ");
    let verdict = if demo.proof.passed {
        "No records were lost, duplicated or reordered."
    } else {
        "Verification FAILED."
    };
    format!(
        "\n  Some of the records in Kafka:\n\n    {samples}\n\n  {}\n\n  {}\n  {proof}\n\n  \
         killed node             {:>10}\n  \
         kill to next record     {:>10} ms\n  \
         commit to receipt, p50  {:>10} ms\n\n  {verdict}",
        demo.proof.compared,
        demo.load,
        demo.killed.name,
        demo.takeover.as_millis(),
        demo.delay.as_millis(),
    )
}
