//! Lends the tables' states to the [`Merger`](crate::snapshot::ChunkMerger), whose methods
//! of the same names describe each step.

use std::collections::BTreeSet;

use tidewire_shared::RowKey;

use super::TableTracker;
use crate::snapshot::{OrderRequest, RepairRecord, StreamedChange};

impl TableTracker {
    /// Whether [`Self::observe`] needs any changes.
    #[inline]
    pub(crate) fn is_merging(&self) -> bool {
        self.merger.is_active(&self.states)
    }

    pub(crate) fn observe(&mut self, change: &StreamedChange<'_>) {
        self.merger.observe(&mut self.states, change);
    }

    pub(crate) fn emit<E>(&mut self, write: impl FnMut(&[u8]) -> Result<bool, E>) -> Result<(), E> {
        self.merger.emit(&mut self.states, write)
    }

    pub(crate) fn emit_repairs<E>(
        &mut self,
        write: impl FnMut(RepairRecord<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.merger.emit_repairs(&mut self.states, &mut self.rounds, write)
    }

    pub(crate) fn emit_partial_rows<E>(
        &mut self,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.merger.emit_partial_rows(&mut self.states, write)
    }

    /// Whether the changes of any table need [`Self::order_request`].
    #[inline]
    pub(crate) fn needs_key_order(&self) -> bool {
        self.has_changelogs && self.states.scans.keys().any(|table| self.states.is_folding(*table))
    }

    pub(crate) fn order_request(&self, change: &StreamedChange<'_>) -> Option<OrderRequest> {
        self.merger.order_request(&self.states, change)
    }

    pub(crate) fn chunk_order_request(&self) -> Option<OrderRequest> {
        self.merger.chunk_order_request(&self.states)
    }

    /// Supplies the keys of `request` that are in its interval, or `None` if they cannot be
    /// ordered.
    pub fn provide_order(&mut self, request: OrderRequest, inside: Option<BTreeSet<RowKey>>) {
        self.merger.provide_order(&mut self.states, request, inside);
    }
}
