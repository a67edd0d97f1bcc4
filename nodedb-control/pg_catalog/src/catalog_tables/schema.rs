//! Schemas, tables, views, columns and types in `information_schema`.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::user_type::Body;
use nodedb_types::access::{Access, ObjectKind};
use nodedb_types::datatype::table::bit::is_bit_string;
use nodedb_types::datatype::table::numbers;
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::schema::{Identity, View};
use nodedb_types::sequence::Sequence;
use nodedb_types::trigger::Event;
use nodedb_types::view::CheckOption;
use nodedb_types::{Collection, Column, DataType, RelationName};

use super::access::Roles;
use super::deparse::Layout;
use super::pg_class::has_default;
use super::pg_type::EXTENSION_TYPES;
use super::{Keys, Row, Snapshot, Table, keyed, named, namespace_names, yes_or_no};

const TABLE: ObjectKind = ObjectKind::Table;

pub(super) static TABLES: &[Table] = &[
    named("information_schema_catalog_name", |snapshot| {
        vec![row! { catalog_name: snapshot.database() }]
    }),
    named("character_sets", character_sets),
    named("schemata", schemata),
    named("tables", tables),
    named("views", views),
    keyed("columns", &["table_name", "table_schema"], columns),
    named("element_types", element_types),
    named("domains", domains),
    named("attributes", attributes),
    named("user_defined_types", composite_types),
];

impl Snapshot {
    /// The tables that are no materialized views, and the views in the form of tables.
    pub(super) fn tables_and_views(&self) -> Vec<Arc<Collection>> {
        let mut all = self.plain_tables();
        all.extend(
            self.catalog
                .views()
                .iter()
                .map(|view| Arc::new(view.as_table())),
        );
        all
    }

    pub(super) fn table_identity(&self, name: &RelationName) -> Row {
        row! { table_catalog: self.database(), table_schema: name.schema(), table_name: &**name }
    }

    pub(super) fn domain_identity(&self, name: &RelationName) -> Row {
        row! { domain_catalog: self.database(), domain_schema: name.schema(), domain_name: &**name }
    }

    /// Returns the `udt_*` fields of `information_schema` for a column. They name its type, or the base type of its domain.
    pub(super) fn type_identity(&self, column: &Column) -> Row {
        let (schema, name) = type_name(self, column);
        row! { udt_catalog: self.database(), udt_schema: schema, udt_name: name }
    }
}

fn type_name(snapshot: &Snapshot, column: &Column) -> (String, String) {
    let of = column.data_type;
    let schema = match of.user_name() {
        Some(name) => name.schema().to_owned(),
        None if i64::from(of.oid()) >= EXTENSION_TYPES => {
            snapshot.home_of_extension_type(of.oid().into())
        }
        None => PG_CATALOG.to_owned(),
    };
    (schema, of.catalog_name().into_owned())
}

/// `data_type` and the sizes.
fn description(column: &Column) -> Row {
    let of = column.data_type;
    let shown = match of {
        DataType::Array(_) => "ARRAY".to_owned(),
        _ if numbers::array_type(of).is_some() => "ARRAY".to_owned(),
        _ if i64::from(of.oid()) >= EXTENSION_TYPES => "USER-DEFINED".to_owned(),
        _ => of.plain_name().to_string(),
    };
    let number = |precision: Option<i32>, radix: i32, scale: Option<i32>| row! { numeric_precision: precision, numeric_precision_radix: radix, numeric_scale: scale };
    let sizes = match of {
        _ if let Some(n) = of.characters() => {
            row! { character_maximum_length: n as i32, character_octet_length: 4 * n as i32 }
        }
        DataType::Text(None) | VARCHAR | DataType::BPCHAR => {
            row! { character_octet_length: 1 << 30 }
        }
        bits if is_bit_string(bits) => {
            row! { character_maximum_length: bits.length().map(|n| n as i32) }
        }
        DataType::Int2 | DataType::Int4 | DataType::Int8 => {
            number(Some(8 * i32::from(of.typlen())), 2, Some(0))
        }
        DataType::Float4 => number(Some(24), 2, None),
        DataType::Float8 => number(Some(53), 2, None),
        DataType::Array(_) => Vec::new(),
        _ if of.oid() == DataType::Numeric(None).oid() => {
            let packed = Some(of.type_modifier() - 4).filter(|packed| *packed >= 0);
            number(
                packed.map(|packed| packed >> 16),
                10,
                packed.map(|packed| packed & 0x7FF),
            )
        }
        DataType::Rounded(..) => {
            let fields = of
                .interval_fields()
                .map(|_| of.name().trim_start_matches("interval ").to_uppercase());
            row! { datetime_precision: of.fractional_digits().map_or(6, i32::from), interval_type: fields }
        }
        other => row! { datetime_precision: other.definition().datetime_precision.map(i32::from) },
    };
    [row! { data_type: shown }, sizes].concat()
}

