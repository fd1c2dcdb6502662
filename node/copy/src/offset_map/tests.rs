//! A model of one partition's copy, which knows the origin of every target record.

use std::collections::BTreeSet;

use proptest::prelude::*;
use tidewire_shared::Fault;

use super::*;
use crate::{LogRecord, RecordFingerprint};

#[derive(Clone, Copy, Debug)]
struct Entry {
    offset: i64,
    /// The key, value and timestamp all derive from it, so equal contents are identical records.
    content: u8,
    /// In the target, the source offset of a copy.
    origin: Option<i64>,
}

#[derive(Clone, Debug, Default)]
struct FakeLog {
    entries: Vec<Entry>,
    offsets: Range<i64>,
    reads: usize,
}

impl FakeLog {
    fn push(&mut self, content: u8, origin: Option<i64>) -> i64 {
        self.entries.push(Entry { offset: self.offsets.end, content, origin });
        self.offsets.end += 1;
        self.offsets.end - 1
    }

    fn compact(&mut self, until: i64) {
        let all = self.entries.clone();
        let is_replaced = |it: &Entry| {
            all.iter().any(|later| later.offset > it.offset && later.content % 8 == it.content % 8)
        };
        self.entries.retain(|it| it.offset >= until || !is_replaced(it));
    }

    fn delete_before(&mut self, offset: i64) {
        self.offsets.start = offset.clamp(self.offsets.start, self.offsets.end);
        self.entries.retain(|it| it.offset >= offset);
    }

    fn from(&self, offset: i64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |it| it.offset >= offset)
    }
}

impl RangeLog for FakeLog {
    fn offsets(&self) -> Option<Range<i64>> {
        Some(self.offsets.clone())
    }

    fn read(&mut self, offsets: Range<i64>, limit: usize) -> Result<Vec<LogRecord>, Fault> {
        self.reads += 1;
        let summary = |it: &Entry| {
            let fingerprint =
                RecordFingerprint::new(i64::from(it.content) + 1, None, Some(&[it.content]), []);
            LogRecord::new(it.offset, fingerprint, None, true)
        };
        Ok(self
            .entries
            .iter()
            .filter(|it| offsets.contains(&it.offset))
            .take(limit)
            .map(summary)
            .collect())
    }

    fn offset_at(&mut self, millis: i64) -> Result<Option<i64>, Fault> {
        Ok(self.entries.iter().find(|it| i64::from(it.content) + 1 >= millis).map(|it| it.offset))
    }
}

#[derive(Clone, Debug)]
enum Step {
    Produce(Vec<u8>),
    /// Markers and aborted records in the source.
    Gap(i64),
    /// A transaction of up to `records`, with another producer's record and a bad record at these
    /// indexes.
    Copy {
        records: usize,
        foreign: usize,
        bad: usize,
    },
    Abort(i64),
    Foreign,
    Rewind(i64),
    /// A node of release 0.2.0 has run the shard.
    LoseMap,
    LoseDetails,
}

struct Model {
    source: FakeLog,
    target: FakeLog,
    position: i64,
    recorder: MapRecorder,
    map: OffsetMap,
    detail: MapDetail,
}

impl Model {
    fn new(detail: MapDetail) -> Self {
        let map = open(Some(&OffsetMap::default()), 0, 0);
        let (source, target) = Default::default();
        Self {
            source,
            target,
            position: 0,
            recorder: MapRecorder::new(map.clone(), true),
            map,
            detail,
        }
    }

    fn step(&mut self, step: &Step) {
        let mut stored = self.recorder.map().clone();
        match *step {
            Step::Produce(ref contents) => {
                contents.iter().for_each(|it| _ = self.source.push(*it, None))
            }
            Step::Gap(offsets) => self.source.offsets.end += offsets,
            Step::Copy { records, foreign, bad } => return self.copy(records, foreign, bad),
            Step::Abort(offsets) => self.target.offsets.end += offsets + 1,
            Step::Foreign => _ = self.target.push(255, None),
            Step::Rewind(offset) => {
                self.position = offset.min(self.source.offsets.end);
                move_source(&mut stored, self.position, false);
            }
            Step::LoseMap => stored = open(None, self.position, self.target.offsets.end),
            Step::LoseDetails => self.map = OffsetMap::default(),
        }
        self.recorder = MapRecorder::new(stored.clone(), true);
        add_details(&mut stored, &self.map);
        self.map = stored;
    }

