//! Imports an upload: `CREATE TABLE` if that is wanted, and `COPY`, in one transaction.
//!
//! Objects of NDJSON may omit different columns with defaults. Each run of rows that omit the same ones is one `COPY`.

use std::sync::atomic::Ordering;

use nodedb_control::session::copy::CopyIn;
use nodedb_control::session::execution::Tag;
use nodedb_control::session::{Session, budget};
use nodedb_files::text::TextFormat;
use nodedb_files::text::names::matching;
use nodedb_files::text::shape::Shape;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::schema::{DOCUMENT, Engine};
use nodedb_types::{DataType, Failure, RelationName, Result};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use sqlparser::ast::{Ident, ObjectName};

use super::file::{Format, Pass, Piece, Target, Wanted, broken_off};
use super::{Upload, invalid};
use crate::http::cancel::Named;

/// Longest name of a type, bytes.
const TYPE_BYTES_MAX: usize = 256;

/// The body of an HTTP request to import an uploaded file into a table. Its names are not quoted.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Import {
    table: String,
    schema: Option<String>,
    #[serde(default)]
    create: bool,
    columns: Option<Vec<Column>>,
    #[serde(default)]
    primary_key: Vec<String>,
}

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields)]
struct Column {
    /// Its position in the preview.
    source: usize,
    name: Option<String>,
    #[serde(rename = "type")]
    data_type: Option<String>,
}

/// A column of the file, with its name in the table and its type for `CREATE TABLE`.
struct Chosen<'a> {
    source: usize,
    name: &'a str,
    data_type: Sql,
}

fn name(text: &str) -> Result<Sql> {
    if text.is_empty() || text.contains('\0') {
        Err(invalid("a name must not be empty or contain a zero byte"))
    } else {
        Ok(Sql::name(text))
    }
}

fn names<'a>(all: impl Iterator<Item = &'a str>) -> Result<Sql> {
    Ok(Sql::list(all.map(name).collect::<Result<Vec<_>>>()?))
}

impl Import {
    pub(super) async fn run(
        &self,
        session: &mut Session,
        upload: &Upload,
        named: &Named,
    ) -> Result<Json> {
        let _slot = budget::take_slot(session)?;
        session.begin_block(Modes::default())?;
        match self.write(session, upload, named).await {
            Ok(json) => session.commit_block().await.map(|()| json),
            Err(failure) => {
                session.roll_back_block().await;
                Err(budget::refusal(session, failure.without_position()).await)
            }
        }
    }

