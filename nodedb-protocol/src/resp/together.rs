//! Runs a command of several steps as a transaction, unless the client is in one already.

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use nodedb_types::{Failure, Result, SqlState};

use super::connection::Client;
use super::reply::Reply;
use nodedb_sql::statement::transaction::{Isolation, Modes};

/// The maximum number of attempts for a Redis command whose transaction keeps conflicting with other transactions.
pub const TRIES_MAX: u32 = 100;

/// A function that implements a Redis command inside a transaction. It takes the client and the request's arguments.
pub type Steps = for<'a> fn(&'a mut Client, &'a [Bytes]) -> LocalBoxFuture<'a, Result<Reply>>;

/// Whether a failure is a serialization failure or a deadlock, so that the transaction can be retried.
pub fn is_in_the_way(failure: &Failure) -> bool {
    [SqlState::SerializationFailure, SqlState::DeadlockDetected].contains(&failure.code())
}

/// Runs a multi-step Redis command as a transaction. An error reply rolls back its writes, and a conflict causes a
/// retry. If the client is already in a transaction, the steps run once in it, and this function rolls nothing back.
pub async fn run(
    client: &mut Client,
    words: &[Bytes],
    writes: bool,
    steps: Steps,
) -> Result<Reply> {
    for _ in 0..TRIES_MAX {
        match once(client, words, writes, steps).await {
            Err(failure) if is_in_the_way(&failure) && !client.is_in_transaction() => {}
            other => return other,
        }
    }
    Ok(Reply::error(
        "ERR the command failed after too many retries",
    ))
}

async fn once(client: &mut Client, words: &[Bytes], writes: bool, steps: Steps) -> Result<Reply> {
    if client.is_in_transaction() {
        return steps(client, words).await;
    }
    if writes {
        client.make_tables_of(client.database).await?;
    }
    let isolation = match writes {
        // Each step locks its keys, and reads them as they are then.
        true => Isolation::ReadCommitted,
        false => Isolation::RepeatableRead,
    };
    let modes = Modes {
        isolation: Some(isolation),
        is_read_only: None,
        is_deferrable: None,
    };
    client.session()?.begin_block(modes)?;
    let done = steps(client, words).await;
    let session = client.session()?;
    match done {
        Ok(reply) if !reply.is_error() => {
            session.commit_block().await?;
            Ok(reply)
        }
        other => {
            session.roll_back_block().await;
            other
        }
    }
}
