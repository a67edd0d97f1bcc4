//! `information_schema`: the parts that drivers and tools ask for.

use std::sync::Arc;

use nodedb_types::access::{Access, ObjectKind, Privilege, Privileges};
use nodedb_types::datatype::table::bit::is_bit_string;
use nodedb_types::schema::{Identity, View};
use nodedb_types::sequence::Sequence;
use nodedb_types::view::CheckOption;
use nodedb_types::{Collection, DataType, RelationName, Value};

use super::access::Roles;
use super::lookup::namespace_names;
use super::sequence::of_identity;
use super::{NULL, Row, Snapshot, Table, int, table_of, text};
use crate::bind::{BindContext, updatable_columns};
use crate::plan::Command;

const INFO: &str = "information_schema";
const TABLE: ObjectKind = ObjectKind::Table;

pub(super) static TABLES: &[Table] = &[
    table_of(
        INFO,
        "schemata",
        "catalog_name text, schema_name text, schema_owner text, default_character_set_catalog text, default_character_set_schema text, default_character_set_name text, sql_path text",
        schemata,
    ),
    table_of(
        INFO,
        "tables",
        "table_catalog text, table_schema text, table_name text, table_type text, self_referencing_column_name text, reference_generation text, user_defined_type_catalog text, user_defined_type_schema text, user_defined_type_name text, is_insertable_into text, is_typed text, commit_action text",
        tables,
    ),
    table_of(
        INFO,
        "views",
        "table_catalog text, table_schema text, table_name text, view_definition text, check_option text, is_updatable text, is_insertable_into text, is_trigger_updatable text, is_trigger_deletable text, is_trigger_insertable_into text",
        views,
    ),
    table_of(
        INFO,
        "columns",
        "table_catalog text, table_schema text, table_name text, column_name text, ordinal_position int4, column_default text, is_nullable text, data_type text, character_maximum_length int4, character_octet_length int4, numeric_precision int4, numeric_precision_radix int4, numeric_scale int4, datetime_precision int4, udt_catalog text, udt_schema text, udt_name text, is_identity text, identity_generation text, identity_start text, identity_increment text, identity_maximum text, identity_minimum text, identity_cycle text, is_generated text, generation_expression text, is_updatable text, domain_catalog text, domain_schema text, domain_name text",
        columns,
    ),
    table_of(
        INFO,
        "table_constraints",
        "constraint_catalog text, constraint_schema text, constraint_name text, table_catalog text, table_schema text, table_name text, constraint_type text, is_deferrable text, initially_deferred text, enforced text",
        table_constraints,
    ),
    table_of(
        INFO,
        "key_column_usage",
        "constraint_catalog text, constraint_schema text, constraint_name text, table_catalog text, table_schema text, table_name text, column_name text, ordinal_position int4, position_in_unique_constraint int4",
        key_columns,
    ),
    table_of(
        INFO,
        "referential_constraints",
        "constraint_catalog text, constraint_schema text, constraint_name text, unique_constraint_catalog text, unique_constraint_schema text, unique_constraint_name text, match_option text, update_rule text, delete_rule text",
        referential_constraints,
    ),
    table_of(
        INFO,
        "constraint_column_usage",
        "table_catalog text, table_schema text, table_name text, column_name text, constraint_catalog text, constraint_schema text, constraint_name text",
        constraint_columns,
    ),
];

fn schemata(snapshot: &Snapshot) -> Vec<Row> {
    let (database, roles) = (&snapshot.session.database, Roles::of(snapshot));
    let kind = ObjectKind::Schema;
    let row = |(_, name): (i64, String)| {
        let access = snapshot.schema_access(&name);
        snapshot.shows(kind, &access, kind.all()).then(|| {
            let owner = text(roles.name(access.owner));
            vec![text(database), text(name), owner, NULL, NULL, NULL, NULL]
        })
    };
    let names = namespace_names(&snapshot.catalog).into_iter();
    names.filter_map(row).collect()
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let row = |name: &RelationName, kind: &str, is_writable: &str| {
        let kind = match name.is_temporary() {
            true => "LOCAL TEMPORARY",
            false => kind,
        };
        vec![
            text(&snapshot.session.database),
            text(name.schema()),
            text(&**name),
            text(kind),
            NULL,
            NULL,
            NULL,
            NULL,
            NULL,
            text(is_writable),
            text("NO"),
            NULL,
        ]
    };
    let is_shown = |access: &Access| snapshot.shows(TABLE, access, TABLE.all());
    let tables = snapshot.plain_tables().into_iter();
    let views = snapshot.catalog.views().into_iter();
    let views = views.filter(|view| is_shown(&view.access));
    tables
        .filter(|table| is_shown(&table.access))
        .map(|table| row(&table.name, "BASE TABLE", "YES"))
        .chain(views.map(|view| {
            let is_writable = updatable(snapshot, &view).contains(&true);
            row(&view.name, "VIEW", yes_or_no(is_writable))
        }))
        .collect()
}

