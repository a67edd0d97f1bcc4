//! The statements that prepare a database for end users: `CREATE` and `ALTER AUTH PROVIDER`, `GRANT` and
//! `REVOKE RESTRICTED ACCESS`, and `ALTER ROLE … BUDGET`.

use nodedb_types::secret::Secret;
use sqlparser::ast::Ident;
use sqlparser::parser::Parser;

use super::Statement;
use super::grant::{self, Objects};
use super::object::ObjectStatement;
use super::role::secret_or_hidden;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Literal, Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum EndUserStatement {
    CreateProvider {
        name: Ident,
        if_not_exists: bool,
        clauses: Box<ProviderClauses>,
    },
    AlterProvider {
        name: Ident,
        clauses: Box<ProviderClauses>,
    },
    /// `GRANT RESTRICTED ACCESS` or `REVOKE RESTRICTED ACCESS`.
    Access { is_grant: bool, on: Objects },
    /// `ALTER ROLE … [TOTAL] BUDGET`. Without `limits` it resets all of them.
    Budget {
        role: Ident,
        is_total: bool,
        limits: Options,
    },
}

/// The clauses of `CREATE AUTH PROVIDER` or `ALTER AUTH PROVIDER`. An omitted one changes nothing.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ProviderClauses {
    pub issuer: Option<String>,
    pub audience: Option<String>,
    pub keys: Option<Keys>,
    pub roles: Vec<Ident>,
    pub role_claim: Option<String>,
    pub is_enabled: Option<bool>,
    /// `SHARED SUBJECTS`: the statement may enable a second issuer. It is not stored.
    pub shares_subjects: bool,
}

/// The keys with which the tokens of an auth provider are verified.
#[derive(Debug, Clone, PartialEq)]
pub enum Keys {
    /// A JSON Web Key Set with public keys, or its URL.
    Set(String),
    /// A secret that the provider shares with the server.
    Secret(Secret),
    /// `SECRET HIDDEN`. A provider keeps the secret that it has. Without one, it accepts no token.
    Hidden,
}

impl From<EndUserStatement> for Statement {
    fn from(statement: EndUserStatement) -> Statement {
        ObjectStatement::EndUser(statement).into()
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create auth provider")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    let clauses = clauses(parser)?;
    Ok(EndUserStatement::CreateProvider {
        name,
        if_not_exists,
        clauses,
    }
    .into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter auth provider")?;
    let (name, clauses) = (parser.name()?, clauses(parser)?);
    Ok(EndUserStatement::AlterProvider { name, clauses }.into())
}

fn clauses(parser: &mut Parser) -> ParseResult<Box<ProviderClauses>> {
    let mut all = Box::<ProviderClauses>::default();
    loop {
        let is_repeated = if parser.eat("issuer") {
            all.issuer.replace(parser.string()?).is_some()
        } else if parser.eat("audience") {
            all.audience.replace(parser.string()?).is_some()
        } else if parser.eat("jwks") {
            all.keys.replace(Keys::Set(parser.string()?)).is_some()
        } else if parser.eat("secret") {
            let keys = secret_or_hidden(parser, "SECRET")?.map_or(Keys::Hidden, Keys::Secret);
            all.keys.replace(keys).is_some()
        } else if let Some(is_enabled) = parser.choose(&[("enable", true), ("disable", false)]) {
            all.is_enabled.replace(is_enabled).is_some()
        } else if parser.eat("roles") {
            !std::mem::replace(&mut all.roles, parser.names()?).is_empty()
        } else if parser.eat("role claim") {
            all.role_claim.replace(parser.string()?).is_some()
        } else if parser.eat("shared subjects") {
            std::mem::replace(&mut all.shares_subjects, true)
        } else {
            // What stands there may be a secret.
            return invalid(
                "syntax error: expected ISSUER, AUDIENCE, JWKS, SECRET, ROLES, ROLE CLAIM, SHARED SUBJECTS, ENABLE or DISABLE",
            );
        };
        if is_repeated {
            return invalid("conflicting or redundant options");
        }
        if parser.is_at_end() {
            return Ok(all);
        }
    }
}

pub(super) fn access(parser: &mut Parser) -> ParseResult<Statement> {
    let is_grant = parser.sees("grant");
    parser.skip();
    parser.need("restricted access on")?;
    let on = grant::objects(parser)?;
    Ok(EndUserStatement::Access { is_grant, on }.into())
}

/// Parses the rest of `ALTER ROLE … BUDGET`, after the name of the role.
pub(super) fn budget(parser: &mut Parser, role: Ident) -> ParseResult<Statement> {
    let is_total = parser.eat("total");
    parser.need("budget")?;
    let limits = if parser.eat("default") {
        Vec::new()
    } else {
        options(parser)?
    };
    Ok(EndUserStatement::Budget {
        role,
        is_total,
        limits,
    }
    .into())
}

impl Print for EndUserStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            EndUserStatement::CreateProvider {
                name,
                if_not_exists,
                clauses,
            } => {
                let condition = when(*if_not_exists, "IF NOT EXISTS ");
                out.put(("CREATE AUTH PROVIDER ", condition, name, clauses));
            }
            EndUserStatement::AlterProvider { name, clauses } => {
                out.put(("ALTER AUTH PROVIDER ", name, clauses))
            }
            EndUserStatement::Access { is_grant, on } => {
                let verb = if *is_grant { "GRANT" } else { "REVOKE" };
                out.put((verb, " RESTRICTED ACCESS ON ", on));
            }
            EndUserStatement::Budget {
                role,
                is_total,
                limits,
            } => {
                out.put(("ALTER ROLE ", role, when(*is_total, " TOTAL"), " BUDGET "));
                out.put(when(limits.is_empty(), "DEFAULT"));
                put_options("(", limits, out);
            }
        }
    }
}

impl Print for ProviderClauses {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(self.issuer.as_ref().map(|text| (" ISSUER ", Literal(text))));
        out.put(
            self.audience
                .as_ref()
                .map(|text| (" AUDIENCE ", Literal(text))),
        );
        match &self.keys {
            Some(Keys::Set(text)) => out.put((" JWKS ", Literal(text))),
            Some(Keys::Secret(Secret(text))) => out.put((" SECRET ", Literal(text))),
            Some(Keys::Hidden) => out.put(" SECRET HIDDEN"),
            None => {}
        }
        out.put(
            self.is_enabled
                .map(|is_on| if is_on { " ENABLE" } else { " DISABLE" }),
        );
        out.put(items(" ROLES (", &self.roles, ")"));
        out.put(
            self.role_claim
                .as_ref()
                .map(|text| (" ROLE CLAIM ", Literal(text))),
        );
        out.put(when(self.shares_subjects, " SHARED SUBJECTS"));
    }
}
