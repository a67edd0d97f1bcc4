//! The call channel: a running statement asks its session to run a routine, and awaits the result.
//!
//! The statement does not borrow its session. The session drives the statement and serves its requests in turn
//! (`session::routine`), so a routine can run any statement of its own, with the session's role and settings.
//!
//! A write whose routines must see its earlier rows reads its input through [`Paced`], which holds back the calls for a row
//! until the rows before it have been taken.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::channel::{mpsc, oneshot};
use futures::future::{BoxFuture, Either, poll_immediate, select};
use futures::stream::LocalBoxStream;
use futures::{FutureExt, SinkExt, StreamExt};
use nodedb_bridge::plan::CommandNumber;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::routine::{Callee, Pieces};
use nodedb_types::datatype::RowType;
use nodedb_types::trigger::{Event, Trigger};
use nodedb_types::value::{Array, Element, Record};
use nodedb_types::{Collection, CollectionId, Failure, Result, RoleId, Value};

use super::{Command, Cursor, StatementContext};

/// A request to call a function or procedure once: which one, with which arguments, and as which role.
pub struct Invocation {
    pub callee: Arc<Callee>,
    /// The arguments of the function or procedure call, one per input parameter. Each has the type that its parameter has
    /// in this call.
    pub arguments: Vec<Value>,
    pub trigger: Option<TriggerData>,
    /// The role as which the routine is called, or `None` for the session's current role. For example, a trigger that is
    /// fired by `ON DELETE CASCADE` is called as the owner of the table.
    pub role: Option<RoleId>,
}

/// The event for which a trigger function is called, with its table and rows.
#[derive(Clone)]
pub struct TriggerData {
    pub definition: Arc<Trigger>,
    pub table: Arc<Collection>,
    pub event: Event,
    /// The value of `pg_trigger_depth()` inside the trigger function.
    pub depth: usize,
    /// Whether this is the second row of a statement that writes a view.
    pub is_second_row: bool,
    /// The `OLD` row, with one value for each column of the table, including hidden columns.
    pub old: Option<Vec<Value>>,
    pub new: Option<Vec<Value>>,
    pub tables: Vec<TransitionTable>,
}

/// A transition table: the old or new rows of a statement, which a trigger function reads under a name.
#[derive(Clone)]
pub struct TransitionTable {
    pub name: Arc<str>,
    /// The rows that a trigger sees as its `OLD TABLE` or `NEW TABLE`. They form one array value, with one element per row.
    pub rows: Arc<Value>,
}

impl TransitionTable {
    /// Creates a transition table. Each of `rows` has a value for every column of `table`, including hidden columns.
    pub fn new(
        name: &str,
        table: &Collection,
        rows: impl IntoIterator<Item = Vec<Value>>,
    ) -> Result<TransitionTable> {
        let of = RowType::of_table(table)?;
        let record = |row: Vec<Value>| {
            let shown = row
                .into_iter()
                .zip(&table.columns)
                .filter(|(_, column)| !column.is_hidden);
            Record::new(of, &shown.map(|(value, _)| value).collect::<Vec<_>>()).map(Value::Record)
        };
        let records = rows.into_iter().map(record).collect::<Result<Vec<_>>>()?;
        Ok(TransitionTable {
            name: name.into(),
            rows: Arc::new(Value::Array(Array::new(Element::Record(of), &records)?)),
        })
    }
}

/// The result of one call of a routine.
pub enum Returned {
    Value(Value),
    Set(Vec<Value>),
    /// The rows of a set-returning routine, produced on demand by a separate task.
    Pieces(Pieces),
    /// The result of a trigger function: a row with one value per table column, or `None` if the function returned NULL.
    Trigger(Option<Vec<Value>>),
}

impl Returned {
    /// The approximate memory of the result, in bytes.
    pub fn bytes(&self) -> usize {
        let values = match self {
            Returned::Value(value) => std::slice::from_ref(value),
            Returned::Set(values) | Returned::Trigger(Some(values)) => values,
            Returned::Pieces(_) | Returned::Trigger(None) => &[],
        };
        size_of_val(values)
            + values
                .iter()
                .map(nodedb_expr::expr::simple::value_bytes)
                .sum::<usize>()
    }
}

