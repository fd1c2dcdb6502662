//! A task's first tab: problems, current figures, charts and main settings.

use std::sync::Arc;

use askama::Template;
use tidewire_client::task::tables;
use tidewire_client::{Admin, wall_now};
use tidewire_shared::{Counters, Problem, TableReport, TaskOperation, WallTime, whole_millis};

use super::TaskHeader;
use crate::chart::{self, Chart};
use crate::context::{PageResult, RequestContext};
use crate::document::EditableDocument;
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::Paged;
use crate::remedy::RenderRemedy;
use crate::samples::TaskSample;
use crate::sorting::Headings;

/// The lengths of the charts, in minutes.
const WINDOWS: [usize; 3] = [5, 15, 60];
/// The most tables that the overview shows. The other tables are on their own tab.
const TABLES_SHOWN: usize = 5;
/// The most table or topic names that a problem shows without being folded.
const NAMES_SHOWN: usize = 10;
/// The keys that the summary shows, if the task has them.
const SETTINGS: [(&str, &str); 6] = [
    ("format.type", "Format"),
    ("partition", "Partition policy"),
    ("snapshot.mode", "Snapshot"),
    ("existingData", "Existing data"),
    ("target.compression", "Compression"),
    ("delivery", "Delivery"),
];

#[derive(Template)]
#[template(path = "task/overview.html")]
struct Overview<'a> {
    page: &'a TaskHeader<'a>,
    problems: Paged<&'a Problem>,
    now: WallTime,
    minutes: usize,
    /// Title, current value and chart.
    charts: [(&'static str, String, Chart); 3],
    counters: Counters,
    /// Tables with an error or a pending snapshot.
    tables: Vec<TableReport>,
    headings: Headings,
    more_tables: usize,
    settings: Vec<(&'static str, String)>,
}

impl Overview<'_> {
    fn age(&self, problem: &Problem) -> Option<String> {
        tidewire_client::problem::age(problem, self.now)
    }
}

pub(crate) async fn overview(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let task = &page.task;
    let history = cx.reader().call(&page.object(), page.request(), Admin::task_indicators).await?;
    let history =
        history.minutes.iter().map(|minute| TaskSample::of_minute(minute, task.is_copy()));
    let now = TaskSample {
        at: wall_now(),
        delay: task.delay(),
        records_per_second: task.records_per_second(),
        backlog: task.backlog(),
    };
    let samples = cx.app.samples.record(&task.id, now, history.collect());
    let minutes = cx
        .params
        .number("minutes")
        .filter(|minutes| WINDOWS.contains(minutes))
        .unwrap_or(WINDOWS[0]);
    let chart = |value: fn(&TaskSample) -> Option<u64>, axis| {
        let points = samples.iter().map(|sample| {
            let minutes_from_now = (sample.at.as_millis() - now.at.as_millis()) as f64 / 6e4;
            (minutes_from_now, value(sample).map(|y| y as f64))
        });
        Chart { points: points.collect(), minutes: minutes as f64, axis }
    };
    let delay = chart(|sample| sample.delay.map(whole_millis), chart::DELAY);
    let rate = chart(|sample| sample.records_per_second, chart::RATE);
    let charts = [
        ("Delay", now.delay.duration(), delay),
        ("Records per second", now.records_per_second.grouped(), rate),
        if task.is_copy() {
            ("Lag in offsets", now.backlog.grouped(), chart(|sample| sample.backlog, chart::LAG))
        } else {
            ("Retained WAL", now.backlog.size(), chart(|sample| sample.backlog, chart::WAL))
        },
    ];

    let mut tables = tables(task)?;
    tables.retain(|table| super::objects::rank(table).is_some());
    let headings = super::objects::sort_tables(&cx, &mut tables);
    let more_tables = tables.len().saturating_sub(TABLES_SHOWN);
    tables.truncate(TABLES_SHOWN);

    let problems = Paged::new(task.problems().iter().collect(), cx.params.number("page"));
    let counters = task.counters();
    let document = EditableDocument::of(&task.spec()?);
    let mut settings = settings(&document);
    if task.is_copy() {
        settings.push(("Synchronized groups", synchronized_groups(&document)));
    }
    page.render(&Overview {
        page,
        problems,
        now: now.at,
        minutes,
        charts,
        counters,
        tables,
        headings,
        more_tables,
        settings,
    })
}

/// Describes the groups whose offsets a copy synchronizes, such as `app-*, except app-test`.
fn synchronized_groups(document: &EditableDocument) -> String {
    let [matched, excluded] = ["syncGroups.match", "syncGroups.exclude"].map(|path| {
        let patterns = document.list(path).iter().map(|pattern| match pattern.as_str() {
            Some(glob) => glob.to_owned(),
            None => pattern.to_string(),
        });
        patterns.collect::<Vec<_>>().join(", ")
    });
    if matched.is_empty() {
        "None".to_owned()
    } else if excluded.is_empty() {
        matched
    } else {
        format!("{matched}, except {excluded}")
    }
}

/// Returns the label and the value of each setting in the overview's summary.
fn settings(document: &EditableDocument) -> Vec<(&'static str, String)> {
    let addresses_of = |side: &str| {
        let lists = ["hosts", "brokers"].map(|key| document.list(&format!("{side}.{key}")));
        let addresses = lists.into_iter().flatten().filter_map(|address| address.as_str());
        let connection = document.text(&format!("{side}.connection"));
        addresses
            .chain([connection])
            .filter(|address| !address.is_empty())
            .collect::<Vec<_>>()
            .join(", ")
    };
    let database = document.text("source.database").to_owned();
    let servers = [
        ("Source", addresses_of("source")),
        ("Database", database),
        ("Target", addresses_of("target")),
    ];
    let keywords = SETTINGS.map(|(path, label)| (label, document.text(path).label()));
    servers.into_iter().chain(keywords).filter(|(_, value)| !value.is_empty()).collect()
}
