//! The thread that periodically translates the group offsets of a running shard.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use tidewire_shared::{Fault, RetryClass};

use super::translator::Translator;
use crate::runtime::kill::KillSwitch;
use crate::runtime::meter::Meter;
use crate::{fault_point, task_log};

/// How often groups are synchronized.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Synchronizes consumer group offsets for the partitions of one shard.
pub(crate) struct GroupSync {
    pub(crate) translator: Translator,
    pub(crate) meter: Meter,
    pub(crate) kill: KillSwitch,
    /// Closed when the pipeline has ended.
    pub(crate) ended: Receiver<()>,
}

impl GroupSync {
    /// Polls until the pipeline has ended. Blocks, so it needs a dedicated thread. Errors do not
    /// stop replication.
    pub(crate) fn run(self) {
        let Self { mut translator, meter, kill, ended } = self;
        let _guard = kill.guard("watch-groups");
        let is_stopped =
            || kill.is_tripped() || ended.try_recv() == Err(TryRecvError::Disconnected);
        let durable = || {
            let partitions = meter.report().partitions.into_iter();
            partitions.map(|it| ((it.topic, it.partition), it.durable)).collect()
        };
        // The last message for each group, and under the empty name for errors that concern all.
        let mut logged = BTreeMap::<String, String>::new();
        let interval = fault_point::interval(SYNC_INTERVAL);
        while matches!(ended.recv_timeout(interval), Err(RecvTimeoutError::Timeout)) {
            let results = translator.translate_all(&durable, &is_stopped);
            let results = results.unwrap_or_else(|fault| [(String::new(), Err(fault))].into());
            logged.retain(|group, _| results.contains_key(group) || results.contains_key(""));
            for (group, result) in results {
                let Some(text) = warning_text(result.map(|it| it.warning)) else { continue };
                if logged.get(&group) != Some(&text) {
                    meter.log().notice(text.as_str());
                    logged.insert(group, text);
                }
            }
        }
    }
}

/// Returns the line for the task log, if any. Transient errors are retried without one.
pub(super) fn warning_text(result: Result<Option<String>, Fault>) -> Option<String> {
    result.unwrap_or_else(|fault| {
        tracing::debug!(%fault, "could not synchronize consumer groups");
        let context = "consumer group offsets are not being synchronized";
        (fault.retry_class() == RetryClass::Permanent)
            .then(|| task_log::format_fault(&fault, context))
    })
}
