//! `UNIQUE` and `REFERENCES` in a `CREATE TABLE`: from the parsed constraints to unique indexes and
//! foreign keys.

use nodedb_bridge::op;
use nodedb_expr::catalog::is_referable;
use nodedb_expr::collation::declared_columns;
use nodedb_expr::routine::indirect::{CastContext, is_cast_from, is_type};
use nodedb_sql::name::fold;
use nodedb_sql::statement::table::{Constraint, ConstraintKind, ForeignKey};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::schema::{
    AtCommit, IndexState, Reference, ReferenceAction, ReferenceTiming, Unique,
};
use nodedb_types::{Collection, CollectionId, Failure, Index, IndexId, Result, SqlState, budget};
use sqlparser::ast::Ident;

/// Builds the unique indexes and foreign keys for these constraints. The indexes have no ids yet. A self-referencing
/// foreign key uses `collection.id`, which is only a placeholder if the collection is new.
pub fn constraints<'a>(
    constraints: impl Iterator<Item = &'a Constraint>,
    collection: &Collection,
    catalog: &Snapshot,
) -> Result<(Vec<Index>, Vec<Reference>)> {
    let mut unique = Vec::new();
    let mut foreign = Vec::new();
    for Constraint {
        name,
        kind,
        attributes,
    } in constraints
    {
        match kind {
            ConstraintKind::Unique(columns) if attributes.timing == ReferenceTiming::Always => {
                unique.push((name.as_ref(), columns, attributes))
            }
            ConstraintKind::ForeignKey(key) => foreign.push((name.as_ref(), key, attributes)),
            _ => {}
        }
    }
    let mut indexes: Vec<Index> = Vec::new();
    for (name, columns, attributes) in budget::ticking(unique) {
        let columns = positions(collection, columns, "key")?;
        let included = positions(collection, &attributes.included, "key")?;
        let is_taken = |name: &str| {
            let name = collection.name.beside(name);
            catalog.has_relation(&name)
                || collection.relation_names().contains(&name)
                || indexes.iter().any(|index| index.name == name)
                || is_check_or_reference(collection, &name)
        };
        let name = match name {
            Some(name) if is_check_or_reference(collection, &fold(name)?) => {
                return Err(duplicate(collection, &fold(name)?));
            }
            Some(name) => fold(name)?,
            None if attributes.is_primary => free_name(&collection.name, "", "pkey", is_taken),
            None => constraint_name(
                collection,
                &[&columns[..], &included].concat(),
                "key",
                is_taken,
            ),
        };
        let mut index = Index {
            included,
            ..unique_index(collection, name, columns, true)?
        };
        index
            .unique
            .iter_mut()
            .for_each(|unique| unique.nulls_are_equal = attributes.nulls_are_equal);
        index.properties.is_collated_key = attributes.is_primary;
        if attributes.is_primary
            && (collection.has_primary_key() || indexes.iter().any(Index::is_primary))
        {
            return Err(super::exclusion::second_key(&collection.name));
        }
        for (name, value) in &attributes.options {
            super::property::set(&mut index.properties.storage, name, Some(value))?;
        }
        indexes.push(index);
    }
    let mut references: Vec<Reference> = Vec::new();
    for (name, constraint, attributes) in budget::ticking(foreign) {
        let columns = positions(collection, &constraint.columns, "foreign key constraint")?;
        let is_taken = |name: &str| {
            let checks = collection.checks.iter().map(|check| &check.name);
            let others = collection.references.iter().chain(&references);
            let others = others.map(|reference| &reference.name);
            checks.chain(others).any(|taken| taken == name)
                || is_key_constraint(collection, catalog, name)
                || indexes.iter().any(|index| *index.name == *name)
        };
        let name = match name {
            Some(name) => {
                let name = fold(name)?;
                if is_taken(&name) {
                    return Err(duplicate(collection, &name));
                }
                name
            }
            None => constraint_name(collection, &columns, "fkey", is_taken),
        };
        references.push(Reference {
            timing: attributes.timing,
            is_valid: !attributes.is_not_valid,
            ..reference(collection, &indexes, catalog, constraint, name, columns)?
        });
    }
    Ok((indexes, references))
}

/// Builds the definition of a unique index on `columns`. `is_constraint` says whether it implements a `UNIQUE`
/// constraint. The ids in the result are 0 until the index is created.
pub fn unique_index(
    collection: &Collection,
    name: String,
    columns: Vec<usize>,
    is_constraint: bool,
) -> Result<Index> {
    let contract = op::contract("btree").ok_or_else(|| Failure::internal("no ordered index"))?;
    let index = Index {
        id: IndexId(0),
        name: collection.name.beside(name),
        collection: collection.id,
        method: contract.method.to_owned(),
        columns,
        orders: Vec::new(),
        operator_class: None,
        options: Vec::new(),
        state: IndexState::WriteOnly,
        unique: Some(Unique {
            entries: CollectionId(0),
            is_constraint,
            guard: None,
            nulls_are_equal: false,
        }),
        condition: None,
        included: Vec::new(),
        properties: Default::default(),
        comments: Default::default(),
    };
    crate::index::check_method(contract, collection, &index)?;
    Ok(index)
}

