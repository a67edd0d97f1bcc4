//! The objects of one folder in a tablespace, which is in a bucket or on this machine.
//!
//! A read is sent first and awaited later, so that several are under way at once. A missing or short object gives XX001, and
//! a store that does not answer 58030.
//!
//! In a folder with a key, every object is encrypted. Positions and sizes stay the same, and checksums are those of the plain
//! bytes.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use nodedb_encryption::{Key, StreamCipher};
use nodedb_types::file_set::FileSet;
use nodedb_types::secret::Secret;
use nodedb_types::{Failure, Result, SqlState, budget};
use xxhash_rust::xxh3::xxh3_64;

use crate::bucket::{Bucket, OpenBucket, Reply};
use crate::location::{Location, Url};
use crate::output::Destination;
use crate::{modes, remote};

/// The most bytes of lists and indexes that a node caches (B1). Those that were not used lately are discarded.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// The memory of an entry of the cache beside its URL and its contents.
const ENTRY_BYTES: usize = 128;

pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// What all folders of a node share.
pub(crate) struct Stores {
    buckets: OpenBucket,
    cache: Mutex<Cache>,
    pub fetched_bytes: AtomicU64,
    pub written_bytes: AtomicU64,
}

/// Verified objects by URL and checksum, in two generations. When the young one is full, it replaces the old one.
#[derive(Default)]
struct Cache {
    young: HashMap<(String, u64), Bytes>,
    young_bytes: usize,
    old: HashMap<(String, u64), Bytes>,
}

impl Cache {
    fn get(&mut self, key: &(String, u64)) -> Option<Bytes> {
        if let Some((key, object)) = self.old.remove_entry(key) {
            self.insert(key, object);
        }
        self.young.get(key).cloned()
    }

    fn insert(&mut self, key: (String, u64), object: Bytes) {
        let bytes = ENTRY_BYTES + key.0.len() + object.len();
        if bytes > CACHE_BYTES_MAX / 2 {
            return;
        }
        if self.young_bytes + bytes > CACHE_BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += bytes;
        self.young.insert(key, object);
    }
}

impl Stores {
    pub fn new(buckets: OpenBucket) -> Arc<Stores> {
        Arc::new(Stores {
            buckets,
            cache: Mutex::default(),
            fetched_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        })
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A read that has been sent. Dropping it cancels the read.
pub(crate) struct Request(Box<dyn FnOnce() -> Result<Bytes> + Send>);

impl Request {
    pub fn wait(self) -> Result<Bytes> {
        (self.0)()
    }
}

#[derive(Clone)]
pub(crate) struct Folder {
    stores: Arc<Stores>,
    url: Arc<str>,
    location: Location,
    uses_cache: bool,
    key: Option<Key>,
}

impl Folder {
    /// Does not block.
    pub fn new(stores: &Arc<Stores>, url: &str) -> Result<Folder> {
        Ok(Folder {
            stores: stores.clone(),
            url: url.into(),
            location: Location::parse(url)?,
            uses_cache: true,
            key: None,
        })
    }

    /// Returns the folder of an existing set. Does not block.
    pub fn of_set(stores: &Arc<Stores>, set: &FileSet) -> Result<Folder> {
        let parse = |key: &Secret| {
            Key::from_hex(key.0.as_bytes())
                .ok_or_else(|| damaged(&set.location, "has a malformed key"))
        };
        let key = set.key.as_ref().map(parse).transpose()?;
        Ok(Folder {
            key,
            ..Folder::new(stores, &set.location)?
        })
    }

    /// Gives an unused folder a new key.
    pub fn encrypted(mut self) -> Folder {
        self.key = Some(Key::random());
        self
    }

    /// Returns the key as [`FileSet::key`] has it.
    pub fn key(&self) -> Option<Secret> {
        self.key
            .as_ref()
            .map(|key| Secret(key.to_hex().as_str().to_owned()))
    }

    fn cipher(&self, name: &str) -> Option<StreamCipher> {
        self.key.as_ref().map(|key| StreamCipher::named(key, name))
    }

    /// Returns the folder for a check, which must see what the store has now.
    pub fn uncached(mut self) -> Folder {
        self.uses_cache = false;
        self
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    fn bucket(&self, url: &Url) -> Result<Arc<dyn Bucket>> {
        remote::bucket(self.stores.buckets, url)
    }

    /// Begins to read an object or a range of it. The caller must verify the bytes.
    pub fn send(&self, name: &str, range: Option<Range<u64>>) -> Result<Request> {
        budget::before_effect();
        let (url, stores) = (self.url_of(name), self.stores.clone());
        let length = range.as_ref().map(|range| range.end - range.start);
        let (cipher, start) = (
            self.cipher(name),
            range.as_ref().map_or(0, |range| range.start),
        );
        let reply: Reply = match self.location.join(name) {
            Location::Bucket(url) => self.bucket(&url)?.send(&url.key, range)?,
            Location::Local(path) => Box::new(move || match read(&path, range) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some).map_err(|error| inaccessible(&path, &error)),
            }),
        };
        Ok(Request(Box::new(move || {
            let bytes = reply()?.ok_or_else(|| damaged(&url, "is missing"))?;
            (stores.fetched_bytes).fetch_add(bytes.len() as u64, Ordering::Relaxed);
            budget::scan(bytes.len());
            if length.is_some_and(|length| length != bytes.len() as u64) {
                return Err(damaged(&url, "is too short"));
            }
            let Some(cipher) = cipher else {
                return Ok(bytes);
            };
            let mut plain = Vec::from(bytes);
            cipher.apply(start, &mut plain);
            Ok(plain.into())
        })))
    }

    /// Begins to read a list or an index, from the cache if it is there. The bytes are verified.
    pub fn send_verified(&self, name: &str, expected: u64) -> Result<Request> {
        let key = (self.url_of(name), expected);
        let cached = self.uses_cache.then(|| self.stores.cache().get(&key));
        if let Some(object) = cached.flatten() {
            return Ok(Request(Box::new(move || Ok(object))));
        }
        let (request, stores) = (self.send(name, None)?, self.stores.clone());
        Ok(Request(Box::new(move || {
            let object = request.wait()?;
            verify(&key.0, &object, expected)?;
            // The object may be a slice of a much larger buffer.
            stores.cache().insert(key, Bytes::copy_from_slice(&object));
            Ok(object)
        })))
    }

    /// Returns the names and the sizes of the folder's objects.
    pub fn sizes(&self) -> Result<HashMap<String, u64>> {
        match &self.location {
            Location::Bucket(url) => {
                let entries = self.bucket(url)?.entries(&url.key)?.into_iter();
                let name = |key: &str| key.rsplit('/').next().unwrap_or(key).to_owned();
                Ok(entries.map(|own| (name(&own.key), own.bytes)).collect())
            }
            Location::Local(path) => {
                let size = |entry: io::Result<std::fs::DirEntry>| {
                    let entry = entry?;
                    let name = entry.file_name().to_string_lossy().into_owned();
                    Ok((name, entry.metadata()?.len()))
                };
                let sizes = std::fs::read_dir(path).and_then(|all| all.map(size).collect());
                sizes.map_err(|error| inaccessible(path, &error))
            }
        }
    }

    /// Begins to write an object. It appears when it is finished, and is durable then.
    pub fn create(&self, name: &str) -> Result<NewObject> {
        budget::before_effect();
        if let Location::Local(path) = &self.location {
            modes::create_durably(path, false).map_err(|error| inaccessible(path, &error))?;
        }
        let destination = Destination::create(&self.location.join(name), self.stores.buckets)?;
        if let (Location::Local(path), Destination::Local(_, file)) = (&self.location, &destination)
        {
            modes::follow_folder(file, path).map_err(|error| inaccessible(path, &error))?;
        }
        Ok(NewObject {
            destination,
            stores: self.stores.clone(),
            cipher: self.cipher(name),
            bytes: 0,
        })
    }

    /// Creates a folder on this machine that the group can read.
    pub fn create_shared(&self) -> Result<()> {
        if let Location::Local(path) = &self.location {
            modes::create_durably(path, true).map_err(|error| inaccessible(path, &error))?;
        }
        self.set_modes(true)
    }

    /// Sets the modes of a folder on this machine and of its files, if it exists.
    pub fn set_modes(&self, group_reads: bool) -> Result<()> {
        let Location::Local(path) = &self.location else {
            return Ok(());
        };
        // The way leads through the tablespace and the writer's folder, which may have been made for private files. If
        // they belong to another user, their modes are that user's choice.
        for above in path.ancestors().skip(1).take(2).filter(|_| group_reads) {
            let _ = modes::let_group_enter(above);
        }
        match modes::apply(path, group_reads) {
            Err(error) if !path.exists() && error.kind() == io::ErrorKind::NotFound => Ok(()),
            applied => applied.map_err(|error| inaccessible(path, &error)),
        }
    }

    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut object = self.create(name)?;
        object.write(bytes)?;
        object.finish()
    }

