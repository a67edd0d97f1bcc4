//! `ALTER TABLE` where it changes columns.
//!
//! A column that is added or dropped changes no row. Positions of columns never change: a dropped one keeps
//! its own, and rows from before a column was added have its default by the collection's definition
//! ([`Collection::added`]). Only a default that differs from row to row or is large, and another type, need all
//! rows written again ([`rewrite`]).

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_query::catalog::{qualified, quoted};
use nodedb_query::{Reads, casts_on_assignment};
use nodedb_sql::name;
use nodedb_types::arrow_map::value_at;
use nodedb_types::failure::Object;
use nodedb_types::limits::ADDED_DEFAULT_BYTES_MAX;
use nodedb_types::schema::{Check, DOCUMENT, Reference};
use nodedb_types::{Collection, Column, DataType, Failure, Result, SqlState, Value, row};
use sqlparser::ast::{
    AlterColumnOperation, BinaryOperator, CastKind, ColumnDef, DataType as SqlType, Expr, Ident,
    ObjectName, Value as SqlValue,
};

use super::alter::{change_key, enforce, holds, refers, unrefer};
use super::rewrite::{self, Values};
use super::{constraint, create, definition};
use crate::ddl::change::{self, DdlContext, Outcome, exists, missing};
use crate::ddl::sequence;
use crate::ddl::stop::Stop;
use nodedb_sql::arbiter::{DROP_EXPRESSION, DROP_EXPRESSION_IF_EXISTS};
use nodedb_sql::parse;

/// Refuses to change the column of the documents' fields.
pub fn refuse_document(collection: &Collection, name: &str) -> Result<()> {
    match collection.document().is_some() && name == DOCUMENT {
        true => Err(Failure::unsupported(format!(
            "changing the column \"{DOCUMENT}\" of a collection of documents"
        ))),
        false => Ok(()),
    }
}

/// Fails with 42701 if a document of the collection has a field of this name, which a column would hide.
pub async fn refuse_field(ddl: &DdlContext, collection: &Collection, name: &str) -> Result<()> {
    if collection.document().is_none() || collection.column(name).is_some() {
        return Ok(());
    }
    let field = Expr::BinaryOp {
        left: Box::new(Expr::Identifier(Ident::new(DOCUMENT))),
        op: BinaryOperator::Arrow,
        right: Box::new(Expr::value(SqlValue::EscapedStringLiteral(name.to_owned()))),
    };
    let absent = Check {
        name: name.to_owned(),
        condition: Expr::IsNull(Box::new(Expr::Nested(Box::new(field)))).to_string(),
    };
    match holds(ddl, collection, &absent).await {
        Err(failure) if failure.code() == SqlState::CheckViolation => {
            let table = &collection.name;
            let message = format!("field \"{name}\" of relation \"{table}\" already exists");
            Err(Failure::new(SqlState::DuplicateColumn, message)
                .with_hint("Remove the field from all documents first, or choose another name."))
        }
        other => other,
    }
}

/// The position of a column, or 42703.
pub fn require(collection: &Collection, name: &str) -> Result<usize> {
    collection.column(name).ok_or_else(|| {
        let table = &collection.name;
        Failure::new(
            SqlState::UndefinedColumn,
            format!("column \"{name}\" of relation \"{table}\" does not exist"),
        )
    })
}

/// The 23502 of rows that have a NULL where there may be none.
fn has_nulls(collection: &Collection, column: &str) -> Failure {
    let table = &collection.name;
    let message = format!("column \"{column}\" of relation \"{table}\" contains null values");
    Failure::new(SqlState::NotNullViolation, message).with_object(Object {
        table: Some(table.clone()),
        column: Some(column.to_owned()),
        constraint: None,
    })
}

