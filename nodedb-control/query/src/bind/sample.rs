//! `TABLESAMPLE`. Each row is chosen by itself with the given probability, by both methods.

use nodedb_expr::coercion::is_number;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::clause::{SAMPLE_FRACTION, SAMPLE_POSITION};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Rel;
use nodedb_sql::extension::clauses::Sample;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::name::NamedRelation;
use super::record::call;
use super::{Binder, system_column, type_of};

/// Reduces `rel`, the rows of the table `relation`, to a sample.
pub(super) fn of(
    binder: &mut Binder<'_>,
    rel: Rel,
    relation: &NamedRelation,
    sample: &Sample,
) -> Result<Rel> {
    let Some(scan) = &relation.scan else {
        let message = "TABLESAMPLE clause can only be applied to tables and materialized views";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    };
    let percent = argument(binder, &sample.percent, "TABLESAMPLE")?;
    let position = match &sample.seed {
        None => binder.call("random", Vec::new(), Span::empty())?,
        Some(seed) => {
            let row = system_column::of_scan(binder, scan, system_column::CTID, false)?;
            call(
                &SAMPLE_POSITION,
                vec![row, argument(binder, seed, "REPEATABLE")?],
                DataType::Float8,
            )
        }
    };
    let fraction = call(&SAMPLE_FRACTION, vec![percent], DataType::Float8);
    Ok(Rel::Filter {
        input: Box::new(rel),
        predicate: Expr::Compare(CompareOp::Lt, Box::new(position), Box::new(fraction)),
    })
}

fn argument(binder: &mut Binder<'_>, written: &ast::Expr, clause: &str) -> Result<Expr> {
    let value = binder.beside(written)?;
    if let Some(given) = type_of(&value).filter(|given| !is_number(*given)) {
        let message = format!(
            "argument of {clause} must be a number, not type {}",
            given.plain_name()
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    let value = binder.coerce(value, DataType::Float8)?;
    Ok(super::set::evaluated_once(binder, value))
}
