//! The text searches of a scan as calls of its index, and the rows that the statistics of a score count (S1).

use std::sync::Arc;

use nodedb_bridge::op::text::Counted;
use nodedb_bridge::op::{Argument, Call, IndexRank, contract};
use nodedb_bridge::plan::SetQuery;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{Extra, Scan};
use nodedb_types::{Failure, Result, Value};

use super::{Sources, prepare_scans};

/// Fills in the values of one execution. Computes a query that folding has left alone because it is long, slow or fails.
pub(super) fn fix_search(extra: &mut Extra, given: &Given<'_>) -> Result<()> {
    if extra.query.constant().is_none() {
        extra.query = Expr::Constant(given.value(&extra.query)?, extra.query.data_type());
    }
    let fold = &mut |mut e: Expr| -> Result<Expr> {
        if let Expr::Subquery(subquery) = &mut e {
            subquery.rel.map_expressions(&mut |e| given.fold_node(e))?;
            return prepare_scans(&mut subquery.rel, given).map(|_| e);
        }
        given.fold_node(e)
    };
    extra.counted = extra
        .counted
        .take()
        .map(|e| e.transform(fold))
        .transpose()?;
    Ok(())
}

/// Builds the call that a text search passes to its index. Fails with 55000 if the index is invalid.
pub(crate) fn extra_call(extra: &Extra) -> Result<Call> {
    if extra.index.state == nodedb_types::schema::IndexState::Invalid {
        return Err(extra.index.invalid());
    }
    let target = match extra.on_column {
        Some(column) => Argument::Column(column),
        None => Argument::Relation,
    };
    let query = extra.query.constant().cloned().unwrap_or(Value::Null);
    Ok(Call {
        name: extra.function.name.to_owned(),
        arguments: vec![target, Argument::Constant(query)],
    })
}

/// Builds the ranking for a text score. Returns `None` if its query is NULL.
pub(crate) fn extra_rank(scan: &Scan, extra: &Extra) -> Result<Option<IndexRank>> {
    let Some(contract) = contract(&extra.index.method) else {
        return Ok(None);
    };
    if !is_countable(scan, extra) {
        return Err(Failure::unsupported(
            "scoring a text search under this row policy",
        ));
    }
    let mut rank = (contract.rank)(&scan.collection, &extra.index, &extra_call(extra)?)?;
    if let Some(IndexRank::Text(rank)) = &mut rank {
        match &extra.partitions {
            None => rank.of = counted_rows(scan, extra)?,
            shared => rank.partitions.clone_from(shared),
        }
    }
    Ok(rank)
}

/// Whether the cores can tell which rows the statistics of a score count.
pub(super) fn is_countable(scan: &Scan, extra: &Extra) -> bool {
    !scan.is_fenced && extra.counted.iter().all(Expr::runs_on_cores)
}

/// Returns the rows that the statistics of a score count, or `None` for all. Scores are as if there were no other rows.
pub(super) fn counted_rows(scan: &Scan, extra: &Extra) -> Result<Option<Counted>> {
    let conditions = scan.allowed.iter().chain(&extra.counted).cloned();
    let terms = Vec::from_iter(conditions.flat_map(Expr::conjuncts));
    if terms.is_empty() {
        return Ok(None);
    }
    let mut sources = Sources::new(scan);
    let set = sources.set_of_all(terms)?;
    let rows = SetQuery::count(scan.collection.id, sources.list, set);
    Ok(Some(Counted(Arc::new(rows))))
}
