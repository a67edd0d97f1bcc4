//! Rewrites the query of an incremental view into its *tolerant* form, which returns errors beside its rows and does not
//! raise them. One run of it finds all keys for which the query fails, and the rows of all others.
//!
//! Each column may have an *error*: a text that is not NULL where the value could not be computed. A row is *in doubt* if
//! an error leaves open whether it exists. The rules are:
//!
//! * An expression that fails is NULL. Its error is its own, or that of a column that it reads.
//! * A condition with an error lets the row pass, in doubt. Another term can still reject the row.
//! * An aggregate has the errors of its arguments, its keys and its rows in doubt. So no row is left out of a result that counts
//!   as right. A row whose grouping key has an error joins no group of other rows.
//! * A row whose side of a join's equality has an error comes once, without a partner. It would otherwise put the
//!   groups of all partners in doubt.
//! * Row policies stay as they are: a row that may be hidden must not be shown, even as an error (S1).

use std::collections::BTreeMap;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::caught::ERROR_OF;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{AggregateCall, AggregateKind, ColumnId, JoinKind, OnError, Query, Rel};
use nodedb_planner::relational::visible;
use nodedb_types::{DataType, Value};

use super::result_column;
use crate::bind::record::call;

const TEXT: DataType = DataType::Text(None);

/// The errors of an operator's rows, as expressions over its columns. `None` stands for an error that is always NULL.
#[derive(Default)]
pub(super) struct Errors {
    columns: BTreeMap<ColumnId, Expr>,
    doubt: Option<Expr>,
}

/// The first of some errors that is not NULL.
pub(super) fn first(errors: impl IntoIterator<Item = Option<Expr>>) -> Option<Expr> {
    let mut all: Vec<Expr> = errors.into_iter().flatten().collect();
    match all.len() {
        0 | 1 => all.pop(),
        _ => Some(Expr::Coalesce(all, TEXT)),
    }
}

pub(super) fn is_set(e: Expr) -> Expr {
    Expr::IsNull(Box::new(e)).negate()
}

/// `CASE WHEN condition THEN e END`.
fn only_if(condition: Expr, e: Expr) -> Expr {
    let data_type = e.data_type();
    Expr::Case {
        branches: vec![(condition, e)],
        otherwise: Box::new(Expr::Constant(Value::Null, data_type)),
        data_type,
    }
}

/// The error that the expression itself raises.
fn own_error(e: &Expr) -> Option<Expr> {
    (!e.is_leakproof()).then(|| call(&ERROR_OF, vec![e.clone()], TEXT))
}

/// The expression, with NULL where `error` is set.
fn unless(error: Option<Expr>, e: &Expr) -> Expr {
    match error {
        Some(error) => only_if(Expr::IsNull(Box::new(error)), e.clone()),
        None => e.clone(),
    }
}

/// The expression, with NULL where it fails.
fn value(e: &Expr) -> Expr {
    unless(own_error(e), e)
}

impl Errors {
    pub(super) fn of(&self, e: &Expr) -> Option<Expr> {
        let read = e.columns().into_iter();
        let read = read.map(|(id, _)| self.columns.get(&id).cloned());
        first(read.chain([own_error(e)]))
    }

    /// The error of an aggregate's input in one row.
    pub(super) fn of_operands(&self, call: &AggregateCall) -> Option<Expr> {
        let order = call.order.iter().map(|key| &key.expr);
        let error = first(call.arguments.iter().chain(order).map(|e| self.of(e)));
        match &call.filter {
            Some(filter) => first([self.of(filter), error.map(|e| only_if(value(filter), e))]),
            None => error,
        }
    }

    /// A condition that holds where each of `terms` is true or has an error.
    pub(super) fn passes<'e>(&self, terms: impl IntoIterator<Item = &'e Expr>) -> Expr {
        let passes = |term: &Expr| match self.of(term) {
            Some(error) => Expr::Or(vec![is_set(error), value(term)]),
            None => term.clone(),
        };
        Expr::all(terms.into_iter().map(passes).collect())
    }

    /// Adds the errors of these expressions to the doubt.
    fn doubt_of<'e>(&mut self, expressions: impl IntoIterator<Item = &'e Expr>) {
        let doubt = self.doubt.take();
        let errors = expressions.into_iter().map(|e| self.of(e));
        self.doubt = first([doubt].into_iter().chain(errors));
    }
}

