//! Reads the rows of a damaged checkpoint.
//!
//! A version in the row log is current if the location table names it. If that part of the location table is damaged, the
//! key index tells which rows exist, and their newest versions are taken. This needs the whole row log, because a damaged
//! segment could hold a newer version. A row is rather lost than outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_types::limits::CHUNK_IDS;
use nodedb_types::row::RowView;
use nodedb_types::{ActorId, CollectionId, CommitTs, Result, ShardId, Surrogate};

use super::target::{RowKeys, Target};
use super::{Losses, noted};
use crate::backup::file::exists;
use crate::io::IoHandle;
use crate::shard::apply::Commit;
use crate::shard::effect::RowEffect;
use crate::shard::manifest::{ColumnsEntry, Manifest, PageGroups, Root, TableEntry};
use crate::shard::schema_codec::SchemaRecord;
use crate::shard::table::Table;
use crate::store::buffer_pool::PageKind;
use crate::store::columns::{Columns, ColumnsSnapshot, RangeHead};
use crate::store::extent::{Extent, OwnedExtent, PendingFreeList};
use crate::store::file::{self, OpenFile, damaged};
use crate::store::node;
use crate::store::page_table::{ENTRY_BYTES, GROUP, PageTable, Pageable};
use crate::store::row_log::pieces::{PIECE, PIECE_BYTES};
use crate::store::row_log::{Location, Segment, Version};
use crate::verify::Directory;

/// Where the pages of one structure are.
#[derive(Default)]
struct PageList {
    /// The structure, for messages.
    what: String,
    /// The extent and the note of each page, by its number.
    pages: BTreeMap<u32, (Extent, u32)>,
    /// The pages that could not be read. Those of a damaged group may not exist.
    unreadable: BTreeSet<u32>,
}

/// What is known of the rows of one table.
struct Source<'a> {
    entry: &'a TableEntry,
    table: Rc<Table>,
    /// The readable chunks of the location table.
    locations: BTreeMap<u32, Vec<u8>>,
    lost_chunks: BTreeSet<u32>,
    /// The rows that exist and whose location is lost, each with its newest version so far.
    unlocated: BTreeMap<Surrogate, Option<(CommitTs, Location)>>,
    /// Whether rows may exist that neither `locations` nor the row groups name.
    has_unlisted: bool,
}

impl Source<'_> {
    /// Returns `None` if the location is lost.
    fn location(&self, id: Surrogate) -> Option<Location> {
        let ordinal = self.table.share().ordinal(id)? as u32;
        let (chunk, slot) = (ordinal / CHUNK_IDS, (ordinal % CHUNK_IDS) as usize);
        let stored = self
            .locations
            .get(&chunk)
            .and_then(|bytes| bytes.as_chunks().0.get(slot));
        (!self.lost_chunks.contains(&chunk))
            .then(|| stored.map_or(Location::NONE, |bytes| Location::from_bytes(*bytes)))
    }

    /// The rows whose newest version is in the row log.
    fn located(&self) -> impl Iterator<Item = Surrogate> {
        let ordinals = self
            .locations
            .keys()
            .flat_map(|chunk| (0..CHUNK_IDS).map(move |slot| chunk * CHUNK_IDS + slot));
        let ids = ordinals.filter_map(|ordinal| self.table.share().id(ordinal.into()));
        ids.filter(|id| {
            self.location(*id)
                .is_some_and(|at| !at.is_none() && !at.is_deletion())
        })
    }
}

/// The last checkpoint of a shard.
pub(super) struct Checkpoint {
    /// Holds the open file. Nothing is ever freed.
    file: Rc<PendingFreeList>,
    pub root: Root,
    pub manifest: Manifest,
}

impl Checkpoint {
    /// Returns `None` if the shard has had no checkpoint. Fails with XX001 if its roots or its manifest are damaged.
    pub async fn open(
        io: &Rc<IoHandle>,
        from: &Directory,
        shard: ShardId,
    ) -> Result<Option<Checkpoint>> {
        let path = file::path(&from.path.join("store"), shard);
        if !exists(io, &path).await? {
            return Ok(None);
        }
        let file = OpenFile::open(io, &path, shard).await?;
        let root = Root::newest(&file.read_roots().await?, from.database, shard);
        let root = root.ok_or_else(|| damaged(shard, "it has no valid checkpoint header"))?;
        let mut bytes = Vec::new();
        for &extent in &root.manifest {
            bytes.extend_from_slice(&file.read(extent).await?[..extent.bytes as usize]);
        }
        Ok(Some(Checkpoint {
            manifest: Manifest::decode(&bytes)?,
            file: Rc::new(PendingFreeList::of(file)),
            root,
        }))
    }

