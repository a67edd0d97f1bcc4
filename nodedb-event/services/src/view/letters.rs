//! The dead letters of an incremental view: one for each key whose rows could not be computed.
//!
//! They tell the owner what is stale. The view's rows do not depend on them, because every change computes its keys again.
//! They change only in a transaction that moves the consumer's position, so a batch that commits has read the current ones.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Bound;

use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::Source;
use nodedb_control::session::Session;
use nodedb_transaction::catalog::consumer::LETTER_COLUMNS;
use nodedb_transaction::catalog::system::{self, CONSUMERS, DEAD_LETTERS};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::consumer::{self as stored, Edit, Tally};
use nodedb_transaction::persist::store;
use nodedb_types::limits::DEAD_LETTERS_SHOWN_MAX;
use nodedb_types::{
    CollectionId, CommitTs, Failure, Result, SqlState, Value, json, key, threshold,
};

use super::keys::Restriction;

/// The failure of a key, and how it is shown.
pub(super) struct Cause {
    /// A SQLSTATE, a space and a message.
    pub error: String,
    /// The key as a JSON object.
    pub shown: serde_json::Value,
}

/// Identifies a dead letter of a view. The default stands for all keys that have no letter because there were too many.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FailedKey {
    /// The [`digest`] of each value of the key.
    pub values: Option<Vec<String>>,
    /// Whether a part of the key could not be computed. The failing rows then belong to no group, and that part is NULL.
    pub is_partial: bool,
    /// The start of the key's bucket of time, in microseconds.
    pub bucket_us: Option<i64>,
}

/// The keys that have failed in one batch.
#[derive(Default)]
pub(super) struct Failures(BTreeMap<FailedKey, Cause>);

/// The stored dead letters of a view.
pub(super) struct Letters {
    consumer: CollectionId,
    last_number: u32,
    /// Each with its row's key, its error and its size.
    all: BTreeMap<FailedKey, (Value, String, Tally)>,
    /// The letters whose keys the batch computes again.
    covered: Vec<FailedKey>,
}

/// The number of keys that get a letter of their own. With the letter for all others, one statement can list them. Every
/// batch reads them.
fn keys_max() -> usize {
    threshold(DEAD_LETTERS_SHOWN_MAX as usize - 1, 8)
}

