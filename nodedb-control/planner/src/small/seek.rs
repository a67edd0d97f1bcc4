//! Translates a plan of the small executor into a seek plan ([`crate::plan::seek`]).
//!
//! The translation keeps the operators and their order. It gives each column a slot, and each read a key template. Functions
//! return `None` for what only arrays can evaluate. Such a query keeps its other plans.

use std::ops::Bound;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, PoisonError};

use nodedb_expr::expr::simple::{are_elements_alike, is_same_in_arrow};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::Kernel;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, OnError, Query, Rel, SortKey, WindowCall, WindowKind, search,
};
use nodedb_expr::size::encoded::may_expand;
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::{DataType, Value, budget};

use super::term::sort_key;
use crate::access::template::{Template, has_key_order};
use crate::plan::kept::{PLAN_BYTES_MAX, if_small};
use crate::plan::relational::are_small;
use crate::plan::seek::{Allowed, Operator, Prefix, RowStep, SeekPlan, Subquery};
use crate::plan::small::{CachedQuery, Mode, Needs, Node, Read, Step, Subplan};
use crate::plan::stamp::Stamp;

/// The most slots of a plan. Every row has room for all of them.
const SLOTS_MAX: usize = 256;

/// Returns the seek plan that an execution of a query should try. `mode` is the setting `seek_plans`.
pub fn seek_plan(cached: &CachedQuery, parameters: &[Value], mode: Mode) -> Option<Arc<SeekPlan>> {
    if mode == Mode::Off || !are_small(parameters) {
        return None;
    }
    let (cache, is_forced) = (&cached.seek, mode == Mode::On);
    if let Some((stamp, plan)) = &*cache.plan.read().unwrap_or_else(PoisonError::into_inner)
        && stamp.is_current()
    {
        return plan.clone().filter(|plan| is_forced || !plan.take_skip());
    }
    if !cache.has_run.swap(true, Ordering::Relaxed) && !is_forced {
        return None;
    }
    // Planning may be interrupted, so it runs outside of the lock. Any thread's result is as good.
    let planned = budget::scope(|| {
        let stamp = Stamp::of(&cached.query.rel);
        Ok((stamp, if_small(PLAN_BYTES_MAX, || plan(&cached.query))))
    });
    let (stamp, plan) = planned.ok()?;
    *cache.plan.write().unwrap_or_else(PoisonError::into_inner) = Some((stamp, plan.clone()));
    plan
}

fn plan(query: &Query) -> Option<Arc<SeekPlan>> {
    // `Auto` refuses a query without tables.
    let mode = match &query.rel {
        Rel::Project { input, .. } if matches!(**input, Rel::Values { .. }) => Mode::On,
        _ => Mode::Auto,
    };
    let node = super::plan_query(query, super::Planner::new(mode, &[], true))?;
    let mut translator = Translator::default();
    let (root, own) = translator.node(&node, &[])?;
    let (mut output, mut padding) = (Vec::new(), 0);
    for (id, column) in &query.columns {
        let data_type = column.data_type;
        match data_type {
            DataType::Char(length) => padding += length as usize,
            DataType::Numeric(_) => {}
            _ if is_same_in_arrow(&data_type) && !may_expand(data_type) => {}
            _ => return None,
        }
        output.push(translator.slot_of(*id, data_type, &own)?);
    }
    Some(Arc::new(SeekPlan {
        root,
        types: translator.types,
        parameters: translator.parameters,
        output,
        padding,
        has_unique_lookup: translator.has_unique_lookup,
        needs_foreign_keys: super::walk::has_pattern(&query.rel),
        skips: AtomicU32::new(0),
        pause: AtomicU32::new(0),
    }))
}

/// Columns with their slots. Of two with the same id, the later hides the earlier.
type Columns = Vec<(ColumnId, usize)>;
type Visible<'a> = &'a [(ColumnId, usize)];

fn find(columns: Visible<'_>, id: ColumnId) -> Option<usize> {
    let found = columns.iter().rfind(|(own, _)| *own == id);
    found.map(|(_, slot)| *slot)
}

fn stage(input: Operator, prefix: Prefix, step: RowStep) -> Operator {
    Operator::Stage {
        input: Box::new(input),
        prefix,
        step: Box::new(step),
    }
}

fn computing(input: Operator, list: Vec<(usize, Expr)>) -> Operator {
    if list.is_empty() {
        input
    } else {
        stage(input, Prefix::Any, RowStep::Compute(list))
    }
}

