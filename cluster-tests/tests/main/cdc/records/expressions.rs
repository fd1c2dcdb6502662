//! Regular expressions that cannot be evaluated.

use tidewire_cluster_tests::prelude::*;

fn mask(expression: &str) -> String {
    format!("objects.0.masks: [{{matching: ['{expression}'], replace: '***'}}]")
}

#[test(guarantee = "A mask that cannot be evaluated reveals nothing")]
fn mask_that_cannot_be_evaluated_reveals_nothing() {
    let mut task = CdcTask::named("complex-mask")
        .format(Format::CanalJson)
        .with(&mask(r"(?:[\w.]+_?)*ssn(?!_hash)|.*card_number"))
        .start();
    task.sql("ALTER TABLE t ADD customer_payment_card_number text");
    task.sql("INSERT INTO t VALUES (1, 'x', 'hidden')");
    until("the task fails or delivers", || {
        task.status()["phase"] == "Failed" || !kafka().values("complex-mask").is_empty()
    });
    assert_eq!(kafka().values("complex-mask").concat(), "");
    for command in ["get", "precheck"] {
        assert_mentions(
            &task.output(command).stdout,
            &["backtracking", "customer_payment_card_number"],
        );
    }

    task.update(&mask(".*card_number"));
    task.resume();
    task.catch_up();
    let delivered = kafka().values("complex-mask").concat();
    assert!(delivered.contains("***") && !delivered.contains("hidden"), "{delivered}");
}
