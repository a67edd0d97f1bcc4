//! The messages of PostgreSQL's logical replication, with an encoder and a decoder for each.
//!
//! | module | holds |
//! |---|---|
//! | [`connection`] | the connection string of a subscription |
//! | [`stream`] | what both sides send in `CopyData` after `START_REPLICATION` |
//! | [`lsn`] | how this server computes LSNs from commit timestamps |
//! | [`pgoutput`] | the messages of the plugin `pgoutput`, in version 1 of its protocol |
//!
//! These formats are PostgreSQL's, so integers are big-endian. A time is in microseconds since 2000-01-01 UTC, as the
//! values of `timestamptz` are on the wire. The decoders take untrusted input: they fail with 08P01, and never allocate by
//! a declared length.

pub mod connection;
pub mod lsn;
pub mod pgoutput;
mod reader;
pub mod stream;

use std::fmt;

pub use reader::{Reader, malformed};

/// The Unix time of 2000-01-01 UTC, from which the times in messages count.
pub const EPOCH_US: i64 = 946_684_800_000_000;

/// A position in a publisher's log, as a value of the type `pg_lsn`. Its text is `16/B374D848`. 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PgLsn(pub u64);

impl PgLsn {
    /// Parses two groups of one to eight hexadecimal digits around a slash.
    pub fn parse(text: &str) -> Option<PgLsn> {
        let half = |digits: &str| {
            let is_valid = digits.len() <= 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
            u64::from_str_radix(digits, 16).ok().filter(|_| is_valid)
        };
        let (high, low) = text.split_once('/')?;
        Some(PgLsn(half(high)? << 32 | half(low)?))
    }
}

impl fmt::Display for PgLsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_is_printed() {
        for lsn in [0, 1, 0x16_B374_D848, u64::MAX].map(PgLsn) {
            assert_eq!(PgLsn::parse(&lsn.to_string()), Some(lsn));
        }
        for text in ["", "1", "/1", "1/", "+1/1", "1/1/1", "100000000/0", "g/0"] {
            assert_eq!(PgLsn::parse(text), None, "{text}");
        }
    }
}
