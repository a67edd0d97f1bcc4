//! The views of the node's state: locks, cursors, prepared statements, gaps of the log and `pg_stat_statements`. Control
//! has their rows. Also the time zones, and the roles with their passwords.

use std::sync::{Arc, LazyLock};

use nodedb_expr::catalog::{Catalog, StateView, SubscriptionView};
use nodedb_expr::extension::STAT_STATEMENTS;
use nodedb_expr::name::PG_CATALOG;
use nodedb_types::Value;
use nodedb_types::datetime::{Interval, TimeZone};
use nodedb_types::role::{Right, Role};

use super::layout::Layout;
use super::pg_other::configuration;
use super::{NULL, Row, Snapshot, Table, named};

pub(super) static TABLES: &[Table] = &[
    named("ndb_log_gaps", |snapshot| {
        state(snapshot, StateView::LogGaps)
    }),
    named("pg_authid", roles),
    named("pg_cursors", |snapshot| state(snapshot, StateView::Cursors)),
    named("pg_locks", |snapshot| state(snapshot, StateView::Locks)),
    named("pg_prepared_statements", |snapshot| {
        state(snapshot, StateView::PreparedStatements)
    }),
    named("pg_shadow", users),
    named("pg_stat_statements", |snapshot| {
        state(snapshot, StateView::Statements)
    }),
    named("pg_stat_statements_info", |snapshot| {
        state(snapshot, StateView::StatementsInfo)
    }),
    named("pg_timezone_abbrevs", abbreviations),
    named("pg_timezone_names", time_zones),
    named("pg_subscription", |snapshot| {
        subscriptions(snapshot, SubscriptionView::Definitions)
    }),
    named("pg_subscription_rel", |snapshot| {
        subscriptions(snapshot, SubscriptionView::Tables)
    }),
    named("pg_stat_subscription", |snapshot| {
        subscriptions(snapshot, SubscriptionView::Workers)
    }),
    named("pg_stat_subscription_stats", |snapshot| {
        subscriptions(snapshot, SubscriptionView::Errors)
    }),
    named("ndb_subscription_status", |snapshot| {
        subscriptions(snapshot, SubscriptionView::Status)
    }),
];

static OF_EXTENSION: LazyLock<Vec<Layout>> = LazyLock::new(|| {
    let lines = include_str!("pg_stat_statements.txt").lines();
    lines
        .map(|line| Layout::read(line).expect("the file is well-formed"))
        .collect()
});

/// Returns the layout of a `pg_stat_statements` view, if that extension is installed. The view is in the extension's
/// schema, and is found under any search path.
pub(super) fn extension_view(
    schema: &str,
    name: &str,
    catalog: &dyn Catalog,
) -> Option<&'static Layout> {
    let layout = OF_EXTENSION.iter().find(|layout| *layout.name == *name)?;
    let all = catalog.extensions();
    let installed = all.iter().find(|own| *own.package == STAT_STATEMENTS)?;
    [PG_CATALOG, installed.name.schema()]
        .contains(&schema)
        .then_some(layout)
}

/// Whether `name` is one of the `pg_stat_statements` views (see [`extension_view`]). The extension need not be installed.
pub(super) fn is_extension_view(name: &str) -> bool {
    OF_EXTENSION.iter().any(|layout| *layout.name == *name)
}

/// Whether the `pg_catalog` table `name` contains password verifiers. Only superusers and members of
/// `pg_read_all_data` may read such a table.
pub fn is_secret(name: &str) -> bool {
    ["pg_authid", "pg_shadow"].contains(&name)
}

pub(super) fn state(snapshot: &Snapshot, view: StateView) -> Vec<Row> {
    snapshot.catalog.state(view, snapshot.session.process_id)
}

fn subscriptions(snapshot: &Snapshot, view: SubscriptionView) -> Vec<Row> {
    state(snapshot, StateView::Subscriptions(view))
}

fn verifier(role: &Role) -> Value {
    role.password.as_ref().map(ToString::to_string).into()
}

fn roles(snapshot: &Snapshot) -> Vec<Row> {
    let row = |role: Arc<Role>| {
        row! {
            oid: i64::from(role.id.0),
            rolname: &*role.name,
            rolsuper: role.has(Right::Superuser),
            rolinherit: role.has(Right::Inherit),
            rolcreaterole: role.has(Right::CreateRole),
            rolcreatedb: role.has(Right::CreateDb),
            rolcanlogin: role.has(Right::Login),
            rolreplication: role.has(Right::Replication),
            rolbypassrls: role.has(Right::BypassRls),
            rolconnlimit: role.connections_max.map_or(-1, |most| most as i32),
            rolpassword: verifier(&role),
            rolvaliduntil: role.valid_until.map_or(NULL, Value::TimestampTz),
        }
    };
    snapshot.catalog.roles().into_iter().map(row).collect()
}

fn users(snapshot: &Snapshot) -> Vec<Row> {
    let row = |role: Arc<Role>| {
        row! {
            usename: &*role.name,
            usesysid: i64::from(role.id.0),
            usecreatedb: role.has(Right::CreateDb),
            usesuper: role.has(Right::Superuser),
            userepl: role.has(Right::Replication),
            usebypassrls: role.has(Right::BypassRls),
            passwd: verifier(&role),
            valuntil: role.valid_until.map_or(NULL, Value::TimestampTz),
            useconfig: configuration(role.settings.get(&None)),
        }
    };
    let roles = snapshot.catalog.roles().into_iter();
    roles
        .filter(|role| role.has(Right::Login))
        .map(row)
        .collect()
}

fn offset(seconds: i32) -> Value {
    Value::Interval(Interval {
        micros: i64::from(seconds) * 1_000_000,
        ..Interval::default()
    })
}

fn time_zones(snapshot: &Snapshot) -> Vec<Row> {
    let now = snapshot.catalog.now_us().div_euclid(1_000_000);
    let row = |zone: TimeZone| {
        let (seconds, abbreviation) = zone.at(now);
        row! {
            name: zone.name(),
            abbrev: &*abbreviation,
            utc_offset: offset(seconds),
            is_dst: zone.is_daylight(now),
        }
    };
    TimeZone::all().map(row).collect()
}

fn abbreviations(snapshot: &Snapshot) -> Vec<Row> {
    let now = snapshot.catalog.now_us().div_euclid(1_000_000);
    let row = |(word, seconds, is_daylight): (&str, i32, bool)| {
        row! { abbrev: word, utc_offset: offset(seconds), is_dst: is_daylight }
    };
    TimeZone::abbreviations(now).into_iter().map(row).collect()
}
