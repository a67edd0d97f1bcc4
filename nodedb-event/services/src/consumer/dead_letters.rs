//! The rows of `sys.dead_letters`: the events that consumers have set aside.
//!
//! A letter has a small *head*, whose key is `consumer * 2^32 + number`. A short payload is in the head. A long one is cut
//! into *parts*, and the head has `#parts bytes` in its place. So an event of any size fits, and listing or deleting
//! letters reads no long payload.
//!
//! Part `i` has the key [`letter_part_key`] of `number + i`. So a letter takes one number for each part.

use std::ops::Bound;

use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{RowWrite, Source};
use nodedb_transaction::catalog::consumer::LETTER_COLUMNS;
use nodedb_transaction::catalog::system::{self, DEAD_LETTERS, part_key};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::consumer::{Tally, letter_part_key};
use nodedb_transaction::persist::store;
use nodedb_types::limits::{DEAD_LETTER_PART_BYTES, DEAD_LETTER_SHOWN_BYTES_MAX};
use nodedb_types::{CollectionId, CommitTs, Failure, Result, Value, json, threshold};

/// The number of columns of a head without its payload.
pub const SHOWN: usize = LETTER_COLUMNS.len() - 1;
/// Heads that are read at a time.
const PAGE_ROWS: usize = 256;

/// A dead letter that is not stored yet.
pub struct Letter {
    commit_ts: CommitTs,
    /// `jsonb`, or NULL.
    shown: Value,
    payload: String,
}

/// Why and when a letter's event has failed last.
pub struct Cause {
    pub failure: Failure,
    pub attempts: u32,
    pub failed_us: i64,
}

impl Cause {
    /// The columns from `failed_at` to `error`.
    fn values(&self) -> [Value; 4] {
        [
            Value::TimestampTz(self.failed_us),
            Value::Int8(i64::from(self.attempts)),
            self.failure.sqlstate().into(),
            short_message(&self.failure).into(),
        ]
    }
}

/// Returns the failure's message, truncated to 1,024 bytes. A function can raise a message of any length.
pub fn short_message(failure: &Failure) -> &str {
    let message = failure.message();
    &message[..message.floor_char_boundary(1024)]
}

impl Letter {
    /// Creates a letter. `payload` is JSON from which the consumer can apply the event again. `show` gets the payload and
    /// returns the JSON that users see. An event that is large, or is no valid `jsonb`, is not shown.
    pub fn new(commit_ts: CommitTs, payload: String, show: impl FnOnce(&str) -> String) -> Letter {
        let is_short = |text: &String| text.len() <= DEAD_LETTER_SHOWN_BYTES_MAX;
        let shown = is_short(&payload)
            .then(|| show(&payload))
            .filter(is_short)
            .and_then(|text| json::canonical(&text).ok())
            .filter(is_short);
        Letter {
            commit_ts,
            shown: shown.map_or(Value::Null, Value::Jsonb),
            payload,
        }
    }

    pub fn tally(&self) -> Tally {
        Tally::of_letter(self.payload.len(), &self.shown)
    }

    /// How many numbers the letter takes.
    pub fn numbers(&self) -> u32 {
        self.parts().len().max(1) as u32
    }

    fn parts(&self) -> Vec<&str> {
        let (mut rest, mut parts) = (&*self.payload, Vec::new());
        if rest.len() > threshold(DEAD_LETTER_SHOWN_BYTES_MAX, 48) {
            while !rest.is_empty() {
                let part;
                (part, rest) = rest.split_at(rest.floor_char_boundary(DEAD_LETTER_PART_BYTES));
                parts.push(part);
            }
        }
        parts
    }

    /// Builds the writes that store the letter under `number`, one at a time.
    pub fn writes(
        &self,
        consumer: CollectionId,
        number: u32,
        cause: &Cause,
    ) -> impl Iterator<Item = Result<RowWrite>> {
        let parts = self.parts();
        let payload = match parts.len() {
            0 => self.payload.clone(),
            count => format!("#{count} {}", self.payload.len()),
        };
        let mut head = vec![
            part_key(consumer, number),
            Value::Int8(self.commit_ts.0 as i64),
        ];
        head.extend(cause.values());
        head.extend([self.shown.clone(), Value::Text(payload)]);
        let first = store::row_write(DEAD_LETTERS, &head);
        let parts = parts.into_iter().zip(0..).map(move |(part, at)| {
            let key = letter_part_key(consumer, number.wrapping_add(at));
            let row = [&[key], &head[1..SHOWN - 1], &[Value::Null, part.into()]].concat();
            store::large_row_write(DEAD_LETTERS, &row)
        });
        std::iter::once(first).chain(parts)
    }
}

