//! Commands on all keys of a database. They are queries.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use arrow::array::{Array, AsArray, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use nodedb_bridge::budget::share::Claimant;
use nodedb_types::{Failure, Result, Value};

use super::connection::Client;
use super::database::DATABASES;
use super::query::{Query, Table};
use super::reply::{OK, Reply};
use super::shared::Shared;
use super::words::{exact_integer, is, matches};

/// Scans that may be under way. Beyond that the role with the most loses its oldest.
const CURSORS_MAX: u64 = 10_000;
/// Keys that one `SCAN` looks at, unless it says how many.
const COUNT: i64 = 10;
/// The most keys or items that one step of a scan looks at.
pub(super) const COUNT_MAX: i64 = 10_000;
/// The error for a cursor that the server does not know.
pub(super) const EXPIRED: &str = "ERR the cursor has expired, start the scan again";

/// Maps each cursor of `SCAN` and its like to the key or item at which the scan resumes. Only the role that received a cursor can use
/// it.
#[derive(Default)]
pub struct Cursors(Mutex<Positions>);

#[derive(Default)]
struct Positions {
    last: u64,
    /// The cursors of each role with their keys, oldest first.
    by_role: HashMap<Claimant, VecDeque<(u64, Bytes)>>,
}

impl Cursors {
    /// Returns a new cursor that stands for the name of a key or an item.
    pub(super) fn remember(&self, role: Claimant, key: &[u8]) -> u64 {
        let mut positions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Positions { last, by_role } = &mut *positions;
        *last += 1;
        if *last > CURSORS_MAX
            && let Some(most) = by_role.values_mut().max_by_key(|own| own.len())
        {
            most.pop_front();
            by_role.retain(|_, own| !own.is_empty());
        }
        by_role
            .entry(role)
            .or_default()
            .push_back((*last, Bytes::copy_from_slice(key)));
        *last
    }

    /// Returns the name that a cursor stands for, unless the cursor has expired.
    pub(super) fn find(&self, role: Claimant, cursor: u64) -> Option<Bytes> {
        let positions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = positions.by_role.get(&role)?;
        let at = own
            .binary_search_by_key(&cursor, |(cursor, _)| *cursor)
            .ok()?;
        Some(own[at].1.clone())
    }
}

/// The keys that fit a pattern, as replies.
async fn matching(
    client: &mut Client,
    keys: Vec<Vec<u8>>,
    pattern: Option<Bytes>,
) -> Result<Vec<Reply>> {
    let Some(pattern) = pattern else {
        return Ok(keys.into_iter().map(Reply::Bulk).collect());
    };
    let select = move || {
        let fitting = keys.iter().filter(|key| matches(&pattern, key));
        Ok(fitting.cloned().map(Reply::Bulk).collect())
    };
    client.compute(select).await
}

/// Answers a command that concerns all keys of a database, such as `KEYS` or `DBSIZE`.
pub async fn answer(client: &mut Client, name: &[u8], words: &[Bytes]) -> Result<Reply> {
    match name {
        b"keys" => {
            let keys = all_keys(client).await?;
            matching(client, keys, Some(words[1].clone()))
                .await
                .map(Reply::Array)
        }
        b"dbsize" => {
            let (keys, _) = counts(client, client.database).await?;
            Ok(Reply::Integer(keys))
        }
        b"randomkey" => random_key(client).await,
        b"scan" => scan(client, words).await,
        b"flushdb" | b"flushall" => {
            let all = match name {
                b"flushall" => 0..DATABASES,
                _ => client.database..client.database + 1,
            };
            for database in all {
                flush(client, database).await?;
            }
            Ok(OK)
        }
        _ => Err(Failure::internal("a command that nobody answers")),
    }
}

/// Returns the number of keys in a database, and the number of keys with an expiry time.
pub async fn counts(client: &mut Client, database: usize) -> Result<(i64, i64)> {
    let (_, has_tables) = client.opened(database)?;
    if !has_tables {
        return Ok((0, 0));
    }
    let batches = client.query(database, Query::CountKeys, Vec::new()).await?;
    let number = |column: usize| {
        let batch = batches.iter().find(|batch| batch.num_rows() > 0);
        batch.map_or(0, |batch| {
            batch.column(column).as_primitive::<Int64Type>().value(0)
        })
    };
    Ok((number(0), number(1)))
}

