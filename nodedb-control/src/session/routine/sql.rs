//! Bodies in SQL: the statements run in order, and the rows of the last one are the result. The actions of a rule are such a body.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::routine::{Callee, Declared};
use nodedb_planner::plan::Projection;
use nodedb_query::BindContext;
use nodedb_query::Variables;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_transaction::execute::compute::Computer;
use nodedb_transaction::transaction::routine_calls::{Returned, TriggerData};
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::RowType;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::session::Session;
use crate::session::execution::{Execution, Tag};

pub(super) async fn run_sql(
    session: &mut Session,
    callee: &Callee,
    arguments: Vec<Value>,
) -> Result<Returned> {
    let routine = &callee.routine;
    let context = |place: &str, failure: Failure| {
        let line = format!("SQL function \"{}\" {place}", routine.name);
        failure.without_position().with_context(line)
    };
    let at_startup = |failure| context("during startup", failure);
    let statements = routine.statements().map_err(at_startup)?;
    if statements.is_empty() && !callee.returns_void() {
        conversion(session, callee, None).map_err(at_startup)?;
    }
    let mut values = Vec::new();
    for (at, parsed) in statements.iter().enumerate() {
        let is_result = at + 1 == statements.len() && !callee.returns_void();
        let run = async {
            let mut execution = run_statement(
                session,
                &Variables::of_callee(callee, is_result)?,
                parsed,
                &arguments,
            )
            .await?;
            if is_result {
                return result(session, callee, execution).await;
            }
            while execution.next().await?.is_some() {}
            Ok(Vec::new())
        };
        values = run
            .await
            .map_err(|failure| context(&format!("statement {}", at + 1), failure))?;
    }
    Ok(if routine.returns_set {
        Returned::Set(values)
    } else {
        Returned::Value(values.pop().unwrap_or(Value::Null))
    })
}

/// Runs the actions of a rule for one row of its view, in the place of an `INSTEAD OF` trigger. They have the privileges of the
/// view's owner on the relations that they name. All else, such as the functions that they call, is the session's (S2).
///
/// Returns the row for `RETURNING`. The row counts as written if the last action with the rule's own command has written any.
pub(super) async fn run_rule(
    session: &mut Session,
    rule: &Callee,
    data: TriggerData,
) -> Result<Returned> {
    let catalog = session.catalog();
    let view = catalog.view(&data.table.name);
    let view = view.ok_or_else(|| Failure::internal("a rule without its view"))?;
    // PostgreSQL runs each action once for all rows, so none of them sees another.
    if data.is_second_row {
        let context = nodedb_query::BindContext {
            catalog: session.session_catalog(catalog.clone()),
            session: &session.info,
            text: "",
        };
        if nodedb_query::reads_own_writes(&context, &rule.routine) {
            let what = "writing several rows through a rule that reads a table which it writes";
            let hint = "Write one row in each statement, or use an INSTEAD OF trigger.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
    }
    let of = RowType::of_view(view)?;
    let fields = of.fields().unwrap_or_default();
    let mut arguments = Vec::new();
    for row in data.old.iter().chain(&data.new) {
        arguments.push(Value::Record(Record::new(
            of,
            &row[..fields.len().min(row.len())],
        )?));
    }
    let callee = Callee {
        parameters: vec![DataType::Record(of); arguments.len()],
        returns: DataType::Record(of),
        columns: fields
            .iter()
            .map(|own| (own.name.clone(), own.data_type))
            .collect(),
        ..rule.clone()
    };
    let variables = Arc::new(Variables {
        is_resolved: true,
        lender: Some(view.access.owner),
        ..Variables::of_routine(&rule.routine, &callee)
    });
    let (mut row, mut is_written) = (data.new.or(data.old), false);
    for action in rule.routine.statements()?.iter() {
        let run = run_statement(session, &variables, action, &arguments).await;
        let mut execution = run.map_err(Failure::without_position)?;
        let count = match execution.tag {
            Tag::Changed(command, count) if command.starts_with(data.event.name()) => Some(count),
            _ => None,
        };
        is_written = count.map_or(is_written, |count| count > 0);
        if count.is_none() || execution.columns.is_none() {
            while execution.next().await?.is_some() {}
        } else if let Some(Value::Record(returned)) =
            result(session, &callee, execution).await?.pop()
        {
            row = Some(returned.values()?);
        }
    }
    Ok(Returned::Trigger(row.filter(|_| is_written)))
}

async fn run_statement(
    session: &mut Session,
    variables: &Arc<nodedb_query::Variables>,
    parsed: &Arc<Parsed>,
    arguments: &[Value],
) -> Result<Execution> {
    if matches!(parsed.statement, Statement::Transaction(_)) {
        let message = format!("{} is not allowed in an SQL function", parsed.syntax.tag);
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    let prepared = session.prepare_inner(parsed, variables).await?;
    session
        .run_inner(&prepared, &prepared.arguments(arguments)?)
        .await
        .map(Execution::unpadded)
}

/// The rows of the last statement as values of the result type: all of them for a set, otherwise the first.
async fn result(
    session: &Session,
    callee: &Callee,
    mut execution: Execution,
) -> Result<Vec<Value>> {
    let conversion = conversion(session, callee, execution.columns.as_deref())?;
    let conversion = conversion.map(std::sync::Arc::new);
    let computer = Computer::new(session.worker.clone(), session.deadline());
    let (mut values, mut memory) = (Vec::new(), Charge::new(session.inner.account()?));
    while let Some(batch) = execution.next().await? {
        let rows = if callee.routine.returns_set {
            batch
        } else {
            batch.slice(0, batch.num_rows().min(1))
        };
        let rows: RecordBatch = match &conversion {
            Some(conversion) => computer.project(conversion, rows).await?,
            None => rows,
        };
        memory.add(execution.kept_bytes(&rows) + rows.num_rows() * size_of::<Value>())?;
        for row in 0..rows.num_rows() {
            values.push(value_at(rows.column(0), row, &callee.returns)?);
        }
        if !callee.routine.returns_set && !values.is_empty() {
            break;
        }
    }
    Ok(values)
}

/// What makes a result of a row of these columns; `None` if the only column is that already.
fn conversion(
    session: &Session,
    callee: &Callee,
    columns: Option<&[ResultColumn]>,
) -> Result<Option<Projection>> {
    let is_domain = matches!(callee.routine.returns, Declared::Named { .. })
        && !callee.returns.needs_definition();
    if !is_domain && matches!(columns, Some([only]) if only.data_type == callee.returns) {
        return Ok(None);
    }
    let context = BindContext {
        catalog: session.session_catalog(session.catalog()),
        session: &session.info,
        text: "",
    };
    nodedb_query::result_of(callee, columns, &context).map(Some)
}
