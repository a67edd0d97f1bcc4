//! Memory that a session keeps between its statements (law P5).
//!
//! Prepared statements, portals, the rows of cursors, savepoints and settings are charged to the session's own account. It
//! draws from a part of the statements' memory, so idle sessions cannot take all of it. Queries that are paused in
//! a cursor or a portal share a second part.
//!
//! A prepared statement keeps its tree and its plan only while there is memory to spare. Otherwise it keeps its text
//! and is prepared again for each use, as a rule from the worker's plan cache.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::{Charge, MemoryAccount, MemoryPool};
use nodedb_bridge::budget::heap_limit::HeapLimit;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::offload::Delegate;
use nodedb_expr::catalog::ResultColumn;
use nodedb_query::plans::Prepared;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::registry::Registered;
use nodedb_types::limits::{
    CURSOR_SHARE_OF_SESSION, CURSORS_PER_SESSION_MAX, KEPT_SHARE_OF_SESSION, KEPT_SHARE_OF_TREES,
    PAUSED_QUERY_BYTES, SETTINGS_BYTES_MAX,
};
use nodedb_types::role_budget::Limit;
use nodedb_types::{DataType, Failure, Result, SqlState};

use super::Session;
use super::budget::Spending;
use super::statistics::Counted;

pub(super) struct Kept {
    account: Arc<MemoryAccount>,
    /// What `account` draws from: the memory of the login's budget, or else the node's part for idle sessions.
    pool: Arc<MemoryPool>,
    /// The pool from which the session's statements reserve memory. The node's memory for statements is shared out among
    /// roles, and this pool is the share of the session's role.
    pub statements: Arc<MemoryPool>,
    /// The memory pool for the session's queries that can be paused in a cursor or a portal.
    pub cursors: Arc<MemoryPool>,
    /// Each [`Paused`] query is charged here.
    paused: Arc<MemoryAccount>,
    /// For the largest size that the settings have had.
    settings: Charge,
    pub counted: Counted,
    pub spending: Option<Rc<Spending>>,
    _heap: Option<Arc<HeapLimit>>,
}

/// A guard for a query that is paused in a cursor or a portal. The query counts against the session's limit of paused
/// queries until the guard is dropped.
pub struct Paused {
    _memory: Charge,
}

/// A prepared statement that a session stores for later execution. Its plan may have been evicted to save memory. In
/// that case the statement is prepared again before it runs.
#[derive(Clone)]
pub enum KeptStatement {
    Whole(Rc<Prepared>),
    Evicted(Rc<Evicted>),
}

/// A prepared statement whose plan was evicted. It keeps enough to prepare the statement again and to check that its
/// parameters and columns are unchanged.
pub struct Evicted {
    text: Arc<str>,
    hints: Vec<Option<DataType>>,
    parameters: Vec<DataType>,
    columns: Option<Arc<[ResultColumn]>>,
}

impl Evicted {
    pub fn new(text: &str, prepared: &Prepared) -> Evicted {
        Evicted {
            text: text.into(),
            hints: prepared.hints.clone(),
            parameters: prepared.parameters.clone(),
            columns: prepared.columns.clone(),
        }
    }

    fn bytes(&self) -> usize {
        let columns = self.columns.as_deref().unwrap_or_default();
        let names: usize = columns.iter().map(|column| column.name.len()).sum();
        let types = size_of_val(&self.hints[..]) + size_of_val(&self.parameters[..]);
        size_of::<Evicted>() + self.text.len() + types + size_of_val(columns) + names
    }
}

impl KeptStatement {
    pub fn text(&self) -> Arc<str> {
        match self {
            KeptStatement::Whole(prepared) => prepared.text().clone(),
            KeptStatement::Evicted(evicted) => evicted.text.clone(),
        }
    }

    pub fn columns(&self) -> Option<Arc<[ResultColumn]>> {
        match self {
            KeptStatement::Whole(prepared) => prepared.columns.clone(),
            KeptStatement::Evicted(evicted) => evicted.columns.clone(),
        }
    }
}

/// Returns the function that terminates a session for its memory, and logs that.
fn terminator(registered: &Registered) -> impl Fn(Failure) + Send + Sync + use<> {
    let (cancel, activity) = (registered.cancel.clone(), registered.activity.clone());
    move |reason| {
        tracing::warn!(
            session = activity.session.0,
            user = &*activity.user,
            code = reason.sqlstate(),
            error = reason.message(),
            detail = reason.detail(),
            "a session was terminated to free its memory"
        );
        cancel.with_call(|own| own.terminate_for(reason.clone()));
    }
}

impl Kept {
    pub fn new(
        node: &Node,
        claimant: Claimant,
        counted: Counted,
        spending: Option<Rc<Spending>>,
        registered: &Registered,
    ) -> Kept {
        let all = node.memory.limit();
        let statements = match &spending {
            Some(own) => (own.allowance).memory(&node.memory, claimant, node.clock.time()),
            None => node.memory.share_of(claimant),
        };
        let heap = (claimant != Claimant::Superuser).then(|| {
            // The node's own work for an owner has no budget, so it is measured by itself.
            let group = spending.as_ref().map(|own| own.allowance.group());
            HeapLimit::new(
                group.unwrap_or_default(),
                &statements,
                terminator(registered),
            )
        });
        let statements = heap.as_ref().map_or(statements, |own| own.pool.clone());
        let cursors = statements.part(all / CURSOR_SHARE_OF_SESSION);
        let is_limited = spending
            .as_ref()
            .is_some_and(|own| own.allowance.limit(Limit::Memory).is_some());
        let (pool, share) = if is_limited {
            (statements.clone(), statements.clone())
        } else {
            (node.kept.clone(), node.kept.share_of(claimant))
        };
        let account = Arc::new(MemoryAccount::of(share, all / KEPT_SHARE_OF_SESSION));
        Kept {
            pool,
            settings: Charge::new(account.clone()),
            account,
            paused: Arc::new(MemoryAccount::of(cursors.clone(), usize::MAX)),
            cursors,
            statements,
            counted,
            spending,
            _heap: heap,
        }
    }
}

