//! The properties files of Kafka clients.

use super::*;

const KCAT: &str = r"security.protocol=SASL_SSL
sasl.mechanisms=PLAIN
sasl.username=$ConnectionString
sasl.password=a\b=c
# ssl.key.location=old.pem
ssl.ca.location=/etc/ca.pem
";

fn translate(text: &str) -> Result<ClientSecurity, Vec<DocumentProblem>> {
    client_security(text, "k1:9092", &|_| None)
}

#[test]
fn login_and_authority_of_librdkafka_are_read() {
    let expected = json!({
        "protocol": "sasl_ssl", "mechanism": "PLAIN", "user": "$ConnectionString",
        "password": {"value": r"a\b=c"}, "ca": {"file": "/etc/ca.pem"},
    });
    let windows = format!("\u{feff}{}", KCAT.replace('\n', " \r\n"));
    for text in [KCAT, &windows, &format!("[default]\n{KCAT}")] {
        let client = translate(text).unwrap();
        assert_eq!((&client.security, client.warnings), (&expected, vec![]), "{text}");
    }
}

#[test]
fn oauth_and_client_certificate_of_librdkafka_are_read() {
    let text = "security.protocol = sasl_ssl
        sasl.mechanism = OAUTHBEARER
        sasl.oauthbearer.method = oidc
        sasl.oauthbearer.token.endpoint.url = https://login.example/token
        sasl.oauthbearer.client.id = id
        sasl.oauthbearer.client.secret = hush
        sasl.oauthbearer.extensions = logicalCluster=a, pool=b
        ssl.certificate.location = c.pem
        ssl.key.location = k.pem
        ssl.endpoint.identification.algorithm = none";
    let expected = json!({
        "protocol": "sasl_ssl", "mechanism": "OAUTHBEARER", "skipHostnameVerification": true,
        "cert": {"file": "c.pem"}, "key": {"file": "k.pem"},
        "oauth": {
            "tokenUrl": "https://login.example/token", "clientId": "id",
            "clientSecret": {"value": "hush"}, "extensions": {"logicalCluster": "a", "pool": "b"},
        },
    });
    assert_eq!(translate(text).unwrap().security, expected);

    let without_value = translate(&text.replace("pool=b", "pool")).map(drop).unwrap_err();
    assert!(format!("{without_value:?}").contains("NAME=VALUE"), "{without_value:?}");
}

#[test]
fn no_security_setting_is_dropped_silently() {
    for (text, name) in [
        (format!("{KCAT}ssl.crl.location=crl.pem").as_str(), "ssl.crl.location"),
        ("ssl.ca.location=ca.pem", "ssl.ca.location"),
        ("security.protocol=SSL\nssl.enabled.protocols=TLSv1.3\nacks=1", "ssl.enabled.protocols"),
    ] {
        assert_eq!(
            translate(text).unwrap().warnings,
            [format!("{name} has no effect on the task")]
        );
    }
    let unverified = translate(&format!("{KCAT}enable.ssl.certificate.verification=false"));
    assert_eq!(unverified.unwrap_err()[0].path, "enable.ssl.certificate.verification");
}
