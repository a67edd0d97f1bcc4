//! Schemas, databases, roles, settings, collations and change streams in `pg_catalog`.

use std::sync::Arc;

use nodedb_expr::catalog::{Setting, StateView};
use nodedb_expr::collation;
use nodedb_expr::oid::{OWNER_OID, PG_CATALOG_OID, table_oid};
use nodedb_types::access::{Access, ObjectKind, Part, Privilege};
use nodedb_types::database::StoredSettings;
use nodedb_types::role::{Right, Role};
use nodedb_types::schema::Stream;
use nodedb_types::{DatabaseId, Value};

use super::access::{Roles, owner_oid};
use super::layout::Layout;
use super::lookup::namespace_names;
use super::{NULL, Row, Snapshot, Table, Values, int, list_or_null, named, oid, table_of, text};
use crate::settings::description::Description;
use crate::settings::server;

pub(super) static TABLES: &[Table] = &[
    table_of("pg_namespace", "oid, nspname, nspowner, nspacl", namespaces),
    named("pg_database", databases),
    named("pg_db_role_setting", stored_settings),
    named("pg_group", groups),
    named("pg_init_privs", initial_privileges),
    named("collations", |snapshot| {
        standard_collations(snapshot, &row! { pad_attribute: "NO PAD" })
    }),
    named("collation_character_set_applicability", |snapshot| {
        standard_collations(snapshot, &row! { character_set_name: "UTF8" })
    }),
    table_of(
        "pg_roles",
        "rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication,
         rolconnlimit, rolpassword, rolvaliduntil, rolbypassrls, rolconfig, oid",
        roles,
    ),
    table_of(
        "pg_user",
        "usename, usesysid, usecreatedb, usesuper, userepl, usebypassrls, passwd, valuntil, useconfig",
        users,
    ),
    named("pg_settings", settings),
    // NodeDB's own.
    table_of(
        "ndb_streams",
        "name, collection, retention_bytes, created_ts, relid, acl, columns, filter, snapshot, format",
        streams,
    ),
    table_of(
        "pg_collation",
        "oid, collname, collnamespace, collowner, collprovider, collisdeterministic, collencoding,
         collcollate, collctype, colliculocale, collversion",
        collations,
    ),
    table_of(
        "pg_tablespace",
        "oid, spcname, spcowner, spcacl, spcoptions",
        tablespaces,
    ),
];

fn namespaces(snapshot: &Snapshot) -> Vec<Values> {
    let roles = Roles::of(snapshot);
    let row = |(id, name): (i64, String)| {
        let access = snapshot.schema_access(&name);
        vec![oid(id), text(name), owner_oid(&access), roles.acl(&access)]
    };
    let names = namespace_names(&snapshot.catalog).into_iter();
    names.map(row).collect()
}

fn databases(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    snapshot.catalog.databases().iter().map(|own| row! {
    oid: i64::from(own.id.oid()), datname: &*own.name, datdba: owner_oid(&own.access), encoding: 6, datlocprovider: "c",
    datistemplate: own.is_template, datallowconn: own.allows_connections,
    datconnlimit: own.connections_max.map_or(-1, |most| most as i32),
    dattablespace: 1663, datcollate: "C", datctype: "C", datacl: roles.acl(&own.access),
}).collect()
}

/// Returns stored settings as an array of `name=value` strings, or NULL if there are none.
pub(super) fn configuration(settings: Option<&StoredSettings>) -> Value {
    list_or_null(
        settings
            .into_iter()
            .flatten()
            .map(|(name, value)| format!("{name}={value}")),
    )
}

fn stored_settings(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |database: Option<DatabaseId>, role: u32, settings: &StoredSettings| {
        if !settings.is_empty() {
            rows.push(row! { setdatabase: i64::from(database.map_or(0, DatabaseId::oid)), setrole: i64::from(role), setconfig: configuration(Some(settings)) });
        }
    };
    for own in snapshot.catalog.databases() {
        add(Some(own.id), 0, &own.settings);
        add(None, 0, &own.global_settings);
    }
    for role in snapshot.catalog.roles() {
        role.settings
            .iter()
            .for_each(|(database, settings)| add(*database, role.id.0, settings));
    }
    rows
}

