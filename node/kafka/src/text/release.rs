//! Infers the Kafka release from the API versions that the brokers support. Brokers do not report
//! their release, and librdkafka exposes API versions only in debug log lines (verified with
//! librdkafka 2.12).

use tidewire_delivery::facts::KafkaRelease;

/// Facility of the librdkafka log lines that list a broker's API versions.
pub(crate) const VERSIONS_LINE: &str = "APIVERSION";

/// The highest versions of selected APIs that all brokers support.
#[derive(Debug, Default)]
pub(crate) struct ApiVersions {
    metadata: Option<u16>,
    init_producer_id: Option<u16>,
}

impl ApiVersions {
    /// Records the version from a [`VERSIONS_LINE`] log line. Ignores other lines.
    pub(crate) fn record_line(&mut self, line: &str) {
        let Some((request, newest)) = parse_version_line(line) else { return };
        let supported = match request {
            "Metadata" => &mut self.metadata,
            "InitProducerId" => &mut self.init_producer_id,
            _ => return,
        };
        // Keep the version of the oldest broker.
        *supported = Some(supported.map_or(newest, |supported| supported.min(newest)));
    }

    /// Returns the lowest release among the brokers, or `None` before any has responded.
    pub(crate) fn release(&self) -> Option<KafkaRelease> {
        // A range starts at the first Metadata version that its release has introduced. Kafka 2.5
        // added no Metadata version, but added version 3 of InitProducerId.
        Some(match self.metadata? {
            ..3 => KafkaRelease::V0_10,
            3..5 => KafkaRelease::V0_11,
            5..8 => KafkaRelease::V1_0,
            8..10 if self.init_producer_id.is_some_and(|newest| newest >= 3) => KafkaRelease::V2_5,
            8..10 => KafkaRelease::V2_3,
            10.. => KafkaRelease::V2_8,
        })
    }
}

/// Parses the API name and highest version from `…:   ApiKey InitProducerId (22) Versions 0..5`.
fn parse_version_line(line: &str) -> Option<(&str, u16)> {
    let (_, rest) = line.split_once("ApiKey ")?;
    let (request, rest) = rest.split_once(" (")?;
    let (_, newest) = rest.split_once("..")?;
    Some((request, newest.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(metadata: u16, init_producer_id: Option<u16>) -> Option<KafkaRelease> {
        let mut supported = ApiVersions::default();
        let at = "[thrd:127.0.0.1:9092/bootstrap]: 127.0.0.1:9092/bootstrap:   ApiKey";
        supported.record_line(&format!("{at} Metadata (3) Versions 0..{metadata}"));
        if let Some(newest) = init_producer_id {
            supported.record_line(&format!("{at} InitProducerId (22) Versions 0..{newest}"));
        }
        supported.release()
    }

    #[test]
    fn infers_release_from_api_versions() {
        use KafkaRelease::{V0_10, V0_11, V1_0, V2_3, V2_5, V2_8};
        let cases = [
            (2, None, V0_10),
            (4, Some(0), V0_11),
            (6, Some(0), V1_0),
            (8, Some(1), V2_3),
            (9, Some(2), V2_3),
            (9, Some(3), V2_5),
            (13, Some(5), V2_8),
        ];
        for (metadata, init, expected) in cases {
            assert_eq!(release(metadata, init), Some(expected), "{metadata}, {init:?}");
        }
    }

    #[test]
    fn uses_oldest_broker_and_ignores_other_lines() {
        let mut supported = ApiVersions::default();
        for line in ["", "Broker API support:", "ApiKey ", "ApiKey Fetch (1) Versions 0..17"] {
            supported.record_line(line);
        }
        assert_eq!(supported.release(), None);
        supported.record_line("ApiKey Metadata (3) Versions 0..13");
        supported.record_line("ApiKey Metadata (3) Versions 0..5");
        assert_eq!(supported.release(), Some(KafkaRelease::V1_0));
    }
}
