//! Tests how submitted forms change a document, and the hints that forms show.

use serde_json::json;

use super::FormControl::{Cards, Checkbox, List, Map, Secret, Select, Text};
use super::*;

fn submit(document: &mut EditableDocument, fields: &[FormField], form: &[(&str, &str)]) -> String {
    let mut params = Params::default();
    form.iter().for_each(|(name, value)| params.add(name, value));
    let groups = vec![group("", fields.to_vec())];
    apply(&groups, document, &params);
    let problems = document.parse().err().unwrap_or_default();
    FormView::new(groups, document, &params, &problems).to_string()
}

#[test]
fn keys_that_do_not_apply_are_hidden_but_return_with_their_choice() {
    let mut document = EditableDocument::new("postgres_to_kafka");
    document.set("format", json!({"type": "debezium_json", "decimal": "string", "key": "none"}));
    document.set("atomic", true);
    let fields = [field("format.type", "", Cards), field("atomic", "", Checkbox)];
    submit(&mut document, &fields, &[("format.type", "dts_avro")]);
    assert_eq!(document.pruned().get("format"), Some(&json!({"type": "dts_avro", "key": "none"})));
    assert_eq!(document.get("atomic"), None);
    submit(&mut document, &fields, &[("format.type", "debezium_json")]);
    assert_eq!(document.pruned().text("format.decimal"), "string");
}

#[test]
fn untouched_field_follows_its_default_even_from_an_outdated_page() {
    let mut document = EditableDocument::new("postgres_to_kafka");
    let fields = [field("delivery", "", Select), field("snapshot.mode", "", Cards)];
    let shown = digest(FieldInput::shown(&fields[1], &document));
    let form = [
        ("delivery", "at_least_once"),
        ("snapshot.mode", "initial"),
        ("snapshot.mode:default", &shown),
    ];
    for _ in 0..2 {
        submit(&mut document, &fields, &form);
        assert_eq!(document.effective("snapshot.mode"), Some(json!("never")));
    }
}

#[test]
fn typed_value_is_stored_even_if_it_equals_the_default() {
    let (mut document, path) =
        (EditableDocument::new("postgres_to_kafka"), "source.walBudget.warn");
    submit(&mut document, &[field(path, "", Text)], &[(path, "10GiB")]);
    assert_eq!(document.text(path), "10GiB");
}

#[test]
fn lists_and_offsets_are_read_as_people_type_them() {
    let mut document = EditableDocument::new("kafka_to_kafka");
    let fields = [field("syncGroups.match", "", List), field("start", "", Select)];
    let mut form = [
        ("syncGroups.match", " a，\"b,c\" ,,d,"),
        ("start", "offsets"),
        ("start:value", "t/0 = 5, t/1=7"),
    ];
    submit(&mut document, &fields, &form);
    assert_eq!(document.get("syncGroups.match"), Some(&json!(["a", "\"b,c\"", "d"])));
    assert_eq!(document.get("start"), Some(&json!({"offsets": {"t": {"0": 5, "1": 7}}})));

    form[2].1 = "120";
    let html = submit(&mut document, &fields, &form);
    assert!(html.contains("value=\"120\"") && html.contains("orders/0=120"), "{html}");
}

#[test]
fn problems_appear_at_their_fields_and_secrets_are_not_echoed() {
    let mut document = EditableDocument::new("kafka_connection");
    let fields = [
        field("name", "", Text).required(),
        field("brokers", "", List).required(),
        field("properties", "", Map),
        field("security.protocol", "", Select),
        field("security.mechanism", "", Select).required(),
        field("security.password", "", Secret).required(),
    ];
    let form = [
        ("properties", "linger.ms"),
        ("security.protocol", "sasl_ssl"),
        ("security.mechanism", "PLAIN"),
        ("security.password", NEW_SECRET),
        ("security.password:value", " hunter2 "),
    ];
    let html = submit(&mut document, &fields, &form);
    for path in ["name", "brokers", "properties"] {
        assert!(html.contains(&format!("id=\"error:{path}\"")), "{path}: {html}");
    }
    assert_eq!(document.text("security.password.value"), " hunter2 ");
    assert!(!html.contains("hunter2"));
}

#[test]
fn secret_is_removed_only_on_request() {
    let mut document = EditableDocument::new("postgres_connection");
    document.set("password.value", "***");
    let fields = [field("password", "", Secret)];
    for choice in ["value", NEW_SECRET, "env"] {
        submit(&mut document, &fields, &[("password", choice)]);
        assert_eq!(document.text("password.value"), "***");
    }
    submit(&mut document, &fields, &[("password", "none")]);
    assert_eq!(document.get("password"), None);
}

