//! Runs a command of several steps as a transaction, unless the client is in one already.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use nodedb_types::{Failure, Result, SqlState};

use super::command::named;
use super::connection::Client;
use super::keys::{Answer, Halt};
use super::pubsub::Delivery;
use super::reply::{Reply, Version, flattened};
use super::shared::Shared;
use nodedb_sql::statement::transaction::{Isolation, Modes};

/// The maximum number of attempts for a Redis command whose transaction keeps conflicting with other transactions.
pub const TRIES_MAX: u32 = 100;

/// A function that implements a Redis command inside a transaction. It takes the client and the request's arguments.
pub type Steps = for<'a> fn(&'a mut Client, &'a [Bytes]) -> LocalBoxFuture<'a, Result<Reply>>;

/// What a client's open transaction does after its commit.
#[derive(Default)]
pub struct Deferred {
    /// The messages that it has published.
    pub messages: Vec<Delivery>,
    /// The keys, with their databases, whose blocked clients it wakes.
    pub keys: BTreeSet<(usize, Bytes)>,
}

/// Whether a failure is a serialization failure or a deadlock, so that the transaction can be retried.
pub fn is_in_the_way(failure: &Failure) -> bool {
    [SqlState::SerializationFailure, SqlState::DeadlockDetected].contains(&failure.code())
}

/// Runs a multi-step Redis command as a transaction. An error reply rolls back its writes, and a conflict causes a
/// retry. If the client is already in a transaction, the steps run once in it, after a savepoint.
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
        return if writes {
            after_savepoint(client, words, steps).await
        } else {
            steps(client, words).await
        };
    }
    if writes {
        client.make_tables_of(client.database).await?;
    }
    let isolation = if writes || named(&words[0]).is_none() {
        // Each step locks its keys, and reads them as they are then.
        Isolation::ReadCommitted
    } else {
        // Queries read one large value, and take no lock.
        Isolation::RepeatableRead
    };
    begin(client, isolation).await?;
    let done = steps(client, words).await;
    end(client, done.as_ref().is_ok_and(|reply| !reply.is_error())).await?;
    done
}

/// Runs a command of a script or an `EXEC`. These go on after an error reply, so the writes of the command are undone here.
async fn after_savepoint(client: &mut Client, words: &[Bytes], steps: Steps) -> Result<Reply> {
    const NAME: &str = "command";
    client.session()?.savepoint(NAME)?;
    let reply = steps(client, words).await?;
    let session = client.session()?;
    if reply.is_error() {
        session.roll_back_to(NAME).await?;
    }
    session.release_savepoint(NAME)?;
    Ok(reply)
}

/// Begins a transaction for a client. First it creates the tables that an earlier attempt has missed.
pub async fn begin(client: &mut Client, isolation: Isolation) -> Result<()> {
    if let Some(database) = client.databases.wanted.take() {
        client.make_tables_of(database).await?;
    }
    client.session()?.begin_block(Modes {
        isolation: Some(isolation),
        is_read_only: None,
        is_deferrable: None,
    })
}

/// Commits or rolls back a client's transaction. After a commit, its messages are sent and blocked clients are woken.
pub async fn end(client: &mut Client, commits: bool) -> Result<()> {
    let Deferred { messages, keys } = std::mem::take(&mut client.deferred);
    if !commits {
        client.session()?.roll_back_block().await;
        return Ok(());
    }
    client.session()?.commit_block().await?;
    Shared::of(&client.worker.node).broker.deliver(messages);
    for (database, key) in &keys {
        client.signal_keys(*database, [key]);
    }
    Ok(())
}

/// Turns the steps of a command that ends with an [`Answer`] into the result of [`Steps`].
pub fn steps<'a>(command: impl Future<Output = Answer> + 'a) -> LocalBoxFuture<'a, Result<Reply>> {
    command
        .map(|answer| answer.or_else(Halt::into_reply))
        .boxed_local()
}

/// Returns the [`flattened`] parts of a reply in RESP2. An error reply ends the command.
pub fn decoded(reply: Vec<u8>) -> Answer<Vec<Option<Bytes>>> {
    match reply.first() {
        Some(b'-') => Err(Halt::Error(Reply::Raw(reply.into()))),
        _ => Ok(flattened(reply)),
    }
}

/// Runs the command `name` on one key as a step of another command, and returns the [`decoded`] reply.
pub async fn ask(
    client: &mut Client,
    name: &'static str,
    key: &Bytes,
    arguments: impl IntoIterator<Item = Bytes>,
) -> Answer<Vec<Option<Bytes>>> {
    let words = [Bytes::from(name), key.clone()]
        .into_iter()
        .chain(arguments);
    let version = std::mem::replace(&mut client.version, Version::Resp2);
    let reply = client.part(words.collect()).await;
    client.version = version;
    decoded(reply?)
}

/// Like [`ask`], but leaves out nulls.
pub async fn ask_all(
    client: &mut Client,
    name: &'static str,
    key: &Bytes,
    arguments: impl IntoIterator<Item = Bytes>,
) -> Answer<Vec<Bytes>> {
    let parts = ask(client, name, key, arguments).await?;
    Ok(parts.into_iter().flatten().collect())
}
