//! `SELECT set_config(name, value, is_local)`.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::setting::SetConfig;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Session;
use super::execution::{Execution, Tag};
use super::utility::{rows, set_config_columns};

pub(super) async fn set_config(
    session: &mut Session,
    prepared: &Prepared,
    set: &SetConfig,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let shape = nodedb_sql::build::cache_key(&set.arguments);
    let query = Parsed::new(&shape, Statement::Sql(Box::new(set.arguments.clone())));
    let query = session.prepare_part(&Arc::new(query), prepared).await?;
    let apply =
        async |session: &mut Session| apply(session, set, &query, parameters, deadline).await;
    session.atomically(query.acts(), deadline, apply).await
}

/// `query` computes the arguments.
async fn apply(
    session: &mut Session,
    set: &SetConfig,
    query: &Rc<Prepared>,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let given = session.run_counted(query, parameters, deadline.clone());
    let given = given.await?.collect().await?;
    let given = given.first().filter(|row| row.num_rows() == 1);
    let given = given.ok_or_else(|| Failure::internal("arguments without a row"))?;
    let types = [DataType::Text(None), DataType::Text(None), DataType::Bool];
    let before = session.settings.clone();
    let changed = set_all(session, set, given, &types);
    if changed.is_err() {
        session.settings.go_back_to(before);
    }
    session.settings_changed();
    let columns = set_config_columns(set);
    let batches = rows(&columns, vec![changed?])?;
    Ok(Execution::ready(columns, Tag::Rows("SELECT"), batches))
}

/// Gives the values that were read, then the new ones.
fn set_all(
    session: &mut Session,
    set: &SetConfig,
    given: &RecordBatch,
    types: &[DataType],
) -> Result<Vec<Value>> {
    let mut shown = Vec::with_capacity(set.names.len());
    for read in 0..set.reads {
        shown.push(value_at(given.column(read), 0, &DataType::Text(None))?);
    }
    for call in 0..set.names.len() - set.reads {
        let first = set.reads + 3 * call;
        let value = |at: usize| value_at(given.column(first + at), 0, &types[at]);
        let (Value::Text(name), value, is_local) = (value(0)?, value(1)?, value(2)?) else {
            let message = "SET requires parameter name";
            return Err(Failure::new(SqlState::NullValueNotAllowed, message));
        };
        let is_local = is_local == Value::Bool(true);
        if !is_local {
            session.set_for_good(&name);
        } else if !session.set_local(&name)? {
            // The transaction ends with this statement, so the value is only checked.
            let mut trial = session.settings.clone();
            match &value {
                Value::Text(value) => trial.set(&name, value)?,
                _ => trial.reset(&name)?,
            }
            shown.push(Value::Text(trial.get(&name).unwrap_or_default()));
            continue;
        }
        match &value {
            Value::Text(value) => session.set_setting(&name, value)?,
            _ => session.reset_setting(&name)?,
        }
        shown.push(Value::Text(session.settings.get(&name)?));
    }
    Ok(shown)
}
