//! Cursors that clients declare in SQL.
//!
//! A cursor reads its query as far as it is asked to, at the snapshot of its declaration. A query with effects does not
//! even compute ahead ([`Session::demand`]). A cursor keeps all rows behind its position with SCROLL, none with NO SCROLL,
//! and otherwise the most recent ones. One WITH HOLD has all its rows from the beginning, since nothing of its transaction
//! is left later.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use futures::StreamExt;
use futures::stream::LocalBoxStream;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::CommandNumber;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::{CursorPosition, CursorRow, RowState};
use nodedb_expr::size::encoded;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::extension::clauses;
use nodedb_sql::name::fold;
use nodedb_sql::parse::{self, Parsed, Statement};
use nodedb_sql::statement::cursor::{CursorStatement, Direction};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::listed::{Details, Listing};
use nodedb_transaction::transaction::Transaction;
use nodedb_transaction::transaction::moved_rows::{Followed, departure_test};
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::PREPARED_PER_SESSION_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Session;
use super::execution::{Execution, Tag};
use super::kept::Paused;
use super::portal::{Portals, Remaining};

/// The most bytes and batches that a cursor with neither `SCROLL` nor `NO SCROLL` keeps behind its position.
const PASSED_BYTES_MAX: usize = 1 << 20;
const PASSED_BATCHES_MAX: usize = 128;

struct Batch {
    rows: RecordBatch,
    /// The result of a `FETCH` shares it, and may outlive the cursor.
    memory: Rc<Charge>,
}

pub(super) struct Cursor {
    execution: Execution,
    /// The columns that clients get. Those of `execution` end with the hidden ones that identify the rows.
    columns: Arc<[ResultColumn]>,
    /// The rows of tables that it is on, for `WHERE CURRENT OF`.
    current: Arc<CursorPosition>,
    /// Makes the transaction record what becomes of the rows of these tables.
    followed: Option<Rc<Followed>>,
    /// Rows that come before those of `execution`. A portal had not sent them yet when it became this cursor.
    unread: Option<RecordBatch>,
    /// For its rows, unless it is held.
    account: Arc<MemoryAccount>,
    /// The memory charged for the cursor's statement.
    _memory: Charge,
    _paused: Option<Paused>,
    _listing: Listing,
    /// Rows that were read and may be asked for again. The first has this number.
    batches: VecDeque<Batch>,
    first: u64,
    /// Rows that were read, and whether there are no more.
    read: u64,
    is_complete: bool,
    /// The row that it stands on, from 1 on; 0 before the first, one more than there are behind the last.
    position: u64,
    /// Set by `SCROLL` or `NO SCROLL`.
    scrolls: Option<bool>,
    is_held: bool,
    is_binary: bool,
    /// Whether trusted code of a restricted session has opened it, and has not given it to the client.
    is_private: bool,
    /// The statement that has declared it, until its transaction has committed.
    declared_in: Option<CommandNumber>,
}

/// Rows that a FETCH gives: from one to another, which comes first when it goes backward.
enum Span {
    None,
    Up(u64, u64),
    Down(u64, u64),
}

impl Cursor {
    /// Reads until this row is known, or that there is none. `None`: all of them.
    async fn read_to(
        &mut self,
        row: Option<u64>,
        session: &mut Session,
        deadline: &Deadline,
    ) -> Result<()> {
        while !self.is_complete && row.is_none_or(|row| self.read < row) {
            if self.execution.is_suspended() && !self.execution.has_demanded_rows() {
                let rows = row.map_or(u64::MAX, |row| row - self.read);
                session.demand(&mut self.execution, rows, deadline).await?;
            }
            let next = match self.unread.take() {
                Some(rows) => Some(rows),
                None => deadline.guard(self.execution.next()).await??,
            };
            let Some(rows) = next else {
                self.is_complete = true;
                break;
            };
            let bytes = self.execution.kept_bytes(&rows);
            let memory = if self.is_held || session.principal().is_restricted() {
                session.keep(bytes)?
            } else {
                let mut memory = Charge::new(self.account.clone());
                memory.add(bytes)?;
                memory
            };
            self.read += rows.num_rows() as u64;
            self.batches.push_back(Batch {
                rows,
                memory: Rc::new(memory),
            });
        }
        Ok(())
    }

    fn stands_on_row(&self) -> bool {
        self.position > 0 && self.position <= self.read
    }

