//! Analyzes queries, and lays out their clauses.

use nodedb_sql::extension::{self, LockStrength};
use nodedb_types::quote::quoted;
use sqlparser::ast::{self, Expr, GroupByExpr, SelectItem, SetExpr, SetQuantifier};

use super::analyzer::{Analyzer, Columns, EXPRESSION_DEPTH, Scope, name};
use super::cast::{bare, signed_number};
use super::overload::common_type;
use super::tree::{
    Class, Kind, Method, Node, Only, Piece, STEP, clause, joined, size_of_all, text,
};
use super::types::{BOOL, INT8};

/// How the columns of a query are named in its text.
#[derive(Clone, Copy)]
pub(super) struct Naming<'a> {
    /// The names of a view's columns, which replace those of its query.
    pub names: &'a [String],
    /// Whether anything can refer to the names. Otherwise `AS "?column?"` is left out.
    pub is_visible: bool,
}

pub(super) const VISIBLE: Naming<'static> = Naming {
    names: &[],
    is_visible: true,
};

/// For a query whose column names nothing refers to.
pub(super) const HIDDEN: Naming<'static> = Naming {
    names: &[],
    is_visible: false,
};

/// A query whose select list is not printed yet, because a set operation may still give types to its literals.
#[derive(Default)]
pub(super) struct Query {
    pub relations: Vec<(usize, String)>,
    pub before: Vec<Piece>,
    pub columns: Vec<(String, Node)>,
    /// Whether the columns are printed between `before` and `after`. Otherwise only their names and types count.
    pub has_select_list: bool,
    pub after: Vec<Piece>,
    /// Whether it has a clause that needs parentheses in a set operation.
    pub has_clauses: bool,
}

/// Prints an expression in `GROUP BY`, `ORDER BY` or `PARTITION BY`.
pub(super) fn sort_key(node: &Node) -> Vec<Piece> {
    match &*node.kind {
        // A bare number would be read as a position.
        Kind::Constant {
            text: value,
            type_name,
            ..
        } => vec![text(format!("{value}::{type_name}"))],
        Kind::Column(..) => vec![node.shown()],
        Kind::Form(Class::Call, _) => vec![text("("), node.shown(), text(")")],
        Kind::Cast(cast) if cast.method == Method::Function => {
            vec![text("("), node.shown(), text(")")]
        }
        _ => vec![
            Piece::If(Only::Pretty, "("),
            node.shown(),
            Piece::If(Only::Pretty, ")"),
        ],
    }
}

/// Prints the options of a sort key that are not the default.
pub(super) fn direction(key: &ast::OrderByExpr) -> Option<Piece> {
    if let Some(operator) = nodedb_sql::extension::sort_operator(key) {
        let is_first = key.options.nulls_first.unwrap_or(operator.is_descending());
        let nulls = if is_first { "FIRST" } else { "LAST" };
        return Some(text(format!(" USING {} NULLS {nulls}", operator.symbol())));
    }
    let words = match (
        key.options.sort == Some(ast::OrderBySort::Desc),
        key.options.nulls_first,
    ) {
        (false, Some(true)) => " NULLS FIRST",
        (false, _) => "",
        (true, Some(false)) => " DESC NULLS LAST",
        (true, _) => " DESC",
    };
    key.with_fill.is_none().then(|| text(words))
}

pub(super) fn has_clauses(query: &ast::Query) -> bool {
    query.with.is_some()
        || query.order_by.is_some()
        || query.limit_clause.is_some()
        || query.fetch.is_some()
        || !query.locks.is_empty()
}

/// Removes parentheses that enclose no clause.
fn bare_body(mut body: &SetExpr) -> &SetExpr {
    while let SetExpr::Query(inner) = body
        && !has_clauses(inner)
    {
        body = &inner.body;
    }
    body
}

/// The operator of a set operation, and whether it has `ALL`.
fn set_operator(body: &SetExpr) -> Option<(ast::SetOperator, bool)> {
    match bare_body(body) {
        SetExpr::SetOperation {
            op, set_quantifier, ..
        } => Some((*op, *set_quantifier == SetQuantifier::All)),
        _ => None,
    }
}

