//! The key by which a backfill divides its table, and the queries that find the bounds of its ranges.
//!
//! Bounds travel as text, and the server compares them. So the tool needs to know no type.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use tokio_postgres::Client;

use crate::dump::{Row, ask, literal};
use crate::guard;
use crate::words::bare;

/// The columns of the unique indexes of a table, the primary key first: the index, the column's name and type, and whether
/// every row has a value in it that only an assignment changes. Last, whether it is a text that the index orders by its
/// bytes and not by its collation.
const INDEXES: &str = "SELECT i.indexrelid, pg_catalog.quote_ident(a.attname), pg_catalog.format_type(a.atttypid, NULL), \
    a.attnotnull AND a.attgenerated = '', \
    (SELECT l.collisdeterministic AND l.oid <> 100 FROM pg_catalog.pg_collation l, pg_catalog.pg_type t \
    WHERE l.oid = a.attcollation AND t.oid = a.atttypid AND t.typcategory = 'S') FROM pg_catalog.pg_index i \
    CROSS JOIN LATERAL pg_catalog.unnest(i.indkey::pg_catalog.int2[]) WITH ORDINALITY k (number, place) \
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.number \
    WHERE i.indisunique AND i.indisvalid AND i.indpred IS NULL AND k.place <= i.indnkeyatts AND i.indrelid = ";
/// The formats in which a value is printed exactly, and is read back alike under all settings.
const FORMATS: &str = "SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = iso_8601; SET LOCAL extra_float_digits = 3; \
    SET LOCAL client_encoding = 'UTF8'; SET LOCAL statement_timeout = 0";
const BY_BYTES: &str = " COLLATE pg_catalog.\"C\"";

/// The values of a key, as text.
pub type Bound = Vec<String>;

/// A string literal that means the same under every `client_encoding`.
fn ascii_literal(text: &str) -> String {
    let escaped = text.chars().map(|own| match own {
        ' '..='~' if own != '\\' => own.to_string(),
        _ => format!("\\U{:08x}", u32::from(own)),
    });
    format!("E{}", literal(&String::from_iter(escaped)))
}

pub struct Key {
    table: String,
    /// The names of its columns, each with the `COLLATE` clause that gives it the order of the index.
    columns: Vec<(String, &'static str)>,
    /// Its columns with their types. A bound holds only for the same definition.
    pub definition: String,
    /// The statements that begin the transaction of a query.
    begin: String,
}

impl Key {
    /// Finds the primary key of `table`, or else a unique index on columns that are `NOT NULL`. Returns `None` if there is
    /// none that has none of the `assigned` columns.
    pub async fn find(
        client: &Client,
        table: &str,
        assigned: &BTreeSet<String>,
    ) -> Result<Option<Key>> {
        let query = format!(
            "SELECT pg_catalog.to_regclass({})::pg_catalog.oid, pg_catalog.current_setting('backfill_mode', true)",
            literal(table)
        );
        let found = ask(client, &query).await?;
        let Some((oid, mode)) = found
            .first()
            .and_then(|own| Some((own.field(0)?, own.text(1))))
        else {
            bail!("relation {table} does not exist");
        };
        let query = format!("{INDEXES}{oid} ORDER BY NOT i.indisprimary, i.indexrelid, k.place");
        let rows = ask(client, &query).await?;
        let mut indexes = rows.chunk_by(|a, b| a.text(0) == b.text(0));
        let usable = indexes.find(|columns| {
            let mut all = columns.iter();
            all.all(|own| own.text(3) == "t" && !assigned.contains(&bare(own.text(1))))
        });
        // The owner runs the `UPDATE` then, and must not make these queries run code either (S3).
        let guard = if mode == "on" { guard::READING } else { "" };
        Ok(usable.map(|columns| {
            let column = |own: &Row| {
                let order = if own.text(4) == "t" { BY_BYTES } else { "" };
                let typed = format!("{} {}{order}", own.text(1), own.text(2));
                ((own.text(1).to_owned(), order), typed)
            };
            let (columns, typed): (_, Vec<_>) = columns.iter().map(column).unzip();
            Key {
                table: table.to_owned(),
                columns,
                definition: typed.join(", "),
                begin: format!(
                    "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; {FORMATS}; {}",
                    guard::local(guard)
                ),
            }
        }))
    }

    /// The condition for the keys after `after`, up to and including `through`. `alias` names the table.
    pub fn between(&self, alias: &str, after: Option<&Bound>, through: &Bound) -> String {
        let columns = Vec::from_iter(self.columns.iter().map(|own| format!("{alias}.{}", own.0)));
        let compared = |operator, bound: &Bound| {
            let values = bound.iter().zip(&self.columns);
            let values =
                Vec::from_iter(values.map(|(value, (_, order))| ascii_literal(value) + order));
            format!(
                "({}) {operator} ({})",
                columns.join(", "),
                values.join(", ")
            )
        };
        match after {
            Some(after) => format!("{} AND {}", compared(">", after), compared("<=", through)),
            None => compared("<=", through),
        }
    }

    /// The key's columns for a select list or for `ORDER BY`, each followed by `direction`.
    fn listed(&self, direction: &str) -> String {
        let all = self.columns.iter();
        Vec::from_iter(all.map(|(name, order)| format!("t.{name}{order}{direction}"))).join(", ")
    }

    /// The first row of a query, as text.
    async fn first(&self, client: &Client, query: &str) -> Result<Option<Bound>> {
        let rows = ask(client, &format!("{}; {query}; COMMIT", self.begin)).await?;
        let fields = |row: &Row| {
            let all = (0..).map_while(|at| row.field(at));
            all.map(str::to_owned).collect()
        };
        Ok(rows.first().map(fields))
    }

    /// The largest key, or `None` if the table is empty.
    pub async fn last(&self, client: &Client) -> Result<Option<Bound>> {
        let (columns, order) = (self.listed(""), self.listed(" DESC"));
        let table = &self.table;
        let query = format!("SELECT {columns} FROM {table} t ORDER BY {order} LIMIT 1");
        self.first(client, &query).await
    }

    /// The number of rows of the table.
    pub async fn count(&self, client: &Client) -> Result<u64> {
        let query = format!("SELECT pg_catalog.count(*) FROM {}", self.table);
        let row = self.first(client, &query).await?.unwrap_or_default();
        Ok(row.first().context("a count without a row")?.parse()?)
    }

    /// The key that ends a range of `rows` rows after `after`. `None` if fewer rows are left up to `last`.
    pub async fn ahead(
        &self,
        client: &Client,
        after: Option<&Bound>,
        last: &Bound,
        rows: u64,
    ) -> Result<Option<Bound>> {
        let (columns, range) = (self.listed(""), self.between("t", after, last));
        let (table, skipped) = (&self.table, rows - 1);
        let query = format!(
            "SELECT {columns} FROM {table} t WHERE {range} ORDER BY {columns} LIMIT 1 OFFSET {skipped}"
        );
        self.first(client, &query).await
    }
}
