//! Builds the columns and the rows of a virtual table from a list of names and types.

use arrow::array::RecordBatch;
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Result, Value};

/// Builds the result columns of a virtual table from pairs of a name and a type.
pub(super) fn columns_of(columns: &[(&str, DataType)]) -> Vec<ResultColumn> {
    let column =
        |&(name, data_type): &(&str, DataType)| ResultColumn::plain(name.to_owned(), data_type);
    columns.iter().map(column).collect()
}

/// Builds a record batch from the rows of a virtual table with these columns.
pub(super) fn batch_of<const N: usize>(
    columns: &[(&str, DataType); N],
    rows: impl Iterator<Item = [Value; N]>,
) -> Result<RecordBatch> {
    let fields = columns.map(|(name, data_type)| (name.to_owned(), data_type));
    let mut builder = BatchBuilder::new(&fields);
    for row in rows {
        for (at, value) in row.iter().enumerate() {
            builder.push_value(at, value)?;
        }
        builder.end_row();
    }
    builder.finish()
}
