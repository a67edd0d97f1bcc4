//! `SET MASK` and `DROP MASK`, and what other schema changes do to masks.
//!
//! Every new definition of a table passes through [`fit`]. So no schema change but `DROP MASK` shows a hidden value (S1).

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_sql::statement::alter_table::ColumnChange;
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::type_use;
use nodedb_types::access::Mask;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};

use super::like::Copied;
use super::{columns, timeseries};
use crate::change::{DdlContext, Outcome, missing};

/// The cluster version that introduced masks and `UNMASK`. An older leader would show the plain values.
pub(crate) const MASKS_VERSION: u16 = 5;

fn null() -> Mask {
    Mask::Declared("NULL".to_owned())
}

/// Runs `SET MASK` or `DROP MASK` for the column `name` of a locked table, and of its partitions.
pub(super) async fn alter(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    name: &str,
    change: ColumnChange,
) -> Result<Outcome> {
    let at = table
        .target_column(name)
        .map_or_else(|| columns::require(table, name), Ok)?;
    let (catalog, mut changed, mut warnings) =
        (ddl.catalog(), Collection::clone(table), Vec::new());
    if let ColumnChange::SetMask(written) = &change {
        ddl.require_cluster_version(MASKS_VERSION, "a mask")?;
        let value = catalog.with_routine_schemas(written, nodedb_query::Operands::Row(table))?;
        let mut value = type_use::with_schemas(&catalog, value)?;
        let place = nodedb_query::Place::Row(table, Some(table.columns[at].data_type));
        crate::literals::fix_expression(ddl, place, &mut value)?;
        changed
            .policies
            .masks
            .insert(at, Mask::Declared(stored_expression(&value)?));
        warnings = copies(ddl, table);
    } else if !matches!(changed.policies.masks.remove(&at), Some(Mask::Declared(_))) {
        let what = format!("mask for column \"{name}\" of relation");
        return missing(
            SqlState::UndefinedObject,
            &what,
            &table.name,
            change == ColumnChange::DropMask { if_exists: true },
        );
    }
    ddl.replace(changed).await?;
    for partition in catalog.descendants(table) {
        copy(ddl, &table.name, &partition.name).await?;
    }
    Ok(Outcome::noted(warnings))
}

/// Returns a warning for each materialized view that reads a table. Its rows are copies, which no mask of the table covers.
fn copies(ddl: &DdlContext, table: &Collection) -> Vec<Failure> {
    let (catalog, mut warnings) = (ddl.catalog(), Vec::new());
    for view in catalog.all_collections() {
        let mut reads = view.materialized.iter().flat_map(|own| &own.reads);
        if reads.any(|(read, _)| *read == table.name) {
            let message = format!(
                "the mask does not apply to the rows of materialized view \"{}\"",
                view.name
            );
            warnings.push(
                Failure::new(SqlState::Warning, message)
                    .with_hint("If it stores the column, mask it there too."),
            );
        }
    }
    warnings
}

/// Replaces the masks of a partition by those of a table above it.
async fn copy(ddl: &DdlContext, from: &RelationName, name: &RelationName) -> Result<()> {
    let catalog = ddl.catalog();
    let (source, mut changed) = (
        catalog.require(from)?,
        Collection::clone(catalog.require(name)?),
    );
    let copied = Copied {
        source,
        name,
        options: &[],
        ddl,
    };
    changed.policies.masks.clear();
    for (at, text) in source.declared_masks() {
        let at = columns::require(&changed, &source.columns[at].name)?;
        changed.policies.masks.insert(
            at,
            Mask::Declared(stored_expression(&copied.expression(text)?)?),
        );
    }
    ddl.replace(changed).await
}

/// Gives a new partition, and those below it, the masks of `parent`. Fails with 42P16 if it masks a column that `parent`
/// would show.
pub(super) async fn inherit(
    ddl: &DdlContext,
    parent: &Collection,
    name: &RelationName,
) -> Result<()> {
    let catalog = ddl.catalog();
    let table = catalog.require(name)?;
    for (at, _) in table.declared_masks() {
        let column = &table.columns[at].name;
        if !parent
            .declared_masks()
            .any(|(at, _)| parent.columns[at].name == *column)
        {
            let message =
                format!("column \"{column}\" has a mask in table \"{name}\" but not in its parent");
            return Err(Failure::new(SqlState::InvalidTableDefinition, message));
        }
    }
    if !parent.policies.masks.is_empty() {
        copy(ddl, &parent.name, name).await?;
        for below in catalog.descendants(table) {
            copy(ddl, &parent.name, &below.name).await?;
        }
    }
    Ok(())
}

/// Replaces the mask of the column `name` by NULL, because something that its expression needs is dropped.
pub(crate) async fn make_null(ddl: &DdlContext, mut table: Collection, name: &str) -> Result<()> {
    let at = table.target_column(name);
    table.policies.masks.extend(at.map(|at| (at, null())));
    ddl.replace(table).await
}

