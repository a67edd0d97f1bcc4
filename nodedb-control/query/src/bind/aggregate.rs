//! GROUP BY and aggregate functions.
//!
//! Expressions above a GROUP BY are bound as if there were none; aggregate calls become columns of
//! the grouping on the way. Then what equals a grouping key is replaced by the key's column, and any
//! column of the input that is left over is an error (42803).

mod key;
mod level;
pub(super) mod within_group;

use nodedb_expr::aggregate::{Aggregate, Distinct, GEOMETRIES, Given};
use nodedb_expr::coercion::plain;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::require_equality;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{AggregateCall, AggregateKind, ColumnId, OnError, Rel, Scan, SortKey};
use nodedb_types::limits::GROUPING_SETS_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::name::Scope;
use super::routine::callers;
use super::select::sort_key;
use super::state::{Clause, Nesting};
use super::{Binder, collation, document, equality_key, registry, type_of, zone};

/// The aggregate calls that the binder has found in a query so far. Each has its own column.
#[derive(Default, Clone)]
pub(super) struct Grouping {
    pub calls: Vec<(ColumnId, AggregateCall)>,
    /// The calls of the SQL function `GROUPING()` found so far in the query. Each pair has the column that stands in for
    /// the call's result, and the call's arguments.
    pub asked: Vec<(ColumnId, Vec<Expr>)>,
}

/// The keys of a GROUP BY.
#[derive(Default, Clone)]
pub(super) struct Keys {
    pub keys: Vec<Expr>,
    pub sets: Option<Vec<Vec<usize>>>,
    /// Keys that have a column of their own although other expressions equal them, and that column.
    marks: Vec<(usize, ColumnId)>,
    /// For each key, the item of the select list that it is.
    items: Vec<Option<usize>>,
}

/// Most arguments of `GROUPING()`: its bits fit an integer.
const GROUPING_ARGUMENTS_MAX: usize = 31;

/// Most elements of a CUBE, which stands for two to that power of grouping sets.
const CUBE_ELEMENTS_MAX: usize = 12;

/// An expression whose subqueries refer to what is grouped by as such.
fn in_subqueries(e: Expr, grouped: &[(ColumnId, Expr)]) -> Expr {
    let is_key = |part: &Expr| {
        let found = grouped.iter().find(|(_, key)| key == part)?;
        Some(Expr::Column {
            id: found.0,
            data_type: found.1.data_type(),
            outer: true,
        })
    };
    let done = e.transform::<!>(&mut |part| match part {
        Expr::Subquery(mut subquery) => {
            subquery.rel.map_expressions::<!>(&mut |e| {
                Ok(match e.constant() {
                    Some(_) => e,
                    None => is_key(&e).unwrap_or(e),
                })
            })?;
            Ok(Expr::Subquery(subquery))
        }
        other => Ok(other),
    });
    let Ok(done) = done;
    done
}

/// Whether an argument was written as `e`. It may have been converted to the form that the aggregate takes.
fn is_written_as(argument: &Expr, e: &Expr, kind: AggregateKind) -> bool {
    argument == e
        || match argument {
            Expr::Cast {
                operand,
                explicit: false,
                ..
            } => **operand == *e,
            Expr::Call {
                function,
                arguments,
                ..
            } if kind.is_json() => {
                matches!(function.name, "rpad" | "session_json") && arguments[0] == *e
            }
            Expr::Access { arguments, .. } if kind.is_json() => arguments.first() == Some(e),
            _ => false,
        }
}

/// Whether a call means the scalar spatial function instead of the aggregate of the same name. The scalar function takes
/// two shapes or an array. Only the call's syntax is examined here. An array argument that the syntax does not reveal
/// cannot contain an aggregate, and is recognized later by its type.
pub(super) fn is_plain_call(aggregate: &Aggregate, call: &ast::Function) -> bool {
    let (AggregateKind::Shapes(_), ast::FunctionArguments::List(list)) =
        (aggregate.kind, &call.args)
    else {
        return false;
    };
    let [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(only))] = &list.args[..] else {
        return list.args.len() > 1 && aggregate.name != "st_clusterwithin";
    };
    match only {
        ast::Expr::Array(_) => true,
        ast::Expr::Function(inner) => {
            schema_and_name(&inner.name).is_ok_and(|(_, name, _)| name.starts_with("array"))
        }
        _ => false,
    }
}

