//! Writes to a partitioned table.
//!
//! The statement is bound against that table, with its privileges, policies and defaults. A write for each leaf is derived
//! from it, with the leaf's constraints, indexes and row triggers. Corresponding columns have the same ids in both, so the
//! statement's expressions serve unchanged.
//!
//! `UPDATE` and `DELETE` run on each leaf that their conditions leave. `INSERT` computes its rows first, and a [`Router`]
//! divides them. An `UPDATE` that sets a part of a key does that too: a row that changes its leaf is deleted and inserted.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::partition::{Child, Leaf, Level, Partitions, has_same_key, take};
use nodedb_expr::rel::{JoinKind, Rel, Scan};
use nodedb_planner::access::{self, partitions};
use nodedb_planner::plan::partition::{
    PartitionedWrite, ROUTED_BEFORE_TRIGGER, Routed, Router, Separated,
};
use nodedb_planner::plan::trigger::{Input, Triggers};
use nodedb_planner::plan::{Command, Plan, ROW_IDENTITY, Returning, WritePlan, WriteSource};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, Value};

use super::check_query::{self, Conditions};
use super::conflict::{Action, Conflict, exclusions};
use super::returning::PARTITION_OID;
use super::{WriteKind, WriteTemplate, instantiate, trigger, with_generated};
use crate::bind::partition::{self, relation_over};
use crate::bind::state::Statement;
use crate::bind::{Binder, define};

/// The per-partition writes of one statement on a partitioned table.
pub(super) struct LeafWrites {
    /// That of the partitioned table.
    pub scan: Scan,
    pub tree: Arc<Partitions>,
    /// One for each leaf.
    pub writes: Vec<WriteTemplate>,
    /// For an `UPDATE` that can move rows: the deletion and the insertion of each leaf. Otherwise empty.
    moves: Vec<[WriteTemplate; 2]>,
    /// The partition keys that call routines.
    pub calling_keys: Vec<Expr>,
}

impl LeafWrites {
    pub(super) fn collections(&self) -> impl Iterator<Item = CollectionId> {
        self.writes.iter().map(|write| write.collection.id)
    }
}

/// Divides the rows of one execution among the leaves.
struct LeafRouter {
    leaves: Arc<LeafWrites>,
    parameters: Arc<[Value]>,
    environment: Arc<Environment>,
}

/// A leaf, and a scan of it that has the column ids of the statement.
struct Destination<'a> {
    root: &'a Scan,
    leaf: &'a Leaf,
    scan: Scan,
}

