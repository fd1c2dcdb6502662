//! What the development commands and the tests need from the system.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use tidewire_testbed::{process, tools};

use self::Probe::{Ipv6, Jdk, Library, Program, Root, SaslPlugin};
use crate::screen;

/// Kafka 4 needs this release of Java.
const OLDEST_JDK: u32 = 17;

/// How a prerequisite is recognized.
#[derive(Clone, Copy, Debug)]
enum Probe {
    /// It is on `PATH`.
    Program(&'static str),
    /// pkg-config knows it.
    Library(&'static str),
    /// It is a file among the plugins of Cyrus SASL.
    SaslPlugin(&'static str),
    Ipv6,
    Jdk,
    Root,
}

/// Something that must be present, and the Debian package that provides it, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prerequisite(Probe, Option<&'static str>);

const fn program(name: &'static str, package: &'static str) -> Prerequisite {
    Prerequisite(Program(name), Some(package))
}

/// For compiling the binary.
pub(crate) const BUILD: &[Prerequisite] = &[
    program("cc", "build-essential"),
    program("c++", "build-essential"),
    program("make", "build-essential"),
    program("pkg-config", "pkg-config"),
    Prerequisite(Library("openssl"), Some("libssl-dev")),
    Prerequisite(Library("zlib"), Some("zlib1g-dev")),
];
/// For compiling it with the feature `kerberos`.
pub(crate) const KERBEROS_BUILD: &[Prerequisite] = &[
    Prerequisite(Library("libsasl2"), Some("libsasl2-dev")),
    Prerequisite(Library("krb5-gssapi"), Some("libkrb5-dev")),
];
/// For downloading and running PostgreSQL and Kafka.
pub(crate) const SERVERS: &[Prerequisite] = &[
    Prerequisite(Jdk, Some("default-jdk-headless")),
    program("mvn", "maven"),
    program("find", "findutils"),
    program("tar", "tar"),
    program("xz", "xz-utils"),
];
/// For tests of all kinds.
pub(crate) const TESTS: &[Prerequisite] = &[
    program("curl", "curl"),
    program("git", "git"),
    program("openssl", "openssl"),
    program("prlimit", "util-linux"),
];
/// For the static checks.
pub(crate) const CHECKS: &[Prerequisite] =
    &[program("git", "git"), program("npm", "npm"), program("shellcheck", "shellcheck")];

/// What a test names in `#[ignore = "needs …"]`.
#[derive(Debug)]
pub(crate) struct Need {
    pub(crate) name: &'static str,
    /// Whether its tests run without `--all`.
    pub(crate) is_default: bool,
    pub(crate) prerequisites: &'static [&'static [Prerequisite]],
}

/// The runner builds it.
pub(crate) const PREVIOUS_RELEASE: &str = "the previous release";

const PROMETHEUS: &[Prerequisite] =
    &[program("prometheus", "prometheus"), program("promtool", "prometheus")];
const KDC: &[Prerequisite] = &[
    Prerequisite(SaslPlugin("libgssapiv2.so"), Some("libsasl2-modules-gssapi-mit")),
    program("krb5kdc", "krb5-kdc"),
    program("kadmin.local", "krb5-admin-server"),
];
const IMAGE_TOOLS: &[Prerequisite] = &[
    program("apt-get", "apt"),
    program("dpkg-shlibdeps", "dpkg-dev"),
    program("bwrap", "bubblewrap"),
    program("umoci", "umoci"),
];
const CONTROL_PLANE: &[Prerequisite] = &[
    Prerequisite(Program("etcd"), None),
    Prerequisite(Program("kube-apiserver"), None),
    Prerequisite(Program("kube-controller-manager"), None),
    Prerequisite(Program("kubectl"), None),
];
const OTHER_USER: &[Prerequisite] = &[Prerequisite(Root, None), program("setpriv", "util-linux")];
const NAMESPACES: &[Prerequisite] =
    &[Prerequisite(Root, None), program("ip", "iproute2"), program("nft", "nftables")];

pub(crate) const NEEDS: &[Need] = &[
    Need::by_default("a browser", &[&[program("chromedriver", "chromium-driver")]]),
    Need::by_default("a JDK", &[SERVERS]),
    Need::by_default("a KDC", &[KERBEROS_BUILD, KDC]),
    Need::by_default("another user", &[OTHER_USER]),
    Need::by_default("IPv6", &[&[Prerequisite(Ipv6, None)]]),
    Need::by_default("Prometheus", &[PROMETHEUS]),
    Need::by_default("psql", &[&[program("psql", "postgresql-client")]]),
    Need::with_all("Compose", &[&[Prerequisite(Program("docker-compose"), None)]]),
    Need::with_all("Go", &[&[program("go", "golang-go")]]),
    Need::with_all("Helm", &[&[Prerequisite(Program("helm"), None)]]),
    Need::with_all("image tools", &[IMAGE_TOOLS]),
    Need::with_all("Kubernetes", &[CONTROL_PLANE]),
    Need::with_all("micromamba", &[&[Prerequisite(Program("micromamba"), None)]]),
    Need::with_all("npm and pip", &[&[program("npm", "npm"), program("pip3", "python3-pip")]]),
    Need::with_all("pip", &[&[program("pip3", "python3-pip")]]),
    Need::with_all("root", &[NAMESPACES]),
    Need::with_all("Valgrind", &[&[program("valgrind", "valgrind")]]),
    Need::with_all(PREVIOUS_RELEASE, &[]),
];

impl Need {
    const fn by_default(name: &'static str, prerequisites: &'static [&[Prerequisite]]) -> Self {
        Self { name, is_default: true, prerequisites }
    }

    const fn with_all(name: &'static str, prerequisites: &'static [&[Prerequisite]]) -> Self {
        Self { name, is_default: false, prerequisites }
    }
}

impl Probe {
    fn succeeds(self) -> bool {
        let pkg_config =
            |arguments: [&str; 2]| process::run(Command::new("pkg-config").args(arguments));
        match self {
            Program(name) => tools::find(name).is_some(),
            Library(name) => pkg_config(["--exists", name]).is_ok(),
            SaslPlugin(file) => pkg_config(["--variable=libdir", "libsasl2"])
                .is_ok_and(|folder| Path::new(folder.trim()).join("sasl2").join(file).exists()),
            Jdk => ["java", "javac", "jar"].into_iter().all(|program| {
                let version = process::run(Command::new(program).arg("--version"));
                version.is_ok_and(|version| java_release(&version) >= Some(OLDEST_JDK))
            }),
            Ipv6 => TcpListener::bind("[::1]:0").is_ok(),
            Root => rustix::process::geteuid().is_root(),
        }
    }

    fn name(self) -> String {
        match self {
            Program(name) | SaslPlugin(name) => name.to_owned(),
            Library(name) => format!("the headers of {name}"),
            Jdk => format!("JDK {OLDEST_JDK} or later"),
            Ipv6 => "the loopback address ::1".to_owned(),
            Root => "root privileges".to_owned(),
        }
    }
}

/// Reads 17 from `openjdk 17.0.15 2025-04-15`.
fn java_release(version: &str) -> Option<u32> {
    version.split_whitespace().nth(1)?.split(['.', '-']).next()?.parse().ok()
}

/// The prerequisites that this machine lacks.
#[derive(Debug)]
pub(crate) struct Missing(Vec<Prerequisite>);

impl Missing {
    /// Returns `None` if all are present.
    pub(crate) fn among(lists: &[&[Prerequisite]]) -> Option<Self> {
        let mut missing = lists.concat();
        missing.retain(|Prerequisite(probe, _)| !probe.succeeds());
        if missing.is_empty() { None } else { Some(Self(missing)) }
    }

    fn packages(&self) -> Vec<&'static str> {
        let packages = self.0.iter().filter_map(|Prerequisite(_, package)| *package);
        let distinct: BTreeSet<_> = packages.collect();
        distinct.into_iter().collect()
    }

    /// Names them all, and their packages.
    pub(crate) fn describe(&self) -> String {
        let names: Vec<_> = self.0.iter().map(|Prerequisite(probe, _)| probe.name()).collect();
        let names = names.join(", ");
        match self.packages().as_slice() {
            [] => names,
            packages => format!("{names} (on Debian: apt install {})", packages.join(" ")),
        }
    }
}

/// Fails with everything that is missing. For root on Debian, installs it first.
pub(crate) fn require(lists: &[&[Prerequisite]]) -> Result<()> {
    let mut missing = Missing::among(lists);
    if let Some(packages) = missing.as_ref().map(Missing::packages)
        && Root.succeeds()
        && Program("apt-get").succeeds()
    {
        screen::step(&format!("install {}", packages.join(", ")), || install(&packages))?;
        missing = Missing::among(lists);
    }
    match missing {
        Some(missing) => bail!("install these, and try again: {}", missing.describe()),
        None => Ok(()),
    }
}

fn install(packages: &[&str]) -> Result<()> {
    process::run(Command::new("apt-get").args(["update", "-qq"]))?;
    let mut apt = Command::new("apt-get");
    apt.env("DEBIAN_FRONTEND", "noninteractive");
    process::run(apt.args(["install", "-y", "-qq", "--no-install-recommends"]).args(packages))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_missing_is_named_together() {
        let programs = [program("no-a", "ab"), program("sh", "dash"), program("no-b", "ab")];
        let library = [Prerequisite(Library("no-c"), Some("c-dev"))];
        assert_eq!(
            Missing::among(&[&programs, &library]).unwrap().describe(),
            "no-a, no-b, the headers of no-c (on Debian: apt install ab c-dev)"
        );
        assert!(Missing::among(&[&programs[1..2]]).is_none());
    }

    #[test]
    fn java_release_is_read_from_each_tool() {
        let versions = ["openjdk 11.0.2 2019-01-15\nOpenJDK", "javac 21\n", "jar 26-ea", ""];
        assert_eq!(versions.map(java_release), [Some(11), Some(21), Some(26), None]);
    }
}