#[test]
fn password_changes_between_a_secret_and_a_token_source() {
    let mut document = EditableDocument::new("postgres_connection");
    let fields = [
        field("password", "", Secret),
        field("password.oauth.clientId", "", Text),
        field("password.awsIam.region", "", Text).required(),
    ];
    let mut choose = |choice: &str, text: &str| {
        let form = [
            ("password", choice),
            ("password:value", text),
            ("password.oauth.clientId", "app"),
            ("password.awsIam.region", "eu-west-1"),
        ];
        submit(&mut document, &fields, &form);
        document.get("password").cloned()
    };
    assert_eq!(choose("env", "P"), Some(json!({"env": "P"})));
    for _ in 0..2 {
        assert_eq!(choose("awsIam", "P"), Some(json!({"awsIam": {"region": "eu-west-1"}})));
    }
    assert_eq!(choose("oauth", ""), Some(json!({"oauth": {"clientId": "app"}})));
    assert_eq!(choose(NEW_SECRET, ""), None);
}

#[test]
fn stored_password_is_replaced_in_a_masked_field_and_never_repeated() {
    let mut document = EditableDocument::new("postgres_connection");
    document.set("password.secret", "shop");
    let fields = [field("password", "", Secret)];
    let html = submit(&mut document, &fields, &[]);
    assert!(
        html.contains("selected>Replace password") && html.contains(r#"type="password""#),
        "{html}"
    );
    assert_eq!(document.text("password.secret"), "shop");
    let html =
        submit(&mut document, &fields, &[("password", "secret"), ("password:value", "Hunter 2!")]);
    assert!(html.contains("error:password") && !html.contains("Hunter"), "{html}");
}

/// Asserts that every field of a form has a hint, or else each of its choices.
pub(crate) fn assert_hints(groups: Vec<FieldGroup>, document: &EditableDocument) {
    for field in groups.iter().flat_map(|group| &group.fields) {
        match field.control {
            // The labels name a connection, the source of a secret, or a codec.
            FormControl::OneOf(_) | Secret => {}
            Select if field.path == "target.compression" => {}
            Select | Cards => {
                for variant in document.key(&field.path).unwrap().variants() {
                    let key = format!("{}={}", field.path, variant.name);
                    assert_readable(&key, field.choice_hint(document, &variant.name));
                }
            }
            _ => assert_readable(&field.path, &field.hint(document)),
        }
    }
    let html = FormView::new(groups, document, &Params::default(), &[]).to_string();
    assert!(!html.contains('`'), "{html}");
}

/// Returns the key and the text of each hint.
fn all_hints() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = hints::HINTS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(": ").unwrap())
}

/// Asserts that a hint has the form of sentences, and uses none of a document's own words.
fn assert_readable(key: &str, hint: &str) {
    assert!(hint.starts_with(char::is_uppercase) && hint.ends_with('.'), "{key}: {hint}");
    assert!(hint.split(' ').count() >= 4, "{key}: {hint}");
    for fragment in ["Whether ", "How ", "What ", "At most ", "Requires ", "Like ", "Optional"] {
        assert!(!hint.split(". ").any(|sentence| sentence.starts_with(fragment)), "{key}: {hint}");
    }

    let parts: Vec<_> = hint.split('`').collect();
    assert!(!parts.len().is_multiple_of(2), "{key}: {hint}");
    for code in parts.iter().skip(1).step_by(2) {
        let is_key = all_hints().any(|(other, _)| {
            let path = other.split('=').next().unwrap();
            path == *code || path.split('.').any(|name| name == *code)
        });
        assert!(!is_key, "{key} names the key {code}");
    }
    for word in parts.iter().step_by(2).flat_map(|prose| prose.split(' ')) {
        let is_camel_case =
            word.starts_with(char::is_lowercase) && word.contains(char::is_uppercase);
        assert!(!is_camel_case && !word.contains(['_', '/']), "{key} has the word {word}");
    }
}

#[test]
fn every_hint_is_readable_and_belongs_to_a_key() {
    for (key, hint) in all_hints() {
        assert_readable(key, hint);

        let in_any_kind = key.rsplit('/').next().unwrap();
        let (path, choice) = in_any_kind.split_once('=').unwrap_or((in_any_kind, ""));
        let exists = tidewire_document::KINDS.iter().any(|kind| {
            let document = EditableDocument::new(kind);
            let schema = document.key(path).or_else(|| document.key(&format!("security.{path}")));
            schema.is_some_and(|schema| {
                choice.is_empty() || schema.variants().iter().any(|variant| variant.name == choice)
            })
        });
        assert!(exists, "no document has {key}");
    }
    for [source, _, hint] in view::SECRET_SOURCES {
        assert_readable(source, hint);
    }
}

#[test]
fn hint_ends_with_the_allowed_range() {
    let hint = field("retry.other", "", Text).hint(&EditableDocument::new("kafka_to_kafka"));
    assert!(hint.ends_with("failed connections. The range is 1m to 24h."), "{hint}");
}
