//! The names of a backup's files. A name says which base or which backup has written the file, so unneeded files are found
//! without reading the sublists.

use std::fmt;

use nodedb_types::{CoreId, ShardId};

use crate::wal::{ChainId, Position};

/// The name of one file in a backup. `sequence` is that of the main list which first named the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name {
    /// The copy of the data directory's `manifest` file, which holds fixed parameters such as the number of shards.
    Manifest,
    /// A piece of a shard's file, as of the checkpoint of a base.
    Shard {
        base: u32,
        shard: ShardId,
        piece: u32,
    },
    /// WAL that a base needs from before it was taken.
    BaseLog { base: u32, piece: u32 },
    /// The sublist of a base.
    BaseList { base: u32 },
    /// WAL that was written between two backups.
    Log { sequence: u64, piece: u32 },
    /// A sublist of log files, the last of which has this sequence number.
    LogList { sequence: u64 },
    /// The list of the cold tables and their file sets. A new one replaces it when they change.
    ColdTables { sequence: u64 },
    /// Uncompressed frames of one WAL segment, as version 1 wrote them.
    PlainLog {
        run: u32,
        chain: ChainId,
        from: Position,
    },
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name::Manifest => f.write_str("data-manifest"),
            Name::Shard { base, shard, piece } => match piece {
                0 => write!(f, "base-{base:06}-shard-{:03}.data", shard.0),
                _ => write!(f, "base-{base:06}-shard-{:03}-{piece:06}.data", shard.0),
            },
            Name::BaseLog { base, piece } => write!(f, "base-{base:06}-log-{piece:06}.data"),
            Name::BaseList { base } => write!(f, "base-{base:06}.list"),
            Name::Log { sequence, piece } => write!(f, "log-{sequence:010}-{piece:06}.data"),
            Name::LogList { sequence } => write!(f, "log-{sequence:010}.list"),
            Name::ColdTables { sequence } => write!(f, "cold-{sequence:010}.list"),
            Name::PlainLog { run, chain, from } => write!(
                f,
                "run-{run:06}-wal-{:08}-{:05}-{:08}-{:08}.log",
                chain.epoch,
                chain.core.0,
                from.segment(),
                from.offset()
            ),
        }
    }
}

impl Name {
    /// The whole name of the file, with the random number of its upload if it has one.
    pub fn with_token(self, token: Option<u64>) -> String {
        match token {
            Some(token) => format!("{self}.{token:016x}"),
            None => self.to_string(),
        }
    }

    /// Parses the whole name of a file. Returns `None` if no backup writes such a name.
    pub fn parse(text: &str) -> Option<(Name, Option<u64>)> {
        let words: Vec<&str> = text.split('.').next()?.split('-').collect();
        let name = match words[..] {
            ["data", "manifest"] => Name::Manifest,
            ["base", base, "shard", shard, ..] => Name::Shard {
                base: base.parse().ok()?,
                shard: ShardId(shard.parse().ok()?),
                piece: words.get(4).unwrap_or(&"0").parse().ok()?,
            },
            ["base", base, "log", piece] => Name::BaseLog {
                base: base.parse().ok()?,
                piece: piece.parse().ok()?,
            },
            ["base", base] => Name::BaseList {
                base: base.parse().ok()?,
            },
            ["log", sequence, piece] => Name::Log {
                sequence: sequence.parse().ok()?,
                piece: piece.parse().ok()?,
            },
            ["log", sequence] => Name::LogList {
                sequence: sequence.parse().ok()?,
            },
            ["cold", sequence] => Name::ColdTables {
                sequence: sequence.parse().ok()?,
            },
            ["run", run, "wal", epoch, core, segment, offset] => Name::PlainLog {
                run: run.parse().ok()?,
                chain: ChainId {
                    epoch: epoch.parse().ok()?,
                    core: CoreId(core.parse().ok()?),
                },
                from: Position::new(segment.parse().ok()?, offset.parse().ok()?),
            },
            _ => return None,
        };
        let token = u64::from_str_radix(text.rsplit('.').next()?, 16).ok();
        // Only the one way of writing each number is a name of ours.
        (name.with_token(token) == text).then_some((name, token))
    }

    /// The number of the base that the file belongs to, if it belongs to one.
    pub fn base(self) -> Option<u32> {
        match self {
            Name::Shard { base, .. } | Name::BaseLog { base, .. } | Name::BaseList { base } => {
                Some(base)
            }
            _ => None,
        }
    }

    /// The sequence number in the name, or 0 if it has none.
    pub fn sequence(self) -> u64 {
        match self {
            Name::Log { sequence, .. }
            | Name::LogList { sequence }
            | Name::ColdTables { sequence } => sequence,
            _ => 0,
        }
    }

    /// Whether the file belongs to a base before `base`, or is log from before `sequence`.
    pub fn is_before(self, base: u32, sequence: u64) -> bool {
        match self.base() {
            Some(own) => own < base,
            None if matches!(self, Name::Manifest | Name::ColdTables { .. }) => false,
            None => self.sequence() < sequence,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_other_files_are_none() {
        for other in [
            "data",
            "data-x",
            "base-1-shard-000.data",
            "base-000001.list.a",
            "run-000001.log",
            "wal",
            "",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }
}
