//! Reads the events of all tables that a slot's client gets, and passes whole commits to a plugin.
//!
//! One request to the event plane covers all these tables, so the log is read once. The changes of a commit are counted
//! before the first is sent, because their LSNs count backwards from the commit (L2).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures::SinkExt;
use futures::channel::mpsc;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::event::WriteEvent;
use nodedb_bridge::port::{EventPosition, FeedPage, FeedRequest};
use nodedb_bridge::runtime;
use nodedb_control::session::Session;
use nodedb_transaction::catalog::replication_history::Truncation;
use nodedb_transaction::catalog::slot;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::shutdown;
use nodedb_types::replication::PgLsn;
use nodedb_types::replication::lsn::COMMIT_CHANGES_MAX;
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState};

use super::commit::Commit;
use super::pgoutput::PgOutput;
use super::plugin::{BinaryEncoder, Options, Output, Plugin, Values, Writer, passable};
use super::route::{Change, Route};
use super::slot::{OpenSlot, check_allowed};
use super::timeline::{Definitions, Source, Timeline, horizon};
use super::wal2json::Wal2Json;
use crate::consumer::feeds::ask;

/// The bytes of messages that are passed on together.
const CHUNK_BYTES: usize = 64 << 10;
/// How often an idle reader follows the clock, in nanoseconds.
const IDLE_NS: u64 = 500_000_000;

/// Some messages of the plugin. They may end inside a commit.
pub struct Chunk {
    pub messages: Vec<Output>,
    /// All commits that end at or before it are in this chunk or an earlier one.
    pub position: PgLsn,
    pub has_caught_up: bool,
}

/// Where a reading ends.
#[derive(Clone, Copy)]
pub struct Limit {
    /// The first commit that is not read.
    pub before: CommitTs,
    /// No commit begins after so many messages.
    pub messages: u64,
}

impl Limit {
    pub const NONE: Limit = Limit {
        before: CommitTs(u64::MAX),
        messages: u64::MAX,
    };
}

pub struct Decoder<'a> {
    session: &'a Session,
    slot: &'a OpenSlot,
    deadline: &'a Deadline,
    plugin: Box<dyn Plugin>,
    out: Writer,
    chunks: mpsc::Sender<Chunk>,
    /// The first commit whose messages are not all written.
    position: CommitTs,
    /// What is left of the limit.
    limit: Limit,
}

/// The routes of one span of the timeline.
struct Routes {
    until: CommitTs,
    /// In the order in which their tables were created.
    all: Vec<Route>,
    /// The index in `all` of each collection's route.
    indexes: BTreeMap<CollectionId, usize>,
    collections: Arc<[CollectionId]>,
    /// The tables that the span's only commit has truncated.
    truncated: Vec<Route>,
    truncation: Truncation,
    is_one_commit: bool,
}

impl Routes {
    /// Advances the timeline to the span that begins at `from`.
    fn new(timeline: &mut Timeline, from: CommitTs, plugin: &dyn Plugin) -> Routes {
        let span = timeline.advance(from);
        let within = |all: &Definitions, source: &Source| {
            // The table may have had another parent in these definitions.
            let placed = all.tables.get(&source.version.table.first_id());
            let mut lineage = all.lineage(placed.unwrap_or(&source.version));
            lineage[0] = source.version.clone();
            let selection = plugin.select(all, &timeline.catalog, &lineage)?;
            Some(Route::new(source.clone(), lineage, selection))
        };
        // A commit may write a table, and then drop it, detach it or take it out of the publication.
        let route = |source: &Source| {
            let later = within(&timeline.definitions, source);
            let Some(then) = &source.earlier else {
                return later;
            };
            let before = &then.definitions.tables[&source.version.table.first_id()];
            let earlier = within(&then.definitions, source);
            match (
                earlier.map(|own| own.with_earlier_rules(&before.table)),
                later,
            ) {
                (earlier, _) if then.is_rerouted => earlier,
                (Some(earlier), Some(_)) if source.age > 0 => Some(earlier),
                (Some(earlier), Some(later)) => Some(later.with_deletes_of(earlier)),
                (earlier, later) => later.or(earlier),
            }
        };
        let (mut truncated, mut truncation) = (Vec::new(), Truncation::default());
        for (source, how) in &span.truncated {
            // As in PostgreSQL, a partition that is sent as its root has no message of its own.
            let is_sent = |own: &Route| {
                own.named().first_id() == own.table().first_id() && own.sends(|all| all.truncate)
            };
            if let Some(route) = route(source).filter(is_sent) {
                truncation.cascades |= how.cascades;
                truncation.restarts_identity |= how.restarts_identity;
                truncated.push(route);
            }
        }
        let mut all = Vec::from_iter(span.sources.iter().filter_map(route));
        let sent = BTreeSet::from_iter(truncated.iter().map(|own| own.named().first_id()));
        all.retain(|own| {
            let (named, earlier) = (own.named().first_id(), own.source.earlier.as_ref());
            let is_emptied = earlier.is_some_and(|then| then.truncated.contains(&named));
            !((own.source.is_emptied || is_emptied) && sent.contains(&named))
        });
        all.sort_by_key(|own| own.table().first_id());
        let indexes =
            BTreeMap::from_iter(all.iter().enumerate().map(|(at, own)| (own.table().id, at)));
        Routes {
            until: span.until,
            all,
            collections: indexes.keys().copied().collect(),
            indexes,
            truncated,
            truncation,
            is_one_commit: span.is_one_commit,
        }
    }
}

