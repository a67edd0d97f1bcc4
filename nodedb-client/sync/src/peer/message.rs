//! The request of a pull between peers, and its reply.
//!
//! 1. A request without a position and without digests gets the columns that both nodes have.
//! 2. A request with digests over these columns gets the rows of the buckets that differ, and a position.
//! 3. A request with a position waits for writes, and gets their rows and a new position.
//!
//! A reply without a position has no rows, and sends the puller back to step 2.
//!
//! A reply is lines of JSON: a [`Reply`], and then one [`Row`] or [`Erased`] in each line, in the order of the tables.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::{BUCKETS_MAX, FormerName, Row};
use crate::{Error, PULL_TABLES_MAX, PULL_WAIT_MS_MAX};

/// A puller chooses the number of buckets so that each has at most about this many rows.
const BUCKET_ROWS: usize = 4;
const DIGEST_DIGITS: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    #[serde(rename = "type")]
    pub data_type: String,
    #[serde(default, rename = "counter")]
    pub is_counter: bool,
}

/// One table of a pull, as the puller has defined it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub schema: String,
    pub name: String,
    pub key: Vec<Column>,
    /// The columns outside of the key.
    pub columns: Vec<Column>,
    /// The commit timestamp at which the table began to be shared. It is 0 from a release that knows no [`Erased`].
    #[serde(default)]
    pub since: u64,
    /// The names that its columns have given up since then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<FormerName>,
    /// The indexes of the `columns` that the digests cover.
    #[serde(default)]
    pub compared: Vec<usize>,
    #[serde(default)]
    pub digests: Option<Digests>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The database of a pull by key. A pull over HTTP has it in a header.
    #[serde(default)]
    pub database: Option<String>,
    #[serde(default)]
    pub position: Option<String>,
    /// How long a request with a position may wait for writes.
    #[serde(default)]
    pub wait_ms: u32,
    pub tables: Vec<Wanted>,
}

impl Request {
    /// Fails with 22023 if the request exceeds a limit.
    pub fn check(&self) -> Result<(), Error> {
        let digests = self.tables.iter().filter_map(|own| own.digests.as_ref());
        let limits = [
            (self.tables.len(), PULL_TABLES_MAX, "tables"),
            (digests.map(Digests::buckets).sum(), BUCKETS_MAX, "digests"),
            (
                self.wait_ms as usize,
                PULL_WAIT_MS_MAX as usize,
                "milliseconds of waiting",
            ),
        ];
        match limits.into_iter().find(|(count, max, _)| count > max) {
            Some((_, max, what)) => Err(Error::invalid(format!(
                "a pull can have at most {max} {what}"
            ))),
            None => Ok(()),
        }
    }
}

/// What a reply says about one table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Offered {
    /// The indexes of the wanted columns that the answering node has too, in ascending order.
    pub compared: Vec<usize>,
    /// Why the table is left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// A wanted column that is left out because it has another type there, is a counter on one node only, or is another column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differing: Option<usize>,
    /// The number of its lines.
    pub rows: usize,
}

/// The first line of a reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reply {
    pub position: Option<String>,
    pub tables: Vec<Offered>,
}

/// A tombstone that has only a hash of its key. It is sent only when digests differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Erased {
    /// The key's bucket among [`BUCKETS_MAX`], and a cryptographic hash of the key.
    #[serde(rename = "e")]
    pub id: (u32, u128),
    /// Its key is empty.
    #[serde(rename = "r")]
    pub row: Row,
}

impl Erased {
    /// Whether a line of a reply has such a tombstone.
    pub fn is_line(line: &[u8]) -> bool {
        line.starts_with(br#"{"e":"#)
    }

    /// Returns the tombstone with its key.
    pub fn with_key(&self, key: Vec<String>) -> Row {
        Row {
            key,
            ..self.row.clone()
        }
    }
}

/// For each bucket of a table, the sum of the hashes of its rows and tombstones. The low bits of a key's hash select its
/// bucket. In a message it is one string with 16 hexadecimal digits for each bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digests(Vec<u64>);

impl Digests {
    /// Creates the digests of no rows, with the largest power of two up to `buckets_max` as the number of buckets.
    pub fn new(buckets_max: usize) -> Digests {
        Digests(vec![0; 1 << buckets_max.max(1).ilog2()])
    }

    pub fn buckets(&self) -> usize {
        self.0.len()
    }

    /// Returns the digest of the bucket of a key.
    pub fn of(&self, key_hash: u64) -> u64 {
        self.0[key_hash as usize % self.0.len()]
    }

    pub fn add(&mut self, key_hash: u64, row_hash: u64) {
        let at = key_hash as usize % self.0.len();
        self.0[at] = self.0[at].wrapping_add(row_hash);
    }

    /// Joins buckets until their number suits a table of `rows` rows.
    pub fn shrink(&mut self, rows: usize) {
        let buckets = rows.div_ceil(BUCKET_ROWS).next_power_of_two();
        let rest = self.0.split_off(buckets.min(self.0.len()));
        for (at, digest) in (0..).zip(rest) {
            self.add(at, digest);
        }
    }
}

impl From<Digests> for String {
    fn from(digests: Digests) -> String {
        let mut text = String::with_capacity(DIGEST_DIGITS * digests.0.len());
        for digest in digests.0 {
            // Writing to a string cannot fail.
            let _ = write!(text, "{digest:016x}");
        }
        text
    }
}

impl TryFrom<String> for Digests {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Digests, &'static str> {
        let (digests, rest) = text.as_bytes().as_chunks::<DIGEST_DIGITS>();
        let parse = |digits: &[u8; DIGEST_DIGITS]| {
            u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };
        let all: Option<Vec<u64>> = digests.iter().map(parse).collect();
        all.filter(|all| rest.is_empty() && all.len().is_power_of_two())
            .map(Digests)
            .ok_or("malformed digests")
    }
}
