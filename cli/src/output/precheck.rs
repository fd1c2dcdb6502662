//! A precheck, as JSON and as a table.

use serde::Serialize;
use tidewire_shared::Remedy;
use tidewire_shared::status::precheck::{
    CheckItem, CheckResult, PrecheckReport, Waiver, WaiverKind, item_rule,
};

use super::{TextTable, time, why_and_do};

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
    remedy: Remedy,
    /// The remedy, with the option to override the item.
    #[serde(skip)]
    steps: Remedy,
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
        let steps = precheck_remedy(&item);
        let CheckItem { name, result, found, message, remedy, overridable, waiver, .. } = item;
        let waiver = waiver.map(WaiverView::from);
        let title = item_rule(&name).and_then(|rule| rule.title);
        Self { name, title, result, found, message, remedy, steps, overridable, waiver }
    }
}

impl From<Waiver> for WaiverView {
    fn from(waiver: Waiver) -> Self {
        Self { kind: waiver.kind, by: waiver.by, at: time(waiver.at_ms) }
    }
}

/// Returns the steps that resolve an item, or else override it.
pub(crate) fn precheck_remedy(item: &CheckItem) -> Remedy {
    if item.overridable && item.waiver.is_none() {
        item.remedy.clone().or(format!("accept this with --override {}", item.name))
    } else {
        item.remedy.clone()
    }
}

/// Renders one row per item, and below the table the advice for the items that did not pass. A
/// table cell would wrap the commands in the advice. Wide output adds the item's title.
pub(crate) fn precheck_table(view: &PrecheckView, wide: bool) -> String {
    let table = TextTable::of(&view.items)
        .column("ITEM", |item| &item.name)
        .column_if(wide, "TITLE", |item| item.title.unwrap_or_default())
        .column("RESULT", ItemView::label)
        .column_of_lines("FOUND", |item| item.found.lines().map(str::to_owned).collect())
        .render();
    let findings = view.items.iter().filter(|item| item.result != CheckResult::Pass);
    let advice: String = findings.map(|item| format!("\n{}\n", item.advice())).collect();
    format!("{table}\n{advice}precheck {}", view.result)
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
        let author =
            self.waiver.as_ref().map(|waiver| waiver.by.as_str()).filter(|by| !by.is_empty());
        let by = author.map(|by| format!(" by {by}")).unwrap_or_default();
        // The message of a precheck that could not run has its subject in `found`.
        let why = if self.name == CheckItem::NOT_RUN && self.found != self.name {
            format!("{}: {}", self.found, self.message)
        } else {
            self.message.clone()
        };
        format!("{} ({}{by})\n{}", self.name, self.label(), why_and_do(&why, &self.steps))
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
            remedy: "set it".into(),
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
        let advice = "topic_policy (FAIL, overridden by ann)\n  why: records would be refused\n  do:  set it";
        assert_eq!(view.items[0].advice(), advice);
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
        expect_test::expect![[r#"
             ITEM          RESULT  FOUND
             topic_policy  FAIL    orders takes 1000 bytes

            topic_policy (FAIL)
              why: records would be refused
              do:  set it
                   or accept this with --override topic_policy
            precheck failed"#]]
        .assert_eq(&precheck_table(&view, false));
    }
}
