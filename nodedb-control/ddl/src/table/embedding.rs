//! `EMBED (column) USING model` on a vector column, and what other schema changes do to it.
//!
//! An embedding names its columns by position and its model by id, so renames do not concern it. Its consumer is in
//! `nodedb_services::embedding`.

use std::sync::Arc;

use nodedb_expr::array::is_array;
use nodedb_sql::name::fold;
use nodedb_sql::statement::model::Embed;
use nodedb_sql::statement::table::{ColumnClause, ColumnDefinition};
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::model::address;
use nodedb_types::properties::Embedding;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};

use super::columns;
use crate::change::{DdlContext, Outcome, exists};
use crate::consumer::{self, Start};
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
    let mut changed = Collection::clone(ddl.catalog().require(table)?);
    let (column, source) = (
        columns::require(&changed, name)?,
        columns::require(&changed, &fold(&embed.source)?)?,
    );
    if changed
        .properties
        .embeddings
        .iter()
        .any(|own| own.column == column)
    {
        let message = format!("column \"{name}\" of relation \"{table}\" already has an embedding");
        return Err(Failure::new(SqlState::DuplicateObject, message));
    }
    let (dimensions, text) = (model.options.dimensions, &changed.columns[source]);
    if !matches!(text.data_type, DataType::Text(_)) {
        let message = format!(
            "embedded column \"{}\" must be of type text or varchar",
            text.name
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message)
            .with_hint("Embed a generated column that converts it."));
    }
    if changed.columns[column].data_type != DataType::Vector(u16::try_from(dimensions).ok()) {
        let message = format!(
            "column \"{name}\" must be of type vector({dimensions}) for model {}",
            &*model.name
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    let (id, table) = (object::new_id(ddl, stop).await?, changed.id);
    changed.properties.embeddings.push(Embedding {
        id,
        column,
        source,
        model: model.id,
    });
    let reads = ddl.bind(|context| nodedb_query::reads_of(&Arc::new(changed.clone()), context))?;
    let all = &changed.properties.embeddings;
    let mut texts_read = all
        .iter()
        .filter_map(|own| reads.generated.get(&own.source))
        .flatten();
    if let Some(own) = texts_read.find_map(|at| all.iter().find(|own| own.column == *at)) {
        let message = format!(
            "an embedded text cannot be generated from column \"{}\", which has an embedding",
            changed.columns[own.column].name
        );
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    ddl.replace(changed).await?;
    consumer::create(ddl, id, &[table], Start::AfterCommit, stop).await?;
    // Its lag counts from now.
    consumer::set_position(ddl, id, Position::at(ddl.worker().node.clock.now())).await
}

/// Removes the embedding from a column. It becomes a plain column and keeps its vectors.
pub async fn remove(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    if_exists: bool,
) -> Result<Outcome> {
    let (mut changed, column) = (table.clone(), table.column(name));
    changed
        .properties
        .embeddings
        .retain(|own| Some(own.column) != column);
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
        let column = &table.columns[own.column];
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

/// Returns the embeddings that are computed from the text column at position `at`.
pub(super) fn dependents(table: &Collection, at: usize) -> impl Iterator<Item = Address> {
    let all = table.properties.embeddings.iter();
    all.filter(move |own| own.source == at)
        .map(|own| address(table, own))
}

/// Fails with 0A000 if the column at `at`, whose type is about to change, is the text or the vector column of an embedding.
/// Rewriting the table could change the embedded texts.
pub(super) fn refuse_new_type(table: &Collection, at: usize) -> Result<()> {
    let mut all = table.properties.embeddings.iter();
    let Some(own) = all.find(|own| [own.column, own.source].contains(&at)) else {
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
