//! The one failure that pgwire, HTTP, the native protocol and the SDK all render.

use std::fmt;

use crate::limits::CONTEXT_BYTES_MAX;
use crate::name::RelationName;
use crate::sqlstate::SqlState;

/// Result of everything that a client can be told about.
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// An operating error, in PostgreSQL's manner: what happened, the detail, and the fix as hint.
/// Boxed inside, so that a `Result` stays small.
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

/// Names that a routine gives a failure. They need not be those of existing objects.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Names {
    pub schema: Option<String>,
    pub table: Option<String>,
    pub data_type: Option<String>,
}

/// What a constraint violation names.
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

    /// A failure with any SQLSTATE. Clients see that one, but its [`Failure::code`] is [`SqlState::RaiseException`], so
    /// the server never takes it for a conflict or a fault of its own.
    pub fn raised(sqlstate: &str, message: impl Into<String>) -> Failure {
        let mut failure = Failure::new(SqlState::RaiseException, message);
        failure.0.raised = Some(sqlstate.into());
        failure
    }

    /// The failure that a client was told of with this SQLSTATE.
    pub fn received(sqlstate: &str, message: impl Into<String>) -> Failure {
        match SqlState::from_code(sqlstate) {
            Some(code) => Failure::new(code, message),
            None => Failure::raised(sqlstate, message),
        }
    }

    /// Something that is refused until it is supported (Q1).
    pub fn unsupported(what: impl fmt::Display) -> Failure {
        Failure::new(
            SqlState::FeatureNotSupported,
            format!("{what} is not supported"),
        )
    }

    /// A broken expectation inside the server that need not stop the process.
    pub fn internal(message: impl Into<String>) -> Failure {
        Failure::new(SqlState::Internal, message)
    }

    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Failure {
        self.0.detail = Some(detail.into());
        self
    }

    /// The same without the values of rows.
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

    /// `position`: 1-based, in characters of the statement's text, as PostgreSQL counts.
    #[must_use]
    pub fn at(mut self, position: u32) -> Failure {
        self.0.position = Some(position);
        self
    }

    /// The same without a position, for a statement whose text the client has not sent.
    #[must_use]
    pub fn without_position(mut self) -> Failure {
        self.0.position = None;
        self
    }

    /// Appends a line to the context, up to [`CONTEXT_BYTES_MAX`].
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

    /// The statement may succeed when it is simply run again.
    #[must_use]
    pub fn retryable(mut self) -> Failure {
        self.0.retry = true;
        self
    }

    /// The statement may succeed when it is bound to a newer catalog. Running the same plan again is useless.
    #[must_use]
    pub fn for_new_plan(mut self) -> Failure {
        self.0.needs_new_plan = true;
        self.retryable()
    }

    /// The server does not run the statement again by itself.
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
    /// The five characters that clients see.
    pub fn sqlstate(&self) -> &str {
        self.0.raised.as_deref().unwrap_or(self.0.code.code())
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

    /// About how much memory it takes, bytes.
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
    /// See [`Failure::for_new_plan`].
    pub fn needs_new_plan(&self) -> bool {
        self.0.needs_new_plan
    }

    /// Whether the values of rows made a statement fail, not the server or the statement's form:
    /// such a failure is the same for the same rows, whenever and wherever they are looked at.
    pub fn is_of_values(&self) -> bool {
        let code = self.0.code.code();
        ["21", "22", "54"]
            .iter()
            .any(|class| code.starts_with(class))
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
