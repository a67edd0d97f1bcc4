//! Runs a request in its session.
//!
//! The statement has a transaction of its own, which commits only after the whole response is known. So a request that
//! gets an error has changed nothing, also if the error is about the number of its rows. Only the call of a trusted
//! routine that writes has committed by then.

use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use nodedb_control::session::execution::Tag;
use nodedb_control::session::{Session, budget};
use nodedb_expr::function::relative_time::parse_at;
use nodedb_expr::size::heap_bytes;
use nodedb_query::plans::Prepared;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::execute::bulk;
use nodedb_transaction::node::Counters;
use nodedb_types::arrow_map::value_at;
use nodedb_types::name::PUBLIC;
use nodedb_types::quote::quoted;
use nodedb_types::role_budget::Limit;
use nodedb_types::text::Style;
use nodedb_types::{DataType, Failure, Value};

use super::error::Result;
use super::plan::{self, Action, Plan, Statement};
use super::reply::{self, Outcome};
use super::request::Request;
use super::schema::{Context, Schema};
use super::{custom, nesting};
use crate::buffers::Counted;
use crate::shared::Listening;

/// Gives the session the settings of a request. The bodies of functions find names in its schema first.
fn configure(session: &mut Session, request: &Request) -> Result<()> {
    custom::describe(session, request)?;
    let path = [quoted(&request.schema), PUBLIC.to_owned()].join(", ");
    session.set("search_path", Some(&path), false)?;
    if let Some(zone) = request.preferences.get("timezone") {
        session.set("timezone", Some(zone), false)?;
    }
    Ok(())
}

/// Runs `work` on an offload thread, within the limits of a statement (P5). Binding views and reading a body take their time.
async fn with_schema<T: Send + 'static>(
    session: &Session,
    exposed: Arc<[String]>,
    request: &Arc<Request>,
    work: fn(&Schema, &Request) -> Result<T>,
) -> Result<(T, impl Sized + use<T>)> {
    let (context, request) = (Context::of(session, exposed), request.clone());
    let work = move || Ok(work(&Schema::new(&request.schema, context), &request));
    let (result, memory) = session.prepare_aside(work).await?;
    Ok((result?, memory))
}

/// Reads each text as a value of its parameter's type.
fn typed(
    values: Vec<Value>,
    types: &[DataType],
    (style, now_us): (&Style, i64),
) -> nodedb_types::Result<Arc<[Value]>> {
    let read = |(value, of): (Value, &DataType)| match value {
        Value::Text(text) => {
            nodedb_sql::parse::check_no_nul(&text)?;
            parse_at(&text, of, style, now_us)
        }
        value => Ok(value),
    };
    nodedb_types::budget::ticking(values)
        .zip(types)
        .map(read)
        .collect()
}

async fn parameters(
    session: &Session,
    prepared: &Prepared,
    values: Vec<Value>,
) -> Result<Arc<[Value]>> {
    let types = prepared
        .parameters
        .iter()
        .map(|of| session.present_type(*of));
    let (types, now_us) = (types.collect::<Vec<_>>(), session.now_us());
    let bytes = size_of_val(&values[..]) + values.iter().map(heap_bytes).sum::<usize>();
    let inline = || typed(values.clone(), &types, (session.style(), now_us));
    if bytes < bulk::BYTES
        && let Some(done) = nodedb_types::budget::attempt(inline)
    {
        return Ok(done?);
    }
    let style = session.style().clone();
    let work = move || typed(values, &types, (&style, now_us));
    Ok(session.prepare_aside(work).await?.0)
}

