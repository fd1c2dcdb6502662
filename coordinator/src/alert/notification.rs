//! Renders alert notifications as human-readable text and as JSON.

use std::iter::once;

use jiff::Timestamp;
use serde_json::{Value, json};
use tidewire_coordinator_core::state::alert::{ResolveReason, TaskObservation};
use tidewire_coordinator_core::{AlertMessage, MessageKind};
use tidewire_shared::{
    ByteSize, ChannelName, ClusterId, Fault, Period, Problem, Remedy, WallTime, counted,
};

use super::quorum::QuorumLoss;

/// Maximum length of error text, in characters. `task get` shows the full error.
const MAX_ERROR_CHARS: usize = 700;
/// Maximum number of problems listed in a notification's text. Chat services accept only about
/// 2,000 bytes of text.
const MAX_TEXT_PROBLEMS: usize = 5;
/// Maximum number of problems in the JSON payload, and of table or topic names per problem.
const MAX_JSON_PROBLEMS: usize = 100;
/// The number of commands in each step of a problem's remedy.
const MAX_COMMANDS: usize = 3;

/// A rendered alert message.
#[derive(Clone, Debug)]
pub(crate) struct Notification {
    /// The notification's ID. It is stable across retries, so receivers can deduplicate.
    pub(super) id: String,
    /// One-line summary.
    pub(super) subject: String,
    /// The full message as multi-line text.
    pub(super) text: String,
    /// The full message as the documented JSON payload.
    pub(super) fields: Value,
    /// Creation time.
    pub(super) at: WallTime,
}

impl Notification {
    /// Renders an alert message from the outbox, with the `problems` that its task has now.
    pub(crate) fn from_message(
        message: &AlertMessage,
        problems: &[Problem],
        cluster: &ClusterId,
    ) -> Self {
        let subject = subject(message);
        let mut lines = vec![subject.clone(), format!("since: {}", time(message.since()))];
        if let MessageKind::Resolved(_) = message.kind {
            lines.push(format!(
                "until: {}, after {}",
                time(message.at()),
                firing_duration(message)
            ));
        }
        if let Some(status) = &message.seen {
            lines.extend(task_status_lines(status, problems));
        }
        let error_shown = message.seen.as_ref().and_then(|status| status.fault.as_ref());
        lines.extend(problem_lines(problems, error_shown));
        if message.held_back > 0 {
            let times = message.held_back;
            lines.push(format!(
                "suppressed: the alert fired and resolved {} since the last message",
                counted(times, "more time")
            ));
        }
        lines.push(format!("cluster: {cluster}, message {}", message.id));

        let id = format!("{cluster}-{}", message.id);
        let text = lines.join("\n");
        let status = message.seen.as_ref();
        let fields = json!({
            "version": 1,
            "id": id,
            "kind": message.kind.as_str(),
            "cluster": cluster.as_str(),
            "task": message.task.as_str(),
            "taskId": message.task_id.as_str(),
            "alert": message.alert.as_str(),
            "condition": message.condition,
            "at": time(message.at()),
            "since": time(message.since()),
            "ending": ending_label(message.kind),
            "phase": status.map(|status| status.phase.as_str()),
            "delayMs": status.and_then(|status| status.delay_ms),
            "walRetainedBytes": status.and_then(|status| status.wal_bytes),
            "error": status.and_then(|status| status.fault.as_ref()).map(error),
            "problems": problems.iter().take(MAX_JSON_PROBLEMS).map(problem).collect::<Vec<_>>(),
            "heldBack": message.held_back,
            "text": text,
        });
        Self { id, subject, text, fields, at: message.at() }
    }

