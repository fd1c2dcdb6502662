//! Tests alert channels against real HTTP, HTTPS and SMTP servers.

use tidewire_proto::admin::v1::{TestChannelRequest, test_channel_request};
use tidewire_proto::alert::v1 as pb;
use tidewire_proto::task::v1 as task_pb;
use tidewire_testbed::authority::Authority;
use tidewire_testbed::servers::mail::{Encryption, MailServer, PASSWORD, USER};

use crate::group::Group;
use crate::receiver::Receiver;

pub(crate) fn value(text: &str) -> Option<task_pb::SecretRef> {
    Some(task_pb::SecretRef { place: Some(task_pb::secret_ref::Place::Value(text.to_owned())) })
}

pub(crate) fn webhook(url: &str, shape: pb::Shape, sign: Option<&str>) -> pb::Channel {
    pb::Channel {
        name: "ops".to_owned(),
        display_name: String::new(),
        way: Some(pb::channel::Way::Webhook(pb::Webhook {
            url: value(url),
            shape: shape.into(),
            sign: sign.and_then(value),
            ca: None,
        })),
    }
}

fn trusting(mut channel: pb::Channel, authority: &Authority) -> pb::Channel {
    match channel.way.as_mut() {
        Some(pb::channel::Way::Webhook(hook)) => hook.ca = value(&authority.pem()),
        Some(pb::channel::Way::Mail(mail)) if mail.security() == pb::MailSecurity::None => {}
        Some(pb::channel::Way::Mail(mail)) => mail.ca = value(&authority.pem()),
        None => {}
    }
    channel
}

fn mail(server: &str, security: pb::MailSecurity, password: &str) -> pb::Channel {
    pb::Channel {
        name: "ops-mail".to_owned(),
        display_name: String::new(),
        way: Some(pb::channel::Way::Mail(pb::Mail {
            server: server.to_owned(),
            security: security.into(),
            user: USER.to_owned(),
            password: value(password),
            from: "Tidewire <tidewire@example.com>".to_owned(),
            to: vec!["ops@example.com".to_owned(), "Second <two@example.com>".to_owned()],
            ca: None,
        })),
    }
}

