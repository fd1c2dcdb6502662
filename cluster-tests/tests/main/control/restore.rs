//! Restores an outdated backup after the loss of all coordinators, while the nodes keep running.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tidewire_cluster_tests::deployment::{guide_block, install_binary};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::network::Network;
use tidewire_testbed::previous_release;

use super::support::{LoadedCopy, continue_from_earlier_position, local_copy};

fn back_up(cluster: &TestCluster) -> String {
    let file = cluster.folder().join("old.backup").display().to_string();
    cluster.run(&format!("cluster backup {file}"));
    file
}

fn lose_coordinators(cluster: &TestCluster) -> Result<()> {
    for member in cluster.coordinators() {
        cluster.kill(&member.name)?;
        fs::remove_dir_all(cluster.flag(&member.name, "--data-dir")?)?;
    }
    Ok(())
}

/// Restores `c1`, starts all coordinators with this release, and returns the command's output.
fn restore(cluster: &mut TestCluster, source: &str) -> Result<Value> {
    let (dir, key) = (cluster.flag("c1", "--data-dir")?, cluster.flag("c1", "--secret-key-file")?);
    let line = format!(
        "cluster restore {source} --name c1 --data-dir {dir} --secret-key-file {key} -o json"
    );
    let output = cluster.cli_with(&binary()?, &Vec::from_iter(line.split(' ')))?;
    ensure!(output.code == 0, "{output:?}");
    let members = cluster.coordinators().to_vec();
    members.iter().try_for_each(|member| cluster.restart_with(&member.name, &binary()?))?;
    cluster.poll("cluster status", |status| {
        items(&status["members"]).filter(|it| it["role"] != "learner").count() == members.len()
    })?;
    Ok(serde_json::from_str(&output.stdout)?)
}

#[test(guarantee = "Restoring an old backup under load loses and repeats nothing")]
fn restoring_an_old_backup_twice_preserves_exactly_once() -> Result<()> {
    let mut task = CdcTask::for_faults("restored", TestCluster::start(3, 2));
    let copy = LoadedCopy::start(&task, "restored-in", "shards: 2")?;
    // Runs a fault, and waits until the task has a new owner and both tasks deliver.
    let survive = |task: &mut CdcTask, fault: &dyn Fn(&mut CdcTask) -> Result<()>| {
        let epoch = |status: &Value| status["shards"][0]["epoch"].as_u64();
        let before = epoch(&task.status()).unwrap();
        fault(task)?;
        task.wait_for(|status| epoch(status) > Some(before));
        task.wait_for_more_records()?;
        copy.wait_for_more_records(&task.cluster)
    };
    task.prove_under_load(|task| {
        let backup = back_up(&task.cluster);
        assert_eq!(fs::metadata(&backup)?.permissions().mode() & 0o777, 0o600);
        let sealed = fs::read(&backup)?.into_iter().skip_while(|byte| *byte != b'\n');
        assert!(!String::from_utf8_lossy(&Vec::from_iter(sealed)).contains(&task.address.password));
        for _ in 0..2 {
            survive(task, &faults::kill_owner)?;
            survive(task, &|task| {
                lose_coordinators(&task.cluster)?;
                restore(&mut task.cluster, &backup).map(drop)
            })?;
        }
        Ok(())
    })?;
    copy.prove(&task.cluster)
}

#[test(guarantee = "After a restore, a task that changed since the backup stops instead of \
                 delivering wrongly")]
fn replacement_that_was_only_applied_before_the_backup_stops_the_old_task() -> Result<()> {
    let mut task = CdcTask::named("rreplaced").cluster(TestCluster::start(1, 1)).start();
    task.cluster.apply(task.document.clone().with("name: rreplacement"), "");
    // A pause stores the checkpoint.
    task.pause();
    task.resume();
    let backup = back_up(&task.cluster);

    task.run("terminate");
    (&task.cluster, "rreplacement").run("start --wait");
    task.insert(1..=2);
    (&task.cluster, "rreplacement").catch_up();
    lose_coordinators(&task.cluster)?;
    restore(&mut task.cluster, &backup)?;
    task.wait_for_error("Failed", &["same topics: rreplacement"]);
    Ok(())
}

