//! The findings about consumer groups.
//!
//! A group has *moved* in a partition once its consumers have committed an offset in the copy. The
//! function that returns a finding is named after the finding's kind.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::precheck::listed;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Remedy, RetryClass};

use super::CutoverFinding;
use crate::offset_map::{GroupLosses, RecordCount, TranslationPrecision};
use crate::{ConsumerGroup, GroupMembership, GroupPartition, PartitionKey, target_of};

/// The endings of the topics in which a Kafka Streams application keeps its state.
const STREAMS_SUFFIXES: [&str; 4] = [
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
];

/// kafka-go's default client ID is `PROGRAM@HOST`, followed by this.
const KAFKA_GO: &str = "(github.com/segmentio/kafka-go)";

/// The maximum number of topics or partitions that the commands of one remedy cover. The next
/// cutover lists those that remain.
const RESETS_MAX: usize = 20;

/// The circumstances under which groups are checked.
#[derive(Debug)]
pub struct GroupChecks<'a> {
    /// The task.
    pub task: &'a KafkaTask,
    /// The topics whose cutover is complete.
    pub cut_over: &'a BTreeSet<String>,
    /// The topics whose target topic was deleted or recreated. Each has its own finding.
    pub replaced: &'a BTreeSet<String>,
    /// All topics of the source.
    pub source_topics: &'a [String],
    /// All groups of the source.
    pub groups: &'a [ConsumerGroup],
    /// The groups that have unread records in topics that are not cut over yet.
    pub has_unread: &'a BTreeSet<&'a str>,
}

type Offsets<'g> = Vec<(&'g PartitionKey, &'g GroupPartition)>;

