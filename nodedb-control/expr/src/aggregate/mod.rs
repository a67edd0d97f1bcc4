//! The table of aggregates, shared by `GROUP BY` and window functions.
//!
//! The binder, `EXPLAIN` and the reference documentation read [`AGGREGATES`]. To add an aggregate,
//! write a [`Fold`] in a module here and list it in the table. A vectorized implementation needs a
//! variant of [`AggregateKind`] instead, with an arm in `nodedb-control/executor/src/run/grouping.rs` and one in
//! `nodedb-control/executor/src/run/window/accumulator.rs`.

mod correlation;
mod fold;
mod interval;
pub mod ordered_set;
mod signature;
mod spatial;

use nodedb_types::{DataType, Result};

use crate::function::bit::Bitwise;
use crate::spatial::combine::Combination;

pub use correlation::Moments;
pub use fold::Fold;
pub use signature::Given;
pub(crate) use signature::Signature;
pub use spatial::GEOMETRIES;

/// The highest precision of a `numeric` argument for which `sum` returns a 38-digit `numeric`. The 10 spare digits leave
/// room to add ten billion values.
pub const SUMMED_DIGITS_MAX: u8 = 28;

const NUMBERS: Fields = Fields::As(DataType::Numeric(None));
const INTEGERS: Fields = Fields::As(DataType::Int8);
const TEXTS: Fields = Fields::As(DataType::Text(None));

