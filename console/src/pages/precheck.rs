//! Renders a precheck report, with the buttons that waive its items.

use askama::Template;
use askama::filters::HtmlSafe;
use tidewire_proto::admin::v1::Waive;
use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport, WaiverKind};

use crate::format::{FormatText, FormatTime};
use crate::params::Params;
use crate::remedy::RenderRemedy;

/// A report inside a form.
#[derive(Template)]
#[template(path = "precheck.html")]
pub(super) struct PrecheckForm {
    /// Distinguishes the reports on one page.
    id: &'static str,
    at_ms: i64,
    pub(super) passed: bool,
    /// Failures, then warnings.
    findings: Vec<CheckItem>,
    passes: Vec<CheckItem>,
    waivers: WaiverOptions,
}

impl HtmlSafe for PrecheckForm {}

/// What the user can do about a finding.
pub(super) enum WaiverOptions {
    None,
    /// The user can add waivers, which the task stores permanently.
    Permanent,
    /// A draft can withdraw these waivers, which it has not stored yet.
    Reversible(Waive),
}

impl PrecheckForm {
    pub(super) fn with_id(self, id: &'static str) -> Self {
        Self { id, ..self }
    }

    pub(super) fn new(report: PrecheckReport, waivers: WaiverOptions) -> Self {
        let passed = report.passed();
        let (passes, mut findings): (_, Vec<_>) =
            report.items.into_iter().partition(|item| item.result == CheckResult::Pass);
        findings.sort_by_key(|item| std::cmp::Reverse(item.result));
        Self { id: "report", at_ms: report.at_ms, passed, findings, passes, waivers }
    }

    fn blocking(&self) -> usize {
        self.findings.iter().filter(|item| item.blocks()).count()
    }

    fn state(item: &CheckItem) -> &'static str {
        match (item.waiver.as_ref().map(|waiver| waiver.kind), item.result) {
            (Some(WaiverKind::Ignored), _) => "ignored",
            (Some(WaiverKind::Overridden), _) => "overridden",
            (None, CheckResult::Fail) => "failed",
            (None, _) => "warning",
        }
    }

    /// Whether the report belongs to a wizard's draft. Only a draft can be changed from its report.
    fn is_of_draft(&self) -> bool {
        matches!(self.waivers, WaiverOptions::Reversible(_))
    }

    /// Returns the name of the button that an item gets, if any.
    fn button(&self, item: &CheckItem) -> Option<&'static str> {
        match (&self.waivers, &item.waiver, item.result) {
            (WaiverOptions::None, ..) | (WaiverOptions::Permanent, Some(_), _) => None,
            (WaiverOptions::Reversible(unsaved), Some(_), _) => {
                let is_unsaved =
                    unsaved.ignore.contains(&item.name) || unsaved.r#override.contains(&item.name);
                is_unsaved.then_some("undo")
            }
            (_, None, CheckResult::Fail) => item.overridable.then_some("override"),
            (_, None, _) => Some("ignore"),
        }
    }
}

/// Applies the button that the user has pressed. The button's value names an item, which `ignore`
/// and `override` add to their list once, and `undo` removes from both lists.
pub(super) fn update_waivers(waive: &mut Waive, params: &Params) {
    for (items, button) in [(&mut waive.ignore, "ignore"), (&mut waive.r#override, "override")] {
        items.retain(|item| item != params.get("undo") && item != params.get(button));
        items.extend(params.all(button));
    }
}
