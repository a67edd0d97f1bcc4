//! The tool `search`: one query that fuses a table's fulltext index and its embedded columns with `rrf`.
//!
//! The query runs like one that the client has written, so privileges, policies and masks apply (S1). Rankings that the
//! binder would refuse are left out beforehand, so that the others still work.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_expr::name::qualified;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::limits::RANKINGS_MAX;
use nodedb_types::schema::IndexState;
use nodedb_types::vector::Metric;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::rows::{self, invalid};
use crate::http::visible::{Visible, no_table};

pub(super) const LIMIT_DEFAULT: usize = 10;
pub(super) const LIMIT_MAX: usize = 1000;
/// The longest text, bytes. Models refuse or cut much longer ones.
const TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Arguments {
    table: String,
    text: String,
    schema: Option<String>,
    columns: Option<Vec<String>>,
    limit: Option<usize>,
}

/// The rankings of a table that a session may use. There is at least one.
pub(super) struct Rankings {
    /// The columns of the oldest fulltext index, which is the one that the table's name means in a search.
    fulltext: Option<Vec<usize>>,
    embedded: Vec<Embedded>,
}

struct Embedded {
    column: usize,
    model: String,
    /// The metric of the column's vector index, so that the index is used.
    metric: Metric,
}

impl Rankings {
    /// Fails with 42501 if the session may use none of the table's rankings, and with 55000 if there are none.
    pub(super) fn of(visible: &Visible, table: &Collection) -> Result<Rankings> {
        let mut indexes = visible.catalog.indexes_by_age(table.id);
        indexes.retain(|index| index.state != IndexState::WriteOnly);
        let mut refusal = None;
        let mut is_allowed =
            |checked: Result<()>| checked.map_err(|failure| refusal = Some(failure)).is_ok();
        let fulltext = indexes.iter().find(|index| index.method == "fulltext");
        let fulltext =
            fulltext.filter(|index| is_allowed(check_columns(visible, table, &index.columns)));
        let mut embedded = Vec::new();
        for embedding in &table.properties.embeddings {
            let (column, model) = (embedding.column, visible.catalog.model_of(embedding)?);
            if is_allowed(
                check_columns(visible, table, &[column])
                    .and_then(|()| model.check_usage(&visible.who)),
            ) {
                let own = indexes.iter().filter(|index| index.columns == [column]);
                let mut classes = own.filter_map(|index| index.operator_class_at(0));
                embedded.push(Embedded {
                    column,
                    model: str::to_owned(&model.name),
                    metric: classes
                        .find_map(Metric::from_operator_class)
                        .unwrap_or(Metric::Cosine),
                });
            }
        }
        embedded.truncate(RANKINGS_MAX - usize::from(fulltext.is_some()));
        if fulltext.is_none() && embedded.is_empty() {
            return Err(refusal.unwrap_or_else(|| not_searchable(table)));
        }
        Ok(Rankings {
            fulltext: fulltext.map(|index| index.columns.clone()),
            embedded,
        })
    }

    /// Names the columns whose words are searched, and the embedded columns with their distance operators.
    pub(super) fn json(&self, table: &Collection) -> Json {
        let name = |at: usize| table.columns[at].name.as_str();
        let fulltext = self
            .fulltext
            .iter()
            .flatten()
            .filter(|at| !table.columns[**at].is_hidden);
        let embedded = self.embedded.iter().map(|own| {
            json!({"column": name(own.column), "model": own.model, "operator": own.metric.operator()})
        });
        json!({"fulltext": fulltext.map(|at| name(*at)).collect::<Json>(), "embedded": embedded.collect::<Json>()})
    }

    /// Returns the arguments of `rrf`, and the values of their parameters.
    fn arguments(&self, table: &Collection, alias: &Sql, text: &str) -> (Sql, Vec<Value>) {
        let (mut rankings, mut values) = (Vec::new(), Vec::new());
        if self.fulltext.is_some() {
            values.push(Value::Text(plain_words(text)));
            rankings.push(sql!("text_search_score({}, $1)", alias));
        }
        if !self.embedded.is_empty() {
            values.push(Value::Text(text.to_owned()));
        }
        for own in &self.embedded {
            rankings.push(sql!(
                "{} {} embed({}, {})",
                Sql::name(&table.columns[own.column].name),
                Sql::fill(own.metric.operator(), &[]),
                Sql::string(&own.model),
                Sql::parameter(values.len()),
            ));
        }
        (Sql::list(rankings), values)
    }
}

/// Fails with 42501 unless the session may read the plain values of these columns.
fn check_columns(visible: &Visible, table: &Collection, columns: &[usize]) -> Result<()> {
    if !columns
        .iter()
        .all(|at| visible.may_read(&table.access, *at))
    {
        let message = format!("permission denied to search table {}", table.name);
        return Err(
            Failure::new(SqlState::InsufficientPrivilege, message).with_detail(
                "A search needs the privilege SELECT on the indexed or embedded columns.",
            ),
        );
    }
    table.require_unmasked(columns.iter().copied(), &visible.who, "A search")
}

