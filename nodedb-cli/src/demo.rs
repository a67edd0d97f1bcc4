//! `ndb demo`: asks one question over all nine engines, shows its plan, and follows it as a live query.
//!
//! [`data`] loads the tables through ordinary SQL. [`check`] computes the answers again without the server's help.

mod check;
mod data;
pub mod failover;
pub mod model;

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nodedb_client::{Change, Client, Live, Row, Value};

use crate::render;

const INTRODUCTION: &str = "\
Which packages use zlib within three steps, mention the analysis of memory or performance, and are located within
1,500 km of Berlin? Show the five that are nearest in meaning to $1, with what is known about them.";

const QUESTION: &str = "\
WITH hits AS (
  SELECT id, name, embedding <=> $1 AS distance FROM packages
  WHERE id IN (SELECT id FROM GRAPH_TABLE (debian                                                   -- graph
                 MATCH (z WHERE z.name = 'zlib1g')<-[IS depends]-{1,3}(p) COLUMNS (p.id)))
    AND text_match(packages, '(memory OR performance) AND (debug* OR profil* OR analy*)')           -- full text
    AND ST_DWithin(location, ST_Point(13.4, 52.5), 1500000)                                         -- spatial
  ORDER BY embedding <=> $1 LIMIT 5)                                                                -- vector
SELECT name, round(distance::numeric, 3) AS distance, d.debian.section::text,                       -- document
  (SELECT stars FROM stars WHERE id = hits.id),                                                     -- key-value
  (SELECT sum(count) FROM downloads WHERE package = hits.id) AS downloads,                          -- columnar
  (SELECT count(*) FROM crashes WHERE package = hits.id AND time >= '2026-01-02') AS crashes,       -- time series
  (SELECT min(percent) FROM coverage WHERE package = hits.id AND release >= 3) AS coverage          -- array
FROM hits JOIN details d USING (id)
ORDER BY hits.distance";

const PLAN_INTRODUCTION: &str = "\
The graph, the words and the place each give a set of rows. The cores intersect the sets, and rank only what is left.
The other tables are then read for these few packages. From EXPLAIN ANALYZE:";

/// The nearest packages if the graph is left out of the question.
const CANDIDATES: &str = "\
SELECT name FROM packages
WHERE text_match(packages, '(memory OR performance) AND (debug* OR profil* OR analy*)')
  AND ST_DWithin(location, ST_Point(13.4, 52.5), 1500000)
ORDER BY embedding <=> $1 LIMIT 5";
const REMOVE_MADE_UP: &str = "DELETE FROM depends WHERE kind = 'made up'";

const LINE_CHARS_MAX: usize = 120;
/// The longest wait for an update of the live query.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `ndb demo`: loads the demo data unless an earlier run did, and runs the demo query. `full` is an optional
/// folder with the complete data set. With `check`, the results are verified by brute force.
pub async fn run(client: &Client, full: Option<&Path>, check: bool) -> Result<()> {
    data::prepare(client, full).await?;
    // An earlier run may have been interrupted.
    client.execute(REMOVE_MADE_UP, &[]).await?;
    let queries = data::queries(full)?;
    let (mut out, text) = (io::stdout(), &queries[0].text);
    let parameters = [Value::Vector(queries[0].embedding.clone())];
    writeln!(out, "\n{INTRODUCTION}\n\n{QUESTION};\n")?;
    writeln!(out, "$1 = embedding of \"{text}\"")?;
    // The first run binds the statement and fills the caches.
    let mut rows = client.sql(QUESTION, &parameters).await?;
    let columns = rows.columns().await?;
    rows.finish().await?;
    let begin = Instant::now();
    let answer = ask(client, QUESTION, &parameters).await?;
    let took_ms = begin.elapsed().as_secs_f64() * 1e3;
    render::table(&mut out, &columns, &answer)?;
    writeln!(out, "answered in {took_ms:.1} ms, the round trip included")?;
    if check {
        let count = check::compare(client, &queries).await?;
        writeln!(
            out,
            "checked: brute force over every row gives the same answer for {count} embeddings"
        )?;
    }
    explain(client, &parameters).await?;
    follow(client, &parameters, &answer).await
}