#[test]
fn changes_after_the_backup_stop_their_tasks_until_repaired() -> Result<()> {
    let broker = Broker::lease();
    let mut modified =
        CdcTask::named("rmodified").kafka(&broker).cluster(TestCluster::start(1, 1)).start();
    // These get a handle to the cluster only after the restore, which needs a sole one.
    let [mut deleted, mut leased, mut created] = ["rdeleted", "rleased", "rcreated"]
        .map(|name| CdcTask::named(name).kafka(&broker).create());
    let copy = LoadedCopy::start(&modified, "reshard-in", "shards: 1")?;
    leased.set("delivery: at_least_once");
    modified.cluster.apply_and_start(&deleted.document)?;
    // The last task runs only once its checkpoint is stored, and with it those of the others.
    modified.cluster.apply_and_start(&leased.document)?;
    let backup = back_up(&modified.cluster);

    modified.sql("CREATE TABLE added (id int PRIMARY KEY)");
    modified.set("objects.0.tables: [public.t, public.added]");
    let resharded = local_copy(&broker, copy.name, "shards: 2");
    for document in [&modified.document, &resharded, &created.document] {
        modified.cluster.apply_and_start(document)?;
    }
    modified.cluster.run("task delete rdeleted --yes");
    leased.insert(1..=2);
    created.insert(1..=2);
    (&modified.cluster, "rleased").catch_up();
    assert_eq!(leased.ids_in("rleased"), [1, 2]);
    lose_coordinators(&modified.cluster)?;
    assert_eq!(restore(&mut modified.cluster, &backup)?["held"][0]["task"], "rleased");
    let cluster = modified.cluster.clone();
    for task in [&mut deleted, &mut leased, &mut created] {
        task.cluster = cluster.clone();
    }
    modified.wait_for_error("Failed", &["modified after the backup"]);
    deleted.wait_for_error("Failed", &["deleted after the backup"]);
    leased.wait_for_error("Failed", &["its slot may be ahead"]);
    (&cluster, copy.name).wait_for_error("Failed", &["resharded after the backup"]);

    modified.sql("INSERT INTO added VALUES (1), (2)");
    cluster.apply(&modified.document, "");
    modified.wait_for(|status| status["revision"] == 2);
    modified.resume();
    assert_eq!(modified.ids(), [1, 2]);

    leased.insert(3..=4);
    leased.run("rewind --to slot --yes");
    leased.resume();
    assert!(leased.ids().ends_with(&[1, 2, 3, 4]));

    created.insert(3..=4);
    continue_from_earlier_position(&created, &created.document);
    assert_eq!(created.ids(), [1, 2, 3, 4]);

    (&cluster, copy.name).run("delete --yes");
    continue_from_earlier_position(&(&cluster, copy.name), &resharded);
    copy.prove(&cluster)
}

#[test]
#[ignore = "needs the previous release"]
fn directory_of_the_previous_release_restores_and_is_superseded() -> Result<()> {
    let previous = Some(previous_release::binary()?);
    let cluster =
        TestCluster::with(ClusterOptions { binary: previous, ..ClusterOptions::of(1, 1) })?;
    let mut task = CdcTask::named("rprevious").cluster(cluster).start();
    task.insert(1..=2);
    assert_eq!(task.ids(), [1, 2]);
    task.pause();
    task.cluster.kill("c1")?;
    task.cluster.kill("node-1")?;
    task.insert(3..=4);
    let old = task.cluster.flag("c1", "--data-dir")?;
    task.cluster.set_flag("c1", "--data-dir", &format!("{old}.restored"))?;
    restore(&mut task.cluster, &old)?;
    task.cluster.restart_with("node-1", &binary()?)?;
    task.resume();
    assert_eq!(task.ids(), [1, 2, 3, 4]);

    task.cluster.kill("c1")?;
    task.cluster.set_flag("c1", "--data-dir", &old)?;
    task.cluster.restart("c1")?;
    task.wait_for(|status| status["phase"] == "Paused");
    task.output("resume");
    task.wait_for_error("Failed", &["has taken over"]);
    Ok(())
}

#[test]
fn backup_is_restored_from_stdin() -> Result<()> {
    let cluster = TestCluster::start(1, 1);
    let (backup, dir) = (back_up(&cluster), cluster.folder().join("restored"));
    let mut restore = cluster.command();
    restore.args(["cluster", "restore", "-", "--name=c1", "-o=json", "--data-dir"]).arg(dir);
    restore.arg("--secret-key-file").arg(cluster.flag("c1", "--secret-key-file")?);
    let empty = process::run(&mut restore).unwrap_err().to_string();
    assert_mentions(&empty, &["stdin", "not a Tidewire backup"]);

    let output = restore.stdin(fs::File::open(backup)?).output()?;
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(report["clusterId"], cluster.query("cluster status")["clusterId"]);
    Ok(())
}

#[test(guarantee = "The backup guide's commands work as written")]
#[ignore = "needs root"]
fn commands_of_the_guide_restore_a_backup_taken_as_root() -> Result<()> {
    const CONFIG: &str = "--config=/etc/tidewire/coordinator/coordinator.yaml";
    let block = |heading| guide_block("backup.md", heading);
    let network = Network::new(&["c1.example"])?;
    install_binary(&network)?;
    let host = &network["c1.example"];
    let postinst = include_str!("../../../../docker/debian/postinst");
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
    until("a secret is set", || host.shell("echo value | tidewire secret set backed-up").map(Some));
    host.shell(&block("Take a backup")?)?;
    drop(coordinator);
    host.shell("mv /var/lib/tidewire/c1 /var/lib/tidewire/c1.old")?;

    let by_name = "runuser -u tidewire -- tidewire cluster restore /var/backups/tidewire.backup";
    let denied = host.shell(&format!("{by_name} {CONFIG}")).unwrap_err();
    ensure!(format!("{denied:#}").contains("restore - < /var/backups/"), "{denied:#}");
    let report = host.shell(&block("2. Restore one coordinator")?)?;
    let token = report.lines().last().unwrap();
    let _coordinator = start()?;
    until("the old token is refused", || {
        host.command("tidewire").args(["task", "list"]).output().unwrap().status.code() == Some(7)
    });
    host.shell(&format!("exec <<< {token}\n{}", block("4. Update the clients")?))?;
    ensure!(host.shell("tidewire secret list")?.contains("backed-up"));
    Ok(())
}
