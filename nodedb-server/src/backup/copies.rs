//! The file `copies`, in which a single server remembers across restarts what backups and copies of it may exist (H6, H1).
//!
//! A start compares the file with the present, and so tells a restart in place from these events:
//!
//! | evidence | event | consequence |
//! |---|---|---|
//! | the file has another [`birth`] than it names | this directory is a copy, perhaps an older one | as below, and the commits after its end count as undone |
//! | the path, the host name or the machine's id differs | the disk may be a clone | all earlier cold files may be named elsewhere |
//! | the file was read since it was written | somebody may have copied this directory | the same |
//! | the file is missing or damaged | unknown | the same |
//!
//! A node of a cluster has no such file, because it does not know the backups of the other nodes.

use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use nodedb_bridge::clock::Clock;
use nodedb_types::CommitTs;

use super::undone;
use crate::data_dir::birth;

const NAME: &str = "copies";

/// What the file says. All timestamps are those of the commit clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Record {
    /// The [`birth`] of the file itself.
    birth: u64,
    /// See [`place`].
    place: u64,
    /// Unknown copies may have any moment up to this one.
    unknown_until: u64,
    /// The first and the last moment of all backups. Without any, the first is after the last.
    backups: (u64, u64),
    /// The commit clock when the file was written. After a clean stop, no client has seen a later timestamp.
    written: u64,
}

impl Record {
    const UNKNOWN: Record = Record {
        birth: 0,
        place: 0,
        unknown_until: u64::MAX,
        backups: (u64::MAX, 0),
        written: 0,
    };

    fn encode(&self) -> String {
        let (first, last) = self.backups;
        let line = format!(
            "{} {} {} {first} {last} {}\n",
            self.birth, self.place, self.unknown_until, self.written
        );
        format!("{line}crc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
    }

    fn decode(text: &str) -> Option<Record> {
        let mut words = text.split_whitespace();
        let mut next = || words.next()?.parse::<u64>().ok();
        let record = Record {
            birth: next()?,
            place: next()?,
            unknown_until: next()?,
            backups: (next()?, next()?),
            written: next()?,
        };
        (record.encode() == text).then_some(record)
    }
}

/// Returns a checksum of the directory's path and of the machine's names. A clone of a disk rarely has all of them.
fn place(dir: &Path) -> u64 {
    let path = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mut bytes = path.into_os_string().into_encoded_bytes();
    for name in ["/proc/sys/kernel/hostname", "/etc/machine-id"] {
        bytes.extend(fs::read(name).unwrap_or_default());
    }
    crc32c::crc32c(&bytes).into()
}

struct State {
    record: Record,
    has_begun: bool,
    /// The number of backups that are being written.
    writing: usize,
}

/// What a node knows of its backups and copies.
pub(crate) struct Copies {
    dir: PathBuf,
    clock: Arc<Clock>,
    is_replica: bool,
    has_archive: bool,
    state: Mutex<State>,
    /// Held while the file is written. Workers lock `state`, so that must not wait for the disk.
    storing: Mutex<()>,
}

/// A backup that is being written. Dropping it records the backup.
pub(super) struct PendingBackup<'a> {
    copies: &'a Copies,
    /// Its first and its last moment, once it is complete. A failed one may have any moment.
    pub range: Option<(CommitTs, CommitTs)>,
}

