//! The address of one value, and the statements that read and write it.
//!
//! `/v1/values/{schema}/{table}/{column}?id=7` names a row by conditions on its columns. Nothing is looked up in the catalog
//! here. So the binder alone decides what the client may learn about a table (S1), and views work like tables.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{Failure, Result, SqlState};

use crate::http::url::{decoded, parameters};

const PREFIX: &str = "/v1/values/";
/// Bounds the size of the statement.
const CONDITIONS_MAX: usize = 32;

pub(super) struct Address {
    schema: String,
    table: String,
    column: String,
    /// The names of columns, each with the text of its value.
    pub conditions: Vec<(String, String)>,
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
        .with_hint("Write the address of a value like /v1/values/public/photos/content?id=7.")
}

impl Address {
    /// Parses the path and the query string of a URL. Fails with 22023 if they name no value.
    pub(super) fn parse(text: &str) -> Result<Address> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let names = path.strip_prefix(PREFIX).unwrap_or_default().splitn(4, '/');
        // A plus sign stands for a space only in the query string.
        let names = names.map(|name| decoded(&name.replace('+', "%2B")));
        let names = names.collect::<Result<Vec<_>>>()?;
        let Ok([schema, table, column]) = <[String; 3]>::try_from(names) else {
            return Err(invalid("the path must name a schema, a table and a column"));
        };
        let conditions = parameters(query)?;
        if !(1..=CONDITIONS_MAX).contains(&conditions.len()) {
            return Err(invalid(format!(
                "the row must be named by 1 to {CONDITIONS_MAX} URL parameters"
            )));
        }
        let has_invalid_name = [&schema, &table, &column]
            .into_iter()
            .chain(conditions.iter().map(|(name, _)| name))
            .any(|name| name.is_empty() || name.contains('\0'));
        if has_invalid_name {
            return Err(invalid("a name must not be empty or contain a zero byte"));
        }
        Ok(Address {
            schema,
            table,
            column,
            conditions,
        })
    }

    fn relation(&self) -> Sql {
        sql!("{}.{}", Sql::name(&self.schema), Sql::name(&self.table))
    }

    fn condition(&self) -> Sql {
        let names = self.conditions.iter().map(|(name, _)| Sql::name(name));
        let terms = names
            .enumerate()
            .map(|(at, name)| sql!("{} = {}", name, Sql::parameter(at + 1)));
        Sql::join(" AND ", terms)
    }

    /// Returns the query for the value. Its parameters are the values of the conditions. A second row shows that the address is
    /// ambiguous.
    pub(super) fn select(&self) -> Sql {
        sql!(
            "SELECT {} FROM {} WHERE {} LIMIT 2",
            Sql::name(&self.column),
            self.relation(),
            self.condition()
        )
    }

    /// Returns the statement that replaces the value. Its parameters are the values of the conditions, and then the new value.
    pub(super) fn update(&self) -> Sql {
        sql!(
            "UPDATE {} SET {} = {} WHERE {}",
            self.relation(),
            Sql::name(&self.column),
            Sql::parameter(self.conditions.len() + 1),
            self.condition()
        )
    }
}
