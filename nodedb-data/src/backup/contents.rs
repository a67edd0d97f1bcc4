//! The list of a backup's files, with its runs and bases.
//!
//! The list is text, one item per line:
//!
//! ```text
//! nodedb backup 1
//! database 00c0ffee00c0ffee
//! run 1 until 116873540239851520
//! shard 0 lsn 815
//! base 1 run 1 since 116873540200000000 log 0
//! file 4711 0badcafe base-000001-shard-000.data
//! crc32c 89abcdef
//! ```
//!
//! A **run** is gapless log up to a timestamp. A **base** is a checkpoint of every shard, from
//! which the log of its run continues. `shard` lines name each shard's last record in the last run;
//! by them the next backup knows whether it can continue the run. The last line is the checksum of
//! all others.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::path::Path;

use nodedb_types::failure::OTHER_FORMAT_HINT;
use nodedb_types::{CommitTs, CoreId, Failure, Lsn, Result, ShardId, SqlState};

use super::damaged;
use crate::wal::{ChainId, Position};

/// The name of the file that lists the contents of a backup.
pub const CONTENTS: &str = "backup.list";
/// The temporary name of a backup's list of contents while it is being written.
pub const CONTENTS_NEW: &str = "backup.list.new";
const VERSION: u32 = 1;

/// The name of one file in a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Name {
    /// The copy of the data directory's `manifest` file, which holds fixed parameters such as the number of shards.
    Manifest,
    /// A copy of a shard's file, as of the checkpoint of a base backup.
    Shard { base: u32, shard: ShardId },
    /// A backup file that holds a part of the WAL: consecutive frames copied from one WAL segment.
    Log {
        run: u32,
        chain: ChainId,
        from: Position,
    },
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Manifest => f.write_str("data-manifest"),
            Name::Shard { base, shard } => write!(f, "base-{base:06}-shard-{:03}.data", shard.0),
            Name::Log { run, chain, from } => write!(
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
    /// Parses the name of a file in a backup. Returns `None` if it is not such a name.
    pub fn parse(text: &str) -> Option<Name> {
        let name = match text.split_once('-')? {
            ("data", _) => Name::Manifest,
            ("base", rest) => {
                let (base, shard) = rest.strip_suffix(".data")?.split_once("-shard-")?;
                Name::Shard {
                    base: base.parse().ok()?,
                    shard: ShardId(shard.parse().ok()?),
                }
            }
            ("run", rest) => {
                let (run, rest) = rest.strip_suffix(".log")?.split_once("-wal-")?;
                let mut numbers = rest.split('-').map(str::parse::<u32>);
                let mut next = || numbers.next()?.ok();
                let chain = ChainId {
                    epoch: next()?,
                    core: CoreId(next()?.try_into().ok()?),
                };
                Name::Log {
                    run: run.parse().ok()?,
                    chain,
                    from: Position::new(next()?, next()?),
                }
            }
            _ => return None,
        };
        // Only the one way of writing each number is a name of ours.
        (name.to_string() == text).then_some(name)
    }
}

/// Length and checksum of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sum {
    pub bytes: u64,
    pub crc: u32,
}

impl Sum {
    /// Extends the length and the checksum by bytes that are appended to the file.
    pub fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }
}

/// One gapless sequence of WAL records in a backup, called a run. The runs of a backup are numbered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    pub number: u32,
    /// Every commit up to this timestamp is covered by this sequence of backed-up WAL. So it is the latest point in time to
    /// which the sequence can be replayed.
    pub until: CommitTs,
}

/// A base backup: a full copy of the data, made of one checkpoint per shard. A restore replays WAL on top of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Base {
    pub number: u32,
    /// Identifies the WAL to replay on top of this base backup. A backup stores WAL as numbered, gapless sequences (runs).
    pub run: u32,
    /// The earliest point in time that can be restored from this base.
    pub since: CommitTs,
    /// The size in bytes of the backed-up WAL sequence `run` at the time when this base backup was taken. The growth of
    /// that sequence since then decides when the next base backup is due.
    pub log_bytes: u64,
}

/// The list of a backup's contents: its base backups, its files, and its WAL runs (stretches of WAL without gaps).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents {
    pub database: u64,
    pub runs: Vec<Run>,
    /// For each shard, the LSN of its last record in the backup's newest gapless stretch of WAL.
    pub lsns: BTreeMap<ShardId, Lsn>,
    pub bases: Vec<Base>,
    pub files: BTreeMap<Name, Sum>,
}

