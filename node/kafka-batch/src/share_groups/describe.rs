//! DescribeShareGroupOffsets up to version 1. The protocol crate has only version 0, whose response
//! lacks the lag, and a start offset alone can be far behind what a group has acknowledged.

use anyhow::Result;
use kafka_protocol::messages::DescribeShareGroupOffsetsRequest;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use tidewire_copy::PartitionKey;

const UUID_BYTES: usize = 16;

/// A request for one group. It is the same in both versions.
pub(crate) struct DescribeRequest(pub(super) DescribeShareGroupOffsetsRequest);

/// The response for one group.
#[derive(Default)]
pub(crate) struct DescribeResponse {
    pub(crate) throttle_time_ms: i32,
    /// The group's error code, or `None` if the response has no group.
    pub(super) error_code: Option<i16>,
    /// The group's partitions, each with its error code.
    pub(super) partitions: Vec<(SharePartition, i16)>,
}

/// The progress of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePartition {
    /// The partition.
    pub at: PartitionKey,
    /// The offset below which every record is acknowledged.
    pub start_offset: i64,
    /// The number of later offsets that are not acknowledged, if the broker knows it.
    pub lag: Option<i64>,
}

impl Encodable for DescribeRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _version: i16) -> Result<()> {
        self.0.encode(buf, 0)
    }

    fn compute_size(&self, _version: i16) -> Result<usize> {
        self.0.compute_size(0)
    }
}

impl HeaderVersion for DescribeRequest {
    fn header_version(_version: i16) -> i16 {
        2
    }
}

impl HeaderVersion for DescribeResponse {
    fn header_version(_version: i16) -> i16 {
        1
    }
}

impl Decodable for DescribeResponse {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let mut response = Self { throttle_time_ms: buf.try_get_i32()?, ..Self::default() };
        // The nested arrays are the groups, their topics and the topics' partitions.
        for _ in 0..read_length(buf)? {
            let _group = read_string(buf)?;
            for _ in 0..read_length(buf)? {
                let topic = read_string(buf)?;
                buf.try_get_bytes(UUID_BYTES)?;
                for _ in 0..read_length(buf)? {
                    let at = (topic.clone(), buf.try_get_u32()?);
                    let start_offset = buf.try_get_i64()?;
                    let _leader_epoch = buf.try_get_i32()?;
                    let lag = (version >= 1).then(|| buf.try_get_i64()).transpose()?;
                    let partition =
                        SharePartition { at, start_offset, lag: lag.filter(|lag| *lag >= 0) };
                    response.partitions.push((partition, read_error_code(buf)?));
                }
                skip_tags(buf)?;
            }
            response.error_code = Some(read_error_code(buf)?);
        }
        Ok(response)
    }
}

/// Reads the end of a group or partition, and returns its error code.
fn read_error_code(buf: &mut impl ByteBuf) -> Result<i16> {
    let error_code = buf.try_get_i16()?;
    let _message = read_string(buf)?;
    skip_tags(buf)?;
    Ok(error_code)
}

fn read_string(buf: &mut impl ByteBuf) -> Result<String> {
    let length = read_length(buf)?;
    Ok(String::from_utf8(buf.try_get_bytes(length)?.into())?)
}

/// Reads the length of a compact string or array, which is stored plus one. Null counts as 0.
fn read_length(buf: &mut impl ByteBuf) -> Result<usize> {
    Ok(read_varint(buf)?.saturating_sub(1))
}

fn skip_tags(buf: &mut impl ByteBuf) -> Result<()> {
    for _ in 0..read_varint(buf)? {
        let _tag = read_varint(buf)?;
        let size = read_varint(buf)?;
        buf.try_get_bytes(size)?;
    }
    Ok(())
}

fn read_varint(buf: &mut impl ByteBuf) -> Result<usize> {
    let mut rest = buf.chunk();
    let value =
        crate::connection::varint(&mut rest).ok_or_else(|| anyhow::anyhow!("invalid length"))?;
    let size = buf.chunk().len() - rest.len();
    buf.advance(size);
    Ok(value)
}
