//! `LCS`: the longest common subsequence of two strings, by dynamic programming.

use bytes::Bytes;
use nodedb_types::budget;

use super::connection::Client;
use super::keys::{Answer, Halt, fail};
use super::reply::Reply;
use super::together::ask_all;
use super::words::{integer, syntax};

/// A part that both strings have: where it begins in each, and its length.
type Match = (usize, usize, usize);

/// The parts of a longest common subsequence, the last one first.
fn matches(a: &[u8], b: &[u8]) -> Vec<Match> {
    let width = b.len() + 1;
    budget::reserve((a.len() + 1) * width * size_of::<u32>());
    let mut lengths = vec![0u32; (a.len() + 1) * width];
    for (i, own) in a.iter().enumerate() {
        budget::spend(width);
        for (j, other) in b.iter().enumerate() {
            let at = (i + 1) * width + j + 1;
            lengths[at] = if own == other {
                lengths[at - width - 1] + 1
            } else {
                lengths[at - width].max(lengths[at - 1])
            };
        }
    }
    let (mut i, mut j, mut found) = (a.len(), b.len(), Vec::<Match>::new());
    while i > 0 && j > 0 {
        budget::tick();
        if a[i - 1] == b[j - 1] {
            let length = found
                .pop_if(|last| (last.0, last.1) == (i, j))
                .map_or(0, |last| last.2);
            (i, j) = (i - 1, j - 1);
            found.push((i, j, length + 1));
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    found
}

/// Implements `LCS`.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Answer {
    let mut texts = [Bytes::new(), Bytes::new()];
    for (text, key) in texts.iter_mut().zip(&words[1..]) {
        *text = match ask_all(client, "get", key, []).await {
            Err(Halt::Error(_)) => {
                return fail("ERR The specified keys must contain string values");
            }
            other => other?.pop().unwrap_or_default(),
        };
    }
    let (mut wants_length, mut wants_places, mut shows_lengths, mut least) =
        (false, false, false, 0);
    let mut rest = &words[3..];
    while let [option, after @ ..] = rest {
        rest = after;
        match (&option.to_ascii_lowercase()[..], after) {
            (b"len", _) => wants_length = true,
            (b"idx", _) => wants_places = true,
            (b"withmatchlen", _) => shows_lengths = true,
            (b"minmatchlen", [number, after @ ..]) => (least, rest) = (integer(number)?, after),
            _ => return syntax(),
        }
    }
    if wants_length && wants_places {
        return fail("ERR If you want both the length and indexes, please just use IDX.");
    }
    let [a, b] = texts.clone();
    let found = client.compute(move || Ok(matches(&a, &b))).await?;
    let number = |n: usize| Reply::Integer(n as i64);
    let whole = number(found.iter().map(|(.., length)| length).sum());
    if wants_length {
        return Ok(whole);
    }
    if !wants_places {
        let parts = found
            .iter()
            .rev()
            .flat_map(|&(from, _, length)| &texts[0][from..from + length]);
        return Ok(Reply::Bulk(parts.copied().collect()));
    }
    let shown = |&(i, j, length): &Match| {
        let ranges = [i, j].map(|from| Reply::Array(vec![number(from), number(from + length - 1)]));
        Reply::Array(
            ranges
                .into_iter()
                .chain(shows_lengths.then(|| number(length)))
                .collect(),
        )
    };
    let long = found.iter().filter(|(.., length)| *length as i64 >= least);
    Ok(Reply::Map(vec![
        (
            Reply::text("matches"),
            Reply::Array(long.map(shown).collect()),
        ),
        (Reply::text("len"), whole),
    ]))
}
