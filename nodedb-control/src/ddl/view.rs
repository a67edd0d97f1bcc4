//! Views, and what of a table may not change because of them.
//!
//! A view keeps the text of its query, which is bound wherever the view is named. So an `ALTER TABLE` binds the
//! views of its table again: what would give them other columns or another meaning is refused,
//! or drops them with `CASCADE`.

use std::sync::Arc;

use nodedb_types::access::ObjectKind;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState, Value};

use super::change::{DdlContext, Outcome, duplicate, missing, needed};
use super::stop::Stop;
use super::table::readers::Readers;
use crate::catalog::pending::Change;
use crate::catalog::{Snapshot, system};
use crate::persist::{boot, store};

/// `query`: as the statement has it. `names`: of the first columns.
pub async fn create(
    ddl: &DdlContext,
    mut name: RelationName,
    names: &[String],
    query: String,
    replace: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut new = ddl.bind_as(ddl.who(), |context| {
        nodedb_query::view_of(name.clone(), &query, names, context)
    })?;
    let mut notices = Vec::new();
    let mut temporary = new.reads.iter().filter(|(read, _)| read.is_temporary());
    if let Some((read, _)) = temporary.next().filter(|_| !name.is_temporary()) {
        let notice = format!("view \"{name}\" will be a temporary view");
        notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
        name = read.beside(&*name);
        new.name = name.clone();
    }
    // Nobody drops or changes what it reads meanwhile.
    let catalog = ddl.catalog();
    for (name, _) in &new.reads {
        if let Some(view) = catalog.view(name) {
            let row = store::row_touch(&Value::Int8(i64::from(view.id.0)))?;
            stop.unless(ddl.write(system::VIEWS, vec![row])).await??;
        } else {
            ddl.hold(catalog.require(name)?.id, stop).await?;
        }
    }
    let old = ddl.catalog().view(&name).cloned();
    if let Some(old) = old.filter(|_| replace) {
        ddl.owns(&old.access, "view", &name)?;
        check_columns(&old, &new.columns)?;
        new.id = old.id;
        new.access.clone_from(&old.access);
        new.comments.clone_from(&old.comments);
        if reads_itself(&ddl.catalog(), &new) {
            let message = format!("infinite recursion in view \"{name}\"");
            return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
        }
        let row = store::row_replace(system::VIEWS, &system::view_row(&new)?)?;
        ddl.write(system::VIEWS, vec![row]).await?;
        ddl.note(Change::MakeView(Arc::new(new)));
        return Ok(Outcome::noted(notices));
    }
    if ddl.catalog().has_relation(&name) {
        if replace {
            let message = format!("\"{name}\" is not a view");
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
        return Err(duplicate(SqlState::DuplicateTable, "relation", &name));
    }
    ddl.name(vec![name.clone()], stop).await?;
    let lock = stop.unless(ddl.worker().node.changes.lock()).await?;
    let first = CollectionId::FIRST_USER.0;
    let id = boot::next_id(ddl.worker(), "collection", first).await?;
    drop(lock);
    new.id = CollectionId(id);
    new.access = ddl.access_of_new(ObjectKind::Table, name.schema());
    let row = store::row_write(system::VIEWS, &system::view_row(&new)?)?;
    ddl.write(system::VIEWS, vec![row]).await?;
    ddl.note(Change::MakeView(Arc::new(new)));
    Ok(Outcome::noted(notices))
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

fn reads_itself(catalog: &Snapshot, view: &View) -> bool {
    let (mut next, mut seen) = (view.reads.clone(), Vec::new());
    while let Some((name, _)) = next.pop() {
        if name == view.name {
            return true;
        }
        if let Some(other) = catalog.view(&name).filter(|_| !seen.contains(&name)) {
            next.extend(other.reads.clone());
        }
        seen.push(name);
    }
    false
}

/// The views that name a table or a view.
fn readers<'a>(
    catalog: &'a Snapshot,
    name: &'a RelationName,
) -> impl Iterator<Item = &'a Arc<View>> {
    let reads = move |view: &&Arc<View>| view.reads.iter().any(|(read, _)| read == name);
    catalog.all_views().filter(reads)
}

/// Drops the views that read what is to go, such as `table t`; fails with 2BP01 unless `cascade`.
pub async fn drop_readers(
    ddl: &DdlContext,
    name: &RelationName,
    what: &str,
    cascade: bool,
) -> Result<Vec<Failure>> {
    let mut notices = Vec::new();
    loop {
        let catalog = ddl.catalog();
        let Some(view) = readers(&catalog, name).next() else {
            return Ok(notices);
        };
        if !cascade {
            return Err(needed(what, &format!("view {}", view.name)));
        }
        notices.extend(remove(ddl, view, true).await?);
        notices.push(cascades_to(&view.name));
    }
}

fn cascades_to(view: &str) -> Failure {
    let notice = format!("drop cascades to view {view}");
    Failure::new(SqlState::SuccessfulCompletion, notice)
}

async fn remove(ddl: &DdlContext, view: &View, cascade: bool) -> Result<Vec<Failure>> {
    let (name, what) = (&view.name, format!("view {}", view.name));
    let notices = Box::pin(drop_readers(ddl, name, &what, cascade)).await?;
    let id = Value::Int8(i64::from(view.id.0));
    ddl.delete(system::VIEWS, id).await?;
    ddl.unname(vec![name.clone()]).await?;
    ddl.note(Change::DropView(name.clone()));
    Ok(notices)
}

pub async fn drop_view(
    ddl: &DdlContext,
    name: &RelationName,
    if_exists: bool,
    cascade: bool,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let Some(view) = catalog.view(name) else {
        if let Some(other) = catalog.of_other_kind(name, "view") {
            return Err(other);
        }
        return missing(SqlState::UndefinedTable, "view", name, if_exists);
    };
    Ok(Outcome::noted(remove(ddl, view, cascade).await?))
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

/// Looks after the views of a table that has just changed. `before`: the table's name until then.
pub(super) async fn settle(
    ddl: &DdlContext,
    before: &RelationName,
    meanings: &Readers,
    altering: Altering,
) -> Result<Vec<Failure>> {
    let mut notices = Vec::new();
    loop {
        let catalog = ddl.catalog();
        let is_broken = |view: &&Arc<View>| {
            meanings.is_view_retyped(ddl, view) || meanings.is_view_changed(ddl, view)
        };
        let Some(view) = readers(&catalog, before).find(is_broken) else {
            return Ok(notices);
        };
        let refused = |what: &str| {
            Err(Failure::unsupported(what)
                .with_detail(format!("View {} reads it.", view.name))
                .with_hint("Drop the view first, and create it again afterwards."))
        };
        match &altering {
            Altering::Column { name, cascade } => {
                if !cascade {
                    let what = format!("column {name} of table {before}");
                    return Err(needed(&what, &format!("view {}", view.name)));
                }
                notices.extend(remove(ddl, view, true).await?);
                notices.push(cascades_to(&view.name));
            }
            Altering::Type => return refused("altering the type of a column that a view reads"),
            Altering::Other => return refused("changing a table that a view reads in this way"),
        }
    }
}
