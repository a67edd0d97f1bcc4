//! Functions that the binder answers, or whose arguments it completes, from the catalog and the session.
//!
//! The others are in [`nodedb_expr::function::catalog`].

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::SharedLookup;
use nodedb_expr::coercion::casts_implicitly;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::{Function, Kernel, array, introspection};
use nodedb_expr::name::{PG_CATALOG, check_database, no_relation, relation_name};
use nodedb_expr::routine::Callee;
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::name::{OWN_TEMPORARY, SearchPath, temporary_schema};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, registry, sequence, type_of, view};
use crate::catalog_tables as tables;
use crate::context::BindContext;

const TEXT: DataType = DataType::Text(None);

/// Binds a call of a function that looks up a catalog object by OID. Returns `None` for other functions.
pub(super) fn bind_call(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &[&ast::Expr],
) -> Result<Option<Expr>> {
    let call = looked_up(binder, name, arguments)?;
    binder.statement.has_passing_constants |= call.is_some();
    Ok(call)
}

fn looked_up(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &[&ast::Expr],
) -> Result<Option<Expr>> {
    match name {
        "current_schema" if arguments.is_empty() => Ok(Some(current_schema(binder))),
        "pg_is_in_recovery" if arguments.is_empty() => Ok(Some(is_in_recovery(binder))),
        "current_schemas" => current_schemas(binder, arguments),
        "current_setting" => current_setting(binder, arguments),
        "pg_client_encoding" if arguments.is_empty() => {
            let name =
                ast::Expr::value(ast::Value::SingleQuotedString("client_encoding".to_owned()));
            let encoding = current_setting(binder, &[&name])?;
            encoding.map(|e| binder.coerce(e, NAME)).transpose()
        }
        "nextval" | "currval" | "setval" | "pg_sequence_last_value" => {
            sequence::call(binder, name, arguments)
        }
        "pg_has_role"
        | "has_table_privilege"
        | "has_any_column_privilege"
        | "has_column_privilege"
        | "has_sequence_privilege"
        | "has_function_privilege"
        | "has_schema_privilege"
        | "has_type_privilege"
        | "has_language_privilege"
        | "has_tablespace_privilege"
        | "has_server_privilege"
        | "has_foreign_data_wrapper_privilege"
        | "has_parameter_privilege"
        | "row_security_active"
        | "has_database_privilege" => privilege_call(binder, name, arguments).map(Some),
        "to_regclass" | "to_regtype" | "to_regnamespace" | "to_regrole" | "to_regproc"
        | "to_regprocedure" | "to_regoper" | "to_regoperator" | "to_regcollation" => {
            let (Some(registry), [e]) = (Registry::named(&name[3..]), arguments) else {
                return Ok(None);
            };
            let bound = binder.expr(e)?;
            // The name in a stored definition is a value, which each reader looks up along its own path.
            let is_stored = binder.source.path != binder.context.session.inputs.path
                || binder.definition.is_view()
                || binder.definition.is_resolving()
                || binder.is_in_resolved_body();
            if type_of(&bound).is_some() {
                return registry::looked_up_as(binder, bound, registry, false).map(Some);
            }
            super::end_user::check_registry(binder, registry)?;
            if !is_stored {
                match registry::looked_up_as(binder, bound.clone(), registry, false) {
                    // The call fails only if it runs, and a prepared statement may run as another role.
                    Err(failure) if failure.code() == SqlState::InsufficientPrivilege => {}
                    found => return found.map(Some),
                }
            }
            registry::looked_up_later(binder, bound, registry.data_type(), false).map(Some)
        }
        _ => Ok(None),
    }
}

