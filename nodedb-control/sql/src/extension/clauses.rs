//! The carriers of `SEARCH`, `CYCLE`, `TABLESAMPLE`, `ROWS FROM`, `SUMMARIZE`, `GROUP BY DISTINCT` and `WHERE CURRENT OF`.

use sqlparser::ast::{
    self, Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, TableAlias, TableFactor,
};

use super::Tag;

/// The modifier that stands for `DISTINCT` after `GROUP BY`.
pub const DISTINCT_SETS: ast::GroupByWithModifier = ast::GroupByWithModifier::Totals;

/// `SEARCH {DEPTH | BREADTH} FIRST BY columns SET sequence`.
pub struct Search {
    pub is_depth_first: bool,
    pub columns: Vec<Ident>,
    pub sequence: Ident,
}

/// `CYCLE columns SET mark [TO found DEFAULT other] USING path`.
pub struct Cycle {
    pub columns: Vec<Ident>,
    pub mark: Ident,
    /// The values of the mark for a row that closes a cycle, and for other rows.
    pub values: Option<[Expr; 2]>,
    pub path: Ident,
}

fn add_clause(
    query: &mut ast::Query,
    tag: Tag,
    names: impl Iterator<Item = Ident>,
    values: Vec<Expr>,
) {
    let names = Expr::Tuple(names.map(Expr::Identifier).collect());
    let value = Expr::Tuple([vec![names], values].concat());
    let setting = ast::Setting {
        key: tag.ident(),
        value,
    };
    query.settings.get_or_insert_default().push(setting);
}

/// Returns the names and the values that [`add_clause`] has stored.
fn clause(query: &ast::Query, tag: Tag) -> Option<(Vec<Ident>, &[Expr])> {
    let setting = query
        .settings
        .iter()
        .flatten()
        .find(|own| tag.is(&own.key))?;
    let Expr::Tuple(parts) = &setting.value else {
        return None;
    };
    let (Expr::Tuple(names), values) = parts.split_first()? else {
        return None;
    };
    let names = names.iter().filter_map(|name| match name {
        Expr::Identifier(name) => Some(name.clone()),
        _ => None,
    });
    Some((names.collect(), values))
}

impl Search {
    pub(crate) fn add_to(self, query: &mut ast::Query) {
        let values = Vec::from_iter(self.is_depth_first.then(|| Tag::Search.expr()));
        add_clause(
            query,
            Tag::Search,
            self.columns.into_iter().chain([self.sequence]),
            values,
        );
    }

    /// Returns the `SEARCH` clause of a `WITH` query.
    pub fn of(query: &ast::Query) -> Option<Search> {
        let (mut columns, values) = clause(query, Tag::Search)?;
        Some(Search {
            is_depth_first: !values.is_empty(),
            sequence: columns.pop()?,
            columns,
        })
    }
}

impl Cycle {
    pub(crate) fn add_to(self, query: &mut ast::Query) {
        let names = self.columns.into_iter().chain([self.mark, self.path]);
        add_clause(
            query,
            Tag::Cycle,
            names,
            self.values.into_iter().flatten().collect(),
        );
    }

    /// Returns the `CYCLE` clause of a `WITH` query.
    pub fn of(query: &ast::Query) -> Option<Cycle> {
        let (mut columns, values) = clause(query, Tag::Cycle)?;
        let (path, mark) = (columns.pop()?, columns.pop()?);
        Some(Cycle {
            columns,
            mark,
            values: values.to_vec().try_into().ok(),
            path,
        })
    }
}

/// `TABLESAMPLE {SYSTEM | BERNOULLI} (percent) [REPEATABLE (seed)]`.
pub struct Sample {
    pub is_system: bool,
    pub percent: Expr,
    pub seed: Option<Expr>,
}

impl Sample {
    /// sqlparser's seed is a literal, so ours is kept as the offset.
    pub(crate) fn node(self) -> ast::TableSampleKind {
        ast::TableSampleKind::AfterTableAlias(Box::new(ast::TableSample {
            modifier: ast::TableSampleModifier::TableSample,
            name: self.is_system.then_some(ast::TableSampleMethod::System),
            quantity: Some(ast::TableSampleQuantity {
                parenthesized: true,
                value: self.percent,
                unit: None,
            }),
            seed: None,
            bucket: None,
            offset: self.seed,
        }))
    }

    /// Returns the `TABLESAMPLE` clause of a table in `FROM`.
    pub fn of(factor: &TableFactor) -> Option<Sample> {
        let TableFactor::Table {
            sample: Some(ast::TableSampleKind::AfterTableAlias(node)),
            ..
        } = factor
        else {
            return None;
        };
        Some(Sample {
            is_system: node.name.is_some(),
            percent: node.quantity.as_ref()?.value.clone(),
            seed: node.offset.clone(),
        })
    }
}

/// A call in `FROM`.
pub struct TableCall<'a> {
    pub name: &'a ObjectName,
    pub arguments: &'a [FunctionArg],
    pub with_ordinality: bool,
    pub alias: Option<&'a TableAlias>,
}

