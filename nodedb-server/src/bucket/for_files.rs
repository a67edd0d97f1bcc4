//! Gives the S3 client to `nodedb-files`, for the `s3://` URLs in statements.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use nodedb_files::bucket::{self, CheckWanted, Entry, Reply};
use nodedb_files::location::Url;
use nodedb_types::Result;

use super::{Bucket, Upload};

pub(crate) fn open(url: &Url, check: CheckWanted) -> Result<Arc<dyn bucket::Bucket>> {
    Ok(Arc::new(Bucket::open(url, check)?))
}

impl bucket::Bucket for Bucket {
    fn url(&self, key: &str) -> String {
        Bucket::url(self, key)
    }

    fn entry(&self, key: &str) -> Result<Option<Entry>> {
        Bucket::entry(self, key)
    }

    fn entries(&self, prefix: &str) -> Result<Vec<Entry>> {
        Ok(self.list(prefix)?.0)
    }

    fn ranges(&self, ranges: &[(&Entry, Range<u64>)]) -> Result<Vec<Bytes>> {
        Bucket::ranges(self, ranges)
    }

    fn send(&self, key: &str, range: Option<Range<u64>>) -> Result<Reply> {
        Bucket::send(self, key, range)
    }

    fn remove(&self, prefix: &str) -> Result<()> {
        let (objects, folders) = self.list(prefix)?;
        let names = objects
            .iter()
            .filter_map(|own| own.key.strip_prefix(prefix));
        let names = names.filter_map(|rest| rest.strip_prefix('/').map(str::to_owned));
        self.delete(prefix, &Vec::from_iter(names))?;
        let mut deeper = folders.iter().filter(|own| own.len() > prefix.len());
        deeper.try_for_each(|folder| self.remove(folder))
    }

    fn upload(&self, key: &str) -> Box<dyn bucket::Upload> {
        Box::new(Bucket::upload(self, key))
    }
}

impl bucket::Upload for Upload {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        Upload::write(self, bytes)
    }

    fn finish(self: Box<Self>) -> Result<()> {
        Upload::finish(*self)
    }
}
