//! What the functions of the catalog look up by OID or by name: names of objects, definitions and comments.
//!
//! Each map is built when a call first needs it, and kept by [`super::cache`].

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::{Definition, NameLookup};
use nodedb_expr::collation;
use nodedb_expr::extension::Package;
use nodedb_expr::function::registry::{canonical, missing, written_schema};
use nodedb_expr::name::{INFORMATION_SCHEMA, PG_CATALOG, check_database, denied, qualified};
use nodedb_expr::oid::{collection_oid, rule_oid};
use nodedb_expr::routine::{Declared, Routine};
use nodedb_types::datatype::STANDARD_DOMAINS;
use nodedb_types::name::{OWN_TEMPORARY, Sought};
use nodedb_types::quote::quoted;
use nodedb_types::schema::View;
use nodedb_types::trigger::Trigger;
use nodedb_types::{Collection, DataType, RelationName, Result, SqlState};

use super::constraint::{self, Constraint};
use super::deparse::Layout;
use super::description::descriptions;
use super::index::{self, Listed};
use super::lookup::{format_type, role_names};
use super::pg_type::EXTENSION_TYPES;
use super::privilege::{Lookup, relations};
use super::type_input::{signature, signature_key, type_oid};
use super::user_type::named_types;
use super::visibility::{Place, Visibility};
use super::{RoutineName, Snapshot, built_in, namespace_names, routine_oid};

/// The objects of one kind.
#[derive(Default)]
struct Names {
    shown: HashMap<i64, String>,
    /// Every spelling by which one is found.
    accepted: HashMap<String, i64>,
    /// The names of array types in `pg_type`. A type of the same name takes precedence.
    array_names: HashMap<String, i64>,
    /// The OIDs of the objects whose names must be qualified with a schema.
    hidden: HashSet<i64>,
}

