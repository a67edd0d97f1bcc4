//! What a bound statement tells its session, and how it becomes a plan.

use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::routine::Callee;
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_planner::plan::seek::SeekPlan;
use nodedb_planner::small::is_scalar_expression;

use super::*;

impl Bound {
    /// Returns the positions of the target table's columns that unique or foreign key checks depend on. The list is empty
    /// if the statement is not a write.
    pub fn watched(&self) -> Arc<[usize]> {
        match &self.template {
            Template::Write(write) => write.watched(),
            Template::Query(..) | Template::Lock(_) | Template::Parts(..) => [].into(),
        }
    }

    /// The type of every parameter, declared or inferred.
    pub fn parameters(&self) -> &[DataType] {
        &self.parameters
    }

    /// Returns the OID of the domain that a parameter has got as its type, if it has one. Parameters are counted from 0.
    pub fn parameter_domain(&self, at: usize) -> Option<u32> {
        *self.parameter_domains.get(at)?
    }

    /// For a statement in a function or procedure, returns the variable behind each statement parameter. [`bind_with`]
    /// turns each variable that the statement uses into a parameter.
    pub fn variable_uses(&self) -> &[VariableUse] {
        &self.variable_uses
    }

    /// Returns the expression of a statement of the form `SELECT expression`, or `None` if the statement does anything
    /// more.
    pub fn simple_expression(&self) -> Option<SimpleExpression> {
        let e = self.only_expression().filter(|_| !self.calls.routines)?;
        SimpleExpression::of(e)
    }

    /// Returns the routine and the arguments of a statement of the form `SELECT routine(arguments)`, if the scalar evaluator
    /// computes the arguments.
    pub fn only_call(&self) -> Option<(&Arc<Callee>, &[Expr])> {
        let Expr::Routine { callee, arguments } = self.only_expression()? else {
            return None;
        };
        let is_plain = self.procedure.is_none() && !self.notifies() && !self.hides_rows;
        let are_scalar = arguments.iter().all(is_scalar_expression);
        (is_plain && are_scalar).then_some((callee, &arguments[..]))
    }

    /// The expression of `SELECT expression`, unless it needs sequences or figures that are collected first.
    fn only_expression(&self) -> Option<&Expr> {
        if self.shows.sizes || self.shows.row_counts || self.shows.core_counters {
            return None;
        }
        let Template::Query(planned) = &self.template else {
            return None;
        };
        let query = planned.query();
        let Rel::Project { input, expressions } = &query.rel else {
            return None;
        };
        let is_one_row = matches!(&**input, Rel::Values { columns, rows } if columns.is_empty() && rows.len() == 1);
        match (&expressions[..], &query.columns[..]) {
            ([(_, e)], [_]) if is_one_row && !self.calls.sequences => Some(e),
            _ => None,
        }
    }

    /// The result columns; none for a write without `RETURNING`.
    pub fn columns(&self) -> &[ResultColumn] {
        &self.columns
    }

    /// Whether the statement has parts, and neither they nor the statement itself write or lock rows.
    pub fn has_only_reading_parts(&self) -> bool {
        let reads = |own: &Template| matches!(own, Template::Query(_));
        matches!(&self.template, Template::Parts(parts, main) if reads(main) && parts.iter().all(|own| reads(&own.template)))
    }

    pub fn command(&self) -> Command {
        self.command
    }

    /// Estimates the memory of the bound statement, in bytes. The length of its SQL text is a poor guide, because views and
    /// CTEs are bound again at each reference.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the collections that the statement reads or writes, each with the schema version that it was bound to.
    pub fn schema_versions(&self) -> &Arc<[(CollectionId, SchemaVersion)]> {
        &self.schema_versions
    }

    /// Whether the bound statement must not be shared with other sessions. This is true if it reads catalog tables, because
    /// they show the session's settings.
    pub fn is_of_session(&self) -> bool {
        self.reads_catalog
    }

    /// Whether the statement reads counters that the cores keep. They must be collected before it runs.
    pub fn shows_core_counters(&self) -> bool {
        self.shows.core_counters
    }

    /// Whether the statement reads a view that shows the row counts of tables. The rows must be counted before it runs.
    pub fn shows_row_counts(&self) -> bool {
        self.shows.row_counts
    }

