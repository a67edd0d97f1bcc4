//! The operators of a walk, and of the joins that read its rows.

use std::sync::Arc;

use datafusion_common::Result;
use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::rel::walk::{Direction, Walk};
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_planner::relational::{Columns, Wanted, of_inputs};
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::{Built, Physical, joined};
use crate::run::error::wrap;
use crate::run::join::JoinMode;
use crate::run::key_filter::{KeyFilter, below};
use crate::run::recursion::Working;
use crate::run::scan::schema_of;
use crate::run::walk::lookup::{LookupJoin, lookup_join};
use crate::run::walk::{self, EdgeRead, KeyedRead, Shown, WalkPlan};

/// A guess at the number of keys of a hop.
const FRONTIER_KEYS: f64 = 100.0;

impl Built {
    fn position_of(&self, column: ColumnId) -> Result<usize> {
        let found = self.columns.iter().position(|(id, _)| *id == column);
        found.ok_or_else(|| wrap(Failure::internal("a walk lacks a column")))
    }

    fn positions_of(&self, columns: &[ColumnId]) -> Result<Vec<usize>> {
        columns.iter().map(|id| self.position_of(*id)).collect()
    }
}

impl Physical {
    /// Builds a streaming inner join with a graph walk, which returns rows before the walk has ended. Returns `None` if
    /// `rel` is not an inner join with a walk, or if an ordinary join is good enough.
    pub(super) fn after_walk(
        &mut self,
        rel: &Rel,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Option<Built>> {
        let (sides, on) = match rel {
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                on,
            } => ([&**left, &**right], on),
            _ => return Ok(None),
        };
        let has_walk = |side: &&Rel| side.joined_walk(&|_| true).is_some();
        let Some(at) = sides.iter().position(has_walk) else {
            return Ok(None);
        };
        let other = sides[1 - at];
        let is_table = is_table(other) && !other.is_volatile();
        if !is_table && !self.is_limited && !matches!(other, Rel::Shared { .. }) {
            return Ok(None);
        }
        let inner = of_inputs(rel, wanted);
        let paths = self.rel(sides[at], &inner[at])?;
        let mut own = Vec::new();
        for (a, b) in on.clone().conjuncts().iter().filter_map(Expr::equated) {
            for (key, column) in [(a, b), (b, a)] {
                let key = paths.position_of(key).ok();
                if let Some(key) = key.filter(|_| is_table && inner[1 - at].contains(&column)) {
                    own.push((
                        KeyFilter::new(column, paths.columns[key].1, FRONTIER_KEYS),
                        key,
                    ));
                }
            }
        }
        let mut all = below(rel, other, filters);
        all.extend(own.iter().map(|(filter, _)| filter.clone()));
        let other = self.narrowed(other, &inner[1 - at], &all)?;
        if own.is_empty() {
            return joined(JoinMode::Inner, paths, other, on.clone(), wanted, false).map(Some);
        }
        let chunk = Arc::new(Working::default());
        let right = Built {
            rows: chunk.reader(paths.rows.schema()),
            columns: paths.columns,
        };
        let Built { rows, columns } =
            joined(JoinMode::Inner, other, right, on.clone(), wanted, false)?;
        let rows = lookup_join(LookupJoin {
            paths: paths.rows,
            join: rows,
            chunk,
            filters: own,
            is_limited: self.is_limited,
            account: self.context.account.clone(),
        });
        Ok(Some(Built { rows, columns }))
    }

    pub(super) fn walk(&mut self, walk: &Walk, wanted: &Wanted) -> Result<Built> {
        if walk.seeds.is_empty() {
            return Err(wrap(Failure::internal("a walk has no start")));
        }
        // The inputs are read to their end, whatever is above.
        self.is_limited = false;
        let (min, max) = bounds(walk).map_err(wrap)?;
        let mut seeds = Vec::new();
        for seed in &walk.seeds {
            let built = self.exact(&seed.rel)?;
            let [left, right] = seed.keys.each_ref().map(|key| built.positions_of(key));
            seeds.push((built.rows, [left?, right?]));
        }
        let mut vertices = Vec::new();
        for table in &walk.vertices {
            let read = table.visible.as_ref().map(|rel| {
                let key: Vec<ColumnId> = rel.columns().into_iter().map(|(id, _)| id).collect();
                let wanted = key.iter().copied().collect();
                self.keyed_read(rel, (&key, &table.key_types), &wanted)
            });
            let read = read.transpose()?.map(|(read, _)| read);
            vertices.push((table.key_types.clone(), read));
        }
        let (columns, shown) = shown(walk, wanted);
        let edge_keys = walk.edges.iter().filter(|_| walk.needs_edge_keys());
        let edge_keys = edge_keys.map(|table| {
            let columns = table.rel.columns();
            let type_of = |key: &ColumnId| columns.iter().find(|c| c.0 == *key).map(|c| c.1);
            table.key.iter().filter_map(type_of).collect()
        });
        let rows = walk::walk(WalkPlan {
            mode: walk.mode,
            selector: walk.selector_for(|id| wanted.contains(id)),
            min,
            max,
            is_undirected: walk.direction == Direction::Any,
            reads: [
                self.edge_reads(walk, 0, wanted)?,
                self.edge_reads(walk, 1, wanted)?,
            ],
            vertices,
            edge_keys: edge_keys.collect(),
            ends: walk.ends.each_ref().map(|end| end.table),
            seeds,
            shown,
            schema: schema_of(&columns),
            account: self.context.account.clone(),
        });
        Ok(Built { rows, columns })
    }

