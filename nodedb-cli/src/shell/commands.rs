//! The commands of the shell. A command is a row of [`COMMANDS`], from which `\?`, completion and the manual page come.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use nodedb_client::{SqlState, Value};
use nodedb_types::name::similar;

use super::complete::Names;
use super::describe::{self, Listing, Modifiers};
use super::input::{Input, arguments};
use super::output::program;
use super::{Outcome, Shell, Stop, cannot, copy, editor, interrupted, say};
use crate::render::grid::Expanded;
use crate::render::{self, Format};

/// The pause of `\watch` without an argument.
const WATCH_PAUSE: Duration = Duration::from_secs(2);

pub struct Command {
    /// The names of the command. The help shows the first one.
    pub names: &'static [&'static str],
    pub arguments: &'static str,
    pub help: &'static str,
    action: Action,
    /// The kind of completion for the command's first argument.
    pub(super) completion: Argument,
}

#[derive(Clone, Copy)]
pub(super) enum Argument {
    Nothing,
    Names(Names),
    Words(&'static [&'static str]),
    Format,
    File,
    Statement,
}

#[derive(Clone, Copy)]
enum Action {
    Quit,
    Help,
    StatementHelp,
    Connect,
    ConnectionInfo,
    Describe,
    List(&'static Listing),
    FunctionSource,
    ViewSource,
    Run,
    RunExpanded,
    Watch,
    Edit,
    Reset,
    Include,
    IncludeRelative,
    Copy,
    Output,
    Echo,
    System,
    Restrict,
    Unrestrict,
    /// Sets the option of this name, or else that which the first argument names.
    Set(Option<&'static str>),
}

const fn row(
    names: &'static [&'static str],
    arguments: &'static str,
    action: Action,
    completion: Argument,
    help: &'static str,
) -> Command {
    Command {
        names,
        arguments,
        help,
        action,
        completion,
    }
}

const fn list(names: &'static [&'static str], of: &'static Listing, help: &'static str) -> Command {
    let completion = Argument::Names(of.names);
    row(names, "[PATTERN]", Action::List(of), completion, help)
}

pub(super) const SWITCH: &[&str] = &["on", "off"];
pub(super) const EXPANDED: &[&str] = &["on", "off", "auto"];
const OPTIONS: &[&str] = &["expanded", "format", "null", "pager", "rows", "truncate"];

#[rustfmt::skip]
pub static COMMANDS: &[Command] = &[
    row(&["\\d", ".schema"], "[PATTERN]", Action::Describe, Argument::Names(Names::Relations), "list relations, or describe those that match"),
    list(&["\\dt", ".tables"], &describe::TABLES, "list tables"),
    list(&["\\dv"], &describe::VIEWS, "list views"),
    list(&["\\dm"], &describe::MATERIALIZED_VIEWS, "list materialized views"),
    list(&["\\di", ".indexes"], &describe::INDEXES, "list indexes"),
    list(&["\\ds"], &describe::SEQUENCES, "list sequences"),
    list(&["\\df"], &describe::FUNCTIONS, "list functions and procedures"),
    list(&["\\dT"], &describe::TYPES, "list types"),
    list(&["\\dD"], &describe::DOMAINS, "list domains"),
    list(&["\\dG"], &describe::GRAPHS, "list property graphs"),
    list(&["\\dn"], &describe::SCHEMAS, "list schemas"),
    list(&["\\du", "\\dg"], &describe::ROLES, "list roles"),
    list(&["\\dp", "\\z"], &describe::PRIVILEGES, "list privileges and row policies"),
    list(&["\\dx"], &describe::EXTENSIONS, "list extensions"),
    list(&["\\dconfig"], &describe::SETTINGS, "list the settings of the session"),
    list(&["\\l", "\\list", ".databases"], &describe::DATABASES, "list databases"),
    row(&["\\sf"], "NAME", Action::FunctionSource, Argument::Names(Names::Functions), "show the definition of a function"),
    row(&["\\sv"], "NAME", Action::ViewSource, Argument::Names(Names::Views), "show the definition of a view"),
    row(&["\\g"], "[FILE]", Action::Run, Argument::File, "run the current or the last statement"),
    row(&["\\gx"], "[FILE]", Action::RunExpanded, Argument::File, "run it, and show one line per column"),
    row(&["\\watch"], "[SECONDS] [c=N]", Action::Watch, Argument::Nothing, "run it repeatedly, or N times"),
    row(&["\\e", "\\edit"], "[FILE]", Action::Edit, Argument::File, "edit it, or a file, in $VISUAL or $EDITOR"),
    row(&["\\r", "\\reset"], "", Action::Reset, Argument::Nothing, "discard the current statement"),
    row(&["\\i", "\\include", ".read"], "FILE", Action::Include, Argument::File, "run a file"),
    row(&["\\ir"], "FILE", Action::IncludeRelative, Argument::File, "run a file, relative to the current script"),
    row(&["\\copy"], "TABLE FROM|TO FILE", Action::Copy, Argument::Nothing, "COPY with a file or a PROGRAM of this machine"),
    row(&["\\o", "\\out", ".output"], "[FILE]", Action::Output, Argument::File, "write results to a file, or stop that"),
    row(&["\\echo"], "[TEXT]", Action::Echo, Argument::Nothing, "write a line"),
    row(&["\\!"], "[COMMAND]", Action::System, Argument::File, "run a program, or a shell"),
    row(&["\\restrict"], "KEY", Action::Restrict, Argument::Nothing, "refuse other commands, as pg_dump's files ask"),
    row(&["\\unrestrict"], "KEY", Action::Unrestrict, Argument::Nothing, "allow them again, if the key is the same"),
    row(&["\\x"], "[on|off|auto]", Action::Set(Some("expanded")), Argument::Words(EXPANDED), "one line per column; auto: if a table is wide"),
    row(&["\\format", ".mode"], "FORMAT", Action::Set(Some("format")), Argument::Format, "table, vertical, csv, tsv, markdown, (nd)json"),
    row(&["\\pset"], "[OPTION [VALUE]]", Action::Set(None), Argument::Words(OPTIONS), "expanded, format, null, pager, rows, truncate"),
    row(&["\\timing", ".timer"], "[on|off]", Action::Set(Some("timing")), Argument::Words(SWITCH), "show the time of each statement"),
    row(&["\\c", "\\connect"], "[DATABASE|URL]", Action::Connect, Argument::Names(Names::Databases), "start a new session"),
    row(&["\\conninfo"], "", Action::ConnectionInfo, Argument::Nothing, "show the database, the user and the server"),
    row(&["\\h", "\\help"], "[STATEMENT]", Action::StatementHelp, Argument::Statement, "list SQL statements, or show the syntax of one"),
    row(&["\\?", ".help"], "", Action::Help, Argument::Nothing, "list these commands"),
    row(&["\\q", "\\quit", ".quit", ".exit"], "", Action::Quit, Argument::Nothing, "quit"),
];

