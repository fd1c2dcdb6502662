//! Repository-specific lint rules that no other tool checks.

mod statements;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::process;

/// Maximum lines of code per file, excluding tests.
const MAX_CODE_LINES: usize = 500;
/// The width at which rustfmt wraps code. It does not wrap comments.
const MAX_COLUMNS: usize = 100;
/// Manifests of the I/O-free crates, which must not depend on the crates in `NOT_IN_CORES`.
const CORES: [&str; 5] = [
    "coordinator/core/Cargo.toml",
    "node/cdc/Cargo.toml",
    "node/copy/Cargo.toml",
    "node/delivery/Cargo.toml",
    "node/readback/Cargo.toml",
];
const NOT_IN_CORES: [&str; 5] = ["tokio", "actix", "tonic", "openraft", "rdkafka"];
/// The top-level folders of the product, each with the others whose crates it may depend on.
const CRATE_LAYERS: [(&str, &[&str]); 6] = [
    ("shared", &[]),
    ("proto", &["shared"]),
    ("client", &["shared", "proto"]),
    ("console", &["shared", "proto", "client"]),
    ("coordinator", &["shared", "proto"]),
    ("node", &["shared", "proto"]),
];
/// Folders, and all their modules in layers. No module imports a later layer. Tests are exempt.
const LAYERS: &[(&str, &[&str])] = &[
    ("coordinator/core/src", &["state", "apply", "leader"]),
    (
        "node/cdc/src",
        &[
            "values",
            "tables",
            "replication",
            "decode snapshot encode consumer stream catalog recovery",
            "snapshot/backfill compare plan topic_settings precheck",
        ],
    ),
];
/// Other limits: a folder or file, and the modules of its crate that it must not import.
/// A folder includes the file of the same name. Tests are exempt.
const FORBIDDEN_IMPORTS: &[(&str, &[&str])] = &[
    ("coordinator/src/auth", &["api"]),
    ("node/src/cdc", &["copy", "work_order"]),
    ("node/src/copy", &["cdc", "work_order"]),
];
/// Words that are banned from comments, one per line.
const BANNED: &str = include_str!("../banned-words.txt");

/// The text of each Rust file that is not a test, by path.
type Sources<'a> = BTreeMap<&'a str, String>;

/// Returns one line per rule violation.
pub(crate) fn findings(root: &Path) -> Result<Vec<String>> {
    let listed = process::run(Command::new("git").current_dir(root).args([
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
    ]))?;

    let workspace = fs::read_to_string(root.join("Cargo.toml"))?;
    let mut findings = Vec::new();
    let mut sources = Sources::new();
    let mut decisions = BTreeMap::<&str, &str>::new();
    for path in listed.lines() {
        // A file that was deleted but not yet committed is still listed.
        let Ok(text) = fs::read_to_string(root.join(path)) else { continue };
        if CORES.contains(&path) {
            check_core_manifest(path, &text, &mut findings);
        }
        if path.ends_with("/Cargo.toml") {
            check_crate_layer(path, &text, &workspace, &mut findings);
        }
        let number = path.strip_prefix("docs/adr/").and_then(|name| name.split('-').next());
        if let Some(number) = number.filter(|number| number.parse::<u32>().is_ok())
            && let Some(other) = decisions.insert(number, path)
        {
            findings.push(format!("{path}: ADR number is already used by {other}"));
        }
        if path.ends_with(".rs") {
            check_source(path, &text, &mut findings);
            findings.extend(statements::findings(path, &text));
            if !is_test_file(path) {
                check_kafka_commands(path, &text, &mut findings);
                sources.insert(path, text);
            }
        }
    }

    for (folder, layers) in LAYERS {
        findings.extend(layer_findings(&sources, folder, layers)?);
    }
    for (scope, modules) in FORBIDDEN_IMPORTS {
        findings.extend(import_findings(&sources, scope, modules)?);
    }
    Ok(findings)
}

fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.split('/').any(|folder| folder == "tests")
}

/// Whether a file belongs to the module at `scope`, a path without `.rs`.
fn is_in_scope(path: &str, scope: &str) -> bool {
    path.strip_prefix(scope).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
}

