//! Reads the rows of a table with their stamps, and its tombstones, in the form that peers compare.
//!
//! It checks no privileges. A row and its stamps are always read at one snapshot, because a counter's base is the
//! difference between the two.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use nodedb_bridge::plan::{Get, OutputColumn};
use nodedb_control::session::Session;
use nodedb_expr::expr::simple::value_bytes;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sync::merge::Stamps;
use nodedb_sync::peer::{Column, Erased, FormerName, Plain, Row, Wanted};
use nodedb_sync::to_json;
use nodedb_transaction::catalog::peer::CounterType;
use nodedb_transaction::catalog::sync::{shared_columns, stamps_key};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::execute::read;
use nodedb_transaction::persist::sync::erased::{self, key_hash};
use nodedb_transaction::persist::sync::{self, Data, Entry, PAGE_ROWS};
use nodedb_transaction::write::is_identical;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, DatabaseId, Result, ShardId, Value, budget, key, text};
use xxhash_rust::xxh3::xxh3_64;

use super::{ROW_BYTES, compute};
use crate::sync::values::row_at;
use crate::sync::{column, next_command};

/// Returns the positions of the shared columns outside of the key, in the order of their names.
pub(super) fn fields_of(table: &Collection) -> Vec<usize> {
    let mut fields = shared_columns(table);
    fields.retain(|at| !table.is_key(*at));
    fields.sort_unstable_by_key(|at| &table.columns[*at].name);
    fields
}

pub(super) fn described(table: &Collection, at: usize) -> Column {
    Column {
        name: table.columns[at].name.clone(),
        data_type: table.columns[at].data_type.name(),
        is_counter: CounterType::of(table, at).is_some(),
    }
}

/// Describes a table for a pull, without digests.
pub(super) fn wanted(table: &Collection) -> Wanted {
    let all = |columns: &[usize]| columns.iter().map(|at| described(table, *at)).collect();
    let former = |(at, name, until): &(usize, String, u64)| FormerName {
        name: name.clone(),
        until: *until,
        renamed: (!table.columns[*at].is_hidden).then(|| table.columns[*at].name.clone()),
    };
    let synced = table.properties.synced.as_ref();
    Wanted {
        since: synced.map_or(0, |own| own.epoch),
        former: (synced.iter().flat_map(|own| &own.former_names))
            .map(former)
            .collect(),
        schema: table.name.schema().to_owned(),
        name: (*table.name).to_owned(),
        key: all(&table.key),
        columns: all(&fields_of(table)),
        compared: Vec::new(),
        digests: None,
    }
}

fn formatted(value: &Value) -> String {
    let mut written = String::new();
    text::format(value, &mut written);
    written
}

fn key_texts(key: &[Value]) -> Vec<String> {
    key.iter().map(formatted).collect()
}

/// What a node stores for one key.
pub(super) struct Stored {
    pub key: Vec<Value>,
    /// The row's values in the columns [`Compared::selected`], if there is a row.
    pub values: Option<Vec<Value>>,
    pub stamps: Option<Entry>,
    /// The tombstone of a key that has neither a row nor stamps, if it has one.
    pub erased: Option<Erased>,
}

impl Stored {
    /// The approximate work of converting it, in bytes.
    pub fn bytes(&self) -> usize {
        let values: usize = self.values.iter().flatten().map(value_bytes).sum();
        ROW_BYTES + values + self.stamps.as_ref().map_or(0, |own| own.data.len())
    }
}

/// A row or a tombstone as a reply has it.
pub(super) struct Line {
    pub key_hash: u64,
    pub text: String,
}

impl Line {
    fn new(row: &Row) -> Line {
        Line {
            key_hash: key_hash(&row.key),
            text: to_json(row),
        }
    }

    pub fn hash(&self) -> u64 {
        xxh3_64(self.text.as_bytes())
    }
}

/// A table with the columns that two peers have in common.
pub(super) struct Compared {
    pub table: Arc<Collection>,
    pub database: DatabaseId,
    /// The position of each cell's column.
    pub fields: Vec<usize>,
    /// For each selected column outside of the key: its type, if it is a counter.
    counters: Vec<Option<CounterType>>,
    /// The key, the `fields`, and then the other shared columns.
    pub selected: Vec<usize>,
    /// For each position, the default that `ADD COLUMN` has given to the older rows, or NULL.
    added: Vec<Value>,
}

impl Compared {
    pub fn new(database: DatabaseId, table: Arc<Collection>, fields: Vec<usize>) -> Arc<Compared> {
        let others = fields_of(&table)
            .into_iter()
            .filter(|at| !fields.contains(at));
        let selected = Vec::from_iter(table.key.iter().chain(&fields).copied().chain(others));
        let counters = selected[table.key.len()..]
            .iter()
            .map(|at| CounterType::of(&table, *at));
        let added = |row: &Arc<[u8]>| RowView::new(row).ok()?.to_values(&table.types()).ok();
        Arc::new(Compared {
            added: table.added.as_ref().and_then(added).unwrap_or_default(),
            database,
            counters: counters.collect(),
            selected,
            fields,
            table,
        })
    }

