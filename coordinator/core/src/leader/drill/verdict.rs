//! Turns a drill's observations into checks and a result.

use std::time::Duration;

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::drill::{DrillFault, RecordTally, ShardFindings};
use tidewire_shared::{DrillCheckKind, DrillResult, DrillStage, WallTime, whole_millis};

use crate::state::drill::{DeliveryInterruption, Drill, DrillCheck};

/// A drill passes only if it has made each of these checks.
const REQUIRED_CHECKS: [DrillCheckKind; 4] = [
    DrillCheckKind::Recovery,
    DrillCheckKind::Fault,
    DrillCheckKind::Interruption,
    DrillCheckKind::Records,
];
/// Limits the stored length of an error, in characters.
const DETAIL_MAX: usize = 1_000;
/// The time allowed for the fault order to reach the victim.
const INJECTION_DELAY: Duration = Duration::from_millis(500);

impl Drill {
    /// Returns the result once the drill has finished.
    #[must_use]
    pub fn result(&self) -> Option<DrillResult> {
        let checks = &self.report.checks;
        let is_made = |kind: DrillCheckKind| checks.iter().any(|check| check.name == kind.as_str());
        let passed =
            checks.iter().all(|check| check.passed) && REQUIRED_CHECKS.into_iter().all(is_made);
        let result = if passed { DrillResult::Passed } else { DrillResult::Failed };
        (self.stage == DrillStage::Finished).then_some(result)
    }

    /// Adds a check with its detail. `Err` fails the drill.
    pub fn check(&mut self, kind: DrillCheckKind, outcome: Result<String, String>) {
        let (Ok(detail) | Err(detail)) = &outcome;
        let detail = detail.chars().take(DETAIL_MAX).collect();
        self.report.checks.push(DrillCheck {
            name: kind.to_string(),
            passed: outcome.is_ok(),
            detail,
        });
    }

    /// Ends the drill with the checks made so far.
    pub fn finish(&mut self, now: WallTime) {
        self.stage = DrillStage::Finished;
        self.report.finished_at_ms = Some(now.as_millis());
        self.plan.other_shards.clear();
    }

    /// Adds the checks that follow from the observer's findings.
    pub fn conclude(&mut self, findings: &[ShardFindings]) {
        let complete = findings.iter().map(|found| &found.shard).eq(self.plan.shards.keys());
        let longest =
            findings.iter().map(|found| self.interruption(found)).max_by_key(|found| found.ms);
        let interruption = match longest {
            Some(longest) if complete => longest,
            _ => {
                let reason = "the observer did not report every shard";
                return self.check(DrillCheckKind::Records, Err(reason.to_owned()));
            }
        };
        let records: RecordTally = findings.iter().map(|found| found.records).sum();
        self.report.interruption = Some(interruption);
        self.report.records = Some(records.expected);
        self.check(
            DrillCheckKind::Interruption,
            check_interruption(interruption, self.max_interruption_ms),
        );
        if self.plan.delivery == Delivery::ExactlyOnce {
            self.check(DrillCheckKind::Positions, self.check_positions(findings));
        }
        self.check(DrillCheckKind::Records, check_records(records, self.plan.delivery));
    }

    /// Returns the pause between records if they flowed through the takeover, and otherwise the
    /// length of the takeover itself.
    fn interruption(&self, found: &ShardFindings) -> DeliveryInterruption {
        let takeover = self.report.takeover;
        // A dead owner writes nothing, so a shorter pause means that the observer was lagging.
        let shortest_ms = match self.plan.fault {
            DrillFault::KillNode | DrillFault::FreezeNode | DrillFault::IsolateNode => {
                takeover.replaced_ms.saturating_sub(whole_millis(INJECTION_DELAY))
            }
            DrillFault::DrainNode | DrillFault::KillLeader => 0,
        };
        match found.longest_pause_ms {
            Some(ms) if found.last_record_ms > takeover.replaced_ms && ms >= shortest_ms => {
                DeliveryInterruption { ms, between_records: true }
            }
            pause_ms => {
                let stopped = takeover.restarted || self.plan.delivery == Delivery::AtLeastOnce;
                let ms = if stopped { takeover.streaming_ms } else { pause_ms.unwrap_or(0) };
                DeliveryInterruption { ms, between_records: false }
            }
        }
    }

    /// Checks that the observer found no error in any shard's position records. If the victim is a
    /// node, each shard must also have a claim under a higher epoch than before the fault.
    fn check_positions(&self, findings: &[ShardFindings]) -> Result<String, String> {
        let needs_claim = self.plan.victim.node().is_some();
        for (found, epoch) in findings.iter().zip(self.plan.shards.values()) {
            if let Some(error) = &found.position_error {
                return Err(format!("shard {}: {error}", found.shard));
            }
            if needs_claim && found.epoch <= epoch.0 {
                return Err(format!(
                    "shard {}: the target has no claim by a new owner",
                    found.shard
                ));
            }
        }
        let count: u64 = findings.iter().map(|found| found.positions).sum();
        let claim = if needs_claim { ", including the new owner's claim" } else { "" };
        Ok(format!("no gap or repeat in the position records ({count} read{claim})"))
    }
}

fn check_interruption(interruption: DeliveryInterruption, limit_ms: u64) -> Result<String, String> {
    let DeliveryInterruption { ms, between_records } = interruption;
    let measured = if between_records {
        format!("the longest pause between records was {ms} ms")
    } else {
        format!("no steady flow of records to measure; streaming stopped for {ms} ms")
    };
    if ms <= limit_ms {
        Ok(format!("{measured} (limit {limit_ms} ms)"))
    } else {
        Err(format!("{measured}, which exceeds the limit of {limit_ms} ms"))
    }
}

fn check_records(tally: RecordTally, delivery: Delivery) -> Result<String, String> {
    let RecordTally { expected, missing, surplus, reordered, only_counted } = tally;
    let exact = surplus == 0 && !reordered;
    if expected == 0 && exact {
        return Ok("the source was idle, so there were no records to compare".to_owned());
    }
    let order = if reordered { ", some out of order" } else { "" };
    let method = if only_counted { " (by count)" } else { "" };
    let detail = format!(
        "{expected} expected, {missing} missing, {surplus} repeated or foreign{order}{method}"
    );
    match (missing, exact, delivery) {
        (0, true, _) => Ok(detail),
        (0, false, Delivery::AtLeastOnce) => Ok(format!("{detail}, which at_least_once allows")),
        _ => Err(detail),
    }
}