/// Every aggregate function.
pub static AGGREGATES: &[Aggregate] = &[
    Aggregate::new("count", AggregateKind::Count, signature::count)
        .summary("the number of rows, or of values that are not NULL"),
    Aggregate::new("sum", AggregateKind::Sum, signature::sum)
        .fields(NUMBERS)
        .summary("the sum of numbers, intervals or vectors"),
    Aggregate::new("avg", AggregateKind::Avg, signature::average)
        .fields(NUMBERS)
        .summary("the mean of numbers, intervals or vectors"),
    Aggregate::new("min", AggregateKind::Min, signature::min_max)
        .fields(Fields::Refused)
        .summary("the least value"),
    Aggregate::new("max", AggregateKind::Max, signature::min_max)
        .fields(Fields::Refused)
        .summary("the greatest value"),
    Aggregate::new("bool_and", AggregateKind::BoolAnd, signature::boolean)
        .aliases(&["every"])
        .fields(Fields::As(DataType::Bool))
        .summary("whether all values are true"),
    Aggregate::new("bool_or", AggregateKind::BoolOr, signature::boolean)
        .fields(Fields::As(DataType::Bool))
        .summary("whether any value is true"),
    Aggregate::new(
        "string_agg",
        AggregateKind::StringAgg,
        signature::string_agg,
    )
    .fields(TEXTS)
    .summary("the values joined by a delimiter"),
    Aggregate::new("array_agg", AggregateKind::ArrayAgg, signature::array_agg)
        .fields(TEXTS)
        .summary("the values as an array"),
    Aggregate::new("jsonb_agg", AggregateKind::JsonbAgg, signature::jsonb_agg)
        .summary("the values as a JSON array"),
    Aggregate::new(
        "jsonb_object_agg",
        AggregateKind::JsonbObjectAgg,
        signature::jsonb_object_agg,
    )
    .summary("keys and values as a JSON object"),
    Aggregate::new("json_agg", AggregateKind::JsonAgg, signature::json_agg)
        .summary("the values as a JSON array"),
    Aggregate::new(
        "json_object_agg",
        AggregateKind::JsonObjectAgg,
        signature::json_object_agg,
    )
    .summary("keys and values as a JSON object, in their order"),
    Aggregate::new("stddev", AggregateKind::StddevSample, signature::statistic)
        .aliases(&["stddev_samp"])
        .fields(NUMBERS)
        .summary("the sample standard deviation"),
    Aggregate::new(
        "stddev_pop",
        AggregateKind::StddevPopulation,
        signature::statistic,
    )
    .fields(NUMBERS)
    .summary("the population standard deviation"),
    Aggregate::new(
        "variance",
        AggregateKind::VarianceSample,
        signature::statistic,
    )
    .aliases(&["var_samp"])
    .fields(NUMBERS)
    .summary("the sample variance"),
    Aggregate::new(
        "var_pop",
        AggregateKind::VariancePopulation,
        signature::statistic,
    )
    .fields(NUMBERS)
    .summary("the population variance"),
    Aggregate::of_pairs(&correlation::CORRELATION)
        .summary("the correlation coefficient of two numbers"),
    Aggregate::of_pairs(&correlation::COVARIANCE).summary("the population covariance"),
    Aggregate::of_pairs(&correlation::SAMPLE_COVARIANCE).summary("the sample covariance"),
    Aggregate::of_pairs(&correlation::MEAN_X).summary("the mean of the second number"),
    Aggregate::of_pairs(&correlation::MEAN_Y).summary("the mean of the first number"),
    Aggregate::of_pairs(&correlation::INTERCEPT).summary("the intercept of the least-squares line"),
    Aggregate::of_pairs(&correlation::DETERMINATION)
        .summary("the square of the correlation coefficient"),
    Aggregate::of_pairs(&correlation::SLOPE).summary("the slope of the least-squares line"),
    Aggregate::of_pairs(&correlation::SQUARES_X)
        .summary("the sum of squared deviations of the second number"),
    Aggregate::of_pairs(&correlation::PRODUCTS).summary("the sum of products of the deviations"),
    Aggregate::of_pairs(&correlation::SQUARES_Y)
        .summary("the sum of squared deviations of the first number"),
    Aggregate::new("regr_count", AggregateKind::Count, correlation::count)
        .distinct(Distinct::Refused)
        .fields(NUMBERS)
        .summary("the number of pairs without a NULL"),
    Aggregate::new(
        "st_collect",
        AggregateKind::Shapes(Combination::Collect),
        spatial::combination,
    )
    .aliases(&["st_memcollect"])
    .summary("the geometries as a multi-geometry or collection"),
    Aggregate::new(
        "st_union",
        AggregateKind::Shapes(Combination::Union),
        spatial::combination,
    )
    .aliases(&["st_memunion"])
    .summary("the union of the geometries"),
    Aggregate::new("st_polygonize", AggregateKind::Shapes(Combination::Polygons), spatial::combination)
        .summary("the polygons that the lines enclose"),
    Aggregate::new("st_clusterintersecting", AggregateKind::Shapes(Combination::Touching), spatial::touching_clusters)
        .summary("an array with a collection for each group of geometries that are connected"),
    Aggregate::new("st_clusterwithin", AggregateKind::Shapes(Combination::Near), spatial::near_clusters)
        .summary("an array with a collection for each group of geometries that are connected within a distance"),
    Aggregate::new("st_asmvt", AggregateKind::VectorTile, spatial::vector_tile)
        .without_window()
        .summary("the rows as a layer of a vector tile; its name, its extent, and the columns of geometry and id"),
    Aggregate::new("st_3dextent", AggregateKind::Fold(&spatial::EXTENT_3D), spatial::extent_3d)
        .distinct(Distinct::Ignored)
        .summary("the bounding box of the geometries in space"),
    Aggregate::new(
        "st_makeline",
        AggregateKind::Shapes(Combination::Line),
        spatial::combination,
    )
    .summary("a line through the points"),
    Aggregate::new(
        "st_extent",
        AggregateKind::Fold(&spatial::EXTENT),
        spatial::extent,
    )
    .distinct(Distinct::Ignored)
    .summary("the bounding box of the geometries"),
    Aggregate::new("bit_and", AggregateKind::BitAnd, signature::bitwise)
        .fields(INTEGERS)
        .summary("the bitwise AND of integers or bit strings"),
    Aggregate::new("bit_or", AggregateKind::BitOr, signature::bitwise)
        .fields(INTEGERS)
        .summary("the bitwise OR of integers or bit strings"),
    Aggregate::new("bit_xor", AggregateKind::BitXor, signature::bitwise)
        .fields(INTEGERS)
        .summary("the bitwise XOR of integers or bit strings"),
    Aggregate::new("range_agg", AggregateKind::RangeUnion, |given| {
        signature::ranges(given, true)
    })
    .summary("the union of ranges or multiranges"),
    Aggregate::new(
        "range_intersect_agg",
        AggregateKind::RangeIntersection,
        |given| signature::ranges(given, false),
    )
    .summary("the intersection of ranges or multiranges"),
    Aggregate::new("first", AggregateKind::First, signature::first_last)
        .distinct(Distinct::Refused)
        .without_window()
        .summary("the value at the earliest time"),
    Aggregate::new("last", AggregateKind::Last, signature::first_last)
        .distinct(Distinct::Refused)
        .without_window()
        .summary("the value at the latest time"),
    Aggregate::new("increase", AggregateKind::Increase, signature::counter)
        .distinct(Distinct::Refused)
        .without_window()
        .summary("the increase of a counter that may be reset to 0"),
    Aggregate::new("rate", AggregateKind::Rate, signature::counter)
        .distinct(Distinct::Refused)
        .without_window()
        .summary("the increase of a counter per second"),
    Aggregate::new(
        "percentile_agg",
        AggregateKind::PercentileAgg,
        signature::percentile_sketch,
    )
    .distinct(Distinct::Refused)
    .without_window()
    .summary("a sketch for approximate percentiles"),
    Aggregate::new("hyperloglog", AggregateKind::Hyperloglog, |given| {
        signature::distinct_sketch(given, DataType::Bytea)
    })
    .distinct(Distinct::Ignored)
    .without_window()
    .summary("a sketch for counting distinct values"),
    Aggregate::new(
        "approx_count_distinct",
        AggregateKind::ApproxCountDistinct,
        |given| signature::distinct_sketch(given, DataType::Int8),
    )
    .distinct(Distinct::Ignored)
    .without_window()
    .summary("the approximate number of distinct values"),
    Aggregate::new("rollup", AggregateKind::Rollup, signature::rollup)
        .distinct(Distinct::Ignored)
        .without_window()
        .summary("the union of sketches"),
];

