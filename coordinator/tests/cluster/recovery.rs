//! Tests backups, restores and rotation of the seal key.

use std::fs;
use std::path::{Path, PathBuf};

use tidewire_coordinator::restore::{RestoreOptions, RestoreReport, RestoreTarget, restore};
use tidewire_coordinator::{CoordinatorConfig, create_key_file, generate_token, hash_token};
use tidewire_proto::recovery::v1::recovery_service_client::RecoveryServiceClient;
use tidewire_proto::recovery::v1::{
    BackupRequest, BackupResponse, ResealSecretsRequest, ResealSecretsResponse,
};
use tidewire_shared::Fault;
use tonic::{Code, Status};

use crate::group::{Group, definite, eventually, metric};
use crate::membership::transfer;

impl Group {
    /// Writes a backup to the file `backup`.
    async fn back_up(&self, at: &str, key: &str) -> Result<BackupResponse, Status> {
        let request = BackupRequest { key: key.to_owned() };
        let backup =
            RecoveryServiceClient::new(self.channel(at)).backup(request).await?.into_inner();
        fs::write(self.directory("backup"), &backup.file).expect("written");
        Ok(backup)
    }

    async fn restore(
        &self,
        source: &str,
        name: &str,
        options: RestoreOptions,
    ) -> Result<RestoreReport, Fault> {
        let CoordinatorConfig { data_dir, secret_key_file, admin_token_hash, .. } =
            self.config(name);
        let name = name.parse().expect("a name");
        let target = RestoreTarget { name, data_dir, secret_key_file, admin_token_hash };
        restore(&self.directory(source), &target, options).await
    }

    /// Kills a coordinator and renames its data directory.
    fn lose(&mut self, name: &str, to: &str) {
        self.kill(name);
        fs::rename(self.directory(name), self.directory(to)).expect("renamed");
    }

    async fn reseal(&self) -> Result<ResealSecretsResponse, Status> {
        let mut client = RecoveryServiceClient::new(self.channel("c1"));
        Ok(client.reseal_secrets(ResealSecretsRequest {}).await?.into_inner())
    }

    /// Starts `orders` on a new node and returns the password that the node receives.
    async fn delivered_password(&self) -> String {
        let node = self.connect_node("node-1", 7).await;
        self.start_task("c1", "orders").await.expect("started");
        eventually("an assignment", async || node.passwords().pop()).await
    }
}

const DEFAULTS: RestoreOptions = RestoreOptions { pause: false, keep_tokens: false };

fn new_key(path: &Path) -> String {
    create_key_file(path).expect("a key");
    fs::read_to_string(path).expect("readable")
}

