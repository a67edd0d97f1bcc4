//! Resolves the name of a type: a built-in one, or else a type of the catalog along the search path.

use std::collections::HashSet;

use nodedb_sql::name::ident;
use nodedb_types::datatype::{RowType, oid};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};

use super::name::schema_and_name;
use super::record::call;
use super::{BindContext, Binder, type_of};
use crate::catalog::Catalog;
use crate::catalog_tables::{named_types, qualified, quoted};
use crate::expr::types::common_type;
use crate::expr::{CompareOp, Expr};
use crate::function::array::TEXTS;
use crate::function::resolve::undefined;
use crate::function::user_type::{ENUM_FIRST, ENUM_LAST, ENUM_RANGE, TYPE_NAME};
use crate::user_type::{Declared, declared, is_built_in};

/// The type that a declaration names. Fails with 42704 for an unknown name, and with 0A000 for a domain and for a type
/// of PostgreSQL that is not supported.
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

/// A type with the definition that it has in this catalog.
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
        self.pin_type(found.data_type);
        Ok(found)
    }

    /// The type of the catalog with this name.
    fn catalog_type(&mut self, written: &ast::ObjectName) -> Result<Option<Declared>> {
        let (schema, name, _) = schema_and_name(written)?;
        let catalog = self.context.catalog.clone();
        // A stored definition was allowed to name it.
        let is_stored = self.path.is_of_definitions() || self.rows.is_in_definition;
        if let Some(schema) = schema.as_deref().filter(|_| !is_stored) {
            self.may_use(schema)?;
        }
        let exists = |name: &RelationName| {
            let is_relation = catalog.collection(name).is_some() || catalog.view(name).is_some();
            (is_relation || catalog.user_type(name).is_some())
                && (is_stored || self.may_use(name.schema()).is_ok())
        };
        let name = self.path.find(schema.as_deref(), &name, exists);
        if let Some(found) = catalog.user_type(&name) {
            if let (Some(resolver), None) = (&mut self.resolver, schema) {
                let parts = vec![ident(name.schema()), ident(&name)];
                resolver.edits.names.insert(written.span().start, parts);
            }
            self.rows
                .used
                .extend(self.resolver.is_some().then_some(name));
            return Ok(Some(found.declared()));
        }
        let row = match (catalog.collection(&name), catalog.view(&name)) {
            (Some(table), _) => RowType::of_table(&table)?,
            (_, Some(view)) => RowType::of_view(&view)?,
            _ => return Ok(None),
        };
        if self.defines || self.resolver.is_some() {
            return Err(Failure::unsupported(
                "the row type of a table in a definition",
            ));
        }
        Ok(Some(DataType::Record(row).into()))
    }

    /// Every type of the catalog by its OID, and whether its name alone means it.
    fn visible_types(&self) -> Vec<(i64, RelationName, bool)> {
        let all = named_types(&self.context.catalog);
        let known: HashSet<&RelationName> = all.iter().map(|(_, name)| name).collect();
        let entry = |(oid, name): &(i64, RelationName)| {
            let meant = self.path.find(None, name, |name| known.contains(name));
            (*oid, name.clone(), meant == *name && !is_built_in(name))
        };
        all.iter().map(entry).collect()
    }

    /// Every spelling by which those types and their arrays are found. `is_shown`: only the one that is printed.
    pub(super) fn catalog_type_names(&self, is_shown: bool) -> Vec<(i64, String)> {
        let mut all = Vec::new();
        for (oid, name, is_visible) in self.visible_types() {
            let long = (!is_shown || !is_visible).then(|| qualified(&name));
            for name in is_visible.then(|| quoted(&name)).into_iter().chain(long) {
                all.extend([(oid, name.clone()), (oid + 1, name + "[]")]);
            }
        }
        all
    }

    /// The OIDs of the types that need their schema.
    fn hidden_types(&self) -> Vec<i64> {
        let hidden = self
            .visible_types()
            .into_iter()
            .filter(|(.., is_visible)| !is_visible);
        hidden.flat_map(|(oid, ..)| [oid, oid + 1]).collect()
    }

    /// `format_type(oid, modifier)`.
    pub(super) fn format_type(&mut self, oid: Expr, modifier: Expr) -> Result<Expr> {
        let oid = match type_of(&oid) {
            None => self.coerce(oid, DataType::Int8)?,
            Some(_) => oid,
        };
        let arguments = vec![self.copy(&oid)?, modifier];
        let built_in = self.call(
            "format_type",
            arguments,
            sqlparser::tokenizer::Span::empty(),
        )?;
        let mut known = self.catalog_type_names(true);
        known.sort();
        let values = |(oid, name)| (Value::Int8(oid), Value::Text(name));
        let (oids, names): (Vec<Value>, Vec<Value>) = known.into_iter().map(values).unzip();
        let oids = Value::Array(Array::new(Element::Int8, &oids)?);
        let names = Value::Array(Array::new(Element::Text(None), &names)?);
        let arguments = vec![
            self.coerce(oid, DataType::Int8)?,
            Expr::Constant(oids, DataType::Array(Element::Int8)),
            Expr::Constant(names, TEXTS),
        ];
        let text = DataType::Text(None);
        Ok(Expr::Coalesce(
            vec![call(&TYPE_NAME, arguments, text), built_in],
            text,
        ))
    }

    /// `pg_type_is_visible(oid)`.
    pub(super) fn is_type_visible(&mut self, oid: Expr) -> Result<Expr> {
        let oid = Box::new(self.coerce(oid, DataType::Int8)?);
        let constant = |oid| Expr::Constant(Value::Int8(oid), DataType::Int8);
        let hidden: Vec<Expr> = self.hidden_types().into_iter().map(constant).collect();
        Ok(match hidden.is_empty() {
            true => Expr::Compare(CompareOp::GtEq, oid, Box::new(constant(0))),
            false => Expr::InList(oid, hidden).negate(),
        })
    }

    /// `enum_first`, `enum_last` and `enum_range`, whose labels come from the type of their arguments.
    pub(super) fn enum_call(&mut self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let of = common_type(name, types.iter().copied())
            .ok()
            .filter(DataType::is_enum);
        let (of, function, returns) = match (of, name, arguments.len()) {
            (Some(of), "enum_first", 1) => (of, &ENUM_FIRST, of),
            (Some(of), "enum_last", 1) => (of, &ENUM_LAST, of),
            (Some(of), "enum_range", 1 | 2) => (of, &ENUM_RANGE, super::array::of(of)?),
            _ => return Err(undefined(name, &types)),
        };
        if self.defines {
            return Err(Failure::unsupported(format!(
                "{name}() in the definition of a table"
            )));
        }
        let arguments = arguments.into_iter().map(|e| self.coerce(e, of));
        Ok(call(function, arguments.collect::<Result<_>>()?, returns))
    }
}
