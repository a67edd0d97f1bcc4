//! Expressions and statements of SQL in a body: their plans, `INTO`, `EXECUTE`, `PERFORM` and `CALL`.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::simple::{Inputs, assigned};
use nodedb_query::plans::{Kind, Prepared};
use nodedb_query::settings::plpgsql::ExtraCheck;
use nodedb_query::{Conflict, Variable, VariableUse, Variables};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::plpgsql::{IntoClause, Rows, SqlId, Target};
use nodedb_sql::statement::Class;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};

use super::compiled::{Layout, Plan, VariableType};
use super::cursor::RowReader;
use super::extra;
use super::frame::Frame;
use super::machine::{HEAVY_WORK, Machine};
use crate::session::Session;
use crate::session::end_user::is_in_trusted_code;
use crate::session::execution::Tag;

/// A statement with the values of its parameters.
pub(super) struct Ready {
    pub prepared: Rc<Prepared>,
    pub parameters: Arc<[Value]>,
    /// The row type of the statement's result, if it is already known.
    pub layout: Option<Rc<Layout>>,
    /// Whether the text can hold values that the client must not see.
    is_secret: bool,
}

impl Ready {
    /// Adds this statement's text to the context of `failure`, an error that the statement has raised.
    pub fn failed(&self, failure: Failure) -> Failure {
        if self.is_secret {
            return failure;
        }
        failure.with_context(format!("SQL statement \"{}\"", self.prepared.parsed.text))
    }
}

struct FrameInputs<'a> {
    frame: &'a Frame<'a>,
    uses: &'a [VariableUse],
    session: &'a Session,
}

impl Inputs for FrameInputs<'_> {
    #[inline]
    fn parameter(&self, index: usize) -> Result<Value> {
        self.frame.value(self.uses[index])
    }

    fn environment(&self) -> Environment {
        self.session.environment()
    }
}

fn syntax(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::SyntaxError, message)
}

