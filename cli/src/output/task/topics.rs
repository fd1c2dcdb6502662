//! Text output for the topics of a copy task that are paused or cut over.

use std::collections::BTreeMap;

use tidewire_shared::TopicHold;

/// Number of topics in one state in text output. JSON output has all.
const SHOWN_MAX: usize = 10;

/// Returns one paragraph for each state in which a topic is held.
pub(super) fn render_held(held: &BTreeMap<String, String>, task: &str) -> Vec<String> {
    TopicHold::ALL.into_iter().filter_map(|hold| render_hold(hold, held, task)).collect()
}

/// Renders the paragraph for one kind of hold, if any topic has it.
fn render_hold(hold: TopicHold, held: &BTreeMap<String, String>, task: &str) -> Option<String> {
    let topics: Vec<_> = held
        .iter()
        .filter(|(_, state)| *state == hold.as_str())
        .map(|(topic, _)| topic.as_str())
        .collect();
    let mut names = topics.iter().take(SHOWN_MAX).copied().collect::<Vec<_>>().join(", ");
    if let omitted @ 1.. = topics.len().saturating_sub(SHOWN_MAX) {
        names.push_str(&format!(" and {omitted} more"));
    }
    let resume = format!("`tidewire task resume {task} --topic {}`", topics.first()?);
    Some(match hold {
        TopicHold::Paused => format!("paused topics: {names}\n  to continue, run {resume}"),
        TopicHold::CuttingOver => {
            format!(
                "topics in an unfinished cutover: {names}\n  repeat the cutover, or abandon it with {resume}"
            )
        }
        TopicHold::CutOver => format!("topics that are cut over: {names}"),
    })
}
