//! GSSAPI with a keytab.
//!
//! librdkafka would run `kinit` through a shell, into one ticket cache for the whole process.
//! Instead, each pair of principal and keytab has a cache in memory, which only the threads of its
//! clients use.

use std::ffi::CString;

use tidewire_shared::documents::spec::Kerberos;
use tidewire_shared::{Fault, FaultKind};

use super::{SecretProperties, plain};

pub(super) fn properties(login: &Kerberos) -> SecretProperties {
    vec![
        plain("sasl.mechanism", "GSSAPI"),
        plain("sasl.kerberos.principal", &login.principal),
        plain("sasl.kerberos.service.name", &login.service_name),
        // Zero disables `sasl.kerberos.kinit.cmd`.
        plain("sasl.kerberos.min.time.before.relogin", "0"),
    ]
}

/// Returns the name of a ticket cache that holds a valid ticket-granting ticket.
#[cfg(feature = "kerberos")]
pub(super) fn obtain(login: &Kerberos) -> Result<CString, Fault> {
    use tidewire_login::{CredentialCache, ExpiringCredential};
    use tidewire_shared::Remedy;
    use tidewire_shared::errors::remedy::shell_word;

    use crate::ffi::krb5;

    static TICKETS: CredentialCache<CString, ()> = CredentialCache::empty();

    let keytab = tidewire_secret::check_keytab(&login.keytab)?;
    let object = format!("Kerberos principal {}", login.principal);
    let text = |text: String| {
        CString::new(text)
            .map_err(|_| Fault::new(FaultKind::Configuration, &object, "contains a NUL byte"))
    };
    let cache = text(format!("MEMORY:tidewire {:?} {:?}", login.principal, login.keytab))?;
    let principal = text(login.principal.clone())?;
    let keytab = text(format!("FILE:{}", keytab.display()))?;
    TICKETS.get(cache.clone(), || match krb5::get_ticket(&principal, &keytab, &cache) {
        Ok(expires_at) => Ok(ExpiringCredential { value: (), expires_at }),
        Err(error) if error.is_unreachable() => {
            Err(Fault::new(FaultKind::TargetUnreachable, &object, error.text)
                .remedy("restore the KDC, or correct the realm in the node's krb5.conf"))
        }
        Err(error) => Err(Fault::new(FaultKind::TargetLogin, &object, error.text).remedy(
            Remedy::run(
                "compare the principal and its key version with the keytab",
                format!("klist -k {}", shell_word(&login.keytab)),
            )
            .then("check the node's krb5.conf and clock"),
        )),
    })?;
    Ok(cache)
}

#[cfg(not(feature = "kerberos"))]
pub(super) fn obtain(_: &Kerberos) -> Result<CString, Fault> {
    Err(Fault::new(FaultKind::NodeState, "the Tidewire binary", "was built without Kerberos")
        .remedy(
            "install the tidewire-kerberos package or tarball, or build with `--features kerberos`",
        ))
}
