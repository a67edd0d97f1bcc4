//! A push: one transaction with the rights of the session, and a savepoint for each change.
//!
//! It locks the ledger of its replica first and moves it last. So pushes of one replica run one after another, and a change
//! has its effect exactly if the ledger says so.

use nodedb_bridge::plan::OnConflict;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::ledger::Ledger;
use nodedb_sync::{Change, PushReply, PushRequest, Refusal};
use nodedb_types::{CollectionId, Failure, Result, SqlState, Value};
use serde::{Deserialize, Serialize};

use super::failure_of;
use super::values::Format;
use crate::catalog::sync::Kind;
use crate::catalog::system::SYNC;
use crate::persist::store;
use crate::persist::sync::{self, Data, Entry, now_us};
use crate::session::Session;
use crate::session::authority::redacted;

/// Runs of a push that meets deadlocks or schema changes.
const TRIES_MAX: u32 = 8;
const SAVEPOINT: &str = "\0sync";
/// Classes of SQLSTATEs, and single ones, that say nothing about the change. The replica sends it again later. What a
/// routine raises is never among them.
const TRANSIENT: [&str; 8] = ["25006", "40", "53", "55006", "55P03", "57", "58", "XX"];
/// Passes over the changes that have failed a foreign key, which a later change may have mended.
const FURTHER_PASSES: usize = 3;

/// The data of a replica's row.
#[derive(Serialize, Deserialize)]
pub(super) struct Account {
    role: u32,
    /// Until then the row is not stored, so a role that can write nothing takes no space.
    has_merged: bool,
    pub ledger: Ledger,
}

fn is_transient(failure: &Failure) -> bool {
    TRANSIENT
        .iter()
        .any(|start| failure.code().code().starts_with(start))
}

/// Stands for a replica among the tables that wake pulls.
pub(super) fn wakeup_of(replica: &str) -> CollectionId {
    CollectionId(xxhash_rust::xxh3::xxh3_64(replica.as_bytes()) as u32)
}

impl Session {
    /// Merges the changes of a replica that are new. Fails with 42501 if the replica is another role's.
    ///
    /// After a failure nothing has changed. A change that cannot succeed is no failure, but is listed in the reply.
    pub async fn push(&mut self, request: &PushRequest) -> Result<PushReply> {
        request.check().map_err(failure_of)?;
        let (mut tries, mut is_immediate) = (1, false);
        loop {
            self.begin_block(Modes {
                isolation: Some(Isolation::ReadCommitted),
                ..Modes::default()
            })?;
            let failure = match Box::pin(self.merge_all(request, is_immediate)).await {
                Err(failure) => failure,
                Ok(Account {
                    has_merged: false,
                    ledger: Ledger { applied, refused },
                    ..
                }) => {
                    self.roll_back_block().await;
                    return Ok(PushReply {
                        applied,
                        refused,
                        time_us: now_us(&self.worker),
                    });
                }
                Ok(Account {
                    ledger: Ledger { applied, refused },
                    ..
                }) => match self.commit_block().await {
                    Ok(()) => {
                        self.worker
                            .node
                            .sync
                            .writes
                            .wakeups
                            .wake(wakeup_of(&request.replica));
                        return Ok(PushReply {
                            applied,
                            refused,
                            time_us: now_us(&self.worker),
                        });
                    }
                    // A deferred check does not say which change has failed it.
                    Err(failure) if !is_transient(&failure) && !is_immediate => {
                        is_immediate = true;
                        self.roll_back_block().await;
                        continue;
                    }
                    Err(failure) => failure,
                },
            };
            self.roll_back_block().await;
            if tries == TRIES_MAX || !failure.code().code().starts_with("40") {
                return Err(redacted(&self.catalog(), self.info.role, failure));
            }
            tries += 1;
        }
    }

    fn account_key(&self, replica: &str) -> Vec<u8> {
        Kind::Ledger.key(self.worker.database(), CollectionId(0), replica.as_bytes())
    }

