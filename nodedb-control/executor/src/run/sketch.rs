//! Aggregates that build sketches: `percentile_agg`, `hyperloglog` and `approx_count_distinct`; `rollup`
//! merges them. See [`nodedb_expr::sketch`].

use std::sync::Arc;

use arrow::array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type,
    TimestampMicrosecondType,
};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef, TimeUnit};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::rel::AggregateKind;
use nodedb_expr::sketch::{Distinct, Quantiles, Sketch};
use nodedb_types::Failure;
use xxhash_rust::xxh3::xxh3_64;

use super::error::wrap;
use super::groups::{self, RowAccumulator};

#[derive(Debug, PartialEq, Eq, Hash)]
struct Summary {
    kind: AggregateKind,
    signature: Signature,
}

pub(super) fn of(kind: AggregateKind) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(Summary {
        kind,
        signature: Signature::any(1, Volatility::Immutable),
    }))
}

impl AggregateUDFImpl for Summary {
    fn name(&self) -> &str {
        self.kind.definition().name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[Arrow]) -> Result<Arrow> {
        Ok(match self.kind {
            AggregateKind::ApproxCountDistinct => Arrow::Int64,
            _ => Arrow::Binary,
        })
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Summarized::new(self.kind)))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(groups::of(Summarized::new(self.kind)))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = format!("{}[sketch]", arguments.name);
        Ok(vec![Arc::new(Field::new(name, Arrow::Binary, true))])
    }
}

#[derive(Clone, Debug)]
struct Summarized {
    kind: AggregateKind,
    /// `None` until there is a value.
    sketch: Option<Sketch>,
}

/// The hash of a value that is not NULL. Integers of all widths have one hash, so that summaries of columns of different
/// types can be merged.
fn hash(values: &ArrayRef, row: usize) -> Result<u64> {
    macro_rules! integer {
        ($arrow:ty) => {
            xxh3_64(&i64::from(values.as_primitive::<$arrow>().value(row)).to_le_bytes())
        };
    }
    macro_rules! bits {
        ($arrow:ty) => {
            xxh3_64(&values.as_primitive::<$arrow>().value(row).to_le_bytes())
        };
    }
    Ok(match values.data_type() {
        Arrow::Boolean => xxh3_64(&[u8::from(values.as_boolean().value(row))]),
        Arrow::Int16 => integer!(Int16Type),
        Arrow::Int32 => integer!(Int32Type),
        Arrow::Date32 => integer!(Date32Type),
        Arrow::Int64 => bits!(Int64Type),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => bits!(TimestampMicrosecondType),
        Arrow::Float32 => bits!(Float32Type),
        Arrow::Float64 => bits!(Float64Type),
        Arrow::Decimal128(..) => bits!(Decimal128Type),
        Arrow::Utf8 => xxh3_64(values.as_string::<i32>().value(row).as_bytes()),
        Arrow::Binary => xxh3_64(values.as_binary::<i32>().value(row)),
        Arrow::FixedSizeBinary(_) => xxh3_64(values.as_fixed_size_binary().value(row)),
        other => return Err(wrap(Failure::internal(format!("the hash of a {other}")))),
    })
}

impl Summarized {
    fn new(kind: AggregateKind) -> Summarized {
        Summarized { kind, sketch: None }
    }
}

impl RowAccumulator for Summarized {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        if values[0].is_null(row) {
            return Ok(());
        }
        match self.kind {
            AggregateKind::PercentileAgg => {
                let new = || Sketch::Quantiles(Quantiles::default());
                if let Sketch::Quantiles(sketch) = self.sketch.get_or_insert_with(new) {
                    sketch.add(values[0].as_primitive::<Float64Type>().value(row));
                }
            }
            AggregateKind::Hyperloglog | AggregateKind::ApproxCountDistinct => {
                let new = || Sketch::Distinct(Distinct::default());
                if let Sketch::Distinct(sketch) = self.sketch.get_or_insert_with(new) {
                    sketch.add(hash(&values[0], row)?);
                }
            }
            _ => self.merge_row(values, row)?,
        }
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let sketches = states[0].as_binary::<i32>();
        if sketches.is_valid(row) {
            let other = Sketch::read(sketches.value(row)).map_err(wrap)?;
            match &mut self.sketch {
                Some(own) => own.merge(&other).map_err(wrap)?,
                none => *none = Some(other),
            }
        }
        Ok(())
    }
}

impl Accumulator for Summarized {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(match (self.kind, &self.sketch) {
            (AggregateKind::ApproxCountDistinct, Some(Sketch::Distinct(sketch))) => {
                ScalarValue::Int64(Some(sketch.count() as i64))
            }
            (AggregateKind::ApproxCountDistinct, _) => ScalarValue::Int64(Some(0)),
            (_, sketch) => ScalarValue::Binary(sketch.as_ref().map(Sketch::write)),
        })
    }

    fn size(&self) -> usize {
        size_of::<Summarized>() + self.sketch.as_ref().map_or(0, Sketch::bytes)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let bytes = self.sketch.as_ref().map(Sketch::write);
        Ok(vec![ScalarValue::Binary(bytes)])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}
