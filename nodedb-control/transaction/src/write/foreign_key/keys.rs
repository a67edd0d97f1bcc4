//! What a row refers to, and when its values equal a referenced key.
//!
//! Writes, loads and deferred checks all collect [`Keys`], so they agree about NULLs and `MATCH FULL`. Values keep the
//! types of the referencing columns until they are looked up, and are never rounded or cut (C1).

use std::collections::BTreeMap;

use nodedb_expr::coercion::plain as without_modifiers;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Column, DataType, Index, Result, Value, key};

use super::mixes_nulls;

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
        let entry = self.0.entry(key::of_all(values.clone())?);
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

/// Encodes the foreign key `values` as a lookup key for the referenced table. Returns `None` if the values cannot match any
/// key of that table.
///
/// For each column of the referenced key, `order` gives the position of its value in `values`. `index` is the referenced
/// unique index, or `None` for the primary key.
pub(super) fn referenced_key(
    to: &Collection,
    index: Option<&Index>,
    reference: &Reference,
    order: &[usize],
    values: &[Value],
) -> Result<Option<Box<[u8]>>> {
    let mut referenced = Vec::with_capacity(order.len());
    for at in order {
        let Some(value) = as_referenced(&values[*at], &to.columns[reference.to_columns[*at]])
        else {
            return Ok(None);
        };
        referenced.push(value);
    }
    // With `NULLS NOT DISTINCT`, entries have keys of their own form.
    if let Some(index) = index.filter(|index| index.unique.is_some_and(|own| own.nulls_are_equal)) {
        referenced = index.entry(referenced)?.unwrap_or_default();
    }
    let bytes = key::of_all(&referenced)?;
    Ok(key::check_length(&bytes).is_ok().then(|| bytes.into()))
}

/// Converts a value of a foreign key to the type of the referenced column. `None` if that type has no such value.
pub(super) fn as_referenced(value: &Value, column: &Column) -> Option<Value> {
    let data_type = match column.data_type {
        padded if padded.is_blank_padded() => padded,
        other => without_modifiers(other),
    };
    value.clone().coerce(&data_type).ok()
}

/// Builds the SQL expression that a query uses to compare a foreign key column with the column that it references. As in
/// [`referenced_key`], trailing blanks are ignored if the referenced column is `char(n)`.
pub fn compared(value: Sql, own: &Column, referenced: &Column) -> Sql {
    match (own.data_type, referenced.data_type) {
        (DataType::Text(_), DataType::Char(_) | DataType::BPCHAR) => {
            sql!("CAST({} AS {})", value, Sql::data_type(&DataType::BPCHAR))
        }
        _ => value,
    }
}
