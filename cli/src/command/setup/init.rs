//! Implements `tidewire cluster init`.
//!
//! Each member's directory is self-contained, with paths relative to its configuration file, so it
//! can be copied or mounted anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::{Value, json};
use tidewire_client::CommandError;
use tidewire_coordinator::{create_key_file, generate_token, hash_token};
use tidewire_shared::HostPort;
use tidewire_tls::issue::{CertificateAuthority, IssuedCertificate};
use tidewire_tls::{CertificateRole, PeerIdentity};

use crate::args::setup::{CoordinatorAddress, InitClusterArgs};
use crate::cert_dir::{self, ADMIN_DIR, ADMIN_TOKEN, CA_CERT, CA_KEY, CERT, KEY, SECRET_KEY};
use crate::output::{OutputFormat, print, warn};
use crate::target::ClusterTarget;
use crate::{input, private_file, profile};

/// The file name of the administrator's profile. The file is written last, so it marks a complete
/// directory.
const PROFILE: &str = "profile.yaml";

/// The files of a cluster, which is also the command's output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Layout<'a> {
    created: bool,
    dir: &'a Path,
    endpoints: Vec<String>,
    ca: PathBuf,
    token_file: PathBuf,
    profile: PathBuf,
    members: Vec<Member<'a>>,
}

#[derive(Serialize)]
struct Member<'a> {
    /// `None` if all members of the role share the directory.
    name: Option<&'a str>,
    role: &'static str,
    dir: PathBuf,
    config: PathBuf,
    /// The coordinators that use the directory. Empty for nodes.
    #[serde(skip)]
    coordinators: &'a [CoordinatorAddress],
}

impl Member<'_> {
    /// Returns the indented line with the command that starts the member.
    fn start_command(&self) -> String {
        let flags = match (self.name, self.coordinators) {
            (Some(_), _) => "",
            (None, []) => " --name NAME",
            // The shared configuration has the listen address of the first coordinator.
            (None, [first, others @ ..])
                if others.iter().any(|other| {
                    listen_address(&other.address()) != listen_address(&first.address())
                }) =>
            {
                " --name NAME --listen HOST:PORT --advertise HOST:PORT --data-dir DIR"
            }
            (None, _) => " --name NAME --advertise HOST:PORT --data-dir DIR",
        };
        format!("     tidewire {} --config {}{flags}\n", self.role, self.config.display())
    }
}

pub(super) fn run(args: &InitClusterArgs, format: OutputFormat) -> Result<(), CommandError> {
    let mut layout = Layout::new(args);
    layout.validate(args)?;
    if args.if_missing && layout.profile.exists() {
        layout.check_existing()?;
        let text = format!("{} is already initialized", args.dir.display());
        return print(format, &layout, |_| text);
    }
    cert_dir::require_empty(&args.dir)?;
    layout.create(args)?;
    layout.created = true;
    if args.coordinators.len() < 3 {
        warn(format, "a cluster needs three coordinators to survive the loss of one");
    }
    print(format, &layout, |_| layout.next_steps())
}

impl<'a> Layout<'a> {
    fn new(args: &'a InitClusterArgs) -> Self {
        let member = |role: &'static str, name: Option<&'a str>, coordinators| {
            let dir = args.dir.join(name.unwrap_or(role));
            Member { name, role, config: dir.join(format!("{role}.yaml")), dir, coordinators }
        };
        let members = if args.shared {
            vec![member("coordinator", None, &args.coordinators[..]), member("node", None, &[])]
        } else {
            let coordinators = args.coordinators.iter().map(|coordinator| {
                member(
                    "coordinator",
                    Some(coordinator.name.as_str()),
                    std::slice::from_ref(coordinator),
                )
            });
            let nodes = args.nodes.iter().map(|name| member("node", Some(name.as_str()), &[]));
            coordinators.chain(nodes).collect()
        };
        let endpoints = args
            .coordinators
            .iter()
            .map(|coordinator| format!("https://{}", coordinator.address()));
        let admin = args.dir.join(ADMIN_DIR);
        Self {
            created: false,
            dir: &args.dir,
            endpoints: endpoints.collect(),
            ca: admin.join(CA_CERT),
            token_file: admin.join(ADMIN_TOKEN),
            profile: admin.join(PROFILE),
            members,
        }
    }

