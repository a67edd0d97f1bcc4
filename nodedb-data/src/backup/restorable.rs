//! Checks that the newest moment of a backup can be restored from the files that are stored.
//!
//! An incremental backup depends on the newest base and on all log since. Any of these files may have been removed, cut
//! short or overwritten. Each is read once, and again whenever the storage gives it another version.

use std::collections::BTreeMap;

use nodedb_types::{Failure, Result, SqlState};

use super::contents::{Contents, Listed, Sum};
use super::make::BackupWriter;
use super::name::Name;
use super::objects::{self, read_pieces};
use super::restore::files_for;
use super::{check_wanted, damaged};

/// The files of one location that were found whole, each with its version in the storage and its checksum.
#[derive(Default)]
pub struct WholeFiles(BTreeMap<String, (String, Sum)>);

/// The files that count as whole without a read, if they exist: those with higher numbers than these.
#[derive(Clone, Copy, Debug)]
pub struct Fresh {
    pub sequence: u64,
    pub base: u32,
}

impl Fresh {
    /// The files that are written after the list `contents`.
    pub fn after(contents: &Contents) -> Fresh {
        Fresh {
            sequence: contents.sequence,
            base: contents.bases.last().map_or(0, |base| base.number),
        }
    }

    fn has(self, name: Name) -> bool {
        (name.base()).map_or(name.sequence() > self.sequence, |base| base > self.base)
    }
}

impl BackupWriter {
    /// Stores the manifest again if it is unreadable, which it also is after its key was dropped. Returns the damage.
    pub fn repair_manifest(&self) -> Result<Option<Failure>> {
        let (stored, manifest) = (&*self.task.objects, self.task.source.manifest.as_bytes());
        let file = self.contents.manifest();
        let file = file.ok_or_else(|| damaged(stored.location(), "the backup has no manifest"))?;
        match objects::read(stored, file) {
            Err(failure)
                if failure.code() == SqlState::DataCorrupted && file.sum == Sum::of(manifest) =>
            {
                stored.put(&file.file_name(), manifest.to_vec())?;
                Ok(Some(failure))
            }
            read => read.map(|_| None),
        }
    }

    /// Returns the first damage among the files of the newest base and of the log since. A new base is then due.
    ///
    /// Without `whole`, it reads only the sublists, and checks that the other files exist.
    pub fn find_damage(
        &mut self,
        whole: Option<(&mut WholeFiles, Fresh)>,
    ) -> Result<Option<Failure>> {
        match self.check_needed(whole) {
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                self.contents.allowance = 0;
                Ok(Some(failure))
            }
            checked => checked.map(|()| None),
        }
    }

    fn check_needed(&self, mut whole: Option<(&mut WholeFiles, Fresh)>) -> Result<()> {
        let (stored, contents) = (&*self.task.objects, &self.contents);
        let (_, until) = contents.range().expect("a complete backup has a base");
        let base = contents.base_for(until).expect("its run reaches its end");
        let versions = stored.versions()?;
        let (files, log) = files_for(stored, contents, base, until)?;
        assert!(!files.is_empty(), "a base has shards");
        let mut found = WholeFiles::default();
        for file in files.into_iter().chain(log.iter().map(|log| log.file)) {
            let name = file.file_name();
            let now = versions
                .get(&name)
                .map(|version| (version.clone(), file.sum));
            let is_known = |(known, fresh): &(&mut WholeFiles, Fresh)| {
                fresh.has(file.name) || known.0.get(&name) == now.as_ref()
            };
            // A listing has no checksum, so only a read shows that a file is missing.
            if now.is_none() || !whole.as_ref().is_none_or(is_known) {
                self.read_whole(file)?;
            }
            let certain = now.filter(|(version, _)| !version.is_empty());
            found.0.extend(certain.map(|now| (name, now)));
        }
        if let Some((known, _)) = &mut whole {
            **known = found;
        }
        Ok(())
    }

    fn read_whole(&self, file: Listed) -> Result<()> {
        assert!(file.sum.bytes > 0, "a backup has no empty files");
        check_wanted(&self.task.cancelled)?;
        read_pieces(&*self.task.objects, file).try_for_each(|piece| piece.map(drop))
    }
}
