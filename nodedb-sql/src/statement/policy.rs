//! `CREATE`, `ALTER` and `DROP POLICY`.

use nodedb_types::access::PolicyCommand;
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::parse::{ParseError, ParseResult, words};

#[derive(Debug, Clone)]
pub struct PolicyStatement {
    pub name: Ident,
    pub table: ObjectName,
    pub action: Action,
}

#[derive(Debug, Clone)]
pub enum Action {
    Create {
        is_permissive: bool,
        command: PolicyCommand,
        said: PolicyClauses,
    },
    Alter(PolicyClauses),
    Rename(Ident),
    Drop {
        if_exists: bool,
    },
}

/// What a statement says of a policy; the rest stays as it is.
#[derive(Debug, Clone, Default)]
pub struct PolicyClauses {
    pub roles: Option<Vec<Ident>>,
    pub using: Option<Box<Expr>>,
    pub check: Option<Box<Expr>>,
}

/// Reads a statement about a policy; `None` where another one stands.
pub(crate) fn policy(parser: &mut Parser) -> ParseResult<Option<PolicyStatement>> {
    let verbs = ["create", "alter", "drop"];
    let verb = verbs
        .into_iter()
        .find(|verb| words(parser, &[verb, "policy"]));
    let Some(verb) = verb else {
        return Ok(None);
    };
    let if_exists = verb == "drop" && parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
    let name = parser.parse_identifier()?;
    parser.expect_keyword(Keyword::ON)?;
    let table = parser.parse_object_name(false)?;
    let action = match verb {
        "create" => create(parser)?,
        "alter" if words(parser, &["rename", "to"]) => Action::Rename(parser.parse_identifier()?),
        "alter" => Action::Alter(said(parser)?),
        _ => {
            let _ = words(parser, &["cascade"]) || words(parser, &["restrict"]);
            Action::Drop { if_exists }
        }
    };
    Ok(Some(PolicyStatement {
        name,
        table,
        action,
    }))
}

fn create(parser: &mut Parser) -> ParseResult<Action> {
    let mut is_permissive = true;
    if parser.parse_keyword(Keyword::AS) {
        is_permissive = words(parser, &["permissive"]);
        if !is_permissive && !words(parser, &["restrictive"]) {
            let next = parser.next_token();
            return Ok(parser.expected("PERMISSIVE or RESTRICTIVE", next)?);
        }
    }
    let mut command = PolicyCommand::All;
    if parser.parse_keyword(Keyword::FOR) {
        let all = PolicyCommand::ALL.into_iter();
        let mut known = all.map(|command| (command, command.word().to_lowercase()));
        let Some((found, _)) = known.find(|(_, word)| words(parser, &[word])) else {
            let next = parser.next_token();
            return Ok(parser.expected("a command", next)?);
        };
        command = found;
    }
    let said = said(parser)?;
    let refused = match command {
        PolicyCommand::Insert if said.using.is_some() => {
            "only WITH CHECK expression allowed for INSERT"
        }
        PolicyCommand::Select | PolicyCommand::Delete if said.check.is_some() => {
            "WITH CHECK cannot be applied to SELECT or DELETE"
        }
        _ => {
            return Ok(Action::Create {
                is_permissive,
                command,
                said,
            });
        }
    };
    Err(ParseError::Refused(Failure::new(
        SqlState::SyntaxError,
        refused,
    )))
}

fn said(parser: &mut Parser) -> ParseResult<PolicyClauses> {
    let mut said = PolicyClauses::default();
    if parser.parse_keyword(Keyword::TO) {
        said.roles = Some(parser.parse_comma_separated(|p| p.parse_identifier())?);
    }
    if parser.parse_keyword(Keyword::USING) {
        said.using = Some(condition(parser)?);
    }
    if words(parser, &["with", "check"]) {
        said.check = Some(condition(parser)?);
    }
    Ok(said)
}

fn condition(parser: &mut Parser) -> ParseResult<Box<Expr>> {
    parser.expect_token(&Token::LParen)?;
    let condition = parser.parse_expr()?;
    parser.expect_token(&Token::RParen)?;
    Ok(Box::new(condition))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Statement, parse};

    #[test]
    fn policies_are_read() {
        let read = |text: &str| match parse(text).expect(text).remove(0).statement {
            Statement::Policy(policy) => policy.action,
            other => panic!("{text} is {other:?}"),
        };
        let text = "CREATE POLICY p ON s.t AS RESTRICTIVE FOR UPDATE TO a, public \
                    USING (x = 1) WITH CHECK (x > 0)";
        assert!(matches!(
            read(text),
            Action::Create { is_permissive: false, command: PolicyCommand::Update, said }
                if said.using.as_ref().is_some_and(|e| e.to_string() == "x = 1")
                    && said.check.as_ref().is_some_and(|e| e.to_string() == "x > 0")
                    && said.roles.as_ref().is_some_and(|roles| roles.len() == 2)
        ));
        assert!(matches!(
            read("ALTER POLICY p ON t RENAME TO q"),
            Action::Rename(_)
        ));
        assert!(matches!(
            read("DROP POLICY IF EXISTS p ON t"),
            Action::Drop { if_exists: true }
        ));
        parse("CREATE POLICY p ON t FOR INSERT USING (true)").expect_err("no row is there");
        parse("CREATE POLICY p ON t FOR DELETE WITH CHECK (true)").expect_err("no new row");
    }
}
