//! Reads from the catalog what the type of a result does not tell about a column: see [`Shape`].

use anyhow::Result;
use nodedb_client::{Client, DataType, Value};
use nodedb_files::text::shape::Shape;

use super::quoted_relation;

const ATTRIBUTES: &str = "SELECT attname::pg_catalog.text, atttypid::pg_catalog.int8, atttypmod \
    FROM pg_catalog.pg_attribute WHERE attnum > 0 AND NOT attisdropped AND attrelid = ";
const TYPE: &str = "SELECT typbasetype::pg_catalog.int8, typtypmod, typelem::pg_catalog.int8, \
    typrelid::pg_catalog.int8 FROM pg_catalog.pg_type WHERE oid::pg_catalog.int8 = $1";

/// Reads the detailed type ([`Shape`]) of each column from the catalog. An import needs these types to detect lossy casts.
/// The result is in the order of `columns`.
pub(super) async fn of_columns(
    client: &Client,
    collection: &str,
    columns: &[(String, DataType)],
) -> Result<Vec<(String, Shape)>> {
    let name = Value::Text(quoted_relation(collection));
    let found = attributes(client, "pg_catalog.to_regclass($1)", name).await?;
    let shape = |name: &str, of| match found.iter().find(|(own, _)| own == name) {
        None | Some((_, Shape::Plain(_))) => Shape::Plain(of),
        Some((_, shape)) => shape.clone(),
    };
    let shapes = columns.iter();
    Ok(Vec::from_iter(
        shapes.map(|(name, of)| (name.clone(), shape(name, *of))),
    ))
}

/// `relation`: an expression over `parameter` that gives the OID of a table or a composite type.
async fn attributes(
    client: &Client,
    relation: &str,
    parameter: Value,
) -> Result<Vec<(String, Shape)>> {
    let sql = format!("{ATTRIBUTES}{relation} ORDER BY attnum");
    let mut all = Vec::new();
    for row in client.sql(&sql, &[parameter]).await?.collect().await? {
        if let [Value::Text(name), Value::Int8(oid), Value::Int4(modifier)] = row.values() {
            let shape = Box::pin(of_type(client, *oid, *modifier)).await?;
            all.push((name.clone(), shape));
        }
    }
    Ok(all)
}

async fn of_type(client: &Client, oid: i64, modifier: i32) -> Result<Shape> {
    use Value::{Int4, Int8};
    if let Some(shape) = Shape::of_oid(oid as u32, modifier) {
        return Ok(shape);
    }
    let rows = client.sql(TYPE, &[Int8(oid)]).await?.collect().await?;
    Ok(match rows.first().map(|row| row.values()) {
        Some([Int8(base @ 1..), Int4(modifier), ..]) => {
            Box::pin(of_type(client, *base, *modifier)).await?
        }
        Some([_, _, Int8(element @ 1..), _]) => {
            match Box::pin(of_type(client, *element, modifier)).await? {
                plain @ Shape::Plain(_) => plain,
                other => Shape::Array(other.into()),
            }
        }
        Some([.., Int8(relation @ 1..)]) => {
            let fields = attributes(client, "$1::pg_catalog.int8", Int8(*relation)).await?;
            Shape::Row(fields.into_iter().map(|(_, shape)| shape).collect())
        }
        _ => Shape::Plain(DataType::Text(None)),
    })
}
