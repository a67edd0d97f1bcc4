//! `EMBED (text) USING model` on a vector column, and what other schema changes do to it.
//!
//! An embedding names its columns by position and its model by id, so renames do not concern it. Its consumer is in
//! `nodedb_services::embedding`.
//!
//! An expression is stored in a hidden generated column, like that of an index. So a write notices a changed text in the
//! same way for both forms.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use nodedb_expr::array::is_array;
use nodedb_sql::build::Sql;
use nodedb_sql::name::fold;
use nodedb_sql::sql;
use nodedb_sql::statement::model::Embed;
use nodedb_sql::statement::table::{ColumnClause, ColumnDefinition};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::model::{Task, address, expression};
use nodedb_transaction::transaction::payments;
use nodedb_types::properties::Embedding;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast::Expr;

use super::{columns, rewrite};
use crate::change::{DdlContext, Outcome, exists};
use crate::consumer::{self, Start};
use crate::index::{self, computed};
use crate::object::{self, model};
use crate::stop::Stop;

/// Sets up the automatic computation of a new column's vectors, if its definition has an `EMBED … USING` clause. The
/// transaction must have exclusive access to the table.
pub async fn add_declared(
    ddl: &DdlContext,
    table: &RelationName,
    column: &ColumnDefinition,
    stop: &mut Stop,
) -> Result<()> {
    for clause in &column.clauses {
        if let ColumnClause::Embed(embed) = clause {
            add(ddl, table, &fold(&column.name)?, embed, stop).await?;
        }
    }
    Ok(())
}

