//! Aggregate pushdown: the cores compute partial aggregates over one collection.
//!
//! For each group a core returns the columns that [`States`] names. A grouping with an aggregate that
//! cannot be computed from these is computed from the rows. The cores also compute several grouping
//! sets from one scan.

use std::sync::Arc;

use nodedb_bridge::plan::{Grouping, Measure, Operand, Output, PartialAggregate, SetQuery};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::{Compiled, FIELD_INPUTS_MAX};
use nodedb_expr::rel::{AggregateCall, AggregateKind, OnError, Rel};
use nodedb_types::datatype::Physical;
use nodedb_types::limits::CORE_GROUPING_SETS_MAX;
use nodedb_types::{DataType, Result, threshold};

use super::expression_index::IndexedExpressions;
use super::lookup::prefer_covering;
use super::scan::hints_of;
use super::{Chain, Sources, chain_of, get_of, is_outside};

/// The most minimums and maximums of texts that are pushed down. A core copies a value for each before it checks its memory.
const TEXT_CALLS_MAX: usize = 32;
/// The most aggregates of all grouping sets together. Each keeps room for the groups of a batch.
const SET_CALLS_MAX: usize = 1024;

/// An aggregation that is pushed down to the cores, which return partial aggregates.
pub struct Grouped {
    /// The id of the table scan whose rows are aggregated.
    pub scan_id: u32,
    pub query: SetQuery,
    /// For each aggregate call of the query, in order: which columns of the cores' replies hold its partial results, such
    /// as the sum and the count for `avg`.
    pub states: Vec<States>,
}

/// The positions of one aggregate call's partial results in the rows that the cores return. Position 0 is the first column
/// after the grouping keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct States {
    /// The position of an aggregate's partial count (of rows or of non-NULL values) in the rows that the cores return.
    /// Position 0 is the first column after the grouping keys. `None` if the aggregate needs no count.
    pub count: Option<usize>,
    /// The position of an aggregate's partial sum, minimum or maximum in the rows that the cores return. Position 0 is the
    /// first column after the grouping keys.
    pub value: Option<usize>,
}

/// Plans a `GROUP BY` as a set query in which the cores compute partial aggregates. `keys` are the grouping
/// expressions, `sets` any `GROUPING SETS` as positions in `keys`, and `calls` the aggregates. Returns `None` if the
/// aggregation is not suited to the cores.
pub fn grouped(
    input: &Rel,
    keys: &[Expr],
    sets: Option<&[Vec<usize>]>,
    calls: &[AggregateCall],
    environment: &Environment,
) -> Result<Option<Grouped>> {
    if !keys.iter().all(|key| is_key(key.data_type())) || !calls.iter().all(is_partial) {
        return Ok(None);
    }
    let of_texts = calls
        .iter()
        .filter(|call| matches!(call.returns.physical(), Physical::Text));
    if of_texts.count() > TEXT_CALLS_MAX
        || sets.is_some_and(|sets| sets.len() * calls.len() > SET_CALLS_MAX)
    {
        return Ok(None);
    }
    if sets.is_some_and(|sets| keys.is_empty() || sets.len() > threshold(CORE_GROUPING_SETS_MAX, 2))
    {
        return Ok(None);
    }
    let Some(chain) = chain_of(input).filter(Chain::is_open) else {
        return Ok(None);
    };
    // What names its keys is a few reads, and no walk over all cores.
    if get_of(&chain.scan, &chain.conjuncts, &[], environment)?.is_some() {
        return Ok(None);
    }
    let indexed = IndexedExpressions::of(&chain.scan, &chain.conjuncts);
    let mut list = List {
        chain: &chain,
        indexed: &indexed,
        values: Vec::new(),
        operands: Vec::new(),
        aggregates: Vec::new(),
    };
    let Some(places) = list.values(keys.iter().filter(|_| sets.is_none()))? else {
        return Ok(None);
    };
    let mut set_places = Vec::new();
    for set in sets.unwrap_or_default() {
        let Some(places) = list.values(varying(keys, set).map(|at| &keys[at]))? else {
            return Ok(None);
        };
        set_places.push(places);
    }
    let mut states = Vec::with_capacity(calls.len());
    for call in calls {
        let Some(of_call) = list.call(call)? else {
            return Ok(None);
        };
        states.push(of_call);
    }
    let output = Output::Groups(Arc::new(Grouping {
        values: list.operands,
        keys: places,
        sets: set_places,
        aggregates: list.aggregates,
    }));
    let mut sources = Sources::new(&chain.scan);
    let conjuncts = chain.conjuncts.iter().cloned();
    let set = sources.set_of_all(conjuncts.map(|e| indexed.term(e)).collect())?;
    let mut query = SetQuery {
        output,
        hints: hints_of(&chain.scan, &chain.conjuncts),
        ..SetQuery::count(chain.scan.collection.id, sources.list, set)
    };
    if has_many_fields(&query) {
        return Ok(None);
    }
    prefer_covering(&chain.scan, &mut query);
    Ok(Some(Grouped {
        scan_id: chain.scan.id,
        query,
        states,
    }))
}

/// Returns the positions of the non-constant keys of a grouping set. The cores group by only these keys. Constant keys,
/// such as the markers for `GROUPING()`, are filled in afterwards.
pub fn varying<'a>(keys: &'a [Expr], set: &'a [usize]) -> impl Iterator<Item = usize> + 'a {
    let positions = set.iter().copied();
    positions.filter(|at| keys[*at].constant().is_none())
}

