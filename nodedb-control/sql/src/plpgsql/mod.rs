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

/// The names of the predefined variables of a PL/pgSQL trigger function, such as `new` and `tg_op`. They are the first
/// entries of `Body::variables`, in this order.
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
    /// Whether the function has the PL/pgSQL variable `$0` for its result. It does if the return type is polymorphic, such
    /// as `anyelement`. In `Body::variables`, `$0` follows the parameters.
    pub has_result_variable: bool,
    pub returns: Returns,
}

/// What a PL/pgSQL routine returns, such as nothing, one value or a set of rows.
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
/// Identifies a SQL expression or statement inside a PL/pgSQL routine, by its index in [`Body::sql`].
pub type SqlId = usize;

/// The parsed body of a PL/pgSQL routine.
#[derive(Default)]
pub struct Body {
    pub variables: Vec<Declaration>,
    pub steps: Vec<Step>,
    pub sql: Vec<Embedded>,
    names: Vec<Name>,
    /// The positions in `names` of those that follow a `DECLARE`.
    declared: Vec<usize>,
    /// The index in `variables` of PL/pgSQL's `FOUND` variable, which says whether the last statement found a row.
    pub found: Slot,
    /// The routine's `#variable_conflict` option, if it has one. It decides what happens when a name could mean either a
    /// PL/pgSQL variable or a table column.
    pub variable_conflict: Option<&'static str>,
    pub print_strict_params: Option<bool>,
    /// Whether the PL/pgSQL routine has a `FETCH` or `MOVE` that may move a cursor backward.
    pub scrolls: bool,
}

pub struct Declaration {
    pub name: Arc<str>,
    pub line: u32,
    pub data_type: Type,
    /// The name in the `COLLATE` clause.
    pub collation: Option<ast::ObjectName>,
    pub is_constant: bool,
    pub is_not_null: bool,
    /// The cursor's definition, if the variable is a bound cursor (one that is declared with its query).
    pub cursor: Option<BoundCursor>,
}

/// How a PL/pgSQL variable gets its data type, for example from a type name or from `%TYPE`.
pub enum Type {
    /// The type is not declared in the body, but supplied by each call. This applies to parameters and trigger variables.
    Given,
    Known(nodedb_types::DataType),
    Named(ast::DataType),
    /// `variable%TYPE` or `record.field%TYPE`: the same type as another variable, or as the named field of that variable.
    OfVariable(Slot, Option<String>),
    /// `table.column%TYPE`: the variable has the same type as this column.
    OfColumn(ast::ObjectName, String),
    /// `table%ROWTYPE`: the variable holds a row with the columns of this table.
    RowOf(ast::ObjectName),
    Record,
    /// The type of the hidden variable that holds `x` in a PL/pgSQL `CASE x WHEN …`. It is whatever type `x` evaluates to.
    Operand,
}

#[derive(Clone)]
pub struct BoundCursor {
    pub parameters: Vec<Slot>,
    pub query: SqlId,
    /// Whether the cursor is declared as able to move backward: true for `SCROLL`, false for `NO SCROLL`. `None` if the
    /// declaration has neither.
    pub scrolls: Option<bool>,
}

/// A scope entry that maps a name to a PL/pgSQL variable.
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
    /// A description of the PL/pgSQL statement that this step belongs to, such as `FOR over SELECT rows`. It appears in the
    /// `CONTEXT` of an error.
    pub what: &'static str,
    pub action: Action,
}

/// The text that an error's `CONTEXT` shows if the initialization of a PL/pgSQL variable fails.
pub const INITIALIZATION: &str = "statement block local variable initialization";

