//! Subqueries inside expressions become joins.
//!
//! | where | what | becomes |
//! |---|---|---|
//! | a condition of its own | `EXISTS`, `IN`, `op ANY` | semi join; unknown counts as false there |
//! | a condition of its own | `NOT EXISTS` | anti join |
//! | anywhere | a scalar subquery | a join that gives its value or NULL, and fails for several rows |
//! | anywhere | `EXISTS`, `IN`, `op ANY` | [`Rel::Mark`], which gives true, false or NULL |
//! | anywhere | `op ALL` | NOT of the opposite operator with ANY |
//!
//! The right side of such a join may refer to the left one: [`super::unnest`] takes that away. The
//! columns that a condition of an outer join compares stay in the condition; a subquery there that
//! refers to both sides is computed for the pairs of an inner join first.
//!
//! A row may not reach a subquery in `CASE`, `COALESCE`, `AND` or `OR`, or under an aggregate's `FILTER`. If the subquery
//! is correlated and can raise a data error, its join has the condition that the row reaches it. A volatile part of
//! that condition is computed once, as a column.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{
    JoinKind, Rel, SetCall, SetCallKind, SetKind, Subquery, SubqueryKind, WindowCall, WindowKind,
};
use nodedb_types::{DataType, Failure, Result};

use super::graph::{
    Columns, Graph, Named, column, extend, filter, join, kept, one_row, only_if, visible,
};
use super::raising::{node_raises, raises};

/// Replaces every subquery inside the plan's expressions with a join.
pub(super) fn flatten(graph: &mut Graph) -> Result<()> {
    let root = std::mem::replace(&mut graph.root, one_row());
    let root = Flattener {
        graph,
        ctes: Vec::new(),
    }
    .rel(root)?;
    graph.root = root;
    Ok(())
}

struct Flattener<'g> {
    graph: &'g mut Graph,
    /// The materialized CTEs that were met so far, each with the number of its shared subplan.
    ctes: Vec<(u32, usize)>,
}

/// What decides whether the evaluation of an expression reaches one of its parts.
#[derive(Default)]
struct Path {
    /// Conditions in the order of evaluation. The part is not reached if one of them is true.
    exits: Vec<Expr>,
    /// The value of the innermost [`Expr::With`] around the part.
    shared: Option<Expr>,
}

impl Path {
    /// Makes a part of the expression evaluable by itself.
    fn closed(&self, e: Expr) -> Expr {
        match &self.shared {
            Some(value) if e.any(|part| matches!(part, Expr::Shared(_))) => {
                Expr::With(Box::new(value.clone()), Box::new(e))
            }
            _ => e,
        }
    }

    /// A condition that is true for all rows that reach the part.
    fn condition(&self) -> Option<Expr> {
        let exits = self.exits.iter();
        let branches: Vec<_> = exits.map(|e| (e.clone(), Expr::bool(false))).collect();
        (!branches.is_empty()).then(|| Expr::Case {
            branches,
            otherwise: Box::new(Expr::bool(true)),
            data_type: DataType::Bool,
        })
    }
}

/// Whether an expression has a subquery that can raise a data error, by itself or in its operand.
fn has_raising_subquery(e: &Expr) -> bool {
    e.any(|part| matches!(part, Expr::Subquery(_)) && raises(part))
}

/// Returns an expression with the value of `e` that can be repeated. A volatile one becomes a column of `input`, which
/// is computed for the rows that `path` leads to it.
fn repeatable(graph: &mut Graph, input: &mut Rel, e: Expr, path: &Path) -> Expr {
    if !e.is_volatile() {
        return e;
    }
    let (id, data_type, mut value) = (graph.fresh(), e.data_type(), path.closed(e));
    if let Some(is_reached) = path.condition() {
        only_if(is_reached, &mut value);
    }
    *input = extend(std::mem::replace(input, one_row()), vec![(id, value)]);
    Expr::column(id, data_type)
}

