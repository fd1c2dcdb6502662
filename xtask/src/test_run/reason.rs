//! Reads the reason in a test's `#[ignore]`, which says in which runs the test takes part.

use anyhow::{Context, Result, bail};

use super::level::Level;
use crate::prerequisites::{NEEDS, Need};

/// The default is that of a test without `#[ignore]`.
#[derive(Debug, Default)]
pub(super) struct Reason {
    /// The lowest level that the test can have.
    pub(super) level: Level,
    pub(super) needs: Vec<&'static Need>,
}

impl Reason {
    /// Parses parts that are separated by semicolons, as in `long; needs a browser`.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut reason = Self::default();
        for part in text.split(';').map(str::trim) {
            let level = if let Some(name) = part.strip_prefix("needs ") {
                let need = NEEDS.iter().find(|need| need.name == name);
                let need = need.with_context(|| {
                    format!("add `{name}` to NEEDS in xtask/src/prerequisites.rs")
                })?;
                reason.needs.push(need);
                if need.is_default { Level::MainPath } else { Level::Nightly }
            } else if part == "long" {
                Level::Nightly
            } else {
                bail!("the reason of #[ignore] must be `needs …` or `long`");
            };
            reason.level = reason.level.max(level);
        }
        Ok(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_restrictive_part_decides_the_level() {
        for (text, level) in [
            ("needs a browser", Some(Level::MainPath)),
            ("needs root; needs a browser", Some(Level::Nightly)),
            ("long", Some(Level::Nightly)),
            ("needs luck", None),
            ("", None),
        ] {
            assert_eq!(Reason::parse(text).ok().map(|it| it.level), level, "{text}");
        }
    }
}