impl GroupChecks<'_> {
    /// Returns the findings of all groups.
    #[must_use]
    pub fn findings(&self) -> Vec<CutoverFinding> {
        self.groups.iter().flat_map(|group| self.check(group)).flatten().collect()
    }

    /// Returns the result of each check that applies to a group. Most checks concern only the
    /// topics that are not cut over yet.
    fn check(&self, group: &ConsumerGroup) -> Vec<Option<CutoverFinding>> {
        if let Some(cause) = &group.fault
            && group.partitions.is_empty()
        {
            let message =
                format!("may read these topics, but its offsets cannot be read: {}", cause.message);
            let is_lasting = !group.is_synchronized && cause.retry_class() == RetryClass::Permanent;
            return vec![is_lasting.then(|| {
                finding(
                    "unreadable",
                    group,
                    message,
                    "grant the task's user Describe on the group in both clusters",
                )
            })];
        }

        let on_source = group.partitions.iter().filter(|(_, offsets)| offsets.source.is_some());
        let (cut_over, moving): (Offsets<'_>, Offsets<'_>) =
            on_source.partition(|((topic, _), _)| self.cut_over.contains(topic));
        let mut findings =
            vec![late_commit(group, &cut_over), self.unsupported(group), self.orphaned(group)];
        if !moving.is_empty() {
            findings.extend([
                not_synchronized(group, &moving),
                self.moved(group, &moving),
                self.uncopied(group),
            ]);
            // No offset has a translation in a replaced topic, whose own finding gives the cause.
            let mut mapped = moving.clone();
            mapped.retain(|((topic, _), _)| !self.replaced.contains(topic));
            findings.extend([
                missed(group, &moving),
                self.skipped(group, &moving),
                inexact(group, &mapped),
            ]);
        }
        findings
    }

    /// Reports a group that the client cannot describe, if its topics are unknown or it has unread
    /// records.
    fn unsupported(&self, group: &ConsumerGroup) -> Option<CutoverFinding> {
        let (message, remedy) = if group.on_source != GroupMembership::Unknown {
            return None;
        } else if group.partitions.is_empty() && group.other_topics.is_empty() {
            (
                "is a streams group without offsets, or another group that cannot be read with this login, so its topics are unknown",
                "if the group reads these topics, let it finish them on the source, and set \
                 its start offsets on the target"
                    .into(),
            )
        } else if self.has_unread.contains(group.name.as_str()) {
            (
                "has unread records, and is a streams group or another group that cannot be described, so whether it has stopped is unknown",
                Remedy::from("let it read to the end").or(Remedy::run(
                    "check that it has no members",
                    format!(
                        "kafka-streams-groups.sh --bootstrap-server {} --describe --members --group {}",
                        self.task.source.brokers.join(","),
                        shell_word(&group.name)
                    ),
                )),
            )
        } else {
            return None;
        };
        Some(finding("unsupported", group, message.to_owned(), remedy))
    }

    /// Reports a group that has lost its offsets on the source, while their translations remain on
    /// the target.
    fn orphaned(&self, group: &ConsumerGroup) -> Option<CutoverFinding> {
        let offsets: Offsets<'_> = group
            .partitions
            .iter()
            .filter(|((topic, _), partition)| {
                group.is_synchronized && partition.is_orphaned() && !self.cut_over.contains(topic)
            })
            .collect();
        let partitions = list_partitions(&offsets, |_| true)?;
        let message = format!(
            "no longer has offsets on the source in {partitions}, but still has their translations on the target"
        );
        let remedy = Remedy::from(
            "if the group should start by auto.offset.reset, delete its offsets in each \
             target topic",
        )
        .commands(for_each_topic(
            &offsets,
            |_| true,
            |topic| self.delete_command(group, topic),
        ));
        Some(finding("orphaned", group, message, remedy))
    }

    /// Returns the name of a topic's copy. A topic for which an expression fails is not copied.
    fn copy_of(&self, topic: &str) -> Option<String> {
        target_of(&self.task.topics, topic).ok()?
    }

    /// Reports the topics that a group needs and will not find on the target.
    fn uncopied(&self, group: &ConsumerGroup) -> Option<CutoverFinding> {
        let read = group
            .other_topics
            .iter()
            .filter(|(topic, has_moved)| !**has_moved && self.copy_of(topic).is_none());
        let internal = self.source_topics.iter().filter(|topic| {
            self.is_streams_topic(topic, &group.name)
                && self.copy_of(topic).as_ref() != Some(*topic)
        });
        let topics: BTreeSet<_> = read.map(|(topic, _)| topic).chain(internal).cloned().collect();
        let topics = listed(&topics.into_iter().collect::<Vec<_>>(), ", ");
        let message = format!(
            "also reads or keeps its state in {topics}, which it will not find on the target"
        );
        let remedy = "add these topics to the task; Kafka Streams needs its internal topics under the same names";
        (group.is_synchronized && !topics.is_empty())
            .then(|| finding("uncopied", group, message, remedy))
    }

    /// Whether a topic is internal to the Kafka Streams application `group`, and not to another
    /// application whose name begins with `group`.
    fn is_streams_topic(&self, topic: &str, group: &str) -> bool {
        let has_prefix =
            |name: &str| topic.strip_prefix(name).is_some_and(|rest| rest.starts_with('-'));
        has_prefix(group)
            && STREAMS_SUFFIXES.iter().any(|suffix| topic.ends_with(suffix))
            && !self
                .groups
                .iter()
                .any(|other| other.name.len() > group.len() && has_prefix(&other.name))
    }

    /// Reports a group whose translated offsets lie after records that other producers wrote to the
    /// target.
    fn skipped(&self, group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
        let offsets: Offsets<'_> = offsets
            .iter()
            .filter(|(_, partition)| !was_reset_to_skipped(partition))
            .copied()
            .collect();
        let (count, partitions) = sum_records(&offsets, |partition| partition.losses.skipped)?;
        let resets = offsets.iter().filter_map(|((topic, partition), offsets)| {
            let action =
                format!("--reset-offsets --to-offset {} --execute", offsets.losses.first_skipped?);
            Some(format!("{}:{partition}", self.offsets_command(group, &action, topic)))
        });
        let message = format!(
            "would skip {count} that this task did not write, in the copies of {partitions}"
        );
        let accept = shell_word(&format!("moved:{}", group.name));
        let remedy = Remedy::from(
            "reset the group's offsets, so that it reads the skipped records (it then reads \
             the later copies again)",
        )
        .commands(resets.take(RESETS_MAX))
        .then(format!("cut over again with --accept {accept}"));
        Some(CutoverFinding {
            records: Some(count.records),
            ..finding("skipped", group, message, remedy)
        })
    }

    /// Reports a group that has moved to offsets that are not known to continue those on the
    /// source.
    fn moved(&self, group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
        let is_unexplained = |partition: &GroupPartition| {
            partition.has_moved() && !partition.has_moved_exactly(group.on_target)
        };
        let partitions = list_partitions(offsets, is_unexplained)?;
        let message = format!(
            "has offsets of its own in the copies of {partitions}, which are not known to continue those on the source"
        );
        let remedy = Remedy::from(
            "unless the group should start at those offsets, delete them in each target topic",
        )
        .commands(for_each_topic(offsets, is_unexplained, |topic| {
            self.delete_command(group, topic)
        }));
        Some(finding("moved", group, message, remedy))
    }

    fn delete_command(&self, group: &ConsumerGroup, topic: &str) -> String {
        self.offsets_command(group, "--delete-offsets", topic)
    }

    /// Returns the command that changes a group's offsets in the copy of a topic. The topic's name
    /// comes last, so that the caller can append `:PARTITION`.
    fn offsets_command(&self, group: &ConsumerGroup, action: &str, topic: &str) -> String {
        let copy = self.copy_of(topic).unwrap_or_default();
        let brokers = self.task.target.brokers.join(",");
        let kind = group.kind();
        let group = shell_word(&group.name);
        format!(
            "kafka-{kind}-groups.sh --bootstrap-server {brokers} --group {group} {action} --topic {copy}"
        )
    }
}

