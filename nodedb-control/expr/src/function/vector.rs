//! `vector`, `halfvec` and `sparsevec`: pgvector's distances, arithmetic, and casts from and to arrays.

use std::sync::Arc;

use arrow::array::types::Float32Type;
use arrow::array::{Array, ArrayRef, AsArray, Float64Builder};
use nodedb_types::datatype::table::bit::{BIT, BitString};
use nodedb_types::datatype::table::halfvec::{self, HALFVEC};
use nodedb_types::datatype::table::sparsevec::{self, SPARSEVEC, Sparse};
use nodedb_types::value::{self, Element};
use nodedb_types::vector::{self, Metric, elements};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, arrow_map, budget};

use super::compare::order;
use super::{Argument, Function, INT4, VECTOR, arguments, array, row};
use crate::batch::Evaluated;

const HALF: Argument = Argument::Is(HALFVEC);
const SPARSE: Argument = Argument::Is(SPARSEVEC);

/// Casts an array of numbers to `vector`, `halfvec` or `sparsevec`.
pub(crate) fn cast_from_array(array: &value::Array, to: &DataType) -> Result<Value> {
    let element = |item: Value| match item {
        Value::Null => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "array must not contain nulls",
        )),
        // As in pgvector, it may become zero or infinite.
        Value::Float8(x) => Ok(x as f32),
        other => match other.coerce(&DataType::Float4)? {
            Value::Float4(x) => Ok(x),
            other => Err(super::wrong_arguments(&[other])),
        },
    };
    if array.dimensions().len() > 1 {
        return Err(Failure::new(SqlState::DataException, "array must be 1-D"));
    }
    let items = array.items()?.into_iter().map(element);
    let items = items.collect::<Result<Vec<f32>>>()?;
    let value = match to.without_length() {
        HALFVEC => halfvec::from_elements(&items)?,
        SPARSEVEC => sparsevec::from_elements(&items)?,
        _ => vector::check_as("vector", &items).map(|()| Value::Vector(items))?,
    };
    value.coerce(to)
}

/// The cast of a dense vector to `real[]`.
pub(crate) fn cast_to_array(elements: &[f32]) -> Result<Value> {
    let items: Vec<Value> = elements.iter().copied().map(Value::Float4).collect();
    value::Array::new(Element::Float4, &items).map(Value::Array)
}

/// The floats of one vector of an array, without a copy.
fn slice_of(array: &dyn Array, row: usize) -> Result<ArrayRef> {
    if let Some(list) = array.as_fixed_size_list_opt() {
        return Ok(list.value(row));
    }
    if let Some(list) = array.as_list_opt::<i32>() {
        return Ok(list.value(row));
    }
    Err(Failure::internal(format!(
        "a vector that travels as {}",
        array.data_type()
    )))
}

/// A cell that is not NULL: its array and its row.
type Cell<'a> = (&'a dyn Array, usize);

fn distances(
    arguments: &[Evaluated],
    rows: usize,
    mut distance: impl FnMut(Cell<'_>, Cell<'_>) -> Result<f64>,
) -> Result<ArrayRef> {
    let [l, r] = arguments else {
        return Err(Failure::internal("a distance takes two vectors"));
    };
    let mut results = Float64Builder::with_capacity(rows);
    for i in 0..rows {
        let (a, b) = (l.at(i), r.at(i));
        if l.array.is_null(a) || r.array.is_null(b) {
            results.append_null()
        } else {
            results.append_value(distance((&*l.array, a), (&*r.array, b))?)
        }
    }
    Ok(Arc::new(results.finish()))
}

/// Computes `distance` for each row, for a vector type whose values are stored as bytes.
pub(super) fn stored_distances(
    arguments: &[Evaluated],
    rows: usize,
    mut distance: impl FnMut(&[u8], &[u8]) -> Result<f64>,
) -> Result<ArrayRef> {
    distances(arguments, rows, |a, b| {
        let (a, b) = (arrow_map::bytes(a.0, a.1)?, arrow_map::bytes(b.0, b.1)?);
        budget::scan(a.len() + b.len());
        distance(a, b)
    })
}

