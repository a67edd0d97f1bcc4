//! FROM: relations, joins, subqueries, common table expressions and set-returning functions.

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::coercion::{casts_implicitly, common_type, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan, SetKind, SortKey};
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_sql::extension;
use nodedb_sql::extension::clauses::{RowsFrom, Sample, TableCall};
use nodedb_sql::temporal::Temporal;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::declared::{in_common, or_plain};
use super::name::{MergedColumn, NamedColumn, NamedRelation, Scope, fold_case};
use super::recursive::Working;
use super::routine::operator::Use;
use super::state::Nesting;
use super::{
    Binder, asof, collation, document, history, lock, recursive, resolution, resolve, rows_from,
    sample,
};

/// A common table expression (CTE). It is bound again at each reference.
#[derive(Clone)]
pub(super) struct Cte {
    pub name: String,
    pub columns: Vec<String>,
    pub body: CteBody,
    /// The number of preceding CTEs that this CTE's query can reference.
    pub visible: usize,
    /// The number of name scopes that were open where the CTE was defined. Its query sees only the columns of these scopes,
    /// wherever the CTE is used.
    pub scopes: usize,
    /// Whether the statement has referred to this CTE yet. A CTE that is never used is still bound once, to report errors.
    pub named: bool,
    pub evaluation: Evaluation,
    /// Whether the CTE is declared `NOT MATERIALIZED`.
    pub is_not_materialized: bool,
}

/// How the references to a CTE get their rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evaluation {
    /// Each reference is planned by itself, so conditions and join keys reach its tables.
    Inlined,
    /// It was inlined, but its references could return different rows. The `WITH` clause must be bound again.
    Ambiguous,
    /// The references share one evaluation: a [`Rel::Materialized`] with this id.
    Materialized(u32),
    /// It runs before the statement's writes and locking queries, which are separate plans.
    BeforeStatement,
}

#[derive(Clone)]
pub(super) enum CteBody {
    Query(Arc<ast::Query>),
    Recursive(Arc<ast::Query>),
    /// A recursive CTE that is still being bound. A reference to it from outside its recursive term is an error.
    Unfinished,
    /// The working table of a recursive CTE. References inside the CTE's recursive term read this table.
    Working(Working),
    /// A CTE that reads the result of an earlier part of the statement, such as a write in `WITH`. Holds the index of that
    /// part.
    Part(usize),
}

