//! Views, and the changes of a table that they prevent.
//!
//! A view stores its query with resolved names, and is bound wherever it is named. `ALTER TABLE` binds the views of its
//! table again. A change that would give them other columns or another meaning is refused, or drops them with `CASCADE`.

use std::sync::Arc;

use nodedb_query::Rename;
use nodedb_types::access::Authority;
use nodedb_types::access::ObjectKind;
use nodedb_types::schema::View;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};
use crate::catalog::object::{Kind, Object};
use crate::ddl::cascade;
use crate::ddl::change::{DdlContext, Outcome, duplicate};
use crate::ddl::stop::Stop;
use crate::ddl::table::readers::Readers;

/// `names`: of the first columns.
pub async fn create(
    ddl: &DdlContext,
    mut name: RelationName,
    names: &[String],
    query: &ast::Query,
    replace: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let bind = || {
        ddl.bind_as(ddl.who(), |context| {
            nodedb_query::view_of(name.clone(), query, names, context)
        })
    };
    let reads = || {
        let view = bind()?;
        // Two concurrent replacements could close a cycle, unless each locks all views below it.
        Ok(match replace {
            true => all_reads(&ddl.catalog(), &view),
            false => view.reads.into_iter().map(|(name, _)| name).collect(),
        })
    };
    if let Some(old) = ddl.catalog().view(&name).filter(|_| replace) {
        ddl.owns(&old.access, "view", &name)?;
    }
    ddl.lock_reads(reads, stop).await?;
    let mut new = bind()?;
    let mut notices = Vec::new();
    let mut temporary = new.reads.iter().filter(|(read, _)| read.is_temporary());
    if let Some((read, _)) = temporary.next().filter(|_| !name.is_temporary()) {
        let notice = format!("view \"{name}\" will be a temporary view");
        notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
        name = read.beside(&*name);
        new.name = name.clone();
    }
    if replace && let Some(old) = lock(ddl, &name, stop).await? {
        ddl.owns(&old.access, "view", &name)?;
        check_columns(&old, &new.columns)?;
        new.id = old.id;
        new.access.clone_from(&old.access);
        new.comments.clone_from(&old.comments);
        if all_reads(&ddl.catalog(), &new).contains(&name) {
            let message = format!("infinite recursion in view \"{name}\"");
            return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
        }
        self::replace(ddl, new).await?;
        return Ok(Outcome::noted(notices));
    }
    if ddl.catalog().has_relation(&name) {
        if replace {
            let message = format!("\"{name}\" is not a view");
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
        return Err(duplicate(SqlState::DuplicateTable, "relation", &name));
    }
    new.id = super::reserve(ddl, &name, stop).await?;
    new.access = ddl.access_of_new(ObjectKind::Table, name.schema());
    super::insert(ddl, Object::View(Arc::new(new))).await?;
    Ok(Outcome::noted(notices))
}

/// Locks a view until the transaction ends, and returns it as the previous holder of the lock has left it.
pub async fn lock(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Arc<View>>> {
    let object = super::lock(ddl, Kind::View, name, stop).await?;
    Ok(object.as_ref().and_then(Object::as_view).cloned())
}

/// Stores another definition of a locked view.
pub async fn replace(ddl: &DdlContext, view: View) -> Result<()> {
    super::replace(ddl, Object::View(Arc::new(view))).await
}

/// The views that read a table, locked, with a new name of the table or of a column.
pub async fn renamed_readers(
    ddl: &DdlContext,
    rename: &Rename,
    stop: &mut Stop,
) -> Result<Vec<View>> {
    for view in readers(&ddl.catalog(), &rename.table) {
        lock(ddl, &view.name, stop).await?;
    }
    // The previous holder of a lock may have replaced its view.
    let catalog = ddl.catalog();
    let renamed = |view| {
        ddl.bind_as(Authority::of_node(), |context| {
            nodedb_query::renamed_view(view, rename, context)
        })
    };
    readers(&catalog, &rename.table).map(renamed).collect()
}

/// What others know of a view stays when it gets another query.
fn check_columns(old: &View, new: &[(String, DataType)]) -> Result<()> {
    let refused = |message: String| Err(Failure::new(SqlState::InvalidTableDefinition, message));
    if new.len() < old.columns.len() {
        return refused("cannot drop columns from view".to_owned());
    }
    for ((old_name, old_type), (name, data_type)) in old.columns.iter().zip(new) {
        if old_name != name {
            return refused(format!(
                "cannot change name of view column \"{old_name}\" to \"{name}\""
            ));
        }
        if old_type != data_type {
            return refused(format!(
                "cannot change data type of view column \"{name}\" from {} to {}",
                old_type.name(),
                data_type.name()
            ));
        }
    }
    Ok(())
}

/// The relations that a view names, and the views that it reads through them.
fn all_reads(catalog: &Snapshot, view: &View) -> Vec<RelationName> {
    let mut all: Vec<RelationName> = view.reads.iter().map(|(name, _)| name.clone()).collect();
    let mut at = 0;
    while let Some(name) = all.get(at) {
        at += 1;
        for (read, _) in catalog.view(name).iter().flat_map(|view| &view.reads) {
            if catalog.view(read).is_some() && !all.contains(read) {
                all.push(read.clone());
            }
        }
    }
    all
}

/// The views that name a table or a view.
fn readers<'a>(
    catalog: &'a Snapshot,
    name: &'a RelationName,
) -> impl Iterator<Item = &'a Arc<View>> {
    let reads = move |view: &&Arc<View>| view.reads.iter().any(|(read, _)| read == name);
    catalog.all_views().filter(reads)
}

/// What a change does to a table that views read.
pub enum Altering {
    /// Drops a column; with the views if that is said.
    Column {
        name: String,
        cascade: bool,
    },
    Type,
    Other,
}

/// Checks the views of a table that has just changed. `before`: the table's name until then.
pub async fn revalidate(
    ddl: &DdlContext,
    before: &RelationName,
    meanings: &Readers,
    altering: Altering,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let is_broken = |view: &&Arc<View>| {
        meanings.is_view_retyped(ddl, view) || meanings.is_view_changed(ddl, view)
    };
    let broken = || -> Vec<RelationName> {
        let catalog = ddl.catalog();
        let broken = readers(&catalog, &meanings.table_after).filter(is_broken);
        broken.map(|view| view.name.clone()).collect()
    };
    let Some(first) = broken().into_iter().next() else {
        return Ok(Vec::new());
    };
    let refused = |what: &str| {
        Err(Failure::unsupported(what)
            .with_detail(format!("View {first} reads it."))
            .with_hint("Drop the view first, and create it again afterwards."))
    };
    match altering {
        Altering::Column { name, cascade } => {
            let column = Address::part(before, Part::Column, &name);
            let view = |name| Address::Object(Kind::View, name);
            let views = || broken().into_iter().map(view).collect();
            cascade::drop_dependents(ddl, &column, views, cascade, stop).await
        }
        Altering::Type => refused("altering the type of a column that a view reads"),
        Altering::Other => refused("changing a table that a view reads in this way"),
    }
}
