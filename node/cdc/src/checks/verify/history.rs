//! What the running task tells a comparison about a table's records.

use crate::tables::changelog::WithheldKeys;

/// The facts that the records themselves do not show.
#[derive(Clone, Debug, Default)]
pub struct TableHistory {
    /// Set if the table has a changelog.
    pub changelog: Option<ChangelogScope>,
    /// Whether the table [has a predecessor](crate::stream::catalog::has_predecessor) in its topic.
    pub has_predecessor: bool,
    /// Whether the table's rule was edited. A record then counts as different if it has a column
    /// that the rule no longer delivers.
    pub has_new_rule: bool,
}

/// What a comparison must know about a table that has a changelog.
#[derive(Clone, Debug, Default)]
pub struct ChangelogScope {
    /// Whether its topic lacks the changes that were made during the comparison.
    pub is_withheld: bool,
    /// The keys that count as different in any case, in UTF-8.
    pub listed: WithheldKeys,
}
