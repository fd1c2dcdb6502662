//! The firing state of one alert. Rate-limits its messages and pairs each "fired" message with one
//! "resolved" message.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidewire_shared::{ChannelName, Period, TaskName, WallTime};

use super::message::{MessageKind, ResolveReason};

/// Maximum messages per alert in any hour. One is reserved while the alert fires, so that its
/// resolution can always be sent.
pub const MESSAGES_PER_HOUR: usize = 10;

/// A repeat interval so short that an alert's next message is due at once, unless the rate limit
/// delays it.
pub const AT_ONCE: Period = Period(1);

const HOUR: Duration = Duration::from_hours(1);

/// The replicated state of one alert. The default is not firing, with no recent messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertState {
    /// The current firing. `None` while the alert is not firing.
    pub(crate) open: Option<FiringAlert>,
    /// Times of the messages sent in the last hour, in Unix milliseconds.
    sent_ms: Vec<i64>,
    /// The number of firings since the last message that the rate limit has suppressed entirely.
    held_back: u32,
}

/// A firing alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FiringAlert {
    pub(crate) since_ms: i64,
    /// The task's name. It is copied here, like `condition`, because the task or rule may be
    /// deleted before the alert resolves.
    pub(crate) task: TaskName,
    pub(crate) condition: String,
    /// Time of the last message. `None` if the rate limit suppressed the first one.
    told_ms: Option<i64>,
    /// The channels that were notified.
    pub(crate) heard: BTreeSet<ChannelName>,
}

/// A message that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueMessage {
    pub(crate) kind: MessageKind,
    pub(crate) held_back: u32,
}

impl AlertState {
    /// Returns when the alert started firing, in Unix milliseconds, or `None` if it is not firing.
    #[must_use]
    pub fn since_ms(&self) -> Option<i64> {
        self.open.as_ref().map(|open| open.since_ms)
    }

    /// Returns the number of firings suppressed since the last message.
    #[must_use]
    pub fn suppressed(&self) -> u32 {
        self.held_back
    }

    /// Returns whether this state holds nothing relevant and can be discarded.
    pub(crate) fn is_quiet(&self, now: WallTime) -> bool {
        self.open.is_none() && self.held_back == 0 && self.sent_in_last_hour(now) == 0
    }

    /// Marks the alert as firing. Returns a message if the rate limit allows one.
    pub(crate) fn fire(
        &mut self,
        task: &TaskName,
        condition: String,
        now: WallTime,
    ) -> Option<DueMessage> {
        if self.open.is_some() {
            return None;
        }
        let task = task.clone();
        let heard = BTreeSet::new();
        self.open =
            Some(FiringAlert { since_ms: now.as_millis(), task, condition, told_ms: None, heard });
        self.notify(Period::default(), now)
    }

    /// Returns whether a firing alert has a message due that the rate limit allows: its first
    /// message, or a repeat once `repeat` has passed since the last one. A `repeat` of zero means
    /// that the alert is never repeated.
    #[must_use]
    pub fn is_due(&self, repeat: Period, now: WallTime) -> bool {
        let Some(open) = &self.open else { return false };
        let wanted = open.told_ms.is_none_or(|told_ms| {
            repeat.0 > 0 && WallTime::from_millis(told_ms).abs_diff(now) >= repeat.duration()
        });
        // Count this message and reserve one for the resolution.
        wanted && self.sent_in_last_hour(now) + 2 <= MESSAGES_PER_HOUR
    }

    /// Returns the message due for a firing alert: the suppressed first message or a repeat.
    pub(crate) fn notify(&mut self, repeat: Period, now: WallTime) -> Option<DueMessage> {
        if !self.is_due(repeat, now) {
            return None;
        }
        let is_first = self.open.as_mut()?.told_ms.replace(now.as_millis()).is_none();
        self.record_sent(now);
        let kind = if is_first { MessageKind::Fired } else { MessageKind::Repeated };
        Some(DueMessage { kind, held_back: std::mem::take(&mut self.held_back) })
    }

    /// Marks the alert as resolved. Returns a message only if its firing was announced.
    pub(crate) fn resolve(
        &mut self,
        reason: ResolveReason,
        now: WallTime,
    ) -> Option<(FiringAlert, DueMessage)> {
        let open = self.open.take()?;
        if open.told_ms.is_none() {
            self.held_back = self.held_back.saturating_add(1);
            return None;
        }
        self.record_sent(now);
        let suppressed = std::mem::take(&mut self.held_back);
        Some((open, DueMessage { kind: MessageKind::Resolved(reason), held_back: suppressed }))
    }

    fn record_sent(&mut self, now: WallTime) {
        self.sent_ms.retain(|sent_ms| WallTime::from_millis(*sent_ms).abs_diff(now) < HOUR);
        self.sent_ms.push(now.as_millis());
    }

