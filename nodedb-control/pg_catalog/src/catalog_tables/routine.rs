//! Functions and procedures as `pg_catalog` and `information_schema` show them.

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_expr::name::{PG_CATALOG, qualified};
use nodedb_expr::oid::collection_oid;
use nodedb_expr::routine::{
    Declared, Form, Language, Mode, Parallel, Parameter, Routine, RoutineKind,
};
use nodedb_expr::volatility::Volatility;
use nodedb_types::access::ObjectKind;
use nodedb_types::datatype::RowType;
use nodedb_types::name::{OWN_TEMPORARY, Sought};
use nodedb_types::quote::quoted;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, RelationName, Value};

use super::access::{Roles, owner_oid};
use super::lookup::namespace_of;
use super::node_tree::Place;
use super::{
    NO, NULL, Snapshot, Table, Values, YES, int, listed, named, oid, table_of, text, yes_or_no,
};

pub(super) static TABLES: &[Table] = &[
    named("pg_proc", |snapshot| super::built_in::procedures().chain(procedures(snapshot).into_iter().map(|own| listed(PROCEDURE_COLUMNS, own))).collect()),
    table_of("pg_language", "oid, lanname, lanowner, lanispl, lanpltrusted, lanplcallfoid, laninline, lanvalidator, lanacl",
        languages,
    ),
    table_of("ndb_routine_dependencies", "proid, refid",
        dependencies,
    ),
    table_of("routines", "specific_catalog, specific_schema, specific_name, routine_catalog, routine_schema, routine_name,
         routine_type, data_type, type_udt_schema, type_udt_name, routine_body, routine_definition,
         external_name, external_language, parameter_style, is_deterministic, sql_data_access, is_null_call,
         security_type, type_udt_catalog, dtd_identifier, schema_level_routine, max_dynamic_result_sets, as_locator,
         is_udt_dependent",
        routines,
    ),
    table_of("parameters", "specific_catalog, specific_schema, specific_name, ordinal_position, parameter_mode, parameter_name,
         data_type, udt_schema, udt_name, parameter_default, is_result, as_locator, udt_catalog, dtd_identifier",
        parameters,
    ),
];

const PROCEDURE_COLUMNS: &str = "oid, proname, pronamespace, proowner, prolang, procost, prorows, provariadic, prosupport, prokind,
         prosecdef, proleakproof, proisstrict, proretset, provolatile, proparallel, pronargs,
         pronargdefaults, prorettype, proargtypes, proallargtypes, proargmodes, proargnames, proargdefaults,
         protrftypes, prosrc, probin, prosqlbody, proconfig, proacl";

const LANGUAGES: [(&str, i64); 3] = [("internal", 12), ("sql", 14), ("plpgsql", 13_000)];

pub fn routine_oid(routine: &Routine) -> i64 {
    collection_oid(routine.id)
}

/// The name of a routine, as the types `regproc` and `regprocedure` show it.
pub struct RoutineName {
    pub routine: Arc<Routine>,
    /// Whether the function or procedure is found through the search path, so that its name needs no schema prefix.
    pub is_visible: bool,
    /// Whether its schema has no other of that name.
    is_unique: bool,
}

impl RoutineName {
    /// `is_built_in` tells whether a built-in function has the name and the parameters of a routine.
    pub fn all(snapshot: &Snapshot, is_built_in: impl Fn(&Routine) -> bool) -> Vec<RoutineName> {
        let (catalog, names) = (&snapshot.catalog, snapshot.names());
        let named = |routine: Arc<Routine>| {
            let key = routine.key();
            let has_same = |name: &RelationName| {
                let mut others = catalog.routines_named(name).into_iter();
                name.schema() == PG_CATALOG && is_built_in(&routine)
                    || others.any(|other| *other.key() == *key)
            };
            RoutineName {
                is_visible: names.is_visible(Sought::Other, &routine.name, has_same),
                is_unique: catalog.routines_named(&routine.name).len() == 1,
                routine,
            }
        };
        catalog.routines().into_iter().map(named).collect()
    }

