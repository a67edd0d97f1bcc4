//! The one failure that pgwire, HTTP, the native protocol and the SDK all render.

use std::fmt;

use crate::limits::CONTEXT_BYTES_MAX;
use crate::name::RelationName;
use crate::sqlstate::SqlState;

/// The hint text of error 55N01. That error is raised when a data directory or a backup has a different format version.
pub const OTHER_FORMAT_HINT: &str =
    "Dump the database with the release that wrote it, and load the dump with this one.";

/// The result of an operation whose error can be reported to a client.
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// An error in PostgreSQL's form: a message, a detail, and a hint on how to fix it. The contents are boxed, so that a
/// `Result` stays small.
#[derive(Clone, PartialEq, Eq)]
pub struct Failure(Box<Body>);

#[derive(Clone, PartialEq, Eq)]
struct Body {
    code: SqlState,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
    position: Option<u32>,
    retry: bool,
    /// The plan uses an index that is gone or invalid.
    needs_new_plan: bool,
    object: Object,
    /// Where in routines it happened, one line for each, from the innermost.
    context: Option<String>,
    /// The SQLSTATE that a routine has chosen.
    raised: Option<Box<str>>,
    names: Option<Box<Names>>,
}

/// The schema, table and type names that a user's function attaches to an error with `RAISE`. They are plain text, so
/// the named objects need not exist.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Names {
    pub schema: Option<String>,
    pub table: Option<String>,
    pub data_type: Option<String>,
}

/// The names of the table, column and constraint that an error is about. Errors for constraint violations report them
/// to the client.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Object {
    pub table: Option<RelationName>,
    pub column: Option<String>,
    pub constraint: Option<String>,
}

impl Failure {
    pub fn new(code: SqlState, message: impl Into<String>) -> Failure {
        let retry = matches!(code, SqlState::SerializationFailure);
        Failure(Box::new(Body {
            code,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            retry,
            needs_new_plan: false,
            object: Object::default(),
            context: None,
            raised: None,
            names: None,
        }))
    }

    /// Creates an error with a user-chosen SQLSTATE, as `RAISE` does. Clients see `sqlstate`, but inside the server
    /// [`Failure::code`] returns [`SqlState::RaiseException`]. So a user's 40001, for example, is not mistaken for a real
    /// conflict and retried.
    pub fn raised(sqlstate: &str, message: impl Into<String>) -> Failure {
        let mut failure = Failure::new(SqlState::RaiseException, message);
        failure.0.raised = Some(sqlstate.into());
        failure
    }

    /// Reconstructs an error on the client side, from the SQLSTATE and the message that were received.
    pub fn received(sqlstate: &str, message: impl Into<String>) -> Failure {
        match SqlState::from_code(sqlstate) {
            Some(code) => Failure::new(code, message),
            None => Failure::raised(sqlstate, message),
        }
    }

    /// Creates the 0A000 error "`what` is not supported" (Q1).
    pub fn unsupported(what: impl fmt::Display) -> Failure {
        Failure::new(
            SqlState::FeatureNotSupported,
            format!("{what} is not supported"),
        )
    }

    /// Creates an internal error (XX000), for a broken assumption in the server that need not stop the process.
    pub fn internal(message: impl Into<String>) -> Failure {
        Failure::new(SqlState::Internal, message)
    }

    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Failure {
        self.0.detail = Some(detail.into());
        self
    }

