//! The lists of a backup: its runs, its bases and its files. `docs/format/backup.md` has the lines.
//!
//! A **run** is gapless log up to a timestamp. A **base** is a checkpoint of every shard, from which the log of its run
//! continues. The main list is rewritten by every backup, so it must stay short. The files of each base, and older log
//! files, are therefore named by **sublists**, which are written once.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use nodedb_types::failure::OTHER_FORMAT_HINT;
use nodedb_types::lineage::{History, HistoryId, Lineage};
use nodedb_types::{CommitTs, CoreId, Failure, Lsn, Result, ShardId, SqlState};

use super::damaged;
use super::mark::Ends;
use super::name::Name;
use crate::shard::manifest::Root;
use crate::wal::retained::LogGap;
use crate::wal::{ChainId, Position};

/// The name of the main list of a backup.
pub const CONTENTS: &str = "backup.list";
/// The name of its copy, which is written after it. One of them may be lost, damaged or replaced by an older version.
pub const CONTENTS_COPY: &str = "backup.list.copy";
const VERSION: u32 = 5;
/// A list that names no cold tables has this version, so that the previous release can still read it.
const VERSION_WITHOUT_COLD: u32 = 4;
/// Earlier versions have no [`CONTENTS_COPY`].
const VERSION_WITH_COPY: u32 = 3;
const VERSION_MIN: u32 = 1;

fn version_of(list: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(list).ok()?;
    let number = text.lines().next()?.strip_prefix("nodedb backup ")?;
    number.parse().ok()
}

/// Whether the writer of the main list `list` also writes its copy.
pub(super) fn has_copy(list: &[u8]) -> bool {
    version_of(list) >= Some(VERSION_WITH_COPY)
}

/// Length and checksum of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sum {
    pub bytes: u64,
    pub crc: u32,
}

impl Sum {
    pub fn of(bytes: &[u8]) -> Sum {
        let mut sum = Sum::default();
        sum.add(bytes);
        sum
    }

    /// Extends the length and the checksum by bytes that are appended to the file.
    pub fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }
}

/// A file of a backup, as a list names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listed {
    pub name: Name,
    /// The random number that ends the file's name in a bucket, so that two writers never use the same name.
    pub token: Option<u64>,
    pub sum: Sum,
}

impl Listed {
    pub fn file_name(&self) -> String {
        self.name.with_token(self.token)
    }

    fn parse(words: &[&str]) -> Option<Listed> {
        let [bytes, crc, name] = words else {
            return None;
        };
        let (name, token) = Name::parse(name)?;
        let sum = Sum {
            bytes: bytes.parse().ok()?,
            crc: u32::from_str_radix(crc, 16).ok()?,
        };
        Some(Listed { name, token, sum })
    }
}

impl fmt::Display for Listed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sum { bytes, crc } = self.sum;
        write!(f, "{bytes} {crc:08x} {}", self.file_name())
    }
}

/// Consecutive frames of one WAL segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPart {
    pub chain: ChainId,
    pub from: Position,
    pub bytes: u32,
}

impl LogPart {
    pub fn end(&self) -> Position {
        Position::new(self.from.segment(), self.from.offset() + self.bytes)
    }
}

/// A file that holds parts of the WAL, one after the other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFile {
    pub file: Listed,
    pub run: u32,
    /// The run reached this timestamp without the file, so only a restore to a later moment needs it.
    pub after: CommitTs,
    pub parts: Vec<LogPart>,
}

impl LogFile {
    /// The size of the frames without compression.
    pub fn frame_bytes(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.bytes)).sum()
    }
}

/// A sublist that names the log files of several backups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogList {
    pub file: Listed,
    /// The lowest [`LogFile::after`] of its files.
    pub after: CommitTs,
    /// The total size of its files.
    pub bytes: u64,
}

/// One gapless sequence of WAL records in a backup, called a run. The runs of a backup are numbered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    pub number: u32,
    /// The latest moment that can be restored from this run.
    pub until: CommitTs,
}

