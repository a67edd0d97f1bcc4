//! `CREATE`, `ALTER` and `DROP SEQUENCE`.
//!
//! The definition is transactional, but the current value is not ([`nodedb_transaction::catalog::sequence`]). So other sessions can call
//! a sequence while a transaction changes it. `RESTART` replaces its values at the commit.

use std::sync::Arc;

use nodedb_sql::name::relation;
use nodedb_sql::statement::sequence::Options;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::sequence::Values;
use nodedb_transaction::catalog::sequence::sequence_row;
use nodedb_transaction::catalog::snapshot::NodeSequence;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::persist::store;
use nodedb_types::access::ObjectKind;
use nodedb_types::comment::Described;
use nodedb_types::sequence::{Owner, Sequence};
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, RelationName, Result, SequenceId, SqlState, Value,
};

use super::attempt::Definition;
use super::change::{DdlContext, Outcome, duplicate, exists, missing};
use super::comment;
use super::stop::Stop;
use super::table::serial;

fn key(id: SequenceId) -> Value {
    Value::Int8(i64::from(id.0))
}

/// Allocates `count` ids for sequences or their values, and returns the first.
async fn draw(ddl: &DdlContext, count: u32, stop: &mut Stop) -> Result<u32> {
    stop.unless(ddl.draw(Counter::Sequence, count)).await?
}

/// Makes sequences whose names nobody has yet; their ids are drawn here.
async fn make(ddl: &DdlContext, mut sequences: Vec<Sequence>, stop: &mut Stop) -> Result<()> {
    for sequence in &mut sequences {
        ddl.name(vec![sequence.name.clone()], stop).await?;
        let schema = sequence.name.schema();
        sequence.access = ddl.access_of_new(ObjectKind::Sequence, schema);
        // Those of a column belong to whom the table belongs.
        let of = sequence.owner.map(|owner| owner.collection);
        if let Some(of) = of.and_then(|id| ddl.catalog().collection_by_id(id).cloned()) {
            sequence.access.give_to(of.access.owner);
        }
    }
    insert(ddl, sequences, stop).await
}

/// Copies sequences from another database. Each copy continues from the current value of its original. `table` maps a
/// table's id to the id of its copy.
pub(super) async fn copy(
    ddl: &DdlContext,
    all: Vec<&NodeSequence>,
    table: impl Fn(CollectionId) -> CollectionId,
    stop: &mut Stop,
) -> Result<()> {
    if all.is_empty() {
        return Ok(());
    }
    let first = draw(ddl, all.len() as u32, stop).await?;
    let mut positions = Vec::new();
    for (id, old) in (first..).zip(all) {
        let mut new = Sequence {
            id: SequenceId(id),
            values: id,
            ..Sequence::clone(&old.definition)
        };
        new.owner
            .iter_mut()
            .for_each(|owner| owner.collection = table(owner.collection));
        let row = store::row_write(system::SEQUENCES, &sequence_row(&new, ddl.database())?)?;
        ddl.write(system::SEQUENCES, vec![row]).await?;
        let position = old.values.position();
        let values = Values::new(&new, Some(position));
        positions.push(values.row_at(position));
        let definition = Arc::new(new);
        ddl.note(Change::MakeSequence(NodeSequence { definition, values }));
    }
    store::put_all(ddl.worker(), system::SEQUENCE_VALUES, &positions).await
}

/// Stores new sequences whose names are taken.
async fn insert(ddl: &DdlContext, mut sequences: Vec<Sequence>, stop: &mut Stop) -> Result<()> {
    let first = draw(ddl, sequences.len() as u32, stop).await?;
    let mut rows = Vec::with_capacity(sequences.len());
    for (id, sequence) in (first..).zip(&mut sequences) {
        (sequence.id, sequence.values) = (SequenceId(id), id);
        rows.push(store::row_write(
            system::SEQUENCES,
            &sequence_row(sequence, ddl.database())?,
        )?);
    }
    ddl.write(system::SEQUENCES, rows).await?;
    for sequence in sequences {
        ddl.note(Change::MakeSequence(NodeSequence::new(sequence)));
    }
    Ok(())
}

