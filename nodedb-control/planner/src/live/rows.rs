//! A live query that is a filter and a select list over one table, as a test of changed rows.
//!
//! The conditions are evaluated one after the other, each over the rows that the earlier ones have left. Row policies
//! come first, so nothing else is computed for a hidden row (S1).

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::Compiled;
use nodedb_bridge::op::{IndexOp, text};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::rel::{ColumnId, Extra, Query, Scan};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::row::{self, RowView, ValueRef};
use nodedb_types::{DataType, Result, Value, budget};

use crate::access::{Chain, extra_call, plan_chain};
use crate::plan::{Plan, Projection};

/// A full-text search condition of a live query, prepared for testing single rows.
pub(super) struct TextTest {
    pub columns: Vec<usize>,
    pub analyzer: Arc<Analyzer>,
    pub query: Compiled,
}

impl TextTest {
    /// Creates the per-row test for a text search. Returns `None` if `extra` is a score, or if the search query is NULL or
    /// not a constant.
    pub(super) fn new(scan: &Scan, extra: &Extra) -> Result<Option<TextTest>> {
        let op = (text::CONTRACT.predicate)(&scan.collection, &extra.index, &extra_call(extra)?)?;
        let Some(IndexOp::Text(op)) = op else {
            return Ok(None);
        };
        let analyzer = Arc::new(Analyzer::of(&extra.index)?);
        Ok(Some(TextTest {
            columns: extra.index.columns.clone(),
            query: Compiled::new(&op.query, &analyzer)?,
            analyzer,
        }))
    }

    /// NULL if all columns are.
    fn holds(&self, row: &RowView<'_>) -> Result<Value> {
        let (mut texts, mut is_known) = (Vec::new(), false);
        for column in &self.columns {
            let text = match row.column(*column, &DataType::Text(None))? {
                ValueRef::Text(text) => Some(text),
                _ => None,
            };
            is_known |= text.is_some();
            budget::spend(text.map_or(0, str::len));
            texts.push(text.unwrap_or_default());
        }
        let found = self.query.occurrences(&texts, &self.analyzer);
        Ok(is_known.then(|| self.query.holds(&found)).into())
    }
}

/// A column of the batch that expressions are evaluated over.
enum Input {
    Column(usize),
    Text(TextTest),
}

pub struct RowQuery {
    chain: Chain,
    /// The result columns, and then the row's key.
    keyed: Vec<(ColumnId, ResultColumn)>,
    inputs: Vec<Input>,
    /// Of `inputs`, as a batch builder takes them.
    types: Vec<(String, DataType)>,
    /// Over positions of `inputs`.
    conditions: Vec<Expr>,
    shown: Vec<Expr>,
    projection: Projection,
}

/// The rows that passed a live query's filter, out of a list of candidate rows.
pub struct Matches {
    /// The positions, in ascending order, of the rows that passed the live query's filter. They index the list of rows that
    /// was given to `RowQuery::test`.
    pub positions: Vec<usize>,
    /// The rows that passed the live query's filter, with the columns of its select list.
    pub batch: RecordBatch,
}

impl RowQuery {
    /// Creates the row-by-row test of a live query. Returns `None` if the result cannot be computed from each row
    /// independently.
    pub(super) fn new(chain: Chain, query: &Query) -> Result<Option<RowQuery>> {
        let is_filter = chain.order.is_empty() && chain.limit.is_none() && chain.offset == 0;
        if !is_filter || chain.count.is_some() {
            return Ok(None);
        }
        let mut read: Vec<ColumnId> = Vec::new();
        let mut place = |id| {
            Some(
                read.iter()
                    .position(|known| *known == id)
                    .unwrap_or_else(|| {
                        read.push(id);
                        read.len() - 1
                    }),
            )
        };
        let conditions = chain
            .conjuncts
            .iter()
            .map(|e| positioned(e.clone(), &mut place));
        let conditions = conditions.collect::<Result<Vec<_>>>()?;
        let shown = query.columns.iter();
        let shown = shown.map(|(id, c)| positioned(chain.column(*id, c.data_type), &mut place));
        let shown = shown.collect::<Result<Vec<_>>>()?;
        if shown
            .iter()
            .any(|e| e.any(|e| matches!(e, Expr::Access { .. })))
        {
            return Ok(None);
        }
        let (scan, mut inputs, mut types) = (&chain.scan, Vec::new(), Vec::new());
        for id in read {
            let extra = scan.extras.iter().find(|extra| extra.column == id);
            let test = extra.map(|extra| TextTest::new(scan, extra)).transpose()?;
            let (input, data_type) = match (scan.position(id), test.flatten()) {
                (Some(at), _) => (Input::Column(at), scan.collection.columns[at].data_type),
                (None, Some(test)) => (Input::Text(test), DataType::Bool),
                (None, None) => return Ok(None),
            };
            inputs.push(input);
            types.push((String::new(), data_type.unrounded()));
        }
        let [.., key] = scan.identity;
        let key_column = ResultColumn::plain("key".to_owned(), DataType::Bytea);
        let columns = query.columns.iter().map(|(_, c)| c.clone()).collect();
        Ok(Some(RowQuery {
            chain,
            keyed: query
                .columns
                .iter()
                .cloned()
                .chain([(key, key_column)])
                .collect(),
            inputs,
            types,
            conditions,
            projection: Projection::new(columns, shown.clone()),
            shown,
        }))
    }

