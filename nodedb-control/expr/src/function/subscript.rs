//! Subscripts of arrays: reading and replacing elements and slices.
//!
//! Reading outside of the bounds gives NULL or fewer elements. Assigning there extends an array of one dimension, with
//! NULLs in a gap, and fails with 2202E for others.

use nodedb_types::value::{Array, Dimension, Element};
use nodedb_types::{Failure, Result, SqlState, Value, budget};

pub(super) fn subscript_error(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ArraySubscriptError, message.into())
}

/// The positions in an array of the elements in a box inside of its bounds, in row-major order.
fn offsets(all: &[Dimension], part: &[Dimension]) -> Vec<usize> {
    all.iter().zip(part).fold(vec![0], |outer, (all, part)| {
        let first = part.lower.abs_diff(all.lower) as usize;
        let inner = |outer: usize| {
            (0..part.length as usize).map(move |at| outer * all.length as usize + first + at)
        };
        budget::ticking(outer.into_iter().flat_map(inner)).collect()
    })
}

fn is_inside(part: &[Dimension], all: &[Dimension]) -> bool {
    let mut pairs = part.iter().zip(all);
    pairs.all(|(part, all)| all.lower <= part.lower && part.upper() <= all.upper())
}

fn single(subscripts: &[i32]) -> Vec<Dimension> {
    subscripts
        .iter()
        .map(|at| Dimension {
            length: 1,
            lower: *at,
        })
        .collect()
}

/// The element with these subscripts. NULL if there is none.
pub(super) fn element(array: &Array, subscripts: &[i32]) -> Result<Value> {
    if let ([at], true) = (subscripts, array.is_list()) {
        return usize::try_from(i64::from(*at) - 1).map_or(Ok(Value::Null), |at| array.get(at));
    }
    let (all, part) = (array.dimensions(), single(subscripts));
    if all.len() == part.len() && is_inside(&part, &all) {
        array.get(offsets(&all, &part)[0])
    } else {
        Ok(Value::Null)
    }
}

/// Returns a slice of an array. `bounds` has a lower and an upper bound for each leading dimension. The subscripts of the
/// result start at 1.
pub(super) fn slice(array: &Array, bounds: &[[i32; 2]]) -> Result<Value> {
    let mut part = array.dimensions();
    for (own, [lower, upper]) in part.iter_mut().zip(bounds) {
        let (lower, upper) = (own.lower.max(*lower), own.upper().min(*upper));
        *own = Dimension::between(lower, upper.max(lower.saturating_sub(1)))?;
    }
    if bounds.len() > part.len() || part.iter().any(|own| own.length == 0) {
        return Array::new(array.element(), &[]).map(Value::Array);
    }
    let offsets = offsets(&array.dimensions(), &part).into_iter();
    let items = offsets
        .map(|at| array.get(at))
        .collect::<Result<Vec<_>>>()?;
    part.iter_mut().for_each(|own| own.lower = 1);
    Array::shaped(array.element(), &part, &items).map(Value::Array)
}

/// The shape and the elements of an array, which may be NULL, after it has grown to contain a box.
fn grown(whole: &Value, part: &[Dimension]) -> Result<(Vec<Dimension>, Vec<Value>)> {
    let (old, mut items) = match whole {
        Value::Array(array) => (array.dimensions(), array.items()?),
        _ => Default::default(),
    };
    let (new, before) = match (&old[..], part) {
        ([], _) => (part.to_vec(), 0),
        _ if old.len() != part.len() => {
            return Err(subscript_error("wrong number of array subscripts"));
        }
        ([own], [part]) => {
            let new = Dimension::between(own.lower.min(part.lower), own.upper().max(part.upper()))?;
            (vec![new], own.lower.abs_diff(new.lower) as usize)
        }
        _ if is_inside(part, &old) => (old, 0),
        _ => return Err(subscript_error("array subscript out of range")),
    };
    let count = Dimension::elements(&new)?;
    if count > items.len() + 1 {
        crate::size::check_size(count * size_of::<Value>())?;
    }
    items.resize(count, Value::Null);
    items.rotate_right(before);
    Ok((new, items))
}

/// Returns a copy of the array `whole`, which may be NULL, with one element replaced. `new` computes the new element from
/// the old one.
///
/// Fails with 2202E for subscripts that do not fit the array, and with 54000 if the array gets too large.
pub fn with_element(
    whole: &Value,
    of: Element,
    subscripts: &[i32],
    new: impl FnOnce(Value) -> Result<Value>,
) -> Result<Value> {
    let part = single(subscripts);
    let (all, mut items) = grown(whole, &part)?;
    let item = &mut items[offsets(&all, &part)[0]];
    *item = new(std::mem::replace(item, Value::Null))?;
    Array::shaped(of, &all, &items).map(Value::Array)
}

/// Implements assignment to an array slice, `whole[lower:upper] = source`, and returns the new array. `of` is the
/// element type. `bounds` has a lower and an upper bound per dimension; `None` stands for the bound of `whole`. Surplus
/// elements of `source` are ignored.
pub fn with_slice(
    whole: &Value,
    of: Element,
    bounds: &[[Option<i32>; 2]],
    source: &Value,
) -> Result<Value> {
    let Value::Array(source) = source else {
        return match whole {
            Value::Null => Array::new(of, &[]).map(Value::Array),
            _ => Ok(whole.clone()),
        };
    };
    let old = match whole {
        Value::Array(array) => array.dimensions(),
        _ => Vec::new(),
    };
    if !old.is_empty() && bounds.len() > old.len() {
        return Err(subscript_error("wrong number of array subscripts"));
    }
    let mut part = Vec::new();
    for at in 0..bounds.len().max(old.len()) {
        let ([lower, upper], own) = (bounds.get(at).copied().unwrap_or_default(), old.get(at));
        part.push(
            match (
                lower.or(own.map(|d| d.lower)),
                upper.or(own.map(|d| d.upper())),
            ) {
                (Some(lower), Some(upper)) if lower <= upper => Dimension::between(lower, upper)?,
                (Some(_), Some(_)) => {
                    return Err(subscript_error(
                        "upper bound cannot be less than lower bound",
                    ));
                }
                _ => {
                    return Err(subscript_error(
                        "array slice subscript must provide both boundaries",
                    )
                    .with_detail("An empty array has no bounds of its own."));
                }
            },
        );
    }
    if Dimension::elements(&part)? > source.len() {
        return Err(subscript_error("source array too small"));
    }
    let (all, mut items) = grown(whole, &part)?;
    for (at, item) in offsets(&all, &part).into_iter().zip(source.items()?) {
        items[at] = item;
    }
    Array::shaped(of, &all, &items).map(Value::Array)
}
