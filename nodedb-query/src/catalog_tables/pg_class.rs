//! Relations and what belongs to them: `pg_class`, `pg_attribute`, `pg_index`, `pg_constraint`.

use std::sync::Arc;

use nodedb_types::access::{Access, ObjectKind, Part, Privilege};
use nodedb_types::schema::{Identity, IndexState, ReferenceAction, ReferenceTiming};
use nodedb_types::{Collection, DataType, Engine, Index, RelationName, Value};

use super::access::{Roles, owner_oid};
use super::lookup::{
    OWNER_OID, PG_CATALOG_OID, SYSTEM_RELATIONS, check_oid, collection_oid, constraint_oid,
    index_oid, key_index_oid, namespace_of, reference_oid, row_type_oid, unique_oid,
};
use super::pg_other::method_oid;
use super::sequence::{self, sequence_oid};
use super::{NO, NULL, Row, Snapshot, Table, YES, empty, int, oid, table_of, text};
use crate::user_type::Body;

const PG: &str = "pg_catalog";

pub(super) static TABLES: &[Table] = &[
    table_of(
        PG,
        "pg_class",
        "oid oid, relname name, relnamespace oid, reltype oid, reloftype oid, relowner oid, relam oid, relfilenode oid, reltablespace oid, relpages int4, reltuples float4, relallvisible int4, reltoastrelid oid, relhasindex bool, relisshared bool, relpersistence char, relkind char, relnatts int2, relchecks int2, relhasrules bool, relhastriggers bool, relhassubclass bool, relrowsecurity bool, relforcerowsecurity bool, relispopulated bool, relreplident char, relispartition bool, relrewrite oid, relfrozenxid int8, relminmxid int8, relacl text[], reloptions text[], relpartbound text",
        classes,
    ),
    table_of(
        PG,
        "pg_attribute",
        "attrelid oid, attname name, atttypid oid, attstattarget int4, attlen int2, attnum int2, attndims int4, attcacheoff int4, atttypmod int4, attbyval bool, attalign char, attstorage char, attcompression char, attnotnull bool, atthasdef bool, atthasmissing bool, attidentity char, attgenerated char, attisdropped bool, attislocal bool, attinhcount int4, attcollation oid, attacl text[], attoptions text[], attfdwoptions text[], attmissingval text",
        attributes,
    ),
    table_of(
        PG,
        "pg_index",
        "indexrelid oid, indrelid oid, indnatts int2, indnkeyatts int2, indisunique bool, indnullsnotdistinct bool, indisprimary bool, indisexclusion bool, indimmediate bool, indisclustered bool, indisvalid bool, indcheckxmin bool, indisready bool, indislive bool, indisreplident bool, indkey int2vector, indcollation oidvector, indclass oidvector, indoption int2vector, indexprs text, indpred text",
        indexes,
    ),
    table_of(
        PG,
        "pg_constraint",
        "oid oid, conname name, connamespace oid, contype char, condeferrable bool, condeferred bool, convalidated bool, conrelid oid, contypid oid, conindid oid, conparentid oid, confrelid oid, confupdtype char, confdeltype char, confmatchtype char, conislocal bool, coninhcount int4, connoinherit bool, conkey int2[], confkey int2[], conpfeqop int8[], conppeqop int8[], conffeqop int8[], confdelsetcols int2[], conexclop int8[], conbin text",
        constraints,
    ),
    table_of(
        PG,
        "pg_tables",
        "schemaname name, tablename name, tableowner name, tablespace name, hasindexes bool, hasrules bool, hastriggers bool, rowsecurity bool",
        tables,
    ),
    table_of(
        PG,
        "pg_indexes",
        "schemaname name, tablename name, indexname name, tablespace name, indexdef text",
        index_view,
    ),
    table_of(
        PG,
        "pg_attrdef",
        "oid oid, adrelid oid, adnum int2, adbin text",
        defaults,
    ),
    empty(
        PG,
        "pg_inherits",
        "inhrelid oid, inhparent oid, inhseqno int4, inhdetachpending bool",
    ),
];

/// Every relation that is made here: kind, OID, name, schema, method, columns.
fn relation(
    kind: &str,
    id: i64,
    name: &str,
    namespace: i64,
    method: i64,
    columns: usize,
    has_index: bool,
) -> Row {
    vec![
        oid(id),
        text(name),
        oid(namespace),
        oid(row_type_oid(id)
            .filter(|_| !matches!(kind, "i" | "S"))
            .unwrap_or(0)),
        oid(0),
        oid(OWNER_OID),
        oid(method),
        oid(id),
        oid(0),
        int(0),
        Value::Float4(-1.0),
        int(0),
        oid(0),
        Value::Bool(has_index),
        NO,
        text("p"),
        text(kind),
        int(columns as i32),
        int(0),
        NO,
        NO,
        NO,
        NO,
        NO,
        YES,
        text("d"),
        NO,
        oid(0),
        oid(0),
        oid(0),
        NULL,
        NULL,
        NULL,
    ]
}

