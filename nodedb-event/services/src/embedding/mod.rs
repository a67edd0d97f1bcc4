//! Computes the vectors of a column with `EMBED`.
//!
//! A row is *pending* if it has a text and no vector. An update that changes the text makes the vector NULL, so the table
//! itself records what is left to do. [`pending`] gives the keys of such rows, and each batch does this:
//!
//! 1. It reads the present texts of those that are still pending.
//! 2. It calls the model, without holding a lock.
//! 3. It writes each vector only if the row is still pending and has the same text. Otherwise a later event brings the key again.
//! 4. It postpones the rows that another transaction has locked. Until they are written, its position says that a scan is due.
//!
//! It reads and writes all rows of its table as the owner, whatever the policies say, and fires no synchronous trigger.

pub(crate) mod models;
mod pending;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::ArrayRef;
use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_event::retry::OnFailure;
use nodedb_planner::plan::Plan;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::model::{self, Model};
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::model::{ModelClient, is_refusal, redacted};
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write;
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::{EMBEDDING_DEAD_LETTERS_MAX, EMBEDDING_REQUEST_BYTES};
use nodedb_types::properties::Embedding;
use nodedb_types::{
    Collection, CollectionId, CommitTs, Failure, Result, SqlState, Value, budget, json, text,
};

use crate::consumer::dead_letters::Letter;
use crate::consumer::{Applied, Handler, dropped};
use pending::PendingRows;

/// Once a batch holds a row lock, it waits only so long for another. So it yields long before a deadlock is detected,
/// whose victim could be a client.
const FURTHER_LOCK_WAIT: &str = "10ms";
/// Failures because of its own values after which a row becomes a dead letter.
const ATTEMPTS: u32 = 2;
/// A text that every model accepts. It shows whether the model is down, or fails only for some texts.
const PROBE: &str = "probe";
/// How often in a row the model must accept [`PROBE`] and fail for other texts, before those count as refused.
const PROBE_ROUNDS: u32 = 3;

/// Identifies a row whose text is waiting for an embedding vector.
pub struct Pending {
    commit_ts: CommitTs,
    /// The definition that `key` belongs to.
    table: Arc<Collection>,
    key: Vec<Value>,
    /// For a postponed row, the hash of its text and the vector. So a lock causes no further calls of the model.
    computed: RefCell<Option<(u64, Vec<f32>)>>,
}

/// An embedding as it is defined now.
struct Target {
    table: Arc<Collection>,
    embedding: Embedding,
    /// The column or the expression that is embedded.
    source: Sql,
}

impl Target {
    fn find(catalog: &Snapshot, id: CollectionId) -> Result<Target> {
        let found = catalog.all_embeddings().find(|(_, own)| own.id == id);
        let (table, embedding) = found.ok_or_else(|| dropped(id))?;
        Ok(Target {
            table: table.clone(),
            embedding: *embedding,
            source: match model::expression(table, embedding) {
                Some(expression) => Sql::stored(expression)?,
                None => Sql::name(&table.columns[embedding.source].name),
            },
        })
    }

    fn column(&self, at: usize) -> Sql {
        if at == self.embedding.source {
            self.source.clone()
        } else {
            Sql::name(&self.table.columns[at].name)
        }
    }

    /// The text, which is compared by its bytes.
    fn text(&self) -> Sql {
        sql!(
            "({} COLLATE pg_catalog.\"C\")",
            self.column(self.embedding.source)
        )
    }

    fn is_pending(&self) -> Sql {
        sql!(
            "{} IS NULL AND {} <> ''",
            self.column(self.embedding.column),
            self.text()
        )
    }

    /// Whether a row has the key that the first parameters give.
    fn is_key(&self) -> Sql {
        let term = |(number, at): (usize, &usize)| {
            sql!("{} = {}", self.column(*at), Sql::parameter(number))
        };
        Sql::join(" AND ", (1..).zip(&self.table.key).map(term))
    }

    /// Whether a row is pending and has the key that the first parameters give.
    fn is_pending_key(&self) -> Sql {
        Sql::join(" AND ", [self.is_key(), self.is_pending()])
    }

