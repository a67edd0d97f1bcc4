//! Holds a session to the budget of its login. [`nodedb_bridge::budget::meter`] counts.
//!
//! Time and memory are part of every statement's deadline. [`Session::run`] takes a [`StatementSlot`], which also counts the rows.
//! Listeners count their requests. The session of a background job is limited only through its deadlines and its writes.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::heap_limit;
use nodedb_bridge::budget::meter::{Allowance, Held};
use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::runtime::Runtime;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_sql::statement::transaction::Control;
use nodedb_transaction::node::activity::{Origin, Protocol};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, Result, SqlState};

use super::Session;
use super::kept::KeptStatement;

const NS_PER_MS: u64 = 1_000_000;
/// How often work that waits for its budget tries again.
const RETRY_NS: u64 = 20 * NS_PER_MS;
/// The units that one counted statement pays for: its text, and the messages around it. See [`is_message_paid`].
const STATEMENT_UNITS: u8 = 16;
/// The units of a message with SQL text. Any other message has one.
const TEXT_UNITS: u8 = STATEMENT_UNITS / 2 + 1;

/// The budget of one session.
pub(super) struct Spending {
    pub allowance: Allowance,
    /// The session's unit of [`Limit::Sessions`]. `None` if it has no client.
    place: Option<Held>,
    /// Its unit of [`Limit::ConcurrentStatements`], which its statements share.
    running: RefCell<Weak<Held>>,
    /// Whether the last timeout was that of the budget, and not a shorter one of the client.
    sets_timeout: Cell<bool>,
    /// What is left of [`STATEMENT_UNITS`].
    units: Cell<u8>,
}

impl Spending {
    /// Fails with 53N01 if the client has too many sessions.
    pub fn new(allowance: Allowance, origin: Origin) -> Result<Rc<Spending>> {
        let place = origin.client.map(|_| allowance.take(Limit::Sessions));
        Ok(Rc::new(Spending {
            place: place.transpose()?,
            allowance,
            running: RefCell::default(),
            sets_timeout: Cell::new(false),
            units: Cell::new(STATEMENT_UNITS),
        }))
    }

    /// Turns a timeout or a lack of memory into 53N01, if the budget limits that.
    fn explain(&self, failure: Failure) -> Failure {
        let limit = match failure.code() {
            SqlState::QueryCanceled
                if self.sets_timeout.get() && failure.message().ends_with("timeout") =>
            {
                Limit::StatementTimeout
            }
            SqlState::OutOfMemory if !heap_limit::has_terminated(&failure) => Limit::Memory,
            _ => return failure,
        };
        match (self.allowance.limit(limit), failure.detail()) {
            (Some(value), Some(detail)) => limit.exceeded(value).with_detail(detail),
            (Some(value), None) => limit.exceeded(value),
            (None, _) => failure,
        }
    }
}

/// A statement's place among those that its principal may run at once. Dropping it releases the place.
pub struct StatementSlot {
    spending: Rc<Spending>,
    _held: Rc<Held>,
    runtime: Rc<dyn Runtime>,
    throttle: Option<Arc<Throttle>>,
}

impl StatementSlot {
    /// Fails with 53N01 if a statement may not return so many rows.
    pub(super) fn check_rows(&self, rows: u64) -> Result<()> {
        match self.spending.allowance.limit(Limit::RowsReturned) {
            Some(most) if rows > most => Err(Limit::RowsReturned.exceeded(most)),
            _ => Ok(()),
        }
    }

    /// Fails with 53N01 if a statement may not return a row of this size.
    pub(super) fn check_row_bytes(&self, bytes: usize) -> Result<()> {
        match self.spending.allowance.limit(Limit::Memory) {
            Some(most) if bytes as u64 > most => Err(Limit::Memory.exceeded(most)),
            _ => Ok(()),
        }
    }

    /// Under a limit on CPU time, lets other tasks run, and waits while that time is used up.
    pub(super) async fn pace(&self) {
        match self.throttle.as_ref().map(|own| own.paused_until_ns()) {
            Some(Some(until_ns)) => self.runtime.sleep_until(until_ns).await,
            Some(None) => self.runtime.yield_now().await,
            None => {}
        }
    }