pub(super) fn positions(
    collection: &Collection,
    columns: &[Ident],
    what: &str,
) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    for ident in columns {
        let name = fold(ident)?;
        let position = collection.column(&name).ok_or_else(|| {
            let message = match what {
                "key" => format!("column \"{name}\" named in key does not exist"),
                what => format!("column \"{name}\" referenced in {what} does not exist"),
            };
            Failure::new(SqlState::UndefinedColumn, message)
        })?;
        if positions.contains(&position) {
            let constraint = match what {
                "key" => "unique constraint",
                what => what,
            };
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{name}\" appears twice in {constraint}"),
            ));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// `table_column_key` and the like, with a number behind it where that is taken.
fn constraint_name(
    collection: &Collection,
    columns: &[usize],
    kind: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let names: Vec<&str> = columns
        .iter()
        .map(|c| &*collection.columns[*c].name)
        .collect();
    free_name(&collection.name, &names.join("_"), kind, is_taken)
}

/// Returns the name `table_label_kind`, with a number appended if that name is taken. As in PostgreSQL, the longer of
/// `table` and `label` is truncated until the name fits. An empty label is left out.
pub(crate) fn free_name(
    table: &str,
    label: &str,
    kind: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let numbered = |number: u64| {
        let kind = if number == 0 {
            kind.to_owned()
        } else {
            format!("{kind}{number}")
        };
        let (mut table, mut label) = (table.to_owned(), label.to_owned());
        let separators = 1 + usize::from(!label.is_empty());
        while table.len() + label.len() + kind.len() + separators > NAME_BYTES_MAX {
            if table.len() > label.len() {
                table.pop()
            } else {
                label.pop()
            };
        }
        if label.is_empty() {
            format!("{table}_{kind}")
        } else {
            format!("{table}_{label}_{kind}")
        }
    };
    (0..u64::MAX)
        .map(numbered)
        .find(|name| !is_taken(name))
        .unwrap_or_default()
}

/// A foreign key, checked against the collection that it refers to. `indexes`: of the new collection.
fn reference(
    collection: &Collection,
    indexes: &[Index],
    catalog: &Snapshot,
    constraint: &ForeignKey,
    name: String,
    columns: Vec<usize>,
) -> Result<Reference> {
    let (schema, foreign) = catalog.schema_and_name(&constraint.to)?;
    let mut table = catalog.find(schema.as_deref(), &foreign);
    // A new one is not in the catalog yet.
    if schema.is_none() && !catalog.has_relation(&table) && foreign == *collection.name {
        table = collection.name.clone();
    }
    let is_own = table == collection.name;
    let to = if is_own {
        collection
    } else {
        catalog.require(&table)?
    };
    check_referenced(collection, to)?;
    let mut all = Vec::from_iter(catalog.indexes_of(to.id).map(|index| &**index));
    all.extend(indexes.iter().filter(|_| is_own));
    let to_columns = if !constraint.to_columns.is_empty() {
        positions(to, &constraint.to_columns, "foreign key constraint").map_err(|failure| {
            match failure.code() {
                SqlState::DuplicateColumn => {
                    Failure::new(SqlState::InvalidForeignKey, failure.message())
                }
                _ => failure,
            }
        })?
    } else if to.has_primary_key() {
        to.key.clone()
    } else if let Some(key) = all.iter().find(|own| own.properties.is_collated_key) {
        declared_columns(to, &key.columns)
    } else if all.iter().any(|own| own.is_primary()) {
        let message =
            format!("cannot use a deferrable primary key for referenced table \"{table}\"");
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    } else {
        return Err(Failure::new(
            SqlState::UndefinedObject,
            format!("there is no primary key for referenced table \"{table}\""),
        ));
    };
    if columns.len() != to_columns.len() {
        return Err(Failure::new(
            SqlState::InvalidForeignKey,
            "number of referencing and referenced columns for foreign key disagree",
        ));
    }
    let reference = Reference {
        name,
        columns,
        to: to.id,
        to_columns,
        on_delete: constraint.on_delete,
        on_update: constraint.on_update,
        timing: ReferenceTiming::Always,
        is_valid: true,
        is_match_full: constraint.is_match_full,
        set_columns: set_columns(collection, constraint)?,
    };
    if let Some(at) = reference
        .set_columns
        .iter()
        .find(|at| !reference.columns.contains(at))
    {
        let name = &collection.columns[*at].name;
        let message = format!(
            "column \"{name}\" referenced in ON DELETE SET action must be part of foreign key"
        );
        return Err(Failure::new(SqlState::InvalidColumnReference, message));
    }
    check_generated(collection, &reference)?;
    let has_index = (all.iter()).any(|own| is_referable(own) && reference.is_to_index(to, own));
    if !reference.is_to(&to.key) && !has_index {
        return Err(Failure::new(
            SqlState::InvalidForeignKey,
            format!(
                "there is no unique constraint matching given keys for referenced table \"{table}\""
            ),
        ));
    }
    refuse_user_casts(catalog, collection, &reference, to)?;
    check_types(collection, &reference, to)?;
    Ok(reference)
}