/// Position of `relpersistence`.
const PERSISTENCE: usize = 15;

/// Positions of `relowner`, of `relrowsecurity`, which `relforcerowsecurity` follows, and of `relacl`, which
/// `reloptions` follows.
const OWNER: usize = 5;
const ROW_SECURITY: usize = 22;
const ACL: usize = 30;

/// Position of `relispopulated`.
const POPULATED: usize = 24;

/// Whether a relation ends with its session, as `relpersistence` says it.
fn persistence(name: &RelationName) -> &'static str {
    if name.is_temporary() { "t" } else { "p" }
}

/// Positions of `relchecks` and of `relhastriggers`, which PostgreSQL has for foreign keys.
const CHECKS: usize = 18;
const TRIGGERS: usize = 20;

fn classes(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let roles = Roles::of(snapshot);
    let own = |row: &mut Row, access: &Access| {
        row[OWNER] = owner_oid(access);
        row[ACL] = roles.acl(access);
    };
    let of_system = Access::open(ObjectKind::Table, Privilege::Select);
    for (id, name) in SYSTEM_RELATIONS {
        let (namespace, method) = (PG_CATALOG_OID, method_oid("heap"));
        let mut row = relation("r", *id, name, namespace, method, 0, false);
        own(&mut row, &of_system);
        rows.push(row);
    }
    for collection in snapshot.catalog.collections() {
        let indexes = snapshot.catalog.indexes(collection.id);
        let namespace = namespace_of(&snapshot.catalog, &collection.name);
        let lasting = persistence(&collection.name);
        let mut row = relation(
            collection.materialized.as_ref().map_or("r", |_| "m"),
            collection_oid(collection.id),
            &collection.name,
            namespace,
            method_oid("heap"),
            collection.columns.len(),
            collection.has_primary_key() || !indexes.is_empty(),
        );
        own(&mut row, &collection.access);
        row[ROW_SECURITY] = Value::Bool(collection.policies.is_enabled);
        row[ROW_SECURITY + 1] = Value::Bool(collection.policies.is_forced);
        if let Some(materialized) = &collection.materialized {
            row[POPULATED] = Value::Bool(materialized.is_populated);
        }
        let options = reloptions(&collection);
        if !options.is_empty() {
            row[ACL + 1] = Value::from(options);
        }
        row[CHECKS] = int(collection.checks.len() as i32);
        let is_referred = !snapshot.catalog.referred(collection.id).is_empty();
        row[TRIGGERS] = Value::Bool(
            is_referred || !collection.references.is_empty() || !collection.triggers.is_empty(),
        );
        row[PERSISTENCE] = text(lasting);
        rows.push(row);
        let mut add_index = |id: i64, name: &str, method: &str, columns: usize| {
            let method = method_oid(method);
            let mut row = relation("i", id, name, namespace, method, columns, false);
            row[OWNER] = owner_oid(&collection.access);
            row[PERSISTENCE] = text(lasting);
            rows.push(row);
        };
        if collection.has_primary_key() {
            let (id, name) = (key_index_oid(&collection), collection.key_name());
            add_index(id, &name, "btree", collection.key.len());
        }
        for index in indexes {
            let columns = index.columns.len();
            add_index(index_oid(&index), &index.name, &index.method, columns);
        }
    }
    for view in snapshot.catalog.views() {
        let (id, columns) = (collection_oid(view.id), view.columns.len());
        let namespace = namespace_of(&snapshot.catalog, &view.name);
        let mut row = relation("v", id, &view.name, namespace, 0, columns, false);
        row[PERSISTENCE] = text(persistence(&view.name));
        own(&mut row, &view.access);
        row[TRIGGERS] = Value::Bool(!view.triggers.is_empty());
        let options = view.options.list().into_iter();
        let options: Vec<_> = options.map(|(name, is)| format!("{name}={is}")).collect();
        if !options.is_empty() {
            row[ACL + 1] = Value::from(options);
        }
        rows.push(row);
    }
    for composite in snapshot.catalog.user_types() {
        if let Body::Composite(own) = &composite.body {
            let (id, name) = (collection_oid(composite.id), &composite.name);
            let mut row = relation(
                "c",
                id,
                name,
                namespace_of(&snapshot.catalog, name),
                0,
                own.slots,
                false,
            );
            row[OWNER] = owner_oid(&composite.access);
            rows.push(row);
        }
    }
    for state in snapshot.catalog.sequences() {
        let (id, name) = (sequence_oid(&state.definition), &state.definition.name);
        let columns = sequence::COLUMNS.len();
        let namespace = namespace_of(&snapshot.catalog, name);
        let mut row = relation("S", id, name, namespace, 0, columns, false);
        row[PERSISTENCE] = text(persistence(name));
        own(&mut row, &state.definition.access);
        rows.push(row);
    }
    rows
}

