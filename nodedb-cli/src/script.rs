//! `ndb load`: runs a SQL script with inline `COPY … FROM stdin` data, as `ndb dump` and pg_dump write it.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::Args;
use futures::SinkExt;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::dump::{change_of_budget, told};
use crate::exit::Exit;
use crate::{login, split};

/// Bytes of rows that are sent at a time.
pub const PIECE_BYTES: usize = 64 << 10;
/// The end of the rows.
const END: &[u8] = b"\\.";

#[derive(Args)]
pub struct Load {
    /// The file; - is standard input
    file: PathBuf,
    /// The server
    #[arg(long, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
}

/// Runs the statements of a script and stops at the first that fails. A failed refresh of a materialized view does not stop
/// it.
pub async fn run(load: &Load) -> Result<Exit> {
    let input: Box<dyn Read> = if load.file == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        let file = std::fs::File::open(&load.file);
        Box::new(file.with_context(|| format!("cannot read {}", load.file.display()))?)
    };
    let client = login::connect_postgres_as_user(&load.url).await?;
    let mut script = Script {
        input: BufReader::with_capacity(1 << 20, input),
        line: 0,
        rows: 0,
        failed_refreshes: Vec::new(),
    };
    let stopped = script.run(&client).await?;
    for (line, failure) in script.failed_refreshes.iter().chain(&stopped) {
        eprintln!("ndb: {}:{line}: {failure}", load.file.display());
    }
    if let Some((_, failure)) = stopped {
        if failure.starts_with("role ") && failure.contains("(42704)") {
            eprintln!(
                "  A dump has no roles. Copy them first with pg_dumpall --roles-only, or dump with --no-owner --no-privileges."
            );
        }
        return Ok(Exit::StatementFailed);
    }
    writeln!(std::io::stdout(), "{} rows loaded", script.rows)?;
    if script.failed_refreshes.is_empty() {
        return Ok(Exit::Good);
    }
    eprintln!(
        "ndb: the materialized views of these lines were not refreshed; all other statements have run"
    );
    Ok(Exit::StatementFailed)
}

struct Script<R> {
    input: BufReader<R>,
    /// Lines read so far.
    line: u64,
    rows: u64,
    /// The line and the error of each. The query of a materialized view can fail on rows that are newer than its last refresh.
    failed_refreshes: Vec<(u64, String)>,
}

impl<R: Read> Script<R> {
    /// Gives the first statement that fails: its line, and why.
    async fn run(&mut self, client: &Client) -> Result<Option<(u64, String)>> {
        let (mut text, mut begin) = (String::new(), 1);
        while let Some(line) = self.next_line()? {
            if split::is_blank(&text) {
                (text, begin) = (String::new(), self.line);
                // No other command is ever run here, so these have nothing to restrict.
                if std::str::from_utf8(&line).is_ok_and(split::is_restriction) {
                    continue;
                }
                if line.starts_with(b"\\") {
                    bail!("line {}: backslash commands need psql", self.line);
                }
            }
            text.push_str(std::str::from_utf8(&line).context("the file is not UTF-8")?);
            while let Some(end) = split::end_of_statement(&text) {
                let rest = text.split_off(end);
                let statement = std::mem::replace(&mut text, rest);
                let statement = statement.trim_end().trim_end_matches(';');
                let done = if copies_in(statement) {
                    self.copy(client, statement).await?
                } else {
                    execute(client, statement).await
                };
                if let Err(error) = done {
                    // In a transaction block, every further statement fails too.
                    let goes_on = split::skip_blank(statement)
                        .starts_with("REFRESH MATERIALIZED VIEW ")
                        && client.simple_query("SELECT 1").await.is_ok();
                    if !goes_on {
                        return Ok(Some((begin, told(&error))));
                    }
                    self.failed_refreshes.push((begin, told(&error)));
                }
                begin = self.line;
            }
        }
        if split::is_blank(&text) {
            Ok(None)
        } else {
            Ok(Some((begin, "unterminated statement".to_owned())))
        }
    }

    fn next_line(&mut self) -> Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.line += 1;
        let read = self.input.read_until(b'\n', &mut line)?;
        Ok((read > 0).then_some(line))
    }

    /// Sends the lines up to the end mark. The outer failure is one of the file.
    async fn copy(
        &mut self,
        client: &Client,
        statement: &str,
    ) -> Result<std::result::Result<(), tokio_postgres::Error>> {
        let sink = match client.copy_in::<_, Bytes>(statement).await {
            Ok(sink) => sink,
            Err(error) => return Ok(Err(error)),
        };
        let mut sink = std::pin::pin!(sink);
        let mut piece = Vec::new();
        loop {
            let Some(line) = self.next_line()? else {
                bail!("the file ends within the rows of a COPY");
            };
            let is_end = line.trim_ascii_end() == END;
            if !is_end {
                piece.extend_from_slice(&line);
            }
            if piece.len() >= PIECE_BYTES || is_end && !piece.is_empty() {
                // One line can be longer than a message may be.
                let mut rest = Bytes::from(std::mem::take(&mut piece));
                while !rest.is_empty() {
                    let part = rest.split_to(rest.len().min(2 * PIECE_BYTES));
                    if let Err(error) = sink.send(part).await {
                        return Ok(Err(error));
                    }
                }
            }
            if is_end {
                break;
            }
        }
        let done = sink.finish().await;
        Ok(done.map(|rows| self.rows += rows))
    }
}

/// Runs one statement of a script. Outside of Raft group 0 a block cannot change a role, so the change of a dump's budget is
/// then sent by itself.
async fn execute(client: &Client, statement: &str) -> Result<(), tokio_postgres::Error> {
    match client.simple_query(statement).await {
        Err(error)
            if error.code() == Some(&SqlState::FEATURE_NOT_SUPPORTED)
                && let Some(change) = change_of_budget(statement) =>
        {
            client.simple_query(&change).await.map(drop)
        }
        done => done.map(drop),
    }
}

/// Whether rows follow the statement.
pub fn copies_in(statement: &str) -> bool {
    let words = split::skip_blank(statement).to_ascii_lowercase();
    let mut words = words.split_whitespace();
    if words.next() != Some("copy") {
        return false;
    }
    let words: Vec<&str> = words.collect();
    words.windows(2).any(|pair| pair == ["from", "stdin"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_follow_only_a_copy_from_stdin() {
        for (statement, expected) in [
            ("COPY t (a, b) FROM stdin", true),
            ("-- rows\ncopy t from STDIN with (format csv)", true),
            ("COPY t TO STDOUT", false),
            ("INSERT INTO t VALUES ('copy t from stdin')", false),
        ] {
            assert_eq!(copies_in(statement), expected, "{statement}");
        }
    }
}