    fn spelled(&self, has_schema: bool) -> String {
        if has_schema {
            qualified(&self.routine.name)
        } else {
            quoted(&self.routine.name)
        }
    }

    /// Returns the name as the session needs it. `types` are the names of the argument types, if they are wanted.
    pub fn shown(&self, types: Option<Vec<String>>) -> String {
        let name = self.spelled(!(self.is_visible && (types.is_some() || self.is_unique)));
        match types {
            Some(types) => format!("{name}({})", types.join(",")),
            None => name,
        }
    }

    /// Returns each way of writing this routine's name that resolves to the routine. If `has_types` is true, they
    /// resolve to it together with its argument types.
    pub fn accepted(&self, snapshot: &Snapshot, has_types: bool) -> Vec<String> {
        let schemas = [true, false].into_iter();
        let schemas = schemas.filter(|has_schema| *has_schema || self.is_visible);
        let (path, name) = (&snapshot.session.inputs.path, &self.routine.name);
        let alias = path
            .is_own_temporary(name.schema())
            .then(|| format!("{OWN_TEMPORARY}.{}", quoted(name)));
        let all = schemas.map(|has| self.spelled(has)).chain(alias);
        all.filter(|_| has_types || self.is_unique).collect()
    }
}

/// The type that a declaration means now; `None` for a polymorphic one.
fn actual(snapshot: &Snapshot, declared: &Declared) -> Option<DataType> {
    let (name, is_array) = match declared {
        Declared::Is(data_type) => return Some(*data_type),
        Declared::Polymorphic(_) => return None,
        Declared::Named { name, is_array } => (name, *is_array),
    };
    let catalog = &snapshot.catalog;
    let element = match (catalog.user_type(name), catalog.collection(name)) {
        (Some(own), _) => own.declared().data_type,
        (_, Some(table)) => DataType::Record(RowType::of_table(&table).ok()?),
        _ if let Some(row) = super::system_row_type(name) => DataType::Record(row),
        _ => DataType::Record(RowType::of_view(&*catalog.view(name)?).ok()?),
    };
    if is_array {
        Element::of(element).map(DataType::Array)
    } else {
        Some(element)
    }
}

pub(super) fn type_oid(snapshot: &Snapshot, declared: &Declared) -> i64 {
    i64::from(match declared {
        Declared::Polymorphic(polymorphic) => polymorphic.identity().1,
        Declared::Named { name, is_array } if let Some(own) = snapshot.catalog.user_type(name) => {
            nodedb_types::datatype::oid::of_type(own.id) + u32::from(*is_array)
        }
        _ => actual(snapshot, declared).map_or(0, |data_type| data_type.oid()),
    })
}

/// An array, or NULL unless it is `needed`.
fn list_if(needed: bool, items: impl Iterator<Item = String>) -> Value {
    if needed {
        items.collect::<Vec<String>>().into()
    } else {
        NULL
    }
}

/// The columns of `pg_proc` from `pronargs` to `proargdefaults`.
fn signature(snapshot: &Snapshot, routine: &Routine) -> [Value; 8] {
    let all = || routine.parameters.iter();
    let type_of = |parameter: &Parameter| type_oid(snapshot, &parameter.declared).to_string();
    let inputs: Vec<String> = routine.inputs().map(type_of).collect();
    let defaults: Vec<&str> = all().filter_map(|p| p.default.as_deref()).collect();
    let oids: Vec<Value> = all()
        .map(|p| oid(type_oid(snapshot, &p.declared)))
        .collect();
    let has_modes = all().any(|parameter| parameter.mode != Mode::In);
    let mode = |parameter: &Parameter| match parameter.mode {
        Mode::In => "i",
        Mode::Out => "o",
        Mode::InOut => "b",
        Mode::Variadic => "v",
        Mode::Table => "t",
    };
    let names = all().map(|parameter| parameter.name.clone().unwrap_or_default());
    [
        int(inputs.len() as i32),
        int(defaults.len() as i32),
        oid(type_oid(snapshot, &routine.returns)),
        text(inputs.join(" ")),
        match Array::new(Element::Int8, &oids) {
            Ok(oids) if has_modes => Value::Array(oids),
            _ => NULL,
        },
        list_if(has_modes, all().map(|p| mode(p).to_owned())),
        list_if(all().any(|parameter| parameter.name.is_some()), names),
        Place::ParameterDefaults.value(routine_oid(routine), 0, !defaults.is_empty()),
    ]
}

