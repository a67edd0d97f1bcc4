//! The aggregates, windows and set operations of a seek plan. The planner admits only the calls that are computed here.

use std::cmp::Ordering;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare;
use nodedb_expr::rel::{AggregateCall, AggregateKind, SortKey};
use nodedb_planner::plan::small::SetRule;
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Value};

use super::operator::rows_of;
use super::{Row, Run};
use crate::run::collect::{Collected, is_collecting};
use crate::run::small::{Abort, Outcome};

/// The state of `count`, `sum`, `avg`, `min`, `max`, `bool_and` or `bool_or`.
struct Total<'a> {
    call: &'a AggregateCall,
    /// The number of values that were not NULL.
    count: i64,
    value: Value,
}

impl<'a> Total<'a> {
    fn new(call: &'a AggregateCall) -> Total<'a> {
        Total {
            call,
            count: 0,
            value: Value::Null,
        }
    }

    fn add(&mut self, run: &Run<'_>, row: Row) -> Outcome<()> {
        use AggregateKind::{Avg, BoolAnd, BoolOr, Count, Max, Min, Sum};
        let Some(argument) = self.call.arguments.first() else {
            self.count += 1;
            return Ok(());
        };
        let kind = self.call.kind;
        let value = match (run.evaluate(argument, row)?, kind, self.call.returns) {
            (Value::Null, ..) => return Ok(()),
            (Value::Int8(n), Sum | Avg, DataType::Numeric(_)) => {
                Value::Numeric(Numeric::from_i64(n))
            }
            (value, ..) => value,
        };
        self.count += 1;
        self.value = match (kind, std::mem::replace(&mut self.value, Value::Null), value) {
            (Count, ..) => Value::Null,
            (_, Value::Null, first) => first,
            (Min | Max, known, new) => match (kind, compare::order(&new, &known)?) {
                (Min, Ordering::Less) | (Max, Ordering::Greater) => new,
                _ => known,
            },
            (BoolAnd, Value::Bool(a), Value::Bool(b)) => Value::Bool(a && b),
            (BoolOr, Value::Bool(a), Value::Bool(b)) => Value::Bool(a || b),
            (_, Value::Int8(a), Value::Int8(b)) => {
                Value::Int8(a.checked_add(b).ok_or(Abort::TooLarge)?)
            }
            (_, Value::Numeric(a), Value::Numeric(b)) => Value::Numeric(a.checked_add(&b)?),
            _ => return Err(Abort::TooLarge),
        };
        Ok(())
    }

    fn result(&self) -> Outcome<Value> {
        Ok(match (self.call.kind, &self.value) {
            (AggregateKind::Count | AggregateKind::CountStar, _) => Value::Int8(self.count),
            (AggregateKind::Avg, Value::Numeric(sum)) => {
                Value::Numeric(sum.checked_div(&Numeric::from_i64(self.count))?)
            }
            (_, value) => value.clone(),
        })
    }
}

impl Run<'_> {
    /// Returns a row for each group, with its keys in `slots`. Without keys, each outer row has one group.
    pub(super) fn aggregate(
        &self,
        keys: &[SortKey],
        slots: &[usize],
        calls: &[(usize, AggregateCall)],
        mut rows: Vec<Row>,
        outer: &[Row],
    ) -> Outcome<Vec<Row>> {
        let summary = |origin: u32, group: &[Row]| -> Outcome<Row> {
            let row = self.store.borrow_mut().new_row(outer, origin)?;
            for (slot, key) in slots.iter().zip(keys) {
                self.compute(row, *slot, &key.expr, group[0])?;
            }
            for (slot, call) in calls {
                let Some(condition) = &call.filter else {
                    self.set_result(row, *slot, call, group)?;
                    continue;
                };
                let mut passed = self.new_list(group);
                self.filter(&mut passed, condition)?;
                self.set_result(row, *slot, call, &passed)?;
                self.recycle(passed);
            }
            Ok(row)
        };
        let mut results = self.new_list(&[]);
        results.reserve(outer.len());
        if keys.is_empty() {
            for origin in 0..outer.len() as u32 {
                results.push(summary(origin, rows_of(&rows, origin))?);
            }
        } else {
            self.group(&mut rows, keys)?;
            results.reserve(rows.len());
            for group in rows.chunk_by(|a, b| self.are_peers(a, b)) {
                results.push(summary(group[0].origin, group)?);
            }
        }
        self.recycle(rows);
        Ok(results)
    }

    /// Fills a slot of `target` with the result of a call for `rows`.
    fn set_result(
        &self,
        target: Row,
        slot: usize,
        call: &AggregateCall,
        rows: &[Row],
    ) -> Outcome<()> {
        if super::json::is_written(call) {
            self.set_list(target, slot, call, rows)
        } else {
            self.set(target, slot, self.call(call, rows)?)
        }
    }

    fn call(&self, call: &AggregateCall, rows: &[Row]) -> Outcome<Value> {
        if is_collecting(call.kind) {
            let mut all = Collected::of(call);
            for row in rows {
                let keys = call.order.iter().map(|key| &key.expr);
                let operands = call.arguments.iter().chain(keys);
                all.push_values(operands.map(|e| self.evaluate(e, *row)))?;
            }
            return Ok(all.value()?);
        }
        let mut distinct = Vec::new();
        if call.distinct {
            let key = SortKey {
                expr: call.arguments[0].clone(),
                descending: false,
                nulls_first: false,
            };
            distinct.extend_from_slice(rows);
            self.group(&mut distinct, &[key])?;
            distinct.dedup_by(|next, first| self.are_peers(next, first));
        }
        let mut total = Total::new(call);
        for row in if call.distinct { &distinct[..] } else { rows } {
            total.add(self, *row)?;
        }
        total.result()
    }

    /// Keeps the rows of `INTERSECT` or `EXCEPT`. Each group of equal rows begins with those of the left side.
    pub(super) fn set_operation(
        &self,
        keys: &[SortKey],
        is_right: &Expr,
        rule: SetRule,
        mut rows: Vec<Row>,
    ) -> Outcome<Vec<Row>> {
        self.group(&mut rows, keys)?;
        let mut kept = Vec::with_capacity(rows.len());
        for group in rows.chunk_by(|a, b| self.are_peers(a, b)) {
            let mut right = 0;
            for row in group {
                right += usize::from(self.holds(is_right, *row)?);
            }
            kept.extend_from_slice(&group[..rule.copies(group.len() - right, right)]);
        }
        Ok(kept)
    }

    /// Fills in window calls. The frame of a row reaches from the start of its partition to its last peer.
    pub(super) fn window(
        &self,
        partition: &[SortKey],
        order: &[SortKey],
        calls: &[(usize, Option<AggregateCall>)],
        rows: &mut [Row],
    ) -> Outcome<()> {
        self.set_keys(rows, partition)?;
        // It finds the end of a partition before the keys of that partition change.
        for own in rows.chunk_by_mut(|a, b| self.are_peers(a, b)) {
            self.set_keys(own, order)?;
            for (slot, call) in calls {
                let Some(call) = call else {
                    for (row, number) in own.iter().zip(1..) {
                        self.set(*row, *slot, Value::Int8(number))?;
                    }
                    continue;
                };
                let mut total = Total::new(call);
                for peers in own.chunk_by(|a, b| self.are_peers(a, b)) {
                    for row in peers {
                        total.add(self, *row)?;
                    }
                    for row in peers {
                        self.set(*row, *slot, total.result()?)?;
                    }
                }
            }
        }
        Ok(())
    }
}
