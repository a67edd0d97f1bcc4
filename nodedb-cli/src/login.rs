//! Connects to the server of a URL, over either protocol. The password comes from the URL, `PGPASSWORD`, `~/.pgpass` or a prompt. An
//! access token or a JWT in `NODEDB_TOKEN` replaces user and password, unless the URL names a user.
//!
//! Every session begins with [`guard::STRICT`], except those of the functions that end in `as_user` (S3).

use std::io::{BufRead, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use nodedb_client::{Client, Failure, SqlState, Transport, Url};
use nodedb_types::access_token;
use nodedb_types::database::DEFAULT_DATABASE;
use nodedb_types::quote::quoted;
use nodedb_types::role::OWNER;
use nodedb_types::scram::Verifier;
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, NoTls};

use crate::exit::Exit;
use crate::{URL, guard, not_connected};

/// The environment variable with an access token.
const TOKEN: &str = "NODEDB_TOKEN";

/// The parameters of libpq that protect a connection, and the variables that have their defaults.
pub const PROTECTIONS: [(&str, &str); 11] = [
    ("channel_binding", "PGCHANNELBINDING"),
    ("gssencmode", "PGGSSENCMODE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
];

/// Returns the URL of `--url`, or else that of the environment.
pub fn chosen_url(option: Option<&str>) -> Option<String> {
    option
        .map(str::to_owned)
        .or_else(|| std::env::var(crate::URL_VARIABLE).ok())
}

/// Whether a text begins with the scheme of a server's URL.
pub fn is_url(text: &str) -> bool {
    matches!(
        text.split_once("://"),
        Some(("ndb" | "ndbs" | "postgres" | "postgresql", _))
    )
}

/// The password that a file of PostgreSQL's form has for a user and a server: lines of
/// `host:port:database:user:password`, where `*` stands for anything and `\` takes the meaning of `:`.
fn kept(file: &str, wanted: [&str; 4]) -> Option<String> {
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

/// Returns the user's password from `PGPASSWORD`, or from the first line of the password file that fits one of the servers.
pub fn known<'a>(
    user: &str,
    database: &str,
    mut servers: impl Iterator<Item = (&'a str, u16)>,
) -> Option<String> {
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
        let text = std::fs::read_to_string(file).ok()?;
        servers.find_map(|(host, port)| {
            let of = |database| kept(&text, [host, &port.to_string(), database, user]);
            // A role has the same password in all databases.
            of(database).or_else(|| of(DEFAULT_DATABASE))
        })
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

/// Connects to a server over the native protocol, with a password if one is known or needed.
pub async fn connect(url: &str) -> Result<Client, Failure> {
    let client = connect_as_user(url).await?;
    for setting in guard::STRICT {
        match client.execute(setting, &[]).await {
            // Only a restricted session refuses these settings. Its allow lists guard it (S4).
            Err(failure) if failure.code() == SqlState::InsufficientPrivilege => break,
            outcome => outcome?,
        };
    }
    Ok(client)
}

/// Connects as [`connect`] does, but keeps the default settings. The session must run only statements that the user has
/// written or asked for, and queries whose names all have a schema.
pub async fn connect_as_user(url: &str) -> Result<Client, Failure> {
    with_credentials(parse(url)?, Client::connect_exclusive_to).await
}

/// Connects as [`connect_as_user`] does, but over PostgreSQL's protocol.
pub async fn connect_postgres_as_user(url: &str) -> Result<tokio_postgres::Client, Failure> {
    with_credentials(parse(url)?, async |url: &Url| {
        open_postgres(url, url.database(), false).await
    })
    .await
}

/// Connects as [`connect`] does, but over PostgreSQL's protocol.
pub async fn connect_postgres(url: &str) -> Result<tokio_postgres::Client, Failure> {
    Ok(log_in_postgres(url).await?.0)
}

/// Connects as [`connect_postgres`] does, but without the [`PROTECTIONS`] of the environment, which describe an import's source.
pub async fn connect_to_target(url: &str) -> Result<tokio_postgres::Client, Failure> {
    with_credentials(Url::parse(url)?, async |url: &Url| {
        connect_guarded(url, false).await
    })
    .await
}

/// Connects as [`connect_postgres`] does, and prints the server's notices and warnings to standard error.
pub async fn connect_with_notices(url: &str) -> Result<tokio_postgres::Client, Failure> {
    with_credentials(parse(url)?, async |url: &Url| {
        connect_guarded(url, true).await
    })
    .await
}

/// Connects as [`connect_postgres`] does, with the credentials of the URL.
pub async fn connect_guarded(
    url: &Url,
    prints_notices: bool,
) -> Result<tokio_postgres::Client, Failure> {
    guarded(open_postgres(url, url.database(), prints_notices).await?).await
}

/// Connects as [`connect_postgres`] does, and also returns the URL with the credentials that the server has accepted.
pub async fn log_in_postgres(url: &str) -> Result<(tokio_postgres::Client, Url), Failure> {
    with_credentials(parse(url)?, async |url: &Url| {
        Ok((connect_to_database(url, url.database()).await?, url.clone()))
    })
    .await
}

/// Connects over PostgreSQL's protocol to a database of the URL's server, with the URL's credentials.
pub async fn connect_to_database(
    url: &Url,
    database: &str,
) -> Result<tokio_postgres::Client, Failure> {
    guarded(open_postgres(url, database, false).await?).await
}

async fn guarded(client: tokio_postgres::Client) -> Result<tokio_postgres::Client, Failure> {
    let outcome = client.batch_execute(&guard::STRICT.join("; ")).await;
    outcome.map_err(|error| {
        let reason = anyhow::Error::new(error);
        Failure::new(
            SqlState::IoError,
            format!("cannot set up the session: {reason:#}"),
        )
    })?;
    Ok(client)
}

async fn open_postgres(
    url: &Url,
    database: &str,
    prints_notices: bool,
) -> Result<tokio_postgres::Client, Failure> {
    url.connect_postgres(async |transport| {
        start_postgres(url, database, transport, prints_notices).await
    })
    .await
}

async fn start_postgres(
    url: &Url,
    database: &str,
    transport: Transport,
    prints_notices: bool,
) -> Result<tokio_postgres::Client, Failure> {
    let mut config = tokio_postgres::Config::new();
    config
        .user(url.user())
        .password(url.secret())
        .dbname(database);
    if let Some(options) = url.options() {
        config.options(options);
    }
    // The transport does the encryption.
    let started = config
        .ssl_mode(SslMode::Disable)
        .connect_raw(transport, NoTls);
    let (client, mut connection) = started.await.map_err(|error| {
        let Some(refusal) = error.as_db_error() else {
            let message = format!("the connection failed: {:#}", anyhow::Error::new(error));
            return Failure::new(SqlState::IoError, message);
        };
        let code = match refusal.code().code() {
            "28P01" => SqlState::InvalidPassword,
            "28000" => SqlState::InvalidAuthorization,
            _ => SqlState::IoError,
        };
        let failure = Failure::new(code, refusal.message());
        refusal.hint().into_iter().fold(failure, Failure::with_hint)
    })?;
    // The pending request gets the connection's error.
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            if prints_notices && let AsyncMessage::Notice(notice) = message {
                let _ = writeln!(std::io::stderr(), "{notice}");
            }
        }
    });
    Ok(client)
}

