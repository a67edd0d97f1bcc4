//! Renames tables, columns, indexes, constraints and sequences, and moves relations to other schemas.
//!
//! Everything refers to a table by its id and to a column by its position, except for stored definitions: checks,
//! generated columns, indexes, policies and views. They are printed again with the new name.

use std::sync::Arc;

use super::{property, serial};
use crate::cascade;
use crate::object::view;
use crate::object::{literals, named, routine, user_type};
use nodedb_query::Rename;
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::alter_table::Operation;
use nodedb_sql::statement::routine::Alteration;
use nodedb_transaction::catalog::dependency::{Address, Part, edges_to};
use nodedb_transaction::catalog::object::Kind;
use nodedb_types::access::Policies;
use nodedb_types::comment::Described;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, CollectionId, Failure, Index, RelationName, Result, SqlState};

use super::timeseries;
use crate::change::{DdlContext, Outcome, duplicate, missing};
use crate::comment;
use crate::stop::Stop;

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
    crate::trigger::rename_column(&mut changed, &old, &name)?;
    let rename = Rename {
        table: table.clone(),
        column: Some(at),
        to: name,
        schema: None,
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
    for (at, text) in collection.declared_masks() {
        changed
            .policies
            .masks
            .insert(at, nodedb_types::access::Mask::Declared(reword(text)?));
    }
    crate::stream::reword(ddl, collection.id, reword).await?;
    crate::object::publication::reword(ddl, collection.first_id(), reword, stop).await?;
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
            "this renaming of an object that an expression of the table refers to",
        )
        .with_hint(
            "Drop the object that contains the expression, and add it again with the new name.",
        ));
    }
    // What cores say of a value that is there already names the columns.
    for index in ddl.catalog().indexes_of(collection.id) {
        if let Some(condition) = &index.condition {
            let renamed = Index {
                condition: Some(reword(condition)?),
                ..Index::clone(index)
            };
            ddl.replace_index(renamed).await?;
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

/// Locks the other tables whose policies read the renamed table. Returns their definitions, with the policies updated to
/// use the new name.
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
        {
            let other = ddl.lock_exclusive(other.id, stop).await?;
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

/// Reserves the relation name `new` and releases `old`. Fails with 42P07 if `new` is taken.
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

/// Returns the name that a relation gets when it moves to `schema`. Fails with 3F000 if there is no such schema.
pub fn moved(ddl: &DdlContext, name: &RelationName, schema: &str) -> Result<RelationName> {
    let new = ddl
        .catalog()
        .new_relation(&vec![ident(schema), ident(name)].into())?;
    if name.is_temporary() || new.is_temporary() {
        Err(Failure::unsupported(
            "moving an object into or out of a temporary schema",
        ))
    } else {
        Ok(new)
    }
}

/// Gives a locked table another name or schema. Its indexes and sequences move with it.
pub async fn table(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    name: RelationName,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (old, is_moved) = (&collection.name, name.schema() != collection.name.schema());
    if is_moved || *name != **old {
        relation(ddl, old, &name, stop).await?;
    } else {
        return Ok(Outcome::Done);
    }
    let mut changed = Collection::clone(collection);
    let before = ddl.catalog();
    // The constraint keeps its own.
    changed.key_name = collection.has_primary_key().then(|| collection.key_name());
    changed.name.clone_from(&name);
    if let Some(key) = changed.key_name.as_deref().filter(|_| is_moved) {
        relation(ddl, &old.beside(key), &name.beside(key), stop).await?;
    }
    replace(
        ddl,
        collection,
        changed,
        &Rename::of_relation(old, &name),
        stop,
    )
    .await?;
    let catalog = ddl.catalog();
    for index in catalog.indexes_of(collection.id).filter(|_| is_moved) {
        let moved = Index {
            name: name.beside(&*index.name),
            ..Index::clone(index)
        };
        relation(ddl, &index.name, &moved.name, stop).await?;
        ddl.replace_index(moved).await?;
    }
    literals::follow(ddl, &before, stop).await?;
    routine::follow_rename(ddl, old, &name, stop).await?;
    for owned in catalog.sequences_of(collection.id).filter(|_| is_moved) {
        let old = &owned.definition.name;
        sequence(ddl, old, &name.beside(&**old), stop).await?;
    }
    Ok(Outcome::Done)
}

/// Renames a view or a sequence, and updates the views and policies that read it. The callback `store` must store the
/// renamed relation itself.
pub async fn with_readers(
    ddl: &DdlContext,
    rename: &Rename,
    store: impl AsyncFnOnce(&mut Stop) -> Result<()>,
    stop: &mut Stop,
) -> Result<()> {
    // Definitions are bound against the catalog as it is, so this comes first.
    let tables = others_renamed(ddl, CollectionId(0), rename, stop).await?;
    let views = view::renamed_readers(ddl, rename, stop).await?;
    let before = ddl.catalog();
    store(stop).await?;
    for table in tables {
        ddl.replace(table).await?;
    }
    for view in &views {
        view::replace(ddl, view.clone()).await?;
    }
    literals::follow(ddl, &before, stop).await?;
    for view in views
        .iter()
        .filter_map(|own| ddl.catalog().view_definition(&own.name))
    {
        let bound = ddl.bind(|context| nodedb_query::view_resolutions(&view, context));
        bound.map_err(|_| {
            Failure::unsupported("this renaming of an object that a view refers to")
                .with_detail(format!("View {} refers to it.", view.name))
        })?;
    }
    Ok(())
}

/// Runs `ALTER SEQUENCE … RENAME TO`, `SET SCHEMA`, or another operation shared with `ALTER TABLE`.
pub async fn alter_sequence(
    ddl: &DdlContext,
    name: &RelationName,
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let found = catalog.sequence(name).map(|found| &found.definition);
    found
        .map(|found| ddl.owns(&found.access, "sequence", name))
        .transpose()?;
    match operation {
        Operation::Rename(to) => sequence(ddl, name, &name.beside(fold(&to)?), stop).await?,
        Operation::SetSchema(_) if found.is_some_and(|found| found.owner.is_some()) => {
            return Err(Failure::unsupported(
                "moving an owned sequence into another schema",
            ));
        }
        Operation::SetSchema(to) if fold(&to)? != name.schema() => {
            sequence(ddl, name, &moved(ddl, name, &fold(&to)?)?, stop).await?
        }
        Operation::SetSchema(_) | Operation::SetLogged(_) => {}
        _ => {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                format!("\"{name}\" is not a table"),
            ));
        }
    }
    Ok(Outcome::Done)
}

/// Gives a sequence another name, also in the defaults that call it.
async fn sequence(
    ddl: &DdlContext,
    old: &RelationName,
    new: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let address = Address::Sequence(old.clone());
    let dependents = || {
        edges_to(&ddl.catalog(), &address)
            .into_iter()
            .map(|edge| edge.dependent)
            .chain([address.clone()])
            .collect()
    };
    let dependents = cascade::lock_all(ddl, dependents, stop).await?;
    relation(ddl, old, new, stop).await?;
    let store = async |stop: &mut Stop| {
        let rename = |sequence: &mut Sequence| {
            sequence.name = new.clone();
            ddl.owns(&sequence.access, "sequence", old)
        };
        crate::sequence::change(ddl, old, rename, stop).await
    };
    with_readers(ddl, &Rename::of_relation(old, new), store, stop).await?;
    routine::follow_rename(ddl, old, new, stop).await?;
    let meant = |schema: Option<&str>, name: &str| {
        Some(serial::kept(schema, name))
            .filter(|called| called != old)
            .unwrap_or_else(|| new.clone())
    };
    for dependent in dependents {
        if let Address::Part(table, Part::Default, column) = dependent {
            let mut changed = Collection::clone(ddl.catalog().require(&table)?);
            for default in changed
                .columns
                .iter_mut()
                .filter(|own| own.name == column)
                .flat_map(|own| &mut own.default)
            {
                *default = serial::called(default, meant).1;
            }
            ddl.replace(changed).await?;
        }
    }
    Ok(())
}

/// Moves a catalog object, such as a table, view or function, to `schema`. The caller must have locked the object.
pub async fn move_object(
    ddl: &DdlContext,
    object: &Address,
    schema: &str,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    match object {
        Address::Table(name) => table(ddl, catalog.require(name)?, moved(ddl, name, schema)?, stop)
            .await
            .map(drop),
        Address::Sequence(name) => sequence(ddl, name, &moved(ddl, name, schema)?, stop).await,
        Address::Object(Kind::View, name) => {
            view::alter(ddl, name, Operation::SetSchema(ident(schema)), stop)
                .await
                .map(drop)
        }
        Address::Object(Kind::Type, name) if let Some(own) = catalog.user_type(name) => {
            user_type::rename(ddl, own, moved(ddl, name, schema)?, stop)
                .await
                .map(drop)
        }
        Address::Object(Kind::Routine, key) if let Some(own) = catalog.routine(key) => {
            routine::change(
                ddl,
                own.clone(),
                &Alteration::SetSchema(ident(schema)),
                stop,
            )
            .await
        }
        Address::Object(kind @ (Kind::Collation | Kind::Configuration), name) => {
            named::rename(ddl, *kind, name, moved(ddl, name, schema)?, stop).await
        }
        other => Err(Failure::unsupported(format!(
            "moving {other} to another schema"
        ))),
    }
}

/// Runs `ALTER INDEX … RENAME`. It also accepts the index of a primary key.
pub async fn index(
    ddl: &DdlContext,
    old: &RelationName,
    new: String,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let new = old.beside(new);
    ddl.owns_relation(old)?;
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
        property::follow_index(ddl, index, Some(&renamed.name)).await?;
        ddl.replace_index(renamed).await?;
        return Ok(Outcome::Done);
    }
    let mut keyed = catalog.all_collections().filter(|c| c.has_primary_key());
    let Some(collection) = keyed.find(|c| c.name.beside(c.key_name()) == *old) else {
        return missing(SqlState::UndefinedTable, "relation", old, if_exists);
    };
    ddl.owns(&collection.access, "index", old)?;
    ddl.hold(collection.id, stop).await?;
    relation(ddl, old, &new, stop).await?;
    let mut changed = Collection {
        key_name: Some(new.to_string()),
        ..Collection::clone(collection)
    };
    property::rename_index(&mut changed, old, Some(&new));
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
    let is_constraint = |i: &&Arc<Index>| i.is_constraint();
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