    /// Whether the row has a key of this definition. A change of the key rewrites the table, which is then scanned again.
    fn has_key_of(&self, row: &Pending) -> bool {
        let columns = |table: &Collection| {
            Vec::from_iter(
                table
                    .key
                    .iter()
                    .map(|at| (*at, table.columns[*at].data_type.plain_name())),
            )
        };
        Arc::ptr_eq(&self.table, &row.table) || columns(&self.table) == columns(&row.table)
    }

    /// The rows of a query whose columns are those of the table at these positions.
    async fn query(
        &self,
        session: &mut Session,
        columns: &[usize],
        rest: Sql,
        parameters: Vec<Value>,
    ) -> Result<Vec<Vec<Value>>> {
        let list = Sql::list(columns.iter().map(|at| self.column(*at)));
        let query = sql!(
            "SELECT {} FROM {} WHERE {}",
            list,
            Sql::relation(&self.table.name),
            rest
        );
        let (run_as, deadline) = (RunAs::owner_of(&self.table), session.deadline());
        // An expression can call a function.
        let read =
            async |context: StatementContext| run_as.query(&context, &query, parameters).await;
        let batches = session
            .run_restricted(run_as.role(), &deadline, read)
            .await?;
        let mut rows = Vec::new();
        for batch in batches {
            for row in 0..batch.num_rows() {
                let value = |(array, at): (&ArrayRef, &usize)| {
                    value_at(array, row, &self.table.columns[*at].data_type)
                };
                rows.push(
                    batch
                        .columns()
                        .iter()
                        .zip(columns)
                        .map(value)
                        .collect::<Result<_>>()?,
                );
            }
            session.pace(&session.deadline()).await?;
        }
        Ok(rows)
    }

    /// The text of a row, if it is pending.
    async fn read(&self, session: &mut Session, row: &Pending) -> Result<Option<String>> {
        if !self.has_key_of(row) {
            return Ok(None);
        }
        let found = self
            .query(
                session,
                &[self.embedding.source],
                self.is_pending_key(),
                row.key.clone(),
            )
            .await?;
        Ok(match found.concat().pop() {
            Some(Value::Text(text)) => Some(text),
            _ => None,
        })
    }

    /// Locks a row without waiting. Returns false if another transaction holds the row, or if the row is gone.
    async fn try_lock(&self, session: &Session, row: &Pending) -> Result<bool> {
        let query = sql!(
            "SELECT {} FROM {} WHERE {} FOR NO KEY UPDATE SKIP LOCKED",
            self.column(self.embedding.column),
            Sql::relation(&self.table.name),
            self.is_key()
        );
        let mut context = session.statement_context([].into(), &session.deadline());
        let plan = RunAs::owner_of(&self.table).plan(&mut context, &query, row.key.clone())?;
        let Plan::Lock(lock) = plan else {
            return Err(Failure::internal(
                "a locking query was planned without locks",
            ));
        };
        let done = write::row_locks::select(&context, &lock).await?;
        Ok(done.returning.iter().any(|batch| batch.num_rows() > 0))
    }

    /// Writes the vector of each row that is still pending with that text. Returns the indexes of the rows that it could
    /// not lock.
    async fn write(
        &self,
        session: &mut Session,
        rows: impl Iterator<Item = (&Pending, &str, &[f32])>,
    ) -> Result<Vec<usize>> {
        let (without_triggers, width) = (
            Collection {
                triggers: Vec::new(),
                ..Collection::clone(&self.table)
            },
            self.table.key.len(),
        );
        let catalog = Arc::new(
            Arc::unwrap_or_clone(session.catalog()).with_collection(Arc::new(without_triggers)),
        );
        let update = sql!(
            "UPDATE {} SET {} = {} WHERE {} AND {} = {}",
            Sql::relation(&self.table.name),
            self.column(self.embedding.column),
            Sql::parameter(width + 1),
            self.is_pending_key(),
            self.text(),
            Sql::parameter(width + 2),
        );
        let (update, run_as) = (update.tree()?, RunAs::owner_of(&self.table));
        let mut skipped = Vec::new();
        for (at, (row, text, vector)) in rows.enumerate() {
            if at == 1 {
                session.set("lock_timeout", Some(FURTHER_LOCK_WAIT), false)?;
            }
            session.pace(&session.deadline()).await?;
            if !self.has_key_of(row) {
                continue;
            }
            if !self.try_lock(session, row).await? {
                skipped.push(at);
                continue;
            }
            let parameters =
                [&row.key[..], &[Value::Vector(vector.to_vec()), text.into()]].concat();
            let plan = |context: &mut _| match run_as.plan_stored_over(
                catalog.clone(),
                context,
                &update,
                parameters.clone(),
            )? {
                Plan::Write(plan) => Ok(*plan),
                _ => Err(Failure::internal("a write became a read")),
            };
            let write = async |mut context: StatementContext| {
                let (outer, first) = (context.clone(), plan(&mut context)?);
                let again = async || plan(&mut outer.clone());
                write::write(&context, first, &again).await
            };
            let deadline = session.deadline();
            session
                .run_restricted(run_as.role(), &deadline, write)
                .await?;
        }
        Ok(skipped)
    }
}

