//! Reads connectors from the REST API of Kafka Connect.

use std::collections::BTreeSet;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tidewire_login::{ResolvedCertificates, http};
use tidewire_shared::documents::spelling;
use tidewire_shared::{Fault, FaultKind};
use ureq::Agent;

const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const IMPORTED_CLASSES: [&str; 2] = ["Postgres", "MirrorSource"];

/// A read-only client for the REST API of a Kafka Connect worker.
pub struct ConnectApi {
    agent: Agent,
    /// The base URL, which may contain a user and a password.
    url: String,
}

/// The connectors of a worker, as an import needs them.
pub struct Connectors {
    /// Their names and configurations as JSON. It contains passwords.
    pub configuration: String,
    /// The version of their plugin, if the worker has exactly one.
    pub version: Option<String>,
}

impl std::fmt::Debug for ConnectApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.object())
    }
}

impl std::fmt::Debug for Connectors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connectors").field("version", &self.version).finish_non_exhaustive()
    }
}

impl ConnectApi {
    /// Accepts a base URL, also without its scheme or with `/connectors`. A password is sent
    /// without TLS only if the URL says `http://`.
    ///
    /// # Errors
    /// If the HTTP client cannot be configured.
    pub fn new(url: &str) -> Result<Self, Fault> {
        let url = url.trim().trim_end_matches('/').trim_end_matches("/connectors");
        let scheme = if url.contains('@') { "https" } else { "http" };
        let url = if url.contains("://") { url.to_owned() } else { format!("{scheme}://{url}") };
        let config =
            http::client(&ResolvedCertificates { ca: None, cert: None, key: None }, "--connect")?;
        Ok(Self { agent: config.build().new_agent(), url })
    }

    /// Returns the worker's name for messages. It omits any credentials that the URL contains.
    #[must_use]
    pub fn object(&self) -> String {
        let address = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        format!("Kafka Connect at {}", address.rsplit('@').next().unwrap_or_default())
    }

    /// Returns the connector `name`, or else all that can be imported.
    ///
    /// # Errors
    /// If the worker cannot be read, or has no such connector.
    pub fn connectors(&self, name: Option<&str>) -> Result<Connectors, Fault> {
        let path = "/connectors?expand=info";
        let all = self.required(path)?;
        let described = descriptions(&all).ok_or_else(|| self.unexpected(path))?.into_iter();
        let selected: Vec<_> = described
            .clone()
            .filter(|info| match name {
                Some(name) => info["name"] == name,
                None => IMPORTED_CLASSES.contains(&connector_class(info)),
            })
            .collect();

        if selected.is_empty() {
            let names: Vec<_> = described.filter_map(|info| info["name"].as_str()).collect();
            let message = name.map_or_else(
                || "has no connector for PostgreSQL and no MirrorSourceConnector".to_owned(),
                |name| format!("has no connector {name}"),
            );
            let remedy = match name.and_then(|name| spelling::nearest(name, names.iter().copied()))
            {
                Some(nearest) => format!("did you mean {nearest}?"),
                None if names.is_empty() => {
                    "check the URL; this worker has no connector at all".to_owned()
                }
                None => format!("check the URL; this worker has {}", names.join(", ")),
            };
            return Err(Fault::new(FaultKind::Configuration, self.object(), message).remedy(remedy));
        }

        let plugins = self.required("/connector-plugins")?;
        let used = plugins.as_array().into_iter().flatten().filter(|plugin| {
            let class = class_name(&plugin["class"]);
            selected.iter().any(|info| connector_class(info) == class)
        });
        let mut versions: BTreeSet<_> =
            used.filter_map(|plugin| plugin["version"].as_str()).collect();

        Ok(Connectors {
            configuration: selected.into_iter().cloned().collect::<Value>().to_string(),
            version: if versions.len() == 1 {
                versions.pop_first().map(str::to_owned)
            } else {
                None
            },
        })
    }

    /// Returns the states of a connector and of its tasks.
    pub(crate) fn states(&self, name: &str) -> Result<(Value, Vec<Value>), Fault> {
        let path = path(name, "status");
        states(&self.required(&path)?).ok_or_else(|| self.unexpected(&path))
    }