/// Gives an address in one of libpq's forms a default for a parameter. Of two values, the parser takes the later one.
fn with_default(url: &str, name: &str, value: &str) -> Option<String> {
    if url.starts_with("postgres://") || url.starts_with("postgresql://") {
        let (place, parameters) = url.split_once('?').unwrap_or((url, ""));
        let value = String::from_iter(value.bytes().map(|byte| format!("%{byte:02X}")));
        return Some(format!("{place}?{name}={value}&{parameters}"));
    }
    let first = url.split_once('=')?.0.trim();
    let value = value.replace('\\', "\\\\").replace('\'', "\\'");
    (first.bytes().all(|c| c.is_ascii_lowercase() || c == b'_'))
        .then(|| format!("{name}='{value}' {url}"))
}

/// Parses a URL. One of libpq takes the [`PROTECTIONS`] that it lacks from the environment. The schemes `ndb` and `ndbs`
/// say themselves how a connection is protected.
fn parse(url: &str) -> Result<Url, Failure> {
    let (mut whole, mut used) = (url.to_owned(), Vec::new());
    for (name, variable) in PROTECTIONS {
        let value = std::env::var(variable).ok().filter(|own| !own.is_empty());
        if let Some(longer) = value.and_then(|value| with_default(&whole, name, &value)) {
            whole = longer;
            used.push(variable);
        }
    }
    Url::parse(&whole).map_err(|failure| match used[..] {
        [] => failure,
        _ => failure.with_hint(format!("Check the URL and {}.", used.join(", "))),
    })
}

/// Calls `open` with the URL and the credentials that are known. On a terminal it asks for a password that is missing.
async fn with_credentials<T>(
    url: Url,
    open: impl AsyncFn(&Url) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !url.secret().is_empty() {
        return open(&url).await;
    }
    if !url.names_user()
        && let Ok(token) = std::env::var(TOKEN)
    {
        if access_token::role_of(&token).is_none() && !access_token::is_jwt(&token) {
            let message = format!("{TOKEN} does not hold a token");
            let failure = Failure::new(SqlState::InvalidParameterValue, message);
            return Err(failure.with_hint("CREATE TOKEN makes one."));
        }
        return open(&url.with_login(access_token::USER, &token)).await;
    }
    let name = url.user();
    if let Some(password) = known(name, url.database(), url.servers()) {
        return open(&url.with_login(name, &password)).await;
    }
    match open(&url).await {
        Err(failure)
            if failure.code() == SqlState::InvalidPassword && std::io::stdin().is_terminal() =>
        {
            let password = asked(&format!("Password for user {name}: ")).map_err(|_| failure)?;
            open(&url.with_login(name, &password)).await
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
    #[arg(long, default_value = URL, env = crate::URL_VARIABLE, hide_env_values = true)]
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
        let of = |host, port, user| kept(file, [host, port, "nodedb", user]);
        assert_eq!(of("host", "1", "ada").as_deref(), Some("a:b\\c"));
        assert_eq!(of("host", "2", "ada"), None);
        assert_eq!(of("other", "1", "bob").as_deref(), Some("x:y"));
    }
}
