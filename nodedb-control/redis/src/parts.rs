//! Splits a command with many arguments into key operations that are short enough for a core. They run as one
//! transaction.

use bytes::Bytes;
use futures::FutureExt;
use nodedb_types::{Failure, Result};

use super::command::number;
use super::connection::Client;
use super::data_types::sorted_sets;
use super::reply::{Reply, joined};
use super::together;

/// The maximum number of items per part when a long Redis command is split into parts.
pub const ITEMS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;

/// How the answers for the parts become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Whole {
    Sum,
    Last,
    Array,
}

/// Where the items of a command begin, how many words each has, and what becomes of the answers. `None` for commands
/// that are not divided. Those that only read several keys have a key operation for each key already.
fn form(words: &[Bytes]) -> Option<(usize, usize, Whole)> {
    Some(match &words.first()?.to_ascii_lowercase()[..] {
        b"del" | b"unlink" => (1, 1, Whole::Sum),
        b"mset" => (1, 2, Whole::Last),
        b"hdel" | b"sadd" | b"srem" | b"xdel" | b"zrem" => (2, 1, Whole::Sum),
        b"xack" => (3, 1, Whole::Sum),
        b"hset" => (2, 2, Whole::Sum),
        b"hmset" => (2, 2, Whole::Last),
        b"hmget" | b"smismember" | b"zmscore" => (2, 1, Whole::Array),
        b"lpush" | b"lpushx" | b"rpush" | b"rpushx" => (2, 1, Whole::Last),
        b"zadd" => (2 + sorted_sets::options_of(&words[2..]), 2, Whole::Sum),
        _ => return None,
    })
}

/// Where the part that begins at `from` ends.
fn end(words: &[Bytes], from: usize, size: usize) -> usize {
    let mut bytes = 0;
    let items = words[from..].chunks(size).take(ITEMS_MAX);
    let fitting = items.take_while(|item| {
        let is_first = bytes == 0;
        bytes += item.iter().map(Bytes::len).sum::<usize>() + 1;
        is_first || bytes <= BYTES_MAX
    });
    from + fitting.map(<[Bytes]>::len).sum::<usize>()
}

/// Whether a Redis command has too many or too large arguments for a single operation on a core, so that it must be
/// split. `bytes` is the total size of its name and arguments.
pub fn is_long(words: &[Bytes], bytes: usize) -> bool {
    (words.len() > ITEMS_MAX || bytes > BYTES_MAX)
        && form(words).is_some_and(|(first, size, _)| {
            first < words.len() && end(words, first, size) < words.len()
        })
}

/// Runs a Redis command that has too many arguments for a single operation on a core, and returns its reply. The
/// command is split into parts, which run in one transaction.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    // Also where it only reads, it locks its key.
    together::run(client, words, true, |client, words| {
        within(client, words).boxed_local()
    })
    .await
}

async fn within(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let Some((first, size, whole)) = form(words) else {
        return Err(Failure::internal("a command without parts"));
    };
    if first > 1 {
        client.lock(&words[1]).await?;
    }
    let (mut from, mut answers) = (first, Vec::new());
    while from < words.len() {
        let to = end(words, from, size);
        let part = words[..first].iter().chain(&words[from..to]);
        let answer = client.part(part.cloned().collect()).await?;
        if answer.first() == Some(&b'-') {
            return Ok(Reply::Raw(answer.into()));
        }
        answers.push(answer);
        from = to;
    }
    Ok(match whole {
        Whole::Sum => Reply::Integer(answers.iter().map(|answer| number(answer)).sum()),
        Whole::Last => Reply::Raw(answers.pop().unwrap_or_default().into()),
        Whole::Array => joined(&answers),
    })
}

/// Runs the Redis command `words` in a transaction of its own. This is the fallback for a command that has failed with
/// 54000 because it writes too much data for a single operation on a core.
pub async fn as_transaction(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    together::run(client, words, true, |client, words| {
        async { Ok(Reply::Raw(client.alone(words.to_vec()).await?.into())) }.boxed_local()
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str, more: usize) -> Vec<Bytes> {
        let given = text
            .split(' ')
            .map(|word| Bytes::copy_from_slice(word.as_bytes()));
        given
            .chain((0..more).map(|n| n.to_string().into()))
            .collect()
    }

    #[test]
    fn parts_have_whole_items() {
        for (text, more, ends) in [
            ("sadd k", 512, vec![]),
            ("sadd k", 1000, vec![514, 1002]),
            ("HSET k", 1024, vec![]),
            ("HSET k", 1026, vec![1026, 1028]),
            ("zadd k nx ch", 1100, vec![1028, 1104]),
            ("exists", 1000, vec![]),
        ] {
            let words = words(text, more);
            assert_eq!(is_long(&words, 0), !ends.is_empty(), "{text}");
            if let (Some((mut at, size, _)), false) = (form(&words), ends.is_empty()) {
                for wanted in ends {
                    at = end(&words, at, size);
                    assert_eq!(at, wanted, "{text}");
                }
            }
        }
    }

    #[test]
    fn long_words_stand_alone() {
        let long = Bytes::from(vec![b'x'; BYTES_MAX]);
        let words = [words("rpush k", 1), vec![long.clone(), long]].concat();
        assert!(is_long(&words, 2 * BYTES_MAX));
        assert_eq!(
            [end(&words, 2, 1), end(&words, 3, 1), end(&words, 4, 1)],
            [3, 4, 5]
        );
    }
}
