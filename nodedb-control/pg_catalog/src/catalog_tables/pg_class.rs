//! Relations and their columns: `pg_class`, `pg_attribute`, `pg_attrdef` and the views over them.

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_expr::array::{DIMENSIONS, TILE_INDEX, is_array, is_tile_index};
use nodedb_expr::catalog::VERSIONING_OPTION;
use nodedb_expr::oid::{collection_oid, default_oid, rule_oid, sequence_oid, table_oid};
use nodedb_expr::user_type::Body;
use nodedb_types::access::{Access, ObjectKind, Part, Privilege};
use nodedb_types::datatype::oid::of_type;
use nodedb_types::datatype::table::counter::{CID, XID};
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::schema::{Identity, View};
use nodedb_types::{Collection, Column, DataType, Engine, RelationName, Value};

use super::access::{Roles, owner_oid};
use super::deparse::Layout;
use super::layout::LAYOUTS;
use super::lookup::namespace_of;
use super::node_tree::Place;
use super::pg_type::{alignment, identify, storage};
use super::{Keys, Row, Snapshot, Table, built_in, index, keyed, list_or_null, named, sequence};

/// The system columns with their types. The first has the number -1, and the last -6.
pub const SYSTEM_COLUMNS: [(&str, DataType); 6] = [
    ("ctid", TID),
    ("xmin", XID),
    ("cmin", CID),
    ("xmax", XID),
    ("cmax", CID),
    ("tableoid", OID),
];

pub(super) static TABLES: &[Table] = &[
    keyed("pg_class", &["oid", "relname"], classes),
    keyed("pg_attribute", &["attrelid"], attributes),
    keyed("pg_attrdef", &["adrelid"], defaults),
    named("pg_rewrite", rules),
    named("pg_tables", tables),
    named("pg_views", views),
    named("pg_matviews", materialized_views),
];

/// The columns of `pg_class` that every relation has.
fn relation(
    snapshot: &Snapshot,
    oid: i64,
    name: &RelationName,
    kind: &str,
    access: &Access,
) -> Row {
    row! {
        oid: oid,
        relname: &**name,
        relnamespace: namespace_of(&snapshot.catalog, name),
        relowner: owner_oid(access),
        relfilenode: if matches!(kind, "r" | "m" | "i" | "S") { oid } else { 0 },
        reltuples: -1.0f32,
        relpersistence: if name.is_temporary() { "t" } else { "p" },
        relkind: kind,
        relispopulated: true,
        relreplident: "n",
    }
}

/// The number of columns that the catalog lists: hidden ones before the last of the others count as dropped.
fn width(table: &Collection) -> usize {
    table.shown().last().map_or(0, |(at, _)| at + 1)
}

fn pairs<'a>(
    options: impl IntoIterator<Item = &'a (String, String)>,
) -> impl Iterator<Item = String> {
    options
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"))
}

/// The options of a table as `name=value`; an engine that is not the usual one is the first of them.
/// What `CREATE TABLE` needs to make an array without its key and its indexes. Nothing for another table.
fn array_options(snapshot: &Snapshot, array: &Collection) -> Vec<String> {
    if !is_array(array) {
        return Vec::new();
    }
    let number = |key: &usize| {
        array
            .shown()
            .take_while(|(at, _)| at <= key)
            .count()
            .to_string()
    };
    let numbers: Vec<String> = array.key.iter().map(number).collect();
    let tiles = snapshot
        .catalog
        .indexes(array.id)
        .into_iter()
        .find(|index| is_tile_index(array, index));
    let mut options = vec![format!("{DIMENSIONS}={}", numbers.join(", "))];
    options.extend(tiles.map(|index| format!("{TILE_INDEX}={}", &*index.name)));
    options
}

fn reloptions(snapshot: &Snapshot, table: &Collection) -> Value {
    // No table takes the options of a topic.
    if table.is_topic() {
        return Value::Null;
    }
    let engine = (table.engine != Engine::DocumentStrict)
        .then(|| format!("engine={}", nodedb_expr::array::engine_name(table)));
    let audit = table.is_audited.then(|| "audit=true".to_owned());
    let incremental = table.consumer().map(|_| "incremental=true".to_owned());
    let iceberg = table.properties.iceberg.as_deref().map(|name| match name {
        "" => "iceberg=true".to_owned(),
        name => format!("iceberg={name}"),
    });
    let sharding = table.sharding_option();
    let own = table.options.iter().chain(&sharding);
    let own = pairs(own.chain(&table.properties.storage));
    list_or_null(
        engine
            .into_iter()
            .chain(audit)
            .chain(incremental)
            .chain(iceberg)
            .chain(own)
            .chain(array_options(snapshot, table)),
    )
}

