//! `ALTER TABLE` operations on columns.
//!
//! Adding or dropping a column changes no row. A dropped column keeps its position, and older rows take an added column's
//! default from the definition ([`Collection::added`]). A volatile or large default, or a new type, needs a [`rewrite`].

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::coercion::casts_on_assignment;
use nodedb_query::Reads;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::alter_table::ColumnChange;
use nodedb_sql::statement::table::{ColumnDefinition, Constraint};
use nodedb_sql::stored::stored_expression;
use nodedb_sql::{name, parse, sql};
use nodedb_transaction::catalog::dependency::{Address, Part, edges_to};
use nodedb_transaction::catalog::model::embeddings_of;
use nodedb_types::arrow_map::value_at;
use nodedb_types::comment::Described;
use nodedb_types::failure::Object;
use nodedb_types::limits::{ADDED_DEFAULT_BYTES_MAX, NAME_BYTES_MAX};
use nodedb_types::quote::quoted;
use nodedb_types::schema::DOCUMENT;
use nodedb_types::schema::dropped::DROPPED_PREFIX;
use nodedb_types::{
    Collection, Column, DataType, Failure, RelationName, Result, SqlState, Value, row, threshold,
};
use sqlparser::ast::{DataType as SqlType, Expr, ObjectName, Value as SqlValue};

use super::alter::{change_key, enforce, foreign_keys_to, holds, refers};
use super::rewrite::{self, Values};
use super::{backfill, constraint, create, definition, embedding};
use crate::change::{self, DdlContext, Outcome, exists, missing};
use crate::index::check_is_condition;
use crate::object::user_type::domain;
use crate::stop::Stop;
use crate::{cascade, comment, sequence};

/// Fails with 0A000 if `name` is the column in which a document collection stores its fields. That column cannot be
/// changed.
pub fn refuse_document(collection: &Collection, name: &str) -> Result<()> {
    if collection.document().is_some() && name == DOCUMENT {
        Err(Failure::unsupported(format!(
            "changing the column \"{DOCUMENT}\" of a collection of documents"
        )))
    } else {
        Ok(())
    }
}

/// Fails with 42701 if a document in the collection or in its history has a field called `name`. A column with that name
/// would hide the field.
pub async fn refuse_field(ddl: &DdlContext, collection: &Collection, name: &str) -> Result<()> {
    if collection.document().is_none() || collection.column(name).is_some() {
        return Ok(());
    }
    let query = sql!(
        "SELECT 1 FROM {} WHERE ({} -> {}) IS NOT NULL LIMIT 1",
        super::history::all_versions(collection),
        Sql::name(DOCUMENT),
        Sql::string(name)
    );
    let table = &collection.name;
    if ddl.first_row(table, &query).await?.is_none() {
        return Ok(());
    }
    let message = format!("field \"{name}\" of relation \"{table}\" already exists");
    Err(Failure::new(SqlState::DuplicateColumn, message).with_hint(
        "Remove the field from all documents and their history first, or choose another name.",
    ))
}

/// Returns the position of the named column. Fails with 42703 if there is none.
pub fn require(collection: &Collection, name: &str) -> Result<usize> {
    collection.column(name).ok_or_else(|| {
        let table = &collection.name;
        Failure::new(
            SqlState::UndefinedColumn,
            format!("column \"{name}\" of relation \"{table}\" does not exist"),
        )
    })
}

/// Builds the condition that finds the rows which violate `NOT NULL` on a column. For a composite column it avoids `IS
/// NULL`, which is also true for a value whose fields are all NULL.
pub(super) fn violates_not_null(column: &Column) -> Sql {
    match column.data_type {
        DataType::Record(_) => sql!("num_nulls({}) = 1", Sql::name(&column.name)),
        _ => sql!("{} IS NULL", Sql::name(&column.name)),
    }
}