fn parts_of(list: &[Vec<ast::Expr>]) -> Vec<Vec<&ast::Expr>> {
    list.iter().map(|part| part.iter().collect()).collect()
}

fn rollup<'e>(parts: &[Vec<&'e ast::Expr>]) -> Vec<Vec<&'e ast::Expr>> {
    budget::ticking((0..=parts.len()).rev())
        .map(|n| parts[..n].iter().flatten().copied().collect())
        .collect()
}

fn check_sets(count: usize) -> Result<()> {
    if count <= GROUPING_SETS_MAX {
        return Ok(());
    }
    let message = format!("too many grouping sets present (maximum {GROUPING_SETS_MAX})");
    Err(Failure::new(SqlState::StatementTooComplex, message))
}

fn cube<'e>(parts: &[Vec<&'e ast::Expr>]) -> Result<Vec<Vec<&'e ast::Expr>>> {
    if parts.len() > CUBE_ELEMENTS_MAX {
        return Err(Failure::new(
            SqlState::TooManyColumns,
            "CUBE is limited to 12 elements",
        ));
    }
    let sets = (0..1usize << parts.len()).rev().map(|mask| {
        budget::tick();
        let chosen = |i: &usize| mask >> (parts.len() - 1 - i) & 1 == 1;
        (0..parts.len())
            .filter(chosen)
            .flat_map(|i| parts[i].iter().copied())
            .collect()
    });
    Ok(sets.collect())
}

/// An element of GROUPING SETS: a set, or a ROLLUP or CUBE, which the parser takes for a call.
fn nested_sets(set: &[ast::Expr]) -> Result<Vec<Vec<&ast::Expr>>> {
    if let [ast::Expr::GroupingSets(list)] = set {
        let mut all = Vec::new();
        for set in list {
            all.extend(nested_sets(set)?);
            check_sets(all.len())?;
        }
        return Ok(all);
    }
    if let [ast::Expr::Function(call)] = set
        && let ast::FunctionArguments::List(list) = &call.args
        && let Ok((None, name, _)) = schema_and_name(&call.name)
        && matches!(name.as_str(), "rollup" | "cube")
    {
        let mut parts: Vec<Vec<&ast::Expr>> = Vec::new();
        for argument in &list.args {
            match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(ast::Expr::Tuple(items))) => {
                    parts.push(items.iter().collect());
                }
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) => parts.push(vec![e]),
                _ => return Err(Failure::unsupported("this form of GROUP BY")),
            }
        }
        return match name.as_str() {
            "rollup" => Ok(rollup(&parts)),
            _ => cube(&parts),
        };
    }
    // Parentheses within a set only group its keys.
    let (mut keys, mut pending) = (Vec::new(), Vec::from_iter(set.iter().rev()));
    while let Some(key) = pending.pop() {
        match key {
            ast::Expr::Tuple(inner) => pending.extend(inner.iter().rev()),
            ast::Expr::Nested(inner) if matches!(**inner, ast::Expr::Tuple(_)) => {
                pending.push(inner)
            }
            key => keys.push(key),
        }
    }
    Ok(vec![keys])
}