fn table_class(
    snapshot: &Snapshot,
    table: &Arc<Collection>,
    has_index: bool,
    is_referred: bool,
) -> Row {
    let kind = match &table.materialized {
        Some(_) => "m",
        None if table.is_partitioned() => "p",
        None => "r",
    };
    let mut row = relation(snapshot, table_oid(table), &table.name, kind, &table.access);
    row.extend(row! {
        reltype: i64::from(of_type(table.id)),
        reloftype: table.properties.of_type.map_or(0, |id| i64::from(of_type(id))),
        relam: if table.is_partitioned() { 0 } else { built_in::method_oid("heap") },
        relhassubclass: !snapshot.catalog.partitions(table).is_empty(),
        relispartition: table.bound().is_some(),
        relpartbound: super::partition::bound_definition(snapshot, table),
        relhasindex: has_index,
        relnatts: width(table) as i16,
        relchecks: table.checks.len() as i16,
        relhasrules: table.materialized.is_some(),
        // PostgreSQL checks foreign keys in triggers.
        relhastriggers: is_referred || !table.references.is_empty() || !table.triggers.is_empty(),
        relrowsecurity: table.policies.is_enabled,
        relforcerowsecurity: table.policies.is_forced,
        relispopulated: table.materialized.as_ref().is_none_or(|own| own.is_populated),
        relreplident: match table.properties.replica_identity {
            ReplicaIdentity::Default => "d",
            ReplicaIdentity::Full => "f",
            ReplicaIdentity::Nothing => "n",
            ReplicaIdentity::Index(_) => "i",
        },
        reloptions: reloptions(snapshot, table),
    });
    row
}

fn classes(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let (catalog, roles, mut rows) = (&snapshot.catalog, Roles::of(snapshot), Vec::new());
    let of_system = Access::open(ObjectKind::Table, Privilege::Select);
    for layout in super::layout::listed(&**catalog).filter(|own| keys.has(own.oid, &own.name)) {
        let common = relation(
            snapshot,
            layout.oid,
            &layout.name,
            if layout.is_view { "v" } else { "r" },
            &of_system,
        );
        let common = [
            common,
            row! { reltype: layout.row_type.map_or(0, |own| own.0) },
        ]
        .concat();
        let method = if layout.is_view {
            0
        } else {
            built_in::method_oid("heap")
        };
        rows.push([common, row! { relam: method, relnatts: layout.columns.len() as i16, relacl: roles.acl(&of_system) }].concat());
    }
    let tables = catalog.collections();
    let referred: HashSet<_> = tables
        .iter()
        .flat_map(|table| &table.references)
        .map(|key| key.to)
        .collect();
    let read_histories = super::depend::read_histories(snapshot, &tables);
    for table in tables
        .iter()
        .filter(|own| index::is_asked(catalog, own, keys))
    {
        let (indexes, first) = (index::of_table(catalog, table), rows.len());
        rows.push(table_class(
            snapshot,
            table,
            !indexes.is_empty(),
            referred.contains(&table.id),
        ));
        rows[first].extend(row! { relacl: roles.acl(&table.access) });
        for listed in indexes {
            let mut row = relation(
                snapshot,
                listed.oid,
                &listed.index.name,
                if table.is_partitioned() { "I" } else { "i" },
                &table.access,
            );
            let options = listed.index.options.iter();
            let versioning = (listed.is_primary && read_histories.contains(&table.id))
                .then(|| format!("{VERSIONING_OPTION}=true"));
            row.extend(row! {
                relispartition: listed.parent(catalog).is_some(),
                relhassubclass: !catalog.partitions(table).is_empty(),
                relam: built_in::method_oid(listed.index.declared_method()),
                relnatts: listed.columns().count() as i16,
                reloptions: list_or_null(pairs(options.chain(&listed.index.properties.storage)).chain(versioning)),
            });
            rows.push(row);
        }
        if table.properties.is_unlogged {
            rows[first..]
                .iter_mut()
                .for_each(|row| row.extend(row! { relpersistence: "u" }));
        }
    }
    rows.extend(other_classes(snapshot, keys, &roles));
    rows
}

