//! Aggregates that keep every value until the end: `string_agg` of text and bytes, `array_agg`,
//! and the aggregates that write JSON or combine shapes.
//!
//! ORDER BY and DISTINCT inside the call are done here: the keys of the order come as further
//! arguments, so that calls of different orders do not meet in one sort of the input.

mod unordered;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::json_text::{aggregated_array, aggregated_object};
use nodedb_expr::function::{compare, key_of};
use nodedb_expr::rel::{AggregateCall, AggregateKind};
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::datatype::table::json::jsonb_from_written;
use nodedb_types::json;
use nodedb_types::{DataType, Failure, SqlState, Value, budget};

use super::error::wrap;
use super::groups::{self, RowAccumulator};
use super::stop;
use unordered::{Joined, Numbers};

/// How the values of a call are put together.
#[derive(Debug, Clone)]
struct Collect {
    kind: AggregateKind,
    returns: DataType,
    /// Types of the call's own arguments, then of its keys.
    types: Vec<DataType>,
    /// Of the keys: descending, NULLs first.
    order: Vec<(bool, bool)>,
    distinct: bool,
    signature: Signature,
    shown: String,
}

impl PartialEq for Collect {
    fn eq(&self, other: &Collect) -> bool {
        self.shown == other.shown
    }
}

impl Eq for Collect {}

impl Hash for Collect {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.shown.hash(state);
    }
}

pub(super) fn is_collecting(kind: AggregateKind) -> bool {
    use AggregateKind::{ArrayAgg, RangeIntersection, RangeUnion, Shapes, StringAgg};
    matches!(
        kind,
        StringAgg
            | ArrayAgg
            | Shapes(_)
            | AggregateKind::VectorTile
            | AggregateKind::BitStrings(_)
            | RangeUnion
            | RangeIntersection
    ) || kind.is_json()
}

/// Creates the DataFusion aggregate for a call. It takes the call's arguments, followed by its `ORDER BY` keys.
pub(super) fn of(call: &AggregateCall) -> Arc<AggregateUDF> {
    let mut how = Collect::new(call);
    how.shown = format!(
        "{:?}({:?} {:?} {})",
        how.kind, how.types, how.order, how.distinct
    );
    Arc::new(AggregateUDF::from(how))
}

impl Collect {
    fn new(call: &AggregateCall) -> Collect {
        let keys = call.order.iter().map(|k| &k.expr);
        let types: Vec<DataType> = call
            .arguments
            .iter()
            .chain(keys)
            .map(Expr::data_type)
            .collect();
        let order: Vec<(bool, bool)> = call
            .order
            .iter()
            .map(|k| (k.descending, k.nulls_first))
            .collect();

        Collect {
            kind: call.kind,
            returns: call.returns,
            types,
            order,
            distinct: call.distinct,
            signature: Signature::variadic_any(Volatility::Immutable),
            shown: String::new(),
        }
    }
}

impl AggregateUDFImpl for Collect {
    fn name(&self) -> &str {
        &self.shown
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[Arrow]) -> Result<Arrow> {
        Ok(arrow_type(&self.returns))
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(match (Numbers::of(self), Joined::of(self)) {
            (Some(numbers), _) => Box::new(numbers),
            (_, Some(joined)) => Box::new(joined),
            _ => Box::new(Collected::new(Arc::new(self.clone()))),
        })
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(match (Numbers::of(self), Joined::of(self)) {
            (Some(numbers), _) => groups::of(numbers),
            (_, Some(joined)) => groups::of(joined),
            _ => groups::of(Collected::new(Arc::new(self.clone()))),
        })
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = arguments.name;
        let field = |(i, t): (usize, &DataType)| {
            Arc::new(Field::new(format!("{name}[{i}]"), list_of(t), true))
        };
        Ok(self.types.iter().enumerate().map(field).collect())
    }
}

fn item(t: &DataType) -> FieldRef {
    Arc::new(Field::new_list_field(arrow_type(t), true))
}

fn list_of(t: &DataType) -> Arrow {
    Arrow::List(item(t))
}

