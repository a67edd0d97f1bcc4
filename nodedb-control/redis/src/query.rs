//! The SQL statements behind RESP commands that are too large for a key operation.
//!
//! Values are parameters, so the number of statements is fixed: a few dozen for each database. A worker builds each
//! of them once and keeps its tree.

use std::cell::RefCell;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::parse::Parsed;
use nodedb_sql::sql;
use nodedb_types::{RelationName, Result, Value};

pub const SCHEMA: &str = "redis";

/// One of the four tables that store a Redis database.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Table {
    Keys,
    Items,
    Scores,
    /// The table that lists deleted Redis keys whose items have not been removed yet.
    Dropped,
}

impl Table {
    pub const ALL: [Table; 4] = [Table::Keys, Table::Items, Table::Scores, Table::Dropped];

    pub fn name(self, database: usize) -> RelationName {
        let suffix = match self {
            Table::Keys => "",
            Table::Items => "_items",
            Table::Scores => "_scores",
            Table::Dropped => "_dropped",
        };
        RelationName::new(SCHEMA, format!("db{database}{suffix}"))
    }
}

/// An internal SQL statement on the tables of one Redis database.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Query {
    /// Counts the keys of a Redis database. Returns two numbers: all keys, and the keys that have an expiry time.
    CountKeys,
    AllKeys,
    /// Reads the first `$1` Redis keys, with their types.
    FirstKeys,
    /// Reads the next page of Redis keys, with their types. `$1` is the page size, and `$2` is the key to continue after.
    NextKeys,
    /// Reads the name and value of every item, such as a hash field, of the Redis key `$1` with the internal id `$2`.
    AllItems,
    /// Reads the name and score of every member of the Redis sorted set `$1` with the internal id `$2`.
    AllMembers,
    /// Reads up to `$5` entries of a Redis stream, with entry ids from `$3` to `$4`. `$1` is the stream's key, and `$2`
    /// is its internal id.
    Entries {
        descends: bool,
    },
    /// Reads the shortened name, the whole name and the value or score of up to `$5` items, whose names are at least `$3` and less
    /// than `$4`. `$1` is their key, and `$2` is its internal id.
    Items {
        table: Table,
        descends: bool,
    },
    /// Counts a range of items, which has the parameters `$1` to `$4` of [`Query::Items`].
    CountItems(Table),
    /// Deletes a range of items, which has the parameters `$1` to `$4` of [`Query::Items`].
    DeleteItems,
    /// Reads the columns `id`, `length` and `first` of the key `$1`, if its type is `$2`.
    Container,
    /// Queries the members of a Redis sorted set. `Filter` selects the members, and `Output` says what to return about
    /// them. `$1` is the set's key, and `$2` is its internal id.
    Members(Output, Filter),
    /// Lists up to `$1` deleted Redis keys, with their internal ids, whose items (such as hash fields) are due for cleanup.
    /// A key is listed only one minute after its deletion, because running commands may still be reading its items.
    DroppedKeys,
    /// Removes the rows that a deleted Redis key has left in the given table. `$1` is the key's name, and `$2` is its
    /// internal id, which distinguishes it from a newer key of the same name.
    DeleteKey(Table),
    DeleteAll(Table),
    /// A statement on the libraries of functions, which belong to no database.
    Library(super::script::library::Statement),
}

/// The result that a query on the members of a sorted set returns: a count, a score, or the ordered members.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Output {
    Count,
    Score,
    /// Selects the names, scores and whole names of a sorted set's members, in the set's order (reversed if `descends`). The last
    /// two parameters of the SQL query are its `LIMIT` and `OFFSET`.
    Ordered {
        descends: bool,
    },
}