    /// Removes the error's detail, which can contain row values.
    #[must_use]
    pub fn without_detail(mut self) -> Failure {
        self.0.detail = None;
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Failure {
        self.0.hint = Some(hint.into());
        self
    }

    /// Sets the position of the error in the statement's text. As in PostgreSQL, it counts characters from 1.
    #[must_use]
    pub fn at(mut self, position: u32) -> Failure {
        self.0.position = Some(position);
        self
    }

    /// Removes the character position that points to the error in the SQL text. Use it if the client did not send that
    /// text.
    #[must_use]
    pub fn without_position(mut self) -> Failure {
        self.0.position = None;
        self
    }

    /// Appends a line to the error's `CONTEXT` field, which tells the client where the error occurred. The line is dropped
    /// if the field has already reached [`CONTEXT_BYTES_MAX`].
    #[must_use]
    pub fn with_context(mut self, line: impl AsRef<str>) -> Failure {
        let (context, line) = (self.0.context.get_or_insert_default(), line.as_ref());
        if context.len() < CONTEXT_BYTES_MAX {
            if !context.is_empty() {
                context.push('\n');
            }
            context.push_str(&line[..line.floor_char_boundary(CONTEXT_BYTES_MAX / 2)]);
        }
        self
    }

    #[must_use]
    pub fn with_names(mut self, names: Names) -> Failure {
        self.0.names = Some(Box::new(names));
        self
    }

    /// Marks the error as retryable: the statement may succeed if it is run again.
    #[must_use]
    pub fn retryable(mut self) -> Failure {
        self.0.retry = true;
        self
    }

    /// Marks the error as retryable, but only after the statement is planned again with the current catalog. For example,
    /// an index that the old plan uses has become invalid.
    #[must_use]
    pub fn for_new_plan(mut self) -> Failure {
        self.0.needs_new_plan = true;
        self.retryable()
    }

    /// Marks the error as not retryable, so the server does not run the statement again by itself.
    #[must_use]
    pub fn without_retry(mut self) -> Failure {
        self.0.retry = false;
        self
    }

    #[must_use]
    pub fn with_object(mut self, object: Object) -> Failure {
        self.0.object = object;
        self
    }

    pub fn code(&self) -> SqlState {
        self.0.code
    }
    /// The five-character SQLSTATE that clients see.
    pub fn sqlstate(&self) -> &str {
        self.0.raised.as_deref().unwrap_or(self.0.code.code())
    }
    /// Whether the SQLSTATE is of class 22: a value, such as a divisor of zero, has caused the failure.
    pub fn is_data_exception(&self) -> bool {
        self.sqlstate().starts_with("22")
    }
    pub fn context(&self) -> Option<&str> {
        self.0.context.as_deref()
    }
    pub fn schema_name(&self) -> Option<&str> {
        let given = || self.0.names.as_ref()?.schema.as_deref();
        let own = self.0.object.table.as_ref().map(RelationName::schema);
        own.or_else(given)
    }
    pub fn table_name(&self) -> Option<&str> {
        let given = || self.0.names.as_ref()?.table.as_deref();
        self.0.object.table.as_deref().or_else(given)
    }
    pub fn type_name(&self) -> Option<&str> {
        self.0.names.as_ref()?.data_type.as_deref()
    }

    /// The approximate memory use of the error, in bytes.
    pub fn bytes(&self) -> usize {
        let Object {
            column, constraint, ..
        } = &self.0.object;
        let texts = [self.detail(), self.hint(), self.context()];
        let names = [self.schema_name(), self.table_name(), self.type_name()];
        let all = texts.into_iter().chain(names);
        let all = all.chain([column.as_deref(), constraint.as_deref()]);
        size_of::<Body>() + self.0.message.len() + all.flatten().map(str::len).sum::<usize>()
    }

    pub fn message(&self) -> &str {
        &self.0.message
    }
    pub fn detail(&self) -> Option<&str> {
        self.0.detail.as_deref()
    }
    pub fn hint(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }
    pub fn position(&self) -> Option<u32> {
        self.0.position
    }
    pub fn retry(&self) -> bool {
        self.0.retry
    }
    /// Whether the statement must be planned again before a retry. See [`Failure::for_new_plan`].
    pub fn needs_new_plan(&self) -> bool {
        self.0.needs_new_plan
    }

    /// Whether the data caused this error, as in a division by zero (SQLSTATE class 21, 22 or 54). Such an error is
    /// deterministic: the same rows always fail in the same way.
    pub fn is_of_values(&self) -> bool {
        let code = self.0.code.code();
        ["21", "22", "54"]
            .iter()
            .any(|class| code.starts_with(class))
    }

    /// Whether a row may have caused this error. That is any error but a conflict, a limit on resources, a cancellation and a
    /// failure of the server. Unlike [`Failure::is_of_values`], it covers the errors of routines, constraints and casts, such
    /// as the syntax error of a `tsquery`. Use it where one failing row must not stop the others.
    pub fn is_catchable(&self) -> bool {
        const NOT_CAUGHT: [&str; 8] = ["08", "40", "53", "55", "57", "58", "72", "XX"];
        !self.retry() && !NOT_CAUGHT.contains(&&self.code().code()[..2])
    }

    /// Whether a write has failed because of one of its rows, so that it may succeed without that row. Errors in the
    /// statement, missing privileges and a read-only node would affect all rows.
    pub fn is_of_written_row(&self) -> bool {
        let is_of_statement = ["25", "42"].contains(&&self.code().code()[..2]);
        self.is_catchable() && (!is_of_statement || self.code() == SqlState::SyntaxError)
    }

    pub fn object(&self) -> &Object {
        &self.0.object
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.0.message, self.sqlstate())
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let b = &self.0;
        write!(f, "Failure({} {:?}", self.sqlstate(), b.message)?;
        for (name, value) in [("detail", &b.detail), ("hint", &b.hint)] {
            if let Some(value) = value {
                write!(f, ", {name}: {value:?}")?;
            }
        }
        f.write_str(")")
    }
}

impl std::error::Error for Failure {}
