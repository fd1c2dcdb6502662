//! Formats values for display. Templates call these as methods, such as `task.phase.badge()`.

use std::time::Duration;

use askama::Template;
use askama::filters::HtmlSafe;
use bytesize::ByteSize;
use heck::ToSnakeCase;
use jiff::{SignedDuration, Timestamp};
use tidewire_shared::{WallTime, whole_millis};

/// Shown in place of a value that is unknown or does not apply.
const ABSENT: &str = "—";

/// The style of a status word. All other words are neutral. No phase is `good`, because a task
/// stays `Synchronizing` while its data is held back.
#[rustfmt::skip]
const TONES: [(&str, &[&str]); 4] = [
    ("good", &["healthy", "streaming", "ready", "leader", "passed", "usable", "delivered", "match", "matched", "sampled", "taken", "resolved", "quiet", "valid", "granted", "translated", "moved", "cut_over", "INSERT"]),
    ("busy", &["Prechecking", "Initializing", "Synchronizing", "Modifying", "snapshotting", "draining", "checking", "preparing", "recovering", "verifying", "learner", "Ready", "UPDATE"]),
    ("warn", &["Retrying", "degraded", "waiting", "silent", "warn", "warning", "pending", "inconclusive", "incomplete", "expired", "repeated", "stale", "outdated", "untranslatable", "not_synchronized", "cutting_over"]),
    ("bad", &["Failed", "PrecheckFailed", "failed", "gone", "unreachable", "firing", "fired", "differs", "refused", "error", "missing", "DELETE"]),
];

/// Keywords whose label does not follow from their spelling.
const LABELS: [(&str, &str); 24] = [
    ("postgres_to_kafka", "PostgreSQL → Kafka"),
    ("kafka_to_kafka", "Kafka → Kafka"),
    ("postgres", "PostgreSQL"),
    ("postgresql", "PostgreSQL"),
    ("polardb", "PolarDB"),
    ("dts_avro", "DTS Avro"),
    ("shareplex_json", "SharePlex JSON"),
    ("canal_json", "Canal JSON"),
    ("debezium_json", "Debezium JSON"),
    ("lsn", "LSN"),
    ("lz4", "LZ4"),
    ("ssl", "TLS"),
    ("tls", "TLS"),
    ("starttls", "STARTTLS"),
    ("verify-ca", "Verify CA"),
    ("sasl_ssl", "SASL with TLS"),
    ("sasl_plaintext", "SASL without TLS"),
    ("dingtalk", "DingTalk"),
    ("wecom", "WeCom"),
    ("wal_level", "WAL level"),
    ("wal_senders", "WAL senders"),
    ("wal_retention", "WAL retention"),
    ("topic_acls", "Topic ACLs"),
    ("taken", "Applied"),
];

/// Formats a number, which may be absent.
pub(crate) trait FormatNumber {
    fn number(&self) -> Option<u64>;

    /// Separates thousands with commas.
    fn grouped(&self) -> String {
        or_absent(self.number(), |number| {
            let digits = number.to_string();
            let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
            groups.collect::<Vec<_>>().join(",")
        })
    }

    fn size(&self) -> String {
        or_absent(self.number(), |bytes| ByteSize(bytes).to_string())
    }

    /// Formats milliseconds in their largest units.
    fn duration(&self) -> String {
        or_absent(self.number(), |ms| match ms {
            0..1_000 => format!("{ms} ms"),
            1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
            _ => {
                let span = SignedDuration::from_secs((ms / 1_000).cast_signed());
                format!("{span:#}").split(' ').take(2).collect::<Vec<_>>().join(" ")
            }
        })
    }
}

fn or_absent(number: Option<u64>, format: impl FnOnce(u64) -> String) -> String {
    number.map_or_else(|| ABSENT.to_owned(), format)
}

impl FormatNumber for u64 {
    fn number(&self) -> Option<u64> {
        Some(*self)
    }
}

impl FormatNumber for usize {
    fn number(&self) -> Option<u64> {
        u64::try_from(*self).ok()
    }
}

impl FormatNumber for i64 {
    fn number(&self) -> Option<u64> {
        u64::try_from(*self).ok()
    }
}

impl FormatNumber for Option<u64> {
    fn number(&self) -> Option<u64> {
        *self
    }
}

impl FormatNumber for Option<Duration> {
    fn number(&self) -> Option<u64> {
        self.map(whole_millis)
    }
}

/// Formats a wall-clock time, or the Unix milliseconds of an API message.
pub(crate) trait FormatTime {
    fn time(&self) -> Time;
}

