//! Reads of the past: `FOR SYSTEM_TIME`, the setting `system_time`, the columns `row_start` and so on, and `diff`.
//!
//! The history has every version of a row and every index of its table ([`nodedb_types::history`]). So the past is one scan
//! of it, under a condition on the time that stands where row policies do. Counts and rankings are then within the rows
//! of that moment. Today's columns, privileges and policies apply to all versions.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::history::{
    BEFORE_ROWS, CHECK_MOMENT, CLOCK_PERIODS, COMMIT_TIME, KEPT_MOMENT, KEPT_SINCE,
    SUBQUERY_BEFORE_ROWS,
};
use nodedb_expr::name::{denied, schema_and_name};
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{JoinKind, Rel, Scan, Subquery, SubqueryKind};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::temporal::Temporal;
use nodedb_types::access::PolicyCommand;
use nodedb_types::history::{
    COLUMNS, END, OPEN, START, START_COMMIT, VERSION, Versioning, column_named,
};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::name::{NamedColumn, NamedRelation};
use super::permit::Relation;
use super::policy::{self, under};
use super::state::Clause;
use super::{Binder, from, resolve, type_of};

pub(super) const DIFF: &str = "diff";

/// A bound `FOR SYSTEM_TIME` clause. Each point in time is a `timestamptz` or a `bigint` commit timestamp.
#[derive(Clone, Default)]
pub(super) struct Versions {
    /// What the start of a version must satisfy.
    start: Option<(CompareOp, Expr)>,
    /// Versions that have ended by this moment are left out.
    ended_by: Option<Expr>,
    /// It asks for the rows of one moment, which must all be kept.
    is_moment: bool,
    /// Versions that are valid at this moment are left out. It is bound twice, like each moment that is compared twice,
    /// because a subquery cannot stand in two places.
    except: Option<[Expr; 2]>,
    /// That the ends of a range are in order.
    order: Option<Expr>,
    /// The moment of `AS OF` once more, if it depends on an outer query.
    dependent: Option<Expr>,
}

/// A `FOR SYSTEM_TIME` condition that tables inherit from a graph query or from the session's `system_time` setting.
#[derive(Clone)]
pub(super) struct Inherited {
    versions: Versions,
    /// [`Effects::lending_views`](super::with::Effects::lending_views) where it was asked.
    lending_views: usize,
}

/// Builds the 42809 error for a relation that is not system-versioned.
pub(super) fn not_versioned(name: &str) -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        format!("\"{name}\" is not a system-versioned table"),
    )
}

/// One of [`COLUMNS`] in a scan of a history.
fn version_column(scan: &Scan, at: usize, outer: bool) -> Result<Expr> {
    let first = scan
        .collection
        .history_columns()
        .ok_or_else(|| Failure::internal("a scan of no history"))?;
    Ok(Expr::Column {
        id: scan.columns[first + at],
        data_type: COLUMNS[at].1,
        outer,
    })
}

/// Binds a table reference that has a `FOR SYSTEM_TIME` clause.
pub(super) fn table_at(
    binder: &mut Binder<'_>,
    name: &ast::ObjectName,
    alias: Option<&ast::TableAlias>,
    temporal: &Temporal,
) -> Result<(Rel, NamedRelation)> {
    let (schema, written, span) = schema_and_name(name)?;
    let is_cte = schema.is_none() && binder.levels.ctes.iter().any(|cte| cte.name == written);
    let found = binder
        .context
        .catalog
        .collection(&binder.relation_name(schema.as_deref(), &written));
    let Some(table) = found.filter(|_| !is_cte) else {
        // If there is no such relation at all, that is the error.
        binder.table(name, alias)?;
        return Err(binder.at(not_versioned(&written), span));
    };
    schema
        .map(|schema| binder.may_use(&schema))
        .transpose()
        .map_err(|f| binder.at(f, span))?;
    let versions = binder.isolated(|binder| bind_versions(binder, temporal))?;
    history_of(binder, &table, (name, alias), &versions).map_err(|f| binder.at(f, span))
}

