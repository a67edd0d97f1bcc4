//! Reads of consumer groups.
//!
//! Each call takes a batch and moves the group's position in the caller's transaction. The position row stays locked
//! until that ends. Other members skip a locked partition, so a partition has one reader at a time, and a rollback or a
//! crash gives the batch back. There is no list of members and no rebalancing.
//!
//! A statement that also reads tables only gets what its snapshot sees. Otherwise a join could miss the rows that were
//! committed with a message.

pub mod progress;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_control::session::Session;
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::catalog::group::{Group, Position, Source};
use nodedb_transaction::catalog::stream;
use nodedb_transaction::catalog::system::{GROUP_POSITIONS, part_key};
use nodedb_transaction::catalog::topic::{Message, Partition, Topic};
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::persist::{parts, store};
use nodedb_transaction::transaction::Command;
use nodedb_transaction::write::write_system;
use nodedb_types::limits::GROUP_BATCH_BYTES;
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState, Value};

use super::stream::changes::{self, Changes};

/// How often a waiting member tries again while other members hold the partitions that have messages.
const BUSY_NS: u64 = 50_000_000;
/// A group that finds no events moves its position this often, because the retention of a stream counts all writes.
const IDLE_MOVE_US: i64 = 10_000_000;

/// The state of a single read by a member of a consumer group. The read takes one batch.
pub(crate) struct Member<'a> {
    session: &'a Session,
    deadline: &'a Deadline,
    group: Arc<Group>,
    limit: u64,
    /// The snapshot of the calling statement, if that matters.
    pinned: Option<SnapshotGuard>,
}

/// The result of one look at the source.
enum Look {
    Rows(Vec<Vec<Value>>),
    /// Other members hold all that there is.
    Busy,
    /// Completes when there may be more.
    Empty(LocalBoxFuture<'static, ()>),
}

enum Reading {
    Topic(Arc<Collection>),
    Stream(String),
}

impl<'a> Member<'a> {
    /// Prepares to read up to `limit` events from the consumer group `group`. `reading` is the calling statement, if any.
    /// The read uses that statement's snapshot if the transaction cannot take a newer one, as in `REPEATABLE READ`.
    pub fn new(
        session: &'a Session,
        deadline: &'a Deadline,
        (group, limit): (&str, u64),
        reading: Option<Command>,
    ) -> Result<Member<'a>> {
        let found = session.catalog().group(group).cloned().ok_or_else(|| {
            Failure::new(
                SqlState::UndefinedObject,
                format!("consumer group \"{group}\" does not exist"),
            )
            .with_hint("Create it with CREATE CONSUMER GROUP.")
        })?;
        if !found.access.is_owned_by(&session.who()) {
            return Err(nodedb_expr::name::denied("consumer group", group));
        }
        let transaction = session
            .transaction()
            .ok_or_else(|| Failure::internal("a call outside of a transaction"))?;
        let is_pinned =
            transaction.isolation() != Isolation::ReadCommitted || transaction.has_tables_in_use();
        let pinned = is_pinned
            .then(|| reading.map_or_else(|| transaction.snapshot(), |command| command.snapshot()));
        Ok(Member {
            session,
            deadline,
            group: found,
            limit,
            pinned,
        })
    }

    pub async fn consume_topic(&self, name: &str, wait_ns: u64) -> Result<Vec<Vec<Value>>> {
        let catalog = self.session.catalog();
        let table = catalog.require(&catalog.relation_in(name)?)?;
        Topic::require(table)?;
        topic::may_read(&catalog, &self.session.who(), table)?;
        self.check_source(Source::Topic(table.id), &table.name)?;
        self.consume(&Reading::Topic(table.clone()), wait_ns).await
    }

    pub async fn consume_stream(&self, name: &str, wait_ns: u64) -> Result<Vec<Vec<Value>>> {
        let tables = stream::readable(&self.session.catalog(), &self.session.who(), name)?;
        self.check_source(Source::Stream(tables[0].stream.id), name)?;
        self.consume(&Reading::Stream(name.to_owned()), wait_ns)
            .await
    }

    fn check_source(&self, source: Source, name: &str) -> Result<()> {
        if self.group.source == source {
            return Ok(());
        }
        let message = format!(
            "consumer group \"{}\" does not read \"{name}\"",
            self.group.name
        );
        Err(Failure::new(SqlState::WrongObjectType, message))
    }