/// The `WHERE` conditions of an internal SQL query on a Redis sorted set: bounds on the members' scores and names. The
/// values of the bounds are passed as `$3`, `$4` and so on, scores first.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Filter {
    pub score: [Option<Comparison>; 2],
    pub name: [Option<Comparison>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Comparison {
    Equal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Comparison {
    fn of(self, column: &str, parameter: usize) -> Sql {
        let template = match self {
            Comparison::Equal => "{} = {}",
            Comparison::Less => "{} < {}",
            Comparison::AtMost => "{} <= {}",
            Comparison::Greater => "{} > {}",
            Comparison::AtLeast => "{} >= {}",
        };
        sql!(template, Sql::name(column), Sql::parameter(parameter))
    }
}

thread_local! {
    /// The statements that this worker has built, by database.
    static BUILT: RefCell<HashMap<(usize, Query), Arc<Parsed>>> = RefCell::default();
}

impl Query {
    /// Runs this internal SQL statement on the tables of the Redis database `database`, and returns all result rows.
    pub async fn run(
        self,
        session: &mut Session,
        database: usize,
        parameters: Vec<Value>,
    ) -> Result<Vec<RecordBatch>> {
        let hints: Vec<_> = parameters.iter().map(Value::data_type_hint).collect();
        let prepared = session.prepare(&self.parsed(database)?, &hints).await?;
        let parameters: Arc<[Value]> = parameters
            .into_iter()
            .zip(&prepared.parameters)
            .map(|(value, data_type)| value.coerce(data_type))
            .collect::<Result<_>>()?;
        session.run(&prepared, &parameters).await?.collect().await
    }

    fn parsed(self, database: usize) -> Result<Arc<Parsed>> {
        BUILT.with_borrow_mut(|built| {
            let parsed = match built.entry((database, self)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(Arc::new(self.sql(database).statement()?)),
            };
            Ok(parsed.clone())
        })
    }

    fn sql(self, database: usize) -> Sql {
        let relation = |table: Table| Sql::relation(&table.name(database));
        let keys = relation(Table::Keys);
        let all_of_key = |column: &str, table: Table| {
            sql!(
                r#"SELECT coalesce("whole", "item"), {} FROM {} WHERE "key" = $1 AND "id" = $2"#,
                Sql::name(column),
                relation(table),
            )
        };
        let items = |table: Table| {
            sql!(
                r#"FROM {} WHERE "key" = $1 AND "id" = $2 AND "item" >= $3 AND "item" < $4"#,
                relation(table)
            )
        };
        match self {
            Query::Items { table, descends } => {
                let last = if table == Table::Scores {
                    "score"
                } else {
                    "value"
                };
                let direction = sql!(if descends { "DESC" } else { "ASC" });
                sql!(
                    r#"SELECT "item", "whole", {} {} ORDER BY "item" {} LIMIT $5"#,
                    Sql::name(last),
                    items(table),
                    direction
                )
            }
            Query::Library(statement) => statement.sql(),
            Query::CountItems(table) => sql!("SELECT count(*) {}", items(table)),
            Query::DeleteItems => sql!("DELETE {}", items(Table::Items)),
            Query::CountKeys => sql!("SELECT count(*), count(expires_at) FROM {}", keys),
            Query::AllKeys => sql!(r#"SELECT "key" FROM {}"#, keys),
            Query::FirstKeys => sql!(
                r#"SELECT "key", "type" FROM {} ORDER BY "key" LIMIT $1"#,
                keys
            ),
            Query::NextKeys => sql!(
                r#"SELECT "key", "type" FROM {} WHERE "key" > $2 ORDER BY "key" LIMIT $1"#,
                keys
            ),
            Query::AllItems => all_of_key("value", Table::Items),
            Query::AllMembers => all_of_key("score", Table::Scores),
            Query::Entries { descends } => {
                let direction = sql!(if descends { "DESC" } else { "ASC" });
                sql!(
                    r#"SELECT "item", "whole" FROM {} WHERE "key" = $1 AND "id" = $2 AND "score" = 0 AND "item" >= $3 AND "item" <= $4 ORDER BY "score" {}, "item" {} LIMIT $5"#,
                    relation(Table::Scores),
                    direction,
                    direction,
                )
            }
            Query::Container => sql!(
                r#"SELECT "id", "length", "first" FROM {} WHERE "key" = $1 AND "type" = $2"#,
                keys
            ),
            Query::Members(output, filter) => members(&relation(Table::Scores), output, filter),
            Query::DroppedKeys => sql!(
                r#"SELECT "key", "id" FROM {} WHERE dropped_at < now() - interval '1 minute' LIMIT $1"#,
                relation(Table::Dropped)
            ),
            Query::DeleteKey(table) => {
                sql!(
                    r#"DELETE FROM {} WHERE "key" = $1 AND "id" = $2"#,
                    relation(table)
                )
            }
            Query::DeleteAll(table) => sql!("DELETE FROM {}", relation(table)),
        }
    }
}

fn members(scores: &Sql, output: Output, filter: Filter) -> Sql {
    let mut terms = vec![
        Comparison::Equal.of("key", 1),
        Comparison::Equal.of("id", 2),
    ];
    for (column, comparisons) in [("score", filter.score), ("item", filter.name)] {
        for comparison in comparisons.into_iter().flatten() {
            terms.push(comparison.of(column, terms.len() + 1));
        }
    }
    let [limit, offset] = [1, 2].map(|number| Sql::parameter(terms.len() + number));
    let rows = sql!("FROM {} WHERE {}", scores, Sql::join(" AND ", terms));
    match output {
        Output::Count => sql!("SELECT count(*) {}", rows),
        Output::Score => sql!(r#"SELECT "score" {}"#, rows),
        Output::Ordered { descends } => {
            let direction = sql!(if descends { "DESC" } else { "ASC" });
            sql!(
                r#"SELECT "item", "score", "whole" {} ORDER BY "score" {}, "item" {} LIMIT {} OFFSET {}"#,
                rows,
                direction,
                direction,
                limit,
                offset,
            )
        }
    }
}
