//! The dependency graph of the catalog: what cannot stay when an object is dropped.
//!
//! Edges are derived from the definitions in a snapshot, and from their records of what they use ([`super::uses`]).

use std::collections::BTreeSet;
use std::fmt;

use nodedb_expr::routine::RoutineKind;
use nodedb_types::access::Policy;
use nodedb_types::{Collection, RelationName};

use super::group::Source;
use super::object::{Kind, Object, membership};
use super::{Snapshot, serial};

/// A node of the dependency graph: a catalog object or a part of one. It is displayed as in PostgreSQL's messages.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Address {
    Schema(String),
    /// A table or a materialized view.
    Table(RelationName),
    Sequence(RelationName),
    Object(Kind, RelationName),
    /// A part of a table, such as a column or an index. The fields are the table, the kind of part, and the part's name.
    Part(RelationName, Part, String),
    /// A part of a user-defined type: an attribute of a composite type, or a constraint of a domain. The fields are the
    /// type, the kind of part, and the part's name.
    OfType(RelationName, Part, String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    Column,
    /// A column's `DEFAULT` expression. It is identified by the column's name.
    Default,
    Constraint,
    /// A column's `EMBED` clause, which fills the column with embeddings. It is identified by the column's name.
    Embedding,
    Index,
    /// The expression of a column's mask. It is identified by the column's name. Dropping it leaves the mask `NULL`.
    Mask,
    Policy,
    Stream,
    Trigger,
}

impl Address {
    pub fn of(object: &Object) -> Address {
        let header = object.header();
        Address::Object(header.kind, header.name.clone())
    }

    pub fn part(table: &RelationName, part: Part, name: &str) -> Address {
        Address::Part(table.clone(), part, name.to_owned())
    }

    /// Describes the object for a message. Unlike `Display`, it says "materialized view" rather than "table" for a
    /// materialized view.
    pub fn describe(&self, catalog: &Snapshot) -> String {
        match self {
            Address::Table(name) if let Some(table) = catalog.collection(name) => {
                format!("{} {}", table.kind_name(), shown(name))
            }
            Address::Object(Kind::Routine, key) if let Some(own) = catalog.routine(key) => {
                match own.kind {
                    RoutineKind::Operator => format!("operator {}", shown(key)),
                    RoutineKind::Cast => key.to_string(),
                    RoutineKind::Rule => format!("rule {}", &**key),
                    _ => self.to_string(),
                }
            }
            other => other.to_string(),
        }
    }

    /// Whether the object is temporary, and so is dropped when its session ends.
    pub fn is_temporary(&self) -> bool {
        match self {
            Address::Schema(name) => RelationName::new(name, "").is_temporary(),
            Address::Table(name)
            | Address::Sequence(name)
            | Address::Object(_, name)
            | Address::Part(name, ..)
            | Address::OfType(name, ..) => name.is_temporary(),
        }
    }

