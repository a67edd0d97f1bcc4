//! The names that built-in functions have. A user's routine can have such a name too.

use nodedb_expr::aggregate::Aggregate;
use nodedb_expr::function::set::{is_set_function, record};
use nodedb_expr::function::{absent, highlight, overloads};

use crate::bind::{cells, history, populate, window};

/// Whether the built-in function of this name is called only if no user's routine takes the arguments.
///
/// Add the name of every new built-in function here. Older data directories have stored calls of a user's routine of
/// that name without a schema. So a stored call of the built-in function always has `pg_catalog` (S3).
pub fn is_fallback(name: &str) -> bool {
    matches!(name, "median" | "mmr" | "rerank" | "text_chunks")
}

/// Whether a built-in function has this name.
pub fn is_built_in(name: &str) -> bool {
    !overloads(name).is_empty()
        || Aggregate::named(name).is_some()
        || nodedb_expr::aggregate::ordered_set::ORDERED_SETS
            .iter()
            .any(|(own, _)| *own == name)
        || is_set_function(name)
        || record(name).is_some()
        || window::kind(name).is_some()
        || absent::is_absent(name)
}

/// Whether `name` is a built-in function, or function-like syntax that the binder handles itself, such as `rrf` or
/// `time_bucket_gapfill`.
pub fn has_built_in_meaning(name: &str) -> bool {
    const OF_BINDER: [&str; 11] = [
        "enum_first",
        "enum_last",
        "enum_range",
        "facet",
        "interpolate",
        "locf",
        "median",
        "rrf",
        "time_bucket_gapfill",
        cells::ARRAY_CELLS,
        history::DIFF,
    ];
    is_built_in(name)
        || OF_BINDER.contains(&name)
        || nodedb_bridge::op::text::function_named(name).is_some()
        || highlight::FUNCTIONS.iter().any(|own| own.name == name)
        || populate::Populate::named(name).is_some()
        || nodedb_expr::algorithm::Algorithm::named(name).is_some()
}
