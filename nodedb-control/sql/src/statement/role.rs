//! `CREATE`, `ALTER` and `DROP` of roles, which users are.

use nodedb_types::role::Right;
use nodedb_types::secret::Secret;
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::Ident;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::database::{StoredSetting, stored_setting};
use super::grant::{GrantStatement, Passing};
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, invalid, is_any, unsupported};
use crate::print::clause;
use crate::print::{Literal, Print, Printer, Words, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum RoleStatement {
    Create {
        name: Ident,
        options: Options,
    },
    Alter {
        name: Ident,
        options: Options,
    },
    Rename {
        name: Ident,
        to: Ident,
    },
    /// `ALTER ROLE … SET` or `RESET`. `database` is the name in `IN DATABASE`, if any.
    Set {
        name: Ident,
        database: Option<Ident>,
        setting: StoredSetting,
    },
    Drop {
        names: Vec<Ident>,
        if_exists: bool,
    },
}

/// The role attributes in a `CREATE ROLE` or `ALTER ROLE` statement. Omitted attributes stay unchanged.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Options {
    pub rights: Vec<(Right, bool)>,
    /// The `CONNECTION LIMIT`, if one is given. `Some(None)` means no limit.
    pub connections_max: Option<Option<u32>>,
    /// The new password, if one is given. `Some(None)` removes the password.
    pub password: Option<Option<Secret>>,
    pub valid_until: Option<String>,
    /// The roles that a new role becomes a member of.
    pub in_roles: Vec<Ident>,
    /// The roles that become members of a new role: first those without the admin option, then those with it.
    pub members: [Vec<Ident>; 2],
}

impl Options {
    /// Whether these role options set or remove the password, and change nothing else.
    pub fn is_password_only(&self) -> bool {
        self.rights.is_empty()
            && self.connections_max.is_none()
            && self.valid_until.is_none()
            && self.in_roles.is_empty()
            && self.password.is_some()
    }
}

/// Parses a string that is a secret. The error does not quote what stands there. `word` is the keyword before it.
pub(super) fn secret(parser: &mut Parser, word: &str) -> ParseResult<Secret> {
    match parser.string() {
        Ok(text) => Ok(Secret(text)),
        Err(_) => invalid(format!("syntax error: expected a string after {word}")),
    }
}

/// Like [`secret`], but returns `None` for the word `HIDDEN`, which a dump has in the place of a secret.
pub(super) fn secret_or_hidden(parser: &mut Parser, word: &str) -> ParseResult<Option<Secret>> {
    if parser.eat("hidden") {
        return Ok(None);
    }
    secret(parser, word).map(Some)
}

