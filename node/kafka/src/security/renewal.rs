//! Creates clients whose credentials expire, and renews the credentials for as long as a client
//! exists.
//!
//! librdkafka presents the current credential whenever it connects or a broker demands
//! reauthentication, so a renewal does not affect open connections or transactions.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tidewire_shared::documents::spec::Sasl;
use tidewire_shared::{Fault, FaultKind};

use super::{kerberos, token};
use crate::ffi::{ClientLogin, NativeClient};
use crate::side::ClusterSide;

/// How often a client checks the cache for a newer credential. The cache decides when to request a
/// new credential from its issuer.
const INTERVAL: Duration = Duration::from_secs(1);

/// Obtains the first credential and then calls `create`, so that a failure is reported as an error
/// of the credential. Keeps renewing a token or ticket.
pub(crate) fn log_in(
    sasl: Option<&Sasl>,
    side: ClusterSide,
    create: impl FnOnce(ClientLogin) -> Result<Arc<NativeClient>, Fault>,
) -> Result<Arc<NativeClient>, Fault> {
    let at_side =
        |fault| if side == ClusterSide::Source { tidewire_login::at_source(fault) } else { fault };
    match sasl.cloned() {
        None | Some(Sasl::Password(_)) => create(ClientLogin::Fixed),
        Some(Sasl::Token(source)) => {
            let mut current = token::obtain_token(&source, side)?;
            let client = create(ClientLogin::Token(Mutex::new(current.value.clone())))?;
            token::install(&client, &source, &current).map_err(at_side)?;
            repeat(&client, move |client| {
                let newest = token::obtain_token(&source, side)?;
                if let Some(client) = client.upgrade()
                    && token::is_newer(&newest, &current)
                {
                    token::install(&client, &source, &newest)?;
                    current = newest;
                }
                Ok(())
            })
        }
        Some(Sasl::Kerberos(login)) => {
            let client =
                create(ClientLogin::TicketCache(kerberos::obtain(&login).map_err(at_side)?))?;
            repeat(&client, move |_| kerberos::obtain(&login).map(drop))
        }
    }
}

/// Calls `renew` periodically on a thread that ends once the client is dropped. The thread does not
/// keep the client alive while it waits for a server. If renewals keep failing, the brokers end the
/// session, and the next client reports the cause.
fn repeat(
    client: &Arc<NativeClient>,
    renew: impl FnMut(&Weak<NativeClient>) -> Result<(), Fault> + Send + 'static,
) -> Result<Arc<NativeClient>, Fault> {
    let weak = Arc::downgrade(client);
    let thread = std::thread::Builder::new().name("renew-login".to_owned());
    match thread.spawn(move || renew_until_dropped(&weak, renew)) {
        Ok(_) => Ok(Arc::clone(client)),
        Err(error) => Err(Fault::new(FaultKind::Internal, "thread renew-login", error)),
    }
}

fn renew_until_dropped(
    client: &Weak<NativeClient>,
    mut renew: impl FnMut(&Weak<NativeClient>) -> Result<(), Fault>,
) {
    loop {
        std::thread::sleep(INTERVAL);
        if client.strong_count() == 0 {
            return;
        }
        // The panic hook has logged a panic, and the next renewal may succeed.
        if let Ok(Err(fault)) = catch_unwind(AssertUnwindSafe(|| renew(client))) {
            tracing::debug!("no valid credential for Kafka: {fault}");
        }
    }
}
