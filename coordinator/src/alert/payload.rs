//! Request and response formats of the supported webhook services.

use serde_json::{Value, json};
use tidewire_shared::WallTime;
use tidewire_shared::documents::channel::Shape;

use super::attempt::DeliveryError;
use super::{Notification, sign};

/// Maximum text size in bytes. WeCom has the lowest limit, 2,048 bytes.
pub(super) const TEXT_MAX: usize = 2_000;

/// An HTTP POST request.
#[derive(Debug)]
pub(super) struct HttpPost {
    pub(super) url: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

/// Builds the request in the receiver's format. If `sign` is set, signs it with the time `now`.
pub(super) fn post(
    shape: Shape,
    url: &str,
    sign: Option<&str>,
    notification: &Notification,
    now: WallTime,
) -> HttpPost {
    let mut post = HttpPost { url: url.to_owned(), headers: Vec::new(), body: String::new() };
    let text = &truncate(&notification.text);
    let body = match shape {
        Shape::Plain => notification.fields.clone(),
        Shape::Slack => json!({ "text": escape_for_slack(text) }),
        Shape::DingTalk | Shape::WeCom => {
            json!({ "msgtype": "text", "text": { "content": text } })
        }
        Shape::Feishu => feishu(text, sign, now),
    };
    post.body = body.to_string();
    let at_ms = now.as_millis();

    match (shape, sign) {
        (Shape::Plain, Some(secret)) => {
            let signature = sign::plain(at_ms, secret, &post.body);
            post.headers.push(("tidewire-timestamp", at_ms.to_string()));
            post.headers.push(("tidewire-signature", format!("sha256={signature}")));
        }
        (Shape::DingTalk, Some(secret)) => {
            let separator = if url.contains('?') { '&' } else { '?' };
            let signature = percent_encode(&sign::dingtalk(at_ms, secret));
            post.url = format!("{url}{separator}timestamp={at_ms}&sign={signature}");
        }
        _ => {}
    }
    post
}

/// Escapes the characters that Slack interprets as markup.
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn feishu(text: &str, sign: Option<&str>, now: WallTime) -> Value {
    // Feishu would interpret a tag in the text as a user mention.
    let text = text.replace('<', "‹").replace('>', "›");
    let mut body = json!({ "msg_type": "text", "content": { "text": text } });
    if let (Some(secret), Some(fields)) = (sign, body.as_object_mut()) {
        let at_s = now.as_millis() / 1_000;
        fields.insert("timestamp".to_owned(), at_s.to_string().into());
        fields.insert("sign".to_owned(), sign::feishu(at_s, secret).into());
    }
    body
}

/// Percent-encodes base64 text for a URL query.
fn percent_encode(base64: &str) -> String {
    base64.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D")
}

/// Truncates `text` to `TEXT_MAX` bytes. An indented line may be a command, so it is never cut.
fn truncate(text: &str) -> String {
    const MARK: &str = "\n…";
    if text.len() <= TEXT_MAX {
        return text.to_owned();
    }
    let (start, _) = text.split_at(text.floor_char_boundary(TEXT_MAX - MARK.len()));
    match start.rsplit_once('\n') {
        Some((whole_lines, cut)) if cut.starts_with(' ') => format!("{whole_lines}{MARK}"),
        _ => format!("{start}{MARK}"),
    }
}

/// Checks whether the receiver accepted the post.
///
/// # Errors
/// Returns the rejection, including a chat service's own error text.
pub(super) fn check_response(shape: Shape, status: u16, body: &str) -> Result<(), DeliveryError> {
    let fail = |reason: String| match status {
        429 => Err(DeliveryError::rate_limited(reason)),
        408 | 425 | 500.. => Err(DeliveryError::transient(reason)),
        _ => Err(DeliveryError::permanent(reason)),
    };
    match (status, shape) {
        (300..=399, _) => {
            fail(format!("returned HTTP {status}, a redirect: set `url` to the redirect target"))
        }
        // Never report a plain webhook's response body, which may contain secrets.
        (200..=299, Shape::Plain | Shape::Slack) => Ok(()),
        (_, Shape::Plain) => fail(format!("returned HTTP {status}")),
        // Slack's response body is a short error code, such as `invalid_token` or `no_service`.
        (_, Shape::Slack) => fail(format!("returned HTTP {status} {body}")),
        (200..=299, Shape::DingTalk | Shape::Feishu | Shape::WeCom) => {
            check_result_code(shape, body)
        }
        (_, Shape::DingTalk | Shape::Feishu | Shape::WeCom) => {
            fail(format!("returned HTTP {status} {body}"))
        }
    }
}

/// Checks the result code in the body. These services return HTTP 200 even on failure.
fn check_result_code(shape: Shape, body: &str) -> Result<(), DeliveryError> {
    let response: Value = serde_json::from_str(body).unwrap_or(Value::Null);
    let field = |names: &[&str]| names.iter().find_map(|name| response.get(name));
    let code = field(&["errcode", "code", "StatusCode"]).and_then(Value::as_i64);
    let message = field(&["errmsg", "msg", "StatusMessage"]).and_then(Value::as_str);
    let Some(code) = code else {
        return Err(DeliveryError::permanent(format!(
            "did not return a valid {} response",
            shape.as_str()
        )));
    };
    let reason = format!("rejected the message: {code} {}", message.unwrap_or_default());
    match code {
        0 => Ok(()),
        // The rate limit codes of Feishu (one code), WeCom (two) and DingTalk (three).
        11_232 | 45_009 | 45_033 | 130_101 | 410_100 | 660_026 => {
            Err(DeliveryError::rate_limited(reason))
        }
        // The service is busy.
        -1 | 9_499 => Err(DeliveryError::transient(reason)),
        _ => Err(DeliveryError::permanent(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempt::NotificationRetry::{Permanent, RateLimited, Transient};
    use super::super::notification::tests::notification;
    use super::*;

    const NOW: WallTime = WallTime::from_millis(1_577_262_236_757);

    fn posted(shape: Shape, sign: Option<&str>) -> (HttpPost, Value) {
        let post =
            post(shape, "https://host/robot/send?access_token=t", sign, &notification(), NOW);
        let body = serde_json::from_str(&post.body).expect("JSON");
        (post, body)
    }

    #[test]
    fn slack_text_is_escaped() {
        let (post, body) = posted(Shape::Slack, None);
        assert_eq!(post.url, "https://host/robot/send?access_token=t");
        let text = body["text"].as_str().expect("a text");
        assert!(text.starts_with("[FIRED] task orders: late (delay above 30s for 1m)\n"), "{text}");
        assert!(text.contains("it is lost &lt;at all&gt;") && text.contains("drop it &amp; start"));
        assert_eq!(body.as_object().map(serde_json::Map::len), Some(1));
    }

    #[test]
    fn dingtalk_signature_is_in_the_url() {
        let (post, body) = posted(Shape::DingTalk, Some("this is secret"));
        let signed = "https://host/robot/send?access_token=t&timestamp=1577262236757\
                      &sign=hmPWwU%2B7lVdm3ZZz0r9tSfx0L4Q26jWOZr9%2BGs6EZQM%3D";
        assert_eq!(post.url, signed);
        assert_eq!(body["msgtype"], "text");
        assert_eq!(body["text"]["content"], notification().text);
        assert!(!posted(Shape::DingTalk, None).0.url.contains("sign"));
    }

    #[test]
    fn feishu_signature_is_in_the_body() {
        let (_, body) = posted(Shape::Feishu, Some("demo"));
        assert_eq!((&body["msg_type"], &body["timestamp"]), (&"text".into(), &"1577262236".into()));
        assert_eq!(body["sign"], sign::feishu(1_577_262_236, "demo"));
        assert!(body["content"]["text"].as_str().is_some_and(|text| text.contains("‹at all›")));
        assert_eq!(posted(Shape::Feishu, None).1.get("sign"), None);
    }

    #[test]
    fn wecom_text_is_truncated() {
        let long = Notification { text: "π".repeat(3_000), ..notification() };
        let post = post(Shape::WeCom, "https://host/x", None, &long, NOW);
        let body: Value = serde_json::from_str(&post.body).expect("JSON");
        assert_eq!(body["msgtype"], "text");
        assert_eq!(body["text"]["content"].as_str().map(str::len), Some(2_000));
        let command = format!("do:\n  delete them:\n       DELETE FROM t{};", " ".repeat(TEXT_MAX));
        assert_eq!(truncate(&command), "do:\n  delete them:\n…");
    }

    #[test]
    fn plain_json_is_signed_in_headers() {
        let (post, body) = posted(Shape::Plain, Some("key"));
        assert_eq!(body, notification().fields);
        let signature = format!("sha256={}", sign::plain(NOW.as_millis(), "key", &post.body));
        let expected = [
            ("tidewire-timestamp", NOW.as_millis().to_string()),
            ("tidewire-signature", signature),
        ];
        assert_eq!(post.headers, expected);
        assert_eq!(posted(Shape::Plain, None).0.headers, []);
    }

    #[test]
    fn responses_are_classified_per_service() {
        let class =
            |shape, status, body: &str| check_response(shape, status, body).map_err(|it| it.class);
        for (shape, status, body, expected) in [
            (Shape::Plain, 204, "", Ok(())),
            (Shape::Plain, 503, "x", Err(Transient)),
            (Shape::Plain, 404, "x", Err(Permanent)),
            (Shape::Plain, 302, "", Err(Permanent)),
            (Shape::Slack, 200, "ok", Ok(())),
            (Shape::Slack, 403, "invalid_token", Err(Permanent)),
            (Shape::Slack, 429, "", Err(RateLimited)),
            (Shape::DingTalk, 200, r#"{"errcode":0,"errmsg":"ok"}"#, Ok(())),
            (
                Shape::DingTalk,
                200,
                r#"{"errcode":310000,"errmsg":"sign not match"}"#,
                Err(Permanent),
            ),
            (
                Shape::DingTalk,
                200,
                r#"{"errcode":130101,"errmsg":"send too fast"}"#,
                Err(RateLimited),
            ),
            (Shape::DingTalk, 200, "<html>", Err(Permanent)),
            (Shape::Feishu, 200, r#"{"code":0,"msg":"success","data":{}}"#, Ok(())),
            (Shape::Feishu, 200, r#"{"StatusCode":0,"StatusMessage":"success"}"#, Ok(())),
            (Shape::Feishu, 200, r#"{"code":19021,"msg":"sign match fail"}"#, Err(Permanent)),
            (Shape::Feishu, 200, r#"{"code":9499,"msg":"too many request"}"#, Err(Transient)),
            (
                Shape::WeCom,
                200,
                r#"{"errcode":93000,"errmsg":"invalid webhook url"}"#,
                Err(Permanent),
            ),
            (
                Shape::WeCom,
                200,
                r#"{"errcode":45009,"errmsg":"api freq out of limit"}"#,
                Err(RateLimited),
            ),
        ] {
            assert_eq!(class(shape, status, body), expected, "{shape:?} {status} {body}");
        }
        let reason = check_response(Shape::Plain, 404, "a secret, maybe").expect_err("refused").why;
        assert_eq!(reason, "returned HTTP 404");
    }
}