impl Binder<'_> {
    /// Binds a FROM list; its columns come into the innermost scope.
    pub(super) fn from(&mut self, items: &[ast::TableWithJoins]) -> Result<Option<Rel>> {
        let around = std::mem::replace(
            &mut self.levels.from_start,
            self.levels.scopes.len().saturating_sub(1),
        );
        let bound = self.items_in_from(items);
        self.levels.from_start = around;
        bound
    }

    fn items_in_from(&mut self, items: &[ast::TableWithJoins]) -> Result<Option<Rel>> {
        let mut all: Option<Rel> = None;
        for item in items {
            let (mut rel, scope) = self.joined(item)?;
            super::set_config::hoist_from(self, &mut rel)?;
            self.extend_scope(scope)?;
            all = Some(match all {
                None => rel,
                Some(left) => Rel::Join {
                    kind: JoinKind::Inner,
                    left: Box::new(left),
                    right: Box::new(rel),
                    on: Expr::bool(true),
                },
            });
        }
        Ok(all)
    }

    fn extend_scope(&mut self, scope: Scope) -> Result<()> {
        let current = match self.levels.scopes.last_mut() {
            Some(current) => current,
            None => return Err(Failure::internal("FROM outside of a query")),
        };
        for (at, relation) in scope.relations.iter().enumerate() {
            let mut before = current.relations.iter().chain(&scope.relations[..at]);
            if !relation.name.is_empty() && before.any(|r| r.is_confused_with(relation)) {
                return Err(Failure::new(
                    SqlState::DuplicateAlias,
                    format!("table name \"{}\" specified more than once", relation.name),
                ));
            }
        }
        current.append(scope);
        Ok(())
    }

    pub(super) fn joined(&mut self, item: &ast::TableWithJoins) -> Result<(Rel, Scope)> {
        let (mut rel, mut scope) = self.factor(&item.relation)?;
        for join in &item.joins {
            (rel, scope) = self.join(rel, scope, join)?;
        }
        Ok((rel, scope))
    }

    fn join(&mut self, left: Rel, left_scope: Scope, join: &ast::Join) -> Result<(Rel, Scope)> {
        use ast::JoinOperator as J;
        let (kind, constraint) = match &join.join_operator {
            J::Join(c) | J::Inner(c) => (JoinKind::Inner, c),
            J::Left(c) | J::LeftOuter(c) => (JoinKind::Left, c),
            J::Right(c) | J::RightOuter(c) => (JoinKind::Right, c),
            J::FullOuter(c) => (JoinKind::Full, c),
            J::CrossJoin(_) => (JoinKind::Inner, &ast::JoinConstraint::None),
            J::AsOf {
                match_condition,
                constraint: constraint @ ast::JoinConstraint::On(_),
            } => (super::asof::kind(match_condition)?, constraint),
            J::AsOf { .. } => return Err(Failure::unsupported("an ASOF JOIN without ON")),
            _ => return Err(Failure::unsupported("this kind of join")),
        };
        // What is on the left of a join is in sight of what is LATERAL on its right.
        self.levels.scopes.push(left_scope.clone());
        let right = self.factor(&join.relation);
        self.levels.scopes.pop();
        let (right, right_scope) = right?;
        if matches!(kind, JoinKind::Right | JoinKind::Full) {
            refuse_dependent(&left_scope, &right)?;
        }
        self.note_nullable(kind, &left_scope, &right_scope);
        let mut alias = None;
        let using = match constraint {
            ast::JoinConstraint::Using(list) => {
                let name = |name| schema_and_name(name).map(|(_, name, _)| name);
                let (columns, given) = extension::using(list);
                alias = given.map(name).transpose()?;
                Some(columns.iter().map(name).collect::<Result<Vec<_>>>()?)
            }
            ast::JoinConstraint::Natural => {
                let right: Vec<NamedColumn> = right_scope.star();
                Some(
                    left_scope
                        .star()
                        .into_iter()
                        .map(|c| c.name)
                        .filter(|name| right.iter().any(|c| c.name == *name))
                        .collect(),
                )
            }
            ast::JoinConstraint::UsingAlias(..) => {
                unreachable!("the alias is parsed into the list")
            }
            ast::JoinConstraint::On(_) | ast::JoinConstraint::None => None,
        };
        if let Some(names) = using {
            resolve::note_join(
                &mut self.definition,
                join,
                [&left_scope, &right_scope],
                &names,
            );
            let sides = ((left, left_scope), (right, right_scope));
            let (rel, mut scope) = self.join_using(kind, sides.0, sides.1, (&names, join))?;
            if let Some(alias) = alias {
                scope.name_merged(alias, &names)?;
            }
            return Ok((rel, scope));
        }
        let mut both = left_scope.clone();
        both.append(right_scope);
        let on = match constraint {
            ast::JoinConstraint::On(condition) => {
                self.levels.scopes.push(both.clone());
                let on = self.clause_condition(condition, "JOIN/ON", "JOIN conditions");
                self.levels.scopes.pop();
                on?
            }
            _ => Expr::bool(true),
        };
        if matches!(join.join_operator, J::AsOf { .. }) {
            refuse_dependent(&left_scope, &right)?;
            let (again, _) = self.factor(&join.relation)?;
            super::asof::without_scans(&mut both);
            self.statement.searches.note_closed(&left);
            self.statement.searches.note_closed(&right);
            let rel = asof::join(&mut self.statement, kind, left, (right, again), on)?;
            return Ok((rel, both));
        }
        let rel = Rel::Join {
            kind,
            left: Box::new(left),
            right: Box::new(right),
            on,
        };
        Ok((rel, both))
    }

    fn join_using(
        &mut self,
        kind: JoinKind,
        (left, left_scope): (Rel, Scope),
        (right, right_scope): (Rel, Scope),
        (names, join): (&[String], &ast::Join),
    ) -> Result<(Rel, Scope)> {
        // The position tells whether a user's `=` can be meant. Finding it walks the whole right side.
        let mut site = ast::Ident::new("using");
        if !self.context.catalog.indirect_routines().is_empty() {
            site.span = ast::Spanned::span(&join.relation);
        }
        let site = ast::Expr::Identifier(site);
        if !names.is_empty() {
            resolution::record_join(&mut self.definition, names.len());
        }
        let mut terms = Vec::new();
        let mut merged = Vec::new();
        let mut hidden = Vec::new();
        for (at, name) in names.iter().enumerate() {
            if names[..at].contains(name) {
                let message =
                    format!("column name \"{name}\" appears more than once in USING clause");
                return Err(Failure::new(SqlState::DuplicateColumn, message));
            }
            let l = one_column(&left_scope, name, "left")?;
            let r = one_column(&right_scope, name, "right")?;
            let (le, re) = (self.value_of(&l, false), self.value_of(&r, false));
            terms.push(self.compare_as(
                Use::implied("=", &site),
                CompareOp::Eq,
                le.clone(),
                re.clone(),
            )?);
            hidden.extend([l.id, r.id]);
            self.statement.permissions.names_all([&l, &r]);
            let value = self.merged_value(kind, le, re)?;
            let data_type = value.data_type();
            let id = match value {
                Expr::Column { id, .. } => id,
                computed => {
                    let id = self.column_id();
                    self.statement.columns.merged_values.insert(id, computed);
                    id
                }
            };
            let column = NamedColumn {
                name: name.clone(),
                id,
                data_type,
            };
            merged.push(MergedColumn { column, before: 0 });
        }
        let rel = Rel::Join {
            kind,
            left: Box::new(left),
            right: Box::new(right),
            on: Expr::all(terms),
        };
        let mut scope = left_scope;
        scope.append(right_scope);
        scope.merged.retain(|m| !names.contains(&m.column.name));
        scope.merged.splice(0..0, merged);
        for relation in &mut scope.relations {
            let own = relation.columns.iter().map(|c| c.id);
            relation.merged.extend(own.filter(|id| hidden.contains(id)));
        }
        Ok((rel, scope))
    }

    /// The value of a column of USING, in the common type of both sides.
    fn merged_value(&mut self, kind: JoinKind, left: Expr, right: Expr) -> Result<Expr> {
        if kind == JoinKind::Full {
            let (items, data_type) = self.unified("JOIN/USING", vec![left, right])?;
            return Ok(Expr::Coalesce(items, data_type));
        }
        let (own, other) = match kind {
            JoinKind::Right => (right, left),
            _ => (left, right),
        };
        if document::is_field(&self.statement, &own) || document::is_field(&self.statement, &other)
        {
            return Ok(own);
        }
        let types = [Some(own.data_type()), Some(other.data_type())];
        let common = common_type("JOIN/USING", types)?;
        if plain(own.data_type()) == plain(common) {
            Ok(own)
        } else if kind == JoinKind::Inner && plain(other.data_type()) == plain(common) {
            Ok(other)
        } else {
            self.coerce(own, common)
        }
    }

    fn factor(&mut self, factor: &ast::TableFactor) -> Result<(Rel, Scope)> {
        use ast::TableFactor as F;
        let (mut rel, relation) = match factor {
            F::Table {
                name,
                alias,
                args: None,
                sample: None,
                ..
            } if let Some(temporal) = Temporal::of(factor) => {
                history::table_at(self, name, alias.as_ref(), &temporal)?
            }
            _ if let Some(call) = TableCall::of(factor) => rows_from::call(self, &call)?,
            _ if let Some(rows) = RowsFrom::of(factor) => rows_from::bind(self, &rows)?,
            _ if let Some((query, alias)) = extension::clauses::summarized(factor) => {
                rows_from::summarize(self, query, alias)?
            }
            F::Table {
                name,
                alias,
                version: None,
                ..
            } => {
                let (rel, relation) =
                    self.table_or_only(name, alias.as_ref(), extension::is_only(factor))?;
                match Sample::of(factor) {
                    Some(clause) => (sample::of(self, rel, &relation, &clause)?, relation),
                    None => (rel, relation),
                }
            }
            F::Derived {
                lateral,
                subquery,
                alias,
                sample: None,
            } => {
                let query = if *lateral {
                    self.inner(subquery)?
                } else {
                    self.isolated(|b| b.query(subquery))?
                };
                let columns = query
                    .columns
                    .iter()
                    .map(|(id, c)| NamedColumn {
                        name: c.name.clone(),
                        id: *id,
                        data_type: c.data_type,
                    })
                    .collect();
                let relation = named(String::new(), columns, alias.as_ref())?;
                (query.rel, relation)
            }
            F::NestedJoin {
                table_with_joins,
                alias: None,
            } => return self.joined(table_with_joins),
            F::NestedJoin {
                table_with_joins,
                alias: Some(alias),
            } => self.aliased_join(table_with_joins, alias)?,
            other => {
                return Err(Failure::unsupported(format!("\"{other}\" in FROM")));
            }
        };
        lock::note_name(&mut self.statement, &mut rel, Some(&relation.name));
        if relation.scan.is_none() {
            self.statement.searches.note_derived(&rel);
        }
        let scope = Scope {
            relations: vec![relation],
            merged: Vec::new(),
        };
        Ok((rel, scope))
    }

    /// Binds a join with an alias. It is one relation, which hides the names of those in it.
    fn aliased_join(
        &mut self,
        joined: &ast::TableWithJoins,
        alias: &ast::TableAlias,
    ) -> Result<(Rel, NamedRelation)> {
        let (mut rel, scope) = self.joined(joined)?;
        self.levels.scopes.push(Scope::default());
        let has_distinct_names = self.extend_scope(scope.clone());
        self.levels.scopes.pop();
        has_distinct_names?;
        resolve::note_hidden(&mut self.definition, &scope);
        self.merge_relations(&mut rel, &scope);
        let items = scope
            .star()
            .into_iter()
            .map(|column| (column.name.clone(), self.value_of(&column, false)));
        let query = self.finish_select(rel, items.collect(), Vec::new(), false, None)?;
        let columns = query.columns.into_iter().map(|(id, column)| NamedColumn {
            name: column.name,
            id,
            data_type: column.data_type,
        });
        Ok((
            query.rel,
            named(String::new(), columns.collect(), Some(alias))?,
        ))
    }

    /// Runs `f` with only the enclosing queries in scope. The other items of the current `FROM` clause are hidden.
    pub(super) fn isolated<T>(&mut self, f: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.seeing(self.levels.from_start, f)
    }

    /// Runs `f` with only the outermost `scopes` scopes visible.
    pub(super) fn seeing<T>(
        &mut self,
        scopes: usize,
        f: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let hidden = self.levels.hide(scopes);
        self.levels.push(Nesting::Operand);
        let result = f(self);
        self.levels.pop();
        self.levels.reveal(hidden);
        result
    }

    /// Binds the unreferenced CTEs from position `from` on, so that errors in them are still reported.
    pub(super) fn check_unnamed(&mut self, from: usize) -> Result<()> {
        for at in from..self.levels.ctes.len() {
            if !self.levels.ctes[at].named {
                self.cte(at, None)?;
            }
        }
        Ok(())
    }

    pub(super) fn cte(
        &mut self,
        at: usize,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        let cte = self.levels.ctes[at].clone();
        self.statement.relation_id()?;
        let was_named = std::mem::replace(&mut self.levels.ctes[at].named, true);
        let parts = self.statement.effects.parts.len();
        let mut query = match &cte.body {
            CteBody::Query(query) => {
                let query = query.clone();
                let hidden = self.levels.ctes.split_off(cte.visible);
                let bound = self.seeing(cte.scopes, |b| b.query(&query));
                self.levels.ctes.truncate(cte.visible);
                self.levels.ctes.extend(hidden);
                bound?
            }
            CteBody::Recursive(query) => {
                let visible = cte.visible.min(self.levels.ctes.len());
                let hidden = self.levels.ctes.split_off(visible);
                self.levels.ctes[at].body = CteBody::Unfinished;
                let bound = self.nested(|b| b.seeing(cte.scopes, |b| b.recursive(&cte, query)));
                self.levels.ctes.truncate(visible);
                self.levels.ctes[at].body = cte.body.clone();
                self.levels.ctes.extend(hidden);
                bound?
            }
            CteBody::Unfinished => {
                let name = &cte.name;
                return Err(Failure::new(
                    SqlState::InvalidRecursion,
                    format!(
                        "recursive query \"{name}\" does not have the form non-recursive-term \
                         UNION [ALL] recursive-term"
                    ),
                ));
            }
            CteBody::Part(index) => self.rows_of_part(&cte.name, *index)?,
            CteBody::Working(working) => working.rows(self),
        };
        if self.statement.effects.parts.len() > parts && stands_alone(&mut query.rel) {
            query = self.computed_once(at, query)?;
        } else {
            query = self.reference(at, query, was_named)?;
        }
        lock::note_name(&mut self.statement, &mut query.rel, None);
        for (id, column) in &query.columns {
            self.statement.columns.note_result(*id, column);
        }
        let columns = query
            .columns
            .iter()
            .enumerate()
            .map(|(i, (id, c))| NamedColumn {
                name: cte.columns.get(i).unwrap_or(&c.name).clone(),
                id: *id,
                data_type: c.data_type,
            })
            .collect::<Vec<_>>();
        if cte.columns.len() > columns.len() {
            return Err(too_many_aliases(
                &cte.name,
                columns.len(),
                cte.columns.len(),
            ));
        }
        let mut relation = named(cte.name, columns, alias)?;
        if let CteBody::Working(working) = cte.body {
            relation.system = working.added;
        }
        Ok((query.rel, relation))
    }

    fn recursive(&mut self, cte: &Cte, query: &ast::Query) -> Result<Query> {
        if let Some(plain) = recursive::unwrapped(query) {
            return self.under_with(query.with.as_ref(), false, |binder| {
                binder.recursive(cte, &plain)
            });
        }
        let ast::SetExpr::SetOperation {
            op: ast::SetOperator::Union,
            set_quantifier,
            left,
            right,
        } = &*query.body
        else {
            return self.query(query);
        };
        if query.order_by.is_some() || query.limit_clause.is_some() || query.fetch.is_some() {
            return self.query(query).map_err(|failure| match failure.code() {
                SqlState::InvalidRecursion => {
                    Failure::unsupported("ORDER BY or LIMIT in a recursive query")
                }
                _ => failure,
            });
        }
        let all = matches!(set_quantifier, ast::SetQuantifier::All);
        let mut start = self.set_expr(left, &[])?;
        self.single_columns(&mut start);
        let types = widened_types(&start);
        self.cast_output(&mut start, &types)?;
        let mut names = column_names(&start, &cte.columns);
        let working = format!("{}_{}", cte.name, self.statement.relation_id()?);
        let clauses = recursive::Clauses::of(self, query, &start, &names)?;
        let columns = names
            .iter()
            .zip(&start.columns)
            .map(|((name, data_type), (id, _))| NamedColumn {
                name: name.clone(),
                id: *id,
                data_type: *data_type,
            });
        self.levels.ctes.push(Cte {
            name: cte.name.clone(),
            columns: Vec::new(),
            body: CteBody::Working(Working {
                name: working.clone(),
                columns: columns.collect(),
                added: clauses.added.clone(),
            }),
            visible: self.levels.ctes.len(),
            scopes: self.levels.scopes.len(),
            named: false,
            evaluation: Evaluation::Inlined,
            is_not_materialized: false,
        });
        let with_clauses = self.statement.with_clauses;
        let step = self.set_expr(right, &[]);
        self.levels.ctes.pop();
        let mut step = step?;
        if working_reads(&step.rel, &working, true) == 0 {
            // Not a recursion, though the word RECURSIVE stands before its name.
            return self.query(query);
        }
        self.single_columns(&mut step);
        if step.columns.len() != start.columns.len() {
            return Err(super::select::unequal_columns("UNION"));
        }
        check_recursion(&step.rel, &cte.name, &working)?;
        // A WITH query inside the step is bound wherever it is named, which copies its one reference.
        if self.statement.with_clauses == with_clauses {
            check_references(&step.rel, &cte.name, &working)?;
        }
        check_step_types(&step, &types)?;
        if !all {
            nodedb_expr::function::compare::require_equality(types.iter().copied())?;
        }
        self.cast_output(&mut step, &types)?;
        clauses.add_columns(self, &working, [&mut start, &mut step], &mut names)?;
        self.recursion(working, [start, step], names, all)
    }

    /// Builds the recursion of two terms whose columns have the same types. `all` is set for `UNION ALL`.
    fn recursion(
        &mut self,
        working: String,
        [start, step]: [Query; 2],
        names: Vec<(String, DataType)>,
        all: bool,
    ) -> Result<Query> {
        let columns: Vec<(ColumnId, DataType)> = start
            .columns
            .iter()
            .map(|(_, c)| (self.column_id(), c.data_type))
            .collect();
        let shown = columns
            .iter()
            .zip(names)
            .zip(start.columns.iter().zip(&step.columns))
            .map(
                |(((id, data_type), (name, _)), ((of_first, first), (of_later, later)))| {
                    collation::unite(&mut self.statement, *id, [*of_first, *of_later]);
                    let common = in_common([first.declared(), later.declared()]);
                    let column = ResultColumn::new(name, *data_type, or_plain(common, *data_type));
                    (*id, column)
                },
            )
            .collect();
        let keys = if all {
            Vec::new()
        } else {
            super::equality_key::of_recursion(&self.statement, &columns)?
        };
        Ok(Query {
            rel: Rel::Recursive {
                name: working,
                columns,
                start: Box::new(start.rel),
                step: Box::new(step.rel),
                all,
                keys,
            },
            columns: shown,
        })
    }

    /// Returns tie-breaking sort keys for a single-table query: the table's key columns that are not already in `order`. If
    /// `order` starts with the first key column, the added keys sort in the same direction.
    pub(super) fn key_order(scan: &Scan, order: &[SortKey]) -> Vec<SortKey> {
        let collection = &scan.collection;
        let of_key = |at: &usize| (scan.columns[*at], collection.columns[*at].data_type);
        let columns: Vec<_> = if scan.hints.is_key_hidden {
            scan.tie_columns()
        } else if collection.has_key() {
            collection.key.iter().map(of_key).collect()
        } else {
            vec![(scan.identity[3], DataType::Bytea)]
        };
        let is = |key: &SortKey, wanted: ColumnId| matches!(&key.expr, Expr::Column { id, .. } if *id == wanted);
        let begun = order.first().filter(|first| is(first, columns[0].0));
        let descending = begun.is_some_and(|first| first.descending);
        let rest = columns.into_iter();
        let rest = rest.filter(|(id, _)| !order.iter().any(|key| is(key, *id)));
        rest.map(|(id, data_type)| SortKey {
            expr: Expr::column(id, data_type),
            descending,
            nulls_first: false,
        })
        .collect()
    }
}

