//! The select list that computes `SUMMARIZE`.
//!
//! One aggregation without keys computes the statistics of all columns, so the input is read once. Each item of the list is
//! `unnest` of an array that has one statistic for each column. That turns the single row into one row for each column.

use nodedb_expr::coercion::{is_number, plain};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::table::sparsevec::SPARSEVEC;

use super::*;
use crate::bind::aggregate::within_group::has_extremes;

/// The columns of the result, with their types.
const STATISTICS: [(&str, &str); 12] = [
    ("column_name", "text"),
    ("column_type", "text"),
    ("min", "text"),
    ("max", "text"),
    ("approx_unique", "bigint"),
    ("avg", "double precision"),
    ("std", "double precision"),
    ("q25", "double precision"),
    ("q50", "double precision"),
    ("q75", "double precision"),
    ("count", "bigint"),
    ("null_percentage", "numeric(5, 2)"),
];

/// Returns the columns of the input under the names by which [`select_list`] refers to them: their positions.
pub(in crate::bind) fn input_columns(input: &Query) -> Vec<NamedColumn> {
    let columns = input.columns.iter().enumerate();
    let named = columns.map(|(at, (id, column))| NamedColumn {
        name: at.to_string(),
        id: *id,
        data_type: column.data_type,
    });
    named.collect()
}

/// Returns the name and the expression of each column of the result. Fails with 0A000 if the input has no columns.
pub(in crate::bind) fn select_list(input: &Query) -> Result<Vec<(String, ast::Expr)>> {
    if input.columns.is_empty() {
        return Err(Failure::unsupported("SUMMARIZE of a query without columns"));
    }
    let columns = input.columns.iter().enumerate();
    let rows = Vec::from_iter(columns.map(|(at, (_, column))| statistics(at, column)));
    let item = |(at, (name, of)): (usize, (&str, &'static str))| {
        let of = Sql::fill(of, &[]);
        let values = rows.iter().map(|row| sql!("CAST({} AS {})", row[at], of));
        let item = sql!("unnest(ARRAY[{}])", Sql::list(values));
        Ok((name.to_owned(), item.expr()?))
    };
    STATISTICS.into_iter().enumerate().map(item).collect()
}

/// The [`STATISTICS`] of the column at position `at`. Those that its type lacks are NULL.
fn statistics(at: usize, column: &ResultColumn) -> [Sql; STATISTICS.len()] {
    let (value, of) = (Sql::name(&at.to_string()), plain(column.data_type));
    let (text, null) = (sql!("CAST({} AS text)", value), || sql!("NULL"));
    let is_vector = of.is_dense_vector() || of.without_modifier() == SPARSEVEC;
    let (min, max) = match of {
        DataType::Bool => (sql!("bool_and({})", value), sql!("bool_or({})", value)),
        DataType::Uuid => (sql!("min({})", text), sql!("max({})", text)),
        _ if is_vector || !has_extremes(of) => (null(), null()),
        // A cast to `text` could be one that the owner of the type has defined (S3).
        _ if of.user_name().is_some() => {
            let shown = |extreme: Sql| {
                sql!(
                    "CASE WHEN count({}) > 0 THEN pg_catalog.concat({}) END",
                    value,
                    extreme
                )
            };
            (shown(sql!("min({})", value)), shown(sql!("max({})", value)))
        }
        _ => (sql!("min({})", value), sql!("max({})", value)),
    };
    // Every type has a text form, but not every type can be hashed.
    let is_hashed = is_number(of)
        || matches!(
            of,
            DataType::Bool | DataType::Date | DataType::Timestamp | DataType::TimestampTz
        );
    let hashed = if is_hashed { &value } else { &text };
    // Beyond these bounds, a sum of squares or the cast to `double precision` could fail.
    let fits = match of {
        DataType::Float8 => Some(sql!("abs({}) <= 1e140", value)),
        DataType::Numeric(_) => Some(sql!(
            "{} = 0 OR abs({}) BETWEEN 1e-140 AND 1e140",
            value,
            value
        )),
        _ => None,
    };
    let of_numbers = |template, fits: Option<&Sql>| match (Sql::fill(template, &[&value]), fits) {
        _ if !is_number(of) => null(),
        (call, Some(fits)) => sql!(
            "CASE WHEN bool_and({}) THEN {} FILTER (WHERE {}) END",
            fits,
            call,
            fits
        ),
        (call, None) => call,
    };
    let moment = |template| of_numbers(template, fits.as_ref());
    let quartile =
        |template| of_numbers(template, fits.as_ref().filter(|_| of != DataType::Float8));
    [
        Sql::string(&column.name),
        Sql::string(&column.declared().data_type.name()),
        min,
        max,
        sql!("least(approx_count_distinct({}), count({}))", hashed, value),
        moment("avg({})"),
        moment("stddev({})"),
        quartile("percentile_cont(0.25) WITHIN GROUP (ORDER BY {})"),
        quartile("percentile_cont(0.5) WITHIN GROUP (ORDER BY {})"),
        quartile("percentile_cont(0.75) WITHIN GROUP (ORDER BY {})"),
        sql!("count(*)"),
        sql!(
            "100.0 * (count(*) - count({})) / nullif(count(*), 0)",
            value
        ),
    ]
}