/// The comments of one object: the catalog's table that has it, the column or 0, and the text.
type Comments = Vec<(&'static str, i32, String)>;

type TableTrigger = (Arc<Collection>, Arc<Trigger>);

#[derive(Default)]
pub(super) struct Maps {
    names: [OnceLock<Names>; Registry::ALL.len()],
    tables: OnceLock<HashMap<i64, Arc<Collection>>>,
    indexes: OnceLock<HashMap<i64, Listed>>,
    constraints: OnceLock<HashMap<i64, Constraint>>,
    views: OnceLock<HashMap<i64, Arc<View>>>,
    triggers: OnceLock<HashMap<i64, TableTrigger>>,
    routines: OnceLock<HashMap<i64, Arc<Routine>>>,
    comments: OnceLock<HashMap<i64, Comments>>,
}

impl Names {
    fn add(&mut self, oid: i64, shown: String, others: impl IntoIterator<Item = String>) {
        for name in std::iter::once(shown.clone()).chain(others) {
            self.accepted.entry(name).or_insert(oid);
        }
        self.shown.entry(oid).or_insert(shown);
    }

    /// An object in a schema. `suffix` follows each spelling.
    fn add_named(
        &mut self,
        snapshot: &Snapshot,
        oid: i64,
        name: &RelationName,
        is_visible: bool,
        suffix: &str,
    ) {
        let (short, long) = (quoted(name) + suffix, qualified(name) + suffix);
        let is_own = snapshot.session.inputs.path.is_own_temporary(name.schema());
        let others = [long.clone()]
            .into_iter()
            .chain(is_own.then(|| format!("{OWN_TEMPORARY}.{short}")));
        self.add(oid, if is_visible { short } else { long }, others);
        self.hidden.extend((!is_visible).then_some(oid));
    }

    fn of(snapshot: &Snapshot, registry: Registry) -> Names {
        let (catalog, mut names) = (&snapshot.catalog, Names::default());
        match registry {
            Registry::Schema => namespace_names(catalog)
                .into_iter()
                .for_each(|(oid, name)| names.add(oid, quoted(&name), [])),
            Registry::Role => role_names(catalog)
                .into_iter()
                .for_each(|(oid, name)| names.add(oid, quoted(&name), [])),
            Registry::Relation => {
                let all = relations(catalog)
                    .into_iter()
                    .map(|(oid, own)| (oid, own.name))
                    .collect();
                for (oid, name, is_visible) in with_visibility(snapshot, registry, all) {
                    names.add_named(snapshot, oid, &name, is_visible, "");
                }
            }
            Registry::Type => names.add_types(snapshot),
            Registry::Routine => names.add_routines(snapshot, false),
            Registry::Signature => names.add_routines(snapshot, true),
            Registry::Operator => names.add_operators(snapshot, false),
            Registry::OperatorSignature => names.add_operators(snapshot, true),
            Registry::Configuration | Registry::Dictionary => {
                let all = super::text_search::names(catalog, registry);
                let built_in = |name: &RelationName| registry.built_in_oid(&quoted(name));
                for (oid, name, is_visible) in with_visibility(snapshot, registry, all) {
                    let is_visible = built_in(&name).is_none_or(|first| first == oid)
                        && (is_visible || name.schema() == PG_CATALOG);
                    names.add_named(snapshot, oid, &name, is_visible, "");
                }
            }
            Registry::Collation => {
                let created = catalog.collations();
                for stored in super::pg_other::collation_names(snapshot) {
                    let name = collation::full_name(&stored);
                    let is_visible =
                        collation::shown(&stored, &created, &snapshot.names()) == quoted(&name);
                    names.add_named(snapshot, collation::oid(&stored), &name, is_visible, "");
                }
            }
        }
        names
    }

    /// Adds the types that are not built in: those of users, and the domains and row types of the system.
    fn add_types(&mut self, snapshot: &Snapshot) {
        let mut all = named_types(&snapshot.catalog);
        let domains = STANDARD_DOMAINS.iter();
        all.extend(domains.map(|own| (own.0.into(), RelationName::new(INFORMATION_SCHEMA, own.1))));
        let layouts = super::layout::listed(&*snapshot.catalog);
        let rows = Vec::from_iter(layouts.filter_map(|own| Some((own.row_type?, &own.name))));
        let mut arrays: HashMap<i64, i64> = rows.iter().map(|(both, _)| *both).collect();
        arrays.extend(STANDARD_DOMAINS.map(|own| (i64::from(own.0), i64::from(own.0) - 1)));
        all.extend(rows.into_iter().map(|((oid, _), name)| (oid, name.clone())));
        for (oid, name, is_visible) in with_visibility(snapshot, Registry::Type, all) {
            let is_visible = is_visible && !nodedb_expr::user_type::is_built_in(&name);
            let array = arrays.get(&oid).copied().unwrap_or(oid + 1);
            self.add_named(snapshot, oid, &name, is_visible, "");
            self.add_named(snapshot, array, &name, is_visible, "[]");
            let in_catalog = name.beside(format!("_{name}"));
            let short = is_visible.then(|| quoted(&in_catalog));
            for spelling in short.into_iter().chain([qualified(&in_catalog)]) {
                self.array_names.insert(spelling, array);
            }
        }
    }

    fn add_routines(&mut self, snapshot: &Snapshot, has_types: bool) {
        let key = |name: String, types: &[i64]| {
            if has_types {
                signature_key(&name, types)
            } else {
                name
            }
        };
        let types_of = |routine: &Routine| {
            let inputs = routine.inputs();
            Vec::from_iter(inputs.map(|own| super::routine::type_oid(snapshot, &own.declared)))
        };
        let visibility = Visibility::of(snapshot);
        let built_in = HashMap::<_, _>::from_iter(
            built_in::routines()
                .filter(|(oid, _)| matches!(visibility.place("pg_proc", *oid), Place::Usual))
                .map(|(oid, own)| (signature_key(&quoted(&own.name), &own.arguments), oid)),
        );
        let namesake = |own: &Routine| {
            built_in
                .get(&signature_key(&quoted(&own.name), &types_of(own)))
                .copied()
        };
        let type_names = std::cell::LazyCell::new(|| Names::of(snapshot, Registry::Type).shown);
        let type_text = |(own, oid): (&nodedb_expr::routine::Parameter, &i64)| match &own.declared {
            nodedb_expr::routine::Declared::Named { .. }
                if let Some(name) = type_names.get(oid) =>
            {
                name.clone()
            }
            other => snapshot.with_extension_schema(*oid, other.to_string()),
        };
        for name in RoutineName::all(snapshot, |own| namesake(own).is_some()) {
            let (oid, types) = (routine_oid(&name.routine), types_of(&name.routine));
            let texts = || name.routine.inputs().zip(&types).map(type_text).collect();
            self.shown.insert(oid, name.shown(has_types.then(texts)));
            let spellings = name.accepted(snapshot, has_types).into_iter();
            self.accepted
                .extend(spellings.map(|own| (key(own, &types), oid)));
            self.hidden.extend(if name.is_visible {
                namesake(&name.routine)
            } else {
                Some(oid)
            });
        }
        for (oid, own) in built_in::routines() {
            let name = quoted(&own.name);
            let schema = match visibility.place("pg_proc", oid) {
                Place::Usual => PG_CATALOG,
                Place::In(extension) => extension.name.schema(),
                Place::Hidden => {
                    // The row of a type names its functions.
                    self.shown.insert(oid, name);
                    continue;
                }
            };
            let is_searched = schema == PG_CATALOG || snapshot.searches(schema);
            self.hidden.extend((!is_searched).then_some(oid));
            let long = format!("{}.{name}", quoted(schema));
            let shown = if self.hidden.contains(&oid) {
                &long
            } else {
                &name
            };
            let shown = if has_types {
                format!("{shown}({})", type_list(&own.arguments))
            } else {
                shown.clone()
            };
            let spellings = [long].into_iter().chain(is_searched.then_some(name));
            self.add(oid, shown, spellings.map(|name| key(name, &own.arguments)));
        }
    }

    fn add_operators(&mut self, snapshot: &Snapshot, has_types: bool) {
        let visibility = Visibility::of(snapshot);
        let all = built_in::all_operators();
        for (oid, own) in
            all.filter(|(oid, _)| !matches!(visibility.place("pg_operator", *oid), Place::Hidden))
        {
            let (name, types) = (&own.name, &own.arguments);
            let none = if types.len() == 1 { "NONE," } else { "" };
            if has_types {
                self.add(
                    oid,
                    format!("{name}({none}{})", type_list(types)),
                    [signature_key(name, types)],
                )
            } else {
                self.add(oid, name.clone(), [])
            }
        }
        let all = snapshot.catalog.indirect_routines().iter();
        for own in all.filter(|own| own.class() == "pg_operator") {
            let operands = own.inputs().map(|own| &own.declared);
            let types = Vec::from_iter(operands.map(|of| super::routine::type_oid(snapshot, of)));
            let shown_types = own.inputs().map(|own| snapshot.printed_type(&own.declared));
            let shown_types = Vec::from_iter(shown_types);
            let long = format!("{}.{}", quoted(own.name.schema()), &*own.name);
            let is_visible = snapshot
                .names()
                .rank(Sought::Other, own.name.schema())
                .is_some();
            let name = if is_visible {
                own.name.to_string()
            } else {
                long.clone()
            };
            let none = if types.len() == 1 { "NONE," } else { "" };
            if has_types {
                let keys = [&name, &long].map(|name| signature_key(name, &types));
                self.add(
                    own.oid(),
                    format!("{name}({none}{})", shown_types.join(",")),
                    keys,
                )
            } else {
                self.add(own.oid(), name.clone(), [name, long])
            }
        }
    }
}

/// For `regproc` and `regoper`, the type that names the same objects with the types of their arguments.
fn with_signature(registry: Registry) -> Option<Registry> {
    match registry {
        Registry::Routine => Some(Registry::Signature),
        Registry::Operator => Some(Registry::OperatorSignature),
        _ => None,
    }
}

/// The names of built-in types, as a signature has them.
fn type_list(types: &[i64]) -> String {
    let names = types.iter().map(|oid| format_type(*oid, -1));
    names.collect::<Vec<_>>().join(",")
}

/// Each object with whether its name alone means it.
fn with_visibility(
    snapshot: &Snapshot,
    registry: Registry,
    all: Vec<(i64, RelationName)>,
) -> Vec<(i64, RelationName, bool)> {
    let known: HashSet<&RelationName> = all.iter().map(|(_, name)| name).collect();
    let (names, exists) = (snapshot.names(), |name: &RelationName| known.contains(name));
    let is_visible = |name: &RelationName| match registry {
        Registry::Relation => super::find_relation(&names, None, name, exists) == *name,
        Registry::Type => names.is_visible(Sought::RelationOrType, name, exists),
        _ => names.is_visible(Sought::Other, name, exists),
    };
    all.iter()
        .map(|(oid, name)| (*oid, name.clone(), is_visible(name)))
        .collect()
}

impl Lookup {
    fn names(&self, registry: Registry) -> &Names {
        self.computed
            .part(&self.computed.maps.names[registry as usize], || {
                Names::of(&self.snapshot, registry)
            })
    }

    /// Works like [`NameLookup::oid_of`], but needs no `USAGE` on the schema. It is for the names in stored definitions.
    pub fn find_oid(
        &self,
        registry: Registry,
        text: &str,
        must_exist: bool,
    ) -> Result<Option<i64>> {
        if must_exist && let Ok(oid) = (if text == "-" { "0" } else { text }).parse::<u32>() {
            return Ok(Some(oid.into()));
        }
        // The input of a value also takes the form that a dump writes. `to_regproc` does not.
        if let Some(exact) = with_signature(registry).filter(|_| must_exist && text.ends_with(')'))
        {
            return self.find_oid(exact, text, must_exist);
        }
        if let Some(oid) = registry.built_in_oid(text) {
            return Ok(Some(oid));
        }
        if !self.snapshot.session.inputs.path.is_of_definitions() {
            let name = text.split(['(', '[']).next().unwrap_or(text);
            check_database(name, self.snapshot.database())?;
        }
        let found = match registry {
            Registry::Type => self.type_named(text)?.filter(|oid| !self.hides_type(*oid)),
            _ => match self.spelling(registry, text) {
                Err(failure) if !must_exist && failure.code() == SqlState::UndefinedObject => None,
                spelling => self.names(registry).accepted.get(&spelling?).copied(),
            },
        };
        match found {
            None if must_exist => Err(missing(registry, text)),
            found => Ok(found),
        }
    }

    /// Whether the catalog has a type only under another name. A stored definition keeps its types.
    fn hides_type(&self, oid: i64) -> bool {
        Package::of_type(oid).is_some()
            && !self.snapshot.session.inputs.path.is_of_definitions()
            && matches!(
                Visibility::of(&self.snapshot).place_of_type(oid),
                Place::Hidden
            )
    }

    /// Looks up a type by any of its names.
    fn type_named(&self, text: &str) -> Result<Option<i64>> {
        type_oid(text, &|name| {
            let names = self.names(Registry::Type);
            names
                .accepted
                .get(name)
                .or(names.array_names.get(name))
                .copied()
        })
    }

    /// Returns the text under which [`Names::accepted`] has the object that an input names.
    fn spelling(&self, registry: Registry, text: &str) -> Result<String> {
        let (name, types) = match registry {
            Registry::Signature | Registry::OperatorSignature => {
                let (name, types) = signature(text, &|name| self.type_named(name))?;
                (name, Some(types))
            }
            _ => (text, None),
        };
        let name = match registry {
            Registry::Operator | Registry::OperatorSignature => {
                name.trim().trim_start_matches("pg_catalog.").to_owned()
            }
            _ => canonical(registry, name)?,
        };
        Ok(types.map_or_else(|| name.clone(), |types| signature_key(&name, &types)))
    }

    pub(super) fn table(&self, oid: i64) -> Option<&Arc<Collection>> {
        let all = || {
            self.snapshot
                .catalog
                .collections()
                .into_iter()
                .map(|own| (nodedb_expr::oid::table_oid(&own), own))
                .collect()
        };
        self.computed
            .part(&self.computed.maps.tables, all)
            .get(&oid)
    }

    pub(super) fn index(&self, oid: i64) -> Option<&Listed> {
        let all = || {
            let all = index::all(&self.snapshot.catalog).into_iter();
            all.map(|own| (own.oid, own)).collect()
        };
        self.computed
            .part(&self.computed.maps.indexes, all)
            .get(&oid)
    }

    pub(super) fn constraint(&self, oid: i64) -> Option<&Constraint> {
        let all = || {
            let all = constraint::all(&self.snapshot.catalog).into_iter();
            all.map(|own| (own.oid, own)).collect()
        };
        self.computed
            .part(&self.computed.maps.constraints, all)
            .get(&oid)
    }

    pub(super) fn routine_of(&self, oid: i64) -> Option<&Arc<Routine>> {
        let all = || {
            let all = self.snapshot.catalog.routines().into_iter();
            all.map(|own| (routine_oid(&own), own)).collect()
        };
        self.computed
            .part(&self.computed.maps.routines, all)
            .get(&oid)
    }

    pub(super) fn view(&self, oid: i64) -> Option<&Arc<View>> {
        let all = || {
            super::pg_class::all_views(&self.snapshot)
                .into_iter()
                .collect()
        };
        self.computed.part(&self.computed.maps.views, all).get(&oid)
    }

    fn trigger(&self, oid: i64) -> Option<&TableTrigger> {
        let all = || {
            let all = super::trigger::all(&self.snapshot.catalog).into_iter();
            all.map(|own| (collection_oid(own.1.id), own)).collect()
        };
        self.computed
            .part(&self.computed.maps.triggers, all)
            .get(&oid)
    }
}

impl NameLookup for Lookup {
    fn name_of(&self, registry: Registry, oid: i64) -> String {
        // Without a modifier, `format_type` has other names for `bit` and `character`.
        if registry == Registry::Type
            && (0..EXTENSION_TYPES).contains(&oid)
            && let Some(known) = DataType::from_oid(oid as u32)
        {
            return known.plain_name().into_owned();
        }
        match self.names(registry).shown.get(&oid) {
            // A dump must tell overloads apart (C1).
            Some(name)
                if self.snapshot.session.shows_stored_definitions
                    && let Some(exact) = with_signature(registry)
                    && self.oid_of(registry, name, false).ok().flatten() != Some(oid) =>
            {
                self.name_of(exact, oid)
            }
            Some(name) => name.clone(),
            None if oid == 0 => match registry {
                Registry::Operator | Registry::OperatorSignature => "0".to_owned(),
                _ => "-".to_owned(),
            },
            None if registry == Registry::Type
                && format_type(oid, -1) != super::lookup::UNKNOWN_TYPE =>
            {
                self.format_type(oid, -1)
            }
            None => oid.to_string(),
        }
    }

    fn oid_of(&self, registry: Registry, text: &str, must_exist: bool) -> Result<Option<i64>> {
        match written_schema(registry, text) {
            Some(schema) if schema != OWN_TEMPORARY && !self.snapshot.uses(&schema) => {
                Err(denied("schema", &schema))
            }
            _ => self.find_oid(registry, text, must_exist),
        }
    }

    fn is_visible(&self, registry: Registry, oid: i64) -> Option<bool> {
        let names = self.names(registry);
        let exists = names.shown.contains_key(&oid)
            || registry == Registry::Type
                && oid != 0
                && format_type(oid, -1) != super::lookup::UNKNOWN_TYPE;
        exists.then(|| !names.hidden.contains(&oid))
    }

    fn format_type(&self, oid: i64, modifier: i32) -> String {
        let built_in = format_type(oid, modifier);
        let is_of_extension =
            oid >= EXTENSION_TYPES && oid < collection_oid(nodedb_types::CollectionId(0));
        match self.names(Registry::Type).shown.get(&oid) {
            Some(name) => name.clone(),
            None if is_of_extension => self.snapshot.with_extension_schema(oid, built_in),
            None => built_in,
        }
    }

    fn temporary_schema(&self) -> i64 {
        let path = &self.snapshot.session.inputs.path;
        namespace_names(&self.snapshot.catalog)
            .into_iter()
            .find(|(_, name)| path.is_own_temporary(name))
            .map_or(0, |(oid, _)| oid)
    }

    fn role_name(&self, oid: i64) -> Option<String> {
        role_names(&self.snapshot.catalog)
            .into_iter()
            .find(|(known, _)| *known == oid)
            .map(|(_, name)| name)
    }

    fn comment(&self, oid: i64, class: Option<&str>, column: i32) -> Option<&str> {
        let all = self.computed.part(&self.computed.maps.comments, || {
            let mut all: HashMap<i64, Comments> = HashMap::new();
            for one in descriptions(&self.snapshot.catalog) {
                all.entry(one.object)
                    .or_default()
                    .push((one.class, one.column, one.text));
            }
            all
        });
        let found = all
            .get(&oid)?
            .iter()
            .find(|own| own.1 == column && class.is_none_or(|class| class == own.0));
        found.map(|own| &*own.2)
    }

    fn ancestors(&self, oid: i64) -> Vec<i64> {
        let first = self
            .table(oid)
            .filter(|table| table.is_partitioned() || table.bound().is_some());
        let catalog = &self.snapshot.catalog;
        if self.table(oid).is_none() {
            let is_in_tree =
                |own: &&Listed| own.table.is_partitioned() || own.parent(catalog).is_some();
            let first = self.index(oid).filter(is_in_tree).cloned();
            let all = std::iter::successors(first, |own| own.parent(catalog));
            return all.map(|own| own.oid).collect();
        }
        std::iter::successors(first.cloned(), |own| catalog.parent(own))
            .map(|own| nodedb_expr::oid::table_oid(&own))
            .collect()
    }

    fn definition(&self, what: Definition, oid: i64, is_pretty: bool) -> Option<String> {
        let (snapshot, layout) = (&self.snapshot, Layout::of(is_pretty));
        let type_text = &|declared: &Declared| snapshot.printed_type(declared);
        let routine = || Some(snapshot.printed_routine(self.routine_of(oid)?));
        match what {
            Definition::Index => Some(self.index(oid)?.definition(snapshot, is_pretty)),
            Definition::IndexColumn(number) => {
                let listed = self.index(oid)?;
                let value = |at| index::value(snapshot, &listed.table, at, is_pretty).0;
                Some(
                    listed
                        .columns()
                        .nth(number - 1)
                        .map(value)
                        .unwrap_or_default(),
                )
            }
            Definition::Constraint => Some(self.constraint(oid)?.definition(snapshot, is_pretty)),
            Definition::Trigger => {
                let (table, trigger) = self.trigger(oid)?;
                Some(super::trigger::definition(
                    snapshot, table, trigger, is_pretty,
                ))
            }
            Definition::PartitionKey => {
                super::partition::key_definition(snapshot, self.table(oid)?)
            }
            Definition::PartitionConstraint => {
                super::partition::constraint_definition(snapshot, self.table(oid)?)
            }
            Definition::Statistics => super::extended_statistics::definition(snapshot, oid, true),
            Definition::StatisticsColumns => {
                super::extended_statistics::definition(snapshot, oid, false)
            }
            Definition::View => Some(snapshot.printed_view(self.view(oid)?, layout)),
            Definition::WrappedView(width) => {
                let layout = Layout {
                    width,
                    ..Layout::of(true)
                };
                Some(snapshot.printed_view(self.view(oid)?, layout))
            }
            // `ndb dump` gets the statements of operators and casts as those of functions.
            Definition::Rule | Definition::Routine
                if let Some(own) = super::indirect::definition(snapshot, oid, is_pretty) =>
            {
                Some(own)
            }
            Definition::Rule => {
                let view = self.view(oid.checked_sub(rule_oid(0))?)?;
                // reason: this is catalog text for clients, and the server never parses it.
                Some(format!(
                    "CREATE RULE \"_RETURN\" AS\n    ON SELECT TO {} DO INSTEAD {}",
                    snapshot.name_in_definition(&view.name, is_pretty),
                    snapshot.printed_view(view, layout)
                ))
            }
            Definition::Routine => Some(routine()?.definition(type_text)),
            Definition::Arguments => Some(routine()?.arguments_text(true, type_text)),
            Definition::IdentityArguments => {
                Some(self.routine_of(oid)?.arguments_text(false, type_text))
            }
            Definition::ArgumentDefault(number) => {
                let mut parameters = routine()?.parameters.into_iter();
                parameters.nth(number.checked_sub(1)?)?.default
            }
            Definition::Result => self.routine_of(oid)?.result_text(type_text),
            Definition::Body => routine()?.unquoted_body(),
        }
    }

    fn expression(&self, tree: &str, is_pretty: bool) -> Option<String> {
        self.printed_tree(tree, is_pretty)
    }
}
