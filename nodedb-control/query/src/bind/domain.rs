//! The constraints and defaults of domains.
//!
//! A cast to a domain is a cast to its base type and a call that fails unless the constraints hold. A table has such a
//! call among its checks for each column of a domain, so every way of writing a row meets it.

use std::sync::Arc;

use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::user_type::{DOMAIN_CHECK, EACH_ELEMENT};
use nodedb_expr::rel::ColumnId;
use nodedb_expr::user_type::{Declared, Domain, UserType};
use nodedb_sql::parse;
use nodedb_types::datatype::Field;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, SqlState, Value};

use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope};
use super::record::{call, field_at};
use super::shared::with_shared;
use super::{Binder, define, resolve, type_of};
use crate::context::BindContext;

/// Validates the default expression and the CHECK constraints in the definition of the SQL domain `name`.
pub fn check_domain(name: &str, domain: &Domain, context: &BindContext<'_>) -> Result<()> {
    let mut binder = Binder::new(context, &[]);
    let of = domain.base.data_type;
    binder.definition.begin().is_row_expression = true;
    for check in &domain.checks {
        let id = binder.column_id();
        let bound = condition(&mut binder, &check.condition, id, of)?;
        if bound.has_subquery() {
            return Err(Failure::unsupported("a subquery in a check constraint"));
        }
        if bound.any(|part| matches!(part, Expr::Volatile { .. })) {
            return Err(Failure::unsupported(
                "a volatile built-in function in the constraint of a domain",
            ));
        }
    }
    if let Some(text) = &domain.default {
        let bound = define::stored_default(&mut binder, text)?;
        if let Some(from) = type_of(&bound).filter(|from| !casts_on_assignment(*from, of)) {
            let (of, from) = (of.plain_name(), from.plain_name());
            let message = format!(
                "column \"{name}\" is of type {of} but default expression is of type {from}"
            );
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        if binder.coerce(bound, of)?.has_subquery() {
            return Err(Failure::unsupported("a subquery in a DEFAULT expression"));
        }
    }
    if binder.statement.parameters.types.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::UndefinedParameter,
            "there is no parameter $1",
        ))
    }
}

fn text(value: &str) -> Expr {
    Expr::Constant(Value::Text(value.to_owned()), DataType::Text(None))
}

/// A domain and those that it is declared over, the innermost first.
fn domain_chain(context: &BindContext<'_>, id: CollectionId) -> Result<Vec<Arc<UserType>>> {
    let (mut chain, mut next) = (Vec::new(), Some(id));
    while let Some(id) = next {
        nodedb_types::budget::tick();
        let found = context.catalog.type_by_id(id);
        let found =
            found.ok_or_else(|| Failure::internal("a domain that is not in the catalog"))?;
        next = found.as_domain().and_then(|domain| domain.base.domain);
        chain.push(found);
    }
    chain.reverse();
    Ok(chain)
}

/// Binds the condition of a domain constraint, with `VALUE` standing for the column `id`.
pub(super) fn condition(
    binder: &mut Binder<'_>,
    condition: &str,
    id: ColumnId,
    data_type: DataType,
) -> Result<Expr> {
    let written = parse::expression(condition)?;
    let name = "value".to_owned();
    let scope = Scope {
        relations: vec![named(
            String::new(),
            vec![NamedColumn {
                name,
                id,
                data_type,
            }],
            None,
        )?],
        merged: Vec::new(),
    };
    let path = std::mem::take(&mut binder.source.path);
    let bound = binder.seeing(0, |binder| {
        binder.levels.scopes.push(scope);
        let bound = binder
            .without_sets(|binder| binder.of_row(false, |binder| binder.check_condition(&written)));
        binder.levels.scopes.pop();
        bound
    });
    binder.source.path = path;
    bound
}