/// The note that the help prints below the list of commands.
pub const NOTE: &str = "\
Statements end with a semicolon. In a pattern, * is any text and ? any character.
After a listing's name, + adds details and S adds the objects of the system.";

/// Looks up a command by name. The name of a listing command may end with the modifiers `S` and `+`.
pub(super) fn find(name: &str) -> Option<(&'static Command, Modifiers)> {
    let named = |name: &str| COMMANDS.iter().find(|c| c.names.contains(&name));
    if let Some(command) = named(name) {
        return Some((command, Modifiers::default()));
    }
    let stem = name.trim_end_matches(['S', '+']);
    let command = named(stem).filter(|c| matches!(c.action, Action::List(_) | Action::Describe))?;
    let modifiers = Modifiers {
        has_system: name[stem.len()..].contains('S'),
        has_details: name[stem.len()..].contains('+'),
    };
    Some((command, modifiers))
}

/// Converts a file name to a path, and expands `~/` to the home directory.
pub(super) fn path(name: &str) -> PathBuf {
    match (name.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => PathBuf::from(name),
    }
}

pub(super) fn format_names() -> Vec<String> {
    let names = Format::value_variants().iter();
    names.map(|f| format!("{f:?}").to_lowercase()).collect()
}

fn help() -> String {
    let usage = |command: &Command| format!("{} {}", command.names[0], command.arguments);
    let line = |command| format!("  {:<26} {}\n", usage(command), command.help);
    format!("{}{NOTE}\n", String::from_iter(COMMANDS.iter().map(line)))
}

fn statement_help(words: &str) -> Outcome<String> {
    match super::help::about(words) {
        Some(text) => Ok(text),
        None => refuse(format!(
            "no statement or clause has the words \"{words}\"\n  \\h lists all"
        )),
    }
}

fn refuse<T>(message: impl Into<String>) -> Outcome<T> {
    Err(Stop::Command(message.into()))
}

fn create(name: &str) -> Outcome<File> {
    if name.starts_with('|') {
        return refuse("results cannot go to a program\n  Use \\copy … TO PROGRAM.");
    }
    nodedb_files::modes::create_file(&path(name)).map_err(|e| cannot("write", &path(name), &e))
}

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