/// PostgreSQL's storage class of a type: plain where its values have one length.
fn storage(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Numeric(_) => "m",
        fixed if fixed.typlen() > 0 => "p",
        _ => "x",
    }
}

fn attribute(relation: i64, number: usize, name: &str, data_type: DataType, not_null: bool) -> Row {
    let collation = if matches!(data_type, DataType::Text(_) | DataType::Char(_)) {
        100
    } else {
        0
    };
    vec![
        oid(relation),
        text(name),
        oid(i64::from(data_type.oid())),
        int(-1),
        Value::Int2(data_type.typlen()),
        int(number as i32),
        int(0),
        int(-1),
        int(data_type.type_modifier()),
        NO,
        text("i"),
        text(storage(data_type)),
        text(""),
        Value::Bool(not_null),
        NO,
        NO,
        text(""),
        text(""),
        NO,
        YES,
        int(0),
        oid(collation),
        NULL,
        NULL,
        NULL,
        NULL,
    ]
}

fn defaults(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for collection in snapshot.catalog.collections() {
        let relation = collection_oid(collection.id);
        for (i, column) in collection.shown() {
            if let Some(default) = column
                .default
                .as_ref()
                .filter(|_| column.identity.is_none())
            {
                let number = int(i as i32 + 1);
                rows.push(vec![oid(relation), oid(relation), number, text(default)]);
            }
        }
    }
    rows
}

/// Positions of `atttypid` and `atttypmod`.
const TYPE: usize = 2;
const MODIFIER: usize = 8;
/// Position of `atthasdef`.
const HAS_DEFAULT: usize = 14;
/// Position of `attidentity`.
const IDENTITY: usize = 16;
/// Position of `attgenerated`.
const GENERATED: usize = 17;
/// Position of `attacl`.
const COLUMN_ACL: usize = 22;

fn attributes(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let roles = Roles::of(snapshot);
    for collection in snapshot.catalog.collections() {
        for (i, column) in collection.shown() {
            let not_null = column.not_null || collection.is_key(i);
            let relation = collection_oid(collection.id);
            let mut row = attribute(relation, i + 1, &column.name, column.data_type, not_null);
            let (type_oid, modifier) = super::user_type::type_of_column(column);
            (row[TYPE], row[MODIFIER]) = (oid(type_oid), int(modifier));
            row[HAS_DEFAULT] = Value::Bool(column.default.is_some() && column.identity.is_none());
            row[IDENTITY] = text(match column.identity {
                None => "",
                Some(Identity::Always) => "a",
                Some(Identity::ByDefault) => "d",
            });
            row[GENERATED] = text(if column.is_generated { "s" } else { "" });
            row[COLUMN_ACL] = roles.part_acl(&collection.access, Part::Column(i));
            if let Some(name) = &column.collation {
                row[COLUMN_ACL - 1] = oid(crate::collation::oid(name));
            }
            rows.push(row);
        }
        let mut indexed = |relation: i64, columns: &[usize]| {
            for (i, column) in columns.iter().enumerate() {
                let column = &collection.columns[*column];
                rows.push(attribute(
                    relation,
                    i + 1,
                    &column.name,
                    column.data_type,
                    false,
                ));
            }
        };
        if collection.has_primary_key() {
            indexed(key_index_oid(&collection), &collection.key);
        }
        for index in snapshot.catalog.indexes(collection.id) {
            indexed(index_oid(&index), &index.columns);
        }
    }
    for view in snapshot.catalog.views() {
        let columns = view.columns.iter().enumerate();
        let id = collection_oid(view.id);
        rows.extend(columns.map(|(i, (name, t))| {
            let mut row = attribute(id, i + 1, name, *t, false);
            row[COLUMN_ACL] = roles.part_acl(&view.access, Part::Column(i));
            row
        }));
    }
    for composite in snapshot.catalog.user_types() {
        if let Body::Composite(own) = &composite.body {
            let id = collection_oid(composite.id);
            rows.extend(
                own.fields()
                    .iter()
                    .map(|f| attribute(id, f.slot + 1, &f.name, f.data_type, false)),
            );
        }
    }
    for state in snapshot.catalog.sequences() {
        let id = sequence_oid(&state.definition);
        let columns = sequence::COLUMNS.iter().enumerate();
        rows.extend(columns.map(|(i, (name, t))| attribute(id, i + 1, name, *t, true)));
    }
    rows
}

