//! `COMMENT ON`: what is said of an object is part of its definition.

use std::sync::Arc;

use nodedb_types::comment::{Comments, Described};
use nodedb_types::schema::View;
use nodedb_types::{
    Collection, CollectionId, Failure, Index, RelationName, Result, SqlState, Value,
};
use serde_json::{Value as Json, json};
use sqlparser::ast::ObjectName;

use super::change::{Changer, Outcome};
use super::stop::Stop;
use super::{locks, namespace, sequence};
use crate::catalog::pending::Change;
use crate::catalog::{Snapshot, store, system};
use nodedb_sql::name::{fold, relation};
use nodedb_sql::statement::comment::{Comment, Subject};

/// Comments as the catalog's rows have them: what, which one, and the text.
pub(crate) fn json(comments: &Comments) -> Json {
    let one = |(what, text): (&Described, &String)| match what {
        Described::Object => json!(["object", null, text]),
        Described::Column(at) => json!(["column", at, text]),
        Described::Constraint(name) => json!(["constraint", name, text]),
        Described::Key => json!(["key", null, text]),
        Described::KeyIndex => json!(["key index", null, text]),
    };
    comments.iter().map(one).collect()
}

pub(crate) fn read(items: &[Json]) -> Option<Comments> {
    let one = |item: &Json| {
        let [what, which, text] = &item.as_array()?[..] else {
            return None;
        };
        let what = match what.as_str()? {
            "object" => Described::Object,
            "column" => Described::Column(which.as_u64()? as usize),
            "constraint" => Described::Constraint(which.as_str()?.to_owned()),
            "key" => Described::Key,
            "key index" => Described::KeyIndex,
            _ => return None,
        };
        Some((what, text.as_str()?.to_owned()))
    };
    items.iter().map(one).collect()
}

/// The comments of a definition, which may have none.
pub(crate) fn member(definition: &Json) -> Option<Comments> {
    match definition.get("comments") {
        None => Some(Comments::new()),
        Some(comments) => read(comments.as_array()?),
    }
}

pub(super) fn set(comments: &mut Comments, what: Described, text: Option<String>) {
    match text {
        Some(text) => comments.insert(what, text),
        None => comments.remove(&what),
    };
}

/// Forgets what was said of parts that a collection has no more.
pub(super) fn prune(collection: &mut Collection) {
    let mut comments = std::mem::take(&mut collection.comments);
    comments.retain(|what, _| match what {
        Described::Object => true,
        Described::Column(at) => collection.columns.get(*at).is_some_and(|c| !c.is_hidden),
        Described::Constraint(name) => {
            let checks = collection.checks.iter().map(|check| &check.name);
            let references = collection
                .references
                .iter()
                .map(|reference| &reference.name);
            checks.chain(references).any(|known| known == name)
        }
        Described::Key | Described::KeyIndex => collection.has_primary_key(),
    });
    collection.comments = comments;
}

fn undefined(code: SqlState, message: String) -> Failure {
    Failure::new(code, message)
}

/// Why there is no such relation.
fn absent(catalog: &Snapshot, name: &RelationName, wanted: &str) -> Failure {
    match catalog.of_other_kind(name, wanted) {
        Some(other) => Failure::new(other.code(), other.message()),
        None => undefined(
            SqlState::UndefinedTable,
            format!("relation \"{}\" does not exist", name.wanted()),
        ),
    }
}

