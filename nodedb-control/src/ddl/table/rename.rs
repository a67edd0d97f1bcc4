//! Renames tables, columns, indexes and constraints.
//!
//! Everything refers to a table by its id and to a column by its position, except for stored definitions: checks,
//! generated columns, indexes, policies and views. They are printed again with the new name.

use std::sync::Arc;

use crate::ddl::object::view;
use nodedb_query::Rename;
use nodedb_types::access::Policies;
use nodedb_types::comment::Described;
use nodedb_types::{Collection, CollectionId, Failure, Index, RelationName, Result, SqlState};

use super::timeseries;
use crate::catalog::pending::Change;
use crate::catalog::system;
use crate::ddl::change::{DdlContext, Outcome, duplicate, missing};
use crate::ddl::comment;
use crate::ddl::stop::Stop;
use crate::persist::store;

pub async fn column(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    at: usize,
    name: String,
    stop: &mut Stop,
) -> Result<Outcome> {
    let table = &collection.name;
    if collection.column(&name).is_some() {
        return Err(Failure::new(
            SqlState::DuplicateColumn,
            format!("column \"{name}\" of relation \"{table}\" already exists"),
        ));
    }
    let mut changed = Collection::clone(collection);
    let old = std::mem::replace(&mut changed.columns[at].name, name.clone());
    timeseries::rename(&mut changed, &old, &name);
    crate::ddl::trigger::rename_column(&mut changed, &old, &name)?;
    let rename = Rename {
        table: table.clone(),
        column: Some(at),
        to: name,
    };
    replace(ddl, collection, changed, &rename, stop).await?;
    Ok(Outcome::Done)
}

/// Replaces the table by `changed`, and gives the new name to all definitions that have the old one.
async fn replace(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    mut changed: Collection,
    rename: &Rename,
    stop: &mut Stop,
) -> Result<()> {
    // Definitions are bound against the catalog as it is, so all of this comes before the table changes.
    let others = others_renamed(ddl, collection.id, rename, stop).await?;
    let views = view::renamed_readers(ddl, rename, stop).await?;
    let reword = |text: &str| {
        ddl.bind(|context| nodedb_query::renamed_expression(collection, text, rename, context))
    };
    for check in &mut changed.checks {
        check.condition = reword(&check.condition)?;
    }
    changed.policies = renamed_policies(ddl, collection, rename)?;
    crate::ddl::stream::reword(ddl, collection.id, reword).await?;
    for column in changed.columns.iter_mut().filter(|c| c.is_generated) {
        column.default = column.default.as_deref().map(reword).transpose()?;
        if column.is_hidden {
            column.name = reword(&column.name)?;
        }
    }
    let changed = Arc::new(changed);
    let reads = |of| ddl.bind(|context| nodedb_query::reads_of(of, context));
    if reads(collection)? != reads(&changed)? {
        return Err(Failure::unsupported(
            "renaming what an expression of the table names in this way",
        )
        .with_hint("Drop what has the expression, and add it again under the new name."));
    }
    // What cores say of a value that is there already names the columns.
    for index in ddl.catalog().indexes_of(collection.id) {
        if let Some(condition) = &index.condition {
            let renamed = Index {
                condition: Some(reword(condition)?),
                ..Index::clone(index)
            };
            let row = store::row_replace(system::INDEXES, &system::index_row(&renamed)?)?;
            ddl.write(system::INDEXES, vec![row]).await?;
            ddl.note(Change::ChangeIndex(Arc::new(renamed)));
        }
        if let (Some(old), Some(new)) = (index.entries(collection), index.entries(&changed)) {
            ddl.redefine(old, new).await?;
        }
    }
    ddl.replace(Collection::clone(&changed)).await?;
    for other in others {
        ddl.replace(other).await?;
    }
    for view in views {
        view::replace(ddl, view).await?;
    }
    Ok(())
}

/// The other tables whose policies read the renamed one, locked, with the new name in their policies.
pub async fn others_renamed(
    ddl: &DdlContext,
    renamed: CollectionId,
    rename: &Rename,
    stop: &mut Stop,
) -> Result<Vec<Collection>> {
    let (catalog, mut others) = (ddl.catalog(), Vec::new());
    for other in catalog
        .all_collections()
        .filter(|other| other.id != renamed)
    {
        let conditions = other
            .policies
            .all
            .iter()
            .flat_map(|policy| [&policy.using, &policy.check]);
        if conditions
            .flatten()
            .flat_map(|c| &c.reads)
            .any(|(read, _)| *read == rename.table)
            && let Some(other) = ddl.lock_exclusive(other.id, stop).await?
        {
            let policies = renamed_policies(ddl, &other, rename)?;
            others.push(Collection {
                policies,
                ..Collection::clone(&other)
            });
        }
    }
    Ok(others)
}

