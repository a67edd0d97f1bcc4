//! Large sorted sets, read through the index on their scores. Ranks and counts take logarithmic time, and a range takes
//! time in proportion to its length.
//!
//! Queries find the members that a command needs. The command then runs on those members only.
//!
//! The index has only the beginning of a long name. So it does not order members that have the same score and the same
//! beginning. A range that ends among such members gets all of them. Ranks and ranges of names read such a set as a whole.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Float64Type, Int64Type};
use bytes::Bytes;
use nodedb_types::{Result, Value};

use super::connection::Client;
use super::items::{By, Item, asked, score_of};
use super::keys::{Answer, KEPT_BYTES};
use super::large::{Container, Found};
use super::query::Comparison::{AtLeast, AtMost, Equal, Greater, Less};
use super::query::{Filter, Output, Query};
use super::reply::Reply;
use super::words::{Call, exact_integer, range};

/// Returns a column of the first row of a query's result.
pub fn integer(batches: &[RecordBatch], column: usize) -> Option<i64> {
    let batch = batches.iter().find(|batch| batch.num_rows() > 0)?;
    Some(batch.column(column).as_primitive::<Int64Type>().value(0))
}

impl Container {
    /// Runs a query on its members.
    async fn query(
        &self,
        client: &mut Client,
        output: Output,
        (filter, parameters): Condition,
    ) -> Result<Vec<RecordBatch>> {
        let mut all = vec![self.key.clone(), Value::Int8(self.id)];
        all.extend(parameters);
        let query = Query::Members(output, filter);
        client.query(client.database, query, all).await
    }

    async fn count(&self, client: &mut Client, condition: Condition) -> Result<i64> {
        let counted = self.query(client, Output::Count, condition);
        Ok(integer(&counted.await?, 0).unwrap_or(0))
    }

    /// Members in ascending order: `most` of them, behind `offset`, from the end where it descends. If the set has long
    /// names, `offset` must be 0, and further members may follow.
    async fn members(
        &self,
        client: &mut Client,
        condition: Condition,
        descends: bool,
        window: (i64, i64),
    ) -> Result<Vec<Item>> {
        let mut members = self
            .in_index_order(client, condition, descends, window)
            .await?;
        if !self.has_long_names {
            if descends {
                members.reverse();
            }
            return Ok(members);
        }
        if let Some(last) = members.last().filter(|last| last.name.len() >= KEPT_BYTES) {
            let (score, start) = (last.score, last.name[..KEPT_BYTES].to_vec());
            members.retain(|member| member.score != score || !member.name.starts_with(&start));
            let end = [&start[..], &[u8::MAX; 64]].concat();
            let filter = Filter {
                score: [Some(Equal), None],
                name: [Some(AtLeast), Some(AtMost)],
            };
            let alike = (
                filter,
                vec![Value::Float8(score), Value::Bytea(start), Value::Bytea(end)],
            );
            members.extend(
                self.in_index_order(client, alike, false, (0, i64::MAX))
                    .await?,
            );
        }
        members.sort_by(|a, b| {
            a.score
                .total_cmp(&b.score)
                .then_with(|| a.name.cmp(&b.name))
        });
        Ok(members)
    }

    async fn in_index_order(
        &self,
        client: &mut Client,
        (filter, mut parameters): Condition,
        descends: bool,
        (offset, most): (i64, i64),
    ) -> Result<Vec<Item>> {
        parameters.extend([Value::Int8(most), Value::Int8(offset)]);
        let batches = self.query(client, Output::Ordered { descends }, (filter, parameters));
        let mut members = Vec::new();
        for batch in &batches.await? {
            let names = batch.column(0).as_binary::<i32>();
            let scores = batch.column(1).as_primitive::<Float64Type>();
            let wholes = batch.column(2).as_binary::<i32>();
            members.extend((0..batch.num_rows()).map(|row| {
                Item {
                    name: if wholes.is_null(row) { names } else { wholes }
                        .value(row)
                        .to_vec(),
                    value: Vec::new(),
                    score: scores.value(row) + 0.0,
                }
            }));
        }
        Ok(members)
    }

    async fn rank(&self, client: &mut Client, member: &Bytes) -> Result<Option<i64>> {
        let name = Value::Bytea(member.to_vec());
        let filter = |score, name| Filter {
            score: [score, None],
            name: [name, None],
        };
        let own = (filter(None, Some(Equal)), vec![name.clone()]);
        let found = self.query(client, Output::Score, own).await?;
        let Some(batch) = found.iter().find(|batch| batch.num_rows() > 0) else {
            return Ok(None);
        };
        let score = Value::Float8(batch.column(0).as_primitive::<Float64Type>().value(0));
        let lower_score = (filter(Some(Less), None), vec![score.clone()]);
        let lower_name = (filter(Some(Equal), Some(Less)), vec![score, name]);
        let below = self.count(client, lower_score).await?;
        Ok(Some(below + self.count(client, lower_name).await?))
    }

    /// The score that all members have, if there is one.
    async fn only_score(&self, client: &mut Client) -> Result<Option<f64>> {
        let mut scores = Vec::new();
        for descends in [false, true] {
            let end = self.members(client, Condition::default(), descends, (0, 1));
            scores.extend(end.await?.first().map(|member| member.score));
        }
        let is_one = scores.windows(2).all(|pair| pair[0] == pair[1]);
        Ok(scores.pop().filter(|_| is_one))
    }
}

