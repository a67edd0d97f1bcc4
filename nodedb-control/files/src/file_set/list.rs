//! The list of a set's files, and the index of each file's row groups. `docs/format/file-sets.md` has the bytes.
//!
//! The index of the last file is part of the list, so a small set takes one request. The other indexes are objects of their
//! own, so the list of a large set stays small.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use nodedb_types::file_set::Field;
use nodedb_types::{Failure, Result, SqlState};

use super::statistics::Statistics;
use super::types::{Stored, unexpected};

pub(crate) const LIST_NAME: &str = "list";
/// The magic and the version.
const HEADER: &[u8; 8] = b"NDBSET\x01\x00";

#[derive(Clone, Default, Debug)]
pub(crate) struct List {
    /// The field id and the type of each column.
    pub columns: Vec<(u32, Stored)>,
    pub files: Vec<File>,
    /// The row groups of the last file.
    pub last_groups: Vec<Group>,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct File {
    pub bytes: u64,
    pub rows: u64,
    /// Where the footer begins, and the checksum of the file's rest.
    pub footer: (u64, u64),
    /// The checksum of the index. It is 0 for the last file.
    pub index_checksum: u64,
    /// The statistics and the compressed size of each column.
    pub columns: Vec<(Statistics, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub rows: u64,
    pub chunks: Vec<Chunk>,
}

/// The values of one column in a row group.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub range: Range<u64>,
    pub checksum: u64,
    /// The memory that the decoded values take.
    pub decoded_bytes: u64,
    pub statistics: Statistics,
}

pub(crate) fn file_name(number: usize) -> String {
    format!("{number:05}.parquet")
}

pub(super) fn index_name(number: usize) -> String {
    format!("{number:05}.index")
}

impl List {
    /// Returns the position of a field's column, or `None` if the set lacks it. Fails with XX000 if it has another type.
    pub fn position(&self, field: &Field) -> Result<Option<usize>> {
        let found = self.columns.iter().position(|(id, _)| *id == field.id);
        match found.map(|at| self.columns[at].1) {
            Some(own) if !own.is_readable_as(Stored::of(field.data_type)) => {
                let (name, own) = (&field.name, own.name());
                Err(unexpected(format!("column \"{name}\" is stored as {own}")))
            }
            _ => Ok(found),
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        put_all(&mut out, &self.columns, |out, (id, stored)| {
            out.put_u32_le(*id);
            put_bytes(out, stored.name().as_bytes());
        });
        put_all(&mut out, &self.files, |out, file| {
            let (start, checksum) = file.footer;
            put_numbers(
                out,
                [file.bytes, file.rows, start, checksum, file.index_checksum],
            );
            for (statistics, bytes) in &file.columns {
                out.put_u64_le(*bytes);
                put_statistics(out, statistics);
            }
        });
        put_all(&mut out, &self.last_groups, put_group);
        packed(&out)
    }

    /// Decodes a list that has passed its checksum.
    pub fn decode(object: &[u8]) -> Result<List> {
        unpacked(object, |from| {
            let columns = take_all(from, |from| {
                let id = from.try_get_u32_le().ok()?;
                Some((id, Stored::named(str::from_utf8(&take_bytes(from)?).ok()?)?))
            })?;
            let files = take_all(from, |from| {
                let [bytes, rows, start, checksum, index_checksum] = take_numbers(from)?;
                let own = columns.iter().map(|_| {
                    let [bytes] = take_numbers(from)?;
                    Some((take_statistics(from)?, bytes))
                });
                Some(File {
                    bytes,
                    rows,
                    footer: (start, checksum),
                    index_checksum,
                    columns: own.collect::<Option<_>>()?,
                })
            })?;
            let last_groups = take_all(from, |from| take_group(from, columns.len()))?;
            Some(List {
                columns,
                files,
                last_groups,
            })
        })
    }
}

pub(super) fn encode_index(groups: &[Group]) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    put_all(&mut out, groups, put_group);
    packed(&out)
}

/// Decodes an index that has passed its checksum.
pub(super) fn decode_index(object: &[u8], columns: usize) -> Result<Vec<Group>> {
    unpacked(object, |from| {
        take_all(from, |from| take_group(from, columns))
    })
}

fn packed(body: &[u8]) -> Result<Vec<u8>> {
    let body = zstd::bulk::compress(body, 3).map_err(unexpected)?;
    Ok([&HEADER[..], &body].concat())
}

fn unpacked<T>(object: &[u8], take: impl FnOnce(&mut Bytes) -> Option<T>) -> Result<T> {
    let body = object.strip_prefix(HEADER);
    let body = body.ok_or_else(|| Failure::unsupported("this version of a file set"))?;
    let body = zstd::decode_all(body).ok().map(Bytes::from);
    let taken = body.and_then(|mut body| take(&mut body).filter(|_| body.is_empty()));
    taken.ok_or_else(|| Failure::new(SqlState::DataCorrupted, "malformed list of a file set"))
}

fn put_all<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| put(out, item));
}

fn take_all<T>(from: &mut Bytes, take: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    let count = from.try_get_u32_le().ok()?;
    (0..count).map(|_| take(from)).collect()
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|n| out.put_u64_le(n));
}

fn take_numbers<const N: usize>(from: &mut Bytes) -> Option<[u64; N]> {
    (from.len() >= 8 * N).then(|| std::array::from_fn(|_| from.get_u64_le()))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u8(u8::try_from(bytes.len()).expect("names of types and bounds are short"));
    out.put_slice(bytes);
}

fn take_bytes(from: &mut Bytes) -> Option<Bytes> {
    let length = usize::from(from.try_get_u8().ok()?);
    (length <= from.len()).then(|| from.split_to(length))
}

fn put_statistics(out: &mut Vec<u8>, of: &Statistics) {
    put_numbers(out, [of.values, of.nulls, of.nans]);
    out.put_u8(of.bounds.is_some().into());
    if let Some((lower, upper)) = &of.bounds {
        put_bytes(out, lower);
        put_bytes(out, upper);
    }
}

fn take_statistics(from: &mut Bytes) -> Option<Statistics> {
    let [values, nulls, nans] = take_numbers(from)?;
    let bounds = match from.try_get_u8().ok()? {
        0 => None,
        _ => Some((take_bytes(from)?, take_bytes(from)?)),
    };
    Some(Statistics {
        values,
        nulls,
        nans,
        bounds,
    })
}

fn put_group(out: &mut Vec<u8>, group: &Group) {
    out.put_u64_le(group.rows);
    for chunk in &group.chunks {
        let Range { start, end } = chunk.range;
        put_numbers(out, [start, end, chunk.checksum, chunk.decoded_bytes]);
        put_statistics(out, &chunk.statistics);
    }
}

fn take_group(from: &mut Bytes, columns: usize) -> Option<Group> {
    let [rows] = take_numbers(from)?;
    let chunks = (0..columns).map(|_| {
        let [start, end, checksum, decoded_bytes] = take_numbers(from)?;
        Some(Chunk {
            range: start..end,
            checksum,
            decoded_bytes,
            statistics: take_statistics(from)?,
        })
    });
    let chunks = chunks.collect::<Option<_>>()?;
    Some(Group { rows, chunks })
}
