//! `\copy`, and `COPY … FROM STDIN` or `TO STDOUT`: moves rows between the server and a file or a program of the client.
//!
//! The server parses the options and the data. A load is one statement, so it writes all rows or none.

use std::fs::File;
use std::io::{self, Read, Write};
use std::process::{Child, Stdio};

use nodedb_client::Rows;
use tokio::sync::mpsc;

use super::commands::path;
use super::input::{Input, arguments};
use super::output::{Output, program, written};
use super::progress::Progress;
use super::statement::Exchange;
use super::{Outcome, Shell, Stop, cannot};
use crate::split::{self, Kind, Token};

const PIECE_BYTES: usize = 64 << 10;
/// Pieces that are read ahead.
const PIECES_MAX: usize = 4;

/// The client's side of a COPY.
#[derive(PartialEq, Eq, Debug)]
enum Endpoint {
    /// The lines that follow in the script, or the shell's output.
    Inline,
    /// The standard input or output of the process.
    Standard,
    File(String),
    Program(String),
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Request {
    /// With `STDIN` or `STDOUT`.
    sql: String,
    is_load: bool,
    endpoint: Endpoint,
}

/// The `FROM` or `TO` outside of parentheses, and the tokens after it.
fn direction(text: &str) -> Option<(Token<'_>, impl Iterator<Item = Token<'_>>)> {
    let (mut words, mut depth) = (split::words(text), 0);
    let found = words.find(|word| {
        depth += i64::from(word.is("(")) - i64::from(word.is(")"));
        depth == 0 && (word.is("from") || word.is("to"))
    })?;
    Some((found, words))
}

impl Request {
    /// Parses a `COPY` from `STDIN` or to `STDOUT`, whose data the client handles. Returns `None` for any other statement.
    pub(super) fn of_statement(sql: &str) -> Option<Request> {
        split::words(sql).next().filter(|word| word.is("copy"))?;
        let (direction, mut rest) = direction(sql)?;
        rest.next().filter(|w| w.is("stdin") || w.is("stdout"))?;
        Some(Request {
            sql: sql.to_owned(),
            is_load: direction.is("from"),
            endpoint: Endpoint::Inline,
        })
    }

    /// Reads the text after `\copy`.
    pub(super) fn of_command(text: &str) -> Option<Request> {
        let (direction, mut rest) = direction(text)?;
        let first = rest.next()?;
        let is_program = first.is("program");
        let first = if is_program { rest.next()? } else { first };
        let (name, end) = match first.kind {
            Kind::Text if !first.is_open => (arguments(first.text).pop()?, first.end()),
            _ if is_program => return None,
            _ => {
                let name = text[first.start..].split([' ', '\t', ';']).next()?;
                (name.to_owned(), first.start + name.len())
            }
        };
        let endpoint = match name.to_ascii_lowercase().as_str() {
            _ if is_program => Endpoint::Program(name),
            _ if first.kind == Kind::Text => Endpoint::File(name),
            "stdin" | "stdout" => Endpoint::Inline,
            "pstdin" | "pstdout" => Endpoint::Standard,
            _ => Endpoint::File(name),
        };
        let is_load = direction.is("from");
        let stream = if is_load { "STDIN" } else { "STDOUT" };
        Some(Request {
            sql: format!("COPY {} {stream}{}", &text[..direction.end()], &text[end..]),
            is_load,
            endpoint,
        })
    }
}

/// A program that reads or writes the data. Dropping it ends the program.
struct Process(Child);

impl Process {
    fn start(line: &str, is_load: bool) -> Outcome<Process> {
        let mut command = program(line);
        if is_load {
            command.stdout(Stdio::piped());
        } else {
            command.stdin(Stdio::piped());
        };
        let child = command.spawn();
        Ok(Process(
            child.map_err(|e| cannot("run", line.as_ref(), &e))?,
        ))
    }

