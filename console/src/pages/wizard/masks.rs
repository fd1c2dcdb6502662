//! Keeps each mask at its place on the page of its rule.
//!
//! A mask whose fields are emptied leaves the document at once. On the page it leaves an empty
//! *slot*, because the fields of the masks after it would otherwise get other names while they hold
//! the user's text.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidewire_document::DocumentProblem;
use tidewire_shared::documents::key_path::is_within;

use crate::document::EditableDocument;

/// The slots of the rules whose pages are open, by rule.
#[derive(Debug, Default, Hash)]
pub(super) struct MaskSlots(BTreeMap<usize, Vec<Value>>);

impl MaskSlots {
    /// Returns the slots of a rule, or its masks if the slots are of an earlier state of the rule.
    fn of<'a>(&'a self, document: &'a EditableDocument, rule: usize) -> &'a [Value] {
        let masks = document.list(&path(rule));
        match self.0.get(&rule) {
            Some(slots) if masks_in(slots) == masks => slots,
            _ => masks,
        }
    }

    pub(super) fn count(&self, document: &EditableDocument, rule: usize) -> usize {
        self.of(document, rule).len()
    }

    /// Returns the document as the rule's page shows it, with slots in the place of masks.
    pub(super) fn spread(&self, document: &EditableDocument, rule: usize) -> EditableDocument {
        let mut shown = document.clone();
        set_masks(&mut shown, rule, self.of(document, rule).to_vec());
        shown
    }

    /// Reverses [`Self::spread`] after an edit, and remembers the slots.
    pub(super) fn collect(&mut self, mut shown: EditableDocument, rule: usize) -> EditableDocument {
        let slots = shown.list(&path(rule)).to_vec();
        let masks = masks_in(&slots);
        if masks == slots {
            self.close(rule);
        } else {
            self.0.insert(rule, slots);
        }
        set_masks(&mut shown, rule, masks);
        shown
    }

    /// Forgets the empty slots of a rule whose page the user has left.
    pub(super) fn close(&mut self, rule: usize) {
        self.0.remove(&rule);
    }
}

/// Changes the paths of problems from the document's masks to their slots in `shown`.
pub(super) fn locate_problems(
    shown: &EditableDocument,
    rule: usize,
    problems: &mut [DocumentProblem],
) {
    let masks = path(rule);
    let slots = shown.list(&masks).iter().enumerate();
    let moves: Vec<_> = slots
        .filter(|(_, slot)| mask_in(slot).is_some())
        .enumerate()
        .map(|(mask, (slot, _))| (format!("{masks}[{mask}]"), format!("{masks}[{slot}]")))
        .collect();
    for problem in problems {
        if let Some((from, to)) = moves.iter().find(|(from, _)| is_within(&problem.path, from)) {
            problem.path = problem.path.replacen(from, to, 1);
        }
    }
}

fn path(rule: usize) -> String {
    format!("objects[{rule}].masks")
}

fn set_masks(document: &mut EditableDocument, rule: usize, masks: Vec<Value>) {
    if masks.is_empty() { document.remove(&path(rule)) } else { document.set(&path(rule), masks) }
}

fn masks_in(slots: &[Value]) -> Vec<Value> {
    slots.iter().filter_map(mask_in).collect()
}

/// Returns the mask in a slot, unless its fields are empty. A hash counts only with a salt.
fn mask_in(slot: &Value) -> Option<Value> {
    let mut mask = slot.clone();
    mask.as_object_mut()?.retain(|key, value| key != "hash" || !value["salt"].is_null());
    let empty = [Value::Null, json!(""), json!([])];
    let keys = ["columns", "matching", "replace", "truncate", "hash"];
    keys.iter().any(|key| !empty.contains(&mask[key])).then_some(mask)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::problem;

    #[test]
    fn masks_and_their_problems_stay_in_their_slots_until_the_page_is_left() {
        let second = json!({"columns": ["card"], "replace": "", "keepNull": true});
        let mut shown = EditableDocument::new(super::super::CDC);
        shown.set(&path(0), json!([{"hash": {"algorithm": "sha512"}}, second]));
        let mut slots = MaskSlots::default();
        let document = slots.collect(shown.clone(), 0);
        assert_eq!(document.list(&path(0)), [second]);
        assert_eq!(slots.spread(&document, 0), shown);

        let mut problems = [problem("objects[0].masks[0].columns", "", "")];
        locate_problems(&shown, 0, &mut problems);
        assert_eq!(problems[0].path, "objects[0].masks[1].columns");

        slots.close(0);
        assert_eq!(slots.spread(&document, 0), document);
    }
}