pub async fn comment(changer: &Changer, comment: Comment, stop: &mut Stop) -> Result<Outcome> {
    let text = comment.text;
    let catalog = changer.catalog();
    check_may(changer, &catalog, &comment.subject)?;
    let relation = |name| catalog.relation(name);
    match &comment.subject {
        Subject::Table(name) => {
            let name = relation(name)?;
            let collection = held(changer, &name, "table", stop).await?;
            of_collection(changer, &collection, Described::Object, text).await?;
        }
        Subject::Column(name) => column(changer, name, text, stop).await?,
        Subject::Index(name) => index(changer, &relation(name)?, text, stop).await?,
        Subject::Constraint { name, table } => {
            let (name, table) = (fold(name)?, relation(table)?);
            constraint(changer, &name, &table, text, stop).await?;
        }
        Subject::View(name) => view(changer, &relation(name)?, None, text, stop).await?,
        Subject::Schema(name) => namespace::describe(changer, &fold(name)?, text, stop).await?,
        Subject::Sequence(name) => {
            sequence::describe(changer, &relation(name)?, text, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Fails with 42501 before anything is locked for somebody who may not say anything of it.
fn check_may(changer: &Changer, catalog: &Snapshot, subject: &Subject) -> Result<()> {
    let name = match subject {
        Subject::Table(name) | Subject::View(name) | Subject::Index(name) => name.clone(),
        Subject::Sequence(name) | Subject::Constraint { table: name, .. } => name.clone(),
        Subject::Column(name) => {
            let mut of = name.clone();
            of.0.pop();
            of
        }
        Subject::Schema(_) => return Ok(()),
    };
    match name.0.is_empty() {
        true => Ok(()),
        false => changer.may_drop(&catalog.relation(&name)?),
    }
}

/// A collection that nobody else changes until the transaction ends.
pub(super) async fn held(
    changer: &Changer,
    name: &RelationName,
    wanted: &str,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let catalog = changer.catalog();
    let found = catalog
        .collection(name)
        .ok_or_else(|| absent(&catalog, name, wanted))?;
    hold(changer, found.id, stop).await
}

async fn hold(changer: &Changer, id: CollectionId, stop: &mut Stop) -> Result<Arc<Collection>> {
    changer.hold(id, stop).await?;
    changer.take(locks::relation(id), stop).await?;
    // Whoever had it before may have changed it.
    let now = changer.catalog().collection_by_id(id).cloned();
    now.ok_or_else(|| {
        let message = "the collection was dropped meanwhile".to_owned();
        undefined(SqlState::UndefinedTable, message)
    })
}

async fn of_collection(
    changer: &Changer,
    collection: &Collection,
    what: Described,
    text: Option<String>,
) -> Result<()> {
    changer.owns(&collection.access, "table", &collection.name)?;
    let mut changed = collection.clone();
    set(&mut changed.comments, what, text);
    changer.replace(changed).await
}

async fn column(
    changer: &Changer,
    name: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let mut of = name.clone();
    let column =
        of.0.pop()
            .filter(|_| !of.0.is_empty())
            .ok_or_else(|| Failure::new(SqlState::SyntaxError, "column name must be qualified"))?;
    let of = changer.catalog().relation(&of)?;
    let (_, column) = relation(&ObjectName(vec![column]))?;
    if changer.catalog().view(&of).is_some() {
        return view(changer, &of, Some(&column), text, stop).await;
    }
    let collection = held(changer, &of, "table, view, or collection", stop).await?;
    let at = super::table::columns::require(&collection, &column)?;
    of_collection(changer, &collection, Described::Column(at), text).await
}

async fn index(
    changer: &Changer,
    name: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = changer.catalog();
    let mut keyed = catalog.all_collections().filter(|c| c.has_primary_key());
    if let Some(of) = keyed.find(|c| c.name.beside(c.key_name()) == *name) {
        let collection = hold(changer, of.id, stop).await?;
        return of_collection(changer, &collection, Described::KeyIndex, text).await;
    }
    let index = catalog
        .index(name)
        .ok_or_else(|| absent(&catalog, name, "index"))?;
    hold(changer, index.collection, stop).await?;
    of_index(changer, name, Described::Object, text).await
}

/// The collection of the index is held.
async fn of_index(
    changer: &Changer,
    name: &RelationName,
    what: Described,
    text: Option<String>,
) -> Result<()> {
    let catalog = changer.catalog();
    let index = catalog
        .index(name)
        .ok_or_else(|| absent(&catalog, name, "index"))?;
    changer.may_drop(name)?;
    let mut changed = Index::clone(index);
    set(&mut changed.comments, what, text);
    let row = store::row_replace(system::INDEXES, &system::index_row(&changed)?)?;
    changer.write(system::INDEXES, vec![row]).await?;
    changer.note(Change::ChangeIndex(Arc::new(changed)));
    Ok(())
}

async fn constraint(
    changer: &Changer,
    name: &str,
    table: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let collection = held(changer, table, "table", stop).await?;
    let checks = collection.checks.iter().map(|check| &check.name);
    let references = collection
        .references
        .iter()
        .map(|reference| &reference.name);
    if checks.chain(references).any(|known| known == name) {
        let what = Described::Constraint(name.to_owned());
        return of_collection(changer, &collection, what, text).await;
    }
    if collection.has_primary_key() && collection.key_name() == name {
        return of_collection(changer, &collection, Described::Key, text).await;
    }
    let catalog = changer.catalog();
    let mut unique = catalog.indexes_of(collection.id);
    let is_meant = |i: &Arc<Index>| *i.name == *name && i.unique.is_some_and(|u| u.is_constraint);
    match unique.any(is_meant) {
        true => of_index(changer, &table.beside(name), Described::Key, text).await,
        false => Err(undefined(
            SqlState::UndefinedObject,
            format!("constraint \"{name}\" for table \"{table}\" does not exist"),
        )),
    }
}

/// Of a view, or of one of its columns.
async fn view(
    changer: &Changer,
    name: &RelationName,
    column: Option<&str>,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let view = held_view(changer, name, stop).await?;
    let what = match column {
        None => Described::Object,
        Some(column) => {
            let at = view.columns.iter().position(|(known, _)| known == column);
            Described::Column(at.ok_or_else(|| {
                let message = format!("column \"{column}\" of relation \"{name}\" does not exist");
                undefined(SqlState::UndefinedColumn, message)
            })?)
        }
    };
    changer.owns(&view.access, "view", name)?;
    let mut changed = View::clone(&view);
    set(&mut changed.comments, what, text);
    replace_view(changer, changed).await
}

/// A view that nobody else changes until the transaction ends.
pub(super) async fn held_view(
    changer: &Changer,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Arc<View>> {
    let found = |catalog: &Snapshot| {
        let view = catalog.view(name).cloned();
        view.ok_or_else(|| absent(catalog, name, "view"))
    };
    let id = found(&changer.catalog())?.id;
    let row = store::row_touch(&Value::Int8(i64::from(id.0)))?;
    stop.unless(changer.write(system::VIEWS, vec![row]))
        .await??;
    changer.take(locks::relation(id), stop).await?;
    found(&changer.catalog())
}

/// Another definition of a view that is held.
pub(super) async fn replace_view(changer: &Changer, changed: View) -> Result<()> {
    let row = store::row_replace(system::VIEWS, &system::view_row(&changed)?)?;
    changer.write(system::VIEWS, vec![row]).await?;
    changer.note(Change::MakeView(Arc::new(changed)));
    Ok(())
}