    fn keyed_read(
        &mut self,
        rel: &Rel,
        (key, types): (&[ColumnId], &[DataType]),
        wanted: &Wanted,
    ) -> Result<(KeyedRead, Built)> {
        let filter = |(id, of): (&ColumnId, &DataType)| KeyFilter::new(*id, *of, FRONTIER_KEYS);
        let filters: Vec<KeyFilter> = key.iter().zip(types).map(filter).collect();
        let built = self.narrowed(rel, wanted, &filters)?;
        let (rows, key) = (built.rows.clone(), built.positions_of(key)?);
        Ok((KeyedRead { rows, filters, key }, built))
    }

    /// The reads of the search from one end. There are none if it cannot start there.
    fn edge_reads(&mut self, walk: &Walk, side: usize, wanted: &Wanted) -> Result<Vec<EdgeRead>> {
        let is_seeded = walk.seeds.iter().any(|seed| !seed.keys[side].is_empty());
        let entries = match walk.direction {
            Direction::Any if side == 0 => vec![0, 1],
            Direction::Right if is_seeded => vec![side],
            Direction::Left if is_seeded => vec![1 - side],
            _ => Vec::new(),
        };
        let mut reads = Vec::new();
        for (at, table) in walk.edges.iter().enumerate() {
            for entry in &entries {
                let (from, to) = (&table.ends[*entry], &table.ends[1 - entry]);
                let key = (&from.1[..], &walk.vertices[from.0].key_types[..]);
                let columns = walk.edge_columns(table, wanted);
                let (read, built) = self.keyed_read(&table.rel, key, &columns)?;
                let mut elements = Vec::new();
                for ([a, b], (array, _)) in table.elements.iter().zip(&walk.arrays) {
                    if wanted.contains(array) {
                        elements.push([built.position_of(*a)?, built.position_of(*b)?]);
                    }
                }
                reads.push(EdgeRead {
                    read,
                    table: at,
                    is_from_destination: *entry == 1,
                    tables: [from.0, to.0],
                    to: built.positions_of(&to.1)?,
                    key: match walk.needs_edge_keys() {
                        true => built.positions_of(&table.key)?,
                        false => Vec::new(),
                    },
                    cost: table.cost.map(|id| built.position_of(id)).transpose()?,
                    elements,
                });
            }
        }
        Ok(reads)
    }
}

/// Whether a relation is some rows of one table, so that a runtime filter reaches its scan.
fn is_table(rel: &Rel) -> bool {
    match rel {
        Rel::Scan(_) => true,
        Rel::Filter { input, .. } | Rel::Project { input, .. } => is_table(input),
        Rel::Limit { input, .. } => rel.is_barrier() && is_table(input),
        _ => false,
    }
}

/// The wanted columns of a walk.
fn shown(walk: &Walk, wanted: &Wanted) -> (Columns, Vec<Shown>) {
    let keys = walk.ends.iter().enumerate().flat_map(|(side, end)| {
        (0..end.columns.len()).map(move |column| Shown::Key { side, column })
    });
    let all = walk
        .columns()
        .into_iter()
        .zip(keys.chain([Shown::Length, Shown::Cost]));
    let (mut columns, mut shown): (Columns, Vec<_>) =
        all.filter(|((id, _), _)| wanted.contains(id)).unzip();
    let arrays = walk.arrays.iter().filter(|(id, _)| wanted.contains(id));
    for (at, array) in arrays.enumerate() {
        if let DataType::Array(element) = array.1 {
            columns.push(*array);
            shown.push(Shown::Array(at, element));
        }
    }
    (columns, shown)
}

/// The least and the most edges of a path. Fails with 22023 for bounds that make no sense.
fn bounds(walk: &Walk) -> nodedb_types::Result<(u32, u32)> {
    let invalid = |message: &str| Failure::new(SqlState::InvalidParameterValue, message);
    let bound = |e: &Expr| match single(&eval::evaluate(e, &rows_only(1)?)?, &DataType::Int8)? {
        Value::Int8(count) if (0..=i32::MAX.into()).contains(&count) => Ok(count as u32),
        _ => Err(invalid(
            "a bound of a quantifier must be between 0 and 2147483647",
        )),
    };
    let (min, max) = (
        bound(&walk.min)?,
        walk.max.as_ref().map_or(Ok(u32::MAX), bound)?,
    );
    match min <= max {
        true => Ok((min, max)),
        false => Err(invalid(
            "the lower bound of a quantifier must not exceed its upper bound",
        )),
    }
}
