//! Unions, intersections and differences of sorted sets, and `ZRANGESTORE` and `SINTERCARD`.

use std::collections::HashMap;

use bytes::Bytes;
use nodedb_types::budget;

use super::connection::Client;
use super::items::pairs;
use super::keys::{Answer, fail, fail_with};
use super::parts::ITEMS_MAX;
use super::reply::{Reply, shown};
use super::together::{ask, ask_all};
use super::words::{exact_integer, float, integer, is, syntax};

/// Members with their scores.
pub type Scored = Vec<(Bytes, f64)>;

/// Pairs the members and scores of a reply `WITHSCORES`.
pub fn scored(texts: &[Bytes]) -> Scored {
    let pairs = texts.as_chunks().0.iter();
    pairs
        .map(|[member, score]| (member.clone(), float(score).unwrap_or(0.0)))
        .collect()
}

/// Replaces the value of a key with a sorted set. The reply is the number of its members.
pub async fn store(client: &mut Client, key: &Bytes, members: Scored) -> Answer {
    ask(client, "del", key, []).await?;
    let count = members.len() as i64;
    if count > 0 {
        let words = members
            .into_iter()
            .flat_map(|(name, score)| [Bytes::from(shown(score)), name]);
        ask(client, "zadd", key, words).await?;
    }
    Ok(Reply::Integer(count))
}

/// How the members of several sets or sorted sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

/// A key that an operation reads. The members of a set that is not sorted have the score 1.
struct Input<'w> {
    key: &'w Bytes,
    is_sorted: bool,
    length: i64,
}

