//! SELECT, VALUES, set operations, ORDER BY, LIMIT, and queries used as values.

mod exclude;
mod facet;
mod foreign;
mod fusion;
mod joined_fusion;
mod label;
mod limit;
mod output;
pub(super) mod search;
mod subquery;
pub(super) mod summary;
pub(super) mod why;

pub use label::output_name;

use nodedb_expr::catalog::ResultColumn;

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, ColumnId, OnError, Query, Rel, SetKind, SortKey, Subquery,
    SubqueryKind,
};
use nodedb_expr::user_type::Declared;
use nodedb_sql::extension::clauses::has_row_keys;
use nodedb_types::datatype::RowType;
use nodedb_types::limits::SELECT_LIST_MAX;
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use self::foreign::{refuse_clauses, refuse_select_clauses};
use self::limit::Limits;
use super::aggregate::Grouping;
use super::declared::{declared_of, declared_value, in_common, or_plain};
use super::name::{NamedColumn, Scope, fold_case};
use super::sequence::called_last;
use super::set::{expanded, no_columns};
use super::state::Nesting;
use super::{
    Binder, array, collation, common_type_of, gaps, lock, resolution, resolve, type_of,
    unsized_type, variable,
};

pub(super) use self::limit::with_limit;

/// An item of a select list: its name and its value.
type Item = (String, Expr);

/// What a query does beyond its body.
struct Tail<'q> {
    order: &'q [ast::OrderByExpr],
    limits: &'q Limits,
}

/// For each column of a set operation, the items of its sides that have a `COLLATE` clause. They decide its collation.
fn explicit_items(statement: &super::state::Statement, sides: [&Query; 2]) -> Vec<Vec<Expr>> {
    let of_column = |at: usize| {
        let item =
            |side: &&Query| collation::explicit_item(statement, &side.rel, side.columns[at].0);
        sides.iter().filter_map(item).collect()
    };
    (0..sides[0].columns.len()).map(of_column).collect()
}

