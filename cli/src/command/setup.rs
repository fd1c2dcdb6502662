//! Implements the `tidewire cluster` commands that create credentials.

mod init;

use std::fs;
use std::path::Path;

use jiff::Timestamp;
use serde_json::json;
use tidewire_client::{AdminClient, CommandError, Enrollment};
use tidewire_proto::enroll::v1::CreateJoinTokenRequest;
use tidewire_shared::Period;
use tidewire_tls::issue::MemberCertificate;
use tidewire_tls::{CertificateRole, PeerIdentity};

pub(super) use self::init::listen_address;
use crate::args::CommonArgs;
use crate::args::setup::{CertificateArgs, IssueArgs, SetupCommand};
use crate::cert_dir::{self, CA_CERT, CERT};
use crate::connect;
use crate::output::{OutputFormat, print, progress};
use crate::{input, join_token, private_file};

pub(super) async fn run(command: SetupCommand, common: &CommonArgs) -> Result<(), CommandError> {
    let format = common.output;
    match command {
        SetupCommand::Init(args) => init::run(&args, format),
        SetupCommand::JoinToken { role, ttl } => {
            create_join_token(&connect::client(common)?, role, ttl, format).await
        }
        SetupCommand::IssueCert(args) => issue(args, format),
        SetupCommand::RenewCert { path, ca_dir, certificate } => {
            let file = if path.is_dir() { path.join(CERT) } else { path };
            renew(&file, &ca_dir, certificate, format)
        }
    }
}

async fn create_join_token(
    client: &AdminClient,
    role: CertificateRole,
    ttl: Period,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = CreateJoinTokenRequest { role: role.to_string(), ttl_ms: ttl.0 };
    let created = client.call_once("join token", request, Enrollment::create_join_token).await?;
    let name = created.name;
    let token = join_token::encode(&created.ca_fingerprint, &created.secret);
    let expires = Timestamp::from_millisecond(created.expires_at_ms).ok();
    let view =
        json!({"name": name, "role": role.to_string(), "token": token, "expiresAt": expires});
    print(format, &view, |_| token)?;
    let addresses = client.addresses().join(",");
    let flags = match role {
        CertificateRole::Node => format!("--cert-dir DIR --coordinators {addresses}"),
        CertificateRole::Coordinator => {
            format!("--listen HOST:PORT --data-dir DIR --join {addresses}")
        }
    };
    let next = format!(
        "token {name} enrolls {role}s for {ttl}; save it in a file on the new host and run
  tidewire {role} --name NAME --join-token-file FILE {flags}"
    );
    progress(format, &next);
    Ok(())
}

fn issue(args: IssueArgs, format: OutputFormat) -> Result<(), CommandError> {
    let role =
        if args.node.is_some() { CertificateRole::Node } else { CertificateRole::Coordinator };
    let name = args.node.or(args.coordinator).map(|name| name.to_string());
    let CertificateArgs { san, valid_for } = args.certificate;
    let authority = cert_dir::load_authority(&args.ca_dir)?;
    let issued = authority.issue(&PeerIdentity { role, name }, &san, valid_for.duration())?;
    cert_dir::require_empty(&args.out)?;
    cert_dir::store_member(&args.out, &input::read_text(&args.ca_dir.join(CA_CERT))?, &issued)?;
    describe(&args.out.join(CERT), format)
}

fn renew(
    file: &Path,
    ca_dir: &Path,
    args: CertificateArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let mut certificate = MemberCertificate::read(file)?;
    certificate.hosts.extend(args.san);
    let renewed =
        cert_dir::load_authority(ca_dir)?.renew(&certificate, args.valid_for.duration())?;
    let unwritable = |error| private_file::unwritable(file, &error);
    // Keep the file's permissions, because the server may read its certificate as a member of the
    // file's group.
    let permissions = fs::metadata(file).map_err(unwritable)?.permissions();
    private_file::replace(file, renewed)?;
    fs::set_permissions(file, permissions).map_err(unwritable)?;
    describe(file, format)
}

fn describe(file: &Path, format: OutputFormat) -> Result<(), CommandError> {
    let MemberCertificate { identity, hosts, expires, .. } = MemberCertificate::read(file)?;
    let expires = Timestamp::try_from(expires).unwrap_or(Timestamp::MAX);
    let file = file.display().to_string();
    let view = json!({
        "file": file,
        "role": identity.role.to_string(),
        "name": identity.name,
        "hosts": hosts,
        "expiresAt": expires,
    });
    print(format, &view, |_| format!("wrote {file} for {identity}, valid until {expires}"))
}
