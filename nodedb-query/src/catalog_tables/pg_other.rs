//! The other tables of `pg_catalog`: namespaces, types, methods, roles, settings, and those that
//! have no rows here but that clients read.

use std::sync::Arc;

use nodedb_bridge::op::CONTRACTS;
use nodedb_types::Value;
use nodedb_types::access::Part;
use nodedb_types::datatype::TYPES;
use nodedb_types::role::{Right, Role};
use nodedb_types::schema::{Stream, View};

use super::access::{Roles, owner_oid};
use super::description;
use super::lookup::{OWNER_OID, PG_CATALOG_OID, PUBLIC_OID, collection_oid, namespace_names};
use super::{NO, NULL, Row, Snapshot, Table, YES, empty, int, oid, table_of, text};

const PG: &str = "pg_catalog";

pub(super) static TABLES: &[Table] = &[
    table_of(
        PG,
        "pg_namespace",
        "oid oid, nspname name, nspowner oid, nspacl text[]",
        namespaces,
    ),
    table_of(
        PG,
        "pg_type",
        "oid oid, typname name, typnamespace oid, typowner oid, typlen int2, typbyval bool, typtype char, typcategory char, typispreferred bool, typisdefined bool, typdelim char, typrelid oid, typsubscript oid, typelem oid, typarray oid, typinput text, typoutput text, typreceive text, typsend text, typmodin text, typmodout text, typanalyze text, typalign char, typstorage char, typnotnull bool, typbasetype oid, typtypmod int4, typndims int4, typcollation oid, typdefaultbin text, typdefault text, typacl text[]",
        types,
    ),
    table_of(
        PG,
        "pg_am",
        "oid oid, amname name, amhandler text, amtype char",
        methods,
    ),
    table_of(
        PG,
        "pg_database",
        "oid oid, datname name, datdba oid, encoding int4, datlocprovider char, datistemplate bool, datallowconn bool, datconnlimit int4, datfrozenxid int8, datminmxid int8, dattablespace oid, datcollate text, datctype text, daticulocale text, datcollversion text, datacl text[]",
        databases,
    ),
    table_of(
        PG,
        "pg_roles",
        "rolname name, rolsuper bool, rolinherit bool, rolcreaterole bool, rolcreatedb bool, rolcanlogin bool, rolreplication bool, rolconnlimit int4, rolpassword text, rolvaliduntil timestamptz, rolbypassrls bool, rolconfig text[], oid oid",
        roles,
    ),
    table_of(
        PG,
        "pg_user",
        "usename name, usesysid oid, usecreatedb bool, usesuper bool, userepl bool, usebypassrls bool, passwd text, valuntil timestamptz, useconfig text",
        users,
    ),
    table_of(
        PG,
        "pg_settings",
        "name text, setting text, unit text, category text, short_desc text, extra_desc text, context text, vartype text, source text, min_val text, max_val text, enumvals text, boot_val text, reset_val text, sourcefile text, sourceline int4, pending_restart bool",
        settings,
    ),
    // NodeDB's own.
    table_of(
        PG,
        "ndb_streams",
        "name name, collection name, retention_bytes int8, created_ts int8, relid oid, acl text[], columns text, filter text, snapshot bool, format text",
        streams,
    ),
    table_of(
        PG,
        "pg_collation",
        "oid oid, collname name, collnamespace oid, collowner oid, collprovider char, collisdeterministic bool, collencoding int4, collcollate text, collctype text, colliculocale text, collversion text",
        collations,
    ),
    table_of(
        PG,
        "pg_tablespace",
        "oid oid, spcname name, spcowner oid, spcacl text[], spcoptions text[]",
        tablespaces,
    ),
    table_of(
        PG,
        "pg_description",
        "objoid oid, classoid oid, objsubid int4, description text",
        description::rows,
    ),
    empty(
        PG,
        "pg_shdescription",
        "objoid oid, classoid oid, description text",
    ),
    empty(
        PG,
        "pg_operator",
        "oid oid, oprname name, oprnamespace oid, oprowner oid, oprkind char, oprcanmerge bool, oprcanhash bool, oprleft oid, oprright oid, oprresult oid, oprcom oid, oprnegate oid, oprcode text, oprrest text, oprjoin text",
    ),
    empty(
        PG,
        "pg_opclass",
        "oid oid, opcmethod oid, opcname name, opcnamespace oid, opcowner oid, opcfamily oid, opcintype oid, opcdefault bool, opckeytype oid",
    ),
    empty(
        PG,
        "pg_aggregate",
        "aggfnoid oid, aggkind char, aggnumdirectargs int2",
    ),
    empty(
        PG,
        "pg_cast",
        "oid oid, castsource oid, casttarget oid, castfunc oid, castcontext char, castmethod char",
    ),
    empty(
        PG,
        "pg_rewrite",
        "oid oid, rulename name, ev_class oid, ev_type char, ev_enabled char, is_instead bool, ev_qual text, ev_action text",
    ),
    empty(
        PG,
        "pg_publication",
        "oid oid, pubname name, pubowner oid, puballtables bool, pubinsert bool, pubupdate bool, pubdelete bool, pubtruncate bool, pubviaroot bool",
    ),
    empty(
        PG,
        "pg_publication_rel",
        "oid oid, prpubid oid, prrelid oid, prqual text, prattrs int2[]",
    ),
    empty(
        PG,
        "pg_publication_namespace",
        "oid oid, pnpubid oid, pnnspid oid",
    ),
    empty(
        PG,
        "pg_statistic_ext",
        "oid oid, stxrelid oid, stxname name, stxnamespace oid, stxowner oid, stxstattarget int4, stxkeys text, stxkind text[], stxexprs text",
    ),
    empty(
        PG,
        "pg_range",
        "rngtypid oid, rngsubtype oid, rngmultitypid oid, rngcollation oid, rngsubopc oid, rngcanonical text, rngsubdiff text",
    ),
    empty(
        PG,
        "pg_foreign_table",
        "ftrelid oid, ftserver oid, ftoptions text[]",
    ),
    empty(
        PG,
        "pg_foreign_server",
        "oid oid, srvname name, srvowner oid, srvfdw oid, srvtype text, srvversion text, srvacl text[], srvoptions text[]",
    ),
    empty(
        PG,
        "pg_partitioned_table",
        "partrelid oid, partstrat text, partnatts int2, partdefid oid, partattrs text, partclass text, partcollation text, partexprs text",
    ),
    empty(
        PG,
        "pg_db_role_setting",
        "setdatabase oid, setrole oid, setconfig text[]",
    ),
    empty(
        PG,
        "pg_event_trigger",
        "oid oid, evtname name, evtevent name, evtowner oid, evtfoid oid, evtenabled text, evttags text[]",
    ),
    table_of(
        PG,
        "pg_views",
        "schemaname name, viewname name, viewowner name, definition text",
        views,
    ),
    table_of(
        PG,
        "pg_matviews",
        "schemaname name, matviewname name, matviewowner name, tablespace name, hasindexes bool, ispopulated bool, definition text",
        materialized_views,
    ),
];

