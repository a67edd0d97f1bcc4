//! The audit log: who has changed what.
//!
//! 1. A statement that changes the schema, a role, or rows of a table that asks for it adds its row in its own
//!    transaction ([`By`]). So the row is there exactly if the change is. It has a negative number.
//! 2. Rows are *sealed* in the order of their commits ([`seal`]): each gets the number after the last one, and a
//!    hash over its content and the hash before ([`nodedb_types::audit`]). This happens soon after the commit,
//!    before somebody reads the log, and when the node stops.
//! 3. A sealed row never changes. No statement can write the collection. Superusers read the sealed rows as
//!    `pg_catalog.ndb_audit`, and `CHECK AUDIT` computes the hashes again.
//!
//! A crash before a row is sealed leaves it to the next start.

use std::collections::HashMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{
    Direction, KeyList, Order, Output, OutputColumn, RowWrite, SetExpr, SetQuery, Source,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_query::plan;
use nodedb_types::arrow_map::value_at;
use nodedb_types::audit::{BEGINNING, Hash, hash};
use nodedb_types::{
    Collection, CollectionId, DataType, NamespaceId, RelationName, Result, ShardId, SqlState,
    Value, key,
};

use super::pending::Change;
use super::system::AUDIT;
use super::{Snapshot, system};
use crate::dispatch::collect::{broken_off, unexpected};
use crate::node::Worker;
use crate::node::activity::{Activity, cut};
use crate::persist::store;
use crate::session::{StatementContext, word};
use crate::transaction::{self, Command, Transaction};
use crate::{runtime, shutdown};
use nodedb_sql::statement::transaction::Isolation;

const TEXT: DataType = DataType::Text(None);

/// Each with whether it is never NULL.
pub(super) const COLUMNS: [(&str, DataType, bool); 11] = [
    ("number", DataType::Int8, true),
    ("executed_at", DataType::TimestampTz, true),
    ("role_name", TEXT, true),
    ("login_name", TEXT, true),
    ("client_address", TEXT, false),
    ("protocol", TEXT, true),
    ("command", TEXT, true),
    ("objects", TEXT, true),
    ("row_count", DataType::Int8, false),
    ("statement", TEXT, true),
    ("hash", DataType::Bytea, false),
];
const NUMBER: usize = 0;
const HASH: usize = COLUMNS.len() - 1;

/// The condition of the rows that statements see.
pub const SEALED: &str = "number > 0";

/// Most bytes of the list of objects.
const OBJECTS_BYTES_MAX: usize = 1 << 10;
/// Rows that are sealed at a time: they fit one frame of the log.
const ROWS_AT_A_TIME: usize = 64;
/// Rows that are checked at a time.
const CHECKED_AT_A_TIME: i64 = 4096;
/// Time between a commit and the sealing of its rows, nanoseconds. Commits in between are sealed together.
const SEAL_AFTER_NS: u64 = 100_000_000;
/// Pause before another try while the disk is full, nanoseconds.
const SEAL_AGAIN_NS: u64 = 1_000_000_000;

/// The tag of a statement that changes rows, but takes the way of schema changes.
pub const TRUNCATE: &str = "TRUNCATE TABLE";

/// The log as statements read it. All rows are on the catalog's shard, so none is found by its key.
pub fn table() -> Arc<Collection> {
    let own = system::collection(AUDIT);
    Arc::new(Collection {
        name: RelationName::new("pg_catalog", "ndb_audit"),
        key: Vec::new(),
        ..Collection::clone(&own)
    })
}

/// Who runs a statement, and what it says.
#[derive(Clone)]
pub struct By {
    pub caller: StatementContext,
    activity: Arc<Activity>,
    statement: Arc<str>,
    executed_us: i64,
}

impl By {
    /// `activity`: of the caller's session, which runs the statement.
    pub fn new(caller: StatementContext, activity: &Arc<Activity>) -> By {
        let present = activity.present();
        By {
            caller,
            activity: activity.clone(),
            statement: present.statement,
            executed_us: present.statement_us,
        }
    }

    /// Adds the statement's row to a transaction. `command`: its tag.
    async fn add(
        &self,
        within: &Command,
        command: &str,
        objects: &str,
        row_count: Option<u64>,
    ) -> Result<()> {
        let text = |text: &str| Value::Text(text.to_owned());
        let info = &self.caller.info;
        let client = self.activity.origin.client;
        // Statements that no text stands for begin with a NUL. Passwords were left out by the parser.
        let statement = self.statement.trim_start_matches('\0');
        // No other row gets it.
        let timestamp = self.caller.worker.node.clock.next();
        let objects_end = objects.floor_char_boundary(OBJECTS_BYTES_MAX);
        let row = [
            Value::Int8(i64::MIN + timestamp.0 as i64),
            Value::TimestampTz(self.executed_us),
            text(&info.user),
            text(&info.session_user),
            client.map_or(Value::Null, |client| text(&client.ip().to_string())),
            text(self.activity.origin.protocol.name()),
            text(command),
            text(&objects[..objects_end]),
            row_count.map_or(Value::Null, |count| Value::Int8(count as i64)),
            text(cut(statement)),
            Value::Null,
        ];
        let row = store::row_write(AUDIT, &row)?;
        transaction::write_system(&self.caller, within, AUDIT, vec![row]).await?;
        within.open.note_audited();
        Ok(())
    }

    /// Adds the row of a statement that has changed the catalog. `before`: the catalog until then.
    pub async fn changed(&self, within: &Command, command: &str, before: &Snapshot) -> Result<()> {
        let changes = within.open.schema.since(within.within.command);
        let mut objects: Vec<String> = Vec::new();
        for change in &changes {
            let object = match command {
                TRUNCATE => emptied(change),
                _ => object(change, before),
            };
            objects.extend(object.filter(|object| !objects.contains(object)));
        }
        match objects.is_empty() {
            // Nothing has changed, as with `DROP TABLE IF EXISTS a, b`.
            true => Ok(()),
            false => self.add(within, command, &objects.join(", "), None).await,
        }
    }

    /// Writes a row of the catalog in a transaction of its own, with the log's row.
    pub async fn autocommit(
        &self,
        command: &str,
        object: &str,
        collection: CollectionId,
        row: RowWrite,
    ) -> Result<()> {
        let open = Transaction::new(&self.caller.worker, Isolation::ReadCommitted);
        let within = open.command(self.caller.patience);
        let write = async {
            transaction::write_system(&self.caller, &within, collection, vec![row]).await?;
            self.add(&within, command, object, None).await
        };
        match write.await {
            Ok(()) => open.commit(&self.caller).await,
            Err(failure) => {
                open.roll_back().await;
                Err(failure)
            }
        }
    }
}

/// Adds the row of a statement that has changed rows of a table which asks for it.
pub async fn written(
    caller: &StatementContext,
    within: &Command,
    table: &Collection,
    command: plan::Command,
    row_count: u64,
) -> Result<()> {
    let sessions = &caller.worker.node.sessions;
    let activity = sessions.activity(caller.session);
    let activity = activity.ok_or_else(shutdown::terminated)?;
    let by = By::new(caller.clone(), &activity);
    let object = named("table", &table.name);
    by.add(within, word(command), &object, Some(row_count))
        .await
}

fn named(kind: &str, name: &RelationName) -> String {
    format!("{kind} {}", name.wanted())
}

/// A table that a `TRUNCATE` has emptied, if it asks for a row.
fn emptied(change: &Change) -> Option<String> {
    match change {
        Change::MakeCollection(table) if table.is_audited => Some(named("table", &table.name)),
        _ => None,
    }
}

/// What a change is about, if that has a name.
fn object(change: &Change, before: &Snapshot) -> Option<String> {
    Some(match change {
        Change::MakeCollection(table) | Change::ChangeCollection(table) => {
            named("table", &table.name)
        }
        Change::DropCollection(id) => named("table", &before.collection_by_id(*id)?.name),
        Change::MakeIndex(index) | Change::ChangeIndex(index) => named("index", &index.name),
        Change::DropIndex(id) => {
            let index = before.all_indexes().find(|index| index.id == *id)?;
            named("index", &index.name)
        }
        Change::MakeSequence(sequence)
        | Change::AlterSequence { new: sequence, .. }
        | Change::DropSequence(sequence) => named("sequence", &sequence.definition.name),
        Change::MakeView(view) => named("view", &view.name),
        Change::DropView(name) => named("view", name),
        Change::MakeNamespace(made) if made.id == NamespaceId::DATABASE => {
            format!("database {}", crate::session::DATABASE)
        }
        Change::MakeNamespace(made) => format!("schema {}", made.name),
        Change::DropNamespace(name) => format!("schema {name}"),
        Change::MakeRole(role) => format!("role {}", role.name),
        Change::DropRole(name) => format!("role {name}"),
        Change::FillCollection(_)
        | Change::Redefine(_)
        | Change::Stream(_)
        | Change::MakeHidden(_)
        | Change::DropHidden(_) => return None,
    })
}

/// The last row that is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Last {
    pub number: i64,
    pub hash: Hash,
}

