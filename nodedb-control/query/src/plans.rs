//! Prepared statements and the plan cache.
//!
//! The key is the database, the text, the declared parameter types or variables, and the session's role, style and search path. An entry is
//! valid for one version of the catalog. Each worker has its own cache, which is bounded in entries and bytes and
//! evicts the least recently used entry. A statement is cached from its second use on, so statements that run once
//! evict nothing (the doorkeeper of TinyLFU: Einziger, Friedman and Manes, 2017).

mod shared;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::budget::process;
use nodedb_expr::catalog::{PlanInputs, ResultColumn, SessionInfo};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::ExplainOptions;
use nodedb_types::limits::{
    CACHE_SHARE_OF_PROCESS, PLAN_CACHE_BYTES, PLAN_CACHE_ENTRIES, PLAN_CACHE_ENTRY_BYTES_MAX,
    PLAN_CACHE_SEEN_MAX,
};
use nodedb_types::{DataType, DatabaseId, Failure, Result, RoleId, SqlState, Value, budget};

use crate::{Bound, VariableUse, Variables};
pub use shared::{Client, Instance};

/// The declared parameter types or routine variables with which a statement is bound.
#[derive(Clone, Copy)]
pub struct Declared<'a> {
    /// The parameter types that the client has declared.
    pub hints: &'a [Option<DataType>],
    /// The variables of the routine that the statement belongs to.
    pub variables: Option<&'a Arc<Variables>>,
}

impl<'a> Declared<'a> {
    pub fn types(hints: &'a [Option<DataType>]) -> Declared<'a> {
        Declared {
            hints,
            variables: None,
        }
    }

    pub fn bind(
        self,
        statement: &sqlparser::ast::Statement,
        context: &crate::BindContext<'_>,
    ) -> Result<Bound> {
        match self.variables {
            Some(variables) => crate::bind_with(statement, variables, context),
            None => crate::bind(statement, self.hints, context),
        }
    }
}

/// A prepared statement: parsed, bound if it is a query or a write, and ready to run with parameter values.
pub struct Prepared {
    pub parsed: Arc<Parsed>,
    /// The parameter types that the client declared.
    pub hints: Vec<Option<DataType>>,
    /// The variables that the statement was bound with, if it is part of a routine.
    pub variables: Option<Box<BoundVariables>>,
    pub kind: Kind,
    pub parameters: Vec<DataType>,
    /// Set if `parsed` and `kind` are shared with statements that have other literals.
    pub instance: Option<Instance>,
    /// The result columns. `None` if the statement returns no rows.
    pub columns: Option<Arc<[ResultColumn]>>,
    /// The version of the catalog that the statement was bound against.
    pub catalog_version: u64,
    /// The session's counter of settings changes when this statement was bound. A statement that shows settings is out of
    /// date once the counter has moved on.
    pub settings_version: u64,
    /// The role with whose privileges the statement was bound.
    pub role: RoleId,
    /// What the session was like when the statement was bound.
    pub inputs: PlanInputs,
    /// The memory reservation for the bound statement. `None` if the statement is small.
    pub memory: Option<Charge>,
    /// The statement's query id in `pg_stat_statements`. It is set when the statement is first measured.
    pub query_id: std::cell::OnceCell<u64>,
}

/// Links a statement in a function or procedure to the variables in its scope. The binder turns each variable that the
/// statement uses into a statement parameter.
pub struct BoundVariables {
    pub all: Arc<Variables>,
    /// For each statement parameter, the routine variable that supplies its value.
    pub uses: Vec<VariableUse>,
}

pub enum Kind {
    /// A query or a write that has been bound.
    Bound(Arc<Bound>),
    /// An `EXPLAIN` of a bound query or write.
    Explain {
        bound: Arc<Bound>,
        options: ExplainOptions,
    },
    /// A statement that is not bound in advance, such as DDL or `SET`. Its syntax tree is interpreted when it runs.
    Utility,
}

/// What the syntax tree of a text takes for each of its bytes, about: a number of three digits in a
/// list is a node of some two hundred.
const TREE_BYTES_PER_TEXT_BYTE: usize = 64;
/// The error message for a prepared statement whose parameter types or result columns have changed.
pub const SHAPE_CHANGED: &str = "cached plan must not change result type";
/// What the tree of the shortest statement takes, about.
const STATEMENT_BYTES: usize = 4 << 10;
/// A literal is in the text, in the tree and in what that is bound to.
const COPIES_OF_LITERALS: usize = 3;

impl Prepared {
    /// Returns the statement as the client wrote it.
    pub fn text(&self) -> &Arc<str> {
        self.instance
            .as_ref()
            .map_or(&self.parsed.text, |own| &own.text)
    }

