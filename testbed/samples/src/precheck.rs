//! Runs the precheck test cases of the `cdc` and `copy` routes, and records their wording.
//!
//! A case asserts items, outcomes and the names of objects. The full text of every item that a case
//! looks at goes into the route's `wording.txt`, which `UPDATE_EXPECT=1` rewrites.

use std::cell::RefCell;
use std::marker::PhantomData;

use tidewire_shared::status::precheck::{CheckItem, CheckResult, item_rule};

/// The input of a route's precheck. The default passes every item.
pub trait Precheck: Default {
    /// Runs the precheck.
    fn run(&self) -> Vec<CheckItem>;

    /// Runs the precheck on the default input after `change`.
    fn items(change: impl FnOnce(&mut Self)) -> Vec<CheckItem> {
        let mut input = Self::default();
        change(&mut input);
        input.run()
    }
}

/// An item's result and whether it can be overridden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The item passes.
    Pass,
    /// The item is a warning.
    Warn,
    /// The item fails, and cannot be overridden.
    Fail,
    /// The item fails, but can be overridden.
    Overridable,
}

/// Runs the precheck on modified inputs, asserts the outcomes of its items, and collects their text
/// for `wording.txt`.
#[derive(Debug, Default)]
pub struct Checker<P> {
    wording: RefCell<Vec<String>>,
    input: PhantomData<P>,
}

/// An item with the expected outcome.
#[derive(Debug)]
pub struct Checked(pub CheckItem);

/// A test function and its name.
pub type Case<P> = (&'static str, fn(&Checker<P>));

/// Makes a test of each function, and lists them in `CASES` for [`wording`].
#[macro_export]
macro_rules! cases {
    ($($name:ident),+ $(,)?) => {
        pub(super) const CASES: &[$crate::precheck::Case<Setup>] =
            &[$((stringify!($name), $name)),+];

        mod case {
            $(#[test]
            fn $name() {
                super::$name(&Default::default());
            })+
        }
    };
}

/// Returns the text of the items that the cases check.
pub fn wording<P: Precheck>(cases: &[&[Case<P>]]) -> String {
    let sections = cases.iter().copied().flatten().map(|(name, case)| {
        let checker = Checker::default();
        case(&checker);
        format!("# {name}\n\n{}", checker.wording.take().join("\n"))
    });
    sections.collect::<Vec<_>>().join("\n")
}

impl<P: Precheck> Checker<P> {
    /// Asserts that every item passes after `change`.
    #[track_caller]
    pub fn passes(&self, change: impl FnOnce(&mut P)) {
        let items = P::items(change);
        assert!(items.iter().all(|item| item.result == CheckResult::Pass), "{items:#?}");
    }

    /// Asserts the outcome of one item after `change`.
    #[track_caller]
    pub fn item(&self, name: &str, outcome: Outcome, change: impl FnOnce(&mut P)) -> Checked {
        let item = P::items(change).into_iter().find(|item| item.name == name);
        self.record(item.expect(name), outcome)
    }

    /// Like [`Self::item`], and asserts that every other item passes.
    #[track_caller]
    pub fn only(&self, name: &str, outcome: Outcome, change: impl FnOnce(&mut P)) -> Checked {
        let mut items = P::items(change);
        items.retain(|item| item.result != CheckResult::Pass);
        assert!(items.len() == 1 && items[0].name == name, "{name} alone: {items:#?}");
        self.record(items.remove(0), outcome)
    }

    /// Asserts the outcome of `item`, and the rules that hold for all items.
    #[track_caller]
    pub fn record(&self, item: CheckItem, outcome: Outcome) -> Checked {
        let expected = match outcome {
            Outcome::Pass => (CheckResult::Pass, false),
            Outcome::Warn => (CheckResult::Warn, false),
            Outcome::Fail => (CheckResult::Fail, false),
            Outcome::Overridable => (CheckResult::Fail, true),
        };
        assert_eq!((item.result, item.overridable), expected, "{item:#?}");
        let passed = outcome == Outcome::Pass;
        let empty = [item.found.is_empty(), item.message.is_empty(), item.remedy.is_empty()];
        assert_eq!(empty, [false, passed, passed], "{item:#?}");
        let mandatory = item_rule(&item.name).expect("a rule").mandatory_reason.is_some();
        assert!(!(item.overridable && mandatory), "{} must not be overridable", item.name);

        let text = describe(&item, outcome);
        let mut wording = self.wording.borrow_mut();
        if !wording.contains(&text) {
            wording.push(text);
        }
        Checked(item)
    }
}

fn describe(item: &CheckItem, outcome: Outcome) -> String {
    let setting = item.setting.as_ref().map(|it| format!("{}: {}", it.key, it.value));
    let fields = [
        ("found:  ", item.found.as_str()),
        ("message:", &item.message),
        ("remedy: ", item.remedy.text()),
        ("setting:", setting.as_deref().unwrap_or_default()),
    ];
    let mut text = format!("{}: {outcome:?}\n", item.name);
    for (label, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
        text += &format!("  {label} {}\n", value.replace('\n', "\n           "));
    }
    text
}

impl Checked {
    /// Asserts that the observed state mentions `fragment`.
    #[track_caller]
    pub fn finds(self, fragment: &str) -> Self {
        assert!(self.0.found.contains(fragment), "no {fragment} in {:#?}", self.0);
        self
    }

    /// Asserts that the remedy contains `fragment`.
    #[track_caller]
    pub fn advises(self, fragment: &str) {
        assert!(self.0.remedy.text().contains(fragment), "no {fragment} in {:#?}", self.0);
    }

    /// Asserts that a command of the remedy contains `fragment`.
    #[track_caller]
    pub fn runs(self, fragment: &str) -> Self {
        assert!(self.commands().iter().any(|it| it.contains(fragment)), "{:#?}", self.0);
        self
    }

    /// Asserts the setting that resolves the finding.
    #[track_caller]
    pub fn fixed_by(self, key: &str, value: &str) {
        let setting = self.0.setting.expect("a setting");
        assert_eq!((setting.key.as_str(), setting.value.as_str()), (key, value));
    }

    /// Returns all commands of the remedy.
    pub fn commands(&self) -> Vec<String> {
        let choices = self.0.remedy.steps().into_iter().flat_map(|step| step.choices);
        choices.flat_map(|choice| choice.commands).collect()
    }
}