    /// Goes on, and says which rows are on the way.
    async fn go(
        &mut self,
        direction: Direction,
        session: &mut Session,
        deadline: &Deadline,
    ) -> Result<Span> {
        match direction {
            Direction::Forward(Some(0)) | Direction::Relative(0) => {
                return Ok(if self.stands_on_row() {
                    Span::Up(self.position, self.position)
                } else {
                    Span::None
                });
            }
            Direction::Forward(count) => {
                let from = self.position + 1;
                let to = count.map(|count| self.position.saturating_add(count));
                self.read_to(to, session, deadline).await?;
                let last = to.map_or(self.read, |to| to.min(self.read));
                self.position = match to {
                    Some(to) if to <= self.read => to,
                    _ => self.read + 1,
                };
                return Ok(if from <= last {
                    Span::Up(from, last)
                } else {
                    Span::None
                });
            }
            Direction::Backward(count) => {
                let from = self.position.saturating_sub(1);
                let to = count.map_or(0, |count| self.position.saturating_sub(count));
                self.check_scrolls(to)?;
                self.position = to;
                return Ok(if from == 0 {
                    Span::None
                } else {
                    Span::Down(from, to.max(1))
                });
            }
            Direction::Absolute(_) | Direction::Relative(_) => {}
        }
        let to = match direction {
            Direction::Absolute(row) if row < 0 => {
                self.read_to(None, session, deadline).await?;
                (self.read + 1).saturating_sub(row.unsigned_abs())
            }
            Direction::Absolute(row) => row as u64,
            Direction::Relative(rows) => self.position.saturating_add_signed(rows),
            Direction::Forward(_) | Direction::Backward(_) => self.position,
        };
        if to < self.position {
            self.check_scrolls(to)?;
        }
        self.read_to(Some(to), session, deadline).await?;
        self.position = to.min(self.read + 1);
        Ok(if self.stands_on_row() {
            Span::Up(to, to)
        } else {
            Span::None
        })
    }

    /// Fails with 55000 unless it can go back to the position `to`.
    fn check_scrolls(&self, to: u64) -> Result<()> {
        if self.scrolls.unwrap_or(to.max(1) >= self.first) {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                "cursor can only scan forward",
            )
            .with_hint("Declare it with SCROLL option to enable backward scan."))
        }
    }

    /// The rows from one to another.
    fn rows(&self, from: u64, to: u64) -> Vec<RecordBatch> {
        let (mut first, mut found) = (self.first, Vec::new());
        for batch in &self.batches {
            let rows = batch.rows.num_rows() as u64;
            let (begin, end) = (from.max(first), (to + 1).min(first + rows));
            if begin < end {
                let at = (begin - first) as usize;
                found.push(batch.rows.slice(at, (end - begin) as usize));
            }
            first += rows;
        }
        found
    }

    /// Records which rows of tables it is on now.
    fn note_position(&mut self) -> Result<()> {
        if self.current.rows.is_empty() {
            return Ok(());
        }
        let row = self
            .stands_on_row()
            .then(|| self.rows(self.position, self.position).pop())
            .flatten();
        let value = |at: usize, of: DataType| {
            row.as_ref()
                .map_or(Ok(Value::Null), |row| value_at(row.column(at), 0, &of))
        };
        let rows = self
            .current
            .rows
            .iter()
            .zip((self.columns.len()..).step_by(3));
        let rows = rows.map(|(before, at)| {
            Ok(CursorRow {
                table: before.table,
                key: value(at, DataType::Bytea)?,
                stored_in: value(at + 1, DataType::Int8)?,
                state: match value(at + 2, DataType::Int8)? {
                    Value::Int8(id) => RowState::Read(id),
                    _ => RowState::Deleted,
                },
                may_have_left: before.may_have_left.clone(),
            })
        });
        let (name, rows) = (self.current.name.clone(), rows.collect::<Result<_>>()?);
        self.current = Arc::new(CursorPosition { name, rows });
        Ok(())
    }

    /// Forgets which rows of tables it is on, because they cannot be followed beyond its transaction.
    fn stop_following(&mut self, name: &str) {
        self.followed = None;
        self.current = Arc::new(CursorPosition {
            name: name.into(),
            rows: Vec::new(),
        });
    }

    /// Removes the hidden columns from its rows.
    fn shown(&self, rows: Vec<RecordBatch>) -> Result<Vec<RecordBatch>> {
        let columns: Vec<usize> = (0..self.columns.len()).collect();
        rows.iter()
            .map(|batch| batch.project(&columns).map_err(arrow_failure))
            .collect()
    }

    /// Lets go of what it cannot come back to.
    fn forget(&mut self) {
        let most = match self.scrolls {
            Some(true) => return,
            Some(false) => 0,
            None => PASSED_BATCHES_MAX,
        };
        let (mut end, mut passed, mut bytes) = (self.first, 0, 0);
        for batch in &self.batches {
            end += batch.rows.num_rows() as u64;
            if end > self.position {
                break;
            }
            passed += 1;
            bytes += batch.memory.bytes();
        }
        while (passed > most || bytes > PASSED_BYTES_MAX)
            && let Some(batch) = self.batches.pop_front()
        {
            self.first += batch.rows.num_rows() as u64;
            passed -= 1;
            bytes -= batch.memory.bytes();
        }
    }
}

