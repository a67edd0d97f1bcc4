//! The interactive loop, and reconnecting.
//!
//! A statement is never repeated after a lost connection. One that was typed while the connection was gone is not run
//! either: it may rely on a transaction, a setting or a temporary table of the old session.

use std::time::{Duration, Instant};

use anyhow::Result;
use nodedb_client::{Client, Failure, TransactionState};

use super::complete::Catalog;
use super::editor::Editor;
use super::statement::texts;
use super::{Outcome, Shell, Stop, input, interrupted, say, tell};
use crate::exit::Exit;
use crate::{login, render, split};

/// How long a server may be away before the prompt returns.
const RECONNECT_MAX: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

impl Shell {
    pub(super) async fn prompt(&mut self) -> Result<Exit> {
        let mut editor = Editor::new();
        self.draft = Some(String::new());
        let mut database = self.begin_session().await?;
        let version = env!("CARGO_PKG_VERSION");
        say(&format!(
            "ndb {version}. \\? for help, \\q to quit, Tab to complete."
        ));
        let mut state = Some(TransactionState::Idle);
        loop {
            let mark = match state {
                Some(TransactionState::Idle) => "=",
                Some(TransactionState::Open) => "=*",
                Some(TransactionState::Failed) => "=!",
                None => "!?",
            };
            let prompt = format!("{}{mark}> ", render::printable(&database));
            let catalog = Catalog::new(self.client.clone(), state);
            let draft = self.draft.replace(String::new()).unwrap_or_default();
            // The editor blocks its thread; the connection's tasks need theirs meanwhile.
            let read = tokio::task::spawn_blocking(move || {
                let text = editor.read(&prompt, draft, catalog);
                (editor, text)
            });
            let (back, text) = read.await?;
            editor = back;
            let text = match text?.as_deref().map(str::trim_start) {
                None => return Ok(Exit::Good),
                Some(text) => alias(text).unwrap_or(text).to_owned(),
            };
            if split::is_blank(&text) {
                continue;
            }
            // A Ctrl-C in a pager or an editor was not meant for this statement.
            self.interrupts = None;
            let first = text.split_whitespace().next().unwrap_or_default();
            let needs_session =
                !["\\q", "\\quit", ".quit", ".exit", "\\?", "\\c", "\\connect"].contains(&first);
            if needs_session && self.client.is_closed() {
                state = self.reconnect(state).await;
                tell("Your input was not run. Press the Up key to recall it.");
                continue;
            }
            if let Err(Stop::Quit) = self.run_text(&text, None).await {
                return Ok(Exit::Good);
            }
            self.interrupts = None;
            state = match self.transaction_state().await {
                None if needs_session => self.reconnect(state).await,
                state => state,
            };
            if state == Some(TransactionState::Idle) && text.contains("\\c") {
                database = self.current_database().await.unwrap_or(database);
            }
        }
    }

    /// `None` if the connection has ended.
    async fn transaction_state(&mut self) -> Option<TransactionState> {
        // The client of a cluster would start a new session without a word.
        if self.client.is_closed() {
            return None;
        }
        tokio::select! {
            state = self.client.transaction_state() => state.ok(),
            () = interrupted(&mut self.interrupts) => {
                self.client.close();
                None
            }
        }
    }

    /// Returns the state of the new session, if there is one. `before` is the last known state of the old one.
    async fn reconnect(&mut self, before: Option<TransactionState>) -> Option<TransactionState> {
        tell("The connection was lost. Connecting again (Ctrl-C stops)…");
        if before.is_some_and(|state| state != TransactionState::Idle) {
            tell("The open transaction has ended. Unless it was committing, it was rolled back.");
        }
        let begin = Instant::now();
        let attempts = async {
            loop {
                match self.client.connect_again(None).await {
                    // A refused login or a dropped database will not get better.
                    Err(failure)
                        if begin.elapsed() < RECONNECT_MAX
                            && !["28", "3D"]
                                .iter()
                                .any(|c| failure.sqlstate().starts_with(c)) => {}
                    outcome => return outcome,
                }
                // reason: the server needs time to start.
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        };
        let connected = tokio::select! {
            connected = attempts => connected,
            () = interrupted(&mut self.interrupts) => {
                tell("\nNot connected. The next statement tries again.");
                return None;
            }
        };
        let adopted = async { self.adopt(connected?).await };
        if let Err(failure) = adopted.await {
            tell(&render::failure(&failure, ""));
            return None;
        }
        tell("Connected, in a new session: settings and temporary tables are gone.");
        Some(TransactionState::Idle)
    }

    /// Ends the present session and continues with that of `client`. Returns the name of its database.
    async fn adopt(&mut self, client: Client) -> Result<String, Failure> {
        std::mem::replace(&mut self.client, client).close();
        self.has_settings = false;
        self.begin_session().await
    }

    async fn begin_session(&mut self) -> Result<String, Failure> {
        self.read_style().await?;
        self.current_database().await
    }

    async fn current_database(&self) -> Result<String, Failure> {
        let rows = self
            .client
            .sql("SELECT pg_catalog.current_database()", &[])
            .await?;
        Ok(rows.collect().await?.iter().flat_map(texts).collect())
    }

    /// Runs `\c`, which opens a new session. If that fails, the old session stays.
    pub(super) async fn connect(&mut self, target: Option<&str>) -> Outcome {
        if self.is_single_transaction {
            return Err(Stop::Command(
                "\\c cannot be used with -1, because it would end the transaction".to_owned(),
            ));
        }
        let connecting = async {
            let client = match target {
                Some(url) if url.contains("://") => login::connect_as_user(url).await,
                name => {
                    self.client
                        .connect_again(name.map(|n| n.trim_matches('"')))
                        .await
                }
            }?;
            // The server refuses an unknown database only at the first request.
            client.execute("SELECT 1", &[]).await?;
            Ok::<_, Failure>(client)
        };
        let client = tokio::select! {
            client = connecting => client?,
            () = interrupted(&mut self.interrupts) => return Err(Stop::Command("interrupted".to_owned())),
        };
        self.adopt(client).await?;
        if self.draft.is_some() {
            say(&self.connection_info().await?);
        }
        Ok(())
    }

    pub(super) async fn connection_info(&mut self) -> Outcome<String> {
        let sql = "SELECT format('Connected to database %I as user %I', current_database(), current_user)";
        let who = self.fetch_text(sql).await?.concat().concat();
        Ok(format!("{who} at {}.", self.client.server()))
    }
}

/// The command that a plain word at the prompt stands for.
fn alias(text: &str) -> Option<&'static str> {
    match text.trim().trim_end_matches(';') {
        "exit" | "quit" => Some("\\q"),
        "help" => Some("\\?"),
        _ => None,
    }
}

/// Whether the text typed at the prompt is complete, so that pressing Enter should run it.
pub(super) fn is_complete(text: &str) -> bool {
    alias(text).is_some() || input::is_complete(text)
}