    pub(super) fn limits_cpu(&self) -> bool {
        self.spending.allowance.limit(Limit::CpuPerSecond).is_some()
    }

    /// Turns a timeout or a lack of memory into 53N01, if the budget limits that.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        self.spending.explain(failure)
    }
}

/// Returns the budget of a client whose statements and requests are counted.
fn of_client(session: &Session) -> Option<&Rc<Spending>> {
    session
        .kept
        .spending
        .as_ref()
        .filter(|own| own.place.is_some() && own.allowance.counts_requests())
}

/// Returns the value of a limit for the session of a client, or `None` if it is unlimited.
pub fn limit(session: &Session, limit: Limit) -> Option<u64> {
    of_client(session)?.allowance.limit(limit)
}

/// In a restricted session, makes a lock wait fail with 55P03 after half of the budget's `statement_timeout`.
pub fn shorten_lock_waits(session: &mut Session) -> Result<()> {
    let most_ms = limit(session, Limit::StatementTimeout);
    let own_ns = session.settings.lock_timeouts().lock_timeout_ns;
    match most_ms.map(|ms| ms.div_ceil(2).min(i32::MAX as u64)) {
        Some(ms)
            if session.info.inputs.is_restricted && own_ns.is_none_or(|ns| ns / 1_000_000 > ms) =>
        {
            session.set_setting("lock_timeout", &ms.to_string())
        }
        _ => Ok(()),
    }
}

/// Whether at least half of a rate's burst would be left after `units` more.
pub fn leaves_half(session: &Session, limit: Limit, units: u64) -> bool {
    let now_ns = session.worker.runtime.now_ns();
    of_client(session).is_none_or(|own| own.allowance.leaves_half(limit, units, now_ns))
}

/// Takes one unit of a limit, such as a live query. Fails with 53N01 if none is left.
pub fn take(session: &Session, limit: Limit) -> Result<Option<Held>> {
    of_client(session)
        .map(|own| own.allowance.take(limit))
        .transpose()
}

/// Counts one event against a rate. Fails with 53N01 if it comes too early.
pub fn spend(session: &Session, limit: Limit) -> Result<()> {
    of_client(session).map_or(Ok(()), |own| {
        own.allowance.spend(limit, session.worker.runtime.now_ns())
    })
}

/// Counts one text that a routine sends to a model. In a background job, the job's owner pays, because no client has paid
/// for that call. Fails with 53N01 if it comes too early.
pub(super) fn spend_model_call(session: &Session) -> Result<()> {
    let limit = Limit::ModelCallsPerMinute;
    if of_client(session).is_some() {
        return spend(session, limit);
    }
    match session.principal().allowance(&session.worker.node) {
        Some(own) if own.limit(limit).is_some() => {
            own.spend(limit, session.worker.runtime.now_ns())
        }
        _ => Ok(()),
    }
}

/// Returns the timeout of a statement for which the session has asked for `wanted_ns`.
pub(super) fn timeout_ns(session: &Session, wanted_ns: Option<u64>) -> Option<u64> {
    let Some(own) = &session.kept.spending else {
        return wanted_ns;
    };
    let most_ns = own
        .allowance
        .limit(Limit::StatementTimeout)
        .map(|ms| ms * NS_PER_MS);
    let least_ns = most_ns.into_iter().chain(wanted_ns).min();
    own.sets_timeout.set(least_ns == most_ns);
    least_ns
}

/// Takes a slot. Fails with 53N01 if too many other sessions of the principal run a statement.
pub fn take_slot(session: &Session) -> Result<Option<StatementSlot>> {
    let Some(spending) = of_client(session).cloned() else {
        return Ok(None);
    };
    let shared = spending.running.borrow().upgrade();
    let _held = match shared {
        Some(held) => held,
        None => Rc::new(spending.allowance.take(Limit::ConcurrentStatements)?),
    };
    spending.running.replace(Rc::downgrade(&_held));
    Ok(Some(StatementSlot {
        spending,
        _held,
        runtime: session.worker.runtime.clone(),
        throttle: session.kept.statements.throttle().cloned(),
    }))
}