    /// Whether this object is one of `targets`, or a part of one of them.
    pub fn is_within(&self, targets: &[Address]) -> bool {
        targets.iter().any(|target| match (self, target) {
            (Address::Part(of, ..), Address::Table(table) | Address::Object(Kind::View, table)) => {
                of == table
            }
            (Address::OfType(of, ..), Address::Object(Kind::Type, name)) => of == name,
            _ => self == target,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Schema(name) => write!(f, "schema {name}"),
            Address::Table(name) => write!(f, "table {}", shown(name)),
            Address::Sequence(name) => write!(f, "sequence {}", shown(name)),
            Address::Object(kind, name) if !kind.has_schema() => {
                write!(f, "{} {}", kind.name(), &**name)
            }
            Address::Object(kind, name) => write!(f, "{} {}", kind.name(), shown(name)),
            Address::OfType(of, Part::Column, name) => {
                write!(f, "column {name} of composite type {}", shown(of))
            }
            Address::OfType(_, _, name) => write!(f, "constraint {name}"),
            Address::Part(table, part, name) => {
                let table = shown(table);
                match part {
                    Part::Column => write!(f, "column {name} of table {table}"),
                    Part::Default => write!(f, "default value for column {name} of table {table}"),
                    Part::Constraint => write!(f, "constraint {name} on table {table}"),
                    Part::Index => write!(f, "index {name}"),
                    Part::Mask => write!(f, "mask expression for column {name} of table {table}"),
                    Part::Embedding => write!(f, "embedding for column {name} of table {table}"),
                    Part::Trigger => write!(f, "trigger {name} on table {table}"),
                    Part::Policy => write!(f, "policy {name} on table {table}"),
                    Part::Stream => write!(f, "change stream {name}"),
                }
            }
        }
    }
}

fn shown(name: &RelationName) -> String {
    if name.is_temporary() {
        name.to_string()
    } else {
        name.wanted()
    }
}

/// An edge of the dependency graph: `dependent` cannot exist without `required`.
pub struct Edge {
    pub dependent: Address,
    pub required: Address,
}

/// Returns one edge for each object that directly depends on `required`.
///
/// For a table, this includes its change streams. Its other parts are omitted, because they are always dropped with
/// it.
///
/// For a part of a table, this finds only references in literals, such as `'name'::regclass`. The binder finds a
/// column's dependents separately, and passes them to `ddl::cascade`.
pub fn edges_to(catalog: &Snapshot, required: &Address) -> Vec<Edge> {
    nodedb_types::budget::spend(catalog.all_collections().size_hint().0);
    let mut indirect = Vec::new();
    let mut dependents = match required {
        Address::Schema(name) => contents(catalog, name),
        Address::Sequence(name) => [callers(catalog, name), readers(catalog, name)].concat(),
        Address::Object(kind, name) => (kind.rules().dependents)(catalog, name),
        Address::Part(..) | Address::OfType(..) => Vec::new(),
        Address::Table(name) => {
            let Some(table) = catalog.collection(name) else {
                return Vec::new();
            };
            for sequence in catalog.sequences_of(table.id) {
                let sequence = Address::Sequence(sequence.definition.name.clone());
                indirect.extend(edges_to(catalog, &sequence));
            }
            indirect.retain(|edge| !edge.dependent.is_within(std::slice::from_ref(required)));
            of_table(catalog, table)
        }
    };
    for dependent in super::literals::dependents(catalog, required) {
        if !dependents.contains(&dependent) {
            dependents.push(dependent);
        }
    }
    let direct = dependents.into_iter().map(|dependent| Edge {
        dependent,
        required: required.clone(),
    });
    direct.chain(indirect).collect()
}

/// Returns the edges of [`edges_to`], and those between extensions and their members. These form cycles.
pub fn edges_on_drop(catalog: &Snapshot, required: &Address) -> Vec<Edge> {
    let mut all = edges_to(catalog, required);
    let others = membership::dependents(catalog, required).into_iter();
    all.extend(others.map(|dependent| Edge {
        dependent,
        required: required.clone(),
    }));
    all
}

/// Finds everything that depends, directly or indirectly, on `targets`, the objects being dropped. The search starts
/// from `edges` and is depth first.
///
/// Returns one edge per dependent object. It omits the targets themselves, and the parts of a table that is dropped as
/// a whole.
pub fn closure(catalog: &Snapshot, edges: Vec<Edge>, targets: &[Address]) -> Vec<Edge> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    let mut next: Vec<Edge> = edges.into_iter().rev().collect();
    while let Some(edge) = next.pop() {
        let is_stream = matches!(edge.dependent, Address::Part(_, Part::Stream, _));
        if (is_stream || !edge.dependent.is_within(targets)) && seen.insert(edge.dependent.clone())
        {
            next.extend(edges_on_drop(catalog, &edge.dependent).into_iter().rev());
            all.push(edge);
        }
    }
    all.retain(|edge| match &edge.dependent {
        Address::Part(table, ..) => !seen.contains(&Address::Table(table.clone())),
        Address::OfType(of, ..) => !seen.contains(&Address::Object(Kind::Type, of.clone())),
        // A rule goes with its view.
        Address::Object(Kind::Routine, key)
            if let Some((view, _)) = catalog.routine(key).and_then(|own| own.rule()) =>
        {
            let view = Address::Object(Kind::View, view.clone());
            !seen.contains(&view) && !targets.contains(&view)
        }
        _ => true,
    });
    all
}

