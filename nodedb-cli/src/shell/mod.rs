//! The shell: runs statements and commands from `-c`, files, standard input or a prompt, over the native protocol.
//!
//! | module | does |
//! |---|---|
//! | [`input`] | splits text into statements and commands |
//! | [`commands`] | the table of commands, from which help, completion and the manual come |
//! | [`describe`] | the `\d` family |
//! | [`statement`], [`copy`] | run one statement, with [`progress`] and Ctrl-C |
//! | [`output`] | where results go: the terminal, a pager or a file |
//! | [`prompt`], [`editor`], [`complete`] | the interactive loop and reconnecting; the line editor; completion |
//!
//! Exit codes are psql's: 0 when all went well, 1 for a fatal error of the shell itself and for a command that failed in
//! `-c`, 2 when the connection was lost, 3 when a statement, or a command in a script, failed outside of a prompt.

pub mod commands;
mod complete;
mod copy;
mod describe;
mod editor;
mod help;
mod input;
mod menu;
mod output;
mod progress;
mod prompt;
mod qualify;
mod statement;

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nodedb_client::{Client, Failure, SqlState};
use nodedb_types::text::Style;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::Exit;
use crate::render::{self, Format};
use crate::split;
use input::Piece;
use output::Output;

/// Files that may include each other.
const INCLUDE_DEPTH_MAX: usize = 32;

/// Why the rest of an input does not run.
enum Stop {
    /// The server has refused the statement with this text.
    Failed(Failure, String),
    /// A command of the shell has failed, with this message.
    Command(String),
    /// The failure has been reported.
    Reported(Exit),
    Quit,
}

type Outcome<T = ()> = Result<T, Stop>;

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure, String::new())
    }
}

pub struct Shell {
    client: Client,
    output: Output,
    timing: bool,
    /// Whether `-1` has made all statements one transaction, which a new session would not be part of.
    pub is_single_transaction: bool,
    /// How the session writes values.
    style: Style,
    /// A setting was changed in this session, so a new session would behave differently.
    has_settings: bool,
    /// The last statement, for `\g`, `\watch` and `\e`.
    last: String,
    /// The files that are being run, the innermost last.
    files: Vec<PathBuf>,
    /// The key of `\restrict`, while it forbids other commands.
    restriction: Option<String>,
    /// At a prompt: the text that the next one begins with.
    draft: Option<String>,
    /// From the first statement on, so that no Ctrl-C between two statements of a script is lost.
    interrupts: Option<Signal>,
}

impl Shell {
    pub fn new(client: Client, format: Format) -> Shell {
        Shell {
            client,
            output: Output::new(format),
            timing: false,
            is_single_transaction: false,
            style: Style::default(),
            has_settings: false,
            last: String::new(),
            files: Vec::new(),
            restriction: None,
            draft: None,
            interrupts: None,
        }
    }

    /// Runs the SQL or shell commands that were given with `-c` on the command line. Stops at the first failure.
    pub async fn run_arguments(&mut self, texts: &[String]) -> Result<Exit> {
        for text in texts {
            let is_command = input::is_command(split::skip_blank(text));
            match exit_of(self.run_text(text, None).await) {
                Exit::Good => {}
                Exit::StatementFailed if is_command => return Ok(Exit::CommandFailed),
                failed => return Ok(failed),
            }
        }
        Ok(Exit::Good)
    }

    /// Runs the SQL statements and shell commands in the file at `path`.
    pub async fn run_file(&mut self, path: &Path) -> Result<Exit> {
        let text = std::fs::read_to_string(path);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        self.files.push(path.to_owned());
        Ok(exit_of(self.run_text(&text, Some(path)).await))
    }

    /// Runs the statements from standard input, or starts the prompt if that is a terminal.
    pub async fn run_input(&mut self) -> Result<Exit> {
        if is_on_terminal() {
            return self.prompt().await;
        }
        self.run_stdin().await
    }

