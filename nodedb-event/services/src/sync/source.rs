//! The query of one table of a pull. It runs with the rights of the session, so it returns nothing that is hidden (S1).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_planner::plan::Cost;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::build::Sql;
use nodedb_sql::{parse, sql};
use nodedb_sync::{Column, Object, PullTable, Row, Schema};
use nodedb_transaction::catalog::sync::stamps_key;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::persist::sync::{self, Data, PAGE_ROWS};
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, budget, key};

use super::values::{Format, row_at};
use super::{column, has_key, may_read, next_command, position_of, synced_table};
use crate::json_value;

/// A condition is parsed for each reply.
const CONDITION_BYTES_MAX: usize = 64 << 10;
/// Keys of one lookup. A shorter list is padded, so that all share a plan.
const LOOKUP_KEYS: usize = 32;
/// What a value takes in a message in memory, beside its content.
const MEMBER_BYTES: usize = 160;

pub(super) struct Source {
    pub table: Arc<Collection>,
    /// The key first.
    columns: Vec<usize>,
    format: Format,
    /// It ends with its condition.
    query: Sql,
    prepared: Rc<Prepared>,
    parameters: Vec<Value>,
}

impl Source {
    /// Prepares the `SELECT` that reads one table for a replica's pull request. Fails if the query is invalid or not
    /// permitted, and with 55000 if the table is not synced.
    pub async fn new(session: &Session, wanted: &PullTable, format: Format) -> Result<Source> {
        let (table, who) = (synced_table(session, &wanted.table)?, session.who());
        let others: Vec<usize> = match &wanted.columns {
            Some(names) => names
                .iter()
                .map(|name| position_of(&table, name))
                .collect::<Result<_>>()?,
            None => table
                .kept()
                .filter(|at| may_read(&who, &table, *at))
                .collect(),
        };
        let others = std::collections::BTreeSet::from_iter(
            others.into_iter().filter(|at| !table.is_key(*at)),
        );
        let columns = Vec::from_iter(table.key.iter().copied().chain(others));
        let condition = match &wanted.condition {
            Some(text) if text.len() > CONDITION_BYTES_MAX => {
                let message = format!("a condition can have at most {CONDITION_BYTES_MAX} bytes");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            Some(text) => Sql::expression(&parse::expression(text)?),
            None => sql!("true"),
        };
        let list = Sql::list(columns.iter().map(|at| column(&table, *at)));
        let query = sql!(
            "SELECT {} FROM {} WHERE {}",
            list,
            Sql::relation(&table.name),
            condition
        );
        let prepared = session
            .prepare(
                &Arc::new(query.statement()?),
                &vec![None; wanted.params.len()],
            )
            .await?;
        // Further parameters would be the keys of a lookup, which may be those of hidden rows.
        if prepared.parameters.len() != wanted.params.len() {
            let (given, needed) = (wanted.params.len(), prepared.parameters.len());
            let message = format!(
                "the subscription has {given} parameters, but its condition requires {needed}"
            );
            return Err(Failure::new(SqlState::ProtocolViolation, message));
        }
        let texts = Vec::from_iter(wanted.params.iter().map(ToString::to_string));
        let types = prepared.parameters.clone();
        let read = move || -> Result<Vec<Value>> {
            let typed = texts.iter().zip(&types);
            typed
                .map(|(json, of)| json_value::parameter(json, of))
                .collect()
        };
        let parameters = match budget::attempt(&read) {
            Some(parameters) => parameters?,
            None => offload(session.worker(), &session.deadline(), read).await?,
        };
        Ok(Source {
            table,
            columns,
            format,
            query,
            prepared,
            parameters,
        })
    }

    pub fn schema(&self) -> Schema {
        let name = |at: &usize| self.table.columns[*at].name.clone();
        let column = |at: &usize| Column {
            name: name(at),
            data_type: self.table.columns[*at].data_type.name(),
        };
        let counters = self
            .table
            .properties
            .synced
            .iter()
            .flat_map(|own| &own.counters);
        Schema {
            key: self.table.key.iter().map(name).collect(),
            columns: self.columns.iter().map(column).collect(),
            counters: counters
                .filter(|at| self.columns.contains(at))
                // A replica adds only integers. It sets the `numeric` counters of peers like other columns.
                .filter(|at| !matches!(self.table.columns[**at].data_type, DataType::Numeric(_)))
                .map(name)
                .collect(),
        }
    }

    pub fn key_object(&self, key: &[Value]) -> Object {
        self.format.object(&self.table, &self.table.key, key)
    }

    /// Whether the rows that a sync replica subscribes to must be reread periodically, because watching for writes to them
    /// is not enough. That is so if the subscription's condition or a row policy depends on other rows or on the clock.
    pub async fn is_polled(&self, session: &Session) -> bool {
        let Kind::Bound(bound) = &self.prepared.kind else {
            return true;
        };
        let (bound, parameters, environment) = (
            bound.clone(),
            self.parameters.clone(),
            session.environment(),
        );
        let plan = move || bound.live(&parameters, &environment, false);
        let plan = next_command(session)
            .computer()
            .run(Cost::Unknown, plan)
            .await;
        !plan.is_ok_and(|plan| !plan.is_polled && plan.tables.len() == 1)
    }

    pub async fn all_rows(&self, session: &mut Session, memory: &mut Charge) -> Result<Vec<Row>> {
        self.read(session, &self.prepared, self.parameters.clone(), memory)
            .await
    }

    /// Reads the rows with the primary keys `keys` for a sync replica. Rows outside the replica's subscription are left
    /// out.
    pub async fn rows_of(
        &self,
        session: &mut Session,
        keys: &[Vec<Value>],
        memory: &mut Charge,
    ) -> Result<Vec<Row>> {
        let (mut rows, width) = (Vec::new(), self.table.key.len());
        let count = if keys.len() < 4 { 1 } else { LOOKUP_KEYS };
        let first = self.parameters.len() + 1;
        let lookup = match count {
            1 => has_key(&self.table, first),
            _ if width > 1 => {
                let terms = (0..count).map(|at| has_key(&self.table, first + at * width));
                sql!("({})", Sql::join(" OR ", terms))
            }
            _ => sql!(
                "{} IN ({})",
                column(&self.table, self.table.key[0]),
                Sql::list((first..first + count).map(Sql::parameter))
            ),
        };
        let Some(sample) = keys.first() else {
            return Ok(rows);
        };
        let of_keys = sample
            .iter()
            .map(Value::data_type_hint)
            .cycle()
            .take(count * width);
        let hints = Vec::from_iter(
            self.prepared
                .parameters
                .iter()
                .copied()
                .map(Some)
                .chain(of_keys),
        );
        let prepared = session
            .prepare(
                &Arc::new(sql!("{} AND {}", self.query, lookup).statement()?),
                &hints,
            )
            .await?;
        for keys in keys.chunks(count) {
            let parameters = self
                .parameters
                .iter()
                .chain(keys.iter().cycle().take(count).flatten());
            rows.extend(
                self.read(session, &prepared, parameters.cloned().collect(), memory)
                    .await?,
            );
        }
        Ok(rows)
    }

    async fn read(
        &self,
        session: &mut Session,
        prepared: &Rc<Prepared>,
        parameters: Vec<Value>,
        memory: &mut Charge,
    ) -> Result<Vec<Row>> {
        let mut execution = session.run(prepared, &parameters.into()).await?;
        let types = Vec::from_iter(
            execution
                .columns
                .iter()
                .flat_map(|all| all.iter())
                .map(|column| column.data_type),
        );
        let (deadline, mut rows) = (session.deadline(), Vec::new());
        let (statement, _snapshot) = next_command(session).snapshot();
        while let Some(batch) = execution.next().await? {
            for from in (0..batch.num_rows()).step_by(PAGE_ROWS) {
                let page = from..batch.num_rows().min(from + PAGE_ROWS);
                let page = page
                    .map(|row| row_at(&batch, row, &types))
                    .collect::<Result<Vec<_>>>()?;
                let bytes: usize = page
                    .iter()
                    .flatten()
                    .map(nodedb_expr::expr::simple::value_bytes)
                    .sum();
                let estimate =
                    3 * bytes + MEMBER_BYTES * page.len() * (types.len() + self.table.key.len());
                memory.add(estimate)?;
                let key_of = |values: &Vec<Value>| {
                    Ok(stamps_key(
                        session.worker().database(),
                        &self.table,
                        &key::of_all(&values[..self.table.key.len()])?,
                    ))
                };
                let keys = page.iter().map(key_of).collect::<Result<Vec<_>>>()?;
                let stamps = sync::get(session.worker(), &statement, &keys, Data::Without).await?;
                let versions =
                    BTreeMap::from_iter(stamps.into_iter().map(|entry| (entry.key, entry.time_us)));
                let (table, columns, format) =
                    (self.table.clone(), self.columns.clone(), self.format);
                let render = move || {
                    let row = |(values, key): (&Vec<Value>, &Vec<u8>)| {
                        let version = versions.get(key).copied().unwrap_or(0);
                        Row::new(
                            format.object(&table, &table.key, values),
                            format.object(&table, &columns, values),
                            version,
                        )
                    };
                    let rows = Vec::from_iter(page.iter().zip(&keys).map(row));
                    Ok((rows, budget::held()))
                };
                let (page, held) = if bytes > ROW_BYTES_MAX {
                    offload(session.worker(), &deadline, render).await?
                } else {
                    budget::scope(render)?
                };
                // Documents, arrays and vectors are far larger as trees.
                memory.add(held.saturating_sub(estimate))?;
                rows.extend(page);
                deadline.check()?;
            }
        }
        Ok(rows)
    }
}
