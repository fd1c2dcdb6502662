//! A mock of Confluent's schema registry, with the import mode that no obtainable registry has. Its
//! rules are those of Confluent's documentation. It does not parse schemas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::mock_http::{self, HttpRequest};
use crate::request_faults::{Failure, Injector, Request};

/// The parts of a path that name no subject, version or ID.
const RESOURCES: [&str; 6] = ["config", "ids", "mode", "schemas", "subjects", "versions"];

/// A result, or an error code whose first three digits are the status.
type Answer = Result<Value, u32>;

/// The mock. It serves until the process ends.
#[derive(Clone, Debug)]
pub struct MockRegistry {
    /// The base URL.
    pub url: String,
    /// Records and fails its requests.
    pub injector: Injector,
    state: Arc<Mutex<State>>,
}

/// The mock's content and behaviour.
#[derive(Debug, Default)]
pub struct State {
    /// By ID.
    pub schemas: BTreeMap<u32, Value>,
    /// The ID of each version of each subject.
    pub subjects: BTreeMap<String, BTreeMap<i32, u32>>,
    /// The soft-deleted versions.
    pub deleted: BTreeSet<(String, i32)>,
    /// The subjects that have their own mode.
    pub modes: BTreeMap<String, String>,
    /// The subjects that have their own compatibility level.
    pub levels: BTreeMap<String, String>,
    /// The level of the others, if it is not `BACKWARD`.
    pub global_level: Option<String>,
    /// Whether it numbers an import by itself, as Apicurio 3.2 does.
    pub ignores_ids: bool,
    /// The number of requests that could change something.
    pub writes: usize,
}

impl MockRegistry {
    /// Starts an empty registry.
    pub fn start() -> Result<Self> {
        let server =
            Self { url: String::new(), injector: Injector::default(), state: Arc::default() };
        let registry = server.clone();
        let address = mock_http::serve(move |request| server.respond(request))?;
        Ok(Self { url: format!("http://{address}"), ..registry })
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a version, whatever the mode.
    pub fn put(&self, subject: &str, version: i32, id: u32, schema: Value) {
        self.state().put(subject, version, id, schema);
    }

    fn respond(&self, request: &HttpRequest) -> Result<(u16, String)> {
        let (method, target) = request.target()?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parts: Vec<_> = path.split('/').skip(1).collect();
        let is_write = method != "GET" && !matches!(parts[..], ["subjects", _]);

        let template = parts.iter().map(|it| if RESOURCES.contains(it) { it } else { "?" });
        let received = self.injector.receive(Request {
            kind: method.to_owned(),
            detail: template.collect::<Vec<_>>().join("/"),
            is_write,
            has_error_reply: true,
        });
        ensure!(!self.injector.injects(&received, Failure::LostRequest), "lost");

        let body = serde_json::from_str(&request.body).unwrap_or_default();
        let mut state = self.state();
        state.writes += usize::from(is_write);
        let answer = state.answer(method, &parts, query, body);
        ensure!(!self.injector.injects(&received, Failure::LostReply), "lost");

        let answer =
            if self.injector.injects(&received, Failure::Error) { Err(50_001) } else { answer };
        Ok(match answer {
            Ok(result) => (200, result.to_string()),
            Err(code) => {
                let status = u16::try_from(code / 100).context("status")?;
                (
                    status,
                    json!({"error_code": code, "message": format!("error {code}")}).to_string(),
                )
            }
        })
    }
}

impl State {
    fn answer(&mut self, method: &str, path: &[&str], query: &str, body: Value) -> Answer {
        let with_deleted = query.contains("deleted=true");
        let versions = |subject: &str| self.versions(subject, with_deleted);
        let number = |text: &str| text.parse::<i32>().map_err(|_| 42_202_u32);

        match (method, path) {
            ("GET", ["subjects"]) => {
                Ok(self.subjects.keys().filter(|it| versions(it).is_ok()).cloned().collect())
            }
            ("GET", ["subjects", subject, "versions"]) => {
                Ok(versions(subject)?.into_keys().collect())
            }
            ("GET", ["subjects", subject, "versions", version]) => {
                Ok(json!({"id": versions(subject)?.get(&number(version)?).ok_or(40_402_u32)?}))
            }
            ("POST", ["subjects", subject]) => {
                let mut ids = versions(subject)?.into_values();
                Ok(json!({"id": ids.find(|id| self.schemas[id] == body).ok_or(40_403_u32)?}))
            }
            ("GET", ["schemas", "ids", id]) => {
                self.schemas.get(&number(id)?.cast_unsigned()).cloned().ok_or(40_403)
            }
            ("GET", ["schemas", "ids", id, "versions"]) => {
                Ok(self.uses(number(id)?.cast_unsigned()))
            }
            (_, ["config", subject @ ..]) => self.config(method, subject, body),
            ("GET", ["mode", subject]) => Ok(json!({"mode": self.mode(subject)})),
            ("PUT", ["mode", subject]) => {
                self.set_mode(subject, body, query.contains("force=true"))
            }
            ("POST", ["subjects", subject, "versions"]) => self.register(subject, body),
            ("DELETE", ["subjects", subject, "versions", version]) => {
                versions(subject)?.get(&number(version)?).ok_or(40_402_u32)?;
                self.deleted.insert(((*subject).to_owned(), number(version)?));
                Ok(json!(number(version)?))
            }
            _ => Err(40_400),
        }
    }