impl Last {
    const NONE: Last = Last {
        number: 0,
        hash: BEGINNING,
    };

    /// Makes an unsealed row the next one.
    fn seal(&mut self, row: &mut [Value]) {
        self.number += 1;
        row[NUMBER] = Value::Int8(self.number);
        self.hash = hash(&self.hash, &row[..HASH]);
        row[HASH] = Value::Bytea(self.hash.to_vec());
    }

    /// Goes on to the next row; gives what is wrong with it.
    fn follow(&mut self, row: &[Value]) -> Option<String> {
        let next = self.number + 1;
        if row[NUMBER] != Value::Int8(next) {
            return Some(missing(next));
        }
        let hash = hash(&self.hash, &row[..HASH]);
        if row[HASH] != Value::Bytea(hash.to_vec()) {
            return Some(format!("row {next} is not as it was written"));
        }
        *self = Last { number: next, hash };
        None
    }
}

/// What the node knows of the log.
#[derive(Default)]
pub struct Log {
    /// Held while rows are sealed. `None`: the last row has to be read.
    last: futures::lock::Mutex<Option<Last>>,
    /// A task is going to seal.
    is_due: AtomicBool,
}

/// Rows with these numbers.
fn numbers(low: Bound<i64>, high: Bound<i64>) -> Source {
    Source::Keys(ordered::Op::Range {
        low: low.map(Value::Int8),
        high: high.map(Value::Int8),
    })
}

