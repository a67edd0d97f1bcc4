//! Reads a file or a catalog table. A catalog table is asked only for the keys that a condition or a join names.

use arrow::array::RecordBatch;
use futures::{StreamExt, stream};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::VirtualTable;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::VirtualRef;
use nodedb_planner::relational::{Columns, Wanted};
use nodedb_types::{Result, Value};

use super::Built;
use crate::run::key_filter::KeyFilter;
use crate::run::scan::schema_of;
use crate::run::stream::source;

/// With more keys than this, all rows are read, and the catalog keeps them for its next readers.
const KEYS_MAX: usize = 64;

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
    let chosen = columns
        .into_iter()
        .enumerate()
        .filter(|(_, (id, _))| wanted.contains(id));
    let (positions, columns): (Vec<usize>, Columns) = chosen.unzip();
    let rows = match table.pieces(&[]).is_some() {
        true => source("File", schema_of(&columns), move || {
            let pieces = table.pieces(&positions);
            stream::iter(pieces.into_iter().flatten()).boxed()
        }),
        false => source("Catalog Table", schema_of(&columns), move || {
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
