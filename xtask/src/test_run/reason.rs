//! Reads the reason in a test's `#[ignore]`, which says in which runs the test takes part.

use anyhow::{Context, Result, bail};

use crate::prerequisites::{NEEDS, Need};

/// How much a run includes. Each scope contains the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    #[default]
    Default,
    /// With `--changed`, or with names.
    Variants,
    /// With `--all`.
    All,
}

/// The default is that of a test without `#[ignore]`.
#[derive(Debug, Default)]
pub(super) struct Reason {
    /// The smallest scope that includes the test.
    pub(super) scope: Scope,
    pub(super) variant_of: Option<String>,
    pub(super) needs: Vec<&'static Need>,
}

impl Reason {
    /// Parses parts that are separated by semicolons, as in `variant of rows_arrive; needs a browser`.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut reason = Self::default();
        for part in text.split(';').map(str::trim) {
            let scope = if let Some(test) = part.strip_prefix("variant of ") {
                reason.variant_of = Some(test.to_owned());
                Scope::Variants
            } else if let Some(name) = part.strip_prefix("needs ") {
                let need = NEEDS.iter().find(|need| need.name == name);
                let need = need.with_context(|| {
                    format!("add `{name}` to NEEDS in xtask/src/prerequisites.rs")
                })?;
                reason.needs.push(need);
                if need.is_default { Scope::Default } else { Scope::All }
            } else if part == "long" {
                Scope::All
            } else {
                bail!("the reason of #[ignore] must be `variant of TEST`, `needs …` or `long`");
            };
            reason.scope = reason.scope.max(scope);
        }
        Ok(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_restrictive_part_decides_the_scope() {
        for (text, scope) in [
            ("needs a browser", Some(Scope::Default)),
            ("variant of a; needs a browser", Some(Scope::Variants)),
            ("needs root; variant of a", Some(Scope::All)),
            ("long", Some(Scope::All)),
            ("needs luck", None),
            ("", None),
        ] {
            assert_eq!(Reason::parse(text).ok().map(|it| it.scope), scope, "{text}");
        }
    }
}