fn unsealed() -> Source {
    numbers(Bound::Unbounded, Bound::Excluded(0))
}

/// Gives `take` the first `width` columns of rows, in the order of their numbers, and their commit timestamps,
/// until it returns false.
async fn read(
    worker: &Worker,
    condition: Option<Source>,
    (direction, limit): (Direction, Option<u64>),
    width: usize,
    mut take: impl FnMut(Vec<Value>, i64) -> Result<bool>,
) -> Result<()> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let set = condition.as_ref();
    let columns = (0..width).map(OutputColumn::Column);
    let query = SetQuery {
        collection: AUDIT,
        shard: Some(ShardId::CATALOG),
        set: set.map_or(SetExpr::All, |_| SetExpr::Source(0)),
        sources: condition.into_iter().collect(),
        order: Order::Key(direction),
        limit,
        output: Output::Rows(columns.chain([OutputColumn::Version]).collect()),
        explain: false,
    };
    let core = worker.dispatcher.core_of(ShardId::CATALOG);
    let op = Op::Query(Arc::new(query));
    let mut reader = worker.dispatcher.send(core, &statement, op).await;
    loop {
        let batch = match reader.next().await {
            Some(Frame::Batch(batch)) => batch,
            Some(Frame::End(_)) => return Ok(()),
            Some(Frame::Failed(failure)) => return Err(failure),
            Some(other) => return Err(unexpected(&other)),
            None => return Err(broken_off()),
        };
        let column = |at| RecordBatch::column(&batch, at);
        let versions = column(width).as_primitive::<Int64Type>();
        for at in 0..batch.num_rows() {
            let columns = COLUMNS[..width].iter().enumerate();
            let values = columns.map(|(n, (_, data_type, _))| value_at(column(n), at, data_type));
            if !take(values.collect::<Result<_>>()?, versions.value(at))? {
                return Ok(());
            }
        }
    }
}

