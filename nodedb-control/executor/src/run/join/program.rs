//! The columns that a join computes from its inputs, decided once when the plan is built.
//!
//! Of each input only some columns are kept: those that are shown, the columns that the filter
//! reads, the keys and the operands of comparisons. Everything after the inputs refers to them by
//! their positions among the kept columns, and so do the rows in temporary files.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::function::compare::CompareOp;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure, Result, Value};

use super::emitter::WORK_PER_POLL;
use super::spatial::{Spatial, Term, side_of};
use super::{JoinKey, JoinMode, JoinSpec};

/// The size limits of one step of a join.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// The maximum number of rows that a join handles at a time. It limits each input block, each group of row pairs being
    /// compared, and each output batch.
    pub rows: usize,
    /// The maximum number of bytes of rows that a join handles at a time. It limits each input block, each group of row
    /// pairs being compared, and each output batch. A single large row may exceed it.
    pub bytes: usize,
    /// The number of hash bits used to partition a join input that does not fit into memory. There are `2^part_bits`
    /// partitions.
    pub part_bits: u32,
}

pub(super) const SIZES: Sizes = Sizes {
    rows: 8192,
    bytes: 1 << 20,
    part_bits: 4,
};

/// The left or the right input of a join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    Left,
    Right,
}

/// A column that is kept of an input.
enum Kept {
    Column(usize),
    Computed(Expr),
}

/// The columns of one input that the join needs.
pub(super) struct Columns {
    kept: Vec<Kept>,
    pub schema: SchemaRef,
    /// The estimated CPU time to compute these columns for one row of the join input, in units of about 10 ns.
    pub cost: usize,
}

impl Columns {
    pub(super) fn compute(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let kept = self.kept.iter().map(|kept| match kept {
            Kept::Column(at) => Ok(batch.column(*at).clone()),
            Kept::Computed(e) => eval::evaluate(e, batch),
        });
        kept.collect()
    }
}

/// Identifies a column of a join input, by its side and its position among the columns that the join keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Source {
    pub side: Side,
    pub at: usize,
}

/// An output column of a join: a column of one input, or the mark of a mark join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Output {
    Of(Source),
    Mark,
}

/// A left and a right column that a join compares, with their type.
pub(super) struct Operands {
    left: usize,
    right: usize,
    pub data_type: DataType,
}

impl Operands {
    pub(super) fn at(&self, side: Side) -> usize {
        match side {
            Side::Left => self.left,
            Side::Right => self.right,
        }
    }
}

pub(super) struct Key {
    pub operands: Operands,
    pub nulls_match: bool,
}

pub(super) struct Comparison {
    pub operands: Operands,
    pub op: CompareOp,
}

pub(super) struct Filter {
    /// The condition that the join tests on a pair of rows. Its column references are positions in the field `columns`.
    pub expr: Expr,
    pub columns: Vec<Source>,
    /// The estimated CPU time to evaluate the join filter for one pair of rows, in units of about 10 ns.
    pub cost: usize,
}

pub(super) struct Program {
    pub mode: JoinMode,
    pub is_right_first: bool,
    pub left: Columns,
    pub right: Columns,
    pub keys: Vec<Key>,
    pub comparisons: Vec<Comparison>,
    /// The spatial predicate that was extracted from the join's filter, if any. It is tested before the filter.
    pub spatial: Option<Spatial>,
    pub filter: Option<Filter>,
    pub output: Vec<Output>,
    pub schema: SchemaRef,
    pub sizes: Sizes,
    /// The maximum number of pairs of a left and a right row that the join tests at a time. It is lower for a costly join
    /// condition, so that the join yields its thread often enough.
    pub pairs_max: usize,
}

/// Collects the columns that are kept of an input.
struct Keeper<'a> {
    input: &'a Schema,
    kept: Vec<Kept>,
}