fn yes_or_no(is_so: bool) -> &'static str {
    if is_so { "YES" } else { "NO" }
}

/// For each column of a view, whether it can be written. Empty if the view is not automatically updatable.
fn updatable(snapshot: &Snapshot, view: &Arc<View>) -> Vec<bool> {
    let context = BindContext {
        catalog: snapshot.catalog.clone(),
        session: &snapshot.session,
        text: "",
    };
    updatable_columns(view, Command::Update, &context).unwrap_or_default()
}

fn views(snapshot: &Snapshot) -> Vec<Row> {
    let who = snapshot.catalog.who();
    let row = |view: Arc<View>| {
        // Only its owner sees what it reads.
        let definition = match view.access.is_owned_by(&who) {
            true => text(format!("{};", view.query)),
            false => NULL,
        };
        let mut row = vec![
            text(&snapshot.session.database),
            text(view.name.schema()),
            text(&*view.name),
            definition,
            text(
                view.options
                    .check
                    .map_or("none", CheckOption::name)
                    .to_uppercase(),
            ),
        ];
        let is_writable = yes_or_no(updatable(snapshot, &view).contains(&true));
        row.extend([is_writable, is_writable, "NO", "NO", "NO"].map(text));
        row
    };
    let views = snapshot.catalog.views().into_iter();
    let views = views.filter(|view| snapshot.shows(TABLE, &view.access, TABLE.all()));
    views.map(row).collect()
}

/// Length, precision, radix, scale, precision of time.
pub(super) fn sizes(data_type: DataType) -> [Value; 5] {
    let number = |precision: i32, radix: i32, scale: i32| {
        [NULL, int(precision), int(radix), int(scale), NULL]
    };
    match data_type {
        DataType::Text(Some(n)) | DataType::Char(n @ 1..) => {
            [int(n as i32), NULL, NULL, NULL, NULL]
        }
        bits if is_bit_string(bits)
            && let Some(n) = bits.length() =>
        {
            [int(n as i32), NULL, NULL, NULL, NULL]
        }
        DataType::Int2 => number(16, 2, 0),
        DataType::Int4 => number(32, 2, 0),
        DataType::Int8 => number(64, 2, 0),
        DataType::Float4 => [NULL, int(24), int(2), NULL, NULL],
        DataType::Float8 => [NULL, int(53), int(2), NULL, NULL],
        DataType::Numeric(Some((p, s))) => number(i32::from(p), 10, i32::from(s)),
        DataType::WideNumeric(p, s) => number(i32::from(p), 10, i32::from(s) & 0x7FF),
        DataType::Array(_) => [NULL; 5],
        DataType::Rounded(_, digits) => [NULL, NULL, NULL, NULL, int(digits.into())],
        other => {
            let digits = other.definition().datetime_precision;
            [
                NULL,
                NULL,
                NULL,
                NULL,
                digits.map_or(NULL, |n| int(n.into())),
            ]
        }
    }
}

/// `data_type`, and the catalog, the schema and the name of a type.
pub(super) fn type_columns(snapshot: &Snapshot, data_type: DataType) -> [Value; 4] {
    let is_own = data_type.oid() >= 16_384;
    let shown = match data_type {
        DataType::Array(_) => "ARRAY".into(),
        _ if is_own => "USER-DEFINED".into(),
        other => other.plain_name(),
    };
    let schema = match data_type.user_name() {
        Some(name) => text(name.schema()),
        None => text(if is_own { "public" } else { "pg_catalog" }),
    };
    [
        text(shown),
        text(&snapshot.session.database),
        schema,
        text(data_type.catalog_name()),
    ]
}