/// Whether the group has moved to an offset from which it reads the records that it would skip.
fn was_reset_to_skipped(partition: &GroupPartition) -> bool {
    partition.has_moved()
        && partition.target.as_ref().map(|commit| commit.offset) <= partition.losses.first_skipped
}

/// Returns a warning about the records that a share group may receive again after it moves to the
/// target. `ends` has the source's end offsets, where known.
#[must_use]
pub fn share_warning(
    group: &ConsumerGroup,
    ends: &BTreeMap<PartitionKey, Option<i64>>,
) -> Option<String> {
    if !group.is_share || !group.is_synchronized {
        return None;
    }

    let moving = group.partitions.iter().filter(|(_, offsets)| !offsets.has_moved());
    let unsettled = moving.filter_map(|(at, offsets)| {
        let start = offsets.source.as_ref()?;
        let unread = ends.get(at)?.map(|end| u64::try_from(end - start.offset).unwrap_or(0));
        Some(start.acknowledged.or(unread))
    });
    let unsettled: Vec<_> = unsettled.collect();
    if unsettled.is_empty() {
        return None;
    }

    let repeats = match unsettled.into_iter().sum() {
        Some(0) => "receives no record again".to_owned(),
        Some(records) => format!(
            "may receive {} again, which it has acknowledged after its start offsets",
            RecordCount { records, is_bound: true }
        ),
        None => {
            "receives again the records that it has acknowledged after its start offsets".to_owned()
        }
    };

    Some(format!(
        "share group {} {repeats}; on the target, give it share.isolation.level=read_committed and its \
         other settings",
        group.name.escape_debug()
    ))
}

/// Reports a group with a member whose library cannot read the transactions of a copy.
#[must_use]
pub fn unsupported_client(group: &ConsumerGroup, client_ids: &[String]) -> Option<CutoverFinding> {
    let message = "has a member that uses kafka-go, which delivers the copy's transaction markers and \
                   aborted records as messages, even with ReadCommitted";
    let remedy = Remedy::from(
        "let it read to the end on the source, and make it skip the markers: messages with the key \
         0x00000000 or 0x00000001 and a value of six bytes",
    )
    .or("use a library that supports transactions, such as franz-go or sarama");
    let uses_kafka_go = client_ids.iter().any(|id| id.ends_with(KAFKA_GO));
    uses_kafka_go.then(|| finding("unsupported_client", group, message.to_owned(), remedy))
}