    /// Whether the statement calls a size function or reads `ndb_space`. The sizes must be measured before it runs.
    pub fn shows_sizes(&self) -> bool {
        self.shows.sizes
    }

    /// Whether row policies or a security barrier view hide rows from the statement's role. If so, information about the
    /// rows that the statement scanned must not be revealed.
    pub fn hides_rows(&self) -> bool {
        self.hides_rows
    }

    /// Returns what the statement adds to the read set of a serializable transaction.
    pub fn read_scope(&self) -> ReadScope {
        self.read_scope
    }

    /// Returns the name of any one user-defined view that the statement reads or writes, or `None` if it uses no such view.
    /// It is named in the error if `restrict_nonsystem_relation_kind` forbids views.
    pub fn view(&self) -> Option<&nodedb_types::RelationName> {
        self.view.as_ref()
    }

    /// Returns the owners of the tables, views and routines that the statement uses. Each owner is paired with one of
    /// its objects as an example.
    pub fn owners(
        &self,
    ) -> impl Iterator<Item = (nodedb_types::RoleId, &nodedb_types::RelationName)> {
        self.owners.iter().map(|(owner, name)| (*owner, name))
    }

    /// Whether the statement of a restricted session names no table or view, and no routines but these.
    pub fn calls_only(&self, routines: &[nodedb_types::RelationName]) -> bool {
        let direct = self.permitted.direct();
        !direct.has_relations && direct.routines.iter().all(|name| routines.contains(name))
    }

    /// Whether the statement calls sequence functions, and so needs [`Environment::sequences`].
    pub fn calls_sequences(&self) -> bool {
        self.calls.sequences
    }

    /// Whether the statement reads the system column `xmin`, and so needs [`Environment::transaction_id`].
    pub fn reads_xmin(&self) -> bool {
        self.calls.reads_xmin
    }

    /// Whether the statement or one of its subqueries has a clause such as `FOR UPDATE`.
    pub fn locks_rows(&self) -> bool {
        self.calls.row_locks
    }

    /// Whether the statement acquires or releases advisory locks.
    pub fn takes_locks(&self) -> bool {
        self.calls.locks
    }

    /// Whether the statement uses advisory locks and has substatements. It then needs a transaction, so that it can be
    /// undone before it waits for a lock.
    pub fn takes_locks_in_parts(&self) -> bool {
        self.calls.locks && matches!(self.template, Template::Parts(..))
    }

    /// Tells how substatement `at` runs. The main statement, which follows the last one, is `Plain`.
    pub fn part_kind(&self, at: usize) -> PartKind {
        match &self.template {
            Template::Parts(parts, _) if at < parts.len() => parts[at].kind,
            _ => PartKind::Plain,
        }
    }

    /// Whether the statement calls `pg_notify`.
    pub fn notifies(&self) -> bool {
        self.side_calls.notifies
    }

    /// Whether the statement may have side effects even if it is a `SELECT`. That is so if it calls `pg_notify` or a
    /// user-defined routine, or has a substatement that writes or locks rows.
    pub fn has_effects(&self) -> bool {
        self.notifies() || self.calls.routines || matches!(self.template, Template::Parts(..))
    }

    /// Whether the statement calls user-defined functions or procedures whose bodies the session must run. Inlined
    /// functions do not count.
    pub fn calls_routines(&self) -> bool {
        self.calls.routines
    }

    /// In a restricted session, returns the volatile routines that the statement calls through views and casts to domains.
    pub fn indirect_calls(&self) -> &[Arc<Routine>] {
        &self.side_calls.indirect
    }

    /// Returns the procedure if the statement is a `CALL`. [`Bound::columns`] are then its output parameters, and the plan
    /// computes its arguments.
    pub fn procedure(&self) -> Option<&ProcedureCall> {
        self.procedure.as_ref()
    }

    /// Builds the plan for one execution. `parameters` must have the types of [`Bound::parameters`]. Fails if a value does
    /// not fit the place where the plan uses it.
    pub fn instantiate(&self, parameters: &[Value], environment: &Environment) -> Result<Plan> {
        self.check_count(parameters)?;
        self.template
            .instantiate(&Given::new(parameters, environment))
    }