/// Wraps a value in the checks of the domains in its declared type: of the type itself, of its elements and of its attributes.
pub(super) fn in_declared(
    binder: &mut Binder<'_>,
    value: Expr,
    declared: Declared,
) -> Result<Expr> {
    let of = value.data_type();
    if let (Some(domain), false) = (declared.domain, declared.is_domain_array) {
        let value = in_declared(binder, value, declared.data_type.into())?;
        return in_domain(binder, value, domain);
    }
    if declared.domain.is_none() && !of.has_domain_attribute() {
        return Ok(value);
    }
    match declared.domain {
        Some(_) => in_elements(binder, value, |binder, e| {
            in_declared(binder, e, declared.element())
        }),
        None => in_fields(binder, value),
    }
}

/// Like [`in_declared`], for a value that is written to a column. The checks are then rules of its table.
pub(super) fn in_column(binder: &mut Binder<'_>, value: Expr, declared: Declared) -> Result<Expr> {
    let around = std::mem::replace(&mut binder.source.is_in_rule, true);
    let checked = in_declared(binder, value, declared);
    binder.source.is_in_rule = around;
    checked
}

/// Wraps a row, or an array of rows, in the checks of its fields' domains.
pub(super) fn in_fields(binder: &mut Binder<'_>, value: Expr) -> Result<Expr> {
    match value.data_type() {
        DataType::Record(row) => match row
            .fields()
            .filter(|all| all.iter().any(|own| own.declared().has_domain()))
        {
            Some(fields) => in_attributes(binder, value, &fields),
            None => Ok(value),
        },
        _ => in_elements(binder, value, in_fields),
    }
}