impl Binder<'_> {
    /// Binds a complete query. The result's `columns` lists the output columns; its relation may carry additional ones.
    pub(super) fn query(&mut self, query: &ast::Query) -> Result<Query> {
        if !query.locks.is_empty() {
            return lock::locking_subquery(self, query);
        }
        self.query_without_locks(query)
    }

    /// Binds a query, except for its locking clauses.
    pub(super) fn query_without_locks(&mut self, query: &ast::Query) -> Result<Query> {
        refuse_clauses(query)?;
        let into = self.levels.current.into.take();
        self.under_with(query.with.as_ref(), false, |binder| {
            binder.levels.current.into = into.clone();
            let mut bound = binder.without_sets(|binder| binder.query_body(query))?;
            for (id, column) in &mut bound.columns {
                column.collation = collation::common_name(
                    &binder.statement,
                    [&Expr::column(*id, column.data_type)],
                );
            }
            Ok(bound)
        })
    }

    fn query_body(&mut self, query: &ast::Query) -> Result<Query> {
        let into = self.levels.current.into.take();
        let order = order_items(query.order_by.as_ref())?;
        let limits = self.limits(query)?;
        let tail = Tail {
            order,
            limits: &limits,
        };
        let bound = match &*query.body {
            ast::SetExpr::Select(select) => {
                self.levels.current.into = into;
                self.select(select, &tail)?
            }
            ast::SetExpr::Query(inner) if order.is_empty() => {
                self.levels.current.into = into;
                self.query(inner)?
            }
            body => {
                let mut bound = self.set_expr(body, &[])?;
                if !order.is_empty() {
                    let keys = self.order_of_columns(
                        order,
                        &bound,
                        matches!(body, ast::SetExpr::Values(_)),
                    )?;
                    bound.rel = Rel::Sort {
                        input: Box::new(bound.rel),
                        keys,
                    };
                }
                bound
            }
        };
        let bound = self.limited(bound, limits)?;
        Ok(
            if self.statement.calls.sequences || self.statement.calls.routines {
                called_last(bound)
            } else {
                bound
            },
        )
    }

    /// Binds a nested query. It can reference the enclosing queries, but has its own grouping and window state.
    pub(super) fn inner(&mut self, query: &ast::Query) -> Result<Query> {
        self.levels.push(Nesting::Subquery);
        let bound = self.query(query);
        self.levels.pop();
        bound
    }

    pub(super) fn set_expr(
        &mut self,
        body: &ast::SetExpr,
        order: &[ast::OrderByExpr],
    ) -> Result<Query> {
        match body {
            ast::SetExpr::Select(select) => {
                let tail = Tail {
                    order,
                    limits: &Limits::default(),
                };
                let query = self.select(select, &tail)?;
                Ok(exact(query))
            }
            ast::SetExpr::Query(query) => Ok(exact(self.query(query)?)),
            ast::SetExpr::Values(values) => self.values(values),
            ast::SetExpr::SetOperation {
                op,
                set_quantifier,
                left,
                right,
            } => self.nested(|b| b.set_operation(*op, *set_quantifier, left, right)),
            // The parser takes three tokens behind TABLE whatever they are: what is a query was
            // put in SELECT's words before.
            ast::SetExpr::Table(_) => Err(Failure::new(
                SqlState::SyntaxError,
                "syntax error at or near \"TABLE\"",
            )),
            ast::SetExpr::Insert(_)
            | ast::SetExpr::Update(_)
            | ast::SetExpr::Delete(_)
            | ast::SetExpr::Merge(_) => Err(Failure::unsupported("a write inside a query")),
        }
    }

    fn set_operation(
        &mut self,
        op: ast::SetOperator,
        quantifier: ast::SetQuantifier,
        left: &ast::SetExpr,
        right: &ast::SetExpr,
    ) -> Result<Query> {
        let (kind, what) = match op {
            ast::SetOperator::Union => (SetKind::Union, "UNION"),
            ast::SetOperator::Intersect => (SetKind::Intersect, "INTERSECT"),
            ast::SetOperator::Except => (SetKind::Except, "EXCEPT"),
            ast::SetOperator::Minus => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "syntax error at or near \"MINUS\"",
                ));
            }
        };
        let all = match quantifier {
            ast::SetQuantifier::All => true,
            ast::SetQuantifier::Distinct | ast::SetQuantifier::None => false,
            _ => return Err(Failure::unsupported("set operations by name")),
        };
        let mut left = self.set_expr(left, &[])?;
        let mut right = self.set_expr(right, &[])?;
        if left.columns.len() != right.columns.len() {
            return Err(unequal_columns(what));
        }
        self.single_columns(&mut left);
        self.single_columns(&mut right);
        let mut types = self.set_types(
            what,
            &open_types(&left.rel, &left.columns),
            &open_types(&right.rel, &right.columns),
        )?;
        for side in [&left, &right] {
            for ((id, _), data_type) in side.columns.iter().zip(&mut types) {
                if literal_text(&side.rel, *id).is_some() {
                    *data_type = unsized_type(*data_type);
                }
            }
        }
        if !(all && matches!(kind, SetKind::Union)) {
            nodedb_expr::function::compare::require_equality(types.iter().copied())?;
        }
        let explicit = explicit_items(&self.statement, [&left, &right]);
        self.cast_output(&mut left, &types)?;
        self.cast_output(&mut right, &types)?;
        let columns: Vec<(ColumnId, DataType)> =
            types.iter().map(|t| (self.column_id(), *t)).collect();
        let mut shown = Vec::with_capacity(columns.len());
        for ((id, data_type), ((of_left, l), (of_right, r))) in
            columns.iter().zip(left.columns.iter().zip(&right.columns))
        {
            match &explicit[shown.len()][..] {
                [] => collation::unite(&mut self.statement, *id, [*of_left, *of_right]),
                items => collation::inherit(&mut self.statement, *id, items),
            }
            let common = in_common([l.declared(), r.declared()]);
            let column =
                ResultColumn::new(l.name.clone(), *data_type, or_plain(common, *data_type));
            self.statement.columns.note_result(*id, &column);
            shown.push((*id, column));
        }
        let sides = [left.rel, right.rel];
        let rel = super::equality_key::set_operation(self, (kind, all), sides, columns)?;
        Ok(Query {
            rel,
            columns: shown,
        })
    }

    /// Ensures that each output column of a query has a distinct column id, adding a projection if necessary.
    pub(super) fn single_columns(&mut self, query: &mut Query) {
        let ids = query.columns.iter().map(|(id, _)| *id);
        if query.rel.columns().into_iter().map(|(id, _)| id).eq(ids) {
            return;
        }
        let mut expressions = Vec::with_capacity(query.columns.len());
        for (id, column) in &mut query.columns {
            let from = Expr::column(*id, column.data_type);
            *id = self.column_of(&from);
            expressions.push((*id, from));
        }
        let input = Box::new(std::mem::replace(&mut query.rel, no_columns()));
        query.rel = Rel::Project { input, expressions };
    }

    /// Casts a query's output columns to `types`.
    pub(super) fn cast_output(&mut self, query: &mut Query, types: &[DataType]) -> Result<()> {
        if query
            .columns
            .iter()
            .zip(types)
            .all(|((_, c), t)| c.data_type == *t)
        {
            return Ok(());
        }
        // Literals of a bare select list or VALUES take the type as if written so.
        let mut expressions: Vec<(ColumnId, Expr)> = Vec::new();
        for ((id, column), to) in query.columns.iter_mut().zip(types) {
            let source = literal_text(&query.rel, *id);
            let e = match source {
                Some(text) => {
                    let text = Expr::Unknown(Unknown::Text(text, 0));
                    self.coerce(text, *to)?
                }
                None => self.coerce(Expr::column(*id, column.data_type), *to)?,
            };
            let e = match e {
                Expr::Constant(value, _) => Expr::Constant(value, *to),
                other => other,
            };
            if column.data_type != *to {
                column.shown_as = Some(or_plain(None, *to));
            }
            // A text search recognizes an unchanged column by its id.
            let is_unchanged = column.data_type == *to && matches!(e, Expr::Column { .. });
            if !is_unchanged || expressions.iter().any(|(own, _)| own == id) {
                *id = self.column_of(&e);
            }
            column.data_type = *to;
            expressions.push((*id, e));
        }
        let input = std::mem::replace(
            &mut query.rel,
            Rel::Values {
                columns: Vec::new(),
                rows: Vec::new(),
            },
        );
        query.rel = Rel::Project {
            input: Box::new(input),
            expressions,
        };
        Ok(())
    }

    pub(super) fn values(&mut self, values: &ast::Values) -> Result<Query> {
        self.levels.scopes.push(Scope::default());
        let rows = values
            .rows
            .iter()
            .map(|row| self.expanded_list(&row.content));
        let rows = rows.collect::<Result<Vec<_>>>();
        self.levels.scopes.pop();
        let mut rows = rows?;
        let width = rows.first().map_or(0, Vec::len);
        if rows.iter().any(|row| row.len() != width) {
            let message = "VALUES lists must all be the same length";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        let (mut columns, mut shown) = (Vec::new(), Vec::new());
        for i in 0..width {
            let data_type = common_type_of("VALUES", rows.iter().map(|r: &Vec<Expr>| &r[i]))?;
            let id = self.column_id();
            collation::inherit(&mut self.statement, id, rows.iter().map(|row| &row[i]));
            let pairs = values.rows.iter().zip(&rows);
            let common = in_common(pairs.map(|(written, row)| {
                if written.content.len() == width {
                    declared_of(self, &written.content[i], &row[i])
                } else {
                    declared_value(self, &row[i])
                }
            }));
            let column = ResultColumn::new(
                format!("column{}", i + 1),
                data_type,
                or_plain(common, data_type),
            );
            self.statement.columns.note_result(id, &column);
            shown.push((id, column));
            columns.push((id, data_type));
        }
        for row in &mut rows {
            for (e, (_, data_type)) in row.iter_mut().zip(&columns) {
                let taken = std::mem::replace(e, Expr::bool(true));
                *e = self.coerce_exactly(taken, *data_type)?;
            }
        }
        Ok(Query {
            rel: Rel::Values { columns, rows },
            columns: shown,
        })
    }

    fn select(&mut self, select: &ast::Select, tail: &Tail<'_>) -> Result<Query> {
        refuse_select_clauses(select)?;
        self.levels.push(Nesting::Select);
        self.levels.scopes.push(Scope::default());
        let bound = self
            .define_windows(&select.named_window)
            .and_then(|around| {
                let bound = self.select_body(select, tail);
                self.levels.current.named_windows = around;
                bound
            });
        self.levels.scopes.pop();
        let has_unfilled_gaps = self.levels.current.gaps.is_some();
        self.levels.pop();
        match bound {
            Ok(_) if has_unfilled_gaps => Err(super::gaps::not_grouped()),
            _ => bound,
        }
    }

    fn where_clause(&mut self, rows: Rel, condition: Option<&ast::Expr>) -> Result<Rel> {
        let predicate = condition.map(|own| self.clause_condition(own, "WHERE", "WHERE"));
        Ok(match predicate.transpose()? {
            Some(predicate) => Rel::Filter {
                input: Box::new(rows),
                predicate,
            },
            None => rows,
        })
    }

    fn select_body(&mut self, select: &ast::Select, tail: &Tail<'_>) -> Result<Query> {
        let into = self.levels.current.into.take();
        let from = self.from(&select.from)?;
        let sole_scan = match from.as_ref().map(super::mask::below) {
            Some(Rel::Scan(scan)) => Some(scan.clone()),
            _ => None,
        };
        let mut rel = from.unwrap_or(Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        });
        rel = self.where_clause(rel, select.selection.as_ref())?;
        self.levels.current.grouping = Some(Grouping::default());
        self.levels.current.windows = Some(Vec::new());

        self.levels.current.into = into;
        let mut sets = Vec::new();
        let (mut items, mut declared) =
            self.with_sets(&mut sets, |binder| binder.declared_list(&select.projection))?;
        let grouped = self.with_sets(&mut sets, |binder| {
            binder.group_by(&select.group_by, &mut items)
        })?;
        let having = match &select.having {
            Some(e) => {
                let windows = self.levels.current.windows.take();
                let condition = self.clause_condition(e, "HAVING", "HAVING");
                self.levels.current.windows = windows;
                Some(condition?)
            }
            None => None,
        };
        let mut qualify = match &select.qualify {
            Some(e) => Some(self.clause_condition(e, "QUALIFY", "QUALIFY")?),
            None => None,
        };
        let mut on = match &select.distinct {
            Some(ast::Distinct::On(list)) => Some(self.with_sets(&mut sets, |binder| {
                list.iter()
                    .map(|e| Ok(binder.order_expr(e, &items)?.0))
                    .collect::<Result<Vec<_>>>()
            })?),
            _ => None,
        };

        let is_distinct = matches!(select.distinct, Some(ast::Distinct::Distinct)) || on.is_some();
        let mut keys = self.with_sets(&mut sets, |binder| binder.order_keys(tail.order, &items))?;
        self.add_markers(&mut rel);
        if let Some(grouped) = grouped.as_ref().filter(|_| !sets.is_empty()) {
            rel = expanded(rel, super::set::take_calls_of(&mut sets, &grouped.keys));
        }
        let mut windows = self.levels.current.windows.take().unwrap_or_default();
        let aggregates = self.levels.current.grouping.take().unwrap_or_default();
        let is_grouped = grouped.is_some()
            || having.is_some()
            || !aggregates.calls.is_empty()
            || !aggregates.asked.is_empty();
        if is_grouped {
            let above = windows.iter().map(|(id, _)| *id);
            let mut known: Vec<ColumnId> = above.chain(sets.iter().map(|(id, _)| *id)).collect();
            let mut gaps = self.levels.current.gaps.take();
            known.extend(gaps.iter().flat_map(|gaps| gaps.columns()));
            let mut every: Vec<&mut Expr> = items.iter_mut().map(|(_, e)| e).collect();
            let mut having = having;
            every.extend(keys.iter_mut().map(|k| &mut k.expr));
            every.extend(having.iter_mut());
            every.extend(on.iter_mut().flatten());
            every.extend(qualify.iter_mut());
            every.extend(gaps.iter_mut().flat_map(|gaps| gaps.expressions_mut()));
            every.extend(sets.iter_mut().flat_map(|(_, c)| &mut c.arguments));
            for (_, call) in &mut windows {
                every.extend(call.expressions_mut());
            }
            rel = self.aggregate(rel, grouped.unwrap_or_default(), aggregates, every, &known)?;
            if let Some(gaps) = gaps {
                rel = gaps::fill(self, rel, gaps)?;
            }
            if let Some(predicate) = having {
                rel = Rel::Filter {
                    input: Box::new(rel),
                    predicate,
                };
            }
        }
        if !tail.limits.is_some() && keys.is_empty() && sets.is_empty() {
            super::set_config::hoist_items(self, &rel, &mut items)?;
        }
        if self.statement.effects.settings.may_change == Some(true) {
            super::set_config::refuse_late_reads(&items)?;
        }
        let shape = search::Shape {
            has_where: select.selection.is_some(),
            is_plain: !is_grouped && !is_distinct && qualify.is_none() && sets.is_empty(),
            is_distinct,
            limits: tail.limits,
        };
        if has_row_keys(select) && shape.is_plain && windows.is_empty() {
            let hidden = super::cursor::row_keys(&self.levels, &rel);
            declared.extend(hidden.iter().map(|(_, e)| declared_value(self, e)));
            items.extend(hidden);
        }
        rel = search::bind(self, rel, &mut windows, &mut keys, &shape)?;
        rel = super::routine::running::with_windows(&mut self.statement, rel, windows);
        if let Some(predicate) = qualify {
            rel = Rel::Filter {
                input: Box::new(rel),
                predicate,
            };
        }
        let has_sets = !sets.is_empty();
        if let Some(list) = &on {
            output::check_distinct_on(list, &keys)?;
            nodedb_expr::function::compare::require_equality(list.iter().map(Expr::data_type))?;
        }
        // As in PostgreSQL, rows are chosen before they are expanded if the order does not need the sets.
        let is_set = |e: &Expr| e.columns().iter().any(|c| sets.iter().any(|s| s.0 == c.0));
        let chooses_first = has_sets
            && on.as_ref().is_some_and(|on| !on.iter().any(is_set))
            && !keys.is_empty()
            && !keys.iter().any(|key| is_set(&key.expr));
        if chooses_first {
            rel = Rel::Distinct {
                input: Box::new(rel),
                on: on.take(),
                order: keys.clone(),
            };
        }
        let is_distinct = is_distinct && !chooses_first;
        rel = expanded(rel, sets);
        if has_sets && !keys.is_empty() && !is_distinct && !tail.limits.with_ties {
            rel = self.keep_set_order(rel, &mut keys);
        }
        // With ties, no key may be added to the order.
        if tail.limits.is_some()
            && !tail.limits.with_ties
            && !tail.order.is_empty()
            && !has_sets
            && !is_grouped
            && !is_distinct
        {
            search::break_ties(&self.statement, &mut rel, sole_scan.as_ref(), &mut keys);
        }
        self.finish_declared(rel, items, declared, keys, is_distinct, on)
    }

    /// Binds a select list and returns each item's name and expression. Wildcards are expanded, and unknown types are
    /// resolved.
    pub(super) fn select_list(&mut self, items: &[ast::SelectItem]) -> Result<Vec<(String, Expr)>> {
        Ok(self.declared_list(items)?.0)
    }

    /// Like [`Binder::select_list`], but also returns the declared type of each item.
    pub(super) fn declared_list(
        &mut self,
        items: &[ast::SelectItem],
    ) -> Result<(Vec<Item>, Vec<Declared>)> {
        let into = self.levels.current.into.take().unwrap_or_default();
        let (mut list, mut declared) = (Vec::new(), Vec::new());
        for item in items {
            self.select_item(item, &into, &mut list)?;
            if list.len() > SELECT_LIST_MAX {
                let message = format!("target lists can have at most {SELECT_LIST_MAX} entries");
                return Err(Failure::new(SqlState::TooManyColumns, message));
            }
            for (_, bound) in &list[declared.len()..] {
                declared.push(match item {
                    ast::SelectItem::UnnamedExpr(expr)
                    | ast::SelectItem::ExprWithAlias { expr, .. } => declared_of(self, expr, bound),
                    _ => declared_value(self, bound),
                });
            }
        }
        // Named types do not count, so that every table can be read whole.
        let is_anonymous =
            |of: &DataType| matches!(of, DataType::Record(row) if row.is_anonymous());
        let types = list.iter().map(|(_, e)| e.data_type().element_or_self());
        RowType::count_fields(types.filter(is_anonymous))?;
        Ok((list, declared))
    }

    /// Appends what an item of a select list stands for. `into` has the types of the columns that the list is inserted into.
    fn select_item(
        &mut self,
        item: &ast::SelectItem,
        into: &[DataType],
        list: &mut Vec<Item>,
    ) -> Result<()> {
        match item {
            ast::SelectItem::UnnamedExpr(e) if super::record::expanded_row(e).is_some() => {
                list.extend(self.expanded_item(e)?.unwrap_or_default());
            }
            ast::SelectItem::UnnamedExpr(e) => {
                let name = output_name(e);
                let place = into.get(list.len());
                list.push((
                    name,
                    resolve::keeping_label(self, e, |binder| binder.typed_into(e, place))?,
                ));
            }
            ast::SelectItem::ExprWithAlias { expr, alias } => {
                let e = self.typed_into(expr, into.get(list.len()))?;
                list.push((fold_case(alias), e));
            }
            ast::SelectItem::Wildcard(options) => {
                let scope = self.levels.scopes.last().cloned().unwrap_or_default();
                if scope.relations.is_empty() {
                    return Err(Failure::new(
                        SqlState::SyntaxError,
                        "SELECT * with no tables specified is not valid",
                    ));
                }
                let columns = exclude::columns(options, &scope.relations, scope.star())?;
                resolve::note_star(self, options.wildcard_token.0.span, None, &columns);
                resolution::record_star(&mut self.definition, &self.levels, &columns);
                self.statement.permissions.names_all(&columns);
                for c in columns {
                    list.push((c.name.clone(), self.value_of(&c, false)));
                }
            }
            ast::SelectItem::QualifiedWildcard(
                ast::SelectItemQualifiedWildcardKind::ObjectName(name),
                options,
            ) => {
                let (schema, relation, span) = schema_and_name(name)?;
                if let Some(fields) = variable::fields_of(self, schema.as_deref(), &relation)? {
                    list.extend(exclude::fields(options, &relation, fields)?);
                    return Ok(());
                }
                let own = self
                    .levels
                    .scopes
                    .last()
                    .map_or(&[][..], |scope| &scope.relations);
                let called = own
                    .iter()
                    .filter(|r| r.is_called(schema.as_deref(), &relation));
                let called = called.count();
                if called > 1 {
                    let message = format!("table reference \"{relation}\" is ambiguous");
                    let failure = Failure::new(SqlState::AmbiguousAlias, message);
                    return Err(self.at(failure, span));
                }
                let Some(found) = self.relation_in_scope(schema.as_deref(), &relation) else {
                    let row = self.starred_row(name)?;
                    list.extend(exclude::fields(options, &relation, self.row_fields(row)?)?);
                    return Ok(());
                };
                let (found, all) = (found.clone(), found.columns.clone());
                let columns = exclude::columns(options, std::slice::from_ref(&found), all)?;
                for c in &columns {
                    list.push((c.name.clone(), self.value_of(c, called == 0)));
                }
                resolve::note_star(self, options.wildcard_token.0.span, Some(&found), &columns);
                resolution::record_star(&mut self.definition, &self.levels, &columns);
                self.statement.permissions.names_all(&columns);
            }
            other => {
                return Err(Failure::unsupported(format!("the select item \"{other}\"")));
            }
        }
        Ok(())
    }

    fn order_keys(
        &mut self,
        order: &[ast::OrderByExpr],
        items: &[(String, Expr)],
    ) -> Result<Vec<SortKey>> {
        let mut keys = Vec::new();
        for item in order {
            let (expr, _) = self.order_expr(&item.expr, items)?;
            let mut key = sort_key(&self.statement, expr, item)?;
            // As in a ranking by the index, rows without a text come last.
            key.nulls_first &=
                item.options.nulls_first.is_some() || !self.statement.searches.is_score(&key.expr);
            keys.push(key);
        }
        Ok(keys)
    }

    /// An ORDER BY or GROUP BY term: a position, an output name, or an expression.
    fn order_expr(&mut self, e: &ast::Expr, items: &[(String, Expr)]) -> Result<(Expr, bool)> {
        refuse_text_constant(e, "ORDER BY").map_err(|f| self.at(f, e.span()))?;
        if let Some(position) = ordinal(e) {
            let found = usize::try_from(position)
                .ok()
                .and_then(|p| items.get(p.wrapping_sub(1)));
            return match found {
                Some((_, expr)) => Ok((expr.clone(), true)),
                None => Err(self.at(
                    Failure::new(
                        SqlState::InvalidColumnReference,
                        format!("ORDER BY position {position} is not in select list"),
                    ),
                    e.span(),
                )),
            };
        }
        if let ast::Expr::Identifier(ident) = e {
            let name = fold_case(ident);
            let found: Vec<&Expr> = items
                .iter()
                .filter(|(n, _)| *n == name)
                .map(|(_, e)| e)
                .collect();
            if let Some(first) = found.first() {
                if found.iter().any(|other| other != first) {
                    return Err(self.at(
                        Failure::new(
                            SqlState::AmbiguousColumn,
                            format!("ORDER BY \"{name}\" is ambiguous"),
                        ),
                        e.span(),
                    ));
                }
                return Ok(((*first).clone(), true));
            }
        }
        let bound = self.typed(e)?;
        if !nodedb_expr::function::compare::is_ordered(bound.data_type()) {
            return Err(self.at(
                Failure::new(
                    SqlState::UndefinedFunction,
                    format!(
                        "could not identify an ordering operator for type {}",
                        bound.data_type().plain_name()
                    ),
                ),
                e.span(),
            ));
        }
        Ok((bound, false))
    }

    /// ORDER BY above a set operation or VALUES. Only that of VALUES may compute with the output columns.
    fn order_of_columns(
        &mut self,
        order: &[ast::OrderByExpr],
        query: &Query,
        is_values: bool,
    ) -> Result<Vec<SortKey>> {
        let items: Vec<(String, Expr)> = query
            .columns
            .iter()
            .map(|(id, c)| (c.name.clone(), Expr::column(*id, c.data_type)))
            .collect();
        let mut keys = Vec::new();
        for item in order {
            let mut scope = Scope::default();
            if is_values {
                let columns = query.columns.iter().map(|(id, c)| NamedColumn {
                    name: c.name.clone(),
                    id: *id,
                    data_type: c.data_type,
                });
                scope
                    .relations
                    .push(super::from::named(String::new(), columns.collect(), None)?);
            }
            self.levels.scopes.push(scope);
            let bound = self.order_expr(&item.expr, &items);
            self.levels.scopes.pop();
            let (expr, found) = bound?;
            if !found && !is_values {
                return Err(Failure::unsupported(
                    "ORDER BY an expression above UNION, INTERSECT or EXCEPT",
                )
                .with_hint("Use the name or the position of an output column."));
            }
            keys.push(sort_key(&self.statement, expr, item)?);
        }
        collation::collate_keys(&self.statement, &mut keys)?;
        Ok(keys)
    }
}

