//! `ORDER BY rrf(ranking, …) DESC`: reciprocal rank fusion.
//!
//! 1. Each ranking is a top-k query over the rows of the WHERE clause, so it uses its index. It returns only keys and values.
//! 2. The lists of keys are fused ([`nodedb_expr::function::search`]).
//! 3. The query reads the best rows by key, and computes its select list for them alone.

use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::search::{ENTRY, FUSED_KEYS, FUSED_SCORE, FUSION_DEPTH, KEYS, WEIGHTS};
use nodedb_expr::rel::{Scan, WindowCall, WindowKind};
use nodedb_planner::relational::search::columns_used;
use nodedb_planner::relational::visible;
use nodedb_types::limits::RANKINGS_MAX;

use super::search::{
    self, Shape, Windows, aggregate_of, ascending, compared, filtered, null, own_scans,
};
use super::*;
use crate::bind::record::call;

/// The least number of rows that are taken from each ranking, unless the call says otherwise.
const DEPTH_DEFAULT: i64 = 100;

/// The named arguments, in the order in which a [`WindowCall`] has them.
const OPTIONS: [(&str, DataType); 4] = [
    ("k", DataType::Float8),
    ("weights", WEIGHTS),
    ("strength", DataType::Bool),
    ("depth", DataType::Int8),
];

/// A bound call of `rrf` (reciprocal rank fusion), whose rankings have become subqueries.
pub(super) struct Fusion {
    /// The id of the query column that holds the result of `rrf(…)`: each row's score after reciprocal rank fusion.
    pub id: ColumnId,
    /// An expression that encodes a row's primary key as bytes. Reciprocal rank fusion (`rrf`) uses it to recognize the
    /// same row in different rankings.
    pub key: Expr,
    /// The arguments `k`, `weights` and `strength`.
    options: Vec<Expr>,
    /// The rankings that `rrf(…)` combines into one score. Each pair has the ranking's sort order, and an expression that
    /// returns the primary keys and values of its top rows.
    pub rankings: Vec<(SortKey, Expr)>,
}

impl Fusion {
    fn arguments(&self, first: Expr) -> Vec<Expr> {
        let lists = self.rankings.iter().map(|(_, keys)| keys.clone());
        let fixed = self.options.iter().cloned().chain(lists);
        std::iter::once(first).chain(fixed).collect()
    }

    /// Returns the column id and the expression of the fused score. The score is NULL for a row that appears in no ranking.
    pub(super) fn score(&self) -> (ColumnId, Expr) {
        let arguments = self.arguments(self.key.clone());
        (self.id, call(&FUSED_SCORE, arguments, DataType::Float8))
    }

    /// Builds the condition that a row is among the top `count` rows by fused score, including ties.
    pub(super) fn is_among(&self, count: Expr) -> Expr {
        let keys = call(&FUSED_KEYS, self.arguments(count), KEYS);
        Expr::InArray(Box::new(self.key.clone()), Box::new(keys))
    }
}

/// Builds the condition under which a row takes part in an `rrf` ranking by `value`. A text score must be above 0, and a
/// distance must not be NULL or NaN.
pub(super) fn is_ranked(value: Expr, descending: bool) -> Expr {
    let (op, bound) = if descending {
        (CompareOp::Gt, 0.0)
    } else {
        (CompareOp::LtEq, f64::INFINITY)
    };
    let bound = Expr::Constant(Value::Float8(bound), DataType::Float8);
    compared(op, value, bound)
}

fn is_distance(e: &Expr) -> bool {
    let Expr::Call { function, .. } = e else {
        return false;
    };
    let name = function.name;
    let is_operator = name.starts_with('<') && name.ends_with('>');
    e.data_type() == DataType::Float8 && (is_operator || name.contains("_distance"))
}

/// The name of an argument, if it has one, and its value.
fn argument_parts(argument: &ast::FunctionArg) -> Option<(Option<String>, &ast::Expr)> {
    use ast::{FunctionArg, FunctionArgExpr};
    let (name, value) = match argument {
        FunctionArg::Unnamed(arg) => (None, arg),
        FunctionArg::Named { name, arg, .. }
        | FunctionArg::ExprNamed {
            name: ast::Expr::Identifier(name),
            arg,
            ..
        } => (Some(fold_case(name)), arg),
        FunctionArg::ExprNamed { .. } => return None,
    };
    match value {
        FunctionArgExpr::Expr(value) => Some((name, value)),
        _ => None,
    }
}

fn wrong_call() -> Failure {
    Failure::new(SqlState::UndefinedFunction, "invalid arguments of rrf").with_hint(
        "Write rrf(ranking, …), optionally with the arguments weights => ARRAY[…], k => …, depth => … and strength => false.",
    )
}