    /// Plans the query that reads a live query's whole result. Each row gets one extra column with its encoded key, which
    /// identifies the row.
    pub fn plan(&self, environment: &Environment) -> Result<Plan> {
        budget::scope(|| plan_chain(&self.chain, &self.keyed, &Given::new(&[], environment)))
    }

    /// Whether `self` and `other` are certain to produce the same rows. It is used to compare a live query's old plan with
    /// its new one, after the query's names have been resolved again.
    pub fn is_same(&self, other: &RowQuery) -> bool {
        let (mine, theirs) = (&self.chain.scan, &other.chain.scan);
        let same_extra = |(a, b): (&Extra, &Extra)| a.is_equivalent(b);
        let is_builtin = |data_type: &DataType| !data_type.needs_definition();
        let has_user_type = |e: &Expr| e.any(|part| !is_builtin(&part.data_type()));
        Arc::ptr_eq(&mine.collection, &theirs.collection)
            && self.chain.conjuncts == other.chain.conjuncts
            && self.chain.meaning == other.chain.meaning
            && self.shown == other.shown
            && mine.extras.len() == theirs.extras.len()
            && mine.extras.iter().zip(&theirs.extras).all(same_extra)
            // The label of an enum may have been renamed.
            && self.types.iter().all(|(_, data_type)| is_builtin(data_type))
            && !self.shown.iter().chain(&self.conditions).any(has_user_type)
    }

    /// Finds which of the encoded table `rows` belong to the live query's result. If this fails, do not show the error to
    /// the client. It may reveal values of a row that a normal run of the query would never have evaluated.
    pub fn test(&self, rows: &[Arc<[u8]>]) -> Result<Matches> {
        let mut batch = self.batch_of(rows)?;
        let mut positions: Vec<usize> = (0..rows.len()).collect();
        for condition in &self.conditions {
            if positions.is_empty() {
                break;
            }
            let holds = eval::true_only(&eval::holds(condition, &batch)?);
            if holds.true_count() < positions.len() {
                let mut kept = holds.values().iter();
                positions.retain(|_| kept.next() == Some(true));
                batch = filter_record_batch(&batch, &holds).map_err(arrow_failure)?;
            }
        }
        let batch = self.projection.apply(&batch)?;
        Ok(Matches { positions, batch })
    }

    fn batch_of(&self, rows: &[Arc<[u8]>]) -> Result<RecordBatch> {
        let mut builder = BatchBuilder::new(&self.types);
        for stored in rows {
            budget::scan(stored.len());
            let added = self.chain.scan.collection.added.as_deref();
            let stored = added.map_or(std::borrow::Cow::Borrowed(&stored[..]), |added| {
                row::extended(stored, added)
            });
            let row = RowView::new(&stored)?;
            for (at, (input, (_, data_type))) in self.inputs.iter().zip(&self.types).enumerate() {
                match input {
                    Input::Column(column) => builder.push(at, row.column(*column, data_type)?)?,
                    Input::Text(test) => builder.push_value(at, &test.holds(&row)?)?,
                }
            }
            builder.end_row();
        }
        builder.finish()
    }
}
