//! Tests of the failover verdict, the choice of a host, and stale copies.

use std::time::Duration;

use tidewire_shared::documents::spec::{Managed, PostgresSource};
use tidewire_shared::{Lsn, Survival};

use super::*;

const INTERVAL: Duration = Duration::from_secs(10);

fn slot(confirmed: u64) -> SlotFacts {
    SlotFacts {
        restart_lsn: Some(Lsn(confirmed)),
        confirmed_flush: Some(Lsn(confirmed)),
        ..SlotFacts::default()
    }
}

fn failover_slot(confirmed: u64, synced: bool) -> SlotFacts {
    SlotFacts { failover: true, synced, ..slot(confirmed) }
}

fn standby(name: &str, version_num: u32, slot: Option<SlotFacts>) -> HostFacts {
    HostFacts {
        address: name.to_owned(),
        started_at: name.to_owned(),
        version_num,
        in_recovery: true,
        wal_end: Lsn(1_000),
        replayed: Lsn(1_000),
        slot,
        is_logical: true,
        sends_feedback: true,
        syncs_slots: version_num >= 170_000,
        upstream_slot: name.to_owned(),
        ..HostFacts::default()
    }
}

/// The primary `a` and its standby `b`.
fn pair(major: u32, own: Option<SlotFacts>, copy: Option<SlotFacts>) -> Topology {
    let connected_standbys = vec![Some("b".to_owned())];
    let primary =
        HostFacts { in_recovery: false, connected_standbys, ..standby("a", major * 10_000, own) };
    Topology::new(primary, vec![Ok(standby("b", major * 10_000, copy))])
}

fn down(address: &str) -> Fault {
    Fault::new(FaultKind::SourceUnreachable, address, "Connection refused")
}

fn verdict(
    source: &PostgresSource,
    topology: &Topology,
    copies: &CopyTracker,
) -> (Survival, String) {
    let verdict = FailoverCheck { source, slot: "s", topology, copies: Some(copies) }.verdict();
    (verdict.survives, format!("{:?}", verdict.problems))
}

fn stale(copies: &CopyTracker, topology: &Topology, read_from: ReadFrom) -> String {
    copies.stale(topology, read_from).iter().map(|host| host.address.as_str()).collect()
}

#[test]
fn synchronized_slot_survives_only_if_every_standby_is_ready() {
    let expect = |expected, reason: &str, change: fn(&mut Topology)| {
        let mut topology =
            pair(17, Some(failover_slot(500, false)), Some(failover_slot(400, true)));
        change(&mut topology);
        let (survives, problems) =
            verdict(&PostgresSource::default(), &topology, &CopyTracker::default());
        assert!(survives == expected && problems.contains(reason), "{survives} {problems}");
    };
    expect(Survival::Yes, "[]", |_| {});
    expect(Survival::No, "no usable copy", |it| it.others[0].slot = None);
    expect(Survival::No, "no usable copy", |it| {
        it.others[0].slot.as_mut().unwrap().temporary = true
    });
    expect(Survival::No, "hot_standby_feedback", |it| it.others[0].sends_feedback = false);
    expect(Survival::No, "physical slot", |it| it.others[0].upstream_slot.clear());
    expect(Survival::No, "lacks WAL", |it| it.others[0].wal_end = Lsn(499));
    expect(Survival::No, "its own slot", |it| it.others[0].awaited_slots = vec!["b".to_owned()]);
    expect(Survival::No, "sync_replication_slots", |it| {
        it.others.push(HostFacts { syncs_slots: false, ..standby("c", 170_000, None) });
    });
    expect(Survival::Unknown, "retains WAL", |it| it.others[0].syncs_slots = false);
    expect(Survival::Unknown, "drop it", |it| it.others[0].slot = Some(failover_slot(400, false)));
    expect(Survival::Unknown, "not be inspected", |it| it.unreachable.push(down("c")));
    expect(Survival::Unknown, "does not stream", |it| it.primary.connected_standbys = vec![None]);
    expect(Survival::Unknown, "no such slot", |it| {
        it.others[0].awaited_slots = vec!["a".to_owned()]
    });
    expect(Survival::Unknown, "1 of the 2", |it| it.primary.connected_standbys.push(None));
    expect(Survival::Unknown, "accepts writes", |it| it.others[0].in_recovery = false);
    expect(Survival::Unknown, "[]", |it| {
        it.others.clear();
        it.primary.connected_standbys.clear();
    });
}

#[test]
fn advice_under_patroni_follows_from_what_the_standbys_have() {
    let source = PostgresSource {
        slot: Managed::Existing("s".to_owned()),
        database: "it's".to_owned(),
        ..PostgresSource::default()
    };
    let judge = |own, copy| {
        let mut topology = pair(17, Some(own), copy);
        topology.others[0].has_patroni = true;
        verdict(&source, &topology, &CopyTracker::default())
    };
    assert_eq!(judge(slot(500), Some(slot(500))), (Survival::Yes, "[]".to_owned()));
    let (_, missing) = judge(slot(500), None);
    assert!(
        missing.contains("slots.s={type: logical") && !missing.contains("FAILOVER"),
        "{missing}"
    );
    assert!(judge(failover_slot(500, false), Some(slot(400))).1.contains("(FAILOVER false)"));
}