    /// Returns the parameter values for the bound statement: its literals if it shares its plan, and otherwise `given`.
    pub fn values<'a>(&'a self, given: &'a Arc<[Value]>) -> &'a Arc<[Value]> {
        self.instance.as_ref().map_or(given, |own| &own.values)
    }

    /// Whether the statement belongs in the plan cache: it uses tables or routines, and does not read the catalog.
    pub fn is_cacheable(&self) -> bool {
        let Kind::Bound(bound) = &self.kind else {
            return false;
        };
        let is_worth = !bound.schema_versions().is_empty()
            || self.variables.is_some()
            || bound.calls_routines();
        is_worth && !bound.is_of_session()
    }

    pub fn declared(&self) -> Declared<'_> {
        Declared {
            hints: &self.hints,
            variables: self.variables.as_ref().map(|variables| &variables.all),
        }
    }

    /// For a statement in a function or procedure, returns the variable behind each statement parameter. The binder turns
    /// each variable that the statement uses into a parameter.
    pub fn variable_uses(&self) -> &[VariableUse] {
        self.variables.as_ref().map_or(&[], |bound| &bound.uses)
    }

    /// About how many bytes it takes in the cache: its text, its tree, and what it was bound to. `None` if that is too much,
    /// or if a session is charged for it.
    fn weight(&self) -> Option<usize> {
        let text_bytes = self.parsed.text.len();
        let with_tree = |tree| {
            Some(text_bytes + tree + self.bound_bytes())
                .filter(|all| *all <= PLAN_CACHE_ENTRY_BYTES_MAX)
        };
        if self.memory.is_some() || self.parsed.memory.is_some() {
            return None;
        }
        let estimate = with_tree(text_bytes * TREE_BYTES_PER_TEXT_BYTE)?;
        // A pair of parentheses can take kilobytes. The copy has none of the spare capacity of the parser's lists.
        let copied = budget::scope(|| {
            let before = budget::held();
            let _copy = std::hint::black_box(self.parsed.statement.clone());
            Ok(budget::held().saturating_sub(before))
        });
        Some(with_tree(2 * copied.ok()?)?.max(estimate))
    }

    /// Estimates the bytes of memory that a session needs to keep this prepared statement: its SQL text, its syntax tree
    /// and its bound form.
    pub fn kept_bytes(&self) -> usize {
        let text = &self.parsed.text;
        let syntax: usize = text.split('\'').step_by(2).map(str::len).sum();
        let measured = self.parsed.memory.as_ref().map_or(0, |tree| tree.bytes);
        let tree = measured.max(STATEMENT_BYTES + syntax * TREE_BYTES_PER_TEXT_BYTE);
        tree + text.len() * COPIES_OF_LITERALS + self.bound_bytes()
    }

    fn bound_bytes(&self) -> usize {
        let bound = match &self.kind {
            Kind::Bound(bound) | Kind::Explain { bound, .. } => bound.bytes(),
            Kind::Utility => 0,
        };
        let measured = self.memory.as_ref().map_or(0, Charge::bytes);
        let variables = self
            .variables
            .as_ref()
            .map_or(0, |v| size_of_val(&v.all.list[..]));
        bound.max(measured)
            + variables
            + self.inputs.bytes()
            + self.hints.len() * size_of::<Option<DataType>>()
    }

    /// Checks that the statement still has the parameter types and result columns that were described to the client
    /// earlier. Fails with 0A000 if they differ from `parameters` and `columns`.
    pub fn check_shape(
        &self,
        parameters: &[DataType],
        columns: Option<&[ResultColumn]>,
    ) -> Result<()> {
        if self.columns.as_deref() != columns || self.parameters != parameters {
            return Err(Failure::new(SqlState::FeatureNotSupported, SHAPE_CHANGED)
                .with_hint("Prepare the statement again."));
        }
        Ok(())
    }

    /// Whether running the statement changes any durable data.
    pub fn writes(&self) -> bool {
        self.parsed.writes()
    }

    /// Whether the statement has transactional side effects, such as writes, locks or notifications. The effects of
    /// called functions are included.
    pub fn acts(&self) -> bool {
        self.executed().is_some_and(Bound::has_effects) || self.parsed.acts()
    }

    /// Whether the statement is an `INSERT`, `UPDATE`, `DELETE` or `MERGE`, has one in its `WITH`, or runs one for `EXPLAIN
    /// ANALYZE`.
    pub fn writes_rows(&self) -> bool {
        self.executed().is_some_and(|own| own.procedure().is_none()) && self.writes()
    }

    /// The query or write that the statement runs, if it is one or explains one with `ANALYZE`.
    fn executed(&self) -> Option<&Bound> {
        match &self.kind {
            Kind::Bound(bound) => Some(bound),
            Kind::Explain { bound, options } if options.analyze => Some(bound),
            _ => None,
        }
    }