pub(super) fn bind_versions(binder: &mut Binder<'_>, temporal: &Temporal) -> Result<Versions> {
    let (from, op, to) = match temporal {
        Temporal::All => return Ok(Versions::default()),
        Temporal::AsOf(at) | Temporal::AsOfExcept(at, _) => (at, CompareOp::LtEq, at),
        Temporal::Between(from, to) => (from, CompareOp::LtEq, to),
        Temporal::FromTo(from, to) => (from, CompareOp::Lt, to),
        Temporal::History(_) | Temporal::Portion(..) => {
            return Err(Failure::internal("a clause of a write in FROM"));
        }
    };
    let mut versions = Versions {
        start: Some((op, moment(binder, to)?)),
        ended_by: Some(moment(binder, from)?),
        is_moment: matches!(temporal, Temporal::AsOf(_) | Temporal::AsOfExcept(..)),
        ..Versions::default()
    };
    let is_dependent = |at: &Expr| !at.columns().is_empty() || at.any(is_dependent_subquery);
    if versions.is_moment && versions.ended_by.as_ref().is_some_and(is_dependent) {
        versions.dependent = Some(moment(binder, from)?);
    }
    if let Temporal::AsOfExcept(_, other) = temporal {
        versions.except = Some([moment(binder, other)?, moment(binder, other)?]);
    } else if !versions.is_moment {
        let (from, to) = (moment(binder, from)?, moment(binder, to)?);
        if from.data_type() != to.data_type() {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                "FOR SYSTEM_TIME needs two times or two commits",
            ));
        }
        versions.order = Some(binder.compare(op, from, to)?);
    }
    Ok(versions)
}

/// Binds an expression that must have the same value for all rows. It cannot reference columns of its own query.
pub(super) fn fixed_value(
    binder: &mut Binder<'_>,
    written: &ast::Expr,
    clause: &'static str,
) -> Result<Expr> {
    binder.levels.scopes.push(Default::default());
    let around = std::mem::replace(&mut binder.levels.current.clause, Clause::Named(clause));
    let bound = binder.without_sets(|binder| binder.expr(written));
    binder.levels.current.clause = around;
    binder.levels.scopes.pop();
    match bound? {
        e if e.is_volatile() => Err(Failure::unsupported(format!(
            "a volatile function in {clause}"
        ))),
        e => Ok(e),
    }
}