/// Binds a call of `rrf` (reciprocal rank fusion) as a window call. The rankings become the window's sort keys. The
/// call's arguments are the values of [`OPTIONS`], and then each ranking's argument `words` of [`ENTRY`].
pub(super) fn bind_call(binder: &mut Binder<'_>, call: &ast::Function) -> Result<WindowCall> {
    let ast::FunctionArguments::List(list) = &call.args else {
        return Err(wrong_call());
    };
    if call.over.is_some() || list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
        return Err(wrong_call());
    }
    let (mut order, mut options) = (Vec::new(), OPTIONS.map(|_| None));
    for argument in &list.args {
        let (name, value) = argument_parts(argument).ok_or_else(wrong_call)?;
        let Some(name) = name else {
            order.push(ranking(binder, value)?);
            continue;
        };
        let at = OPTIONS.iter().position(|(known, _)| *known == name);
        let at = at.filter(|at| options[*at].is_none());
        let at = at.ok_or_else(wrong_call)?;
        options[at] = Some(fixed_argument(binder, value, OPTIONS[at].1, &name)?);
    }
    if order.is_empty() {
        return Err(wrong_call());
    }
    if order.len() > RANKINGS_MAX {
        let message = format!("rrf can have at most {RANKINGS_MAX} rankings");
        return Err(Failure::new(SqlState::TooManyArguments, message));
    }
    let options = options.into_iter().zip(OPTIONS);
    let options = options.map(|(given, (_, data_type))| given.unwrap_or(null(data_type)));
    let mut arguments: Vec<Expr> = options.collect();
    for key in &order {
        let words = binder.statement.searches.scored_words(&key.expr);
        let words = words.unwrap_or(Expr::Constant(Value::Float8(0.0), DataType::Float8));
        binder.count_expressions(search::expression_size(&words))?;
        arguments.push(words);
    }
    Ok(WindowCall {
        kind: WindowKind::Fusion,
        arguments,
        returns: DataType::Float8,
        ..nodedb_planner::relational::row_number(Vec::new(), order)
    })
}

/// Binds an argument whose value must be known at planning time.
pub(super) fn fixed_argument(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    to: DataType,
    name: &str,
) -> Result<Expr> {
    let bound = match (to, array::items_of(e)) {
        (DataType::Array(element), Some(items)) => binder.array_of(items, element)?,
        _ => binder.expr(e)?,
    };
    binder.check_cast(&bound, to, Span::empty())?;
    let varies = |part: &Expr| matches!(part, Expr::Column { .. } | Expr::Subquery(_));
    if bound.any(varies) || bound.is_volatile() || bound.calls_routine() {
        let what = format!("anything but a constant or a parameter as \"{name}\"");
        return Err(Failure::unsupported(what));
    }
    binder.convert(bound, to, true)
}

/// The direction follows from the kind of value, so other expressions are refused.
fn ranking(binder: &mut Binder<'_>, e: &ast::Expr) -> Result<SortKey> {
    let expr = binder.typed(e)?;
    let descending = binder.statement.searches.is_score(&expr);
    if !descending && !is_distance(&expr) {
        return Err(Failure::unsupported("this expression as a ranking of rrf").with_hint(
                "Use a distance, such as embedding <=> $1, or a text score, such as bm25_score(t, $2).",
            ));
    }
    Ok(SortKey {
        descending,
        ..ascending(expr)
    })
}

/// Removes the `rrf` call from `windows`. `keys` is the order of the query.
pub(super) fn take_call(
    windows: &mut Windows,
    keys: &[SortKey],
) -> Result<Option<(ColumnId, WindowCall)>> {
    let calls = windows.extract_if(.., |(_, call)| call.kind == WindowKind::Fusion);
    let mut calls: Windows = calls.collect();
    let Some((id, fused)) = calls.pop() else {
        return Ok(None);
    };
    let is_order = keys
        .first()
        .is_some_and(|first| first.descending && first.expr == Expr::column(id, DataType::Float8));
    if !is_order || !calls.is_empty() {
        let what = "rrf anywhere but as the first, descending key of ORDER BY";
        return Err(Failure::unsupported(what).with_hint("Write ORDER BY rrf(…) DESC."));
    }
    Ok(Some((id, fused)))
}

/// Returns the table of a query that only filters and ranks its rows. Other queries need [`super::joined_fusion`].
pub(super) fn plain_table<'r>(rows: &'r Rel, shape: &Shape<'_>) -> Option<&'r Scan> {
    let is_plain = shape.is_plain && !shape.limits.is_computed() && !search::is_volatile(rows);
    rows.base_table()
        .filter(|scan| is_plain && scan.has_unique_keys() && !shows_hidden_order(scan, shape))
}

/// Whether a read of the best rows by their keys would leave their ties in the order of a hidden key.
pub(super) fn shows_hidden_order(scan: &Scan, shape: &Shape<'_>) -> bool {
    scan.hints.is_key_hidden && (shape.limits.with_ties || shape.is_distinct)
}

