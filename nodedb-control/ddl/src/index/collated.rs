//! Ordered indexes on text with a nondeterministic collation, and on composite values. Such an index has a hidden column of
//! equality keys in place of the value. See [`nodedb_expr::collation`] and [`nodedb_expr::function::record::composite_key`].
//!
//! A primary key with such a column is a unique index of this kind, and its table stores the rows under hidden keys.

use std::borrow::Cow;
use std::sync::Arc;

use nodedb_expr::collation::{is_nondeterministic, key_column_name, keyed_column};
use nodedb_expr::function::record::has_composite_key;
use nodedb_expr::user_type::Body;
use nodedb_sql::build::Sql;
use nodedb_sql::name::ident;
use nodedb_sql::sql;
use nodedb_sql::statement::table::{Constraint, ConstraintKind};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Column, DataType, Engine, Failure, Index, Result};
use sqlparser::ast::{Expr, Ident};

use super::{VACANT, computed};
use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::rewrite;

/// Whether a database has a nondeterministic collation or a composite type.
pub(crate) fn is_needed(catalog: &Snapshot) -> bool {
    catalog
        .collations()
        .any(|own| is_nondeterministic(&own.order))
        || (catalog.all_types()).any(|own| matches!(own.body, Body::Composite(_)))
}

/// Whether a column has a nondeterministic collation or a composite type.
pub(crate) fn is_keyed(catalog: &Snapshot, column: &Column) -> bool {
    let order = column
        .collation
        .as_ref()
        .and_then(|name| catalog.order_of(name));
    order.is_some_and(|own| is_nondeterministic(&own)) || is_composite(column)
}

fn is_composite(column: &Column) -> bool {
    matches!(column.data_type, DataType::Record(_)) && !column.is_hidden
}

/// Returns `table` with the types that `index` will see: a composite column that [`fit`] can replace has that of its key.
pub(super) fn with_key_types<'a>(table: &'a Collection, index: &Index) -> Cow<'a, Collection> {
    let mut table = Cow::Borrowed(table);
    let method = index.properties.method.as_deref().unwrap_or(&index.method);
    for at in &index.columns[index.properties.condition_columns..] {
        let column = &table.columns[*at];
        if matches!(method, "btree" | "hash")
            && is_composite(column)
            && has_composite_key(column.data_type)
        {
            table.to_mut().columns[*at].data_type = DataType::Bytea;
        }
    }
    table
}

/// Builds the call that gives the equality key of an expression if it has one, and else its value.
pub(super) fn key_of(e: &Expr) -> Result<Expr> {
    sql!("pg_catalog.ndb_collation_key({})", Sql::expression(e)).expr()
}

/// Makes the columns of an index fit their collations in `table`. It adds hidden columns to `table` where they are missing.
/// The caller must then rewrite all rows.
pub(crate) fn fit(catalog: &Snapshot, table: &mut Collection, index: &mut Index) -> Result<()> {
    for place in index.properties.condition_columns..index.columns.len() {
        let at = keyed_column(table, index.columns[place]).unwrap_or(index.columns[place]);
        index.columns[place] = at;
        if matches!(&*index.method, "btree" | "hash") && is_keyed(catalog, &table.columns[at]) {
            let name = table.columns[at].name.clone();
            let of = table.columns[at].data_type.map_element(|_| DataType::Bytea);
            let text = stored_expression(&key_of(&Expr::Identifier(ident(&name)))?)?;
            index.columns[place] = computed(table, key_column_name(&name), text, of);
        }
    }
    Ok(())
}

/// Gives a locked table the hidden columns that its new `indexes` need, and returns its definition. If that takes a rewrite,
/// the indexes and the new foreign keys `references` get the table's new id.
pub(crate) async fn prepare(
    ddl: &DdlContext,
    table: Arc<Collection>,
    indexes: &mut [Index],
    references: &mut [Reference],
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let mut keyed = Collection::clone(&table);
    for index in &mut *indexes {
        fit(&ddl.catalog(), &mut keyed, index)?;
    }
    if keyed.columns == table.columns {
        return Ok(table);
    }
    rewrite::as_owner(ddl, &table, keyed, stop).await?;
    let now = ddl.catalog().require(&table.name)?.clone();
    let to_itself = references.iter_mut().filter(|own| own.to == table.id);
    to_itself.for_each(|own| own.to = now.id);
    indexes.iter_mut().for_each(|own| own.collection = now.id);
    Ok(now)
}

/// Returns the indexes of the table `old` as they must be in `new`, which a rewrite is about to fill. It adds the hidden
/// columns that they need, and frees those that they no longer do.
pub(crate) fn for_rewrite(
    catalog: &Snapshot,
    old: &Collection,
    new: &mut Collection,
) -> Result<Vec<Arc<Index>>> {
    let mut all = Vec::new();
    for index in catalog.indexes_by_age(old.id) {
        let mut index = Index::clone(index);
        fit(catalog, new, &mut index)?;
        all.push(Arc::new(index));
    }
    for at in 0..new.columns.len() {
        if keyed_column(new, at).is_some_and(|of| !is_keyed(catalog, &new.columns[of])) {
            new.columns[at] = Column {
                is_hidden: true,
                ..Column::new(VACANT, new.columns[at].data_type)
            };
        }
    }
    Ok(all)
}

/// If the key of `table` needs equality keys, removes it. Returns the constraint that must take its place.
///
/// The key stays if the table cannot do without one, so that [`check_key`] refuses it.
pub(crate) fn take_key(catalog: &Snapshot, table: &mut Collection) -> Option<Constraint> {
    let needs_key = matches!(table.engine, Engine::Kv | Engine::Timeseries)
        || nodedb_expr::array::is_array(table);
    let mut columns = table.key.iter().map(|at| &table.columns[*at]);
    if needs_key || !columns.any(|column| is_keyed(catalog, column)) {
        return None;
    }
    let key = std::mem::take(&mut table.key).into_iter();
    let names: Vec<Ident> = key.map(|at| ident(&table.columns[at].name)).collect();
    let name = table.key_name.take().map(|name| ident(&name));
    let mut constraint = Constraint::new(name, ConstraintKind::Unique(names));
    constraint.attributes.is_primary = true;
    Some(constraint)
}

/// Fails with 0A000 if rows would be stored under a key that needs equality keys.
pub(crate) fn check_key(catalog: &Snapshot, table: &Collection) -> Result<()> {
    let mut columns = table.key.iter().map(|at| &table.columns[*at]);
    match columns.find(|column| is_keyed(catalog, column)) {
        Some(column) => Err(refused("the primary key of such a table", column)),
        None => Ok(()),
    }
}

pub(crate) fn refused(what: &str, column: &Column) -> Failure {
    let name = &column.name;
    if is_composite(column) {
        return Failure::unsupported(format!("{what} with a composite type"))
            .with_detail(format!("Column \"{name}\" has such a type."));
    }
    Failure::unsupported(format!("{what} with a nondeterministic collation"))
        .with_detail(format!("Column \"{name}\" has such a collation."))
        .with_hint("Use a unique constraint, or the type citext.")
}