pub enum Action {
    /// Sets a PL/pgSQL variable to the default expression in its declaration, or to NULL if it has none.
    Initialize(Slot, Option<SqlId>),
    Assign(Target, SqlId),
    /// Continues at the step with index `to`. First pops the interpreter's stack down to `height` entries, which ends the
    /// loops and exception blocks that the jump leaves.
    Jump {
        height: usize,
        to: usize,
    },
    JumpUnless {
        condition: SqlId,
        to: usize,
    },
    CaseNotFound,
    /// Starts a `FOR` or `FOREACH` loop, by pushing its iteration state onto the PL/pgSQL interpreter's stack.
    Loop(Box<Iteration>),
    /// Assigns the next item of the innermost loop to `targets`. Jumps to the step `end` if there are no more items.
    Next {
        targets: Vec<Target>,
        end: usize,
    },
    /// Enters a PL/pgSQL block with an `EXCEPTION` section, by pushing its handlers onto the interpreter's stack.
    Try(Box<Handlers>),
    Run {
        statement: Rows,
        into: Option<IntoClause>,
    },
    Perform(SqlId),
    /// Runs a `CALL` or `DO` statement. The list says where to store output parameters: it has the variable that is passed
    /// as each argument, or `None` if the argument is not a variable.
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
    /// Fetches a row from `cursor` into the variables `targets`. If `targets` is empty, only moves the cursor (`MOVE`).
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
    /// `EXECUTE text USING arguments`: a statement that is built at run time. Holds the expression that yields its SQL
    /// text, and the expressions for its parameters.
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
    /// A `FOR` loop over a cursor variable that was declared with its query. Earlier steps have already assigned the
    /// cursor's arguments.
    Cursor(Slot),
    Elements {
        array: SqlId,
        slice: u32,
    },
}

#[derive(Default)]
pub struct Handlers {
    pub list: Vec<Handler>,
    /// The index in `Body::variables` of `SQLSTATE`, from which an exception handler reads the caught error's code. The
    /// field `message` is the index of `SQLERRM`, which holds the error's text.
    pub sqlstate: Slot,
    pub message: Slot,
}

pub struct Handler {
    /// The SQLSTATEs that this PL/pgSQL exception handler catches. A code that ends in `000` matches all codes with the
    /// same first two characters. `None` stands for `WHEN OTHERS`.
    pub conditions: Vec<Option<String>>,
    pub start: usize,
}

#[derive(Default)]
pub struct Raise {
    /// The severity of the message that `RAISE` reports, such as `NOTICE`. `None` means that it raises an exception.
    pub level: Option<Level>,
    /// The error that `RAISE` names, as a pair of the written name or code and its SQLSTATE. An example is
    /// `("division_by_zero", "22012")`.
    pub condition: Option<(String, String)>,
    /// The format string of `RAISE`, split at its `%` placeholders. For example, `'got % rows'` becomes
    /// `["got ", " rows"]`. Empty if there is no format string.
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
    /// An item of `GET STACKED DIAGNOSTICS` that reads one field of the caught error, such as its message or hint.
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
    /// Returns how many result rows the PL/pgSQL statement `id` must fetch for its `INTO` clause. That is 1, or 2 for
    /// `INTO STRICT`, which must detect an extra row. Returns `None` if the statement has no `INTO`.
    pub fn rows_read(&self, id: SqlId) -> Option<u8> {
        self.steps.iter().find_map(|step| match &step.action {
            Action::Run {
                statement: Rows::Static(own),
                into: Some(into),
            } if *own == id => Some(1 + u8::from(into.is_strict)),
            _ => None,
        })
    }

    /// Returns the declared names that hide a parameter or a variable of an outer block.
    pub fn shadowing(&self) -> impl Iterator<Item = &str> {
        let declared = self.declared.iter().map(|at| &self.names[*at]);
        declared
            .filter(|own| {
                self.names_from(own.outer)
                    .any(|outer| outer.name == own.name)
            })
            .map(|own| &*own.name)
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

/// Returns the `CONTEXT` text for a compile error at `line` of the PL/pgSQL routine `name`.
pub fn compilation_context(name: &str, line: u32) -> String {
    format!("compilation of PL/pgSQL function \"{name}\" near line {line}")
}
