//! `CHECK COLLECTION`, `CHECK AUDIT`, and the statements on a cluster: `CHECK CLUSTER` and `ROTATE CLUSTER KEYS`.
//!
//! Each core compares its indexes with its rows. This module checks what spans cores: every value of a unique index has
//! one entry, and the rows satisfy their constraints. It uses the code that validates a new constraint (C1). `CHECK AUDIT`
//! recomputes the hashes of the audit log. The files of a cold table are read, and compared with their checksums.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{Order, Output, OutputColumn, SetExpr, SetQuery};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_ddl::table::{alter, revalidate};
use nodedb_expr::catalog::ResultColumn;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::execute::read;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::cluster::Cluster;
use nodedb_transaction::persist::audit;
use nodedb_transaction::transaction::{StatementContext, Transaction};
use nodedb_transaction::write::{Entries, exclusion};
use nodedb_types::{Collection, CollectionId, DataType, Failure, Index, Result, SqlState, Value};
use sqlparser::ast;
use xxhash_rust::xxh3::xxh3_64;

use super::execution::{Execution, Tag};
use super::{Session, utility};
use nodedb_dispatch::collect::{broken_off, unexpected};

/// Values with the keys of their rows, in any order.
#[derive(Default, PartialEq, Eq)]
struct Sum {
    count: u64,
    /// Of their hashes.
    sum: u64,
}

impl Sum {
    fn add(&mut self, entry_key: &[u8], row_key: &[u8]) {
        self.count += 1;
        self.sum = self
            .sum
            .wrapping_add(xxh3_64(&[entry_key, row_key].concat()));
    }

