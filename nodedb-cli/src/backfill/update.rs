//! The outline of an `UPDATE`, as far as it is needed to limit the statement to a range of keys.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use anyhow::{Context, Result, bail};

use crate::split;
use crate::words::{Words, identifiers, list};

/// The comment that makes the next statement of a migration a backfill.
pub const MARK: &str = "ndb:backfill";

/// Reads the options of a [`MARK`], and returns its limit of rows per second.
pub fn rate_of(options: &str) -> Result<Option<NonZeroU64>> {
    if options.is_empty() {
        return Ok(None);
    }
    let value = options.split_once('=').filter(|own| own.0.trim() == "rate");
    let rate = value.and_then(|own| own.1.trim().parse().ok());
    rate.map(Some).with_context(|| {
        format!(
            "invalid option \"{options}\"\n  write -- {MARK}, or for example -- {MARK} rate=5000"
        )
    })
}

pub struct Update<'t> {
    /// The table's name, as SQL.
    pub table: String,
    /// The name by which the statement refers to the table.
    pub alias: String,
    /// The columns that it assigns, without quotes.
    pub assigned: BTreeSet<String>,
    /// The text before `WHERE`.
    head: &'t str,
    condition: Option<&'t str>,
}

/// The columns that an element of a `SET` list assigns. The elements of a `FROM` list have none.
fn targets(element: &str) -> BTreeSet<String> {
    let first = |text| split::words(text).next().map(|own| identifiers(own.text));
    let mut words = Words::written(element);
    let names = match words.group() {
        Some(names) => list(names),
        None => Vec::from_iter(words.name().map(|_| element)),
    };
    let names = names.into_iter().filter(|_| words.sees_any(&["=", "["]));
    names.filter_map(first).flatten().collect()
}

impl<'t> Update<'t> {
    /// Fails unless `sql` is an `UPDATE` that can be divided by the rows of its table.
    pub fn parse(sql: &'t str) -> Result<Update<'t>> {
        let mut words = Words::written(sql);
        let head = words.until(&["WHERE", "RETURNING"]);
        let condition = words.eat("WHERE").then(|| words.until(&["RETURNING"]));
        if !words.is_over() {
            bail!("a backfill cannot have RETURNING");
        }
        let mut words = Words::written(head);
        if !words.eat("UPDATE") {
            bail!("a backfill must begin with UPDATE");
        }
        words.eat("ONLY");
        let table = words.name().context("UPDATE must name a table")?;
        words.eat("*");
        let alias = if words.sees("SET") {
            Some(table.clone())
        } else {
            words.eat("AS");
            words.name()
        };
        let Some(alias) = alias.filter(|_| words.eat("SET")) else {
            bail!("a backfill must have the form UPDATE table [AS alias] SET");
        };
        Ok(Update {
            assigned: list(words.rest()).into_iter().flat_map(targets).collect(),
            table,
            alias,
            head,
            condition,
        })
    }

    /// The statement for only the rows that satisfy `range`.
    pub fn within(&self, range: &str) -> String {
        match self.condition {
            Some(condition) => format!("{} WHERE {range} AND ({condition})", self.head),
            None => format!("{} WHERE {range}", self.head),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_limits_the_whole_condition() {
        let sql = "update only s.\"T\" x set (a, \"B\") = (select 1, 2 where true), c[1] = 1, d.e = 2 \
                   from u, v join w on k = 1 where a or b -- the end";
        let update = Update::parse(sql).unwrap();
        assert_eq!((&*update.table, &*update.alias), ("s.\"T\"", "x"));
        assert_eq!(Vec::from_iter(&update.assigned), ["B", "a", "c", "d"]);
        assert!(update.within("r").ends_with("k = 1 WHERE r AND (a or b)"));
        for sql in [
            "DELETE FROM t",
            "WITH x AS (SELECT 1) UPDATE t SET a = 1",
            "UPDATE t SET a = 1 RETURNING a",
            "UPDATE t FOR PORTION OF p FROM 1 TO 2 SET a = 1",
        ] {
            assert!(Update::parse(sql).is_err(), "{sql}");
        }
    }

    #[test]
    fn the_only_option_is_a_positive_rate() {
        assert_eq!(rate_of("rate = 5").unwrap(), NonZeroU64::new(5));
        assert!(rate_of("rate=0").is_err() && rate_of("size=1").is_err());
    }
}
