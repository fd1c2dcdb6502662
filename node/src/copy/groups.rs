//! Translates consumer group offsets between the clusters, so that consumers can migrate. The
//! periodic synchronization, the cutover and the failback all read the groups, look up their
//! offsets, and commit.

pub(super) mod commit_log;
pub(crate) mod failback;
pub(super) mod lookup;
pub(super) mod offsets;
pub(super) mod requests;
pub(super) mod sync;

use std::time::Duration;

/// Timeout of one broker request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a cutover step or a failback round may read records. It must end before the leader
/// gives up on it.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(480);

/// Divides `items` among at most `threads` threads, and waits for them.
fn in_parallel<T: Send>(items: &mut [T], threads: usize, work: impl Fn(&mut [T]) + Sync) {
    let size = items.len().div_ceil(threads).max(1);
    let work = &work;
    std::thread::scope(|scope| {
        for chunk in items.chunks_mut(size) {
            scope.spawn(move || work(chunk));
        }
    });
}
