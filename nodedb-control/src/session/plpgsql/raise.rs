//! `RAISE`, `ASSERT` and `GET DIAGNOSTICS`.

use nodedb_sql::plpgsql::{
    Diagnostic, Raise, RaiseOption, SqlId, Target, is_sqlstate, sqlstates_of,
};
use nodedb_types::failure::{Names, Object};
use nodedb_types::limits::VALUE_BYTES_MAX;
use nodedb_types::notice::Level;
use nodedb_types::{Failure, Result, SqlState, Value};

use super::machine::Machine;

/// The number of variants of [`RaiseOption`].
const OPTIONS: usize = RaiseOption::Schema as usize + 1;

/// Most bytes of the texts of one `RAISE`, so that it fits into a message of any protocol.
const RAISE_BYTES_MAX: usize = VALUE_BYTES_MAX / 4;

/// Counts a text of a `RAISE`. Fails with 54000 when they are too long together.
fn count(bytes: &mut usize, text: &str) -> Result<()> {
    *bytes += text.len();
    if *bytes <= RAISE_BYTES_MAX {
        Ok(())
    } else {
        let message = format!("the texts of RAISE take at most {RAISE_BYTES_MAX} bytes");
        Err(Failure::new(SqlState::ProgramLimitExceeded, message))
    }
}

/// The report of a `RAISE` with these options. `condition`: as it was written, and its SQLSTATE.
fn report(
    level: Option<Level>,
    condition: Option<(String, String)>,
    options: [Option<String>; OPTIONS],
) -> Failure {
    let [
        _,
        message,
        detail,
        hint,
        column,
        constraint,
        data_type,
        table,
        schema,
    ] = options;
    let (written, sqlstate) = condition.unzip();
    let sqlstate = sqlstate.filter(|code| code != SqlState::SuccessfulCompletion.code());
    let sqlstate = sqlstate.as_deref().unwrap_or(match level {
        None => SqlState::RaiseException.code(),
        Some(Level::Warning) => SqlState::Warning.code(),
        Some(_) => SqlState::SuccessfulCompletion.code(),
    });
    let message = message.or(written).unwrap_or_else(|| sqlstate.to_owned());
    let object = Object {
        table: None,
        column,
        constraint,
    };
    let names = Names {
        schema,
        table,
        data_type,
    };
    let failure = Failure::raised(sqlstate, message)
        .with_object(object)
        .with_names(names);
    let failure = detail.into_iter().fold(failure, Failure::with_detail);
    hint.into_iter().fold(failure, Failure::with_hint)
}

impl Machine<'_> {
    pub async fn raise(&mut self, raise: &Raise) -> Result<()> {
        let (mut options, mut bytes) = (<[Option<String>; OPTIONS]>::default(), 0);
        if let Some((first, rest)) = raise.format.split_first() {
            let mut message = first.clone();
            for (argument, after) in raise.arguments.iter().zip(rest) {
                let text = self.text(*argument).await?;
                let text = text.as_deref().unwrap_or("<NULL>");
                count(&mut bytes, text)?;
                message.extend([text, after]);
            }
            options[RaiseOption::Message as usize] = Some(message);
        }
        let mut condition = raise.condition.clone();
        options[RaiseOption::Errcode as usize] = condition.as_ref().map(|_| String::new());
        for (option, id) in &raise.options {
            let Some(text) = self.text(*id).await? else {
                let message = "RAISE statement option cannot be null";
                return Err(Failure::new(SqlState::NullValueNotAllowed, message));
            };
            count(&mut bytes, &text)?;
            if options[*option as usize].replace(text.clone()).is_some() {
                let name = format!("{option:?}").to_uppercase();
                let message = format!("RAISE option already specified: {name}");
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
            if *option == RaiseOption::Errcode {
                let code = if is_sqlstate(&text) {
                    &text
                } else {
                    sqlstates_of(&text)?[0]
                }
                .to_owned();
                condition = Some((text, code));
            }
        }
        let report = report(raise.level, condition, options);
        let Some(level) = raise.level else {
            return Err(report);
        };
        self.session.activity().raised(level, &report);
        if self.session.wants_notice(level) {
            let report = self
                .positions()
                .into_iter()
                .fold(report, Failure::with_context);
            self.session.notify_client(level, report);
            if self.session.notices().is_filling() {
                self.deadline.runtime.yield_now().await;
            }
        }
        Ok(())
    }

    /// Where this routine is, and those around it.
    fn positions(&self) -> Vec<String> {
        let mut all = self.session.inner.outer_positions();
        all.insert(0, self.code.context(self.at.get()));
        all
    }

    pub async fn assert(&mut self, condition: SqlId, message: Option<SqlId>) -> Result<()> {
        if self.is_on("plpgsql.check_asserts") == Some(false) || self.holds(condition).await? {
            return Ok(());
        }
        let mut text = None;
        if let Some(message) = message {
            text = self.text(message).await?;
        }
        let text = text.unwrap_or_else(|| "assertion failed".to_owned());
        count(&mut 0, &text)?;
        Err(Failure::new(SqlState::AssertFailure, text))
    }

    pub async fn diagnostics(
        &mut self,
        is_stacked: bool,
        items: &[(Target, Diagnostic)],
    ) -> Result<()> {
        let handled = self.handled().cloned();
        if is_stacked && handled.is_none() {
            let message = "GET STACKED DIAGNOSTICS cannot be used outside an exception handler";
            return Err(Failure::new(SqlState::NoActiveHandler, message));
        }
        for (target, item) in items {
            let value = match (item, &handled) {
                (Diagnostic::RowCount, _) => Value::Int8(self.row_count as i64),
                (Diagnostic::Field(field), Some(failure)) => {
                    field_of(failure, *field).unwrap_or_default().into()
                }
                (Diagnostic::ExceptionContext, Some(failure)) => {
                    let own = failure.context().map(str::to_owned);
                    let lines: Vec<_> = own
                        .into_iter()
                        .chain(self.session.inner.outer_positions())
                        .collect();
                    lines.join("\n").into()
                }
                _ => self.positions().join("\n").into(),
            };
            self.assign(target, value).await?;
        }
        Ok(())
    }
}

fn field_of(failure: &Failure, field: RaiseOption) -> Option<&str> {
    match field {
        RaiseOption::Errcode => Some(failure.sqlstate()),
        RaiseOption::Message => Some(failure.message()),
        RaiseOption::Detail => failure.detail(),
        RaiseOption::Hint => failure.hint(),
        RaiseOption::Column => failure.object().column.as_deref(),
        RaiseOption::Constraint => failure.object().constraint.as_deref(),
        RaiseOption::Datatype => failure.type_name(),
        RaiseOption::Table => failure.table_name(),
        RaiseOption::Schema => failure.schema_name(),
    }
}
