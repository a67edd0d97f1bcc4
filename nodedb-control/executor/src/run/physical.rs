//! From the planner's graph to physical operators.
//!
//! Each relation becomes an operator and the ids of its columns, in order. Only columns that an operator
//! above needs are computed. A subtree that is one set query, such as a ranking with its limit or a
//! count, is sent to the cores as a whole. Other scans take the conditions that the cores can test.

mod cold;
mod read_ahead;
mod sides;
mod virtual_table;
mod walk;

use std::sync::Arc;

use datafusion_common::Result;
use datafusion_physical_plan::limit::GlobalLimitExec;
use futures::{StreamExt, stream};
use nodedb_expr::batch::{array_of, batch_of, result_schema, rows_only};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{
    AggregateCall, Rel, Scan, SetCall, SetCallKind, SetKind, SortKey, WindowCall, row_count,
};
use nodedb_planner::access::grouped::grouped;
use nodedb_planner::relational::{
    Columns, Graph, Wanted, of_inputs, of_parts, visible, with_effects,
};
use nodedb_types::{DataType, Failure, Value};

use super::algorithm::algorithm;
use super::cell::{Cell, Computed, Form, compute, single_rows};
use super::error::wrap;
use super::expand::{self, expand};
use super::grouping::{Keys, group};
use super::join::{JoinKey, JoinMode, JoinSpec, join};
use super::key_filter::{KeyFilter, ScanFilters, below};
use super::operator::{Input, operator};
use super::recursion::{Compared, Working, recursive};
use super::scan::{self, schema_of};
use super::series::Series;
use super::shared::SharedRows;
use super::sort::sort;
use super::stream::{renamed, source};
use super::subplan::Runs;
use super::window::windows;
use super::{RunContext, partial};

/// An operator and its columns, one per position.
#[derive(Clone)]
struct Built {
    rows: Input,
    columns: Columns,
}

impl Built {
    fn types(&self) -> Vec<DataType> {
        self.columns.iter().map(|(_, t)| *t).collect()
    }

    /// An expression over the operator's positions.
    fn over(&self, e: &Expr) -> Result<Expr> {
        let position = &mut |id: ColumnId| self.columns.iter().position(|(known, _)| *known == id);
        positioned(e.clone(), position).map_err(wrap)
    }

    fn all_over<'e>(&self, list: impl IntoIterator<Item = &'e Expr>) -> Result<Vec<Expr>> {
        list.into_iter().map(|e| self.over(e)).collect()
    }

    fn keys(&self, keys: &[SortKey]) -> Result<Vec<SortKey>> {
        let key = |key: &SortKey| {
            Ok(SortKey {
                expr: self.over(&key.expr)?,
                ..key.clone()
            })
        };
        keys.iter().map(key).collect()
    }

    fn filtered(self, condition: Option<Expr>) -> Result<Built> {
        let Some(condition) = condition else {
            return Ok(self);
        };
        let computed = Computed {
            condition: Some(self.over(&condition)?),
            cells: None,
        };
        Ok(Built {
            rows: compute(self.rows, computed),
            columns: self.columns,
        })
    }

    /// Exactly these columns, computed of the operator's.
    fn project(self, expressions: &[(ColumnId, Expr)]) -> Result<Built> {
        let mut columns = Columns::with_capacity(expressions.len());
        let mut cells = Vec::with_capacity(expressions.len());
        for (id, e) in expressions {
            columns.push((*id, e.data_type()));
            cells.push(Cell::new(self.over(e)?, Form::Plain));
        }
        let computed = Computed {
            condition: None,
            cells: Some(cells),
        };
        Ok(Built {
            rows: compute(self.rows, computed),
            columns,
        })
    }
}

/// The keys of a grouping, and their positions in each grouping set.
type GroupedBy<'a> = (&'a [(ColumnId, Expr)], Option<&'a [Vec<usize>]>);

