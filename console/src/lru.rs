//! A bounded map for the state that the console keeps in memory.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Holds at most `MAX` values, and drops the least recently used one to add another.
#[derive(Debug)]
pub(crate) struct Lru<V, const MAX: usize>(Mutex<HashMap<String, (V, Instant)>>);

impl<V, const MAX: usize> Default for Lru<V, MAX> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone, const MAX: usize> Lru<V, MAX> {
    pub(crate) fn get(&self, key: &str) -> Option<V> {
        let mut entries = self.entries();
        let (value, used) = entries.get_mut(key)?;
        *used = Instant::now();
        Some(value.clone())
    }

    pub(crate) fn insert(&self, key: &str, value: V) {
        let mut entries = self.entries();
        entries.insert(key.to_owned(), (value, Instant::now()));
        if entries.len() <= MAX {
            return;
        }
        let oldest = entries.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone());
        if let Some(oldest) = oldest {
            entries.remove(&oldest);
        }
    }

    /// Returns all keys and values, the most recently used first.
    pub(crate) fn list(&self) -> Vec<(String, V)> {
        let mut entries: Vec<_> = self.entries().clone().into_iter().collect();
        entries.sort_by_key(|(_, (_, used))| std::cmp::Reverse(*used));
        entries.into_iter().map(|(key, (value, _))| (key, value)).collect()
    }

    pub(crate) fn remove(&self, key: &str) {
        self.entries().remove(key);
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, (V, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_value_is_dropped() {
        let map = Lru::<u8, 2>::default();
        map.insert("a", 1);
        map.insert("b", 2);
        assert_eq!(map.get("a"), Some(1));
        map.insert("c", 3);
        assert_eq!(["a", "b", "c"].map(|key| map.get(key)), [Some(1), None, Some(3)]);
    }
}
