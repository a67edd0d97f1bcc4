//! Turns the statements of `ndb dump --schema-only` into items.
//!
//! A statement that no rule here reads becomes an item of [`Kind::Unknown`], and a plan that would have to create or remove
//! it is refused. So a new kind of object in the dump cannot be missed in silence.

mod access;
mod table;

use anyhow::Result;
use nodedb_types::role::OWNER;

use crate::dump::item::{Catalog, Item, Kind};
use crate::migrate::ledger;
use crate::sql_file;
use crate::words::{Words, list, qualifier};

/// The words for the kinds of objects that are identified by their names alone.
const UNIQUELY_NAMED: &[&str] = &[
    "TABLE",
    "UNLOGGED TABLE",
    "COLUMN",
    "VIEW",
    "MATERIALIZED VIEW",
    "SEQUENCE",
    "INDEX",
    "UNIQUE INDEX",
    "TOPIC",
    "TYPE",
    "DOMAIN",
    "PROPERTY GRAPH",
];
const ROUTINES: &[&str] = &["FUNCTION", "PROCEDURE", "AGGREGATE", "ROUTINE"];
const OTHERS: &[&str] = &[
    "SCHEMA",
    "EXTENSION",
    "COLLATION",
    "TEXT SEARCH CONFIGURATION",
    "STATISTICS",
    "MODEL",
    "CHANGE STREAM",
    "CONSUMER GROUP",
    "WEBHOOK",
    "SCHEDULE",
    "AUTH PROVIDER",
];
const PARTS: &[&str] = &["CONSTRAINT TRIGGER", "CONSTRAINT", "TRIGGER", "POLICY"];

/// An object as a statement names it.
struct Object {
    word: &'static str,
    /// For a routine with its arguments, and for a part of a table with `ON` and that table.
    name: String,
    key: String,
    /// The table of a constraint, a trigger or a policy.
    table: Option<String>,
}

impl Object {
    fn read(words: &mut Words<'_>) -> Option<Object> {
        let mut word = [UNIQUELY_NAMED, ROUTINES, OTHERS, PARTS]
            .into_iter()
            .find_map(|all| words.one_of(all))?;
        words.eat("IF NOT EXISTS");
        let (mut name, mut table) = (words.name()?, None);
        let mut key = name.clone();
        if ROUTINES.contains(&word) {
            let arguments = list(words.group()?).into_iter();
            let arguments = arguments.map(|own| Words::printed(own).until(&["DEFAULT"]));
            name = format!("{name}({})", Vec::from_iter(arguments).join(", "));
            key = name.replace("(*)", "()");
        } else if PARTS.contains(&word) {
            words.through("ON")?;
            words.eat("DOMAIN");
            word = word.trim_start_matches("CONSTRAINT ");
            name = format!("{name} ON {}", table.insert(words.name()?));
            key = format!("{word} {name}");
        } else if OTHERS.contains(&word) {
            key = format!("{word} {name}");
        }
        Some(Object {
            word,
            name,
            key,
            table,
        })
    }

    fn item(&self, kind: Kind, sql: &str) -> Item {
        let item = Item {
            parent: self.table.clone(),
            table: self.table.clone(),
            ..Item::new(kind, &self.key, sql)
        };
        item.named(&self.name)
            .removed_by(format!("DROP {} {}", self.word, self.name))
    }
}

#[derive(Default)]
struct Parser {
    catalog: Catalog,
    /// The role of the last `SET ROLE`.
    grantor: Option<String>,
    /// The last `SET trusted_owners`.
    trust: String,
    is_in_transaction: bool,
}

/// Reads the items of a dump without rows.
pub fn catalog(dump: &str) -> Result<Catalog> {
    let mut parser = Parser::default();
    for statement in sql_file::statements(dump)?.0 {
        if parser.statement(statement.sql).is_none() {
            let sql = statement.sql;
            parser.add(Item::new(Kind::Unknown, sql, sql).removed_by(String::new()));
        }
    }
    let of_ledger = |item: &Item| {
        let mut names = item.key.split(' ');
        item.key.contains(&format!("SCHEMA {} ", ledger::SCHEMA))
            || item.key.ends_with(&format!("SCHEMA {}", ledger::SCHEMA))
            || names.any(|name| name.starts_with(&format!("{}.", ledger::SCHEMA)))
    };
    let mut items = parser.catalog.items;
    // The owner of `public` comes with the database.
    items.retain(|item| !of_ledger(item) && item.key != "OWNER ON SCHEMA public");
    Ok(Catalog::of(items))
}

/// The names and values of a list such as `a = '1', b = '2'`.
fn options(text: &str) -> Option<Vec<(&str, &str)>> {
    let pair = |option| {
        let mut words = Words::printed(option);
        Some((words.through("=")?, words.rest()))
    };
    list(text).into_iter().map(pair).collect()
}