impl Destination<'_> {
    fn position(&self, column: usize) -> Result<usize> {
        self.leaf.positions[column]
            .ok_or_else(|| Failure::internal("a hidden column of a partitioned table is written"))
    }

    /// An expression in which `tableoid` is that of the leaf.
    fn own(&self, e: Expr) -> Expr {
        let oid = self.root.partitions.as_ref().map(|tree| tree.oid);
        let value = || {
            Expr::Constant(
                nodedb_expr::oid::table_oid(&self.scan.collection).into(),
                DataType::Int8,
            )
        };
        e.replace(&|part| matches!(part, Expr::Column { id, .. } if Some(*id) == oid).then(value))
    }

    fn assignments(&self, all: &[(usize, Expr)]) -> Result<Vec<(usize, Expr)>> {
        all.iter()
            .map(|(column, e)| Ok((self.position(*column)?, self.own(e.clone()))))
            .collect()
    }

    fn returning(&self, of_root: &Returning) -> Result<Arc<Returning>> {
        let column = |output: &OutputColumn| {
            let OutputColumn::Column(at) = output else {
                return Ok(output.clone());
            };
            // Columns of what the table is joined with follow the row.
            let joined = at.checked_sub(self.root.columns.len());
            joined
                .map_or_else(|| self.position(*at), |at| Ok(self.scan.columns.len() + at))
                .map(OutputColumn::Column)
        };
        let oid = Expr::Constant(
            nodedb_expr::oid::table_oid(&self.scan.collection).into(),
            DataType::Int8,
        );
        Ok(Arc::new(Returning {
            output: of_root.output.iter().map(column).collect::<Result<_>>()?,
            projection: Arc::new(of_root.projection.with_value(PARTITION_OID, &oid)),
            calls: of_root.calls.clone(),
        }))
    }

    /// Returns this leaf's share of `rows`, which come from the partitioned table. A text score must read that table,
    /// because its statistics count all partitions.
    fn rows_among(&self, rows: Rel) -> Rel {
        let equal = |left, right| Expr::Compare(CompareOp::Eq, Box::new(left), Box::new(right));
        let oid = self
            .root
            .partitions
            .iter()
            .map(|tree| Expr::column(tree.oid, DataType::Int8));
        let rows = Rel::Filter {
            input: Box::new(rows),
            predicate: Expr::all(oid.map(|oid| equal(oid.clone(), self.own(oid))).collect()),
        };
        // The partitioned table lacks the leaf's hidden columns.
        let hidden = self
            .scan
            .columns
            .iter()
            .zip(self.leaf.scan.visible())
            .filter(|(id, _)| !self.root.columns.contains(id));
        let mut expressions =
            Vec::from_iter(hidden.map(|(id, (from, of))| (*id, Expr::column(from, of))));
        if expressions.is_empty() {
            return rows;
        }
        let key = |scan: &Scan| Expr::column(scan.identity[3], DataType::Bytea);
        let leaf = self.leaf.scan.clone();
        let on = equal(key(self.root), key(&leaf));
        expressions.push((leaf.identity[3], key(&leaf)));
        Rel::Join {
            kind: JoinKind::Inner,
            left: Box::new(rows),
            right: Box::new(Rel::Project {
                input: Box::new(Rel::Scan(leaf)),
                expressions,
            }),
            on,
        }
    }

    /// An `UPDATE` or a `DELETE` of this leaf.
    fn change(&self, of_root: &WriteKind) -> Result<WriteKind> {
        let WriteKind::Change {
            rel,
            scan: root,
            assignments,
            others,
            alone,
            ..
        } = of_root
        else {
            return Err(Failure::internal("a write that changes no rows"));
        };
        let extras = root
            .extras
            .iter()
            .map(|extra| partitions::leaf_extra(root, self.leaf, extra));
        let (mut rel, scan) = (
            rel.clone(),
            Scan {
                extras: extras.collect::<Result<_>>()?,
                ..self.scan.clone()
            },
        );
        rel.scans_mut(&mut |found| {
            if found.id == root.id && !root.has_score() {
                // With these, no other condition is evaluated on a row that policies hide.
                let allowed = found.allowed.take().map(|allowed| self.own(allowed));
                *found = Scan {
                    allowed,
                    is_fenced: found.is_fenced,
                    ..scan.clone()
                };
            }
        });
        let Ok(()) = rel.map_expressions::<!>(&mut |e| {
            Ok(if matches!(e, Expr::Column { .. }) && !root.has_score() {
                self.own(e)
            } else {
                e
            })
        });
        if root.has_score() {
            rel = self.rows_among(rel);
        }
        let assignments = assignments
            .as_deref()
            .map(|all| self.assignments(all))
            .transpose()?;
        let condition =
            instantiate::own_condition(&rel, &scan, assignments.as_deref()).filter(|_| *alone);
        let key = condition.and_then(|all| access::FixedKey::of(&scan, &all.conjuncts()));
        Ok(WriteKind::Change {
            rel,
            scan,
            assignments,
            others: others.clone(),
            alone: *alone,
            key,
        })
    }
}

impl WriteKind {
    /// The columns that it sets in existing rows.
    pub(super) fn assigned(&self) -> Vec<usize> {
        match self {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                conflict.assigned()
            }
            WriteKind::Change { assignments, .. } => {
                assignments.iter().flatten().map(|(at, _)| *at).collect()
            }
            WriteKind::Merge { .. } => Vec::new(),
        }
    }
}

/// Whether a key of the tree depends on one of these columns.
fn depends_on(level: &Level, columns: &[ColumnId]) -> bool {
    level
        .key
        .iter()
        .flat_map(Expr::columns)
        .any(|(id, _)| columns.contains(&id))
        || level
            .children
            .iter()
            .any(|child| matches!(child, Child::Level(below) if depends_on(below, columns)))
}

