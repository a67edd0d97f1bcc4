//! `pg_depend`. `pg_dump` orders a dump by it, and finds the sequence of a serial column in it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::collation;
use nodedb_expr::extension::{Extension, Member, PLPGSQL, Package};
use nodedb_expr::name::qualified;
use nodedb_expr::oid::{
    collection_oid, default_oid, policy_oid, rule_oid, sequence_oid, table_oid,
};
use nodedb_expr::user_type::Body;
use nodedb_sql::parse;
use nodedb_sql::print::Print;
use nodedb_types::datatype::oid::of_type;
use nodedb_types::datatype::table::regconfig::Dictionary;
use nodedb_types::properties::Uses;
use nodedb_types::schema::View;
use nodedb_types::{Collection, CollectionId, Column, DataType, RelationName};

use super::constraint::{self, Kind as ConstraintKind};
use super::extension::{PLPGSQL_OID, extension_oid, member_oid};
use super::layout::Layout;
use super::lookup::namespace_of;
use super::pg_class::{all_views, has_default};
use super::pg_type::{EXTENSION_TYPES, built_in_types};
use super::stored::{Kind, columns_in};
use super::visibility::Visibility;
use super::{Row, Snapshot, Table, index, named, routine_oid};

pub(super) static TABLES: &[Table] = &[named("pg_depend", dependencies)];

/// An object's address in `pg_depend`: the catalog table that lists it, its OID, and a column number or 0.
#[derive(Clone, Copy)]
pub(super) struct Object(pub &'static str, pub i64, pub i32);

/// `deptype`: only `CASCADE` drops the dependent object; it goes with the other; it is a part of the other; it is a
/// member of an extension.
const NORMAL: &str = "n";
const AUTOMATIC: &str = "a";
const INTERNAL: &str = "i";
const MEMBER: &str = "e";
/// It is the copy that a partition has of the other.
const OF_PARTITION: &str = "P";
/// It is such a copy, and the other is its partition.
const IN_PARTITION: &str = "S";

pub(super) struct Edge {
    pub dependent: Object,
    pub required: Object,
    kind: &'static str,
}

fn relation(oid: i64) -> Object {
    Object("pg_class", oid, 0)
}

fn column(table: &Collection, at: usize) -> Object {
    Object("pg_class", table_oid(table), at as i32 + 1)
}

fn a_type(oid: u32) -> Object {
    Object("pg_type", oid.into(), 0)
}

fn an_extension(extension: &Extension) -> Object {
    Object("pg_extension", extension_oid(extension), 0)
}

fn a_collation(stored: &str) -> Object {
    Object("pg_collation", collation::oid(stored), 0)
}

struct Graph<'a> {
    snapshot: &'a Snapshot,
    relations: HashMap<RelationName, i64>,
    /// The routines, types and collations, by the ids under which definitions record them.
    used: HashMap<CollectionId, Object>,
    edges: Vec<Edge>,
}

pub(super) fn edges(snapshot: &Snapshot) -> Vec<Edge> {
    let relations = super::privilege::relations(&snapshot.catalog)
        .into_iter()
        .map(|(oid, own)| (own.name, oid));
    let catalog = &snapshot.catalog;
    let routines = catalog
        .routines()
        .into_iter()
        .chain(catalog.indirect_routines().iter().cloned())
        .map(|own| (own.id, Object(own.class(), routine_oid(&own), 0)));
    let types = catalog
        .user_types()
        .into_iter()
        .map(|own| (own.id, a_type(own.oid())));
    let collations = catalog
        .collations()
        .into_iter()
        .map(|own| (own.id, a_collation(&qualified(&own.name))));
    let mut graph = Graph {
        snapshot,
        relations: relations.collect(),
        used: routines.chain(types).chain(collations).collect(),
        edges: Vec::new(),
    };
    graph.tables();
    graph.indexes();
    graph.constraints();
    graph.views();
    graph.sequences();
    graph.types();
    graph.routines();
    graph.extensions();
    graph.text_search();
    graph.edges
}