    /// Counts the messages within an hour of `now` in either direction, to limit the effect of
    /// clock jumps.
    fn sent_in_last_hour(&self, now: WallTime) -> usize {
        self.sent_ms
            .iter()
            .filter(|sent_ms| WallTime::from_millis(**sent_ms).abs_diff(now) < HOUR)
            .count()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn at(millis: i64) -> WallTime {
        WallTime::from_millis(millis)
    }

    fn name() -> TaskName {
        "orders".parse().expect("valid name")
    }

    fn fire(alert_state: &mut AlertState, now: WallTime) -> Option<DueMessage> {
        alert_state.fire(&name(), "phase Failed".to_owned(), now)
    }

    #[test]
    fn flapping_alert_is_rate_limited_and_counted() {
        let mut alert_state = AlertState::default();
        let mut notified = Vec::new();
        // Once a minute for two hours.
        for minute in 0..120_i64 {
            let now = at(minute * 60_000);
            notified.extend(fire(&mut alert_state, now));
            let resolved = alert_state.resolve(ResolveReason::Over, now + Duration::from_secs(30));
            notified.extend(resolved.map(|(_, notice)| notice));
        }
        let fired = notified.iter().filter(|notice| notice.kind == MessageKind::Fired).count();
        assert_eq!((notified.len(), fired), (20, 10));
        let suppressed: u32 = notified.iter().map(|notice| notice.held_back).sum();
        assert_eq!(
            suppressed + alert_state.suppressed(),
            110,
            "every firing is either announced or counted"
        );
        assert_eq!(
            notified[10].held_back, 56,
            "the first message of the second hour carries the count"
        );
    }

    #[test]
    fn suppressed_alert_is_sent_once_rate_limit_allows() {
        let mut alert_state = AlertState::default();
        for second in 0..5 {
            assert!(fire(&mut alert_state, at(second * 1_000)).is_some());
            assert!(alert_state.resolve(ResolveReason::Over, at(second * 1_000 + 500)).is_some());
        }
        assert_eq!(fire(&mut alert_state, at(10_000)), None, "five pairs are ten messages");
        assert!(!alert_state.is_due(Period::default(), at(3_599_000)));
        let notice = alert_state
            .notify(Period::default(), at(3_601_000))
            .expect("the rate limit allows two messages");
        assert_eq!(notice, DueMessage { kind: MessageKind::Fired, held_back: 0 });
        assert!(alert_state.resolve(ResolveReason::Over, at(3_602_000)).is_some());
    }

    #[derive(Clone, Copy, Debug)]
    enum Operation {
        Fire,
        Notify,
        Resolve,
    }

    fn operations() -> impl Strategy<Value = Vec<(Operation, Duration)>> {
        let operation =
            prop_oneof![Just(Operation::Fire), Just(Operation::Notify), Just(Operation::Resolve)];
        vec((operation, (0..900_000_u64).prop_map(Duration::from_millis)), 0..200)
    }

    proptest! {
        /// For any sequence of operations, each announced firing is followed by one resolution, the
        /// hourly limit holds, and every firing is announced or counted.
        #[test]
        fn messages_are_rate_limited_and_paired(operations in operations(), repeat_s in 0..4_000_u64) {
            let repeat = Period::from_secs(repeat_s);
            let (mut alert_state, mut now) = (AlertState::default(), at(0));
            let (mut sent, mut begun, mut notified) = (Vec::<WallTime>::new(), 0_u32, 0_u32);
            let (mut suppressed, mut open) = (0, false);
            for (operation, elapsed) in operations {
                now += elapsed;
                let was_open = alert_state.since_ms().is_some();
                let notice = match operation {
                    Operation::Fire => fire(&mut alert_state, now),
                    Operation::Notify => alert_state.notify(repeat, now),
                    Operation::Resolve => alert_state.resolve(ResolveReason::Over, now).map(|(_, it)| it),
                };
                begun += u32::from(!was_open && alert_state.since_ms().is_some());
                let Some(DueMessage { kind, held_back: more }) = notice else { continue };
                suppressed += more;
                sent.push(now);
                match kind {
                    MessageKind::Fired => {
                        prop_assert!(!open);
                        (open, notified) = (true, notified + 1);
                    }
                    MessageKind::Repeated => prop_assert!(open && repeat_s > 0),
                    MessageKind::Resolved(_) => {
                        prop_assert!(open);
                        open = false;
                    }
                }
                let recent =
                    sent.iter().filter(|at| now.since(**at) < Duration::from_hours(1)).count();
                prop_assert!(recent <= MESSAGES_PER_HOUR);
            }
            let unannounced = u32::from(alert_state.since_ms().is_some() && !open);
            prop_assert_eq!(begun, notified + suppressed + alert_state.suppressed() + unannounced);
            // The resolution of an announced alert is never suppressed.
            let end = alert_state.resolve(ResolveReason::Over, now);
            prop_assert_eq!(end.is_some(), open);
        }
    }
}
