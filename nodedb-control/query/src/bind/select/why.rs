//! `EXPLAIN WHY key SELECT …`: what each condition of a query says about one row, and where the row ranks.
//!
//! The statement is bound to an ordinary query, a `VALUES` list with a row for each step. Each cell is a subquery over
//! the query's own FROM clause. So all of it is read at one snapshot, with the caller's privileges and behind the row
//! policies (S1): a hidden row cannot be told from a missing one, ranks count only visible rows, and policies are no
//! steps. The key counts as a column that the statement names.

mod condition;

use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::search::{ERROR_OF, RANK_OF_KEY};
use nodedb_expr::rel::Scan;
use nodedb_sql::print;

use self::condition::Condition;
use super::fusion::{self, Fusion, is_ranked};
use super::search::{
    self, Shape, aggregate_of, bigint, compared, filtered, is_null, null, page_end, sole_table,
};
use super::*;
use crate::bind::record::call;
use crate::bind::state::Statement;

const WHAT: &str = "EXPLAIN WHY";
const TEXT: DataType = DataType::Text(None);

const COLUMNS: [(&str, DataType); 5] = [
    ("step", TEXT),
    ("expression", TEXT),
    ("value", TEXT),
    ("passed", DataType::Bool),
    ("rank", DataType::Int8),
];

/// Characters of an expression or a value that are shown.
const SHOWN_CHARS_MAX: usize = 200;

/// A row of the answer.
type Step = [Expr; COLUMNS.len()];

/// The row that is explained, and the rows around it.
struct Subject {
    scan: Scan,
    /// The rows that the policies allow.
    table: Rel,
    /// Whether a row has the key.
    is_row: Expr,
    /// The rows of the WHERE clause.
    rows: Rel,
    fusion: Option<Fusion>,
}

fn text(text: impl Into<String>) -> Expr {
    Expr::Constant(Value::Text(text.into()), TEXT)
}

/// A part of the statement as it was written.
fn written(tree: &(impl print::Print + ?Sized)) -> String {
    let all = print::text(tree);
    match all.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &all[..end]),
        None => all,
    }
}

fn case(branches: Vec<(Expr, Expr)>, otherwise: Expr) -> Expr {
    Expr::Case {
        branches,
        data_type: otherwise.data_type(),
        otherwise: Box::new(otherwise),
    }
}

/// The value if the condition is true, else NULL.
fn only_if(condition: Expr, value: Expr) -> Expr {
    let otherwise = null(value.data_type());
    case(vec![(condition, value)], otherwise)
}

fn is_true(e: Expr) -> Expr {
    Expr::Coalesce(vec![e, Expr::bool(false)], DataType::Bool)
}

fn error_of(subquery: &Expr) -> Expr {
    call(&ERROR_OF, vec![subquery.clone()], TEXT)
}

/// NULL in place of the error of a subquery. A condition may fail for a row that an earlier one excludes.
fn or_null(subquery: Expr) -> Expr {
    only_if(is_null(error_of(&subquery)), subquery)
}

fn without_parentheses(mut e: &ast::Expr) -> &ast::Expr {
    while let ast::Expr::Nested(inner) = e {
        e = inner;
    }
    e
}

/// The arguments of the query's call of `rrf` that are rankings, as they were written.
fn written_rankings(select: &ast::Select, order: &[ast::OrderByExpr]) -> Vec<String> {
    let items = select.projection.iter().filter_map(|item| match item {
        ast::SelectItem::UnnamedExpr(expr) | ast::SelectItem::ExprWithAlias { expr, .. } => {
            Some(expr)
        }
        _ => None,
    });
    let mut all = order.iter().map(|key| &key.expr).chain(items);
    let arguments = all.find_map(|e| match without_parentheses(e) {
        ast::Expr::Function(ast::Function {
            name,
            args: ast::FunctionArguments::List(list),
            ..
        }) if schema_and_name(name).is_ok_and(|(_, name, _)| name == "rrf") => Some(&list.args),
        _ => None,
    });
    let is_ranking =
        |argument: &&ast::FunctionArg| matches!(argument, ast::FunctionArg::Unnamed(_));
    let rankings = arguments.into_iter().flatten().filter(is_ranking);
    rankings.map(written).collect()
}

fn not_plain() -> Failure {
    Failure::unsupported("EXPLAIN WHY of anything but a plain query of one table").with_hint(
        "Leave out joins, views, grouping, DISTINCT, locking clauses, set operations and windows.",
    )
}