// The distances of each type. `sign` is -1 for the inner product itself, and otherwise 1.

fn of_vectors(arguments: &[Evaluated], rows: usize, metric: Metric, sign: f64) -> Result<ArrayRef> {
    distances(arguments, rows, |a, b| {
        let (a, b) = (slice_of(a.0, a.1)?, slice_of(b.0, b.1)?);
        let (a, b) = (
            a.as_primitive::<Float32Type>(),
            b.as_primitive::<Float32Type>(),
        );
        Ok(sign * vector::distance_checked(metric, a.values(), b.values())?)
    })
}

fn of_halves(arguments: &[Evaluated], rows: usize, metric: Metric, sign: f64) -> Result<ArrayRef> {
    let (mut left, mut right) = (Vec::new(), Vec::new());
    stored_distances(arguments, rows, |a, b| {
        halfvec::widen_into(a, &mut left);
        halfvec::widen_into(b, &mut right);
        vector::check_same_as("halfvec", left.len(), right.len())?;
        Ok(sign * vector::distance(metric, &left, &right))
    })
}

fn of_sparse(arguments: &[Evaluated], rows: usize, metric: Metric, sign: f64) -> Result<ArrayRef> {
    stored_distances(arguments, rows, |a, b| {
        Ok(sign * Sparse(a).distance(metric, Sparse(b))?)
    })
}

/// The operators and functions of all distances of a type.
macro_rules! distances {
    ($type:expr, $kernel:ident) => {
        distances!($type, $kernel;
            "<->" L2 1.0 "Euclidean distance",
            "<=>" Cosine 1.0 "cosine distance",
            "<#>" NegativeInner 1.0 "negative inner product",
            "<+>" L1 1.0 "taxicab distance",
            "l2_distance" L2 1.0 "Euclidean distance",
            "cosine_distance" Cosine 1.0 "cosine distance",
            "l1_distance" L1 1.0 "taxicab distance",
            "inner_product" NegativeInner -1.0 "inner product"
        )
    };
    ($type:expr, $kernel:ident; $($name:literal $metric:ident $sign:literal $summary:literal),+) => {
        &[$(array(
            $name,
            &[$type, $type],
            DataType::Float8,
            |arguments, rows, _| $kernel(arguments, rows, Metric::$metric, $sign),
            $summary,
        )),+]
    };
}

pub(super) static VECTOR_DISTANCES: &[Function] = distances!(VECTOR, of_vectors);
pub(super) static HALFVEC_DISTANCES: &[Function] = distances!(HALF, of_halves);
pub(super) static SPARSEVEC_DISTANCES: &[Function] = distances!(SPARSE, of_sparse);

/// A result with the type of the dense vector `like`.
fn of_same_type(like: &Value, elements: Vec<f32>) -> Result<Value> {
    match like {
        Value::Vector(_) => Ok(Value::Vector(elements)),
        _ => halfvec::from_elements(&elements),
    }
}

type Arithmetic = fn(&[f32], &[f32]) -> Result<Vec<f32>>;

/// `may_vanish`: whether a result that is not zero may be rounded to zero.
fn element_wise(values: &[Value], operation: Arithmetic, may_vanish: bool) -> Result<Value> {
    let (a, b) = (elements(&values[0])?, elements(&values[1])?);
    if let Value::Vector(_) = values[0] {
        return operation(&a, &b).map(Value::Vector);
    }
    vector::check_same_as("halfvec", a.len(), b.len())?;
    let result = operation(&a, &b)?;
    if !may_vanish
        && result
            .iter()
            .any(|x| *x != 0.0 && halfvec::rounded(*x) == 0.0)
    {
        return Err(vector::out_of_range("underflow"));
    }
    computed_halfvec(&result)
}

/// Converts the result of vector arithmetic to a `halfvec`. Fails with 22003 if an element is out of range.
pub fn computed_halfvec(elements: &[f32]) -> Result<Value> {
    if elements.iter().any(|x| halfvec::rounded(*x).is_infinite()) {
        Err(vector::out_of_range("overflow"))
    } else {
        halfvec::from_elements(elements)
    }
}