    /// Returns the position of a cell's column. The cells after the compared ones are those of the other shared columns.
    pub fn position(&self, cell: usize) -> usize {
        self.selected[self.table.key.len() + cell]
    }

    /// Returns for each compared column its largest value, if it is a counter.
    pub fn counter_limits(&self) -> Vec<Option<i128>> {
        let counters = self.counters[..self.fields.len()].iter();
        counters.map(|own| own.map(|own| own.value_max)).collect()
    }

    fn types(&self) -> Vec<DataType> {
        let type_of = |at: &usize| self.table.columns[*at].data_type;
        self.selected.iter().map(type_of).collect()
    }

    pub fn stamps_key(&self, key: &[Value]) -> Result<Vec<u8>> {
        Ok(stamps_key(self.database, &self.table, &key::of_all(key)?))
    }

    /// Returns the state of a key in the first `cells` selected columns after the key, and its stamps.
    pub fn state(&self, stored: &Stored, cells: usize) -> Result<(Row, Stamps)> {
        let stamps: Stamps =
            (stored.stamps.as_ref()).map_or_else(|| Ok(Stamps::default()), Entry::parse)?;
        let key = key_texts(&stored.key);
        let Some(values) = &stored.values else {
            let row = match &stored.erased {
                Some(erased) => erased.with_key(key),
                None => stamps.peers.absent(key),
            };
            return Ok((row, stamps));
        };
        let (mut plain, mut filled) = (Vec::with_capacity(cells), Vec::new());
        for (cell, value) in values[key.len()..].iter().take(cells).enumerate() {
            let at = self.position(cell);
            let added = self.added.get(at).filter(|own| !own.is_null());
            filled.extend(added.filter(|own| is_identical(own, value)).map(|_| at));
            plain.push((
                at,
                match self.counters[cell] {
                    Some(counter) => Plain::Count(counter.units(value)?),
                    None => Plain::Text((!value.is_null()).then(|| formatted(value))),
                },
            ));
        }
        let since = (self.table.properties.synced.as_ref()).map_or(0, |own| own.epoch);
        Ok((stamps.peers.present(key, plain, since, &filled), stamps))
    }

    /// Converts the value of the cell with this index to its column's type.
    pub fn value(&self, cell: usize, plain: &Plain) -> Result<Value> {
        match (plain, self.counters[cell]) {
            (Plain::Count(units), Some(counter)) => counter.value(*units),
            (Plain::Text(Some(written)), _) => self.parse(self.position(cell), written),
            _ => Ok(Value::Null),
        }
    }

    /// Parses a value of a column, and returns it as the table stores it.
    pub fn parse(&self, at: usize, written: &str) -> Result<Value> {
        let data_type = &self.table.columns[at].data_type;
        let mut value = text::parse(written, data_type)?;
        if let (Value::Text(text), DataType::Char(_)) = (&mut value, data_type) {
            text.truncate(text.trim_end_matches(' ').len());
        }
        Ok(value)
    }

    /// Reads what is stored for these keys, which must differ, in their order.
    pub async fn look_up(&self, session: &Session, keys: Vec<Vec<Value>>) -> Result<Vec<Stored>> {
        let context = next_command(session);
        let (statement, _snapshot) = context.snapshot();
        let encoded = keys.iter().map(key::of_all).collect::<Result<Vec<_>>>()?;
        let placed = |key: &Vec<u8>| (context.shard_of(&self.table, key), key[..].into());
        let get = Get {
            collection: self.table.id,
            keys: encoded.iter().map(placed).collect(),
            filter: None,
            output: (self.selected.iter().copied())
                .map(OutputColumn::Column)
                .collect(),
        };
        let (types, mut rows) = (self.types(), BTreeMap::new());
        for batch in Box::pin(read::fetch(&context, &statement, get)).await? {
            for row in 0..batch.num_rows() {
                let values = row_at(&batch, row, &types)?;
                rows.insert(key::of_all(&values[..self.table.key.len()])?, values);
            }
        }
        let stored = |(key, encoded): (Vec<Value>, &Vec<u8>)| Stored {
            key,
            values: rows.remove(encoded),
            stamps: None,
            erased: None,
        };
        let mut all = Vec::from_iter(keys.into_iter().zip(&encoded).map(stored));
        self.add_stamps(session, &statement, &mut all).await?;
        let unknown = (all.iter_mut()).filter(|own| own.values.is_none() && own.stamps.is_none());
        let unknown = unknown.map(|own| Ok((erased::id_of(&key_texts(&own.key)), own)));
        let unknown: Vec<_> = budget::scope(|| unknown.collect())?;
        let (prefix, ids) = (
            erased::prefix(self.database, &self.table),
            unknown.iter().map(|own| own.0),
        );
        let mut found = erased::read(session.worker(), &statement, &prefix, ids).await?;
        for (id, own) in unknown {
            own.erased = found.remove(&id);
        }
        Ok(all)
    }

