//! Turns a bound write and its parameters into a plan: encodes rows, assigns keys to shards and plans
//! nested reads.

use nodedb_bridge::plan::OutputColumn;
use nodedb_bridge::schedule;
use nodedb_planner::plan::trigger::{Input, RowByRow, RowSink, batch_of};
use nodedb_planner::plan::upsert::{ConflictUpdate, QueriedUpdate};
use nodedb_planner::plan::{Arbiters, CheckQueries};
use nodedb_types::Value;
use nodedb_types::trigger::Timing;

use super::conflict::Action;
use super::*;

/// The scan that is written, its new values, and the columns of what it is joined with.
type Changed<'a> = (
    &'a Scan,
    Option<&'a [(usize, Expr)]>,
    Option<&'a [(ColumnId, DataType)]>,
);

impl WriteTemplate {
    /// Returns the ids of the target table and its partitions.
    pub(in crate::bind) fn collections(&self) -> Vec<CollectionId> {
        let leaves = self
            .partitions
            .iter()
            .flat_map(|leaves| leaves.collections());
        std::iter::once(self.collection.table_id())
            .chain(leaves)
            .collect()
    }

    /// Returns the query that gives the write its rows, and the new values of an `UPDATE`.
    pub(in crate::bind) fn reads(&self) -> (Option<&Rel>, Vec<&Expr>) {
        match &self.kind {
            WriteKind::Rows { rows, .. } => (None, rows.iter().flatten().collect()),
            WriteKind::Query { query, .. } | WriteKind::Merge { query, .. } => {
                (Some(&query.rel), Vec::new())
            }
            WriteKind::Change {
                rel, assignments, ..
            } => {
                let values = assignments.iter().flatten().map(|(_, e)| e);
                (Some(rel), values.collect())
            }
        }
    }

    pub(in crate::bind) fn watched(&self) -> Arc<[usize]> {
        self.watched.clone()
    }

    pub(in crate::bind) fn instantiate(&self, given: &Given<'_>) -> Result<Plan> {
        if let Some(leaves) = &self.partitions {
            return self.over_partitions(leaves, given, None);
        }
        if self.is_row_by_row() || self.calls.in_rules {
            return self.with_input(self.input(given)?, given);
        }
        let checks = &self.checks(given)?;
        let mut arbiters = None;
        let source = match &self.kind {
            WriteKind::Rows { rows, conflict } => {
                let (conflict, others) = self.on_conflict(conflict, checks, given)?;
                arbiters = others;
                let mut writes = Vec::with_capacity(rows.len());
                for row in rows {
                    schedule::yield_point();
                    if row.iter().any(Expr::has_effects) {
                        // A constant that does not fit fails before a default takes a number.
                        let casts = row.iter().filter(|e| matches!(e, Expr::Cast { .. }));
                        for e in casts.filter(|e| e.is_constant()) {
                            given.value(e)?;
                        }
                    }
                    let mut values = row
                        .iter()
                        .map(|e| given.value(e))
                        .collect::<Result<Vec<_>>>()?;
                    checks.complete(&mut values)?;
                    let write = insert_row(
                        &self.collection,
                        values,
                        conflict.clone(),
                        given.environment,
                    )?;
                    writes.push(write);
                }
                // Which of them are left out is told row by row where other unique indexes have a say.
                WriteSource::Keyed(if arbiters.is_some() {
                    writes
                } else {
                    distinct(&self.collection, writes)?
                })
            }
            WriteKind::Query { query, conflict } => {
                let (conflict, others) = self.on_conflict(conflict, checks, given)?;
                arbiters = others;
                let kind = SinkKind::Insert {
                    on_conflict: conflict,
                    has_arbiters: arbiters.is_some(),
                };
                WriteSource::Read {
                    read: self.plan_source(given, || query.clone())?,
                    sink: self.sink(kind, checks, given)?,
                }
            }
            WriteKind::Merge { query, commands } => {
                let commands = commands.clone();
                WriteSource::Read {
                    read: self.plan_source(given, || query.clone())?,
                    sink: self.sink(SinkKind::Merge { commands }, checks, given)?,
                }
            }
            WriteKind::Change {
                rel,
                scan,
                assignments,
                others,
                alone,
                key,
            } => {
                let key = key.as_ref().map(|key| key.bytes(given.parameters));
                match key
                    .transpose()?
                    .flatten()
                    .filter(|_| !self.returns_identity())
                {
                    Some(key) => {
                        let change =
                            self.rewrite(scan, None, assignments.as_deref(), checks, given)?;
                        WriteSource::Keyed(vec![self.write_at(key, change, given)])
                    }
                    None => {
                        let others = (!alone).then_some(&others[..]);
                        self.change(rel, (scan, assignments.as_deref(), others), checks, given)?
                    }
                }
            }
        };
        self.plan(source, arbiters, given)
    }

