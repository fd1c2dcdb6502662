//! Tests of channel documents.

use tidewire_shared::SecretRef;
use tidewire_shared::documents::channel::{ChannelTransport, MailSecurity, Shape};

use crate::{ChannelDocument, ConnectionDocument, Document, ExplainedChannel};

const HOOK: &str = "\
apiVersion: tidewire/v1
kind: webhook_channel
name: ops
url: https://hooks.example.com/services/hunter2
";

const MAIL: &str = "\
apiVersion: tidewire/v1
kind: mail_channel
name: ops-mail
server: smtp.example.com:587
user: tidewire
password: {env: SMTP_PASSWORD}
from: Tidewire <tidewire@example.com>
to: [ops@example.com]
";

fn refusal(text: &str) -> String {
    ChannelDocument::parse(text).expect_err("refused").to_string()
}

#[test]
fn channels_get_their_defaults_and_warnings() {
    let document = ChannelDocument::parse(HOOK).expect("it parses");
    let ChannelTransport::Webhook(hook) = document.channel.way else { panic!("no webhook") };
    assert_eq!((hook.shape, hook.sign), (Shape::Plain, None));
    assert_eq!(document.warnings.len(), 1, "an inline URL causes a warning");
    assert!(!document.warnings[0].contains("hunter2"), "{:?}", document.warnings);
    let open =
        HOOK.replace("https://hooks.example.com/services/hunter2", "http://10.0.0.1:80/hunter2");
    let warnings = ChannelDocument::parse(&open).expect("it parses").warnings;
    assert_eq!(warnings[1], "url: http://10.0.0.1:80 is not encrypted");
    let from_env = HOOK.replace("https://hooks.example.com/services/hunter2", "{env: HOOK}");
    let document = ChannelDocument::parse(&from_env).expect("it parses");
    assert_eq!((document.channel.destination().as_str(), document.warnings.len()), ("env HOOK", 0));

    let document = ChannelDocument::parse(MAIL).expect("it parses");
    let ChannelTransport::Mail(mail) = document.channel.way else { panic!("no mail") };
    assert_eq!(mail.security, MailSecurity::StartTls);
    assert_eq!(mail.password, Some(SecretRef::Env("SMTP_PASSWORD".into())));
    assert_eq!(document.warnings, [] as [String; 0]);
    let open = ChannelDocument::parse(&format!("{MAIL}security: none\n")).expect("it parses");
    let expected =
        "security: none: messages and the password go to smtp.example.com:587 in the clear";
    assert_eq!(open.warnings, [expected]);
}

#[test]
fn channels_round_trip() {
    let slack = HOOK.replace("hunter2\n", "hunter2\nshape: slack\nca: /etc/ca.pem\n");
    let ding = format!("{HOOK}shape: dingtalk\nsign: {{file: /run/sign}}\ndisplayName: Ops\n");
    let mail = format!("{MAIL}security: tls\nca: {{file: /etc/ca.pem}}\n");
    for text in [HOOK, MAIL, &slack, &ding, &mail] {
        let channel = ChannelDocument::parse(text).expect("it parses").channel;
        assert_eq!(crate::validate_channel(&channel.clone().redacted()), Ok(()));
        let yaml = serde_saphyr::to_string(&ExplainedChannel::new(&channel)).expect("it writes");
        let read = ChannelDocument::parse(&yaml).map(|document| document.channel);
        assert_eq!(read, Ok(channel), "{yaml}");
    }
}

#[test]
fn invalid_channels_report_exact_errors() {
    for (text, old, new, expected) in [
        (
            HOOK,
            "https://hooks.example.com",
            "ftp://hooks",
            "4:6: url: is not a valid URL; use the form https://host/path",
        ),
        (HOOK, "url:", "uri:", "4:1: uri: unknown key; did you mean `url`?"),
        (
            HOOK,
            "hunter2\n",
            "hunter2\nshape: teams\n",
            "5:8: shape: unknown value `teams`; expected one of: plain, slack, dingtalk, feishu, \
             wecom",
        ),
        (
            HOOK,
            "hunter2\n",
            "hunter2\nshape: wecom\nsign: {env: A}\n",
            "6:7: sign: applies only with shape: plain or dingtalk or feishu; remove it, or change `shape`",
        ),
        (
            HOOK,
            "webhook_channel",
            "postgres_connection",
            "2:7: kind: is a connection, not a channel; use `tidewire connection apply`",
        ),
        (MAIL, ":587", "", "4:9: server: is not HOST:PORT; use the form smtp.example.com:587"),
        (
            MAIL,
            "password: {env: SMTP_PASSWORD}\n",
            "",
            "5:7: user: has no password; add `password`",
        ),
        (MAIL, "user: tidewire\n", "", "5:11: password: has no user; add `user`"),
        (
            MAIL,
            "[ops@example.com]",
            "[ops]",
            "8:6: to[0]: is not a valid email address; use the form ops@example.com or Name \
             <ops@example.com>",
        ),
        (
            MAIL,
            "from:",
            "security: none\nca: /x\nfrom:",
            "8:5: ca: applies only with security: starttls or tls; remove it, or change `security`",
        ),
    ] {
        assert_eq!(refusal(&text.replace(old, new)), expected);
    }
    let expected = "2:7: kind: is a channel, not a task; use `tidewire alert apply`";
    assert_eq!(Document::parse(HOOK).expect_err("refused").to_string(), expected);
    let expected = "2:7: kind: is a channel, not a connection; use `tidewire alert apply`";
    assert_eq!(ConnectionDocument::parse(MAIL).expect_err("refused").to_string(), expected);
}
