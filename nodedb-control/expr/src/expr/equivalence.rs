//! Structural equality of expressions and relations.
//!
//! Two expressions are equivalent if their structure shows that they compute the same value from the same
//! columns. Two queries are equivalent if they differ only in the ids of the columns that they produce,
//! as when the same text is bound twice. During a comparison, `Pairs` maps the columns of the first
//! relation to those of the second.

use nodedb_types::{DataType, Value, budget};

use super::rel::{
    AggregateCall, Extra, Frame, FrameBound, Rel, SetCall, SetCallKind, SortKey, Subquery,
    WindowCall,
};
use crate::coercion::is_lossless;
use crate::expr::{ColumnId, Expr};

/// Columns made inside the two relations, in pairs.
#[derive(Default)]
struct Pairs(Vec<(ColumnId, ColumnId)>);

impl Expr {
    /// Whether the structure of two expressions shows that they compute the same value.
    pub fn is_equivalent(&self, other: &Expr) -> bool {
        Pairs::default().expr(self, other)
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Expr) -> bool {
        self.is_equivalent(other)
    }
}

impl AggregateCall {
    pub fn is_equivalent(&self, other: &AggregateCall) -> bool {
        Pairs::default().aggregate(self, other)
    }
}

impl WindowCall {
    /// Whether two calls have the same function, arguments and window.
    pub fn is_equivalent(&self, other: &WindowCall) -> bool {
        Pairs::default().window(self, other)
    }
}

/// Whether two constants are the same value and shown the same way: NaN is itself, while 1.0 and 1.00
/// are two, and so are 0 and -0, or 30 days and a month. The other kinds of values compare their stored bytes.
fn is_same_value(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Float4(a), Value::Float4(b)) => a.to_bits() == b.to_bits(),
        (Value::Float8(a), Value::Float8(b)) => a.to_bits() == b.to_bits(),
        (Value::Numeric(a), Value::Numeric(b)) => a.borrowed() == b.borrowed(),
        (Value::Interval(a), Value::Interval(b)) => {
            (a.months, a.days, a.micros) == (b.months, b.days, b.micros)
        }
        (Value::Vector(a), Value::Vector(b)) => all(a, b, |a, b| a.to_bits() == b.to_bits()),
        (a, b) => a == b,
    }
}

/// Removes casts from `varchar` to `text`, which do not change the argument of a function.
fn as_text(e: &Expr) -> &Expr {
    match e {
        Expr::Cast {
            operand,
            to: DataType::Text(None),
            ..
        } if matches!(operand.data_type(), DataType::Text(_)) => as_text(operand),
        other => other,
    }
}

/// Whether two lists have the same length and pairwise equal items.
fn all<T>(a: &[T], b: &[T], mut same: impl FnMut(&T, &T) -> bool) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
}

impl Pairs {
    fn column(&self, a: ColumnId, b: ColumnId) -> bool {
        match self.0.iter().rev().find(|(l, r)| *l == a || *r == b) {
            Some(pair) => *pair == (a, b),
            None => a == b,
        }
    }

    fn made(&mut self, a: ColumnId, b: ColumnId) {
        self.0.push((a, b));
    }

    /// Columns that both relations make, in order.
    fn all_made(
        &mut self,
        a: impl IntoIterator<Item = ColumnId>,
        b: impl IntoIterator<Item = ColumnId>,
    ) {
        for (a, b) in a.into_iter().zip(b) {
            self.made(a, b);
        }
    }

    fn exprs(&mut self, a: &[Expr], b: &[Expr]) -> bool {
        all(a, b, |a, b| self.expr(a, b))
    }

    fn arguments(&mut self, a: &[Expr], b: &[Expr]) -> bool {
        all(a, b, |a, b| self.expr(as_text(a), as_text(b)))
    }

    fn optional(&mut self, a: Option<&Expr>, b: Option<&Expr>) -> bool {
        match (a, b) {
            (Some(a), Some(b)) => self.expr(a, b),
            (None, None) => true,
            _ => false,
        }
    }