    fn chosen<'a>(&'a self, upload: &'a Upload) -> Result<Vec<Chosen<'a>>> {
        let found = &upload.preview.columns;
        let as_found = |source: usize| {
            let (name, data_type) = found
                .get(source)
                .ok_or_else(|| invalid(format!("the file has no column at position {source}")))?;
            let data_type = Sql::data_type(data_type);
            let name = if self.create {
                &upload.preview.names[source]
            } else {
                name
            };
            Ok(Chosen {
                source,
                name,
                data_type,
            })
        };
        let Some(columns) = &self.columns else {
            return (0..found.len()).map(as_found).collect();
        };
        if !(1..=COLUMNS_MAX).contains(&columns.len()) {
            return Err(invalid(format!(
                "\"columns\" must have 1 to {COLUMNS_MAX} items"
            )));
        }
        let choose = |column: &'a Column| {
            let mut chosen = as_found(column.source)?;
            chosen.name = column.name.as_deref().unwrap_or(chosen.name);
            match &column.data_type {
                Some(_) if !self.create => return Err(invalid("\"type\" needs \"create\"")),
                Some(text) if text.len() > TYPE_BYTES_MAX => {
                    return Err(invalid("\"type\" is too long"));
                }
                Some(text) => chosen.data_type = Sql::written_type(text)?,
                None => {}
            }
            Ok(chosen)
        };
        columns.iter().map(choose).collect()
    }

    async fn create(
        &self,
        session: &mut Session,
        table: &ObjectName,
        chosen: &[Chosen<'_>],
    ) -> Result<()> {
        let column = |own: &Chosen<'_>| Ok(sql!("{} {}", name(own.name)?, own.data_type.clone()));
        let mut parts = chosen.iter().map(column).collect::<Result<Vec<_>>>()?;
        if !self.primary_key.is_empty() {
            parts.push(sql!(
                "PRIMARY KEY ({})",
                names(self.primary_key.iter().map(String::as_str))?
            ));
        }
        let create = sql!(
            "CREATE TABLE {} ({})",
            Sql::written(table),
            Sql::list(parts)
        );
        session.run_built(&create, &[]).await.map(drop)
    }

    async fn write(&self, session: &mut Session, upload: &Upload, named: &Named) -> Result<Json> {
        let parts = self.schema.iter().chain([&self.table]);
        let parts = parts.map(|part| name(part).map(|_| Ident::with_quote('"', part)));
        let written = ObjectName::from(parts.collect::<Result<Vec<_>>>()?);
        let mut chosen = self.chosen(upload)?;
        let relation = if self.create {
            let relation = session.catalog().new_relation(&written)?;
            self.create(session, &written, &chosen).await?;
            relation
        } else if self.primary_key.is_empty() {
            session.catalog().relation(&written)?
        } else {
            return Err(invalid("\"primary_key\" needs \"create\""));
        };
        let table = session.catalog().require(&relation)?.clone();
        let are_documents = table.engine == Engine::Document
            && upload.file.format == Format::Text(TextFormat::Ndjson)
            && self.columns.is_none();
        if are_documents && !upload.file.notation.is_default() {
            return Err(Failure::unsupported("a date format for documents"));
        }
        let known = Vec::from_iter(table.shown().map(|(_, own)| own.name.as_str()));
        for own in chosen.iter_mut().filter(|_| !are_documents) {
            match matching(own.name, &known) {
                Some(at) => own.name = known[at],
                None if table.target_column(own.name).is_some() => {}
                None => break,
            }
            // A name that is not exact is compared with each of the table's.
            tokio::task::yield_now().await;
        }
        // COPY reports a column that the table lacks.
        let of_table = |own: &Chosen<'_>| {
            let found = table.target_column(own.name).map(|at| &table.columns[at]);
            Target {
                source: own.source,
                data_type: found.map_or(DataType::Text(None), |column| column.data_type),
                shape: found.map_or(Shape::Plain(DataType::Text(None)), Shape::of_column),
                has_default: found.is_some_and(|own| own.default.is_some() || own.domain.is_some()),
            }
        };
        let (columns, wanted) = if are_documents {
            let declared = table
                .shown()
                .map(|(_, own)| (own.name.clone(), Shape::of_column(own)));
            (vec![DOCUMENT], Wanted::Objects(declared.collect()))
        } else {
            (
                chosen.iter().map(|own| own.name).collect(),
                Wanted::Columns(chosen.iter().map(of_table).collect()),
            )
        };
        let in_file = upload.preview.columns.iter().map(|(name, _)| name.clone());
        let mut pieces = upload
            .file
            .rows(in_file.collect(), wanted, session.deadline())?;
        let (mut piece, mut rows) = (pieces.next().await?, 0);
        loop {
            let given = (0..columns.len()).filter(|at| !piece.omitted.contains(at));
            let given = Vec::from_iter(given.map(|at| columns[at]));
            let mut copy = begin_copy(session, &relation, &given)?;
            if let Err(failure) = feed(&mut copy, (&mut piece, &mut pieces), upload, named).await {
                return Err(copy.give_up(failure).await);
            }
            let Tag::Changed(_, copied) = copy.finish_in(session).await?.tag else {
                return Err(broken_off());
            };
            rows += copied;
            if piece.rows == 0 {
                break;
            }
        }
        named.check()?;
        Ok(
            json!({"schema": relation.schema(), "table": &*relation, "created": self.create, "rows": rows}),
        )
    }
}

fn begin_copy(session: &Session, relation: &RelationName, columns: &[&str]) -> Result<CopyIn> {
    if columns.is_empty() {
        let table = session.catalog().require(relation)?.clone();
        return session.copy_defaults(table);
    }
    let (table, columns) = (Sql::relation(relation), names(columns.iter().copied())?);
    let statement = sql!("COPY {} ({}) FROM STDIN", table, columns).statement()?;
    let no_binary = |_: &[u8], _: &DataType, _| Err(Failure::internal("the rows are text"));
    session
        .copy_in(&statement, no_binary)?
        .ok_or_else(broken_off)
}

/// Feeds a piece, and those after it that omit the same columns. It leaves the next one in `piece`.
async fn feed(
    copy: &mut CopyIn,
    (piece, pieces): (&mut Piece, &mut Pass<Piece>),
    upload: &Upload,
    named: &Named,
) -> Result<()> {
    let omitted = piece.omitted.clone();
    while piece.rows > 0 && piece.omitted == omitted {
        named.check()?;
        copy.feed(&piece.text).await?;
        upload
            .rows_imported
            .fetch_add(piece.rows, Ordering::Relaxed);
        tokio::task::yield_now().await;
        *piece = pieces.next().await?;
    }
    Ok(())
}
