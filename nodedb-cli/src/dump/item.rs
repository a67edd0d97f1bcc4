//! A schema as a list of items. An item is the smallest part that a statement can create or remove: a table, one of its
//! columns, that column's default, an owner, the privileges of one role.
//!
//! A dump records the items of each statement that it writes, and `ndb schema` compares them.

pub mod secret;

use std::collections::HashMap;

use crate::words::list;

/// What an item is, as far as that decides how it changes. A new kind of object can use `Replaceable`, and `Setting` for
/// its properties. It needs a kind of its own only if it holds data, or must be altered in place. `schema/verdict.rs`
/// says for each kind which of its changes are harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A schema or a text search configuration, which has no definition besides its parts.
    Container,
    Extension,
    Collation,
    Enum,
    Composite,
    Domain,
    /// A check or `NOT NULL` of a domain.
    DomainRule,
    Sequence,
    /// `OWNED BY` of a sequence.
    SequenceOwner,
    Routine,
    Model,
    Tablespace,
    AuthProvider,
    Table,
    Topic,
    /// The body is the column's type and collation.
    Column,
    NotNull,
    Identity,
    Generated,
    /// A default or a mask.
    Expression,
    Embedding,
    PrimaryKey,
    Constraint,
    Period,
    Index,
    /// An option of a table or a topic.
    TableOption,
    Versioning,
    /// The attachment of a partition to its parent.
    Attachment,
    View,
    MaterializedView,
    /// That a materialized view has rows.
    Refresh,
    Graph,
    Trigger,
    /// A policy, a statistics object or a mapping of text search. It is dropped and created again to change it.
    Replaceable,
    Stream,
    ConsumerGroup,
    Webhook,
    /// A publication, or one of its tables or schemas.
    Publication,
    Schedule,
    /// What one grantor has granted to one role on one object.
    Privileges,
    /// A property that its statement overwrites, such as an owner or a comment.
    Setting,
}

impl Kind {
    /// Whether an item of this kind follows from its definition, so that a plan may drop it for a while.
    pub fn is_derived(self) -> bool {
        use Kind::*;
        matches!(
            self,
            DomainRule
                | Routine
                | Generated
                | Expression
                | Embedding
                | PrimaryKey
                | Constraint
                | Period
                | Index
                | View
                | MaterializedView
                | Graph
                | Trigger
                | Replaceable
        )
    }
}

#[derive(Clone, PartialEq)]
pub struct Item {
    pub kind: Kind,
    /// Identifies the item in both schemas. For a relation, a type or a column it is the qualified name.
    pub key: String,
    /// The name that statements use for it, or for its column.
    pub name: String,
    /// What is compared.
    pub body: String,
    /// The statements that create it.
    pub sql: String,
    /// The statements that remove it. Without any, it stays even if the wanted schema lacks it.
    pub removal: Option<String>,
    /// The key of the item with which it is dropped.
    pub parent: Option<String>,
    /// The keys of other items before which it must be dropped.
    pub sources: Vec<String>,
    /// The relation that it is, or is a part of.
    pub table: Option<String>,
    /// Whether the statement that creates its parent creates it too.
    pub is_inline: bool,
    /// For a view that needs itself through a function: the statement that creates it with a query of NULLs.
    pub placeholder: Option<String>,
}

impl Item {
    /// Whether roles would see more without it: row-level security, a restrictive policy or a mask.
    pub fn hides_data(&self) -> bool {
        let removal = self.removal.as_deref().unwrap_or_default();
        let after_as = crate::split::words(&self.sql)
            .skip_while(|word| !word.is("AS"))
            .nth(1);
        removal.ends_with(" ROW LEVEL SECURITY")
            || removal.ends_with(" DROP MASK")
            || removal.starts_with("DROP POLICY ")
                && after_as.is_some_and(|word| word.is("RESTRICTIVE"))
    }

    pub fn new(kind: Kind, key: &str, sql: &str) -> Item {
        Item {
            kind,
            key: key.to_owned(),
            name: key.to_owned(),
            body: sql.to_owned(),
            sql: sql.to_owned(),
            removal: None,
            parent: None,
            sources: Vec::new(),
            table: None,
            is_inline: false,
            placeholder: None,
        }
    }

    /// Creates an item for the property `what` of the item with the key `parent`.
    pub fn property(kind: Kind, what: &str, parent: &str, sql: &str) -> Item {
        Item::new(kind, &format!("{what} ON {parent}"), sql).under(parent)
    }

    pub fn named(mut self, name: &str) -> Item {
        self.name = name.to_owned();
        self
    }

    pub fn compared_by(mut self, body: &str) -> Item {
        self.body = body.to_owned();
        self
    }

    pub fn removed_by(mut self, sql: String) -> Item {
        self.removal = Some(sql);
        self
    }

    pub fn under(mut self, parent: &str) -> Item {
        self.parent = Some(parent.to_owned());
        self
    }

