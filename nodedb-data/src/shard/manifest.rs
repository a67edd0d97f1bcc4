//! The encoding of a checkpoint's root and manifest.
//!
//! The byte tables are in `docs/format/store.md`. Every length is checked against the bytes that
//! exist, and invalid bytes give XX001.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::{Collection, CommitTs, CoreId, Index, Lsn, Result, ShardId, TxnId};

use super::schema_codec::{SchemaRecord, decode_step, encode_step, placeholder};
use crate::fields::{Fields, malformed, put_text};
use crate::store::extent::{BLOCK_BYTES, Extent};
use crate::wal::{ChainId, Position};

const MAGIC: [u8; 8] = *b"NDBSTORE";
pub const VERSION: u32 = 5;
const ROOT_HEADER_BYTES: usize = 128;
/// Most extents of a manifest.
const MANIFEST_EXTENTS_MAX: usize = (BLOCK_BYTES - ROOT_HEADER_BYTES) / Extent::ENCODED;

/// The block of a shard's file that recovery reads first. It says where a checkpoint's manifest (its table of contents)
/// is stored, and at which WAL position replay starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Root {
    pub database: u64,
    pub shard: ShardId,
    /// The shard's checkpoint number, which grows by one with each checkpoint. A shard's file has two root blocks, and the
    /// one with the larger number is current.
    pub sequence: u64,
    /// The LSN of the shard's last record that the checkpoint includes.
    pub lsn: Lsn,
    /// An upper bound of all commit timestamps that had been assigned when the checkpoint was made.
    pub clock: CommitTs,
    /// The WAL chain (one core's log for one run of the server) that the shard was writing to at the checkpoint. Recovery
    /// needs no older chain.
    pub chain: ChainId,
    /// The WAL position at which recovery from this checkpoint starts to read. The field `chain` says in which log it lies.
    pub from: Position,
    pub manifest: Vec<Extent>,
}

impl Root {
    /// Encodes the checkpoint's root block. That block lists the places in the file that hold the checkpoint's manifest
    /// (its table of contents). Fails with 54000 if this list does not fit.
    pub fn encode(&self) -> Result<Vec<u8>> {
        if self.manifest.len() > MANIFEST_EXTENTS_MAX {
            return Err(nodedb_types::Failure::new(
                nodedb_types::SqlState::ProgramLimitExceeded,
                "a shard's manifest is too long",
            ));
        }
        let mut out = Vec::with_capacity(BLOCK_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.database.to_le_bytes());
        out.extend_from_slice(&self.shard.0.to_le_bytes());
        out.extend_from_slice(&self.chain.core.0.to_le_bytes());
        out.extend_from_slice(&self.chain.epoch.to_le_bytes());
        out.extend_from_slice(&self.from.to_bits().to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&self.lsn.0.to_le_bytes());
        out.extend_from_slice(&self.clock.0.to_le_bytes());
        out.extend_from_slice(&(self.manifest.len() as u32).to_le_bytes());
        out.resize(ROOT_HEADER_BYTES, 0);
        self.manifest.iter().for_each(|p| p.encode(&mut out));
        assert!(out.len() <= BLOCK_BYTES, "a root fits one block");
        out.resize(BLOCK_BYTES, 0);
        let crc = root_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        Ok(out)
    }

    /// Decodes a checkpoint's root block. Returns `None` if the bytes are not a valid root for this database and shard.
    pub fn decode(bytes: &[u8], database: u64, shard: ShardId) -> Option<Root> {
        let whole = bytes.len() == BLOCK_BYTES && bytes.starts_with(&MAGIC);
        if !whole || bytes[12..16] != root_crc(bytes).to_le_bytes() {
            return None;
        }
        let root = Root::fields(&mut Fields::new(&bytes[8..])).ok()?;
        (root.database == database && root.shard == shard).then_some(root)
    }

    /// Decodes the two root blocks of a shard's file and returns the newest valid one, if any.
    pub fn newest(blocks: &[Vec<u8>; 2], database: u64, shard: ShardId) -> Option<Root> {
        let whole = blocks.iter();
        let whole = whole.filter_map(|block| Root::decode(block, database, shard));
        whole.max_by_key(|root| root.sequence)
    }

    /// Detects a root block that was written in an unsupported format version. Returns that version and whether the block's
    /// checksum is valid. Returns `None` for any other block.
    pub fn other_version(bytes: &[u8]) -> Option<(u32, bool)> {
        let found = version(bytes)?;
        (found.0 != VERSION).then_some(found)
    }