/// Whether computing with single values gives the value of an expression that computing with arrays does.
fn has_scalar_type(e: &Expr) -> bool {
    use DataType::{Array, Geography, Geometry, Interval, Logical, Rounded, Vector, WideNumeric};
    match e.data_type().unrounded() {
        WideNumeric(..) | Rounded(..) | Vector(_) | Geometry(_) | Geography(_) => false,
        // Only a given value. One with over 292 years in its time part fails in Arrow, and has its right result here.
        Interval => e.columns().is_empty(),
        // A function may return a plain string, which only an array converts to its type.
        of @ Logical(_) => of == JSON || !matches!(e, Expr::Call { .. }),
        Array(element) => is_same_in_arrow(&element.into()),
        _ => true,
    }
}

/// Whether the scalar evaluator computes an expression. A value of any type may be passed on unchanged.
pub fn is_supported(e: &Expr) -> bool {
    let has_form = match e {
        Expr::Column { .. } | Expr::Constant(..) | Expr::Parameter(..) => return true,
        Expr::IsNull(operand) => return is_supported(operand),
        Expr::Call { .. } if search::deferred(e).is_some() => false,
        Expr::Call { function, .. } => match function.kernel {
            Kernel::Row(_) | Kernel::Typed(_) | Kernel::Array(_) => true,
            Kernel::Stable(_) => e.columns().is_empty(),
            _ => false,
        },
        Expr::InArray(operand, array) => are_elements_alike(operand, array),
        Expr::Cast { .. } | Expr::Case { .. } | Expr::Coalesce(..) => true,
        Expr::Compare(..) | Expr::Same(..) | Expr::InList(..) => true,
        Expr::And(_) | Expr::Or(_) | Expr::Not(_) => true,
        _ => false,
    };
    let is_operand = |own: &Expr| has_scalar_type(own) && is_supported(own);
    has_form && has_scalar_type(e) && e.children().all(is_operand)
}

/// Whether a call is computed from single values. `is_window`: its result is needed after each run of rows.
fn is_supported_call(call: &AggregateCall, is_window: bool) -> bool {
    use AggregateKind::{
        ArrayAgg, Avg, BoolAnd, BoolOr, Count, CountStar, Max, Min, StringAgg, Sum,
    };
    use DataType::{Bool, Date, Int2, Int4, Int8, Numeric, Text, Timestamp, TimestampTz};
    let of = call.arguments.first().map(|e| e.data_type().unrounded());
    match (call.kind, of, call.returns.unrounded()) {
        _ if is_window && call.filter.is_some() || call.on_error != OnError::Fail => false,
        (kind, ..) if matches!(kind, ArrayAgg | StringAgg) || kind.is_json() => {
            !is_window && call.expressions().all(has_scalar_type)
        }
        _ if !call.order.is_empty() || call.arguments.len() > 1 => false,
        (Count, Some(of), Int8) => !call.distinct || has_key_order(of),
        _ if call.distinct => false,
        (CountStar, None, Int8) | (Sum, Some(Int8), Int8) => true,
        (BoolAnd | BoolOr, Some(Bool), Bool) => true,
        (Sum | Avg, Some(Int8 | Numeric(_)), Numeric(_)) => true,
        (Min | Max, Some(of), returns) => {
            let is_exact = matches!(of, Int2 | Int4 | Int8 | Numeric(Some(_)) | Text(_));
            of == returns && (is_exact || matches!(of, Date | Timestamp | TimestampTz))
        }
        _ => false,
    }
}

#[derive(Default)]
struct Translator {
    types: Vec<DataType>,
    parameters: Vec<(usize, DataType)>,
    has_unique_lookup: bool,
    /// The slots of the innermost recursion.
    recursion: Vec<usize>,
}

impl Translator {
    fn new_slot(&mut self, data_type: DataType) -> Option<usize> {
        self.types.push(data_type.unrounded());
        (self.types.len() <= SLOTS_MAX).then(|| self.types.len() - 1)
    }

    fn new_slots(&mut self, columns: &[(ColumnId, DataType)]) -> Option<Columns> {
        let slots = columns
            .iter()
            .map(|(id, data_type)| Some((*id, self.new_slot(*data_type)?)));
        slots.collect()
    }

    fn slot_of(&self, id: ColumnId, data_type: DataType, visible: Visible<'_>) -> Option<usize> {
        find(visible, id).filter(|slot| self.types[*slot] == data_type.unrounded())
    }

