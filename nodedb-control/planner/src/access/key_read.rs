//! Reads of one row by its key, planned once.
//!
//! `SELECT columns FROM collection WHERE key = $1` is the statement that clients run most, and
//! planning it would cost more than reading the row. What such a plan consists of besides the key's
//! value is the same for every run, so it is worked out when the statement is bound. What does not
//! have exactly this form is planned by the rules in general, which give the same plan for it.

use std::sync::Arc;

use nodedb_bridge::plan::{Get, GetRow, OutputColumn};
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::simple::is_same_in_arrow;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Query, Scan};
use nodedb_expr::size::encoded::may_expand;
use nodedb_types::{Collection, DataType, Result, Value, key};

use super::{bare_column, chain_of, output_positions, within};
use crate::plan::{GetPlan, Projection, shard_of};

/// The longest `char(n)` of a point select. Its padding is not charged to the statement's memory.
const PADDED_LENGTH_MAX: u32 = 512;

/// A reusable plan for reading one row by primary key. Only the key's value is supplied at execution.
pub struct KeyRead {
    collection: Arc<Collection>,
    key: FixedKey,
    output: Arc<[OutputColumn]>,
    projection: Arc<Projection>,
    /// Positions of the columns shown; `None` when not every one is the row's own value.
    shown: Option<Arc<[usize]>>,
}

/// A complete primary key, given as one parameter or constant for each key column, with the column's type.
pub struct FixedKey(Vec<(Expr, DataType)>);

impl FixedKey {
    /// Extracts the primary key from conditions of the form `a = $1 AND b = 2`. Returns `None` unless `conjuncts` gives one
    /// value for every key column and contains no other condition.
    pub fn of(scan: &Scan, conjuncts: &[Expr]) -> Option<FixedKey> {
        let collection = &scan.collection;
        if !collection.has_key() || collection.is_cold() || conjuncts.len() != collection.key.len()
        {
            return None;
        }
        let given = |position: &usize| {
            let column = Some(scan.columns[*position]);
            let value = conjuncts.iter().find_map(|e| match e {
                Expr::Compare(CompareOp::Eq, l, r) if bare_column(l) == column => Some(&**r),
                Expr::Compare(CompareOp::Eq, l, r) if bare_column(r) == column => Some(&**l),
                _ => None,
            })?;
            let value = value.without_widening();
            let is_fixed = matches!(value, Expr::Parameter(..) | Expr::Constant(..));
            is_fixed.then(|| (value.clone(), collection.columns[*position].data_type))
        };
        collection
            .key
            .iter()
            .map(given)
            .collect::<Option<_>>()
            .map(FixedKey)
    }

    /// Returns the encoded primary key, with `parameters` filled in for `$1`, `$2` and so on. Returns `None` if a value is
    /// missing or has no equivalent in its key column's type. The caller then plans the query in the ordinary way.
    pub fn bytes(&self, parameters: &[Value]) -> Result<Option<Box<[u8]>>> {
        let mut key = Vec::new();
        for (given, column_type) in &self.0 {
            let value = match given {
                Expr::Parameter(index, data_type) => match parameters.get(*index) {
                    Some(value) => value.clone().coerce(data_type)?,
                    None => return Ok(None),
                },
                Expr::Constant(value, _) => value.clone(),
                _ => return Ok(None),
            };
            let Some(Some(value)) = within(&value, column_type) else {
                return Ok(None);
            };
            push_key(&mut key, &value)?;
        }
        key::check_length(&key)?;
        Ok(Some(key.into_boxed_slice()))
    }
}

impl KeyRead {
    /// Recognizes a query that reads one row by primary key for any parameter values. Returns `None` for other queries.
    pub fn of(query: &Query) -> Option<KeyRead> {
        let chain = chain_of(&query.rel)?;
        let scan = &chain.scan;
        let plain = chain.count.is_none()
            && chain.limit != Some(0)
            && chain.offset == 0
            && scan.extras.is_empty();
        let key = FixedKey::of(scan, &chain.conjuncts).filter(|_| plain)?;
        let mut output = Vec::new();
        let mut positions = Vec::with_capacity(query.columns.len());
        let mut expressions = Vec::with_capacity(query.columns.len());
        for (id, shown) in &query.columns {
            let e = chain.column(*id, shown.data_type);
            let Expr::Column {
                id, outer: false, ..
            } = &e
            else {
                return None;
            };
            positions.push(scan.position(*id).filter(|position| {
                let data_type = &scan.collection.columns[*position].data_type.unrounded();
                *data_type == shown.data_type
                    && !may_expand(*data_type)
                    && (is_same_in_arrow(data_type)
                        || matches!(data_type, DataType::Char(..=PADDED_LENGTH_MAX)))
            }));
            expressions.push(output_positions(e, scan, &mut output)?);
        }
        let columns = query.columns.iter().map(|(_, c)| c.clone()).collect();
        let projection = Projection::new(columns, expressions);
        // A core would copy each repetition into the row that it sends.
        let shown = positions.into_iter().collect::<Option<_>>();
        let shown = shown.filter(|_| !projection.repeats_columns());
        Some(KeyRead {
            collection: scan.collection.clone(),
            key,
            output: output.into(),
            projection: Arc::new(projection),
            shown,
        })
    }

    /// Builds the request for a point select, which fetches one row by primary key without planning. `key_seed` (the seed
    /// of the key hash) and `shards` (the shard count) determine the row's shard. Returns `None` if the query needs a full
    /// plan, or if no row can have the key.
    pub fn row(&self, parameters: &[Value], key_seed: u64, shards: u16) -> Result<Option<GetRow>> {
        let Some(columns) = &self.shown else {
            return Ok(None);
        };
        let Some(key) = self.key.bytes(parameters)? else {
            return Ok(None);
        };
        Ok(Some(GetRow {
            collection: self.collection.id,
            shard: self.collection.shard_of(&key, key_seed, shards),
            key,
            columns: columns.clone(),
        }))
    }

    /// Fills in the parameter values of this read by primary key, and returns the plan for one execution. A NULL or an
    /// out-of-range integer gives a plan that reads no rows. Returns `None` if a value cannot be compared using its key
    /// column's type. The caller then plans the query in the ordinary way.
    pub fn instantiate(&self, given: &Given<'_>) -> Result<Option<GetPlan>> {
        let mut key = Some(Vec::new());
        for (e, column_type) in &self.key.0 {
            let Some(value) = within(&given.value(e)?, column_type) else {
                return Ok(None);
            };
            // NULL and values outside of the column's type equal no key.
            key = match (key, value) {
                (Some(mut key), Some(value)) => {
                    push_key(&mut key, &value)?;
                    Some(key)
                }
                _ => None,
            };
        }
        let mut keys = Vec::with_capacity(1);
        if let Some(key) = key {
            key::check_length(&key)?;
            let key = key.into_boxed_slice();
            keys.push((shard_of(&self.collection, &key, given.environment), key));
        }
        Ok(Some(GetPlan {
            collection: self.collection.clone(),
            get: Get {
                collection: self.collection.id,
                keys,
                filter: None,
                output: self.output.clone(),
            },
            projection: self.projection.clone(),
        }))
    }
}

/// Puts the bytes of another column's value behind those of a key.
fn push_key(key: &mut Vec<u8>, value: &Value) -> Result<()> {
    if key.is_empty() {
        // As long as it is, no more.
        *key = key::of(value)?;
    } else {
        key::encode(value, key)?;
    }
    Ok(())
}