/// A setting of the session: its function is given all that its first argument may name.
fn current_setting(binder: &mut Binder<'_>, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
    let (name, missing_ok) = match arguments {
        [name] => (binder.expr(name)?, Expr::bool(false)),
        [name, missing_ok] => (binder.expr(name)?, binder.expr(missing_ok)?),
        _ => return Err(undefined("current_setting", &[])),
    };
    if let Some(claims) = super::end_user::setting(binder, &name)? {
        return Ok(Some(claims));
    }
    if super::set_config::may_change_settings(binder) {
        let arguments = vec![
            binder.coerce(name, TEXT)?,
            binder.coerce(missing_ok, DataType::Bool)?,
        ];
        binder.statement.calls.routines = true;
        // The condition of a view or a policy must compare all rows with the same value.
        let source = &binder.source;
        let is_per_row = source.is_of_table && source.guarding.is_empty();
        let is_fixed = source.is_stored && !is_per_row;
        let callee = Arc::new(Callee::of_current_setting(if is_fixed {
            Volatility::Stable
        } else {
            Volatility::Volatile
        }));
        return Ok(Some(Expr::Routine { callee, arguments }));
    }
    binder.statement.reads_catalog = true;
    binder.statement.effects.settings.has_constant = true;
    let mut settings = binder.context.catalog.settings();
    let is_wanted = |own: &nodedb_expr::catalog::Setting| matches!(&name, Expr::Unknown(Unknown::Text(wanted, _)) if own.name.eq_ignore_ascii_case(wanted));
    let is_custom =
        matches!(&name, Expr::Unknown(Unknown::Text(wanted, _)) if wanted.contains('.'));
    if !is_custom && !settings.iter().any(is_wanted) {
        settings.extend(crate::settings::server::visible(&*binder.context.catalog));
    }
    if let Expr::Unknown(Unknown::Text(wanted, _)) = &name {
        settings.retain(|setting| setting.name.eq_ignore_ascii_case(wanted));
    }
    let pairs = settings
        .into_iter()
        .flat_map(|setting| [setting.name.into_owned(), setting.value.into_owned()]);
    let pairs: Vec<String> = pairs.collect();
    let all = Expr::Constant(pairs.into(), array::TEXTS);
    let arguments = vec![name, missing_ok, all];
    binder
        .call("current_setting", arguments, Span::empty())
        .map(Some)
}

/// Whether the session runs on a follower.
fn is_in_recovery(binder: &mut Binder<'_>) -> Expr {
    binder.statement.reads_catalog = true;
    let mut settings = binder.context.catalog.settings().into_iter();
    Expr::bool(settings.any(|setting| setting.name == "in_hot_standby" && setting.value == "on"))
}

/// A function of privileges: texts and numbers name roles and objects.
fn privilege_call(binder: &mut Binder<'_>, name: &str, arguments: &[&ast::Expr]) -> Result<Expr> {
    let bound = arguments.iter().map(|e| binder.expr(e));
    let bound = bound.collect::<Result<Vec<_>>>()?;
    let types: Vec<Option<DataType>> = bound.iter().map(type_of).collect();
    let named = bound.into_iter().zip(&types).map(|(e, data_type)| {
        let to = match data_type {
            None | Some(DataType::Text(_)) => TEXT,
            Some(of) if casts_implicitly(*of, DataType::Int8) => DataType::Int8,
            Some(_) => return Err(undefined(name, &types)),
        };
        binder.coerce(e, to)
    });
    let named = named.collect::<Result<Vec<_>>>()?;
    binder.call(name, named, Span::empty())
}

/// Returns the catalog lookup that `function` needs when it runs, or `None` if it does not read the catalog.
pub(super) fn access_lookup(binder: &mut Binder<'_>, function: &Function) -> Option<SharedLookup> {
    let Kernel::Access(_) = function.kernel else {
        return None;
    };
    binder.statement.effects.shows.row_counts |= function.name == introspection::LIVE_ROWS;
    binder.statement.effects.shows.sizes |= introspection::shows_size(function.name);
    Some(shared_lookup(binder))
}

/// Returns the catalog lookup for a call, and notes that the statement reads the catalog.
pub(super) fn shared_lookup(binder: &mut Binder<'_>) -> SharedLookup {
    binder.statement.reads_catalog = true;
    Arc::new(Box::new(binder.context.lookup()))
}

/// Resolves a literal, either a relation name or a number, to the relation's OID. `position` is the literal's position
/// in the statement.
///
/// A view, a policy or a routine that is being defined gets a dependency on the relation.
pub(super) fn relation_oid(binder: &mut Binder<'_>, text: &str, position: u32) -> Result<i64> {
    let (oid, name) = named_relation(binder, text, position)?;
    let is_in_routine = binder
        .definition
        .resolver()
        .is_some_and(|own| own.qualifies_public);
    if let Some(name) = name.filter(|_| binder.definition.is_view() || is_in_routine) {
        view::depend_on(&mut binder.source, name);
    }
    Ok(oid)
}

