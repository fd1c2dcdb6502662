//! Resolves repeated keys. The last one applies, unless that would discard a security setting.

use std::collections::HashMap;

use serde_json::json;

use crate::DocumentProblem;
use crate::node::{DocumentNode, NodeData};

/// The keys of servers and profiles that decide who is trusted, and what they may do.
const SECURITY_KEYS: [&str; 17] = [
    "adminTokenHash",
    "allowAnyone",
    "allowCloudIdentity",
    "allowDrills",
    "allowEnv",
    "allowFiles",
    "ca",
    "caKeyFile",
    "cert",
    "certDir",
    "insecure",
    "joinTokenFile",
    "key",
    "secretKeyFile",
    "tls",
    "token",
    "tokenFile",
];

/// Keeps the last entry of each key. `section` is the security setting that `node` is a part of.
pub(super) fn remove(
    node: &mut DocumentNode,
    section: Option<&'static str>,
) -> Result<(), DocumentProblem> {
    let NodeData::Map(entries) = &mut node.data else { return Ok(()) };
    let mut latest: HashMap<String, usize> = HashMap::new();
    for (index, (key, value)) in entries.iter().enumerate() {
        let Some(earlier) = latest.insert(key.clone(), index) else { continue };
        let (_, earlier) = &entries[earlier];
        if let Some(setting) = section.or_else(|| security_key_within(key, earlier))
            && !earlier.is_null()
            && json!(earlier) != json!(value)
        {
            let line = earlier.key_position.line;
            let problem = format!(
                "repeats the key on line {line} with another value, which affects the security setting `{setting}`"
            );
            let remedy = "merge the two into one key with the intended value";
            return Err(DocumentProblem::new(problem, remedy).at(value.key_position));
        }
    }
    let mut index = 0;
    entries.retain(|(key, _)| {
        let is_latest = latest.get(key) == Some(&index);
        index += 1;
        is_latest
    });
    entries
        .iter_mut()
        .try_for_each(|(key, value)| remove(value, section.or_else(|| security_key(key))))
}

fn security_key(key: &str) -> Option<&'static str> {
    SECURITY_KEYS.into_iter().find(|known| *known == key)
}

/// Returns the first security setting that is `key` itself, or a key at any depth inside its
/// `value`.
fn security_key_within(key: &str, value: &DocumentNode) -> Option<&'static str> {
    let mut nested = value.entries().iter();
    security_key(key).or_else(|| nested.find_map(|(key, value)| security_key_within(key, value)))
}
