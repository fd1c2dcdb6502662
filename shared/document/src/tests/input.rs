//! Tests of shorthands, texts with several documents or problems, and the limits on input.

use super::refusals::MIRROR;
use super::{PLAIN, spec};
use crate::{ConnectionDocument, Document, MAX_BYTES, parse_all};

const LOGIN: &str =
    "hosts: [db1:5432, db2]\n  database: shop\n  user: tidewire\n  password: {env: PGPASSWORD}";
const BUS: &str = "{apiVersion: tidewire/v1, kind: kafka_connection, name: bus, brokers: k}\n";

/// Returns `PLAIN` with `from` replaced by `to`.
fn edited(from: &str, to: &str) -> String {
    assert!(PLAIN.contains(from), "{from}");
    PLAIN.replacen(from, to, 1)
}

#[track_caller]
fn assert_refused(text: &str, expected: &str) {
    let problems = parse_all(text).expect_err(expected).to_string();
    assert!(problems.contains(expected) && !problems.contains("hunter"), "{problems}");
}

#[test]
fn shorthands_equal_their_long_form() {
    let (brokers, last) = ("[k1:9092]", "format: {type: dts_avro}");
    for (from, short, long) in [
        (brokers, "'a:1, b'", "[a:1, b:9092]"),
        (brokers, "['PLAINTEXT://a:1,b', c]", "[a:1, b, c]"),
        (brokers, "SSL://a,ssl://b", "[a, b]\n  security: {protocol: ssl}"),
        (brokers, "SSL://a\n  security: {ca: c}", "[a]\n  security: {protocol: SSL, ca: c}"),
        ("[db1:5432, db2]", "db1:5432", "[db1]"),
        ("topic: orders", "", "topic: '{database}.{schema}.{table}'"),
        (last, "limits: {recordBytes: 1MB}", "limits: {recordBytes: 1000000B}"),
        (last, "limits: {recordBytes: 1048576}", ""),
        (last, "retry: {other: 90 s, connection: 1d}", "retry: {other: 90s, connection: 24h}"),
        (last, "format: {type: DTS_AVRO, sourceTimestampUnit: MS}\n---\n# end\n---", ""),
        (LOGIN, "url: postgres://tidewire@db1,db2/shop\n  password: {env: PGPASSWORD}", LOGIN),
        (
            LOGIN,
            "url: postgresql://a%40b:p%2F+:@@[::1]:6,h/d%C3%A4?sslmode=verify-ca&sslrootcert=/c",
            "{hosts: ['[::1]:6', h], user: a@b, password: {value: 'p/+:@'}, database: dä, \
             tls: {mode: verify-ca, ca: /c}}",
        ),
    ] {
        assert_eq!(spec(&edited(from, short)), spec(&edited(from, long)), "{short}");
    }
    assert_eq!(spec(&format!("\u{feff}{}", PLAIN.replace('\n', "\r\n"))), spec(PLAIN));
}

#[test]
fn connections_accept_shorthands() {
    let parse = |keys: &str| {
        ConnectionDocument::parse(&format!("{{apiVersion: tidewire/v1, name: 7, kind: {keys}}}"))
            .expect(keys)
    };
    assert_eq!(
        parse("postgres_connection, url: 'postgres://u:p@h'"),
        parse("postgres_connection, hosts: [h], user: u, password: {value: p}")
    );
    assert_eq!(
        parse("kafka_connection, brokers: 'SSL://k'"),
        parse("kafka_connection, brokers: [k], security: {protocol: ssl}")
    );
}

#[test]
fn listener_schemes_never_weaken_security() {
    for (brokers, expected) in [
        ("SSL://a,PLAINTEXT://b", "mixes security protocols"),
        ("SSL://a\n  security: {protocol: plaintext}", "differs from SSL://"),
        ("PLAINTEXT://a\n  security: {protocol: ssl}", "differs from PLAINTEXT://"),
        ("SASL_SSL://a", "10:12: target.security: the key `mechanism` is missing"),
        ("SSL://a\n  security: none", "expected a mapping"),
        ("EXTERNAL://a", "not an address"),
    ] {
        assert_refused(&edited("[k1:9092]", brokers), expected);
    }
}

#[test]
fn invalid_urls_are_refused_without_their_password() {
    for (url, expected) in [
        ("mysql://u:hunter2@h/d", "is not a PostgreSQL URL"),
        ("{value: hunter2}", "is not a PostgreSQL URL"),
        ("postgres://u:1/hunter2@h/d", "percent-encoded"),
        ("postgres://u:1?hunter2@h/d", "percent-encoded"),
        ("postgres://u:%hunter2@h/d", "percent-encoded"),
        ("postgres://u:hunter2/d", "5:8: source.hosts: has an invalid port"),
        ("postgres://u@[::1]5433/d", "has an invalid port"),
        ("postgres://u@h/d?password=a&hunter=2", "unsupported parameter"),
        ("postgres://u@h/d?sslmode=allow", "source.tls.mode: unknown value"),
        ("postgres://u@h/d?sslmode=require\n  tls: {mode: disable}", "tls.mode, which is already"),
        ("postgres://u:hunter2@h/d\n  connection: db", "cannot be combined"),
    ] {
        assert_refused(&edited(LOGIN, &format!("url: {url}")), expected);
    }
}

