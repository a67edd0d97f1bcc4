//! The search path, and the one resolver of names (S3).
//!
//! What a name means depends on three inputs: the path, the current role, and the session's own temporary schema. The
//! schemas of a [`SearchPath`] are private, so only a [`NameResolver`] can walk them. Its rules are those of PostgreSQL:
//!
//! 1. `$user` stands for the current role, and `pg_temp` for the session's temporary schema.
//! 2. The temporary schema and then `pg_catalog` come first, unless the path gives them a place.
//! 3. Only relations and types are found in the temporary schema without its name.
//! 4. A schema on which the role lacks `USAGE` is skipped. So is the temporary schema of another session.
//! 5. A new object goes into the first schema that the path itself names.

use std::sync::Arc;

use super::{NOWHERE, OWN_TEMPORARY, PG_CATALOG, PUBLIC, RelationName, TEMPORARY};

/// The entry of a path that stands for the current role.
const CURRENT_ROLE: &str = "$user";

/// The kind of object that a name is looked up for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sought {
    RelationOrType,
    /// A routine, an operator, a collation or any other object. A temporary one must be named with its schema.
    Other,
}

/// The schemas in which a name without a schema is looked up, for one role in one session.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SearchPath {
    temporary: Option<Arc<str>>,
    schemas: Vec<Arc<str>>,
    /// Names of other sessions' temporary tables are accepted too, because they do not come from a user.
    is_of_definitions: bool,
}

/// The path of stored definitions. They name every schema except `public`.
impl Default for SearchPath {
    fn default() -> SearchPath {
        SearchPath {
            is_of_definitions: true,
            ..SearchPath::of(vec![PUBLIC.into()])
        }
    }
}

impl SearchPath {
    /// Creates a path of exactly these schemas.
    pub fn of(schemas: Vec<Arc<str>>) -> SearchPath {
        SearchPath {
            temporary: None,
            schemas,
            is_of_definitions: false,
        }
    }

    /// Creates the path that the entries of the setting `search_path` give to `current_role`. That is not the session's
    /// user, who could otherwise capture the names of a `SECURITY DEFINER` routine.
    pub fn of_role(entries: &[Arc<str>], current_role: &Arc<str>) -> SearchPath {
        let expand = |entry: &Arc<str>| match &**entry {
            CURRENT_ROLE => current_role.clone(),
            _ => entry.clone(),
        };
        SearchPath::of(entries.iter().map(expand).collect())
    }

