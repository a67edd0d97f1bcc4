//! `EXPLAIN [ANALYZE]`: the plan as `nodedb-executor` shows it, and what a run of it did.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_bridge::examined::Examined;
use nodedb_bridge::plan::{Output, ScanReport};
use nodedb_bridge::reply::Frame;
use nodedb_ddl::attempt;
use nodedb_ddl::change::DdlContext;
use nodedb_ddl::stop::{self, Stop};
use nodedb_ddl::table::preview;
use nodedb_executor::{Analyzed, Estimates, Explained, Reports, ScanRun};
use nodedb_expr::catalog::environment::Environment;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::plan::{Plan, SetPlan};
use nodedb_query::Bound;
use nodedb_sql::statement::alter_table::AlterTable;
use nodedb_sql::statement::{ExplainFormat, ExplainOptions};
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::execute::{page, read, scan};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::statistics::has_hidden_data;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write::{self, word};
use nodedb_types::{Failure, Result, Value, budget};

use super::compute::Planner;
use super::execution::{Execution, Tag};
use super::routine::calling;
use super::{Session, policy_changes, utility, written_again};
use nodedb_dispatch::collect::unexpected;

pub(super) async fn explain(
    session: &mut Session,
    bound: &Arc<Bound>,
    options: ExplainOptions,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    if !bound.writes_before().is_empty() {
        return Box::pin(explain_parts(session, bound, options, parameters, deadline)).await;
    }
    let (environment, catalog) = on_trial(session, bound);
    let planner = session.planner(bound, parameters, deadline, None);
    let shown = planner.plan(&environment).await?;
    let planned = match planner.plan(&environment).await?.into_relational() {
        Some(plan) => Some(
            outline(
                &policy_changes::bound_context(session, bound, deadline),
                plan,
            )
            .await?,
        ),
        None => None,
    };
    let analyzed = if options.analyze {
        Some(analyze(session, bound, parameters, planned.clone(), deadline).await?)
    } else {
        None
    };
    let outline = planned.as_ref().and_then(Reports::outline);
    let explained = || {
        let is_set_query = matches!(shown, Plan::Set(_));
        let estimates = shows_estimates(bound, options).then(|| Estimates {
            of_set_query: is_set_query
                .then(|| bound.estimated_rows(parameters, &environment))
                .flatten(),
        });
        nodedb_executor::explain(&shown, outline, &catalog, analyzed.as_ref(), estimates)
    };
    formatted(budget::scope(explained)?, options, analyzed.as_ref())
}

fn shows_estimates(bound: &Bound, options: ExplainOptions) -> bool {
    !options.hides_estimates && !bound.hides_rows()
}

/// Returns a counter of the rows that a statement examines, and the deadline under which it must run for that.
fn examining(session: &Session, bound: &Bound, outer: &Deadline) -> (Arc<Examined>, Deadline) {
    let who = session.who();
    let examined = Arc::new(Examined::new(who.role));
    let hides_rows = bound.hides_rows() || has_hidden_data(&who, &session.catalog());
    examined.note_reader(who.role, hides_rows);
    let deadline = Deadline {
        examined: Some(examined.clone()),
        ..outer.clone()
    };
    (examined, deadline)
}

/// Adds the examined rows to those of the `EXPLAIN` itself. Returns their number if the role may see it.
fn examined_rows(session: &Session, examined: &Examined, outer: &Deadline) -> Option<u64> {
    let who = session.who();
    if let Some(outer) = &outer.examined {
        outer.add(examined.rows());
        outer.note_reader(who.role, examined.is_secret());
    }
    (who.is_superuser || !examined.is_secret()).then(|| examined.rows())
}

