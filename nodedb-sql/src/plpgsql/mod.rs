//! The parser of PL/pgSQL.
//!
//! A body becomes a flat list of [`Step`]s with jumps, so its interpreter needs no recursion. Loops and blocks with
//! handlers have a state at run time, which is kept on a stack. The height of that stack is known here for each step.
//!
//! Variables are resolved to slots where they are assigned. In expressions and statements of SQL they are left to the
//! binder, which gets the names in scope ([`Body::names_in`]). Types stay as they are written.

mod block;
mod conditions;
mod control;
mod cursor;
mod reader;
mod statement;

use std::sync::Arc;

use nodedb_types::notice::Level;
use nodedb_types::{Result, budget};
use sqlparser::ast;

use crate::grammar::ParseError;
use crate::parse::Parsed;
pub use conditions::{is_sqlstate, sqlstates_of};
use reader::Reader;

/// The routine name that error contexts show for a `DO` block.
pub const ANONYMOUS: &str = "inline_code_block";

/// The names of a trigger function's special variables. They occupy the first variable slots, in this order.
#[rustfmt::skip]
pub const TRIGGER_VARIABLES: [&str; 12] = [
    "new", "old", "tg_name", "tg_when", "tg_level", "tg_op", "tg_relid", "tg_relname", "tg_table_name",
    "tg_table_schema", "tg_nargs", "tg_argv",
];

/// The name, parameters and result kind of a routine, which the parser needs to parse its body.
pub struct Signature<'a> {
    pub name: &'a str,
    /// The names of all parameters; an unnamed parameter has an empty name. The parameters occupy the first variable slots.
    pub parameters: Vec<&'a str>,
    pub has_outputs: bool,
    /// Whether the result is polymorphic, so that `$0` is a variable of the result type. `$0` has the slot after the
    /// parameters.
    pub has_result_variable: bool,
    pub returns: Returns,
}

/// The kind of a routine's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Returns {
    Void,
    Value,
    Set,
    Trigger,
    Procedure,
}

impl Signature<'_> {
    /// Returns the signature of a `DO` block.
    pub fn anonymous() -> Signature<'static> {
        Signature {
            name: ANONYMOUS,
            parameters: Vec::new(),
            has_outputs: false,
            has_result_variable: false,
            returns: Returns::Void,
        }
    }
}

/// The position of a variable in [`Body::variables`].
pub type Slot = usize;
/// The position of an expression or a statement in [`Body::sql`].
pub type SqlId = usize;

/// The parsed body of a PL/pgSQL routine.
#[derive(Default)]
pub struct Body {
    pub variables: Vec<Declaration>,
    pub steps: Vec<Step>,
    pub sql: Vec<Embedded>,
    names: Vec<Name>,
    /// The slot of `FOUND`.
    pub found: Slot,
    /// The value of the `#variable_conflict` option, if the body sets it.
    pub variable_conflict: Option<&'static str>,
    pub print_strict_params: Option<bool>,
    /// Whether any `FETCH` or `MOVE` in the body may move a cursor backward.
    pub scrolls: bool,
}

pub struct Declaration {
    pub name: Arc<str>,
    pub line: u32,
    pub data_type: Type,
    pub is_constant: bool,
    pub is_not_null: bool,
    /// The cursor's definition, if the variable is a bound cursor (one that is declared with its query).
    pub cursor: Option<BoundCursor>,
}

/// The type of a variable.
pub enum Type {
    /// The type is not declared in the body, but supplied by each call. This applies to parameters and trigger variables.
    Given,
    Known(nodedb_types::DataType),
    Named(ast::DataType),
    /// `variable%TYPE` or `record.field%TYPE`.
    OfVariable(Slot, Option<String>),
    /// `table.column%TYPE`.
    OfColumn(ast::ObjectName, String),
    /// `table%ROWTYPE`.
    RowOf(ast::ObjectName),
    Record,
    /// The type of the variable that holds a `CASE` statement's operand. It is taken from the operand's value.
    Operand,
}

