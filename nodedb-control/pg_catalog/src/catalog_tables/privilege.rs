//! Lookups for the functions that read the catalog: roles, relations and schemas, by name or by OID.
//!
//! Such a function may be called with other names for each row, so it gets the whole catalog that its statement
//! was bound against. Relations are listed when the first call asks for one.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::catalog::lookup::{AccessLookup, NameLookup, Object, Relation};
use nodedb_expr::catalog::{Catalog, Registry};
use nodedb_expr::name::{denied, no_relation, relation_name};
use nodedb_expr::oid::{collection_oid, sequence_oid, table_oid};
use nodedb_expr::routine::Routine;
use nodedb_types::access::{Access, Authority, ObjectKind, Privilege};
use nodedb_types::database::Database;
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState, Value};

use super::cache::Computed;
use super::lookup::namespace_names;
use super::{Snapshot, routine_oid, table};

fn system_relation(name: RelationName) -> Relation {
    let access = if super::is_secret(&name) {
        Access::default()
    } else {
        Access::open(ObjectKind::Table, Privilege::Select)
    };
    Relation {
        name,
        object: Object::Other(access),
    }
}

/// Returns every relation that `pg_class` lists, each with its OID.
pub(super) fn relations(catalog: &Arc<dyn Catalog>) -> Vec<(i64, Relation)> {
    let mut all = Vec::new();
    let mut add = |oid, name: &RelationName, object| {
        let name = name.clone();
        all.push((oid, Relation { name, object }));
    };
    for table in catalog.collections() {
        for own in super::index::of_table(catalog, &table) {
            add(
                own.oid,
                &own.index.name,
                Object::Other(Access::of(table.access.owner)),
            );
        }
        let name = table.name.clone();
        add(table_oid(&table), &name, Object::Table(table));
    }
    for view in catalog.views() {
        let name = view.name.clone();
        add(collection_oid(view.id), &name, Object::View(view));
    }
    for sequence in catalog.sequences().into_iter().map(|s| s.definition) {
        let name = sequence.name.clone();
        add(sequence_oid(&sequence), &name, Object::Sequence(sequence));
    }
    for graph in catalog.property_graphs() {
        add(
            collection_oid(graph.view.id),
            graph.name(),
            Object::Other(graph.view.access.clone()),
        );
    }
    for own in catalog
        .user_types()
        .iter()
        .filter(|own| matches!(own.body, nodedb_expr::user_type::Body::Composite(_)))
    {
        add(
            collection_oid(own.id),
            &own.name,
            Object::Other(own.access.clone()),
        );
    }
    all.extend(
        super::layout::listed(&**catalog)
            .map(|layout| (layout.oid, system_relation(layout.name.clone()))),
    );
    all
}

pub(super) struct Relations {
    by_oid: HashMap<i64, Relation>,
    oids: HashMap<RelationName, i64>,
}

/// Resolves names and OIDs for catalog functions, using the catalog snapshot that their statement was bound against.
pub struct Lookup {
    pub(super) snapshot: Snapshot,
    pub(super) computed: Arc<Computed>,
}

fn role_of_oid(oid: i64) -> RoleId {
    RoleId(u32::try_from(oid).unwrap_or(u32::MAX))
}

impl Lookup {
    pub fn new(snapshot: Snapshot) -> Lookup {
        Lookup {
            computed: Computed::of(&snapshot),
            snapshot,
        }
    }

    fn relations(&self) -> &Relations {
        self.computed.part(&self.computed.relations, || {
            let all = relations(&self.snapshot.catalog);
            let names = all.iter().map(|(oid, one)| (one.name.clone(), *oid));
            Relations {
                oids: names.collect(),
                by_oid: all.into_iter().collect(),
            }
        })
    }

    fn check_usage(&self, schema: &str) -> Result<()> {
        if schema == nodedb_types::name::OWN_TEMPORARY {
            return Ok(());
        }
        self.schema(&Value::Text(schema.to_owned()))?;
        if self.snapshot.uses(schema) {
            Ok(())
        } else {
            Err(denied("schema", schema))
        }
    }
}

impl AccessLookup for Lookup {
    fn own_role(&self) -> RoleId {
        self.snapshot.session.role
    }

    fn authority(&self, role: RoleId) -> Authority {
        self.snapshot.catalog.authority(role)
    }

