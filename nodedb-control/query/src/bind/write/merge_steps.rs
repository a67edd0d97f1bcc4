//! `MERGE` into a partitioned table or a table with row policies.
//!
//! A first part of the statement decides what happens to each row. A `DELETE`, an `UPDATE` and an `INSERT` then read its
//! result, so they route, move and check their rows as they do by themselves. All parts have one snapshot.
//!
//! If the first part calls a routine that must see the earlier rows, it is paced: the steps run for each of its rows.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::clause::MERGE_CHECK;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan};
use nodedb_planner::plan::{Checked, Command};
use nodedb_planner::relational::row_number;
use nodedb_types::access::PolicyCommand;
use nodedb_types::trigger::Event;
use nodedb_types::{DataType, Result, Value};

use super::check_query::{self, Conditions};
use super::conflict::Conflict;
use super::merge::number;
use super::{BoundWrite, WriteKind, WriteTemplate, trigger, with_generated};
use crate::bind::name::NamedRelation;
use crate::bind::permit::Relation;
use crate::bind::record::call;
use crate::bind::routine::reach::may_see;
use crate::bind::{Binder, PartKind, define, policy};

/// The pairs of source and target rows for which a clause is chosen.
pub(super) struct Decided {
    pub rows: Rel,
    /// The new value of each column of the table.
    pub values: Vec<(ColumnId, Expr)>,
    /// The column with the number of the clause.
    pub choice: ColumnId,
    /// What each clause does.
    pub commands: Vec<Command>,
    /// The columns that any clause sets.
    pub updated: Vec<usize>,
}

impl Decided {
    /// The condition that `choice` is a clause with this command.
    fn is_for(&self, choice: &Expr, command: Command) -> Expr {
        let clauses = (0..self.commands.len()).filter(|at| self.commands[*at] == command);
        let is_it = |at| {
            Expr::Compare(
                CompareOp::Eq,
                Box::new(choice.clone()),
                Box::new(number(at)),
            )
        };
        let tests: Vec<Expr> = clauses.map(is_it).collect();
        if tests.is_empty() {
            Expr::bool(false)
        } else {
            Expr::Or(tests)
        }
    }
}

/// The columns by which a step finds a row again.
fn row_key(scan: &Scan) -> Vec<Expr> {
    let table = &scan.collection;
    let mut key: Vec<Expr> = if table.has_key() {
        table
            .key
            .iter()
            .map(|at| Expr::column(scan.columns[*at], table.columns[*at].data_type))
            .collect()
    } else {
        vec![Expr::column(scan.identity[3], DataType::Bytea)]
    };
    key.extend(
        scan.partitions
            .iter()
            .map(|tree| Expr::column(tree.oid, DataType::Int8)),
    );
    key
}

