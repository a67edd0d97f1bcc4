//! Runs key operations for protocols without SQL, with the rights of the session.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::key_operation::{KeyOperation, PlacedOperation};
use nodedb_expr::name::qualified;
use nodedb_query::settings::log::Statements;
use nodedb_transaction::catalog::{Snapshot, key_value};
use nodedb_transaction::node::Counters;
use nodedb_transaction::node::batches::OperationTables;
use nodedb_transaction::transaction::SchemaVersions;
use nodedb_transaction::write::batch::{Kind, Outcome};
use nodedb_transaction::write::key_operation;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};

use super::{Session, policy_changes};

/// The tables that key operations, such as Redis commands, work on. It also records the privileges that the session's role
/// has on them.
#[derive(Clone)]
pub struct Tables {
    catalog_version: u64,
    on: OperationTables,
    schema_versions: SchemaVersions,
    /// The first of them, whose key places the rows of all.
    first: Arc<Collection>,
    /// Why rows cannot be read, and why they cannot be written.
    denied: [Option<Failure>; 2],
}

impl Tables {
    /// Checks the session's privileges on the tables that key operations, such as Redis commands, use. Fails with 42501 if
    /// it may not read them, or if `writes` is true and it may not write them.
    pub fn check(&self, writes: bool) -> Result<()> {
        let needed = &self.denied[..=usize::from(writes)];
        needed.iter().flatten().next().cloned().map_or(Ok(()), Err)
    }
}

/// The name, columns and primary key that a table must have for key operations, such as Redis commands, to use it.
pub struct Shape {
    pub name: RelationName,
    pub columns: &'static [(&'static str, DataType)],
    /// The number of leading columns that form the primary key.
    pub key_columns: usize,
}

impl Shape {
    /// Looks up the table that this `Shape` describes. Returns `None` if no table has that name, or if the table has
    /// different columns or extra constraints.
    pub fn find<'c>(&self, catalog: &'c Snapshot) -> Option<&'c Arc<Collection>> {
        let table = catalog.collection(&self.name);
        table.filter(|table| check(table, self).is_ok())
    }
}

/// The lowest value of `log_statement` that logs a command.
fn class_in_log(writes: bool) -> Statements {
    if writes {
        Statements::Mod
    } else {
        Statements::All
    }
}

impl Session {
    /// Looks up the tables that store the data of key operations, such as Redis commands. `shapes` gives their names and
    /// expected definitions. `known` is an earlier result, which is reused if the catalog has not changed since.
    /// Returns `None` if the first table does not exist. Fails with 42809 if a table's definition is not as expected.
    pub fn tables<const N: usize>(
        &self,
        known: Option<&Tables>,
        shapes: impl Fn() -> [Shape; N],
    ) -> Result<Option<Tables>> {
        policy_changes::note_policies(self);
        let catalog_version = self.catalog_version();
        if let Some(known) = known.filter(|known| known.catalog_version == catalog_version) {
            return Ok(Some(known.clone()));
        }
        let shapes = shapes();
        let catalog = self.catalog();
        let who = self.who();
        let (mut all, mut denied) = (Vec::new(), [None, None]);
        for shape in &shapes {
            let Some(table) = catalog.collection(&shape.name) else {
                break;
            };
            check(table, shape)?;
            super::trigger::refuse(
                table,
                &[Event::Insert, Event::Update, Event::Delete],
                "Redis commands",
            )?;
            table.require_unmasked(table.kept(), &who, "A Redis command")?;
            let has_others = table.policies.is_enabled
                && table.policies.hold_for(&table.access, &who)
                || table.is_audited
                || catalog
                    .indexes_of(table.id)
                    .any(|index| index.is_enforcing())
                || catalog.references_to(table.id).next().is_some();
            if has_others {
                return Err(other_definition(&shape.name));
            }
            let allowed = table.access.allows(ObjectKind::Table, &who);
            let has = |privileges: &[Privilege]| privileges.iter().all(|p| allowed.has(*p));
            let writes = [Privilege::Insert, Privilege::Update, Privilege::Delete];
            for (denied, may) in denied
                .iter_mut()
                .zip([has(&[Privilege::Select]), has(&writes)])
            {
                if !may && denied.is_none() {
                    *denied = Some(nodedb_expr::name::denied("table", &table.name));
                }
            }
            all.push(table.clone());
        }
        let Some(first) = all.first().cloned() else {
            return Ok(None);
        };
        if let Some(schema) = shapes.first().map(|shape| shape.name.schema()) {
            catalog.check_uses(Some(schema))?;
        }
        Ok(Some(Tables {
            catalog_version,
            on: OperationTables {
                collections: all.iter().map(|table| table.id).collect(),
                is_lazy: key_value::is_lazy(&first),
            },
            schema_versions: all.iter().map(|table| (table.id, table.version)).collect(),
            first,
            denied,
        }))
    }

    /// Pairs a key operation, such as a Redis command, with the shard that owns `key`. `key` is an encoded primary key of
    /// the first table in `tables`.
    pub fn placed(
        &self,
        tables: &Tables,
        key: &[u8],
        operation: Arc<dyn KeyOperation>,
    ) -> PlacedOperation {
        let config = &self.worker.node.config;
        PlacedOperation {
            shard: tables.first.shard_of(key, config.key_seed, config.shards),
            operation,
        }
    }