/// A stored dead letter, without a long payload.
pub struct Head {
    consumer: CollectionId,
    pub number: u32,
    pub tally: Tally,
    parts: u32,
    row: Vec<Value>,
}

impl Head {
    fn read(consumer: CollectionId, row: Vec<Value>) -> Result<Head> {
        let payload = system::text(&row[SHOWN])?;
        let sizes = |text: &str| {
            let (parts, bytes) = text.split_once(' ')?;
            parts.parse().ok().zip(bytes.parse().ok())
        };
        let (parts, bytes) = match payload.strip_prefix('#') {
            Some(text) => sizes(text).ok_or_else(|| system::corrupt("sys.dead_letters"))?,
            None => (0, payload.len()),
        };
        Ok(Head {
            consumer,
            number: system::integer(&row[0])? as u32,
            tally: Tally::of_letter(bytes, &row[SHOWN - 1]),
            parts,
            row,
        })
    }

    /// Reads the payload. `None` if the letter was deleted meanwhile.
    pub async fn payload(&self, worker: &Worker) -> Result<Option<String>> {
        let mut payload = String::new();
        for key in self.keys().skip(usize::from(self.parts > 0)) {
            let Some(row) = store::get(worker, DEAD_LETTERS, &key).await? else {
                return Ok(None);
            };
            payload.push_str(system::text(&row[SHOWN])?);
        }
        Ok(Some(payload))
    }

    /// The keys of the letter's rows. The first is that of the head.
    pub fn keys(&self) -> impl Iterator<Item = Value> {
        let parts =
            (0..self.parts).map(|at| letter_part_key(self.consumer, self.number.wrapping_add(at)));
        std::iter::once(self.row[0].clone()).chain(parts)
    }

    /// Records that the letter has failed again, unless it was deleted meanwhile.
    pub async fn note_failure(&self, worker: &Worker, failure: Failure) -> Result<()> {
        let cause = Cause {
            failure,
            attempts: (system::integer(&self.row[3])? as u32).saturating_add(1),
            failed_us: worker.node.clock.time().unix_us(),
        };
        let row = [&self.row[..2], &cause.values(), &self.row[SHOWN - 1..]].concat();
        let write = store::row_replace(DEAD_LETTERS, &row)?;
        store::write(worker, DEAD_LETTERS, vec![write]).await
    }
}

/// Reads the head of the letter with this number.
pub async fn get(worker: &Worker, consumer: CollectionId, number: u32) -> Result<Option<Head>> {
    let row = store::get(worker, DEAD_LETTERS, &part_key(consumer, number)).await?;
    row.map(|row| Head::read(consumer, row)).transpose()
}

/// Reads some heads of a consumer that follow the number `after`, oldest first. The result is empty at the end.
pub async fn page(
    worker: &Worker,
    consumer: CollectionId,
    after: Option<u32>,
) -> Result<Vec<Head>> {
    let (range, limit) = (heads(consumer, after), threshold(PAGE_ROWS, 2) as u64);
    let rows = store::read(worker, DEAD_LETTERS, Some(range), SHOWN + 1, Some(limit)).await?;
    rows.into_iter()
        .map(|row| Head::read(consumer, row))
        .collect()
}

/// Reads the oldest `limit` letters of a consumer, as `SHOW DEAD LETTERS` lists them.
pub async fn shown(worker: &Worker, consumer: CollectionId, limit: u64) -> Result<Vec<Vec<Value>>> {
    let range = Some(heads(consumer, None));
    let mut rows = store::read(worker, DEAD_LETTERS, range, SHOWN, Some(limit)).await?;
    for row in &mut rows {
        row[0] = Value::Int8(i64::from(system::integer(&row[0])? as u32));
    }
    Ok(rows)
}

fn heads(consumer: CollectionId, after: Option<u32>) -> Source {
    Source::Keys(ordered::Op::Range {
        low: match after {
            Some(number) => Bound::Excluded(part_key(consumer, number)),
            None => Bound::Included(part_key(consumer, 0)),
        },
        high: Bound::Included(part_key(consumer, u32::MAX)),
    })
}
