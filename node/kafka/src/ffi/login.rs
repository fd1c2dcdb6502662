//! Passes expiring credentials to a client.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char};
use std::sync::Mutex;
use std::time::SystemTime;

use tidewire_login::LoginToken;
use tidewire_shared::Secret;

use super::{NativeClient, c_string, lock, sys};

/// What a client's callbacks need to know about its credentials.
#[derive(Debug)]
pub(crate) enum ClientLogin {
    /// The credentials are part of the client's properties.
    Fixed,
    /// The credentials are tokens. This is the latest from [`NativeClient::set_token`].
    Token(Mutex<Secret>),
    /// The credentials are Kerberos tickets in the cache of this name.
    TicketCache(#[cfg_attr(not(feature = "kerberos"), expect(dead_code))] CString),
}

impl ClientLogin {
    /// Selects the client's Kerberos ticket cache, if any, for the current thread. Runs at the
    /// start of each of the client's threads.
    pub(super) fn enter_thread(&self) {
        #[cfg(feature = "kerberos")]
        if let Self::TicketCache(name) = self {
            super::krb5::use_cache_on_this_thread(name);
        }
    }

    /// Reports the latest token as rejected, because librdkafka does not say which one it has sent.
    pub(super) fn report_rejection(&self) {
        if let Self::Token(latest) = self {
            tidewire_login::report_rejection(&lock(latest));
        }
    }
}

impl NativeClient {
    /// Sets the token for future logins. Returns `None` if librdkafka refuses it, and discards the
    /// reason, which quotes the token.
    pub(crate) fn set_token(
        &self,
        token: &LoginToken,
        extensions: &BTreeMap<String, String>,
    ) -> Option<()> {
        let value = c_string(token.value.expose()).ok()?;
        let expires_ms = token
            .expires_at
            .duration_since(SystemTime::UNIX_EPOCH)
            .ok()?
            .as_millis()
            .try_into()
            .ok()?;

        let texts = extensions.iter().flat_map(<[_; 2]>::from).map(|text| c_string(text).ok());
        let texts: Vec<CString> = texts.collect::<Option<_>>()?;
        let mut pointers: Vec<_> = texts.iter().map(|text| text.as_ptr()).collect();

        let mut message = [0 as c_char; 128];
        // SAFETY: the handle and all strings are live, the lengths match, and librdkafka copies the
        // strings.
        let code = unsafe {
            sys::rd_kafka_oauthbearer_set_token(
                self.ptr(),
                value.as_ptr(),
                expires_ms,
                c"tidewire".as_ptr(),
                pointers.as_mut_ptr(),
                pointers.len(),
                message.as_mut_ptr(),
                message.len(),
            )
        };
        if code != sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return None;
        }
        if let ClientLogin::Token(latest) = &self.state.login {
            *lock(latest) = token.value.clone();
        }
        Some(())
    }
}
