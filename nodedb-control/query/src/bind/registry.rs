//! `regclass` and the other types whose values are OIDs that are read and shown as names.
//!
//! Such a value is computed, compared and sorted as its number. It gets its [named form](DataType::named_form) where it is
//! cast to text, given to a function that writes it out, or sent to the client. A name in a literal is looked up while the
//! statement is bound, and any other name when it runs.

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::NameLookup;
use nodedb_expr::expr::fold::cast_constant;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::Function;
use nodedb_expr::function::registry::{NAMED, RESOLVED};
use nodedb_expr::rel::{Query, Rel};
use nodedb_sql::print;
use nodedb_types::datatype::table::identifier::{REGTYPE, is_identifier, oid_in};
use nodedb_types::name::OWN_TEMPORARY;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::resolve::{self, string};
use super::state::OptionalDefinition;
use super::{Binder, catalog, document, type_of};
use crate::catalog_tables::Lookup;

/// The OIDs of built-in types are below this.
const FIRST_USER_OID: i64 = 16_384;

/// Whether an expression is a string literal, or an array constructor with one among its elements.
fn has_name_literal(e: &ast::Expr) -> bool {
    match e {
        ast::Expr::Value(value) => value.clone().into_string().is_some_and(|own| own != "{}"),
        ast::Expr::Nested(inner) => has_name_literal(inner),
        ast::Expr::Array(array) => array.elem.iter().any(has_name_literal),
        _ => false,
    }
}

/// Whether the text being bound is about to be stored as a definition.
pub(super) fn is_defining(definition: &OptionalDefinition) -> bool {
    definition.is_row_expression() || definition.is_resolving() || definition.is_trigger_condition()
}

fn is_string(of: DataType) -> bool {
    of.element_or_self().is_string()
}

/// Builds a call of a function that reads the catalog.
fn lookup_call(
    binder: &mut Binder<'_>,
    function: &'static Function,
    arguments: Vec<Expr>,
    returns: DataType,
) -> Expr {
    binder.pin_type(returns);
    Expr::Access {
        function: super::end_user::lookup_function(binder, function, returns),
        arguments,
        returns,
        lookup: catalog::shared_lookup(binder),
    }
}

fn array_literal(registry: Registry) -> Failure {
    let name = registry.type_name();
    let what = format!("a literal of type {name}[] in a stored definition");
    let hint = format!("Cast each element, as in ARRAY['a'::{name}, 'b'::{name}].");
    Failure::unsupported(what).with_hint(hint)
}

/// Binds the cast of a literal to a type such as `regclass`. Returns `None` for other casts.
pub(super) fn literal_cast(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    to: DataType,
) -> Result<Option<Expr>> {
    let Some(registry) = Registry::of(to.element_or_self()) else {
        return Ok(None);
    };
    if matches!(to, DataType::Array(_)) {
        return if is_defining(&binder.definition) && has_name_literal(e) {
            Err(array_literal(registry))
        } else {
            Ok(None)
        };
    }
    if !matches!(e, ast::Expr::Value(own) if own.clone().into_string().is_some()) {
        return Ok(None);
    }
    let bound = binder.expr(e)?;
    with_path_of_literal(binder, bound, |binder, bound| {
        resolve::note_object_literal(binder, registry, e);
        looked_up_as(binder, bound, registry, true).map(Some)
    })
}

/// Fails with 0A000 if a definition casts a name directly to a domain. The catalog would not recognize that name (C1).
pub(super) fn check_literal_type(
    binder: &Binder<'_>,
    to: nodedb_expr::user_type::Declared,
) -> Result<()> {
    if to.domain.is_none() || !is_defining(&binder.definition) {
        return Ok(());
    }
    let hint = format!("Cast it to {} first.", to.data_type.name());
    Err(
        Failure::unsupported("a name that is cast to a domain in a stored definition")
            .with_hint(hint),
    )
}

