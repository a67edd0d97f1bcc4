//! `DESCRIBE` of a collection of documents: which fields there are, of which types, and how often.

use nodedb_query::catalog::{qualified, quoted};
use nodedb_types::Result;
use nodedb_types::schema::DOCUMENT;
use sqlparser::ast;

use super::Session;
use nodedb_sql::parse;

/// A text as SQL writes it.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Session {
    pub(super) fn holds_documents(&self, name: &ast::ObjectName) -> Result<bool> {
        let catalog = self.catalog();
        let collection = catalog.collection(&catalog.relation(name)?).cloned();
        Ok(collection.is_some_and(|collection| collection.document().is_some()))
    }

    /// The query that counts the fields. Columns come first, in their order.
    pub(super) fn fields_of(&self, name: &ast::ObjectName) -> Result<ast::Statement> {
        let catalog = self.catalog();
        let collection = catalog.require(&catalog.relation(name)?)?;
        let from = qualified(&collection.name);
        let columns = collection.shown().filter(|(_, c)| c.name != DOCUMENT);
        let mut parts: Vec<String> = columns
            .map(|(at, column)| {
                format!(
                    "SELECT {at}, {}, {}, true, count({}) FROM {from}",
                    literal(&column.name),
                    literal(&column.data_type.name()),
                    quoted(&column.name),
                )
            })
            .collect();
        let last = collection.columns.len();
        parts.push(format!(
            "SELECT {last}, f.path, f.type, false, count(*) \
             FROM {from} AS d, jsonb_fields(d.{DOCUMENT}) AS f GROUP BY f.path, f.type"
        ));
        parse::one(&format!(
            "SELECT field, type, is_column AS column, documents, \
             round(100.0 * documents / greatest((SELECT count(*) FROM {from}), 1), 1) AS percent \
             FROM ({}) AS all_fields (place, field, type, is_column, documents) \
             ORDER BY place, field, type",
            parts.join(" UNION ALL ")
        ))
    }
}
