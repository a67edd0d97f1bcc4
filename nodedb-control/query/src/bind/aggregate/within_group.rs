//! `f(direct arguments) WITHIN GROUP (ORDER BY keys)`, as a function of the array of the keys.
//!
//! `median(x)` is short for such a call.

use nodedb_expr::aggregate::ordered_set::{FINISH, ORDERED_SETS, direction};
use nodedb_expr::aggregate::{Aggregate, Fields, Given};
use nodedb_expr::coercion::{casts_implicitly, common_type, in_array, is_number, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::{PG_CATALOG, name_parts};
use nodedb_expr::rel::{AggregateCall, AggregateKind, OnError, SortKey};
use nodedb_expr::type_name::array_type;
use nodedb_sql::name::ident;
use nodedb_types::datatype::RowType;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};

use crate::bind::select::search::ascending;
use crate::bind::select::sort_key;
use crate::bind::state::Nesting;
use crate::bind::{Binder, collation, document, record, type_of};

/// What the final function needs besides the array.
#[derive(Default)]
struct Finish {
    direct: Vec<Expr>,
    directions: String,
    returns: Option<DataType>,
}

fn wrong_kind<T>(message: String) -> Result<T> {
    Err(Failure::new(SqlState::WrongObjectType, message))
}

/// Binds an ordered-set aggregate call. Returns `None` if the call neither has nor requires `WITHIN GROUP`.
pub(in crate::bind) fn call(
    binder: &mut Binder<'_>,
    name: &str,
    call: &ast::Function,
) -> Result<Option<Expr>> {
    if name == "median" && call.within_group.is_empty() {
        return median(binder, call);
    }
    let is_known = ORDERED_SETS.iter().any(|(own, _)| *own == name);
    match (is_known, call.within_group.is_empty()) {
        (true, true) if crate::bind::window::kind(name).is_none() => {
            return wrong_kind(format!(
                "WITHIN GROUP is required for ordered-set aggregate {name}"
            ));
        }
        (_, true) => return Ok(None),
        (false, _) => {
            return wrong_kind(format!(
                "{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"
            ));
        }
        _ if call.over.is_some() => {
            return Err(Failure::unsupported(format!(
                "OVER for ordered-set aggregate {name}"
            )));
        }
        _ => {}
    }
    // The direct arguments have one value for a group, but no aggregates either.
    binder.levels.push(Nesting::Operand);
    let direct = binder
        .plain_arguments(call)
        .and_then(|list| binder.exprs(&list));
    binder.levels.pop();
    let mut finish = Finish {
        direct: direct?,
        ..Finish::default()
    };
    let collected = binder.aggregate_of(name, call.name.span(), |binder| {
        let mut keys = Vec::new();
        for item in &call.within_group {
            if nodedb_sql::extension::sort_operator(item).is_some_and(|own| own.is_of_rows()) {
                return Err(Failure::unsupported("WITHIN GROUP by the images of rows"));
            }
            let e = binder.typed(&item.expr)?;
            keys.push(sort_key(&binder.statement, e, item)?);
        }
        collect_values(binder, name, keys, call, &mut finish)
    })?;
    Ok(finished(name, collected, finish))
}

/// Binds `median(x)`: `percentile_cont(0.5)` for numbers and intervals, and `percentile_disc(0.5)` for the other types that
/// have a `min`. The caller has found no routine of that name that takes the argument.
fn median(binder: &mut Binder<'_>, call: &ast::Function) -> Result<Option<Expr>> {
    if call.over.is_some() {
        return Err(Failure::unsupported("median() as a window function"));
    }
    if matches!(&call.args, ast::FunctionArguments::List(list)
        if list.duplicate_treatment.is_some() || !list.clauses.is_empty())
    {
        return Err(Failure::unsupported("DISTINCT or ORDER BY in median()"));
    }
    // Without its schema, a stored call would go to a routine of that name that is created later (S3).
    if let (Some(resolver), [only]) = (
        binder.definition.resolver_mut(),
        &name_parts(&call.name)?[..],
    ) {
        let qualified = vec![ident(PG_CATALOG), ident("median")];
        resolver.edits.names.insert(only.span.start, qualified);
    }
    let mut finish = Finish {
        direct: vec![Expr::Constant(Value::Float8(0.5), DataType::Float8)],
        ..Finish::default()
    };
    let mut percentile = "percentile_cont";
    let collected = binder.aggregate_of("median", call.name.span(), |binder| {
        let written = binder.plain_arguments(call)?;
        let values = binder.exprs(&written)?;
        let numbers = Fields::As(DataType::Numeric(None));
        let values = document::aggregated_fields(binder, numbers, values)?;
        let types = Vec::from_iter(values.iter().map(type_of));
        match types[..] {
            [Some(of)] if is_number(of) || plain(of) == DataType::Interval => {}
            [Some(of)] if has_extremes(of) && of.element_or_self() == of => {
                percentile = "percentile_disc";
            }
            _ => return Err(undefined("median", &types)),
        }
        let keys = values.into_iter().map(ascending).collect();
        collect_values(binder, percentile, keys, call, &mut finish)
    })?;
    Ok(finished(percentile, collected, finish))
}