fn moment(binder: &mut Binder<'_>, written: &ast::Expr) -> Result<Expr> {
    let e = fixed_value(binder, written, "FOR SYSTEM_TIME")?;
    let to = match type_of(&e).map(|of| of.unrounded()) {
        Some(DataType::Int2 | DataType::Int4 | DataType::Int8) => DataType::Int8,
        None | Some(DataType::Date | DataType::Timestamp | DataType::TimestampTz) => {
            DataType::TimestampTz
        }
        Some(other) => {
            let message = format!(
                "a system time must be a timestamp or a bigint, not type {}",
                other.plain_name()
            );
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
    };
    binder.coerce(e, to)
}

/// Binds the `FOR SYSTEM_TIME` clause of a graph, which the graph's element tables inherit.
pub(super) fn inherited(binder: &mut Binder<'_>, temporal: &Temporal) -> Result<Inherited> {
    let versions = binder.isolated(|binder| bind_versions(binder, temporal))?;
    let is_plain = |at: &Expr| !at.has_subquery() && at.columns().is_empty();
    if !versions.is_moment || !versions.ended_by.as_ref().is_some_and(is_plain) {
        return Err(Failure::unsupported("this FOR SYSTEM_TIME for a graph")
            .with_hint("Use AS OF with a constant, a parameter or a function of them."));
    }
    Ok(Inherited {
        versions,
        lending_views: binder.statement.effects.lending_views,
    })
}

/// Returns the row versions to read from a table that has no `FOR SYSTEM_TIME` clause of its own. `None` means the
/// current rows.
pub(super) fn implied_versions(
    binder: &mut Binder<'_>,
    table: &Collection,
) -> Result<Option<Versions>> {
    // What a policy reads decides who may see a row today.
    if !binder.source.guarding.is_empty() {
        return Ok(None);
    }
    let session = binder.context.session;
    let of_session = session.inputs.system_time.as_ref();
    let of_session = of_session
        .filter(|_| binder.statement.effects.is_statement && table.properties.versioning.is_some());
    let Inherited {
        versions,
        lending_views,
    } = match (binder.statement.effects.system_time.clone(), of_session) {
        (Some(of_graph), _) => of_graph,
        (None, None) => return Ok(None),
        // The routine may be called by a policy or a view, or have its owner's rights.
        (None, Some(_)) if binder.statement.variables.in_scope.is_some() => {
            let what = format!(
                "reading table \"{}\" in a function while system_time is set",
                table.name
            );
            return Err(Failure::unsupported(what).with_hint("Use FOR SYSTEM_TIME instead."));
        }
        (None, Some(moment)) => {
            let at = moment
                .parse::<i64>()
                .map_or_else(|_| Sql::string(moment), Sql::integer);
            Inherited {
                versions: bind_versions(binder, &Temporal::AsOf(at.expr()?))?,
                lending_views: 0,
            }
        }
    };
    // Such a view may decide by this table who sees its rows, and former members must not see them.
    if binder.statement.effects.lending_views == lending_views {
        Ok(Some(versions))
    } else {
        Err(denied("table", &table.name).with_detail(
            "The history of a table cannot be read with the privileges of a view's owner.",
        ))
    }
}

/// Builds a relation that reads the selected row versions from a table's history.
pub(super) fn history_of(
    binder: &mut Binder<'_>,
    table: &Arc<Collection>,
    (name, alias): (&ast::ObjectName, Option<&ast::TableAlias>),
    versions: &Versions,
) -> Result<(Rel, NamedRelation)> {
    let (Some(history), Some(versioning)) = (table.history(), &table.properties.versioning) else {
        return Err(not_versioned(&table.name));
    };
    if binder.statement.effects.locks_rows {
        return Err(Failure::unsupported(
            "a locking clause with FOR SYSTEM_TIME",
        ));
    }
    let (mut rel, mut relation) = binder.masked_collection(Arc::new(history), alias)?;
    resolve::note_relation(binder, (name, alias), &table.name, &mut relation)?;
    let scan = relation
        .scan
        .clone()
        .ok_or_else(|| Failure::internal("a history that is no scan"))?;
    binder.reads(Relation::Table(table.clone()), &scan.columns, false)?;
    binder.hide_keys(&Relation::Table(table.clone()), &scan.columns, &mut rel);
    let in_time = time_conditions(binder, &scan, versioning, versions.clone())?;
    let is_guarded = policy::is_guarded(binder, table);
    // A moment from an outer row is an ordinary condition, which the planner makes a join of. So is one that may be
    // evaluated late, because its error would show that a hidden row has reached it (S1).
    let (ordinary, early): (Vec<_>, Vec<_>) = in_time.into_iter().partition(|e| {
        e.any(|e| matches!(e, Expr::Column { outer: true, .. }))
            || is_guarded && e.any(is_dependent_subquery)
    });
    // A moment that is too old must fail also if no version matches: the versions that did match may be erased.
    let early = early.into_iter().map(|e| {
        if e.any(is_dependent_subquery) {
            Ok(e)
        } else {
            before_rows(binder, e)
        }
    });
    let mut allowed = early.collect::<Result<Vec<_>>>()?;
    if is_guarded {
        let policies =
            policy::using_condition(binder, table, &scan.columns, PolicyCommand::Select)?;
        super::end_user::check_past(binder, table, &policies)?;
        allowed.extend(policies.conjuncts());
    }
    if !allowed.is_empty() {
        rel = under(rel, Expr::all(allowed));
    }
    if !ordinary.is_empty() {
        // Scores would count the versions of all moments.
        binder.statement.searches.refuse_scores(
            scan.id,
            "with a FOR SYSTEM_TIME that refers to an outer query",
        );
        rel.scans_mut(&mut |own| own.is_fenced |= own.id == scan.id);
        rel = Rel::Filter {
            input: Box::new(rel),
            predicate: Expr::all(ordinary),
        };
    }
    if let Some(moment) = versions.dependent.clone() {
        rel = after_check(binder, rel, moment, versioning)?;
    }
    Ok((super::mask::read(binder, rel, &mut relation)?, relation))
}

/// Makes `rows` fail for each outer row whose moment is too old, also if no version matches.
///
/// The check is the bound of an empty series, on the right side of an anti join. Unlike a condition, it reads no version,
/// and the statement's conditions cannot move into it.
fn after_check(
    binder: &mut Binder<'_>,
    rows: Rel,
    moment: Expr,
    versioning: &Versioning,
) -> Result<Rel> {
    let moment = on_commit_clock(binder, moment)?;
    let zero = Expr::Call {
        function: &CHECK_MOMENT,
        arguments: vec![kept(binder, moment, versioning)?],
        returns: DataType::Int8,
    };
    let check = Rel::Series {
        column: binder.column_id(),
        data_type: DataType::Int8,
        arguments: vec![Expr::Constant(Value::Int8(1), DataType::Int8), zero],
    };
    Ok(Rel::Join {
        kind: JoinKind::Anti,
        left: Box::new(rows),
        right: Box::new(check),
        on: Expr::bool(true),
    })
}

/// Whether `e` is a subquery that reads an outer row or the working table of an outer recursion.
fn is_dependent_subquery(e: &Expr) -> bool {
    matches!(e, Expr::Subquery(own)
        if !own.rel.outer_columns().is_empty() || is_in_recursion(&mut own.rel.clone(), &mut Vec::new()))
}

/// Makes the parts of a condition that read no column fail before any row is read, if they fail at all.
fn before_rows(binder: &mut Binder<'_>, e: Expr) -> Result<Expr> {
    if !e.columns().is_empty() {
        return e.map_children(&mut |part| before_rows(binder, part));
    }
    let returns = e.data_type();
    let (function, argument) = if e.has_subquery() || e.calls_routine() {
        let id = binder.column_id();
        let one_row = Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        };
        let subquery = Subquery {
            kind: SubqueryKind::Scalar,
            rel: Rel::Project {
                input: Box::new(one_row),
                expressions: vec![(id, e)],
            },
            columns: vec![(id, returns)],
            operand: None,
        };
        (&SUBQUERY_BEFORE_ROWS, Expr::Subquery(Box::new(subquery)))
    } else {
        (&BEFORE_ROWS, e)
    };
    Ok(Expr::Call {
        function,
        arguments: vec![argument],
        returns,
    })
}

