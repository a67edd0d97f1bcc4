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
    /// The maximum number of levels below the root.
    pub depth: u32,
    /// The maximum total number of rows that a fetch may request. The total is computed as if every level returned as many
    /// rows as its limit allows.
    pub rows: u64,
}

/// One level of a fetch: a query on one table, and the relations to fetch for each of its rows.
#[derive(Clone, PartialEq, Debug)]
pub struct Level {
    pub query: SetQuery,
    pub relations: Vec<Relation>,
}

/// A foreign key that a fetch follows to get related rows.
#[derive(Clone, PartialEq, Debug)]
pub struct Relation {
    /// The name of the result column that holds the related rows.
    pub name: String,
    /// Whether to fetch the rows that reference this row (`true`), or the one row that this row references (`false`).
    pub is_many: bool,
    /// The foreign key to follow if the two tables are linked by several. Give either the name of the foreign key or the
    /// name of one of its referencing columns.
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
                name: r.text()?,
                is_many: r.bool()?,
                via: r.option(Reader::text)?,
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

    /// Fails with 54000 if the tree could exceed its budget or the server's limits.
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
        match rows <= rows_max {
            true => Ok(()),
            false => Err(over_budget(format!(
                "the fetch could return {rows} rows, but its budget is {rows_max}"
            ))
            .with_hint("Lower the limits of its levels, or raise the budget.")),
        }
    }
}

/// Encodes a related row, as names and values, for the reply to a fetch.
pub fn encode_row<'a>(cells: impl ExactSizeIterator<Item = (&'a str, &'a Value)>) -> Vec<u8> {
    let mut w = Writer::new();
    w.u32(cells.len() as u32);
    for (name, value) in cells {
        w.text(name);
        w.value(value);
    }
    w.finish()
}

/// Decodes a related row in the reply to a fetch. Fails with 08P01 for bytes that [`encode_row`] did not write.
pub fn decode_row(bytes: &[u8]) -> Result<Row> {
    let mut r = Reader::new(bytes);
    let row = r.list(|r| Ok((r.text()?, r.value()?)))?;
    r.finish()?;
    Ok(row)
}