/// Consumes the verb and `ROLE`, `USER` or `GROUP`.
fn begin(parser: &mut Parser) -> ParseResult<()> {
    parser.skip();
    if is_any(parser.ahead(2), "for if") {
        parser.refuse(&["user mapping"], "")?;
    }
    if parser.eat("user") || parser.eat("group") {
        Ok(())
    } else {
        parser.need("role")
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    let is_user = parser.sees("create user");
    begin(parser)?;
    let (name, mut options) = (parser.name()?, options(parser)?);
    if is_user
        && options
            .rights
            .iter()
            .all(|(right, _)| *right != Right::Login)
    {
        options.rights.push((Right::Login, true));
    }
    Ok(SchemaStatement::Role(RoleStatement::Create { name, options }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    let is_group = parser.sees("alter group");
    begin(parser)?;
    let name = parser.name()?;
    if is_group && let Some(is_grant) = parser.choose(&[("add user", true), ("drop user", false)]) {
        let change = Passing {
            is_grant,
            ..Passing::to(parser.list(Grammar::name)?, false)
        };
        return Ok(GrantStatement::Roles {
            roles: vec![name],
            change,
        }
        .into());
    }
    if let Some(to) = parser.after("rename to", Grammar::name)? {
        return Ok(SchemaStatement::Role(RoleStatement::Rename { name, to }).into());
    }
    if parser.sees("budget") || parser.sees("total budget") {
        return super::end_user::budget(parser, name);
    }
    let database = parser.after("in database", Grammar::name)?;
    match stored_setting(parser)? {
        Some(setting) => {
            return Ok(SchemaStatement::Role(RoleStatement::Set {
                name,
                database,
                setting,
            })
            .into());
        }
        None if database.is_some() => return parser.unexpected("SET or RESET"),
        None => {}
    }
    let options = options(parser)?;
    if options.members.iter().any(|all| !all.is_empty()) {
        return unsupported("a list of members in ALTER ROLE");
    }
    if !options.in_roles.is_empty() {
        return invalid("syntax error at or near \"IN\"");
    }
    Ok(SchemaStatement::Role(RoleStatement::Alter { name, options }).into())
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    begin(parser)?;
    let (if_exists, names) = (parser.eat("if exists"), parser.list(Grammar::name)?);
    Ok(SchemaStatement::Role(RoleStatement::Drop { names, if_exists }).into())
}

fn options(parser: &mut Parser) -> ParseResult<Options> {
    let mut options = Options::default();
    parser.eat("with");
    loop {
        let next = match &parser.peek_token_ref().token {
            Token::Word(word) => word.value.to_ascii_lowercase(),
            _ => return Ok(options),
        };
        let bare = next.strip_prefix("no").unwrap_or(&next);
        let has_word = |right: &&Right| bare == right.word();
        if let Some(right) = Right::ALL.iter().find(has_word) {
            parser.next_token();
            once(options.rights.iter().all(|(known, _)| known != right))?;
            options.rights.push((*right, next == right.word()));
        } else if parser.eat("connection limit") {
            once(options.connections_max.is_none())?;
            let is_unlimited =
                !parser.consume_token(&Token::Plus) && parser.consume_token(&Token::Minus);
            let most = u32::try_from(parser.parse_literal_uint()?);
            let most =
                most.map_err(|_| Failure::new(SqlState::NumericOutOfRange, "value out of range"))?;
            options.connections_max = Some((!is_unlimited).then_some(most));
        } else if parser.eat("encrypted password") || parser.eat("password") {
            once(options.password.is_none())?;
            options.password = Some(if parser.eat("null") {
                None
            } else {
                Some(secret(parser, "PASSWORD")?)
            });
        } else if parser.eat("valid until") {
            once(options.valid_until.is_none())?;
            options.valid_until = Some(parser.string()?);
        } else if parser.eat("in role") || parser.eat("in group") {
            once(options.in_roles.is_empty())?;
            options.in_roles = parser.list(Grammar::name)?;
        } else if let Some(at) = parser.choose(&[("role", 0), ("user", 0), ("admin", 1)]) {
            once(options.members[at].is_empty())?;
            options.members[at] = parser.list(Grammar::name)?;
        } else if parser.eat("sysid") {
            // PostgreSQL ignores it too.
            parser.parse_literal_uint()?;
        } else {
            return Ok(options);
        }
    }
}

fn once(is_first: bool) -> ParseResult<()> {
    if is_first {
        Ok(())
    } else {
        invalid("conflicting or redundant options")
    }
}

/// The text has the password. Logs and `pg_stat_activity` show [`Parsed::text`](crate::parse::Parsed::text), which does not.
impl Print for RoleStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            RoleStatement::Create { name, options } => out.put(("CREATE ROLE ", name, options)),
            RoleStatement::Alter { name, options } => out.put(("ALTER ROLE ", name, options)),
            RoleStatement::Rename { name, to } => out.put(("ALTER ROLE ", name, " RENAME TO ", to)),
            RoleStatement::Set {
                name,
                database,
                setting,
            } => out.put((
                "ALTER ROLE ",
                name,
                clause(" IN DATABASE ", database),
                " ",
                setting,
            )),
            RoleStatement::Drop { names, if_exists } => {
                out.put(("DROP ROLE ", when(*if_exists, "IF EXISTS "), names));
            }
        }
    }
}

impl Print for Options {
    fn print(&self, out: &mut Printer<'_>) {
        for (right, is_given) in &self.rights {
            out.put((" ", when(!is_given, "no"), right.word()));
        }
        let limit = |most: Option<u32>| (" CONNECTION LIMIT ", Words(most.map_or(-1, i64::from)));
        out.put(self.connections_max.map(limit));
        match &self.password {
            Some(Some(Secret(password))) => out.put((" PASSWORD ", Literal(password))),
            Some(None) => out.put(" PASSWORD NULL"),
            None => {}
        }
        out.put(
            self.valid_until
                .as_ref()
                .map(|time| (" VALID UNTIL ", Literal(time))),
        );
        out.put(items(" IN ROLE ", &self.in_roles, ""));
        out.put((
            items(" ROLE ", &self.members[0], ""),
            items(" ADMIN ", &self.members[1], ""),
        ));
    }
}