/// A session's cursors, named portals and named prepared statements.
#[derive(Default)]
pub(super) struct Named {
    cursors: BTreeMap<String, Cursor>,
    /// Cursors that routines have opened without a name.
    unnamed: u64,
    pub portals: Portals,
    pub statements: HashMap<String, super::prepared::NamedStatement>,
}

impl Named {
    /// Closes the session's cursors at the end of a transaction, except cursors `WITH HOLD`. On a rollback (`undoes`), it
    /// also closes the `WITH HOLD` cursors declared in this transaction.
    pub fn end_transaction(&mut self, undoes: bool) {
        self.cursors.retain(|_, cursor| {
            let is_new = cursor.declared_in.take().is_some();
            cursor.is_held && !(undoes && is_new)
        });
    }

    /// Closes the cursors that were declared in the rolled-back part of a transaction. `from` is the number of the first
    /// statement that was rolled back.
    pub fn undo(&mut self, from: CommandNumber) {
        self.cursors
            .retain(|_, cursor| cursor.declared_in.is_none_or(|at| at < from));
    }

    /// Returns the rows that the cursors are on, as `transaction` has left them.
    pub fn positions(&self, transaction: Option<&Rc<Transaction>>) -> Vec<Arc<CursorPosition>> {
        let position = |cursor: &Cursor| match (transaction, &cursor.followed) {
            (Some(transaction), Some(followed)) if transaction.moved_rows.count() > 0 => {
                let rows = cursor.current.rows.iter().cloned();
                let rows = rows.map(|row| transaction.moved_rows.locate(followed, row));
                Arc::new(CursorPosition {
                    name: cursor.current.name.clone(),
                    rows: rows.collect(),
                })
            }
            _ => cursor.current.clone(),
        };
        self.cursors.values().map(position).collect()
    }

    /// Closes the cursors that trusted code has left open in a restricted session. With `are_given` the client gets them
    /// instead.
    pub fn end_trusted_code(&mut self, are_given: bool) {
        self.cursors
            .retain(|_, cursor| !std::mem::take(&mut cursor.is_private) || are_given);
    }

    /// Returns an empty set for a call that commits by itself. Its unnamed cursors get other names than those of this set.
    pub fn for_separate_call(&self) -> Named {
        Named {
            unnamed: self.unnamed,
            ..Named::default()
        }
    }

    /// Takes over the cursors of a call that has committed by itself. They have all their rows, as every cursor of a
    /// restricted session has. `declared_in` is the calling statement. Fails with 42P03 if a name is taken.
    pub fn adopt(&mut self, of_call: Named, declared_in: Option<CommandNumber>) -> Result<()> {
        self.unnamed = of_call.unnamed;
        for (name, mut cursor) in of_call.cursors {
            if declared_in.is_none() && !cursor.is_held {
                continue;
            }
            self.check_new(&name)?;
            cursor.declared_in = declared_in;
            cursor.stop_following(&name);
            self.cursors.insert(name, cursor);
        }
        Ok(())
    }

    /// Fails with 42P03 if a cursor or a portal has this name, and with 54000 if there is no room for another cursor.
    fn check_new(&self, name: &str) -> Result<()> {
        if self.cursors.contains_key(name) || self.portals.get(name).is_some() {
            let message = format!("cursor \"{name}\" already exists");
            return Err(Failure::new(SqlState::DuplicateCursor, message));
        }
        self.check_room()
    }

    pub fn forget_all(&mut self) {
        self.cursors.clear();
        self.statements.clear();
    }