/// Divides values into lists of the given lengths.
fn lists_of<'a>(
    of: &DataType,
    values: impl IntoIterator<Item = &'a Value>,
    lengths: impl IntoIterator<Item = usize>,
) -> Result<ListArray> {
    let values = array_of(of, values).map_err(wrap)?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(ListArray::try_new(item(of), offsets, values, None)?)
}

/// Makes the part of a state that has the values of one argument.
fn state_list<'a>(
    of: &DataType,
    values: impl IntoIterator<Item = &'a Value, IntoIter: ExactSizeIterator>,
) -> Result<ScalarValue> {
    let values = values.into_iter();
    let lengths = [values.len()];
    Ok(ScalarValue::List(Arc::new(lists_of(of, values, lengths)?)))
}

/// Returns the values of each argument in one row of states.
fn lists_at(states: &[ArrayRef], row: usize) -> Vec<ArrayRef> {
    let lists = states.iter().map(|state| state.as_list::<i32>().value(row));
    lists.collect()
}

#[derive(Clone, Debug)]
pub(super) struct Collected {
    how: Arc<Collect>,
    /// One value for each of [`Collect::types`], row after row.
    values: Vec<Value>,
    bytes: usize,
}

fn bytes_of(value: &Value) -> usize {
    nodedb_expr::size::heap_bytes(value) + size_of::<Value>()
}

/// The order of two values, NULL being greatest before the direction is looked at.
fn order_of(a: &Value, b: &Value, (descending, nulls_first): (bool, bool)) -> Ordering {
    let nulls = |is_first: bool| {
        if is_first {
            Ordering::Less
        } else {
            Ordering::Greater
        }
    };
    match (a.is_null(), b.is_null()) {
        (true, true) => Ordering::Equal,
        (true, false) => nulls(nulls_first),
        (false, true) => nulls(!nulls_first),
        (false, false) => {
            // Keys of one type that has an order, as the binder made sure.
            let order = compare::order(a, b).unwrap_or(Ordering::Equal);
            if descending { order.reverse() } else { order }
        }
    }
}

/// Rows that are sorted before it is asked whether the query goes on.
const PIECE_ROWS: usize = 1 << 16;

/// Sorts in place, stably. Pieces first, which the last sort finds in order and only merges.
fn sort(
    rows: &mut [&[Value]],
    order: impl Fn(&[Value], &[Value]) -> Ordering,
) -> nodedb_types::Result<()> {
    for piece in rows.chunks_mut(PIECE_ROWS) {
        stop::check()?;
        piece.sort_by(|a, b| order(a, b));
    }
    if rows.len() > PIECE_ROWS {
        rows.sort_by(|a, b| order(a, b));
    }
    Ok(())
}

impl Collected {
    fn new(how: Arc<Collect>) -> Collected {
        Collected {
            how,
            values: Vec::new(),
            bytes: 0,
        }
    }