/// Builds the physical operators of one plan.
pub(super) struct Physical {
    graph: Graph,
    context: RunContext,
    environment: Environment,
    /// What is wanted of each part.
    wanted: Vec<Wanted>,
    /// Parts that are made, with their columns.
    parts: Vec<Option<(Arc<SharedRows>, Columns)>>,
    working: Vec<(String, Arc<Working>)>,
    /// A limit above may stop reading the operator that is being built before its end.
    is_limited: bool,
    /// The query calls routines in several places, and the order of the calls matters.
    is_ordered: bool,
    /// The query has a limit on its cold bytes and a security barrier, below which a scan may meet hidden rows.
    has_barrier: bool,
    cold_scans: read_ahead::ReadAhead,
}

impl Physical {
    /// Builds the physical operators of a query. The returned root operator outputs the columns `shown`, in that order.
    pub(super) fn query(
        graph: Graph,
        shown: &Columns,
        context: RunContext,
        environment: Environment,
    ) -> Result<Input> {
        let wanted: Wanted = shown.iter().map(|(id, _)| *id).collect();
        let mut physical = Physical {
            wanted: of_parts(&graph, &wanted),
            parts: graph.parts.iter().map(|_| None).collect(),
            working: Vec::new(),
            is_limited: false,
            has_barrier: context.account.cold_bytes_max().is_some()
                && (graph.parts.iter().map(|part| &part.rel))
                    .chain([&graph.root])
                    .any(|rel| rel.any_operator(&Rel::is_barrier)),
            cold_scans: Default::default(),
            is_ordered: is_ordered(&graph.root)
                || (context.routines.as_ref()).is_some_and(|port| port.is_row_by_row()),
            graph,
            context,
            environment,
        };
        let root = std::mem::replace(&mut physical.graph.root, no_rows());
        let built = physical.rel(&root, &wanted)?;
        let shown: Vec<_> = shown
            .iter()
            .map(|(id, t)| (*id, Expr::column(*id, *t)))
            .collect();
        Ok(built.project(&shown)?.rows)
    }

    fn rel(&mut self, rel: &Rel, wanted: &Wanted) -> Result<Built> {
        self.narrowed(rel, wanted, &[])
    }

    /// The operator of a relation, which may leave out the rows that filters refuse.
    fn narrowed(&mut self, rel: &Rel, wanted: &Wanted, filters: &[KeyFilter]) -> Result<Built> {
        let above = self.is_limited;
        self.is_limited = match rel {
            Rel::Limit {
                limit: Some(_),
                input,
                ..
            } => !matches!(**input, Rel::Sort { .. }),
            Rel::Sort { .. } | Rel::Aggregate { .. } | Rel::Algorithm { .. } => false,
            _ => above,
        };
        let built = self.operator(rel, &with_effects(rel, wanted), filters);
        self.is_limited = above;
        built
    }

