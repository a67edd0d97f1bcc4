//! Temporary files: rows that do not fit into a statement's memory.
//!
//! All temporary files of a node share one budget, of which a role gets its share (B2). A statement that would exceed it fails with 53400.
//! The files also leave some bytes of their disk free for the log; a statement that would take them
//! fails with 53100.
//!
//! A file is deleted when its last user drops it. The next start deletes the files of a process that was
//! killed. DataFusion's operators get their files through [`TempFileFactory`], ours through
//! [`super::row_file`].
//!
//! A file is open only while bytes are read or written. A query may have hundreds of files, and the
//! process needs its descriptors for connections and for the log.
//!
//! In an encrypted data directory each file has a key of its own, which ends with the process (K1).

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use datafusion_common::Result;
use datafusion_execution::TaskContext;
use datafusion_execution::spill_file::{SpillFile, SpillWriter, TempFileFactory};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use nodedb_bridge::budget::descriptors;
use nodedb_bridge::budget::share::Claimant;
use nodedb_encryption::StreamCipher;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, SqlState};

use super::error::wrap;
use super::{stop, threads};
use crate::ByteLedger;

/// The disk's free space is read each time the files have grown by so many bytes.
const DISK_CHECK_BYTES: u64 = 1 << 20;
/// Bytes that DataFusion's readers get at a time.
const READ_BYTES: u64 = 128 << 10;

#[derive(Clone, Debug)]
pub struct TemporaryFilesConfig {
    /// The directory in which temporary files are created. It must already exist.
    pub directory: PathBuf,
    /// The maximum total size of all temporary files, in bytes.
    pub bytes_max: u64,
    /// The number of bytes that temporary files must leave free on their disk.
    pub free_bytes_min: u64,
    /// A function that returns the number of free bytes on the disk that holds a directory.
    pub free_bytes: fn(&Path) -> io::Result<u64>,
    pub is_encrypted: bool,
}

/// Creates the node's temporary files, such as those that queries spill to, and limits their total size.
#[derive(Clone, Debug)]
pub struct TemporaryFiles(Arc<Budget>, Option<Arc<QueryLimit>>);

/// The bytes that the files of one query have, and the most that the budget of its role allows.
#[derive(Debug)]
struct QueryLimit {
    used: AtomicU64,
    bytes_max: u64,
}

#[derive(Debug)]
struct Budget {
    config: TemporaryFilesConfig,
    used: ByteLedger,
    written: AtomicU64,
}

impl TemporaryFiles {
    pub fn new(config: TemporaryFilesConfig) -> TemporaryFiles {
        TemporaryFiles(
            Arc::new(Budget {
                config,
                used: ByteLedger::default(),
                written: AtomicU64::new(0),
            }),
            None,
        )
    }

    /// Returns a handle for one query. If its files together would exceed `bytes_max`, writing fails with 53N01.
    pub(super) fn for_query(self, bytes_max: Option<u64>) -> TemporaryFiles {
        let limit = |bytes_max| {
            Arc::new(QueryLimit {
                used: AtomicU64::new(0),
                bytes_max,
            })
        };
        TemporaryFiles(self.0, self.1.or_else(|| bytes_max.map(limit)))
    }

    /// The current total size of the temporary files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.0.used.total() as u64
    }

    /// Returns the name and the metadata of each temporary file. One that is deleted meanwhile is left out.
    pub fn list(&self) -> nodedb_types::Result<Vec<(String, std::fs::Metadata)>> {
        let entries = std::fs::read_dir(&self.0.config.directory).map_err(|e| of_io(&e))?;
        let described = |entry: std::fs::DirEntry| {
            Some((
                entry.file_name().into_string().ok()?,
                entry.metadata().ok()?,
            ))
        };
        Ok(entries.flatten().filter_map(described).collect())
    }

    /// The maximum total size of all temporary files, in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.0.config.bytes_max
    }

    /// The number of bytes written to temporary files since the node started.
    pub fn written_bytes(&self) -> u64 {
        self.0.written.load(Ordering::Relaxed)
    }

    /// Returns the temporary files to which a running query may spill, or `None` if it cannot spill.
    pub(super) fn of(context: &TaskContext) -> Option<Arc<TemporaryFiles>> {
        context.session_config().get_extension()
    }

    /// Creates an empty temporary file.
    pub fn create(&self) -> nodedb_types::Result<TemporaryFile> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("rows-{}-{number}", std::process::id());
        let path = self.0.config.directory.join(name);
        let mut options = OpenOptions::new();
        let options = options.write(true).create_new(true).mode(0o600);
        options.open(&path).map_err(|e| of_io(&e))?;
        Ok(TemporaryFile(Arc::new(Named {
            path,
            cipher: self.0.config.is_encrypted.then(StreamCipher::random),
            bytes: AtomicU64::new(0),
            budget: self.0.clone(),
            claimant: threads::claimant(),
            query: self.1.clone(),
        })))
    }
}

