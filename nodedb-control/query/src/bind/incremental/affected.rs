//! Derives from a query one that finds the rows on which changes of its tables have an effect.
//!
//! A *changed* row of an operator is in its result before or after the changes, but not equally often in both. Some scans
//! are *chosen*: they read the old and new versions of their changed rows. All others read the tables after the changes.
//! Each changed row of an operator is then in its derived form for some nonempty choice, as far as its columns can be
//! derived. By induction:
//!
//! * A changed row of a join has a changed row on one side. Its other side is changed too, or exists afterwards.
//! * An outer join also changes where a row gains its first partner or loses its last. So pairs come with NULLs too.
//! * A changed group has a changed row. Its keys are derived; its aggregates are not.
//! * A condition on columns that are not derived is left out, which only adds rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan, VirtualRef};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Result, Value};

use super::{Incremental, result_column};

pub(super) struct Derivation {
    /// The chosen scans with their rows; `None` stands for no rows.
    chosen: Vec<(u32, Option<RecordBatch>)>,
    pub last_column: u32,
}

pub(super) struct Derived {
    pub rel: Rel,
    /// By the columns of the original operator.
    columns: BTreeMap<ColumnId, Column>,
    has_chosen: bool,
}

#[derive(Clone, Copy)]
struct Column {
    id: ColumnId,
    data_type: DataType,
    /// Its value is only equal to the original's, as 1.0 is to 1.00. Nothing can be computed from it.
    is_representative: bool,
}

struct Images {
    columns: Vec<(String, DataType)>,
    rows: Option<RecordBatch>,
}

impl VirtualTable for Images {
    fn columns(&self) -> Vec<ResultColumn> {
        let types = self.columns.iter().map(|(_, data_type)| *data_type);
        types.map(result_column).collect()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let none = || BatchBuilder::new(&self.columns).finish();
        self.rows.clone().map_or_else(none, Ok)
    }

    fn count(&self) -> Option<u64> {
        Some(self.rows.as_ref().map_or(0, RecordBatch::num_rows) as u64)
    }
}

impl Derived {
    /// `rel` has the columns of `original` under the same ids.
    fn like(original: &Rel, rel: Rel, has_chosen: bool) -> Derived {
        let column = |(id, data_type)| {
            let column = Column {
                id,
                data_type,
                is_representative: false,
            };
            (id, column)
        };
        Derived {
            columns: original.columns().into_iter().map(column).collect(),
            rel,
            has_chosen,
        }
    }

    pub(super) fn column(&self, id: ColumnId) -> Option<Expr> {
        let column = self.columns.get(&id)?;
        Some(Expr::column(column.id, column.data_type))
    }

    /// An expression of the original in terms of the derived columns, if they suffice.
    fn translate(&self, e: &Expr) -> Option<Expr> {
        let is_plain = matches!(e, Expr::Column { .. });
        let is_usable = |(id, _): &(ColumnId, DataType)| {
            let column = self.columns.get(id);
            column.is_some_and(|column| is_plain || !column.is_representative)
        };
        let derived = |part: &Expr| match part {
            Expr::Column { id, data_type, .. } => {
                Some(Expr::column(self.columns.get(id)?.id, *data_type))
            }
            _ => None,
        };
        let is_known = e.columns().iter().all(is_usable);
        is_known.then(|| e.clone().replace(&derived))
    }

    /// The terms of a condition that can be tested, and whether these are all.
    fn condition(&self, condition: &Expr) -> (Expr, bool) {
        let terms = condition.clone().conjuncts();
        let kept: Vec<Expr> = terms.iter().filter_map(|e| self.translate(e)).collect();
        let is_whole = kept.len() == terms.len();
        (Expr::all(kept), is_whole)
    }

    /// Notes that equal rows were merged.
    fn grouped(mut self) -> Derived {
        use DataType::{Bool, Bytea, Date, Int2, Int4, Int8, Numeric, Text};
        use DataType::{Timestamp, TimestampTz, Uuid};
        for column in self.columns.values_mut() {
            column.is_representative |=
                !matches!(
                    column.data_type,
                    Bool | Int2 | Int4 | Int8 | Numeric(Some(_)) | Text(_) | Bytea | Uuid
                ) && !matches!(column.data_type, Date | Timestamp | TimestampTz);
        }
        self
    }
}

impl Derivation {
    /// Prepares to derive a query that finds the view rows affected by a change. The `chosen` scans will read changed rows
    /// instead of their tables. `last_column` is the highest column id in the view's query.
    pub(super) fn new(chosen: Vec<(u32, Option<RecordBatch>)>, last_column: u32) -> Derivation {
        Derivation {
            chosen,
            last_column,
        }
    }

    fn column_id(&mut self) -> ColumnId {
        self.last_column += 1;
        ColumnId(self.last_column)
    }

    /// Builds a relation that reads the changed `rows` in place of `scan`. Also returns the boolean column that marks one
    /// row per change event (see [`Incremental::image_columns`]).
    pub(super) fn images(&mut self, scan: &Scan, rows: Option<RecordBatch>) -> (Rel, Expr) {
        let (columns, last) = (
            Incremental::image_columns(&scan.collection),
            self.column_id(),
        );
        let rel = Rel::Virtual {
            table: VirtualRef {
                name: scan.name.clone(),
                table: Arc::new(Images { columns, rows }),
            },
            columns: scan.columns.iter().copied().chain([last]).collect(),
        };
        (rel, Expr::column(last, DataType::Bool))
    }