impl Contents {
    pub fn new(database: u64) -> Contents {
        Contents {
            database,
            runs: Vec::new(),
            lsns: BTreeMap::new(),
            bases: Vec::new(),
            files: BTreeMap::new(),
        }
    }

    /// The total size of the backup's files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|sum| sum.bytes).sum()
    }

    /// Returns the total size in bytes of the files of one WAL run (a stretch of backed-up WAL without gaps).
    pub fn log_bytes(&self, number: u32) -> u64 {
        let is_log = |name: &Name| matches!(name, Name::Log { run, .. } if *run == number);
        let files = self.files.iter().filter(|(name, _)| is_log(name));
        files.map(|(_, sum)| sum.bytes).sum()
    }

    /// Returns the total size in bytes of the shard files in the base backup with this number.
    pub fn base_bytes(&self, number: u32) -> u64 {
        let is_base = |name: &Name| matches!(name, Name::Shard { base, .. } if *base == number);
        let files = self.files.iter().filter(|(name, _)| is_base(name));
        files.map(|(_, sum)| sum.bytes).sum()
    }

    /// The earliest and the latest point in time that the backup can be restored to.
    pub fn range(&self) -> Option<(CommitTs, CommitTs)> {
        let since = self.bases.iter().map(|base| base.since).min()?;
        let until = self.runs.iter().map(|run| run.until).max()?;
        Some((since, until))
    }

    /// Returns the periods to which this backup can be restored, as pairs of earliest and latest commit timestamp. There is
    /// more than one period if the backup's WAL has gaps.
    pub fn ranges(&self) -> Vec<(CommitTs, CommitTs)> {
        let range = |run: &Run| {
            let bases = self.bases.iter().filter(|base| base.run == run.number);
            let since = bases.map(|base| base.since).min()?;
            Some((since, run.until))
        };
        self.runs.iter().filter_map(range).collect()
    }

    /// Returns the newest base backup from which replaying the WAL can reach the time `moment`, if there is one.
    pub fn base_for(&self, moment: CommitTs) -> Option<Base> {
        let reaches = |base: &&Base| {
            let mut runs = self.runs.iter();
            base.since <= moment && runs.any(|r| r.number == base.run && r.until >= moment)
        };
        let bases = self.bases.iter().filter(reaches);
        bases.max_by_key(|base| base.since).copied()
    }

    pub fn encode(&self) -> String {
        let mut text = format!("nodedb backup {VERSION}\ndatabase {:016x}\n", self.database);
        for run in &self.runs {
            line(
                &mut text,
                format_args!("run {} until {}", run.number, run.until.0),
            );
        }
        for (shard, lsn) in &self.lsns {
            line(&mut text, format_args!("shard {shard} lsn {lsn}"));
        }
        for base in &self.bases {
            let (since, log) = (base.since.0, base.log_bytes);
            line(
                &mut text,
                format_args!(
                    "base {} run {} since {since} log {log}",
                    base.number, base.run
                ),
            );
        }
        for (name, sum) in &self.files {
            line(
                &mut text,
                format_args!("file {} {:08x} {name}", sum.bytes, sum.crc),
            );
        }
        let crc = crc32c::crc32c(text.as_bytes());
        line(&mut text, format_args!("crc32c {crc:08x}"));
        text
    }

    /// Parses a backup's list of contents. `path` is only used in error messages. Fails with 55N01 if another release has
    /// written the list, and with XX001 if it is damaged.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Contents> {
        let wrong = || damaged(path, "the list of the backup's files is damaged");
        let text = std::str::from_utf8(bytes).map_err(|_| wrong())?;
        let first = text
            .lines()
            .next()
            .and_then(|l| l.strip_prefix("nodedb backup "));
        let version: u32 = first.and_then(|v| v.parse().ok()).ok_or_else(wrong)?;
        let body = text.len().checked_sub("crc32c 00000000\n".len());
        let (body, last) = body
            .and_then(|at| text.split_at_checked(at))
            .ok_or_else(wrong)?;
        if last != format!("crc32c {:08x}\n", crc32c::crc32c(body.as_bytes())) {
            return Err(wrong());
        }
        if version != VERSION {
            let message = format!(
                "{} is a backup of format version {version}; this program reads version {VERSION}",
                path.display()
            );
            return Err(Failure::new(SqlState::FormatVersion, message).with_hint(OTHER_FORMAT_HINT));
        }
        Contents::items(body).ok_or_else(wrong)
    }

    fn items(body: &str) -> Option<Contents> {
        let mut lines = body.lines().skip(1);
        let database = lines.next()?.strip_prefix("database ")?;
        let mut contents = Contents::new(u64::from_str_radix(database, 16).ok()?);
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["run", number, "until", until] => contents.runs.push(Run {
                    number: number.parse().ok()?,
                    until: CommitTs(until.parse().ok()?),
                }),
                ["shard", shard, "lsn", lsn] => {
                    let lsn = Lsn(lsn.parse().ok()?);
                    contents.lsns.insert(ShardId(shard.parse().ok()?), lsn);
                }
                ["base", number, "run", run, "since", since, "log", log] => {
                    contents.bases.push(Base {
                        number: number.parse().ok()?,
                        run: run.parse().ok()?,
                        since: CommitTs(since.parse().ok()?),
                        log_bytes: log.parse().ok()?,
                    });
                }
                ["file", bytes, crc, name] => {
                    let sum = Sum {
                        bytes: bytes.parse().ok()?,
                        crc: u32::from_str_radix(crc, 16).ok()?,
                    };
                    contents.files.insert(Name::parse(name)?, sum);
                }
                _ => return None,
            }
        }
        Some(contents)
    }
}