impl Graph<'_> {
    fn add(&mut self, dependent: Object, required: Object, kind: &'static str) {
        self.edges.push(Edge {
            dependent,
            required,
            kind,
        });
    }

    fn in_schema(&mut self, object: Object, name: &RelationName) {
        self.add(
            object,
            Object(
                "pg_namespace",
                namespace_of(&self.snapshot.catalog, name),
                0,
            ),
            NORMAL,
        );
    }

    fn on_relation(&mut self, object: Object, name: &RelationName) {
        if let Some(oid) = self.relations.get(name) {
            self.add(object, relation(*oid), NORMAL);
        }
    }

    fn on_type(&mut self, object: Object, of: DataType) {
        let of = of.element_or_self().oid();
        if i64::from(of) >= EXTENSION_TYPES {
            self.add(object, a_type(of), NORMAL);
        }
    }

    fn on_collation(&mut self, object: Object, stored: &str) {
        if !collation::is_built_in(stored) {
            self.add(object, a_collation(stored), NORMAL);
        }
    }

    fn on_column_type(&mut self, object: Object, column: &Column) {
        if let Some(stored) = &column.collation {
            self.on_collation(object, stored);
        }
        match column.domain {
            Some(domain) => self.add(
                object,
                a_type(of_type(domain) + u32::from(column.is_domain_array)),
                NORMAL,
            ),
            None => self.on_type(object, column.data_type),
        }
    }

    /// On what an expression names. `uses` tells which overloads its table or domain calls.
    fn on_tree(&mut self, object: Object, tree: &impl Print, uses: &Uses) {
        let catalog = &self.snapshot.catalog;
        for mention in self.snapshot.mentions(tree) {
            match mention.kind {
                Kind::Relation => self.on_relation(object, &mention.name),
                Kind::Type => catalog
                    .user_type(&mention.name)
                    .into_iter()
                    .for_each(|own| self.add(object, a_type(own.oid()), NORMAL)),
                Kind::Routine => catalog
                    .routines_named(&mention.name)
                    .iter()
                    .filter(|own| uses.may_use(own.id))
                    .for_each(|own| {
                        self.add(object, Object("pg_proc", routine_oid(own), 0), NORMAL)
                    }),
            }
        }
    }

    fn on_expression(&mut self, object: Object, text: &str, uses: &Uses) {
        if let Ok(tree) = parse::expression(text) {
            self.on_tree(object, &tree, uses);
        }
        for own in self.snapshot.catalog.indirect_routines() {
            if uses.may_use(own.id) && text.contains(&format!(".{})", &*own.name)) {
                self.add(object, Object(own.class(), own.oid(), 0), NORMAL);
            }
        }
        for (schema, name) in nodedb_sql::statement::collation::names_in(text) {
            self.on_collation(object, &collation::stored_name(schema.as_deref(), &name));
        }
        self.on_literals(object, text);
    }

    /// On the types, routines and text search configurations that the literals of a definition name.
    fn on_literals(&mut self, object: Object, text: &str) {
        for (registry, oid) in self.snapshot.literal_targets(text) {
            let class = match registry {
                Registry::Type => "pg_type",
                Registry::Configuration => "pg_ts_config",
                Registry::Routine | Registry::Signature => "pg_proc",
                _ => continue,
            };
            if oid >= collection_oid(CollectionId::FIRST_USER) {
                self.add(object, Object(class, oid, 0), NORMAL);
            }
        }
    }

    fn tables(&mut self) {
        for table in self.snapshot.catalog.collections() {
            let own = relation(table_oid(&table));
            self.in_schema(own, &table.name);
            self.row_type(table.id, own);
            if let Some(parent) = self.snapshot.catalog.parent(&table) {
                self.add(own, relation(table_oid(&parent)), AUTOMATIC);
            }
            for (at, of) in table.shown() {
                self.on_column_type(column(&table, at), of);
                if let Some(text) = of.default.as_ref().filter(|_| has_default(of)) {
                    let default = Object("pg_attrdef", default_oid(&table, at), 0);
                    self.add(
                        default,
                        column(&table, at),
                        if of.is_generated { INTERNAL } else { AUTOMATIC },
                    );
                    self.on_expression(default, text, &table.properties.uses);
                    let read = of.is_generated.then(|| columns_in(&table, text));
                    for at in read.into_iter().flatten() {
                        self.add(default, column(&table, at), NORMAL);
                    }
                }
            }
            for (at, policy) in table.policies.all.iter().enumerate() {
                let object = Object("pg_policy", policy_oid(&table, at), 0);
                self.add(object, own, AUTOMATIC);
                for condition in [&policy.using, &policy.check].into_iter().flatten() {
                    condition
                        .reads
                        .iter()
                        .for_each(|(name, _)| self.on_relation(object, name));
                    self.on_expression(object, &condition.text, &table.properties.uses);
                    self.on_late_keys(object, &condition.text, names(&condition.reads));
                }
            }
        }
        for (table, trigger) in super::trigger::all(&self.snapshot.catalog) {
            let object = Object("pg_trigger", collection_oid(trigger.id), 0);
            self.add(object, relation(table_oid(&table)), AUTOMATIC);
            for at in trigger.columns.iter() {
                self.add(object, column(&table, *at), NORMAL);
            }
            if let Some(text) = &trigger.condition {
                self.on_expression(object, text, &table.properties.uses);
            }
            // `pg_dump` writes no statement for the copies in between, so the first original is needed too.
            let catalog = &self.snapshot.catalog;
            let levels = std::iter::successors(Some(table.clone()), |own| catalog.parent(own));
            for oid in levels.map_while(|own| super::trigger::original(catalog, &own, &trigger)) {
                self.add(object, Object("pg_trigger", oid, 0), OF_PARTITION);
            }
            self.add(
                object,
                Object("pg_proc", collection_oid(trigger.routine), 0),
                NORMAL,
            );
        }
    }

    fn indexes(&mut self) {
        for listed in index::all(&self.snapshot.catalog) {
            let (own, table) = (relation(listed.oid), &listed.table);
            let texts: Vec<&str> = listed
                .expressions()
                .chain(listed.index.condition.as_deref())
                .collect();
            texts
                .iter()
                .for_each(|text| self.on_expression(own, text, &table.properties.uses));
            if let Some(parent) = listed.parent(&self.snapshot.catalog) {
                let key = |index| Object("pg_constraint", constraint::oid_of_index(index), 0);
                let keys = listed
                    .index
                    .is_constraint()
                    .then(|| (key(&listed), key(&parent)));
                for (part, whole) in [(own, relation(parent.oid))].into_iter().chain(keys) {
                    self.add(part, whole, OF_PARTITION);
                    self.add(part, relation(table_oid(table)), IN_PARTITION);
                }
            }
            if listed.index.is_constraint() {
                self.add(
                    own,
                    Object("pg_constraint", constraint::oid_of_index(&listed), 0),
                    INTERNAL,
                );
                continue;
            }
            let plain = listed.columns().filter(|at| !table.columns[*at].is_hidden);
            plain
                .chain(texts.iter().flat_map(|text| columns_in(table, text)))
                .for_each(|at| self.add(own, column(table, at), AUTOMATIC));
        }
    }

    fn constraints(&mut self) {
        for constraint in constraint::all(&self.snapshot.catalog) {
            let own = Object("pg_constraint", constraint.oid, 0);
            if let Some(table) = constraint.table() {
                constraint
                    .columns()
                    .into_iter()
                    .for_each(|at| self.add(own, column(table, at), AUTOMATIC));
            }
            match &constraint.kind {
                ConstraintKind::Indexed(_) => {}
                ConstraintKind::Check(table, check) => {
                    self.on_expression(own, &check.condition, &table.properties.uses)
                }
                ConstraintKind::OfDomain(domain, check) => {
                    self.add(own, a_type(domain.oid()), AUTOMATIC);
                    let uses = domain.as_domain().map(|own| own.uses.clone());
                    self.on_expression(own, &check.condition, &uses.unwrap_or_default());
                }
                ConstraintKind::Foreign(_, key, to) => {
                    key.to_columns
                        .iter()
                        .for_each(|at| self.add(own, column(&to.table, *at), NORMAL));
                    self.add(own, relation(to.oid), NORMAL);
                }
            }
        }
    }

    /// The keys and unique indexes without which a definition cannot be created: those that `ON CONFLICT` may mean, and those
    /// that bring a history. Returns the tables of the latter.
    fn on_late_keys<'n>(
        &mut self,
        own: Object,
        text: &str,
        reads: impl Iterator<Item = &'n RelationName>,
    ) -> Vec<CollectionId> {
        let (catalog, mut histories) = (&self.snapshot.catalog, Vec::new());
        let (has_conflict, has_past) = (text.contains("ON CONFLICT"), may_read_history(text));
        for table in reads
            .filter(|_| has_conflict || has_past)
            .filter_map(|name| catalog.collection(name))
        {
            let has_history = has_past && table.properties.versioning.is_some();
            histories.extend(has_history.then_some(table.id));
            for listed in index::of_table(catalog, &table) {
                let is_unique = listed.is_primary || listed.index.is_enforcing();
                if has_conflict && is_unique || has_history && listed.is_primary {
                    let required = if listed.is_primary || listed.index.is_constraint() {
                        Object("pg_constraint", constraint::oid_of_index(&listed), 0)
                    } else {
                        relation(listed.oid)
                    };
                    self.add(own, required, NORMAL);
                }
            }
        }
        histories
    }

    /// `pg_dump` creates keys and indexes last. With these dependencies it puts the view's query after them.
    fn on_indexes(&mut self, rule: Object, view: &View) {
        let catalog = &self.snapshot.catalog;
        let tables = view
            .reads
            .iter()
            .filter_map(|(name, _)| catalog.collection(name));
        let indexes = Vec::from_iter(tables.flat_map(|table| index::of_table(catalog, &table)));
        let histories = self.on_late_keys(rule, &view.query, names(&view.reads));
        // Binding is slow, and few views need it.
        if !view.query.contains("GROUP BY")
            && indexes
                .iter()
                .all(|listed| listed.index.method != "fulltext")
        {
            return;
        }
        let needed = self.snapshot.binder.needed_indexes(view, self.snapshot);
        for listed in indexes {
            let (id, required) = if listed.is_primary {
                (
                    None,
                    Object("pg_constraint", constraint::oid_of_index(&listed), 0),
                )
            } else {
                (Some(listed.index.id), relation(listed.oid))
            };
            let is_added = listed.is_primary && histories.contains(&listed.table.id);
            if needed.contains(&(listed.table.id, id)) && !is_added {
                self.add(rule, required, NORMAL);
            }
        }
    }

    /// A view depends on the columns that it names, or else on the whole relation.
    fn on_columns_of_view(&mut self, rule: Object, view: &View) {
        let (snapshot, catalog) = (self.snapshot, &self.snapshot.catalog);
        let used = snapshot.binder.columns_of_view(view, snapshot);
        for (name, _) in &view.reads {
            let position = |column: &str| match catalog.collection(name) {
                Some(table) => table.column(column),
                None => catalog
                    .view(name)?
                    .columns
                    .iter()
                    .position(|own| own.0 == column),
            };
            let own = used.iter().filter(|(relation, _)| relation == name);
            let columns: Vec<usize> = own.filter_map(|(_, column)| position(column)).collect();
            match self.relations.get(name).copied() {
                Some(oid) if !columns.is_empty() => {
                    for at in columns {
                        self.add(rule, Object("pg_class", oid, at as i32 + 1), NORMAL);
                    }
                }
                _ => self.on_relation(rule, name),
            }
        }
    }

    /// The row type of a relation is a part of it, and the type of its arrays is a part of the row type.
    fn row_type(&mut self, id: CollectionId, relation: Object) {
        self.add(a_type(of_type(id)), relation, INTERNAL);
        self.add(a_type(of_type(id) + 1), a_type(of_type(id)), INTERNAL);
    }

    fn views(&mut self) {
        for (oid, view) in all_views(self.snapshot) {
            let rule = Object("pg_rewrite", rule_oid(oid), 0);
            self.add(rule, relation(oid), INTERNAL);
            if self.snapshot.catalog.view(&view.name).is_some() {
                self.in_schema(relation(oid), &view.name);
                self.row_type(view.id, relation(oid));
                for at in 0..view.columns.len() {
                    self.on_column_type(relation(oid), &Column::of_declared("", view.declared(at)));
                }
            }
            self.on_columns_of_view(rule, &view);
            self.on_indexes(rule, &view);
            self.on_literals(rule, &view.query);
            for id in view.uses.ids() {
                if let Some(used) = self.used.get(&id).copied() {
                    self.add(rule, used, NORMAL);
                }
            }
        }
    }

    fn sequences(&mut self) {
        let tables: HashMap<_, _> = self
            .snapshot
            .catalog
            .collections()
            .into_iter()
            .map(|table| (table.id, table))
            .collect();
        for sequence in self
            .snapshot
            .catalog
            .sequences()
            .into_iter()
            .map(|state| state.definition)
        {
            let own = relation(sequence_oid(&sequence));
            self.in_schema(own, &sequence.name);
            if let Some(owner) = sequence.owner
                && let Some(table) = tables.get(&owner.collection)
            {
                self.add(
                    own,
                    column(table, owner.column),
                    if owner.is_identity {
                        INTERNAL
                    } else {
                        AUTOMATIC
                    },
                );
            }
        }
    }

    fn types(&mut self) {
        for own in self.snapshot.catalog.user_types() {
            let object = a_type(own.oid());
            self.in_schema(object, &own.name);
            self.add(a_type(own.oid() + 1), object, INTERNAL);
            match &own.body {
                Body::Enum(_) => {}
                Body::Domain(domain) => {
                    self.on_column_type(
                        object,
                        &Column {
                            collation: domain.collation.clone(),
                            domain: domain.base.domain,
                            ..Column::new("", domain.base.data_type)
                        },
                    );
                    domain
                        .default
                        .iter()
                        .for_each(|text| self.on_expression(object, text, &domain.uses));
                }
                Body::Composite(composite) => {
                    self.add(relation(collection_oid(own.id)), object, INTERNAL);
                    for field in composite.fields().iter() {
                        self.on_column_type(
                            Object("pg_class", collection_oid(own.id), field.slot as i32 + 1),
                            &Column::of_declared("", field.declared()),
                        );
                    }
                }
            }
        }
    }

    fn routines(&mut self) {
        let catalog = &self.snapshot.catalog;
        for routine in [&catalog.routines()[..], catalog.indirect_routines()].concat() {
            let own = Object(routine.class(), routine_oid(&routine), 0);
            if let Some(view) = routine.rule().and_then(|own| self.relations.get(own.0)) {
                self.add(own, relation(*view), AUTOMATIC);
            } else if routine.class() != "pg_cast" {
                self.in_schema(own, &routine.name);
            }
            routine
                .required_relations()
                .for_each(|name| self.on_relation(own, name));
            routine
                .bound_texts()
                .for_each(|text| self.on_literals(own, text));
            for name in &routine.requires.relations {
                if let Some(used) = self.snapshot.catalog.user_type(name) {
                    self.add(own, a_type(used.oid()), NORMAL);
                }
            }
            self.on_late_keys(own, &routine.source, routine.requires.relations.iter());
            for called in routine
                .requires
                .routines
                .iter()
                .filter(|id| **id != routine.id)
            {
                let function = Object("pg_proc", collection_oid(*called), 0);
                self.add(
                    own,
                    self.used.get(called).copied().unwrap_or(function),
                    NORMAL,
                );
            }
            for declared in routine
                .parameters
                .iter()
                .map(|parameter| &parameter.declared)
                .chain([&routine.returns])
            {
                let oid = super::routine::type_oid(self.snapshot, declared);
                if oid >= EXTENSION_TYPES {
                    self.add(own, Object("pg_type", oid, 0), NORMAL);
                }
            }
        }
    }

    fn text_search(&mut self) {
        for own in self.snapshot.catalog.configurations() {
            self.in_schema(Object("pg_ts_config", own.oid(), 0), &own.name);
        }
        let installed = self.snapshot.catalog.extensions();
        if let Some(own) = installed.iter().find(|own| own.package.name == "unaccent") {
            let dictionary = Object("pg_ts_dict", Dictionary::Unaccent.oid(), 0);
            self.add(dictionary, an_extension(own), MEMBER);
        }
    }

    /// The types that extensions bring to PostgreSQL are always there, and a dump must not define them. Each is a
    /// member of its extension, or of `plpgsql` while that is not installed.
    fn extensions(&mut self) {
        let installed = self.snapshot.catalog.extensions();
        for extension in installed.iter().filter(|own| *own.package != PLPGSQL) {
            self.in_schema(an_extension(extension), &extension.name);
            self.members(extension, &installed);
        }
        for own in built_in_types()
            .into_iter()
            .filter(|own| own.oid >= EXTENSION_TYPES && own.category != "A")
        {
            let package = Package::of_type(own.oid);
            let extension = installed.iter().find(|own| Some(own.package) == package);
            let oid = extension.map_or(PLPGSQL_OID, |own| extension_oid(own));
            self.add(
                Object("pg_type", own.oid, 0),
                Object("pg_extension", oid, 0),
                MEMBER,
            );
        }
        for (class, oid, extension) in Visibility::of(self.snapshot).members() {
            self.add(Object(class, oid, 0), an_extension(extension), MEMBER);
        }
    }

    /// The members of an extension that consists of scripts, and the extensions that it requires.
    fn members(&mut self, extension: &Extension, installed: &[Arc<Extension>]) {
        let (own, Some(scripted)) = (an_extension(extension), &extension.scripted) else {
            return;
        };
        for other in installed
            .iter()
            .filter(|other| scripted.requires.iter().any(|name| *name == *other.name))
        {
            self.add(own, an_extension(other), NORMAL);
        }
        let configurations = self.snapshot.catalog.configurations();
        for member in &scripted.members {
            let oid = member_oid(*member);
            let object = match member {
                Member::Schema(_) => Object("pg_namespace", oid, 0),
                Member::Object(id) if let Some(used) = self.used.get(id) => *used,
                Member::Object(id)
                    if let Some(found) = configurations.iter().find(|own| own.id == *id) =>
                {
                    Object("pg_ts_config", found.oid(), 0)
                }
                Member::Object(_) | Member::Sequence(_) => relation(oid),
            };
            self.add(object, own, MEMBER);
        }
    }
}

