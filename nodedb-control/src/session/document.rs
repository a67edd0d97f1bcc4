//! `DESCRIBE` of a document collection: its fields, with their types and frequencies.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::Result;
use nodedb_types::schema::DOCUMENT;
use sqlparser::ast;

use super::Session;

pub(super) fn holds_documents(session: &Session, name: &ast::ObjectName) -> Result<bool> {
    let catalog = session.catalog();
    let collection = catalog.collection(&catalog.relation(name)?).cloned();
    Ok(collection.is_some_and(|collection| collection.document().is_some()))
}

/// Builds the query for `DESCRIBE` of a document collection, which counts how often each field occurs. The declared
/// columns come first, in their order.
pub(super) fn fields_of(session: &Session, name: &ast::ObjectName) -> Result<ast::Statement> {
    let catalog = session.catalog();
    let collection = catalog.require(&catalog.relation(name)?)?;
    let from = Sql::relation(&collection.name);
    let columns = collection.shown().filter(|(_, c)| c.name != DOCUMENT);
    let columns = columns.map(|(at, column)| {
        sql!(
            "SELECT {}, {}, {}, true, count({}) FROM {}",
            Sql::integer(at),
            Sql::string(&column.name),
            Sql::string(&column.data_type.name()),
            Sql::name(&column.name),
            from,
        )
    });
    let fields = sql!(
        "SELECT {}, f.path, f.type, false, count(*) \
         FROM {} AS d, jsonb_fields(d.{}) AS f GROUP BY f.path, f.type",
        Sql::integer(collection.columns.len()),
        from,
        Sql::name(DOCUMENT),
    );
    sql!(
        "SELECT field, type, is_column AS column, documents, \
         round(100.0 * documents / greatest((SELECT count(*) FROM {}), 1), 1) AS percent \
         FROM ({}) AS all_fields (place, field, type, is_column, documents) \
         ORDER BY place, field, type",
        from,
        Sql::join(" UNION ALL ", columns.chain([fields])),
    )
    .tree()
}
