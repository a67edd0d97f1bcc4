//! Copies the change streams, topics and consumers of a template.
//!
//! The state of a consumer is stored under its id, which is unique on the node, so each copy gets a new id. A topic keeps
//! its messages and the positions of its readers. A change stream or a feed begins anew, because its events are in the log
//! of the template's tables. So an incremental view is computed again, and an embedding looks for the missing vectors.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::request::Statement;
use nodedb_transaction::catalog::consumer::{self, Definition, Kind, Position};
use nodedb_transaction::catalog::group::{self, Source};
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::stream::options_row;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::persist::consumer::{Row, key};
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::{parts, store};
use nodedb_types::access::{Access, Part};
use nodedb_types::schema::Stream;
use nodedb_types::{Collection, CollectionId, Result, RoleId, StreamId};

use crate::change::DdlContext;
use crate::consumer::{Start, create};
use crate::object;
use crate::stop::Stop;
use crate::table::incremental::State;

/// The streams and consumers of a template, with the ids of their copies.
pub(super) struct Events<'a> {
    ddl: &'a DdlContext,
    template: &'a Snapshot,
    /// Reads at the snapshot at which the template's rows are copied.
    statement: &'a Arc<Statement>,
    consumers: BTreeMap<CollectionId, CollectionId>,
    streams: BTreeMap<StreamId, StreamId>,
}

/// Returns the consumers that a copy gets. A replication slot stays with the template.
fn copied(template: &Snapshot) -> Vec<Definition> {
    let mut all = consumer::all(template);
    all.retain(|own| own.kind != Kind::Slot);
    all
}

