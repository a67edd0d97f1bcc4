//! Statements that differ only in their literals share one entry of the plan cache.
//!
//! 1. A new text is parsed and bound as usual. Its *shape*, the text without its literals, is noted.
//! 2. When the shape comes again, the literals that have changed become *variable*, if parameters can replace them. The
//!    others stay constants, so that they still match partial indexes and indexed expressions.
//! 3. The cache key is the text with a type in place of each variable literal. When a key comes again, the statement is
//!    bound with parameters ([`crate::bind::literals`]) and cached.
//! 4. Later texts with that key are only scanned.
//!
//! Shapes are found by a hash, but they only choose the key. The key alone decides which statement runs.

use std::fmt::Write;
use std::hash::{BuildHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_expr::catalog::SessionInfo;
use nodedb_sql::literals::{Scanned, each_replaceable, scan};
use nodedb_sql::parse::{Parsed, Statement, parse};
use nodedb_types::limits::PLAN_CACHE_ENTRIES;
use nodedb_types::{DataType, DatabaseId, Value};
use sqlparser::ast;

use super::{Declared, Key, Kind, PlanCache, Prepared};
use crate::bind::literals::{self, takes_values, value_of};
use crate::{BindContext, Bound};

/// Longer statements are not shared. This bounds the time of a lookup.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// Statements with more literals are not shared. This bounds the memory of a shape.
const LITERALS_MAX: usize = 256;
/// Statements with a larger bound form are not shared. This bounds the time of binding them again on the worker.
const BOUND_BYTES_MAX: usize = 512 << 10;
/// With this many shapes, those that were not used recently are forgotten.
const SHAPES_MAX: usize = 2 * PLAN_CACHE_ENTRIES;

/// What distinguishes one statement from the others that share its plan.
pub struct Instance {
    /// The statement as the client wrote it.
    pub text: Arc<str>,
    /// The values of the parameters that stand for the statement's literals.
    pub values: Arc<[Value]>,
}

/// The session for which a shared statement is looked up or cached.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub database: DatabaseId,
    pub catalog_version: u64,
    pub session: &'a SessionInfo,
}

pub(super) struct Shape {
    literals: Vec<Slot>,
    /// The catalog version at which the statement could not be bound with parameters.
    refused_at: Option<u64>,
    is_used: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Slot {
    /// The literal has always had the text with this hash.
    Unchanged(u64),
    Variable,
    /// The literal changes, but no parameter can replace it.
    Irreplaceable,
}

/// A statement's text, split into its cache key and its variable literals.
#[derive(Default)]
struct Split {
    key: String,
    /// The numbers of the variable literals among all literals.
    variables: Vec<usize>,
    values: Vec<Value>,
    types: Vec<Option<DataType>>,
}

impl Split {
    fn of(scanned: &Scanned<'_>, slots: &[Slot]) -> Option<Split> {
        let (mut split, mut from) = (Split::default(), 0);
        for (at, (bytes, slot)) in scanned.literals.iter().zip(slots).enumerate() {
            if *slot == Slot::Variable {
                let (value, data_type) = value_of(scanned.literal(at))?;
                write!(
                    split.key,
                    "{}\0{data_type:?}\0",
                    &scanned.text[from..bytes.start]
                )
                .ok()?;
                from = bytes.end;
                split.variables.push(at);
                split.values.push(value);
                split.types.push(data_type);
            }
        }
        split.key.push_str(&scanned.text[from..]);
        Some(split)
    }

    fn key(&self, client: Client<'_>) -> Key {
        let text = self.key.as_str().into();
        Key {
            is_shared: true,
            ..Key::new(client.database, text, Declared::types(&[]), client.session)
        }
    }

    /// The text with empty values for the variable literals. Statistics and traces normalize it like the original.
    fn text(&self) -> String {
        let empty = self
            .types
            .iter()
            .map(|of| if of.is_some() { "0" } else { "''" });
        let parts = self.key.split('\0').step_by(2).zip(empty.chain([""]));
        parts.flat_map(<[&str; 2]>::from).collect()
    }
}

impl PlanCache {
    /// Prepares SQL text without parsing it, if a cached statement differs from it only in literals.
    pub fn get_shared(&self, text: &str, client: Client<'_>) -> Option<Rc<Prepared>> {
        let (scanned, hash) = self.shape_of(text, client)?;
        let split = {
            let mut shapes = self.shapes.borrow_mut();
            let shape = shapes.get_mut(&hash)?;
            shape.is_used = true;
            Split::of(&scanned, &shape.literals)?
        };
        let shared = self.find(&split.key(client), client.catalog_version)?;
        let (Kind::Bound(bound), false) = (&shared.kind, split.values.is_empty()) else {
            return Some(shared);
        };
        let instance = Instance {
            text: scanned.text.into(),
            values: bound
                .parameters_from(split.values, &shared.inputs.style)?
                .into(),
        };
        Some(Rc::new(Prepared {
            instance: Some(instance),
            ..shared.with(shared.parsed.clone(), bound.clone())
        }))
    }

    /// Offers a client's statement for sharing with statements that differ only in literals. `prepared` must fit the
    /// client's current catalog and settings. `context` is called only if the statement is parsed again.
    pub fn share<'a>(
        &self,
        prepared: &Rc<Prepared>,
        client: Client<'_>,
        context: &dyn Fn() -> BindContext<'a>,
    ) -> Option<()> {
        let text = &prepared.parsed.text;
        let (scanned, hash) = is_shareable(prepared).then(|| self.shape_of(text, client))??;
        let split = self.observe(&scanned, hash, client.catalog_version, context)?;
        let key = split.key(client);
        if self.find(&key, client.catalog_version).is_some()
            || !self.entries.borrow_mut().admit(&key)
        {
            return None;
        }
        let shared = if split.variables.is_empty() {
            Some(prepared.clone())
        } else {
            with_parameters(prepared, &scanned, &split, &context()).map(Rc::new)
        };
        match shared {
            Some(shared) => self.insert(key, &shared),
            None => {
                self.shapes.borrow_mut().get_mut(&hash)?.refused_at = Some(client.catalog_version)
            }
        }
        Some(())
    }