/// Whether an aggregate can fail although its arguments have values.
fn can_fail(call: &AggregateCall) -> bool {
    use AggregateKind::{BoolAnd, BoolOr, Count, CountStar, Max, Min};
    !matches!(call.kind, BoolAnd | BoolOr | Count | CountStar | Max | Min)
}

/// The aggregate that returns one of a group's errors.
fn any_of(error: Expr) -> AggregateCall {
    AggregateCall {
        kind: AggregateKind::Min,
        arguments: vec![error],
        distinct: false,
        filter: None,
        order: Vec::new(),
        returns: TEXT,
        on_error: OnError::Fail,
    }
}

/// The expressions of a projection that passes on all columns of `rel`.
fn kept(rel: &Rel) -> Vec<(ColumnId, Expr)> {
    let columns = visible(rel).into_iter();
    columns.map(|(id, of)| (id, Expr::column(id, of))).collect()
}

fn is_within(e: &Expr, columns: &[(ColumnId, DataType)]) -> bool {
    let read = e.columns();
    let is_known = |(id, _): &(ColumnId, DataType)| columns.iter().any(|(own, _)| own == id);
    !read.is_empty() && read.iter().all(is_known)
}

fn filter(input: Rel, predicate: Expr) -> Rel {
    if predicate.constant() == Some(&Value::Bool(true)) {
        return input;
    }
    let input = Box::new(input);
    Rel::Filter { input, predicate }
}

/// Rewrites one query. `last_column` is the highest column id in use.
pub(super) struct Tolerant<'a> {
    pub last_column: &'a mut u32,
}

