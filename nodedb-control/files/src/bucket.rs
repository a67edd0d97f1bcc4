//! What files as tables need of an object store. The server implements it with its S3 client.
//!
//! Every request blocks, so a worker must not send one (O1).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use nodedb_types::Result;

use crate::location::Url;

/// Fails once the caller no longer needs the result of a request.
pub type CheckWanted = Arc<dyn Fn() -> Result<()> + Send + Sync>;

/// Prepares requests to the bucket of a URL, without sending one. A wait for a request ends when the check fails.
pub type OpenBucket = fn(&Url, CheckWanted) -> Result<Arc<dyn Bucket>>;

/// Waits for the answer to a read, which is `None` if the object does not exist. Dropping it cancels the read.
pub type Reply = Box<dyn FnOnce() -> Result<Option<Bytes>> + Send>;

/// One version of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: String,
    pub bytes: u64,
    /// The object's ETag.
    pub version: Option<String>,
}

/// A bucket of an object store. A request that cannot be completed fails with 58030.
pub trait Bucket: Send + Sync {
    /// Returns the URL of the object with this key.
    fn url(&self, key: &str) -> String;

    /// Returns the size and the version of an object, or `None` if it does not exist.
    fn entry(&self, key: &str) -> Result<Option<Entry>>;

    /// Returns the objects directly under a prefix.
    fn entries(&self, prefix: &str) -> Result<Vec<Entry>>;

    /// Reads ranges of objects, all at once. Fails if an object no longer has the version of its entry.
    fn ranges(&self, ranges: &[(&Entry, Range<u64>)]) -> Result<Vec<Bytes>>;

    /// Begins to read an object or a range of it, without waiting. A range gives only the bytes that the object has.
    fn send(&self, key: &str, range: Option<Range<u64>>) -> Result<Reply>;

    /// Deletes all objects under a prefix, at any depth.
    fn remove(&self, prefix: &str) -> Result<()>;

    /// Begins to write an object whose size is not known yet.
    fn upload(&self, key: &str) -> Box<dyn Upload>;
}

/// An object that is being written. It appears only when it is finished. Dropping this aborts the upload.
pub trait Upload: Send {
    fn write(&mut self, bytes: &[u8]) -> Result<()>;

    fn finish(self: Box<Self>) -> Result<()>;
}