    fn fields(fields: &mut Fields<'_>) -> Result<Root> {
        if fields.u32()? != VERSION {
            return Err(malformed("a root of another version"));
        }
        fields.u32()?;
        let database = fields.u64()?;
        let shard = ShardId(fields.u16()?);
        let core = CoreId(fields.u16()?);
        let chain = ChainId {
            epoch: fields.u32()?,
            core,
        };
        let from = Position::from_bits(fields.u64()?);
        let sequence = fields.u64()?;
        let lsn = Lsn(fields.u64()?);
        let clock = CommitTs(fields.u64()?);
        let extents = fields.u32()?;
        fields.bytes(ROOT_HEADER_BYTES - 68)?;
        let manifest = (0..extents)
            .map(|_| extent(fields))
            .collect::<Result<_>>()?;
        Ok(Root {
            database,
            shard,
            sequence,
            lsn,
            clock,
            chain,
            from,
            manifest,
        })
    }
}

/// The version of a root, and whether its checksum holds. Roots of all versions begin with the magic,
/// the version and the checksum.
fn version(bytes: &[u8]) -> Option<(u32, bool)> {
    let after = bytes.strip_prefix(&MAGIC);
    let after = after.filter(|_| bytes.len() == BLOCK_BYTES)?;
    let is_whole = bytes[12..16] == root_crc(bytes).to_le_bytes();
    Some((u32::from_le_bytes(*after.first_chunk()?), is_whole))
}

/// Over everything but the sum itself.
fn root_crc(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
}

/// Where a checkpoint has stored a set of pages, such as those of an index. The pages are divided into numbered groups.
/// Each pair is a group's number and the place in the shard's file that lists the locations of the group's pages.
pub type PageGroups = Vec<(u32, Extent)>;

/// The table of contents of a shard's checkpoint: its row log segments, its tables and its open transactions.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Manifest {
    /// The transactions that are prepared on this shard but not finished. Recovery reads their Prepare records even though
    /// they are below the checkpoint's LSN.
    pub open: Vec<TxnId>,
    pub segments: PageGroups,
    /// The number that the next new segment of the row log gets.
    pub next_segment: u32,
    pub tables: Vec<TableEntry>,
}

/// The entry for one table in a shard's checkpoint manifest.
#[derive(Clone, PartialEq, Debug)]
pub struct TableEntry {
    pub collection: Arc<Collection>,
    /// The amount of WAL, in bytes, to retain for the table's change streams. `None` if the table has no streams.
    pub emit: Option<NonZeroU64>,
    /// Whether the table was dropped and its rows still have to be freed.
    pub dropped: bool,
    pub set_aside: Option<SetAsideMark>,
    /// The saved cursor of the table's row id allocator. After a restart, the search for a free row id continues here. It
    /// is an index into the ids that belong to this shard, not a row id itself.
    pub next_id: u64,
    /// The root page of the key index.
    pub keys_root: u32,
    pub keys_len: u64,
    pub pages: PageGroups,
    pub locations: PageGroups,
    /// The table's columnar storage, if its engine stores columns.
    pub columns: Option<ColumnsEntry>,
    pub indexes: Vec<IndexEntry>,
}

/// The record of why a damaged table was set aside (taken out of service).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetAsideMark {
    pub why: String,
    /// Whether committed WAL records for the damaged table were skipped. If none were skipped, the next startup tries to
    /// load the table again.
    pub has_skipped: bool,
}

/// The entry in a checkpoint's table of contents that says where the pages of a table's columnar storage are.
#[derive(Clone, PartialEq, Debug)]
pub struct ColumnsEntry {
    pub heads: PageGroups,
    pub parts: PageGroups,
    /// The number to give to the next new page of column data. `parts` lists the existing pages.
    pub next: u32,
}

/// What a shard's checkpoint records about one index: its definition and, if it was saved, where its content is stored.
#[derive(Clone, PartialEq, Debug)]
pub struct IndexEntry {
    pub definition: Arc<Index>,
    pub index_snapshot: Option<SnapshotEntry>,
}