pub(super) fn bind(
    binder: &mut Binder<'_>,
    scan: &Scan,
    relation: &NamedRelation,
    decided: Decided,
) -> Result<BoundWrite> {
    let key = row_key(scan);
    let choice = Expr::column(decided.choice, DataType::Int4);
    let mut expressions = decided.values.clone();
    expressions.extend(
        key.iter()
            .chain([&choice])
            .map(|e| (binder.column_id(), e.clone())),
    );
    let steps = [Command::Delete, Command::Update, Command::Insert].into_iter();
    let steps = Vec::from_iter(steps.filter(|own| decided.commands.contains(own)));
    let called = decided.values.iter().flat_map(|(_, e)| e.routines());
    let forbidden = forbidden(binder, scan, &decided)?;
    let called = called
        .chain(decided.rows.routines())
        .chain(forbidden.routines())
        .collect();
    let has_effects = decided.values.iter().any(|(_, e)| e.has_effects());
    let is_paced = has_effects && super::calls::is_watched(binder, scan, None)
        || may_see(binder.context, called, &scan.collection);
    if is_paced {
        let last = pacing_columns(scan, &decided, &steps);
        expressions.extend(last.map(|e| (binder.column_id(), e)));
    }
    let input = Box::new(checked(binder, scan, &decided, forbidden, is_paced)?);
    let query = Query::of(Rel::Project { input, expressions });
    let columns = query
        .columns
        .iter()
        .map(|(_, column)| column.clone())
        .collect();
    let template = binder.plain_read(query)?;
    let index = binder.add_part((Command::Merge, template, columns));
    if is_paced {
        binder.statement.effects.parts[index].kind = PartKind::Paced;
    }
    let width = decided.values.len();
    for command in steps {
        let rows = binder.rows_of_part("merged rows", index)?;
        let own: Vec<Expr> = rows
            .columns
            .iter()
            .map(|(id, column)| Expr::column(*id, column.data_type))
            .collect();
        let predicate = decided.is_for(&own[width + key.len()], command);
        let input = Box::new(Rel::Filter {
            input: Box::new(rows.rel),
            predicate,
        });
        let kind = if command == Command::Insert {
            let expressions = own[..width]
                .iter()
                .map(|e| (binder.column_id(), e.clone()))
                .collect();
            WriteKind::Query {
                query: Query::of(Rel::Project { input, expressions }),
                conflict: Conflict::none(),
            }
        } else {
            let pairs = key.iter().cloned().zip(own[width..].iter().cloned());
            let on = Expr::all(
                pairs
                    .map(|(l, r)| Expr::Compare(CompareOp::Eq, Box::new(l), Box::new(r)))
                    .collect(),
            );
            let values = (0..width)
                .filter(|at| decided.updated.contains(at))
                .map(|at| (at, own[at].clone()));
            WriteKind::Change {
                rel: Rel::Join {
                    kind: JoinKind::Inner,
                    left: Box::new(Rel::Scan(scan.clone())),
                    right: input,
                    on,
                },
                scan: scan.clone(),
                assignments: (command == Command::Update).then(|| values.collect()),
                others: Vec::new(),
                alone: false,
                key: None,
            }
        };
        let write = step(binder, scan, relation, command, kind)?;
        binder.add_counted_part(write);
    }
    let nothing = Query::of(Rel::Values {
        columns: Vec::new(),
        rows: Vec::new(),
    });
    Ok((Command::Merge, binder.plain_read(nothing)?, Vec::new()))
}

/// The last columns of a paced part. See [`PartKind::Paced`].
fn pacing_columns(scan: &Scan, decided: &Decided, steps: &[Command]) -> [Expr; 3] {
    let choice = Expr::column(decided.choice, DataType::Int4);
    let branches = steps.iter().enumerate();
    let branches = branches.map(|(at, command)| (decided.is_for(&choice, *command), number(at)));
    let partition = match &scan.partitions {
        Some(tree) => Expr::column(tree.oid, DataType::Int8),
        None => Expr::Constant(Value::Int8(0), DataType::Int8),
    };
    let step = Expr::Case {
        branches: branches.collect(),
        otherwise: Box::new(number(0)),
        data_type: DataType::Int4,
    };
    [
        Expr::column(scan.identity[3], DataType::Bytea),
        partition,
        step,
    ]
}

/// The columns that tell rows apart in the search for repeated ones. They decide the order of errors and effects, so a key
/// that the role cannot read is replaced by the id of the row (S1).
fn sorted_by(binder: &Binder<'_>, scan: &Scan, key: &[Expr]) -> Vec<Expr> {
    let mut rel = Rel::Scan(scan.clone());
    let table = Relation::Table(scan.collection.clone());
    binder.hide_keys(&table, &scan.columns, &mut rel);
    match rel {
        Rel::Scan(own) if own.hints.is_key_hidden => {
            let columns = own.tie_columns().into_iter();
            columns.map(|(id, of)| Expr::column(id, of)).collect()
        }
        _ => key.to_vec(),
    }
}

