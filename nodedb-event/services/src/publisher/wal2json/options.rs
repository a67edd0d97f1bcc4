//! The options of the plugin `wal2json`.

use std::collections::BTreeSet;

use nodedb_expr::publication::Actions;
use nodedb_types::{Failure, RelationName, Result, SqlState};

use crate::publisher::plugin::{Options, boolean, invalid_option};

/// A Boolean option.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flag {
    Chunks,
    Defaults,
    DomainBase,
    Lsn,
    NotNull,
    NumbersAsStrings,
    Origin,
    Positions,
    Pretty,
    PrimaryKey,
    Schemas,
    Timestamp,
    Transaction,
    TypeModifiers,
    TypeOids,
    Types,
    Xids,
}

/// The name of each flag, and its default.
const FLAGS: [(&str, Flag, bool); 17] = [
    ("include-column-positions", Flag::Positions, false),
    ("include-default", Flag::Defaults, false),
    ("include-domain-data-type", Flag::DomainBase, false),
    ("include-lsn", Flag::Lsn, false),
    ("include-not-null", Flag::NotNull, false),
    ("include-origin", Flag::Origin, false),
    ("include-pk", Flag::PrimaryKey, false),
    ("include-schemas", Flag::Schemas, true),
    ("include-timestamp", Flag::Timestamp, false),
    ("include-transaction", Flag::Transaction, true),
    ("include-type-oids", Flag::TypeOids, false),
    ("include-types", Flag::Types, true),
    ("include-typmod", Flag::TypeModifiers, true),
    ("include-xids", Flag::Xids, false),
    (
        "numeric-data-types-as-string",
        Flag::NumbersAsStrings,
        false,
    ),
    ("pretty-print", Flag::Pretty, false),
    ("write-in-chunks", Flag::Chunks, false),
];

/// A schema and a table. `None` stands for `*`.
type Pattern = [Option<String>; 2];

pub struct Settings {
    flags: BTreeSet<Flag>,
    /// Whether `format-version` is 2: one message for each row.
    pub is_by_row: bool,
    pub actions: Actions,
    added: Vec<Pattern>,
    filtered: Vec<Pattern>,
}

impl Settings {
    /// Fails with 22023 for a wrong option, and with 0A000 for one that is not supported.
    pub fn new(options: &Options) -> Result<Settings> {
        let defaults = FLAGS.iter().filter(|own| own.2).map(|own| own.1);
        let mut own = Settings {
            flags: defaults.collect(),
            is_by_row: false,
            actions: Actions::ALL,
            added: vec![[None, None]],
            filtered: Vec::new(),
        };
        for (name, value) in options {
            let text = value.as_deref().unwrap_or_default();
            let malformed = || invalid_option(name, text);
            match name.as_str() {
                _ if let Some((_, flag, _)) = FLAGS.iter().find(|known| known.0 == name) => {
                    own.flags.remove(flag);
                    own.flags
                        .extend(boolean(name, value.as_deref())?.then_some(*flag));
                }
                "format-version" if matches!(text, "1" | "2") => own.is_by_row = text == "2",
                "format-version" => return Err(Failure::unsupported(format!("{name} {text}"))),
                "actions" => own.actions = Actions::parse(text).map_err(|_| malformed())?,
                "add-tables" => own.added = patterns(text).ok_or_else(malformed)?,
                "filter-tables" => own.filtered = patterns(text).ok_or_else(malformed)?,
                "filter-origins" => return Err(Failure::unsupported("the option filter-origins")),
                // No session can write a message.
                "add-msg-prefixes" | "filter-msg-prefixes" => {}
                _ => {
                    let message = format!("option \"{name}\" = \"{text}\" is unknown");
                    return Err(Failure::new(SqlState::InvalidParameterValue, message));
                }
            }
        }
        // The first format has no message for it.
        own.actions.truncate &= own.is_by_row;
        Ok(own)
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub fn selects(&self, name: &RelationName) -> bool {
        let matches = |[schema, table]: &Pattern| {
            schema.as_deref().is_none_or(|own| own == name.schema())
                && table.as_deref().is_none_or(|own| *own == **name)
        };
        self.added.iter().any(matches) && !self.filtered.iter().any(matches)
    }
}

/// Splits at each `separator` that has no backslash before it. The parts keep their backslashes.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_escaped = false;
    let is_separator = |own: char| {
        let was_escaped = std::mem::replace(&mut is_escaped, false);
        is_escaped = !was_escaped && own == '\\';
        !was_escaped && own == separator
    };
    text.split(is_separator).collect()
}

/// Parses `schema.table, …`. A backslash makes the next character a part of the name.
fn patterns(text: &str) -> Option<Vec<Pattern>> {
    let name = |written: &str| {
        let (mut name, mut rest) = (String::new(), written.chars());
        while let Some(next) = rest.next() {
            name.extend(if next == '\\' {
                rest.next()
            } else {
                Some(next)
            });
        }
        (written != "*").then_some(name)
    };
    let pattern = |item: &str| match split(item.trim(), '.')[..] {
        [schema, table] => Some([name(schema), name(table)]),
        _ => None,
    };
    let items = split(text, ',')
        .into_iter()
        .filter(|_| !text.trim().is_empty());
    items.map(pattern).collect()
}