    async fn add_stamps(
        &self,
        session: &Session,
        statement: &Arc<nodedb_bridge::request::Statement>,
        all: &mut [Stored],
    ) -> Result<()> {
        let keys = all.iter().map(|own| self.stamps_key(&own.key));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let entries = sync::get(session.worker(), statement, &keys, Data::With).await?;
        let mut entries =
            BTreeMap::from_iter(entries.into_iter().map(|own| (own.key.clone(), own)));
        for (own, key) in all.iter_mut().zip(&keys) {
            own.stamps = entries.remove(key);
        }
        Ok(())
    }

    /// Returns the lines of the keys that have a row or a tombstone.
    pub async fn lines(self: &Arc<Self>, session: &Session, all: Vec<Stored>) -> Result<Vec<Line>> {
        let (this, bytes) = (self.clone(), all.iter().map(Stored::bytes).sum());
        compute(session, bytes, move || {
            let mut lines = Vec::with_capacity(all.len());
            for stored in &all {
                let (row, _) = this.state(stored, this.fields.len())?;
                lines.extend((row.life > 0).then(|| Line::new(&row)));
            }
            Ok(lines)
        })
        .await
    }

    /// Calls `each` for all rows and tombstones whose key has a hash that `is_wanted` accepts. The session must be in a
    /// transaction with one snapshot.
    pub async fn scan(
        self: &Arc<Self>,
        session: &Session,
        is_wanted: &dyn Fn(u64) -> bool,
        each: &mut dyn FnMut(Line) -> Result<()>,
    ) -> Result<()> {
        let (table, width) = (&self.table, self.table.key.len());
        let columns = &self.selected[..width + self.fields.len()];
        let list = Sql::list(columns.iter().map(|at| column(table, *at)));
        let query = sql!("SELECT {} FROM {}", list, Sql::relation(&table.name));
        let mut context = next_command(session);
        let (statement, _snapshot) = context.snapshot();
        let plan = RunAs::owner_of(table).plan(&mut context, &query, Vec::new())?;
        let mut batches = read::start(context, plan).await?;
        let (types, deadline) = (self.types(), session.deadline());
        while let Some(batch) = deadline.guard(batches.next()).await?.transpose()? {
            for from in (0..batch.num_rows()).step_by(PAGE_ROWS) {
                let mut page = Vec::new();
                for row in from..batch.num_rows().min(from + PAGE_ROWS) {
                    let values = row_at(&batch, row, &types)?;
                    let key = values[..width].to_vec();
                    if is_wanted(key_hash(&budget::scope(|| Ok(key_texts(&key)))?)) {
                        page.push(Stored {
                            key,
                            values: Some(values),
                            stamps: None,
                            erased: None,
                        });
                    }
                }
                self.add_stamps(session, &statement, &mut page).await?;
                (self.lines(session, page).await?.into_iter()).try_for_each(&mut *each)?;
                deadline.check()?;
            }
        }
        drop(batches);
        let (worker, prefix) = (session.worker(), stamps_key(self.database, table, &[]));
        for shard in (0..worker.node.config.shards).map(ShardId) {
            let mut after = Some(Vec::new());
            while let Some(key) = after {
                let page = sync::page_of(worker, &statement, shard, (&prefix, &key), Data::Without)
                    .await?;
                after = page.get(PAGE_ROWS - 1).map(|last| last.key.clone());
                // Of the stamps, only tombstones have this mark.
                let keys = Vec::from_iter(
                    page.into_iter()
                        .filter(|own| own.expires)
                        .map(|own| own.key),
                );
                let entries = sync::get(worker, &statement, &keys, Data::With).await?;
                let lines = compute(session, ROW_BYTES * keys.len(), move || {
                    tombstones(&entries)
                })
                .await?;
                let mut wanted = lines.into_iter().filter(|line| is_wanted(line.key_hash));
                wanted.try_for_each(&mut *each)?;
                deadline.check()?;
            }
        }
        let prefix = erased::prefix(self.database, table);
        sync::scan(worker, &statement, (&prefix, Data::With), |entry| {
            deadline.check()?;
            let erased: Erased = entry.parse()?;
            let (key_hash, text) = (erased.id.0.into(), to_json(&erased));
            if is_wanted(key_hash) {
                each(Line { key_hash, text })?;
            }
            Ok(())
        })
        .await
    }
}

fn tombstones(entries: &[Entry]) -> Result<Vec<Line>> {
    let mut lines = Vec::new();
    for entry in entries {
        let stamps: Stamps = entry.parse()?;
        lines.extend(stamps.peers.tombstone().as_ref().map(Line::new));
    }
    Ok(lines)
}
