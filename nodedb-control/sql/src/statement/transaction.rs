//! The statements that begin, end and shape transactions, with all that PostgreSQL's grammar has.

use nodedb_types::{Failure, SqlState};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::setting::SettingStatement;
use super::table::phrase_of;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Name, Print, Printer, when};
use sqlparser::ast::ObjectName;

/// The isolation level of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// `READ UNCOMMITTED`. It is reported under this name, but behaves like `READ COMMITTED`.
    ReadUncommitted,
    /// Each statement reads what is committed when it begins.
    #[default]
    ReadCommitted,
    /// All statements read the snapshot taken when the transaction's first statement began.
    RepeatableRead,
    /// All statements read one snapshot, as in `REPEATABLE READ`. In addition, the transactions that commit are equivalent
    /// to some serial order.
    Serializable,
}

impl Isolation {
    /// Returns the isolation level with this lower-case SQL name.
    pub fn named(name: &str) -> Option<Isolation> {
        match name {
            "read uncommitted" => Some(Isolation::ReadUncommitted),
            "read committed" => Some(Isolation::ReadCommitted),
            "repeatable read" => Some(Isolation::RepeatableRead),
            "serializable" => Some(Isolation::Serializable),
            _ => None,
        }
    }

    /// Returns the isolation level that is actually enforced: `READ UNCOMMITTED` becomes `READ COMMITTED`.
    pub fn effective(self) -> Isolation {
        match self {
            Isolation::ReadUncommitted => Isolation::ReadCommitted,
            other => other,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadUncommitted => "read uncommitted",
            Isolation::ReadCommitted => "read committed",
            Isolation::RepeatableRead => "repeatable read",
            Isolation::Serializable => "serializable",
        }
    }
}

/// The transaction modes that a statement sets. A field that is `None` leaves that mode unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Modes {
    pub isolation: Option<Isolation>,
    pub is_read_only: Option<bool>,
    /// The `DEFERRABLE` mode. It is accepted and reported, but has no effect. Read-only transactions do not need it to
    /// get a safe snapshot.
    pub is_deferrable: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// `BEGIN` or `START TRANSACTION`. `tag` is the command tag for the reply, which depends on the spelling used.
    Begin {
        tag: &'static str,
        modes: Modes,
    },
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// `SET TRANSACTION`: sets the isolation level or other modes of the current transaction.
    Set(Modes),
    /// `SET TRANSACTION SNAPSHOT`, with the name that `pg_export_snapshot` has returned.
    SetSnapshot(String),
    /// `SET SESSION CHARACTERISTICS AS TRANSACTION`: sets defaults, such as the isolation level, for the session's later
    /// transactions.
    SetSession(Modes),
    /// `SET CONSTRAINTS`. An empty list of names means `ALL`.
    SetConstraints {
        names: Vec<String>,
        are_deferred: bool,
    },
}

/// `LOCK TABLE`.
#[derive(Debug, Clone, PartialEq)]
pub struct Lock {
    /// The tables to lock, each with a flag that is true if it is named with `ONLY`.
    pub tables: Vec<(ObjectName, bool)>,
    pub mode: LockMode,
    pub nowait: bool,
}

/// The table lock modes, from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

const LOCK_MODES: [(&str, LockMode); 8] = [
    ("IN ACCESS SHARE MODE", LockMode::AccessShare),
    ("IN ROW SHARE MODE", LockMode::RowShare),
    ("IN ROW EXCLUSIVE MODE", LockMode::RowExclusive),
    (
        "IN SHARE UPDATE EXCLUSIVE MODE",
        LockMode::ShareUpdateExclusive,
    ),
    ("IN SHARE MODE", LockMode::Share),
    ("IN SHARE ROW EXCLUSIVE MODE", LockMode::ShareRowExclusive),
    ("IN EXCLUSIVE MODE", LockMode::Exclusive),
    ("IN ACCESS EXCLUSIVE MODE", LockMode::AccessExclusive),
];