    /// Whether the statement is a `COPY FROM` or a `COPY TO`.
    pub fn is_copy(&self) -> bool {
        matches!(
            self.parsed.statement,
            Statement::Copy(_) | Statement::CopyTo(_)
        )
    }

    /// Returns the OID of each parameter's type, as it is reported to clients.
    pub fn parameter_oids(&self) -> Vec<u32> {
        let domain = |at| match &self.kind {
            Kind::Bound(bound) | Kind::Explain { bound, .. } => bound.parameter_domain(at),
            Kind::Utility => None,
        };
        let all = self.parameters.iter().enumerate();
        all.map(|(at, of)| domain(at).unwrap_or_else(|| of.oid()))
            .collect()
    }
}

/// The memory limit of each of a worker's caches of plans, in bytes.
pub fn cache_bytes_max() -> usize {
    process::part(
        CACHE_SHARE_OF_PROCESS,
        PLAN_CACHE_ENTRY_BYTES_MAX..=PLAN_CACHE_BYTES,
    )
}

#[derive(PartialEq, Eq, Hash)]
struct Key {
    database: DatabaseId,
    text: Arc<str>,
    hints: Vec<Option<DataType>>,
    variables: Option<Arc<Variables>>,
    role: RoleId,
    inputs: PlanInputs,
    /// Whether `text` is the key of a [`shared`] statement.
    is_shared: bool,
}

impl Key {
    fn new(
        database: DatabaseId,
        text: Arc<str>,
        declared: Declared<'_>,
        session: &SessionInfo,
    ) -> Key {
        Key {
            database,
            text,
            hints: declared.hints.to_vec(),
            variables: declared.variables.cloned(),
            role: session.role,
            inputs: session.inputs.clone(),
            is_shared: false,
        }
    }
}

struct Entry {
    prepared: Rc<Prepared>,
    /// The use, counted over the cache, that was its last.
    used: Cell<u64>,
    /// With its key, bytes.
    weight: usize,
}

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Entry>,
    /// The sum of their weights.
    weight: usize,
    /// Hashes of keys that were seen recently.
    seen: HashSet<u64>,
}

impl Entries {
    /// Whether a key is to be kept: it was seen recently. Removes its old entry.
    fn admit(&mut self, key: &Key) -> bool {
        if let Some(entry) = self.by_key.remove(key) {
            self.weight -= entry.weight;
            return true;
        }
        if self.seen.len() >= PLAN_CACHE_SEEN_MAX {
            self.seen.clear();
        }
        !self.seen.insert(self.by_key.hasher().hash_one(key))
    }

    /// Drops what was used longest ago until one more of this weight has room.
    fn make_room(&mut self, weight: usize) {
        while self.by_key.len() >= PLAN_CACHE_ENTRIES || self.weight + weight > cache_bytes_max() {
            let Some(oldest) = self.by_key.values().map(|e| e.used.get()).min() else {
                return;
            };
            let Entries { by_key, weight, .. } = self;
            by_key.retain(|_, entry| {
                let stays = entry.used.get() != oldest;
                if !stays {
                    *weight -= entry.weight;
                }
                stays
            });
        }
    }
}

#[derive(Default)]
pub struct PlanCache {
    entries: RefCell<Entries>,
    shapes: RefCell<HashMap<u64, shared::Shape>>,
    uses: Cell<u64>,
}

impl PlanCache {
    /// Looks up a cached statement that was prepared for this version of the catalog.
    pub fn get(
        &self,
        text: &Arc<str>,
        declared: Declared<'_>,
        session: &SessionInfo,
        (database, catalog_version): (DatabaseId, u64),
    ) -> Option<Rc<Prepared>> {
        self.find(
            &Key::new(database, text.clone(), declared, session),
            catalog_version,
        )
    }

    fn find(&self, key: &Key, catalog_version: u64) -> Option<Rc<Prepared>> {
        let entries = self.entries.borrow();
        let entry = entries.by_key.get(key)?;
        if entry.prepared.catalog_version != catalog_version {
            return None;
        }
        entry.used.set(self.tick());
        Some(entry.prepared.clone())
    }

    /// Offers a prepared statement to the plan cache. It is cached only if the same statement was offered before, so that
    /// one-off statements do not fill the cache. A statement that is too large is never cached.
    pub fn put(&self, database: DatabaseId, text: Arc<str>, prepared: &Rc<Prepared>) {
        let key = Key {
            database,
            text,
            hints: prepared.hints.clone(),
            variables: prepared.declared().variables.cloned(),
            role: prepared.role,
            inputs: prepared.inputs.clone(),
            is_shared: false,
        };
        if self.entries.borrow_mut().admit(&key) {
            self.insert(key, prepared);
        }
    }