/// What `columns` says of one, up to its type.
fn column_row(
    snapshot: &Snapshot,
    relation: &RelationName,
    (at, name, data_type): (usize, &str, DataType),
    default: Value,
    is_required: bool,
) -> Row {
    let [shown, database, schema, type_name] = type_columns(snapshot, data_type);
    let [length, precision, radix, scale, time] = sizes(data_type);
    vec![
        text(&snapshot.session.database),
        text(relation.schema()),
        text(&**relation),
        text(name),
        int(at as i32 + 1),
        default,
        text(if is_required { "NO" } else { "YES" }),
        shown,
        length,
        NULL,
        precision,
        radix,
        scale,
        time,
        database,
        schema,
        type_name,
    ]
}

/// What `columns` says from `is_identity` to `identity_cycle` of a column that is none.
fn no_identity() -> [Value; 7] {
    [text("NO"), NULL, NULL, NULL, NULL, NULL, text("NO")]
}

fn columns(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for view in snapshot.catalog.views() {
        let updatable = updatable(snapshot, &view);
        for (at, (name, data_type)) in view.columns.iter().enumerate() {
            if !snapshot.shows_column(&view.access, at) {
                continue;
            }
            let of = (at, name.as_str(), *data_type);
            let mut row = column_row(snapshot, &view.name, of, NULL, false);
            row.extend(no_identity());
            let is_writable = yes_or_no(updatable.get(at) == Some(&true));
            row.extend([text("NEVER"), NULL, text(is_writable), NULL, NULL, NULL]);
            rows.push(row);
        }
    }
    for collection in snapshot.plain_tables() {
        let shown = collection.shown();
        for (i, column) in shown.filter(|(i, _)| snapshot.shows_column(&collection.access, *i)) {
            let required = column.not_null || collection.is_key(i);
            let default = column
                .default
                .as_ref()
                .filter(|_| column.identity.is_none());
            let (default, generation) = match column.is_generated {
                true => (None, default),
                false => (default, None),
            };
            let of = (i, column.name.as_str(), column.data_type);
            let default = default.map_or(NULL, text);
            let mut row = column_row(snapshot, &collection.name, of, default, required);
            row.extend(identity(snapshot, &collection, i));
            let is_generated = text(generation.map_or("NEVER", |_| "ALWAYS"));
            row.extend([is_generated, generation.map_or(NULL, text), text("YES")]);
            row.extend(
                match column.domain.and_then(|id| snapshot.catalog.type_by_id(id)) {
                    Some(domain) => [
                        &snapshot.session.database,
                        domain.name.schema(),
                        &domain.name,
                    ]
                    .map(text),
                    None => [NULL; 3],
                },
            );
            rows.push(row);
        }
    }
    rows
}

/// What `columns` says of an identity column, from `is_identity` to `identity_cycle`.
fn identity(snapshot: &Snapshot, collection: &Collection, column: usize) -> [Value; 7] {
    let generation = match collection.columns[column].identity {
        None => return no_identity(),
        Some(Identity::Always) => "ALWAYS",
        Some(Identity::ByDefault) => "BY DEFAULT",
    };
    let sequence = of_identity(&snapshot.catalog, collection, column);
    let shown = |number: fn(&Sequence) -> i64| {
        let number = sequence.as_ref().map(|s| number(s).to_string());
        number.map_or(NULL, text)
    };
    let is_cycle = sequence.as_ref().is_some_and(|s| s.is_cycle);
    [
        text("YES"),
        text(generation),
        shown(|s| s.start),
        shown(|s| s.increment),
        shown(|s| s.max),
        shown(|s| s.min),
        text(if is_cycle { "YES" } else { "NO" }),
    ]
}

/// What a foreign key refers to: the constraint's name, the table and its columns.
type Target = (String, Arc<Collection>, Vec<usize>);

/// Whether a table's constraints are shown: to roles that may do more than read it.
fn shows_constraints(snapshot: &Snapshot, collection: &Collection) -> bool {
    let what = TABLE.all().without(Privileges::of(Privilege::Select));
    snapshot.shows(TABLE, &collection.access, what)
}

