//! Catalog objects that exist only as a definition: the cores know nothing of them.
//!
//! All kinds share the rows of `sys.objects`, the changes of a transaction, the startup path, the audit log and the
//! dependency graph. A new kind is a module beside this one with its `ENTRY`, and a line in the table `kinds!`.
//! Code that handles all kinds reads the entries, and does not match on [`Kind`].
//!
//! | column | holds |
//! |---|---|
//! | `id` | drawn from the ids of collections, so that the OIDs of relations are distinct; fixed for a built-in extension; with the database ([`super::database::key`]) |
//! | `name` | the name with its schema |
//! | `source` | the SQL text of the definition, such as a view's query |
//! | `definition` | `kind`, `database`, the owner and privileges, and what the kind adds |

mod auth_provider;
mod collation;
mod configuration;
mod entry;
mod extension;
mod group;
pub mod membership;
mod model;
mod peer;
mod property_graph;
mod publication;
mod routine;
mod schedule;
mod slot;
mod subscription;
mod tablespace;
mod user_type;
mod view;
mod webhook;

use std::any::Any;
use std::sync::Arc;

use nodedb_bridge::cron::Schedule;
use nodedb_expr::extension::Extension;
use nodedb_expr::property_graph::PropertyGraph;
use nodedb_expr::user_type::UserType;
use nodedb_types::access::Access;
use nodedb_types::name::Sought;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, DatabaseId, RelationName, Result, Value};
use serde_json::{Map, Value as Json, json};
use sqlparser::ast::ObjectName;

use super::group::{Group, Source};
use super::model::Model;
use super::system::{corrupt, json_of, jsonb, text};
use super::webhook::Webhook;
use super::{Snapshot, access};

pub use auth_provider::AuthProvider;
pub use entry::{Namespace, OnDrop, Ownership, Rules};
pub use routine::KeyedRoutine;

/// Defines [`Kind`] and [`Object`] from a list of kinds, with the methods that pass a call on to the kind's entry.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident($definition:ty) = $entry:expr,)*) => {
        /// The kind of a catalog object that is stored in `sys.objects`, such as a view, a type or an extension.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        /// The definition of a catalog object that is stored in `sys.objects`, such as a view, a type or a function.
        #[derive(Clone, PartialEq, Debug)]
        pub enum Object {
            $($(#[$doc])* $kind(Arc<$definition>),)*
        }

        impl Kind {
            pub fn all() -> impl Iterator<Item = Kind> {
                [$(Kind::$kind),*].into_iter()
            }

            pub fn rules(self) -> &'static Rules {
                match self {
                    $(Kind::$kind => &$entry.rules,)*
                }
            }

            fn decode(self, stored: Stored<'_>) -> Option<Object> {
                match self {
                    $(Kind::$kind => ($entry.decode)(stored),)*
                }
            }
        }

        impl Object {
            pub fn header(&self) -> Header<'_> {
                match self {
                    $(Object::$kind(own) => ($entry.header)(own),)*
                }
            }

            /// Returns a mutable reference to the object's owner and privileges. If other references share the object's definition,
            /// it is cloned first (copy on write).
            pub fn access_mut(&mut self) -> &mut Access {
                match self {
                    $(Object::$kind(own) => ($entry.access_mut)(Arc::make_mut(own)),)*
                }
            }

            /// Whether this catalog object depends on the table or view `relation`, because its definition refers to it.
            pub fn requires(&self, relation: &RelationName) -> bool {
                match self {
                    $(Object::$kind(own) => ($entry.requires)(own, relation),)*
                }
            }

            /// The topic or change stream that the object reads.
            pub fn source(&self) -> Option<Source> {
                match self {
                    $(Object::$kind(own) => ($entry.source)(own),)*
                }
            }

            /// Returns the object's definition as a type-erased `Arc`. Clones of an object return the same allocation.
            pub(super) fn shared(&self) -> Arc<dyn Any + Send + Sync> {
                match self {
                    $(Object::$kind(own) => own.clone(),)*
                }
            }

            fn encode(&self, definition: &mut Map<String, Json>) -> &str {
                match self {
                    $(Object::$kind(own) => ($entry.encode)(own, definition),)*
                }
            }
        }
    };
}

// A snapshot lists its objects in this order.
kinds! {
    /// An enum, a composite type or a domain.
    Type(UserType) = user_type::ENTRY,
    Extension(Extension) = extension::ENTRY,
    View(View) = view::ENTRY,
    /// A function or a procedure. Its name includes the types of its arguments.
    Routine(KeyedRoutine) = routine::ENTRY,
    Schedule(Schedule) = schedule::ENTRY,
    /// A consumer group.
    Group(Group) = group::ENTRY,
    Webhook(Webhook) = webhook::ENTRY,
    /// A property graph.
    Graph(PropertyGraph) = property_graph::ENTRY,
    /// An embedding model.
    Model(Model) = model::ENTRY,
    Collation(nodedb_expr::collation::UserCollation) = collation::ENTRY,
    /// A text search configuration.
    Configuration(nodedb_expr::text_search::configuration::UserConfiguration) = configuration::ENTRY,
    AuthProvider(AuthProvider) = auth_provider::ENTRY,
    Tablespace(nodedb_types::file_set::Tablespace) = tablespace::ENTRY,
    Publication(nodedb_expr::publication::Publication) = publication::ENTRY,
    /// A replication slot.
    Slot(super::slot::Slot) = slot::ENTRY,
    /// A subscription to publications.
    Subscription(super::subscription::Subscription) = subscription::ENTRY,
    /// Another node that writes the same tables.
    Peer(super::peer::Peer) = peer::ENTRY,
}

