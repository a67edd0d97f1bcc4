//! The inverted index (`gin`, and `gist` over other types than shapes).
//!
//! It is an ordered index with one entry for each key of a row. The contract says what the keys are.

mod formula;

use std::task::Poll;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::inverted::{Class, Key, Keys};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::OutOfLine;
use nodedb_types::{Collection, DataType, Failure, Index, Result, Surrogate, Value, key};

use self::formula::Formula;
use super::{Order, Ordered, OrderedHashScan, entry_hash};
use crate::index::pages::Pages;
use crate::index::snapshot::read_header;
use crate::index::step::{self, Step};
use crate::index::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Truth};
use crate::pace::{Budget, Turn};
use crate::row_set::BlockSet;

const VERSION: u16 = 3;
/// Units for taking one row apart.
const ROW_UNITS: u32 = 16;

pub struct Inverted {
    entries: Ordered,
    /// The position in the collection, the type and the class of each column.
    columns: Vec<(usize, DataType, Class)>,
}

/// The state for evaluating one predicate with an inverted index, such as `gin`.
pub struct InvertedSource {
    keys: Keys,
    formula: Formula,
}

impl Inverted {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<Inverted> {
        let classes = index
            .columns
            .iter()
            .zip(Class::of_columns(collection, index)?);
        let columns = classes.map(|(at, class)| (*at, collection.columns[*at].data_type, class));
        let first = Index {
            columns: index.columns.iter().take(1).copied().collect(),
            ..index.clone()
        };
        Ok(Inverted {
            entries: Ordered::open(&first, collection, pages)?,
            columns: columns.collect(),
        })
    }

    /// The distinct keys of a row in ascending order, and whether its first column is NULL.
    fn keys(&self, row: &RowView<'_>) -> Result<(Vec<Key>, bool)> {
        let (mut keys, mut is_null) = (Vec::new(), false);
        for (at, (column, data_type, class)) in self.columns.iter().enumerate() {
            let unread = row.out_of_line_at(*column);
            if let Some(key) = unread.and_then(|value| class.key_of_unread(at, value.first_byte)) {
                keys.push(key);
                continue;
            }
            match row.column(*column, data_type)?.to_owned() {
                Value::Null => is_null |= at == 0,
                value => class.add_keys(at, &value, &mut keys)?,
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok((keys, is_null))
    }

    /// Where a row stands: ascending, no place twice.
    fn orders(&self, row: &RowView<'_>) -> Result<Vec<Order>> {
        let (keys, is_null) = self.keys(row)?;
        let order = |key| Ok(Order::Value(key::of(&Value::Bytea(key))?.into()));
        let null = is_null.then_some(Ok(Order::Null));
        keys.into_iter().map(order).chain(null).collect()
    }
}

impl IndexMethod for Inverted {
    type Source = InvertedSource;
    type Ranking = ();
    type HashScan = OrderedHashScan;

    fn pages(&self) -> &Pages {
        self.entries.pages()
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        for row in before.into_iter().chain(after) {
            for order in self.orders(row)? {
                self.entries.pin_entry(surrogate.get(), &order);
            }
        }
        Ok(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let orders = |row: Option<&RowView<'_>>| row.map_or(Ok(Vec::new()), |row| self.orders(row));
        let (before, after) = (orders(before)?, orders(after)?);
        self.entries.change(surrogate.get(), &before, &after)
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.keys(row).map(drop)
    }

    fn takes_unread(&self, value: &OutOfLine) -> bool {
        let mut own = self
            .columns
            .iter()
            .filter(|(column, ..)| *column == value.column);
        own.all(|(_, _, class)| class.key_of_unread(0, value.first_byte).is_some())
    }

    fn source(&self, op: &IndexOp) -> Result<InvertedSource> {
        let IndexOp::Inverted(op) = op else {
            return Err(Failure::internal(
                "an inverted index was asked for another op",
            ));
        };
        Ok(InvertedSource {
            formula: Formula::new(&self.entries, &op.keys)?,
            keys: op.keys.clone(),
        })
    }

    fn estimate(&self, source: &InvertedSource) -> Estimate {
        Estimate {
            row: ROW_UNITS,
            ..source.formula.estimate()
        }
    }

    fn poll_next_block(
        &self,
        source: &mut InvertedSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        step::poll(turn, || {
            source.formula.next_block(&self.entries, from, turn.budget)
        })
    }

    fn poll_block(
        &self,
        source: &mut InvertedSource,
        block: u16,
        _: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        step::poll(turn, || {
            let yes = source.formula.block(&self.entries, block, turn.budget)?;
            let nulls = self.entries.content.nulls.block(block);
            let mut unknown = nulls.cloned().unwrap_or_default();
            unknown.subtract(&yes);
            Ok(Truth { yes, unknown })
        })
    }

    fn matches(&self, source: &InvertedSource, row: &RowView<'_>) -> Result<Option<bool>> {
        let (keys, is_null) = self.keys(row)?;
        Ok(Some(source.keys.holds(&keys)).filter(|holds| *holds || !is_null))
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.entries.work(budget)
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let hashes = self.orders(row)?.into_iter().map(|order| match order {
            Order::Value(bytes) => entry_hash(surrogate.get(), &bytes),
            Order::Null => entry_hash(surrogate.get(), &self.entries.null),
        });
        Ok(hashes.fold(0, |all, hash| all ^ hash))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut OrderedHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.entries.poll_hashes(hash_scan, hashes, turn)
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let parts = self.entries.content.saved().parts;
        Ok(Some(IndexSnapshot::new(VERSION, &[], parts)))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        read_header(header, VERSION, parts).map(|[]| ())
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.entries.load_part(part, budget)
    }

    fn bytes(&self) -> usize {
        self.entries.bytes()
    }
}
