//! The settings of a topic that Tidewire creates, or tells the user to create.

use std::collections::BTreeMap;
use std::ops::Deref;

use tidewire_shared::errors::remedy::shell_word;

/// The topic setting that chooses between retention and compaction.
pub const CLEANUP_POLICY: &str = "cleanup.policy";

/// The overrides of a new topic. They always include `cleanup.policy`, which is `delete` unless
/// another value is given. The brokers' default may be `compact`, which removes every record whose
/// key occurs again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopicConfigs(BTreeMap<String, String>);

impl NewTopicConfigs {
    /// Removes and returns the settings that `is_optional` selects by name and value. The cleanup
    /// policy stays.
    pub fn remove_optional(
        &mut self,
        is_optional: fn(&str, &str) -> bool,
    ) -> Vec<(String, String)> {
        self.0
            .extract_if(.., |name, value| name != CLEANUP_POLICY && is_optional(name, value))
            .collect()
    }

    /// Returns the options that give these settings to `kafka-topics.sh --create`.
    #[must_use]
    pub fn command_options(&self) -> String {
        let settings = self.0.iter().map(|(name, value)| shell_word(&format!("{name}={value}")));
        settings.map(|setting| format!("--config {setting}")).collect::<Vec<_>>().join(" ")
    }
}

impl Default for NewTopicConfigs {
    fn default() -> Self {
        BTreeMap::new().into()
    }
}

impl From<BTreeMap<String, String>> for NewTopicConfigs {
    fn from(mut configs: BTreeMap<String, String>) -> Self {
        configs.entry(CLEANUP_POLICY.to_owned()).or_insert_with(|| "delete".to_owned());
        Self(configs)
    }
}

impl Deref for NewTopicConfigs {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_is_delete_unless_given_and_is_never_left_out() {
        assert_eq!(NewTopicConfigs::default().command_options(), "--config cleanup.policy=delete");

        let given = [(CLEANUP_POLICY, "compact,delete"), ("segment.ms", "1")];
        let given = BTreeMap::from(given.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let mut configs = NewTopicConfigs::from(given);
        assert_eq!(configs.remove_optional(|_, _| true).len(), 1);
        assert_eq!(configs.command_options(), "--config 'cleanup.policy=compact,delete'");
    }
}
