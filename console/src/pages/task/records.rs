//! The tab that shows the latest records in a task's target topics. The console keeps none of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use tidewire_client::record::bytes_text;
use tidewire_client::{Admin, CommandError};
use tidewire_proto::tail::v1::record::Value;
use tidewire_proto::tail::v1::{ColumnValue, Record, RowChange, TailTaskRequest};
use tidewire_shared::documents::spec::Outbox;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{TableReport, TaskOperation};

use super::TaskHeader;
use super::consumer::{self, ConsumerChoice, ConsumerPage};
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::pages::editor;
use crate::remedy::RenderRemedy;

const RECORDS_SHOWN: u32 = 25;
/// How many records of a shared topic are searched to find the records of one table.
const RECORDS_SEARCHED: u32 = 1_000;
/// The number of characters after which a value is cut. `task tail` prints values whole.
const VALUE_CHARS_MAX: usize = 2_000;
/// The number of characters that a long value shows until it is unfolded.
const FOLDED_CHARS: usize = 120;

#[derive(Template)]
#[template(path = "task/records.html")]
struct View<'a> {
    page: &'a TaskHeader<'a>,
    /// The latest first, unless the user has chosen a start.
    records: Vec<Record>,
    warnings: Vec<String>,
    failure: Option<CommandError>,
    /// Suggestions for the filters.
    tables: &'a [TableReport],
    topics: BTreeSet<String>,
    consumer_command: String,
    consumers: &'static [ConsumerChoice],
    definition: Option<ConsumerPage>,
    /// Whether the page refreshes itself. Each refresh makes a node read the topics, so the page
    /// refreshes only while following or waiting for a first record, and never with a search or a
    /// definition.
    is_live: bool,
}

/// One column of a change.
struct Column<'a> {
    name: &'a str,
    /// The old and the new value, where the record carries them.
    sides: [Option<&'a ColumnValue>; 2],
}

impl<'a> Column<'a> {
    fn new(change: &'a RowChange, name: &'a str) -> Self {
        let sides = [&change.before, &change.after]
            .map(|row| row.iter().find(|column| column.name == name));
        Self { name, sides }
    }

    fn has_changed(&self) -> bool {
        matches!(self.sides, [Some(before), Some(after)] if before != after)
    }

    /// Returns `name=value` with the new value, or with the old one if the record has no other.
    fn assignment(&self) -> String {
        let [before, after] = self.sides;
        let value = after.or(before).and_then(|column| column.value.as_deref()).unwrap_or("NULL");
        format!("{}={value:.FOLDED_CHARS$}", self.name)
    }
}

/// Returns the columns of the new row, followed by those that only the old row has.
fn columns(change: &RowChange) -> Vec<Column<'_>> {
    let mut seen_names = BTreeSet::new();
    let mut columns = Vec::new();
    for column in change.after.iter().chain(&change.before) {
        if seen_names.insert(column.name.as_str()) {
            columns.push(Column::new(change, &column.name));
        }
    }
    columns
}

fn change(record: &Record) -> Option<&RowChange> {
    match &record.value {
        Some(Value::Change(change)) => Some(change),
        _ => record.decoded.as_ref(),
    }
}

/// Returns the start of a record's value, for its row in the table.
fn preview(record: &Record) -> String {
    let text = match (&record.value, &record.decoded) {
        (Some(Value::Change(change)), _) | (_, Some(change)) => describe_change(change),
        (Some(Value::Raw(bytes)), None) => printable(bytes),
        (Some(Value::OmittedBytes(bytes)), None) => format!("{}, too large to show", bytes.size()),
        (None, None) => "Tombstone".to_owned(),
    };
    folded(&text).unwrap_or(text)
}

/// Summarizes a change in one line. The changed columns come first, because a table row has space
/// for only a few columns.
fn describe_change(change: &RowChange) -> String {
    if let Some(statement) = &change.statement {
        return statement.clone();
    }

    let mut columns = columns(change);
    columns.sort_by_key(|column| !column.has_changed());
    columns.iter().map(Column::assignment).collect::<Vec<_>>().join(", ")
}

fn shortened(text: &str) -> String {
    match text.chars().count().saturating_sub(VALUE_CHARS_MAX) {
        0 => text.to_owned(),
        more => format!("{text:.VALUE_CHARS_MAX$}… ({} more characters)", more.grouped()),
    }
}

/// Returns the start of a text that is long enough to be folded.
fn folded(text: &str) -> Option<String> {
    text.chars().nth(FOLDED_CHARS).map(|_| format!("{text:.FOLDED_CHARS$}…"))
}

