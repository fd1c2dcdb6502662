use super::*;

fn item(result: CheckResult, overridable: bool) -> CheckItem {
    CheckItem {
        name: "topic_policy".to_owned(),
        result,
        found: String::new(),
        message: String::new(),
        remedy: Remedy::default(),
        overridable,
        setting: None,
        waiver: None,
    }
}

fn waivers(kind: WaiverKind) -> Waivers {
    let mut waivers = Waivers::default();
    waivers.add("topic_policy", Waiver { kind, by: "ann".to_owned(), at_ms: 7 });
    waivers
}

fn report(item: CheckItem) -> PrecheckReport {
    PrecheckReport { at_ms: 1, items: vec![item] }
}

#[test]
fn only_an_override_of_an_overridable_failure_lets_a_task_start() {
    use WaiverKind::{Ignored, Overridden};
    let passes = |overridable, kind| {
        report(item(CheckResult::Fail, overridable)).waived(&waivers(kind)).passed()
    };
    assert!(passes(true, Overridden));
    assert!(!passes(true, Ignored) && !passes(false, Overridden) && !passes(false, Ignored));
    assert!(!report(item(CheckResult::Fail, true)).passed());
    assert!(report(item(CheckResult::Warn, false)).passed());
}

#[test]
fn waiver_is_attached_only_if_effective() {
    let shown = |result, overridable, kind| {
        report(item(result, overridable)).waived(&waivers(kind)).items[0].waiver.is_some()
    };
    assert!(shown(CheckResult::Warn, false, WaiverKind::Ignored));
    assert!(shown(CheckResult::Fail, true, WaiverKind::Overridden));
    assert!(!shown(CheckResult::Pass, false, WaiverKind::Ignored));
    assert!(!shown(CheckResult::Fail, false, WaiverKind::Overridden));
    assert!(!shown(CheckResult::Fail, true, WaiverKind::Ignored));
}

#[test]
fn ignore_does_not_replace_override() {
    let mut both = waivers(WaiverKind::Overridden);
    both.add("topic_policy", Waiver { kind: WaiverKind::Ignored, by: "bob".to_owned(), at_ms: 9 });
    assert_eq!(both, waivers(WaiverKind::Overridden));
}

#[test]
fn every_item_has_one_rule() {
    for rule in item_rules() {
        assert_eq!(item_rule(rule.name), Some(rule));
    }
    assert_eq!(item_rule("wal_levle"), None);
}

#[test]
fn finding_has_a_subject_and_no_doubled_word() {
    let printed = |name: &str, found: &str, message: &str| {
        let [name, found, message] = [name, found, message].map(str::to_owned);
        CheckItem { name, found, message, ..item(CheckResult::Fail, false) }.fault().to_string()
    };
    assert_eq!(
        printed(CheckItem::NOT_RUN, "file /etc/pw", "is not allowed"),
        "precheck: could not run: file /etc/pw: is not allowed"
    );
    assert_eq!(
        printed(CheckItem::NOT_RUN, "precheck", "the thread panicked"),
        "precheck: could not run: the thread panicked"
    );
    assert_eq!(
        printed("source_connect", "db:5432", "refused the connection"),
        "precheck source_connect: db:5432: refused the connection"
    );
    assert_eq!(
        printed("tables_logged", "a is unlogged\nb is foreign", "changes would be lost"),
        "precheck tables_logged: changes would be lost: a is unlogged; b is foreign"
    );
}
