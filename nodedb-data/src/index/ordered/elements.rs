//! The inverted index over the elements of JSON arrays (`gin`).
//!
//! It is an ordered index with one entry for each element of a row. A value that is not an array is
//! its own element. Nested arrays and objects are not indexed.

use std::task::Poll;

use nodedb_bridge::op::elements::is_scalar;
use nodedb_bridge::op::{IndexOp, ordered};
use nodedb_types::json::Json;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, Failure, Index, Result, Surrogate, Value, key};

use super::{Order, Ordered, OrderedHashScan, OrderedSource, entry_hash};
use crate::index::pages::Pages;
use crate::index::step::Step;
use crate::index::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Truth};
use crate::pace::{Budget, Turn};
use crate::set::BlockSet;

pub struct Elements(Ordered);

impl Elements {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<Elements> {
        Ordered::open(index, collection, pages).map(Elements)
    }

    /// Where a row stands: ascending, no place twice.
    fn orders(&self, row: &RowView<'_>) -> Result<Vec<Order>> {
        let text = match row.column(self.0.column, &self.0.data_type)?.to_owned() {
            Value::Null => return Ok(vec![Order::Null]),
            Value::Jsonb(text) => text,
            _ => return Err(Failure::internal("a gin index requires a jsonb column")),
        };
        let mut keys = Vec::new();
        if is_scalar(&text) {
            keys.push(key::of(&Value::Jsonb(text))?);
        } else if let Json::Array(items) = Json::parse(&text)? {
            for item in items {
                if !matches!(item, Json::Array(_) | Json::Object(_)) {
                    let mut text = String::new();
                    item.write(&mut text);
                    keys.push(key::of(&Value::Jsonb(text))?);
                }
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let orders = keys.into_iter().map(|key| Order::Value(key.into()));
        Ok(orders.collect())
    }
}

impl IndexMethod for Elements {
    type Source = OrderedSource;
    type Ranking = ();
    type HashScan = OrderedHashScan;

    fn pages(&self) -> &Pages {
        self.0.pages()
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        for row in before.into_iter().chain(after) {
            for order in self.orders(row)? {
                self.0.pin_entry(surrogate.get(), &order);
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
        self.0.change(surrogate.get(), &before, &after)
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        let orders = self.orders(row)?;
        orders.iter().try_for_each(|order| match order {
            Order::Value(bytes) => key::check_length(bytes),
            Order::Null => Ok(()),
        })
    }

    fn source(&self, op: &IndexOp) -> Result<OrderedSource> {
        let IndexOp::Elements(op) = op else {
            return Err(Failure::internal("a gin index was asked for another op"));
        };
        let listed = ordered::Op::In(vec![op.value.clone()]);
        OrderedSource::new(&self.0, &IndexOp::Ordered(listed))
    }

    fn estimate(&self, source: &OrderedSource) -> Estimate {
        source.estimate()
    }

    fn poll_next_block(
        &self,
        source: &mut OrderedSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        self.0.poll_next_block(source, from, turn)
    }

    fn poll_block(
        &self,
        source: &mut OrderedSource,
        block: u16,
        _: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        self.0.poll_block(source, block, None, turn)
    }

    fn matches(&self, source: &OrderedSource, row: &RowView<'_>) -> Result<Option<bool>> {
        let orders = self.orders(row)?;
        if orders == [Order::Null] {
            return Ok(None);
        }
        let mut found = orders.iter().map(|order| source.matches(order));
        Ok(Some(found.any(|is_it| is_it == Some(true))))
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let hashes = self.orders(row)?.into_iter().map(|order| match order {
            Order::Value(bytes) => entry_hash(surrogate.get(), &bytes),
            Order::Null => entry_hash(surrogate.get(), &self.0.null),
        });
        Ok(hashes.fold(0, |all, hash| all ^ hash))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut OrderedHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.0.poll_hashes(hash_scan, hashes, turn)
    }

    fn snapshot_version(&self) -> u16 {
        self.0.snapshot_version()
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        self.0.save()
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        self.0.load(header, parts)
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.0.load_part(part, budget)
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }
}
