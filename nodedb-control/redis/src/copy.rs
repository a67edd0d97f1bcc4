//! The commands that copy a value to another key: `RENAME`, `RENAMENX`, `COPY` and `MOVE`.

use bytes::Bytes;

use super::connection::Client;
use super::data_types::streams::{self, Range, decode_id, fields};
use super::database::DATABASES;
use super::groups::stream::Stream;
use super::keys::{Answer, fail};
use super::large_streams::id_word;
use super::parts::ITEMS_MAX;
use super::reply::{OK, Reply};
use super::together::{ask, ask_all};
use super::words::{integer, is, syntax};

/// A database and a key in it.
type Place<'w> = (usize, &'w Bytes);

fn database(word: &[u8]) -> Answer<usize> {
    match usize::try_from(integer(word)?) {
        Ok(database) if database < DATABASES => Ok(database),
        _ => fail("ERR DB index is out of range"),
    }
}

/// Implements `RENAME` and `RENAMENX`.
pub async fn rename(client: &mut Client, words: &[Bytes]) -> Answer {
    let (from, to, only_new) = (&words[1], &words[2], is(&words[0], "renamenx"));
    if !exists(client, from).await? {
        return fail("ERR no such key");
    }
    let is_copied = from != to && duplicate(client, from, (client.database, to), !only_new).await?;
    if is_copied {
        ask(client, "del", from, []).await?;
    }
    Ok(if only_new {
        Reply::Integer(i64::from(is_copied))
    } else {
        OK
    })
}

/// Implements `COPY`.
pub async fn copy(client: &mut Client, words: &[Bytes]) -> Answer {
    let (mut target, mut replaces, mut rest) = (client.database, false, &words[3..]);
    while !rest.is_empty() {
        (target, replaces, rest) = match rest {
            [word, rest @ ..] if is(word, "replace") => (target, true, rest),
            [word, number, rest @ ..] if is(word, "db") => (database(number)?, replaces, rest),
            _ => return syntax(),
        };
    }
    let is_copied = duplicate(client, &words[1], (target, &words[2]), replaces).await?;
    Ok(Reply::Integer(i64::from(is_copied)))
}

/// Implements `MOVE`.
pub async fn move_key(client: &mut Client, words: &[Bytes]) -> Answer {
    let key = &words[1];
    let is_copied = duplicate(client, key, (database(&words[2])?, key), false).await?;
    if is_copied {
        ask(client, "del", key, []).await?;
    }
    Ok(Reply::Integer(i64::from(is_copied)))
}

async fn exists(client: &mut Client, key: &Bytes) -> Answer<bool> {
    Ok(ask_all(client, "exists", key, []).await?.concat() == b"1")
}

/// Gives `to` the value and the expiry of `from`. Returns false if `from` does not exist, or if `to` exists and must stay.
async fn duplicate(
    client: &mut Client,
    from: &Bytes,
    to: Place<'_>,
    replaces: bool,
) -> Answer<bool> {
    let from = (client.database, from);
    if from == to {
        return fail("ERR source and destination objects are the same");
    }
    client.make_tables_of(to.0).await?;
    let done = transfer(client, from, to, replaces).await;
    client.database = from.0;
    done
}

/// This changes the client's database.
async fn transfer(
    client: &mut Client,
    from: Place<'_>,
    to: Place<'_>,
    replaces: bool,
) -> Answer<bool> {
    let kind = ask_all(client, "type", from.1, []).await?.concat();
    let expiry = ask_all(client, "pexpiretime", from.1, []).await?;
    let (reading, range, writing): (_, &[&'static str], _) = match &kind[..] {
        b"none" => return Ok(false),
        b"string" => ("get", &[], "set"),
        b"hash" => ("hgetall", &[], "hset"),
        b"set" => ("smembers", &[], "sadd"),
        b"list" => ("lrange", &["0", "-1"], "rpush"),
        b"zset" => ("zrange", &["0", "-1", "withscores"], "zadd"),
        _ => ("xlen", &[], "xadd"),
    };
    client.database = to.0;
    if exists(client, to.1).await? && !replaces {
        return Ok(false);
    }
    ask(client, "del", to.1, []).await?;
    client.database = from.0;
    if kind == b"stream" {
        copy_stream(client, from, to).await?;
    } else {
        let mut items = ask_all(
            client,
            reading,
            from.1,
            range.iter().copied().map(Bytes::from),
        )
        .await?;
        if kind == b"zset" {
            // Each score comes before its member then.
            items.reverse();
        }
        client.database = to.0;
        ask(client, writing, to.1, items).await?;
    }
    client.database = to.0;
    if !expiry.concat().starts_with(b"-") {
        ask(client, "pexpireat", to.1, expiry).await?;
    }
    Ok(true)
}

/// Copies the entries, the state and the consumer groups of a stream.
async fn copy_stream(client: &mut Client, from: Place<'_>, to: Place<'_>) -> Answer<()> {
    let Some(mut source) = Stream::open(client, from.1).await? else {
        return Ok(());
    };
    let (state, mut copied) = (source.state, 0);
    let owned = |name: &[u8], value: &[u8]| (name.to_vec(), value.to_vec());
    let records = source
        .scan(vec![0]..vec![u8::MAX], false, usize::MAX, owned)
        .await?;
    while copied < state.last_id {
        source.client.database = from.0;
        let items = source.entries(&Range::after(copied, ITEMS_MAX)).await?;
        source.client.database = to.0;
        for item in &items {
            let words = std::iter::once(id_word(&item.name)).chain(fields(item));
            ask(source.client, "xadd", to.1, words).await?;
        }
        copied = items
            .last()
            .map_or(state.last_id, |last| decode_id(&last.name));
    }
    client.database = to.0;
    client
        .operate(streams::set_state, to.1, [state.encode()], true)
        .await?;
    if let Some(mut target) = Stream::open(client, to.1).await? {
        records
            .into_iter()
            .for_each(|(name, value)| target.put(name, value));
        target.save().await?;
    }
    Ok(())
}
