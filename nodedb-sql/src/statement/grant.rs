//! `GRANT`, `REVOKE`, `ALTER DEFAULT PRIVILEGES`, `REASSIGN OWNED`, `DROP OWNED` and `ALTER … OWNER TO`.

use nodedb_types::access::{ObjectKind, Privilege, Privileges};
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{Ident, ObjectName};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::parse::{ParseError, ParseResult, words};
use crate::spelling::is_word;

#[derive(Debug, Clone)]
pub enum GrantStatement {
    /// Privileges on objects.
    Privileges {
        what: Vec<Wanted>,
        on: Objects,
        change: Passing,
    },
    /// Roles belong to others, or do so no more.
    Roles {
        roles: Vec<Ident>,
        change: Passing,
    },
    /// Privileges on objects that will be made.
    Defaults {
        /// By whom; none stands for the current role.
        by: Vec<Ident>,
        /// Where; none stands for everywhere.
        schemas: Vec<Ident>,
        what: Vec<Wanted>,
        /// `None` where there are no objects of that kind.
        on: Option<ObjectKind>,
        change: Passing,
    },
    Owner {
        object: Owned,
        to: Ident,
        if_exists: bool,
    },
    Reassign {
        from: Vec<Ident>,
        to: Ident,
    },
    DropOwned {
        by: Vec<Ident>,
        cascade: bool,
    },
}

/// A privilege, or several, on the whole or on columns.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// `None` is all that there are.
    pub privilege: Option<Privilege>,
    pub columns: Vec<Ident>,
}

/// To whom, or from whom.
#[derive(Debug, Clone)]
pub struct Passing {
    pub is_grant: bool,
    pub roles: Vec<Ident>,
    /// `WITH GRANT OPTION` or `WITH ADMIN OPTION`; of a `REVOKE`, that only this is taken.
    pub option: bool,
    pub cascade: bool,
}

#[derive(Debug, Clone)]
pub enum Objects {
    Tables(Vec<ObjectName>),
    Sequences(Vec<ObjectName>),
    Schemas(Vec<Ident>),
    Databases(Vec<Ident>),
    Streams(Vec<Ident>),
    /// All tables or sequences in these schemas.
    AllIn(ObjectKind, Vec<Ident>),
    /// All functions in schemas, of which there are none.
    Nothing,
}

