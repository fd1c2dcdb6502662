//! The levels into which tests are divided.

/// How often a test runs. A run selects a range of levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    /// With plain `cargo x test`.
    #[default]
    MainPath,
    /// In CI, with `--other-guarantees`.
    Guarantee,
    /// By name, or with `--changed`.
    FurtherCase,
    /// Only with `--all`, because it is long or needs a rare tool.
    Nightly,
}