fn of_table(catalog: &Snapshot, table: &Collection) -> Vec<Address> {
    let streams = catalog
        .streams_of(table.id)
        .filter(|stream| !super::consumer::is_feed(stream));
    let streams =
        streams.map(|stream| Address::part(&table.name, Part::Stream, stream.shown_name()));
    let foreign_keys = catalog
        .references_reaching(table)
        .filter(|(of, _)| of.id != table.id)
        .map(|(of, key)| Address::part(&of.name, Part::Constraint, &key.name));
    let readers = readers(catalog, &table.name);
    let reads_it = |source: Source| source.is_of(catalog, table.id);
    let consumers = catalog
        .all_objects()
        .filter(|object| object.source().is_some_and(reads_it))
        .map(Address::of);
    let partitions = catalog
        .partitions(table)
        .map(|own| Address::Table(own.name.clone()));
    streams
        .chain(partitions)
        .chain(foreign_keys)
        .chain(readers)
        .chain(consumers)
        .collect()
}

/// Returns everything that refers to a relation: catalog objects such as views and routines, materialized views, and the
/// policies of other tables.
pub(super) fn readers(catalog: &Snapshot, relation: &RelationName) -> Vec<Address> {
    let objects = catalog.all_objects().filter(|o| o.requires(relation));
    let mut all: Vec<Address> = objects.map(Address::of).collect();
    let reads_it = |policy: &&Policy| {
        let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
        conditions.any(|condition| condition.reads.iter().any(|(read, _)| read == relation))
    };
    for table in catalog.all_collections().filter(|t| t.name != *relation) {
        let mut reads = table.materialized.iter().flat_map(|view| &view.reads);
        if reads.any(|(read, _)| read == relation) {
            all.push(Address::Table(table.name.clone()));
        }
        let policies = table.policies.all.iter().filter(reads_it);
        all.extend(policies.map(|policy| Address::part(&table.name, Part::Policy, &policy.name)));
    }
    all
}

/// The defaults that call a sequence.
fn callers(catalog: &Snapshot, sequence: &RelationName) -> Vec<Address> {
    let calls_it = |default: &str| serial::called(default, serial::kept).0.contains(sequence);
    let mut all = Vec::new();
    for table in catalog.all_collections() {
        let columns = table.columns.iter();
        let columns = columns.filter(|column| column.default.as_deref().is_some_and(calls_it));
        all.extend(columns.map(|column| Address::part(&table.name, Part::Default, &column.name)));
    }
    all
}

/// Returns the objects in a schema, except for sequences that are dropped together with one of its tables.
pub fn contents(catalog: &Snapshot, schema: &str) -> Vec<Address> {
    let is_in = |name: &RelationName| name.schema() == schema;
    let tables = catalog.all_collections().filter(|table| is_in(&table.name));
    let tables = tables.map(|table| Address::Table(table.name.clone()));
    let objects = catalog.all_objects().map(|object| object.header());
    let objects = objects
        .filter(|object| is_in(object.name))
        .map(|object| Address::Object(object.kind, object.name.clone()));
    let sequences = catalog.all_sequences().map(|sequence| &sequence.definition);
    let sequences = sequences
        .filter(|sequence| {
            let table = sequence
                .owner
                .and_then(|owner| catalog.collection_by_id(owner.collection));
            is_in(&sequence.name) && !table.is_some_and(|table| is_in(&table.name))
        })
        .map(|sequence| Address::Sequence(sequence.name.clone()));
    tables.chain(objects).chain(sequences).collect()
}
