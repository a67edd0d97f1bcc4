//! Decides which statistics the planner may use for a scan. It has no other way to them (S1).

use nodedb_expr::rel::hints::ScanHints;
use nodedb_types::Collection;
use nodedb_types::access::{ObjectKind, Privilege};

use super::with::Effects;
use crate::catalog_tables::{ancestors, visible_statistics};
use crate::context::BindContext;

/// Returns the hints for a new scan of `table`. The statistics are hidden if a policy or a barrier view can hide rows from
/// the statement's role. They have only the row count unless that role itself may read the whole table without
/// masks.
pub(super) fn hints(context: &BindContext<'_>, effects: &Effects, table: &Collection) -> ScanHints {
    let catalog = &*context.catalog;
    let who = catalog.who();
    let may_read = |own: &Collection| {
        own.access
            .allows(ObjectKind::Table, &who)
            .has(Privilege::Select)
    };
    let statistics = match visible_statistics(catalog, table) {
        all if effects.hiding_views > 0 => all.map(|all| all.hidden()),
        all if table.masks_any(&who) => all.map(|all| all.without_values()),
        all if may_read(table) || ancestors(catalog, table).any(|own| may_read(&own)) => all,
        all => all.map(|all| all.without_values()),
    };
    let has_policies = |own: &Collection| own.policies.is_enabled;
    let may_hide = || {
        effects.hiding_views > 0
            || has_policies(table)
            || ancestors(catalog, table).any(|own| has_policies(&own))
    };
    ScanHints {
        statistics,
        is_oblivious: context.session.inputs.is_restricted && may_hide(),
        ..ScanHints::default()
    }
}