/// Whether `min` and `max` take values of this type.
pub(in crate::bind) fn has_extremes(of: DataType) -> bool {
    let given = Given {
        name: "min",
        types: &[Some(of)],
    };
    Aggregate::named(given.name).is_some_and(|min| (min.signature)(&given).is_ok())
}

/// Builds the call that computes the aggregate `name` from the array of a group's values.
fn finished(name: &str, collected: Expr, finish: Finish) -> Option<Expr> {
    let text = |text: &str| Expr::Constant(text.into(), DataType::Text(None));
    let arguments = [
        vec![text(name), collected, text(&finish.directions)],
        finish.direct,
    ]
    .concat();
    finish
        .returns
        .map(|returns| record::call(&FINISH, arguments, returns))
}

fn collect_values(
    binder: &mut Binder<'_>,
    name: &str,
    keys: Vec<SortKey>,
    call: &ast::Function,
    finish: &mut Finish,
) -> Result<AggregateCall> {
    let given = finish.direct.iter().chain(keys.iter().map(|key| &key.expr));
    let undefined = undefined(name, &given.map(type_of).collect::<Vec<_>>());
    finish.directions = keys
        .iter()
        .map(|key| direction(key.descending, key.nulls_first))
        .collect();
    let mut order = Vec::new();
    let value = if crate::bind::window::kind(name).is_some() {
        finish.returns = Some(if ["rank", "dense_rank"].contains(&name) {
            DataType::Int8
        } else {
            DataType::Float8
        });
        (keys.len() == finish.direct.len())
            .then(|| hypothetical_row(binder, keys, finish))
            .transpose()?
    } else if let [key] = &keys[..] {
        // The executor knows how texts are sorted.
        if plain(key.expr.data_type()) == DataType::Text(None) && !key.expr.is_volatile() {
            finish.directions.clear();
            order.push(key.clone());
            collation::collate_keys(&binder.statement, &mut order)?;
        }
        ordered_value(binder, name, key.expr.clone(), finish)?
    } else {
        None
    };
    let value = value.ok_or(undefined)?;
    Ok(AggregateCall {
        kind: AggregateKind::ArrayAgg,
        returns: array_type(element_type(&value))?,
        on_error: OnError::Fail,
        arguments: vec![value],
        distinct: false,
        filter: call
            .filter
            .as_ref()
            .map(|e| binder.aggregate_filter(e))
            .transpose()?,
        order,
    })
}

/// The type under which the values of a key are collected. Strings keep their trailing blanks.
fn element_type(key: &Expr) -> DataType {
    match key.data_type() {
        padded if padded.is_blank_padded() => in_array(padded),
        other => plain(other),
    }
}

/// The keys as a row. They and the direct arguments get their common types.
fn hypothetical_row(
    binder: &mut Binder<'_>,
    keys: Vec<SortKey>,
    finish: &mut Finish,
) -> Result<Expr> {
    let mut fields = Vec::new();
    for (key, direct) in keys.into_iter().zip(std::mem::take(&mut finish.direct)) {
        let common = match common_type("WITHIN GROUP", [type_of(&key.expr), type_of(&direct)])? {
            string if string.is_string() => string.without_modifier(),
            other => plain(other),
        };
        let mut both = [
            binder.coerce(key.expr, common)?,
            binder.coerce(direct, common)?,
        ];
        collation::order(&binder.statement, &mut both)?;
        let [key, direct] = both;
        fields.push(key);
        finish.direct.push(direct);
    }
    let columns = fields
        .iter()
        .enumerate()
        .map(|(at, e)| (format!("f{at}"), e.data_type()));
    binder.make_row(RowType::anonymous(columns)?, fields)
}

/// The key of `mode` or of a percentile. `None` if the types do not fit.
fn ordered_value(
    binder: &mut Binder<'_>,
    name: &str,
    key: Expr,
    finish: &mut Finish,
) -> Result<Option<Expr>> {
    let own = element_type(&key);
    let mut interpolated = [DataType::Float8, DataType::Interval].into_iter();
    let element = match name {
        "percentile_cont" => interpolated.find(|to| casts_implicitly(own, *to)),
        _ => Some(own),
    };
    let Some(element) = element.filter(|_| finish.direct.len() == usize::from(name != "mode"))
    else {
        return Ok(None);
    };
    finish.returns = Some(element);
    if let Some(fraction) = finish.direct.pop() {
        let mut wanted = DataType::Float8;
        if let Some(DataType::Array(_)) = type_of(&fraction) {
            (wanted, finish.returns) = (array_type(wanted)?, Some(array_type(element)?));
        }
        if type_of(&fraction).is_some_and(|given| !casts_implicitly(given, wanted)) {
            return Ok(None);
        }
        finish.direct.push(binder.coerce(fraction, wanted)?);
    }
    binder.coerce(key, element).map(Some)
}
