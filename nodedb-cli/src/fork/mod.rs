//! `ndb fork`: creates, lists, resets, renews and drops the forks of a server.
//!
//! Each action is one statement. Standard output gets only a URL or the list, for scripts. Other tools work on a
//! [`temporary`] fork, and those that change a schema share the reports of a [`rehearsal`].

mod port_owners;
pub mod rehearsal;
pub mod temporary;

use std::io::Write;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use nodedb_types::quote::quoted;
use tokio_postgres::Client;

use crate::dump::{Row, ask, literal};
use crate::exit::Exit;
use crate::render::Format;
use crate::shell::Shell;
use crate::{login, not_connected};

const LIST: &str = "SELECT name, owner, state, url, http_url, commit_ts, expires_at, is_cloned, error \
    FROM pg_catalog.ndb_forks ORDER BY name";

#[derive(Args)]
pub struct Fork {
    #[command(subcommand)]
    action: Action,
    /// The server that has the forks
    #[arg(long, global = true, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
}

#[derive(Subcommand)]
enum Action {
    /// Create a fork, and print its URL
    Create {
        /// Letters, digits, _ and -
        name: String,
        /// Drop the fork after this time, such as '1 day'
        #[arg(long, value_name = "INTERVAL")]
        valid_for: Option<String>,
        /// Fork a past moment from the archive, such as 2027-01-02T09:00:00Z
        #[arg(long, value_name = "TIMESTAMP")]
        as_of: Option<String>,
    },
    /// List the forks
    List {
        /// The output format
        #[arg(long, value_enum, default_value = "table")]
        format: Format,
    },
    /// Discard the changes of a fork, give it the server's present data, and print its URL
    Reset {
        /// The fork
        name: String,
    },
    /// Change when a fork expires
    Renew {
        /// The fork
        name: String,
        /// Drop the fork after this time from now, such as '1 week'
        #[arg(long, value_name = "INTERVAL")]
        valid_for: String,
    },
    /// Stop a fork and delete its data
    Drop {
        /// The fork
        name: String,
        /// Succeed if there is no such fork, for example because it has expired
        #[arg(long)]
        if_exists: bool,
    },
}

impl Action {
    fn statement(&self) -> String {
        let clause = |words: &str, value: &Option<String>| match value {
            Some(value) => format!(" {words} {}", literal(value)),
            None => String::new(),
        };
        match self {
            Action::Create {
                name,
                valid_for,
                as_of,
            } => format!(
                "CREATE FORK {}{}{}",
                quoted(name),
                clause("AS OF", as_of),
                clause("VALID FOR", valid_for)
            ),
            Action::List { .. } => LIST.to_owned(),
            Action::Reset { name } => format!("ALTER FORK {} RESET", quoted(name)),
            Action::Renew { name, valid_for } => {
                format!(
                    "ALTER FORK {} VALID FOR {}",
                    quoted(name),
                    literal(valid_for)
                )
            }
            Action::Drop { name, if_exists } => {
                let condition = if *if_exists { "IF EXISTS " } else { "" };
                format!("DROP FORK {condition}{}", quoted(name))
            }
        }
    }

    /// Runs the statement. A timeout of the role is meant for applications, and a copy can take long.
    async fn send(&self, client: &Client) -> Result<Vec<Row>> {
        ask(client, "SET statement_timeout = 0").await?;
        ask(client, &self.statement()).await
    }
}

/// What the server answers when it has created or reset a fork.
struct Created {
    url: String,
    commit: String,
    is_cloned: bool,
}

impl Created {
    fn of(rows: &[Row]) -> Result<Created> {
        let row = rows
            .first()
            .context("the server runs a different version")?;
        Ok(Created {
            url: row.text(0).to_owned(),
            commit: row.text(1).to_owned(),
            is_cloned: row.text(2) == "t",
        })
    }

    /// Says on standard error what the fork has, and whether it takes new space.
    fn announce(&self, name: &str) {
        let blocks = if self.is_cloned {
            "its blocks are shared"
        } else {
            "its blocks were copied"
        };
        eprintln!("fork {name} is at commit {}; {blocks}", self.commit);
    }
}

pub async fn run(wanted: &Fork) -> Result<Exit> {
    let action = &wanted.action;
    if let Action::List { format } = action {
        return match login::connect(&wanted.url).await {
            Ok(client) => {
                let mut shell = Shell::new(client, *format);
                shell.run_arguments(&[action.statement()]).await
            }
            Err(failure) => Ok(not_connected(&failure)),
        };
    }
    let client = match login::connect_with_notices(&wanted.url).await {
        Ok(client) => client,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    let rows = match action.send(&client).await {
        Ok(rows) => rows,
        Err(error) => {
            eprintln!("ndb: {error:#}");
            return Ok(Exit::after_failure(&client));
        }
    };
    if let Action::Create { name, .. } | Action::Reset { name } = action {
        let created = Created::of(&rows)?;
        created.announce(name);
        writeln!(std::io::stdout(), "{}", created.url)?;
    }
    Ok(Exit::Good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted() {
        let create = Action::Create {
            name: "PR-42".to_owned(),
            valid_for: Some("1'; --".to_owned()),
            as_of: Some("2027-01-02".to_owned()),
        };
        assert_eq!(
            create.statement(),
            "CREATE FORK \"PR-42\" AS OF '2027-01-02' VALID FOR '1''; --'"
        );
    }
}