async fn read_last(worker: &Worker) -> Result<Last> {
    let mut last = Last::NONE;
    let newest = (Direction::Descending, Some(1));
    read(worker, None, newest, COLUMNS.len(), |row, _| {
        match (&row[NUMBER], &row[HASH]) {
            // There are unsealed rows only.
            (Value::Int8(..0), _) => {}
            (Value::Int8(number), Value::Bytea(hash)) if hash.len() == BEGINNING.len() => {
                last.number = *number;
                last.hash.copy_from_slice(hash);
            }
            _ => return Err(system::corrupt("sys.audit")),
        }
        Ok(true)
    })
    .await?;
    Ok(last)
}

/// Seals the rows of all commits so far. A caller that goes away does not stop it.
pub async fn seal(worker: &Rc<Worker>) -> Result<()> {
    let own = worker.clone();
    let task = async move { seal_all(&own).await };
    let sealed = runtime::spawn(&*worker.runtime, task).await;
    sealed.unwrap_or_else(|| Err(shutdown::terminated()))
}

async fn seal_all(worker: &Worker) -> Result<()> {
    let mut last = worker.node.audit.last.lock().await;
    let mut found = Vec::new();
    let all = (Direction::Ascending, None);
    read(worker, Some(unsealed()), all, 1, |mut row, version| {
        found.push((version, row.remove(NUMBER)));
        Ok(true)
    })
    .await?;
    if found.is_empty() {
        return Ok(());
    }
    // Those of one commit stay in the order in which they were written.
    found.sort_by_key(|(version, _)| *version);
    let mut next = match *last {
        Some(last) => last,
        None => read_last(worker).await?,
    };
    // What becomes of a write that fails is not known here.
    *last = None;
    for part in found.chunks(ROWS_AT_A_TIME) {
        let mut rows = content(worker, part).await?;
        let mut writes = Vec::new();
        for (_, number) in part {
            let row = rows.remove(&key::of(number)?);
            let mut row = row.ok_or_else(|| system::corrupt("sys.audit"))?;
            next.seal(&mut row);
            writes.push(store::row_delete(number)?);
            writes.push(store::row_write(AUDIT, &row)?);
        }
        store::write(worker, AUDIT, writes).await?;
    }
    *last = Some(next);
    Ok(())
}

/// Rows by the bytes of their keys.
async fn content(
    worker: &Worker,
    numbers: &[(i64, Value)],
) -> Result<HashMap<Vec<u8>, Vec<Value>>> {
    let keys = numbers.iter();
    let keys = keys.map(|(_, number)| Ok((ShardId::CATALOG, key::of(number)?.into())));
    let keys = KeyList::of_bytes(keys.collect::<Result<Vec<_>>>()?, worker.node.facts.shards);
    let mut rows = HashMap::new();
    let (keys, all) = (
        Source::KeyList(Arc::new(keys)),
        (Direction::Ascending, None),
    );
    read(worker, Some(keys), all, COLUMNS.len(), |row, _| {
        rows.insert(key::of(&row[NUMBER])?, row);
        Ok(true)
    })
    .await?;
    Ok(rows)
}

/// Seals in the background, soon. Calls in the meantime are for the same task.
pub fn seal_soon(worker: &Rc<Worker>) {
    if worker.node.audit.is_due.swap(true, Ordering::SeqCst) {
        return;
    }
    let worker = worker.clone();
    let runtime = worker.runtime.clone();
    runtime.spawn(Box::pin(async move {
        let mut pause_ns = SEAL_AFTER_NS;
        loop {
            let at = worker.runtime.now_ns() + pause_ns;
            worker.runtime.sleep_until(at).await;
            // Whoever commits from here on needs another task.
            worker.node.audit.is_due.store(false, Ordering::SeqCst);
            let Err(failure) = seal_all(&worker).await else {
                return;
            };
            if failure.code() != SqlState::DiskFull {
                tracing::warn!("rows of the audit log are not sealed yet: {failure}");
                return;
            }
            if worker.node.audit.is_due.swap(true, Ordering::SeqCst) {
                return;
            }
            pause_ns = SEAL_AGAIN_NS;
        }
    }));
}

