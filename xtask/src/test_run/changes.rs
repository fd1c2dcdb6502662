//! Decides which tests a change can affect.
//!
//! Crate tests follow cargo's dependency graph. Every cluster test runs the whole binary, so those
//! are chosen by subject, from a table. A file that no rule covers selects everything.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;
use tidewire_testbed::process;

use super::CLUSTER_TESTS;
use crate::cargo;

const ENCODERS: &str = "node/cdc/src/encode/";
/// This crate's tests depend on the crate of the encoders, but do not use them, and take minutes.
const KAFKA_CLIENT: &str = "node/kafka";

const EVERY_GROUP: &[&str] = &[""];
const RECORDS: &[&str] = &[
    "cdc::records",
    "cdc::tables::verify",
    "cdc::tables::repair",
    "console::records",
    "control::task_tail",
    "migration::debezium",
    "migration::jdbc_sink",
];
const CDC: &[&str] = &[
    "cdc",
    "console",
    "control",
    "deployment",
    "explore",
    "migration",
    "one_process",
    "security",
    "sweep",
];
const COPY: &[&str] =
    &["copy", "console", "control", "deployment", "migration", "one_process", "security", "sweep"];
const IMPORT: &[&str] = &["console::import", "migration"];
/// The tests that run the commands of a page, or read a deployment file.
const FILES: &[&str] = &[
    "control::restore",
    "copy::cutover_guide",
    "deployment",
    "migration",
    "security::enrollment",
    "security::revocation",
];

/// The groups of cluster tests for the files that start with a prefix. The first match decides.
const SUBJECTS: &[(&str, &[&str])] = &[
    ("console/", &["console", "deployment", "one_process"]),
    (ENCODERS, RECORDS),
    ("node/registry/", RECORDS),
    ("node/cdc/", CDC),
    ("node/src/cdc", CDC),
    ("node/postgres/", CDC),
    ("node/copy/", COPY),
    ("node/src/copy", COPY),
    ("cli/takeover/", IMPORT),
    ("shared/import/", &["console::import", "control::api_documents", "migration"]),
    ("testbed/browser/", &["console"]),
    ("testbed/samples/", &[]),
    ("cluster-tests/costs.txt", &[]),
    ("bench/", &[]),
    ("xtask/", &[]),
    (".github/", &[]),
    ("docs/", FILES),
    ("docker/", FILES),
    ("examples/admin-client/", &["control::api_clients"]),
    ("examples/", FILES),
    ("README.md", FILES),
    ("CHANGELOG.md", &[]),
    ("CONTRIBUTING.md", &[]),
];
/// The folders of a package that no other package compiles.
const TEST_FOLDERS: [&str; 4] = ["tests/", "benches/", "fixtures/", "fuzz/"];

/// A workspace member, named by its directory.
struct Package {
    name: String,
    dependencies: Vec<String>,
}

/// The tests that a change can affect.
#[derive(Debug, Default)]
pub(super) struct Selection {
    packages: BTreeSet<String>,
    /// Module paths of cluster tests. The empty one is the root.
    groups: BTreeSet<String>,
}

impl Selection {
    /// Selects for the files that differ from where the current branch left `revision`.
    pub(super) fn since(revision: &str) -> Result<Self> {
        let git = |arguments: &[&str]| {
            process::run(Command::new("git").current_dir(cargo::repo_root()).args(arguments))
        };
        let base = git(&["merge-base", "--end-of-options", revision, "HEAD"])
            .with_context(|| format!("--changed: {revision} is no commit in this history"))?;
        let changed = git(&["diff", "-z", "--name-only", "--no-renames", base.trim()])?;
        let untracked = git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
        let files = changed.split_terminator('\0').chain(untracked.split_terminator('\0'));
        Ok(Self::of(files, &workspace()?))
    }

    fn of<'a>(files: impl IntoIterator<Item = &'a str>, workspace: &[Package]) -> Self {
        let mut selection = Self::default();
        for file in files {
            selection.add(file, workspace);
        }
        selection
    }

    fn add(&mut self, file: &str, workspace: &[Package]) {
        let owners = workspace
            .iter()
            .filter_map(|it| Some((&it.name, file.strip_prefix(&it.name)?.strip_prefix('/')?)));
        match owners.max_by_key(|(name, _)| name.len()) {
            Some((name, inner)) if name == CLUSTER_TESTS && inner.starts_with("tests/") => {
                let group = inner.strip_prefix("tests/main/").and_then(|it| it.split_once('/'));
                self.groups.insert(group.map_or("", |(group, _)| group).to_owned());
                return;
            }
            Some((name, inner)) if TEST_FOLDERS.iter().any(|it| inner.starts_with(it)) => {
                self.packages.insert(name.clone());
                return;
            }
            Some((name, _)) => {
                let mut affected = dependents(name, workspace);
                if file.starts_with(ENCODERS) {
                    affected.remove(KAFKA_CLIENT);
                }
                self.packages.extend(affected);
            }
            // Any crate's tests may read a page, an example or a deployment file.
            None => self.packages.extend(workspace.iter().map(|it| it.name.clone())),
        }
        let subject = SUBJECTS.iter().find(|(prefix, _)| file.starts_with(prefix));
        let groups = subject.map_or(EVERY_GROUP, |(_, groups)| groups);
        self.groups.extend(groups.iter().map(|it| (*it).to_owned()));
    }

    pub(super) fn has_package(&self, package: &str) -> bool {
        self.packages.contains(package)
    }

    pub(super) fn has_cluster_test(&self, name: &str) -> bool {
        self.groups.iter().any(|group| group.is_empty() || name.starts_with(&format!("{group}::")))
    }
}

