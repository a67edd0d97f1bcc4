//! Aggregates, `DISTINCT` and windows. Conditions on their keys pass them, and over sorted input they stop early.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::{CompareOp, is_float, is_its_key, is_ordered};
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, FrameBound, FrameUnits, Rel, SortKey, WindowCall, WindowKind,
};
use nodedb_types::{DataType, Value};

use super::estimate::WEAK_ROWS;
use super::operators::references;
use super::term::{Ids, Term, add_uses, common_prefix, ids, keys_without, sort_key, term, uses};
use super::{Demand, Planned, Planner, UNBOUNDED, runs};
use crate::plan::small::{Needs, Node, Step};
use crate::relational::visible;

/// The estimated rows of one group.
const GROUP_ROWS: f64 = 4.0;

fn count(rows: i64) -> Option<Expr> {
    Some(Expr::Constant(Value::Int8(rows), DataType::Int8))
}

fn has_column(keys: &[Expr], id: ColumnId) -> bool {
    keys.iter()
        .any(|e| matches!(e, Expr::Column { id: own, .. } if *own == id))
}

/// Whether the result of a call is the same for each order of its rows.
fn ignores_order(call: &AggregateCall) -> bool {
    let of = call.arguments.first().map(Expr::data_type);
    match call.kind {
        AggregateKind::Count | AggregateKind::CountStar => true,
        AggregateKind::Sum | AggregateKind::Avg => !call.distinct && !of.is_some_and(is_float),
        AggregateKind::Min | AggregateKind::Max => of.is_some_and(is_its_key),
        _ => false,
    }
}

/// Tells the reads that give a node its order that they need not sort their ties. The caller takes only complete runs.
fn ignore_ties(node: &mut Node) {
    match node {
        Node::Read(read) => read.ignores_ties = true,
        Node::Append { branches, .. } => branches.iter_mut().for_each(ignore_ties),
        Node::Stage { input, step, .. } if matches!(**step, Step::Project(_)) => ignore_ties(input),
        _ => {}
    }
}