impl Keeper<'_> {
    fn column(&mut self, at: usize) -> usize {
        let is_it = |kept: &Kept| matches!(kept, Kept::Column(other) if *other == at);
        self.position(is_it, || Kept::Column(at))
    }

    fn expression(&mut self, e: &Expr) -> usize {
        if let Expr::Column { id, .. } = e {
            return self.column(id.0 as usize);
        }
        let is_it = |kept: &Kept| matches!(kept, Kept::Computed(other) if other.is_equivalent(e));
        self.position(is_it, || Kept::Computed(e.clone()))
    }

    fn position(&mut self, is_it: impl Fn(&Kept) -> bool, new: impl FnOnce() -> Kept) -> usize {
        self.kept.iter().position(is_it).unwrap_or_else(|| {
            self.kept.push(new());
            self.kept.len() - 1
        })
    }

    fn finish(self) -> Columns {
        let field = |(at, kept): (usize, &Kept)| {
            let arrow = match kept {
                Kept::Column(at) => self.input.field(*at).data_type().clone(),
                Kept::Computed(e) => arrow_type(&e.data_type()),
            };
            Field::new(at.to_string(), arrow, true)
        };
        let fields: Vec<Field> = self.kept.iter().enumerate().map(field).collect();
        let costs = self.kept.iter().map(|kept| match kept {
            Kept::Column(_) => 1,
            Kept::Computed(e) => cost(e),
        });
        Columns {
            cost: costs.sum::<usize>().max(1),
            schema: Arc::new(Schema::new(fields)),
            kept: self.kept,
        }
    }
}

/// The kept columns of both inputs while they are collected.
struct Keepers<'a> {
    left: Keeper<'a>,
    right: Keeper<'a>,
}

impl Keepers<'_> {
    /// A column by its position among the left and then the right input's columns.
    fn natural(&mut self, at: usize) -> Source {
        let width = self.left.input.fields().len();
        match at.checked_sub(width) {
            None => Source {
                side: Side::Left,
                at: self.left.column(at),
            },
            Some(at) => Source {
                side: Side::Right,
                at: self.right.column(at),
            },
        }
    }

    fn operands(&mut self, left: &Expr, right: &Expr) -> Result<Operands> {
        let (l, r) = (left.data_type(), right.data_type());
        if std::mem::discriminant(&l) != std::mem::discriminant(&r)
            || matches!(l, DataType::Numeric(_)) && l != r
        {
            let (l, r) = (l.name(), r.name());
            return Err(Failure::internal(format!("a join compares {l} with {r}")));
        }
        Ok(Operands {
            left: self.left.expression(left),
            right: self.right.expression(right),
            data_type: l,
        })
    }
}

impl Program {
    /// Builds the program of a join, which says what columns it keeps, compares and outputs. `left` and `right` are the
    /// input schemas, and `schema` is the output schema.
    pub(super) fn new(
        spec: JoinSpec,
        left: &Schema,
        right: &Schema,
        schema: SchemaRef,
        sizes: Sizes,
    ) -> Result<Program> {
        let keeper = |input| Keeper {
            input,
            kept: Vec::new(),
        };
        let mut keepers = Keepers {
            left: keeper(left),
            right: keeper(right),
        };
        let output = output(&spec, left, right, &mut keepers);
        if output.len() != schema.fields().len() {
            return Err(Failure::internal(
                "a join's output is not what its schema says",
            ));
        }
        if spec.mode != JoinMode::Mark && !spec.compare.is_empty() {
            return Err(Failure::internal("only a mark join compares"));
        }
        let mut keys = Vec::with_capacity(spec.keys.len());
        for JoinKey {
            left,
            right,
            nulls_match,
        } in &spec.keys
        {
            keys.push(Key {
                operands: keepers.operands(left, right)?,
                nulls_match: *nulls_match,
            });
        }
        let mut comparisons = Vec::with_capacity(spec.compare.len());
        for (op, left, right) in &spec.compare {
            comparisons.push(Comparison {
                operands: keepers.operands(left, right)?,
                op: *op,
            });
        }
        let (spatial, rest) = match spec.filter {
            Some(e) if comparisons.is_empty() => spatial(e, &mut keepers)?,
            other => (None, other),
        };
        let filter = rest.map(|e| filter(e, &mut keepers)).transpose()?;
        let compared = comparisons
            .iter()
            .map(|c| compare_cost(c.operands.data_type));
        let cost = compared.sum::<usize>() + filter.as_ref().map_or(1, |f| f.cost);
        let guard = spatial.as_ref().and_then(|spatial| spatial.guard.as_ref());
        let cost = cost + guard.map_or(0, |guard| guard.cost);
        let cost = cost + spatial.as_ref().map_or(0, |_| super::spatial::UNITS);
        Ok(Program {
            mode: spec.mode,
            is_right_first: spec.is_right_first,
            left: keepers.left.finish(),
            right: keepers.right.finish(),
            keys,
            comparisons,
            spatial,
            filter,
            output,
            schema,
            sizes,
            pairs_max: steps(cost, sizes),
        })
    }
}