fn views(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |view: Arc<View>| {
        vec![
            text(view.name.schema()),
            text(&*view.name),
            text(roles.name(view.access.owner)),
            text(format!("{};", view.query)),
        ]
    };
    snapshot.catalog.views().into_iter().map(row).collect()
}

fn materialized_views(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |view: Arc<nodedb_types::Collection>| {
        let materialized = view.materialized.as_ref()?;
        Some(vec![
            text(view.name.schema()),
            text(&*view.name),
            text(roles.name(view.access.owner)),
            NULL,
            Value::Bool(!snapshot.catalog.indexes(view.id).is_empty()),
            Value::Bool(materialized.is_populated),
            text(format!("{};", materialized.query)),
        ])
    };
    let all = snapshot.catalog.collections().into_iter();
    all.filter_map(row).collect()
}

fn namespaces(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |(id, name): (i64, String)| {
        let access = snapshot.schema_access(&name);
        vec![oid(id), text(name), owner_oid(&access), roles.acl(&access)]
    };
    let names = namespace_names(&snapshot.catalog).into_iter();
    names.map(row).collect()
}

/// `related`: the OIDs of the type's elements and of its arrays.
pub(super) fn type_row(
    id: i64,
    name: &str,
    namespace: i64,
    length: i16,
    category: &str,
    related: (i64, i64),
) -> Row {
    let collation = if category == "S" { 100 } else { 0 };
    vec![
        oid(id),
        text(name),
        oid(namespace),
        oid(OWNER_OID),
        Value::Int2(length),
        Value::Bool((1..=8).contains(&length)),
        text(if category == "P" || name == "_record" {
            "p"
        } else {
            "b"
        }),
        text(category),
        NO,
        YES,
        text(","),
        oid(0),
        oid(0),
        oid(related.0),
        oid(related.1),
        text(if category == "A" {
            "array_in".to_owned()
        } else {
            format!("{name}in")
        }),
        text(format!("{name}out")),
        text(format!("{name}recv")),
        text(format!("{name}send")),
        text("-"),
        text("-"),
        text("-"),
        text("i"),
        text("p"),
        NO,
        oid(0),
        int(-1),
        int(0),
        oid(collation),
        NULL,
        NULL,
        NULL,
    ]
}