/// The consumer handler that computes the vectors of one `EMBED` column.
pub struct Filler {
    id: CollectionId,
    client: ModelClient,
    /// The vectors of a batch that is not written yet, by their texts. If that is repeated in parts, the model is not asked again.
    vectors: BTreeMap<String, Vec<f32>>,
    /// Hashes the texts of postponed rows. Its key is secret, so a client cannot choose two texts with one hash.
    hasher: RandomState,
    /// The last failure was the model's, and had nothing to do with the texts.
    is_model_down: bool,
    /// Whether the last call of the model has failed.
    has_failed: bool,
}

impl Filler {
    pub fn new(id: CollectionId) -> Filler {
        Filler {
            id,
            client: ModelClient::default(),
            vectors: BTreeMap::new(),
            hasher: RandomState::new(),
            is_model_down: false,
            has_failed: false,
        }
    }

    /// Adds the vector of a postponed row to `vectors`, if it was computed from this text.
    fn recall(&mut self, row: &Pending, text: &str) {
        if let Some((hash, vector)) = &*row.computed.borrow()
            && *hash == self.hasher.hash_one(text)
        {
            self.vectors.insert(text.to_owned(), vector.clone());
        }
    }

    /// Calls the model. Some models answer a text that is too long with a server error, or not at all. From the second
    /// failure on, that is told from an outage, and reported as a refusal (22023).
    async fn embed(
        &mut self,
        session: &Session,
        model: &Model,
        texts: &[&str],
    ) -> Result<Vec<Vec<f32>>> {
        let (worker, requester, client) = (
            session.worker(),
            &session.model_requester(),
            &mut self.client,
        );
        let mut rounds = 0;
        loop {
            let vectors = client.embed(worker, requester, model, texts).await;
            let shown = |failure| redacted(model, &[&session.who()], failure);
            let failure = match vectors.map_err(shown) {
                Err(failure)
                    if self.has_failed
                        && !client.is_busy
                        && failure.sqlstate().starts_with("39") =>
                {
                    failure
                }
                other => return other,
            };
            if rounds == PROBE_ROUNDS {
                let message = format!("{}, although it accepts another text", failure.message());
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
            if client
                .embed(worker, requester, model, &[PROBE])
                .await
                .is_err()
            {
                return Err(failure);
            }
            rounds += 1;
        }
    }

    /// Makes `vectors` hold those of these texts.
    async fn compute(&mut self, session: &Session, target: &Target, texts: &[&str]) -> Result<()> {
        let mut missing = Vec::from_iter(
            texts
                .iter()
                .copied()
                .filter(|text| !self.vectors.contains_key(*text)),
        );
        missing.sort_unstable();
        missing.dedup();
        if missing.is_empty() {
            return Ok(());
        }
        let model = session.catalog().model_of(&target.embedding)?.clone();
        model.check_usage(&session.who())?;
        let vectors = self.embed(session, &model, &missing).await;
        self.has_failed = vectors.is_err();
        let vectors = vectors?;
        self.vectors.retain(|text, _| texts.contains(&&**text));
        self.vectors
            .extend(missing.into_iter().map(str::to_owned).zip(vectors));
        Ok(())
    }
}

impl Handler for Filler {
    type Source = PendingRows;

    const ON_FAILURE: OnFailure = OnFailure::IsolateEvent;
    // The NULL in the row says the same.
    const DEAD_LETTERS_MAX: Option<u32> = Some(EMBEDDING_DEAD_LETTERS_MAX);

