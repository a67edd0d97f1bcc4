//! Atomic operations on one column of one row, for values that several clients change concurrently.

use std::time::Duration;

use nodedb_types::quote::quoted;
use nodedb_types::{Failure, Result, SqlState, Value};

use crate::{Channel, IntoValue};

/// A handle to one column of the row with a given key. Each method is atomic: it runs one statement, or retries until no
/// concurrent write interferes.
pub struct Cell<'a> {
    channel: &'a Channel,
    /// All names here are quoted where SQL needs it.
    collection: String,
    key_column: String,
    key: Value,
    column: String,
}

impl Channel {
    /// Returns a handle to `column` in one row. `key` selects the row: it is the name of the primary key column and the
    /// key's value.
    pub fn cell(&self, collection: &str, key: (&str, impl IntoValue), column: &str) -> Cell<'_> {
        let parts = collection.split('.').map(quoted);
        Cell {
            channel: self,
            collection: parts.collect::<Vec<_>>().join("."),
            key_column: quoted(key.0),
            key: key.1.into_value(),
            column: quoted(column),
        }
    }
}

impl Cell<'_> {
    async fn one(&self, text: &str, others: Vec<Value>) -> Result<Option<Value>> {
        let mut parameters = vec![self.key.clone()];
        parameters.extend(others);
        let rows = self.channel.sql(text, &parameters).await?.collect().await?;
        Ok(rows.first().and_then(|row| row.values().first()).cloned())
    }

    /// Returns the cell's value, or `None` if the row does not exist.
    pub async fn get(&self) -> Result<Option<Value>> {
        let (column, collection, key) = (&self.column, &self.collection, &self.key_column);
        let text = format!("SELECT {column} FROM {collection} WHERE {key} = $1");
        self.one(&text, Vec::new()).await
    }

    /// Adds `by` to the number in the cell and returns the sum. A missing value counts as 0.
    pub async fn add(&self, by: i64) -> Result<i64> {
        let (column, collection, key) = (&self.column, &self.collection, &self.key_column);
        let text = format!(
            "INSERT INTO {collection} AS own ({key}, {column}) VALUES ($1, $2) ON CONFLICT ({key}) \
             DO UPDATE SET {column} = coalesce(own.{column}, 0) + excluded.{column} RETURNING {column}"
        );
        integer(self.one(&text, vec![Value::Int8(by)]).await?)
    }

    /// Sets the cell to `new` if its current value is `expected`. Returns whether it did.
    pub async fn set_if(&self, expected: impl IntoValue, new: impl IntoValue) -> Result<bool> {
        let (column, collection, key) = (&self.column, &self.collection, &self.key_column);
        let text = format!(
            "UPDATE {collection} SET {column} = $2 WHERE {key} = $1 AND {column} IS NOT DISTINCT FROM $3"
        );
        let parameters = [self.key.clone(), new.into_value(), expected.into_value()];
        let changed = self.channel.execute(&text, &parameters).await?;
        Ok(changed > 0)
    }

    /// Sets the value and returns the previous one, or `None` if the row did not exist.
    pub async fn swap(&self, new: impl IntoValue) -> Result<Option<Value>> {
        let new = new.into_value();
        let (column, collection, key) = (&self.column, &self.collection, &self.key_column);
        let insert = format!(
            "INSERT INTO {collection} ({key}, {column}) VALUES ($1, $2) ON CONFLICT DO NOTHING"
        );
        loop {
            match self.get().await? {
                Some(old) => {
                    if self.set_if(old.clone(), new.clone()).await? {
                        return Ok(Some(old));
                    }
                }
                None => {
                    let parameters = [self.key.clone(), new.clone()];
                    if self.channel.execute(&insert, &parameters).await? > 0 {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Applies a rate limit, using this cell as the counter. Counts one use, and returns whether the current window has had
    /// at most `most` uses. A window begins with the first use and lasts for `within`.
    ///
    /// The collection must have a column `expires_at`, which makes the row expire when the window ends.
    pub async fn admit(&self, most: i64, within: Duration) -> Result<bool> {
        let (column, collection, key) = (&self.column, &self.collection, &self.key_column);
        let text = format!(
            "INSERT INTO {collection} AS own ({key}, {column}, expires_at) \
             VALUES ($1, 1, pg_catalog.now() + $2 * interval '1 millisecond') \
             ON CONFLICT ({key}) DO UPDATE SET {column} = own.{column} + 1 RETURNING {column}"
        );
        let within = Value::Float8(within.as_secs_f64() * 1000.0);
        let uses = integer(self.one(&text, vec![within]).await?)?;
        Ok(uses <= most)
    }

    /// Returns the rank of this cell's row when the table is sorted by the cell's column. The highest value has rank 1, and
    /// equal values share a rank. Returns `None` if the row does not exist.
    pub async fn rank(&self) -> Result<Option<u64>> {
        let Some(own) = self.get().await? else {
            return Ok(None);
        };
        let (column, collection) = (&self.column, &self.collection);
        let text = format!("SELECT count(*) FROM {collection} WHERE {column} > $1");
        let rows = self.channel.sql(&text, &[own]).await?.collect().await?;
        let above = rows.first().and_then(|row| row.values().first()).cloned();
        Ok(Some(integer(above)? as u64 + 1))
    }
}

fn integer(value: Option<Value>) -> Result<i64> {
    match value {
        Some(Value::Int2(n)) => Ok(n.into()),
        Some(Value::Int4(n)) => Ok(n.into()),
        Some(Value::Int8(n)) => Ok(n),
        _ => {
            let message = "the column is not of an integer type";
            Err(Failure::new(SqlState::DatatypeMismatch, message))
        }
    }
}