/// The privileges on the system's own objects, which `pg_dump` therefore leaves out.
fn initial_privileges(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |oid: i64, class: &str, acl: Value| row! { objoid: oid, classoid: Layout::class(class), privtype: "i", initprivs: acl };
    let readable = roles.acl(&Access::open(ObjectKind::Table, Privilege::Select));
    let tables = super::layout::listed(&*snapshot.catalog)
        .map(|layout| row(layout.oid, "pg_class", readable.clone()));
    let schema = row(
        PG_CATALOG_OID,
        "pg_namespace",
        roles.acl(&snapshot.schema_access(nodedb_expr::name::PG_CATALOG)),
    );
    tables.chain([schema]).collect()
}

fn groups(snapshot: &Snapshot) -> Vec<Row> {
    let roles = snapshot.catalog.roles();
    let row = |group: &Arc<Role>| {
        let members = roles.iter().filter(|role| {
            role.member_of
                .iter()
                .any(|membership| membership.of == group.id)
        });
        row! { groname: &*group.name, grosysid: i64::from(group.id.0), grolist: members.map(|role| i64::from(role.id.0)).collect::<Vec<_>>() }
    };
    roles
        .iter()
        .filter(|role| !role.has(Right::Login))
        .map(row)
        .collect()
}

/// The rows of `information_schema` about each collation.
fn standard_collations(snapshot: &Snapshot, more: &Row) -> Vec<Row> {
    let row = |name: &String| [collation_identity(snapshot, name), more.clone()].concat();
    collation_names(snapshot).iter().map(row).collect()
}

/// The columns with which `information_schema` names the collation that has the stored name `stored`.
pub(super) fn collation_identity(snapshot: &Snapshot, stored: &str) -> Row {
    let name = collation::full_name(stored);
    row! { collation_catalog: snapshot.database(), collation_schema: name.schema(), collation_name: &*name }
}

fn roles(snapshot: &Snapshot) -> Vec<Values> {
    let roles = snapshot.catalog.roles().into_iter();
    let row = |role: Arc<Role>| {
        let has = |right| Value::Bool(role.has(right));
        vec![
            text(&*role.name),
            has(Right::Superuser),
            has(Right::Inherit),
            has(Right::CreateRole),
            has(Right::CreateDb),
            has(Right::Login),
            has(Right::Replication),
            int(role.connections_max.map_or(-1, |most| most as i32)),
            text("********"),
            role.valid_until.map_or(NULL, Value::TimestampTz),
            has(Right::BypassRls),
            configuration(role.settings.get(&None)),
            oid(i64::from(role.id.0)),
        ]
    };
    roles.map(row).collect()
}

fn users(snapshot: &Snapshot) -> Vec<Values> {
    let users = snapshot.catalog.roles().into_iter();
    let row = |role: Arc<Role>| {
        let has = |right| Value::Bool(role.has(right));
        vec![
            text(&*role.name),
            oid(i64::from(role.id.0)),
            has(Right::CreateDb),
            has(Right::Superuser),
            has(Right::Replication),
            has(Right::BypassRls),
            text("********"),
            role.valid_until.map_or(NULL, Value::TimestampTz),
            configuration(role.settings.get(&None)),
        ]
    };
    users
        .filter(|role| role.has(Right::Login))
        .map(row)
        .collect()
}

/// The settings of the session, without those that applications have made up, and then those of the server.
fn settings(snapshot: &Snapshot) -> Vec<Row> {
    let mut of_server = super::monitoring::state(snapshot, StateView::ServerSettings);
    let row = |setting: Setting| {
        let own = Description::of(&setting.name)?;
        let value = own.without_unit(&setting.value);
        let has = |row: &Row, column, wanted: &str| server::text_of(row, column) == Some(wanted);
        let shared = of_server
            .iter()
            .position(|row| has(row, "name", &setting.name));
        let shared = shared.map(|at| of_server.remove(at));
        let is_set = shared.is_some() || own.context != "internal" && setting.value != own.default;
        let default = own.without_unit(if is_set { own.default } else { &setting.value });
        let reset = shared
            .as_ref()
            .and_then(|row| server::text_of(row, "setting"))
            .unwrap_or(&default);
        let source = match &shared {
            Some(row) if value == reset => server::text_of(row, "source"),
            _ => Some(if is_set { "session" } else { "default" }),
        };
        Some(row! {
            name: &*setting.name, setting: value, unit: own.unit(), category: "Settings", short_desc: setting.description,
            context: own.context, vartype: own.kind, source: source, enumvals: own.labels(), boot_val: &*default,
            reset_val: reset, pending_restart: false,
        })
    };
    let mut rows: Vec<Row> = snapshot
        .catalog
        .settings()
        .into_iter()
        .filter_map(row)
        .collect();
    rows.append(&mut of_server);
    rows
}