fn character_sets(snapshot: &Snapshot) -> Vec<Row> {
    vec![row! {
        character_set_name: "UTF8", character_repertoire: "UCS", form_of_use: "UTF8",
        default_collate_catalog: snapshot.database(), default_collate_schema: PG_CATALOG, default_collate_name: "C",
    }]
}

fn schemata(snapshot: &Snapshot) -> Vec<Row> {
    let (roles, kind) = (Roles::of(snapshot), ObjectKind::Schema);
    let row = |(_, name): (i64, String)| {
        let access = snapshot.schema_access(&name);
        snapshot.shows(kind, &access, kind.all()).then(|| row! { catalog_name: snapshot.database(), schema_name: name, schema_owner: roles.name(access.owner) })
    };
    namespace_names(&snapshot.catalog)
        .into_iter()
        .filter_map(row)
        .collect()
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let row = |name: &RelationName, is_view: bool, is_writable: bool| {
        let kind = if name.is_temporary() {
            "LOCAL TEMPORARY"
        } else if is_view {
            "VIEW"
        } else {
            "BASE TABLE"
        };
        [
            snapshot.table_identity(name),
            row! { table_type: kind, is_insertable_into: yes_or_no(is_writable), is_typed: "NO" },
        ]
        .concat()
    };
    let is_shown = |access: &Access| snapshot.shows(TABLE, access, TABLE.all());
    let tables = snapshot
        .plain_tables()
        .into_iter()
        .filter(|table| is_shown(&table.access));
    let views = snapshot
        .catalog
        .views()
        .into_iter()
        .filter(|view| is_shown(&view.access));
    tables
        .map(|table| row(&table.name, false, true))
        .chain(views.map(|view| row(&view.name, true, updatable(snapshot, &view).contains(&true))))
        .chain(
            super::layout::listed(&*snapshot.catalog)
                .map(|layout| row(&layout.name, layout.is_view, false)),
        )
        .collect()
}

/// For each column of a view, whether it can be written. Empty if the view is not automatically updatable.
fn updatable(snapshot: &Snapshot, view: &Arc<View>) -> Vec<bool> {
    snapshot
        .binder
        .updatable_columns(view, Event::Update, false, snapshot)
        .unwrap_or_default()
}

fn views(snapshot: &Snapshot) -> Vec<Row> {
    let who = snapshot.catalog.who();
    let row = |view: Arc<View>| {
        let takes = |event| {
            let binder = &snapshot.binder;
            let columns = binder.updatable_columns(&view, event, false, snapshot);
            columns.is_some_and(|all| all.contains(&true))
        };
        let own = row! {
            // Only its owner sees what it reads.
            view_definition: view.access.is_owned_by(&who).then(|| snapshot.printed_view(&view, Layout::of(false))),
            check_option: view.options.check.map_or("none", CheckOption::name).to_uppercase(),
            is_updatable: yes_or_no(takes(Event::Update) && takes(Event::Delete)),
            is_insertable_into: yes_or_no(takes(Event::Insert)),
            is_trigger_updatable: yes_or_no(view.has_instead_of(Event::Update)),
            is_trigger_deletable: yes_or_no(view.has_instead_of(Event::Delete)),
            is_trigger_insertable_into: yes_or_no(view.has_instead_of(Event::Insert)),
        };
        [snapshot.table_identity(&view.name), own].concat()
    };
    snapshot
        .catalog
        .views()
        .into_iter()
        .filter(|view| snapshot.shows(TABLE, &view.access, TABLE.all()))
        .map(row)
        .collect()
}

