//! Infers the arbiter indexes of an ON CONFLICT clause.
//!
//! The clause names columns and expressions. A unique index matches if it has exactly these, in any
//! order. A partial index matches only if its condition follows from the clause's.

use std::cmp::Ordering;
use std::sync::Arc;

use nodedb_expr::coercion::{is_integer, is_lossless};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::name::schema_and_name;

use nodedb_planner::access::expression_index::partial;
use nodedb_sql::extension::{self, Arbiter};
use nodedb_types::numeric::Numeric;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result, SqlState, Value};
use sqlparser::ast;

use crate::bind::name::{NamedRelation, Scope, fold_case};
use crate::bind::{Binder, collation, define, variable};

/// What stands behind ON CONFLICT.
struct Target {
    elements: Vec<Expr>,
    /// Terms that are all true.
    condition: Vec<Expr>,
}

/// Infers the arbiters of an `ON CONFLICT` target. Returns whether the primary key matches, and the unique indexes that
/// match.
pub(super) fn infer(
    binder: &mut Binder<'_>,
    written: &super::Target,
    unique: Vec<Arc<Index>>,
    target: &ast::ConflictTarget,
) -> Result<(bool, Vec<Arc<Index>>)> {
    let (scan, relation) = (&written.scan, &written.relation);
    let collection = &scan.collection;
    let mut target = match extension::arbiter(target) {
        Arbiter::Constraint(name) => {
            return constraint(collection, unique, &schema_and_name(name)?.1);
        }
        Arbiter::Columns(names) => {
            let names: Vec<_> = names.iter().cloned().map(ast::Expr::Identifier).collect();
            conflict_elements(binder, names.iter().collect(), None, relation)?
        }
        Arbiter::Index(elements, condition) => {
            conflict_elements(binder, elements, condition, relation)?
        }
    };
    for e in target.elements.iter_mut().chain(&mut target.condition) {
        *e = crate::bind::mask::with_plain_columns(e.clone(), scan);
    }
    let column = |at: &usize| {
        let data_type = collection.columns[*at].data_type;
        Expr::column(scan.columns[*at], data_type)
    };
    let by_key = collection.has_key() && {
        let key: Vec<Expr> = collection.key.iter().map(column).collect();
        are_same(&key, &target.elements)
    };
    let mut indexes = Vec::new();
    for index in unique {
        let element = |at: &usize| {
            let mut computed = scan.computed.iter();
            let held = computed.find(|(id, _)| *id == scan.columns[*at]);
            match held {
                None => column(at),
                Some((_, held)) => match partial(held).filter(|_| index.condition.is_some()) {
                    Some((_, expression)) => expression.clone(),
                    None => held.clone(),
                },
            }
        };
        let elements = index.columns.iter().map(element);
        let elements = Vec::from_iter(elements.map(|e| collation::without_key(&e).clone()));
        if !are_same(&elements, &target.elements) {
            continue;
        }
        let condition = match &index.condition {
            Some(condition) => {
                define::over(binder, collection, &written.table, condition)?.conjuncts()
            }
            None => Vec::new(),
        };
        if condition
            .into_iter()
            .all(|term| follows(&target.condition, &plain(term)))
        {
            indexes.push(index);
        }
    }
    if by_key || !indexes.is_empty() {
        Ok((by_key, indexes))
    } else {
        Err(Failure::new(
            SqlState::InvalidColumnReference,
            "there is no unique or exclusion constraint matching the ON CONFLICT specification",
        ))
    }
}

/// Notes that the statement reads the columns at the table positions `columns`, as if its target had listed them. The
/// arbiter finds rows by their values, so the statement needs `SELECT` on them.
pub(super) fn note_columns<'c>(
    binder: &mut Binder<'_>,
    written: &super::Target,
    columns: impl Iterator<Item = &'c usize>,
) {
    let scan = &written.scan;
    for at in columns {
        let computed = (scan.computed.iter()).filter(|(id, _)| *id == scan.columns[*at]);
        let inputs = computed.flat_map(|(_, e)| e.columns());
        for at in inputs.filter_map(|(id, _)| scan.position(id)).chain([*at]) {
            let name = &scan.collection.columns[at].name;
            let named = (written.relation.columns.iter()).filter(|own| own.name == *name);
            binder.statement.permissions.names_all(named);
        }
    }
}

fn conflict_elements(
    binder: &mut Binder<'_>,
    elements: Vec<&ast::Expr>,
    condition: Option<&ast::Expr>,
    relation: &NamedRelation,
) -> Result<Target> {
    let mut target = Target {
        elements: Vec::new(),
        condition: Vec::new(),
    };
    for element in elements {
        if let ast::Expr::Identifier(name) = element
            && let Some(column) = relation.columns.iter().find(|c| c.name == fold_case(name))
        {
            binder.statement.permissions.names(column.id);
            target.elements.push(binder.value_of(column, false));
            continue;
        }
        let element = over(binder, relation, element)?;
        let element = binder.resolve_unknown(element)?;
        target
            .elements
            .push(collation::without_key(&element).clone());
    }
    if let Some(condition) = condition {
        let terms = over(binder, relation, condition)?.conjuncts();
        target.condition = terms.into_iter().map(plain).collect();
    }
    Ok(target)
}

