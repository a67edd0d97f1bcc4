//! Defaults, generated columns and CHECK constraints. They are stored as text and bound again for each
//! statement that writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::relative_time::is_relative;
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_sql::parse;
use nodedb_sql::stored::stored_expression;
use nodedb_types::access::Condition;
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::TimeZone;
use nodedb_types::text::{Style, parse_in};
use nodedb_types::{Collection, Column, DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;

use super::derived::is_fixed;
use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope};
use super::resolution::{self, policy_resolutions};
use super::resolve::{self, Resolver};
use super::{Binder, domain, policy, style, variable};
use crate::context::BindContext;

/// Validates the defaults, generated columns and CHECK constraints of a new or altered collection. `before` is its previous
/// definition. An expression that is not allowed fails with the same SQLSTATE as in PostgreSQL.
pub fn check_definitions(
    collection: &Arc<Collection>,
    before: Option<&Collection>,
    context: &BindContext<'_>,
) -> Result<()> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_row_expression = true;
    for target in 0..collection.columns.len() {
        let default = default_of(&mut binder, collection, target)?;
        if default.has_subquery() {
            return Err(Failure::unsupported("a subquery in a DEFAULT expression"));
        }
    }
    let (_, relation) = binder.collection(collection.clone(), None)?;
    checks_of(&mut binder, collection, &relation)?;
    check_generated(collection, before, context)?;
    if binder.statement.parameters.types.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::UndefinedParameter,
            "there is no parameter $1",
        ))
    }
}

/// Checks that the stored condition of a row policy can still be bound.
pub fn check_policy(
    collection: &Arc<Collection>,
    condition: &Condition,
    context: &BindContext<'_>,
) -> Result<()> {
    let mut binder = Binder::new(context, &[]);
    let (scan, _) = scan_of(&mut binder, collection)?;
    policy::stored_policy(&mut binder, collection, &scan.columns, condition)?;
    Ok(())
}

/// Binds the condition of a new row policy, and returns it with resolved names. A condition that is not allowed fails with
/// the same SQLSTATE as in PostgreSQL.
pub fn policy_condition(
    collection: &Arc<Collection>,
    written: &ast::Expr,
    context: &BindContext<'_>,
) -> Result<Condition> {
    stored_expression(written)?;
    // The table's own columns need their table's name only in subqueries.
    for qualifies_from in [Some(2), None] {
        let mut binder = Binder::new(context, &[]);
        let (scan, _) = scan_of(&mut binder, collection)?;
        binder.source.reads.clear();
        binder.definition.begin().resolver = Some(Resolver::qualifying(qualifies_from));
        let bound = policy::new_policy(&mut binder, collection, &scan.columns, written)?;
        let is_temporary = |(name, _): &(RelationName, usize)| name.is_temporary();
        if !collection.name.is_temporary() && binder.source.reads.iter().any(is_temporary) {
            return Err(Failure::unsupported(
                "a temporary table in a policy of a permanent table",
            ));
        }
        if !binder.statement.parameters.types.is_empty() {
            return Err(Failure::new(
                SqlState::UndefinedParameter,
                "there is no parameter $1",
            ));
        }
        if bound.sequence_calls() > 0 {
            return Err(Failure::unsupported(
                "calling a sequence function in a policy",
            ));
        }
        let condition = Condition {
            text: binder.definition.take_edits().text(written),
            reads: binder.source.reads,
        };
        let mut binder = resolution::recording(context);
        let (scan, _) = scan_of(&mut binder, collection)?;
        binder.definition.begin().resolver = Some(Resolver::qualifying(qualifies_from));
        policy::new_policy(&mut binder, collection, &scan.columns, written)?;
        if policy_resolutions(collection, &condition, context).ok()
            == binder.definition.take_resolutions()
        {
            return Ok(condition);
        }
    }
    Err(Failure::unsupported(
        "a policy whose names cannot be stored unambiguously",
    ))
}

/// Validates the expression that computes a column's new values in `ALTER COLUMN … TYPE`. Returns true if it is volatile or
/// calls a routine, so that equal rows may get different values.
pub fn check_transform(
    collection: &Arc<Collection>,
    expression: &str,
    context: &BindContext<'_>,
) -> Result<bool> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = scan_of(&mut binder, collection)?;
    let value = over(&mut binder, collection, &relation, expression)?;
    if value.has_subquery() {
        Err(Failure::unsupported("a subquery in a transform expression"))
    } else {
        Ok(value.is_volatile() || value.calls_routine())
    }
}

