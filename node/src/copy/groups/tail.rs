//! Translates the offsets of a group that has consumed its source, by searching the target topics for
//! the last source records.

use std::collections::BTreeSet;

use tidewire_kafka::source::scan;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_kafka::{Item, SourcePartition, Timestamp};
use tidewire_node_core::copy::TailSearch;
use tidewire_shared::Fault;

use super::REQUEST_TIMEOUT;
use super::search::{OffsetSearch, READ_TIMEOUT, SearchOutcome, SearchRequest, fingerprint};

impl OffsetSearch {
    /// Returns the target offset after the last copied record of each partition, or `None` if the
    /// search did not finish in time.
    pub(super) fn find_ends(
        &self,
        requests: &[&SearchRequest<'_>],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<Option<SearchOutcome>>, Fault> {
        let outcome = |request: &SearchRequest<'_>, tail: TailSearch| {
            let offset = tail.offset(request.floor, request.bounds.target_end);
            if tail.is_exact() { SearchOutcome::Found(offset) } else { request.fallback(offset) }
        };
        let tails = requests.iter().zip(self.search_tails(requests, is_cancelled)?);
        Ok(tails.map(|(request, tail)| Some(outcome(request, tail?))).collect())
    }

    /// Searches each target partition for the last records of its source. A search that did not
    /// finish in time yields `None`.
    pub(super) fn search_tails(
        &self,
        requests: &[&SearchRequest<'_>],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<Option<TailSearch>>, Fault> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let mut tails = vec![TailSearch::default(); requests.len()];
        let sampled = self.sample_tails(requests, &mut tails, is_cancelled)?;
        // Start 1 ms early, for the same reason as the search for unread records.
        let times = requests.iter().zip(&tails).map(|(it, tail)| {
            (
                it.at.target_topic,
                it.at.partition,
                tail.oldest_timestamp().map_or(0, |since| since - 1),
            )
        });
        let by_timestamp =
            self.target.topics.offsets_for_times(&times.collect::<Vec<_>>(), REQUEST_TIMEOUT)?;
        let (mut numbers, mut from, mut done) =
            (Vec::new(), Vec::new(), vec![None; requests.len()]);
        for (number, by_timestamp) in
            by_timestamp.into_iter().enumerate().filter(|(it, _)| sampled.contains(it))
        {
            let (SearchRequest { at, floor, .. }, tail) = (requests[number], &tails[number]);
            if tail.is_empty() {
                done[number] = Some(tail.clone());
                continue;
            }
            let start =
                by_timestamp?.filter(|_| tail.oldest_timestamp().is_some()).unwrap_or(*floor);
            numbers.push(number);
            from.push(SourcePartition::new(at.target_topic, at.partition, start.max(*floor)));
        }
        let finished =
            scan(&self.target.settings, &from, READ_TIMEOUT, is_cancelled, |position, item| {
                let Item::Record(record) = item else { return false };
                let is_restamped = matches!(record.timestamp, Timestamp::LogAppend(_));
                record.offset < requests[numbers[position]].bounds.target_end
                    && tails[numbers[position]].visit(
                        record.offset,
                        fingerprint(&record),
                        is_restamped,
                    )
            })?;
        for number in finished.into_iter().map(|position| numbers[position]) {
            done[number] = Some(std::mem::take(&mut tails[number]));
        }
        Ok(done)
    }

    /// Reads the last records of each source partition. Returns the indexes that finished in time.
    fn sample_tails(
        &self,
        requests: &[&SearchRequest<'_>],
        tails: &mut [TailSearch],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<BTreeSet<usize>, Fault> {
        let names: Vec<_> = requests.iter().map(|it| (it.at.topic, it.at.partition)).collect();
        let lows = self.source.topics.all_offsets(&names, OffsetSpec::Earliest)?;
        let (mut sampled, mut open) = (BTreeSet::new(), Vec::from_iter(0..requests.len()));
        for window in TailSearch::WINDOWS {
            let start =
                |number: usize| (requests[number].bounds.source_end - window).max(lows[number]);
            let from = open.iter().map(|number| {
                let at = requests[*number].at;
                SourcePartition::new(at.topic, at.partition, start(*number))
            });
            let (source, from) = (&self.source.settings, from.collect::<Vec<_>>());
            let finished =
                scan(source, &from, READ_TIMEOUT, is_cancelled, |index, item| match item {
                    Item::Record(record)
                        if record.offset < requests[open[index]].bounds.source_end =>
                    {
                        tails[open[index]].push(fingerprint(&record));
                        true
                    }
                    Item::Record(_) | Item::EndOfPartition { .. } => false,
                })?;
            let (wider, done): (Vec<_>, Vec<_>) = (finished.into_iter().map(|index| open[index]))
                .partition(|number| tails[*number].is_empty() && start(*number) > lows[*number]);
            sampled.extend(done);
            open = wider;
        }
        sampled.extend(open);
        Ok(sampled)
    }
}
