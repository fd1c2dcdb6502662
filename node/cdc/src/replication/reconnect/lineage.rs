//! Compares a server's timeline history with a shard's position, and selects the primary among
//! several writable servers.

use std::cmp::Reverse;

use tidewire_shared::{Lsn, PgPosition};

use crate::values::facts::{ServerFacts, TimelineEnd};

/// How a server's history relates to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerLineage {
    /// The history contains every delivered change.
    Continuous {
        /// The LSN to resume from: the position, or an earlier timeline switch if nothing was
        /// delivered after that switch.
        from: Lsn,
    },
    /// The server left the position's timeline at this LSN and is missing changes delivered after
    /// it.
    Diverged(Lsn),
    /// The server lost WAL: it ends at this LSN, before the position.
    Truncated(Lsn),
    /// The server's timeline does not descend from the position's timeline.
    Unrelated,
    /// The server belongs to a different database cluster.
    Foreign,
}

impl ServerLineage {
    /// Classifies `server` relative to `position`. `history` may be empty if both are on the same
    /// timeline.
    #[must_use]
    pub fn of(position: &PgPosition, server: &ServerFacts, history: &[TimelineEnd]) -> Self {
        if server.system_id != position.system_id {
            return Self::Foreign;
        }
        let mut from = position.lsn;
        if server.timeline != position.timeline {
            let between = position.timeline..server.timeline;
            let ends = history.iter().filter(|end| between.contains(&end.timeline));
            let descends_from_position =
                history.iter().any(|end| end.timeline == position.timeline);
            if !descends_from_position {
                return Self::Unrelated;
            }
            // The server's history equals the position's only up to the earliest of these switches.
            let Some(switch) = ends.map(|end| end.switch_lsn).min() else {
                return Self::Unrelated;
            };
            if delivered_after(position, switch) {
                return Self::Diverged(switch);
            }
            from = from.min(switch);
        }
        if position.inside.map_or(from, |inside| inside.final_lsn) > server.flush_lsn {
            return Self::Truncated(server.flush_lsn);
        }
        Self::Continuous { from }
    }
}

/// Returns the highest LSN read, including the commit LSN of a partly delivered transaction.
pub(crate) fn last_read_lsn(position: &PgPosition) -> Lsn {
    position.inside.map_or(position.lsn, |inside| inside.final_lsn)
}

/// Whether any delivered change was committed after the timeline switch.
fn delivered_after(position: &PgPosition, switch: Lsn) -> bool {
    // A commit record that starts before the switch ends at or before it.
    position.delivered > switch || position.inside.is_some_and(|inside| inside.final_lsn >= switch)
}

/// Returns the index of the primary among several writable servers. Prefers descendants of the
/// position's timeline, then the highest timeline, then the first listed. Every promotion starts a
/// new timeline, so a restarted former primary ranks lower.
#[must_use]
pub fn select_primary(
    position: Option<&PgPosition>,
    servers: &[(ServerFacts, Vec<TimelineEnd>)],
) -> Option<usize> {
    let primary = servers.iter().enumerate().max_by_key(|(index, (server, history))| {
        let lineage = position.map(|position| ServerLineage::of(position, server, history));
        let related = !matches!(lineage, Some(ServerLineage::Unrelated | ServerLineage::Foreign));
        (related, server.timeline, Reverse(*index))
    });
    primary.map(|(index, _)| index)
}
