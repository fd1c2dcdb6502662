//! The output of `tidewire task translate`.

use serde::Serialize;
use tidewire_client::offsets;
use tidewire_proto::cutover::v1::{OffsetTranslation, PartitionOffset};

use super::{TextTable, or_dash};

#[derive(Serialize)]
pub(crate) struct TranslationsView<'a> {
    task: &'a str,
    translations: Vec<TranslationView<'a>>,
}

#[derive(Serialize)]
struct TranslationView<'a> {
    from: Option<OffsetView<'a>>,
    to: Option<OffsetView<'a>>,
    result: &'static str,
    reason: Option<&'a str>,
}

impl<'a> From<&'a OffsetTranslation> for TranslationView<'a> {
    fn from(translation: &'a OffsetTranslation) -> Self {
        Self {
            from: translation.from.as_ref().map(OffsetView::from),
            to: translation.to.as_ref().map(OffsetView::from),
            result: offsets::result(translation),
            reason: (!translation.is_exact).then_some(&translation.reason),
        }
    }
}

#[derive(Serialize)]
struct OffsetView<'a> {
    topic: &'a str,
    partition: u32,
    offset: i64,
}

impl<'a> From<&'a PartitionOffset> for OffsetView<'a> {
    fn from(position: &'a PartitionOffset) -> Self {
        Self { topic: &position.topic, partition: position.partition, offset: position.offset }
    }
}

impl<'a> TranslationsView<'a> {
    pub(crate) fn new(task: &'a str, translations: &'a [OffsetTranslation]) -> Self {
        Self { task, translations: translations.iter().map(TranslationView::from).collect() }
    }
}

pub(crate) fn translations_table(translations: &[OffsetTranslation]) -> String {
    TextTable::of(translations)
        .column("FROM", |translation| or_dash(translation.from.as_ref().map(offsets::describe)))
        .column("TO", |translation| or_dash(translation.to.as_ref().map(offsets::describe)))
        .column("RESULT", offsets::result)
        .column_if(
            translations.iter().any(|translation| !translation.is_exact),
            "REASON",
            |translation| &translation.reason,
        )
        .render()
}