    pub fn in_table(mut self, table: &str) -> Item {
        self.table = Some(table.to_owned());
        self
    }

    /// Makes it a part of a table, with which it is dropped.
    pub fn part_of(self, table: &str) -> Item {
        self.under(table).in_table(table)
    }

    /// Adds the key of an item before which this one must be dropped.
    pub fn needing(mut self, source: &str) -> Item {
        self.sources.push(source.to_owned());
        self
    }

    pub fn inline(mut self) -> Item {
        self.is_inline = true;
        self
    }

    /// Adds the earlier statements for the same privileges to this one.
    fn add_privileges(&mut self, earlier: &Item) {
        // The order of the statements follows that of the columns, which does not count.
        let mut statements = Vec::from_iter(earlier.body.split('\0'));
        if statements.contains(&self.sql.as_str()) {
            self.clone_from(earlier);
            return;
        }
        statements.push(&self.sql);
        statements.sort_unstable();
        self.body = statements.join("\0");
        self.sql = format!("{};\n{}", earlier.sql, self.sql);
        // All grants are revoked. A default that was taken comes back only in a later step.
        if let Some(revoke) = earlier
            .removal
            .as_ref()
            .filter(|own| own.contains(" CASCADE"))
        {
            self.removal = self.removal.take().map(|own| format!("{revoke};\n{own}"));
        }
    }

    /// The name of its table, or an empty text.
    pub fn table(&self) -> &str {
        self.table.as_deref().unwrap_or_default()
    }
}

/// The items of a database, each after those that it needs.
#[derive(Clone, Default)]
pub struct Catalog {
    pub items: Vec<Item>,
    places: HashMap<String, usize>,
}

impl Catalog {
    pub fn of(items: Vec<Item>) -> Catalog {
        let places = items.iter().map(|item| item.key.clone()).zip(0..).collect();
        Catalog { items, places }
    }

    /// Adds the next item of a dump. If the dump repeats an item, that keeps its first place and gets its last statement.
    pub(super) fn add(&mut self, mut item: Item) {
        if item.kind == Kind::Topic {
            // A dump creates a topic as a table first. Only that table's options stay.
            let is_part = |own: &Item| own.is_inline && own.table == item.table;
            let mut items = std::mem::take(&mut self.items);
            items.retain(|own| !is_part(own) || own.kind == Kind::TableOption);
            *self = Catalog::of(items);
        }
        // Some parts have no item, such as the columns of a view. Their properties are dropped with the relation.
        if item.table.is_some()
            && item
                .parent
                .as_ref()
                .is_some_and(|own| self.get(own).is_none())
        {
            item.parent.clone_from(&item.table);
        }
        let Some(&at) = self.places.get(&item.key) else {
            self.places.insert(item.key.clone(), self.items.len());
            self.items.push(item);
            return;
        };
        if item.kind == Kind::Privileges {
            item.add_privileges(&self.items[at]);
        }
        self.items[at] = item;
    }

    pub fn get(&self, key: &str) -> Option<&Item> {
        self.places.get(key).map(|at| &self.items[*at])
    }

    /// The item that [`Item::property`] has made.
    pub fn property(&self, what: &str, parent: &str) -> Option<&Item> {
        self.get(&format!("{what} ON {parent}"))
    }

    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Item> {
        self.items.iter().filter(move |item| item.kind == kind)
    }

    /// The partitioned tables above a partition, the nearest first.
    pub fn tables_above(&self, table: &str) -> Vec<&str> {
        let parent = |of: &str| Some(self.property("ATTACHMENT", of)?.sources.first()?.as_str());
        std::iter::successors(parent(table), |own| parent(own)).collect()
    }

    pub fn primary_key(&self, table: &str) -> Option<&Item> {
        self.of_kind(Kind::PrimaryKey)
            .find(|own| own.table() == table)
    }

    /// The item that makes a table system-versioned.
    pub fn versioning(&self, table: &str) -> Option<&Item> {
        self.property("ADD SYSTEM VERSIONING", table)
    }

    pub fn is_partitioned(&self, table: &str) -> bool {
        self.get(table)
            .is_some_and(|own| own.body.starts_with("PARTITION BY"))
    }

    pub fn has_engine(&self, table: &str, engine: &str) -> bool {
        self.get(table)
            .is_some_and(|own| own.body.ends_with(&format!("'{engine}'")))
    }

    /// The keys of all items, and of the labels and attributes of types.
    pub fn names(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.places.keys().cloned());
        for item in self
            .of_kind(Kind::Enum)
            .chain(self.of_kind(Kind::Composite))
        {
            let parts = list(&item.body)
                .into_iter()
                .filter_map(|part| crate::split::words(part).next());
            all.extend(parts.map(|name| format!("{}.{}", item.key, name.text)));
        }
        all
    }
}
