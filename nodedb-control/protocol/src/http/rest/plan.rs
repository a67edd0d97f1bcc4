//! Turns a request into one statement (Q2).
//!
//! ```sql
//! WITH source AS (the write or the call)
//! SELECT count(*), json_agg(page), the total, the inserted rows, the new key FROM (the query of the root level) AS page
//! ```
//!
//! So the body, the count and the embedded rows have one snapshot, and values have the form of `to_json`. A write of which
//! nothing is returned runs by itself.

use std::sync::Arc;

use axum::http::Method;
use nodedb_planner::plan::Command;
use nodedb_sql::build::Sql;
use nodedb_sql::parse::Parsed;
use nodedb_sql::sql;
use nodedb_types::trigger::Event;

use super::builder::{Builder, Parameters, Source};
use super::call::{self, Offer};
use super::error::{Error, Result};
use super::media::{Media, Shape};
use super::nesting::Nesting;
use super::payload::Payload;
use super::query::Query;
use super::read::{Read, Rows};
use super::request::Request;
use super::schema::Schema;
use super::syntax::{Item, Level, Range};
use super::write::{Write, Writer};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Read,
    Insert {
        /// Whether `Prefer: resolution` applies.
        resolves: bool,
    },
    Put,
    Update,
    Delete,
    Call {
        is_void: bool,
        is_volatile: bool,
    },
}

/// What the response to a request depends on, beside the result of its statement.
pub(super) struct Plan {
    pub action: Action,
    pub media: Media,
    /// That of the root level.
    pub range: Range,
    /// The query string of `Content-Location`.
    pub canonical: String,
    /// The columns of the body, and where they have embedded rows.
    pub columns: Arc<[(String, Nesting)]>,
}

pub(super) struct Statement {
    pub parsed: Arc<Parsed>,
    pub parameters: Parameters,
}

/// The values that a statement computes beside the number of rows. Those that are `None` are NULL.
#[derive(Default)]
struct Summary {
    body: Option<Sql>,
    /// The number of rows without the range, or the number of written rows.
    total: Option<Sql>,
    inserted: Option<Sql>,
    /// The primary key of a new row, as a JSON object.
    key: Option<Sql>,
}

fn source() -> Sql {
    Sql::name("source")
}

fn page() -> Sql {
    Sql::name("page")
}

impl Summary {
    /// The summary of a read or a call.
    fn of_rows(request: &Request, range: Range, rows: &Rows, body: Option<Sql>) -> Summary {
        let is_counted = request.preferences.get("count").is_some() && range != Range::default();
        Summary {
            body: body.filter(|_| request.method != Method::HEAD),
            total: is_counted.then(|| rows.total()),
            ..Summary::default()
        }
    }

    fn over(self, rows: &Sql) -> Sql {
        let values = [self.body, self.total, self.inserted, self.key];
        let values = Sql::list(values.map(|own| own.unwrap_or_else(|| sql!("NULL"))));
        sql!(
            "SELECT pg_catalog.count(*), {} FROM ({}) AS {}",
            values,
            rows,
            page()
        )
    }
}

fn root(builder: &mut Builder<'_>, level: &Level, source: &Source, from: Sql) -> Result<Rows> {
    builder.aliases.push(source.alias.clone());
    let read = Read {
        level,
        source,
        from,
        links: Vec::new(),
        depth: 0,
    };
    let rows = read.build(builder)?;
    builder.columns = rows.columns();
    Ok(rows)
}

/// Checks the preferences of a request, and chooses the media type of its response.
fn negotiate(request: &Request, raw: Option<&str>) -> Result<Media> {
    request.preferences.check()?;
    Media::choose(&request.headers, raw)
}

type Planned = (Action, Media, Sql);

fn read(builder: &mut Builder<'_>, request: &Request, query: &Query) -> Result<Planned> {
    let relation = builder.schema.require(&request.name)?;
    let source = Source::new(&relation.name, &relation, false);
    let rows = root(builder, &query.root, &source, source.table())?;
    let media = negotiate(request, None)?;
    let body = media.body(&page(), &rows.names(), Shape::default());
    let summary = Summary::of_rows(request, query.root.range, &rows, Some(body));
    Ok((Action::Read, media, summary.over(&rows.query()?)))
}

fn call(builder: &mut Builder<'_>, request: &Request, query: &mut Query) -> Result<Planned> {
    let call = call::build(builder, request, query)?;
    if call.shape.is_scalar && query.root.embeddings.is_empty() {
        query.root.items = vec![Item::All];
    }
    let alias = if call.is_table {
        &call.result.name
    } else {
        "record"
    };
    let result = Source::new(alias, &call.result, true);
    let rows = root(builder, &query.root, &result, result.of(&source()))?;
    let media = negotiate(request, call.media_type())?;
    if request.preferences.max_affected().is_some() && call.shape.is_single {
        let message = "Function must return SETOF or TABLE when max-affected preference is used with handling=strict";
        return Err(Error::new(400, "PGRST128", message));
    }
    let (is_void, is_volatile) = (call.is_void(), call.function.is_volatile());
    let body = (!is_void).then(|| media.body(&page(), &rows.names(), call.shape));
    let summary = Summary::of_rows(request, query.root.range, &rows, body).over(&rows.query()?);
    let statement = sql!("WITH {} AS ({}) {}", source(), call.query, summary);
    let action = Action::Call {
        is_void,
        is_volatile,
    };
    Ok((action, media, statement))
}

