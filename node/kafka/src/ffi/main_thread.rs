//! Starts the admin requests that look up partition leaders on librdkafka's main thread.
//!
//! In librdkafka 2.12, `rd_kafka_ListOffsets` and `rd_kafka_DeleteRecords` begin the leader lookup
//! on the calling thread. After a timeout or a metadata response, the main thread finishes and
//! frees the lookup while the calling thread still uses it, and the process crashes.

use std::ffi::c_void;
use std::time::Duration;

use super::client::NativeClient;
use super::request::NativeRequest;
use super::sys;

/// Runs `start` on the client's main thread, and returns when it has ended.
///
/// librdkafka has no function for this. A request with a timeout of zero fails on the main thread
/// without being sent, and that thread then calls the event callback of the request's queue.
///
/// # Safety
///
/// `start` must be safe to run on another thread, and must not wait for librdkafka. The callback
/// holds the lock of its own queue and no other, so `start` may begin an asynchronous request.
pub(super) unsafe fn run(client: &NativeClient, mut start: &mut dyn FnMut()) {
    let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER;
    let expired = NativeRequest::new(client, operation, Duration::ZERO);
    // SAFETY: the queue is live. It receives one event, and `start` outlives the wait for it.
    unsafe {
        sys::rd_kafka_queue_cb_event_enable(
            expired.queue_ptr(),
            Some(on_event),
            (&raw mut start).cast(),
        );
    };
    // SAFETY: all three pointers are live.
    unsafe {
        sys::rd_kafka_DescribeCluster(client.ptr(), expired.options_ptr(), expired.queue_ptr())
    };
    // The queue's lock keeps the event back until the callback has returned.
    while expired.poll(Duration::MAX).is_none() {}
}

unsafe extern "C" fn on_event(_: *mut sys::rd_kafka_t, start: *mut c_void) {
    // SAFETY: `run` passed this pointer, and does not use the closure until the callback has
    // returned.
    let start = unsafe { &mut *start.cast::<&mut dyn FnMut()>() };
    start();
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use rdkafka::mocking::MockCluster;

    use super::*;
    use crate::config::{IsolationLevel, KafkaSettings};
    use crate::ffi::{ClientKind, LATEST, MetadataScope, PartitionList};

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn librdkafka_is_the_release_whose_locks_were_checked() {
        let (_, release) = rdkafka::util::get_rdkafka_version();
        assert_eq!(
            release, "2.12.1",
            "rdkafka.h forbids calls from an event callback. Check in the new release that the \
             callback still holds only the lock of its queue, or that `run` is no longer needed"
        );
    }

    /// Partition 0 of `orders` has a leader, and partition 1 has none.
    fn with_client(test: impl FnOnce(&NativeClient)) {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("orders", 2, 1).unwrap();
        cluster.partition_leader("orders", 1, None).unwrap();
        let settings =
            KafkaSettings::for_inspection(&[cluster.bootstrap_servers()], &Default::default())
                .unwrap();
        test(&settings.client(ClientKind::Producer, &settings.admin()).unwrap());
    }

    fn both_partitions() -> PartitionList {
        let mut list = PartitionList::with_capacity(2);
        list.push("orders", 0, LATEST, None).unwrap();
        list.push("orders", 1, LATEST, None).unwrap();
        list
    }

    /// The end offsets of both partitions, where they are known.
    fn ends(client: &NativeClient, timeout: Duration) -> Vec<i64> {
        let listed = client.list_offsets(&both_partitions(), IsolationLevel::Committed, timeout);
        listed.into_iter().flatten().filter_map(|it| it.2.ok()).filter(|it| *it >= 0).collect()
    }

    #[test]
    fn client_survives_requests_with_no_time_left() {
        with_client(|client| {
            for _ in 0..2000 {
                assert!(ends(client, Duration::ZERO).is_empty());
                drop(client.delete_records(&both_partitions(), Duration::ZERO));
            }
            assert_eq!(ends(client, TIMEOUT), [0]);
        });
    }

    #[test]
    fn offsets_are_listed_while_another_thread_refreshes_the_metadata() {
        let list = |client: &NativeClient| (0..5000).all(|_| ends(client, TIMEOUT) == [0]);
        with_client(|client| {
            let is_done = AtomicBool::new(false);
            let listed = thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        drop(client.topic_metadata(MetadataScope::All, TIMEOUT));
                    }
                });
                let threads = [(); 4].map(|()| scope.spawn(|| list(client)));
                let listed = threads.map(|it| it.join().unwrap_or(false));
                is_done.store(true, Ordering::Relaxed);
                listed
            });
            assert_eq!(listed, [true; 4]);
        });
    }
}
