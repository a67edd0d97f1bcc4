//! Reads a set query from JSON. `docs/guides/c.md` describes the form.

use nodedb_types::wire::{Argument, Order, SearchOptions, SetQuery, Term};
use nodedb_types::{Result, Value};
use serde_json::Value as Json;

use crate::invalid;

/// Parses a set query from JSON. Fails with 22023 if it is invalid. The JSON parser limits the nesting depth.
pub fn set_query(text: &str, params: &[Value]) -> Result<SetQuery> {
    let json = serde_json::from_str(text);
    let json = json.map_err(|e| invalid(format!("the search is not valid JSON: {e}")))?;
    let Json::Object(members) = json else {
        return Err(invalid("a search must be a JSON object"));
    };
    if members.contains_key("rank_by") && members.contains_key("order_by") {
        return Err(invalid("a search cannot have both rank_by and order_by"));
    }
    let mut query = SetQuery {
        collection: String::new(),
        filter: None,
        order: Order::Any,
        limit: None,
        offset: 0,
        columns: Vec::new(),
        score: None,
        count: false,
        options: SearchOptions::default(),
    };
    for (name, json) in &members {
        let wrong = || invalid(format!("invalid value for \"{name}\" of a search"));
        let text = |json: &Json| json.as_str().map(str::to_owned).ok_or_else(wrong);
        match (name.as_str(), json) {
            ("from", _) => query.collection = text(json)?,
            ("where", _) => query.filter = Some(term(json, params)?),
            ("columns", Json::Array(all)) => {
                query.columns = all.iter().map(text).collect::<Result<_>>()?;
            }
            ("rank_by", _) => {
                let Term::Call { name, arguments } = term(json, params)? else {
                    return Err(wrong());
                };
                query.order = Order::Rank { name, arguments };
            }
            ("order_by", Json::Array(pair)) => {
                let (name, descending) = match &pair[..] {
                    [column, direction] if direction == "asc" => (text(column)?, false),
                    [column, direction] if direction == "desc" => (text(column)?, true),
                    _ => return Err(wrong()),
                };
                query.order = Order::Column { name, descending };
            }
            ("score", _) => query.score = Some(text(json)?),
            ("limit", _) => query.limit = Some(json.as_u64().ok_or_else(wrong)?),
            ("offset", _) => query.offset = json.as_u64().ok_or_else(wrong)?,
            ("count", _) => query.count = json.as_bool().ok_or_else(wrong)?,
            ("columns" | "order_by", _) => return Err(wrong()),
            _ => return Err(invalid(format!("\"{name}\" is not a member of a search"))),
        }
    }
    if query.collection.is_empty() {
        Err(invalid("the search lacks \"from\""))
    } else {
        Ok(query)
    }
}

fn term(json: &Json, params: &[Value]) -> Result<Term> {
    let parts = json.as_array().and_then(|parts| parts.split_first());
    let Some((Json::String(name), rest)) = parts else {
        return Err(invalid(
            "a condition must be an array that begins with a name",
        ));
    };
    let terms = || rest.iter().map(|json| term(json, params));
    Ok(match (name.as_str(), rest) {
        ("and", _) => Term::And(terms().collect::<Result<_>>()?),
        ("or", _) => Term::Or(terms().collect::<Result<_>>()?),
        ("not", [only]) => Term::Not(Box::new(term(only, params)?)),
        _ => Term::Call {
            name: name.clone(),
            arguments: (rest.iter().map(|json| argument(json, params))).collect::<Result<_>>()?,
        },
    })
}

fn argument(json: &Json, params: &[Value]) -> Result<Argument> {
    let Json::String(name) = json else {
        return Err(invalid("an argument must be a column, \"*\" or \"$n\"")
            .with_hint("Pass values as parameters."));
    };
    match name.strip_prefix('$').map(str::parse::<usize>) {
        Some(Ok(number)) => match params.get(number.wrapping_sub(1)) {
            Some(value) => Ok(Argument::Value(value.clone())),
            None => Err(invalid(format!("there is no parameter {name}"))),
        },
        _ if name == "*" => Ok(Argument::Collection),
        _ => Ok(Argument::Column(name.clone())),
    }
}
