//! Detects that PostgreSQL could choose a task as a synchronous standby.
//!
//! The wildcard in `synchronous_standby_names` matches every WAL sender, including logical ones.

use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_shared::{Problem, ProblemKind, Remedy};

/// Returns the problem of a running task if this value of `synchronous_standby_names` matches the
/// task.
#[must_use]
pub fn synchronous_standby_problem(setting: &str) -> Option<Problem> {
    check(setting).into_problem(ProblemKind::Warning, "source")
}

pub(super) fn check(setting: &str) -> PrecheckFinding {
    let found = format!("synchronous_standby_names = '{setting}'");
    if !has_wildcard(setting) {
        return PrecheckFinding::pass(found);
    }
    PrecheckFinding::fail(
        found,
        "the task can become a synchronous standby; commits are then acknowledged without a \
         replica, and hang while Kafka is unavailable",
        Remedy::from(
            "replace * in synchronous_standby_names with the application_name of each standby",
        )
        .then(Remedy::run("reload the configuration", super::RELOAD)),
    )
    .overridable()
}

/// Whether one of the standby names is `*`, which the server also accepts in double quotes.
fn has_wildcard(setting: &str) -> bool {
    split_words(setting).iter().any(|word| matches!(word.as_str(), "*" | "\"*\""))
}

/// Splits the setting at whitespace, commas and parentheses, except within double quotes. A quoted
/// word keeps its quotes.
fn split_words(setting: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    for character in setting.chars() {
        if character == '"' {
            is_quoted = !is_quoted;
        }
        if !is_quoted && (character.is_whitespace() || "(),".contains(character)) {
            words.push(std::mem::take(&mut word));
        } else {
            word.push(character);
        }
    }
    words.push(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_is_found_in_every_syntax() {
        for setting in ["*", "s1,*", "ANY 1 (*)", "FIRST 2(s1, \"*\")", "2 (*)"] {
            assert!(has_wildcard(setting), "{setting}");
        }
        for setting in ["", "s1, s2", "ANY 1 (\"s*\")", "\"a, * ,b\""] {
            assert!(!has_wildcard(setting), "{setting}");
        }
    }
}