impl FormatTime for i64 {
    fn time(&self) -> Time {
        if *self == 0 {
            return Time { at: None };
        }
        Time { at: Timestamp::from_millisecond(*self).ok() }
    }
}

impl FormatTime for WallTime {
    fn time(&self) -> Time {
        self.as_millis().time()
    }
}

/// A time in UTC, which the script converts to the browser's time zone.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% if let Some(at) = at %}<time datetime="{{ at }}">{{ at.strftime("%F %T") }} UTC</time>{% else %}{{ ABSENT }}{% endif %}"#
)]
pub(crate) struct Time {
    at: Option<Timestamp>,
}

/// Formats text from the API.
pub(crate) trait FormatText: AsRef<str> {
    /// Turns a keyword such as `PrecheckFailed` or `by_table` into a label.
    fn label(&self) -> String {
        let word = self.as_ref();
        if let Some((_, label)) = LABELS.iter().find(|(keyword, _)| *keyword == word) {
            return (*label).to_owned();
        }
        if !word.contains(char::is_lowercase) {
            return word.to_owned();
        }
        word.to_snake_case().replace('_', " ").sentence()
    }

    /// Capitalizes the first letter, unless the first word is a key or an identifier.
    fn sentence(&self) -> String {
        let text = self.as_ref();
        let word = text.split_whitespace().next().unwrap_or_default().trim_end_matches('.');
        if word.contains(['.', '_']) || word.contains(char::is_uppercase) {
            return text.to_owned();
        }
        let mut chars = text.chars();
        chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect()
    }

    fn or_absent(&self) -> &str {
        if self.as_ref().is_empty() { ABSENT } else { self.as_ref() }
    }

    fn tone(&self) -> &'static str {
        let tone = TONES.iter().find(|(_, words)| words.contains(&self.as_ref()));
        tone.map_or("neutral", |(tone, _)| tone)
    }

    fn badge(&self) -> Badge {
        Badge { tone: self.tone(), label: self.label() }
    }

    fn prose(&self) -> Prose<'_> {
        let text = self.as_ref();
        let is_paired = text.matches('`').count().is_multiple_of(2);
        Prose { parts: if is_paired { text.split('`').collect() } else { vec![text] } }
    }
}

impl<T: AsRef<str> + ?Sized> FormatText for T {}

/// A status word with its colour.
#[derive(Template)]
#[template(ext = "html", source = r#"<span class="badge {{ tone }}">{{ label }}</span>"#)]
pub(crate) struct Badge {
    tone: &'static str,
    label: String,
}

/// A message in which backticks enclose code.
#[derive(Template)]
#[template(
    ext = "html",
    source = "{% for part in parts %}{% if loop.index % 2 == 0 %}<code>{{ part }}</code>{% else %}{{ part }}{% endif %}{% endfor %}"
)]
pub(crate) struct Prose<'a> {
    parts: Vec<&'a str>,
}

// These templates have escaped their own contents.
impl HtmlSafe for Time {}
impl HtmlSafe for Badge {}
impl HtmlSafe for Prose<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_readable() {
        let labels =
            ["PrecheckFailed", "all_to_partition_0", "SCRAM-SHA-256"].map(FormatText::label);
        assert_eq!(labels, ["Precheck failed", "All to partition 0", "SCRAM-SHA-256"]);
        let durations = [999_u64, 1_250, 3_725_000].map(|ms| ms.duration());
        assert_eq!(durations, ["999 ms", "1.2 s", "1h 2m"]);
        assert_eq!([Some(1_234_567_u64), None].map(|it| it.grouped()), ["1,234,567", "—"]);
    }

    #[test]
    fn sentence_keeps_the_case_of_a_leading_identifier() {
        for text in ["target.createTopics is set", "wal_level is low", "syncGroups is empty"] {
            assert_eq!(text.sentence(), text);
        }
        assert_eq!("failed. See wal_level".sentence(), "Failed. See wal_level");
    }

    #[test]
    fn only_health_can_make_a_task_green() {
        for phase in tidewire_shared::Phase::ALL {
            assert_ne!(phase.as_str().tone(), "good", "{phase}");
        }
        assert_eq!(["healthy", "degraded"].map(FormatText::tone), ["good", "warn"]);
    }

    #[test]
    fn markup_in_a_message_stays_text() {
        let html = "<b> `<i>` 订单".prose().to_string();
        assert_eq!(html, "&#60;b&#62; <code>&#60;i&#62;</code> 订单");
        assert!(!"<b>".badge().to_string().contains("<b>"));
    }
}