    fn copy(&mut self, records: usize, foreign: usize, bad: usize) {
        let batch: Vec<_> = self.source.from(self.position).take(records).copied().collect();
        let expected_at =
            self.map.points.last().unwrap().target + i64::from(self.map.has_pending_marker);
        let is_undisturbed = self.target.offsets.end == expected_at && foreign >= batch.len();
        for (index, entry) in batch.iter().enumerate() {
            if index == foreign {
                self.target.push(255, None);
            }
            if index == bad {
                self.recorder.skip(entry.offset);
            } else {
                self.recorder.send(entry.offset..entry.offset + 1, 10);
                let offset = self.target.push(entry.content, Some(entry.offset));
                self.recorder.acknowledge(offset..offset + 1);
            }
            self.position = entry.offset + 1;
        }
        self.target.offsets.end += i64::from(batch.len() > usize::from(bad < batch.len()));
        if batch.len() < records {
            self.position = self.source.offsets.end;
        }
        let predicted = self.recorder.predict(self.position);
        append(&mut self.map, &self.recorder.seal(self.position).unwrap_or_default(), self.detail);
        assert!(
            !is_undisturbed || predicted == *self.recorder.map(),
            "{predicted:?} {:?}",
            self.recorder
        );
        self.map.has_pending_marker = self.recorder.map().has_pending_marker;
    }

    fn run(detail: MapDetail, steps: &[Step]) -> Self {
        let mut model = Self::new(detail);
        steps.iter().for_each(|step| model.step(step));
        model.copy(usize::MAX, usize::MAX, usize::MAX);
        model
    }

    fn translator(&self) -> Translator<'_, FakeLog> {
        Translator::new(&self.map, self.source.clone(), self.target.clone())
    }
}

/// Steps that leave both logs with the same records.
fn faithful_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop_oneof![Just(1), Just(4), Just(200_u8)].prop_flat_map(|kinds| prop::collection::vec(0..kinds, 1..8)).prop_map(Step::Produce),
        2 => (1..4_i64).prop_map(Step::Gap),
        4 => (1..6_usize).prop_map(|records| Step::Copy { records, foreign: usize::MAX, bad: usize::MAX }),
        1 => (1..4_i64).prop_map(Step::Abort),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        24 => faithful_step(),
        3 => (1..6_usize, 0..6_usize, 0..6_usize).prop_map(|(records, foreign, bad)| Step::Copy { records, foreign, bad }),
        1 => Just(Step::Foreign),
        1 => (0..40_i64).prop_map(Step::Rewind),
        1 => Just(Step::LoseMap),
        1 => Just(Step::LoseDetails),
    ]
}

