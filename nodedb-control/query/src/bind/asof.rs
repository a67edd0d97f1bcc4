//! `ASOF JOIN`: each row of the left side with the row of the right side that is nearest in time.
//!
//! The condition is made of equalities and of one comparison of times. `a.t >= b.t` asks for the last row of `b` that is
//! not after the row of `a`; `<=` asks for the first one that is not before it; `>` and `<` leave equal times out.
//!
//! It is put together from other operators, whose costs grow with the rows and not with the pairs of rows:
//!
//! 1. the rows of both sides are sorted together by the equal values and the time; a running maximum over the times of
//!    the right side gives each left row the time of its match;
//! 2. that time joins the right side, of whose rows with equal values and times one counts.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{
    AggregateKind, ColumnId, JoinKind, Rel, SetKind, SortKey, WindowCall, WindowKind,
};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::name::Scope;
use super::state::Statement;

/// Returns the join kind, left or inner, of an `ASOF JOIN`. `condition` is the internal `MATCH_CONDITION` clause that
/// carries the kind through the SQL parser.
pub(super) fn kind(condition: &ast::Expr) -> Result<JoinKind> {
    if let Some(is_left) = nodedb_sql::extension::is_left_asof(condition) {
        return Ok(if is_left {
            JoinKind::Left
        } else {
            JoinKind::Inner
        });
    }
    Err(Failure::unsupported("MATCH_CONDITION")
        .with_hint("Put the comparison of the times into the ON clause."))
}

/// A term of the condition with its left side's operand first.
struct Term {
    op: CompareOp,
    left: Expr,
    right: Expr,
}

fn is_over(e: &Expr, columns: &[(ColumnId, DataType)]) -> bool {
    let used = e.columns();
    !e.has_subquery()
        && used
            .iter()
            .all(|(id, _)| columns.iter().any(|(own, _)| own == id))
}

fn term(e: &Expr, left: &Rel, right: &Rel) -> Option<Term> {
    let Expr::Compare(op, a, b) = e else {
        return None;
    };
    let (left, right) = (left.columns(), right.columns());
    if is_over(a, &left) && is_over(b, &right) {
        return Some(Term {
            op: *op,
            left: (**a).clone(),
            right: (**b).clone(),
        });
    }
    (is_over(b, &left) && is_over(a, &right)).then(|| Term {
        op: op.flipped(),
        left: (**b).clone(),
        right: (**a).clone(),
    })
}

fn key(expr: Expr, descending: bool) -> SortKey {
    SortKey {
        expr,
        descending,
        nulls_first: false,
    }
}

fn window(
    kind: WindowKind,
    arguments: Vec<Expr>,
    partition: Vec<Expr>,
    order: Vec<SortKey>,
    returns: DataType,
) -> WindowCall {
    WindowCall {
        kind,
        arguments,
        filter: None,
        partition,
        order,
        frame: None,
        returns,
    }
}

/// Detaches the relations in a scope from their table scans, because table indexes cannot be used on the output columns of
/// an `ASOF JOIN`.
pub(super) fn without_scans(scope: &mut Scope) {
    for relation in &mut scope.relations {
        relation.scan = None;
    }
}

