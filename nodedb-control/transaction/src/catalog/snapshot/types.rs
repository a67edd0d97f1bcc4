//! The types of a snapshot.
//!
//! A `DataType` refers to one version of an enum or a composite type. Whatever enters a snapshot is linked to the
//! versions that the snapshot has, and a new version is passed on to everything that has the type. Stored rows of the
//! catalog name a type by its OID, so they need no change.

use std::sync::Arc;

use nodedb_expr::property_graph::PropertyGraph;
use nodedb_expr::user_type::{Declared, UserType, declared};
use nodedb_types::datatype::{RowType, oid};
use nodedb_types::name::Sought;
use nodedb_types::schema::View;
use nodedb_types::value::Element;
use nodedb_types::{Collection, CollectionId, DataType, RelationName, Result};
use sqlparser::ast;

use super::Snapshot;
use crate::catalog::object::{Kind, Object};

impl Snapshot {
    pub fn user_type(&self, name: &RelationName) -> Option<&Arc<UserType>> {
        self.object(Kind::Type, name)?.as_type()
    }

    pub fn type_by_id(&self, id: CollectionId) -> Option<&Arc<UserType>> {
        self.user_type(self.type_names.get(&id)?)
    }

    pub fn all_types(&self) -> impl Iterator<Item = &Arc<UserType>> {
        let objects = self
            .by_kind
            .get(&Kind::Type)
            .into_iter()
            .flat_map(|all| all.values());
        objects.filter_map(Object::as_type)
    }

    /// Qualifies a type name with its schema, using the search path. Tables and views match too, because each has a row
    /// type of the same name. It is not an error if no such type exists.
    pub fn type_name(&self, written: &ast::ObjectName) -> Result<RelationName> {
        let (schema, name) = self.schema_and_name(written)?;
        self.check_uses(schema.as_deref())?;
        let exists = |name: &RelationName| {
            let is_relation = self.collection(name).is_some() || self.view(name).is_some();
            is_relation || self.user_type(name).is_some()
        };
        Ok(self
            .names()
            .find(Sought::RelationOrType, schema.as_deref(), &name, exists))
    }

    /// Resolves a type name in a declaration. Returns the data type, and also the domain if the name refers to one.
    pub fn declared(&self, written: &ast::DataType) -> Result<Declared> {
        let found = declared(written, &mut |name| {
            // Users cannot create types there, so such a name is that of a built-in type.
            match nodedb_expr::name::schema_and_name(name)?.0.as_deref() {
                Some(nodedb_expr::name::PG_CATALOG) => Ok(None),
                _ => self.named_type(&self.type_name(name)?),
            }
        })?;
        if !self.path().is_of_definitions() {
            nodedb_query::refuse_hidden_type(written, found.data_type, |name| {
                let name = self.type_name(&nodedb_sql::name::ident(name).into()).ok()?;
                self.user_type(&name).is_some().then_some(name)
            })?;
        }
        Ok(found)
    }

    pub fn named_type(&self, name: &RelationName) -> Result<Option<Declared>> {
        let row = match (self.user_type(name), self.collection(name), self.view(name)) {
            (Some(own), ..) => return Ok(Some(own.declared())),
            (_, Some(table), _) => RowType::of_table(table)?,
            (.., Some(view)) => RowType::of_view(view)?,
            _ => return Ok(None),
        };
        Ok(Some(DataType::Record(row).into()))
    }

    /// Returns the data type for the OID of a user-defined type that a client has sent. For a domain it returns the base
    /// type.
    pub fn type_of_oid(&self, given: u32) -> Option<DataType> {
        let id = oid::object_of(given)?;
        let name = self.type_names.get(&id).or_else(|| self.names.get(&id))?;
        let own = self.named_type(name).ok()??.data_type;
        if given == oid::of_type(id) {
            Some(own)
        } else {
            Element::of(own).map(DataType::Array)
        }
    }

    /// Returns the user-defined type `of` with the definition that it has in this catalog snapshot, for example after an
    /// `ALTER TYPE`. Returns `None` if `of` already has that definition, or if the catalog has no such type.
    pub fn linked(&self, of: DataType) -> Option<DataType> {
        of.linked(|oid| Some(self.type_by_id(oid::object_of(oid)?)?.declared().data_type))
    }

    pub fn linked_table(&self, mut table: Arc<Collection>) -> Arc<Collection> {
        for at in 0..table.columns.len() {
            if let Some(linked) = self.linked(table.columns[at].data_type) {
                Arc::make_mut(&mut table).columns[at].data_type = linked;
            }
        }
        table
    }

    /// Returns a copy of the object with its user-defined types updated to the versions that this snapshot has. Returns
    /// `None` if they are all up to date.
    pub(super) fn linked_object(&self, object: &Object) -> Option<Object> {
        match object {
            Object::Type(own) => Some(Object::Type(Arc::new(own.linked(|of| self.linked(of))?))),
            Object::View(view) => Some(Object::View(self.linked_view(view)?)),
            Object::Graph(graph) => Some(Object::Graph(Arc::new(PropertyGraph {
                view: self.linked_view(&graph.view)?,
                elements: graph.elements.clone(),
            }))),
            // Other kinds, such as routines, store only the names of types.
            _ => None,
        }
    }

    fn linked_view(&self, view: &View) -> Option<Arc<View>> {
        view.columns.iter().find_map(|(_, of)| self.linked(*of))?;
        let mut view = view.clone();
        for (_, of) in &mut view.columns {
            *of = self.linked(*of).unwrap_or(*of);
        }
        Some(Arc::new(view))
    }

    /// Records the name of a new or changed type, and propagates its definition to everything that uses the type.
    pub(super) fn link_type(&mut self, own: &UserType) {
        let old = self.type_names.insert(own.id, own.name.clone());
        if let Some(old) = old.filter(|old| *old != own.name) {
            self.by_kind.entry(Kind::Type).or_default().remove(&old);
        }
        // Each round reaches one more level of nested composite types.
        loop {
            let stale: Vec<Object> = self
                .all_objects()
                .filter_map(|o| self.linked_object(o))
                .collect();
            if stale.is_empty() {
                break;
            }
            for object in stale {
                let (kind, name) = (object.header().kind, object.header().name.clone());
                self.by_kind.entry(kind).or_default().insert(name, object);
            }
        }
        let is_stale = |table: &&Arc<Collection>| {
            table
                .columns
                .iter()
                .any(|c| self.linked(c.data_type).is_some())
        };
        let stale: Vec<_> = self.all_collections().filter(is_stale).cloned().collect();
        for table in stale {
            let table = self.linked_table(table);
            self.collections.insert(table.name.clone(), table);
        }
    }
}