/// Returns `package` and all that depend on it, also indirectly or only in their tests.
fn dependents(package: &str, workspace: &[Package]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![package];
    while let Some(name) = pending.pop() {
        if found.insert(name.to_owned()) {
            let users = workspace.iter().filter(|it| it.dependencies.contains(&name.to_owned()));
            pending.extend(users.map(|it| it.name.as_str()));
        }
    }
    found
}

fn workspace() -> Result<Vec<Package>> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Member>,
    }
    #[derive(Deserialize)]
    struct Member {
        manifest_path: PathBuf,
        dependencies: Vec<Dependency>,
    }
    #[derive(Deserialize)]
    struct Dependency {
        path: Option<PathBuf>,
    }

    let text = process::run(&mut cargo::command(&["metadata", "--no-deps", "--format-version=1"]))?;
    let package = |member: Member| {
        let paths = member.dependencies.into_iter().filter_map(|it| it.path);
        let dependencies = paths.map(|path| cargo::package_of(&path.join("Cargo.toml")));
        let dependencies = dependencies.collect::<Result<_>>()?;
        Ok(Package { name: cargo::package_of(&member.manifest_path)?, dependencies })
    };
    serde_json::from_str::<Metadata>(&text)?.packages.into_iter().map(package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_selects_its_dependents_and_the_cluster_tests_of_its_subject() {
        let workspace = workspace().unwrap();
        let packages = ["cli", "console", "coordinator", "node", "node/cdc"];
        let tests = ["cdc::records::a", "cdc::source::a", "console::wizard::a", "copy::groups::a"];
        for (file, expected_packages, expected_tests) in [
            ("console/templates/a.html", &["cli", "console"][..], &tests[2..3]),
            ("node/cdc/src/encode/json.rs", &["cli", "node", "node/cdc"], &tests[..1]),
            ("node/src/copy.rs", &["cli", "node"], &tests[2..]),
            ("node/cdc/tests/model/world.rs", &["node/cdc"], &[]),
            ("cluster-tests/tests/main/cdc/support.rs", &[], &tests[..2]),
            ("cluster-tests/tests/main/main.rs", &[], &tests),
            ("coordinator/src/api/admin.rs", &["cli", "coordinator"], &tests),
            ("docs/README.md", &packages, &[]),
            ("Cargo.lock", &packages, &tests),
        ] {
            let selection = Selection::of([file], &workspace);
            let selected: Vec<_> =
                packages.into_iter().filter(|it| selection.has_package(it)).collect();
            assert_eq!(selected, expected_packages, "{file}");
            let selected: Vec<_> =
                tests.into_iter().filter(|it| selection.has_cluster_test(it)).collect();
            assert_eq!(selected, expected_tests, "{file}");
        }
    }

    #[test]
    fn kafka_client_does_not_use_the_encoders() {
        let mut search = Command::new("git");
        search.current_dir(cargo::repo_root()).args([
            "grep",
            "--no-index",
            "tidewire_cdc::encode",
            KAFKA_CLIENT,
        ]);
        assert_eq!(search.status().unwrap().code(), Some(1));
    }

    #[test]
    fn docker_context_has_every_package() {
        let rules = std::fs::read_to_string(cargo::repo_root().join(".dockerignore")).unwrap();
        for Package { name, .. } in workspace().unwrap() {
            let mut included = rules.lines().filter_map(|rule| rule.strip_prefix('!'));
            assert!(included.any(|folder| PathBuf::from(&name).starts_with(folder)), "{name}");
        }
    }

    #[test]
    fn subjects_name_existing_paths_and_groups() {
        let root = cargo::repo_root();
        for (prefix, groups) in SUBJECTS {
            assert!(root.join(prefix).exists(), "{prefix}");
            for group in *groups {
                let module = root.join("cluster-tests/tests/main").join(group.replace("::", "/"));
                assert!(module.exists() || module.with_extension("rs").exists(), "{group}");
            }
        }
    }
}