fn types(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for known in TYPES {
        let id = i64::from(known.oid);
        let namespace = match id < 16_384 {
            true => PG_CATALOG_OID,
            false => PUBLIC_OID,
        };
        let related = (0, known.array.map_or(0, |array| array.oid.into()));
        let (name, length) = (known.catalog_name, known.length);
        rows.push(type_row(
            id,
            name,
            namespace,
            length,
            known.category,
            related,
        ));
    }
    for known in TYPES {
        if let Some(array) = known.array {
            let (id, related) = (array.oid.into(), (known.oid.into(), 0));
            rows.push(type_row(
                id,
                array.catalog_name,
                PG_CATALOG_OID,
                -1,
                "A",
                related,
            ));
        }
    }
    rows.push(type_row(18, "char", PG_CATALOG_OID, 1, "S", (0, 0)));
    rows.push(type_row(19, "name", PG_CATALOG_OID, 64, "S", (0, 0)));
    rows.push(type_row(26, "oid", PG_CATALOG_OID, 4, "N", (0, 1028)));
    rows.push(type_row(1028, "_oid", PG_CATALOG_OID, -1, "A", (26, 0)));
    rows.extend(super::user_type::type_rows(snapshot));
    rows
}

/// The OID of an index or table method: PostgreSQL's where it has one.
pub(super) fn method_oid(name: &str) -> i64 {
    match name {
        "heap" => 2,
        "btree" => 403,
        other => {
            let place = CONTRACTS.iter().position(|c| c.method == other);
            place.map_or(0, |place| 14_000 + place as i64)
        }
    }
}

fn methods(_: &Snapshot) -> Vec<Row> {
    let row = |name: &str, kind: &str| {
        vec![
            oid(method_oid(name)),
            text(name),
            text(format!("{name}handler")),
            text(kind),
        ]
    };
    std::iter::once(row("heap", "t"))
        .chain(CONTRACTS.iter().map(|c| row(c.method, "i")))
        .collect()
}

/// The OID of the one database.
pub(super) const DATABASE_OID: i64 = 5;

fn databases(snapshot: &Snapshot) -> Vec<Row> {
    let access = snapshot.catalog.database().access.clone();
    vec![vec![
        oid(DATABASE_OID),
        text(&snapshot.session.database),
        owner_oid(&access),
        int(6),
        text("c"),
        NO,
        YES,
        int(-1),
        oid(0),
        oid(0),
        oid(1663),
        text("C"),
        text("C"),
        NULL,
        NULL,
        Roles::of(snapshot).acl(&access),
    ]]
}

fn roles(snapshot: &Snapshot) -> Vec<Row> {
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
            NULL,
            oid(i64::from(role.id.0)),
        ]
    };
    roles.map(row).collect()
}

fn users(snapshot: &Snapshot) -> Vec<Row> {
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
            NULL,
        ]
    };
    users
        .filter(|role| role.has(Right::Login))
        .map(row)
        .collect()
}

fn settings(snapshot: &Snapshot) -> Vec<Row> {
    snapshot
        .catalog
        .settings()
        .into_iter()
        // Not those that applications have made up.
        .filter(|setting| !setting.name.contains('.'))
        .map(|s| {
            vec![
                text(s.name),
                text(&s.value),
                NULL,
                text("Settings"),
                text(s.description),
                NULL,
                text("user"),
                text("string"),
                text("default"),
                NULL,
                NULL,
                NULL,
                text(&s.value),
                text(&s.value),
                NULL,
                NULL,
                NO,
            ]
        })
        .collect()
}

fn streams(snapshot: &Snapshot) -> Vec<Row> {
    let collections = snapshot.catalog.collections();
    let roles = Roles::of(snapshot);
    let row = |stream: Arc<Stream>| {
        let collection = collections.iter().find(|c| c.id == stream.collection)?;
        let options = &stream.options;
        let listed = |columns: &Vec<usize>| {
            let kept = collection.kept().filter(|at| columns.contains(at));
            kept.map(|at| super::quoted(&collection.columns[at].name))
                .collect::<Vec<_>>()
                .join(", ")
        };
        Some(vec![
            text(stream.shown_name()),
            text(&*collection.name),
            Value::Int8(stream.retention_bytes as i64),
            Value::Int8(stream.created.0 as i64),
            oid(collection_oid(collection.id)),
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

fn collations(_: &Snapshot) -> Vec<Row> {
    [(100, "default"), (950, "C"), (951, "POSIX")]
        .into_iter()
        .map(|(id, name)| {
            vec![
                oid(id),
                text(name),
                oid(PG_CATALOG_OID),
                oid(OWNER_OID),
                text("c"),
                YES,
                int(-1),
                text("C"),
                text("C"),
                NULL,
                NULL,
            ]
        })
        .collect()
}

fn tablespaces(_: &Snapshot) -> Vec<Row> {
    vec![vec![
        oid(1663),
        text("pg_default"),
        oid(OWNER_OID),
        NULL,
        NULL,
    ]]
}