/// An offset that is 0 in most cases.
fn rarely() -> impl Strategy<Value = i64> {
    prop_oneof![3 => Just(0), 1 => 0..60_i64]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: proptest::test_runner::RngSeed::Fixed(34), ..ProptestConfig::default() })]

    #[test]
    fn translation_is_exact_or_reported(
        steps in prop::collection::vec(any_step(), 0..30),
        (wanted, limit) in (2..12_usize, 0..12_usize),
        compacted in (rarely(), rarely()),
        deleted in (rarely(), rarely()),
    ) {
        let mut model = Model::run(MapDetail { wanted, limit: wanted + limit }, &steps);
        let written = model.target.entries.clone();
        model.source.compact(compacted.0);
        model.target.compact(compacted.1);
        let is_compacted = |it: &&Entry| !model.target.entries.iter().any(|kept| kept.offset == it.offset);
        let superseded: BTreeSet<_> = written.iter().filter(is_compacted).filter_map(|it| it.origin).collect();
        model.source.delete_before(deleted.0);
        model.target.delete_before(deleted.1);
        trim(&mut model.map, model.target.offsets.start);

        for offset in 0..=model.source.offsets.end {
            let (translation, losses) = model.translator().prove(offset, compacted != (0, 0)).unwrap();
            let next: Vec<_> = model.target.from(translation.offset).filter_map(|it| it.origin).collect();
            let is_exact = translation.precision == TranslationPrecision::Exact;
            let context = format!("at {offset}: {translation:?} {losses:?} {:?} {:?} {:?}", model.map, model.source, model.target);
            // Without a map, identical records can stand in for each other.
            let is_mapped = !model.map.has_unmapped_past || offset > model.map.points[0].source;
            let unread = || model.source.from(offset).filter(|it| !superseded.contains(&it.offset));
            if is_exact && is_mapped {
                prop_assert!(next.is_sorted_by(|one, next| one < next) && next.first().is_none_or(|it| *it >= offset), "repeats {context}");
            }
            if is_exact && losses.is_empty() && is_mapped {
                prop_assert!(unread().all(|it| next.contains(&it.offset)), "misses {context}");
                let mapped_from = if model.map.has_unmapped_past { model.map.points[0].target } else { 0 };
                prop_assert!(model.target.from(mapped_from).all(|it| it.origin.is_some() || it.offset >= translation.offset), "skips {context}");
            }
            if is_exact && losses.is_empty() && compacted == (0, 0) && offset >= model.source.offsets.start {
                let copies = model.target.from(translation.offset).filter(|it| it.origin.is_some());
                prop_assert!(unread().map(|it| it.content).eq(copies.map(|it| it.content)), "differs {context}");
            }
            let is_copied = |it: &&Entry| model.target.entries.iter().any(|copy| copy.origin == Some(it.offset));
            if losses.is_empty() && is_mapped {
                prop_assert!(unread().filter(is_copied).all(|it| next.contains(&it.offset)), "is too late {context}");
            }
        }
    }

    #[test]
    fn faithful_copy_translates_exactly_in_both_directions(steps in prop::collection::vec(faithful_step(), 0..30), wanted in 2..12_usize) {
        let model = Model::run(MapDetail { wanted, limit: 4_096 }, &steps);
        for offset in 0..=model.source.offsets.end {
            let (translation, losses) = model.translator().prove(offset, false).unwrap();
            prop_assert_eq!((translation.precision, losses), (TranslationPrecision::Exact, GroupLosses::default()));
            prop_assert_eq!(model.target.from(translation.offset).count(), model.source.from(offset).count());
        }
        let inverted = invert(&model.map);
        for offset in 0..=model.target.offsets.end {
            let back = Translator::new(&inverted, model.target.clone(), model.source.clone()).translate(offset).unwrap();
            prop_assert_ne!(back.precision, TranslationPrecision::Inexact);
            prop_assert_eq!(model.source.from(back.offset).count(), model.target.from(offset).count());
        }
    }
}

fn transactions(count: usize, records: usize) -> Vec<Step> {
    let transaction = [
        Step::Produce(vec![7; records]),
        Step::Copy { records, foreign: usize::MAX, bad: usize::MAX },
    ];
    transaction.iter().cycle().take(count * 2).cloned().collect()
}

#[test]
fn recent_offsets_need_no_read_and_old_ones_no_source() {
    let model = Model::run(MapDetail { wanted: 32, limit: 4_096 }, &transactions(300, 3));
    assert_eq!(model.map.points.len(), 32);
    let translate = |offset| {
        let mut translator = model.translator();
        let translation = translator.translate(offset).unwrap();
        let (source, target) = translator.into_logs();
        (translation.offset, translation.precision, source.reads, target.reads)
    };
    assert_eq!(translate(898), (1_197, TranslationPrecision::Exact, 0, 0));
    assert_eq!(translate(61), (81, TranslationPrecision::Exact, 0, 1));
}

#[test]
fn copies_that_are_repeated_without_transactions_are_not_foreign() {
    let mut model = Model::run(MapDetail::POSITION, &[]);
    model.recorder = MapRecorder::new(model.map.clone(), false);
    for content in [1, 2, 255] {
        model.target.push(content, None);
    }
    (1..=3).for_each(|content| _ = model.source.push(content, None));
    model.copy(3, usize::MAX, usize::MAX);
    assert_eq!(
        model.translator().prove(3, false).unwrap().1.skipped,
        RecordCount { records: 1, is_bound: false }
    );
}

#[test]
fn copy_back_counts_what_producers_wrote_between_the_copies() {
    let steps = [
        Step::Produce(vec![1, 2, 3]),
        Step::Abort(5),
        Step::Copy { records: 3, foreign: 1, bad: usize::MAX },
        Step::Foreign,
    ];
    let model = Model::run(MapDetail { wanted: 32, limit: 32 }, &steps);
    let inverted = invert(&model.map);
    assert_eq!(
        Translator::new(&inverted, model.target, model.source).count_unreturned().unwrap().records,
        1
    );
}