/// Runs a statement with several parts, and measures it as a whole.
async fn analyze_parts(
    session: &mut Session,
    bound: &Arc<Bound>,
    parameters: &Arc<[Value]>,
    outer: &Deadline,
) -> Result<Analyzed> {
    let (examined, deadline) = &examining(session, bound, outer);
    let (from, columns) = (
        session.worker.runtime.now_ns(),
        Some(bound.columns().into()),
    );
    let mut execution = if bound.calls_routines() || bound.takes_locks_in_parts() {
        Box::pin(calling::run_calling(
            session, bound, columns, parameters, deadline,
        ))
        .await?
    } else {
        let sequences = session.sequence_calls(bound, false);
        Box::pin(session.run_bound(bound, columns, parameters, deadline, sequences)).await?
    };
    let batches = execution.collect().await?;
    Ok(Analyzed {
        rows: match execution.tag {
            Tag::Changed(_, rows) => rows,
            _ => batches.iter().map(|batch| batch.num_rows() as u64).sum(),
        },
        examined: examined_rows(session, examined, outer),
        elapsed_ns: session.worker.runtime.now_ns() - from,
        runs: Vec::new(),
    })
}

/// Runs a statement to measure it.
async fn analyze(
    session: &mut Session,
    bound: &Arc<Bound>,
    parameters: &Arc<[Value]>,
    planned: Option<Reports>,
    outer: &Deadline,
) -> Result<Analyzed> {
    let (examined, deadline) = &examining(session, bound, outer);
    let (worker, mut environment) = (session.worker.clone(), session.environment());
    let sequences = session.sequence_calls(bound, false);
    let mut context = policy_changes::bound_context(session, bound, deadline);
    context.sequences.clone_from(&sequences);
    // Whether the small executor gives up can depend on hidden rows.
    context.reading.explained = planned.filter(|_| !bound.hides_rows());
    environment.sequences = sequences.clone().map(|calls| calls as _);
    let requests = bound.calls_routines().then(|| context.open_channel());
    let planner = Planner::new(&worker, bound, parameters, deadline, sequences.as_ref());
    let plan = planner.plan(&environment).await?;
    if let Plan::Write(write) = &plan {
        session.check_writable(word(write.command))?;
    }
    let again = async || {
        if bound.calls_routines() {
            written_again(planner.plan(&environment).await?)
        } else {
            written_again(planner.plan_again(&environment).await?)
        }
    };
    let (from, work) = (worker.runtime.now_ns(), run(&context, plan, again));
    let mut analyzed = match requests {
        Some(requests) => calling::serving(session, requests, deadline, work).await?,
        None => work.await?,
    };
    if bound.hides_rows() {
        // Which scans have run, and what they have looked at, depends on the hidden rows.
        analyzed.runs.clear();
    }
    analyzed.examined = examined_rows(session, examined, outer);
    analyzed.elapsed_ns = worker.runtime.now_ns() - from;
    Ok(analyzed)
}

/// Runs `EXPLAIN ANALYZE` for a statement that calls routines. The statement runs in a transaction, because the
/// routines need one.
pub(super) async fn explain_calling(
    session: &mut Session,
    bound: &Arc<Bound>,
    options: ExplainOptions,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let explain = async |session: &mut Session, _| {
        let explained = explain(session, bound, options, parameters, deadline).await;
        // What its routines have written would stay.
        explained.map_err(Failure::without_retry)
    };
    session.in_transaction(deadline, explain).await
}

/// What a statement is planned in that does not run: its sequences give nothing out.
fn on_trial(session: &Session, bound: &Arc<Bound>) -> (Environment, SessionCatalog) {
    let mut environment = session.environment();
    let trial = session.sequence_calls(bound, true);
    environment.sequences = trial.map(|calls| calls as _);
    let catalog = SessionCatalog {
        snapshot: session.catalog(),
        settings: session.settings.all(),
        sessions: session.worker.node.sessions.clone(),
        files: session.worker.node.files.get().cloned(),
        who: session.who(),
    };
    (environment, catalog)
}

/// The plans of the writes in a WITH clause, then that of the statement.
async fn explain_parts(
    session: &mut Session,
    bound: &Arc<Bound>,
    options: ExplainOptions,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let analyzed = if options.analyze {
        Some(analyze_parts(session, bound, parameters, deadline).await?)
    } else {
        None
    };
    // It has run, so it must not run again.
    let explained = plans_of_parts(session, bound, options, parameters, deadline).await;
    let mut explained = explained.map_err(Failure::without_retry)?;
    if let Some(analyzed) = &analyzed {
        explained.add_totals(analyzed);
    }
    formatted(explained, options, analyzed.as_ref())
}

