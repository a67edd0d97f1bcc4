//! `CREATE`, `ALTER` and `DROP POLICY`.

use nodedb_types::access::PolicyCommand;
use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct PolicyStatement {
    pub name: Ident,
    pub table: ObjectName,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        is_permissive: bool,
        command: PolicyCommand,
        clauses: PolicyClauses,
    },
    Alter(PolicyClauses),
    Rename(Ident),
    Drop {
        if_exists: bool,
    },
}

/// The optional clauses of `CREATE POLICY` or `ALTER POLICY`. An omitted clause leaves that part of the policy unchanged.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PolicyClauses {
    pub roles: Option<Vec<Ident>>,
    pub using: Option<Box<Expr>>,
    pub check: Option<Box<Expr>>,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create policy")?;
    about(parser, definition)
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter policy")?;
    parser.refuse(&["if exists"], " in ALTER POLICY")?;
    about(parser, |parser| {
        match parser.after("rename to", Grammar::name)? {
            Some(to) => Ok(Action::Rename(to)),
            None => clauses(parser).map(Action::Alter),
        }
    })
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop policy")?;
    let if_exists = parser.eat("if exists");
    about(parser, |parser| {
        // Nothing depends on a policy.
        parser.cascade();
        Ok(Action::Drop { if_exists })
    })
}

/// `name ON table`, and then the action.
fn about(
    parser: &mut Parser,
    action: impl FnOnce(&mut Parser) -> ParseResult<Action>,
) -> ParseResult<Statement> {
    let (name, table) = parser.name_on_table()?;
    Ok(SchemaStatement::Policy(PolicyStatement {
        name,
        table,
        action: action(parser)?,
    })
    .into())
}

fn definition(parser: &mut Parser) -> ParseResult<Action> {
    let mut is_permissive = true;
    if parser.eat("as") {
        is_permissive = parser.eat_name("permissive");
        if !is_permissive && !parser.eat_name("restrictive") {
            return parser.unexpected("PERMISSIVE or RESTRICTIVE");
        }
    }
    let mut command = PolicyCommand::All;
    if parser.eat("for") {
        let all = PolicyCommand::ALL.into_iter();
        let mut known = all.map(|command| (command, command.word().to_lowercase()));
        let Some((found, _)) = known.find(|(_, word)| parser.eat(word)) else {
            return parser.unexpected("a command");
        };
        command = found;
    }
    let clauses = clauses(parser)?;
    let refused = match command {
        PolicyCommand::Insert if clauses.using.is_some() => {
            "only WITH CHECK expression allowed for INSERT"
        }
        PolicyCommand::Select | PolicyCommand::Delete if clauses.check.is_some() => {
            "WITH CHECK cannot be applied to SELECT or DELETE"
        }
        _ => {
            return Ok(Action::Create {
                is_permissive,
                command,
                clauses,
            });
        }
    };
    invalid(refused)
}

fn clauses(parser: &mut Parser) -> ParseResult<PolicyClauses> {
    let mut clauses = PolicyClauses::default();
    if parser.eat("to") {
        clauses.roles = Some(parser.list(Grammar::name)?);
    }
    if parser.eat("using") {
        clauses.using = Some(condition(parser)?);
    }
    if parser.eat("with check") {
        clauses.check = Some(condition(parser)?);
    }
    Ok(clauses)
}

fn condition(parser: &mut Parser) -> ParseResult<Box<Expr>> {
    parser.need("(")?;
    let condition = parser.expr()?;
    parser.need(")")?;
    Ok(Box::new(condition))
}

impl Print for PolicyStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let subject = (&self.name, " ON ", &self.table);
        match &self.action {
            Action::Create {
                is_permissive,
                command,
                clauses,
            } => {
                let kind = when(!is_permissive, " AS RESTRICTIVE");
                out.put((
                    "CREATE POLICY ",
                    subject,
                    kind,
                    " FOR ",
                    command.word(),
                    clauses,
                ));
            }
            Action::Alter(clauses) => out.put(("ALTER POLICY ", subject, clauses)),
            Action::Rename(to) => out.put(("ALTER POLICY ", subject, " RENAME TO ", to)),
            Action::Drop { if_exists } => {
                out.put(("DROP POLICY ", when(*if_exists, "IF EXISTS "), subject))
            }
        }
    }
}

impl Print for PolicyClauses {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(clause(" TO ", &self.roles));
        out.put(
            self.using
                .as_ref()
                .map(|condition| (" USING (", condition, ")")),
        );
        out.put(
            self.check
                .as_ref()
                .map(|condition| (" WITH CHECK (", condition, ")")),
        );
    }
}
