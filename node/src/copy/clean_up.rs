//! Removes the records of a deleted copy task that belong to none of its shards, unless a later
//! copy needs them.

use tidewire_copy::CommitHistory;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{ClusterId, Fault, TaskId, TopicId};

use super::clients::{ClusterClient, CurrentTopics};
use super::groups::commit_log::CommitLog;
use super::inspection::target_client;
use super::maps::MapStore;

/// Removes the records of the task from the positions topic. Blocks.
pub(crate) fn erase(spec: &KafkaTask, cluster: &ClusterId, task: &TaskId) -> Result<(), Fault> {
    let store = MapStore::open(spec, cluster, task)?;
    let target = target_client(spec)?;
    store.erase(&target.topics)?;
    erase_histories(&mut CommitLog::read_all(&store)?, &target)
}

/// Removes the commit histories of deleted target topics. Also removes each of this task's
/// histories that no longer accounts for the group's current offset on the target.
fn erase_histories(log: &mut CommitLog, target: &ClusterClient) -> Result<(), Fault> {
    let names = log.partitions().iter().map(|(topic, _)| topic.as_str());
    let topics = CurrentTopics::read(&target.topics, names)?;
    let has_own = |name: &str| log.of(name).any(|(_, history)| !history.is_of_other_task);
    let groups: Vec<_> = log.groups().map(|name| (name.clone(), has_own(name))).collect();
    let has_any = groups.iter().any(|(_, has_own)| *has_own);
    let listed = has_any.then(|| target.list_groups()).transpose()?.unwrap_or_default();
    for (name, has_own) in groups {
        let offsets = has_own.then(|| target.offsets(&listed.group(&name))).transpose()?;
        let offsets = offsets.unwrap_or_default();
        // Read the histories again, because another task may have taken the group over meanwhile.
        if has_own {
            log.refresh()?;
        }
        let obsolete = log.of(&name).filter(|&(at, history)| {
            let explains = offsets.get(at).is_some_and(|commit| history.explains(commit.offset));
            let (topic, _) = at;
            let is_deleted = topics.lacks(topic, TopicId::UNKNOWN);
            let is_needed = !is_deleted && (history.is_of_other_task || explains);
            !is_needed
        });
        let obsolete: Vec<_> = obsolete.map(|(at, _)| at.clone()).collect();
        let removals = obsolete.iter().map(|at| (name.as_str(), at, CommitHistory::default()));
        log.record(&removals.collect::<Vec<_>>())?;
    }
    Ok(())
}
