//! `SELECT … FOR UPDATE` and the other locking clauses.
//!
//! The query is bound as without the clause, with extra columns that identify each row to be locked.
//! LIMIT counts locked rows, so it is removed from the query and applied by the caller that runs the plan
//! ([`LockPlan`]). A subquery with the clause is a part of its statement ([`super::with`]), which runs first or as far as
//! it is read ([`demand`]). If it refers to an outer query, it is instead called for each outer row, like a
//! set-returning function ([`subquery`]).

mod demand;
mod subquery;

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_bridge::plan::{Lock, LockWaiting};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::name::denied;
use nodedb_expr::oid::table_oid;
use nodedb_expr::partition::Leaf;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan, row_count};
use nodedb_planner::access::{KeyRead, SourceQuery, plan_lazily};
use nodedb_planner::plan::lazy::{LazyQuery, Locking};
use nodedb_planner::plan::{LockPlan, LockTarget, Plan, ReadAhead};
use nodedb_sql::extension::{self, LockStrength};
use nodedb_types::access::{ObjectKind, Part, PolicyCommand, Privilege};
use nodedb_types::schema::View;
use nodedb_types::{Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::name::fold_case;
use super::state::Statement;
use super::{Binder, Template, policy, registry};

pub(super) use demand::note_demand;
pub(super) use subquery::{is_correlated, locking_subquery};

/// A bound query with a locking clause.
pub(super) struct LockTemplate {
    query: Arc<Query>,
    by_key: Option<KeyRead>,
    source: SourceQuery,
    read_ahead: Option<Arc<ReadAhead>>,
    limit: Option<Expr>,
    offset: Option<Expr>,
    shown: usize,
    targets: Vec<LockTarget>,
    /// The columns of outer queries that the query, the limit and the offset refer to.
    outer: Vec<ColumnId>,
    /// Whether the query has other effects than its locks.
    has_effects: bool,
    /// Whether it is a subquery without counts that has one reader, whose conditions it can take.
    takes_conditions: bool,
}

/// Binds a top-level query that has a locking clause such as `FOR UPDATE`.
pub(super) fn locking(
    binder: &mut Binder<'_>,
    query: &ast::Query,
) -> Result<(Template, Vec<ResultColumn>)> {
    let bound = without_clauses(binder, query)?;
    let (template, columns) = lock_template(binder, bound, query, true)?;
    Ok((Template::Lock(template), columns))
}

/// Records which rows of a scanned table the role may lock, in case a locking clause applies to the scan. This must happen
/// when the scan is bound, because only then does the binder know the owner of any enclosing view. The scan must already
/// be filtered by the policies for `SELECT`.
pub(super) fn note_lockable_table(binder: &mut Binder<'_>, scan: &Scan) -> Result<()> {
    let table = &scan.collection;
    let mut lockable = binder.may_lock(table).map(|()| None);
    if table.require_table().is_err() {
        let message = format!(
            "cannot lock rows in {} \"{}\"",
            table.kind_name(),
            table.name
        );
        lockable = Err(Failure::new(SqlState::WrongObjectType, message));
    } else if lockable.is_ok()
        && policy::is_guarded(binder, table)
        && policy::differs_from_select(binder, table, PolicyCommand::Update)
    {
        let allowed = policy::using_condition(binder, table, &scan.columns, PolicyCommand::Update)?;
        lockable = Ok(Some(allowed));
    }
    binder.statement.effects.lockable.insert(scan.id, lockable);
    Ok(())
}

/// Marks the scans below a view as not lockable unless the role has `UPDATE` on the view or on one of its columns.
pub(super) fn note_lockable_view(binder: &mut Binder<'_>, view: &View, rel: &mut Rel) {
    let (access, who) = (&view.access, binder.who());
    let columns = (0..view.columns.len()).map(|at| access.allows_part(Part::Column(at), &who));
    let mut all = columns.chain([access.allows(ObjectKind::Table, &who)]);
    if !all.any(|privileges| privileges.has(Privilege::Update)) {
        rel.scans_mut(&mut |scan| {
            let refusal = Err(denied("view", &view.name));
            binder.statement.effects.lockable.insert(scan.id, refusal);
        });
    }
}

/// Records that the scans of `rel` belong to the `FROM` item `name`, so that `FOR UPDATE OF name` can find them. `name` is
/// `None` for a `WITH` query.
pub(super) fn note_name(statement: &mut Statement, rel: &mut Rel, name: Option<&str>) {
    if statement.effects.locks_rows {
        let names = &mut statement.effects.lock_names;
        rel.scans_mut(&mut |scan| {
            if names.get(&scan.id) != Some(&None) {
                names.insert(scan.id, name.map(str::to_owned));
            }
        });
    }
}

fn without_clauses(binder: &mut Binder<'_>, query: &ast::Query) -> Result<Query> {
    let around = std::mem::replace(&mut binder.statement.effects.locks_rows, true);
    let bound = binder.query_without_locks(query);
    binder.statement.effects.locks_rows = around;
    bound
}

/// Removes the limit and the offset from a query, and returns them. Calls with effects may stand above them.
fn take_limit(rel: &mut Rel) -> (Option<Expr>, Option<Expr>) {
    let has_calls = |(_, e): &(ColumnId, Expr)| e.sequence_calls() > 0 || e.calls_routine();
    let top = if matches!(&*rel, Rel::Project { expressions, .. } if expressions.iter().any(has_calls))
    {
        rel.inputs_mut().swap_remove(0)
    } else {
        rel
    };
    match std::mem::replace(top, super::set::no_columns()) {
        Rel::Limit {
            input,
            limit,
            offset,
        } => {
            *top = *input;
            (limit, offset)
        }
        other => {
            *top = other;
            (None, None)
        }
    }
}

/// `is_result`: the client gets its rows.
fn lock_template(
    binder: &mut Binder<'_>,
    mut query: Query,
    written: &ast::Query,
    is_result: bool,
) -> Result<(Box<LockTemplate>, Vec<ResultColumn>)> {
    binder.statement.calls.row_locks = true;
    let lists = written
        .locks
        .iter()
        .map(|clause| extension::row_lock(clause).1);
    let names: Vec<String> = lists.clone().flatten().map(fold_case).collect();
    let locks_all = lists.clone().any(|list| list.is_empty());
    let (limit, offset) = if written.limit_clause.is_some()
        || written.fetch.is_some()
        || matches!(query.rel, Rel::Limit { .. })
    {
        take_limit(&mut query.rel)
    } else {
        (None, None)
    };
    if is_result {
        query = registry::show_names(binder, query);
    }
    let mut carried = Carried {
        names: if locks_all { &[] } else { &names },
        items: &binder.statement.effects.lock_names,
        scans: Vec::new(),
    };
    if written.fetch.as_ref().is_some_and(|fetch| fetch.with_ties) {
        carried.carry(below_ties(&mut query.rel, written)?, None)?;
    } else {
        carried.carry(&mut query.rel, None)?;
    }
    let is_found = |name| carried.scans.iter().any(|s| carried.name(s) == Some(name));
    if let Some(name) = names.iter().find(|name| !is_found(name)) {
        return Err(Failure::new(
            SqlState::UndefinedTable,
            format!("relation \"{name}\" in FOR UPDATE clause not found in FROM clause"),
        ));
    }
    let columns: Vec<ResultColumn> = query.columns.iter().map(|(_, c)| c.clone()).collect();
    let shown = columns.len();
    let mut targets = Vec::new();
    for scan in carried.scans {
        let lockable = binder.statement.effects.lockable.remove(&scan.id);
        let lockable = lockable.ok_or_else(|| refused("this kind of relation"))?;
        if let Some(allowed) = lockable? {
            // Below a view it was bound as a part of that view.
            let allowed = super::end_user::hiding_condition(binder, allowed);
            policy::guard(&mut query.rel, &scan, &allowed);
        }
        let name = binder
            .statement
            .effects
            .lock_names
            .get(&scan.id)
            .cloned()
            .flatten();
        let (lock, waiting) = lock_mode(&written.locks, name.as_deref());
        let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
        let ids = |leaf: &Leaf| (table_oid(&leaf.scan.collection), leaf.scan.collection.id);
        targets.push(LockTarget {
            collection: scan.collection.clone(),
            partitions: leaves.map(ids).collect(),
            first: query.columns.len(),
            lock,
            waiting,
        });
        for (id, data_type) in scan.row_identity() {
            let column = ResultColumn::plain(format!("{id:?}"), data_type);
            query.columns.push((id, column));
        }
    }
    binder.statement.attach_extras(&mut query.rel);
    let skips = targets
        .iter()
        .any(|target| target.waiting == LockWaiting::Skip);
    let identities = query.columns.split_off(shown);
    let by_key = KeyRead::of(&query).filter(|_| is_result && shown > 0 && targets.len() == 1);
    query.columns.extend(identities);
    let template = LockTemplate {
        read_ahead: (skips && !query.rel.is_volatile()).then(Arc::default),
        has_effects: query.rel.laziness() != Laziness::Never,
        takes_conditions: false,
        query: Arc::new(query),
        by_key,
        source: SourceQuery::default(),
        limit,
        offset,
        shown,
        targets,
        outer: Vec::new(),
    };
    Ok((Box::new(template), columns))
}

/// Returns the query below the operators that apply `FETCH … WITH TIES`, which pass on all of its columns.
fn below_ties<'r>(mut rel: &'r mut Rel, written: &ast::Query) -> Result<&'r mut Rel> {
    let skips = |clause: &ast::LockClause| clause.nonblock == Some(ast::NonBlock::SkipLocked);
    if written.locks.iter().any(skips) {
        let message = "SKIP LOCKED and WITH TIES options cannot be used together";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    while matches!(
        rel,
        Rel::Sort { .. } | Rel::Filter { .. } | Rel::Window { .. }
    ) {
        rel = rel.inputs_mut().swap_remove(0);
    }
    Ok(rel)
}

