//! Expression indexes and partial unique indexes. Their values are hidden generated columns of the table.

use std::sync::Arc;

use nodedb_bridge::op::vector::type_of_class;
use nodedb_sql::name::qualified;
use nodedb_sql::statement::index::CreateIndex;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::comment::Comments;
use nodedb_types::datatype::table::sparsevec::SPARSEVEC;
use nodedb_types::properties::Exclusion;
use nodedb_types::{Collection, Column, Failure, Index, Result, SqlState};

use super::{VACANT, index, is_ivfflat, online, placeholder};
use crate::change::{self, DdlContext, Outcome, duplicate, exists};
use crate::stop::Stop;
use crate::table::rewrite;

/// Runs `CREATE INDEX`, and gives the new index the given `comments`.
pub async fn create_index(
    ddl: &DdlContext,
    create: &CreateIndex,
    comments: Comments,
    stop: &mut Stop,
) -> Result<Outcome> {
    self::create(ddl, create, None, &comments, stop).await
}

/// Creates an index with the given `comments`. If `exclusion` is set, the index backs that exclusion constraint.
pub(crate) async fn create(
    ddl: &DdlContext,
    create: &CreateIndex,
    exclusion: Option<&Exclusion>,
    comments: &Comments,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = ddl.catalog().relation(&create.table)?;
    if let Some(table) = ddl.catalog().collection(&name) {
        ddl.owns(&table.access, "table", &name)?;
        if table.is_topic() {
            return Err(Failure::unsupported("an index on a topic"));
        }
        if crate::table::array::repeats_tile_index(table, create, &ddl.catalog()) {
            return Ok(Outcome::Done);
        }
    }
    match build(ddl, create, exclusion, comments, stop).await? {
        Outcome::Done => Ok(Outcome::noted(vector_notices(create))),
        other => Ok(other),
    }
}

/// Says where a vector index is not what it would be in pgvector.
fn vector_notices(create: &CreateIndex) -> Vec<Failure> {
    let notice = |message: String| Failure::new(SqlState::SuccessfulCompletion, message);
    let class = create.elements.first();
    let class = class.and_then(|element| qualified(element.operator_class.as_ref()?).ok());
    match class.and_then(|(_, class)| type_of_class(&class)) {
        Some(of) if !of.is_dense_vector() && of != SPARSEVEC => vec![
            notice(format!("an index on type {} has no graph", of.plain_name()))
                .with_detail("Searches are exact, and compute the distance of every matching row."),
        ],
        _ if is_ivfflat(create) => vec![
            notice("access method \"ivfflat\" creates an hnsw index".to_owned())
                .with_detail("\"lists\" and \"ivfflat.probes\" have no effect.")
                .with_hint("Set vector_recall to trade recall for speed."),
        ],
        _ => Vec::new(),
    }
}

/// Where it needs another hidden column, all rows are written again.
async fn build(
    ddl: &DdlContext,
    create: &CreateIndex,
    exclusion: Option<&Exclusion>,
    comments: &Comments,
    stop: &mut Stop,
) -> Result<Outcome> {
    let typed = |collection: &Collection, text: &str| {
        let collection = Arc::new(collection.clone());
        ddl.bind(|context| nodedb_query::type_over(&collection, text, context))
    };
    let skip = create.if_not_exists;
    let fixed = crate::literals::fixed_index(ddl, create)?;
    let mut new = index(&fixed, exclusion, &ddl.catalog(), &typed)?;
    if let (Some(condition), Some(table)) = (
        &new.index.condition,
        ddl.catalog().collection_by_id(new.index.collection),
    ) {
        ddl.bind(|context| nodedb_query::check_predicate(table, condition, context))?;
    }
    new.index.comments = comments.clone();
    if let Some(changed) = new.collection {
        let name = &new.index.name;
        if ddl.catalog().has_relation(name) {
            return exists(duplicate(SqlState::DuplicateTable, "relation", name), skip);
        }
        let id = new.index.collection;
        if exclusion.is_none()
            && rewrite::online::is_possible(&changed)
            && let Some(old) = Box::pin(online::table_of(ddl, id, stop)).await?
        {
            ddl.check_definitions(&changed)?;
            let admitted = change::admit_index(ddl, &changed, &new.index, skip, stop);
            if let Some(skipped) = admitted.await? {
                return Ok(skipped);
            }
            let built = rewrite::online::with_index(ddl, &old, changed, new.index, stop).await;
            online::repeat_if_too_old(ddl, id, built, stop).await?;
            return Ok(Outcome::Done);
        }
        let old = ddl.lock_exclusive(id, stop).await?;
        ddl.check_definitions(&changed)?;
        rewrite::as_owner(ddl, &old, changed, stop).await?;
        new.index.collection = ddl.catalog().require(&old.name)?.id;
    }
    let table = new.index.collection;
    match change::create_index(ddl, new.index, skip, stop).await {
        // The transaction's catalog has the index already, so the rewrite makes room for its values and builds it.
        Err(failure) if placeholder::needs_rewrite(&failure) => {
            let old = ddl.lock_exclusive(table, stop).await?;
            let same = Collection::clone(&old);
            Box::pin(rewrite::as_owner(ddl, &old, same, stop)).await?;
            Ok(Outcome::Done)
        }
        outcome => outcome,
    }
}

/// Whether an index is built on a hidden column. An expression index is one example: the table stores the expression's
/// values in a hidden generated column.
pub fn uses(catalog: &Snapshot, index: &Index) -> bool {
    let collection = catalog.collection_by_id(index.collection);
    let is_hidden = |at: &usize| collection.is_some_and(|c| c.columns[*at].is_hidden);
    index.entry_columns().iter().any(is_hidden)
}

/// Frees the hidden table columns that stored the computed values of a dropped expression index or partial unique
/// index. Columns that another index or the partition key uses are kept. The caller must have locked the table.
pub async fn forget(ddl: &DdlContext, index: &Index) -> Result<()> {
    let catalog = ddl.catalog();
    let Some(collection) = catalog.collection_by_id(index.collection) else {
        return Ok(());
    };
    let mut changed = Collection::clone(collection);
    free(&catalog, &mut changed, index.entry_columns());
    if changed == **collection {
        Ok(())
    } else {
        ddl.replace(changed).await
    }
}

/// Frees those of `columns` that are hidden generated columns, unless an index, an embedding or the partition key uses them.
pub(crate) fn free(
    catalog: &Snapshot,
    table: &mut Collection,
    columns: impl IntoIterator<Item = usize>,
) {
    let indexes = catalog.indexes_of(table.id);
    let mut used = Vec::from_iter(indexes.flat_map(|index| index.entry_columns()));
    used.extend(table.partition_key());
    used.extend(table.properties.embeddings.iter().map(|own| own.source));
    for at in columns {
        let column = &mut table.columns[at];
        if column.is_generated && column.is_hidden && !used.contains(&at) {
            *column = Column {
                is_hidden: true,
                ..Column::new(VACANT, column.data_type)
            };
        }
    }
}
