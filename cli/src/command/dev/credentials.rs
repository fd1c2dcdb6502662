//! The CA, admin token and member certificates of `tidewire dev --secure`.

use std::path::{Path, PathBuf};

use serde::Serialize;
use tidewire_client::CommandError;
use tidewire_coordinator::{generate_token, hash_token};
use tidewire_tls::issue::{CertificateAuthority, MEMBER_VALIDITY};
use tidewire_tls::{CertificateRole, HttpsAcceptor, PeerIdentity};

use crate::cert_dir::{self, ADMIN_DIR, ADMIN_TOKEN, CA_CERT, CA_KEY};
use crate::private_file;
use crate::target::TokenText;

/// The CA and the admin token of a development cluster. They are stored in `DIR/admin`, so they
/// stay valid across restarts.
#[derive(Debug, Serialize)]
pub(super) struct DevCredentials {
    pub(super) ca: PathBuf,
    pub(super) token: TokenText,
    #[serde(skip)]
    pub(super) token_file: PathBuf,
    #[serde(skip)]
    authority: CertificateAuthority,
}

impl DevCredentials {
    /// Loads the credentials in `dir`. If there are none, creates them only if `create` is set.
    pub(super) fn open(dir: &Path, create: bool) -> Result<Option<Self>, CommandError> {
        let admin = dir.join(ADMIN_DIR);
        let ca = admin.join(CA_CERT);
        let token_file = admin.join(ADMIN_TOKEN);
        if !ca.exists() {
            if !create {
                return Ok(None);
            }
            cert_dir::store_authority(&admin, &CertificateAuthority::generate()?)?;
        }
        if !token_file.exists() {
            private_file::create(&token_file, generate_token() + "\n")?;
        }
        let token = TokenText::from_file(&token_file)?;
        let authority = cert_dir::load_authority(&admin)?;
        Ok(Some(Self { ca, token, token_file, authority }))
    }

    /// Issues the console's HTTPS certificate into `dir`.
    pub(super) fn for_console(&self, dir: &Path) -> Result<HttpsAcceptor, CommandError> {
        let issued = self.authority.issue_for_loopback("console")?;
        cert_dir::store_member(dir, &self.authority.cert_pem(), &issued)?;
        let tls = cert_dir::tls_config(dir);
        Ok(HttpsAcceptor::load(&tls.cert, &tls.key)?)
    }

    /// Issues a new certificate into `dir`, and returns the flags with which the member uses it.
    pub(super) fn issue(
        &self,
        dir: &Path,
        role: CertificateRole,
        name: &str,
    ) -> Result<Vec<String>, CommandError> {
        let issued = self.authority.issue(&PeerIdentity::new(role, name), &[], MEMBER_VALIDITY)?;
        cert_dir::store_member(dir, &self.authority.cert_pem(), &issued)?;
        let tls = cert_dir::tls_config(dir);
        let mut flags = vec![
            path_flag("--ca", &tls.ca),
            path_flag("--cert", &tls.cert),
            path_flag("--key", &tls.key),
        ];
        if role == CertificateRole::Coordinator {
            flags.push(path_flag("--ca-key-file", &self.ca.with_file_name(CA_KEY)));
            flags.push(["--admin-token-hash".into(), hash_token(self.token.expose()).to_string()]);
        }
        Ok(flags.concat())
    }
}

fn path_flag(name: &str, path: &Path) -> [String; 2] {
    [name.to_owned(), path.display().to_string()]
}
