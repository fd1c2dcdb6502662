//! The scenarios with a standby. Only its statements fail, because the others cover the primary and
//! Kafka.

use anyhow::{Result, ensure};
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, PostgresAddress};
use tidewire_testbed::wait;

use super::Fixture;
use crate::servers::PostgresPair;
use crate::sweep::run::{Run, expect};

/// Repeats `round` on a running task whose document has `lines`.
fn with_standby(
    run: &Run<'_>,
    lines: &str,
    round: impl Fn(&mut Fixture<'_>) -> Result<()>,
) -> Result<()> {
    let pair = PostgresPair::start(POSTGRES_VERSION)?;
    let standby = Some(run.lane.proxy_for(pair.standby.address())?.port);
    let address = PostgresAddress { standby, ..pair.address() };
    let mut fixture = Fixture::on(run, address.connect()?)?;
    let source =
        format!("source.hosts: [{}]\nsource.database: {}", address.hosts(), address.database);
    let document =
        fixture.document(lines)?.with(&source).brokers("target", &fixture.target.bootstrap());

    run.repeat(|| run.start(&document))?;
    fixture.finish()?;
    run.rounds(|| round(&mut fixture))?;
    run.delete_task()
}

/// A standby that does not answer must not pass for one without the slot, which would start a
/// repair.
pub(super) fn resume(run: &Run<'_>) -> Result<()> {
    with_standby(run, "source.readFrom: standby\nsource.onSlotLoss: repair", |fixture| {
        run.task("pause --wait")?;
        fixture.insert(Some('c'))?;
        run.step(|| {
            run.resume()?;
            run.catch_up()?;
            fixture.check()
        })?;
        fixture.finish()
    })
}

pub(super) fn recover(run: &Run<'_>) -> Result<()> {
    with_standby(run, "source.readFrom: standby", |fixture| {
        run.repeat(|| run.task("pause --release-slot"))?;
        fixture.write_missed_changes()?;
        fixture.restore_changes(|| run.recover())?;
        let slots = "SELECT FROM pg_replication_slots WHERE slot_type = 'logical'";
        expect("the slots of the primary", &fixture.client.query(slots, &[])?.len(), &0)
    })
}

/// The standby has no copy of the slot, so the answer must never be `yes`.
pub(super) fn verdict(run: &Run<'_>) -> Result<()> {
    with_standby(run, "source.slot.failover: off", |fixture| {
        run.task("pause --wait")?;
        run.step(|| {
            run.resume()?;
            let verdict = wait::until("the hosts are inspected", || {
                let verdict = run.lane.cluster.task(run.name)?["sourceFailover"].take();
                anyhow::Ok(
                    Some(verdict)
                        .filter(|it| it["survives"] == "yes" || it["problems"][0].is_object()),
                )
            })?;
            ensure!(verdict["survives"] != "yes", "{verdict}");
            Ok(())
        })?;
        fixture.finish()
    })
}
