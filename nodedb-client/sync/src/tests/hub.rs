//! A server in memory, which uses this crate as the real one does.

use std::collections::BTreeMap;

use super::*;
use crate::digest::Sent;
use crate::ledger::Ledger;
use crate::merge::{Action, Outcome, Stamps};
use crate::{
    Change, Difference, PullReply, PullRequest, PushReply, PushRequest, Refusal, Row, Schema,
};

#[derive(Clone, Default)]
pub struct Hub {
    pub now_us: u64,
    pub rows: BTreeMap<i64, Values>,
    pub stamps: BTreeMap<i64, Stamps>,
    pub ledgers: BTreeMap<String, Ledger>,
    /// The received parts of each replica's incomplete transaction, by replica id.
    pub held: BTreeMap<String, Vec<Vec<Change>>>,
    /// What the test server remembers about each pull, keyed by the `position` token in its reply. Each entry holds the
    /// rows sent to the replica so far, and the length of `log` at that time.
    pub positions: BTreeMap<String, (Sent, usize)>,
    pub last_position: u64,
    /// The accepted changes. Each entry holds the replica id, the change and the resulting row version.
    pub log: Vec<(String, Change, u64)>,
    pub refused: Vec<(String, u64)>,
}

/// Whether a row passes the test subscription's filter, `b % 2 = $1`. All rows pass if `params` is empty.
pub fn selects(params: &[Value], values: &Values) -> bool {
    params.first().is_none_or(|parity| *parity == values[1] % 2)
}

impl Hub {
    pub fn new() -> Hub {
        Hub {
            now_us: START_US,
            ..Hub::default()
        }
    }

    /// Merges a change into the test server's table, or fails with a SQLSTATE. An empty `replica` simulates a SQL write
    /// on the server.
    pub fn apply(&mut self, replica: &str, change: &Change) -> Result<(), &'static str> {
        change.check(self.now_us).map_err(|error| error.code)?;
        if ["a", "b"]
            .iter()
            .any(|name| change.set.get(*name) == Some(&FORBIDDEN.into()))
        {
            return Err("23514");
        }
        let id = change.key["id"].as_i64().unwrap();
        let field = |name: &String| COLUMNS.iter().position(|own| own == name).unwrap();
        let fields = Vec::from_iter(change.set.keys().map(field));
        let stamps = self.stamps.entry(id).or_default();
        let outcomes = match stamps.merge(self.rows.contains_key(&id), replica, change, &fields) {
            Action::Refuse => return Err("P0002"),
            Action::Lose | Action::Nothing => None,
            Action::Update(outcomes) => Some(outcomes),
            Action::Insert => {
                stamps.insert(self.now_us);
                Some(vec![Outcome::Replaces; fields.len()])
            }
            Action::Delete(_) => {
                stamps.delete(self.now_us);
                self.rows.remove(&id);
                None
            }
        };
        if let Some(outcomes) = outcomes {
            let (row, mut written) = (self.rows.entry(id).or_default(), Vec::new());
            for ((at, value), outcome) in fields.into_iter().zip(change.set.values()).zip(outcomes)
            {
                if at == COUNTER && change.op == Op::Insert {
                    row[at] += value.as_i64().unwrap();
                } else if outcome != Outcome::Loses {
                    row[at] = value.as_i64().unwrap();
                    written.push(at);
                }
            }
            row[COUNTER] += change.add.values().sum::<i64>();
            let pushed = (!replica.is_empty()).then_some((replica, change.time_us));
            stamps.write(&written, pushed, 1, self.now_us);
        }
        self.log
            .push((replica.to_owned(), change.clone(), stamps.version()));
        Ok(())
    }

    pub fn push(&mut self, request: &PushRequest) -> PushReply {
        request.check().unwrap();
        let mut ledger = self.ledgers.remove(&request.replica).unwrap_or_default();
        for part in ledger.admit(request) {
            let last = part.last().unwrap();
            let parts = self.held.entry(request.replica.clone()).or_default();
            parts.truncate(ledger.parts() as usize);
            parts.push(part.to_vec());
            if !last.ends_transaction() {
                ledger.hold(last);
                continue;
            }
            let (changes, number) = (parts.concat(), last.number);
            let before = (changes.len() > 1).then(|| self.clone());
            let mut each = changes.iter();
            match each.try_for_each(|change| self.apply(&request.replica, change)) {
                Ok(()) => ledger.merged(number),
                Err(code) => {
                    if let Some(before) = before {
                        *self = before;
                    }
                    self.refused.push((request.replica.clone(), number));
                    ledger.refuse(Refusal {
                        number,
                        code: code.to_owned(),
                        message: String::new(),
                        detail: None,
                    });
                }
            }
        }
        self.ledgers.insert(request.replica.clone(), ledger.clone());
        ledger.reply(self.now_us)
    }

    pub fn pull(&mut self, request: &PullRequest) -> PullReply {
        request.check().unwrap();
        let table = &request.tables[0];
        let selected = self
            .rows
            .iter()
            .filter(|(_, values)| selects(&table.params, values));
        let row = |(id, values): (&i64, &Values)| {
            Row::new(key(*id), whole(*id, *values), self.stamps[id].version())
        };
        let mut rows = Vec::from_iter(selected.map(row));
        let (sent, difference) = match request
            .position
            .as_ref()
            .map(|position| self.positions.remove(position))
        {
            None => Sent::reconcile(&table.digests, rows),
            Some(None) => {
                return PullReply {
                    request: request.request,
                    ..PullReply::default()
                };
            }
            Some(Some((mut sent, done))) => {
                let keys = Vec::from_iter(
                    self.log[done..]
                        .iter()
                        .map(|(_, change, _)| change.key.clone()),
                );
                let keys = Some(&keys[..]).filter(|keys| keys.len() < 5);
                rows.retain(|row| keys.is_none_or(|keys| keys.contains(&row.key)));
                let difference = sent.update(keys, rows);
                (sent, difference)
            }
        };
        self.last_position += 1;
        self.positions
            .insert(self.last_position.to_string(), (sent, self.log.len()));
        let Ledger {
            applied, refused, ..
        } = self
            .ledgers
            .get(&request.replica)
            .cloned()
            .unwrap_or_default();
        let schema = Schema {
            counters: vec![COLUMNS[COUNTER].to_owned()],
            ..Schema::default()
        };
        PullReply {
            request: request.request,
            position: Some(self.last_position.to_string()),
            applied,
            refused,
            time_us: self.now_us,
            tables: vec![Difference {
                table: TABLE.to_owned(),
                schema,
                ..difference
            }],
        }
    }
}
