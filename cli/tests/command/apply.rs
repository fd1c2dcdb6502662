//! Tests `tidewire apply`, `tidewire schema`, and the documents in examples/ and docs/.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;

use crate::coordinator::Coordinator;
use crate::{DOCUMENT, code, document, stderr, stdout, tidewire};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs `apply` against a new mock. Returns the output and the RPCs that change something.
fn apply(paths: &[&Path], flags: &[&str]) -> (Output, Vec<String>) {
    let mock = Coordinator::default();
    let endpoint = mock.clone().serve().to_string();
    let mut arguments = vec!["apply", "-o", "json", "--endpoint", &endpoint];
    arguments.extend(paths.iter().flat_map(|path| ["-f", path.to_str().expect("UTF-8")]));
    let output = tidewire(&[&arguments, flags].concat());
    let mut calls = mock.calls();
    calls.retain(|rpc| !rpc.starts_with("Get") && !rpc.starts_with("List"));
    (output, calls)
}

fn column(rows: &Value, key: &str) -> Vec<String> {
    let rows = rows.as_array().expect("an array").iter();
    rows.map(|row| row[key].as_str().unwrap_or("-").to_owned()).collect()
}

fn report(output: &Output, key: &str) -> Vec<String> {
    column(&serde_json::from_str(&stdout(output)).expect("JSON"), key)
}

fn problems(output: &Output, key: &str) -> Vec<String> {
    let line: Value = stderr(output).lines().last().expect("an error").parse().expect("JSON");
    assert_eq!(line["error"][key], line["error"]["problems"][0][key]);
    column(&line["error"]["problems"], key)
}

fn tasks(names: &[&str]) -> tempfile::NamedTempFile {
    let task = |name| DOCUMENT.replace("name: orders", &format!("name: {name}")) + "---";
    document(&names.iter().map(task).collect::<String>())
}

#[test]
fn applies_dependencies_before_tasks() {
    let shop = Path::new(ROOT).join("examples/shop");
    let (output, calls) = apply(&[&shop.join("task.yaml"), &shop], &[]);
    assert_eq!(code(&output), 0, "{output:?}");
    assert_eq!(calls, ["ApplyConnection", "ApplyConnection", "ApplyChannel", "ApplyTask"]);
    assert_eq!(report(&output, "name"), ["shop-db", "events", "ops", "shop"]);
    assert_eq!(report(&output, "outcome"), ["created"; 4]);
}

#[test]
fn reports_the_problems_of_all_files_and_applies_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let invalid = format!("{DOCUMENT}delivery: twice\npartition: randomly\n");
    for (name, text) in [
        ("a.yaml", DOCUMENT),
        ("b.YML", DOCUMENT),
        ("c.yaml", &invalid),
        (".d.yaml", "["),
        ("e.md", "["),
    ] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let empty = directory.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let (output, calls) = apply(&[&empty, directory.path(), &empty.join("missing")], &[]);
    assert_eq!((code(&output), calls.len()), (2, 0));
    assert_eq!(
        problems(&output, "object").join(", ").replace(directory.path().to_str().unwrap(), ""),
        "/empty, /b.YML:2, /c.yaml:9:11: delivery, /c.yaml:10:12: partition, /empty/missing"
    );
    let output = tidewire(&["task", "explain", "-f", document(&invalid).path().to_str().unwrap()]);
    assert_eq!((code(&output), stderr(&output).matches("error: ").count()), (2, 2));
}

#[test]
fn missing_references_are_found_before_any_change() {
    let shop = Path::new(ROOT).join("examples/shop/task.yaml");
    let secret = |name| document(&DOCUMENT.replace("value: hunter2", &format!("secret: {name}")));
    let (output, calls) = apply(&[secret("absent").path(), &shop], &[]);
    assert_eq!((code(&output), calls.len()), (3, 0));
    let mut messages = problems(&output, "message");
    messages.sort();
    let missing = ["channel ops", "connection events", "connection shop-db", "secret absent"];
    assert_eq!(messages, missing.map(|object| format!("{object} does not exist")));
    assert_eq!(apply(&[secret("stored").path()], &[]).1, ["ApplyTask"]);
}

#[test]
fn partial_failure_reports_every_document_and_starts_nothing() {
    let (output, calls) =
        apply(&[tasks(&["new", "resting", "locked", "last"]).path()], &["--start"]);
    assert_eq!(code(&output), 4);
    assert_eq!(calls, ["ApplyTask"; 3]);
    assert_eq!(report(&output, "outcome"), ["created", "unchanged", "failed", "skipped"]);
}

#[test]
fn tasks_start_after_all_are_applied() {
    let (output, calls) = apply(&[tasks(&["slow", "orders"]).path()], &["--start"]);
    assert_eq!(code(&output), 5, "the precheck of orders fails");
    assert_eq!(calls, ["ApplyTask", "ApplyTask", "StartTask", "StartTask"]);
    let (output, _) = apply(&[tasks(&["slow"]).path()], &["--start", "--wait"]);
    assert_eq!(report(&output, "phase"), ["Synchronizing"]);
}

#[test]
fn waivers_need_a_single_task() {
    let run = |names| code(&apply(&[tasks(names).path()], &["--override", "topic_policy"]).0);
    assert_eq!((run(&["a"]), run(&["a", "b"])), (0, 2));
}

#[test]
fn oversized_files_and_stdin_are_refused() {
    let file = document("");
    file.as_file().set_len(1 << 30).unwrap();
    let endpoint = crate::coordinator::serve().to_string();
    for command in ["apply -f", "task explain -f", "secret set a --file", "node --config"] {
        for path in [file.path(), Path::new("-")] {
            let mut tidewire = crate::command();
            tidewire.args(command.split(' ')).arg(path).args(["--endpoint", &endpoint]);
            let output = tidewire.stdin(file.reopen().unwrap()).output().unwrap();
            assert!(
                code(&output) == 2 && stderr(&output).contains("larger than 1MiB"),
                "{output:?}"
            );
        }
    }
}

#[test]
fn schema_describes_all_kinds_or_one() {
    let schema = |arguments: &[&str]| stdout(&tidewire(arguments)).parse::<Value>().ok();
    assert_eq!(schema(&["schema"]), Some(tidewire_document::schema()));
    assert_eq!(schema(&["schema", "mail_channel"]), tidewire_document::schema_of("mail_channel"));
    assert_eq!(code(&tidewire(&["schema", "mail"])), 2);
}

fn files_under(path: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = path.read_dir() else { return vec![path] };
    entries.flat_map(|entry| files_under(entry.expect("an entry").path())).collect()
}

#[test]
fn examples_pass_a_dry_run_without_warnings() {
    let mut files = files_under(Path::new(ROOT).join("examples"));
    files.retain(|file| file.extension().is_some_and(|it| it == "yaml"));
    let (output, calls) =
        apply(&files.iter().map(PathBuf::as_path).collect::<Vec<_>>(), &["--dry-run", "--start"]);
    assert_eq!((code(&output), &*stderr(&output), calls.len()), (0, "", 0));
    assert!(report(&output, "outcome").iter().all(|outcome| outcome == "valid"));
}

#[test]
fn complete_documents_in_the_manual_are_valid() {
    let mut checked = 0;
    for page in
        ["docs", "README.md"].into_iter().flat_map(|it| files_under(Path::new(ROOT).join(it)))
    {
        let text = String::from_utf8_lossy(&fs::read(&page).unwrap()).into_owned();
        let blocks = text.split("```yaml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
        for block in blocks.filter(|block| block.contains("apiVersion:")) {
            assert_eq!(tidewire_document::parse_all(block).err(), None, "{}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 0);
}
