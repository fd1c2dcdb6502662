//! A precheck, as JSON and as a table.

use serde::Serialize;
use tidewire_shared::precheck::{
    CheckItem, CheckResult, PrecheckReport, Waiver, WaiverKind, item_rule,
};

use super::{Table, time};

/// The `precheck` object in a task's JSON.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PrecheckView {
    result: &'static str,
    at: Option<String>,
    items: Vec<ItemView>,
}

#[derive(Clone, Debug, Serialize)]
struct ItemView {
    name: String,
    /// The title of the equivalent NineData check, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<&'static str>,
    result: CheckResult,
    found: String,
    message: String,
    remedy: String,
    /// Whether this failure may be overridden.
    overridable: bool,
    /// Null if there is no waiver or it has no effect.
    waiver: Option<WaiverView>,
}

#[derive(Clone, Debug, Serialize)]
struct WaiverView {
    kind: WaiverKind,
    by: String,
    at: Option<String>,
}

impl From<PrecheckReport> for PrecheckView {
    fn from(report: PrecheckReport) -> Self {
        Self {
            result: if report.passed() { "passed" } else { "failed" },
            at: time(report.at_ms),
            items: report.items.into_iter().map(ItemView::from).collect(),
        }
    }
}

impl From<CheckItem> for ItemView {
    fn from(item: CheckItem) -> Self {
        let CheckItem { name, result, found, message, remedy, overridable, waiver, .. } = item;
        let waiver = waiver.map(WaiverView::from);
        let title = item_rule(&name).and_then(|rule| rule.title);
        Self { name, title, result, found, message, remedy, overridable, waiver }
    }
}

impl From<Waiver> for WaiverView {
    fn from(waiver: Waiver) -> Self {
        Self { kind: waiver.kind, by: waiver.by, at: time(waiver.at_ms) }
    }
}

/// Renders one row per item, with a remedy if needed. Wide output adds the item's title.
pub(crate) fn precheck_table(view: &PrecheckView, wide: bool) -> String {
    let table = Table::of(&view.items)
        .column("ITEM", |it| &it.name)
        .column_if(wide, "TITLE", |it| it.title.unwrap_or_default())
        .column("RESULT", ItemView::label)
        .column("FOUND", |it| &it.found)
        .column("WHAT TO DO", ItemView::advice)
        .render();
    format!("{table}\nprecheck {}", view.result)
}

impl ItemView {
    fn label(&self) -> String {
        let label = match self.result {
            CheckResult::Pass => "pass",
            CheckResult::Warn => "warn",
            CheckResult::Fail => "FAIL",
        };
        match &self.waiver {
            None => label.to_owned(),
            Some(WaiverView { kind: WaiverKind::Ignored, .. }) => format!("{label}, ignored"),
            Some(WaiverView { kind: WaiverKind::Overridden, .. }) => format!("{label}, overridden"),
        }
    }

    fn advice(&self) -> String {
        let repair = match self.result {
            CheckResult::Pass => return String::new(),
            _ if self.remedy.is_empty() => self.message.clone(),
            _ => format!("{}: {}", self.message, self.remedy),
        };
        match (&self.waiver, self.overridable) {
            (Some(WaiverView { by, .. }), _) if by.is_empty() => repair,
            (Some(WaiverView { by, kind, .. }), _) => {
                let label = match kind {
                    WaiverKind::Ignored => "ignored",
                    WaiverKind::Overridden => "overridden",
                };
                format!("{repair} ({label} by {by})")
            }
            (None, true) => format!("{repair}, or --override {}", self.name),
            (None, false) => repair,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(waiver: Option<WaiverKind>) -> CheckItem {
        CheckItem {
            name: "topic_policy".to_owned(),
            result: CheckResult::Fail,
            found: "orders takes 1000 bytes".to_owned(),
            message: "records would be refused".to_owned(),
            remedy: "set it".to_owned(),
            overridable: true,
            setting: None,
            waiver: waiver.map(|kind| Waiver { kind, by: "ann".to_owned(), at_ms: 1_000 }),
        }
    }

    #[test]
    fn waiver_shows_author_and_time() {
        let report =
            PrecheckReport { at_ms: 1_000, items: vec![item(Some(WaiverKind::Overridden))] };
        let view = PrecheckView::from(report);
        let json = serde_json::to_string(&view).expect("json");
        let expected = concat!(
            r#"{"result":"passed","at":"1970-01-01T00:00:01.000Z","items":[{"name":"topic_policy","#,
            r#""result":"fail","found":"orders takes 1000 bytes","message":"records would be refused","#,
            r#""remedy":"set it","overridable":true,"#,
            r#""waiver":{"kind":"overridden","by":"ann","at":"1970-01-01T00:00:01.000Z"}}]}"#,
        );
        assert_eq!(json, expected);
        assert_eq!(view.items[0].label(), "FAIL, overridden");
        assert_eq!(view.items[0].advice(), "records would be refused: set it (overridden by ann)");
    }

    #[test]
    fn title_appears_in_json_and_wide_output() {
        let data = CheckItem { name: "topic_data".to_owned(), ..item(None) };
        let view = PrecheckView::from(PrecheckReport { at_ms: 1_000, items: vec![data] });
        let title = "Target Database Data Existence Check";
        let json = serde_json::to_string(&view).expect("json");
        assert!(json.contains(&format!(r#""name":"topic_data","title":"{title}","#)), "{json}");
        assert!(precheck_table(&view, true).contains(title));
        assert!(!precheck_table(&view, false).contains(title));
    }

    #[test]
    fn overridable_failure_suggests_the_flag() {
        let view = PrecheckView::from(PrecheckReport { at_ms: 1_000, items: vec![item(None)] });
        assert_eq!((view.result, view.items[0].label().as_str()), ("failed", "FAIL"));
        let advice = "records would be refused: set it, or --override topic_policy";
        assert_eq!(view.items[0].advice(), advice);
    }
}
