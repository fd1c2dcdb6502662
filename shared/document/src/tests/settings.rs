//! Tests of server configuration and profiles: accepted spellings, merging and errors.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use tidewire_shared::Period;

use crate::{SettingsError, SettingsMapping};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Server {
    name: String,
    capacity: u32,
    bootstrap: bool,
    join: Vec<String>,
    peers: BTreeMap<String, String>,
    timing: Timing,
    tls: Option<Tls>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Timing {
    lease: Period,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Tls {
    ca: String,
    mode: Option<Mode>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Allow,
    Prefer,
}

fn read(text: &str) -> Result<Server, SettingsError> {
    let mut settings = SettingsMapping::parse(text).map_err(SettingsError::Invalid)?;
    settings.merge(&json!({}), "peers");
    settings.read()
}

#[test]
fn values_are_read_as_the_type_of_their_key() {
    for (spelling, plain) in [
        ("capacity: '5'", "capacity: 5"),
        ("bootstrap: \"True\"", "bootstrap: true"),
        ("join: a:1, b:2", "join: [a:1, b:2]"),
        ("name: 7", "name: '7'"),
        ("timing: {lease: 0}", "timing: {lease: 0s}"),
        ("tls: {ca: a, mode: Prefer}", "tls: {ca: a, mode: prefer}"),
        ("\u{feff}# ü\r\nname: 1.50\r\n", "name: '1.50'"),
    ] {
        assert_eq!(read(spelling).expect(spelling), read(plain).expect(plain), "{spelling}");
    }
}

#[test]
fn unusual_yaml_keeps_its_meaning() {
    for (spelling, plain) in [
        ("", "{}"),
        ("# nothing\n---\n", "{}"),
        ("name: 007", "name: '007'"),
        ("name: 1e999", "name: '1e999'"),
        ("name: 'ü' #a\njoin: [01] #b", "{name: ü, join: ['01']}"),
        ("name: &n 1_0\njoin: [*n, no, tRue]", "name: '1_0'\njoin: ['1_0', 'no', 'tRue']"),
        ("name: !!str 5\ncapacity: 0x10", "name: '5'\ncapacity: 16"),
        ("peers: {01: a}", "peers: {'01': a}"),
        ("name: a\ntls:\ntls: {ca: b}\nname: b\ntls: {ca: b}", "name: b\ntls: {ca: b}"),
        ("join: {}\ntls: {ca: }\nunknown:\nname: ~", "{}"),
        ("join: [\n'a',\n'b'\n]\nname:\tc", "{join: [a, b], name: c}"),
        ("%YAML 1.1\n---\nname: a\n...\n", "name: a"),
    ] {
        assert_eq!(read(spelling).expect(spelling), read(plain).expect(plain), "{spelling}");
    }
}

#[test]
fn problems_name_their_position_and_cause() {
    for (text, expected) in [
        ("name: a\ncapacty: 3", "2:1: capacty: unknown key; did you mean `capacity`?"),
        ("capacity: -1", "1:11: capacity: expected an integer without a sign"),
        ("capacity: ${SHARDS}", "capacity: contains the unexpanded variable ${SHARDS}"),
        ("bootstrap: yes", "bootstrap: expected true or false, found a string"),
        ("timing:\n  lease: 5", "2:10: timing.lease: `5` is not a duration"),
        ("tls: {ca: a, mode: alow}", "tls.mode: unknown value `alow`; did you mean `allow`?"),
        ("tls: hunter2", "1:6: tls: expected a mapping, found a string"),
        ("join: [a, [hunter2]]", "join[1]: expected a string, found a list"),
        ("peers: {a: }", "peers: expected a string, found an empty value"),
        ("name:\u{a0}a", "no-break space"),
        ("name: a\ncapacity:\u{a0}5\n", "no-break space"),
        ("timing:\n\u{a0}\u{a0}lease: 5s", "2:1: contains a no-break space"),
        ("timing:\n  lease:\u{a0}5s", "no-break space"),
        ("join:\n  -\u{a0}a:1", "no-break space"),
        ("name: a\n---\nname: b", "3:1: contains more than one document"),
        ("- hunter2", "is not a mapping"),
    ] {
        let Err(SettingsError::Invalid(problems)) = read(text) else { panic!("{text}") };
        let message = problems.to_string();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{text}: {message}");
    }
    assert_eq!(read("tls: {mode: allow}"), Err(SettingsError::Missing("ca")));
}

#[test]
fn ignored_text_gets_a_warning() {
    for (text, expected) in [
        ("name: a\nname: b", "2:1: duplicate"),
        ("timing: {lease:5s}", "1:10: has no value"),
        ("timing: {lease:\u{a0}5s}", "no-break space"),
    ] {
        let warnings = SettingsMapping::parse(text).expect(text).warnings;
        assert!(warnings[0].to_string().contains(expected), "{warnings:?}");
    }
}

#[test]
fn overrides_replace_values_and_extend_sections() {
    let mut settings =
        SettingsMapping::parse("{name: a, join: [a], peers: {a: x}, tls: {ca: a}}").unwrap();
    let flags = json!({"name": null, "join": ["b"], "peers": {"b": "y"}, "tls": {"mode": "allow"}});
    settings.merge(&flags, "peers");
    let expected = read("{name: a, join: [b], peers: {a: x, b: y}, tls: {ca: a, mode: allow}}");
    assert_eq!(settings.read(), expected);
}

#[test]
fn conflicting_security_settings_are_refused() {
    for text in [
        "tls: {ca: a}\ntls:",
        "tls: {ca: a}\n'tls': {}",
        "tls: {ca: a, mode: prefer,\n  mode: allow}",
        "allowFiles: []\nallowFiles:",
        "adminTokenHash: hunter2\nadminTokenHash: b",
        "profiles: {a: {token: hunter2},\n  a: {}}",
    ] {
        let problems = SettingsMapping::parse(text).expect_err(text);
        let message = problems.to_string();
        assert_eq!(problems.first().line, 2, "{text}");
        assert!(message.contains("line 1") && !message.contains("hunter2"), "{message}");
    }
}