/// `count(*)`, which has the name of `count` and no argument.
static COUNT_STAR: Aggregate =
    Aggregate::new("count", AggregateKind::CountStar, signature::count_rows);

/// The definition of a built-in aggregate function, including its name, the argument types that it accepts, and its
/// documentation.
pub struct Aggregate {
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    /// A one-line description of the aggregate function, for the reference documentation.
    pub summary: &'static str,
    /// Whether it can be called with `OVER`.
    pub has_window_form: bool,
    pub kind: AggregateKind,
    pub signature: fn(&Given) -> Result<Signature>,
    pub fields: Fields,
    pub distinct: Distinct,
}

/// How an aggregate treats an argument that is a document field, which has no declared SQL type. It reads the field as
/// `jsonb`, converts it to a fixed type, or refuses it.
#[derive(Clone, Copy)]
pub enum Fields {
    AsJsonb,
    /// The aggregate reads a document field as this SQL type. A field that holds a value of another type is read as NULL.
    As(DataType),
    /// The aggregate refuses a document field, unless the query casts it to a type.
    Refused,
}

/// Whether an aggregate function applies, ignores or refuses `DISTINCT` in a call such as `count(DISTINCT x)`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Distinct {
    Applied,
    /// `DISTINCT` is ignored, because it cannot change the result.
    Ignored,
    Refused,
}