impl Planner<'_> {
    pub(super) fn aggregate(
        &mut self,
        input: &Rel,
        keys: &[(ColumnId, Expr)],
        calls: &[(ColumnId, AggregateCall)],
        demand: &Demand,
    ) -> Option<Planned> {
        let (wanted, results) = (demand.all_columns(), calls.iter().map(|(id, _)| *id));
        let (mut below, above) = match keys {
            [] => (Demand::default(), demand.terms.clone()),
            _ => self.translate(demand, keys, results.collect(), input)?,
        };
        // Another expression could tell the equal keys of one group apart, such as 1.0 and 1.00.
        let is_key = |key: &&SortKey| keys.iter().any(|(_, e)| *e == key.expr);
        let demanded = below.order.iter().take_while(is_key).count();
        below.order.truncate(demanded);
        if demand.order.is_empty() && demand.goal.is_some() {
            let all = keys.iter().map(|(_, e)| e);
            let sortable = all.filter(|e| !e.has_subquery() && is_ordered(e.data_type()));
            below.order = sortable.map(|e| sort_key(e.clone(), false)).collect();
        }
        let order = below.order.clone();
        below.goal = below
            .goal
            .filter(|_| !order.is_empty())
            .map(|goal| goal * GROUP_ROWS);
        let calls = calls.iter().filter(|(id, _)| wanted.contains(id));
        let (mut keys, mut calls) = (keys.to_vec(), calls.cloned().collect::<Vec<_>>());
        let operands = calls.iter().flat_map(|(_, call)| call.expressions());
        for e in keys.iter().map(|(_, e)| e).chain(operands) {
            add_uses(e, &mut below.columns);
        }
        let columns = below.columns.clone();
        let mut planned = self.rel(input, below)?;
        if keys.is_empty()
            && planned.rows > 1.0
            && let Some(ends) = self.extremes(input, &calls, &columns)
            && ends.total < planned.total
        {
            planned = ends;
        }
        let operands = calls.iter_mut().flat_map(|(_, call)| {
            let order = call.order.iter_mut().map(|key| &mut key.expr);
            call.arguments
                .iter_mut()
                .chain(&mut call.filter)
                .chain(order)
        });
        for e in keys.iter_mut().map(|(_, e)| e).chain(operands) {
            planned = self.lift(planned, e)?;
        }
        let needs = runs(&order[..planned.sorted]);
        let is_one_run =
            |(_, e): &(ColumnId, Expr)| order[..planned.sorted].iter().any(|key| key.expr == *e);
        if keys.iter().all(is_one_run)
            && keys.iter().all(|(_, e)| is_its_key(e.data_type()))
            && calls.iter().all(|(_, call)| ignores_order(call))
            && !keys.is_empty()
        {
            ignore_ties(&mut planned.node);
        }
        // The general executor lets the cores aggregate a large part of one table.
        let is_scan = matches!(&planned.node, Node::Read(read) if read.lookups.is_empty());
        if self.tables == 1 && is_scan && planned.sorted == 0 && planned.rows >= WEAK_ROWS {
            planned.total = UNBOUNDED;
        }
        planned.sorted = planned.sorted.min(demanded);
        planned.rows = if keys.is_empty() {
            1.0
        } else {
            (planned.rows / GROUP_ROWS).max(1.0)
        };
        self.filter(planned.then(needs, Step::Aggregate { keys, calls }), &above)
    }

    /// If all calls are `min` or `max`, plans for each of them one row of the input that has the extreme value.
    fn extremes(
        &mut self,
        input: &Rel,
        calls: &[(ColumnId, AggregateCall)],
        columns: &Ids,
    ) -> Option<Planned> {
        let key = |(_, call): &(ColumnId, AggregateCall)| match (call.kind, &call.arguments[..]) {
            (AggregateKind::Min | AggregateKind::Max, [e])
                if call.filter.is_none() && !e.has_subquery() =>
            {
                Some(sort_key(e.clone(), call.kind == AggregateKind::Max))
            }
            _ => None,
        };
        let keys = calls.iter().map(key).collect::<Option<Vec<_>>>()?;
        let mut all = visible(input);
        all.retain(|(id, _)| columns.contains(id));
        let are_columns = keys.iter().all(|key| key.expr.as_column().is_some());
        let mut branches = Vec::new();
        for key in keys {
            // The other calls ignore NULL. Their columns would make the read sort the ties of its key.
            let columns = if are_columns {
                uses(&key.expr)
            } else {
                columns.clone()
            };
            let shown = Vec::from_iter(all.iter().map(|(id, of)| {
                if columns.contains(id) {
                    (*id, Expr::column(*id, *of))
                } else {
                    (*id, Expr::Constant(Value::Null, *of))
                }
            }));
            // In ascending order NULLs come last anyway.
            let known = || term(Expr::IsNull(Box::new(key.expr.clone())).negate());
            let demand = Demand {
                terms: Vec::from_iter(key.descending.then(known)),
                columns,
                order: vec![key],
                goal: Some(1.0),
            };
            let first = self.ordered(input, demand)?.limit(count(1), None);
            branches.push(first.then(Needs::Rows, Step::Project(shown)));
        }
        match branches.len() {
            0 | 1 => branches.pop().map(|only| Planned { sorted: 0, ..only }),
            _ => Some(Planned::append(branches, Vec::new())),
        }
    }

    pub(super) fn distinct(
        &mut self,
        input: &Rel,
        on: Option<&[Expr]>,
        order: &[SortKey],
        mut demand: Demand,
    ) -> Option<Planned> {
        let keys = on.map_or_else(|| references(&input.columns()), <[_]>::to_vec);
        if keys.iter().any(Expr::has_subquery) {
            return None;
        }
        let own = ids(input);
        let above = demand.retain(|term| {
            term.uses
                .intersection(&own)
                .all(|id| has_column(&keys, *id))
        });
        keys.iter().for_each(|e| add_uses(e, &mut demand.columns));
        let planned = match on {
            Some(_) => self.sort(input, order, demand)?,
            None => self.rel(input, demand)?,
        };
        self.filter(planned.then(Needs::Rows, Step::Distinct(keys)), &above)
    }

    pub(super) fn window(
        &mut self,
        input: &Rel,
        calls: &[(ColumnId, WindowCall)],
        mut demand: Demand,
    ) -> Option<Planned> {
        let wanted = demand.all_columns();
        let mut calls = calls.to_vec();
        calls.retain(|(id, _)| wanted.contains(id));
        let Some((_, first)) = calls.first() else {
            return self.rel(input, demand);
        };
        if !calls.iter().all(|(_, call)| is_supported(call)) {
            return None;
        }
        let mut own = ids(input);
        own.extend(calls.iter().map(|(id, _)| *id));
        let is_key = |id: &ColumnId| {
            calls
                .iter()
                .all(|(_, call)| has_column(&call.partition, *id))
        };
        let above = demand.retain(|term| term.uses.intersection(&own).all(is_key));
        for e in calls.iter().flat_map(|(_, call)| call.expressions()) {
            add_uses(e, &mut demand.columns);
        }
        let mut order = order_of(first);
        // The binder numbers the rows of set-returning calls, so that ties of `ORDER BY` keep their order.
        if let ([(id, call)], Rel::Expand { .. }, []) = (&calls[..], input, &order[..])
            && matches!(call.kind, WindowKind::RowNumber)
        {
            demand.order = keys_without(&demand.order, &Ids::from([*id]));
            let planned = self.rel(input, demand)?;
            return self.filter(planned.then(Needs::Ahead(0), Step::Window(calls)), &above);
        }
        let demanded = std::mem::replace(&mut demand.order, order.clone());
        let bound = |(id, call): &(ColumnId, WindowCall)| last_number(*id, call, &above);
        demand.goal = calls
            .iter()
            .find_map(bound)
            .map(|rows| rows as f64)
            .or(demand.goal);
        let mut planned = self.ordered(input, demand)?;
        while let Some((_, first)) = calls.first() {
            let (next, width) = (order_of(first), first.partition.len());
            planned.sorted = common_prefix(&order, &next);
            order = next;
            let is_same = |(_, call): &mut (ColumnId, WindowCall)| {
                let own = order_of(call);
                (call.partition.len(), own.len()) == (width, order.len())
                    && common_prefix(&own, &order) == own.len()
            };
            let mut together = vec![calls.remove(0)];
            together.extend(calls.extract_if(.., is_same));
            let all = |test: fn(&WindowCall) -> bool| together.iter().all(|(_, call)| test(call));
            let ahead = together
                .iter()
                .try_fold(0, |most, (_, call)| Some(rows_ahead(call)?.max(most)));
            let needs = if let Some(rows) = ahead {
                Needs::Ahead(rows)
            } else if all(ends_at_peers) {
                runs(&order)
            } else {
                runs(&order[..width])
            };
            let last = together
                .iter()
                .find_map(|own| Some((own.0, bound(own)?)))
                .filter(|_| calls.is_empty());
            planned = planned.sort(&order).then(needs, Step::Window(together));
            if let Some((id, rows)) = last {
                let number = Box::new(Expr::column(id, DataType::Int8));
                let within = Expr::Compare(CompareOp::LtEq, number, Box::new(count(rows)?));
                planned.total = planned.cost(Some(rows as f64));
                planned.rows = planned.rows.min(rows as f64);
                planned = planned.then(Needs::Prefix(rows as usize), Step::Filter(within));
            }
        }
        planned.sorted = common_prefix(&order, &demanded);
        self.filter(planned, &above)
    }
}