fn keys_of(batches: &[RecordBatch]) -> Vec<Vec<u8>> {
    let columns = batches
        .iter()
        .map(|batch| batch.column(0).as_binary::<i32>());
    let keys = columns.flat_map(|column| column.iter().flatten());
    keys.map(<[u8]>::to_vec).collect()
}

async fn all_keys(client: &mut Client) -> Result<Vec<Vec<u8>>> {
    let database = client.database;
    if !client.opened(database)?.1 {
        return Ok(Vec::new());
    }
    Ok(keys_of(
        &client.query(database, Query::AllKeys, Vec::new()).await?,
    ))
}

async fn random_key(client: &mut Client) -> Result<Reply> {
    let mut keys = all_keys(client).await?;
    if keys.is_empty() {
        return Ok(Reply::Null);
    }
    let random = u64::from_le_bytes(nodedb_transaction::random::random()?);
    let at = (random % keys.len() as u64) as usize;
    Ok(Reply::Bulk(keys.swap_remove(at)))
}

/// All tables of a database together, so that nobody sees a part.
async fn flush(client: &mut Client, database: usize) -> Result<()> {
    let (session, has_tables) = client.opened(database)?;
    if !has_tables {
        return Ok(());
    }
    let begins = !session.is_in_transaction();
    if begins {
        session.begin_block(nodedb_sql::statement::transaction::Modes::default())?;
    }
    let mut done = Ok(());
    for table in Table::ALL {
        let deletion = client.query(database, Query::DeleteAll(table), Vec::new());
        done = deletion.await.map(drop);
        if done.is_err() {
            break;
        }
    }
    let (session, _) = client.opened(database)?;
    match done {
        Err(failure) if begins => {
            session.roll_back_block().await;
            Err(failure)
        }
        Ok(()) if begins => session.commit_block().await,
        done => done,
    }
}

async fn scan(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let cursor = std::str::from_utf8(&words[1])
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else {
        return Ok(Reply::error("ERR invalid cursor"));
    };
    let (mut pattern, mut kind, mut count) = (None, None, COUNT);
    for option in words[2..].chunks(2) {
        match option {
            [word, value] if is(word, "match") => pattern = Some(value.clone()),
            [word, value] if is(word, "type") => kind = Some(value.to_ascii_lowercase()),
            [word, value] if is(word, "count") => match exact_integer(value) {
                Some(given) if given > 0 => count = given.min(COUNT_MAX),
                Some(_) => return Ok(Reply::error("ERR syntax error")),
                None => {
                    let text = "ERR value is not an integer or out of range";
                    return Ok(Reply::error(text));
                }
            },
            _ => return Ok(Reply::error("ERR syntax error")),
        }
    }
    let role = client.session()?.claimant();
    let cursors = &Shared::of(&client.worker.node).scans;
    let from = match cursor {
        0 => None,
        cursor => match cursors.find(role, cursor) {
            Some(place) => Some(place),
            None => return Ok(Reply::error(EXPIRED)),
        },
    };
    let database = client.database;
    if !client.opened(database)?.1 {
        return Ok(scanned(0, Vec::new()));
    }
    let count_max = Value::Int8(count);
    let (query, parameters) = match from {
        Some(from) => (
            Query::NextKeys,
            vec![count_max, Value::Bytea(from.to_vec())],
        ),
        None => (Query::FirstKeys, vec![count_max]),
    };
    let batches = client.query(database, query, parameters).await?;
    let keys = keys_of(&batches);
    let kinds = batches.iter().flat_map(|batch| {
        let column = batch.column(1);
        let column = column.as_any().downcast_ref::<StringArray>();
        let values = column
            .into_iter()
            .flat_map(|column| column.iter().flatten());
        values
            .map(|value| value.as_bytes().to_vec())
            .collect::<Vec<_>>()
    });
    let next = match keys.last() {
        Some(last) if keys.len() as i64 == count => {
            Shared::of(&client.worker.node).scans.remember(role, last)
        }
        _ => 0,
    };
    let kept = keys
        .into_iter()
        .zip(kinds)
        .filter(|(_, of)| kind.as_ref().is_none_or(|kind| kind == of));
    let kept = kept.map(|(key, _)| key).collect();
    Ok(scanned(next, matching(client, kept, pattern).await?))
}

pub fn scanned(cursor: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])
}