impl Budget {
    /// Counts bytes that are about to be written; none when it fails.
    fn charge(&self, claimant: Claimant, bytes: u64) -> nodedb_types::Result<()> {
        let capacity = |_| self.config.bytes_max as usize;
        let before = self.used.take(claimant, bytes as usize, capacity);
        let before = before.ok_or_else(|| self.exceeded())? as u64;
        if before / DISK_CHECK_BYTES != (before + bytes) / DISK_CHECK_BYTES {
            (self.check_disk(bytes)).inspect_err(|_| self.release(claimant, bytes))
        } else {
            Ok(())
        }
    }

    fn release(&self, claimant: Claimant, bytes: u64) {
        self.used.release(claimant, bytes as usize);
    }

    fn exceeded(&self) -> Failure {
        let detail = format!(
            "All statements together may write {} bytes, and each role is limited to a share of that.",
            self.config.bytes_max
        );
        Failure::new(
            SqlState::ConfigurationLimitExceeded,
            "temporary files exceed their limit",
        )
        .with_detail(detail)
        .with_hint("Join, sort or group fewer rows at a time, or raise --temp-file-limit.")
    }

    fn check_disk(&self, bytes: u64) -> nodedb_types::Result<()> {
        let free = (self.config.free_bytes)(&self.config.directory).map_err(|e| of_io(&e))?;
        if free >= bytes.saturating_add(self.config.free_bytes_min) {
            Ok(())
        } else {
            Err(disk_full()
                .with_detail("The remaining disk space is reserved for the write-ahead log.")
                .with_hint("Free some space, or join, sort or group fewer rows at a time."))
        }
    }
}

/// An append-only temporary file. It is deleted when the last clone is dropped.
#[derive(Clone)]
pub struct TemporaryFile(Arc<Named>);

struct Named {
    path: PathBuf,
    cipher: Option<StreamCipher>,
    /// Its length, which is charged to the budget.
    bytes: AtomicU64,
    budget: Arc<Budget>,
    claimant: Claimant,
    query: Option<Arc<QueryLimit>>,
}

impl Drop for Named {
    fn drop(&mut self) {
        let deleted = std::fs::remove_file(&self.path);
        // A file that cannot be deleted takes space until the next start, so it stays charged.
        if deleted.map_or_else(|e| e.kind() == ErrorKind::NotFound, |()| true) {
            let bytes = *self.bytes.get_mut();
            self.budget.release(self.claimant, bytes);
            if let Some(query) = &self.query {
                query.used.fetch_sub(bytes, Ordering::Relaxed);
            }
        }
    }
}

impl TemporaryFile {
    /// Appends bytes to the file and returns their offset. A file must have only one writer. Fails with 57014 if the query
    /// was cancelled, which stops an operator that writes for a long time.
    pub fn append(&self, bytes: &[u8]) -> nodedb_types::Result<u64> {
        stop::check()?;
        let Named {
            path,
            cipher,
            bytes: length,
            budget,
            claimant,
            query,
        } = &*self.0;
        let count = bytes.len() as u64;
        if let Some(query) = query
            && query.used.fetch_add(count, Ordering::Relaxed) + count > query.bytes_max
        {
            return Err(Limit::TemporaryBytes.exceeded(query.bytes_max));
        }
        budget.charge(*claimant, count)?;
        budget.written.fetch_add(count, Ordering::Relaxed);
        let start = length.fetch_add(count, Ordering::Relaxed);
        // Even after a failed write, no later one gets this offset.
        let mut stored = Cow::Borrowed(bytes);
        if let Some(cipher) = cipher {
            cipher.apply(start, stored.to_mut());
        }
        let file = OpenOptions::new()
            .write(true)
            .open(path)
            .and_then(descriptors::check);
        let written = file.and_then(|file| file.write_all_at(&stored, start));
        written.map_err(|e| of_io(&e))?;
        Ok(start)
    }

    /// Fills `bytes` with the file's content from the offset `start` on.
    pub fn read(&self, start: u64, bytes: &mut [u8]) -> nodedb_types::Result<()> {
        stop::check()?;
        let file = File::open(&self.0.path).and_then(descriptors::check);
        let read = file.and_then(|file| file.read_exact_at(bytes, start));
        read.map_err(|e| of_io(&e))?;
        if let Some(cipher) = &self.0.cipher {
            cipher.apply(start, bytes);
        }
        Ok(())
    }

    fn len(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }
}

impl TempFileFactory for TemporaryFiles {
    fn create_temp_file(&self, _: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(self.create().map_err(wrap)?))
    }
}

impl SpillFile for TemporaryFile {
    fn size(&self) -> Option<u64> {
        Some(self.len())
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        let file = self.clone();
        let pieces = stream::try_unfold(0, move |start| {
            let file = file.clone();
            async move {
                let count = (file.len() - start).min(READ_BYTES);
                if count == 0 {
                    return Ok(None);
                }
                let mut bytes = vec![0; count as usize];
                file.read(start, &mut bytes).map_err(wrap)?;
                Ok(Some((Bytes::from(bytes), start + count)))
            }
        });
        Ok(pieces.boxed())
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(Writer(Arc::downgrade(&self.0))))
    }
}