impl Shell {
    pub(super) async fn command(&mut self, line: &str, input: &mut Input<'_>) -> Outcome {
        let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let name = name.trim_end_matches(';');
        if self.restriction.is_some() && name != "\\unrestrict" {
            return refuse("backslash commands are restricted; only \\unrestrict is allowed");
        }
        let Some((command, modifiers)) = find(name) else {
            if ["\\set", "\\unset", "\\gset"].contains(&name) {
                return refuse(format!(
                    "{name} is not supported, because this shell has no variables\n  A script always stops at its first error. For variables, use psql."
                ));
            }
            let names = COMMANDS.iter().flat_map(|command| command.names).copied();
            return refuse(match similar(name, names).filter(|_| name.len() > 3) {
                Some(near) => format!("invalid command {name}\n  did you mean {near}?"),
                None => format!("invalid command {name}\n  \\? lists the commands"),
            });
        };
        let all = arguments(rest.trim_end_matches(';'));
        let first = all.first().map(String::as_str);
        let usage = || Stop::Command(format!("usage: {name} {}", command.arguments));
        let count_max = match command.action {
            Action::Copy | Action::Echo | Action::System | Action::StatementHelp => usize::MAX,
            Action::FunctionSource => usize::MAX,
            Action::Watch | Action::Set(None) => 2,
            _ => usize::from(!command.arguments.is_empty()),
        };
        let is_required = command.arguments.starts_with(char::is_alphabetic);
        if all.len() > count_max || is_required && all.is_empty() {
            return Err(usage());
        }
        let required = first.unwrap_or_default();
        match command.action {
            Action::Quit => return Err(Stop::Quit),
            Action::Restrict => self.restriction = Some(required.to_owned()),
            Action::Unrestrict => {
                if self.restriction.take_if(|key| key == required).is_none() {
                    return refuse("\\unrestrict has no \\restrict with this key");
                }
            }
            Action::Help => self.output.show(&help())?,
            Action::StatementHelp => self.output.show(&statement_help(&all.join(" "))?)?,
            Action::Connect => self.connect(first).await?,
            Action::ConnectionInfo => say(&self.connection_info().await?),
            Action::Describe => self.describe(first, modifiers).await?,
            Action::List(listing) => self.list(listing, first, modifiers).await?,
            Action::FunctionSource => self.show_function(&all.join(" ")).await?,
            Action::ViewSource => self.show_view(required).await?,
            Action::Run => self.run_again(first, false, input).await?,
            Action::RunExpanded => self.run_again(first, true, input).await?,
            Action::Watch => {
                let (pause, count) = watch_options(&all).ok_or_else(usage)?;
                self.watch(pause, count, input).await?;
            }
            Action::Edit if self.draft.is_none() => return refuse("\\e needs a prompt"),
            Action::Edit => {
                let text = input.take_pending().unwrap_or_else(|| self.last.clone());
                self.draft = Some(editor::edit(&text, first.map(path))?);
            }
            Action::Reset => drop(input.take_pending()),
            Action::Include => self.include(path(required)).await?,
            Action::IncludeRelative => {
                let folder = self.files.last().and_then(|file| file.parent());
                let file = folder.map_or(path(required), |folder| folder.join(path(required)));
                self.include(file).await?;
            }
            Action::Copy => {
                let begin = Instant::now();
                let request = copy::Request::of_command(rest).ok_or_else(usage)?;
                let outcome = self.copy(request, input).await;
                self.conclude(outcome, begin)?;
            }
            Action::Output => self.output.file = first.map(create).transpose()?,
            Action::Echo => say(&all.join(" ")),
            Action::System => {
                let line = first.map_or("\"${SHELL:-sh}\"", |_| rest);
                let status = program(line).status();
                let status = status.map_err(|e| cannot("run", line.as_ref(), &e))?;
                if !status.success() {
                    return refuse(format!("the program failed: {status}"));
                }
            }
            Action::Set(Some(option)) => self.set(option, first)?,
            Action::Set(None) => match first {
                Some(option) => self.set(option, all.get(1).map(String::as_str))?,
                None => say(&self.options()),
            },
        }
        Ok(())
    }

    /// The statement before the command, or else the last one.
    fn current(&mut self, input: &mut Input<'_>) -> Outcome<String> {
        if let Some(sql) = input.take_pending() {
            self.last = sql;
        }
        if self.last.is_empty() {
            refuse("there is no statement to run")
        } else {
            Ok(self.last.clone())
        }
    }

    async fn run_again(
        &mut self,
        file: Option<&str>,
        expands: bool,
        input: &mut Input<'_>,
    ) -> Outcome {
        let (sql, format) = (self.current(input)?, self.output.format);
        let file = file.map(create).transpose()?;
        let before = file.map(|file| self.output.file.replace(file));
        if expands {
            self.output.format = Format::Vertical;
        }
        let outcome = self.statement(&sql, input).await;
        self.output.format = format;
        if let Some(before) = before {
            self.output.file = before;
        }
        outcome
    }

