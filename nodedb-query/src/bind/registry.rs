//! `regclass`, `regtype`, `regnamespace` and `regrole`: OIDs that are read and shown as names.
//!
//! Such a value is computed, compared and sorted as a bigint. It becomes its name where it is cast to text,
//! given to a function that takes any type, or sent to the client.

use nodedb_types::name::OWN_TEMPORARY;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, Query, type_of};
use crate::catalog::{CatalogType, Registry};
use crate::catalog_tables as tables;
use crate::expr::types::casts_on_assignment;
use crate::expr::types::is_integer;
use crate::expr::{Expr, Unknown};
use crate::function::registry::{LOOKUP, NAME, oid_of};
use crate::function::{Argument, overloads};
use crate::rel::Rel;

const TEXT: DataType = DataType::Text(None);

fn text(value: impl Into<String>) -> Expr {
    Expr::Constant(Value::Text(value.into()), TEXT)
}

/// The names of objects, and their OIDs in the same order.
fn lists(objects: Vec<(i64, String)>) -> Result<[Array; 2]> {
    let values = |(oid, name)| (Value::Int8(oid), Value::Text(name));
    let (oids, names): (Vec<Value>, Vec<Value>) = objects.into_iter().map(values).unzip();
    let names = Array::new(Element::Text(None), &names)?;
    Ok([names, Array::new(Element::Int8, &oids)?])
}

fn constants(arrays: [Array; 2]) -> [Expr; 2] {
    arrays.map(|array| {
        let data_type = DataType::Array(array.element());
        Expr::Constant(Value::Array(array), data_type)
    })
}

