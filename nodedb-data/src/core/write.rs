//! Autocommit writes by full key on this core: all rows of a batch, or none.
//!
//! Each row is checked under a write intent on its key. A small batch is checked and appended in
//! one turn. A long one keeps its intents over several turns, so its checks stay valid. When it
//! meets a key that another owner has locked, it releases its own intents and begins again later.
//! So no two such writers wait for each other.
//!
//! A row may be logged and not applied yet. A decision that is based on it holds only if that
//! record becomes durable. The writer checks this before it appends, and before it answers without
//! an append ([`Dependencies`]).

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::event::EventOp;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::key_operation::needs_transaction;
use nodedb_bridge::plan::{OnConflict, OutputColumn, RowAction, RowWrite, WriteBatch};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::limits::{KEY_BYTES_MAX, ROW_BYTES_MAX};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CommitTs, Failure, Result, SchemaVersion, ShardId, SqlState, Surrogate};

use super::commit::{Draft, Part, Ticket, WorkKind};
use super::full_disk::allowance_of_parts;
use super::gather::CheckedRow;
use super::output::{Output, OutputRow};
use super::reply::Reply;
use super::state::{State, stale_schema};
use super::transaction::{check_before_images, locked};
use crate::chunks::SplitMap;
use crate::executor::Critical;
use crate::offload::Rewriter;
use crate::shard::effect::RowEffect;
use crate::shard::intent::{
    Dependencies, DependencyState, IntentOwner, IntentRow, KeyState, NewestVersion, Phase,
};
use crate::shard::table::Table;
use crate::wal::RecordKind;
use crate::wal::reserve::Allowance;

/// Units for checking a row.
const CHECK_UNITS: u32 = 10;

/// One row that a statement is about to write. The change has passed its checks, and a write intent locks the row.
pub struct PlannedRow {
    pub table: Rc<Table>,
    pub key: Arc<[u8]>,
    /// The newest version of the row, on which this change is based. `None` for a new row.
    pub base: Option<NewestVersion>,
    pub after: Option<Arc<[u8]>>,
    pub surrogate: Option<Surrogate>,
    /// Whether the row is only locked, and stays unchanged.
    pub is_held: bool,
}

/// Where each key stands among the rows.
type ByKey = SplitMap<(ShardId, Arc<[u8]>), usize>;

/// The write plan of a statement: its validated and locked row changes. If the plan is dropped before it is appended to the
/// WAL, the rows' write intents are released.
pub struct Plan<'a> {
    state: &'a State,
    /// [`State::index_added_ts`] before the first row was checked.
    index_added_ts: CommitTs,
    pub owner: Rc<IntentOwner>,
    pub rows: Vec<PlannedRow>,
    /// Where the rows of a batch of several are.
    by_key: Option<ByKey>,
    /// Rows that are only locked, until the others are logged.
    held: Vec<PlannedRow>,
    /// Whether the reply is sent without waiting for the WAL flush.
    pub is_lazy: bool,
}

/// A statement's row changes after they were appended to the WAL. They become durable with the next group commit.
pub struct Logged<'a> {
    plan: Plan<'a>,
    commit_ts: CommitTs,
    pub ticket: Rc<Ticket>,
}

impl Drop for Plan<'_> {
    fn drop(&mut self) {
        if self.owner.phase() != Phase::Planning {
            return;
        }
        self.owner.set_phase(Phase::Aborted);
        if self.rows.is_empty() && self.held.is_empty() {
            return;
        }
        for row in &self.rows {
            row.table.intents.borrow_mut().remove(&row.key, &self.owner);
        }
        self.release_held();
        self.state.changed.notify();
    }
}

