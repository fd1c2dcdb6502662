//! Models a Kafka cluster for one `transactional.id` under transaction protocol version 1, in which
//! EndTxn ends whichever transaction of its producer epoch is open when it arrives.

use tidewire_delivery::startup::PositionEntry;
use tidewire_delivery::transaction::EndKind;
use tidewire_shared::PgPosition;

/// An output row: source transaction ID and sequence number.
pub(crate) type Row = (u32, u64);

/// A record of the positions partition that was not aborted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PositionRecord {
    pub(crate) entry: PositionEntry<PgPosition>,
    pub(crate) committed: bool,
}

/// State of a foreign producer's transaction on the shard's positions partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ForeignTxn {
    NotYet,
    /// Open since this offset.
    Open(usize),
    Ended,
}

/// An EndTxn request that is delayed in the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DelayedEndTxn {
    /// Whether the request's producer epoch is still current.
    pub(crate) current: bool,
    pub(crate) kind: EndKind,
}

/// The broker's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Broker {
    /// What a read_committed reader of the output sees.
    pub(crate) output: Vec<Row>,
    /// Output of the open transaction.
    pub(crate) open: Vec<Row>,
    /// The positions partition. Aborted records become `None`.
    pub(crate) positions: Vec<Option<PositionRecord>>,
    pub(crate) foreign: ForeignTxn,
    pub(crate) late: Option<DelayedEndTxn>,
    /// How the last transaction ended, which determines the response to a repeated EndTxn.
    pub(crate) ended: EndKind,
    /// Whether a committed record failed to increase the serial, or decreased the epoch.
    pub(crate) out_of_order: bool,
}

/// The producer was fenced, or its request is invalid in the current transaction state.
#[derive(Debug)]
pub(crate) struct RequestRejected;

impl Broker {
    pub(crate) fn new() -> Self {
        Self {
            output: Vec::new(),
            open: Vec::new(),
            positions: Vec::new(),
            foreign: ForeignTxn::NotYet,
            late: None,
            ended: EndKind::Abort,
            out_of_order: false,
        }
    }

    /// Handles InitProducerId: aborts the open transaction and fences the previous producer.
    pub(crate) fn init_producer(&mut self) {
        self.end_open(EndKind::Abort);
        if let Some(late) = &mut self.late {
            late.current = false;
        }
    }

    pub(crate) fn produce(&mut self, current: bool, row: Row) -> Result<(), RequestRejected> {
        check(current)?;
        self.open.push(row);
        Ok(())
    }

    pub(crate) fn produce_position(
        &mut self,
        current: bool,
        entry: PositionEntry<PgPosition>,
    ) -> Result<(), RequestRejected> {
        check(current)?;
        self.positions.push(Some(PositionRecord { entry, committed: false }));
        Ok(())
    }

    /// Handles EndTxn. With no open transaction, `kind` must match how the last one ended.
    pub(crate) fn end(&mut self, current: bool, kind: EndKind) -> Result<(), RequestRejected> {
        check(current)?;
        if self.is_open() {
            self.end_open(kind);
        }
        if self.ended == kind { Ok(()) } else { Err(RequestRejected) }
    }

    /// Delivers the delayed EndTxn.
    pub(crate) fn deliver_late(&mut self) {
        if let Some(DelayedEndTxn { current: true, kind }) = self.late.take()
            && self.is_open()
        {
            self.end_open(kind);
        }
    }

    fn is_open(&self) -> bool {
        !self.open.is_empty() || self.positions.iter().flatten().any(|record| !record.committed)
    }

    /// Drops aborted and superseded records, so that equivalent states compare equal.
    pub(crate) fn compact(&mut self) {
        let newest = self.newest().map_or(0, |entry| entry.serial);
        self.positions.retain(|record| {
            record.as_ref().is_some_and(|w| !w.committed || w.entry.serial == newest)
        });
    }

    fn end_open(&mut self, kind: EndKind) {
        let open = std::mem::take(&mut self.open);
        self.ended = kind;
        match kind {
            EndKind::Commit => {
                self.output.extend(open);
                let before = self.newest().map(|entry| (entry.serial, entry.epoch));
                for record in self.positions.iter_mut().flatten().filter(|w| !w.committed) {
                    record.committed = true;
                    let (serial, epoch) = (record.entry.serial, record.entry.epoch);
                    self.out_of_order |= before.is_some_and(|b| b.0 >= serial || b.1 > epoch);
                }
            }
            EndKind::Abort => {
                for slot in &mut self.positions {
                    if slot.as_ref().is_some_and(|record| !record.committed) {
                        *slot = None;
                    }
                }
            }
        }
    }

    /// Returns the offset below which no transaction is open.
    pub(crate) fn last_stable_offset(&self) -> usize {
        let end = self.positions.len();
        let undecided =
            |record: &Option<PositionRecord>| record.as_ref().is_some_and(|w| !w.committed);
        let own = self.positions.iter().position(undecided).unwrap_or(end);
        match self.foreign {
            ForeignTxn::Open(at) => own.min(at),
            ForeignTxn::NotYet | ForeignTxn::Ended => own,
        }
    }

    /// The newest committed record before `end`.
    pub(crate) fn newest_before(&self, end: usize) -> Option<&PositionEntry<PgPosition>> {
        let before = self.positions.get(..end)?;
        before.iter().flatten().rfind(|record| record.committed).map(|record| &record.entry)
    }

    /// The newest committed record.
    pub(crate) fn newest(&self) -> Option<&PositionEntry<PgPosition>> {
        self.newest_before(self.positions.len())
    }
}

fn check(current: bool) -> Result<(), RequestRejected> {
    if current { Ok(()) } else { Err(RequestRejected) }
}
