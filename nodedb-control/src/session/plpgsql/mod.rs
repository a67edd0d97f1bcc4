//! The interpreter of PL/pgSQL.
//!
//! It runs in the session, on its worker, and steps through the flat list that [`nodedb_sql::plpgsql`] makes of a body.
//! Expressions without a query are evaluated directly. Everything else is an inner statement ([`super::inner`]).
//!
//! | file | holds |
//! |---|---|
//! | `compiled` | a body with the types of its variables and the plans of its statements |
//! | `call`, `result`, `trigger` | the arguments and results of functions, procedures and trigger functions |
//! | `frame`, `assign` | the variables of one call, and assignments to them |
//! | `machine` | the loop over the steps, loops, and exception handlers |
//! | `sql` | expressions and statements |
//! | `cursor` | cursors, and readers of rows |
//! | `raise` | `RAISE`, `ASSERT` and `GET DIAGNOSTICS` |
//! | `extra` | the checks that `plpgsql.extra_warnings` turns on |

mod assign;
pub(super) mod call;
mod compiled;
mod cursor;
pub(super) mod extra;
mod frame;
mod machine;
mod raise;
mod result;
mod sql;
mod trigger;

use std::rc::Rc;
use std::sync::Arc;

use nodedb_sql::plpgsql::{self, ANONYMOUS, Signature};
use nodedb_sql::statement::block::Do;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::{Result, budget};

use super::Session;
use super::execution::{Execution, Tag};
use compiled::Compiled;
use machine::Machine;

/// Runs a `DO` block, in a transaction of its own if there is none.
pub(super) async fn run_do(
    session: &mut Session,
    block: &Do,
    deadline: &Deadline,
) -> Result<Execution> {
    let parse = |source: &str| plpgsql::parse(source, &Signature::anonymous());
    let (body, _memory) = match budget::attempt(|| parse(&block.body)) {
        Some(body) => (body?, None),
        None => {
            let source = block.body.clone();
            session.prepare_aside(move || parse(&source)).await?
        }
    };
    let run = async move |session: &mut Session, may_commit| {
        let _nested = session.enter_routine(deadline, None)?;
        let code = Compiled::new(
            session,
            Arc::new(body),
            ANONYMOUS.to_owned(),
            Vec::new(),
            None,
        )?;
        let code = Rc::new(code);
        Machine::new(session, &code, may_commit)?
            .run()
            .await
            .map(drop)
    };
    session.in_transaction(deadline, run).await?;
    Ok(Execution::done(Tag::Plain("DO")))
}