pub async fn add(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    definition: &ColumnDef,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let Some(added) = definition::with_column(collection, definition, &ddl.catalog())? else {
        let (name, table) = (name::fold(&definition.name)?, &collection.name);
        let message = format!("column \"{name}\" of relation \"{table}\" already exists");
        let failure = Failure::new(SqlState::DuplicateColumn, message);
        return exists(failure, if_not_exists);
    };
    let (table, at) = (&collection.name, collection.columns.len());
    let (mut changed, has_sequence) = (added.collection, !added.sequences.is_empty());
    type_fields(ddl, &mut changed)?;
    sequence::make_owned(ddl, &changed, added.sequences, stop).await?;
    ddl.check_definitions(&changed)?;
    let of_rows = ddl.bind(|context| nodedb_query::is_default_volatile(&changed, at, context));
    let is_volatile = has_sequence || of_rows?;
    // Rows that the transaction has written itself do not get what the definition says.
    let is_written = ddl.command.open.has_table_lock(collection.id, false);
    if changed.key != collection.key {
        change_key(ddl, collection, changed, stop).await?;
    } else if is_volatile
        || changed.columns[at].is_generated
        // Documents may have a field of its name, which becomes its value.
        || changed.document().is_some()
        || is_written && changed.columns[at].default.is_some()
        // Old rows may not have room for it, which only writing them shows.
        || is_default_large(ddl, &changed, at).await?
    {
        let all = rewrite::same(collection, collection.kept());
        rewrite::replace(ddl, collection, changed, Some(&all), stop).await?;
    } else {
        let value = default_value(ddl, &changed, at).await?;
        let column = &changed.columns[at];
        if value.is_null() && column.not_null {
            let any = format!("SELECT 1 FROM {} LIMIT 1", qualified(table));
            if ddl.first_row(table, &any).await?.is_some() {
                return Err(has_nulls(collection, &column.name));
            }
        }
        if !value.is_null() {
            changed.added = Some(with_value(&changed, at, value)?);
        }
        let checks = changed.checks[collection.checks.len()..].to_vec();
        ddl.replace(changed).await?;
        for check in &checks {
            holds(ddl, collection, check).await?;
        }
    }
    let now = ddl.catalog().require(table)?.clone();
    let mut indexes = added.indexes;
    let all = indexes.iter_mut();
    all.for_each(|index| index.collection = now.id);
    // A rewrite has given the table another id.
    let mut references = added.references;
    let to_itself = references.iter_mut().filter(|r| r.to == collection.id);
    to_itself.for_each(|reference| reference.to = now.id);
    enforce(ddl, now, indexes, references, stop).await?;
    Ok(Outcome::Done)
}

/// Gives the columns behind indexes over fields the types that they have now that a field is a column.
fn type_fields(ddl: &DdlContext, changed: &mut Collection) -> Result<()> {
    if changed.document().is_none() {
        return Ok(());
    }
    let is_computed = |column: &&mut Column| column.is_hidden && column.is_generated;
    let mut of = changed.clone();
    let computed = of.columns.iter_mut().filter(is_computed);
    computed.for_each(|column| column.is_generated = false);
    let of = Arc::new(of);
    for column in changed.columns.iter_mut().filter(is_computed) {
        let text = column.default.as_deref().unwrap_or_default();
        let found = ddl.bind(|context| nodedb_query::type_over(&of, text, context));
        column.data_type = found.map_err(|failure| {
            let message = format!("an index is over {text}, which the new column does not have");
            Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(format!("{}.", failure.message()))
                .with_hint("Drop the index first.")
        })?;
    }
    Ok(())
}

/// What the default of a column is now.
async fn default_value(ddl: &DdlContext, collection: &Collection, at: usize) -> Result<Value> {
    let column = &collection.columns[at];
    let Some(default) = &column.default else {
        return Ok(Value::Null);
    };
    let text = format!("SELECT CAST(({default}) AS {})", column.data_type.name());
    match ddl.first_row(&collection.name, &text).await? {
        Some(row) => value_at(RecordBatch::column(&row, 0), 0, &column.data_type),
        None => Err(Failure::internal("an expression without a value")),
    }
}

async fn is_default_large(ddl: &DdlContext, collection: &Collection, at: usize) -> Result<bool> {
    let value = default_value(ddl, collection, at).await?;
    let encoded = row::encode(&[value], &[collection.columns[at].data_type])?;
    Ok(encoded.len() > ADDED_DEFAULT_BYTES_MAX)
}

/// What rows from before columns were added have in them, with one more.
fn with_value(collection: &Collection, at: usize, value: Value) -> Result<Arc<[u8]>> {
    let types = collection.types();
    let mut values = match &collection.added {
        Some(added) => row::RowView::new(added)?.to_values(&types[..at])?,
        None => vec![Value::Null; at],
    };
    values.push(value);
    Ok(row::encode(&values, &types)?.into())
}

/// What is left of a column.
pub fn dropped(at: usize, data_type: DataType) -> Column {
    Column {
        is_hidden: true,
        // As PostgreSQL calls them.
        ..Column::new(format!("........pg.dropped.{}........", at + 1), data_type)
    }
}

