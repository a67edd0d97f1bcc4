//! The sequence, advisory lock and notification functions that one statement calls, and the session's state for `currval` and
//! `lastval`.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use futures::stream::LocalBoxStream;
use futures::{StreamExt, TryStreamExt};
use nodedb_expr::catalog::{
    AdvisoryKey, AdvisoryLock, AdvisoryLocks, Notifications, SequenceRef, Sequences,
};
use nodedb_expr::name::{denied, no_relation, qualified};
use nodedb_expr::oid::sequence_of_oid;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege, Privileges};
use nodedb_types::sequence::{Position, Sequence};
use nodedb_types::{Failure, Result, SequenceId, SqlState, budget};

use super::locks::advisory::{SessionLocks, StatementLocks};
use super::notifications::{StatementNotifications, notification};
use crate::catalog::Snapshot;
use crate::catalog::snapshot::NodeSequence;
use crate::node::Worker;
use crate::persist::sequence;

type Rows = LocalBoxStream<'static, Result<RecordBatch>>;

/// The sequence values that a session remembers for `currval` and `lastval`.
#[derive(Default, Debug)]
pub struct Remembered(Mutex<Last>);

#[derive(Default, Debug)]
struct Last {
    values: HashMap<SequenceId, i64>,
    /// The sequence of the last `nextval`.
    sequence: Option<SequenceId>,
}

impl Remembered {
    fn lock(&self) -> MutexGuard<'_, Last> {
        let Remembered(last) = self;
        last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the values for `currval` and `lastval`, as `DISCARD SEQUENCES` does.
    pub fn forget(&self) {
        *self.lock() = Last::default();
    }
}

/// What the functions of a statement leave in its session. Nested statements, such as the query of `CREATE TABLE … AS`,
/// leave it there too.
pub struct SessionEffects {
    pub locks: Arc<SessionLocks>,
    pub sequences: Remembered,
}

impl SessionEffects {
    pub fn new(locks: Arc<SessionLocks>) -> Arc<SessionEffects> {
        let sequences = Remembered::default();
        Arc::new(SessionEffects { locks, sequences })
    }
}

/// What a statement has done with one sequence.
struct Use {
    sequence: NodeSequence,
    /// The number of its last call.
    last: u64,
    /// Its own calls of `nextval`, and where the sequence stood before them. None once it was set.
    taken: Option<(u64, Position)>,
    /// The statement has called `setval`.
    is_set: bool,
    /// What `currval` gave before.
    remembered: Option<i64>,
}

/// The access mode of a statement: whether its transaction and session allow it to write, take locks and send
/// notifications.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    ReadWrite,
    ReadOnly,
    /// A read-only session on a follower. Locks and notifications are refused, because they would not reach the sessions on
    /// the leader.
    FollowerReads,
    /// A read-only session that must have no effect on other sessions. It may not take locks or send notifications.
    Confined,
}

impl Mode {
    fn reaches_others(self) -> bool {
        matches!(self, Mode::ReadWrite | Mode::ReadOnly)
    }

    /// Builds the error "cannot execute `what` in a read-only session" (25006). In the mode `FollowerReads`, the message
    /// names the setting `follower_reads` instead.
    pub fn refusal(self, what: &str) -> Failure {
        let session = match self {
            Mode::FollowerReads => "a session with follower_reads",
            _ => "a read-only session",
        };
        Failure::new(
            SqlState::ReadOnly,
            format!("cannot execute {what} in {session}"),
        )
    }
}

/// The state of one statement's calls to sequence, advisory lock and notification functions.
pub struct Calls {
    catalog: Arc<Snapshot>,
    session: Arc<SessionEffects>,
    /// `None`: it may call every one.
    who: Option<Arc<Authority>>,
    mode: Mode,
    /// The statement is only explained, so its calls have no effect.
    is_trial: bool,
    uses: Mutex<Vec<Use>>,
    pub locks: StatementLocks,
    pub notifications: StatementNotifications,
}

fn not_yet(what: &str) -> Failure {
    Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        format!("{what} is not yet defined in this session"),
    )
}