    fn source(&self, from: Position) -> PendingRows {
        PendingRows::new(from)
    }

    async fn apply(&mut self, session: &mut Session, events: &[Pending]) -> Result<Applied> {
        self.is_model_down = false;
        let target = Target::find(&session.catalog(), self.id)?;
        let texts_max = session
            .catalog()
            .model_of(&target.embedding)?
            .options
            .texts_max();
        let (mut rows, mut memory, mut count) =
            (Vec::new(), Charge::new(session.account()), 0_usize);
        while count < events.len().min(texts_max) && memory.bytes() < EMBEDDING_REQUEST_BYTES {
            if let Some(text) = target.read(session, &events[count]).await? {
                memory.add(text.len())?;
                self.recall(&events[count], &text);
                rows.push((count, text));
            }
            count += 1;
        }
        let texts = Vec::from_iter(rows.iter().map(|(_, text)| &**text));
        let computed = self.compute(session, &target, &texts).await;
        self.is_model_down = computed.as_ref().is_err_and(|failure| !is_refusal(failure));
        computed?;
        // The table may have changed during the call.
        let target = Target::find(&session.catalog(), self.id)?;
        let complete = rows
            .iter()
            .map(|(at, text)| (&events[*at], &**text, &*self.vectors[text]));
        let skipped = target.write(session, complete).await?;
        let mut postponed = Vec::new();
        for index in skipped {
            let (at, text) = &rows[index];
            let hash = self.hasher.hash_one(text.as_str());
            *events[*at].computed.borrow_mut() = Some((hash, self.vectors[text].clone()));
            postponed.push(*at);
        }
        self.vectors.clear();
        Ok(Applied::Except { count, postponed })
    }

    fn postponed_bytes(&self, row: &Pending) -> usize {
        let mut key = String::new();
        for value in &row.key {
            text::format(value, &mut key);
        }
        let computed = row.computed.borrow();
        let elements = computed.as_ref().map_or(0, |(_, vector)| vector.len());
        size_of::<(Pending, Position, Value)>() + key.len() + elements * size_of::<f32>()
    }

    fn is_helped_by_halving(&self, _failure: &Failure) -> bool {
        !self.is_model_down
    }

    /// A row is given up only if its text fails or is refused, or if a constraint or a trigger refuses its vector.
    fn attempts_max(&self, failure: &Failure) -> u32 {
        let is_of_row = is_refusal(failure) || failure.is_of_written_row();
        if is_of_row && !self.is_model_down {
            ATTEMPTS
        } else {
            u32::MAX
        }
    }

    fn retry_after(&mut self) -> Duration {
        std::mem::take(&mut self.client.retry_after)
    }

    /// The payload has the position and the text of each column of the key.
    fn dead_letter(&self, row: &Pending) -> Result<Letter> {
        let key = || row.table.key.iter().copied().zip(&row.key);
        let as_text = |(at, value)| {
            let mut out = String::new();
            text::format(value, &mut out);
            (at, out)
        };
        let shown = Value::Jsonb(json::object(
            key().map(|(at, value)| (&*row.table.columns[at].name, value)),
        ));
        let payload = serde_json::json!(Vec::from_iter(key().map(as_text))).to_string();
        Ok(Letter::new(row.commit_ts, payload, |_| {
            json::object([("key", &shown)])
        }))
    }

    async fn retry(&mut self, session: &mut Session, payload: &str) -> Result<()> {
        let texts: Vec<(usize, String)> =
            serde_json::from_str(payload).map_err(|_| system::corrupt("sys.dead_letters"))?;
        let table = Target::find(&session.catalog(), self.id)?.table;
        if !texts.iter().map(|(at, _)| at).eq(&table.key) {
            return Ok(());
        }
        let value = |(at, text): &(usize, String)| {
            budget::scope(|| text::parse(text, &table.columns[*at].data_type))
        };
        let key = texts.iter().map(value).collect::<Result<_>>()?;
        let rows = [Pending {
            commit_ts: CommitTs(0),
            table,
            key,
            computed: RefCell::default(),
        }];
        match self.apply(session, &rows).await? {
            Applied::Except { postponed, .. } if !postponed.is_empty() => Err(Failure::new(
                SqlState::LockNotAvailable,
                "another transaction has locked the row",
            )),
            _ => Ok(()),
        }
    }
}
