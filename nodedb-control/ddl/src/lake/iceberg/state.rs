//! The rows of `sys.iceberg`: what the refreshes have published, and the copies that the next one may reuse.
//!
//! | key | summary | details |
//! |---|---|---|
//! | `copy/database/collection/snapshot` | a [`Copied`] leaf | |
//! | `number/database/0/0` | the number of the last refresh | |
//! | `sets/database/table/number` | | the folders of the newest snapshot's file sets |
//! | `snapshot/database/table/number` | the time of a [`Retained`] snapshot | its entry, its folder and the sets that it has replaced |
//! | `table/database/table/number` | the [`Current`] snapshot | the text of its metadata |
//!
//! A table is named by its first id. Except for the number, a row never changes and its key is never used again. So
//! [`expire`] needs no lock: it reads rows, then the catalog, and deletes only rows that it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{RowWrite, Source};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::system::{ICEBERG, corrupt, text};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::{parts, store};
use nodedb_types::file_set::FileSet;
use nodedb_types::{CollectionId, CommitTs, DatabaseId, Failure, Result, Value};
use serde_json::{Value as Json, from_value, json};

use super::option;

/// How long a snapshot is kept after the next one has replaced it, in microseconds.
const KEPT_US: i64 = 24 * 60 * 60 * 1_000_000;
/// The most snapshots that a table keeps. Each metadata file lists all of them.
const SNAPSHOTS_MAX: usize = 1500;

/// The kinds of rows, in the order of their keys.
const COPY: &str = "copy";
const NUMBER: &str = "number";
const SETS: &str = "sets";
const SNAPSHOT: &str = "snapshot";
const TABLE: &str = "table";

fn malformed() -> Failure {
    corrupt("sys.iceberg")
}

/// The key of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Key {
    kind: &'static str,
    database: DatabaseId,
    table: CollectionId,
    number: u64,
}

impl Key {
    fn new(kind: &'static str, worker: &Worker, table: CollectionId, number: u64) -> Key {
        Key {
            kind,
            database: worker.database(),
            table,
            number,
        }
    }

    fn value(&self) -> Value {
        let (kind, number) = (self.kind, self.number);
        let (database, table) = (self.database.0, self.table.0);
        Value::Text(format!("{kind}/{database:08x}/{table:08x}/{number:016x}"))
    }

    fn parse(key: &str) -> Option<Key> {
        let [kind, database, table, number] = Vec::from_iter(key.split('/'))[..] else {
            return None;
        };
        let mut kinds = [COPY, NUMBER, SETS, SNAPSHOT, TABLE].into_iter();
        Some(Key {
            kind: kinds.find(|own| *own == kind)?,
            database: DatabaseId(u32::from_str_radix(database, 16).ok()?),
            table: CollectionId(u32::from_str_radix(table, 16).ok()?),
            number: u64::from_str_radix(number, 16).ok()?,
        })
    }

    fn deletion(&self) -> Result<RowWrite> {
        store::row_delete(&self.value())
    }

    fn row(&self, summary: &Json, details: String) -> [Value; 3] {
        [self.value(), summary.to_string().into(), details.into()]
    }
}

struct Row {
    key: Key,
    summary: Json,
    /// It is empty unless it was asked for.
    details: String,
}

/// Whether a read includes the details of the rows, which can be large.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Details {
    With,
    Without,
}

/// Reads the rows in a range of keys at one new snapshot, in the order of their keys.
async fn read(worker: &Worker, range: [Bound<Value>; 2], details: Details) -> Result<Vec<Row>> {
    let ([low, high], width) = (range, 2 + usize::from(details == Details::With));
    let keys = Source::Keys(ordered::Op::Range { low, high });
    let rows = store::read(worker, ICEBERG, Some(keys), width, None).await?;
    let parse = |row: Vec<Value>| {
        Ok(Row {
            key: Key::parse(text(&row[0])?).ok_or_else(malformed)?,
            summary: serde_json::from_str(text(&row[1])?).map_err(|_| malformed())?,
            details: row.get(2).map_or(Ok(""), text)?.to_owned(),
        })
    };
    rows.into_iter().map(parse).collect()
}

