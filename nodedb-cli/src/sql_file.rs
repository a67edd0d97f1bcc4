//! The statements of a SQL file that is held in memory, such as a migration.

use std::path::Path;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::Client;

use crate::backfill::update::MARK;
use crate::words::Words;
use crate::{script, split};

/// The statements that fail in a transaction block.
const NOT_TRANSACTIONAL: &[&str] = &[
    "CREATE CHANGE STREAM",
    "DROP CHANGE STREAM",
    "CREATE DATABASE",
    "DROP DATABASE",
    "CREATE FORK",
    "ALTER FORK",
    "DROP FORK",
    "ALTER CONSUMER",
    "WAIT FOR",
    "VACUUM",
    "BACKUP",
    "REFRESH ICEBERG",
    "MAINTAIN PARTITIONS",
    "RESUME JOBS",
    "REMOVE AUDIT",
    "ROTATE CLUSTER",
    "DISCARD TEMP",
    "DISCARD TEMPORARY",
];

/// The comment before `BEGIN` with which a migration's transaction waits only briefly for locks, and is tried again.
pub const RETRY_MARK: &str = "ndb:retry";

/// A comment with which another migration tool divides a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Marker {
    Up,
    /// The rest of the file undoes its changes.
    Down,
    /// It means `Down` after an `Up`, and is an ordinary comment otherwise.
    DownAfterUp,
}

/// Recognizes the markers of dbmate, goose, sql-migrate, node-pg-migrate, Play, MyBatis and tern.
fn marker(token: &str) -> Option<Marker> {
    let comment = token
        .strip_prefix("--")?
        .trim_matches(['-', ' '])
        .to_ascii_lowercase();
    let words = Vec::from_iter(comment.split_whitespace());
    Some(match words[..] {
        ["migrate:up", ..]
        | ["+goose" | "+migrate", "up", ..]
        | ["up" | "!ups"]
        | ["up", "migration"] => Marker::Up,
        ["migrate:down", ..]
        | ["+goose" | "+migrate", "down", ..]
        | ["down", "migration"]
        | ["!downs" | "//@undo"]
        | ["//", "@undo"]
        | ["create", "above", "/", "drop", "below"] => Marker::Down,
        ["down"] => Marker::DownAfterUp,
        _ => return None,
    })
}

fn markers(text: &str) -> impl Iterator<Item = Marker> {
    split::tokens(text).filter_map(|token| marker(token.text))
}

pub struct Statement<'t> {
    /// The text, without its semicolon.
    pub sql: &'t str,
    /// The rows that follow `COPY … FROM stdin`.
    pub rows: Option<&'t str>,
    /// The comments and the white space before the statement.
    pub lead: &'t str,
    /// The line on which the statement begins, counted from 1.
    pub line: usize,
}

impl Statement<'_> {
    pub fn starts_with(&self, phrases: &[&str]) -> bool {
        let end = split::words(self.sql)
            .nth(4)
            .map_or(self.sql.len(), |token| token.end());
        Words::written(&self.sql[..end]).sees_any(phrases)
    }

    /// Returns what follows `mark` in a comment before the statement, or `None` if none begins with it.
    pub fn marked(&self, mark: &str) -> Option<&str> {
        split::tokens(self.lead).find_map(|token| {
            let rest = token.text.strip_prefix("--")?.trim().strip_prefix(mark)?;
            (rest.is_empty() || rest.starts_with(char::is_whitespace)).then_some(rest.trim())
        })
    }

    /// If a comment marks the statement as a backfill: the options in that comment.
    pub fn backfill(&self) -> Option<&str> {
        self.marked(MARK)
    }

    /// Whether the statement can run in a transaction block.
    pub fn is_transactional(&self) -> bool {
        if self.backfill().is_some() {
            return false;
        }
        !self.starts_with(NOT_TRANSACTIONAL) || self.starts_with(&["ALTER CONSUMER GROUP"])
    }

    pub async fn run(&self, client: &Client) -> Result<(), tokio_postgres::Error> {
        let Some(rows) = self.rows else {
            return client.batch_execute(self.sql).await;
        };
        let mut sink = std::pin::pin!(client.copy_in::<_, Bytes>(self.sql).await?);
        for piece in rows.as_bytes().chunks(script::PIECE_BYTES) {
            sink.send(Bytes::copy_from_slice(piece)).await?;
        }
        sink.finish().await.map(drop)
    }
}

