//! Finds what a replica's copy lacks, without a log.
//!
//! The hash of a key selects its *bucket*, and a bucket's *digest* is the sum of the hashes of its rows. The server
//! compares the digests of a replica with those of the rows that its role can read now, and sends the buckets that differ.
//! After that it remembers the keys and hashes that it has sent ([`Sent`]), and sends single rows.
//!
//! So a reply holds only rows of a present query, and keys that the replica already has (S1).

use std::collections::BTreeMap;

use crate::{BUCKETS_MAX, Difference, NUMBER_MAX, Object, Row, key_text, to_json};

/// A replica chooses the number of buckets so that each has about this many rows.
const BUCKET_ROWS: usize = 4;

/// FNV-1a with the finalizer of SplitMix64. Replicas and servers of all versions must agree on it.
fn hash(seed: u64, text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = text.bytes().fold(0xcbf2_9ce4_8422_2325 ^ seed, step);
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (hash ^ hash >> 31) & NUMBER_MAX
}

/// Hashes a row's primary key to a bucket number below `buckets`. Sync compares a replica's rows with the server's
/// bucket by bucket. `key` comes from [`key_text`]. A `buckets` of 0 is treated as 1.
pub fn bucket(key: &str, buckets: usize) -> usize {
    (hash(0, key) % buckets.max(1) as u64) as usize
}

/// Returns the number of hash buckets for a table of `rows` rows: one per 4 rows, up to `BUCKETS_MAX`. Sync compares
/// tables bucket by bucket.
pub fn buckets_for(rows: usize) -> usize {
    rows.div_ceil(BUCKET_ROWS).min(BUCKETS_MAX)
}

/// Groups rows into `buckets` buckets by key, and returns each bucket's digest: the sum of its row hashes. Sync
/// compares digests to find where a replica differs from the server. `rows` yields each row's key text and hash.
pub fn digests<'a>(rows: impl Iterator<Item = (&'a String, u64)>, buckets: usize) -> Vec<u64> {
    let mut sums = vec![0_u64; buckets];
    for (key, hash) in rows {
        if let Some(sum) = sums.get_mut(bucket(key, buckets)) {
            *sum = sum.wrapping_add(hash) & NUMBER_MAX;
        }
    }
    sums
}

impl Row {
    /// Creates a row to send to a sync replica. Also hashes `values` and `version`, so that an outdated copy of the row can
    /// be detected. `values` must include the key columns.
    pub fn new(key: Object, values: Object, version: u64) -> Row {
        let hash = hash(hash(version, ""), &to_json(&values));
        Row {
            key,
            values,
            version,
            hash,
        }
    }
}

/// The server's record of the rows that it has sent to one replica for a subscription. It maps each row's key to the row's
/// hash.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Sent {
    hashes: BTreeMap<String, u64>,
    bytes: usize,
}

impl Sent {
    /// Finds the rows that a sync replica lacks. Rows are grouped into buckets by key, and a bucket is resent if its digest
    /// (sum of row hashes) differs from the replica's in `theirs`. `rows` holds all subscribed rows on the server. Returns
    /// a record of the rows that the replica will then have, and the changes to send.
    pub fn reconcile(theirs: &[u64], rows: Vec<Row>) -> (Sent, Difference) {
        let (mut sent, buckets) = (Sent::default(), theirs.len().max(1));
        let rows = Vec::from_iter(rows.into_iter().map(|row| {
            let key = key_text(&row.key);
            let at = bucket(&key, buckets);
            sent.put(key, row.hash);
            (at, row)
        }));
        let ours = digests(sent.hashes.iter().map(|(key, hash)| (key, *hash)), buckets);
        let differs = |at: &usize| ours[*at] != theirs.get(*at).copied().unwrap_or(0);
        let difference = Difference {
            cleared: (0..buckets).filter(differs).collect(),
            rows: rows
                .into_iter()
                .filter(|(at, _)| differs(at))
                .map(|(_, row)| row)
                .collect(),
            ..Difference::default()
        };
        (sent, difference)
    }

    /// Compares the server's current `rows` with those already sent to the sync replica. Returns the difference, and
    /// records it as sent.
    ///
    /// A sent row counts as removed if its primary key is in `keys` but not in `rows`. If `keys` is `None`, all sent rows
    /// are checked for removal.
    pub fn update(&mut self, keys: Option<&[Object]>, rows: Vec<Row>) -> Difference {
        let mut present =
            BTreeMap::from_iter(rows.into_iter().map(|row| (key_text(&row.key), row)));
        let is_absent = |key: &String| !present.contains_key(key);
        let absent: Vec<String> = match keys {
            Some(keys) => keys.iter().map(key_text).filter(is_absent).collect(),
            None => self
                .hashes
                .keys()
                .filter(|key| is_absent(key))
                .cloned()
                .collect(),
        };
        let mut difference = Difference::default();
        for key in absent {
            if self.hashes.remove(&key).is_some() {
                self.bytes -= entry_bytes(&key);
                difference
                    .removed
                    .extend(serde_json::from_str::<Object>(&key));
            }
        }
        present.retain(|key, row| self.hashes.get(key) != Some(&row.hash));
        for (key, row) in present {
            self.put(key, row.hash);
            difference.rows.push(row);
        }
        difference
    }

    fn put(&mut self, key: String, hash: u64) {
        let bytes = entry_bytes(&key);
        if self.hashes.insert(key, hash).is_none() {
            self.bytes += bytes;
        }
    }

    /// Returns the estimated memory that the keys and hashes of the sent rows take, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

fn entry_bytes(key: &str) -> usize {
    key.len() + 2 * size_of::<(String, u64)>()
}
