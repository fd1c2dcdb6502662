//! Compares the schemas of the verified topics in the two registries.

use tidewire_node_core::copy::CopiedTopic;
use tidewire_node_core::copy::schemas::SchemaReport;
use tidewire_proto::verify::v1 as pb;
use tidewire_registry::{Action, Registries};
use tidewire_shared::Fault;

use super::verdict::inconclusive;
use crate::copy::inspection::InspectedTask;
use crate::copy::schemas::{SchemaCheck, unchecked_warning};
use crate::runtime::verification::Verification;

/// Returns a comparison for each topic that has schemas, or may have some. Fails if it is cancelled.
pub(super) fn compare(
    task: &InspectedTask,
    topics: &[CopiedTopic],
    verification: &Verification,
) -> Result<Vec<pb::Comparison>, Fault> {
    let source = &task.source.topics;
    let Some(settings) = &task.spec.schemas else {
        verification.warn(unchecked_warning(source, topics));
        return Ok(Vec::new());
    };
    let progress = |activity| verification.progress(activity);
    // A plan shows why missing schemas are not being copied.
    let action = if settings.sync { Action::Plan } else { Action::Compare };
    let check = Registries::new(settings)
        .and_then(|mut it| SchemaCheck::run(&mut it, source, topics, action, &progress));
    verification.check()?;
    let check = match check {
        Ok(check) => check,
        Err(fault) => {
            let failed = |it: &CopiedTopic| unknown(subject(&it.source.name, &it.target), &fault);
            return Ok(topics.iter().map(failed).collect());
        }
    };
    verification.warn(check.warnings);
    let comparisons = check.topics.into_iter().filter_map(|(topic, result)| {
        let subject = subject(&topic.source, &topic.target);
        match result {
            Ok(report) if report.used.is_empty() => None,
            Ok(report) => Some(counted(subject, report, settings.sync)),
            Err(fault) => Some(unknown(subject, &fault)),
        }
    });
    Ok(comparisons.collect())
}

fn subject(source: &str, target: &str) -> pb::Comparison {
    let source = source.to_owned();
    let topic = target.to_owned();
    pb::Comparison { source, topic, is_of_schemas: true, ..Default::default() }
}

fn unknown(subject: pb::Comparison, fault: &Fault) -> pb::Comparison {
    inconclusive(subject, &fault.to_string(), &fault.remedy)
}

fn counted(subject: pb::Comparison, mut report: SchemaReport, syncs: bool) -> pb::Comparison {
    report.missing.append(&mut report.pending);
    let problem = report.problem(&subject.source, syncs);
    let verdict = if problem.is_some() { pb::Verdict::Differs } else { pb::Verdict::Match };
    let reason = problem.map(|fault| pb::InconclusiveReason {
        message: fault.to_string(),
        remedy: fault.remedy.text().to_owned(),
    });
    pb::Comparison {
        verdict: verdict.into(),
        rows: report.used.len() as u64,
        missing: report.missing.len() as u64,
        different: report.different.len() as u64,
        reasons: reason.into_iter().collect(),
        ..subject
    }
}
