//! Completes the fixes that copy records of a cut-over topic.
//!
//! Such a fix is written by a node, or stored in a verdict, and ends with the command that resumes
//! the topic. The other commands depend on the task's present state. They restore that state, so
//! that the whole fix can be repeated.

use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Desired, Fault, Remedy, TaskName, TopicHold, TopicVerdict};

use crate::state::cluster::{ClusterState, TopicHolds};
use crate::state::task::Task;

/// The findings that a repeated cutover accepts, because the first one has moved the groups.
pub const MOVED_GROUPS: &str = "moved:*";

/// The state of a task that its fixes depend on.
#[derive(Clone, Copy, Debug)]
pub struct CutoverRemedies<'a> {
    /// The task's name.
    pub task: &'a TaskName,
    /// The topics that are paused or cut over.
    pub holds: &'a TopicHolds,
    /// Whether the task is paused.
    pub is_paused: bool,
    /// Whether it was cut over as a whole.
    pub is_whole: bool,
}

impl<'a> CutoverRemedies<'a> {
    /// Reads the state of a task of any kind.
    #[must_use]
    pub fn of(state: &'a ClusterState, task: &'a Task) -> Self {
        Self {
            task: task.name(),
            holds: state.topic_holds(task.name()),
            is_paused: task.desired() == Desired::Paused,
            is_whole: state.is_cut_over(task),
        }
    }

    /// Returns a remedy with the task's name, and with all the commands that cut-over topics need.
    #[must_use]
    pub fn complete(&self, remedy: &Remedy) -> Remedy {
        let remedy = remedy.of_task(self.task);
        if self.resumed_topics(&remedy).is_empty() {
            return remedy;
        }
        remedy.with_edited_commands(|commands| self.complete_commands(commands))
    }

    /// Returns an error with its complete remedy.
    #[must_use]
    pub fn complete_fault(&self, fault: Fault) -> Fault {
        let remedy = self.complete(&fault.remedy);
        fault.remedy(remedy)
    }

    /// Returns a verdict with its complete remedy.
    #[must_use]
    pub fn complete_verdict(&self, verdict: &TopicVerdict) -> TopicVerdict {
        TopicVerdict { remedy: self.complete(&verdict.remedy), ..verdict.clone() }
    }

    /// Returns the cut-over topics that a remedy resumes. It must have the task's name.
    #[must_use]
    pub fn resumed_topics(&self, remedy: &Remedy) -> Vec<&'a str> {
        if self.holds.is_empty() {
            return Vec::new();
        }
        self.topics_of("resume", &remedy.all_commands())
    }

    fn complete_commands(&self, commands: &mut Vec<String>) {
        let task = self.task;
        let resumed = self.topics_of("resume", commands);
        if resumed.is_empty() {
            return;
        }

        // A topic can be paused for a rewind only once its cutover is undone.
        for topic in self.topics_of("pause", commands) {
            commands.insert(0, format!("tidewire task resume {task} --topic {topic}"));
        }
        if self.is_paused {
            commands.push(format!("tidewire task resume {task}"));
        }

        let mut cutover = vec![format!("tidewire task cutover {task}")];
        if !self.is_whole {
            cutover.extend(resumed.iter().map(|topic| format!("--topic {topic}")));
        }
        cutover.push(format!("--accept {}", shell_word(MOVED_GROUPS)));
        commands.push(cutover.join(" "));

        // The cutover of a whole task pauses it by itself.
        if self.is_paused && !self.is_whole {
            commands.push(format!("tidewire task pause {task}"));
        }
    }

    /// Returns the cut-over topics to which `commands` apply `verb`.
    fn topics_of(&self, verb: &str, commands: &[String]) -> Vec<&'a str> {
        let prefix = format!("tidewire task {verb} {} --topic ", self.task);
        let topics = commands.iter().filter_map(|command| {
            let topic = command.strip_prefix(&prefix)?.split(' ').next()?;
            let (topic, hold) = self.holds.get_key_value(topic)?;
            (*hold == TopicHold::CutOver).then_some(topic.as_str())
        });
        topics.collect()
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::status::topic_hold::late_records_remedy;

    use super::*;

    /// Returns the complete commands without their common start. Only `orders` is cut over.
    fn commands(remedy: &Remedy, is_paused: bool, is_whole: bool) -> Vec<String> {
        let holds = [("orders", TopicHold::CutOver), ("clicks", TopicHold::Paused)];
        let holds = holds.map(|(topic, hold)| (topic.to_owned(), hold)).into();
        let task = "move".parse().expect("a name");
        let remedies = CutoverRemedies { task: &task, holds: &holds, is_paused, is_whole };
        let commands = remedies.complete(remedy).all_commands();
        commands.iter().map(|command| command.replace("tidewire task ", "")).collect()
    }

    #[test]
    fn fix_leaves_the_task_in_the_state_that_it_found() {
        let remedy = late_records_remedy("orders");
        let resume = "resume move --topic orders";
        let cutover = "cutover move --topic orders --accept 'moved:*'";
        assert_eq!(commands(&remedy, false, false), [resume, cutover]);
        assert_eq!(commands(&remedy, true, false), [resume, "resume move", cutover, "pause move"]);
        assert_eq!(
            commands(&remedy, true, true),
            [resume, "resume move", "cutover move --accept 'moved:*'"]
        );
    }

    #[test]
    fn only_a_cut_over_topic_is_resumed_before_it_is_paused() {
        let pause_and_resume = |topic: &str| {
            let command = |verb| format!("tidewire task {verb} <task> --topic {topic}");
            commands(&Remedy::default().commands(["pause", "resume"].map(command)), false, false)
        };
        assert_eq!(pause_and_resume("clicks").len(), 2);
        assert_eq!(
            pause_and_resume("orders")[..2],
            ["resume move --topic orders", "pause move --topic orders"]
        );
    }
}