impl<'a> Decoder<'a> {
    /// Prepares to read a slot from `start`, or from its position if that is later. The messages go to `chunks`. Without an
    /// `encoder`, values cannot be sent in binary.
    pub fn new(
        session: &'a Session,
        slot: &'a OpenSlot,
        (start, options): (PgLsn, &Options),
        encoder: Option<BinaryEncoder>,
        deadline: &'a Deadline,
        chunks: mpsc::Sender<Chunk>,
    ) -> Result<Decoder<'a>> {
        let node = &session.worker().node;
        let now = node.clock.now();
        if start.next_commit().0 > now.0 + 1 {
            let message = format!("requested starting point {start} is ahead of this server");
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_detail(format!("The server is at {}.", PgLsn::after(now))),
            );
        }
        // Such a client has changes that this server no longer has.
        if let Some(undone) = node
            .lineage
            .undone_at(CommitTs(start.next_commit().0.saturating_sub(1)))
        {
            let message =
                format!("requested starting point {start} is among commits that were undone");
            let detail = format!(
                "A restore or an accepted loss has undone the commits after {}.",
                PgLsn::after(undone.kept)
            );
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(detail),
            );
        }
        Ok(Decoder {
            session,
            slot,
            deadline,
            plugin: match slot.slot.plugin {
                slot::Plugin::PgOutput => Box::new(PgOutput::new(options, encoder)?),
                slot::Plugin::Wal2Json => Box::new(Wal2Json::new(options, deadline.account(node))?),
            },
            out: Writer {
                commit_ts: now,
                committed_us: 0,
                left: 0,
                messages: Vec::new(),
                bytes: 0,
                values: Values::of(session),
                account: deadline.account(node),
            },
            chunks,
            position: slot.position().commit_ts.max(start.next_commit()),
            limit: Limit::NONE,
        })
    }

    /// All commits that end at or before the result are sent, or not wanted.
    pub fn position(&self) -> PgLsn {
        PgLsn::before(self.position)
    }

    /// Reads up to `limit`. Before a failure, the client gets the commits that came before it.
    pub fn run(mut self, limit: Limit) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.limit = limit;
            let read = self.deadline.guard(self.read()).await?;
            read.and(self.flush(true).await)
        })
    }

    fn is_at_limit(&self) -> bool {
        self.position >= self.limit.before || self.out.messages.len() as u64 >= self.limit.messages
    }

    async fn read(&mut self) -> Result<()> {
        let worker = self.session.worker();
        let (mut known, mut from) = (None::<(Timeline, Routes)>, EventPosition::at(self.position));
        while !self.is_at_limit() {
            let changed = worker.catalog.changed();
            let until = horizon(&worker.node).await.min(self.limit.before);
            known.take_if(|(own, _)| own.catalog.version() != worker.catalog.version());
            let (timeline, routes) = match &mut known {
                Some(known) => known,
                unknown => unknown.insert(self.load().await?),
            };
            if self.position >= routes.until {
                *routes = Routes::new(timeline, self.position, &*self.plugin);
                self.plugin.forget_routes();
            }
            if self.position < until {
                from = self
                    .read_commits(timeline, routes, from, until.min(routes.until))
                    .await?;
            }
            let has_caught_up = self.position >= until;
            self.flush(has_caught_up).await?;
            if has_caught_up && !self.is_at_limit() {
                let request = FeedRequest::Wait {
                    collections: routes.collections.to_vec(),
                    from: self.position,
                };
                let (events, changed) = (pin!(ask(worker, request)), pin!(changed));
                let (news, runtime) = (select(events, changed), &*worker.runtime);
                let waited = runtime::until(runtime, Some(runtime.now_ns() + IDLE_NS), news).await;
                if let Some(Either::Left((page, _))) = waited {
                    page?;
                }
            }
        }
        Ok(())
    }

    /// Loads the definitions from the position on, and checks the reader's rights again.
    async fn load(&mut self) -> Result<(Timeline, Routes)> {
        let (worker, account) = (self.session.worker(), self.out.account.clone());
        let mut timeline = Timeline::load(worker, self.position, account).await?;
        // Afterwards, because the records that a lost slot needs are deleted.
        self.slot.check_not_lost()?;
        check_allowed(self.session)?;
        let routes = Routes::new(&mut timeline, self.position, &*self.plugin);
        self.plugin.forget_routes();
        self.out.values = Values::of(self.session);
        Ok((timeline, routes))
    }

    async fn page(
        &self,
        routes: &Routes,
        from: EventPosition,
        until: CommitTs,
    ) -> Result<FeedPage> {
        if routes.collections.is_empty() {
            let (batches, next) = (Vec::new(), EventPosition::at(until));
            return Ok(FeedPage { batches, next });
        }
        let request = FeedRequest::Page {
            collections: routes.collections.clone(),
            from,
            until,
        };
        ask(self.session.worker(), request)
            .await
            .map_err(|failure| match failure.code() {
                SqlState::ObjectNotInPrerequisiteState => self.slot.lose(),
                _ => failure,
            })
    }

    /// Returns the changes that are sent for an event, each with the index of its route.
    fn select(
        &self,
        timeline: &Timeline,
        routes: &Routes,
        event: &WriteEvent,
    ) -> Result<[Option<(usize, Change)>; 2]> {
        let Some(&at) = routes.indexes.get(&event.collection) else {
            return Ok([None, None]);
        };
        let route = &routes.all[at];
        route.prepare(self.session, timeline)?;
        let changes = || route.changes(event, || self.committed_us(event.commit_ts));
        let changes = self.deadline.cancel.interruptible(changes)??;
        Ok(changes.map(|change| Some((at, change?))))
    }

    fn committed_us(&self, commit_ts: CommitTs) -> i64 {
        let times = self.session.worker().node.clock.wall_times();
        times.unix_us(commit_ts)
    }

    /// Reads pages until one leaves no commit open. Returns where the next page begins.
    async fn read_commits(
        &mut self,
        timeline: &Timeline,
        routes: &Routes,
        mut from: EventPosition,
        until: CommitTs,
    ) -> Result<EventPosition> {
        let account = self.out.account.clone();
        let begin = |commit_ts| Commit::new(commit_ts, account.clone());
        let mut open = routes.is_one_commit.then(|| begin(self.position));
        loop {
            let page = self.page(routes, from, until).await?;
            for event in page.batches.iter().flat_map(|batch| &batch.events) {
                if let Some(whole) = open.take_if(|own| own.commit_ts < event.commit_ts) {
                    self.send(timeline, routes, whole).await?;
                    if self.is_at_limit() {
                        return Ok(EventPosition::at(self.position));
                    }
                }
                for (at, change) in self.select(timeline, routes, event)?.into_iter().flatten() {
                    let commit = open.get_or_insert_with(|| begin(event.commit_ts));
                    commit.add(&routes.all, at, change)?;
                }
            }
            from = page.next;
            if let Some(whole) = open.take_if(|own| own.commit_ts < from.commit_ts) {
                self.send(timeline, routes, whole).await?;
            }
            self.position = open.as_ref().map_or(from.commit_ts, |own| own.commit_ts);
            if open.is_none() {
                return Ok(from);
            }
            self.flush(false).await?;
        }
    }

    /// Writes a commit whose changes were all added. One without changes has no messages.
    async fn send(
        &mut self,
        timeline: &Timeline,
        routes: &Routes,
        mut commit: Commit,
    ) -> Result<()> {
        let (commit_ts, end) = (commit.commit_ts, CommitTs(commit.commit_ts.0 + 1));
        let truncated = Vec::from_iter(&routes.truncated);
        let truncated = truncated.chunks(self.plugin.truncated_together());
        self.out.left = truncated.len() as u64 + commit.count(&routes.all);
        if self.out.left == 0 {
            self.position = end;
            return Ok(());
        }
        if self.out.left > COMMIT_CHANGES_MAX {
            return Err(too_large(commit_ts));
        }
        for route in &routes.truncated {
            route.prepare(self.session, timeline)?;
        }
        (self.out.commit_ts, self.out.committed_us) = (commit_ts, self.committed_us(commit_ts));
        self.plugin.begin(&mut self.out)?;
        for tables in truncated {
            self.plugin
                .truncate(tables, routes.truncation, &mut self.out)?;
            self.out.left -= 1;
        }
        match commit.take_sorted(&routes.all)? {
            Some(changes) => {
                for (at, change) in changes {
                    self.write(&routes.all[at], &change).await?;
                }
            }
            None => Box::pin(self.write_large(timeline, routes, &commit)).await?,
        }
        if self.out.left > 0 {
            return Err(miscounted());
        }
        self.plugin.commit(&mut self.out)?;
        self.position = end;
        Ok(())
    }

    /// Writes the changes of a commit that does not fit in memory.
    async fn write_large(
        &mut self,
        timeline: &Timeline,
        routes: &Routes,
        commit: &Commit,
    ) -> Result<()> {
        let end = CommitTs(commit.commit_ts.0 + 1);
        for round in commit.rounds(&routes.all) {
            let mut from = EventPosition::at(commit.commit_ts);
            while from.commit_ts < end {
                let page = self.page(routes, from, end).await?;
                for event in page.batches.iter().flat_map(|batch| &batch.events) {
                    for (at, change) in self.select(timeline, routes, event)?.into_iter().flatten()
                    {
                        let route = &routes.all[at];
                        let parts = commit.parts(&routes.all, at, change)?.into_iter().flatten();
                        for part in parts.filter(|part| part.round(route) == round) {
                            self.write(route, &part).await?;
                        }
                    }
                }
                from = page.next;
            }
        }
        Ok(())
    }

    async fn write(&mut self, route: &Route, change: &Change) -> Result<()> {
        let left = self.out.left.checked_sub(1).ok_or_else(miscounted)?;
        let (plugin, out) = (&mut self.plugin, &mut self.out);
        self.deadline
            .cancel
            .interruptible(|| plugin.change(route, change, out))??;
        self.out.left = left;
        if self.out.bytes >= CHUNK_BYTES {
            self.flush(false).await?;
            self.deadline.yield_now().await?;
        }
        Ok(())
    }

    /// Passes the messages on, with the position. It waits while the client is slow.
    async fn flush(&mut self, has_caught_up: bool) -> Result<()> {
        let chunk = Chunk {
            messages: std::mem::take(&mut self.out.messages),
            position: self.position(),
            has_caught_up,
        };
        self.out.bytes = 0;
        self.limit.messages = self
            .limit
            .messages
            .saturating_sub(chunk.messages.len() as u64);
        self.chunks
            .send(chunk)
            .await
            .map_err(|_| shutdown::terminated())
    }
}

/// Creates the error for a commit whose changes would get the LSNs of earlier ones (L2).
fn too_large(commit_ts: CommitTs) -> Failure {
    let message = format!("a commit has more than {COMMIT_CHANGES_MAX} changes");
    passable(
        Failure::new(SqlState::ProgramLimitExceeded, message),
        commit_ts,
    )
}

fn miscounted() -> Failure {
    Failure::internal("two readings of a commit have different changes")
}