fn time_conditions(
    binder: &mut Binder<'_>,
    scan: &Scan,
    versioning: &Versioning,
    versions: Versions,
) -> Result<Vec<Expr>> {
    let mut all = Vec::from_iter(versions.order);
    let mut compare = |at, op, moment| {
        let moment = on_commit_clock(binder, moment)?;
        let moment = if versions.is_moment {
            kept(binder, moment, versioning)?
        } else {
            moment
        };
        compare_version(binder, scan, at, op, moment)
    };
    if let Some((op, moment)) = versions.start {
        all.push(compare(START, op, moment)?);
    }
    if let Some(moment) = versions.ended_by {
        all.push(compare(END, CompareOp::Gt, moment)?);
    }
    if let Some([first, second]) = versions.except {
        all.push(Expr::Or(vec![
            compare(START, CompareOp::Gt, first)?,
            compare(END, CompareOp::LtEq, second)?,
        ]));
    }
    Ok(all)
}

/// Compares the [`START`] or the [`END`] of a version with a time or a commit.
fn compare_version(
    binder: &mut Binder<'_>,
    scan: &Scan,
    at: usize,
    op: CompareOp,
    moment: Expr,
) -> Result<Expr> {
    let at = if moment.data_type() == DataType::Int8 {
        at + START_COMMIT
    } else {
        at
    };
    binder.compare(op, version_column(scan, at, false)?, moment)
}