fn variadic_oid(snapshot: &Snapshot, routine: &Routine) -> i64 {
    let Some(last) = routine.inputs().find(|p| p.mode == Mode::Variadic) else {
        return 0;
    };
    i64::from(match &last.declared {
        Declared::Polymorphic(array) => array.element().identity().1,
        declared => actual(snapshot, declared).map_or(0, |of| of.element_or_self().oid()),
    })
}

/// A body that is not quoted has no source, as in PostgreSQL.
fn source(routine: &Routine) -> Value {
    text(match routine.form {
        _ if routine.kind == RoutineKind::Aggregate => "aggregate_dummy",
        Form::Quoted => &*routine.source,
        _ => "",
    })
}

fn language_name(routine: &Routine) -> &'static str {
    match routine.attributes.aggregate {
        Some(_) => "internal",
        None => routine.language.name(),
    }
}

fn procedures(snapshot: &Snapshot) -> Vec<Values> {
    let roles = Roles::of(snapshot);
    let row = |routine: Arc<Routine>| {
        let attributes = &routine.attributes;
        let mut languages = LANGUAGES.iter();
        let language = languages.find(|(name, _)| *name == language_name(&routine));
        let cost = if attributes.aggregate.is_some() {
            1.0
        } else {
            100.0
        };
        let rows = if routine.returns_set { 1000.0 } else { 0.0 };
        let mut row = vec![
            oid(routine_oid(&routine)),
            text(&*routine.name),
            oid(namespace_of(&snapshot.catalog, &routine.name)),
            owner_oid(&routine.access),
            oid(language.map_or(0, |(_, oid)| *oid)),
            Value::Float4(attributes.cost.unwrap_or(cost)),
            Value::Float4(attributes.rows.unwrap_or(rows)),
            oid(variadic_oid(snapshot, &routine)),
            text("-"),
            text(match routine.kind {
                RoutineKind::Procedure => "p",
                RoutineKind::Aggregate => "a",
                _ => "f",
            }),
            Value::Bool(attributes.is_security_definer),
            Value::Bool(attributes.is_leakproof),
            Value::Bool(attributes.is_strict),
            Value::Bool(routine.returns_set),
            text(match attributes.volatility {
                Volatility::Immutable => "i",
                Volatility::Stable => "s",
                Volatility::Volatile => "v",
            }),
            text(match attributes.parallel {
                Parallel::Safe => "s",
                Parallel::Restricted => "r",
                Parallel::Unsafe => "u",
            }),
        ];
        row.extend(signature(snapshot, &routine));
        let settings = attributes.settings.iter();
        let settings = settings.map(|(name, value)| format!("{name}={value}"));
        row.extend([
            NULL,
            source(&routine),
            NULL,
            routine.unquoted_body().map_or(NULL, text),
            list_if(!attributes.settings.is_empty(), settings),
            roles.acl(&routine.access),
        ]);
        row
    };
    snapshot.catalog.routines().into_iter().map(row).collect()
}