/// 42P10 when the right side of a join that keeps its rows refers to the left, as for LATERAL.
fn refuse_dependent(left: &Scope, right: &Rel) -> Result<()> {
    let outer = right.outer_columns();
    let mut relations = left.relations.iter();
    match relations.find(|r| {
        r.columns
            .iter()
            .any(|c| outer.contains(&(c.id, c.data_type)))
    }) {
        None => Ok(()),
        Some(relation) => Err(Failure::new(
            SqlState::InvalidColumnReference,
            format!(
                "invalid reference to FROM-clause entry for table \"{}\"",
                relation.name
            ),
        )
        .with_detail("The combining JOIN type must be INNER or LEFT for a LATERAL reference.")),
    }
}

fn one_column(scope: &Scope, name: &str, side: &str) -> Result<NamedColumn> {
    let all = scope.star();
    let found: Vec<&NamedColumn> = all.iter().filter(|c| c.name == name).collect();
    match found[..] {
        [one] => Ok(one.clone()),
        [] => Err(Failure::new(
            SqlState::UndefinedColumn,
            format!("column \"{name}\" specified in USING clause does not exist in {side} table"),
        )),
        _ => Err(Failure::new(
            SqlState::AmbiguousColumn,
            format!("common column name \"{name}\" appears more than once in {side} table"),
        )),
    }
}

