//! The client of a subscription: a replication connection to PostgreSQL, or to another NodeDB, and its commands.
//!
//! `CREATE`, `ALTER` and `DROP SUBSCRIPTION` use it, and so does the subscription's task. The statements here are text for
//! another server, so Q2 does not concern them. Names in them are always quoted.

pub mod frames;
mod login;
pub mod tables;

use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::outbound::{Outgoing, disconnected};
use nodedb_bridge::runtime::until;
use nodedb_transaction::catalog::subscription::Subscription;
use nodedb_transaction::node::Worker;
use nodedb_types::replication::connection::ConnectionString;
use nodedb_types::replication::{PgLsn, Reader, malformed};
use nodedb_types::{Failure, Result, SqlState};

use self::frames::{Frames, frame};

pub struct Publisher {
    pub frames: Frames,
    pub outgoing: Box<dyn Outgoing>,
    account: Arc<MemoryAccount>,
    /// PostgreSQL's major version.
    version: u32,
}

/// A row of a result, as text.
struct Row(Vec<Option<String>>);

impl Row {
    fn read(mut reader: Reader) -> Result<Row> {
        let mut values = Vec::new();
        for _ in 0..reader.u16()? {
            let length = usize::try_from(reader.i32()?).ok();
            let bytes = length.map(|length| reader.bytes(length)).transpose()?;
            let text = bytes.map(|own| String::from_utf8(own.into())).transpose();
            let text = text
                .ok()
                .filter(|own| own.iter().all(|t| !t.contains('\0')));
            values.push(text.ok_or_else(|| malformed("a value is not text"))?);
        }
        Ok(Row(values))
    }

    fn optional(&self, at: usize) -> Option<&str> {
        self.0.get(at)?.as_deref()
    }

    fn parsed<'a, T>(&'a self, at: usize, parse: impl Fn(&'a str) -> Option<T>) -> Result<T> {
        let parsed = self.optional(at).and_then(parse);
        parsed.ok_or_else(|| malformed("a result lacks a value"))
    }

    fn text(&self, at: usize) -> Result<&str> {
        self.parsed(at, Some)
    }
}

/// What `IDENTIFY_SYSTEM` says.
pub struct System {
    pub id: u64,
    /// The end of the publisher's log.
    pub position: PgLsn,
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Adds a hint to an error of the publisher that has none.
fn hinted(failure: Failure, sqlstate: &str, hint: &str) -> Failure {
    if failure.sqlstate() == sqlstate && failure.hint().is_none() {
        failure.with_hint(hint)
    } else {
        failure
    }
}

impl Publisher {
    /// Connects to the first of the subscription's hosts that accepts the login. What it receives is charged to `account`.
    pub async fn connect(
        worker: &Worker,
        subscription: &Subscription,
        account: Arc<MemoryAccount>,
    ) -> Result<Publisher> {
        let options = ConnectionString::parse(&subscription.connection.0)?;
        let (outbound, runtime) = (worker.node.sessions.consumers.outbound()?, &worker.runtime);
        let mut failure = disconnected("there is no host");
        for address in &options.addresses {
            let connected = async {
                let stream = outbound.connect(address, &options).await?;
                let mut publisher = Publisher {
                    frames: Frames::new(stream.incoming, runtime.clone(), account.clone()),
                    outgoing: stream.outgoing,
                    account: account.clone(),
                    version: 0,
                };
                let hash = stream.certificate_hash;
                publisher
                    .log_in(worker, &options, &subscription.name, hash)
                    .await?;
                Ok(publisher)
            };
            let end_ns = runtime.now_ns() + u64::from(options.timeout_seconds) * 1_000_000_000;
            failure = match until(&**runtime, Some(end_ns), Box::pin(connected)).await {
                Some(Ok(publisher)) => return Ok(publisher),
                Some(Err(failure)) => failure,
                None => disconnected("the server has not answered in time"),
            };
        }
        let hint =
            "The publisher's role needs the attribute REPLICATION and the privilege CONNECT.";
        Err(hinted(failure, "42501", hint))
    }

    async fn send(&mut self, statement: &str) -> Result<()> {
        self.frames.note_request();
        let body = [statement.as_bytes(), &[0]].concat();
        self.outgoing.write(&frame(b'Q', &body)).await
    }

