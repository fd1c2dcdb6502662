//! Finds the partitions in which a log has lost copied records. A paused task reports no blocks,
//! and a running one may not have noticed the loss yet.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::cutover::CutoverFinding;
use tidewire_copy::{lost_copies, recorded_divergence};
use tidewire_shared::{Fault, FaultKind};

use crate::copy::deletions::early_deletions;
use crate::copy::groups::lookup::TranslationClusters;
use crate::copy::inspection::{InspectedTask, PartitionPins, TopicPositions, copied_offset};
use crate::copy::maps::PartitionMaps;
use crate::copy::truncation::{remaining_maps, target_ends};

/// The source topics whose target topic was deleted or recreated, each with its finding.
pub(super) type ReplacedTopics = BTreeMap<String, CutoverFinding>;

/// Finds the replaced topics among those of `maps` that are not `cut_over` yet.
pub(super) fn replaced_topics(
    task: &InspectedTask,
    pins: &PartitionPins,
    maps: &PartitionMaps,
    cut_over: &BTreeSet<String>,
) -> Result<ReplacedTopics, Fault> {
    let faults =
        task.replaced_copies(pins, |at| maps.contains_key(at) && !cut_over.contains(&at.0))?;
    let findings = faults
        .into_iter()
        .map(|((topic, _), fault)| (topic.clone(), CutoverFinding::replaced(&topic, fault)));
    Ok(findings.collect())
}

/// Returns a finding for each partition that has lost copied records, in the topics that are not
/// `cut_over` yet. A `replaced` topic gets one finding instead of those about its target
/// partitions.
pub(super) fn findings(
    clusters: TranslationClusters<'_>,
    copied: &TopicPositions,
    maps: &PartitionMaps,
    cut_over: &BTreeSet<String>,
    replaced: Result<ReplacedTopics, Fault>,
) -> Vec<CutoverFinding> {
    let mut findings = Vec::new();
    let mut undiverged = PartitionMaps::new();
    for (at, partition) in maps {
        let (topic, number) = at;
        if cut_over.contains(topic) {
            continue;
        }
        let is_replaced = replaced.as_ref().is_ok_and(|replaced| replaced.contains_key(topic));
        match recorded_divergence(topic, *number, &partition.target_topic, &copied[topic]) {
            Some(fault) if is_replaced && fault.kind == FaultKind::TargetHistory => {}
            Some(fault) => findings.push(CutoverFinding::truncated(topic, *number, fault)),
            None if is_replaced => {}
            None => {
                undiverged.insert(at.clone(), partition.clone());
            }
        }
    }
    let checked = replaced.and_then(|replaced| {
        findings.extend(replaced.into_values());
        findings.extend(new_losses(clusters, copied, &undiverged)?);
        deletions(clusters, &undiverged)
    });
    match checked {
        Ok(deletions) => findings.extend(deletions),
        Err(fault) => findings.push(CutoverFinding::unchecked_target(&fault)),
    }
    findings
}

/// Returns a finding for each truncated target partition that the task's position does not mark as
/// diverged yet.
fn new_losses(
    clusters: TranslationClusters<'_>,
    copied: &TopicPositions,
    maps: &PartitionMaps,
) -> Result<Vec<CutoverFinding>, Fault> {
    let mut cuts = target_ends(&clusters.to.topics, maps)?;
    // Also treat a log that has lost only its final commit marker as truncated. Without the marker,
    // the last transaction is invisible to consumers.
    cuts.retain(|at, end| {
        *end < maps[at].target_end() + i64::from(maps[at].map.has_pending_marker)
    });
    let remaining = remaining_maps(clusters, maps, &cuts)?;
    let findings = remaining.iter().filter_map(|((topic, number), partition)| {
        let next = copied_offset(copied, topic, *number)?;
        let fault = lost_copies(topic, *number, &partition.target_topic, &partition.map, next)?;
        Some(CutoverFinding::truncated(topic, *number, fault))
    });
    Ok(findings.collect())
}

/// Returns a finding for each target partition that has deleted copies too early. Finds none
/// without the source.
fn deletions(
    clusters: TranslationClusters<'_>,
    maps: &PartitionMaps,
) -> Result<Vec<CutoverFinding>, Fault> {
    let Some(source) = clusters.from else { return Ok(Vec::new()) };
    let deletions = early_deletions(&source.topics, &clusters.to.topics, maps.iter())?;
    let findings = deletions.into_iter().map(|((topic, number), deletion)| {
        CutoverFinding::deleted(&topic, number, deletion.first, deletion.records)
    });
    Ok(findings.collect())
}