/// Whether the expressions of a query read too many document fields for one batch.
fn has_many_fields(query: &SetQuery) -> bool {
    let mut fields = Vec::new();
    for input in query.expressions().flat_map(|own| own.inputs()) {
        if input.path.is_some() && fields.len() <= FIELD_INPUTS_MAX && !fields.contains(&input) {
            fields.push(input);
        }
    }
    fields.len() > FIELD_INPUTS_MAX
}

/// Whether cores group by values of a type.
fn is_key(data_type: DataType) -> bool {
    !matches!(data_type, DataType::Vector(_))
}

/// Whether the call over all rows follows from those over parts of them.
fn is_partial(call: &AggregateCall) -> bool {
    if call.distinct || !call.order.is_empty() || call.on_error != OnError::Fail {
        return false;
    }
    let argument = call.arguments.first().map(Expr::data_type);
    match call.kind {
        AggregateKind::CountStar
        | AggregateKind::Count
        | AggregateKind::BoolAnd
        | AggregateKind::BoolOr => true,
        AggregateKind::Sum | AggregateKind::Avg => argument.is_some_and(|of| !of.is_dense_vector()),
        AggregateKind::Min | AggregateKind::Max => matches!(
            argument
                .filter(|of| !of.has_normal_form())
                .map(|of| of.physical()),
            Some(
                Physical::Int2
                    | Physical::Int4
                    | Physical::Int8
                    | Physical::Float4
                    | Physical::Float8
                    | Physical::Numeric(_)
                    | Physical::Text
                    | Physical::Date
                    | Physical::Timestamp
                    | Physical::TimestampTz
            )
        ),
        _ => false,
    }
}

/// The value whose sum is that of `e`: aggregates widen their arguments, which cores need not do.
fn without_widening(e: &Expr) -> &Expr {
    let Expr::Cast { operand, .. } = e else {
        return e;
    };
    let is_widened = match (operand.data_type(), e.data_type()) {
        (DataType::Int2 | DataType::Int4, DataType::Int8)
        | (DataType::Float4, DataType::Float8) => true,
        (DataType::Numeric(Some((_, scale))), DataType::Numeric(Some((38, wide)))) => scale == wide,
        _ => false,
    };
    if is_widened { operand } else { e }
}

/// A grouping under construction.
struct List<'a> {
    chain: &'a Chain,
    indexed: &'a IndexedExpressions<'a>,
    /// In terms of the scan, and the same for the cores.
    values: Vec<Expr>,
    operands: Vec<Operand>,
    aggregates: Vec<PartialAggregate>,
}

impl List<'_> {
    /// The position of a value; `None` when a core cannot compute it.
    fn value(&mut self, e: &Expr) -> Result<Option<usize>> {
        let e = self.indexed.value(self.chain.resolve(e.clone()));
        if let Some(known) = self.values.iter().position(|known| *known == e) {
            return Ok(Some(known));
        }
        let scan = &self.chain.scan;
        let is_own = |(id, _): &(_, _)| scan.position(*id).is_some();
        if is_outside(&e) || !e.columns().iter().all(is_own) {
            return Ok(None);
        }
        self.operands.push(match &e {
            Expr::Column { id, .. } => Operand::Column(scan.position(*id).unwrap_or_default()),
            e => Operand::Expression(Arc::new(super::source::observed(
                Compiled::new(e, scan)?,
                scan,
            ))),
        });
        self.values.push(e);
        Ok(Some(self.values.len() - 1))
    }

    fn values<'e>(&mut self, list: impl Iterator<Item = &'e Expr>) -> Result<Option<Vec<usize>>> {
        list.map(|e| self.value(e)).collect()
    }

    fn place(&mut self, aggregate: PartialAggregate) -> usize {
        let known = self.aggregates.iter().position(|known| *known == aggregate);
        known.unwrap_or_else(|| {
            self.aggregates.push(aggregate);
            self.aggregates.len() - 1
        })
    }

    fn call(&mut self, call: &AggregateCall) -> Result<Option<States>> {
        let filter = match &call.filter {
            None => None,
            Some(filter) => match self.value(filter)? {
                None => return Ok(None),
                at => at,
            },
        };
        let is_sum = matches!(call.kind, AggregateKind::Sum | AggregateKind::Avg);
        let argument = call
            .arguments
            .first()
            .map(|e| if is_sum { without_widening(e) } else { e });
        let of = match argument {
            None => None,
            // Of `count(1)` every row counts.
            Some(Expr::Constant(value, _))
                if call.kind == AggregateKind::Count && !value.is_null() =>
            {
                None
            }
            Some(e) => match self.value(e)? {
                None => return Ok(None),
                at => at,
            },
        };
        let mut place = |measure| {
            Some(self.place(PartialAggregate {
                measure,
                of,
                filter,
            }))
        };

        Ok(Some(match call.kind {
            // A sum needs no count, because the sum of no values is NULL.
            AggregateKind::Sum => States {
                value: place(Measure::Sum),
                ..States::default()
            },
            AggregateKind::Avg => States {
                count: place(Measure::Count),
                value: place(Measure::Sum),
            },
            AggregateKind::Min | AggregateKind::BoolAnd => States {
                value: place(Measure::Least),
                ..States::default()
            },
            AggregateKind::Max | AggregateKind::BoolOr => States {
                value: place(Measure::Greatest),
                ..States::default()
            },
            _ => States {
                count: place(Measure::Count),
                ..States::default()
            },
        }))
    }
}
