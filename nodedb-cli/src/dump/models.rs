//! The models of a dump, and the clauses `EMBED` that use them.
//!
//! Models come first, since a materialized view can call one. The clauses come last, so that the load keeps the vectors.

use anyhow::Result;
use nodedb_types::access::ObjectKind;
use tokio_postgres::Client;

use super::item::Kind;
use super::item::secret::{Secret, public_url};
use super::table::Column;
use super::{Dump, Gap, Object, Script, access, ask, events, literal, quoted};

/// The columns of `SHOW MODELS WITH SECRETS` that are options, except the API key.
const OPTIONS: [(usize, &str); 8] = [
    (2, "provider"),
    (3, "url"),
    (4, "model"),
    (5, "dimensions"),
    (6, "send_dimensions"),
    (7, "batch_size"),
    (8, "timeout_ms"),
    (10, "task"),
];
/// The table, the column, the text, the model, and whether the consumer is paused.
const EMBEDDINGS: &str = "SELECT quote_ident(e.schema_name) || '.' || quote_ident(e.table_name), quote_ident(e.column_name), \
     CASE WHEN e.is_expression THEN pg_get_expr(e.source_column, 0) ELSE quote_ident(e.source_column) END, \
     quote_ident(e.model), c.state = 'paused' \
     FROM pg_catalog.ndb_embeddings e LEFT JOIN pg_catalog.ndb_consumers c ON c.id = e.consumer_id ORDER BY 1, 2";

#[derive(Default)]
pub struct Models {
    pub definitions: Script,
    pub embeddings: Script,
}

/// Builds the dump's statements for embedding models, and for the `EMBED` clauses of columns.
///
/// Only a superuser can read a model's API key. So a dump by any other role omits the models, and has plain columns in
/// place of the `EMBED` columns.
pub async fn read(client: &Client, dump: &Dump) -> Result<Models> {
    let mut out = Models::default();
    if dump.postgres {
        return Ok(out);
    }
    if ask(client, "SHOW is_superuser")
        .await?
        .iter()
        .all(|row| row.text(0) != "on")
    {
        for model in ask(client, "SHOW MODELS").await? {
            eprintln!(
                "left out: model {}, and EMBED on the columns that use it",
                model.text(0)
            );
        }
        return Ok(out);
    }
    for model in ask(client, "SHOW MODELS WITH SECRETS").await? {
        let object = Object::new("MODEL", &quoted(model.text(0)));
        let (whole, public) = (model.text(3), public_url(model.text(3)));
        let url = Secret::new(
            &object,
            "URL PARAMETERS",
            if whole == public { "" } else { whole },
        );
        let key = Secret::new(&object, "KEY", model.text(11));
        let options = |url: &str| {
            let option = |(at, name): (usize, &str)| match (name, model.field(at)?) {
                ("send_dimensions", value) => (value == "t").then(|| format!("{name} = true")),
                ("task", "embed") => None,
                ("url", _) => Some(format!("url = {url}")),
                (_, value) => Some(format!("{name} = {}", literal(value))),
            };
            Vec::from_iter(OPTIONS.into_iter().filter_map(option)).join(", ")
        };
        let written = options(&url.written(dump).unwrap_or_else(|| literal(&public)));
        let more = key.written(dump).map(|key| format!(", api_key = {key}"));
        let sql = format!(
            "CREATE {object} WITH ({written}{})",
            more.unwrap_or_default()
        );
        let items = [
            Some(
                object
                    .item(Kind::Model, &sql)
                    .compared_by(&options(&literal(&public))),
            ),
            url.item(|text| format!("SET (url = {text})")),
            key.item(|text| format!("SET (api_key = {text})")),
        ];
        out.definitions
            .define_by(Gap::None, &sql, items.into_iter().flatten())?;
        access::write_whole(
            &object,
            model.text(1),
            (ObjectKind::Model, model.field(9)),
            dump,
            &mut out.definitions,
        )?;
        out.definitions.empty_line()?;
    }
    for embedding in ask(client, EMBEDDINGS).await? {
        let [table, column, source, model] = [0, 1, 2, 3].map(|at| embedding.text(at));
        let body = format!("({source}) USING {model}");
        let item = Column::new("TABLE", table, column).property(
            Kind::Embedding,
            "EMBED",
            "ADD EMBED",
            &body,
        );
        let sql = format!("ALTER TABLE {table} ALTER {column} ADD EMBED {body}");
        out.embeddings.define_by(Gap::After, &sql, [item])?;
        if embedding.field(4) == Some("t") {
            events::pause(
                &format!("{table}.{column}"),
                "embedding",
                &mut out.embeddings,
            )?;
        }
    }
    Ok(out)
}
