//! Writes the `kafka-acls.sh` commands that remedies print.

use tidewire_shared::errors::remedy::shell_word;

/// What an ACL applies to. It is displayed as the name of its option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs, reason = "variants are named after Kafka's resource types")]
pub enum AclResource {
    Topic,
    Group,
    TransactionalId,
}

impl AclResource {
    /// Returns the options that name these resources.
    #[must_use]
    pub fn options(self, names: &[impl AsRef<str>]) -> String {
        let options = names.iter().map(|name| format!("--{self} {}", shell_word(name.as_ref())));
        options.collect::<Vec<_>>().join(" ")
    }
}

/// Returns the command that allows `operations` on the resources that `options` name. An unknown
/// principal is written as `User:NAME`.
#[must_use]
pub fn grant_command(
    brokers: &str,
    principal: Option<&str>,
    operations: &[&str],
    options: &str,
) -> String {
    format!(
        "kafka-acls.sh --bootstrap-server {brokers} --add --allow-principal {} --operation {} {options}",
        shell_word(principal.unwrap_or("User:NAME")),
        operations.join(" --operation ")
    )
}
