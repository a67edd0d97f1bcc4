//! Finds the relationship that an embedding names.
//!
//! A foreign key relates every relation that shows its columns to every relation that shows the referenced ones, so views
//! take part. A join table relates two relations if its primary key contains its foreign keys to both. A function from a row
//! to rows is a computed relationship, and hides the others of its name.
//!
//! Only visible relations count. So a closed table neither makes a request ambiguous, nor appears in an error.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_expr::routine::Routine;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, RelationName, budget};
use serde_json::{Value as Json, json};

use super::error::{Error, Result};
use super::schema::{LOOSE, Relation, Schema, suggestions};
use super::syntax::Embedding;
use crate::foreign_key;

/// The most relationships that one foreign key gives between two views that repeat its columns.
const COMBINATIONS_MAX: usize = 64;
/// The most similar names that are examined for a hint.
const SUGGESTIONS_MAX: usize = 16;

/// In the order in which an error lists them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cardinality {
    OneToMany,
    ManyToOne,
    OneToOne,
}

/// A foreign key between two relations, seen from the first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    cardinality: Cardinality,
    constraint: String,
    /// The equal columns: that of the first relation, and that of the second.
    pub columns: Vec<(String, String)>,
    /// Whether the first relation has the foreign key.
    is_forward: bool,
}

pub(super) enum Path {
    Direct(Link),
    /// `near` leads from the join table to the origin, and `far` from it to the target.
    Through {
        table: Rc<Relation>,
        near: Link,
        far: Link,
    },
    Computed(Arc<Routine>),
}

pub(super) struct Relationship {
    pub target: Rc<Relation>,
    pub path: Path,
}

impl Link {
    fn reversed(self) -> Link {
        Link {
            cardinality: match self.cardinality {
                Cardinality::ManyToOne => Cardinality::OneToMany,
                other => other,
            },
            columns: self.columns.into_iter().map(|(a, b)| (b, a)).collect(),
            is_forward: false,
            ..self
        }
    }

    fn is_from(&self, column: &str) -> bool {
        matches!(&self.columns[..], [(own, _)] if own == column)
    }

    fn is_to(&self, column: &str) -> bool {
        matches!(&self.columns[..], [(_, own)] if own == column)
    }

    /// The columns of the first relation and those of the second, each as a list.
    fn sides(&self) -> (String, String) {
        let pairs = self.columns.iter().map(|(a, b)| (&**a, &**b));
        let (first, second): (Vec<_>, Vec<_>) = pairs.unzip();
        (first.join(", "), second.join(", "))
    }
}

impl Relationship {
    /// Whether a row has at most one related row.
    pub(super) fn is_to_one(&self) -> bool {
        match &self.path {
            Path::Direct(link) => link.cardinality != Cardinality::OneToMany,
            Path::Through { .. } => false,
            Path::Computed(own) => !own.returns_set || own.attributes.rows == Some(1.0),
        }
    }

    /// Whether an embedding means this relationship of `origin`.
    fn is_meant(&self, origin: &Relation, embedding: &Embedding) -> bool {
        let name = &*embedding.name;
        let (is_named, is_self) = (*self.target.name == *name, self.target.name == origin.name);
        match (&self.path, embedding.hint.as_deref()) {
            // The name of a table that refers to itself means the referring rows, and the column means the referenced row.
            (Path::Direct(link), None) if is_self && link.is_forward => link.is_from(name),
            (Path::Direct(link), hint) if is_self => {
                is_named && !link.is_forward && hint.is_none_or(|hint| link.is_to(hint))
            }
            (Path::Direct(link), None) => {
                let names_key = link.constraint == name || link.is_from(name);
                is_named || names_key && self.target.view.is_none()
            }
            (Path::Direct(link), Some(hint)) => {
                is_named && (link.constraint == hint || link.is_from(hint) || link.is_to(hint))
            }
            (Path::Through { table, .. }, hint) => {
                is_named && !is_self && hint.is_none_or(|hint| *table.name == *hint)
            }
            (Path::Computed(_), _) => false,
        }
    }