pub async fn drop(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    name: &str,
    if_exists: bool,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let table = &collection.name;
    refuse_document(collection, name)?;
    let Some(at) = collection.column(name) else {
        let what = format!("column \"{name}\" of relation");
        return missing(SqlState::UndefinedColumn, &what, table, if_exists);
    };
    if collection.document().is_some() && collection.shown().count() == 1 {
        // A collection that is defined without columns gets a key, so no definition describes the result.
        let what = "dropping the last column of a collection of documents";
        return Err(Failure::unsupported(what));
    }
    let reads = |of| ddl.bind(|context| nodedb_query::reads_of(of, context));
    let computed = |reads: &Reads| -> Vec<usize> {
        let computed = reads.generated.iter();
        let computed = computed.filter(|(_, read)| read.contains(&at));
        computed.map(|(generated, _)| *generated).collect()
    };
    let what = format!("column {name} of table {table}");
    let mut notices = Vec::new();
    for generated in computed(&reads(collection)?) {
        if collection.columns[generated].is_hidden {
            continue;
        }
        let other = &collection.columns[generated].name;
        if !cascade {
            let by = format!("column {other} of table {table}");
            return Err(change::needed(&what, &by));
        }
        let now = ddl.catalog().require(table)?.clone();
        Box::pin(drop(ddl, &now, other, false, true, stop)).await?;
        let notice = format!("drop cascades to column {other} of table {table}");
        notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
    }
    let collection = &ddl.catalog().require(table)?.clone();
    let reads = reads(collection)?;
    let hidden = computed(&reads);
    // Its own foreign keys go with it.
    let names_it = |of: &Collection, r: &Reference| {
        r.to_columns.contains(&at) && (of.id != collection.id || !r.columns.contains(&at))
    };
    notices.extend(unrefer(ddl, collection, &what, cascade, names_it, stop).await?);
    let catalog = ddl.catalog();
    for index in catalog.indexes_of(collection.id) {
        let mut of = index.entry_columns();
        of.extend(&index.included);
        let names_it = |text: &String| definition::with_column_renamed(text, name, "") != *text;
        if of.contains(&at)
            || hidden.iter().any(|c| of.contains(c))
            || index.condition.as_ref().is_some_and(names_it)
        {
            change::remove_index(ddl, &ddl.catalog(), index).await?;
        }
    }
    match sequence::drop_owned(ddl, table, Some(at), cascade).await? {
        Outcome::Noted(more) => notices.extend(more),
        Outcome::Done | Outcome::Skipped(_) => {}
    }
    let now = ddl.catalog().require(table)?.clone();
    let mut changed = Collection::clone(&now);
    let mut reads_it = reads.checks.iter().map(|columns| columns.contains(&at));
    changed.checks.retain(|_| !reads_it.next().unwrap_or(false));
    changed.references.retain(|r| !r.columns.contains(&at));
    changed.columns[at] = dropped(at, collection.columns[at].data_type);
    if changed.is_key(at) {
        (changed.key, changed.key_name) = (Vec::new(), None);
        change_key(ddl, &now, changed, stop).await?;
    } else {
        ddl.replace(changed).await?;
    }
    Ok(Outcome::noted(notices))
}

