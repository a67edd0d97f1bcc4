//! `SELECT columns FROM STREAM s [SINCE ts] [LIMIT n]`: reads a change stream (CDC) in commit order.
//!
//! It never waits for new commits: it returns what was committed when the read began. Both numbers may be parameters, and
//! NULL is the same as omitting the clause.
//!
//! [`reader`] opens the read of one table, and [`changes`] merges those of a stream. [`subscription`] continues with later
//! commits. `visibility` decides what a role sees. Other queries read a stream through the function `ndb_stream`.

pub mod changes;
pub mod policy_functions;
mod reader;
mod snapshot;
pub mod subscription;
mod visibility;

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_bridge::port::STREAM_COLUMNS;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_control::session::{Session, utility};
use nodedb_expr::catalog::{ResultColumn, similar};
use nodedb_sql::name;
use nodedb_sql::statement::stream::StreamRead;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::limits::SELECT_LIST_MAX;
use nodedb_types::{CommitTs, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

/// Where the columns that are read stand in [`STREAM_COLUMNS`]. 42703 for an unknown one.
fn chosen(read: &StreamRead) -> Result<Vec<usize>> {
    let Some(columns) = &read.columns else {
        return Ok((0..STREAM_COLUMNS.len()).collect());
    };
    let position = |ident| {
        let name = name::fold(ident)?;
        let at = STREAM_COLUMNS
            .iter()
            .position(|(column, _)| *column == name);
        at.ok_or_else(|| {
            let names = STREAM_COLUMNS.map(|(column, _)| column);
            let hint = match similar(&name, names) {
                Some(similar) => format!("did you mean \"{similar}\"?"),
                None => format!("A change stream has the columns {}.", names.join(", ")),
            };
            let message = format!("column \"{name}\" does not exist");
            Failure::new(SqlState::UndefinedColumn, message).with_hint(hint)
        })
    };
    if columns.len() > SELECT_LIST_MAX {
        let message = format!("target lists can have at most {SELECT_LIST_MAX} entries");
        return Err(Failure::new(SqlState::TooManyColumns, message));
    }
    columns.iter().map(position).collect()
}

fn column(at: usize) -> ResultColumn {
    ResultColumn::plain(STREAM_COLUMNS[at].0.to_owned(), STREAM_COLUMNS[at].1)
}

/// Returns the result columns of a `SELECT … FROM STREAM`.
pub(crate) fn columns(read: &StreamRead) -> Result<Arc<[ResultColumn]>> {
    Ok(chosen(read)?.into_iter().map(column).collect())
}

/// Returns the parameter types of a stream read: `bigint`, or the integer type that the client declared. Fails with 42804
/// if the client declared another type, and with 42P18 for a parameter that the statement does not use.
pub(crate) fn parameters(read: &StreamRead, hints: &[Option<DataType>]) -> Result<Vec<DataType>> {
    let mut types = hints.to_vec();
    for (written, clause) in [(&read.since, "SINCE"), (&read.limit, "LIMIT")] {
        let Some(at) = written.as_ref().and_then(placeholder) else {
            continue;
        };
        if types.len() <= at {
            types.resize(at + 1, None);
        }
        match types[at].get_or_insert(DataType::Int8) {
            DataType::Int2 | DataType::Int4 | DataType::Int8 => {}
            other => {
                let message = format!(
                    "argument of {clause} must be type bigint, not type {}",
                    other.name()
                );
                return Err(Failure::new(SqlState::DatatypeMismatch, message));
            }
        }
    }
    let known = |(at, data_type): (usize, Option<DataType>)| {
        data_type.ok_or_else(|| {
            let message = format!("could not determine data type of parameter ${}", at + 1);
            Failure::new(SqlState::IndeterminateDatatype, message)
        })
    };
    types.into_iter().enumerate().map(known).collect()
}

/// The position of the parameter that an expression is.
fn placeholder(written: &ast::Expr) -> Option<usize> {
    let ast::Expr::Value(value) = written else {
        return None;
    };
    let ast::Value::Placeholder(name) = &value.value else {
        return None;
    };
    let number: u16 = name.strip_prefix('$')?.parse().ok()?;
    usize::from(number).checked_sub(1)
}

pub(crate) async fn read(
    session: &Session,
    read: &StreamRead,
    parameters: &[Value],
    deadline: Deadline,
) -> Result<Execution> {
    let name = name::fold(&read.name)?;
    let number = |written: &Option<ast::Expr>, clause| match written {
        Some(written) => number(written, parameters, clause),
        None => Ok(None),
    };
    let since = number(&read.since, "SINCE")?;
    let limit = number(&read.limit, "LIMIT")?;
    let opened = changes::Changes::open(session, &name, since.map(CommitTs), None);
    let rows = deadline.guard(opened).await??;
    let (shown, chosen) = (columns(read)?, chosen(read)?);
    let state = (rows, limit.unwrap_or(u64::MAX));
    let columns: Arc<[_]> = (0..STREAM_COLUMNS.len()).map(column).collect();
    let batches = futures::stream::try_unfold(state, move |(mut rows, left)| {
        let (columns, chosen) = (columns.clone(), chosen.clone());
        async move {
            if left == 0 {
                return Ok(None);
            }
            let Some(piece) = rows.next().await else {
                return Ok(None);
            };
            let mut piece = piece?;
            piece.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            let left = left - piece.len() as u64;
            let batches = utility::rows(
                &columns,
                piece
                    .into_iter()
                    .map(|event| event.into_row().into())
                    .collect(),
            )?;
            // A column that is listed several times shares its array.
            let project = move |all: RecordBatch| {
                all.project(&chosen)
                    .map_err(|error| Failure::internal(error.to_string()))
            };
            let batches = futures::stream::iter(batches.into_iter().map(project));
            Ok::<_, Failure>(Some((batches, (rows, left))))
        }
    });
    let batches = batches.flat_map(|part| match part {
        Ok(batches) => batches.left_stream(),
        Err(failure) => futures::stream::iter([Err(failure)]).right_stream(),
    });
    let tag = Tag::Rows("SELECT");
    Ok(Execution::streaming(
        shown,
        tag,
        deadline,
        batches.boxed_local(),
    ))
}

/// A whole number that is not negative: a literal, or a parameter, which may be NULL.
fn number(written: &ast::Expr, parameters: &[Value], clause: &str) -> Result<Option<u64>> {
    let invalid = |text: &str| {
        Failure::new(
            SqlState::InvalidParameterValue,
            format!("{clause} must be a non-negative integer, not {text}"),
        )
    };
    let Some(at) = placeholder(written) else {
        let text = match written {
            ast::Expr::Value(value) => match &value.value {
                ast::Value::SingleQuotedString(text) => text.clone(),
                other => other.to_string(),
            },
            other => return Err(invalid(&other.to_string())),
        };
        return text.parse().map(Some).map_err(|_| invalid(&text));
    };
    let number = match parameters.get(at) {
        Some(Value::Null) => return Ok(None),
        Some(Value::Int2(n)) => i64::from(*n),
        Some(Value::Int4(n)) => i64::from(*n),
        Some(Value::Int8(n)) => *n,
        _ => return Err(Failure::internal("a read of a stream lacks a parameter")),
    };
    u64::try_from(number)
        .map(Some)
        .map_err(|_| invalid(&number.to_string()))
}