/// The strongest lock that the clauses ask for on the `FROM` item `name`. `NOWAIT` goes before `SKIP LOCKED`.
fn lock_mode(clauses: &[ast::LockClause], name: Option<&str>) -> (Lock, LockWaiting) {
    let (mut lock, mut waiting) = (Lock::KeyShare, LockWaiting::Wait);
    for clause in clauses {
        let (strength, names) = extension::row_lock(clause);
        if !names.is_empty() && !names.into_iter().any(|own| Some(&*fold_case(own)) == name) {
            continue;
        }
        let own = match strength {
            LockStrength::Update => Lock::Update,
            LockStrength::NoKeyUpdate => Lock::NoKeyUpdate,
            LockStrength::Share => Lock::Share,
            LockStrength::KeyShare => Lock::KeyShare,
        };
        lock = if own > lock { own } else { lock };
        waiting = match clause.nonblock {
            Some(ast::NonBlock::Nowait) => LockWaiting::Fail,
            Some(ast::NonBlock::SkipLocked) if waiting == LockWaiting::Wait => LockWaiting::Skip,
            _ => waiting,
        };
    }
    (lock, waiting)
}

impl LockTemplate {
    pub(super) fn instantiate(&self, given: &Given<'_>) -> Result<Plan> {
        if !self.outer.is_empty() {
            return self.without_outer_row().instantiate(given);
        }
        let mut earlier = given.environment.written.iter();
        let is_lazy = self.has_effects || earlier.any(|own| own.lazy_slot().is_some());
        let lazy = is_lazy.then(|| self.plan_lazily(given).map(Box::new));
        let count = |e: &Option<Expr>, what| match e {
            None => Ok(None),
            Some(e) => row_count(
                &given.fold(super::with::value_of_part(e, given.environment)?)?,
                what,
            ),
        };
        let by_key = self.by_key.as_ref().map(|read| read.instantiate(given));
        let plan = Box::new(LockPlan {
            first: None.into(),
            read_ahead: self.read_ahead.clone().map(|ahead| (ahead.rows(), ahead)),
            by_key: by_key.transpose()?.flatten(),
            query: self.query.clone(),
            parameters: given.parameters.into(),
            environment: given.environment.clone(),
            limit: count(&self.limit, "LIMIT")?,
            offset: count(&self.offset, "OFFSET")?.unwrap_or(0),
            shown: self.shown,
            targets: self.targets.clone(),
            lazy: lazy.transpose()?.into(),
        });
        if plan.by_key.is_none() && !is_lazy {
            plan.plan_first(&self.source, given)?;
        }
        Ok(Plan::Lock(plan))
    }