fn too_many_aliases(name: &str, have: usize, given: usize) -> Failure {
    Failure::new(
        SqlState::InvalidColumnReference,
        format!("table \"{name}\" has {have} columns available but {given} columns specified"),
    )
}

/// Creates a named relation, applying the alias and its column names if there is one.
pub(super) fn named(
    name: String,
    mut columns: Vec<NamedColumn>,
    alias: Option<&ast::TableAlias>,
) -> Result<NamedRelation> {
    let name = match alias {
        None => name,
        Some(alias) => {
            let name = fold_case(&alias.name);
            if alias.columns.len() > columns.len() {
                return Err(too_many_aliases(&name, columns.len(), alias.columns.len()));
            }
            for (column, given) in columns.iter_mut().zip(&alias.columns) {
                column.name = fold_case(&given.name);
            }
            name
        }
    };
    Ok(NamedRelation {
        name,
        schema: None,
        columns,
        merged: Vec::new(),
        scan: None,
        view: None,
        scalar: false,
        document: None,
        renamed: Default::default(),
        source: None,
        system: Vec::new(),
    })
}

/// The name and type of each column of a query. The names in `given` replace the first ones.
fn column_names(query: &Query, given: &[String]) -> Vec<(String, DataType)> {
    let columns = query.columns.iter().enumerate();
    columns
        .map(|(at, (_, own))| (given.get(at).unwrap_or(&own.name).clone(), own.data_type))
        .collect()
}

