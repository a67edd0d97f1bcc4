//! A tree of related rows in one round trip: the request that follows foreign keys, and its typed answer.

use nodedb_types::wire::{self, Budget, Level, Relation, Request};
use nodedb_types::{Failure, Result, SqlState, Value};

use crate::{Channel, Query};

/// The budget of a fetch that names none.
const BUDGET: Budget = Budget {
    depth: 4,
    rows: 10_000,
};

/// A request that fetches the rows of a query, and with each row the rows that are related to it by foreign keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Fetch {
    level: Level,
    via: Option<String>,
    budget: Budget,
}

impl From<Query> for Fetch {
    fn from(query: Query) -> Fetch {
        Fetch {
            level: Level {
                query: query.into_wire(),
                relations: Vec::new(),
            },
            via: None,
            budget: BUDGET,
        }
    }
}

impl Fetch {
    /// Extends the fetch with each row's children: the rows that refer to it by a foreign key. They are returned under
    /// `name`. The filter, order and limit of `rows` apply separately to the children of each parent.
    pub fn many(self, name: &str, rows: impl Into<Fetch>) -> Fetch {
        self.with(name, true, rows.into())
    }

    /// Extends the fetch with each row's parent: the row that its foreign key refers to. The parent is returned under
    /// `name`, unless the filter of `row` excludes it.
    pub fn one(self, name: &str, row: impl Into<Fetch>) -> Fetch {
        self.with(name, false, row.into())
    }

    /// Chooses the foreign key that joins this nested fetch to the outer one, for tables that are related by several.
    /// `foreign_key` is the name of the constraint or of a referencing column.
    pub fn via(mut self, foreign_key: &str) -> Fetch {
        self.via = Some(foreign_key.to_owned());
        self
    }

    /// Limits the fetch to `depth` levels of related rows, and to `rows` rows in total. The total is calculated from the
    /// limit of each level, not from the actual result. The default is 4 levels and 10,000 rows. Only the outermost
    /// fetch's budget applies.
    pub fn budget(mut self, depth: u32, rows: u64) -> Fetch {
        self.budget = Budget { depth, rows };
        self
    }

    fn with(mut self, name: &str, is_many: bool, related: Fetch) -> Fetch {
        self.level.relations.push(Relation {
            name: name.to_owned(),
            is_many,
            via: related.via,
            level: related.level,
        });
        self
    }
}

/// One result row of a `Fetch`, with the rows related to it by foreign keys nested inside.
#[derive(Clone, Debug, PartialEq)]
pub struct Tree {
    cells: Vec<(String, Value)>,
    relations: Vec<(String, Vec<Tree>)>,
}

fn malformed() -> Failure {
    let message = "a fetch came back with other columns";
    Failure::new(SqlState::ProtocolViolation, message)
}

/// Takes the first item with a name out of a list.
fn take_named<T>(list: &mut Vec<(String, T)>, name: &str, what: &str) -> Result<T> {
    let at = list.iter().position(|(known, _)| known == name);
    let missing = || format!("the row has no {what} \"{name}\"");
    let at = at.ok_or_else(|| Failure::new(SqlState::UndefinedColumn, missing()))?;
    Ok(list.remove(at).1)
}

impl Tree {
    fn new(mut cells: wire::Row, level: &Level) -> Result<Tree> {
        let own = cells.len().checked_sub(level.relations.len());
        let arrays = cells.split_off(own.ok_or_else(malformed)?);
        let mut relations = Vec::with_capacity(arrays.len());
        for ((_, array), relation) in arrays.into_iter().zip(&level.relations) {
            let Value::Array(array) = array else {
                return Err(malformed());
            };
            let rows = array.items()?.into_iter().map(|item| match item {
                Value::Bytea(bytes) => Tree::new(wire::decode_row(&bytes)?, &relation.level),
                _ => Err(malformed()),
            });
            relations.push((relation.name.clone(), rows.collect::<Result<_>>()?));
        }
        Ok(Tree { cells, relations })
    }

    /// The names and values of the row's columns.
    pub fn cells(&self) -> &[(String, Value)] {
        &self.cells
    }

    /// Removes and returns the value of a column. Fails with 42703 if there is no such column, and with 42804 if it has
    /// another type.
    pub fn take<T: FromValue>(&mut self, column: &str) -> Result<T> {
        let value = take_named(&mut self.cells, column, "column")?;
        T::from_value(value).ok_or_else(|| {
            let wanted = std::any::type_name::<T>();
            let message = format!("the value of \"{column}\" cannot be converted to {wanted}");
            Failure::new(SqlState::DatatypeMismatch, message)
        })
    }

    /// Removes and returns the related rows that were fetched as `relation`, in their order.
    pub fn many<T: FromTree>(&mut self, relation: &str) -> Result<Vec<T>> {
        let rows = take_named(&mut self.relations, relation, "relation")?;
        rows.into_iter().map(T::from_tree).collect()
    }

    /// Removes and returns the single related row that was fetched as `relation`. Returns `None` if the foreign key is
    /// NULL, or if a filter or a policy excludes the row.
    pub fn one<T: FromTree>(&mut self, relation: &str) -> Result<Option<T>> {
        Ok(self.many(relation)?.into_iter().next())
    }
}

/// A type that can be built from a fetched row.
pub trait FromTree: Sized {
    fn from_tree(tree: Tree) -> Result<Self>;
}

impl FromTree for Tree {
    fn from_tree(tree: Tree) -> Result<Tree> {
        Ok(tree)
    }
}

/// A Rust type that a SQL value can be converted to without loss. Only `Option` and [`Value`] accept NULL.
pub trait FromValue: Sized {
    fn from_value(value: Value) -> Option<Self>;
}

impl FromValue for Value {
    fn from_value(value: Value) -> Option<Value> {
        Some(value)
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Option<Option<T>> {
        match value {
            Value::Null => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}

macro_rules! from_value {
    ($($to:ty: $($variant:ident)|+),+ $(,)?) => {$(
        impl FromValue for $to {
            fn from_value(value: Value) -> Option<$to> {
                match value {
                    $(Value::$variant(inner) => Some(inner.into()),)+
                    _ => None,
                }
            }
        }
    )+};
}

from_value! {
    bool: Bool,
    i16: Int2,
    i32: Int2 | Int4,
    i64: Int2 | Int4 | Int8,
    f32: Float4,
    f64: Float4 | Float8,
    String: Text | Jsonb,
    Vec<u8>: Bytea,
    Vec<f32>: Vector,
}

impl Channel {
    /// Reads rows together with their related rows, in one statement.
    ///
    /// Fails with 54000 if the result could exceed the depth or row count that `Fetch::budget` allows. To bound the row
    /// count, set a limit on the top-level query and on each nested fetch of child rows.
    pub async fn fetch<T: FromTree>(&self, fetch: impl Into<Fetch>) -> Result<Vec<T>> {
        let Fetch { level, budget, .. } = fetch.into();
        let request = wire::Fetch {
            root: level.clone(),
            budget,
        };
        // The server ends a connection whose request is too deep to be decoded.
        request.check_budget()?;
        let request = Request::Fetch(Box::new(request));
        let mut rows = self.current().await?.send(&request).await?;
        let mut trees = Vec::new();
        while let Some(row) = rows.next().await? {
            let names = row.columns().iter().map(|(name, _)| name.clone());
            let cells = names.zip(row.values().iter().cloned()).collect();
            trees.push(T::from_tree(Tree::new(cells, &level)?)?);
        }
        Ok(trees)
    }
}
