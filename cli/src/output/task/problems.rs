//! JSON and text output for the problems of a task.

use serde::{Serialize, Serializer};
use tidewire_client::problem::{TaskProblems, age};
use tidewire_client::wall_now;
use tidewire_shared::{Problem, Remedy, WallTime};

use crate::output::{time, why_and_do};
use crate::terminal::escape_line;

/// The number of problems, and of the names and commands in each, that text output has without
/// `-o wide`.
const SHOWN_MAX: usize = 10;
/// The length at which a list of tasks cuts a problem.
const HEADLINE_CHARS: usize = 110;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProblemView<'a> {
    kind: &'static str,
    cause: &'a str,
    object: &'a str,
    names: &'a [String],
    message: &'a str,
    remedy: &'a Remedy,
    since: Option<String>,
    may_be_older: bool,
}

pub(super) fn serialize<S: Serializer>(
    problems: &TaskProblems,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.entries.iter().map(|problem| ProblemView {
        kind: problem.kind.as_str(),
        cause: &problem.cause,
        object: &problem.object,
        names: &problem.names,
        message: &problem.message,
        remedy: &problem.remedy,
        since: problem.since_ms.and_then(time),
        may_be_older: problem.may_be_older,
    }))
}

/// Names the kind of the first problem and counts the others, such as `behind, and 2 more`.
pub(super) fn summary(problems: &TaskProblems) -> Option<String> {
    let label = problems.entries.first()?.kind.label();
    Some(match problems.others() {
        0 => label.to_owned(),
        others => format!("{label}, and {others} more"),
    })
}

/// Gives the first problem in one line, and counts the others.
pub(crate) fn headline(problems: &TaskProblems) -> Option<String> {
    let first = problems.entries.first()?;
    let whole = escape_line(&format!("{}: {first}", first.kind.label())).into_owned();

    let mut line: String = whole.chars().take(HEADLINE_CHARS).collect();
    if line.len() < whole.len() {
        line.push_str("...");
    }
    if let others @ 1.. = problems.others() {
        line.push_str(&format!(" (and {others} more)"));
    }
    Some(line)
}

/// Returns a paragraph for each problem.
pub(super) fn paragraphs(problems: &[Problem], task: &str, wide: bool) -> Vec<String> {
    let now = wall_now();
    let render = |limit| -> Vec<_> {
        problems.iter().take(limit).map(|problem| paragraph(problem, limit, now)).collect()
    };
    let all = render(usize::MAX);
    let mut shown = render(SHOWN_MAX);
    if wide || shown == all {
        return all;
    }

    shown.push(format!("this list is shortened; see `tidewire task get {task} -o wide`"));
    shown
}

fn paragraph(problem: &Problem, limit: usize, now: WallTime) -> String {
    let age = age(problem, now).map_or_else(String::new, |age| format!(" ({age})"));
    let mut lines =
        vec![format!("{}{age}: {}", problem.kind.label(), escape_line(&problem.object))];

    if problem.object_omits_names() {
        let (shown, omitted) = problem.names.split_at(limit.min(problem.names.len()));
        let more =
            if omitted.is_empty() { String::new() } else { format!(" and {} more", omitted.len()) };
        lines.push(format!("       {}{more}", escape_line(&shown.join(", "))));
    }
    lines.push(why_and_do(&problem.message, &problem.remedy.abridged(limit)));
    lines.join("\n")
}
