//! Functions of enums and domains, and the names of the catalog's types. Only the binder calls them.

use super::record::internal;
use super::{Argument, Function, wrong_arguments};
use nodedb_types::datatype::{Enum, Label};
use nodedb_types::failure::Object;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

const ANY: &[Argument] = &[Argument::Any];

pub static ENUM_FIRST: Function =
    internal("enum_first", ANY, |_, of| end_of(of, <[Label]>::first)).sees_null();

pub static ENUM_LAST: Function =
    internal("enum_last", ANY, |_, of| end_of(of, <[Label]>::last)).sees_null();

pub static ENUM_RANGE: Function = internal("enum_range", ANY, range).variadic().sees_null();

/// The internal function that checks a value against a domain's constraints, and returns it if it passes. Its arguments
/// are the value, the domain's name and its NOT NULL flag. Two more follow for each CHECK constraint: its already
/// evaluated result, and its name.
pub static DOMAIN_CHECK: Function = internal("domain_check", ANY, check).variadic().sees_null();

fn enum_of(data_type: &DataType) -> Result<Enum> {
    Enum::of(data_type.element_or_self())
        .ok_or_else(|| Failure::internal("an enum without its definition"))
}

fn end_of(of: &DataType, pick: fn(&[Label]) -> Option<&Label>) -> Result<Value> {
    let labels = enum_of(of)?;
    let found = pick(labels.labels()).map(|label| labels.value(label));
    found.ok_or_else(|| {
        let message = format!("enum {} contains no values", of.name());
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
    })
}

/// All labels, or those between two bounds, where NULL is no bound.
fn range(values: &[Value], returns: &DataType) -> Result<Value> {
    let bound = |at: usize| match values.get(at).filter(|_| values.len() == 2) {
        Some(Value::Logical(value)) => value.number(),
        _ => None,
    };
    let within = bound(0).unwrap_or(i64::MIN)..=bound(1).unwrap_or(i64::MAX);
    let of = enum_of(returns)?;
    let labels = of
        .labels()
        .iter()
        .filter(|label| within.contains(&label.number));
    super::array::made(
        &labels.map(|label| of.value(label)).collect::<Vec<_>>(),
        returns,
    )
}

fn check(values: &[Value], _: &DataType) -> Result<Value> {
    let [
        value,
        Value::Text(domain),
        Value::Bool(not_null),
        constraints @ ..,
    ] = values
    else {
        return Err(wrong_arguments(values));
    };
    if *not_null && value.is_null() {
        let message = format!("domain {domain} does not allow null values");
        return Err(Failure::new(SqlState::NotNullViolation, message));
    }
    for constraint in constraints.chunks(2) {
        if let [Value::Bool(false), Value::Text(name)] = constraint {
            let message = format!("value for domain {domain} violates check constraint \"{name}\"");
            return Err(
                Failure::new(SqlState::CheckViolation, message).with_object(Object {
                    constraint: Some(name.clone()),
                    ..Object::default()
                }),
            );
        }
    }
    Ok(value.clone())
}

/// The function that checks an array of a domain. It returns its first argument, the array. The second one is the check of
/// an element: an `Expr::With` whose value is an `Expr::Shared` that stands for the element.
pub static EACH_ELEMENT: Function = internal("each_element", &[Argument::Any], |values, _| {
    Err(wrong_arguments(values))
})
.variadic()
.sees_null();
