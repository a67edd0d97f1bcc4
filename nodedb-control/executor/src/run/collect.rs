//! Aggregates that keep every value until the end: `string_agg` of text and bytes, `array_agg`,
//! and the aggregates that write JSON or combine shapes.
//!
//! ORDER BY and DISTINCT inside the call are done here: the keys of the order come as further
//! arguments, so that calls of different orders do not meet in one sort of the input.

mod unordered;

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

/// Makes the part of a state that has the values of one argument.
fn state_list<'a>(
    of: &DataType,
    values: impl IntoIterator<Item = &'a Value>,
) -> Result<ScalarValue> {
    let values = array_of(of, values).map_err(wrap)?;
    let offsets = OffsetBuffer::from_lengths([values.len()]);
    let list = ListArray::try_new(item(of), offsets, values, None)?;
    Ok(ScalarValue::List(Arc::new(list)))
}

/// Returns the values of each argument in one row of states.
fn lists_at(states: &[ArrayRef], row: usize) -> Vec<ArrayRef> {
    let lists = states.iter().map(|state| state.as_list::<i32>().value(row));
    lists.collect()
}

#[derive(Clone, Debug)]
pub(super) struct Collected {
    how: Arc<Collect>,
    rows: Vec<Vec<Value>>,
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
fn sort<'r>(
    rows: &mut [&'r Vec<Value>],
    order: impl Fn(&Vec<Value>, &Vec<Value>) -> Ordering,
) -> nodedb_types::Result<()> {
    for piece in rows.chunks_mut(PIECE_ROWS) {
        stop::check()?;
        piece.sort_by(|a: &&'r Vec<Value>, b| order(a, b));
    }
    rows.sort_by(|a, b| order(a, b));
    Ok(())
}

impl Collected {
    fn new(how: Arc<Collect>) -> Collected {
        Collected {
            how,
            rows: Vec::new(),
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
        self.rows.extend(later.rows.iter().cloned());
        self.bytes += later.bytes;
    }

    /// Adds the values of a row.
    pub(super) fn push(&mut self, columns: &[ArrayRef], row: usize) -> nodedb_types::Result<()> {
        let values = columns
            .iter()
            .zip(&self.how.types)
            .map(|(array, t)| value_at(array, row, t))
            .collect::<nodedb_types::Result<Vec<Value>>>()?;
        self.push_values(values);
        Ok(())
    }

    /// Adds a row, given as the values of the call's arguments and then of its `ORDER BY` keys.
    pub(super) fn push_values(&mut self, values: Vec<Value>) {
        // What strings are made of leaves NULLs out; JSON has a word for them.
        let is_left_out =
            self.how.kind == AggregateKind::StringAgg && values.first().is_some_and(Value::is_null);
        if !is_left_out {
            self.bytes += values.iter().map(bytes_of).sum::<usize>();
            self.rows.push(values);
        }
    }

    /// The rows in the order of the call, without those that DISTINCT drops.
    fn ordered(&self) -> nodedb_types::Result<Vec<&Vec<Value>>> {
        let how = &self.how;
        let own = how.types.len() - how.order.len();
        let mut rows: Vec<&Vec<Value>> = self.rows.iter().collect();
        let by_keys = |a: &Vec<Value>, b: &Vec<Value>| {
            let keys = a[own..].iter().zip(&b[own..]).zip(&how.order);
            keys.map(|((a, b), order)| order_of(a, b, *order))
                .find(|o| o.is_ne())
                .unwrap_or(Ordering::Equal)
        };
        let by_values = |a: &Vec<Value>, b: &Vec<Value>| {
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
        if self.rows.is_empty() {
            return Ok(Value::Null);
        }
        let rows = self.ordered()?;
        budget::reserve(self.bytes - size_of::<Value>() * self.rows.len() * self.how.types.len());
        match (self.how.kind, self.how.returns) {
            (AggregateKind::StringAgg, DataType::Bytea) => bytes(&rows),
            (AggregateKind::StringAgg, _) => text(&rows),
            (AggregateKind::ArrayAgg, returns) => {
                let items: Vec<Value> = rows.iter().map(|row| row[0].clone()).collect();
                match self.how.types[0] {
                    DataType::Array(_) => {
                        nodedb_expr::function::array::accumulated(&items, &returns)
                    }
                    _ => nodedb_expr::function::array::made(&items, &returns),
                }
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

fn text(rows: &[&Vec<Value>]) -> nodedb_types::Result<Value> {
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

fn bytes(rows: &[&Vec<Value>]) -> nodedb_types::Result<Value> {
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
fn write_jsonb(value: &Value, out: &mut String) -> nodedb_types::Result<()> {
    match value {
        Value::Null => out.push_str("null"),
        Value::Jsonb(text) => {
            budget::scan(text.len());
            out.push_str(text);
        }
        other => write_jsonb(&nodedb_expr::function::jsonb_of(other)?, out)?,
    }
    Ok(())
}

fn list(rows: &[&Vec<Value>]) -> nodedb_types::Result<Value> {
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

fn object(rows: &[&Vec<Value>]) -> nodedb_types::Result<Value> {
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
        size_of::<Collected>() + self.bytes
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let types = self.how.types.iter().enumerate();
        let lists = types.map(|(at, of)| state_list(of, self.rows.iter().map(|row| &row[at])));
        lists.collect()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}