/// Returns the masks of other columns that read the column at position `at`.
pub(super) fn dependents(ddl: &DdlContext, table: &Collection, at: usize) -> Vec<Address> {
    let reads_it = |own: usize| {
        let read =
            ddl.bind(|context| nodedb_query::check_mask(&Arc::new(table.clone()), own, context));
        read.is_ok_and(|read| read.contains(&at))
    };
    let others = table
        .declared_masks()
        .filter(|(own, _)| *own != at && reads_it(*own));
    others
        .map(|(own, _)| Address::part(&table.name, Part::Mask, &table.columns[own].name))
        .collect()
}

/// Validates the masks in a table's new definition, and masks the columns that are computed from masked ones.
pub(super) fn fit(ddl: &DdlContext, table: &mut Collection) -> Result<()> {
    if table.policies.masks.is_empty() {
        return Ok(());
    }
    let kept = BTreeSet::from_iter(table.kept());
    table.policies.masks.retain(|at, _| kept.contains(at));
    refuse_promoted_field(ddl, table)?;
    let bound = Arc::new(table.clone());
    let mut inputs = ddl
        .bind(|context| nodedb_query::reads_of(&bound, context))?
        .generated;
    inputs.extend(
        table
            .properties
            .embeddings
            .iter()
            .filter(|own| kept.contains(&own.column))
            .map(|own| (own.column, [own.source].into())),
    );
    for (at, mask) in std::mem::take(&mut table.policies.masks) {
        match mask {
            Mask::Declared(_) => {
                ddl.bind(|context| nodedb_query::check_mask(&bound, at, context))
                    .map_err(|failure| in_mask(failure, &table.columns[at].name))?;
                table.policies.masks.insert(at, mask);
            }
            Mask::Derived(_) if inputs.contains_key(&at) => {}
            // `DROP EXPRESSION` and `DROP EMBED` keep the computed values.
            Mask::Derived(_) => drop(table.policies.masks.insert(at, null())),
        }
    }
    let declared = BTreeSet::from_iter(table.policies.masks.keys().copied());
    for at in inputs.keys().filter(|at| !declared.contains(at)) {
        let (mut sources, mut pending) = (BTreeSet::new(), vec![*at]);
        while let Some(next) = pending.pop() {
            pending.extend(
                inputs
                    .get(&next)
                    .into_iter()
                    .flatten()
                    .filter(|own| sources.insert(**own)),
            );
        }
        if !sources.is_disjoint(&declared) {
            table
                .policies
                .masks
                .insert(*at, Mask::Derived(&sources & &declared));
        }
    }
    table
        .policies
        .masks
        .keys()
        .try_for_each(|at| refuse_placement(table, *at))
}

fn in_mask(failure: Failure, column: &str) -> Failure {
    match failure.detail() {
        Some(_) => failure,
        None => failure.with_detail(format!("The error is in the mask of column \"{column}\".")),
    }
    .without_position()
}

/// Fails with 0A000 for a new column of a collection whose documents are masked. It would take a field out of the mask.
fn refuse_promoted_field(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let catalog = ddl.catalog();
    let width = catalog
        .collection(&table.name)
        .map_or(usize::MAX, |old| old.columns.len());
    let is_masked = table
        .document()
        .is_some_and(|at| table.policies.masks.contains_key(&at));
    if is_masked
        && table
            .shown()
            .any(|(at, own)| at >= width && !own.is_generated)
    {
        Err(
            Failure::unsupported("adding a column to a collection whose documents are masked")
                .with_hint(
                    "In one transaction, drop the mask, add the column, and set the masks again.",
                ),
        )
    } else {
        Ok(())
    }
}

/// Fails with 0A000 if the masked column at position `at` decides where a row is stored, or whether it exists.
fn refuse_placement(table: &Collection, at: usize) -> Result<()> {
    let column = &table.columns[at];
    let role = if table.is_key(at) {
        "is part of the primary key"
    } else if table.partition_key().contains(&at) || table.shard_columns().contains(&at) {
        "chooses the partition or the shard"
    } else if [table.expiry(), timeseries::time_column(table)].contains(&Some(at)) {
        "decides when rows expire"
    } else if table
        .properties
        .period
        .iter()
        .any(|own| own.columns.contains(&at))
    {
        "is part of a period"
    } else if table.point_id().is_some()
        && !column.is_generated
        && matches!(column.data_type, DataType::Text(_))
    {
        "may hold a tag of merged points"
    } else {
        return Ok(());
    };
    Err(
        Failure::unsupported(format!("a mask on a column that {role}")).with_detail(format!(
            "The order or the presence of rows would reveal \"{}\".",
            column.name
        )),
    )
}