    pub fn check_room(&self) -> Result<()> {
        if self.cursors.len() + self.statements.len() < PREPARED_PER_SESSION_MAX {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                format!("a session has at most {PREPARED_PER_SESSION_MAX} cursors and statements"),
            ))
        }
    }
}

/// Returns the rows of `batches` from the last to the first. They are copied a part at a time, as they are read.
fn reversed(
    batches: Vec<RecordBatch>,
    deadline: Deadline,
) -> LocalBoxStream<'static, Result<RecordBatch>> {
    const PART_ROWS: usize = 1024;
    let parts = batches.into_iter().rev();
    let parts = parts.flat_map(|batch| {
        Vec::from_iter(encoded::parts(&batch, PART_ROWS))
            .into_iter()
            .rev()
    });
    let reverse = move |part: RecordBatch| {
        let deadline = deadline.clone();
        async move {
            deadline.yield_now().await?;
            if part.num_columns() == 0 || part.num_rows() == 1 {
                return Ok(part);
            }
            let positions = UInt32Array::from_iter_values((0..part.num_rows() as u32).rev());
            take_record_batch(&part, &positions).map_err(arrow_failure)
        }
    };
    futures::stream::iter(parts).then(reverse).boxed_local()
}

fn no_cursor(name: &str) -> Failure {
    let message = format!("cursor \"{name}\" does not exist");
    Failure::new(SqlState::InvalidCursorName, message)
}

impl Session {
    /// Returns the result columns of the named cursor. Fails with 34000 if there is no such cursor.
    pub fn cursor_columns(&self, name: &str) -> Result<Arc<[ResultColumn]>> {
        let cursor = self.named.cursors.get(name);
        let columns = cursor.map(|cursor| cursor.columns.clone());
        let of_portal = || self.named.portals.get(name)?.statement()?.columns.clone();
        columns.or_else(of_portal).ok_or_else(|| no_cursor(name))
    }

    /// Whether a cursor or an open portal has this name.
    pub fn has_cursor(&self, name: &str) -> bool {
        self.named.cursors.contains_key(name) || self.named.portals.get(name).is_some()
    }

    /// If a portal has this name, turns it into a cursor that continues with its remaining rows.
    async fn adopt_portal(&mut self, name: &str, deadline: &Deadline) -> Result<()> {
        let Some(portal) = self.named.portals.get(name) else {
            return Ok(());
        };
        let query = portal.statement().filter(|query| query.columns.is_some());
        let (Some(query), Some(transaction)) = (query, self.transaction()) else {
            let what = "FETCH or MOVE on a portal without rows, or outside of a transaction block";
            return Err(Failure::unsupported(what));
        };
        // The query would be bound again with the privileges and policies of the routine's owner (S2).
        if self.definer.is_some() {
            return Err(Failure::unsupported(
                "FETCH or MOVE on a portal in a SECURITY DEFINER routine",
            ));
        }
        let declared_in = Some(transaction.last_command());
        let text = query.text().clone();
        let (execution, unread, position) = match portal.hand_over(name) {
            Remaining::All(parameters) => {
                let declared = self.declare(
                    (name.to_owned(), text),
                    (Some(false), false, false),
                    query,
                    &parameters,
                    deadline,
                );
                return Box::pin(declared).await.map(drop);
            }
            Remaining::Rows {
                execution,
                rest,
                sent,
            } => (*execution, rest, sent),
        };
        self.named.check_room()?;
        let details = Details::Cursor {
            is_held: false,
            is_binary: false,
            scrolls: false,
        };
        let cursor = Cursor {
            columns: execution.columns.clone().unwrap_or_else(|| [].into()),
            current: Arc::new(CursorPosition {
                name: name.into(),
                rows: Vec::new(),
            }),
            followed: None,
            execution,
            unread,
            account: Arc::new(self.worker.node.account_in(&self.kept.cursors)),
            _memory: self.keep(query.kept_bytes())?,
            _paused: Some(self.pause()?),
            _listing: self.list_object(name, text, details),
            batches: VecDeque::new(),
            first: position + 1,
            read: position,
            is_complete: false,
            position,
            scrolls: Some(false),
            is_held: false,
            is_binary: false,
            is_private: false,
            declared_in,
        };
        self.named.cursors.insert(name.to_owned(), cursor);
        Ok(())
    }

    /// Returns the query of a `DECLARE` as a statement of its own. `text` is the text of the whole `DECLARE`.
    pub(super) fn declared(text: &str, query: &sqlparser::ast::Statement) -> Result<Arc<Parsed>> {
        let query = Statement::Sql(Box::new(query.clone()));
        Ok(Arc::new(Parsed::new(parse::behind(text, "for")?, query)))
    }