/// Wraps an array in the check that `in_check` builds for one element.
fn in_elements(
    binder: &mut Binder<'_>,
    value: Expr,
    in_check: impl FnOnce(&mut Binder<'_>, Expr) -> Result<Expr>,
) -> Result<Expr> {
    let of = value.data_type();
    let element = Expr::Shared(of.element_or_self());
    let check = in_check(binder, element.clone())?;
    if matches!(check, Expr::Shared(_)) {
        return Ok(value);
    }
    if check.calls_routine() || hides_shared(&check) {
        return Err(Failure::unsupported(
            "an array of a domain with this constraint",
        ));
    }
    let check = Expr::With(Box::new(element), Box::new(check));
    Ok(call(&EACH_ELEMENT, vec![value, check], of))
}

/// Wraps a composite value in the checks of its attributes' domains. A NULL has no attributes to check.
fn in_attributes(binder: &mut Binder<'_>, value: Expr, fields: &[Field]) -> Result<Expr> {
    let data_type = value.data_type();
    let (row, shared) = binder.share(value);
    let mut arguments = vec![binder.copy(&row)?, text(""), Expr::bool(false)];
    for (at, field) in fields.iter().enumerate() {
        if !field.declared().has_domain() {
            continue;
        }
        let part = field_at(binder.copy(&row)?, at, field.data_type);
        let checked = in_declared(binder, part, field.declared())?;
        if shared.is_some() && hides_shared(&checked) {
            return Err(Failure::unsupported(
                "a cast of this expression to this composite type",
            ));
        }
        let is_null = Expr::IsNull(Box::new(binder.copy(&row)?));
        let passes = Expr::Case {
            branches: vec![(is_null, Expr::bool(true))],
            otherwise: Box::new(evaluated(checked)),
            data_type: DataType::Bool,
        };
        arguments.extend([passes, text(&field.name)]);
    }
    Ok(with_shared(
        shared,
        call(&DOMAIN_CHECK, arguments, data_type),
    ))
}

/// Whether a check computes a shared value of its own, which would hide an outer one. The check of an array's elements
/// does not count, because it needs no outer value.
fn hides_shared(check: &Expr) -> bool {
    let mut count = 0_isize;
    check.visit(&mut |part| match part {
        Expr::With(..) => count += 1,
        Expr::Call { function, .. } if function.name == EACH_ELEMENT.name => count -= 1,
        _ => {}
    });
    count > 0
}

/// Builds a condition that is true unless the evaluation of `checked` fails.
pub(super) fn evaluated(checked: Expr) -> Expr {
    Expr::IsNull(Box::new(Expr::IsNull(Box::new(checked)))).negate()
}

/// Gives a value the collation of its declared type, if that is a domain with one.
pub(super) fn collated(binder: &mut Binder<'_>, value: Expr, declared: Declared) -> Expr {
    match collation_of(binder.context, declared) {
        Some(name) => super::collation::with_implicit(binder, value, &name),
        None => value,
    }
}

/// Returns the name of a domain's collation. Returns `None` for the default collation, and for other types.
pub(super) fn collation_of(context: &BindContext<'_>, declared: Declared) -> Option<String> {
    context
        .catalog
        .type_by_id(declared.domain?)?
        .as_domain()?
        .collation
        .clone()
}

/// Wraps a value of a domain's base type in a check that fails if the value violates the domain's constraints.
pub(super) fn in_domain(
    binder: &mut Binder<'_>,
    value: Expr,
    domain: CollectionId,
) -> Result<Expr> {
    in_constraints(binder, value, domain, true)
}

/// Wraps a value in a check of a domain's `NOT NULL` alone.
pub(super) fn not_null_in(
    context: &BindContext<'_>,
    value: Expr,
    domain: CollectionId,
) -> Result<Expr> {
    let chain = domain_chain(context, domain)?;
    let not_null = chain
        .iter()
        .filter_map(|one| one.as_domain())
        .any(|own| own.not_null);
    let (Some(own), true) = (chain.last(), not_null) else {
        return Ok(value);
    };
    let data_type = value.data_type();
    Ok(call(
        &DOMAIN_CHECK,
        vec![value, text(&own.name.wanted()), Expr::bool(true)],
        data_type,
    ))
}

/// Works like [`in_domain`], but leaves out `NOT NULL` unless `with_not_null` is set.
pub(super) fn in_constraints(
    binder: &mut Binder<'_>,
    value: Expr,
    domain: CollectionId,
    with_not_null: bool,
) -> Result<Expr> {
    let chain = domain_chain(binder.context, domain)?;
    let domains = || chain.iter().filter_map(|one| one.as_domain());
    let not_null = with_not_null && domains().any(|domain| domain.not_null);
    if !not_null && domains().all(|domain| domain.checks.is_empty()) {
        return Ok(value);
    }
    let (id, data_type) = (binder.column_id(), value.data_type());
    let (value, shared) = binder.share(value);
    let name = chain
        .last()
        .map(|own| own.name.wanted())
        .unwrap_or_default();
    let mut arguments = vec![binder.copy(&value)?, text(&name), Expr::bool(not_null)];
    // What the constraints name is no part of a view that casts to the domain.
    let resolutions = binder.definition.take_resolutions();
    let checks = chain.iter().zip(domains());
    for (own, check) in
        checks.flat_map(|(own, domain)| domain.checks.iter().map(move |check| (own, check)))
    {
        // `VALUE` has the collation of the base type, and not that of the domain.
        let base = own.as_domain().map(|domain| domain.base);
        let collation = base.and_then(|base| collation_of(binder.context, base));
        super::collation::declare(binder, id, collation.as_ref());
        let bind = |binder: &mut Binder<'_>| condition(binder, &check.condition, id, data_type);
        let condition = as_owner(binder, own, |binder| {
            binder.nested(|binder| resolve::unresolved(binder, bind))
        })?;
        if shared.is_some() && condition.any(|part| matches!(part, Expr::With(..))) {
            return Err(Failure::unsupported(
                "a cast of this expression to this domain",
            ));
        }
        let is_value = |part: &Expr| matches!(part, Expr::Column { id: own, .. } if *own == id);
        let condition = condition.replace(&|part| is_value(part).then(|| value.clone()));
        arguments.extend([binder.copy(&condition)?, text(&check.name)]);
    }
    binder.definition.restore_resolutions(resolutions);
    Ok(with_shared(
        shared,
        call(&DOMAIN_CHECK, arguments, data_type),
    ))
}

/// Runs `bind` for a constraint or the default of a domain, so that a schema change lends it no privileges (S3).
pub(super) fn as_owner<'a>(
    binder: &mut Binder<'a>,
    domain: &UserType,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<Expr>,
) -> Result<Expr> {
    binder.statement.routines.authors.push(domain.access.owner);
    let around = std::mem::replace(&mut binder.source.is_in_definition, true);
    let bound = bind(binder);
    binder.source.is_in_definition = around;
    binder.statement.routines.authors.pop();
    with_owner(binder, bound?, domain)
}