/// Describes the saved content of one index in a checkpoint: the index's own header bytes, and where the rest of its
/// data is in the shard's file.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotEntry {
    pub header: Vec<u8>,
    pub pages: Option<PageGroups>,
    /// The saved in-memory data of the index, which is divided into parts. Each pair is a part's id and the runs of blocks
    /// in the shard's file that store it.
    pub parts: Vec<(u64, Vec<Extent>)>,
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len).expect("a manifest's lists are bounded by the file");
    out.extend_from_slice(&len.to_le_bytes());
}

fn put_blob(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_tables(out: &mut Vec<u8>, tables: &PageGroups) {
    debug_assert!(tables.is_sorted_by(|a, b| a.0 < b.0), "page groups ascend");
    put_len(out, tables.len());
    for (number, table) in tables {
        out.extend_from_slice(&number.to_le_bytes());
        table.encode(out);
    }
}

fn put_step(out: &mut Vec<u8>, step: &SchemaRecord) {
    let mut bytes = Vec::new();
    encode_step(step, &mut bytes).expect("a definition that was logged can be encoded");
    put_blob(out, &bytes);
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let out = &mut Vec::new();
        put_len(out, self.open.len());
        for txn in &self.open {
            out.extend_from_slice(&txn.0.to_le_bytes());
        }
        put_tables(out, &self.segments);
        out.extend_from_slice(&self.next_segment.to_le_bytes());
        put_len(out, self.tables.len());
        self.tables.iter().for_each(|t| t.encode(out));
        std::mem::take(out)
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest> {
        let fields = &mut Fields::new(bytes);
        let manifest = Manifest {
            open: list(fields, |f| Ok(TxnId(f.u64()?)))?,
            segments: list(fields, table)?,
            next_segment: fields.u32()?,
            tables: list(fields, TableEntry::decode)?,
        };
        fields.end()?;
        Ok(manifest)
    }
}

impl TableEntry {
    /// Returns where the table's data is in the shard's file, as of this checkpoint. The first value locates the lists of
    /// its pages. The second locates the data that is stored outside pages.
    pub fn extents(&self) -> (PageGroups, Vec<Extent>) {
        let (mut groups, mut parts) = ([&self.pages[..], &self.locations[..]].concat(), Vec::new());
        if let Some(columns) = &self.columns {
            groups.extend(columns.heads.iter().chain(&columns.parts));
        }
        for snapshot in self
            .indexes
            .iter()
            .filter_map(|i| i.index_snapshot.as_ref())
        {
            let (own_groups, own_parts) = snapshot.extents();
            groups.extend(own_groups);
            parts.extend(own_parts);
        }
        (groups, parts)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_step(out, &SchemaRecord::Collection(self.collection.clone()));
        let emit = self.emit.map_or(0, NonZeroU64::get);
        out.extend_from_slice(&emit.to_le_bytes());
        match self.set_aside.as_ref().filter(|_| !self.dropped) {
            None => out.push(u8::from(self.dropped)),
            Some(mark) => {
                out.push(2 + u8::from(mark.has_skipped));
                put_text(out, &mark.why).expect("a reason is cut to REASON_CHARS_MAX");
            }
        }
        out.extend_from_slice(&self.next_id.to_le_bytes());
        out.extend_from_slice(&self.keys_root.to_le_bytes());
        out.extend_from_slice(&self.keys_len.to_le_bytes());
        put_tables(out, &self.pages);
        put_tables(out, &self.locations);
        assert_eq!(
            self.columns.is_some(),
            self.collection.engine.has_columns(),
            "a reader tells by the engine whether there are columns"
        );
        if let Some(columns) = &self.columns {
            put_tables(out, &columns.heads);
            put_tables(out, &columns.parts);
            out.extend_from_slice(&columns.next.to_le_bytes());
        }
        put_len(out, self.indexes.len());
        self.indexes.iter().for_each(|i| i.encode(out));
    }

    fn decode(fields: &mut Fields<'_>) -> Result<TableEntry> {
        let step = blob(fields)?;
        let (collection, unreadable) = match decode_step(step) {
            Ok(SchemaRecord::Collection(collection)) => (collection, None),
            Ok(_) => return Err(malformed("a table without its collection")),
            Err(failure) => {
                // The next checkpoint has the placeholder, which can be read.
                let mark = SetAsideMark {
                    has_skipped: true,
                    ..SetAsideMark::new(&failure)
                };
                (placeholder(step).ok_or(failure)?, Some(mark))
            }
        };
        let has_columns = collection.engine.has_columns();
        let (emit, state) = (NonZeroU64::new(fields.u64()?), fields.u8()?);
        let set_aside = match state {
            0 | 1 => None,
            2 | 3 if !collection.id.is_system() => Some(SetAsideMark {
                why: fields.text()?,
                has_skipped: state == 3,
            }),
            _ => return Err(malformed("an unknown state of a table")),
        };
        Ok(TableEntry {
            collection,
            emit,
            dropped: state == 1,
            set_aside: unreadable.or(set_aside),
            next_id: fields.u64()?,
            keys_root: fields.u32()?,
            keys_len: fields.u64()?,
            pages: list(fields, table)?,
            locations: list(fields, table)?,
            columns: if has_columns {
                Some(ColumnsEntry {
                    heads: list(fields, table)?,
                    parts: list(fields, table)?,
                    next: fields.u32()?,
                })
            } else {
                None
            },
            indexes: list(fields, IndexEntry::decode)?,
        })
    }
}

impl SnapshotEntry {
    /// Returns where the index's saved content is in the shard's file. The first value locates the lists of its pages. The
    /// second locates the data that it stores outside pages.
    pub fn extents(&self) -> (PageGroups, Vec<Extent>) {
        let parts = self.parts.iter().flat_map(|(_, extents)| extents);
        (
            self.pages.clone().unwrap_or_default(),
            parts.copied().collect(),
        )
    }
}

impl IndexEntry {
    fn encode(&self, out: &mut Vec<u8>) {
        put_step(out, &SchemaRecord::AddIndex(self.definition.clone()));
        out.push(u8::from(self.index_snapshot.is_some()));
        let Some(index_snapshot) = &self.index_snapshot else {
            return;
        };
        put_blob(out, &index_snapshot.header);
        out.push(u8::from(index_snapshot.pages.is_some()));
        if let Some(pages) = &index_snapshot.pages {
            put_tables(out, pages);
        }
        put_len(out, index_snapshot.parts.len());
        for (id, extents) in &index_snapshot.parts {
            out.extend_from_slice(&id.to_le_bytes());
            put_len(out, extents.len());
            extents.iter().for_each(|p| p.encode(out));
        }
    }

    fn decode(fields: &mut Fields<'_>) -> Result<IndexEntry> {
        let SchemaRecord::AddIndex(definition) = decode_step(blob(fields)?)? else {
            return Err(malformed("an index without its definition"));
        };
        let index_snapshot = if flag(fields)? {
            Some(SnapshotEntry {
                header: blob(fields)?.to_vec(),
                pages: if flag(fields)? {
                    Some(list(fields, table)?)
                } else {
                    None
                },
                parts: list(fields, |f| Ok((f.u64()?, list(f, extent)?)))?,
            })
        } else {
            None
        };
        Ok(IndexEntry {
            definition,
            index_snapshot,
        })
    }
}

fn flag(fields: &mut Fields<'_>) -> Result<bool> {
    match fields.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(malformed("a flag that is neither 0 nor 1")),
    }
}

