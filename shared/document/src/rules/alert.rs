//! Alert rules and mail channels.

use std::collections::BTreeSet;

use tidewire_shared::documents::channel::{Mail, MailSecurity};
use tidewire_shared::documents::schema::{HealthValues, Mailbox, Phases};
use tidewire_shared::{AlertRule, Health, HostPort, Phase};

use super::ShortOrLong;
use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<Phases>().form(|_, phases: ShortOrLong<Phase, _>| match phases {
        ShortOrLong::Short(phase) => Some(vec![phase]),
        ShortOrLong::Long(phases) => Some(phases),
    });
    types.of::<HealthValues>().form(|_, health: ShortOrLong<Health, _>| match health {
        ShortOrLong::Short(value) => Some(vec![value]),
        ShortOrLong::Long(values) => Some(values),
    });
    types.of::<Mailbox>().syntax(mailbox);
    types.of::<Mail>().check(mail);
}

/// Checks the alerts of a task. Only a task with a replication slot retains WAL.
pub(super) fn check(at: &DocumentCursor<'_>, alerts: &[AlertRule], has_slot: bool) {
    let mut names = BTreeSet::new();
    for (at, alert) in at.items().zip(alerts) {
        if !names.insert(&alert.name) {
            at.key("name").error("duplicate alert name", "give each alert a unique name");
        }
        let when = at.key("when");
        if alert.when.is_empty() {
            let wal = if has_slot { ", `walAbove`, `warning`" } else { "" };
            when.error(
                "has no condition",
                format!("set one or more of `problem`, `delayAbove`, `phase`, `health`{wal}"),
            );
        }
        if alert.when.wal_above.is_some() && !has_slot {
            when.key("walAbove").error("applies only to PostgreSQL tasks", "remove it");
        }
        if alert.when.warning && !has_slot {
            when.key("warning").error("applies only to PostgreSQL tasks", "remove it");
        }
    }
}

fn mail(at: &DocumentCursor<'_>, Mail { server, security, user, .. }: &mut Mail) {
    let is_valid = HostPort::parse(server).is_some_and(|address| {
        !address.host.is_empty() && !address.host.contains('@') && address.port != 0
    });
    if !is_valid {
        at.key("server").error("is not HOST:PORT", "use the form smtp.example.com:587");
    }
    if *security == MailSecurity::None {
        let what = if user.is_empty() { "messages" } else { "messages and the password" };
        at.key("security").warn(format!("none: {what} go to {server} in the clear"));
    }
}

/// Checks for `name@host` or `Name <name@host>`. The mail library validates fully when sending.
fn mailbox(text: &str) -> Result<(), DocumentProblem> {
    let address = match text.split_once('<') {
        Some((_, rest)) => rest.strip_suffix('>').unwrap_or_default(),
        None => text,
    };
    let (name, host) = address.split_once('@').unwrap_or_default();
    if name.is_empty()
        || host.is_empty()
        || host.contains('@')
        || address.contains(char::is_whitespace)
    {
        let remedy = "use the form ops@example.com or Name <ops@example.com>";
        return Err(DocumentProblem::new("is not a valid email address", remedy));
    }
    Ok(())
}