/// Converts a moment that is a wall time to the time of the commit clock, which versions have (T1).
fn on_commit_clock(binder: &mut Binder<'_>, moment: Expr) -> Result<Expr> {
    if moment.data_type() == DataType::Int8 {
        return Ok(moment);
    }
    let periods = Expr::Call {
        function: &CLOCK_PERIODS,
        arguments: Vec::new(),
        returns: DataType::Text(None),
    };
    let now = binder.call("transaction_timestamp", Vec::new(), Span::empty())?;
    Ok(Expr::Call {
        function: &COMMIT_TIME,
        arguments: vec![moment, now, periods],
        returns: DataType::TimestampTz,
    })
}

/// A moment that fails with 72000 if it is before the history that is kept.
fn kept(binder: &mut Binder<'_>, mut moment: Expr, versioning: &Versioning) -> Result<Expr> {
    let span = Span::empty();
    if let Some((_, micros)) = versioning.retention {
        let horizon = Expr::Call {
            function: &KEPT_SINCE,
            arguments: vec![Expr::Constant(Value::Int8(micros), DataType::Int8)],
            returns: DataType::TimestampTz,
        };
        moment = binder.call(KEPT_MOMENT, vec![moment, horizon], span)?;
    }
    let since = Expr::Constant(
        Value::TimestampTz(versioning.since_us),
        DataType::TimestampTz,
    );
    binder.call(KEPT_MOMENT, vec![moment, since], span)
}

/// Builds the condition that selects the row versions that `DELETE HISTORY` may erase.
pub(super) fn erasable(
    binder: &mut Binder<'_>,
    scan: &Scan,
    before: Option<&ast::Expr>,
) -> Result<Expr> {
    let open = Expr::Constant(Value::Int8(OPEN), DataType::Int8);
    let mut all = vec![compare_version(binder, scan, END, CompareOp::Lt, open)?];
    if let Some(before) = before {
        let before = binder.seeing(0, |binder| moment(binder, before))?;
        let before = on_commit_clock(binder, before)?;
        all.push(compare_version(binder, scan, END, CompareOp::Lt, before)?);
    }
    Ok(Expr::all(all))
}

/// Resolves a system-time column such as `row_start`, if one of `relations` is system-versioned. `depth` is the depth
/// of their scope.
pub(super) fn system_time_column(
    binder: &mut Binder<'_>,
    relations: &[NamedRelation],
    name: &str,
    depth: usize,
) -> Result<Option<Expr>> {
    let has_versions = |table: &Collection| {
        table.properties.versioning.is_some() || table.history_columns().is_some()
    };
    let with_scan = relations
        .iter()
        .filter_map(|relation| Some((relation, relation.scan.as_deref()?)));
    let mut owners = with_scan.filter(|(_, scan)| has_versions(&scan.collection));
    let (Some(at), Some((relation, scan))) = (column_named(name), owners.next()) else {
        return Ok(None);
    };
    if owners.next().is_some() {
        return Err(Failure::new(
            SqlState::AmbiguousColumn,
            format!("column reference \"{name}\" is ambiguous"),
        ));
    }
    // It needs the privilege to read the whole table.
    binder.statement.permissions.names_all(&relation.columns);
    // A masked column may hold the author too.
    if name.ends_with("_role") {
        let table = &scan.collection;
        table.require_unmasked(
            0..table.columns.len(),
            &binder.who(),
            "The author of a version",
        )?;
    }
    match scan.collection.history() {
        None => version_column(scan, at, depth > 0).map(Some),
        Some(history) => of_current_version(binder, scan, history, at).map(Some),
    }
}

