//! Generates the key reference from the schema, and tests the published schema.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidewire_shared::documents::schema::{INLINE_ONLY, NEEDS, ONLY_WITH, RANGE};

use crate::registry::TYPES;
use crate::schema::{default, keys, leaves, strings, type_name};
use crate::{KINDS, KeySchema, defaults, kind, schema, schema_of};

const INTRODUCTION: &str = "\
<!-- Generated from the spec types in shared/src by shared/document/src/tests/reference.rs. -->
# Document keys

[Documents](documents.md) describes the syntax of values. `tidewire schema` prints the same keys as a JSON Schema.
A secret is `{secret: NAME}`, `{env: NAME}`, `{file: PATH}` or `{value: TEXT}`.
A required key is needed only if its section is present and the key applies.
The defaults are those of `tidewire/v2`. † marks one that [differs in `tidewire/v1`](#defaults-by-version), and may depend on other keys.
";

const HEADER: &str = "| Key | Value | Default | Description |\n|---|---|---|---|";

const COMMON_CDC_KEYS: &[&str] = &[
    "name",
    "source.url",
    "source.password",
    "target.brokers",
    "target.security",
    "target.createTopics.partitions",
    "objects[].tables",
    "objects[].exclude",
    "objects[].topic",
    "objects[].columns",
    "objects[].where",
    "objects[].masks",
    "format.type",
    "snapshot.mode",
    "alerts",
];
const COMMON_COPY_KEYS: &[&str] = &[
    "source.brokers",
    "target.brokers",
    "topics[].all",
    "topics[].match",
    "topics[].rename",
    "start",
    "syncGroups.match",
];

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.replace('\n', " "))
}

fn code(words: &Value) -> String {
    format!("`{}`", strings(words).join("`, `"))
}

/// Names the types that are not described key by key.
fn well_known(key: &Value) -> Option<&'static str> {
    match type_name(key)? {
        "Period" => Some("duration"),
        "ByteSize" => Some("size"),
        "SecretRef" => Some("secret"),
        "Pem" => Some("path or secret"),
        "WebhookUrl" => Some("URL or secret"),
        _ => None,
    }
}

fn value_type(key: &Value) -> String {
    let name = |leaf: &Value| match strings(&leaf["type"])[0] {
        _ if leaf.get("const").is_some() => "keyword".to_owned(),
        "integer" if leaf.get("maximum").is_some() => {
            format!("{} to {}", leaf["minimum"], leaf["maximum"])
        }
        "array" => "list".to_owned(),
        "object" => "mapping".to_owned(),
        other => other.to_owned(),
    };
    let mut names: Vec<_> = leaves(key).into_iter().map(name).collect();
    names.dedup();
    well_known(key).map_or_else(|| names.join(" or "), str::to_owned)
}

/// Returns the schemas of a key's value, or of its entries if it is a list.
fn contents(key: &Value) -> (&'static str, Vec<&Value>) {
    match leaves(key).as_slice() {
        _ if well_known(key).is_some() => ("", Vec::new()),
        [list] if list["type"] == "array" => ("[]", leaves(&list["items"])),
        others => ("", others.to_vec()),
    }
}

fn constraints(key: &Value) -> String {
    let notes = [
        key.get(RANGE).map(|it| format!(" From {} to {}.", text(&it["min"]), text(&it["max"]))),
        key.get("maxItems").map(|max| format!(" At most {max}.")),
        key.get(ONLY_WITH)
            .map(|it| format!(" Only with {}: {}.", code(&it["key"]), code(&it["values"]))),
        key.get(INLINE_ONLY).map(|_| " Not with `connection`.".to_owned()),
        key.get(NEEDS).map(|other| format!(" Needs {}.", code(other))),
        key.get("propertyNames").map(|names| format!(" Allowed: {}.", code(&names["enum"]))),
    ];
    let keywords = contents(key).1.into_iter().filter_map(|leaf| {
        let meaning = leaf.get("description").map(|it| format!(": {}", text(it)));
        Some(format!("<br>{}{}", code(leaf.get("const")?), meaning.unwrap_or_default()))
    });
    notes.into_iter().flatten().chain(keywords).collect()
}

#[derive(Default)]
struct Page {
    lines: Vec<String>,
    kind: &'static str,
    defaults: &'static [defaults::Entry],
    /// Where each section's schema was first described.
    described: BTreeMap<String, String>,
}