/// The range of the keys of one kind, for one table or for all tables of the worker's database.
fn range(kind: &'static str, worker: &Worker, table: Option<CollectionId>) -> [Bound<Value>; 2] {
    let key = |id, number| Key::new(kind, worker, table.unwrap_or(CollectionId(id)), number);
    [key(0, 0), key(u32::MAX, u64::MAX)].map(|key| Bound::Included(key.value()))
}

/// The rows of a leaf table at one MVCC snapshot, as a file set.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Copied {
    /// The id of the leaf. A rewrite gives it another one.
    pub collection: CollectionId,
    pub snapshot: CommitTs,
    pub set: FileSet,
    /// For each field of the set, the position of its column in the leaf.
    pub positions: Vec<usize>,
    /// For each field of the set, a hash of its type.
    pub types: Vec<u64>,
}

impl Copied {
    fn key(&self, worker: &Worker) -> Key {
        Key::new(COPY, worker, self.collection, self.snapshot.0)
    }

    pub fn insertion(&self, worker: &Worker) -> Result<RowWrite> {
        let summary = json!([self.set.to_json(), self.positions, self.types]);
        store::row_write(ICEBERG, &self.key(worker).row(&summary, String::new()))
    }

    pub fn deletion(&self, worker: &Worker) -> Result<RowWrite> {
        self.key(worker).deletion()
    }

    fn of(row: Row) -> Result<Copied> {
        let (set, positions, types): (Json, _, _) =
            from_value(row.summary).map_err(|_| malformed())?;
        let set = FileSet::from_json(&set).ok_or_else(malformed)?;
        Ok(Copied {
            collection: row.key.table,
            snapshot: CommitTs(row.key.number),
            set,
            positions,
            types,
        })
    }
}

/// Reads the copies of the worker's database. A leaf has at most one.
pub(super) async fn copies(worker: &Worker) -> Result<BTreeMap<CollectionId, Copied>> {
    let rows = read(worker, range(COPY, worker, None), Details::Without).await?;
    let by_leaf = |row: Row| Ok((row.key.table, Copied::of(row)?));
    rows.into_iter().map(by_leaf).collect()
}

/// Returns the number of the database's next refresh, and the write that records it.
pub(super) async fn next_number(worker: &Worker) -> Result<(u64, RowWrite)> {
    let rows = read(worker, range(NUMBER, worker, None), Details::Without).await?;
    let last = rows.first().map_or(Some(0), |row| row.summary.as_u64());
    let number = last.ok_or_else(malformed)? + 1;
    let row = Key::new(NUMBER, worker, CollectionId(0), 0).row(&json!(number), String::new());
    Ok((number, store::row_put(ICEBERG, &row)?))
}

/// The tag of the refresh with this number.
pub fn tag(number: u64) -> String {
    format!("r{number}")
}

/// A snapshot of a table whose files are kept.
pub(super) struct Retained {
    pub number: u64,
    pub time_us: i64,
    /// What the metadata of later snapshots says about it.
    pub entry: String,
    /// The folder of its metadata.
    pub folder: String,
    /// The folders of the file sets that the previous snapshot has and this one lacks. Only the newest snapshot has a full
    /// list, so the rows do not grow with the product of snapshots and partitions (B1).
    pub replaced: Vec<String>,
}

impl Retained {
    pub fn insertion(&self, worker: &Worker, table: CollectionId) -> Result<RowWrite> {
        let details = json!([self.entry, self.folder, self.replaced]).to_string();
        let row = Key::new(SNAPSHOT, worker, table, self.number).row(&json!(self.time_us), details);
        store::large_row_write(ICEBERG, &row)
    }