/// Returns how many rows to process in one step if each row takes `cost` units of work.
pub(super) fn steps(cost: usize, sizes: Sizes) -> usize {
    (WORK_PER_POLL / cost.max(1)).clamp(sizes.rows.min(128), sizes.rows)
}

fn output(spec: &JoinSpec, left: &Schema, right: &Schema, keepers: &mut Keepers) -> Vec<Output> {
    let (left, right) = (left.fields().len(), right.fields().len());
    // Positions among the columns of both inputs; the mark stands where the right ones begin.
    let natural = match spec.mode {
        JoinMode::RightSemi | JoinMode::RightAnti => left..left + right,
        JoinMode::LeftSemi | JoinMode::LeftAnti => 0..left,
        JoinMode::Mark => 0..left + 1,
        _ => 0..left + right,
    };
    let all = || (0..natural.len()).collect();
    let shown: Vec<usize> = spec.output.clone().unwrap_or_else(all);
    let column = |at: &usize| match natural.start + at {
        at if spec.mode == JoinMode::Mark && at == left => Output::Mark,
        at => Output::Of(keepers.natural(at)),
    };
    shown.iter().map(column).collect()
}

/// The first spatial predicate between both sides in a filter, and the terms that follow it.
fn spatial(whole: Expr, keepers: &mut Keepers) -> Result<(Option<Spatial>, Option<Expr>)> {
    let width = keepers.left.input.fields().len();
    let is_left = |id: ColumnId| (id.0 as usize) < width;
    let terms = whole.clone().conjuncts();
    let mut numbered = terms.iter().enumerate();
    let Some((found, term)) = numbered.find_map(|(at, e)| Some((at, Term::of(e, &is_left)?)))
    else {
        return Ok((None, Some(whole)));
    };
    let mut arguments = Vec::new();
    let (before, after) = (&terms[..found], &terms[found + 1..]);
    for (side, e) in term.arguments {
        // A row that an earlier term excludes by itself has no shape.
        let is_own = |term: &&Expr| side_of(term, &is_left) == Some(Some(side));
        let own: Vec<Expr> = before.iter().filter(is_own).cloned().collect();
        let e = if own.is_empty() {
            e.clone()
        } else {
            Expr::Case {
                branches: vec![(Expr::all(own), e.clone())],
                otherwise: Box::new(Expr::Constant(Value::Null, e.data_type())),
                data_type: e.data_type(),
            }
        };
        let at = match side {
            Side::Left => keepers.left.expression(&e),
            Side::Right => {
                let own = positioned(e, &mut |id| Some(id.0 as usize - width))?;
                keepers.right.expression(&own)
            }
        };
        arguments.push(Source { side, at });
    }
    let all = |terms: &[Expr]| (!terms.is_empty()).then(|| Expr::all(terms.to_vec()));
    let spatial = Spatial {
        predicate: term.predicate,
        arguments,
        guard: all(before).map(|e| filter(e, keepers)).transpose()?,
    };
    Ok((Some(spatial), all(after)))
}

fn filter(expr: Expr, keepers: &mut Keepers) -> Result<Filter> {
    let mut columns = Vec::new();
    let expr = positioned(expr, &mut |id| {
        let source = keepers.natural(id.0 as usize);
        let known = columns.iter().position(|known| *known == source);
        Some(known.unwrap_or_else(|| {
            columns.push(source);
            columns.len() - 1
        }))
    })?;
    Ok(Filter {
        cost: cost(&expr),
        expr,
        columns,
    })
}

/// Work for a row. What is computed value by value takes about 200 ns.
fn cost(e: &Expr) -> usize {
    let mut all = 1;
    e.visit(&mut |part| {
        all += match part {
            Expr::Column { .. } | Expr::Constant(..) => 0,
            Expr::Compare(_, l, _) | Expr::Same(l, _) => compare_cost(l.data_type()),
            Expr::Call { .. } | Expr::Cast { .. } | Expr::InArray(..) => 20,
            _ => 1,
        };
    });
    all
}

fn compare_cost(data_type: DataType) -> usize {
    match data_type {
        DataType::Jsonb => 100,
        DataType::Interval
        | DataType::Vector(_)
        | DataType::Geometry(_)
        | DataType::Geography(_) => 20,
        _ => 1,
    }
}