    fn versions(&self, subject: &str, with_deleted: bool) -> Result<BTreeMap<i32, u32>, u32> {
        let mut versions = self.subjects.get(subject).cloned().unwrap_or_default();
        versions.retain(|version, _| {
            with_deleted || !self.deleted.contains(&(subject.to_owned(), *version))
        });
        if versions.is_empty() { Err(40_401) } else { Ok(versions) }
    }

    fn uses(&self, id: u32) -> Value {
        let of_subject = |(subject, versions): (&String, &BTreeMap<i32, u32>)| {
            let (version, _) = versions.iter().find(|(_, other)| **other == id)?;
            Some(json!({"subject": subject, "version": version}))
        };
        self.subjects.iter().filter_map(of_subject).collect()
    }

    /// Ignores `defaultToGlobal`, as older registries do.
    fn config(&mut self, method: &str, subject: &[&str], body: Value) -> Answer {
        let level = match (method, subject) {
            ("GET", []) => self.global_level.as_deref().unwrap_or("BACKWARD"),
            ("GET", [subject]) => self.levels.get(*subject).ok_or(40_408_u32)?,
            ("PUT", [subject]) if self.mode(subject) == "READONLY" => return Err(42_205),
            ("PUT", [subject]) => {
                let level = body["compatibility"].as_str().ok_or(42_203_u32)?;
                self.levels.insert((*subject).to_owned(), level.to_owned());
                return Ok(body);
            }
            _ => return Err(40_400),
        };
        Ok(json!({"compatibilityLevel": level}))
    }

    fn mode(&self, subject: &str) -> &str {
        self.modes.get(subject).map_or("READWRITE", String::as_str)
    }

    fn set_mode(&mut self, subject: &str, body: Value, is_forced: bool) -> Answer {
        let mode = body["mode"].as_str().ok_or(42_204_u32)?;
        if mode == "IMPORT" && !is_forced {
            self.versions(subject, false).err().ok_or(42_205_u32)?;
            self.subjects.remove(subject);
        }
        self.modes.insert(subject.to_owned(), mode.to_owned());
        Ok(body)
    }

    fn register(&mut self, subject: &str, mut schema: Value) -> Answer {
        let fields = schema.as_object_mut().ok_or(42_201_u32)?;
        let given = fields.remove("id").zip(fields.remove("version"));
        let given: Option<(u32, i32)> =
            serde_json::from_value(json!(given)).map_err(|_| 42_201_u32)?;
        if self.mode(subject) != if given.is_some() { "IMPORT" } else { "READWRITE" } {
            return Err(42_205);
        }
        for reference in schema["references"].as_array().into_iter().flatten() {
            let versions = self.versions(reference["subject"].as_str().unwrap_or_default(), true);
            let has_version = |versions: BTreeMap<_, _>| {
                versions.keys().any(|number| reference["version"] == *number)
            };
            versions.is_ok_and(has_version).then_some(()).ok_or(42_201_u32)?;
        }
        let (id, version) = given.filter(|_| !self.ignores_ids).unwrap_or_else(|| {
            let last_version = self.subjects.get(subject).and_then(|it| it.keys().last());
            (self.schemas.keys().last().unwrap_or(&0) + 1, last_version.unwrap_or(&0) + 1)
        });
        if self.schemas.get(&id).is_some_and(|other| *other != schema) {
            return Err(42_205);
        }
        self.put(subject, version, id, schema);
        Ok(json!({"id": id}))
    }

    fn put(&mut self, subject: &str, version: i32, id: u32, schema: Value) {
        self.schemas.insert(id, schema);
        self.subjects.entry(subject.to_owned()).or_default().insert(version, id);
    }
}