    pub(super) fn is_row_by_row(&self) -> bool {
        let has_exclusions = match &self.kind {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                !conflict.exclusions.is_empty()
            }
            _ => false,
        };
        has_exclusions
            || self.calls.is_row_by_row
            || self
                .triggers
                .as_deref()
                .is_some_and(Triggers::is_row_by_row)
    }

    /// Plans a write whose rows control computes from `input`, which must have the column layout that the write expects.
    pub(super) fn with_input(&self, input: Input, given: &Given<'_>) -> Result<Plan> {
        let (sink, arbiters) = self.row_sink(&self.checks(given)?, given)?;
        let source = match input {
            input if self.is_row_by_row() => {
                let is_paced = self.calls.is_paced;
                WriteSource::RowByRow(Box::new(RowByRow {
                    input,
                    is_paced,
                    sink,
                }))
            }
            Input::Ready(batches) => WriteSource::Ready {
                batches,
                sink: sink.sink,
            },
            Input::Read(read) => WriteSource::Read {
                read,
                sink: sink.sink,
            },
        };
        self.plan(source, arbiters, given)
    }

    /// Returns the input of the write: either precomputed rows or a planned read. Both have the column layout that the
    /// write expects.
    pub(super) fn input(&self, given: &Given<'_>) -> Result<Input> {
        Ok(match &self.kind {
            WriteKind::Rows { rows, .. }
                if self.calls.is_paced && (rows.len() > 1 || self.has_before_statement()) =>
            {
                let ids = (NEW_VALUES..).map(ColumnId);
                let values = Rel::Values {
                    columns: ids.zip(self.collection.types()).collect(),
                    rows: rows.clone(),
                };
                Input::Read(self.plan_source(given, || Query::of(values.clone()))?)
            }
            WriteKind::Rows { rows, .. } => {
                let values = |row: &Vec<Expr>| row.iter().map(|e| given.value(e)).collect();
                let rows: Vec<Vec<_>> = rows.iter().map(values).collect::<Result<_>>()?;
                Input::Ready(vec![batch_of(self.collection.types(), &rows)?])
            }
            WriteKind::Query { query, .. } | WriteKind::Merge { query, .. } => {
                Input::Read(self.plan_source(given, || query.clone())?)
            }
            WriteKind::Change {
                rel,
                scan,
                assignments,
                others,
                alone,
                ..
            } => {
                let others = (!alone).then_some(&others[..]);
                let query = || self.read(rel.clone(), scan, assignments.as_deref(), others);
                Input::Read(self.plan_source(given, query)?)
            }
        })
    }

    /// Plans the query that finds the write's rows. `query` must not depend on the execution.
    fn plan_source(&self, given: &Given<'_>, query: impl Fn() -> Query) -> Result<Box<Plan>> {
        if self.calls.is_paced {
            return access::plan_for(query(), given, true).map(Box::new);
        }
        self.source.instantiate(given, None, query).map(Box::new)
    }

    fn has_before_statement(&self) -> bool {
        let mut all = self.triggers.iter();
        all.any(|own| own.of(Timing::Before, false, Event::Insert).count() > 0)
    }

    fn row_sink(
        &self,
        checks: &Arc<Checks>,
        given: &Given<'_>,
    ) -> Result<(RowSink, Option<Arbiters>)> {
        let (mut arbiters, mut upsert_checks) = (None, None);
        let kind = match &self.kind {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                if let Action::Update { policies, .. } = &conflict.action
                    && self.postpones_upsert_checks()
                {
                    upsert_checks = Some(self.checks_with(policies, given)?);
                }
                let on_conflict;
                (on_conflict, arbiters) = self.on_conflict(conflict, checks, given)?;
                SinkKind::Insert {
                    on_conflict,
                    has_arbiters: arbiters.is_some(),
                }
            }
            WriteKind::Merge { commands, .. } => SinkKind::Merge {
                commands: commands.clone(),
            },
            WriteKind::Change {
                assignments: Some(_),
                ..
            } => SinkKind::Update,
            WriteKind::Change { .. } => SinkKind::Delete,
        };
        let sink = RowSink {
            sink: self.sink(kind, checks, given)?,
            upsert_checks,
            domains: self.domain_checks(given)?,
        };
        Ok((sink, arbiters))
    }

    fn domain_checks(&self, given: &Given<'_>) -> Result<Option<Arc<Checks>>> {
        if self.calls.domains.is_empty() {
            return Ok(None);
        }
        let fold = |(name, e): &(String, Expr)| Ok((name.clone(), given.fold(e.clone())?));
        let conditions = self.calls.domains.iter().map(fold).collect::<Result<_>>()?;
        let position = |id: ColumnId| self.columns.iter().position(|c| *c == id);
        let of = self.collection.clone();
        Checks::new(of, Vec::new(), conditions, Vec::new(), &position).map(Some)
    }

    /// Whether the rows that `ON CONFLICT DO UPDATE` computes are checked later, because triggers can change them or the
    /// checks call routines.
    fn postpones_upsert_checks(&self) -> bool {
        let mut all = self
            .triggers
            .iter()
            .flat_map(|triggers| triggers.of(Timing::Before, true, Event::Update));
        all.next().is_some() || self.calls.in_rules
    }

    pub(super) fn plan(
        &self,
        source: WriteSource,
        arbiters: Option<Arbiters>,
        given: &Given<'_>,
    ) -> Result<Plan> {
        let portion = self.portion.as_ref().map(|[start, end]| {
            match [given.value(start)?, given.value(end)?] {
                ends if ends.iter().any(Value::is_null) => Err(Failure::new(
                    SqlState::NullValueNotAllowed,
                    "the ends of FOR PORTION OF must not be null",
                )
                .with_hint("Use '-infinity' or 'infinity'.")),
                ends => Ok(Box::new(ends)),
            }
        });
        Ok(Plan::Write(Box::new(WritePlan {
            portion: portion.transpose()?,
            triggers: self
                .triggers
                .as_ref()
                .map(|triggers| trigger::fold(triggers, given))
                .transpose()?,
            command: self.command,
            collection: self.collection.clone(),
            returning: self.returning(given)?,
            source,
            watched: self.watched.clone(),
            arbiters,
            check_queries: self.check_queries(given),
            is_conditional_upsert: matches!(&self.kind, WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } if conflict.is_conditional()),
        })))
    }

    fn check_queries(&self, given: &Given<'_>) -> Option<Box<CheckQueries>> {
        Some(Box::new(CheckQueries {
            queries: self.check_queries.clone()?,
            collection: self.collection.clone(),
            parameters: given.parameters.to_vec(),
            environment: given.environment.clone(),
        }))
    }

    /// Returns the checks that new rows must pass, including those of row policies.
    pub(super) fn checks(&self, given: &Given<'_>) -> Result<Arc<Checks>> {
        self.checks_with(&self.policies, given)
    }

    fn checks_with(&self, policies: &[RowCheck], given: &Given<'_>) -> Result<Arc<Checks>> {
        self.checks_of(&self.checks, policies, given)
    }

    pub(super) fn checks_of(
        &self,
        conditions: &[(String, Expr)],
        policies: &[RowCheck],
        given: &Given<'_>,
    ) -> Result<Arc<Checks>> {
        let fold = |(name, e): &(String, Expr)| Ok((name.clone(), given.fold(e.clone())?));
        let conditions = conditions.iter().map(fold).collect::<Result<_>>()?;
        let generated = fold_all(&self.generated, given)?;
        let policies = policies.iter();
        let policies = policies.map(|(name, e)| Ok((name.clone(), given.fold(e.clone())?)));
        let policies = policies.collect::<Result<_>>()?;
        let position = |id: ColumnId| self.columns.iter().position(|c| *c == id);
        let of = self.collection.clone();
        let checks = Checks::new(of, generated, conditions, policies, &position)?;
        Ok(if given.environment.session.inputs.is_restricted {
            checks.restricted()
        } else {
            checks
        })
    }

    fn sink(&self, kind: SinkKind, checks: &Arc<Checks>, given: &Given<'_>) -> Result<Arc<Sink>> {
        Ok(Arc::new(Sink {
            collection: self.collection.clone(),
            kind,
            returning: self.returning(given)?,
            checks: checks.clone(),
            environment: given.environment.clone(),
            watched: self.watched.clone(),
        }))
    }

    /// `RETURNING` for one execution.
    fn returning(&self, given: &Given<'_>) -> Result<Option<Arc<Returning>>> {
        match &self.returning {
            Some(returning) if !returning.projection.is_plain() || returning.calls.is_some() => {
                let calls = returning.calls.as_ref().map(|calls| calls.folded(given));
                Ok(Some(Arc::new(Returning {
                    output: returning.output.clone(),
                    projection: Arc::new(returning.projection.folded(given)?),
                    calls: calls.transpose()?,
                })))
            }
            plain => Ok(plain.clone()),
        }
    }

    /// Plans `ON CONFLICT`. Returns the action for a conflict on the primary key, and the arbiters for conflicts in unique
    /// indexes.
    pub(super) fn on_conflict(
        &self,
        conflict: &Conflict,
        checks: &Arc<Checks>,
        given: &Given<'_>,
    ) -> Result<(OnConflict, Option<Arbiters>)> {
        let (mut queried, mut moving, mut is_for_control) = (
            None,
            None,
            !conflict.indexes.is_empty() || !conflict.exclusions.is_empty(),
        );
        let on_conflict = match &conflict.action {
            Action::Fail => OnConflict::Fail,
            Action::Nothing => OnConflict::Nothing,
            Action::Update {
                update,
                allowed,
                policies,
            } => {
                let checks = if self.postpones_upsert_checks() {
                    Checks::postponed(&self.collection)?
                } else if policies.is_empty() {
                    checks.clone()
                } else {
                    self.checks_with(policies, given)?
                };
                moving = self
                    .may_move(update, conflict)
                    .then(|| Arc::new(given.environment.clone()));
                is_for_control |= moving.is_some() || update.needs_query() || self.returns_xmax();
                if update.needs_query() {
                    let update = Arc::new(QueriedUpdate::new(
                        self.collection.clone(),
                        update.clone(),
                        checks,
                        given,
                    ));
                    queried = Some(update.clone());
                    OnConflict::Rewrite(update)
                } else {
                    let condition = update
                        .condition
                        .clone()
                        .map(|e| given.fold(e))
                        .transpose()?;
                    let allowed = allowed.clone().map(|e| given.fold(e)).transpose()?;
                    let assignments = Some(fold_all(&update.assignments, given)?);
                    let position = |id: ColumnId| update.columns.iter().position(|c| *c == id);
                    let change =
                        Change::new(&self.collection, condition, assignments, checks, &position)?;
                    OnConflict::Rewrite(Arc::new(change.only_where(allowed, &position)?))
                }
            }
        };
        let arbiters = is_for_control.then(|| Arbiters {
            indexes: conflict.indexes.clone(),
            exclusions: conflict.exclusions.clone(),
            on_conflict: on_conflict.clone(),
            queried,
            moving,
        });
        let by_key = if conflict.by_key {
            on_conflict
        } else {
            OnConflict::Fail
        };
        Ok((by_key, arbiters))
    }

    /// Whether `ON CONFLICT DO UPDATE` can give a row another key.
    fn may_move(&self, update: &ConflictUpdate, conflict: &Conflict) -> bool {
        let table = &self.collection;
        let places = |at: &usize| table.is_key(*at) || table.shard_columns().contains(at);
        // If only the primary key can conflict, the proposed row has the key of the existing one.
        let keeps = |at: usize, e: &Expr| match e {
            Expr::Column { id, .. } => {
                *id == update.columns[at]
                    || conflict.indexes.is_empty()
                        && *id == update.columns[table.columns.len() + at]
            }
            _ => false,
        };
        update
            .assignments
            .iter()
            .any(|(at, e)| places(at) && !keeps(*at, e))
            || self
                .generated
                .iter()
                .any(|(at, _)| places(at) && !table.columns[*at].is_hidden)
            || self.postpones_upsert_checks()
    }

    /// Whether the `RETURNING` of an `INSERT` tells new rows from updated ones, which only control can.
    fn returns_xmax(&self) -> bool {
        let mut outputs = self
            .returning
            .iter()
            .flat_map(|returning| returning.output.iter());
        outputs
            .any(|output| matches!(output, OutputColumn::Column(at) if *at >= self.columns.len()))
    }

    /// Whether the `RETURNING` of a `DELETE` has the id or the version of a row. A write by key does not tell them.
    fn returns_identity(&self) -> bool {
        let mut outputs = self.returning.iter().flat_map(|own| own.output.iter());
        outputs.any(|output| matches!(output, OutputColumn::Surrogate | OutputColumn::Version))
    }

    fn change(
        &self,
        rel: &Rel,
        (scan, assignments, others): Changed<'_>,
        checks: &Arc<Checks>,
        given: &Given<'_>,
    ) -> Result<WriteSource> {
        if others.is_none()
            && !self.returns_identity()
            && let Some(writes) = self.by_key(rel, scan, assignments, checks, given)?
        {
            return Ok(WriteSource::Keyed(writes));
        }
        let read = || self.read(rel.clone(), scan, assignments, others);
        let kind = match assignments {
            Some(_) => SinkKind::Update,
            None => SinkKind::Delete,
        };
        Ok(WriteSource::Read {
            read: self.plan_source(given, read)?,
            sink: self.sink(kind, checks, given)?,
        })
    }

    /// Writes by key, when the condition names every key and nothing else than the row is read.
    fn by_key(
        &self,
        rel: &Rel,
        scan: &Scan,
        assignments: Option<&[(usize, Expr)]>,
        checks: &Arc<Checks>,
        given: &Given<'_>,
    ) -> Result<Option<Vec<RowWrite>>> {
        let mut predicate = own_condition(rel, scan, assignments);
        if predicate.is_none() && !given.environment.written.is_empty() {
            // An earlier part may have found the keys, as in `WHERE id = (SELECT … FOR UPDATE)`.
            let mut rel = rel.clone();
            access::earlier_rows::fill_in(&mut rel, &given.environment.written)?;
            predicate = own_condition(&rel, scan, assignments);
        }
        let Some(predicate) = predicate else {
            return Ok(None);
        };
        let conjuncts = given.fold(predicate)?.conjuncts();
        let Some((keys, rest)) = access::keys_of(scan, conjuncts)? else {
            return Ok(None);
        };
        let condition = (!rest.is_empty()).then(|| Expr::all(rest));
        let change = self.rewrite(scan, condition, assignments, checks, given)?;
        let writes = keys
            .into_iter()
            .map(|key| self.write_at(key, change.clone(), given));
        distinct(&self.collection, writes.collect()).map(Some)
    }

    fn rewrite(
        &self,
        scan: &Scan,
        condition: Option<Expr>,
        assignments: Option<&[(usize, Expr)]>,
        checks: &Arc<Checks>,
        given: &Given<'_>,
    ) -> Result<Arc<dyn RowRewrite>> {
        let assignments = assignments.map(|list| fold_all(list, given)).transpose()?;
        let position = |id: ColumnId| scan.position(id);
        let change = Change::new(
            &self.collection,
            condition,
            assignments,
            checks.clone(),
            &position,
        )?;
        Ok(Arc::new(change))
    }

    fn write_at(&self, key: Box<[u8]>, change: Arc<dyn RowRewrite>, given: &Given<'_>) -> RowWrite {
        RowWrite {
            shard: shard_of(&self.collection, &key, given.environment),
            key,
            action: RowAction::Rewrite(change),
        }
    }

    /// The read behind an UPDATE or DELETE by predicate: which row version, and the row as it will
    /// be (or, for a DELETE that returns something, as it is).
    fn read(
        &self,
        rel: Rel,
        scan: &Scan,
        assignments: Option<&[(usize, Expr)]>,
        others: Option<&[(ColumnId, DataType)]>,
    ) -> Query {
        let identity_types = [
            DataType::Int8,
            DataType::Int8,
            DataType::Int4,
            DataType::Bytea,
        ];
        let mut expressions: Vec<(ColumnId, Expr)> = scan
            .identity
            .iter()
            .zip(identity_types)
            .map(|(id, t)| (*id, Expr::column(*id, t)))
            .collect();
        if assignments.is_some() || self.returning.is_some() {
            for (i, (id, column)) in scan
                .columns
                .iter()
                .zip(&self.collection.columns)
                .enumerate()
            {
                let new = assignments.and_then(|list| list.iter().find(|(c, _)| *c == i));
                match new {
                    // The new value may not take the old one's name.
                    Some((_, e)) => expressions.push((ColumnId(NEW_VALUES + i as u32), e.clone())),
                    None => expressions.push((*id, Expr::column(*id, column.data_type))),
                }
            }
        }
        if self.returning.is_some() {
            let joined = others.unwrap_or_default();
            expressions.extend(joined.iter().map(|(id, t)| (*id, Expr::column(*id, *t))));
        }
        // The old values that the sink compares with the new ones come last.
        expressions.extend(self.watched.iter().map(|column| {
            let old = Expr::column(
                scan.columns[*column],
                self.collection.columns[*column].data_type,
            );
            (ColumnId(OLD_VALUES + *column as u32), old)
        }));
        let columns = expressions
            .iter()
            .map(|(id, e)| {
                let column = ResultColumn::plain(format!("{id:?}"), e.data_type());
                (*id, column)
            })
            .collect();
        let mut rel = Rel::Project {
            input: Box::new(rel),
            expressions,
        };
        // A paced write skips the rows that it has changed.
        if others.is_some()
            && !self.calls.is_paced
            && !self.triggers.as_deref().is_some_and(Triggers::are_instead)
        {
            // A row that joins several times is changed once.
            rel = Rel::Distinct {
                input: Box::new(rel),
                on: Some(vec![Expr::column(scan.identity[0], DataType::Int8)]),
                order: Vec::new(),
            };
        }
        Query { rel, columns }
    }
}