async fn ask(client: &Client, sql: &str, parameters: &[Value]) -> Result<Vec<Row>> {
    Ok(client.sql(sql, parameters).await?.collect().await?)
}

/// The text in the first column.
fn first_text(row: &Row) -> &str {
    match row.values().first() {
        Some(Value::Text(text)) => text,
        _ => "",
    }
}

/// Prints what the plan reads, without the operators between.
async fn explain(client: &Client, parameters: &[Value]) -> Result<()> {
    let plan = ask(client, &format!("EXPLAIN ANALYZE {QUESTION}"), parameters).await?;
    let mut out = io::stdout();
    writeln!(out, "\n{PLAN_INTRODUCTION}\n")?;
    for line in plan.iter().map(|row| first_text(row).trim_start()) {
        let shown = match line.strip_prefix("->  ") {
            Some(node) if node.contains(" on ") || node.starts_with("Graph Walk") => {
                format!("  {node}")
            }
            None if line.starts_with("Source") || line.starts_with("Order") => {
                format!("      {line}")
            }
            _ => continue,
        };
        writeln!(out, "{}", shortened(&shown))?;
    }
    Ok(())
}

/// Cuts the middle out of a long line, because its end has the index and the number of rows.
fn shortened(line: &str) -> String {
    let chars: Vec<char> = line.chars().collect();
    if chars.len() <= LINE_CHARS_MAX {
        return line.to_owned();
    }
    let half = (LINE_CHARS_MAX - 1) / 2;
    let kept = chars[..half].iter().chain(&['…']);
    kept.chain(&chars[chars.len() - half..]).collect()
}

/// Adds one dependency while the question is a live query, and prints how its answer changes.
async fn follow(client: &Client, parameters: &[Value], answer: &[Row]) -> Result<()> {
    let mut out = io::stdout();
    let candidates = ask(client, CANDIDATES, parameters).await?;
    let is_new = |name: &&str| answer.iter().all(|row| first_text(row) != *name);
    let Some(name) = candidates.iter().map(first_text).find(is_new) else {
        return Ok(writeln!(out)?);
    };
    writeln!(
        out,
        "\nWith LIVE before it, the question stays open. Another connection adds one edge to the graph:\n"
    )?;
    let mut live = client.live(&format!("LIVE {QUESTION}"), parameters).await?;
    let first = update(&mut live).await?;
    let name = name.replace('\'', "''");
    let insert = format!("INSERT INTO depends VALUES ('{name}', 'zlib1g', 'made up')");
    writeln!(out, "  {insert};")?;
    let begin = Instant::now();
    client.execute(&insert, &[]).await?;
    let changes = update(&mut live).await?;
    let took_ms = begin.elapsed().as_secs_f64() * 1e3;
    let name_of = |wanted: u64| {
        first.iter().find_map(|change| match change {
            Change::Enter { id, row, .. } if *id == wanted => Some(first_text(row)),
            _ => None,
        })
    };
    for change in &changes {
        let (event, name) = match change {
            Change::Enter { row, .. } => ("enter", first_text(row)),
            Change::Change { row, .. } => ("change", first_text(row)),
            Change::Leave { id } => ("leave", name_of(*id).unwrap_or_default()),
        };
        writeln!(out, "  live event after {took_ms:.1} ms: {event} {name}")?;
    }
    drop(live);
    client.execute(REMOVE_MADE_UP, &[]).await?;
    Ok(writeln!(out)?)
}

async fn update(live: &mut Live) -> Result<Vec<Change>> {
    let next = tokio::time::timeout(PATIENCE, live.next()).await;
    Ok(next.context("the live query sent no update")??)
}
