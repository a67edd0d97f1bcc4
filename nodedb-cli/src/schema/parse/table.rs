//! Reads `CREATE TABLE` and `ALTER TABLE` of a dump. A part of a table gives the same item in either statement.

use super::{Object, Parser, options};
use crate::dump::item::{Item, Kind};
use crate::words::{Words, list};

/// The item for an option in `WITH (…)` or `SET (…)`. `word` is the kind of the relation.
pub(super) fn option(word: &str, relation: &str, name: &str, value: &str) -> Item {
    let start = format!("ALTER {word} {relation}");
    let item = Item::property(
        Kind::TableOption,
        name,
        relation,
        &format!("{start} SET ({name} = {value})"),
    );
    let item = item.named(name).compared_by(value).in_table(relation);
    item.removed_by(format!("{start} RESET ({name})"))
}

/// The item for a property of a table, with the actions of `ALTER TABLE` that set and remove it.
fn of_table(kind: Kind, what: &str, table: &str, [set, remove]: [&str; 2]) -> Item {
    let item = Item::property(kind, what, table, &format!("ALTER TABLE {table} {set}"));
    item.in_table(table)
        .removed_by(format!("ALTER TABLE {table} {remove}"))
}

/// Reads a constraint from its name on.
fn constraint(table: &str, words: &mut Words<'_>) -> Option<Item> {
    let name = words.name()?;
    let kind = if words.sees("PRIMARY KEY") {
        Kind::PrimaryKey
    } else {
        Kind::Constraint
    };
    let mut body = words.rest().to_owned();
    let mut check = Words::printed(&body);
    if check.eat("CHECK") {
        // Outside of `CREATE TABLE`, a condition has more parentheses.
        let mut condition = check.group()?;
        while let mut inner = Words::printed(condition)
            && let Some(text) = inner.group()
            && inner.is_over()
        {
            condition = text;
        }
        body = format!("CHECK ({condition}) {}", check.rest())
            .trim_end()
            .to_owned();
    }
    let what = format!("CONSTRAINT {name}");
    let item = of_table(
        kind,
        &what,
        table,
        [&format!("ADD {what} {body}"), &format!("DROP {what}")],
    );
    Some(item.named(&name).compared_by(&body))
}

struct Column<'a> {
    /// `ALTER TABLE` or `ALTER VIEW`, with the relation's name.
    start: &'a str,
    table: &'a str,
    name: String,
}

impl Column<'_> {
    fn key(&self) -> String {
        format!("{}.{}", self.table, self.name)
    }

    /// The item for the property `what`, which `ALTER COLUMN … DROP` removes. `verb` and `body` set it.
    fn property(&self, kind: Kind, what: &str, verb: &str, body: &str) -> Item {
        let start = format!("{} ALTER COLUMN {}", self.start, self.name);
        let item = Item::property(kind, what, &self.key(), &format!("{start} {verb} {body}"));
        let item = item
            .named(&self.name)
            .compared_by(body)
            .in_table(self.table);
        item.removed_by(format!("{start} DROP {what}"))
    }
}

impl Parser {
    pub(super) fn create_table(
        &mut self,
        object: &Object,
        words: &mut Words<'_>,
        sql: &str,
    ) -> Option<()> {
        let (table, elements, partitioning) =
            (&object.name, words.group()?, words.until(&["WITH"]));
        let options = options(if words.eat("WITH") {
            words.group()?
        } else {
            ""
        })?;
        let engine = options.iter().find(|(name, _)| *name == "engine");
        let body = format!("{partitioning} {}", engine.map_or("", |(_, value)| value));
        let item = Item::new(Kind::Table, table, sql)
            .compared_by(&body)
            .in_table(table);
        self.add(item.removed_by(format!("DROP TABLE {table}")));
        for element in list(elements) {
            let words = &mut Words::printed(element);
            if words.eat("CONSTRAINT") {
                self.add_inline(constraint(table, words)?)
            } else {
                self.column(table, words, element)?
            }
        }
        for (name, value) in options.into_iter().filter(|(name, _)| *name != "engine") {
            self.add_inline(option("TABLE", table, name, value));
        }
        if object.word == "UNLOGGED TABLE" {
            self.add_inline(of_table(
                Kind::Setting,
                "UNLOGGED",
                table,
                ["SET UNLOGGED", "SET LOGGED"],
            ));
        }
        words.is_over().then_some(())
    }