pub(in crate::bind) fn explain(
    binder: &mut Binder<'_>,
    key: &ast::Expr,
    query: &ast::Query,
) -> Result<Query> {
    refuse_clauses(query)?;
    let (ast::SetExpr::Select(select), []) = (&*query.body, &query.locks[..]) else {
        return Err(not_plain());
    };
    refuse_select_clauses(select)?;
    if let Some(with) = &query.with {
        binder.with(with)?;
    }
    let (order, limits) = (order_items(query.order_by.as_ref())?, binder.limits(query)?);
    binder.levels.scopes.push(Scope::default());
    let (subject, keys) = subject(binder, key, select, order, &limits)?;
    let conditions = match &select.selection {
        Some(condition) => condition::split(binder, &subject, condition)?,
        None => Vec::new(),
    };
    let mut steps: Vec<Step> = conditions.iter().map(Condition::step).collect();
    steps.extend(ranking_steps(
        binder,
        &subject,
        written_rankings(select, order),
    )?);
    let (rank, returned) = place_in_order(binder, &subject, &keys, &limits)?;
    if !order.is_empty() {
        let values = keys[..order.len()]
            .iter()
            .map(|key| (None, key.expr.clone()));
        let values = values_of_row(binder, &subject, values.collect())?;
        let order: Vec<String> = order.iter().map(written).collect();
        let order = text(order.join(", "));
        steps.push([text("order"), order, values, returned.clone(), rank.clone()]);
    }
    let exists = is_true(for_row(binder, &subject, Expr::bool(true))?);
    let result = result_step(&subject, (&exists, &conditions), (rank, returned), &limits)?;
    steps.push(result);
    if !binder.statement.effects.parts.is_empty() {
        return Err(not_plain());
    }
    Ok(table_of_steps(&mut binder.statement, steps, exists))
}

/// Binds the clauses of the query. Returns its order too, with ties broken by the key.
fn subject(
    binder: &mut Binder<'_>,
    key: &ast::Expr,
    select: &ast::Select,
    order: &[ast::OrderByExpr],
    limits: &Limits,
) -> Result<(Subject, Vec<SortKey>)> {
    // No column is in scope yet.
    let key = match key {
        ast::Expr::Tuple(parts) => parts.iter().map(|part| binder.expr(part)).collect(),
        single => binder.expr(single).map(|value| vec![value]),
    }?;
    binder.define_windows(&select.named_window)?;
    let table = binder.from(&select.from)?.ok_or_else(not_plain)?;
    let scan = sole_table(&table).ok_or_else(not_plain)?.clone();
    let mut rows = table.clone();
    if let Some(condition) = &select.selection {
        rows = filtered(rows, binder.clause_condition(condition, "WHERE", "WHERE")?);
    }
    // The select list is bound for its privileges, its parameters, and the names that ORDER BY uses.
    (
        binder.levels.current.grouping,
        binder.levels.current.windows,
    ) = (Some(Grouping::default()), Some(Vec::new()));
    binder.levels.current.sets = Some(Vec::new());
    let mut items = binder.select_list(&select.projection)?;
    let sets = binder.levels.current.sets.take().unwrap_or_default();
    let grouped = binder.group_by(&select.group_by, &mut items)?;
    let mut keys = binder.order_keys(order, &items)?;
    let mut windows = binder.levels.current.windows.take().unwrap_or_default();
    let aggregates = binder.levels.current.grouping.take().unwrap_or_default();
    let is_plain = grouped.is_none()
        && aggregates.calls.is_empty()
        && aggregates.asked.is_empty()
        && sets.is_empty()
        && binder.levels.current.gaps.is_none()
        && matches!(select.distinct, None | Some(ast::Distinct::All))
        && select.having.is_none()
        && select.qualify.is_none();
    let shape = Shape {
        has_where: select.selection.is_some(),
        is_plain,
        is_distinct: false,
        limits,
    };
    let fusion = fusion::bind(binder, &mut rows, &mut windows, &mut keys, &shape)?;
    let mut sorted_by = keys.iter().flat_map(|key| key.expr.columns());
    if !is_plain || sorted_by.any(|(id, _)| windows.iter().any(|(known, _)| *known == id)) {
        return Err(not_plain());
    }
    if !keys.is_empty() && !limits.with_ties {
        keys.extend(Binder::key_order(&scan, &keys));
    }
    let subject = Subject {
        is_row: has_key(binder, &scan, key)?,
        scan,
        table,
        rows,
        fusion,
    };
    Ok((subject, keys))
}

