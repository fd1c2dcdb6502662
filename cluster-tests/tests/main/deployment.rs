//! The shipped deployment files and guides, and clusters that span hosts.

mod compose;
mod getting_started;
mod helm;
mod ipv6;
mod network_partitions;
mod prometheus;

use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::tools;
use tidewire_testbed::wait::TIMEOUT;

/// An HTTP client that uses no proxy, and returns responses with any status.
fn http() -> ureq::Agent {
    let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
    config.timeout_global(Some(TIMEOUT)).build().into()
}

fn promtool(arguments: &[&str]) -> Command {
    let mut command = tools::require("promtool", "apt install prometheus").unwrap();
    command.args(arguments).current_dir(repository_path("docker/monitoring"));
    command
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
