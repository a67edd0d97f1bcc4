//! Named arguments in calls of `time_bucket`.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, Spanned};

use super::name::fold_case;
use super::{Binder, type_of};

/// The arguments of `time_bucket`, in the order of its longest form.
const NAMES: [&str; 5] = ["bucket_width", "ts", "timezone", "origin", "offset"];

/// Binds a call of `time_bucket` with named arguments. Returns `None` for another function, or if no argument is named.
pub(super) fn named_bucket(
    binder: &mut Binder<'_>,
    name: &str,
    call: &ast::Function,
) -> Result<Option<Expr>> {
    let span = call.name.span();
    let ast::FunctionArguments::List(list) = &call.args else {
        return Ok(None);
    };
    let is_plain = |argument: &ast::FunctionArg| matches!(argument, ast::FunctionArg::Unnamed(_));
    if name != "time_bucket" || list.args.iter().all(is_plain) {
        return Ok(None);
    }
    let wrong = |message: String| Failure::new(SqlState::UndefinedFunction, message);
    let mut given = [const { None }; NAMES.len()];
    for (at, argument) in list.args.iter().enumerate() {
        let (place, value) = match argument {
            ast::FunctionArg::Unnamed(value) => (Some(at), value),
            ast::FunctionArg::Named { name, arg, .. }
            | ast::FunctionArg::ExprNamed {
                name: ast::Expr::Identifier(name),
                arg,
                ..
            } => {
                let wanted = fold_case(name);
                (NAMES.iter().position(|known| *known == wanted), arg)
            }
            ast::FunctionArg::ExprNamed { .. } => (None, &ast::FunctionArgExpr::Wildcard),
        };
        let (Some(place), ast::FunctionArgExpr::Expr(value)) = (place, value) else {
            let message = format!("{name} has no argument of that name");
            let hint = format!("Its arguments are {}.", NAMES.join(", "));
            return Err(binder.at(wrong(message).with_hint(hint), span));
        };
        let value = binder.expr(value)?;
        match given.get_mut(place) {
            Some(free @ None) => *free = Some(value),
            _ => {
                let failure = wrong(format!("an argument of {name} is given twice"));
                return Err(binder.at(failure, span));
            }
        }
    }
    let null = || Expr::Unknown(Unknown::Null);
    let [width, time, zone, origin, offset] = given;
    let (width, time) = (width.unwrap_or_else(null), time.unwrap_or_else(null));
    let arguments = match (zone, origin, offset) {
        (None, None, None) => vec![width, time],
        (None, Some(origin), None) => {
            let origin = match type_of(&time) {
                Some(data_type) if origin.is_unknown() => binder.coerce(origin, data_type)?,
                _ => origin,
            };
            vec![width, time, origin]
        }
        (None, None, Some(offset)) => {
            let offset = if offset.is_unknown() {
                binder.coerce(offset, DataType::Interval)?
            } else {
                offset
            };
            vec![width, time, offset]
        }
        (None, Some(_), Some(_)) => {
            let what = "an origin together with an offset without a time zone";
            return Err(binder.at(Failure::unsupported(what), span));
        }
        (Some(zone), origin, offset) => vec![
            width,
            time,
            zone,
            origin.unwrap_or_else(null),
            offset.unwrap_or_else(null),
        ],
    };
    binder.call(name, arguments, span).map(Some)
}