/// Reports a group that has not read source records which the target lacks.
fn missed(group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
    let (count, partitions) = sum_records(offsets, missed_records)?;
    let message = format!(
        "would miss {count} in {partitions}, which it has not read and the target does not have"
    );
    let rewinds = offsets
        .iter()
        .filter(|(_, partition)| missed_records(partition).records > 0)
        .filter_map(|((topic, partition), offsets)| {
            Some(format!("{topic}/{partition}={}", offsets.source.as_ref()?.offset))
        });
    let rewinds: Vec<_> = rewinds.take(RESETS_MAX).collect();
    let remedy = Remedy::from("let the group read those records on the source")
        .or("copy those records by rewinding each partition, which copies the later records \
             twice")
        .commands([
            "tidewire task pause <task> --wait".to_owned(),
            format!("tidewire task rewind <task> --to {} --yes", rewinds.join(",")),
            "tidewire task resume <task>".to_owned(),
        ]);
    Some(CutoverFinding {
        records: Some(count.records),
        ..finding("missed", group, message, remedy)
    })
}

fn missed_records(partition: &GroupPartition) -> RecordCount {
    let GroupLosses { mut uncopied, deleted, .. } = partition.losses;
    // A group that has moved may have read the copies before they were deleted.
    uncopied += if partition.has_moved() { RecordCount::default() } else { deleted };
    uncopied
}

fn inexact(group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
    let partitions = list_partitions(offsets, |offsets| {
        !offsets.has_moved()
            && offsets
                .translation
                .is_some_and(|translation| translation.precision == TranslationPrecision::Inexact)
    })?;
    let message = format!(
        "may read records again in {partitions}: they were copied twice, or the offset map and the records do not \
         determine its offset"
    );
    Some(finding("inexact", group, message, "let it read to the end on the source"))
}

fn not_synchronized(group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
    let partitions =
        list_partitions(offsets, |partition| !group.is_synchronized && !partition.has_moved())?;
    let prefix = if group.is_share { "share." } else { "" };
    let message = format!(
        "reads {partitions}, but is not in syncGroups, so {prefix}auto.offset.reset decides where it starts"
    );
    Some(finding("not_synchronized", group, message, "add it to syncGroups"))
}

/// Reports a group that has committed on the source since its topics were cut over.
fn late_commit(group: &ConsumerGroup, offsets: &Offsets<'_>) -> Option<CutoverFinding> {
    let partitions =
        list_partitions(offsets, |partition| group.is_synchronized && has_late_commit(partition))?;
    let message = format!(
        "has committed on the source in {partitions} since its offsets were last translated"
    );
    let resumes = for_each_topic(offsets, has_late_commit, |topic| {
        format!("tidewire task resume <task> --topic {topic}")
    });
    let remedy = Remedy::from("stop it on both clusters")
        .then(Remedy::from("resume each topic").commands(resumes))
        .then("cut over again");
    Some(finding("late_commit", group, message, remedy))
}

/// Whether the source offset differs from the one that was translated last. Without a translation,
/// the source offset counts as new unless the group has an offset on the target.
fn has_late_commit(partition: &GroupPartition) -> bool {
    match partition.last_translation() {
        Some(last) => {
            partition.source.as_ref().is_some_and(|source| source.offset != last.source_offset)
        }
        None => partition.target.is_none(),
    }
}

/// Formats the partitions whose offsets satisfy `has` as a list for a message. Returns `None` if
/// there are none.
fn list_partitions(offsets: &Offsets<'_>, has: impl Fn(&GroupPartition) -> bool) -> Option<String> {
    let names = offsets
        .iter()
        .filter(|(_, partition)| has(partition))
        .map(|((topic, partition), _)| format!("{topic}/{partition}"));
    Some(listed(&names.collect::<Vec<_>>(), ", ")).filter(|names| !names.is_empty())
}

/// Returns the `command` for each topic that has a partition whose offsets satisfy `has`, up to
/// [`RESETS_MAX`].
fn for_each_topic(
    offsets: &Offsets<'_>,
    has: impl Fn(&GroupPartition) -> bool,
    command: impl Fn(&str) -> String,
) -> Vec<String> {
    let topics: BTreeSet<&str> = offsets
        .iter()
        .filter(|(_, partition)| has(partition))
        .map(|((topic, _), _)| topic.as_str())
        .collect();
    topics.into_iter().take(RESETS_MAX).map(command).collect()
}

