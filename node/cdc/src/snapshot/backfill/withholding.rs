//! Limits how long the changes of a table wait for the repair that is going to deliver their
//! result.

use std::time::Duration;

use tidewire_shared::{TableOid, TablePositions, WallTime};

use crate::tables::table_state::TableEvent;

/// Returns the events that are due at `now` for tables with withheld changes. One event stores
/// the start of the wait, so that a restart does not extend the wait. The other ends the
/// withholding after `limit`.
#[must_use]
pub fn withholding_events(
    tables: &TablePositions,
    now: WallTime,
    limit: Duration,
) -> Vec<(TableOid, TableEvent<'static>)> {
    let withheld = tables.catalog.keys().copied().filter(|table| tables.is_withheld(*table));
    let due = withheld.filter_map(|table| match tables.changelog(table)?.withheld_since_ms {
        0 => Some((table, TableEvent::WithholdingTimed(now))),
        since_ms if now.abs_diff(WallTime::from_millis(since_ms)) >= limit => {
            Some((table, TableEvent::WithholdingAbandoned("its repair did not finish in time")))
        }
        _ => None,
    });
    due.collect()
}

#[cfg(test)]
mod tests {
    use tidewire_shared::DriftCause;

    use super::*;
    use crate::tables::table_state::TableStates;

    #[test]
    fn changes_flow_with_a_warning_after_the_deadline_despite_a_restart() {
        let table = TableOid(1);
        let mut states = TableStates::default();
        states.describe(table, |entry| entry.has_records = true);
        states.apply(table, TableEvent::ChangelogEnabled);
        states.apply(table, TableEvent::ChangesWithheld(""));

        for (ms, is_withheld) in [(5_000, true), (5_999, true), (6_000, false)] {
            let now = WallTime::from_millis(ms);
            states = TableStates::new(TablePositions::from(states));
            for (table, event) in withholding_events(&states, now, Duration::from_secs(1)) {
                states.apply(table, event);
            }
            assert_eq!(states.is_withheld(table), is_withheld, "at {ms}");
        }
        assert!(states.has_drift(table, DriftCause::ChangesMissed));

        states.apply(table, TableEvent::Dismissed);
        assert!(states.changelog(table).unwrap().is_broken);
    }
}
