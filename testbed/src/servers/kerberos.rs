//! MIT's key distribution center (KDC) on loopback, and a broker that requires its tickets.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::free_port;
use super::kafka::{KafkaOptions, Listener};
use crate::process::{self, Process};
use crate::scratch::Scratch;
use crate::tools;

/// The realm of all principals.
pub const REALM: &str = "TIDEWIRE.TEST";
const BROKER: &str = "kafka/127.0.0.1";

/// A running KDC. Dropping it stops the server and deletes its files.
#[derive(Debug)]
pub struct Kdc {
    // Declared first so that the process stops before its directory is removed.
    _process: Process,
    folder: Scratch,
}

impl Kdc {
    /// Creates the realm with a keytab for each of `clients`, whose tickets are valid for
    /// `lifetime`.
    pub fn start(clients: &[&str], lifetime: Duration) -> Result<Self> {
        let folder = Scratch::new("tidewire-kdc-")?;
        let port = free_port()?;
        let home = folder.path().display();
        let plugins = plugin_setting()?;
        let settings = format!(
            "[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n\
             dns_canonicalize_hostname = false\nrdns = false\nudp_preference_limit = 1\nqualify_shortname = \"\"\n\
             [realms]\n{REALM} = {{\nkdc = 127.0.0.1:{port}\nkdc_listen = \"\"\nkdc_tcp_listen = 127.0.0.1:{port}\n\
             database_name = {home}/principals\nkey_stash_file = {home}/stash\n}}\n\
             [dbmodules]\n{plugins}\n[logging]\nkdc = FILE:{home}/kdc.log\n"
        );
        let config = folder.path().join("krb5.conf");
        fs::write(&config, settings)?;

        let command = |program: &str| {
            let mut command = Command::new(program);
            command.env("KRB5_CONFIG", &config).env("KRB5_KDC_PROFILE", &config);
            command
        };
        process::run(command("kdb5_util").args(["create", "-s", "-P", "made-up"]))?;
        let seconds = lifetime.as_secs();
        for (name, limit) in clients.iter().map(|name| (*name, seconds)).chain([(BROKER, 3_600)]) {
            let keytab = keytab(folder.path(), name);
            for query in [
                format!("addprinc -randkey +requires_preauth -maxlife \"{limit} seconds\" {name}"),
                format!("ktadd -k {} {name}", keytab.display()),
            ] {
                process::run(command("kadmin.local").args(["-q", &query]))?;
            }
        }

        let mut server = Process::spawn(
            "the KDC",
            command("krb5kdc").arg("-n"),
            &folder.path().join("output.log"),
        )?;
        server.wait_ready(Duration::from_secs(60), || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        })?;
        Ok(Self { _process: server, folder })
    }

    /// Returns the path of `krb5.conf`, for `KRB5_CONFIG`.
    #[must_use]
    pub fn config(&self) -> String {
        self.folder.path().join("krb5.conf").display().to_string()
    }

    /// Returns the path of a client's keytab.
    #[must_use]
    pub fn keytab(&self, name: &str) -> String {
        keytab(self.folder.path(), name).display().to_string()
    }

    /// Counts the ticket-granting tickets with which a client has obtained a ticket for the broker.
    #[must_use]
    pub fn used_tickets(&self, client: &str) -> usize {
        let log = fs::read_to_string(self.folder.path().join("kdc.log")).unwrap_or_default();
        let issue = format!(" {client}@{REALM} for {BROKER}@");
        // Each ticket-granting ticket has its own time of authentication.
        let lines = log.lines().filter(|it| it.contains("ISSUE") && it.contains(&issue));
        let times = lines.filter_map(|it| it.split("authtime ").nth(1)?.split(',').next());
        times.collect::<std::collections::BTreeSet<_>>().len()
    }

    /// Returns the options of a broker with a GSSAPI listener, and its port. Sessions end after
    /// five seconds unless the client reauthenticates.
    pub fn broker(&self) -> Result<(KafkaOptions, u16)> {
        let module = format!(
            "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true isInitiator=false \
             keyTab=\"{}\" principal=\"{BROKER}@{REALM}\";",
            self.keytab(BROKER)
        );
        let settings = [
            ("sasl.enabled.mechanisms", "GSSAPI".to_owned()),
            ("sasl.kerberos.service.name", "kafka".to_owned()),
            ("gssapi.connections.max.reauth.ms", "5000".to_owned()),
            ("gssapi.sasl.jaas.config", module),
        ];
        let port = free_port()?;
        let options = KafkaOptions {
            settings: settings
                .map(|(name, value)| (format!("listener.name.kerberos.{name}"), value))
                .into(),
            listeners: vec![Listener { name: "KERBEROS", protocol: "SASL_PLAINTEXT", port }],
            java: vec![format!("-Djava.security.krb5.conf={}", self.config())],
            ..KafkaOptions::default()
        };
        Ok((options, port))
    }
}

/// Names the database plugins beside the KDC, which it would not find in a Debian package that is
/// only unpacked. Other layouts need no setting.
fn plugin_setting() -> Result<String> {
    let kdc = tools::find("krb5kdc").context("krb5kdc is not on PATH")?;
    for entry in fs::read_dir(kdc.with_file_name("../lib"))? {
        let plugins = entry?.path().join("krb5/plugins/kdb");
        if plugins.is_dir() {
            return Ok(format!("db_module_dir = {}", plugins.display()));
        }
    }
    Ok(String::new())
}

fn keytab(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{}.keytab", name.replace('/', "-")))
}
