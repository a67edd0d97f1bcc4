//! A part of a table's old rows, and the statements that count and delete it.
//!
//! Statements are syntax trees: a fixed template gets its table, its column and its condition. Bounds are parameters.

use std::sync::Arc;

use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Failure, Result, Value};
use sqlparser::ast::{
    self, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Statement,
};

use nodedb_sql::name::written;
use nodedb_sql::parse;

/// The aliases in the templates.
const EXPIRED: &str = "expired";
const REFERRING: &str = "referring";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Below,
    AtMost,
    /// Or NULL.
    Above,
}

/// The rows whose columns are within bounds.
#[derive(Clone)]
pub struct Span {
    table: Arc<Collection>,
    /// The position of the time column.
    time: usize,
    bounds: Vec<(usize, Side, Value)>,
    /// Its deletion leaves out rows that other rows of the same table refer to.
    pub heeds_own_references: bool,
}

impl Span {
    /// All rows that are older than `end`.
    pub fn before(table: Arc<Collection>, time: usize, end: Value) -> Span {
        Span {
            table,
            time,
            bounds: vec![(time, Side::Below, end)],
            heeds_own_references: false,
        }
    }

    /// The rows above a value of a column, and the others.
    pub fn halves(&self, column: usize, pivot: Value) -> [Span; 2] {
        [Side::Above, Side::AtMost].map(|side| {
            let mut half = self.clone();
            half.bounds.retain(|old| (old.0, old.1) != (column, side));
            half.bounds.push((column, side, pivot.clone()));
            half
        })
    }

    pub fn halves_in_time(&self, pivot: Value) -> [Span; 2] {
        self.halves(self.time, pivot)
    }

    /// The parameters of its statements.
    pub fn values(&self) -> Vec<Value> {
        let bounds = self.bounds.iter();
        bounds.map(|(_, _, value)| value.clone()).collect()
    }

    /// The query for the number of its rows, their first time and their last.
    pub fn summary(&self) -> Result<Statement> {
        let template = "SELECT count(c), min(c), max(c) FROM t AS expired";
        self.query(template, self.time)
    }

    /// The query for the values that its rows have in a column, ascending.
    pub fn distinct(&self, column: usize) -> Result<Statement> {
        self.query("SELECT DISTINCT c FROM t AS expired ORDER BY 1", column)
    }

    /// The deletion of those of its rows that none of these foreign keys refers to.
    pub fn deletion(&self, guards: &[(&Arc<Collection>, &Reference)]) -> Result<Statement> {
        let mut terms = self.terms();
        for (of, reference) in guards {
            let pairs = reference.columns.iter().zip(&reference.to_columns);
            let equal = pairs.map(|(from, to)| {
                let to = column(EXPIRED, &self.table, *to);
                binary(column(REFERRING, of, *from), BinaryOperator::Eq, to)
            });
            let any = column(REFERRING, of, reference.columns[0]);
            terms.push(Expr::Exists {
                subquery: select("SELECT c FROM t AS referring", of, &any, equal.collect())?,
                negated: true,
            });
        }
        let mut statement = parse::one("DELETE FROM t AS expired")?;
        let Statement::Delete(delete) = &mut statement else {
            return Err(broken());
        };
        let (ast::FromTable::WithFromKeyword(from) | ast::FromTable::WithoutKeyword(from)) =
            &mut delete.from;
        set_table(from, &self.table)?;
        delete.selection = all(terms);
        Ok(statement)
    }

    fn query(&self, template: &str, at: usize) -> Result<Statement> {
        let shown = column(EXPIRED, &self.table, at);
        select(template, &self.table, &shown, self.terms()).map(Statement::Query)
    }

    fn terms(&self) -> Vec<Expr> {
        let term = |(number, (at, side, _)): (usize, &(usize, Side, Value))| {
            let compare = |operator| {
                let bound = Expr::value(ast::Value::Placeholder(format!("${number}")));
                binary(column(EXPIRED, &self.table, *at), operator, bound)
            };
            match side {
                Side::Below => compare(BinaryOperator::Lt),
                Side::AtMost => compare(BinaryOperator::LtEq),
                // Zone maps understand this form, and no old row is without a time.
                Side::Above if *at == self.time => compare(BinaryOperator::Gt),
                Side::Above => {
                    let at_most = Expr::Nested(Box::new(compare(BinaryOperator::LtEq)));
                    Expr::IsNotTrue(Box::new(at_most))
                }
            }
        };
        (1..).zip(&self.bounds).map(term).collect()
    }
}

/// A query of one table; `shown` takes the place of `c` in the template.
fn select(
    template: &str,
    table: &Collection,
    shown: &Expr,
    terms: Vec<Expr>,
) -> Result<Box<ast::Query>> {
    let Statement::Query(mut query) = parse::one(template)? else {
        return Err(broken());
    };
    let ast::SetExpr::Select(select) = &mut *query.body else {
        return Err(broken());
    };
    set_table(&mut select.from, table)?;
    select.selection = all(terms);
    for item in &mut select.projection {
        match item {
            ast::SelectItem::UnnamedExpr(Expr::Function(ast::Function {
                args: FunctionArguments::List(list),
                ..
            })) => list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(shown.clone()))],
            plain => *plain = ast::SelectItem::UnnamedExpr(shown.clone()),
        }
    }
    Ok(query)
}

fn set_table(from: &mut [ast::TableWithJoins], table: &Collection) -> Result<()> {
    let Some(ast::TableFactor::Table { name, .. }) = from.first_mut().map(|t| &mut t.relation)
    else {
        return Err(broken());
    };
    *name = written(&table.name);
    Ok(())
}

fn column(alias: &str, table: &Collection, at: usize) -> Expr {
    let name = Ident::with_quote('"', &table.columns[at].name);
    Expr::CompoundIdentifier(vec![Ident::new(alias), name])
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    let (left, right) = (Box::new(left), Box::new(right));
    Expr::BinaryOp { left, op, right }
}

fn all(terms: Vec<Expr>) -> Option<Expr> {
    let both = |left, right| binary(left, BinaryOperator::And, right);
    terms.into_iter().reduce(both)
}

fn broken() -> Failure {
    Failure::internal("a template of retention has another shape")
}
