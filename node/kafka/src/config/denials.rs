//! The errors and remedies for ACLs that the task's user lacks.

use tidewire_delivery::acl_command::{AclResource, grant_command};
use tidewire_shared::{Fault, Remedy};

use super::KafkaSettings;

impl KafkaSettings {
    /// Returns the remedy that grants the task's user these operations on a topic.
    pub(crate) fn grant_remedy(&self, operations: &[&str], topic: &str) -> Remedy {
        self.grant_on(operations, AclResource::Topic, &[topic])
    }

    /// Returns the remedy that grants the task's user these operations on some topics or groups.
    pub(crate) fn grant_on(
        &self,
        operations: &[&str],
        kind: AclResource,
        names: &[&str],
    ) -> Remedy {
        let command = grant_command(
            &self.brokers,
            self.principal.as_deref(),
            operations,
            &kind.options(names),
        );
        let plural = if names.len() == 1 { "" } else { "s" };
        let text = format!("grant the task's user {} on the {kind}{plural}", operations.join(", "));
        Remedy::run(text, command)
    }

    /// Returns the error for a topic or a group on which the task's user lacks these operations.
    pub(crate) fn lacks_rights(&self, operations: &[&str], kind: AclResource, name: &str) -> Fault {
        let object = format!("{} {kind} {name}", self.side.as_str());
        let message = self.describe_denial(operations, &format!("this {kind}"));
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