impl TableCall<'_> {
    /// Returns the parts of an item of `FROM` if it is a call, with or without `LATERAL`.
    pub fn of(factor: &TableFactor) -> Option<TableCall<'_>> {
        match factor {
            TableFactor::Function {
                name,
                args,
                with_ordinality,
                alias,
                ..
            }
            | TableFactor::Table {
                name,
                args: Some(ast::TableFunctionArgs { args, .. }),
                with_ordinality,
                alias,
                ..
            } => Some(TableCall {
                name,
                arguments: args,
                with_ordinality: *with_ordinality,
                alias: alias.as_ref(),
            }),
            _ => None,
        }
    }

    /// Returns the expression if the call has a syntax of its own, as `CAST(…)` and `current_date` do.
    pub fn special(&self) -> Option<&Expr> {
        match self.arguments {
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(e))]
                if Tag::SpecialCall.is_name(self.name) =>
            {
                Some(e)
            }
            _ => None,
        }
    }
}

pub(crate) fn special_call_node(e: Expr) -> (ObjectName, Vec<FunctionArg>) {
    (
        Tag::SpecialCall.ident().into(),
        vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(e))],
    )
}

/// `ROWS FROM (calls) [WITH ORDINALITY] [alias]`.
pub struct RowsFrom<'a> {
    /// The alias of a call is its column definition list.
    pub calls: Vec<TableCall<'a>>,
    pub with_ordinality: bool,
    pub alias: Option<&'a TableAlias>,
}

/// `ROWS FROM` is carried as a join of a tag with its functions.
pub(crate) fn rows_from_node(
    functions: Vec<TableFactor>,
    with_ordinality: bool,
    alias: Option<TableAlias>,
) -> TableFactor {
    let relation = TableFactor::Function {
        lateral: false,
        name: Tag::RowsFrom.ident().into(),
        args: Vec::new(),
        with_ordinality,
        alias: None,
    };
    let joins = functions.into_iter().map(|relation| ast::Join {
        relation,
        global: false,
        join_operator: ast::JoinOperator::CrossJoin(ast::JoinConstraint::None),
    });
    let table_with_joins = Box::new(ast::TableWithJoins {
        relation,
        joins: joins.collect(),
    });
    TableFactor::NestedJoin {
        table_with_joins,
        alias,
    }
}

impl RowsFrom<'_> {
    /// Returns the parts of an item of `FROM` if it is `ROWS FROM`.
    pub fn of(factor: &TableFactor) -> Option<RowsFrom<'_>> {
        let TableFactor::NestedJoin {
            table_with_joins: joined,
            alias,
        } = factor
        else {
            return None;
        };
        let tag =
            TableCall::of(&joined.relation).filter(|call| Tag::RowsFrom.is_name(call.name))?;
        let calls = joined
            .joins
            .iter()
            .filter_map(|join| TableCall::of(&join.relation));
        Some(RowsFrom {
            calls: calls.collect(),
            with_ordinality: tag.with_ordinality,
            alias: alias.as_ref(),
        })
    }
}

/// Builds the item `(SUMMARIZE subquery) alias` of `FROM`.
pub(crate) fn summary_node(subquery: Box<ast::Query>, alias: Option<TableAlias>) -> TableFactor {
    let tag = Sample {
        is_system: false,
        percent: Tag::Summarize.expr(),
        seed: None,
    };
    TableFactor::Derived {
        lateral: false,
        subquery,
        alias,
        sample: Some(tag.node()),
    }
}

/// Returns the query and the alias of an item of `FROM` if it is `(SUMMARIZE query) alias`.
pub fn summarized(factor: &TableFactor) -> Option<(&ast::Query, Option<&TableAlias>)> {
    let TableFactor::Derived {
        subquery,
        alias,
        sample: Some(ast::TableSampleKind::AfterTableAlias(node)),
        ..
    } = factor
    else {
        return None;
    };
    let is_tagged = Tag::Summarize.is_expr(&node.quantity.as_ref()?.value);
    is_tagged.then_some((&**subquery, alias.as_ref()))
}

pub(crate) fn current_of_node(cursor: Ident) -> Expr {
    Expr::Tuple(vec![Tag::CurrentOf.expr(), Expr::Identifier(cursor)])
}

/// Returns the name of the cursor if the condition of an `UPDATE` or a `DELETE` is `CURRENT OF cursor`.
pub fn current_of(condition: &Expr) -> Option<&Ident> {
    match condition {
        Expr::Tuple(pair) => match &pair[..] {
            [tag, Expr::Identifier(cursor)] if Tag::CurrentOf.is_expr(tag) => Some(cursor),
            _ => None,
        },
        _ => None,
    }
}

/// Returns a copy of a cursor's query that also asks for the keys of its rows, which `WHERE CURRENT OF` needs. Returns
/// `None` unless the query is a `SELECT` that locks rows or reads one table. No text gives such a query, so its plan must
/// not be cached by its text.
pub fn with_row_keys(statement: &ast::Statement) -> Option<ast::Statement> {
    let ast::Statement::Query(query) = statement else {
        return None;
    };
    let mut query = query.clone();
    let ast::SetExpr::Select(select) = &mut *query.body else {
        return None;
    };
    let is_one_table = matches!(&select.from[..], [one]
        if one.joins.is_empty() && matches!(one.relation, TableFactor::Table { args: None, version: None, .. }));
    select.top_before_distinct = true;
    (is_one_table || !query.locks.is_empty()).then_some(ast::Statement::Query(query))
}

/// Whether this is the `SELECT` of a query that [`with_row_keys`] has returned.
pub fn has_row_keys(select: &ast::Select) -> bool {
    select.top_before_distinct
}