/// A request to the session to call routines in order, with the channel for their results.
pub struct Request {
    pub calls: Vec<Invocation>,
    /// The owner of the table whose constraint, generated column or index makes the calls.
    pub table_owner: Option<RoleId>,
    pub answer: oneshot::Sender<Result<Vec<Returned>>>,
}

/// The session's end of the channel through which a statement calls routines.
pub struct Requests {
    pub queue: mpsc::Receiver<Request>,
    pub shared: Rc<Shared>,
}

/// A handle with which a running statement asks its session to execute user-defined functions and triggers. It is the
/// sending end of a channel.
#[derive(Clone)]
pub struct RoutineCalls {
    port: Arc<Port>,
    shared: Rc<Shared>,
}

/// The state that a statement and its session share about routine calls, mainly command numbers.
#[derive(Default)]
pub struct Shared {
    /// The command under which the statement reads now. What it sees is kept while routines write.
    reading: RefCell<Option<(Command, Cursor)>>,
    /// The command number of the latest nested statement, that is, one run by a function or trigger that the outer
    /// statement has called. It tells the outer statement whether any nested statement has run since it began.
    pub last_inner: Cell<CommandNumber>,
    /// If set, the functions that the statement calls run as this role, and can change neither tables nor the session.
    pub restricted_to: Cell<Option<RoleId>>,
    /// It ends with the attempt of the statement that has written the rows.
    unchecked: RefCell<Weak<UncheckedRows>>,
}

/// The rows that a statement of a restricted session has written, and that an `AFTER` trigger or an exclusion constraint
/// can still refuse. They must not grant access to the routines that the statement calls (S1).
pub struct UncheckedRows {
    /// The command of the statement, which sees none of them.
    pub command: Command,
    /// Whether the policies for new rows are being checked. These must not see them either.
    pub is_checking: Cell<bool>,
    /// Whether the rows were hidden from a volatile routine since the last such check began.
    pub were_hidden: Cell<bool>,
    /// The tables with such a trigger or constraint that the statement has begun to write.
    pub tables: RefCell<Vec<Arc<Collection>>>,
    /// Whether a row has been written since then.
    pub exist: Cell<bool>,
    /// By routine and table: whether the table's rows may decide what the routine can access.
    pub grants_access: RefCell<BTreeMap<(CollectionId, CollectionId), bool>>,
}

impl UncheckedRows {
    /// Returns `command` if it sees none of the rows, and otherwise the command of their statement.
    pub fn hidden_from(&self, command: Option<Command>) -> Command {
        let is_early =
            |own: &Command| own.transaction_ref.first <= self.command.transaction_ref.first;
        command
            .filter(is_early)
            .unwrap_or_else(|| self.command.clone())
    }
}

impl StatementContext {
    /// Opens the channel through which a statement in a transaction calls routines. Returns the receiving end, whose
    /// requests the session must execute.
    pub fn open_channel(&mut self) -> Requests {
        let (calls, requests) = channel();
        if let Some(command) = &self.command {
            calls.read_as(command.clone());
        }
        self.routines = Some(calls);
        requests
    }
}

impl Shared {
    pub fn unchecked_rows(&self) -> Option<Rc<UncheckedRows>> {
        let rows = self.unchecked.borrow().upgrade();
        rows.filter(|rows| rows.exist.get())
    }

    pub fn reading(&self) -> Option<Command> {
        self.reading
            .borrow()
            .as_ref()
            .map(|(command, _)| command.clone())
    }
}

/// The part of the statement's end that a query's thread can use.
#[derive(Clone)]
struct Port {
    sender: mpsc::Sender<Request>,
    /// The role that each [`Invocation`] from this port names.
    role: Option<RoleId>,
    /// The owner of the table whose constraint, generated column or index makes the calls.
    table_owner: Option<RoleId>,
    is_paced: bool,
}