/// Whether a `SELECT` has only clauses that the analysis knows.
fn is_standard(select: &ast::Select) -> bool {
    select.optimizer_hints.is_empty()
        && select.select_modifiers.is_none()
        && select.top.is_none()
        && select.exclude.is_none()
        && select.into.is_none()
        && select.lateral_views.is_empty()
        && select.prewhere.is_none()
        && select.connect_by.is_empty()
        && select.cluster_by.is_empty()
        && select.distribute_by.is_empty()
        && select.sort_by.is_empty()
        && select.qualify.is_none()
        && select.value_table_mode.is_none()
}

/// Returns the position of the output column that a key names or numbers. The outer `None` is an ambiguous name.
fn output_position(key: &Expr, columns: &[(String, Node)]) -> Option<Option<usize>> {
    if let Some(number) = signed_number(key) {
        let at = number.parse::<usize>().ok()?.checked_sub(1)?;
        return (at < columns.len()).then_some(Some(at));
    }
    let Expr::Identifier(own) = bare(key) else {
        return Some(None);
    };
    let own = name(own)?;
    Some(columns.iter().position(|(label, _)| *label == own))
}

/// What comes before the first word of a statement.
pub(super) const STATEMENT: [Piece; 2] = [Piece::Indent(STEP), Piece::If(Only::Indented, " ")];