impl Tolerant<'_> {
    /// Returns the query's columns, then the error of each, and then the doubt.
    pub(super) fn query(&mut self, query: Query) -> Query {
        let (input, mut errors) = self.rel(query.rel);
        let (mut columns, mut expressions) = (query.columns, Vec::new());
        let mut added = Vec::new();
        for (id, column) in &columns {
            expressions.push((*id, Expr::column(*id, column.data_type)));
            added.push(errors.columns.get(id).cloned());
        }
        for error in added.into_iter().chain([errors.doubt.take()]) {
            let id = self.column_id();
            expressions.push((id, error.unwrap_or(Expr::Constant(Value::Null, TEXT))));
            columns.push((id, result_column(TEXT)));
        }
        let input = Box::new(input);
        let rel = Rel::Project { input, expressions };
        Query { rel, columns }
    }

    fn column_id(&mut self) -> ColumnId {
        *self.last_column += 1;
        ColumnId(*self.last_column)
    }

    /// Adds an expression to those of an operator, and returns its column.
    fn add(&mut self, all: &mut Vec<(ColumnId, Expr)>, e: Expr) -> Expr {
        let (id, data_type) = (self.column_id(), e.data_type());
        all.push((id, e));
        Expr::column(id, data_type)
    }

    fn add_call(&mut self, all: &mut Vec<(ColumnId, AggregateCall)>, call: AggregateCall) -> Expr {
        let (id, data_type) = (self.column_id(), call.returns);
        all.push((id, call));
        Expr::column(id, data_type)
    }

    /// Projects `expressions`, and each of `errors` as a column of its own.
    fn with_errors(
        &mut self,
        input: Rel,
        mut expressions: Vec<(ColumnId, Expr)>,
        mut errors: Errors,
    ) -> (Rel, Errors) {
        for error in errors.columns.values_mut().chain(&mut errors.doubt) {
            *error = self.add(&mut expressions, error.clone());
        }
        let input = Box::new(input);
        (Rel::Project { input, expressions }, errors)
    }

    /// Rewrites an operator that [`super::check`] accepts. Its columns keep their ids.
    pub(super) fn rel(&mut self, rel: Rel) -> (Rel, Errors) {
        let is_barrier = rel.is_barrier();
        match rel {
            Rel::Filter { ref input, .. } if matches!(&**input, Rel::Scan(scan) if scan.is_fenced || scan.allowed.is_some()) => {
                (rel, Errors::default())
            }
            Rel::Filter { input, predicate } => self.filtered(*input, predicate.conjuncts()),
            Rel::Join { .. } => self.filtered(rel, Vec::new()),
            Rel::Project { input, expressions } => {
                let (input, errors) = self.rel(*input);
                self.project(input, errors, &expressions)
            }
            Rel::Aggregate {
                input,
                keys,
                aggregates,
                ..
            } => self.aggregate(*input, &keys, aggregates),
            Rel::Distinct { input, on, order } => {
                let (input, mut errors) = self.rel(*input);
                let columns = input.columns().into_iter();
                let columns = Vec::from_iter(columns.map(|(id, of)| (id, Expr::column(id, of))));
                errors.doubt_of(columns.iter().map(|(_, e)| e));
                let (input, errors) = self.with_errors(input, columns, errors);
                let input = Box::new(input);
                (Rel::Distinct { input, on, order }, errors)
            }
            Rel::Sort { input, mut keys } => {
                let (input, mut errors) = self.rel(*input);
                errors.doubt_of(keys.iter().map(|key| &key.expr));
                keys.iter_mut().for_each(|key| key.expr = value(&key.expr));
                let input = Box::new(input);
                (Rel::Sort { input, keys }, errors)
            }
            Rel::Limit { input, .. } if is_barrier => {
                let (input, errors) = self.rel(*input);
                (input.barrier(), errors)
            }
            other => (other, Errors::default()),
        }
    }

    fn project(
        &mut self,
        input: Rel,
        below: Errors,
        expressions: &[(ColumnId, Expr)],
    ) -> (Rel, Errors) {
        let error = |(id, e): &(ColumnId, Expr)| Some((*id, below.of(e)?));
        let errors = Errors {
            columns: expressions.iter().filter_map(error).collect(),
            doubt: below.doubt.clone(),
        };
        let values = expressions.iter().map(|(id, e)| (*id, value(e)));
        self.with_errors(input, values.collect(), errors)
    }

    /// Rewrites the rows of `rel` that satisfy `terms`. The terms move into inner joins first, where the planner could no
    /// longer recognize their equalities afterwards.
    fn filtered(&mut self, rel: Rel, mut terms: Vec<Expr>) -> (Rel, Errors) {
        let (rel, mut errors) = match rel {
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => {
                let mut on = on.conjuncts();
                if kind == JoinKind::Inner {
                    on.append(&mut terms);
                }
                let sides = [*left, *right].map(|side| {
                    let columns = visible(&side);
                    let is_own = |e: &mut Expr| kind == JoinKind::Inner && is_within(e, &columns);
                    self.filtered(side, on.extract_if(.., is_own).collect())
                });
                self.join(kind, sides, on)
            }
            other => self.rel(other),
        };
        let rel = filter(rel, errors.passes(&terms));
        errors.doubt_of(&terms);
        (rel, errors)
    }

    fn join(
        &mut self,
        kind: JoinKind,
        sides: [(Rel, Errors); 2],
        terms: Vec<Expr>,
    ) -> (Rel, Errors) {
        let columns = [0, 1].map(|at| visible(&sides[at].0));
        let mut added = [0, 1].map(|at| kept(&sides[at].0));
        // For each side, the error that keeps a row from finding its partners.
        let mut unmatched = [None, None];
        let (mut equalities, mut others) = (Vec::new(), Vec::new());
        for term in terms {
            let Some(mut operands) = sided(&term, &columns) else {
                others.push(term);
                continue;
            };
            for (at, e) in operands.iter_mut().enumerate() {
                if let Some(error) = sides[at].1.of(e) {
                    *e = self.add(&mut added[at], unless(Some(error.clone()), e));
                    unmatched[at] = first([unmatched[at].take(), Some(error)]);
                }
            }
            let [left, right] = operands.map(Box::new);
            equalities.push(Expr::Compare(CompareOp::Eq, left, right));
        }
        let is_kept =
            [JoinKind::Left, JoinKind::Right].map(|k| [k, JoinKind::Full].contains(&kind));
        let has_unmatched = unmatched.iter().any(Option::is_some);
        let (mut errors, mut inputs, mut is_present) = (Errors::default(), Vec::new(), Vec::new());
        for (at, ((rel, own), mut added)) in sides.into_iter().zip(added).enumerate() {
            let guards = own.passes(others.iter().filter(|e| is_within(e, &columns[at])));
            let error = unmatched[at].take().map(|error| only_if(guards, error));
            unmatched[at] = error.map(|error| self.add(&mut added, error));
            is_present.push(is_set(self.add(&mut added, Expr::bool(true))));
            // An outer join makes the errors of a missing side NULL only if they are columns.
            let (rel, own) = if has_unmatched || own.doubt.is_some() || !own.columns.is_empty() {
                self.with_errors(rel, added, own)
            } else {
                (rel, own)
            };
            errors.columns.extend(own.columns);
            errors.doubt = first([errors.doubt.take(), own.doubt]);
            inputs.push(Box::new(rel));
        }
        let (right, left) = (inputs.remove(1), inputs.remove(0));
        equalities.push(errors.passes(&others));
        let rel = Rel::Join {
            kind: match [0, 1].map(|at| is_kept[at] || unmatched[at].is_some()) {
                [true, true] => JoinKind::Full,
                [true, false] => JoinKind::Left,
                [false, true] => JoinKind::Right,
                [false, false] => kind,
            },
            left,
            right,
            on: Expr::all(Expr::all(equalities).conjuncts()),
        };
        errors.doubt_of(&others);
        let mut wanted = Vec::new();
        for (at, error) in unmatched.into_iter().enumerate() {
            let Some(error) = error else { continue };
            if !is_kept[at] {
                wanted.push(Expr::Or(vec![
                    is_present[1 - at].clone(),
                    is_set(error.clone()),
                ]));
            }
            for (id, _) in &columns[1 - at] {
                let own = first([errors.columns.remove(id), Some(error.clone())]);
                errors.columns.extend(own.map(|own| (*id, own)));
            }
            errors.doubt = first([errors.doubt.take(), Some(error)]);
        }
        (filter(rel, Expr::all(wanted)), errors)
    }

    fn aggregate(
        &mut self,
        input: Rel,
        original_keys: &[(ColumnId, Expr)],
        calls: Vec<(ColumnId, AggregateCall)>,
    ) -> (Rel, Errors) {
        let (input, below) = self.rel(input);
        let (mut keys, mut aggregates, mut errors) = (Vec::new(), Vec::new(), Errors::default());
        let doubt = below.doubt.clone();
        let doubt = doubt.map(|doubt| self.add_call(&mut aggregates, any_of(doubt)));
        let mut results = Vec::new();
        for (id, e) in original_keys {
            keys.push((*id, value(e)));
            let error = below.of(e).map(|error| self.add(&mut keys, error));
            errors.doubt = first([errors.doubt.take(), error.clone()]);
            errors.columns.extend(error.map(|error| (*id, error)));
            results.push((*id, Expr::column(*id, e.data_type())));
        }
        for (id, mut call) in calls {
            let operands = below.of_operands(&call);
            let operands = operands.map(|error| self.add_call(&mut aggregates, any_of(error)));
            let order = call.order.iter_mut().map(|key| &mut key.expr);
            for e in call
                .arguments
                .iter_mut()
                .chain(&mut call.filter)
                .chain(order)
            {
                *e = value(e);
            }
            let (to, mut own) = (call.returns, None);
            // The sum of `real` overflows in its final conversion.
            if call.kind == AggregateKind::Sum && to == DataType::Float4 {
                call.returns = DataType::Float8;
            }
            if can_fail(&call) {
                let report = AggregateCall {
                    returns: TEXT,
                    on_error: OnError::Report(call.returns),
                    ..call.clone()
                };
                own = Some(self.add_call(&mut aggregates, report));
                call.on_error = OnError::Null;
            }
            let is_converted = call.returns != to;
            let mut result = self.add_call(&mut aggregates, call);
            let error = first([errors.doubt.clone(), doubt.clone(), operands, own]);
            errors.columns.extend(result.as_column().zip(error));
            if is_converted {
                let (operand, explicit) = (Box::new(result), true);
                result = Expr::Cast {
                    operand,
                    to,
                    explicit,
                };
            }
            results.push((id, result));
        }
        // Without keys there is always one row.
        errors.doubt = first([errors.doubt.take(), doubt.filter(|_| !keys.is_empty())]);
        let rel = Rel::Aggregate {
            input: Box::new(input),
            keys,
            sets: None,
            aggregates,
        };
        self.project(rel, errors, &results)
    }
}

/// If a term equates an expression of each side of a join, returns that of the left side and that of the right side.
fn sided(term: &Expr, sides: &[Vec<(ColumnId, DataType)>; 2]) -> Option<[Expr; 2]> {
    let Expr::Compare(CompareOp::Eq, a, b) = term else {
        return None;
    };
    let mut orders = [[a, b], [b, a]].into_iter();
    let found = orders.find(|[l, r]| is_within(l, &sides[0]) && is_within(r, &sides[1]))?;
    Some(found.map(|e| Expr::clone(e)))
}