/// One of [`COLUMNS`] for the rows of the table itself, as a subquery of its history.
fn of_current_version(
    binder: &mut Binder<'_>,
    rows: &Scan,
    history: Collection,
    at: usize,
) -> Result<Expr> {
    let (rel, relation) = binder.collection(Arc::new(history), None)?;
    let scan = relation
        .scan
        .ok_or_else(|| Failure::internal("a history that is no scan"))?;
    let current = Expr::Constant(Value::Int8(0), DataType::Int8);
    let mut same = vec![binder.compare(
        CompareOp::Eq,
        version_column(&scan, VERSION, false)?,
        current,
    )?];
    for key in &rows.collection.key {
        let data_type = rows.collection.columns[*key].data_type.unrounded();
        let of_row = Expr::Column {
            id: rows.columns[*key],
            data_type,
            outer: true,
        };
        same.push(binder.compare(
            CompareOp::Eq,
            Expr::column(scan.columns[*key], data_type),
            of_row,
        )?);
    }
    let (id, input) = (
        binder.column_id(),
        Box::new(Rel::Filter {
            input: Box::new(rel),
            predicate: Expr::all(same),
        }),
    );
    Ok(Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        rel: Rel::Project {
            input,
            expressions: vec![(id, version_column(&scan, at, false)?)],
        },
        columns: vec![(id, COLUMNS[at].1)],
        operand: None,
    })))
}

/// Binds the table function `diff(table, from, to)`, which returns the rows that differ between two points in time.
pub(super) fn diff(
    binder: &mut Binder<'_>,
    arguments: &[ast::FunctionArg],
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    if binder.definition.is_resolving() {
        // The table's name in it would not follow a rename.
        return Err(Failure::unsupported("diff() in a definition"));
    }
    let (name, from, to) = diff_arguments(arguments)?;
    let (schema, written, _) = schema_and_name(&name)?;
    let found = binder
        .context
        .catalog
        .collection(&binder.relation_name(schema.as_deref(), &written));
    let table = found.ok_or_else(|| binder.no_table(&name, &written))?;
    let query = binder.inner(&diff_query(&table, from, to)?)?;
    let column = |(id, own): &(_, nodedb_expr::catalog::ResultColumn)| NamedColumn {
        name: own.name.clone(),
        id: *id,
        data_type: own.data_type,
    };
    let relation = from::named(
        DIFF.to_owned(),
        query.columns.iter().map(column).collect(),
        alias,
    )?;
    Ok((query.rel, relation))
}

/// The table, as a name or as a text, and the two moments.
fn diff_arguments(
    arguments: &[ast::FunctionArg],
) -> Result<(ast::ObjectName, &ast::Expr, &ast::Expr)> {
    let plain = arguments.iter().map(|argument| match argument {
        ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) => Some(e),
        _ => None,
    });
    let wrong = || {
        Failure::new(
            SqlState::UndefinedFunction,
            "diff requires a table name and two points in time",
        )
    };
    let Some([table, from, to]) = plain
        .collect::<Option<Vec<_>>>()
        .and_then(|all| <[_; 3]>::try_from(all).ok())
    else {
        return Err(wrong());
    };
    let parts = match table {
        ast::Expr::Identifier(name) => vec![name.clone()],
        ast::Expr::CompoundIdentifier(parts) => parts.clone(),
        ast::Expr::Value(literal) if let ast::Value::SingleQuotedString(text) = &literal.value => {
            let (schema, name) = nodedb_expr::name::relation_name(text)?;
            schema
                .iter()
                .chain([&name])
                .map(|part| nodedb_sql::name::ident(part))
                .collect()
        }
        _ => return Err(wrong()),
    };
    Ok((parts.into(), from, to))
}

