//! Tests adding, removing and moving coordinators, and leadership transfer.

use std::net::TcpListener;

use tidewire_coordinator::CoordinatorConfig;
use tidewire_proto::admin::v1::AuditLogRequest;
use tidewire_proto::membership::v1::membership_service_client::MembershipServiceClient;
use tidewire_proto::membership::v1::{
    AddMemberRequest, RemoveMemberRequest, TransferLeaderRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::group::{Group, definite, electing, eventually, free_address};

/// Calls the service through `at`, and retries during leader changes as the CLI does.
async fn call<T>(
    group: &Group,
    at: &str,
    send: impl AsyncFn(MembershipServiceClient<Channel>) -> Result<tonic::Response<T>, Status>,
) -> Result<T, Status> {
    let response = definite(|| send(MembershipServiceClient::new(group.channel(at)))).await;
    response.map(tonic::Response::into_inner)
}

async fn add(group: &Group, name: &str, address: &str) -> Result<bool, Status> {
    let request = AddMemberRequest { name: name.to_owned(), address: address.to_owned() };
    Ok(call(group, "c1", async |mut it| it.add_member(request.clone()).await).await?.added)
}

async fn remove(group: &Group, at: &str, name: &str) -> Result<Vec<String>, Status> {
    let request = RemoveMemberRequest { request_id: format!("rm-{name}"), name: name.to_owned() };
    Ok(call(group, at, async |mut it| it.remove_member(request.clone()).await).await?.voters)
}

pub(crate) async fn transfer(group: &Group, to: &str) -> Result<String, Status> {
    let request = TransferLeaderRequest { name: to.to_owned() };
    Ok(call(group, "c1", async |mut it| it.transfer_leader(request.clone()).await).await?.leader)
}

/// Returns the audited actions on a coordinator. Refused ones end in `!`.
async fn audited(group: &Group, name: &str) -> Vec<String> {
    let request = AuditLogRequest { object: format!("coordinator {name}") };
    let read = async || group.client("c1").audit_log(request.clone()).await.ok();
    let entries = eventually("the audit log", read).await.into_inner().entries.into_iter();
    entries.map(|it| it.action + it.refused.map_or("", |_| "!")).collect()
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, cause: &str) {
    let status = result.expect_err(cause);
    assert!(status.code() == code && status.message().contains(cause), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_during_writes_and_at_shutdown() {
    let mut group = Group::ready(5).await;
    let mut written = Vec::new();
    let writes = async {
        for name in (0..u32::MAX).map(|number| format!("t{number}")) {
            eventually("a write", async || group.apply("c4", &name, &name).await.ok()).await;
            written.push(name);
        }
    };
    let transfers = async {
        for name in ["c2", "c5", "c5", "c1"] {
            assert_eq!(transfer(&group, name).await.expect("transferred"), name);
            assert_eq!(group.settled(5).await, name);
        }
    };
    tokio::select! { () = writes => {}, () = transfers => {} }
    assert_eq!(audited(&group, "c1").await, ["transfer leadership to c2"]);
    group.stop("c1").await;
    let leader = group.settled(4).await;
    assert!(!written.is_empty());
    for name in written {
        eventually("an acknowledged task", async || group.task(&leader, &name).await.ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_removals_cannot_lose_the_quorum() {
    let mut group = Group::ready(4).await;
    group.kill("c4");
    assert_fails(transfer(&group, "c4").await, Code::FailedPrecondition, "it is unreachable");
    let (kept, refusal) = match tokio::join!(remove(&group, "c1", "c2"), remove(&group, "c1", "c3"))
    {
        (Ok(_), refusal) => ("c3", refusal),
        (refusal, _) => ("c2", refusal),
    };
    let cause = "would lose its quorum: 1 of 2 voters reachable, 2 needed; unreachable: c4";
    assert_fails(refusal, Code::FailedPrecondition, cause);
    assert_fails(remove(&group, "c1", "c1").await, Code::FailedPrecondition, cause);
    assert_eq!(remove(&group, "c1", "c4").await.expect("dead member"), ["c1", kept]);
    for attempt in ["first", "retry"] {
        assert_eq!(remove(&group, "c1", kept).await.expect(attempt), ["c1"]);
    }
    assert_eq!(audited(&group, kept).await[1..], ["promote to voter", "remove!", "remove"]);
    assert_fails(remove(&group, "c1", "c1").await, Code::FailedPrecondition, "the only voter");
    assert_fails(transfer(&group, "").await, Code::FailedPrecondition, "too few other voters");
    assert_fails(remove(&group, "c1", "c9").await, Code::NotFound, "not a member");
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_coordinators_stop_and_cannot_disturb_the_cluster() {
    // A member asks whether it was removed once it has had no leader for its election timeout.
    let mut group = Group::start_with(3, |config| {
        if config.name == "c1" {
            electing(config);
        }
    });
    group.settled(3).await;
    group.kill("c3");
    remove(&group, "c2", "c3").await.expect("dead member");
    assert_eq!(remove(&group, "c2", "c1").await.expect("leader"), ["c2"]);
    let term = definite(|| group.status("c2")).await.expect("status").term;
    assert!(group.fault("c1").await.message.contains("was removed"));
    // Together, the two are a majority of the membership that c3 remembers.
    group.start_one("c1");
    group.start_electing("c3");
    for name in ["c1", "c3"] {
        assert!(group.fault(name).await.message.contains("was removed"));
    }
    assert_eq!(group.status("c2").await.expect("status").term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn added_coordinator_votes_only_after_it_has_joined() {
    let mut group = Group::ready(1).await;
    let config = group.join_config("c2", "c1");
    for added in [true, false] {
        assert_eq!(add(&group, "c2", &config.listen).await.expect("registered"), added);
    }
    let (taken, other) = (&config.listen, &free_address());
    assert_fails(add(&group, "c3", taken).await, Code::AlreadyExists, "belongs to coordinator c2");
    assert_fails(add(&group, "c2", other).await, Code::AlreadyExists, "already a member");
    assert_fails(transfer(&group, "c2").await, Code::FailedPrecondition, "not a voter");
    group.apply("c1", "r1", "orders").await.expect("c1 is still a quorum");
    group.run(config);
    group.settled(2).await;
    assert_eq!(transfer(&group, "").await.expect("transferred"), "c2");
    group.settled(2).await;
    assert_eq!(remove(&group, "c2", "c1").await.expect("removed"), ["c2"]);
    assert_eq!(group.status("c2").await.expect("status").members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_moves_with_its_data_but_not_onto_another_member() {
    let mut group = Group::ready(2).await;
    let reserved = TcpListener::bind("127.0.0.1:0").expect("bind");
    let taken = reserved.local_addr().expect("address").to_string();
    add(&group, "c3", &taken).await.expect("registered");
    let (old, new) = (group.address("c2"), free_address());
    group.stop("c2").await;
    group.run(CoordinatorConfig { advertise: Some(taken), ..group.config("c2") });
    assert!(group.fault("c2").await.message.contains("belongs to coordinator c3"));

    // The quorum depends on the member that moves.
    group.run(CoordinatorConfig { listen: new.clone(), ..group.config("c2") });
    group.settled(2).await;
    let action = format!("change address from {old} to {new}");
    eventually(&action, async || audited(&group, "c2").await.contains(&action).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_coordinator_does_not_start() {
    let mut group = Group::ready(1).await;
    group.stop("c1").await;
    let data_dir = group.directory("copy");
    std::fs::create_dir(&data_dir).expect("directory");
    for file in ["log.redb", "state.redb"] {
        std::fs::copy(group.directory("c1").join(file), data_dir.join(file)).expect("copy");
    }
    group.start_one("c1");
    group.settled(1).await;
    let copy = CoordinatorConfig { data_dir, listen: free_address(), ..group.config("c1") };
    let give_up = tokio::time::sleep(crate::group::WAIT_TIMEOUT);
    let fault = tidewire_coordinator::run(copy, give_up).await.expect_err("refused");
    assert_eq!(fault.message, format!("it is already running at {}", group.address("c1")));
}
