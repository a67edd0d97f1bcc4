//! Reads of change streams: those that end, and those that follow new commits.
//!
//! A read of the event plane knows the versions of the table that existed when it was opened. When
//! the table changes, a [`Follower`] ends that read before the change and opens the next one there,
//! so privileges are checked and policies are bound for the new definition.
//!
//! A bound policy also depends on the functions that it calls and the privileges that it asks about.
//! So a read under row policies is opened again after every change of the catalog (S1).

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::clock::Clock;
use nodedb_bridge::leaf_set::LeafSet;
use nodedb_bridge::port::{StreamRequest, StreamRows, TableVersion};
use nodedb_control::session::end_user;
use nodedb_control::session::{Session, authority};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::stream::{Captured, readable};
use nodedb_transaction::catalog::stream_history::{
    ANY_STREAM, FIRST_NUMBER, History, leaves_before, next_number,
};
use nodedb_transaction::shutdown;
use nodedb_types::access::{Authority, Policy};
use nodedb_types::schema::Stream;
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState};

use super::changes::Change;
use super::policy_functions::PolicyFunctions;
use super::visibility;

/// The error that ends a read whose role may no longer see what it saw.
pub(super) fn access_changed(stream: &str) -> Failure {
    let message = format!("privileges or row policies for change stream \"{stream}\" have changed");
    Failure::new(SqlState::InsufficientPrivilege, message)
        .with_hint("Read the table again, then open the stream again.")
}

/// One table of a change stream that the session's role may read, as defined in one catalog snapshot.
pub(super) struct Found {
    pub stream: Arc<Stream>,
    pub table: Arc<Collection>,
    pub history: History,
    pub leaves: LeafSet,
    /// Keeps the definitions of the table's types while it is read.
    _types: Vec<Arc<nodedb_expr::user_type::UserType>>,
    who: Arc<Authority>,
    /// Knows the wall times of the commits.
    pub clock: Arc<Clock>,
}

impl Found {
    /// Looks up the tables of the change stream `name`. Fails with 42704 if there is no such stream, and with 42501 if the
    /// role may not read it.
    pub fn all(session: &Session, catalog: &Snapshot, name: &str) -> Result<Vec<Found>> {
        end_user::check_beyond_routines(session)?;
        let who = session.who();
        let found = |Captured { stream, table }| Found {
            history: catalog.history(stream.id),
            leaves: catalog.leaves_of(&table),
            _types: nodedb_transaction::catalog::type_use::needed_by(catalog, &table),
            who: who.clone(),
            clock: session.worker().node.clock.clone(),
            stream,
            table,
        };
        Ok(readable(catalog, &who, name)?
            .into_iter()
            .map(found)
            .collect())
    }

    /// Looks up this table of the stream again in a newer catalog. Fails if the stream was dropped, or if the role's
    /// privileges or row policies have changed.
    pub fn again(&self, session: &Session, catalog: &Snapshot) -> Result<Found> {
        let name = self.stream.shown_name();
        let dropped = || {
            Failure::new(
                SqlState::UndefinedObject,
                format!("change stream \"{name}\" was dropped"),
            )
        };
        if catalog
            .stream(name)
            .is_none_or(|first| first.id != self.stream.first_id())
        {
            return Err(dropped());
        }
        let role = catalog.role_by_id(self.who.role);
        authority::may_connect(catalog, &*role.ok_or_else(shutdown::terminated)?)?;
        let mut all = Found::all(session, catalog, name)?.into_iter();
        let now = all
            .find(|now| now.stream.id == self.stream.id)
            .ok_or_else(dropped)?;
        if now.who != self.who || now.policies() != self.policies() {
            return Err(access_changed(name));
        }
        Ok(now)
    }

    /// Returns the table's schema versions, for decoding its change events from `since` on. Each version exposes only the
    /// columns and rows that the session's role may see. Set `follow` if the read outlives the statement, so that `now()`
    /// in row policies keeps advancing.
    pub fn versions(
        &self,
        session: &Session,
        since: CommitTs,
        follow: bool,
    ) -> Result<Vec<TableVersion>> {
        let seen = session.rows_seen(&self.table, follow)?;
        let filter = self.stream.options.filter.as_ref();
        let filter = filter
            .map(|condition| session.stream_filter(&self.table, condition))
            .transpose()?;
        let tests = [seen.as_ref(), filter.as_ref()];
        Ok(visibility::versions(
            &self.who,
            &self.stream,
            &self.table,
            &self.history,
            tests,
            since,
        ))
    }

    /// The row policies that restrict the role; `None` if it sees all rows.
    pub fn policies(&self) -> Option<&[Policy]> {
        let policies = &self.table.policies;
        let is_guarded = policies.hold_for(&self.table.access, &self.who);
        is_guarded.then_some(&policies.all)
    }

    /// Fails with 55000 if the history does not go back to this commit.
    fn check_kept(&self, since: CommitTs) -> Result<()> {
        match self.history.first() {
            Some(oldest) if oldest.number > FIRST_NUMBER && since < oldest.commit_ts => {
                let message = "the requested events are no longer retained";
                Err(
                    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                        .with_detail(format!("The oldest position is {}.", oldest.commit_ts)),
                )
            }
            _ => Ok(()),
        }
    }

