//! Reads a partition with a look-ahead of any length, of which only the beginning is kept in
//! memory.

use std::collections::VecDeque;

use tidewire_shared::Fault;

use crate::LogRecord;

/// The committed records of a partition, up to a fixed end offset.
pub trait CommittedLog {
    /// Returns the next record, or `None` at the end.
    ///
    /// # Errors
    /// If the partition cannot be read.
    fn read(&mut self) -> Result<Option<LogRecord>, Fault>;

    /// Continues at an earlier offset.
    ///
    /// # Errors
    /// If the partition cannot be read.
    fn seek(&mut self, offset: i64) -> Result<(), Fault>;
}

pub(super) struct LogCursor<L> {
    log: L,
    buffer: VecDeque<LogRecord>,
    capacity: usize,
    /// The number of buffered records that the current look-ahead has returned.
    ahead: usize,
    /// The offset of the first record that the look-ahead could not buffer.
    dropped_from: Option<i64>,
}

impl<L: CommittedLog> LogCursor<L> {
    pub(super) fn new(log: L, capacity: usize) -> Self {
        Self { log, buffer: VecDeque::new(), capacity, ahead: 0, dropped_from: None }
    }

    /// Returns the current record.
    pub(super) fn peek(&mut self) -> Result<Option<LogRecord>, Fault> {
        if self.buffer.is_empty() {
            self.buffer.extend(self.log.read()?);
        }
        Ok(self.buffer.front().copied())
    }

    pub(super) fn advance(&mut self) {
        self.buffer.pop_front();
    }

    /// Returns the current record, and on each further call the next one.
    pub(super) fn look_ahead(&mut self) -> Result<Option<LogRecord>, Fault> {
        if self.ahead == self.buffer.len() {
            let Some(record) = self.log.read()? else { return Ok(None) };
            if self.buffer.len() >= self.capacity {
                self.dropped_from.get_or_insert(record.offset);
                return Ok(Some(record));
            }
            self.buffer.push_back(record);
        }
        self.ahead += 1;
        Ok(self.buffer.get(self.ahead - 1).copied())
    }

    /// Visits the records below an offset, and returns to the current record.
    pub(super) fn scan_until(
        &mut self,
        end: i64,
        mut visit: impl FnMut(LogRecord),
    ) -> Result<(), Fault> {
        while let Some(record) = self.look_ahead()?.filter(|record| record.offset < end) {
            visit(record);
        }
        self.end_look_ahead()
    }

    /// Returns to the current record.
    pub(super) fn end_look_ahead(&mut self) -> Result<(), Fault> {
        self.ahead = 0;
        self.dropped_from.take().map_or(Ok(()), |offset| self.log.seek(offset))
    }
}