fn is_not_true(e: Expr) -> Expr {
    Expr::Same(Box::new(e), Box::new(Expr::bool(true))).negate()
}

/// Puts the `FILTER` of each aggregate around those of its arguments that have a subquery.
fn filter_arguments(graph: &mut Graph, rel: &mut Rel, input: &mut Rel) {
    let mut apply = |filter: &mut Option<Expr>, arguments: &mut [Expr]| {
        if arguments.iter().any(has_raising_subquery)
            && let Some(own) = filter.take_if(|e| !e.has_subquery())
        {
            *filter = Some(repeatable(graph, input, own, &Path::default()));
        }
        if let Some(filter) = filter.as_ref().filter(|e| !e.is_volatile()) {
            for e in arguments.iter_mut().filter(|e| e.has_subquery()) {
                only_if(filter.clone(), e);
            }
        }
    };
    match rel {
        Rel::Aggregate { aggregates, .. } => {
            for (_, call) in aggregates {
                apply(&mut call.filter, &mut call.arguments);
            }
        }
        Rel::Window { calls, .. } => {
            for (_, call) in calls {
                apply(&mut call.filter, &mut call.arguments);
            }
        }
        _ => {}
    }
}

fn opposite(op: CompareOp) -> CompareOp {
    match op {
        CompareOp::Eq => CompareOp::NotEq,
        CompareOp::NotEq => CompareOp::Eq,
        CompareOp::Lt => CompareOp::GtEq,
        CompareOp::LtEq => CompareOp::Gt,
        CompareOp::Gt => CompareOp::LtEq,
        CompareOp::GtEq => CompareOp::Lt,
    }
}

/// The comparison that `IN` and `ANY` make with each row.
fn comparison(subquery: &Subquery) -> Result<Option<(CompareOp, Expr, Expr)>> {
    let op = match subquery.kind {
        SubqueryKind::Scalar | SubqueryKind::Exists => return Ok(None),
        SubqueryKind::In => CompareOp::Eq,
        SubqueryKind::Any(op) => op,
        SubqueryKind::All(op) => opposite(op),
    };
    match (&subquery.operand, subquery.columns.first()) {
        (Some(operand), Some(of)) => Ok(Some((op, operand.clone(), column(of)))),
        _ => Err(Failure::internal(
            "a quantified comparison without its operand",
        )),
    }
}

