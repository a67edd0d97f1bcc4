//! A replica: a copy of the server's rows, and the changes that the copy does not include yet.
//!
//! Readers see the copy with the pending changes on top. A change has these steps:
//!
//! 1. [`Replica::write_all`] makes it pending, with the other changes of its transaction.
//! 2. Each push sends it until a reply acknowledges it. A refused transaction is taken back by forgetting its changes.
//! 3. A pull brings rows that include it, and it is forgotten.
//!
//! After each call the host stores [`Effects::records`] atomically. It sends no later request until they are durable.
//! Otherwise a crash could lose a refusal, or give one number to two changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::digest::{bucket, buckets_for, digests};
use crate::message::{gathered, size};
use crate::{
    CHANGE_BYTES_MAX, CHANGE_VALUES_MAX, CLOCK_AHEAD_US_MAX, Change, Difference, Error, NUMBER_MAX,
    Object, Op, PULL_WAIT_MS_MAX, PUSH_BYTES, PUSH_CHANGES_MAX, PullReply, PullRequest, PullTable,
    PushReply, PushRequest, Refusal, Row, Schema, Subscription, Trigger, check_replica,
    is_too_deep, key_text, to_json,
};

/// The version of the records.
const FORMAT: u32 = 1;

/// An insert, update or delete of one row, as the application submits it to the replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    pub op: Op,
    #[serde(default)]
    pub set: Object,
    #[serde(default)]
    pub add: BTreeMap<String, i64>,
}

/// An insert, update or delete of one row, within a transaction that the application runs on a sync replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The table's name on the server.
    pub table: String,
    pub key: Object,
    pub edit: Edit,
    /// The local trigger that made this write, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
}

/// A sync replica's change that was rolled back because its transaction was refused, together with the error.
/// `refusal.number` is the sequence number of this change, not of the transaction's last change.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Refused {
    pub change: Change,
    pub refusal: Refusal,
}

/// What the application must do after a call to a sync replica, which does no I/O itself. It saves `records`, refreshes
/// the `changed` rows, and reports the `refused` changes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Effects {
    /// The key-value writes that the application must store atomically and in order, so that the replica survives a
    /// restart. A value of `None` deletes the key.
    pub records: Vec<(String, Option<String>)>,
    /// The rows whose visible contents may have changed, each as a table name and a key.
    pub changed: Vec<(String, Object)>,
    pub refused: Vec<Refused>,
}

/// The record `h`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
struct Head {
    format: u32,
    id: String,
    /// The number of the last change.
    last: u64,
    /// The outcomes up to this number are known.
    acknowledged: u64,
    /// The copy includes the changes up to this number.
    applied: u64,
    /// How far the host's clock was ahead of the server's, if that was much.
    ahead_us: u64,
}

#[derive(Default)]
struct Table {
    /// With `schema`, the record `t` and the table's name.
    subscription: Subscription,
    schema: Option<Schema>,
    /// By key text. Each is a record that begins with `r`.
    rows: BTreeMap<String, Row>,
}

/// The pull whose reply is awaited.
struct Asked {
    request: u64,
    acknowledged: u64,
    buckets: Vec<usize>,
}

#[derive(Default)]
pub struct Replica {
    head: Head,
    tables: BTreeMap<String, Table>,
    /// By number. Each is a record that begins with `c`.
    pending: BTreeMap<u64, Change>,
    /// Their numbers, by table and key text.
    pending_of: BTreeMap<(String, String), Vec<u64>>,
    /// [`PushReply::held`] of the last reply.
    held: Option<u64>,
    position: Option<String>,
    last_request: u64,
    asked: Option<Asked>,
    effects: Effects,
    changed: BTreeMap<(String, String), Object>,
}

fn row_record(table: &str, key: &str) -> String {
    format!("r{}{key}", to_json(&table))
}

/// A counter as a number or as text. NULL counts as 0.
fn count(value: Option<&Value>) -> Option<i64> {
    match value {
        None | Some(Value::Null) => Some(0),
        Some(Value::String(text)) => text.parse().ok(),
        Some(other) => other.as_i64(),
    }
}