impl State {
    /// Handles `Op::Write`: writes a batch of rows by key, either as an autocommit or inside an open transaction.
    pub async fn write(
        &self,
        statement: &Statement,
        batch: &mut WriteBatch,
        reply: &Reply,
    ) -> Result<()> {
        if let Some(transaction_ref) = &statement.transaction_ref {
            let written = Box::pin(self.write_within(statement, transaction_ref, batch, reply));
            return reply.send(Frame::Written(written.await?)).await;
        }
        loop {
            self.read_only.check()?;
            self.check_schema_versions(statement)?;
            let mut dependencies = Dependencies::default();
            let refused = match self.plan(batch, &mut dependencies).await {
                Ok(Some(plan)) if self.pays_for_old_rows(statement, &plan) => {
                    Some(needs_transaction())
                }
                Ok(Some(plan)) if plan.changes() => {
                    let logged = self.log_plan(plan, &dependencies, statement);
                    match logged.await? {
                        Some(logged) => return self.answer(logged, statement, batch, reply).await,
                        None => continue,
                    }
                }
                Ok(Some(_)) => None,
                Ok(None) => {
                    self.wait_for(self.changed.wait(), statement, reply).await?;
                    continue;
                }
                Err(failure) => Some(failure),
            };
            // Nothing is to be logged, so nothing else makes this answer wait for the rows it
            // depends on.
            if self.are_durable(&dependencies, statement, reply).await? {
                return match refused {
                    Some(failure) => Err(failure),
                    None => reply.send(Frame::Written(0)).await,
                };
            }
        }
    }

    /// Whether a budget must be charged for the rows that a plan replaces. Only an open transaction does that.
    fn pays_for_old_rows(&self, statement: &Statement, plan: &Plan<'_>) -> bool {
        self.maintenance.is_history_half_full.get()
            && statement.account.write_meter().is_some()
            && plan.rows.iter().any(|row| row.base.is_some())
    }

    /// Waits until the earlier writes that a write depends on are durable. Returns false if one of them was aborted; the
    /// dependent write must then be computed again.
    pub async fn are_durable(
        &self,
        dependencies: &Dependencies,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<bool> {
        loop {
            let changed = self.changed.wait();
            match dependencies.state() {
                DependencyState::Applied => return Ok(true),
                DependencyState::Lost => return Ok(false),
                DependencyState::Logged => self.wait_for(changed, statement, reply).await?,
            }
        }
    }

    /// Checks and locks all rows; `None` when another owner has locked one of them.
    async fn plan(
        &self,
        batch: &WriteBatch,
        dependencies: &mut Dependencies,
    ) -> Result<Option<Plan<'_>>> {
        let mut plan = Plan::new(self, batch.rows.len());
        plan.by_key = (batch.rows.len() > 1).then(SplitMap::default);
        for row in &batch.rows {
            let table = self.table(row.shard, batch.collection)?;
            check_key(&row.key)?;
            let found = table.paged(|t| t.newest(&row.key, &plan.owner)).await?;
            let current = match found {
                KeyState::Locked if self.is_held_open(&table, &row.key) => return Err(locked()),
                KeyState::Locked => return Ok(None),
                KeyState::Applied => unreachable!("resolved by the table"),
                KeyState::Row(found) => {
                    dependencies.add(found.owner);
                    found.newest
                }
                KeyState::Own(_) => plan.own(row),
            };
            // The values of a deleted row may be freed before they are sent.
            if batch.returning.is_some()
                && current.as_ref().is_some_and(|found| is_stub(&found.row))
            {
                return Err(needs_transaction());
            }
            plan.row(&table, row, current)?;
            self.spend(CHECK_UNITS).await;
        }
        Ok(Some(plan))
    }

    /// Whether an open client transaction has locked the row with this key. Such a lock can last a long time, so an
    /// autocommit write leaves the waiting to the control plane, where it can be cancelled.
    pub fn is_held_open(&self, table: &Table, key: &[u8]) -> bool {
        let holder = table.intents.borrow().holder(key);
        holder.is_some_and(|txn| self.open.borrow().contains_key(&txn))
    }