fn column_row(
    snapshot: &Snapshot,
    relation: &RelationName,
    at: usize,
    column: &Column,
    is_writable: bool,
) -> Row {
    let (default, domain) = (
        has_default(column)
            .then(|| {
                let of_view = || Some(Arc::new(snapshot.catalog.view(relation)?.as_table()));
                let table = snapshot.catalog.collection(relation).or_else(of_view)?;
                snapshot.printed_default(&table, column, false)
            })
            .flatten(),
        column
            .domain
            .filter(|_| !column.is_domain_array)
            .and_then(|id| snapshot.catalog.type_by_id(id)),
    );
    let is_required = column.not_null
        || domain
            .as_ref()
            .and_then(|own| own.as_domain())
            .is_some_and(|own| own.not_null);
    let mut row = snapshot.table_identity(relation);
    row.extend(row! {
        column_name: &*column.name,
        ordinal_position: at as i32 + 1,
        column_default: default.clone().filter(|_| !column.is_generated),
        is_nullable: yes_or_no(!is_required),
    });
    row.extend(description(column));
    row.extend(
        domain
            .iter()
            .flat_map(|domain| snapshot.domain_identity(&domain.name)),
    );
    row.extend(
        column
            .collation
            .iter()
            .flat_map(|name| super::pg_other::collation_identity(snapshot, name)),
    );
    row.extend(snapshot.type_identity(column));
    row.extend(row! {
        dtd_identifier: (at + 1).to_string(),
        is_self_referencing: "NO",
        is_identity: yes_or_no(column.identity.is_some()),
        identity_generation: column.identity.map(|own| if own == Identity::Always { "ALWAYS" } else { "BY DEFAULT" }),
        identity_cycle: "NO",
        is_generated: if column.is_generated { "ALWAYS" } else { "NEVER" },
        generation_expression: default.filter(|_| column.is_generated),
        is_updatable: yes_or_no(is_writable),
    });
    row
}

fn columns(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let is_asked = |name: &RelationName| keys.has(0, name) || keys.has(0, name.schema());
    let mut rows = Vec::new();
    for layout in super::layout::listed(&*snapshot.catalog).filter(|own| is_asked(&own.name)) {
        let columns = layout.table_columns().enumerate();
        rows.extend(columns.map(|(at, own)| column_row(snapshot, &layout.name, at, &own, false)));
    }
    for view in snapshot
        .catalog
        .views()
        .into_iter()
        .filter(|own| is_asked(&own.name))
    {
        let updatable = updatable(snapshot, &view);
        for at in (0..view.columns.len()).filter(|at| snapshot.shows_column(&view.access, *at)) {
            rows.push(column_row(
                snapshot,
                &view.name,
                at,
                &view.column(at),
                updatable.get(at) == Some(&true),
            ));
        }
    }
    let of_identity = |sequence: Arc<Sequence>| {
        sequence
            .owner
            .filter(|owner| owner.is_identity)
            .map(|owner| ((owner.collection, owner.column), sequence))
    };
    let sequences: HashMap<_, _> = snapshot
        .catalog
        .sequences()
        .into_iter()
        .filter_map(|state| of_identity(state.definition))
        .collect();
    for table in snapshot
        .plain_tables()
        .into_iter()
        .filter(|own| is_asked(&own.name))
    {
        for (at, column) in table
            .shown()
            .filter(|(at, _)| snapshot.shows_column(&table.access, *at))
        {
            let mut row = column_row(snapshot, &table.name, at, column, true);
            row.extend(sequences.get(&(table.id, at)).into_iter().flat_map(|own| row! {
                identity_start: own.start.to_string(), identity_increment: own.increment.to_string(),
                identity_maximum: own.max.to_string(), identity_minimum: own.min.to_string(), identity_cycle: yes_or_no(own.is_cycle),
            }));
            rows.push(row);
        }
    }
    rows
}