    /// `add` is called with each batch of a collection's rows.
    async fn of(
        context: &StatementContext,
        statement: &Arc<Statement>,
        collection: CollectionId,
        output: Vec<OutputColumn>,
        add: impl Fn(&mut Sum, &RecordBatch) -> Result<()>,
    ) -> Result<Sum> {
        let query = Arc::new(SetQuery {
            collection,
            shard: None,
            sources: Vec::new(),
            set: SetExpr::All,
            order: Order::Any,
            limit: None,
            output: Output::Rows(output.into_iter().collect()),
            explain: false,
            hints: Default::default(),
        });
        let mut sum = Sum::default();
        for mut reader in read::ask(context, statement, &query).await {
            loop {
                match reader.next().await {
                    Some(Frame::Batch(batch)) => add(&mut sum, &batch)?,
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

pub(super) fn rotation_columns() -> Arc<[ResultColumn]> {
    utility::columns(&[
        ("key_generation", DataType::Int8),
        ("waiting_for", utility::TEXT),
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

pub(super) async fn check(
    session: &mut Session,
    collection: &ast::ObjectName,
    deadline: &Deadline,
) -> Result<Execution> {
    let (catalog, mut batches) = (session.catalog(), Vec::new());
    let table = catalog.require(&catalog.relation(collection)?)?;
    for table in std::iter::once(table).chain(catalog.descendants(table)) {
        batches.extend(problems_of(session, &catalog, table, deadline).await?);
    }
    Ok(Execution::ready(columns(), Tag::Rows("CHECK"), batches))
}

async fn problems_of(
    session: &mut Session,
    catalog: &nodedb_transaction::catalog::Snapshot,
    collection: &Arc<Collection>,
    deadline: &Deadline,
) -> Result<Vec<RecordBatch>> {
    let context = session.statement_context([(collection.id, collection.version)].into(), deadline);
    let (statement, _guard) = context.snapshot();
    let (mut batches, mut problems) = (Vec::new(), Vec::new());
    if let Some(cold) = collection.properties.cold.clone() {
        let files = session.worker.node.file_sets()?;
        let verify = move || files.check(&cold.set, true);
        match offload(&session.worker, deadline, verify).await {
            // The checks of its constraints would fail on the same damage.
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                let damage = problem(&collection.name, failure.message().to_owned());
                batches.extend(utility::rows(&columns(), vec![damage])?);
                return Ok(batches);
            }
            verified => verified?,
        }
    } else {
        let dispatcher = &session.worker.dispatcher;
        let findings = async {
            let readers = dispatcher
                .broadcast(&statement, |_| Op::Check {
                    collection: collection.id,
                })
                .await;
            let parts = readers.into_iter().map(|r| dispatcher.batches(r));
            futures::future::join_all(parts).await
        };
        for part in deadline.guard(findings).await? {
            batches.extend(part?);
        }
    }
    let is_local = |_: &&Arc<Index>| !collection.is_cold();
    for index in catalog.indexes_of(collection.id).filter(is_local) {
        if catalog.is_invalid_on_history(index) {
            let what = "the index is invalid on the history until REINDEX";
            problems.push(problem(&index.name, what.to_owned()));
        }
        let compared = check_entries(&context, &statement, collection, index);
        problems.extend(deadline.guard(compared).await??);
    }
    let violated = async |mut reader: StatementContext| {
        let alone = || {
            Transaction::new(&context.worker, Isolation::ReadCommitted)
                .command(context.lock_timeouts)
        };
        reader.command.get_or_insert_with(alone);
        deadline
            .guard(Box::pin(violated_constraints(&reader, catalog, collection)))
            .await?
    };
    problems.extend(if catalog.has_routines() {
        // The statements of routines need a transaction of the session.
        let owner = catalog.role_of_rules(context.info.role, collection);
        let run = async |session: &mut Session, _| {
            session.run_restricted(owner, deadline, violated).await
        };
        Box::pin(session.in_transaction(deadline, run)).await?
    } else {
        violated(session.statement_context([].into(), deadline)).await?
    });
    batches.extend(utility::rows(&columns(), problems)?);
    Ok(batches)
}

/// Returns the cluster for a statement that only its leader can run.
fn led_cluster<'a>(session: &'a Session, statement: &str) -> Result<&'a Cluster> {
    session.check_leading(statement)?;
    let Some(cluster) = session.worker.node.cluster() else {
        let code = SqlState::ObjectNotInPrerequisiteState;
        return Err(Failure::new(code, "this node belongs to no cluster"));
    };
    Ok(cluster)
}

/// Runs `ROTATE CLUSTER KEYS`. It returns the new generation of keys, and the nodes and groups that have not taken them yet.
pub(super) async fn rotate_keys(session: &Session, deadline: &Deadline) -> Result<Execution> {
    const TAG: &str = "ROTATE CLUSTER KEYS";
    // A rollback could not undo it.
    session.check_alone(TAG)?;
    let cluster = led_cluster(session, TAG)?;
    let (generation, waiting) = deadline.guard(cluster.raft.rotate_keys()).await??;
    let waiting = Some(waiting.join(", ")).filter(|nodes| !nodes.is_empty());
    let row = vec![
        Value::Int8(generation.into()),
        waiting.map_or(Value::Null, Value::Text),
    ];
    let columns = rotation_columns();
    let batches = utility::rows(&columns, vec![row])?;
    Ok(Execution::ready(columns, Tag::Plain(TAG), batches))
}

/// Runs `CHECK CLUSTER`. It returns a row for each table and shard in which a node differs from the leader.
pub(super) async fn check_cluster(session: &Session, deadline: &Deadline) -> Result<Execution> {
    let cluster = led_cluster(session, "CHECK CLUSTER")?;
    let differences = deadline.guard(cluster.raft.check()).await??;
    let catalog = session.catalog();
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

/// Runs `CHECK AUDIT`. It returns the number of valid audit rows before the first invalid one, and the hash of the last
/// valid row.
pub(super) async fn check_audit(session: &Session, deadline: &Deadline) -> Result<Execution> {
    let checked = async {
        let _alone = session.worker.node.audit.removing.lock().await;
        audit::seal(&session.worker).await?;
        audit::check(&session.worker).await
    };
    let (last, problem) = deadline.guard(checked).await??;
    let row = vec![
        Value::Int8(last.number),
        Value::Bytea(last.hash.to_vec()),
        problem.map_or(Value::Null, Value::Text),
    ];
    let columns = audit_columns();
    let batches = utility::rows(&columns, vec![row])?;
    Ok(Execution::ready(columns, Tag::Rows("CHECK"), batches))
}

/// A problem for each foreign key, valid check, domain and exclusion constraint that a row violates.
async fn violated_constraints(
    reader: &StatementContext,
    catalog: &nodedb_transaction::catalog::Snapshot,
    table: &Collection,
) -> Result<Vec<Vec<Value>>> {
    let mut problems = Vec::new();
    for reference in &table.references {
        let to = catalog.collection_by_id(reference.to);
        let to = to.ok_or_else(|| Failure::internal("a foreign key to no collection"))?;
        if alter::first_orphan(reader, table, to, reference)
            .await?
            .is_some()
        {
            let what = format!("a row refers to no row of {}", to.name);
            problems.push(problem(&reference.name, what));
        }
    }
    // Each partition has these constraints itself.
    if table.is_partitioned() {
        return Ok(problems);
    }
    let owner = RunAs::role_with(catalog.role_of_rules(reader.info.role, table), &table.name);
    for check in table.checks.iter().filter(|check| check.is_valid) {
        let query = alter::first_violation(table, check)?;
        if owner.first_row(reader, &query).await?.is_some() {
            problems.push(problem(&check.name, "a row violates it".to_owned()));
        }
    }
    for (at, column) in table.shown().filter(|(_, own)| {
        own.domain.is_some() && !nodedb_ddl::object::user_type::domain::may_violate(catalog, own)
    }) {
        let query = revalidate::domain_query(catalog, table, at)?;
        match owner.first_row(reader, &query).await {
            Err(failure) if revalidate::is_violation(&failure) => {
                problems.push(problem(&column.name, failure.message().to_owned()));
            }
            other => drop(other?),
        }
    }
    for index in catalog.indexes_of(table.id) {
        if exclusion::first_conflict(reader, table, index)
            .await?
            .is_some()
        {
            problems.push(problem(&index.name, "two rows conflict".to_owned()));
        }
    }
    Ok(problems)
}

/// Compares the rows with the entries of a unique index.
async fn check_entries(
    context: &StatementContext,
    statement: &Arc<Statement>,
    collection: &Collection,
    index: &Index,
) -> Result<Option<Vec<Value>>> {
    let Some(entries) = Entries::of(collection, index) else {
        return Ok(None);
    };
    // The index did not exist at an older snapshot, which sees only a part of its build.
    let catalog = context.worker.catalog.load();
    if catalog.is_filled_after(entries.collection.id, statement.snapshot) {
        return Ok(None);
    }
    let of_rows = |sum: &mut Sum, batch: &RecordBatch| {
        for (entry, row_key) in entries.of_batch(batch)? {
            sum.add(&entry.key, row_key);
        }
        Ok(())
    };
    let rows = Sum::of(context, statement, collection.id, entries.output(), of_rows).await?;
    let of_entries = |sum: &mut Sum, batch: &RecordBatch| {
        let [keys, row_keys] = [0, 1].map(|at| batch.column(at).as_binary::<i32>());
        (0..batch.num_rows()).for_each(|at| sum.add(keys.value(at), row_keys.value(at)));
        Ok(())
    };
    let hidden = &entries.collection;
    let output = vec![OutputColumn::Key, OutputColumn::Column(hidden.key.len())];
    let kept = Sum::of(context, statement, hidden.id, output, of_entries).await?;
    Ok((rows != kept).then(|| {
        let (rows, kept) = (rows.count, kept.count);
        problem(
            &index.name,
            format!("the values of {rows} rows do not match the {kept} index entries"),
        )
    }))
}