impl Copies {
    pub fn new(dir: &Path, clock: Arc<Clock>, is_replica: bool, has_archive: bool) -> Copies {
        let state = State {
            record: Record::UNKNOWN,
            has_begun: false,
            writing: 0,
        };
        Copies {
            dir: dir.to_owned(),
            clock,
            is_replica,
            has_archive,
            state: Mutex::new(state),
            storing: Mutex::new(()),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the file and writes it anew. Call it after the clock has begun, and before the file `undone` is read.
    pub fn begin(&self) {
        let (path, now) = (self.dir.join(NAME), self.clock.now().0);
        // This comes first, because reading the file changes that time.
        let accessed = path.metadata().and_then(|own| own.accessed());
        let is_unread = accessed.is_ok_and(|at| at == UNIX_EPOCH);
        let text = fs::read_to_string(&path).ok().filter(|_| !self.is_replica);
        let stored = text.as_deref().and_then(Record::decode);
        let is_copy = |own: &Record| birth(&path).is_ok_and(|found| found != own.birth);
        if let Some(copy) = stored.filter(is_copy) {
            // A reader continues at the timestamp after the last one that it has seen.
            let kept = CommitTs(now.max(copy.written) + 1).min(self.clock.next());
            // A full disk must not prevent the start (N1).
            let _ = undone::note(&self.dir, kept);
        }
        let place = place(&self.dir);
        let known = stored.filter(|own| is_unread && own.place == place && !is_copy(own));
        let known = known.unwrap_or(Record::UNKNOWN);
        self.update(|state| {
            state.has_begun = true;
            state.record = Record {
                place,
                unknown_until: known.unknown_until.min(now),
                ..known
            };
        });
    }

    /// Records the commit clock at a clean stop.
    pub fn end(&self) {
        self.update(|_| {});
    }

    /// Call it before a backup writes its list. After a crash, the next start then assumes that the backup exists.
    pub(super) fn begin_backup(&self) -> PendingBackup<'_> {
        self.update(|state| state.writing += 1);
        PendingBackup {
            copies: self,
            range: None,
        }
    }

    /// Whether a finished backup or a copy may have a moment from `begun` to `released`. It does not wait for the disk.
    pub fn may_have(&self, begun: CommitTs, released: Option<CommitTs>) -> bool {
        let record = self.state().record;
        let (first, last) = record.backups;
        begun.0 <= record.unknown_until
            || begun.0 <= last && released.is_none_or(|at| first <= at.0)
    }

    /// Changes the state and writes the file. If that fails it removes the file, which also works on a full disk.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let _alone = self.storing.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut record, writing) = {
            let mut state = self.state();
            change(&mut state);
            if !state.has_begun {
                return;
            }
            (state.record, state.writing)
        };
        if self.has_archive || writing > 0 {
            record.unknown_until = u64::MAX;
        }
        record.written = self.clock.now().0;
        let has_changed = !self.is_replica && self.write(record).is_ok()
            || fs::remove_file(self.dir.join(NAME)).is_ok();
        if has_changed {
            // A disk that fails here fails the next commit too.
            let _ = File::open(&self.dir).and_then(|dir| dir.sync_all());
        }
    }

    fn write(&self, mut record: Record) -> io::Result<()> {
        let aside = self.dir.join(format!("{NAME}.new"));
        // A crash may have left one. If it cannot be removed, the next call fails.
        let _ = fs::remove_file(&aside);
        let mut options = OpenOptions::new();
        let mut file = (options.write(true).create_new(true).mode(0o600)).open(&aside)?;
        record.birth = birth(&aside).map_err(|failure| io::Error::other(failure.to_string()))?;
        file.write_all(record.encode().as_bytes())?;
        // With `relatime`, the first read of a file replaces an access time that is before its last change.
        file.set_times(FileTimes::new().set_accessed(UNIX_EPOCH))?;
        file.sync_all()?;
        fs::rename(&aside, self.dir.join(NAME))
    }
}

impl Drop for PendingBackup<'_> {
    fn drop(&mut self) {
        let (range, now) = (self.range, self.copies.clock.now().0);
        self.copies.update(|state| {
            state.writing -= 1;
            let record = &mut state.record;
            match range {
                Some((since, until)) => {
                    let (first, last) = record.backups;
                    record.backups = (first.min(since.0), last.max(until.0));
                }
                None => record.unknown_until = record.unknown_until.max(now),
            }
        });
    }
}