impl Parser {
    /// Adds an item. If the dump repeats one, the last statement counts.
    fn add(&mut self, mut item: Item) {
        match self.catalog.get_mut(&item.key) {
            Some(known) => {
                item.placeholder = (known.kind == Kind::View).then(|| known.sql.clone());
                *known = item;
            }
            None => self.catalog.push(item),
        }
    }

    fn add_inline(&mut self, item: Item) {
        self.add(Item {
            is_inline: true,
            ..item
        });
    }

    /// Reads one statement. Returns `None` if it is not understood.
    fn statement(&mut self, sql: &str) -> Option<()> {
        let words = &mut Words::printed(sql);
        if let Some(word) = words.one_of(&["BEGIN", "COMMIT"]) {
            self.is_in_transaction = word == "BEGIN";
        } else if words.eat("SET ROLE") || words.eat("RESET ROLE") {
            self.grantor = words.name();
        } else if words.eat("SET trusted_owners") {
            self.trust = sql.to_owned();
        } else if words.sees_any(&["SET", "RESET", "ALTER ROLE"])
            || words.sees("ALTER CONSUMER") && sql.ends_with(" PAUSE")
        {
            // Roles belong to the server, and a pause is not a definition.
        } else if words.sees_any(&["GRANT", "REVOKE", "ALTER DEFAULT PRIVILEGES"]) {
            self.privileges(words, sql)?;
        } else if words.eat("CREATE") {
            words.eat("OR REPLACE");
            self.create(&Object::read(words)?, words, sql)?;
        } else if words.eat("ALTER") {
            self.alter(&Object::read(words)?, words, sql)?;
        } else if words.eat("COMMENT ON") {
            let object = Object::read(words)?;
            let mut item = Item::property(Kind::Setting, "COMMENT", &object.key, sql);
            // Without this item, an extension has its own comment.
            item.removal =
                (object.word != "EXTENSION").then(|| format!("{} IS NULL", words.consumed()));
            self.add(item);
        } else {
            words.one_of(&["REFRESH MATERIALIZED VIEW"])?;
            let (view, trust) = (words.name()?, &self.trust);
            let sql = format!(
                "{trust}; SET search_path = public;\n{sql};\nSET search_path = ''; RESET trusted_owners"
            );
            self.add(Item::property(Kind::Refresh, "ROWS", &view, &sql).compared_by(""));
        }
        Some(())
    }

    fn create(&mut self, object: &Object, words: &mut Words<'_>, sql: &str) -> Option<()> {
        let (name, of) = (&object.name, |kind| object.item(kind, sql));
        let item = match object.word {
            "TABLE" | "UNLOGGED TABLE" => return self.create_table(object, words, sql),
            "INDEX" | "UNIQUE INDEX" => self.index(object, words)?,
            "SCHEMA" | "TEXT SEARCH CONFIGURATION" => of(Kind::Container),
            "EXTENSION" if words.eat("WITH SCHEMA") => {
                of(Kind::Extension).compared_by(words.rest())
            }
            "COLLATION" => of(Kind::Collation),
            "TYPE" if words.eat("AS ENUM") => of(Kind::Enum).compared_by(words.group()?),
            "TYPE" if words.eat("AS") => of(Kind::Composite).compared_by(words.group()?),
            "DOMAIN" if words.eat("AS") => {
                self.add(of(Kind::Domain).compared_by(words.until(&["NOT NULL"])));
                if words.eat("NOT NULL") {
                    let change = |verb| format!("ALTER DOMAIN {name} {verb} NOT NULL");
                    let rule = Item::property(Kind::DomainRule, "NOT NULL", name, &change("SET"));
                    self.add_inline(
                        rule.compared_by("CHECK (VALUE IS NOT NULL)")
                            .removed_by(change("DROP")),
                    );
                }
                return Some(());
            }
            "SEQUENCE" => of(Kind::Sequence).compared_by(words.rest()),
            "FUNCTION" | "PROCEDURE" | "AGGREGATE" => of(Kind::Routine),
            "VIEW" => of(Kind::View).compared_by(words.rest()),
            "MATERIALIZED VIEW" => of(Kind::MaterializedView).in_table(name),
            "PROPERTY GRAPH" => of(Kind::Graph),
            "TRIGGER" => of(Kind::Trigger),
            "POLICY" => of(Kind::Replaceable),
            "STATISTICS" => {
                words.through("FROM")?;
                let table = words.name()?;
                of(Kind::Replaceable).under(&table).in_table(&table)
            }
            "TOPIC" if words.eat("FROM TABLE WITH") => {
                // A dump creates a topic as a table first.
                let mut items = std::mem::take(&mut self.catalog.items);
                items.retain(|own| {
                    !own.is_inline || own.table() != name || own.kind == Kind::TableOption
                });
                self.catalog = Catalog::of(items);
                let sql = format!("CREATE TOPIC {name} WITH ({})", words.group()?);
                object.item(Kind::Topic, &sql).in_table(name)
            }
            "MODEL" if words.eat("WITH") => {
                let all = list(words.group()?).into_iter();
                let (keys, others): (Vec<_>, Vec<_>) =
                    all.partition(|own| own.starts_with("api_key "));
                self.add(of(Kind::Model).compared_by(&others.join(", ")));
                // It has no removal, so files need not contain the key.
                for key in keys {
                    let sql = format!("ALTER MODEL {name} SET ({key})");
                    self.add_inline(Item::property(Kind::Setting, "KEY", &object.key, &sql));
                }
                return Some(());
            }
            "CHANGE STREAM" if words.eat("ON") => {
                let tables = list(words.rest()).into_iter();
                Item {
                    sources: tables
                        .filter_map(|own| Words::printed(own).name())
                        .collect(),
                    ..of(Kind::Stream)
                }
            }
            "CONSUMER GROUP" | "WEBHOOK" => {
                let source = match words.one_of(&["ON TOPIC", "ON STREAM"])? {
                    "ON TOPIC" => words.name()?,
                    _ => format!("CHANGE STREAM {}", words.name()?),
                };
                let kind = if object.word == "WEBHOOK" {
                    Kind::Webhook
                } else {
                    Kind::ConsumerGroup
                };
                Item {
                    sources: vec![source],
                    ..of(kind).compared_by(words.rest())
                }
            }
            "SCHEDULE" => of(Kind::Schedule),
            "AUTH PROVIDER" => of(Kind::AuthProvider).compared_by(words.rest()),
            _ => return None,
        };
        self.add(item);
        Some(())
    }