fn add_to(values: &mut Object, name: &str, amount: i64) {
    let old = values.get(name);
    if let Some(sum) = count(old).and_then(|old| old.checked_add(amount)) {
        let is_text = old.is_some_and(Value::is_string);
        values.insert(
            name.to_owned(),
            if is_text {
                sum.to_string().into()
            } else {
                sum.into()
            },
        );
    }
}

impl Replica {
    /// Creates an empty replica. `id` must be random, and differ from that of every other replica. Fails with 22023 if it
    /// is malformed.
    pub fn new(id: &str) -> Result<Replica, Error> {
        check_replica(id)?;
        let mut replica = Replica::default();
        replica.set_head(Head {
            format: FORMAT,
            id: id.to_owned(),
            ..Head::default()
        });
        Ok(replica)
    }

    /// Restores a replica from the `(name, contents)` pairs that the application has saved from `Effects::records`. Their
    /// order does not matter. Fails with XX001 if they are damaged or of a newer format.
    pub fn load(records: impl IntoIterator<Item = (String, String)>) -> Result<Replica, Error> {
        let damaged = || {
            Error::new(
                "XX001",
                "the stored replica is damaged, or is of a newer version",
            )
        };
        let mut replica = Replica::default();
        for (name, text) in records {
            replica.read(&name, &text).map_err(|_| damaged())?;
        }
        let is_whole = replica
            .tables
            .iter()
            .all(|(name, table)| table.subscription.table == *name);
        (replica.head.format == FORMAT && is_whole)
            .then_some(replica)
            .ok_or_else(damaged)
    }

    fn read(&mut self, name: &str, text: &str) -> serde_json::Result<()> {
        match name.as_bytes().first() {
            Some(b'c') => self.enter(serde_json::from_str(text)?),
            Some(b'r') => {
                let (table, row): (String, Row) = serde_json::from_str(text)?;
                self.tables
                    .entry(table)
                    .or_default()
                    .rows
                    .insert(key_text(&row.key), row);
            }
            Some(b't') => {
                let (subscription, schema): (Subscription, _) = serde_json::from_str(text)?;
                let table = self.tables.entry(subscription.table.clone()).or_default();
                (table.subscription, table.schema) = (subscription, schema);
            }
            _ => self.head = serde_json::from_str(text)?,
        }
        Ok(())
    }

    pub fn id(&self) -> &str {
        &self.head.id
    }

    /// Returns the work that is waiting for the host application, such as records to store, and clears it from the replica.
    pub fn take_effects(&mut self) -> Effects {
        let changed = std::mem::take(&mut self.changed).into_iter();
        Effects {
            changed: changed.map(|((table, _), key)| (table, key)).collect(),
            ..std::mem::take(&mut self.effects)
        }
    }

    fn set_head(&mut self, head: Head) {
        if head != self.head {
            self.effects
                .records
                .push(("h".to_owned(), Some(to_json(&head))));
            self.head = head;
        }
    }

    fn store_table(&mut self, name: &str) {
        let text = self
            .tables
            .get(name)
            .map(|table| to_json(&(&table.subscription, &table.schema)));
        self.effects.records.push((format!("t{name}"), text));
    }

    /// Adds or replaces the subscription for a table. The next pull removes the rows that no longer match it.
    pub fn subscribe(&mut self, subscription: Subscription) {
        let name = subscription.table.clone();
        if self
            .tables
            .get(&name)
            .is_none_or(|table| table.subscription != subscription)
        {
            self.tables.entry(name.clone()).or_default().subscription = subscription;
            self.store_table(&name);
            (self.position, self.asked) = (None, None);
        }
    }

    /// Ends the subscription for a table and discards its local copy. Unsent changes to the table are still pushed.
    pub fn unsubscribe(&mut self, name: &str) {
        let Some(table) = self.tables.remove(name) else {
            return;
        };
        for (key, row) in table.rows {
            self.discard(name, key, row);
        }
        self.store_table(name);
        (self.position, self.asked) = (None, None);
    }

    fn discard(&mut self, table: &str, key: String, row: Row) {
        self.effects.records.push((row_record(table, &key), None));
        self.changed.insert((table.to_owned(), key), row.key);
    }

