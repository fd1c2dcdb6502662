//! Refuses requests that another site causes, and adds the security headers to every response.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // With `no-referrer`, browsers would send `Origin: null` for the console's own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The host names under which the console answers.
///
/// A site can point its own name at the console's address (DNS rebinding), which makes its scripts
/// same-origin. Its requests then carry that name. IP addresses cannot be rebound.
#[derive(Clone, Debug)]
pub(crate) struct AllowedHosts(Arc<[String]>);

impl AllowedHosts {
    /// Accepts `localhost`, and `names` with or without a scheme and a port.
    pub(crate) fn new(names: &[String]) -> Self {
        let authorities =
            names.iter().filter_map(|name| name.rsplit("://").next()?.split('/').next());
        Self(authorities.chain(["localhost"]).filter_map(host_name).collect())
    }

    fn contains(&self, authority: &str) -> bool {
        host_name(authority).is_some_and(|host| {
            self.0.contains(&host) || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        })
    }
}

fn host_name(authority: &str) -> Option<String> {
    let authority: Authority = authority.trim().parse().ok()?;
    Some(authority.host().trim_end_matches('.').to_ascii_lowercase())
}

/// Returns a header's value, if it is present and ASCII.
pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

/// Whether the browser states that one of the console's own pages sent the request. Scripts cannot
/// set either header. Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback addresses.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = header(headers, "sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = header(headers, "origin").and_then(|origin| origin.split_once("://"));
    origin.is_some_and(|(_, authority)| Some(authority) == header(headers, "host"))
}

fn check(hosts: &AllowedHosts, method: &Method, headers: &HeaderMap) -> Result<(), String> {
    let host = header(headers, "host").unwrap_or_default();
    if !hosts.contains(host) {
        return Err(format!(
            "The console does not serve the host {host:?}. Open it by its IP address, or start it \
             with --host NAME.\n"
        ));
    }
    if !method.is_safe() && !is_same_origin(headers) {
        return Err("The request did not come from a page of this console, and was refused. \
                    Scripts should use the tidewire command or the admin API.\n"
            .to_owned());
    }
    Ok(())
}

/// The middleware around all routes.
pub(crate) async fn guard(
    State(hosts): State<AllowedHosts>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match check(&hosts, request.method(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(method: Method, headers: &[(&'static str, &'static str)]) -> bool {
        let pair =
            |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let hosts =
            AllowedHosts::new(&["https://Console.example:8443/".to_owned(), ":1".to_owned()]);
        check(&hosts, &method, &headers.iter().map(pair).collect()).is_ok()
    }

    #[test]
    fn only_addresses_and_configured_names_are_served() {
        for host in ["localhost:7490", "127.0.0.1", "[::1]:7490", "console.EXAMPLE.", "192.0.2.1:1"]
        {
            assert!(accepts(Method::GET, &[("host", host)]), "{host}");
        }
        for host in ["other.example", "localhost.other.example", "127.0.0.1.other.example", ""] {
            assert!(!accepts(Method::GET, &[("host", host)]), "{host}");
        }
        assert!(!accepts(Method::GET, &[]));
    }

    #[test]
    fn changes_need_evidence_of_the_same_origin() {
        let post =
            |more: &[_]| accepts(Method::POST, &[&[("host", "localhost:7490")], more].concat());
        let own = ("origin", "http://localhost:7490");
        assert!(post(&[("sec-fetch-site", "same-origin")]) && post(&[own]));
        for site in ["cross-site", "same-site", "none"] {
            assert!(!post(&[("sec-fetch-site", site), own]), "{site}");
        }
        for origin in ["null", "http://localhost:3000", "https://other.example"] {
            assert!(!post(&[("origin", origin)]), "{origin}");
        }
        assert!(!post(&[]));
    }
}
