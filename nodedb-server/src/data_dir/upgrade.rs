//! Converts the files of a data directory that has an older format. The catalog is converted later, when the node leads
//! (`nodedb_control::session::upgrade`).

use nodedb_data::core::run::IoChoice;
use nodedb_data::wal::synced::Synced;
use nodedb_types::Result;

use super::{DataDir, FORMAT, Manifest, with_io, write_manifest};

/// The first format with the file `synced`.
pub(super) const SYNCED_FORMAT: u32 = 10;

impl DataDir {
    /// Gives a directory of format 9 its file `synced`. That says at first that nothing is known to be durable, which is
    /// always true. It replaces one that an interrupted conversion or a replaced directory has left.
    pub(super) fn with_synced(mut self) -> Result<DataDir> {
        if self.manifest.format < SYNCED_FORMAT {
            let (empty, database) = (
                Synced::new(self.manifest.shards),
                self.manifest.database_id()?,
            );
            with_io(IoChoice::Threads, self.data_key(), async |io| {
                Ok(empty.write(io, &self.path, database).await?)
            })?;
            // The old release would not keep the file current.
            self.set_format(SYNCED_FORMAT)?;
        }
        Ok(self)
    }

    /// Gives the directory of a single server the newest format, so that older programs refuse it by its version. In a cluster,
    /// the cluster version does that.
    pub(super) fn with_newest_format(mut self) -> DataDir {
        if self.manifest.format < FORMAT {
            // A full disk must not fail the start (N1). Older programs also refuse a catalog that has a tablespace.
            let _ = self.set_format(FORMAT);
        }
        self
    }

    fn set_format(&mut self, format: u32) -> Result<()> {
        let manifest = Manifest {
            format,
            ..self.manifest.clone()
        };
        self.text = write_manifest(&self.path, &manifest)?;
        self.manifest = manifest;
        Ok(())
    }
}