/// Fails with 0A000 if only a user-defined cast joins two columns of a foreign key.
fn refuse_user_casts(
    catalog: &Snapshot,
    of: &Collection,
    reference: &Reference,
    to: &Collection,
) -> Result<()> {
    for (own, other) in reference.columns.iter().zip(&reference.to_columns) {
        let (own, other) = (of.columns[*own].data_type, to.columns[*other].data_type);
        if !nodedb_transaction::write::can_refer(own, other)
            && (catalog.indirect_routines().iter()).any(|cast| {
                is_cast_from(cast, own, CastContext::Implicit) && is_type(&cast.returns, other)
            })
        {
            return Err(Failure::unsupported(
                "a foreign key that needs a user-defined cast",
            ));
        }
    }
    Ok(())
}

/// The positions of the columns of an `ON DELETE SET` action. A column may be listed twice.
fn set_columns(collection: &Collection, constraint: &ForeignKey) -> Result<Vec<usize>> {
    let mut all = Vec::new();
    for name in constraint.set_columns.chunks(1) {
        let found = positions(collection, name, "foreign key constraint")?;
        if !all.contains(&found[0]) {
            all.extend(found);
        }
    }
    Ok(all)
}

/// Fails unless `to` is a table whose rows last as long as those of `collection`.
fn check_referenced(collection: &Collection, to: &Collection) -> Result<()> {
    if to.require_table().is_err() {
        let message = format!("referenced relation \"{}\" is not a table", to.name);
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    if collection.name.is_temporary() != to.name.is_temporary() {
        let kind = if collection.name.is_temporary() {
            "temporary"
        } else {
            "permanent"
        };
        let message = format!("constraints on {kind} tables may reference only {kind} tables");
        return Err(Failure::new(SqlState::InvalidTableDefinition, message));
    }
    if to.at_commit == AtCommit::LosesRows && collection.at_commit != AtCommit::LosesRows {
        return Err(Failure::new(
            SqlState::FeatureNotSupported,
            "unsupported ON COMMIT and foreign key combination",
        )
        .with_detail(format!(
            "Table \"{}\" references \"{}\", but they do not have the same ON COMMIT setting.",
            collection.name, to.name
        )));
    }
    Ok(())
}

/// Fails with 42601 for an action that would write a generated column.
fn check_generated(collection: &Collection, reference: &Reference) -> Result<()> {
    use ReferenceAction::{Cascade, SetDefault, SetNull};
    let event = match (reference.on_delete, reference.on_update) {
        _ if !reference
            .columns
            .iter()
            .any(|at| collection.columns[*at].is_generated) =>
        {
            return Ok(());
        }
        (SetNull | SetDefault, _) => "DELETE",
        (_, SetNull | SetDefault | Cascade) => "UPDATE",
        _ => return Ok(()),
    };
    let message =
        format!("invalid ON {event} action for foreign key constraint containing generated column");
    Err(Failure::new(SqlState::SyntaxError, message))
}

/// Fails with 42804 if the column types of a foreign key are incompatible with those of the referenced columns.
pub fn check_types(of: &Collection, reference: &Reference, to: &Collection) -> Result<()> {
    for (own, other) in reference.columns.iter().zip(&reference.to_columns) {
        let (own, other) = (&of.columns[*own], &to.columns[*other]);
        if !nodedb_transaction::write::can_refer(own.data_type, other.data_type) {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "foreign key constraint \"{}\" cannot be implemented",
                    reference.name
                ),
            )
            .with_detail(format!(
                "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
                own.name,
                other.name,
                own.data_type.plain_name(),
                other.data_type.plain_name()
            )));
        }
    }
    Ok(())
}

fn is_check_or_reference(collection: &Collection, name: &str) -> bool {
    collection.checks.iter().any(|check| check.name == name)
        || collection.references.iter().any(|r| r.name == name)
}

fn is_key_constraint(collection: &Collection, catalog: &Snapshot, name: &str) -> bool {
    let mut indexes = catalog.indexes_of(collection.id);
    collection.has_primary_key() && collection.key_name() == name
        || indexes.any(|i| *i.name == *name && i.is_constraint())
}

/// Fails with 42710 if a constraint of the table, of any kind, has this name.
pub fn check_name_is_free(collection: &Collection, catalog: &Snapshot, name: &str) -> Result<()> {
    if is_check_or_reference(collection, name) || is_key_constraint(collection, catalog, name) {
        return Err(duplicate(collection, name));
    }
    Ok(())
}

fn duplicate(collection: &Collection, name: &str) -> Failure {
    let table = &collection.name;
    let message = format!("constraint \"{name}\" for relation \"{table}\" already exists");
    Failure::new(SqlState::DuplicateObject, message)
}
