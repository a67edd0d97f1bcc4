//! `CREATE`, `ALTER` and `DROP DATABASE`, and the settings that a database or a role gives to new sessions.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::grant::{GrantStatement, Owned};
use super::schema::SchemaStatement;
use super::setting::{self, SettingStatement};
use super::table::{Options, option_name};
use crate::grammar::{Grammar, ParseResult, invalid, unsupported};
use crate::name::fold;
use crate::print::{Literal, Name, Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// `CREATE DATABASE` with its options. `CONNECTION LIMIT` becomes the option `connection_limit`, and options set to
    /// `DEFAULT` are omitted.
    Create(Options),
    Alter(Options),
    /// `BUDGET (size = '…')`, or `None` for `BUDGET (size = DEFAULT)`, which removes the quota.
    Quota(Option<String>),
    Rename(Ident),
    Set(StoredSetting),
    Drop {
        if_exists: bool,
        is_forced: bool,
    },
}

/// The `SET` or `RESET` clause of `ALTER DATABASE` or `ALTER ROLE`. It changes a setting's default for new sessions.
#[derive(Debug, Clone, PartialEq)]
pub enum StoredSetting {
    Set {
        name: String,
        value: String,
    },
    /// `SET name FROM CURRENT`: stores the session's current value of the setting as the default for a database or role.
    Current(String),
    /// `RESET name`, or `RESET ALL` if `None`.
    Reset(Option<String>),
}

fn statement(name: Ident, action: Action) -> ParseResult<Statement> {
    Ok(SchemaStatement::Database(DatabaseStatement { name, action }).into())
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create database")?;
    statement(parser.name()?, Action::Create(options(parser)?))
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter database")?;
    let name = parser.name()?;
    if let Some(to) = parser.after("owner to", Grammar::name)? {
        let (object, if_exists) = (Owned::Database(name), false);
        return Ok(GrantStatement::Owner {
            object,
            to,
            if_exists,
        }
        .into());
    }
    if parser.eat("refresh collation version")
        || parser
            .after("set tablespace", super::table::tablespace)?
            .is_some()
    {
        return statement(name, Action::Alter(Options::new()));
    }
    let action = if let Some(to) = parser.after("rename to", Grammar::name)? {
        Action::Rename(to)
    } else if parser.eat("budget default") {
        Action::Quota(None)
    } else if parser.eat("budget") {
        Action::Quota(parser.in_parentheses(quota)?)
    } else if let Some(setting) = stored_setting(parser)? {
        Action::Set(setting)
    } else {
        Action::Alter(options(parser)?)
    };
    statement(name, action)
}

fn quota(parser: &mut Parser) -> ParseResult<Option<String>> {
    parser.need("size")?;
    parser.need("=")?;
    match parser.number() {
        None if parser.eat("default") => Ok(None),
        None => parser.string().map(Some),
        number => Ok(number),
    }
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop database")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
    let is_forced = parser.eat("with") || parser.sees("(");
    if is_forced {
        parser.in_parentheses(|parser| parser.list(|parser| parser.need("force")))?;
    }
    statement(
        name,
        Action::Drop {
            if_exists,
            is_forced,
        },
    )
}

fn options(parser: &mut Parser) -> ParseResult<Options> {
    let mut options = Options::new();
    parser.eat("with");
    while !parser.is_at_end() {
        let name = if parser.eat("connection limit") {
            "connection_limit".to_owned()
        } else {
            fold(&parser.name()?)?
        };
        parser.eat("=");
        let value = match parser.number() {
            Some(number) => number,
            None if parser.eat("default") => continue,
            None if matches!(parser.ahead(0), Token::Word(_)) => fold(&parser.name()?)?,
            None => parser.string()?,
        };
        if options.iter().any(|(known, _)| *known == name) {
            return invalid("conflicting or redundant options");
        }
        options.push((name, value));
    }
    Ok(options)
}

/// Parses the `SET` or `RESET` clause of a database or role. Returns `None` if neither comes next.
pub(super) fn stored_setting(parser: &mut Parser) -> ParseResult<Option<StoredSetting>> {
    let is_current =
        parser.sees("set") && (2..8).any(|at| crate::grammar::is(parser.ahead(at), "from"));
    let statement = if is_current {
        parser.skip();
        let name = option_name(parser)?;
        return parser
            .need("from current")
            .map(|()| Some(StoredSetting::Current(name)));
    } else if parser.sees("set") {
        setting::set(parser)?
    } else if parser.sees("reset") {
        setting::reset(parser)?
    } else {
        return Ok(None);
    };
    let Statement::Setting(statement) = statement else {
        return parser.unexpected("a setting");
    };
    Ok(Some(match *statement {
        SettingStatement::Set {
            name,
            value: Some(value),
            is_local: false,
        } => StoredSetting::Set { name, value },
        SettingStatement::Set {
            name,
            value: None,
            is_local: false,
        } => StoredSetting::Reset(Some(name)),
        SettingStatement::Reset(name) => StoredSetting::Reset(name),
        _ => return unsupported("this form of SET for a database or a role"),
    }))
}

impl Print for DatabaseStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let name = &self.name;
        match &self.action {
            Action::Create(options) | Action::Alter(options) => {
                let is_new = matches!(self.action, Action::Create(_));
                out.put((if is_new { "CREATE" } else { "ALTER" }, " DATABASE ", name));
                for (name, value) in options {
                    out.put((" ", Name(name), " = ", Literal(value)));
                }
            }
            Action::Quota(None) => out.put(("ALTER DATABASE ", name, " BUDGET (size = DEFAULT)")),
            Action::Quota(Some(size)) => out.put((
                "ALTER DATABASE ",
                name,
                " BUDGET (size = ",
                Literal(size),
                ")",
            )),
            Action::Rename(to) => out.put(("ALTER DATABASE ", name, " RENAME TO ", to)),
            Action::Set(setting) => out.put(("ALTER DATABASE ", name, " ", setting)),
            Action::Drop {
                if_exists,
                is_forced,
            } => {
                out.put((
                    "DROP DATABASE ",
                    when(*if_exists, "IF EXISTS "),
                    name,
                    when(*is_forced, " WITH (FORCE)"),
                ));
            }
        }
    }
}

impl Print for StoredSetting {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            StoredSetting::Set { name, value } => out.put(&SettingStatement::Set {
                name: name.clone(),
                value: Some(value.clone()),
                is_local: false,
            }),
            StoredSetting::Current(name) => out.put(("SET ", Name(name), " FROM CURRENT")),
            StoredSetting::Reset(name) => out.put(SettingStatement::Reset(name.clone())),
        }
    }
}