fn change(mut writer: Writer<'_, '_>) -> Result<(Action, Write)> {
    let (request, columns) = (writer.request, writer.query.columns.as_deref());
    Ok(match request.method {
        Method::POST => {
            let write = writer.insert(&Payload::read(request, columns)?)?;
            let resolves = !write.conflict.is_empty();
            (Action::Insert { resolves }, write)
        }
        Method::PUT => (Action::Put, writer.put(&Payload::read(request, None)?)?),
        Method::PATCH => (
            Action::Update,
            writer.update(&Payload::read(request, columns)?)?,
        ),
        _ => (Action::Delete, writer.delete()?),
    })
}

fn write(builder: &mut Builder<'_>, request: &Request, query: &mut Query) -> Result<Planned> {
    let (schema, preferences) = (builder.schema, &request.preferences);
    let relation = schema.require(&request.name)?;
    let [target, written] =
        [false, true].map(|is_copy| Source::new(&relation.name, &relation, is_copy));
    let (action, write) = change(Writer {
        builder,
        request,
        query,
        target: &target,
    })?;
    // They have chosen the rows to write. All of those are returned.
    query.root.conditions.clear();
    query.root.range = Range::default();
    let (first, from) = (builder.parameters.values.len(), written.of(&source()));
    let rows = root(builder, &query.root, &written, from)?;
    let (media, mut summary) = (negotiate(request, None)?, Summary::default());
    let page = if preferences.has("return", "representation") {
        summary.body = Some(media.body(&page(), &rows.names(), Shape::default()));
        summary.total = Some(sql!("(SELECT pg_catalog.count(*) FROM {})", source()));
        rows.query()?
    } else {
        builder
            .parameters
            .blank(first..builder.parameters.values.len());
        written.used.take();
        sql!("SELECT 1 FROM {}", source())
    };
    let counts_inserted = match action {
        Action::Insert { resolves } => {
            resolves && preferences.has("resolution", "merge-duplicates")
        }
        _ => action == Action::Put && summary.body.is_some(),
    };
    summary.inserted = counts_inserted.then(|| write.inserted(schema, &written, &source()));
    if matches!(action, Action::Insert { .. }) && preferences.has("return", "headers-only") {
        let key = Vec::from_iter(
            schema
                .key_of(&relation)
                .iter()
                .map(|own| written.column(own)),
        );
        summary.key = (!key.is_empty()).then(|| {
            sql!(
                "(SELECT CAST(pg_catalog.to_json(first.*) AS text) FROM (SELECT {} FROM {} LIMIT 1) AS first)",
                Sql::list(key),
                written.of(&source())
            )
        });
    }
    let returns = summary.body.is_some() || summary.inserted.is_some() || summary.key.is_some();
    let statement = match write.statement {
        Some(statement) if !returns => statement,
        _ => {
            let returning = write.returning(&target, &written.used.take());
            sql!(
                "WITH {} AS ({}) {}",
                source(),
                returning,
                summary.over(&page)
            )
        }
    };
    Ok((action, media, statement))
}

/// Builds the statement of a request whose method is not `OPTIONS`.
pub(super) fn build(schema: &Schema, request: &Request) -> Result<(Plan, Statement)> {
    let is_safe = request.method.is_safe();
    let mut query = Query::read(&request.query, request.is_call && is_safe)?;
    query.root.range = request.narrow(query.root.range)?;
    let (range, mut builder) = (query.root.range, Builder::new(schema));
    let (action, media, statement) = match (request.is_call, is_safe) {
        (true, _) => call(&mut builder, request, &mut query)?,
        (false, true) => read(&mut builder, request, &query)?,
        (false, false) => write(&mut builder, request, &mut query)?,
    };
    let plan = Plan {
        action,
        media,
        range,
        canonical: query.canonical,
        columns: builder.columns.into(),
    };
    let statement = Statement {
        parsed: Arc::new(statement.statement()?),
        parameters: builder.parameters,
    };
    Ok((plan, statement))
}

/// The value of the header `Allow` for the resource of a request. It does not depend on privileges.
pub(super) fn methods(schema: &Schema, request: &Request) -> Result<String> {
    if request.is_call {
        return match &call::overloads(schema, request)[..] {
            [] => Err(Offer::default().not_found(schema, request)),
            all if all.iter().all(|own| own.is_volatile()) => Ok("OPTIONS,POST".to_owned()),
            _ => Ok("OPTIONS,GET,HEAD,POST".to_owned()),
        };
    }
    let relation = schema.require(&request.name)?;
    let takes = |event, command| match schema.catalog().view(&relation.name) {
        Some(view) => {
            view.has_instead_of(event)
                || nodedb_query::updatable_columns(view, command, true, &schema.binding()).is_ok()
        }
        None => relation.view.is_none(),
    };
    let inserts = takes(Event::Insert, Command::Insert);
    let updates = takes(Event::Update, Command::Update);
    let all = [
        ("OPTIONS,GET,HEAD", true),
        ("POST", inserts),
        (
            "PUT",
            inserts && updates && !schema.key_of(&relation).is_empty(),
        ),
        ("PATCH", updates),
        ("DELETE", takes(Event::Delete, Command::Delete)),
    ];
    Ok(Vec::from_iter(all.iter().filter(|own| own.1).map(|own| own.0)).join(","))
}