#[test]
fn spans_stay_short_enough_to_read() {
    let mut map = open(None, 0, 0);
    for number in 1..=2_000 {
        let copied = number * 1_000;
        let point =
            MapPoint { copied, source: copied, target: copied + number, ..MapPoint::default() };
        append(&mut map, &[point], MapDetail { wanted: 4, limit: 4_096 });
    }
    assert!(
        map.points.len() < 50 && MapSpan::all(&map.points).all(|span| span.copied() <= 100_000)
    );
    trim(&mut map, 1_900_000);
    assert!(map.points.len() <= 5 && map.points[1].target < 1_900_000, "{map:?}");
}

#[test]
fn records_copied_without_a_map_translate_exactly_only_if_they_differ() {
    let translate = |contents: Vec<u8>| {
        let copy = Step::Copy { records: 10, foreign: usize::MAX, bad: usize::MAX };
        let model = Model::run(
            MapDetail::POSITION,
            &[Step::Abort(2), Step::Produce(contents), copy, Step::LoseMap],
        );
        [6, 10].map(|offset| {
            model.translator().translate(offset).map(|it| (it.offset, it.precision)).unwrap()
        })
    };
    assert_eq!(
        translate((0..10).collect()),
        [(9, TranslationPrecision::Exact), (14, TranslationPrecision::Exact)]
    );
    assert_eq!(translate(vec![7; 10])[0], (3, TranslationPrecision::Inexact));
}

fn copy_all() -> Step {
    Step::Copy { records: usize::MAX, foreign: usize::MAX, bad: usize::MAX }
}

#[test]
fn aborted_transactions_are_not_foreign_records_after_the_details_are_lost() {
    for (between, records) in [(Step::Abort(1), 0), (Step::Foreign, 2)] {
        let mut steps = vec![Step::Produce(vec![1]), copy_all()];
        for content in [2, 3] {
            steps.extend([between.clone(), Step::Produce(vec![content]), copy_all()]);
        }
        let model = Model::run(MapDetail::POSITION, &steps);
        assert!(
            MapSpan::all(&model.map.points).any(|span| span.copied() > 0 && span.foreign() > 0)
        );
        let (_, losses) = model.translator().prove(3, false).unwrap();
        assert_eq!(losses.skipped, RecordCount { records, is_bound: false });
    }
}

#[test]
fn acknowledgement_of_a_used_offset_reveals_a_truncation() {
    let reused = |starts: &[i64]| {
        let mut recorder = MapRecorder::new(open(None, 0, 100), true);
        starts.iter().for_each(|start| recorder.acknowledge(*start..start + 10));
        recorder.reused_offset()
    };
    assert_eq!(reused(&[100, 120]), None);
    assert_eq!(reused(&[50]), Some(50));
    assert_eq!(reused(&[100, 105]), Some(105));
    assert_eq!(reused(&[100, -1_001]), None, "librdkafka's value for an unknown offset");
}

proptest! {
    #[test]
    fn copy_that_continues_a_truncated_map_is_faithful(
        steps in prop::collection::vec(faithful_step(), 0..30),
        wanted in 2..12_usize,
        (lost, aborted) in (1..20_i64, 0..4_i64),
    ) {
        let mut model = Model::run(MapDetail { wanted, limit: wanted + 2 }, &steps);
        let before = model.map.clone();
        let cut = (model.translator().last().target - lost).max(0);
        model.target.entries.retain(|it| it.offset < cut - aborted);
        model.target.offsets.end = cut;
        model.map = model.translator().truncate(cut).unwrap();
        model.position = model.translator().last().source;
        model.recorder = MapRecorder::new(model.map.clone(), true);
        model.target.offsets.end += 1;
        model.step(&copy_all());
        add_details(&mut model.map, &before);

        let origins = model.target.entries.iter().filter_map(|it| it.origin);
        prop_assert!(origins.eq(model.source.entries.iter().map(|it| it.offset)));
        for offset in 0..=model.source.offsets.end {
            let (translation, losses) = model.translator().prove(offset, false).unwrap();
            prop_assert!(losses.is_empty(), "{losses:?}");
            if translation.precision == TranslationPrecision::Exact {
                let unread = model.target.from(translation.offset).count();
                prop_assert_eq!(unread, model.source.from(offset).count());
            }
        }
    }
}
