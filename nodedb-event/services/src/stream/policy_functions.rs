//! The functions with which the row policies of an open read were bound.
//!
//! A slow reader gets its events long after the read was opened. None may be sent under a function that was replaced
//! meanwhile, or under the old answer of a function such as `has_table_privilege` (S1).
//! The functions are found by the words of the policies, which errs on the side of too many.

use std::cell::Cell;
use std::sync::Arc;

use nodedb_expr::routine::{Routine, Words};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::principal::privileges::PrivilegeSet;
use nodedb_types::{Result, budget};

use super::reader::{Found, access_changed};

/// The built-in functions whose answers depend on grants and memberships.
const PRIVILEGE_FUNCTIONS: [&str; 10] = [
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_function_privilege",
    "has_schema_privilege",
    "has_sequence_privilege",
    "has_table_privilege",
    "has_tablespace_privilege",
    "pg_has_role",
    "row_security_active",
];

#[derive(Default)]
pub(super) struct PolicyFunctions {
    called: Vec<Arc<Routine>>,
    /// If the policies ask for privileges: these, and the last version of the catalog that is known to have them.
    privileges: Option<(PrivilegeSet, Cell<u64>)>,
}

impl PolicyFunctions {
    /// Finds the functions that the policies of `tables` may call for their reader, also through other functions.
    pub fn of(tables: &[Found], catalog: &Snapshot) -> Result<PolicyFunctions> {
        let policies = tables.iter().filter_map(Found::policies).flatten();
        let conditions = Vec::from_iter(policies.filter_map(|own| own.using.as_ref()));
        if conditions.is_empty() {
            return Ok(PolicyFunctions::default());
        }
        budget::scope(|| {
            let (mut words, mut called) = (Words::default(), Vec::new());
            conditions.iter().for_each(|own| words.add(&own.text));
            let mut others = Vec::from_iter(catalog.all_routines());
            loop {
                let known = called.len();
                called.extend(others.extract_if(.., |own| words.has(&own.name)).cloned());
                if called.len() == known {
                    let asks = PRIVILEGE_FUNCTIONS.iter().any(|own| words.has(own));
                    let privileges =
                        asks.then(|| (PrivilegeSet::of(catalog), catalog.version().into()));
                    return Ok(PolicyFunctions { called, privileges });
                }
                called[known..]
                    .iter()
                    .for_each(|own| words.add_routine(own));
            }
        })
    }

    /// Fails with 42501 if one of the functions was replaced or altered, or may have another answer.
    pub fn check(&self, catalog: &Snapshot, stream: &str) -> Result<()> {
        let has_changed =
            |old: &Arc<Routine>| catalog.routine_by_id(old.id).is_some_and(|now| now != old);
        if self.called.iter().any(has_changed) {
            return Err(access_changed(stream));
        }
        if let Some((facts, checked)) = &self.privileges
            && checked.get() != catalog.version()
        {
            if facts.differ_from(&PrivilegeSet::of(catalog)) {
                return Err(access_changed(stream));
            }
            checked.set(catalog.version());
        }
        Ok(())
    }
}
