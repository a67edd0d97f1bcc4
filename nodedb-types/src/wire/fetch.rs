//! The request for a tree of related rows.
//!
//! The answer has the root's rows. Behind their own columns they have one `bytea[]` for each relation, with an element
//! for each related row. An element is a list of names and values, whose last ones are such arrays again.

use super::codec::{Reader, Writer};
use super::message::{Row, SetQuery};
use crate::limits::{FETCH_DEPTH_MAX, FETCH_RELATIONS_MAX, FETCH_ROWS_MAX};
use crate::{Failure, Result, SqlState, Value};

#[derive(Clone, PartialEq, Debug)]
pub struct Fetch {
    pub root: Level,
    pub budget: Budget,
}

/// The size limits for the tree of related rows that a fetch returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// The maximum length of a chain of foreign keys that a `Fetch` request may follow from its root table.
    pub depth: u32,
    /// The maximum number of rows that a `Fetch` request may ask for, across all its tables. The worst case counts:
    /// limits of 10 customers and 5 orders for each add up to 60 rows.
    pub rows: u64,
}

/// One node in the tree of a `Fetch` request: a query on one table, and the foreign keys to follow from each row
/// that it finds.
#[derive(Clone, PartialEq, Debug)]
pub struct Level {
    pub query: SetQuery,
    pub relations: Vec<Relation>,
}

/// The part of a `Fetch` request that follows one foreign key to get related rows, such as the orders of each
/// customer.
#[derive(Clone, PartialEq, Debug)]
pub struct Relation {
    /// The name of the result column that holds the rows found through this foreign key.
    pub name: String,
    /// The direction in which the foreign key is followed. If true, it leads to the many referencing rows, such as a
    /// customer's orders. If false, it leads to the one referenced row, such as an order's customer.
    pub is_many: bool,
    /// Selects the foreign key to follow when several link the two tables. It is the name of the foreign key, or of one
    /// of its referencing columns.
    pub via: Option<String>,
    pub level: Level,
}

fn over_budget(message: String) -> Failure {
    Failure::new(SqlState::ProgramLimitExceeded, message)
}

impl Level {
    fn write(&self, w: &mut Writer) {
        self.query.write(w);
        w.list(&self.relations, |w, relation| {
            w.text(&relation.name);
            w.bool(relation.is_many);
            w.option(relation.via.as_deref(), Writer::text);
            relation.level.write(w);
        });
    }

    fn read(r: &mut Reader<'_>, depth: u32) -> Result<Level> {
        if depth > FETCH_DEPTH_MAX {
            return Err(too_deep(FETCH_DEPTH_MAX));
        }
        let query = SetQuery::read(r)?;
        let relations = r.list(|r| {
            Ok(Relation {
                name: r.name()?,
                is_many: r.bool()?,
                via: r.option(Reader::name)?,
                level: Level::read(r, depth + 1)?,
            })
        })?;
        Ok(Level { query, relations })
    }
}

fn too_deep(levels: u32) -> Failure {
    over_budget(format!(
        "the fetch has more than {levels} levels below its root"
    ))
}

impl Fetch {
    pub(super) fn write(&self, w: &mut Writer) {
        w.u32(self.budget.depth);
        w.u64(self.budget.rows);
        self.root.write(w);
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Fetch> {
        let budget = Budget {
            depth: r.u32()?,
            rows: r.u64()?,
        };
        let root = Level::read(r, 0)?;
        Ok(Fetch { root, budget })
    }

    /// Checks how deeply the request nests related tables, and how many rows it could return at most. Fails with 54000
    /// if either exceeds the request's own `budget` or the server's limits.
    pub fn check_budget(&self) -> Result<()> {
        let depth_max = self.budget.depth.min(FETCH_DEPTH_MAX);
        let rows_max = self.budget.rows.min(FETCH_ROWS_MAX);
        let (mut rows, mut relations) = (0u64, 0);
        // With its depth, the rows above it, and whether each of these has several.
        let mut pending = vec![(&self.root, 0, 1u64, true)];
        while let Some((level, depth, above, is_many)) = pending.pop() {
            if depth > depth_max {
                return Err(too_deep(depth_max));
            }
            let Some(each) = (if is_many { level.query.limit } else { Some(1) }) else {
                let table = &level.query.collection;
                return Err(
                    over_budget(format!("the fetch has no limit for \"{table}\""))
                        .with_hint("Give a limit to the root and to each relation with many rows."),
                );
            };
            let own = above.saturating_mul(each);
            rows = rows.saturating_add(own);
            relations += level.relations.len();
            if relations > FETCH_RELATIONS_MAX {
                return Err(over_budget(format!(
                    "the fetch has more than {FETCH_RELATIONS_MAX} relations"
                )));
            }
            let below = level.relations.iter();
            pending.extend(below.map(|below| (&below.level, depth + 1, own, below.is_many)));
        }
        if rows <= rows_max {
            Ok(())
        } else {
            Err(over_budget(format!(
                "the fetch could return {rows} rows, but its budget is {rows_max}"
            ))
            .with_hint("Lower the limits of its levels, or raise the budget."))
        }
    }
}

/// Encodes a row that a `Fetch` request has reached through a foreign key, for the reply to the client. `cells` has
/// the name and the value of each column.
pub fn encode_row<'a>(cells: impl ExactSizeIterator<Item = (&'a str, &'a Value)>) -> Vec<u8> {
    let mut w = Writer::new();
    w.u32(cells.len() as u32);
    for (name, value) in cells {
        w.text(name);
        w.value(value);
    }
    w.finish()
}

/// Decodes a row that a `Fetch` request has reached through a foreign key, from the server's reply. Fails with
/// 08P01 for bytes that [`encode_row`] did not write.
pub fn decode_row(bytes: &[u8]) -> Result<Row> {
    let mut r = Reader::new(bytes);
    let row = r.list(|r| Ok((r.text()?, r.value()?)))?;
    r.finish()?;
    Ok(row)
}
