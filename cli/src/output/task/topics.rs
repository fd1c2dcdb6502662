//! Text output for the blocked topics and the warnings of a copy task.

use tidewire_shared::{Fault, TopicProblem};

use super::fault_lines;

/// Number of problems in text output. JSON output has all.
const SHOWN_MAX: usize = 10;

/// Returns one paragraph for each problem.
pub(super) fn render(problems: &[TopicProblem], task: &str) -> Vec<String> {
    let mut paragraphs: Vec<_> = problems.iter().take(SHOWN_MAX).map(paragraph).collect();
    if let omitted @ 1.. = problems.len().saturating_sub(SHOWN_MAX) {
        paragraphs.push(format!("and {omitted} more; see `tidewire task get {task} -o json`"));
    }
    paragraphs
}

fn paragraph(TopicProblem { topic, partition, blocked, fault }: &TopicProblem) -> String {
    if !blocked {
        return format!("warning: {fault}\n  do:  {}", fault.remedy);
    }
    let object = match partition {
        Some(partition) => format!("partition {partition} of topic {topic} is blocked"),
        None => format!("topic {topic} is blocked"),
    };
    fault_lines(&Fault { object, message: fault.to_string(), ..fault.clone() })
}