    /// Builds the notification that a coordinator has no leader, or has one again since
    /// `resolved_at`.
    pub(super) fn for_quorum_loss(
        loss: &QuorumLoss,
        cluster: &ClusterId,
        resolved_at: Option<WallTime>,
    ) -> Self {
        let QuorumLoss { coordinator, since, fault } = loss;
        let (kind, label, fault) = match resolved_at {
            None => (MessageKind::Fired, "FIRED", Some(fault)),
            Some(_) => (MessageKind::Resolved(ResolveReason::Over), "RESOLVED", None),
        };
        let condition = format!("coordinator {coordinator} has no leader");
        // The keyword filters of chat services look for `task` or `alert`.
        let subject = format!("[{label}] alert for all tasks: no_quorum ({condition})");

        let mut lines = vec![subject.clone(), format!("since: {}", time(*since))];
        if let Some(fault) = fault {
            lines.push(format!("error: {}", truncate_line(&fault.message)));
            lines.extend(remedy_lines(&fault.remedy));
        }
        lines.push(format!("cluster: {cluster}"));
        let text = lines.join("\n");

        let at = resolved_at.unwrap_or(*since);
        let id = format!("{cluster}-{coordinator}-{}", at.as_millis());
        let fields = json!({
            "version": 1, "id": id, "kind": kind.as_str(), "cluster": cluster.as_str(),
            "task": null, "taskId": null, "alert": "no_quorum", "condition": condition,
            "at": time(at), "since": time(*since), "ending": ending_label(kind),
            "phase": null, "delayMs": null, "walRetainedBytes": null,
            "error": fault.map(error), "problems": [], "heldBack": 0, "text": text,
        });
        Self { id, subject, text, fields, at }
    }

    /// Builds the notification that tests a channel.
    pub(crate) fn for_channel_test(
        channel: &ChannelName,
        cluster: &ClusterId,
        at: WallTime,
    ) -> Self {
        let subject = format!("[TEST] channel {channel} (tidewire)");
        let text = format!(
            "{subject}\nthis is a test message; no alert has fired\ncluster: {cluster}, {}",
            time(at)
        );
        let id = format!("{cluster}-test-{}", at.as_millis());
        let fields = json!({
            "version": 1, "id": id, "kind": "test", "cluster": cluster.as_str(),
            "task": null, "taskId": null, "alert": null, "condition": null,
            "at": time(at), "since": null, "ending": null, "phase": null, "delayMs": null,
            "walRetainedBytes": null, "error": null, "problems": [], "heldBack": 0, "text": text,
        });
        Self { id, subject, text, fields, at }
    }
}

/// Formats the subject line, such as `[FIRED] task orders: late (delay above 30s for 1m)`.
pub(crate) fn subject(message: &AlertMessage) -> String {
    let label = match message.kind {
        MessageKind::Fired => "FIRED",
        MessageKind::Repeated => "STILL FIRING",
        MessageKind::Resolved(_) => "RESOLVED",
    };
    let suffix = match message.kind {
        MessageKind::Resolved(ResolveReason::RuleGone) => "; the alert was removed from the task",
        MessageKind::Resolved(ResolveReason::TaskGone) => "; the task was deleted",
        _ => "",
    };
    let AlertMessage { task, alert, condition, .. } = message;
    format!("[{label}] task {task}: {alert} ({condition}){suffix}")
}

/// How long the alert fired, in whole seconds: `1h 2m 5s`.
fn firing_duration(message: &AlertMessage) -> String {
    let seconds = message.at().since(message.since()).as_secs();
    let parts = [(seconds / 3_600, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let components =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}"));
    let components: Vec<_> = components.collect();
    if components.is_empty() { "0s".to_owned() } else { components.join(" ") }
}

fn ending_label(kind: MessageKind) -> Option<&'static str> {
    match kind {
        MessageKind::Fired | MessageKind::Repeated => None,
        MessageKind::Resolved(ResolveReason::Over) => Some("over"),
        MessageKind::Resolved(ResolveReason::RuleGone) => Some("alert_removed"),
        MessageKind::Resolved(ResolveReason::TaskGone) => Some("task_deleted"),
    }
}

fn describes(problem: &Problem, error: &Fault) -> bool {
    problem.object == error.object && problem.message == error.message
}

fn task_status_lines(status: &TaskObservation, problems: &[Problem]) -> Vec<String> {
    let mut lines = vec![format!("phase: {}", status.phase)];
    if let Some(delay_ms) = status.delay_ms {
        // Round longer delays down to whole seconds for readability.
        let delay = if delay_ms < 1_000 { delay_ms } else { delay_ms / 1_000 * 1_000 };
        lines.push(format!("delay: {}", Period(delay)));
    }
    if let Some(bytes) = status.wal_bytes {
        lines.push(format!("WAL retained at the source: {}", ByteSize(bytes).rounded()));
    }
    if let Some(fault) = &status.fault {
        // Prefer the problem's remedy to the error's, because it can have more detail, such as
        // where a rejected password is configured.
        let problem = problems.iter().find(|problem| describes(problem, fault));
        let remedy = problem.map(|problem| problem.remedy.abridged(MAX_COMMANDS));
        lines.push(format!("error: {}", truncate_line(&fault.to_string())));
        lines.extend(remedy_lines(remedy.as_ref().unwrap_or(&fault.remedy)));
    }
    lines
}