/// The columns that a collection's CHECK constraints and generated columns read.
#[derive(Debug, PartialEq, Eq)]
pub struct Reads {
    /// For each CHECK constraint of the table, the positions of the columns that it reads.
    pub checks: Vec<BTreeSet<usize>>,
    /// The columns that each generated column reads, keyed by the position of the generated column.
    pub generated: BTreeMap<usize, BTreeSet<usize>>,
}

/// Returns the columns that a collection's CHECK constraints and generated columns read.
pub fn reads_of(collection: &Arc<Collection>, context: &BindContext<'_>) -> Result<Reads> {
    let mut binder = Binder::new(context, &[]);
    let (scan, relation) = scan_of(&mut binder, collection)?;
    let checks = checks_of(&mut binder, collection, &relation)?.into_iter();
    let generated = generated_as_written(&mut binder, collection, &relation)?.into_iter();
    Ok(Reads {
        checks: checks.map(|(_, e)| read_by(&e, &scan)).collect(),
        generated: generated.map(|(at, e)| (at, read_by(&e, &scan))).collect(),
    })
}

/// Returns the types of the literals in a table's definition, to detect whether altering a column changes them. For
/// example, the literal in `a > '1'` takes the type of `a`.
///
/// The result is `[types in CHECK constraints, types in generated columns and indexes]`, each in order of appearance.
/// `conditions` are the `WHERE` clauses of the table's partial indexes.
pub fn literal_types(
    collection: &Arc<Collection>,
    conditions: &[String],
    context: &BindContext<'_>,
) -> Result<[Vec<DataType>; 2]> {
    fn types<T>(expressions: Vec<(T, Expr)>) -> Vec<DataType> {
        let mut types = Vec::new();
        for (_, e) in expressions {
            e.visit(&mut |part| match part {
                Expr::Constant(value, data_type) if !value.is_null() => types.push(*data_type),
                _ => {}
            });
        }
        types
    }
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = scan_of(&mut binder, collection)?;
    let checks = types(checks_of(&mut binder, collection, &relation)?);
    let mut indexed = generated_as_written(&mut binder, collection, &relation)?;
    for condition in conditions {
        indexed.push((0, over(&mut binder, collection, &relation, condition)?));
    }
    Ok([checks, types(indexed)])
}

/// Returns the positions of the columns of `collection` that the SQL text `expression` refers to.
pub fn reads_in(
    collection: &Arc<Collection>,
    expression: &str,
    context: &BindContext<'_>,
) -> Result<BTreeSet<usize>> {
    let mut binder = Binder::new(context, &[]);
    let (scan, relation) = scan_of(&mut binder, collection)?;
    Ok(read_by(
        &over(&mut binder, collection, &relation, expression)?,
        &scan,
    ))
}

pub(super) fn read_by(e: &Expr, scan: &Scan) -> BTreeSet<usize> {
    let columns = e.columns().into_iter();
    columns.filter_map(|(id, _)| scan.position(id)).collect()
}

/// Returns the result type of the SQL text `expression`, which may refer to the columns of `collection`.
pub fn type_over(
    collection: &Arc<Collection>,
    expression: &str,
    context: &BindContext<'_>,
) -> Result<DataType> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = scan_of(&mut binder, collection)?;
    let bound = over(&mut binder, collection, &relation, expression)?;
    Ok(binder.resolve_unknown(bound)?.data_type())
}

/// Returns the collation of the SQL text `expression` over the columns of `collection`, unless that is the default.
pub fn collation_over(
    collection: &Arc<Collection>,
    expression: &str,
    context: &BindContext<'_>,
) -> Result<Option<String>> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = scan_of(&mut binder, collection)?;
    let bound = over(&mut binder, collection, &relation, expression)?;
    Ok(super::collation::common_name(&binder.statement, [&bound]))
}