    fn of(row: &Row) -> Result<Retained> {
        let (entry, folder, replaced) =
            serde_json::from_str(&row.details).map_err(|_| malformed())?;
        Ok(Retained {
            number: row.key.number,
            time_us: row.summary.as_i64().ok_or_else(malformed)?,
            entry,
            folder,
            replaced,
        })
    }
}

/// Reads the snapshots of a table that [`expire`] would keep after one more has been added, oldest first.
pub(super) async fn retained(worker: &Worker, table: CollectionId) -> Result<Vec<Retained>> {
    let rows = read(worker, range(SNAPSHOT, worker, Some(table)), Details::With).await?;
    let times = rows.iter().map(|row| row.summary.as_i64());
    let times = Vec::from_iter(times.chain([None]));
    let expired = expired_count(&times, settled_us(worker));
    rows.iter().skip(expired).map(Retained::of).collect()
}

/// Returns the writes that make `sets` the folders of a table's newest snapshot, and the folders that it then no longer has.
pub(super) async fn replace_sets(
    worker: &Worker,
    table: CollectionId,
    number: u64,
    sets: &BTreeSet<String>,
) -> Result<(Vec<RowWrite>, Vec<String>)> {
    let row = Key::new(SETS, worker, table, number).row(&Json::Null, json!(sets).to_string());
    let (mut writes, mut replaced) = (vec![store::large_row_write(ICEBERG, &row)?], Vec::new());
    for old in read(worker, range(SETS, worker, Some(table)), Details::With).await? {
        writes.push(old.key.deletion()?);
        replaced.extend(sets_of(&old)?);
    }
    replaced.retain(|own| !sets.contains(own));
    Ok((writes, replaced))
}

fn sets_of(row: &Row) -> Result<Vec<String>> {
    serde_json::from_str(&row.details).map_err(|_| malformed())
}

fn settled_us(worker: &Worker) -> i64 {
    worker.node.clock.settled_us(KEPT_US.into())
}

/// Returns how many of a table's oldest snapshots have expired. `times` are the times of all of them, oldest first.
/// `None` is a snapshot that is being written.
fn expired_count(times: &[Option<i64>], now_us: i64) -> usize {
    let is_old = |replaced: &&Option<i64>| replaced.is_some_and(|at| at < now_us - KEPT_US);
    let old = times.iter().skip(1).take_while(is_old).count();
    old.max(times.len().saturating_sub(SNAPSHOTS_MAX))
}

/// The newest snapshot of a table.
#[derive(Clone, PartialEq, Debug)]
pub struct Current {
    pub number: u64,
    pub time_us: i64,
    /// The URL of its metadata file.
    pub location: String,
    pub rows: u64,
    /// The size of its Parquet files.
    pub bytes: u64,
    pub(super) uuid: u128,
    /// The number of the oldest snapshot that its metadata lists.
    pub(super) oldest: u64,
    /// The writer's id and the location of the tablespace.
    pub(super) origin: (u64, String),
    /// The id of each field, with the spelling of its type.
    pub(super) types: Vec<(u32, String)>,
}

impl Current {
    pub(super) fn insertion(
        &self,
        worker: &Worker,
        table: CollectionId,
        metadata: String,
    ) -> Result<RowWrite> {
        let shown = json!([self.time_us, self.location, self.rows, self.bytes]);
        let uuid = self.uuid.to_string();
        let summary = json!([shown, uuid, self.oldest, self.origin, self.types]);
        let row = Key::new(TABLE, worker, table, self.number).row(&summary, metadata);
        store::large_row_write(ICEBERG, &row)
    }

    pub(super) fn deletion(&self, worker: &Worker, table: CollectionId) -> Result<RowWrite> {
        Key::new(TABLE, worker, table, self.number).deletion()
    }

    fn of(number: u64, summary: Json) -> Result<Current> {
        let (shown, uuid, oldest, origin, types): (_, String, _, _, _) =
            from_value(summary).map_err(|_| malformed())?;
        let (time_us, location, rows, bytes) = shown;
        Ok(Current {
            number,
            time_us,
            location,
            rows,
            bytes,
            uuid: uuid.parse().map_err(|_| malformed())?,
            oldest,
            origin,
            types,
        })
    }
}