/// Formats one line per problem, omitting `error`, which the text already shows. Only the task's
/// most harmful problem is followed by its remedy.
fn problem_lines(problems: &[Problem], error: Option<&Fault>) -> Vec<String> {
    let others: Vec<_> = problems
        .iter()
        .filter(|problem| !error.is_some_and(|error| describes(problem, error)))
        .collect();

    let mut lines = Vec::new();
    for problem in others.iter().take(MAX_TEXT_PROBLEMS) {
        lines.push(format!("{}: {}", problem.kind.label(), truncate_line(&problem.to_string())));
        if problems.first() == Some(*problem) {
            lines.extend(remedy_lines(&problem.remedy.abridged(MAX_COMMANDS)));
        }
    }
    if let omitted @ 1.. = others.len().saturating_sub(MAX_TEXT_PROBLEMS) {
        lines.push(format!("and {omitted} more, which `tidewire task get` lists"));
    }
    lines
}

fn problem(problem: &Problem) -> Value {
    json!({
        "kind": problem.kind.as_str(),
        "cause": problem.cause,
        "object": truncate_line(&problem.object),
        "names": problem.names.iter().take(MAX_JSON_PROBLEMS).collect::<Vec<_>>(),
        "message": truncate_line(&problem.message),
        "remedy": printable(&problem.remedy.abridged(MAX_COMMANDS).to_string()),
        "since": problem.since_ms.map(WallTime::from_millis).map(time),
    })
}

/// Formats a remedy with one line per step and command. The lines are not truncated here, because
/// the leader has already limited their length.
fn remedy_lines(remedy: &Remedy) -> Vec<String> {
    let lines: Vec<_> = remedy.text().lines().map(printable).collect();
    match lines.as_slice() {
        [] => lines,
        [only] => vec![format!("do: {only}")],
        _ => once("do:".to_owned()).chain(lines.iter().map(|line| format!("  {line}"))).collect(),
    }
}

