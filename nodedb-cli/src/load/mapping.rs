//! How the columns and values of a file map to those of a table, and the creation of a table that is missing.

use std::io::Write;

use anyhow::{Context, Result, bail};
use nodedb_client::{Client, DataType, Value};
use nodedb_files::text::sample::place_of;
use nodedb_files::text::{Notation, names};
use nodedb_types::quote::quoted;

use super::quoted_relation;

#[derive(clap::Args)]
pub struct MappingOptions {
    /// Load the file's column HEADER into the column NAME; may be repeated
    #[arg(long = "column", value_name = "HEADER=NAME")]
    pub columns: Vec<String>,
    /// For CSV and TSV: an unquoted field that means NULL, such as N/A; may be repeated
    #[arg(long = "null", value_name = "TEXT", allow_hyphen_values = true)]
    pub nulls: Vec<String>,
    /// How a text file writes dates, such as DD/MM/YYYY
    #[arg(long, value_name = "FORMAT")]
    pub date_format: Option<String>,
}

#[derive(Default)]
pub struct Mapping {
    pub notation: Notation,
    /// The columns of the file that `--column` names, or all of them after [`Mapping::create_table`].
    headers: Vec<String>,
    /// The table's column for each of `headers`.
    names: Vec<String>,
}

impl Mapping {
    pub fn new(options: &MappingOptions) -> Result<Mapping> {
        let mut mapping = Mapping {
            notation: Notation::new(options.nulls.clone(), options.date_format.as_deref())?,
            ..Mapping::default()
        };
        for pair in &options.columns {
            let (header, name) = pair
                .rsplit_once('=')
                .context("--column takes HEADER=NAME")?;
            mapping.headers.push(header.to_owned());
            mapping.names.push(name.to_owned());
        }
        Ok(mapping)
    }

    pub fn is_default(&self) -> bool {
        self.notation.is_default() && self.headers.is_empty()
    }

    fn given(&self, headers: &[String], at: usize) -> Option<&String> {
        place_of(headers, at, &self.headers).map(|place| &self.names[place])
    }

    /// Fails if `--column` names a column that is not among the file's `headers`. Otherwise a misspelled option would leave
    /// the values in the column that their header matches.
    pub fn check_headers(&self, headers: &[String]) -> Result<()> {
        if let Some(unknown) = self.headers.iter().find(|own| !headers.contains(own)) {
            bail!(
                "--column: the file has no column \"{unknown}\"; it has {}",
                headers.join(", ")
            );
        }
        Ok(())
    }

    /// Returns the name by which a member of a JSON object is looked up in the table. Fails if `--column` has the member
    /// only in another spelling. A JSON file has no header for [`Mapping::check_headers`].
    pub fn name_of_member<'a>(&'a self, member: &'a str) -> Result<&'a str> {
        let headers = Vec::from_iter(self.headers.iter().map(String::as_str));
        match names::matching(member, &headers) {
            None => Ok(member),
            Some(at) if headers[at] == member => Ok(self.names[at].as_str()),
            Some(at) => bail!(
                "--column has \"{}\", but the file has \"{member}\"\n  correct the option, or add one for this spelling",
                headers[at]
            ),
        }
    }

    /// The names by which the file's columns are looked up in the table.
    pub fn names(&self, headers: &[String]) -> Vec<String> {
        Vec::from_iter(
            (0..headers.len()).map(|at| self.given(headers, at).unwrap_or(&headers[at]).clone()),
        )
    }

    /// Creates a table with the columns of a file, under normalized names, and maps the file to it.
    pub async fn create_table(
        &mut self,
        client: &Client,
        table: &str,
        columns: Vec<(String, DataType)>,
    ) -> Result<()> {
        if columns.is_empty() {
            bail!("cannot create {table}, because the file has no columns");
        }
        let (headers, types): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        self.check_headers(&headers)?;
        let normalized = names::of_columns(headers.iter().map(String::as_str))
            .into_iter()
            .enumerate();
        self.names = Vec::from_iter(
            normalized.map(|(at, name)| self.given(&headers, at).cloned().unwrap_or(name)),
        );
        self.headers = headers;
        let list = self
            .names
            .iter()
            .zip(types)
            .map(|(name, of)| format!("{} {}", quoted(name), of.name()));
        let definition = format!(
            "{} ({})",
            quoted_relation(table),
            Vec::from_iter(list).join(", ")
        );
        client
            .execute(&format!("CREATE TABLE {definition}"), &[])
            .await?;
        Ok(writeln!(std::io::stdout(), "created table {definition}")?)
    }
}

pub async fn is_missing(client: &Client, table: &str) -> Result<bool> {
    let (query, name) = (
        "SELECT 1 WHERE pg_catalog.to_regclass($1) IS NULL",
        [Value::Text(quoted_relation(table))],
    );
    Ok(!client.sql(query, &name).await?.collect().await?.is_empty())
}

/// Fails if a table exists whose name was only derived from the name of a file.
pub async fn check_missing(client: &Client, table: &str) -> Result<()> {
    anyhow::ensure!(
        is_missing(client, table).await?,
        "table {table} already exists\n  add the rows to it with --into {table}, or name a new table with --into"
    );
    Ok(())
}
