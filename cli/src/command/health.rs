//! Implements `tidewire health`, the health check of a container that has no HTTP client.

use std::io::ErrorKind;
use std::time::Duration;

use serde::Serialize;
use tidewire_client::{CommandError, ExitStatus};
use tidewire_shared::HostPort;
use ureq::Agent;

use crate::args::CommonArgs;
use crate::args::health::HealthArgs;
use crate::output;
use crate::target::variable;

const COORDINATOR_VARIABLE: &str = "TIDEWIRE_COORDINATOR_HTTP_LISTEN";
const LISTEN_VARIABLES: [&str; 2] = [COORDINATOR_VARIABLE, "TIDEWIRE_NODE_HTTP_LISTEN"];
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct Response {
    url: String,
    status: u16,
    body: String,
}

pub(super) fn run(args: &HealthArgs, common: &CommonArgs) -> Result<(), CommandError> {
    let addresses = match &args.url {
        Some(url) => vec![url.clone()],
        None if args.tasks => Vec::from_iter(variable(COORDINATOR_VARIABLE)),
        None => LISTEN_VARIABLES.into_iter().filter_map(variable).collect::<Vec<_>>(),
    };
    if addresses.is_empty() {
        return Err(CommandError::invalid("health", "has no address to check")
            .remedy("pass the server's --http-listen, as in `tidewire health 127.0.0.1:7480`"));
    }
    let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
    let agent: Agent =
        config.timeout_global(Some(common.timeout().unwrap_or(DEFAULT_TIMEOUT))).build().into();

    let mut responses = Vec::new();
    for address in &addresses {
        let url = url_of(address, args.tasks).ok_or_else(|| {
            CommandError::invalid(address, "is not an address with a port")
                .remedy("use the server's --http-listen, such as 127.0.0.1:7480")
        })?;
        match get(&agent, &url) {
            Ok(response) => responses.push(response),
            // Skip an address on which nothing listens. The container image sets both
            // `LISTEN_VARIABLES`, but a container may run only one of the two servers.
            Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {}
            Err(error) => return Err(unreachable(&url, &error.to_string())),
        }
    }
    if responses.is_empty() {
        return Err(unreachable(&addresses.join(", "), "the connection was refused"));
    }
    output::print(common.output, &responses, |_| {
        responses.iter().map(|response| response.body.trim_end()).collect::<Vec<_>>().join("\n")
    })?;
    match responses.iter().find(|response| response.status != 200) {
        None => Ok(()),
        Some(Response { url, status, .. }) => {
            let details = if args.tasks { "`tidewire task list`" } else { "the server's log" };
            Err(CommandError::failed(url, format_args!("answers with HTTP status {status}"))
                .remedy(format!("see the response, and {details}")))
        }
    }
}

/// Completes an address to a URL. A server that listens on all interfaces is reached on loopback.
fn url_of(address: &str, asks_for_tasks: bool) -> Option<String> {
    let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let HostPort { host, port } = match authority.parse() {
        Ok(port) => HostPort { host: "", port },
        Err(_) => HostPort::parse(authority)?,
    };
    let host = match host {
        "" | "0.0.0.0" => "127.0.0.1",
        "[::]" => "[::1]",
        host => host,
    };
    let path = match path {
        _ if asks_for_tasks => "healthz/tasks",
        "" => "readyz",
        path => path,
    };
    Some(format!("{scheme}://{host}:{port}/{path}"))
}

fn get(agent: &Agent, url: &str) -> Result<Response, ureq::Error> {
    let mut response = agent.get(url).call()?;
    // Read the body without a size limit, because the metrics of a large cluster exceed ureq's
    // default of 10 MB.
    let body = response.body_mut().with_config().lossy_utf8(true).read_to_string()?;
    Ok(Response { url: url.to_owned(), status: response.status().as_u16(), body })
}

fn unreachable(object: &str, reason: &str) -> CommandError {
    CommandError::new(ExitStatus::Unreachable, "unreachable", object, reason).remedy(
        "check that the server is running, and that this address is its --http-listen and not \
         its API port",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_completed_to_the_readiness_url() {
        for (address, url) in [
            ("0.0.0.0:7480", "http://127.0.0.1:7480/readyz"),
            ("7480", "http://127.0.0.1:7480/readyz"),
            ("[::]:7481", "http://[::1]:7481/readyz"),
            ("http://c1.example:7480/", "http://c1.example:7480/readyz"),
            ("c1.example:7490/healthz", "http://c1.example:7490/healthz"),
        ] {
            assert_eq!(url_of(address, false).unwrap(), url);
        }
        for address in ["c1.example", "127.0.0.1:74800", "http://c1.example/readyz"] {
            assert_eq!(url_of(address, false), None);
        }
    }
}