/// Adds the partition constraint to the checks of a write. For a partitioned table itself the check is always false,
/// because only its partitions store rows.
pub(super) fn add_partition_constraint(
    binder: &mut Binder<'_>,
    write: &mut WriteTemplate,
) -> Result<()> {
    let table = &write.collection;
    let condition = match write.command {
        Command::Delete => return Ok(()),
        _ if table.is_partitioned() => Expr::bool(false),
        _ if table.bound().is_some() => partition::constraint(binder, table, &write.columns)?,
        _ => return Ok(()),
    };
    write.checks.push((String::new(), condition));
    Ok(())
}

/// Derives a write for each leaf partition from `of`, the write on the partitioned table. `queried` holds the
/// conditions on written rows that must be checked by a query.
pub(super) fn leaf_writes(
    binder: &mut Binder<'_>,
    of: &WriteTemplate,
    root: &Scan,
    queried: &Conditions,
) -> Result<Arc<LeafWrites>> {
    let tree = root
        .partitions
        .clone()
        .ok_or_else(|| Failure::internal("a table without partitions"))?;
    let assigned: Vec<ColumnId> = of
        .kind
        .assigned()
        .into_iter()
        .map(|at| root.columns[at])
        .collect();
    let may_move = of.command == Command::Update && depends_on(&tree.root, &assigned);
    if may_move {
        crate::bind::mask::guard::check_reinserted(binder, root, "Updating the partition key of")?;
    }
    let (mut writes, mut moves) = (Vec::new(), Vec::new());
    for leaf in &tree.leaves {
        let columns = shared_ids(&mut binder.statement, leaf, &root.columns);
        let mut scan = Scan {
            id: root.id,
            identity: root.identity,
            ..partition::leaf_scan(binder, &leaf.scan.collection, columns)?
        };
        // An insert reads no index, but looks for its arbiters among them.
        if of.command != Command::Insert {
            scan.indexes = leaf.scan.indexes.clone();
        }
        let to = &Destination { root, leaf, scan };
        let kind = match &of.kind {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                WriteKind::Rows {
                    rows: Vec::new(),
                    conflict: leaf_conflict(&mut binder.statement, conflict, to)?,
                }
            }
            change => to.change(change)?,
        };
        let mut write = leaf_write(binder, of, to, (of.command, kind), queried.clone())?;
        if may_move {
            moves.push(leaf_moves(binder, of, to, &mut write, queried)?);
        }
        writes.push(write);
    }
    let calling_keys = tree.root.calling_keys();
    binder.statement.calls.routines |= !calling_keys.is_empty();
    Ok(Arc::new(LeafWrites {
        calling_keys,
        scan: root.clone(),
        tree,
        writes,
        moves,
    }))
}

/// An id for each column of a leaf: the one in `of_root` where the root has that column.
fn shared_ids(statement: &mut Statement, leaf: &Leaf, of_root: &[ColumnId]) -> Vec<ColumnId> {
    let mut ids: Vec<ColumnId> = leaf
        .scan
        .columns
        .iter()
        .map(|_| statement.column_id())
        .collect();
    for (at, id) in leaf.positions.iter().zip(of_root) {
        at.iter().for_each(|at| ids[*at] = *id);
    }
    ids
}