    /// The hint that selects this relationship, and its description.
    fn describe(&self, origin: &Relation) -> (String, Json) {
        let (from, to) = (&origin.name, &self.target.name);
        let (hint, cardinality, using) = match &self.path {
            Path::Direct(link) => {
                let cardinality = match link.cardinality {
                    Cardinality::OneToMany => "one-to-many",
                    Cardinality::ManyToOne => "many-to-one",
                    Cardinality::OneToOne => "one-to-one",
                };
                let (own, other) = link.sides();
                let using = format!("{from}({own}) and {to}({other})");
                (link.constraint.clone(), cardinality, using)
            }
            Path::Through { table, near, far } => {
                let keys = [near, far].map(|own| format!("{}({})", own.constraint, own.sides().0));
                (table.name.to_string(), "many-to-many", keys.join(" and "))
            }
            Path::Computed(function) => (function.name.to_string(), "computed", String::new()),
        };
        let description = json!({
            "cardinality": cardinality,
            "embedding": format!("{from} with {to}"),
            "relationship": format!("{hint} using {using}"),
        });
        (format!("'{to}!{hint}'"), description)
    }
}

/// Whether a foreign key's columns are those of the primary key or of a unique constraint.
fn is_unique(schema: &Schema, table: &Collection, key: &Reference) -> bool {
    let is_same =
        |columns: &[usize]| BTreeSet::from_iter(columns) == BTreeSet::from_iter(&key.columns);
    let mut indexes = schema.catalog().indexes_of(table.id);
    is_same(&table.key)
        || indexes.any(|own| own.unique.is_some_and(|u| u.is_constraint) && is_same(&own.columns))
}

/// The foreign keys that `from` has to `to`.
fn links(schema: &Schema, from: &Relation, to: &Relation) -> Vec<Link> {
    let (mut found, referenced) = (Vec::new(), schema.tables_of(to));
    for table in schema.tables_of(from) {
        for (other, key) in (referenced.iter())
            .flat_map(|other| foreign_key::between(&table, other).map(move |key| (other, key)))
        {
            let mut combinations = vec![Vec::new()];
            for (own_at, other_at) in foreign_key::pairs(key, true) {
                let (own, others) = (
                    schema.showing(from, &table, own_at),
                    schema.showing(to, other, other_at),
                );
                let pairs = || {
                    own.iter()
                        .flat_map(|a| others.iter().map(move |b| (*a, *b)))
                };
                let longer = combinations
                    .iter()
                    .flat_map(|start: &Vec<(String, String)>| {
                        pairs().map(move |(a, b)| [&start[..], &[(a.into(), b.into())]].concat())
                    });
                combinations = longer.take(COMBINATIONS_MAX).collect();
            }
            let cardinality = if is_unique(schema, &table, key) {
                Cardinality::OneToOne
            } else {
                Cardinality::ManyToOne
            };
            found.extend(combinations.into_iter().map(|columns| Link {
                cardinality,
                constraint: key.name.clone(),
                columns,
                is_forward: true,
            }));
        }
    }
    found.sort();
    found
}

/// The names of the tables that refer to a table of `relation` by a part of their primary key.
fn identified_by(schema: &Schema, relation: &Relation) -> BTreeSet<RelationName> {
    let tables = schema.tables_of(relation);
    let keys = (tables.iter()).flat_map(|own| schema.catalog().references_to(own.id));
    let keys = keys.filter(|(table, key)| key.columns.iter().all(|at| table.key.contains(at)));
    keys.map(|(table, _)| table.name.clone()).collect()
}

/// The paths from `origin` to `target` through a join table, or through a view of one.
fn joins(schema: &Schema, origin: &Relation, target: &Relation) -> Vec<Path> {
    let tables = &identified_by(schema, origin) & &identified_by(schema, target);
    if tables.is_empty() {
        return Vec::new();
    }
    let shows_one =
        |name: &&RelationName| tables.contains(*name) || !schema.read_by(name).is_disjoint(&tables);
    let names: BTreeSet<_> = schema.all_visible().filter(shows_one).collect();
    let mut found = Vec::new();
    for table in names.into_iter().filter_map(|name| schema.relation(name)) {
        let key = schema.key_of(&table);
        let [nears, fars] = [origin, target].map(|end| {
            let mut all = links(schema, &table, end);
            all.retain(|link| {
                link.cardinality == Cardinality::ManyToOne
                    && link.columns.iter().all(|(own, _)| key.contains(own))
            });
            all
        });
        for near in &nears {
            let others = budget::ticking(&fars).filter(|far| far.constraint != near.constraint);
            found.extend(others.map(|far| Path::Through {
                table: table.clone(),
                near: near.clone(),
                far: far.clone(),
            }));
        }
    }
    found
}

/// All relationships by foreign keys from `origin` to `target`.
fn between(schema: &Schema, origin: &Relation, target: &Rc<Relation>) -> Vec<Relationship> {
    let mut direct = links(schema, origin, target);
    let backward = links(schema, target, origin);
    direct.extend(backward.into_iter().map(Link::reversed));
    direct.sort();
    let paths = direct.into_iter().map(Path::Direct);
    let paths = paths.chain(joins(schema, origin, target));
    let relationship = |path| Relationship {
        target: target.clone(),
        path,
    };
    paths.map(relationship).collect()
}

