//! `CHECK COLLECTION`, `CHECK AUDIT` and `CHECK CLUSTER`.
//!
//! Each core compares its indexes with its rows. This module checks what spans cores: every value of a unique index has
//! one entry, and every foreign key refers to a row. `CHECK AUDIT` recomputes the hashes of the audit log.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{Order, Output, OutputColumn, SetExpr, SetQuery};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_query::catalog::ResultColumn;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Index, Result, Value, key};
use sqlparser::ast;
use xxhash_rust::xxh3::xxh3_64;

use super::execution::{Execution, Tag};
use super::{Session, utility};
use crate::ddl::table::alter;
use crate::dispatch::collect::{broken_off, unexpected};
use crate::execute::read;
use crate::node::cancel::Deadline;
use crate::persist::audit;
use crate::transaction::{StatementContext, Transaction};

/// Values with the keys of their rows, in any order.
#[derive(Default, PartialEq, Eq)]
struct Sum {
    count: u64,
    /// Of their hashes.
    sum: u64,
}

impl Sum {
    /// `batch`: values and, last, the key of their row. Rows with a NULL are in no unique index.
    fn add(&mut self, batch: &RecordBatch, types: &[DataType]) -> Result<()> {
        for at in 0..batch.num_rows() {
            let values = types.iter().enumerate();
            let values = values.map(|(column, data_type)| {
                value_at(RecordBatch::column(batch, column), at, data_type)
            });
            let values = values.collect::<Result<Vec<_>>>()?;
            if values.iter().any(Value::is_null) {
                continue;
            }
            let mut bytes = key::of_all(&values)?;
            bytes.extend(batch.column(types.len()).as_binary::<i32>().value(at));
            self.count += 1;
            self.sum = self.sum.wrapping_add(xxh3_64(&bytes));
        }
        Ok(())
    }

    async fn of(
        caller: &StatementContext,
        statement: &Arc<Statement>,
        collection: CollectionId,
        output: impl Iterator<Item = OutputColumn>,
        types: &[DataType],
    ) -> Result<Sum> {
        let query = Arc::new(SetQuery {
            collection,
            shard: None,
            sources: Vec::new(),
            set: SetExpr::All,
            order: Order::Any,
            limit: None,
            output: Output::Rows(output.collect()),
            explain: false,
            hints: Default::default(),
        });
        let mut sum = Sum::default();
        for mut reader in read::ask(caller, statement, &query).await {
            loop {
                match reader.next().await {
                    Some(Frame::Batch(batch)) => sum.add(&batch, types)?,
                    Some(Frame::End(_)) => break,
                    Some(Frame::Failed(failure)) => return Err(failure),
                    Some(other) => return Err(unexpected(&other)),
                    None => return Err(broken_off()),
                }
            }
        }
        Ok(sum)
    }
}

pub(super) fn columns() -> Arc<[ResultColumn]> {
    utility::columns(&[
        ("shard", DataType::Int4),
        ("index", utility::TEXT),
        ("problem", utility::TEXT),
    ])
}

pub(super) fn cluster_columns() -> Arc<[ResultColumn]> {
    utility::columns(&[
        ("node", DataType::Int8),
        ("collection", utility::TEXT),
        ("shard", DataType::Int4),
        ("problem", utility::TEXT),
    ])
}

pub(super) fn audit_columns() -> Arc<[ResultColumn]> {
    utility::columns(&[
        ("rows", DataType::Int8),
        ("last_hash", DataType::Bytea),
        ("problem", utility::TEXT),
    ])
}

fn problem(of: &str, problem: String) -> Vec<Value> {
    vec![
        Value::Null,
        Value::Text(of.to_owned()),
        Value::Text(problem),
    ]
}

impl Session {
    pub(super) async fn check(
        &self,
        collection: &ast::ObjectName,
        limits: &Deadline,
    ) -> Result<Execution> {
        let (catalog, mut batches) = (self.catalog(), Vec::new());
        let table = catalog.require(&catalog.relation(collection)?)?;
        for table in std::iter::once(table).chain(catalog.descendants(table)) {
            batches.extend(self.problems_of(&catalog, table, limits).await?);
        }
        Ok(Execution::ready(columns(), Tag::Rows("CHECK"), batches))
    }