/// Sums `count` over the partitions, and lists the partitions that contribute to the sum. Returns
/// `None` if the sum is zero.
fn sum_records(
    offsets: &Offsets<'_>,
    count: impl Fn(&GroupPartition) -> RecordCount,
) -> Option<(RecordCount, String)> {
    let mut sum = RecordCount::default();
    offsets.iter().for_each(|(_, partition)| sum += count(partition));
    Some((sum, list_partitions(offsets, |partition| count(partition).records > 0)?))
}

fn finding(
    kind: &str,
    group: &ConsumerGroup,
    message: String,
    remedy: impl Into<Remedy>,
) -> CutoverFinding {
    let object = format!("{} group {}", group.kind(), group.name.escape_debug());
    let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
    CutoverFinding { name: format!("{kind}:{}", group.name), fault, records: None }
}

#[cfg(test)]
mod tests {
    use tidewire_samples::{kafka_task, topic_rule};

    use super::*;
    use crate::OffsetCommit;

    fn commit(metadata: &str) -> OffsetCommit {
        OffsetCommit { offset: 7, metadata: metadata.to_owned(), acknowledged: None }
    }

    /// Returns the commands of a finding, for a group with `offsets` in both partitions of the
    /// topics `t00`, `t01` and so on.
    fn commands(kind: &str, topic_count: usize, offsets: &GroupPartition) -> Vec<String> {
        let topics: BTreeSet<_> = (0..topic_count).map(|number| format!("t{number:02}")).collect();
        let keys = topics.iter().flat_map(|topic| [(topic.clone(), 0), (topic.clone(), 1)]);
        let group = ConsumerGroup {
            name: "app".to_owned(),
            is_synchronized: true,
            partitions: keys.map(|key| (key, offsets.clone())).collect(),
            ..ConsumerGroup::default()
        };
        let task = KafkaTask { topics: vec![topic_rule(&[], "dr.{topic}")], ..kafka_task() };
        let cut_over = if kind == "late_commit" { topics } else { BTreeSet::new() };
        let checks = GroupChecks {
            task: &task,
            cut_over: &cut_over,
            replaced: &BTreeSet::new(),
            source_topics: &[],
            groups: &[group],
            has_unread: &BTreeSet::new(),
        };
        let name = format!("{kind}:app");
        let found = checks.findings().into_iter().find(|found| found.name == name);
        found.expect("a finding").fault.remedy.all_commands()
    }

    #[test]
    fn remedy_has_one_command_for_each_topic_up_to_a_limit() {
        let unmoved = GroupPartition { source: Some(commit("")), ..GroupPartition::default() };
        let moved = GroupPartition { target: Some(commit("")), ..unmoved.clone() };
        let orphaned =
            GroupPartition { target: Some(commit("tidewire 7")), ..GroupPartition::default() };
        for (kind, offsets, ending) in [
            ("orphaned", orphaned, "--delete-offsets --topic dr."),
            ("moved", moved, "--delete-offsets --topic dr."),
            ("late_commit", unmoved, "resume <task> --topic "),
        ] {
            let printed = commands(kind, 2, &offsets);
            assert_eq!(printed.len(), 2, "{printed:?}");
            for (command, topic) in printed.iter().zip(["t00", "t01"]) {
                assert!(command.ends_with(&format!("{ending}{topic}")), "{command}");
            }
            assert_eq!(commands(kind, RESETS_MAX + 1, &offsets).len(), RESETS_MAX);
        }
    }

    #[test]
    fn rewind_covers_each_partition_with_missed_records_up_to_a_limit() {
        let uncopied = RecordCount { records: 3, is_bound: false };
        let offsets = GroupPartition {
            source: Some(commit("")),
            losses: GroupLosses { uncopied, ..GroupLosses::default() },
            ..GroupPartition::default()
        };
        assert_eq!(
            commands("missed", 2, &offsets)[1],
            "tidewire task rewind <task> --to t00/0=7,t00/1=7,t01/0=7,t01/1=7 --yes"
        );
        assert_eq!(commands("missed", RESETS_MAX, &offsets)[1].matches('=').count(), RESETS_MAX);
    }
}