    pub fn subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.tables.values().map(|table| &table.subscription)
    }

    /// Returns the schema of a subscribed table. `None` before the table's first pull.
    pub fn schema(&self, table: &str) -> Option<&Schema> {
        self.tables.get(table)?.schema.as_ref()
    }

    /// Sets a subscribed table's schema before its first pull, so that the replica knows which columns are counters.
    /// Without a schema, a write to a counter overwrites the value instead of adding to it.
    pub fn set_schema(&mut self, name: &str, schema: Schema) {
        if let Some(table) = self
            .tables
            .get_mut(name)
            .filter(|table| table.schema.as_ref() != Some(&schema))
        {
            table.schema = Some(schema);
            self.store_table(name);
        }
    }

    /// Lists every row of these tables in the next [`Effects::changed`], for a host that must write its rows again.
    pub fn mark_all_changed(&mut self, tables: &[String]) {
        for (name, table) in self.tables.iter().filter(|(name, _)| tables.contains(name)) {
            for (key, row) in &table.rows {
                self.changed
                    .insert((name.clone(), key.clone()), row.key.clone());
            }
        }
    }

    /// Whether the server's schema lists the column as a counter.
    pub fn is_counter(&self, table: &str, column: &str) -> bool {
        self.schema(table)
            .is_some_and(|schema| schema.counters.iter().any(|name| name == column))
    }

    /// Returns the number of pending local changes. A change is pending until a pull returns its result from the server.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The number of changes that the server has not acknowledged.
    pub fn unsent(&self) -> usize {
        self.pending.range(self.head.acknowledged + 1..).count()
    }

    fn changes_of(&self, table: &str, key: &str) -> impl Iterator<Item = &Change> {
        let numbers = self.pending_of.get(&(table.to_owned(), key.to_owned()));
        numbers
            .into_iter()
            .flatten()
            .filter_map(|number| self.pending.get(number))
    }

    fn view(&self, table: &str, key: &str) -> Option<Object> {
        let mut row = self
            .tables
            .get(table)?
            .rows
            .get(key)
            .map(|row| row.values.clone());
        for change in self.changes_of(table, key) {
            match change.op {
                Op::Insert if row.is_none() => row = Some(change.key.clone()),
                Op::Delete => row = None,
                Op::Insert | Op::Update => {}
            }
            let Some(values) = &mut row else { continue };
            for (name, value) in &change.set {
                let adds = change.op == Op::Insert
                    && values.contains_key(name)
                    && self.is_counter(table, name);
                match count(Some(value)).filter(|_| adds) {
                    Some(amount) => add_to(values, name, amount),
                    None => drop(values.insert(name.clone(), value.clone())),
                }
            }
            change
                .add
                .iter()
                .for_each(|(name, amount)| add_to(values, name, *amount));
        }
        row
    }

    /// Returns a row with its pending changes applied. A locally inserted row has only the columns that the insert set,
    /// until it is pulled from the server.
    pub fn row(&self, table: &str, key: &Object) -> Option<Object> {
        self.view(table, &key_text(key))
    }

    /// Returns all rows of a table with their pending changes applied, sorted by the text form of their keys.
    pub fn rows(&self, table: &str) -> Vec<Object> {
        let copied = self
            .tables
            .get(table)
            .into_iter()
            .flat_map(|table| table.rows.keys());
        let written = self
            .pending_of
            .keys()
            .filter(|(of, _)| of == table)
            .map(|(_, key)| key);
        let keys = gathered::<BTreeSet<_>, _>(copied.chain(written));
        keys.into_iter()
            .filter_map(|key| self.view(table, key))
            .collect()
    }

    /// Inserts, updates or deletes one row in a transaction of its own, and returns the change's sequence number. Fails
    /// like [`Replica::write_all`].
    pub fn write(
        &mut self,
        table: &str,
        key: Object,
        edit: Edit,
        now_us: u64,
    ) -> Result<u64, Error> {
        let write = Write {
            table: table.to_owned(),
            key,
            edit,
            trigger: None,
        };
        self.write_all([(write, now_us)])
    }

    /// Performs the writes of one transaction, and returns the number of the last change. Each write comes with its time in
    /// microseconds. The transaction is atomic, both in the replica and on the server (W4). An update that sets a counter
    /// column is recorded as the difference from the old value.
    ///
    /// Fails with 42P01 for a table without a subscription, 23505 for an insert of an existing key, P0002 for an update or
    /// delete of a missing key, 54000 for a change beyond the limits, and 22023 for a malformed change.
    pub fn write_all(
        &mut self,
        writes: impl IntoIterator<Item = (Write, u64)>,
    ) -> Result<u64, Error> {
        let (first, mut last) = (self.head.last + 1, self.head.last);
        for (write, now_us) in writes {
            match self.change_for(write, last, now_us) {
                Ok(change) => {
                    last = change.number;
                    self.enter(change);
                }
                Err(error) => {
                    while let Some((&number, _)) = self.pending.range(first..).next_back() {
                        self.forget(number);
                    }
                    return Err(error);
                }
            }
        }
        for (number, change) in self.pending.range_mut(first..) {
            change.until = (*number < last).then_some(last);
            self.effects
                .records
                .push((format!("c{number}"), Some(to_json(change))));
            let row = (change.table.clone(), key_text(&change.key));
            self.changed.insert(row, change.key.clone());
        }
        self.set_head(Head {
            last,
            ..self.head.clone()
        });
        Ok(last)
    }

    /// The change that follows the one with the number `last`.
    fn change_for(&self, write: Write, last: u64, now_us: u64) -> Result<Change, Error> {
        let (table, key, edit) = (&*write.table, write.key, write.edit);
        let Some(copy) = self.tables.get(table) else {
            return Err(Error::new(
                "42P01",
                format!("the replica has no subscription to \"{table}\""),
            ));
        };
        let (
            text,
            Edit {
                op,
                mut set,
                mut add,
            },
        ) = (key_text(&key), edit);
        let row = match (op, self.view(table, &text)) {
            (Op::Insert, Some(_)) => {
                return Err(Error::new(
                    "23505",
                    format!("the key {text} exists already"),
                ));
            }
            (Op::Update | Op::Delete, None) => {
                return Err(Error::new("P0002", format!("no row has the key {text}")));
            }
            (_, row) => row.unwrap_or_default(),
        };
        set.retain(|name, value| {
            let adds = op == Op::Update
                && !value.is_null()
                && self.is_counter(table, name)
                && !add.contains_key(name);
            let amount = count(Some(value))
                .zip(count(row.get(name)))
                .and_then(|(new, old)| new.checked_sub(old));
            match amount.filter(|_| adds) {
                Some(amount) => add.insert(name.clone(), amount).is_some(),
                None => key.get(name) != Some(&*value),
            }
        });
        let version = copy.rows.get(&text).map(|row| row.version);
        let is_own = op == Op::Insert
            || self
                .changes_of(table, &text)
                .any(|change| change.op == Op::Insert);
        let latest = self
            .changes_of(table, &text)
            .map(|change| change.time_us)
            .chain(version)
            .max();
        // Half of the range is left for the changes after a clock that is absurdly wrong.
        let now_us = now_us
            .saturating_sub(self.head.ahead_us)
            .min(NUMBER_MAX / 2);
        let change = Change {
            // By the clock, so that a store that is restored from a backup does not use a number again.
            number: now_us.max(last + 1),
            table: table.to_owned(),
            key,
            op,
            set,
            add,
            time_us: latest.map_or(now_us, |latest| now_us.max(latest.saturating_add(1))),
            seen: version.filter(|_| !is_own),
            until: None,
            trigger: write.trigger,
        };
        change.check(u64::MAX)?;
        let values = || change.set.values().chain(change.key.values());
        if to_json(&change).len() > CHANGE_BYTES_MAX
            || values().any(is_too_deep)
            || values().map(size).sum::<usize>() > CHANGE_VALUES_MAX
        {
            let message = format!(
                "a change has more than {CHANGE_BYTES_MAX} bytes or {CHANGE_VALUES_MAX} values, or is nested too deeply"
            );
            return Err(Error::new("54000", message));
        }
        Ok(change)
    }

    fn enter(&mut self, change: Change) {
        let numbers = self
            .pending_of
            .entry((change.table.clone(), key_text(&change.key)))
            .or_default();
        numbers.insert(
            numbers.partition_point(|other| *other < change.number),
            change.number,
        );
        self.pending.insert(change.number, change);
    }

    fn forget(&mut self, number: u64) -> Option<Change> {
        let change = self.pending.remove(&number)?;
        let row = (change.table.clone(), key_text(&change.key));
        let mut others = self.pending_of.remove(&row).unwrap_or_default();
        others.retain(|other| *other != number);
        if !others.is_empty() {
            self.pending_of.insert(row.clone(), others);
        }
        self.changed.insert(row, change.key.clone());
        self.effects.records.push((format!("c{number}"), None));
        Some(change)
    }

    /// Builds the next push request from the oldest unacknowledged changes. If a transaction spans several pushes, the part
    /// that the server already holds is skipped. `None` if there is nothing to send.
    pub fn push_request(&self) -> Option<PushRequest> {
        let from = |number: u64| self.pending.range(number + 1..).map(|(_, change)| change);
        let oldest = from(self.head.acknowledged).next()?;
        let is_of_oldest = |held: &u64| (oldest.number..oldest.transaction()).contains(held);
        let after = self.held.filter(is_of_oldest);
        let (mut bytes, mut values) = (0, 0);
        let has_room = |change: &&Change| {
            let before = bytes;
            bytes += to_json(change).len();
            // The server needs memory for each value, however short its text is.
            values += change.set.values().map(size).sum::<usize>();
            before == 0 || before < PUSH_BYTES && values <= CHANGE_VALUES_MAX
        };
        let unsent = from(after.unwrap_or(self.head.acknowledged));
        let mut changes =
            Vec::from_iter(unsent.take(PUSH_CHANGES_MAX).take_while(has_room).cloned());
        // Only a transaction that does not fit a push of its own is split.
        if let Some(end) = changes.iter().rposition(Change::ends_transaction) {
            changes.truncate(end + 1);
        }
        Some(PushRequest {
            replica: self.head.id.clone(),
            confirmed: self.head.acknowledged,
            text: false,
            after,
            changes,
        })
    }

    fn take_back(&mut self, refusal: &Refusal) {
        let before = self.pending.range(..=refusal.number).rev();
        let own = before.take_while(|(_, change)| change.transaction() == refusal.number);
        let mut numbers = Vec::from_iter(own.map(|(number, _)| *number));
        while let Some(change) = numbers.pop().and_then(|number| self.forget(number)) {
            let refusal = Refusal {
                number: change.number,
                ..refusal.clone()
            };
            self.effects.refused.push(Refused { change, refusal });
        }
    }

    /// Rolls back the local changes that the server would silently skip, and reports them as refused (W4).
    ///
    /// `applied` is the last sequence number that the server has processed for this replica id. If that number is neither
    /// acknowledged nor pending here, another copy of this replica has pushed it. The unacknowledged changes with lower
    /// numbers are then rolled back.
    pub fn refuse_overtaken(&mut self, applied: u64) {
        if applied <= self.head.acknowledged || self.pending.contains_key(&applied) {
            return;
        }
        let overtaken = self.pending.range(self.head.acknowledged + 1..applied);
        let mut transactions = Vec::from_iter(overtaken.map(|(_, change)| change.transaction()));
        transactions.dedup();
        for number in transactions {
            self.take_back(&Refusal {
                number,
                code: "55000".to_owned(),
                message: "another copy of this replica has pushed a later change".to_owned(),
                detail: Some("The server has this change only if that copy had it too.".to_owned()),
            });
        }
    }

    /// Processes the server's reply to a push: marks local changes as acknowledged, and rolls back refused transactions.
    /// Replies may arrive late or out of order.
    pub fn pushed(&mut self, reply: PushReply, now_us: u64) {
        let applied = reply.applied.min(NUMBER_MAX);
        for refusal in &reply.refused {
            self.take_back(refusal);
        }
        self.held = reply.held;
        // A small difference may be the delay of the reply. A slow clock is left alone: a correction could overshoot.
        let ahead_us = now_us.saturating_sub(reply.time_us);
        self.set_head(Head {
            last: self.head.last.max(applied),
            acknowledged: self.head.acknowledged.max(applied),
            ahead_us: if ahead_us > CLOCK_AHEAD_US_MAX / 5 {
                ahead_us
            } else {
                0
            },
            ..self.head.clone()
        });
    }

    /// Builds the request that asks the server for changes to all subscribed tables. The server may wait up to `wait_ms`
    /// for a change. From now on, the replica ignores replies to its earlier pull requests.
    pub fn pull_request(&mut self, wait_ms: u32, now_us: u64) -> PullRequest {
        // By the clock, so that it also differs from the requests before a restart.
        self.last_request = now_us.min(NUMBER_MAX / 2).max(self.last_request + 1);
        let tables = Vec::from_iter(self.tables.values().map(|own| {
            let Subscription {
                table,
                condition,
                params,
                columns,
            } = own.subscription.clone();
            let digests = match self.position {
                Some(_) => Vec::new(),
                None => digests(
                    own.rows.iter().map(|(key, row)| (key, row.hash)),
                    buckets_for(own.rows.len()),
                ),
            };
            PullTable {
                table,
                condition,
                params,
                columns,
                digests,
            }
        }));
        self.asked = Some(Asked {
            request: self.last_request,
            acknowledged: self.head.acknowledged,
            buckets: tables.iter().map(|table| table.digests.len()).collect(),
        });
        PullRequest {
            replica: self.head.id.clone(),
            request: self.last_request,
            applied: self.head.applied,
            wait_ms: wait_ms.min(PULL_WAIT_MS_MAX),
            position: self.position.clone(),
            text: false,
            tables,
        }
    }

    /// Processes the reply to a pull. Returns whether the local copy now matches the reply's snapshot; if not, the caller
    /// must pull again.
    pub fn pulled(&mut self, reply: PullReply, now_us: u64) -> bool {
        let Some(asked) = self.asked.take_if(|asked| asked.request == reply.request) else {
            return false;
        };
        let is_whole = reply
            .tables
            .iter()
            .map(|one| &one.table)
            .eq(self.tables.keys());
        self.position = reply.position.filter(|_| is_whole);
        if self.position.is_none() {
            return false;
        }
        for (difference, buckets) in reply.tables.into_iter().zip(asked.buckets) {
            self.apply(difference, buckets);
        }
        let applied = reply.applied.min(NUMBER_MAX);
        self.pushed(
            PushReply {
                applied,
                refused: reply.refused,
                held: self.held,
                time_us: reply.time_us,
            },
            now_us,
        );
        for number in Vec::from_iter(self.pending.range(..=applied).map(|(number, _)| *number)) {
            self.forget(number);
        }
        // A server that was restored has lost changes. Those that are still pending are sent again.
        let acknowledged = if applied < asked.acknowledged {
            applied
        } else {
            self.head.acknowledged
        };
        self.set_head(Head {
            applied,
            acknowledged,
            ..self.head.clone()
        });
        true
    }

    fn apply(&mut self, difference: Difference, buckets: usize) {
        let name = &difference.table;
        let Some(mut table) = self.tables.remove(name) else {
            return;
        };
        let mut new = gathered::<BTreeMap<_, _>, _>(
            difference
                .rows
                .into_iter()
                .map(|row| (key_text(&row.key), row)),
        );
        let mut gone = Vec::from_iter(difference.removed.iter().map(key_text));
        if !difference.cleared.is_empty() {
            let cleared = gathered::<BTreeSet<_>, _>(difference.cleared);
            gone.extend(
                table
                    .rows
                    .keys()
                    .filter(|key| cleared.contains(&bucket(key, buckets)))
                    .cloned(),
            );
        }
        for key in gone.into_iter().filter(|key| !new.contains_key(key)) {
            if let Some(row) = table.rows.remove(&key) {
                self.discard(name, key, row);
            }
        }
        new.retain(|key, row| table.rows.get(key) != Some(row));
        for (key, row) in new {
            self.effects
                .records
                .push((row_record(name, &key), Some(to_json(&(name, &row)))));
            self.changed
                .insert((name.clone(), key.clone()), row.key.clone());
            table.rows.insert(key, row);
        }
        self.tables.insert(name.clone(), table);
        self.set_schema(name, difference.schema);
    }
}