/// The rows of a query, whose calls wait until all rows that it has delivered have been taken.
pub(crate) struct Paced {
    rows: LocalBoxStream<'static, Result<RecordBatch>>,
    /// The query's own channel.
    requests: Requests,
    session: RoutineCalls,
    waiting: Option<Request>,
}

impl Paced {
    /// Returns the next rows. The caller must have written the earlier ones.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            // The query has delivered a row before it asks for the calls of the next one.
            if let Some(rows) = poll_immediate(self.rows.next()).await {
                return rows.transpose();
            }
            if let Some(request) = self.waiting.take() {
                if let Some(command) = self.requests.shared.reading() {
                    self.session.read_as(command);
                }
                let mut sender = self.session.port.sender.clone();
                sender.feed(request).await.map_err(|_| gone())?;
            }
            match select(self.rows.next(), self.requests.queue.next()).await {
                Either::Left((rows, _)) => return rows.transpose(),
                Either::Right((Some(request), _)) => self.waiting = Some(request),
                Either::Right((None, rows)) => return rows.await.transpose(),
            }
        }
    }
}

fn gone() -> Failure {
    Failure::internal("the session has stopped serving calls")
}

pub fn channel() -> (RoutineCalls, Requests) {
    // Each sender waits for its answer, so the place that every sender has is enough.
    let (sender, queue) = mpsc::channel(0);
    let shared = Rc::<Shared>::default();
    let calls = RoutineCalls {
        port: Arc::new(Port {
            sender,
            role: None,
            table_owner: None,
            is_paced: false,
        }),
        shared: shared.clone(),
    };
    (calls, Requests { queue, shared })
}

impl Port {
    fn request(
        &self,
        calls: Vec<Invocation>,
    ) -> impl Future<Output = Result<Vec<Returned>>> + use<> {
        let (mut sender, table_owner) = (self.sender.clone(), self.table_owner);
        async move {
            let (answer, results) = oneshot::channel();
            sender
                .feed(Request {
                    calls,
                    table_owner,
                    answer,
                })
                .await
                .map_err(|_| gone())?;
            results.await.map_err(|_| gone())?
        }
    }
}

impl Routines for Port {
    fn is_row_by_row(&self) -> bool {
        self.is_paced
    }

    fn call(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Vec<Value>>,
    ) -> BoxFuture<'static, Result<Vec<Value>>> {
        let call = |arguments| Invocation {
            callee: callee.clone(),
            arguments,
            trigger: None,
            role: self.role,
        };
        let results = self.request(arguments.into_iter().map(call).collect());
        async move {
            let mut values = Vec::new();
            for returned in results.await? {
                match returned {
                    Returned::Value(value) => values.push(value),
                    Returned::Set(rows) => values.extend(rows),
                    Returned::Pieces(_) => {
                        let what = "reading a change stream beside another set-returning call";
                        return Err(Failure::unsupported(what));
                    }
                    Returned::Trigger(_) => {
                        return Err(Failure::internal("a trigger's row in a query"));
                    }
                }
            }
            Ok(values)
        }
        .boxed()
    }

    fn open(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Value>,
    ) -> BoxFuture<'static, Result<Pieces>> {
        let results = self.request(vec![Invocation {
            callee: callee.clone(),
            arguments,
            trigger: None,
            role: self.role,
        }]);
        async move {
            match results.await?.pop() {
                Some(Returned::Pieces(pieces)) => Ok(pieces),
                _ => Err(Failure::internal("a call without pieces")),
            }
        }
        .boxed()
    }
}

impl RoutineCalls {
    pub async fn invoke(&self, call: Invocation) -> Result<Returned> {
        let returned = self.port.request(vec![call]).await?.pop();
        returned.ok_or_else(|| Failure::internal("a call without a result"))
    }

    /// Returns the interface through which a statement's expressions call routines. The routines run as `role`; see
    /// [`Invocation::role`].
    pub fn port(&self, role: Option<RoleId>) -> Arc<dyn Routines> {
        if role.is_none() {
            return self.port.clone();
        }
        Arc::new(Port {
            role,
            ..Port::clone(&self.port)
        })
    }