    /// Reads the rest of an answer. After an error of the publisher the connection can be used again.
    async fn rows(&mut self) -> Result<Vec<Row>> {
        let (mut rows, mut memory) = (Vec::new(), Charge::new(self.account.clone()));
        let mut failed = None;
        loop {
            let frame = match self.frames.receive().await {
                Ok(frame) => frame,
                Err(failure) => return Err(failed.unwrap_or(failure)),
            };
            match frame.kind {
                b'D' => {
                    // An empty value takes 4 bytes in the message, and 24 here.
                    memory.add(size_of::<Row>() + 6 * frame.body.len())?;
                    rows.push(Row::read(Reader(frame.body))?);
                }
                b'E' => failed = Some(frame.failure()),
                b'T' | b'C' | b'S' => {}
                b'Z' => return failed.map_or(Ok(rows), Err),
                _ => return Err(frame.failure()),
            }
        }
    }

    async fn query(&mut self, statement: &str) -> Result<Vec<Row>> {
        self.send(statement).await?;
        self.rows().await
    }

    async fn one_row(&mut self, statement: &str) -> Result<Row> {
        let row = self.query(statement).await?.pop();
        row.ok_or_else(|| malformed("a result has no row"))
    }

    /// Sends a statement that is answered with `CopyData`, and reads the message of this `kind` that precedes the data.
    async fn begin_data(&mut self, statement: &str, kind: u8) -> Result<()> {
        self.send(statement).await?;
        match self.frames.receive().await? {
            frame if frame.kind == kind => Ok(()),
            other => Err(other.failure()),
        }
    }

    pub async fn identify(&mut self) -> Result<System> {
        let row = self.one_row("IDENTIFY_SYSTEM").await?;
        Ok(System {
            id: row.parsed(0, |text| text.parse().ok())?,
            position: row.parsed(2, PgLsn::parse)?,
        })
    }

    /// Returns the position up to which a slot's transactions are confirmed. `None` if there is no such slot.
    pub async fn confirmed(&mut self, slot: &str) -> Result<Option<PgLsn>> {
        // reason: only the publisher parses it.
        let query = format!(
            "SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
            literal(slot)
        );
        let row = self.query(&query).await?.pop();
        Ok(row.map(|own| own.optional(0).and_then(PgLsn::parse).unwrap_or_default()))
    }

    async fn create(&mut self, slot: &str, kind: &str) -> Result<PgLsn> {
        let command = format!("CREATE_REPLICATION_SLOT {} {kind}", identifier(slot));
        let hint = "Set wal_level = logical on the publisher, and restart it.";
        let row = self.one_row(&command).await;
        (row.map_err(|failure| hinted(failure, "55000", hint))?).parsed(1, PgLsn::parse)
    }

    /// Creates a slot, and returns the position from which it has all transactions.
    pub async fn create_slot(&mut self, slot: &str) -> Result<PgLsn> {
        self.create(slot, "LOGICAL pgoutput NOEXPORT_SNAPSHOT")
            .await
    }

    /// Begins a transaction that sees exactly the commits before the returned position. Only a new slot can give such a
    /// snapshot, so it creates a temporary one.
    pub async fn begin_snapshot(&mut self, slot: &str) -> Result<PgLsn> {
        // The owner of a table could replace it with a view, whose code would run as this role.
        let no_views = "SELECT pg_catalog.set_config(name, 'view', false) FROM pg_catalog.pg_settings \
            WHERE name = 'restrict_nonsystem_relation_kind'";
        self.query(no_views).await?;
        self.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ")
            .await?;
        self.create(slot, "TEMPORARY LOGICAL pgoutput USE_SNAPSHOT")
            .await
    }

    pub async fn end_snapshot(&mut self, slot: &str) -> Result<()> {
        self.query("COMMIT").await?;
        self.drop_slot(slot).await
    }

    /// Fails with 55006 while another connection reads the slot.
    pub async fn drop_slot(&mut self, slot: &str) -> Result<()> {
        let command = format!("DROP_REPLICATION_SLOT {}", identifier(slot));
        self.query(&command).await.map(drop)
    }

    /// From now on, both sides send the messages of `nodedb_types::replication::stream`.
    pub async fn start(&mut self, slot: &str, from: PgLsn, publications: &[String]) -> Result<()> {
        let names = Vec::from_iter(publications.iter().map(|name| identifier(name)));
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {from} (proto_version '1', publication_names {})",
            identifier(slot),
            literal(&names.join(","))
        );
        self.begin_data(&command, b'W').await
    }
}

/// Creates the 42704 error for a subscription whose slot is gone.
pub fn no_slot(slot: &str) -> Failure {
    let message = format!("replication slot \"{slot}\" does not exist on the publisher");
    Failure::new(SqlState::UndefinedObject, message)
}