/// The elements of the columns, attributes, domains, parameters and results that are arrays.
fn element_types(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |object: &RelationName, kind: &str, number: usize, of: DataType| {
        let DataType::Array(element) = of else {
            return;
        };
        let element = Column::new("", element.into());
        let mut row = row! {
            object_catalog: snapshot.database(), object_schema: object.schema(), object_name: &**object, object_type: kind,
            collection_type_identifier: number.to_string(), dtd_identifier: format!("a{number}"),
        };
        row.extend(description(&element).into_iter().take(1));
        row.extend(snapshot.type_identity(&element));
        rows.push(row);
    };
    for table in snapshot.tables_and_views() {
        for (at, column) in table.shown() {
            let is_domain = column.domain.is_some() && !column.is_domain_array;
            if !is_domain && snapshot.shows_column(&table.access, at) {
                add(&table.name, "TABLE", at + 1, column.data_type);
            }
        }
    }
    for own in snapshot.catalog.user_types() {
        match &own.body {
            Body::Composite(composite) => {
                for field in composite.fields().iter() {
                    add(
                        &own.name,
                        "USER-DEFINED TYPE",
                        field.slot + 1,
                        field.data_type,
                    );
                }
            }
            Body::Domain(domain) => add(&own.name, "DOMAIN", 1, domain.base.data_type),
            Body::Enum(_) => {}
        }
    }
    for (routine, number, of) in super::routine::declared_types(snapshot) {
        add(&routine, "ROUTINE", number, of);
    }
    rows
}

fn domains(snapshot: &Snapshot) -> Vec<Row> {
    let all = snapshot.catalog.user_types().into_iter();
    all.filter_map(|own| {
        let domain = own.as_domain()?;
        let base = Column::new("", domain.base.data_type);
        let default = row! { domain_default: snapshot.printed_domain_default(domain, Layout::of(false)), dtd_identifier: "1" };
        Some([snapshot.domain_identity(&own.name), description(&base), snapshot.type_identity(&base), default].concat())
    }).collect()
}

fn attributes(snapshot: &Snapshot) -> Vec<Row> {
    let (mut rows, database) = (Vec::new(), snapshot.database());
    for own in snapshot.catalog.user_types() {
        let Body::Composite(composite) = &own.body else {
            continue;
        };
        for field in composite.fields().iter() {
            let column = Column::of_declared("", field.declared());
            let (schema, name) = type_name(snapshot, &column);
            let place = row! {
                udt_catalog: database, udt_schema: own.name.schema(), udt_name: &*own.name, attribute_name: &*field.name,
                ordinal_position: field.slot as i32 + 1, is_nullable: "YES",
                attribute_udt_catalog: database, attribute_udt_schema: schema, attribute_udt_name: name,
                dtd_identifier: (field.slot + 1).to_string(), is_derived_reference_attribute: "NO",
            };
            rows.push([place, description(&column)].concat());
        }
    }
    rows
}

fn composite_types(snapshot: &Snapshot) -> Vec<Row> {
    let all = snapshot
        .catalog
        .user_types()
        .into_iter()
        .filter(|own| matches!(own.body, Body::Composite(_)));
    all.map(|own| row! {
        user_defined_type_catalog: snapshot.database(), user_defined_type_schema: own.name.schema(), user_defined_type_name: &*own.name,
        user_defined_type_category: "STRUCTURED", is_instantiable: "YES",
    }).collect()
}
