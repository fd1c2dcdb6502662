//! Combines the comparisons of a topic's partitions into its verdict.

use std::collections::BTreeMap;

use tidewire_shared::{Remedy, TopicVerdict, VerdictKind, WallTime, counted};

use super::ComparisonOutcome;

/// What a doubt means for a topic's verdict, from the least weighty to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubtKind {
    /// The task's document has chosen its cause.
    Chosen,
    /// Its cause may end soon.
    Transient,
    /// Its cause is likely to last.
    Lasting,
}

/// Why the comparison of a partition proves nothing.
#[derive(Clone, Debug)]
pub struct PartitionDoubt {
    /// What that means for the topic.
    pub kind: DoubtKind,
    /// The cause.
    pub reason: String,
    /// What makes a comparison possible.
    pub remedy: Remedy,
}

impl PartitionDoubt {
    /// Creates a doubt.
    #[must_use]
    pub fn new(kind: DoubtKind, reason: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self { kind, reason: reason.into(), remedy: remedy.into() }
    }
}

/// The result of a topic's comparison.
#[derive(Clone, Debug)]
pub struct TopicFinding {
    /// The verdict.
    pub verdict: TopicVerdict,
    /// The number of missing, extra, different and late records.
    pub differences: u64,
    /// Whether some of those are missing or different.
    pub has_losses: bool,
    /// Whether the verdict is unknown for a reason that may end soon.
    pub is_transient: bool,
}

/// The counts of one topic.
#[derive(Debug, Default)]
pub struct TopicTally {
    matched: u64,
    missing: u64,
    extra: u64,
    different: u64,
    late: u64,
    /// The first source offset of each partition whose copy is missing or different.
    first_missing: BTreeMap<u32, i64>,
    is_sample: bool,
    has_rewinds_or_skips: bool,
    doubt: Option<PartitionDoubt>,
}

impl TopicTally {
    /// Adds a conclusive comparison of a partition, or of a part of it.
    pub fn add(&mut self, partition: u32, outcome: &ComparisonOutcome) {
        self.matched += outcome.matched;
        self.missing += outcome.missing;
        self.extra += outcome.extra;
        self.different += outcome.different;
        if let Some(offset) = outcome.first_difference.and_then(|difference| difference.source) {
            self.first_missing.entry(partition).or_insert(offset);
        }
    }

    /// Adds the records that a partition of a cut-over topic has after the copied offset.
    pub fn add_late(&mut self, count: u64) {
        self.late += count;
    }

    /// Notes that a partition was compared only in part.
    pub fn note_sample(&mut self, has_rewinds_or_skips: bool) {
        self.is_sample = true;
        self.has_rewinds_or_skips |= has_rewinds_or_skips;
    }

    /// Adds an inconclusive comparison.
    pub fn add_doubt(&mut self, doubt: PartitionDoubt) {
        if self.doubt.as_ref().is_none_or(|earlier| earlier.kind < doubt.kind) {
            self.doubt = Some(doubt);
        }
    }

    /// Returns the verdict on the copy of the source topic `topic`.
    #[must_use]
    pub fn finish(self, topic: &str, now: WallTime) -> TopicFinding {
        let at_ms = now.as_millis();
        let differences = self.missing + self.extra + self.different + self.late;
        let has_losses = self.missing + self.different > 0;
        let records = counted(self.matched, "record");
        let verdict = match &self.doubt {
            _ if self.late > 0 && !has_losses => {
                TopicVerdict::of_late_records(topic, &counted(self.late, "record"), at_ms)
            }
            _ if differences > 0 => self.difference(topic, at_ms),
            Some(doubt) if doubt.kind != DoubtKind::Chosen || self.matched == 0 => TopicVerdict {
                remedy: doubt.remedy.clone(),
                is_accepted: doubt.kind == DoubtKind::Chosen,
                ..TopicVerdict::new(VerdictKind::Unknown, at_ms, &doubt.reason)
            },
            None if !self.is_sample => TopicVerdict::new(VerdictKind::Matched, at_ms, records),
            None if self.matched == 0 => TopicVerdict {
                at_ms: Some(at_ms),
                ..TopicVerdict::uncompared("the sample has no record that both sides still have")
            },
            _ if self.has_rewinds_or_skips => {
                let reason = format!("{records}, without those that were rewound or skipped");
                TopicVerdict::new(VerdictKind::Sampled, at_ms, reason)
            }
            _ => TopicVerdict::new(VerdictKind::Sampled, at_ms, format!("a sample of {records}")),
        };

        let may_end_soon = self.doubt.is_some_and(|doubt| doubt.kind == DoubtKind::Transient);
        TopicFinding {
            verdict,
            differences,
            has_losses,
            is_transient: may_end_soon && differences == 0,
        }
    }

