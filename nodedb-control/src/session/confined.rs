//! Sessions that can only read, whatever their role may do. Agents get them, and HTTP requests with `read_only`.
//!
//! A read-only transaction is not enough: it can be made writable, and it may notify, lock, end other sessions and write
//! files. Here nothing of that works, also not in a function, and no statement lifts the restriction.

use std::sync::Arc;

use nodedb_expr::catalog::{Connection, Sessions, Signal};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::Class;
use nodedb_sql::statement::maintenance::Maintenance;
use nodedb_transaction::node::Node;
use nodedb_transaction::transaction::sequence_calls::Mode;
use nodedb_types::{Result, RoleId};

use super::Session;

impl Session {
    /// Makes the session permanently read-only. Anything other than a read then fails with 25006.
    pub fn confine(&mut self) {
        (self.login.is_read_only, self.login.is_confined) = (true, true);
    }

    /// Returns the session's access mode, which says whether it may write and, if not, why.
    pub(super) fn mode(&self) -> Mode {
        match self.check_writable("nextval()") {
            Ok(()) => Mode::ReadWrite,
            Err(_) if self.login.is_confined => Mode::Confined,
            Err(_) if self.login.is_read_only => Mode::FollowerReads,
            Err(_) => Mode::ReadOnly,
        }
    }

    /// In a confined (permanently read-only) session, rejects a utility statement unless it is known to be read-only.
    pub(super) fn check_confined(&self, parsed: &Parsed) -> Result<()> {
        let reads = match &parsed.statement {
            _ if !self.login.is_confined => true,
            Statement::Maintenance(statement)
                if matches!(**statement, Maintenance::Vacuum { .. }) =>
            {
                false
            }
            // The statements inside of these are checked when they run.
            Statement::Cursor(_) | Statement::Prepared(_) | Statement::Do(_) => true,
            // Settings end with the session.
            Statement::Setting(_) | Statement::SetConfig(_) => true,
            Statement::ReadStream(_) => true,
            // It evaluates expressions as the change would, outside of this session's restrictions.
            Statement::ExplainAlter(_) => false,
            _ => parsed.syntax.class == Class::Inspection,
        };
        if reads {
            Ok(())
        } else {
            Err(Mode::Confined.refusal(parsed.syntax.tag))
        }
    }

    /// In a confined (permanently read-only) session, replaces `sessions` with a restricted wrapper. SQL functions can then
    /// inspect other sessions, but not act on them.
    pub(super) fn confine_sessions(&self, sessions: &mut Arc<dyn Sessions>) {
        if self.login.is_confined || self.info.inputs.is_restricted {
            *sessions = Arc::new(Watched(self.worker.node.clone()));
        }
    }
}

/// Sessions that can be looked at, and not acted on.
struct Watched(Arc<Node>);

impl Sessions for Watched {
    fn writer_of(&self, commit_ts: u64) -> Option<u32> {
        self.0.writer_of(commit_ts)
    }

    fn signal(&self, _: RoleId, _: i32, signal: Signal) -> Result<bool> {
        Err(Mode::Confined.refusal(match signal {
            Signal::Cancel => "pg_cancel_backend()",
            Signal::Terminate => "pg_terminate_backend()",
        }))
    }

    fn reset_statements(&self, _: RoleId, _: [i64; 3]) -> Result<()> {
        Err(Mode::Confined.refusal("pg_stat_statements_reset()"))
    }

    fn notification_queue_usage(&self) -> f64 {
        self.0.notification_queue_usage()
    }

    fn connection(&self, process_id: i32) -> Option<Connection> {
        self.0.connection(process_id)
    }

    fn wall_times(&self) -> Arc<nodedb_types::wall_time::WallTimes> {
        self.0.wall_times()
    }

    fn started_us(&self) -> i64 {
        Sessions::started_us(&*self.0)
    }

    fn configured_us(&self) -> i64 {
        self.0.configured_us()
    }

    fn reload(&self, _: RoleId) -> Result<bool> {
        Err(Mode::Confined.refusal("pg_reload_conf()"))
    }

    fn current_lsn(&self) -> u64 {
        self.0.current_lsn()
    }

    fn blockers(&self, process_id: i32) -> Vec<i32> {
        self.0.blockers(process_id)
    }

    fn now_us(&self) -> i64 {
        Sessions::now_us(&*self.0)
    }
}
