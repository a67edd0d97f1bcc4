//! Runs the actions of a rule for one row of its view, in the place of an `INSTEAD OF` trigger.
//!
//! The actions have the privileges of the view's owner on the relations that they name. All else, such as `current_user` and the
//! functions that they call, is the session's (S2).

use std::sync::Arc;

use nodedb_expr::routine::Callee;
use nodedb_query::Variables;
use nodedb_transaction::transaction::routine_calls::{Returned, TriggerData};
use nodedb_types::datatype::RowType;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, Value};

use super::sql::{result, run_statement};
use crate::session::Session;
use crate::session::execution::Tag;

/// Returns the row for `RETURNING`. The row counts as written if the last action with the rule's own command has written any.
pub(super) async fn run_rule(
    session: &mut Session,
    rule: &Callee,
    data: TriggerData,
) -> Result<Returned> {
    let catalog = session.catalog();
    let view = catalog.view(&data.table.name);
    let view = view.ok_or_else(|| Failure::internal("a rule without its view"))?;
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
