//! Unpacks the image with umoci, and runs it with bubblewrap in a root that has nothing else.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use tidewire_cluster_tests::items;
use tidewire_cluster_tests::servers::{kafka, postgres};
use tidewire_testbed::process::Process;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::{cluster, process, tools, wait};

use crate::dist::binary::Binary;
use crate::dist::{image, root};

fn texts(array: &Value) -> impl Iterator<Item = &str> {
    items(array).map(|item| item.as_str().unwrap())
}

struct Container {
    root: PathBuf,
    /// The `config` of the image.
    settings: Value,
    is_root: bool,
    variables: Vec<(&'static str, String)>,
}

impl Container {
    fn unpack(archive: &Path, work: &Path) -> Result<Self> {
        let is_root = work.metadata()?.uid() == 0;
        process::run(Command::new("chmod").arg("755").arg(work))?;
        process::run(Command::new("tar").current_dir(work).arg("-xf").arg(archive))?;
        let mut umoci = tools::require("umoci", "apt install umoci")?;
        umoci.current_dir(work).args(["raw", "unpack"]).args((!is_root).then_some("--rootless"));
        process::run(umoci.args(["--image", ".:test", "rootfs"]))?;

        let read = |name: &str| -> Result<Value> {
            Ok(serde_json::from_slice(&fs::read(work.join(name))?)?)
        };
        let config = read(read("manifest.json")?[0]["Config"].as_str().unwrap())?;
        let (root, settings) = (work.join("rootfs"), config["config"].clone());
        Ok(Self { root, settings, is_root, variables: Vec::new() })
    }

    /// Only the volumes are writable. The network is that of the test.
    fn command<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let (user, group) = self.settings["User"].as_str().unwrap().split_once(':').unwrap();
        let mut command = Command::new("setpriv");
        if self.is_root {
            command.args(["--reuid", user, "--regid", group, "--clear-groups"]);
        }
        command.args(["bwrap", "--die-with-parent", "--unshare-pid", "--clearenv", "--chdir", "/"]);
        command.arg("--ro-bind").arg(&self.root).args(["/", "--proc", "/proc", "--dev", "/dev"]);
        for volume in self.settings["Volumes"].as_object().unwrap().keys() {
            command.arg("--bind").arg(self.root.join(volume.trim_start_matches('/'))).arg(volume);
        }
        let of_image = texts(&self.settings["Env"]).map(|it| it.split_once('=').unwrap());
        for (name, value) in of_image.chain(self.variables.iter().map(|(name, it)| (*name, &**it)))
        {
            command.args(["--setenv", name, value]);
        }
        command.args(arguments);
        command
    }

    fn entry_point(&self, line: &str) -> Command {
        self.command(texts(&self.settings["Entrypoint"]).chain(line.split(' ')))
    }

    fn check_health(&self) -> Result<String> {
        process::run(&mut self.command(texts(&self.settings["Healthcheck"]["Test"]).skip(1)))
    }
}

#[test]
#[ignore = "needs image tools"]
fn unpacked_image_delivers_a_first_record_without_a_shell() -> Result<()> {
    let (build, work) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let binary = Binary::inspect(&cluster::binary()?)?;
    let (files, archive) = (build.path().join("root"), build.path().join("image.tar"));
    root::fill(&files, &binary)?;
    let for_podman = build.path().join("docker.tar");
    image::build(&files, binary.architecture, "test", &archive, &for_podman)?;
    let listing = process::run(Command::new("tar").arg("-tf").arg(for_podman))?;
    assert!(listing.contains("manifest.json") && !listing.contains("index.json"), "{listing}");
    let mut container = Container::unpack(&archive, work.path())?;
    let id =
        "while read -r key value _; do [ $key != Uid: ] || echo $value; done </proc/self/status";
    assert_ne!(
        process::run(&mut container.command(["/bin/sh", "-c", id]))?.trim().parse::<u32>()?,
        0
    );
    let applets = process::run(&mut container.command(["busybox", "--list"]))?;
    for program in fs::read_dir(container.root.join("usr/bin"))? {
        let program = program?.file_name();
        assert!(applets.lines().chain(["busybox"]).any(|it| it == program), "{program:?}");
    }
    fs::remove_file(container.root.join("usr/bin/busybox"))?;

    let database = postgres().create_database("image")?;
    let mut client = database.connect()?;
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")?;
    container.variables.push(("PGPASSWORD", database.password.clone()));
    for name in [
        "TIDEWIRE_RUN_LISTEN",
        "TIDEWIRE_RUN_CONSOLE_LISTEN",
        "TIDEWIRE_COORDINATOR_HTTP_LISTEN",
        "TIDEWIRE_NODE_HTTP_LISTEN",
    ] {
        container.variables.push((name, format!("127.0.0.1:{}", free_port()?)));
    }
    let (user, port, name) = (&database.user, database.port, &database.database);
    let source = format!("postgres://{user}@127.0.0.1:{port}/{name}");
    let init = format!("init --source {source} --brokers {}", kafka().bootstrap());
    fs::write(container.root.join("tasks.yaml"), process::run(&mut container.entry_point(&init))?)?;
    assert!(container.check_health().is_err());

    let log = work.path().join("log");
    let _run = Process::spawn("run", &mut container.entry_point("run -f tasks.yaml"), &log)?;
    let record = wait::until("the row is delivered", || {
        let records = Reader::all(kafka(), &[&format!("{name}.public.t")]);
        let record = records.ok().and_then(|records| records.into_iter().next());
        ensure!(record.is_some(), "{}", process::tail(&log, 2000));
        Ok(record)
    })?;
    assert_eq!(record.json()["after"]["id"], 1);
    let health = container.check_health()?;
    assert_eq!(health.matches("ready").count(), 2, "{health}");
    Ok(())
}

#[test]
fn dockerfile_has_the_settings_of_the_image() {
    let settings = image::settings(env!("CARGO_PKG_VERSION"));
    let keys = |name: &str| settings[name].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let list = |array: &Value| array.to_string().replace(',', ", ");
    let mut expected = vec![
        format!("USER {}", settings["User"].as_str().unwrap()),
        format!("VOLUME {}", keys("Volumes").join(" ")),
        format!("EXPOSE {}", keys("ExposedPorts").join(" ").replace("/tcp", "")),
        format!(
            "HEALTHCHECK CMD {}",
            list(&settings["Healthcheck"]["Test"]).replace("\"CMD\", ", "")
        ),
        format!("ENTRYPOINT {}", list(&settings["Entrypoint"])),
        format!("CMD {}", list(&settings["Cmd"])),
    ];
    // The base image sets PATH.
    let variables = texts(&settings["Env"]).filter(|it| !it.starts_with("PATH="));
    expected.extend(variables.map(|variable| format!("ENV {variable}")));
    let labels = settings["Labels"].as_object().unwrap();
    expected.extend(labels.iter().map(|(name, value)| format!("LABEL {name}={value}")));
    for line in expected {
        assert!(
            include_str!("../../../../docker/Dockerfile").lines().any(|it| it == line),
            "{line}"
        );
    }
}
