//! The replica of a subscription, with its records in `sys.sync` and its rows in the local tables.
//!
//! A table always equals the replica's rows with the outbox on top. To keep that, one transaction locks the tables, gives
//! the whole outbox to the replica, and only then lets a reply change rows. After a failure the replica is loaded again.
//!
//! These writes are the node's own: they fire no triggers, pass no foreign keys, and do not enter the outbox.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::RowWrite;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::{Column, Difference, Object, Op, Replica, Subscription, key_text, to_json};
use nodedb_transaction::catalog::sync::{Conflict, Kind, shared_columns, shortened};
use nodedb_transaction::catalog::system;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::persist::sync::{self, Data, Entry, PAGE_ROWS, now_us};
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::write::sync::LocalWrite;
use nodedb_transaction::write::{self, WholeStatement};
use nodedb_types::limits::SYNC_LOCK_WAIT_MS;
use nodedb_types::properties::Subscribed;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value, budget, json};

use super::values::Format;
use super::{change, column, failure_of, has_key, next_command};

/// Values of one statement that writes pulled rows, unless a single row has more.
const VALUES_AT_A_TIME: usize = 256;
/// The name of the record of [`Local::blocked`], which is not one of the replica's.
const BLOCKED: &str = "!";
/// The name of the record that stores [`Local::filled`].
const LAYOUT: &str = "#";
/// The most rows that are left out and tried again. Beyond it, a conflict with another row fails the subscription.
const BLOCKED_MAX: usize = 1024;
const SAVEPOINT: &str = "\0sync";
const TEXT: Format = Format { is_text: true };

/// The tables of a subscription, as the catalog has them now.
pub(super) fn tables_of(worker: &Worker, id: CollectionId) -> Vec<Arc<Collection>> {
    let catalog = worker.catalog.load();
    let own = catalog.all_subscribed().filter(|(_, own)| own.id == id);
    own.map(|(table, _)| table.clone()).collect()
}

fn subscribed(table: &Collection) -> impl Iterator<Item = &Subscribed> {
    table.properties.subscribed.iter()
}

/// The local columns that hold the server's columns: the table's first id, the position and the name. A column that is
/// dropped and added again has a new position.
type Layout = BTreeSet<(u32, usize, String)>;

fn layout_of(tables: &[Arc<Collection>]) -> Layout {
    let mut columns = Layout::new();
    for table in tables {
        for at in shared_columns(table) {
            let name = table.columns[at].name.clone();
            columns.insert((table.first_id().0, at, name));
        }
    }
    columns
}

/// Returns the values of a refused write as `ndb_sync_conflicts` shows them. An addition to a counter has a sign.
fn refused_values(mut set: Object, add: BTreeMap<String, i64>) -> Object {
    for (name, amount) in add {
        set.insert(name, format!("{amount:+}").into());
    }
    set
}

/// Returns a write of the outbox with its counters as additions. The replica cannot compute these from its copy,
/// because a new local column has other values until it is filled.
fn with_additions(replica: &Replica, mut local: LocalWrite) -> LocalWrite {
    for (name, amount) in std::mem::take(&mut local.differences) {
        if replica.is_counter(&local.write.table, &name) {
            local.write.edit.set.remove(&name);
            local.write.edit.add.insert(name, amount);
        }
    }
    local
}

/// Orders the writes of one statement. Its cascades have run after all of its own writes, and so must those of the server.
fn move_deletions_last(writes: &mut [(LocalWrite, u64)]) {
    let row = |own: &LocalWrite| (own.write.table.clone(), key_text(&own.write.key));
    let is_deletion = |own: &LocalWrite| own.write.edit.op == Op::Delete;
    if !writes.iter().any(|(own, _)| is_deletion(own)) {
        return;
    }
    let inserts = writes
        .iter()
        .filter(|(own, _)| own.write.edit.op == Op::Insert);
    let inserted = BTreeSet::from_iter(inserts.map(|(own, _)| row(own)));
    // The writes of one key keep their order.
    writes.sort_by_cached_key(|(own, _)| is_deletion(own) && !inserted.contains(&row(own)));
}

pub(super) struct Local {
    session: Session,
    id: CollectionId,
    tables: Vec<Arc<Collection>>,
    pub replica: Replica,
    /// The rows that a local constraint refuses, by table and key. They are absent here, and are tried again with each change.
    blocked: Vec<(String, Object)>,
    /// The most recent error from a local constraint that refused a row pulled from the sync server.
    pub problem: Option<Failure>,
    /// The local columns that are known to have the server's values in all rows.
    filled: Layout,
}

