//! `SORT` and `SORT_RO`: order the elements of a list, a set or a sorted set.

use bytes::Bytes;
use nodedb_types::budget;

use super::connection::Client;
use super::keys::{Answer, Halt, fail, wrong_type};
use super::reply::Reply;
use super::together::{ask, ask_all};
use super::words::{float, integer, is, syntax};

#[derive(Default)]
struct Options<'w> {
    by: Option<&'w Bytes>,
    gets: Vec<&'w Bytes>,
    /// The elements to skip, and the most to return.
    limit: Option<(usize, usize)>,
    descends: bool,
    is_alphabetic: bool,
    store: Option<&'w Bytes>,
}

fn options(words: &[Bytes]) -> Answer<Options<'_>> {
    let (mut options, mut rest) = (Options::default(), &words[2..]);
    while let Some((word, behind)) = rest.split_first() {
        let taken = match (&word.to_ascii_lowercase()[..], behind) {
            (direction @ (b"asc" | b"desc"), _) => {
                options.descends = direction == b"desc";
                0
            }
            (b"alpha", _) => {
                options.is_alphabetic = true;
                0
            }
            (b"limit", [offset, count, ..]) => {
                let (offset, count) = (integer(offset)?.max(0), integer(count)?);
                options.limit = Some((
                    offset as usize,
                    usize::try_from(count).unwrap_or(usize::MAX),
                ));
                2
            }
            (b"by", [pattern, ..]) => {
                options.by = Some(pattern);
                1
            }
            (b"get", [pattern, ..]) => {
                options.gets.push(pattern);
                1
            }
            (b"store", [key, ..]) if is(&words[0], "sort") => {
                options.store = Some(key);
                1
            }
            _ => return syntax(),
        };
        rest = &behind[taken..];
    }
    Ok(options)
}

/// The value that a pattern names for an element: `#`, a key such as `weight_*`, or a field such as `user_*->name`.
async fn look_up(client: &mut Client, pattern: &Bytes, element: &Bytes) -> Answer<Option<Bytes>> {
    if *pattern == "#" {
        return Ok(Some(element.clone()));
    }
    let Some(star) = memchr::memchr(b'*', pattern) else {
        return Ok(None);
    };
    let rest = pattern.slice(star + 1..);
    let arrow = memchr::memmem::find(&rest, b"->").filter(|at| at + 2 < rest.len());
    let key = [
        &pattern[..star],
        &element[..],
        &rest[..arrow.unwrap_or(rest.len())],
    ]
    .concat();
    let command = if arrow.is_some() { "hget" } else { "get" };
    match ask(
        client,
        command,
        &key.into(),
        arrow.map(|at| rest.slice(at + 2..)),
    )
    .await
    {
        Ok(mut values) => Ok(values.pop().flatten()),
        // The key has another type.
        Err(Halt::Error(_)) => Ok(None),
        Err(halt) => Err(halt),
    }
}

async fn sorted(
    client: &mut Client,
    elements: Vec<Bytes>,
    options: &Options<'_>,
) -> Answer<Vec<Bytes>> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let text = match options.by {
            Some(pattern) => look_up(client, pattern, &element).await?,
            None => Some(element.clone()),
        };
        // Redis reads a number up to the first zero byte.
        let number = |text: Bytes| text.slice(..memchr::memchr(0, &text).unwrap_or(text.len()));
        let text = if options.is_alphabetic {
            text
        } else {
            text.map(number)
        };
        weighted.push(match text {
            _ if options.is_alphabetic => (0.0, text, element),
            Some(text) if !text.is_empty() => match float(text.trim_ascii_start()) {
                Some(number) => (number + 0.0, None, element),
                None => return fail("ERR One or more scores can't be converted into double"),
            },
            _ => (0.0, None, element),
        });
    }
    let sort = move || {
        let mut all: Vec<&(f64, Option<Bytes>, Bytes)> = weighted.iter().collect();
        all.sort_by(|a, b| {
            budget::tick();
            a.0.total_cmp(&b.0)
                .then_with(|| (&a.1, &a.2).cmp(&(&b.1, &b.2)))
        });
        Ok(all
            .into_iter()
            .map(|(.., element)| element.clone())
            .collect::<Vec<_>>())
    };
    Ok(client.compute(sort).await?)
}

/// Implements `SORT` and `SORT_RO`.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Answer {
    let (key, options) = (&words[1], options(words)?);
    let all = ["0", "-1"].map(Bytes::from);
    let kind = ask_all(client, "type", key, []).await?.concat();
    let mut elements = match &kind[..] {
        b"none" => Vec::new(),
        b"list" => ask_all(client, "lrange", key, all).await?,
        b"zset" => ask_all(client, "zrange", key, all).await?,
        b"set" => ask_all(client, "smembers", key, []).await?,
        _ => return wrong_type(),
    };
    // A pattern without a star keeps the order.
    if options.by.is_none_or(|pattern| pattern.contains(&b'*')) {
        elements = sorted(client, elements, &options).await?;
    }
    if options.descends {
        elements.reverse();
    }
    let ((offset, count), mut values) = (options.limit.unwrap_or((0, usize::MAX)), Vec::new());
    for element in elements.into_iter().skip(offset).take(count) {
        for pattern in &options.gets {
            client.hold_part(element.len())?;
            values.push(look_up(client, pattern, &element).await?);
        }
        values.extend(options.gets.is_empty().then_some(Some(element)));
    }
    let Some(target) = options.store else {
        let each = values
            .iter()
            .map(|value| value.as_deref().map_or(Reply::Null, Reply::bulk));
        return Ok(Reply::Array(each.collect()));
    };
    let count = values.len() as i64;
    ask(client, "del", target, []).await?;
    if count > 0 {
        ask(
            client,
            "rpush",
            target,
            values.into_iter().map(Option::unwrap_or_default),
        )
        .await?;
    }
    Ok(Reply::Integer(count))
}
