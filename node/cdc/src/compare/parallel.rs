//! Divides a computation over a slice among threads.

use std::iter::Flatten;
use std::{panic, thread, vec};

/// The minimum number of items for a thread. A shorter part saves less than the thread costs.
const MIN_PART_ITEMS: usize = 128;

/// Returns what `work` appends for each item, in the order of the items.
pub(super) fn flat_map<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T, &mut Vec<R>) + Sync,
) -> Flatten<vec::IntoIter<Vec<R>>> {
    let run = |part: &[T]| {
        let mut results = Vec::with_capacity(part.len());
        part.iter().for_each(|item| work(item, &mut results));
        results
    };
    let mut parts = items.chunks(items.len().div_ceil(threads.max(1)).max(MIN_PART_ITEMS));
    let results = thread::scope(|scope| {
        let own = parts.next().unwrap_or_default();
        let spawned: Vec<_> = parts
            .map(|part| (part, thread::Builder::new().spawn_scoped(scope, move || run(part))))
            .collect();
        let others = spawned.into_iter().map(|(part, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|error| panic::resume_unwind(error)),
            Err(_) => run(part),
        });
        [run(own)].into_iter().chain(others).collect::<Vec<_>>()
    });
    results.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_the_order_of_the_items() {
        for count in [0, 1, 129, 1_000] {
            let items = Vec::from_iter(0..count);
            let results = flat_map(&items, 3, |item, out| out.extend([2 * item, 2 * item + 1]));
            assert_eq!(Vec::from_iter(results), Vec::from_iter(0..2 * count));
        }
    }
}
