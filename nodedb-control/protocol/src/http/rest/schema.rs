//! The tables, views and functions of the exposed schemas, as one session may see them.
//!
//! Everything comes from the session's catalog snapshot, so there is no cache to reload. The binder still checks the
//! statement (S1). What is checked here only keeps errors and hints from naming what the role cannot use.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_expr::catalog::{Catalog, SessionInfo};
use nodedb_expr::name::denied;
use nodedb_expr::oid::table_oid;
use nodedb_expr::routine::{Declared, Routine, RoutineKind};
use nodedb_query::{BindContext, restricted};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{ObjectKind, Part, Privilege};
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::View;
use nodedb_types::{Collection, DataType, RelationName, budget};

use super::error::{Error, Result};
use crate::http::visible::Visible;

/// How similar the name of a table or a function must be to a missing one, to be suggested.
pub(super) const CLOSE: f64 = 0.75;
/// How similar the name of a relationship or a list of parameters must be, to be suggested.
pub(super) const LOOSE: f64 = 0.33;
/// Nothing is suggested for a longer text, because the comparison takes quadratic time.
const COMPARED_BYTES_MAX: usize = 512;

/// A table and the position of one of its columns.
type TableColumn = (Arc<Collection>, usize);

/// A table, a view, or the result of a function.
pub(super) struct Relation {
    pub name: RelationName,
    pub columns: Vec<(String, DataType)>,
    /// The query of a view, also of a materialized one.
    pub view: Option<Arc<View>>,
    /// Whether it is a collection of documents, which can have any other field.
    pub has_documents: bool,
    /// For each column, the column of a table that it shows unchanged.
    sources: OnceCell<Vec<Option<TableColumn>>>,
}

impl Relation {
    /// A relation whose columns come from no table.
    pub(super) fn computed(name: RelationName, columns: Vec<(String, DataType)>) -> Relation {
        Relation {
            name,
            columns,
            view: None,
            has_documents: false,
            sources: OnceCell::new(),
        }
    }

    pub(super) fn type_of(&self, column: &str) -> Option<DataType> {
        budget::spend(self.columns.len());
        let found = self.columns.iter().find(|own| own.0 == column);
        found.map(|own| own.1)
    }
}

/// The qualified name of a relation, a function or a type.
pub(super) fn qualified(name: &RelationName) -> Sql {
    sql!("{}.{}", Sql::name(name.schema()), Sql::name(name))
}

/// Returns the candidates that are at least so `similar` to `wanted`, the best first.
pub(super) fn suggestions<T: AsRef<str>>(
    wanted: &str,
    candidates: impl IntoIterator<Item = T>,
    similar: f64,
) -> Vec<T> {
    let wanted = wanted.to_lowercase();
    let scored = |candidate: T| {
        let own = candidate.as_ref().to_lowercase();
        if own.len().max(wanted.len()) > COMPARED_BYTES_MAX {
            return None;
        }
        budget::spend(own.len() * wanted.len());
        let score = strsim::normalized_levenshtein(&wanted, &own);
        (score >= similar).then_some((score, candidate))
    };
    let mut all: Vec<(f64, T)> = candidates.into_iter().filter_map(scored).collect();
    // Those that share three adjacent characters with it win over those that share two.
    let padded = |text: &str| Vec::from_iter(format!("-{}-", text.to_lowercase()).chars());
    let letters = padded(&wanted);
    let shares = |own: &(f64, T), size| {
        let own = padded(own.1.as_ref());
        (own.windows(size)).any(|run| letters.windows(size).any(|other| other == run))
    };
    let size = 2 + usize::from(all.iter().any(|own| shares(own, 3)));
    all.retain(|own| shares(own, size));
    all.sort_by(|a, b| b.0.total_cmp(&a.0));
    all.into_iter().map(|own| own.1).collect()
}

/// What planning needs of a session. It can move to another thread.
pub(super) struct Context {
    visible: Visible,
    catalog: Arc<dyn Catalog>,
    session: Arc<SessionInfo>,
    exposed: Arc<[String]>,
}

impl Context {
    pub(super) fn of(session: &Session, exposed: Arc<[String]>) -> Context {
        let visible = Visible::to(session);
        Context {
            catalog: session.session_catalog(visible.catalog.clone()),
            visible,
            session: session.info().clone(),
            exposed,
        }
    }
}

/// The schema of one request.
pub(super) struct Schema {
    pub name: String,
    context: Context,
    /// The relations that were looked up, so that each view is bound once.
    relations: RefCell<HashMap<RelationName, Rc<Relation>>>,
}

impl Schema {
    pub(super) fn new(name: &str, context: Context) -> Schema {
        Schema {
            name: name.to_owned(),
            context,
            relations: RefCell::default(),
        }
    }

    pub(super) fn catalog(&self) -> &Snapshot {
        &self.context.visible.catalog
    }