impl Local {
    pub fn load(
        worker: &Rc<Worker>,
        id: CollectionId,
        tables: Vec<Arc<Collection>>,
    ) -> LocalBoxFuture<'_, Result<Local>> {
        Box::pin(async move {
            let mut session = Session::of_node(worker, Origin::default())?;
            session.set("application_name", Some("subscription"), false)?;
            session.set("lock_timeout", Some(&SYNC_LOCK_WAIT_MS.to_string()), false)?;
            let (snapshot, mut records) = (worker.slot.acquire(), Vec::<(String, String)>::new());
            let each = |entry: Entry| {
                let record = std::str::from_utf8(&entry.data)
                    .ok()
                    .and_then(|text| text.split_once('\0'));
                let (name, record) = record.ok_or_else(|| system::corrupt("sys.sync"))?;
                records.push((name.to_owned(), record.to_owned()));
                Ok(())
            };
            let prefix = Kind::Record.key(worker.database(), id, &[]);
            sync::scan(
                worker,
                &worker.system_statement(snapshot.snapshot()),
                (&prefix, Data::With),
                each,
            )
            .await?;
            let blocked = records.extract_if(.., |(name, _)| name == BLOCKED).last();
            let blocked = blocked
                .map(|(_, text)| serde_json::from_str(&text))
                .transpose();
            let blocked = blocked
                .map_err(|_| system::corrupt("sys.sync"))?
                .unwrap_or_default();
            let layout = records.extract_if(.., |(name, _)| name == LAYOUT).last();
            let filled = match &layout {
                Some((_, stored)) => {
                    serde_json::from_str(stored).map_err(|_| system::corrupt("sys.sync"))?
                }
                None => layout_of(&tables),
            };
            let replica = if records.is_empty() {
                Replica::new(&format!(
                    "{:032x}",
                    u128::from_le_bytes(nodedb_transaction::random::random()?)
                ))
            } else {
                Replica::load(records)
            };
            let mut local = Local {
                session,
                id,
                tables,
                replica: replica.map_err(failure_of)?,
                blocked,
                problem: None,
                filled,
            };
            for name in Vec::from_iter(local.replica.subscriptions().map(|own| own.table.clone())) {
                if local.table(&name).is_none() {
                    local.replica.unsubscribe(&name);
                }
            }
            for (table, own) in local
                .tables
                .iter()
                .flat_map(|table| subscribed(table).map(move |own| (table, own)))
            {
                let columns = Some(
                    shared_columns(table)
                        .into_iter()
                        .map(|at| table.columns[at].name.clone())
                        .collect(),
                );
                let (table, condition) = (own.remote.clone(), own.condition.clone());
                local.replica.subscribe(Subscription {
                    table,
                    condition,
                    params: Vec::new(),
                    columns,
                });
            }
            local.change(|_| ()).await?;
            if layout.is_none() {
                local.store_layout().await?;
            }
            Ok(local)
        })
    }

    async fn store_layout(&mut self) -> Result<()> {
        self.begin()?;
        let record = (LAYOUT.to_owned(), Some(to_json(&self.filled)));
        self.store(vec![record]).await?;
        self.session.commit_block().await
    }

    /// Rewrites the rows of each table that has a new local column. A pull misses such a column if it reuses an old name.
    /// Call this after a pull, so that the replica has the values of all columns.
    pub fn fill_new_columns(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let layout = layout_of(&self.tables);
            if layout == self.filled {
                return Ok(());
            }
            let mut unfilled = Vec::new();
            for table in &self.tables {
                if !layout_of(std::slice::from_ref(table)).is_subset(&self.filled) {
                    unfilled.extend(subscribed(table).map(|own| own.remote.clone()));
                }
            }
            self.change_rows(|replica| replica.mark_all_changed(&unfilled))
                .await?;
            self.filled = layout;
            self.store_layout().await
        })
    }

    fn table(&self, remote: &str) -> Option<Arc<Collection>> {
        self.tables
            .iter()
            .find(|table| subscribed(table).any(|own| own.remote == remote))
            .cloned()
    }

    /// Whether the sync replica is idle: no local change awaits the server, and no pulled row awaits a retry after
    /// violating a local constraint. A pull reply without changes then needs no local write.
    pub fn is_settled(&self) -> bool {
        self.replica.pending() == 0 && self.blocked.is_empty()
    }

    /// Gives the sync replica the table definitions that the server sent in `tables`. Fails with 42804 if a local column
    /// has a different type than on the server, or is in the primary key on only one side.
    pub fn set_schemas(&mut self, tables: Vec<Difference>) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for Difference {
                table: remote,
                schema,
                ..
            } in tables
            {
                let Some(table) = self.table(&remote) else {
                    continue;
                };
                let differs = |theirs: &&Column| {
                    table.column(&theirs.name).is_some_and(|at| {
                        table.columns[at].data_type.name() != theirs.data_type
                            || table.is_key(at) != schema.key.contains(&theirs.name)
                    })
                };
                if let Some(Column { name, .. }) = schema.columns.iter().find(differs) {
                    let message = format!(
                        "column \"{name}\" of table \"{}\" has another type or key than on the server",
                        table.name
                    );
                    return Err(Failure::new(SqlState::DatatypeMismatch, message));
                }
                self.change(|replica| replica.set_schema(&remote, schema))
                    .await?;
            }
            Ok(())
        })
    }

    /// Whether the definitions of the synced tables that were loaded with this replica still match the catalog.
    pub fn is_current(&self) -> bool {
        tables_of(self.session.worker(), self.id) == self.tables
    }

    async fn outbox(&self, after: &[u8]) -> Result<Vec<Entry>> {
        let (worker, (statement, _snapshot)) = (
            self.session.worker(),
            next_command(&self.session).snapshot(),
        );
        let prefix = Kind::Outbox.key(worker.database(), self.id, &[]);
        sync::page(worker, &statement, (&prefix, after), Data::With).await
    }

    pub async fn has_outbox(&self) -> Result<bool> {
        Ok(!self.outbox(&[]).await?.is_empty())
    }

    fn begin(&mut self) -> Result<()> {
        let modes = Modes {
            isolation: Some(Isolation::ReadCommitted),
            is_read_only: Some(false),
            ..Modes::default()
        };
        self.session.begin_block(modes)?;
        let context = next_command(&self.session);
        let transaction = &context.require_command()?.transaction;
        transaction.deferred.replay.is_pull.set(true);
        Ok(())
    }

    /// Runs `call` on the sync replica, and then saves the replica's bookkeeping in one transaction. Use `change_rows`
    /// instead if `call` can change table rows.
    pub async fn change<T>(&mut self, call: impl FnOnce(&mut Replica) -> T) -> Result<T> {
        let done = call(&mut self.replica);
        let records = self.replica.take_effects().records;
        if !records.is_empty() {
            self.begin()?;
            self.store(records).await?;
            self.session.commit_block().await?;
        }
        Ok(done)
    }

    /// Begins a transaction that has the tables alone. It waits for a gap between their writers.
    async fn lock(&mut self) -> Result<()> {
        loop {
            self.begin()?;
            let (context, mut locked) = (next_command(&self.session), Ok(()));
            for table in &self.tables {
                if locked.is_ok() {
                    locked = table::take(&context, context.require_command()?, table.id).await;
                }
            }
            match locked {
                _ if !self.is_current() => {
                    return Err(Failure::new(
                        SqlState::SerializationFailure,
                        "the tables have changed",
                    ));
                }
                Err(failure) if failure.code() == SqlState::LockNotAvailable => {}
                locked => return locked,
            }
            drop(context);
            self.session.roll_back_block().await;
            let runtime = &self.session.worker().runtime;
            runtime
                .sleep_until(runtime.now_ns() + 4 * SYNC_LOCK_WAIT_MS * 1_000_000)
                .await;
        }
    }

    /// Runs `call` on the sync replica, and writes the rows that it changed to the local tables. Before `call` runs, the
    /// replica is given the local writes that are queued for the server.
    pub async fn change_rows<T>(&mut self, call: impl FnOnce(&mut Replica) -> T) -> Result<T> {
        self.lock().await?;
        let mut changed = self.take_outbox().await?;
        let done = call(&mut self.replica);
        let effects = self.replica.take_effects();
        self.store(effects.records).await?;
        let mut refusals = Vec::new();
        for refused in effects.refused {
            let (change, refusal) = (refused.change, refused.refusal);
            let why = [format!("{} ({})", refusal.message, refusal.code)]
                .into_iter()
                .chain(refusal.detail);
            let values = refused_values(change.set, change.add);
            refusals.extend(self.refusal(
                &change.table,
                [&change.key, &values],
                change.time_us,
                Vec::from_iter(why).join(" "),
            )?);
        }
        self.put(refusals).await?;
        changed.extend(effects.changed);
        let was_blocked = std::mem::take(&mut self.blocked);
        changed.extend_from_slice(&was_blocked);
        self.problem = None;
        for table in self.tables.clone() {
            for own in subscribed(&table) {
                let keys = changed.iter().filter(|(remote, _)| *remote == own.remote);
                let keys = BTreeMap::from_iter(keys.map(|(_, key)| (key_text(key), key)));
                self.copy_rows(&table, &own.remote, &Vec::from_iter(keys.into_values()))
                    .await?;
            }
        }
        if self.blocked != was_blocked {
            self.store(vec![(BLOCKED.to_owned(), Some(to_json(&self.blocked)))])
                .await?;
        }
        self.session.commit_block().await?;
        Ok(done)
    }

    /// Gives the transactions of the outbox to the replica, in the order of their commits. Returns the rows of those that it
    /// has not accepted, which must be taken back.
    async fn take_outbox(&mut self) -> Result<Vec<(String, Object)>> {
        let (mut after, mut transactions) = (Vec::new(), BTreeMap::<u64, Vec<_>>::new());
        loop {
            let (entries, mut rows) = (self.outbox(&after).await?, Vec::new());
            let Some(last) = entries.last() else { break };
            after.clone_from(&last.key);
            for entry in entries {
                let own = transactions.entry(entry.commit).or_default();
                own.push((with_additions(&self.replica, entry.parse()?), entry.time_us));
                rows.push(sync::delete(entry.key)?);
            }
            self.put(rows).await?;
        }
        let (mut failed, mut rows) = (Vec::new(), Vec::new());
        for mut writes in transactions.into_values() {
            writes
                .chunk_by_mut(|(a, _), (b, _)| a.statement.is_some() && a.statement == b.statement)
                .for_each(move_deletions_last);
            let each = writes
                .iter()
                .map(|(own, time_us)| (own.write.clone(), *time_us));
            let Err(error) = self.replica.write_all(each) else {
                continue;
            };
            for (LocalWrite { write, .. }, time_us) in writes {
                let why = format!("{error} ({})", error.code);
                rows.extend(self.refusal(
                    &write.table,
                    [&write.key, &refused_values(write.edit.set, write.edit.add)],
                    time_us,
                    why,
                )?);
                failed.push((write.table, write.key));
            }
        }
        self.put(rows).await?;
        let records = self.replica.take_effects().records;
        self.store(records).await?;
        Ok(failed)
    }

    fn refusal(
        &self,
        remote: &str,
        objects: [&Object; 2],
        written_us: u64,
        why: String,
    ) -> Result<Option<RowWrite>> {
        let Some(table) = self.table(remote) else {
            return Ok(None);
        };
        let [key, values] =
            objects.map(|object| budget::scope(|| json::canonical(&to_json(object))));
        let conflict = Conflict {
            key: key?,
            column: None,
            value: Some(values?),
            reason: "refused".to_owned(),
            replica: self.replica.id().to_owned(),
            role: u32::MAX,
            is_pushed: false,
            written_us,
            detail: Some(why),
        };
        change::conflict_row(&self.session, &table, &conflict).map(Some)
    }

    async fn put(&self, rows: Vec<RowWrite>) -> Result<()> {
        let context = next_command(&self.session);
        write::sync::put(&context, context.require_command()?, rows).await
    }

    async fn store(&self, records: Vec<(String, Option<String>)>) -> Result<()> {
        let worker = self.session.worker();
        let row = |(name, record): (String, Option<String>)| {
            let key = Kind::Record.key(worker.database(), self.id, &shortened(name.as_bytes()));
            let Some(record) = record else {
                return sync::delete(key);
            };
            Entry {
                key,
                time_us: now_us(worker),
                data: format!("{name}\0{record}").into(),
                ..Entry::default()
            }
            .put()
        };
        let mut last = BTreeMap::new();
        last.extend(records);
        let mut rows = last.into_iter().map(row);
        while rows.len() > 0 {
            self.put(rows.by_ref().take(PAGE_ROWS).collect::<Result<_>>()?)
                .await?;
        }
        Ok(())
    }

    /// Makes the rows with these keys equal to those of the replica.
    async fn copy_rows(
        &mut self,
        table: &Collection,
        remote: &str,
        keys: &[&Object],
    ) -> Result<()> {
        // Rows can exchange unique values, so in such a table all are deleted before any is inserted.
        let has_unique = self
            .session
            .catalog()
            .indexes_of(table.id)
            .any(|index| index.is_enforcing());
        let delete = sql!(
            "DELETE FROM {} WHERE {}",
            Sql::relation(&table.name),
            has_key(table, 1)
        );
        for key in keys {
            if has_unique || self.replica.row(remote, key).is_none() {
                self.write(table, &delete, TEXT.key(table, key)?).await?;
            }
        }
        let count = (VALUES_AT_A_TIME / table.columns.len()).max(1);
        for keys in keys.chunks(count) {
            let rows = keys
                .iter()
                .filter_map(|key| Some((*key, self.replica.row(remote, key)?)));
            let (keys, rows): (Vec<_>, Vec<_>) = rows.unzip();
            // Statements of two sizes, so that their plans are cached.
            if rows.len() == count && self.try_upsert(table, &rows).await?.is_none() {
                continue;
            }
            for (key, row) in keys.into_iter().zip(rows) {
                match self.try_upsert(table, &[row]).await? {
                    None => {}
                    Some(failure) if self.blocked.len() == BLOCKED_MAX => {
                        use SqlState::{ExclusionViolation, ForeignKeyViolation, UniqueViolation};
                        let conflicts = [UniqueViolation, ForeignKeyViolation, ExclusionViolation];
                        if conflicts.contains(&failure.code()) {
                            return Err(failure);
                        }
                        // The row fails by itself, so it is tried again when it changes.
                        self.write(table, &delete, TEXT.key(table, key)?).await?;
                    }
                    Some(failure) => {
                        self.write(table, &delete, TEXT.key(table, key)?).await?;
                        self.blocked.push((remote.to_owned(), key.clone()));
                        self.problem = Some(failure);
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes all rows, or returns the failure of a constraint or of a value that does not fit the local table.
    async fn try_upsert(&mut self, table: &Collection, rows: &[Object]) -> Result<Option<Failure>> {
        self.session.savepoint(SAVEPOINT)?;
        let violation = match self.upsert(table, rows).await {
            Err(failure) if !failure.is_of_written_row() => {
                return Err(failure);
            }
            written => written.err(),
        };
        if violation.is_some() {
            self.session.roll_back_to(SAVEPOINT).await?;
        }
        self.session.release_savepoint(SAVEPOINT)?;
        Ok(violation)
    }

    async fn upsert(&mut self, table: &Collection, rows: &[Object]) -> Result<()> {
        let columns = shared_columns(table);
        let value = |(row, at): (&Object, &usize)| {
            let column = &table.columns[*at];
            row.get(&column.name)
                .map_or(Ok(Value::Null), |json| TEXT.read(json, &column.data_type))
        };
        let values = rows
            .iter()
            .flat_map(|row| columns.iter().map(move |at| (row, at)));
        let values = values.map(value).collect::<Result<_>>()?;
        let tuple = |row: usize| {
            sql!(
                "({})",
                Sql::list((1..=columns.len()).map(|at| Sql::parameter(row * columns.len() + at)))
            )
        };
        let names = |columns: &[usize]| Sql::list(columns.iter().map(|at| column(table, *at)));
        let others = columns.iter().filter(|at| !table.is_key(**at));
        let assignments =
            others.map(|at| sql!("{} = excluded.{}", column(table, *at), column(table, *at)));
        let action = if columns.len() == table.key.len() {
            sql!("NOTHING")
        } else {
            sql!("UPDATE SET {}", Sql::list(assignments))
        };
        let upsert = sql!(
            "INSERT INTO {} AS target ({}) OVERRIDING SYSTEM VALUE VALUES {} ON CONFLICT ({}) DO {}",
            Sql::relation(&table.name),
            names(&columns),
            Sql::list((0..rows.len()).map(tuple)),
            names(&table.key),
            action,
        );
        self.write(table, &upsert, values).await
    }

    async fn write(
        &mut self,
        table: &Collection,
        statement: &Sql,
        parameters: Vec<Value>,
    ) -> Result<()> {
        let (run_as, deadline) = (RunAs::owner_of(table), self.session.deadline());
        let write = async |context: StatementContext| {
            Box::pin(run_as.write(&context, statement, parameters, &mut WholeStatement)).await
        };
        self.session
            .run_restricted(run_as.role(), &deadline, write)
            .await
    }
}
