//! The requests about the schema, and the check that precedes the other requests of a generated client.

use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Failure, Result, Value};

use crate::client_schema::ClientSchema;

/// A parsed schema takes about this many times the bytes of its JSON.
const PARSED_FACTOR: usize = 2;

/// The schema that a generated client expects, and the last catalog version that was found to match it. Its memory counts
/// as kept by the session (B2).
#[derive(Default)]
pub(super) struct Expected(Option<(ClientSchema, u64, Charge)>);

impl Expected {
    /// Parses the schema that the client expects, and stores it if it matches the catalog. Otherwise it fails and keeps the
    /// previous one.
    pub(super) fn set(&mut self, text: &str, session: &Session) -> Result<()> {
        let (schema, version) = (ClientSchema::parse(text)?, session.catalog_version());
        schema.check(session)?;
        let memory = session.keep(PARSED_FACTOR * text.len())?;
        self.0 = Some((schema, version, memory));
        Ok(())
    }

    /// Checks the client's expected schema against the catalog, if the catalog has changed since the last check.
    pub(super) fn check(&mut self, session: &Session) -> Result<()> {
        let Some((schema, fitted, _)) = &mut self.0 else {
            return Ok(());
        };
        let version = session.catalog_version();
        if *fitted != version {
            schema.check(session)?;
            *fitted = version;
        }
        Ok(())
    }
}

/// Returns a result that describes the schema to a client. It has one row for each table, with the description as JSON
/// text.
pub(super) fn describe(session: &Session) -> Result<Execution> {
    let (name, data_type) = ("table".to_owned(), DataType::Text(None));
    let mut rows = BatchBuilder::new(&[(name.clone(), data_type)]);
    for table in ClientSchema::describe(session).tables {
        let json = serde_json::to_string(&table).map_err(|e| Failure::internal(e.to_string()))?;
        rows.push_value(0, &Value::Text(json))?;
        rows.end_row();
    }
    let columns = Arc::new([ResultColumn::plain(name, data_type)]);
    let (tag, rows) = (Tag::Rows("SELECT"), vec![rows.finish()?]);
    Ok(Execution::ready(columns, tag, rows))
}
