//! Access tokens in a session: `CREATE TOKEN`, `DROP TOKEN` and `SHOW TOKENS`.
//!
//! The answer of `CREATE TOKEN` is the only place where a token is ever shown.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_ddl::access_token;
use nodedb_ddl::change::Outcome;
use nodedb_ddl::statement::role_name;
use nodedb_expr::catalog::ResultColumn;
use nodedb_sql::name;
use nodedb_sql::parse::Parsed;
use nodedb_sql::statement::access_token::{Restricted, TokenStatement};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::access_token::Restriction;
use nodedb_types::datetime::parse_interval;
use nodedb_types::role::{Right, Role};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast::Ident;

use super::execution::{Execution, Tag};
use super::utility::{self, TEXT, rows, text};
use super::{Session, schema};

/// The command tag of `CREATE TOKEN`. A result with this tag contains the secret token, so the server must not store it.
pub const CREATED: Tag = Tag::Plain("CREATE TOKEN");

/// Returns the result columns of `CREATE TOKEN` or `SHOW TOKENS`, and `None` for `DROP TOKEN`.
pub(super) fn columns(statement: &TokenStatement) -> Option<Arc<[ResultColumn]>> {
    match statement {
        TokenStatement::Create { .. } => Some(created_columns()),
        TokenStatement::Drop { .. } => None,
        TokenStatement::Show => Some(shown_columns()),
    }
}

fn created_columns() -> Arc<[ResultColumn]> {
    utility::columns(&[("token", TEXT)])
}

fn shown_columns() -> Arc<[ResultColumn]> {
    utility::columns(&[
        ("name", TEXT),
        ("role", TEXT),
        ("created", DataType::TimestampTz),
        ("valid_until", DataType::TimestampTz),
        ("restriction", TEXT),
    ])
}

pub(super) async fn run_token_statement(
    session: &Session,
    (statement, parsed): (&TokenStatement, &Parsed),
    deadline: &Deadline,
) -> Result<Execution> {
    let routines = match statement {
        TokenStatement::Show => return show_tokens(session),
        TokenStatement::Create {
            restricted: Some(clause),
            ..
        } => resolved(session, clause)?,
        _ => Vec::new(),
    };
    let (notices, token) = if session.forwards() {
        session.forward(parsed, &routines, deadline).await?
    } else {
        change(session, statement, routines, deadline).await?
    };
    let Some(token) = token else {
        return Ok(Execution::done(Tag::Plain("DROP TOKEN")).with_notices(notices));
    };
    let columns = created_columns();
    let batches = rows(&columns, vec![vec![text(token)]])?;
    Ok(Execution::ready(columns, CREATED, batches).with_notices(notices))
}

/// Runs `CREATE TOKEN` or `DROP TOKEN` in this group, and returns the notices and the new token. `routines` are those of the
/// clause `RESTRICTED`.
pub(super) async fn change(
    session: &Session,
    statement: &TokenStatement,
    routines: Vec<RelationName>,
    deadline: &Deadline,
) -> Result<(Vec<Failure>, Option<String>)> {
    let own = &*session.info.user;
    let role = |name: &Option<Ident>| match name {
        Some(name) => role_name(name, &session.info),
        None => Ok(own.to_owned()),
    };
    let made = Rc::new(Cell::new(None));
    let (tag, task) = match statement {
        TokenStatement::Create {
            name,
            role: of,
            valid_for,
            restricted,
        } => {
            let (name, role) = (name::fold(name)?, role(of)?);
            let valid_for = parse_interval(valid_for)?;
            let restriction = restricted.as_ref().map(|clause| Restriction {
                is_read_only: clause.is_read_only,
                routines,
            });
            let result = made.clone();
            let task = move |ddl, mut stop| async move {
                let stop = &mut stop;
                let token = access_token::create(&ddl, name, &role, valid_for, restriction, stop);
                result.set(Some(token.await?));
                Ok(Outcome::Done)
            };
            ("CREATE TOKEN", schema::boxed(task))
        }
        TokenStatement::Drop {
            name,
            role: of,
            if_exists,
        } => {
            let (name, role, if_exists) = (name::fold(name)?, role(of)?, *if_exists);
            let task = move |ddl, mut stop| async move {
                let stop = &mut stop;
                access_token::drop_token(&ddl, &name, &role, if_exists, stop).await
            };
            ("DROP TOKEN", schema::boxed(task))
        }
        TokenStatement::Show => return Err(Failure::internal("SHOW TOKENS changes nothing")),
    };
    let mut done = session.change_schema(tag, deadline, task).await?;
    Ok((std::mem::take(&mut done.notices), made.take()))
}

/// The tokens of all roles for a superuser, for others their own.
fn show_tokens(session: &Session) -> Result<Execution> {
    let catalog = session.catalog();
    let own = catalog.role(&session.info.user);
    let sees_all = own.is_some_and(|own| own.has(Right::Superuser));
    let is_seen = |role: &Arc<Role>| sees_all || *role.name == *session.info.user;
    let mut values = Vec::new();
    for role in catalog.all_roles().into_iter().filter(is_seen) {
        values.extend(role.tokens.iter().map(|token| {
            vec![
                text(token.name.clone()),
                text(&*role.name),
                Value::TimestampTz(token.created),
                Value::TimestampTz(token.valid_until),
                token.restriction.as_ref().map_or(Value::Null, clause),
            ]
        }));
    }
    let columns = shown_columns();
    let batches = rows(&columns, values)?;
    Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
}

/// Looks up the routines of the clause `RESTRICTED`. Fails with 42883 for an unknown one.
fn resolved(session: &Session, clause: &Restricted) -> Result<Vec<RelationName>> {
    let mut routines = Vec::new();
    for written in &clause.routines {
        let (schema, name) = name::relation(written)?;
        let found = session
            .catalog()
            .routines_called(schema.as_deref(), &name)?;
        let missing = || {
            Failure::new(
                SqlState::UndefinedFunction,
                format!("routine {name} does not exist"),
            )
        };
        routines.push(found.first().ok_or_else(missing)?.name.clone());
    }
    Ok(routines)
}

fn clause(restriction: &Restriction) -> Value {
    text(nodedb_sql::print::text(&Restricted {
        is_read_only: restriction.is_read_only,
        routines: restriction.routines.iter().map(name::written).collect(),
    }))
}