    /// The input of expressions. Under a limit, calls with effects get one row at a time, so that they
    /// do not run for rows that the limit never reads. So do routines whose order matters.
    fn input_of<'e>(&self, mut input: Built, list: impl IntoIterator<Item = &'e Expr>) -> Built {
        let list = Vec::from_iter(list);
        if list.iter().copied().any(super::barrier::can_fail_in_view) {
            input.rows = super::barrier::with_new_batches(input.rows);
        }
        let is_observed = |e: &Expr| e.has_effects() || e.calls_routine();
        if (self.is_limited || self.is_ordered) && list.into_iter().any(is_observed) {
            input.rows = single_rows(input.rows);
        }
        input
    }

    fn operator(&mut self, rel: &Rel, wanted: &Wanted, filters: &[KeyFilter]) -> Result<Built> {
        if let Some(built) = self.whole(rel)? {
            return Ok(built);
        }
        match rel {
            Rel::Scan(scan) => self.scan((rel, scan), Vec::new(), wanted, filters),
            Rel::Filter { input, predicate } => {
                let inner = &of_inputs(rel, wanted)[0];
                if let Rel::Scan(scan) = &**input {
                    return self.scan((rel, scan), predicate.clone().conjuncts(), wanted, filters);
                }
                let [first, second] = filter_steps(input, predicate);
                let input = self.tested(input, predicate, inner, &below(rel, input, filters))?;
                self.input_of(input, [predicate])
                    .filtered(first)?
                    .filtered(second)
            }
            Rel::Project { input, expressions } => {
                let input = self.narrowed(
                    input,
                    &of_inputs(rel, wanted)[0],
                    &below(rel, input, filters),
                )?;
                let shown = expressions.iter().filter(|(id, _)| wanted.contains(id));
                let input = self.input_of(input, expressions.iter().map(|(_, e)| e));
                input.project(&shown.cloned().collect::<Vec<_>>())
            }
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => self.join(rel, *kind, [left, right], on, wanted, filters),
            Rel::Mark {
                right,
                column,
                on,
                compare,
                ..
            } => {
                let left = self.input(rel, wanted, filters)?;
                let right = self.rel(right, &of_inputs(rel, wanted)[1])?;
                marked(left, right, *column, on.clone(), compare)
            }
            Rel::Aggregate {
                input,
                keys,
                sets,
                aggregates,
            } => {
                let filters = &below(rel, input, filters);
                let by = (&keys[..], sets.as_deref());
                let in_cores = self.in_cores(input, by, aggregates, wanted, filters)?;
                if let Some(built) = in_cores {
                    return Ok(built);
                }
                let input = self.narrowed(input, &of_inputs(rel, wanted)[0], filters)?;
                aggregate(input, keys, sets.as_deref(), aggregates, wanted)
            }
            Rel::Window { calls, .. } => window(self.input(rel, wanted, filters)?, calls, wanted),
            Rel::Expand { input, calls } => {
                let input = self.rel(input, &of_inputs(rel, wanted)[0])?;
                self.expansion(input, calls, wanted)
            }
            Rel::Sort { keys, .. } => ordered(self.input(rel, wanted, filters)?, keys, None),
            Rel::Limit {
                input,
                limit,
                offset,
            } => {
                let count = |e: &Option<Expr>, what| match e {
                    Some(e) => row_count(e, what).map_err(wrap),
                    None => Ok(None),
                };
                let rows = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
                let limit = count(limit, "LIMIT")?.map(rows);
                let offset = count(offset, "OFFSET")?.map_or(0, rows);
                if limit == Some(0) {
                    let mut columns = visible(input);
                    columns.retain(|(id, _)| wanted.contains(id));
                    return values(&columns, &[]);
                }
                let inner = &of_inputs(rel, wanted)[0];
                let mut input = match &**input {
                    Rel::Sort { input: below, keys } => {
                        let first = limit.map(|n| n.saturating_add(offset));
                        self.first_rows(below, keys, first, &of_inputs(input, inner)[0])?
                    }
                    _ => self.input(rel, wanted, filters)?,
                };
                input.rows = super::barrier::above_barrier(rel, input.rows, &self.context);
                Ok(Built {
                    rows: Arc::new(GlobalLimitExec::new(input.rows, offset, limit)),
                    columns: input.columns,
                })
            }
            Rel::Distinct { input, .. } => {
                let own = input.columns().into_iter();
                let keys: Vec<_> = own.map(|(id, t)| (id, Expr::column(id, t))).collect();
                let moved = &below(rel, input, filters);
                if !keys.is_empty()
                    && let Some(built) = self.in_cores(input, (&keys, None), &[], wanted, moved)?
                {
                    return Ok(built);
                }
                let input = self.exact_narrowed(input, moved)?;
                let keys: Vec<_> = input
                    .columns
                    .iter()
                    .map(|(id, t)| (*id, Expr::column(*id, *t)))
                    .collect();
                if keys.is_empty() {
                    // Rows without columns are all equal.
                    Ok(Built {
                        rows: Arc::new(GlobalLimitExec::new(input.rows, 0, Some(1))),
                        columns: input.columns,
                    })
                } else {
                    aggregate(input, &keys, None, &[], wanted)
                }
            }
            Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                left,
                right,
                columns,
            } => {
                let left = self.exact_narrowed(left, &below(rel, left, filters))?;
                let right = self.exact_narrowed(right, &below(rel, right, filters))?;
                Ok(Built {
                    rows: one_after_another(vec![left.rows, right.rows], columns),
                    columns: columns.clone(),
                })
            }
            Rel::SetOperation { kind, .. } => Err(wrap(Failure::internal(format!(
                "{kind:?} was not put in other terms"
            )))),
            Rel::Recursive {
                name,
                columns,
                start,
                step,
                all,
                keys,
            } => {
                let start = self.exact(start)?;
                let working = Arc::new(Working::default());
                self.working.push((name.clone(), working.clone()));
                let step = self.exact(step);
                self.working.pop();
                let distinct = (!all).then(|| Compared::new(columns, keys));
                Ok(Built {
                    rows: recursive(start.rows, step?.rows, working, distinct),
                    columns: columns.clone(),
                })
            }
            Rel::Working { name, columns } => {
                let found = self.working.iter().find(|(known, _)| known == name);
                let (_, working) = found.ok_or_else(|| {
                    wrap(Failure::internal(format!(
                        "\"{name}\" is read outside of it"
                    )))
                })?;
                Ok(Built {
                    rows: working.reader(schema_of(columns)),
                    columns: columns.clone(),
                })
            }
            Rel::Walk(walk) => self.walk(walk, wanted),
            Rel::Shared { part, columns } => self.shared(*part, columns),
            Rel::Virtual { .. } => self.tested(rel, &Expr::bool(true), wanted, filters),
            Rel::Values { columns, rows } => values(columns, rows),
            Rel::Materialized { .. } => Err(wrap(Failure::internal("a CTE was not shared"))),
            Rel::Algorithm { .. } => self.algorithm(rel),
            Rel::Series {
                column,
                data_type,
                arguments,
            } => {
                let constants = arguments.iter().map(|e| e.constant().cloned());
                let Some(constants) = constants.collect::<Option<Vec<Value>>>() else {
                    let call = SetCall {
                        kind: SetCallKind::Series,
                        arguments: arguments.clone(),
                        returns: *data_type,
                    };
                    return expanded(one_row()?, &[(*column, call)], wanted);
                };
                let series = Series::new(*data_type, &constants).map_err(wrap)?;
                let columns = vec![(*column, *data_type)];
                let batches = move || series.clone().batches();
                let rows = source("Series", schema_of(&columns), batches);
                Ok(Built { rows, columns })
            }
        }
    }

    /// Sorts a relation, and keeps only `first` rows if that is set. Its scans may then leave out the others.
    fn first_rows(
        &mut self,
        rel: &Rel,
        keys: &[SortKey],
        first: Option<usize>,
        wanted: &Wanted,
    ) -> Result<Built> {
        let hinted = first.and_then(|rows| super::top::hinted(rel, keys, rows));
        ordered(
            self.rel(hinted.as_ref().unwrap_or(rel), wanted)?,
            keys,
            first,
        )
    }

    /// The operator of a relation on whose rows the caller tests `condition`. A catalog table takes its keys from it.
    fn tested(
        &mut self,
        rel: &Rel,
        condition: &Expr,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Built> {
        let Rel::Virtual { table, .. } = rel else {
            return self.narrowed(rel, wanted, filters);
        };
        let (columns, terms) = (rel.columns(), condition.clone().conjuncts());
        Ok(virtual_table::read(table, columns, wanted, &terms, filters))
    }

    /// The first input of a relation, under the filters that hold for it.
    fn input(&mut self, rel: &Rel, wanted: &Wanted, filters: &[KeyFilter]) -> Result<Built> {
        let input = rel.inputs()[0];
        let filters = below(rel, input, filters);
        self.narrowed(input, &of_inputs(rel, wanted)[0], &filters)
    }

    /// The filters that come to the scan below a chain of operators.
    fn reached(&self, rel: &Rel, filters: &[KeyFilter]) -> ScanFilters {
        ScanFilters::new(rel, filters)
    }

    /// Adds the rows of set-returning calls, or of a subplan, to each input row.
    fn expansion(
        &self,
        input: Built,
        calls: &[(ColumnId, SetCall)],
        wanted: &Wanted,
    ) -> Result<Built> {
        let Some(SetCallKind::Subplan(plan)) = calls.first().map(|(_, call)| &call.kind) else {
            return expanded(input, calls, wanted);
        };
        let (kept, mut columns) = kept_columns(&input, wanted);
        let found = calls
            .iter()
            .zip(&plan.columns)
            .filter(|((id, _), _)| wanted.contains(id));
        columns.extend(found.clone().map(|((id, call), _)| (*id, call.returns)));
        let runs = Runs {
            plan: plan.clone(),
            arguments: input.all_over(&calls[0].1.arguments)?,
            columns: found.map(|(_, own)| *own).collect(),
            kept,
            schema: schema_of(&columns),
            context: self.context.clone(),
            environment: self.environment.clone(),
        };
        let rows = runs.over(input.rows);
        Ok(Built { rows, columns })
    }

    fn algorithm(&mut self, rel: &Rel) -> Result<Built> {
        let Rel::Algorithm { call, inputs, .. } = rel else {
            return Err(wrap(Failure::internal("no graph algorithm")));
        };
        let inputs = inputs.iter().map(|input| Ok(self.exact(input)?.rows));
        let (inputs, columns) = (inputs.collect::<Result<_>>()?, rel.columns());
        let rows = algorithm(call.clone(), inputs, schema_of(&columns));
        Ok(Built { rows, columns })
    }

    /// Exactly the relation's own columns, in their order.
    fn exact(&mut self, rel: &Rel) -> Result<Built> {
        self.exact_narrowed(rel, &[])
    }

    fn exact_narrowed(&mut self, rel: &Rel, filters: &[KeyFilter]) -> Result<Built> {
        let own = rel.columns();
        let wanted = own.iter().map(|(id, _)| *id).collect();
        let built = self.narrowed(rel, &wanted, filters)?;
        if built.columns == own {
            return Ok(built);
        }
        let own: Vec<_> = own
            .iter()
            .map(|(id, t)| (*id, Expr::column(*id, *t)))
            .collect();
        built.project(&own)
    }

    /// A part that is one set query: limited rows, or a count.
    fn whole(&self, rel: &Rel) -> Result<Option<Built>> {
        let whole = scan::whole(rel, &self.context).map_err(wrap)?;
        Ok(whole.map(|(rows, columns)| Built { rows, columns }))
    }

    /// A grouping of a collection's rows that the cores begin; `None` where they cannot.
    fn in_cores(
        &mut self,
        input: &Rel,
        (keys, sets): GroupedBy<'_>,
        calls: &[(ColumnId, AggregateCall)],
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Option<Built>> {
        let calls: Vec<_> = calls.iter().filter(|(id, _)| wanted.contains(id)).collect();
        if keys.is_empty() && calls.is_empty() {
            return Ok(None);
        }
        let by: Vec<Expr> = keys.iter().map(|(_, e)| e.clone()).collect();
        let asked: Vec<AggregateCall> = calls.iter().map(|(_, call)| call.clone()).collect();
        let grouped = grouped(input, &by, sets, &asked, &self.environment).map_err(wrap)?;
        let Some(grouped) = grouped else {
            return Ok(None);
        };
        let mut columns: Columns = keys.iter().map(|(id, e)| (*id, e.data_type())).collect();
        columns.extend(calls.iter().map(|(id, call)| (*id, call.returns)));
        Ok(Some(Built {
            rows: partial::merge(
                grouped,
                &by,
                sets,
                &asked,
                self.reached(input, filters),
                &self.context,
            )?,
            columns,
        }))
    }

    /// A scan under conditions; those that the cores cannot test are tested here. `rel` is the scan or its filter.
    fn scan(
        &mut self,
        (rel, scan): (&Rel, &Scan),
        conditions: Vec<Expr>,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Built> {
        if let Some(cold) = &scan.collection.properties.cold {
            let filters = match rel.inputs().first() {
                Some(input) => &below(rel, input, filters),
                None => filters,
            };
            return self.cold(scan, cold, conditions, wanted, filters);
        }
        let filters = self.reached(rel, filters);
        let (inside, rest, columns) = scan::split(scan, conditions, wanted);
        let rows = scan::scan(
            scan,
            inside,
            &columns,
            filters,
            &self.context,
            &self.environment,
        )
        .map_err(wrap)?;
        let built = self.input_of(Built { rows, columns }, &rest);
        built.filtered((!rest.is_empty()).then(|| Expr::all(rest)))
    }

    fn shared(&mut self, part: usize, columns: &Columns) -> Result<Built> {
        if self.parts[part].is_none() {
            let rel = std::mem::replace(&mut self.graph.parts[part].rel, no_rows());
            let wanted = self.wanted[part].clone();
            let built = self.rel(&rel, &wanted)?;
            self.graph.parts[part].rel = rel;
            // Batches without columns cannot be told from those of other operators by position.
            let mut kept = built.columns.clone();
            kept.retain(|(id, _)| wanted.contains(id));
            let shown: Vec<_> = kept
                .iter()
                .map(|(id, t)| (*id, Expr::column(*id, *t)))
                .collect();
            let built = built.project(&shown)?;
            let rows = SharedRows::new(built.rows);
            for (name, working) in &self.working {
                if self.graph.reads_working(part, name) {
                    working.add_dependent(&rows);
                }
            }
            self.parts[part] = Some((rows, built.columns));
        }
        let Some((rows, given)) = &self.parts[part] else {
            return Err(wrap(Failure::internal("a shared part is not made")));
        };
        let own = &self.graph.parts[part].columns;
        let renamed = given.iter().map(|(id, data_type)| {
            let at = own.iter().position(|(known, _)| known == id);
            let reader = at.and_then(|at| columns.get(at));
            // Added to the part for other readers.
            reader.copied().unwrap_or((*id, *data_type))
        });
        Ok(Built {
            columns: renamed.collect(),
            rows: rows.reader(),
        })
    }
}

fn is_ordered(root: &Rel) -> bool {
    let (mut all, mut pending) = (Vec::new(), vec![root]);
    while let Some(rel) = pending.pop() {
        all.extend(rel.expressions().into_iter().filter(|e| e.calls_routine()));
        pending.extend(rel.inputs());
    }
    nodedb_expr::expr::call::is_ordered(all)
}

fn no_rows() -> Rel {
    Rel::Values {
        columns: Vec::new(),
        rows: Vec::new(),
    }
}

/// One row without columns.
fn one_row() -> Result<Built> {
    let batch = rows_only(1).map_err(wrap)?;
    let rows = source("Row", batch.schema(), move || {
        stream::iter([Ok(batch.clone())]).boxed()
    });
    Ok(Built {
        rows,
        columns: Columns::new(),
    })
}

/// A condition as one or two filters. A catalog table may return all its rows, and functions such as `pg_table_is_visible` are slow.
/// So these get only the rows that plain comparisons have left.
fn filter_steps(input: &Rel, predicate: &Expr) -> [Option<Expr>; 2] {
    if !matches!(input, Rel::Virtual { .. }) || predicate.has_effects() {
        return [Some(predicate.clone()), None];
    }
    let terms = predicate.clone().conjuncts().into_iter();
    let (plain, others): (Vec<_>, _) = terms.partition(Expr::is_leakproof);
    [plain, others].map(|terms| (!terms.is_empty()).then(|| Expr::all(terms)))
}

fn values(columns: &Columns, rows: &[Vec<Expr>]) -> Result<Built> {
    let named = |columns: &Columns| -> Vec<nodedb_expr::catalog::ResultColumn> {
        let named = columns
            .iter()
            .map(|(id, t)| nodedb_expr::catalog::ResultColumn::plain(format!("{id:?}"), *t));
        named.collect()
    };
    if !rows.iter().flatten().all(|e| e.constant().is_some()) {
        let mut parts = Vec::with_capacity(rows.len());
        for row in rows {
            let shown = columns.iter().zip(row);
            let shown: Vec<_> = shown.map(|((id, _), e)| (*id, e.clone())).collect();
            parts.push(one_row()?.project(&shown)?.rows);
        }
        return Ok(Built {
            rows: one_after_another(parts, columns),
            columns: columns.clone(),
        });
    }
    let null = Value::Null;
    let mut arrays = Vec::with_capacity(columns.len());
    for (i, (_, data_type)) in columns.iter().enumerate() {
        let cells = rows.iter().map(|row| row[i].constant().unwrap_or(&null));
        arrays.push(array_of(data_type, cells).map_err(wrap)?);
    }
    let batch = batch_of(result_schema(&named(columns)), arrays, rows.len()).map_err(wrap)?;
    let rows = source("Values", schema_of(columns), move || {
        stream::iter([Ok(batch.clone())]).boxed()
    });
    Ok(Built {
        rows,
        columns: columns.clone(),
    })
}

/// The rows of several inputs with the same columns.
fn one_after_another(inputs: Vec<Input>, columns: &Columns) -> Input {
    let schema = schema_of(columns);
    let given = schema.clone();
    operator("Append", inputs, schema, move |inputs, context| {
        let (inputs, schema) = (inputs.to_vec(), given.clone());
        let parts = stream::iter(inputs).map(move |input| input.execute(0, context.clone()));
        let rows = futures::TryStreamExt::try_flatten(parts);
        Ok(rows
            .map(move |batch| renamed(&batch?, &schema).map_err(wrap))
            .boxed())
    })
}

fn ordered(input: Built, keys: &[SortKey], first: Option<usize>) -> Result<Built> {
    let keys = input.keys(keys)?;
    Ok(Built {
        rows: sort(input.rows.clone(), &input.types(), &keys, first)?,
        columns: input.columns,
    })
}

/// Returns the positions of the input's columns that are read above it, and those columns.
fn kept_columns(input: &Built, wanted: &Wanted) -> (Vec<usize>, Columns) {
    let all = input.columns.iter().copied().enumerate();
    all.filter(|(_, own)| wanted.contains(&own.0)).unzip()
}

fn expanded(input: Built, calls: &[(ColumnId, SetCall)], wanted: &Wanted) -> Result<Built> {
    let (kept, mut columns) = kept_columns(&input, wanted);
    let mut over = Vec::with_capacity(calls.len());
    for (id, call) in calls {
        columns.push((*id, call.returns));
        over.push(expand::Call {
            kind: call.kind.clone(),
            arguments: input.all_over(&call.arguments)?,
            returns: call.returns,
        });
    }
    Ok(Built {
        rows: expand(input.rows, kept, over, schema_of(&columns)),
        columns,
    })
}

fn aggregate(
    input: Built,
    keys: &[(ColumnId, Expr)],
    sets: Option<&[Vec<usize>]>,
    calls: &[(ColumnId, AggregateCall)],
    wanted: &Wanted,
) -> Result<Built> {
    if keys.is_empty() && !calls.iter().any(|(id, _)| wanted.contains(id)) {
        // One row, of which no column is needed.
        let rows = sets.map_or(1, <[_]>::len);
        return values(&Columns::new(), &vec![Vec::new(); rows]);
    }
    let mut columns: Columns = keys.iter().map(|(id, e)| (*id, e.data_type())).collect();
    let mut over = Vec::new();
    for (id, call) in calls.iter().filter(|(id, _)| wanted.contains(id)) {
        columns.push((*id, call.returns));
        over.push(AggregateCall {
            arguments: input.all_over(&call.arguments)?,
            filter: call.filter.as_ref().map(|e| input.over(e)).transpose()?,
            order: input.keys(&call.order)?,
            ..call.clone()
        });
    }
    let keys = Keys {
        keys: input.all_over(keys.iter().map(|(_, e)| e))?,
        sets: sets.map(<[_]>::to_vec),
    };
    Ok(Built {
        rows: group(input.rows, keys, &over)?,
        columns,
    })
}

fn window(input: Built, calls: &[(ColumnId, WindowCall)], wanted: &Wanted) -> Result<Built> {
    let mut columns = input.columns.clone();
    let mut over = Vec::new();
    for (id, call) in calls.iter().filter(|(id, _)| wanted.contains(id)) {
        columns.push((*id, call.returns));
        let mut call = call.clone();
        for e in call.expressions_mut() {
            *e = input.over(e)?;
        }
        over.push(call);
    }
    Ok(Built {
        rows: windows(input.rows.clone(), &input.types(), &over)?,
        columns,
    })
}

/// Equalities between the two sides as keys, and the other conditions.
fn keys_of(left: &Built, right: &Built, on: Expr) -> Result<(Vec<JoinKey>, Vec<Expr>)> {
    let within = |e: &Expr, side: &Built| {
        let used = e.columns();
        let known = |id: &ColumnId| side.columns.iter().any(|(c, _)| c == id);
        !used.is_empty() && used.iter().all(|(id, _)| known(id))
    };
    let (mut keys, mut rest) = (Vec::new(), Vec::new());
    for term in on.conjuncts() {
        let (l, r, nulls_match) = match &term {
            Expr::Compare(CompareOp::Eq, l, r) => (&**l, &**r, false),
            Expr::Same(l, r) => (&**l, &**r, true),
            _ => {
                rest.push(term);
                continue;
            }
        };
        let sides = match (
            within(l, left) && within(r, right),
            within(r, left) && within(l, right),
        ) {
            (true, _) => Some((l, r)),
            (false, true) => Some((r, l)),
            (false, false) => None,
        };
        match sides.filter(|(l, r)| l.data_type() == r.data_type()) {
            Some((l, r)) => keys.push(JoinKey {
                left: left.over(l)?,
                right: right.over(r)?,
                nulls_match,
            }),
            None => rest.push(term),
        }
    }
    Ok((keys, rest))
}

/// The columns of both sides, as a filter refers to them.
fn both(left: &Built, right: &Built) -> Built {
    let mut columns = left.columns.clone();
    columns.extend(right.columns.iter().copied());
    Built {
        rows: left.rows.clone(),
        columns,
    }
}

fn joined(
    mode: JoinMode,
    left: Built,
    right: Built,
    on: Expr,
    wanted: &Wanted,
    is_right_first: bool,
) -> Result<Built> {
    let (keys, rest) = keys_of(&left, &right, on)?;
    let pairs = both(&left, &right);
    let filter = if rest.is_empty() {
        None
    } else {
        Some(pairs.over(&Expr::all(rest))?)
    };
    let natural = match mode {
        JoinMode::LeftSemi | JoinMode::LeftAnti => left.columns.clone(),
        JoinMode::RightSemi | JoinMode::RightAnti => right.columns.clone(),
        _ => pairs.columns,
    };
    let kept: Vec<usize> = (0..natural.len())
        .filter(|at| wanted.contains(&natural[*at].0))
        .collect();
    let columns: Columns = kept.iter().map(|at| natural[*at]).collect();
    let spec = JoinSpec {
        mode,
        keys,
        filter,
        compare: Vec::new(),
        output: (kept.len() < natural.len()).then_some(kept),
        is_right_first,
    };
    Ok(Built {
        rows: join(left.rows, right.rows, spec, schema_of(&columns))?,
        columns,
    })
}

fn marked(
    left: Built,
    right: Built,
    mark: ColumnId,
    on: Expr,
    compare: &[(CompareOp, Expr, Expr)],
) -> Result<Built> {
    let (keys, rest) = keys_of(&left, &right, on)?;
    let filter = if rest.is_empty() {
        None
    } else {
        Some(both(&left, &right).over(&Expr::all(rest))?)
    };
    let compare = compare
        .iter()
        .map(|(op, l, r)| Ok((*op, left.over(l)?, right.over(r)?)))
        .collect::<Result<_>>()?;
    let mut columns = left.columns.clone();
    columns.push((mark, DataType::Bool));
    let spec = JoinSpec {
        mode: JoinMode::Mark,
        keys,
        filter,
        compare,
        output: None,
        is_right_first: false,
    };
    Ok(Built {
        rows: join(left.rows, right.rows, spec, schema_of(&columns))?,
        columns,
    })
}
