//! Names of relations and schemas, and suggestions for mistyped names.

mod search_path;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use search_path::{NameResolver, SearchPath, Sought};

/// The schema of the built-in objects.
pub const PG_CATALOG: &str = "pg_catalog";

/// The default schema for unqualified names. It always exists.
pub const PUBLIC: &str = "public";

/// How the schemas of sessions' temporary tables begin.
const TEMPORARY: &str = "pg_temp_";

/// The alias by which a session refers to the schema of its own temporary tables.
pub const OWN_TEMPORARY: &str = "pg_temp";

/// The schema of names that no relation has.
const NOWHERE: &str = "";

/// What stands between schema and name where both are one text. No name has it.
const SEPARATOR: char = '\0';

/// The schema-qualified name of a table, an index, a sequence or a view.
///
/// It is displayed without the schema, which is how messages show it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RelationName {
    /// `None`: [`PUBLIC`].
    schema: Option<Arc<str>>,
    name: String,
}

impl RelationName {
    pub fn new(schema: &str, name: impl Into<String>) -> RelationName {
        RelationName {
            schema: (schema != PUBLIC).then(|| schema.into()),
            name: name.into(),
        }
    }

    pub fn schema(&self) -> &str {
        self.schema.as_deref().unwrap_or(PUBLIC)
    }

    /// Returns `name` qualified with the same schema as `self`.
    #[must_use]
    pub fn beside(&self, name: impl Into<String>) -> RelationName {
        RelationName {
            schema: self.schema.clone(),
            name: name.into(),
        }
    }

    /// Whether the relation is in a temporary schema, and so ends with the session that created it.
    pub fn is_temporary(&self) -> bool {
        self.schema().starts_with(TEMPORARY)
    }

    /// Formats the name for a "does not exist" message. The schema is included if the statement named one other than
    /// `public`.
    pub fn wanted(&self) -> String {
        match self.schema() {
            PUBLIC | NOWHERE => self.name.clone(),
            schema => format!("{schema}.{}", self.name),
        }
    }

    /// Encodes the qualified name as the single string that the catalog and the cores store: the schema, a NUL character,
    /// and the name. For the schema `public`, it is just the name.
    pub fn spelling(&self) -> String {
        match &self.schema {
            None => self.name.clone(),
            Some(schema) => format!("{schema}{SEPARATOR}{}", self.name),
        }
    }

    pub fn from_spelling(text: &str) -> RelationName {
        match text.split_once(SEPARATOR) {
            None => text.into(),
            Some((schema, name)) => RelationName::new(schema, name),
        }
    }
}

/// One in `public`.
impl From<&str> for RelationName {
    fn from(name: &str) -> RelationName {
        RelationName::new(PUBLIC, name)
    }
}

impl Deref for RelationName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for RelationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for RelationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema(), self.name)
    }
}

/// The schema of the temporary tables of a session.
pub fn temporary_schema(session: u64) -> Arc<str> {
    format!("{TEMPORARY}{session}").into()
}

/// Returns the name most similar to `wanted`, for a "did you mean" hint. `None` if no name is close enough.
pub fn similar<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let limit = (wanted.chars().count() / 3).clamp(1, 3);
    names
        .into_iter()
        .filter(|name| name.len().abs_diff(wanted.len()) <= 4 * limit)
        // Two exchanged neighbours count as one edit.
        .map(|name| (strsim::osa_distance(wanted, name), name))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_is_offered() {
        let names = ["packages", "package_files", "users"];
        assert_eq!(similar("pakages", names), Some("packages"));
        assert_eq!(similar("user", names), Some("users"));
        assert_eq!(similar("nmae", ["id", "name"]), Some("name"));
        assert_eq!(similar("orders", names), None);
    }

    #[test]
    fn a_name_keeps_its_schema_as_one_text() {
        for name in [RelationName::new("a.b", "c"), "public.t".into(), "t".into()] {
            assert_eq!(RelationName::from_spelling(&name.spelling()), name);
        }
        assert_eq!(RelationName::from("t").spelling(), "t");
        assert_eq!(RelationName::new("public", "t"), "t".into());
        assert_eq!(RelationName::new("s", "t").to_string(), "t");
    }
}