#[derive(Clone)]
pub struct BoundCursor {
    pub parameters: Vec<Slot>,
    pub query: SqlId,
    /// `Some(true)` for `SCROLL`, `Some(false)` for `NO SCROLL`, and `None` if neither is written.
    pub scrolls: Option<bool>,
}

/// A name of a variable.
pub struct Name {
    /// The label of the block or loop that declares the name.
    pub label: Option<Arc<str>>,
    pub name: Arc<str>,
    pub slot: Slot,
    /// The name that was declared before it, in the same scope or in one around it.
    outer: Option<usize>,
}

/// A SQL statement embedded in a PL/pgSQL body. An expression is stored as a `SELECT` of that expression.
pub struct Embedded {
    /// The parsed statement. For valid but unsupported SQL this is an error, which is raised only when execution reaches
    /// it.
    pub parsed: Result<Arc<Parsed>>,
    /// The innermost name in scope.
    scope: Option<usize>,
}

pub struct Step {
    pub line: u32,
    /// The kind of statement, as it is shown in an error context.
    pub what: &'static str,
    pub action: Action,
}

/// The description that error contexts show (`Step::what`) for the steps that initialize variables.
pub const INITIALIZATION: &str = "statement block local variable initialization";

pub enum Action {
    /// Gives a variable its default, or NULL.
    Initialize(Slot, Option<SqlId>),
    Assign(Target, SqlId),
    /// Jumps to another step. First unwinds the run-time stack of loops and blocks to the given height.
    Jump {
        height: usize,
        to: usize,
    },
    JumpUnless {
        condition: SqlId,
        to: usize,
    },
    CaseNotFound,
    /// Starts a loop by pushing its state onto the run-time stack.
    Loop(Box<Iteration>),
    /// Assigns the next item of the innermost loop to `targets`. Jumps to the step `end` if there are no more items.
    Next {
        targets: Vec<Target>,
        end: usize,
    },
    /// Enters a block with exception handlers by pushing it onto the run-time stack.
    Try(Box<Handlers>),
    Run {
        statement: Rows,
        into: Option<IntoClause>,
    },
    Perform(SqlId),
    /// `CALL` or `DO`. The list has an entry for each argument: its variable, or `None` if the argument is not a variable.
    Call(SqlId, Vec<Option<Target>>),
    Return(Option<Operand>),
    ReturnNext(Option<Operand>),
    ReturnQuery(Rows),
    /// Marks the end of a function that must return a value. Reaching it means that no `RETURN` ran.
    MissingReturn,
    Raise(Box<Raise>),
    /// `RAISE` without arguments, which raises the current exception again.
    Reraise,
    Assert(SqlId, Option<SqlId>),
    Diagnostics {
        is_stacked: bool,
        items: Vec<(Target, Diagnostic)>,
    },
    Open {
        cursor: Slot,
        query: Rows,
        scrolls: Option<bool>,
    },
    /// `FETCH`, or `MOVE` if there are no targets.
    Fetch {
        cursor: Slot,
        direction: Direction,
        targets: Vec<Target>,
    },
    Close(Slot),
    EndTransaction {
        commits: bool,
        chain: bool,
    },
}

/// The target of an assignment: a variable or a part of one.
#[derive(Clone)]
pub struct Target {
    pub slot: Slot,
    pub path: Vec<Access>,
}

#[derive(Clone)]
pub enum Access {
    Field(String),
    Element(SqlId),
    Slice(Option<SqlId>, Option<SqlId>),
}

pub struct IntoClause {
    pub targets: Vec<Target>,
    pub is_strict: bool,
}

/// The operand of a `RETURN` statement.
#[derive(Clone, Copy)]
pub enum Operand {
    Variable(Slot),
    Expression(SqlId),
}

/// A SQL statement in a PL/pgSQL body that may return rows. It is either static or run by `EXECUTE`.
pub enum Rows {
    Static(SqlId),
    /// `EXECUTE text USING arguments`.
    Dynamic(SqlId, Vec<SqlId>),
}

