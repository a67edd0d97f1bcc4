//! The scratch databases of a plan, on the server of the real one.
//!
//! Nobody else can connect to one, and its schedules do not run, because it allows no connections. It has no rows, so its
//! other consumers have nothing to do. Its name has the process id of the session that has created it, by which a later
//! run finds what a killed one has left.
//!
//! The role that runs the plan owns them. Any other owner could allow connections, and edit the wanted schema (S3).

use anyhow::{Context, Result};
use nodedb_client::Url;
use tokio_postgres::Client;

use crate::dump::{ask, literal};
use crate::{guard, login};

const SETTINGS: &str = "SET check_function_bodies = off; SET statement_timeout = 0; \
    SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3";
/// The process id, the time zone, and the owner of the database if it is another role that this one can act as.
const SESSION: &str = "SELECT pg_backend_pid(), current_setting('TimeZone'), CASE WHEN pg_has_role(datdba, 'MEMBER') \
    THEN quote_ident(nullif(pg_get_userbyid(datdba), current_user)) END FROM pg_database WHERE datname = current_database()";
/// The scratch databases of this session, and of sessions that have ended.
const UNUSED: &str = "SELECT datname FROM pg_database WHERE datname ~ '^ndb_scratch_[0-9]+_(wanted|rehearsal|replay)$' \
    AND pg_has_role(datdba, 'USAGE') AND split_part(datname, '_', 3) NOT IN \
    (SELECT pid::text FROM pg_stat_activity WHERE pid <> pg_backend_pid())";

/// Returns the settings under which definitions are read and steps run (S3).
pub fn settings() -> String {
    let strict = guard::STRICT.join("; ");
    format!("{strict}; {}; {SETTINGS}", guard::DEFINING)
}

/// The connection to the real database.
pub struct Target {
    pub client: Client,
    url: Url,
    /// The search path with which sessions of the database begin.
    search_path: String,
}

impl Target {
    pub async fn new(client: Client, url: Url) -> Result<Target> {
        let shown = ask(&client, "RESET search_path; SHOW search_path").await?;
        let search_path = shown.first().map_or("", |row| row.text(0)).to_owned();
        ask(&client, &settings()).await?;
        Ok(Target {
            client,
            url,
            search_path,
        })
    }

    /// Creates an empty database and connects to it. `purpose` is `wanted`, `rehearsal` or `replay`. An earlier
    /// database with that purpose is dropped.
    pub async fn scratch(&self, purpose: &str) -> Result<Client> {
        let rows = ask(&self.client, SESSION).await?;
        let session = rows.first().context("the database was dropped")?;
        let name = format!("ndb_scratch_{}_{purpose}", session.text(0));
        ask(
            &self.client,
            &format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)"),
        )
        .await?;
        let create = format!("CREATE DATABASE {name} TEMPLATE template0 ALLOW_CONNECTIONS false");
        ask(&self.client, &create)
            .await
            .context("a plan needs scratch databases, and so a role with CREATEDB")?;
        // Outside of Raft group 0, each must be sent by itself.
        for statement in [
            format!("REVOKE CONNECT ON DATABASE {name} FROM PUBLIC"),
            format!("GRANT CREATE ON DATABASE {name} TO PUBLIC"),
            format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"),
        ] {
            ask(&self.client, &statement).await?;
        }
        let client = login::connect_to_database(&self.url, &name).await?;
        ask(
            &self.client,
            &format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false"),
        )
        .await?;
        ask(
            &client,
            &format!(
                "{}; SET TimeZone = {}",
                settings(),
                literal(session.text(1))
            ),
        )
        .await?;
        if let Some(owner) = session.field(2) {
            // As in the real database, that role can then create objects in `public`, and is the grantor there.
            ask(&client, &format!("ALTER SCHEMA public OWNER TO {owner}")).await?;
        }
        Ok(client)
    }

    /// The statements with which a session of a scratch database prepares for a file.
    pub fn settings_of_files(&self) -> String {
        let path = literal(&self.search_path);
        format!(
            "SELECT pg_catalog.set_config('search_path', {path}, false); SET check_function_bodies = off"
        )
    }

    /// Drops the scratch databases of this run, and those that killed runs have left.
    pub async fn clean_up(&self) -> Result<()> {
        for row in ask(&self.client, UNUSED).await? {
            ask(
                &self.client,
                &format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", row.text(0)),
            )
            .await?;
        }
        Ok(())
    }
}