    /// The row of a replica as the transaction sees it, or a new one.
    pub(super) async fn account_of(&self, replica: &str) -> Result<Account> {
        let ((statement, _snapshot), role) = (self.next_command().snapshot(), self.info.role.0);
        let account = match sync::get(
            &self.worker,
            &statement,
            &[self.account_key(replica)],
            Data::With,
        )
        .await?
        .pop()
        {
            Some(entry) => entry.parse()?,
            None => Account {
                role,
                has_merged: false,
                ledger: Ledger::default(),
            },
        };
        if account.role != role {
            let message = format!("replica \"{replica}\" belongs to another role");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        Ok(account)
    }

    fn account_entry(&self, replica: &str, account: &Account) -> Entry {
        Entry::new(
            self.account_key(replica),
            now_us(&self.worker),
            false,
            account,
        )
    }

    async fn merge_all(&mut self, request: &PushRequest, is_immediate: bool) -> Result<Account> {
        self.check_writable("a push")?;
        let replica = &request.replica;
        let new = self.account_entry(replica, &self.account_of(replica).await?);
        let lock = store::row_touch(&Value::Bytea(new.key.clone()))?;
        self.write_system(SYNC, vec![new.insert(OnConflict::Nothing)?])
            .await?;
        self.write_system(SYNC, vec![lock]).await?;
        let mut account = self.account_of(replica).await?;
        if is_immediate {
            self.run_built(&sql!("SET CONSTRAINTS ALL IMMEDIATE"), &[])
                .await?;
        }
        let changes = account.ledger.admit(request);
        for (change, failure) in changes.iter().zip(self.merge_each(request, changes).await?) {
            account.has_merged |= failure.is_none();
            match failure {
                None => account.ledger.merged(change.number),
                Some(failure) => account.ledger.refuse(Refusal {
                    number: change.number,
                    code: failure.sqlstate().to_owned(),
                    message: failure.message().to_owned(),
                    detail: failure.detail().map(str::to_owned),
                }),
            }
        }
        self.write_system(SYNC, vec![self.account_entry(replica, &account).put()?])
            .await?;
        Ok(account)
    }

    /// Why each change is refused, if it is. One statement of a replica may have written a row before the one it refers to.
    async fn merge_each(
        &mut self,
        request: &PushRequest,
        changes: &[Change],
    ) -> Result<Vec<Option<Failure>>> {
        let (mut failures, mut todo) =
            (vec![None; changes.len()], Vec::from_iter(0..changes.len()));
        for _ in 0..=FURTHER_PASSES {
            for at in &todo {
                failures[*at] = match self.merge_or_undo(request, &changes[*at]).await {
                    Err(failure) if is_transient(&failure) => return Err(failure),
                    merged => merged.err(),
                };
                self.notices().take();
            }
            let is_last_of_row = |at: usize| {
                !changes[at + 1..]
                    .iter()
                    .any(|later| later.table == changes[at].table && later.key == changes[at].key)
            };
            let has_merged = todo.iter().any(|at| failures[*at].is_none());
            todo.retain(|at| {
                has_merged
                    && failures[*at]
                        .as_ref()
                        .is_some_and(|failure: &Failure| failure.sqlstate() == "23503")
                    && is_last_of_row(*at)
            });
            todo.reverse();
        }
        Ok(failures)
    }

    async fn merge_or_undo(&mut self, request: &PushRequest, change: &Change) -> Result<()> {
        change.check(now_us(&self.worker)).map_err(failure_of)?;
        let format = Format {
            is_text: request.text,
        };
        self.savepoint(SAVEPOINT)?;
        let mut merged = Box::pin(self.merge_change(&request.replica, change, format)).await;
        // A key without a row cannot be locked. If another transaction has inserted it meanwhile, the two are merged now.
        if merged
            .as_ref()
            .is_err_and(|failure| failure.code() == SqlState::UniqueViolation)
        {
            self.roll_back_to(SAVEPOINT).await?;
            merged = Box::pin(self.merge_change(&request.replica, change, format)).await;
        }
        if merged.is_err() {
            self.roll_back_to(SAVEPOINT).await?;
        }
        self.release_savepoint(SAVEPOINT)?;
        merged
    }
}