impl Flattener<'_> {
    fn rel(&mut self, rel: Rel) -> Result<Rel> {
        if let Rel::Materialized { cte, input } = rel {
            return self.materialized(cte, *input);
        }
        if !rel.expressions().iter().any(|e| e.has_subquery()) {
            return self.inputs(rel);
        }
        match rel {
            Rel::Filter { input, predicate } => {
                let input = self.rel(*input)?;
                self.filter(input, predicate)
            }
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => {
                let left = self.rel(*left)?;
                let right = self.right_side(&left, *right)?;
                self.join(kind, left, right, on)
            }
            Rel::Values { columns, rows } => self.values(columns, rows),
            Rel::Series {
                column,
                data_type,
                arguments,
            } => {
                let call = SetCall {
                    kind: SetCallKind::Series,
                    arguments,
                    returns: data_type,
                };
                self.rel(Rel::Expand {
                    input: Box::new(one_row()),
                    calls: vec![(column, call)],
                })
            }
            Rel::Limit { .. } => Err(Failure::unsupported(
                "a correlated subquery in LIMIT or OFFSET",
            )),
            Rel::Walk(_) => Err(Failure::unsupported("a subquery in a quantifier")),
            Rel::Scan(_) => Err(Failure::unsupported(
                "a text search for the result of a subquery",
            )),
            other => {
                let mut rel = self.inputs(other)?;
                let mut input = take_input(&mut rel)?;
                filter_arguments(self.graph, &mut rel, &mut input);
                for slot in rel.expressions_mut() {
                    if slot.has_subquery() {
                        let taken = std::mem::replace(slot, Expr::bool(true));
                        *slot = self.attach(&mut input, taken)?;
                    }
                }
                if let Some(slot) = rel.inputs_mut().pop() {
                    *slot = input;
                }
                Ok(rel)
            }
        }
    }

    /// Turns the first reference to a CTE into a shared subplan, which all references read.
    fn materialized(&mut self, cte: u32, body: Rel) -> Result<Rel> {
        let columns = body.columns();
        let part = match self.ctes.iter().find(|(known, _)| *known == cte) {
            Some((_, part)) => *part,
            None => {
                let (input, expressions) = (Box::new(self.rel(body)?), kept(&columns));
                let part = self.graph.share(Rel::Project { input, expressions });
                self.ctes.push((cte, part));
                part
            }
        };
        Ok(Rel::Shared { part, columns })
    }

    /// Flattens the right side of a join.
    fn right_side(&mut self, left: &Rel, right: Rel) -> Result<Rel> {
        let right = self.rel(right)?;
        // A CTE that refers to `left` is decorrelated for this join, so a copy of the subquery needs its own subplan.
        self.ctes.retain(|(_, part)| {
            let free = self.graph.free(&self.graph.read(*part));
            !visible(left).iter().any(|(id, _)| free.contains_key(id))
        });
        Ok(right)
    }

    fn inputs(&mut self, mut rel: Rel) -> Result<Rel> {
        if let Rel::Join { left, right, .. } = &mut rel {
            **left = self.rel(std::mem::replace(&mut **left, one_row()))?;
            **right = self.right_side(left, std::mem::replace(&mut **right, one_row()))?;
            return Ok(rel);
        }
        for slot in rel.inputs_mut() {
            let input = std::mem::replace(slot, one_row());
            *slot = self.rel(input)?;
        }
        Ok(rel)
    }

    fn filter(&mut self, input: Rel, predicate: Expr) -> Result<Rel> {
        let (with, plain): (Vec<Expr>, Vec<Expr>) = predicate
            .conjuncts()
            .into_iter()
            .partition(Expr::has_subquery);
        let mut rel = filter(input, plain);
        let mut rest = Vec::new();
        for term in with {
            if raises(&term) {
                rel = filter(rel, std::mem::take(&mut rest));
            }
            match term {
                Expr::Subquery(s)
                    if !matches!(s.kind, SubqueryKind::Scalar | SubqueryKind::All(_)) =>
                {
                    rel = self.semi(JoinKind::Semi, rel, *s)?;
                }
                Expr::Not(inner) if is_exists(&inner) => {
                    if let Expr::Subquery(s) = *inner {
                        rel = self.semi(JoinKind::Anti, rel, *s)?;
                    }
                }
                other => rest.push(self.attach(&mut rel, other)?),
            }
        }
        Ok(filter(rel, rest))
    }

    fn semi(&mut self, kind: JoinKind, mut left: Rel, mut subquery: Subquery) -> Result<Rel> {
        if let Some(operand) = subquery.operand.take() {
            subquery.operand = Some(self.attach(&mut left, operand)?);
        }
        let on =
            comparison(&subquery)?.map(|(op, l, r)| Expr::Compare(op, Box::new(l), Box::new(r)));
        let right = self.right_side(&left, subquery.rel)?;
        Ok(join(kind, left, right, on.into_iter().collect()))
    }

    /// Joins the subqueries of an expression to its input; gives the expression over the columns that
    /// hold their values.
    fn attach(&mut self, input: &mut Rel, e: Expr) -> Result<Expr> {
        self.attach_at(input, e, &mut Path::default())
    }

    fn attach_at(&mut self, input: &mut Rel, e: Expr, path: &mut Path) -> Result<Expr> {
        if !e.has_subquery() {
            return Ok(e);
        }
        let depth = path.exits.len();
        let exit: Option<fn(Expr) -> Expr> = match e {
            Expr::And(_) => Some(Expr::negate),
            Expr::Or(_) => Some(|term| term),
            Expr::Coalesce(..) => Some(|item| Expr::IsNull(Box::new(item)).negate()),
            _ => None,
        };
        // The operands before this position may decide whether a subquery that can fail is reached.
        let raising = e
            .children()
            .enumerate()
            .filter(|(_, own)| has_raising_subquery(own));
        let (deciding, mut at) = (raising.last().map_or(0, |(at, _)| at), 0);
        let attached = match e {
            Expr::Case {
                branches,
                otherwise,
                data_type,
            } => {
                let mut done = Vec::with_capacity(branches.len());
                for (condition, result) in branches {
                    let mut condition = self.attach_at(input, condition, path)?;
                    if 2 * done.len() < deciding {
                        condition = repeatable(self.graph, input, condition, path);
                    }
                    let is_taken = path.closed(condition.clone());
                    path.exits.push(is_not_true(is_taken.clone()));
                    done.push((condition, self.attach_at(input, result, path)?));
                    path.exits.pop();
                    path.exits.push(is_taken);
                }
                Expr::Case {
                    branches: done,
                    otherwise: Box::new(self.attach_at(input, *otherwise, path)?),
                    data_type,
                }
            }
            Expr::With(value, body) => {
                let mut value = self.attach_at(input, *value, path)?;
                if deciding > 0 {
                    value = repeatable(self.graph, input, value, path);
                }
                let shared = path.closed(value.clone());
                let around = path.shared.replace(shared);
                let body = self.attach_at(input, *body, path)?;
                path.shared = around;
                Expr::With(Box::new(value), Box::new(body))
            }
            other => other.map_children::<Failure>(&mut |child| {
                let mut child = self.attach_at(input, child, path)?;
                if exit.is_some() && at < deciding {
                    child = repeatable(self.graph, input, child, path);
                }
                at += 1;
                let exit = exit.map(|exit| exit(path.closed(child.clone())));
                path.exits.extend(exit);
                Ok(child)
            })?,
        };
        path.exits.truncate(depth);
        let can_raise = node_raises(&attached);
        let Expr::Subquery(mut subquery) = attached else {
            return Ok(attached);
        };
        if let Some(operand) = subquery.operand.as_mut().filter(|e| raises(e))
            && let Some(is_reached) = path.condition()
        {
            only_if(is_reached, operand);
        }
        // Copies of a volatile subquery must have one value, whichever rows reach each of them.
        let is_guarded = can_raise
            && depth > 0
            && !subquery.rel.is_volatile()
            && !self.graph.free(&subquery.rel).is_empty();
        match is_guarded.then(|| path.condition()).flatten() {
            Some(is_reached) => self.value_where(input, *subquery, is_reached),
            None => self.value(input, *subquery, Vec::new()),
        }
    }

    /// Joins a subquery for the rows that satisfy `is_reached`. Its own columns are hidden afterwards, because a copy of
    /// the subquery may be reached by other rows.
    fn value_where(
        &mut self,
        input: &mut Rel,
        subquery: Subquery,
        is_reached: Expr,
    ) -> Result<Expr> {
        let mut expressions = kept(&visible(input));
        let (flag, id) = (self.graph.fresh(), self.graph.fresh());
        let mut rows = extend(
            std::mem::replace(input, one_row()),
            vec![(flag, is_reached)],
        );
        let value = self.value(
            &mut rows,
            subquery,
            vec![Expr::column(flag, DataType::Bool)],
        )?;
        let result = Expr::column(id, value.data_type());
        expressions.push((id, value));
        *input = Rel::Project {
            input: Box::new(rows),
            expressions,
        };
        Ok(result)
    }

    fn value(&mut self, input: &mut Rel, subquery: Subquery, on: Vec<Expr>) -> Result<Expr> {
        if subquery.kind == SubqueryKind::Scalar {
            let [(id, data_type)] = subquery.columns[..] else {
                return Err(Failure::internal("a scalar subquery of several columns"));
            };
            let value = Expr::column(id, data_type);
            // An expression that was copied brings its subquery again.
            if visible(input).iter().any(|(known, _)| *known == id) {
                return Ok(value);
            }
            let right = Rel::Project {
                input: Box::new(self.right_side(input, subquery.rel)?),
                expressions: vec![(id, value.clone())],
            };
            let left = std::mem::replace(input, one_row());
            *input = join(JoinKind::Single, left, right, on);
            return Ok(value);
        }
        let compare = comparison(&subquery)?.into_iter().collect();
        let negated = matches!(subquery.kind, SubqueryKind::All(_));
        let mark = self.graph.fresh();
        let right = self.right_side(input, subquery.rel)?;
        let left = std::mem::replace(input, one_row());
        *input = Rel::Mark {
            left: Box::new(left),
            right: Box::new(right),
            column: mark,
            on: Expr::all(on),
            compare,
        };
        let value = Expr::column(mark, DataType::Bool);
        Ok(if negated { value.negate() } else { value })
    }

    /// Rows of VALUES whose expressions have subqueries.
    fn values(&mut self, columns: Columns, rows: Vec<Vec<Expr>>) -> Result<Rel> {
        let mut all: Option<Rel> = None;
        for row in rows {
            let mut input = one_row();
            let mut expressions = Vec::with_capacity(row.len());
            for e in row {
                let e = self.attach(&mut input, e)?;
                expressions.push((self.graph.fresh(), e));
            }
            let row = Rel::Project {
                input: Box::new(input),
                expressions,
            };
            all = Some(match all {
                None => row,
                Some(before) => Rel::SetOperation {
                    kind: SetKind::Union,
                    all: true,
                    columns: self.graph.fresh_for(&columns),
                    left: Box::new(before),
                    right: Box::new(row),
                },
            });
        }
        let Some(rel) = all else {
            return Ok(Rel::Values {
                columns,
                rows: Vec::new(),
            });
        };
        let given = rel.columns();
        let named = columns.iter().zip(&given);
        Ok(Rel::Project {
            expressions: named.map(|((id, _), from)| (*id, column(from))).collect(),
            input: Box::new(rel),
        })
    }

    fn join(&mut self, kind: JoinKind, mut left: Rel, mut right: Rel, on: Expr) -> Result<Rel> {
        let (with, mut plain): (Vec<Expr>, Vec<Expr>) =
            on.conjuncts().into_iter().partition(Expr::has_subquery);
        if kind == JoinKind::Inner {
            let joined = join(kind, left, right, plain);
            return self.filter(joined, Expr::all(with));
        }
        let of = |rel: &Rel| -> Named { visible(rel).into_iter().collect() };
        let (of_left, of_right) = (of(&left), of(&right));
        let sides = |graph: &Graph, e: &Expr| {
            let mut used = Named::new();
            graph.used(e, &mut used);
            let is_met = |side: &Named| used.keys().any(|id| side.contains_key(id));
            (is_met(&of_left), is_met(&of_right))
        };
        // A single equality is the join's key, so each side computes its own operand.
        if let ([key @ Expr::Compare(CompareOp::Eq, ..)], []) = (&with[..], &plain[..])
            && !key.is_volatile()
            && sides(self.graph, key) == (true, true)
            && key.children().all(|e| sides(self.graph, e) != (true, true))
        {
            let key = key
                .clone()
                .map_children(&mut |e| match sides(self.graph, &e) {
                    (true, _) => self.attach(&mut left, e),
                    (false, _) => self.attach(&mut right, e),
                })?;
            return Ok(join(kind, left, right, vec![key]));
        }
        let mut pairs = Vec::new();
        for term in with {
            match sides(self.graph, &term) {
                (true, true) => pairs.push(term),
                // Its volatile parts may become columns, and each pair of rows needs its own values.
                _ if term.is_volatile() && term.children().any(has_raising_subquery) => {
                    pairs.push(term)
                }
                (false, true) => plain.push(self.attach(&mut right, term)?),
                (_, false) => plain.push(self.attach(&mut left, term)?),
            }
        }
        if pairs.is_empty() {
            return Ok(join(kind, left, right, plain));
        }
        plain.extend(pairs);
        self.paired(kind, left, right, plain)
    }

    /// An outer join whose condition has subqueries that refer to both sides: the pairs for which it
    /// is true come from an inner join over numbered rows, to which the rows of either side are then
    /// joined by their numbers.
    fn paired(&mut self, kind: JoinKind, left: Rel, right: Rel, on: Vec<Expr>) -> Result<Rel> {
        let (left, right) = match kind {
            JoinKind::Right => (right, left),
            _ => (left, right),
        };
        let (left_part, left_number) = self.numbered(left);
        let numbers = |id: ColumnId| (id, Expr::column(id, DataType::Int8));
        let equal = |a: ColumnId, b: ColumnId| {
            let column = |id| Box::new(Expr::column(id, DataType::Int8));
            Expr::Compare(CompareOp::Eq, column(a), column(b))
        };
        let of_left = self.graph.fresh();
        if kind != JoinKind::Full {
            let shown = kept(&visible(&right));
            let inner = join(
                JoinKind::Inner,
                self.graph.read(left_part),
                right,
                Vec::new(),
            );
            let matched = self.filter(inner, Expr::all(on))?;
            let mut expressions = shown;
            expressions.push((of_left, numbers(left_number).1));
            let matched = Rel::Project {
                input: Box::new(matched),
                expressions,
            };
            let on = vec![equal(left_number, of_left)];
            return Ok(join(
                JoinKind::Left,
                self.graph.read(left_part),
                matched,
                on,
            ));
        }
        let (right_part, right_number) = self.numbered(right);
        let of_right = self.graph.fresh();
        let inner = join(
            JoinKind::Inner,
            self.graph.read(left_part),
            self.graph.read(right_part),
            Vec::new(),
        );
        let matched = Rel::Project {
            input: Box::new(self.filter(inner, Expr::all(on))?),
            expressions: vec![
                (of_left, numbers(left_number).1),
                (of_right, numbers(right_number).1),
            ],
        };
        let with_left = join(
            JoinKind::Left,
            self.graph.read(left_part),
            matched,
            vec![equal(left_number, of_left)],
        );
        Ok(join(
            JoinKind::Full,
            with_left,
            self.graph.read(right_part),
            vec![equal(of_right, right_number)],
        ))
    }

    /// The relation as a part with one more column, the number of the row.
    fn numbered(&mut self, rel: Rel) -> (usize, ColumnId) {
        let number = self.graph.fresh();
        let call = WindowCall {
            kind: WindowKind::RowNumber,
            arguments: Vec::new(),
            filter: None,
            partition: Vec::new(),
            order: Vec::new(),
            frame: None,
            returns: DataType::Int8,
        };
        let numbered = Rel::Window {
            input: Box::new(extend(rel, Vec::new())),
            calls: vec![(number, call)],
        };
        (self.graph.share(numbered), number)
    }
}

fn is_exists(e: &Expr) -> bool {
    matches!(e, Expr::Subquery(s) if s.kind == SubqueryKind::Exists)
}

/// Takes the only input out of an operator.
fn take_input(rel: &mut Rel) -> Result<Rel> {
    match &mut rel.inputs_mut()[..] {
        [input] => Ok(std::mem::replace(*input, one_row())),
        _ => Err(Failure::internal("a subquery in an operator of two inputs")),
    }
}
