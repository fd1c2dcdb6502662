//! Stored secrets. Values can be written, but the API never returns them.

use std::sync::Arc;

use askama::Template;
use tidewire_client::{Admin, Failure, request_id, secret_users};
use tidewire_proto::admin::v1 as pb;

use super::confirm::Confirmation;
use crate::context::{Context, Page, redirect};
use crate::format::{Moment, Text};
use crate::remedy::Fix;
use crate::sorting::{Columns, Headings};

/// The maximum number of characters that a generated secret name takes from its connection or
/// channel. This leaves space for a key and a number within the 64 characters of a name.
const OWNER_CHARS_MAX: usize = 48;

#[derive(Template)]
#[template(path = "secrets.html")]
struct List<'a> {
    cx: &'a Context,
    secrets: Vec<pb::StoredSecret>,
    headings: Headings,
    failure: Option<Failure>,
}

pub(super) async fn fetch(cx: &Context) -> Result<Vec<pb::StoredSecret>, Failure> {
    Ok(cx.reader().call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets).await?.secrets)
}

pub(super) async fn set(cx: &Context, name: &str, value: &str) -> Result<(), Failure> {
    let request =
        pb::SetSecretRequest { request_id: request_id(), name: name.into(), value: value.into() };
    cx.worker().call(&format!("secret {name}"), request, Admin::set_secret).await.map(drop)
}

pub(super) async fn remove(cx: &Context, name: String) -> Result<(), Failure> {
    let request = pb::SecretRequest { request_id: request_id(), name };
    cx.worker().call("secret", request, Admin::delete_secret).await.map(drop)
}

/// Returns a name such as `shop-db-password` that no secret has yet.
pub(super) async fn unused_name(cx: &Context, owner: &str, key: &str) -> Result<String, Failure> {
    let existing = fetch(cx).await?;
    let stem = format!("{owner:.OWNER_CHARS_MAX$}-{key}");
    let mut names =
        std::iter::once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
    Ok(names.find(|name| existing.iter().all(|secret| secret.name != *name)).unwrap_or_default())
}

pub(crate) async fn list(cx: Arc<Context>) -> Page {
    let mut failure = None;
    if cx.is_post {
        cx.require("SetSecret")?;
        // As in a secret file, a final line break is not part of the value.
        let value = cx.params.raw("value").replace("\r\n", "\n");
        match set(&cx, cx.params.get("name"), value.strip_suffix('\n').unwrap_or(&value)).await {
            Ok(()) => return redirect("/secrets?done=saved"),
            Err(error) => failure = Some(error),
        }
    }

    let mut secrets = fetch(&cx).await?;
    let headings = Columns::new(&cx.uri, &mut secrets)
        .text("Name", |secret| &secret.name)
        .plain("Used by")
        .number("Revision", |secret| secret.revision)
        .time("Changed", |secret| secret.updated_at_ms)
        .unseen("Actions")
        .headings();
    cx.render("Secrets", &List { cx: &cx, secrets, headings, failure })
}

pub(crate) async fn delete(cx: Arc<Context>) -> Page {
    cx.require("DeleteSecret")?;
    let confirmation = Confirmation::new(&cx, "Delete secret", "/secrets");
    if !confirmation.is_given() {
        return confirmation
            .ask(["Its value is lost.", "A secret that is in use cannot be deleted."]);
    }
    remove(&cx, cx.name()).await?;
    redirect("/secrets?done=deleted")
}