/// Returns a short text that is equal only for equal values.
pub(super) fn digest(value: &Value) -> Result<String> {
    let (mut bytes, mut text) = (Vec::new(), String::new());
    key::encode(value, &mut bytes)?;
    for byte in key::digested(&bytes) {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    Ok(text)
}

fn others(error: &str) -> (FailedKey, Cause) {
    let cause = Cause {
        error: error.to_owned(),
        shown: serde_json::json!({ "more_keys": true }),
    };
    (FailedKey::default(), cause)
}

impl Failures {
    pub(super) fn add(&mut self, key: FailedKey, cause: Cause) {
        let (key, cause) = if self.0.len() < keys_max() || self.0.contains_key(&key) {
            (key, cause)
        } else {
            others(&cause.error)
        };
        self.0.entry(key).or_insert(cause);
    }
}

impl Letters {
    pub(super) async fn load(worker: &Worker, consumer: CollectionId) -> Result<Letters> {
        let row = stored::load(worker, consumer).await?.unwrap_or_default();
        let mut all = BTreeMap::new();
        if row.letters.count > 0 {
            let [low, high] =
                [0, u32::MAX].map(|at| Bound::Included(system::part_key(consumer, at)));
            let range = Some(Source::Keys(ordered::Op::Range { low, high }));
            for row in store::read(worker, DEAD_LETTERS, range, LETTER_COLUMNS.len(), None).await? {
                let [id, _, _, _, sqlstate, message, shown, payload] = &row[..] else {
                    return Err(system::corrupt("sys.dead_letters"));
                };
                let (values, is_partial, bucket_us) = serde_json::from_str(system::text(payload)?)
                    .map_err(|_| system::corrupt("sys.dead_letters"))?;
                let key = FailedKey {
                    values,
                    is_partial,
                    bucket_us,
                };
                let error = format!("{} {}", system::text(sqlstate)?, system::text(message)?);
                let tally = Tally::of_letter(system::text(payload)?.len(), shown);
                all.insert(key, (id.clone(), error, tally));
            }
        }
        Ok(Letters {
            consumer,
            last_number: row.last_letter,
            all,
            covered: Vec::new(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether rows have failed that belong to no group.
    pub(super) fn has_partial_keys(&self) -> bool {
        self.has_others() || self.all.keys().any(|key| key.is_partial)
    }

    /// Whether keys have failed that have no letter of their own.
    fn has_others(&self) -> bool {
        self.all.contains_key(&FailedKey::default())
    }

    /// Notes the letters whose keys a batch computes again, and returns whether there are any. Those of frozen buckets stay.
    ///
    /// Only a computation of all rows finds the keys that have no letter. So `restriction` is widened to all rows when
    /// there are such keys, and at most half of the letters would stay.
    pub(super) fn cover(
        &mut self,
        restriction: &mut Restriction,
        frozen_before_us: Option<i64>,
    ) -> Result<bool> {
        if self.all.is_empty() {
            return Ok(false);
        }
        let covers = restriction.covers()?;
        let open = self.all.keys().filter(|key| {
            let times = key.bucket_us.zip(frozen_before_us);
            times.is_none_or(|(start, before)| start >= before)
        });
        let is_covered = |key: &&FailedKey| covers(key.values.as_deref());
        self.covered = open.clone().filter(is_covered).cloned().collect();
        if self.has_others()
            && !self.covered.is_empty()
            && self.all.len() - self.covered.len() <= keys_max() / 2
        {
            *restriction = Restriction::all();
            self.covered = open.cloned().collect();
        }
        Ok(!self.covered.is_empty())
    }

    /// Replaces the covered letters by those of a batch's failures, in the batch's transaction.
    pub(super) async fn save(
        mut self,
        session: &Session,
        Failures(mut failures): Failures,
        snapshot: CommitTs,
    ) -> Result<()> {
        let (worker, mut deleted, mut added) = (session.worker(), Vec::new(), Vec::new());
        if let Some(cause) = failures.values().next() {
            let message = cause.error.split_once(' ').unwrap_or_default().1;
            let status = worker.node.sessions.consumers.of(self.consumer);
            status.note(Err(&Failure::new(SqlState::DataException, message)));
        }
        let (mut gained, mut lost) = (Tally::default(), Tally::default());
        for key in &self.covered {
            if failures.get(key).map(|cause| &cause.error) != self.all.get(key).map(|own| &own.1)
                && let Some((id, _, tally)) = self.all.remove(key)
            {
                deleted.push(store::row_delete(&id));
                lost = lost.plus(tally);
            }
        }
        let now_us = worker.node.clock.time().unix_us();
        while let Some((key, cause)) = failures.pop_last() {
            if self.all.contains_key(&key) {
                continue;
            }
            if key.values.is_some() && self.all.len() - usize::from(self.has_others()) >= keys_max()
            {
                failures.extend([others(&cause.error)]);
                continue;
            }
            let number = self.last_number.wrapping_add(added.len() as u32 + 1);
            let id = system::part_key(self.consumer, number);
            let (sqlstate, message) = cause.error.split_once(' ').unwrap_or_default();
            let payload = serde_json::json!([key.values, key.is_partial, key.bucket_us]);
            let row = [
                id.clone(),
                Value::Int8(snapshot.0 as i64),
                Value::TimestampTz(now_us),
                Value::Int8(1),
                sqlstate.into(),
                message.into(),
                Value::Jsonb(json::canonical(&cause.shown.to_string())?),
                Value::Text(payload.to_string()),
            ];
            added.push(store::row_write(DEAD_LETTERS, &row)?);
            let tally = Tally::of_letter(system::text(&row[7])?.len(), &row[6]);
            gained = gained.plus(tally);
            self.all.insert(key, (id, cause.error, tally));
        }
        if added.is_empty() && deleted.is_empty() {
            return Ok(());
        }
        let recount = Edit::Recount {
            last: self.last_number,
            added: gained,
            deleted: lost,
        };
        if session
            .write_system(CONSUMERS, vec![recount.of(self.consumer)?])
            .await?
            == 0
        {
            // Another task has run the consumer meanwhile.
            return Err(nodedb_transaction::transaction::changed_meanwhile());
        }
        let rows = deleted.into_iter().chain(added.into_iter().map(Ok));
        let rows = rows.collect::<Result<_>>()?;
        session.write_system(DEAD_LETTERS, rows).await.map(drop)
    }
}