    fn role(&self, named: &Value) -> Result<RoleId> {
        match named {
            Value::Int8(oid) => Ok(role_of_oid(*oid)),
            Value::Text(name) => {
                let mut roles = self.snapshot.catalog.roles().into_iter();
                let found = roles.find(|role| *role.name == **name);
                found
                    .map(|role| role.id)
                    .ok_or_else(|| nodedb_expr::name::no_role(name))
            }
            other => Err(Failure::internal(format!("a role named by {other:?}"))),
        }
    }

    fn membership(&self, member: RoleId, of: RoleId) -> (bool, bool) {
        let roles = self.snapshot.catalog.roles();
        let (mut all, mut at, mut is_admin) = (vec![member], 0, false);
        while let Some(id) = all.get(at).copied() {
            at += 1;
            let found = roles.iter().find(|role| role.id == id);
            for membership in found.iter().flat_map(|role| &role.member_of) {
                is_admin |= membership.of == of && membership.is_admin;
                if !all.contains(&membership.of) {
                    all.push(membership.of);
                }
            }
        }
        (all.contains(&of), is_admin)
    }

    fn relation(&self, named: &Value) -> Result<Option<Relation>> {
        let known = self.relations();
        let text = match named {
            Value::Int8(oid) => return Ok(known.by_oid.get(oid).cloned()),
            Value::Text(text) => text,
            other => return Err(Failure::internal(format!("a relation named by {other:?}"))),
        };
        let catalog = &self.snapshot.catalog;
        let (schema, name) = relation_name(text)?;
        if let Some(schema) = &schema {
            self.check_usage(schema)?;
        }
        let exists = |name: &RelationName| known.oids.contains_key(name);
        let found = super::find_relation(&self.snapshot.names(), schema.as_deref(), &name, exists);
        if let Some(found) = known.oids.get(&found) {
            return Ok(known.by_oid.get(found).cloned());
        }
        let schema = found.schema();
        let is_system = table(schema, &name, &**catalog, || self.snapshot.clone()).is_some()
            || catalog.virtual_table(schema, &name).is_some();
        if is_system {
            Ok(Some(system_relation(RelationName::new(schema, name))))
        } else {
            Err(no_relation(text))
        }
    }

    fn routine(&self, named: &Value) -> Result<Option<Arc<Routine>>> {
        let catalog = &self.snapshot.catalog;
        let Value::Text(text) = named else {
            let mut all = catalog.routines().into_iter();
            return Ok(all.find(|routine| *named == Value::Int8(routine_oid(routine))));
        };
        let oid = self.oid_of(Registry::Signature, text, true)?;
        self.routine(&oid.into())
    }

    fn schema(&self, named: &Value) -> Result<Option<Access>> {
        let mut known = namespace_names(&self.snapshot.catalog).into_iter();
        let found = match named {
            Value::Int8(wanted) => known.find(|(oid, _)| oid == wanted),
            Value::Text(wanted) => {
                let found = known.find(|(_, name)| name == wanted);
                let missing = || {
                    let message = format!("schema \"{wanted}\" does not exist");
                    Failure::new(SqlState::InvalidSchemaName, message)
                };
                Some(found.ok_or_else(missing)?)
            }
            other => return Err(Failure::internal(format!("a schema named by {other:?}"))),
        };
        Ok(found.map(|(_, name)| self.snapshot.schema_access(&name)))
    }

    fn tablespace(&self, oid: i64) -> Option<Arc<nodedb_types::file_set::Tablespace>> {
        let own = self.snapshot.catalog.tablespace();
        own.filter(|own| nodedb_expr::oid::collection_oid(own.id) == oid)
    }

    fn database(&self, named: &Value) -> Result<Option<Access>> {
        let is_it = |database: &Arc<Database>| match named {
            Value::Text(name) => **name == *database.name,
            oid => *oid == Value::Int8(database.id.oid().into()),
        };
        match (
            self.snapshot.catalog.databases().into_iter().find(is_it),
            named,
        ) {
            (None, Value::Text(name)) => Err(Failure::new(
                SqlState::InvalidCatalogName,
                format!("database \"{name}\" does not exist"),
            )),
            (found, _) => Ok(found.map(|database| database.access.clone())),
        }
    }
}