    fn column(&mut self, table: &str, words: &mut Words<'_>, definition: &str) -> Option<()> {
        let (start, name) = (&format!("ALTER TABLE {table}"), words.name()?);
        let column = Column { start, table, name };
        let item = Item::new(
            Kind::Column,
            &column.key(),
            &format!("{start} ADD COLUMN {definition}"),
        );
        let item = item.named(&column.name).under(table).in_table(table);
        let item = item.compared_by(words.until(&["NOT NULL", "GENERATED", "DEFAULT"]));
        self.add_inline(item.removed_by(format!("{start} DROP COLUMN {}", column.name)));
        if words.eat("NOT NULL") {
            self.add_inline(column.property(Kind::NotNull, "NOT NULL", "SET", "NOT NULL"));
        }
        if words.eat("DEFAULT") {
            self.add_inline(column.property(
                Kind::Expression,
                "DEFAULT",
                "SET DEFAULT",
                words.rest(),
            ));
        } else if words.eat("GENERATED ALWAYS AS (") {
            self.add_inline(column.property(
                Kind::Generated,
                "EXPRESSION",
                "AS",
                words.through(") STORED")?,
            ));
        } else if words.sees("GENERATED") {
            self.add_inline(column.property(Kind::Identity, "IDENTITY", "ADD", words.rest()));
        }
        words.is_over().then_some(())
    }

    /// Reads the action of `ALTER TABLE` or `ALTER VIEW`.
    pub(super) fn alter_table(
        &mut self,
        table: &str,
        words: &mut Words<'_>,
        sql: &str,
    ) -> Option<Item> {
        let start = words.consumed();
        let action = sql[start.len()..].trim_start();
        let property = |kind, what: &str, undo: &str| of_table(kind, what, table, [action, undo]);
        for (kind, what, undo) in [
            (
                Kind::Setting,
                "ENABLE ROW LEVEL SECURITY",
                "DISABLE ROW LEVEL SECURITY",
            ),
            (
                Kind::Setting,
                "FORCE ROW LEVEL SECURITY",
                "NO FORCE ROW LEVEL SECURITY",
            ),
            (
                Kind::Setting,
                "REPLICA IDENTITY",
                "REPLICA IDENTITY DEFAULT",
            ),
            (Kind::Setting, "CLUSTER", "SET WITHOUT CLUSTER"),
            (Kind::Replaceable, "OF", "NOT OF"),
            (
                Kind::Versioning,
                "ADD SYSTEM VERSIONING",
                "DROP SYSTEM VERSIONING",
            ),
        ] {
            if words.sees(what) {
                return Some(property(kind, what, undo));
            }
        }
        let verbs = [
            "ADD CONSTRAINT",
            "DROP CONSTRAINT",
            "ATTACH PARTITION",
            "ENABLE",
            "DISABLE",
            "ALTER",
        ];
        match words.one_of(&verbs)? {
            "ADD CONSTRAINT" => constraint(table, words),
            "DROP CONSTRAINT" => {
                let name = words.through(", ADD PERIOD FOR")?;
                Some(property(
                    Kind::Period,
                    "PERIOD",
                    &format!("DROP PERIOD FOR {name}"),
                ))
            }
            "ATTACH PARTITION" => {
                let partition = words.name()?;
                let mut item = Item::property(Kind::Attachment, "ATTACHMENT", &partition, sql);
                item.sources.push(table.to_owned());
                Some(item.removed_by(format!("{start} DETACH PARTITION {partition}")))
            }
            "ALTER" => {
                words.eat("COLUMN");
                let name = words.name()?;
                self.alter_column(&Column { start, table, name }, words)
            }
            _ => {
                words.through("TRIGGER")?;
                let trigger = format!("TRIGGER {}", words.name()?);
                let mut item = property(
                    Kind::Setting,
                    &format!("STATE OF {trigger}"),
                    &format!("ENABLE {trigger}"),
                );
                let parent = format!("{trigger} ON {table}");
                match self.catalog.get(&parent) {
                    Some(_) => item.parent = Some(parent),
                    // The copy that a partition has of a trigger is dropped with the original.
                    None => item.removal = None,
                }
                Some(item)
            }
        }
    }

    fn alter_column(&mut self, column: &Column<'_>, words: &mut Words<'_>) -> Option<Item> {
        let verb = words.one_of(&["SET DEFAULT", "SET MASK", "ADD EMBED"])?;
        let (what, body) = (verb.split_once(' ')?.1, words.rest());
        let kind = if what == "EMBED" {
            Kind::Embedding
        } else {
            Kind::Expression
        };
        let item = column.property(kind, what, verb, body);
        let Some(own) = self.catalog.get_mut(&column.key()) else {
            return Some(item.under(column.table));
        };
        // The existing rows must get the default of a new column.
        if what == "DEFAULT" {
            own.sql += &format!(" DEFAULT {body}");
        }
        Some(item)
    }
}