/// Resolves a relation name or a number to an OID. Also returns the relation's name, unless the text is a number.
pub(super) fn named_relation(
    binder: &Binder<'_>,
    text: &str,
    position: u32,
) -> Result<(i64, Option<RelationName>)> {
    if let Ok(oid) = text.trim().parse() {
        return Ok((oid, None));
    }
    let find = || {
        let (schema, name) = relation_name(text)?;
        if !binder.source.path.is_of_definitions() {
            check_database(text, &binder.context.session.database)?;
        }
        check_schema(binder.context, schema.as_deref())?;
        let oid_of = |name: &RelationName| tables::relation_oid(&binder.context.catalog, name);
        if let Some(schema) = schema.as_deref().filter(|_| !binder.has_checked_names()) {
            binder.may_use(schema)?;
        }
        let (names, exists) = (
            binder.names(binder.has_checked_names()),
            |name: &RelationName| oid_of(name).is_some(),
        );
        let mut wanted = tables::find_relation(&names, schema.as_deref(), &name, exists);
        if schema.is_none() && !exists(&wanted) {
            wanted = RelationName::new(PG_CATALOG, name);
        }
        // Nothing would keep the type from being dropped (C1).
        let is_type = binder.context.catalog.user_type(&wanted).is_some();
        if is_type
            && super::registry::is_defining(&binder.definition)
            && !binder.context.catalog.has_relation(&wanted)
        {
            return Err(Failure::unsupported(
                "a type as a regclass literal in a definition",
            ));
        }
        oid_of(&wanted)
            .map(|oid| (oid, Some(wanted)))
            .ok_or_else(|| no_relation(text))
    };
    find().map_err(|failure| match position {
        0 => failure,
        position => failure.at(position),
    })
}

/// The existing schemas that the session searches. `implicit`: also those that the setting does not name.
fn searched_schemas(binder: &mut Binder<'_>, implicit: bool) -> Vec<String> {
    let context = binder.context;
    let (known, snapshot) = (
        tables::namespace_names(&context.catalog),
        context.snapshot(),
    );
    let exists = |schema: &str| known.iter().any(|(_, name)| name == schema);
    let path = &context.session.inputs.path;
    // A temporary schema that would get the next new object is shown before it has one.
    let is_next = snapshot.names().named_schemas(exists).first() == Some(&OWN_TEMPORARY);
    // Its name differs between sessions, so they cannot share the plan.
    binder.statement.reads_catalog |= is_next;
    let snapshot = if is_next {
        let own = temporary_schema(context.session.process_id as u64);
        snapshot.along(&Arc::new(SearchPath::clone(path).with_temporary(Some(own))))
    } else {
        snapshot
    };
    let all = snapshot.names().current_schemas(implicit, exists);
    all.into_iter().map(str::to_owned).collect()
}

/// The first schema of the search path that exists.
pub(super) fn current_schema(binder: &mut Binder<'_>) -> Expr {
    binder.statement.has_passing_constants = true;
    let first = searched_schemas(binder, false).into_iter().next();
    Expr::Constant(first.map_or(Value::Null, Value::Text), NAME)
}

fn current_schemas(binder: &mut Binder<'_>, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
    let [implicit] = arguments else {
        return Ok(None);
    };
    let implicit = binder.expr(implicit)?;
    let implicit = binder.coerce(implicit, DataType::Bool)?;
    let data_type = Element::of(NAME).map_or(array::TEXTS, DataType::Array);
    let mut schemas = |implicit| {
        let names = Value::from(searched_schemas(binder, implicit)).coerce(&data_type);
        names.map(|names| Expr::Constant(names, data_type))
    };
    Ok(Some(Expr::Case {
        branches: vec![
            (implicit.clone(), schemas(true)?),
            (implicit.negate(), schemas(false)?),
        ],
        otherwise: Box::new(Expr::Constant(Value::Null, data_type)),
        data_type,
    }))
}

/// 3F000 for a schema that there is not.
fn check_schema(context: &BindContext<'_>, schema: Option<&str>) -> Result<()> {
    let known = tables::namespace_names(&context.catalog);
    match schema {
        Some(name) if name != OWN_TEMPORARY && !known.iter().any(|(_, k)| k == name) => {
            Err(Failure::new(
                SqlState::InvalidSchemaName,
                format!("schema \"{name}\" does not exist"),
            ))
        }
        _ => Ok(()),
    }
}