    fn difference(&self, topic: &str, at_ms: i64) -> TopicVerdict {
        let counts = [
            (self.missing + self.late, "missing record"),
            (self.extra, "extra record"),
            (self.different, "different record"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts: Vec<_> = counts.map(|(count, noun)| counted(count, noun)).collect();
        let bound = if self.is_sample { "at least " } else { "" };
        let reason = format!("its copy has {bound}{}", counts.join(" and "));

        let verify = format!("tidewire task verify <task> --topic {topic}");
        let remedy = if self.first_missing.is_empty() {
            Remedy::run("find the first extra record", verify)
                .then("unless a rewind has repeated it, stop whatever else writes to the copy")
        } else if self.is_sample {
            Remedy::run("look for earlier differences, which updates these steps", verify)
                .then(copy_again(topic, &self.first_missing))
        } else {
            copy_again(topic, &self.first_missing)
        };
        TopicVerdict { remedy, ..TopicVerdict::new(VerdictKind::Differs, at_ms, reason) }
    }
}

/// Returns the steps that copy partitions of a topic again, each from a source offset.
#[must_use]
pub fn copy_again(topic: &str, offsets: &BTreeMap<u32, i64>) -> Remedy {
    let places = offsets.iter().map(|(partition, offset)| format!("{topic}/{partition}={offset}"));
    Remedy::from("copy the records again, which repeats all later ones too").commands([
        format!("tidewire task pause <task> --topic {topic} --wait"),
        format!("tidewire task rewind <task> --to {} --yes", places.collect::<Vec<_>>().join(",")),
        format!("tidewire task resume <task> --topic {topic}"),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_records_need_a_rewind_only_if_copies_are_lost_too() {
        for (lost, needs_rewind) in [(0, false), (2, true)] {
            let mut tally = TopicTally::default();
            tally.add(0, &ComparisonOutcome::of_deletion(3, lost));
            tally.add_late(7);
            let TopicFinding { verdict, differences, has_losses, .. } =
                tally.finish("t", WallTime::default());
            assert_eq!((verdict.kind, differences), (VerdictKind::Differs, lost + 7));
            assert_eq!(has_losses, needs_rewind);
            assert_eq!(verdict.remedy.text().contains("rewind"), needs_rewind);
        }
    }

    #[test]
    fn difference_outweighs_a_doubt_and_a_doubt_outweighs_a_match() {
        let matched = ComparisonOutcome { matched: 5, ..ComparisonOutcome::default() };
        for (outcome, doubt, kind, is_problem) in [
            (matched, None, VerdictKind::Matched, false),
            (matched, Some(DoubtKind::Chosen), VerdictKind::Sampled, false),
            (ComparisonOutcome::default(), Some(DoubtKind::Chosen), VerdictKind::Unknown, false),
            (matched, Some(DoubtKind::Lasting), VerdictKind::Unknown, true),
            (
                ComparisonOutcome::of_deletion(3, 2),
                Some(DoubtKind::Transient),
                VerdictKind::Differs,
                true,
            ),
        ] {
            let mut tally = TopicTally::default();
            tally.add(0, &outcome);
            if let Some(kind) = doubt {
                tally.add_doubt(PartitionDoubt::new(kind, "", ""));
            }
            let TopicFinding { verdict, is_transient, .. } = tally.finish("t", WallTime::default());
            assert_eq!(
                (verdict.kind, verdict.is_problem(), is_transient),
                (kind, is_problem, false)
            );
        }
    }
}
