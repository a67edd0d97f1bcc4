//! Runs one statement and shows its result.
//!
//! Ctrl-C asks the server to cancel and waits for its answer, because a write may have committed meanwhile. A second
//! Ctrl-C closes the connection.

use std::future::poll_fn;
use std::io::{self, BufWriter, Write};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use nodedb_client::{Failure, Row, Rows, SqlState, Value};
use nodedb_types::text::Style;

use super::input::Input;
use super::output::{Output, written};
use super::progress::Progress;
use super::{Outcome, Shell, Stop, copy, interrupted, say, tell};
use crate::render::grid::Grid;
use crate::render::{self, Columns, Format};
use crate::split;

/// The settings that decide how values are written, in the order of [`Style::named`].
const STYLE_SETTINGS: [&str; 5] = [
    "DateStyle",
    "IntervalStyle",
    "extra_float_digits",
    "bytea_output",
    "TimeZone",
];
/// How often a cancel is repeated. The server forgets one that arrives while it prepares the statement.
const CANCEL_AGAIN: Duration = Duration::from_millis(500);

/// The transfer of data between the server and the user while a request runs.
pub(super) trait Exchange {
    /// Transfers the data, and returns the text that is still to be shown.
    async fn run(self, rows: &mut Rows, output: &Output, progress: &Progress) -> Outcome<String>;
}

/// The rows of a query, in the output's format.
struct Query {
    style: Style,
    is_live: bool,
    has_count: bool,
}

/// Rows that are kept until a result is complete.
enum Buffer {
    Table(Box<Grid>),
    Json(Vec<String>),
}

impl Shell {
    /// Runs a statement of the user. The data of a COPY may follow in `input`.
    pub(super) async fn statement(&mut self, sql: &str, input: &mut Input<'_>) -> Outcome {
        let begin = Instant::now();
        let outcome = match copy::Request::of_statement(sql) {
            Some(request) => self.copy(request, input).await,
            None => self.result(sql, true).await,
        };
        self.conclude(outcome, begin)
    }

    /// Shows a result, and the time that it took.
    pub(super) fn conclude(&mut self, outcome: Outcome<String>, begin: Instant) -> Outcome {
        let took = begin.elapsed();
        self.output.show(&outcome?)?;
        if self.timing {
            say(&format!("Time: {:.3} ms", took.as_secs_f64() * 1e3));
        }
        Ok(())
    }

    /// Runs a statement. Returns the text of its result, unless that was streamed.
    pub(super) async fn result(&mut self, sql: &str, has_count: bool) -> Outcome<String> {
        let first = split::words(sql).next();
        let begins = |words: &[&str]| first.is_some_and(|first| words.iter().any(|w| first.is(w)));
        let query = Query {
            style: self.style.clone(),
            is_live: begins(&["live"]),
            has_count,
        };
        let mut progress = Progress::default();
        progress.has_job = begins(&["create", "alter", "reindex"]);
        let rows = self.client.sql(sql, &[]).await?;
        let text = self.supervise(sql, rows, query, progress).await?;
        let sets = begins(&["set", "reset", "discard"])
            || begins(&["select"]) && split::words(sql).any(|word| word.is("set_config"));
        self.has_settings |= sets;
        // The end of a transaction can undo a setting.
        if sets || self.has_settings && begins(&["commit", "end", "rollback", "abort"]) {
            self.read_style().await?;
        }
        Ok(text)
    }

    /// Transfers a request's data while showing progress and handling Ctrl-C. Also shows the server's notices.
    pub(super) async fn supervise(
        &mut self,
        sql: &str,
        mut rows: Rows,
        exchange: impl Exchange,
        progress: Progress,
    ) -> Outcome<String> {
        let finished = tokio::select! {
            biased;
            () = interrupted(&mut self.interrupts) => None,
            // Before the exchange, which can use up the task's budget.
            never = progress.run(&self.client) => match never {},
            outcome = exchange.run(&mut rows, &self.output, &progress) => Some(outcome),
        };
        drop(progress);
        let outcome = match finished {
            Some(outcome) => outcome,
            None => Err(self.cancel(&mut rows).await),
        };
        for notice in rows.notices() {
            tell(&render::notice(notice));
        }
        outcome.map_err(|stop| match stop {
            Stop::Failed(failure, _) => Stop::Failed(failure, sql.to_owned()),
            other => other,
        })
    }

    async fn cancel(&mut self, rows: &mut Rows) -> Stop {
        if self.output.screen().is_some() {
            // Over the ^C that the terminal has echoed.
            let _ = write!(io::stderr(), "\r");
        }
        let canceller = rows.canceller();
        let mut again = tokio::time::interval(CANCEL_AGAIN);
        loop {
            tokio::select! {
                biased;
                () = interrupted(&mut self.interrupts) => {
                    self.client.close();
                    let failure = Failure::new(SqlState::IoError, "the connection was closed");
                    return failure.with_detail("The outcome of the statement is unknown.").into();
                }
                _ = again.tick() => canceller.cancel(),
                batch = rows.next_batch() => match batch {
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(failure) => return failure.into(),
                },
            }
        }
        let tag = rows.done().map_or("", |done| &done.command);
        Stop::Command(format!(
            "interrupted, but the statement had finished: {tag}"
        ))
    }

