//! What the code of `ndb generate --lang rust` builds on: tables, columns and conditions that know their types.
//!
//! All names in the generated constants are quoted for SQL already. Values are always parameters.

use std::marker::PhantomData;

use nodedb_types::{Failure, Result, SqlState, Value, text};

use crate::{Channel, FromValue};

/// A Rust type that can hold a column's values. SQL types without a Rust counterpart use `String`, with their text form.
pub trait Field: Sized {
    fn encode(self) -> Value;
    fn decode(value: Value) -> Option<Self>;
}

macro_rules! plain_fields {
    ($($of:ty),*) => {$(
        impl Field for $of {
            fn encode(self) -> Value {
                self.into()
            }

            fn decode(value: Value) -> Option<$of> {
                FromValue::from_value(value)
            }
        }
    )*};
}

plain_fields!(bool, i16, i32, i64, f32, f64, Vec<u8>, Vec<f32>);

impl Field for String {
    fn encode(self) -> Value {
        Value::Text(self)
    }

    fn decode(value: Value) -> Option<String> {
        match value {
            Value::Null => None,
            Value::Text(text) => Some(text),
            other => {
                let mut written = String::new();
                text::format(&other, &mut written);
                Some(written)
            }
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn encode(self) -> Value {
        self.map_or(Value::Null, T::encode)
    }

    fn decode(value: Value) -> Option<Option<T>> {
        match value {
            Value::Null => Some(None),
            value => T::decode(value).map(Some),
        }
    }
}

/// An array of one dimension. It is sent as a literal, which the server reads as the column's type.
impl<T: Field> Field for Vec<Option<T>> {
    fn encode(self) -> Value {
        let literal = |item: Option<T>| match String::decode(item.encode()) {
            Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            None => "NULL".to_owned(),
        };
        let items: Vec<String> = self.into_iter().map(literal).collect();
        Value::Text(format!("{{{}}}", items.join(",")))
    }

    fn decode(value: Value) -> Option<Self> {
        match value {
            Value::Array(array) if array.dimensions().len() <= 1 => {
                array.items().ok()?.into_iter().map(Field::decode).collect()
            }
            _ => None,
        }
    }
}

/// The values of a row, in the order of [`Relation::COLUMNS`].
pub struct Cells<'a>(std::iter::Zip<std::slice::Iter<'a, &'a str>, std::slice::Iter<'a, Value>>);

impl Cells<'_> {
    /// Reads the row's next column as a `T`. Fails with 42804 if the value cannot be converted to `T`.
    pub fn take<T: Field>(&mut self) -> Result<T> {
        let (name, value) = self.0.next().unwrap_or((&"", &Value::Null));
        T::decode(value.clone()).ok_or_else(|| {
            let message = format!(
                "the value of {name} cannot be converted to {}",
                std::any::type_name::<T>()
            );
            Failure::new(SqlState::DatatypeMismatch, message)
        })
    }
}

/// A Rust type that represents one row of a table or view. It supplies the names of the table and its columns.
pub trait Relation: Sized {
    const TABLE: &'static str;
    const COLUMNS: &'static [&'static str];

    fn read(cells: &mut Cells<'_>) -> Result<Self>;
}

/// A relation with a primary key.
pub trait Keyed: Relation {
    /// The type of the primary key: the type of its column, or a tuple for several columns.
    type Key;

    fn has_key(key: Self::Key) -> Condition<Self>;
}

/// The row type of a table or view that accepts inserts, updates and deletes.
pub trait Writable: Relation {
    type Insert;

    /// Converts a new row to one assignment per column, for an `INSERT`. `None` means that the column gets its default.
    fn assignments(row: Self::Insert) -> Vec<Option<Assignment<Self>>>;
}

