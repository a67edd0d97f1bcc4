//! Every code block of the guides and of the README runs, and prints what the page shows.
//!
//! Each page has a fresh node and a folder of its own. Its blocks run in order:
//!
//! * `sql`: through `ndb sql`. A `text` block right after it is the expected output, errors
//!   included; without one the statements must succeed. `$1` is NULL.
//! * `console`: lines that begin with `$ ` are run by a shell; what stands below them, if anything,
//!   is the expected output. `ndb serve …` kills the node (`SIGKILL`) and starts it with these
//!   options. The default ports stand for those that the node really has.
//!   A command with `curl`'s `--max-time` ends when it has printed as many lines as are expected, not by the clock.
//! * a block with a file's name after its language (`csv people.csv`) writes that file. In programs
//!   (`.py`, `.js`) the default ports stand for the node's own, too.
//! * `rust` blocks are excerpts of the SDK's example `guide` or of [`embedded_rust`], which run here, too.
//! * other languages are not run. `<!-- sql … -->` and `<!-- console … -->` run, but are not shown.
//!
//! `…` in an expected output stands for what varies. `NODEDB_TEST_UPDATE=1` writes the real output
//! into pages where it differs, `NODEDB_TEST_FILE` chooses pages by a part of their name. Otherwise the
//! quick level runs [`QUICK_PAGES`], and the full level all pages but [`BINDING_PAGES`].
//!
//! The blocks after [`NETWORK_BEGIN`] run only with `NODEDB_TEST_NETWORK`, which also selects the pages that have them.

mod embedded_rust;
mod page;
#[path = "../../../../nodedb-client/examples/guide/steps.rs"]
mod sdk;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nodedb_client::Client;
use nodedb_testing::{is_full, skip};

use crate::server::{Folder, HANG_MAX, Server};
use page::{Action, NETWORK_BEGIN, Step, matches, steps, trimmed};

/// What commands of pages may need, and how to see whether it is there, with the packages.
const PROGRAMS: [(&str, &[&str]); 5] = [
    ("psql", &["--version"]),
    ("curl", &["--version"]),
    ("openssl", &["version"]),
    (
        "python",
        &[
            "-c",
            "import asyncpg, psycopg, pyiceberg, sqlalchemy, websockets",
        ],
    ),
    (
        "node",
        &[
            "-e",
            "for (const name of ['pg', 'eventsource', '@supabase/supabase-js', 'postgraphile']) require.resolve(name)",
        ],
    ),
];

/// The pages that run at the quick level.
const QUICK_PAGES: [&str; 3] = ["README.md", "getting-started.md", "question.md"];

/// The pages that need the C library. `bindings/tests/run` provides what they use, and sets `NODEDB_TEST_BINDINGS` to run
/// only them.
const BINDING_PAGES: [&str; 8] = [
    "c.md",
    "deno.md",
    "electron.md",
    "embedded-node.md",
    "embedded-python.md",
    "generated-clients.md",
    "gun-style.md",
    "synchronous-api.md",
];

fn tests_bindings() -> bool {
    std::env::var_os("NODEDB_TEST_BINDINGS").is_some()
}

fn has_network() -> bool {
    std::env::var_os("NODEDB_TEST_NETWORK").is_some()
}

/// A command that takes longer is taken to hang, and is ended. The demo alone needs over a minute on a loaded machine.
const COMMAND_SECONDS_MAX: &str = "600";

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn pages() -> Vec<PathBuf> {
    let guides = std::fs::read_dir(project().join("docs/guides")).expect("the guides");
    let mut pages: Vec<PathBuf> = guides
        .map(|entry| entry.expect("an entry").path())
        .collect();
    pages.sort();
    pages.push(project().join("README.md"));
    pages.retain(|path| BINDING_PAGES.iter().any(|page| path.ends_with(page)) == tests_bindings());
    match std::env::var("NODEDB_TEST_FILE") {
        Ok(only) => pages.retain(|path| path.to_string_lossy().contains(&only)),
        Err(_) if has_network() => pages.retain(|path| {
            let text = std::fs::read_to_string(path).expect("a page");
            text.contains(NETWORK_BEGIN)
        }),
        Err(_) if is_full() || tests_bindings() => {}
        Err(_) => pages.retain(|path| QUICK_PAGES.iter().any(|page| path.ends_with(page))),
    }
    pages
}

#[test]
fn every_page_is_true() {
    let problems: Vec<String> = pages().iter().flat_map(|path| run(path)).collect();
    assert!(
        problems.is_empty(),
        "{} problems:\n{}",
        problems.len(),
        problems.join("\n")
    );
}