    pub(super) async fn run_cursor(
        &mut self,
        prepared: &Prepared,
        statement: &CursorStatement,
        parameters: &Arc<[Value]>,
        deadline: &Deadline,
    ) -> Result<Execution> {
        match statement {
            CursorStatement::Declare {
                name,
                scrolls,
                is_held,
                is_binary,
                query,
            } => {
                let parsed = Session::declared(&prepared.parsed.text, query)?;
                let query = self.prepare_part(&parsed, prepared).await?;
                if query.writes() {
                    let message =
                        "DECLARE CURSOR must not contain data-modifying statements in WITH";
                    return Err(Failure::new(SqlState::FeatureNotSupported, message));
                }
                let named = (fold(name)?, prepared.parsed.text.clone());
                let declare = async |session: &mut Session| {
                    let kind = (*scrolls, *is_held, *is_binary);
                    session
                        .declare(named, kind, &query, parameters, deadline)
                        .await
                };
                self.atomically(*is_held && query.acts(), deadline, declare)
                    .await
            }
            CursorStatement::Fetch {
                name,
                direction,
                moves,
            } => self.fetch(&fold(name)?, *direction, *moves, deadline).await,
            CursorStatement::Close { name: None } => {
                self.named.cursors.clear();
                self.named.portals.close_all();
                Ok(Execution::done(Tag::Plain("CLOSE CURSOR ALL")))
            }
            CursorStatement::Close { name: Some(name) } => {
                self.close_cursor(&fold(name)?)?;
                Ok(Execution::done(Tag::Plain("CLOSE CURSOR")))
            }
        }
    }

    /// Closes a cursor or a named portal. Fails with 34000 if there is none of this name.
    pub fn close_cursor(&mut self, name: &str) -> Result<()> {
        if let Some(portal) = self.named.portals.get(name) {
            portal.hand_over(name);
            return Ok(());
        }
        let cursor = self.named.cursors.remove(name);
        cursor.map(drop).ok_or_else(|| no_cursor(name))
    }

    /// Generates an unused name for a cursor that a routine opens without a name.
    pub(super) fn unused_cursor_name(&mut self) -> String {
        loop {
            self.named.unnamed += 1;
            let name = format!("<unnamed portal {}>", self.named.unnamed);
            if !self.has_cursor(&name) {
                return name;
            }
        }
    }

    /// Reads all rows of a cursor into memory, so that the cursor stays open after its transaction commits or rolls back.
    pub(super) async fn hold_cursor(&mut self, name: &str, deadline: &Deadline) -> Result<()> {
        let cursor = self.named.cursors.remove(name);
        let mut cursor = cursor.ok_or_else(|| no_cursor(name))?;
        cursor.read_to(None, self, deadline).await?;
        (cursor.is_held, cursor.declared_in) = (true, None);
        cursor.stop_following(name);
        self.named.cursors.insert(name.to_owned(), cursor);
        Ok(())
    }

    /// Returns a cursor's query with the hidden columns that `WHERE CURRENT OF` needs, if it can have them.
    async fn with_row_keys(&self, query: &Rc<Prepared>) -> Result<Rc<Prepared>> {
        // The tree of a shared plan has parameters in place of literals, so its text is no key for it.
        let query = &if query.instance.is_some() {
            self.prepare_again(query).await?
        } else {
            query.clone()
        };
        let keyed = match &query.parsed.statement {
            Statement::Sql(statement) => clauses::with_row_keys(statement),
            _ => None,
        };
        let Some(keyed) = keyed else {
            return Ok(query.clone());
        };
        // No client can send a NUL, so the plan cache keeps it apart from the plain query.
        let parsed = Parsed::new(
            &format!("{}\0cursor", query.parsed.text),
            Statement::Sql(Box::new(keyed)),
        );
        self.prepare_part(&Arc::new(parsed), query).await
    }

