//! The demo's tables. Packages and their dependencies are real; the numbers about them are computed from their ids.
//!
//! The binary contains an extract of the data set. `--full` names a folder with all of it.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use arrow::array::types::{Float16Type, Float32Type};
use arrow::array::{Array, AsArray};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use nodedb_client::{Client, Value};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

use crate::load;

static PACKAGES: &[u8] = include_bytes!("../../data/atlas-2000.parquet");
static DEPENDS: &[u8] = include_bytes!("../../data/depends.parquet");
static QUERIES: &[u8] = include_bytes!("../../data/queries.parquet");

/// An empty schema marks a database as the demo's.
const MARK: &str = "CREATE SCHEMA IF NOT EXISTS ndb_demo";
const FOREIGN_TABLES: &str = "SELECT table_name::text FROM information_schema.tables \
     WHERE table_schema NOT IN ('pg_catalog', 'information_schema') \
     AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = 'ndb_demo') ORDER BY 1 LIMIT 1";
/// A role that could have left an overload or a view for the demo's statements to find (S3).
const FOREIGN_ROLES: &str = "SELECT rolname::pg_catalog.text FROM pg_catalog.pg_roles \
     WHERE NOT rolsuper AND rolname NOT LIKE 'pg\\_%' ORDER BY 1 LIMIT 1";

const BEFORE_LOADING: [&str; 3] = [
    // An earlier demo may have been interrupted, or was of the other size.
    "DROP TABLE IF EXISTS packages, depends, details, stars, downloads, crashes, coverage CASCADE",
    "CREATE TABLE packages (id BIGINT PRIMARY KEY, name TEXT NOT NULL, section TEXT, priority TEXT, \
     installed_kib BIGINT, tenant_id INT, summary TEXT, description TEXT, place TEXT, \
     location GEOGRAPHY(POINT), embedding VECTOR(384))",
    "CREATE TABLE depends (from_name TEXT, to_name TEXT, kind TEXT)",
];

/// [`made_up`] has the same formulas. The graph comes last, so it tells that everything is there.
const AFTER_LOADING: [&str; 16] = [
    "CREATE COLLECTION details (id BIGINT PRIMARY KEY) WITH (engine = 'document')",
    "INSERT INTO details (id, document) \
     SELECT id, {debian: {section: section, priority: priority}, kib: installed_kib} FROM packages",
    "CREATE TABLE stars (id BIGINT PRIMARY KEY, stars BIGINT) WITH (engine = 'kv')",
    "INSERT INTO stars (id, stars) SELECT id, id % 97 FROM packages WHERE id % 10 > 0",
    "CREATE TABLE downloads (day DATE, package BIGINT, count INT) WITH (engine = 'columnar')",
    "INSERT INTO downloads \
     SELECT DATE '2026-01-01' + n, id, id * n % 101 FROM packages, generate_series(1, 3) n",
    "CREATE TABLE crashes (time TIMESTAMPTZ, package BIGINT) WITH (engine = 'timeseries', time_column = 'time')",
    "INSERT INTO crashes SELECT TIMESTAMPTZ '2026-01-01 00:00+00' + n * INTERVAL '15 hours', id \
     FROM packages, generate_series(1, 4) n WHERE n <= id % 5",
    "CREATE ARRAY coverage DIMS (release INT [1..4], package BIGINT [0..65535]) ATTRS (percent INT) \
     TILE_EXTENTS (1, 256)",
    "INSERT INTO coverage SELECT n, id, 50 + id * n % 47 FROM generate_series(1, 4) n, packages",
    "CREATE INDEX packages_tenant ON packages (tenant_id)",
    "CREATE UNIQUE INDEX packages_name ON packages (name)",
    "CREATE INDEX packages_text ON packages USING fulltext (summary, description) WITH (analyzer = 'english')",
    "CREATE INDEX packages_place ON packages USING rtree (location)",
    "CREATE INDEX packages_meaning ON packages USING hnsw (embedding vector_cosine_ops)",
    "CREATE PROPERTY GRAPH debian VERTEX TABLES (packages KEY (name)) EDGE TABLES (depends \
     SOURCE KEY (from_name) REFERENCES packages (name) DESTINATION KEY (to_name) REFERENCES packages (name))",
];

/// Returns the synthetic statistics of the software package `id` in the demo data: its stars, downloads, crashes and
/// coverage. They are the expected values when the demo query's result is checked.
pub fn made_up(id: i64) -> [Value; 4] {
    let coverage = |release: i64| 50 + id * release % 47;
    [
        match id % 10 {
            0 => Value::Null,
            _ => Value::Int8(id % 97),
        },
        Value::Int8((1..=3).map(|n| id * n % 101).sum()),
        // The first crash is before the day that the question asks for.
        Value::Int8((id % 5 - 1).max(0)),
        Value::Int4(coverage(3).min(coverage(4)) as i32),
    ]
}

