//! The functions with which the row policies of an open read were bound.
//!
//! A slow reader gets its events long after the read was opened. None may be sent under a function that was replaced
//! meanwhile (S1). The functions are found by the words of the policies, which errs on the side of too many.

use std::sync::Arc;

use nodedb_expr::routine::{Routine, Words};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::{Result, budget};

use super::reader::{Found, access_changed};

#[derive(Default)]
pub(super) struct PolicyFunctions(Vec<Arc<Routine>>);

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
                    return Ok(PolicyFunctions(called));
                }
                called[known..]
                    .iter()
                    .for_each(|own| words.add_routine(own));
            }
        })
    }

    /// Fails with 42501 if one of the functions was replaced or altered.
    pub fn check(&self, catalog: &Snapshot, stream: &str) -> Result<()> {
        let has_changed =
            |old: &Arc<Routine>| catalog.routine_by_id(old.id).is_some_and(|now| now != old);
        if self.0.iter().any(has_changed) {
            return Err(access_changed(stream));
        }
        Ok(())
    }
}