    async fn consume(&self, source: &Reading, wait_ns: u64) -> Result<Vec<Vec<Value>>> {
        let (node, runtime) = (&self.session.worker().node, &self.session.worker().runtime);
        let (status, end_ns) = (
            node.sessions.consumers.of(self.group.id),
            runtime.now_ns() + wait_ns,
        );
        loop {
            let is_last = runtime.now_ns() >= end_ns;
            let look = match source {
                _ if status.is_paused() || self.limit == 0 => Ok(Look::Busy),
                Reading::Topic(topic) => self.look_at_topic(topic).await,
                Reading::Stream(name) => self.look_at_stream(name, is_last).await,
            };
            let news = match look.inspect_err(|failure| status.note(Err(failure)))? {
                Look::Rows(rows) => {
                    status.note(Ok(rows.len() as u64));
                    return Ok(rows);
                }
                _ if is_last => return Ok(Vec::new()),
                Look::Busy => {
                    self.deadline
                        .guard(runtime.sleep_until(end_ns.min(runtime.now_ns() + BUSY_NS)))
                        .await?;
                    continue;
                }
                Look::Empty(news) => news,
            };
            let woken = self
                .deadline
                .guard(select(news, runtime.sleep_until(end_ns)))
                .await?;
            if matches!(woken, Either::Left(_)) && self.pinned.is_some() {
                // The next statement sees it.
                return Ok(Vec::new());
            }
        }
    }

    fn horizon(&self) -> SnapshotGuard {
        self.pinned
            .clone()
            .unwrap_or_else(|| self.session.worker().slot.acquire())
    }

    /// The newest positions, with those that the transaction has moved.
    async fn positions(&self) -> Result<Vec<Position>> {
        let context = self.session.writing_context(self.deadline)?;
        let (statement, _snapshot) = context.snapshot();
        let rows = parts::rows(&context.worker, &statement, GROUP_POSITIONS, self.group.id).await?;
        rows.iter().map(|row| Position::read(row)).collect()
    }

    /// Locks a partition and returns its position. `None` if another transaction has it.
    async fn try_lock(&self, partition: u16) -> Result<Option<Position>> {
        let mut context = self.session.writing_context(self.deadline)?;
        context.lock_timeouts = LockTimeouts {
            lock_timeout_ns: Some(0),
            preempts: false,
            deadlock_after_ns: None,
        };
        let command = context
            .require_command()?
            .transaction
            .command(context.lock_timeouts);
        let row = store::row_touch(&part_key(self.group.id, partition.into()))?;
        match write_system(&context, &command, GROUP_POSITIONS, vec![row]).await {
            Err(failure) if failure.code() == SqlState::LockNotAvailable => Ok(None),
            Err(failure) => Err(failure),
            Ok(_) => Ok(self.positions().await?.get(usize::from(partition)).copied()),
        }
    }

    fn now_us(&self) -> i64 {
        self.session.worker().node.clock.time().unix_us()
    }

    async fn move_to(&self, partition: u16, to: Position) -> Result<()> {
        let context = self.session.writing_context(self.deadline)?;
        let to = Position {
            moved_us: self.now_us(),
            ..to
        };
        let row = store::row_replace(GROUP_POSITIONS, &to.row(self.group.id, partition))?;
        write_system(
            &context,
            context.require_command()?,
            GROUP_POSITIONS,
            vec![row],
        )
        .await
        .map(drop)
    }

