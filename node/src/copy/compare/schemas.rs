//! Compares the schemas of the verified topics in the two registries.

use std::collections::BTreeMap;

use tidewire_copy::CopiedTopic;
use tidewire_copy::schemas::{SchemaReport, SchemaSample};
use tidewire_proto::verify::v1 as pb;
use tidewire_registry::{MissingSchemaAction, Registries, SampledTopic};
use tidewire_shared::Fault;

use super::verdict::inconclusive;
use crate::copy::inspection::InspectedTask;
use crate::copy::schemas::{SchemaCheck, unchecked_warning};
use crate::runtime::verification::VerificationState;

/// The schemas that the records of the verified topics name.
#[derive(Default)]
pub(super) struct ReadTopics {
    topics: Vec<SampledTopic>,
    /// Why some records of a topic were not read.
    incomplete: BTreeMap<String, Fault>,
}

impl ReadTopics {
    pub(super) fn add(&mut self, topic: &CopiedTopic, sample: SchemaSample) {
        let source = topic.source.name.clone();
        self.topics.push(SampledTopic { source, target: topic.target.clone(), sample });
    }

    pub(super) fn mark_incomplete(&mut self, topic: &CopiedTopic, cause: &Fault) {
        self.incomplete.insert(topic.source.name.clone(), cause.clone());
    }

    /// Returns a comparison for each topic that has schemas, or may have some. Fails if it is
    /// cancelled.
    pub(super) fn compare(
        self,
        task: &InspectedTask,
        topics: &[CopiedTopic],
        verification: &VerificationState,
    ) -> Result<Vec<pb::Comparison>, Fault> {
        let Some(settings) = &task.spec.schemas else {
            verification.warn(unchecked_warning(&task.source.topics, topics));
            return Ok(Vec::new());
        };

        // If the task copies schemas, plan that copy, which shows why missing schemas are not being
        // copied.
        let action =
            if settings.sync { MissingSchemaAction::Plan } else { MissingSchemaAction::Compare };
        let check = Registries::new(settings).and_then(|mut registries| {
            SchemaCheck::run(&mut registries, self.topics, action, &|activity| {
                verification.progress(activity)
            })
        });
        verification.check()?;
        let check = match check {
            Ok(check) => check,
            Err(fault) => {
                let failed = topics
                    .iter()
                    .map(|topic| unknown(subject(&topic.source.name, &topic.target), &fault));
                return Ok(failed.collect());
            }
        };
        verification.warn(check.warnings);

        let comparisons = check.topics.into_iter().filter_map(|(topic, result)| {
            let subject = subject(&topic.source, &topic.target);
            let comparison = match result {
                Ok(report) => counted(subject.clone(), report, settings.sync),
                Err(fault) => return Some(unknown(subject, &fault)),
            };
            match self.incomplete.get(&topic.source) {
                Some(fault) if comparison.verdict() == pb::Verdict::Match => {
                    Some(unknown(subject, fault))
                }
                _ => (comparison.rows > 0).then_some(comparison),
            }
        });
        Ok(comparisons.collect())
    }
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