/// The rows of views, composite types and sequences.
fn other_classes(snapshot: &Snapshot, keys: &Keys<'_>, roles: &Roles) -> Vec<Row> {
    let (catalog, mut rows) = (&snapshot.catalog, Vec::new());
    for view in catalog.views() {
        if !keys.has(collection_oid(view.id), &view.name) {
            continue;
        }
        let own = row! {
            reltype: i64::from(of_type(view.id)),
            relnatts: view.columns.len() as i16,
            relhasrules: true,
            relhastriggers: !view.triggers.is_empty(),
            relacl: roles.acl(&view.access),
            reloptions: list_or_null(view.options.list().into_iter().map(|(name, is)| format!("{name}={is}"))),
        };
        rows.push(
            [
                relation(
                    snapshot,
                    collection_oid(view.id),
                    &view.name,
                    "v",
                    &view.access,
                ),
                own,
            ]
            .concat(),
        );
    }
    for composite in catalog.user_types() {
        if let Body::Composite(own) = &composite.body
            && keys.has(collection_oid(composite.id), &composite.name)
        {
            let common = relation(
                snapshot,
                collection_oid(composite.id),
                &composite.name,
                "c",
                &composite.access,
            );
            rows.push(
                [
                    common,
                    row! { reltype: i64::from(composite.oid()), relnatts: own.slots as i16 },
                ]
                .concat(),
            );
        }
    }
    let unlogged = catalog.collections().into_iter();
    let unlogged = unlogged.filter(|table| table.properties.is_unlogged);
    let unlogged: HashSet<_> = unlogged.map(|table| table.id).collect();
    for sequence in catalog
        .sequences()
        .into_iter()
        .map(|state| state.definition)
        .filter(|own| keys.has(sequence_oid(own), &own.name))
    {
        let mut common = relation(
            snapshot,
            sequence_oid(&sequence),
            &sequence.name,
            "S",
            &sequence.access,
        );
        // `pg_dump` expects the sequence of a column to be like its table.
        let owner = sequence.owner.map(|owner| owner.collection);
        if owner.is_some_and(|table| unlogged.contains(&table)) {
            common.extend(row! { relpersistence: "u" });
        }
        rows.push([common, row! { relnatts: sequence::COLUMNS.len() as i16, relacl: roles.acl(&sequence.access) }].concat());
    }
    rows
}

/// The OID of a column's collation; 0 for a type that has none.
pub(super) fn collation_of(column: &Column) -> i64 {
    column.collation.as_deref().map_or_else(
        || super::pg_type::collation(column.data_type),
        nodedb_expr::collation::oid,
    )
}

/// The row of the column at a position of a relation.
fn attribute(relation: i64, at: usize, column: &Column) -> Row {
    let (type_oid, modifier) = identify(column.declared());
    let length = column.data_type.typlen();
    row! {
        attrelid: relation,
        attname: &*column.name,
        atttypid: type_oid,
        attstattarget: -1,
        attlen: length,
        attnum: at as i16 + 1,
        attndims: i32::from(matches!(column.data_type, DataType::Array(_))),
        attcacheoff: -1,
        atttypmod: modifier,
        attbyval: (1..=8).contains(&length),
        attalign: alignment(length),
        attstorage: storage(column.data_type, length),
        attnotnull: column.not_null,
        atthasdef: has_default(column),
        attidentity: match column.identity { None => "", Some(Identity::Always) => "a", Some(Identity::ByDefault) => "d" },
        attgenerated: if column.is_generated { "s" } else { "" },
        attislocal: true,
        attcollation: collation_of(column),
    }
}

fn dropped(relation: i64, at: usize) -> Row {
    let column = Column::new(
        format!("........pg.dropped.{}........", at + 1),
        DataType::Int4,
    );
    [
        attribute(relation, at, &column),
        row! { atttypid: 0, attstattarget: 0, attisdropped: true },
    ]
    .concat()
}

