//! What a row refers to, and when its values equal a referenced key.
//!
//! Writes, loads and deferred checks all collect [`Keys`], so they agree about NULLs and `MATCH FULL`. Values keep the
//! types of the referencing columns until they are looked up, and are never rounded or cut (C1).

use std::collections::BTreeMap;

use nodedb_expr::collation::{is_nondeterministic, keyed_column, order_of_column};
use nodedb_expr::function::collation::key_under;
use nodedb_expr::function::record::composite_key;
use nodedb_types::datatype::table::citext::CITEXT;
use nodedb_types::schema::Reference;
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Failure, Index, Result, Value, key,
};

use super::mixes_nulls;
use super::types::as_referenced;
use crate::catalog::Snapshot;
use crate::transaction::StatementContext;

/// A set of distinct foreign key values, indexed by their encoded key bytes.
#[derive(Clone, Default)]
pub(in crate::write) struct Keys(BTreeMap<Vec<u8>, Vec<Value>>);

impl Keys {
    /// Adds one row's foreign key `values` to the set of keys to check. `reference` is the foreign key constraint of table
    /// `of`. A key that contains a NULL is skipped, except that under `MATCH FULL` a partly NULL key fails with 23503.
    pub fn add<'v>(
        &mut self,
        of: &Collection,
        reference: &Reference,
        values: impl Iterator<Item = &'v Value> + Clone,
    ) -> Result<()> {
        if values.clone().any(Value::is_null) {
            return if reference.is_match_full && !values.clone().all(Value::is_null) {
                Err(mixes_nulls(of, reference))
            } else {
                Ok(())
            };
        }
        let mut bytes = key::of_all(values.clone())?;
        // Equal values of `citext` can refer to different texts.
        let is_citext = |value: &&Value| value.data_type_hint() == Some(CITEXT);
        for value in values.clone().filter(is_citext) {
            bytes.extend(key::of(&value.clone().coerce(&DataType::Text(None))?)?);
        }
        let entry = self.0.entry(bytes);
        entry.or_insert_with(|| values.cloned().collect());
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the foreign key values that are not in `known`, so that none is checked twice. Also adds their encoded
    /// keys to `known`, without the column values.
    pub fn unless_in(mut self, known: &mut Keys) -> Keys {
        self.0
            .retain(|key, _| known.0.insert(key.clone(), Vec::new()).is_none());
        self
    }

    pub fn into_values(self) -> Vec<Vec<Value>> {
        self.0.into_values().collect()
    }
}

/// The collection whose keys a foreign key refers to, and the order of its columns in these keys: the
/// collection itself, or the entries of a unique index.
pub(super) fn referred(
    catalog: &Snapshot,
    to: &Collection,
    reference: &Reference,
) -> Result<(CollectionId, Vec<usize>)> {
    let order = |key: &[usize]| -> Vec<usize> {
        let columns = &reference.to_columns;
        let declared = |at: &usize| keyed_column(to, *at).unwrap_or(*at);
        let place = |column: &usize| columns.iter().position(|c| *c == declared(column));
        key.iter().filter_map(place).collect()
    };
    if reference.is_to(&to.key) {
        return Ok((to.id, order(&to.key)));
    }
    let unique = catalog.indexes_of(to.id).find_map(|index| {
        let is_meant =
            nodedb_expr::catalog::is_referable(index) && reference.is_to_index(to, index);
        let unique = index.unique.filter(|_| is_meant)?;
        Some((unique.entries, order(&index.columns)))
    });
    unique.ok_or_else(|| Failure::internal("a foreign key to columns that are not unique"))
}

/// Returns a value of the referenced `column` as its unique index has it: for a composite value, and under a
/// nondeterministic collation, that is its equality key.
pub(super) fn as_indexed(catalog: &Snapshot, value: Value, column: &Column) -> Result<Value> {
    match order_of_column(column, |name| catalog.order_of(name)) {
        Some(order) if is_nondeterministic(&order) => key_under(value, &order),
        _ if matches!(value, Value::Record(_)) => composite_key(&value),
        _ => Ok(value),
    }
}

/// Encodes values of the referenced columns so that equal keys have equal bytes.
pub(super) fn identity(
    catalog: &Snapshot,
    (to, reference): (&Collection, &Reference),
    values: &[Value],
) -> Result<Vec<u8>> {
    let columns = || reference.to_columns.iter().map(|at| &to.columns[*at]);
    if columns().all(|column| column.collation.is_none()) {
        return key::of_all(values);
    }
    let each = values.iter().zip(columns());
    let each = each.map(|(value, column)| as_indexed(catalog, value.clone(), column));
    key::of_all(&each.collect::<Result<Vec<_>>>()?)
}

/// Encodes the foreign key `values` as a lookup key for the referenced table. Returns `None` if the values cannot match any
/// key of that table.
///
/// For each column of the referenced key, `order` gives the position of its value in `values`. `index` is the referenced
/// unique index, or `None` for the primary key.
pub(super) fn referenced_key(
    context: &StatementContext,
    catalog: &Snapshot,
    to: &Collection,
    index: Option<&Index>,
    reference: &Reference,
    order: &[usize],
    values: &[Value],
) -> Result<Option<Box<[u8]>>> {
    let mut referenced = Vec::with_capacity(order.len());
    for at in order {
        let column = &to.columns[reference.to_columns[*at]];
        let Some(value) = as_referenced(context, &values[*at], column)? else {
            return Ok(None);
        };
        referenced.push(as_indexed(catalog, value, column)?);
    }
    // With `NULLS NOT DISTINCT`, entries have keys of their own form.
    if let Some(index) = index.filter(|index| index.unique.is_some_and(|own| own.nulls_are_equal)) {
        referenced = index.entry(referenced)?.unwrap_or_default();
    }
    let bytes = key::of_all(&referenced)?;
    Ok(key::check_length(&bytes).is_ok().then(|| bytes.into()))
}
