//! Where results go and how they look: standard output, a pager, or the file of `\o`.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::process::{Command, Stdio};

use unicode_width::UnicodeWidthStr;

use super::{Outcome, Stop, is_on_terminal};
use crate::render::grid::{Expanded, Layout};
use crate::render::{self, Format};

/// Rows of a result that a terminal shows, unless `\pset rows` says otherwise.
const ROWS_MAX: usize = 1_000;
/// The shell's exit code for a program that it cannot find.
const NOT_FOUND: i32 = 127;

pub(super) struct Output {
    pub format: Format,
    /// The layout of result tables. Its width is set for each result, because the terminal may be resized.
    pub layout: Layout,
    pub has_pager: bool,
    pub file: Option<File>,
}

/// Columns and lines of the terminal, if standard output is one.
pub(super) fn terminal_size() -> Option<(usize, usize)> {
    if !io::stdout().is_terminal() {
        return None;
    }
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    let size = size.filter(|size| size.ws_col > 0 && size.ws_row > 0);
    Some(size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into())))
}

impl Output {
    pub fn new(format: Format) -> Output {
        Output {
            format,
            layout: Layout {
                rows_max: Some(ROWS_MAX),
                ..Layout::default()
            },
            has_pager: true,
            file: None,
        }
    }

    /// Returns the terminal's columns and lines, or `None` if results do not go to a terminal.
    pub fn screen(&self) -> Option<(usize, usize)> {
        terminal_size().filter(|_| self.file.is_none())
    }

    /// Returns the display options for the next query result, using the terminal's current width.
    pub fn layout(&self) -> Layout {
        let mut layout = self.layout.clone();
        layout.width = self.screen().map(|(columns, _)| columns);
        layout.rows_max = layout.rows_max.filter(|_| layout.width.is_some());
        if self.format == Format::Vertical {
            layout.expanded = Expanded::On;
        }
        layout
    }

    pub fn writer(&self) -> Box<dyn Write + '_> {
        match &self.file {
            Some(file) => Box::new(file),
            None => Box::new(io::stdout()),
        }
    }

    /// Writes a whole text, through the pager if it does not fit the terminal.
    pub fn show(&self, text: &str) -> Outcome {
        let Some((columns, lines)) = self.screen() else {
            return written(self.writer().write_all(text.as_bytes()));
        };
        let text = render::printable(text);
        let fits = text.lines().count() < lines && text.lines().all(|l| l.width() <= columns);
        if !fits && self.has_pager && is_on_terminal() && page(&text) {
            return Ok(());
        }
        written(io::stdout().write_all(text.as_bytes()))
    }
}

/// Shows a text in `$PAGER` or `less`. False if there is no such program.
fn page(text: &str) -> bool {
    let pager = std::env::var("PAGER");
    let pager = pager.unwrap_or_else(|_| "command -v less >/dev/null || exit 127; less".to_owned());
    if pager.trim().is_empty() {
        return false;
    }
    let mut command = program(&pager);
    if std::env::var_os("LESS").is_none() {
        // Long lines scroll sideways, and the text stays on the screen.
        command.env("LESS", "SX");
    }
    let Ok(mut child) = command.stdin(Stdio::piped()).spawn() else {
        return false;
    };
    if let Some(mut input) = child.stdin.take() {
        // The user may quit before the end.
        let _ = input.write_all(text.as_bytes());
    }
    child.wait().is_ok_and(|end| end.code() != Some(NOT_FOUND))
}

/// Builds a command that runs `line` in `sh`. The `sh` process survives Ctrl-C, and keeps waiting for the program that it
/// has started.
pub(super) fn program(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("trap : INT; {line}"));
    command
}

/// Converts the result of writing output to an outcome. A broken pipe, as with `| head`, is not an error.
pub(super) fn written(outcome: io::Result<()>) -> Outcome {
    match outcome {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
            Err(Stop::Command(format!("cannot write the result: {e}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