fn not_searchable(table: &Collection) -> Failure {
    let message = format!(
        "table \"{}\" has neither a fulltext index nor an embedded column",
        table.name
    );
    let hint = format!(
        "Use the tool query. The table's owner can run CREATE INDEX ON {} USING fulltext (…), or add a column with EMBED.",
        qualified(&table.name)
    );
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint)
}

/// Removes what `text_search_score` takes for operators: quotes, a leading minus, and the word `or`. Each word stays once,
/// so that a long text is within the limit of terms.
fn plain_words(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c == '"');
    let words = words.map(|word| word.trim_start_matches('-'));
    let words = words.filter(|word| !word.is_empty() && !word.eq_ignore_ascii_case("or"));
    let mut seen = BTreeSet::new();
    Vec::from_iter(words.filter(|word| seen.insert(*word))).join(" ")
}

/// Returns the select list: the wanted columns, or all that can be read except those that only serve a search.
fn select_list(visible: &Visible, table: &Collection, wanted: &[String]) -> Result<Sql> {
    if wanted.is_empty() {
        let columns = table.shown().filter(|(at, column)| {
            let of = column.data_type;
            visible.may_read(&table.access, *at) && !of.is_dense_vector() && of.name() != "tsvector"
        });
        return Ok(Sql::list(
            columns.map(|(_, column)| Sql::name(&column.name)),
        ));
    }
    if wanted.len() > table.columns.len() {
        return Err(invalid(
            "columns has more names than the table has columns".to_owned(),
        ));
    }
    if let Some(unknown) = wanted
        .iter()
        .find(|name| table.target_column(name).is_none())
    {
        let message = format!(
            "column \"{unknown}\" of table \"{}\" does not exist",
            table.name
        );
        return Err(Failure::new(SqlState::UndefinedColumn, message)
            .with_hint("describe_table shows the names."));
    }
    Ok(Sql::list(wanted.iter().map(|name| Sql::name(name))))
}

/// Returns the relation to search. A text search of a table needs `SELECT` on all its columns, so a session with column
/// privileges searches a subquery. The subquery also has the wanted columns, so that the binder checks them.
fn source(visible: &Visible, table: &Collection, wanted: &[String]) -> Sql {
    let relation = Sql::relation(&table.name);
    let may_read = |at: usize| visible.may_read(&table.access, at);
    if table.kept().all(may_read) {
        return relation;
    }
    let name = |at: usize| &table.columns[at].name;
    let columns = table
        .kept()
        .filter(|at| may_read(*at) || wanted.contains(name(*at)));
    let columns = Sql::list(columns.map(|at| Sql::name(name(at))));
    sql!("(SELECT {} FROM {})", columns, relation)
}

pub(super) async fn run(session: &mut Session, wanted: Arguments) -> Result<Json> {
    let (text, limit) = (wanted.text.trim(), wanted.limit.unwrap_or(LIMIT_DEFAULT));
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(invalid(format!("limit must be 1 to {LIMIT_MAX}")));
    }
    if !(1..=TEXT_BYTES_MAX).contains(&text.len()) {
        return Err(invalid(format!(
            "text must have 1 to {TEXT_BYTES_MAX} bytes"
        )));
    }
    let visible = Visible::to(session);
    let name = visible
        .catalog
        .find(wanted.schema.as_deref(), &wanted.table);
    if !visible.may_read_any(&name) {
        return Err(no_table(&wanted.table));
    }
    let Some(table) = visible.catalog.collection(&name) else {
        return Err(Failure::unsupported("the tool search on a view")
            .with_hint("Search its table, or use bm25_score and embed() in the tool query."));
    };
    let rankings = Rankings::of(&visible, table)?;
    let (alias, columns) = (Sql::name(&name), wanted.columns.unwrap_or_default());
    let (arguments, values) = rankings.arguments(table, &alias, &text.replace('\0', " "));
    let query = sql!(
        "SELECT {} FROM {} AS {} ORDER BY rrf({}) DESC LIMIT {}",
        select_list(&visible, table, &columns)?,
        source(&visible, table, &columns),
        alias,
        arguments,
        Sql::integer(limit),
    );
    let hints = vec![Some(DataType::Text(None)); values.len()];
    let prepared = session
        .prepare(&Arc::new(query.statement()?), &hints)
        .await?;
    let execution = session.run(&prepared, &values.into()).await?;
    let mut found = rows::first(execution, limit, false).await?;
    found["search"] = rankings.json(table);
    Ok(found)
}