impl Calls {
    pub fn new(
        catalog: Arc<Snapshot>,
        session: Arc<SessionEffects>,
        who: Option<Arc<Authority>>,
        mode: Mode,
        is_trial: bool,
    ) -> Arc<Calls> {
        let locks = session.locks.clone();
        Arc::new(Calls {
            catalog,
            session,
            who,
            mode,
            is_trial,
            uses: Mutex::default(),
            locks: StatementLocks::new(locks, is_trial),
            notifications: StatementNotifications::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Use>> {
        self.uses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails with 42501 unless one of these privileges on a sequence is there.
    fn check_may(&self, sequence: &Sequence, any: &[Privilege]) -> Result<()> {
        let Some(who) = &self.who else {
            return Ok(());
        };
        let may = sequence.access.allows(ObjectKind::Sequence, who);
        if any.iter().any(|privilege| may.has(*privilege)) {
            Ok(())
        } else {
            Err(denied("sequence", &sequence.name))
        }
    }

    /// Whether the sequence belongs to an identity column of a table that the role may write. That needs no privilege
    /// on the sequence.
    fn may_fill_identity(&self, sequence: &Sequence) -> bool {
        let owner = sequence.owner.filter(|owner| owner.is_identity);
        let table = owner.and_then(|owner| self.catalog.collection_by_id(owner.collection));
        let (Some(table), Some(who)) = (table, &self.who) else {
            return false;
        };
        let columns = table
            .shown()
            .map(|(at, _)| table.access.allows_part(Part::Column(at), who));
        let may = columns.fold(table.access.allows(ObjectKind::Table, who), Privileges::and);
        may.has(Privilege::Insert) || may.has(Privilege::Update)
    }

    fn check_writable(&self, sequence: &NodeSequence, what: &str) -> Result<()> {
        match self.mode {
            Mode::ReadWrite => Ok(()),
            Mode::ReadOnly if sequence.definition.name.is_temporary() => Ok(()),
            _ => Err(Failure::new(
                SqlState::ReadOnly,
                format!("cannot execute {what} in a read-only transaction"),
            )),
        }
    }

    fn find(&self, named: SequenceRef<'_>) -> Result<&NodeSequence> {
        let name = match named {
            SequenceRef::Oid(oid) => {
                let id = sequence_of_oid(oid);
                return id
                    .and_then(|id| self.catalog.sequence_by_id(id))
                    .ok_or_else(|| {
                        let message = format!("could not open relation with OID {oid}");
                        Failure::new(SqlState::UndefinedTable, message)
                    });
            }
            SequenceRef::Name(name) => name,
        };
        if let Ok(oid) = name.trim().parse() {
            return self.find(SequenceRef::Oid(oid));
        }
        let found = self.catalog.relation_in(name)?;
        self.catalog.sequence(&found).ok_or_else(|| {
            if self.catalog.has_relation(&found) {
                Failure::new(
                    SqlState::WrongObjectType,
                    format!("\"{found}\" is not a sequence"),
                )
            } else {
                no_relation(name)
            }
        })
    }

    /// Does something with a sequence, through the statement's own entry for it.
    fn with<T>(&self, of: &NodeSequence, act: impl FnOnce(&mut Use) -> Result<T>) -> Result<T> {
        let mut uses = self.lock();
        let known = uses
            .iter()
            .position(|u| u.sequence.definition.id == of.definition.id);
        let at = known.unwrap_or_else(|| {
            let values = if self.is_trial {
                of.values.copy()
            } else {
                of.values.clone()
            };
            let position = values.position();
            uses.push(Use {
                sequence: NodeSequence {
                    definition: of.definition.clone(),
                    values,
                },
                last: 0,
                taken: Some((0, position)),
                is_set: false,
                remembered: self
                    .session
                    .sequences
                    .lock()
                    .values
                    .get(&of.definition.id)
                    .copied(),
            });
            uses.len() - 1
        });
        act(&mut uses[at])
    }

    /// Whether the statement has called `setval`. This matters for a retry of the statement, because the call cannot be
    /// undone.
    pub fn has_set(&self) -> bool {
        self.lock().iter().any(|used| used.is_set)
    }

    /// Prepares for a retry, which must not take an advisory lock or send a notification a second time.
    pub fn begin_again(&self) {
        self.locks.begin_again();
        self.notifications.take();
    }

    /// Like [`Calls::begin_again`]. It also undoes the statement's `nextval` calls, so that their values can be used again.
    /// A sequence is skipped if another statement has taken values from it since.
    pub fn give_back(&self) {
        self.begin_again();
        for used in self.lock().drain(..) {
            let NodeSequence { definition, values } = &used.sequence;
            if let Some((calls, before)) = used.taken {
                values.give_back(used.last, calls, before);
            }
            let mut session = self.session.sequences.lock();
            match used.remembered {
                Some(value) => session.values.insert(definition.id, value),
                None => session.values.remove(&definition.id),
            };
        }
    }

    /// Wraps a query's result stream so that clients see only durable `nextval` values. Each batch waits until its
    /// sequence values are reserved on disk.
    pub fn before(self: Arc<Self>, rows: Rows, worker: Rc<Worker>) -> Rows {
        let wait_reserved = move |batch| {
            let (calls, worker) = (self.clone(), worker.clone());
            async move { calls.wait_reserved(&worker).await.map(|()| batch) }
        };
        rows.and_then(wait_reserved).boxed_local()
    }

    /// Waits until the disk records that the statement's `nextval` values are used up. Clients must not see the values
    /// before that, because after a crash the sequence could return them again.
    pub async fn wait_reserved(&self, worker: &Rc<Worker>) -> Result<()> {
        if self.is_trial {
            return Ok(());
        }
        let due: Vec<(NodeSequence, u64)> = {
            let uses = self.lock();
            let is_due = |used: &&Use| !sequence::is_covered(worker, &used.sequence, used.last);
            let due = uses.iter().filter(is_due);
            due.map(|used| (used.sequence.clone(), used.last)).collect()
        };
        for (used, call) in due {
            sequence::cover(worker, used, call).await?;
        }
        Ok(())
    }
}

impl AdvisoryLocks for Calls {
    fn lock(&self, lock: AdvisoryLock, waits: bool) -> Result<bool> {
        if self.mode.reaches_others() {
            self.locks.lock(lock, waits)
        } else {
            Err(self.mode.refusal("an advisory lock"))
        }
    }

    fn unlock(&self, key: AdvisoryKey, is_shared: bool) -> bool {
        self.locks.unlock(key, is_shared)
    }

    fn unlock_all(&self) {
        self.locks.unlock_all();
    }
}

impl Notifications for Calls {
    fn notify(&self, channel: &str, payload: &str) -> Result<()> {
        if !self.mode.reaches_others() {
            return Err(self.mode.refusal("pg_notify()"));
        }
        let notification = notification(channel, payload)?;
        if self.is_trial {
            Ok(())
        } else {
            self.notifications.add(notification)
        }
    }
}

impl Sequences for Calls {
    fn next(&self, sequence: SequenceRef<'_>) -> Result<i64> {
        let sequence = self.find(sequence)?;
        self.check_writable(sequence, "nextval()")?;
        if !self.may_fill_identity(&sequence.definition) {
            let any = [Privilege::Usage, Privilege::Update];
            self.check_may(&sequence.definition, &any)?;
        }
        let value = self.with(sequence, |used| {
            let NodeSequence { definition, values } = &used.sequence;
            let taken = values.next(definition)?;
            used.taken = match used.taken {
                Some((0, _)) => Some((1, taken.before)),
                Some((calls, first)) if taken.call == used.last + 1 => Some((calls + 1, first)),
                // Others have called it in between.
                _ => None,
            };
            used.last = taken.call;
            Ok(taken.value)
        })?;
        if !self.is_trial {
            let mut session = self.session.sequences.lock();
            session.values.insert(sequence.definition.id, value);
            session.sequence = Some(sequence.definition.id);
        }
        Ok(value)
    }

    fn current(&self, sequence: SequenceRef<'_>) -> Result<i64> {
        let definition = &self.find(sequence)?.definition;
        self.check_may(definition, &[Privilege::Usage, Privilege::Select])?;
        let session = self.session.sequences.lock();
        let value = session.values.get(&definition.id).copied();
        value.ok_or_else(|| not_yet(&format!("currval of sequence \"{}\"", definition.name)))
    }

    fn last(&self) -> Result<i64> {
        let session = self.session.sequences.lock();
        let id = session.sequence;
        let id = id.filter(|id| self.catalog.sequence_by_id(*id).is_some());
        let value = id.and_then(|id| session.values.get(&id).copied());
        value.ok_or_else(|| not_yet("lastval"))
    }

    fn last_value(&self, sequence: SequenceRef<'_>) -> Result<Option<i64>> {
        let sequence = self.find(sequence)?;
        self.check_may(&sequence.definition, &[Privilege::Usage, Privilege::Select])?;
        let position = sequence.values.position();
        Ok(position.is_called.then_some(position.last_value))
    }

    fn set(&self, sequence: SequenceRef<'_>, value: i64, is_called: bool) -> Result<()> {
        budget::before_effect();
        let sequence = self.find(sequence)?;
        self.check_writable(sequence, "setval()")?;
        self.check_may(&sequence.definition, &[Privilege::Update])?;
        sequence.definition.check(value)?;
        self.with(sequence, |used| {
            used.last = used.sequence.values.set(Position {
                last_value: value,
                is_called,
            });
            used.taken = None;
            used.is_set = true;
            Ok(())
        })?;
        if is_called && !self.is_trial {
            let mut session = self.session.sequences.lock();
            session.values.insert(sequence.definition.id, value);
        }
        Ok(())
    }

    fn owned(&self, table: &str, column: &str) -> Result<Option<String>> {
        let name = self.catalog.relation_in(table)?;
        let collection = self.catalog.collection(&name);
        let collection = collection.ok_or_else(|| no_relation(table))?;
        let column = collection.column(column).ok_or_else(|| {
            Failure::new(
                SqlState::UndefinedColumn,
                format!("column \"{column}\" of relation \"{name}\" does not exist"),
            )
        })?;
        let mut owned = self.catalog.sequences_of(collection.id);
        let found = owned.find(|s| s.definition.owner.is_some_and(|o| o.column == column));
        Ok(found.map(|s| qualified(&s.definition.name)))
    }
}
