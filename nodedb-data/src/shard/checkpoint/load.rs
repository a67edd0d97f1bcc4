//! Loads a shard from its checkpoint. A damaged index is left to be rebuilt, and a damaged table is set aside (N1).

use std::collections::BTreeMap;

use super::*;

fn of_manifest(failure: Failure) -> Failure {
    match failure.code() {
        SqlState::DataCorrupted => {
            failure.with_detail("The block is part of the shard's manifest, which all tables need.")
        }
        _ => failure,
    }
}

/// Reads and decodes the manifest of the checkpoint that `root` describes.
pub async fn read_manifest(reader: &mut ExtentReader<'_>, root: &Root) -> Result<Manifest> {
    let bytes = reader.get_all(&root.manifest).await.map_err(of_manifest)?;
    let manifest = Manifest::decode(&bytes);
    manifest.map_err(|failure| damaged(root.shard, failure.message()))
}

/// The result of loading a shard's checkpoint. The live tables are not part of it, because they are loaded directly into
/// the shard.
pub struct LoadedShard {
    pub manifest: Manifest,
    /// The number of indexes whose content was loaded from the checkpoint, instead of being rebuilt from the rows.
    pub index_snapshots: u64,
    /// The dropped tables whose rows still have to be freed.
    pub dropped: Vec<Rc<Table>>,
}

/// Loads a checkpoint from the shard's file into an empty shard.
pub async fn load(
    shard: &Shard,
    file: StoreFile,
    root: &Root,
    budget: &Budget,
) -> Result<LoadedShard> {
    assert_eq!(
        root.shard, shard.id,
        "the root was checked when it was read"
    );
    assert!(
        shard.tables.borrow().is_empty(),
        "a checkpoint is loaded into an empty shard"
    );
    let mut reader = ExtentReader::new(&file, budget);
    let manifest = read_manifest(&mut reader, root).await?;
    let segments = PageTable::new(&shard.buffer_pool, PageKind::Rows);
    let (segments, damaged_rows) = reader
        .get_shared_pages(&manifest.segments, segments)
        .await
        .map_err(of_manifest)?;
    *shard.log.borrow_mut() = RowLog::from_snapshot(segments, manifest.next_segment);
    let (mut parts, mut dropped) = (Parts::new(), Vec::new());
    let row_bytes = Cell::new(Some(0));
    for entry in &manifest.tables {
        let mut load = LoadTable {
            shard,
            reader: &mut reader,
            budget,
            clock: root.clock,
            damaged_rows: &damaged_rows,
            row_bytes: &row_bytes,
        };
        let table = load.table_or_placeholder(entry, &mut parts, &file).await?;
        if entry.dropped {
            shard.add_dropping(&table);
            dropped.push(table);
        } else {
            shard.tables.borrow_mut().insert(table.id, table);
        }
    }
    reader.finish()?;
    if row_bytes.get().is_some_and(|own| own < shard.row_bytes()) {
        discard_orphaned_rows(shard, &dropped, budget).await;
    }
    shard.restore_lsn(root.lsn);
    let store = &shard.store;
    // If only the copy of the root is valid, the next root must not overwrite that block first.
    let original = &file.read_roots().await?[root.sequence as usize % 2];
    let is_copy = Root::decode(original, root.database, root.shard).is_none();
    store.sequence.set(root.sequence + u64::from(is_copy));
    store.replay_from.set(Some((root.chain, root.from)));
    *store.manifest.borrow_mut() = root.manifest.iter().map(|&p| file.own(p)).collect();
    let index_snapshots = parts.len() as u64;
    *store.parts.borrow_mut() = Rc::new(parts);
    *store.file.borrow_mut() = Some(Rc::new(file));
    Ok(LoadedShard {
        manifest,
        index_snapshots,
        dropped,
    })
}

