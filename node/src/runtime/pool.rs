//! Recycles batches between stages so that a pipeline does not allocate in steady state.

use std::sync::{Arc, Mutex, PoisonError};

/// A small pool of reusable values, shared by a producing and a consuming stage.
#[derive(Debug)]
pub(crate) struct BatchPool<T>(Arc<Mutex<Vec<T>>>);

/// The most values that a pool keeps. It suffices for the batches in circulation: one being filled,
/// one queued and one being drained.
const CAPACITY: usize = 4;

impl<T: Default> BatchPool<T> {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Vec::with_capacity(CAPACITY))))
    }

    /// Returns a recycled value, or a new one if the pool is empty.
    pub(crate) fn take(&self) -> T {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_default()
    }

    /// Returns a used value to the pool, or drops it if the pool is full.
    pub(crate) fn put(&self, value: T) {
        let mut pooled = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if pooled.len() < CAPACITY {
            pooled.push(value);
        }
    }
}

impl<T> Clone for BatchPool<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
