//! Takeovers from real Debezium and MirrorMaker 2.

mod debezium;
mod jdbc_sink;
mod mirror;
mod secrets;

use std::path::Path;

use tidewire_cluster_tests::prelude::*;

const GUIDE: &str = concat!(
    include_str!("../../../docs/guides/coming-from-debezium.md"),
    include_str!("../../../docs/guides/coming-from-mirrormaker.md")
);

/// Returns the guide's first block of this language after a heading.
fn block(heading: &str, language: &str) -> &'static str {
    let section = GUIDE.split_once(&format!("## {heading}\n")).unwrap().1;
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

/// Runs the commands of a section of the guide in `folder`, and returns the exit code and stderr.
fn follow(heading: &str, folder: &Path, connect_url: &str) -> (i32, String) {
    let cli = cluster().command();
    let path = format!(
        "{}:{}",
        Path::new(cli.get_program()).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut shell = std::process::Command::new("sh");
    shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.envs([
        ("PATH", &*path),
        ("CONNECT_URL", connect_url),
        ("NO_PROXY", "*"),
        ("no_proxy", "*"),
    ]);
    let output = shell.args(["-ec", block(heading, "sh")]).current_dir(folder).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Follows a section once the old tool has gone, and returns stderr.
fn follow_when_stopped(heading: &str, folder: &Path, connect_url: &str) -> String {
    let (code, stderr) = until("the old tool has stopped", || {
        Some(follow(heading, folder, connect_url))
            .filter(|(_, stderr)| !stderr.contains("is still running"))
    });
    assert_eq!(code, 0, "{stderr}");
    stderr
}
