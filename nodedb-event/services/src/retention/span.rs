//! A part of a table's old rows, and the statements that count and delete it.
//!
//! The bounds of a span are the parameters of its statements.

use std::sync::Arc;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Value};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Below,
    AtMost,
    /// Or NULL.
    Above,
}

/// A range of expired rows that the retention job tries to remove with one `DELETE`. The range is defined by bounds on
/// the time column, and possibly on other columns.
#[derive(Clone)]
pub struct Span {
    table: Arc<Collection>,
    /// The position of the time column.
    time: usize,
    bounds: Vec<(usize, Side, Value)>,
    /// Whether the `DELETE` skips expired rows that a foreign key of the same table still references. It is false at first,
    /// so that rows that reference each other can be deleted together. It is set after a foreign key violation.
    pub heeds_own_references: bool,
    /// The most rows for one `DELETE`. It is set if the rows are too large together, and no bound can divide them.
    pub rows_max: Option<i64>,
}

impl Span {
    /// Creates the span of all rows that are older than `end`. `time` is the position of the time column.
    pub fn before(table: Arc<Collection>, time: usize, end: Value) -> Span {
        Span {
            table,
            time,
            bounds: vec![(time, Side::Below, end)],
            heeds_own_references: false,
            rows_max: None,
        }
    }

    /// Splits the span in two: the rows whose `column` is above `pivot`, and the others.
    pub fn halves(&self, column: usize, pivot: Value) -> [Span; 2] {
        [Side::Above, Side::AtMost].map(|side| {
            let mut half = self.clone();
            half.bounds.retain(|old| (old.0, old.1) != (column, side));
            half.bounds.push((column, side, pivot.clone()));
            half
        })
    }

    pub fn halves_in_time(&self, pivot: Value) -> [Span; 2] {
        self.halves(self.time, pivot)
    }

    /// Returns the values that bound this range of expired rows. Pass them as `$1`, `$2` and so on to the statements that
    /// `summary`, `distinct` and `deletion` build.
    pub fn values(&self) -> Vec<Value> {
        let bounds = self.bounds.iter();
        bounds.map(|(_, _, value)| value.clone()).collect()
    }

    /// Builds the query that returns a row if this range has any.
    pub fn any(&self) -> Sql {
        sql!("SELECT {} {} LIMIT 1", self.column(self.time), self.rows())
    }

    /// Builds the query that counts the expired rows in this range, and finds the minimum and maximum of their time column.
    pub fn summary(&self) -> Sql {
        let time = self.column(self.time);
        sql!(
            "SELECT count({}), min({}), max({}) {}",
            time,
            time,
            time,
            self.rows()
        )
    }

    /// Builds the query for the distinct values of `column` in this range of expired rows, in ascending order.
    pub fn distinct(&self, column: usize) -> Sql {
        sql!(
            "SELECT DISTINCT {} {} ORDER BY 1",
            self.column(column),
            self.rows()
        )
    }

    /// Builds the `DELETE` for this range of expired rows. It skips rows that a foreign key in `guards` still references.
    /// Each guard is a referencing table and its foreign key.
    pub fn deletion(&self, guards: &[(&Arc<Collection>, &Reference)]) -> Sql {
        let mut deletion = sql!("DELETE {}", self.rows());
        if let Some(most) = self.rows_max {
            let (ctid, most) = (Sql::name(nodedb_query::INTERNAL_CTID), Sql::integer(most));
            deletion.push(sql!(
                " AND {} IN (SELECT {} {} LIMIT {})",
                ctid,
                ctid,
                self.rows(),
                most
            ));
        }
        for (of, reference) in guards {
            let referring = |at: usize| sql!("referring.{}", Sql::name(&of.columns[at].name));
            let pairs = reference.columns.iter().zip(&reference.to_columns);
            let equal = pairs.map(|(from, to)| {
                let (own, key) = (&of.columns[*from], &self.table.columns[*to]);
                let value = nodedb_transaction::write::compared(referring(*from), own, key);
                sql!("{} = {}", value, self.column(*to))
            });
            deletion.push(sql!(
                " AND NOT EXISTS (SELECT {} FROM {} AS referring WHERE {})",
                referring(reference.columns[0]),
                Sql::relation(&of.name),
                Sql::join(" AND ", equal),
            ));
        }
        deletion
    }

    /// The `FROM` and `WHERE` clauses that select its rows.
    fn rows(&self) -> Sql {
        let terms = (1..).zip(&self.bounds).map(|(number, (at, side, _))| {
            let template = match side {
                Side::Below => "{} < {}",
                Side::AtMost => "{} <= {}",
                // Zone maps understand this form, and every old row has a time.
                Side::Above if *at == self.time => "{} > {}",
                Side::Above => "({} <= {}) IS NOT TRUE",
            };
            sql!(template, self.column(*at), Sql::parameter(number))
        });
        let table = Sql::relation(&self.table.name);
        sql!(
            "FROM {} AS expired WHERE {}",
            table,
            Sql::join(" AND ", terms)
        )
    }

    fn column(&self, at: usize) -> Sql {
        sql!("expired.{}", Sql::name(&self.table.columns[at].name))
    }
}
