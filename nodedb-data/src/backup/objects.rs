//! The port to the folder or the bucket that holds a backup, and verified reading and writing through it.
//!
//! Every file is small enough for one request. So a failed request is simply repeated, and no multipart upload can be left
//! unfinished.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use nodedb_types::{Failure, Result, SqlState, threshold};

use super::contents::{CONTENTS, CONTENTS_COPY, Contents, Listed, Sum, has_copy};
use super::damaged;
use super::name::Name;

/// A file with a wrong checksum is read so many times, because the damage may have happened on the way.
const READS_MAX: usize = 6;
/// The size at which a file of a backup ends, in bytes.
const PIECE_BYTES: usize = 8 << 20;
/// A larger file is read in ranges. Only version 1 wrote such files.
const WHOLE_BYTES_MAX: u64 = 2 * PIECE_BYTES as u64;

const MISSING: &str = "the file is missing";

/// The size in bytes at which a shard's file or the log continues in another file of the backup.
pub(super) fn piece_bytes() -> usize {
    threshold(PIECE_BYTES, 256 << 10)
}

/// The content of a file, with the version by which [`Objects::replace`] recognizes it.
pub struct Object {
    pub bytes: Vec<u8>,
    pub version: String,
}

/// The files of a folder, or the objects under a prefix of a bucket. Calls block, so no core or worker makes them (O1).
/// They fail with 58030 if the storage cannot be reached.
pub trait Objects: Send + Sync {
    /// The path or the URL, for messages.
    fn location(&self) -> &Path;

    /// Returns a random number that makes the names of an upload unique, or `None` if a lock excludes other writers.
    fn token(&self) -> Result<Option<u64>>;

    /// Reads a file, or a range of it. Returns `None` if the file does not exist.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Object>>;

    /// Writes a file. It is durable at the latest when the next [`Objects::replace`] takes effect.
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()>;

    /// Atomically replaces the given version of a file, or creates the file if `version` is `None` (O2). Returns the new
    /// version. Fails with 55006 if another writer has replaced it. After any failure it may have taken effect.
    fn replace(&self, name: &str, bytes: Vec<u8>, version: Option<&str>) -> Result<String>;

    /// Atomically and durably replaces any version of a file, or creates the file.
    fn overwrite(&self, name: &str, bytes: Vec<u8>) -> Result<()>;

    /// Returns the version of each file by its name. It changes with the content, and is empty if that is not certain.
    fn versions(&self) -> Result<BTreeMap<String, String>>;

    /// Returns the names of all files and subfolders.
    fn list(&self) -> Result<Vec<String>>;

    /// Removes files. Missing ones are ignored.
    fn delete(&self, names: &[String]) -> Result<()>;
}

/// Repeats `read` while it finds damage.
fn verified<T>(read: impl Fn() -> Result<T>) -> Result<T> {
    let is_damaged =
        |found: &Result<T>| matches!(found, Err(f) if f.code() == SqlState::DataCorrupted);
    let mut reads = std::iter::repeat_with(&read).take(READS_MAX - 1);
    reads.find(|found| !is_damaged(found)).unwrap_or_else(&read)
}

/// The newer one of a backup's main list and its copy.
pub struct MainList {
    pub contents: Contents,
    /// The version that the next main list replaces. `None` if the file is missing.
    pub version: Option<String>,
    /// Why one of the two files cannot be used.
    pub problem: Option<Failure>,
    /// Whether both files have these contents.
    pub is_doubled: bool,
}

fn read_list(objects: &dyn Objects, name: &str) -> Result<Option<(Contents, Object)>> {
    verified(|| {
        let Some(list) = objects.get(name, None)? else {
            return Ok(None);
        };
        let contents = Contents::decode(&objects.location().join(name), &list.bytes)?;
        Ok(Some((contents, list)))
    })
}

/// Reads the main list of a backup, or its copy if that is newer or the only whole one. Returns `None` if there is no
/// complete backup.
pub fn read_contents(objects: &dyn Objects) -> Result<Option<MainList>> {
    let read = |name| match read_list(objects, name) {
        Err(failure) if failure.code() != SqlState::DataCorrupted => Err(failure),
        found => Ok(found),
    };
    let wrong = |name, what: &str| damaged(&objects.location().join(name), what);
    // In this order, a writer that runs meanwhile cannot make the copy look newer.
    let (copy, main) = (read(CONTENTS_COPY)?, read(CONTENTS)?);
    let (contents, version, problem) = match (main, copy) {
        (Ok(None), Ok(None)) => return Ok(None),
        (Err(failure), Ok(None) | Err(_)) | (Ok(None), Err(failure)) => return Err(failure),
        (Ok(Some((main, file))), Ok(Some((copy, _)))) if copy.sequence <= main.sequence => {
            // A writer may have ended between the two files.
            return Ok(Some(MainList {
                is_doubled: main == copy,
                contents: main,
                version: Some(file.version),
                problem: None,
            }));
        }
        (Ok(Some((main, file))), Ok(Some((copy, _)))) => {
            let (old, new) = (main.sequence, copy.sequence);
            let what =
                format!("the file is outdated: it is list {old}, but list {new} was written");
            (copy, Some(file.version), Some(wrong(CONTENTS, &what)))
        }
        (Ok(Some((main, file))), Ok(None)) => {
            let problem =
                (main.sequence > 1 && has_copy(&file.bytes)).then(|| wrong(CONTENTS_COPY, MISSING));
            (main, Some(file.version), problem)
        }
        (Ok(Some((main, file))), Err(failure)) => (main, Some(file.version), Some(failure)),
        (Ok(None), Ok(Some((copy, _)))) => (copy, None, Some(wrong(CONTENTS, MISSING))),
        (Err(failure), Ok(Some((copy, _)))) => {
            (copy, objects.versions()?.remove(CONTENTS), Some(failure))
        }
    };
    Ok(Some(MainList {
        contents,
        version,
        problem,
        is_doubled: false,
    }))
}

