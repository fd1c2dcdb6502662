//! Merges the problems that differ only in their table or topic, and words them for all of those.

use std::collections::BTreeMap;

use super::{Problem, ProblemKind};
use crate::Remedy;
use crate::errors::plural::{MAX_LISTED, join_truncated};

/// The words that say to which cluster a topic belongs.
const SIDES: [&str; 2] = ["source ", "target "];

/// What the problem of one table or topic says, without its name and its commands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Wording {
    kind: ProblemKind,
    cause: String,
    /// The object's text before and after the name.
    object: (String, String),
    message: String,
    remedy: String,
}

impl Wording {
    fn of(problem: &Problem, noun: &str) -> Self {
        let name = name_of(problem);
        let object = problem.object.as_str();
        Self {
            kind: problem.kind,
            cause: problem.cause.clone(),
            object: match split_at_name(object, name).as_slice() {
                [before, after] => ((*before).to_owned(), (*after).to_owned()),
                _ => (format!("{object}, for "), String::new()),
            },
            message: without_name(&problem.message, name, noun),
            remedy: unnamed_remedy(problem, noun).prose().text().to_owned(),
        }
    }
}

/// Replaces the problems that differ only in their table or topic with one problem for all of them.
/// Each of `problems` has one name. `noun` is `table` or `topic`.
pub(super) fn merge_equal(mut problems: Vec<Problem>, noun: &str) -> Vec<Problem> {
    problems.sort_by(|a, b| a.names.cmp(&b.names));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for problem in problems {
        groups.entry(Wording::of(&problem, noun)).or_default().push(problem);
    }
    groups.into_iter().filter_map(|(wording, group)| merge_group(wording, group, noun)).collect()
}

/// Combines problems that have the same `wording`, and are sorted by name. Repeated reports about
/// one table or topic count once.
fn merge_group(wording: Wording, mut group: Vec<Problem>, noun: &str) -> Option<Problem> {
    group.dedup_by(|a, b| a.names == b.names);
    if group.len() == 1 {
        return group.pop();
    }

    let names: Vec<_> = group.iter().flat_map(|problem| problem.names.clone()).collect();
    let (before, after) = wording.object;
    let (start, noun_phrase) = split_off_noun(&before, noun).unwrap_or((before.as_str(), noun));
    let start = start.strip_suffix("the ").unwrap_or(start);
    let object = format!("{start}{}{after}", each_of(&names, noun_phrase));

    let remedies: Vec<_> = group.iter().map(|problem| unnamed_remedy(problem, noun)).collect();
    let remedy = Remedy::merge(&remedies);
    Some(Problem { object, names, message: wording.message, remedy, ..group.pop()? })
}

/// Describes several tables or topics as the subject of a message in the singular.
pub(super) fn each_of(names: &[String], noun: &str) -> String {
    format!("each of {} {noun}s ({})", names.len(), join_truncated(names, MAX_LISTED, ", "))
}

fn name_of(problem: &Problem) -> &str {
    problem.names.first().map_or("", String::as_str)
}

fn unnamed_remedy(problem: &Problem, noun: &str) -> Remedy {
    problem.remedy.reworded(|text| without_name(text, name_of(problem), noun))
}

/// Rewords `text` so that it says "the table" or "the topic" in place of `name`.
fn without_name(text: &str, name: &str, noun: &str) -> String {
    let mut parts = split_at_name(text, name);
    let last = parts.pop().unwrap_or_default();

    let mut reworded = String::new();
    for part in parts {
        reworded.extend(match split_off_noun(part, noun) {
            Some((start, noun_phrase)) if has_article(start) => [start, "", noun_phrase],
            Some((start, noun_phrase)) => [start, "the ", noun_phrase],
            None => [part, "the ", noun],
        });
    }
    reworded + last
}

/// Whether the text before a noun has that noun's article. An adjective may follow the article, as
/// in "the compacted topic".
fn has_article(text: &str) -> bool {
    text.split_whitespace().rev().take(2).any(|word| ["the", "its"].contains(&word))
}

/// Splits `text` wherever `name` is a word of the prose. The name stays in code and in longer words
/// such as `orders/0`, so a text that needs it is not merged with any other.
fn split_at_name<'t>(text: &'t str, name: &str) -> Vec<&'t str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (at, _) in text.match_indices(name) {
        let (before, _) = text.split_at(at);
        let (_, after) = text.split_at(at + name.len());
        let is_word = before.chars().next_back().is_none_or(|previous| previous == ' ')
            && (after.starts_with(". ") || after.chars().next().is_none_or(ends_word));
        if is_word && before.matches('`').count().is_multiple_of(2) {
            parts.extend(text.get(start..at));
            start = at + name.len();
        }
    }
    parts.extend(text.get(start..));
    parts
}

