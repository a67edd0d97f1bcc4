//! `regclass`, `regtype`, `regnamespace` and `regrole`: OIDs that are read and shown as names.
//!
//! Such a value is computed, compared and sorted as a bigint. It becomes its name where it is cast to text,
//! given to a function that takes any type, or sent to the client.

use nodedb_expr::catalog::lookup::NameLookup;
use nodedb_expr::catalog::{CatalogType, Registry};
use nodedb_expr::coercion::{casts_on_assignment, is_integer};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::registry::{LOOKUP, NAME};
use nodedb_expr::function::{Argument, overloads};
use nodedb_expr::rel::{Query, Rel};
use nodedb_sql::print;
use nodedb_types::name::OWN_TEMPORARY;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::resolve::string;
use super::{Binder, type_of};
use crate::catalog_tables::Lookup;

const TEXT: DataType = DataType::Text(None);

fn text(value: impl Into<String>) -> Expr {
    Expr::Constant(Value::Text(value.into()), TEXT)
}

/// Whether an expression is a string literal, or an array constructor with one among its elements.
fn has_name_literal(e: &ast::Expr) -> bool {
    match e {
        ast::Expr::Value(value) => value.clone().into_string().is_some_and(|own| own != "{}"),
        ast::Expr::Nested(inner) => has_name_literal(inner),
        ast::Expr::Array(array) => array.elem.iter().any(has_name_literal),
        _ => false,
    }
}

/// Strips the call that marks an expression as a `regclass` or similar type, and returns the plain OID expression.
pub(super) fn unmarked(e: Expr) -> Expr {
    match e {
        Expr::Call {
            function,
            mut arguments,
            ..
        } if Registry::named(function.name).is_some() => arguments.remove(0),
        other => other,
    }
}