fn streams(snapshot: &Snapshot) -> Vec<Values> {
    let collections = snapshot.catalog.collections();
    let roles = Roles::of(snapshot);
    let row = |stream: Arc<Stream>| {
        let collection = collections.iter().find(|c| c.id == stream.collection)?;
        let options = &stream.options;
        let listed = |columns: &Vec<usize>| {
            let kept = collection.kept().filter(|at| columns.contains(at));
            kept.map(|at| nodedb_types::quote::quoted(&collection.columns[at].name))
                .collect::<Vec<_>>()
                .join(", ")
        };
        Some(vec![
            text(stream.shown_name()),
            text(&*collection.name),
            Value::Int8(stream.retention_bytes as i64),
            Value::Int8(stream.created.0 as i64),
            oid(table_oid(collection)),
            roles.part_acl(&collection.access, Part::Stream(stream.id)),
            Value::from(options.columns.as_ref().map(listed)),
            Value::from(options.filter.clone()),
            Value::Bool(options.has_snapshot),
            text(if options.is_debezium {
                "debezium"
            } else {
                "json"
            }),
        ])
    };
    snapshot
        .catalog
        .streams()
        .into_iter()
        .filter_map(row)
        .collect()
}

/// Returns the stored names of the collations that sort by code point, the locales that columns use, and those
/// that users have created.
pub(super) fn collation_names(snapshot: &Snapshot) -> std::collections::BTreeSet<String> {
    let tables = snapshot.catalog.collections();
    let columns = tables.iter().flat_map(|table| &table.columns);
    let types = snapshot.catalog.user_types();
    let used = columns.filter_map(|column| column.collation.as_deref());
    let used = used.chain(
        types
            .iter()
            .filter_map(|own| own.as_domain()?.collation.as_deref()),
    );
    let created = snapshot.catalog.collations();
    used.chain(collation::BY_CODE_POINT.map(|(_, name)| name))
        .map(str::to_owned)
        .chain(
            created
                .iter()
                .map(|own| nodedb_expr::name::qualified(&own.name)),
        )
        .collect()
}

fn collations(snapshot: &Snapshot) -> Vec<Values> {
    let created = snapshot.catalog.collations();
    let row = |name: &str| {
        let own = created.iter().find(|own| own.is_stored_as(name));
        let locale = collation::locale(own.map_or(name, |own| collation::built_in_of(&own.order)))
            .map(|locale| locale.to_string());
        let plain = locale.is_none().then_some("C");
        vec![
            oid(collation::oid(name)),
            text(own.map_or(name, |own| &*own.name)),
            oid(own.map_or(PG_CATALOG_OID, |own| {
                super::lookup::namespace_of(&snapshot.catalog, &own.name)
            })),
            own.map_or(oid(OWNER_OID), |own| super::access::owner_oid(&own.access)),
            text(if plain.is_some() { "c" } else { "i" }),
            own.is_none_or(|own| !collation::is_nondeterministic(&own.order))
                .into(),
            int(-1),
            plain.into(),
            plain.into(),
            locale.into(),
            NULL,
        ]
    };
    collation_names(snapshot)
        .iter()
        .map(|name| row(name))
        .collect()
}

fn tablespaces(snapshot: &Snapshot) -> Vec<Values> {
    let default = vec![oid(1663), text("pg_default"), oid(OWNER_OID), NULL, NULL];
    let cold = snapshot.catalog.tablespace().map(|own| {
        let keep = own.keep_seconds.map(|seconds| match seconds {
            nodedb_types::file_set::KEEP_FOREVER => "keep=forever".to_owned(),
            _ => format!("keep={seconds} seconds"),
        });
        vec![
            oid(nodedb_expr::oid::collection_oid(own.id)),
            text(&*own.name),
            owner_oid(&own.access),
            Roles::of(snapshot).acl(&own.access),
            list_or_null(
                keep.into_iter()
                    .chain(own.sharing.names().map(|name| format!("{name}=on"))),
            ),
        ]
    });
    std::iter::once(default).chain(cold).collect()
}
