//! The parts of a set query for searches: fusion, computed columns, the accuracy of a vector search, and `EXPLAIN WHY`.

use super::codec::{Reader, Writer};
use super::message::{Argument, read_arguments, write_arguments};
use super::violation;
use crate::{Result, Value};

/// The parameters of reciprocal rank fusion, like the SQL function `rrf`. It combines several rankings, such as a
/// vector distance and a text score, into one order.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Fusion {
    pub rankings: Vec<Ranking>,
    /// The constant `k` of reciprocal rank fusion, which is added to each rank.
    pub k: Option<f64>,
    /// How many of the best rows of each ranking take part in the rank fusion.
    pub depth: Option<u64>,
    /// Whether only the ranks count, as with `strength => false` in SQL.
    pub is_by_ranks: bool,
}

/// One input of a rank fusion: a distance operator or a text score, together with its weight.
#[derive(Clone, PartialEq, Debug)]
pub struct Ranking {
    pub name: String,
    pub arguments: Vec<Argument>,
    pub weight: f64,
}

/// The optional extras of a set query: computed columns, the search accuracy and `EXPLAIN WHY`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SearchOptions {
    /// Extra result columns that the server computes, as `(column name, computation)`. If the query also asks for a
    /// score column, they come before it.
    pub computed: Vec<(String, Computed)>,
    /// The accuracy of a vector search. It overrides the session's settings for this request.
    pub accuracy: Option<Accuracy>,
    /// The primary key of a row to explain. If set, the reply says why the query does or does not return that row
    /// (`EXPLAIN WHY`).
    pub why: Option<Vec<Value>>,
}

/// An extra result column that a client asks the server to compute in a set query, such as highlighted text or the
/// total number of matches.
#[derive(Clone, PartialEq, Debug)]
pub enum Computed {
    /// A call of the SQL function `name`, such as `highlight`, which is evaluated for each result row.
    Call {
        name: String,
        arguments: Vec<Argument>,
    },
    /// Counts how often each value of `column` occurs among all matching rows, like `facet(column, limit) OVER ()` in
    /// SQL. With a `limit`, only that many of the most frequent values are returned.
    Facet { column: String, limit: Option<u64> },
    /// The total number of matching rows, like `count(*) OVER ()` in SQL.
    Total,
}

/// How exact a nearest-neighbour search is.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Accuracy {
    /// The fraction of the true nearest neighbours that a vector search should find, like the setting `vector_recall`.
    Recall(f64),
    /// The size of the HNSW candidate list, like the setting `hnsw.ef_search`.
    EfSearch(u32),
}

fn write_float(w: &mut Writer, value: f64) {
    w.u64(value.to_bits());
}

fn read_float(r: &mut Reader<'_>) -> Result<f64> {
    r.u64().map(f64::from_bits)
}

impl Fusion {
    pub(super) fn write(&self, w: &mut Writer) {
        w.list(&self.rankings, |w, ranking| {
            w.text(&ranking.name);
            write_arguments(w, &ranking.arguments);
            write_float(w, ranking.weight);
        });
        w.option(self.k, write_float);
        w.option(self.depth, Writer::u64);
        w.u8(self.is_by_ranks.into());
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Fusion> {
        Ok(Fusion {
            rankings: r.list(|r| {
                Ok(Ranking {
                    name: r.name()?,
                    arguments: read_arguments(r)?,
                    weight: read_float(r)?,
                })
            })?,
            k: r.option(read_float)?,
            depth: r.option(Reader::u64)?,
            is_by_ranks: r.u8()? != 0,
        })
    }
}

impl Computed {
    fn write(&self, w: &mut Writer) {
        match self {
            Computed::Call { name, arguments } => {
                w.u8(0);
                w.text(name);
                write_arguments(w, arguments);
            }
            Computed::Facet { column, limit } => {
                w.u8(1);
                w.text(column);
                w.option(*limit, Writer::u64);
            }
            Computed::Total => w.u8(2),
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Computed> {
        Ok(match r.u8()? {
            0 => Computed::Call {
                name: r.name()?,
                arguments: read_arguments(r)?,
            },
            1 => Computed::Facet {
                column: r.name()?,
                limit: r.option(Reader::u64)?,
            },
            2 => Computed::Total,
            _ => return Err(violation("a computed column of unknown kind")),
        })
    }
}

impl SearchOptions {
    pub(super) fn write(&self, w: &mut Writer) {
        w.list(&self.computed, |w, (name, computed)| {
            w.text(name);
            computed.write(w);
        });
        match self.accuracy {
            None => w.u8(0),
            Some(Accuracy::Recall(recall)) => {
                w.u8(1);
                write_float(w, recall);
            }
            Some(Accuracy::EfSearch(candidates)) => {
                w.u8(2);
                w.u32(candidates);
            }
        }
        w.option(self.why.as_deref(), |w, key| w.list(key, Writer::value));
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<SearchOptions> {
        Ok(SearchOptions {
            computed: r.list(|r| Ok((r.name()?, Computed::read(r)?)))?,
            accuracy: match r.u8()? {
                0 => None,
                1 => Some(Accuracy::Recall(read_float(r)?)),
                2 => Some(Accuracy::EfSearch(r.u32()?)),
                _ => return Err(violation("an accuracy of unknown kind")),
            },
            why: r.option(|r| r.list(Reader::value))?,
        })
    }
}