/// A base backup: a full copy of the data, made of one checkpoint per shard. A restore replays WAL on top of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Base {
    pub number: u32,
    /// The run whose WAL is replayed on top of this base.
    pub run: u32,
    /// The earliest point in time that can be restored from this base.
    pub since: CommitTs,
    /// The base needs the log files from this sequence number on. It has its own copy of the earlier log that it needs.
    pub sequence: u64,
    /// The total size of the files in `list`.
    pub bytes: u64,
    /// The sublist of its files. The files of a base of version 1 are in the main list.
    pub list: Option<Listed>,
}

/// Where the last run ends, so that the next backup can continue it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogEnd {
    /// The position up to which each WAL chain is copied. A newer chain without an entry is copied from its beginning.
    pub chains: Ends,
    /// For each shard, the LSN of the last record in the copied WAL or in the checkpoint at which the copy began.
    pub lsns: BTreeMap<ShardId, Lsn>,
}

impl LogEnd {
    /// The LSNs in the order of the shards.
    pub fn by_shard(&self) -> Vec<Lsn> {
        let last = self.lsns.keys().next_back().map_or(0, |shard| shard.0);
        let lsn = |shard| self.lsns.get(&ShardId(shard)).copied().unwrap_or_default();
        (0..=last).map(lsn).collect()
    }

    /// Whether the run has records of a shard that its checkpoint `root` lacks.
    pub(super) fn is_beyond(&self, root: &Root) -> bool {
        self.lsns
            .get(&root.shard)
            .is_some_and(|last| *last > root.lsn)
    }
}

/// The main list of a backup, or a sublist. A sublist has only `files`, `log` and `gaps`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    pub database: u64,
    /// How often the list has been replaced.
    pub sequence: u64,
    /// The random id of the server start that wrote the list. It is 0 in version 1.
    pub writer: u64,
    /// The bytes of log that may still be added before a new base is due.
    pub allowance: u64,
    /// The history of the last run, and its ancestors. They have the wall times of the commits.
    pub lineage: Lineage,
    pub runs: Vec<Run>,
    pub end: LogEnd,
    pub bases: Vec<Base>,
    pub log_lists: Vec<LogList>,
    /// The manifest, and pieces of the shards' files in their order.
    pub files: Vec<Listed>,
    pub log: Vec<LogFile>,
    /// The retained log that a base lacks, because of damage or loss in it (W5).
    pub gaps: Vec<LogGap>,
}

impl Contents {
    pub fn new(database: u64) -> Contents {
        Contents {
            database,
            ..Contents::default()
        }
    }

    /// The data files that this list names directly.
    pub fn listed(&self) -> impl Iterator<Item = Listed> {
        let log = self.log.iter().map(|log| log.file);
        self.files.iter().copied().chain(log)
    }

    pub fn sublists(&self) -> impl Iterator<Item = Listed> {
        let bases = self.bases.iter().filter_map(|base| base.list);
        bases.chain(self.log_lists.iter().map(|list| list.file))
    }

    pub fn manifest(&self) -> Option<Listed> {
        self.listed().find(|file| file.name == Name::Manifest)
    }

    /// The file that names the cold tables of the newest moment, if there are any.
    pub fn cold_tables(&self) -> Option<Listed> {
        let mut files = self.files.iter().copied();
        files.find(|file| matches!(file.name, Name::ColdTables { .. }))
    }