impl Group {
    /// Tests a channel. Returns the failure reason, or `None` if the message was delivered.
    async fn test_channel(&self, channel: pb::Channel) -> Option<String> {
        let subject = Some(test_channel_request::Subject::Channel(channel));
        let response = self.client("c1").test_channel(TestChannelRequest { subject }).await;
        let push = response.expect("an answer").into_inner().push.expect("a push");
        match push.result.as_str() {
            "delivered" => None,
            "failed" => Some(push.why),
            other => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_webhook_formats_deliver_and_errors_redact_secrets() {
    let group = Group::ready(1).await;
    let receiver = Receiver::http().await;
    let url = |path: &str| format!("http://{}/{path}", receiver.address);
    let plain = |path: &str| webhook(&url(path), pb::Shape::Plain, Some("a-key"));

    assert_eq!(group.test_channel(plain("hook/secret-token")).await, None);
    let posted = receiver.last();
    assert_eq!(posted.uri.path(), "/hook/secret-token");
    assert_eq!(posted.header("content-type"), "application/json");
    assert!(posted.header("tidewire-signature").starts_with("sha256="), "{posted:?}");
    assert_eq!((&posted.json()["kind"], &posted.json()["version"]), (&"test".into(), &1.into()));

    let slack = webhook(&url("services/T0/B0/secret-token"), pb::Shape::Slack, None);
    receiver.respond_with(&[(403, "invalid_token secret-token")], "ok");
    let reason = group.test_channel(slack.clone()).await.expect("refused");
    assert_eq!(reason, format!("http://{} returned HTTP 403 invalid_token ***", receiver.address));
    assert_eq!(group.test_channel(slack).await, None);
    assert!(receiver.last().json()["text"].as_str().is_some_and(|it| it.contains("[TEST]")));

    let ding = url("robot/send?access_token=secret-token");
    let ding = webhook(&ding, pb::Shape::DingTalk, Some("this is secret"));
    receiver.respond_with(
        &[(200, r#"{"errcode":310000,"errmsg":"sign not match"}"#)],
        r#"{"errcode":0}"#,
    );
    let reason = group.test_channel(ding.clone()).await.expect("refused");
    assert!(reason.ends_with("rejected the message: 310000 sign not match"), "{reason}");
    assert_eq!(group.test_channel(ding).await, None);
    let query = receiver.last().uri.query().expect("a query").to_owned();
    assert!(query.starts_with("access_token=secret-token&timestamp="), "{query}");
    assert!(query.contains("&sign="), "{query}");

    receiver.respond_with(&[], r#"{"code":0,"msg":"success"}"#);
    let feishu = webhook(&url("hook/secret-token"), pb::Shape::Feishu, Some("demo"));
    assert_eq!(group.test_channel(feishu).await, None);
    assert!(receiver.last().json()["sign"].is_string());
    receiver.respond_with(&[], r#"{"errcode":0,"errmsg":"ok"}"#);
    let wecom = webhook(&url("webhook/send?key=secret-token"), pb::Shape::WeCom, None);
    assert_eq!(group.test_channel(wecom).await, None);

    let before = receiver.posted().len();
    receiver.respond_with(&[(302, "")], "");
    let reason = group.test_channel(plain("hook/secret-token")).await.expect("refused");
    assert!(reason.contains("returned HTTP 302, a redirect"), "{reason}");
    assert_eq!(receiver.posted().len(), before + 1, "no redirect is followed");
    let closed = webhook("http://127.0.0.1:1/secret-token", pb::Shape::Plain, None);
    let reason = group.test_channel(closed).await.expect("refused");
    assert!(reason.starts_with("could not connect to http://127.0.0.1:1: "), "{reason}");
    let unknown = webhook("http://no-such-host.invalid/secret-token", pb::Shape::Plain, None);
    let reason = group.test_channel(unknown).await.expect("refused");
    assert!(
        reason.contains("http://no-such-host.invalid") && !reason.contains("secret-token"),
        "{reason}"
    );
    let mut unset = plain("x");
    if let Some(pb::channel::Way::Webhook(hook)) = unset.way.as_mut() {
        let place = task_pb::secret_ref::Place::Env("TIDEWIRE_NOT_SET".to_owned());
        hook.url = Some(task_pb::SecretRef { place: Some(place) });
    }
    let reason = group.test_channel(unset).await.expect("refused");
    assert!(reason.contains("TIDEWIRE_NOT_SET: is not set on this coordinator"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn https_webhook_requires_matching_ca() {
    let group = Group::ready(1).await;
    let authority = Authority::new("alerts").expect("an authority");
    let receiver = Receiver::https(&authority.server(&["127.0.0.1"]).expect("a server")).await;
    let url = format!("https://{}/hook", receiver.address);
    let channel = webhook(&url, pb::Shape::Plain, None);
    let reason = group.test_channel(channel.clone()).await.expect("refused");
    assert!(reason.contains("is not trusted"), "{reason}");
    let other = Authority::new("alerts").expect("an authority");
    let reason = group.test_channel(trusting(channel.clone(), &other)).await.expect("refused");
    assert!(reason.contains("is not trusted"), "{reason}");
    assert_eq!(group.test_channel(trusting(channel, &authority)).await, None);
    assert_eq!(receiver.posted().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a JDK"]
async fn email_is_delivered_in_every_security_mode() {
    let group = Group::ready(1).await;
    let authority = Authority::new("alerts").expect("an authority");
    let identity = authority.server(&["127.0.0.1"]).expect("a server");
    for (encryption, security) in [
        (Encryption::None, pb::MailSecurity::None),
        (Encryption::StartTls(identity.clone()), pb::MailSecurity::StartTls),
        (Encryption::Tls(identity.clone()), pb::MailSecurity::Tls),
    ] {
        let start = move || MailServer::start(&encryption).expect("a mail server");
        let mut server = tokio::task::spawn_blocking(start).await.expect("no panic");
        let channel = |password: &str| mail(&server.address(), security, password);
        let reason =
            group.test_channel(trusting(channel("wrong-word"), &authority)).await.expect("refused");
        assert!(reason.contains("535"), "{security:?}: {reason}");
        assert!(!reason.contains("wrong-word"), "{reason}");
        if security != pb::MailSecurity::None {
            let reason = group.test_channel(channel(PASSWORD)).await.expect("refused");
            assert!(reason.contains("certificate"), "{security:?}: {reason}");
        } else {
            let open = mail(&server.address(), pb::MailSecurity::StartTls, PASSWORD);
            let reason =
                group.test_channel(open).await.expect("a server without STARTTLS is rejected");
            assert!(reason.contains("STARTTLS"), "{reason}");
        }
        assert_eq!(group.test_channel(trusting(channel(PASSWORD), &authority)).await, None);
        let received = server.received().expect("mails");
        let to: Vec<&str> = received.iter().map(|mail| mail.to.as_str()).collect();
        assert_eq!(to, ["ops@example.com", "two@example.com"], "{security:?}");
        assert_eq!(received[0].from, "tidewire@example.com");
        assert!(received[0].text.contains("Subject: [TEST] channel ops-mail (tidewire)"));
    }
}