fn error(fault: &Fault) -> Value {
    json!({
        "object": truncate_line(&fault.object),
        "message": truncate_line(&fault.message),
        "remedy": printable(&fault.remedy.to_string()),
    })
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Replaces control characters with spaces and truncates to `MAX_ERROR_CHARS`.
fn truncate_line(text: &str) -> String {
    let mut truncated: String = printable(text).chars().take(MAX_ERROR_CHARS).collect();
    if text.chars().nth(MAX_ERROR_CHARS).is_some() {
        truncated.push('…');
    }
    truncated
}

/// RFC 3339 in UTC, with milliseconds.
fn time(at: WallTime) -> String {
    let millis = at.as_millis();
    Timestamp::from_millisecond(millis).map_or_else(|_| millis.to_string(), |at| format!("{at:.3}"))
}

#[cfg(test)]
pub(super) mod tests {
    use tidewire_shared::{FaultKind, Phase, ProblemKind};

    use super::*;

    pub(in super::super) fn message(kind: MessageKind) -> AlertMessage {
        let fault =
            Fault::new(FaultKind::SourceState, "slot tidewire_k3v9", "it is lost\n<at all>")
                .remedy("drop it & start again");
        AlertMessage {
            id: 42,
            kind,
            at_ms: 1_790_000_060_000,
            since_ms: 1_790_000_000_000,
            task: "orders".parse().expect("a name"),
            task_id: "k3v9".parse().expect("an id"),
            alert: "late".parse().expect("a name"),
            condition: "delay above 30s for 1m".to_owned(),
            seen: Some(TaskObservation {
                phase: Phase::Failed,
                delay_ms: Some(41_234),
                wal_bytes: None,
                fault: Some(fault),
            }),
            held_back: 3,
            pushes: [].into(),
        }
    }

    pub(in super::super) fn notification() -> Notification {
        Notification::from_message(&message(MessageKind::Fired), &[], &"c1".parse().expect("an id"))
    }

    #[test]
    fn text_includes_alert_and_task_status() {
        let expected = "[FIRED] task orders: late (delay above 30s for 1m)\nsince: \
             2026-09-21T14:13:20.000Z\nphase: Failed\ndelay: 41s\nerror: slot tidewire_k3v9: it \
             is lost <at all>\ndo: drop it & start again\nsuppressed: the alert fired and \
             resolved 3 more times since the last message\ncluster: c1, message 42";
        assert_eq!(notification().text, expected);
        let resolved = Notification::from_message(
            &AlertMessage { seen: None, ..message(MessageKind::Resolved(ResolveReason::TaskGone)) },
            &[],
            &"c1".parse().expect("an id"),
        );
        let subject = "[RESOLVED] task orders: late (delay above 30s for 1m); the task was deleted";
        assert_eq!(resolved.subject, subject);
        assert!(
            resolved.text.contains("\nuntil: 2026-09-21T14:14:20.000Z, after 1m\n"),
            "{}",
            resolved.text
        );
        let longer = AlertMessage { at_ms: 1_790_003_725_999, ..message(MessageKind::Fired) };
        assert_eq!(firing_duration(&longer), "1h 2m 5s");
        assert_eq!(resolved.fields["ending"], "task_deleted");
    }

    #[test]
    fn notification_has_every_problem_and_repeats_no_error() {
        let message = message(MessageKind::Fired);
        let error = message.seen.clone().unwrap().fault.unwrap();
        let other = Fault::new(FaultKind::SourceState, "table public.t", "is unlogged");
        let problems =
            [Problem::new(ProblemKind::Failed, error), Problem::new(ProblemKind::LeftOut, other)];

        let Notification { text, fields, .. } =
            Notification::from_message(&message, &problems, &"c1".parse().unwrap());
        assert_eq!(text.matches("it is lost").count(), 1, "{text}");
        assert!(text.contains("\nleft out: table public.t: is unlogged\n"), "{text}");
        assert_eq!(
            [&fields["problems"][0]["kind"], &fields["problems"][1]["kind"]],
            ["failed", "left_out"]
        );
    }

    #[test]
    fn text_has_the_remedies_of_the_problem_list() {
        let message = message(MessageKind::Fired);
        let error = message.seen.clone().unwrap().fault.unwrap();
        let delay = Fault::new(FaultKind::SourceBusy, "stream", "is late").remedy("add a node");
        let problems = [
            Problem::new(ProblemKind::Behind, delay),
            Problem::new(ProblemKind::TopicDiffers, error.remedy("change secret pg")),
        ];

        let text = Notification::from_message(&message, &problems, &"c1".parse().unwrap()).text;
        assert!(text.contains("\nbehind: stream: is late\ndo: add a node\n"), "{text}");
        assert!(text.contains("\ndo: change secret pg\n"), "{text}");
    }

    #[test]
    fn steps_have_their_own_lines_in_the_text_and_one_line_in_json() {
        let remedy = Remedy::run("drop it", "DROP TABLE t;").then("wait");
        assert_eq!(
            remedy_lines(&remedy),
            ["do:", "  1. drop it:", "       DROP TABLE t;", "  2. wait"]
        );
        let fault = Fault::new(FaultKind::SourceState, "table t", "is lost").remedy(remedy);
        assert_eq!(error(&fault)["remedy"], "drop it: `DROP TABLE t;`; then wait");
    }

    #[test]
    fn json_fields_are_documented() {
        let item = notification();
        let manual = include_str!("../../../docs/guides/alerts.md");
        let channel_test = Notification::for_channel_test(
            &"ops".parse().expect("a name"),
            &"c1".parse().expect("id"),
            WallTime::from_millis(5),
        );
        for (item, kind) in [(&item, "fired"), (&channel_test, "test")] {
            let fields = item.fields.as_object().expect("fields");
            assert_eq!(fields.len(), 18);
            for name in fields.keys() {
                assert!(manual.contains(&format!("`{name}`")), "{name} is not in the manual");
            }
            assert_eq!(fields["kind"], kind);
        }
        assert_eq!(item.fields["delayMs"], 41_234);
        assert_eq!(item.fields["error"]["object"], "slot tidewire_k3v9");
        assert_eq!(item.fields["id"], "c1-42");
    }
}
