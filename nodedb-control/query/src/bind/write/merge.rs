//! MERGE: each row of a source updates or deletes the row of a table that it matches, or is inserted.
//!
//! It is read as the source joined with the table. The first clause whose condition holds gives each pair a
//! number, and a pair without one is left out; what becomes of the row is computed by that number. The
//! [`Sink`](crate::plan::Sink) then knows for each row whether it is inserted, updated or deleted.

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{ColumnId, JoinKind, Rel, Scan};
use nodedb_planner::plan::Command;
use nodedb_sql::extension;
use nodedb_types::access::{PolicyCommand, Privilege};
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::target::Target;
use super::{
    BoundWrite, NEW_VALUES, OLD_VALUES, Query, Source, WriteKind, WriteTemplate, check_width,
    merge_steps, part, trigger, with_generated,
};
use crate::bind::name::{NamedRelation, Scope};
use crate::bind::row_subquery::as_outer;
use crate::bind::{Binder, define, policy, sequence};

/// What a clause does to a row.
enum Action {
    Nothing,
    Delete,
    Update(Vec<(usize, Expr)>),
    /// A value for each column of the table.
    Insert(Vec<Expr>),
}

struct Clause {
    is_matched: bool,
    condition: Option<Expr>,
    action: Action,
    /// The subqueries of `SET (a, b) = (SELECT …)`.
    row_values: Vec<(ColumnId, Expr)>,
}