    pub fn define_tables(&self, target: &mut Target<'_>) {
        for entry in self.manifest.tables.iter().filter(|entry| !entry.dropped) {
            target.define(SchemaRecord::Collection(entry.collection.clone()));
            for index in &entry.indexes {
                target.define(SchemaRecord::AddIndex(index.definition.clone()));
            }
        }
    }

    async fn read(&self, extent: Extent) -> Result<Vec<u8>> {
        let file = self.file.file().expect("it was opened");
        let buffer = file.read(extent).await?;
        let bytes = buffer[..extent.bytes as usize].to_vec();
        file.io.recycle(buffer);
        Ok(bytes)
    }

    async fn list(
        &self,
        groups: &PageGroups,
        what: String,
        losses: &mut Losses,
    ) -> Result<PageList> {
        let mut list = PageList {
            what,
            ..PageList::default()
        };
        for &(group, extent) in groups {
            let numbers = (group * GROUP as u32..).take(GROUP);
            let Some(entries) = noted(&mut losses.damage, &list.what, self.read(extent).await)?
            else {
                list.unreadable.extend(numbers);
                continue;
            };
            for (number, entry) in numbers.zip(entries.as_chunks::<ENTRY_BYTES>().0) {
                let (extent, note) = entry
                    .split_last_chunk()
                    .expect("an entry ends with its note");
                list.pages.extend(
                    Extent::decode(extent)
                        .map(|extent| (number, (extent, u32::from_le_bytes(*note)))),
                );
            }
        }
        Ok(list)
    }

    /// Returns `None` if the page is damaged or not listed.
    async fn page(
        &self,
        list: &mut PageList,
        number: u32,
        losses: &mut Losses,
    ) -> Result<Option<Vec<u8>>> {
        let Some((extent, _)) = list.pages.get(&number) else {
            return Ok(None);
        };
        let page = noted(&mut losses.damage, &list.what, self.read(*extent).await)?;
        list.unreadable.extend(page.is_none().then_some(number));
        Ok(page)
    }

    /// Calls `see` for each readable page, and returns the numbers of the others.
    async fn each_page(
        &self,
        groups: &PageGroups,
        what: String,
        losses: &mut Losses,
        mut see: impl FnMut(u32, Vec<u8>),
    ) -> Result<BTreeSet<u32>> {
        let mut list = self.list(groups, what, losses).await?;
        for number in Vec::from_iter(list.pages.keys().copied()) {
            if let Some(page) = self.page(&mut list, number, losses).await? {
                see(number, page);
            }
        }
        Ok(list.unreadable)
    }

    /// Calls `see` for the entries of a table's key index. Returns whether all could be read.
    async fn each_key(
        &self,
        entry: &TableEntry,
        losses: &mut Losses,
        mut see: impl FnMut(&[u8], Surrogate),
    ) -> Result<bool> {
        let what = format!("the keys of \"{}\"", entry.collection.name);
        let of_page = |_, page: Vec<u8>| {
            for slot in (0..node::count(&page)).filter(|_| node::level(&page) == 0) {
                if let Some(id) = Surrogate::new(node::value(&page, slot)) {
                    see(node::key(&page, slot), id);
                }
            }
        };
        Ok(self
            .each_page(&entry.pages, what, losses, of_page)
            .await?
            .is_empty())
    }

