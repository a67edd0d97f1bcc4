//! The `SEARCH` and `CYCLE` clauses of a recursive query.
//!
//! Each adds columns to both terms. The recursive term computes them from those of the working table.

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{ColumnId, Query, Rel};
use nodedb_sql::extension::clauses::{Cycle, Search};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Span;

use super::Binder;
use super::name::{NamedColumn, fold_case};

/// The field that counts the levels of a breadth-first search.
const DEPTH: &str = "*DEPTH*";

/// Returns the query of a recursive CTE without its own `WITH`, or without one pair of parentheses. Returns `None` if it
/// has neither.
pub(super) fn unwrapped(query: &ast::Query) -> Option<ast::Query> {
    let has_tail = query.order_by.is_some()
        || query.limit_clause.is_some()
        || query.fetch.is_some()
        || !query.locks.is_empty();
    match &*query.body {
        _ if query.with.is_some() => Some(ast::Query {
            with: None,
            ..query.clone()
        }),
        ast::SetExpr::Query(inner) if !has_tail => Some(ast::Query {
            settings: query.settings.clone(),
            ..(**inner).clone()
        }),
        _ => None,
    }
}

/// The working table of a recursion: the rows of the previous round.
#[derive(Clone)]
pub(super) struct Working {
    pub name: String,
    /// The columns of the non-recursive term.
    pub columns: Vec<NamedColumn>,
    /// The columns of `SEARCH` and `CYCLE`. The recursive term can name them, but `*` omits them.
    pub added: Vec<NamedColumn>,
}

impl Working {
    /// Builds a query that reads the working table.
    pub fn rows(&self, binder: &mut Binder<'_>) -> Query {
        let columns = Vec::from_iter(self.columns.iter().map(|own| {
            let declared = super::declared::or_plain(None, own.data_type);
            let id = binder.column_of(&Expr::column(own.id, own.data_type));
            (
                id,
                ResultColumn::new(own.name.clone(), own.data_type, declared),
            )
        }));
        let own = columns.iter().map(|(id, own)| (*id, own.data_type));
        let added = self.added.iter().map(|own| (own.id, own.data_type));
        let rel = Rel::Working {
            name: self.name.clone(),
            columns: own.chain(added).collect(),
        };
        Query { rel, columns }
    }
}

/// The clauses of one query, with the values of the cycle mark.
pub(super) struct Clauses {
    search: Option<Search>,
    cycle: Option<(Cycle, Vec<Expr>)>,
    /// The names of the query's own columns.
    names: Vec<(String, DataType)>,
    /// The columns that the clauses add to the working table.
    pub added: Vec<NamedColumn>,
}

impl Clauses {
    /// Binds the clauses of `query`, whose non-recursive term is `start`.
    pub fn of(
        binder: &mut Binder<'_>,
        query: &ast::Query,
        start: &Query,
        names: &[(String, DataType)],
    ) -> Result<Clauses> {
        let cycle = Cycle::of(query).map(|cycle| marks(binder, &cycle).map(|marks| (cycle, marks)));
        let mut clauses = Clauses {
            search: Search::of(query),
            cycle: cycle.transpose()?,
            names: names.to_vec(),
            added: Vec::new(),
        };
        for (name, e) in clauses.values(binder, start, None)? {
            clauses.added.push(NamedColumn {
                name,
                id: binder.column_id(),
                data_type: e.data_type(),
            });
        }
        Ok(clauses)
    }

