//! Commands on values with too many items for one key operation.
//!
//! Such a command runs as a transaction. Lists are processed in parts, one key operation each. Other types use queries.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, AsArray};
use arrow::datatypes::Float64Type;
use bytes::Bytes;
use futures::FutureExt;
use nodedb_types::{Failure, Result, Value};

use super::command::{Run, named};
use super::connection::Client;
use super::data_types::lists::Search;
use super::items::Item;
use super::keys::{Halt, Kind};
use super::multi_key::{Answer, ask_for};
use super::parts::ITEMS_MAX;
use super::query::{Query, Table};
use super::reply::{OK, Reply, joined};
use super::words::{Call, exact_integer, is, range};
use super::{large_streams, pages, ranks, together};

/// Items that one command removes.
const REMOVED_MAX: usize = 500;

/// A large hash, set or sorted set.
pub struct Container {
    pub key: Value,
    /// The id that links the key to the rows of its items.
    pub id: i64,
    /// The table that has its items.
    pub table: Table,
    pub length: i64,
    /// Whether it is a sorted set with members whose names are shortened in the primary key.
    pub has_long_names: bool,
}

impl Container {
    /// Returns `None` unless the key exists and has the type `kind`.
    async fn open(client: &mut Client, key: &Bytes, kind: Kind) -> Result<Option<Container>> {
        let key = Value::Bytea(key.to_vec());
        let parameters = vec![key.clone(), kind.name().into()];
        let found = client.query(client.database, Query::Container, parameters);
        let found = found.await?;
        let columns = [0, 1, 2].map(|column| ranks::integer(&found, column));
        let [Some(id), Some(length), Some(shortened)] = columns else {
            return Ok(None);
        };
        let table = match kind {
            Kind::Sorted => Table::Scores,
            _ => Table::Items,
        };
        Ok(Some(Container {
            key,
            id,
            table,
            length,
            has_long_names: shortened > 0,
        }))
    }
}

/// The result of querying a large value on behalf of a Redis command.
pub enum Found {
    Reply(Reply),
    /// The items that the Redis command needs. The caller gets the reply by running the `Call` on only these items.
    Members(Vec<Item>, Call),
    /// No query could narrow down the items that the Redis command needs. The caller must read the whole value.
    All,
}

/// Runs a Redis command on a large value, and returns the reply. A value is large if it has more items, such as hash
/// fields or list elements, than a core handles in a single operation.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let command = named(&words[0]);
    if command.is_some_and(|command| command.name.starts_with('x')) {
        return large_streams::answer(client, words).await;
    }
    if command.is_some_and(|command| matches!(command.run, Run::Key(_))) {
        // Also where it only reads, it locks its key.
        return together::run(client, words, true, |client, words| {
            of_list(client, words).boxed_local()
        })
        .await;
    }
    let writes = command.is_some_and(|command| command.writes);
    together::run(client, words, writes, |client, words| {
        within(client, words).boxed_local()
    })
    .await
}

async fn within(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let command = named(&words[0]);
    let Some((Run::Items(kind, run), writes)) =
        command.map(|command| (command.run, command.writes))
    else {
        return Err(Failure::internal("a command without items is too large"));
    };
    if writes {
        // Nobody changes it from now on.
        client.lock(&words[1]).await?;
    }
    let done = move |items: &[Item], call: &Call| match run(items, call) {
        Ok(done) => Ok(Ok(done)),
        Err(Halt::Error(error)) => Ok(Err(error)),
        Err(_) => Err(Failure::internal("a function of items has read rows")),
    };
    let call = client.call(words.to_vec(), false);
    // Errors in its words come first.
    let without_items = match done(&[], &call)? {
        Ok((reply, _)) => reply,
        Err(error) => return Ok(error),
    };
    let Some(container) = Container::open(client, &words[1], kind).await? else {
        return Ok(without_items);
    };
    let found = match &words[0].to_ascii_lowercase()[..] {
        b"hscan" | b"sscan" | b"zscan" => return pages::scan(client, &container, &call).await,
        b"spop" | b"srandmember" | b"hrandfield" | b"zrandmember" => {
            pages::sample(client, &container, &call).await?
        }
        _ if kind == Kind::Sorted => ranks::find(client, &container, &call).await?,
        _ => Found::All,
    };
    let (items, call) = match found {
        Found::Reply(reply) => return Ok(reply),
        Found::Members(members, call) => (members, call),
        Found::All => (all(client, container).await?, call),
    };
    let items = Arc::new(items);
    let own = items.clone();
    let (reply, gone) = match client.compute(move || done(&own, &call)).await? {
        Ok(done) => done,
        Err(error) => return Ok(error),
    };
    let removal: &[u8] = match kind {
        Kind::Hash => b"hdel",
        Kind::Set => b"srem",
        _ => b"zrem",
    };
    for part in gone.chunks(REMOVED_MAX) {
        let names = part.iter().map(|at| Bytes::from(items[*at].name.clone()));
        let own = [Bytes::from_static(removal), words[1].clone()];
        client.alone(own.into_iter().chain(names).collect()).await?;
    }
    Ok(reply)
}