    /// Appends the records of a write plan to the WAL. Returns `None` if the write must be planned again, because an index
    /// was added or an earlier write that it depends on was aborted.
    pub async fn log_plan<'a>(
        &self,
        mut plan: Plan<'a>,
        dependencies: &Dependencies,
        statement: &Statement,
    ) -> Result<Option<Logged<'a>>> {
        if !plan.rows.iter().all(PlannedRow::changes) {
            let rows = std::mem::take(&mut plan.rows);
            (plan.rows, plan.held) = rows.into_iter().partition(PlannedRow::changes);
        }
        let owner = plan.owner.clone();
        self.give_surrogates(&mut plan.rows, &owner).await?;
        let parts = self.parts_of(&plan.rows).await;
        if parts.iter().any(|part| part.has_large) {
            return Err(needs_transaction());
        }
        if self.delays_checkpoint(&parts) {
            Box::pin(self.let_checkpoint_pass(&parts)).await;
        }
        let drafts = self.drafts(&parts, statement).await;
        // Schema changes are transactions. Other writes to system tables recur, and must not use up the reserve.
        let allowance = allowance_of_parts(&parts).min(Allowance::Deletion);
        self.reserve(drafts.iter().map(Draft::bytes).sum(), allowance)
            .await?;
        // From here to the append one turn: what is checked now is true then.
        if dependencies.state() == DependencyState::Lost
            || plan.index_added_ts != self.index_added_ts.get()
        {
            return Ok(None);
        }
        self.check_schema_versions(statement)?;
        check_before_images(&parts)?;
        self.check_parts_usable(&parts)?;
        self.check_memory(&parts, statement.account.claimant())?;
        if let Some(part) = parts.iter().find(|part| part.table.is_dropped()) {
            return Err(stale_schema(part.table.id));
        }
        let _whole = Critical;
        let (commit_ts, ticket) = plan.append(drafts, parts, statement)?;
        if !plan.held.is_empty() {
            plan.release_held();
            self.changed.notify();
        }
        Ok(Some(Logged {
            plan,
            commit_ts,
            ticket,
        }))
    }

    /// Answers a write that is logged, once it is durable and applied.
    async fn answer(
        &self,
        logged: Logged<'_>,
        statement: &Statement,
        batch: &WriteBatch,
        reply: &Reply,
    ) -> Result<()> {
        let Logged {
            mut plan,
            commit_ts,
            ticket,
        } = logged;
        self.finished(&ticket).await?;
        if let Some(columns) = &batch.returning {
            plan.send_rows(columns, commit_ts, statement, reply).await?;
        }
        reply.send(Frame::Written(plan.rows.len() as u64)).await?;
        self.drop_map(plan.by_key.take().unwrap_or_default()).await;
        self.drop_rows(std::mem::take(&mut plan.rows)).await;
        Ok(())
    }

    /// Builds the WAL records for the row changes in `parts`. The records have no commit timestamp yet.
    pub async fn drafts(&self, parts: &[Part], statement: &Statement) -> Vec<Draft> {
        let mut drafts = Vec::with_capacity(parts.len());
        for part in parts {
            let bytes: usize = part.effects.iter().map(RowEffect::encoded_bytes).sum();
            let mut payload = Vec::with_capacity(4 + bytes);
            self.encode(&part.effects, &mut payload).await;
            drafts.push(Draft {
                actor: statement.actor,
                schema: part.schema,
                collection: part.table.id,
                ..Draft::new(RecordKind::Rows, part.table.shard, payload)
            });
        }
        drafts
    }
}

impl<'a> Plan<'a> {
    pub fn new(state: &'a State, rows: usize) -> Plan<'a> {
        Plan {
            state,
            index_added_ts: state.index_added_ts.get(),
            owner: IntentOwner::new(None),
            rows: Vec::with_capacity(rows),
            by_key: None,
            held: Vec::new(),
            is_lazy: false,
        }
    }
}

impl Plan<'_> {
    fn release_held(&mut self) {
        for row in self.held.drain(..) {
            row.table.intents.borrow_mut().remove(&row.key, &self.owner);
        }
    }

    /// Whether the plan changes any row, so that there is something to log.
    pub fn changes(&self) -> bool {
        self.rows.iter().any(PlannedRow::changes)
    }

    /// The row as this batch has left it so far.
    fn own(&self, row: &RowWrite) -> Option<NewestVersion> {
        let by_key = self
            .by_key
            .as_ref()
            .expect("a batch of one row cannot meet its own intent");
        let planned = &self.rows[*by_key
            .get(&(row.shard, row.key.as_ref().into()))
            .expect("the owner's intent belongs to a checked row")];
        let base = planned.base.as_ref();
        planned.after.as_ref().map(|after| NewestVersion {
            // A row that is new here has no identity yet; only its content matters.
            surrogate: base.map_or(Surrogate::new(1).expect("not 0"), |b| b.surrogate),
            version: base.map_or(CommitTs::default(), |b| b.version),
            birth: base.map_or(CommitTs::default(), |b| b.birth),
            row: after.clone(),
        })
    }