    /// Reads all of standard input and runs it.
    pub async fn run_stdin(&mut self) -> Result<Exit> {
        let mut text = String::new();
        io::stdin()
            .read_to_string(&mut text)
            .context("cannot read standard input")?;
        Ok(exit_of(self.run_text(&text, None).await))
    }

    /// `\i`.
    async fn include(&mut self, path: PathBuf) -> Outcome {
        if self.files.len() >= INCLUDE_DEPTH_MAX {
            let message = format!("files are nested more than {INCLUDE_DEPTH_MAX} deep");
            return Err(Stop::Command(message));
        }
        let text = std::fs::read_to_string(&path).map_err(|e| cannot("read", &path, &e))?;
        self.files.push(path.clone());
        let outcome = Box::pin(self.run_text(&text, Some(&path))).await;
        self.files.pop();
        match outcome {
            // As in psql, `\q` ends only the file.
            Err(Stop::Quit) => Ok(()),
            outcome => outcome,
        }
    }

    /// Runs statements and commands in order. It stops at the first that fails, and reports that.
    async fn run_text(&mut self, text: &str, file: Option<&Path>) -> Outcome {
        let mut input = input::Input::new(text);
        while let Some(piece) = input.next() {
            let outcome = match piece {
                Piece::Unfinished(sql) if self.draft.is_some() && file.is_none() => {
                    self.draft = Some(sql);
                    Ok(())
                }
                Piece::Statement(sql) | Piece::Unfinished(sql) => {
                    self.last.clone_from(&sql);
                    self.statement(&sql, &mut input).await
                }
                Piece::Command(line) => self.command(&line, &mut input).await,
            };
            if let Err(stop) = outcome {
                let place = file.map(|file| format!("{}:{}: ", file.display(), input.line()));
                return Err(self.report(stop, &place.unwrap_or_default()).await);
            }
        }
        Ok(())
    }

    async fn report(&mut self, stop: Stop, place: &str) -> Stop {
        match stop {
            Stop::Failed(failure, sql) => {
                tell(&format!("{place}{}", render::failure(&failure, &sql)));
                let may_be_lost = [SqlState::IoError, SqlState::AdminShutdown];
                let is_lost = self.client.is_closed()
                    || may_be_lost.contains(&failure.code()) && self.client.ping().await.is_err();
                Stop::Reported(if is_lost {
                    Exit::ConnectionLost
                } else {
                    Exit::StatementFailed
                })
            }
            Stop::Command(message) => {
                tell(&format!("{place}{message}"));
                Stop::Reported(Exit::StatementFailed)
            }
            reported => reported,
        }
    }
}

fn exit_of(outcome: Outcome) -> Exit {
    match outcome {
        Ok(()) | Err(Stop::Quit) => Exit::Good,
        Err(Stop::Reported(exit)) => exit,
        Err(Stop::Failed(..) | Stop::Command(_)) => Exit::StatementFailed,
    }
}

/// Returns at the next Ctrl-C.
async fn interrupted(interrupts: &mut Option<Signal>) {
    if interrupts.is_none() {
        *interrupts = signal(SignalKind::interrupt()).ok();
    }
    match interrupts {
        Some(interrupts) => drop(interrupts.recv().await),
        None => std::future::pending().await,
    }
}

fn is_on_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

fn cannot(verb: &str, path: &Path, error: &io::Error) -> Stop {
    Stop::Command(format!("cannot {verb} {}: {error}", path.display()))
}

/// Writes lines to standard output. A closed output is not an error.
fn say(text: &str) {
    let text = render::printable(text.trim_end_matches('\n'));
    let _ = writeln!(io::stdout(), "{text}");
}

/// Writes lines to standard error. Messages may quote data.
fn tell(text: &str) {
    let text = text.trim_end_matches('\n');
    let _ = if io::stderr().is_terminal() {
        writeln!(io::stderr(), "{}", render::printable(text))
    } else {
        writeln!(io::stderr(), "{text}")
    };
}