fn leaf_write(
    binder: &mut Binder<'_>,
    of: &WriteTemplate,
    to: &Destination<'_>,
    (command, kind): (Command, WriteKind),
    queried: Conditions,
) -> Result<WriteTemplate> {
    let (scan, table) = (&to.scan, &to.scan.collection);
    let relation = relation_over(table, &scan.columns)?;
    let (generated, checks) = match command {
        Command::Delete => (Vec::new(), Vec::new()),
        _ => (
            define::generated_of(binder, table, &relation)?,
            define::checks_of(binder, table, &relation)?,
        ),
    };
    let assigned = with_generated(kind.assigned(), &generated, scan);
    let events: &[Event] = match command {
        Command::Delete => &[Event::Delete],
        Command::Update => &[Event::Update],
        _ if assigned.is_empty() => &[Event::Insert],
        _ => &[Event::Insert, Event::Update],
    };
    // Statement triggers fire only for the table that the statement names.
    let triggers =
        trigger::triggers(binder, table, events, &assigned, false)?.map(Arc::unwrap_or_clone);
    let triggers = triggers.and_then(|mut own| {
        own.all.retain(|trigger| trigger.definition.is_per_row);
        (!own.all.is_empty()).then(|| Arc::new(own))
    });
    let mut write = WriteTemplate {
        source: access::SourceQuery::default(),
        portion: None,
        command,
        collection: table.clone(),
        returning: of
            .returning
            .as_deref()
            .map(|own| to.returning(own))
            .transpose()?,
        generated,
        checks,
        policies: of.policies.clone(),
        check_queries: check_query::check_queries(&mut binder.statement, scan, queried)?,
        columns: scan.columns.clone(),
        watched: binder.watched(table, assigned, command, triggers.as_deref()),
        triggers,
        kind,
        partitions: None,
        calls: Default::default(),
    };
    if of
        .triggers
        .as_deref()
        .is_some_and(Triggers::have_transition_tables)
    {
        write.watched = (0..table.columns.len()).collect();
    }
    let is_of_view = |(name, _): &&(String, Expr)| {
        command != Command::Delete && crate::bind::incremental::is_write_check(&of.collection, name)
    };
    (write.checks).extend(of.checks.iter().filter(is_of_view).cloned());
    add_partition_constraint(binder, &mut write)?;
    let mut fired = write.triggers.iter().flat_map(|own| &own.all);
    if command == Command::Update
        && fired.any(|own| own.definition.timing == Timing::Before)
        && let Some((name, _)) = write.checks.iter_mut().find(|(name, _)| name.is_empty())
    {
        ROUTED_BEFORE_TRIGGER.clone_into(name);
    }
    write.note_domains(binder)?;
    write.note_calls(binder, of.calls.is_paced);
    Ok(write)
}

/// The deletion of rows that leave a leaf, and the insertion of those that come to it.
fn leaf_moves(
    binder: &mut Binder<'_>,
    of: &WriteTemplate,
    to: &Destination<'_>,
    update: &mut WriteTemplate,
    queried: &Conditions,
) -> Result<[WriteTemplate; 2]> {
    let mut kind = to.change(&of.kind)?;
    if let WriteKind::Change { assignments, .. } = &mut kind {
        *assignments = None;
    }
    let mut deletion = leaf_write(
        binder,
        of,
        to,
        (Command::Delete, kind),
        Conditions::default(),
    )?;
    deletion.returning = None;
    // All rows are read before the first one moves.
    update.calls.is_paced = false;
    // Both get the same rows. Of two lists of watched columns, the longer one has the other's.
    let watched = std::cmp::max_by_key(&update.watched, &deletion.watched, |own| own.len()).clone();
    (update.watched, deletion.watched) = (watched.clone(), watched);
    let kind = WriteKind::Rows {
        rows: Vec::new(),
        conflict: Conflict::none(),
    };
    Ok([
        deletion,
        leaf_write(
            binder,
            of,
            to,
            (Command::Insert, kind),
            queried.of_moved_rows(),
        )?,
    ])
}

fn leaf_conflict(
    statement: &mut Statement,
    of_root: &Conflict,
    to: &Destination<'_>,
) -> Result<Conflict> {
    let (mut own, table) = (of_root.clone(), &to.scan.collection);
    let missing = || {
        Failure::unsupported(format!(
            "ON CONFLICT while partition \"{}\" lacks the constraint",
            table.name
        ))
    };
    if !own.has_target {
        own.exclusions = exclusions(to.scan.indexes.iter())?;
        own.indexes = to
            .scan
            .indexes
            .iter()
            .filter(|index| index.unique.is_some())
            .cloned()
            .collect();
    } else if !matches!(own.action, Action::Fail) {
        if own.by_key && !has_same_key(&to.root.collection, table) {
            return Err(missing());
        }
        let same = of_root.indexes.iter().map(|wanted| {
            let at = to
                .root
                .indexes
                .iter()
                .position(|index| index.id == wanted.id);
            at.and_then(|at| to.leaf.indexes[at].clone())
                .ok_or_else(missing)
        });
        own.indexes = same.collect::<Result<_>>()?;
    }
    if let Action::Update { update, .. } = &mut own.action {
        update.assignments = to.assignments(&update.assignments)?;
        let proposed = shared_ids(statement, to.leaf, &update.columns[to.root.columns.len()..]);
        update.columns = [&to.scan.columns[..], &proposed].concat();
    }
    Ok(own)
}

fn write_of(plan: Plan) -> Result<WritePlan> {
    match plan {
        Plan::Write(plan) => Ok(*plan),
        _ => Err(Failure::internal("a write became a read")),
    }
}