    pub(super) fn plan_lazily(&self, given: &Given<'_>) -> Result<LazyQuery> {
        let count = |e: &Expr| given.fold(super::with::value_of_part(e, given.environment)?);
        let mut lazy = plan_lazily(Query::clone(&self.query), given)?;
        lazy.locking = Some(Locking {
            targets: self.targets.clone(),
            shown: self.shown,
            limit: self.limit.as_ref().map(count).transpose()?,
            offset: self.offset.as_ref().map(count).transpose()?,
            outer: self.outer.clone(),
            takes_conditions: self.takes_conditions,
        });
        Ok(lazy)
    }

    /// Whether it returns at most one row, whatever its parameters are.
    pub(super) fn has_one_row(&self) -> bool {
        let limit = self.limit.as_ref().and_then(Expr::constant);
        self.by_key.is_some() || limit == Some(&Value::Int8(1))
    }

    /// Returns a correlated subquery with NULL for the columns of outer queries, for `EXPLAIN`.
    fn without_outer_row(&self) -> LockTemplate {
        let known = |e: &Expr| match e {
            Expr::Column { id, data_type, .. } if self.outer.contains(id) => {
                Some(Expr::Constant(Value::Null, *data_type))
            }
            _ => None,
        };
        let mut query = Query::clone(&self.query);
        let Ok(()) = query
            .rel
            .map_expressions::<!>(&mut |e| Ok(known(&e).unwrap_or(e)));
        LockTemplate {
            query: Arc::new(query),
            by_key: None,
            source: SourceQuery::default(),
            read_ahead: None,
            limit: self.limit.clone().map(|e| e.replace(&known)),
            offset: self.offset.clone().map(|e| e.replace(&known)),
            shown: self.shown,
            targets: self.targets.clone(),
            outer: Vec::new(),
            has_effects: self.has_effects,
            takes_conditions: false,
        }
    }
}

