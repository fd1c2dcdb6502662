//! Collects the samples of one request to `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::core::Metric as _;
use prometheus::proto::{self, LabelPair, MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, TextEncoder};

/// The name, type, description and label names of a metric.
#[derive(Clone, Copy, Debug)]
pub struct MetricDescriptor {
    /// The name, including the prefix.
    pub name: &'static str,
    pub(crate) kind: MetricType,
    pub(crate) help: &'static str,
    pub(crate) labels: &'static [&'static str],
}

/// A metric with `LABELS` labels, so that a wrong number of label values does not compile.
#[derive(Clone, Copy, Debug)]
pub struct Metric<const LABELS: usize>(pub(crate) MetricDescriptor);

/// The value of a gauge or counter.
pub trait MetricValue {
    /// Returns the value in its base unit, or `None` if it is unknown.
    fn sample(self) -> Option<f64>;
}

macro_rules! integer_values {
    ($($integer:ty),*) => {$(
        impl MetricValue for $integer {
            fn sample(self) -> Option<f64> {
                Some(self as f64)
            }
        }
    )*};
}

integer_values!(u64, i64, usize);

impl MetricValue for f64 {
    fn sample(self) -> Option<f64> {
        Some(self)
    }
}

impl MetricValue for bool {
    fn sample(self) -> Option<f64> {
        Some(self.into())
    }
}

impl MetricValue for Duration {
    fn sample(self) -> Option<f64> {
        Some(self.as_secs_f64())
    }
}

impl<V: MetricValue> MetricValue for Option<V> {
    fn sample(self) -> Option<f64> {
        self?.sample()
    }
}

/// A histogram of durations. Clones share their observations.
#[derive(Clone, Debug)]
pub struct Latency(Histogram);

impl Default for Latency {
    fn default() -> Self {
        let seconds = vec![0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
        // The library requires a name and a description. The catalog supplies the exported ones.
        let options = HistogramOpts::new("latency", "latency").buckets(seconds);
        Self(Histogram::with_opts(options).expect("the buckets are in increasing order"))
    }
}

impl Latency {
    /// Adds one observation.
    pub fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

/// The samples of one response, grouped by metric.
#[derive(Debug, Default)]
pub struct Scrape(BTreeMap<&'static str, MetricFamily>);

impl Scrape {
    /// Adds a series of a gauge or counter, unless its value is unknown.
    pub fn add<const N: usize>(
        &mut self,
        metric: Metric<N>,
        labels: [&str; N],
        value: impl MetricValue,
    ) {
        let Some(value) = value.sample() else { return };
        let mut series = proto::Metric::default();
        if metric.0.kind == MetricType::COUNTER {
            let mut counter = proto::Counter::default();
            counter.set_value(value);
            series.set_counter(counter);
        } else {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value);
            series.set_gauge(gauge);
        }
        self.push(metric.0, &labels, series);
    }

    /// Adds a series of a histogram.
    pub fn add_histogram<const N: usize>(
        &mut self,
        metric: Metric<N>,
        labels: [&str; N],
        latency: &Latency,
    ) {
        self.push(metric.0, &labels, latency.0.metric());
    }

    fn push(&mut self, metric: MetricDescriptor, values: &[&str], mut series: proto::Metric) {
        let labels = metric.labels.iter().zip(values).map(|(&name, &value)| {
            let mut label = LabelPair::default();
            label.set_name(name.to_owned());
            label.set_value(value.to_owned());
            label
        });
        series.set_label(labels.collect());
        let family = self.0.entry(metric.name).or_insert_with(|| {
            let mut family = MetricFamily::default();
            family.set_name(metric.name.to_owned());
            family.set_help(metric.help.trim().to_owned());
            family.set_field_type(metric.kind);
            family
        });
        family.mut_metric().push(series);
    }

    /// Renders the samples in the Prometheus text format.
    pub(crate) fn encode(self) -> prometheus::Result<String> {
        TextEncoder::new().encode_to_string(&self.0.into_values().collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{leader, node};

    #[test]
    fn unknown_values_are_absent_and_durations_are_seconds() {
        let mut scrape = Scrape::default();
        scrape.add(leader::TASK_DELAY, ["known"], Some(Duration::from_millis(1_500)));
        scrape.add(leader::TASK_DELAY, ["unknown"], None::<Duration>);
        scrape.add(leader::TASK_WAL_RETAINED, ["unknown"], None::<u64>);
        scrape.add(leader::TASK_RECORDS, ["known"], 7_u64);
        let text = scrape.encode().unwrap();
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("# HELP")).collect();
        let expected = [
            "# TYPE tidewire_task_delay_seconds gauge",
            r#"tidewire_task_delay_seconds{task="known"} 1.5"#,
            "# TYPE tidewire_task_records_total counter",
            r#"tidewire_task_records_total{task="known"} 7"#,
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn histogram_is_exported_under_its_catalog_name() {
        let (mut scrape, latency) = (Scrape::default(), Latency::default());
        latency.observe(Duration::from_millis(30));
        scrape.add_histogram(node::SHARD_COMMIT_DURATION, ["orders", "0"], &latency);
        let text = scrape.encode().unwrap();
        let bucket = r#"tidewire_shard_commit_duration_seconds_bucket{task="orders",shard="0""#;
        assert!(
            text.contains(&format!("{bucket},le=\"0.025\"}} 0\n{bucket},le=\"0.05\"}} 1\n")),
            "{text}"
        );
    }
}
