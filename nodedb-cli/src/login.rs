//! Finds the credentials for a connection. The password comes from the URL, `PGPASSWORD`, `~/.pgpass` or a prompt. An
//! access token in `NODEDB_TOKEN` replaces user and password, unless the URL names a user.

use std::io::{BufRead, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use nodedb_client::{Client, Failure, SqlState};
use nodedb_types::access_token;
use nodedb_types::quote::quoted;
use nodedb_types::role::OWNER;
use nodedb_types::scram::Verifier;

use crate::exit::Exit;
use crate::{URL, not_connected};

/// The environment variable with an access token.
const TOKEN: &str = "NODEDB_TOKEN";

/// A URL without a password.
#[derive(PartialEq, Eq, Debug)]
struct Place<'a> {
    scheme: &'a str,
    user: &'a str,
    /// Host and port, and options.
    rest: &'a str,
}

/// `None` of a URL that has a password.
fn place(url: &str) -> Option<Place<'_>> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("ndb", url));
    let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let has_password = user.contains(':') || rest.contains("pass=");
    (!has_password).then_some(Place { scheme, user, rest })
}

fn with_password(place: &Place<'_>, password: &str) -> String {
    let Place { scheme, user, rest } = place;
    let plain = |byte: u8| byte.is_ascii_alphanumeric();
    let bytes = password.bytes();
    let encoded = bytes.map(|byte| match plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02x}"),
    });
    format!("{scheme}://{user}:{}@{rest}", encoded.collect::<String>())
}

/// The password that a file of PostgreSQL's form has for a user and a server: lines of
/// `host:port:database:user:password`, where `*` stands for anything and `\` takes the meaning of `:`.
fn kept(file: &str, user: &str, server: &str) -> Option<String> {
    let server = server.split(['?', '/']).next().unwrap_or_default();
    let (host, port) = server.rsplit_once(':').unwrap_or((server, "6433"));
    let wanted = [host, port, "nodedb", user];
    file.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|line| {
            let mut fields = vec![String::new()];
            let mut characters = line.chars();
            while let Some(c) = characters.next() {
                match c {
                    ':' if fields.len() < 5 => fields.push(String::new()),
                    '\\' => fields.last_mut()?.extend(characters.next()),
                    c => fields.last_mut()?.push(c),
                }
            }
            let [named @ .., password] = &fields[..] else {
                return None;
            };
            let is_meant = named.len() == wanted.len()
                && named
                    .iter()
                    .zip(wanted)
                    .all(|(named, wanted)| named == "*" || named == wanted);
            is_meant.then(|| password.clone())
        })
}

/// Returns the user's password for `server` (`host:port`) from `PGPASSWORD` or the password file.
pub fn known(user: &str, server: &str) -> Option<String> {
    let from_file = || {
        let home = std::env::var_os("HOME")?;
        let file = std::env::var_os("PGPASSFILE").map(PathBuf::from);
        let file = file.unwrap_or_else(|| Path::new(&home).join(".pgpass"));
        let mode = std::fs::metadata(&file).ok()?.permissions().mode();
        if mode & 0o077 != 0 {
            let shown = file.display();
            eprintln!(
                "ndb: {shown} is ignored because other users can access it; run chmod 600 on it"
            );
            return None;
        }
        kept(&std::fs::read_to_string(file).ok()?, user, server)
    };
    std::env::var("PGPASSWORD").ok().or_else(from_file)
}

/// A password that the user types, unseen; from a pipe it is a line.
fn asked(prompt: &str) -> std::io::Result<String> {
    if std::io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Connects to a server, with a password if one is known or needed.
pub async fn connect(url: &str) -> Result<Client, Failure> {
    let Some(place) = place(url) else {
        return Client::connect_exclusive(url).await;
    };
    if place.user.is_empty()
        && let Ok(token) = std::env::var(TOKEN)
    {
        if access_token::role_of(&token).is_none() {
            let message = format!("{TOKEN} does not hold a token");
            let failure = Failure::new(SqlState::InvalidParameterValue, message);
            return Err(failure.with_hint("CREATE TOKEN makes one."));
        }
        let user = access_token::USER;
        return Client::connect_exclusive(&with_password(&Place { user, ..place }, &token)).await;
    }
    let name = if place.user.is_empty() {
        OWNER
    } else {
        place.user
    };
    if let Some(password) = known(name, place.rest) {
        return Client::connect_exclusive(&with_password(&place, &password)).await;
    }
    match Client::connect_exclusive(url).await {
        Err(failure)
            if failure.code() == SqlState::InvalidPassword && std::io::stdin().is_terminal() =>
        {
            let password = asked(&format!("Password for user {name}: ")).map_err(|_| failure)?;
            Client::connect_exclusive(&with_password(&place, &password)).await
        }
        Err(failure) if failure.code() == SqlState::InvalidPassword => Err(failure.with_hint(
            "Set the password in PGPASSWORD, in ~/.pgpass, or in the URL: ndb://user:password@host.",
        )),
        connected => connected,
    }
}

#[derive(Args)]
pub struct Passwd {
    /// The user whose password is set; by default the superuser
    #[arg(default_value = OWNER)]
    user: String,
    /// The server
    #[arg(long, default_value = URL)]
    url: String,
}

/// Prompts for a new password, which must not be empty. On a terminal it asks twice.
pub fn new_password(user: &str) -> Result<String> {
    let password = asked(&format!("New password for user {user}: "))?;
    if std::io::stdin().is_terminal() && asked("Repeat the password: ")? != password {
        bail!("the passwords do not match");
    }
    if password.is_empty() {
        bail!("the password must not be empty");
    }
    Ok(password)
}

/// Sets a user's password. The server receives only a SCRAM verifier, not the password.
pub async fn passwd(wanted: &Passwd) -> Result<Exit> {
    let client = match connect(&wanted.url).await {
        Ok(client) => client,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    let password = new_password(&wanted.user)?;
    let mut salt = [0; nodedb_types::scram::SALT_BYTES];
    getrandom::fill(&mut salt).context("could not generate random bytes")?;
    let verifier = Verifier::new(&password, salt);
    let user = quoted(&wanted.user);
    let statement = format!("ALTER ROLE {user} PASSWORD '{verifier}'");
    client.execute(&statement, &[]).await?;
    writeln!(std::io::stdout(), "the password of {} is set", wanted.user)?;
    Ok(Exit::Good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_of_a_file() {
        let file = "# a comment\nhost:1:nodedb:ada:a\\:b\\\\c\n*:*:*:bob:x:y\n";
        assert_eq!(kept(file, "ada", "host:1").as_deref(), Some("a:b\\c"));
        assert_eq!(kept(file, "ada", "host:2"), None);
        assert_eq!(kept(file, "bob", "other").as_deref(), Some("x:y"));
    }

    #[test]
    fn urls_get_a_password() {
        assert_eq!(place("ndb://ada:x@host:1"), None);
        let place = place("ndbs://ada@host:1?ca=f").expect("no password");
        assert_eq!(with_password(&place, "a@b"), "ndbs://ada:a%40b@host:1?ca=f");
        assert_eq!(
            kept("host:1:*:ada:x", "ada", place.rest).as_deref(),
            Some("x")
        );
    }
}
