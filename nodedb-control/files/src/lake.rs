//! The node's access to tablespaces: the implementation of [`FileSets`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nodedb_expr::catalog::Pieces;
use nodedb_expr::catalog::file_sets::{
    CountBytes, FileSetWriter, FileSets, IcebergMetadata, IcebergSnapshot,
};
use nodedb_expr::catalog::pruning::Pruning;
use nodedb_types::file_set::{Field, FileSet};
use nodedb_types::{Failure, Result, SqlState};

use crate::bucket::OpenBucket;
use crate::file_set::check::check;
use crate::file_set::folder::{Folder, Stores};
use crate::file_set::read::Scan;
use crate::file_set::write::{Sizes, Writer};
use crate::iceberg;
use crate::location::Location;

/// Writes, reads and deletes file sets and Iceberg's metadata.
pub struct LakeFiles {
    stores: Arc<Stores>,
    /// A fault for tests: new file sets get upper bounds that are too low.
    pub writes_wrong_bounds: bool,
    /// The error of every write and deletion, on a node that may only read.
    pub refusal: Option<Failure>,
}

impl LakeFiles {
    pub fn new(buckets: OpenBucket) -> LakeFiles {
        LakeFiles {
            stores: Stores::new(buckets),
            writes_wrong_bounds: false,
            refusal: None,
        }
    }

    fn check_writable(&self) -> Result<()> {
        self.refusal.clone().map_or(Ok(()), Err)
    }
}

impl FileSets for LakeFiles {
    fn normalize(&self, location: &str) -> Result<String> {
        let invalid = |hint| {
            let message = "invalid location of a tablespace";
            Err(Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint))
        };
        let url = match Location::parse(location)? {
            Location::Bucket(url) => url.to_string().trim_end_matches('/').to_owned(),
            Location::Local(_) => {
                let Some(path) = location.strip_prefix("file://") else {
                    return invalid("Write a URL, such as s3://bucket/lake or file:///srv/lake.");
                };
                let parts = Vec::from_iter(path.split('/').filter(|part| !part.is_empty()));
                if parts.is_empty() || parts.iter().any(|part| [".", ".."].contains(part)) {
                    return invalid("Name a folder by its full path, without \".\" or \"..\".");
                }
                format!("file:///{}", parts.join("/"))
            }
        };
        if url.contains(|c: char| c.is_control() || "?#%*\\".contains(c)) {
            return invalid(
                "Other engines misread control characters, ?, #, %, * and \\ in a URL.",
            );
        }
        Ok(url)
    }

    fn create_shared(&self, location: &str) -> Result<()> {
        self.check_writable()?;
        Folder::new(&self.stores, location)?.create_shared()
    }

    fn set_modes(&self, location: &str, group_reads: bool) -> Result<()> {
        self.check_writable()?;
        Folder::new(&self.stores, location)?.set_modes(group_reads)
    }

    fn create(
        &self,
        location: &str,
        fields: Vec<Field>,
        is_encrypted: bool,
    ) -> Result<Box<dyn FileSetWriter>> {
        self.check_writable()?;
        let mut folder = Folder::new(&self.stores, location)?;
        if is_encrypted {
            folder = folder.encrypted();
        }
        let mut writer = Writer::new(folder, fields, Sizes::default());
        writer.has_wrong_bounds = self.writes_wrong_bounds;
        Ok(Box::new(writer))
    }

    fn read(
        &self,
        set: &FileSet,
        fields: Vec<Field>,
        pruning: Pruning,
        count: CountBytes,
    ) -> Pieces {
        match Folder::of_set(&self.stores, set) {
            Ok(folder) => Box::new(Scan::new(folder, set, fields, pruning, count)),
            Err(failure) => Box::new(std::iter::once(Err(failure))),
        }
    }

    fn check(&self, set: &FileSet, reads_all: bool) -> Result<()> {
        check(Folder::of_set(&self.stores, set)?, set, reads_all)
    }

    fn remove(&self, location: &str) -> Result<()> {
        self.check_writable()?;
        Folder::new(&self.stores, location)?.remove()
    }

    fn write_snapshot(
        &self,
        location: &str,
        snapshot: &IcebergSnapshot,
    ) -> Result<IcebergMetadata> {
        self.check_writable()?;
        iceberg::write_snapshot(&self.stores, location, snapshot)
    }

    fn transferred_bytes(&self) -> (u64, u64) {
        let fetched = self.stores.fetched_bytes.load(Ordering::Relaxed);
        (fetched, self.stores.written_bytes.load(Ordering::Relaxed))
    }
}