    async fn look_at_topic(&self, table: &Collection) -> Result<Look> {
        let worker = self.session.worker();
        let mut news = worker.node.topics.subscribe(table.id);
        let horizon = self.horizon();
        let statement = worker.statement_for(self.session.claimant(), horizon.snapshot());
        let retained = topic::partitions_at(worker, &statement, table).await?;
        let mut waiting: Vec<_> = (0u16..)
            .zip(self.positions().await?)
            .zip(&retained)
            .collect();
        waiting.retain(|((_, position), retained)| position.next < retained.next);
        // The partition that has waited longest comes first.
        waiting.sort_by_key(|((_, position), _)| position.moved_us);
        let (mut rows, mut bytes, mut is_busy) = (Vec::new(), 0, false);
        for ((partition, _), retained) in waiting {
            let left = self.limit - rows.len() as u64;
            if left == 0 || bytes >= GROUP_BATCH_BYTES {
                break;
            }
            let Some(Position { next, .. }) = self.try_lock(partition).await? else {
                is_busy = true;
                continue;
            };
            topic::check_retained(table, (partition, retained), next).map_err(|failure| {
                let (group, first) = (
                    nodedb_types::quote::quoted(&self.group.name),
                    retained.first,
                );
                failure.with_hint(format!(
                    "To skip them, reset the group {group} to {first} in that partition."
                ))
            })?;
            let offsets = next..next.saturating_add_unsigned(left);
            let messages =
                topic::read_at(worker, &statement, table, (partition, retained), offsets).await?;
            self.move_to(partition, Position::at(next + messages.len() as i64))
                .await?;
            bytes += messages
                .iter()
                .map(|message| size_of::<Message>() + message.bytes())
                .sum::<usize>();
            rows.extend(messages.into_iter().map(Message::into_row));
        }
        if !rows.is_empty() {
            return Ok(Look::Rows(rows));
        }
        if self.pinned.is_some() && !is_busy && !is_caught_up(worker, table, &retained).await? {
            // Published after the snapshot, and before the subscription.
            return Ok(Look::Rows(rows));
        }
        Ok(if is_busy {
            Look::Busy
        } else {
            Look::Empty(async move { news.changed().await.unwrap_or_default() }.boxed_local())
        })
    }

    /// `is_last`: the member does not wait after this look.
    async fn look_at_stream(&self, name: &str, is_last: bool) -> Result<Look> {
        let horizon = self.horizon();
        let Some(seen) = self.positions().await?.pop() else {
            return Ok(Look::Busy);
        };
        let (mut rows, mut to) = self.take_events(name, seen, &horizon).await?;
        if rows.is_empty() && !is_last {
            let after = CommitTs((horizon.snapshot().0 + 1).max(seen.next as u64));
            return changes::news(self.session, name, after).map(Look::Empty);
        }
        if rows.is_empty() && self.now_us() - seen.moved_us < IDLE_MOVE_US {
            return Ok(Look::Busy);
        }
        let Some(position) = self.try_lock(0).await? else {
            return Ok(Look::Busy);
        };
        if position != seen {
            (rows, to) = self.take_events(name, position, &horizon).await?;
        }
        self.move_to(0, to).await?;
        Ok(if rows.is_empty() {
            Look::Busy
        } else {
            Look::Rows(rows)
        })
    }

    /// The next batch of a stream, and the position after it. A commit is split only if it does not fit a batch by itself.
    /// The stream's snapshot is never split, because it cannot be continued later.
    async fn take_events(
        &self,
        name: &str,
        from: Position,
        horizon: &SnapshotGuard,
    ) -> Result<(Vec<Vec<Value>>, Position)> {
        let end = horizon.snapshot().0 as i64 + 1;
        if from.next >= end {
            return Ok((Vec::new(), from));
        }
        let since = (from.next > 0).then_some(CommitTs(from.next as u64));
        let mut changes = self
            .deadline
            .guard(Changes::open(
                self.session,
                name,
                since,
                Some(horizon.clone()),
            ))
            .await??;
        let mut memory = Charge::new(self.deadline.account(&self.session.worker().node));
        // The position of the next event, and the number of rows before its commit.
        let (mut rows, mut at, mut whole) = (Vec::new(), from, 0);
        while let Some(piece) = self.deadline.guard(changes.next()).await?.transpose()? {
            for change in piece {
                let commit = change.commit_ts.0 as i64;
                let number = change.number() as i64;
                if commit == from.next && number <= from.events {
                    continue;
                }
                if commit != at.next {
                    (at, whole) = (Position::at(commit), rows.len());
                }
                // A large event gets a batch of its own.
                let is_full = rows.len() as u64 >= self.limit
                    || !rows.is_empty() && memory.bytes().max(change.bytes()) >= GROUP_BATCH_BYTES;
                if is_full && !change.is_of_snapshot() {
                    if whole > 0 {
                        rows.truncate(whole);
                        at.events = 0;
                    }
                    return Ok((rows, at));
                }
                at.events = number;
                memory.add(change.bytes())?;
                rows.push(change.into_row().into());
            }
        }
        Ok((rows, Position::at(end)))
    }
}

/// Whether nothing was published since the partitions were `seen`.
async fn is_caught_up(worker: &Worker, table: &Collection, seen: &[Partition]) -> Result<bool> {
    let now = topic::partitions(worker, table).await?;
    Ok(now
        .iter()
        .zip(seen)
        .all(|(now, seen)| now.next == seen.next))
}