    /// Decides what becomes of one row and places its write intent.
    fn row(
        &mut self,
        table: &Rc<Table>,
        row: &RowWrite,
        current: Option<NewestVersion>,
    ) -> Result<()> {
        let place = (row.shard, Arc::<[u8]>::from(row.key.as_ref()));
        let by_key = self.by_key.as_ref();
        let seen = by_key.and_then(|by_key| by_key.get(&place).copied());
        let now_us = self.state.now_us();
        let (is_again, mut rewriter) = (seen.is_some(), Rewriter::default());
        let after = decide(
            table,
            row,
            current.as_ref(),
            is_again,
            now_us,
            &mut rewriter,
        )?;
        // Control then runs the write as a transaction, which can lock the row and can be cancelled.
        if rewriter.is_pending() {
            return Err(locked());
        }
        let Some(after) = after else {
            return Ok(());
        };
        if let Some(new) = &after {
            if new.len() > ROW_BYTES_MAX {
                return Err(needs_transaction());
            }
            check_row(table, new)?;
        }
        let at = seen.unwrap_or_else(|| {
            if let Some(by_key) = &mut self.by_key {
                by_key.insert(place.clone(), self.rows.len());
            }
            self.rows.push(PlannedRow {
                table: table.clone(),
                key: place.1.clone(),
                base: current,
                after: None,
                surrogate: None,
                is_held: false,
            });
            self.rows.len() - 1
        });
        let planned = &mut self.rows[at];
        planned.after = after;
        planned.surrogate = planned.base.as_ref().map(|b| b.surrogate);
        let intents = table.intents.borrow();
        if intents.is_shared_against(&planned.key, &self.owner, &planned.intent_row()) {
            return Err(locked());
        }
        drop(intents);
        planned.put_intent(&self.owner);
        Ok(())
    }

    /// Takes the timestamp, appends the records and turns the intents into pending rows.
    fn append(
        &mut self,
        mut drafts: Vec<Draft>,
        parts: Vec<Part>,
        statement: &Statement,
    ) -> Result<(CommitTs, Rc<Ticket>)> {
        let commit_ts = self
            .state
            .next_ts(super::commit::event_rows(&parts), self.is_lazy);
        statement.note_commit(commit_ts);
        for draft in &mut drafts {
            draft.commit_ts = commit_ts;
        }
        for part in &parts {
            part.table.intents.borrow_mut().enter(&self.owner);
        }
        self.state.enter(&self.owner);
        *self.owner.payer.borrow_mut() = statement.account.throttle().cloned();
        let what = WorkKind::Rows {
            owner: self.owner.clone(),
            actor: statement.actor,
            parts,
            decides: None,
        };
        let appended = if self.is_lazy {
            self.state.append_lazily(&drafts, what)
        } else {
            self.state.append(&drafts, what)
        };
        match appended {
            Ok(ticket) => {
                self.owner.set_phase(Phase::Logged(commit_ts));
                Ok((commit_ts, ticket))
            }
            Err(failure) => {
                for row in &self.rows {
                    row.table.intents.borrow_mut().leave(&self.owner);
                }
                self.state.leave(&self.owner);
                Err(failure)
            }
        }
    }

    async fn send_rows(
        &self,
        columns: &Arc<[OutputColumn]>,
        commit_ts: CommitTs,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        let Some(first) = self.rows.first() else {
            return Ok(());
        };
        let mut output = Output::new(first.table.collection(), columns.clone())?;
        for row in &self.rows {
            let (version, bytes) = match (&row.after, &row.base) {
                (Some(after), _) => (commit_ts, after),
                (None, Some(base)) => (base.version, &base.row),
                (None, None) => continue,
            };
            output.push(&OutputRow {
                shard: row.table.shard,
                surrogate: row.surrogate.expect("a written row has its surrogate"),
                version,
                key: &row.key,
                row: bytes,
            })?;
            self.state.spend(crate::pace::ROW_READ).await;
            if output.is_full() {
                output.send(self.state, statement, reply).await?;
            }
        }
        output.send(self.state, statement, reply).await
    }
}

impl PlannedRow {
    /// False also for a row that the batch has made and deleted again.
    fn changes(&self) -> bool {
        !self.is_held && (self.base.is_some() || self.after.is_some())
    }

    pub fn intent_row(&self) -> IntentRow {
        IntentRow {
            surrogate: self.surrogate,
            birth: self.base.as_ref().map(|b| b.birth),
            row: self.after.clone(),
            is_whole: false,
        }
    }

    pub fn put_intent(&self, owner: &Rc<IntentOwner>) {
        let mut intents = self.table.intents.borrow_mut();
        intents.put(&self.key, owner, self.intent_row());
    }
}

impl CheckedRow for PlannedRow {
    fn table(&self) -> &Rc<Table> {
        &self.table
    }

