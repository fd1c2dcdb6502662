//! Support for tests that deploy Tidewire on the hosts of a [`Network`], as the guides describe.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::{cluster, process, wait};

use crate::items;
use crate::servers::kafka;

const IMAGE_PROGRAMS: &str = "/usr/local/image";

/// Returns the location of a file of the repository.
#[must_use]
pub fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Returns the first shell block after a heading of a page in `docs/guides`.
pub fn guide_block(page: &str, heading: &str) -> Result<String> {
    let text = fs::read_to_string(repository_path("docs/guides").join(page))?;
    text.split_once(&format!("# {heading}\n"))
        .and_then(|(_, section)| section.split_once("```sh\n")?.1.split_once("```"))
        .map(|(block, _)| block.to_owned())
        .with_context(|| format!("{page} has no shell block under {heading:?}"))
}

/// Puts the binary under test on every host's `PATH`.
pub fn install_binary(network: &Network) -> Result<()> {
    let binary = cluster::binary()?.canonicalize()?;
    network.hosts().iter().try_for_each(|host| host.mount(&binary, "/usr/local/bin/tidewire", true))
}

/// Serves the shared broker on every host, at port 9092 and at the loopback port that it
/// advertises.
pub fn forward_kafka(network: &Network) -> Result<()> {
    let port = kafka().broker_ports()[0];
    for host in network.hosts() {
        host.forward(9092, port)?;
        host.forward(port, port)?;
    }
    Ok(())
}

/// Gives every host the binary under test, and the other programs of the image for
/// [`in_container`].
pub fn install_image(network: &Network) -> Result<()> {
    install_binary(network)?;
    let root = network.folder().join("image");
    let architecture = process::run(Command::new("dpkg").arg("--print-architecture"))?;
    let mut unpack = Command::new(repository_path("docker/image/unpack-packages.sh"));
    process::run(unpack.arg(&root).args([architecture.trim(), "busybox"]))?;
    let programs = root.join("usr/bin");
    network.hosts().iter().try_for_each(|host| host.mount(&programs, IMAGE_PROGRAMS, true))
}

/// Returns a command that runs its arguments on `host` like a container: as `user`, in `directory`,
/// and with only the image's programs on `PATH`.
#[must_use]
pub fn in_container(host: &Host, user: &str, directory: &str) -> Command {
    let mut command = host.command("setpriv");
    command.args(["--reuid", user, "--regid", user, "--clear-groups", "--no-new-privs"]);
    command.args(["env", "--chdir", directory, &format!("PATH=/usr/local/bin:{IMAGE_PROGRAMS}")]);
    command
}

/// The CLI of a deployment. The function returns a `tidewire` command with admin credentials.
#[expect(missing_debug_implementations, reason = "functions do not implement Debug")]
pub struct Cli<'a>(pub &'a dyn Fn() -> Command);

impl Cli<'_> {
    /// Runs the CLI with space-separated arguments and returns its standard output.
    pub fn run(&self, arguments: &str) -> Result<String> {
        process::run(self.0().args(arguments.split(' ')))
            .with_context(|| format!("tidewire {arguments}"))
    }

    /// Repeats a command until its JSON output satisfies `condition`, and returns that output.
    pub fn wait_for(&self, arguments: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        wait::until(&format!("`{arguments}` has the expected output"), || {
            let output = serde_json::from_str(&self.run(&format!("{arguments} -o json"))?)?;
            ensure!(condition(&output), "{output}");
            Ok(Some(output))
        })
    }

    /// Waits for three healthy voters that require TLS and for `nodes` ready nodes, and returns the
    /// cluster's status.
    pub fn wait_for_secure_cluster(&self, nodes: usize) -> Result<Value> {
        let is_secure_voter = |member: &&Value| {
            member["healthy"] == true
                && member["role"] != "learner"
                && member["tlsMode"] == "require"
        };
        self.wait_for("cluster status", |status| {
            items(&status["members"]).filter(is_secure_voter).count() == 3
                && items(&status["nodes"]).filter(|it| it["state"] == "ready").count() == nodes
        })
    }

    /// Waits until the task `orders` has delivered a record that contains `text`.
    pub fn wait_for_record(&self, text: &str) -> Result<()> {
        wait::until(&format!("a record contains {text:?}"), || {
            let records = self.run("task tail orders")?;
            ensure!(records.contains(text), "{records}");
            Ok(true)
        })
    }
}