impl WriteTemplate {
    /// Plans a write to a partitioned table. `rows`, if set, are inserted instead of the statement's `VALUES`.
    pub(super) fn over_partitions(
        &self,
        leaves: &Arc<LeafWrites>,
        given: &Given<'_>,
        rows: Option<Input>,
    ) -> Result<Plan> {
        let router = LeafRouter {
            leaves: leaves.clone(),
            parameters: given.parameters.into(),
            environment: Arc::new(given.environment.clone()),
        };
        let mut write = PartitionedWrite {
            plans: Vec::new(),
            updated: Vec::new(),
            inserted: None,
            is_paced: self.calls.is_paced,
            router: Arc::new(router),
        };
        if let WriteKind::Change { rel, scan, .. } = &self.kind {
            let mut rel = rel.clone();
            rel.map_expressions(&mut |e| given.fold_node(e))?;
            for at in partitions::leaves_of(rel, scan.id)? {
                if leaves.moves.is_empty() {
                    write
                        .plans
                        .push(write_of(leaves.writes[at].instantiate(given)?)?)
                } else {
                    write.updated.push((at, leaves.writes[at].input(given)?))
                }
            }
        } else {
            write.inserted = Some(rows.map_or_else(|| self.input(given), Ok)?);
        }
        let plan = write_of(self.plan(WriteSource::Partitions(Box::new(write)), None, given)?)?;
        // All of these are about rows, which are the leaves'.
        Ok(Plan::Write(Box::new(WritePlan {
            portion: None,
            returning: None,
            check_queries: None,
            watched: [].into(),
            ..plan
        })))
    }
}

/// A row of `table` for each row of `batch`. `source`: where the batch has a column; others are NULL.
fn rearranged(
    batch: &RecordBatch,
    table: &Collection,
    source: impl Fn(usize) -> Option<usize>,
) -> Result<RecordBatch> {
    let columns = table.columns.iter().enumerate().map(|(at, column)| {
        let absent = || new_null_array(&arrow_type(&column.data_type), batch.num_rows());
        (
            "",
            source(at).map_or_else(absent, |at| batch.column(at).clone()),
            true,
        )
    });
    RecordBatch::try_from_iter_with_nullable(columns).map_err(arrow_failure)
}

impl LeafRouter {
    /// The rows of a batch, by their leaves. It has the columns of the partitioned table, and then the keys that call routines.
    fn by_leaf(&self, batch: &RecordBatch) -> Result<BTreeMap<usize, Vec<u32>>> {
        let rows: Vec<u32> = (0..batch.num_rows() as u32).collect();
        let (mut leaves, mut all) = (vec![0; rows.len()], BTreeMap::<_, Vec<_>>::new());
        let has_keys = batch.num_columns() > self.leaves.scan.columns.len();
        self.leaves.tree.root.route(
            batch,
            &|id| self.leaves.scan.position(id),
            if has_keys {
                &self.leaves.calling_keys[..]
            } else {
                &[]
            },
            &rows,
            &mut leaves,
        )?;
        for (leaf, row) in leaves.into_iter().zip(rows) {
            all.entry(leaf).or_default().push(row);
        }
        Ok(all)
    }

    fn plan(&self, write: &WriteTemplate, batches: Vec<RecordBatch>) -> Result<WritePlan> {
        write_of(write.with_input(
            Input::Ready(batches),
            &Given::new(&self.parameters, &self.environment),
        )?)
    }
}

impl Router for LeafRouter {
    fn leaves(&self) -> Vec<CollectionId> {
        self.leaves.collections().collect()
    }

    fn leaves_for(&self, rows: &RecordBatch) -> Option<Vec<CollectionId>> {
        if !self.leaves.calling_keys.is_empty() {
            return None;
        }
        let reached = self.by_leaf(rows).ok()?.into_keys();
        Some(
            reached
                .map(|at| self.leaves.writes[at].collection.id)
                .collect(),
        )
    }

    fn takes_conflicts_of(&self) -> Vec<String> {
        let mut names = Vec::new();
        for write in &self.leaves.writes {
            if let WriteKind::Rows { conflict, .. } = &write.kind
                && !matches!(conflict.action, Action::Fail)
            {
                names.extend(conflict.by_key.then(|| write.collection.key_name()));
                names.extend(conflict.indexes.iter().map(|index| index.name.to_string()));
            }
        }
        names
    }

