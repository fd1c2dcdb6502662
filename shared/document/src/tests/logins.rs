//! Tests of token sources and Kerberos identities.

use crate::{ConnectionDocument, ExplainedDocument};

const CLIENT: &str = "clientId: a, clientSecret: {value: swordfish}";

fn parse(keys: &str) -> Result<ConnectionDocument, String> {
    let endpoint = if keys.starts_with("password") {
        format!("kind: postgres_connection, hosts: [h], user: u, {keys}")
    } else {
        format!("kind: kafka_connection, brokers: [b], security: {{protocol: sasl_ssl, {keys}}}")
    };
    ConnectionDocument::parse(&format!("{{apiVersion: tidewire/v1, name: it, {endpoint}}}"))
        .map_err(|it| it.to_string())
}

#[test]
fn secrets_of_token_sources_are_redacted() {
    let sources = [
        format!("oauth: {{tokenUrl: 'https://id/t', {CLIENT}, ca: /ca, caPassword: {{value: swordfish}}}}"),
        "oauth: {token: {value: swordfish}}".to_owned(),
        "awsIam: {region: r, accessKeyId: {env: A}, secretAccessKey: {value: swordfish}, sessionToken: {value: swordfish}}".to_owned(),
    ];
    for source in sources {
        let mechanism = if source.starts_with("oauth") { "oauthbearer" } else { "aws_msk_iam" };
        for keys in [format!("password: {{{source}}}"), format!("mechanism: {mechanism}, {source}")]
        {
            let connection = parse(&keys).unwrap().connection;
            let shown = ExplainedDocument::new(&connection.redacted()).yaml().unwrap();
            assert!(shown.contains("***") && !shown.contains("swordfish"), "{shown}");
        }
    }
}

#[test]
fn mistakes_are_refused_at_their_key() {
    for (keys, expected) in [
        ("mechanism: OAUTHBEARER", "the key `oauth` is missing"),
        ("mechanism: OAUTHBEARER, oauth: {}", "security.oauth: has no source of tokens"),
        (
            "mechanism: GSSAPI, user: u, kerberos: {principal: p, keytab: /k}",
            "security.user: applies only with mechanism: PLAIN",
        ),
        (
            "mechanism: GSSAPI, kerberos: {principal: p, keytab: k}",
            "keytab: is not an absolute path",
        ),
        (
            "mechanism: OAUTHBEARER, oauth: {token: {env: T}, extensions: {a_b: c}}",
            "a_b: is not a valid SASL extension",
        ),
        (
            &format!("password: {{oauth: {{tokenUrl: 'http://id/t', {CLIENT}}}}}"),
            "tokenUrl: is not encrypted",
        ),
        (
            "password: {oauth: {tokenUrl: 'https://id/t', clientId: a}}",
            "clientId: has no clientSecret",
        ),
        ("password: {awsIam: {region: 'x.example/'}}", "region: is not a region code"),
        ("password: {awsIam: {region: r}, env: P}", "must have exactly one key"),
    ] {
        let problems = parse(keys).unwrap_err();
        assert!(problems.contains(expected), "{keys}: {problems}");
    }
}