/// The rows of `pg_aggregate` for the aggregates that users have created.
pub(super) fn aggregates(snapshot: &Snapshot) -> Vec<super::Row> {
    let function = |own: &nodedb_expr::routine::aggregate::Support| {
        own.id
            .map_or_else(|| super::built_in::oid_of(&own.name), collection_oid)
    };
    let row = |routine: Arc<Routine>| {
        let own = routine.attributes.aggregate.as_ref()?;
        Some(row! {
            aggfnoid: routine.oid(), aggkind: "n", aggtransfn: function(&own.transition),
            aggfinalfn: own.finish.as_ref().map_or(0, function), aggfinalextra: own.has_extra, aggfinalmodify: "r",
            aggmfinalmodify: "r", aggtranstype: type_oid(snapshot, &own.state), agginitval: own.initial.clone(),
        })
    };
    snapshot
        .catalog
        .routines()
        .into_iter()
        .filter_map(row)
        .collect()
}

/// The tables, views and other routines that must exist before each routine can be created.
fn dependencies(snapshot: &Snapshot) -> Vec<Values> {
    let catalog = &snapshot.catalog;
    let id_of = |name: &RelationName| match catalog.collection(name) {
        Some(table) => Some(table.first_id()),
        None if let Some(graph) = catalog.property_graph(name) => Some(graph.view.id),
        None => Some(catalog.view(name)?.id),
    };
    // The routine's own lists have the other objects that a literal can name.
    let routines = [&catalog.routines()[..], catalog.indirect_routines()].concat();
    let mut listed = HashSet::<i64>::from_iter(routines.iter().map(|own| own.oid()));
    listed.extend(
        super::index::all(catalog)
            .into_iter()
            .map(|index| index.oid),
    );
    let mut rows = Vec::new();
    for routine in routines {
        let relations = routine.required_relations().filter_map(id_of);
        // A dump would wait in vain for a built-in routine, such as `embed`.
        let called = routine.requires.routines.iter().copied();
        let all = relations.chain(called.filter(|id| listed.contains(&collection_oid(*id))));
        let others = all.filter(|id| *id != routine.id);
        let literals = routine.bound_texts();
        let literals = literals.flat_map(|text| snapshot.literal_targets(text));
        let named = literals.map(|(_, named)| named);
        let named = named.filter(|named| *named != routine.oid() && listed.contains(named));
        let all = others.map(collection_oid).chain(named);
        rows.extend(all.map(|required| vec![oid(routine.oid()), oid(required)]));
    }
    rows
}

fn languages(snapshot: &Snapshot) -> Vec<Values> {
    let owner = owner_oid(&snapshot.schema_access(PG_CATALOG));
    let row = |(name, number): (&str, i64)| {
        let is_procedural = Value::Bool(name == Language::PlPgSql.name());
        let is_trusted = if name == "internal" { NO } else { YES };
        let mut row = vec![oid(number), text(name), owner.clone()];
        row.extend([is_procedural, is_trusted, oid(0), oid(0), oid(0), NULL]);
        row
    };
    LANGUAGES.into_iter().map(row).collect()
}

/// The routines that the role owns or may call.
fn shown(snapshot: &Snapshot) -> impl Iterator<Item = Arc<Routine>> {
    let kind = ObjectKind::Routine;
    let all = snapshot.catalog.routines().into_iter();
    all.filter(move |routine| snapshot.shows(kind, &routine.access, kind.all()))
}

/// The catalog, the schema and the name that tell a routine from its overloads.
fn specific(snapshot: &Snapshot, routine: &Routine) -> Values {
    vec![
        text(&snapshot.session.database),
        text(routine.name.schema()),
        text(specific_name(routine)),
    ]
}

pub(super) fn specific_name(routine: &Routine) -> String {
    format!("{}_{}", &*routine.name, routine_oid(routine))
}