/// A filter with its parameters.
type Condition = (Filter, Vec<Value>);

fn by_score(low: &[u8], high: &[u8]) -> Answer<Condition> {
    let (low, without_low) = score_of(low)?;
    let (high, without_high) = score_of(high)?;
    let from = if without_low { Greater } else { AtLeast };
    let to = if without_high { Less } else { AtMost };
    let filter = Filter {
        score: [Some(from), Some(to)],
        name: [None, None],
    };
    Ok((filter, vec![Value::Float8(low), Value::Float8(high)]))
}

/// Names of members that all have one score.
fn by_name(score: f64, low: &[u8], high: &[u8]) -> Condition {
    let mut parameters = vec![Value::Float8(score)];
    let name =
        [(low, Greater, AtLeast), (high, Less, AtMost)].map(|(bound, excluded, included)| {
            let (name, comparison) = match bound {
                [b'[', name @ ..] => (name, included),
                [b'(', name @ ..] => (name, excluded),
                _ => return None,
            };
            parameters.push(Value::Bytea(name.to_vec()));
            Some(comparison)
        });
    let score = [Some(Equal), None];
    (Filter { score, name }, parameters)
}

/// Uses SQL queries to read just the members of a large sorted set that a Redis command such as `ZRANGE` needs. For
/// some commands, such as `ZRANK`, it computes the reply directly. The command's arguments must already be validated.
pub async fn find(client: &mut Client, set: &Container, call: &Call) -> Result<Found> {
    let name = call.word(0).to_ascii_lowercase();
    let (by, descends) = match &name[..] {
        b"zrank" | b"zrevrank" if !set.has_long_names => {
            let rank = set.rank(client, &call.words[2]).await?;
            let rank = rank.map(|rank| {
                if name == b"zrank" {
                    rank
                } else {
                    set.length - 1 - rank
                }
            });
            return Ok(Found::Reply(rank.map_or(Reply::Null, Reply::Integer)));
        }
        b"zpopmin" | b"zpopmax" => {
            let most = call.words.get(2).and_then(|word| exact_integer(word));
            let window = (0, most.unwrap_or(1));
            let all = Condition::default();
            let members = set.members(client, all, name == b"zpopmax", window);
            return Ok(Found::Members(members.await?, call.clone()));
        }
        b"zrange" | b"zremrangebyrank" => (By::Rank, false),
        b"zrevrange" => (By::Rank, true),
        b"zrangebyscore" | b"zremrangebyscore" | b"zcount" => (By::Score, false),
        b"zrevrangebyscore" => (By::Score, true),
        b"zrangebylex" | b"zremrangebylex" | b"zlexcount" => (By::Name, false),
        b"zrevrangebylex" => (By::Name, true),
        _ => return Ok(Found::All),
    };
    let Ok(asked) = asked(call, by, descends) else {
        return Ok(Found::All);
    };
    let [low, high] = asked.bounds.map(|at| call.word(at));
    let condition = match asked.by {
        By::Rank => return by_rank(client, set, call, asked.descends).await,
        By::Score => by_score(low, high).ok(),
        By::Name if low == b"+" || high == b"-" => {
            return Ok(Found::Members(Vec::new(), call.clone()));
        }
        By::Name if set.has_long_names => None,
        By::Name => {
            let score = set.only_score(client).await?;
            score.map(|score| by_name(score, low, high))
        }
    };
    let Some(condition) = condition else {
        return Ok(Found::All);
    };
    if name == b"zcount" || name == b"zlexcount" {
        let count = set.count(client, condition).await?;
        return Ok(Found::Reply(Reply::Integer(count)));
    }
    let most = match asked.limit {
        Some((offset @ 0.., count @ 0..)) => offset.saturating_add(count),
        _ => i64::MAX,
    };
    let members = set.members(client, condition, asked.descends, (0, most));
    Ok(Found::Members(members.await?, call.clone()))
}

/// Members from one rank to another; the command then asks for their ranks among those that it gets.
async fn by_rank(
    client: &mut Client,
    set: &Container,
    call: &Call,
    descends: bool,
) -> Result<Found> {
    let bound = |at: usize| exact_integer(call.word(at)).unwrap_or(0);
    let places = range(bound(2), bound(3), set.length as usize);
    let (start, count) = (places.start as i64, places.len() as i64);
    // From the end that is nearer.
    let behind = set.length - places.end as i64;
    let is_near = start <= behind;
    let (descends, offset) = if is_near {
        (descends, start)
    } else {
        (!descends, behind)
    };
    let skipped = if set.has_long_names { 0 } else { offset };
    let window = (skipped, offset - skipped + count);
    let members = set
        .members(client, Condition::default(), descends, window)
        .await?;
    // The ranks among the members that were read.
    let first = if is_near {
        offset - skipped
    } else {
        members.len() as i64 - window.1
    };
    let mut words = call.words.to_vec();
    words[2] = first.to_string().into();
    words[3] = (first + count - 1).to_string().into();
    Ok(Found::Members(members, call.with(words)))
}
