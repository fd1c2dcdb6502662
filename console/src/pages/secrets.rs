//! Stored secrets. Values can be written, but the API never returns them.

use std::sync::Arc;

use askama::Template;
use heck::ToKebabCase;
use tidewire_client::{Admin, CommandError, request_id, secret_users};
use tidewire_proto::admin::v1 as pb;

use super::confirm::Confirmation;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatText, FormatTime};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

/// The maximum length of a generated secret name without its number. A name has up to 64
/// characters.
const STEM_CHARS_MAX: usize = 57;

#[derive(Template)]
#[template(path = "secrets.html")]
struct List<'a> {
    cx: &'a RequestContext,
    secrets: Vec<pb::StoredSecret>,
    headings: Headings,
    failure: Option<CommandError>,
}

pub(super) async fn fetch(cx: &RequestContext) -> Result<Vec<pb::StoredSecret>, CommandError> {
    Ok(cx.reader().call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets).await?.secrets)
}

pub(super) async fn set(cx: &RequestContext, name: &str, value: &str) -> Result<(), CommandError> {
    let request =
        pb::SetSecretRequest { request_id: request_id(), name: name.into(), value: value.into() };
    cx.worker().call(&format!("secret {name}"), request, Admin::set_secret).await.map(drop)
}

pub(super) async fn remove(cx: &RequestContext, name: String) -> Result<(), CommandError> {
    let request = pb::SecretRequest { request_id: request_id(), name };
    cx.worker().call("secret", request, Admin::delete_secret).await.map(drop)
}

/// Returns a name such as `shop-db-password` that no secret has yet.
pub(super) async fn unused_name(
    cx: &RequestContext,
    owner: &str,
    key: &str,
) -> Result<String, CommandError> {
    let existing = fetch(cx).await?;
    let stem = name_stem(owner, key);
    let mut names =
        std::iter::once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
    Ok(names.find(|name| existing.iter().all(|secret| secret.name != *name)).unwrap_or_default())
}

/// Joins the name of a connection or channel and one of its keys into a valid secret name.
fn name_stem(owner: &str, key: &str) -> String {
    let suffix = format!("-{}", key.to_kebab_case());
    let owner_chars = STEM_CHARS_MAX.saturating_sub(suffix.len());
    format!("{owner:.owner_chars$}{suffix}")
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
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
    let headings = SortableColumns::new(&cx.uri, &mut secrets)
        .text("Name", |secret| &secret.name)
        .plain("Used by")
        .number("Revision", |secret| secret.revision)
        .time("Changed", |secret| secret.updated_at_ms)
        .unseen("Actions")
        .headings();
    cx.render("Secrets", &List { cx: &cx, secrets, headings, failure })
}

pub(crate) async fn delete(cx: Arc<RequestContext>) -> PageResult {
    cx.require("DeleteSecret")?;
    let confirmation = Confirmation::new(&cx, "Delete secret", "/secrets");
    if !confirmation.is_given() {
        return confirmation
            .ask(["Its value is lost.", "A secret that is in use cannot be deleted."]);
    }
    remove(&cx, cx.name()).await?;
    redirect("/secrets?done=deleted")
}

#[cfg(test)]
mod tests {
    use tidewire_shared::SecretName;

    use super::*;

    #[test]
    fn generated_secret_name_is_valid_for_any_key() {
        assert_eq!(name_stem("bus", "clientSecret"), "bus-client-secret");
        let longest = format!("{}-999", name_stem(&"a".repeat(64), "secretAccessKey"));
        longest.parse::<SecretName>().expect("valid");
    }
}