/// The literal of a check must not depend on the writer's search path (S3). Only `pg_temp` needs the session.
fn with_path_of_literal<T>(
    binder: &mut Binder<'_>,
    literal: Expr,
    bind: impl FnOnce(&mut Binder<'_>, Expr) -> T,
) -> T {
    let is_stored = binder.statement.routines.is_in_row_expression()
        && matches!(&literal, Expr::Unknown(Unknown::Text(text, _)) if !text.contains(OWN_TEMPORARY));
    let session_path = is_stored.then(|| std::mem::take(&mut binder.source.path));
    let bound = bind(binder, literal);
    if let Some(path) = session_path {
        binder.source.path = path;
    }
    bound
}

/// Builds a conversion that needs the names of objects, or that gives an object identifier. For any other conversion, it
/// returns the operand unchanged as the inner `Err`.
pub(super) fn conversion(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    explicit: bool,
) -> Result<std::result::Result<Expr, Expr>> {
    let (from, element) = (e.data_type(), to.element_or_self());
    let converted = match (e, Registry::of(element)) {
        (e @ Expr::Unknown(Unknown::Null | Unknown::Parameter(_)), _) => return Ok(Err(e)),
        (e, _) if from == to => return Ok(Err(e)),
        (e, _) if from.element_or_self().is_named_form() && !is_string(to) => {
            let oids = without_names(binder, e);
            binder.convert(oids, to, explicit)?
        }
        (e, _) if is_string(to) && from.needs_names() => {
            let names = with_names(binder, e);
            binder.convert(names, to, explicit)?
        }
        (e, Some(_)) if element.is_named_form() => {
            let oids = binder.convert(e, to.numbered_form(), explicit)?;
            with_names(binder, oids)
        }
        (e @ Expr::Unknown(_), Some(registry)) if element == to => {
            if explicit {
                with_path_of_literal(binder, e, |binder, e| registered(binder, e, registry))?
            } else {
                registered(binder, e, registry)?
            }
        }
        (Expr::Unknown(Unknown::Text(text, _)), Some(registry))
            if is_defining(&binder.definition) && text.contains(char::is_alphabetic) =>
        {
            return Err(array_literal(registry));
        }
        (e, Some(_)) if is_string(from) || document::is_field(&binder.statement, &e) => {
            looked_up_later(binder, e, to, true)?
        }
        (e @ Expr::Constant(..), _) if is_identifier(to) => {
            cast_constant(Box::new(e), to, explicit)
        }
        (e, _) => return Ok(Err(e)),
    };
    Ok(Ok(converted))
}

/// Converts a name or a number to an object identifier type such as `regclass`.
///
/// The catalog recognizes object names in a stored definition by their casts (C1). So if a name literal is part of a
/// definition that is stored with resolved names, the cast is added to it. In any other definition, such a literal fails
/// with 0A000.
fn registered(binder: &mut Binder<'_>, e: Expr, registry: Registry) -> Result<Expr> {
    let Expr::Unknown(Unknown::Text(name, position)) = &e else {
        return looked_up_as(binder, e, registry, true);
    };
    let (name, position) = (name.clone(), *position);
    let oid = match looked_up_as(binder, e.clone(), registry, true) {
        // Such a text is bound without its author's search path. The literal is refused below, wherever its object is.
        Err(failure) if is_defining(&binder.definition) && !binder.definition.is_resolving() => {
            let own = binder.context.session.inputs.path.clone();
            let stored = std::mem::replace(&mut binder.source.path, own);
            let found = looked_up_as(binder, e, registry, true);
            binder.source.path = stored;
            found.map_err(|_| failure)?
        }
        found => found?,
    };
    let is_name = name != "-"
        && name.trim().parse::<u32>().is_err()
        && registry.built_in_oid(&name).is_none();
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

/// Converts a name to an object identifier type such as `regclass`. An unknown name becomes NULL unless `must_exist` is
/// set. Unlike a cast, this does not tie a stored definition to the named object.
pub(super) fn looked_up_as(
    binder: &mut Binder<'_>,
    e: Expr,
    registry: Registry,
    must_exist: bool,
) -> Result<Expr> {
    super::end_user::check_registry(binder, registry)?;
    let to = registry.data_type();
    let Expr::Unknown(Unknown::Text(name, position)) = e else {
        return match type_of(&e) {
            None | Some(DataType::Text(_) | DataType::Char(_) | DataType::BPCHAR) => {
                looked_up_later(binder, e, to, must_exist)
            }
            Some(_) => {
                binder.check_cast(&e, to, sqlparser::tokenizer::Span::empty())?;
                binder.convert(e, to, true)
            }
        };
    };
    if let Some(oid) = registry.built_in_oid(&name) {
        return Ok(Expr::Constant(registry.value(oid), to));
    }
    // The name is looked up whenever the text is bound, so no stored value may be computed from it (C1). The statements
    // that change a text search configuration compute such values again.
    binder.statement.has_passing_constants |= registry != Registry::Configuration;
    let oid = if registry == Registry::Relation && name != "-" {
        let missing = [SqlState::UndefinedTable, SqlState::InvalidSchemaName];
        let found = if must_exist {
            catalog::relation_oid(binder, &name, position)
        } else {
            catalog::named_relation(binder, &name, position).map(|(oid, _)| oid)
        };
        match found {
            Err(failure) if !must_exist && missing.contains(&failure.code()) => None,
            found => Some(found?),
        }
    } else {
        let lookup = Lookup::new(binder.context.snapshot().along(&binder.source.path));
        if binder.has_checked_names() {
            lookup.find_oid(registry, &name, must_exist)?
        } else {
            lookup.oid_of(registry, &name, must_exist)?
        }
    };
    Ok(Expr::Constant(Value::from(oid).coerce(&to)?, to))
}

/// Builds the call that looks up a name, or an array of names, when the statement runs.
pub(super) fn looked_up_later(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    must_exist: bool,
) -> Result<Expr> {
    let names = Expr::Cast {
        operand: Box::new(binder.convert(e, DataType::Text(None), true)?),
        to: to.named_form(),
        explicit: true,
    };
    Ok(lookup_call(
        binder,
        &RESOLVED,
        vec![names, Expr::bool(must_exist)],
        to,
    ))
}

/// Converts an expression of a named form, such as a parameter or a variable, to its OIDs. Returns other expressions
/// unchanged.
pub(super) fn without_names(binder: &mut Binder<'_>, e: Expr) -> Expr {
    let of = e.data_type();
    if of.element_or_self().is_named_form() {
        lookup_call(
            binder,
            &RESOLVED,
            vec![e, Expr::bool(true)],
            of.numbered_form(),
        )
    } else {
        e
    }
}

/// Converts the object identifiers in an expression, also in its elements and fields, to their named form. Returns other
/// expressions unchanged.
pub(super) fn with_names(binder: &mut Binder<'_>, e: Expr) -> Expr {
    let of = e.data_type();
    if !of.needs_names() {
        return e;
    }
    // The result of `pg_typeof` needs no catalog when the statement runs.
    if let Some(oid) = e.constant().and_then(oid_in).filter(|_| of == REGTYPE)
        && (oid < FIRST_USER_OID || !super::end_user::is_restricted(binder))
    {
        let name = binder.context.lookup().name_of(Registry::Type, oid);
        return Expr::Constant(Registry::Type.named_value(oid, &name), of.named_form());
    }
    lookup_call(binder, &NAMED, vec![e], of.named_form())
}

/// Converts the object identifiers among a call's arguments to their named form, if the result can hold their text.
pub(super) fn named_arguments(binder: &mut Binder<'_>, arguments: &mut [Expr], returns: DataType) {
    let element = returns.element_or_self();
    if is_string(returns) || element.is_json() || element == DataType::Bytea {
        for e in arguments.iter_mut().filter(|e| e.data_type().needs_names()) {
            *e = with_names(binder, std::mem::replace(e, Expr::bool(true)));
        }
    }
}

/// Converts the object identifiers among a query's columns to their named form.
pub(super) fn show_names(binder: &mut Binder<'_>, mut query: Query) -> Query {
    let has_names = query.columns.iter().any(|(_, c)| c.data_type.needs_names());
    if !has_names || super::incremental::reads_tolerant(binder) {
        return query;
    }
    let mut expressions = Vec::with_capacity(query.columns.len());
    for (id, column) in &mut query.columns {
        let e = with_names(binder, Expr::column(*id, column.data_type));
        (*id, column.data_type) = (binder.column_id(), e.data_type());
        expressions.push((*id, e));
    }
    let input = Box::new(query.rel);
    query.rel = Rel::Project { input, expressions };
    query
}
