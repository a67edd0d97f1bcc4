//! What a bound statement tells its session, and how it becomes a plan.

use super::*;

impl Bound {
    /// Columns of a write's collection on which other keys depend, as its plans name them.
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

    /// What a client is told that a parameter is, where it is not of its own type.
    pub fn parameters_shown(&self) -> &[Option<CatalogType>] {
        &self.parameters_shown
    }

    /// The variable behind each parameter, after [`bind_with`].
    pub fn variable_uses(&self) -> &[VariableUse] {
        &self.variable_uses
    }

    /// The expression that the statement selects, if that is all it does.
    pub fn simple_expression(&self) -> Option<SimpleExpression> {
        let Template::Query(query, _) = &self.template else {
            return None;
        };
        let Rel::Project { input, expressions } = &query.rel else {
            return None;
        };
        let is_one_row = matches!(&**input, Rel::Values { columns, rows } if columns.is_empty() && rows.len() == 1);
        match (&expressions[..], &query.columns[..]) {
            ([(_, e)], [_]) if is_one_row && !self.calls_sequences && !self.calls_routines => {
                SimpleExpression::of(e)
            }
            _ => None,
        }
    }

    /// The result columns; none for a write without `RETURNING`.
    pub fn columns(&self) -> &[ResultColumn] {
        &self.columns
    }

    pub fn command(&self) -> Command {
        self.command
    }

    /// About how much memory it takes, bytes. The text that it was bound from tells less: views and
    /// CTEs are bound anew wherever they are named.
    pub fn bytes(&self) -> usize {
        self.parts * PART_BYTES
    }

    /// The collections it reads or writes, each with the schema version it was bound to.
    pub fn schema_versions(&self) -> &Arc<[(CollectionId, SchemaVersion)]> {
        &self.schema_versions
    }

    /// Whether it belongs to the session that bound it: catalog tables show the session's settings.
    pub fn is_of_session(&self) -> bool {
        self.reads_catalog
    }

    /// Whether it reads a view with the tables' numbers of rows, which have to be counted before.
    pub fn shows_row_counts(&self) -> bool {
        self.shows_row_counts
    }

    /// Whether row policies or a barrier view keep rows from its role. What its scans have looked at is then secret.
    pub fn hides_rows(&self) -> bool {
        self.hides_rows
    }

    /// One of the users' views that it reads or writes.
    pub fn view(&self) -> Option<&nodedb_types::RelationName> {
        self.view.as_ref()
    }

    /// The owners of the tables, views and routines that the statement uses, each with the name of one such object.
    pub fn owners(
        &self,
    ) -> impl Iterator<Item = (nodedb_types::RoleId, &nodedb_types::RelationName)> {
        self.owners.iter().map(|(owner, name)| (*owner, name))
    }

    /// Whether it needs [`Environment::sequences`].
    pub fn calls_sequences(&self) -> bool {
        self.calls_sequences
    }

    /// Whether it takes advisory locks, or gives them back.
    pub fn takes_locks(&self) -> bool {
        self.takes_locks
    }

    /// Whether it calls `pg_notify`.
    pub fn notifies(&self) -> bool {
        self.notifies
    }

    /// Whether it may write, lock or notify although it is written as a plain query.
    pub fn has_effects(&self) -> bool {
        self.notifies || self.calls_routines || matches!(self.template, Template::Parts(..))
    }

    /// Whether its session must serve calls of routines while it runs.
    pub fn calls_routines(&self) -> bool {
        self.calls_routines
    }

    /// For a `CALL`, the procedure. [`Bound::columns`] are its output parameters, and the plan gives its arguments.
    pub fn procedure(&self) -> Option<&ProcedureCall> {
        self.procedure.as_ref()
    }

    /// A plan for one execution. `parameters`: values of [`Bound::parameters`] types.
    /// Fails when a value does not fit where the plan needs it.
    pub fn instantiate(&self, parameters: &[Value], environment: &Environment) -> Result<Plan> {
        self.check_count(parameters)?;
        self.template
            .instantiate(&Given::new(parameters, environment))
    }

    /// How the statement is kept up to date as a live query. `is_ordered`: the order of its rows matters to the client.
    /// Fails with 0A000 unless it is a query without effects.
    pub fn live(
        &self,
        parameters: &[Value],
        environment: &Environment,
        is_ordered: bool,
    ) -> Result<nodedb_planner::live::LivePlan> {
        self.check_count(parameters)?;
        let (Template::Query(query, _), None) = (&self.template, &self.procedure) else {
            return Err(Failure::unsupported(
                "a live query that writes or locks rows",
            ));
        };
        let given = Given::new(parameters, environment);
        budget::scope(|| nodedb_planner::live::plan((**query).clone(), &given, is_ordered))
    }

    /// The writes of its WITH clause and its subqueries that lock rows, in the order in which they run before it.
    pub fn writes_before(&self) -> Vec<Command> {
        match &self.template {
            Template::Parts(parts, _) => parts.iter().map(|part| part.command).collect(),
            _ => Vec::new(),
        }
    }

    /// The collections that it writes, those of its WITH clause included.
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

    /// A plan for one of these writes, or for the statement behind them. Those before it have run, and
    /// [`Environment::written`] has what they returned.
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

    /// What one of the writes has returned, as [`Environment::written`] takes it.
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
            Template::Query(query, key_read) => {
                if let Some(read) = key_read
                    && let Some(plan) = read.instantiate(given)?
                {
                    return Ok(Plan::Get(plan));
                }
                access::plan_query((**query).clone(), given)
            }
            Template::Write(write) => write.instantiate(given),
            Template::Lock(lock) => lock.instantiate(given),
            Template::Parts(..) => Err(Failure::unsupported(
                "a write in WITH or a subquery that locks rows here",
            )),
        }
    }
}

impl Bound {
    /// The read of one row that the statement is, if it needs nothing but the row: no filter, and
    /// columns alone to show, of types whose value is the same in a row and in Arrow. Its columns
    /// are those of [`Bound::columns`]. It gives the rows that the plan would give.
    ///
    /// `key_seed`, `shards`: as in [`Environment`].
    pub fn row_read(
        &self,
        parameters: &[Value],
        key_seed: u64,
        shards: u16,
    ) -> Result<Option<GetRow>> {
        let Template::Query(_, Some(read)) = &self.template else {
            return Ok(None);
        };
        self.check_count(parameters)?;
        read.row(parameters, key_seed, shards)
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
