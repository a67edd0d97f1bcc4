//! Catalog objects that exist only as a definition: the cores know nothing of them.
//!
//! All kinds share the rows of `sys.objects`, the changes of a transaction, the startup path, the audit log and the
//! dependency graph. A new kind is a variant of [`Kind`] and [`Object`], and a module beside this one.
//!
//! | column | holds |
//! |---|---|
//! | `id` | drawn from the ids of collections, so that the OIDs of relations are distinct; fixed for an extension; with the database ([`super::database::key`]) |
//! | `name` | the name with its schema |
//! | `source` | the SQL text of the definition, such as a view's query |
//! | `definition` | `kind`, `database`, the owner and privileges, and what the kind adds |

mod extension;
mod group;
mod model;
mod property_graph;
mod routine;
mod schedule;
mod user_type;
mod view;
mod webhook;

use std::sync::Arc;

use nodedb_bridge::cron::Schedule;
use nodedb_expr::extension::Extension;
use nodedb_expr::property_graph::PropertyGraph;
use nodedb_expr::routine::Routine;
use nodedb_expr::user_type::UserType;
use nodedb_types::access::Access;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, DatabaseId, RelationName, Result, Value};
use serde_json::{Map, Value as Json, json};

use super::dependency::Address;
use super::group::Group;
use super::model::Model;
use super::system::{corrupt, json_of, jsonb, text};
use super::webhook::Webhook;
use super::{Snapshot, access};

/// The kind of a catalog object. Each kind has its own namespace within a schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// An enum, a composite type or a domain.
    Type,
    Extension,
    View,
    /// A function or a procedure. Its name includes the types of its arguments.
    Routine,
    Schedule,
    /// A consumer group.
    Group,
    Webhook,
    /// A property graph.
    Graph,
    /// An embedding model.
    Model,
}

impl Kind {
    const ALL: [Kind; 9] = [
        Kind::Extension,
        Kind::Type,
        Kind::View,
        Kind::Routine,
        Kind::Schedule,
        Kind::Group,
        Kind::Webhook,
        Kind::Graph,
        Kind::Model,
    ];

    /// The name in stored rows and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Type => "type",
            Kind::Extension => "extension",
            Kind::View => "view",
            Kind::Routine => "function",
            Kind::Schedule => "schedule",
            Kind::Webhook => "webhook",
            Kind::Group => "consumer group",
            Kind::Graph => "property graph",
            Kind::Model => "model",
        }
    }

    /// Whether the names of objects of this kind are qualified with a schema.
    pub fn has_schema(self) -> bool {
        !matches!(
            self,
            Kind::Extension | Kind::Group | Kind::Webhook | Kind::Model
        )
    }

    /// Returns the objects and parts that depend on the object `name`, and so cannot remain when it is dropped.
    pub(super) fn dependents(self, catalog: &Snapshot, name: &RelationName) -> Vec<Address> {
        match self {
            Kind::Type => super::type_use::dependents(catalog, name),
            Kind::Extension => extension::dependents(catalog, name),
            Kind::Model => super::model::dependents(catalog, name),
            Kind::Schedule | Kind::Group | Kind::Webhook => Vec::new(),
            Kind::View | Kind::Graph => super::dependency::readers(catalog, name),
            Kind::Routine => {
                let routine = catalog.routine(name);
                routine.map_or_else(Vec::new, |routine| {
                    super::routines::callers_of_routine(catalog, routine)
                })
            }
        }
    }

    /// Whether objects of this kind share a namespace with tables, indexes and sequences.
    pub fn is_relation(self) -> bool {
        match self {
            Kind::Extension | Kind::Model => false,
            Kind::Type | Kind::View | Kind::Graph => true,
            Kind::Routine | Kind::Schedule | Kind::Group | Kind::Webhook => false,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum Object {
    Type(Arc<UserType>),
    Extension(Arc<Extension>),
    View(Arc<View>),
    /// A function or a procedure, with its [`Routine::key`].
    Routine(RelationName, Arc<Routine>),
    Schedule(Arc<Schedule>),
    Group(Arc<Group>),
    Webhook(Arc<Webhook>),
    Graph(Arc<PropertyGraph>),
    Model(Arc<Model>),
}

/// The fields that all kinds of catalog object have.
pub struct Header<'a> {
    pub kind: Kind,
    pub id: CollectionId,
    pub name: &'a RelationName,
    pub access: &'a Access,
}

/// A row whose common part is decoded.
struct Stored<'a> {
    id: CollectionId,
    name: RelationName,
    access: Access,
    source: &'a str,
    definition: &'a Json,
}

impl Object {
    pub fn routine(routine: Arc<Routine>) -> Object {
        Object::Routine(routine.key(), routine)
    }

    pub fn as_routine(&self) -> Option<&Arc<Routine>> {
        match self {
            Object::Routine(_, routine) => Some(routine),
            _ => None,
        }
    }