    /// Runs key operations, such as Redis commands, in a batch shared with other sessions. They are not atomic as a group.
    /// `bytes` is the size of their requests, and `writes` says whether any of them writes. Returns `None` if batching is
    /// not possible, for example inside a transaction. The caller must then run them without a batch.
    pub async fn run_in_batch(
        &self,
        tables: &Tables,
        operations: impl Iterator<Item = PlacedOperation>,
        bytes: usize,
        command: &Arc<str>,
        writes: bool,
    ) -> Option<Vec<Outcome>> {
        let [reading, writing] = &tables.denied;
        let is_denied = reading.is_some()
            || writes && (writing.is_some() || self.check_writable(command).is_err());
        policy_changes::note_policies(self);
        if is_denied || self.is_in_transaction() || tables.catalog_version != self.catalog_version()
        {
            return None;
        }
        let running = self.activity().run(command, &Arc::default());
        running.log_as(|| class_in_log(writes));
        let kind = Kind {
            on: &tables.on,
            catalog_version: tables.catalog_version,
            actor: self.actor(),
            writes,
        };
        let context = || {
            policy_changes::planned_context(self, tables.schema_versions.clone(), &self.deadline())
        };
        let outcomes = self
            .worker
            .batches
            .add(kind, operations, bytes, context)
            .await;
        let counters = &self.worker.node.counters;
        Counters::add(
            &counters.statements,
            outcomes.iter().flatten().count() as u64,
        );
        if let Some(Err(failure)) = outcomes.iter().flatten().find(|answer| answer.is_err()) {
            Counters::add(&counters.failures, 1);
            running.failed(failure);
        }
        Some(outcomes)
    }

    /// Runs key operations that write, such as Redis `SET`, independently: one can fail while the others take effect.
    /// Returns one result per operation. `command` is the statement text for `pg_stat_activity`.
    pub fn run_operations_apart<'a>(
        &'a self,
        tables: &'a Tables,
        operations: &'a [PlacedOperation],
        command: &'a Arc<str>,
    ) -> LocalBoxFuture<'a, Vec<Result<Box<[u8]>>>> {
        Box::pin(async move {
            let counters = &self.worker.node.counters;
            Counters::add(&counters.statements, operations.len() as u64);
            let running = self.activity().run(command, &Arc::default());
            running.log_as(|| Statements::Mod);
            let refused = tables.denied.iter().flatten().next().cloned();
            let refused = refused.or_else(|| self.check_writable(command).err());
            let found = match refused {
                Some(failure) => operations.iter().map(|_| Err(failure.clone())).collect(),
                None => {
                    let deadline = self.deadline();
                    let mut context =
                        self.statement_context(tables.schema_versions.clone(), &deadline);
                    context.catalog_version = tables.catalog_version;
                    key_operation::run_apart(&context, &tables.on, operations).await
                }
            };
            if let Some(failure) = found.iter().find_map(|found| found.as_ref().err()) {
                Counters::add(&counters.failures, 1);
                running.failed(failure);
            }
            found
        })
    }

    /// Runs key operations, such as Redis commands, as one statement, and returns their replies. `writes` says whether any
    /// of them writes. `command` is the statement text for the server log and `pg_stat_activity`.
    pub fn run_operations<'a>(
        &'a self,
        tables: &'a Tables,
        operations: &'a [PlacedOperation],
        command: &'a Arc<str>,
        writes: bool,
    ) -> LocalBoxFuture<'a, Result<Vec<Box<[u8]>>>> {
        Box::pin(async move {
            let counters = &self.worker.node.counters;
            Counters::add(&counters.statements, operations.len() as u64);
            let running = self.activity().run(command, &Arc::default());
            running.log_as(|| class_in_log(writes));
            let run = async {
                tables.check(writes)?;
                let deadline = self.deadline();
                let mut context = self.statement_context(tables.schema_versions.clone(), &deadline);
                context.catalog_version = tables.catalog_version;
                if !writes {
                    context.policies = self.preparing.policies.get();
                    let found = key_operation::look(&context, &tables.on, operations).await;
                    if found.is_err() {
                        let tables = &tables.schema_versions;
                        Box::pin(policy_changes::wait_for_policies(
                            self,
                            context.policies,
                            tables,
                            &deadline,
                        ))
                        .await?;
                    }
                    return found;
                }
                self.check_writable(command)?;
                key_operation::run(&context, &tables.on, operations).await
            };
            let run = run.await;
            if let Err(failure) = &run {
                Counters::add(&counters.failures, 1);
                running.failed(failure);
            }
            run
        })
    }
}

/// Fails with 42809 unless a table has these columns, this key, and no rule that operations would skip (C1).
fn check(table: &Collection, shape: &Shape) -> Result<()> {
    let mut columns = table.columns.iter();
    let same = shape.columns.iter().all(|(name, data_type)| {
        let column = columns.next();
        column.is_some_and(|column| {
            column.name == *name
                && column.data_type == *data_type
                && !column.is_hidden
                && !column.is_generated
        })
    });
    let is_key = table.key.iter().copied().eq(0..shape.key_columns);
    let is_plain = table.engine == nodedb_types::Engine::Kv
        && table.materialized.is_none()
        && !table.properties.takes_part_in_sync()
        && table
            .columns
            .iter()
            .skip(shape.key_columns)
            .all(|c| !c.not_null)
        && table.sharding_option().is_none()
        && table.checks.is_empty()
        && !table.is_partitioned()
        && table.bound().is_none()
        && table.references.is_empty()
        && table.columns.iter().all(|c| c.domain.is_none());
    if same && columns.next().is_none() && is_key && table.has_key() && is_plain {
        Ok(())
    } else {
        Err(other_definition(&shape.name))
    }
}

fn other_definition(name: &RelationName) -> Failure {
    let message = format!(
        "the definition of table {} was changed after the server created it",
        qualified(name)
    );
    Failure::new(SqlState::WrongObjectType, message).with_hint(
        "Remove the columns, constraints, policies and audit options that were added to the table.",
    )
}
