//! The last part of the demo: a model inside the node embeds a new row and a question.
//!
//! The stored vectors are those of the same model, so only the new row needs one. If the model cannot be downloaded, the
//! demo says so and ends normally.

use std::io::{self, Write};
use std::time::Instant;

use anyhow::Result;
use nodedb_client::Client;

use super::ask;
use crate::render;

const CREATE: &str = "CREATE MODEL IF NOT EXISTS mini WITH (provider = 'local', model = 'sentence-transformers/all-MiniLM-L6-v2')";
const IS_EMBEDDED: &str = "SELECT 1 FROM pg_catalog.ndb_embeddings WHERE table_name = 'packages'";
const EMBED: &str =
    "ALTER TABLE packages ALTER embedding ADD EMBED (summary || ' ' || description) USING mini";
const INSERT: &str = "\
INSERT INTO packages (id, name, summary, description)
    VALUES (-1, 'ndb-barista', 'espresso machine driver', 'Grinds the beans and brews a cup each morning.')";
const WAIT: &str = "WAIT FOR CONSUMER packages.embedding";
const SEARCH: &str = "SELECT name, summary FROM packages ORDER BY embedding <=> embed('mini', 'I need coffee') LIMIT 3";
const REMOVE: &str = "DELETE FROM packages WHERE id = -1";

/// Loads the model, and searches for a new package by the meaning of its description.
pub async fn run(client: &Client) -> Result<()> {
    let mut out = io::stdout();
    writeln!(
        out,
        "The node can compute embeddings itself. The first run downloads a model of 90 MB; --offline leaves this part out.\n\n  {CREATE};"
    )?;
    // An earlier demo may have created the model, which is then not loaded yet.
    for statement in [CREATE, "SELECT embed('mini', 'sample') IS NULL"] {
        if let Err(failure) = client.execute(statement, &[]).await {
            let why = failure.message();
            return Ok(writeln!(out, "\nThis part is left out: {why}.\n")?);
        }
    }
    if ask(client, IS_EMBEDDED, &[]).await?.is_empty() {
        client.execute(EMBED, &[]).await?;
    }
    writeln!(out, "  {EMBED};\n  {INSERT};\n  {WAIT};\n  {SEARCH};")?;
    client.execute(INSERT, &[]).await?;
    client.execute(WAIT, &[]).await?;
    let begin = Instant::now();
    let mut rows = client.sql(SEARCH, &[]).await?;
    let columns = rows.columns().await?;
    let answer = rows.collect().await?;
    let took_ms = begin.elapsed().as_secs_f64() * 1e3;
    render::table(&mut out, &columns, &answer)?;
    writeln!(out, "answered in {took_ms:.1} ms, the model included\n")?;
    client.execute(REMOVE, &[]).await?;
    Ok(())
}