    fn insert(&self, key: Key, prepared: &Rc<Prepared>) {
        let Some(weight) = prepared.weight().map(|own| own + key.text.len()) else {
            return;
        };
        let mut entries = self.entries.borrow_mut();
        entries.make_room(weight);
        let entry = Entry {
            prepared: prepared.clone(),
            used: Cell::new(self.tick()),
            weight,
        };
        entries.weight += weight;
        entries.by_key.insert(key, entry);
    }

    fn tick(&self) -> u64 {
        self.uses.set(self.uses.get() + 1);
        self.uses.get()
    }
}

impl Prepared {
    /// Builds the parameter values of a statement that was bound with a routine's variables. `slots` has one value for each
    /// variable.
    pub fn arguments(&self, slots: &[Value]) -> Result<Arc<[Value]>> {
        let value = |used: &crate::VariableUse| match (slots.get(used.slot), used.field) {
            (Some(Value::Record(row)), Some(field)) => row.get(field),
            (Some(value), _) => Ok(value.clone()),
            _ => Err(Failure::internal("a variable without a value")),
        };
        self.variable_uses().iter().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nodedb_sql::parse;

    fn put(cache: &PlanCache, text: &str) {
        put_once(cache, text);
        put_once(cache, text);
    }

    fn put_once(cache: &PlanCache, text: &str) {
        let Ok(mut all) = parse::parse(text) else {
            panic!("{text} is not parsed");
        };
        let prepared = Prepared {
            parsed: Arc::new(all.remove(0)),
            hints: Vec::new(),
            variables: None,
            kind: Kind::Utility,
            parameters: Vec::new(),
            instance: None,
            columns: None,
            catalog_version: 1,
            settings_version: 0,
            role: RoleId::OWNER,
            inputs: PlanInputs::default(),
            memory: None,
            query_id: Default::default(),
        };
        cache.put(DatabaseId::DEFAULT, text.into(), &Rc::new(prepared));
    }

    fn has(cache: &PlanCache, text: &str) -> bool {
        let session = SessionInfo {
            user: "u".into(),
            session_user: "u".into(),
            process_id: 1,
            ..SessionInfo::new(RoleId::OWNER)
        };
        cache
            .get(
                &text.into(),
                Declared::types(&[]),
                &session,
                (DatabaseId::DEFAULT, 1),
            )
            .is_some()
    }

    fn numbered(at: usize, length: usize) -> String {
        format!("SELECT '{at:0>length$}'")
    }

    #[test]
    fn statements_that_are_used_once_are_not_kept() {
        let cache = PlanCache::default();
        put(&cache, "SELECT 1");
        for at in 0..PLAN_CACHE_SEEN_MAX + 10 {
            put_once(&cache, &numbered(at, 4));
        }
        let entries = cache.entries.borrow();
        assert_eq!(entries.by_key.len(), 1);
        assert!(entries.seen.len() <= PLAN_CACHE_SEEN_MAX && has(&cache, "SELECT 1"));
    }

    #[test]
    fn entries_are_bounded_in_number() {
        let cache = PlanCache::default();
        for at in 0..=PLAN_CACHE_ENTRIES {
            put(&cache, &numbered(at, 4));
            assert!(has(&cache, &numbered(0, 4)));
        }
        assert_eq!(cache.entries.borrow().by_key.len(), PLAN_CACHE_ENTRIES);
        assert!(!has(&cache, &numbered(1, 4)));
    }

    #[test]
    fn entries_are_bounded_in_weight() {
        let cache = PlanCache::default();
        let length = PLAN_CACHE_ENTRY_BYTES_MAX / (TREE_BYTES_PER_TEXT_BYTE + 2) / 2;
        for at in 0..100 {
            put(&cache, &numbered(at, length));
            put_once(&cache, &numbered(at, length));
            let entries = cache.entries.borrow();
            let sum: usize = entries.by_key.values().map(|e| e.weight).sum();
            assert_eq!(sum, entries.weight);
            assert!(sum <= PLAN_CACHE_BYTES);
        }
        let kept = cache.entries.borrow().by_key.len();
        assert!((25..40).contains(&kept), "{kept}");
        assert!(has(&cache, &numbered(99, length)) && !has(&cache, &numbered(0, length)));
    }

    #[test]
    fn what_is_too_heavy_is_not_kept_and_drives_out_nothing() {
        let cache = PlanCache::default();
        put(&cache, "SELECT 1");
        let zeros = "0".repeat(PLAN_CACHE_ENTRY_BYTES_MAX / TREE_BYTES_PER_TEXT_BYTE);
        let heavy = format!("SELECT '{zeros}'");
        put(&cache, &heavy);
        assert!(!has(&cache, &heavy) && has(&cache, "SELECT 1"));
    }
}