pub(super) fn lock(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("lock")?;
    parser.eat("table");
    Ok(Statement::Lock(Box::new(Lock {
        tables: parser.list(Grammar::table_name)?,
        mode: parser
            .choose(&LOCK_MODES)
            .unwrap_or(LockMode::AccessExclusive),
        nowait: parser.eat("nowait"),
    })))
}

pub(super) fn begin(parser: &mut Parser) -> ParseResult<Statement> {
    let tag = if parser.sees("begin") {
        "BEGIN"
    } else {
        "START TRANSACTION"
    };
    parser.skip();
    work(parser);
    Ok(Statement::Transaction(Control::Begin {
        tag,
        modes: modes(parser)?,
    }))
}

pub(super) fn commit(parser: &mut Parser) -> ParseResult<Statement> {
    parser.refuse(&["commit prepared"], "")?;
    parser.skip();
    work(parser);
    Ok(Statement::Transaction(Control::Commit {
        chain: chain(parser),
    }))
}

pub(super) fn rollback(parser: &mut Parser) -> ParseResult<Statement> {
    parser.refuse(&["rollback prepared"], "")?;
    parser.skip();
    work(parser);
    Ok(Statement::Transaction(match parser.after("to", name)? {
        Some(savepoint) => Control::RollbackTo(savepoint),
        None => Control::Rollback {
            chain: chain(parser),
        },
    }))
}

pub(super) fn savepoint(parser: &mut Parser) -> ParseResult<Statement> {
    let control = if parser.eat("release") {
        Control::Release
    } else {
        Control::Savepoint
    };
    Ok(Statement::Transaction(control(name(parser)?)))
}

pub(super) fn set(parser: &mut Parser) -> ParseResult<Statement> {
    parser.refuse(&["set local session characteristics"], "")?;
    parser.need("set")?;
    if !parser.sees("session characteristics") {
        let _ = parser.eat("local") || parser.eat("session");
    }
    if parser.eat("transaction snapshot") {
        return Ok(Statement::Transaction(Control::SetSnapshot(
            parser.string()?,
        )));
    }
    let control = if parser.eat("session characteristics as") {
        Control::SetSession
    } else {
        Control::Set
    };
    parser.need("transaction")?;
    if parser.is_at_end() {
        return parser.unexpected("a transaction mode");
    }
    Ok(Statement::Transaction(control(modes(parser)?)))
}

/// Returns the mode that a `SET` or `RESET` of a setting such as `transaction_read_only` gives to the transaction.
pub(super) fn mode_of(statement: &SettingStatement) -> ParseResult<Option<Modes>> {
    let (name, value) = match statement {
        SettingStatement::Set { name, value, .. } => (name, value.as_deref()),
        SettingStatement::Reset(Some(name)) => (name, None),
        _ => return Ok(None),
    };
    let wrong = || {
        let value = value.unwrap_or_default();
        let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
        Failure::new(SqlState::InvalidParameterValue, message)
    };
    let or = |default: &str| value.unwrap_or(default).to_ascii_lowercase();
    let switch = || match &*or("off") {
        "on" | "true" | "yes" | "1" | "t" | "y" => Ok(Some(true)),
        "off" | "false" | "no" | "0" | "f" | "n" => Ok(Some(false)),
        _ => Err(wrong()),
    };
    let mut modes = Modes::default();
    match name.as_str() {
        "transaction_isolation" => {
            modes.isolation = Some(Isolation::named(&or("read committed")).ok_or_else(wrong)?);
        }
        "transaction_read_only" => modes.is_read_only = switch()?,
        "transaction_deferrable" => modes.is_deferrable = switch()?,
        _ => return Ok(None),
    }
    Ok(Some(modes))
}

pub(super) fn constraints(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("set constraints")?;
    let names = if parser.eat("all") {
        Vec::new()
    } else {
        parser.list(|parser| Ok(crate::name::relation(&parser.qualified_name()?)?.1))?
    };
    match parser.choose(&[("deferred", true), ("immediate", false)]) {
        Some(are_deferred) => Ok(Statement::Transaction(Control::SetConstraints {
            names,
            are_deferred,
        })),
        None => parser.unexpected("DEFERRED or IMMEDIATE"),
    }
}