/// Identifies a built-in aggregate function, such as `sum` or `min`. It selects the implementation, and lets the
/// planner recognize particular aggregates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AggregateKind {
    CountStar,
    Count,
    Sum,
    Avg,
    Min,
    Max,
    BoolAnd,
    BoolOr,
    StringAgg,
    ArrayAgg,
    JsonbAgg,
    JsonbObjectAgg,
    JsonAgg,
    JsonObjectAgg,
    StddevSample,
    StddevPopulation,
    VarianceSample,
    VariancePopulation,
    BitAnd,
    BitOr,
    BitXor,
    /// `bit_and`, `bit_or` or `bit_xor` over bit strings.
    BitStrings(Bitwise),
    First,
    Last,
    Increase,
    Rate,
    PercentileAgg,
    Hyperloglog,
    ApproxCountDistinct,
    Rollup,
    Shapes(Combination),
    VectorTile,
    RangeUnion,
    RangeIntersection,
    Fold(&'static Fold),
}

impl Aggregate {
    const fn new(
        name: &'static str,
        kind: AggregateKind,
        signature: fn(&Given) -> Result<Signature>,
    ) -> Aggregate {
        Aggregate {
            name,
            aliases: &[],
            summary: "",
            has_window_form: true,
            kind,
            signature,
            fields: Fields::AsJsonb,
            distinct: match kind {
                // A fold does not remove duplicates.
                AggregateKind::Fold(_) => Distinct::Refused,
                _ => Distinct::Applied,
            },
        }
    }

    const fn of_pairs(fold: &'static Fold) -> Aggregate {
        Aggregate::new(fold.name, AggregateKind::Fold(fold), correlation::signature).fields(NUMBERS)
    }

    const fn aliases(self, aliases: &'static [&'static str]) -> Aggregate {
        Aggregate { aliases, ..self }
    }

    const fn summary(self, summary: &'static str) -> Aggregate {
        Aggregate { summary, ..self }
    }

    const fn fields(self, fields: Fields) -> Aggregate {
        Aggregate { fields, ..self }
    }

    const fn distinct(self, distinct: Distinct) -> Aggregate {
        Aggregate { distinct, ..self }
    }

    const fn without_window(mut self) -> Aggregate {
        self.has_window_form = false;
        self
    }

    fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// The aggregate that has this name or alias.
    pub fn named(name: &str) -> Option<&'static Aggregate> {
        let mut all = AGGREGATES.iter();
        all.find(|aggregate| aggregate.names().any(|known| known == name))
    }
}

impl AggregateKind {
    pub fn definition(self) -> &'static Aggregate {
        let mut all = AGGREGATES.iter().chain([&COUNT_STAR]);
        let found = all.find(|aggregate| match self {
            AggregateKind::Fold(fold) => aggregate.name == fold.name,
            AggregateKind::BitStrings(how) => aggregate.name == how.aggregate_name(),
            kind => aggregate.kind == kind,
        });
        found.expect("every kind of aggregate is in the table")
    }

    /// Returns the kind that computes this aggregate over bit strings.
    pub fn of_bit_strings(self) -> AggregateKind {
        match self {
            AggregateKind::BitAnd => AggregateKind::BitStrings(Bitwise::And),
            AggregateKind::BitOr => AggregateKind::BitStrings(Bitwise::Or),
            AggregateKind::BitXor => AggregateKind::BitStrings(Bitwise::Xor),
            other => other,
        }
    }

    /// Whether this is one of the aggregates that build JSON, such as `json_agg` or `jsonb_object_agg`.
    pub fn is_json(self) -> bool {
        use AggregateKind::{JsonAgg, JsonObjectAgg, JsonbAgg, JsonbObjectAgg};
        matches!(self, JsonAgg | JsonObjectAgg | JsonbAgg | JsonbObjectAgg)
    }

    /// Whether this is a counting aggregate, which returns 0 instead of NULL when there are no rows.
    pub fn is_count(self) -> bool {
        matches!(
            self,
            AggregateKind::Count | AggregateKind::CountStar | AggregateKind::ApproxCountDistinct
        )
    }
}

/// The names and aliases of all aggregates.
pub fn aggregates() -> impl Iterator<Item = &'static str> {
    AGGREGATES.iter().flat_map(Aggregate::names)
}