    pub(super) fn select(&mut self, input: Rel, values: Vec<Expr>) -> Query {
        let expressions: Vec<_> = values.into_iter().map(|e| (self.column_id(), e)).collect();
        let columns = expressions.iter();
        let columns = columns.map(|(id, e)| (*id, result_column(e.data_type())));
        let input = Box::new(input);
        Query {
            columns: columns.collect(),
            rel: Rel::Project { input, expressions },
        }
    }

    fn has_chosen(&self, rel: &Rel) -> bool {
        match rel {
            Rel::Scan(scan) => self.chosen.iter().any(|(id, _)| *id == scan.id),
            _ => rel.inputs().into_iter().any(|input| self.has_chosen(input)),
        }
    }

    /// Rewrites an operator so that it finds the rows affected by the changes. [`super::check`] must have accepted the
    /// operator.
    pub(super) fn of(&mut self, rel: &Rel) -> Derived {
        if !self.has_chosen(rel) {
            return Derived::like(rel, rel.clone(), false);
        }
        match rel {
            Rel::Scan(scan) => {
                let rows = self.chosen.iter().find(|(id, _)| *id == scan.id);
                let rows = rows.and_then(|(_, rows)| rows.clone());
                let (images, _) = self.images(scan, rows);
                Derived::like(&images, images.clone(), true)
            }
            Rel::Filter { input, predicate } => {
                let input = self.of(input);
                let rel = Rel::Filter {
                    predicate: input.condition(predicate).0,
                    input: Box::new(input.rel),
                };
                Derived { rel, ..input }
            }
            Rel::Project { input, expressions } => self.project(input, expressions),
            Rel::Aggregate { input, keys, .. } => self.project(input, keys).grouped(),
            Rel::Distinct { input, .. } => self.of(input).grouped(),
            Rel::Sort { input, .. } | Rel::Limit { input, .. } => self.of(input),
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => self.join(*kind, [left, right], on),
            _ => unreachable!("other operators are refused"),
        }
    }

    fn project(&mut self, input: &Rel, original: &[(ColumnId, Expr)]) -> Derived {
        let input = self.of(input);
        let (mut columns, mut expressions) = (BTreeMap::new(), Vec::new());
        for (id, e) in original {
            let Some(value) = input.translate(e) else {
                continue;
            };
            let is_representative = |(id, _): &(ColumnId, _)| input.columns[id].is_representative;
            let column = Column {
                id: self.column_id(),
                data_type: value.data_type(),
                is_representative: e.columns().iter().any(is_representative),
            };
            columns.insert(*id, column);
            expressions.push((column.id, value));
        }
        let input = Box::new(input.rel);
        Derived {
            rel: Rel::Project { input, expressions },
            columns,
            has_chosen: true,
        }
    }

    fn join(&mut self, kind: JoinKind, sides: [&Rel; 2], on: &Expr) -> Derived {
        let [left, right] = sides.map(|side| self.of(side));
        let is_chosen = [left.has_chosen, right.has_chosen];
        let may_miss =
            [JoinKind::Right, JoinKind::Left].map(|k| [k, JoinKind::Full].contains(&kind));
        let ids = [&left, &right].map(|side| side.columns.keys().copied().collect::<Vec<_>>());
        let mut joined = Derived {
            columns: left.columns.into_iter().chain(right.columns).collect(),
            ..left
        };
        let (on, is_whole) = joined.condition(on);
        joined.has_chosen = true;
        joined.rel = Rel::Join {
            kind: match is_chosen {
                [true, false] if may_miss[1] => JoinKind::Left,
                [false, true] if may_miss[0] => JoinKind::Right,
                _ => JoinKind::Inner,
            },
            left: Box::new(joined.rel),
            right: Box::new(right.rel),
            on,
        };
        for side in 0..2 {
            if may_miss[side] && (is_chosen[side] || !is_whole) {
                joined = self.with_nulls(joined, &ids[side]);
            }
        }
        joined
    }

    /// Each row twice: as it is, and with NULL in these columns.
    fn with_nulls(&mut self, mut rows: Derived, nulled: &[ColumnId]) -> Derived {
        let is_kept = self.column_id();
        let both = Rel::Values {
            columns: vec![(is_kept, DataType::Bool)],
            rows: vec![vec![Expr::bool(true)], vec![Expr::bool(false)]],
        };
        let mut expressions = Vec::new();
        for (original, column) in &mut rows.columns {
            let (mut value, data_type) =
                (Expr::column(column.id, column.data_type), column.data_type);
            if nulled.contains(original) {
                value = Expr::Case {
                    branches: vec![(Expr::column(is_kept, DataType::Bool), value)],
                    otherwise: Box::new(Expr::Constant(Value::Null, data_type)),
                    data_type,
                };
            }
            column.id = self.column_id();
            expressions.push((column.id, value));
        }
        let input = Box::new(Rel::Join {
            kind: JoinKind::Inner,
            left: Box::new(rows.rel),
            right: Box::new(both),
            on: Expr::bool(true),
        });
        rows.rel = Rel::Project { input, expressions };
        rows
    }
}