#[test]
fn misplaced_passwords_are_not_echoed() {
    for from in
        ["tidewire/v1", "postgres_to_kafka", "orders", "db2", "public.orders", "dts_avro", "env"]
    {
        for to in ["'postgres://u:hunter2@h/d'", "'u:hunter,2@h'", "'host=h password=hunter2'"] {
            assert_refused(&edited(from, to), "");
        }
    }
    for to in [
        "{hunter2}",
        "{value:hunter2}",
        "{value: a,hunter2}",
        "*hunter2",
        "a${hunter2}",
        "!hunter2 a",
        "!hunter!2",
    ] {
        assert_refused(&edited("{env: PGPASSWORD}", to), "");
    }
}

#[test]
fn variables_and_stray_spaces_are_named() {
    for brokers in ["${BROKERS}", "['${BROKERS}']"] {
        assert_refused(&edited("[k1:9092]", brokers), "unexpanded variable ${BROKERS}");
    }
    assert_refused(&edited("k1:9092", "${BROKERS}"), "unexpanded variable");
    assert_refused(&edited("orders", "'orders '"), "name: has leading or trailing spaces");
    for (name, expected) in [("${DB}", "unexpanded variable ${DB}"), ("' shop'", "spaces")] {
        let warnings = Document::parse(&edited("shop", name)).expect("a legal name").warnings;
        assert!(warnings[0].contains(expected), "{warnings:?}");
    }
}

#[test]
fn documents_are_sorted_by_dependency() {
    let hook = "{apiVersion: tidewire/v1, kind: webhook_channel, name: bus, url: 'https://h'}";
    let documents = parse_all(&format!("{PLAIN}---\n{hook}\n---\n{BUS}---\n")).expect("valid");
    let found: Vec<_> =
        documents.iter().map(|it| (it.resource.noun(), it.line, it.warnings.len())).collect();
    assert_eq!(found, [("connection", 18, 0), ("channel", 16, 1), ("task", 1, 0)]);
    assert_refused(&format!("{BUS}---\n{BUS}"), "connection bus is already defined on line 1");
    assert_refused("# nothing\n---\n", "is empty");
}

#[test]
fn all_problems_are_reported_in_text_order() {
    let task = edited("orders", "Orders").replace("user", "usr").replace("k1:9092", "k1:0");
    let text = format!("{task}retry: {{connection: 1h, other: 2h}}\n---\nkind: x");
    let problems = parse_all(&text).expect_err("invalid");
    let paths: Vec<_> = problems.iter().map(|problem| problem.path.as_str()).collect();
    assert_eq!(paths, ["name", "source.usr", "target.brokers[0]", "retry", "kind"]);
}

#[test]
fn work_and_output_are_bounded() {
    assert_refused(&" ".repeat(MAX_BYTES + 1), "is larger than 1MiB");
    assert_refused(&"a: 1\n---\n".repeat(1_100), "is too complex");
    assert_refused(&"[".repeat(200_000), "is too complex");
    let long = "x".repeat(100_000);
    assert_refused(&format!("[&a {long}, {}]", "*a,".repeat(50)), "is too complex");
    let levels: String = (1..30).map(|n| format!("- &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    assert_refused(&format!("- &a0 {}\n{levels}", "x".repeat(1_000)), "is too complex");

    let text = edited("orders", &long).replace("public.orders,", &"x,".repeat(500));
    let problems = parse_all(&text).expect_err("invalid");
    assert_eq!(problems.len(), 51);
    assert_eq!(problems[50].problem, "has more than 50 problems");
    assert!(problems.to_string().len() < 10_000);
}

#[test]
fn small_wal_limit_needs_a_unit() {
    let limit = |size| edited("target:", &format!("  walBudget: {{limit: {size}}}\ntarget:"));
    assert_refused(&limit("50"), "has no unit");
    assert_refused(&limit("'50'"), "has no unit");
    for (size, bytes) in [("50B", 50), ("0", 0), ("1048576", 1 << 20)] {
        assert_eq!(spec(&limit(size)).source.wal_budget.limit.0, bytes);
    }
}

#[test]
fn row_filter_can_span_lines() {
    let filter = |text| edited("topic: orders", &format!("where: {text}"));
    let lines = filter("|\n      a = 1\n      AND b = 2");
    assert_eq!(spec(&lines).objects[0].filter, "a = 1\nAND b = 2\n");
    assert_refused(&filter("\"a = '\\e'\""), "control characters");
    assert_refused(&filter("''"), "where");
}

#[test]
fn keys_chosen_by_the_user_must_be_distinct_and_not_empty() {
    assert_refused(&edited("topic: orders", "rename: {columns: {'': b}}"), "has an empty key");
    assert_refused(&MIRROR.replace("{orders: {", "{'': {"), "has an empty key");
    assert_refused(&MIRROR.replace("1: 17", "'00': 17"), "lists a partition twice");
}

#[test]
fn pasted_markup_is_named_as_the_cause() {
    assert_refused(&format!("```yaml\n{PLAIN}```\n"), "Markdown code fence");
    assert_refused(&edited("apiVersion: ", "apiVersion:\u{a0}"), "no-break space");
    assert_refused(&edited("name: ", "name:\u{a0}"), "no-break space");
}

#[test]
fn explain_hides_the_password_of_a_url() {
    let explained = |text: &str| {
        crate::ExplainedDocument::new(&Document::parse_for_display(text).expect("valid").spec)
            .yaml()
            .expect("YAML")
    };
    let from_url = explained(&edited(LOGIN, "url: postgres://u:hunter2@db/shop"));
    assert!(from_url.contains("***") && !from_url.contains("hunter2"), "{from_url}");
    assert!(explained(&edited("{env: PGPASSWORD}", "{value: hunter2}")).contains("hunter2"));
}
