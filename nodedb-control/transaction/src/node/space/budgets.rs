//! `ndb_database_budgets`: the quota of each database that has one, and how much of it is used.

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{Counted, ResultColumn, VirtualTable};
use nodedb_types::{DataType, Result, Value};

use super::{SpaceTable, sizes};
use crate::node::virtual_table::{batch_of, columns_of};

const COLUMNS: [(&str, DataType); 3] = [
    ("database", DataType::Text(None)),
    ("quota_bytes", DataType::Int8),
    ("used_bytes", DataType::Int8),
];

/// The view, for the reader of a [`SpaceTable`]. `used_bytes` is the result of `pg_database_size` for that reader, plus
/// what counts beside the tables.
pub(in crate::node) struct BudgetTable(pub SpaceTable);

impl VirtualTable for BudgetTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let SpaceTable {
            node,
            catalog,
            reader,
        } = &self.0;
        let rows = catalog.all_databases().filter_map(|own| {
            let quota = Value::Int8(own.bytes_max? as i64);
            let node = node.upgrade()?;
            let other = node.catalogs.get(own.id)?.quota.other_bytes() as i64;
            let all = sizes(&node, Counted::Database(own.id), catalog, reader);
            let used = all.into_iter().find(|(name, _)| *name == "relation");
            Some([
                Value::Text(own.name.to_string()),
                quota,
                match used {
                    Some((_, Value::Int8(bytes))) => Value::Int8(bytes + other),
                    _ => Value::Null,
                },
            ])
        });
        batch_of(&COLUMNS, rows)
    }
}