    async fn problems_of(
        &self,
        catalog: &crate::catalog::Snapshot,
        collection: &Arc<Collection>,
        limits: &Deadline,
    ) -> Result<Vec<RecordBatch>> {
        let caller = self.caller([(collection.id, collection.version)].into(), limits);
        let (statement, _guard) = caller.snapshot();
        let dispatcher = &self.worker.dispatcher;
        let findings = async {
            let readers = dispatcher
                .broadcast(&statement, |_| Op::Check {
                    collection: collection.id,
                })
                .await;
            let parts = readers.into_iter().map(|r| dispatcher.batches(r));
            futures::future::join_all(parts).await
        };
        let parts = limits.guard(findings).await?;
        let parts: Result<Vec<_>> = parts.into_iter().collect();
        let mut batches: Vec<RecordBatch> = parts?.into_iter().flatten().collect();
        let mut problems = Vec::new();
        for index in catalog.indexes_of(collection.id) {
            if catalog.is_invalid_on_history(index) {
                let what = "the index is invalid on the history until REINDEX";
                problems.push(problem(&index.name, what.to_owned()));
            }
            let compared = check_entries(&caller, &statement, collection, index);
            problems.extend(limits.guard(compared).await??);
        }
        for reference in &collection.references {
            let to = catalog.collection_by_id(reference.to);
            let to = to.ok_or_else(|| Failure::internal("a foreign key to no collection"))?;
            let mut reader = self.caller([].into(), limits);
            let alone = || {
                Transaction::new(&self.worker, Isolation::ReadCommitted).command(caller.patience)
            };
            reader.command.get_or_insert_with(alone);
            let orphan = alter::first_orphan(&reader, collection, to, reference);
            if limits.guard(orphan).await??.is_some() {
                let what = format!("a row refers to no row of {}", to.name);
                problems.push(problem(&reference.name, what));
            }
        }
        batches.extend(utility::rows(&columns(), problems)?);
        Ok(batches)
    }

    /// Fails with 0A000 in a session on a follower. `what`: the command.
    pub(super) fn check_leading(&self, what: &str) -> Result<()> {
        match self.worker.node.is_following() {
            true => Err(Failure::unsupported(format!("{what} on a follower"))
                .with_hint("Connect without follower_reads.")),
            false => Ok(()),
        }
    }

    /// Gives a row for each table and shard in which a node differs from the leader.
    pub(super) async fn check_cluster(&self, limits: &Deadline) -> Result<Execution> {
        self.check_leading("CHECK CLUSTER")?;
        let cluster = self.worker.node.cluster().ok_or_else(|| {
            let message = "this node belongs to no cluster";
            Failure::new(
                nodedb_types::SqlState::ObjectNotInPrerequisiteState,
                message,
            )
        })?;
        let differences = limits.guard(cluster.raft.check()).await??;
        let catalog = self.catalog();
        let name = |id: CollectionId| match catalog.collection_by_id(id) {
            Some(collection) => collection.name.to_string(),
            None => id.to_string(),
        };
        let row = |found: nodedb_bridge::replica::Difference| {
            vec![
                Value::Int8(found.node as i64),
                (found.place).map_or(Value::Null, |(id, _)| Value::Text(name(id))),
                (found.place).map_or(Value::Null, |(_, shard)| Value::Int4(shard.0.into())),
                Value::Text(found.problem),
            ]
        };
        let columns = cluster_columns();
        let batches = utility::rows(&columns, differences.into_iter().map(row).collect())?;
        Ok(Execution::ready(columns, Tag::Rows("CHECK"), batches))
    }

    /// Gives the number of rows up to the first one that is wrong, and the hash of the last of them.
    pub(super) async fn check_audit(&self, limits: &Deadline) -> Result<Execution> {
        let checked = async {
            audit::seal(&self.worker).await?;
            audit::check(&self.worker).await
        };
        let (last, problem) = limits.guard(checked).await??;
        let row = vec![
            Value::Int8(last.number),
            Value::Bytea(last.hash.to_vec()),
            problem.map_or(Value::Null, Value::Text),
        ];
        let columns = audit_columns();
        let batches = utility::rows(&columns, vec![row])?;
        Ok(Execution::ready(columns, Tag::Rows("CHECK"), batches))
    }
}

/// Compares the rows with the entries of a unique index.
async fn check_entries(
    caller: &StatementContext,
    statement: &Arc<Statement>,
    collection: &Collection,
    index: &Index,
) -> Result<Option<Vec<Value>>> {
    let Some(entries) = index.entries(collection) else {
        return Ok(None);
    };
    let types: Vec<DataType> = entries.columns.iter().map(|c| c.data_type).collect();
    let types = &types[..entries.key.len()];
    let values = index.entry_columns().into_iter().map(OutputColumn::Column);
    let values = values.chain([OutputColumn::Key]);
    let rows = Sum::of(caller, statement, collection.id, values, types).await?;
    let kept = (0..entries.columns.len()).map(OutputColumn::Column);
    let kept = Sum::of(caller, statement, entries.id, kept, types).await?;
    Ok((rows != kept).then(|| {
        let (rows, kept) = (rows.count, kept.count);
        problem(
            &index.name,
            format!("the values of {rows} rows differ from {kept} entries"),
        )
    }))
}
