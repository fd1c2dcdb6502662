//! JSON and table output for a task's per-minute metrics over the last hour.

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;

use super::{TextTable, duration, or_dash, size, time};

/// Per-minute metrics of a task, oldest first.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct IndicatorsView {
    name: String,
    minutes: Vec<MinuteView>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MinuteView {
    at: Option<String>,
    phase: String,
    delay_ms: u64,
    records_per_second: u64,
    bytes_per_second: u64,
    lag: u64,
    wal_retained_bytes: u64,
}

impl IndicatorsView {
    pub(crate) fn new(name: &str, response: pb::TaskIndicatorsResponse) -> Self {
        let minutes = response.minutes.into_iter().map(|minute| MinuteView {
            at: time(minute.at_ms),
            phase: minute.phase,
            delay_ms: minute.delay_ms,
            records_per_second: minute.records_per_second,
            bytes_per_second: minute.bytes_per_second,
            lag: minute.lag,
            wal_retained_bytes: minute.wal_retained_bytes,
        });
        Self { name: name.to_owned(), minutes: minutes.collect() }
    }
}

/// Renders the metrics with one row per minute.
pub(crate) fn indicators_table(view: &IndicatorsView) -> String {
    TextTable::of(&view.minutes)
        .column("MINUTE", |minute| minute.at.as_deref().unwrap_or_default())
        .column("PHASE", |minute| &minute.phase)
        .column("LONGEST DELAY", |minute| duration(minute.delay_ms))
        .column("RECORDS/S", |minute| &minute.records_per_second)
        .column("BYTES/S", |minute| size(minute.bytes_per_second))
        .column("LAG", |minute| &minute.lag)
        // A slot always retains some WAL, so zero means that it was not measured.
        .column("WAL HELD", |minute| {
            or_dash((minute.wal_retained_bytes > 0).then(|| size(minute.wal_retained_bytes)))
        })
        .render_or("no metrics yet: the first minute is not complete")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_one_row_per_minute() {
        let minute = pb::Indicators {
            at_ms: 1_767_225_600_000,
            phase: "Synchronizing".to_owned(),
            delay_ms: 1_500,
            records_per_second: 2_000,
            bytes_per_second: 3_145_728,
            lag: 7,
            wal_retained_bytes: 0,
        };
        let response = pb::TaskIndicatorsResponse { minutes: vec![minute] };
        let shown = indicators_table(&IndicatorsView::new("orders", response));
        let line = shown.lines().last().unwrap_or_default();
        let cells: Vec<_> = line.split_whitespace().collect();
        assert_eq!(
            cells,
            ["2026-01-01T00:00:00.000Z", "Synchronizing", "1s", "2000", "3.0MiB", "7", "-"]
        );
        let none = IndicatorsView::new("orders", pb::TaskIndicatorsResponse::default());
        assert_eq!(indicators_table(&none), "no metrics yet: the first minute is not complete");
    }
}