fn blob<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8]> {
    let len = fields.u32()? as usize;
    fields.bytes(len)
}

/// A count (4 bytes) and as many items; each takes bytes, so a false count ends with them.
fn list<'a, T>(
    fields: &mut Fields<'a>,
    mut item: impl FnMut(&mut Fields<'a>) -> Result<T>,
) -> Result<Vec<T>> {
    (0..fields.u32()?).map(|_| item(fields)).collect()
}

fn extent(fields: &mut Fields<'_>) -> Result<Extent> {
    Extent::decode(fields.bytes(Extent::ENCODED)?).ok_or_else(|| malformed("an invalid extent"))
}

fn table(fields: &mut Fields<'_>) -> Result<(u32, Extent)> {
    let number = fields.u32()?;
    if number >= 1 << 23 {
        return Err(malformed("a page group number is out of range"));
    }
    Ok((number, extent(fields)?))
}

#[cfg(test)]
mod tests {
    use nodedb_types::schema::IndexState;
    use nodedb_types::{CollectionId, Engine, IndexId, SchemaVersion};

    use super::*;

    fn extent(block: u32) -> Extent {
        Extent {
            block,
            bytes: 9000,
            compressed: 0,
            crc: 5,
        }
    }

    fn root() -> Root {
        Root {
            database: 3,
            shard: ShardId(2),
            sequence: 9,
            lsn: Lsn(1000),
            clock: CommitTs(77),
            chain: ChainId {
                epoch: 4,
                core: CoreId(1),
            },
            from: Position::new(2, 4096),
            manifest: vec![extent(5), extent(8)],
        }
    }