/// Reports the files of `folder` whose module is in none of `layers`, or imports a later layer.
fn layer_findings(sources: &Sources<'_>, folder: &str, layers: &[&str]) -> Result<Vec<String>> {
    let scopes_of = |layers: &[&str]| -> Vec<String> {
        let names = layers.iter().flat_map(|layer| layer.split_whitespace());
        names.map(|name| format!("{folder}/{name}")).collect()
    };
    let mut findings = Vec::new();
    for index in 0..layers.len() {
        let later = scopes_of(&layers[index + 1..]);
        let modules: Vec<_> = later.iter().map(|scope| module_of(scope).join("::")).collect();
        let modules: Vec<_> = modules.iter().map(String::as_str).collect();
        // A module can contain one that belongs to a later layer.
        let mut earlier = sources.clone();
        earlier.retain(|path, _| !later.iter().any(|scope| is_in_scope(path, scope)));
        for scope in scopes_of(&layers[index..=index]) {
            findings.extend(import_findings(&earlier, &scope, &modules)?);
        }
    }
    let scopes = scopes_of(layers);
    for path in sources.keys().filter(|path| is_in_scope(path, folder)) {
        let is_parent = module_of(path) == module_of(folder);
        if !is_parent && !scopes.iter().any(|scope| is_in_scope(path, scope)) {
            findings.push(format!("{path}: its module is missing from `LAYERS` in tidy.rs"));
        }
    }
    Ok(findings)
}

/// Reports the files in `scope` that refer to one of `modules`, directly or through a re-export in
/// a module that encloses the scope.
fn import_findings(sources: &Sources<'_>, scope: &str, modules: &[&str]) -> Result<Vec<String>> {
    ensure!(sources.keys().any(|it| is_in_scope(it, scope)), "import rule for missing {scope}");
    let (package, _) = scope.split_once("/src/").context("import rule outside src")?;
    let own = module_of(scope);
    let mut forbidden: BTreeSet<_> = modules.iter().map(ToString::to_string).collect();
    for (path, text) in sources.iter().filter(|it| is_in_scope(it.0, &format!("{package}/src"))) {
        let parent = module_of(path);
        if own.starts_with(&parent) && own != parent {
            forbidden.extend(re_exports(path, text, modules));
        }
    }
    let mut findings = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| is_in_scope(path, scope)) {
        let imports: Vec<_> = paths_in(text).iter().map(|item| resolve(path, item)).collect();
        for name in &forbidden {
            if imports.iter().any(|item| is_within(item, name)) {
                findings.push(format!("{path}: must not import `{name}`"));
            }
        }
    }
    Ok(findings)
}

