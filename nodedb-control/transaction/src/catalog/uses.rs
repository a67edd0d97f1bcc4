//! The record of what a definition calls and uses.
//!
//! The statement that stores a table, a view or a domain binds its SQL once more, and stores the ids that it finds
//! ([`Uses`]). A statement that changes a routine or a type takes its dependents from these records. So it neither reads nor
//! binds the text of any other definition (B2).

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::name::qualified;
use nodedb_expr::routine::{Language, library};
use nodedb_expr::user_type::{Declared, UserType};
use nodedb_query::{BindContext, CallSite};
use nodedb_types::properties::{Used, Uses};
use nodedb_types::schema::View;
use nodedb_types::{Collection, CollectionId, DataType, RelationName, budget};
use serde_json::{Map, Value as Json, json};

use super::body::BodyNames;
use super::mentions::Mentions;
use super::object::KeyedRoutine;
use super::{Snapshot, type_use};

const MEMBER: &str = "uses";

pub(super) fn put(definition: &mut Map<String, Json>, uses: &Uses) {
    if let Some(used) = &uses.0 {
        let ids = Vec::from_iter(used.ids.iter().map(|id| id.0));
        definition.insert(MEMBER.to_owned(), json!([ids, used.built_in]));
    }
}

/// Reads the record from a JSON definition. Returns `None` if it is malformed.
pub(super) fn member(definition: &Json) -> Option<Uses> {
    let Some(stored) = definition.get(MEMBER) else {
        return Some(Uses::default());
    };
    let (ids, built_in): (Vec<u32>, _) = serde_json::from_value(stored.clone()).ok()?;
    let ids = ids.into_iter().map(CollectionId).collect();
    Some(Uses(Some(Arc::new(Used { ids, built_in }))))
}