    fn expr(&mut self, a: &Expr, b: &Expr) -> bool {
        budget::tick();
        match (a, b) {
            (Expr::With(a, c), Expr::With(b, d)) => self.expr(a, b) && self.expr(c, d),
            (Expr::Shared(s), Expr::Shared(t)) => s == t,
            (Expr::Column { id: a, .. }, Expr::Column { id: b, .. }) => self.column(*a, *b),
            (Expr::Constant(a, s), Expr::Constant(b, t)) => s == t && is_same_value(a, b),
            (Expr::Parameter(a, s), Expr::Parameter(b, t)) => a == b && s == t,
            (Expr::Unknown(a), Expr::Unknown(b)) => a == b,
            (
                Expr::Call {
                    function: f,
                    arguments: a,
                    returns: s,
                },
                Expr::Call {
                    function: g,
                    arguments: b,
                    returns: t,
                },
            ) => std::ptr::eq(*f, *g) && s == t && self.arguments(a, b),
            (
                Expr::Volatile {
                    function: f,
                    arguments: a,
                    ..
                },
                Expr::Volatile {
                    function: g,
                    arguments: b,
                    ..
                },
            )
            | (
                Expr::Access {
                    function: f,
                    arguments: a,
                    ..
                },
                Expr::Access {
                    function: g,
                    arguments: b,
                    ..
                },
            ) => std::ptr::eq(*f, *g) && self.exprs(a, b),
            (
                Expr::Routine {
                    callee: f,
                    arguments: a,
                },
                Expr::Routine {
                    callee: g,
                    arguments: b,
                },
            ) => f.routine.id == g.routine.id && f.collation == g.collation && self.exprs(a, b),
            (Expr::Compare(o, a, c), Expr::Compare(p, b, d)) => {
                o == p && self.expr(a, b) && self.expr(c, d)
            }
            (Expr::Same(a, c), Expr::Same(b, d)) => self.expr(a, b) && self.expr(c, d),
            (Expr::And(a), Expr::And(b)) | (Expr::Or(a), Expr::Or(b)) => self.exprs(a, b),
            (Expr::Not(a), Expr::Not(b)) | (Expr::IsNull(a), Expr::IsNull(b)) => self.expr(a, b),
            (Expr::InList(a, l), Expr::InList(b, m)) => self.expr(a, b) && self.exprs(l, m),
            (Expr::InSet(a, l), Expr::InSet(b, m)) => self.expr(a, b) && l.is_equivalent(m),
            (Expr::InArray(a, c), Expr::InArray(b, d)) => self.expr(a, b) && self.expr(c, d),
            (
                Expr::Case {
                    branches: a,
                    otherwise: c,
                    data_type: s,
                },
                Expr::Case {
                    branches: b,
                    otherwise: d,
                    data_type: t,
                },
            ) => {
                s == t
                    && all(a, b, |(a, c), (b, d)| self.expr(a, b) && self.expr(c, d))
                    && self.expr(c, d)
            }
            (Expr::Coalesce(a, s), Expr::Coalesce(b, t)) => s == t && self.exprs(a, b),
            (
                Expr::Cast {
                    operand: a,
                    to: s,
                    explicit: e,
                },
                Expr::Cast {
                    operand: b,
                    to: t,
                    explicit: f,
                },
            ) => s == t && (e == f || is_lossless(a.data_type(), *s)) && self.expr(a, b),
            (Expr::Subquery(a), Expr::Subquery(b)) => self.subquery(a, b),
            _ => false,
        }
    }

    fn subquery(&mut self, a: &Subquery, b: &Subquery) -> bool {
        let outside = self.0.len();
        let same = a.kind == b.kind
            && self.optional(a.operand.as_ref(), b.operand.as_ref())
            && self.rel(&a.rel, &b.rel)
            && all(&a.columns, &b.columns, |a, b| {
                a.1 == b.1 && self.column(a.0, b.0)
            });
        self.0.truncate(outside);
        same
    }

    fn keys(&mut self, a: &[SortKey], b: &[SortKey]) -> bool {
        all(a, b, |a, b| {
            a.descending == b.descending
                && a.nulls_first == b.nulls_first
                && self.expr(&a.expr, &b.expr)
        })
    }

    fn aggregate(&mut self, a: &AggregateCall, b: &AggregateCall) -> bool {
        a.kind == b.kind
            && a.distinct == b.distinct
            && a.on_error == b.on_error
            && a.returns == b.returns
            && self.exprs(&a.arguments, &b.arguments)
            && self.optional(a.filter.as_ref(), b.filter.as_ref())
            && self.keys(&a.order, &b.order)
    }

    fn window(&mut self, a: &WindowCall, b: &WindowCall) -> bool {
        a.kind == b.kind
            && a.returns == b.returns
            && self.exprs(&a.arguments, &b.arguments)
            && self.optional(a.filter.as_ref(), b.filter.as_ref())
            && self.exprs(&a.partition, &b.partition)
            && self.keys(&a.order, &b.order)
            && same_frame(a.frame.as_ref(), b.frame.as_ref())
    }

    fn set_call(&mut self, a: &SetCall, b: &SetCall) -> bool {
        let same_kind = match (&a.kind, &b.kind) {
            (SetCallKind::Series, SetCallKind::Series)
            | (SetCallKind::Ordinality, SetCallKind::Ordinality) => true,
            (SetCallKind::Routine(f), SetCallKind::Routine(g)) => f.routine.id == g.routine.id,
            (SetCallKind::Function(f), SetCallKind::Function(g))
            | (SetCallKind::Redacted(f), SetCallKind::Redacted(g)) => std::ptr::eq(*f, *g),
            _ => false,
        };
        same_kind && a.returns == b.returns && self.exprs(&a.arguments, &b.arguments)
    }

    fn extra(&mut self, a: &Extra, b: &Extra) -> bool {
        a.index.id == b.index.id
            && a.function == b.function
            && a.on_column == b.on_column
            && self.expr(&a.query, &b.query)
    }

