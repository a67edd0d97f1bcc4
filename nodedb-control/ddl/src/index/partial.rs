//! Decides whether a partial index can keep the columns that it has taken from its condition.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::Physical;
use nodedb_types::limits::KEY_BYTES_MAX;
use nodedb_types::{Collection, Index, Result, SqlState};

use crate::change::DdlContext;

/// Returns `index` with only its declared columns if the others could make its build fail: they have a type that cannot
/// be indexed, or a row of `table` has long texts in the index's columns.
pub(crate) async fn fitted(ddl: &DdlContext, table: &Collection, index: Index) -> Result<Index> {
    let fits = index.properties.condition_columns == 0
        || super::check_fits(table, &index, &ddl.catalog()).is_ok()
            && !has_long_texts(ddl, table, &index).await?;
    Ok(if fits {
        index
    } else {
        index.declared().into_owned()
    })
}

async fn has_long_texts(ddl: &DdlContext, table: &Collection, index: &Index) -> Result<bool> {
    let lengths = (index.columns.iter().map(|at| &table.columns[*at]))
        .filter(|column| !column.is_hidden && matches!(column.data_type.physical(), Physical::Text))
        .map(|column| {
            sql!(
                "coalesce(octet_length({}::text), 0)",
                Sql::name(&column.name)
            )
        });
    let Some(bytes) = lengths.reduce(|sum, length| sql!("{} + {}", sum, length)) else {
        return Ok(false);
    };
    let (mut from, most) = (Sql::relation(&table.name), Sql::integer(KEY_BYTES_MAX / 2));
    if table.properties.versioning.is_some() {
        from = sql!("{} FOR SYSTEM_TIME ALL", from);
    }
    let long = sql!("SELECT 1 FROM {} WHERE {} > {} LIMIT 1", from, bytes, most);
    match ddl.first_row(&table.name, &long).await {
        // A materialized view that is not populated.
        Err(failure) if failure.code() == SqlState::ObjectNotInPrerequisiteState => Ok(false),
        found => Ok(found?.is_some()),
    }
}
