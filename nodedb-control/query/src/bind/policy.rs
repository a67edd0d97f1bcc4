//! Row policies: which rows a statement sees, and which it may write.
//!
//! For rows that are there the policies are a condition right above the scan, in front of everything that the
//! statement says, so counts and rankings are within it, and nothing that can fail is computed for a hidden row.
//! New rows are checked like those of CHECK constraints, or by a query if a policy has a subquery. At least one permissive policy has to allow a row, and
//! each restrictive one.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::expression::RowTest;
use nodedb_expr::catalog::SystemTable;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::name::denied;
use nodedb_expr::rel::{ColumnId, Rel, Scan, SubqueryKind};
use nodedb_planner::plan::rewrite::Change;
use nodedb_planner::plan::row_checks::{Checks, RowCheck};
use nodedb_planner::relational::membership::is_policy_of_sets;
use nodedb_types::access::{Condition, Policy, PolicyCommand};
use nodedb_types::datatype::{Pin, PinCollector};
use nodedb_types::{Collection, Column, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::name::{NamedColumn, NamedRelation, Scope};
use super::{Binder, define, resolve, style};
use crate::context::BindContext;

/// The rows of a key-value collection that statements see.
const NOT_EXPIRED: &str = "expires_at IS NULL OR expires_at > now()";
/// The work of parsing and binding a stored condition, in the units of [`nodedb_types::budget::spend`].
const CONDITION_UNITS: usize = 2048;

/// Whether the table's row policies apply to the statement's role.
pub(super) fn is_guarded(binder: &Binder<'_>, collection: &Collection) -> bool {
    let policies = &collection.policies;
    // The text of a view is the same for everybody.
    if !policies.is_enabled || binder.definition.is_view() {
        return false;
    }
    let who = binder.who();
    policies.hold_for(&collection.access, &who)
        && !who.unrestricted_tables.contains(&collection.name)
}

/// Whether the role has other row policies for `command` than for `SELECT`. If not, one test of a row serves both.
pub(super) fn differs_from_select(
    binder: &Binder<'_>,
    collection: &Collection,
    command: PolicyCommand,
) -> bool {
    let (who, commands) = (binder.who(), [PolicyCommand::Select, command]);
    let mut all = collection.policies.all.iter();
    all.any(|policy| commands.contains(&policy.command) && policy.is_for(&who))
}

/// Filters a scan down to the rows that have not expired and that the row policies for `command` allow.
pub(super) fn seen(binder: &mut Binder<'_>, rel: Rel, command: PolicyCommand) -> Result<Rel> {
    let Rel::Scan(scan) = &rel else {
        return Ok(rel);
    };
    let scan = scan.clone();
    let mut allowed = alive(binder, &scan)?;
    if is_guarded(binder, &scan.collection) {
        let policies = using_condition(binder, &scan.collection, &scan.columns, command)?;
        allowed.extend(policies.conjuncts());
    }
    Ok(if allowed.is_empty() {
        rel
    } else {
        under(rel, Expr::all(allowed))
    })
}

/// Returns the condition that excludes expired rows. The list is empty if the table's rows cannot expire.
pub(super) fn alive(binder: &mut Binder<'_>, scan: &Scan) -> Result<Vec<Expr>> {
    let collection = &scan.collection;
    if collection.expiry().is_none() || binder.definition.is_view() {
        return Ok(Vec::new());
    }
    Ok(vec![stored_policy(
        binder,
        collection,
        &scan.columns,
        &Condition::of(NOT_EXPIRED),
    )?])
}

/// Combines the `USING` conditions of the row policies for `command` into one condition on existing rows.
pub(super) fn using_condition(
    binder: &mut Binder<'_>,
    collection: &Collection,
    columns: &[ColumnId],
    command: PolicyCommand,
) -> Result<Expr> {
    let using = |policy: &Policy| policy.using.clone();
    let all = policies(binder, collection, columns, command, &using)?;
    let allowed = Expr::all(all.into_iter().map(|(_, e)| e).collect());
    let simplified = allowed.clone().replace(&selected_value);
    binder.statement.effects.tests_hidden_rows |= !is_of_row(&simplified, columns);
    Ok(super::end_user::hiding_condition(binder, allowed))
}

/// Whether a core can compute a condition from a stored row with these columns. What an index says of a row is not in the row.
fn is_of_row(condition: &Expr, columns: &[ColumnId]) -> bool {
    condition.runs_on_cores()
        && condition
            .columns()
            .iter()
            .all(|(id, _)| columns.contains(id))
}

/// Returns the row policy checks that a new row must pass. With `is_read`, they include the `SELECT` policies.
pub(super) fn row_checks(
    binder: &mut Binder<'_>,
    collection: &Collection,
    columns: &[ColumnId],
    command: PolicyCommand,
    is_read: bool,
) -> Result<Vec<RowCheck>> {
    if !is_guarded(binder, collection) {
        return Ok(Vec::new());
    }
    let check = |policy: &Policy| policy.check.clone().or_else(|| policy.using.clone());
    let mut checks = policies(binder, collection, columns, command, &check)?;
    if is_read {
        // The statement may show it.
        let using = |policy: &Policy| policy.using.clone();
        checks.extend(policies(
            binder,
            collection,
            columns,
            PolicyCommand::Select,
            &using,
        )?);
    }
    Ok(checks)
}

/// The permissive policies as one condition, then each of the others.
fn policies(
    binder: &mut Binder<'_>,
    collection: &Collection,
    columns: &[ColumnId],
    command: PolicyCommand,
    condition: &dyn Fn(&Policy) -> Option<Condition>,
) -> Result<Vec<RowCheck>> {
    if !binder.context.session.inputs.row_security {
        let name = &collection.name;
        let message =
            format!("query would be affected by row-level security policy for table \"{name}\"");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    if binder.source.guarding.contains(&collection.id) {
        let name = &collection.name;
        let message = format!("infinite recursion detected in policy for relation \"{name}\"");
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    binder.statement.effects.hides_rows = true;
    let who = binder.who();
    let (mut permissive, mut restrictive) = (Vec::new(), Vec::new());
    let (first, second): (Vec<_>, Vec<_>) = collection
        .policies
        .all
        .iter()
        .partition(|policy| policy.is_permissive);
    for policy in first.into_iter().chain(second) {
        // Without a permissive policy there are no rows, so what the others read needs no privileges.
        if !policy.is_permissive && permissive.is_empty() {
            break;
        }
        let is_meant = [PolicyCommand::All, command].contains(&policy.command);
        let Some(condition) = condition(policy).filter(|_| is_meant && policy.is_for(&who)) else {
            continue;
        };
        let bound = stored_policy(binder, collection, columns, &condition)?;

        if policy.is_permissive {
            permissive.push(bound)
        } else {
            restrictive.push((Some(policy.name.clone()), bound))
        }
    }
    let any = match permissive.len() {
        0 => Expr::bool(false),
        1 => permissive.remove(0),
        _ => Expr::Or(permissive),
    };
    let mut all = vec![(None, any)];
    all.extend(restrictive);
    Ok(all)
}

/// Binds the stored condition of a row policy. It can reference the columns of its own table, but nothing in the
/// enclosing statement. `columns` are the column ids of the table's scan.
pub(super) fn stored_policy(
    binder: &mut Binder<'_>,
    collection: &Collection,
    columns: &[ColumnId],
    condition: &Condition,
) -> Result<Expr> {
    nodedb_types::budget::spend(CONDITION_UNITS);
    let written = nodedb_sql::parse::expression(&condition.text)?;
    let reads = std::mem::take(&mut binder.source.reads);
    // It is kept with names that do not depend on who reads them.
    let path = std::mem::take(&mut binder.source.path);
    let policy_reads = binder.source.policy_reads.replace(condition.reads.clone());
    let bound = style::existing(binder, |binder| {
        new_policy(binder, collection, columns, &written)
    });
    binder.source.policy_reads = policy_reads;
    binder.source.path = path;
    binder.source.reads = reads;
    bound
}

/// Binds the condition of a row policy that is being created. Names are looked up as in the current statement, and the
/// binder records what each name resolves to.
pub(super) fn new_policy(
    binder: &mut Binder<'_>,
    collection: &Collection,
    columns: &[ColumnId],
    written: &ast::Expr,
) -> Result<Expr> {
    let named = collection.shown().map(|(at, column)| NamedColumn {
        name: column.name.clone(),
        id: columns[at],
        data_type: column.data_type.unrounded(),
    });
    let named: Vec<NamedColumn> = named.collect();
    let own = NamedRelation {
        name: collection.name.to_string(),
        schema: Some(collection.name.schema().to_owned()),
        columns: named,
        merged: Vec::new(),
        scan: None,
        view: None,
        scalar: false,
        renamed: resolve::renamed_own(&binder.definition, collection, columns),
        source: None,
        system: Vec::new(),
        document: collection.document().map(|at| columns[at]),
    };
    let ctes = std::mem::take(&mut binder.levels.ctes);
    let locks_rows = std::mem::take(&mut binder.statement.effects.locks_rows);
    let into = binder.levels.current.into.take();
    binder.source.guarding.push(collection.id);
    let authors = std::mem::replace(
        &mut binder.source.policy_authors,
        vec![collection.access.owner],
    );
    let bound = binder.seeing(0, |binder| {
        binder.levels.scopes.push(Scope {
            relations: vec![own.clone()],
            merged: Vec::new(),
        });
        let bound = binder.defining(&own, |binder| {
            // The author of a new policy needs `USAGE` on the schemas of its names.
            binder.statement.rows.is_in_definition = binder.source.path.is_of_definitions();
            binder.clause_condition(written, "POLICY", "policy expressions")
        });
        binder.levels.scopes.pop();
        bound
    });
    binder.source.guarding.pop();
    binder.source.policy_authors = authors;
    binder.levels.current.into = into;
    binder.statement.effects.locks_rows = locks_rows;
    binder.levels.ctes = ctes;
    bound
}

/// Binds a read of a system table, filtered to the rows that statements may see.
pub(super) fn system_table(
    binder: &mut Binder<'_>,
    table: SystemTable,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    let collection = table.collection;
    if !binder.who().is_superuser {
        return Err(denied("table", &collection.name));
    }
    if binder.statement.effects.locks_rows {
        let message = format!("cannot lock rows in relation \"{}\"", collection.name);
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    let (rel, relation) = binder.collection(collection.clone(), alias)?;
    let columns = relation.scan.as_ref().map(|scan| scan.columns.clone());
    let columns = columns.ok_or_else(|| Failure::internal("a collection that is no scan"))?;
    let condition = stored_policy(
        binder,
        &collection,
        &columns,
        &Condition::of(table.condition),
    )?;
    Ok((under(rel, condition), relation))
}

/// Restricts the target table of a write to the rows that the statement may change. Returns true if the statement also
/// reads columns of that table.
pub(super) fn guard_target(
    binder: &mut Binder<'_>,
    rel: &mut Rel,
    scan: &Scan,
    command: PolicyCommand,
) -> Result<bool> {
    let is_read = binder.statement.permissions.has_named(&scan.columns);
    let alive = alive(binder, scan)?;
    if !alive.is_empty() {
        guard(rel, scan, &Expr::all(alive));
    }
    if is_guarded(binder, &scan.collection) {
        let mut allowed = using_condition(binder, &scan.collection, &scan.columns, command)?;
        if is_read && differs_from_select(binder, &scan.collection, command) {
            let shown = using_condition(
                binder,
                &scan.collection,
                &scan.columns,
                PolicyCommand::Select,
            )?;
            allowed = Expr::all([shown, allowed].map(Expr::conjuncts).concat());
        }
        guard(rel, scan, &allowed);
    }
    Ok(is_read)
}

/// Applies the condition `allowed` directly to the scan of a write's target table within `rel`.
pub(super) fn guard(rel: &mut Rel, scan: &Scan, allowed: &Expr) {
    rel.leaves_mut(&mut |leaf| {
        if let Rel::Scan(found) = leaf
            && found.id == scan.id
        {
            *leaf = under(leaf.clone(), allowed.clone());
        }
    });
}

/// Builds a test of whether a table's row policies let the role see a row. Returns `None` if the role sees all rows. Fails
/// with 0A000 if a policy depends on more than the row.
///
/// If `time` is given, `now()` in a policy is the time at which each row is tested. Otherwise `now()` comes from
/// `environment`.
pub fn rows_seen(
    collection: &Arc<Collection>,
    context: &BindContext<'_>,
    environment: Environment,
    time: Option<Arc<dyn TimeSource>>,
) -> Result<Option<Arc<dyn RowTest>>> {
    let (types, mut binder) = (PinCollector::start(), Binder::new(context, &[]));
    if !is_guarded(&binder, collection) {
        return Ok(None);
    }
    let (scan, _) = define::scan_of(&mut binder, collection)?;
    let allowed = using_condition(
        &mut binder,
        collection,
        &scan.columns,
        PolicyCommand::Select,
    )?;
    let allowed = allowed.replace(&selected_value);
    if allowed.has_subquery() {
        let what = "a change stream of a table with a subquery in its row policies";
        return Err(Failure::unsupported(what));
    }
    allowed.refuse_calls("in a row policy of a change stream's table")?;
    let read = allowed.columns();
    let columns = read.iter().filter_map(|(id, _)| scan.position(*id));
    Ok(Some(Arc::new(PolicyTest {
        columns: columns.collect(),
        folded: Mutex::new((folded(&scan, &allowed, &environment)?, environment)),
        scan,
        allowed,
        _types: [types.finish(), binder.statement.rows.pins].concat(),
        time,
    })))
}

/// Compiles the filter `condition` of a change stream into a test on stored rows. Like an index expression, the condition
/// may depend only on the row.
pub fn stream_filter(
    collection: &Arc<Collection>,
    condition: &str,
    context: &BindContext<'_>,
    environment: Environment,
) -> Result<Arc<dyn RowTest>> {
    let (types, mut binder) = (PinCollector::start(), Binder::new(context, &[]));
    let condition: &str = &binder.without_overloads(condition)?;
    let (scan, relation) = define::scan_of(&mut binder, collection)?;
    let allowed = define::over(&mut binder, collection, &relation, condition)?;
    let allowed = binder.resolve_unknown(allowed)?;
    if allowed.data_type() != DataType::Bool {
        let message = format!(
            "argument of WHERE must be type boolean, not type {}",
            allowed.data_type().name()
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    // Nothing would keep such a function from being dropped or replaced.
    if allowed.has_subquery()
        || binder.statement.routines.has_called()
        || !binder.statement.parameters.types.is_empty()
    {
        let what = "a subquery, a parameter or a function that is not built in, in the filter of a change stream";
        return Err(Failure::unsupported(what));
    }
    let mut probe = Collection::clone(collection);
    probe.columns.push(Column {
        default: Some(condition.to_owned()),
        is_generated: true,
        is_hidden: true,
        ..Column::new(condition, DataType::Bool)
    });
    // The filter is new even if an index has the same expression.
    let mut before = Collection::clone(collection);
    before
        .columns
        .retain(|own| !own.is_hidden || own.name != condition);
    super::define::check_generated(&Arc::new(probe), Some(&before), context).map_err(|failure| match failure.code() {
        SqlState::InvalidObjectDefinition => {
            let message = "the filter of a change stream must be immutable, and cannot read generated columns";
            Failure::new(failure.code(), message)
        }
        _ => failure,
    })?;
    check_units(&allowed, &Given::new(&[], &environment))?;
    let read = allowed.columns();
    Ok(Arc::new(PolicyTest {
        columns: read
            .iter()
            .filter_map(|(id, _)| scan.position(*id))
            .collect(),
        folded: Mutex::new((folded(&scan, &allowed, &environment)?, environment)),
        scan,
        allowed,
        _types: [types.finish(), binder.statement.rows.pins].concat(),
        time: None,
    }))
}

/// Refuses a constant unit that its type lacks, such as the hour of a date. A row for which a filter fails does not match,
/// so the stream would never have an event.
fn check_units(filter: &Expr, given: &Given<'_>) -> Result<()> {
    if let Expr::Call {
        function,
        arguments,
        returns,
    } = filter
        && matches!(function.name, "extract" | "date_part" | "date_trunc")
        && let [unit, source] = &arguments[..]
        && unit.is_constant()
    {
        let to = source.data_type();
        let sample = match to {
            DataType::Interval => "1 day",
            _ => "2000-01-01 00:00:00+00",
        };
        let sample = Expr::Constant(Value::Text(sample.into()), DataType::Text(None));
        let (operand, explicit) = (Box::new(sample), true);
        let sample = Expr::Cast {
            operand,
            to,
            explicit,
        };
        given.value(&Expr::Call {
            function,
            arguments: vec![unit.clone(), sample],
            returns: *returns,
        })?;
    }
    (filter.children()).try_for_each(|child| check_units(child, given))
}

/// The policies of a collection as a test of stored rows.
struct PolicyTest {
    scan: Scan,
    allowed: Expr,
    _types: Vec<Pin>,
    /// Positions of the columns that `allowed` reads.
    columns: Vec<usize>,
    time: Option<Arc<dyn TimeSource>>,
    /// `allowed`, and the environment that it was folded for.
    folded: Mutex<(Change, Environment)>,
}

fn folded(scan: &Scan, allowed: &Expr, environment: &Environment) -> Result<Change> {
    let allowed = Given::new(&[], environment).fold(allowed.clone())?;
    let none = |_| None;
    let of = scan.collection.clone();
    let checks = Checks::new(of, Vec::new(), Vec::new(), Vec::new(), &none)?;
    let position = |id| scan.position(id);
    Change::new(&scan.collection, Some(allowed), None, checks, &position)
}

impl RowTest for PolicyTest {
    fn holds(&self, row: &[u8]) -> Result<bool> {
        let mut guard = self.folded.lock().unwrap_or_else(PoisonError::into_inner);
        let (test, environment) = &mut *guard;
        let now_us = self.time.as_ref().map(|time| time.unix_us());
        if let Some(now_us) = now_us.filter(|now_us| *now_us != environment.now_us) {
            environment.now_us = now_us;
            environment.statement_us = now_us;
            *test = folded(&self.scan, &self.allowed, environment)?;
        }
        test.holds(row)
    }

    fn columns(&self) -> &[usize] {
        &self.columns
    }
}

impl fmt::Debug for PolicyTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PolicyTest").field(&self.allowed).finish()
    }
}

/// Returns `value` for `(SELECT value)`, if it is the same for a whole statement. Policies for PostgreSQL are often
/// written so, because it then computes the value only once.
pub(super) fn selected_value(e: &Expr) -> Option<Expr> {
    let Expr::Subquery(subquery) = e else {
        return None;
    };
    let (SubqueryKind::Scalar, Rel::Project { input, expressions }) =
        (subquery.kind, &subquery.rel)
    else {
        return None;
    };
    let (Rel::Values { columns, rows }, [(_, value)]) = (&**input, &expressions[..]) else {
        return None;
    };
    let is_fixed = value.is_constant() && !value.any(|part| matches!(part, Expr::Access { .. }));
    (columns.is_empty() && rows.len() == 1 && is_fixed).then(|| value.clone())
}

/// Filters a scan by the row policy condition `allowed`. The statement's own expressions are never evaluated on rejected
/// rows, even if the condition has a subquery or calls a routine.
pub(super) fn under(mut scan: Rel, allowed: Expr) -> Rel {
    let allowed = allowed.replace(&selected_value);
    // Without a barrier, the cores would test the statement's conditions before a policy that they cannot evaluate.
    let mut is_plain = allowed.runs_on_cores();
    if let Rel::Scan(scan) = &mut scan {
        is_plain = is_of_row(&allowed, &scan.columns);
        if is_plain {
            let other = scan.allowed.take().map_or_else(Vec::new, Expr::conjuncts);
            let own = allowed.clone().conjuncts();
            scan.allowed = Some(Expr::all([other, own].concat()));
        }
        scan.is_fenced |= !is_plain;
        scan.hints.has_policy_of_sets |= !is_plain && is_policy_of_sets(scan, &allowed);
    }
    let seen = Rel::Filter {
        input: Box::new(scan),
        predicate: allowed,
    };
    if is_plain { seen } else { seen.barrier() }
}