    /// Compares two relations; the columns that they make are pairs afterwards.
    fn rel(&mut self, a: &Rel, b: &Rel) -> bool {
        let inputs = a.inputs().into_iter().zip(b.inputs());
        if std::mem::discriminant(a) != std::mem::discriminant(b) {
            return false;
        }
        // What an input makes is in sight of the operator above it.
        for (a, b) in inputs {
            if !self.rel(a, b) {
                return false;
            }
        }
        let ids = |columns: &[(ColumnId, DataType)]| -> Vec<ColumnId> {
            columns.iter().map(|(id, _)| *id).collect()
        };
        let same = match (a, b) {
            (Rel::Scan(a), Rel::Scan(b)) => {
                a.collection.id == b.collection.id
                    && all(&a.extras, &b.extras, |a, b| self.extra(a, b))
            }
            (Rel::Virtual { table: a, .. }, Rel::Virtual { table: b, .. }) => a.name == b.name,
            (Rel::Values { rows: a, .. }, Rel::Values { rows: b, .. }) => {
                all(a, b, |a, b| self.exprs(a, b))
            }
            (Rel::Filter { predicate: a, .. }, Rel::Filter { predicate: b, .. }) => self.expr(a, b),
            (Rel::Project { expressions: a, .. }, Rel::Project { expressions: b, .. }) => {
                all(a, b, |a, b| self.expr(&a.1, &b.1))
            }
            (Rel::Join { kind: k, on: a, .. }, Rel::Join { kind: l, on: b, .. }) => {
                k == l && self.expr(a, b)
            }
            (
                Rel::Aggregate {
                    keys: a,
                    sets: s,
                    aggregates: c,
                    ..
                },
                Rel::Aggregate {
                    keys: b,
                    sets: t,
                    aggregates: d,
                    ..
                },
            ) => {
                s == t
                    && all(a, b, |a, b| self.expr(&a.1, &b.1))
                    && all(c, d, |a, b| self.aggregate(&a.1, &b.1))
            }
            (Rel::Window { calls: a, .. }, Rel::Window { calls: b, .. }) => {
                all(a, b, |a, b| self.window(&a.1, &b.1))
            }
            (Rel::Expand { calls: a, .. }, Rel::Expand { calls: b, .. }) => {
                all(a, b, |a, b| self.set_call(&a.1, &b.1))
            }
            (Rel::Sort { keys: a, .. }, Rel::Sort { keys: b, .. }) => self.keys(a, b),
            (
                Rel::Limit {
                    limit: a,
                    offset: c,
                    ..
                },
                Rel::Limit {
                    limit: b,
                    offset: d,
                    ..
                },
            ) => self.optional(a.as_ref(), b.as_ref()) && self.optional(c.as_ref(), d.as_ref()),
            (
                Rel::Distinct {
                    on: a, order: c, ..
                },
                Rel::Distinct {
                    on: b, order: d, ..
                },
            ) => {
                let same_on = match (a, b) {
                    (Some(a), Some(b)) => self.exprs(a, b),
                    (None, None) => true,
                    _ => false,
                };
                same_on && self.keys(c, d)
            }
            (
                Rel::SetOperation {
                    kind: k, all: a, ..
                },
                Rel::SetOperation {
                    kind: l, all: b, ..
                },
            ) => k == l && a == b,
            (
                Rel::Series {
                    data_type: s,
                    arguments: a,
                    ..
                },
                Rel::Series {
                    data_type: t,
                    arguments: b,
                    ..
                },
            ) => s == t && self.exprs(a, b),
            // A recursion's name differs each time it is bound; the planner's own operators are
            // never compared.
            _ => false,
        };
        if !same {
            return false;
        }
        match (a, b) {
            (Rel::Scan(a), Rel::Scan(b)) => {
                self.all_made(a.columns.iter().copied(), b.columns.iter().copied());
                self.all_made(a.identity, b.identity);
                let extras = |scan: &super::rel::Scan| -> Vec<ColumnId> {
                    scan.extras.iter().map(|extra| extra.column).collect()
                };
                self.all_made(extras(a), extras(b));
            }
            _ => self.all_made(ids(&a.columns()), ids(&b.columns())),
        }
        true
    }
}

fn same_frame(a: Option<&Frame>, b: Option<&Frame>) -> bool {
    let bound = |a: &FrameBound, b: &FrameBound| match (a, b) {
        (FrameBound::CurrentRow, FrameBound::CurrentRow) => true,
        (FrameBound::Preceding(a), FrameBound::Preceding(b))
        | (FrameBound::Following(a), FrameBound::Following(b)) => a == b,
        _ => false,
    };
    match (a, b) {
        (Some(a), Some(b)) => {
            a.units == b.units
                && a.exclude == b.exclude
                && bound(&a.start, &b.start)
                && bound(&a.end, &b.end)
        }
        (None, None) => true,
        _ => false,
    }
}
