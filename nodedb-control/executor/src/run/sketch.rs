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
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};
use nodedb_expr::rel::AggregateKind;
use nodedb_expr::sketch::{Distinct, Quantiles, Sketch};
use nodedb_types::Failure;
use xxhash_rust::xxh3::xxh3_64;

use super::error::wrap;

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
        Ok(Box::new(Summarized {
            kind: self.kind,
            sketch: None,
        }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = format!("{}[sketch]", arguments.name);
        Ok(vec![Arc::new(Field::new(name, Arrow::Binary, true))])
    }
}

#[derive(Debug)]
struct Summarized {
    kind: AggregateKind,
    /// `None` until there is a value.
    sketch: Option<Sketch>,
}

/// Adds the hash of each value that is not NULL. Integers of all widths have one hash, so that summaries of columns of
/// different types can be merged.
fn hashes(values: &ArrayRef, mut add: impl FnMut(u64)) -> Result<()> {
    macro_rules! integers {
        ($arrow:ty) => {
            values
                .as_primitive::<$arrow>()
                .iter()
                .flatten()
                .for_each(|v| add(xxh3_64(&i64::from(v).to_le_bytes())))
        };
    }
    macro_rules! bits {
        ($arrow:ty) => {
            values
                .as_primitive::<$arrow>()
                .iter()
                .flatten()
                .for_each(|v| add(xxh3_64(&v.to_le_bytes())))
        };
    }
    match values.data_type() {
        Arrow::Boolean => values
            .as_boolean()
            .iter()
            .flatten()
            .for_each(|v| add(xxh3_64(&[u8::from(v)]))),
        Arrow::Int16 => integers!(Int16Type),
        Arrow::Int32 => integers!(Int32Type),
        Arrow::Int64 => integers!(Int64Type),
        Arrow::Date32 => integers!(Date32Type),
        Arrow::Timestamp(TimeUnit::Microsecond, _) => integers!(TimestampMicrosecondType),
        Arrow::Float32 => bits!(Float32Type),
        Arrow::Float64 => bits!(Float64Type),
        Arrow::Decimal128(..) => bits!(Decimal128Type),

        Arrow::Utf8 => values
            .as_string::<i32>()
            .iter()
            .flatten()
            .for_each(|v| add(xxh3_64(v.as_bytes()))),
        Arrow::Binary => values
            .as_binary::<i32>()
            .iter()
            .flatten()
            .for_each(|v| add(xxh3_64(v))),
        Arrow::FixedSizeBinary(_) => values
            .as_fixed_size_binary()
            .iter()
            .flatten()
            .for_each(|v| add(xxh3_64(v))),
        other => return Err(wrap(Failure::internal(format!("the hash of a {other}")))),
    }
    Ok(())
}

impl Summarized {
    fn merge(&mut self, summaries: &ArrayRef) -> Result<()> {
        for bytes in summaries.as_binary::<i32>().iter().flatten() {
            let other = Sketch::read(bytes).map_err(wrap)?;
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
        let values = &values[0];
        if values.null_count() == values.len() {
            return Ok(());
        }
        match self.kind {
            AggregateKind::PercentileAgg => {
                let new = || Sketch::Quantiles(Quantiles::default());
                if let Sketch::Quantiles(sketch) = self.sketch.get_or_insert_with(new) {
                    let values = values.as_primitive::<Float64Type>();
                    values.iter().flatten().for_each(|v| sketch.add(v));
                }
                Ok(())
            }
            AggregateKind::Hyperloglog | AggregateKind::ApproxCountDistinct => {
                let new = || Sketch::Distinct(Distinct::default());
                match self.sketch.get_or_insert_with(new) {
                    Sketch::Distinct(sketch) => hashes(values, |hash| sketch.add(hash)),
                    Sketch::Quantiles(_) => Ok(()),
                }
            }
            _ => self.merge(values),
        }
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
        self.merge(&states[0])
    }
}
