//! A stream as the commands of consumer groups see it: locked, inside a transaction.
//!
//! Single records are read and written by key operations, and ranges of them by queries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use nodedb_types::Value;

use super::records::{self, Consumer, Group, Names, Pending, starting_with};
use crate::connection::Client;
use crate::data_types::streams::{self, Id, Range, State, decode_id};
use crate::items::Item;
use crate::keys::{Answer, Entry, Halt, Kind, wrong_type};
use crate::large_streams;
use crate::parts::ITEMS_MAX;
use crate::query::{Query, Table};

/// All ids of entries.
pub const ALL: RangeInclusive<Id> = 0..=Id::MAX;

/// The memory of a pending entry or a consumer in a reply, besides the name.
const SHOWN_BYTES: usize = 192;

/// A stream whose key the client's transaction has locked.
pub struct Stream<'a> {
    pub client: &'a mut Client,
    key: Bytes,
    entry: Entry,
    pub state: State,
    /// The id of the first entry, once it was needed.
    first_id: Option<Id>,
    /// The records that [`Stream::save`] will write. An empty value deletes its record.
    changes: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<'a> Stream<'a> {
    /// Locks a key, and returns its stream if it exists. Fails with `WRONGTYPE` for another type.
    pub async fn open(client: &'a mut Client, key: &Bytes) -> Answer<Option<Stream<'a>>> {
        match client.entry(key).await?.map_err(Halt::Error)? {
            None => Ok(None),
            Some(entry) if entry.kind != Kind::Stream => wrong_type(),
            Some(entry) => Ok(Some(Stream {
                client,
                key: key.clone(),
                state: State::of(&entry),
                entry,
                first_id: None,
                changes: BTreeMap::new(),
            })),
        }
    }

    pub fn length(&self) -> i64 {
        self.entry.length
    }

    /// Returns a number that no other group or consumer has.
    pub fn new_number(&self) -> u64 {
        self.client.call(Vec::new(), false).seed
    }

    pub async fn entries(&mut self, range: &Range) -> Answer<Vec<Item>> {
        Ok(large_streams::read(self.client, &self.key, &self.entry, range).await?)
    }

    /// Returns the first entry, or the last one if `descends` is set.
    pub async fn end(&mut self, descends: bool) -> Answer<Option<Item>> {
        let range = Range {
            ids: ALL,
            descends,
            count: 1,
        };
        Ok(self.entries(&range).await?.pop())
    }

    /// Returns the id of the first entry, or 0 if the stream is empty.
    pub async fn first_id(&mut self) -> Answer<Id> {
        if self.first_id.is_none() {
            let first = self.end(false).await?;
            self.first_id = Some(first.map_or(0, |item| decode_id(&item.name)));
        }
        Ok(self.first_id.unwrap_or(0))
    }

    /// Returns the entry for each id, or `None` if it was deleted.
    pub async fn entries_by_id(&mut self, ids: &[Id]) -> Answer<Vec<Option<Item>>> {
        let mut all = Vec::new();
        for part in ids.chunks(ITEMS_MAX) {
            let names = part.iter().map(|id| id.to_be_bytes().to_vec());
            let values = self
                .client
                .operate(streams::by_id, &self.key, names.clone(), false);
            all.extend(names.zip(values.await?).map(|(name, value)| {
                let (value, score) = (value?.to_vec(), 0.0);
                Some(Item { name, value, score })
            }));
        }
        Ok(all)
    }

    async fn record<T>(
        &mut self,
        name: Vec<u8>,
        decode: fn(&[u8], &[u8]) -> T,
    ) -> Answer<Option<T>> {
        let values = self
            .client
            .operate(records::read, &self.key, [name.clone()], false);
        Ok(values
            .await?
            .pop()
            .flatten()
            .map(|value| decode(&name, &value)))
    }

    pub async fn group(&mut self, name: &[u8]) -> Answer<Option<Group>> {
        self.record(Group::record_name(name), Group::decode).await
    }

    pub async fn consumer(&mut self, group: &Group, name: &[u8]) -> Answer<Option<Consumer>> {
        self.record(group.consumer_name(name), Consumer::decode)
            .await
    }

    /// Notes that a consumer is active now, and creates it if it is new. Returns its number.
    pub async fn visit(&mut self, group: &Group, name: &Bytes) -> Answer<u64> {
        let known = self.consumer(group, name).await?;
        let consumer = Consumer {
            name: name.clone(),
            number: known.map_or_else(|| self.new_number(), |known| known.number),
            seen_ms: self.client.now_ms(),
        };
        self.put(group.consumer_name(name), consumer.encode());
        Ok(consumer.number)
    }

    /// Returns those of these entries that are pending.
    pub async fn pending_by_id(
        &mut self,
        group: &Group,
        ids: &[Id],
    ) -> Answer<BTreeMap<Id, Pending>> {
        let mut all = BTreeMap::new();
        for part in ids.chunks(ITEMS_MAX) {
            let names = part.iter().map(|id| group.pending_name(None, *id));
            let values = self
                .client
                .operate(records::read, &self.key, names.clone(), false);
            for (name, value) in names.zip(values.await?) {
                let pending = value.map(|value| Pending::decode(&name, &value));
                all.extend(pending.map(|pending| (pending.id, pending)));
            }
        }
        Ok(all)
    }

    async fn query(
        &mut self,
        query: Query,
        names: Names,
        most: Option<usize>,
    ) -> Answer<Vec<RecordBatch>> {
        let mut parameters = vec![
            Value::Bytea(self.key.to_vec()),
            Value::Int8(self.entry.id),
            Value::Bytea(names.start),
            Value::Bytea(names.end),
        ];
        parameters.extend(most.map(|most| Value::Int8(most.min(i32::MAX as usize) as i64)));
        let database = self.client.database;
        Ok(self.client.query(database, query, parameters).await?)
    }

    /// Reads up to `most` saved records, in the order of their names.
    pub async fn scan<T>(
        &mut self,
        names: Names,
        descends: bool,
        most: usize,
        decode: fn(&[u8], &[u8]) -> T,
    ) -> Answer<Vec<T>> {
        let mut all = Vec::new();
        for batch in self
            .query(
                Query::Items {
                    table: Table::Items,
                    descends,
                },
                names,
                Some(most),
            )
            .await?
        {
            let [names, wholes, values] =
                [0, 1, 2].map(|column| batch.column(column).as_binary::<i32>());
            all.extend(wholes.iter().enumerate().map(|(row, whole)| {
                decode(whole.unwrap_or_else(|| names.value(row)), values.value(row))
            }));
        }
        Ok(all)
    }

    pub async fn count(&mut self, names: Names) -> Answer<i64> {
        let batches = self
            .query(Query::CountItems(Table::Items), names, None)
            .await?;
        let batch = batches.iter().find(|batch| batch.num_rows() > 0);
        Ok(batch.map_or(0, |batch| {
            batch.column(0).as_primitive::<Int64Type>().value(0)
        }))
    }

    /// Deletes a range of records at once.
    pub async fn clear(&mut self, names: Names) -> Answer<()> {
        self.query(Query::DeleteItems, names, None).await.map(drop)
    }

    /// Returns all groups, by name.
    pub async fn groups(&mut self) -> Answer<Vec<Group>> {
        let names = starting_with(Group::record_name(b""));
        let mut all = self.scan(names, false, usize::MAX, Group::decode).await?;
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Returns all consumers of a group, by name.
    pub async fn consumers(&mut self, group: &Group) -> Answer<Vec<Consumer>> {
        let names = starting_with(group.consumer_name(b""));
        let mut all = self
            .scan(names, false, usize::MAX, Consumer::decode)
            .await?;
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Returns the first pending entries with these ids: of one consumer, or of the whole group.
    pub async fn pending(
        &mut self,
        group: &Group,
        consumer: Option<u64>,
        ids: &RangeInclusive<Id>,
        most: usize,
    ) -> Answer<Vec<Pending>> {
        self.scan(
            group.pending_names(consumer, ids),
            false,
            most,
            Pending::decode,
        )
        .await
    }

    /// Counts a pending entry or a consumer that a reply shows with the consumer's `name`. A reply can repeat a long name
    /// for each entry. Fails with 53200 at the client's memory limit.
    pub fn hold_shown(&mut self, name: &[u8]) -> Answer<()> {
        Ok(self.client.hold_part(SHOWN_BYTES + name.len())?)
    }

    /// Notes a record for [`Stream::save`]. An empty value deletes it.
    pub fn put(&mut self, name: Vec<u8>, value: Vec<u8>) {
        self.changes.insert(name, value);
    }

    pub fn put_group(&mut self, group: &Group) {
        self.put(Group::record_name(&group.name), group.encode());
    }

    /// Notes that the pending entry `old` is removed, and that `new` is added.
    pub fn replace(&mut self, group: &Group, old: Option<&Pending>, new: Option<&Pending>) {
        for name in old.into_iter().flat_map(|old| group.names_of(old)) {
            self.put(name, Vec::new());
        }
        if let Some(new) = new {
            for name in group.names_of(new) {
                self.put(name, new.encode());
            }
        }
    }

    /// Writes the records that were noted.
    pub async fn save(&mut self) -> Answer<()> {
        let mut changes = std::mem::take(&mut self.changes).into_iter().peekable();
        while changes.peek().is_some() {
            let part = changes.by_ref().take(ITEMS_MAX);
            let words = part.flat_map(|(name, value)| [name, value]);
            self.client
                .operate(records::write, &self.key, words, true)
                .await?;
        }
        Ok(())
    }

    /// Whether an entry from `id` on may have been deleted from the middle of the stream.
    async fn has_gap_from(&mut self, id: Id) -> Answer<bool> {
        let deleted = self.state.deleted_max;
        Ok(self.length() > 0 && deleted > 0 && id <= deleted && self.first_id().await? <= deleted)
    }

    /// Returns how many entries were ever added up to `id`, if that can be derived.
    async fn added_up_to(&mut self, id: Id) -> Answer<Option<i64>> {
        let State {
            last_id,
            added,
            deleted_max,
        } = self.state;
        if added == 0 || id == last_id || self.length() == 0 && id < last_id {
            return Ok(Some(added));
        }
        let first_id = self.first_id().await?;
        let is_known =
            id < last_id && id <= first_id && (deleted_max == 0 || deleted_max < first_id);
        Ok(is_known.then(|| added - self.length() + i64::from(id == first_id)))
    }

    /// Moves a group behind the entry `id`, which it has read.
    pub async fn advance(&mut self, group: &mut Group, id: Id) -> Answer<()> {
        group.read = match group.read {
            Some(read) if !self.has_gap_from(id).await? => Some(read.saturating_add(1)),
            _ if self.state.added > 0 => self.added_up_to(id).await?,
            read => read,
        };
        group.last_id = id;
        Ok(())
    }

    /// Returns the number of entries that a group has not read yet, if that can be derived.
    pub async fn lag(&mut self, group: &Group) -> Answer<Option<i64>> {
        let read = match group.read {
            Some(read) if self.state.added > 0 && !self.has_gap_from(group.last_id).await? => {
                Some(read)
            }
            _ => self.added_up_to(group.last_id).await?,
        };
        Ok(read.map(|read| self.state.added - read))
    }
}
