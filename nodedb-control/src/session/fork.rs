//! `CREATE FORK`, `ALTER FORK` and `DROP FORK`. The server does the work (`node::forks`), and the session waits for it.

use std::sync::Arc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::function::add_in;
use nodedb_sql::name;
use nodedb_sql::statement::fork::{Action, ForkStatement};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::snapshot::CREATE_FORK;
use nodedb_transaction::node::forks::{AsOf, Change, MEMBER_VALIDITY_US_MAX, Request};
use nodedb_transaction::write::audit::By;
use nodedb_types::access::Authority;
use nodedb_types::datetime::{TimeZone, parse_interval, parse_timestamptz_in};
use nodedb_types::{CommitTs, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::Ident;

use super::execution::{Execution, Tag};
use super::utility::{self, TEXT, rows};

/// The longest time of validity, in microseconds. It keeps the expiry within the range of timestamps.
const VALIDITY_US_MAX: i64 = 100 * 366 * 24 * 3600 * 1_000_000;

/// Returns the result columns of a statement that copies data, and `None` for the others.
pub(super) fn columns(statement: &ForkStatement) -> Option<Arc<[ResultColumn]>> {
    let columns = [
        ("url", TEXT),
        ("commit_ts", DataType::Int8),
        ("is_cloned", DataType::Bool),
    ];
    let copies = matches!(statement.action, Action::Create { .. } | Action::Reset);
    copies.then(|| utility::columns(&columns))
}

/// Runs a statement on a fork. The session must not be in a transaction.
pub(super) async fn run(
    statement: &ForkStatement,
    who: Arc<Authority>,
    catalog: Arc<Snapshot>,
    by: By,
) -> Result<Execution> {
    let (context, tag) = (&by.context, statement.tag());
    let warnings = Vec::from_iter(cold_warning(&catalog));
    // A copy may take long.
    drop(catalog);
    if !who.is_superuser && !who.has_role(CREATE_FORK) {
        let message =
            format!("must be superuser or have privileges of pg_create_fork to run {tag}");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    let name = checked_name(&statement.name)?;
    let change = change_of(&statement.action, &who, &context.info.inputs.style.zone)?;
    let host = context.worker.node.monitor.host.get();
    let host = host.ok_or_else(|| Failure::unsupported("a fork of this node"))?;
    let object = format!("fork {name}");
    let payer = match context.deadline.claimant().group() {
        Claimant::Role(payer) => Some(payer),
        _ => (!who.is_superuser).then_some(who.role),
    };
    let request = Request {
        name,
        payer,
        by: who,
        change,
    };
    let may_be_missing = statement.action == Action::Drop { if_exists: true };
    let work = match host.forks().reserve(request) {
        Err(failure) if may_be_missing && failure.code() == SqlState::UndefinedObject => {
            let message = format!("{}, skipping", failure.message());
            let notice = Failure::new(SqlState::SuccessfulCompletion, message);
            return Ok(Execution::done(Tag::Plain(tag)).with_notices(vec![notice]));
        }
        work => work?,
    };
    // The row comes first, so that no copy is made without one. A full disk must not keep a fork from being dropped.
    match by.autocommit_all(tag, &object, Vec::new()).await {
        Err(failure) if matches!(change, Change::Drop) && failure.code() == SqlState::DiskFull => {}
        audited => audited?,
    }
    let fork = context.deadline.guard(work).await??;
    let copied = fork.as_ref().and_then(|fork| fork.copied);
    let (Some(columns), Some(fork), Some(copied)) = (columns(statement), fork, copied) else {
        return Ok(Execution::done(Tag::Plain(tag)));
    };
    let values = vec![
        Value::Text(fork.url(&context.info.database)),
        Value::Int8(copied.commit.0 as i64),
        Value::Bool(copied.is_cloned),
    ];
    let batches = rows(&columns, vec![values])?;
    Ok(Execution::ready(columns, Tag::Plain(tag), batches).with_notices(warnings))
}

/// Returns a warning if the session's database has cold tables in a bucket, which a fork cannot use (F3).
fn cold_warning(catalog: &Snapshot) -> Option<Failure> {
    let is_bucket = !catalog.tablespace()?.location.starts_with("file://");
    let message =
        "the fork cannot read the cold tables of this database, because they are in a bucket";
    (is_bucket && catalog.all_collections().any(|table| table.is_cold()))
        .then(|| Failure::new(SqlState::Warning, message))
}

/// Fails with 42602 unless the name is safe as a part of a path.
fn checked_name(written: &Ident) -> Result<String> {
    let name = name::fold(written)?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if name.bytes().all(is_allowed) {
        return Ok(name);
    }
    let message = format!("invalid name of a fork: \"{name}\"");
    Err(Failure::new(SqlState::InvalidName, message)
        .with_hint("Use only the letters A to Z and a to z, digits, _ and -."))
}

fn change_of(action: &Action, who: &Authority, zone: &TimeZone) -> Result<Change> {
    let refused = |what: &str| {
        let message = format!("must be superuser to create a fork {what}");
        Failure::new(SqlState::InsufficientPrivilege, message)
    };
    Ok(match action {
        // All its members would own the fork.
        Action::Create { .. } if who.role == CREATE_FORK => {
            return Err(refused("for pg_create_fork").with_hint("Run RESET ROLE first."));
        }
        // An earlier moment has the privileges and the passwords that were revoked since (F5).
        Action::Create { as_of: Some(_), .. } if !who.is_superuser => {
            return Err(refused("from the past"));
        }
        Action::Create {
            valid_for: None, ..
        } if !who.is_superuser => {
            return Err(refused("without an expiry").with_hint("Add VALID FOR '1 day'."));
        }
        Action::Create { as_of, valid_for } => Change::Create {
            as_of: as_of.as_ref().map(|own| moment(own, zone)).transpose()?,
            valid_us: (valid_for.as_ref().map(|own| validity_us(own, who))).transpose()?,
        },
        Action::Reset => Change::Reset,
        Action::Renew(valid_for) => Change::Renew {
            valid_us: validity_us(valid_for, who)?,
        },
        Action::Drop { .. } => Change::Drop,
    })
}

fn moment(text: &str, zone: &TimeZone) -> Result<AsOf> {
    match text.parse() {
        Ok(commit) => Ok(AsOf::Commit(CommitTs(commit))),
        Err(_) => parse_timestamptz_in(text, zone).map(|us| AsOf::Time(us.max(0))),
    }
}

/// Returns the length of an interval. It is measured in UTC from 1970 on, so a week has the same length all year.
fn validity_us(text: &str, who: &Authority) -> Result<i64> {
    let valid_us = add_in(&TimeZone::default(), 0, parse_interval(text)?, 1)?;
    let (us_max, shown) = if who.is_superuser {
        (VALIDITY_US_MAX, "100 years")
    } else {
        (MEMBER_VALIDITY_US_MAX, "a week")
    };
    if (1..=us_max).contains(&valid_us) {
        return Ok(valid_us);
    }
    let message = format!("the validity of a fork must be positive and at most {shown}");
    Err(Failure::new(SqlState::InvalidParameterValue, message))
}
