//! The errors and remedies for ACLs that the task's user lacks.

use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, Remedy};

use super::KafkaSettings;

/// What an ACL is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AclTarget {
    Topic,
    Group,
}

impl AclTarget {
    /// Returns the word for it, which is also the option of `kafka-acls.sh`.
    fn noun(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
        }
    }
}

impl KafkaSettings {
    /// Returns the remedy that grants the task's user these operations on a topic.
    pub(crate) fn grant_remedy(&self, operations: &[&str], topic: &str) -> Remedy {
        self.grant_on(operations, AclTarget::Topic, &[topic])
    }

    /// Returns the remedy that grants the task's user these operations on some topics or groups.
    pub(crate) fn grant_on(&self, operations: &[&str], kind: AclTarget, names: &[&str]) -> Remedy {
        let principal = shell_word(self.principal.as_deref().unwrap_or("User:USER"));
        let noun = kind.noun();
        let resources: Vec<_> =
            names.iter().map(|name| format!("--{noun} {}", shell_word(name))).collect();
        let command = format!(
            "kafka-acls.sh --bootstrap-server {} --add --allow-principal {principal} --operation {} {}",
            self.brokers,
            operations.join(" --operation "),
            resources.join(" ")
        );
        let plural = if names.len() == 1 { "" } else { "s" };
        let text = format!("grant the task's user {} on the {noun}{plural}", operations.join(", "));
        Remedy::run(text, command)
    }

    /// Returns the error for a topic or a group on which the task's user lacks these operations.
    pub(crate) fn lacks_rights(&self, operations: &[&str], kind: AclTarget, name: &str) -> Fault {
        let object = format!("{} {} {name}", self.side.as_str(), kind.noun());
        let message = self.describe_denial(operations, &format!("this {}", kind.noun()));
        let remedy = self.grant_on(operations, kind, &[name]);
        Fault::new(self.side.denied(), object, message).remedy(remedy)
    }

    /// Says which user lacks `operations` on `resource`, and in which cluster.
    pub(crate) fn describe_denial(&self, operations: &[&str], resource: &str) -> String {
        let user = self.principal.as_deref().unwrap_or("the task's user");
        let operations = operations.join(", ");
        format!("{user} lacks {operations} on {resource}, in the cluster at {}", self.brokers)
    }
}