/// A search text for the demo's vector search, with its embedding.
pub struct Query {
    pub text: String,
    pub embedding: Vec<f32>,
}

/// A file of the whole data set, or else its extract.
fn file(full: Option<&Path>, name: &str, extract: &'static [u8]) -> Result<Bytes> {
    let Some(folder) = full else {
        return Ok(Bytes::from_static(extract));
    };
    let read = std::fs::read(folder.join(name));
    Ok(read
        .with_context(|| format!("{} has no {name}", folder.display()))?
        .into())
}

/// Fails for a database with ordinary roles, and for one with tables that no demo has used, because loading drops tables.
async fn claim(client: &Client) -> Result<()> {
    for (kind, query) in [("role", FOREIGN_ROLES), ("table", FOREIGN_TABLES)] {
        if let Some(found) = super::ask(client, query, &[]).await?.first() {
            bail!(
                "the data directory does not belong to the demo: it contains the {kind} \"{}\"\n  specify a new directory with --data-dir",
                super::first_text(found)
            );
        }
    }
    client.execute(MARK, &[]).await?;
    Ok(())
}

/// Creates and loads the tables of `ndb demo`, unless an earlier run did. `full` is a folder with the complete data
/// set. Without it, the built-in data is loaded.
pub async fn prepare(client: &Client, full: Option<&Path>) -> Result<()> {
    let packages = file(full, "packages.parquet", PACKAGES)?;
    let depends = file(full, "depends.parquet", DEPENDS)?;
    let reader = ParquetRecordBatchReaderBuilder::try_new(packages.clone())?;
    let expected = reader.metadata().file_metadata().num_rows();
    claim(client).await?;
    let mut out = io::stdout();
    if is_complete(client, expected).await {
        return Ok(writeln!(
            out,
            "The data of an earlier demo is there: {expected} packages."
        )?);
    }
    let (begin, progress) = (Instant::now(), Arc::default());
    for statement in BEFORE_LOADING {
        client.execute(statement, &[]).await?;
    }
    let packages =
        load::parquet(client, packages, "packages", &Default::default(), &progress).await?;
    let depends = load::parquet(client, depends, "depends", &Default::default(), &progress).await?;
    let bar = ProgressBar::new(AFTER_LOADING.len() as u64);
    bar.set_style(ProgressStyle::with_template("{bar:32} {wide_msg}")?);
    for statement in AFTER_LOADING {
        bar.set_message(statement);
        client.execute(statement, &[]).await?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    let took = begin.elapsed().as_secs_f64();
    Ok(writeln!(
        out,
        "Loaded and indexed {packages} packages of Debian and {depends} dependencies in {took:.1} s.\n\
         Their places, stars, downloads, crashes and test coverage are made up."
    )?)
}

async fn is_complete(client: &Client, packages: i64) -> bool {
    let sql = "SELECT count(*) FROM packages WHERE EXISTS (SELECT 1 FROM pg_catalog.ndb_property_graphs WHERE name = 'debian')";
    let rows = super::ask(client, sql, &[]).await.unwrap_or_default();
    rows.iter()
        .any(|row| row.values() == [Value::Int8(packages)])
}

/// Returns the search texts that the demo can use, with their embeddings. There is at least one.
pub fn queries(full: Option<&Path>) -> Result<Vec<Query>> {
    let mut queries = read_queries(Bytes::from_static(QUERIES))?;
    if let Some(folder) = full.filter(|folder| folder.join("queries.parquet").exists()) {
        queries.extend(read_queries(file(
            Some(folder),
            "queries.parquet",
            QUERIES,
        )?)?);
    }
    Ok(queries)
}

fn read_queries(source: Bytes) -> Result<Vec<Query>> {
    let mut queries = Vec::new();
    for batch in ParquetRecordBatchReaderBuilder::try_new(source)?.build()? {
        let batch = batch?;
        let text = batch
            .column_by_name("text")
            .context("queries.parquet has no column text")?;
        let vectors = batch
            .column_by_name("embedding")
            .context("queries.parquet has no column embedding")?;
        for row in 0..batch.num_rows() {
            let text = nodedb_types::arrow_map::text(text, row)?.to_owned();
            queries.push(Query {
                text,
                embedding: embedding(vectors, row)?,
            });
        }
    }
    ensure!(!queries.is_empty(), "queries.parquet is empty");
    Ok(queries)
}

fn embedding(array: &dyn Array, row: usize) -> Result<Vec<f32>> {
    let items = match array.as_fixed_size_list_opt() {
        Some(list) => list.value(row),
        None => array
            .as_list_opt::<i32>()
            .context("embedding is not a list")?
            .value(row),
    };
    if let Some(halves) = items.as_primitive_opt::<Float16Type>() {
        return Ok(halves.values().iter().map(|x| x.to_f32()).collect());
    }
    let floats = items
        .as_primitive_opt::<Float32Type>()
        .context("embedding is not of floats")?;
    Ok(floats.values().to_vec())
}