/// Gives the calls in a constraint or a default of a domain its owner, so that a schema change does not run them with more
/// privileges than that role has (S3). A built-in function cannot run as another role. So if it has side effects, such a
/// schema change fails with 42501.
fn with_owner(binder: &Binder<'_>, e: Expr, domain: &UserType) -> Result<Expr> {
    let (context, owner) = (binder.context, domain.access.owner);
    if !(e.calls_routine() || e.has_effects()) || context.catalog.authority(owner).is_superuser {
        return Ok(e);
    }
    let who = context.catalog.who();
    let lends_privileges = context.session.inputs.schema_change_us.is_some()
        && binder.statement.effects.is_statement
        && who.role != owner
        && domain.access.is_owned_by(&who);
    e.transform(&mut |mut part| {
        if let Expr::Routine { callee, .. } = &mut part {
            Arc::make_mut(callee).domain_owner = Some(owner);
        }
        match &part {
            Expr::Volatile { function, .. } if lends_privileges && part.has_effects() => {
                let message = format!(
                    "domain {} of another role cannot call {} in a schema change",
                    domain.name, function.name
                );
                Err(Failure::new(SqlState::InsufficientPrivilege, message)
                    .with_hint("Run the statement as the owner of the domain."))
            }
            _ => Ok(part),
        }
    })
}

/// Returns the domain itself if it has a default, or else the underlying domain from which it inherits one.
pub(super) fn with_default(
    context: &BindContext<'_>,
    domain: Option<CollectionId>,
) -> Result<Option<Arc<UserType>>> {
    let chain = domain.map(|id| domain_chain(context, id)).transpose()?;
    let has_default =
        |own: &Arc<UserType>| own.as_domain().is_some_and(|own| own.default.is_some());
    Ok(chain.unwrap_or_default().into_iter().rfind(has_default))
}

/// Returns a check condition for each column whose type is or contains a domain. On a violation, the condition raises an error
/// instead of returning false.
pub(super) fn checks(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
) -> Result<Vec<(String, Expr)>> {
    let mut conditions = Vec::new();
    for ((_, column), named) in collection.shown().zip(&relation.columns) {
        let value = Expr::column(named.id, named.data_type);
        let checked = in_column(binder, value, column.declared())?;
        if !matches!(checked, Expr::Column { .. }) {
            conditions.push((column.name.clone(), evaluated(checked)));
        }
    }
    Ok(conditions)
}

/// Removes from the `conditions` of an `UPDATE` the [`checks`] of the columns that keep their values. These may violate a
/// `NOT VALID` constraint.
pub(super) fn keep_of_assigned(
    conditions: &mut Vec<(String, Expr)>,
    table: &Collection,
    assigned: &[usize],
) {
    let is_kept = |at: usize| !assigned.contains(&at) && !table.columns[at].is_generated;
    let of_domains = conditions.split_off(table.checks.len()).into_iter();
    conditions.extend(of_domains.filter(|(name, _)| !table.column(name).is_some_and(is_kept)));
}

/// Whether the values of a type are rows of a table or a view, or arrays of them.
pub(super) fn is_of_relation(of: DataType) -> bool {
    matches!(of.element_or_self(), DataType::Record(row) if !row.is_composite() && !row.is_anonymous())
}