impl Page {
    fn section(&mut self, prefix: &str, section: &Value, is_variant: bool) {
        let required = strings(&section["required"]);
        let mut keys: Vec<_> = keys(section).collect();
        keys.sort_by_key(|(name, _)| {
            required.iter().position(|it| it == name).unwrap_or(usize::MAX)
        });
        for (name, key) in keys {
            let path = format!("{prefix}{name}");
            let description = &if is_variant { section } else { key }["description"];
            assert!(description.is_string(), "{path} has no doc comment");
            let mut description = text(description) + &constraints(key);
            let in_v2 = self.defaults.iter().find(|entry| entry.path == path);
            let is_parent = |entry: &defaults::Entry| entry.path.starts_with(&format!("{path}."));
            let default = match default(key) {
                Some(_) if self.defaults.iter().any(is_parent) => "see its keys".to_owned(),
                _ if let Some(entry) = in_v2
                    && matches!(entry.condition, defaults::Condition::DtsAvro) =>
                {
                    format!("`{}` {} †", entry.value, entry.condition)
                }
                _ if let Some(entry) = in_v2 => format!("`{}` †", entry.value),
                Some(default) => format!("`{}`", text(&json!(default))),
                None if required.contains(&name) && !is_variant => "required".to_owned(),
                None => String::new(),
            };
            let (brackets, mut nested) = contents(key);
            if nested.iter().any(|leaf| leaf.get("properties").is_some()) {
                let here = format!("`{path}` in [{0}](#{0})", self.kind);
                let first =
                    self.described.entry(json!(nested).to_string()).or_insert_with(|| here.clone());
                if *first != here {
                    description += &format!(" Same keys as {first}.");
                    nested.clear();
                }
            }
            self.lines
                .push(format!("| `{path}` | {} | {default} | {description} |", value_type(key)));
            for leaf in &nested {
                self.section(&format!("{path}{brackets}."), leaf, nested.len() > 1);
            }
        }
    }
}

fn defaults_by_version() -> Vec<String> {
    let mut lines = vec![
        "\n## Defaults by version\n".to_owned(),
        "Where a condition does not hold, `tidewire/v2` has the default of `tidewire/v1`.\n"
            .to_owned(),
        "| Key | `tidewire/v1` | `tidewire/v2` | Applies |\n|---|---|---|---|".to_owned(),
    ];
    for kind in &kind::ALL {
        for defaults::Entry { path, value, condition } in defaults::entries(kind) {
            let in_v1 = match KeySchema::of(kind.name, path).expect("a key").default() {
                Some(default) => text(&default),
                None if *value == "true" => "false".to_owned(),
                None => "none".to_owned(),
            };
            lines.push(format!("| `{path}` | `{in_v1}` | `{value}` | {condition} |"));
        }
    }
    lines
}

#[test]
fn key_reference_is_current() {
    let mut common = vec!["\n## Common keys".to_owned()];
    let mut common_keys = [COMMON_CDC_KEYS, COMMON_COPY_KEYS].into_iter();
    let mut page = Page::default();
    for kind in kind::ALL {
        let schema = kind.schema();
        let root = leaves(&schema)[0];
        page.kind = kind.name;
        page.defaults = defaults::entries(&kind);
        page.lines.push(format!(
            "\n## {}\n\n{}\n\n{HEADER}",
            kind.name,
            text(&root["description"])
        ));
        page.section("", root, false);

        let Some(paths) = common_keys.next() else { continue };
        common.push(format!("\nOf [{0}](#{0}):\n\n{HEADER}", kind.name));
        for path in paths {
            let row = page.lines.iter().rfind(|line| line.starts_with(&format!("| `{path}` |")));
            common.push(row.unwrap_or_else(|| panic!("{path} has no row")).clone());
        }
    }

    let lines = [common, defaults_by_version(), page.lines].concat();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/document-keys.md");
    expect_test::expect_file![path].assert_eq(&format!("{INTRODUCTION}{}\n", lines.join("\n")));
}

#[test]
fn every_named_syntax_has_a_rule_and_every_keyword_a_description() {
    for (name, of) in TYPES.iter() {
        assert!(of.schema.get("enum").is_none(), "the variants of {name} need doc comments");
        let has_rule = !of.read.is_empty() || of.expand.is_some();
        assert!(has_rule || of.schema != json!({"type": "string"}), "{name} is not registered");
    }
}

#[test]
fn published_schema_describes_the_document_form() {
    let schema = schema();
    let types = &schema["$defs"];
    let operations = &types["ObjectRule"]["properties"]["operations"];
    assert_eq!(operations["default"], json!(["insert", "update", "delete"]));
    assert_eq!(operations["anyOf"][1], json!({"type": "null"}));
    assert_eq!(types["PostgresEndpoint"]["required"], json!(["apiVersion", "kind", "name"]));
    assert_eq!(types["KafkaSecurity"]["required"], json!([]));
    assert_eq!(types["Slot"]["additionalProperties"], false);
    assert_eq!(types["TimestampUnit"]["anyOf"][2]["pattern"], "^([mM][sS]|[sS])$");
    let limit = &types["Snapshot"]["properties"]["maxRepairRows"];
    assert_eq!(limit["anyOf"][2]["const"], "none");
    assert!(text(&limit["description"]).ends_with("`1000000`."), "{limit}");
    for kind in KINDS {
        let root = schema_of(kind).expect("a kind");
        let root = &types[type_name(&root).expect("a reference")];
        assert_eq!(root["properties"]["kind"]["anyOf"][0]["const"], kind);
    }
    assert_eq!(schema_of("mysql"), None);
}
