//! The calls into MIT Kerberos that obtain a ticket and select its cache. The declarations follow
//! `krb5.h` and `gssapi_krb5.h`.

use std::ffi::{CStr, c_char, c_void};
use std::ptr::{null, null_mut};
use std::time::{Duration, SystemTime};

use super::pointer::text_of;

type Handle = *mut c_void;

/// `KRB5_KDC_UNREACH`, `KRB5_REALM_CANT_RESOLVE` and `KRB5KDC_ERR_SVC_UNAVAILABLE`.
const UNREACHABLE: [i32; 3] = [-1_765_328_228, -1_765_328_164, -1_765_328_355];

/// `krb5_creds`.
#[repr(C)]
struct Credentials {
    magic: i32,
    principals: [Handle; 2],
    key_header: [i32; 3],
    key: Handle,
    /// Authentication, start, end and renewal limit, in seconds since the epoch.
    times: [u32; 4],
    flags: [i32; 2],
    addresses: Handle,
    tickets: [Data; 2],
    authorization: Handle,
}

/// `krb5_data`.
#[repr(C)]
struct Data([i32; 2], Handle);

#[link(name = "krb5")]
unsafe extern "C" {
    fn krb5_init_context(context: *mut Handle) -> i32;
    fn krb5_free_context(context: Handle);
    fn krb5_parse_name(context: Handle, name: *const c_char, principal: *mut Handle) -> i32;
    fn krb5_free_principal(context: Handle, principal: Handle);
    fn krb5_kt_resolve(context: Handle, name: *const c_char, keytab: *mut Handle) -> i32;
    fn krb5_kt_close(context: Handle, keytab: Handle) -> i32;
    fn krb5_cc_resolve(context: Handle, name: *const c_char, cache: *mut Handle) -> i32;
    fn krb5_cc_close(context: Handle, cache: Handle) -> i32;
    fn krb5_get_init_creds_opt_alloc(context: Handle, options: *mut Handle) -> i32;
    fn krb5_get_init_creds_opt_free(context: Handle, options: Handle);
    fn krb5_get_init_creds_opt_set_out_ccache(
        context: Handle,
        options: Handle,
        cache: Handle,
    ) -> i32;
    fn krb5_get_init_creds_keytab(
        context: Handle,
        credentials: *mut Credentials,
        principal: Handle,
        keytab: Handle,
        start: i32,
        service: *const c_char,
        options: Handle,
    ) -> i32;
    fn krb5_free_cred_contents(context: Handle, credentials: *mut Credentials);
    fn krb5_get_error_message(context: Handle, code: i32) -> *const c_char;
    fn krb5_free_error_message(context: Handle, message: *const c_char);
}

#[link(name = "gssapi_krb5")]
unsafe extern "C" {
    fn gss_krb5_ccache_name(
        minor: *mut u32,
        name: *const c_char,
        previous: *mut *const c_char,
    ) -> u32;
}

/// An error of the library. Its text names principals and realms, but no keys.
pub(crate) struct KerberosError {
    code: i32,
    pub(crate) text: String,
}

impl KerberosError {
    pub(crate) fn is_unreachable(&self) -> bool {
        UNREACHABLE.contains(&self.code)
    }
}

/// The libkrb5 handles of one ticket request, which are freed on drop. Each handle is null until it
/// has been created.
#[derive(Default)]
struct TicketRequest {
    context: Handle,
    principal: Handle,
    keytab: Handle,
    cache: Handle,
    options: Handle,
}

/// Replaces the content of `cache` with a new ticket-granting ticket, and returns its expiry.
pub(crate) fn get_ticket(
    principal: &CStr,
    keytab: &CStr,
    cache: &CStr,
) -> Result<SystemTime, KerberosError> {
    let mut request = TicketRequest::default();
    // SAFETY: the pointer refers to a local.
    let code = unsafe { krb5_init_context(&raw mut request.context) };
    request.check(code)?;
    let context = request.context;

    // SAFETY: the context and the string are live, and the pointer refers to a local.
    let code = unsafe { krb5_parse_name(context, principal.as_ptr(), &raw mut request.principal) };
    request.check(code)?;
    // SAFETY: as above.
    let code = unsafe { krb5_kt_resolve(context, keytab.as_ptr(), &raw mut request.keytab) };
    request.check(code)?;
    // SAFETY: as above.
    let code = unsafe { krb5_cc_resolve(context, cache.as_ptr(), &raw mut request.cache) };
    request.check(code)?;

    // SAFETY: as above.
    let code = unsafe { krb5_get_init_creds_opt_alloc(context, &raw mut request.options) };
    request.check(code)?;
    // SAFETY: all handles are live.
    let code =
        unsafe { krb5_get_init_creds_opt_set_out_ccache(context, request.options, request.cache) };
    request.check(code)?;

    // SAFETY: the struct has only integers and raw pointers.
    let mut credentials: Credentials = unsafe { std::mem::zeroed() };
    // SAFETY: all handles are live, and the struct has the layout of `krb5_creds`.
    let code = unsafe {
        krb5_get_init_creds_keytab(
            context,
            &raw mut credentials,
            request.principal,
            request.keytab,
            0,
            null(),
            request.options,
        )
    };
    request.check(code)?;

    let [_, _, end, _] = credentials.times;
    // SAFETY: the successful call above has filled the struct.
    unsafe { krb5_free_cred_contents(context, &raw mut credentials) };
    Ok(SystemTime::UNIX_EPOCH + Duration::from_secs(end.into()))
}

/// Makes GSSAPI calls on the current thread use the tickets in `cache`.
pub(super) fn use_cache_on_this_thread(cache: &CStr) {
    let mut minor = 0;
    // SAFETY: the library copies the name, and the previous name is not requested. The result is
    // ignored, because the call fails only if it cannot allocate memory.
    unsafe { gss_krb5_ccache_name(&raw mut minor, cache.as_ptr(), null_mut()) };
}

impl TicketRequest {
    fn check(&self, code: i32) -> Result<(), KerberosError> {
        if code == 0 {
            return Ok(());
        }
        // SAFETY: the context is live or null, which these two calls accept.
        let message = unsafe { krb5_get_error_message(self.context, code) };
        // SAFETY: the message is a string until it is freed.
        let text = unsafe { text_of(message) };
        // SAFETY: the message is not used again.
        unsafe { krb5_free_error_message(self.context, message) };
        Err(KerberosError { code, text })
    }
}

impl Drop for TicketRequest {
    fn drop(&mut self) {
        if self.context.is_null() {
            return;
        }
        // SAFETY: each object belongs to the live context, and is not used again. This call accepts
        // null.
        unsafe { krb5_get_init_creds_opt_free(self.context, self.options) };
        // SAFETY: as above.
        unsafe { krb5_free_principal(self.context, self.principal) };
        if !self.cache.is_null() {
            // SAFETY: the cache is open. Closing a cache in memory keeps its content.
            unsafe { krb5_cc_close(self.context, self.cache) };
        }
        if !self.keytab.is_null() {
            // SAFETY: the keytab is open.
            unsafe { krb5_kt_close(self.context, self.keytab) };
        }
        // SAFETY: nothing refers to the context any more.
        unsafe { krb5_free_context(self.context) };
    }
}
