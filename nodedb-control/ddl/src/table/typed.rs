//! Typed tables: `CREATE TABLE … OF` and `ALTER TABLE … OF`. Such a table has exactly the attributes of a composite type.

use nodedb_expr::user_type::{Body, UserType};
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::table::{ColumnDefinition, CreateTable, OfType};
use nodedb_sql::statement::user_type::{Attribute, AttributeChange};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::{Collection, CollectionId, Column, Failure, RelationName, Result, SqlState};
use sqlparser::ast::ObjectName;

use crate::change::DdlContext;
use crate::object::user_type;
use crate::stop::Stop;

/// Returns the id of a composite type, and its attributes as columns.
pub fn composite(catalog: &Snapshot, written: &ObjectName) -> Result<(CollectionId, Vec<Column>)> {
    let name = catalog.type_name(written)?;
    let found = catalog
        .user_type(&name)
        .ok_or_else(|| user_type::undefined(written))?;
    let Body::Composite(own) = &found.body else {
        return Err(Failure::new(
            SqlState::WrongObjectType,
            format!("type {name} is not a composite type"),
        ));
    };
    let fields = own.fields();
    Ok((
        found.id,
        fields
            .iter()
            .map(|field| Column::of_declared(&*field.name, field.declared()))
            .collect(),
    ))
}

/// Returns the statement with the attributes of its type as columns.
pub fn with_columns(table: &CreateTable, of: &OfType, catalog: &Snapshot) -> Result<CreateTable> {
    let mut table = table.clone();
    for column in composite(catalog, &of.name)?.1 {
        table.columns.push(super::like::plain(&column, catalog)?);
    }
    let mut seen = std::collections::HashSet::new();
    for (name, clauses) in &of.columns {
        let name = fold(name)?;
        if !seen.insert(name.clone()) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        let column = table
            .columns
            .iter_mut()
            .find(|column| column.name == ident(&name));
        let missing = || {
            Failure::new(
                SqlState::UndefinedColumn,
                format!("column \"{name}\" does not exist"),
            )
        };
        column
            .ok_or_else(missing)?
            .clauses
            .extend(clauses.iter().cloned());
    }
    Ok(table)
}

/// Makes a locked table a typed one, or an ordinary one if `written` is `None`.
pub(super) async fn set(
    ddl: &DdlContext,
    table: &Collection,
    written: Option<&ObjectName>,
) -> Result<()> {
    let mut changed = table.clone();
    changed.properties.of_type = match written {
        None if table.properties.of_type.is_none() => {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                format!("\"{}\" is not a typed table", table.name),
            ));
        }
        None => None,
        Some(_) if table.bound().is_some() => {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                "typed tables cannot inherit",
            ));
        }
        Some(written) => {
            let (id, columns) = composite(&ddl.catalog(), written)?;
            let shape = |column: &Column| (column.name.clone(), column.data_type, column.domain);
            if !table
                .shown()
                .map(|(_, column)| shape(column))
                .eq(columns.iter().map(shape))
            {
                let message = format!(
                    "the columns of table \"{}\" differ from the attributes of the type",
                    table.name
                );
                return Err(Failure::new(SqlState::DatatypeMismatch, message));
            }
            Some(id)
        }
    };
    ddl.replace(changed).await
}

/// Fails with 42809 for an operation that would make a typed table differ from its type.
pub(super) fn check_operation(table: &Collection, operation: &Operation) -> Result<()> {
    let what = match operation {
        _ if table.properties.of_type.is_none() => return Ok(()),
        Operation::AddColumn { .. } => "add column to",
        Operation::DropColumn { .. } => "drop column from",
        Operation::RenameColumn { .. } => "rename column of",
        Operation::AlterColumn {
            change: ColumnChange::SetType { .. },
            ..
        } => "alter column type of",
        _ => return Ok(()),
    };
    Err(Failure::new(
        SqlState::WrongObjectType,
        format!("cannot {what} typed table"),
    ))
}

/// Applies changes of the attributes of a locked type to its typed tables, and makes these ordinary tables until
/// [`restore_type`]. Returns their names and the notices. Fails with 2BP01 if there is such a table without `cascade`.
pub(crate) async fn follow_type(
    ddl: &DdlContext,
    of: &UserType,
    changes: &[AttributeChange],
    cascade: bool,
    stop: &mut Stop,
) -> Result<(Vec<RelationName>, Vec<Failure>)> {
    let (catalog, mut names, mut notices) = (ddl.catalog(), Vec::new(), Vec::new());
    for found in catalog
        .all_collections()
        .filter(|own| own.properties.of_type == Some(of.id))
    {
        if !cascade {
            let message = format!(
                "cannot alter type \"{}\" because it is the type of a typed table",
                of.name
            );
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint("Use ALTER ... CASCADE to alter the typed tables too."));
        }
        found.refuse_partitioned("changing the type of a typed table")?;
        let owns = |table: &Collection| ddl.owns(&table.access, "table", &table.name);
        set(ddl, &*ddl.table(&found.name, owns, stop).await?, None).await?;
        for change in changes {
            let altered = Box::pin(super::alter::alter(
                ddl,
                &found.name,
                operation(change),
                stop,
            ));
            notices.extend(altered.await?.into_notices());
        }
        names.push(found.name.clone());
    }
    Ok((names, notices))
}

/// Makes the tables that [`follow_type`] has changed typed ones again.
pub(crate) async fn restore_type(
    ddl: &DdlContext,
    tables: &[RelationName],
    of: CollectionId,
) -> Result<()> {
    for name in tables {
        let mut changed = Collection::clone(ddl.catalog().require(name)?);
        changed.properties.of_type = Some(of);
        ddl.replace(changed).await?;
    }
    Ok(())
}

/// What a change of an attribute is for a typed table.
fn operation(change: &AttributeChange) -> Operation {
    match change.clone() {
        AttributeChange::Add(Attribute { name, data_type }) => Operation::AddColumn {
            column: ColumnDefinition {
                name,
                data_type,
                clauses: Vec::new(),
            },
            if_not_exists: false,
        },
        AttributeChange::SetType(Attribute { name, data_type }) => Operation::AlterColumn {
            name,
            change: ColumnChange::SetType {
                to: data_type,
                collation: None,
                using: None,
            },
        },
        AttributeChange::Drop { name, if_exists } => Operation::DropColumn {
            name,
            if_exists,
            cascade: true,
        },
        AttributeChange::Rename(from, to) => Operation::RenameColumn { from, to },
    }
}
