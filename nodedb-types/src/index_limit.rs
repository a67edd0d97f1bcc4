//! Limits the indexes of a table. A core applies a row to all of them in one turn (P2).

use crate::limits::{COSTLY_INDEXES_MAX, TABLE_INDEXES_MAX};
use crate::{Failure, Index, Result, SqlState};

/// How many times an index counts against [`COSTLY_INDEXES_MAX`].
fn cost(index: &Index) -> usize {
    match index.method.as_str() {
        "btree" | "hash" => 0,
        "gin" | "gist" => index.columns.len(),
        _ => 1,
    }
}

/// Fails with 54000 if a table that has the indexes `others` cannot get `new` too. It may have `copies` times the limits.
pub fn check_room<'a>(
    new: &Index,
    others: impl Iterator<Item = &'a Index>,
    copies: usize,
) -> Result<()> {
    let (count, costly) = others.fold((1, cost(new)), |(count, costly), own| {
        (count + 1, costly + cost(own))
    });
    if count <= copies * TABLE_INDEXES_MAX && costly <= copies * COSTLY_INDEXES_MAX {
        return Ok(());
    }
    let message = "the table has too many indexes";
    Err(Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_detail(format!(
            "A table can have {TABLE_INDEXES_MAX} indexes, of which {COSTLY_INDEXES_MAX} are not B-trees. A gin or gist \
             index counts once for each column."
        ))
        .with_hint("Drop an index, and commit."))
}