    async fn watch(&mut self, pause: Duration, count: u64, input: &mut Input<'_>) -> Outcome {
        let sql = self.current(input)?;
        let has_pager = std::mem::replace(&mut self.output.has_pager, false);
        let rounds = async {
            for round in 1..=count {
                if self.output.format.is_table() {
                    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                    let now = Value::TimestampTz(now.as_secs() as i64 * 1_000_000);
                    let now = render::cell(&now, &self.style).unwrap_or_default();
                    let seconds = pause.as_secs_f64();
                    self.output.show(&format!("{now} (every {seconds} s)\n"))?;
                }
                self.statement(&sql, input).await?;
                if round < count {
                    tokio::select! {
                        biased;
                        () = interrupted(&mut self.interrupts) => break,
                        // reason: the pause that the user has asked for.
                        () = tokio::time::sleep(pause) => {}
                    }
                }
            }
            Ok(())
        };
        let outcome = rounds.await;
        self.output.has_pager = has_pager;
        match outcome {
            Err(Stop::Failed(failure, _))
                if failure.code() == SqlState::QueryCanceled
                    && failure.message().ends_with("user request") =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Sets an option. Without a value, a switch is flipped.
    fn set(&mut self, option: &str, value: Option<&str>) -> Outcome {
        let wrong = |values: &str| {
            let given = value.map_or(String::new(), |value| format!(", not \"{value}\""));
            Stop::Command(format!("{option} takes {values}{given}"))
        };
        let switch = |now: bool| match value {
            None => Ok(!now),
            Some("on") => Ok(true),
            Some("off") => Ok(false),
            Some(_) => Err(wrong("on or off")),
        };
        let layout = &mut self.output.layout;
        match option {
            "timing" => {
                self.timing = switch(self.timing)?;
                say(&format!("Timing is {}.", on_or_off(self.timing)));
                return Ok(());
            }
            "expanded" => {
                layout.expanded = match (value, switch(layout.expanded != Expanded::Off)) {
                    (Some("auto"), _) => Expanded::Auto,
                    (_, Ok(true)) => Expanded::On,
                    (_, Ok(false)) => Expanded::Off,
                    (_, Err(_)) => return Err(wrong("on, off or auto")),
                };
            }
            "format" => {
                let format = value.and_then(|name| Format::from_str(name, true).ok());
                self.output.format = format.ok_or_else(|| wrong(&format_names().join(", ")))?;
            }
            "null" => layout.null = value.unwrap_or_default().to_owned(),
            "pager" => self.output.has_pager = switch(self.output.has_pager)?,
            "truncate" => layout.keeps_values = !switch(!layout.keeps_values)?,
            "rows" if value == Some("all") => layout.rows_max = None,
            "rows" => {
                let rows = value.and_then(|rows| rows.parse().ok()).filter(|n| *n >= 2);
                layout.rows_max = Some(rows.ok_or_else(|| wrong("all, or at least 2"))?);
            }
            _ => {
                let known = OPTIONS.join(", ");
                return refuse(format!(
                    "unknown option \"{option}\"\n  options are {known}"
                ));
            }
        }
        // The output of a script stays free of such remarks.
        if self.draft.is_some() {
            let all = self.options();
            say(all.lines().find(|l| l.starts_with(option)).unwrap_or(""));
        }
        Ok(())
    }

    fn options(&self) -> String {
        let layout = &self.output.layout;
        let values = [
            format!("{:?}", layout.expanded).to_lowercase(),
            format!("{:?}", self.output.format).to_lowercase(),
            format!("'{}'", layout.null),
            on_or_off(self.output.has_pager).to_owned(),
            layout.rows_max.map_or("all".to_owned(), |n| n.to_string()),
            on_or_off(!layout.keeps_values).to_owned(),
        ];
        let line = |(option, value)| format!("{option} is {value}\n");
        OPTIONS.iter().zip(values).map(line).collect()
    }
}

/// The pause and the number of rounds.
fn watch_options(arguments: &[String]) -> Option<(Duration, u64)> {
    let (mut pause, mut count) = (WATCH_PAUSE, u64::MAX);
    for argument in arguments {
        match argument.split_once('=').unwrap_or(("i", argument)) {
            ("i" | "interval", s) => pause = Duration::try_from_secs_f64(s.parse().ok()?).ok()?,
            ("c" | "count", rounds) => count = rounds.parse().ok().filter(|n| *n > 0)?,
            _ => return None,
        }
    }
    Some((pause, count))
}