impl<'w> Input<'w> {
    async fn open(client: &mut Client, key: &'w Bytes, takes_sorted: bool) -> Answer<Input<'w>> {
        let is_sorted = takes_sorted && ask_all(client, "type", key, []).await?.concat() == b"zset";
        let counting = if is_sorted { "zcard" } else { "scard" };
        let length = integer(&ask_all(client, counting, key, []).await?.concat())?;
        Ok(Input {
            key,
            is_sorted,
            length,
        })
    }

    async fn all(&self, client: &mut Client) -> Answer<Scored> {
        if self.is_sorted {
            let all = ["0", "-1", "withscores"].map(Bytes::from);
            return Ok(scored(&ask_all(client, "zrange", self.key, all).await?));
        }
        let names = ask_all(client, "smembers", self.key, []).await?;
        Ok(names.into_iter().map(|name| (name, 1.0)).collect())
    }

    /// Looks up those of `wanted` that are members.
    async fn among(&self, client: &mut Client, wanted: &Scored) -> Answer<Scored> {
        let (command, mut found) = (
            if self.is_sorted {
                "zmscore"
            } else {
                "smismember"
            },
            Vec::new(),
        );
        for part in wanted.chunks(ITEMS_MAX / 2) {
            let names = Vec::from_iter(part.iter().map(|(name, _)| name.clone()));
            let answers = ask(client, command, self.key, names.clone()).await?;
            for (name, answer) in names.into_iter().zip(answers) {
                let score = answer.and_then(|text| float(&text));
                let score = score.filter(|score| self.is_sorted || *score > 0.0);
                found.extend(score.map(|score| (name, score)));
            }
        }
        Ok(found)
    }
}

/// Reads the members of `keys` that can matter for an operation. The result of an intersection lies within its smallest
/// input, and that of a difference within its first. A much larger input is only asked for the members of that one.
/// Fails with `WRONGTYPE` for a sorted set, unless `takes_sorted` is set.
pub async fn inputs(
    client: &mut Client,
    keys: &[Bytes],
    operation: Operation,
    takes_sorted: bool,
) -> Answer<Vec<Scored>> {
    let mut inputs = Vec::new();
    for key in keys {
        inputs.push(Input::open(client, key, takes_sorted).await?);
    }
    let first = match operation {
        Operation::Intersection => (0..inputs.len()).min_by_key(|at| inputs[*at].length),
        Operation::Union | Operation::Difference => None,
    };
    let first = first.unwrap_or(0);
    let mut all = vec![Scored::new(); inputs.len()];
    all[first] = inputs[first].all(client).await?;
    for (at, input) in inputs.iter().enumerate().filter(|(at, _)| *at != first) {
        all[at] = if operation != Operation::Union && input.length > 2 * inputs[first].length {
            input.among(client, &all[first]).await?
        } else {
            input.all(client).await?
        };
    }
    Ok(all)
}

struct Options {
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// The `LIMIT` of a count. 0 is no limit.
    limit: usize,
}

/// Infinities that cancel each other give 0.
fn defined(x: f64) -> f64 {
    if x.is_nan() { 0.0 } else { x + 0.0 }
}

fn limit(word: &[u8]) -> Answer<usize> {
    match exact_integer(word) {
        Some(limit @ 0..) => Ok(limit as usize),
        _ => fail("ERR LIMIT can't be negative"),
    }
}

fn limited(count: usize, limit: usize) -> Reply {
    Reply::Integer(if limit == 0 { count } else { count.min(limit) } as i64)
}

/// `name` is the command's name in lower case, and `keys` the number of its inputs.
fn options(name: &str, keys: usize, mut rest: &[Bytes]) -> Answer<Options> {
    let counts = name == "zintercard";
    let weighs = !counts && !name.starts_with("zdiff");
    let mut options = Options {
        weights: vec![1.0; keys],
        aggregate: |a, b| defined(a + b),
        with_scores: false,
        limit: 0,
    };
    loop {
        rest = match rest {
            [] => return Ok(options),
            [word, rest @ ..] if weighs && is(word, "weights") && rest.len() >= keys => {
                match rest[..keys].iter().map(|weight| float(weight)).collect() {
                    Some(weights) => options.weights = weights,
                    None => return fail("ERR weight value is not a float"),
                }
                &rest[keys..]
            }
            [word, how, rest @ ..] if weighs && is(word, "aggregate") => {
                options.aggregate = match &how.to_ascii_lowercase()[..] {
                    b"sum" => |a, b| defined(a + b),
                    b"min" => f64::min,
                    b"max" => f64::max,
                    _ => return syntax(),
                };
                rest
            }
            [word, rest @ ..] if !counts && !name.ends_with("store") && is(word, "withscores") => {
                options.with_scores = true;
                rest
            }
            [word, value, rest @ ..] if counts && is(word, "limit") => {
                options.limit = limit(value)?;
                rest
            }
            _ => return syntax(),
        };
    }
}

/// Combines the inputs, and orders the result by score and name.
fn combined(operation: Operation, inputs: &[Scored], options: &Options) -> Scored {
    // For each member its score, and the number of inputs that have it.
    let mut all: HashMap<&Bytes, (f64, usize)> = HashMap::new();
    for (at, (input, weight)) in inputs.iter().zip(&options.weights).enumerate() {
        for (name, score) in budget::ticking(input) {
            let score = defined(score * weight);
            match all.get_mut(name) {
                Some((total, count)) => {
                    (*total, *count) = ((options.aggregate)(*total, score), *count + 1)
                }
                None if at == 0 || operation == Operation::Union => {
                    all.insert(name, (score, 1));
                }
                None => {}
            }
        }
    }
    let kept = all.into_iter().filter(|(_, (_, count))| match operation {
        Operation::Union => true,
        Operation::Intersection => *count == inputs.len(),
        Operation::Difference => *count == 1,
    });
    let mut members: Scored = kept
        .map(|(name, (score, _))| (name.clone(), score))
        .collect();
    members.sort_by(|a, b| {
        budget::tick();
        a.1.total_cmp(&b.1).then_with(|| a.0.cmp(&b.0))
    });
    members
}

/// Implements `ZUNION`, `ZINTER` and `ZDIFF`, their forms with `STORE`, and `ZINTERCARD`.
pub async fn combine(client: &mut Client, words: &[Bytes]) -> Answer {
    let name = String::from_utf8_lossy(&words[0]).to_lowercase();
    let stores = name.ends_with("store");
    let operation = match &name[..2] {
        "zu" => Operation::Union,
        "zi" => Operation::Intersection,
        _ => Operation::Difference,
    };
    let first = 2 + usize::from(stores);
    let count @ 1.. = integer(&words[first - 1])? else {
        return fail_with(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        ));
    };
    let Some((keys, rest)) = words[first..].split_at_checked(count as usize) else {
        return syntax();
    };
    let inputs = inputs(client, keys, operation, true).await?;
    let options = options(&name, keys.len(), rest)?;
    let (with_scores, limit) = (options.with_scores, options.limit);
    let members = client
        .compute(move || Ok(combined(operation, &inputs, &options)))
        .await?;
    if stores {
        return store(client, &words[1], members).await;
    }
    let each = members
        .iter()
        .map(|(name, score)| (Reply::bulk(name), Reply::Double(*score)));
    Ok(if name == "zintercard" {
        limited(members.len(), limit)
    } else if with_scores {
        pairs(each, client.version())
    } else {
        Reply::Array(each.map(|(name, _)| name).collect())
    })
}

/// Implements `ZRANGESTORE`.
pub async fn store_range(client: &mut Client, words: &[Bytes]) -> Answer {
    if words[5..].iter().any(|word| is(word, "withscores")) {
        return syntax();
    }
    let names = ask_all(client, "zrange", &words[2], words[3..].iter().cloned()).await?;
    let scores = if names.is_empty() {
        Vec::new()
    } else {
        ask_all(client, "zmscore", &words[2], names.iter().cloned()).await?
    };
    let scores = scores.iter().map(|score| float(score).unwrap_or(0.0));
    store(client, &words[1], names.into_iter().zip(scores).collect()).await
}

/// Implements `SINTERCARD`.
pub async fn count_common(client: &mut Client, words: &[Bytes]) -> Answer {
    let Some(count @ 1..) = exact_integer(&words[1]) else {
        return fail("ERR numkeys should be greater than 0");
    };
    let Some((keys, rest)) = words[2..].split_at_checked(count as usize) else {
        return fail("ERR Number of keys can't be greater than number of args");
    };
    let options = options("zintercard", keys.len(), rest)?;
    let inputs = inputs(client, keys, Operation::Intersection, false).await?;
    let count = move || {
        let common = combined(Operation::Intersection, &inputs, &options);
        Ok(limited(common.len(), options.limit))
    };
    Ok(client.compute(count).await?)
}