fn renamed_policies(ddl: &DdlContext, of: &Arc<Collection>, rename: &Rename) -> Result<Policies> {
    let mut policies = of.policies.clone();
    for policy in &mut policies.all {
        for condition in [&mut policy.using, &mut policy.check].into_iter().flatten() {
            *condition = ddl
                .bind(|context| nodedb_query::renamed_condition(of, condition, rename, context))?;
        }
    }
    Ok(policies)
}

/// Takes a name that no relation has, in place of another.
pub async fn relation(
    ddl: &DdlContext,
    old: &RelationName,
    new: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    if ddl.catalog().has_relation(new) {
        return Err(duplicate(SqlState::DuplicateTable, "relation", new));
    }
    ddl.name(vec![new.clone()], stop).await?;
    ddl.unname(vec![old.clone()]).await
}

pub async fn table(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    name: String,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = collection.name.beside(name);
    relation(ddl, &collection.name, &name, stop).await?;
    let mut changed = Collection::clone(collection);
    // The constraint keeps its own.
    changed.key_name = collection.has_primary_key().then(|| collection.key_name());
    changed.name.clone_from(&name);
    let rename = Rename {
        table: collection.name.clone(),
        column: None,
        to: name.to_string(),
    };
    replace(ddl, collection, changed, &rename, stop).await?;
    crate::ddl::object::routine::follow_rename(ddl, &collection.name, &name, stop).await?;
    Ok(Outcome::Done)
}

/// `ALTER INDEX … RENAME`, also of the index behind a primary key.
pub async fn index(
    ddl: &DdlContext,
    old: &RelationName,
    new: String,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let new = old.beside(new);
    ddl.may_drop(old)?;
    if let Some(index) = catalog.index(old) {
        ddl.hold(index.collection, stop).await?;
        relation(ddl, old, &new, stop).await?;
        let renamed = Index {
            name: new,
            ..Index::clone(index)
        };
        let of = catalog.collection_by_id(index.collection);
        let of = of.ok_or_else(|| Failure::internal("an index of no collection"))?;
        if let (Some(old), Some(new)) = (index.entries(of), renamed.entries(of)) {
            ddl.redefine(old, new).await?;
        }
        let row = store::row_replace(system::INDEXES, &system::index_row(&renamed)?)?;
        ddl.write(system::INDEXES, vec![row]).await?;
        ddl.note(Change::ChangeIndex(Arc::new(renamed)));
        return Ok(Outcome::Done);
    }
    let mut keyed = catalog.all_collections().filter(|c| c.has_primary_key());
    let Some(collection) = keyed.find(|c| c.name.beside(c.key_name()) == *old) else {
        return missing(SqlState::UndefinedTable, "relation", old, if_exists);
    };
    ddl.owns(&collection.access, "index", old)?;
    ddl.hold(collection.id, stop).await?;
    relation(ddl, old, &new, stop).await?;
    let changed = Collection {
        key_name: Some(new.to_string()),
        ..Collection::clone(collection)
    };
    ddl.replace(changed).await?;
    Ok(Outcome::Done)
}

pub async fn constraint(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    old: &str,
    new: String,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut changed = Collection::clone(collection);
    let checks = changed.checks.iter_mut().map(|check| &mut check.name);
    let references = changed.references.iter_mut().map(|r| &mut r.name);
    let mut names: Vec<&mut String> = checks.chain(references).collect();
    if let Some(at) = names.iter().position(|name| **name == old) {
        if names.iter().any(|name| **name == new) {
            let (table, what) = (&collection.name, "constraint");
            return Err(Failure::new(
                SqlState::DuplicateObject,
                format!("{what} \"{new}\" for relation \"{table}\" already exists"),
            ));
        }
        *names[at] = new.clone();
        let said = changed
            .comments
            .remove(&Described::Constraint(old.to_owned()));
        comment::set(&mut changed.comments, Described::Constraint(new), said);
        ddl.replace(changed).await?;
        return Ok(Outcome::Done);
    }
    let catalog = ddl.catalog();
    let is_constraint = |i: &&Arc<Index>| i.unique.is_some_and(|unique| unique.is_constraint);
    let mut constraints = catalog.indexes_of(collection.id).filter(is_constraint);
    let is_key = collection.has_primary_key() && collection.key_name() == old;
    if is_key || constraints.any(|index| *index.name == *old) {
        let old = collection.name.beside(old);
        return index(ddl, &old, new, false, stop).await;
    }
    let table = &collection.name;
    Err(Failure::new(
        SqlState::UndefinedObject,
        format!("constraint \"{old}\" for table \"{table}\" does not exist"),
    ))
}
