//! `WATCH`, `MULTI` and `EXEC`: commands that are queued, and then run as one transaction.

use bytes::Bytes;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Failure, SqlState};

use super::Client;
use crate::command::Unit;
use crate::database::{Watched, error_of};
use crate::memory::{Held, detached, footprint};
use crate::notify;
use crate::reply::{OK, Reply};
use crate::together::{self, TRIES_MAX, is_in_the_way};

/// Commands that a `MULTI` may queue.
const QUEUED_MAX: usize = 100_000;

impl Client {
    /// Queues a command of a `MULTI`.
    pub(super) fn queue(&mut self, words: &[Bytes]) -> Result<Reply, Failure> {
        self.hold_more(Held::Transaction, footprint(words))?;
        let queued = self.multi.queued.get_or_insert_default();
        if queued.len() == QUEUED_MAX {
            self.multi.has_refused = true;
            return Ok(Reply::error("ERR too many commands in a transaction"));
        }
        queued.push(words.iter().map(detached).collect());
        Ok(Reply::Status("QUEUED"))
    }

    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Reply {
        if let Err(failure) = self.hold_more(Held::Transaction, 2 * footprint(keys)) {
            return error_of(&failure);
        }
        let Some(session) = self.session.as_mut() else {
            return Reply::Null;
        };
        for key in keys {
            tokio::task::coop::consume_budget().await;

            let databases = &mut self.databases;
            match databases
                .watch(session, self.database, &detached(key), &self.shown)
                .await
            {
                Ok(watched) => self.multi.watched.push(watched),
                Err(failure) => return error_of(&failure),
            }
        }
        OK
    }

    /// Implements `EXEC`: runs the commands queued since `MULTI`, and then notifies subscribers and blocked clients.
    pub(super) async fn execute(&mut self) -> Reply {
        let Some(queued) = self.multi.queued.take() else {
            return Reply::error("ERR EXEC without MULTI");
        };
        self.execute_queued(&queued).await
    }

    /// Runs queued commands: on one core in one step where that is possible.
    async fn execute_queued(&mut self, queued: &[Vec<Bytes>]) -> Reply {
        let watched = std::mem::take(&mut self.multi.watched);
        if std::mem::take(&mut self.multi.has_refused) {
            return Reply::error("EXECABORT Transaction discarded because of previous errors.");
        }
        if watched.iter().any(Watched::was_created) {
            return Reply::NullArray;
        }
        if queued.is_empty() && watched.is_empty() {
            return Reply::Array(Vec::new());
        }
        let units = queued.iter().map(|words| self.unit(&words[..], true));
        let units: Option<Vec<Unit>> = units.collect();
        let is_here = |watched: &Watched| watched.database == self.database;
        if let (Some(units), true) = (units, watched.iter().all(is_here) && !notify::is_on(self)) {
            let Some(session) = self.session.as_mut() else {
                return Reply::Null;
            };
            let run = self.databases.run_unless_changed(
                session,
                self.database,
                &watched,
                units,
                &self.shown,
            );
            match run.await {
                Ok(None) => return Reply::NullArray,
                Ok(Some((units, answers))) => {
                    self.signal(units.iter().map(Unit::words));
                    let each = units.iter().zip(answers).map(|(unit, answers)| {
                        let mut out = Vec::new();
                        unit.reply(answers, &mut out);
                        Reply::Raw(out.into())
                    });
                    return Reply::Array(each.collect());
                }
                // They are too much for one step: each is a statement of a transaction then.
                Err(failure) if failure.code() == SqlState::ProgramLimitExceeded => {}
                Err(failure) => return error_of(&failure),
            }
        }
        let database = self.database;
        for _ in 0..TRIES_MAX {
            self.database = database;
            if let Err(failure) = self.hold(Held::Parts, 0) {
                return error_of(&failure);
            }
            match self.execute_within(queued, &watched).await {
                Err(failure) if is_in_the_way(&failure) => {}
                Err(failure) => return error_of(&failure),
                Ok(reply) => return reply,
            }
        }
        Reply::error("ERR the transaction failed after too many retries")
    }

    /// Runs queued commands as a transaction of the session.
    async fn execute_within(
        &mut self,
        queued: &[Vec<Bytes>],
        watched: &[Watched],
    ) -> Result<Reply, Failure> {
        // Without tables a key cannot be locked.
        let used = watched.iter().map(|watched| watched.database);
        for database in used.chain([self.database]) {
            self.make_tables_of(database).await?;
        }
        together::begin(self, Isolation::ReadCommitted).await?;
        let replies = self.each_within(queued, watched).await;
        together::end(self, matches!(replies, Ok(Some(_)))).await?;
        Ok(replies?.map_or(Reply::NullArray, Reply::Array))
    }

    async fn each_within(
        &mut self,
        queued: &[Vec<Bytes>],
        watched: &[Watched],
    ) -> Result<Option<Vec<Reply>>, Failure> {
        for one in watched {
            let Some(session) = self.session.as_mut() else {
                return Ok(None);
            };
            let one = std::slice::from_ref(one);
            let database = one[0].database;
            let check =
                self.databases
                    .run_unless_changed(session, database, one, Vec::new(), &self.shown);
            if check.await?.is_none() {
                return Ok(None);
            }
        }
        let mut replies = Vec::with_capacity(queued.len());
        for words in queued {
            tokio::task::coop::consume_budget().await;

            let reply = self.nested(words.clone()).await?;
            self.hold_more(Held::Parts, reply.len())?;
            replies.push(Reply::Raw(reply.into()));
        }
        Ok(Some(replies))
    }
}
