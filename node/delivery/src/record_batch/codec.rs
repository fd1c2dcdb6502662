//! Compresses and decompresses the body of a batch.

use std::borrow::Cow;
use std::io::{self, Read, Write as _};

use libdeflater::{CompressionLvl, Compressor};
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use tidewire_shared::documents::spec::Compression;

use super::BatchError;

/// The maximum size of a decompressed body. It leaves room for the largest record that a task may
/// write.
pub(super) const MAX_BODY_BYTES: usize = 272 << 20;

/// The start of each member of a gzip stream.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The start of the Java client's Snappy framing, which continues with two version numbers and the
/// blocks. librdkafka writes a single block without framing.
const SNAPPY_JAVA_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_JAVA_HEADER_BYTES: usize = 16;

/// A compression codec, with its number in a batch's attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::FromRepr)]
#[repr(u16)]
pub enum Codec {
    /// No compression.
    None = 0,
    /// gzip.
    Gzip = 1,
    /// Snappy.
    Snappy = 2,
    /// LZ4.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

/// The level of gzip. The other codecs are fast at their default levels, which they always use.
#[derive(Clone, Copy, Debug)]
pub(super) enum GzipEffort {
    Fast = 1,
    /// The level of Kafka's own clients.
    Standard = 6,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Gzip => Self::Gzip,
            Codec::Snappy => Self::Snappy,
            Codec::Lz4 => Self::Lz4,
            Codec::Zstd => Self::Zstd,
        }
    }
}

impl Codec {
    /// Converts a task's `compression` setting to a codec. Returns `None` for `keep`.
    #[must_use]
    pub fn named(compression: Compression) -> Option<Self> {
        match compression {
            Compression::None => Some(Self::None),
            Compression::Gzip => Some(Self::Gzip),
            Compression::Snappy => Some(Self::Snappy),
            Compression::Lz4 => Some(Self::Lz4),
            Compression::Zstd => Some(Self::Zstd),
            Compression::Keep => None,
        }
    }

    /// Appends the compressed `body` to `out`.
    pub(super) fn compress(
        self,
        body: &[u8],
        effort: GzipEffort,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        match self {
            Self::None => out.write_all(body),
            Self::Gzip => gzip(body, effort, out),
            Self::Snappy => out.write_all(&snap::raw::Encoder::new().compress_vec(body)?),
            Self::Lz4 => {
                // Use small blocks, because brokers and consumers allocate a whole block for each
                // batch that they read.
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, out);
                encoder.write_all(body)?;
                Ok(encoder.try_finish()?)
            }
            Self::Zstd => {
                out.write_all(&zstd::bulk::compress(body, zstd::DEFAULT_COMPRESSION_LEVEL)?)
            }
        }
    }

    pub(super) fn decompress(self, body: &[u8]) -> Result<Cow<'_, [u8]>, BatchError> {
        let mut out = Vec::new();
        match self {
            Self::None => return Ok(Cow::Borrowed(body)),
            // Like brokers and consumers, this ignores what follows the last member.
            Self::Gzip => {
                let mut rest = body;
                loop {
                    read_bounded(flate2::bufread::GzDecoder::new(&mut rest), &mut out)?;
                    if !rest.starts_with(GZIP_MAGIC) {
                        break;
                    }
                }
            }
            Self::Lz4 => read_bounded(FrameDecoder::new(body), &mut out)?,
            Self::Zstd => {
                read_bounded(zstd::Decoder::with_buffer(body).map_err(malformed)?, &mut out)?
            }
            Self::Snappy if body.starts_with(SNAPPY_JAVA_MAGIC) => {
                let mut blocks = body.get(SNAPPY_JAVA_HEADER_BYTES..).unwrap_or_default();
                while let Some((length, rest)) = blocks.split_first_chunk() {
                    let split = rest.split_at_checked(u32::from_be_bytes(*length) as usize);
                    let (block, rest) = split.ok_or(BatchError::Malformed)?;
                    read_snappy_block(block, &mut out)?;
                    blocks = rest;
                }
            }
            Self::Snappy => read_snappy_block(body, &mut out)?,
        }
        Ok(Cow::Owned(out))
    }
}

fn gzip(body: &[u8], effort: GzipEffort, out: &mut Vec<u8>) -> io::Result<()> {
    let mut compressor =
        Compressor::new(CompressionLvl::new(effort as i32).expect("a valid level"));
    let start = out.len();
    out.resize(start + compressor.gzip_compress_bound(body.len()), 0);

    let written = compressor.gzip_compress(body, &mut out[start..]).map_err(io::Error::other)?;
    out.truncate(start + written);
    Ok(())
}

/// Appends the decoder's output to `out`. Reads at most one byte beyond [`MAX_BODY_BYTES`], which
/// shows whether the body exceeds that limit.
fn read_bounded(decoder: impl Read, out: &mut Vec<u8>) -> Result<(), BatchError> {
    decoder.take((MAX_BODY_BYTES - out.len()) as u64 + 1).read_to_end(out).map_err(malformed)?;
    if out.len() > MAX_BODY_BYTES { Err(BatchError::TooLarge) } else { Ok(()) }
}

fn read_snappy_block(block: &[u8], out: &mut Vec<u8>) -> Result<(), BatchError> {
    /// The highest compression ratio of Snappy: an element of three bytes yields at most 64.
    const MAX_RATIO: usize = 22;
    let start = out.len();
    let size = snap::raw::decompress_len(block).map_err(malformed)?;
    if size > block.len() * MAX_RATIO {
        return Err(BatchError::Malformed);
    }
    if start + size > MAX_BODY_BYTES {
        return Err(BatchError::TooLarge);
    }
    out.resize(start + size, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map(drop).map_err(malformed)
}

fn malformed(_: impl std::error::Error) -> BatchError {
    BatchError::Malformed
}
