//! Publications: which changes of which tables a replication slot sends with `pgoutput`.
//!
//! A publication is only a definition. It keeps no log, and changes nothing for writers.

use nodedb_types::access::Access;
use nodedb_types::{Collection, CollectionId, NamespaceId, RelationName};

#[derive(Clone, PartialEq, Debug)]
pub struct Publication {
    pub id: CollectionId,
    /// Its schema part is empty, because a publication belongs to no schema.
    pub name: RelationName,
    pub access: Access,
    pub is_for_all_tables: bool,
    pub tables: Vec<Member>,
    /// The schemas of `FOR TABLES IN SCHEMA`.
    pub schemas: Vec<NamespaceId>,
    pub actions: Actions,
    /// The option `publish_via_partition_root`.
    pub is_via_root: bool,
}

/// A table that a publication names.
#[derive(Clone, PartialEq, Debug)]
pub struct Member {
    /// The table's [`Collection::first_id`].
    pub table: CollectionId,
    /// The positions in the column list, ascending.
    pub columns: Option<Vec<usize>>,
    /// The row filter, as SQL.
    pub filter: Option<String>,
    /// The positions of the columns that the filter reads.
    pub filtered_columns: Vec<usize>,
}

/// The kinds of change that the option `publish` lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Actions {
    pub insert: bool,
    pub update: bool,
    pub delete: bool,
    pub truncate: bool,
}

impl Actions {
    pub const ALL: Actions = Actions {
        insert: true,
        update: true,
        delete: true,
        truncate: true,
    };

    /// Reads names that are separated by commas. Returns the first unknown one as the error.
    pub fn parse(list: &str) -> Result<Actions, &str> {
        let mut actions = Actions::default();
        for name in list.split(',').filter(|_| !list.trim().is_empty()) {
            match name.trim().to_lowercase().as_str() {
                "insert" => actions.insert = true,
                "update" => actions.update = true,
                "delete" => actions.delete = true,
                "truncate" => actions.truncate = true,
                _ => return Err(name.trim()),
            }
        }
        Ok(actions)
    }

    /// The inverse of [`Actions::parse`].
    pub fn text(self) -> String {
        let all = [
            (self.insert, "insert"),
            (self.update, "update"),
            (self.delete, "delete"),
            (self.truncate, "truncate"),
        ];
        let listed = all.into_iter().filter(|(is_listed, _)| *is_listed);
        Vec::from_iter(listed.map(|(_, name)| name)).join(", ")
    }
}

/// A table by its [`Collection::first_id`], with its schema.
pub type Placed = (CollectionId, NamespaceId);

/// Whether a table of this kind can be published. As in PostgreSQL, only permanent tables can.
pub fn is_publishable(table: &Collection) -> bool {
    !table.name.is_temporary()
        && !table.properties.is_unlogged
        && table.materialized.is_none()
        && !table.is_topic()
}

impl Publication {
    /// Converts a name to its key in the catalog.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }

    pub fn member(&self, table: CollectionId) -> Option<&Member> {
        self.tables.iter().find(|own| own.table == table)
    }

    /// Finds out how the changes of a table are published, if they are. `lineage` has the table, and then the partitioned
    /// tables above it. Returns the index of the table under whose name they are sent, and the member whose column list and
    /// row filter apply.
    pub fn route(&self, lineage: &[Placed]) -> Option<(usize, Option<&Member>)> {
        let has_all = |schema| self.is_for_all_tables || self.schemas.contains(schema);
        let top = (lineage.iter())
            .rposition(|(table, schema)| has_all(schema) || self.member(*table).is_some())?;
        let at = if self.is_via_root { top } else { 0 };
        let (table, schema) = &lineage[at];
        Some((at, self.member(*table).filter(|_| !has_all(schema))))
    }

    /// Like [`Publication::route`], for `pg_publication_tables`: it lists a table only if changes are sent under its name.
    pub fn lists(&self, table: &Collection, lineage: &[Placed]) -> Option<Option<&Member>> {
        let can_be_named = is_publishable(table) && (self.is_via_root || !table.is_partitioned());
        let (at, member) = self.route(lineage).filter(|_| can_be_named)?;
        (at == 0).then_some(member)
    }
}

/// Returns the positions of the columns that `pgoutput` sends of a table. It leaves out generated columns.
pub fn sent_columns(table: &Collection, member: Option<&Member>) -> Vec<usize> {
    let listed = member.and_then(|own| own.columns.as_ref());
    let stored = table.shown().filter(|(_, column)| !column.is_generated);
    let all = stored.map(|(at, _)| at);
    all.filter(|at| listed.is_none_or(|listed| listed.contains(at)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_sent_as_the_highest_published_table() {
        let lineage = [1, 2, 3].map(|id| (CollectionId(id), NamespaceId(id)));
        let member = |id| Member {
            table: CollectionId(id),
            columns: None,
            filter: None,
            filtered_columns: Vec::new(),
        };
        let mut own = Publication {
            id: CollectionId(9),
            name: Publication::key("p"),
            access: Access::default(),
            is_for_all_tables: false,
            tables: vec![member(2)],
            schemas: Vec::new(),
            actions: Actions::ALL,
            is_via_root: false,
        };
        assert_eq!(own.route(&lineage), Some((0, None)));
        assert_eq!(own.route(&lineage[2..]), None);
        own.is_via_root = true;
        assert_eq!(own.route(&lineage), Some((1, Some(&member(2)))));
        own.schemas.push(NamespaceId(2));
        assert_eq!(own.route(&lineage), Some((1, None)));
        own.is_for_all_tables = true;
        assert_eq!(own.route(&lineage), Some((2, None)));
    }

    #[test]
    fn actions_are_read_as_they_are_written() {
        for actions in [Actions::ALL, Actions::default()] {
            assert_eq!(Actions::parse(&actions.text()), Ok(actions));
        }
        assert_eq!(Actions::parse("Insert, merge"), Err("merge"));
    }
}