/// Seals what is left. The node stops, and its sessions have ended.
pub async fn close(worker: &Worker) {
    if let Err(failure) = seal_all(worker).await {
        // The next start does it.
        tracing::warn!("rows of the audit log are not sealed yet: {failure}");
    }
}

/// Computes all hashes again. Gives the last row that is right, and what is wrong with the one behind it.
pub async fn check(worker: &Worker) -> Result<(Last, Option<String>)> {
    let (mut last, mut end) = (Last::NONE, 0);
    let newest = (Direction::Descending, Some(1));
    read(worker, None, newest, 1, |row, _| {
        end = system::integer(&row[NUMBER])?;
        Ok(true)
    })
    .await?;
    // Cores hold the numbers of the rows that they put in order.
    while last.number < end {
        let (before, mut problem) = (last.number, None);
        let part = numbers(
            Bound::Excluded(before),
            Bound::Included(before + CHECKED_AT_A_TIME),
        );
        let all = (Direction::Ascending, None);
        read(worker, Some(part), all, COLUMNS.len(), |row, _| {
            problem = last.follow(&row);
            Ok(problem.is_none())
        })
        .await?;
        if last.number == before && problem.is_none() {
            problem = Some(missing(before + 1));
        }
        if problem.is_some() {
            return Ok((last, problem));
        }
    }
    Ok((last, None))
}

fn missing(number: i64) -> String {
    format!("row {number} is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(statement: &str) -> Vec<Value> {
        let mut row = vec![Value::Null; COLUMNS.len()];
        row[NUMBER] = Value::Int8(-5);
        row[HASH - 1] = Value::Text(statement.to_owned());
        row
    }

    #[test]
    fn each_change_of_a_sealed_row_is_found() {
        let mut rows = [row("a"), row("b"), row("c")];
        let mut last = Last::NONE;
        rows.iter_mut().for_each(|row| last.seal(row));
        let check = |rows: &[Vec<Value>]| {
            let mut found = Last::NONE;
            let problem = rows.iter().find_map(|row| found.follow(row));
            (found.number, problem)
        };
        assert_eq!(check(&rows), (3, None));
        assert_eq!(last.number, 3);
        let missing = [rows[0].clone(), rows[2].clone()];
        assert_eq!(check(&missing), (1, Some("row 2 is missing".to_owned())));
        let wrong = Some("row 2 is not as it was written".to_owned());
        let mut changed = rows.clone();
        changed[1][HASH - 1] = Value::Text("B".to_owned());
        assert_eq!(check(&changed), (1, wrong.clone()));
        // Another row with a hash of its own does not fit the one before.
        let mut forged = rows.clone();
        let mut other = Last {
            number: 1,
            hash: [1; 32],
        };
        forged[1] = row("B");
        other.seal(&mut forged[1]);
        assert_eq!(check(&forged), (1, wrong));
    }

    #[test]
    fn rows_are_those_of_the_collection() {
        let collection = system::collection(AUDIT);
        assert_eq!(collection.columns.len(), COLUMNS.len());
        assert_eq!(collection.key, [NUMBER]);
        let mut sealed = row("a");
        for (value, (_, data_type, _)) in sealed.iter_mut().zip(&COLUMNS) {
            match data_type {
                DataType::TimestampTz => *value = Value::TimestampTz(0),
                DataType::Text(_) => *value = Value::Text("x".to_owned()),
                _ => {}
            }
        }
        let mut last = Last::NONE;
        last.seal(&mut sealed);
        store::row_write(AUDIT, &sealed).expect("a row");
        assert!(table().key.is_empty());
    }
}
