//! A portal of the extended query protocol, and its handover to SQL's `FETCH`, `MOVE` and `CLOSE`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_control::session::kept::Paused;
use nodedb_control::session::portal::{self, Remaining};
use nodedb_expr::size::heap_bytes;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse;
use nodedb_transaction::node::listed::{Details, Listing};
use nodedb_types::{Result, Value};

use super::Statement;
use crate::buffers::Reservation;
use crate::pgwire::frame::{Bind, Format};
use crate::shared::Listening;

/// A prepared statement with its parameter values and its execution state.
pub struct Portal {
    pub(super) statement: Statement,
    pub(super) parameters: Arc<[Value]>,
    pub(super) formats: Vec<Format>,
    pub(super) run: RefCell<Run>,
    /// The number of rows that it has sent.
    pub(super) sent: Cell<u64>,
    /// The memory charged for a named portal's statement and parameters.
    _memory: Option<Charge>,
    /// The memory reserved for the large parameters of the unnamed portal.
    _buffer: Option<Reservation>,
    /// Its row in `pg_cursors`, if it has a name.
    listing: Cell<Option<Listing>>,
}

/// The state of a portal's execution.
pub(super) enum Run {
    Waiting,
    Open {
        execution: Box<Execution>,
        /// Rows of a batch that was sent in part.
        rest: Option<RecordBatch>,
        _paused: Paused,
    },
    /// It is running, or has failed.
    Taken,
    Ended {
        /// Tag for an Execute after the end, which gives no rows.
        tag: Tag,
        /// A write cannot run again; a query is at its end.
        wrote: bool,
    },
    /// Its rows come from the SQL cursor of this name.
    Cursor(String),
}

/// The memory of parameters. It can be far more than their size in a message, as for `1e100000`.
fn decoded_bytes(parameters: &[Value]) -> usize {
    size_of_val(parameters) + parameters.iter().map(heap_bytes).sum::<usize>()
}

impl Portal {
    /// Creates the portal of a Bind message, and takes the message's result formats. Fails with 53200 if it does not fit.
    pub(super) fn new(
        bind: &mut Bind,
        statement: Statement,
        parameters: Vec<Value>,
        session: &Session,
    ) -> Result<Portal> {
        let given = decoded_bytes(&parameters);
        let is_named = !bind.portal.is_empty();
        let unnamed_bytes = if is_named { 0 } else { given };
        let buffers = &session.worker().node.shared().buffers;
        let buffer = buffers.of(session.claimant()).reserve(unnamed_bytes)?;
        let memory = is_named.then(|| {
            let own = bind.portal.len() + given;
            // It keeps its statement, also when that is closed.
            session.keep(own + statement.as_ref().map_or(0, |s| s.kept_bytes()))
        });
        let listing = statement.as_ref().filter(|_| is_named).map(|prepared| {
            let details = Details::Cursor {
                is_held: false,
                is_binary: false,
                scrolls: false,
            };
            session.list_object(&bind.portal, prepared.text().clone(), details)
        });
        Ok(Portal {
            statement,
            parameters: parameters.into(),
            formats: std::mem::take(&mut bind.result_formats),
            run: RefCell::new(Run::Waiting),
            sent: Cell::new(0),
            _memory: memory.transpose()?,
            _buffer: buffer,
            listing: Cell::new(listing),
        })
    }

    /// Creates a portal that reads from the SQL cursor `name`, in text format.
    pub(super) fn of_cursor(name: &str) -> Portal {
        Portal {
            statement: None,
            parameters: Arc::default(),
            formats: Vec::new(),
            run: RefCell::new(Run::Cursor(name.to_owned())),
            sent: Cell::new(0),
            _memory: None,
            _buffer: None,
            listing: Cell::new(None),
        }
    }

    /// The approximate memory that the portal keeps alive.
    pub(super) fn bytes(&self) -> usize {
        decoded_bytes(&self.parameters) + self.statement.as_ref().map_or(0, |own| own.kept_bytes())
    }

    /// Whether it matters which transaction the portal runs in.
    pub(super) fn acts(&self) -> bool {
        self.statement.as_ref().is_some_and(|s| s.acts())
    }

    /// Whether the portal begins or ends a transaction.
    pub(super) fn controls(&self) -> bool {
        let statement = self.statement.as_ref().map(|s| &s.parsed.statement);
        matches!(statement, Some(parse::Statement::Transaction(_)))
    }

    /// Whether the portal has not run yet.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(*self.run.borrow(), Run::Waiting)
    }
}

impl portal::Portal for Portal {
    fn statement(&self) -> Option<&Rc<Prepared>> {
        self.statement.as_ref()
    }

    fn is_available(&self) -> bool {
        !matches!(*self.run.borrow(), Run::Taken | Run::Cursor(_))
    }

    fn hand_over(&self, name: &str) -> Remaining {
        self.listing.take();
        let (execution, rest) = match self.run.replace(Run::Cursor(name.to_owned())) {
            Run::Waiting => return Remaining::All(self.parameters.clone()),
            Run::Open {
                execution, rest, ..
            } => (execution, rest),
            Run::Taken | Run::Ended { .. } | Run::Cursor(_) => {
                let mut ended = Execution::done(Tag::Rows("SELECT"));
                ended.columns = self.statement.as_ref().and_then(|s| s.columns.clone());
                (Box::new(ended), None)
            }
        };
        let sent = self.sent.get();
        Remaining::Rows {
            execution,
            rest,
            sent,
        }
    }
}