fn index_row(
    id: i64,
    collection: &Collection,
    columns: &[usize],
    unique: bool,
    primary: bool,
    valid: bool,
) -> Row {
    let listed = |f: &dyn Fn(usize) -> String| {
        text(columns.iter().map(|c| f(*c)).collect::<Vec<_>>().join(" "))
    };
    vec![
        oid(id),
        oid(collection_oid(collection.id)),
        int(columns.len() as i32),
        int(columns.len() as i32),
        Value::Bool(unique),
        NO,
        Value::Bool(primary),
        NO,
        YES,
        NO,
        Value::Bool(valid),
        NO,
        YES,
        YES,
        NO,
        // An expression is no column.
        listed(&|c| match collection.columns[c].is_hidden {
            true => "0".to_owned(),
            false => (c + 1).to_string(),
        }),
        listed(&|_| "0".to_owned()),
        listed(&|_| "0".to_owned()),
        listed(&|_| "0".to_owned()),
        NULL,
        NULL,
    ]
}

/// Position of `indoption`.
const INDEX_OPTIONS: usize = 18;
/// Position of `indexprs`; `indpred` follows.
const INDEX_EXPRESSIONS: usize = 19;

/// For each column 1 where it descends, and 2 where NULLs are first.
fn index_options(index: &Index) -> String {
    let option = |at| {
        let order = index.declared_order(at);
        (u8::from(order.descending) | u8::from(order.nulls_first) << 1).to_string()
    };
    let options: Vec<_> = (0..index.columns.len()).map(option).collect();
    options.join(" ")
}

fn each_index(snapshot: &Snapshot, mut f: impl FnMut(&Arc<Collection>, &Arc<Index>)) {
    for collection in snapshot.catalog.collections() {
        for index in snapshot.catalog.indexes(collection.id) {
            f(&collection, &index);
        }
    }
}

fn indexes(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for collection in snapshot.catalog.collections() {
        if collection.has_primary_key() {
            rows.push(index_row(
                key_index_oid(&collection),
                &collection,
                &collection.key,
                true,
                true,
                true,
            ));
        }
    }
    each_index(snapshot, |collection, index| {
        let valid = index.state == IndexState::Public;
        let id = index_oid(index);
        let is_unique = index.unique.is_some();
        let mut row = index_row(id, collection, &index.columns, is_unique, false, valid);
        row[INDEX_OPTIONS] = text(index_options(index));
        let hidden = index.columns.iter().map(|c| &collection.columns[*c]);
        let expressions: Vec<&str> = hidden.filter(|c| c.is_hidden).map(|c| &*c.name).collect();
        if !expressions.is_empty() {
            row[INDEX_EXPRESSIONS] = text(expressions.join(", "));
        }
        if let Some(condition) = &index.condition {
            row[INDEX_EXPRESSIONS + 1] = text(condition);
        }
        rows.push(row);
    });
    rows
}

/// A constraint's OID, name, kind, table, index and columns. `on`: the table, and the schema of both.
fn constraint(
    id: i64,
    name: &str,
    kind: &str,
    on: (i64, i64),
    index: i64,
    columns: &[usize],
) -> Row {
    let mut row = vec![
        oid(id),
        text(name),
        oid(on.1),
        text(kind),
        NO,
        NO,
        YES,
        oid(on.0),
        oid(0),
        oid(index),
        oid(0),
        oid(0),
        text(" "),
        text(" "),
        text(" "),
        YES,
        int(0),
        YES,
        match columns {
            [] => NULL,
            columns => array_of(columns),
        },
    ];
    row.extend((0..7).map(|_| NULL));
    row
}

/// Numbers of columns, an `int2[]`.
fn array_of(columns: &[usize]) -> Value {
    let columns: Vec<i16> = columns.iter().map(|c| *c as i16 + 1).collect();
    columns.into()
}

fn action(action: ReferenceAction) -> Value {
    text(match action {
        ReferenceAction::NoAction => "a",
        ReferenceAction::Restrict => "r",
        ReferenceAction::Cascade => "c",
        ReferenceAction::SetNull => "n",
        ReferenceAction::SetDefault => "d",
    })
}

