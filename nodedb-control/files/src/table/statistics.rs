//! Selects the row groups of a Parquet file whose statistics do not exclude a condition.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType as Arrow;
use nodedb_expr::catalog::pruning::{Bounds, Pruning};
use nodedb_types::DataType;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::basic::{ColumnOrder, Type as Physical};
use parquet::file::metadata::RowGroupMetaData;

use super::Columns;
use crate::parquet::values::{self, Nanoseconds};

/// Returns the numbers of the row groups that may have rows for which `pruning` holds.
pub(super) fn row_groups(
    footer: &ArrowReaderMetadata,
    columns: &Columns,
    pruning: &Pruning,
) -> Vec<usize> {
    let mut tested = Vec::new();
    pruning.add_columns(&mut tested);
    let mut known = vec![Bounds::default(); columns.len()];
    let groups = footer.metadata().row_groups();
    let may_match = |number: &usize| {
        for &at in &tested {
            known[at] = bounds(footer, &groups[*number], &columns[at]).unwrap_or_default();
        }
        pruning.may_match(&known)
    };
    (0..groups.len()).filter(may_match).collect()
}

/// Returns what a row group says about a column of the table, or `None` if it has no statistics for that column.
fn bounds(
    footer: &ArrowReaderMetadata,
    group: &RowGroupMetaData,
    (name, data_type): &(String, DataType),
) -> Option<Bounds> {
    let schema = footer.schema();
    if schema
        .fields()
        .iter()
        .filter(|field| field.name() == name)
        .count()
        != 1
    {
        return None;
    }
    let converter = StatisticsConverter::try_new(name, schema, footer.parquet_schema()).ok()?;
    let leaf = converter.parquet_column_index()?;
    let statistics = group.column(leaf).statistics()?;
    // Old writers compared bytes as signed. Times of day and long decimals are read as text, which has another order.
    let is_ordered = !statistics.is_min_max_deprecated()
        && statistics.physical_type() != Physical::INT96
        && footer.metadata().file_metadata().column_order(leaf) != ColumnOrder::UNKNOWN
        && matches!(data_type, DataType::Text(_))
            == (*converter.arrow_field().data_type() == Arrow::Utf8View);
    let value = |array: parquet::errors::Result<ArrayRef>| {
        values::read(&array.ok()?, 0, data_type, Nanoseconds::Rounded).ok()
    };
    let range =
        || value(converter.row_group_mins([group])).zip(value(converter.row_group_maxes([group])));
    Some(Bounds {
        range: is_ordered.then(range).flatten(),
        has_no_nulls: statistics.null_count_opt() == Some(0),
        has_only_nulls: statistics.null_count_opt() == Some(group.num_rows() as u64),
    })
}
