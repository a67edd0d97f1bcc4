//! The content of the file `fork`: what the source's server must remember of a fork. `docs/format/store.md` has its fields.

use std::path::Path;

use nodedb_transaction::node::forks::Copied;
use nodedb_types::{CommitTs, Result};
use serde::{Deserialize, Serialize};

use crate::data_dir::fork::NAME;
use crate::data_dir::{replace_file, sum_line};

const VERSION_LINE: &str = "version = 1\n";

/// Times are in microseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Record {
    /// The database id of the source, as its manifest has it. The id of the owner means something only there.
    pub source: String,
    pub owner: u32,
    /// The role whose shares of the ports and of the disk it uses. A superuser's fork has none.
    pub payer: Option<u32>,
    /// The size of the data that was copied for it, and not shared.
    pub copied_bytes: u64,
    /// The port for SQL. The next one is for HTTP. The fork of an embedded node has none.
    pub port: Option<u16>,
    pub expires_us: Option<i64>,
    /// Whether the source asked local clients for passwords when it was copied.
    pub requires_passwords: bool,
    /// The last commit of the source that the fork has. It is 0 until there is a copy.
    pub commit: u64,
    pub as_of_us: i64,
    pub created_us: i64,
    pub is_cloned: bool,
    /// Whether it was made with `AS OF`, and has not been reset since.
    pub is_past: bool,
}

impl Record {
    fn encode(&self) -> String {
        let fields = toml::to_string(self).expect("a timestamp has at most 63 bits");
        let lines = format!("{VERSION_LINE}{fields}");
        format!("{lines}{}", sum_line(&lines))
    }

    fn decode(text: &str) -> Option<Record> {
        let (lines, sum) = text.split_at(text.rfind("crc32c")?);
        let fields = lines.strip_prefix(VERSION_LINE)?;
        toml::from_str(fields)
            .ok()
            .filter(|_| sum == sum_line(lines))
    }

    /// Reads the record in a fork's directory. Returns `None` if it is unreadable, damaged or of another version.
    pub fn read(dir: &Path) -> Option<Record> {
        Record::decode(&std::fs::read_to_string(dir.join(NAME)).ok()?)
    }

    /// Replaces the record in a fork's directory, atomically and durably.
    pub fn write(&self, dir: &Path) -> Result<()> {
        replace_file(dir, NAME, self.encode().as_bytes())
    }

    pub fn copied(&self) -> Option<Copied> {
        (self.commit > 0).then_some(Copied {
            commit: CommitTs(self.commit),
            as_of_us: self.as_of_us,
            created_us: self.created_us,
            is_cloned: self.is_cloned,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_reads_back_and_no_changed_bit_is_missed() {
        let full = Record {
            source: "00000000000000aa".to_owned(),
            owner: 16_384,
            port: Some(7000),
            expires_us: Some(1_800_000_000_000_000),
            commit: 1 << 57,
            ..Record::default()
        };
        for record in [full, Record::default()] {
            let text = record.encode();
            assert_eq!(Record::decode(&text), Some(record));
            for bit in 0..text.len() * 8 {
                let mut bytes = text.clone().into_bytes();
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Record::decode(&String::from_utf8_lossy(&bytes)), None);
            }
        }
    }
}
