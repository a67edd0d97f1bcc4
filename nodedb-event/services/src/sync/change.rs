//! One change of a push.
//!
//! 1. It locks the row, and reads it with its stamps, whatever the role may see. Nothing of that reaches the client.
//! 2. The merge decides which fields the change writes.
//! 3. An ordinary statement writes them, so privileges, policies, constraints and triggers apply (S1). It also assigns the
//!    fields that lose, with their stored values, so a losing write needs the same rights.
//! 4. The fields get the stamp of the change, and the losing values become conflicts.

use std::sync::Arc;

use nodedb_bridge::plan::RowWrite;
use nodedb_control::session::Session;
use nodedb_control::session::budget::{leaves_half, limit};
use nodedb_control::session::execution::Tag;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sync::merge::{Action, Outcome, Stamp, Stamps};
use nodedb_sync::{Change, Op, to_json};
use nodedb_transaction::catalog::sync::{Conflict, Kind, stamps_key};
use nodedb_transaction::catalog::system::SYNC;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::persist::sync::{self, Data, Entry, now_us};
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::payments::{pay_for_lost_value, pay_for_new_row};
use nodedb_transaction::write;
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, budget, json, key};

use super::values::{Format, row_at};
use super::{
    column, failure_of, has_key, may_read, may_write, next_command, position_of, synced_table,
};

/// The most JSON of another writer's value that is kept beyond `system_bytes_per_day`, in bytes. A larger one could
/// exceed the memory of the push, and so block its replica.
const LOST_BYTES_MAX: u64 = 16 << 20;

/// The reason of a conflict whose value is too large for the budget of the winner, or is hidden from it.
pub(super) const OMITTED: &str = "not kept";
pub(super) const OVERWRITTEN: &str = "overwritten";
pub(super) const DELETED: &str = "deleted";
/// The savepoint from before a change has locked its row.
const BEFORE_LOCK: &str = "\0sync row";

/// A change with the positions and the types of its table.
struct Typed {
    table: Arc<Collection>,
    key: Vec<Value>,
    set: Vec<(usize, Value)>,
    add: Vec<(usize, Value)>,
}