/// What `ALTER … OWNER TO` gives away.
#[derive(Debug, Clone)]
pub enum Owned {
    /// With the command's tag.
    Relation(ObjectName, &'static str),
    Schema(Ident),
    Database(Ident),
}

/// Reads such a statement; `None` where another one stands.
pub(crate) fn grant(parser: &mut Parser) -> ParseResult<Option<GrantStatement>> {
    if words(parser, &["grant"]) {
        return granting(parser, true).map(Some);
    }
    if words(parser, &["revoke"]) {
        return granting(parser, false).map(Some);
    }
    if words(parser, &["alter", "default", "privileges"]) {
        return defaults(parser).map(Some);
    }
    if words(parser, &["reassign", "owned", "by"]) {
        let from = parser.parse_comma_separated(|p| p.parse_identifier())?;
        parser.expect_keyword(Keyword::TO)?;
        let to = parser.parse_identifier()?;
        return Ok(Some(GrantStatement::Reassign { from, to }));
    }
    if words(parser, &["drop", "owned", "by"]) {
        let by = parser.parse_comma_separated(|p| p.parse_identifier())?;
        let cascade = behavior(parser);
        return Ok(Some(GrantStatement::DropOwned { by, cascade }));
    }
    Ok(parser.maybe_parse(owner)?)
}

/// `ALTER kind name OWNER TO role`; all other changes are read elsewhere.
fn owner(parser: &mut Parser) -> Result<GrantStatement, ParserError> {
    let other = || ParserError::ParserError("another statement".to_owned());
    if !words(parser, &["alter"]) {
        return Err(other());
    }
    let kinds = ["table", "view", "sequence", "schema", "database"];
    let kind = kinds.into_iter().find(|kind| words(parser, &[kind]));
    let kind = kind.ok_or_else(other)?;
    let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
    let object = match kind {
        "schema" => Owned::Schema(parser.parse_identifier()?),
        "database" => Owned::Database(parser.parse_identifier()?),
        _ => {
            words(parser, &["only"]);
            let tag = match kind {
                "view" => "ALTER VIEW",
                "sequence" => "ALTER SEQUENCE",
                _ => "ALTER TABLE",
            };
            Owned::Relation(parser.parse_object_name(false)?, tag)
        }
    };
    if !words(parser, &["owner", "to"]) {
        return Err(other());
    }
    let to = parser.parse_identifier()?;
    Ok(GrantStatement::Owner {
        object,
        to,
        if_exists,
    })
}

/// What follows `GRANT` or `REVOKE`.
fn granting(parser: &mut Parser, is_grant: bool) -> ParseResult<GrantStatement> {
    let only_option = !is_grant
        && (words(parser, &["grant", "option", "for"])
            || words(parser, &["admin", "option", "for"]));
    let mut names = Vec::new();
    let what = parser.maybe_parse(|parser| {
        let what = parser.parse_comma_separated(wanted)?;
        parser.expect_keyword(Keyword::ON)?;
        Ok(what)
    })?;
    if what.is_none() {
        names = parser.parse_comma_separated(|p| p.parse_identifier())?;
        if parser.parse_keyword(Keyword::ON) {
            let message = format!("unrecognized privilege type \"{}\"", names[0].value);
            return Err(ParseError::Refused(Failure::new(
                SqlState::SyntaxError,
                message,
            )));
        }
    }
    let on = what.as_ref().map(|_| objects(parser)).transpose()?;
    let change = passing(parser, is_grant, only_option)?;
    Ok(match (what, on) {
        (Some(what), Some(on)) => GrantStatement::Privileges { what, on, change },
        _ => GrantStatement::Roles {
            roles: names,
            change,
        },
    })
}

fn wanted(parser: &mut Parser) -> Result<Wanted, ParserError> {
    let token = parser.next_token();
    let Token::Word(word) = &token.token else {
        return parser.expected("a privilege", token);
    };
    let privilege = match word.value.eq_ignore_ascii_case("all") {
        true => {
            words(parser, &["privileges"]);
            None
        }
        false => match Privilege::named(&word.value) {
            Some(privilege) => Some(privilege),
            // Of functions, which nobody has made.
            None if word.value.eq_ignore_ascii_case("execute") => None,
            None => return parser.expected("a privilege", token),
        },
    };
    let mut columns = Vec::new();
    if parser.consume_token(&Token::LParen) {
        columns = parser.parse_comma_separated(|p| p.parse_identifier())?;
        parser.expect_token(&Token::RParen)?;
    }
    Ok(Wanted { privilege, columns })
}

fn objects(parser: &mut Parser) -> ParseResult<Objects> {
    let names = |parser: &mut Parser| parser.parse_comma_separated(|p| p.parse_object_name(false));
    let idents = |parser: &mut Parser| parser.parse_comma_separated(|p| p.parse_identifier());
    if words(parser, &["all"]) {
        let kinds = [
            ("tables", Some(ObjectKind::Table)),
            ("sequences", Some(ObjectKind::Sequence)),
            ("functions", None),
            ("procedures", None),
            ("routines", None),
        ];
        let found = kinds.iter().find(|(word, _)| words(parser, &[word]));
        let Some((_, kind)) = found else {
            let next = parser.next_token();
            return Ok(parser.expected("TABLES or SEQUENCES", next)?);
        };
        parser.expect_keyword(Keyword::IN)?;
        parser.expect_keyword(Keyword::SCHEMA)?;
        let schemas = idents(parser)?;
        return Ok(match kind {
            Some(kind) => Objects::AllIn(*kind, schemas),
            None => Objects::Nothing,
        });
    }
    if words(parser, &["sequence"]) {
        return Ok(Objects::Sequences(names(parser)?));
    }
    if words(parser, &["schema"]) {
        return Ok(Objects::Schemas(idents(parser)?));
    }
    if words(parser, &["database"]) {
        return Ok(Objects::Databases(idents(parser)?));
    }
    if words(parser, &["change", "stream"]) || words(parser, &["stream"]) {
        return Ok(Objects::Streams(idents(parser)?));
    }
    for other in [
        "function",
        "procedure",
        "routine",
        "type",
        "domain",
        "language",
        "large",
    ] {
        // A table may have such a name.
        let next = &parser.peek_nth_token_ref(1).token;
        let is_kind =
            matches!(next, Token::Word(_)) && !is_word(next, "to") && !is_word(next, "from");
        if is_kind && words(parser, &[other]) {
            let what = format!("a privilege on a {other}");
            return Err(ParseError::Refused(Failure::unsupported(what)));
        }
    }
    let _ = words(parser, &["table"]) || words(parser, &["collection"]);
    Ok(Objects::Tables(names(parser)?))
}

/// What follows the objects, or the roles that are granted.
fn passing(parser: &mut Parser, is_grant: bool, only_option: bool) -> ParseResult<Passing> {
    parser.expect_keyword(if is_grant { Keyword::TO } else { Keyword::FROM })?;
    let role = |parser: &mut Parser| {
        words(parser, &["group"]);
        parser.parse_identifier()
    };
    let roles = parser.parse_comma_separated(role)?;
    let mut option = only_option;
    if is_grant {
        option = words(parser, &["with", "grant", "option"])
            || words(parser, &["with", "admin", "option"]);
    }
    if words(parser, &["granted", "by"]) {
        parser.parse_identifier()?;
        return Err(ParseError::Refused(Failure::unsupported("GRANTED BY")));
    }
    let cascade = !is_grant && behavior(parser);
    Ok(Passing {
        is_grant,
        roles,
        option,
        cascade,
    })
}

/// `CASCADE`, or not.
fn behavior(parser: &mut Parser) -> bool {
    let cascade = parser.parse_keyword(Keyword::CASCADE);
    if !cascade {
        let _ = parser.parse_keyword(Keyword::RESTRICT);
    }
    cascade
}

fn defaults(parser: &mut Parser) -> ParseResult<GrantStatement> {
    let idents = |parser: &mut Parser| parser.parse_comma_separated(|p| p.parse_identifier());
    let (mut by, mut schemas) = (Vec::new(), Vec::new());
    loop {
        if words(parser, &["for", "role"]) || words(parser, &["for", "user"]) {
            by = idents(parser)?;
        } else if words(parser, &["in", "schema"]) {
            schemas = idents(parser)?;
        } else {
            break;
        }
    }
    let is_grant = words(parser, &["grant"]);
    if !is_grant && !words(parser, &["revoke"]) {
        let next = parser.next_token();
        return Ok(parser.expected("GRANT or REVOKE", next)?);
    }
    let only_option = !is_grant && words(parser, &["grant", "option", "for"]);
    let what = parser.parse_comma_separated(wanted)?;
    parser.expect_keyword(Keyword::ON)?;
    let kinds = [
        ("tables", Some(ObjectKind::Table)),
        ("sequences", Some(ObjectKind::Sequence)),
        ("schemas", Some(ObjectKind::Schema)),
        ("functions", None),
        ("routines", None),
        ("types", None),
    ];
    let found = kinds.iter().find(|(word, _)| words(parser, &[word]));
    let Some((_, on)) = found else {
        let next = parser.next_token();
        return Ok(parser.expected("a kind of objects", next)?);
    };
    let change = passing(parser, is_grant, only_option)?;
    Ok(GrantStatement::Defaults {
        by,
        schemas,
        what,
        on: *on,
        change,
    })
}

/// What is wanted of an object of this kind as a whole, and of columns. 0LP01 for what such objects do not have.
pub fn privileges(
    what: &[Wanted],
    kind: ObjectKind,
) -> nodedb_types::Result<(Privileges, Vec<(Privileges, &Ident)>)> {
    let (mut whole, mut columns) = (Privileges::NONE, Vec::new());
    for wanted in what {
        let kind = match wanted.columns.is_empty() {
            true => kind,
            false if kind == ObjectKind::Table => ObjectKind::Column,
            false => {
                let message = "column privileges are only valid for relations";
                return Err(Failure::new(SqlState::InvalidGrantOperation, message));
            }
        };
        let privileges = wanted.privilege.map_or(kind.all(), Privileges::of);
        if privileges.common(kind.all()) != privileges {
            let word = wanted.privilege.map_or("ALL", Privilege::word);
            let of = match kind {
                ObjectKind::Table => "relation",
                ObjectKind::Column => "column",
                ObjectKind::Sequence => "sequence",
                ObjectKind::Schema => "schema",
                ObjectKind::Database => "database",
                ObjectKind::Stream => "stream",
            };
            let message = format!("invalid privilege type {word} for {of}");
            return Err(Failure::new(SqlState::InvalidGrantOperation, message));
        }
        match wanted.columns.is_empty() {
            true => whole = whole.and(privileges),
            false => columns.extend(wanted.columns.iter().map(|column| (privileges, column))),
        }
    }
    Ok((whole, columns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Statement, parse};

    fn read(text: &str) -> GrantStatement {
        match parse(text).expect(text).remove(0).statement {
            Statement::Grant(grant) => *grant,
            other => panic!("{text} is {other:?}"),
        }
    }

    #[test]
    fn statements_are_told_apart() {
        assert!(matches!(
            read("GRANT SELECT (a, b), INSERT ON TABLE s.t TO ada, public WITH GRANT OPTION"),
            GrantStatement::Privileges { what, on: Objects::Tables(_), change }
                if what.len() == 2 && what[0].columns.len() == 2 && change.option
                    && change.roles.len() == 2
        ));
        assert!(matches!(
            read("REVOKE GRANT OPTION FOR ALL ON ALL TABLES IN SCHEMA public FROM ada CASCADE"),
            GrantStatement::Privileges { on: Objects::AllIn(ObjectKind::Table, _), change, .. }
                if change.option && change.cascade && !change.is_grant
        ));
        assert!(matches!(
            read("GRANT staff, select_only TO ada WITH ADMIN OPTION"),
            GrantStatement::Roles { roles, change } if roles.len() == 2 && change.option
        ));
        assert!(matches!(
            read("ALTER DEFAULT PRIVILEGES FOR ROLE ada IN SCHEMA s GRANT SELECT ON TABLES TO bob"),
            GrantStatement::Defaults {
                on: Some(ObjectKind::Table),
                ..
            }
        ));
        for owned in [
            "TABLE t",
            "VIEW s.v",
            "SEQUENCE q",
            "SCHEMA s",
            "TABLE ONLY public.t",
        ] {
            assert!(matches!(
                read(&format!("ALTER {owned} OWNER TO ada")),
                GrantStatement::Owner { .. }
            ));
        }
        for other in ["ALTER TABLE t ADD COLUMN a INT", "ALTER SEQUENCE s RESTART"] {
            let statement = parse(other).expect(other).remove(0).statement;
            assert!(!matches!(statement, Statement::Grant(_)), "{other}");
        }
        parse("GRANT nothing_known ON t TO ada").expect_err("no such privilege");
        parse("GRANT SELECT ON FUNCTION f() TO ada").expect_err("no functions");
    }
}