/// Binds an expression of the clause, in which the table goes by its alias.
fn over(binder: &mut Binder<'_>, relation: &NamedRelation, written: &ast::Expr) -> Result<Expr> {
    let mut own = relation.clone();
    own.scan = None;
    binder.levels.scopes.push(Scope {
        relations: vec![own],
        merged: Vec::new(),
    });
    binder.statement.routines.is_of_statement = true;
    let bound = binder.of_row(false, |b| {
        variable::without_variables(b, |b| b.expr(written))
    });
    binder.statement.routines.is_of_statement = false;
    binder.levels.scopes.pop();
    bound
}

/// Removes the casts between exact numbers that only widen them, and the trailing zeros of constants. A restored index has
/// the condition `price > (0)::numeric`, where a statement says `price > 0`. The result is only compared, never evaluated.
fn without_precision(e: Expr) -> Expr {
    let is_exact = |of: DataType| is_integer(of) || matches!(of, DataType::Numeric(_));
    let simplify = &mut |part: Expr| {
        Ok::<_, !>(match part {
            Expr::Cast {
                operand,
                to: to @ DataType::Numeric(size),
                ..
            } if is_exact(operand.data_type())
                && (size.is_none() || is_lossless(operand.data_type(), to)) =>
            {
                *operand
            }
            Expr::Constant(value, of) if is_exact(of) && !value.is_null() => {
                let mut digits = String::new();
                nodedb_types::text::format(&value, &mut digits);
                if digits.contains('.') {
                    digits.truncate(digits.trim_end_matches('0').trim_end_matches('.').len());
                }
                Expr::Constant(Value::Text(digits), DataType::Numeric(None))
            }
            other => other,
        })
    };
    let Ok(simplified) = e.transform(simplify);
    simplified
}

/// Brings a term into the form in which terms are compared. `a = true` becomes `a`, and `a = false` becomes `NOT a`.
fn plain(term: Expr) -> Expr {
    let term = without_precision(term);
    let Expr::Compare(op @ (CompareOp::Eq | CompareOp::NotEq), value, other) = &term else {
        return term;
    };
    match other.constant() {
        Some(Value::Bool(is)) if *is == (*op == CompareOp::Eq) => (**value).clone(),
        Some(Value::Bool(_)) => (**value).clone().negate(),
        _ => term,
    }
}

/// Whether `term` is true for all rows that satisfy the terms `known`.
fn follows(known: &[Expr], term: &Expr) -> bool {
    let implies = |given: &Expr| match (given, term) {
        (Expr::Compare(_, value, _) | Expr::InList(value, _), Expr::Not(test)) => {
            matches!(&**test, Expr::IsNull(tested) if tested.is_equivalent(value))
        }
        (Expr::Compare(CompareOp::Eq, value, item), Expr::InList(tested, list)) => {
            tested.is_equivalent(value) && has(list, item)
        }
        (Expr::InList(value, items), Expr::InList(tested, list)) => {
            tested.is_equivalent(value) && items.iter().all(|item| has(list, item))
        }
        (Expr::Compare(given, value, bound), Expr::Compare(wanted, tested, limit)) => {
            tested.is_equivalent(value)
                && is_narrower((*given, bound.as_ref()), (*wanted, limit.as_ref()))
        }
        _ => false,
    };
    match term {
        _ if has(known, term) => true,
        Expr::Or(terms) => terms.iter().any(|term| follows(known, term)),
        _ => known.iter().any(implies),
    }
}

/// Whether a comparison with an exact number implies another one, as `> 1` implies `> 0`. Both have the form of [`plain`].
fn is_narrower((given, bound): (CompareOp, &Expr), (wanted, limit): (CompareOp, &Expr)) -> bool {
    use CompareOp::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let number = |e: &Expr| match e {
        Expr::Constant(Value::Text(digits), DataType::Numeric(None)) => Numeric::parse(digits).ok(),
        _ => None,
    };
    let (Some(bound), Some(limit)) = (number(bound), number(limit)) else {
        return false;
    };
    match bound.cmp(&limit) {
        Ordering::Greater => matches!((given, wanted), (Eq | Gt | GtEq, Gt | GtEq | NotEq)),
        Ordering::Less => matches!((given, wanted), (Eq | Lt | LtEq, Lt | LtEq | NotEq)),
        Ordering::Equal => matches!(
            (given, wanted),
            (Eq | Gt, GtEq) | (Eq | Lt, LtEq) | (Gt | Lt, NotEq)
        ),
    }
}

fn has(all: &[Expr], one: &Expr) -> bool {
    all.iter().any(|other| other.is_equivalent(one))
}

fn are_same(one: &[Expr], other: &[Expr]) -> bool {
    one.iter().all(|e| has(other, e)) && other.iter().all(|e| has(one, e))
}

fn constraint(
    collection: &Collection,
    unique: Vec<Arc<Index>>,
    name: &str,
) -> Result<(bool, Vec<Arc<Index>>)> {
    if collection.has_key() && name == collection.key_name() {
        return Ok((true, Vec::new()));
    }
    let is_named = |i: &Arc<Index>| *i.name == *name && i.unique.is_some_and(|u| u.is_constraint);
    match unique.into_iter().find(is_named) {
        Some(index) => Ok((false, vec![index])),
        None => Err(no_constraint(name, &collection.name)),
    }
}

pub(super) fn no_constraint(name: &str, table: &RelationName) -> Failure {
    let message = format!("constraint \"{name}\" for table \"{table}\" does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}