fn names(reads: &[(RelationName, usize)]) -> impl Iterator<Item = &RelationName> {
    reads.iter().map(|(name, _)| name)
}

/// Returns the system-versioned tables whose history may be read by a view, an unquoted routine body or a policy. For
/// dumps, the primary keys of these tables are shown with the option [`nodedb_expr::catalog::VERSIONING_OPTION`].
pub(super) fn read_histories(
    snapshot: &Snapshot,
    tables: &[Arc<Collection>],
) -> HashSet<CollectionId> {
    let (catalog, mut found) = (&snapshot.catalog, HashSet::new());
    if tables
        .iter()
        .all(|table| table.properties.versioning.is_none())
    {
        return found;
    }
    let mut note = |text: &str, reads: &mut dyn Iterator<Item = &RelationName>| {
        if may_read_history(text) {
            let read = reads.filter_map(|name| catalog.collection(name));
            found.extend(
                read.filter(|own| own.properties.versioning.is_some())
                    .map(|own| own.id),
            );
        }
    };
    for (_, view) in all_views(snapshot) {
        note(&view.query, &mut names(&view.reads));
    }
    for routine in catalog.routines() {
        note(&routine.source, &mut routine.requires.relations.iter());
    }
    for policy in tables.iter().flat_map(|table| table.policies.all.iter()) {
        for condition in [&policy.using, &policy.check].into_iter().flatten() {
            note(&condition.text, &mut names(&condition.reads));
        }
    }
    found
}

/// Whether a stored definition may read a history. It errs towards true.
fn may_read_history(text: &str) -> bool {
    let signs = ["SYSTEM_TIME", "diff(", "row_start", "row_end"];
    signs.iter().any(|sign| text.contains(sign))
}

fn dependencies(snapshot: &Snapshot) -> Vec<Row> {
    let row = |Edge {
                   dependent,
                   required,
                   kind,
               }| {
        row! {
            classid: Layout::class(dependent.0), objid: dependent.1, objsubid: dependent.2,
            refclassid: Layout::class(required.0), refobjid: required.1, refobjsubid: required.2, deptype: kind,
        }
    };
    edges(snapshot).into_iter().map(row).collect()
}