    fn shape_of<'t>(&self, text: &'t str, client: Client<'_>) -> Option<(Scanned<'t>, u64)> {
        let scanned = (text.len() <= TEXT_BYTES_MAX).then(|| scan(text))??;
        let (mut hasher, mut from) = (self.shapes.borrow().hasher().build_hasher(), 0);
        (client.database, client.session.role).hash(&mut hasher);
        for bytes in &scanned.literals {
            scanned.text[from..bytes.start].hash(&mut hasher);
            from = bytes.end;
        }
        scanned.text[from..].hash(&mut hasher);
        (scanned.literals.len() <= LITERALS_MAX).then(|| (scanned, hasher.finish()))
    }

    /// Steps 1 and 2. Returns `None` for a shape that is new or cannot be shared.
    fn observe<'a>(
        &self,
        scanned: &Scanned<'_>,
        hash: u64,
        catalog_version: u64,
        context: &dyn Fn() -> BindContext<'a>,
    ) -> Option<Split> {
        let mut shapes = self.shapes.borrow_mut();
        let slots = scanned
            .literals
            .iter()
            .map(|bytes| Slot::Unchanged(shapes.hasher().hash_one(&scanned.text[bytes.clone()])));
        let literals: Vec<Slot> = slots.collect();
        let Some(shape) = shapes.get_mut(&hash) else {
            while shapes.len() >= SHAPES_MAX {
                shapes.retain(|_, shape| std::mem::take(&mut shape.is_used));
            }
            shapes.insert(
                hash,
                Shape {
                    literals,
                    refused_at: None,
                    is_used: false,
                },
            );
            return None;
        };
        if shape.refused_at == Some(catalog_version) {
            return None;
        }
        let pairs = shape.literals.iter_mut().zip(literals).enumerate();
        let mut changed = pairs
            .filter(|(_, (old, new))| matches!(old, Slot::Unchanged(_)) && **old != *new)
            .peekable();
        if changed.peek().is_some() {
            let mut slots = vec![Slot::Irreplaceable; scanned.literals.len()];
            parse_and_visit(scanned, &context(), &mut |at, _| slots[at] = Slot::Variable);
            changed.for_each(|(at, (old, _))| *old = slots[at]);
        }
        Split::of(scanned, &shape.literals)
    }
}

fn is_shareable(prepared: &Prepared) -> bool {
    let is_plain = prepared.parameters.is_empty()
        && prepared.bound_bytes() <= BOUND_BYTES_MAX
        && prepared.parsed.memory.is_none();
    is_plain
        && match (&prepared.parsed.statement, &prepared.kind) {
            (Statement::Transaction(_), _) => true,
            (Statement::Sql(tree), Kind::Bound(bound)) => {
                prepared.is_cacheable() || bound.simple_expression().is_some() && is_literal(tree)
            }
            _ => false,
        }
}

/// Whether a query selects a literal, as connection pools do to test a connection.
fn is_literal(tree: &ast::Statement) -> bool {
    matches!(tree, ast::Statement::Query(query) if query.body.as_select().is_some_and(|select| {
        matches!(select.projection[..], [ast::SelectItem::UnnamedExpr(ast::Expr::Value(_))])
    }))
}

/// Parses a query or a write, and calls `visit` with each literal that a parameter can replace.
fn parse_and_visit(
    scanned: &Scanned<'_>,
    context: &BindContext<'_>,
    visit: &mut dyn FnMut(usize, &mut ast::Value),
) -> Option<Parsed> {
    let [mut parsed] = <[Parsed; 1]>::try_from(parse(scanned.text).ok()?).ok()?;
    let Statement::Sql(tree) = &mut parsed.statement else {
        return None;
    };
    each_replaceable(tree, scanned, &|name| takes_values(name, context), visit);
    Some(parsed)
}

/// Step 3: binds `original` again, with parameters in place of its variable literals.
fn with_parameters(
    original: &Prepared,
    scanned: &Scanned<'_>,
    split: &Split,
    context: &BindContext<'_>,
) -> Option<Prepared> {
    let mut uses = vec![0; split.variables.len()];
    let mut parsed = parse_and_visit(scanned, context, &mut |at, value| {
        if let Ok(index) = split.variables.binary_search(&at) {
            *value = ast::Value::Placeholder(format!("${}", index + 1));
            uses[index] += 1;
        }
    })?;
    parsed.text = split.text().into();
    let (Statement::Sql(tree), Kind::Bound(exact)) = (&parsed.statement, &original.kind) else {
        return None;
    };
    let bound = literals::bind(tree, &split.types, context)?;
    let is_same = uses.iter().all(|count| *count == 1)
        && bound.columns() == exact.columns()
        && bound.schema_versions() == exact.schema_versions()
        && !bound.is_of_session();
    is_same.then(|| original.with(Arc::new(parsed), Arc::new(bound)))
}

impl Prepared {
    /// A statement without parameters that has the result columns and the settings of this one.
    fn with(&self, parsed: Arc<Parsed>, bound: Arc<Bound>) -> Prepared {
        Prepared {
            parsed,
            kind: Kind::Bound(bound),
            hints: Vec::new(),
            variables: None,
            parameters: Vec::new(),
            instance: None,
            memory: None,
            columns: self.columns.clone(),
            inputs: self.inputs.clone(),
            query_id: self.query_id.clone(),
            ..*self
        }
    }
}
