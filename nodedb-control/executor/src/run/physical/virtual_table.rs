//! Reads a file or a catalog table. A catalog table is asked only for the keys that a condition or a join names. A file
//! gets the part of the condition that its statistics can answer.

use std::cmp::Ordering;

use arrow::array::RecordBatch;
use futures::{StreamExt, stream};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::VirtualTable;
use nodedb_expr::catalog::pruning::Pruning;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::VirtualRef;
use nodedb_planner::relational::{Columns, Wanted};
use nodedb_types::{DataType, Result, Value};

use super::Built;
use crate::run::key_filter::KeyFilter;
use crate::run::scan::schema_of;
use crate::run::stream::source;

/// With more keys than this, all rows are read, and the catalog keeps them for its next readers.
const KEYS_MAX: usize = 64;
/// A longer list of constants is not compared with the statistics of each row group.
pub(super) const PRUNED_KEYS_MAX: usize = 4096;

/// The keys by which a table can be looked up, each with the position of its column.
#[derive(Clone)]
struct Lookups {
    constants: Option<(usize, Vec<Value>)>,
    filters: Vec<(usize, KeyFilter)>,
}

impl Lookups {
    fn rows(&self, table: &dyn VirtualTable) -> Result<RecordBatch> {
        if let Some((at, keys)) = &self.constants {
            return table.rows_where(*at, keys);
        }
        let known = self
            .filters
            .iter()
            .filter_map(|(at, filter)| Some((*at, filter.known_keys()?)));
        match known.min_by_key(|(_, keys)| keys.len()) {
            Some((at, keys)) if keys.len() <= KEYS_MAX => table.rows_where(at, &keys.values()?),
            _ => table.rows(),
        }
    }
}

/// If a condition says that a column equals one of a few constants, returns the column and the constants.
fn constants_of(term: &Expr) -> Option<(ColumnId, Vec<Value>)> {
    let (operand, keys) = match term {
        Expr::Compare(CompareOp::Eq, left, right) => match left.constant() {
            Some(key) => (right, vec![key.clone()]),
            None => (left, vec![right.constant()?.clone()]),
        },
        Expr::InList(operand, list) if list.len() <= KEYS_MAX => {
            let keys = list.iter().map(|item| item.constant().cloned());
            (operand, keys.collect::<Option<_>>()?)
        }
        Expr::InSet(operand, set) if set.values().len() <= KEYS_MAX => {
            (operand, set.values().to_vec())
        }
        _ => return None,
    };
    Some((operand.as_column()?, keys))
}

/// If an operand has the values of a column in their order, returns the position of the column. An operand with a collation,
/// or of a type such as `citext`, is a call or another cast.
fn position_of(operand: &Expr, columns: &Columns) -> Option<usize> {
    use DataType::{Float4, Float8, Int2, Int4, Int8, Numeric};
    match operand {
        Expr::Cast { operand, to, .. } => match (operand.data_type(), *to) {
            (Int2, Int4) | (Int2 | Int4, Int8) | (Float4, Float8) | (Numeric(_), Numeric(None)) => {
                position_of(operand, columns)
            }
            (Numeric(Some((_, from))), Numeric(Some((_, to)))) if from <= to => {
                position_of(operand, columns)
            }
            _ => None,
        },
        _ => columns
            .iter()
            .position(|(id, _)| Some(*id) == operand.as_column()),
    }
}

/// Returns a condition on minimum and maximum values that holds wherever `term` is true, or `None` if there is none.
fn pruning_of(term: &Expr, columns: &Columns) -> Option<Pruning> {
    let at = |operand: &Expr| position_of(operand, columns);
    let compare = |operand: &Expr, op: CompareOp, value: &Value| {
        let at = at(operand)?;
        let orders = [Ordering::Less, Ordering::Equal, Ordering::Greater];
        let orders = orders.into_iter().filter(|order| op.holds(*order));
        Some(Pruning::Or(
            orders
                .map(|order| Pruning::Compare(at, order, value.clone()))
                .collect(),
        ))
    };
    let any = |terms: Option<Vec<Pruning>>| terms.map(Pruning::Or);
    match term {
        Expr::And(terms) => Some(all_of(terms, columns)),
        Expr::Or(terms) => any(terms.iter().map(|term| pruning_of(term, columns)).collect()),
        Expr::Compare(op, left, right) => match left.constant() {
            Some(value) => compare(right, op.flipped(), value),
            None => compare(left, *op, right.constant()?),
        },
        Expr::InList(operand, list) => any(list
            .iter()
            .map(|item| compare(operand, CompareOp::Eq, item.constant()?))
            .collect()),
        Expr::InSet(operand, set) if set.values().len() <= PRUNED_KEYS_MAX => any(set
            .values()
            .iter()
            .map(|key| compare(operand, CompareOp::Eq, key))
            .collect()),
        Expr::IsNull(operand) => at(operand).map(Pruning::IsNull),
        Expr::Not(negated) => match &**negated {
            Expr::IsNull(operand) => at(operand).map(Pruning::IsNotNull),
            flag => compare(flag, CompareOp::Eq, &Value::Bool(false)),
        },
        flag => compare(flag, CompareOp::Eq, &Value::Bool(true)),
    }
}

pub(super) fn all_of(terms: &[Expr], columns: &Columns) -> Pruning {
    Pruning::And(
        terms
            .iter()
            .filter_map(|term| pruning_of(term, columns))
            .collect(),
    )
}

/// Builds the operator that reads the `wanted` columns of a virtual table. It may leave out rows that `conditions` or
/// `filters` refuse, but it does not test them.
pub(super) fn read(
    table: &VirtualRef,
    columns: Columns,
    wanted: &Wanted,
    conditions: &[Expr],
    filters: &[KeyFilter],
) -> Built {
    let table = table.table.clone();
    let position = |column: ColumnId| {
        let at = columns.iter().position(|(id, _)| *id == column);
        at.filter(|at| table.has_lookup(*at))
    };
    let mut constants = conditions.iter().filter_map(constants_of);
    let filters = filters
        .iter()
        .filter_map(|filter| Some((position(filter.column)?, filter.clone())));
    let lookups = Lookups {
        constants: constants.find_map(|(column, keys)| Some((position(column)?, keys))),
        filters: filters.collect(),
    };
    let pruning = table.pieces(&[]).map(|_| all_of(conditions, &columns));
    let chosen = columns
        .into_iter()
        .enumerate()
        .filter(|(_, (id, _))| wanted.contains(id));
    let (positions, columns): (Vec<usize>, Columns) = chosen.unzip();
    let rows = match pruning {
        Some(pruning) => source("File", schema_of(&columns), move || {
            let pieces = table.pieces_where(&positions, &pruning);
            stream::iter(pieces.into_iter().flatten()).boxed()
        }),
        None => source("Catalog Table", schema_of(&columns), move || {
            // The keys of a join are known only when the first rows are asked for.
            let (lookups, table, positions) = (lookups.clone(), table.clone(), positions.clone());
            let rows = async move {
                lookups
                    .rows(&*table)?
                    .project(&positions)
                    .map_err(arrow_failure)
            };
            stream::once(rows).boxed()
        }),
    };
    Built { rows, columns }
}