/// The column types of a recursion. The digits of its first rows must not round those of later rounds.
fn widened_types(start: &Query) -> Vec<DataType> {
    let widened = start.columns.iter().map(|(_, c)| match c.data_type {
        DataType::Numeric(_) => DataType::Numeric(None),
        other => other,
    });
    widened.collect()
}

/// Fails with 42804 unless the columns of a recursive step can take the types of the first rows.
fn check_step_types(step: &Query, types: &[DataType]) -> Result<()> {
    let given = super::select::open_types(&step.rel, &step.columns);
    for (from, to) in given.into_iter().zip(types) {
        if let Some(from) = from.filter(|from| !casts_implicitly(*from, *to)) {
            let (to, from) = (to.plain_name(), from.plain_name());
            let message = format!("UNION types {to} and {from} cannot be matched");
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
    }
    Ok(())
}

/// Whether the rows of the round before are read below `rel`.
fn reads_working(rel: &Rel, working: &str) -> bool {
    working_reads(rel, working, false) > 0
}

/// How often they are read.
fn working_reads(rel: &Rel, working: &str, with_subqueries: bool) -> usize {
    let mut found = usize::from(matches!(rel, Rel::Working { name, .. } if name == working));
    for e in rel.expressions().into_iter().filter(|_| with_subqueries) {
        e.visit(&mut |part| {
            if let Expr::Subquery(subquery) = part {
                found += working_reads(&subquery.rel, working, true);
            }
        });
    }
    let below = |input| working_reads(input, working, with_subqueries);
    found + rel.inputs().into_iter().map(below).sum::<usize>()
}

/// A step sees the rows of one round only, so it may read them once and not in a subquery.
fn check_references(step: &Rel, cte: &str, working: &str) -> Result<()> {
    let direct = working_reads(step, working, false);
    let place = match direct {
        _ if working_reads(step, working, true) > direct => "within a subquery",
        2.. => "more than once",
        _ => return Ok(()),
    };
    let message = format!("recursive reference to query \"{cte}\" must not appear {place}");
    Err(Failure::new(SqlState::InvalidRecursion, message))
}

/// Refuses what has no meaning over the rows of one round: an aggregate of them, and a join that
/// makes rows where they have none.
fn check_recursion(step: &Rel, cte: &str, working: &str) -> Result<()> {
    let invalid = |message: String| Err(Failure::new(SqlState::InvalidRecursion, message));
    match step {
        Rel::Aggregate {
            input, aggregates, ..
        } if !aggregates.is_empty() && reads_working(input, working) => {
            return invalid(
                "aggregate functions are not allowed in a recursive query's recursive term"
                    .to_owned(),
            );
        }
        Rel::Join {
            kind, left, right, ..
        } => {
            let makes_left = matches!(kind, JoinKind::Right | JoinKind::Full);
            let makes_right = matches!(kind, JoinKind::Left | JoinKind::Full);
            if makes_left && reads_working(left, working)
                || makes_right && reads_working(right, working)
            {
                return invalid(format!(
                    "recursive reference to query \"{cte}\" must not appear within an outer join"
                ));
            }
        }
        Rel::SetOperation {
            kind: SetKind::Except,
            right,
            ..
        } if reads_working(right, working) => {
            return invalid(format!(
                "recursive reference to query \"{cte}\" must not appear within EXCEPT"
            ));
        }
        _ => {}
    }
    let mut inputs = step.inputs().into_iter();
    inputs.try_for_each(|input| check_recursion(input, cte, working))
}