/// Runs a page; gives what is not as it says.
fn run(path: &Path) -> Vec<String> {
    let name = path.file_name().expect("a file").to_string_lossy();
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{path:?}: {e}"));
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let mut steps = steps(&lines);
    steps.retain(|step| has_network() || !step.needs_network(&lines));
    if let Some((missing, test)) = PROGRAMS.into_iter().find(|p| lacks(&steps, *p)) {
        let test = test.join(" ");
        skip(
            &format!("guides-{missing}"),
            &format!("{name} needs what {missing} {test} finds"),
        );
        return Vec::new();
    }
    let update = std::env::var_os("NODEDB_TEST_UPDATE").is_some();
    let mut place = Place::new();
    let mut problems = Vec::new();
    let mut changes = Vec::new();
    for step in &steps {
        let expected = step.output.clone().map(|range| lines[range].join("\n"));
        let (output, succeeded) = place.perform(&step.action, expected.as_deref());
        let output = trimmed(&output);
        let good = match &expected {
            Some(shown) => matches(&trimmed(shown), &output),
            None => succeeded,
        };
        if good {
            continue;
        }
        match (&step.output, update) {
            (Some(range), true) => changes.push((range.clone(), output)),
            _ => problems.push(format!(
                "{name}:{}: the output is\n{}",
                step.line,
                output.join("\n")
            )),
        }
    }
    if !changes.is_empty() {
        for (range, output) in changes.into_iter().rev() {
            lines.splice(range, output);
        }
        std::fs::write(path, lines.join("\n") + "\n").expect("the page can be written");
    }
    problems
}

/// True when a step needs a program that is not there, or lacks its packages.
fn lacks(steps: &[Step], (program, test): (&str, &[&str])) -> bool {
    let used = steps.iter().any(|step| {
        matches!(&step.action, Action::Command(c) if c.split_whitespace().any(|w| w == program))
    });
    let found = || {
        let mut command = Command::new(program);
        let command = command.args(test).stdout(Stdio::null());
        let status = command.stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success())
    };
    used && !tests_bindings() && !found()
}

/// Where a page runs: a folder, and a node from the first step that needs one.
struct Place {
    folder: Folder,
    server: Option<Server>,
}

impl Place {
    fn new() -> Place {
        Place {
            folder: Folder::new("guide"),
            server: None,
        }
    }

    /// What the step prints, and whether it succeeded.
    fn perform(&mut self, action: &Action, expected: Option<&str>) -> (String, bool) {
        match action {
            Action::File { name, text } => {
                let is_program = name.ends_with(".py") || name.ends_with(".js");
                let text = if is_program {
                    self.addressed(text)
                } else {
                    text.clone()
                };
                let written = std::fs::write(self.folder.path().join(name), text);
                (String::new(), written.is_ok())
            }
            Action::Sql(sql) => {
                let sql = sql.replace("$1", "NULL");
                let native = self.server().native;
                self.shell(&format!("ndb sql --url ndb://{native} <<'#'\n{sql}\n#"))
            }
            // A server that is not expected to say that it is ready is a command as any other.
            Action::Command(command)
                if command.contains("ndb serve")
                    && expected.is_none_or(|text| text.starts_with("ready")) =>
            {
                self.serve(command)
            }
            Action::Command(command) => {
                let command = self.addressed(command);
                let (output, good) = match (command.split_once("--max-time "), expected) {
                    (Some((before, after)), Some(expected)) => {
                        let after = after.trim_start_matches(|c: char| c.is_ascii_digit());
                        let command = format!("{before}--max-time {}{after}", HANG_MAX.as_secs());
                        (self.first_lines(&command, expected.lines().count()), true)
                    }
                    _ => self.shell(&command),
                };
                (self.known(output), good)
            }
        }
    }

    /// The command with the node's own ports in place of the default ones.
    fn addressed(&mut self, command: &str) -> String {
        // By the protocol that they speak.
        let clients = [
            ("ndb sql", "ndb://127.0.0.1:6433"),
            ("ndb backup", "ndb://127.0.0.1:6433"),
            ("ndb passwd", "ndb://127.0.0.1:6433"),
            ("ndb dump", "postgres://nodedb@127.0.0.1:6432/nodedb"),
            ("ndb load", "postgres://nodedb@127.0.0.1:6432/nodedb"),
        ];
        // `ndb backups` only begins like a client.
        let mut clients = clients.iter().filter(|_| !command.contains("ndb backups"));
        let client = clients.find(|(c, _)| command.contains(c) && !command.contains("--url"));
        let command = match client {
            Some((client, url)) => command.replace(client, &format!("{client} --url {url}")),
            None => command.to_owned(),
        };
        if !["6432", "6433", "6480"].iter().any(|p| command.contains(p)) {
            return command;
        }
        self.server();
        replace_numbers(&command, &self.ports())
    }

