//! Verifies every page that a checkpoint names, in its file and in a copy that is being made of that file.

use std::collections::BTreeSet;

use nodedb_types::{Result, ShardId, SqlState};

use super::{Verifier, Wanted};
use crate::io::AlignedBuf;
use crate::shard::manifest::{Manifest, PageGroups, Root};
use crate::store::extent::{BLOCK_BYTES, Extent};
use crate::store::file::{OpenFile, not_written};
use crate::store::page_table::{ENTRY_BYTES, GROUP};
use crate::store::row_log::Location;

impl Verifier {
    /// Reads every page of every shard's checkpoint. The roots must have been read.
    pub async fn check_all_pages(&mut self, wanted: Wanted<'_>) -> Result<()> {
        for shard in (0..self.directory.shards).map(ShardId) {
            self.check_pages(shard, wanted).await?;
        }
        Ok(())
    }

    /// Reads every page of a shard's checkpoint. The result can check a copy of the shard's file.
    pub async fn check_pages(&mut self, shard: ShardId, wanted: Wanted<'_>) -> Result<CopyCheck> {
        let Some(root) = &self.roots[usize::from(shard.0)] else {
            return Ok(CopyCheck::new(shard, Vec::new()));
        };
        let path = self.directory.shard_path(shard);
        let mut check = CheckShard {
            file: OpenFile::open(&self.io, &path, shard).await?,
            wanted,
            problems: Vec::new(),
            extents: Vec::new(),
        };
        let checked = check.root(root).await;
        check.file.close().await?;
        checked?;
        for problem in check.problems {
            self.findings.add(&path, problem);
        }
        let sizes = check.extents.iter().map(|extent| extent.stored_bytes());
        self.findings.bytes += sizes.sum::<usize>() as u64;
        Ok(CopyCheck::new(shard, check.extents))
    }
}

/// Checks the pages of a checkpoint in the bytes that are copied from a shard's file. So the copy is known to be whole,
/// whatever has happened to the file since it was verified.
pub struct CopyCheck {
    shard: ShardId,
    /// The extents that are still to come, the next one last.
    extents: Vec<Extent>,
    /// The bytes of the file that were seen.
    offset: u64,
    /// The checksum of what was seen of the next extent.
    crc: u32,
}

impl CopyCheck {
    fn new(shard: ShardId, mut extents: Vec<Extent>) -> CopyCheck {
        extents.sort_unstable_by_key(|extent| std::cmp::Reverse(extent.block));
        extents.dedup();
        CopyCheck {
            shard,
            extents,
            offset: 0,
            crc: 0,
        }
    }

    /// Takes the next bytes of the file. Fails with XX001 if they complete a damaged page.
    pub fn add(&mut self, bytes: &[u8]) -> Result<()> {
        let (from, to) = (self.offset, self.offset + bytes.len() as u64);
        self.offset = to;
        while let Some(&extent) = self.extents.last() {
            let start = u64::from(extent.block) * BLOCK_BYTES as u64;
            let end = start + extent.stored_bytes() as u64;
            let within = |offset: u64| (offset.clamp(from, to) - from) as usize;
            self.crc = crc32c::crc32c_append(self.crc, &bytes[within(start)..within(end)]);
            if end > to {
                break;
            }
            if std::mem::take(&mut self.crc) != extent.crc {
                return Err(not_written(self.shard, extent));
            }
            self.extents.pop();
        }
        Ok(())
    }

    /// Fails with XX001 if the copy lacks a page.
    pub fn finish(self) -> Result<()> {
        match self.extents.last() {
            Some(extent) => Err(not_written(self.shard, *extent)),
            None => Ok(()),
        }
    }
}

struct CheckShard<'a> {
    file: OpenFile,
    wanted: Wanted<'a>,
    problems: Vec<String>,
    extents: Vec<Extent>,
}