/// Scans whose rows' identity a query carries to its top.
struct Carried<'a> {
    /// The names of the `FROM` items to lock. Empty means all items.
    names: &'a [String],
    items: &'a HashMap<u32, Option<String>>,
    scans: Vec<Scan>,
}

impl Carried<'_> {
    fn name(&self, scan: &Scan) -> Option<&String> {
        self.items.get(&scan.id)?.as_ref()
    }

    /// Whether the clause applies to something below `rel`.
    fn applies(&self, rel: &Rel) -> bool {
        let inputs = rel.inputs();
        match rel {
            Rel::Scan(scan) if self.names.is_empty() => self.items.get(&scan.id) != Some(&None),
            Rel::Scan(scan) => self.name(scan).is_some_and(|n| self.names.contains(n)),
            _ if inputs.is_empty() => self.names.is_empty(),
            _ => inputs.into_iter().any(|input| self.applies(input)),
        }
    }

    /// `nullable`: what a row may be missing from.
    fn carry(&mut self, rel: &mut Rel, nullable: Option<&'static str>) -> Result<()> {
        if !self.applies(rel) {
            return Ok(());
        }
        match rel {
            Rel::Scan(scan) => {
                if let Some(what) = nullable {
                    return Err(refused(what));
                }
                self.scans.push(scan.clone());
                Ok(())
            }
            Rel::Filter { input, .. } | Rel::Sort { input, .. } | Rel::Limit { input, .. } => {
                self.carry(input, nullable)
            }
            Rel::Project { input, expressions } => {
                let before = self.scans.len();
                self.carry(input, nullable)?;
                for scan in &self.scans[before..] {
                    for (id, data_type) in scan.row_identity() {
                        if !expressions.iter().any(|(known, _)| *known == id) {
                            expressions.push((id, Expr::column(id, data_type)));
                        }
                    }
                }
                Ok(())
            }
            Rel::Join {
                kind, left, right, ..
            } => {
                let outer = Some("the nullable side of an outer join");
                let (of_left, of_right) = match kind {
                    JoinKind::Inner => (nullable, nullable),
                    JoinKind::Left => (nullable, outer),
                    JoinKind::Right => (outer, nullable),
                    _ => (outer, outer),
                };
                self.carry(left, of_left)?;
                self.carry(right, of_right)
            }
            Rel::Values { .. } | Rel::Virtual { .. } | Rel::Series { .. } => Ok(()),
            // A function in FROM has no rows to lock.
            Rel::Expand { input, .. } if has_no_table(input) => Ok(()),
            Rel::Distinct { .. } => Err(refused("DISTINCT")),
            Rel::Aggregate { .. } => Err(refused("GROUP BY or an aggregate function")),
            Rel::Window { .. } => Err(refused("a window function")),
            _ => Err(refused(
                "UNION/INTERSECT/EXCEPT or a set-returning function",
            )),
        }
    }
}

fn has_no_table(rel: &Rel) -> bool {
    !matches!(rel, Rel::Scan(_)) && rel.inputs().into_iter().all(has_no_table)
}

fn refused(what: &str) -> Failure {
    Failure::new(
        SqlState::FeatureNotSupported,
        format!("FOR UPDATE is not allowed with {what}"),
    )
}
