//! The loop over the steps of a body, with the stack of its loops and exception blocks.
//!
//! It looks at the clock after a fixed amount of work. So an endless loop yields the worker to other sessions, and ends
//! on a cancel or at the deadline.
//!
//! A block with handlers is a savepoint. No handler catches a cancel, or a conflict after which the server runs the
//! statement again.

use std::cell::Cell;
use std::rc::Rc;

use nodedb_bridge::budget::account::Charge;
use nodedb_sql::plpgsql::{Action, Handlers, Iteration, Operand, Slot, SqlId, Target};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::value::Array;
use nodedb_types::value::Dimension;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::compiled::{Compiled, VariableType};
use super::cursor::RowReader;
use super::frame::{Content, Frame, Row, with_blanks};
use super::result::Output;
use crate::session::Session;

/// Work between two looks at the clock. A step counts 1, and an expression that may take long [`HEAVY_WORK`].
const WORK_PER_CHECK: u32 = 128;
pub(super) const HEAVY_WORK: u32 = 32;
/// A failure up to this size is caught also when the statement has no memory left.
const UNCHARGED_FAILURE_BYTES_MAX: usize = 2048;

/// The interpreter state for one call of a PL/pgSQL routine.
pub(super) struct Machine<'a> {
    pub session: &'a mut Session,
    pub code: &'a Compiled,
    pub frame: Frame<'a>,
    pub deadline: Deadline,
    pub stack: Vec<Control<'a>>,
    /// The program counter: the index of the PL/pgSQL step that is being executed. It is shared so that routines called
    /// from here can show this position in the `CONTEXT` of their errors.
    pub at: Rc<Cell<usize>>,
    pub work: u32,
    /// The row count of the last statement, for `GET DIAGNOSTICS`.
    pub row_count: u64,
    pub may_commit: bool,
    /// The call's result, while it is being built. `None` in a `DO` block and in a trigger function.
    pub output: Option<Output<'a>>,
}

/// A loop or a block that is running.
pub(super) enum Control<'a> {
    Loop {
        items: Items,
        has_run: bool,
    },
    /// A block with exception handlers, and the name of its savepoint.
    Try(&'a Handlers, String),
    /// A running exception handler, with the error that it has caught.
    Handler {
        failure: Failure,
        _memory: Charge,
    },
}

/// The remaining items of a running loop.
pub(super) enum Items {
    Range {
        next: i64,
        last: i64,
        step: i64,
    },
    Rows(Box<RowReader>),
    /// The rows of a cursor. If `was_unnamed`, the cursor variable is reset to NULL after the loop.
    Cursor {
        name: String,
        slot: Slot,
        was_unnamed: bool,
    },
    Elements {
        array: Array,
        next: usize,
        /// The `SLICE` value of a `FOREACH` loop: the number of array dimensions in each item. With 0, the items are single
        /// elements.
        slice: usize,
        _memory: Charge,
    },
}

/// What follows a step.
enum Flow {
    Next,
    To(usize),
    Return(Option<Box<Content>>),
}

fn null_not_allowed(message: &str) -> Failure {
    Failure::new(SqlState::NullValueNotAllowed, message)
}

/// Whether a condition of a handler applies to a SQLSTATE.
fn applies(condition: Option<&str>, sqlstate: &str) -> bool {
    match condition {
        None => ![SqlState::QueryCanceled, SqlState::AssertFailure]
            .map(SqlState::code)
            .contains(&sqlstate),
        Some(code) => code == sqlstate || (code.ends_with("000") && code[..2] == sqlstate[..2]),
    }
}