impl CheckShard<'_> {
    async fn root(&mut self, root: &Root) -> Result<()> {
        let mut bytes = Vec::new();
        for &extent in &root.manifest {
            match self.extent(extent, "of the list of tables").await? {
                Some(part) => bytes.extend_from_slice(&part[..extent.bytes as usize]),
                // Without it nothing else is found.
                None => return Ok(()),
            }
        }
        let manifest = match Manifest::decode(&bytes) {
            Ok(manifest) => manifest,
            Err(failure) => {
                self.problems.push(failure.message().to_owned());
                return Ok(());
            }
        };
        let mut damaged_rows = BTreeSet::new();
        let note_damage = |number: u32, page: Option<&[u8]>| {
            if page.is_none() {
                damaged_rows.insert(number);
            }
        };
        self.visit_pages(&manifest.segments, "of rows", note_damage)
            .await?;
        for table in &manifest.tables {
            let name = &table.collection.name;
            if let Some(mark) = table.set_aside.as_ref().filter(|_| !table.dropped) {
                self.problems
                    .push(format!("table \"{name}\" is set aside: {}", mark.why));
            }
            let keys = format!("of the keys of \"{name}\"");
            self.pages(&table.pages, &keys).await?;
            let locations = format!("of the row locations of \"{name}\"");
            let mut lost = 0;
            let count_lost = |_, page: Option<&[u8]>| {
                let rows = page.unwrap_or_default().as_chunks::<8>().0.iter();
                let segments = rows.filter_map(|row| Location::from_bytes(*row).segment());
                lost += segments.filter(|n| damaged_rows.contains(n)).count();
            };
            self.visit_pages(&table.locations, &locations, count_lost)
                .await?;
            if lost > 0 {
                self.problems.push(format!(
                    "{lost} rows of table \"{name}\" are in damaged blocks"
                ));
            }
            if let Some(columns) = &table.columns {
                self.pages(&columns.heads, &locations).await?;
                let columns_of = format!("of the columns of \"{name}\"");
                self.pages(&columns.parts, &columns_of).await?;
            }
            for index in &table.indexes {
                let Some(index_snapshot) = &index.index_snapshot else {
                    continue;
                };
                let what = format!("of the index \"{}\"", index.definition.name);
                let known = self.problems.len();
                if let Some(pages) = &index_snapshot.pages {
                    self.pages(pages, &what).await?;
                }
                for extent in index_snapshot.parts.iter().flat_map(|(_, extents)| extents) {
                    self.extent(*extent, &what).await?;
                }
                for problem in &mut self.problems[known..] {
                    problem.push_str("; REINDEX INDEX repairs it");
                }
            }
        }
        Ok(())
    }

    async fn pages(&mut self, groups: &PageGroups, what: &str) -> Result<()> {
        self.visit_pages(groups, what, |_, _| {}).await
    }

    /// Reads pages, and shows each with its number. A damaged one has no content.
    async fn visit_pages(
        &mut self,
        groups: &PageGroups,
        what: &str,
        mut visit: impl FnMut(u32, Option<&[u8]>),
    ) -> Result<()> {
        for &(group, table) in groups {
            let Some(entries) = self.extent(table, what).await? else {
                continue;
            };
            let entries = entries[..table.bytes as usize].to_vec();
            for (at, entry) in entries
                .chunks(ENTRY_BYTES)
                .enumerate()
                .filter(|(_, e)| e.iter().any(|b| *b != 0))
            {
                let extent = entry.get(..Extent::ENCODED).and_then(Extent::decode);
                match extent {
                    Some(extent) => {
                        let page = self.extent(extent, what).await?;
                        let page = page.as_ref().map(|page| &page[..extent.bytes as usize]);
                        visit(group * GROUP as u32 + at as u32, page);
                    }
                    None => {
                        let problem =
                            format!("block {}, {what}, has an invalid extent", table.block);
                        self.problems.push(problem);
                    }
                }
            }
        }
        Ok(())
    }

    /// The bytes of an extent; `None` when they are not what was written.
    async fn extent(&mut self, extent: Extent, what: &str) -> Result<Option<AlignedBuf>> {
        (self.wanted)()?;
        self.extents.push(extent);
        match self.file.read(extent).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                let problem = format!("block {}, {what}, has a checksum mismatch", extent.block);
                self.problems.push(problem);
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_checked_however_it_is_cut_into_pieces() {
        let file: Vec<u8> = (0..8 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
        let extent = |block: usize, bytes: usize| Extent {
            block: block as u32,
            bytes: bytes as u32,
            compressed: 0,
            crc: crc32c::crc32c(&file[block * BLOCK_BYTES..][..bytes]),
        };
        let is_whole = |copy: &[u8], piece: usize| {
            let mut check = CopyCheck::new(ShardId(0), vec![extent(5, 20_000), extent(2, 10)]);
            let added = copy.chunks(piece).try_for_each(|bytes| check.add(bytes));
            added.and_then(|()| check.finish()).is_ok()
        };
        for piece in [1000, BLOCK_BYTES, 1 << 20] {
            assert!(is_whole(&file, piece));
            assert!(!is_whole(&file[..7 * BLOCK_BYTES], piece));
            for (block, is_free) in [(2, false), (3, true), (7, false)] {
                let mut copy = file.clone();
                copy[block * BLOCK_BYTES + 3] ^= 1;
                assert_eq!(is_whole(&copy, piece), is_free);
            }
        }
    }
}
