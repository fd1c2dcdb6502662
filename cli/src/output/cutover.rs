//! The report of `tidewire task cutover`.

use serde::Serialize;
use tidewire_client::report::{CutoverTopic, cutover_topics, describe_group};
use tidewire_proto::cutover::v1::{self as pb, Stage};

use super::{TextTable, or_dash};

const UNCOPIED_SHOWN: usize = 50;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CutoverView<'a> {
    task: &'a str,
    /// `done`, `ready` or `blocked`.
    result: &'static str,
    target_brokers: &'a [String],
    partitions: Vec<PartitionView<'a>>,
    groups: Vec<GroupView<'a>>,
    findings: Vec<FindingView<'a>>,
    /// Null if unknown.
    uncopied_topics: Option<&'a [String]>,
    warnings: &'a [String],
    #[serde(skip)]
    response: &'a pb::CutOverTaskResponse,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartitionView<'a> {
    topic: &'a str,
    partition: u32,
    target_topic: &'a str,
    copied_offset: Option<i64>,
    /// Null if the source did not report it.
    end_offset: Option<i64>,
}

impl<'a> From<&'a pb::Partition> for PartitionView<'a> {
    fn from(partition: &'a pb::Partition) -> Self {
        Self {
            topic: &partition.topic,
            partition: partition.partition,
            target_topic: &partition.target_topic,
            copied_offset: partition.copied_offset,
            end_offset: partition.end_offset,
        }
    }
}

#[derive(Serialize)]
struct GroupView<'a> {
    name: &'a str,
    state: &'static str,
    offsets: Vec<OffsetView<'a>>,
}

impl<'a> From<&'a pb::Group> for GroupView<'a> {
    fn from(group: &'a pb::Group) -> Self {
        Self {
            name: &group.name,
            state: describe_group(group).0,
            offsets: group.offsets.iter().map(OffsetView::from).collect(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OffsetView<'a> {
    topic: &'a str,
    partition: u32,
    source_offset: Option<i64>,
    target_offset: Option<i64>,
}

impl<'a> From<&'a pb::GroupOffset> for OffsetView<'a> {
    fn from(offset: &'a pb::GroupOffset) -> Self {
        Self {
            topic: &offset.topic,
            partition: offset.partition,
            source_offset: offset.source_offset,
            target_offset: offset.target_offset,
        }
    }
}

#[derive(Serialize)]
struct FindingView<'a> {
    name: &'a str,
    message: String,
    remedy: &'a str,
    /// Null if unknown.
    records: Option<u64>,
    accepted: bool,
}

impl<'a> FindingView<'a> {
    /// Returns `None` for a finding without a fault.
    fn new(finding: &'a pb::Finding) -> Option<Self> {
        let fault = finding.fault.as_ref()?;
        Some(Self {
            name: &finding.name,
            message: format!("{} {}", fault.object, fault.message),
            remedy: &fault.remedy,
            records: finding.records,
            accepted: finding.is_accepted,
        })
    }
}

impl<'a> CutoverView<'a> {
    pub(crate) fn new(task: &'a str, response: &'a pb::CutOverTaskResponse) -> Self {
        Self {
            task,
            result: match response.stage() {
                Stage::Done => "done",
                Stage::Ready => "ready",
                Stage::Blocked | Stage::InProgress | Stage::Unspecified => "blocked",
            },
            target_brokers: &response.target_brokers,
            partitions: response.partitions.iter().map(PartitionView::from).collect(),
            groups: response.groups.iter().map(GroupView::from).collect(),
            findings: response.findings.iter().filter_map(FindingView::new).collect(),
            uncopied_topics: response
                .uncopied_topics
                .as_ref()
                .map(|uncopied| uncopied.names.as_slice()),
            warnings: &response.warnings,
            response,
        }
    }

    pub(crate) fn report(&self) -> String {
        let topics: Vec<CutoverTopic<'_>> = cutover_topics(self.response).collect();
        let mut sections = vec![
            TextTable::of(&topics)
                .column("TOPIC", |topic| topic.source)
                .column("TARGET TOPIC", |topic| topic.target)
                .column("NOT COPIED", |topic| or_dash(topic.lag()))
                .column("COPIED TO OFFSET", CutoverTopic::copied_offsets)
                .render_or("the task has no topics"),
        ];

        if !self.groups.is_empty() {
            let groups = TextTable::of(&self.response.groups)
                // A group ID may contain control characters.
                .column("GROUP", |group| group.name.escape_debug().to_string())
                .column("STATE", |group| describe_group(group).0)
                .column("STARTS ON THE TARGET", |group| describe_group(group).1);
            sections.push(groups.render());
        }
        sections.extend(self.uncopied_section());

        let heading = match self.response.stage() {
            Stage::Done => "These topics are cut over. Change their clients now:",
            Stage::Ready => {
                "Nothing prevents the cutover. After it, change the clients of these topics:"
            }
            Stage::Blocked | Stage::InProgress | Stage::Unspecified => {
                return sections.join("\n\n");
            }
        };

        let mut changes = vec![
            heading.to_owned(),
            format!("  bootstrap.servers={}", self.target_brokers.join(",")),
        ];
        if topics.iter().any(|topic| topic.source != topic.target) {
            changes.push("  use the target topic names above".to_owned());
        }
        changes.push(
            "  keep group.id; translate offsets that are stored outside Kafka with `tidewire task translate`"
                .to_owned(),
        );
        changes.push("  set isolation.level=read_committed in consumers".to_owned());
        sections.push(changes.join("\n"));
        sections.join("\n\n")
    }

    fn uncopied_section(&self) -> Option<String> {
        let Some(topics) = self.uncopied_topics else {
            return Some("Whether the source has other topics is unknown.".to_owned());
        };
        if topics.is_empty() {
            return None;
        }

        let mut lines = vec!["The task does not copy these topics of the source:".to_owned()];
        lines.extend(topics.iter().take(UNCOPIED_SHOWN).map(|topic| format!("  {topic}")));
        if topics.len() > UNCOPIED_SHOWN {
            lines
                .push(format!("  and {} more, which -o json lists", topics.len() - UNCOPIED_SHOWN));
        }
        Some(lines.join("\n"))
    }
}