/// Frees the rows of tables that were dropped while they could not be loaded. All other tables must be loaded.
async fn discard_orphaned_rows(shard: &Shard, dropped: &[Rc<Table>], budget: &Budget) {
    let mut referenced = BTreeMap::new();
    for table in shard.tables().iter().chain(dropped) {
        let mut next = Some(0);
        while let Some(from) = next {
            let mut seen = 0;
            next = table.locations.borrow().walk(from, |_, location| {
                if let Some(segment) = location.segment() {
                    *referenced.entry(segment).or_default() += location.bytes();
                }
                seen += 1;
                seen < 1024
            });
            if !budget.spend(seen / 4 + 1) {
                budget.turn().await;
            }
        }
    }
    shard.log.borrow_mut().discard_unreferenced(&referenced);
}

struct LoadTable<'a, 'b> {
    shard: &'a Shard,
    reader: &'a mut ExtentReader<'b>,
    budget: &'a Budget,
    clock: CommitTs,
    /// Segments of the row log that do not hold what was written.
    damaged_rows: &'a [Extent],
    /// The bytes of the row log that the tables so far refer to. It is `None` if one of them could not be loaded.
    row_bytes: &'a Cell<Option<usize>>,
}

impl LoadTable<'_, '_> {
    /// Loads a table. A user's table that cannot be loaded is set aside, and keeps its extents (N1).
    async fn table_or_placeholder(
        &mut self,
        entry: &TableEntry,
        parts: &mut Parts,
        file: &StoreFile,
    ) -> Result<Rc<Table>> {
        let (count, mut own_parts) = (self.reader.count(), Parts::new());
        let lasting = entry.set_aside.clone().filter(|mark| mark.has_skipped);
        let failure = match self.table(entry, &mut own_parts, file).await {
            Ok(table) => {
                parts.extend(own_parts);
                if let Some(mark) = lasting {
                    table.set_aside.take();
                    table.mark_set_aside(mark, None);
                }
                return Ok(table);
            }
            Err(failure) if is_of_table(&failure) && !entry.collection.id.is_system() => failure,
            Err(failure) if is_of_table(&failure) => {
                return Err(damaged_table(&entry.collection, &failure));
            }
            Err(failure) => return Err(failure),
        };
        self.row_bytes.set(None);
        let (groups, extents) = entry.extents();
        self.reader.keep(count, &groups, extents).await?;
        let (shard, collection) = (self.shard, entry.collection.clone());
        let table = Table::new(
            shard.share,
            collection,
            shard.log.clone(),
            &shard.buffer_pool,
        );
        table.emit.set(entry.emit);
        let mark = lasting.unwrap_or_else(|| SetAsideMark::new(&failure));
        table.mark_set_aside(mark, Some(Rc::new(entry.clone())));
        if entry.dropped {
            table.set_dropped();
        }
        Ok(Rc::new(table))
    }

    /// Sets a user's table aside if the segment of this row is damaged.
    fn check_segment(&self, table: &Table, location: Location) {
        if self.damaged_rows.is_empty() || table.id.is_system() || table.is_set_aside() {
            return;
        }
        let extent = self.shard.log.borrow().extent_of(location);
        if let Some(extent) = extent.filter(|extent| self.damaged_rows.contains(extent)) {
            table.mark_set_aside(SetAsideMark::new(&not_written(table.shard, extent)), None);
        }
    }