/// It does not keep its file. The library hands the writer of a cancelled query to a task, which may run much later.
struct Writer(Weak<Named>);

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let file = TemporaryFile(self.0.upgrade().ok_or(ErrorKind::NotFound)?);
        // The failure is found again by `error::unwrap`.
        file.append(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpillWriter for Writer {
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

fn disk_full() -> Failure {
    Failure::new(
        SqlState::DiskFull,
        "the disk is too full for temporary files",
    )
}

/// Converts an I/O error on a temporary file to a failure with a SQLSTATE.
pub(super) fn of_io(error: &io::Error) -> Failure {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match (inner, error.kind()) {
        (Some(failure), _) => Failure::clone(failure),
        (None, ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => disk_full(),
        (None, _) => Failure::new(SqlState::IoError, "a temporary file cannot be used")
            .with_detail(error.to_string()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::io::Write;

    pub(in crate::run) fn temporary_files(bytes_max: u64) -> TemporaryFiles {
        files(bytes_max, |_| Ok(u64::MAX))
    }

    fn files(bytes_max: u64, free_bytes: fn(&Path) -> io::Result<u64>) -> TemporaryFiles {
        TemporaryFiles::new(TemporaryFilesConfig {
            directory: std::env::temp_dir(),
            bytes_max,
            free_bytes_min: 1000,
            free_bytes,
            is_encrypted: false,
        })
    }

    #[test]
    fn an_encrypted_file_has_no_plain_bytes() {
        let files = TemporaryFiles::new(TemporaryFilesConfig {
            is_encrypted: true,
            ..temporary_files(100).0.config.clone()
        });
        let (file, mut read) = (files.create().unwrap(), [0; 8]);
        file.append(b"a marked ").unwrap();
        file.append(b"secret").unwrap();
        file.read(7, &mut read).unwrap();
        assert_eq!(&read, b"d secret");
        let stored = std::fs::read(&file.0.path).unwrap();
        assert!(
            stored.len() == 15 && !stored.starts_with(b"a marked") && !stored.ends_with(b"secret")
        );
    }

    #[test]
    fn all_files_share_one_budget() {
        let files = temporary_files(100);
        let (first, second) = (files.create().unwrap(), files.create().unwrap());
        assert_eq!(first.append(&[1; 60]), Ok(0));
        let code = |result: nodedb_types::Result<u64>| result.unwrap_err().code();
        assert_eq!(
            code(second.append(&[2; 41])),
            SqlState::ConfigurationLimitExceeded
        );
        assert_eq!(second.append(&[2; 40]), Ok(0));
        assert_eq!(files.used_bytes(), 100);
        drop(first);
        assert_eq!(second.append(&[3; 60]), Ok(40));
        let mut read = [0; 2];
        second.read(39, &mut read).unwrap();
        assert_eq!(read, [2, 3]);
        drop(second);
        assert_eq!((files.used_bytes(), files.written_bytes()), (0, 160));
    }

    #[test]
    fn a_file_is_open_only_while_it_is_used() {
        let file = temporary_files(1).create().unwrap();
        file.append(&[1]).unwrap();
        let path = file.0.path.clone();
        assert!(path.exists());
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
        let mut open = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        assert!(open.all(|other| other != path));
        drop(file);
        assert!(!path.exists());
    }

    #[test]
    fn some_of_the_disk_stays_free() {
        let files = files(u64::MAX, |_| Ok(DISK_CHECK_BYTES + 999));
        let file = files.create().unwrap();
        let full = file.append(&vec![0; DISK_CHECK_BYTES as usize]);
        assert_eq!(full.unwrap_err().code(), SqlState::DiskFull);
        assert_eq!(files.used_bytes(), 0);
    }

    #[test]
    fn the_library_reads_what_it_wrote_and_keeps_failures() {
        let files = temporary_files(300_000);
        let file = files.create_temp_file("a test").unwrap();
        let mut writer = file.open_writer().unwrap();
        let bytes: Vec<u8> = (0..200_000u32).map(|n| n as u8).collect();
        writer.write_all(&bytes).unwrap();
        let failed = writer.write_all(&bytes).unwrap_err();
        assert_eq!(of_io(&failed).code(), SqlState::ConfigurationLimitExceeded);
        let pieces: Vec<_> = futures::executor::block_on(file.read_stream().unwrap().collect());
        let read: Vec<u8> = pieces
            .into_iter()
            .flat_map(|piece| piece.unwrap())
            .collect();
        assert!(read == bytes);
        drop(file);
        assert!(writer.write_all(b"late").is_err());
        files.create().unwrap().append(&bytes).unwrap();
    }
}
