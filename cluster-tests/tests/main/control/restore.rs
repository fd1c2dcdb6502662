//! Restores an outdated backup after the loss of all coordinators, while the nodes keep running.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidewire_cluster_tests::copy::COPY;
use tidewire_cluster_tests::deployment::{guide_block, install_binary, retry};
use tidewire_cluster_tests::fault_target::SETTLE_TIMEOUT;
use tidewire_cluster_tests::{Fixture, TASK, kafka};
use tidewire_testbed::cluster::{self, Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::network::Network;
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::previous_release;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::workload::{self, TABLES};

use crate::lost_coordinators::{amend, delivered, empty_cluster, insert, postgres_task, remedy};
use crate::rolling_upgrade::until;

#[test]
#[ignore = "long"]
fn restoring_an_old_backup_twice_preserves_exactly_once() -> Result<()> {
    let options = ClusterOptions { coordinators: 3, nodes: 2, ..ClusterOptions::default() };
    let mut fixture =
        Fixture::with_cluster("restored", options, kafka(), &TABLES, workload::create_tables)?;
    let load = start_copy(&fixture.cluster, "restored-in", 2)?;
    let password = fixture.address.password.clone();
    fixture.prove_under_load(|Fixture { cluster, .. }| {
        let backup = back_up(cluster)?;
        ensure!(fs::metadata(&backup)?.permissions().mode() & 0o777 == 0o600);
        let sealed = fs::read(&backup)?.into_iter().skip_while(|byte| *byte != b'\n');
        ensure!(!String::from_utf8_lossy(&Vec::from_iter(sealed)).contains(&password));
        for _ in 0..2 {
            let (owner, before) = (cluster.owner(TASK)?.name, cdc_epoch(cluster)?);
            kill(cluster, &owner)?;
            cluster.restart(&owner)?;
            wait_for_delivery_above(cluster, before)?;
            let before = cdc_epoch(cluster)?;
            lose_coordinators(cluster)?;
            restore(cluster, &backup)?;
            wait_for_delivery_above(cluster, before)?;
        }
        Ok(())
    })?;
    prove_copy(&fixture.cluster, "restored-in", load)
}

#[test]
#[ignore = "long"]
fn changes_after_the_backup_stop_their_tasks_until_repaired() -> Result<()> {
    let cluster = &mut empty_cluster();
    let names = ["rmodified", "rdeleted", "rleased", "rcreated"];
    let [mut modified, deleted, mut leased, mut created] = names.map(postgres_task);
    let load = start_copy(cluster, "reshard-in", 1)?;
    // The last task runs only once its checkpoint is stored, and with it those of the others.
    for yaml in [&modified.1, &deleted.1, &leased.1.replace("exactly_once", "at_least_once")] {
        cluster.apply_and_start(yaml)?;
    }
    let backup = back_up(cluster)?;

    modified.0.batch_execute("CREATE TABLE added (id int PRIMARY KEY)")?;
    let with_added_table = modified.1.replace("'public.t'", "'public.t', 'public.added'");
    cluster.apply_and_start(&with_added_table)?;
    cluster.apply_and_start(&copy_document("reshard-in", 2))?;
    cluster.apply_and_start(&created.1)?;
    cluster.cli_ok(&["task", "delete", "rdeleted", "--yes"])?;
    insert(&mut leased.0, "t", 1..=2);
    insert(&mut created.0, "t", 1..=2);
    ensure!(delivered(cluster, "rleased") == [1, 2]);
    lose_coordinators(cluster)?;
    ensure!(restore(cluster, &backup)?["held"][0]["task"] == "rleased");
    wait_for_failure(cluster, "rmodified", "modified after the backup")?;
    wait_for_failure(cluster, "rdeleted", "deleted after the backup")?;
    wait_for_failure(cluster, "rleased", "its slot may be ahead")?;
    wait_for_failure(cluster, COPY, "resharded after the backup")?;

    insert(&mut modified.0, "added", 1..=2);
    let file = cluster.document("current", &with_added_table)?;
    cluster.cli_ok(&["task", "apply", "-f", &file.to_string_lossy()])?;
    until("the revision is taken", || Ok(cluster.task("rmodified")?["revision"] == 2))?;
    cluster.cli_ok(&["task", "resume", "rmodified", "--wait"])?;
    ensure!(delivered(cluster, "rmodified") == [1, 2]);

    insert(&mut leased.0, "t", 3..=4);
    cluster.cli_ok(&["task", "rewind", "rleased", "--to", "slot", "--yes"])?;
    cluster.cli_ok(&["task", "resume", "rleased", "--wait"])?;
    ensure!(delivered(cluster, "rleased").ends_with(&[1, 2, 3, 4]));

    insert(&mut created.0, "t", 3..=4);
    cluster.apply_and_start(&amend(&created.1, &remedy(cluster, "rcreated", &created.1)))?;
    ensure!(delivered(cluster, "rcreated") == [1, 2, 3, 4]);

    cluster.cli_ok(&["task", "delete", COPY, "--yes"])?;
    let yaml = copy_document("reshard-in", 2);
    cluster.apply_and_start(&amend(&yaml, &remedy(cluster, COPY, &yaml)))?;
    prove_copy(cluster, "reshard-in", load)
}

#[test]
#[ignore = "long"]
fn replacement_that_was_only_applied_before_the_backup_stops_the_old_task() -> Result<()> {
    let cluster = &mut empty_cluster();
    let (mut client, yaml) = postgres_task("rreplaced");
    cluster.apply_and_start(&yaml)?;
    let file = cluster.document("next", &yaml.replacen("rreplaced", "rreplacement", 1))?;
    cluster.cli_ok(&["task", "apply", "-f", &file.to_string_lossy()])?;
    // A pause stores the checkpoint.
    cluster.cli_ok(&["task", "pause", "rreplaced", "--wait"])?;
    cluster.cli_ok(&["task", "resume", "rreplaced", "--wait"])?;
    let backup = back_up(cluster)?;

    cluster.cli_ok(&["task", "terminate", "rreplaced"])?;
    cluster.cli_ok(&["task", "start", "rreplacement", "--wait"])?;
    insert(&mut client, "t", 1..=2);
    cluster.wait("rreplacement", "caught-up", SETTLE_TIMEOUT)?;
    lose_coordinators(cluster)?;
    restore(cluster, &backup)?;
    wait_for_failure(cluster, "rreplaced", "same topics: rreplacement")
}

#[test]
#[ignore = "long"]
fn directory_of_the_previous_release_restores_and_is_superseded() -> Result<()> {
    let binary = Some(previous_release::binary()?);
    let cluster = &mut Cluster::start(ClusterOptions {
        coordinators: 1,
        nodes: 1,
        binary,
        ..Default::default()
    })?;
    let (mut client, yaml) = postgres_task("rprevious");
    cluster.apply_and_start(&yaml)?;
    insert(&mut client, "t", 1..=2);
    ensure!(delivered(cluster, "rprevious") == [1, 2]);
    cluster.cli_ok(&["task", "pause", "rprevious", "--wait"])?;
    kill(cluster, "c1")?;
    kill(cluster, "node-1")?;
    insert(&mut client, "t", 3..=4);
    let old = cluster.flag("c1", "--data-dir")?;
    cluster.set_flag("c1", "--data-dir", &format!("{old}.restored"))?;
    restore(cluster, &old)?;
    cluster.restart_with("node-1", &cluster::binary()?)?;
    cluster.cli_ok(&["task", "resume", "rprevious", "--wait"])?;
    ensure!(delivered(cluster, "rprevious") == [1, 2, 3, 4]);

    kill(cluster, "c1")?;
    cluster.set_flag("c1", "--data-dir", &old)?;
    cluster.restart("c1")?;
    until("the old coordinator leads", || Ok(cluster.task("rprevious")?["phase"] == "Paused"))?;
    cluster.cli(&["task", "resume", "rprevious"])?;
    wait_for_failure(cluster, "rprevious", "has taken over")
}

#[test]
fn backup_is_restored_from_stdin() -> Result<()> {
    let cluster = empty_cluster();
    let (backup, dir) = (back_up(&cluster)?, cluster.folder().join("restored"));
    let mut restore = cluster.command();
    restore.args(["cluster", "restore", "-", "--name=c1", "-o=json", "--data-dir"]).arg(dir);
    restore.arg("--secret-key-file").arg(cluster.flag("c1", "--secret-key-file")?);
    let empty = process::run(&mut restore).unwrap_err().to_string();
    ensure!(empty.contains("stdin") && empty.contains("not a Tidewire backup"), "{empty}");

    let output = restore.stdin(fs::File::open(backup)?).output()?;
    ensure!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(report["clusterId"] == cluster.json(&["cluster", "status"])?["clusterId"]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn commands_of_the_guide_restore_a_backup_taken_as_root() -> Result<()> {
    const CONFIG: &str = "--config=/etc/tidewire/coordinator/coordinator.yaml";
    let block = |heading| guide_block("backup.md", heading);
    let network = Network::new(&["c1.example"])?;
    install_binary(&network)?;
    let host = &network["c1.example"];
    let postinst = include_str!("../../../docker/debian/postinst");
    host.shell(&format!(
        "set -- configure\n{postinst}
         tidewire cluster init --dir cluster --coordinators c1=c1.example:7400
         tidewire profile set production --from cluster/admin/profile.yaml
         cp -rT cluster/c1 /etc/tidewire/coordinator
         chown -R tidewire: /etc/tidewire/coordinator"
    ))?;
    let start = || {
        let user = ["--reuid=tidewire", "--regid=tidewire", "--init-groups"];
        host.spawn(host.command("setpriv").args(user).args(["tidewire", "coordinator", CONFIG]))
    };
    let coordinator = start()?;
    retry(|| host.shell("echo value | tidewire secret set backed-up"))?;
    host.shell(&block("Take a backup")?)?;
    drop(coordinator);
    host.shell("mv /var/lib/tidewire/c1 /var/lib/tidewire/c1.old")?;

    let by_name = "runuser -u tidewire -- tidewire cluster restore /var/backups/tidewire.backup";
    let denied = host.shell(&format!("{by_name} {CONFIG}")).unwrap_err();
    ensure!(format!("{denied:#}").contains("restore - < /var/backups/"), "{denied:#}");
    let report = host.shell(&block("2. Restore one coordinator")?)?;
    let token = report.lines().last().context("a token")?;
    let _coordinator = start()?;
    until("the old token is refused", || {
        Ok(host.command("tidewire").args(["task", "list"]).output()?.status.code() == Some(7))
    })?;
    host.shell(&format!("exec <<< {token}\n{}", block("4. Update the clients")?))?;
    ensure!(host.shell("tidewire secret list")?.contains("backed-up"));
    Ok(())
}

fn copy_document(topic: &str, shards: u32) -> String {
    let brokers = &kafka().bootstrap();
    let lines = &format!("shards: {shards}\ntopics: [{{match: [{topic}], rename: {topic}-copy}}]");
    CopyDocument { name: COPY, source: brokers, target: brokers, lines }.yaml()
}

fn start_copy(cluster: &Cluster, topic: &str, shards: u32) -> Result<CopyLoad> {
    kafka().create_topic(topic, 3, &[])?;
    let load = CopyLoad::start(kafka(), topic, 3, 100)?;
    cluster.apply_and_start(&copy_document(topic, shards))?;
    Ok(load)
}

fn prove_copy(cluster: &Cluster, topic: &str, load: CopyLoad) -> Result<()> {
    let written = load.finish()?;
    cluster.wait(COPY, "caught-up", SETTLE_TIMEOUT)?;
    let read = |topic: &str| Reader::all(kafka(), &[topic]);
    let mut proof = CopyProof::default();
    proof.compare(topic, &read(topic)?, &read(&format!("{topic}-copy"))?);
    ensure!(proof.holds() && proof.originals == written, "{written} records written\n{proof}");
    Ok(())
}

fn back_up(cluster: &Cluster) -> Result<String> {
    let file = cluster.folder().join("old.backup").display().to_string();
    cluster.cli_ok(&["cluster", "backup", &file])?;
    Ok(file)
}

fn lose_coordinators(cluster: &Cluster) -> Result<()> {
    for member in cluster.coordinators() {
        kill(cluster, &member.name)?;
        fs::remove_dir_all(cluster.flag(&member.name, "--data-dir")?)?;
    }
    Ok(())
}

/// Restores `c1`, starts all coordinators with this release, and returns the command's output.
fn restore(cluster: &mut Cluster, source: &str) -> Result<Value> {
    let binary: &Path = &cluster::binary()?;
    let (dir, key) = (cluster.flag("c1", "--data-dir")?, cluster.flag("c1", "--secret-key-file")?);
    let flags = ["--name=c1", "--data-dir", &dir, "--secret-key-file", &key, "-o", "json"];
    let output =
        cluster.cli_with(binary, &[&["cluster", "restore", source][..], &flags].concat())?;
    ensure!(output.code == 0, "{output:?}");
    let names: Vec<_> = cluster.coordinators().iter().map(|it| it.name.clone()).collect();
    names.iter().try_for_each(|name| cluster.restart_with(name, binary))?;
    until("all coordinators vote", || {
        let status = cluster.json(&["cluster", "status"])?;
        let members = status["members"].as_array().context("members")?;
        Ok(members.iter().filter(|it| it["role"] != "learner").count() == names.len())
    })?;
    Ok(serde_json::from_str(&output.stdout)?)
}

fn kill(cluster: &Cluster, name: &str) -> Result<()> {
    let pid = cluster.member(name)?.pid;
    process::signal(pid, Signal::KILL)?;
    until("the process exits", || Ok(!process::alive(pid)))
}

fn cdc_epoch(cluster: &Cluster) -> Result<u64> {
    let task = cluster.task(TASK)?;
    task["shards"][0]["epoch"].as_u64().context("an epoch")
}

/// Waits until the CDC task has a new owner and both tasks deliver.
fn wait_for_delivery_above(cluster: &Cluster, epoch: u64) -> Result<()> {
    until("the epoch rises", || Ok(cdc_epoch(cluster)? > epoch))?;
    for (task, topic) in [(TASK, "restored"), (COPY, "restored-in-copy")] {
        until("the task runs", || Ok(cluster.task(task)?["phase"] == "Synchronizing"))?;
        let end = || anyhow::Ok(kafka().end_offsets(topic)?.stable.values().sum::<u64>());
        let before = end()?;
        until("records arrive", || Ok(end()? > before))?;
    }
    Ok(())
}

fn wait_for_failure(cluster: &Cluster, name: &str, cause: &str) -> Result<()> {
    until(cause, || Ok(cluster.task(name)?["phase"] == "Failed"))?;
    let error = cluster.task(name)?["error"].to_string();
    eprintln!("{name}: {error}");
    ensure!(error.contains(cause), "expected {cause:?}");
    Ok(())
}
