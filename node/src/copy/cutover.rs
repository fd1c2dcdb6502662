//! Collects the facts for one step of a cutover. The leader decides what follows from them.

mod activity;
mod clients;
mod groups;
mod logs;
mod schemas;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use clients::ClientChecks;
use groups::{GroupInspection, SourceOffsets};
use schemas::SchemaInspection;
use tidewire_copy::cutover::{CutoverFinding, uncopied_topics};
use tidewire_copy::offset_map::RecordCount;
use tidewire_copy::{CopyLayout, PartitionKey, target_of};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_proto::cutover::v1::{self as pb, Partition};
use tidewire_proto::node::v1::{Cutover, CutoverFacts};
use tidewire_shared::{ClusterId, Fault};
use tidewire_supervisor::fault_point;

use super::groups::lookup::{OffsetLookup, TranslationClusters};
use super::inspection::{InspectedTask, TopicPositions, TopicSelection, copied_offset};
use super::maps::{PartitionMaps, identify};
use crate::target::startup::REQUEST_TIMEOUT;
use crate::timing::TIMING;

/// The end of a source partition at one moment.
struct ObservedEnd {
    high_watermark: i64,
    has_open_transaction: bool,
}

type Ends = BTreeMap<PartitionKey, ObservedEnd>;

/// Inspects the selected partitions and their consumer groups. Blocks.
pub(crate) fn inspect(cluster: &ClusterId, order: Cutover) -> Result<CutoverFacts, Fault> {
    let Cutover { task, topics, watch, translate, cut_over, dry_run, is_survey } = order;
    let started = Instant::now();
    let mut task = InspectedTask::new(cluster, task)?;
    if is_survey {
        // A viewer can cause a survey, so it must not change either cluster.
        task = task.with_existing_store()?;
    }
    let selection = TopicSelection::new(topics);
    // Read the source's end offsets twice, to find active producers. An unreachable source does not
    // fail the step: its error becomes one of the facts.
    let before =
        task.layout(&selection).and_then(|layout| Ok((fetch_ends(&task, &layout)?, layout)));
    let mut earlier_offsets = Ok(SourceOffsets::new());
    if watch && before.is_ok() {
        earlier_offsets = groups::source_offsets(&task);
        fault_point::reach("cutover_watch");
        std::thread::sleep(TIMING.cutover_watch);
    }
    let (copied, pins) = task.copied_with_pins()?;
    if !translate.is_empty() {
        fault_point::reach("cutover_translate");
    }
    let source =
        before.and_then(|(before, layout)| Ok((before, fetch_ends(&task, &layout)?, layout)));
    let mut partitions = copied_partitions(&task, &selection, &copied)?;
    if let Ok((before, after, layout)) = &source {
        add_ends(&task, &copied, layout, [before, after], &mut partitions)?;
    }
    selection
        .require_found(&partitions.keys().map(|(topic, _)| topic.as_str()).collect(), &copied)?;
    let (layout, source_fault) = match source {
        Ok((_, _, layout)) => (Some(layout), None),
        Err(fault) => (None, Some(fault.into())),
    };
    let mut facts = CutoverFacts {
        partitions: partitions.into_values().collect(),
        source_fault,
        ..Default::default()
    };

    let translate: BTreeSet<_> = translate.into_iter().collect();
    let cut_over: BTreeSet<_> = cut_over.into_iter().collect();
    let maps = task.maps(&copied, |topic| selection.includes(topic))?.partitions;
    if !is_survey {
        save_maps(&task, &maps, &copied, &translate)?;
    }
    let clients = ClientChecks::new(&task, layout.as_ref(), &cut_over)?;
    let replaced = logs::replaced_topics(&task, &pins, &maps, &cut_over);
    let groups = GroupInspection {
        task: &task,
        maps: &maps,
        earlier: earlier_offsets.clone().unwrap_or_default(),
        translate,
        cut_over,
        replaced: replaced.iter().flat_map(BTreeMap::keys).cloned().collect(),
        clients: &clients,
        has_source: layout.is_some(),
        is_survey,
    };
    let mut findings = groups.run(&mut facts);
    if is_survey {
        // A target that cannot be checked is a finding of the cutover, not of any group.
        findings.extend(replaced.into_iter().flat_map(BTreeMap::into_values));
        return Ok(CutoverFacts { findings: findings.into_iter().map(to_wire).collect(), ..facts });
    }
    facts.group_fault = facts.group_fault.or_else(|| earlier_offsets.err().map(Into::into));
    findings.extend(clients.acl_findings(&facts.groups));
    let clusters =
        TranslationClusters { from: layout.is_some().then_some(&task.source), to: &task.target };
    findings.extend(logs::findings(clusters, &copied, &maps, &groups.cut_over, replaced));
    if layout.is_some() {
        findings.extend(unreturned(&task, &maps, &groups.cut_over)?);
        add_uncopied_topics(&task, &mut facts);
    }
    let stopped = facts.partitions.iter().filter(|at| groups.translate.contains(&at.topic));
    let stopped: BTreeSet<_> = stopped.map(|at| at.target_topic.as_str()).collect();
    let schemas = SchemaInspection {
        task: &task,
        topics: &clients.topics,
        maps: &maps,
        stopped: stopped.into_iter().collect(),
        is_dry_run: dry_run,
        started,
    };
    findings.extend(schemas.run(&mut facts.warnings));
    findings.extend(clients.findings);
    findings.sort_by(|one, other| one.name.cmp(&other.name));
    facts.warnings.extend(clients.warnings);
    Ok(CutoverFacts { findings: findings.into_iter().map(to_wire).collect(), ..facts })
}