    async fn table(
        &mut self,
        entry: &TableEntry,
        parts: &mut Parts,
        file: &StoreFile,
    ) -> Result<Rc<Table>> {
        let keys = self.keys(entry).await?;
        let has_keys = keys.is_some();
        let buffer_pool = &self.shard.buffer_pool;
        let locations = PageTable::new(buffer_pool, PageKind::Locations);
        let locations = self.reader.get_pages(&entry.locations, locations).await?;
        let log = self.shard.log.clone();
        let table = Table::new(self.shard.share, entry.collection.clone(), log, buffer_pool);
        if let Some((pages, mut keys)) = keys {
            keys.filters = std::mem::take(&mut table.keys.borrow_mut().filters);
            *table.pages.borrow_mut() = pages;
            *table.keys.borrow_mut() = keys;
        }
        table.emit.set(entry.emit);
        table.history.borrow_mut().begin_at(self.clock);
        let locations = LocationTable::from_snapshot(locations, self.shard.share);
        let mut end = locations.end();
        if let (Some(columns), Some(entry)) = (&table.columns, &entry.columns) {
            let loaded = self.columns(entry).await?;
            end = end.max(loaded.end());
            *columns.borrow_mut() = loaded;
        }
        let is_right = table.ids.borrow_mut().restore(entry.next_id, end);
        if !is_right {
            return Err(damaged(
                self.shard.id,
                "a row id does not belong to the shard",
            ));
        }
        self.rows(&table, locations).await?;
        if entry.dropped {
            table.set_dropped();
        } else if !has_keys {
            table.rebuild_keys(self.budget).await?;
        }
        for index in &entry.indexes {
            table.add_index(index.definition.clone());
            let Some(index_snapshot) = &index.index_snapshot else {
                continue;
            };
            let (id, count) = (index.definition.id, self.reader.count());
            match self.index(&table, id, index_snapshot, parts, file).await {
                // The rows are whole, so the start builds the index from them.
                Err(failure) if is_of_table(&failure) => {
                    let (groups, extents) = index_snapshot.extents();
                    self.reader.keep(count, &groups, extents).await?;
                    table.reset_index(id);
                }
                loaded => loaded?,
            }
        }
        Ok(Rc::new(table))
    }

    /// Loads an index that was added to its table.
    async fn index(
        &mut self,
        table: &Table,
        id: IndexId,
        index_snapshot: &SnapshotEntry,
        parts: &mut Parts,
        file: &StoreFile,
    ) -> Result<()> {
        let added = table.find_index(id);
        let added = added.expect("it was added");
        if let Some(cause) = invalid_cause(&index_snapshot.header) {
            // An index that had a damaged page is built from the rows.
            if cause.code() != SqlState::DataCorrupted {
                added.method.borrow_mut().invalidate(cause);
                added.built.set(u32::MAX);
            }
            self.skip_index_snapshot(index_snapshot, file).await?;
            return Ok(());
        }
        // One that another release has written is built from the rows.
        let version = index_snapshot
            .header
            .first_chunk()
            .map(|v| u16::from_le_bytes(*v));
        if version.is_some_and(|v| v != added.method.borrow().snapshot_version()) {
            self.skip_index_snapshot(index_snapshot, file).await?;
            return Ok(());
        }
        let kept = self.index_snapshot(&added, index_snapshot, file).await?;
        // So is one whose method refuses the snapshot.
        if added.check_valid().is_err() {
            table.reset_index(id);
            return Ok(());
        }
        parts.insert(id, kept);
        added.built.set(u32::MAX);
        Ok(())
    }

    /// Loads a key index. Returns `None` if it is damaged.
    async fn keys(&mut self, entry: &TableEntry) -> Result<Option<(PageStore, KeyIndex)>> {
        let (count, root) = (self.reader.count(), PageId(entry.keys_root));
        let pages = PageTable::new(&self.shard.buffer_pool, PageKind::Keys);
        let pages = self.reader.get_pages(&entry.pages, pages).await;
        match pages.map(|pages| PageStore::from_snapshot(KeyPagesSnapshot(pages))) {
            Ok(pages) if pages.holds(root) => {
                Ok(Some((pages, KeyIndex::at(root, entry.keys_len as usize))))
            }
            Err(failure) if !is_of_table(&failure) => Err(failure),
            _ => self
                .reader
                .keep(count, &entry.pages, Vec::new())
                .await
                .map(|()| None),
        }
    }

    async fn columns(&mut self, entry: &ColumnsEntry) -> Result<Columns> {
        let buffer_pool = &self.shard.buffer_pool;
        let heads = PageTable::new(buffer_pool, PageKind::Locations);
        let parts = PageTable::new(buffer_pool, PageKind::Rows);
        let state = columns::ColumnsSnapshot {
            heads: self.reader.get_pages(&entry.heads, heads).await?,
            parts: self.reader.get_pages(&entry.parts, parts).await?,
            next: entry.next,
        };
        Ok(Columns::from_snapshot(state, self.shard.share))
    }