    /// Runs `DECLARE`, which opens a cursor over `query`. `text` is the statement that `pg_cursors` shows.
    pub(super) async fn declare(
        &mut self,
        (name, text): (String, Arc<str>),
        (scrolls, is_held, is_binary): (Option<bool>, bool, bool),
        query: &Rc<Prepared>,
        parameters: &Arc<[Value]>,
        deadline: &Deadline,
    ) -> Result<Execution> {
        if self.transaction().is_none() && !is_held {
            return Err(Failure::new(
                SqlState::NoActiveTransaction,
                "DECLARE CURSOR can only be used in transaction blocks",
            ));
        }
        self.named.check_new(&name)?;
        let query = &if is_held || query.writes() {
            query.clone()
        } else {
            self.with_row_keys(query).await?
        };
        let paused = (!is_held).then(|| self.pause()).transpose()?;
        // The time for a statement is that of each FETCH.
        let own = Deadline {
            deadline_ns: None,
            pool: Some(if is_held {
                self.kept.statements.clone()
            } else {
                self.kept.cursors.clone()
            }),
            ..deadline.clone()
        };
        let (account, memory) = (
            own.account(&self.worker.node),
            self.keep(query.kept_bytes() + text.len())?,
        );
        if !is_held {
            self.suspend_next(query, false);
        }
        let locks = matches!(&query.kind, Kind::Bound(bound) if bound.locks_rows());
        let unlocked = self.transaction().filter(|_| !is_held && !locks);
        let may_have_left = unlocked.and_then(|own| departure_test(own));
        let run = self.run_counted(query, parameters, own);
        let execution = deadline.guard(run).await??;
        let all = execution.columns.as_deref().unwrap_or_default();
        let tables = nodedb_query::cursor_tables(all);
        let columns: Arc<[ResultColumn]> = all[..all.len() - 3 * tables.len()].into();
        let transaction = self.transaction().filter(|_| !tables.is_empty());
        let followed = transaction.map(|own| own.moved_rows.follow(tables.clone()));
        let rows = tables.into_iter().map(|table| CursorRow {
            table,
            key: Value::Null,
            stored_in: Value::Null,
            state: RowState::Deleted,
            may_have_left: may_have_left.clone(),
        });
        let current = Arc::new(CursorPosition {
            name: name.as_str().into(),
            rows: rows.collect(),
        });
        let mut cursor = Cursor {
            execution,
            columns,
            current,
            followed,
            unread: None,
            account,
            _memory: memory,
            _paused: paused,
            _listing: self.list_object(
                &name,
                text,
                Details::Cursor {
                    is_held,
                    is_binary,
                    scrolls: scrolls == Some(true),
                },
            ),
            batches: VecDeque::new(),
            first: 1,
            read: 0,
            is_complete: false,
            position: 0,
            scrolls,
            is_held,
            is_binary,
            is_private: super::end_user::is_in_trusted_code(self),
            declared_in: self
                .transaction()
                .map(|transaction| transaction.last_command()),
        };
        // A paused query computes ahead of its reader, with no timeout and no slot of a budget.
        if is_held || self.principal().is_restricted() {
            cursor.read_to(None, self, deadline).await?;
        }
        self.named.cursors.insert(name, cursor);
        Ok(Execution::done(Tag::Plain("DECLARE CURSOR")))
    }

    pub(super) async fn fetch(
        &mut self,
        name: &str,
        direction: Direction,
        moves: bool,
        deadline: &Deadline,
    ) -> Result<Execution> {
        self.adopt_portal(name, deadline).await?;
        let mut cursor = self
            .named
            .cursors
            .remove(name)
            .ok_or_else(|| no_cursor(name))?;
        let gone = cursor.go(direction, self, deadline).await;
        let answer = gone.and_then(|span| {
            cursor.note_position()?;
            let (first, last) = match span {
                Span::None => (1, 0),
                Span::Up(first, last) | Span::Down(last, first) => (first, last),
            };
            if moves {
                return Ok(Execution::done(Tag::Changed("MOVE", last + 1 - first)));
            }
            let (columns, tag) = (cursor.columns.clone(), Tag::Rows("FETCH"));
            let rows = cursor.shown(cursor.rows(first, last))?;
            let mut execution = match span {
                Span::Down(..) if first < last => {
                    let rows = reversed(rows, deadline.clone());
                    Execution::streaming(columns, tag, deadline.clone(), rows)
                }
                _ => Execution::ready(columns, tag, rows)
                    .until(self.principal().is_restricted().then(|| deadline.clone())),
            };
            execution.is_binary = cursor.is_binary;
            let memory = cursor.batches.iter().map(|batch| batch.memory.clone());
            Ok(execution.sharing(memory.collect()))
        });
        cursor.forget();
        self.named.cursors.insert(name.to_owned(), cursor);
        answer
    }
}
