//! Commands on streams that are too long to list. Their entries are read through the index of the table of scores.

use arrow::array::AsArray;
use bytes::Bytes;
use futures::FutureExt;
use nodedb_types::{Result, Value};

use super::connection::Client;
use super::data_types::streams::{Options, Range, decode_id, discard, id_text, shown};
use super::items::Item;
use super::keys::{Entry, Halt, Kind};
use super::parts::ITEMS_MAX;
use super::query::Query;
use super::reply::Reply;
use super::together;
use super::words::is;

/// Runs `XADD`, `XTRIM`, `XRANGE` or `XREVRANGE` on a Redis stream that has too many entries for a single operation on
/// a core. Returns the reply.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    if is(&words[0], "xadd") || is(&words[0], "xtrim") {
        return together::run(client, words, true, |client, words| {
            add_and_trim(client, words).boxed_local()
        })
        .await;
    }
    let range = match Range::parse(words) {
        Ok(range) => range,
        Err(halt) => return halt.into_reply(),
    };
    match find(client, &words[1]).await? {
        Ok(Some(stream)) => Ok(shown(&read(client, &words[1], &stream, &range).await?)),
        Ok(None) => Ok(shown(&[])),
        Err(error) => Ok(error),
    }
}

/// The row of a stream, or an error reply. In a transaction it locks the key.
async fn find(client: &mut Client, key: &Bytes) -> Result<Result<Option<Entry>, Reply>> {
    Ok(match client.entry(key).await? {
        Ok(Some(entry)) if entry.kind != Kind::Stream => Err(Halt::wrong_type().into_reply()?),
        other => other,
    })
}

/// Reads a range of entries from a Redis stream. `stream` is the stream's row in the table of keys. No transaction
/// is needed, because the entries stay readable for a while after the key is deleted.
pub async fn read(
    client: &mut Client,
    key: &Bytes,
    stream: &Entry,
    range: &Range,
) -> Result<Vec<Item>> {
    let parameters = vec![
        Value::Bytea(key.to_vec()),
        Value::Int8(stream.id),
        Value::Bytea(range.ids.start().to_be_bytes().to_vec()),
        Value::Bytea(range.ids.end().to_be_bytes().to_vec()),
        Value::Int8(range.count.min(i32::MAX as usize) as i64),
    ];
    let descends = range.descends;
    let batches = client.query(client.database, Query::Entries { descends }, parameters);
    let mut items = Vec::new();
    for batch in &batches.await? {
        let [names, values] = [0, 1].map(|column| batch.column(column).as_binary::<i32>());
        items.extend((0..batch.num_rows()).map(|row| Item {
            name: names.value(row).to_vec(),
            value: values.value(row).to_vec(),
            score: 0.0,
        }));
    }
    Ok(items)
}

async fn add_and_trim(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let (key, adds) = (&words[1], is(&words[0], "xadd"));
    let options = match Options::parse(words) {
        Ok(options) => options,
        Err(halt) => return halt.into_reply(),
    };
    let stream = match find(client, key).await? {
        Ok(Some(stream)) => stream,
        // It was deleted meanwhile, so the key operation can do it.
        Ok(None) => return Ok(Reply::Raw(client.alone(words.to_vec()).await?.into())),
        Err(error) => return Ok(error),
    };
    let mut added = None;
    if adds {
        let plain = [&words[..2], &words[options.end..]].concat();
        let reply = Reply::Raw(client.alone(plain).await?.into());
        if reply.is_error() {
            return Ok(reply);
        }
        added = Some(reply);
    }
    let mut removed = 0;
    if let Some(mut excess) = options.excess(stream.length + i64::from(adds)) {
        let most = excess.count;
        while removed < most {
            excess.count = (most - removed).min(ITEMS_MAX);
            let items = read(client, key, &stream, &excess).await?;
            let Some(last) = items.last() else {
                break;
            };
            excess.ids = decode_id(&last.name)..=*excess.ids.end();
            removed += items.len();
            let ids = items.into_iter().map(|item| item.name);
            if let Err(halt) = client.operate(discard, key, ids, true).await {
                return halt.into_reply();
            }
        }
    }
    Ok(added.unwrap_or(Reply::Integer(removed as i64)))
}

/// Returns the id of a stream entry as a word of a command. `name` is the encoded id.
pub fn id_word(name: &[u8]) -> Bytes {
    id_text(decode_id(name)).into()
}