    /// Runs one of the shell's own queries and returns all its rows.
    pub(super) async fn fetch(&mut self, sql: &str) -> Outcome<Vec<Row>> {
        let rows = async { self.client.sql(sql, &[]).await?.collect().await };
        tokio::select! {
            rows = rows => Ok(rows?),
            () = interrupted(&mut self.interrupts) => Err(Stop::Command("interrupted".to_owned())),
        }
    }

    /// Runs a query of the shell itself, and returns its rows as text. NULL is empty.
    pub(super) async fn fetch_text(&mut self, sql: &str) -> Outcome<Vec<Vec<String>>> {
        let rows = self.fetch(&crate::shell::qualify::qualified(sql)).await?;
        Ok(rows.iter().map(texts).collect())
    }

    /// Reads the session's settings for formatting values. The shell needs them because values arrive in binary.
    pub(super) async fn read_style(&mut self) -> Result<(), Failure> {
        let mut answers = Vec::new();
        for setting in STYLE_SETTINGS {
            answers.push(self.client.sql(&format!("SHOW {setting}"), &[]).await?);
        }
        let mut values = Vec::new();
        for answer in answers {
            values.extend(answer.collect().await?.iter().flat_map(texts));
        }
        self.style = Style::named(&values.join(";")).unwrap_or_default();
        Ok(())
    }
}

pub(super) fn texts(row: &Row) -> Vec<String> {
    let text = |value| render::cell(value, &Style::default()).unwrap_or_default();
    row.values().iter().map(text).collect()
}

impl Exchange for Query {
    async fn run(self, rows: &mut Rows, output: &Output, progress: &Progress) -> Outcome<String> {
        let columns = rows.columns().await?;
        if columns.is_empty() {
            while rows.next_batch().await?.is_some() {}
            // The formats for programs carry only rows.
            let done = rows.done().filter(|_| output.format.is_table());
            return Ok(done.map_or(String::new(), |done| format!("{}\n", done.command)));
        }
        // Rows on standard output may reach the terminal through a pipe.
        if self.is_live || output.format.is_streamed() && output.file.is_none() {
            progress.hide();
        }
        if output.format.is_streamed() {
            self.stream(rows, &columns, output, progress).await?;
            return Ok(String::new());
        }
        let mut buffer = Buffer::new(&columns, output);
        while let Some(row) = rows.next().await? {
            progress.rows.set(progress.rows.get() + 1);
            match &mut buffer {
                Buffer::Table(grid) => grid.push(&row, &self.style),
                Buffer::Json(objects) => {
                    objects.push(render::line(Format::Json, &row, &self.style))
                }
            }
            // Each update of a live query is a result of its own.
            if self.is_live && row.get("more") == Some(&Value::Bool(false)) {
                let update = std::mem::replace(&mut buffer, Buffer::new(&columns, output));
                if let Err(error) = output.writer().write_all(update.finish(true).as_bytes()) {
                    return written(Err(error)).map(|()| String::new());
                }
            }
            // Rows may arrive faster than they are formatted, and Ctrl-C must be seen.
            tokio::task::coop::consume_budget().await;
        }
        Ok(buffer.finish(self.has_count))
    }
}

impl Query {
    /// Writes rows as they come, and flushes before it waits for more. A closed output ends the statement.
    async fn stream(
        &self,
        rows: &mut Rows,
        columns: &Columns,
        output: &Output,
        progress: &Progress,
    ) -> Outcome {
        let mut out = BufWriter::new(output.writer());
        let is_screen = output.screen().is_some();
        let header = render::header(output.format, columns);
        let write = |out: &mut dyn Write, line: String| {
            if is_screen {
                let fields = Vec::from_iter(line.split('\t').map(render::printable));
                writeln!(out, "{}", fields.join("\t"))
            } else {
                writeln!(out, "{line}")
            }
        };
        let mut wrote = header.map_or(Ok(()), |header| write(&mut out, header));
        while wrote.is_ok() {
            tokio::task::coop::consume_budget().await;
            let mut next = pin!(rows.next());
            let row = match poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx))).await {
                Poll::Ready(row) => row,
                Poll::Pending => {
                    wrote = out.flush();
                    next.await
                }
            };
            let Some(row) = row? else { break };
            progress.rows.set(progress.rows.get() + 1);
            let line = render::line(output.format, &row, &self.style);
            wrote = wrote.and_then(|()| write(&mut out, line));
        }
        written(wrote.and_then(|()| out.flush()))
    }
}

impl Buffer {
    fn new(columns: &Columns, output: &Output) -> Buffer {
        match output.format {
            Format::Json => Buffer::Json(Vec::new()),
            _ => Buffer::Table(Box::new(Grid::new(columns, output.layout()))),
        }
    }

    fn finish(self, has_count: bool) -> String {
        match self {
            Buffer::Table(grid) => grid.finish(has_count),
            Buffer::Json(objects) => render::json_array(&objects),
        }
    }
}