    /// Creates the path of code that runs as another role than its session's. It has the schemas of the objects `homes`
    /// and `public`. The temporary schema comes last, so that the session cannot capture a name.
    pub fn of_owner<'n>(homes: impl IntoIterator<Item = &'n RelationName>) -> SearchPath {
        let homes = homes.into_iter().filter(|name| !name.is_temporary());
        let mut schemas: Vec<Arc<str>> = homes.map(|name| name.schema().into()).collect();
        schemas.extend([PUBLIC.into(), OWN_TEMPORARY.into()]);
        schemas.dedup();
        SearchPath::of(schemas)
    }

    /// Sets the session's temporary schema.
    #[must_use]
    pub fn with_temporary(mut self, temporary: Option<Arc<str>>) -> SearchPath {
        self.temporary = temporary;
        self
    }

    /// Puts `schema` before the schemas that the path names.
    #[must_use]
    pub fn with_first(mut self, schema: &str) -> SearchPath {
        self.schemas.insert(0, schema.into());
        self
    }

    /// The session's temporary schema, if it has one.
    pub fn temporary(&self) -> Option<&Arc<str>> {
        self.temporary.as_ref()
    }

    pub fn is_own_temporary(&self, schema: &str) -> bool {
        self.temporary.as_deref() == Some(schema)
    }

    /// Whether `schema` is the temporary schema of another session.
    pub fn is_foreign(&self, schema: &str) -> bool {
        schema.starts_with(TEMPORARY) && !self.is_own_temporary(schema)
    }

    /// Whether this path is for SQL that is stored in the catalog, such as a view's query.
    pub fn is_of_definitions(&self) -> bool {
        self.is_of_definitions
    }

    /// Whether two paths name the same schemas, whatever their sessions are.
    pub fn has_schemas_of(&self, other: &SearchPath) -> bool {
        self.schemas == other.schemas
    }

    /// Returns the value of the setting `search_path` that gives this path.
    pub fn setting(&self) -> String {
        let names = self.schemas.iter().map(|name| crate::quote::quoted(name));
        names.collect::<Vec<_>>().join(", ")
    }

    /// Returns the memory used by the path's schema names, in bytes.
    pub fn bytes(&self) -> usize {
        self.schemas
            .iter()
            .map(|name| name.len() + 3 * size_of_val(name))
            .sum()
    }

    /// Returns the schema that the qualifier of a name stands for. It is one without objects if the session cannot name it.
    pub fn qualifier<'s>(&'s self, written: &'s str) -> &'s str {
        match written {
            OWN_TEMPORARY => self.temporary.as_deref().unwrap_or(NOWHERE),
            schema if self.is_foreign(schema) && !self.is_of_definitions => NOWHERE,
            schema => schema,
        }
    }

    /// Returns the resolver for a role. `may_use` tells whether the role has `USAGE` on a schema.
    pub fn resolver<F: Fn(&str) -> bool>(&self, may_use: F) -> NameResolver<'_, F> {
        NameResolver {
            path: self,
            may_use,
        }
    }

    /// The schemas that the path names. `pg_temp` stays as it is while the session has no temporary schema.
    fn named(&self) -> impl Iterator<Item = &str> + Clone {
        self.schemas.iter().filter_map(|entry| match &**entry {
            OWN_TEMPORARY => Some(self.temporary.as_deref().unwrap_or(OWN_TEMPORARY)),
            // A dropped role has an empty name.
            NOWHERE => None,
            schema => Some(schema).filter(|schema| !self.is_foreign(schema)),
        })
    }

    /// The schemas in the order of the search, whatever the role may use.
    fn order(&self, sought: Sought) -> impl Iterator<Item = &str> {
        let implied = self.temporary.as_deref().into_iter().chain([PG_CATALOG]);
        let implied = implied.filter(|schema| self.named().all(|named| named != *schema));
        implied.chain(self.named()).filter(move |schema| {
            *schema != OWN_TEMPORARY
                && (sought == Sought::RelationOrType || !self.is_own_temporary(schema))
        })
    }
}

/// Resolves names along a [`SearchPath`] with the privileges of one role.
pub struct NameResolver<'p, F> {
    path: &'p SearchPath,
    may_use: F,
}

impl<'p, F: Fn(&str) -> bool> NameResolver<'p, F> {
    fn is_usable(&self, schema: &str) -> bool {
        schema == PG_CATALOG || self.path.is_own_temporary(schema) || (self.may_use)(schema)
    }