/// Builds an object with the texts of the columns of `v` that can hold JSON. In `to_jsonb`, a JSON `null` looks like NULL.
fn texts_of_json(table: &Collection) -> Sql {
    /// A call has at most 100 arguments.
    const PAIRS_MAX: usize = 50;
    let holds_json = |of: DataType| of.is_json() || matches!(of, DataType::Record(_));
    let columns = table.shown().filter(|(at, own)| {
        Some(*at) != table.document() && holds_json(own.data_type.element_or_self())
    });
    let names = Vec::from_iter(columns.map(|(_, own)| &own.name));
    let mut texts = sql!("pg_catalog.jsonb_build_object()");
    for names in names.chunks(PAIRS_MAX) {
        let pairs = names
            .iter()
            .map(|name| sql!("{}, v.{}::text", Sql::string(name), Sql::name(name)));
        texts = sql!(
            "({} || pg_catalog.jsonb_build_object({}))",
            texts,
            Sql::list(pairs)
        );
    }
    texts
}

/// Joins the versions that are valid at only one of two moments.
fn diff_query(table: &Collection, from: &ast::Expr, to: &ast::Expr) -> Result<ast::Query> {
    let names = table.key.iter().map(|at| &table.columns[*at].name);
    let key = Sql::list(names.map(|name| sql!("{}, v.{}", Sql::string(name), Sql::name(name))));
    let mut row = sql!("pg_catalog.to_jsonb(v.*)");
    // GeoJSON would hide a change of M.
    for (_, column) in table
        .shown()
        .filter(|(_, own)| matches!(own.data_type, DataType::Geometry(_)))
    {
        let (key, name) = (Sql::string(&column.name), Sql::name(&column.name));
        row = sql!(
            "({} || pg_catalog.jsonb_build_object({}, v.{}::text))",
            row,
            key,
            name
        );
    }
    if table.document().is_some() {
        row = sql!("(v.document || ({} - 'document'))", row);
    }
    let side = sql!(
        "SELECT pg_catalog.jsonb_build_object({}) AS key, {} AS data, {} AS texts FROM {} AS v",
        key,
        row,
        texts_of_json(table),
        Sql::relation(&table.name)
    );
    let mut tree = sql!(
        "SELECT coalesce(n.key, o.key) AS key, \
         CASE WHEN o.key IS NULL THEN 'insert' WHEN n.key IS NULL THEN 'delete' ELSE 'update' END AS change, \
         {}(coalesce(o.data || o.texts, pg_catalog.jsonb_build_object()), coalesce(n.data || n.texts, pg_catalog.jsonb_build_object())) AS fields, o.data AS old_row, n.data AS new_row \
         FROM ({}) AS o FULL JOIN ({}) AS n ON o.key = n.key WHERE o.data IS DISTINCT FROM n.data OR o.texts IS DISTINCT FROM n.texts",
        sql!("pg_catalog.{}", Sql::name(nodedb_expr::function::history::CHANGED_FIELDS)),
        side,
        side,
    )
    .tree()?;
    let malformed = || Failure::internal("the query of diff has another shape");
    let ast::Statement::Query(query) = &mut tree else {
        return Err(malformed());
    };
    let sides = first_item(query).ok_or_else(malformed)?;
    let sides = std::iter::once(&mut sides.relation)
        .chain(sides.joins.iter_mut().map(|join| &mut join.relation));
    for (side, (at, other)) in sides.zip([(from, to), (to, from)]) {
        let ast::TableFactor::Derived { subquery, .. } = side else {
            return Err(malformed());
        };
        if let ast::TableFactor::Table { version, .. } =
            &mut first_item(subquery).ok_or_else(malformed)?.relation
        {
            *version = Some(Temporal::AsOfExcept(at.clone(), other.clone()).version());
        }
    }
    Ok((**query).clone())
}

fn first_item(query: &mut ast::Query) -> Option<&mut ast::TableWithJoins> {
    match &mut *query.body {
        ast::SetExpr::Select(select) => select.from.first_mut(),
        _ => None,
    }
}
