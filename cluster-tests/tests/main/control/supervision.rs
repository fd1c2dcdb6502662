//! A member either works or exits, whatever happens to its log or its background tasks.

use std::process::Command;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;

#[test]
fn node_with_a_full_log_disk_takes_a_task_over() -> Result<()> {
    let mut task = super::support::disruptable("full-log", 1, 1).start();
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" node --name full --coordinators "$1" 2>/dev/full"#]);
    command.arg(tidewire_testbed::cluster::binary()?).arg(&task.cluster.endpoints[0]);
    let _node = Process::spawn("full", &mut command, &task.cluster.folder().join("full.log"))?;

    task.cluster.kill("node-1")?;
    task.insert(1..=3);
    task.wait_for(|status| status["shards"][0]["node"] == "full");
    assert_eq!(task.ids(), [1, 2, 3]);
    Ok(())
}
