//! The column order of the index behind an exclusion constraint on ranges.
//!
//! A new range is compared only with its neighbours if the index begins with all columns that have the operator `=`. So
//! the index of `EXCLUDE (nights WITH &&, room WITH =)` is stored as one on `(room, nights, room)`. The catalog shows it
//! as it was declared ([`Index::declared`]).

use nodedb_types::datatype::table::range::KINDS;
use nodedb_types::{Collection, Index};

/// No column is added to an index that has more.
const COLUMNS_MAX: usize = 8;

/// The declared position of the range, if the constraint has one with `&&` and compares all other columns with `=`.
fn sole_range(index: &Index, table: &Collection) -> Option<usize> {
    let operators = &index.properties.exclusion.as_ref()?.operators;
    let mut others = (0..operators.len()).filter(|at| operators[*at] != "=");
    let at = others.next()?;
    let column = &table.columns[index.columns[index.properties.condition_columns + at]];
    let is_range = KINDS.iter().any(|kind| kind.range == column.data_type);
    (is_range && operators[at] == "&&" && others.next().is_none()).then_some(at)
}

/// Repeats the columns that follow the range of an exclusion constraint at the start of its new index. Other indexes
/// stay unchanged. So does one in which such a column can be long, because index entries have a limited length.
pub fn add_group_columns(index: &mut Index, table: &Collection) {
    let is_short = |at: &usize| !table.columns[*at].data_type.can_be_out_of_line();
    if let Some(at) = sole_range(index, table)
        && index.columns[at + 1..].iter().all(is_short)
        && index.orders.is_empty()
        && index.columns.len() <= COLUMNS_MAX
    {
        index.properties.condition_columns = index.columns.len() - at - 1;
        index.columns = [&index.columns[at + 1..], &index.columns[..]].concat();
    }
}

/// Returns the position of the range among the declared columns of an exclusion constraint. Returns `None` unless the
/// constraint's index sorts the rows that are equal in all other columns by that range.
pub fn sorted_range(index: &Index, table: &Collection) -> Option<usize> {
    sole_range(index, table)
        .filter(|at| index.properties.condition_columns > 0 || at + 1 == index.columns.len())
}
