//! Translates offsets that an application stores outside Kafka.

use std::sync::Arc;

use askama::Template;
use tidewire_client::offsets::{describe, parse, result};
use tidewire_client::{Admin, CommandError};
use tidewire_proto::cutover::v1::{OffsetTranslation, TranslateOffsetsRequest};
use tidewire_shared::TaskOperation;

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatText, FormatTime};
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "task/translate.html")]
struct Translate<'a> {
    page: &'a TaskHeader<'a>,
    translations: Vec<OffsetTranslation>,
    failure: Option<CommandError>,
}

pub(crate) async fn translate(cx: Arc<RequestContext>) -> PageResult {
    cx.require("TranslateOffsets")?;
    let page = &TaskHeader::fetch(&cx).await?;
    let outcome = if cx.is_post { request(page).await } else { Ok(Vec::new()) };
    let failure = outcome.as_ref().err().cloned();
    page.render(&Translate { page, translations: outcome.unwrap_or_default(), failure })
}

async fn request(page: &TaskHeader<'_>) -> Result<Vec<OffsetTranslation>, CommandError> {
    let request = TranslateOffsetsRequest {
        name: page.task.name.clone(),
        offsets: parse(page.cx.params.get("offsets"))?,
        reverse: page.cx.params.has("reverse"),
    };
    Ok(page.cx.worker().call(&page.object(), request, Admin::translate_offsets).await?.translations)
}