/// The tables at the other end of the foreign keys from and to the tables of `relation`, each with the key.
fn neighbours<'s>(
    schema: &'s Schema,
    relation: &Relation,
) -> Vec<(&'s Arc<Collection>, &'s Reference)> {
    let (catalog, mut found) = (schema.catalog(), Vec::new());
    for table in schema.tables_of(relation) {
        found.extend(catalog.references_to(table.id));
        let keys = catalog.collection_by_id(table.id).into_iter();
        let keys = keys.flat_map(|own| &own.references);
        found.extend(keys.filter_map(|key| Some((catalog.collection_by_id(key.to)?, key))));
    }
    found
}

fn not_found(schema: &Schema, origin: &Relation, embedding: &Embedding) -> Error {
    let (from, to) = (&*origin.name, &*embedding.name);
    let using = (embedding.hint.iter()).map(|hint| format!(" using the hint '{hint}'"));
    let details = format!(
        "Searched for a foreign key relationship between '{from}' and '{to}'{} in the schema '{}', but no matches were found.",
        using.collect::<String>(),
        schema.name
    );
    // If the origin has no relationships at all, it may be the wrong name.
    let is_isolated = neighbours(schema, origin).is_empty();
    let wrong = if is_isolated { from } else { to };
    let is_related = |name: &&str| match schema.find(name) {
        Ok(Some(other)) if is_isolated => !neighbours(schema, &other).is_empty(),
        Ok(Some(other)) => !between(schema, origin, &other).is_empty(),
        _ => false,
    };
    let others = schema
        .visible_names()
        .filter(|name| !is_isolated || *name != wrong);
    let similar = suggestions(wrong, others, LOOSE).into_iter();
    // If the two are related, it is the hint that is wrong.
    let is_known = is_related(&wrong);
    let right = similar
        .filter(|name| !is_known && *name != wrong)
        .take(SUGGESTIONS_MAX)
        .find(is_related);
    let message =
        format!("Could not find a relationship between '{from}' and '{to}' in the schema cache");
    Error::new(400, "PGRST200", message)
        .with_details(details)
        .with_hint(right.map(|right| format!("Perhaps you meant '{right}' instead of '{wrong}'.")))
}

fn ambiguous(origin: &Relation, name: &str, all: &[Relationship]) -> Error {
    let (hints, details): (Vec<_>, Vec<_>) = all.iter().map(|own| own.describe(origin)).unzip();
    let message = format!(
        "Could not embed because more than one relationship was found for '{}' and '{name}'",
        origin.name
    );
    let hint = format!(
        "Try changing '{name}' to one of the following: {}. Find the desired relationship in the 'details' key.",
        hints.join(", ")
    );
    let error = Error::new(300, "PGRST201", message);
    error.with_details(details).with_hint(hint)
}

/// Returns the relationship of `origin` that an embedding means. Fails with PGRST200 if there is none, with PGRST201 if
/// there are several, and with 42501 if it names a table that the session cannot use.
pub(super) fn find(
    schema: &Schema,
    origin: &Relation,
    embedding: &Embedding,
) -> Result<Relationship> {
    let name = &*embedding.name;
    if let Some(function) = schema.function_of_row(origin, name)
        && function.name.schema() == schema.name
        && let Some(target) = schema.returned_by(&function)
    {
        let path = Path::Computed(function);
        return Ok(Relationship { target, path });
    }
    let named = schema.find(name);
    let mut names = BTreeSet::new();
    names.extend(named.iter().flatten().map(|own| own.name.clone()));
    let is_column = origin.type_of(name).is_some();
    for (table, key) in neighbours(schema, origin) {
        if (is_column || key.name == name)
            && table.name.schema() == schema.name
            && schema.is_visible(&table.name)
        {
            names.insert(table.name.clone());
        }
    }
    // A view of a table that refers to itself has that relationship too.
    names.extend((is_column && schema.is_visible(&origin.name)).then(|| origin.name.clone()));
    let targets = names.iter().filter_map(|name| schema.relation(name));
    let all = targets.flat_map(|target| between(schema, origin, &target));
    let mut all: Vec<_> = all.filter(|own| own.is_meant(origin, embedding)).collect();
    if all.len() > 1 {
        return Err(ambiguous(origin, name, &all));
    }
    match all.pop() {
        Some(only) => Ok(only),
        None => Err((named.err()).unwrap_or_else(|| not_found(schema, origin, embedding))),
    }
}