impl Binder<'_> {
    pub(super) fn registry_of(&self, e: &Expr) -> Option<Registry> {
        match self.statement.columns.shown_as(e)? {
            CatalogType::Registered(registry) => Some(registry),
            _ => None,
        }
    }

    /// A cast to an object identifier type or to another type of the catalog.
    pub(super) fn registered_cast(&mut self, e: &ast::Expr, name: &str) -> Result<Expr> {
        let bound = self.expr(e)?;
        if let Some(registry) = Registry::named(name) {
            // The literal of a check must not depend on the writer's search path (S3). Only `pg_temp` needs the session.
            let is_stored = self.statement.routines.is_in_row_expression()
                && matches!(&bound, Expr::Unknown(Unknown::Text(text, _)) if !text.contains(OWN_TEMPORARY));
            let session_path = is_stored.then(|| std::mem::take(&mut self.source.path));
            let cast = match e {
                ast::Expr::Value(_) => {
                    self.note_object_literal(registry, e);
                    self.looked_up_as(bound, registry, true)
                }
                _ => self.registered(bound, registry),
            };
            if let Some(path) = session_path {
                self.source.path = path;
            }
            return cast;
        }
        match (name, self.statement.columns.shown_as(&bound)) {
            ("oid", Some(CatalogType::Oid)) | ("char", Some(CatalogType::Char)) => Ok(bound),
            ("oid", _) => {
                self.statement
                    .parameters
                    .show_as(&bound, Some(CatalogType::Oid));
                let number = self.convert(bound, DataType::Int8, true)?;
                self.call(name, vec![number], Span::empty())
            }
            ("char", _) => self.call(name, vec![bound], Span::empty()),
            // The domains of `information_schema`.
            _ => self.convert(bound, TEXT, true),
        }
    }

    /// A cast to `regclass[]` or `regtype[]`.
    pub(super) fn registered_array(&mut self, e: &ast::Expr, registry: Registry) -> Result<Expr> {
        let (bound, _) = self.array_operand(e)?;
        let oids = match type_of(&bound) {
            Some(DataType::Array(element)) if is_integer(element.into()) => bound,
            _ => {
                if self.is_defining() && has_name_literal(e) {
                    let name = registry.type_name();
                    let what = format!("a literal of type {name}[] in a stored definition");
                    let hint = format!("Cast each element, as in ARRAY['a'::{name}, 'b'::{name}].");
                    return Err(Failure::unsupported(what).with_hint(hint));
                }
                let names = self.convert(bound, nodedb_expr::function::array::TEXTS, true)?;
                self.call(
                    LOOKUP,
                    vec![text(registry.type_name()), names, Expr::bool(true)],
                    Span::empty(),
                )?
            }
        };
        self.call(
            CatalogType::AllRegistered(registry).catalog_name(),
            vec![oids],
            Span::empty(),
        )
    }

    /// Converts a value for assignment to a column of a catalog type such as `oid`, `name` or `regclass`.
    pub(super) fn as_catalog_type(&mut self, e: Expr, to: CatalogType) -> Result<Expr> {
        self.statement.parameters.show_as(&e, Some(to));
        match to {
            _ if self.statement.columns.shown_as(&e) == Some(to) => Ok(e),
            CatalogType::Registered(registry) => self.registered(e, registry),
            CatalogType::Oid | CatalogType::Char | CatalogType::Name
                if type_of(&e).is_none_or(|from| casts_on_assignment(from, to.computed_as())) =>
            {
                let stored = self.coerce(e, to.computed_as())?;
                self.call(to.catalog_name(), vec![stored], Span::empty())
            }
            _ => Ok(e),
        }
    }

    /// Whether the text being bound is about to be stored as a definition.
    fn is_defining(&self) -> bool {
        self.definition.is_row_expression()
            || self.definition.is_resolving()
            || self.definition.is_trigger_condition()
    }

    /// Converts a name or a number to an object identifier type such as `regclass`, where no cast is written on a literal.
    ///
    /// The catalog finds the literals of a definition by their casts (C1). So a definition that is stored with resolved
    /// names gets the cast, and any other fails with 0A000.
    pub(super) fn registered(&mut self, e: Expr, registry: Registry) -> Result<Expr> {
        let Expr::Unknown(Unknown::Text(name, position)) = &e else {
            return self.looked_up_as(e, registry, true);
        };
        let (name, position) = (name.clone(), *position);
        let oid = self.looked_up_as(e, registry, true)?;
        let is_name = name != "-" && name.trim().parse::<u32>().is_err();
        if is_name && self.is_defining() && !self.note_inferred_cast(registry, &name, position)? {
            let (literal, type_name) = (print::text(&string(&name)), registry.type_name());
            let what = format!("a {type_name} literal without a cast in this definition");
            let hint = format!("Write {literal}::{type_name}.");
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        Ok(oid)
    }

    /// Converts a name or a number to an object identifier type such as `regclass`. An unknown name becomes NULL unless
    /// `must_exist` is set. A definition does not keep the object: see [`Binder::registered`].
    pub(super) fn looked_up_as(
        &mut self,
        e: Expr,
        registry: Registry,
        must_exist: bool,
    ) -> Result<Expr> {
        // The name is looked up whenever the text is bound, so no stored value may be computed from it (C1).
        self.statement.has_passing_constants |= matches!(e, Expr::Unknown(Unknown::Text(..)));
        let oid = match (type_of(&e), e) {
            (_, Expr::Unknown(Unknown::Text(name, position)))
                if registry == Registry::Relation && name != "-" =>
            {
                let missing = [SqlState::UndefinedTable, SqlState::InvalidSchemaName];
                let found = match must_exist {
                    true => self.relation_oid(&name, position),
                    false => self.named_relation(&name, position).map(|(oid, _)| oid),
                };
                let oid = match found {
                    Err(failure) if !must_exist && missing.contains(&failure.code()) => Value::Null,
                    found => Value::Int8(found?),
                };
                Expr::Constant(oid, DataType::Int8)
            }
            (_, Expr::Unknown(Unknown::Text(name, _))) => {
                let oid = Lookup::new(self.context.snapshot().along(&self.source.path))
                    .oid_of(registry, &name, must_exist)?;
                Expr::Constant(oid.into(), DataType::Int8)
            }
            // A driver sends a name as text.
            (None | Some(DataType::Text(_) | DataType::Char(_)), name) => {
                let (registry, must_exist) = (text(registry.type_name()), Expr::bool(must_exist));
                let arguments = vec![registry, name, must_exist];
                self.call(LOOKUP, arguments, Span::empty())?
            }
            (Some(from), number) if is_integer(from) => number,
            (Some(from), _) => {
                let (from, to) = (from.plain_name(), registry.type_name());
                let message = format!("cannot cast type {from} to {to}");
                return Err(Failure::new(SqlState::CannotCoerce, message));
            }
        };
        self.call(registry.type_name(), vec![oid], Span::empty())
    }

    /// If `other` has an object identifier type such as `regclass`, converts the text `e` to that type so that the two can
    /// be compared.
    pub(super) fn beside_registered(&mut self, e: Expr, other: &Expr) -> Result<Expr> {
        let is_name = matches!(e, Expr::Unknown(Unknown::Text(..)))
            || matches!(type_of(&e), Some(DataType::Text(_)));
        match self.registry_of(other) {
            Some(registry) if is_name => self.registered(e, registry),
            _ => Ok(e),
        }
    }

    /// Converts an object identifier such as a `regclass` to the object's name, or to its number if there is no such
    /// object. Returns other expressions unchanged.
    pub(super) fn as_name(&mut self, e: Expr) -> Result<Expr> {
        match self.statement.columns.shown_as(&e) {
            Some(CatalogType::Registered(registry) | CatalogType::AllRegistered(registry)) => {
                self.name_in(registry, unmarked(e))
            }
            _ => Ok(e),
        }
    }

    fn name_in(&mut self, registry: Registry, oid: Expr) -> Result<Expr> {
        self.call(NAME, vec![text(registry.type_name()), oid], Span::empty())
    }

    /// Converts the object identifiers among a call's arguments to their names, if the function accepts any type.
    pub(super) fn named_arguments(
        &mut self,
        name: &str,
        arguments: Vec<Expr>,
    ) -> Result<Vec<Expr>> {
        let takes_any = || {
            let mut declared = overloads(name).iter().flat_map(|f| f.arguments);
            declared.any(|a| matches!(a, Argument::Any | Argument::Element))
        };
        if !arguments.iter().any(|e| self.registry_of(e).is_some()) || !takes_any() {
            return Ok(arguments);
        }
        arguments.into_iter().map(|e| self.as_name(e)).collect()
    }

    /// Restores the object identifier types, such as `regclass`, of select list items that grouping has replaced with
    /// column references.
    pub(super) fn keep_registries(
        &mut self,
        items: &[(String, Expr)],
        before: Vec<Option<Registry>>,
    ) {
        for ((_, e), registry) in items.iter().zip(before) {
            if let (Expr::Column { id, .. }, Some(registry)) = (e, registry) {
                self.statement
                    .columns
                    .catalog_types
                    .insert(*id, CatalogType::Registered(registry));
            }
        }
    }

    /// Replaces the object identifiers among a query's columns by their names.
    pub(super) fn show_names(&mut self, mut query: Query) -> Result<Query> {
        let is_registered = |shown| {
            matches!(
                shown,
                Some(CatalogType::Registered(_) | CatalogType::AllRegistered(_))
            )
        };
        if !query.columns.iter().any(|(_, c)| is_registered(c.shown_as)) {
            return Ok(query);
        }
        let mut expressions = Vec::with_capacity(query.columns.len());
        for (id, column) in &mut query.columns {
            let mut e = Expr::column(*id, column.data_type);
            *id = self.column_id();
            if let Some(CatalogType::Registered(registry) | CatalogType::AllRegistered(registry)) =
                column.shown_as
            {
                e = self.name_in(registry, e)?;
                (column.data_type, column.shown_as) = (e.data_type(), None);
            }
            expressions.push((*id, e));
        }
        let input = Box::new(query.rel);
        query.rel = Rel::Project { input, expressions };
        Ok(query)
    }
}