    /// Calls `look` for each schema in the order of the search. Yields what it finds, with the rank of the schema.
    pub fn search<T>(
        &self,
        sought: Sought,
        mut look: impl FnMut(&'p str) -> Option<T>,
    ) -> impl Iterator<Item = (usize, T)> {
        let schemas = self.path.order(sought).enumerate();
        // The privilege is tested last, because that takes longer.
        schemas.filter_map(move |(rank, schema)| {
            let found = look(schema)?;
            self.is_usable(schema).then_some((rank, found))
        })
    }

    /// Returns the position of a schema in the search, or `None` if it is not searched.
    pub fn rank(&self, sought: Sought, schema: &str) -> Option<usize> {
        let mut found = self.search(sought, |own| (own == schema).then_some(()));
        found.next().map(|(rank, ())| rank)
    }

    /// Whether a name without a schema is looked up in `schema`.
    pub fn searches(&self, sought: Sought, schema: &str) -> bool {
        self.rank(sought, schema).is_some()
    }

    /// Resolves a name. Without a `schema` it gets the first one in which it `exists`. If there is none, it gets a schema
    /// without objects, so that a later lookup fails. The caller must check the role's `USAGE` on a written schema.
    pub fn find(
        &self,
        sought: Sought,
        schema: Option<&str>,
        name: &str,
        exists: impl Fn(&RelationName) -> bool,
    ) -> RelationName {
        if let Some(schema) = schema {
            return RelationName::new(self.path.qualifier(schema), name);
        }
        let look = |schema: &str| Some(RelationName::new(schema, name)).filter(&exists);
        let found = self.search(sought, look).next();
        found.map_or_else(|| RelationName::new(NOWHERE, name), |(_, found)| found)
    }

    /// Whether the name of an object means that object without its schema.
    pub fn is_visible(
        &self,
        sought: Sought,
        name: &RelationName,
        exists: impl Fn(&RelationName) -> bool,
    ) -> bool {
        self.find(sought, None, name, exists) == *name
    }

    /// Returns the schemas that the path names, that exist and that the role may use. A new object goes into the first.
    /// It is `pg_temp` if the session has no temporary schema yet. `exists` is asked for the other schemas.
    pub fn named_schemas(&self, exists: impl Fn(&str) -> bool) -> Vec<&'p str> {
        let mut all = Vec::new();
        for schema in self.path.named() {
            let is_found = schema == OWN_TEMPORARY && all.is_empty()
                || [Some(PG_CATALOG), self.path.temporary.as_deref()].contains(&Some(schema))
                || exists(schema) && self.is_usable(schema);
            if is_found && !all.contains(&schema) {
                all.push(schema);
            }
        }
        all
    }

    /// Returns the result of `current_schemas`. With `has_implied` it includes the schemas that the path does not name.
    pub fn current_schemas(
        &self,
        has_implied: bool,
        exists: impl Fn(&str) -> bool,
    ) -> Vec<&'p str> {
        let mut named = self.named_schemas(exists);
        named.retain(|schema| *schema != OWN_TEMPORARY);
        let implied = self.path.order(Sought::RelationOrType);
        let implied =
            implied.take_while(|schema| has_implied && self.path.named().all(|own| own != *schema));
        implied.chain(named).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(entries: &[&str]) -> SearchPath {
        let entries = Vec::from_iter(entries.iter().map(|entry| Arc::from(*entry)));
        SearchPath::of_role(&entries, &"ada".into()).with_temporary(Some("pg_temp_1".into()))
    }

    fn searched(entries: &[&str], sought: Sought) -> String {
        let path = path(entries);
        let names = path.resolver(|schema| schema != "shut");
        Vec::from_iter(names.search(sought, Some).map(|(_, schema)| schema)).join(" ")
    }

    #[test]
    fn implied_schemas_come_first_unless_they_are_placed() {
        let relations = |entries: &[&str]| searched(entries, Sought::RelationOrType);
        assert_eq!(relations(&["$user", "a"]), "pg_temp_1 pg_catalog ada a");
        assert_eq!(
            relations(&["a", "pg_catalog", "pg_temp"]),
            "a pg_catalog pg_temp_1"
        );
        assert_eq!(relations(&["a", "pg_temp_1"]), "pg_catalog a pg_temp_1");
    }

    #[test]
    fn closed_and_temporary_schemas_are_skipped() {
        let entries = ["pg_temp", "pg_temp_1", "pg_temp_2", "shut", "a"];
        assert_eq!(searched(&entries, Sought::Other), "pg_catalog a");
        let path = path(&entries[2..]);
        let names = path.resolver(|schema| schema != "shut");
        assert_eq!(names.named_schemas(|_| true), ["a"]);
        assert_eq!(path.qualifier("pg_temp_2"), NOWHERE);
    }
}
