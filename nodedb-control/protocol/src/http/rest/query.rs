//! Reads the query string of a request, and puts each parameter at the level of the tree that its name leads to.

use std::collections::BTreeMap;
use std::fmt::Write;

use nodedb_sql::parse::check_no_nul;

use super::error::{Error, Result};
use super::grammar;
use super::scanner::{Scanned, Scanner};
use super::syntax::{Condition, Item, Level, Range};
use crate::http::url::decoded;

#[derive(Debug, Default)]
pub(super) struct Query {
    pub root: Level,
    /// The keys of the body that count.
    pub columns: Option<Vec<String>>,
    pub on_conflict: Option<Vec<String>>,
    /// The arguments of a function that is called by `GET`.
    pub arguments: Vec<(String, String)>,
    /// The name of a parameter that has no value, or of a limit or an offset that is no number.
    pub ignored: Option<String>,
    /// The parameters in the order of their names, for `Content-Location`.
    pub canonical: String,
}

/// Escapes all bytes that a URL reserves.
pub(super) fn encoded(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            out.push(byte.into());
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

fn canonical(parameters: &[(String, Option<String>)]) -> String {
    let mut by_name: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, value) in parameters {
        let value = encoded(value.as_deref().unwrap_or_default());
        by_name.entry(name).or_default().push(value);
    }
    let pairs = by_name.into_iter();
    let pairs = pairs.map(|(name, values)| format!("{}={}", encoded(name), values.join(",")));
    pairs.collect::<Vec<_>>().join("&")
}

/// The decoded parameters. One without `=` has no value.
fn parameters(text: &str) -> Result<Vec<(String, Option<String>)>> {
    let checked = |part: &str| {
        let part = decoded(part)?;
        check_no_nul(&part).map(|()| part)
    };
    let pair = |pair: &str| {
        Ok(match pair.split_once('=') {
            Some((name, value)) => (checked(name)?, Some(checked(value)?)),
            None => (checked(pair)?, None),
        })
    };
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    pairs.map(pair).collect()
}

fn parse<T>(what: &str, text: &str, rule: impl FnOnce(&mut Scanner) -> Scanned<T>) -> Result<T> {
    Scanner::run(text, || format!("{what} ({text})"), rule)
}

pub(super) fn not_embedded(name: &str) -> Error {
    let message = format!("'{name}' is not an embedded resource in this request");
    Error::new(400, "PGRST108", message).with_hint(format!(
        "Verify that '{name}' is included in the 'select' query parameter."
    ))
}

pub(super) fn unsatisfiable(details: impl Into<String>) -> Error {
    Error::new(416, "PGRST103", "Requested range not satisfiable").with_details(details.into())
}

pub(super) fn negative_limit() -> Error {
    unsatisfiable("Limit should be greater than or equal to zero.")
}

impl Query {
    /// Parses a query string. If it `has_arguments`, a parameter without an operator is an argument of a function.
    pub(super) fn read(text: &str, has_arguments: bool) -> Result<Query> {
        let all = parameters(text)?;
        let given = || (all.iter()).filter_map(|(name, value)| Some((&**name, value.as_deref()?)));
        let first = |wanted: &str| given().find(|(name, _)| *name == wanted).map(|own| own.1);
        let names = |wanted: &str| {
            let list = |text| parse(&format!("{wanted} parameter"), text, grammar::names);
            first(wanted).map(list).transpose()
        };
        let select = first("select").unwrap_or_default();
        let mut query = Query {
            root: parse("select parameter", select, |s| grammar::select(s, 0))?,
            columns: names("columns")?,
            on_conflict: names("on_conflict")?,
            arguments: Vec::new(),
            ignored: (all.iter().find(|own| own.1.is_none())).map(|own| own.0.clone()),
            canonical: canonical(&all),
        };
        if query.root == Level::default() {
            query.root.items.push(Item::All);
        }
        for (name, value) in given() {
            match name.rsplit('.').next().unwrap_or_default() {
                _ if matches!(name, "select" | "columns" | "on_conflict") => {}
                "and" | "or" => query.add_group(name, value)?,
                word @ ("order" | "limit" | "offset") => query.add_clause(name, word, value)?,
                _ => query.add_filter(name, value, has_arguments)?,
            }
        }
        settle_ranges(&mut query.root)?;
        Ok(query)
    }

    /// The level that the embeddings of `path` lead to. Fails with PGRST108 if one is not in `select`.
    fn level(&mut self, path: &[String]) -> Result<&mut Level> {
        let mut level = &mut self.root;
        for name in path {
            let at = level.embedding(name).ok_or_else(|| not_embedded(name))?;
            level = &mut level.embeddings[at].level;
        }
        Ok(level)
    }

    fn add_group(&mut self, name: &str, value: &str) -> Result<()> {
        let mut path = parse("logic path", name, grammar::dotted)?;
        let word = path.pop().unwrap_or_default();
        let negation = path.pop_if(|last| last == "not").map_or("", |_| "not.");
        let what = || format!("logic tree ({value})");
        let text = [negation, &word, value].concat();
        let group = Scanner::run(&text, what, |s| grammar::condition(s, 0))?;
        self.level(&path)?.conditions.push(group);
        Ok(())
    }

    fn add_clause(&mut self, name: &str, word: &str, value: &str) -> Result<()> {
        let mut path = parse("tree path", name, grammar::dotted)?;
        path.pop();
        // PostgREST ignores a limit or an offset that is no number.
        let number: Option<i64> = value.trim().parse().ok();
        if number.is_none() && word != "order" {
            self.ignored = Some(name.to_owned());
        }
        let level = self.level(&path)?;
        match word {
            "limit" => level.range.limit = number,
            "offset" => level.range.offset = number.unwrap_or(0),
            _ => {
                let order = parse("order", value, grammar::order)?;
                if level.order.is_empty() {
                    level.order = order;
                }
            }
        }
        Ok(())
    }

    fn add_filter(&mut self, name: &str, value: &str, has_arguments: bool) -> Result<()> {
        let (path, field) = parse("tree path", name, grammar::filtered)?;
        let test = parse("filter", value, |s| {
            let test = |s: &mut Scanner| grammar::test(s, grammar::rest);
            if has_arguments && path.is_empty() {
                s.optional(test)
            } else {
                test(s).map(Some)
            }
        })?;
        match test {
            Some(test) => (self.level(&path)?.conditions).push(Condition::Filter(field, test)),
            None => self.arguments.push((field.name, value.to_owned())),
        }
        Ok(())
    }
}

/// Cuts off the part of each range that lies before the first row. Fails with PGRST103 for a negative limit.
fn settle_ranges(level: &mut Level) -> Result<()> {
    let Range { offset, limit } = level.range;
    let limit = limit.map(|limit| limit.saturating_add(offset.min(0)));
    if limit.is_some_and(i64::is_negative) {
        return Err(negative_limit());
    }
    let offset = offset.max(0);
    level.range = Range { offset, limit };
    (level.embeddings.iter_mut()).try_for_each(|own| settle_ranges(&mut own.level))
}

#[cfg(test)]
mod tests;