impl<'a> Events<'a> {
    /// Allocates the new ids.
    pub(super) async fn new(
        ddl: &'a DdlContext,
        template: &'a Snapshot,
        statement: &'a Arc<Statement>,
        stop: &mut Stop,
    ) -> Result<Events<'a>> {
        let mut consumers = BTreeMap::new();
        for old in copied(template) {
            consumers.insert(old.id, object::new_id(ddl, stop).await?);
        }
        // In ascending order, which is that of the tables within one stream.
        let mut streams = BTreeMap::from_iter(template.all_streams().map(|old| (old.id, old.id)));
        if !streams.is_empty() {
            let first = ddl.draw(Counter::Stream, streams.len() as u32).await?;
            for (id, new) in (first..).zip(streams.values_mut()) {
                *new = StreamId(id);
            }
        }
        Ok(Events {
            ddl,
            template,
            statement,
            consumers,
            streams,
        })
    }

    /// Whether an object is a consumer, and so is copied by [`Events::copy`].
    pub(super) fn has(&self, object: &Object) -> bool {
        self.consumers.contains_key(&object.header().id)
    }

    /// Puts the new ids of consumers and streams into the copy of a table's definition.
    pub(super) fn renumber(&self, table: &mut Collection) {
        for trigger in table.triggers.iter_mut().filter(|own| own.is_async) {
            let trigger = Arc::make_mut(trigger);
            trigger.id = self.consumers[&trigger.id];
        }
        for embedding in &mut table.properties.embeddings {
            embedding.id = self.consumers[&embedding.id];
        }
        if let Some(view) = table.materialized.as_mut().map(Arc::make_mut) {
            view.consumer = view.consumer.map(|old| self.consumers[&old]);
        }
        for part in &mut table.access.opened {
            if let Part::Stream(old) = *part {
                *part = Part::Stream(self.stream(old));
            }
        }
        for grant in &mut table.access.parts {
            if let Part::Stream(old) = grant.part {
                grant.part = Part::Stream(self.stream(old));
            }
        }
    }

    fn stream(&self, old: StreamId) -> StreamId {
        self.streams.get(&old).copied().unwrap_or(old)
    }

    /// Creates the copies, after all tables. `table` gives the id of a table's copy, and `owner` owns the new database.
    pub(super) async fn copy(
        &self,
        table: impl Fn(CollectionId) -> CollectionId,
        owner: RoleId,
        stop: &mut Stop,
    ) -> Result<()> {
        for topic in self.template.all_collections().filter(|own| own.is_topic()) {
            self.copy_parts(system::PARTITIONS, topic.id, table(topic.id))
                .await?;
        }
        for stream in self.template.all_streams() {
            self.copy_stream(stream, table(stream.collection)).await?;
        }
        for old in copied(self.template) {
            let (id, feeds) = (
                self.consumers[&old.id],
                consumer::feeds(self.template, old.id),
            );
            let tables = Vec::from_iter(feeds.iter().map(|feed| table(feed.collection)));
            create(self.ddl, id, &tables, Start::Now, stop).await?;
            let values = self.first_row(&old, owner).await?.values(key(id));
            let row = store::row_replace(system::CONSUMERS, &values)?;
            self.ddl.write(system::CONSUMERS, vec![row]).await?;
        }
        let source = |old| match old {
            Source::Topic(id) => Source::Topic(table(id)),
            Source::Stream(id) => Source::Stream(self.stream(id)),
        };
        for old in self.template.all_objects().filter(|own| self.has(own)) {
            let (mut new, id) = (old.clone(), self.consumers[&old.header().id]);
            match &mut new {
                Object::Schedule(own) => {
                    let own = Arc::make_mut(own);
                    own.id = id;
                    own.since = self.ddl.worker().node.clock.time().unix_us() / 1_000_000;
                }
                Object::Webhook(own) => {
                    let own = Arc::make_mut(own);
                    (own.id, own.source) = (id, source(own.source));
                }
                Object::Group(own) => {
                    let own = Arc::make_mut(own);
                    self.copy_positions(own, id).await?;
                    (own.id, own.source) = (id, source(own.source));
                }
                _ => unreachable!("no other object is a consumer"),
            }
            object::insert(self.ddl, new).await?;
        }
        Ok(())
    }

    /// The state with which the copy of a consumer begins.
    async fn first_row(&self, old: &Definition, owner: RoleId) -> Result<Row> {
        let worker = self.ddl.worker();
        let values = store::get_in(worker, self.statement, system::CONSUMERS, &key(old.id)).await?;
        let row = values
            .as_deref()
            .map(Row::read)
            .transpose()?
            .unwrap_or_default();
        let now = Position::at(worker.node.clock.next());
        let position = match old.kind {
            Kind::Trigger | Kind::Schedule | Kind::Group | Kind::Slot => Position::default(),
            Kind::Embedding => now,
            Kind::Webhook => Position {
                offsets: row.position.offsets,
                ..now
            },
            Kind::View => {
                let mut state = State::of(&row.position);
                if state.meaning != State::UNPOPULATED {
                    state.meaning = State::OUTDATED;
                }
                state.at(now)
            }
        };
        let must_pause = match old.kind {
            // They would repeat the template's effects on other systems.
            Kind::Schedule | Kind::Webhook => true,
            Kind::Group | Kind::Slot => false,
            // The new owner can replace objects that the consumer uses with its own owner's rights (S2).
            Kind::Trigger | Kind::View | Kind::Embedding => {
                owner != self.template.database().access.owner
                    && !Access::of(old.owner).is_owned_by(&self.template.authority(owner))
            }
        };
        Ok(Row {
            position,
            is_paused: row.is_paused || must_pause,
            ..Row::default()
        })
    }

    async fn copy_positions(&self, old: &group::Group, new: CollectionId) -> Result<()> {
        let positions = system::GROUP_POSITIONS;
        if let Source::Topic(_) = old.source {
            return self.copy_parts(positions, old.id, new).await;
        }
        let row = store::row_write(positions, &group::Position::at(0).row(new, 0))?;
        self.ddl.write(positions, vec![row]).await.map(drop)
    }

    /// Copies the rows that the object `old` has in a system collection, and gives them to the object `new`.
    async fn copy_parts(
        &self,
        collection: CollectionId,
        old: CollectionId,
        new: CollectionId,
    ) -> Result<()> {
        let mut writes = Vec::new();
        for mut row in parts::rows(self.ddl.worker(), self.statement, collection, old).await? {
            row[0] = system::part_key(new, system::integer(&row[0])? as u32);
            writes.push(store::row_write(collection, &row)?);
        }
        self.ddl.write(collection, writes).await.map(drop)
    }

    async fn copy_stream(&self, old: &Stream, table: CollectionId) -> Result<()> {
        let ddl = self.ddl;
        let bytes = self.template.retention_of(old.collection);
        for id in ddl.catalog().tree_of(table) {
            let bytes = bytes.max(ddl.catalog().retention_of(id));
            everywhere(ddl.worker(), &emit_step(id, bytes)).await?;
        }
        let mut new = Stream {
            id: self.stream(old.id),
            collection: table,
            created: ddl.worker().node.clock.next(),
            ..old.clone()
        };
        new.options.part_of = old.options.part_of.map(|first| self.stream(first));
        let row = store::row_write(system::STREAMS, &system::stream_row(&new))?;
        ddl.write(system::STREAMS, vec![row]).await?;
        if let Some(values) = options_row(&new)? {
            let row = store::row_write(system::STREAM_OPTIONS, &values)?;
            ddl.write(system::STREAM_OPTIONS, vec![row]).await?;
        }
        ddl.note(Change::PutFeed {
            feed: Arc::new(new),
            undo: Some(emit_step(table, None)),
        });
        Ok(())
    }
}