    fn index(&self, object: &Object, words: &mut Words<'_>) -> Option<Item> {
        words.through("ON")?;
        let (is_only, table) = (words.eat("ONLY"), words.name()?);
        // `ONLY` has an effect just after the dump has attached the partitions.
        let is_only = is_only
            && self
                .catalog
                .of_kind(Kind::Attachment)
                .any(|own| own.sources.contains(&table));
        let target = format!(
            "ON {}{table} {}",
            if is_only { "ONLY " } else { "" },
            words.rest()
        );
        let Object { word, name, .. } = object;
        let key = format!("{}.{name}", qualifier(&table));
        let item = Item::new(Kind::Index, &key, &format!("CREATE {word} {name} {target}"));
        let item = item.compared_by(&format!("{word} {target}"));
        Some(
            item.under(&table)
                .in_table(&table)
                .removed_by(format!("DROP INDEX {key}")),
        )
    }

    fn alter(&mut self, object: &Object, words: &mut Words<'_>, sql: &str) -> Option<()> {
        let start = words.consumed();
        let property = |kind, what: &str, undo: &str| {
            Item::property(kind, what, &object.key, sql).removed_by(format!("{start} {undo}"))
        };
        let item = match object.word {
            _ if words.eat("OWNER TO") => match words.name()? {
                // A dump names this owner only for some kinds of objects.
                owner if owner == OWNER => return Some(()),
                owner => property(Kind::Setting, "OWNER", &format!("OWNER TO {OWNER}"))
                    .compared_by(&owner),
            },
            "TABLE" | "TOPIC" | "INDEX" if words.sees("SET (") && words.eat("SET") => {
                for (name, value) in options(words.group()?)? {
                    let mut item = table::option(object.word, &object.name, name, value);
                    if name == "history_retention" {
                        item = item.under(&self.catalog.versioning(&object.name)?.key);
                    }
                    self.add(item);
                }
                return Some(());
            }
            "TABLE" | "VIEW" => self.alter_table(&object.name, words, sql)?,
            "SEQUENCE" if words.eat("OWNED BY") => {
                let column = words.name()?;
                let item =
                    property(Kind::SequenceOwner, "OWNED BY", "OWNED BY NONE").compared_by(&column);
                Item {
                    sources: vec![column],
                    ..item
                }
            }
            "DOMAIN" if words.eat("SET DEFAULT") => {
                property(Kind::Expression, "DEFAULT", "DROP DEFAULT")
            }
            "DOMAIN" if words.eat("ADD CONSTRAINT") => {
                let what = format!("CONSTRAINT {}", words.name()?);
                property(Kind::DomainRule, &what, &format!("DROP {what}")).compared_by(words.rest())
            }
            "STATISTICS" if words.eat("SET STATISTICS") => {
                property(Kind::Setting, "TARGET", "SET STATISTICS -1")
            }
            "TEXT SEARCH CONFIGURATION" if words.eat("ADD") => {
                let what = words.through("WITH")?;
                property(Kind::Replaceable, what, &format!("DROP {what}"))
            }
            _ => return None,
        };
        self.add(item);
        Some(())
    }
}