pub async fn alter(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    at: usize,
    operation: AlterColumnOperation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut changed = Collection::clone(collection);
    let column = &mut changed.columns[at];
    let (name, table) = (column.name.clone(), &collection.name);
    let is_identity = || {
        Failure::new(
            SqlState::SyntaxError,
            format!("column \"{name}\" of relation \"{table}\" is an identity column"),
        )
    };
    if let AlterColumnOperation::SetDefault {
        value: Expr::Identifier(value),
    } = &operation
        && [DROP_EXPRESSION, DROP_EXPRESSION_IF_EXISTS].contains(&&*value.value)
    {
        let message =
            format!("column \"{name}\" of relation \"{table}\" is not a stored generated column");
        if column.is_generated {
            column.is_generated = false;
            column.default = None;
            ddl.replace(changed).await?;
            return Ok(Outcome::Done);
        }
        let failure = Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
        return exists(failure, value.value == DROP_EXPRESSION_IF_EXISTS);
    }
    match operation {
        AlterColumnOperation::SetDefault { .. } | AlterColumnOperation::DropDefault
            if column.is_generated =>
        {
            let message =
                format!("column \"{name}\" of relation \"{table}\" is a generated column");
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        AlterColumnOperation::SetDefault { .. } | AlterColumnOperation::DropDefault
            if column.identity.is_some() =>
        {
            return Err(is_identity());
        }
        AlterColumnOperation::SetDefault { value } => {
            column.default = create::default(&value, &ddl.catalog())?
        }
        AlterColumnOperation::DropDefault => column.default = None,
        AlterColumnOperation::SetNotNull => {
            column.not_null = true;
            let (from, column) = (qualified(table), quoted(&name));
            let nulls = format!("SELECT 1 FROM {from} WHERE {column} IS NULL LIMIT 1");
            if ddl.first_row(table, &nulls).await?.is_some() {
                return Err(has_nulls(collection, &name));
            }
        }
        AlterColumnOperation::DropNotNull if collection.is_key(at) => {
            return Err(Failure::new(
                SqlState::InvalidTableDefinition,
                format!("column \"{name}\" is in a primary key"),
            ));
        }
        AlterColumnOperation::DropNotNull if column.identity.is_some() => {
            return Err(is_identity());
        }
        AlterColumnOperation::DropNotNull => column.not_null = false,
        AlterColumnOperation::SetDataType {
            data_type, using, ..
        } => return set_type(ddl, collection, at, &data_type, using, stop).await,
        other => {
            return Err(Failure::unsupported(format!(
                "ALTER TABLE … ALTER COLUMN … {other}"
            )));
        }
    }
    ddl.check_definitions(&changed)?;
    ddl.replace(changed).await?;
    Ok(Outcome::Done)
}

/// Gives the columns behind indexes the types that they have now that one has another; true when there are
/// any. Fails for a generated column that the table shows.
fn compute_again(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    changed: &mut Collection,
    at: usize,
) -> Result<bool> {
    let reads = ddl.bind(|context| nodedb_query::reads_of(collection, context))?;
    let mut is_any = false;
    for (generated, _) in reads
        .generated
        .iter()
        .filter(|(_, read)| read.contains(&at))
    {
        let column = &collection.columns[*generated];
        if !column.is_hidden {
            let (name, other) = (&collection.columns[at].name, &column.name);
            let what = "cannot alter type of a column used by a generated column";
            return Err(
                Failure::new(SqlState::FeatureNotSupported, what).with_detail(format!(
                    "Column \"{name}\" is used by generated column \"{other}\"."
                )),
            );
        }
        let (of, text) = (Arc::new(changed.clone()), column.default.clone());
        let text = text.unwrap_or_default();
        let found = ddl.bind(|context| nodedb_query::type_over(&of, &text, context))?;
        changed.columns[*generated].data_type = found;
        is_any = true;
    }
    Ok(is_any)
}

/// Keeps the value of a default that is a string literal, which would be read as the column's new type: `'1.5'` of a
/// numeric column is no integer, but can be cast to one.
fn pin_default_type(column: &mut Column, old: DataType) -> Result<()> {
    let is_text = matches!(old, DataType::Text(_) | DataType::Char(_));
    let is_same = old.plain_name() == column.data_type.plain_name();
    let Some(default) = column.default.as_mut().filter(|_| !is_text && !is_same) else {
        return Ok(());
    };
    let literal = parse::expression(default)?;
    if matches!(&literal, Expr::Value(v) if matches!(v.value, SqlValue::SingleQuotedString(_))) {
        let name = ObjectName::from(vec![Ident::new(old.plain_name())]);
        let cast = Expr::Cast {
            kind: CastKind::DoubleColon,
            expr: Box::new(literal),
            data_type: SqlType::Custom(name, Vec::new()),
            array: false,
            format: None,
        };
        *default = cast.to_string();
    }
    Ok(())
}

/// Fails if a literal of a check or an index would mean something else with a column's new type: `n > '10'` would
/// compare texts, or `at > '2024-02-29 12:00'` would lose its time of day.
fn check_literals_keep_meaning(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    new: &Collection,
    column: &str,
) -> Result<()> {
    use DataType::{Char, Date, Text, Timestamp, TimestampTz};
    let literals =
        |of: &Arc<Collection>| ddl.bind(|context| nodedb_query::literal_types(of, context));
    let (before, after) = (literals(old)?, literals(&Arc::new(new.clone()))?);
    let is_text = |data_type| matches!(data_type, Text(_) | Char(_));
    for ((before, after), is_index) in before.into_iter().zip(after).zip([false, true]) {
        if before.len() != after.len() {
            continue;
        }
        for (before, after) in before.into_iter().zip(after) {
            let code = match (before, after) {
                _ if is_text(before) != is_text(after) => SqlState::DatatypeMismatch,
                // The comparison would depend on the session's time zone.
                (TimestampTz, Date | Timestamp) | (Date | Timestamp, TimestampTz) if is_index => {
                    SqlState::InvalidObjectDefinition
                }
                (Timestamp | TimestampTz, Date) => SqlState::FeatureNotSupported,
                _ => continue,
            };
            let message = format!(
                "the new type of column \"{column}\" would change the meaning of a check constraint or an index"
            );
            return Err(
                Failure::new(code, message).with_hint("Drop it, and add it again afterwards.")
            );
        }
    }
    Ok(())
}

/// Another type for a column. `using`: its values in terms of the old rows.
async fn set_type(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    at: usize,
    to: &SqlType,
    using: Option<Expr>,
    stop: &mut Stop,
) -> Result<Outcome> {
    let to = create::data_type(to)?;
    let mut changed = Collection::clone(collection);
    let column = &mut changed.columns[at];
    let (name, from) = (column.name.clone(), column.data_type);
    column.data_type = to;
    pin_default_type(column, from)?;
    create::check_key_types(&changed)?;
    sequence::retype_identity(ddl, collection.id, at, to, stop).await?;
    let is_computed = compute_again(ddl, collection, &mut changed, at)?;
    if collection.columns[at].is_generated && using.is_some() {
        return Err(Failure::unsupported("USING for a generated column"));
    }
    let using = using.as_ref().map(create::kept).transpose()?;
    if let Some(using) = &using {
        ddl.bind(|context| nodedb_query::check_transform(collection, using, context))?;
        let text = format!(
            "SELECT {using} FROM {} LIMIT 0",
            qualified(&collection.name)
        );
        ddl.first_row(&collection.name, &text).await?;
    }
    let is_integer = matches!(to, DataType::Int2 | DataType::Int4 | DataType::Int8);
    if collection.columns[at].identity.is_some() && !is_integer {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "identity column type must be smallint, integer, or bigint",
        ));
    }
    // A number stays one, whatever type its column has got since.
    let own = |default: &String| match default.parse::<f64>() {
        Ok(_) => DataType::Numeric(None),
        Err(_) => from,
    };
    let default = collection.columns[at].default.as_ref().map(own);
    if default.is_some_and(|own| !casts_on_assignment(own, to)) {
        let to = to.plain_name();
        return Err(Failure::new(
            SqlState::DatatypeMismatch,
            format!("default for column \"{name}\" cannot be cast automatically to type {to}"),
        ));
    }
    ddl.check_definitions(&changed)?;
    check_literals_keep_meaning(ddl, collection, &changed, &name)?;
    let catalog = ddl.catalog();
    for index in catalog.indexes_of(collection.id) {
        constraint::check_index(&changed, index)?;
    }
    let own = collection.references.iter();
    let own = own.filter(|r| r.columns.contains(&at));
    let others = catalog.references_to(collection.id);
    let others = others.filter(|(_, r)| r.to_columns.contains(&at));
    let both = own
        .map(|r| (collection, r))
        .chain(others)
        .map(|(of, r)| (of.id, r.clone()));
    let both: Vec<_> = both.collect();
    if using.is_none() && definition::is_wider(from, to) && !is_computed {
        ddl.replace(changed).await?;
    } else {
        let mut values: Values = rewrite::same(collection, changed.kept());
        if let Some(using) = &using
            && let Some((_, value)) = values.iter_mut().find(|(column, _)| *column == at)
        {
            value.clone_from(using);
        }
        let written = rewrite::replace(ddl, collection, changed, Some(&values), stop).await;
        written.map_err(|failure| match failure.code() {
            SqlState::DatatypeMismatch if using.is_none() => {
                let to = to.plain_name();
                let message = format!("column \"{name}\" cannot be cast automatically to type {to}");
                Failure::new(SqlState::DatatypeMismatch, message).with_hint(format!(
                    "You might need to specify \"USING {}::{to}\".",
                    quoted(&name)
                ))
            }
            SqlState::DatatypeMismatch => Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "result of USING clause for column \"{name}\" cannot be cast automatically to type {}",
                    to.plain_name()
                ),
            )
            .with_hint("You might need to add an explicit cast."),
            _ => failure,
        })?;
    }
    let catalog = ddl.catalog();
    let now = catalog.require(&collection.name)?;
    for (of, reference) in both {
        let is_own = of == collection.id;
        let of = if is_own {
            Some(now)
        } else {
            catalog.collection_by_id(of)
        };
        let of = of.ok_or_else(|| Failure::internal("a foreign key of no collection"))?;
        let now = of.references.iter().find(|r| r.name == reference.name);
        if let Some(reference) = now {
            let to = catalog.collection_by_id(reference.to);
            let to = to.ok_or_else(|| Failure::internal("a foreign key to no collection"))?;
            constraint::check_types(of, reference, to)?;
            refers(ddl, of, reference).await?;
        }
    }
    Ok(Outcome::Done)
}