impl Kind {
    /// Returns the name of this kind of object, as used in stored rows and in messages.
    pub fn name(self) -> &'static str {
        self.rules().name
    }

    /// Returns the kind of catalog object that is called `name`, if any. This is the inverse of [`Kind::name`].
    pub fn named(name: &str) -> Option<Kind> {
        Kind::all().find(|kind| kind.name() == name)
    }

    /// Whether the names of objects of this kind are qualified with a schema.
    pub fn has_schema(self) -> bool {
        self.rules().namespace != Namespace::Database
    }

    /// Whether objects of this kind share a namespace with tables, indexes and sequences.
    pub fn is_relation(self) -> bool {
        matches!(
            self.rules().namespace,
            Namespace::Relations | Namespace::Types
        )
    }
}

impl Snapshot {
    /// Looks up a catalog object that counts as a relation, such as a view, by name. See [`Namespace::Relations`].
    pub fn relation_object(&self, name: &RelationName) -> Option<&Object> {
        Kind::all()
            .filter(|kind| kind.rules().namespace == Namespace::Relations)
            .find_map(|kind| self.object(kind, name))
    }

    /// Resolves the name of an object as written in a statement, whether or not the object exists.
    pub fn object_name(&self, kind: Kind, written: &ObjectName) -> Result<RelationName> {
        let (schema, name) = self.schema_and_name(written)?;
        if !kind.has_schema() {
            return Ok(RelationName::new("", name));
        }
        self.check_uses(schema.as_deref())?;
        let exists = |name: &RelationName| self.object(kind, name).is_some();
        Ok(self
            .names()
            .find(Sought::Other, schema.as_deref(), &name, exists))
    }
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
    /// Encodes the object as its row in `sys.objects`.
    pub fn row(&self, database: DatabaseId) -> Result<Vec<Value>> {
        let header = self.header();
        let mut definition = Map::new();
        definition.insert("kind".to_owned(), json!(header.kind.name()));
        definition.insert("database".to_owned(), json!(database.0));
        access::put(&mut definition, header.access);
        let source = self.encode(&mut definition);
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
        let kind = definition["kind"].as_str().and_then(Kind::named);
        let database = definition["database"].as_u64();
        let database = database.and_then(|id| id.try_into().ok()).map(DatabaseId);
        let stored = Stored {
            id: CollectionId(super::database::split_key(id)?.1),
            name: RelationName::from_spelling(text(name)?),
            access: access::member(&definition).ok_or_else(bad)?,
            source: text(source)?,
            definition: &definition,
        };
        let object = kind.ok_or_else(bad)?.decode(stored);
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
            domains: Vec::new(),
            collations: Default::default(),
            defaults: [(0, "'[1,2,3]'".to_owned())].into(),
            reads: vec![("t".into(), 3), (RelationName::new("s", "t"), 1)],
            comments: [(Described::Object, "about".to_owned())]
                .into_iter()
                .collect(),
            access: Access::default(),
            options: Default::default(),
            triggers: Vec::new(),
            uses: Default::default(),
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
    fn each_kind_has_its_own_name() {
        assert!(Kind::all().all(|kind| Kind::named(kind.name()) == Some(kind)));
    }

    #[test]
    fn each_drop_statement_names_a_kind() {
        use nodedb_sql::statement::schema::{DropKind, SchemaStatement};
        use nodedb_sql::statement::{STATEMENTS, Statement};

        let drops = STATEMENTS
            .iter()
            .filter(|row| row.words.starts_with("drop "));
        let parsed =
            drops.filter_map(|row| nodedb_sql::parse::parse(&format!("{} x", row.words)).ok());
        let mut names = Vec::new();
        for parsed in parsed.flatten() {
            if let Statement::Schema(statement) = parsed.statement
                && let SchemaStatement::Drop(dropped) = *statement
                && let DropKind::Object(name) = dropped.kind
            {
                names.push(name);
            }
        }
        assert!(names.contains(&"consumer group"));
        assert!(
            names.iter().all(|name| Kind::named(name).is_some()),
            "{names:?}"
        );
    }

    #[test]
    fn an_unknown_kind_is_not_read_as_a_view() {
        let row = row_with(|all| all["kind"] = json!("other"));
        assert!(Object::from_row(&row).is_err());
    }
}