fn has_key(binder: &mut Binder<'_>, scan: &Scan, values: Vec<Expr>) -> Result<Expr> {
    let table = &scan.collection;
    if !table.has_primary_key() {
        let message = format!("table \"{}\" has no primary key", table.name);
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    if values.len() != table.key.len() {
        let message = "EXPLAIN WHY needs one value for each column of the primary key";
        let detail = format!("The key is ({}).", table.names_of(&table.key));
        return Err(Failure::new(SqlState::SyntaxError, message).with_detail(detail));
    }
    let mut terms = Vec::new();
    for (at, value) in table.key.iter().zip(values) {
        binder.statement.permissions.names(scan.columns[*at]);
        let column = Expr::column(scan.columns[*at], table.columns[*at].data_type);
        terms.push(binder.compare(CompareOp::Eq, column, value)?);
    }
    Ok(Expr::all(terms))
}

/// The relation with the column of the fused score, if one of the expressions needs it.
fn scored<'e>(
    statement: &Statement,
    subject: &Subject,
    rel: Rel,
    used: impl IntoIterator<Item = &'e Expr>,
) -> Rel {
    let Some(fusion) = &subject.fusion else {
        return rel;
    };
    let mut columns = used.into_iter().flat_map(Expr::columns);
    if columns.any(|(id, _)| id == fusion.id) {
        search::extended(statement, rel, vec![fusion.score()])
    } else {
        rel
    }
}

/// The value of an expression for the row; NULL if there is no such row.
fn for_row(binder: &mut Binder<'_>, subject: &Subject, e: Expr) -> Result<Expr> {
    let row = filtered(subject.table.clone(), subject.is_row.clone());
    let row = scored(&binder.statement, subject, row, [&e]);
    search::scalar(binder, row, e, WHAT)
}

/// `label = value, …` for the row, or the error of computing them.
fn values_of_row(
    binder: &mut Binder<'_>,
    subject: &Subject,
    values: Vec<(Option<String>, Expr)>,
) -> Result<Expr> {
    if values.is_empty() {
        return Ok(null(TEXT));
    }
    let (mut parts, span) = (vec![text(", ")], Span::empty());
    for (label, value) in values {
        let shown = match value.data_type() {
            DataType::Geometry(_) | DataType::Geography(_) => {
                binder.call("st_astext", vec![value], span)?
            }
            _ => binder.convert(value, TEXT, true)?,
        };
        let most = Expr::Constant(Value::Int4(SHOWN_CHARS_MAX as i32), DataType::Int4);
        let shown = binder.call("left", vec![shown, most], span)?;
        let shown = Expr::Coalesce(vec![shown, text("NULL")], TEXT);
        parts.push(match label {
            Some(label) => binder.call("concat_ws", vec![text(" = "), text(label), shown], span)?,
            None => shown,
        });
    }
    let all = binder.call("concat_ws", parts, span)?;
    let all = for_row(binder, subject, all)?;
    Ok(Expr::Coalesce(vec![error_of(&all), all], TEXT))
}

/// One more than the number of `rows` that sort before the row.
fn rank_among(
    binder: &mut Binder<'_>,
    subject: &Subject,
    rows: Rel,
    keys: &[SortKey],
) -> Result<Expr> {
    let (mut before, mut ties) = (Vec::new(), Vec::new());
    for key in keys {
        let (other, own) = (
            key.expr.clone(),
            for_row(binder, subject, key.expr.clone())?,
        );
        let (first, last) = if key.nulls_first {
            (other.clone(), own.clone())
        } else {
            (own.clone(), other.clone())
        };
        let by_null = Expr::And(vec![is_null(first), is_null(last).negate()]);
        let op = if key.descending {
            CompareOp::Gt
        } else {
            CompareOp::Lt
        };
        let by_value = compared(op, other.clone(), own.clone());
        let is_before = Expr::Coalesce(vec![by_value, by_null], DataType::Bool);
        let terms = ties
            .iter()
            .chain([&is_before])
            .map(|term| binder.copy(term));
        before.push(Expr::all(terms.collect::<Result<_>>()?));
        ties.push(Expr::Same(Box::new(other), Box::new(own)));
    }
    let rows = scored(
        &binder.statement,
        subject,
        rows,
        keys.iter().map(|key| &key.expr),
    );
    let count = AggregateCall {
        filter: Some(Expr::Or(before)),
        ..aggregate_of(AggregateKind::CountStar, Vec::new(), DataType::Int8)
    };
    let count = or_null(search::total(binder, rows, count, WHAT)?);
    binder.call("+", vec![count, bigint(1)], Span::empty())
}