    pub(super) fn binding(&self) -> BindContext<'_> {
        BindContext {
            catalog: self.context.catalog.clone(),
            session: &self.context.session,
            text: "",
        }
    }

    /// The table or view of this name in any schema, whether the role can use it or not.
    pub(super) fn relation(&self, name: &RelationName) -> Option<Rc<Relation>> {
        if let Some(known) = self.relations.borrow().get(name) {
            return Some(known.clone());
        }
        let catalog = self.catalog();
        let mut relation = Relation::computed(name.clone(), Vec::new());
        match catalog.collection(name).filter(|own| !own.id.is_system()) {
            Some(table) if table.materialized.is_none() => {
                let columns = table
                    .shown()
                    .map(|(_, own)| (own.name.clone(), own.data_type));
                let sources = table.shown().map(|(at, _)| Some((table.clone(), at)));
                relation.columns = columns.collect();
                relation.has_documents = table.document().is_some();
                relation.sources = sources.collect::<Vec<_>>().into();
            }
            None if catalog.view(name).is_none() => return None,
            _ => {
                let view = catalog.view_definition(name)?;
                relation.columns.clone_from(&view.columns);
                relation.view = Some(view);
            }
        }
        let relation = Rc::new(relation);
        (self.relations.borrow_mut()).insert(name.clone(), relation.clone());
        Some(relation)
    }

    /// Whether a table or view is part of the API. A partition is not: its table is.
    fn is_exposed(&self, name: &RelationName) -> bool {
        let catalog = self.catalog();
        let table = catalog.collection(name);
        self.context.exposed.iter().any(|own| own == name.schema())
            && table.is_none_or(|own| catalog.parent(own).is_none())
    }

    /// Whether a table or view is part of the API, open to the session, and granted to its role in some way.
    pub(super) fn is_visible(&self, name: &RelationName) -> bool {
        self.is_exposed(name) && self.context.visible.relation(name).is_some()
    }

    /// The table or view of this name in the request's schema. Fails with 42501 if the session cannot use it.
    pub(super) fn find(&self, name: &str) -> Result<Option<Rc<Relation>>> {
        let name = RelationName::new(&self.name, name);
        let found = self.relation(&name).filter(|_| self.is_exposed(&name));
        if found.is_none() || self.is_visible(&name) {
            return Ok(found);
        }
        let (catalog, who) = (self.catalog(), &self.context.visible.who);
        catalog.check_uses(Some(&self.name))?;
        let (kind, access, is_open) = match (catalog.collection(&name), catalog.view(&name)) {
            (Some(own), _) => (
                own.kind_name(),
                &own.access,
                restricted::is_table_open(own, who),
            ),
            (_, Some(own)) => ("view", &own.access, restricted::is_view_open(own)),
            _ => return Ok(None),
        };
        if is_open || access.allows(ObjectKind::Table, who).is_empty() {
            Err(denied(kind, &name).into())
        } else {
            Err(restricted::closed(kind, &name).into())
        }
    }

    /// Like [`Schema::find`], but fails with PGRST205 if there is none.
    pub(super) fn require(&self, name: &str) -> Result<Rc<Relation>> {
        self.find(name)?.ok_or_else(|| {
            let schema = &self.name;
            let message = format!("Could not find the table '{schema}.{name}' in the schema cache");
            let similar = suggestions(name, self.visible_names(), CLOSE);
            let hint = |other| format!("Perhaps you meant the table '{schema}.{other}'");
            Error::new(404, "PGRST205", message).with_hint(similar.first().map(hint))
        })
    }

    /// The names of the visible tables and views of all exposed schemas.
    pub(super) fn all_visible(&self) -> impl Iterator<Item = &RelationName> {
        let tables = self.catalog().all_collections().map(|own| &own.name);
        let all = tables.chain(self.catalog().all_views().map(|own| &own.name));
        budget::ticking(all).filter(|name| self.is_visible(name))
    }

    /// The names of the visible tables and views of the request's schema.
    pub(super) fn visible_names(&self) -> impl Iterator<Item = &str> {
        let own = self.all_visible().filter(|name| name.schema() == self.name);
        own.map(|name| &**name)
    }

    /// The relations that a view reads, also through other views. There are none for a table.
    pub(super) fn read_by(&self, name: &RelationName) -> BTreeSet<RelationName> {
        let (mut found, mut pending) = (BTreeSet::new(), vec![name.clone()]);
        while let Some(next) = pending.pop() {
            let view = self.catalog().view_definition(&next);
            for (read, _) in budget::ticking(view.iter().flat_map(|own| &own.reads)) {
                if found.insert(read.clone()) {
                    pending.push(read.clone());
                }
            }
        }
        found
    }

    fn oid(&self, name: &RelationName) -> Option<u32> {
        let catalog = self.catalog();
        let view = || Some(nodedb_expr::oid::collection_oid(catalog.view(name)?.id));
        let table = catalog.collection(name).map(|own| table_oid(own));
        table.or_else(view)?.try_into().ok()
    }

    /// For each column of a relation, the column of a table that it shows unchanged. The binder finds them for a view.
    fn sources<'r>(&self, relation: &'r Relation) -> &'r [Option<TableColumn>] {
        relation.sources.get_or_init(|| {
            let Some(view) = &relation.view else {
                return Vec::new();
            };
            let read = self.read_by(&relation.name);
            let resolve = |source: nodedb_expr::catalog::ColumnSource| {
                let name = (read.iter()).find(|own| self.oid(own) == Some(source.table))?;
                let (below, at) = (
                    self.relation(name)?,
                    usize::from(source.number).checked_sub(1)?,
                );
                match below.view {
                    Some(_) => self.sources(&below).get(at)?.clone(),
                    None => Some((self.catalog().collection(name)?.clone(), at)),
                }
            };
            let sources = nodedb_query::view_sources(view, &self.binding());
            sources.into_iter().map(resolve).collect()
        })
    }

    /// The tables of which a relation shows a column. For a table that is the table itself.
    pub(super) fn tables_of(&self, relation: &Relation) -> Vec<Arc<Collection>> {
        let all = self.sources(relation).iter().flatten();
        let mut tables: Vec<_> = all.map(|own| own.0.clone()).collect();
        tables.sort_by_key(|own| own.id.0);
        tables.dedup_by_key(|own| own.id.0);
        tables
    }

    /// The columns of a relation that show the column at position `at` of `table`.
    pub(super) fn showing<'r>(
        &self,
        relation: &'r Relation,
        table: &Collection,
        at: usize,
    ) -> Vec<&'r str> {
        let all = budget::ticking(self.sources(relation)).zip(&relation.columns);
        let is_it = |source: &TableColumn| source.0.id == table.id && source.1 == at;
        let found = all.filter(|(source, _)| source.as_ref().is_some_and(is_it));
        found.map(|(_, column)| &*column.0).collect()
    }

    /// The columns of a relation's primary key, in the order of their names. A view has the keys that it shows whole.
    pub(super) fn key_of(&self, relation: &Relation) -> BTreeSet<String> {
        let key = |table: &Arc<Collection>| -> Option<Vec<String>> {
            let first =
                |at: &usize| Some((*self.showing(relation, table, *at).first()?).to_owned());
            table.key.iter().map(first).collect()
        };
        let tables = self.tables_of(relation);
        let keyed = tables.iter().filter(|own| own.has_primary_key());
        keyed.filter_map(key).flatten().collect()
    }

    /// Whether the session can read the system column `xmax` of a relation, by which an upsert marks the rows that it updates.
    pub(super) fn has_xmax(&self, relation: &Relation) -> bool {
        let who = &self.context.visible.who;
        let is_readable = |table: &Arc<Collection>| {
            let allowed = table.access.allows(ObjectKind::Table, who);
            allowed.has(Privilege::Select) && !table.masks_any(who)
        };
        !relation.has_documents
            && relation.type_of("xmax").is_none()
            && (self.catalog().collection(&relation.name)).is_some_and(is_readable)
    }

    /// The functions of this name in `schema`.
    pub(super) fn functions(&self, schema: &str, name: &str) -> Vec<Arc<Routine>> {
        let name = RelationName::new(schema, name);
        let all = self.catalog().routines_named(&name);
        all.filter(|own| is_function(own)).cloned().collect()
    }

    /// Whether the session may call a function.
    pub(super) fn may_call(&self, function: &Routine) -> bool {
        let (visible, access) = (&self.context.visible, &function.access);
        let allowed = access.allows(ObjectKind::Routine, &visible.who);
        visible.may_look_up(&function.name)
            && allowed.has(Privilege::Execute)
            && (!function.attributes.is_security_definer || access.opened.contains(&Part::Whole))
    }

    /// The function of this name whose only argument is a row of `relation`: a computed field or relationship.
    pub(super) fn function_of_row(&self, relation: &Relation, name: &str) -> Option<Arc<Routine>> {
        let row = Declared::Named {
            name: relation.name.clone(),
            is_array: false,
        };
        let takes_row = |own: &Arc<Routine>| own.inputs().map(|own| &own.declared).eq([&row]);
        let all = [&*self.name, PUBLIC].map(|schema| self.functions(schema, name));
        all.into_iter().flatten().find(takes_row)
    }

    /// The type of the values of a declared type. `None` if it is polymorphic.
    pub(super) fn data_type(&self, declared: &Declared) -> Option<DataType> {
        match declared {
            Declared::Is(data_type) => Some(*data_type),
            Declared::Named { name, is_array } => {
                let named = self.catalog().named_type(name).ok()??;
                Some(if *is_array { named.array()? } else { named }.data_type)
            }
            Declared::Polymorphic(_) => None,
        }
    }

    /// The table or view whose rows a function returns.
    pub(super) fn returned_by(&self, function: &Routine) -> Option<Rc<Relation>> {
        match &function.returns {
            Declared::Named {
                name,
                is_array: false,
            } => self.relation(name),
            _ => None,
        }
    }
}

/// Whether a statement can call a routine as a plain function.
pub(super) fn is_function(routine: &Routine) -> bool {
    routine.kind == RoutineKind::Function && !routine.is_trigger()
}