impl Binder<'_> {
    pub(in crate::bind) fn merge(&mut self, merge: &ast::Merge) -> Result<BoundWrite> {
        self.statement.overriding = None;
        let Target {
            scan,
            table,
            relation,
            ..
        } = self.target_factor(&merge.table, Command::Merge)?;
        let source = ast::TableWithJoins {
            relation: merge.source.clone(),
            joins: Vec::new(),
        };
        self.levels.scopes.push(Scope::default());
        let source = self.from(std::slice::from_ref(&source));
        let scope = self.levels.scopes.pop().unwrap_or_default();
        let Some(source) = source? else {
            return Err(Failure::internal("a MERGE from nothing"));
        };
        if scope.relations.iter().any(|r| r.name == relation.name) {
            let name = &relation.name;
            return Err(Failure::new(
                SqlState::DuplicateAlias,
                format!("name \"{name}\" specified more than once"),
            )
            .with_detail("The name is used both as MERGE target table and data source."));
        }
        let mut both = Scope {
            relations: vec![relation.clone()],
            merged: Vec::new(),
        };
        both.append(scope.clone());
        self.levels.scopes.push(both.clone());
        let on = self.clause_condition(&merge.on, "JOIN/ON", "JOIN conditions");
        self.levels.scopes.pop();
        let on = on?;
        let mut clauses: Vec<Clause> = Vec::new();
        for written in &merge.clauses {
            let is_matched = match written.clause_kind {
                ast::MergeClauseKind::Matched => true,
                ast::MergeClauseKind::NotMatched => false,
                other => return Err(Failure::unsupported(format!("WHEN {other}"))),
            };
            let mut before = clauses.iter().filter(|c| c.is_matched == is_matched);
            if before.any(|clause| clause.condition.is_none()) {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "unreachable WHEN clause specified after unconditional WHEN clause",
                ));
            }
            // A row that matches nothing has only the source's columns.
            self.levels.scopes.push(if is_matched {
                both.clone()
            } else {
                scope.clone()
            });
            let clause = self.merge_clause(written, is_matched, &scan);
            self.levels.scopes.pop();
            clauses.push(clause?);
        }
        self.merged(scan, table, source, on, &clauses)
    }

    fn merge_clause(
        &mut self,
        written: &ast::MergeClause,
        is_matched: bool,
        scan: &Scan,
    ) -> Result<Clause> {
        let collection = &*scan.collection;
        let condition = match &written.predicate {
            Some(e) => Some(self.clause_condition(e, "WHEN", "MERGE WHEN conditions")?),
            None => None,
        };
        let action = match &written.action {
            ast::MergeAction::Delete { .. } => {
                self.may_write(collection, Privilege::Delete, &[])?;
                Action::Delete
            }
            ast::MergeAction::DoNothing { .. } => {
                // `DO NOTHING` shows which rows match, so it needs the privilege to read.
                let table = crate::bind::permit::Relation::Table(scan.collection.clone());
                self.reads(table, &scan.columns, false)?;
                Action::Nothing
            }
            ast::MergeAction::Update(update) => {
                let ast::MergeUpdateKind::Set(written) = &update.kind else {
                    return Err(Failure::unsupported("UPDATE SET * in MERGE"));
                };
                let mut assignments = self.assignments(written, scan)?;
                crate::bind::mask::keep_stored(self, (scan, false), &mut assignments)?;
                let columns: Vec<usize> = assignments.iter().map(|(at, _)| *at).collect();
                self.may_write(collection, Privilege::Update, &columns)?;
                Action::Update(assignments)
            }
            ast::MergeAction::Insert(insert) => {
                match &insert.kind {
                    ast::MergeInsertKind::Values(values) => {
                        self.merge_insert(&insert.columns, values, collection)?
                    }
                    ast::MergeInsertKind::Wildcard => {
                        return Err(Failure::unsupported("INSERT * in MERGE"));
                    }
                    // DEFAULT VALUES.
                    ast::MergeInsertKind::Row => self.merged_row(collection, &[], Vec::new())?,
                }
            }
        };
        Ok(Clause {
            is_matched,
            condition,
            action,
            row_values: std::mem::take(&mut self.statement.substitutes.row_values),
        })
    }

    fn merge_insert(
        &mut self,
        columns: &[ast::ObjectName],
        values: &ast::Values,
        collection: &Collection,
    ) -> Result<Action> {
        let (columns, overriding) = extension::insert_columns(columns);
        self.statement.overriding = overriding;
        if columns.iter().any(|name| name.0.len() > 1) {
            let rows = nodedb_sql::query::of_body(ast::SetExpr::Values(values.clone()));
            if let Some((targets, Source::Rows(mut rows))) =
                part::inserted_parts(self, columns, Some(&rows), collection)?
            {
                return self.merged_row(collection, &targets, rows.swap_remove(0));
            }
            return Err(Failure::unsupported(
                "a qualified name in the columns of MERGE",
            ));
        }
        let names = columns
            .iter()
            .map(schema_and_name)
            .collect::<Result<Vec<_>>>()?;
        let [row] = &values.rows[..] else {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "syntax error at or near \",\"",
            ));
        };
        let mut targets: Vec<usize> = Vec::new();
        for (_, name, span) in &names {
            let found = self.target_column(collection, name);
            let at = found.map_err(|failure| self.at(failure, *span))?;
            if targets.contains(&at) {
                let message = format!("column \"{name}\" specified more than once");
                let failure = Failure::new(SqlState::DuplicateColumn, message);
                return Err(self.at(failure, *span));
            }
            targets.push(at);
        }
        if names.is_empty() {
            let shown = collection.shown().map(|(at, _)| at);
            targets = shown.take(row.content.len()).collect();
        }
        check_width(row.content.len(), targets.len())?;
        let given = row.content.iter().zip(&targets);
        let given = given.map(|(e, target)| sequence::inserted_value(self, e, collection, *target));
        let given = given.collect::<Result<Vec<_>>>()?;
        self.merged_row(collection, &targets, given)
    }

    /// The action that inserts `values` into `columns`. Fails with 42501 if the role may not do that.
    fn merged_row(
        &mut self,
        collection: &Collection,
        columns: &[usize],
        values: Vec<Expr>,
    ) -> Result<Action> {
        let check = |columns: &[usize]| self.may_write(collection, Privilege::Insert, columns);
        check(columns)?;
        let denied = super::document::denied_columns(collection, |at| check(&[at]).is_ok());
        let targets = super::Targets {
            columns,
            denied: &denied,
            ..Default::default()
        };
        self.full_row(collection, targets, values)
            .map(Action::Insert)
    }

    /// What is read, and the write that is made of it.
    fn merged(
        &mut self,
        scan: Scan,
        relation: NamedRelation,
        source: Rel,
        on: Expr,
        clauses: &[Clause],
    ) -> Result<BoundWrite> {
        let collection = scan.collection.clone();
        let target = policy::seen(self, Rel::Scan(scan.clone()), PolicyCommand::Select)?;
        let inserts = clauses.iter().any(|clause| !clause.is_matched);
        let mut joined = Rel::Join {
            kind: if inserts {
                JoinKind::Left
            } else {
                JoinKind::Inner
            },
            left: Box::new(source),
            right: Box::new(target),
            on,
        };
        self.statement.attach_extras(&mut joined);
        let surrogate = Expr::column(scan.identity[0], DataType::Int8);
        let is_new = Expr::IsNull(Box::new(surrogate));
        let null = Expr::Constant(Value::Null, DataType::Int4);
        let mut commands = Vec::new();
        let branches = clauses.iter().enumerate().map(|(at, clause)| {
            let mut test = vec![if clause.is_matched {
                Expr::Not(Box::new(is_new.clone()))
            } else {
                is_new.clone()
            }];
            test.extend(clause.condition.clone());
            let (choice, command) = match clause.action {
                Action::Nothing => (null.clone(), Command::Select),
                Action::Delete => (number(at), Command::Delete),
                Action::Update(_) => (number(at), Command::Update),
                Action::Insert(_) => (number(at), Command::Insert),
            };
            commands.push(command);
            (Expr::all(test), choice)
        });
        let branches = branches.collect();
        let chosen = self.column_id();
        let identity: Vec<(ColumnId, DataType)> = scan.row_identity().collect();
        let mut known = joined.columns();
        known.retain(|column| !identity.contains(column));
        known.extend(identity.iter().copied());
        let searches = nodedb_planner::relational::visible(&joined).into_iter();
        let is_search = |id: ColumnId| {
            self.statement
                .searches
                .extras
                .values()
                .flatten()
                .any(|x| x.column == id)
        };
        let searches = searches.filter(|column| is_search(column.0) && !known.contains(column));
        known.extend(searches.collect::<Vec<_>>());
        let mut expressions: Vec<(ColumnId, Expr)> = known
            .into_iter()
            .map(|(id, data_type)| (id, Expr::column(id, data_type)))
            .collect();
        expressions.push((
            chosen,
            Expr::Case {
                branches,
                otherwise: Box::new(null),
                data_type: DataType::Int4,
            },
        ));
        let choice = Expr::column(chosen, DataType::Int4);
        let is_chosen = Expr::Not(Box::new(Expr::IsNull(Box::new(choice.clone()))));
        let rows = Rel::Filter {
            input: Box::new(Rel::Project {
                input: Box::new(joined),
                expressions,
            }),
            predicate: is_chosen,
        };
        let rows = rows.with_lateral(row_values(clauses, &choice));
        let mut shown: Vec<(ColumnId, Expr)> = identity
            .iter()
            .map(|(id, data_type)| (*id, Expr::column(*id, *data_type)))
            .collect();
        for (column, definition) in collection.columns.iter().enumerate() {
            let old = Expr::column(scan.columns[column], definition.data_type);
            let new = clauses.iter().enumerate().filter_map(|(at, clause)| {
                let value = match &clause.action {
                    Action::Insert(row) => Some(&row[column]),
                    Action::Update(list) => {
                        let mut list = list.iter();
                        list.find(|(target, _)| *target == column).map(|(_, e)| e)
                    }
                    Action::Nothing | Action::Delete => None,
                };
                let is_it = Expr::Compare(
                    CompareOp::Eq,
                    Box::new(choice.clone()),
                    Box::new(number(at)),
                );
                Some((is_it, value?.clone()))
            });
            let value = Expr::Case {
                branches: new.collect(),
                otherwise: Box::new(old),
                data_type: definition.data_type,
            };
            shown.push((ColumnId(NEW_VALUES + column as u32), value));
        }
        let updated = clauses.iter().flat_map(|clause| match &clause.action {
            Action::Update(list) => list.iter().map(|(column, _)| *column).collect(),
            _ => Vec::new(),
        });
        let updated: Vec<usize> = updated.collect();
        if scan.partitions.is_some() || policy::is_guarded(self, &collection) {
            let values = shown.split_off(identity.len());
            let decided = merge_steps::Decided {
                rows,
                values,
                choice: chosen,
                commands,
                updated,
            };
            return merge_steps::bind(self, &scan, &relation, decided);
        }
        let generated = define::generated_of(self, &collection, &relation)?;
        let updated = with_generated(updated, &generated, &scan);
        let events = [
            (Command::Insert, Event::Insert),
            (Command::Update, Event::Update),
            (Command::Delete, Event::Delete),
        ];
        let events: Vec<Event> = events
            .iter()
            .filter(|(of, _)| commands.contains(of))
            .map(|(_, event)| *event)
            .collect();
        let triggers = trigger::triggers(self, &collection, &events, &updated, false)?;
        let mut watched: std::sync::Arc<[usize]> = [].into();
        for command in [Command::Insert, Command::Update, Command::Delete] {
            if commands.contains(&command) && watched.is_empty() {
                let assigned = match command {
                    Command::Update => updated.clone(),
                    _ => Vec::new(),
                };
                watched = self.watched(&collection, assigned, command, triggers.as_deref());
            }
        }
        shown.extend(watched.iter().map(|column| {
            let data_type = collection.columns[*column].data_type;
            let old = Expr::column(scan.columns[*column], data_type);
            (ColumnId(OLD_VALUES + *column as u32), old)
        }));
        shown.push((chosen, choice));
        let columns = shown.iter().map(|(id, e)| {
            let column = ResultColumn::plain(format!("{id:?}"), e.data_type());
            (*id, column)
        });
        let query = Query {
            columns: columns.collect(),
            rel: Rel::Project {
                input: Box::new(rows),
                expressions: shown,
            },
        };
        let checks = define::checks_of(self, &collection, &relation)?;
        let template = WriteTemplate {
            source: Default::default(),
            portion: None,
            partitions: None,
            calls: Default::default(),
            policies: Vec::new(),
            check_queries: None,
            command: Command::Merge,
            collection,
            returning: None,
            generated,
            checks,
            columns: scan.columns.clone(),
            watched,
            triggers,
            kind: WriteKind::Merge {
                query,
                commands: commands.into(),
            },
        };
        self.finish_write(template, (&scan, &Default::default()), Vec::new())
    }
}

/// The subqueries of all `SET (a, b) = (SELECT …)`. Each runs only for the rows for which `choice` is its clause.
fn row_values(clauses: &[Clause], choice: &Expr) -> Vec<(ColumnId, Expr)> {
    let mut all = Vec::new();
    for (at, clause) in clauses.iter().enumerate() {
        for (id, row) in &clause.row_values {
            let is_chosen = Expr::Compare(
                CompareOp::Eq,
                Box::new(as_outer(choice.clone())),
                Box::new(number(at)),
            );
            let data_type = row.data_type();
            let otherwise = Box::new(Expr::Constant(Value::Null, data_type));
            all.push((
                *id,
                Expr::Case {
                    branches: vec![(is_chosen, row.clone())],
                    otherwise,
                    data_type,
                },
            ));
        }
    }
    all
}

pub(super) fn number(at: usize) -> Expr {
    Expr::Constant(Value::Int4(at as i32), DataType::Int4)
}