impl Session {
    /// Creates a memory account that draws from the memory share of the session's role.
    pub fn account(&self) -> Arc<MemoryAccount> {
        Arc::new(self.worker.node.account_in(&self.kept.statements))
    }

    /// Returns who is charged for the session's use of shared resources, such as connections and memory.
    pub fn claimant(&self) -> Claimant {
        self.kept.statements.claimant()
    }

    /// Creates a handle for running expensive computations on the node's helper threads. Their memory is charged to the
    /// session's role. The handle remains usable after the current statement has ended.
    pub fn delegate(&self) -> Delegate {
        Delegate {
            threads: self.worker.node.offload.get().cloned(),
            account: self.account(),
        }
    }

    /// Counts one more paused query, such as a suspended portal, against the session's limits until the returned guard is
    /// dropped. Fails with 54000 if the session has too many paused queries, and with 53200 if memory is short.
    pub fn pause(&self) -> Result<Paused> {
        if self.kept.paused.used() >= CURSORS_PER_SESSION_MAX * PAUSED_QUERY_BYTES {
            let message =
                format!("a session has at most {CURSORS_PER_SESSION_MAX} open cursors and portals");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let mut _memory = Charge::new(self.kept.paused.clone());
        _memory.add(PAUSED_QUERY_BYTES)?;
        Ok(Paused { _memory })
    }

    /// Accounts for a prepared statement that the session stores for later use. Returns what to store, and the charge for
    /// its memory plus `more` extra bytes. If memory is short, the plan is dropped, and is rebuilt from the SQL `text` when
    /// needed. Fails with 53200 if even the text does not fit.
    pub fn keep_statement(
        &self,
        text: &str,
        prepared: Rc<Prepared>,
        more: usize,
    ) -> Result<(KeptStatement, Charge)> {
        let (own, all) = (&self.kept.account, &self.kept.pool);
        let bytes = prepared.kept_bytes() + more;
        if own.used() + bytes <= own.limit() / KEPT_SHARE_OF_TREES
            && all.used() + bytes <= all.limit() / KEPT_SHARE_OF_TREES
            && let Ok(memory) = self.keep(bytes)
        {
            return Ok((KeptStatement::Whole(prepared), memory));
        }
        let evicted = Evicted::new(text, &prepared);
        let memory = self.keep(evicted.bytes() + more)?;
        Ok((KeptStatement::Evicted(Rc::new(evicted)), memory))
    }

    /// Returns a stored prepared statement in runnable form. If its plan was evicted to save memory, prepares it again.
    /// That fails with 0A000 if its parameter types or result columns have changed.
    pub fn restore<'a>(
        &'a self,
        statement: &'a KeptStatement,
    ) -> LocalBoxFuture<'a, Result<Rc<Prepared>>> {
        Box::pin(async move {
            let evicted = match statement {
                KeptStatement::Whole(prepared) => return Ok(prepared.clone()),
                KeptStatement::Evicted(evicted) => evicted,
            };
            let again = Box::pin(self.prepare_client_text(&evicted.text, &evicted.hints)).await?;
            let again = again.ok_or_else(|| Failure::internal("a statement without a text"))?;
            again.check_shape(&evicted.parameters, evicted.columns.as_deref())?;
            Ok(again)
        })
    }

    /// Charges the memory of the session's settings before they grow by `more` bytes. Fails with 53200 if it does not fit.
    pub(super) fn charge_settings(&mut self, more: usize) -> Result<()> {
        // A transaction keeps the values for its rollback, and those that `SET LOCAL` has replaced.
        const COPIES: usize = 3;
        let bytes = COPIES * (self.settings.bytes() + more).min(SETTINGS_BYTES_MAX);
        let charge = &mut self.kept.settings;
        charge.add(bytes.saturating_sub(charge.bytes()))
    }

    /// Reserves `bytes` of memory for something that outlives the current statement, such as a prepared statement. Fails
    /// with 53200 if that would exceed the limit for such memory.
    pub fn keep(&self, bytes: usize) -> Result<Charge> {
        let account = &self.kept.account;
        let mut charge = Charge::new(account.clone());
        charge.add(bytes).map_err(|_| {
            let detail = if account.used().saturating_add(bytes) > account.limit() {
                format!("A session may keep {} bytes.", account.limit())
            } else {
                "The memory limit for all sessions together has been reached.".to_owned()
            };
            Failure::new(SqlState::OutOfMemory, "out of memory")
                .with_detail(detail)
                .with_hint("Close cursors, deallocate prepared statements or release savepoints.")
        })?;
        Ok(charge)
    }
}