async fn execute(session: &mut Session, statement: Statement) -> Result<Outcome> {
    let prepared = session
        .prepare(&statement.parsed, &statement.parameters.hints)
        .await?;
    let values = parameters(session, &prepared, statement.parameters.values).await?;
    let mut execution = session.run(&prepared, &values).await?;
    let batches = execution.collect().await?;
    if let Tag::Changed(_, rows) = execution.tag {
        return Ok(Outcome {
            rows: rows.cast_signed(),
            ..Outcome::default()
        });
    }
    let row = batches.iter().find(|own| own.num_rows() == 1);
    let (row, columns) = (row.zip(prepared.columns.as_ref()))
        .ok_or_else(|| Failure::internal("a REST statement without its row"))?;
    let value = |at: usize| value_at(row.column(at), 0, &columns[at].data_type);
    let number = |at| {
        value(at).map(|own| {
            if let Value::Int8(own) = own {
                Some(own)
            } else {
                None
            }
        })
    };
    let bytes = |at| {
        value(at).map(|own| match own {
            Value::Text(text) => Some(text.into_bytes()),
            Value::Bytea(bytes) => Some(bytes),
            _ => None,
        })
    };
    // The body waits for its client, however slow that is.
    let mut counted = Counted::new(
        &session
            .worker()
            .node
            .shared()
            .buffers
            .of(session.claimant()),
    );
    let body = bytes(1)?.unwrap_or_default();
    counted.resize(body.len())?;
    Ok(Outcome {
        rows: number(0)?.unwrap_or(0),
        body: counted.attach(body),
        total: number(2)?,
        inserted: number(3)?,
        key: bytes(4)?.and_then(|own| String::from_utf8(own).ok()),
    })
}

/// Fails with 53N01 if the `rows` of a body and those that are embedded in them exceed the budget.
async fn check_budget(session: &Session, plan: &Plan, mut rows: u64, body: &Bytes) -> Result<()> {
    let Some(most) = budget::limit(session, Limit::RowsReturned) else {
        return Ok(());
    };
    // An embedded row takes at least two bytes.
    if rows + body.len() as u64 / 2 > most && plan.columns.iter().any(|own| own.1.has_rows()) {
        let (body, media, columns) = (body.clone(), plan.media.clone(), plan.columns.clone());
        let count = move || nesting::embedded_rows(&body, &media, &columns);
        rows += session.prepare_aside(count).await?.0;
    }
    if rows > most {
        return Err(Limit::RowsReturned.exceeded(most).into());
    }
    Ok(())
}

/// Runs the statement in the open transaction, and builds the response.
async fn respond(
    session: &mut Session,
    request: &Request,
    plan: &Plan,
    statement: Statement,
) -> Result<Response> {
    let outcome = execute(session, statement).await?;
    if !outcome.body.is_empty() {
        // The statement returns one row, so the session has not counted those in it.
        let rows = outcome.rows.cast_unsigned();
        check_budget(session, plan, rows, &outcome.body).await?;
        Counters::add(&session.worker().node.counters.rows_sent, rows);
    }
    if request.preferences.has("tx", "rollback") {
        // No commit will check the deferred constraints.
        let check = Arc::new(sql!("SET CONSTRAINTS ALL IMMEDIATE").statement()?);
        let check = session.prepare(&check, &[]).await?;
        session.run(&check, &Arc::default()).await?;
    }
    let mut response = reply::build(request, plan, outcome)?;
    custom::replace(response.headers_mut(), custom::chosen_headers(session)?);
    if let Some(status) = custom::chosen_status(session)? {
        *response.status_mut() = status;
    }
    Ok(response)
}

/// Answers a request in a new session.
pub(super) async fn answer(
    session: &mut Session,
    exposed: Arc<[String]>,
    request: Request,
) -> Result<Response> {
    configure(session, &request)?;
    let request = Arc::new(request);
    if request.method == Method::OPTIONS {
        let (methods, _) = with_schema(session, exposed, &request, plan::methods).await?;
        return Ok(([(header::ALLOW, methods)], ()).into_response());
    }
    let ((plan, statement), _memory) = with_schema(session, exposed, &request, plan::build).await?;
    let is_stable = matches!(plan.action, Action::Call { is_volatile, .. } if !is_volatile);
    if request.method.is_safe() || is_stable {
        session.confine();
    }
    session.begin_block(Modes::default())?;
    let response = respond(session, &request, &plan, statement).await;
    if response.is_err() || request.preferences.has("tx", "rollback") {
        session.roll_back_block().await;
    } else {
        session.commit_block().await?;
    }
    response
}