    /// Fails if a name or an address is used twice, or a member has the name of the administrator's
    /// directory.
    fn validate(&self, args: &InitClusterArgs) -> Result<(), CommandError> {
        let mut used = BTreeSet::from([ADMIN_DIR]);
        let names =
            args.coordinators.iter().map(|coordinator| &coordinator.name).chain(&args.nodes);
        let names = names.map(|name| name.as_str());
        for name in names.chain(self.endpoints.iter().map(String::as_str)) {
            let is_duplicate = !used.insert(name);
            if is_duplicate {
                return Err(CommandError::invalid(name, "is used twice").remedy(format!(
                    "give each member its own name and address; the name {ADMIN_DIR} is reserved"
                )));
            }
        }
        Ok(())
    }

    /// Checks that an initialized directory has these coordinator addresses and members.
    fn check_existing(&self) -> Result<(), CommandError> {
        let endpoints = profile::parse::<ClusterTarget>(&self.profile)?.endpoints;
        let reason = match self.members.iter().find(|member| !member.config.exists()) {
            Some(member) => format!("is initialized without {}", member.identity()),
            None if BTreeSet::from_iter(&endpoints) != BTreeSet::from_iter(&self.endpoints) => {
                format!("is initialized for {}", endpoints.join(", "))
            }
            None => return Ok(()),
        };
        Err(CommandError::refused(format!("directory {}", self.dir.display()), reason).remedy(
            "add members with `tidewire cluster join-token` or `issue-cert`, or choose another --dir",
        ))
    }

    fn create(&self, args: &InitClusterArgs) -> Result<(), CommandError> {
        let authority = CertificateAuthority::generate()?;
        let token = generate_token();
        // An invalid host fails here, before anything is written.
        let issued = self.members.iter().map(|member| member.issue(&authority, args));
        let issued = issued.collect::<Result<Vec<_>, _>>()?;

        let admin = self.dir.join(ADMIN_DIR);
        cert_dir::store_authority(&admin, &authority)?;
        private_file::create(&self.token_file, format!("{token}\n"))?;
        create_key_file(&admin.join(SECRET_KEY))?;

        for (member, issued) in self.members.iter().zip(&issued) {
            cert_dir::store_member(&member.dir, &authority.cert_pem(), issued)?;
            let mut config = match member.coordinators.first() {
                Some(coordinator) => {
                    for key in [CA_KEY, SECRET_KEY] {
                        let text = input::read_text(&admin.join(key))?;
                        private_file::create(&member.dir.join(key), text)?;
                    }
                    coordinator_config(coordinator, args, &token)?
                }
                None => json!({"name": member.name, "coordinators": self.endpoints}),
            };
            config["tls"] = json!({"ca": CA_CERT, "cert": CERT, "key": KEY});
            // Members that share a directory get these settings from flags.
            if let (None, Some(keys)) = (member.name, config.as_object_mut()) {
                keys.retain(|key, _| !matches!(key.as_str(), "name" | "advertise" | "dataDir"));
            }
            write_yaml(&member.config, &config)?;
        }

        let profile = json!({"endpoints": self.endpoints, "ca": CA_CERT, "tokenFile": ADMIN_TOKEN});
        write_yaml(&self.profile, &profile)
    }

    fn next_steps(&self) -> String {
        format!(
            "created the credentials and configuration in {}

1. Copy each member's directory to its host, readable only by the server's user, and start it:
{}2. Connect:
     tidewire profile set NAME --from {}
     tidewire cluster status --profile NAME
3. Back up {} and keep it private: it holds the CA key, the admin token, and the
   key that seals stored secrets.",
            self.dir.display(),
            self.members.iter().map(Member::start_command).collect::<String>(),
            self.profile.display(),
            self.dir.join(ADMIN_DIR).display(),
        )
    }
}

