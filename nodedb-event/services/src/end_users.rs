//! The rows of `ndb_auth_providers`, `ndb_auth_secrets`, `ndb_restricted_access`, `ndb_budgets` and `ndb_budget_use`.

use std::collections::BTreeSet;

use nodedb_bridge::budget::meter::Scope;
use nodedb_bridge::budget::share::{Claimant, allowance};
use nodedb_control::session::utility::text;
use nodedb_expr::name::qualified;
use nodedb_expr::routine::Declared;
use nodedb_sql::statement::end_user::Keys;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::Node;
use nodedb_types::access::{Access, Part};
use nodedb_types::limits::CATALOG_SHARE_OF_NODE;
use nodedb_types::quote::quoted;
use nodedb_types::role::Right;
use nodedb_types::role_budget::{Limit, PAYER};
use nodedb_types::{RelationName, RoleId, Value};

use crate::listing::Listing;

type Rows = Vec<Vec<Value>>;

fn role_name(catalog: &Snapshot, id: RoleId) -> Option<String> {
    catalog.role_by_id(id).map(|role| role.name.to_string())
}

pub(crate) fn providers(listing: &Listing<'_>) -> Rows {
    let (catalog, mut rows) = (&listing.catalog, Vec::new());
    for own in catalog.auth_providers() {
        let roles: Vec<String> = own
            .roles
            .iter()
            .filter_map(|id| role_name(catalog, *id))
            .collect();
        let key_set = match &own.keys {
            // The query of a URL may have a key.
            Keys::Set(url) if !listing.who.is_superuser && url.starts_with("http") => {
                text(url.split_once('?').map_or(&**url, |(path, _)| path))
            }
            Keys::Set(set) => text(set),
            Keys::Secret(_) | Keys::Hidden => Value::Null,
        };
        rows.push(vec![
            text(&*own.name),
            text(&own.issuer),
            text(&own.audience),
            key_set,
            roles.into(),
            text(&own.role_claim),
            Value::Bool(listing.worker.node.sessions.consumers.held.admits(own)),
        ]);
    }
    rows
}

pub(crate) fn secrets(listing: &Listing<'_>) -> Rows {
    let all = listing.catalog.auth_providers();
    all.filter_map(|own| match &own.keys {
        Keys::Secret(secret) if listing.who.is_superuser => {
            Some(vec![text(&*own.name), text(&secret.0)])
        }
        _ => None,
    })
    .collect()
}

/// Lists the objects that are open to restricted sessions.
pub(crate) fn opened(catalog: &Snapshot) -> Rows {
    let is_open = |name: &RelationName, access: &Access| {
        access.opened.contains(&Part::Whole) && !name.is_temporary()
    };
    let row = |kind: &str, name: &RelationName, arguments: &str| {
        vec![
            text(kind),
            text(name.schema()),
            text(&**name),
            text(qualified(name) + arguments),
        ]
    };
    let mut rows = Vec::new();
    let tables = catalog
        .all_collections()
        .map(|own| (&own.name, &own.access));
    for (name, access) in tables.chain(catalog.all_views().map(|own| (&own.name, &own.access))) {
        rows.extend(is_open(name, access).then(|| row("TABLE", name, "")));
    }
    for routine in catalog
        .all_routines()
        .filter(|own| is_open(&own.name, &own.access))
    {
        let types = routine.inputs().map(|input| match &input.declared {
            Declared::Named { name, is_array } => {
                qualified(name) + if *is_array { "[]" } else { "" }
            }
            built_in => built_in.to_string(),
        });
        rows.push(row(
            "ROUTINE",
            &routine.name,
            &format!("({})", Vec::from_iter(types).join(", ")),
        ));
    }
    let streams = catalog.all_streams().filter(|stream| {
        let table = catalog.collection_by_id(stream.collection);
        table.is_some_and(|own| own.access.opened.contains(&Part::Stream(stream.id)))
    });
    for name in BTreeSet::from_iter(streams.map(|stream| stream.shown_name())) {
        rows.push(vec![
            text("CHANGE STREAM"),
            Value::Null,
            text(name),
            text(quoted(name)),
        ]);
    }
    rows
}

