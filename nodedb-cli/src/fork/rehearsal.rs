//! What `ndb schema apply --rehearse` and `ndb migrate up --rehearse` report of a statement that they run on a fork.
//!
//! A rehearsal sends exactly what the real run would. So it has no savepoints, and must repeat the beginning of a transaction
//! to count the rows that a failed statement has met.

use std::time::Duration;

use anyhow::Result;
use tokio_postgres::Client;

use crate::dump::ask;
use crate::words::Words;

/// The beginning of the name of a rehearsal's fork.
pub const PURPOSE: &str = "rehearsal";

pub fn seconds(time: Duration) -> String {
    format!("{:.3} s", time.as_secs_f64())
}

/// The statement with which the server counts the rows that would make `sql` fail, if there is one.
fn preview(sql: &str) -> Option<String> {
    let mut words = Words::written(sql);
    if words.sees("ALTER TABLE") {
        return Some(format!("EXPLAIN {sql}"));
    }
    words.one_of(&["CREATE UNIQUE INDEX"])?;
    words.through("ON")?;
    words.eat("ONLY");
    let table = words.name()?;
    words.until(&["("]);
    let keys = words.group()?;
    // A partial index rejects fewer rows than a constraint. The server refuses keys that are not plain columns.
    let is_partial = words.through("WHERE").is_some();
    (!is_partial).then(|| format!("EXPLAIN ALTER TABLE {table} ADD UNIQUE ({keys})"))
}

/// Counts the rows for which `sql` has just failed with `error`. There may be more, if it has several operations. Returns
/// `None` if the rows are not the cause, or cannot be counted.
///
/// `earlier` begins a transaction, and runs the statements that came before `sql`. That transaction stays open.
pub async fn rejected_rows(
    client: &Client,
    sql: &str,
    error: &tokio_postgres::Error,
    earlier: impl Future<Output = Result<()>>,
) -> Option<u64> {
    // The classes of data exceptions and of violated constraints.
    let is_of_rows = matches!(error.code()?.code().get(..2), Some("22" | "23"));
    let preview = preview(sql).filter(|_| is_of_rows)?;
    ask(client, "ROLLBACK").await.ok()?;
    earlier.await.ok()?;
    let lines = ask(client, &preview).await.ok()?;
    let counts = lines.iter().filter_map(|line| {
        let count = line.text(0).trim_start().strip_prefix("Fails for: ")?;
        count.parse::<u64>().ok()
    });
    counts.max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_previews_that_count_no_row_too_many_are_used() {
        for (sql, expected) in [
            (
                "alter table t add check (a > 0)",
                Some("EXPLAIN alter table t add check (a > 0)"),
            ),
            (
                "create unique index i on only s.\"T\" using btree (a, b)",
                Some("EXPLAIN ALTER TABLE s.\"T\" ADD UNIQUE (a, b)"),
            ),
            ("CREATE UNIQUE INDEX ON t (a) WHERE b", None),
            ("CREATE INDEX ON t (a)", None),
            ("UPDATE t SET a = 1 / b", None),
        ] {
            assert_eq!(preview(sql).as_deref(), expected, "{sql}");
        }
    }
}