/// Position of `confrelid`; the actions and the kind of match follow.
const REFERRED: usize = 11;
/// Position of `contypid`.
const DOMAIN: usize = 8;
/// Position of `condeferrable`.
const DEFERRABLE: usize = 4;
/// Position of `confkey`.
const REFERRED_COLUMNS: usize = 19;

fn constraints(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for (id, domain, check) in super::user_type::domain_checks(&snapshot.catalog) {
        let on = (0, namespace_of(&snapshot.catalog, &domain.name));
        let mut row = constraint(id, &check.name, "c", on, 0, &[]);
        row[DOMAIN] = oid(domain.oid().into());
        rows.push(row);
    }
    let all = snapshot.catalog.collections();
    for collection in &all {
        let namespace = namespace_of(&snapshot.catalog, &collection.name);
        let on = (collection_oid(collection.id), namespace);
        let own = snapshot.catalog.indexes(collection.id);
        if collection.has_primary_key() {
            let (id, index) = (constraint_oid(collection), key_index_oid(collection));
            let name = collection.key_name();
            rows.push(constraint(id, &name, "p", on, index, &collection.key));
        }
        for (at, check) in collection.checks.iter().enumerate() {
            let id = check_oid(collection, at);
            rows.push(constraint(id, &check.name, "c", on, 0, &[]));
        }
        for index in &own {
            if index.unique.is_some_and(|unique| unique.is_constraint) {
                let (id, by) = (unique_oid(index), index_oid(index));
                rows.push(constraint(id, &index.name, "u", on, by, &index.columns));
            }
        }
        for (at, reference) in collection.references.iter().enumerate() {
            let Some(to) = all.iter().find(|to| to.id == reference.to) else {
                continue;
            };
            let indexes = snapshot.catalog.indexes(to.id);
            let by = match reference.index(to, &indexes) {
                Some(index) => index_oid(index),
                None => key_index_oid(to),
            };
            let id = reference_oid(collection, at);
            let mut row = constraint(id, &reference.name, "f", on, by, &reference.columns);
            row[REFERRED] = oid(collection_oid(to.id));
            row[REFERRED + 1] = action(reference.on_update);
            row[REFERRED + 2] = action(reference.on_delete);
            row[REFERRED + 3] = text("s");
            row[DEFERRABLE] = Value::Bool(reference.timing != ReferenceTiming::Always);
            row[DEFERRABLE + 1] = Value::Bool(reference.timing == ReferenceTiming::Deferred);
            row[REFERRED_COLUMNS] = array_of(&reference.to_columns);
            rows.push(row);
        }
    }
    rows
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let roles = Roles::of(snapshot);
    for collection in snapshot.plain_tables() {
        let has_index =
            collection.has_primary_key() || !snapshot.catalog.indexes(collection.id).is_empty();
        rows.push(vec![
            text(collection.name.schema()),
            text(&*collection.name),
            text(roles.name(collection.access.owner)),
            NULL,
            Value::Bool(has_index),
            NO,
            NO,
            Value::Bool(collection.policies.is_enabled),
        ]);
    }
    rows
}

fn index_view(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for collection in snapshot.catalog.collections() {
        let definitions = super::index_definitions(&snapshot.catalog);
        let mut add = |id: i64, name: String| {
            let definition = definitions.iter().find(|(known, _)| *known == id);
            let definition = definition.map_or(NULL, |(_, text)| text.clone());
            rows.push(vec![
                text(collection.name.schema()),
                text(&*collection.name),
                text(name),
                NULL,
                definition,
            ]);
        };
        if collection.has_primary_key() {
            add(key_index_oid(&collection), collection.key_name());
        }
        for index in snapshot.catalog.indexes(collection.id) {
            add(index_oid(&index), index.name.to_string());
        }
    }
    rows
}

/// The options of a table as `name=value`; an engine that is not the usual one is the first of them.
fn reloptions(collection: &Collection) -> Vec<String> {
    let engine = Some(collection.engine).filter(|engine| *engine != Engine::DocumentStrict);
    let engine = engine.map(|_| format!("engine={}", crate::array::engine_name(collection)));
    let audit = collection.is_audited.then(|| "audit=true".to_owned());
    let incremental = collection.consumer().map(|_| "incremental=true".to_owned());
    let own = collection.options.iter();
    let own = own.map(|(name, value)| format!("{name}={value}"));
    engine
        .into_iter()
        .chain(audit)
        .chain(incremental)
        .chain(own)
        .collect()
}
