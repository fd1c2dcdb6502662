//! Rate-limits task log lines about dead letters, so that a table full of bad rows cannot evict all
//! other lines.

use std::time::{Duration, Instant};

use tidewire_cdc::encode::EncodeError;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::BadRecord;

/// Minimum interval between log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Logs the first dead letter immediately, then at most one summary per minute.
#[derive(Debug)]
pub(crate) struct DeadLetterReporter {
    topic: String,
    unreported: u64,
    /// The error of the first unreported dead letter.
    first: Option<Box<EncodeError>>,
    last_logged: Option<Instant>,
}

impl DeadLetterReporter {
    pub(crate) fn new(bad_record: &BadRecord) -> Self {
        let topic = match bad_record {
            BadRecord::Stop => String::new(),
            BadRecord::DeadLetter(topic) => topic.clone(),
        };
        Self { topic, unreported: 0, first: None, last_logged: None }
    }

    /// Counts dead letters that have been committed.
    pub(crate) fn record(&mut self, dead_letters: u64, first: Option<Box<EncodeError>>) {
        self.unreported += dead_letters;
        if self.first.is_none() {
            self.first = first;
        }
    }

    /// Returns a summary line if one is due, and resets the count.
    pub(crate) fn take_summary(&mut self, now: Instant) -> Option<String> {
        let early = self
            .last_logged
            .is_some_and(|last_logged| now.saturating_duration_since(last_logged) < LOG_INTERVAL);
        if self.unreported == 0 || early {
            return None;
        }
        self.last_logged = Some(now);
        let dead_letters = std::mem::take(&mut self.unreported);
        let reason = match self.first.take() {
            Some(error) => format!(": {}", Fault::from(*error)),
            None => String::new(),
        };
        let changes = if dead_letters == 1 { "change" } else { "changes" };
        let first = if dead_letters > 1 && !reason.is_empty() { "; first error" } else { "" };
        Some(format!(
            "wrote {dead_letters} {changes} to dead-letter topic {}{first}{reason}",
            self.topic
        ))
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::Lsn;
    use tidewire_shared::documents::spec::TableName;

    use super::*;

    fn encode_error(sequence: u64) -> Option<Box<EncodeError>> {
        Some(Box::new(EncodeError {
            table: Some(TableName { schema: "public".into(), table: "notes".into() }),
            lsn: Lsn(16),
            sequence,
            key_hash: 7,
            message: "record of 9 bytes is over the limit of 8".into(),
            remedy: "",
        }))
    }

    #[test]
    fn logs_first_immediately_then_summarizes() {
        let mut dead_letters = DeadLetterReporter::new(&BadRecord::DeadLetter("dead".into()));
        let started = Instant::now();
        assert_eq!(dead_letters.take_summary(started), None);
        dead_letters.record(1, encode_error(3));
        let line = dead_letters.take_summary(started).expect("the first is logged immediately");
        assert_eq!(
            line,
            "wrote 1 change to dead-letter topic dead: table public.notes at 0/10 change 3 key \
             hash 00000007: record of 9 bytes is over the limit of 8"
        );
        dead_letters.record(2, encode_error(4));
        dead_letters.record(5, encode_error(9));
        assert_eq!(dead_letters.take_summary(started + LOG_INTERVAL / 2), None, "rate-limited");
        let line = dead_letters
            .take_summary(started + LOG_INTERVAL)
            .expect("a summary after the interval");
        assert!(
            line.starts_with("wrote 7 changes to dead-letter topic dead; first error: "),
            "{line}"
        );
        assert!(line.contains("change 4"), "{line}");
        assert_eq!(dead_letters.take_summary(started + 3 * LOG_INTERVAL), None, "already reported");
    }
}