fn contents(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths =
        fs::read_dir(directory).expect("readable").map(|entry| entry.expect("readable").path());
    paths.map(|path| (path.clone(), fs::read(path).expect("readable"))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_admits_new_members_and_rejects_old_ones() {
    let mut group = Group::ready(2).await;
    group.set_secret("c1", "set", "hunter-one").await.unwrap();
    group.apply_with_secret("c1", "orders").await.unwrap();
    let chosen_key = group.back_up("c2", &new_key(&group.directory("chosen.key"))).await;
    assert!(chosen_key.unwrap_err().message().contains("have a key file"));
    let backup = group.back_up("c2", "").await.unwrap();
    assert!(!String::from_utf8_lossy(&backup.file).contains("orders"), "documents are sealed");
    group.apply("c1", "late", "payments").await.unwrap();
    let (leader, follower) = ("c1", "c2");
    group.lose(leader, "old");
    group.kill(follower);

    let occupied = group.restore("backup", follower, DEFAULTS).await.unwrap_err();
    assert!(occupied.message.contains("already holds"), "{occupied}");
    assert_eq!(group.restore("backup", leader, DEFAULTS).await.unwrap().tasks, 1);
    group.start_one(leader);
    group.start_electing(follower);
    let returned = group.fault(follower).await;
    assert!(returned.message.contains("removed from cluster"), "{returned}");
    fs::remove_dir_all(group.directory(follower)).unwrap();
    group.start_one(follower);
    group.settled(2).await;

    assert_eq!(group.status("c2").await.unwrap().cluster_id, backup.cluster_id);
    assert_eq!(group.task("c2", "payments").await.unwrap_err().code(), Code::NotFound);
    group.task("c2", "orders").await.unwrap();
    let set_again = group.set_secret("c2", "set-again", "hunter-two").await.unwrap();
    assert_eq!(set_again.outcome, "changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn surviving_directory_is_left_unchanged_and_its_tokens_are_replaced() {
    let token = generate_token();
    let hash = hash_token(&token);
    let mut group = Group::start_secure(1, move |it| it.admin_token_hash = Some(hash.clone()));
    group.set_token(&token);
    group.settled(1).await;
    group.apply("c1", "apply", "orders").await.unwrap();
    fs::rename(group.directory("c1"), group.directory("old")).unwrap();
    let running = group.restore("old", "c1", DEFAULTS).await.unwrap_err();
    assert!(running.message.contains("in use"), "{running}");
    group.kill("c1");

    // The files close on their own threads, shortly after the kill.
    let keep = RestoreOptions { keep_tokens: true, ..DEFAULTS };
    let kept = eventually("a restore", async || group.restore("old", "c1", keep).await.ok()).await;
    assert!(kept.admin_token.is_none());
    group.start_one("c1");
    group.settled(1).await;
    group.lose("c1", "first-restore");

    let before = contents(&group.directory("old"));
    let replacement = group.restore("old", "c1", DEFAULTS).await.unwrap().admin_token.unwrap();
    assert!(contents(&group.directory("old")) == before);
    group.start_one("c1");
    group.set_token(replacement.expose());
    group.settled(1).await;
    group.task("c1", "orders").await.unwrap();
    group.set_token(&token);
    assert_eq!(group.status("c1").await.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_token_that_was_configured_after_the_backup_is_revoked_too() {
    let lost = Group::ready(1).await;
    lost.back_up("c1", "").await.unwrap();
    let token = generate_token();
    let hash = hash_token(&token);
    let mut group = Group::start_secure(1, move |it| it.admin_token_hash = Some(hash.clone()));
    group.set_token(&token);
    group.settled(1).await;
    group.lose("c1", "old");
    for name in ["backup", "secret.key"] {
        fs::copy(lost.directory(name), group.directory(name)).unwrap();
    }

    let report = group.restore("backup", "c1", DEFAULTS).await.unwrap();
    group.start_one("c1");
    group.set_token(report.admin_token.expect("a replacement").expose());
    group.settled(1).await;
    group.set_token(&token);
    assert_eq!(group.status("c1").await.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_a_key_seals_backups_with_the_callers() {
    let group = Group::start_with(1, |config| config.secret_key_file = None);
    group.settled(1).await;
    group.apply("c1", "apply", "orders").await.unwrap();
    assert_eq!(group.back_up("c1", "").await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(group.back_up("c1", "short").await.unwrap_err().code(), Code::InvalidArgument);
    let key_file = group.directory("backup.key");
    group.back_up("c1", &new_key(&key_file)).await.unwrap();
    let (name, data_dir) = ("c1".parse().unwrap(), group.directory("new"));
    let target =
        RestoreTarget { name, data_dir, secret_key_file: Some(key_file), admin_token_hash: None };
    assert_eq!(restore(&group.directory("backup"), &target, DEFAULTS).await.unwrap().tasks, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_key_is_used_only_once_every_coordinator_has_it() {
    let mut group = Group::start_with(3, |config| {
        let own = config.data_dir.with_extension("key");
        let shared = config.secret_key_file.replace(own.clone()).unwrap();
        if !own.exists() {
            fs::copy(shared, own).unwrap();
        }
    });
    group.settled(3).await;
    group.set_secret("c1", "set-1", "hunter-one").await.unwrap();
    group.apply_with_secret("c1", "orders").await.unwrap();
    let old_id = group.back_up("c1", "").await.unwrap().key_id;
    let [old, new] = ["secret.key", "new.key"].map(|name| new_key(&group.directory(name)));
    let files = ["c1.key", "c2.key", "c3.key"].map(|name| group.directory(name));
    let write =
        |files: &[PathBuf], keys: &str| files.iter().for_each(|it| fs::write(it, keys).unwrap());

    write(&files[..2], &format!("{new}{old}"));
    assert!(group.reseal().await.unwrap_err().message().contains("its first key is"));
    group.set_secret("c1", "set-2", "hunter-two").await.unwrap();
    assert_eq!(group.back_up("c1", "").await.unwrap().key_id, old_id);
    write(&files, &format!("{new}{old}"));
    assert_eq!(group.reseal().await.unwrap().resealed, 1);
    assert_eq!(group.reseal().await.unwrap().resealed, 0);

    write(&files, &new);
    group.names().iter().for_each(|name| group.kill(name));
    group.start_one("c1");
    group.start_one("c2");
    group.elect().await;
    assert_eq!(group.delivered_password().await, "hunter-two");
    assert!(group.reseal().await.unwrap_err().message().contains("cannot confirm"));

    fs::remove_dir_all(group.directory("c3")).unwrap();
    assert!(group.restore("backup", "c3", DEFAULTS).await.unwrap_err().message.contains(&old_id));
    write(&files[2..], &format!("{new}{old}"));
    assert!(group.restore("backup", "c3", DEFAULTS).await.unwrap().unreadable_secrets.is_empty());
}

/// Starts a group whose task `orders` is in a snapshot, and in no log entry.
async fn restored_group(size: usize) -> Group {
    let mut group = Group::ready(1).await;
    group.apply("c1", "apply", "orders").await.expect("created");
    group.back_up("c1", "").await.expect("a backup");
    group.lose("c1", "old");
    group.restore("backup", "c1", DEFAULTS).await.expect("restored");
    group.start_one("c1");
    group.settled(1).await;
    for number in 2..=size {
        group.run(group.join_config(&format!("c{number}"), "c1"));
        group.settled(number).await;
    }
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn join_and_restart_recover_from_snapshot() {
    let mut group = restored_group(2).await;
    group.names().iter().for_each(|name| group.kill(name));
    group.run(CoordinatorConfig { listen: group.address("c2"), ..group.join_config("c2", "c1") });
    group.start_one("c1");
    group.elect().await;
    // A call reads the leader's state.
    for name in ["c1", "c2"] {
        eventually("a transfer", async || transfer(&group, name).await.ok()).await;
        definite(|| group.task(name, "orders")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_of_a_member_that_is_down_counts_only_entries_that_it_can_miss() {
    let mut group = restored_group(3).await;
    group.kill("c3");
    group.kill("c1");
    group.start_one("c1");
    let leader = group.elect().await;
    let status = group.status(&leader).await.unwrap();
    let down = status.members.iter().find(|member| member.id == "c3").unwrap();
    assert!(status.committed_index > 1 << 40, "a restored log starts at a timestamp");
    assert!(!down.healthy && (1..100).contains(&down.lag), "{down:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn time_of_the_last_backup_outlives_a_restart_and_ignores_a_refused_one() {
    const LAST_BACKUP: &str = "tidewire_last_backup_timestamp_seconds";
    let mut group = Group::ready(1).await;
    let last_backup = async |http: &str| {
        eventually("the leader's metrics", async || {
            metric(http, r#"tidewire_nodes{state="ready"}"#)
        })
        .await;
        metric(http, LAST_BACKUP)
    };
    group.back_up("c1", &new_key(&group.directory("chosen.key"))).await.expect_err("refused");
    assert_eq!(last_backup(&group.restart_with_metrics("c1").await).await, None);
    let seconds = group.back_up("c1", "").await.unwrap().taken_at_ms / 1_000;
    assert_eq!(last_backup(&group.restart_with_metrics("c1").await).await, Some(seconds as f64));
}
