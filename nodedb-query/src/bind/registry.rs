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

use super::resolve::{self, string};
use super::state::{OptionalDefinition, Statement};
use super::{Binder, catalog, type_of};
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

pub(super) fn registry_of(statement: &Statement, e: &Expr) -> Option<Registry> {
    match statement.columns.shown_as(e)? {
        CatalogType::Registered(registry) => Some(registry),
        _ => None,
    }
}

/// Binds a cast to an object identifier type such as `regclass`, or to another system catalog type such as `oid`.
pub(super) fn registered_cast(binder: &mut Binder<'_>, e: &ast::Expr, name: &str) -> Result<Expr> {
    let bound = binder.expr(e)?;
    if let Some(registry) = Registry::named(name) {
        // The literal of a check must not depend on the writer's search path (S3). Only `pg_temp` needs the session.
        let is_stored = binder.statement.routines.is_in_row_expression()
            && matches!(&bound, Expr::Unknown(Unknown::Text(text, _)) if !text.contains(OWN_TEMPORARY));
        let session_path = is_stored.then(|| std::mem::take(&mut binder.source.path));
        let cast = match e {
            ast::Expr::Value(_) => {
                resolve::note_object_literal(binder, registry, e);
                looked_up_as(binder, bound, registry, true)
            }
            _ => registered(binder, bound, registry),
        };
        if let Some(path) = session_path {
            binder.source.path = path;
        }
        return cast;
    }
    match (name, binder.statement.columns.shown_as(&bound)) {
        ("oid", Some(CatalogType::Oid)) | ("char", Some(CatalogType::Char)) => Ok(bound),
        ("oid", _) => {
            binder
                .statement
                .parameters
                .show_as(&bound, Some(CatalogType::Oid));
            let number = binder.convert(bound, DataType::Int8, true)?;
            binder.call(name, vec![number], Span::empty())
        }
        ("char", _) => binder.call(name, vec![bound], Span::empty()),
        // The domains of `information_schema`.
        _ => binder.convert(bound, TEXT, true),
    }
}

/// A cast to `regclass[]` or `regtype[]`.
pub(super) fn registered_array(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    registry: Registry,
) -> Result<Expr> {
    let (bound, _) = binder.array_operand(e)?;
    let oids = match type_of(&bound) {
        Some(DataType::Array(element)) if is_integer(element.into()) => bound,
        _ => {
            if is_defining(&binder.definition) && has_name_literal(e) {
                let name = registry.type_name();
                let what = format!("a literal of type {name}[] in a stored definition");
                let hint = format!("Cast each element, as in ARRAY['a'::{name}, 'b'::{name}].");
                return Err(Failure::unsupported(what).with_hint(hint));
            }
            let names = binder.convert(bound, nodedb_expr::function::array::TEXTS, true)?;
            binder.call(
                LOOKUP,
                vec![text(registry.type_name()), names, Expr::bool(true)],
                Span::empty(),
            )?
        }
    };
    binder.call(
        CatalogType::AllRegistered(registry).catalog_name(),
        vec![oids],
        Span::empty(),
    )
}

/// Fails with 0A000 if a policy, a check or a routine builds an array from computed values of a type such as `regclass`. The
/// array holds their names, which depend on the search path of each reader.
pub(super) fn check_array_items(binder: &Binder<'_>, items: &[Expr]) -> Result<()> {
    if !is_defining(&binder.definition) || binder.definition.is_view() {
        return Ok(());
    }
    for item in items.iter().filter(|item| !item.columns().is_empty()) {
        if let Some(CatalogType::Registered(registry)) = binder.statement.columns.shown_as(item) {
            let name = registry.type_name();
            let what = format!("an array of {name} columns in this definition");
            return Err(Failure::unsupported(what).with_hint("Cast the elements to oid."));
        }
    }
    Ok(())
}

/// Converts a value for assignment to a column of a catalog type such as `oid`, `name` or `regclass`.
pub(super) fn as_catalog_type(binder: &mut Binder<'_>, e: Expr, to: CatalogType) -> Result<Expr> {
    binder.statement.parameters.show_as(&e, Some(to));
    match to {
        _ if binder.statement.columns.shown_as(&e) == Some(to) => Ok(e),
        CatalogType::Registered(registry) => registered(binder, e, registry),
        CatalogType::Oid | CatalogType::Char | CatalogType::Name
            if type_of(&e).is_none_or(|from| casts_on_assignment(from, to.computed_as())) =>
        {
            let stored = binder.coerce(e, to.computed_as())?;
            binder.call(to.catalog_name(), vec![stored], Span::empty())
        }
        _ => Ok(e),
    }
}

/// Whether the text being bound is about to be stored as a definition.
fn is_defining(definition: &OptionalDefinition) -> bool {
    definition.is_row_expression() || definition.is_resolving() || definition.is_trigger_condition()
}

/// Converts a name or a number to an object identifier type such as `regclass`. Use it for every conversion except an
/// explicit cast of a literal.
///
/// The catalog recognizes object names in a stored definition by their casts (C1). So if a name literal is part of a
/// definition that is stored with resolved names, the cast is added to it. In any other definition, such a literal fails
/// with 0A000.
pub(super) fn registered(binder: &mut Binder<'_>, e: Expr, registry: Registry) -> Result<Expr> {
    let Expr::Unknown(Unknown::Text(name, position)) = &e else {
        return looked_up_as(binder, e, registry, true);
    };
    let (name, position) = (name.clone(), *position);
    let oid = looked_up_as(binder, e, registry, true)?;
    let is_name = name != "-" && name.trim().parse::<u32>().is_err();
    if is_name
        && is_defining(&binder.definition)
        && !resolve::note_inferred_cast(binder, registry, &name, position)?
    {
        let (literal, type_name) = (print::text(&string(&name)), registry.type_name());
        let what = format!("a {type_name} literal without a cast in this definition");
        let hint = format!("Write {literal}::{type_name}.");
        return Err(Failure::unsupported(what).with_hint(hint));
    }
    Ok(oid)
}