impl<'a> Machine<'a> {
    /// Creates the interpreter for one call of a PL/pgSQL routine. The caller must first call [`Session::enter_routine`].
    pub fn new(
        session: &'a mut Session,
        code: &'a Rc<Compiled>,
        may_commit: bool,
    ) -> Result<Machine<'a>> {
        let at = Rc::new(Cell::new(0));
        let (own, step) = (code.clone(), at.clone());
        session
            .inner
            .set_position(Rc::new(move || own.context(step.get())));
        Ok(Machine {
            frame: Frame::new(code, Charge::new(session.inner.account()?)),
            deadline: session.deadline(),
            session,
            code,
            stack: Vec::new(),
            at,
            work: 0,
            row_count: 0,
            may_commit,
            output: None,
        })
    }

    /// Runs the PL/pgSQL body until it returns. The result is the value that was given to `RETURN`, if any.
    pub async fn run(&mut self) -> Result<Option<Content>> {
        let (code, mut at) = (self.code, 0);
        loop {
            self.at.set(at);
            let action = &code.body.steps[at].action;
            at = match self.step(action).await {
                Ok(Flow::Next) => at + 1,
                Ok(Flow::To(step)) => step,
                Ok(Flow::Return(operand)) => return Ok(operand.map(|operand| *operand)),
                Err(failure) => {
                    // A failure that is raised again keeps the context of its origin.
                    let is_again = matches!(action, Action::Reraise) && self.handled().is_some();
                    let failure = if is_again {
                        failure
                    } else {
                        failure.with_context(code.context(at))
                    };
                    Box::pin(self.catch(failure)).await?
                }
            };
        }
    }

    /// The frequent steps. The others are on the heap, so that this future stays small.
    #[inline]
    async fn step(&mut self, action: &'a Action) -> Result<Flow> {
        self.work += 1;
        if self.work >= WORK_PER_CHECK {
            self.work = 0;
            self.session.pace(&self.deadline).await?;
        }
        match action {
            Action::Assign(target, id) => {
                let (value, data_type) = self.evaluate(*id).await?;
                match self.code.types[target.slot] {
                    VariableType::Operand => {
                        self.frame.set_operand(target.slot, value, data_type)?
                    }
                    _ => self.assign(target, with_blanks(value, data_type)?).await?,
                }
                Ok(Flow::Next)
            }
            Action::JumpUnless { condition, to } => Ok(if self.holds(*condition).await? {
                Flow::Next
            } else {
                Flow::To(*to)
            }),
            Action::Jump { height, to } => {
                if self.stack.len() > *height {
                    self.unwind(*height)?;
                }
                Ok(Flow::To(*to))
            }
            Action::Next { targets, end } => {
                let has_item = match self.stack.last_mut() {
                    Some(Control::Loop {
                        items: Items::Range { next, last, step },
                        has_run,
                    }) => {
                        let is_within = if *step > 0 {
                            next <= last
                        } else {
                            next >= last
                        };
                        if is_within {
                            let value = Value::Int4(*next as i32);
                            (*next, *has_run) = (*next + *step, true);
                            self.frame
                                .set(targets[0].slot, value, self.session.style())?;
                        }
                        is_within
                    }
                    _ => Box::pin(self.next_item(targets)).await?,
                };
                if has_item {
                    return Ok(Flow::Next);
                }
                self.unwind(self.stack.len() - 1)?;
                Ok(Flow::To(*end))
            }
            Action::Return(operand) => {
                let operand = match operand {
                    Some(operand) => Some(Box::new(self.operand(*operand).await?)),
                    None => None,
                };
                self.unwind(0)?;
                Ok(Flow::Return(operand))
            }
            other => {
                self.work += HEAVY_WORK;
                Box::pin(self.other_step(other)).await.map(|()| Flow::Next)
            }
        }
    }

    async fn other_step(&mut self, action: &'a Action) -> Result<()> {
        match action {
            Action::Initialize(slot, default) => self.initialize(*slot, *default).await,
            Action::Loop(iteration) => {
                let items = self.items(iteration).await?;
                self.stack.push(Control::Loop {
                    items,
                    has_run: false,
                });
                Ok(())
            }
            Action::Try(handlers) => {
                let name = self.session.inner.savepoint_name();
                self.session.savepoint(&name)?;
                self.stack.push(Control::Try(handlers, name));
                Ok(())
            }
            Action::Run { statement, into } => self.run_statement(statement, into.as_ref()).await,
            Action::Perform(id) => self.perform(*id).await,
            Action::Call(id, arguments) => self.call(*id, arguments).await,
            Action::Raise(raise) => self.raise(raise).await,
            Action::Reraise => Err(self.handled().cloned().unwrap_or_else(|| {
                let message =
                    "RAISE without parameters cannot be used outside an exception handler";
                Failure::new(SqlState::NoActiveHandler, message)
            })),
            Action::Assert(condition, message) => self.assert(*condition, *message).await,
            Action::Diagnostics { is_stacked, items } => self.diagnostics(*is_stacked, items).await,
            Action::Open {
                cursor,
                query,
                scrolls,
            } => self.open(*cursor, query, *scrolls).await.map(drop),
            Action::Fetch {
                cursor,
                direction,
                targets,
            } => self.fetch(*cursor, *direction, targets).await,
            Action::Close(cursor) => self.close(*cursor),
            Action::EndTransaction { commits, chain } => {
                self.end_transaction(*commits, *chain).await
            }
            Action::CaseNotFound => Err(Failure::new(SqlState::CaseNotFound, "case not found")
                .with_hint("CASE statement is missing ELSE part.")),
            Action::MissingReturn => {
                let message = "control reached end of function without RETURN";
                Err(Failure::new(SqlState::NoReturnStatement, message))
            }
            Action::ReturnNext(operand) => self.return_next(*operand).await,
            Action::ReturnQuery(query) => self.return_query(query).await,
            Action::Assign(..)
            | Action::Jump { .. }
            | Action::JumpUnless { .. }
            | Action::Next { .. }
            | Action::Return(_) => Err(Failure::internal("a step in the wrong place")),
        }
    }

    pub async fn operand(&mut self, operand: Operand) -> Result<Content> {
        match operand {
            Operand::Variable(slot) => match self.frame.get(slot).clone() {
                Content::Scalar(value) => {
                    with_blanks(value, self.frame.type_of(slot)).map(Content::Scalar)
                }
                other => Ok(other),
            },
            Operand::Expression(id) => self.value(id).await.map(Content::Scalar),
        }
    }

    async fn initialize(&mut self, slot: Slot, default: Option<SqlId>) -> Result<()> {
        let variable = &self.code.body.variables[slot];
        let value = match self.optional(default).await? {
            None if variable.cursor.is_some() => Value::Text(variable.name.to_string()),
            value => value.unwrap_or(Value::Null),
        };
        let path = Vec::new();
        self.assign(&Target { slot, path }, value).await
    }

    /// Begins a loop.
    async fn items(&mut self, iteration: &Iteration) -> Result<Items> {
        match iteration {
            Iteration::Range {
                from,
                to,
                step,
                is_reverse,
            } => {
                let next = self
                    .integer(*from, "lower bound of FOR loop cannot be null")
                    .await?;
                let last = self
                    .integer(*to, "upper bound of FOR loop cannot be null")
                    .await?;
                let step = match step {
                    Some(step) => {
                        self.integer(*step, "BY value of FOR loop cannot be null")
                            .await?
                    }
                    None => 1,
                };
                if step <= 0 {
                    let message = "BY value of FOR loop must be greater than zero";
                    return Err(Failure::new(SqlState::InvalidParameterValue, message));
                }
                let step = if *is_reverse { -step } else { step };
                Ok(Items::Range { next, last, step })
            }
            Iteration::Rows(query) => self.loop_rows(query).await,
            Iteration::Cursor(slot) => self.loop_cursor(*slot).await,
            Iteration::Elements { array, slice } => self.elements(*array, *slice).await,
        }
    }

    /// Evaluates an expression as an `integer`. Fails with the message `if_null` if the value is NULL.
    pub async fn integer(&mut self, id: SqlId, if_null: &str) -> Result<i64> {
        match nodedb_expr::expr::simple::assigned(
            self.value(id).await?,
            &DataType::Int4,
            self.session.style(),
        )? {
            Value::Int4(number) => Ok(number.into()),
            _ => Err(null_not_allowed(if_null)),
        }
    }

    async fn elements(&mut self, id: SqlId, slice: u32) -> Result<Items> {
        let array = match self.evaluate(id).await? {
            (Value::Array(array), _) => array,
            (Value::Null, _) => {
                return Err(null_not_allowed("FOREACH expression must not be null"));
            }
            (_, data_type) => {
                let message = format!(
                    "FOREACH expression must yield an array, not type {}",
                    data_type.plain_name()
                );
                return Err(Failure::new(SqlState::DatatypeMismatch, message));
            }
        };
        let dimensions = array.dimensions().len() as u32;
        if slice > dimensions {
            let message =
                format!("slice dimension ({slice}) is out of the valid range 0..{dimensions}");
            return Err(Failure::new(SqlState::ArraySubscriptError, message));
        }
        let is_array = match &self.code.body.steps[self.at.get() + 1].action {
            Action::Next { targets, .. } => matches!(
                self.code.types[targets[0].slot],
                VariableType::Scalar(DataType::Array(_))
            ),
            _ => false,
        };
        let message = match (slice > 0, is_array) {
            (true, false) => "FOREACH ... SLICE loop variable must be of an array type",
            (false, true) => "FOREACH loop variable must not be of an array type",
            _ => {
                let mut memory = Charge::new(self.session.inner.account()?);
                memory.add(array.bytes().len())?;
                return Ok(Items::Elements {
                    array,
                    next: 0,
                    slice: slice as usize,
                    _memory: memory,
                });
            }
        };
        Err(Failure::new(SqlState::DatatypeMismatch, message))
    }

    /// Assigns the next item of the innermost loop. False at its end.
    async fn next_item(&mut self, targets: &[Target]) -> Result<bool> {
        self.work += HEAVY_WORK / 4;
        let Some(Control::Loop { items, has_run }) = self.stack.last_mut() else {
            return Err(Failure::internal("the next item of no loop"));
        };
        let row = match items {
            Items::Elements {
                array, next, slice, ..
            } => {
                if *next >= array.len() {
                    return Ok(false);
                }
                let all = array.dimensions();
                let inner = &all[all.len() - *slice..];
                let start = *next;
                *next += Dimension::elements(inner)?.max(1);
                let element = match inner {
                    [] => with_blanks(array.get(start)?, array.element().into())?,
                    _ => {
                        let items = (start..*next)
                            .map(|at| array.get(at))
                            .collect::<Result<Vec<_>>>()?;
                        Value::Array(Array::shaped(array.element(), inner, &items)?)
                    }
                };
                *has_run = true;
                if let [only] = targets {
                    return self.assign(only, element).await.map(|()| true);
                }
                Row::of_value(element)?
            }
            Items::Rows(reader) => reader.next_of_loop(self.session, &self.deadline).await?,
            Items::Cursor { name, .. } => {
                RowReader::fetch_next(self.session, name, &self.deadline).await?
            }
            Items::Range { .. } => return Err(Failure::internal("a range in the wrong place")),
        };
        let has_item = row.values.is_some();
        // The targets keep the last row. Without any row they become NULL.
        let assigns = has_item || !*has_run;
        *has_run |= has_item;
        if assigns {
            self.assign_row(targets, row).await?;
        }
        Ok(has_item)
    }

    /// Ends the loops and blocks above a height of the stack, without a failure.
    fn unwind(&mut self, height: usize) -> Result<()> {
        while self.stack.len() > height {
            match self.stack.pop() {
                Some(Control::Loop { items, has_run }) => {
                    self.end_loop(items)?;
                    self.frame.set_found(has_run);
                }
                Some(Control::Try(_, savepoint)) => self.session.release_savepoint(&savepoint)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn end_loop(&mut self, items: Items) -> Result<()> {
        let Items::Cursor {
            name,
            slot,
            was_unnamed,
        } = items
        else {
            return Ok(());
        };
        // The body may have closed it, or a rollback.
        let _ = self.session.close_cursor(&name);
        if was_unnamed {
            self.frame.set(slot, Value::Null, self.session.style())
        } else {
            Ok(())
        }
    }

    /// Returns the error that the innermost running exception handler has caught, if any.
    pub fn handled(&self) -> Option<&Failure> {
        self.stack.iter().rev().find_map(|control| match control {
            Control::Handler { failure, .. } => Some(failure),
            _ => None,
        })
    }

    /// Leaves blocks until one has a handler for the failure, undoes that block, and returns the handler's first step.
    async fn catch(&mut self, failure: Failure) -> Result<usize> {
        let is_stopped =
            failure.code() == SqlState::QueryCanceled || self.deadline.check().is_err();
        let may_catch = !failure.retry() && !is_stopped;
        while let Some(control) = self.stack.pop() {
            let (handlers, savepoint) = match control {
                Control::Try(handlers, savepoint) => (handlers, savepoint),
                Control::Loop { items, .. } => {
                    self.end_loop(items)?;
                    continue;
                }
                Control::Handler { .. } => continue,
            };
            let found = handlers.list.iter().filter(|_| may_catch).find(|handler| {
                let mut conditions = handler.conditions.iter();
                conditions.any(|condition| applies(condition.as_deref(), failure.sqlstate()))
            });
            if found.is_some() {
                self.session.roll_back_to(&savepoint).await?;
                self.frame.invalidate();
            }
            self.session.release_savepoint(&savepoint)?;
            if let Some(handler) = found {
                let style = self.session.style();
                self.frame
                    .set(handlers.sqlstate, failure.sqlstate().into(), style)?;
                self.frame
                    .set(handlers.message, failure.message().into(), style)?;
                let mut memory = Charge::new(self.session.inner.account()?);
                if failure.bytes() > UNCHARGED_FAILURE_BYTES_MAX {
                    memory.add(failure.bytes())?;
                }
                self.stack.push(Control::Handler {
                    failure,
                    _memory: memory,
                });
                self.work += HEAVY_WORK;
                return Ok(handler.start);
            }
        }
        match self.deadline.check() {
            Err(why) if failure.code() != why.code() => Err(why),
            _ => Err(failure),
        }
    }

    async fn end_transaction(&mut self, commits: bool, chain: bool) -> Result<()> {
        if !self.may_commit {
            let message = "invalid transaction termination";
            return Err(Failure::new(
                SqlState::InvalidTransactionTermination,
                message,
            ));
        }
        self.hold_loops().await?;
        self.frame.invalidate();
        self.session
            .end_and_begin(commits, chain, &self.deadline)
            .await
    }
}