/// The items of a key, in their order.
async fn all(client: &mut Client, container: Container) -> Result<Vec<Item>> {
    let is_sorted = container.table == Table::Scores;
    let query = if is_sorted {
        Query::AllMembers
    } else {
        Query::AllItems
    };
    let key = vec![container.key, Value::Int8(container.id)];
    let batches = client.query(client.database, query, key).await?;
    let mut all = Vec::new();
    for batch in &batches {
        let names = batch.column(0).as_binary::<i32>();
        for row in 0..batch.num_rows() {
            let name = names.value(row).to_vec();
            let second = batch.column(1);
            let (mut value, mut score) = (Vec::new(), 0.0);
            if is_sorted {
                score = second.as_primitive::<Float64Type>().value(row) + 0.0;
            } else if !second.is_null(row) {
                value = second.as_binary::<i32>().value(row).to_vec();
            }
            all.push(Item { name, value, score });
        }
    }
    all.sort_by(|a, b| {
        a.score
            .total_cmp(&b.score)
            .then_with(|| a.name.cmp(&b.name))
    });
    Ok(all)
}

/// Answers a command on a long list, part by part.
async fn of_list(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let key = &words[1];
    client.lock(key).await?;
    let Answer::Number(length) = ask_for(client, "llen", &[key]).await? else {
        return Err(Failure::internal("a list without a length"));
    };
    // The key operation has read these words already.
    let integer = |at: usize| words.get(at).and_then(|word| exact_integer(word));
    let [first, second] = [integer(2).unwrap_or(0), integer(3).unwrap_or(0)];
    match &words[0].to_ascii_lowercase()[..] {
        b"lrange" => {
            let places = range(first, second, length as usize);
            Ok(joined(&read(client, key, places).await?))
        }
        name @ (b"lpop" | b"rpop") => {
            let name = Bytes::copy_from_slice(name);
            let popped = pop(client, &name, key, first.min(length)).await?;
            Ok(joined(&popped))
        }
        b"lpos" => match Search::parse(&words[3..]) {
            Ok(search) => Ok(find(client, key, length, search, &words[2]).await?.reply()),
            Err(halt) => halt.into_reply(),
        },
        b"ltrim" => {
            let kept = range(first, second, length as usize);
            discard(client, &LEFT, key, kept.start as i64).await?;
            discard(client, &RIGHT, key, length - kept.end as i64).await?;
            Ok(OK)
        }
        b"lrem" => {
            let search = find(client, key, length, Search::of_count(first), &words[3]).await?;
            remove(client, key, length, search.found).await
        }
        _ => {
            let search = find(client, key, length, Search::of_count(1), &words[3]).await?;
            let Some(pivot) = search.found.first() else {
                return Ok(Reply::Integer(-1));
            };
            let at = pivot + i64::from(is(&words[2], "after"));
            insert(client, key, length, at, &words[4]).await
        }
    }
}

/// Runs a search on a list of `length` elements.
async fn find(
    client: &mut Client,
    key: &Bytes,
    length: i64,
    mut search: Search,
    element: &[u8],
) -> Result<Search> {
    let mut examined = 0;
    while let Some(places) = search.window(length, examined, (8 + examined).min(ITEMS_MAX as i64)) {
        examined += places.end - places.start;
        let ends = [places.start, places.end - 1].map(|at| Bytes::from(at.to_string()));
        let part = client
            .alone([["lrange".into(), key.clone()], ends].concat())
            .await?;
        let values = Answer::read(part).texts().unwrap_or_default();
        search.examine(places.start, &values, element);
    }
    Ok(search)
}