    fn finish(mut self) -> Outcome {
        match self.0.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Stop::Command(format!("the program failed: {status}"))),
            Err(error) => Err(Stop::Command(format!("the program failed: {error}"))),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It has usually ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Load {
    source: Box<dyn Read + Send>,
    program: Option<Process>,
}

enum Unload {
    Output,
    Standard,
    /// It is emptied only when the server has accepted the statement.
    File(File),
    Program(Process),
}

impl Shell {
    /// Runs a client-side `COPY`. Returns the command tag, if it is to be shown.
    pub(super) async fn copy(
        &mut self,
        request: Request,
        input: &mut Input<'_>,
    ) -> Outcome<String> {
        let mut progress = Progress::default();
        let sql = &request.sql;
        if !request.is_load {
            let unload = match &request.endpoint {
                Endpoint::Inline => Unload::Output,
                Endpoint::Standard => Unload::Standard,
                Endpoint::File(name) => {
                    let (mut options, path) = (nodedb_files::modes::private_file(), path(name));
                    let file = options.create(true).truncate(false).open(&path);
                    Unload::File(file.map_err(|e| cannot("write", &path, &e))?)
                }
                Endpoint::Program(line) => Unload::Program(Process::start(line, false)?),
            };
            let rows = self.client.copy(sql).await?;
            return self.supervise(sql, rows, unload, progress).await;
        }
        let mut program = None;
        let inline = (request.endpoint == Endpoint::Inline).then(|| input.take_data());
        let source: Box<dyn Read + Send> = match (&request.endpoint, inline.flatten()) {
            (_, Some(data)) => Box::new(io::Cursor::new(data.to_owned())),
            (Endpoint::File(name), _) => {
                let path = path(name);
                let file = File::open(&path).map_err(|e| cannot("read", &path, &e))?;
                progress.bytes_total = file.metadata().ok().map(|m| m.len()).filter(|n| *n > 0);
                Box::new(file)
            }
            (Endpoint::Program(line), _) => {
                let started = program.insert(Process::start(line, true)?);
                Box::new(started.0.stdout.take().expect("its output is a pipe"))
            }
            _ if self.draft.is_some() => {
                let message = "the prompt cannot read the rows of a COPY\n  \
                    Paste them together with the statement, or use \\copy TABLE FROM 'FILE'.";
                return Err(Stop::Command(message.to_owned()));
            }
            _ => {
                progress.hide();
                Box::new(io::stdin())
            }
        };
        let rows = self.client.copy(sql).await?;
        let load = Load { source, program };
        self.supervise(sql, rows, load, progress).await
    }
}

impl Exchange for Load {
    async fn run(self, rows: &mut Rows, output: &Output, progress: &Progress) -> Outcome<String> {
        let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
        let mut source = self.source;
        // A read from a pipe can block for any time, and Ctrl-C must still work.
        std::thread::spawn(move || {
            loop {
                let mut piece = vec![0; PIECE_BYTES];
                let read = match source.read(&mut piece) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read.map(|bytes| piece[..bytes].to_vec()),
                };
                if sender.blocking_send(read).is_err() {
                    return;
                }
            }
        });
        loop {
            let piece = tokio::select! {
                piece = pieces.recv() => piece,
                // Before the end of the data, the only answer is a failure.
                Err(failure) = rows.next_data() => return Err(failure.into()),
            };
            let Some(piece) = piece else { break };
            let piece = piece.map_err(|e| cannot("read", "the rows".as_ref(), &e))?;
            rows.send_data(&piece).await?;
            progress
                .bytes
                .set(progress.bytes.get() + piece.len() as u64);
        }
        self.program.map_or(Ok(()), Process::finish)?;
        rows.end_data().await?;
        rows.next_data().await?;
        Ok(tag(rows, output))
    }
}

impl Exchange for Unload {
    async fn run(
        mut self,
        rows: &mut Rows,
        output: &Output,
        progress: &Progress,
    ) -> Outcome<String> {
        let mut next = rows.next_data().await?;
        let is_output = matches!(self, Unload::Output | Unload::Standard);
        if is_output {
            progress.hide();
        }
        let mut out: Box<dyn Write> = match &mut self {
            Unload::Output => output.writer(),
            Unload::Standard => Box::new(io::stdout()),
            Unload::File(file) => {
                // A device or a pipe has no length.
                if file.metadata().is_ok_and(|file| file.is_file()) {
                    written(file.set_len(0))?;
                }
                Box::new(file)
            }
            Unload::Program(program) => Box::new(program.0.stdin.take().expect("a pipe")),
        };
        // Only the shell's own reader may stop early. A cut export must not look complete.
        let sent = |outcome: io::Result<()>| {
            if is_output {
                written(outcome)
            } else {
                outcome.map_err(|e| cannot("write", "the rows".as_ref(), &e))
            }
        };
        while let Some(piece) = next {
            if let Err(error) = out.write_all(&piece) {
                sent(Err(error))?;
                break;
            }
            progress
                .bytes
                .set(progress.bytes.get() + piece.len() as u64);
            next = rows.next_data().await?;
        }
        sent(out.flush())?;
        drop(out);
        if let Unload::Program(program) = self {
            program.finish()?;
        }
        Ok(if is_output {
            String::new()
        } else {
            tag(rows, output)
        })
    }
}

fn tag(rows: &Rows, output: &Output) -> String {
    let done = rows.done().filter(|_| output.format.is_table());
    done.map_or(String::new(), |done| format!("{}\n", done.command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_replaced_by_a_stream() {
        let read = |text| Request::of_command(text).map(|r| (r.sql, r.endpoint));
        let file = |sql: &str, name: &str| Some((sql.to_owned(), Endpoint::File(name.to_owned())));
        assert_eq!(
            read("t (a) from 'it''s.csv' csv header"),
            file("COPY t (a) from STDIN csv header", "it's.csv")
        );
        assert_eq!(
            read("(SELECT a FROM t) TO ./a-b.csv;"),
            file("COPY (SELECT a FROM t) TO STDOUT;", "./a-b.csv")
        );
        assert_eq!(read("t from"), None);
        assert_eq!(Request::of_statement("COPY t TO 'f.parquet'"), None);
    }
}