impl Member<'_> {
    fn identity(&self) -> PeerIdentity {
        let role = if self.coordinators.is_empty() {
            CertificateRole::Node
        } else {
            CertificateRole::Coordinator
        };
        PeerIdentity { role, name: self.name.map(str::to_owned) }
    }

    fn issue(
        &self,
        authority: &CertificateAuthority,
        args: &InitClusterArgs,
    ) -> Result<IssuedCertificate, CommandError> {
        let mut hosts = args.certificate.san.clone();
        hosts.extend(self.coordinators.iter().map(|coordinator| coordinator.host.clone()));
        Ok(authority.issue(&self.identity(), &hosts, args.certificate.valid_for.duration())?)
    }
}

fn coordinator_config(
    coordinator: &CoordinatorAddress,
    args: &InitClusterArgs,
    token: &str,
) -> Result<Value, CommandError> {
    let name = &coordinator.name;
    let data_dir = std::path::absolute(args.data_dir.join(name.as_str()))
        .map_err(|error| private_file::unwritable(&args.data_dir, &error))?;
    let peers = args
        .coordinators
        .iter()
        .map(|coordinator| (coordinator.name.as_str(), coordinator.address()));
    Ok(json!({
        "name": name,
        "listen": listen_address(&coordinator.address()),
        "advertise": coordinator.address(),
        "dataDir": data_dir.to_string_lossy(),
        "peers": peers.collect::<BTreeMap<_, _>>(),
        "caKeyFile": CA_KEY,
        "secretKeyFile": SECRET_KEY,
        "adminTokenHash": hash_token(token),
    }))
}

/// Returns a coordinator's `advertised` address if that is a loopback address. Any other host may
/// be a name or a NAT address that no interface has, so the coordinator listens on all interfaces.
pub(in crate::command) fn listen_address(advertised: &str) -> String {
    let Some(HostPort { host, port }) = HostPort::parse(advertised) else {
        return advertised.to_owned();
    };
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host.trim_end_matches('.').eq_ignore_ascii_case("localhost")
        || ip.is_ok_and(|ip| ip.to_canonical().is_loopback());
    if is_loopback {
        advertised.to_owned()
    } else if host.starts_with('[') {
        format!("[::]:{port}")
    } else {
        format!("0.0.0.0:{port}")
    }
}

fn write_yaml(file: &Path, value: &Value) -> Result<(), CommandError> {
    let yaml = serde_saphyr::to_string(value)
        .map_err(|error| CommandError::failed(file.display().to_string(), error))?;
    private_file::create(file, format!("# Paths of credentials are relative to this file.\n{yaml}"))
}

#[cfg(test)]
mod tests {
    use tidewire_shared::Period;

    use super::*;
    use crate::args::setup::CertificateArgs;

    #[test]
    fn coordinator_with_a_loopback_address_listens_only_there() {
        let args = InitClusterArgs {
            dir: PathBuf::from("cluster"),
            coordinators: Vec::new(),
            nodes: Vec::new(),
            shared: false,
            data_dir: PathBuf::from("/data"),
            if_missing: false,
            certificate: CertificateArgs { san: Vec::new(), valid_for: Period(1) },
        };
        for (host, listen) in [
            ("127.0.0.1", "127.0.0.1:7400"),
            ("127.0.0.2", "127.0.0.2:7400"),
            ("localhost", "localhost:7400"),
            ("LocalHost", "LocalHost:7400"),
            ("[::1]", "[::1]:7400"),
            ("[0:0:0:0:0:0:0:1]", "[0:0:0:0:0:0:0:1]:7400"),
            ("localhost.example", "0.0.0.0:7400"),
            ("10.0.0.1", "0.0.0.0:7400"),
            ("[fd00::1]", "[::]:7400"),
        ] {
            let name = "c1".parse().expect("a name");
            let coordinator = CoordinatorAddress { name, host: host.to_owned(), port: 7400 };
            let config = coordinator_config(&coordinator, &args, "token").expect("a configuration");
            assert_eq!(config["listen"], listen);
            assert_eq!(config.get("httpListen"), None);
        }
    }
}