    #[test]
    fn a_root_is_read_back_whole_or_not_at_all() {
        let bytes = root().encode().unwrap();
        assert_eq!(Root::decode(&bytes, 3, ShardId(2)), Some(root()));
        assert_eq!(Root::decode(&bytes, 4, ShardId(2)), None);
        assert_eq!(Root::decode(&bytes, 3, ShardId(1)), None);
        assert_eq!(Root::decode(&bytes[..4096], 3, ShardId(2)), None);
        for at in (0..bytes.len()).step_by(61).chain([12, 16, 130]) {
            let mut torn = bytes.clone();
            torn[at] ^= 1;
            assert_eq!(Root::decode(&torn, 3, ShardId(2)), None, "byte {at}");
        }
        let mut older = bytes.clone();
        older[8] = 4;
        assert_eq!(Root::other_version(&older), Some((4, false)));
        let crc = root_crc(&older);
        older[12..16].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(Root::other_version(&older), Some((4, true)));
        assert_eq!(Root::decode(&older, 3, ShardId(2)), None);
        let long = Root {
            manifest: vec![extent(5); 700],
            ..root()
        };
        assert!(long.encode().is_err());
    }

    fn manifest() -> Manifest {
        let collection = Arc::new(Collection {
            properties: Default::default(),
            id: CollectionId(1024),
            name: "things".into(),
            engine: Engine::DocumentStrict,
            checks: Vec::new(),
            references: Vec::new(),
            key_name: None,
            added: None,
            at_commit: Default::default(),
            access: Default::default(),
            policies: Default::default(),
            is_audited: false,
            materialized: None,
            triggers: Vec::new(),
            options: Vec::new(),
            comments: Default::default(),
            version: SchemaVersion(3),
            columns: Vec::new(),
            key: Vec::new(),
        });
        let definition = Arc::new(Index {
            properties: Default::default(),
            id: IndexId(4),
            name: "i".into(),
            collection: CollectionId(1024),
            method: "btree".into(),
            columns: vec![1],
            orders: Vec::new(),
            operator_class: None,
            options: Vec::new(),
            state: IndexState::Public,
            unique: None,
            condition: None,
            included: Vec::new(),
            comments: Default::default(),
        });
        let index_snapshot = SnapshotEntry {
            header: b"header".to_vec(),
            pages: Some(vec![(0, extent(40))]),
            parts: vec![(7, vec![extent(50), extent(60)]), (8, Vec::new())],
        };
        let plain = IndexEntry {
            definition: definition.clone(),
            index_snapshot: None,
        };
        let imaged = IndexEntry {
            definition,
            index_snapshot: Some(index_snapshot),
        };
        let table = TableEntry {
            collection,
            emit: NonZeroU64::new(5),
            dropped: false,
            set_aside: Some(SetAsideMark {
                why: "damage".to_owned(),
                has_skipped: true,
            }),
            next_id: 7,
            keys_root: 2,
            keys_len: 6,
            pages: vec![(0, extent(10))],
            locations: vec![(3, extent(20))],
            columns: None,
            indexes: vec![plain, imaged],
        };
        let columnar = TableEntry {
            collection: Arc::new(Collection {
                engine: Engine::Columnar,
                ..Collection::clone(&table.collection)
            }),
            columns: Some(ColumnsEntry {
                heads: vec![(0, extent(70))],
                parts: vec![(2, extent(80))],
                next: 1500,
            }),
            indexes: Vec::new(),
            ..table.clone()
        };
        Manifest {
            open: vec![TxnId(5)],
            segments: vec![(0, extent(30))],
            next_segment: 12,
            tables: vec![table, columnar],
        }
    }

    #[test]
    fn a_manifest_is_read_back_and_a_cut_one_is_refused() {
        let bytes = manifest().encode();
        assert_eq!(Manifest::decode(&bytes).unwrap(), manifest());
        for len in 0..bytes.len() {
            assert!(Manifest::decode(&bytes[..len]).is_err(), "{len} bytes");
        }
        for at in 0..bytes.len() {
            let mut other = bytes.clone();
            other[at] ^= 0xff;
            let _ = Manifest::decode(&other);
        }
    }
}
