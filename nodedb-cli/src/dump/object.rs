//! An object as statements name it, and the items that objects of every kind have: a definition, a comment, an owner,
//! options and other properties.

use std::fmt;

use super::item::{Item, Kind};
use super::literal;
use crate::words::{Words, list};

/// The words for relations, types and routines, and for columns. Their names alone identify them.
const UNIQUELY_NAMED: [&str; 14] = [
    "TABLE",
    "COLUMN",
    "VIEW",
    "MATERIALIZED VIEW",
    "SEQUENCE",
    "INDEX",
    "TOPIC",
    "TYPE",
    "DOMAIN",
    "PROPERTY GRAPH",
    "FUNCTION",
    "PROCEDURE",
    "AGGREGATE",
    "ROUTINE",
];

/// An object of a database. It is printed as `DROP` names it, such as `TABLE public.t`.
pub struct Object {
    word: String,
    /// Quoted for SQL. A routine's name has its parameters, and that of a trigger, a policy or a constraint has `ON` and
    /// the table.
    pub name: String,
    /// The key of the item that creates the object.
    pub key: String,
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.word, self.name)
    }
}

impl Object {
    /// `word` is the object's kind in SQL, such as `TABLE` or `CHANGE STREAM`.
    pub fn new(word: &str, name: &str) -> Object {
        let key = if UNIQUELY_NAMED.contains(&word) {
            name.to_owned()
        } else {
            format!("{word} {name}")
        };
        Object {
            word: word.to_owned(),
            name: name.to_owned(),
            key,
        }
    }

    /// The item that the statement `sql` creates, and `DROP` removes.
    pub fn item(&self, kind: Kind, sql: &str) -> Item {
        let item = Item::new(kind, &self.key, sql).named(&self.name);
        item.removed_by(format!("DROP {self}"))
    }

    /// The item that `CREATE` creates with these clauses after the object's name.
    pub fn created(&self, kind: Kind, clauses: &str) -> Item {
        self.item(kind, &format!("CREATE {self} {clauses}"))
    }

    /// The item for the property `what`, with the actions of `ALTER` that set and remove it.
    pub fn property(&self, kind: Kind, what: &str, [set, remove]: [&str; 2]) -> Item {
        let item = Item::property(kind, what, &self.key, &format!("ALTER {self} {set}"));
        item.removed_by(format!("ALTER {self} {remove}"))
    }

    pub fn comment(&self, text: &str) -> Item {
        let sql = format!("COMMENT ON {self} IS {}", literal(text));
        let item = Item::property(Kind::Setting, "COMMENT", &self.key, &sql);
        item.removed_by(format!("COMMENT ON {self} IS NULL"))
    }

    /// The items of a relation's options. `list` is like `a = '1', b = '2'`.
    pub fn options(&self, list: &str) -> Vec<Item> {
        let kind = if self.word == "INDEX" {
            Kind::Setting
        } else {
            Kind::TableOption
        };
        let item = |(name, value)| {
            let (set, reset) = (format!("SET ({name} = {value})"), format!("RESET ({name})"));
            let item = self.property(kind, name, [&set, &reset]);
            item.named(name).compared_by(value).in_table(&self.name)
        };
        pairs(list).map(item).collect()
    }
}

/// The names and values of a list of options.
fn pairs(options: &str) -> impl Iterator<Item = (&str, &str)> {
    list(options).into_iter().filter_map(|option| {
        let mut words = Words::printed(option);
        Some((words.through("=")?, words.rest()))
    })
}