async fn elements(client: &mut Client, key: &Bytes, places: &Range<i64>) -> Result<Vec<Bytes>> {
    let parts = read(client, key, places.start as usize..places.end as usize).await?;
    let parts = parts.into_iter().map(|part| Answer::read(part).texts());
    Ok(parts.flat_map(Result::unwrap_or_default).collect())
}

/// Removes the elements at `places`. The elements between them and the nearer end of the list close the gaps.
async fn remove(
    client: &mut Client,
    key: &Bytes,
    length: i64,
    mut places: Vec<i64>,
) -> Result<Reply> {
    places.sort_unstable();
    let (Some(&first), Some(&last)) = (places.first(), places.last()) else {
        return Ok(Reply::Integer(0));
    };
    let count = places.len() as i64;
    let (moved, start, end) = if last < length - first {
        (0..last + 1, count, LEFT)
    } else {
        (first..length, first, RIGHT)
    };
    let values = elements(client, key, &moved).await?;
    let kept = moved
        .zip(values)
        .filter(|(at, _)| places.binary_search(at).is_err());
    overwrite(client, key, start, kept.map(|(_, value)| value).collect()).await?;
    discard(client, &end, key, count).await?;
    Ok(Reply::Integer(count))
}

/// Inserts an element before the place `at`. The elements between it and the nearer end of the list make room.
async fn insert(
    client: &mut Client,
    key: &Bytes,
    length: i64,
    at: i64,
    element: &Bytes,
) -> Result<Reply> {
    let is_left = at < length - at;
    let moved = if is_left { 0..at } else { at..length };
    let mut values = elements(client, key, &moved).await?;
    values.insert(if is_left { values.len() } else { 0 }, element.clone());
    let push = Bytes::from(if is_left { "lpush" } else { "rpush" });
    client
        .all(vec![vec![push, key.clone(), Bytes::new()]])
        .await?;
    overwrite(client, key, moved.start, values).await?;
    Ok(Reply::Integer(length + 1))
}

const LEFT: Bytes = Bytes::from_static(b"lpop");
const RIGHT: Bytes = Bytes::from_static(b"rpop");

/// Elements of a list, as arrays that are encoded.
async fn read(client: &mut Client, key: &Bytes, places: Range<usize>) -> Result<Vec<Vec<u8>>> {
    let mut parts = Vec::new();
    for from in places.clone().step_by(ITEMS_MAX) {
        let last = (from + ITEMS_MAX).min(places.end) - 1;
        let place = |at: usize| Bytes::from(at.to_string());
        let words = vec!["lrange".into(), key.clone(), place(from), place(last)];
        parts.push(client.part(words).await?);
    }
    Ok(parts)
}

/// The commands that pop `count` elements, a part at a time. `name` is `LPOP` or `RPOP`.
fn pops(name: &Bytes, key: &Bytes, count: i64) -> impl Iterator<Item = Vec<Bytes>> {
    (0..count).step_by(ITEMS_MAX).map(move |from| {
        let part = (count - from).min(ITEMS_MAX as i64).to_string();
        vec![name.clone(), key.clone(), part.into()]
    })
}

/// Pops elements, and returns them as encoded arrays.
async fn pop(client: &mut Client, name: &Bytes, key: &Bytes, count: i64) -> Result<Vec<Vec<u8>>> {
    let mut parts = Vec::new();
    for words in pops(name, key, count) {
        parts.push(client.part(words).await?);
    }
    Ok(parts)
}

/// Pops elements without keeping them.
async fn discard(client: &mut Client, name: &Bytes, key: &Bytes, count: i64) -> Result<()> {
    for words in pops(name, key, count) {
        client.alone(words).await?;
    }
    Ok(())
}

/// Replaces the elements from the place `start` on with `values`.
async fn overwrite(client: &mut Client, key: &Bytes, start: i64, values: Vec<Bytes>) -> Result<()> {
    let set =
        |(at, value): (i64, Bytes)| vec!["lset".into(), key.clone(), at.to_string().into(), value];
    let mut commands = (start..).zip(values).map(set).peekable();
    while commands.peek().is_some() {
        client
            .all(commands.by_ref().take(ITEMS_MAX).collect())
            .await?;
    }
    Ok(())
}
