//! The protobuf messages of remote write 1.0 and 2.0 and of remote read, and their Snappy compression.
//!
//! Only the fields that are used are declared. A decoded message can be 50 times as large as its bytes, so the elements
//! of a list stay encoded until their turn, and [`measure`] counts them before a message is decoded.

use bytes::Bytes;
use nodedb_types::{Failure, Result, SqlState, budget};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, encode_key, skip_field};

use super::limits;

/// The label that holds the metric name.
pub const NAME_LABEL: &str = "__name__";
/// The bits of the NaN that marks the end of a series.
pub const STALE_BITS: u64 = 0x7ff0_0000_0000_0002;
/// The bits that Prometheus gives to a NaN that is a value.
pub const NAN_BITS: u64 = 0x7ff8_0000_0000_0001;

/// `prometheus.WriteRequest`, without its metadata.
#[derive(Message)]
pub struct WriteV1 {
    /// Each is a [`Series`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub series: Vec<Bytes>,
}

/// `io.prometheus.write.v2.Request`.
#[derive(Message)]
pub struct WriteV2 {
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub symbols: Vec<Bytes>,
    /// Each is a [`SeriesV2`].
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub series: Vec<Bytes>,
}

/// `prometheus.TimeSeries`. Field 3 has its exemplars, and field 4 its native histograms.
#[derive(Message)]
pub struct Series {
    #[prost(message, repeated, tag = "1")]
    pub labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
}

/// `io.prometheus.write.v2.TimeSeries`. Field 3 has its native histograms, and field 4 its exemplars.
#[derive(Message)]
pub struct SeriesV2 {
    /// Positions in the symbol table: a name, its value, the next name and so on.
    #[prost(uint32, repeated, tag = "1")]
    pub references: Vec<u32>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
}

/// A label. Its strings are bytes here, so that invalid UTF-8 refuses one series and not the request.
#[derive(Message)]
pub struct Label {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Message)]
pub struct Sample {
    /// The bits of a `double`, which has the same encoding. As a float, -0 would equal the default and be left out.
    #[prost(fixed64, tag = "1")]
    pub bits: u64,
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
}

/// `prometheus.ReadRequest`.
#[derive(Message)]
pub struct Read {
    /// Each is a [`Query`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub queries: Vec<Bytes>,
    /// The forms of reply that the client accepts. 0 is samples, which is also the default.
    #[prost(int32, repeated, tag = "2")]
    pub accepted: Vec<i32>,
}

/// `prometheus.Query`. Both times are inclusive.
#[derive(Message)]
pub struct Query {
    #[prost(int64, tag = "1")]
    pub start_ms: i64,
    #[prost(int64, tag = "2")]
    pub end_ms: i64,
    #[prost(message, repeated, tag = "3")]
    pub matchers: Vec<LabelMatcher>,
    #[prost(message, optional, tag = "4")]
    pub hints: Option<Hints>,
}

#[derive(Message)]
pub struct LabelMatcher {
    /// 0 is `=`, 1 is `!=`, 2 is `=~` and 3 is `!~`.
    #[prost(int32, tag = "1")]
    pub operator: i32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub value: String,
}

/// `prometheus.ReadHints`: the part of a query's range that one selector needs.
#[derive(Message)]
pub struct Hints {
    #[prost(int64, tag = "3")]
    pub start_ms: i64,
    #[prost(int64, tag = "4")]
    pub end_ms: i64,
}

/// Creates the error for a body that is not a valid message (22P03).
pub fn malformed(why: impl std::fmt::Display) -> Failure {
    let message = format!("invalid request body: {why}");
    Failure::new(SqlState::InvalidBinaryRepresentation, message)
}

/// Decompresses a body in Snappy's block format. Fails with 54000 if the result would exceed `bytes_max`.
pub fn decompress(body: &[u8], bytes_max: usize) -> Result<Bytes> {
    let length = snap::raw::decompress_len(body).map_err(malformed)?;
    limits::check(length, bytes_max, "bytes in the decompressed body")?;
    budget::reserve(length);
    let bytes = snap::raw::Decoder::new().decompress_vec(body);
    bytes.map(Bytes::from).map_err(malformed)
}

pub fn compress(message: &[u8]) -> Result<Vec<u8>> {
    budget::reserve(snap::raw::max_compress_len(message.len()));
    let compressed = snap::raw::Encoder::new().compress_vec(message);
    let mut compressed = compressed.map_err(|error| Failure::internal(error.to_string()))?;
    compressed.shrink_to_fit();
    Ok(compressed)
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(malformed)
}

/// How often a field occurs in a message, and the bytes of these occurrences.
#[derive(Clone, Copy, Default)]
pub struct Extent {
    pub count: usize,
    pub bytes: usize,
}

/// Measures the fields 1 to `N` of an encoded message, without allocating.
pub fn measure<const N: usize>(mut message: &[u8]) -> Result<[Extent; N]> {
    let mut extents = [Extent::default(); N];
    while !message.is_empty() {
        budget::tick();
        let before = message.len();
        let (tag, kind) = decode_key(&mut message).map_err(malformed)?;
        skip_field(kind, tag, &mut message, DecodeContext::default()).map_err(malformed)?;
        if let Some(extent) = extents.get_mut(tag as usize - 1) {
            extent.count += 1;
            extent.bytes += before - message.len();
        }
    }
    Ok(extents)
}

/// Appends an encoded message as an element of field 1. That is where `prometheus.ReadResponse` has its results, and
/// `prometheus.QueryResult` its series.
pub fn append_element(element: &[u8], out: &mut Vec<u8>) {
    encode_key(1, WireType::LengthDelimited, out);
    prost::encoding::encode_varint(element.len() as u64, out);
    out.extend_from_slice(element);
}
