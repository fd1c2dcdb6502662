//! Arguments for creating credentials: `cluster init`, certificates and enrollment.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args as ClapArgs, Subcommand};
use serde::Serialize;
use tidewire_shared::{HostPort, NodeName, Period};
use tidewire_tls::CertificateRole;

use crate::target::TokenText;

const DEFAULT_PORT: u16 = 7400;

#[derive(Debug, Subcommand)]
pub(crate) enum SetupCommand {
    /// Create the CA, certificates, configuration files and first admin token of a secure cluster.
    ///
    /// Works offline. Writes one directory per member, and one for the administrator.
    #[command(after_help = "Example:
  tidewire cluster init --dir cluster --nodes node-1,node-2 \\
      --coordinators c1=c1.example:7400,c2=c2.example:7400,c3=c3.example:7400")]
    Init(InitClusterArgs),
    /// Create an expiring token with which new members obtain their certificates.
    #[command(after_help = "Examples:
  (umask 077; tidewire cluster join-token > join.token)
  tidewire cluster join-token --role coordinator --ttl 10m")]
    JoinToken {
        /// Kind of member that may enroll.
        #[arg(long, default_value = "node", value_parser = role())]
        role: CertificateRole,
        /// Time until the token expires.
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = positive)]
        ttl: Period,
    },
    /// Create a key and a certificate for one member, offline.
    #[command(after_help = "Examples:
  tidewire cluster issue-cert --ca-dir cluster/admin --node node-3 --out cluster/node-3
  tidewire cluster issue-cert --ca-dir cluster/admin --coordinator c4 --san c4.example --out cluster/c4")]
    IssueCert(IssueArgs),
    /// Renew a member's certificate in place, offline; a running member reloads it.
    #[command(after_help = "Examples:
  tidewire cluster renew-cert --ca-dir cluster/admin cluster/node-1
  tidewire cluster renew-cert --ca-dir cluster/admin cluster/c1 --san c1.new.example")]
    RenewCert {
        /// The member's directory or its tls.crt; the private key is not needed.
        path: PathBuf,
        /// Directory that contains ca.crt and ca.key.
        #[arg(long, value_name = "DIR")]
        ca_dir: PathBuf,
        #[command(flatten)]
        certificate: CertificateArgs,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct InitClusterArgs {
    /// Output directory, which must be new or empty.
    #[arg(long, default_value = "tidewire-cluster")]
    pub(crate) dir: PathBuf,
    /// Name and advertised address of each coordinator; the port defaults to 7400.
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAME=HOST:PORT,…", value_parser = coordinator)]
    pub(crate) coordinators: Vec<CoordinatorAddress>,
    /// Node names; more nodes can enroll later.
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", value_parser = name)]
    pub(crate) nodes: Vec<NodeName>,
    /// Write one directory for all coordinators and one for all nodes, as the Helm chart needs.
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) shared: bool,
    /// Each coordinator stores its data in DIR/NAME on its own host.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/tidewire")]
    pub(crate) data_dir: PathBuf,
    /// Succeed without changes if the directory is already initialized for these members.
    #[arg(long)]
    pub(crate) if_missing: bool,
    #[command(flatten)]
    pub(crate) certificate: CertificateArgs,
}

#[derive(Debug, ClapArgs)]
#[command(group = ArgGroup::new("member").required(true))]
pub(crate) struct IssueArgs {
    /// Issue the certificate to this node.
    #[arg(long, group = "member", value_name = "NAME", conflicts_with = "san")]
    pub(crate) node: Option<NodeName>,
    /// Issue the certificate to this coordinator; --san must include its advertised host.
    #[arg(long, group = "member", value_name = "NAME", requires = "san")]
    pub(crate) coordinator: Option<NodeName>,
    /// Directory that contains ca.crt and ca.key.
    #[arg(long, value_name = "DIR")]
    pub(crate) ca_dir: PathBuf,
    /// Output directory, which must be new or empty.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) certificate: CertificateArgs,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct CertificateArgs {
    /// Host names or IP addresses to add to coordinator certificates, such as a load balancer's.
    #[arg(long, value_delimiter = ',', value_name = "HOST,…")]
    pub(crate) san: Vec<String>,
    /// Lifetime of member certificates, limited by the CA's ten years.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = positive)]
    pub(crate) valid_for: Period,
}

#[derive(Debug, ClapArgs, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EnrollArgs {
    /// Token from `tidewire cluster join-token`; used only if there is no valid stored certificate.
    #[arg(long, value_name = "TOKEN", env = "TIDEWIRE_JOIN_TOKEN", hide_env_values = true)]
    #[serde(skip)]
    pub(crate) join_token: Option<TokenText>,
    /// File that contains the join token.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_JOIN_TOKEN_FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
    /// Directory for the enrolled certificate and key; a coordinator's default is DATA_DIR/tls.
    #[arg(long, value_name = "DIR", env = "TIDEWIRE_CERT_DIR")]
    pub(crate) cert_dir: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub(crate) struct CoordinatorAddress {
    pub(crate) name: NodeName,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl CoordinatorAddress {
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

fn coordinator(text: &str) -> Result<CoordinatorAddress, String> {
    const EXPECTED: &str = "expected NAME=HOST:PORT, such as c1=10.0.0.1:7400 or c1=[fd00::1]:7400";
    let (member, address) = text.split_once('=').ok_or(EXPECTED)?;
    let address = address.trim().trim_start_matches("https://").trim_end_matches('/');
    let HostPort { host, port } =
        HostPort::with_default_port(address, DEFAULT_PORT).ok_or(EXPECTED)?;
    if port == 0 || (host.contains(':') && !host.starts_with('[')) {
        return Err(EXPECTED.to_owned());
    }
    if matches!(host, "" | "0.0.0.0" | "[::]") {
        return Err("use an address at which the other members can reach it".to_owned());
    }
    Ok(CoordinatorAddress { name: name(member)?, host: host.to_owned(), port })
}

fn role() -> impl TypedValueParser<Value = CertificateRole> {
    PossibleValuesParser::new(["node", "coordinator"])
        .try_map(|text| text.parse::<CertificateRole>())
}

fn name(text: &str) -> Result<NodeName, String> {
    text.trim().parse::<NodeName>().map_err(|error| error.to_string())
}

fn positive(text: &str) -> Result<Period, String> {
    match text.parse::<Period>().map_err(|error| error.to_string())? {
        Period(0) => Err("must be longer than zero".to_owned()),
        period => Ok(period),
    }
}