fn add(values: &[Value]) -> Result<Value> {
    element_wise(values, vector::add, true)
}

fn subtract(values: &[Value]) -> Result<Value> {
    element_wise(values, vector::subtract, true)
}

fn multiply(values: &[Value]) -> Result<Value> {
    element_wise(values, vector::multiply, false)
}

fn concat(values: &[Value]) -> Result<Value> {
    let both = vector::concat(&elements(&values[0])?, &elements(&values[1])?)?;
    of_same_type(&values[0], both)
}

fn dimensions(values: &[Value]) -> Result<Value> {
    Ok(Value::Int4(elements(&values[0])?.len() as i32))
}

fn norm(values: &[Value]) -> Result<Value> {
    Ok(Value::Float8(vector::norm(&elements(&values[0])?)))
}

fn normalize(values: &[Value]) -> Result<Value> {
    of_same_type(&values[0], vector::l2_normalize(&elements(&values[0])?))
}

fn subvector(values: &[Value]) -> Result<Value> {
    arguments!(values, v, Value::Int4(start), Value::Int4(count) => {
        of_same_type(v, vector::subvector(&elements(v)?, *start, *count)?)
    })
}

fn quantize(values: &[Value]) -> Result<Value> {
    let elements = elements(&values[0])?;
    Ok(BitString::new(elements.len(), |at| elements[at] > 0.0)?.into_bit())
}

fn compare(values: &[Value]) -> Result<Value> {
    Ok(Value::Int4(order(&values[0], &values[1])? as i32))
}

const V: DataType = DataType::Vector(None);
const I4: DataType = DataType::Int4;
const F8: DataType = DataType::Float8;

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("vector_dims", &[VECTOR], I4, dimensions, "number of dimensions"),
    row("vector_dims", &[HALF], I4, dimensions, "number of dimensions"),
    row("vector_norm", &[VECTOR], F8, norm, "Euclidean norm"),
    row("l2_norm", &[VECTOR], F8, norm, "Euclidean norm"),
    row("l2_norm", &[HALF], F8, norm, "Euclidean norm"),
    row("l2_norm", &[SPARSE], F8, |v| Ok(Value::Float8(Sparse::of(&v[0])?.norm())), "Euclidean norm"),
    row("l2_normalize", &[VECTOR], V, normalize, "of length one"),
    row("l2_normalize", &[HALF], HALFVEC, normalize, "of length one"),
    row("l2_normalize", &[SPARSE], SPARSEVEC, |v| Sparse::of(&v[0])?.normalized(), "of length one"),
    row("subvector", &[VECTOR, INT4, INT4], V, subvector, "some of the dimensions"),
    row("subvector", &[HALF, INT4, INT4], HALFVEC, subvector, "some of the dimensions"),
    row("binary_quantize", &[VECTOR], BIT, quantize, "a one for each positive element"),
    row("binary_quantize", &[HALF], BIT, quantize, "a one for each positive element"),
    row("vector_cmp", &[VECTOR, VECTOR], I4, compare, "-1, 0 or 1 by their order"),
    row("halfvec_cmp", &[HALF, HALF], I4, compare, "-1, 0 or 1 by their order"),
    row("sparsevec_cmp", &[SPARSE, SPARSE], I4, compare, "-1, 0 or 1 by their order"),
    row("+", &[VECTOR, VECTOR], V, add, "element-wise sum"),
    row("+", &[HALF, HALF], HALFVEC, add, "element-wise sum"),
    row("-", &[VECTOR, VECTOR], V, subtract, "element-wise difference"),
    row("-", &[HALF, HALF], HALFVEC, subtract, "element-wise difference"),
    row("*", &[VECTOR, VECTOR], V, multiply, "element-wise product"),
    row("*", &[HALF, HALF], HALFVEC, multiply, "element-wise product"),
    row("||", &[VECTOR, VECTOR], V, concat, "concatenation"),
    row("||", &[HALF, HALF], HALFVEC, concat, "concatenation"),
];