/// Converts a name or a number to an object identifier type such as `regclass`. An unknown name becomes NULL unless
/// `must_exist` is set. Unlike [`registered`], this does not tie a stored definition to the named object.
pub(super) fn looked_up_as(
    binder: &mut Binder<'_>,
    e: Expr,
    registry: Registry,
    must_exist: bool,
) -> Result<Expr> {
    // The name is looked up whenever the text is bound, so no stored value may be computed from it (C1).
    binder.statement.has_passing_constants |= matches!(e, Expr::Unknown(Unknown::Text(..)));
    let oid = match (type_of(&e), e) {
        (_, Expr::Unknown(Unknown::Text(name, position)))
            if registry == Registry::Relation && name != "-" =>
        {
            let missing = [SqlState::UndefinedTable, SqlState::InvalidSchemaName];
            let found = match must_exist {
                true => catalog::relation_oid(binder, &name, position),
                false => catalog::named_relation(binder, &name, position).map(|(oid, _)| oid),
            };
            let oid = match found {
                Err(failure) if !must_exist && missing.contains(&failure.code()) => Value::Null,
                found => Value::Int8(found?),
            };
            Expr::Constant(oid, DataType::Int8)
        }
        (_, Expr::Unknown(Unknown::Text(name, _))) => {
            let oid = Lookup::new(binder.context.snapshot().along(&binder.source.path))
                .oid_of(registry, &name, must_exist)?;
            Expr::Constant(oid.into(), DataType::Int8)
        }
        // A driver sends a name as text.
        (None | Some(DataType::Text(_) | DataType::Char(_)), name) => {
            let (registry, must_exist) = (text(registry.type_name()), Expr::bool(must_exist));
            let arguments = vec![registry, name, must_exist];
            binder.call(LOOKUP, arguments, Span::empty())?
        }
        (Some(from), number) if is_integer(from) => number,
        (Some(from), _) => {
            let (from, to) = (from.plain_name(), registry.type_name());
            let message = format!("cannot cast type {from} to {to}");
            return Err(Failure::new(SqlState::CannotCoerce, message));
        }
    };
    binder.call(registry.type_name(), vec![oid], Span::empty())
}

/// If `other` has an object identifier type such as `regclass`, converts the text `e` to that type so that the two can
/// be compared.
pub(super) fn beside_registered(binder: &mut Binder<'_>, e: Expr, other: &Expr) -> Result<Expr> {
    let is_name = matches!(e, Expr::Unknown(Unknown::Text(..)))
        || matches!(type_of(&e), Some(DataType::Text(_)));
    match registry_of(&binder.statement, other) {
        Some(registry) if is_name => registered(binder, e, registry),
        _ => Ok(e),
    }
}

/// Converts an object identifier such as a `regclass` to the object's name, or to its number if there is no such
/// object. Returns other expressions unchanged.
pub(super) fn as_name(binder: &mut Binder<'_>, e: Expr) -> Result<Expr> {
    match binder.statement.columns.shown_as(&e) {
        Some(CatalogType::Registered(registry) | CatalogType::AllRegistered(registry)) => {
            name_in(binder, registry, unmarked(e))
        }
        _ => Ok(e),
    }
}

fn name_in(binder: &mut Binder<'_>, registry: Registry, oid: Expr) -> Result<Expr> {
    binder.call(NAME, vec![text(registry.type_name()), oid], Span::empty())
}

/// Converts the object identifiers among a call's arguments to their names, if the function accepts any type.
pub(super) fn named_arguments(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: Vec<Expr>,
) -> Result<Vec<Expr>> {
    let takes_any = || {
        let mut declared = overloads(name).iter().flat_map(|f| f.arguments);
        declared.any(|a| matches!(a, Argument::Any | Argument::Element))
    };
    if !arguments
        .iter()
        .any(|e| registry_of(&binder.statement, e).is_some())
        || !takes_any()
    {
        return Ok(arguments);
    }
    arguments.into_iter().map(|e| as_name(binder, e)).collect()
}

/// Restores the object identifier types, such as `regclass`, of select list items that grouping has replaced with
/// column references.
pub(super) fn keep_registries(
    statement: &mut Statement,
    items: &[(String, Expr)],
    before: Vec<Option<Registry>>,
) {
    for ((_, e), registry) in items.iter().zip(before) {
        if let (Expr::Column { id, .. }, Some(registry)) = (e, registry) {
            statement
                .columns
                .catalog_types
                .insert(*id, CatalogType::Registered(registry));
        }
    }
}

/// Replaces the object identifiers among a query's columns by their names.
pub(super) fn show_names(binder: &mut Binder<'_>, mut query: Query) -> Result<Query> {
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
        *id = binder.column_id();
        if let Some(CatalogType::Registered(registry) | CatalogType::AllRegistered(registry)) =
            column.shown_as
        {
            e = name_in(binder, registry, e)?;
            (column.data_type, column.shown_as) = (e.data_type(), None);
        }
        expressions.push((*id, e));
    }
    let input = Box::new(query.rel);
    query.rel = Rel::Project { input, expressions };
    Ok(query)
}
