//! What a bound statement depends on in its session, besides the role's id and the catalog.

use std::sync::Arc;

use nodedb_types::access::Authority;
use nodedb_types::name::SearchPath;
use nodedb_types::text::Style;
use nodedb_types::{Collection, CollectionId, Result};

use crate::name::denied;

/// The settings and the state of a session that decide how a statement is bound.
///
/// A prepared statement keeps a copy, and is bound again when the session's differs. The key of the plan cache has one
/// too. So a field that is added here can never make a session use a plan that was bound for another value (S1). The
/// binder must read such a fact nowhere else, unless it marks the statement as belonging to its session.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PlanInputs {
    /// The name of the current role. A renamed role keeps its id, and another role may then get its name.
    pub user: Arc<str>,
    /// The session's settings for converting values to and from text, such as its time zone.
    pub style: Style,
    /// The search path, in which names without a schema are looked up.
    pub path: Arc<SearchPath>,
    /// The setting `row_security`. If it is true, row policies filter rows. If it is false, a statement that is subject to
    /// a row policy fails instead.
    pub row_security: bool,
    /// Whether `session_replication_role` is `replica`. Foreign keys and ordinary triggers are off then.
    pub is_replica: bool,
    /// Whether the current role is the one as which a subscription applies changes. It may update identity columns, and can
    /// write only the tables that it owns.
    pub is_subscriber: bool,
    /// The setting `system_time`: the timestamp or commit number as of which the session reads system-versioned tables.
    /// `None` if it is not set.
    pub system_time: Option<Arc<str>>,
    /// Whether the allow lists of functions and relations apply. They do in a restricted session, except in code that runs
    /// as another role.
    pub is_restricted: bool,
    /// Whether a routine is running that a trigger, a check or a policy has called in a restricted session. Its statements
    /// fail if a row policy does, because missing rows could make the routine allow too much. It is also set while a
    /// restricted session runs a routine as another role.
    pub is_in_definition: bool,
    /// In a restricted session, the time zone and the formats that the database and the role give it. Stored definitions
    /// compute with these, whatever the client has set.
    pub default_style: Option<Style>,
    /// The time of the transaction, if the statement is a schema change or is nested in one.
    pub schema_change_us: Option<i64>,
    /// The ids of the triggers that do not fire, while an `UPDATE` runs under the setting `backfill_mode`. Otherwise `None`.
    pub skipped_triggers: Option<Arc<[CollectionId]>>,
}

impl Default for PlanInputs {
    fn default() -> PlanInputs {
        PlanInputs {
            user: Arc::default(),
            style: Style::default(),
            path: Arc::default(),
            row_security: true,
            is_replica: false,
            is_subscriber: false,
            system_time: None,
            is_restricted: false,
            is_in_definition: false,
            default_style: None,
            schema_change_us: None,
            skipped_triggers: None,
        }
    }
}

impl PlanInputs {
    /// Fails with 42501 if `who` would write another role's table in a subscription. Triggers and foreign keys are off there,
    /// and a trigger or a default must not gain that (L5).
    pub fn check_subscriber(&self, table: &Collection, who: &Authority) -> Result<()> {
        if !self.is_subscriber || table.access.is_owned_by(who) {
            return Ok(());
        }
        let detail = "In a subscription, a role can write only the tables that it owns.";
        Err(denied("table", &table.name).with_detail(detail))
    }

    /// Whether a restricted session runs a routine as another role, which can read what the client cannot.
    pub fn is_in_trusted_routine(&self) -> bool {
        self.is_in_definition && !self.is_restricted
    }

    /// Returns the bytes of heap memory that a copy keeps alive.
    pub fn bytes(&self) -> usize {
        self.path.bytes() + self.system_time.as_deref().map_or(0, str::len)
    }
}