/// Builds the test that `value`, which is that of `column`, is not NULL. The fields of a composite value may be NULL.
pub(super) fn has_value(value: Sql, column: &Column) -> Sql {
    match column.data_type {
        DataType::Record(_) => sql!("num_nulls({}) = 0", value),
        _ => sql!("{} IS NOT NULL", value),
    }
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
    definition: &ColumnDefinition,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    if collection.document().is_some()
        && name::field(&definition.name) != name::lowered(&definition.name)
    {
        // The column would not take the values of the field of this name.
        let message = format!("a column of documents has a name of at most {NAME_BYTES_MAX} bytes");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let definition = &super::merged::of_column(definition)?;
    let Some(added) = definition::with_column(collection, definition, &ddl.catalog())? else {
        let (name, table) = (name::fold(&definition.name)?, &collection.name);
        let message = format!("column \"{name}\" of relation \"{table}\" already exists");
        let failure = Failure::new(SqlState::DuplicateColumn, message);
        return exists(failure, if_not_exists);
    };
    let (table, at) = (&collection.name, collection.columns.len());
    let (mut changed, has_sequence) = (added.collection, !added.sequences.is_empty());
    type_fields(ddl, &mut changed)?;
    if changed.document().is_some() {
        check_index_conditions(ddl, &changed)?;
    }
    sequence::make_owned(ddl, &changed, added.sequences, stop).await?;
    crate::literals::fix_table(ddl, &mut changed)?;
    ddl.check_definitions(&changed)?;
    let of_rows = ddl.bind(|context| nodedb_query::is_default_volatile(&changed, at, context));
    let is_volatile = has_sequence || of_rows?;
    super::history::refuse_volatile(collection, is_volatile)?;
    // Rows that the transaction has written itself do not get what the definition says.
    let is_written = ddl.command.transaction.has_table_lock(collection.id, false);
    if changed.key != collection.key {
        change_key(ddl, collection, changed, stop).await?;
    } else if is_volatile
        || changed.columns[at].is_generated
        // Its default and its constraints apply to the old rows.
        || changed.columns[at].domain.is_some()
        || changed.columns[at].data_type.has_domain_attribute()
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
            let any = sql!("SELECT 1 FROM {} LIMIT 1", Sql::relation(table));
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
    for constraint in definition.constraints() {
        super::exclusion::add(ddl, table, constraint, stop).await?;
    }
    embedding::add_declared(ddl, table, definition, stop).await?;
    Ok(Outcome::Done)
}

/// Gives the columns behind indexes over fields the types that they have now that a field is a column.
fn type_fields(ddl: &DdlContext, changed: &mut Collection) -> Result<()> {
    if changed.document().is_none() {
        return Ok(());
    }
    let of = without_index_expressions(changed);
    let is_computed = |column: &&mut Column| column.is_hidden && column.is_generated;
    for column in changed.columns.iter_mut().filter(is_computed) {
        let text = column.default.as_deref().unwrap_or_default();
        let found = ddl.bind(|context| nodedb_query::type_over(&of, text, context));
        column.data_type = found.map_err(|failure| {
            let message = format!(
                "an index uses the expression {text}, which is not valid for the new column"
            );
            Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(format!("{}.", failure.message()))
                .with_hint("Drop the index first.")
        })?;
    }
    Ok(())
}

/// A copy in which the hidden columns of expression indexes are plain ones. An expression binds over it although those
/// columns still have their old types.
fn without_index_expressions(collection: &Collection) -> Arc<Collection> {
    let mut copy = collection.clone();
    for column in copy.columns.iter_mut().filter(|column| column.is_hidden) {
        column.is_generated = false;
    }
    Arc::new(copy)
}

/// The conditions of a table's partial indexes.
fn index_conditions(ddl: &DdlContext, table: &Collection) -> Vec<String> {
    let catalog = ddl.catalog();
    let indexes = catalog.indexes_of(table.id);
    indexes.filter_map(|i| i.condition.clone()).collect()
}

/// Fails unless the conditions of a table's partial indexes are valid with its changed columns.
fn check_index_conditions(ddl: &DdlContext, changed: &Collection) -> Result<()> {
    let table = without_index_expressions(changed);
    for condition in index_conditions(ddl, changed) {
        let found = ddl.bind(|context| nodedb_query::type_over(&table, &condition, context))?;
        check_is_condition(found)?;
    }
    Ok(())
}

/// What the default of a column is now.
async fn default_value(ddl: &DdlContext, collection: &Collection, at: usize) -> Result<Value> {
    let column = &collection.columns[at];
    let Some(default) = &column.default else {
        return Ok(Value::Null);
    };
    // A cast would cut a value that is too long. An assignment refuses it, as when a row is written (C1).
    let unlimited = nodedb_expr::coercion::uncut(column.data_type);
    let value = sql!(
        "CAST({} AS {})",
        Sql::stored(default)?,
        Sql::data_type(&unlimited)
    );
    let value = nodedb_transaction::execute::nested::as_stored(value, column);
    let query = sql!("SELECT {}", value);
    // Unlike the table's rules, the statement's own default normally calls routines as the current role.
    let owner = backfill::context(ddl, collection, column);
    let ddl = owner.as_deref().unwrap_or(ddl);
    let (run_as, reader) = (ddl.validating(&collection.name), ddl.reader());
    if let Some(routines) = reader.routines.as_ref().filter(|_| owner.is_some()) {
        routines.restrict_to(run_as.role());
    }
    match run_as.first_row(&reader, &query).await? {
        Some(row) => value_at(RecordBatch::column(&row, 0), 0, &unlimited.unrounded())?
            .coerce(&column.data_type),
        None => Err(Failure::internal("an expression without a value")),
    }
}

async fn is_default_large(ddl: &DdlContext, collection: &Collection, at: usize) -> Result<bool> {
    let value = default_value(ddl, collection, at).await?;
    let encoded = row::encode(&[value], &[collection.columns[at].data_type])?;
    Ok(encoded.len() > threshold(ADDED_DEFAULT_BYTES_MAX, 16))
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

/// Stores a wider type of a column, whose values stay as they are. A check may still tell the types apart.
async fn widen(ddl: &DdlContext, changed: Collection, at: usize) -> Result<()> {
    ddl.replace(changed.clone()).await?;
    let changed = Arc::new(changed);
    let reads = ddl.bind(|context| nodedb_query::reads_of(&changed, context))?;
    for (check, columns) in changed.checks.iter().zip(&reads.checks) {
        if check.is_valid && columns.contains(&at) {
            holds(ddl, &changed, check).await?;
        }
    }
    Ok(())
}

/// Returns the hidden placeholder that keeps the position of a dropped column.
pub fn dropped(at: usize, data_type: DataType) -> Column {
    Column {
        is_hidden: true,
        ..Column::new(format!("{DROPPED_PREFIX}{}........", at + 1), data_type)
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
    crate::stream::check_unfiltered(&ddl.catalog(), collection, at)?;
    super::partition::refuse_key_column(ddl, collection, at, "drop")?;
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
    let generated = computed(&reads(collection)?);
    let sequences = sequence::lock_owned(ddl, collection.id, at, stop).await?;
    let dependents = || dependents_of(ddl, collection, at, &generated, &sequences);
    let column = Address::part(table, Part::Column, name);
    let notices = cascade::drop_dependents(ddl, &column, dependents, cascade, stop).await?;
    let collection = &ddl.catalog().require(table)?.clone();
    crate::stream::check_others_are_listed(&ddl.catalog(), collection, at)?;
    let reads = reads(collection)?;
    let hidden = computed(&reads);
    let catalog = ddl.catalog();
    for index in catalog.indexes_of(collection.id) {
        let mut of = index.entry_columns();
        of.extend(&index.included);
        if let Some(condition) = &index.condition {
            of.extend(ddl.bind(|context| nodedb_query::reads_in(collection, condition, context))?);
        }
        if of.contains(&at) || hidden.iter().any(|c| of.contains(c)) {
            change::remove_index(ddl, &ddl.catalog(), index).await?;
        }
    }
    for name in &sequences {
        sequence::delete(ddl, name).await?;
    }
    let now = ddl.catalog().require(table)?.clone();
    let mut changed = Collection::clone(&now);
    let mut reads_it = reads.checks.iter().map(|columns| columns.contains(&at));
    changed.checks.retain(|_| !reads_it.next().unwrap_or(false));
    changed.references.retain(|r| !r.columns.contains(&at));
    embedding::forget(&ddl.catalog(), &mut changed, at);
    changed.columns[at] = dropped(at, collection.columns[at].data_type);
    let column = nodedb_types::access::Part::Column(at);
    changed.access.parts.retain(|grant| grant.part != column);
    if changed.is_key(at) {
        (changed.key, changed.key_name) = (Vec::new(), None);
        change_key(ddl, &now, changed, stop).await?;
    } else {
        ddl.replace(changed).await?;
    }
    Ok(Outcome::noted(notices))
}

/// What keeps a column from being dropped without `CASCADE`, apart from views and policies. `generated`: the columns that
/// are computed from it. `sequences`: those that it owns.
fn dependents_of(
    ddl: &DdlContext,
    table: &Collection,
    at: usize,
    generated: &[usize],
    sequences: &[RelationName],
) -> Vec<Address> {
    let hidden = generated.iter().filter(|at| table.columns[**at].is_hidden);
    let embeddings = hidden.chain([&at]).flat_map(|at| embeddings_of(table, *at));
    let generated = generated.iter().map(|at| &table.columns[*at]);
    let mut all: Vec<Address> = generated
        .filter(|column| !column.is_hidden)
        .map(|column| Address::part(&table.name, Part::Column, &column.name))
        .collect();
    // Its own foreign keys and its own default go with it.
    all.extend(foreign_keys_to(ddl, table, |of, key| {
        key.to_columns.contains(&at) && (of.id != table.id || !key.columns.contains(&at))
    }));
    all.extend(crate::trigger::dependents(table, at));
    all.extend(embeddings);
    all.extend(super::mask::dependents(ddl, table, at));
    // So do the defaults of the same column in the partitions.
    let default_in = |of: &RelationName| Address::part(of, Part::Default, &table.columns[at].name);
    let (catalog, mut own) = (ddl.catalog(), vec![default_in(&table.name)]);
    for partition in catalog.descendants(table) {
        own.push(default_in(&partition.name));
    }
    for sequence in sequences {
        let edges = edges_to(&catalog, &Address::Sequence(sequence.clone()));
        all.extend(
            edges
                .into_iter()
                .map(|edge| edge.dependent)
                .filter(|d| !own.contains(d)),
        );
    }
    all
}

pub async fn alter(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    at: usize,
    operation: ColumnChange,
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
    match operation {
        ColumnChange::DropExpression { if_exists } if !column.is_generated => {
            let message = format!(
                "column \"{name}\" of relation \"{table}\" is not a stored generated column"
            );
            return exists(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message),
                if_exists,
            );
        }
        ColumnChange::DropExpression { .. } => {
            (column.is_generated, column.default) = (false, None)
        }
        ColumnChange::SetDefault(_) | ColumnChange::DropDefault if column.is_generated => {
            let message =
                format!("column \"{name}\" of relation \"{table}\" is a generated column");
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        ColumnChange::SetDefault(_) | ColumnChange::DropDefault if column.identity.is_some() => {
            return Err(is_identity());
        }
        ColumnChange::SetDefault(value) => {
            column.default = create::default_of(column, &value, &ddl.catalog())?;
            if let Some(default) = &column.default {
                crate::sequence::lock_called(ddl, default, stop).await?;
            }
        }
        ColumnChange::DropDefault => column.default = None,
        ColumnChange::SetNotNull => {
            column.not_null = true;
            let (from, is_null) = (Sql::relation(table), violates_not_null(column));
            let nulls = sql!("SELECT 1 FROM {} WHERE {} LIMIT 1", from, is_null);
            if !super::validation::excludes_nulls(collection, at)
                && ddl.first_row(table, &nulls).await?.is_some()
            {
                return Err(has_nulls(collection, &name));
            }
        }
        ColumnChange::DropNotNull
            if collection.is_key(at)
                || super::exclusion::indexed_key(&ddl.catalog(), collection)
                    .is_some_and(|key| key.contains(&at)) =>
        {
            return Err(Failure::new(
                SqlState::InvalidTableDefinition,
                format!("column \"{name}\" is in a primary key"),
            ));
        }
        ColumnChange::DropNotNull if column.identity.is_some() => {
            return Err(is_identity());
        }
        ColumnChange::DropNotNull => column.not_null = false,
        ColumnChange::Tune => return Ok(Outcome::Done),
        ColumnChange::SetMask(_) | ColumnChange::DropMask { .. } => {
            return Err(Failure::internal("a change of a mask has reached a column"));
        }
        ColumnChange::AddEmbed(embed) => {
            return Box::pin(embedding::add(ddl, table, &name, &embed, stop))
                .await
                .map(|()| Outcome::Done);
        }
        ColumnChange::DropEmbed { if_exists } => {
            return embedding::remove(ddl, collection, &name, if_exists).await;
        }
        ColumnChange::AddIdentity(..)
        | ColumnChange::AlterIdentity(..)
        | ColumnChange::DropIdentity { .. } => {
            return Box::pin(super::identity::alter(ddl, collection, at, operation, stop)).await;
        }
        ColumnChange::SetType {
            to,
            collation,
            using,
        } => {
            return set_type(ddl, collection, at, (&to, collation), using, stop).await;
        }
    }
    crate::literals::fix_table(ddl, &mut changed)?;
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
        let of = without_index_expressions(changed);
        let text = column.default.as_deref().unwrap_or_default();
        let found = ddl.bind(|context| nodedb_query::type_over(&of, text, context))?;
        changed.columns[*generated].data_type = found;
        is_any = true;
    }
    Ok(is_any)
}

/// Keeps the value of a default that is a string literal, which would be read as the column's new type: `'1.5'` of a
/// numeric column is no integer, but can be cast to one.
fn pin_default_type(column: &mut Column, old: DataType) -> Result<()> {
    let is_text = old.is_string();
    let is_same = old.plain_name() == column.data_type.plain_name()
        && old.interval_fields() == column.data_type.interval_fields();
    let Some(default) = column.default.as_mut().filter(|_| !is_text && !is_same) else {
        return Ok(());
    };
    let literal = parse::expression(default)?;
    if let Expr::Value(literal) = literal
        && let SqlValue::SingleQuotedString(text) = &literal.value
    {
        let old = match old {
            DataType::Numeric(_) => DataType::Numeric(None),
            // The fields of an interval decide what a bare number means.
            with_fields if with_fields.interval_fields().is_some() => with_fields,
            other => other.unrounded(),
        };
        *default =
            stored_expression(&sql!("{}::{}", Sql::string(text), Sql::data_type(&old)).expr()?)?;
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
    use DataType::{Date, Timestamp, TimestampTz};
    let conditions = index_conditions(ddl, old);
    let literals = |of: &Arc<Collection>| {
        ddl.bind(|context| nodedb_query::literal_types(of, &conditions, context))
    };
    let (before, after) = (literals(old)?, literals(&Arc::new(new.clone()))?);
    let is_text = DataType::is_string;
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

/// Creates the index that takes the place of the key of `old`, which has got a nondeterministic collation.
async fn index_collated_key(
    ddl: &DdlContext,
    old: &Collection,
    key: &Constraint,
    stop: &mut Stop,
) -> Result<()> {
    let now = ddl.catalog().require(&old.name)?.clone();
    let (mut indexes, _) = constraint::constraints([key].into_iter(), &now, &ddl.catalog())?;
    for index in &mut indexes {
        for (of_table, of_index) in [
            (Described::Key, Described::Key),
            (Described::KeyIndex, Described::Object),
        ] {
            let text = old.comments.get(&of_table).cloned();
            comment::set(&mut index.comments, of_index, text);
        }
    }
    enforce(ddl, now, indexes, Vec::new(), stop).await
}

/// Another type for a column. `using`: its values in terms of the old rows.
async fn set_type(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    at: usize,
    (to, collation): (&SqlType, Option<ObjectName>),
    using: Option<Expr>,
    stop: &mut Stop,
) -> Result<Outcome> {
    crate::trigger::refuse_new_type(collection, at)?;
    embedding::refuse_new_type(ddl, collection, at)?;
    super::sync::refuse_subscribed(collection, "changing the type of a column of")?;
    super::partition::refuse_key_column(ddl, collection, at, "alter")?;
    let is_plain_cast = |using: &Expr| {
        matches!(using, Expr::Cast { expr, data_type, .. } if data_type == to
            && matches!(&**expr, Expr::Identifier(own)
                if name::fold(own).is_ok_and(|own| own == collection.columns[at].name)))
    };
    if using.as_ref().is_some_and(|own| !is_plain_cast(own)) {
        Box::pin(crate::trigger::wait_for_events(ddl, collection, stop)).await?;
    }
    let declared = create::declared(to, &ddl.catalog())?;
    let to = declared.data_type;
    let mut changed = Collection::clone(collection);
    let column = &mut changed.columns[at];
    let (name, from) = (column.name.clone(), column.data_type);
    nodedb_query::check_column_type(&name, to)?;
    // Peers would go on comparing the column, and the new values have no stamps.
    if using.is_some() && from.name() == to.name() && collection.properties.has_peers() {
        let failure = super::peers::refused(collection, "USING without a new type in");
        return Err(failure.with_hint("Use UPDATE."));
    }
    column.set_type(declared);
    let of_domain = || domain::collation_of(&ddl.catalog(), declared);
    column.collation = collation.map_or_else(of_domain, |name| {
        ddl.catalog().declared_collation(&name, to)
    })?;
    pin_default_type(column, from)?;
    create::check_key_types(&changed)?;
    sequence::retype_identity(ddl, collection.id, at, to, stop).await?;
    let is_computed = compute_again(ddl, collection, &mut changed, at)?;
    if collection.columns[at].is_generated && using.is_some() {
        return Err(Failure::unsupported("USING for a generated column"));
    }
    if let Some(using) = &using {
        let row = nodedb_query::Operands::Row(collection);
        let text = stored_expression(&ddl.catalog().with_routine_schemas(using, row)?)?;
        let is_volatile =
            ddl.bind(|context| nodedb_query::check_transform(collection, &text, context))?;
        super::history::refuse_volatile(collection, is_volatile)?;
        let query = sql!(
            "SELECT {} FROM {} LIMIT 0",
            Sql::expression(using),
            Sql::relation(&collection.name)
        );
        ddl.first_row(&collection.name, &query).await?;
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
    check_index_conditions(ddl, &changed)?;
    check_literals_keep_meaning(ddl, collection, &changed, &name)?;
    let catalog = ddl.catalog();
    let own = collection.references.iter();
    let own = own.filter(|r| r.columns.contains(&at));
    let others = catalog.references_to(collection.id);
    let mut others = others
        .filter(|(_, r)| r.to_columns.contains(&at))
        .peekable();
    if others.peek().is_some() {
        collection.refuse_partitioned("changing the type of a referenced column")?;
    }
    let both = own
        .map(|r| (collection, r))
        .chain(others)
        .map(|(of, r)| (of.id, r.clone()));
    let both: Vec<_> = both.collect();
    for (of, _) in &both {
        ddl.lock_exclusive(*of, stop).await?;
    }
    // The partitions of a table would lose their keys with its own.
    let is_in_tree = collection.is_partitioned() || collection.bound().is_some();
    let key = (!is_in_tree).then(|| crate::index::collated::take_key(&catalog, &mut changed));
    let key = key.flatten().map(|mut key| {
        key.name = Some(name::ident(&collection.key_name()));
        key
    });
    if key.is_some() {
        ddl.unname(vec![collection.name.beside(collection.key_name())])
            .await?;
    }
    if using.is_none()
        && definition::is_wider(from, to)
        && !collection.is_cold()
        && !is_computed
        && !collection.columns[at].is_generated
        && declared.domain.is_none()
        && changed.columns[at].collation == collection.columns[at].collation
    {
        widen(ddl, changed, at).await?;
    } else {
        let mut values: Values = rewrite::same(collection, changed.kept());
        if let Some(using) = &using
            && let Some((_, value)) = values.iter_mut().find(|(column, _)| *column == at)
        {
            *value = Sql::expression(using);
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
    if let Some(key) = key {
        Box::pin(index_collated_key(ddl, collection, &key, stop)).await?;
    }
    let catalog = ddl.catalog();
    let now = catalog.require(&collection.name)?;
    if now.is_key(at) {
        Box::pin(super::history::check_keys(ddl, now)).await?;
    }
    for index in catalog.indexes_of(now.id) {
        nodedb_transaction::write::exclusion::check_all(&ddl.reader(), now, index).await?;
    }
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
            if reference.is_valid {
                refers(ddl, of, reference).await?;
            }
        }
    }
    Ok(Outcome::Done)
}