    /// Rows that are stored column by column are alive, unless they have a location.
    async fn columnar_rows(&self, table: &Table, columns: &RefCell<Columns>) {
        let mut from = 0;
        loop {
            let Some(id_range) = columns.borrow().next_id_range(from) else {
                return;
            };
            from = id_range + 1;
            let mut seen = 0;
            columns.borrow().walk(id_range, |surrogate| {
                table.alive.borrow_mut().insert(surrogate.get());
                seen += 1;
            });
            if !self.budget.spend(seen / 4 + 1) {
                self.budget.turn().await;
            }
        }
    }

    /// Sets the locations of the rows alive; deletions that were kept for readers are over.
    async fn rows(&self, table: &Table, mut locations: LocationTable) -> Result<()> {
        if let Some(columns) = &table.columns {
            self.columnar_rows(table, columns).await;
        }
        let (mut next, mut over) = (Some(0), Vec::new());
        let (log, mut last) = (self.shard.log.clone(), Location::NONE);
        while let Some(from) = next {
            let (mut seen, mut lost) = (0, false);
            next = locations.walk(from, |surrogate, location| {
                if let Some(columns) = &table.columns {
                    columns.borrow_mut().note_location(surrogate);
                }
                if location.is_deletion() {
                    table.alive.borrow_mut().remove(surrogate.get());
                    over.push(surrogate);
                } else {
                    lost |= !log.borrow().could_hold(location);
                    self.check_segment(table, location);
                    self.row_bytes.update(|sum| Some(sum? + location.bytes()));
                    last.0 = last.0.max(location.0);
                    table.alive.borrow_mut().insert(surrogate.get());
                }
                seen += 1;
                seen < 1024
            });
            if lost {
                return Err(damaged(self.shard.id, "a row location is invalid"));
            }
            if !self.budget.spend(seen / 4 + 1) {
                self.budget.turn().await;
            }
        }
        if !last.is_none() {
            log.borrow_mut().reopen(table.id, last);
        }
        for surrogate in over {
            locations.set(surrogate, Location::NONE);
        }
        *table.locations.borrow_mut() = locations;
        Ok(())
    }

    /// The root names the extents of a snapshot that is not read, so they stay until the next
    /// checkpoint has ended.
    async fn skip_index_snapshot(
        &mut self,
        index_snapshot: &SnapshotEntry,
        file: &StoreFile,
    ) -> Result<()> {
        let page_table = PageTable::<Page>::new(&self.shard.buffer_pool, PageKind::Indexes);
        let groups = index_snapshot.pages.as_deref().unwrap_or_default();
        self.reader.get_pages(groups, page_table).await?;
        for &extent in index_snapshot.parts.iter().flat_map(|(_, extents)| extents) {
            self.reader.skip(extent);
            drop(file.own(extent));
        }
        Ok(())
    }

    async fn index_snapshot(
        &mut self,
        index: &TableIndex,
        index_snapshot: &SnapshotEntry,
        file: &StoreFile,
    ) -> Result<HashMap<u64, Rc<Vec<OwnedExtent>>>> {
        let method = &index.method;
        let pages = method.borrow().pages().clone();
        let page_table = PageTable::new(&self.shard.buffer_pool, PageKind::Indexes);
        let groups = index_snapshot.pages.as_deref().unwrap_or_default();
        let page_table = self.reader.get_pages(groups, page_table).await?;
        pages.load(page_table, index_snapshot.parts.iter().map(|(id, _)| *id));
        method
            .borrow_mut()
            .load(&index_snapshot.header, index_snapshot.parts.len());
        let mut kept = HashMap::new();
        for (number, (id, extents)) in index_snapshot.parts.iter().enumerate() {
            let bytes = self.reader.get_all(extents).await?;
            let mut part = LoadedPart::new(number, *id, &bytes);
            let mut load = || method.borrow_mut().load_part(&mut part, self.budget);
            self.budget
                .drive(|turn| step::poll(turn, &mut load))
                .await?;
            let stored = extents.iter().map(|&p| file.own(p)).collect();
            if kept.insert(*id, Rc::new(stored)).is_some() {
                return Err(damaged(
                    self.shard.id,
                    "an index snapshot has two parts with one id",
                ));
            }
        }
        pages.release_unreferenced();
        Ok(kept)
    }
}