fn line(text: &mut String, items: fmt::Arguments<'_>) {
    writeln!(text, "{items}").expect("a string takes all that is written");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> Contents {
        let chain = ChainId {
            epoch: 3,
            core: CoreId(1),
        };
        let names = [
            Name::Manifest,
            Name::Shard {
                base: 2,
                shard: ShardId(3),
            },
            Name::Log {
                run: 1,
                chain,
                from: Position::new(4, 8192),
            },
        ];
        let sum = |(n, name)| {
            (
                name,
                Sum {
                    bytes: 1u64 << (20 * n),
                    crc: n,
                },
            )
        };
        let base = |number, run, since| Base {
            number,
            run,
            since: CommitTs(since),
            log_bytes: 4,
        };
        Contents {
            database: 77,
            lsns: [(ShardId(0), Lsn(5)), (ShardId(1), Lsn(0))].into(),
            runs: vec![
                Run {
                    number: 1,
                    until: CommitTs(50),
                },
                Run {
                    number: 2,
                    until: CommitTs(90),
                },
            ],
            bases: vec![base(1, 1, 10), base(2, 1, 30), base(3, 2, 70)],
            files: (0..).zip(names).map(sum).collect(),
        }
    }

    #[test]
    fn a_list_is_read_back_and_no_changed_bit_is_missed() {
        let path = Path::new("b");
        let text = contents().encode();
        assert_eq!(Contents::decode(path, text.as_bytes()).unwrap(), contents());
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let failure = Contents::decode(path, &bytes).expect_err("a bit has changed");
            assert_eq!(failure.code(), SqlState::DataCorrupted);
        }
        for len in 0..text.len() {
            assert!(Contents::decode(path, &text.as_bytes()[..len]).is_err());
        }
    }

    #[test]
    fn a_moment_is_reached_from_the_newest_base_before_it() {
        let base = |moment| contents().base_for(CommitTs(moment)).map(|b| b.number);
        let moments = [9, 10, 29, 30, 50, 51, 69, 70, 90, 91];
        let bases = [
            None,
            Some(1),
            Some(1),
            Some(2),
            Some(2),
            None,
            None,
            Some(3),
            Some(3),
            None,
        ];
        assert_eq!(moments.map(base), bases);
        assert_eq!(contents().range(), Some((CommitTs(10), CommitTs(90))));
        let ranges = [(10, 50), (70, 90)].map(|(a, b)| (CommitTs(a), CommitTs(b)));
        assert_eq!(contents().ranges(), ranges);
    }

    #[test]
    fn names_of_other_files_are_none() {
        for other in [
            "data",
            "data-x",
            "base-1-shard-000.data",
            "run-000001.log",
            "wal",
            "",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }
}
