//! Writes the rows of one table or partition to a new file set.

use std::sync::Arc;

use futures::StreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::execute::nested::{RunAs, as_stored};
use nodedb_transaction::execute::read;
use nodedb_types::file_set::{Field, FileSet};
use nodedb_types::{Collection, Result};

use super::iceberg::decimal;
use crate::change::DdlContext;
use crate::stop::Stop;

/// About the memory that the writer holds for each column, whatever its values are.
const ENCODER_BYTES: usize = 128 << 10;

/// An MVCC snapshot, with the catalog that was committed at that time.
pub(crate) struct Moment {
    pub catalog: Arc<Snapshot>,
    pub snapshot: SnapshotGuard,
}

/// Iterates over the positions of the columns that a file set has: those of `SELECT *`, and a collection's documents.
pub(crate) fn columns(table: &Collection) -> impl Iterator<Item = usize> {
    let shown = table.shown().map(|(at, _)| at);
    shown.chain(hidden_document(table))
}

fn hidden_document(table: &Collection) -> Option<usize> {
    table.document().filter(|at| table.columns[*at].is_hidden)
}

/// Returns the columns that a file set of `table` has, each with its position in `table`.
///
/// A field's id comes from the position of its column in the root of the partitions, so all partitions agree on it.
pub(crate) fn fields_of(catalog: &Snapshot, table: &Collection) -> Vec<(usize, Field)> {
    let root = catalog.ancestors(table).last().map_or(table, |own| &**own);
    let document = hidden_document(table);
    let field = |at: usize| {
        let column = &table.columns[at];
        // A new column reaches the root first, so the root has each column of a partition.
        let of_document = root.document().filter(|_| document == Some(at));
        let position = of_document.or(root.column(&column.name)).unwrap_or(at);
        let (id, name) = (position as u32 + 1, column.name.clone());
        (
            at,
            Field {
                id,
                name,
                data_type: column.data_type,
            },
        )
    };
    let mut all = Vec::from_iter(columns(table).map(field));
    all.sort_by_key(|(_, field)| field.id);
    all
}

/// Like [`fields_of`], with the types that other engines see.
pub(crate) fn published_fields_of(catalog: &Snapshot, table: &Collection) -> Vec<Field> {
    let all = fields_of(catalog, table).into_iter();
    Vec::from_iter(all.map(|(_, field)| Field {
        data_type: decimal::published(field.data_type),
        ..field
    }))
}

/// Writes all rows that the schema change sees in `table` to a file set in the unused folder `location`. Row policies and
/// masks do not apply, so the caller must have checked that the role may read the whole table.
///
/// `table` may be cold, or a collection that is in no catalog yet. It must not be partitioned.
pub(crate) async fn write(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    location: &str,
    stop: &mut Stop,
) -> Result<FileSet> {
    write_at(ddl, None, table, location, stop).await
}

/// Like [`write`], for the rows at an earlier `moment` if that is given. Fails with 40001 if the table has been dropped or
/// altered since. The files of a moment are a copy for Iceberg, and so are never encrypted.
pub(crate) async fn write_at(
    ddl: &DdlContext,
    moment: Option<&Moment>,
    table: &Arc<Collection>,
    location: &str,
    stop: &mut Stop,
) -> Result<FileSet> {
    let (node, name) = (&ddl.worker().node, table.name.to_string());
    let owner = (ddl.context.info.role, ddl.database());
    let job = node
        .jobs
        .start("write file set", name, node.clock.now(), owner, 1);
    let total = node.sessions.tables.of(table.id).rows().unwrap_or(0);
    let report = |done| job.report(0, done, total.max(done));
    let written = stop
        .unless(Box::pin(copy(ddl, moment, table, location, &report)))
        .await
        .flatten();
    job.finish(written.as_ref().map(|_| ()));
    written
}

async fn copy(
    ddl: &DdlContext,
    moment: Option<&Moment>,
    table: &Arc<Collection>,
    location: &str,
    report: &dyn Fn(u64),
) -> Result<FileSet> {
    let (mut catalog, mut context) = (ddl.catalog(), ddl.reader());
    if let Some(Moment {
        catalog: then,
        snapshot,
    }) = moment
    {
        catalog = Arc::new(then.along(&context.info.inputs.path, context.info.role));
        context.command = Some(ddl.command.again().at(snapshot.clone()));
    }
    let (positions, fields): (Vec<_>, Vec<_>) = fields_of(&catalog, table).into_iter().unzip();
    // The files of a moment are a copy for Iceberg.
    let (fields, to_convert) = match moment {
        Some(_) => (published_fields_of(&catalog, table), Arc::from(fields)),
        None => (fields, Arc::<[Field]>::default()),
    };
    let query = rows_of(&catalog, table, &positions).tree()?;
    if let Some(listed) = catalog
        .collection(&table.name)
        .filter(|own| own.id != table.id)
    {
        let without = Snapshot::clone(&catalog).without_collection(listed.id);
        catalog = Arc::new(without.with_collection(table.clone()));
    }
    let run_as = RunAs::role_of(&context).with_table(&table.name);
    let plan = run_as.plan_over(catalog, &mut context, &query, Vec::new())?;
    let (worker, deadline) = (ddl.worker(), &ddl.context.deadline);
    let is_encrypted = moment.is_none() && worker.node.ledger.setup()?.is_encrypted;
    let mut memory = Charge::new(context.account());
    memory.add(fields.len() * ENCODER_BYTES)?;
    let mut writer = worker
        .node
        .file_sets()?
        .create(location, fields, is_encrypted)?;
    let (mut batches, mut done) = (read::start(context, plan).await?, 0);
    while let Some(batch) = batches.next().await {
        let (batch, to_convert) = (batch?, to_convert.clone());
        done += batch.num_rows() as u64;
        writer = offload(worker, deadline, move || {
            let batch = decimal::converted(batch, &to_convert)?;
            writer.write(&batch).map(|()| writer)
        })
        .await?;
        report(done);
    }
    offload(worker, deadline, move || writer.finish()).await
}

/// Builds the query for the columns at `positions`. It sorts by the primary key, or else by the partition key, so that
/// readers can skip row groups. The rows of a cold table have that order already.
fn rows_of(catalog: &Snapshot, table: &Collection, positions: &[usize]) -> Sql {
    let name = |at: &usize| Sql::name(&table.columns[*at].name);
    let of_parent = |parent: &Arc<Collection>| {
        let key = parent.partition_key().iter();
        Vec::from_iter(key.filter_map(|at| table.column(&parent.columns[*at].name)))
    };
    let mut order = match catalog.parent(table) {
        Some(parent) if !table.has_key() => of_parent(parent),
        _ => table.key.clone(),
    };
    order.retain(|at| !table.columns[*at].is_hidden && !table.is_cold());
    let shown = positions
        .iter()
        .map(|at| as_stored(name(at), &table.columns[*at]));
    let rows = sql!(
        "SELECT {} FROM {} AS t",
        Sql::list(shown),
        Sql::relation(&table.name)
    );
    if order.is_empty() {
        return rows;
    }
    sql!(
        "{} ORDER BY {}",
        rows,
        Sql::list(order.iter().map(|at| sql!("t.{}", name(at))))
    )
}
