//! Tasks that log in to a broker with tickets from a real KDC.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::kerberos::{Kdc, REALM};

/// The source and the target have different principals.
#[test(guarantee = "Delivery is exact across Kerberos ticket renewals")]
#[ignore = "needs a KDC"]
fn copy_is_exact_across_ticket_renewals() -> Result<()> {
    let kdc = Kdc::start(&["reader", "writer", "unlisted"], Duration::from_secs(20))?;
    let [(source, source_port), (target, target_port)] = [kdc.broker()?, kdc.broker()?];
    let cluster = TestCluster::with(ClusterOptions {
        env: vec![("KRB5_CONFIG".to_owned(), kdc.config())],
        node_args: ["reader", "writer"].map(|it| format!("--allow-file={}", kdc.keytab(it))).into(),
        ..ClusterOptions::of(1, 2)
    })?;
    let login = |port: u16, principal: &str, keytab: &str| {
        let kerberos =
            format!("{{principal: '{principal}@{REALM}', keytab: {}}}", kdc.keytab(keytab));
        format!(
            "{{brokers: ['127.0.0.1:{port}'], security: {{protocol: sasl_plaintext, mechanism: GSSAPI, kerberos: {kerberos}}}}}"
        )
    };
    let mut task = CopyTask::between(Broker::start(source), Broker::start(target), cluster);
    let lines = format!(
        "shards: 1\nsource: {}\ntarget: {}",
        login(source_port, "reader", "reader"),
        login(target_port, "writer", "writer")
    );
    task.prove_under_load(&lines, |task| {
        faults::kill_owner(task)?;
        task.wait_healthy();
        let epoch = || task.status()["shards"][0]["epoch"].as_u64().unwrap();
        let tickets = || ["reader", "writer"].map(|client| kdc.used_tickets(client));
        let (before, [read, written]) = (epoch(), tickets());
        // The ticket from before has expired when the third one after it is in use.
        until("three renewals", || tickets()[0] >= read + 3 && tickets()[1] >= written + 3);
        task.wait_for_more_records()?;
        assert_eq!(epoch(), before, "a renewal has restarted the task");
        Ok(())
    })?;

    for (principal, keytab, fragments) in [
        ("writer", "reader", ["Kerberos principal writer@", "klist -k"]),
        ("$(false)", "writer", ["Kerberos principal $(false)@", "klist -k"]),
        ("unlisted", "unlisted", ["is not allowed", "allowFiles"]),
    ] {
        let document = task.document(&format!("target: {}", login(target_port, principal, keytab)));
        let output =
            task.cluster.output(&format!("task precheck -f {}", task.cluster.file(document)));
        assert_mentions(&format!("{output:?}"), &fragments);
    }
    Ok(())
}