/// The most that a role may hold if its budget says nothing: its fair share while no other role holds anything.
fn defaults(node: &Node) -> Vec<(Limit, u64)> {
    let memory = node.memory.limit() as u64;
    let files = node.executor.as_ref().and_then(|own| own.temporary_files());
    let capacities = [
        (Limit::Memory, Some(memory)),
        (Limit::TemporaryBytes, files.map(|own| own.bytes_max())),
        (
            Limit::StoredBytes,
            node.catalogs.disk.size().map(|own| own.total),
        ),
        (
            Limit::DefinitionBytes,
            Some(memory / CATALOG_SHARE_OF_NODE as u64),
        ),
    ];
    let share = |(limit, capacity): (Limit, Option<u64>)| {
        let bytes = allowance(Claimant::Role(RoleId(0)), capacity? as usize, 0, 0) as u64;
        Some((limit, (bytes >> 10).max(1) << 10))
    };
    capacities.into_iter().filter_map(share).collect()
}

pub(crate) fn budgets(catalog: &Snapshot, node: &Node) -> Rows {
    let (mut rows, defaults) = (Vec::new(), defaults(node));
    for role in catalog.all_roles() {
        let payer = role.budget.payer.and_then(|id| catalog.budget_of(id));
        let budget = &payer.as_ref().unwrap_or(&role).budget;
        if let Some(payer) = &payer {
            rows.push(vec![
                text(&*role.name),
                Value::Bool(false),
                text(PAYER),
                text(&*payer.name),
                Value::Bool(false),
            ]);
        }
        let mut add = |is_total, limit: Limit, value, is_default| {
            rows.push(vec![
                text(&*role.name),
                Value::Bool(is_total),
                text(limit.name()),
                text(limit.show(value)),
                Value::Bool(is_default),
            ]);
        };
        for (is_total, limits) in [(false, &budget.each), (true, &budget.total)] {
            for (limit, value) in limits {
                add(is_total, *limit, *value, payer.is_some());
            }
        }
        let is_limited = !role.has(Right::Superuser) && !role.id.is_predefined();
        for (limit, value) in defaults
            .iter()
            .filter(|(limit, _)| is_limited && budget.set_value(*limit).is_none())
        {
            add(true, *limit, *value, true);
        }
    }
    rows
}

pub(crate) fn budget_use(listing: &Listing<'_>) -> Rows {
    let (who, own) = (
        &listing.who,
        Scope::Each(listing.principal.subject().cloned()),
    );
    let sees_all = who.reads_all_stats() && !who.is_restricted;
    let payer = listing.catalog.role_by_id(who.role).map(|own| own.payer());
    let (meters, mut rows) = (&listing.worker.node.sessions.meters, Vec::new());
    let is_own = |scope: &Scope| *scope == own || *scope == Scope::Defaults && !who.is_restricted;
    for (role, scope, used) in
        meters.uses(|role, scope| sees_all || Some(role) == payer && is_own(scope))
    {
        let Some(role) = role_name(&listing.catalog, role) else {
            continue;
        };
        let subject = match &scope {
            Scope::Each(Some(subject)) => text(&*subject.name),
            _ => Value::Null,
        };
        let held = [
            Limit::Sessions,
            Limit::ConcurrentStatements,
            Limit::LiveQueries,
        ]
        .map(|limit| used.held(limit));
        let numbers =
            held.into_iter()
                .chain([used.memory_bytes() as u64, used.requests, used.refusals]);
        let mut row = vec![text(role), subject, Value::Bool(scope == Scope::Total)];
        row.extend(numbers.map(|number| Value::Int8(number.cast_signed())));
        let measured = (scope != Scope::Total).then(|| used.measured.bytes() as i64);
        row.push(measured.into());
        rows.push(row);
    }
    rows
}