/// The constraints over columns: name, kind, table, columns, and for foreign keys their target.
fn each_constraint(
    snapshot: &Snapshot,
    mut see: impl FnMut(&str, &str, &Collection, &[usize], Option<&Target>),
) {
    let all = snapshot.catalog.collections();
    for collection in &all {
        if collection.has_primary_key() {
            let name = collection.key_name();
            see(&name, "PRIMARY KEY", collection, &collection.key, None);
        }
        for index in snapshot.catalog.indexes(collection.id) {
            if index.unique.is_some_and(|unique| unique.is_constraint) {
                see(&index.name, "UNIQUE", collection, &index.columns, None);
            }
        }
        for reference in &collection.references {
            let Some(to) = all.iter().find(|to| to.id == reference.to) else {
                continue;
            };
            let indexes = snapshot.catalog.indexes(to.id);
            let target = match reference.index(to, &indexes) {
                Some(index) => (index.name.to_string(), to.clone(), index.columns.clone()),
                None => (to.key_name(), to.clone(), to.key.clone()),
            };
            let (name, columns) = (&reference.name, &reference.columns);
            see(name, "FOREIGN KEY", collection, columns, Some(&target));
        }
    }
}

fn table_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let database = &snapshot.session.database;
    let mut rows = Vec::new();
    let mut add = |name: &str, kind: &str, collection: &Collection| {
        if !shows_constraints(snapshot, collection) {
            return;
        }
        rows.push(vec![
            text(database),
            text(collection.name.schema()),
            text(name),
            text(database),
            text(collection.name.schema()),
            text(&*collection.name),
            text(kind),
            text("NO"),
            text("NO"),
            text("YES"),
        ]);
    };
    each_constraint(snapshot, |name, kind, collection, _, _| {
        add(name, kind, collection);
    });
    for collection in snapshot.catalog.collections() {
        for check in &collection.checks {
            add(&check.name, "CHECK", &collection);
        }
    }
    rows
}

fn key_columns(snapshot: &Snapshot) -> Vec<Row> {
    let database = &snapshot.session.database;
    let mut rows = Vec::new();
    each_constraint(snapshot, |name, _, collection, columns, target| {
        let access = &collection.access;
        let columns = columns.iter().enumerate();
        for (i, column) in columns.filter(|(_, column)| snapshot.shows_column(access, **column)) {
            // The position in the key of the column that this one refers to.
            let reference = collection.references.iter().find(|r| r.name == name);
            let in_target = target.zip(reference).and_then(|((_, _, key), reference)| {
                let wanted = reference.to_columns[i];
                key.iter().position(|k| *k == wanted)
            });
            rows.push(vec![
                text(database),
                text(collection.name.schema()),
                text(name),
                text(database),
                text(collection.name.schema()),
                text(&*collection.name),
                text(&collection.columns[*column].name),
                int(i as i32 + 1),
                in_target.map_or(NULL, |at| int(at as i32 + 1)),
            ]);
        }
    });
    rows
}

fn referential_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let database = &snapshot.session.database;
    let mut rows = Vec::new();
    each_constraint(snapshot, |name, _, collection, _, target| {
        let reference = collection.references.iter().find(|r| r.name == name);
        let Some(((unique, to, _), reference)) = target.zip(reference) else {
            return;
        };
        if !shows_constraints(snapshot, collection) {
            return;
        }
        rows.push(vec![
            text(database),
            text(collection.name.schema()),
            text(name),
            text(database),
            text(to.name.schema()),
            text(unique),
            text("NONE"),
            text(reference.on_update.name()),
            text(reference.on_delete.name()),
        ]);
    });
    rows
}

/// Columns that constraints use: for a foreign key those that it refers to.
fn constraint_columns(snapshot: &Snapshot) -> Vec<Row> {
    let (database, who) = (&snapshot.session.database, snapshot.catalog.who());
    let mut rows = Vec::new();
    each_constraint(snapshot, |name, _, collection, columns, target| {
        let (table, columns) = match target {
            Some((_, to, key)) => (&**to, &key[..]),
            None => (collection, columns),
        };
        if !table.access.is_owned_by(&who) {
            return;
        }
        for column in columns {
            rows.push(vec![
                text(database),
                text(table.name.schema()),
                text(&*table.name),
                text(&table.columns[*column].name),
                text(database),
                text(collection.name.schema()),
                text(name),
            ]);
        }
    });
    rows
}