impl Typed {
    fn new(table: Arc<Collection>, change: &Change, format: Format) -> Result<Typed> {
        let mut typed = Typed {
            key: format.key(&table, &change.key)?,
            table,
            set: Vec::new(),
            add: Vec::new(),
        };
        for (name, json) in &change.set {
            let at = position_of(&typed.table, name)?;
            typed
                .set
                .push((at, format.read(json, &typed.table.columns[at].data_type)?));
        }
        for (name, amount) in &change.add {
            let at = position_of(&typed.table, name)?;
            if !typed.is_counter(at) {
                let message = format!(
                    "column \"{name}\" of relation \"{}\" is not a counter",
                    typed.table.name
                );
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
            typed.add.push((at, Value::Int8(*amount)));
        }
        Ok(typed)
    }

    fn is_counter(&self, at: usize) -> bool {
        self.table
            .properties
            .synced
            .iter()
            .any(|own| own.counters.contains(&at))
    }

    /// Turns an insert into an update of the row that has its key.
    fn join_existing(&mut self) {
        let (counters, others): (Vec<_>, _) = std::mem::take(&mut self.set)
            .into_iter()
            .partition(|(at, _)| self.is_counter(*at));
        (self.set, self.add) = (
            others,
            counters
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .collect(),
        );
    }

    fn columns(&self) -> impl Iterator<Item = usize> {
        self.set.iter().chain(&self.add).map(|(at, _)| *at)
    }

    /// The statement, whose parameters are [`Typed::parameters`].
    fn statement(&self, op: Op) -> Sql {
        let (table, name) = (&self.table, Sql::relation(&self.table.name));
        let assignment = |(index, at): (usize, usize)| {
            let (name, value) = (
                column(table, at),
                Sql::parameter(self.key.len() + index + 1),
            );
            if index < self.set.len() {
                sql!("{} = {}", name, value)
            } else {
                sql!("{} = coalesce({}, 0) + {}", name, name, value)
            }
        };
        match op {
            Op::Insert => {
                let columns = table
                    .key
                    .iter()
                    .copied()
                    .chain(self.columns())
                    .map(|at| column(table, at));
                let values = (1..=self.key.len() + self.set.len()).map(Sql::parameter);
                sql!(
                    "INSERT INTO {} ({}) VALUES ({})",
                    name,
                    Sql::list(columns),
                    Sql::list(values)
                )
            }
            Op::Update => {
                let assignments = Sql::list(self.columns().enumerate().map(assignment));
                sql!(
                    "UPDATE {} SET {} WHERE {}",
                    name,
                    assignments,
                    has_key(table, 1)
                )
            }
            Op::Delete => sql!("DELETE FROM {} WHERE {}", name, has_key(table, 1)),
        }
    }

    fn parameters(&self) -> Vec<Value> {
        let values = self.set.iter().chain(&self.add).map(|(_, value)| value);
        self.key.iter().chain(values).cloned().collect()
    }

    /// A hidden row and one whose tombstone has expired give the same failure.
    fn no_row(&self) -> Failure {
        let message = format!(
            "the row of table \"{}\" does not exist, or may not be changed",
            self.table.name
        );
        Failure::new(SqlState::NoDataFound, message)
    }
}

fn hash_of(value: &Value) -> Result<u64> {
    budget::scope(|| {
        Ok(xxhash_rust::xxh3::xxh3_64(
            to_json(&write::sync::as_text(value)).as_bytes(),
        ))
    })
}

/// A value that has lost: its column, the value, its write, and why.
type Lost = (usize, Value, Stamp, &'static str);

struct Decided {
    /// The statement to run.
    op: Option<Op>,
    /// The columns that get the stamp of the change.
    won: Vec<usize>,
    lost: Vec<Lost>,
}

impl Typed {
    /// Replaces its values that lose by the stored ones. `own`: the stamp of the change. A value in one of the `hidden`
    /// columns is a conflict even if it is NULL or equals the winner.
    fn decide(
        &mut self,
        action: Action,
        stored: &[Value],
        own: &Stamp,
        hidden: &[usize],
    ) -> Decided {
        let (mut lost, mut won) = (Vec::<Lost>::new(), Vec::from_iter(self.columns()));
        let op = match action {
            Action::Refuse | Action::Nothing => None,
            Action::Lose => {
                let values = self.set.drain(..).chain(self.add.drain(..));
                lost.extend(values.map(|(at, value)| (at, value, own.clone(), DELETED)));
                None
            }
            Action::Insert => Some(Op::Insert),
            Action::Delete(concurrent) => {
                let values = concurrent
                    .into_iter()
                    .filter_map(|(at, stamp)| Some((at, stored.get(at)?.clone(), stamp, DELETED)));
                lost.extend(
                    values.filter(|(at, value, ..)| hidden.contains(at) || !value.is_null()),
                );
                Some(Op::Delete)
            }
            Action::Update(outcomes) => {
                for ((at, value), outcome) in self.set.iter_mut().zip(outcomes) {
                    let differs = hidden.contains(at) || !write::is_identical(&stored[*at], value);
                    let loser = match outcome {
                        Outcome::Replaces => continue,
                        Outcome::Wins(stamp) => (*at, stored[*at].clone(), stamp, OVERWRITTEN),
                        Outcome::Loses => {
                            won.retain(|other| *other != *at);
                            (
                                *at,
                                std::mem::replace(value, stored[*at].clone()),
                                own.clone(),
                                OVERWRITTEN,
                            )
                        }
                    };
                    lost.extend(differs.then_some(loser));
                }
                self.columns().next().map(|_| Op::Update)
            }
        };
        Decided { op, won, lost }
    }
}

/// Checks the values of a change and the privileges for it. Nothing but its table is locked.
async fn typed(session: &mut Session, change: &Change, format: Format) -> Result<Typed> {
    change.check(now_us(session.worker())).map_err(failure_of)?;
    let table = entered_table(session, &change.table).await?;
    let typed = match budget::attempt(|| Typed::new(table.clone(), change, format)) {
        Some(typed) => typed?,
        None => {
            let own = change.clone();
            let read = move || Typed::new(table, &own, format);
            offload(session.worker(), &session.deadline(), read).await?
        }
    };
    let hints = Vec::from_iter(typed.parameters().iter().map(Value::data_type_hint));
    session
        .prepare(&Arc::new(typed.statement(change.op).statement()?), &hints)
        .await?;
    Ok(typed)
}

/// Checks that a change pushed by a sync replica is valid and that the session's role has the privileges for it. Does
/// not look at the table's rows.
pub(super) async fn check_change(
    session: &mut Session,
    change: &Change,
    format: Format,
) -> Result<()> {
    typed(session, change, format).await.map(drop)
}

/// Whether the change is the work of a trigger that fires here too.
fn is_repeated(session: &Session, change: &Change) -> bool {
    change.trigger.as_ref().is_some_and(|theirs| {
        synced_table(session, &theirs.table).is_ok_and(|table| {
            let mut own = table.triggers.iter();
            own.any(|own| *own.name == theirs.name && own.state.fires())
                && may_write(&session.who(), &table)
        })
    })
}

pub(super) async fn merge_change(
    session: &mut Session,
    replica: &str,
    change: &Change,
    format: Format,
) -> Result<()> {
    if is_repeated(session, change) {
        return Ok(());
    }
    let mut typed = typed(session, change, format).await?;
    let (table, row_key) = (typed.table.clone(), key::of_all(&typed.key)?);
    key::check_length(&row_key)?;
    let stamps_key = stamps_key(session.worker().database(), &table, &row_key);
    session.savepoint(BEFORE_LOCK)?;
    let (mut stored, before) = locked_row(session, &typed, &row_key, &stamps_key).await?;
    let has_row = stored.is_some();
    // A push must reveal no more about a row hidden by row-level security than SQL does.
    let is_guarded = table.policies.hold_for(&table.access, &session.who());
    if is_guarded && stored.is_some() && !sees_row(session, &typed).await? {
        stored = None;
    }
    if change.op == Op::Insert && stored.is_some() {
        typed.join_existing();
    }
    if stored.is_some() && change.op == Op::Insert || change.op == Op::Update {
        // A merge compares the pushed values with the stored ones.
        table.require_unmasked(typed.columns(), &session.who(), "Pushing a change of it")?;
    }
    let fields = Vec::from_iter(typed.set.iter().map(|(at, _)| *at));
    let action = before.merge(stored.is_some(), replica, change, &fields);
    if action == Action::Refuse || action == Action::Lose && is_guarded {
        return Err(typed.no_row());
    }
    let own = Stamp {
        time_us: change.time_us,
        version: 0,
        replica: replica.to_owned(),
        role: session.info().role.0,
        pushed: typed
            .set
            .iter()
            .map(|(at, value)| Ok((*at, hash_of(value)?)))
            .collect::<Result<_>>()?,
    };
    let stored = stored.unwrap_or_default();
    let hidden = hidden_columns(session, &table);
    let Decided { op, won, lost } = typed.decide(action, &stored, &own, &hidden);
    // A trigger may skip an update that changes nothing, such as one whose values have all lost. Under row policies
    // that cannot be told from a hidden row.
    let may_be_skipped =
        op == Some(Op::Update) && !is_guarded && changes_nothing(session, &typed, &stored, &won);
    if op.is_none() && has_row {
        // No statement will check that the role may change this row, so it must not keep the lock (S1).
        session.roll_back_to(BEFORE_LOCK).await?;
    }
    session.release_savepoint(BEFORE_LOCK)?;
    let mut rows = Vec::new();
    for mut lost in lost {
        if hidden.contains(&lost.0) {
            (lost.1, lost.3) = (Value::Null, OMITTED);
            lost.2.pushed.clear();
        }
        rows.push(Box::pin(conflict(session, &typed, replica, lost)).await?);
    }
    if let Some(op) = op {
        let tag = session
            .run_built(&typed.statement(op), &typed.parameters())
            .await?
            .tag
            .clone();
        if !may_be_skipped && !matches!(tag, Tag::Changed(_, 1..)) {
            return Err(typed.no_row());
        }
        // The statement has stamped all that it changed with the present time, which stays right for what triggers did.
        let (mut stamps, now_us) = (
            stamps(session, &stamps_key).await?,
            now_us(session.worker()),
        );
        if op == Op::Insert && !stamps.is_deleted() {
            stamps.insert(now_us);
        }
        // A trigger may have given the new row another key. The pushed one may then belong to a hidden row (S1).
        let has_moved = op == Op::Insert
            && !table.triggers.is_empty()
            && (has_row || stored_row(session, &typed).await?.is_none());
        if op != Op::Delete && !has_moved && (!stamps.is_deleted() || stamps == before) {
            stamps.write(&won, Some((replica, change.time_us)), own.role, now_us);
            stamps.set_pushed(own.pushed);
            rows.push(write::sync::stamps_entry(stamps_key, &stamps).put()?);
        }
    }
    let context = next_command(session);
    write::sync::put(&context, context.require_command()?, rows).await
}

/// Whether an update leaves the `stored` row as it is. `won` has the columns whose pushed values have won the merge. A value
/// that the session may not read is not compared, because the answer would confirm a guess (S1).
fn changes_nothing(session: &Session, typed: &Typed, stored: &[Value], won: &[usize]) -> bool {
    let who = session.who();
    let stays = |(at, value): &(usize, Value)| {
        if may_read(&who, &typed.table, *at) {
            write::is_identical(&stored[*at], value)
        } else {
            !won.contains(at)
        }
    };
    typed.add.is_empty() && typed.set.iter().all(stays)
}

/// Returns the columns whose values must not decide the price of a conflict, because the session pays and may not read them
/// (S1). Their conflicts have no value.
fn hidden_columns(session: &Session, table: &Collection) -> Vec<usize> {
    if limit(session, Limit::SystemBytesPerDay).is_none() {
        return Vec::new();
    }
    let who = session.who();
    let is_hidden = |at: &usize| !may_read(&who, table, *at) || table.masks_column(*at, &who);
    table.kept().filter(is_hidden).collect()
}

/// A synced table whose definition stays until the transaction ends.
async fn entered_table(session: &Session, name: &str) -> Result<Arc<Collection>> {
    loop {
        let (found, context) = (synced_table(session, name)?, next_command(session));
        table::share(&context, found.id).await?;
        let entered = synced_table(session, name)?;
        if entered.id == found.id {
            return Ok(entered);
        }
    }
}

async fn sees_row(session: &mut Session, typed: &Typed) -> Result<bool> {
    let query = sql!(
        "SELECT 1 FROM {} WHERE {}",
        Sql::relation(&typed.table.name),
        has_key(&typed.table, 1)
    );
    let batches = session
        .run_built(&query, &typed.key)
        .await?
        .collect()
        .await?;
    Ok(batches.iter().any(|batch| batch.num_rows() > 0))
}

async fn stamps(session: &Session, key: &[u8]) -> Result<Stamps> {
    let (statement, _snapshot) = next_command(session).snapshot();
    let entry = sync::get(session.worker(), &statement, &[key.to_vec()], Data::With)
        .await?
        .pop();
    entry.map_or_else(|| Ok(Stamps::default()), |entry| entry.parse())
}

/// Locks the row that a change names. Returns what [`stored_row`] does, and the row's stamps.
async fn locked_row(
    session: &Session,
    typed: &Typed,
    key: &[u8],
    stamps_key: &[u8],
) -> Result<(Option<Vec<Value>>, Stamps)> {
    let mut row = None;
    // The row may be inserted between the lock and the read. The second round locks it then.
    for _ in 0..2 {
        let is_locked = write::sync::lock(&next_command(session), &typed.table, &[key]).await?;
        row = stored_row(session, typed).await?;
        if is_locked || row.is_none() {
            break;
        }
    }
    Ok((row, stamps(session, stamps_key).await?))
}

/// Reads the row that a change names, even if it is hidden. Returns its values by the positions of their columns.
async fn stored_row(session: &Session, typed: &Typed) -> Result<Option<Vec<Value>>> {
    let (table, is_deletion) = (&typed.table, typed.columns().next().is_none());
    let columns = if is_deletion {
        Vec::from_iter(table.kept())
    } else {
        table
            .key
            .iter()
            .copied()
            .chain(typed.set.iter().map(|(at, _)| *at))
            .collect()
    };
    let types: Vec<DataType> = columns
        .iter()
        .map(|at| table.columns[*at].data_type)
        .collect();
    let list = Sql::list(columns.iter().map(|at| column(table, *at)));
    let query = sql!(
        "SELECT {} FROM {} WHERE {}",
        list,
        Sql::relation(&table.name),
        has_key(table, 1)
    );
    let batches = RunAs::owner_of(table)
        .query(&next_command(session), &query, typed.key.clone())
        .await?;
    let batch = batches.iter().find(|batch| batch.num_rows() > 0);
    let row = batch.map(|batch| row_at(batch, 0, &types)).transpose()?;
    let by_position = |values: Vec<Value>| {
        let mut row = vec![Value::Null; table.columns.len()];
        columns
            .iter()
            .zip(values)
            .for_each(|(at, value)| row[*at] = value);
        row
    };
    Ok(row.map(by_position))
}

/// Returns the stored row for a value that has lost in a change of `replica`, and charges it to the budget.
async fn conflict(
    session: &Session,
    typed: &Typed,
    replica: &str,
    (at, value, stamp, reason): Lost,
) -> Result<RowWrite> {
    let (table, context) = (&typed.table, next_command(session));
    let names = table.key.iter().map(|at| &*table.columns[*at].name);
    let key = budget::scope(|| Ok(json::object(names.zip(&typed.key))))?;
    let is_large = nodedb_expr::size::heap_bytes(&value) > ROW_BYTES_MAX;
    let render = move || {
        let mut written = String::new();
        json::write_value(&value, &mut written);
        let conflict = Conflict {
            key,
            column: Some(at),
            value: (!value.is_null()).then_some(written),
            reason: reason.to_owned(),
            replica: stamp.replica,
            role: stamp.role,
            is_pushed: stamp.pushed.contains(&(at, hash_of(&value)?)),
            written_us: stamp.time_us,
            detail: None,
        };
        Ok((to_json(&conflict).len(), conflict))
    };
    let (mut bytes, mut conflict) = if is_large {
        offload(session.worker(), &session.deadline(), render).await?
    } else {
        budget::scope(render)?
    };
    // The values of other writers must leave room in the budget, or these could block the replica.
    if conflict.replica != replica
        && !leaves_half(session, Limit::SystemBytesPerDay, bytes as u64)
        && let Some(value) = conflict.value.take()
    {
        let daily = limit(session, Limit::WrittenBytesPerDay).unwrap_or(u64::MAX);
        if bytes as u64 <= daily / 2 && value.len() as u64 <= LOST_BYTES_MAX {
            let rest = to_json(&conflict).len();
            pay_for_lost_value(&context, bytes.saturating_sub(rest)).await?;
            (bytes, conflict.value) = (rest, Some(value));
        } else {
            conflict.reason = OMITTED.to_owned();
            bytes = to_json(&conflict).len();
        }
    }
    pay_for_new_row(&context, SYNC, bytes).await?;
    conflict_row(session, table, &conflict)
}

pub(super) fn conflict_row(
    session: &Session,
    table: &Collection,
    conflict: &Conflict,
) -> Result<RowWrite> {
    let worker = session.worker();
    let key = Kind::Conflict.key(
        worker.database(),
        table.first_id(),
        &worker.node.clock.next().0.to_be_bytes(),
    );
    Entry::new(key, now_us(worker), true, conflict).put()
}
