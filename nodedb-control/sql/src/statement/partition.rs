//! `PARTITION BY`, `PARTITION OF` and the bounds of partitions.

use nodedb_types::partition::{Bound, Limit, Strategy};
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{Expr, Ident, ObjectName, Value};
use sqlparser::parser::Parser;

use super::table::{self, ColumnClause, CreateTable};
use crate::grammar::{Grammar, ParseResult, invalid, is_any};
use crate::print::{Print, Printer, Spaced, Words};

#[derive(Debug, Clone, PartialEq)]
pub struct PartitionBy {
    pub strategy: Strategy,
    pub key: Vec<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct PartitionOf {
    pub parent: ObjectName,
    /// The defaults and constraints that the partition adds to the columns of its parent table.
    pub columns: Vec<(Ident, Vec<ColumnClause>)>,
    pub bound: Bound<Expr>,
}

/// Reads what follows `PARTITION BY`.
pub(super) fn by(parser: &mut Parser) -> ParseResult<PartitionBy> {
    let Some((_, strategy)) = Strategy::ALL
        .into_iter()
        .find(|(word, _)| parser.eat_name(word))
    else {
        let name = crate::name::lowered(&parser.name()?);
        let message = format!("unrecognized partitioning strategy \"{name}\"");
        return Err(Failure::new(SqlState::InvalidParameterValue, message).into());
    };
    let element = |parser: &mut Parser| {
        let element = super::index::element(parser)?;
        if element == super::index::Element::of(element.value.clone()) {
            Ok(element.value)
        } else {
            crate::grammar::unsupported("an operator class in a partition key")
        }
    };
    let key = parser.in_parentheses(|parser| parser.list(element))?;
    Ok(PartitionBy { strategy, key })
}

/// Reads what follows `PARTITION OF`.
pub(super) fn of(parser: &mut Parser, table: &mut CreateTable) -> ParseResult<PartitionOf> {
    Ok(PartitionOf {
        parent: parser.qualified_name()?,
        columns: elements(parser, table)?,
        bound: bound(parser)?,
    })
}

/// Reads the optional list of a table that gets its columns from elsewhere. Adds the constraints to `table`, and returns
/// the clauses of columns.
pub(super) fn elements(
    parser: &mut Parser,
    table: &mut CreateTable,
) -> ParseResult<Vec<(Ident, Vec<ColumnClause>)>> {
    let mut columns = Vec::new();
    let mut element = |parser: &mut Parser| {
        if table::sees_constraint(parser) {
            table.constraints.push(table::constraint(parser)?);
        } else {
            let name = parser.name()?;
            parser.eat("with options");
            let mut clauses = table::clauses(parser, &name)?;
            // As in PostgreSQL, the column keeps its collation.
            clauses.retain(|clause| !matches!(clause, ColumnClause::Collate(_)));
            columns.push((name, clauses));
        }
        Ok(())
    };
    if parser.sees("(") {
        parser.in_parentheses(|parser| parser.list(&mut element))?;
    }
    Ok(columns)
}

/// Parses a partition bound: `DEFAULT` or `FOR VALUES …`.
pub(super) fn bound(parser: &mut Parser) -> ParseResult<Bound<Expr>> {
    if parser.eat("default") {
        return Ok(Bound::Default);
    }
    parser.need("for values")?;
    if parser.eat("in") {
        let is_value = |e: &Expr| !matches!(e, Expr::Value(given) if given.value == Value::Null);
        let item = |parser: &mut Parser| Ok(Some(parser.expr()?).filter(is_value));
        return Ok(Bound::List(
            parser.in_parentheses(|parser| parser.list(item))?,
        ));
    }
    if parser.eat("from") {
        let from = limits(parser)?;
        parser.need("to")?;
        return Ok(Bound::Range(from, limits(parser)?));
    }
    parser.need("with")?;
    let options = table::options(parser)?;
    let number = |name: &str| {
        options
            .iter()
            .find(|(known, _)| known == name)?
            .1
            .parse()
            .ok()
    };
    match (number("modulus"), number("remainder"), options.len()) {
        (Some(modulus), Some(remainder), 2) => Ok(Bound::Hash { modulus, remainder }),
        _ => invalid("a hash partition needs a modulus and a remainder"),
    }
}

fn limits(parser: &mut Parser) -> ParseResult<Vec<Limit<Expr>>> {
    let limit = |parser: &mut Parser| {
        let is_word = is_any(parser.ahead(1), ", )");
        Ok(if is_word && parser.eat("minvalue") {
            Limit::Min
        } else if is_word && parser.eat("maxvalue") {
            Limit::Max
        } else {
            Limit::Value(parser.expr()?)
        })
    };
    parser.in_parentheses(|parser| parser.list(limit))
}

impl Print for PartitionBy {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((self.strategy.name(), " (", &self.key, ")"));
    }
}

impl PartitionOf {
    /// Prints the `PARTITION OF` clause. `constraints` are the table constraints of the new partition.
    pub(super) fn put(&self, constraints: &[table::Constraint], out: &mut Printer<'_>) {
        out.put((" PARTITION OF ", &self.parent));
        put_elements(&self.columns, constraints, out);
        out.put((" ", &self.bound));
    }
}

/// Prints the list that [`elements`] reads, unless it is empty.
pub(super) fn put_elements(
    columns: &[(Ident, Vec<ColumnClause>)],
    constraints: &[table::Constraint],
    out: &mut Printer<'_>,
) {
    let columns = Vec::from_iter(
        columns
            .iter()
            .map(|(name, clauses)| (name, Spaced(clauses))),
    );
    let columns = columns.iter().map(|column| column as &dyn Print);
    let elements: Vec<_> = columns
        .chain(constraints.iter().map(|own| own as _))
        .collect();
    out.put(crate::print::items(" (", &elements, ")"));
}

impl Print for Bound<Expr> {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Bound::Default => out.put("DEFAULT"),
            Bound::List(all) => {
                let item = |item: &Option<Expr>| item.clone().unwrap_or(Expr::value(Value::Null));
                out.put((
                    "FOR VALUES IN (",
                    all.iter().map(item).collect::<Vec<_>>(),
                    ")",
                ));
            }
            Bound::Range(from, to) => out.put(("FOR VALUES FROM (", from, ") TO (", to, ")")),
            Bound::Hash { modulus, remainder } => {
                out.put((
                    "FOR VALUES WITH (modulus ",
                    Words(modulus),
                    ", remainder ",
                    Words(remainder),
                    ")",
                ));
            }
        }
    }
}

impl Print for Limit<Expr> {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Limit::Min => out.put("MINVALUE"),
            Limit::Value(value) => out.put(value),
            Limit::Max => out.put("MAXVALUE"),
        }
    }
}