/// A type as the standard names it, its schema and its own name.
fn described(snapshot: &Snapshot, declared: &Declared) -> [Value; 3] {
    let schema = match declared {
        Declared::Named { name, .. } => name.schema(),
        _ => PG_CATALOG,
    };
    if let Declared::Named {
        name,
        is_array: false,
    } = declared
    {
        return [text("USER-DEFINED"), text(schema), text(&**name)];
    }
    let Some(data_type) = actual(snapshot, declared) else {
        let name = declared.to_string();
        return [text(&name), text(schema), text(name)];
    };
    let shown = match data_type {
        DataType::Array(_) => "ARRAY".into(),
        _ if data_type.oid() >= 16_384 => "USER-DEFINED".into(),
        other => other.plain_name(),
    };
    let is_extension = schema == PG_CATALOG && data_type.oid() >= 16_384;
    let home = is_extension.then(|| snapshot.home_of_extension_type(data_type.oid().into()));
    let schema = home.as_deref().unwrap_or(schema);
    [
        text(&*shown),
        text(schema),
        text(&*data_type.catalog_name()),
    ]
}

/// Returns the routine, the `dtd_identifier` and the type of every parameter and result that the role may see.
pub(super) fn declared_types(snapshot: &Snapshot) -> Vec<(RelationName, usize, DataType)> {
    let mut all = Vec::new();
    for routine in shown(snapshot) {
        let name = routine.name.beside(specific_name(&routine));
        let parameters = routine.parameters.iter().map(|own| &own.declared);
        for (at, declared) in [&routine.returns].into_iter().chain(parameters).enumerate() {
            all.extend(actual(snapshot, declared).map(|of| (name.clone(), at, of)));
        }
    }
    all
}

fn routines(snapshot: &Snapshot) -> Vec<Values> {
    let who = snapshot.catalog.who();

    let row = |routine: Arc<Routine>| {
        let attributes = &routine.attributes;
        let is_function = routine.kind != RoutineKind::Procedure;
        let mut row = specific(snapshot, &routine);
        row.extend([row[0].clone(), row[1].clone(), text(&*routine.name)]);
        row.push(match routine.kind {
            RoutineKind::Aggregate => NULL,
            kind => text(kind.name().to_uppercase()),
        });
        row.extend(if is_function {
            described(snapshot, &routine.returns)
        } else {
            [NULL, NULL, NULL]
        });
        row.extend([
            text(match routine.language {
                Language::Sql if attributes.aggregate.is_none() => "SQL",
                _ => "EXTERNAL",
            }),
            if routine.access.is_owned_by(&who) {
                source(&routine)
            } else {
                NULL
            },
            NULL,
            text(language_name(&routine).to_uppercase()),
            text("GENERAL"),
            yes_or_no(attributes.volatility == Volatility::Immutable),
            text("MODIFIES"),
            if is_function {
                yes_or_no(attributes.is_strict)
            } else {
                NULL
            },
            text(if attributes.is_security_definer {
                "DEFINER"
            } else {
                "INVOKER"
            }),
            is_function.then(|| snapshot.database()).into(),
            is_function.then_some("0").into(),
            yes_or_no(true),
            int(0),
            yes_or_no(false),
            yes_or_no(false),
        ]);
        row
    };
    shown(snapshot).map(row).collect()
}

fn parameters(snapshot: &Snapshot) -> Vec<Values> {
    let who = snapshot.catalog.who();
    let mut rows = Vec::new();
    for routine in shown(snapshot) {
        let is_own = routine.access.is_owned_by(&who);
        let routine = snapshot.printed_routine(&routine);
        for (at, parameter) in routine.parameters.iter().enumerate() {
            let mut row = specific(snapshot, &routine);
            row.push(int(at as i32 + 1));
            row.push(text(match parameter.mode {
                Mode::In | Mode::Variadic => "IN",
                Mode::Out | Mode::Table => "OUT",
                Mode::InOut => "INOUT",
            }));
            row.push(parameter.name.as_ref().map_or(NULL, text));
            row.extend(described(snapshot, &parameter.declared));
            let default = parameter.default.as_ref().filter(|_| is_own);
            row.push(default.map_or(NULL, text));
            row.extend([
                yes_or_no(false),
                yes_or_no(false),
                text(snapshot.database()),
            ]);
            row.push(text((at + 1).to_string()));
            rows.push(row);
        }
    }
    rows
}
