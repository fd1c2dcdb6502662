//! The output of `tidewire task translate`.

use serde::Serialize;
use tidewire_client::offsets;
use tidewire_proto::cutover::v1::{OffsetTranslation, PartitionOffset};

use super::table::TextTable;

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

#[derive(Serialize)]
struct OffsetView<'a> {
    topic: &'a str,
    partition: u32,
    offset: i64,
}

impl<'a> TranslationsView<'a> {
    pub(crate) fn new(task: &'a str, translations: &'a [OffsetTranslation]) -> Self {
        let offset = |position: &'a PartitionOffset| OffsetView {
            topic: &position.topic,
            partition: position.partition,
            offset: position.offset,
        };
        let view = |translation: &'a OffsetTranslation| TranslationView {
            from: translation.from.as_ref().map(offset),
            to: translation.to.as_ref().map(offset),
            result: offsets::result(translation),
            reason: (!translation.is_exact).then_some(&translation.reason),
        };
        Self { task, translations: translations.iter().map(view).collect() }
    }
}

pub(crate) fn translations_table(translations: &[OffsetTranslation]) -> String {
    let describe =
        |offset: Option<&PartitionOffset>| offset.map_or_else(|| "-".to_owned(), offsets::describe);
    TextTable::of(translations)
        .column("FROM", |translation| describe(translation.from.as_ref()))
        .column("TO", |translation| describe(translation.to.as_ref()))
        .column("RESULT", offsets::result)
        .column_if(
            translations.iter().any(|translation| !translation.is_exact),
            "REASON",
            |translation| &translation.reason,
        )
        .render()
}
