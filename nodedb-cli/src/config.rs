//! `ndb config print`: each setting of the server with its value and its origin.

use std::io::Write;

use anyhow::Result;
use clap::{Args, Subcommand};
use nodedb_server::config::SETTINGS;

use crate::serve::Settings;

#[derive(Args)]
pub struct Config {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Show each setting that ndb serve would use with these options, and where it comes from
    Print(Settings),
}

pub fn run(arguments: &Config) -> Result<()> {
    let Action::Print(settings) = &arguments.action;
    let config = settings.load()?;
    let mut rows = vec![["setting", "origin", "value"].map(str::to_owned)];
    for setting in SETTINGS {
        let given = config.given.iter().find(|given| given.name == setting.name);
        let (origin, value) = match given {
            None => ("default".to_owned(), setting.default),
            Some(given) if given.origin == "the environment" => (
                format!("NODEDB_{}", setting.name.to_uppercase()),
                &*given.value,
            ),
            Some(given) => (given.origin.clone(), &*given.value),
        };
        rows.push([setting.name.to_owned(), origin, value.to_owned()]);
    }
    let width = |at: usize| rows.iter().map(|row| row[at].len()).max().unwrap_or(0);
    let (names, origins) = (width(0), width(1));
    for [name, origin, value] in &rows {
        writeln!(
            std::io::stdout(),
            "{name:names$}  {origin:origins$}  {value}"
        )?;
    }
    for (variable, near) in &config.ignored {
        let hint = near.as_ref().map(|near| format!("; did you mean {near}?"));
        eprintln!("ndb: {variable} is ignored{}", hint.unwrap_or_default());
    }
    Ok(())
}
