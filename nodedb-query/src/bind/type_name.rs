//! Resolves the name of a type: a built-in one, or else a type of the catalog along the search path.

use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::datatype::RowType;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use super::name::schema_and_name;
use super::special::data_type;
use super::{BindContext, Binder, denied};

/// The type that a declaration names. Fails with 42704 for an unknown name, and with 0A000 for a type of PostgreSQL
/// that is not supported.
pub fn resolve_type(declared: &ast::DataType, context: &BindContext<'_>) -> Result<DataType> {
    Binder::new(context, &[]).resolve_type(declared)
}

/// Fails for a type that no column of a table or a view can have: with 42P16 for a pseudo-type, and with 0A000 for the
/// row type of a relation.
pub fn check_column_type(column: &str, of: DataType) -> Result<()> {
    match of.element_or_self() {
        _ if of.is_pseudo() => {
            let message = format!("column \"{column}\" has pseudo-type {}", of.name());
            Err(Failure::new(SqlState::InvalidTableDefinition, message))
        }
        DataType::Record(row) if !row.is_composite() => {
            let failure = Failure::unsupported("a column whose type is the row type of a table");
            Err(failure.with_hint("Use a composite type or jsonb."))
        }
        _ => Ok(()),
    }
}

impl Binder<'_> {
    pub(super) fn resolve_type(&mut self, declared: &ast::DataType) -> Result<DataType> {
        match declared {
            ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
                match self.resolve_type(element)? {
                    element if element.needs_definition() => super::array::of(element),
                    _ => data_type(declared),
                }
            }
            ast::DataType::Custom(name, modifiers) => {
                let Some(found) = self.catalog_type(name, data_type(declared).is_ok())? else {
                    return data_type(declared);
                };
                if !modifiers.is_empty() {
                    let message = format!("type modifier is not allowed for type \"{name}\"");
                    return Err(Failure::new(SqlState::SyntaxError, message));
                }
                self.pin_type(found);
                Ok(found)
            }
            _ => data_type(declared),
        }
    }

    /// The type of the catalog with this name. A built-in type hides those that are named without their schema.
    fn catalog_type(
        &mut self,
        written: &ast::ObjectName,
        is_built_in: bool,
    ) -> Result<Option<DataType>> {
        let (schema, name, _) = schema_and_name(written)?;
        if is_built_in && schema.is_none() {
            return Ok(None);
        }
        let catalog = self.context.catalog.clone();
        let may_use = |schema: &str| {
            let access = catalog.schema_access(schema);
            let may = access.map(|access| access.allows(ObjectKind::Schema, &catalog.who()));
            self.path.is_of_definitions() || may.is_none_or(|may| may.has(Privilege::Usage))
        };
        if let Some(schema) = schema.as_deref().filter(|schema| !may_use(schema)) {
            return Err(denied("schema", schema));
        }
        let exists = |name: &RelationName| {
            (catalog.collection(name).is_some() || catalog.view(name).is_some())
                && may_use(name.schema())
        };
        let name = self.path.find(schema.as_deref(), &name, exists);
        let row = match (catalog.collection(&name), catalog.view(&name)) {
            (Some(table), _) => RowType::of_table(&table)?,
            (_, Some(view)) => RowType::of_view(&view)?,
            _ => return Ok(None),
        };
        if self.defines || self.defines_view {
            return Err(Failure::unsupported(
                "the row type of a table in a definition",
            ));
        }
        Ok(Some(DataType::Record(row)))
    }
}
