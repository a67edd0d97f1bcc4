//! Handles the rows of large statements in steps: assigns ids, groups effects by table, encodes
//! them and frees them.
//!
//! Each of these takes a millisecond for a few thousand rows, so each is spread over turns (P2).
//! Only the append to the log is done at once.

use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;

use nodedb_types::{Result, SchemaVersion, Surrogate};

use super::commit::Part;
use super::state::State;
use crate::chunks::SplitMap;
use crate::shard::effect::{self, RowEffect};
use crate::shard::insert::Inserts;
use crate::shard::intent::IntentOwner;
use crate::shard::table::Table;
use crate::store::ids::IdRun;

/// Units for placing or locking a row, and for freeing its memory.
const ROW_UNITS: u32 = 2;
/// Units for looking at ids that are in use.
const LOOK_UNITS: u32 = 10;
/// Units for giving back one of the maps of a [`SplitMap`], were it full.
const MAP_UNITS: u32 = 100;
/// Bytes that cost a unit to encode.
const COPY_BYTES_PER_UNIT: usize = 1024;
/// Bytes encoded between two looks at the budget.
const ENCODED_AT_ONCE: usize = 8 << 10;
/// So few rows are given back at once.
const FEW: usize = 16;
/// Up to so many tables are looked through one by one.
const TABLES_IN_A_ROW: usize = 8;

/// A row change that has passed its checks and is locked by a write intent.
pub trait CheckedRow {
    fn table(&self) -> &Rc<Table>;
    fn schema(&self) -> SchemaVersion;
    /// The row id, or `None` for a new row that has not got one yet.
    fn surrogate(&self) -> Option<Surrogate>;
    /// Assigns the row id `surrogate` to a newly inserted row, and records it in the row's write intent, which `owner`
    /// holds.
    fn name(&mut self, surrogate: Surrogate, owner: &Rc<IntentOwner>);
    fn effect(&self) -> RowEffect;
}

/// The tables of a statement in the order in which they came; one of each shard and collection.
#[derive(Default)]
struct Tables {
    list: Vec<(Rc<Table>, usize)>,
    places: HashMap<*const Table, usize>,
}

impl Tables {
    fn find(&self, table: &Rc<Table>) -> Option<usize> {
        let mut first = self.list.iter().take(TABLES_IN_A_ROW);
        let place = || self.places.get(&Rc::as_ptr(table)).copied();
        first
            .position(|(known, _)| Rc::ptr_eq(known, table))
            .or_else(place)
    }

    /// Counts a row of the table.
    fn count(&mut self, table: &Rc<Table>) {
        match self.find(table) {
            Some(at) => self.list[at].1 += 1,
            None => {
                if self.list.len() >= TABLES_IN_A_ROW {
                    self.places.insert(Rc::as_ptr(table), self.list.len());
                }
                self.list.push((table.clone(), 1));
            }
        }
    }
}

impl State {
    async fn tables_of<R: CheckedRow>(&self, rows: &[R]) -> Tables {
        let mut tables = Tables::default();
        for row in rows {
            tables.count(row.table());
            if rows.len() > FEW {
                self.spend(1).await;
            }
        }
        tables
    }

    /// Allocates a row id for each newly inserted row in `rows`, and records it in the row's write intent, which `owner`
    /// holds. Fails if a table has run out of row ids.
    pub async fn give_surrogates<R: CheckedRow>(
        &self,
        rows: &mut [R],
        owner: &Rc<IntentOwner>,
    ) -> Result<()> {
        let many = rows.len() > FEW;
        for row in rows.iter_mut().filter(|r| r.surrogate().is_none()) {
            let id = loop {
                match row.table().take_id() {
                    Ok(Some(id)) => break id,
                    Ok(None) => self.spend(LOOK_UNITS).await,
                    Err(full) if !self.release_some(row.table()).await => return Err(full),
                    Err(_) => {}
                }
            };
            row.name(id, owner);
            if many {
                self.spend(ROW_UNITS).await;
            }
        }
        Ok(())
    }

    /// Allocates row ids for up to `most` new rows of a table. The caller must reserve them in the same turn.
    pub async fn take_ids(&self, table: &Table, most: u32) -> Result<IdRun> {
        loop {
            match table.take_ids(most) {
                Ok(Some(ids)) => return Ok(ids),
                Ok(None) => self.spend(LOOK_UNITS).await,
                Err(full) if !self.release_some(table).await => return Err(full),
                Err(_) => {}
            }
        }
    }

    /// Groups the changes of validated rows by table, with one `Part` for each table. The rows stay locked by their write
    /// intents while this runs.
    pub async fn parts_of<R: CheckedRow>(&self, rows: &[R]) -> Vec<Part> {
        let tables = self.tables_of(rows).await;
        let mut parts: Vec<Option<Part>> = tables.list.iter().map(|_| None).collect();
        for row in rows {
            let at = tables.find(row.table()).expect("it was counted");
            let part = parts[at].get_or_insert_with(|| Part {
                effects: Vec::with_capacity(tables.list[at].1),
                ..Part::new(row.table().clone(), row.schema())
            });
            let effect = row.effect();
            part.has_large |= effect.is_large();
            part.effects.push(effect);
            if rows.len() > FEW {
                self.spend(ROW_UNITS).await;
            }
        }
        parts.into_iter().flatten().collect()
    }

    /// Encodes row changes (`effects`) and appends them to the payload of a WAL record.
    pub async fn encode(&self, effects: &[RowEffect], payload: &mut Vec<u8>) {
        effect::encode_count(effects.len(), payload);
        let mut looked = payload.len();
        for effect in effects {
            effect::encode(effect, payload);
            let bytes = payload.len() - looked;
            if bytes >= ENCODED_AT_ONCE {
                looked = payload.len();
                self.spend((bytes / COPY_BYTES_PER_UNIT) as u32).await;
            }
        }
    }

    /// Encodes the new rows of a load as the payload of a WAL record.
    pub async fn encode_inserts(&self, inserts: &Inserts) -> Vec<u8> {
        let bytes = 4 + inserts.bytes() + inserts.count() * effect::EFFECT_OVERHEAD;
        let mut payload = Vec::with_capacity(bytes);
        effect::encode_count(inserts.count(), &mut payload);
        for (id, row) in inserts.rows() {
            effect::insert(id, row.key, row.row).encode(&mut payload);
            let units = 1 + (row.row.len() / COPY_BYTES_PER_UNIT) as u32;
            self.spend(units).await;
        }
        payload
    }

    /// Frees a list of rows, over several turns if it is long.
    pub async fn drop_rows<R>(&self, rows: Vec<R>) {
        if rows.len() <= FEW {
            return;
        }
        for row in rows {
            drop(row);
            self.spend(ROW_UNITS).await;
        }
    }

    /// Frees a map, over several turns if it is large.
    pub async fn drop_map<K: Hash + Eq, V>(&self, mut map: SplitMap<K, V>) {
        while map.drop_some() {
            self.spend(MAP_UNITS).await;
        }
    }

    /// Frees the memory of the row changes in `parts`. If there are many, it takes several turns, so as not to stall the
    /// core.
    pub async fn drop_parts(&self, parts: Vec<Part>) {
        for part in parts {
            self.drop_rows(part.effects).await;
            self.drop_rows(part.loaded).await;
        }
    }
}
