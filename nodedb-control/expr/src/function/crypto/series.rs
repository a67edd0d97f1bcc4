//! `prometheus_series_id`: the id that a remote write gives a series. The check of the table `series` calls it.

use nodedb_types::value::json::Json;
use nodedb_types::{Failure, Result, SqlState, Value};
use sha2::{Digest, Sha256};

use crate::function::wrong_arguments;

const NAME_LABEL: &str = "__name__";

/// Fails with 22023 for labels that no remote write stores. Otherwise a row with other labels could have the same id.
pub(super) fn id(values: &[Value]) -> Result<Value> {
    let [Value::Text(name), Value::Jsonb(labels)] = values else {
        return Err(wrong_arguments(values));
    };
    let invalid = || {
        Failure::new(SqlState::InvalidParameterValue, "invalid labels of a series").with_detail(
            "They must be an object of strings that are not empty, without the member \"__name__\".",
        )
    };
    let labels = Json::parse(labels)?;
    let Json::Object(members) = &labels else {
        return Err(invalid());
    };
    let mut pairs = Vec::from_iter((!name.is_empty()).then_some((NAME_LABEL, name.as_str())));
    for (name, value) in members {
        match value {
            Json::String(value) if name != NAME_LABEL && !value.is_empty() => {
                pairs.push((name.as_str(), value.as_str()));
            }
            _ => return Err(invalid()),
        }
    }
    pairs.sort_unstable();
    let mut hash = Sha256::new();
    for part in pairs.into_iter().flat_map(<[&str; 2]>::from) {
        hash.update(part);
        hash.update([0]);
    }
    let digest = hash.finalize();
    Ok(Value::Uuid(std::array::from_fn(|at| digest[at])))
}