impl Machine<'_> {
    fn is_valid(&self, plan: &Plan) -> bool {
        let is_valid = self.session.is_current(&plan.prepared)
            && plan
                .session
                .is_none_or(|id| id == self.session.registered.id)
            && plan
                .shapes
                .iter()
                .all(|(slot, shape)| self.frame.type_of(*slot) == *shape);
        if is_valid {
            plan.checked.set(self.frame.epoch);
        }
        is_valid
    }

    async fn plan(&mut self, id: SqlId) -> Result<Rc<Plan>> {
        let known = self.code.plans[id].borrow().clone();
        match known.filter(|plan| self.is_valid(plan)) {
            Some(plan) => Ok(plan),
            None => Box::pin(self.prepare(id)).await,
        }
    }

    async fn prepare(&mut self, id: SqlId) -> Result<Rc<Plan>> {
        let (code, frame) = (self.code, &self.frame);
        let parsed = code.body.sql[id].parsed.clone()?;
        let names = code.body.names_in(id).map(|name| Variable {
            label: name.label.clone(),
            name: name.name.clone(),
            slot: name.slot,
            data_type: frame.type_of(name.slot),
            collation: code.collation_of(name.slot),
        });
        let mut list: Vec<_> = names.collect();
        list.reverse();
        list.extend(code.table_variables(code.types.len()));
        let conflict = match code.body.variable_conflict {
            Some("use_variable") => Conflict::UseVariable,
            Some("use_column") => Conflict::UseColumn,
            _ => Conflict::Error,
        };
        let variables = Arc::new(Variables {
            list,
            conflict,
            is_resolved: false,
            is_only_checked: false,
            checked_as: None,
            lender: None,
            rows_max: code.body.rows_read(id),
        });
        let prepared = self.session.prepare_inner(&parsed, &variables).await?;
        let bound = match &prepared.kind {
            Kind::Bound(bound) | Kind::Explain { bound, .. } => Some(bound),
            Kind::Utility => None,
        };
        let is_query = matches!(parsed.statement, Statement::Sql(_));
        let slots = prepared.variable_uses().iter().map(|used| used.slot);
        let slots = slots.filter(|slot| {
            matches!(
                code.types.get(*slot),
                Some(VariableType::Record | VariableType::Operand)
            )
        });
        let columns = prepared.columns.as_deref().filter(|_| bound.is_some());
        let plan = Rc::new(Plan {
            simple: bound
                .filter(|_| is_query)
                .and_then(|bound| bound.simple_expression()),
            layout: columns.map(Layout::of_columns).transpose()?,
            shapes: slots.map(|slot| (slot, frame.type_of(slot))).collect(),
            session: bound
                .is_some_and(|bound| bound.is_of_session())
                .then_some(self.session.registered.id),
            checked: Cell::new(frame.epoch),
            prepared: prepared.clone(),
        });
        code.plans[id].replace(Some(plan.clone()));
        super::call::Cache::of(&self.session.worker)?.grow(prepared.kept_bytes());
        self.work += HEAVY_WORK;
        Ok(plan)
    }

    /// Evaluates an expression that needs no query and has a valid plan. `None` otherwise, or if it takes long.
    #[inline]
    fn evaluate_simple(&mut self, id: SqlId) -> Option<Result<(Value, DataType)>> {
        let plan = self.code.plans[id].borrow();
        let plan = plan.as_ref()?;
        // Only a query checks the owners of inlined functions.
        let trusts_all = self.session.info.trusted_owners.is_none();
        let simple = plan.simple.as_ref().filter(|_| trusts_all)?;
        if plan.checked.get() != self.frame.epoch && !self.is_valid(plan) {
            return None;
        }
        let inputs = FrameInputs {
            frame: &self.frame,
            uses: plan.prepared.variable_uses(),
            session: self.session,
        };
        let value = if simple.is_light() {
            simple.evaluate(&inputs)
        } else {
            self.work += HEAVY_WORK;
            budget::attempt(|| simple.evaluate(&inputs))?
        };
        Some(value.map(|value| (value, simple.data_type())))
    }

    /// Evaluates the expression `id` of the PL/pgSQL body, and returns its value and its type.
    #[inline]
    pub async fn evaluate(&mut self, id: SqlId) -> Result<(Value, DataType)> {
        match self.evaluate_simple(id) {
            Some(result) => result,
            None => Box::pin(self.evaluate_query(id)).await,
        }
    }

    pub async fn value(&mut self, id: SqlId) -> Result<Value> {
        let (value, data_type) = self.evaluate(id).await?;
        super::frame::with_blanks(value, data_type)
    }

    /// Evaluates the PL/pgSQL expression `id` as a condition, as for `IF` or `WHILE`. NULL counts as false.
    #[inline]
    pub async fn holds(&mut self, id: SqlId) -> Result<bool> {
        match self.evaluate(id).await?.0 {
            Value::Bool(truth) => Ok(truth),
            other => {
                Ok(assigned(other, &DataType::Bool, self.session.style())? == Value::Bool(true))
            }
        }
    }

    /// The value of an expression in its text form. `None` for NULL.
    pub async fn text(&mut self, id: SqlId) -> Result<Option<String>> {
        let mut written = String::new();
        match self.evaluate(id).await? {
            (Value::Null, _) => return Ok(None),
            (Value::Text(text), DataType::Char(length)) => {
                let blanks = (length as usize).saturating_sub(text.chars().count());
                written = text + &" ".repeat(blanks);
            }
            (Value::Text(text), _) => written = text,
            (value, _) => budget::scope(|| {
                text::format_in(&value, self.session.style(), &mut written);
                Ok(())
            })?,
        }
        Ok(Some(written))
    }

    async fn evaluate_query(&mut self, id: SqlId) -> Result<(Value, DataType)> {
        let was_planned = self.code.plans[id]
            .borrow()
            .as_ref()
            .is_some_and(|plan| self.is_valid(plan));
        let plan = self.plan(id).await?;
        if !was_planned && let Some(result) = self.evaluate_simple(id) {
            return result;
        }
        let ready = self.with_values(&plan)?;
        let mut rows = self.start_quietly(&ready).await?;
        let [only] = rows.fields() else {
            return Err(syntax(format!(
                "query returned {} columns",
                rows.fields().len()
            )));
        };
        let data_type = only.data_type;
        let value = rows.next().await?.and_then(|mut row| row.pop());
        if value.is_some() && rows.next().await?.is_some() {
            return Err(Failure::new(
                SqlState::CardinalityViolation,
                "query returned more than one row",
            ));
        }
        Ok((value.unwrap_or(Value::Null), data_type))
    }

    fn with_values(&self, plan: &Plan) -> Result<Ready> {
        let uses = plan.prepared.variable_uses().iter();
        Ok(Ready {
            prepared: plan.prepared.clone(),
            parameters: uses
                .map(|used| self.frame.value(*used))
                .collect::<Result<_>>()?,
            layout: plan.layout.clone(),
            is_secret: is_in_trusted_code(self.session),
        })
    }

    pub async fn ready(&mut self, id: SqlId) -> Result<Ready> {
        let plan = self.plan(id).await?;
        self.with_values(&plan)
    }

    async fn start_quietly(&mut self, ready: &Ready) -> Result<RowReader> {
        let execution = self
            .session
            .run_inner(&ready.prepared, &ready.parameters)
            .await;
        self.frame.invalidate();
        RowReader::new(execution?, ready.layout.clone())
    }

    /// Starts a statement and returns a reader that produces its rows on demand.
    pub async fn start(&mut self, ready: &Ready) -> Result<RowReader> {
        self.start_quietly(ready)
            .await
            .map_err(|failure| ready.failed(failure))
    }

    /// The statements of an `EXECUTE`, its arguments, these as the variables `$n`, and the charge for all of it.
    async fn dynamic(
        &mut self,
        text: SqlId,
        using: &[SqlId],
    ) -> Result<(Vec<Parsed>, Vec<Value>, Arc<Variables>, Charge)> {
        let Some(text) = self.text(text).await? else {
            let message = "query string argument of EXECUTE is null";
            return Err(Failure::new(SqlState::NullValueNotAllowed, message));
        };
        let (mut values, mut types) = (Vec::new(), Vec::new());
        let mut memory = Charge::new(self.session.inner.account()?);
        memory.add(text.len())?;
        for argument in using {
            let (value, data_type) = self.evaluate(*argument).await?;
            // A value of the type `record` tells its own fields.
            let own = value
                .data_type_hint()
                .filter(|_| matches!(data_type, DataType::Record(_)));
            types.push(("", own.unwrap_or(data_type)));
            memory.add(nodedb_expr::expr::simple::value_bytes(&value))?;
            values.push(value);
        }
        let all = self.session.parse_inner(&text).await?;
        let mut variables = Variables::of_arguments("", types);
        variables
            .list
            .extend(self.code.table_variables(values.len()));
        values.extend(self.frame.tables.iter().map(|rows| Value::clone(rows)));
        Ok((all, values, Arc::new(variables), memory))
    }

    async fn dynamic_ready(
        &mut self,
        parsed: Parsed,
        values: &[Value],
        variables: &Arc<Variables>,
    ) -> Result<Ready> {
        let begins_like_query = parsed
            .text
            .get(..6)
            .is_some_and(|word| word.eq_ignore_ascii_case("select"));
        let refusal = match &parsed.statement {
            Statement::Schema(_) if begins_like_query => {
                "EXECUTE of SELECT ... INTO is not implemented"
            }
            Statement::Transaction(_)
                if parsed.syntax.class == Class::Transaction
                    && !parsed.syntax.tag.starts_with("SET") =>
            {
                "EXECUTE of transaction commands is not implemented"
            }
            _ => {
                let prepared = self
                    .session
                    .prepare_inner(&Arc::new(parsed), variables)
                    .await?;
                return Ok(Ready {
                    parameters: prepared.arguments(values)?,
                    prepared,
                    layout: None,
                    is_secret: is_in_trusted_code(self.session),
                });
            }
        };
        Err(Failure::new(SqlState::FeatureNotSupported, refusal))
    }

    /// Prepares the query of a loop, a cursor or `RETURN QUERY`. Fails with 42P11 unless the query is a single statement
    /// that returns rows.
    pub async fn query(&mut self, query: &Rows) -> Result<Ready> {
        let no_cursor = |what: &str| {
            Failure::new(
                SqlState::InvalidCursorDefinition,
                format!("cannot open {what} as cursor"),
            )
        };
        let ready = match query {
            Rows::Static(id) => self.ready(*id).await?,
            Rows::Dynamic(text, using) => {
                let (mut all, values, variables, _memory) = self.dynamic(*text, using).await?;
                match (all.pop(), all.is_empty()) {
                    (Some(only), true) => self.dynamic_ready(only, &values, &variables).await?,
                    (Some(_), false) => return Err(no_cursor("multi-query plan")),
                    (None, _) => return Err(no_cursor("empty query")),
                }
            }
        };
        match ready.prepared.columns {
            Some(_) => Ok(ready),
            None => Err(no_cursor(&format!(
                "{} query",
                ready.prepared.parsed.syntax.tag
            ))),
        }
    }

    pub async fn perform(&mut self, id: SqlId) -> Result<()> {
        let ready = self.ready(id).await?;
        let mut rows = self.start(&ready).await?;
        self.row_count = rows
            .count()
            .await
            .map_err(|failure| ready.failed(failure))?;
        self.frame.set_found(self.row_count > 0);
        Ok(())
    }

    /// Runs a static SQL statement or a dynamic `EXECUTE`, with an optional `INTO` clause.
    pub async fn run_statement(
        &mut self,
        statement: &Rows,
        into: Option<&IntoClause>,
    ) -> Result<()> {
        let (all, values, variables, _memory) = match statement {
            Rows::Static(id) => {
                let ready = self.ready(*id).await?;
                return self.run_ready(&ready, into, false).await;
            }
            Rows::Dynamic(text, using) => self.dynamic(*text, using).await?,
        };
        if all.is_empty() && into.is_some() {
            return Err(no_data_for_into());
        }
        self.row_count = 0;
        let mut all = all.into_iter().peekable();
        while let Some(parsed) = all.next() {
            let ready = self.dynamic_ready(parsed, &values, &variables).await?;
            self.run_ready(&ready, into.filter(|_| all.peek().is_none()), true)
                .await?;
        }
        Ok(())
    }

    /// Runs a statement to its end, or as far as `INTO` needs. One of `EXECUTE` does not set `FOUND`.
    async fn run_ready(
        &mut self,
        ready: &Ready,
        into: Option<&IntoClause>,
        is_dynamic: bool,
    ) -> Result<()> {
        let mut rows = self.start(ready).await?;
        let is_write = matches!(
            rows.tag(),
            Tag::Changed("INSERT" | "UPDATE" | "DELETE" | "MERGE", _)
        );
        let is_query = *rows.tag() == Tag::Rows("SELECT");
        let failed = |failure| ready.failed(failure);
        let (first, mut count) = match (into, rows.has_columns()) {
            (Some(_), false) => return Err(no_data_for_into()),
            (None, true) if !is_dynamic => {
                let failure = syntax("query has no destination for result data");
                return Err(if is_query {
                    failure.with_hint(
                        "If you want to discard the results of a SELECT, use PERFORM instead.",
                    )
                } else {
                    failure
                });
            }
            (None, _) => (None, rows.count().await.map_err(failed)?),
            (Some(into), true) => {
                let first = rows.next_row().await.map_err(failed)?;
                let mut count = u64::from(first.values.is_some());
                if is_dynamic {
                    count += rows.count().await.map_err(failed)?;
                } else if into.is_strict {
                    count += u64::from(rows.next().await.map_err(failed)?.is_some());
                } else if !is_write
                    && self
                        .session
                        .settings
                        .extra_check(ExtraCheck::TooManyRows)
                        .is_some()
                    && rows.next().await.map_err(failed)?.is_some()
                {
                    extra::report(self.session, ExtraCheck::TooManyRows, || {
                        Failure::new(SqlState::TooManyRows, "query returned more than one row")
                    })?;
                }
                (Some(first), count)
            }
        };
        if let Tag::Changed(_, changed) = rows.tag() {
            count = *changed;
        }
        drop(rows);
        self.row_count = count;
        if !is_dynamic && (is_write || is_query) {
            self.frame.set_found(count > 0);
        }
        let (Some(into), Some(first)) = (into, first) else {
            return Ok(());
        };
        let failure = match count {
            0 if into.is_strict => Failure::new(SqlState::NoDataFound, "query returned no rows"),
            2.. if into.is_strict || (is_write && !is_dynamic) => {
                let failure =
                    Failure::new(SqlState::TooManyRows, "query returned more than one row");
                if is_dynamic {
                    failure
                } else {
                    failure.with_hint("Make sure the query returns a single row, or use LIMIT 1.")
                }
            }
            _ => return self.assign_row(&into.targets, first).await,
        };
        Err(self.with_parameters(failure, ready, is_dynamic))
    }

    /// Adds the values of the variables to a failure of `INTO`, if `print_strict_params` is on.
    fn with_parameters(&self, failure: Failure, ready: &Ready, is_dynamic: bool) -> Failure {
        let is_set = || self.is_on("plpgsql.print_strict_params") == Some(true);
        if !self.code.body.print_strict_params.unwrap_or_else(is_set) || ready.parameters.is_empty()
        {
            return failure;
        }
        let mut all: Vec<_> = ready
            .prepared
            .variable_uses()
            .iter()
            .zip(ready.parameters.iter())
            .filter(|(used, _)| is_dynamic || used.slot < self.code.types.len())
            .collect();
        all.sort_by_key(|(used, _)| used.slot);
        let shown = all.into_iter().map(|(used, value)| {
            let name = if is_dynamic {
                format!("${}", used.slot + 1)
            } else {
                self.code.body.variables[used.slot].name.to_string()
            };
            if value.is_null() {
                return format!("{name} = NULL");
            }
            let mut written = String::new();
            text::format_in(value, self.session.style(), &mut written);
            format!("{name} = '{}'", written.replace('\'', "''"))
        });
        failure.with_detail(format!(
            "parameters: {}",
            shown.collect::<Vec<_>>().join(", ")
        ))
    }

    /// Returns the value of a Boolean PL/pgSQL setting, or `None` if the session has not set it.
    pub fn is_on(&self, setting: &str) -> Option<bool> {
        let value = self.session.settings.get(setting).ok()?;
        Some(text::parse(&value, &DataType::Bool).ok()? == Value::Bool(true))
    }

    /// Runs a `CALL` or `DO` statement inside a PL/pgSQL routine. `arguments` has, for each argument that is a variable,
    /// that variable. The values of the procedure's output parameters are assigned to these variables.
    pub async fn call(&mut self, id: SqlId, arguments: &[Option<Target>]) -> Result<()> {
        let ready = self.ready(id).await?;
        let targets = output_targets(&ready.prepared, arguments)?;
        for target in &targets {
            self.code.body.variables[target.slot].check_assignable()?;
        }
        if self.may_commit {
            self.hold_loops().await?;
        }
        self.session.inner.pass_commit(self.may_commit);
        let rows = self.start(&ready).await;
        self.session.inner.pass_commit(false);
        let values = rows?.next().await?.into_iter().flatten();
        for (target, value) in targets.into_iter().zip(values) {
            self.assign(target, value).await?;
        }
        Ok(())
    }
}

/// The variables that get the output parameters of a `CALL`. Fails with 42601 if an argument for one is no variable.
fn output_targets<'t>(
    prepared: &Prepared,
    arguments: &'t [Option<Target>],
) -> Result<Vec<&'t Target>> {
    let Kind::Bound(bound) = &prepared.kind else {
        return Ok(Vec::new());
    };
    let Some(call) = bound.procedure() else {
        return Ok(Vec::new());
    };
    let parameters = call.callee.routine.parameters.iter().zip(1..);
    let outputs = parameters
        .filter(|(parameter, _)| parameter.mode.is_output())
        .zip(&call.outputs);
    let targets = outputs.map(|((parameter, number), written)| {
        written.and_then(|at| arguments.get(at)?.as_ref()).ok_or_else(|| {
            let name = parameter.name.as_ref().map_or(number.to_string(), |name| format!("\"{name}\""));
            syntax(format!("procedure parameter {name} is an output parameter but corresponding argument is not writable"))
        })
    });
    targets.collect()
}

fn no_data_for_into() -> Failure {
    syntax("INTO used with a command that cannot return data")
}