/// Creates the sequences for new columns, such as `serial` columns. Also locks the sequences used in the collection's
/// column defaults.
pub async fn make_owned(
    ddl: &DdlContext,
    collection: &Collection,
    mut sequences: Vec<Sequence>,
    stop: &mut Stop,
) -> Result<()> {
    for default in collection.columns.iter().filter_map(|c| c.default.as_ref()) {
        lock_called(ddl, default, stop).await?;
    }
    if sequences.is_empty() {
        return Ok(());
    }
    for owner in sequences.iter_mut().filter_map(|s| s.owner.as_mut()) {
        owner.collection = collection.id;
    }
    make(ddl, sequences, stop).await
}

/// Locks the sequences that a default calls, so that they are not dropped before the commit.
pub(super) async fn lock_called(ddl: &DdlContext, default: &str, stop: &mut Stop) -> Result<()> {
    for name in serial::called(default, serial::kept).0 {
        ddl.refer_to(Definition::Sequence(name), stop).await?;
    }
    Ok(())
}

fn undefined(name: &RelationName) -> Failure {
    Failure::new(
        SqlState::UndefinedTable,
        format!("relation \"{}\" does not exist", name.wanted()),
    )
}

/// The owner that `OWNED BY` names; `Some(None)` for NONE.
async fn owner(
    ddl: &DdlContext,
    sequence: &RelationName,
    options: &Options,
) -> Result<Option<Option<Owner>>> {
    let Some(named) = options.owned_by() else {
        return Ok(None);
    };
    let Some(named) = named else {
        return Ok(Some(None));
    };
    let mut table = named.clone();
    let column = table.0.pop();
    let column = column.filter(|_| !table.0.is_empty()).ok_or_else(|| {
        Failure::new(SqlState::SyntaxError, "invalid OWNED BY option")
            .with_hint("Specify OWNED BY table.column or OWNED BY NONE.")
    })?;
    let (_, column) = relation(&sqlparser::ast::ObjectName(vec![column]))?;
    let catalog = ddl.catalog();
    let collection = catalog.require(&catalog.relation(&table)?)?;
    ddl.owns(&collection.access, "table", &collection.name)?;
    let position = collection.column(&column).ok_or_else(|| {
        let table = &collection.name;
        Failure::new(
            SqlState::UndefinedColumn,
            format!("column \"{column}\" of relation \"{table}\" does not exist"),
        )
    })?;
    if collection.name.schema() != sequence.schema() {
        let message = "sequence must be in same schema as table it is linked to";
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    ddl.lock(Definition::Table(collection.id)).await?;
    Ok(Some(Some(Owner {
        collection: collection.id,
        column: position,
        is_identity: false,
    })))
}

pub async fn create(
    ddl: &DdlContext,
    name: RelationName,
    options: Options,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    if ddl.catalog().has_relation(&name) {
        let failure = duplicate(SqlState::DuplicateTable, "relation", &name);
        return exists(failure, if_not_exists);
    }
    let mut sequence = serial::new(name);
    let first = options.define(&mut sequence, None, None, nodedb_expr::type_name::data_type)?;
    sequence.first = first.unwrap_or(sequence.start);
    sequence.owner = owner(ddl, &sequence.name, &options).await?.flatten();
    match make(ddl, vec![sequence], stop).await {
        Err(failure) if failure.code() == SqlState::DuplicateTable => {
            exists(failure, if_not_exists)
        }
        made => made.map(|()| Outcome::Done),
    }
}

/// The sequence of this name. `Err(None)` when there is none.
fn find(
    catalog: &Snapshot,
    name: &RelationName,
) -> std::result::Result<NodeSequence, Option<Failure>> {
    let found = catalog.sequence(name).cloned();
    found.ok_or_else(|| catalog.of_other_kind(name, "sequence"))
}

pub async fn alter(
    ddl: &DdlContext,
    name: RelationName,
    options: Options,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let old = match find(&catalog, &name) {
        Ok(found) => found,
        Err(Some(other)) => return Err(Failure::new(other.code(), other.message())),
        Err(None) => return missing(SqlState::UndefinedTable, "relation", &name, if_exists),
    };
    ddl.owns(&old.definition.access, "sequence", &name)?;
    lock_named(ddl, &name, stop).await?;
    let mut sequence = Sequence::clone(&old.definition);
    let restart = options.define(
        &mut sequence,
        Some(old.values.position()),
        None,
        nodedb_expr::type_name::data_type,
    )?;
    if options.owned_by().is_some()
        && let Some(own) = sequence.owner.filter(|own| own.is_identity)
    {
        let table = catalog.collection_by_id(own.collection);
        let table = table.map_or("", |c| &c.name);
        return Err(Failure::new(
            SqlState::FeatureNotSupported,
            "cannot change ownership of identity sequence",
        )
        .with_detail(format!(
            "Sequence \"{name}\" is linked to table \"{table}\"."
        )));
    }
    if let Some(owner) = owner(ddl, &name, &options).await? {
        sequence.owner = owner;
    }
    redefine(ddl, old, sequence, restart, stop).await?;
    Ok(Outcome::Done)
}

/// Changes the type of an identity column's sequence to `to`, the column's new type. Does nothing for other columns.
pub(super) async fn retype_identity(
    ddl: &DdlContext,
    table: CollectionId,
    column: usize,
    to: DataType,
    stop: &mut Stop,
) -> Result<()> {
    let is_its = |s: &&NodeSequence| {
        let owner = s.definition.owner;
        owner.is_some_and(|owner| owner.is_identity && owner.column == column)
    };
    let Some(old) = ddl.catalog().sequences_of(table).find(is_its).cloned() else {
        return Ok(());
    };
    let position = Some(old.values.position());
    let retype = |sequence: &mut Sequence| {
        Options::default().define(
            sequence,
            position,
            Some(to),
            nodedb_expr::type_name::data_type,
        )
    };
    change(ddl, &old.definition.name, retype, stop).await?;
    Ok(())
}

/// Runs `COMMENT ON SEQUENCE`.
pub(super) async fn describe(
    ddl: &DdlContext,
    name: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let describe = |sequence: &mut Sequence| {
        ddl.owns(&sequence.access, "sequence", name)?;
        comment::set(&mut sequence.comments, Described::Object, text);
        Ok(())
    };
    change(ddl, name, describe, stop).await
}

/// Locks a sequence and applies `change` to its definition. The sequence keeps its current value.
pub(super) async fn change<T>(
    ddl: &DdlContext,
    name: &RelationName,
    change: impl FnOnce(&mut Sequence) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    let old = find(&ddl.catalog(), name).map_err(|other| match other {
        Some(other) => Failure::new(other.code(), other.message()),
        None => undefined(name),
    })?;
    lock_named(ddl, name, stop).await?;
    let mut sequence = Sequence::clone(&old.definition);
    let done = change(&mut sequence)?;
    redefine(ddl, old, sequence, None, stop).await?;
    Ok(done)
}

/// Another definition of a sequence. `restart`: the value that it goes on with, if it is to.
async fn redefine(
    ddl: &DdlContext,
    old: NodeSequence,
    mut sequence: Sequence,
    restart: Option<i64>,
    stop: &mut Stop,
) -> Result<()> {
    if let Some(first) = restart {
        (sequence.first, sequence.values) = (first, draw(ddl, 1, stop).await?);
    }
    let row = store::row_replace(system::SEQUENCES, &sequence_row(&sequence, ddl.database())?)?;
    ddl.write(system::SEQUENCES, vec![row]).await?;
    let new = match restart {
        Some(_) => NodeSequence::new(sequence),
        None => NodeSequence {
            definition: Arc::new(sequence),
            values: old.values.clone(),
        },
    };
    ddl.note(Change::AlterSequence { old, new });
    Ok(())
}

/// Transfers the sequences that the collection `from` owns to the collection `to`, which replaces it.
pub(super) async fn follow(
    ddl: &DdlContext,
    from: CollectionId,
    to: CollectionId,
    stop: &mut Stop,
) -> Result<()> {
    let owned: Vec<NodeSequence> = ddl.catalog().sequences_of(from).cloned().collect();
    for old in owned {
        lock_named(ddl, &old.definition.name, stop).await?;
        let mut sequence = Sequence::clone(&old.definition);
        if let Some(owner) = &mut sequence.owner {
            owner.collection = to;
        }
        redefine(ddl, old, sequence, None, stop).await?;
    }
    Ok(())
}

/// Restarts the sequences that a collection owns at their start values.
pub(super) async fn restart_owned(
    ddl: &DdlContext,
    of: CollectionId,
    stop: &mut Stop,
) -> Result<()> {
    let owned: Vec<NodeSequence> = ddl.catalog().sequences_of(of).cloned().collect();
    for old in owned {
        lock_named(ddl, &old.definition.name, stop).await?;
        let sequence = Sequence::clone(&old.definition);
        let start = sequence.start;
        redefine(ddl, old, sequence, Some(start), stop).await?;
    }
    Ok(())
}

/// Locks the sequence of this name. False if there is none.
pub(super) async fn lock_named(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<bool> {
    stop.unless(ddl.lock(Definition::Sequence(name.clone())))
        .await??;
    Ok(ddl.catalog().sequence(name).is_some())
}

/// Fails with 2BP01 for the sequence of an identity column, which is dropped only with that column.
pub(super) fn refuse_identity(catalog: &Snapshot, name: &RelationName) -> Result<()> {
    let owner = catalog.sequence(name).and_then(|s| s.definition.owner);
    if let Some(owner) = owner.filter(|owner| owner.is_identity)
        && let Some(table) = catalog.collection_by_id(owner.collection)
    {
        let column = Address::part(&table.name, Part::Column, &table.columns[owner.column].name);
        let message = format!("cannot drop sequence {name} because {column} requires it");
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_hint(format!("You can drop {column} instead.")));
    }
    Ok(())
}

/// Deletes a locked sequence.
pub(super) async fn delete(ddl: &DdlContext, name: &RelationName) -> Result<()> {
    let Some(sequence) = ddl.catalog().sequence(name).cloned() else {
        return Ok(());
    };
    ddl.delete(system::SEQUENCES, key(sequence.definition.id))
        .await?;
    ddl.unname(vec![name.clone()]).await?;
    ddl.note(Change::DropSequence(sequence));
    Ok(())
}

/// Removes a column's default because it calls a dropped sequence. The caller must have locked the table's definition.
pub(super) async fn delete_default(
    ddl: &DdlContext,
    table: CollectionId,
    column: &str,
) -> Result<()> {
    let catalog = ddl.catalog();
    let found = catalog.collection_by_id(table);
    let Some((now, at)) = found.and_then(|now| Some((now, now.column(column)?))) else {
        return Ok(());
    };
    let mut without = Collection::clone(now);
    without.columns[at].default = None;
    let row = store::row_replace(
        system::COLLECTIONS,
        &system::collection_row(&without, ddl.database())?,
    )?;
    ddl.write(system::COLLECTIONS, vec![row]).await?;
    ddl.note(Change::ChangeCollection(Arc::new(without)));
    Ok(())
}

/// Locks the sequences that belong to a column, and returns their names.
pub(super) async fn lock_owned(
    ddl: &DdlContext,
    table: CollectionId,
    column: usize,
    stop: &mut Stop,
) -> Result<Vec<RelationName>> {
    let mut names = Vec::new();
    for sequence in ddl.catalog().sequences_of(table).map(|s| &s.definition) {
        if sequence.owner.is_some_and(|owner| owner.column == column)
            && lock_named(ddl, &sequence.name, stop).await?
        {
            names.push(sequence.name.clone());
        }
    }
    Ok(names)
}