    /// Creates an empty state that collects the values of an aggregate call.
    pub(super) fn of(call: &AggregateCall) -> Collected {
        Collected::new(Arc::new(Collect::new(call)))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the values collected in `later`, whose rows come after those of this state.
    pub(super) fn append(&mut self, later: &Collected) {
        self.values.extend_from_slice(&later.values);
        self.bytes += later.bytes;
    }

    /// Adds the values of a row.
    pub(super) fn push(&mut self, columns: &[ArrayRef], row: usize) -> nodedb_types::Result<()> {
        let start = self.values.len();
        for (array, of) in columns.iter().zip(&self.how.types) {
            let value = value_at(array, row, of).inspect_err(|_| self.values.truncate(start));
            self.values.push(value?);
        }
        self.end_row(start);
        Ok(())
    }

    /// Adds a row, given as the values of the call's arguments and then of its `ORDER BY` keys.
    pub(super) fn push_values<E>(
        &mut self,
        values: impl Iterator<Item = std::result::Result<Value, E>>,
    ) -> std::result::Result<(), E> {
        let start = self.values.len();
        for value in values {
            let value = value.inspect_err(|_| self.values.truncate(start));
            self.values.push(value?);
        }
        self.end_row(start);
        Ok(())
    }

    /// Counts the values from `start` on as a row, or removes them if the aggregate ignores it.
    fn end_row(&mut self, start: usize) {
        // Strings leave NULLs out, but arrays and JSON keep them.
        if self.how.kind == AggregateKind::StringAgg && self.values[start].is_null() {
            self.values.truncate(start);
        }
        self.bytes += self.values[start..].iter().map(bytes_of).sum::<usize>();
    }

    fn rows(&self) -> impl ExactSizeIterator<Item = &[Value]> {
        self.values.chunks_exact(self.how.types.len())
    }

    /// The rows in the order of the call, without those that DISTINCT drops.
    fn ordered(&self) -> nodedb_types::Result<Vec<&[Value]>> {
        let how = &self.how;
        let own = how.types.len() - how.order.len();
        let mut rows = Vec::from_iter(self.rows());
        let by_keys = |a: &[Value], b: &[Value]| {
            let keys = a[own..].iter().zip(&b[own..]).zip(&how.order);
            keys.map(|((a, b), order)| order_of(a, b, *order))
                .find(|o| o.is_ne())
                .unwrap_or(Ordering::Equal)
        };
        let by_values = |a: &[Value], b: &[Value]| {
            let values = a[..own].iter().zip(&b[..own]);
            values
                .map(|(a, b)| order_of(a, b, (false, false)))
                .find(|o| o.is_ne())
                .unwrap_or(Ordering::Equal)
        };
        if how.distinct {
            // Every key is one of the values, so equal rows come to lie together.
            sort(&mut rows, |a, b| {
                by_keys(a, b).then_with(|| by_values(a, b))
            })?;
            rows.dedup_by(|a, b| by_values(a, b).is_eq());
        } else if !how.order.is_empty() {
            sort(&mut rows, by_keys)?;
        }
        Ok(rows)
    }

    pub(super) fn value(&self) -> nodedb_types::Result<Value> {
        budget::scope(|| self.combined())
    }

    fn combined(&self) -> nodedb_types::Result<Value> {
        if self.values.is_empty() {
            return Ok(Value::Null);
        }
        let rows = self.ordered()?;
        budget::reserve(self.bytes - size_of_val(&self.values[..]));
        match (self.how.kind, self.how.returns) {
            (AggregateKind::StringAgg, DataType::Bytea) => bytes(&rows),
            (AggregateKind::StringAgg, _) => text(&rows),
            (AggregateKind::ArrayAgg, DataType::Array(element))
                if !matches!(self.how.types[0], DataType::Array(_)) =>
            {
                let items = rows.iter().map(|row| &row[0]);
                nodedb_types::value::Array::new(element, items).map(Value::Array)
            }
            (AggregateKind::ArrayAgg, returns) => {
                let items = if self.how.order.is_empty() && !self.how.distinct {
                    Cow::Borrowed(&self.values[..])
                } else {
                    rows.iter().map(|row| row[0].clone()).collect()
                };
                nodedb_expr::function::array::accumulated(&items, &returns)
            }
            (kind @ (AggregateKind::RangeUnion | AggregateKind::RangeIntersection), returns) => {
                let values = rows.iter().map(|row| &row[0]);
                nodedb_expr::function::range::aggregated(
                    values,
                    kind == AggregateKind::RangeUnion,
                    &returns,
                )
            }
            (AggregateKind::Shapes(how), _) => {
                let arguments = self.how.types.len() - self.how.order.len();
                how.of(rows.iter().flat_map(|row| &row[..arguments]))
            }
            (AggregateKind::BitStrings(how), _) => how.of(rows.iter().map(|row| &row[0])),
            (AggregateKind::VectorTile, _) => nodedb_expr::spatial::vector_tile::layer(
                &rows,
                self.how.types.len() - self.how.order.len(),
            ),
            (AggregateKind::JsonbAgg, _) => list(&rows),
            (AggregateKind::JsonAgg, _) => aggregated_array(rows.iter().map(|row| &row[0])),
            (AggregateKind::JsonbObjectAgg | AggregateKind::JsonObjectAgg, _)
                if rows.iter().any(|row| row[0].is_null()) =>
            {
                let message = "field name must not be null";
                Err(Failure::new(SqlState::InvalidParameterValue, message))
            }
            (AggregateKind::JsonbObjectAgg, _) => object(&rows),
            (AggregateKind::JsonObjectAgg, _) => {
                aggregated_object(rows.iter().map(|row| (&row[0], &row[1])))
            }
            (other, _) => Err(Failure::internal(format!("{other:?} collects nothing"))),
        }
    }
}

fn text(rows: &[&[Value]]) -> nodedb_types::Result<Value> {
    let mut out = String::new();
    for (i, row) in rows.iter().enumerate() {
        if let (true, Value::Text(separator)) = (i > 0, &row[1]) {
            out.push_str(separator);
        }
        if let Value::Text(value) = &row[0] {
            out.push_str(value);
        }
    }
    Ok(Value::Text(out))
}

fn bytes(rows: &[&[Value]]) -> nodedb_types::Result<Value> {
    let mut out = Vec::new();
    for (i, row) in rows.iter().enumerate() {
        if let (true, Value::Bytea(separator)) = (i > 0, &row[1]) {
            out.extend_from_slice(separator);
        }
        if let Value::Bytea(value) = &row[0] {
            out.extend_from_slice(value);
        }
    }
    Ok(Value::Bytea(out))
}

/// Appends the canonical text of a value as `jsonb`.
pub(super) fn write_jsonb(value: &Value, out: &mut String) -> nodedb_types::Result<()> {
    match value {
        Value::Null | Value::Bool(_) | Value::Int2(_) | Value::Int4(_) | Value::Int8(_) => {
            json::write_value(value, out);
        }
        Value::Text(text) => json::quote(text, out),
        Value::Jsonb(text) => {
            budget::scan(text.len());
            out.push_str(text);
        }
        other => write_jsonb(&nodedb_expr::function::jsonb_of(other)?, out)?,
    }
    Ok(())
}

fn list(rows: &[&[Value]]) -> nodedb_types::Result<Value> {
    let mut out = String::from("[");
    for (i, row) in rows.iter().enumerate() {
        if i > 0 {
            out.push_str(", ");
        }
        write_jsonb(&row[0], &mut out)?;
    }
    out.push(']');
    jsonb_from_written(out)
}

fn object(rows: &[&[Value]]) -> nodedb_types::Result<Value> {
    let mut out = String::from("{");
    for (i, row) in rows.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        json::quote(&key_of(&row[0], json::write_value)?, &mut out);
        out.push(':');
        write_jsonb(&row[1], &mut out)?;
    }
    out.push('}');
    // Of equal keys the last one stays.
    json::canonical(&out).map(Value::Jsonb)
}