/// Adds an embedding (`EMBED … USING`) to a vector column. Vectors that the column has already are kept.
pub async fn add(
    ddl: &DdlContext,
    table: &RelationName,
    name: &str,
    embed: &Embed,
    stop: &mut Stop,
) -> Result<()> {
    let model = fold(&embed.model)?;
    // Before the lock too, so that a role without rights cannot block others.
    ddl.catalog().model(&model)?.check_usage(&ddl.who())?;
    let model = model::lock(ddl, &model, stop).await?;
    model.check_usage(&ddl.who())?;
    model.check_task(Task::Embed)?;
    let old = ddl.catalog().require(table)?.clone();
    let mut changed = Collection::clone(&old);
    let column = columns::require(&changed, name)?;
    let source = source_column(ddl, &mut changed, &embed.source)?;
    if changed
        .properties
        .embeddings
        .iter()
        .any(|own| own.column == column)
    {
        let message = format!("column \"{name}\" of relation \"{table}\" already has an embedding");
        return Err(Failure::new(SqlState::DuplicateObject, message));
    }
    let dimensions = model.options.dimensions;
    if changed.columns[column].data_type != DataType::Vector(u16::try_from(dimensions).ok()) {
        let message = format!(
            "column \"{name}\" must be of type vector({dimensions}) for model {}",
            &*model.name
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    let id = object::new_id(ddl, stop).await?;
    let embedding = Embedding {
        id,
        column,
        source,
        model: model.id,
    };
    let mut wanted = changed.clone();
    wanted.properties.embeddings.push(embedding);
    fit(&mut wanted)?;
    refuse_cycle(ddl, &Arc::new(wanted))?;
    if changed.columns != old.columns {
        Box::pin(rewrite::as_owner(ddl, &old, changed, stop)).await?;
        changed = Collection::clone(ddl.catalog().require(table)?);
    }
    pay_for_backfill(ddl, table, name).await?;
    changed.refuse_partitioned("an embedding")?;
    let table = changed.id;
    changed.properties.embeddings.push(embedding);
    ddl.replace(changed).await?;
    consumer::create(ddl, id, &[table], Start::AfterCommit, stop).await?;
    // Its lag counts from now.
    consumer::set_position(ddl, id, Position::at(ddl.worker().node.clock.now())).await
}

/// Charges one model call for each row that has no vector in `column`. Fails with 53N01 beyond the budget.
pub(super) async fn pay_for_backfill(
    ddl: &DdlContext,
    table: &RelationName,
    column: &str,
) -> Result<()> {
    let count = async {
        let (from, column) = (Sql::relation(table), Sql::name(column));
        let query = sql!("SELECT count(*) FROM {} WHERE {} IS NULL", from, column);
        let row = ddl.first_row(table, &query).await?;
        Ok(row.map_or(0, |row| {
            row.column(0).as_primitive::<Int64Type>().value(0) as u64
        }))
    };
    payments::pay_for_model_calls(&ddl.reader(), Box::pin(count)).await
}

/// Returns the position of the column that holds the text `source`. For an expression it may add a hidden column to
/// `table`, whose rows must then be rewritten.
fn source_column(ddl: &DdlContext, table: &mut Collection, source: &Expr) -> Result<usize> {
    let source = index::bare(source);
    if let Expr::Identifier(name) = source {
        return columns::require(table, &fold(name)?);
    }
    let old = Arc::new(table.clone());
    let source = crate::literals::fixed_over(ddl, &old, source)?;
    let text = stored_expression(&source)?;
    let data_type = ddl.bind(|context| nodedb_query::type_over(&old, &text, context))?;
    let at = index::computed(table, index::shown_in_index(&source)?, text, data_type);
    match ddl.check_definitions(table) {
        Err(failure) if failure.code() == SqlState::InvalidObjectDefinition => Err(Failure::new(
            failure.code(),
            "embedded expression is not immutable",
        )),
        checked => checked.map(|()| at),
    }
}

/// Returns the columns from which the text of an embedding is computed, with the column that holds it.
fn inputs(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    embedding: &Embedding,
) -> Result<BTreeSet<usize>> {
    let reads = ddl.bind(|context| nodedb_query::reads_of(table, context))?;
    let (mut all, mut pending) = (BTreeSet::new(), vec![embedding.source]);
    while let Some(at) = pending.pop() {
        if all.insert(at) {
            pending.extend(reads.generated.get(&at).into_iter().flatten());
        }
    }
    Ok(all)
}

/// Fails with 42P17 if storing a vector could change an embedded text.
fn refuse_cycle(ddl: &DdlContext, table: &Arc<Collection>) -> Result<()> {
    let all = &table.properties.embeddings;
    for embedding in all {
        let inputs = inputs(ddl, table, embedding)?;
        if let Some(own) = all.iter().find(|own| inputs.contains(&own.column)) {
            let message = format!(
                "an embedded text cannot be generated from column \"{}\", which has an embedding",
                table.columns[own.column].name
            );
            return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
        }
    }
    Ok(())
}

/// Removes the embedding of the vector column at position `column`, if it has one, and frees the hidden column of its
/// expression.
pub(super) fn forget(catalog: &Snapshot, table: &mut Collection, column: usize) {
    let removed = table
        .properties
        .embeddings
        .extract_if(.., |own| own.column == column);
    let sources = Vec::from_iter(removed.map(|own| own.source));
    computed::free(catalog, table, sources);
}

/// Removes the embedding from a column. It becomes a plain column and keeps its vectors.
pub async fn remove(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    if_exists: bool,
) -> Result<Outcome> {
    let mut changed = table.clone();
    if let Some(column) = table.column(name) {
        forget(&ddl.catalog(), &mut changed, column);
    }
    if changed.properties.embeddings == table.properties.embeddings {
        let message = format!(
            "column \"{name}\" of relation \"{}\" has no embedding",
            table.name
        );
        return exists(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message),
            if_exists,
        );
    }
    ddl.replace(changed).await.map(|()| Outcome::Done)
}

/// Removes the embeddings of dropped columns from a changed table definition. Fails with 0A000 if the table cannot support
/// the remaining embeddings.
pub(super) fn fit(table: &mut Collection) -> Result<()> {
    table
        .properties
        .embeddings
        .retain(|own| !table.columns[own.column].is_hidden);
    for own in &table.properties.embeddings {
        let (column, text) = (&table.columns[own.column], &table.columns[own.source]);
        if !matches!(text.data_type, DataType::Text(_)) {
            let what = match expression(table, own) {
                Some(expression) => format!("expression {expression}"),
                None => format!("column \"{}\"", text.name),
            };
            let message = format!("embedded {what} must be of type text or varchar");
            return Err(
                Failure::new(SqlState::DatatypeMismatch, message).with_hint("Cast it to text.")
            );
        }
        let rules = [
            (
                table.is_partitioned() || table.bound().is_some(),
                "in a partitioned table or a partition",
            ),
            (table.name.is_temporary(), "in a temporary table"),
            (is_array(table), "in an array"),
            (table.is_topic(), "in a topic"),
            (!table.has_primary_key(), "in a table without a primary key"),
            (column.not_null, "on a column that is NOT NULL"),
            (
                column.default.is_some(),
                "on a column with a default or a generation expression",
            ),
            (column.domain.is_some(), "on a column of a domain"),
        ];
        if let Some((_, place)) = rules.iter().find(|(is_broken, _)| *is_broken) {
            return Err(Failure::unsupported(format!("EMBED {place}")));
        }
    }
    Ok(())
}

/// Fails with 0A000 if the column at `at`, whose type is about to change, is the vector column of an embedding, or an input
/// of its text. Rewriting the table could change the embedded texts.
pub(super) fn refuse_new_type(ddl: &DdlContext, table: &Arc<Collection>, at: usize) -> Result<()> {
    let mut found = None;
    for own in &table.properties.embeddings {
        if own.column == at || inputs(ddl, table, own)?.contains(&at) {
            found = Some(own);
        }
    }
    let Some(own) = found else {
        return Ok(());
    };
    Err(Failure::new(
        SqlState::FeatureNotSupported,
        "cannot alter type of a column used by an embedding",
    )
    .with_detail(format!(
        "{} depends on column \"{}\"",
        address(table, own),
        table.columns[at].name
    ))
    .with_hint("Use ALTER COLUMN ... DROP EMBED first, and ADD EMBED afterwards."))
}
