//! Replication slots as data.
//!
//! A slot is a consumer without a task: its client moves its position. The row in `sys.consumers` has the first commit that
//! may still be sent, and in `number` the LSN that the client has confirmed.
//!
//! A slot has no feeds. While a database has a slot that is not lost, all its tables that can be published emit events, and
//! its schema changes are recorded ([`super::replication_history`]).

use std::sync::Arc;

use nodedb_expr::publication::is_publishable;
use nodedb_types::access::Access;
use nodedb_types::replication::PgLsn;
use nodedb_types::{Collection, CollectionId, RelationName};

use super::Snapshot;
use super::consumer::Position;

#[derive(Clone, PartialEq, Debug)]
pub struct Slot {
    pub id: CollectionId,
    /// It is unique among all databases. Its schema part is empty.
    pub name: RelationName,
    pub plugin: Plugin,
    /// Whether it ends with the session that has created it.
    pub is_temporary: bool,
    pub state: State,
    /// As in PostgreSQL, a slot belongs to no role. The built-in superuser stands in.
    pub access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plugin {
    PgOutput,
    Wal2Json,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The tables may not emit events yet, so it has no starting point.
    Creating,
    Ready,
    /// What it needs was removed (L3). It can only be dropped.
    Lost,
}

impl Plugin {
    pub const ALL: [Plugin; 2] = [Plugin::PgOutput, Plugin::Wal2Json];

    pub fn name(self) -> &'static str {
        match self {
            Plugin::PgOutput => "pgoutput",
            Plugin::Wal2Json => "wal2json",
        }
    }

    pub fn named(name: &str) -> Option<Plugin> {
        Plugin::ALL.into_iter().find(|own| own.name() == name)
    }
}

impl State {
    pub(super) const ALL: [State; 3] = [State::Creating, State::Ready, State::Lost];

    pub(super) fn name(self) -> &'static str {
        match self {
            State::Creating => "creating",
            State::Ready => "ready",
            State::Lost => "lost",
        }
    }
}

impl Slot {
    /// Converts a name to its key in the catalog.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }

    /// Whether it must be removed as soon as no session holds it.
    pub fn needs_session(&self) -> bool {
        self.is_temporary || self.state == State::Creating
    }
}

impl Position {
    /// The position of a slot whose client has confirmed `lsn`.
    pub fn confirmed_at(lsn: PgLsn) -> Position {
        Position {
            number: lsn.0,
            ..Position::at(lsn.next_commit())
        }
    }

    /// Returns the LSN that a slot's client has confirmed.
    pub fn confirmed(&self) -> PgLsn {
        PgLsn(self.number)
    }

    /// Moves the position of a slot to `to`. Neither of its parts goes back.
    pub fn raise_slot(&mut self, to: &Position) {
        self.commit_ts = self.commit_ts.max(to.commit_ts);
        self.number = self.number.max(to.number);
    }
}

impl Snapshot {
    /// Iterates over the slots that are not lost.
    pub fn live_slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.all_slots().filter(|own| own.state != State::Lost)
    }

    pub fn has_live_slots(&self) -> bool {
        self.live_slots().next().is_some()
    }

    /// Whether a slot may read the events of this collection.
    pub fn is_replicated(&self, table: &Collection) -> bool {
        self.has_live_slots() && is_publishable(table) && !table.is_partitioned()
    }
}