/// The rows of the system columns of a table, except those whose names `is_taken` by its own columns.
fn system_attributes(relation: i64, is_taken: impl Fn(&str) -> bool) -> Vec<Row> {
    let all = SYSTEM_COLUMNS.into_iter().zip(1i16..);
    let row = |((name, data_type), number): ((&str, DataType), i16)| {
        let mut row = attribute(relation, 0, &Column::new(name, data_type));
        row.extend(row! { attnum: -number, attstattarget: 0, attnotnull: true });
        row
    };
    all.filter(|((name, _), _)| !is_taken(name))
        .map(row)
        .collect()
}

pub(super) fn has_default(column: &Column) -> bool {
    column.default.is_some() && column.identity.is_none()
}

fn attributes(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let (catalog, roles, mut rows) = (&snapshot.catalog, Roles::of(snapshot), Vec::new());
    for layout in super::layout::listed(&**catalog).filter(|own| keys.has_oid(own.oid)) {
        for (at, column) in layout.table_columns().enumerate() {
            rows.push(attribute(layout.oid, at, &column));
        }
        if !layout.is_view {
            rows.extend(system_attributes(layout.oid, |_| false));
        }
    }
    for table in catalog.collections() {
        if !index::is_asked(catalog, &table, keys) {
            continue;
        }
        let oid = table_oid(&table);
        for (at, column) in table.columns[..width(&table)].iter().enumerate() {
            let mut row = if column.is_hidden {
                dropped(oid, at)
            } else {
                attribute(oid, at, column)
            };
            if !column.is_hidden {
                let is_inherited = table.bound().is_some();
                row.extend(
                    row! { attislocal: !is_inherited, attinhcount: i32::from(is_inherited) },
                );
                row.extend(row! { attacl: roles.part_acl(&table.access, Part::Column(at)) });
            }
            rows.push(row);
        }
        rows.extend(system_attributes(oid, |name| table.column(name).is_some()));
        for listed in index::of_table(catalog, &table) {
            for (at, (column, name)) in listed
                .columns()
                .zip(listed.column_names(snapshot))
                .enumerate()
            {
                let own = Column::of_declared(name, table.columns[column].declared());
                rows.push(attribute(listed.oid, at, &own));
            }
        }
    }
    for view in catalog.views() {
        if !keys.has_oid(collection_oid(view.id)) {
            continue;
        }
        for at in 0..view.columns.len() {
            let own = row! { attndims: 0, attacl: roles.part_acl(&view.access, Part::Column(at)) };
            rows.push(
                [
                    attribute(collection_oid(view.id), at, &view.column(at)),
                    own,
                ]
                .concat(),
            );
        }
    }
    for composite in catalog.user_types() {
        if let Body::Composite(own) = &composite.body
            && keys.has_oid(collection_oid(composite.id))
        {
            let (oid, fields) = (collection_oid(composite.id), own.fields());
            rows.extend((0..own.slots).map(
                |at| match fields.iter().find(|field| field.slot == at) {
                    Some(field) => attribute(
                        oid,
                        at,
                        &Column::of_declared(&*field.name, field.declared()),
                    ),
                    None => dropped(oid, at),
                },
            ));
        }
    }
    for state in catalog.sequences() {
        if !keys.has_oid(sequence_oid(&state.definition)) {
            continue;
        }
        let columns = sequence::COLUMNS.map(|(name, of)| Column {
            not_null: true,
            ..Column::new(name, of)
        });
        rows.extend(
            columns
                .iter()
                .enumerate()
                .map(|(at, column)| attribute(sequence_oid(&state.definition), at, column)),
        );
    }
    rows
}

fn defaults(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    let views = snapshot.catalog.views().into_iter();
    let views = views.filter(|view| !view.defaults.is_empty());
    let tables = snapshot.catalog.collections().into_iter();
    for table in tables.chain(views.map(|view| Arc::new(view.as_table()))) {
        if !keys.has_oid(table_oid(&table)) {
            continue;
        }
        let oid = table_oid(&table);
        for (at, _) in table.shown().filter(|(_, column)| has_default(column)) {
            rows.push(row! { oid: default_oid(&table, at), adrelid: oid, adnum: at as i16 + 1, adbin: Place::Default.value(oid, at, true) });
        }
    }
    rows
}