/// Reads the newest snapshots of the tables of the worker's database, by their first ids. Some of these tables may no
/// longer be published.
pub async fn current(worker: &Worker) -> Result<BTreeMap<CollectionId, Current>> {
    let rows = read(worker, range(TABLE, worker, None), Details::Without).await?;
    let by_table = |row: Row| Ok((row.key.table, Current::of(row.key.number, row.summary)?));
    rows.into_iter().map(by_table).collect()
}

/// The newest metadata of a table.
pub struct Metadata {
    /// The URL of its file.
    pub location: String,
    text: String,
    /// The number of the oldest snapshot that is retained, if the text lists older ones.
    retained_from: Option<u64>,
}

impl Metadata {
    /// Reads the metadata of the table with this first id. Returns `None` before the table's first refresh.
    pub async fn read(worker: &Worker, table: CollectionId) -> Result<Option<Metadata>> {
        let mut rows = read(worker, range(TABLE, worker, Some(table)), Details::With).await?;
        let Some(row) = rows.pop() else {
            return Ok(None);
        };
        let current = Current::of(row.key.number, row.summary)?;
        let snapshots = range(SNAPSHOT, worker, Some(table));
        let retained = read(worker, snapshots, Details::Without).await?;
        let first = retained.first().map(|row| row.key.number);
        Ok(Some(Metadata {
            location: current.location,
            text: row.details,
            retained_from: first.filter(|first| *first > current.oldest),
        }))
    }

    /// Returns the metadata as JSON, without the snapshots that have expired since it was written.
    pub fn into_text(self) -> Result<String> {
        let Some(first) = self.retained_from else {
            return Ok(self.text);
        };
        let mut metadata: Json = serde_json::from_str(&self.text).map_err(|_| malformed())?;
        let first = first.min(metadata["current-snapshot-id"].as_u64().unwrap_or(0));
        let is_retained = |own: &Json| own["snapshot-id"].as_u64() >= Some(first);
        for name in ["snapshots", "snapshot-log", "refs"] {
            match metadata.get_mut(name) {
                Some(Json::Array(all)) => all.retain(is_retained),
                Some(Json::Object(all)) => all.retain(|_, own| is_retained(own)),
                _ => {}
            }
        }
        Ok(metadata.to_string())
    }
}

/// Returns the folders that the retained snapshots and the copies of all databases name, as of one new MVCC snapshot.
pub async fn named_locations(worker: &Worker) -> Result<BTreeSet<String>> {
    let before_tables = [Bound::Unbounded, Bound::Excluded(TABLE.into())];
    named_by(read(worker, before_tables, Details::With).await?)
}

/// Returns the folders that `rows` name. They must be in the order of their keys.
fn named_by(rows: Vec<Row>) -> Result<BTreeSet<String>> {
    let (mut all, mut previous) = (BTreeSet::new(), None);
    for row in rows {
        match row.key.kind {
            COPY => all.extend([Copied::of(row)?.set.location]),
            SETS => all.extend(sets_of(&row)?),
            SNAPSHOT => {
                let (snapshot, table) = (Retained::of(&row)?, (row.key.database, row.key.table));
                all.insert(snapshot.folder);
                // What the oldest snapshot has replaced belongs to one that has expired.
                if previous.replace(table) == Some(table) {
                    all.extend(snapshot.replaced);
                }
            }
            _ => {}
        }
    }
    Ok(all)
}