/// Builds an `ASOF JOIN` from other relational operators. `again` is a second copy of the right side, with its own
/// column ids.
pub(super) fn join(
    statement: &mut Statement,
    kind: JoinKind,
    left: Rel,
    (right, again): (Rel, Rel),
    on: Expr,
) -> Result<Rel> {
    let terms = on.clone().conjuncts();
    let terms: Option<Vec<Term>> = terms.iter().map(|e| term(e, &left, &right)).collect();
    let wrong = || {
        let message = "the condition of an ASOF JOIN must consist of equalities and one comparison of times, each between the left and the right side";
        Failure::new(SqlState::FeatureNotSupported, message)
            .with_hint("Write a condition such as ON a.name = b.name AND a.time >= b.time.")
    };
    let (equal, mut others): (Vec<Term>, Vec<Term>) = terms
        .ok_or_else(wrong)?
        .into_iter()
        .partition(|term| term.op == CompareOp::Eq);
    let Some(time) = others
        .pop()
        .filter(|term| others.is_empty() && term.op != CompareOp::NotEq)
    else {
        return Err(wrong());
    };
    let is_last = matches!(time.op, CompareOp::GtEq | CompareOp::Gt);
    let takes_equal = matches!(time.op, CompareOp::GtEq | CompareOp::LtEq);
    let time_type = time.right.data_type();
    let copies: Vec<(ColumnId, ColumnId)> = right
        .columns()
        .iter()
        .zip(again.columns())
        .map(|((id, _), (copy, _))| (*id, copy))
        .collect();
    let copied = |e: &Expr| {
        e.clone().replace(&|part| match part {
            Expr::Column { id, data_type, .. } => {
                let copy = copies.iter().find(|(known, _)| known == id);
                copy.map(|(_, copy)| Expr::column(*copy, *data_type))
            }
            _ => None,
        })
    };
    let null = |data_type| Expr::Constant(Value::Null, data_type);
    let side = |n| Expr::Constant(Value::Int4(n), DataType::Int4);

    // The rows of both sides: the left one's columns, the equal values, the time, the side, the right one's time.
    let own = left.columns();
    let mut of_left: Vec<Expr> = own.iter().map(|(id, t)| Expr::column(*id, *t)).collect();
    let mut of_right: Vec<Expr> = own.iter().map(|(_, t)| null(*t)).collect();
    for term in &equal {
        of_left.push(term.left.clone());
        of_right.push(copied(&term.right));
    }
    // Among equal times the right side comes first if it counts.
    let sides = if takes_equal { (1, 0) } else { (0, 1) };
    of_left.extend([time.left.clone(), side(sides.0), null(time_type)]);
    of_right.extend([copied(&time.right), side(sides.1), copied(&time.right)]);
    let columns: Vec<(ColumnId, DataType)> = of_left
        .iter()
        .map(|e| (statement.column_id(), e.data_type()))
        .collect();
    let mut project = |input: Rel, expressions: Vec<Expr>| Rel::Project {
        input: Box::new(input),
        expressions: expressions
            .into_iter()
            .map(|e| (statement.column_id(), e))
            .collect(),
    };
    let both = Rel::SetOperation {
        kind: SetKind::Union,
        all: true,
        left: Box::new(project(left, of_left)),
        right: Box::new(project(again, of_right)),
        columns: columns.clone(),
    };
    let at = |n: usize| Expr::column(columns[n].0, columns[n].1);
    let (first, last) = (own.len(), own.len() + equal.len());
    let found = statement.column_id();
    let nearest = if is_last {
        AggregateKind::Max
    } else {
        AggregateKind::Min
    };
    let call = window(
        WindowKind::Aggregate(nearest),
        vec![at(last + 2)],
        (first..last).map(at).collect(),
        vec![key(at(last), !is_last), key(at(last + 1), false)],
        time_type,
    );
    let matched = Rel::Window {
        input: Box::new(both),
        calls: vec![(found, call)],
    };
    let matched = Rel::Filter {
        input: Box::new(matched),
        predicate: Expr::Compare(
            CompareOp::Eq,
            Box::new(at(last + 1)),
            Box::new(side(sides.0)),
        ),
    };
    let nearest = statement.column_id();
    let kept = own.iter().zip(&columns);
    let mut kept: Vec<(ColumnId, Expr)> = kept
        .map(|((id, _), (from, t))| (*id, Expr::column(*from, *t)))
        .collect();
    kept.push((nearest, Expr::column(found, time_type)));
    let matched = Rel::Project {
        input: Box::new(matched),
        expressions: kept,
    };

    let number = statement.column_id();
    let mut same: Vec<Expr> = equal.into_iter().map(|term| term.right).collect();
    same.push(time.right.clone());
    let numbered = window(
        WindowKind::RowNumber,
        Vec::new(),
        same,
        Vec::new(),
        DataType::Int8,
    );
    let right = Rel::Window {
        input: Box::new(right),
        calls: vec![(number, numbered)],
    };
    let is_first = Expr::Compare(
        CompareOp::Eq,
        Box::new(Expr::column(number, DataType::Int8)),
        Box::new(Expr::Constant(Value::Int8(1), DataType::Int8)),
    );
    let is_nearest = Expr::Compare(
        CompareOp::Eq,
        Box::new(Expr::column(nearest, time_type)),
        Box::new(time.right),
    );
    Ok(Rel::Join {
        kind,
        left: Box::new(matched),
        right: Box::new(right),
        on: Expr::And(vec![on, is_nearest, is_first]),
    })
}