    /// The total size of the backup's data files, in bytes.
    pub fn bytes(&self) -> u64 {
        let own = self.listed().map(|file| file.sum.bytes);
        own.chain(self.bases.iter().map(|base| base.bytes))
            .chain(self.log_lists.iter().map(|list| list.bytes))
            .sum()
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

    fn reaches(&self, base: &Base, moment: CommitTs) -> bool {
        let mut runs = self.runs.iter();
        runs.any(|run| run.number == base.run && run.until >= moment)
    }

    /// Returns the newest base backup from which replaying the WAL can reach the time `moment`, if there is one.
    pub fn base_for(&self, moment: CommitTs) -> Option<Base> {
        self.bases_for(moment).max_by_key(|base| base.since)
    }

    /// Returns all bases from which `moment` can be restored, in the order in which they were taken.
    pub fn bases_for(&self, moment: CommitTs) -> impl DoubleEndedIterator<Item = Base> {
        let bases = self.bases.iter().copied();
        bases.filter(move |base| base.since <= moment && self.reaches(base, moment))
    }

    /// Removes the bases, runs and log that no moment from `horizon` on needs. The newest base always stays.
    pub fn expire(&mut self, horizon: CommitTs) {
        let needed = self.base_for(horizon).is_some();
        while let [oldest, next, ..] = &self.bases[..]
            && (!self.reaches(oldest, horizon) || next.run == oldest.run && next.since <= horizon)
        {
            self.bases.remove(0);
        }
        let Some(&oldest) = self.bases.first() else {
            return;
        };
        self.runs.retain(|run| run.number >= oldest.run);
        let is_kept = |file: &Listed| !file.name.is_before(oldest.number, oldest.sequence);
        self.files.retain(is_kept);
        self.log.retain(|log| is_kept(&log.file));
        self.log_lists.retain(|list| is_kept(&list.file));
        assert_eq!(
            self.base_for(horizon).is_some(),
            needed,
            "the horizon can still be restored"
        );
    }

    /// Whether retention has removed a file. A sublist of the log may still name it.
    pub fn is_expired(&self, name: Name) -> bool {
        let oldest = self.bases.first();
        oldest.is_some_and(|base| name.is_before(base.number, base.sequence))
    }

    /// Whether neither this main list nor any later one can name the file (O4). The file of an unfinished backup has a
    /// higher number than the list, and counts as garbage only once another backup has taken that number.
    pub fn is_garbage(&self, name: Name, token: Option<u64>) -> bool {
        let is_listed = || {
            let mut all = self.listed().chain(self.sublists());
            all.any(|file| (file.name, file.token) == (name, token))
        };
        let in_sublists = self.log_lists.last().map(|list| list.file.name.sequence());
        match (name, name.base()) {
            _ if self.is_expired(name) => true,
            (_, Some(number)) => self.bases.iter().any(|base| {
                base.number == number && base.list.and_then(|list| list.token) != token
            }),
            (Name::Log { .. } | Name::PlainLog { .. }, _)
                if Some(name.sequence()) <= in_sublists =>
            {
                false
            }
            _ => name.sequence() <= self.sequence && !is_listed(),
        }
    }

    pub fn encode(&self) -> String {
        let version = self.cold_tables().map_or(VERSION_WITHOUT_COLD, |_| VERSION);
        let mut lines = vec![
            format!("nodedb backup {version}"),
            format!("database {:016x}", self.database),
            format!("sequence {}", self.sequence),
            format!("writer {:016x}", self.writer),
            format!("allowance {}", self.allowance),
        ];
        if self.lineage != Lineage::default() {
            lines.push(format!("present {}", self.lineage.present));
            let histories = self.lineage.histories.iter();
            lines.extend(histories.map(|history| format!("history {history}")));
        }
        for run in &self.runs {
            lines.push(format!("run {} until {}", run.number, run.until.0));
        }
        for (shard, lsn) in &self.end.lsns {
            lines.push(format!("shard {shard} lsn {lsn}"));
        }
        for (&chain, &end) in &self.end.chains {
            lines.push(format!("chain {}", position_text(chain, end)));
        }
        for base in &self.bases {
            let files = match base.list {
                Some(list) => format!("sequence {} bytes {} {list}", base.sequence, base.bytes),
                None => "log 0".to_owned(),
            };
            let (number, run, since) = (base.number, base.run, base.since.0);
            lines.push(format!("base {number} run {run} since {since} {files}"));
        }
        for LogList { file, after, bytes } in &self.log_lists {
            lines.push(format!("list after {} bytes {bytes} {file}", after.0));
        }
        lines.extend(self.files.iter().map(|file| format!("file {file}")));
        for log in &self.log {
            let (run, after) = (log.run, log.after.0);
            lines.push(format!("log run {run} after {after} {}", log.file));
            for &LogPart { chain, from, bytes } in &log.parts {
                lines.push(format!("part {bytes} {}", position_text(chain, from)));
            }
        }
        for LogGap { chain, first, last } in &self.gaps {
            let (epoch, core) = (chain.epoch, chain.core.0);
            lines.push(format!("gap {epoch} {core} {first} {last}"));
        }
        let text = lines.join("\n") + "\n";
        format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// Parses a backup's list of contents. `path` is only used in error messages. Fails with 55N01 if a later release has
    /// written the list, and with XX001 if it is damaged.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Contents> {
        let wrong = || damaged(path, "the list of the backup's files is damaged");
        let text = std::str::from_utf8(bytes).map_err(|_| wrong())?;
        let version = version_of(bytes).ok_or_else(wrong)?;
        let body = text.len().checked_sub("crc32c 00000000\n".len());
        let (body, last) = body
            .and_then(|at| text.split_at_checked(at))
            .ok_or_else(wrong)?;
        if last != format!("crc32c {:08x}\n", crc32c::crc32c(body.as_bytes())) {
            return Err(wrong());
        }
        if !(VERSION_MIN..=VERSION).contains(&version) {
            let message = format!(
                "{} is a backup of format version {version}; this program reads versions {VERSION_MIN} to {VERSION}",
                path.display()
            );
            return Err(Failure::new(SqlState::FormatVersion, message).with_hint(OTHER_FORMAT_HINT));
        }
        let mut contents = Contents::default();
        for line in body.lines().skip(1) {
            let words: Vec<&str> = line.split(' ').collect();
            contents.add_line(&words).ok_or_else(wrong)?;
        }
        Ok(contents)
    }

    fn add_line(&mut self, words: &[&str]) -> Option<()> {
        let moment = |word: &str| word.parse().ok().map(CommitTs);
        match words {
            ["database", id] => self.database = u64::from_str_radix(id, 16).ok()?,
            ["sequence", number] => self.sequence = number.parse().ok()?,
            ["writer", id] => self.writer = u64::from_str_radix(id, 16).ok()?,
            ["allowance", bytes] => self.allowance = bytes.parse().ok()?,
            ["present", id] => self.lineage.present = HistoryId::parse(id)?,
            ["history", history @ ..] => self
                .lineage
                .histories
                .push(History::parse(&history.join(" "))?),
            ["run", number, "until", until] => self.runs.push(Run {
                number: number.parse().ok()?,
                until: moment(until)?,
            }),
            ["shard", shard, "lsn", lsn] => {
                let lsn = Lsn(lsn.parse().ok()?);
                self.end.lsns.insert(ShardId(shard.parse().ok()?), lsn);
            }
            ["chain", end @ ..] => self.end.chains.extend([parse_position(end)?]),
            ["base", number, "run", run, "since", since, files @ ..] => {
                let (sequence, bytes, list) = match files {
                    ["log", _] => ("0", "0", None),
                    ["sequence", sequence, "bytes", bytes, list @ ..] => {
                        (*sequence, *bytes, Some(Listed::parse(list)?))
                    }
                    _ => return None,
                };
                self.bases.push(Base {
                    number: number.parse().ok()?,
                    run: run.parse().ok()?,
                    since: moment(since)?,
                    sequence: sequence.parse().ok()?,
                    bytes: bytes.parse().ok()?,
                    list,
                });
            }
            ["list", "after", after, "bytes", bytes, file @ ..] => self.log_lists.push(LogList {
                file: Listed::parse(file)?,
                after: moment(after)?,
                bytes: bytes.parse().ok()?,
            }),
            ["file", file @ ..] => self.add_file(Listed::parse(file)?),
            ["log", "run", run, "after", after, file @ ..] => self.log.push(LogFile {
                file: Listed::parse(file)?,
                run: run.parse().ok()?,
                after: moment(after)?,
                parts: Vec::new(),
            }),
            ["part", bytes, from @ ..] => {
                let ((chain, from), bytes) = (parse_position(from)?, bytes.parse().ok()?);
                let log = self.log.last_mut()?;
                log.parts.push(LogPart { chain, from, bytes });
            }
            ["gap", epoch, core, first, last] => self.gaps.push(LogGap {
                chain: parse_chain(epoch, core)?,
                first: first.parse().ok()?,
                last: last.parse().ok()?,
            }),
            _ => return None,
        }
        Some(())
    }

    /// In version 1 a log file has one part, which its name describes.
    fn add_file(&mut self, file: Listed) {
        let Name::PlainLog { run, chain, from } = file.name else {
            return self.files.push(file);
        };
        let bytes = file.sum.bytes as u32;
        let part = LogPart { chain, from, bytes };
        if self.runs.last().is_some_and(|last| last.number == run) {
            self.end.chains.insert(chain, part.end());
        }
        self.log.push(LogFile {
            file,
            run,
            after: CommitTs(0),
            parts: vec![part],
        });
    }
}

fn position_text(chain: ChainId, at: Position) -> String {
    let (epoch, core) = (chain.epoch, chain.core.0);
    format!("{epoch} {core} {} {}", at.segment(), at.offset())
}

fn parse_chain(epoch: &str, core: &str) -> Option<ChainId> {
    Some(ChainId {
        epoch: epoch.parse().ok()?,
        core: CoreId(core.parse().ok()?),
    })
}

fn parse_position(words: &[&str]) -> Option<(ChainId, Position)> {
    let [epoch, core, segment, offset] = words else {
        return None;
    };
    let at = Position::new(segment.parse().ok()?, offset.parse().ok()?);
    Some((parse_chain(epoch, core)?, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup of version 1 that was continued.
    const LIST: &str = "nodedb backup 2
database 4d
sequence 9
present 7
history 7 number 1 from 0,0 times start:5:0:0
run 1 until 50
run 2 until 90
shard 0 lsn 5
chain 3 1 4 8192
base 1 run 1 since 10 log 4
base 2 run 1 since 30 sequence 3 bytes 7 1 00 base-000002.list.000000000000000a
base 3 run 2 since 70 sequence 8 bytes 7 1 00 base-000003.list.000000000000000b
list after 20 bytes 7 1 00 log-0000000005.list
file 1 00 data-manifest
file 1 00 base-000001-shard-003.data
file 4096 00 run-000001-wal-00000003-00001-00000004-00008192.log
log run 2 after 80 1 00 log-0000000009-000000.data.000000000000000c
part 4096 3 1 4 4096
gap 2 1 0 3
";

    fn contents() -> Contents {
        let text = format!("{LIST}crc32c {:08x}\n", crc32c::crc32c(LIST.as_bytes()));
        Contents::decode(Path::new("b"), text.as_bytes()).unwrap()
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
        let base = |moment| {
            contents()
                .base_for(CommitTs(moment))
                .map_or(0, |b| b.number)
        };
        let moments = [9, 10, 29, 30, 50, 51, 69, 70, 90, 91];
        assert_eq!(moments.map(base), [0, 1, 1, 2, 2, 0, 0, 3, 3, 0]);
        assert_eq!(contents().range(), Some((CommitTs(10), CommitTs(90))));
        let ranges = [(10, 50), (70, 90)].map(|(a, b)| (CommitTs(a), CommitTs(b)));
        assert_eq!(contents().ranges(), ranges);
    }

    #[test]
    fn retention_keeps_every_moment_from_the_horizon_on() {
        for (horizon, bases) in [(0, 3), (29, 3), (30, 2), (50, 2), (51, 1), (99, 1)] {
            let mut kept = contents();
            kept.expire(CommitTs(horizon));
            assert_eq!(kept.bases.len(), bases, "{horizon}");
            for moment in (horizon..100).map(CommitTs) {
                assert_eq!(kept.base_for(moment), contents().base_for(moment));
            }
        }
    }

    #[test]
    fn files_of_unfinished_backups_are_no_garbage() {
        let mut kept = contents();
        kept.expire(CommitTs(30));
        for (text, is_garbage) in [
            ("data-manifest", false),
            ("base-000001-shard-003.data", true),
            ("base-000002-shard-000.data.000000000000000a", false),
            ("base-000002-shard-000.data.000000000000000f", true),
            ("base-000004-shard-000.data.000000000000000f", false),
            ("log-0000000002-000000.data", true),
            ("log-0000000003-000000.data", false),
            ("log-0000000005.list", false),
            ("log-0000000009-000000.data.000000000000000c", false),
            ("log-0000000009-000000.data.000000000000000f", true),
            ("log-0000000010-000000.data.000000000000000f", false),
        ] {
            let (name, token) = Name::parse(text).unwrap();
            assert_eq!(kept.is_garbage(name, token), is_garbage, "{text}");
        }
    }
}
