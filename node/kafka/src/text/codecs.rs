//! Reads the compression codec of fetched batches from librdkafka's debug log lines.

use tidewire_shared::documents::spec::Compression;

/// Facility of the librdkafka log line that describes a fetched batch.
pub(crate) const FETCHED_LINE: &str = "CONSUME";

/// Parses the topic and codec from `…: Enqueue 5 message(s) (81 bytes, 5 ops) on TOPIC [0] fetch
/// queue (qlen 0, v2, last_offset 4, 0 ctrl msgs, 0 aborted msgsets, lz4)`. Returns `None` if the
/// fetch contained no records.
pub(crate) fn parse_fetch_line(line: &str) -> Option<(&str, Compression)> {
    let (_, rest) = line.split_once("Enqueue ")?;
    // Legacy message formats also log the contents of a compressed message, as "uncompressed". That
    // line must not match.
    let (count, rest) = rest.split_once(" message(s) ")?;
    let (_, rest) = rest.split_once(" on ")?;
    let (topic, rest) = rest.split_once(" [")?;
    let (rest, codec_name) = rest.strip_suffix(')')?.rsplit_once(", ")?;
    if codec_name != "uncompressed" {
        return Some((topic, codec(codec_name)?));
    }
    // Transaction markers are never compressed, and count as messages. A fetch of only markers
    // therefore says nothing about the codec.
    let count: u64 = count.parse().ok()?;
    let (_, rest) = rest.rsplit_once("last_offset ")?;
    let markers: u64 = rest.split(", ").nth(1)?.split(' ').next()?.parse().ok()?;
    (count > markers).then_some((topic, Compression::None))
}

/// Parses a Kafka or librdkafka codec name. Returns `None` for `producer`.
pub(crate) fn codec(codec_name: &str) -> Option<Compression> {
    match codec_name {
        "none" | "uncompressed" => Some(Compression::None),
        "gzip" => Some(Compression::Gzip),
        "snappy" => Some(Compression::Snappy),
        "lz4" => Some(Compression::Lz4),
        "zstd" => Some(Compression::Zstd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "[thrd:127.0.0.1:9092/0]: 127.0.0.1:9092/0: Enqueue ";

    #[test]
    fn parses_topic_and_codec() {
        let reported =
            |rest: &str| parse_fetch_line(&format!("{LINE}{rest}")).map(|(_, codec)| codec);
        let whole = "5 message(s) (81 bytes, 5 ops) on a.b-c_d [0] fetch queue (qlen 0, v2, \
                     last_offset 4, 0 ctrl msgs, 0 aborted msgsets, lz4)";
        let line = format!("{LINE}{whole}");
        assert_eq!(parse_fetch_line(&line), Some(("a.b-c_d", Compression::Lz4)));
        assert_eq!(reported(&whole.replace("lz4", "zstd")), Some(Compression::Zstd));
        assert_eq!(reported(&whole.replace("lz4", "uncompressed")), Some(Compression::None));
        // Transaction markers are never compressed, so they do not reveal the codec.
        let marker = "1 message(s) (0 bytes, 1 ops) on a [0] fetch queue (qlen 0, v2, last_offset 4, \
                      1 ctrl msgs, 0 aborted msgsets, uncompressed)";
        assert_eq!(reported(marker), None);
        let inner = whole.replace("message(s)", "compressed message(s)");
        assert_eq!(reported(&inner.replace("lz4", "uncompressed")), None);
    }

    #[test]
    fn ignores_other_log_lines() {
        for line in
            ["", "Topic a [0]: Increasing max fetch bytes to 131072", "Enqueue ", "Enqueue )"]
        {
            assert_eq!(parse_fetch_line(line), None, "{line}");
        }
    }
}
