//! Repository-specific lint rules that no other tool checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::process;

/// Maximum lines of code per file, excluding tests.
const MAX_CODE_LINES: usize = 500;
/// Manifests of the I/O-free crates, which must not depend on the crates in `NOT_IN_CORES`.
const CORES: [&str; 2] = ["coordinator/core/Cargo.toml", "node/core/Cargo.toml"];
const NOT_IN_CORES: [&str; 5] = ["tokio", "actix", "tonic", "openraft", "rdkafka"];
/// The direction of imports: a folder or file, and the modules of its crate that it must not import.
/// A folder includes the file of the same name. Tests are exempt.
const FORBIDDEN_IMPORTS: &[(&str, &[&str])] = &[
    ("coordinator/core/src/state", &["apply", "leader"]),
    ("coordinator/core/src/apply", &["leader"]),
    ("coordinator/src/auth", &["api"]),
    ("node/core/src/cdc", &["copy"]),
    ("node/core/src/copy", &["cdc"]),
    ("node/src/cdc", &["copy", "work_order"]),
    ("node/src/copy", &["cdc", "work_order"]),
];
/// Words that are banned from comments, one per line.
const BANNED: &str = include_str!("../banned-words.txt");

/// Returns one line per rule violation.
pub(crate) fn findings(root: &Path) -> Result<Vec<String>> {
    let listed = process::run(Command::new("git").current_dir(root).args([
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
    ]))?;
    let mut findings = Vec::new();
    let mut decisions = BTreeMap::<&str, &str>::new();
    for path in listed.lines() {
        // A file that was deleted but not yet committed is still listed.
        let Ok(text) = fs::read_to_string(root.join(path)) else { continue };
        if path.ends_with(".rs") {
            check_source(path, &text, &mut findings);
        }
        if CORES.contains(&path) {
            check_core_manifest(path, &text, &mut findings);
        }
        let number = path.strip_prefix("docs/adr/").and_then(|name| name.split('-').next());
        if let Some(number) = number.filter(|number| number.parse::<u32>().is_ok())
            && let Some(other) = decisions.insert(number, path)
        {
            findings.push(format!("{path}: ADR number is already used by {other}"));
        }
    }
    for (scope, modules) in FORBIDDEN_IMPORTS {
        let is_in_scope = |path: &&str| {
            let rest = path.strip_prefix(scope);
            rest.is_some_and(|rest| matches!(rest, "" | ".rs") || rest.starts_with('/'))
        };
        ensure!(listed.lines().any(|path| is_in_scope(&path)), "import rule for missing {scope}");
        let (package, _) = scope.split_once("/src/").context("import rule outside src")?;
        let lib = fs::read_to_string(root.join(package).join("src/lib.rs")).unwrap_or_default();
        for path in listed.lines().filter(is_in_scope).filter(|path| !is_test_file(path)) {
            let Ok(text) = fs::read_to_string(root.join(path)) else { continue };
            let imports = forbidden_imports(path, &text, modules, &lib);
            findings.extend(imports.iter().map(|name| format!("{path}: must not import `{name}`")));
        }
    }
    Ok(findings)
}

fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.split('/').any(|folder| folder == "tests")
}

/// Returns those of `modules` that a file refers to, and the items of theirs that it reaches
/// through a re-export in `lib`, the text of the crate root.
fn forbidden_imports(path: &str, text: &str, modules: &[&str], lib: &str) -> BTreeSet<String> {
    let is_within = |item: &str, module: &str| {
        item.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    let lib_paths = paths_in(lib);
    let re_exports = lib_paths
        .iter()
        .map(|item| item.trim_start_matches("crate::").trim_start_matches("self::"))
        .filter(|item| modules.iter().any(|module| is_within(item, module)))
        .filter_map(|item| item.rsplit("::").next().filter(|name| !name.is_empty()));
    let imports: Vec<_> = paths_in(text).iter().filter_map(|it| resolve(path, it)).collect();
    let forbidden = modules.iter().copied().chain(re_exports);
    let imported = forbidden.filter(|name| imports.iter().any(|item| is_within(item, name)));
    imported.map(str::to_owned).collect()
}

/// Returns the Rust paths in a file, with `a::{b, c}` expanded. Skips comments and unit tests.
fn paths_in(text: &str) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().filter_map(|line| line.split("//").next());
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

/// Makes a path that starts with `crate` or `super` relative to the root of the file's crate.
fn resolve(file: &str, path: &str) -> Option<String> {
    if let Some(path) = path.strip_prefix("crate::") {
        return Some(path.to_owned());
    }
    let (_, module) = file.strip_suffix(".rs")?.split_once("/src/")?;
    let mut segments: Vec<&str> = module.trim_end_matches("/mod").split('/').collect();
    let depth = path.split("::").take_while(|segment| *segment == "super").count();
    segments.truncate(segments.len().checked_sub(depth)?);
    segments.extend(path.split("::").skip(depth));
    (depth > 0).then(|| segments.join("::"))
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

#[cfg(test)]
mod tests {
    use super::*;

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
            ("c/src/low/mod.rs", "use super::high;", "high"),
            ("c/src/low.rs", "#[cfg(test)]\nmod tests;\nuse super::high;", "high"),
            ("c/src/low/a.rs", "use crate::{Data, View};", "View"),
            ("c/src/low/a.rs", "use super::high;\nuse crate::{higher, low::high};", ""),
            ("c/src/low/a.rs", "/// See [`crate::high`].", ""),
            ("c/src/low/a.rs", "#[cfg(test)]\nmod tests {\n    use crate::high;\n}", ""),
        ] {
            let imports = Vec::from_iter(forbidden_imports(path, text, &["high"], lib));
            assert_eq!(imports.join(" "), expected, "{path}: {text}");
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