/// Deletes the snapshots that have expired in any database, and the state of the tables that are no longer published.
/// A sweep can then delete their files. It is safe while a refresh runs.
pub async fn expire(worker: &Worker) -> Result<()> {
    let everything = [Bound::Unbounded, Bound::Unbounded];
    let rows = read(worker, everything, Details::Without).await?;
    let (mut deletions, now_us) = (Vec::new(), settled_us(worker));
    for rows in rows.chunk_by(|a, b| (a.key.kind, a.key.database) == (b.key.kind, b.key.database)) {
        let Key { kind, database, .. } = rows[0].key;
        let catalog = worker.node.catalogs.get(database);
        let wanted = catalog.map_or_else(BTreeSet::new, |own| wanted_ids(&own.load(), kind));
        for rows in rows.chunk_by(|a, b| a.key.table == b.key.table) {
            let times = Vec::from_iter(rows.iter().map(|row| row.summary.as_i64()));
            let expired = match kind {
                _ if !wanted.contains(&rows[0].key.table) => rows.len(),
                SNAPSHOT => expired_count(&times, now_us),
                _ => 0,
            };
            deletions.extend(rows[..expired].iter().map(|row| row.key));
        }
    }
    // The rows of tables go first, so that the catalog never offers a snapshot whose files may be deleted.
    // The lists of sets go last, because the snapshots rely on them.
    deletions.sort_by_key(|key| (key.kind != TABLE, key.kind == SETS));
    for keys in deletions.chunks(parts::ROWS_AT_A_TIME) {
        let writes = keys.iter().map(Key::deletion).collect::<Result<_>>()?;
        store::write(worker, ICEBERG, writes).await?;
    }
    Ok(())
}

/// Returns the ids whose rows of this kind a database still needs.
fn wanted_ids(catalog: &Snapshot, kind: &str) -> BTreeSet<CollectionId> {
    let tables = option::published(catalog).filter(|_| catalog.tablespace().is_some());
    match kind {
        NUMBER => [CollectionId(0)].into(),
        COPY => {
            let leaves = tables.flat_map(|table| catalog.leaves(table));
            leaves.map(|leaf| leaf.id).collect()
        }
        _ => tables.map(|table| table.first_id()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_expires_a_day_after_it_was_replaced() {
        let days = |days: &[i64]| Vec::from_iter(days.iter().map(|day| Some(day * KEPT_US)));
        let now_us = 10 * KEPT_US + 1;
        assert_eq!(expired_count(&days(&[1]), now_us), 0, "the newest stays");
        assert_eq!(expired_count(&days(&[1, 10]), now_us), 0);
        assert_eq!(expired_count(&days(&[1, 2, 9, 10]), now_us), 2);
        assert_eq!(expired_count(&[Some(0), Some(1), None], now_us), 1);
        assert_eq!(expired_count(&[None; SNAPSHOTS_MAX + 2], now_us), 2);
    }

    #[test]
    fn a_replaced_set_is_named_until_the_previous_snapshot_has_expired() -> Result<()> {
        let row = |kind, table, number, details: Json| Row {
            key: Key {
                kind,
                database: DatabaseId(1),
                table: CollectionId(table),
                number,
            },
            summary: json!(0),
            details: details.to_string(),
        };
        let rows = vec![
            row(SETS, 1, 3, json!(["c"])),
            row(SNAPSHOT, 1, 2, json!(["", "m2", ["a"]])),
            row(SNAPSHOT, 1, 3, json!(["", "m3", ["b"]])),
            row(SNAPSHOT, 2, 3, json!(["", "n3", ["x"]])),
        ];
        assert_eq!(
            Vec::from_iter(named_by(rows)?),
            ["b", "c", "m2", "m3", "n3"]
        );
        Ok(())
    }

    #[test]
    fn served_metadata_lacks_expired_snapshots() -> Result<()> {
        let of = |ids: &[u64]| {
            let all = Vec::from_iter(ids.iter().map(|id| json!({"snapshot-id": id})));
            let refs = Json::from_iter(ids.iter().map(|id| (tag(*id), json!({"snapshot-id": id}))));
            json!({"current-snapshot-id": 9, "snapshots": all, "snapshot-log": all, "refs": refs})
        };
        let metadata = Metadata {
            location: String::new(),
            text: of(&[3, 7, 9]).to_string(),
            retained_from: Some(7),
        };
        assert_eq!(metadata.into_text()?, of(&[7, 9]).to_string());
        Ok(())
    }
}