/// Leaves an `rrf` call only the arguments `k`, `weights` and `strength`. Returns the number of words of each ranking, and
/// the depth with its default. A depth of NULL stands for all rows.
pub(super) fn take_words_and_depth(fused: &mut WindowCall, limits: &Limits) -> (Vec<Expr>, Expr) {
    let words = fused.arguments.split_off(OPTIONS.len());
    let least = Expr::Constant(Value::Int8(DEPTH_DEFAULT), DataType::Int8);
    let counts = [
        limits.limit.clone(),
        limits.offset.clone(),
        Some(least),
        fused.arguments.pop(),
    ];
    let counts = counts.map(|count| count.unwrap_or(null(DataType::Int8)));
    (words, call(&FUSION_DEPTH, counts.into(), DataType::Int8))
}

/// Removes the `rrf` call from `windows` and turns its rankings into subqueries over `rows`, the rows that pass the
/// `WHERE` clause. Adds the table's key to `keys` to break ties.
pub(super) fn bind(
    binder: &mut Binder<'_>,
    rows: &mut Rel,
    windows: &mut Windows,
    keys: &mut Vec<SortKey>,
    shape: &Shape<'_>,
) -> Result<Option<Fusion>> {
    let Some((id, fused)) = take_call(windows, keys)? else {
        return Ok(None);
    };
    let Some(scan) = plain_table(rows, shape).cloned() else {
        return Err(Failure::unsupported(
            "EXPLAIN WHY of rrf in anything but a plain query of one table",
        ));
    };
    if !shape.limits.with_ties {
        keys.extend(Binder::key_order(&scan, keys));
    }
    of_table(binder, rows, &scan, id, fused, shape.limits).map(Some)
}

/// Turns the rankings of the `rrf` call `fused` into subqueries over `rows`, which only filters the table `scan`.
pub(super) fn of_table(
    binder: &mut Binder<'_>,
    rows: &mut Rel,
    scan: &Scan,
    id: ColumnId,
    mut fused: WindowCall,
    limits: &Limits,
) -> Result<Fusion> {
    for column in scan
        .tie_columns()
        .into_iter()
        .chain([(scan.identity[3], DataType::Bytea)])
    {
        rows.expose(column, false);
    }
    let (words, depth) = take_words_and_depth(&mut fused, limits);
    let mut rankings = Vec::new();
    for (order, words) in fused.order.into_iter().zip(words) {
        let keys = best_keys(binder, rows, scan, &order, words, depth.clone())?;
        rankings.push((order, keys));
    }
    Ok(Fusion {
        id,
        key: Expr::column(scan.identity[3], DataType::Bytea),
        options: fused.arguments,
        rankings,
    })
}

/// The keys and values of the best rows of one ranking, as an array.
fn best_keys(
    binder: &mut Binder<'_>,
    rows: &mut Rel,
    scan: &Scan,
    order: &SortKey,
    mut words: Expr,
    depth: Expr,
) -> Result<Expr> {
    let mut rows = search::copy_of_rows(&mut binder.statement, rows)?;
    own_scans(&mut rows, &mut |scan| scan.hints.is_scored_only = true);
    let key = Expr::column(scan.identity[3], DataType::Bytea);
    let mut items = vec![order.expr.clone(), key.clone()];
    let mut keys = vec![order.clone()];
    keys.extend(Binder::key_order(scan, &keys));
    let mut ties = keys[1..].to_vec();
    crate::bind::collation::collate_keys(&binder.statement, &mut ties)?;
    // The encoded key sorts as its columns do, unless they have a collation.
    if scan.hints.is_key_hidden || ties.iter().any(|tie| tie.expr.as_column().is_none()) {
        items.extend(keys[1..].iter().map(|tie| tie.expr.clone()));
    } else {
        ties = vec![ascending(key.clone())];
    }
    // Each row can have a query of its own. Any other query stays outside of the top-k, which an index computes.
    let own = visible(&rows);
    let is_of_row = columns_used(&words)
        .iter()
        .any(|used| own.iter().any(|(id, _)| *id == used.0));
    let words_at = is_of_row.then_some(items.len());
    items.extend(is_of_row.then(|| words.clone()));
    let items = items.into_iter().map(|e| (String::new(), e)).collect();
    let sorted = binder.finish_select(rows, items, keys, false, None)?;
    let value = Expr::column(sorted.columns[0].0, DataType::Float8);
    if let Some(at) = words_at {
        words = Expr::column(sorted.columns[at].0, DataType::Float8);
    }
    let best = Rel::Limit {
        input: Box::new(sorted.rel),
        limit: Some(depth),
        offset: None,
    };
    let best = filtered(best, is_ranked(value.clone(), order.descending));
    let entry = vec![words, value.clone(), key];
    let entry = call(&ENTRY, entry, DataType::Bytea);
    let by_value = SortKey {
        expr: value,
        ..order.clone()
    };
    let list = AggregateCall {
        order: std::iter::once(by_value).chain(ties).collect(),
        ..aggregate_of(AggregateKind::ArrayAgg, vec![entry], KEYS)
    };
    search::total(binder, best, list, "rrf")
}