    /// Deletes the folder with everything below it.
    pub fn remove(&self) -> Result<()> {
        budget::before_effect();
        match &self.location {
            Location::Bucket(url) if !url.key.is_empty() => self.bucket(url)?.remove(&url.key),
            Location::Local(path) if let Some(parent) = path.parent() => {
                match std::fs::remove_dir_all(path).and_then(|()| File::open(parent)?.sync_all()) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    removed => removed.map_err(|error| inaccessible(path, &error)),
                }
            }
            _ => Err(Failure::internal("a file set at the root of a store")),
        }
    }
}

/// An object that is being written. Dropping it leaves nothing behind.
pub(crate) struct NewObject {
    destination: Destination,
    stores: Arc<Stores>,
    cipher: Option<StreamCipher>,
    /// The bytes that were written so far.
    bytes: u64,
}

impl NewObject {
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let mut bytes = Cow::Borrowed(bytes);
        if let Some(cipher) = &self.cipher {
            cipher.apply(self.bytes, bytes.to_mut());
        }
        self.bytes += bytes.len() as u64;
        match &mut self.destination {
            Destination::Bucket(upload) => upload.write(&bytes)?,
            Destination::Local(output, file) => {
                (file.write_all(&bytes)).map_err(|error| output.failure(&error))?;
            }
        }
        (self.stores.written_bytes).fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    pub fn finish(self) -> Result<()> {
        self.destination.publish()
    }
}

fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
    let mut file = File::open(path)?;
    let Range { start, end } = match range {
        Some(range) => range,
        None => 0..file.metadata()?.len(),
    };
    budget::reserve((end - start) as usize);
    let mut bytes = Vec::with_capacity((end - start) as usize);
    file.seek(SeekFrom::Start(start))?;
    file.take(end - start).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Fails with XX001 unless the bytes have this checksum.
pub(crate) fn verify(url: &str, bytes: &[u8], expected: u64) -> Result<()> {
    if checksum(bytes) == expected {
        return Ok(());
    }
    Err(damaged(url, "has a wrong checksum"))
}

pub(crate) fn damaged(url: &str, how: &str) -> Failure {
    let message = format!("file \"{url}\" of a tablespace {how}");
    Failure::new(SqlState::DataCorrupted, message)
}

fn inaccessible(path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::StorageFull => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    let message = format!("could not access \"{}\": {error}", path.display());
    Failure::new(code, message)
}
