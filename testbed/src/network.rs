//! Several hosts on one machine, built from Linux namespaces. Needs root.
//!
//! Each [`Host`] has its own network stack, and copy-on-write views of `/etc`, `/usr` and `/var`,
//! so it can install packages and use production paths and ports. A bridge in a further namespace
//! connects the hosts. The machine's own interfaces, routes and firewall are never changed, and the
//! hosts have no route to it: [`Host::forward`] gives them access to a test server.

mod forward;
mod host;
mod loopback;
mod namespace;

use std::net::Ipv4Addr;
use std::ops::Index;
use std::path::Path;

use anyhow::{Context, Result, ensure};

pub use self::host::{Host, Partition};
pub use self::loopback::Loopback;
use self::namespace::Namespace;
use crate::admission::Fixture;
use crate::scratch::Scratch;
use crate::tools;

/// Hosts on one subnet, indexed by name. Dropping it kills their processes and removes them.
#[derive(Debug)]
pub struct Network {
    hosts: Vec<Host>,
    _switch: Namespace,
    folder: Scratch,
}

impl Network {
    /// Creates one host per name. Every host resolves all of the names. Needs root, iproute2 and
    /// nftables.
    pub fn new(names: &[impl AsRef<str>]) -> Result<Self> {
        Fixture::Heavy.declare();
        ensure!(
            rustix::process::geteuid().is_root(),
            "run this test as root: it creates namespaces"
        );
        tools::require("ip", "apt install iproute2")?;
        tools::require("nft", "apt install nftables")?;
        let folder = Scratch::new("tidewire-network-")?;
        let switch = Namespace::new()?;
        switch.ip("link add name switch up type bridge")?;

        let mut hosts = Vec::new();
        let mut table = "127.0.0.1 localhost\n".to_owned();
        for (index, name) in names.iter().map(AsRef::as_ref).enumerate() {
            let number = u8::try_from(index + 1).context("too many hosts")?;
            let address = Ipv4Addr::new(192, 0, 2, number);
            let namespace = Namespace::new()?;
            let peer = format!("peer name eth0 netns {}", namespace.name());
            switch.ip(&format!("link add name port{number} up master switch type veth {peer}"))?;
            namespace.ip(&format!("address add {address}/24 dev eth0"))?;
            namespace.ip("link set eth0 up")?;
            namespace.ip("link set lo up")?;
            hosts.push(Host::boot(name, address, namespace, folder.path())?);
            table.push_str(&format!("{address} {name}\n"));
        }
        hosts.iter().try_for_each(|host| host.write("/etc/hosts", &table))?;
        Ok(Self { hosts, _switch: switch, folder })
    }

    /// Returns the hosts in the order of their creation.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns a temporary directory that the test and all hosts share.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }
}

impl Index<&str> for Network {
    type Output = Host;

    fn index(&self, name: &str) -> &Host {
        let host = self.hosts.iter().find(|host| host.name() == name);
        host.unwrap_or_else(|| panic!("no host is named {name}"))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn hosts_have_private_files_and_reach_only_forwarded_ports() {
        let network = Network::new(&["a", "b"]).unwrap();
        network["a"].write("/etc/tidewire-host-test", "a").unwrap();
        assert_eq!(network["a"].shell("cat /etc/tidewire-host-test").unwrap(), "a");
        network["b"].shell("test ! -e /etc/tidewire-host-test").unwrap();
        assert!(!Path::new("/etc/tidewire-host-test").exists());

        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        thread::spawn(move || server.accept().unwrap().0.write_all(b"hello").unwrap());
        network["a"].forward(80, port).unwrap();
        assert!(network["b"].shell(&format!("cat < /dev/tcp/localhost/{port}")).is_err());
        assert_eq!(network["b"].shell("cat < /dev/tcp/a/80").unwrap(), "hello");
    }
}