/// A typed reference to a table column. `R` is the table's row type, and `T` is the Rust type of the column's values.
/// `IS_WRITABLE` says whether the column can be assigned to.
pub struct Column<R, T, const IS_WRITABLE: bool>(&'static str, PhantomData<(R, T)>);

/// A `WHERE` condition on the table with the row type `R`. It is a list of column comparisons, joined by `AND`.
pub struct Condition<R>(Vec<(&'static str, &'static str, Value)>, PhantomData<R>);

/// A column and the value to write to it in an `INSERT` or `UPDATE`. `R` is the table's row type.
pub struct Assignment<R>(&'static str, Value, PhantomData<R>);

/// A column to sort by, with its direction.
pub struct Sort<R>(&'static str, &'static str, PhantomData<R>);

macro_rules! comparisons {
    ($($name:ident $operator:literal),*) => {$(
        #[doc = concat!("SQL's `", $operator, "`.")]
        pub fn $name(&self, value: impl Into<T>) -> Condition<R> {
            Condition(vec![(self.0, $operator, value.into().encode())], PhantomData)
        }
    )*};
}

impl<R, T: Field, const IS_WRITABLE: bool> Column<R, T, IS_WRITABLE> {
    pub const fn new(quoted_name: &'static str) -> Self {
        Column(quoted_name, PhantomData)
    }

    // With `None`, the first two are IS NULL and IS NOT NULL.
    comparisons!(eq "=", ne "<>", lt "<", le "<=", gt ">", ge ">=");

    pub fn asc(&self) -> Sort<R> {
        Sort(self.0, "ASC", PhantomData)
    }

    pub fn desc(&self) -> Sort<R> {
        Sort(self.0, "DESC", PhantomData)
    }
}

impl<R, T: Field> Column<R, T, true> {
    pub fn set(&self, value: impl Into<T>) -> Assignment<R> {
        Assignment(self.0, value.into().encode(), PhantomData)
    }
}

fn bind(params: &mut Vec<Value>, value: Value) -> String {
    params.push(value);
    format!("${}", params.len())
}

impl<R> Condition<R> {
    /// Creates a condition that matches every row.
    pub fn all() -> Self {
        Condition(Vec::new(), PhantomData)
    }

    pub fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    fn clause(self, params: &mut Vec<Value>) -> String {
        let terms = self.0.into_iter().map(|term| match term {
            (name, "=", Value::Null) => format!("{name} IS NULL"),
            (name, "<>", Value::Null) => format!("{name} IS NOT NULL"),
            (name, operator, value) => format!("{name} {operator} {}", bind(params, value)),
        });
        match terms.collect::<Vec<_>>() {
            none if none.is_empty() => String::new(),
            terms => format!(" WHERE {}", terms.join(" AND ")),
        }
    }
}

/// A typed handle for reading and writing one table, through a client or in a transaction.
pub struct Table<'a, R>(&'a Channel, PhantomData<R>);

impl<'a, R: Relation> Table<'a, R> {
    pub fn new(channel: &'a Channel) -> Self {
        Table(channel, PhantomData)
    }

    async fn rows(&self, text: &str, params: &[Value]) -> Result<Vec<R>> {
        let rows = self.0.sql(text, params).await?.collect().await?;
        let read = |row: &crate::Row| R::read(&mut Cells(R::COLUMNS.iter().zip(row.values())));
        rows.iter().map(read).collect()
    }

    /// Returns up to `limit` rows that meet a condition, sorted by `order`.
    pub async fn find(
        &self,
        condition: Condition<R>,
        order: &[Sort<R>],
        limit: Option<u32>,
    ) -> Result<Vec<R>> {
        let (columns, mut params) = (R::COLUMNS.join(", "), Vec::new());
        let condition = condition.clause(&mut params);
        let mut text = format!("SELECT {columns} FROM {}{condition}", R::TABLE);
        for (at, Sort(name, direction, _)) in order.iter().enumerate() {
            let before = if at == 0 { " ORDER BY" } else { "," };
            text += &format!("{before} {name} {direction}");
        }
        if let Some(limit) = limit {
            text += &format!(" LIMIT {}", bind(&mut params, i64::from(limit).into()));
        }
        self.rows(&text, &params).await
    }

    pub async fn count(&self, condition: Condition<R>) -> Result<i64> {
        let mut params = Vec::new();
        let condition = condition.clause(&mut params);
        let text = format!("SELECT count(*) FROM {}{condition}", R::TABLE);
        let rows = self.0.sql(&text, &params).await?.collect().await?;
        let values = rows.first().map_or(&[][..], crate::Row::values);
        Cells(["count"].iter().zip(values)).take()
    }

    pub async fn get(&self, key: R::Key) -> Result<Option<R>>
    where
        R: Keyed,
    {
        Ok(self.find(R::has_key(key), &[], None).await?.pop())
    }

    /// Inserts a row and returns it as it was stored. Fails with P0002 if a trigger has skipped it.
    pub async fn insert(&self, row: R::Insert) -> Result<R>
    where
        R: Writable,
    {
        let (mut names, mut values, mut params) = (Vec::new(), Vec::new(), Vec::new());
        for Assignment(name, value, _) in R::assignments(row).into_iter().flatten() {
            names.push(name);
            values.push(bind(&mut params, value));
        }
        let source = if names.is_empty() {
            "DEFAULT VALUES".to_owned()
        } else {
            format!("({}) VALUES ({})", names.join(", "), values.join(", "))
        };
        let columns = R::COLUMNS.join(", ");
        let text = format!("INSERT INTO {} {source} RETURNING {columns}", R::TABLE);
        let stored = self.rows(&text, &params).await?.pop();
        stored.ok_or_else(|| Failure::new(SqlState::NoDataFound, "no row was inserted"))
    }

    /// Updates the row with this key and returns its new state, or `None` if there is no such row.
    pub async fn update(
        &self,
        key: R::Key,
        changes: impl IntoIterator<Item = Assignment<R>>,
    ) -> Result<Option<R>>
    where
        R: Keyed + Writable,
    {
        let mut params = Vec::new();
        let set = |Assignment(name, value, _)| format!("{name} = {}", bind(&mut params, value));
        let changes = changes.into_iter().map(set).collect::<Vec<_>>().join(", ");
        if changes.is_empty() {
            return self.get(key).await;
        }
        let (condition, columns) = (R::has_key(key).clause(&mut params), R::COLUMNS.join(", "));
        let table = R::TABLE;
        let text = format!("UPDATE {table} SET {changes}{condition} RETURNING {columns}");
        Ok(self.rows(&text, &params).await?.pop())
    }

    /// Deletes the row with this key, and returns whether it existed.
    pub async fn delete(&self, key: R::Key) -> Result<bool>
    where
        R: Keyed + Writable,
    {
        let mut params = Vec::new();
        let condition = R::has_key(key).clause(&mut params);
        let text = format!("DELETE FROM {}{condition}", R::TABLE);
        Ok(self.0.execute(&text, &params).await? > 0)
    }
}
