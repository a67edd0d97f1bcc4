//! Resolves the names that a statement writes, with the role and the search path of a snapshot.

use nodedb_expr::name::denied;
use nodedb_sql::name;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::name::{NameResolver, OWN_TEMPORARY, PG_CATALOG};
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState};
use sqlparser::ast;

use super::Snapshot;

impl Snapshot {
    /// Whether the role may name what is in a schema.
    fn uses(&self, schema: &str) -> bool {
        let Some(role) = self.role.filter(|role| *role != RoleId::OWNER) else {
            return true;
        };
        let who = self.authority(role);
        let schema = self.schema(schema);
        schema.is_none_or(|schema| {
            let may = schema.access.allows(ObjectKind::Schema, &who);
            may.has(Privilege::Usage)
        })
    }

    /// Returns the resolver of names for this snapshot's role and search path.
    pub fn names(&self) -> NameResolver<'_, impl Fn(&str) -> bool> {
        self.path.resolver(move |schema| self.uses(schema))
    }

    /// Fails with 42501 if the current role lacks the `USAGE` privilege on `schema`. `None`, which stands for an
    /// unqualified name, always passes.
    pub fn check_uses(&self, schema: Option<&str>) -> Result<()> {
        match schema.filter(|schema| !self.uses(schema)) {
            Some(schema) => Err(denied("schema", schema)),
            None => Ok(()),
        }
    }

    /// Splits the name of an object into its optional schema and its own name. Fails with 0A000 if it is in another
    /// database, and with 42501 if it is in a schema of the system.
    pub fn schema_and_name(&self, written: &ast::ObjectName) -> Result<(Option<String>, String)> {
        if written.0.len() > 2 {
            name::check_database(written, &self.database().name)?;
        }
        name::relation(written)
    }

    /// Qualifies the name of a table or other relation with its schema, using the search path. It is not an error if no
    /// such relation exists.
    pub fn relation(&self, name: &ast::ObjectName) -> Result<RelationName> {
        let (schema, name) = self.schema_and_name(name)?;
        self.check_uses(schema.as_deref())?;
        Ok(self.find(schema.as_deref(), &name))
    }

    /// Whether a name means a relation without stored rows that the system or a built-in extension provides.
    pub fn is_provided(&self, written: &ast::ObjectName) -> Result<bool> {
        let (schema, name) = name::qualified(written)?;
        let name = self.find(schema.as_deref(), &name);
        Ok(nodedb_query::is_system_relation(name.schema(), &name)
            || self.is_extension_relation(&name) && !self.has_relation(&name))
    }

    /// Parses and resolves a relation name that is given as text, as in a function argument. The relation need not exist.
    pub fn relation_in(&self, text: &str) -> Result<RelationName> {
        let (schema, name) = nodedb_expr::name::relation_name(text)?;
        self.check_uses(schema.as_deref())?;
        Ok(self.find(schema.as_deref(), &name))
    }

    /// Resolves a relation name, using the search path if `schema` is `None`. The relation need not exist.
    pub fn find(&self, schema: Option<&str>, name: &str) -> RelationName {
        nodedb_query::find_relation(&self.names(), schema, name, |name| self.has_relation(name))
    }

    /// Returns the schema into which an object of this name would be created, as the statement or the search path writes it.
    /// Fails with 3F000 if there is none.
    pub fn creation_schema(&self, name: &ast::ObjectName) -> Result<String> {
        if let (Some(schema), _) = self.schema_and_name(name)? {
            return Ok(schema);
        }
        let all = self
            .names()
            .named_schemas(|schema| self.has_namespace(schema));
        all.first().map(|first| (*first).to_owned()).ok_or_else(|| {
            let message = "no schema has been selected to create in";
            Failure::new(SqlState::InvalidSchemaName, message)
        })
    }

    /// Resolves the name of an object that is about to be created. Fails with 3F000 if there is no schema to create it in.
    pub fn new_relation(&self, written: &ast::ObjectName) -> Result<RelationName> {
        let (schema, (_, name)) = (self.creation_schema(written)?, name::relation(written)?);
        let found = self.path.qualifier(&schema);
        if self.has_namespace(found) || self.path.is_own_temporary(found) {
            return Ok(RelationName::new(found, name));
        }
        Err(match &*schema {
            PG_CATALOG => denied("schema", PG_CATALOG),
            OWN_TEMPORARY => Failure::unsupported("a temporary object of this kind"),
            _ => {
                let message = format!("schema \"{schema}\" does not exist");
                Failure::new(SqlState::InvalidSchemaName, message)
            }
        })
    }
}
