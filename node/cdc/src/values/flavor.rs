//! Detects whether a source is PostgreSQL or PolarDB.
//!
//! PolarDB appends its name to the PostgreSQL version in `version()` and reports Oracle
//! compatibility in `polar_compatibility_mode`. Its first Oracle-compatible edition reports that in
//! `version()` instead. The tests list real version strings.
//!
//! The flavor does not affect decoding. PolarDB uses the standard `pgoutput`, and its own types are
//! delivered as text, like any other unmapped type.

use tidewire_shared::documents::spec::Flavor;

/// Version information reported by a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlavorFacts {
    /// `version()`.
    pub version: String,
    /// `server_version`.
    pub server_version: String,
    /// `polar_compatibility_mode`, if the setting exists.
    pub compatibility_mode: Option<String>,
}

/// The detected server product.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DetectedFlavor {
    /// PostgreSQL, or a server that identifies itself as PostgreSQL.
    PostgreSql,
    /// PolarDB for PostgreSQL.
    PolarDb {
        /// The PolarDB version, if reported.
        release: Option<String>,
        /// Whether Oracle compatibility is enabled.
        oracle: bool,
    },
}

/// Detects the server flavor. An explicitly configured flavor takes precedence, because a proxy may
/// respond on the server's behalf.
#[must_use]
pub fn detect_flavor(declared: Flavor, facts: &FlavorFacts) -> DetectedFlavor {
    let lower = facts.version.to_ascii_lowercase();
    let polar = lower.contains("polardb") || facts.compatibility_mode.is_some();
    match declared {
        Flavor::Postgresql => DetectedFlavor::PostgreSql,
        Flavor::Auto if !polar => DetectedFlavor::PostgreSql,
        Flavor::Auto | Flavor::Polardb => DetectedFlavor::PolarDb {
            release: release(&lower),
            oracle: lower.contains("compatible with oracle")
                || facts.compatibility_mode.as_deref() == Some("ora"),
        },
    }
}

/// Extracts the PolarDB version from text such as `PostgreSQL 14.20 (PolarDB 14.20.41.0 build
/// 1f03f15d)`.
fn release(version: &str) -> Option<String> {
    let (_, rest) = version.split_once("(polardb ")?;
    let release: String = rest.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
    release.starts_with(|c: char| c.is_ascii_digit()).then_some(release)
}

impl DetectedFlavor {
    /// Formats the PostgreSQL version and the flavor for display.
    #[must_use]
    pub fn describe(&self, facts: &FlavorFacts) -> String {
        let base = &facts.server_version;
        match self {
            Self::PostgreSql => base.clone(),
            Self::PolarDb { release, oracle } => {
                let release =
                    release.as_ref().map(|release| format!(" {release}")).unwrap_or_default();
                let oracle = if *oracle { ", Oracle syntax" } else { "" };
                format!("{base} (PolarDB{release}{oracle})")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `version()` and `polar_compatibility_mode` from real servers, with the expected description.
    const SAMPLES: [(&str, Option<&str>, &str); 9] = [
        ("PostgreSQL 11.9 (POLARDB 11.9)", None, "11.9 (PolarDB 11.9)"),
        ("PostgreSQL 14.20 (PolarDB 14.20.41.0)", Some("pg"), "14.20 (PolarDB 14.20.41.0)"),
        (
            "PostgreSQL 14.20 (PolarDB 14.20.41.0)",
            Some("ora"),
            "14.20 (PolarDB 14.20.41.0, Oracle syntax)",
        ),
        (
            "PostgreSQL 16.14 (PolarDB 16.14.20.0 build 1f03f15d) on x86_64-linux-gnu",
            Some("pg"),
            "16.14 (PolarDB 16.14.20.0)",
        ),
        (
            "PostgreSQL 17.10 (PolarDB 17.10.1.0 build accf02e2) on x86_64-linux-gnu",
            None,
            "17.10 (PolarDB 17.10.1.0)",
        ),
        ("POLARDB Database Compatible with Oracle 11.2.9", None, "11.2.9 (PolarDB, Oracle syntax)"),
        (
            "PostgreSQL 17.6 on x86_64-pc-linux-gnu, compiled by gcc (Debian 12.2.0-14) 12.2.0, 64-bit",
            None,
            "17.6",
        ),
        ("PostgreSQL 15.18 (Debian 15.18-0+deb12u1) on x86_64-pc-linux-gnu, 64-bit", None, "15.18"),
        ("PostgreSQL 18.4 - Percona Server for PostgreSQL 18.4.1 on x86_64-pc-linux", None, "18.4"),
    ];

    fn facts(version: &str, mode: Option<&str>) -> FlavorFacts {
        let digits = |c: char| c.is_ascii_digit() || c == '.';
        let from = version.chars().skip_while(|c| !c.is_ascii_digit());
        FlavorFacts {
            version: version.to_owned(),
            server_version: from.take_while(|c| digits(*c)).collect(),
            compatibility_mode: mode.map(str::to_owned),
        }
    }

    #[test]
    fn detects_flavor_from_version() {
        for (version, mode, described) in SAMPLES {
            let facts = facts(version, mode);
            let detected = detect_flavor(Flavor::Auto, &facts);
            assert_eq!(detected.describe(&facts), described, "{version}");
        }
    }

    #[test]
    fn configured_flavor_overrides_detection() {
        let plain = facts("PostgreSQL 14.20 on x86_64", None);
        let polar = facts("PostgreSQL 14.20 (PolarDB 14.20.41.0)", Some("ora"));
        assert_eq!(detect_flavor(Flavor::Postgresql, &polar).describe(&polar), "14.20");
        assert_eq!(detect_flavor(Flavor::Polardb, &plain).describe(&plain), "14.20 (PolarDB)");
    }
}
