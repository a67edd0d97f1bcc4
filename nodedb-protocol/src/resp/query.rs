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
    /// The number of keys, and of keys with an expiry time.
    CountKeys,
    AllKeys,
    /// Reads the first `$1` Redis keys, with their types.
    FirstKeys,
    /// Reads the next `$1` keys after the key `$2`, with their types.
    NextKeys,
    /// The names and values of the items of the key `$1`.
    AllItems,
    /// The names and scores of the members of the sorted set `$1`.
    AllMembers,
    /// Reads the names and values of up to `$5` stream entries with ids from `$3` to `$4`. The stream has the key `$1` and
    /// the id `$2`.
    Entries {
        descends: bool,
    },
    /// Reads the id and the length of the sorted set `$1`. Also reads the number of members whose names are too long for a
    /// primary key and are shortened there.
    SortedSet,
    /// Reads members of the sorted set with the key `$1` and the id `$2`.
    Members(Output, Filter),
    /// Reads up to `$1` Redis keys, with their ids, that were deleted at least a minute ago. The delay lets running
    /// commands still read the items of a deleted key.
    DroppedKeys,
    /// Deletes the rows with the key `$1` and the id `$2`.
    DeleteKey(Table),
    DeleteAll(Table),
}

/// The result that a query on the members of a sorted set returns: a count, a score, or the ordered members.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Output {
    Count,
    Score,
    /// The members' names and scores, in the order of the set. The limit and the offset are the parameters after those of
    /// the filter.
    Ordered {
        descends: bool,
    },
}

/// Conditions on the members of a sorted set. Each condition takes one parameter, starting at `$3`. The conditions on the
/// score come first.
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
    /// Runs the statement and returns all its rows.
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
                r#"SELECT coalesce(i."whole", i."item"), i.{} FROM {} k JOIN {} i ON i."key" = k."key" AND i."id" = k."id" WHERE k."key" = $1 AND i."key" = $1"#,
                Sql::name(column),
                keys,
                relation(table),
            )
        };
        match self {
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
            Query::SortedSet => sql!(
                r#"SELECT "id", "length", "first" FROM {} WHERE "key" = $1"#,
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
                r#"SELECT "item", "score" {} ORDER BY "score" {}, "item" {} LIMIT {} OFFSET {}"#,
                rows,
                direction,
                direction,
                limit,
                offset,
            )
        }
    }
}
