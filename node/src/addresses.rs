//! The node's IP addresses, which a source or target with an allow-list must admit.

use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{Fault, FaultKind, Remedy};

/// Maximum number of addresses to list. A container host can have an address for each container.
const LISTED_MAX: usize = 8;

/// Returns the addresses that other hosts can reach, IPv4 first. Empty if they cannot be read.
pub(crate) fn local() -> Vec<String> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let reachable =
        interfaces.filter(|interface| !interface.is_loopback() && !interface.is_link_local());
    let mut addresses: Vec<_> = reachable.map(|interface| interface.ip()).collect();
    addresses.sort_by_key(std::net::IpAddr::is_ipv6);
    addresses.iter().take(LISTED_MAX).map(ToString::to_string).collect()
}

/// Appends the node's IP addresses to the remedy of an error that a firewall or `pg_hba.conf` can
/// cause.
pub(crate) fn add_to_fault(mut fault: Fault) -> Fault {
    use FaultKind::{SourceLogin, SourceUnreachable, TargetUnreachable};
    if matches!(fault.kind, SourceUnreachable | TargetUnreachable | SourceLogin) {
        extend(&mut fault.remedy, &local());
    }
    fault
}

/// Appends the node's IP addresses to the remedy of a failed connection check.
pub(crate) fn add_to_item(item: &mut CheckItem) {
    let is_connection = ["source_connect", "target_connect"].contains(&item.name.as_str());
    if is_connection && item.result == CheckResult::Fail {
        extend(&mut item.remedy, &local());
    }
}

fn extend(remedy: &mut Remedy, addresses: &[String]) {
    // Leave a remedy with commands unchanged, because the appended addresses would become part of a
    // command.
    if !addresses.is_empty() && !remedy.is_empty() && remedy.all_commands().is_empty() {
        let list = addresses.join(", ");
        *remedy =
            Remedy::from_text(format!("{} (this machine's IP addresses: {list})", remedy.text()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_prose_but_never_a_command() {
        let addresses = ["10.0.0.5".to_owned(), "fd00::5".to_owned()];
        let mut prose = Remedy::from("check pg_hba.conf");
        extend(&mut prose, &addresses);
        assert_eq!(
            prose.text(),
            "check pg_hba.conf (this machine's IP addresses: 10.0.0.5, fd00::5)"
        );
        let command = Remedy::run("resume the task", "tidewire task resume a");
        let mut extended = command.clone();
        extend(&mut extended, &addresses);
        assert_eq!(extended, command);
    }
}