/// Reads a file, without its byte order mark.
pub fn read(path: &Path) -> Result<String> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Splits a file into its statements. The last one needs no semicolon. Also returns the comments that follow it.
pub fn statements(mut text: &str) -> Result<(Vec<Statement<'_>>, &str)> {
    let (mut all, mut line, mut has_up) = (Vec::new(), 1, false);
    loop {
        let start = split::skip_blank(text);
        let lead = &text[..text.len() - start.len()];
        has_up |= markers(lead).any(|own| own == Marker::Up);
        let is_down = |own: Marker| own == Marker::Down || has_up && own == Marker::DownAfterUp;
        if start.is_empty() || markers(lead).any(is_down) {
            if markers(text)
                .skip_while(|own| !is_down(*own))
                .any(|own| own == Marker::Up)
            {
                bail!("the up section must come before the down section");
            }
            return Ok((all, lead));
        }
        line += lead.matches('\n').count();
        let (first, after) = start.split_at(start.find('\n').unwrap_or(start.len()));
        if split::is_restriction(first) {
            text = after;
            continue;
        }
        let (sql, mut rest) = match split::first_boundary(start, true) {
            Some(end) if end.is(";") => (&start[..end.start], &start[end.end()..]),
            Some(_) => bail!("line {line}: backslash commands need psql"),
            None => (start.trim_end(), ""),
        };
        // The last statement before the down section needs no semicolon either.
        let mut comments = split::tokens(sql).filter(|_| has_up);
        let sql = match comments.find(|token| marker(token.text) == Some(Marker::Down)) {
            Some(down) => {
                rest = &start[down.start..];
                sql[..down.start].trim_end()
            }
            None => sql,
        };
        let mut rows = None;
        if script::copies_in(sql) {
            let (after, data) = rest.split_once('\n').unwrap_or_default();
            let lines = data
                .split_inclusive('\n')
                .take_while(|own| own.trim_end() != "\\.");
            let length: usize = lines.map(str::len).sum();
            if length == data.len() || !split::is_blank(after) {
                bail!(
                    "line {line}: the rows of COPY must begin on the next line, and end with \\."
                );
            }
            (rows, rest) = (Some(&data[..length]), &data[length + 2..]);
        }
        if !sql.is_empty() {
            all.push(Statement {
                sql,
                rows,
                lead,
                line,
            });
        }
        line += start[..start.len() - rest.len()].matches('\n').count();
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_mark_counts() {
        let text = "-- a\n--ndb:backfill rate=5\r\nA; -- backfill\n-- ndb:backfills\nB";
        let (all, _) = statements(text).unwrap();
        assert_eq!(
            (all[0].backfill(), all[1].backfill()),
            (Some("rate=5"), None)
        );
    }

    #[test]
    fn only_the_up_section_counts() {
        for (text, expected) in [
            ("-- Up Migration\nA;\n-- Down Migration\nB;", Some(1)),
            ("A;\n---- create above / drop below ----\nB;", Some(1)),
            ("A;\r\n-- //@UNDO\r\nB;", Some(1)),
            ("-- Up\nA;\n-- Down\nB;", Some(1)),
            ("A;\n-- down\nB;", Some(2)),
            ("-- migrate:up\nA;\nB\n-- migrate:down\nC;\nD;", Some(2)),
            ("-- migrate:down\nB;\n-- migrate:up\nA;", None),
            ("-- a comment\rA;\rB;", Some(2)),
            ("\\restrict k1\nA;\n\\unrestrict k1\n", Some(1)),
            ("\\restrict k1 \\! id\nA;", None),
        ] {
            assert_eq!(
                statements(text).ok().map(|(all, _)| all.len()),
                expected,
                "{text}"
            );
        }
    }
}