/// Projects a query to exactly its output columns, in order and with each column id only once.
pub(super) fn exact(query: Query) -> Query {
    if let Rel::Project { expressions, .. } = &query.rel
        && expressions
            .iter()
            .map(|(id, _)| *id)
            .eq(query.columns.iter().map(|(id, _)| *id))
    {
        return query;
    }
    let mut expressions: Vec<(ColumnId, Expr)> = Vec::new();
    for (id, c) in &query.columns {
        if !expressions.iter().any(|(known, _)| known == id) {
            expressions.push((*id, Expr::column(*id, c.data_type)));
        }
    }
    Query {
        rel: Rel::Project {
            input: Box::new(query.rel),
            expressions,
        },
        columns: query.columns,
    }
}

/// Returns the types of a query's output columns, with `None` for an untyped string or NULL literal.
pub(super) fn open_types(rel: &Rel, columns: &[(ColumnId, ResultColumn)]) -> Vec<Option<DataType>> {
    columns
        .iter()
        .map(|(id, c)| match literal_text(rel, *id) {
            Some(_) => None,
            None if is_null_literal(rel, *id) => None,
            None => Some(c.data_type),
        })
        .collect()
}

fn projected(rel: &Rel, id: ColumnId) -> Option<&Expr> {
    match rel {
        Rel::Project { expressions, input } => {
            let (_, e) = expressions.iter().find(|(known, _)| *known == id)?;
            match e {
                Expr::Column { id, .. } => projected(input, *id).or(Some(e)),
                other => Some(other),
            }
        }
        _ => None,
    }
}