/// Refuses generated columns that depend on anything but the row's own values. Columns that are unchanged from `before` are
/// not checked again.
pub(super) fn check_generated(
    collection: &Arc<Collection>,
    before: Option<&Collection>,
    context: &BindContext<'_>,
) -> Result<()> {
    if !collection.columns.iter().any(|column| column.is_generated) {
        return Ok(());
    }
    let bind = |offset| {
        let mut session = context.session.clone();
        session.inputs.style.zone = TimeZone::of_offset(offset);
        let context = BindContext {
            catalog: context.catalog.clone(),
            session: &session,
            text: context.text,
        };
        let mut binder = Binder::new(&context, &[]);
        binder.definition.begin().is_row_expression = true;
        let (scan, relation) = scan_of(&mut binder, collection)?;
        let mut generated = Vec::new();
        for (at, column) in collection.columns.iter().enumerate() {
            binder.statement.has_passing_constants = false;
            let Some(e) = generated_at(&mut binder, collection, &relation, at)? else {
                continue;
            };
            let reads = read_by(&e, &scan).into_iter().chain([at]);
            let mut involved = reads.map(|at| &collection.columns[at]);
            if before.is_some_and(|before| involved.all(|own| has_same(before, own))) {
                continue;
            }
            if binder.statement.has_passing_constants {
                return Err(not_immutable(column));
            }
            generated.push((at, e));
        }
        Ok((generated, scan))
    };
    let (here, scan) = bind(3600)?;
    // What another time zone gives is not written down.
    let (there, _) = bind(7200)?;
    for ((at, e), (_, elsewhere)) in here.iter().zip(&there) {
        let column = &collection.columns[*at];
        let refused =
            |message: String| Err(Failure::new(SqlState::InvalidObjectDefinition, message));
        if e.has_subquery() {
            return Err(Failure::unsupported("a subquery in a generated column"));
        }
        if e != elsewhere || e.any(|part| !is_fixed(part)) {
            return Err(not_immutable(column));
        }
        let reads = read_by(e, &scan).into_iter();
        let mut generated = reads.filter(|read| collection.columns[*read].is_generated);
        if let Some(read) = generated.next().filter(|_| !column.is_hidden) {
            let name = &collection.columns[read].name;
            return refused(format!(
                "cannot use generated column \"{name}\" in column generation expression"
            ));
        }
    }
    Ok(())
}

/// Whether a table has a column of the same name and type, whose values come about in the same way.
fn has_same(table: &Collection, column: &Column) -> bool {
    table.columns.iter().any(|own| {
        (&own.name, own.data_type, own.is_generated)
            == (&column.name, column.data_type, column.is_generated)
            && (!own.is_generated || own.default == column.default)
    })
}

fn not_immutable(column: &Column) -> Failure {
    let message = if column.is_hidden {
        "functions in index expression must be marked IMMUTABLE"
    } else {
        "generation expression is not immutable"
    };
    Failure::new(SqlState::InvalidObjectDefinition, message)
}

/// Whether the default of the column at position `target` can differ from row to row. It can if it is volatile, like
/// `random()`, or calls a user-defined function that is not inlined.
pub fn is_default_volatile(
    collection: &Collection,
    target: usize,
    context: &BindContext<'_>,
) -> Result<bool> {
    let default = default_of(&mut Binder::new(context, &[]), collection, target)?;
    Ok(default.is_volatile() || default.calls_routine())
}

/// Refuses a literal whose value would differ in another session or on another day, such as `'now'`. Most of them have been
/// replaced before ([`super::fixed`]).
pub(super) fn check_lasts(text: &str, data_type: DataType) -> Result<()> {
    if is_relative(text, data_type) {
        return Err(
            Failure::unsupported(format!("'{text}' in the definition of a table"))
                .with_hint("Use now() or current_date, which are computed for each row."),
        );
    }
    if !matches!(data_type, DataType::TimestampTz | TIMETZ) {
        return Ok(());
    }
    let read = |offset| {
        parse_in(
            text,
            &data_type,
            &Style::in_zone(TimeZone::of_offset(offset)),
        )
        .ok()
    };
    if read(0) == read(3600) {
        return Ok(());
    }
    Err(Failure::unsupported(format!(
        "a {} literal without a time zone in the definition of a table",
        data_type.catalog_name()
    ))
    .with_hint(format!("Write the time zone as well, such as '{text}+00'.")))
}