    pub fn header(&self) -> Header<'_> {
        match self {
            Object::Type(own) => user_type::header(own),
            Object::Extension(own) => extension::header(own),
            Object::View(view) => view::header(view),
            Object::Routine(key, routine) => routine::header(key, routine),
            Object::Schedule(own) => schedule::header(own),
            Object::Group(own) => group::header(own),
            Object::Webhook(own) => webhook::header(own),
            Object::Graph(own) => property_graph::header(own),
            Object::Model(own) => model::header(own),
        }
    }

    /// Whether its definition names this table or view.
    pub fn requires(&self, relation: &RelationName) -> bool {
        match self {
            Object::Type(_) | Object::Model(_) => false,
            Object::Extension(_) | Object::Schedule(_) | Object::Group(_) | Object::Webhook(_) => {
                false
            }
            Object::View(view) => view.reads.iter().any(|(read, _)| read == relation),
            Object::Graph(graph) => graph.view.reads.iter().any(|(read, _)| read == relation),
            Object::Routine(_, routine) => {
                routine.required_relations().any(|name| name == relation)
            }
        }
    }

    pub fn as_view(&self) -> Option<&Arc<View>> {
        match self {
            Object::View(view) => Some(view),
            _ => None,
        }
    }

    pub fn as_type(&self) -> Option<&Arc<UserType>> {
        match self {
            Object::Type(own) => Some(own),
            _ => None,
        }
    }

    /// Encodes the object as its row in `sys.objects`.
    pub fn row(&self, database: DatabaseId) -> Result<Vec<Value>> {
        let header = self.header();
        let mut definition = Map::new();
        definition.insert("kind".to_owned(), json!(header.kind.name()));
        definition.insert("database".to_owned(), json!(database.0));
        access::put(&mut definition, header.access);
        let source = match self {
            Object::Type(own) => user_type::encode(own, &mut definition),
            Object::Extension(own) => extension::encode(own, &mut definition),
            Object::View(view) => view::encode(view, &mut definition),
            Object::Routine(_, routine) => routine::encode(routine, &mut definition),
            Object::Schedule(own) => schedule::encode(own, &mut definition),
            Object::Group(own) => group::encode(own, &mut definition),
            Object::Webhook(own) => webhook::encode(own, &mut definition),
            Object::Graph(own) => property_graph::encode(own, &mut definition),
            Object::Model(own) => model::encode(own, &mut definition),
        };
        Ok(vec![
            super::database::key(database, header.id.0),
            Value::Text(header.name.spelling()),
            Value::Text(source.to_owned()),
            jsonb(Json::Object(definition))?,
        ])
    }

    /// The object of a row of `sys.objects`, with its database. Fails with XX001 if the row is corrupt.
    pub fn from_row(row: &[Value]) -> Result<(DatabaseId, Object)> {
        let bad = || corrupt("sys.objects");
        let [id, name, source, definition] = row else {
            return Err(bad());
        };
        let definition = json_of(definition)?;
        let mut kinds = Kind::ALL.into_iter();
        let kind = kinds.find(|kind| definition["kind"] == kind.name());
        let database = definition["database"].as_u64();
        let database = database.and_then(|id| id.try_into().ok()).map(DatabaseId);
        let stored = Stored {
            id: CollectionId(super::database::split_key(id)?.1),
            name: RelationName::from_spelling(text(name)?),
            access: access::member(&definition).ok_or_else(bad)?,
            source: text(source)?,
            definition: &definition,
        };
        let object = match kind.ok_or_else(bad)? {
            Kind::Type => user_type::decode(stored),
            Kind::Extension => extension::decode(stored),
            Kind::View => view::decode(stored),
            Kind::Routine => routine::decode(stored),
            Kind::Schedule => schedule::decode(stored),
            Kind::Group => group::decode(stored),
            Kind::Webhook => webhook::decode(stored),
            Kind::Graph => property_graph::decode(stored),
            Kind::Model => model::decode(stored),
        };
        database.zip(object).ok_or_else(bad)
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::DataType;
    use nodedb_types::comment::Described;

    use super::*;

    fn view() -> Object {
        Object::View(Arc::new(View {
            id: CollectionId(1040),
            name: RelationName::new("s", "v"),
            query: "SELECT 1 AS a".into(),
            columns: vec![("a".into(), DataType::Vector(Some(3)))],
            reads: vec![("t".into(), 3), (RelationName::new("s", "t"), 1)],
            comments: [(Described::Object, "about".to_owned())]
                .into_iter()
                .collect(),
            access: Access::default(),
            options: Default::default(),
            triggers: Vec::new(),
        }))
    }

    /// The row of [`view`] with another definition.
    fn row_with(change: impl Fn(&mut Map<String, Json>)) -> Vec<Value> {
        let mut row = view().row(DatabaseId(7)).expect("a row");
        let mut definition = json_of(&row[3]).expect("jsonb");
        change(definition.as_object_mut().expect("an object"));
        row[3] = jsonb(definition).expect("jsonb");
        row
    }

    #[test]
    fn a_row_keeps_the_object_and_its_database() {
        let read = Object::from_row(&row_with(|_| {})).expect("an object");
        assert_eq!(read, (DatabaseId(7), view()));
    }

    #[test]
    fn a_row_without_its_kind_or_database_is_corrupt() {
        for member in ["kind", "database"] {
            let row = row_with(|all| all.retain(|name, _| name != member));
            assert!(Object::from_row(&row).is_err(), "{member}");
        }
    }

    #[test]
    fn an_unknown_kind_is_not_read_as_a_view() {
        let row = row_with(|all| all["kind"] = json!("other"));
        assert!(Object::from_row(&row).is_err());
    }
}