fn is_within(item: &str, module: &str) -> bool {
    item.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Returns the paths under which a file's module offers items of `modules`.
fn re_exports(file: &str, text: &str, modules: &[&str]) -> Vec<String> {
    let mut paths = Vec::new();
    for item in paths_in(text) {
        let item = resolve(file, &item);
        if modules.iter().any(|module| is_within(&item, module))
            && let Some(name) = item.rsplit("::").next().filter(|name| !name.is_empty())
        {
            paths.push(resolve(file, name));
        }
    }
    paths
}

/// Returns the text before a file's unit tests.
fn without_unit_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// Returns the Rust paths in a file, with `a::{b, c}` expanded. Skips comments, unit tests and
/// declarations of modules.
fn paths_in(text: &str) -> BTreeSet<String> {
    let lines = without_unit_tests(text).lines().filter_map(|line| line.split("//").next());
    let lines = lines.filter(|line| !line.starts_with("pub mod "));
    let (mut paths, mut prefixes, mut path) = (BTreeSet::new(), Vec::new(), String::new());
    for letter in lines.flat_map(|line| line.chars().chain(['\n'])) {
        if letter.is_alphanumeric() || matches!(letter, '_' | ':') {
            path.push(letter);
        } else if letter == '{' && path.ends_with("::") {
            prefixes.push(path.clone());
        } else {
            if letter == '}' {
                prefixes.pop();
            }
            paths.insert(path);
            path = prefixes.last().cloned().unwrap_or_default();
        }
    }
    paths
}

/// Returns the module of a file or folder, as segments from the root of its crate.
fn module_of(path: &str) -> Vec<&str> {
    let (_, module) = path.trim_end_matches(".rs").split_once("/src/").unwrap_or_default();
    module.split('/').filter(|segment| !matches!(*segment, "" | "lib")).collect()
}

/// Makes a path in `file` relative to the root of its crate.
fn resolve(file: &str, path: &str) -> String {
    let mut segments = module_of(file);
    for segment in path.split("::") {
        match segment {
            "crate" => segments.clear(),
            "super" => drop(segments.pop()),
            "self" => {}
            name => segments.push(name),
        }
    }
    segments.join("::")
}

/// Requires the brokers in every command of a Kafka tool, so that users can run it as printed.
fn check_kafka_commands(path: &str, text: &str, findings: &mut Vec<String>) {
    let lines = without_unit_tests(text).lines();
    let code: Vec<_> = lines.map(|line| line.strip_suffix(comment(line)).unwrap_or(line)).collect();
    let code = code.join("\n");
    for (start, _) in code.match_indices("kafka-") {
        let (before, command) = code.split_at(start);
        let rest = command.trim_start_matches(|it: char| it.is_ascii_lowercase() || it == '-');
        let Some(arguments) = rest.strip_prefix(".sh") else { continue };
        let arguments = arguments.replace("\\n", " ");
        if !arguments.trim_start_matches([' ', '\\', '\n']).starts_with("--bootstrap-server") {
            let line = before.matches('\n').count() + 1;
            findings.push(format!("{path}:{line}: a Kafka tool needs `--bootstrap-server` first"));
        }
    }
}

fn check_source(path: &str, text: &str, findings: &mut Vec<String>) {
    // A `tests` module needs no doc comment, because its parent module describes the subject.
    if !text.starts_with("//!") && !path.ends_with("/tests.rs") {
        findings.push(format!("{path}: must start with a `//!` comment that describes the file"));
    }
    let code = text
        .lines()
        .map(str::trim)
        .take_while(|line| *line != "#[cfg(test)]")
        .filter(|line| !line.is_empty() && !line.starts_with("//"))
        .count();
    if code > MAX_CODE_LINES && !is_test_file(path) {
        findings.push(format!("{path}: {code} lines of code exceed the limit of {MAX_CODE_LINES}"));
    }
    for (number, line) in text.lines().enumerate() {
        let is_table_or_diagram = line.contains(['|', '─']);
        if line.trim_start().starts_with("//")
            && line.chars().count() > MAX_COLUMNS
            && !is_table_or_diagram
        {
            findings
                .push(format!("{path}:{}: wrap the comment at {MAX_COLUMNS} columns", number + 1));
        }
        let comment = comment(line).to_lowercase();
        if let Some(word) = BANNED.lines().find(|word| contains_word(&comment, word)) {
            findings
                .push(format!("{path}:{}: comment contains the banned word `{word}`", number + 1));
        }
    }
}

/// Returns the comment on a line. String literals are not parsed, so `//` inside one also matches.
fn comment(line: &str) -> &str {
    match line.trim_start().strip_prefix("//") {
        Some(comment) => comment,
        None => line.split_once(" // ").map_or("", |(_, comment)| comment),
    }
}

/// Returns whether `text` contains `word` as a whole word.
fn contains_word(text: &str, word: &str) -> bool {
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(word) {
        let inside = |letter: Option<char>| letter.is_some_and(char::is_alphanumeric);
        if !inside(before.chars().next_back()) && !inside(after.chars().next()) {
            return true;
        }
        rest = after;
    }
    false
}

fn check_core_manifest(path: &str, text: &str, findings: &mut Vec<String>) {
    for line in text.lines() {
        let name = line.split(['.', ' ', '=']).next().unwrap_or_default();
        if NOT_IN_CORES.iter().any(|banned| name.starts_with(banned)) {
            findings.push(format!("{path}: a core crate must not depend on {name}"));
        }
    }
}

/// Reports the dependencies of a crate on those above it. `workspace` is the workspace's manifest.
fn check_crate_layer(path: &str, text: &str, workspace: &str, findings: &mut Vec<String>) {
    let Some((own, below)) = CRATE_LAYERS.iter().find(|(folder, _)| is_in_scope(path, folder))
    else {
        return;
    };
    let dependencies = text.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    for line in dependencies.take_while(|line| !line.starts_with('[')) {
        let name = line.split(['.', ' ', '=']).next().unwrap_or_default();
        let declaration = format!("{name} = {{ path = \"");
        let location = workspace.lines().find_map(|line| line.strip_prefix(&declaration));
        if let Some(folder) = location.and_then(|location| location.split(['/', '"']).next())
            && folder != *own
            && !below.contains(&folder)
        {
            findings.push(format!("{path}: must not depend on {name}, which is in {folder}/"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crate_may_depend_only_on_those_below_it() {
        let workspace = "tidewire-client = { path = \"client\" }\n\
                         tidewire-import = { path = \"shared/import\" }";
        let manifest = "[dependencies]\ntidewire-client.workspace = true\n\
                        tidewire-import.workspace = true\ntokio.workspace = true";
        for (folder, expected) in [("coordinator", 1), ("console", 0), ("cli", 0), ("shared", 1)] {
            let mut findings = Vec::new();
            check_crate_layer(&format!("{folder}/Cargo.toml"), manifest, workspace, &mut findings);
            assert_eq!(findings.len(), expected, "{folder}: {findings:?}");
        }
    }

    fn findings_for(path: &str, text: &str) -> Vec<String> {
        let mut findings = Vec::new();
        check_source(path, text, &mut findings);
        findings
    }

    #[test]
    fn missing_module_doc_is_reported() {
        assert_eq!(findings_for("a.rs", "//! Why.\nfn a() {}\n"), Vec::<String>::new());
        assert_eq!(findings_for("a.rs", "fn a() {}\n").len(), 1);
    }

    #[test]
    fn line_limit_excludes_tests() {
        let long = format!("//! Why.\n{}", "x;\n".repeat(MAX_CODE_LINES + 1));
        assert_eq!(findings_for("a.rs", &long).len(), 1);
        assert_eq!(findings_for("a/tests/b.rs", &long).len(), 0);
        let tests = format!("//! Why.\n#[cfg(test)]\n{}", "x;\n".repeat(MAX_CODE_LINES + 1));
        assert_eq!(findings_for("a.rs", &tests).len(), 0);
    }

    #[test]
    fn comment_is_wrapped_unless_it_is_a_table() {
        let text = "a".repeat(MAX_COLUMNS - "//! ".len());
        assert_eq!(findings_for("a.rs", &format!("//! {text}\n")).len(), 0);
        assert_eq!(findings_for("a.rs", &format!("//! {text}.\n")).len(), 1);
        assert_eq!(findings_for("a.rs", &format!("//! | {text} |\n")).len(), 0);
    }

    #[test]
    fn banned_words_apply_only_to_comments() {
        let word = BANNED.lines().next().unwrap();
        assert_eq!(findings_for("a.rs", &format!("//! Why.\n// A {word} here\n")).len(), 1);
        assert_eq!(findings_for("a.rs", &format!("//! Why.\nx(); // {word}: y\n")).len(), 1);
        assert_eq!(findings_for("a.rs", &format!("//! Why.\nlet x = \"{word}\";\n")).len(), 0);
        assert_eq!(findings_for("a.rs", &format!("//! Why.\n// mas{word}n\n")).len(), 0);
    }

    #[test]
    fn imports_against_the_direction_are_found_in_any_spelling() {
        let lib = "pub use high::view::{View, show};\npub use low::Data;\n";
        for (path, text, expected) in [
            ("c/src/low/a.rs", "use crate::high::view::View;", "high"),
            ("c/src/low/a.rs", "use crate::{\n    low::{A, B},\n    high,\n};", "high"),
            ("c/src/low/a.rs", "fn a() { crate::high::run(); }", "high"),
            ("c/src/low/a.rs", "use super::super::high::*;", "high"),
            ("c/src/low.rs", "#[cfg(test)]\nmod tests;\nuse super::high;", "high"),
            ("c/src/low/a.rs", "use crate::{Data, View};", "View"),
            ("c/src/low/a.rs", "use super::high;\nuse crate::{higher, low::high};", ""),
            ("c/src/low/a.rs", "/// See [`crate::high`].", ""),
            ("c/src/low/a.rs", "#[cfg(test)]\nmod tests {\n    use crate::high;\n}", ""),
        ] {
            let sources = Sources::from([("c/src/lib.rs", lib.into()), (path, text.into())]);
            let findings = import_findings(&sources, "c/src/low", &["high"]).unwrap();
            let imports: Vec<_> = findings.iter().filter_map(|it| it.split('`').nth(1)).collect();
            assert_eq!(imports.join(" "), expected, "{path}: {text}");
        }
    }

    #[test]
    fn layers_are_listed_and_import_only_earlier_ones() {
        let check = |path: &'static str, text: &str| {
            let mut sources = Sources::from([
                ("c/src/lib.rs", "pub use f::high::Far;".into()),
                ("c/src/f.rs", "pub use high::Near;".into()),
                ("c/src/f/low.rs", String::new()),
                ("c/src/f/high.rs", "use super::low::Data;".into()),
            ]);
            sources.insert(path, text.into());
            layer_findings(&sources, "c/src/f", &["low", "high"]).unwrap()
        };
        assert_eq!(check("c/src/f/low/a.rs", "use super::high;"), Vec::<String>::new());
        for (import, name) in [
            ("crate::f::high::A", "f::high"),
            ("super::high", "f::high"),
            ("super::Near", "f::Near"),
            ("crate::Far", "Far"),
        ] {
            let findings = check("c/src/f/low.rs", &format!("use {import};"));
            assert_eq!(findings, [format!("c/src/f/low.rs: must not import `{name}`")]);
        }
        assert_eq!(check("c/src/f/lower.rs", "").len(), 1, "an unlisted module");
        assert!(layer_findings(&Sources::new(), "c/src/f", &["low"]).is_err(), "a missing module");
    }

    #[test]
    fn module_can_contain_a_later_layer() {
        let sources = Sources::from([
            (
                "c/src/low.rs",
                "pub mod high;
use crate::peer::A;"
                    .into(),
            ),
            ("c/src/low/high.rs", "use crate::top::B;".into()),
            ("c/src/peer.rs", "use crate::low::high::C;".into()),
            ("c/src/top.rs", "use crate::low::high::C;".into()),
        ]);
        let findings = layer_findings(&sources, "c/src", &["low peer", "low/high top"]).unwrap();
        assert_eq!(findings, ["c/src/peer.rs: must not import `low::high`"]);
    }

    #[test]
    fn kafka_commands_start_with_the_brokers() {
        for (text, expected) in [
            ("kafka-topics.sh --bootstrap-server {brokers} --list", 0),
            ("kafka-consumer-groups.sh \\\n    --bootstrap-server b", 0),
            (r"kafka-acls.sh \\\n  --bootstrap-server b", 0),
            ("x(); // kafka-topics.sh\n/// kafka-acls.sh", 0),
            ("#[cfg(test)]\nmod tests {\n kafka-topics.sh", 0),
            ("kafka-topics.sh --list --bootstrap-server b", 1),
            ("see https://a and `kafka-configs.sh` or kafka-acls.sh", 2),
        ] {
            let mut findings = Vec::new();
            check_kafka_commands("a.rs", text, &mut findings);
            assert_eq!(findings.len(), expected, "{text}");
        }
    }

    #[test]
    fn runtime_dependency_in_core_is_reported() {
        let mut findings = Vec::new();
        check_core_manifest(
            "c",
            "[dependencies]\nserde.workspace = true\ntokio-stream = \"1\"\n",
            &mut findings,
        );
        assert_eq!(findings.len(), 1);
    }
}