/// Adds the source's partitions to `partitions`, with their end offsets. A partition has an active
/// producer if its end moved between `before` and `after`, or a transaction is open in it.
fn add_ends(
    task: &InspectedTask,
    copied: &TopicPositions,
    layout: &CopyLayout,
    [before, after]: [&Ends; 2],
    partitions: &mut BTreeMap<PartitionKey, Partition>,
) -> Result<(), Fault> {
    for (at, end) in after {
        let (topic, _) = at;
        let is_recreated = (layout.find(topic).zip(copied.get(topic)))
            .is_some_and(|(current, recorded)| recorded.id.differs_from(current.source.id));
        let has_advanced =
            before.get(at).is_some_and(|earlier| earlier.high_watermark != end.high_watermark);
        let partition =
            partitions.entry(at.clone()).or_insert(describe_partition(task, copied, at)?);
        partition.end_offset = if is_recreated { None } else { Some(end.high_watermark) };
        partition.has_producer = end.has_open_transaction || has_advanced;
    }
    Ok(())
}

fn add_uncopied_topics(task: &InspectedTask, facts: &mut CutoverFacts) {
    match task.source.topics.list_basic(REQUEST_TIMEOUT) {
        Ok(listing) => {
            let names = uncopied_topics(&task.spec.topics, listing.names());
            facts.uncopied_topics = Some(pb::UncopiedTopics { names });
        }
        Err(fault) => facts.warnings.push(format!("the source's topics cannot be listed: {fault}")),
    }
}

fn to_wire(CutoverFinding { name, fault, records }: CutoverFinding) -> pb::Finding {
    pb::Finding { name, fault: Some(fault.into()), records, is_accepted: false }
}

/// Returns a finding for each topic that is being copied back to its original cluster, and has
/// records that this reverse copy does not deliver there.
fn unreturned(
    task: &InspectedTask,
    maps: &PartitionMaps,
    cut_over: &BTreeSet<String>,
) -> Result<Vec<CutoverFinding>, Fault> {
    let returned = maps.iter().filter(|((topic, _), mapped)| {
        mapped.map.returned_until.is_some() && !cut_over.contains(topic)
    });
    // The count does not depend on an offset, but a lookup runs once for each of its offsets.
    let lookups = returned.map(|(at, mapped)| OffsetLookup {
        offsets: [0].into(),
        ..OffsetLookup::new(at.clone(), &mapped.target_topic, &mapped.map)
    });
    let clusters = TranslationClusters { from: Some(&task.source), to: &task.target };
    let mut lookups: Vec<_> = lookups.collect();
    clusters.fetch_bounds(&mut lookups)?;
    clusters.run(&mut lookups, &|| false, |translator, _, _| translator.count_unreturned());
    let mut counts = BTreeMap::<_, RecordCount>::new();
    for OffsetLookup { from: (topic, _), results, .. } in lookups {
        *counts.entry(topic).or_default() += results?.into_values().next().unwrap_or_default();
    }
    Ok(counts
        .into_iter()
        .filter(|(_, count)| count.records > 0)
        .map(|(topic, count)| CutoverFinding::unreturned(&topic, count))
        .collect())
}

/// Stores the final maps of the stopped topics, for a later copy in the other direction.
fn save_maps(
    task: &InspectedTask,
    maps: &PartitionMaps,
    copied: &TopicPositions,
    stopped: &BTreeSet<String>,
) -> Result<(), Fault> {
    let mut topics = Vec::new();
    for topic in stopped {
        if let Some((known, target)) = copied.get(topic).zip(target_of(&task.spec.topics, topic)?) {
            topics.push(((topic.clone(), known.id), target));
        }
    }
    let topics = identify(&task.target.topics, topics)?;
    task.store()?.save_cutover(maps, task.source.topics.cluster_id().as_ref(), &topics)
}

fn fetch_ends(task: &InspectedTask, layout: &CopyLayout) -> Result<Ends, Fault> {
    let names: Vec<_> =
        layout.partitions().map(|at| (at.copied.source.name.as_str(), at.partition)).collect();
    let fetch = |isolation| task.source.topics.all_offsets(&names, OffsetSpec::Latest(isolation));
    let high = fetch(IsolationLevel::Uncommitted)?;
    let stable = fetch(IsolationLevel::Committed)?;
    let mut ends = Ends::new();
    for (&(topic, number), (high, stable)) in names.iter().zip(high.into_iter().zip(stable)) {
        let end = ObservedEnd { high_watermark: high, has_open_transaction: stable < high };
        ends.insert((topic.to_owned(), number), end);
    }
    Ok(ends)
}

/// Returns the selected partitions that have a position and that the task still copies.
fn copied_partitions(
    task: &InspectedTask,
    selection: &TopicSelection,
    copied: &TopicPositions,
) -> Result<BTreeMap<PartitionKey, Partition>, Fault> {
    let selected = copied.iter().filter(|(topic, _)| {
        selection.includes(topic) && task.spec.topics.iter().any(|rule| rule.may_select(topic))
    });
    let keys = selected
        .flat_map(|(topic, known)| known.partitions.keys().map(|number| (topic.clone(), *number)));
    keys.map(|at| Ok((at.clone(), describe_partition(task, copied, &at)?))).collect()
}

/// Returns the facts about a partition that need no request to the source.
fn describe_partition(
    task: &InspectedTask,
    copied: &TopicPositions,
    at: &PartitionKey,
) -> Result<Partition, Fault> {
    let (topic, number) = at;
    Ok(Partition {
        topic: topic.clone(),
        partition: *number,
        target_topic: target_of(&task.spec.topics, topic)?.unwrap_or_default(),
        copied_offset: copied_offset(copied, topic, *number),
        ..Partition::default()
    })
}