/// Returns the default expression of the column `target`, for a statement that gives it no value.
pub(super) fn default_of(
    binder: &mut Binder<'_>,
    collection: &Collection,
    target: usize,
) -> Result<Expr> {
    let column = &collection.columns[target];
    let inherits = column.default.is_none() && !column.is_domain_array;
    let domain = domain::with_default(binder.context, column.domain.filter(|_| inherits))?;
    let inherited = || domain.as_ref()?.as_domain()?.default.as_ref();
    let given = column.default.as_ref().or_else(inherited);
    // A generated one is computed when the rest of the row is known.
    let Some(text) = given.filter(|_| !column.is_generated) else {
        return Ok(Expr::Constant(Value::Null, column.data_type));
    };
    if let Some(known) = binder.statement.defaults.get(&(collection.id, target)) {
        return Ok(known.clone());
    }
    let bound = resolve::unresolved(binder, |binder| {
        let bound = match &domain {
            Some(own) => domain::as_owner(binder, own, |binder| stored_default(binder, text))?,
            None => stored_default(binder, text)?,
        };
        binder.assigned(collection, target, bound)
    })?;
    let place = (collection.id, target);
    binder.statement.defaults.insert(place, bound.clone());
    Ok(bound)
}

/// Parses and binds the stored default of a column or a domain, without casting it to the target type.
pub(super) fn stored_default(binder: &mut Binder<'_>, text: &str) -> Result<Expr> {
    let written = parse::expression(text)?;
    binder.levels.scopes.push(Scope::default());
    // It is kept with names that do not depend on who reads them.
    let path = std::mem::take(&mut binder.source.path);
    let around = std::mem::replace(&mut binder.source.is_of_table, true);
    let bound = variable::without_variables(binder, |binder| binder.expr(&written));
    binder.source.is_of_table = around;
    binder.source.path = path;
    binder.levels.scopes.pop();
    // No column is in scope, so each reference to one is a name that does not exist.
    bound.map_err(|failure| match failure.code() {
        SqlState::UndefinedColumn => {
            Failure::unsupported("a column reference in a DEFAULT expression")
        }
        _ => failure,
    })
}

pub(super) fn scan_of(
    binder: &mut Binder<'_>,
    collection: &Arc<Collection>,
) -> Result<(Scan, NamedRelation)> {
    match binder.collection(collection.clone(), None)? {
        (Rel::Scan(scan), relation) => Ok((scan, relation)),
        _ => Err(Failure::internal("a collection that is no scan")),
    }
}

/// Parses and binds an expression that may refer only to the columns of a collection.
pub(super) fn over(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
    text: &str,
) -> Result<Expr> {
    let written = parse::expression(text)?;
    resolve::unresolved(binder, |binder| {
        over_tree(binder, collection, relation, &written)
    })
}

/// Runs `bind` for a check, a generated column or an index of `table`. A schema change then inlines only the functions
/// that the table's owner may call (S3).
fn as_rule<'a>(
    binder: &mut Binder<'a>,
    table: &Collection,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<Expr>,
) -> Result<Expr> {
    binder.statement.routines.authors.push(table.access.owner);
    let around = std::mem::replace(&mut binder.source.is_of_table, true);
    let bound = binder.of_row(false, bind);
    binder.source.is_of_table = around;
    binder.statement.routines.authors.pop();
    bound
}

/// Binds an already parsed expression that may refer only to the columns of a collection.
pub(super) fn over_tree(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
    written: &ast::Expr,
) -> Result<Expr> {
    in_own_scope(binder, collection, relation, |b| {
        as_rule(b, collection, |b| b.defining(relation, |b| b.expr(written)))
    })
}

/// Runs `bind` with only the collection in sight. An alias of the client could otherwise capture the field `a.b` (S3).
fn in_own_scope<'a>(
    binder: &mut Binder<'a>,
    collection: &Collection,
    relation: &NamedRelation,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<Expr>,
) -> Result<Expr> {
    binder.seeing(0, |binder| {
        binder.levels.scopes.push(own_scope(collection, relation));
        let bound = bind(binder);
        binder.levels.scopes.pop();
        bound
    })
}