    /// Returns each source partition with its offset, or `None` if the worker is older than Kafka
    /// 3.5.
    pub(crate) fn offsets(&self, name: &str) -> Result<Option<Vec<(Value, Value)>>, Fault> {
        let path = path(name, "offsets");
        let Some(response) = self.get(&path)? else { return Ok(None) };
        let offsets = response["offsets"].as_array().ok_or_else(|| self.unexpected(&path))?;
        Ok(Some(
            offsets
                .iter()
                .map(|entry| (entry["partition"].clone(), entry["offset"].clone()))
                .collect(),
        ))
    }

    fn required(&self, path: &str) -> Result<Value, Fault> {
        self.get(path)?.ok_or_else(|| self.unexpected(path))
    }

    fn unexpected(&self, path: &str) -> Fault {
        Fault::new(
            FaultKind::Configuration,
            self.object(),
            format!("has no valid answer to GET {path}"),
        )
        .remedy("check that the URL is that of the worker's REST API, which usually has port 8083")
    }

    /// Sends a GET request, and returns its JSON response, or `None` for the status 404. Error
    /// responses are not quoted, because they may have passwords.
    fn get(&self, path: &str) -> Result<Option<Value>, Fault> {
        let unreachable = |problem: String| {
            Fault::new(FaultKind::SourceUnreachable, self.object(), problem)
                .remedy("check the URL and the worker, and run the command again")
        };
        let failed = |error: ureq::Error| match error {
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => {
                Fault::new(FaultKind::Configuration, "--connect", "is not a valid URL")
                    .remedy("use the form http://HOST:8083, or https://USER:PASSWORD@HOST:8083")
            }
            error => unreachable(format!("cannot be reached: {error}")),
        };
        let mut response = self.agent.get(format!("{}{path}", self.url)).call().map_err(failed)?;
        match response.status().as_u16() {
            200 => {
                let body =
                    response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
                serde_json::from_slice(&body.map_err(failed)?).map_err(|_| self.unexpected(path))
            }
            404 => Ok(None),
            401 | 403 => {
                Err(Fault::new(FaultKind::SourceLogin, self.object(), "refused the request")
                    .remedy("provide a login as https://USER:PASSWORD@HOST:8083"))
            }
            status => Err(unreachable(format!("answered GET {path} with status {status}"))),
        }
    }
}

/// Returns the name and configuration of each connector, or `None` if the response has another
/// form.
fn descriptions(response: &Value) -> Option<Vec<&Value>> {
    let connectors = response.as_object()?.values();
    connectors
        .map(|connector| connector.get("info").filter(|info| info["config"].is_object()))
        .collect()
}

/// Returns the states of a connector and of its tasks. Returns `None` if a state is missing,
/// because the connector would then seem to be stopped.
fn states(status: &Value) -> Option<(Value, Vec<Value>)> {
    let tasks: Option<_> = status["tasks"].as_array()?.iter().map(state_of).collect();
    state_of(&status["connector"]).zip(tasks)
}

fn state_of(member: &Value) -> Option<Value> {
    member.get("state").filter(|state| state.is_string()).cloned()
}

fn path(connector: &str, resource: &str) -> String {
    format!("/connectors/{}/{resource}", utf8_percent_encode(connector, NON_ALPHANUMERIC))
}

fn connector_class(info: &Value) -> &str {
    class_name(&info["config"]["connector.class"])
}

/// Returns the shortest alias of a connector's class.
fn class_name(class: &Value) -> &str {
    let name = class.as_str().and_then(|class| class.rsplit('.').next());
    name.unwrap_or_default().trim_end_matches("Connector")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn response_of_another_form_is_not_an_empty_one() {
        assert_eq!(descriptions(&json!({})), Some(Vec::new()));
        assert_eq!(descriptions(&json!(["orders"])), None);
        assert_eq!(descriptions(&json!({"message": "sign in"})), None);

        let stopped = json!({"state": "STOPPED"});
        let status = json!({"connector": stopped, "tasks": []});
        assert_eq!(states(&status), Some((json!("STOPPED"), Vec::new())));
        assert_eq!(states(&json!({"tasks": []})), None);
        assert_eq!(states(&json!({"connector": stopped})), None);
        assert_eq!(states(&json!({"connector": stopped, "tasks": [{}]})), None);
    }

    #[test]
    fn address_with_a_password_gets_tls() {
        let url = |given| ConnectApi::new(given).unwrap().url;
        assert_eq!(url("connect:8083/connectors/"), "http://connect:8083");
        assert_eq!(url("admin:secret@connect:8083"), "https://admin:secret@connect:8083");
        assert_eq!(url("http://admin:secret@connect"), "http://admin:secret@connect");
    }
}