/// Words without a meaning.
fn work(parser: &mut Parser) {
    let _ = parser.eat("work") || parser.eat("transaction");
}

/// `[SAVEPOINT] name`.
fn name(parser: &mut Parser) -> ParseResult<String> {
    if matches!(parser.ahead(1), Token::Word(_)) {
        parser.eat("savepoint");
    }
    Ok(crate::name::fold(&parser.name()?)?)
}

/// `AND [NO] CHAIN`.
fn chain(parser: &mut Parser) -> bool {
    !parser.eat("and no chain") && parser.eat("and chain")
}

/// Modes with or without commas between them.
fn modes(parser: &mut Parser) -> ParseResult<Modes> {
    let mut modes = Modes::default();
    loop {
        if parser.eat("isolation level") {
            modes.isolation = Some(isolation(parser)?);
        } else if parser.eat("read only") {
            modes.is_read_only = Some(true);
        } else if parser.eat("read write") {
            modes.is_read_only = Some(false);
        } else if let Some(is) = parser.choose(&[("not deferrable", false), ("deferrable", true)]) {
            modes.is_deferrable = Some(is);
        } else {
            return Ok(modes);
        }
        let _ = parser.eat(",");
    }
}

fn isolation(parser: &mut Parser) -> ParseResult<Isolation> {
    let level = parser.choose(&[
        ("read uncommitted", Isolation::ReadUncommitted),
        ("read committed", Isolation::ReadCommitted),
        ("repeatable read", Isolation::RepeatableRead),
        ("serializable", Isolation::Serializable),
    ]);
    level.map_or_else(|| parser.unexpected("an isolation level"), Ok)
}

impl Print for Lock {
    fn print(&self, out: &mut Printer<'_>) {
        let mode = phrase_of(&LOCK_MODES, &self.mode);
        out.put((
            "LOCK TABLE ",
            super::schema::printed_tables(&self.tables),
            " ",
            mode,
            when(self.nowait, " NOWAIT"),
        ));
    }
}

impl Print for Control {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Control::Begin { tag, modes } => out.put((tag, modes)),
            Control::Commit { chain } => out.put(("COMMIT", when(*chain, " AND CHAIN"))),
            Control::Rollback { chain } => out.put(("ROLLBACK", when(*chain, " AND CHAIN"))),
            Control::Savepoint(name) => out.put(("SAVEPOINT ", Name(name))),
            Control::Release(name) => out.put(("RELEASE SAVEPOINT ", Name(name))),
            Control::RollbackTo(name) => out.put(("ROLLBACK TO SAVEPOINT ", Name(name))),
            Control::Set(modes) => out.put(("SET TRANSACTION", modes)),
            Control::SetSnapshot(name) => out.put(("SET TRANSACTION SNAPSHOT ", Literal(name))),
            Control::SetSession(modes) => {
                out.put(("SET SESSION CHARACTERISTICS AS TRANSACTION", modes))
            }
            Control::SetConstraints {
                names,
                are_deferred,
            } => {
                let names: Vec<_> = names.iter().map(|name| Name(name)).collect();
                let timing = if *are_deferred {
                    " DEFERRED"
                } else {
                    " IMMEDIATE"
                };
                out.put((
                    "SET CONSTRAINTS ",
                    &names,
                    when(names.is_empty(), "ALL"),
                    timing,
                ));
            }
        }
    }
}

impl Print for Modes {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(
            self.isolation
                .map(|level| (" ISOLATION LEVEL ", level.name())),
        );
        out.put(
            self.is_read_only
                .map(|is| if is { " READ ONLY" } else { " READ WRITE" }),
        );
        out.put(
            self.is_deferrable
                .map(|is| if is { " DEFERRABLE" } else { " NOT DEFERRABLE" }),
        );
    }
}
