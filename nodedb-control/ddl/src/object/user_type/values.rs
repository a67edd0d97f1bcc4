//! Rewrites the tables that store an enum after some of its labels have got new numbers.
//!
//! This is rare: it takes dozens of labels that are added into one gap. The new version of the enum still reads the old
//! numbers, so each value is converted through its text.

use std::sync::Arc;

use nodedb_expr::partition::key_types;
use nodedb_expr::user_type::{Declared, UserType};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::datatype::Enum;
use nodedb_types::partition::Bound;
use nodedb_types::text::Formats;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, key};

use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::rewrite;

/// Whether values of type `of` are values of `part`, or contain them.
pub(super) fn contains(catalog: &Snapshot, of: DataType, part: &UserType) -> bool {
    let own = Declared::from(of).object();
    own.and_then(|id| catalog.type_by_id(id))
        .is_some_and(|own| {
            let has_it = |inner: &Declared| contains(catalog, inner.data_type, part);
            own.id == part.id || own.parts().iter().any(has_it)
        })
}

/// Fails with 0A000 if a cold table has values of the locked type `of`, whose text is about to change. Its files hold that text.
pub(super) async fn refuse_cold(ddl: &DdlContext, of: &UserType, stop: &mut Stop) -> Result<()> {
    let catalog = ddl.catalog();
    let tables = catalog
        .tablespace()
        .into_iter()
        .flat_map(|_| catalog.all_collections());
    for table in tables {
        if table
            .shown()
            .any(|(_, own)| contains(&catalog, own.data_type, of))
        {
            table.refuse_cold(&format!("changing the text of type {}", of.name))?;
            // A move that is under way has written the old text.
            ddl.rely_on(Definition::Table(table.id), stop).await?;
        }
    }
    Ok(())
}

/// Rewrites each table that stores the locked enum `of`. The catalog already has `new`, its renumbered version.
pub(super) async fn renumber(
    ddl: &DdlContext,
    of: &UserType,
    new: &Enum,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let has_it = |of_column: DataType| contains(&catalog, of_column, of);
    for found in catalog.all_collections() {
        let mut stored = found
            .columns
            .iter()
            .filter(|own| !own.is_hidden || own.is_generated);
        if !stored.any(|column| has_it(column.data_type)) {
            continue;
        }
        let table = ddl.table(&found.name, |_| Ok(()), stop).await?;
        let mut changed = Collection::clone(&table);
        if let Some(partition) = &mut changed.properties.partition {
            let mut tables = catalog.all_collections();
            let parent = tables.find(|own| own.first_id() == partition.parent);
            let types = key_types(parent.ok_or_else(|| ddl.outdated())?);
            partition.bound = renumbered_bound(&partition.bound, &types, new, has_it)?;
        }
        let mut values = rewrite::same(&table, table.kept());
        for (at, value) in &mut values {
            let to = table.columns[*at].data_type;
            if has_it(to) {
                *value = sql!("CAST(CAST({} AS text) AS {})", *value, Sql::data_type(&to));
            }
        }
        // Without its expression in the old definition, a generated value is computed again and not copied.
        let mut old = Collection::clone(&table);
        for column in &mut old.columns {
            if column.is_generated && has_it(column.data_type) {
                column.default = None;
            }
        }
        let owner = rewrite::owner_of(ddl, &table)
            .with_info(|info| info.inputs.style.formats = Formats::default());
        rewrite::replace(&owner, &Arc::new(old), changed, Some(&values), stop).await?;
    }
    Ok(())
}

/// Returns a partition bound with the new numbers of an enum. `types` are those of the partition key. Fails with 54000
/// if rows would move to other partitions, or if a bound has the enum inside of another value.
fn renumbered_bound(
    bound: &Bound<Vec<u8>>,
    types: &[DataType],
    new: &Enum,
    has_it: impl Fn(DataType) -> bool,
) -> Result<Bound<Vec<u8>>> {
    let is_hash = matches!(bound, Bound::Hash { .. });
    if types
        .iter()
        .any(|of| has_it(*of) && (is_hash || *of != new.data_type()))
    {
        let message = "too many enum labels were added at this position";
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message)
            .with_detail("A partition key keeps the labels from being renumbered.")
            .with_hint("Create a new type with all labels, and convert the columns."));
    }
    bound.try_map(|at, bytes| {
        for old in new.renumbered().iter().filter(|_| has_it(types[at])) {
            if key::of(&new.value(old))? == *bytes
                && let Some(place) = new.position(&old.text)
            {
                return key::of(&new.value(&new.labels()[place]));
            }
        }
        Ok(bytes.clone())
    })
}
