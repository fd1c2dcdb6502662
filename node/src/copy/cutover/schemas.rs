//! Checks that the target's registry has the schemas of a cutover's topics, and copies them a last
//! time.

mod records;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidewire_copy::CopiedTopic;
use tidewire_copy::cutover::CutoverFinding;
use tidewire_copy::schemas::SchemaReport;
use tidewire_registry::{MissingSchemaAction, Registries, version_url};
use tidewire_shared::documents::spec::Schemas;
use tidewire_shared::{Fault, FaultKind};

use crate::copy::inspection::InspectedTask;
use crate::copy::maps::PartitionMaps;
use crate::copy::schemas::{SampleDepth, SchemaCheck, sample, topic_names, unchecked_warning};

/// How long a cutover step may read schemas. The step must end before the leader gives up on it.
const STEP_TIMEOUT: Duration = Duration::from_secs(540);

/// The inputs of one step.
pub(super) struct SchemaInspection<'a> {
    pub(super) task: &'a InspectedTask,
    /// The topics that are not cut over yet. There are none if the source is unreachable.
    pub(super) topics: &'a [CopiedTopic],
    pub(super) maps: &'a PartitionMaps,
    /// The target topics of the source topics that the cutover has stopped.
    pub(super) stopped: Vec<&'a str>,
    pub(super) is_dry_run: bool,
    pub(super) started: Instant,
}

impl SchemaInspection<'_> {
    pub(super) fn run(&self, warnings: &mut Vec<String>) -> Vec<CutoverFinding> {
        let Some(settings) = &self.task.spec.schemas else {
            // Sample the records only in a dry run or once topics are stopped, because users see
            // only the warnings of the last step.
            if self.is_dry_run || !self.stopped.is_empty() {
                warnings.extend(unchecked_warning(&self.task.source.topics, self.topics));
            }
            return Vec::new();
        };
        let mut findings = Vec::new();
        let result = Registries::new(settings).map(Registries::finding_undeleted).and_then(
            |mut registries| {
                let checked = self.check(settings, &mut registries, &mut findings, warnings);
                let unlocks = settings.sync && !self.stopped.is_empty();
                let unlocked =
                    if unlocks { registries.make_writable(&self.stopped) } else { Ok(()) };
                checked.and(unlocked)
            },
        );
        findings.extend(result.err().map(|fault| CutoverFinding::unchecked_schemas(&fault)));
        findings
    }

    fn check(
        &self,
        settings: &Schemas,
        registries: &mut Registries,
        findings: &mut Vec<CutoverFinding>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Fault> {
        if self.topics.is_empty() {
            let warning = "without the source, the schemas are not compared";
            warnings.extend((!self.stopped.is_empty()).then(|| warning.to_owned()));
            return Ok(());
        }
        let action = match (settings.sync, self.is_dry_run) {
            (false, _) => MissingSchemaAction::Compare,
            (true, true) => MissingSchemaAction::Plan,
            (true, false) => MissingSchemaAction::Copy,
        };
        let progress = |_| {
            if self.started.elapsed() < STEP_TIMEOUT {
                Ok(())
            } else {
                Err(Fault::new(FaultKind::TargetBusy, "the registries", "were not read in time")
                    .remedy("cut over fewer topics at once, with --topic"))
            }
        };

        let source = &self.task.source.topics;
        let names = topic_names(source)?;
        let mut topics = sample(source, self.topics, SampleDepth::BothEnds)?;
        // Any record can name a schema of another topic, as in a dead-letter topic. That is
        // harmless only if all records were read, or if the target's registry has all such schemas.
        let foreign = registries.foreign_subjects(&names, &topics)?;
        let mut unread = Vec::new();
        if !foreign.is_empty() && settings.source.url != settings.target.url {
            unread = records::read_all(self.task, self.maps, &mut topics)?;
        }

        // Examine the shared subjects first, because a schema GUID in a record does not reveal
        // which subject has the schema.
        let mut shared = registries.examine_shared(&names, action, &progress);
        let check = SchemaCheck::run(registries, topics, action, &progress)?;
        warnings.extend(check.warnings);
        let mut examined = BTreeSet::new();
        for (topic, result) in check.topics {
            examined.extend(result.iter().flat_map(|report| &report.used).copied());
            let name = &topic.source;
            if let (Ok(report), Ok(shared)) = (&result, &mut shared) {
                shared.omit(report);
            }
            warnings.extend(result.iter().filter_map(|report| pending_warning(report, name)));
            findings.extend(result.iter().flat_map(|report| undeleted_findings(report, settings)));
            let problem = result.map_or_else(Some, |report| report.problem(name, settings.sync));
            findings.extend(problem.map(|fault| CutoverFinding::schemas(name, fault)));
        }

        let shared = shared?;
        warnings.extend(pending_warning(&shared, "shared subjects"));
        warnings.extend(shared.level_warning());
        findings.extend(undeleted_findings(&shared, settings));
        findings.extend(shared.shared_problem(settings.sync).map(CutoverFinding::shared_schemas));

        if !unread.is_empty() {
            examined.extend(shared.used);
            let subject = registries.first_undecodable(&foreign, &examined, &progress)?;
            findings
                .extend(subject.map(|subject| CutoverFinding::foreign_schemas(&unread, subject)));
        }
        Ok(())
    }
}

fn undeleted_findings(report: &SchemaReport, settings: &Schemas) -> Vec<CutoverFinding> {
    let findings = report.undeleted.iter().map(|(subject, versions)| {
        let urls =
            versions.iter().map(|version| version_url(&settings.target.url, subject, *version));
        CutoverFinding::undeleted_schemas(subject, versions, urls)
    });
    findings.collect()
}

fn pending_warning(report: &SchemaReport, owner: &str) -> Option<String> {
    let pending = report.pending.len();
    (pending > 0).then(|| {
        format!("the target's registry lacks {pending} of the schemas of {owner}; the cutover copies them")
    })
}