fn ends_word(next: char) -> bool {
    " ,;:".contains(next)
}

/// Splits the text before a name into its start and its last words, such as `source topic` or
/// `hypertable`, if it ends with `noun`.
fn split_off_noun<'t>(text: &'t str, noun: &str) -> Option<(&'t str, &'t str)> {
    let text = text.strip_suffix(' ')?;
    let start = text.strip_suffix(noun)?.trim_end_matches(char::is_alphanumeric);
    let start = SIDES.iter().find_map(|side| start.strip_suffix(*side)).unwrap_or(start);
    Some(text.split_at(start.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::problem::{of_tables, topic_problems};
    use crate::{Fault, FaultKind, TopicProblem};

    const TOPICS: [&str; 5] = ["carts", "clicks", "orders", "refunds", "users"];

    /// Prints the problems of the first `count` topics. `NAME` stands for each topic's name.
    fn printed(count: usize, object: &str, message: &str) -> Vec<String> {
        let reported = TOPICS.map(|topic| {
            let [object, message] = [object, message].map(|text| text.replace("NAME", topic));
            let fault = Fault::new(FaultKind::TargetState, object, message);
            TopicProblem { topic: topic.to_owned(), partition: None, blocked: false, fault }
        });
        topic_problems(&reported[..count]).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn problem_names_its_topics_however_many_they_are() {
        let lost = |count| printed(count, "source topic NAME", "was deleted");
        assert_eq!(lost(1), ["source topic carts: was deleted"]);
        assert_eq!(lost(2), ["each of 2 source topics (carts, clicks): was deleted"]);
        assert_eq!(
            lost(5),
            ["each of 5 source topics (carts, clicks, orders, and 2 more): was deleted"]
        );
    }

    #[test]
    fn names_are_listed_separately_only_if_the_object_omits_some() {
        let problem = |count| {
            let faults = TOPICS.into_iter().take(count).map(|name| {
                let fault = Fault::new(FaultKind::SourceState, format!("table {name}"), "is gone");
                (name.to_owned(), fault)
            });
            of_tables(ProblemKind::LeftOut, faults).remove(0)
        };
        let omits = [1, 2, 3, 4].map(|count| problem(count).object_omits_names());
        assert_eq!(omits, [false, false, false, true]);
    }

    #[test]
    fn merged_object_keeps_the_words_around_the_name() {
        for (object, merged) in [
            ("topic NAME", "each of 2 topics (carts, clicks)"),
            ("copy of topic NAME", "copy of each of 2 topics (carts, clicks)"),
            (
                "target topic NAME, partition 0",
                "each of 2 target topics (carts, clicks), partition 0",
            ),
            ("brokers east:9092", "each of 2 topics (carts, clicks): brokers east:9092"),
        ] {
            assert_eq!(printed(2, object, "failed"), [format!("{merged}: failed")]);
        }
    }

    #[test]
    fn merged_text_has_a_noun_in_place_of_the_name() {
        for (text, merged) in [
            ("NAME has shorter retention", "the topic has shorter retention"),
            ("has 9 bytes, but topic NAME has less", "has 9 bytes, but the topic has less"),
            ("rewind its source topic NAME. Then wait", "rewind its source topic. Then wait"),
            ("which the compacted topic NAME requires", "which the compacted topic requires"),
            ("change the setting of NAME", "change the setting of the topic"),
            ("to keep the others, exclude NAME", "to keep the others, exclude the topic"),
        ] {
            assert_eq!(without_name(&text.replace("NAME", "orders"), "orders", "topic"), merged);
        }
    }

    #[test]
    fn text_that_needs_its_name_is_not_merged() {
        for message in ["lacks NAME/0", "was copied to dr.NAME", "needs `--topic NAME --yes`"] {
            let own = |topic| format!("topic {topic}: {}", message.replace("NAME", topic));
            assert_eq!(printed(2, "topic NAME", message), [own("carts"), own("clicks")]);
        }
    }

    #[test]
    fn merged_remedy_has_the_command_of_each_table() {
        let faults = ["public.a", "public.b"].map(|table| {
            let remedy = Remedy::run(format!("publish table {table}"), format!("ADD {table};"));
            let fault = Fault::new(FaultKind::SourceState, format!("table {table}"), "is missing");
            (table.to_owned(), fault.remedy(remedy))
        });
        let problems = of_tables(ProblemKind::LeftOut, faults.into_iter());
        assert_eq!(problems.len(), 1);
        assert_eq!(problems[0].to_string(), "each of 2 tables (public.a, public.b): is missing");
        assert_eq!(
            problems[0].remedy.to_string(),
            "publish the table: `ADD public.a;`, `ADD public.b;`"
        );
    }
}