#[test]
fn unmarked_copy_is_stale_only_if_it_has_never_advanced() {
    let after = |positions: &[u64]| {
        let (mut copies, mut topology) = (CopyTracker::default(), Topology::default());
        for position in positions {
            topology = pair(15, Some(slot(500)), Some(slot(*position)));
            copies.observe(&topology, INTERVAL, INTERVAL * 2);
        }
        let (survives, _) = verdict(&PostgresSource::default(), &topology, &copies);
        format!("{survives} {}", stale(&copies, &topology, ReadFrom::Primary))
    };
    assert_eq!(after(&[100, 100]), "unknown ");
    assert_eq!(after(&[100, 100, 100]), "unknown b");
    assert_eq!(after(&[100, 200, 200]), "yes ");
    assert_eq!(after(&[100, 200, 200, 200, 200]), "unknown ");
    assert_eq!(after(&[500, 500, 500, 500]), "yes ");
}

#[test]
fn failover_slot_of_a_standby_is_stale_only_beside_its_successor() {
    let stale = |topology: &Topology| stale(&CopyTracker::default(), topology, ReadFrom::Primary);
    let kept = Some(failover_slot(600, false));
    let mut topology = pair(17, Some(failover_slot(500, true)), kept.clone());
    assert_eq!(stale(&topology), "b");
    topology.primary.connected_standbys.clear();
    assert_eq!(stale(&topology), "", "it may be the real primary, restarting in recovery");
    assert_eq!(stale(&pair(17, None, kept)), "");
    assert_eq!(stale(&pair(17, Some(failover_slot(500, false)), Some(slot(1)))), "b");
    assert_eq!(stale(&pair(17, Some(failover_slot(500, false)), Some(failover_slot(1, true)))), "");
}

#[test]
fn slot_is_read_where_it_has_confirmed_the_most() {
    let host =
        |topology: &Topology, read_from| topology.slot_host(read_from).map(|it| it.address.clone());
    let mut topology = pair(16, Some(slot(100)), Some(slot(500)));
    topology.others.push(standby("c", 160_000, Some(slot(200))));
    assert_eq!(host(&topology, ReadFrom::Primary).unwrap(), "a");
    assert_eq!(host(&topology, ReadFrom::Standby).unwrap(), "b");
    assert_eq!(stale(&CopyTracker::default(), &topology, ReadFrom::Standby), "ca");
    topology.others[0].has_diverged = true;
    assert_eq!(host(&topology, ReadFrom::Standby).unwrap(), "c");
    assert_eq!(host(&pair(16, Some(slot(5)), Some(slot(5))), ReadFrom::Standby).unwrap(), "a");
    assert_eq!(host(&pair(17, None, Some(failover_slot(5, true))), ReadFrom::Standby), None);
}

#[test]
fn slot_is_not_taken_for_lost_while_a_host_does_not_answer() {
    let mut topology = pair(16, None, None);
    assert!(topology.check_slot_is_known(ReadFrom::Standby).is_ok());
    topology.unreachable.push(down("c"));
    assert!(topology.check_slot_is_known(ReadFrom::Standby).is_err());
    assert!(topology.check_slot_is_known(ReadFrom::Primary).is_ok());
}

#[test]
fn second_address_of_a_server_and_other_clusters_are_left_out() {
    let primary = pair(17, Some(slot(5)), None).primary;
    let proxy = HostFacts { address: "proxy".to_owned(), ..primary.clone() };
    let foreign = HostFacts { system_id: 7, ..standby("c", 170_000, Some(slot(1))) };
    assert_eq!(Topology::new(primary, vec![Ok(proxy), Ok(foreign)]).others, []);
}

#[test]
fn slot_of_a_former_primary_is_not_taken_for_a_permanent_one() {
    let mut topology = pair(15, Some(slot(500)), Some(slot(300)));
    topology.primary.has_patroni = true;
    assert_eq!([200, 400].map(|start| topology.has_permanent_slot(Lsn(start))), [true, false]);
}

#[test]
fn standby_of_19_needs_logical_wal_only_to_decode() {
    let replica = |version_num| HostFacts { is_logical: false, ..standby("b", version_num, None) };
    assert!(feedback_obstacle(&replica(180_000)).is_some());
    assert_eq!(feedback_obstacle(&replica(190_000)), None);
    let fault = decoding_obstacle(&replica(190_000)).unwrap();
    assert!(fault.remedy.text().contains("on the primary"), "{fault}");
}
