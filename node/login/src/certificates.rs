//! Resolves the certificates and the key of a connection to PEM, in whichever form they are
//! provided.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pem::{EncodeConfig, LineEnding, Pem};
use tidewire_secret::{resolve, resolve_bytes};
use tidewire_shared::documents::spec::{KafkaSecurity, OAuth, SchemaRegistry, Tls};
use tidewire_shared::{Fault, FaultKind, Remedy, Secret, SecretRef};

use crate::key_store::{JavaKeyStore, KeyStoreProblem};

/// The resolved values of the document keys `ca`, `cert` and `key`. Text that is not a key store is
/// passed on unchecked.
#[derive(Clone, Debug)]
pub struct ResolvedCertificates {
    /// The certificates to trust.
    pub ca: Option<Secret>,
    /// The client's certificate chain.
    pub cert: Option<Secret>,
    /// The client's private key.
    pub key: Option<Secret>,
}

#[derive(Clone, Copy)]
enum Part {
    Ca,
    Cert,
    Key,
}

/// Declares a constructor for a settings type with the fields `ca`, `cert`, `key`, `ca_password`
/// and `key_password`.
macro_rules! constructor {
    ($name:ident, $settings:ty) => {
        /// Reads the certificates of the document section `section`.
        ///
        /// # Errors
        /// `NodeState` if a secret is missing or a key store cannot be opened.
        pub fn $name(settings: &$settings, section: &str) -> Result<Self, Fault> {
            Ok(Self {
                ca: Part::Ca.read(&settings.ca, &settings.ca_password, section)?,
                cert: Part::Cert.read(&settings.cert, &settings.key_password, section)?,
                key: Part::Key.read(&settings.key, &settings.key_password, section)?,
            })
        }
    };
}

impl ResolvedCertificates {
    constructor!(of_kafka, KafkaSecurity);
    constructor!(of_postgres, Tls);
    constructor!(of_registry, SchemaRegistry);

    pub(crate) fn of_oauth(settings: &OAuth) -> Result<Self, Fault> {
        Ok(Self {
            ca: Part::Ca.read(&settings.ca, &settings.ca_password, "oauth")?,
            cert: None,
            key: None,
        })
    }
}

impl Part {
    /// Resolves a secret. If it is a key store, extracts this part as PEM. Any other content is
    /// returned as text.
    fn read(
        self,
        reference: &Option<SecretRef>,
        password: &Option<SecretRef>,
        section: &str,
    ) -> Result<Option<Secret>, Fault> {
        let Some(reference) = reference else { return Ok(None) };
        let bytes = resolve_bytes(reference)?;
        // Try Base64 first. Environment variables and stored secrets are text, so they hold a key
        // store in that encoding.
        let compact: Vec<u8> =
            bytes.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let decoded = STANDARD.decode(compact);
        let Some(store) = JavaKeyStore::detect(decoded.as_deref().unwrap_or(&bytes)) else {
            return Ok(Some(Secret::new(String::from_utf8_lossy(&bytes).into_owned())));
        };
        let password = password.as_ref().map(resolve).transpose()?;
        let password = password.as_ref().map_or("", Secret::expose);
        let (label, items) = match self {
            Self::Ca => ("CERTIFICATE", store.trusted(password)),
            Self::Cert => ("CERTIFICATE", store.identity(password).map(|identity| identity.chain)),
            Self::Key => {
                ("PRIVATE KEY", store.identity(password).map(|identity| vec![identity.key]))
            }
        };
        let items = items.map_err(|problem| self.fault(problem, section))?;
        let blocks: Vec<_> = items.into_iter().map(|der| Pem::new(label, der)).collect();
        Ok(Some(Secret::new(pem::encode_many_config(
            &blocks,
            EncodeConfig::new().set_line_ending(LineEnding::LF),
        ))))
    }

    fn fault(self, problem: KeyStoreProblem, section: &str) -> Fault {
        let (key, password) = match self {
            Self::Ca => ("ca", "caPassword"),
            Self::Cert => ("cert", "keyPassword"),
            Self::Key => ("key", "keyPassword"),
        };
        let convert = Remedy::run(
            "convert the store to PEM; PBMAC1 needs OpenSSL 3.4 or later",
            match self {
                Self::Ca | Self::Cert => "openssl pkcs12 -in FILE -nokeys -out NEW",
                Self::Key => "openssl pkcs12 -in FILE -nocerts -nodes -out NEW",
            },
        );

        let (message, remedy) = match problem {
            KeyStoreProblem::Unreadable => (
                "cannot be opened as a JKS or PKCS#12 store: the password is wrong or missing, or \
                 the file is damaged"
                    .to_owned(),
                Remedy::run(
                    format!("set {section}.{password}, and check the store"),
                    "keytool -list -keystore FILE",
                ),
            ),
            KeyStoreProblem::Encoding => (
                "is not a PKCS#12 store in DER: it uses BER, is damaged, or is another kind of file"
                    .to_owned(),
                convert.or("convert a single DER certificate or key to PEM"),
            ),
            KeyStoreProblem::Algorithm => (
                "is a PKCS#12 store with an unsupported MAC or cipher, such as PBMAC1".to_owned(),
                convert,
            ),
            KeyStoreProblem::NoCertificate => (
                "is a store without certificates".to_owned(),
                Remedy::run(
                    "add the authority",
                    "keytool -importcert -keystore FILE -file CERTIFICATE",
                ),
            ),
            KeyStoreProblem::Keys(count) => (
                format!("is a store with {count} private keys instead of one"),
                Remedy::run(
                    "copy the client's entry to a store of its own",
                    "keytool -importkeystore -srckeystore FILE -srcalias ALIAS -destkeystore NEW",
                ),
            ),
        };
        Fault::new(FaultKind::NodeState, format!("{section}.{key}"), message).remedy(remedy)
    }
}
