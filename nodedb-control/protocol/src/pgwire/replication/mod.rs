//! A connection with `replication=database`. It takes the commands of logical replication beside SQL.
//!
//! The slots and their output are in [`nodedb_services::publisher`]. [`sender`] has the loop of `START_REPLICATION`.

mod command;
mod sender;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::transaction::Status;
use nodedb_expr::catalog::ResultColumn;
use nodedb_services::publisher::slot;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Transaction;
use nodedb_types::replication::PgLsn;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, row};

use self::command::{Command, SnapshotUse};
use super::reply;
use super::results::Stop;
use super::socket::Socket;
use super::value::{self, Form};

const TEXT: DataType = DataType::Text(None);

/// Reads the parameter `replication` of a start-up message. Fails with 0A000 if it asks for physical replication.
pub(super) fn is_requested(parameter: Option<&str>) -> Result<bool> {
    match parameter {
        None | Some("false" | "off" | "no" | "0") => Ok(false),
        Some("database") => Ok(true),
        Some(_) => Err(command::physical()),
    }
}

/// The state of a replication connection.
#[derive(Default)]
pub(super) struct Replication {
    /// Keeps the snapshot that the last command has exported.
    exporter: Option<Rc<Transaction>>,
}

impl Replication {
    /// Runs `text` and returns true, if it is a replication command. `is_idle` is set while a shutdown need not wait.
    pub(super) async fn run(
        &mut self,
        text: &str,
        socket: &mut Socket,
        session: &Session,
        is_idle: &Cell<bool>,
    ) -> Result<bool, Stop> {
        drop(self.exporter.take());
        let Some(command) = command::parse(text)? else {
            return Ok(false);
        };
        if matches!(session.status(), Status::Failed) {
            let message =
                "current transaction is aborted, commands ignored until end of transaction block";
            return Err(Failure::new(SqlState::InFailedTransaction, message).into());
        }
        slot::check_allowed(session)?;
        // As in PostgreSQL, `statement_timeout` does not apply.
        let deadline = &Deadline {
            deadline_ns: None,
            ..session.deadline()
        };
        let _running = session.activity().run(&text.into(), &Arc::default());
        let tag = match command {
            Command::IdentifySystem => {
                identify(socket, session)?;
                "IDENTIFY_SYSTEM"
            }
            Command::Create { .. } => {
                self.create(command, socket, session, deadline).await?;
                "CREATE_REPLICATION_SLOT"
            }
            Command::Drop { slot, waits } => {
                let dropped = std::pin::pin!(slot::drop(session, &slot, waits, deadline));
                super::results::watched(socket, dropped).await??;
                "DROP_REPLICATION_SLOT"
            }
            Command::Start {
                slot,
                from,
                options,
            } => {
                outside_transaction(session, "START_REPLICATION")?;
                session.activity().note_subscribed();
                is_idle.set(true);
                sender::run(socket, session, &slot, (from, &options), deadline).await?;
                "START_REPLICATION"
            }
        };
        reply::command_complete(&mut socket.out, tag);
        Ok(true)
    }

    async fn create(
        &mut self,
        command: Command,
        socket: &mut Socket,
        session: &Session,
        deadline: &Deadline,
    ) -> Result<(), Stop> {
        let Command::Create {
            slot: name,
            is_temporary,
            plugin,
            snapshot: usage,
        } = command
        else {
            return Err(Failure::internal("another command").into());
        };
        let user = match usage {
            SnapshotUse::Use => Some(unused_transaction(session)?),
            SnapshotUse::Export => {
                outside_transaction(session, "exporting the snapshot of a slot").map(|()| None)?
            }
            SnapshotUse::Nothing => None,
        };
        let created = std::pin::pin!(slot::create(
            session,
            &name,
            &plugin,
            is_temporary,
            deadline
        ));
        let snapshot = super::results::watched(socket, created).await??;
        let (start, mut exported) = (PgLsn::after(snapshot.snapshot()), None);
        if let Some(transaction) = user {
            transaction.adopt_snapshot(snapshot);
        } else if usage == SnapshotUse::Export {
            let exporter = Transaction::new(session.worker(), Isolation::RepeatableRead);
            exported = Some(exporter.export_snapshot(snapshot)?);
            self.exporter = Some(exporter);
        }
        let row = [
            ("slot_name", TEXT, name.as_str().into()),
            ("consistent_point", TEXT, start.to_string().into()),
            ("snapshot_name", TEXT, exported.into()),
            ("output_plugin", TEXT, plugin.as_str().into()),
        ];
        Ok(put_row(socket, session, row)?)
    }
}

fn outside_transaction(session: &Session, what: &str) -> Result<()> {
    if !session.is_in_transaction() {
        return Ok(());
    }
    let message = format!("{what} is not possible inside a transaction block");
    Err(Failure::new(SqlState::ActiveTransaction, message))
}

/// Returns the session's transaction, if it can take the snapshot of a new slot.
fn unused_transaction(session: &Session) -> Result<&Rc<Transaction>> {
    let fits = |own: &&Rc<Transaction>| {
        own.isolation() == Isolation::RepeatableRead
            && own.last_command() == 0
            && !own.has_savepoints()
    };
    session.transaction().filter(fits).ok_or_else(|| {
        let message = "the snapshot of a slot can be used only by the first command of a REPEATABLE READ transaction";
        Failure::new(SqlState::ActiveTransaction, message)
    })
}

/// Answers `IDENTIFY_SYSTEM`. All nodes of a cluster have the same id, and a restored copy has another one.
fn identify(socket: &mut Socket, session: &Session) -> Result<()> {
    let node = &session.worker().node;
    let id = node.ledger.setup().map_or(0, |own| own.writer >> 1);
    let row = [
        ("systemid", TEXT, id.to_string().into()),
        ("timeline", DataType::Int4, Value::Int4(1)),
        (
            "xlogpos",
            TEXT,
            PgLsn::after(node.clock.now()).to_string().into(),
        ),
        ("dbname", TEXT, session.info().database.as_str().into()),
    ];
    put_row(socket, session, row)
}

/// Writes a result of one row.
fn put_row(
    socket: &mut Socket,
    session: &Session,
    row: [(&str, DataType, Value); 4],
) -> Result<()> {
    let columns = row
        .each_ref()
        .map(|(name, of, _)| ResultColumn::plain((*name).to_owned(), *of));
    let types = row.each_ref().map(|own| own.1);
    let row = row::encode(&row.map(|own| own.2), &types)?;
    let form = Form::of(session, &[]);
    reply::row_description(&mut socket.out, &columns, &[], form.encoding);
    value::data_row(&mut socket.out, &row, &columns, form, &mut String::new())
}
