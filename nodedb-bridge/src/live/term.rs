//! Conditions of live queries in the form that the event plane indexes.
//!
//! A [`Dimension`] maps a row to positions, and a [`Term`] is a region of one dimension. A row satisfies a term if one of
//! its positions is in the region. A term may admit more rows than its condition does, but never fewer.

use std::ops::Bound;
use std::sync::Arc;

use nodedb_types::geo::ewkb;
use nodedb_types::row::RowView;
use nodedb_types::{DataType, Value, key};
use xxhash_rust::xxh3::xxh3_128;

use crate::op::text::analyze::Analyzer;

/// A longer value is not analyzed on the event plane, bytes. Its row counts as being everywhere in the dimension.
const VALUE_BYTES_MAX: usize = 256 << 10;

/// A part of a live query's filter, made of terms that are joined by OR. A row satisfies the clause if it satisfies at
/// least one term.
pub type Clause = Vec<Term>;

/// A property of a row, such as the hash of one column. The event plane uses it as a lookup key, to find the live
/// queries that a changed row may affect. Columns are given by position.
#[derive(Clone, Debug, PartialEq)]
pub enum Dimension {
    /// Matches rows to live queries by the hash of a column's value, for conditions such as `a = 1`. It holds the column's
    /// position and type.
    Hash(usize, DataType),
    /// Matches rows to live queries by the first 16 bytes of a column's sort key, for range conditions such as `a > 5`. It
    /// holds the column's position and type.
    Order(usize, DataType),
    /// Matches rows to live queries by the hashes of their word stems, for full-text conditions. It holds the positions of
    /// the text columns, and the analyzer that splits them into words.
    Stems(Vec<usize>, Arc<Analyzer>),
    /// Matches rows to live queries by the first 16 bytes of each word, for prefix searches such as `data*`. It holds the
    /// positions of the text columns, and the analyzer that splits them into words.
    Words(Vec<usize>, Arc<Analyzer>),
    /// Matches rows to live queries by the bounding box of a geometry, for spatial conditions. It holds the position of the
    /// geometry column.
    Plane(usize),
    /// Matches rows to live queries by the longitude and latitude of a point, for spatial conditions. It holds the position
    /// of the point's column.
    Globe(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Region {
    /// The inclusive range of hashes or sort keys that a live query's condition accepts. It is empty if the start is
    /// greater than the end.
    Interval(u128, u128),
    /// The bounding box of a live query's spatial condition, as `[min x, min y, max x, max y]`.
    Area([f64; 4]),
}

/// The lookup values of a changed row, such as the hashes of its words or its bounding box. The event plane uses them
/// to find the live queries that the row may affect. A [`Dimension`] defines how they are computed.
#[derive(Debug, PartialEq)]
pub enum Position {
    /// The numbers by which a changed row is matched to live queries, such as the hashes of its words. The list is empty if
    /// the row yields none, as for a text without words.
    Points(Vec<u128>),
    Area([f64; 4]),
    /// The lookup values of the changed row could not be computed, for example because its text is too long. The row is
    /// assumed to match any live query's condition on those values.
    Unknown,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Term {
    pub dimension: Dimension,
    pub region: Region,
}

/// The first 16 bytes as a number, filled up with `fill`.
fn leading(bytes: &[u8], fill: u8) -> u128 {
    let mut number = [fill; 16];
    let length = bytes.len().min(number.len());
    number[..length].copy_from_slice(&bytes[..length]);
    u128::from_be_bytes(number)
}

fn hashed(bytes: &[u8]) -> Region {
    let hash = xxh3_128(bytes);
    Region::Interval(hash, hash)
}

impl Term {
    /// Creates the condition `column = value` for a live query. `value` has the column's type and may be NULL. Returns
    /// `None` if values of that type cannot be encoded as index keys.
    pub fn equal(column: usize, data_type: DataType, value: &Value) -> Option<Term> {
        Some(Term {
            dimension: Dimension::Hash(column, data_type),
            region: hashed(&key::of(value).ok()?),
        })
    }

    /// Creates a range condition for a live query: `column` must lie between `low` and `high`. Both bounds must have the
    /// type `data_type`.
    pub fn range(
        column: usize,
        data_type: DataType,
        low: &Bound<Value>,
        high: &Bound<Value>,
    ) -> Option<Term> {
        let end = |bound: &Bound<Value>, open: u128| match bound {
            Bound::Included(value) | Bound::Excluded(value) => {
                Some(leading(&key::of(value).ok()?, 0))
            }
            Bound::Unbounded => Some(open),
        };
        let before_null = leading(&key::of(&Value::Null).ok()?, 0) - 1;
        Some(Term {
            dimension: Dimension::Order(column, data_type),
            region: Region::Interval(end(low, 0)?, end(high, before_null)?),
        })
    }

    /// Creates a full-text condition for a live query: one of `columns` must contain a word with this stem.
    pub fn stem(columns: &[usize], analyzer: &Arc<Analyzer>, stem: &str) -> Term {
        Term {
            dimension: Dimension::Stems(columns.to_vec(), analyzer.clone()),
            region: hashed(stem.as_bytes()),
        }
    }

    /// Creates a full-text condition for a live query: one of `columns` must contain a word that starts with `prefix`.
    pub fn prefix(columns: &[usize], analyzer: &Arc<Analyzer>, prefix: &str) -> Term {
        let bytes = prefix.as_bytes();
        Term {
            dimension: Dimension::Words(columns.to_vec(), analyzer.clone()),
            region: Region::Interval(leading(bytes, 0), leading(bytes, u8::MAX)),
        }
    }
}

impl Dimension {
    /// Computes the lookup values of an encoded row, such as the hash of one column. The event plane uses them to find the
    /// live queries that a change to the row may affect.
    pub fn locate(&self, row: &[u8]) -> Position {
        let position = RowView::new(row).ok().and_then(|row| self.position(&row));
        position.unwrap_or(Position::Unknown)
    }

    fn position(&self, row: &RowView<'_>) -> Option<Position> {
        let key_of = |column: usize, data_type: &DataType| {
            stored(row, column)?;
            key::of(&row.column(column, data_type).ok()?.to_owned()).ok()
        };
        let points = match self {
            Dimension::Hash(column, data_type) => vec![xxh3_128(&key_of(*column, data_type)?)],
            Dimension::Order(column, data_type) => vec![leading(&key_of(*column, data_type)?, 0)],
            Dimension::Stems(columns, analyzer) => words(row, columns, analyzer, |word| {
                xxh3_128(analyzer.stem(word).as_bytes())
            })?,
            Dimension::Words(columns, analyzer) => {
                words(row, columns, analyzer, |word| leading(word.as_bytes(), 0))?
            }
            Dimension::Plane(column) => match stored(row, *column)? {
                Some(shape) => return ewkb::bbox(shape).map(Position::Area),
                None => Vec::new(),
            },
            // The edges of other shapes leave the box of their corners.
            Dimension::Globe(column) => match stored(row, *column)? {
                Some(shape) => {
                    return ewkb::point_of(shape).map(|(x, y)| Position::Area([x, y, x, y]));
                }
                None => Vec::new(),
            },
        };
        Some(Position::Points(points))
    }
}

/// The bytes of a column; `Some(None)` for NULL. `None` if they are too many, or the row is older than the column.
fn stored<'a>(row: &RowView<'a>, column: usize) -> Option<Option<&'a [u8]>> {
    let bytes = row.column_bytes(column).ok()?;
    let is_short = bytes.is_none_or(|bytes| bytes.len() <= VALUE_BYTES_MAX);
    (column < row.columns() && is_short).then_some(bytes)
}

/// The distinct points of the words in some columns.
fn words(
    row: &RowView<'_>,
    columns: &[usize],
    analyzer: &Analyzer,
    point: impl Fn(&str) -> u128,
) -> Option<Vec<u128>> {
    let mut points = Vec::new();
    for column in columns {
        let text = std::str::from_utf8(stored(row, *column)?.unwrap_or_default()).ok()?;
        analyzer.each_token(text, |token| points.push(point(token.text)));
    }
    points.sort_unstable();
    points.dedup();
    Some(points)
}
