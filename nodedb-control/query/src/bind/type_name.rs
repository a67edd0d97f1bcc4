//! Resolves the name of a type: a built-in one, or else a type of the catalog along the search path.

use nodedb_expr::catalog::Catalog;
use nodedb_expr::coercion::common_type;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::user_type::{ENUM_FIRST, ENUM_LAST, ENUM_RANGE};
use nodedb_expr::name::schema_and_name;
use nodedb_expr::user_type::{Declared, declared, is_stored_bare};
use nodedb_sql::name::ident;
use nodedb_types::datatype::{RowType, oid};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast::{self, Spanned};

use super::record::call;
use super::{Binder, type_of};
use crate::catalog_tables::{find_relation, system_row_type};
use crate::context::BindContext;

/// Resolves a type name. Fails with 42704 if the name is unknown, and with 0A000 if it is a domain or an unsupported
/// PostgreSQL type.
pub fn resolve_type(declared: &ast::DataType, context: &BindContext<'_>) -> Result<DataType> {
    Binder::new(context, &[]).resolve_type(declared)
}

/// Checks that a table or view column may have the type `of`. Fails with 42P16 for a pseudo-type, and with 0A000
/// for a relation's row type.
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

/// Fails with 0A000 if a name without a schema has given `found`, the type of a built-in extension, although the search path
/// has a user's type of that name. PostgreSQL would take that one. `find` returns its name.
pub fn refuse_hidden_type(
    written: &ast::DataType,
    found: DataType,
    find: impl FnOnce(&str) -> Option<RelationName>,
) -> Result<()> {
    use ast::ArrayElemTypeDef::SquareBracket;
    let name = match written {
        ast::DataType::Array(SquareBracket(element, _)) => {
            return refuse_hidden_type(element, found, find);
        }
        ast::DataType::Custom(name, modifiers) if name.0.len() == 1 && modifiers.is_empty() => {
            schema_and_name(name)?.1
        }
        _ => return Ok(()),
    };
    let is_of_extension = nodedb_expr::extension::Package::of_type(found.oid().into()).is_some();
    let is_built_in = is_of_extension && nodedb_expr::user_type::takes_precedence(&name);
    let Some(own) = is_built_in.then(|| find(&name)).flatten() else {
        return Ok(());
    };
    let what = format!("the name {name} for both a built-in and a user-defined type");
    let hint = format!("Write {}.{name} or pg_catalog.{name}.", own.schema());
    Err(Failure::unsupported(what).with_hint(hint))
}

/// Returns the type `of`, updated to refer to its current definition in `catalog`.
pub(crate) fn current_type(catalog: &dyn Catalog, of: DataType) -> DataType {
    let find = |oid| {
        Some(
            catalog
                .type_by_id(oid::object_of(oid)?)?
                .declared()
                .data_type,
        )
    };
    of.linked(find).unwrap_or(of)
}

impl Binder<'_> {
    pub(super) fn resolve_type(&mut self, written: &ast::DataType) -> Result<DataType> {
        let found = self.declared_type(written)?;
        found.without_domain("a column of a result")
    }

    pub(super) fn declared_type(&mut self, written: &ast::DataType) -> Result<Declared> {
        let found = declared(written, &mut |name| self.catalog_type(name))?;
        if !self.source.path.is_of_definitions() && !self.statement.rows.is_in_definition {
            refuse_hidden_type(written, found.data_type, |name| {
                let exists = |name: &RelationName| self.context.catalog.user_type(name).is_some();
                Some(find_relation(&self.names(false), None, name, exists)).filter(exists)
            })?;
        }
        self.pin_type(found.data_type);
        Ok(found)
    }

    /// The type of the catalog with this name.
    fn catalog_type(&mut self, written: &ast::ObjectName) -> Result<Option<Declared>> {
        let (schema, name, _) = schema_and_name(written)?;
        let catalog = self.context.catalog.clone();
        // A stored definition was allowed to name it.
        let is_stored =
            self.source.path.is_of_definitions() || self.statement.rows.is_in_definition;
        if let Some(schema) = schema.as_deref().filter(|_| !is_stored) {
            self.may_use(schema)?;
        }
        let exists = |name: &RelationName| {
            let is_relation = catalog.collection(name).is_some() || catalog.view(name).is_some();
            is_relation || catalog.user_type(name).is_some()
        };
        let name = find_relation(&self.names(is_stored), schema.as_deref(), &name, exists);
        if let Some(found) = catalog.user_type(&name) {
            if let (Some(resolver), None) = (self.definition.resolver_mut(), schema) {
                let parts = vec![ident(name.schema()), ident(&name)];
                resolver.edits.names.insert(written.span().start, parts);
            }
            self.statement
                .rows
                .used
                .extend(self.definition.is_resolving().then_some(name));
            return Ok(Some(found.declared()));
        }
        let row = match (catalog.collection(&name), catalog.view(&name)) {
            (Some(table), _) => RowType::of_table(&table)?,
            (_, Some(view)) => RowType::of_view(&view)?,
            _ if let Some(row) = system_row_type(&name) => row,
            _ => {
                if let Some(resolver) = self.definition.resolver_mut()
                    && is_stored_bare(schema.as_deref(), &name)
                {
                    let qualifiers = written.0.iter().rev().skip(1);
                    let omitted = qualifiers.map(|part| (part.span().start, Vec::new()));
                    resolver.edits.names.extend(omitted);
                }
                return Ok(None);
            }
        };
        if self.definition.is_row_expression() || self.definition.is_resolving() {
            return Err(Failure::unsupported(
                "the row type of a table in a definition",
            ));
        }
        Ok(Some(DataType::Record(row).into()))
    }

    /// Binds a call of `enum_first`, `enum_last` or `enum_range`. The type of the arguments determines the enum.
    pub(super) fn enum_call(&mut self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let of = common_type(name, types.iter().copied())
            .ok()
            .filter(DataType::is_enum);
        let (of, function, returns) = match (of, name, arguments.len()) {
            (Some(of), "enum_first", 1) => (of, &ENUM_FIRST, of),
            (Some(of), "enum_last", 1) => (of, &ENUM_LAST, of),
            (Some(of), "enum_range", 1 | 2) => {
                (of, &ENUM_RANGE, nodedb_expr::type_name::array_type(of)?)
            }
            _ => return Err(undefined(name, &types)),
        };
        // The labels are part of the catalog, and the type may be that of a closed table's column.
        if super::end_user::is_restricted(self) {
            return Err(crate::restricted::refused(format_args!("{name}()")));
        }
        if self.definition.is_row_expression() {
            return Err(Failure::unsupported(format!(
                "{name}() in the definition of a table"
            )));
        }
        let arguments = arguments.into_iter().map(|e| self.coerce(e, of));
        Ok(call(function, arguments.collect::<Result<_>>()?, returns))
    }
}