    fn server(&mut self) -> &Server {
        if self.server.is_none() {
            let (output, good) = self.serve("ndb serve");
            assert!(good, "no server: {output}");
        }
        self.server.as_ref().expect("it was started")
    }

    /// The ports that pages name, and those of the node, once it runs.
    fn ports(&self) -> Vec<(u16, u16)> {
        let Some(server) = &self.server else {
            return Vec::new();
        };
        vec![
            (6432, server.pg.port()),
            (6433, server.native.port()),
            (6480, server.http.port()),
        ]
    }

    fn known(&self, output: String) -> String {
        let ports = self.ports().into_iter();
        let ports: Vec<_> = ports.map(|(known, real)| (real, known)).collect();
        replace_numbers(&output, &ports)
    }

    fn serve(&mut self, command: &str) -> (String, bool) {
        if let Some(server) = self.server.take() {
            server.kill();
        }
        let ports = "--pg-port 0 --http-port 0 --native-port 0";
        let mut shell = self.command("exec env ", &format!("{command} {ports}"));
        shell.stderr(Stdio::null());
        match Server::launch(&mut shell) {
            Ok(server) => {
                let ready = server.ready.clone();
                self.server = Some(server);
                (self.known(ready), true)
            }
            Err(problem) => (problem, false),
        }
    }

    fn shell(&self, text: &str) -> (String, bool) {
        let output = self.command("exec 2>&1\n", text).output().expect("a shell");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (text, output.status.success())
    }

    /// Runs a command until it has printed `count` lines, and returns them.
    fn first_lines(&self, text: &str, count: usize) -> String {
        let mut command = self.command("exec 2>&1\n", text);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("a shell");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let lines: Vec<String> = output.lines().map_while(Result::ok).take(count).collect();
        // `timeout` passes the signal on to the whole pipeline.
        let told = Command::new("kill").arg(child.id().to_string()).status();
        told.expect("a signal");
        child.wait().expect("the shell ends");
        lines.join("\n")
    }

    /// A shell in the folder that finds `ndb`.
    fn command(&self, prefix: &str, text: &str) -> Command {
        let ndb = Path::new(env!("CARGO_BIN_EXE_ndb"));
        let mut path = ndb.parent().expect("a folder").as_os_str().to_owned();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = if prefix.starts_with("exec env") {
            // The server ends with the test, not by the clock.
            Command::new("sh")
        } else {
            let mut command = Command::new("timeout");
            command.args([COMMAND_SECONDS_MAX, "sh"]);
            command
        };
        command
            .arg("-c")
            .arg(format!("{prefix}{text}"))
            .current_dir(self.folder.path())
            .env("PATH", path)
            .env("HOME", self.folder.path())
            .env("PAGER", "cat")
            .stdin(Stdio::null());
        command
    }
}

/// The blocks of the SDK's guide stand in the example as they are, in this order, and the example
/// runs to its end.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_sdk_example_is_the_guide() {
    let example = concat!(
        include_str!("../../../../nodedb-client/examples/guide/main.rs"),
        include_str!("../../../../nodedb-client/examples/guide/steps.rs"),
    );
    assert_excerpts("sdk.md", example);
    let mut place = Place::new();
    let url = format!("ndb://{}", place.server().native);
    let client = Client::connect(&url).await.expect("a connection");
    sdk::run(&client).await.expect("the example runs");
}

/// Panics unless the `rust` blocks of a guide stand in `example` as they are, in their order.
fn assert_excerpts(guide: &str, example: &str) {
    let flat = |text: &str| {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        lines.join("\n")
    };
    let page =
        std::fs::read_to_string(project().join("docs/guides").join(guide)).expect("the guide");
    let example = flat(example);
    let mut at = 0;
    for block in page.split("```rust\n").skip(1) {
        let block = flat(block.split("```").next().unwrap_or_default());
        let found = example[at..].find(block.trim());
        at += found.unwrap_or_else(|| panic!("the example lacks, or has elsewhere:\n{block}"));
    }
    assert!(at > 0, "the guide shows code");
}

/// Replaces each whole number in `text` that is the first of a pair with the second.
fn replace_numbers(text: &str, pairs: &[(u16, u16)]) -> String {
    let runs = text
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    runs.map(|run| {
        let run = String::from_utf8_lossy(run);
        let pair = pairs.iter().find(|(old, _)| old.to_string() == run);
        pair.map_or(run.into_owned(), |(_, new)| new.to_string())
    })
    .collect()
}

#[test]
fn a_port_that_contains_a_default_port_is_kept_whole() {
    let ports = [(6432, 46433), (6433, 36480), (6480, 40000)];
    assert_eq!(
        replace_numbers("é:6432 port=6433 6480/ 64320", &ports),
        "é:46433 port=36480 40000/ 64320"
    );
}