async fn plans_of_parts(
    session: &Session,
    bound: &Arc<Bound>,
    options: ExplainOptions,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Explained> {
    let (mut environment, catalog) = on_trial(session, bound);
    let (mut all, writes) = (Explained::default(), bound.writes_before().len());
    let planner = session.planner(bound, parameters, deadline, None);
    for at in 0..=writes {
        let plan = planner.plan_part(at, &environment).await?;
        let planned = match plan.into_relational() {
            Some(plan) => {
                let context = policy_changes::bound_context(session, bound, deadline);
                Some(outline(&context, plan).await?)
            }
            None => None,
        };
        let outline = planned.as_ref().and_then(Reports::outline);
        let plan = planner.plan_part(at, &environment).await?;
        let estimates = shows_estimates(bound, options).then_some(Estimates { of_set_query: None });
        let part =
            budget::scope(|| nodedb_executor::explain(&plan, outline, &catalog, None, estimates))?;
        if at == writes {
            all.add(part);
            break;
        }
        let title = match bound.writes_before()[at] {
            nodedb_planner::plan::Command::Select => format!("Subquery {}", at + 1),
            _ => format!("Write {} of WITH", at + 1),
        };
        all.add_part("InitPlan", title, part);
        environment.written.push(bound.written(at, Vec::new())?);
    }
    Ok(all)
}

/// Runs `EXPLAIN ALTER TABLE`. As in the statement itself, the routines that it calls can only read.
pub(super) async fn explain_alter(
    session: &mut Session,
    altered: &AlterTable,
    deadline: &Deadline,
) -> Result<Execution> {
    let name = session.catalog().relation(&altered.name)?;
    let task = async |ddl: &DdlContext, _: &mut Stop| {
        ddl.owns(&ddl.catalog().require(&name)?.access, "table", &name)?;
        preview::preview(ddl, &name, &altered.operations).await
    };
    let run = async |session: &mut Session, _| {
        let mut context = session.statement_context([].into(), deadline);
        let requests = context.open_channel();
        requests.shared.restricted_to.set(Some(session.info.role));
        let command = context.command.take().expect("a transaction is open");
        let (_stopper, mut stop) = stop::pair();
        let lines =
            Box::pin(async { answer(attempt::run(context, command, &mut stop, &task).await?) });
        super::routine::calling::serving(session, requests, deadline, lines).await
    };
    session.in_transaction(deadline, run).await
}

fn formatted(
    plan: Explained,
    options: ExplainOptions,
    analyzed: Option<&Analyzed>,
) -> Result<Execution> {
    let document = match options.format {
        ExplainFormat::Text => return answer(plan.lines),
        ExplainFormat::Xml => return answer(vec![plan.xml(analyzed)]),
        ExplainFormat::Yaml => return answer(vec![plan.yaml(analyzed)]),
        ExplainFormat::Json => {
            nodedb_types::datatype::table::json::from_written(plan.json(analyzed))?
        }
    };
    let columns = utility::explain_columns(ExplainFormat::Json);
    let batches = utility::rows(&columns, vec![vec![document]])?;
    Ok(Execution::ready(columns, Tag::Plain("EXPLAIN"), batches))
}

fn answer(lines: Vec<String>) -> Result<Execution> {
    let columns = utility::explain_columns(ExplainFormat::Text);
    let values = lines.into_iter().map(|line| vec![utility::text(line)]);
    let batches = utility::rows(&columns, values.collect())?;
    Ok(Execution::ready(columns, Tag::Plain("EXPLAIN"), batches))
}

/// How a relational plan will run.
async fn outline(context: &StatementContext, plan: RelationalPlan) -> Result<Reports> {
    let reports = Reports::of_plan(context.reading.small_executor);
    let planned = scan::relational(context.clone(), plan, Some(reports.clone()));
    let mut rows = context.deadline.guard(planned).await??;
    // A query that needs no plan gives its rows.
    while let Some(batch) = context.deadline.guard(rows.next()).await? {
        batch?;
    }
    Ok(reports)
}

/// Runs the plan to its end and throws its rows away.
async fn run(
    context: &StatementContext,
    plan: Plan,
    again: impl AsyncFn() -> Result<nodedb_planner::plan::WritePlan>,
) -> Result<Analyzed> {
    let deadline = context.deadline.clone();
    match plan {
        Plan::Write(write) => {
            let done = write::write(context, *write, &again).await?;
            Ok(Analyzed {
                rows: done.affected,
                ..Analyzed::default()
            })
        }
        Plan::Lock(lock) => {
            let done = write::row_locks::select(context, &lock).await?;
            Ok(Analyzed {
                rows: done.returning.iter().map(|b| b.num_rows() as u64).sum(),
                ..Analyzed::default()
            })
        }
        Plan::Set(set) => deadline.guard(run_set(context, set)).await?,
        Plan::Relational(plan) => {
            let reports = Reports::default();
            let begin = scan::relational(context.clone(), *plan, Some(reports.clone()));
            let mut stream = deadline.guard(begin).await??;
            let mut rows = 0;
            while let Some(batch) = deadline.guard(stream.next()).await? {
                rows += batch?.num_rows() as u64;
            }
            Ok(Analyzed {
                rows,
                runs: reports.take(),
                ..Analyzed::default()
            })
        }
        Plan::Cached(plan) => Box::pin(run(context, plan.plan_again()?, again)).await,
        Plan::Get(_) => {
            let batches = read::collect(context.clone(), plan).await?;
            Ok(Analyzed {
                rows: batches.iter().map(|b| b.num_rows() as u64).sum(),
                ..Analyzed::default()
            })
        }
    }
}

/// A set query with every core's report; merged and projected as it would be for a client.
async fn run_set(context: &StatementContext, mut plan: SetPlan) -> Result<Analyzed> {
    let (statement, _guard) = context.snapshot();
    Arc::make_mut(&mut plan.query).explain = true;
    let mut reports = if page::is_deep(&plan) {
        Box::pin(page::narrow(context, &statement, &mut plan)).await?
    } else {
        Vec::new()
    };
    let query = plan.query;
    let dispatcher = &context.worker.dispatcher;
    let readers = read::ask_ranked(context, &statement, &query).await?;
    let parts = readers.into_iter().map(|reader| async move {
        let (mut batches, mut count) = (Vec::new(), 0);
        let report = dispatcher
            .drain(reader, |frame| match frame {
                Frame::Batch(batch) => {
                    batches.push(batch);
                    Ok(())
                }
                Frame::Count(n) => {
                    count += n;
                    Ok(())
                }
                other => Err(unexpected(&other)),
            })
            .await?;
        Ok((batches, count, report))
    });
    type Part = (Vec<RecordBatch>, u64, Option<Box<ScanReport>>);
    let parts: Result<Vec<Part>> = futures::future::join_all(parts).await.into_iter().collect();
    let (mut streams, mut count) = (Vec::new(), 0);
    for (batches, n, report) in parts? {
        streams.push(batches);
        count += n;
        let Some(report) = report else { continue };
        // The sources of the plan are those of a deep page's first round.
        if let Some(first) = reports.iter_mut().find(|own| own.core == report.core) {
            first.rows_fetched += report.rows_fetched;
            first.rows_examined += report.rows_examined;
            first.cpu_ns += report.cpu_ns;
        } else {
            reports.push(*report);
        }
    }
    let rows = match (&query.output, &plan.merge) {
        (Output::Count, _) => {
            plan.projection.apply_count(count)?;
            1
        }
        (Output::Rows(_) | Output::Groups(_) | Output::SortKeys, merge) => {
            let wanted = plan.limit.map(|limit| limit.saturating_add(plan.offset));
            let wanted = wanted.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
            let batches = match merge {
                Some(merge) => merge.merge(streams, wanted)?,
                None => streams.into_iter().flatten().collect(),
            };
            let mut rows = 0;
            for batch in &batches {
                rows += context
                    .computer()
                    .project(&plan.projection, batch.clone())
                    .await?
                    .num_rows() as u64;
            }
            rows
        }
    };
    let rows = rows
        .saturating_sub(plan.offset)
        .min(plan.limit.unwrap_or(u64::MAX));
    Ok(Analyzed {
        rows,
        runs: reports.into_iter().map(ScanRun::of_plan).collect(),
        ..Analyzed::default()
    })
}
