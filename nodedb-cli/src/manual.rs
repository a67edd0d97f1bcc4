//! `ndb completions` and `ndb manual`. Like `--help`, both come from the table of commands and options in `main.rs`.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::shell::commands::{COMMANDS, NOTE};

#[derive(Args)]
pub struct Completions {
    /// The shell that will read the script
    shell: clap_complete::Shell,
}

#[derive(Args)]
pub struct Manual {
    /// Write a page for each command into this folder; otherwise ndb(1) goes to standard output
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[rustfmt::skip]
const ENVIRONMENT: &[(&str, &str)] = &[
    ("NODEDB_*", "A setting of the server, such as NODEDB_DATA_DIR. See ndb-serve(1)."),
    ("NODEDB_URL", "The server of every command that has no --url."),
    ("NODEDB_TOKEN", "An access token, used unless the URL names a user."),
    ("PGPASSWORD, PGPASSFILE", "The password, or the file of passwords instead of ~/.pgpass."),
    ("PAGER", "Shows results that do not fit the terminal. The default is less."),
    ("VISUAL, EDITOR", "The editor of \\e. The default is vi."),
    ("NO_COLOR", "Turns colors off."),
];

#[rustfmt::skip]
const FILES: &[(&str, &str)] = &[
    ("~/.ndb_history", "The history of the shell, without inputs that may hold a secret."),
    ("/etc/nodedb/nodedb.toml", "The settings of the service that the Debian package installs."),
    ("/etc/nodedb/password", "The password of that service's superuser."),
];

pub fn completions(wanted: &Completions, mut command: Command) -> Result<()> {
    // The generator panics when it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(wanted.shell, &mut command, "ndb", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

pub fn manual(wanted: &Manual, command: Command) -> Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    match &wanted.dir {
        None => Ok(std::io::stdout().write_all(&page(&command)?)?),
        Some(dir) => {
            let written = std::fs::create_dir_all(dir).and_then(|()| write_pages(&command, dir));
            written.with_context(|| format!("cannot write to {}", dir.display()))
        }
    }
}

fn write_pages(command: &Command, dir: &Path) -> std::io::Result<()> {
    let name = Man::new(command.clone()).get_filename();
    std::fs::write(dir.join(name), page(command)?)?;
    command
        .get_subcommands()
        .try_for_each(|command| write_pages(command, dir))
}

fn page(command: &Command) -> std::io::Result<Vec<u8>> {
    let mut page = Vec::new();
    let source = concat!("NodeDB ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).render(&mut page)?;
    if !["ndb", "sql"].contains(&command.get_name()) {
        return Ok(page);
    }
    let mut roff = Roff::new();
    roff.control("SH", ["SHELL COMMANDS"]).text([roman(NOTE)]);
    for command in COMMANDS {
        let usage = [
            bold(command.names.join(", ")),
            roman(format!(" {}", command.arguments)),
        ];
        roff.control("TP", [])
            .text(usage)
            .text([roman(command.help)]);
    }
    for (title, entries) in [("ENVIRONMENT", ENVIRONMENT), ("FILES", FILES)] {
        roff.control("SH", [title]);
        for (name, text) in entries {
            roff.control("TP", [])
                .text([bold(*name)])
                .text([roman(*text)]);
        }
    }
    roff.to_writer(&mut page)?;
    Ok(page)
}
