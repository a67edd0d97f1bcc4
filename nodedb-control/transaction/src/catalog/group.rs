//! Consumer groups as data: their definition, and their positions in `sys.group_positions`.
//!
//! A group has one position row for each partition of its topic, or one for its change stream. A member holds the lock
//! of that row from its read until its transaction ends (`nodedb_services::group`).

use std::sync::Arc;

use nodedb_types::access::Access;
use nodedb_types::{CollectionId, DataType, RelationName, Result, StreamId, Value};

use super::Snapshot;
use super::object::{Kind, Object};
use super::system::{corrupt, integer, part_key};

pub(super) const COLUMNS: [(&str, DataType, bool); 4] = [
    ("id", DataType::Int8, true),
    ("position", DataType::Int8, true),
    ("events", DataType::Int8, true),
    ("moved_us", DataType::Int8, true),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    Topic(CollectionId),
    Stream(StreamId),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Group {
    pub id: CollectionId,
    /// The consumer group's name. Its schema part is empty, because groups belong to no schema.
    pub name: RelationName,
    pub source: Source,
    pub access: Access,
}

impl Group {
    /// Converts a consumer group's name to its lookup key in the catalog. The key's schema is empty, because groups belong
    /// to no schema.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }
}

impl Source {
    /// Whether a consumer group's source belongs to `table`. It does if the table is the topic itself, or if the source is
    /// one of the table's change streams.
    pub fn is_of(&self, catalog: &Snapshot, table: CollectionId) -> bool {
        match *self {
            Source::Topic(id) => id == table,
            Source::Stream(id) => catalog
                .streams_of(table)
                .any(|stream| stream.first_id() == id),
        }
    }
}

impl Snapshot {
    pub fn all_groups(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.objects_of(Kind::Group)
            .filter_map(|object| match object {
                Object::Group(group) => Some(group),
                _ => None,
            })
    }

    pub fn group(&self, name: &str) -> Option<&Arc<Group>> {
        match self.object(Kind::Group, &Group::key(name))? {
            Object::Group(group) => Some(group),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// Where the consumer group reads next: an offset in a topic's partition, or a commit timestamp in a change stream. For
    /// a stream, 0 means its beginning.
    pub next: i64,
    /// For a change stream, the number of the last event that the consumer group has consumed within its current commit, or
    /// 0 for none. The field `next` holds that commit's timestamp.
    pub events: i64,
    /// The time at which a member of the consumer group last moved this position, in microseconds since 1970. It is 0 if
    /// the position was never moved.
    pub moved_us: i64,
}

impl Position {
    pub fn at(next: i64) -> Position {
        Position {
            next,
            ..Position::default()
        }
    }

    pub fn row(&self, group: CollectionId, partition: u16) -> Vec<Value> {
        let key = part_key(group, partition.into());
        vec![
            key,
            self.next.into(),
            self.events.into(),
            self.moved_us.into(),
        ]
    }

    pub fn read(row: &[Value]) -> Result<Position> {
        let [_, next, events, moved_us] = row else {
            return Err(corrupt("sys.group_positions"));
        };
        Ok(Position {
            next: integer(next)?,
            events: integer(events)?,
            moved_us: integer(moved_us)?,
        })
    }
}