pub(super) fn literal_text(rel: &Rel, id: ColumnId) -> Option<String> {
    match projected(rel, id) {
        Some(Expr::Constant(Value::Text(text), DataType::Text(None))) => Some(text.clone()),
        _ => None,
    }
}

fn is_null_literal(rel: &Rel, id: ColumnId) -> bool {
    matches!(
        projected(rel, id),
        Some(Expr::Constant(Value::Null, DataType::Text(None)))
    )
}

pub(super) fn unequal_columns(what: &str) -> Failure {
    Failure::new(
        SqlState::SyntaxError,
        format!("each {what} query must have the same number of columns"),
    )
}

pub(super) fn ordinal(e: &ast::Expr) -> Option<i64> {
    match e {
        ast::Expr::Value(value) => match &value.value {
            ast::Value::Number(text, _) => text.parse().ok(),
            _ => None,
        },
        _ => None,
    }
}

/// Fails with 42601 if a sort or grouping key is a string literal, which would neither order nor group the rows.
pub(super) fn refuse_text_constant(e: &ast::Expr, clause: &str) -> Result<()> {
    match e {
        ast::Expr::Value(v) if matches!(v.value, ast::Value::SingleQuotedString(_)) => {
            let message = format!("non-integer constant in {clause}");
            Err(Failure::new(SqlState::SyntaxError, message))
        }
        _ => Ok(()),
    }
}

pub(super) fn sort_key(
    statement: &super::Statement,
    expr: Expr,
    item: &ast::OrderByExpr,
) -> Result<SortKey> {
    let expr = match nodedb_sql::extension::sort_operator(item) {
        Some(operator) => super::byte_order::sorted_by(statement, expr, operator)?,
        None if item.with_fill.is_some() => return Err(Failure::unsupported("WITH FILL")),
        None => expr,
    };
    nodedb_expr::function::compare::require_comparison(expr.data_type(), "an ordering operator")?;
    let descending = item.options.sort == Some(ast::OrderBySort::Desc);
    Ok(SortKey {
        expr,
        descending,
        nulls_first: item.options.nulls_first.unwrap_or(descending),
    })
}

fn order_items(order: Option<&ast::OrderBy>) -> Result<&[ast::OrderByExpr]> {
    match order {
        None => Ok(&[]),
        Some(ast::OrderBy {
            kind: ast::OrderByKind::Expressions(items),
            interpolate: None,
        }) => Ok(items),
        Some(_) => Err(Failure::unsupported("ORDER BY ALL")),
    }
}