/// Binds the expressions of a collection's generated columns over the columns of `relation`. Returns each with its
/// column's position. None of them reads a generated column: the expression of an index computes that column again.
pub(super) fn generated_of(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
) -> Result<Vec<(usize, Expr)>> {
    let generated = generated_as_written(binder, collection, relation)?;
    let is_hidden = |at: usize| collection.columns[at].is_hidden;
    if generated.iter().all(|(at, _)| !is_hidden(*at)) {
        return Ok(generated);
    }
    let mut shown = BTreeMap::new();
    for (at, e) in generated.iter().filter(|(at, _)| !is_hidden(*at)) {
        let name = &collection.columns[*at].name;
        let own = relation.columns.iter().find(|own| own.name == *name);
        shown.extend(own.map(|own| (own.id, e.clone())));
    }
    let computed = |part: &Expr| match part {
        Expr::Column { id, .. } => shown.get(id).cloned(),
        _ => None,
    };
    let inlined = |(at, e): (usize, Expr)| {
        if is_hidden(at) && !shown.is_empty() {
            (at, e.replace(&computed))
        } else {
            (at, e)
        }
    };
    Ok(generated.into_iter().map(inlined).collect())
}

/// Like [`generated_of`], but the expression of an index may read a generated column.
fn generated_as_written(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
) -> Result<Vec<(usize, Expr)>> {
    let mut generated = Vec::new();
    for at in 0..collection.columns.len() {
        let bound = generated_at(binder, collection, relation, at)?;
        generated.extend(bound.map(|bound| (at, bound)));
    }
    Ok(generated)
}

/// The expression of one column, if it is generated.
fn generated_at(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
    at: usize,
) -> Result<Option<Expr>> {
    let column = &collection.columns[at];
    let (true, Some(text)) = (column.is_generated, &column.default) else {
        return Ok(None);
    };
    let bound = style::in_default_formats(binder, |binder| {
        let bound = over(binder, collection, relation, text)?;
        binder.assigned(collection, at, bound)
    });
    bound.map(Some)
}

/// Binds the expressions of a collection's hidden generated columns, on which expression indexes are built. `all` lists
/// the collection's columns as the statement sees them.
///
/// The scan of a cold table computes these columns, because its files lack them. It cannot call routines, so expressions
/// with such calls are left out, and the planner never reads their columns.
pub(super) fn computed_of(
    binder: &mut Binder<'_>,
    collection: &Collection,
    all: &[NamedColumn],
) -> Result<Vec<(ColumnId, Expr)>> {
    let is_computed = |at: &usize| {
        let column = &collection.columns[*at];
        column.is_hidden && column.is_generated
    };
    if !(0..all.len()).any(|at| is_computed(&at)) {
        return Ok(Vec::new());
    }
    // By their own names, whatever the statement or a view calls them.
    let own = collection.shown().map(|(at, _)| all[at].clone());
    let mut own = named(collection.name.to_string(), own.collect(), None)?;
    own.document = collection.document().map(|at| all[at].id);
    let generated = binder
        .of_row(true, |b| generated_as_written(b, collection, &own))?
        .into_iter();
    let is_available = |e: &Expr| !collection.is_cold() || !e.calls_routine();
    let computed = generated.filter(|(at, e)| is_computed(at) && is_available(e));
    Ok(computed.map(|(at, e)| (all[at].id, e)).collect())
}

/// Binds the CHECK constraints of a collection over the columns of `relation`. Returns each with its name.
pub(super) fn checks_of(
    binder: &mut Binder<'_>,
    collection: &Collection,
    relation: &NamedRelation,
) -> Result<Vec<(String, Expr)>> {
    let mut conditions = Vec::with_capacity(collection.checks.len());
    for check in &collection.checks {
        let written = parse::expression(&check.condition)?;
        let condition = |b: &mut Binder<'_>| b.check_condition(&written);
        let bound = in_own_scope(binder, collection, relation, |b| {
            b.defining(relation, |b| as_rule(b, collection, condition))
        })?;
        if bound.has_subquery() {
            return Err(Failure::unsupported("a subquery in a check constraint"));
        }
        if bound.sequence_calls() > 0 {
            return Err(Failure::unsupported(
                "calling a sequence function in a check constraint",
            ));
        }
        debug_assert_eq!(bound.data_type(), DataType::Bool);
        conditions.push((check.name.clone(), bound));
    }
    conditions.extend(domain::checks(binder, collection, relation)?);
    Ok(conditions)
}

/// Where expressions of a definition are bound, which know the collection by its own name.
pub(super) fn own_scope(collection: &Collection, relation: &NamedRelation) -> Scope {
    let mut own = relation.clone();
    own.name = collection.name.to_string();
    own.scan = None;
    Scope {
        relations: vec![own],
        merged: Vec::new(),
    }
}
