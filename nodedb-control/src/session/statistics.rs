//! What a session adds to the node's statistics: its transactions, and its statements for `pg_stat_statements`.

use std::cell::Cell;
use std::sync::Arc;

use futures::{StreamExt, stream};
use nodedb_bridge::examined::Examined;
use nodedb_expr::extension::STAT_STATEMENTS;
use nodedb_query::plans::Prepared;
use nodedb_query::settings::log::Statements;
use nodedb_sql::normalize::{fingerprint, without_constants};
use nodedb_sql::parse::{Parsed, Statement, parse, without_secrets};
use nodedb_sql::statement::Class;
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_transaction::execute::analyze;
use nodedb_transaction::node::activity::{Origin, now_us};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::listed::{Details, Listing};
use nodedb_transaction::node::statistics::DatabaseCounters;
use nodedb_transaction::node::statistics::statements::Key;
use nodedb_transaction::node::{Node, Worker};
use nodedb_types::limits::STATEMENT_STATISTICS_TEXT_BYTES_MAX;
use nodedb_types::{Collection, Result};

use super::Session;
use super::kept::KeptStatement;

/// Tables whose rows are counted at the same time.
const COUNTS_AT_A_TIME: usize = 16;

pub(super) struct Counted {
    /// `None` for a session of the node itself.
    database: Option<Arc<DatabaseCounters>>,
    /// The present statement has ended a transaction.
    has_ended: bool,
    /// A version of the catalog, and whether it has `pg_stat_statements`.
    measures: Cell<Option<(u64, bool)>>,
}

impl Counted {
    pub fn new(worker: &Worker, origin: Origin) -> Counted {
        let database = origin.client.map(|_| worker.database_counters());
        Counted {
            database: database.inspect(|database| database.sessions.add(1)),
            has_ended: false,
            measures: Cell::new(None),
        }
    }

    pub fn begin_statement(&mut self) {
        self.has_ended = false;
    }

    pub fn end_transaction(&mut self, commits: bool) {
        self.has_ended = true;
        match &self.database {
            Some(database) if commits => database.commits.add(1),
            Some(database) => database.rollbacks.add(1),
            None => {}
        }
    }

    /// Counts a successful autocommit statement as one commit in the statistics. Counts nothing if the statement itself
    /// ended a transaction.
    pub fn succeed_alone(&mut self) {
        if !self.has_ended {
            self.end_transaction(true);
        }
        self.has_ended = false;
    }

    /// Counts a failed autocommit statement as one rollback in the transaction statistics. Does not count it if the
    /// statement itself ended a transaction, because that has been counted already.
    pub fn fail_alone(&mut self) {
        if !self.has_ended {
            self.end_transaction(false);
        }
        self.has_ended = false;
    }
}

/// The measurement of one running statement for `pg_stat_statements`.
pub(super) struct Measurement {
    node: Arc<Node>,
    key: Key,
    parsed: Arc<Parsed>,
    begun_ns: u64,
    examined: Arc<Examined>,
}

impl Measurement {
    /// Records the statistics of a statement that has succeeded. `rows` is the number of rows that it returned or changed.
    pub fn record(self, rows: u64) {
        let took_ns = self
            .node
            .clock
            .time()
            .monotonic_ns()
            .saturating_sub(self.begun_ns);
        let whole = &self.parsed.text;
        let text = || match self.parsed.statement {
            Statement::Sql(_) => without_constants(whole),
            _ => {
                let cut = &whole[..whole.floor_char_boundary(STATEMENT_STATISTICS_TEXT_BYTES_MAX)];
                without_secrets(cut.trim()).into_owned()
            }
        };
        self.node
            .statistics
            .statements
            .record(self.key, took_ns, rows, &self.examined, text);
    }
}

/// Returns the lowest value of `log_statement` that logs a statement. An `EXECUTE` counts as the statement that it runs.
pub(super) fn class_in_log(session: &Session, prepared: &Prepared) -> Statements {
    let of = |parsed: &Parsed| match &parsed.statement {
        Statement::AccessToken(_) => Statements::Ddl,
        _ if parsed.syntax.class == Class::Schema => Statements::Ddl,
        _ if parsed.writes() => Statements::Mod,
        _ => Statements::All,
    };
    if let Statement::Prepared(own) = &prepared.parsed.statement
        && let PreparedStatement::Execute { name, .. } = &**own
    {
        return match session.executable(name) {
            Ok(KeptStatement::Whole(named)) => of(&named.parsed),
            Ok(evicted) => {
                let all = parse(&evicted.text()).unwrap_or_default();
                all.first().map_or(Statements::Mod, of)
            }
            Err(_) => Statements::All,
        };
    }
    of(&prepared.parsed)
}