    fn expression(&mut self, e: &Expr, visible: Visible<'_>) -> Option<Expr> {
        if !is_supported(e) {
            return None;
        }
        let placed = e.clone().transform::<()>(&mut |part| match part {
            Expr::Column { id, data_type, .. } => {
                let slot = self.slot_of(id, data_type, visible).ok_or(())?;
                Ok(Expr::column(ColumnId(slot as u32), data_type))
            }
            Expr::Parameter(number, data_type) => {
                self.parameters.push((number, data_type));
                Ok(Expr::Parameter(self.parameters.len() - 1, data_type))
            }
            other => Ok(other),
        });
        placed.ok()
    }

    /// Translates expressions where they are.
    fn in_place<'e>(
        &mut self,
        all: impl IntoIterator<Item = &'e mut Expr>,
        visible: Visible<'_>,
    ) -> Option<()> {
        for e in all {
            *e = self.expression(e, visible)?;
        }
        Some(())
    }

    fn order(&mut self, keys: &[SortKey], visible: Visible<'_>) -> Option<Vec<SortKey>> {
        let mut keys = keys.to_vec();
        self.in_place(keys.iter_mut().map(|key| &mut key.expr), visible)?;
        let is_ordered = |key: &SortKey| has_key_order(key.expr.data_type());
        keys.iter().all(is_ordered).then_some(keys)
    }

    /// Translates expressions by which rows are grouped.
    fn keys(&mut self, list: &[Expr], visible: Visible<'_>) -> Option<Vec<SortKey>> {
        let keys = Vec::from_iter(list.iter().map(|e| sort_key(e.clone(), false)));
        self.order(&keys, visible)
    }

    fn call(
        &mut self,
        mut call: AggregateCall,
        is_window: bool,
        visible: Visible<'_>,
    ) -> Option<AggregateCall> {
        let order = call.order.iter_mut().map(|key| &mut key.expr);
        let operands = call.arguments.iter_mut().chain(order);
        self.in_place(operands.chain(&mut call.filter), visible)?;
        is_supported_call(&call, is_window).then_some(call)
    }

    /// Returns the operator for a node, and the columns that it adds to those of the `outer` rows.
    fn node(&mut self, node: &Node, outer: Visible<'_>) -> Option<(Operator, Columns)> {
        match node {
            Node::Read(read) => self.read(read, outer),
            Node::Values { columns, rows } if rows.len() == 1 => {
                let ids = columns.iter().map(|(id, _)| *id);
                let list = Vec::from_iter(ids.zip(rows[0].iter().cloned()));
                self.project(Operator::Once, &list, &[], outer)
            }
            Node::Limit {
                input,
                limit,
                offset,
            } => {
                let (input, own) = self.node(input, outer)?;
                let (mut limit, mut offset) = (limit.clone(), offset.clone());
                let counts = limit.iter_mut().chain(&mut offset).map(|e| &mut **e);
                self.in_place(counts, &[])?;
                let limited = Operator::Limit {
                    input: Box::new(input),
                    limit,
                    offset,
                };
                Some((limited, own))
            }
            Node::Append { branches, order } => self.append(branches, order, outer),
            Node::Recursive {
                columns,
                start,
                step,
                all: true,
                ..
            } => {
                let own = self.new_slots(columns)?;
                let start = self.node(start, outer)?;
                let start = Box::new(self.moved(start, &own)?);
                let slots = own.iter().map(|(_, slot)| *slot).collect();
                let around = std::mem::replace(&mut self.recursion, slots);
                let step = self.node(step, outer)?;
                self.recursion = around;
                let step = Box::new(self.moved(step, &own)?);
                Some((Operator::Recursive { start, step }, own))
            }
            Node::Working(ids) if ids.len() == self.recursion.len() => {
                let (mut own, mut copies) = (Vec::new(), Vec::new());
                for (id, source) in ids.iter().zip(self.recursion.clone()) {
                    let slot = self.new_slot(self.types[source])?;
                    own.push((*id, slot));
                    copies.push((slot, source));
                }
                Some((Operator::Working(copies), own))
            }
            Node::Stage { input, needs, step } => {
                let (input, own) = self.node(input, outer)?;
                self.step((input, own), needs, step, outer)
            }
            _ => None,
        }
    }

    fn read(&mut self, read: &Read, outer: Visible<'_>) -> Option<(Operator, Columns)> {
        fn ends(bounds: &mut [Bound<Expr>; 2]) -> impl Iterator<Item = &mut Expr> {
            bounds.iter_mut().filter_map(|bound| match bound {
                Bound::Included(e) | Bound::Excluded(e) => Some(e),
                Bound::Unbounded => None,
            })
        }
        let mut template = Template::of(read)?;
        self.has_unique_lookup |= template.is_unique_lookup;
        for (_, allowed) in &mut template.read.key {
            match allowed {
                Allowed::One(e) | Allowed::Elements(e) => self.in_place([e], outer)?,
                Allowed::List(list) => self.in_place(list.iter_mut(), outer)?,
                Allowed::Between(bounds) => self.in_place(ends(bounds), outer)?,
                Allowed::Beyond(fields) => {
                    let values = fields.iter_mut().map(|field| &mut field.value);
                    self.in_place(values, outer)?;
                }
            }
        }
        for bounds in &mut template.read.tests {
            self.in_place(ends(bounds), &[])?;
        }
        let own = self.new_slots(&template.columns)?;
        let slots = own.iter().map(|(_, slot)| *slot).collect();
        let mut operator = Operator::Read(Box::new(template.read), slots);
        if !template.rest.is_empty() {
            let visible = [outer, &own[..]].concat();
            let condition = self.expression(&Expr::all(template.rest), &visible)?;
            operator = stage(operator, Prefix::Any, RowStep::Filter(condition));
        }
        Some((operator, own))
    }

    /// Copies the columns of an operator into the slots that they have in `targets`.
    fn moved(&self, (input, own): (Operator, Columns), targets: Visible<'_>) -> Option<Operator> {
        let mut list = Vec::new();
        for (id, slot) in targets {
            let data_type = self.types[*slot];
            let source = self.slot_of(*id, data_type, &own)?;
            list.push((*slot, Expr::column(ColumnId(source as u32), data_type)));
        }
        Some(computing(input, list))
    }

    fn append(
        &mut self,
        branches: &[Node],
        order: &[SortKey],
        outer: Visible<'_>,
    ) -> Option<(Operator, Columns)> {
        let all = branches.iter().map(|branch| self.node(branch, outer));
        let all = all.collect::<Option<Vec<_>>>()?;
        let mut shared = Vec::new();
        // A branch may have more columns than its parent needs.
        for (id, slot) in &all.first()?.1 {
            if all.iter().all(|(_, own)| find(own, *id).is_some()) {
                shared.push((*id, self.types[*slot]));
            }
        }
        let own = self.new_slots(&shared)?;
        let branches = all.into_iter().map(|branch| self.moved(branch, &own));
        let branches = branches.collect::<Option<Vec<_>>>()?;
        let order = self.order(order, &[outer, &own[..]].concat())?;
        Some((Operator::Append { branches, order }, own))
    }

    /// A column of the input keeps its slot. One of the outer row gets a new slot, which a left join can leave NULL.
    fn project(
        &mut self,
        input: Operator,
        list: &[(ColumnId, Expr)],
        own: Visible<'_>,
        visible: Visible<'_>,
    ) -> Option<(Operator, Columns)> {
        let (mut shown, mut computed) = (Vec::new(), Vec::new());
        for (id, e) in list {
            if let Expr::Column {
                id: source,
                data_type,
                ..
            } = e
                && let Some(slot) = self.slot_of(*source, *data_type, own)
            {
                shown.push((*id, slot));
                continue;
            }
            let slot = self.new_slot(e.data_type())?;
            computed.push((slot, self.expression(e, visible)?));
            shown.push((*id, slot));
        }
        Some((computing(input, computed), shown))
    }

    fn step(
        &mut self,
        (input, mut own): (Operator, Columns),
        needs: &Needs,
        step: &Step,
        outer: Visible<'_>,
    ) -> Option<(Operator, Columns)> {
        let visible = [outer, &own[..]].concat();
        let visible = &visible[..];
        let prefix = match needs {
            Needs::Rows => Prefix::Any,
            Needs::Runs(keys) => Prefix::Runs(self.keys(keys, visible)?),
            // Only `row_number()` comes here, which needs no later rows.
            Needs::Ahead(0) => Prefix::Any,
            Needs::All | Needs::Merged => Prefix::Whole,
            Needs::Ahead(_) | Needs::Prefix(_) => return None,
        };
        let step = match step {
            Step::Filter(condition) => RowStep::Filter(self.expression(condition, visible)?),
            Step::Project(list) => return self.project(input, list, &own, visible),
            Step::Subquery {
                column,
                plan,
                value,
                guard,
            } => {
                let subquery = self.subquery(plan, *value, guard.as_ref(), visible)?;
                own.push((*column, subquery.slot));
                let used = Vec::from_iter(plan.uses.iter().filter_map(|id| find(visible, *id)));
                return Some((with_subquery(input, subquery, &used), own));
            }
            Step::Join { right, is_left } => {
                let ((right, more), is_left) = (self.node(&right.node, visible)?, *is_left);
                own.extend(more);
                RowStep::Join { right, is_left }
            }
            Step::Sort(order) => RowStep::Sort(self.order(order, visible)?),
            Step::Distinct(keys) => RowStep::Distinct(self.keys(keys, visible)?),
            Step::SetOperation {
                keys,
                is_right,
                rule,
            } => RowStep::SetOperation {
                keys: self.keys(keys, visible)?,
                is_right: self.expression(is_right, visible)?,
                rule: *rule,
            },
            Step::Aggregate { keys, calls } => {
                let columns = Vec::from_iter(keys.iter().map(|(id, e)| (*id, e.data_type())));
                own = self.new_slots(&columns)?;
                let slots = own.iter().map(|(_, slot)| *slot).collect();
                let keys = Vec::from_iter(keys.iter().map(|(_, e)| e.clone()));
                let mut placed = Vec::new();
                for (id, call) in calls {
                    let slot = self.new_slot(call.returns)?;
                    placed.push((slot, self.call(call.clone(), false, visible)?));
                    own.push((*id, slot));
                }
                RowStep::Aggregate {
                    keys: self.keys(&keys, visible)?,
                    slots,
                    calls: placed,
                }
            }
            Step::Window(calls) => self.window(calls, &mut own, visible)?,
            _ => return None,
        };
        Some((stage(input, prefix, step), own))
    }

    fn subquery(
        &mut self,
        plan: &Subplan,
        value: Option<ColumnId>,
        guard: Option<&Expr>,
        visible: Visible<'_>,
    ) -> Option<Subquery> {
        let (operator, own) = self.node(&plan.node, visible)?;
        let value = match value {
            Some(id) => Some(find(&own, id)?),
            None => None,
        };
        let mut guard = guard.cloned();
        self.in_place(guard.iter_mut(), visible)?;
        let data_type = value.map_or(DataType::Bool, |slot| self.types[slot]);
        Some(Subquery {
            slot: self.new_slot(data_type)?,
            plan: operator,
            value,
            guard,
            is_correlated: !plan.uses.is_empty(),
        })
    }

    fn window(
        &mut self,
        calls: &[(ColumnId, WindowCall)],
        own: &mut Columns,
        visible: Visible<'_>,
    ) -> Option<RowStep> {
        let mut placed = Vec::new();
        for (id, call) in calls {
            let aggregate = match call.kind {
                WindowKind::RowNumber if call.returns == DataType::Int8 => None,
                WindowKind::Aggregate(kind) if call.frame.is_none() => {
                    let aggregate = AggregateCall {
                        kind,
                        arguments: call.arguments.clone(),
                        distinct: false,
                        filter: call.filter.clone(),
                        order: Vec::new(),
                        returns: call.returns,
                        on_error: OnError::Fail,
                    };
                    Some(self.call(aggregate, true, visible)?)
                }
                _ => return None,
            };
            let slot = self.new_slot(call.returns)?;
            placed.push((slot, aggregate));
            own.push((*id, slot));
        }
        let (_, first) = calls.first()?;
        Some(RowStep::Window {
            partition: self.keys(&first.partition, visible)?,
            order: self.order(&first.order, visible)?,
            calls: placed,
        })
    }
}

/// Adds a subquery that refers to the slots `used`. It joins the subqueries just below it, unless it needs their results.
fn with_subquery(mut input: Operator, subquery: Subquery, used: &[usize]) -> Operator {
    if let Operator::Stage { step, .. } = &mut input
        && let RowStep::Subqueries(others) = &mut **step
        && subquery.guard.is_none()
        && others.iter().all(|other| !used.contains(&other.slot))
    {
        others.push(subquery);
        return input;
    }
    stage(input, Prefix::Any, RowStep::Subqueries(vec![subquery]))
}