/// Returns the `WHERE` condition of a simple `UPDATE` or `DELETE`. Returns `None` if the statement changes a key column, or
/// if it reads rows other than those that it changes.
pub(super) fn own_condition(
    rel: &Rel,
    scan: &Scan,
    assignments: Option<&[(usize, Expr)]>,
) -> Option<Expr> {
    let is_own = |e: &Expr| {
        !e.has_subquery()
            && !e.any(|e| match e {
                Expr::Volatile { .. } | Expr::Access { .. } | Expr::Routine { .. } => true,
                Expr::Column { id, .. } => scan.position(*id).is_none(),
                _ => false,
            })
    };
    let mut assignments = assignments.unwrap_or_default().iter();
    let keeps_keys = assignments.all(|(column, e)| !scan.collection.is_key(*column) && is_own(e));
    conditions_of(rel).filter(|condition| keeps_keys && is_own(condition))
}

/// All conditions of a scan that nothing else is done with, row policies in front.
fn conditions_of(rel: &Rel) -> Option<Expr> {
    let (mut all, mut rel) = (Vec::new(), rel);
    while let Rel::Filter { input, predicate } = rel {
        all.push(predicate.clone());
        rel = input;
    }
    let terms = all.into_iter().rev().flat_map(Expr::conjuncts);
    let terms: Vec<Expr> = terms.collect();
    (matches!(rel, Rel::Scan(_)) && !terms.is_empty()).then(|| Expr::all(terms))
}

fn fold_all(list: &[(usize, Expr)], given: &Given<'_>) -> Result<Vec<(usize, Expr)>> {
    list.iter()
        .map(|(c, e)| Ok((*c, given.fold(e.clone())?)))
        .collect()
}
