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

/// The name of a `DO` block in the context of failures.
pub const ANONYMOUS: &str = "inline_code_block";

/// The variables of a trigger function. They have the first slots, in this order.
#[rustfmt::skip]
pub const TRIGGER_VARIABLES: [&str; 12] = [
    "new", "old", "tg_name", "tg_when", "tg_level", "tg_op", "tg_relid", "tg_relname", "tg_table_name",
    "tg_table_schema", "tg_nargs", "tg_argv",
];

/// What the parser must know of the routine that a body belongs to.
pub struct Signature<'a> {
    pub name: &'a str,
    /// The names of all parameters, which may be empty. They have the first slots.
    pub parameters: Vec<&'a str>,
    pub has_outputs: bool,
    /// The result is polymorphic, so `$0` is a variable of its type. It has the slot after the parameters.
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
    /// That of a `DO` block.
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

/// A parsed body.
#[derive(Default)]
pub struct Body {
    pub variables: Vec<Declaration>,
    pub steps: Vec<Step>,
    pub sql: Vec<Embedded>,
    names: Vec<Name>,
    /// The slot of `FOUND`.
    pub found: Slot,
    /// The word behind `#variable_conflict`.
    pub variable_conflict: Option<&'static str>,
    pub print_strict_params: Option<bool>,
    /// Some `FETCH` or `MOVE` may go backward.
    pub scrolls: bool,
}

pub struct Declaration {
    pub name: Arc<str>,
    pub line: u32,
    pub data_type: Type,
    pub is_constant: bool,
    pub is_not_null: bool,
    /// Set for a cursor that is declared with its query.
    pub cursor: Option<BoundCursor>,
}

/// The type of a variable.
pub enum Type {
    /// The type of a parameter or a trigger variable, which depends on the call.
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
    /// The operand of a `CASE` statement, which has the type of its value.
    Operand,
}

#[derive(Clone)]
pub struct BoundCursor {
    pub parameters: Vec<Slot>,
    pub query: SqlId,
    /// Whether `SCROLL` or `NO SCROLL` is written.
    pub scrolls: Option<bool>,
}

/// A name of a variable.
pub struct Name {
    /// Of its block or loop.
    pub label: Option<Arc<str>>,
    pub name: Arc<str>,
    pub slot: Slot,
    /// The name that was declared before it, in the same scope or in one around it.
    outer: Option<usize>,
}

/// A statement of SQL. An expression is a `SELECT` of it.
pub struct Embedded {
    /// A statement that is valid and not supported fails only when it is reached.
    pub parsed: Result<Arc<Parsed>>,
    /// The innermost name in scope.
    scope: Option<usize>,
}

pub struct Step {
    pub line: u32,
    /// The kind of statement, as the context of a failure names it.
    pub what: &'static str,
    pub action: Action,
}

/// The `what` of the steps that give variables their first values.
pub const INITIALIZATION: &str = "statement block local variable initialization";

pub enum Action {
    /// Gives a variable its default, or NULL.
    Initialize(Slot, Option<SqlId>),
    Assign(Target, SqlId),
    /// Ends the loops and blocks above this height of the stack, and goes on at a step.
    Jump {
        height: usize,
        to: usize,
    },
    JumpUnless {
        condition: SqlId,
        to: usize,
    },
    CaseNotFound,
    /// Pushes a loop.
    Loop(Box<Iteration>),
    /// Assigns the next item of the innermost loop, or goes on at `end`.
    Next {
        targets: Vec<Target>,
        end: usize,
    },
    /// Pushes a block with handlers.
    Try(Box<Handlers>),
    Run {
        statement: Rows,
        into: Option<IntoClause>,
    },
    Perform(SqlId),
    /// `CALL` or `DO`, with the variable that each written argument is, if it is one.
    Call(SqlId, Vec<Option<Target>>),
    Return(Option<Operand>),
    ReturnNext(Option<Operand>),
    ReturnQuery(Rows),
    /// The end of a function that must return a value.
    MissingReturn,
    Raise(Box<Raise>),
    /// `RAISE` alone.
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

/// A variable, or a part of one, that gets a value.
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

/// What `RETURN` returns.
#[derive(Clone, Copy)]
pub enum Operand {
    Variable(Slot),
    Expression(SqlId),
}

/// A statement that may give rows.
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
    /// Over a bound cursor, whose parameters are assigned already.
    Cursor(Slot),
    Elements {
        array: SqlId,
        slice: u32,
    },
}

#[derive(Default)]
pub struct Handlers {
    pub list: Vec<Handler>,
    /// The slots of `SQLSTATE` and `SQLERRM`.
    pub sqlstate: Slot,
    pub message: Slot,
}

pub struct Handler {
    /// SQLSTATEs, of which those that end with `000` stand for their class. `None` is `OTHERS`.
    pub conditions: Vec<Option<String>>,
    pub start: usize,
}

#[derive(Default)]
pub struct Raise {
    /// `None`: an exception.
    pub level: Option<Level>,
    /// The condition as it is written, and its SQLSTATE.
    pub condition: Option<(String, String)>,
    /// The parts of the message before, between and after its arguments. Empty if there is no message.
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

/// Where a cursor goes.
#[derive(Clone, Copy)]
pub enum Direction {
    Fixed(crate::statement::cursor::Direction),
    Absolute(SqlId),
    Relative(SqlId),
    Forward(SqlId),
    Backward(SqlId),
}

impl Body {
    /// How many rows of a statement its `INTO` clause reads, if it has one.
    pub fn rows_read(&self, id: SqlId) -> Option<u8> {
        self.steps.iter().find_map(|step| match &step.action {
            Action::Run {
                statement: Rows::Static(own),
                into: Some(into),
            } if *own == id => Some(1 + u8::from(into.is_strict)),
            _ => None,
        })
    }

    /// The names that a statement of SQL can use, the innermost first.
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

/// Parses a body. Failures are PostgreSQL's; their context names the line.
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

/// The context of a failure that is found before a routine runs.
pub fn compilation_context(name: &str, line: u32) -> String {
    format!("compilation of PL/pgSQL function \"{name}\" near line {line}")
}