impl Analyzer<'_> {
    /// Analyzes a query inside of an expression.
    pub fn subquery(&mut self, query: &ast::Query) -> Option<(Piece, Columns)> {
        self.query(query, HIDDEN)
    }

    /// Returns the text of a query and its columns.
    pub fn query(&mut self, query: &ast::Query, naming: Naming<'_>) -> Option<(Piece, Columns)> {
        let query = self.open_query(query, naming)?;
        self.finished(query, naming)
    }

    pub fn finished(&self, query: Query, naming: Naming<'_>) -> Option<(Piece, Columns)> {
        let (mut columns, mut items) = (Columns::new(), Vec::new());
        for (at, (own, node)) in query.columns.into_iter().enumerate() {
            let (label, node) = (naming.names.get(at).unwrap_or(&own), self.resolved(node)?);
            let is_implied = match &*node.kind {
                // In a select list, `t.*` would stand for the columns of `t`.
                _ if node.is_whole_row() => return None,
                Kind::Column(_, name) => *name == quoted(label),
                _ => !naming.is_visible && label == "?column?",
            };
            let alias = (!is_implied).then(|| text(format!(" AS {}", quoted(label))));
            items.push([node.shown()].into_iter().chain(alias).collect());
            columns.push((own, node.of));
        }
        let mut pieces = query.before;
        pieces.extend(query.has_select_list.then_some(Piece::Items {
            items,
            is_select_list: true,
        }));
        pieces.extend(query.after);
        (size_of_all(&pieces) <= self.size_max)
            .then_some((Piece::Level(query.relations, pieces), columns))
    }

    fn open_query(&mut self, written: &ast::Query, naming: Naming<'_>) -> Option<Query> {
        let is_standard = written.for_clause.is_none()
            && written.settings.is_none()
            && written.format_clause.is_none()
            && written.pipe_operators.is_empty();
        let order = match written.order_by.as_ref().map(|own| &own.kind) {
            _ if !is_standard => return None,
            Some(ast::OrderByKind::Expressions(keys)) => &keys[..],
            Some(ast::OrderByKind::All(_)) => return None,
            None => &[],
        };
        self.nested(EXPRESSION_DEPTH, |own| {
            if let SetExpr::Query(inner) = &*written.body
                && !has_clauses(written)
            {
                return own.open_query(inner, naming);
            }
            let known = own.ctes.len();
            let with = match &written.with {
                Some(with) => own.with(with)?,
                None => Vec::new(),
            };
            let mut query = own.body(bare_body(&written.body), order, naming)?;
            query.before.splice(..0, with);
            query.after.extend(own.limits(written)?);
            let locks = own.locks(written, &query.relations)?;
            query.after.extend(locks);
            query.has_clauses = has_clauses(written);
            own.ctes.truncate(known);
            Some(query)
        })
    }

    fn body(
        &mut self,
        body: &SetExpr,
        order: &[ast::OrderByExpr],
        naming: Naming<'_>,
    ) -> Option<Query> {
        let mut query = match body {
            SetExpr::Select(select) if is_standard(select) => return self.select(select, order),
            SetExpr::Values(values) if order.is_empty() => return self.values(values, naming),
            SetExpr::SetOperation { .. } => self.set_operation(body, naming)?,
            _ => return None,
        };
        let mut keys = Vec::new();
        for key in order {
            let at = output_position(&key.expr, &query.columns)??;
            keys.push(vec![text((at + 1).to_string()), direction(key)?]);
        }
        if !keys.is_empty() {
            query.after = [clause(" ORDER BY ", 1), joined(keys, ", ")].concat();
        }
        Some(query)
    }

    fn with(&mut self, with: &ast::With) -> Option<Vec<Piece>> {
        let first = self.ctes.len();
        for cte in with.cte_tables.iter().filter(|_| with.recursive) {
            self.ctes.push((name(&cte.alias.name)?, None));
        }
        let mut all = Vec::new();
        for (at, cte) in with.cte_tables.iter().enumerate() {
            let (own, aliases) =
                super::from::alias_names(&cte.alias).filter(|_| cte.from.is_none())?;
            let renamed = |columns| super::from::renamed(columns, &aliases);
            // The first branch gives the columns that the recursive one reads.
            if with.recursive
                && cte.query.with.is_none()
                && let SetExpr::SetOperation { left, .. } = bare_body(&cte.query.body)
            {
                let start = self.branch(left, VISIBLE)?;
                self.ctes[first + at].1 = Some(renamed(self.finished(start, VISIBLE)?.1));
            }
            let (query, columns) = self.query(&cte.query, VISIBLE)?;
            let mut head = quoted(&own);
            if !aliases.is_empty() {
                head += &super::from::name_list(aliases.iter());
            }
            if with.recursive {
                self.ctes[first + at].1 = Some(renamed(columns));
            } else {
                self.ctes.push((own, Some(renamed(columns))));
            }
            let materialized = cte.materialized.as_ref().map(|words| format!("{words} "));
            let head = text(format!("{head} AS {}(", materialized.unwrap_or_default()));
            all.push(vec![head, Piece::Line(0), query, Piece::Line(0), text(")")]);
        }
        let word = text(if with.recursive {
            "WITH RECURSIVE "
        } else {
            "WITH "
        });
        let end = vec![
            Piece::Indent(-STEP),
            Piece::Line(0),
            Piece::If(Only::NotIndented, " "),
        ];
        Some([STATEMENT.to_vec(), vec![word], joined(all, ", "), end].concat())
    }

    fn limits(&mut self, query: &ast::Query) -> Option<Vec<Piece>> {
        let (mut limit, offset) = match &query.limit_clause {
            None => (None, None),
            Some(ast::LimitClause::LimitOffset {
                limit,
                offset,
                limit_by,
            }) if limit_by.is_empty() => (limit.clone(), offset.as_ref()),
            Some(_) => return None,
        };
        if let Some(fetch) = &query.fetch {
            let one = || Expr::value(ast::Value::Number("1".to_owned(), false));
            limit = Some(fetch.quantity.clone().unwrap_or_else(one));
        }
        let mut pieces = Vec::new();
        if let Some(offset) = offset {
            pieces.extend(clause(" OFFSET ", 0));
            pieces.push(self.typed(&offset.value, &INT8)?.plain());
        }
        let Some(limit) = limit else {
            return Some(pieces);
        };
        let count = self.expr(&limit)?;
        let is_all = *count.kind == Kind::Literal(None);
        let count = self.coerce(count, &INT8)?.plain();
        pieces.extend(match &query.fetch {
            Some(fetch) if fetch.percent => return None,
            Some(fetch) if fetch.with_ties => [
                clause(" FETCH FIRST ", 0),
                vec![count, text(" ROWS WITH TIES")],
            ]
            .concat(),
            _ if is_all => clause(" LIMIT ALL", 0),
            _ => [clause(" LIMIT ", 0), vec![count]].concat(),
        });
        Some(pieces)
    }

    /// Prints `FOR UPDATE` or its like once for each table that it locks. `relations` are the items of `FROM`.
    fn locks(&self, query: &ast::Query, relations: &[(usize, String)]) -> Option<Vec<Piece>> {
        let (lock, select) = match (&query.locks[..], &*query.body) {
            ([], _) => return Some(Vec::new()),
            ([lock], SetExpr::Select(select)) => (lock, select),
            _ => return None,
        };
        let (strength, named) = extension::row_lock(lock);
        let named = named
            .into_iter()
            .map(name)
            .collect::<Option<Vec<String>>>()?;
        let is_table =
            |own: &ast::TableFactor| matches!(own, ast::TableFactor::Table { args: None, .. });
        let has_only_tables = select.from.iter().all(|item| {
            is_table(&item.relation) && item.joins.iter().all(|join| is_table(&join.relation))
        });
        if named.is_empty() && !(has_only_tables && self.ctes.is_empty()) {
            return None;
        }
        let words = match strength {
            LockStrength::Update => " FOR UPDATE OF",
            LockStrength::NoKeyUpdate => " FOR NO KEY UPDATE OF",
            LockStrength::Share => " FOR SHARE OF",
            LockStrength::KeyShare => " FOR KEY SHARE OF",
        };
        let mut pieces = Vec::new();
        for (id, own) in relations {
            if named.is_empty() || named.contains(own) {
                pieces.extend(clause(words, 0));
                pieces.push(Piece::Alias(*id, None));
                pieces.extend(lock.nonblock.map(|wait| text(format!(" {wait}"))));
            }
        }
        Some(pieces)
    }

    /// Analyzes one side of a set operation.
    fn branch(&mut self, body: &SetExpr, naming: Naming<'_>) -> Option<Query> {
        match bare_body(body) {
            SetExpr::Query(query) => self.open_query(query, naming),
            other => self.nested(1, |own| own.body(other, &[], naming)),
        }
    }

    fn set_operation(&mut self, body: &SetExpr, naming: Naming<'_>) -> Option<Query> {
        let SetExpr::SetOperation {
            left,
            op,
            set_quantifier: SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None,
            right,
        } = body
        else {
            return None;
        };
        let hidden = Naming {
            is_visible: false,
            ..naming
        };
        let (mut first, mut second) = (self.branch(left, naming)?, self.branch(right, hidden)?);
        let mut result = Query::default();
        for ((label, a), (_, b)) in first.columns.iter_mut().zip(&mut second.columns) {
            let common = common_type(&[a.of.clone(), b.of.clone()])?;
            let of = if a.of == b.of && !a.of.is_unknown() {
                a.of.clone()
            } else {
                common
            };
            for node in [a, b].into_iter().filter(|node| node.of.is_unknown()) {
                *node = self.coerce(node.clone(), &of)?;
            }
            result
                .columns
                .push((label.clone(), Node::form(Class::Closed, of, Vec::new())));
        }
        let enclosed = |query: Query, naming| {
            let has_clauses = query.has_clauses;
            let (piece, _) = self.finished(query, naming)?;
            Some(if has_clauses {
                vec![text("("), piece, text(")")]
            } else {
                vec![piece]
            })
        };
        let (first, second) = (enclosed(first, naming)?, enclosed(second, hidden)?);
        let (own, pieces) = (set_operator(body)?, &mut result.before);
        if set_operator(left).is_some_and(|inner| inner != own) {
            pieces.extend([text("("), Piece::Indent(STEP), Piece::Line(0)]);
            pieces.extend(first);
            pieces.extend([Piece::Indent(-STEP), Piece::Line(0), text(") ")]);
        } else {
            pieces.extend(first);
            pieces.extend([Piece::Line(0), Piece::If(Only::NotIndented, " ")]);
        }
        pieces.push(text(format!("{op} {}", if own.1 { "ALL " } else { "" })));
        if set_operator(right).is_some() {
            pieces.extend([text("("), Piece::Indent(STEP), Piece::Line(0)]);
            pieces.extend(second);
            pieces.extend([Piece::Indent(-STEP), Piece::Line(0), text(")")]);
        } else {
            pieces.push(Piece::Line(0));
            pieces.extend(second);
        }
        Some(result)
    }

    fn values(&mut self, values: &ast::Values, naming: Naming<'_>) -> Option<Query> {
        let mut rows: Vec<Vec<Vec<Piece>>> = vec![Vec::new(); values.rows.len()];
        let mut query = Query::default();
        for at in 0..values.rows.first()?.content.len() {
            let items = values.rows.iter().map(|row| row.content.get(at));
            let nodes = self.fields(&items.collect::<Option<Vec<_>>>()?)?;
            let (nodes, of) = self.unified(nodes)?;
            for (row, node) in rows.iter_mut().zip(nodes) {
                row.push(vec![node.plain()]);
            }
            let column = Node::form(Class::Closed, of, Vec::new());
            query.columns.push((format!("column{}", at + 1), column));
        }
        let row = |items| [vec![text("(")], joined(items, ","), vec![text(")")]].concat();
        let rows = joined(rows.into_iter().map(row), ", ");
        query.before = [STATEMENT.to_vec(), vec![text("VALUES ")], rows].concat();
        let mut names = naming.names.iter().zip(&query.columns);
        if names.all(|(name, (own, _))| name == own) {
            return Some(query);
        }
        // Only a select list can give other names to the columns.
        self.scopes.push(Scope::default());
        let columns = query
            .columns
            .iter()
            .map(|(own, node)| (own.clone(), node.of.clone()));
        let id = self.add_relation(
            "*VALUES*".into(),
            None,
            columns.collect(),
            super::types::RECORD,
        )?;
        let relations = self.names();
        let rows = query.before.split_off(STATEMENT.len());
        let end = vec![text(")"), Piece::Alias(id, None)];
        Some(Query {
            relations,
            before: [STATEMENT.to_vec(), vec![text("SELECT")]].concat(),
            columns: self.scopes.pop()?.visible,
            has_select_list: true,
            after: [clause(" FROM (", 2), rows, end].concat(),
            has_clauses: false,
        })
    }

    /// Analyzes the items of `SELECT` or `RETURNING`. A stored definition has no `*`.
    pub fn select_list(&mut self, items: &[SelectItem]) -> Option<Vec<(String, Node)>> {
        let column = |item: &SelectItem| match item {
            SelectItem::UnnamedExpr(e) => {
                Some((self.snapshot.binder.output_name(e), self.expr(e)?))
            }
            SelectItem::ExprWithAlias { expr, alias } => Some((name(alias)?, self.expr(expr)?)),
            _ => None,
        };
        items.iter().map(column).collect()
    }

    fn select(&mut self, select: &ast::Select, order: &[ast::OrderByExpr]) -> Option<Query> {
        self.scopes.push(Scope::default());
        let mut query = Query {
            before: [STATEMENT.to_vec(), vec![text("SELECT")]].concat(),
            has_select_list: true,
            after: self.from(" FROM ", &select.from)?,
            ..Query::default()
        };
        query.columns = self.select_list(&select.projection)?;
        match &select.distinct {
            None | Some(ast::Distinct::All) => {}
            Some(ast::Distinct::Distinct) => {
                query.before.push(text(" DISTINCT"));
                for (_, node) in &mut query.columns {
                    *node = self.resolved(node.clone())?;
                }
            }
            Some(ast::Distinct::On(keys)) => {
                let keys = self.keys(keys, &mut query.columns, false)?;
                query
                    .before
                    .extend([vec![text(" DISTINCT ON (")], keys, vec![text(")")]].concat());
            }
        }
        query.after.extend(self.filter(select.selection.as_ref())?);
        match &select.group_by {
            GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => {
                if !keys.is_empty() {
                    query.after.extend(clause(" GROUP BY ", 1));
                    let keys = self.keys(keys, &mut query.columns, true)?;
                    query.after.extend(keys);
                }
            }
            _ => return None,
        }
        if let Some(condition) = &select.having {
            query.after.extend(clause(" HAVING ", 0));
            query.after.push(self.typed(condition, &BOOL)?.plain());
        }
        for (at, ast::NamedWindowDefinition(own, window)) in select.named_window.iter().enumerate()
        {
            let ast::NamedWindowExpr::WindowSpec(window) = window else {
                return None;
            };
            query.after.extend(if at == 0 {
                clause(" WINDOW ", 1)
            } else {
                vec![text(", ")]
            });
            query.after.push(text(quoted(&name(own)?) + " AS "));
            query.after.extend(self.window(window)?);
        }
        let mut seen = Vec::new();
        for key in order {
            let own = (
                self.key(&key.expr, &mut query.columns, false)?,
                key.options.sort == Some(ast::OrderBySort::Desc),
            );
            if !seen.contains(&own) {
                let before = if seen.is_empty() {
                    clause(" ORDER BY ", 1)
                } else {
                    vec![text(", ")]
                };
                query
                    .after
                    .extend([before, sort_key(&own.0), vec![direction(key)?]].concat());
                seen.push(own);
            }
        }
        query.relations = self.names();
        self.scopes.pop();
        Some(query)
    }

    /// Analyzes a key of `ORDER BY`, `DISTINCT ON` or `GROUP BY`. The name or number of an output column gives that column's
    /// expression. In `GROUP BY`, the name of an input column has priority.
    fn key(&mut self, key: &Expr, columns: &mut [(String, Node)], is_group: bool) -> Option<Node> {
        let visible = &self.scopes.last()?.visible;
        let is_input = |own: &ast::Ident| {
            visible
                .iter()
                .any(|(input, _)| Some(input) == name(own).as_ref())
        };
        let position = match bare(key) {
            Expr::Identifier(own) if is_group && is_input(own) => None,
            _ => output_position(key, columns)?,
        };
        let node = match position {
            Some(at) => {
                columns[at].1 = self.resolved(columns[at].1.clone())?;
                columns[at].1.clone()
            }
            None => self.expr(key).and_then(|own| self.resolved(own))?,
        };
        // A column that is printed without a qualifier must not be taken for another output column.
        let is_captured = |(label, other): &(String, Node)| {
            *other != node
                && matches!(&*node.kind, Kind::Column(None, own) if *own == quoted(label))
        };
        (!columns.iter().any(is_captured)).then_some(node)
    }

    /// Analyzes the keys of `DISTINCT ON` or `GROUP BY`. A key that is repeated counts once.
    fn keys(
        &mut self,
        keys: &[Expr],
        columns: &mut [(String, Node)],
        is_group: bool,
    ) -> Option<Vec<Piece>> {
        let mut all = Vec::new();
        for key in keys {
            let (word, sets) = match key {
                Expr::Rollup(sets) => ("ROLLUP(", sets),
                Expr::Cube(sets) => ("CUBE(", sets),
                Expr::GroupingSets(sets) => ("GROUPING SETS (", sets),
                // `GROUP BY (a, b)` groups by both, so it is not known.
                Expr::Tuple(items) if is_group => {
                    all.push(items.is_empty().then(|| vec![text("()")])?);
                    continue;
                }
                _ => {
                    let own = sort_key(&self.key(key, columns, is_group)?);
                    if !all.contains(&own) {
                        all.push(own);
                    }
                    continue;
                }
            };
            let mut printed = Vec::new();
            for set in sets {
                let own = self.nested(1, |own| own.keys(set, columns, true))?;
                printed.push(match &set[..] {
                    [Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_)] => own,
                    [_] if !matches!(key, Expr::GroupingSets(_)) => own,
                    _ => [vec![text("(")], own, vec![text(")")]].concat(),
                });
            }
            all.push([vec![text(word)], joined(printed, ", "), vec![text(")")]].concat());
        }
        Some(joined(all, ", "))
    }
}