impl RowAccumulator for Collected {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        self.push(values, row).map_err(wrap)
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        self.update_batch(&lists_at(states, row))
    }

    fn results(groups: Vec<Collected>) -> Result<ArrayRef> {
        let returns = groups[0].how.returns;
        let values = budget::ticking(groups).map(|own| own.value().map_err(wrap));
        array_of(&returns, &values.collect::<Result<Vec<_>>>()?).map_err(wrap)
    }

    fn states(groups: Vec<Collected>) -> Result<Vec<ArrayRef>> {
        let types = groups[0].how.types.iter().enumerate();
        let lists = types.map(|(at, of)| {
            let values = groups.iter().flat_map(Collected::rows).map(|row| &row[at]);
            let lengths = groups.iter().map(|own| own.rows().len());
            Ok(Arc::new(lists_of(of, values, lengths)?) as ArrayRef)
        });
        lists.collect()
    }
}

impl Accumulator for Collected {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let rows = values.first().map_or(0, |v| v.len());
        // The operator charges them only afterwards.
        let push = || budget::ticking(0..rows).try_for_each(|row| self.push(values, row));
        budget::scope(push).map_err(wrap)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.value().map_err(wrap)?;
        let array = array_of(&self.how.returns, [&value]).map_err(wrap)?;
        ScalarValue::try_from_array(&array, 0)
    }

    fn size(&self) -> usize {
        let unused = self.values.capacity() - self.values.len();
        size_of::<Collected>() + self.bytes + unused * size_of::<Value>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let types = self.how.types.iter().enumerate();
        let lists = types.map(|(at, of)| state_list(of, self.rows().map(|row| &row[at])));
        lists.collect()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}