    fn calling_keys(&self, leaf: Option<usize>) -> Result<Vec<Expr>> {
        let mut position = |id: ColumnId| {
            let column = self.leaves.scan.position(id)?;
            match leaf {
                Some(at) => {
                    Some(ROW_IDENTITY.len() + self.leaves.tree.leaves[at].positions[column]?)
                }
                None => Some(column),
            }
        };
        let keys = self.leaves.calling_keys.iter();
        keys.map(|e| positioned(e.clone(), &mut position)).collect()
    }

    fn route(&self, batches: &[RecordBatch]) -> Result<Vec<Routed>> {
        let (mut all, mut before) = (BTreeMap::<_, (Vec<_>, Vec<_>)>::new(), 0);
        for batch in batches {
            for (at, rows) in self.by_leaf(batch)? {
                let (leaf, (own, positions)) =
                    (&self.leaves.tree.leaves[at], all.entry(at).or_default());
                let source = |column| leaf.positions.iter().position(|own| *own == Some(column));
                own.push(rearranged(
                    &take(batch, &rows)?,
                    &leaf.scan.collection,
                    source,
                )?);
                positions.extend(rows.iter().map(|row| before + *row as usize));
            }
            before += batch.num_rows();
        }
        let routed = |(at, (batches, positions)): (usize, _)| {
            let write = self
                .leaves
                .moves
                .get(at)
                .map_or(&self.leaves.writes[at], |[_, insertion]| insertion);
            Ok(Routed {
                plan: self.plan(write, batches)?,
                positions,
            })
        };
        all.into_iter().map(routed).collect()
    }

    fn separate(&self, at: usize, batches: &[RecordBatch], have_fired: bool) -> Result<Separated> {
        let (leaf, update) = (&self.leaves.tree.leaves[at], &self.leaves.writes[at]);
        let (mut staying, mut leaving, mut moved) = (Vec::new(), Vec::new(), Vec::new());
        for batch in batches {
            let source = |column: usize| Some(ROW_IDENTITY.len() + leaf.positions[column]?);
            let new = rearranged(batch, &self.leaves.scan.collection, source)?;
            let width = batch.num_columns() - self.leaves.calling_keys.len();
            let keyed = new.columns().iter().chain(&batch.columns()[width..]);
            let keyed =
                RecordBatch::try_from_iter_with_nullable(keyed.map(|own| ("", own.clone(), true)));
            let batch = &batch
                .project(&Vec::from_iter(0..width))
                .map_err(arrow_failure)?;
            for (to, rows) in self.by_leaf(&keyed.map_err(arrow_failure)?)? {
                if to == at {
                    staying.push(take(batch, &rows)?);
                } else {
                    leaving.push(take(batch, &rows)?);
                    moved.push(take(&new, &rows)?);
                }
            }
        }
        let mut plans = Vec::new();
        if !leaving.is_empty() {
            let [deletion, _] = &self.leaves.moves[at];
            refuse_move(update)?;
            let mut triggers = update.triggers.iter().flat_map(|own| &own.all);
            if !have_fired && triggers.any(|own| own.definition.timing == Timing::Before) {
                let plan = self.plan(update, [leaving, staying].concat())?;
                return Ok(Separated::AfterTriggers(Box::new(plan)));
            }
            plans.push(self.plan(deletion, leaving)?);
        }
        if !staying.is_empty() {
            let mut plan = self.plan(update, staying)?;
            if let Some(triggers) = plan.triggers.as_mut().filter(|_| have_fired) {
                let all = &mut Arc::make_mut(triggers).all;
                all.retain(|own| own.definition.timing != Timing::Before);
            }
            plans.push(plan);
        }
        Ok(Separated::Planned { plans, moved })
    }
}

/// Fails with 0A000 where deleting a row and inserting it again would not do what PostgreSQL does.
fn refuse_move(update: &WriteTemplate) -> Result<()> {
    let is_joined = |output: &OutputColumn| matches!(output, OutputColumn::Column(at) if *at >= update.columns.len());
    let returning = update.returning.as_ref();
    if returning.is_some_and(|own| own.output.iter().any(is_joined)) {
        Err(Failure::unsupported(
            "moving a row out of a partition while RETURNING names another table",
        ))
    } else {
        Ok(())
    }
}