/// A definition that can hold SQL.
#[derive(Clone, Copy)]
pub enum Holder<'a> {
    /// A table or a materialized view, with its indexes.
    Table(&'a Arc<Collection>),
    /// A view or a property graph.
    View(&'a View),
    Type(&'a UserType),
    Routine(&'a KeyedRoutine),
}

impl<'a> Holder<'a> {
    /// Its record. A routine has `Routine::requires` instead, and only a domain among the types has SQL.
    pub fn uses(self) -> Option<&'a Uses> {
        match self {
            Holder::Table(own) => Some(&own.properties.uses),
            Holder::View(own) => Some(&own.uses),
            Holder::Type(own) => own.as_domain().map(|domain| &domain.uses),
            Holder::Routine(_) => None,
        }
    }

    /// The relations that the queries of a view, or the policies of a table, read.
    fn reads(self) -> Vec<&'a RelationName> {
        let reads: Vec<_> = match self {
            Holder::Table(table) => {
                let policies = table.policies.all.iter();
                let conditions = policies.flat_map(|own| own.using.iter().chain(&own.check));
                let query = table.materialized.iter().flat_map(|own| &own.reads);
                conditions.flat_map(|own| &own.reads).chain(query).collect()
            }
            Holder::View(view) => view.reads.iter().collect(),
            Holder::Type(_) | Holder::Routine(_) => Vec::new(),
        };
        reads.into_iter().map(|(name, _)| name).collect()
    }

    /// Calls `visit` for each text that the record covers.
    fn each_site(self, catalog: &Snapshot, visit: &mut dyn FnMut(CallSite<'_>)) {
        match self {
            Holder::Table(table) => sites_of_table(catalog, table, visit),
            Holder::View(view) => {
                visit(CallSite::View(view));
                sites_of_table(catalog, &Arc::new(view.as_table()), visit);
            }
            Holder::Type(own) => {
                let Some(domain) = own.as_domain() else {
                    return;
                };
                for check in &domain.checks {
                    visit(CallSite::OfValue(domain.base.data_type, &check.condition));
                }
                if let Some(text) = &domain.default {
                    visit(CallSite::Default(text));
                }
            }
            Holder::Routine(_) => {}
        }
    }

    /// Binds the definition's SQL in `catalog`, and returns what it uses. `None` if it has no SQL.
    pub fn find_used(self, catalog: &Snapshot) -> Option<Used> {
        catalog.bind_as_node(|context| {
            let mut used = None;
            self.each_site(catalog, &mut |site| {
                add_site(used.get_or_insert_default(), site, catalog, context);
            });
            used
        })
    }
}

fn sites_of_table(
    catalog: &Snapshot,
    table: &Arc<Collection>,
    visit: &mut dyn FnMut(CallSite<'_>),
) {
    if let Some(view) = table.defining_view() {
        visit(CallSite::View(&view));
    }
    for column in &table.columns {
        match &column.default {
            Some(text) if column.is_generated => visit(CallSite::OfRow(table, text)),
            Some(text) => visit(CallSite::Default(text)),
            None => {}
        }
    }
    let checks = table.checks.iter().map(|check| &*check.condition);
    let indexes = catalog
        .indexes_of(table.id)
        .filter_map(|own| own.condition.as_deref());
    let masks = table.declared_masks().map(|(_, text)| text);
    for text in checks.chain(indexes).chain(masks) {
        visit(CallSite::OfRow(table, text));
    }
    for policy in &table.policies.all {
        for condition in policy.using.iter().chain(&policy.check) {
            visit(CallSite::Policy(table, condition));
        }
    }
    for text in table.triggers.iter().flat_map(|own| &own.condition) {
        visit(CallSite::When(table, text));
    }
}

fn add_site(used: &mut Used, site: CallSite<'_>, catalog: &Snapshot, context: &BindContext<'_>) {
    let (text, is_query) = (site.text(), matches!(site, CallSite::View(_)));
    let names = BodyNames::of_texts([text]);
    match site.bound_routines(context) {
        Some(ids) => used.ids.extend(ids),
        // A text can become valid later, so it keeps every routine that it may call.
        None => {
            let called = catalog.all_routines().filter(|own| names.calls(&own.name));
            used.ids.extend(called.map(|own| own.id));
        }
    }
    used.built_in.extend(names.built_in);
    used.ids.extend(type_use::named(catalog, text, is_query));
    let written = &Mentions::of(text).collations;
    if !written.is_empty() {
        let named = catalog
            .collations()
            .filter(|own| written.contains(&qualified(&own.name)));
        used.ids.extend(named.map(|own| own.id));
    }
}

/// The functions of some names, and the functions into which they may be inlined.
pub struct Callees {
    ids: BTreeSet<CollectionId>,
    names: BTreeSet<String>,
}

impl Callees {
    /// Collects the functions that have one of `names`, and the routine or extension `id`.
    pub fn named(catalog: &Snapshot, id: CollectionId, names: &[&str]) -> Callees {
        let mut all = BTreeSet::from_iter(names.iter().map(|name| (*name).to_owned()));
        let mut left = Vec::from_iter(all.iter().cloned());
        let in_sql = |own: &&KeyedRoutine| own.routine.language == Language::Sql;
        let mut others = Vec::from_iter(catalog.keyed_routines().filter(in_sql));
        while let Some(name) = left.pop() {
            for caller in others.extract_if(.., |own| own.body.has(&name)) {
                let name = caller.routine.name.to_string();
                left.extend(all.insert(name.clone()).then_some(name));
            }
        }
        let routines = catalog.all_routines().map(|own| &**own);
        let named = routines
            .chain(library().map(|own| &**own))
            .filter(|own| all.contains(&*own.name));
        Callees {
            ids: named.map(|own| own.id).chain([id]).collect(),
            names: all,
        }
    }

    /// Whether a definition may call one of the functions.
    pub fn may_be_called_by(&self, holder: Holder<'_>) -> bool {
        budget::tick();
        if let Holder::Routine(own) = holder {
            return self.names.iter().any(|name| own.body.has(name));
        }
        holder.uses().is_some_and(|uses| {
            let mut built_in = uses.0.iter().flat_map(|own| &own.built_in);
            uses.may_use_any(&self.ids) || built_in.any(|name| self.names.contains(name))
        })
    }
}

/// Returns the types that the SQL of definitions can have without naming them: those of the columns that it reads, and of the
/// routines that it calls. In `WHERE mood = 'sad'`, a string is the label of such a type.
pub fn implied_types(catalog: &Snapshot, holders: &[Holder<'_>]) -> BTreeSet<CollectionId> {
    let (mut names, mut called) = (BTreeSet::new(), BTreeSet::new());
    for &holder in holders {
        called.extend(holder.uses().into_iter().flat_map(Uses::ids));
        names.extend(holder.reads());
        match holder {
            Holder::Table(table) if table.properties.uses.0.is_some() => {
                names.insert(&table.name);
            }
            Holder::Routine(own) => {
                names.extend(&own.routine.requires.relations);
                called.extend(own.routine.requires.routines.iter().copied());
            }
            _ => {}
        }
    }
    for routine in catalog
        .all_routines()
        .filter(|own| called.contains(&own.id))
    {
        names.extend(routine.required_relations());
    }
    let mut left: Vec<Declared> = Vec::new();
    for name in budget::ticking(names) {
        if let Some(table) = catalog.collection(name) {
            left.extend(table.shown().map(|(_, own)| Declared::from(own.data_type)));
        } else if let Some(view) = catalog.view(name) {
            left.extend(view.columns.iter().map(|(_, of)| Declared::from(*of)));
        } else if let Some(own) = catalog.user_type(name) {
            left.push(own.declared());
        }
    }
    let mut all = BTreeSet::new();
    while let Some(of) = left.pop() {
        if let Some(own) = of.object().and_then(|id| catalog.type_by_id(id))
            && all.insert(own.id)
        {
            left.extend(own.parts());
        }
    }
    all
}

/// The objects through which a definition can get a value of one type.
pub struct Carriers {
    /// The type, the types that contain it, the routines whose signatures have one of `names`, and the functions in SQL whose
    /// bodies may name one of these.
    ids: BTreeSet<CollectionId>,
    /// The names of these types, and of the relations that have a column of one.
    names: BTreeSet<RelationName>,
}

impl Carriers {
    pub fn of(catalog: &Snapshot, changed: &UserType) -> Carriers {
        let mut all = Carriers {
            ids: [changed.id].into(),
            names: [changed.name.clone()].into(),
        };
        let mut others = Vec::from_iter(catalog.all_types());
        loop {
            let contains_one = |own: &mut &Arc<UserType>| {
                own.parts().into_iter().any(|part| all.has(part.data_type))
            };
            let found = Vec::from_iter(others.extract_if(.., contains_one));
            if found.is_empty() {
                break;
            }
            all.ids.extend(found.iter().map(|own| own.id));
            all.names.extend(found.iter().map(|own| own.name.clone()));
        }
        let mut inlined = Vec::from_iter(all.names.iter().map(RelationName::to_string));
        for table in catalog.all_collections() {
            if table.columns.iter().any(|own| all.has(own.data_type)) {
                all.names.insert(table.name.clone());
            }
        }
        for view in catalog.stored_queries() {
            if view.columns.iter().any(|(_, of)| all.has(*of)) {
                all.names.insert(view.name.clone());
            }
        }
        for routine in catalog.all_routines() {
            if routine
                .required_relations()
                .any(|name| all.names.contains(name))
            {
                all.ids.insert(routine.id);
                inlined.push(routine.name.to_string());
            }
        }
        let inlined = Vec::from_iter(inlined.iter().map(String::as_str));
        all.ids
            .extend(Callees::named(catalog, changed.id, &inlined).ids);
        all
    }

    fn has(&self, of: DataType) -> bool {
        budget::tick();
        Declared::from(of)
            .object()
            .is_some_and(|id| self.ids.contains(&id))
    }

    /// Whether the SQL of a definition can have a value of the type, with or without its name.
    pub fn reach(&self, holder: Holder<'_>) -> bool {
        budget::tick();
        let reads_one = || holder.reads().iter().any(|name| self.names.contains(*name));
        let is_direct = match holder {
            Holder::Table(table) => self.names.contains(&table.name) || reads_one(),
            Holder::View(view) => self.names.contains(&view.name) || reads_one(),
            Holder::Type(own) => self.ids.contains(&own.id),
            Holder::Routine(own) => {
                let mut called = own.routine.requires.routines.iter();
                let has_default = own
                    .routine
                    .parameters
                    .iter()
                    .any(|own| own.default.is_some());
                self.ids.contains(&own.routine.id)
                    || called.any(|id| self.ids.contains(id))
                    || has_default && self.names.iter().any(|name| own.body.has(name))
            }
        };
        is_direct
            || holder
                .uses()
                .is_some_and(|uses| uses.may_use_any(&self.ids))
    }
}