    /// Starts reading this table's change events from the commit timestamp `since`. With `follow`, the read continues with
    /// future commits. Fails with 55000 if `since` is beyond the newest commit, or among the commits that a restore or an
    /// accepted loss has undone.
    pub fn open(
        &self,
        session: &Session,
        since: Option<CommitTs>,
        follow: bool,
    ) -> Result<StreamRows> {
        let node = &session.worker().node;
        let versions = self.versions(session, since.unwrap_or_default(), follow)?;
        if let Some(since) = since {
            let newest = node.clock.now();
            if since.0 > newest.0.saturating_add(1) {
                let message = format!("position {since} is after the last commit");
                return Err(
                    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                        .with_detail(format!("The newest position is {newest}.")),
                );
            }
            if let Some(undone) = node.lineage.undone_at(since) {
                let message = format!("position {since} is among commits that were undone");
                let detail = format!(
                    "A restore, an older copy or an accepted loss has undone the commits after position {}.",
                    undone.kept
                );
                return Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_detail(detail)
                    .with_hint("Discard the changes that were read after that position, or read the table again."));
            }
            self.check_kept(since)?;
        }
        let reader = node.streams.get().ok_or_else(|| {
            let message = "change streams are not served by this node";
            Failure::new(SqlState::CannotConnectNow, message)
        })?;
        // Each version but the last is ended by an entry.
        let later = &self.history[self.history.len() + 1 - versions.len()..];
        reader.open(StreamRequest {
            leaves: leaves_before(self.leaves.clone(), later),
            versions,
            retention_bytes: self.stream.retention_bytes,
            since,
            follow,
            delegate: session.delegate(),
        })
    }
}

/// A read of a single-table change stream that keeps following new commits.
pub(super) struct Follower {
    session: Rc<Session>,
    /// The stream as it was when `rows` was opened.
    opened: Found,
    functions: PolicyFunctions,
    since: Option<CommitTs>,
    rows: StreamRows,
    /// The version of the catalog that was checked last.
    checked: u64,
    /// The last commit for which the row policies of `rows` are known to be current.
    current_until: CommitTs,
    /// The commit before which `rows` ends, once it is outdated.
    end: Option<CommitTs>,
}

impl Follower {
    pub async fn open(
        session: Rc<Session>,
        name: &str,
        since: Option<CommitTs>,
    ) -> Result<Follower> {
        let node = &session.worker().node;
        let current_until = node.clock.now();
        node.stream_commits
            .published(ANY_STREAM, current_until)
            .await;
        let catalog = session.worker().catalog.load();
        let opened = Found::all(&session, &catalog, name)?.remove(0);
        Ok(Follower {
            functions: PolicyFunctions::of(std::slice::from_ref(&opened), &catalog)?,
            rows: opened.open(&session, since, true)?,
            session,
            opened,
            since,
            checked: catalog.version(),
            current_until,
            end: None,
        })
    }

    /// Waits for the next events. Returns an empty list when `timeout` completes or the catalog changes. Fails if the
    /// stream is dropped, the session is terminated, or the role's access to the stream has changed.
    pub async fn next(&mut self, timeout: impl Future<Output = ()>) -> Result<Vec<Change>> {
        let worker = self.session.worker().clone();
        let node = &worker.node;
        let changed = worker.catalog.changed();
        let mut piece = Some(Ok(Vec::new()));
        if worker.catalog.version() == self.checked {
            tokio::select! {
                biased;
                () = self.session.cancel().terminated() => return Err(self.session.cancel().termination()),
                next = self.rows.next() => piece = next,
                () = changed => {}
                () = timeout => {}
            }
        }
        // Any schema change may restrict the reader, and its rows arrive before its catalog does.
        let newest = node.clock.now();
        node.stream_commits.published(ANY_STREAM, newest).await;
        let catalog = worker.catalog.load();
        let Some(events) = piece else {
            self.opened = self.check(&catalog)?;
            self.functions = PolicyFunctions::of(std::slice::from_ref(&self.opened), &catalog)?;
            self.since = self.since.max(self.end.take());
            self.rows = self.opened.open(&self.session, self.since, true)?;
            self.current_until = newest;
            return Ok(Vec::new());
        };
        if catalog.version() != self.checked {
            let now = self.check(&catalog)?;
            self.end_at_change(&now)?;
        } else if self.end.is_none() {
            self.current_until = newest;
        }
        let mut events = events?;
        events.retain(|event| self.end.is_none_or(|end| event.commit_ts < end));
        if !events.is_empty() {
            (self.functions).check(&catalog, self.opened.stream.shown_name())?;
        }
        Ok(Change::all(&self.opened, &catalog, events))
    }

    /// The stream as it is now. Fails unless the role may still see what it saw.
    fn check(&mut self, catalog: &Snapshot) -> Result<Found> {
        let now = self.opened.again(&self.session, catalog)?;
        self.checked = catalog.version();
        Ok(now)
    }

    /// Ends the open read before the first commit for which its table definition or its row policies may be outdated.
    fn end_at_change(&mut self, now: &Found) -> Result<()> {
        if self.end.is_some() {
            return Ok(());
        }
        let unknown = next_number(&self.opened.history);
        let change = now.history.iter().find(|entry| entry.number >= unknown);
        if change.is_some_and(|change| change.number > unknown) {
            now.check_kept(CommitTs(0))?;
        }
        let of_table = change.map(|change| change.commit_ts);
        let of_policies = now.policies().map(|_| CommitTs(self.current_until.0 + 1));
        self.end = of_table.into_iter().chain(of_policies).min();
        if let Some(end) = self.end {
            self.rows.end_before(end);
        }
        Ok(())
    }
}
