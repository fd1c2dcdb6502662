//! The verdicts on the topics of a copy (docs/adr/0069-keep-one-verdict-for-each-topic.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidewire_shared::{TopicVerdict, VerdictKind, WallTime, counted};

/// The result of comparing one copied topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicResult {
    /// What the comparison has shown.
    pub verdict: TopicVerdict,
    /// The number of missing, extra, different and late records that it found. A record is late if
    /// it follows the copied offset of a cut-over topic.
    pub differences: u64,
    /// Whether some of those are missing or different, instead of extra or late.
    pub has_losses: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredTopic {
    result: TopicResult,
    /// When the topic was last compared, even if that has left the verdict unchanged.
    compared_at_ms: i64,
    /// The number of differences that a user has dismissed since the last match.
    accepted_differences: u64,
    /// Whether a user has dismissed an unknown verdict.
    accepts_unknown: bool,
}

/// The verdicts of one copy, by source topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyVerdicts {
    topics: BTreeMap<String, StoredTopic>,
    /// When verdicts were last removed. The result of a comparison that began earlier is outdated.
    removed_at_ms: i64,
}

impl CopyVerdicts {
    /// Returns each source topic that has been compared, with its verdict.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &TopicVerdict)> {
        self.topics.iter().map(|(name, topic)| (name, &topic.result.verdict))
    }

    /// Returns the topics whose verdict is a difference that nobody has dismissed.
    pub fn differences(&self) -> impl Iterator<Item = (&String, &TopicResult)> {
        let results = self.topics.iter().map(|(name, topic)| (name, &topic.result));
        results.filter(|(_, result)| {
            result.verdict.kind == VerdictKind::Differs && result.verdict.is_problem()
        })
    }

    /// Returns when a topic was last compared.
    #[must_use]
    pub fn compared_at(&self, topic: &str) -> Option<WallTime> {
        self.topics.get(topic).map(|topic| WallTime::from_millis(topic.compared_at_ms))
    }

    /// Returns the result to store for a cut-over topic whose source has `lag` offsets that are not
    /// copied. Returns `None` if its verdict already counts them, or reports lost copies.
    #[must_use]
    pub fn result_of_lag(&self, topic: &str, lag: u64, now: WallTime) -> Option<TopicResult> {
        let records = format!("up to {}", counted(lag, "record"));
        let verdict = TopicVerdict::of_late_records(topic, &records, now.as_millis());

        let mut differences = lag;
        if let Some(StoredTopic { result, accepted_differences, .. }) = self.topics.get(topic) {
            let is_counted = result.verdict.remedy == verdict.remedy && result.differences >= lag;
            if is_counted || (result.has_losses && result.verdict.is_problem()) {
                return None;
            }
            // The dismissal of other differences must not cover these records.
            differences = differences.max(accepted_differences.saturating_add(1));
        }
        Some(TopicResult { verdict, differences, has_losses: false })
    }

    /// Stores the results of a comparison that ran from `began_at_ms` to `at_ms`.
    pub(crate) fn record(
        &mut self,
        results: &BTreeMap<String, TopicResult>,
        began_at_ms: i64,
        at_ms: i64,
    ) {
        // Discard the results if verdicts were removed while the comparison ran, for example by a
        // rewind.
        if (began_at_ms..=at_ms).contains(&self.removed_at_ms) {
            return;
        }
        for (name, result) in results {
            let topic = self.topics.entry(name.clone()).or_default();
            topic.compared_at_ms = at_ms;
            if result.verdict.replaces(&topic.result.verdict) {
                topic.replace(result.clone());
            }
        }
    }

    pub(crate) fn remove(&mut self, topics: &BTreeSet<String>, at_ms: i64) {
        self.topics.retain(|name, _| !topics.contains(name));
        self.removed_at_ms = at_ms;
    }

    /// Removes the verdicts on topics whose cutover is undone, because their late records will now
    /// be copied. Keeps those that report lost copies, which only a rewind brings back.
    pub(crate) fn reopen(&mut self, mut topics: BTreeSet<String>, at_ms: i64) {
        topics.retain(|name| !self.topics.get(name).is_some_and(|topic| topic.result.has_losses));
        self.remove(&topics, at_ms);
    }

    /// Accepts the verdicts that are problems, on the topics with these `names` or else on all.
    pub(crate) fn dismiss(&mut self, names: Option<&BTreeSet<String>>) {
        for (name, topic) in &mut self.topics {
            if !topic.result.verdict.is_problem()
                || names.is_some_and(|names| !names.contains(name))
            {
                continue;
            }
            topic.result.verdict.is_accepted = true;
            topic.accepts_unknown |= topic.result.verdict.kind == VerdictKind::Unknown;
            topic.accepted_differences = topic.accepted_differences.max(topic.result.differences);
        }
    }
}