    fn schema(&self) -> SchemaVersion {
        self.table.collection().version
    }

    fn surrogate(&self) -> Option<Surrogate> {
        self.surrogate
    }

    fn name(&mut self, surrogate: Surrogate, owner: &Rc<IntentOwner>) {
        self.surrogate = Some(surrogate);
        self.put_intent(owner);
    }

    fn effect(&self) -> RowEffect {
        row_effect(
            &self.table,
            &self.key,
            self.base.as_ref(),
            self.after.as_ref(),
            self.surrogate,
        )
    }
}

/// Describes a row change as an insert, update or delete, for the WAL. `base` is the old version (`None` for an
/// insert), and `after` is the new row (`None` for a delete). They must not both be `None`.
pub fn row_effect(
    table: &Table,
    key: &Arc<[u8]>,
    base: Option<&NewestVersion>,
    after: Option<&Arc<[u8]>>,
    surrogate: Option<Surrogate>,
) -> RowEffect {
    let op = match (base, after) {
        (None, _) => EventOp::Insert,
        (Some(_), Some(_)) => EventOp::Update,
        (Some(_), None) => EventOp::Delete,
    };
    RowEffect {
        op,
        surrogate: surrogate.expect("a row has its id before it is logged"),
        birth: base.map(|b| b.birth),
        key: key.clone(),
        after: after.cloned().unwrap_or_else(|| Arc::from([])),
        before: base.filter(|_| table.emits()).map(|b| b.row.clone()),
    }
}

/// Computes what the write `row` does to the existing row `current`. Returns `None` for no change, `Some(None)` for a
/// delete, and otherwise the new row.
///
/// `again` is true if the same write request has already written this key. If `current` has expired by `now_us`, it is
/// treated as absent.
pub fn decide(
    table: &Table,
    row: &RowWrite,
    current: Option<&NewestVersion>,
    again: bool,
    now_us: i64,
    rewriter: &mut Rewriter,
) -> Result<Option<Option<Arc<[u8]>>>> {
    let current = match current {
        Some(newest) if table.is_expired(&newest.row, now_us)? => None,
        current => current,
    };
    let mut rewrite =
        |with: &Arc<dyn RowRewrite>, current: &NewestVersion, proposed: Option<&[u8]>| {
            Ok(match rewriter.rewrite(with, &current.row, proposed)? {
                Rewrite::Keep => None,
                Rewrite::Replace(new) => Some(Some(new.into())),
                Rewrite::Delete => Some(None),
            })
        };
    match (&row.action, current) {
        (RowAction::Insert { row, .. }, None) | (RowAction::Put { row }, _) => {
            Ok(Some(Some(row.as_ref().into())))
        }
        (
            RowAction::Insert {
                row: new,
                on_conflict,
            },
            Some(current),
        ) => match on_conflict {
            OnConflict::Fail => Err(table.collection().duplicate_key(&row.key)),
            OnConflict::Nothing => Ok(None),
            OnConflict::Rewrite(_) if again => Err(Failure::new(
                SqlState::CardinalityViolation,
                "ON CONFLICT DO UPDATE command cannot affect row a second time",
            )
            .with_hint(
                "Ensure that no rows proposed for insertion within the same command have \
                 duplicate constrained values.",
            )),
            OnConflict::Rewrite(with) => rewrite(with, current, Some(new)),
        },
        (RowAction::Rewrite(with), Some(current)) => rewrite(with, current, None),
        (RowAction::Rewrite(_), None) => Ok(None),
    }
}

/// Fails with 54000 if an encoded primary key is longer than `KEY_BYTES_MAX` bytes.
pub fn check_key(key: &[u8]) -> Result<()> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::ProgramLimitExceeded,
        format!(
            "the key takes {} bytes, the limit is {KEY_BYTES_MAX}",
            key.len()
        ),
    ))
}

/// Fails with 54000 if the encoded row is larger than `ROW_BYTES_MAX`. Also fails if one of the table's indexes rejects
/// the row.
pub fn check_row(table: &Table, row: &[u8]) -> Result<()> {
    if row.len() > ROW_BYTES_MAX {
        return Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            format!(
                "the row takes {} bytes, the limit is {ROW_BYTES_MAX}",
                row.len()
            ),
        ));
    }
    let view = RowView::new(row)?;
    if !table.is_indexed() {
        return Ok(());
    }
    table
        .indexes()
        .iter()
        .try_for_each(|index| index.check_row(&view))
}