/// Every view and materialized view with its OID.
pub(super) fn all_views(snapshot: &Snapshot) -> Vec<(i64, Arc<View>)> {
    let views = snapshot
        .catalog
        .views()
        .into_iter()
        .map(|view| (collection_oid(view.id), view));
    let tables = snapshot.catalog.collections().into_iter();
    views
        .chain(
            tables.filter_map(|table| Some((table_oid(&table), Arc::new(table.defining_view()?)))),
        )
        .collect()
}

/// The part of PostgreSQL's query tree that tools parse: the source of each column. PostgREST finds the keys of views in it.
fn target_list(snapshot: &Snapshot, view: &Arc<View>) -> String {
    let sources = snapshot.binder.sources_of_view(view, snapshot);
    let entries = sources.iter().zip(1..).map(|(source, number)| {
        let (table, column) = (source.table, source.number);
        format!("{{TARGETENTRY :resno {number} :resorigtbl {table} :resorigcol {column} :resjunk false}}")
    });
    let list = if sources.is_empty() {
        "<>".to_owned()
    } else {
        format!("({})", entries.collect::<Vec<_>>().join(" "))
    };
    format!("({{QUERY :commandType 1 :targetList {list} :onConflict <>}})")
}

fn rules(snapshot: &Snapshot) -> Vec<Row> {
    let row = |(oid, view): (i64, Arc<View>)| {
        row! {
            oid: rule_oid(oid), rulename: "_RETURN", ev_class: oid, ev_type: "1", ev_enabled: "O", is_instead: true, ev_qual: "<>", ev_action: target_list(snapshot, &view),
        }
    };
    let of_views = all_views(snapshot).into_iter().map(row);
    of_views.chain(super::indirect::rules(snapshot)).collect()
}

/// Returns the names of the system views if `is_view` is true, or else of the system tables.
pub(super) fn of_system(is_view: bool) -> impl Iterator<Item = &'static RelationName> {
    LAYOUTS
        .iter()
        .filter(move |layout| layout.is_view == is_view)
        .map(|layout| &layout.name)
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let plain = |name: &RelationName, access: &Access| {
        row! {
            schemaname: name.schema(), tablename: &**name, tableowner: roles.name(access.owner), hasindexes: false, hasrules: false, hastriggers: false, rowsecurity: false,
        }
    };
    let row = |table: Arc<Collection>| {
        let own = row! {
            hasindexes: table.has_primary_key() || !snapshot.catalog.indexes(table.id).is_empty(),
            hastriggers: !table.triggers.is_empty() || !table.references.is_empty(),
            rowsecurity: table.policies.is_enabled,
            tablespace: snapshot.catalog.tablespace().filter(|_| table.is_cold()).map_or(Value::Null, |own| Value::Text(own.name.to_string())),
        };
        [plain(&table.name, &table.access), own].concat()
    };
    let system = of_system(false).map(|name| plain(name, &Access::default()));
    snapshot
        .plain_tables()
        .into_iter()
        .map(row)
        .chain(system)
        .collect()
}

fn views(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |view: Arc<View>| {
        row! {
            schemaname: view.name.schema(), viewname: &*view.name, viewowner: roles.name(view.access.owner), definition: snapshot.printed_view(&view, Layout::of(false)),
        }
    };
    let owner = roles.name(Access::default().owner);
    let system = of_system(true)
        .map(|name| row! { schemaname: name.schema(), viewname: &**name, viewowner: &*owner });
    let own = snapshot.catalog.views().into_iter().map(row);
    own.chain(system).collect()
}

fn materialized_views(snapshot: &Snapshot) -> Vec<Row> {
    let roles = Roles::of(snapshot);
    let row = |table: Arc<Collection>| {
        Some(row! {
            schemaname: table.name.schema(),
            matviewname: &*table.name,
            matviewowner: roles.name(table.access.owner),
            hasindexes: !snapshot.catalog.indexes(table.id).is_empty(),
            ispopulated: table.materialized.as_ref()?.is_populated,
            definition: snapshot.printed_view(&table.defining_view()?, Layout::of(false)),
        })
    };
    snapshot
        .catalog
        .collections()
        .into_iter()
        .filter_map(row)
        .collect()
}