impl StoredTopic {
    /// Stores a new result. An earlier dismissal also covers it if it is unknown again, or has no
    /// more differences than were dismissed. A match ends the dismissal of differences.
    fn replace(&mut self, mut result: TopicResult) {
        match result.verdict.kind {
            VerdictKind::Matched => self.accepted_differences = 0,
            VerdictKind::Sampled => {}
            VerdictKind::Differs => {
                result.verdict.is_accepted |= result.differences <= self.accepted_differences;
            }
            VerdictKind::Unknown => result.verdict.is_accepted |= self.accepts_unknown,
        }
        self.result = result;
    }
}

#[cfg(test)]
mod tests {
    use VerdictKind::{Differs, Matched, Sampled, Unknown};

    use super::*;

    /// Records a result, and returns the kind of the topic's problem.
    fn compare(
        verdicts: &mut CopyVerdicts,
        kind: VerdictKind,
        differences: u64,
    ) -> Option<VerdictKind> {
        let result = TopicResult {
            verdict: TopicVerdict::new(kind, 20, ""),
            differences,
            has_losses: false,
        };
        verdicts.record(&[("t".to_owned(), result)].into(), 10, 20);
        verdicts.iter().find(|(_, verdict)| verdict.is_problem()).map(|(_, verdict)| verdict.kind)
    }

    #[test]
    fn only_a_match_disproves_a_difference() {
        let verdicts = &mut CopyVerdicts::default();
        assert_eq!(compare(verdicts, Differs, 3), Some(Differs));
        assert_eq!(compare(verdicts, Sampled, 0), Some(Differs));
        assert_eq!(compare(verdicts, Unknown, 0), Some(Differs));
        assert_eq!(compare(verdicts, Matched, 0), None);
    }

    #[test]
    fn dismissed_difference_returns_when_it_grows_or_follows_a_match() {
        let verdicts = &mut CopyVerdicts::default();
        compare(verdicts, Differs, 3);
        verdicts.dismiss(Some(&["other".to_owned()].into()));
        assert_eq!(compare(verdicts, Sampled, 0), Some(Differs));
        verdicts.dismiss(Some(&["t".to_owned()].into()));
        assert_eq!(compare(verdicts, Sampled, 0), None);
        assert_eq!(compare(verdicts, Differs, 3), None);
        assert_eq!(compare(verdicts, Differs, 4), Some(Differs));
        compare(verdicts, Matched, 0);
        assert_eq!(compare(verdicts, Differs, 1), Some(Differs));
    }

    /// Records the lag of a cut-over topic, and returns whether the topic then has a problem.
    fn lag_behind(verdicts: &mut CopyVerdicts, lag: u64) -> bool {
        let result = verdicts.result_of_lag("t", lag, WallTime::from_millis(20));
        verdicts.record(
            &result.map(|result| ("t".to_owned(), result)).into_iter().collect(),
            10,
            20,
        );
        verdicts.differences().next().is_some()
    }

    #[test]
    fn only_a_dismissal_of_the_late_records_themselves_covers_them() {
        let verdicts = &mut CopyVerdicts::default();
        assert!(lag_behind(verdicts, 7));
        verdicts.dismiss(None);
        assert!(!lag_behind(verdicts, 7));
        assert!(lag_behind(verdicts, 8));

        compare(verdicts, Differs, 100);
        verdicts.dismiss(None);
        assert!(lag_behind(verdicts, 8));
    }

    #[test]
    fn undoing_a_cutover_ends_late_records_but_not_lost_copies() {
        for has_losses in [false, true] {
            let verdicts = &mut CopyVerdicts::default();
            let verdict = TopicVerdict::new(Differs, 20, "");
            let result = TopicResult { verdict, differences: 1, has_losses };
            verdicts.record(&[("t".to_owned(), result)].into(), 10, 20);
            assert!(lag_behind(verdicts, 7));
            verdicts.reopen(["t".to_owned()].into(), 30);
            assert_eq!(verdicts.differences().next().is_some(), has_losses);
        }
    }

    #[test]
    fn unknown_is_dismissed_for_good() {
        let verdicts = &mut CopyVerdicts::default();
        assert_eq!(compare(verdicts, Unknown, 0), Some(Unknown));
        verdicts.dismiss(None);
        compare(verdicts, Matched, 0);
        assert_eq!(compare(verdicts, Unknown, 0), None);
    }

    #[test]
    fn comparison_that_overlaps_a_rewind_is_discarded() {
        let verdicts = &mut CopyVerdicts::default();
        verdicts.remove(&["t".to_owned()].into(), 15);
        assert_eq!(compare(verdicts, Differs, 3), None);
    }
}