fn order_of(call: &WindowCall) -> Vec<SortKey> {
    let partition = call.partition.iter().map(|e| sort_key(e.clone(), false));
    partition.chain(call.order.iter().cloned()).collect()
}

/// Results that grow with their frame, as those of `string_agg` do, are left to the general executor.
fn is_supported(call: &WindowCall) -> bool {
    use AggregateKind::{Avg, Count, CountStar, Max, Min, Sum};
    let is_small = match call.kind {
        WindowKind::Aggregate(kind) => matches!(kind, Avg | Count | CountStar | Max | Min | Sum),
        _ => true,
    };
    is_small && !call.expressions().any(Expr::has_subquery)
}

/// Returns how many rows after the current row a call reads at most, if that is a constant.
fn rows_ahead(call: &WindowCall) -> Option<usize> {
    let rows = |e: &Expr| match e.without_widening().constant()? {
        Value::Int4(rows) => usize::try_from(*rows).ok(),
        Value::Int8(rows) => usize::try_from(*rows).ok(),
        _ => None,
    };
    let offset = || call.arguments.get(1).map_or(Some(1), rows);
    match call.kind {
        WindowKind::RowNumber => Some(0),
        WindowKind::Lag => offset().map(|_| 0),
        WindowKind::Lead => offset(),
        WindowKind::Aggregate(_) | WindowKind::FirstValue | WindowKind::LastValue => {
            let frame = call
                .frame
                .as_ref()
                .filter(|own| own.units == FrameUnits::Rows)?;
            match &frame.end {
                FrameBound::Following(offset) => rows(offset.as_ref()?),
                FrameBound::Preceding(_) | FrameBound::CurrentRow => Some(0),
            }
        }
        _ => None,
    }
}

/// Whether a call reads no row after the peers of the current row.
fn ends_at_peers(call: &WindowCall) -> bool {
    match call.kind {
        _ if rows_ahead(call) == Some(0) => true,
        WindowKind::Rank | WindowKind::DenseRank => true,
        WindowKind::Aggregate(_) | WindowKind::FirstValue => call.frame.is_none(),
        _ => false,
    }
}

/// If the call numbers or ranks all rows, returns an upper bound that the terms put on its result `id`.
fn last_number(id: ColumnId, call: &WindowCall, terms: &[Term]) -> Option<i64> {
    use WindowKind::{DenseRank, Rank, RowNumber};
    if !matches!(call.kind, RowNumber | Rank | DenseRank) || !call.partition.is_empty() {
        return None;
    }
    terms.iter().find_map(|term| match &term.expr {
        Expr::Compare(CompareOp::Lt | CompareOp::LtEq | CompareOp::Eq, number, last)
        | Expr::Compare(CompareOp::Gt | CompareOp::GtEq, last, number) => {
            let integer = |e: &Expr| match e.constant() {
                Some(Value::Int8(value)) => Some(*value),
                _ => None,
            };
            // `WITH TIES` is bound as `rank - offset <= limit`.
            let (number, offset) = match &**number {
                Expr::Call {
                    function,
                    arguments,
                    ..
                } if function.name == "-" && arguments.len() == 2 => {
                    (&arguments[0], integer(&arguments[1])?)
                }
                other => (other, 0),
            };
            let last = integer(last)?.checked_add(offset)?;
            (number.as_column() == Some(id)).then_some(last.max(1))
        }
        _ => None,
    })
}