/// Returns the error for lists that are outdated, if one of the files `names` shows it. That is a log file whose sequence
/// number is above `sequence_max`. The names must have been listed before the lists were read.
pub(super) fn find_unlisted(
    objects: &dyn Objects,
    names: &[String],
    sequence_max: u64,
) -> Result<Option<Failure>> {
    let is_later =
        |text: &&String| Name::parse(text).is_some_and(|(name, _)| name.sequence() > sequence_max);
    for later in names.iter().filter(is_later) {
        // A listing has no checksum.
        let exists = match objects.get(later, None) {
            Err(failure) if failure.code() == SqlState::DataCorrupted => true,
            found => found?.is_some(),
        };
        if exists {
            let what = format!("the file is missing or outdated: no list names {later}");
            return Ok(Some(damaged(&objects.location().join(CONTENTS), what)));
        }
    }
    Ok(None)
}

pub(super) fn read_sublist(objects: &dyn Objects, file: Listed) -> Result<Contents> {
    let path = objects.location().join(file.file_name());
    Contents::decode(&path, &read(objects, file)?)
}

/// Reads a whole file. Fails with XX001 if it is missing or differs from what the list says.
pub(super) fn read(objects: &dyn Objects, file: Listed) -> Result<Vec<u8>> {
    verified(|| {
        let bytes = existing(objects, file, None)?;
        compare(objects, file, Sum::of(&bytes)).map(|()| bytes)
    })
}

/// Reads a file of any size in pieces. If it differs from what the list says, the last item is XX001.
pub(super) fn read_pieces(
    objects: &dyn Objects,
    file: Listed,
) -> impl Iterator<Item = Result<Vec<u8>>> {
    let (size, mut found) = (file.sum.bytes, Sum::default());
    (0..size.div_ceil(WHOLE_BYTES_MAX)).map(move |piece| {
        if size <= WHOLE_BYTES_MAX {
            return read(objects, file);
        }
        let end = size.min((piece + 1) * WHOLE_BYTES_MAX);
        let bytes = existing(objects, file, Some(piece * WHOLE_BYTES_MAX..end))?;
        found.add(&bytes);
        if end == size {
            compare(objects, file, found)?;
        }
        Ok(bytes)
    })
}

fn existing(objects: &dyn Objects, file: Listed, range: Option<Range<u64>>) -> Result<Vec<u8>> {
    let name = file.file_name();
    let found = objects.get(&name, range)?.map(|object| object.bytes);
    found.ok_or_else(|| damaged(&objects.location().join(name), MISSING))
}

fn compare(objects: &dyn Objects, file: Listed, found: Sum) -> Result<()> {
    let what = match file.sum {
        listed if listed == found => return Ok(()),
        listed if listed.bytes == found.bytes => "its checksum is wrong".to_owned(),
        listed => format!("it has {} bytes instead of {}", found.bytes, listed.bytes),
    };
    Err(damaged(&objects.location().join(file.file_name()), what))
}

/// Removes the files for which `is_unneeded` returns true. Files with names that no backup writes always stay.
pub fn remove_where(
    objects: &dyn Objects,
    is_unneeded: impl Fn(Name, Option<u64>) -> bool,
) -> Result<()> {
    let mut names = objects.list()?;
    names.retain(|text| Name::parse(text).is_some_and(|(name, token)| is_unneeded(name, token)));
    objects.delete(&names)
}

/// New files that no list names yet. Dropping this removes them, unless [`Upload::keep`] was called.
pub(super) struct Upload {
    objects: Arc<dyn Objects>,
    token: Option<u64>,
    names: Vec<String>,
}

impl Upload {
    pub fn begin(objects: &Arc<dyn Objects>) -> Result<Upload> {
        Ok(Upload {
            objects: objects.clone(),
            token: objects.token()?,
            names: Vec::new(),
        })
    }

    pub fn put(&mut self, name: Name, bytes: Vec<u8>) -> Result<Listed> {
        assert!(!bytes.is_empty(), "a backup has no empty files");
        let (token, sum) = (self.token, Sum::of(&bytes));
        let text = name.with_token(token);
        assert_eq!(
            Name::parse(&text),
            Some((name, token)),
            "the name reads back"
        );
        debug_assert!(!self.names.contains(&text), "a file is written once");
        self.names.push(text.clone());
        self.objects.put(&text, bytes)?;
        Ok(Listed { name, token, sum })
    }

    /// Keeps the files. Call it before any attempt to write a list that names them.
    pub fn keep(mut self) {
        self.names.clear();
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A later backup removes what this one cannot.
        let _ = self.objects.delete(&self.names);
    }
}