    /// Returns a handle for the calls that the constraints, generated columns and indexes of a table make. `owner` gives
    /// [`Request::table_owner`], unless this handle already has one.
    pub fn of_table(&self, owner: impl FnOnce() -> RoleId) -> RoutineCalls {
        let table_owner = Some(self.port.table_owner.unwrap_or_else(owner));
        RoutineCalls {
            port: Arc::new(Port {
                table_owner,
                ..Port::clone(&self.port)
            }),
            shared: self.shared.clone(),
        }
    }

    /// Returns a handle whose calls run as `role`, whichever role the session has by then.
    #[must_use]
    pub fn as_role(&self, role: RoleId) -> RoutineCalls {
        RoutineCalls {
            port: Arc::new(Port {
                role: Some(role),
                ..Port::clone(&self.port)
            }),
            shared: self.shared.clone(),
        }
    }

    /// Runs a query whose calls are held back. `start` must run it with the handle that it is given.
    pub(crate) fn paced(
        &self,
        start: impl FnOnce(RoutineCalls) -> LocalBoxStream<'static, Result<RecordBatch>>,
    ) -> Paced {
        let (mut own, requests) = channel();
        Arc::make_mut(&mut own.port).is_paced = true;
        Paced {
            rows: start(own),
            requests,
            session: self.clone(),
            waiting: None,
        }
    }

    /// Returns a handle whose requests come to the caller first. It must answer each, or pass it to [`RoutineCalls::forward`].
    pub(crate) fn intercepted(&self) -> (RoutineCalls, mpsc::Receiver<Request>) {
        let (sender, queue) = mpsc::channel(0);
        let port = Arc::new(Port {
            sender,
            ..Port::clone(&self.port)
        });
        let shared = self.shared.clone();
        (RoutineCalls { port, shared }, queue)
    }

    /// Sends an intercepted request to the session. If that has gone, the caller learns it from its dropped request.
    pub(crate) async fn forward(&self, request: Request) {
        let _ = self.port.sender.clone().feed(request).await;
    }

    /// Sets the command, and thus the snapshot, with which the statement reads from now on. Non-volatile functions that the
    /// statement calls use the same command.
    pub(crate) fn read_as(&self, command: Command) {
        let cursor = command.cursor();
        self.shared.reading.replace(Some((command, cursor)));
    }

    /// Restricts the routines that the statement calls from now on: they run as `role`, and can change neither tables nor
    /// the session.
    pub fn restrict_to(&self, role: RoleId) {
        self.shared.restricted_to.set(Some(role));
    }

    /// Notes that the statement begins to write a table whose rows are checked at its end. The note holds until all results
    /// of this method are dropped.
    pub(crate) fn check_later(
        &self,
        command: &Command,
        table: &Arc<Collection>,
    ) -> Rc<UncheckedRows> {
        let mut known = self.shared.unchecked.borrow_mut();
        let rows = known.upgrade().unwrap_or_else(|| {
            Rc::new(UncheckedRows {
                command: command.clone(),
                is_checking: Cell::new(false),
                were_hidden: Cell::new(false),
                tables: RefCell::default(),
                exist: Cell::new(false),
                grants_access: RefCell::default(),
            })
        });
        *known = Rc::downgrade(&rows);
        if rows.tables.borrow().iter().all(|own| own.id != table.id) {
            rows.tables.borrow_mut().push(table.clone());
        }
        rows
    }

    pub fn unchecked_rows(&self) -> Option<Rc<UncheckedRows>> {
        self.shared.unchecked_rows()
    }

    /// Notes that the statement has written a row. See [`RoutineCalls::check_later`].
    pub(crate) fn note_written(&self) {
        if let Some(rows) = self.shared.unchecked.borrow().upgrade() {
            rows.exist.set(true);
        }
    }

    /// Whether routines have run statements since this command began.
    pub(super) fn have_passed(&self, command: &Command) -> bool {
        self.shared.last_inner.get() > command.transaction_ref.command
    }
}