/// The condition that the row policies forbid what was decided for a row.
fn forbidden(binder: &mut Binder<'_>, scan: &Scan, decided: &Decided) -> Result<Expr> {
    let table = &scan.collection;
    let choice = Expr::column(decided.choice, DataType::Int4);
    let mut forbidden = vec![Expr::bool(false)];
    for (command, of_policy) in [
        (Command::Update, PolicyCommand::Update),
        (Command::Delete, PolicyCommand::Delete),
    ] {
        if policy::is_guarded(binder, table) && decided.commands.contains(&command) {
            let allowed = policy::using_condition(binder, table, &scan.columns, of_policy)?;
            let allowed = Expr::Coalesce(vec![allowed, Expr::bool(false)], DataType::Bool);
            forbidden.push(Expr::And(vec![
                decided.is_for(&choice, command),
                allowed.negate(),
            ]));
        }
    }
    Ok(Expr::Or(forbidden))
}

/// The decided rows, behind a filter that fails for a row that is changed twice or that row policies protect. A paced
/// write finds the former itself, because a window would read all rows first.
fn checked(
    binder: &mut Binder<'_>,
    scan: &Scan,
    decided: &Decided,
    forbidden: Expr,
    is_paced: bool,
) -> Result<Rel> {
    let (table, choice) = (
        &scan.collection,
        Expr::column(decided.choice, DataType::Int4),
    );
    let name = Expr::Constant(Value::Text(table.name.to_string()), DataType::Text(None));
    if is_paced {
        let arguments = vec![Expr::bool(false), forbidden, name];
        return Ok(Rel::Filter {
            input: Box::new(decided.rows.clone().barrier()),
            predicate: call(&MERGE_CHECK, arguments, DataType::Bool),
        });
    }
    let turn = binder.column_id();
    let (own, first) = (
        Expr::column(turn, DataType::Int8),
        Expr::Constant(Value::Int8(1), DataType::Int8),
    );
    let is_repeated = Expr::And(vec![
        decided.is_for(&choice, Command::Insert).negate(),
        Expr::Compare(CompareOp::Gt, Box::new(own), Box::new(first)),
    ]);
    let calls = vec![(
        turn,
        row_number(sorted_by(binder, scan, &row_key(scan)), Vec::new()),
    )];
    // It reads the window's column, so it is not moved down to rows that the statement leaves alone.
    let predicate = call(
        &MERGE_CHECK,
        vec![is_repeated, forbidden, name],
        DataType::Bool,
    );
    let input = Box::new(Rel::Window {
        input: Box::new(decided.rows.clone()),
        calls,
    });
    Ok(Rel::Filter { input, predicate })
}

/// Completes one of the writes with the table's constraints, triggers and row policies.
fn step(
    binder: &mut Binder<'_>,
    scan: &Scan,
    relation: &NamedRelation,
    command: Command,
    kind: WriteKind,
) -> Result<BoundWrite> {
    let table = &scan.collection;
    let (mut generated, mut checks, mut policies) = (Vec::new(), Vec::new(), Vec::new());
    let mut queried = Conditions::default();
    if command != Command::Delete {
        generated = define::generated_of(binder, table, relation)?;
        checks = define::checks_of(binder, table, relation)?;
        let (rows, of_policy) = match command {
            Command::Insert => (Checked::Proposed, PolicyCommand::Insert),
            _ => (Checked::Updated, PolicyCommand::Update),
        };
        let own = policy::row_checks(
            binder,
            table,
            &scan.columns,
            of_policy,
            command == Command::Update,
        )?;
        policies = queried.take_policies(rows, own);
    }
    let event = match command {
        Command::Insert => Event::Insert,
        Command::Update => Event::Update,
        _ => Event::Delete,
    };
    let assigned = with_generated(kind.assigned(), &generated, scan);
    let triggers = trigger::triggers(binder, table, &[event], &assigned, false)?;
    let template = WriteTemplate {
        source: Default::default(),
        calls: Default::default(),
        portion: None,
        partitions: None,
        policies,
        check_queries: check_query::check_queries(&mut binder.statement, scan, queried.clone())?,
        command,
        collection: table.clone(),
        returning: None,
        generated,
        checks,
        columns: scan.columns.clone(),
        watched: binder.watched(table, assigned, command, triggers.as_deref()),
        triggers,
        kind,
    };
    binder.finish_write(template, (scan, &queried), Vec::new())
}
