//! Reads a few items of a large hash, set or sorted set: the next page of a scan, or items at random.
//!
//! Both use the order of the primary key. A random item has a random position in that order. `OFFSET` would read all
//! items before it, so the position is found by halving the range of names and counting one half.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Float64Type, Int64Type};
use nodedb_types::{Result, Value};

use super::connection::Client;
use super::items::{Item, Random, Scan};
use super::large::{Container, Found};
use super::query::{Query, Table};
use super::reply::Reply;
use super::scan::{COUNT_MAX, EXPIRED, scanned};
use super::shared::Shared;
use super::words::{Call, exact_integer};

/// The least number of items in a page of a scan. Each page takes one of the server's cursors.
const PAGE_MIN: i64 = 256;
/// An item at a lower position in its range is read together with those before it.
const UNDIVIDED_MAX: usize = 128;
/// The queries that find one item by its position cost about as much as reading this many items.
const ITEMS_PER_SEARCH: usize = 4096;
/// The most items that a command searches for. Each search counts about all items, at a twentieth of the cost of reading.
const SEARCHES_MAX: usize = 8;
/// Sorts after the name of every item in a primary key.
const BEYOND_NAMES: [u8; 300] = [u8::MAX; 300];

/// A range of the names that items have in the primary key.
type Names = Range<Vec<u8>>;

fn parameters(container: &Container, names: &Names) -> Vec<Value> {
    let ends = [&names.start, &names.end].map(|name| Value::Bytea(name.clone()));
    [[container.key.clone(), Value::Int8(container.id)], ends].concat()
}

/// Reads up to `most` items, each with its name in the primary key.
async fn read(
    client: &mut Client,
    container: &Container,
    names: &Names,
    descends: bool,
    most: i64,
) -> Result<Vec<(Vec<u8>, Item)>> {
    let (table, mut parameters) = (container.table, parameters(container, names));
    parameters.push(Value::Int8(most));
    let query = Query::Items { table, descends };
    let mut all = Vec::new();
    for batch in client.query(client.database, query, parameters).await? {
        let [names, wholes] = [0, 1].map(|column| batch.column(column).as_binary::<i32>());
        let last = batch.column(2);
        all.extend(wholes.iter().enumerate().map(|(row, whole)| {
            let name = whole.unwrap_or_else(|| names.value(row)).to_vec();
            let (mut value, mut score) = (Vec::new(), 0.0);
            if table == Table::Scores {
                score = last.as_primitive::<Float64Type>().value(row) + 0.0;
            } else if !last.is_null(row) {
                value = last.as_binary::<i32>().value(row).to_vec();
            }
            (names.value(row).to_vec(), Item { name, value, score })
        }));
    }
    Ok(all)
}

/// Answers `HSCAN`, `SSCAN` or `ZSCAN` with one page.
pub async fn scan(client: &mut Client, container: &Container, call: &Call) -> Result<Reply> {
    let scan = match Scan::parse(call) {
        Ok(scan) => scan,
        Err(halt) => return halt.into_reply(),
    };
    let role = client.session()?.claimant();
    let start = match scan.cursor {
        0 => Vec::new(),
        cursor => match Shared::of(&client.worker.node).scans.find(role, cursor) {
            Some(name) => name.to_vec(),
            None => return Ok(Reply::error(EXPIRED)),
        },
    };
    let count = scan.count.clamp(PAGE_MIN, COUNT_MAX);
    let names = start..BEYOND_NAMES.to_vec();
    let mut page = read(client, container, &names, false, count + 1).await?;
    let next = page.get(count as usize).map_or(0, |(name, _)| {
        Shared::of(&client.worker.node).scans.remember(role, name)
    });
    page.truncate(count as usize);
    let show = move || Ok(scan.shown(page.iter().map(|(_, item)| item)));
    Ok(scanned(next, client.compute(show).await?))
}

/// Chooses the items for `SPOP`, `SRANDMEMBER`, `HRANDFIELD` or `ZRANDMEMBER`, unless it is cheaper to read all. The
/// command's arguments must already be validated.
pub async fn sample(client: &mut Client, container: &Container, call: &Call) -> Result<Found> {
    let given = call.words.get(2).and_then(|word| exact_integer(word));
    let count = given.unwrap_or(1).unsigned_abs() as usize;
    let length = container.length.max(0) as usize;
    if count > SEARCHES_MAX.min(length / ITEMS_PER_SEARCH) {
        return Ok(Found::All);
    }
    let (mut random, mut taken, mut positions) = (Random(call.seed), BTreeSet::new(), Vec::new());
    while positions.len() < count {
        let position = random.below(length);
        // A negative count allows repetitions.
        if taken.insert(position) || given.is_some_and(i64::is_negative) {
            positions.push(position);
        }
    }
    let mut items = Vec::new();
    for position in positions {
        if let Some(item) = item_at(client, container, position).await? {
            client.hold_part(item.name.len() + item.value.len())?;
            items.push(item);
        }
    }
    // With a positive count the command takes each of the chosen items once.
    let mut words = call.words.to_vec();
    if let Some(word) = words.get_mut(2) {
        *word = count.to_string().into();
    }
    Ok(Found::Members(items, call.with(words)))
}

/// Reads the item that has `position` items before it in the primary key.
async fn item_at(
    client: &mut Client,
    container: &Container,
    mut position: usize,
) -> Result<Option<Item>> {
    let mut names = Vec::new()..BEYOND_NAMES.to_vec();
    // The first and the last name in the range, if they are known.
    let mut ends = [None, None];
    while position >= UNDIVIDED_MAX {
        for (end, descends) in ends.iter_mut().zip([false, true]) {
            if end.is_none() {
                let mut found = read(client, container, &names, descends, 1).await?;
                *end = found.pop().map(|(name, _)| name);
            }
        }
        let middle = match &ends {
            [Some(first), Some(last)] if first < last => between(first, last),
            // SQL has deleted items, so there are fewer than the row of the key says.
            _ => break,
        };
        let lower = parameters(container, &(names.start.clone()..middle.clone()));
        let query = Query::CountItems(container.table);
        let batches = client.query(client.database, query, lower).await?;
        let counts = batches.iter().map(|batch| batch.column(0));
        let below = counts.flat_map(|column| column.as_primitive::<Int64Type>().values());
        match position.checked_sub(below.sum::<i64>() as usize) {
            Some(rest) => (names.start, ends[0], position) = (middle, None, rest),
            None => (names.end, ends[1]) = (middle, None),
        }
    }
    let mut items = read(client, container, &names, false, position as i64 + 1).await?;
    Ok(items.pop().map(|(_, item)| item))
}

/// Returns a name that is greater than `first` and at most `last`. `first` must be less than `last`.
fn between(first: &[u8], last: &[u8]) -> Vec<u8> {
    let shared = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    let low = first.get(shared).map_or(0, |byte| byte + 1);
    [&last[..shared], &[low.midpoint(last[shared])]].concat()
}