/// Admits a statement of the client. Fails with 28000 if its login has ended, and with 53N01 beyond its budget.
pub(super) fn begin(session: &Session, statement: &Statement) -> Result<Option<StatementSlot>> {
    session.principal().check(&session.worker.node)?;
    let Some(own) = of_client(session) else {
        return Ok(None);
    };
    let is_control = matches!(statement, Statement::Transaction(_)) && session.is_in_transaction();
    let is_end = matches!(
        statement,
        Statement::Transaction(
            Control::Commit { chain: false } | Control::Rollback { chain: false }
        )
    );
    own.units.set(STATEMENT_UNITS);
    if is_control && is_end {
        return Ok(None);
    }
    // The other protocols have requests of their own.
    if session.activity().origin.protocol == Protocol::Postgres {
        spend(session, Limit::RequestsPerSecond)?;
    }
    if is_control {
        Ok(None)
    } else {
        take_slot(session)
    }
}

/// Whether a counted statement pays for a message of PostgreSQL's protocol. If not, the listener must count the message as a
/// request. So a restricted session also pays for texts that fail to parse or to bind, and for those that it never runs.
pub fn is_message_paid(session: &Session, has_text: bool) -> bool {
    let Some(own) = of_client(session).filter(|_| session.principal().is_restricted()) else {
        return true;
    };
    let units = if has_text { TEXT_UNITS } else { 1 };
    let left = own.units.get().checked_sub(units);
    own.units.set(left.unwrap_or(STATEMENT_UNITS - units));
    left.is_some()
}

/// Repeats `attempt` until the budget allows it. Fails only if the session is terminated.
pub async fn wait_for<T>(session: &Session, attempt: impl Fn(&Session) -> Result<T>) -> Result<T> {
    let runtime = &session.worker.runtime;
    loop {
        match attempt(session) {
            Err(_) if !session.cancel().is_terminated() => {
                runtime.sleep_until(runtime.now_ns() + RETRY_NS).await
            }
            done => return done,
        }
    }
}

/// Counts requests, and waits until the rate allows them. It is for protocols whose clients expect no refusal.
pub async fn pace(session: &Session, requests: usize) {
    for _ in 0..requests {
        // The listener notices a terminated session.
        let _ = wait_for(session, |own| spend(own, Limit::RequestsPerSecond)).await;
    }
}

/// Whether a statement needs a transaction, so that its writes are undone if it returns too many rows.
pub(super) fn needs_transaction(session: &Session, prepared: &Prepared) -> bool {
    if limit(session, Limit::RowsReturned).is_none()
        || session.is_in_transaction()
        || prepared.columns.is_none()
    {
        return false;
    }
    let writes = |own: &Prepared| matches!(&own.kind, Kind::Bound(bound) | Kind::Explain { bound, .. } if bound.procedure().is_none() && (own.writes() || bound.calls_routines()));
    match &prepared.parsed.statement {
        Statement::Prepared(own) if let PreparedStatement::Execute { name, .. } = &**own => {
            matches!(session.executable(name), Ok(KeptStatement::Whole(named)) if writes(named))
        }
        _ => writes(prepared),
    }
}

/// Returns the failure that the client gets. If the budget has caused it, that is 53N01, after a pause. The HTTP listener
/// pauses by itself.
pub fn refusal(session: &Session, failure: Failure) -> LocalBoxFuture<'_, Failure> {
    Box::pin(async move {
        let Some(own) = of_client(session) else {
            return failure;
        };
        let (failure, runtime) = (own.explain(failure), &session.worker.runtime);
        if failure.code() == SqlState::BudgetExceeded
            && session.activity().origin.protocol != Protocol::Http
        {
            let now_ns = runtime.now_ns();
            runtime
                .sleep_until(now_ns + own.allowance.refuse(now_ns))
                .await;
        }
        failure
    })
}