    async fn source<'a>(
        &self,
        entry: &'a TableEntry,
        table: Rc<Table>,
        losses: &mut Losses,
    ) -> Result<Source<'a>> {
        let (what, mut locations) = (
            format!("the row locations of \"{}\"", entry.collection.name),
            BTreeMap::new(),
        );
        let keep = |number, page| drop(locations.insert(number, page));
        let lost_chunks = self.each_page(&entry.locations, what, losses, keep).await?;
        let has_unlisted = !lost_chunks.is_empty();
        let mut source = Source {
            entry,
            table,
            locations,
            lost_chunks,
            unlocated: BTreeMap::new(),
            has_unlisted,
        };
        if has_unlisted {
            let note = |_: &[u8], id| {
                if source.location(id).is_none() {
                    source.unlocated.insert(id, None);
                }
            };
            self.each_key(entry, &mut Losses::default(), note).await?;
        }
        Ok(source)
    }

    /// Copies the readable rows, and tells `target` which are lost.
    pub async fn copy_rows(&self, target: &mut Target<'_>, losses: &mut Losses) -> Result<()> {
        let mut sources = BTreeMap::new();
        for entry in self.manifest.tables.iter().filter(|entry| !entry.dropped) {
            let table = target.shard.create(&entry.collection);
            sources.insert(table.id, self.source(entry, table, losses).await?);
        }
        self.copy_row_log(&mut sources, target, losses).await?;
        for (id, mut source) in sources {
            let mut lost = RowKeys::new();
            if let Some(columns) = &source.entry.columns {
                lost = self
                    .copy_columns(&mut source, columns, target, losses)
                    .await?;
            }
            let table = &source.table;
            lost.extend(
                source
                    .located()
                    .filter(|id| !table.is_alive(*id))
                    .map(|id| (id.get(), None)),
            );
            let note = |key: &[u8], id| {
                lost.extend((!table.is_alive(id)).then(|| (id.get(), Some(key.into()))))
            };
            let has_all_keys = self.each_key(source.entry, losses, note).await?
                && (table.has_key() || !table.has_columns());
            if source.has_unlisted && !has_all_keys {
                losses.unknown.push(format!(
                    "\"{}\" may have lost further rows in shard {}",
                    table.collection().name,
                    table.shard
                ));
            }
            target.lost.insert(id, lost);
        }
        Ok(())
    }

    async fn copy_row_log(
        &self,
        sources: &mut BTreeMap<CollectionId, Source<'_>>,
        target: &mut Target<'_>,
        losses: &mut Losses,
    ) -> Result<()> {
        let list = &mut self
            .list(&self.manifest.segments, "rows".to_owned(), losses)
            .await?;
        // The note of a segment counts the bytes of its current versions.
        let in_use = list
            .pages
            .iter()
            .filter(|(_, (_, note))| ![0, PIECE].contains(note));
        let numbers = Vec::from_iter(in_use.map(|(number, _)| *number));
        if sources.values().any(|source| !source.unlocated.is_empty()) {
            for &number in &numbers {
                let segment = self
                    .page(list, number, &mut Losses::default())
                    .await?
                    .and_then(|bytes| Segment::of_bytes(&bytes));
                for (location, version) in
                    segment.iter().flat_map(|segment| segment.versions(number))
                {
                    let source = sources
                        .get_mut(&version.collection)
                        .filter(|_| !version.deleted);
                    if let Some(newest) =
                        source.and_then(|source| source.unlocated.get_mut(&version.surrogate))
                        && newest.is_none_or(|(commit_ts, _)| commit_ts <= version.commit_ts)
                    {
                        *newest = Some((version.commit_ts, location));
                    }
                }
            }
            if !list.unreadable.is_empty() {
                sources
                    .values_mut()
                    .for_each(|source| source.unlocated.clear());
            }
        }
        for number in numbers {
            let segment = self
                .page(list, number, losses)
                .await?
                .and_then(|bytes| Segment::of_bytes(&bytes));
            for (location, version) in segment.iter().flat_map(|segment| segment.versions(number)) {
                let Some(source) = sources.get(&version.collection) else {
                    continue;
                };
                let found = || {
                    source
                        .unlocated
                        .get(&version.surrogate)?
                        .map(|(_, location)| location)
                };
                if !version.deleted
                    && source.location(version.surrogate).or_else(found) == Some(location)
                {
                    self.copy_version(&version, &source.table, list, target, losses)
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Copies a version, unless a piece of its large values is damaged.
    async fn copy_version(
        &self,
        version: &Version<'_>,
        table: &Table,
        segments: &mut PageList,
        target: &mut Target<'_>,
        losses: &mut Losses,
    ) -> Result<()> {
        let (row, mut pieces) = (RowView::new(version.row)?, Vec::new());
        for number in
            (row.place().unwrap_or(0) + 1..).take(row.out_of_line_bytes().div_ceil(PIECE_BYTES))
        {
            match self.page(segments, number, losses).await? {
                Some(piece) => pieces.push(piece),
                None => return Ok(()),
            }
        }
        let commit = Commit {
            commit_ts: version.commit_ts,
            actor: version.actor,
            schema: version.schema,
        };
        target
            .put(
                table,
                insertion(version.surrogate, version.birth, version.key, version.row),
                commit,
                pieces,
            )
            .await
    }

    /// Opens a table's row groups. Their pages are read on demand, and fail then if they are damaged.
    async fn columns(
        &self,
        source: &mut Source<'_>,
        entry: &ColumnsEntry,
        target: &Target<'_>,
        losses: &mut Losses,
    ) -> Result<Columns> {
        let what = format!("the columns of \"{}\"", source.entry.collection.name);
        let mut heads = PageTable::new(&target.pool, PageKind::Locations);
        let keep = |number, page: Vec<u8>| {
            heads.put(number, RangeHead::of_bytes(&page).unwrap_or_default(), 0)
        };
        source.has_unlisted |= !self
            .each_page(&entry.heads, what.clone(), losses, keep)
            .await?
            .is_empty();
        let list = self.list(&entry.parts, what, losses).await?;
        let mut parts = PageTable::new(&target.pool, PageKind::Rows);
        for &(group, extent) in &entry.parts {
            // The pages of a damaged group fail as the group's own block does.
            let stored = |number| {
                list.pages
                    .get(&number)
                    .map(|page| page.0)
                    .or(list.unreadable.contains(&number).then_some(extent))
            };
            let page = |number| {
                Some((
                    parts.stored(None, OwnedExtent::new(stored(number)?, &self.file)),
                    0,
                ))
            };
            let pages = (group * GROUP as u32..).take(GROUP).map(page).collect();
            parts.restore(group, OwnedExtent::new(extent, &self.file), pages);
        }
        Ok(Columns::from_snapshot(
            ColumnsSnapshot {
                heads,
                parts,
                next: entry.next,
            },
            source.table.share(),
        ))
    }

    /// Copies the rows whose newest version is in a row group, and returns those that are lost.
    async fn copy_columns(
        &self,
        source: &mut Source<'_>,
        entry: &ColumnsEntry,
        target: &mut Target<'_>,
        losses: &mut Losses,
    ) -> Result<RowKeys> {
        let columns = self.columns(source, entry, target, losses).await?;
        let (collection, mut lost) = (&source.entry.collection, RowKeys::new());
        let what = format!("the columns of \"{}\"", collection.name);
        for id_range in std::iter::successors(columns.next_id_range(0), |last| {
            columns.next_id_range(last + 1)
        }) {
            let (mut ids, mut damaged_groups) = (Vec::new(), Vec::new());
            columns.walk(id_range, |id| ids.push(id));
            for id in ids
                .into_iter()
                .filter(|id| source.location(*id).is_none_or(Location::is_none))
            {
                let (group, mut row) = (columns.row_group_of(id), None);
                let is_alive = source.location(id).is_some() || source.unlocated.contains_key(&id);
                if is_alive && !damaged_groups.contains(&group) {
                    row = noted(
                        &mut losses.damage,
                        &what,
                        target.paged(|| columns.read(id, collection)).await,
                    )?;
                    damaged_groups.extend(row.is_none().then_some(group));
                }
                let logged = source.unlocated.get(&id).copied().flatten();
                match row {
                    Some(row)
                        if logged.is_some_and(|(commit_ts, _)| commit_ts >= row.commit_ts) => {}
                    Some(row) => {
                        let commit = Commit {
                            commit_ts: row.commit_ts,
                            actor: ActorId::SYSTEM,
                            schema: collection.version,
                        };
                        target
                            .put(
                                &source.table,
                                insertion(id, row.birth, &row.key, &row.row),
                                commit,
                                Vec::new(),
                            )
                            .await?;
                    }
                    None => drop(lost.insert(id.get(), None)),
                }
            }
        }
        Ok(lost)
    }
}

fn insertion(surrogate: Surrogate, birth: CommitTs, key: &[u8], row: &[u8]) -> RowEffect {
    RowEffect {
        op: EventOp::Insert,
        surrogate,
        birth: Some(birth),
        key: key.into(),
        after: row.into(),
        before: None,
    }
}
