//! The item methods of a path, such as `.size()`.

use nodedb_types::datatype::table::jsonpath::Method;
use nodedb_types::json::{EXPANSION_MAX, Json, decimal};
use nodedb_types::{DataType, SqlState, Value, text};

use super::evaluate::{Evaluator, Item, Outcome, Scope, Sink, error, json_number, parse_number};
use super::layout::Ids;
use crate::function::math::{ceiling, floor};

/// Whether lax mode applies the method to each element of an array, instead of to the array itself.
pub(super) fn unwraps(method: Method) -> bool {
    !matches!(method, Method::Size | Method::Type)
}

/// A finite `double precision`.
fn float(text: &str) -> Option<f64> {
    match text::parse(text, &DataType::Float8) {
        Ok(Value::Float8(x)) if x.is_finite() => Some(x),
        _ => None,
    }
}

/// With the 15 digits that the cast to `numeric` keeps.
fn number_of(x: f64) -> Option<Json> {
    let text = format!("{x:.14e}");
    let (digits, exponent) = text.split_once('e')?;
    let shortest = format!("{}e{exponent}", digits.trim_end_matches('0'));
    decimal(&shortest, &mut { EXPANSION_MAX }).map(Json::Number)
}

impl Evaluator<'_> {
    pub(super) fn call(
        &self,
        method: Method,
        item: Item<'_>,
        scope: Scope<'_>,
        next: Sink<'_>,
    ) -> Outcome {
        let only = |code, kind: &str| {
            error(
                code,
                format!(
                    "jsonpath item method .{}() can only be applied to {kind}",
                    method.name()
                ),
            )
        };
        let not_double = |problem: &str| {
            error(
                SqlState::NonNumericJsonItem,
                format!("{problem} double precision"),
            )
        };
        let value = match (method, item) {
            (Method::Type, Item::Json(json)) => {
                Json::String(crate::function::json::kind(json).to_owned())
            }
            (Method::Type, Item::Moment(moment)) => {
                Json::String(moment.data_type().plain_name().into())
            }
            (Method::Size, Item::Json(Json::Array(items))) => Json::Number(items.len().to_string()),
            (Method::Size, _) if !self.is_strict => Json::Number("1".to_owned()),
            (Method::Size, _) if scope.is_tolerant => return Ok(()),
            (Method::Size, _) => return only(SqlState::JsonArrayNotFound, "an array"),
            (Method::KeyValue, Item::Json(object @ Json::Object(members))) => {
                return self.pairs(object, members, next);
            }
            (Method::KeyValue, _) => return only(SqlState::JsonObjectNotFound, "an object"),
            (Method::Double, Item::Json(Json::Number(digits))) => match float(digits) {
                Some(_) => return next(item),
                None => {
                    return not_double(
                        "numeric argument of jsonpath item method .double() is out of range for type",
                    );
                }
            },
            (Method::Double, Item::Json(Json::String(text))) => {
                match float(text).and_then(number_of) {
                    Some(number) => number,
                    None => {
                        return not_double(
                            "string argument of jsonpath item method .double() is not a valid representation of a",
                        );
                    }
                }
            }
            (Method::Double, _) => {
                return only(SqlState::NonNumericJsonItem, "a string or numeric value");
            }
            (Method::Abs, Item::Json(Json::Number(digits))) => {
                Json::Number(digits.trim_start_matches('-').to_owned())
            }
            (Method::Ceiling, Item::Json(Json::Number(digits))) => {
                json_number(ceiling(&parse_number(digits)?))?
            }
            (_, Item::Json(Json::Number(digits))) => json_number(floor(&parse_number(digits)?))?,
            _ => return only(SqlState::NonNumericJsonItem, "a numeric value"),
        };
        next(Item::Json(&value))
    }

    fn pairs(&self, object: &Json, members: &[(String, Json)], next: Sink<'_>) -> Outcome {
        let id = self
            .ids
            .get_or_init(|| Ids::new(self.roots))
            .of(object, self.made.get());
        for (key, value) in members {
            self.made.set(self.made.get() + 1);
            let pair = vec![
                ("id".to_owned(), Json::Number(id.to_string())),
                ("key".to_owned(), Json::String(key.clone())),
                ("value".to_owned(), Item::Json(value).to_json()?),
            ];
            // Each call can add a level.
            if depth(value) >= nodedb_types::json::DEPTH_MAX {
                let failure = nodedb_types::Failure::new(
                    SqlState::StatementTooComplex,
                    "JSON is nested too deeply",
                );
                return Err(failure.into());
            }
            next(Item::Json(&Json::Object(pair)))?;
        }
        Ok(())
    }
}

fn depth(value: &Json) -> usize {
    match value {
        Json::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Json::Object(members) => {
            1 + members
                .iter()
                .map(|(_, value)| depth(value))
                .max()
                .unwrap_or(0)
        }
        _ => 0,
    }
}