pub enum Iteration {
    Range {
        from: SqlId,
        to: SqlId,
        step: Option<SqlId>,
        is_reverse: bool,
    },
    Rows(Rows),
    /// A loop over a bound cursor whose parameters are already assigned.
    Cursor(Slot),
    Elements {
        array: SqlId,
        slice: u32,
    },
}

#[derive(Default)]
pub struct Handlers {
    pub list: Vec<Handler>,
    /// The slot of the `SQLSTATE` variable. `message` is the slot of `SQLERRM`.
    pub sqlstate: Slot,
    pub message: Slot,
}

pub struct Handler {
    /// The SQLSTATEs that the handler catches. A code that ends in `000` matches its whole class, and `None` is `OTHERS`.
    pub conditions: Vec<Option<String>>,
    pub start: usize,
}

#[derive(Default)]
pub struct Raise {
    /// The level of the message. `None` raises an exception.
    pub level: Option<Level>,
    /// The error condition's name or code as it was written, and its SQLSTATE.
    pub condition: Option<(String, String)>,
    /// The literal pieces of the message's format string, split at the placeholders for its arguments. Empty if there is no
    /// message.
    pub format: Vec<String>,
    pub arguments: Vec<SqlId>,
    pub options: Vec<(RaiseOption, SqlId)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaiseOption {
    Errcode,
    Message,
    Detail,
    Hint,
    Column,
    Constraint,
    Datatype,
    Table,
    Schema,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Diagnostic {
    RowCount,
    Context,
    ExceptionContext,
    /// A field of the failure that is being handled.
    Field(RaiseOption),
}

/// The direction of a cursor's `FETCH` or `MOVE`.
#[derive(Clone, Copy)]
pub enum Direction {
    Fixed(crate::statement::cursor::Direction),
    Absolute(SqlId),
    Relative(SqlId),
    Forward(SqlId),
    Backward(SqlId),
}

impl Body {
    /// Returns the number of rows that a statement's `INTO` clause needs to read: 1, or 2 with `STRICT`. Returns `None` if
    /// there is no such clause.
    pub fn rows_read(&self, id: SqlId) -> Option<u8> {
        self.steps.iter().find_map(|step| match &step.action {
            Action::Run {
                statement: Rows::Static(own),
                into: Some(into),
            } if *own == id => Some(1 + u8::from(into.is_strict)),
            _ => None,
        })
    }

    /// Returns the variable names that are in scope for an embedded SQL statement, innermost first.
    pub fn names_in(&self, id: SqlId) -> impl Iterator<Item = &Name> {
        self.names_from(self.sql[id].scope)
    }

    fn names_from(&self, innermost: Option<usize>) -> impl Iterator<Item = &Name> {
        let name = |at: Option<usize>| at.map(|at| &self.names[at]);
        budget::ticking(std::iter::successors(name(innermost), move |inner| {
            name(inner.outer)
        }))
    }
}

/// Parses a PL/pgSQL body. Errors match PostgreSQL's, and their context names the line.
pub fn parse(source: &str, signature: &Signature<'_>) -> Result<Body> {
    crate::limits::check_length(source)?;
    budget::scope(|| {
        let in_line = |failure: nodedb_types::Failure, line: u32| {
            let context = compilation_context(signature.name, line);
            failure.without_position().with_context(context)
        };
        let mut reader = Reader::new(source, signature).map_err(|failure| in_line(failure, 1))?;
        match reader.routine() {
            Ok(()) => Ok(reader.body),
            Err(ParseError::Refused(failure)) => Err(in_line(failure, reader.line())),
            Err(ParseError::Grammar(_)) => {
                Err(in_line(reader.syntax("syntax error"), reader.line()))
            }
        }
    })
}

/// Returns the error context for a failure during the compilation of a PL/pgSQL routine.
pub fn compilation_context(name: &str, line: u32) -> String {
    format!("compilation of PL/pgSQL function \"{name}\" near line {line}")
}