    /// Estimates for `EXPLAIN` how many rows satisfy the conditions of a query on one table. Returns `None` for other
    /// statements, and if the table has no sample that the statement may use.
    pub fn estimated_rows(&self, parameters: &[Value], environment: &Environment) -> Option<f64> {
        let Template::Query(planned) = &self.template else {
            return None;
        };
        let given = Given::new(parameters, environment);
        budget::optional(|| access::selectivity::sampled_rows_of(planned.query().clone(), &given))?
    }

    /// Plans the statement as a live query. `is_ordered` means that the row order matters to the client. Fails with 0A000
    /// unless the statement is a query without side effects.
    pub fn live(
        &self,
        parameters: &[Value],
        environment: &Environment,
        is_ordered: bool,
    ) -> Result<nodedb_planner::live::LivePlan> {
        self.check_count(parameters)?;
        let (Template::Query(planned), None) = (&self.template, &self.procedure) else {
            return Err(Failure::unsupported(
                "a live query that writes or locks rows",
            ));
        };
        let given = Given::new(parameters, environment);
        budget::scope(|| nodedb_planner::live::plan(planned.query().clone(), &given, is_ordered))
    }

    /// Returns the kind of each substatement that must run before the main statement, in execution order. A substatement is
    /// a write in `WITH`, or a subquery that locks rows.
    pub fn writes_before(&self) -> Vec<Command> {
        match &self.template {
            Template::Parts(parts, _) => parts.iter().map(|part| part.command).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the collections that the statement writes, including those in its `WITH` clause.
    pub fn written_collections(&self) -> Vec<CollectionId> {
        match &self.template {
            Template::Parts(parts, main) => {
                let parts = parts.iter().map(|part| &part.template);
                let all = parts
                    .chain([&**main])
                    .flat_map(Template::written_collections);
                all.collect()
            }
            whole => whole.written_collections(),
        }
    }

    /// Whether a write in `WITH` and another write of the statement have the same table.
    pub fn writes_table_twice(&self) -> bool {
        let Template::Parts(parts, _) = &self.template else {
            return false;
        };
        let is_in_with = |own: &with::Part| {
            own.kind != PartKind::Counted && matches!(own.template, Template::Write(_))
        };
        parts.iter().any(is_in_with) && {
            let mut tables = self.written_collections();
            tables.sort_unstable();
            tables.windows(2).any(|pair| pair[0] == pair[1])
        }
    }

    /// Plans one substatement, such as a write in `WITH`. `at` is an index into [`Bound::writes_before`]; an index past
    /// the end selects the main statement. [`Environment::written`] must hold the results of all earlier substatements.
    pub fn instantiate_part(
        &self,
        at: usize,
        parameters: &[Value],
        environment: &Environment,
    ) -> Result<Plan> {
        self.check_count(parameters)?;
        let given = Given::new(parameters, environment);
        match &self.template {
            Template::Parts(parts, main) => match parts.get(at) {
                Some(part) => part.template.instantiate(&given),
                None => main.instantiate(&given),
            },
            whole => whole.instantiate(&given),
        }
    }

    /// Like [`Bound::instantiate_part`], for the lazy executor. The substatement must be a query.
    pub fn instantiate_lazily(
        &self,
        at: usize,
        parameters: &[Value],
        environment: &Environment,
    ) -> Result<LazyQuery> {
        self.check_count(parameters)?;
        let given = Given::new(parameters, environment);
        let template = self.part(at).map_or(self.main(), |part| &part.template);
        budget::scope(|| match template {
            Template::Query(planned) => access::plan_lazily(planned.query().clone(), &given),
            Template::Lock(lock) => lock.plan_lazily(&given),
            _ => Err(Failure::internal("a write is planned as a lazy query")),
        })
    }

    fn part(&self, at: usize) -> Option<&with::Part> {
        match &self.template {
            Template::Parts(parts, _) => parts.get(at),
            _ => None,
        }
    }

    fn main(&self) -> &Template {
        match &self.template {
            Template::Parts(_, main) => main,
            whole => whole,
        }
    }

    /// Whether substatement `at` runs only as far as it is read. `is_suspended`: so does the main statement.
    pub fn is_lazy(&self, at: usize, is_suspended: bool) -> bool {
        self.part(at)
            .is_some_and(|part| part.is_lazy || is_suspended && part.may_be_lazy)
    }

    /// Returns the table that stands for the lazy substatement `at` in [`Environment::written`].
    pub fn lazy_rows(&self, at: usize) -> Result<Arc<dyn VirtualTable>> {
        let part = self.part(at).map(|part| part.lazy_rows(at));
        part.ok_or_else(|| Failure::internal("rows of no part"))
    }

    /// Whether the statement is a query that locks rows or has other effects, and writes nothing itself. A consumer that
    /// fetches its rows in portions must then suspend it between them.
    pub fn is_query_with_effects(&self) -> bool {
        let calls = &self.calls;
        let is_query = self.command == Command::Select && self.procedure.is_none();
        is_query
            && (calls.row_locks || calls.sequences || calls.routines)
            && self
                .writes_before()
                .iter()
                .all(|own| *own == Command::Select)
            && (calls.row_locks
                || matches!(self.main(), Template::Query(own) if own.query().rel.laziness() != Laziness::Never))
    }

    /// Whether the form of the query shows that it returns at most one row.
    pub fn has_one_row(&self) -> bool {
        match self.main() {
            Template::Lock(lock) => lock.has_one_row(),
            Template::Query(planned) => matches!(&planned.query().rel,
                Rel::Project { input, .. } if matches!(&**input, Rel::Values { rows, .. } if rows.len() == 1)),
            _ => false,
        }
    }

    /// Wraps the result of substatement `at`, such as a write in `WITH`, in a virtual table. Add it to
    /// [`Environment::written`] so that the rest of the statement can read it.
    pub fn written(&self, at: usize, rows: Vec<RecordBatch>) -> Result<Arc<dyn VirtualTable>> {
        match &self.template {
            Template::Parts(parts, _) if at < parts.len() => Ok(parts[at].with_rows(rows)),
            _ => Err(Failure::internal("rows of no write")),
        }
    }
}

impl Template {
    fn written_collections(&self) -> Vec<CollectionId> {
        match self {
            Template::Write(write) => write.collections(),
            _ => Vec::new(),
        }
    }

    fn instantiate(&self, given: &Given<'_>) -> Result<Plan> {
        budget::scope(|| self.plan(given))
    }

    fn plan(&self, given: &Given<'_>) -> Result<Plan> {
        match self {
            Template::Query(planned) => planned.instantiate(given),
            Template::Write(write) => write.instantiate(given),
            Template::Lock(lock) => lock.instantiate(given),
            Template::Parts(..) => Err(Failure::unsupported(
                "a write in WITH or a subquery that locks rows here",
            )),
        }
    }
}

impl Bound {
    /// Builds the request for a point select, which reads one row by primary key without a plan. The row has the columns of
    /// [`Bound::columns`]. `key_seed` (the seed of the key hash) and `shards` (their number) determine the row's shard.
    ///
    /// Returns `None` if the statement needs a plan. It does if it filters by more than the key, or if a selected column's
    /// stored value differs from its value in an Arrow batch.
    pub fn row_read(
        &self,
        parameters: &[Value],
        key_seed: u64,
        shards: u16,
    ) -> Result<Option<GetRow>> {
        let Template::Query(planned) = &self.template else {
            return Ok(None);
        };
        self.check_count(parameters)?;
        planned
            .key_read()
            .map_or(Ok(None), |read| read.row(parameters, key_seed, shards))
    }

    /// Returns the seek plan that this execution of a query should try first. `mode` is the setting `seek_plans`.
    ///
    /// A statement with hidden rows has none, because they would decide whether the plan gives up (S1).
    pub fn seek_plan(
        &self,
        parameters: &[Value],
        mode: nodedb_planner::plan::small::Mode,
    ) -> Option<Arc<SeekPlan>> {
        let Template::Query(planned) = &self.template else {
            return None;
        };
        let calls = self.calls.sequences || self.calls.routines || self.procedure.is_some();
        if self.hides_rows || calls || self.shows.sizes || parameters.len() != self.parameters.len()
        {
            return None;
        }
        nodedb_planner::small::seek_plan(planned.cached(), parameters, mode)
    }

    fn check_count(&self, parameters: &[Value]) -> Result<()> {
        if parameters.len() == self.parameters.len() {
            return Ok(());
        }
        Err(Failure::new(
            SqlState::ProtocolViolation,
            format!(
                "bind message supplies {} parameters, but prepared statement requires {}",
                parameters.len(),
                self.parameters.len()
            ),
        ))
    }
}