/// The OID below the call that marks it.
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
        match self.shown_as(e)? {
            CatalogType::Registered(registry) => Some(registry),
            _ => None,
        }
    }

    /// A cast to an object identifier type or to another type of the catalog.
    pub(super) fn registered_cast(&mut self, e: &ast::Expr, name: &str) -> Result<Expr> {
        let bound = self.expr(e)?;
        if let Some(registry) = Registry::named(name).filter(|r| self.may_name(*r, &bound)) {
            if registry == Registry::Relation {
                self.note_relation_literal(e);
            }
            return self.registered(bound, registry, true);
        }
        match (name, self.shown_as(&bound)) {
            ("oid", Some(CatalogType::Oid)) | ("char", Some(CatalogType::Char)) => Ok(bound),
            ("oid", _) => {
                self.show_parameter(&bound, Some(CatalogType::Oid));
                let number = self.convert(bound, DataType::Int8, true)?;
                self.call(name, vec![number], Span::empty())
            }
            ("char", _) => self.call(name, vec![bound], Span::empty()),
            // Built-in functions and plain names show as they are.
            _ => self.convert(bound, TEXT, true),
        }
    }

    /// A value on its way into a column of such a type.
    pub(super) fn as_catalog_type(&mut self, e: Expr, to: CatalogType) -> Result<Expr> {
        self.show_parameter(&e, Some(to));
        match to {
            _ if self.shown_as(&e) == Some(to) => Ok(e),
            CatalogType::Registered(registry) => self.registered(e, registry, true),
            CatalogType::Oid | CatalogType::Char | CatalogType::Name
                if type_of(&e).is_none_or(|from| casts_on_assignment(from, to.computed_as())) =>
            {
                let stored = self.coerce(e, to.computed_as())?;
                self.call(to.catalog_name(), vec![stored], Span::empty())
            }
            _ => Ok(e),
        }
    }

    /// Built-in functions have no OIDs, so `regproc` leaves a text as it is unless it names a user's routine.
    fn may_name(&self, registry: Registry, e: &Expr) -> bool {
        match e {
            _ if registry != Registry::Routine => true,
            Expr::Unknown(Unknown::Text(name, _)) => {
                let found = |[names, oids]: [Array; 2]| oid_of(registry, name, true, &names, &oids);
                self.accepted_names(registry).and_then(found).is_ok()
            }
            _ => type_of(e).is_some_and(is_integer),
        }
    }

    pub(super) fn routine_names(&self) -> Vec<tables::RoutineName> {
        tables::RoutineName::all(&self.context.catalog, self.context.session)
    }

    /// A name or a number as a value of an object identifier type. An unknown name is NULL unless `must_exist`.
    pub(super) fn registered(
        &mut self,
        e: Expr,
        registry: Registry,
        must_exist: bool,
    ) -> Result<Expr> {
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
                let [names, oids] = self.accepted_names(registry)?;
                let oid = oid_of(registry, &name, must_exist, &names, &oids)?;
                Expr::Constant(oid, DataType::Int8)
            }
            // A driver sends a name as text.
            (None | Some(DataType::Text(_) | DataType::Char(_)), name) => {
                let [names, oids] = constants(self.accepted_names(registry)?);
                let (registry, must_exist) = (text(registry.type_name()), Expr::bool(must_exist));
                let arguments = vec![registry, name, must_exist, names, oids];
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

    /// A text that is compared with an object identifier names an object too.
    pub(super) fn beside_registered(&mut self, e: Expr, other: &Expr) -> Result<Expr> {
        let is_name = matches!(e, Expr::Unknown(Unknown::Text(..)))
            || matches!(type_of(&e), Some(DataType::Text(_)));
        match self.registry_of(other) {
            Some(registry) if is_name => self.registered(e, registry, true),
            _ => Ok(e),
        }
    }

    /// Each object's name as it is shown.
    fn shown_names(&self, registry: Registry) -> Vec<(i64, String)> {
        let catalog = &self.context.catalog;
        let quoted = |names: Vec<(i64, String)>| -> Vec<(i64, String)> {
            let names = names.into_iter();
            names.map(|(oid, n)| (oid, tables::quoted(&n))).collect()
        };
        match registry {
            Registry::Schema => quoted(tables::namespace_names(catalog)),
            Registry::Role => quoted(tables::role_names(catalog)),
            Registry::Type => [tables::type_names(), self.catalog_type_names(false)].concat(),
            Registry::Routine | Registry::Signature => {
                let has_types = registry == Registry::Signature;
                let names = self.routine_names().into_iter();
                names
                    .map(|name| (tables::routine_oid(&name.routine), name.shown(has_types)))
                    .collect()
            }
            Registry::Relation => {
                let names = self.visible_names().into_iter();
                let shown = names.map(|(oid, name, is_visible)| match is_visible {
                    true => (oid, tables::quoted(&name)),
                    false => (oid, tables::qualified(&name)),
                });
                shown.collect()
            }
        }
    }

    /// Every spelling by which an object is found, and the OIDs in the same order.
    fn accepted_names(&self, registry: Registry) -> Result<[Array; 2]> {
        if let Registry::Routine | Registry::Signature = registry {
            let spellings = |name: tables::RoutineName| {
                let oid = tables::routine_oid(&name.routine);
                let all = name.accepted(registry == Registry::Signature).into_iter();
                all.map(move |spelling| (oid, spelling))
            };
            return lists(
                self.routine_names()
                    .into_iter()
                    .flat_map(spellings)
                    .collect(),
            );
        }
        let mut all = self.shown_names(registry);
        if registry == Registry::Relation {
            for (oid, name) in tables::relation_names(&self.context.catalog) {
                all.push((oid, tables::qualified(&name)));
                if self.path.temporary.as_deref() == Some(name.schema()) {
                    all.push((oid, [OWN_TEMPORARY, &tables::quoted(&name)].join(".")));
                }
            }
        }
        lists(all)
    }

    /// An object identifier as its name, or as its number if there is no such object. Any other expression
    /// stays as it is.
    pub(super) fn as_name(&mut self, e: Expr) -> Result<Expr> {
        match self.registry_of(&e) {
            Some(registry) => self.name_in(registry, unmarked(e)),
            None => Ok(e),
        }
    }

    fn name_in(&mut self, registry: Registry, oid: Expr) -> Result<Expr> {
        if registry == Registry::Type {
            let no_modifier = Expr::Constant(Value::Null, DataType::Int4);
            return self.format_type(oid, no_modifier);
        }
        let [names, oids] = constants(lists(self.shown_names(registry))?);
        self.call(NAME, vec![oid, names, oids], Span::empty())
    }

    /// The arguments of a call, with names for object identifiers if the function takes any type.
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

    /// Items of a select list that a grouping has turned into columns remain object identifiers.
    pub(super) fn keep_registries(
        &mut self,
        items: &[(String, Expr)],
        before: Vec<Option<Registry>>,
    ) {
        for ((_, e), registry) in items.iter().zip(before) {
            if let (Expr::Column { id, .. }, Some(registry)) = (e, registry) {
                self.catalog_types
                    .insert(*id, CatalogType::Registered(registry));
            }
        }
    }

    /// Replaces the object identifiers among a query's columns by their names.
    pub(super) fn show_names(&mut self, mut query: Query) -> Result<Query> {
        let is_registered = |shown| matches!(shown, Some(CatalogType::Registered(_)));
        if !query.columns.iter().any(|(_, c)| is_registered(c.shown_as)) {
            return Ok(query);
        }
        let mut expressions = Vec::with_capacity(query.columns.len());
        for (id, column) in &mut query.columns {
            let mut e = Expr::column(*id, column.data_type);
            *id = self.column_id();
            if let Some(CatalogType::Registered(registry)) = column.shown_as {
                e = self.name_in(registry, e)?;
                (column.data_type, column.shown_as) = (TEXT, None);
            }
            expressions.push((*id, e));
        }
        let input = Box::new(query.rel);
        query.rel = Rel::Project { input, expressions };
        Ok(query)
    }
}