/// A step for each ranking of `rrf`. It has passed if the ranking contributes to the row's score.
fn ranking_steps(
    binder: &mut Binder<'_>,
    subject: &Subject,
    labels: Vec<String>,
) -> Result<Vec<Step>> {
    let Some(fusion) = &subject.fusion else {
        return Ok(Vec::new());
    };
    let (mut steps, mut labels) = (Vec::new(), labels.into_iter());
    let key = for_row(binder, subject, fusion.key.clone())?;
    for (number, (order, list)) in (1..).zip(&fusion.rankings) {
        let place = call(
            &RANK_OF_KEY,
            vec![list.clone(), key.clone()],
            DataType::Int8,
        );
        let mut keys = vec![order.clone()];
        keys.extend(Binder::key_order(&subject.scan, &keys));
        let exact = rank_among(binder, subject, subject.rows.clone(), &keys)?;
        let value = or_null(for_row(binder, subject, order.expr.clone())?);
        let exact = only_if(is_ranked(value, order.descending), exact);
        steps.push([
            text(format!("ranking {number}")),
            labels.next().map_or(null(TEXT), text),
            values_of_row(binder, subject, vec![(None, order.expr.clone())])?,
            is_null(place.clone()).negate(),
            Expr::Coalesce(vec![place, exact], DataType::Int8),
        ]);
    }
    Ok(steps)
}

/// The row's exact rank, and whether the query returns it. A row that the conditions exclude gets the rank that it
/// would have.
fn place_in_order(
    binder: &mut Binder<'_>,
    subject: &Subject,
    keys: &[SortKey],
    limits: &Limits,
) -> Result<(Expr, Expr)> {
    let rows = match &subject.fusion {
        Some(fusion) => filtered(subject.table.clone(), fusion.is_among(null(DataType::Int8))),
        None => subject.rows.clone(),
    };
    let mut rank = match keys {
        [] => null(DataType::Int8),
        keys => rank_among(binder, subject, rows.clone(), keys)?,
    };
    if subject.fusion.is_some() {
        let score = for_row(binder, subject, keys[0].expr.clone())?;
        rank = only_if(is_null(score).negate(), rank);
    }
    // The query itself is run, because a vector search may miss a row.
    let rows = scored(
        &binder.statement,
        subject,
        rows,
        keys.iter().map(|key| &key.expr),
    );
    let key = Binder::key_order(&subject.scan, &[]).into_iter();
    let key = key.map(|column| (String::new(), column.expr)).collect();
    let query = binder.finish_select(rows, key, keys.to_vec(), false, None)?;
    let query = binder.limited(query, limits.clone())?;
    let found = filtered(query.rel, subject.is_row.clone());
    let returned = search::scalar(binder, found, Expr::bool(true), WHAT)?;
    Ok((rank, is_true(returned)))
}

fn result_step(
    subject: &Subject,
    (exists, conditions): (&Expr, &[Condition]),
    (rank, returned): (Expr, Expr),
    limits: &Limits,
) -> Result<Step> {
    let mut reasons = vec![(exists.clone().negate(), text("no such row"))];
    for condition in conditions.iter().filter(|condition| condition.is_required) {
        let reason = text(format!("excluded by condition {}", condition.number));
        reasons.push((is_true(condition.passed.clone()).negate(), reason));
    }
    let excluded = reasons.iter().map(|(is_excluded, _)| is_excluded.clone());
    let admitted_rank = only_if(Expr::Or(excluded.collect()).negate(), rank.clone());
    reasons.push((returned.clone(), text("returned")));
    if subject.fusion.is_some() {
        reasons.push((is_null(rank.clone()), text("in none of the rankings")));
    }
    let offset = limits.offset.iter().cloned().chain([bigint(0)]);
    let offset = Expr::Coalesce(offset.collect(), DataType::Int8);
    let is_on_page = Expr::And(vec![
        compared(CompareOp::Gt, rank.clone(), offset),
        compared(CompareOp::LtEq, rank, page_end(limits, 0)),
    ]);
    reasons.push((is_on_page, text("missed by the approximate search")));
    let reason = case(reasons, text("outside of LIMIT and OFFSET"));
    Ok([text("result"), null(TEXT), reason, returned, admitted_rank])
}

/// Without the row, only the last step is shown.
fn table_of_steps(statement: &mut Statement, steps: Vec<Step>, exists: Expr) -> Query {
    let columns = COLUMNS.map(|(name, data_type)| {
        let column = ResultColumn::plain(name.to_owned(), data_type);
        (statement.column_id(), column)
    });
    let rel = Rel::Values {
        columns: columns.iter().map(|(id, c)| (*id, c.data_type)).collect(),
        rows: steps.into_iter().map(Vec::from).collect(),
    };
    let step = Expr::column(columns[0].0, TEXT);
    let is_result = compared(CompareOp::Eq, step, text("result"));
    Query {
        rel: filtered(rel, Expr::Or(vec![is_result, exists])),
        columns: columns.into(),
    }
}