impl Session {
    /// Adds an entry to the session's list of prepared statements and cursors. Dropping the returned value removes the
    /// entry.
    pub fn list_object(&self, name: &str, text: Arc<str>, details: Details) -> Listing {
        let now_us = now_us(&self.worker.node.clock);
        self.activity().listed.add(name, text, details, now_us)
    }

    fn measures_statements(&self) -> bool {
        let version = self.worker.catalog.version();
        let known = self
            .kept
            .counted
            .measures
            .get()
            .filter(|(known, _)| *known == version);
        let (_, measures) = known.unwrap_or_else(|| {
            let installed = self.worker.catalog.load().extensions();
            (
                version,
                installed
                    .iter()
                    .any(|own| own.package.id == STAT_STATEMENTS.id),
            )
        });
        self.kept.counted.measures.set(Some((version, measures)));
        measures
    }

    /// Starts measuring a client's statement, if the database has the extension `pg_stat_statements`. An `EXECUTE` counts
    /// as the statement that it runs. The counter of examined rows is put into `deadline`.
    pub(super) fn measure(
        &self,
        prepared: &Prepared,
        deadline: &mut Deadline,
    ) -> Option<Box<Measurement>> {
        if self.kept.counted.database.is_none() || !self.measures_statements() {
            return None;
        }
        let prepared = match &prepared.parsed.statement {
            Statement::Prepared(statement) => match &**statement {
                PreparedStatement::Execute {
                    name,
                    explain: None,
                    ..
                } => match self.executable(name).ok()? {
                    KeptStatement::Whole(prepared) => prepared,
                    KeptStatement::Evicted(_) => prepared,
                },
                _ => return None,
            },
            _ => prepared,
        };
        let parsed = prepared.parsed.clone();
        let query_id = *prepared.query_id.get_or_init(|| match parsed.statement {
            Statement::Sql(_) => fingerprint(&parsed.text, false),
            // An id must not allow guessing a password.
            _ => {
                let end = parsed
                    .text
                    .floor_char_boundary(STATEMENT_STATISTICS_TEXT_BYTES_MAX);
                fingerprint(&without_secrets(&parsed.text[..end]), true)
            }
        });
        let node = self.worker.node.clone();
        let examined = Arc::new(Examined::new(self.info.role));
        deadline.examined = Some(examined.clone());
        Some(Box::new(Measurement {
            examined,
            key: Key {
                role: self.info.role,
                database: self.worker.database(),
                query_id,
            },
            begun_ns: node.clock.time().monotonic_ns(),
            node,
            parsed,
        }))
    }

    /// Records a `VACUUM` or an `ANALYZE` in the statistics of `tables`, or of all tables if the list is empty.
    pub(super) fn count_maintenance(&self, tables: &[Arc<Collection>], is_analyze: bool) {
        let (catalog, database) = (self.catalog(), self.worker.database_counters());
        let all = catalog.all_collections().filter(|_| tables.is_empty());
        for table in tables.iter().chain(all) {
            let counters = database.table(table, &catalog);
            let runs = if is_analyze {
                &counters.analyses
            } else {
                &counters.vacuums
            };
            runs.add(now_us(&self.worker.node.clock));
        }
    }

    /// Samples `tables` and their partitions, or all tables if the list is empty. As in PostgreSQL, a table is skipped unless
    /// the role owns it or the database.
    pub(super) async fn analyze(
        &self,
        mut tables: Vec<Arc<Collection>>,
        deadline: &Deadline,
    ) -> Result<()> {
        let (catalog, who) = (self.worker.catalog.load(), self.who());
        if tables.is_empty() {
            tables.extend(
                catalog
                    .all_collections()
                    .filter(|own| !own.is_partitioned())
                    .cloned(),
            );
        }
        let owns_all = catalog.database().access.is_owned_by(&who);
        while let Some(table) = tables.pop() {
            tables.extend(catalog.partitions(&table).cloned());
            let committed = catalog.collection_by_id(table.id);
            if let Some(table) = committed.filter(|own| owns_all || own.access.is_owned_by(&who)) {
                analyze::analyze(&self.worker, table, deadline).await?;
            }
        }
        Ok(())
    }

    /// Counts the committed rows of every table, for `n_live_tup`.
    pub(super) async fn count_rows(&self) {
        let (worker, catalog) = (&self.worker, self.worker.catalog.load());
        let database = worker.database_counters();
        let count = async |table: &Arc<Collection>| {
            // A table that was dropped meanwhile keeps its last count.
            if let Ok(rows) = analyze::count(worker, table.id).await {
                database.table(table, &catalog).rows.set(rows);
            }
        };
        let counts = stream::iter(catalog.all_collections()).map(count);
        counts
            .buffer_unordered(COUNTS_AT_A_TIME)
            .collect::<()>()
            .await;
    }
}
