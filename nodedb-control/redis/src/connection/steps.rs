//! What a script, an `EXEC` or a command of several steps asks of its connection.

use bytes::Bytes;
use nodedb_transaction::node::activity::now_us;
use nodedb_types::limits::KEY_BYTES_MAX;
use nodedb_types::{Failure, Result};

use super::Client;
use crate::command::{Function, Step, Steps, Unit};
use crate::generic;
use crate::items::Item;
use crate::keys::{Answer, Entry};
use crate::memory::{Held, detached};
use crate::parts::ITEMS_MAX;
use crate::reply::{Reply, Version};
use crate::shared::Shared;
use crate::together::decoded;
use crate::waiters::signalled_keys;
use crate::words::Call;

impl Client {
    /// Returns the time that the client's commands see, in milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        self.frozen_us
            .unwrap_or_else(|| now_us(&self.worker.node.clock))
            / 1000
    }

    /// Counts one more element of a reply that is being built, with `bytes` bytes. Fails with 53200 at the memory limit.
    pub fn hold_part(&mut self, bytes: usize) -> Result<()> {
        self.hold_more(Held::Parts, size_of::<Bytes>() + bytes)
    }

    /// Counts the entries of a stream as elements of a reply that is being built. Fails with 53200 at the memory limit.
    pub fn hold_entries(&mut self, items: &[Item]) -> Result<()> {
        items
            .iter()
            .try_for_each(|item| self.hold_part(size_of::<Item>() + item.value.len()))
    }

    /// Whether the client's role may read the keys of its database, or write them if `writes` is set.
    pub fn may_use_keys(&mut self, writes: bool) -> Result<bool> {
        let Some(session) = &self.session else {
            return Err(Failure::internal("a client without a session"));
        };
        let tables = self.databases.tables(session, self.database)?;
        Ok(tables.is_none_or(|tables| tables.check(writes).is_ok()))
    }

    /// Runs one command of an `EXEC` or a script, in the open transaction. Returns the encoded reply.
    pub async fn nested(&mut self, words: Vec<Bytes>) -> Result<Vec<u8>> {
        let before = self.memory.get(Held::Parts);
        let reply = if self.unit(&words[..], false).is_some() {
            self.alone(words).await?
        } else {
            Box::pin(self.other(&words))
                .await?
                .encoded(self.version)
                .into_vec()
        };
        self.hold(Held::Parts, before)?;
        Ok(reply)
    }

    fn internal_call(&self, key: &Bytes, arguments: impl IntoIterator<Item = Vec<u8>>) -> Call {
        let words = [Bytes::new(), key.clone()].into_iter();
        let words: Vec<Bytes> = words
            .chain(arguments.into_iter().map(Bytes::from))
            .collect();
        Call {
            version: Version::Resp2,
            ..self.call(words, false)
        }
    }

    /// Runs an internal command on `key` as a key operation, and returns the [`decoded`] reply.
    pub async fn operate(
        &mut self,
        run: Function,
        key: &Bytes,
        arguments: impl IntoIterator<Item = Vec<u8>>,
        writes: bool,
    ) -> Answer<Vec<Option<Bytes>>> {
        let step = Step::new(run, self.internal_call(key, arguments));
        let mut unit = Unit::of(std::iter::once(step).collect());
        unit.writes = writes;
        let reply = self.run_units(&[unit]).await?.concat().concat();
        self.hold_part(reply.len())?;
        decoded(reply)
    }

    /// Reads the row that stores a Redis key. A string's value is left out. Inside a transaction, this also locks the key.
    /// The inner `Err` is an error reply for the client.
    pub async fn entry(&mut self, key: &Bytes) -> Result<Result<Option<Entry>, Reply>> {
        let step = Step::new(generic::row, self.internal_call(key, []));
        let mut unit = Unit::of(std::iter::once(step).collect());
        unit.writes = false;
        let answer = self.run_units(&[unit]).await?.concat().concat();
        Ok(match answer.split_first() {
            None => Ok(None),
            Some((b'-', _)) => Err(Reply::Raw(answer.into())),
            Some((_, row)) => Ok(Some(Entry::decode(row)?)),
        })
    }

    /// Locks keys until the transaction ends. All clients lock them in the same order, which avoids deadlocks.
    pub async fn lock_all(&mut self, keys: &[Bytes]) -> Result<()> {
        let mut keys: Vec<&Bytes> = keys.iter().collect();
        keys.sort_unstable();
        keys.dedup();
        for part in keys.chunks(ITEMS_MAX) {
            let steps = part
                .iter()
                .map(|key| Step::new(generic::version, self.internal_call(key, [])));
            let mut unit = Unit::of(steps.collect::<Steps>());
            unit.writes = false;
            self.run_units(&[unit]).await?;
        }
        Ok(())
    }

    /// Wakes the clients that are blocked on the keys that `commands` have changed in the client's database.
    pub(super) fn signal<'a>(&mut self, commands: impl IntoIterator<Item = &'a [Bytes]>) {
        self.signal_keys(self.database, commands.into_iter().flat_map(signalled_keys));
    }

    /// Wakes the clients that are blocked on `keys`. Inside a transaction that happens after the commit.
    pub fn signal_keys<'a>(&mut self, database: usize, keys: impl IntoIterator<Item = &'a Bytes>) {
        // A longer key cannot exist.
        let keys = keys.into_iter().filter(|key| key.len() <= KEY_BYTES_MAX);
        if self.is_in_transaction() {
            self.deferred
                .keys
                .extend(keys.map(|key| (database, detached(key))))
        } else {
            Shared::of(&self.worker.node).waiters.signal(database, keys)
        }
    }
}