    /// Adds the columns of `SEARCH` and `CYCLE` to both terms, and their names to `names`. `working` is the name of the
    /// working table.
    pub fn add_columns(
        &self,
        binder: &mut Binder<'_>,
        working: &str,
        [start, step]: [&mut Query; 2],
        names: &mut Vec<(String, DataType)>,
    ) -> Result<()> {
        if self.added.is_empty() {
            return Ok(());
        }
        let first = self.values(binder, start, None)?;
        let ids = Vec::from_iter(self.added.iter().map(|own| (own.id, own.data_type)));
        let before: Vec<_> = ids.iter().map(|(id, of)| Expr::column(*id, *of)).collect();
        // A row that closes a cycle is returned, but not followed.
        let goes_on = match (&self.cycle, &before[..]) {
            (Some((_, marks)), [.., mark, _]) => {
                Some(binder.compare(CompareOp::NotEq, mark.clone(), marks[0].clone())?)
            }
            _ => None,
        };
        if !carry(&mut step.rel, working, &ids, goes_on.as_ref())? {
            let message = "with a SEARCH or CYCLE clause, the recursive reference must be in the FROM of the right side";
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        let later = self.values(binder, step, Some(&before))?;
        for (name, e) in &first {
            if names.iter().any(|(known, _)| known == name) {
                let message = format!("column name \"{name}\" of SEARCH or CYCLE is already used");
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
            names.push((name.clone(), e.data_type()));
        }
        for (term, values) in [(start, first), (step, later)] {
            let kept = term
                .columns
                .iter()
                .map(|(id, column)| (*id, Expr::column(*id, column.data_type)));
            let mut expressions: Vec<_> = kept.collect();
            for ((name, e), (_, data_type)) in values.into_iter().zip(ids.iter().copied()) {
                let id = binder.column_id();
                expressions.push((id, binder.coerce_exactly(e, data_type)?));
                term.columns
                    .push((id, ResultColumn::plain(name, data_type)));
            }
            let input = Box::new(std::mem::replace(&mut term.rel, super::set::no_columns()));
            term.rel = Rel::Project { input, expressions };
        }
        Ok(())
    }

    /// The added columns of one term. `before` has those of the working table, for the recursive term.
    fn values(
        &self,
        binder: &mut Binder<'_>,
        term: &Query,
        before: Option<&[Expr]>,
    ) -> Result<Vec<(String, Expr)>> {
        let mut values = Vec::new();
        if let Some(search) = &self.search {
            let (fields, before) = (
                self.fields(term, &search.columns, "search")?,
                before.and_then(<[Expr]>::first),
            );
            let value = if search.is_depth_first {
                row_for(binder, fields, before).and_then(|row| extended(binder, before, row))?
            } else {
                let depth = (DEPTH.to_owned(), next_depth(binder, before)?);
                binder.anonymous_row([vec![depth], fields].concat())?
            };
            values.push((fold_case(&search.sequence), value));
        }
        if let Some((cycle, marks)) = &self.cycle {
            let path = before.and_then(<[Expr]>::last);
            let row = row_for(binder, self.fields(term, &cycle.columns, "cycle")?, path)?;
            let mark = match path {
                None => marks[1].clone(),
                Some(path) => {
                    let mut both = [row.clone(), path.clone()];
                    super::collation::equate(&binder.statement, &mut both)?;
                    let [row, path] = both.map(Box::new);
                    Expr::Case {
                        branches: vec![(Expr::InArray(row, path), marks[0].clone())],
                        otherwise: Box::new(marks[1].clone()),
                        data_type: marks[1].data_type(),
                    }
                }
            };
            values.push((fold_case(&cycle.mark), mark));
            values.push((fold_case(&cycle.path), extended(binder, path, row)?));
        }
        Ok(values)
    }

    /// The columns of a term that a clause lists.
    fn fields(&self, term: &Query, listed: &[Ident], clause: &str) -> Result<Vec<(String, Expr)>> {
        let mut fields: Vec<(String, Expr)> = Vec::new();
        for name in listed.iter().map(fold_case) {
            let Some(at) = self.names.iter().position(|(known, _)| *known == name) else {
                let message = format!("{clause} column \"{name}\" not in WITH query column list");
                return Err(Failure::new(SqlState::SyntaxError, message));
            };
            if fields.iter().any(|(known, _)| *known == name) {
                let message = format!("{clause} column \"{name}\" specified more than once");
                return Err(Failure::new(SqlState::DuplicateColumn, message));
            }
            let (id, column) = &term.columns[at];
            fields.push((name, Expr::column(*id, column.data_type)));
        }
        Ok(fields)
    }
}

/// The mark of a row that closes a cycle, and that of other rows.
fn marks(binder: &mut Binder<'_>, cycle: &Cycle) -> Result<Vec<Expr>> {
    let Some(values) = &cycle.values else {
        return Ok(vec![Expr::bool(true), Expr::bool(false)]);
    };
    let values = values
        .iter()
        .map(|e| binder.beside(e))
        .collect::<Result<_>>()?;
    Ok(binder.unified("CYCLE", values)?.0)
}

/// Builds the next row of `path`. It gets the collations of the rows before it.
fn row_for(
    binder: &mut Binder<'_>,
    fields: Vec<(String, Expr)>,
    path: Option<&Expr>,
) -> Result<Expr> {
    let row = binder.anonymous_row(fields)?;
    match path {
        Some(path) => binder.coerce(row, path.data_type().element_or_self()),
        None => Ok(row),
    }
}

fn next_depth(binder: &mut Binder<'_>, before: Option<&Expr>) -> Result<Expr> {
    let bigint = |n| Expr::Constant(Value::Int8(n), DataType::Int8);
    let Some(before) = before else {
        return Ok(bigint(0));
    };
    let depth = binder.row_field(before.clone(), DEPTH)?;
    binder.call("+", vec![depth, bigint(1)], Span::empty())
}

/// The array `path` with `row` at its end.
fn extended(binder: &mut Binder<'_>, path: Option<&Expr>, row: Expr) -> Result<Expr> {
    let row = binder.statement.substitutes.syntax_of(row);
    let last = binder.array(&[row], Span::empty())?;
    match path {
        Some(path) => binder.call("array_cat", vec![path.clone(), last], Span::empty()),
        None => Ok(last),
    }
}

/// Gives the working table the filter `condition`, and passes its columns `added` up to the top of `rel`.
/// Returns false if `rel` does not read the working table.
fn carry(
    rel: &mut Rel,
    working: &str,
    added: &[(ColumnId, DataType)],
    condition: Option<&Expr>,
) -> Result<bool> {
    if let Rel::Working { name, .. } = rel
        && name == working
    {
        if let Some(predicate) = condition.cloned() {
            *rel = Rel::Filter {
                input: Box::new(rel.clone()),
                predicate,
            };
        }
        return Ok(true);
    }
    let mut is_below = false;
    for input in rel.inputs_mut() {
        is_below |= carry(input, working, added, condition)?;
    }
    match rel {
        _ if !is_below => {}
        Rel::Project { expressions, .. } => {
            for (id, of) in added {
                if !expressions.iter().any(|(own, _)| own == id) {
                    expressions.push((*id, Expr::column(*id, *of)));
                }
            }
        }
        Rel::Aggregate { .. }
        | Rel::SetOperation { .. }
        | Rel::Recursive { .. }
        | Rel::Materialized { .. } => {
            return Err(Failure::unsupported(
                "SEARCH or CYCLE with a grouping or a set operation in the recursive term",
            ));
        }
        _ => {}
    }
    Ok(is_below)
}
