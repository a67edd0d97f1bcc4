//! Triggers, as the definition of their table or view stores them. Cores do not know them.

use std::sync::Arc;

use crate::schema::{Column, Engine, ReferenceTiming, View};
use crate::{Collection, CollectionId, DataType, SchemaVersion};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timing {
    Before,
    After,
    InsteadOf,
}

impl Timing {
    pub const ALL: [Timing; 3] = [Timing::Before, Timing::After, Timing::InsteadOf];

    /// The timing as SQL and `TG_WHEN` spell it, such as `BEFORE`.
    pub fn name(self) -> &'static str {
        match self {
            Timing::Before => "BEFORE",
            Timing::After => "AFTER",
            Timing::InsteadOf => "INSTEAD OF",
        }
    }
}

/// The kind of statement that fires a trigger. The variants are in the order in which PostgreSQL prints them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Event {
    Insert,
    Delete,
    Update,
    Truncate,
}

impl Event {
    pub const ALL: [Event; 4] = [Event::Insert, Event::Delete, Event::Update, Event::Truncate];

    /// The event as SQL and `TG_OP` spell it, such as `INSERT`.
    pub fn name(self) -> &'static str {
        match self {
            Event::Insert => "INSERT",
            Event::Delete => "DELETE",
            Event::Update => "UPDATE",
            Event::Truncate => "TRUNCATE",
        }
    }
}

/// The firing mode of a trigger, which `ALTER TABLE … ENABLE TRIGGER` sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Enabled,
    Disabled,
    /// `ENABLE REPLICA TRIGGER`: it fires only while `session_replication_role` is `replica`.
    Replica,
    Always,
}

impl State {
    pub const ALL: [State; 4] = [
        State::Enabled,
        State::Disabled,
        State::Replica,
        State::Always,
    ];

    /// The letter for this state in `pg_trigger.tgenabled`.
    pub fn letter(self) -> &'static str {
        match self {
            State::Enabled => "O",
            State::Disabled => "D",
            State::Replica => "R",
            State::Always => "A",
        }
    }

    /// Whether a trigger in this state fires while `session_replication_role` has its default.
    pub fn fires(self) -> bool {
        matches!(self, State::Enabled | State::Always)
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Trigger {
    /// The trigger's id, from the same id space as collections. It determines the OID, and does not change when the trigger
    /// or its table is renamed.
    pub id: CollectionId,
    pub name: Arc<str>,
    pub timing: Timing,
    /// The kinds of statement that fire the trigger, such as `INSERT`. They are sorted in the order of `Event`'s
    /// variants.
    pub events: Vec<Event>,
    /// The table columns that the trigger's `UPDATE OF` clause lists, by position. Empty if the trigger is not limited
    /// to updates of certain columns.
    pub columns: Vec<usize>,
    pub is_per_row: bool,
    /// Whether the trigger runs in the background after the commit, instead of within the writing statement.
    pub is_async: bool,
    /// The trigger's `WHEN` condition, as SQL that can refer to `old` and `new`.
    pub condition: Option<String>,
    /// The id of the function that the trigger calls.
    pub routine: CollectionId,
    pub arguments: Arc<[String]>,
    /// The name of the `OLD TABLE` transition table, if the trigger has one.
    pub old_table: Option<Arc<str>>,
    pub new_table: Option<Arc<str>>,
    /// For a constraint trigger, whether and how it is deferrable. `None` for other triggers.
    pub constraint: Option<ReferenceTiming>,
    pub state: State,
    pub comment: Option<String>,
}

/// The triggers of one table or view, sorted by name. They fire in this order.
pub type Triggers = Vec<Arc<Trigger>>;

impl Trigger {
    /// Whether the trigger fires synchronously for a statement of the kind `event`, such as `INSERT`. It is false for a
    /// disabled trigger, and for an async trigger, which runs after the commit.
    pub fn fires_on(&self, event: Event) -> bool {
        self.fires_in(false, event)
    }

    /// Like [`Trigger::fires_on`], in a session whose `session_replication_role` is `replica` if `is_replica`.
    pub fn fires_in(&self, is_replica: bool, event: Event) -> bool {
        let is_enabled = if is_replica {
            matches!(self.state, State::Replica | State::Always)
        } else {
            self.state.fires()
        };
        is_enabled && !self.is_async && self.events.contains(&event)
    }

    pub fn has_transition_tables(&self) -> bool {
        self.old_table.is_some() || self.new_table.is_some()
    }
}

impl View {
    /// Presents the view as a table with the same columns and triggers, for trigger code that expects a table. The
    /// result is only a definition, and has no storage.
    pub fn as_table(&self) -> Collection {
        let column = |(at, (name, data_type)): (usize, &(String, DataType))| {
            let mut column = Column::new(name, *data_type);
            column.default = self.defaults.get(&at).cloned();
            column
        };
        Collection {
            properties: Default::default(),
            id: self.id,
            name: self.name.clone(),
            engine: Engine::DocumentStrict,
            version: SchemaVersion(0),
            columns: self.columns.iter().enumerate().map(column).collect(),
            key: Vec::new(),
            key_name: None,
            added: None,
            checks: Vec::new(),
            references: Vec::new(),
            comments: Default::default(),
            at_commit: Default::default(),
            access: self.access.clone(),
            policies: Default::default(),
            triggers: self.triggers.clone(),
            is_audited: false,
            options: Vec::new(),
            materialized: None,
        }
    }

    /// Whether the view has an enabled `INSTEAD OF` trigger for this event.
    pub fn has_instead_of(&self, event: Event) -> bool {
        self.has_instead_of_in(false, event)
    }

    /// Like [`View::has_instead_of`], in a session whose `session_replication_role` is `replica` if `is_replica`.
    pub fn has_instead_of_in(&self, is_replica: bool, event: Event) -> bool {
        let mut all = self.triggers.iter();
        all.any(|own| own.timing == Timing::InsteadOf && own.fires_in(is_replica, event))
    }
}
