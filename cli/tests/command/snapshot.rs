//! Tests `task snapshot`, and waits that include snapshots.

use std::process::Output;

use crate::coordinator::Coordinator;
use crate::{code, stderr, tidewire};

/// Runs a command against a new mock. Returns its output and how often it polled the task.
fn run(line: &str) -> (Output, usize) {
    let mock = Coordinator::default();
    let line = format!("{line} --endpoint http://{}", mock.clone().serve());
    let output = tidewire(&line.split(' ').collect::<Vec<_>>());
    (output, mock.polls())
}

#[test]
fn waits_end_after_the_snapshot_and_print_progress_and_errors_once() {
    // Only the second command waits for the locked table too.
    for (line, expected_polls) in
        [("task snapshot loading --table a --wait", 4), ("task wait loading --for caught-up", 5)]
    {
        let (output, polls) = run(line);
        let text = stderr(&output);
        assert_eq!((code(&output), polls), (0, expected_polls), "{line}: {text}");
        let expected = "warning: table public.b is waiting: is locked by process 7; fix: end it\n\
                        snapshot of public.a: 40 rows, 40%; 0 of 1 tables done\n";
        assert!(text.ends_with(expected) && text.matches("warning").count() == 1, "{text}");
    }
}

#[test]
fn json_wait_writes_only_json_to_stderr() {
    let (output, _) = run("task snapshot loading --wait -o json");
    let warning: serde_json::Value = serde_json::from_str(&stderr(&output)).expect("one object");
    assert!(warning["warning"].is_string());
}

#[test]
fn snapshot_returns_at_once_without_wait_and_stops_waiting_for_a_failed_task() {
    let (output, polls) = run("task snapshot loading --cancel");
    assert_eq!((code(&output), polls), (0, 0));
    assert_eq!(stderr(&output), "task loading: cancelling the snapshot of all tables\n");
    assert_eq!(code(&run("task snapshot broken --wait").0), 1);
    assert_eq!(code(&run("task snapshot resting --wait").0), 4);
}
