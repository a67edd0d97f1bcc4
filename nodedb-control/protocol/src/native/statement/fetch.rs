//! The syntax tree of a fetch: a query with one correlated subquery for each relation.
//!
//! ```sql
//! SELECT …, ARRAY(SELECT ndb_native_row(r) FROM (SELECT … FROM books b WHERE b.author = a.id … LIMIT $2) r)
//! FROM authors a … LIMIT $1
//! ```
//!
//! It is an ordinary statement of the session, so it has one snapshot, and the caller's privileges and policies.

use std::sync::{Arc, LazyLock};

use nodedb_sql::sql;
use nodedb_types::role_budget::Limit;
use nodedb_types::schema::Reference;
use nodedb_types::wire::{Fetch, Level, Relation};
use nodedb_types::{Collection, Failure, Result, SqlState};
use sqlparser::ast::{
    BinaryOperator, Expr, FunctionArguments, Query, Select, SelectItem, SetExpr, Statement,
    TableAlias, TableFactor,
};

use super::{Builder, Native, Template, binary, broken, name};
use crate::foreign_key;

static ROWS: Template = LazyLock::new(|| {
    sql!(r#"SELECT ARRAY(SELECT pg_catalog.ndb_native_row("fetched row") FROM (SELECT 1) AS "fetched row")"#)
        .tree()
});

/// Finds a table by the name that a client has sent.
type Tables<'a> = &'a dyn Fn(&str) -> Result<Arc<Collection>>;

/// Fails with 53N01 if the fetch could return more than `rows_returned`. The statement itself counts only the rows of the root.
pub(in crate::native) fn fetch(
    request: Fetch,
    rows_returned: Option<u64>,
    tables: Tables<'_>,
) -> Result<Native> {
    request.check_budget()?;
    let (roots, below) = (
        request.root.query.limit.unwrap_or(0),
        rows_below(&request.root),
    );
    let rows = roots.saturating_mul(below.saturating_add(1));
    if let Some(most) = rows_returned.filter(|most| below > 0 && rows > *most) {
        return Err(Limit::RowsReturned
            .exceeded(most)
            .with_detail(format!("The fetch could return {rows} rows."))
            .with_hint("Lower the limits of its levels."));
    }
    let mut build = Builder::default();
    let root = tables(&request.root.query.collection)?;
    let query = build.level(request.root, &root, 0, tables)?;
    build.finish(Statement::Query(query))
}

/// Returns the most rows that are nested in one row of a level. A referenced row does not count, as it would not in a join.
fn rows_below(level: &Level) -> u64 {
    let rows = |relation: &Relation| {
        let below = rows_below(&relation.level);
        match relation.level.query.limit.filter(|_| relation.is_many) {
            Some(limit) => limit.saturating_mul(below.saturating_add(1)),
            None => below,
        }
    };
    level
        .relations
        .iter()
        .map(rows)
        .fold(0, u64::saturating_add)
}

/// What the table of a level is called in the statement.
fn alias_at(depth: u32) -> String {
    format!("level {depth}")
}

fn select_of(query: &mut Query) -> Result<&mut Select> {
    match query.body.as_mut() {
        SetExpr::Select(select) => Ok(select),
        _ => Err(broken()),
    }
}

fn table_of(query: &mut Query) -> Result<&mut TableFactor> {
    let first = select_of(query)?.from.first_mut();
    first.map(|from| &mut from.relation).ok_or_else(broken)
}

/// The foreign key of `from` that refers to `to`.
fn foreign_key<'c>(
    from: &'c Collection,
    to: &Collection,
    via: Option<&str>,
) -> Result<&'c Reference> {
    let is_named = |key: &Reference, via: &str| {
        key.name == via || key.columns.iter().any(|at| from.columns[*at].name == via)
    };
    let keys = foreign_key::between(from, to);
    let mut keys = keys.filter(|key| via.is_none_or(|via| is_named(key, via)));
    let (from, to) = (&from.name, &to.name);
    match (keys.next(), keys.next()) {
        (Some(key), None) => Ok(key),
        (None, _) => {
            let named = via.map_or_else(String::new, |via| format!(" \"{via}\""));
            let message = format!("\"{from}\" has no foreign key{named} that refers to \"{to}\"");
            Err(Failure::new(SqlState::UndefinedObject, message))
        }
        (Some(_), Some(_)) => Err(Failure::new(
            SqlState::AmbiguousColumn,
            format!("\"{from}\" has several foreign keys that refer to \"{to}\""),
        )
        .with_hint("Name the foreign key or its column.")),
    }
}

/// The equalities between the rows of a relation and the row of the level above it.
fn links(
    relation: &Relation,
    (above, own): (&Collection, &Collection),
    depth: u32,
) -> Result<Vec<Expr>> {
    let via = relation.via.as_deref();
    let key = if relation.is_many {
        foreign_key(own, above, via)?
    } else {
        foreign_key(above, own, via)?
    };
    let column = |table: &Collection, depth, at: usize| {
        Expr::CompoundIdentifier(vec![name(&alias_at(depth)), name(&table.columns[at].name)])
    };
    let pairs = foreign_key::pairs(key, relation.is_many);
    let equal = |(a, b)| {
        let (a, b) = (column(own, depth, a), column(above, depth - 1, b));
        binary(a, BinaryOperator::Eq, b)
    };
    Ok(pairs.map(equal).collect())
}

/// The array of a query's rows.
fn array_of(rows: Box<Query>) -> Result<Expr> {
    let Statement::Query(mut template) = ROWS.clone()? else {
        return Err(broken());
    };
    let Some(SelectItem::UnnamedExpr(Expr::Function(mut array))) =
        select_of(&mut template)?.projection.pop()
    else {
        return Err(broken());
    };
    let FunctionArguments::Subquery(encoded) = &mut array.args else {
        return Err(broken());
    };
    let TableFactor::Derived { subquery, .. } = table_of(encoded)? else {
        return Err(broken());
    };
    *subquery = rows;
    Ok(Expr::Function(array))
}

impl Builder {
    fn level(
        &mut self,
        level: Level,
        table: &Collection,
        depth: u32,
        tables: Tables<'_>,
    ) -> Result<Box<Query>> {
        if level.query.is_search() || level.query.count {
            return Err(Failure::unsupported(
                "fusion, computed columns, an accuracy or a count in a fetch",
            ));
        }
        self.alias = Some(alias_at(depth));
        let Statement::Query(mut query) = self.query(table, level.query)? else {
            return Err(broken());
        };
        let TableFactor::Table { alias, .. } = table_of(&mut query)? else {
            return Err(broken());
        };
        *alias = Some(TableAlias {
            explicit: true,
            name: name(&alias_at(depth)),
            columns: Vec::new(),
            at: None,
        });
        for relation in level.relations {
            let related = tables(&relation.level.query.collection)?;
            let links = links(&relation, (table, &related), depth + 1)?;
            let mut rows = self.level(relation.level, &related, depth + 1, tables)?;
            let filter = &mut select_of(&mut rows)?.selection;
            let own = filter.take().map(|own| Expr::Nested(Box::new(own)));
            let terms = links.into_iter().chain(own);
            *filter = terms.reduce(|a, b| binary(a, BinaryOperator::And, b));
            select_of(&mut query)?
                .projection
                .push(SelectItem::ExprWithAlias {
                    expr: array_of(rows)?,
                    alias: name(&relation.name),
                });
        }
        Ok(query)
    }
}