impl Binder<'_> {
    pub(super) fn group_by(
        &mut self,
        group_by: &ast::GroupByExpr,
        select_list: &mut [(String, Expr)],
    ) -> Result<Option<Keys>> {
        let ast::GroupByExpr::Expressions(items, modifiers) = group_by else {
            return self.keys_of_all(select_list).map(Some);
        };
        if items.is_empty() {
            return Ok(None);
        }
        let mut keys = Keys::default();
        let mut sets: Vec<Vec<usize>> = vec![Vec::new()];
        let mut plain_group = true;
        for item in items {
            let choices: Vec<Vec<&ast::Expr>> = match item {
                ast::Expr::GroupingSets(list) => {
                    plain_group = false;
                    let mut choices = Vec::new();
                    for set in list {
                        choices.extend(nested_sets(set)?);
                        check_sets(choices.len())?;
                    }
                    choices
                }
                ast::Expr::Rollup(list) => {
                    plain_group = false;
                    rollup(&parts_of(list))
                }
                ast::Expr::Cube(list) => {
                    plain_group = false;
                    cube(&parts_of(list))?
                }
                ast::Expr::Tuple(items) => vec![items.iter().collect()],
                e => vec![vec![e]],
            };
            check_sets(sets.len() * choices.len())?;
            let mut crossed = Vec::new();
            for choice in choices {
                let positions = choice
                    .into_iter()
                    .map(|e| self.group_key(e, select_list, &mut keys))
                    .collect::<Result<Vec<_>>>()?;
                for set in &sets {
                    budget::spend(set.len() + positions.len());
                    let mut set = set.clone();
                    set.extend(positions.iter().copied());
                    set.sort_unstable();
                    set.dedup();
                    crossed.push(set);
                }
            }
            sets = crossed;
        }
        if modifiers.contains(&nodedb_sql::extension::clauses::DISTINCT_SETS) {
            let mut seen = std::collections::BTreeSet::new();
            sets.retain(|set| seen.insert(set.clone()));
        }
        if !plain_group {
            keys.sets = Some(sets);
        }
        self.separate_keys(&mut keys, select_list);
        Ok(Some(keys))
    }

    /// Binds `GROUPING(keys)`. Its result has one bit per key, which is set if the row's grouping set omits that key.
    pub(super) fn grouping_call(&mut self, call: &ast::Function) -> Result<Expr> {
        let span = call.name.span();
        let Some(grouping) = self.levels.current.grouping.take() else {
            let failure = Failure::new(
                SqlState::GroupingError,
                "grouping operations are not allowed here",
            );
            return Err(self.at(failure, span));
        };
        let arguments = self
            .plain_arguments(call)
            .and_then(|list| list.into_iter().map(|e| self.typed(e)).collect());
        self.levels.current.grouping = Some(grouping);
        let arguments: Vec<Expr> = arguments?;
        if arguments.len() > GROUPING_ARGUMENTS_MAX {
            let failure = Failure::new(
                SqlState::TooManyArguments,
                "GROUPING must have fewer than 32 arguments",
            );
            return Err(self.at(failure, span));
        }
        if level::outer_owner(&self.levels, &self.statement.searches, arguments.iter()).is_some() {
            let failure = Failure::unsupported("GROUPING of an outer query");
            return Err(self.at(failure, span));
        }
        let id = self.column_id();
        let grouping = self
            .levels
            .current
            .grouping
            .get_or_insert_with(Grouping::default);
        grouping.asked.push((id, arguments));
        Ok(Expr::column(id, DataType::Int4))
    }

    pub(super) fn aggregate_call(&mut self, name: &str, call: &ast::Function) -> Result<Expr> {
        self.aggregate_of(name, call.name.span(), |binder| {
            binder.aggregate_parts(name, call)
        })
    }

    /// The column of the aggregate that `bind` gives, in the query that it belongs to.
    fn aggregate_of(
        &mut self,
        name: &str,
        span: Span,
        bind: impl FnOnce(&mut Self) -> Result<AggregateCall>,
    ) -> Result<Expr> {
        self.levels.push(Nesting::Operand);
        let around = std::mem::replace(&mut self.levels.current.clause, Clause::Aggregate);
        let bound = bind(self);
        self.levels.current.clause = around;
        self.levels.pop();
        let mut bound = bound.map_err(|f| self.at(f, span))?;
        if let (AggregateKind::Shapes(_), [array]) = (bound.kind, &bound.arguments[..])
            && plain(array.data_type()) == GEOMETRIES
        {
            if bound.distinct || bound.filter.is_some() || !bound.order.is_empty() {
                let message = format!("{name} of an array is not an aggregate function");
                return Err(self.at(Failure::new(SqlState::WrongObjectType, message), span));
            }
            return self.call(name, bound.arguments, span);
        }
        let (id, returns) = (self.column_id(), bound.returns);
        let is_tile = bound.kind == AggregateKind::VectorTile;
        collation::inherit(&mut self.statement, id, &bound.arguments);
        let keyed_type = bound.arguments.first().and_then(collation::keyed_type);
        if bound.kind == AggregateKind::ArrayAgg {
            super::declared::pass_domain(self, &Expr::column(id, returns), bound.arguments.first());
        }
        let owner = level::outer_owner(&self.levels, &self.statement.searches, bound.expressions());
        let outer = owner.is_some();
        let grouping = match owner {
            Some(owner) => level::grouping_around(
                &mut self.levels,
                &self.statement.searches,
                owner,
                &mut bound,
            )?,
            None => self.levels.current.grouping.as_mut(),
        };
        let Some(grouping) = grouping else {
            let message = match self.levels.current.clause {
                _ if outer => "aggregate functions are not allowed here".to_owned(),
                Clause::Aggregate => "aggregate function calls cannot be nested".to_owned(),
                Clause::Named(name) => format!("aggregate functions are not allowed in {name}"),
                Clause::Window | Clause::Other => {
                    "aggregate functions are not allowed here".to_owned()
                }
            };
            let failure = Failure::new(SqlState::GroupingError, message);
            return Err(self.at(failure, span));
        };
        let known = grouping.calls.iter().find(|(_, known)| {
            known.is_equivalent(&bound) && !bound.expressions().any(Expr::has_effects)
        });
        let id = match known {
            Some((known, _)) => *known,
            None => {
                grouping.calls.push((id, bound));
                id
            }
        };
        let value = Expr::Column {
            id,
            data_type: returns,
            outer,
        };
        Ok(if let Some(of) = keyed_type {
            collation::text_of_key(value, of)
        } else if is_tile {
            // A tile without rows is empty, not NULL.
            let empty = Expr::Constant(Value::Bytea(Vec::new()), returns);
            Expr::Coalesce(vec![value, empty], returns)
        } else {
            value
        })
    }

    /// Binds the arguments of an aggregate call and resolves its result type. The query's list of aggregates (`grouping`)
    /// is unset during this call, so that a nested aggregate is refused.
    pub(super) fn aggregate_parts(
        &mut self,
        name: &str,
        call: &ast::Function,
    ) -> Result<AggregateCall> {
        let named = Aggregate::named(name).ok_or_else(|| undefined(name, &[]))?;
        let mut kind = named.kind;
        if call.null_treatment.is_some() {
            return Err(Failure::unsupported("NULL treatment"));
        }
        let list = match &call.args {
            ast::FunctionArguments::List(list) => list,
            _ => return Err(undefined(name, &[])),
        };
        let mut order = Vec::new();
        for clause in &list.clauses {
            let ast::FunctionArgumentClause::OrderBy(items) = clause else {
                return Err(Failure::unsupported("this clause of an aggregate"));
            };
            for item in items {
                let e = self.typed(&item.expr)?;
                order.push(sort_key(&self.statement, e, item)?);
            }
        }
        let mut arguments = Vec::new();
        for argument in &list.args {
            match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Wildcard) if name == "count" => {
                    kind = AggregateKind::CountStar;
                }
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) => {
                    let bound = self.expr(e)?;
                    arguments.push(match kind {
                        _ if kind.is_json() => self.json_argument(bound)?,
                        _ => bound,
                    });
                }
                _ => return Err(Failure::unsupported("this argument of an aggregate")),
            }
        }
        let distinct = list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct);
        if distinct && kind == AggregateKind::CountStar {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "DISTINCT specified for count(*)",
            ));
        }
        let aggregate = if kind == named.kind {
            named
        } else {
            kind.definition()
        };
        if distinct && aggregate.distinct == Distinct::Refused {
            return Err(Failure::unsupported(format!("DISTINCT in {name}()")));
        }
        let mut distinct = distinct && aggregate.distinct == Distinct::Applied;
        let (mut arguments, mut returns) = self.aggregate_types(name, aggregate, arguments)?;
        if returns == DataType::Interval {
            distinct &= !matches!(kind, AggregateKind::Min | AggregateKind::Max);
            if distinct {
                return Err(Failure::unsupported(format!(
                    "DISTINCT in {name}() of intervals"
                )));
            }
            kind = kind.of_intervals();
        }
        if returns == nodedb_types::datatype::table::bit::BIT {
            kind = kind.of_bit_strings();
        }
        if distinct {
            require_equality(arguments.iter().map(Expr::data_type))?;
            if kind == AggregateKind::Count {
                collation::equate(&self.statement, &mut arguments)?;
            }
        }
        let is_argument = |e: &Expr| arguments.iter().any(|bound| is_written_as(bound, e, kind));
        if distinct && !order.iter().all(|key| is_argument(&key.expr)) {
            return Err(Failure::new(
                SqlState::InvalidColumnReference,
                "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list",
            ));
        }
        // `DISTINCT` also sorts the values.
        if let (true, [], Some(value)) = (distinct, &order[..], arguments.first())
            && !matches!(
                kind,
                AggregateKind::Count | AggregateKind::Min | AggregateKind::Max
            )
            && collation::order(&self.statement, &mut [value.clone()])?
        {
            order.push(SortKey {
                expr: value.clone(),
                descending: false,
                nulls_first: false,
            });
        }
        collation::collate_keys(&self.statement, &mut order)?;
        if matches!(kind, AggregateKind::Min | AggregateKind::Max)
            && collation::apply(&self.statement, &mut arguments)?
        {
            returns = arguments[0].data_type();
        }
        let filter = match &call.filter {
            Some(e) => Some(self.aggregate_filter(e)?),
            None => None,
        };
        Ok(AggregateCall {
            kind,
            arguments,
            distinct,
            filter,
            order,
            returns,
            on_error: OnError::Fail,
        })
    }

    /// An argument of an aggregate that writes JSON, in the form in which it is shown.
    fn json_argument(&mut self, e: Expr) -> Result<Expr> {
        let e = registry::with_names(self, e);
        let e = self.padded(e)?;
        zone::json_moment(self, e)
    }

    /// Binds the condition of FILTER, in which neither aggregates nor window functions are allowed.
    fn aggregate_filter(&mut self, e: &ast::Expr) -> Result<Expr> {
        self.levels.push(Nesting::Operand);
        let bound = self.clause_condition(e, "FILTER", "FILTER");
        self.levels.pop();
        bound
    }

    /// Casts arguments to what the aggregate computes in; gives the type of its result.
    fn aggregate_types(
        &mut self,
        name: &str,
        aggregate: &Aggregate,
        arguments: Vec<Expr>,
    ) -> Result<(Vec<Expr>, DataType)> {
        let kind = aggregate.kind;
        let arguments = document::aggregated_fields(self, aggregate.fields, arguments)?;
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let (wanted, returns) = (aggregate.signature)(&Given {
            name,
            types: &types,
        })?;
        let arguments = arguments.into_iter().zip(wanted).map(|(e, to)| match kind {
            AggregateKind::Count => self.of_any_type(e),
            _ => self.coerce(e, to),
        });
        let mut arguments = arguments.collect::<Result<Vec<_>>>()?;
        if kind == AggregateKind::Count && arguments.len() == 2 {
            let both = arguments
                .drain(..)
                .map(|e| Expr::IsNull(Box::new(e)).negate());
            let pair = Expr::Case {
                branches: vec![(Expr::And(both.collect()), Expr::bool(true))],
                otherwise: Box::new(Expr::Constant(Value::Null, DataType::Bool)),
                data_type: DataType::Bool,
            };
            arguments.push(pair);
        }
        Ok((arguments, returns))
    }

    /// Puts an aggregation operator on top of `input`, and rewrites the expressions in `above` to refer to its output
    /// columns.
    pub(super) fn aggregate(
        &mut self,
        input: Rel,
        mut keys: Keys,
        mut grouping: Grouping,
        above: Vec<&mut Expr>,
        windows: &[ColumnId],
    ) -> Result<Rel> {
        let asked = self.grouping_bits(&mut keys, &grouping.asked)?;
        let mut named: Vec<(ColumnId, Expr)> = Vec::new();
        for (position, key) in keys.keys.into_iter().enumerate() {
            let mark = keys.marks.iter().find(|(p, _)| *p == position);
            let id = match &key {
                _ if let Some((_, mark)) = mark => *mark,
                Expr::Column {
                    id, outer: false, ..
                } => *id,
                _ => self.column_id(),
            };
            named.push((id, key));
        }
        let has_sets = keys.sets.is_some();
        let key::Grouped { grouped, shown } =
            key::with_equality_keys(self, &mut named, has_sets, &mut grouping)?;
        let calls = &mut grouping.calls;
        let input = equality_key::with_distinct_values(self, input, (&named, has_sets), calls)?;
        let is_in_all = |at: &usize| keys.sets.iter().flatten().all(|set| set.contains(at));
        // A column that is grouped by its equality key counts too.
        let column = |at: usize| grouped[at].1.as_column().unwrap_or(named[at].0);
        let in_all_sets = (0..named.len()).filter(is_in_all).map(column);
        let in_all_sets: Vec<ColumnId> = in_all_sets.collect();
        let mut known: Vec<ColumnId> = named.iter().map(|(id, _)| *id).collect();
        known.extend(grouping.calls.iter().map(|(id, _)| *id));
        known.extend(windows.iter().chain(shown.iter().map(|(id, _)| id)));
        for e in above {
            let taken = std::mem::replace(e, Expr::bool(true));
            *e = taken.replace(&|part| {
                match part {
                    Expr::Constant(..) => return None,
                    Expr::Column { id, .. } => {
                        if let Some((_, bits)) = asked.iter().find(|(call, _)| call == id) {
                            return Some(bits.clone());
                        }
                    }
                    _ => {}
                }
                grouped
                    .iter()
                    .find(|(_, key)| key == part)
                    .map(|(id, key)| Expr::column(*id, key.data_type()))
            });
            let mut loose: Vec<(ColumnId, DataType)> = Vec::new();
            e.visit(&mut |part| {
                if let Expr::Column {
                    id,
                    data_type,
                    outer: false,
                } = part
                    && !known.contains(id)
                {
                    loose.push((*id, *data_type));
                }
            });
            let direct = loose.len();
            if e.has_subquery() {
                let taken = std::mem::replace(e, Expr::bool(true));
                *e = in_subqueries(taken, &grouped);
                loose.extend(self.used_by_subqueries(e, &known));
            }
            for (at, (id, data_type)) in loose.into_iter().enumerate() {
                // What depends on a grouped primary key is one value per group.
                if self.depends_on_key(id, &in_all_sets)
                    || self.statement.searches.depends_on(id, &in_all_sets, &input)
                {
                    for set in keys.sets.iter_mut().flatten() {
                        set.push(named.len());
                    }
                    known.push(id);
                    named.push((id, Expr::column(id, data_type)));
                    continue;
                }
                return Err(self.not_grouped(id, at >= direct));
            }
        }
        let rel = Rel::Aggregate {
            input: Box::new(input),
            keys: named,
            sets: keys.sets,
            aggregates: grouping.calls,
        };
        if shown.is_empty() {
            return Ok(rel);
        }
        let columns = rel.columns().into_iter();
        let columns = columns.map(|(id, of)| (id, Expr::column(id, of)));
        Ok(Rel::Project {
            input: Box::new(rel),
            expressions: columns.chain(shown).collect(),
        })
    }

    /// What each `GROUPING()` is in terms of marks: a mark is a key of its own that is set in the
    /// grouping sets of the key it stands for, so NULL tells that a row's set is without it.
    fn grouping_bits(
        &mut self,
        keys: &mut Keys,
        asked: &[(ColumnId, Vec<Expr>)],
    ) -> Result<Vec<(ColumnId, Expr)>> {
        let int = |n: i32| Expr::Constant(Value::Int4(n), DataType::Int4);
        let mut marks: Vec<(usize, ColumnId)> = Vec::new();
        let mut all = Vec::new();
        for (call, arguments) in asked {
            let mut sum = int(0);
            for (bit, argument) in arguments.iter().rev().enumerate() {
                let known = keys.keys.iter().position(|k| k == argument);
                let key = known.ok_or_else(|| {
                    Failure::new(
                        SqlState::GroupingError,
                        "arguments to GROUPING must be grouping expressions of the associated query level",
                    )
                })?;
                if keys.sets.is_none() {
                    continue;
                }
                let mark = match marks.iter().find(|(k, _)| *k == key) {
                    Some((_, mark)) => *mark,
                    None => {
                        let mark = self.column_id();
                        marks.push((key, mark));
                        mark
                    }
                };
                let missing = Expr::Case {
                    branches: vec![(
                        Expr::IsNull(Box::new(Expr::column(mark, DataType::Int4))),
                        int(1 << bit),
                    )],
                    otherwise: Box::new(int(0)),
                    data_type: DataType::Int4,
                };
                sum = self.call("+", vec![sum, missing], Span::empty())?;
            }
            all.push((*call, sum));
        }
        for (key, mark) in marks {
            let position = keys.keys.len();
            keys.keys.push(int(1));
            keys.marks.push((position, mark));
            for set in keys.sets.iter_mut().flatten() {
                if set.contains(&key) {
                    set.push(position);
                }
            }
        }
        Ok(all)
    }

    fn depends_on_key(&self, id: ColumnId, grouped: &[ColumnId]) -> bool {
        let relations = self
            .levels
            .scopes
            .last()
            .map_or(&[][..], |s| &s.relations[..]);
        let scan: Option<&Scan> = relations
            .iter()
            .find(|r| self.statement.searches.belongs_to(r, id))
            .and_then(|r| r.scan.as_deref());
        let keyed = scan.filter(|scan| {
            let mut key = scan.collection.key.iter();
            scan.collection.has_key() && key.all(|k| grouped.contains(&scan.columns[*k]))
        });
        if let Some(scan) = keyed {
            callers::need_index(self, &scan.collection, None);
            return true;
        }
        scan.is_some_and(|scan| {
            let (table, indexes) = (
                &scan.collection,
                self.context.catalog.indexes(scan.collection.id),
            );
            let key = indexes.iter().find(|index| {
                let columns = nodedb_expr::collation::declared_columns(table, &index.columns);
                index.properties.is_collated_key
                    && columns
                        .iter()
                        .all(|at| grouped.contains(&scan.columns[*at]))
            });
            key.inspect(|index| callers::need_index(self, table, Some(index.id)))
                .is_some()
        })
    }

    /// Columns of this query that subqueries in an expression refer to, except known ones.
    fn used_by_subqueries(&self, e: &Expr, known: &[ColumnId]) -> Vec<(ColumnId, DataType)> {
        let relations = self
            .levels
            .scopes
            .last()
            .map_or(&[][..], |s| &s.relations[..]);
        let own = |id: &ColumnId| {
            relations
                .iter()
                .any(|r| self.statement.searches.belongs_to(r, *id))
        };
        let mut used = Vec::new();
        e.visit(&mut |part| {
            if let Expr::Subquery(subquery) = part {
                used.extend(subquery.rel.outer_columns());
            }
        });
        used.retain(|(id, _)| own(id) && !known.contains(id));
        used
    }

    fn not_grouped(&self, id: ColumnId, in_subquery: bool) -> Failure {
        let relations = self
            .levels
            .scopes
            .last()
            .map_or(&[][..], |s| &s.relations[..]);
        let name = relations
            .iter()
            .flat_map(|r| r.columns.iter().map(move |c| (r, c)))
            .find(|(_, c)| c.id == id)
            .map_or_else(|| "?".to_owned(), |(r, c)| format!("{}.{}", r.name, c.name));
        let message = if in_subquery {
            format!("subquery uses ungrouped column \"{name}\" from outer query")
        } else {
            format!(
                "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
            )
        };
        Failure::new(SqlState::GroupingError, message)
    }
}