fn printable(bytes: &[u8]) -> String {
    shortened(&bytes_text(bytes))
}

/// Whether `typed` is the qualified `name` or its end. Formats differ in which qualifiers they
/// write.
fn is_table(name: &str, typed: &str) -> bool {
    let [name, typed] = [name, typed].map(|identifier| format!(".{}", identifier.replace('"', "")));
    name.ends_with(&typed)
        || typed.strip_prefix(".public.").is_some_and(|table| is_canal_name(&name, table))
}

/// Whether `name`, which has a leading dot, has the form `.DATABASE.table` that Canal uses.
fn is_canal_name(name: &str, table: &str) -> bool {
    name.matches('.').count() == 2 && name.ends_with(&format!(".{table}"))
}

/// Whether `name` is the table's name, in which the schema `public` is optional.
fn is_named(report: &TableReport, name: &str) -> bool {
    report.name == name || report.name.strip_prefix("public.") == Some(name)
}

fn topic_pattern(table: &TableReport) -> String {
    table.topic.replace(Outbox::ROUTE, "*")
}

pub(crate) async fn records(cx: Arc<RequestContext>) -> PageResult {
    cx.require("TailTask")?;
    let page = &TaskHeader::fetch(&cx).await?;
    let tables = &page.shown_tables()?;

    let table = cx.params.get("table");
    let topic = cx.params.get("topic");
    let requested_table = tables
        .iter()
        .find(|report| is_named(report, table))
        .filter(|report| topic.is_empty() && report.published && !report.topic.is_empty());
    let has_own_topic = requested_table.is_some_and(|requested| {
        tables.iter().filter(|report| report.topic == requested.topic).count() == 1
    });
    // The API selects records by topic, not by table. Unless the table has a topic to itself, read
    // more records and filter them here.
    let filters_by_table = !table.is_empty() && !has_own_topic;

    let search = tidewire_client::record::search(cx.params.get("key"), cx.params.get("from"));
    let has_key_or_start = !matches!(search, Ok(None));
    let is_forward = !cx.params.get("from").is_empty();

    let read = async {
        let request = TailTaskRequest {
            name: cx.name(),
            topic: requested_table.map_or_else(|| topic.to_owned(), topic_pattern),
            limit: if filters_by_table { RECORDS_SEARCHED } else { RECORDS_SHOWN },
            cursor: None,
            decode_json: true,
            search: search?,
        };
        cx.worker().call(&page.object(), request, Admin::tail_task).await
    };
    let (mut records, mut warnings, failure) = match read.await {
        Ok(response) => (response.records, response.warnings, None),
        Err(failure) => (Vec::new(), Vec::new(), Some(failure)),
    };

    let is_waiting = records.is_empty() && failure.is_none();
    let definition = consumer::requested(page).await;
    let is_live =
        !has_key_or_start && definition.is_none() && (cx.params.has("follow") || is_waiting);

    if filters_by_table && !records.is_empty() {
        warnings.push(format!(
            "{} records were searched for this table name. Use the new name of a renamed table. \
             Flattened rows name no table, so select them by topic.",
            records.len().grouped()
        ));
        records
            .retain(|record| change(record).is_some_and(|change| is_table(&change.table, table)));
    }
    if !is_forward {
        records.reverse();
    }
    records.truncate(RECORDS_SHOWN as usize);

    let topics =
        records.iter().map(|record| record.topic.clone()).chain(tables.iter().map(topic_pattern));
    let example = topics.clone().next().unwrap_or_else(|| "TOPIC".to_owned());
    let topics = topics.collect();
    let consumer_command = consumer_command(page, &example).await?;
    page.render(&View {
        page,
        records,
        warnings,
        failure,
        tables,
        topics,
        consumer_command,
        consumers: consumer::CHOICES,
        definition,
        is_live,
    })
}

async fn consumer_command(page: &TaskHeader<'_>, topic: &str) -> Result<String, CommandError> {
    let spec = page.task.spec()?;
    let broker = match &spec.target().connection {
        Some(name) => {
            editor::fetch_connection(page.cx, name.to_string()).await?.text("brokers[0]").to_owned()
        }
        None => spec.target().brokers.first().cloned().unwrap_or_default(),
    };
    let [broker, topic] = [&broker, topic].map(shell_word);
    Ok(format!(
        "kafka-console-consumer.sh \\\n  --bootstrap-server {broker} \\\n  --topic {topic} \\\n  \
         --isolation-level read_committed \\\n  --from-beginning"
    ))
}
