//! The list of harmless steps. Every other step loses data, and needs consent.
//!
//! A step cannot be built without a [`Verdict`], and only this module can make a harmless one. Its matches name every
//! kind of item, so a new kind does not compile until it has a verdict. The server judges the options of tables.

use nodedb_types::schema::EXPIRES_AT;

use super::online::is_unfinished;
use super::replace::referenced;
use super::step::{Rows, type_of};
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::literal;
use crate::words::{Words, bare};

/// The types to and from which a conversion of numbers is exact, or fails.
pub const INTEGERS: [&str; 3] = ["smallint", "integer", "bigint"];
/// The types whose cast to `text` keeps all that a value has. That of `character` drops its trailing blanks.
const PRINTED_EXACTLY: [&str; 21] = [
    "bigint",
    "boolean",
    "bytea",
    "character varying",
    "cidr",
    "date",
    "double precision",
    "inet",
    "integer",
    "interval",
    "json",
    "jsonb",
    "numeric",
    "real",
    "smallint",
    "text",
    "time without time zone",
    "timestamp with time zone",
    "timestamp without time zone",
    "uuid",
    "vector",
];

/// The data that a step deletes or changes.
#[derive(Clone)]
pub struct Loss {
    /// The object that has the data, as `--allow-loss` names it.
    pub name: String,
    /// Which of its data, as in "the rows".
    pub what: String,
    /// The rows that are affected, if the data is in rows.
    pub rows: Option<Rows>,
    unless: Unless,
}

/// What the rehearsal can find out that makes a step harmless after all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unless {
    Nothing,
    /// The server does not rewrite the table.
    NoRewrite,
    /// `EXPLAIN` of the step names nothing that it deletes.
    NoDeletion,
}

/// Whether a step loses data.
#[derive(Clone)]
pub struct Verdict(Option<Loss>);

const HARMLESS: Verdict = Verdict(None);

impl Verdict {
    /// For a step that only gives something another name.
    pub const RENAME: Verdict = HARMLESS;
    /// For a step that sets the position of a sequence which the plan creates.
    pub const NUMBERING: Verdict = HARMLESS;
    /// For a step that adds a label to an enum, or an attribute to a composite type.
    pub const NEW_MEMBER: Verdict = HARMLESS;
    /// For a step of a backfill that changes only what the plan has added, or drops a column of which that has a copy.
    pub const BACKFILL: Verdict = HARMLESS;

    pub fn losing(what: &str, name: &str, rows: Option<Rows>) -> Verdict {
        Verdict(Some(Loss {
            name: name.to_owned(),
            what: what.to_owned(),
            rows,
            unless: Unless::Nothing,
        }))
    }

    fn unless(self, unless: Unless) -> Verdict {
        Verdict(self.0.map(|loss| Loss { unless, ..loss }))
    }

    /// Keeps the verdict as it is, whatever a further rehearsal shows.
    pub fn settled(self) -> Verdict {
        self.unless(Unless::Nothing)
    }

    fn of_option(option: &Item) -> Verdict {
        let what = "the data that depends on the option";
        Verdict::losing(what, option.table(), None).unless(Unless::NoDeletion)
    }

    /// For giving a setting of an existing object another value. `None` is the default.
    fn of_setting(item: &Item, old: Option<&Item>, new: Option<&Item>) -> Verdict {
        let parent = item.parent.as_deref().unwrap_or_default();
        let name = parent.split_once(' ').map_or(parent, |(_, name)| name);
        let [old, new] = [old, new].map(|own| own?.sql.rsplit('\'').nth(1));
        match item.key.split_once(" ON ") {
            Some(("KEEP", _)) if !keeps_files(old, new) => {
                Verdict::losing("the former cold rows that backups need", name, None)
            }
            Some(("OPTIONS", _)) if !publishes_all(old, new) => {
                Verdict::losing("the changes for subscribers", name, None)
            }
            _ => HARMLESS,
        }
    }

    pub fn loss(&self) -> Option<&Loss> {
        self.0.as_ref()
    }

    /// For creating an item of `wanted` that `current` lacks.
    pub fn creating(item: &Item, current: &Catalog, wanted: &Catalog) -> Verdict {
        use Kind::*;
        let table = item.table();
        match item.kind {
            Column => Verdict::adding(item, wanted),
            Constraint if follows_retention(item, wanted) && !has_same(item, current) => {
                Verdict::losing("the rows that refer to expiring rows", table, None)
            }
            // The plan creates the state that these options limit.
            TableOption
                if item.name.starts_with("sync") && current.property("sync", table).is_none() =>
            {
                HARMLESS
            }
            TableOption => Verdict::of_option(item),
            Setting if has_parent(item, current) => Verdict::of_setting(item, None, Some(item)),
            Container | Extension | Collation | Enum | Composite | Domain | DomainRule
            | Sequence | SequenceOwner | Routine | Model | Tablespace | AuthProvider | Table
            | Topic | NotNull | Identity | Generated | Expression | Embedding | PrimaryKey
            | Constraint | Period | Index | Versioning | Attachment | View | MaterializedView
            | Refresh | Graph | Trigger | Replaceable | Stream | ConsumerGroup | Webhook
            | Publication | Schedule | Privileges | Setting => HARMLESS,
        }
    }

    fn adding(column: &Item, wanted: &Catalog) -> Verdict {
        let (table, of) = (column.table(), type_of(column));
        let has = |what, of: &str| wanted.property(what, of).is_some();
        let is_computed = has("EXPRESSION", &column.key);
        if wanted.has_engine(table, "document") {
            // The column takes over the field of its name.
            let name = literal(&bare(&column.name));
            if has("MASK", &format!("{table}.document")) && !has("MASK", &column.key) {
                return Verdict::losing("the protection", &column.key, None);
            }
            // An integer would turn "007" into 7, and a text 7 into "7".
            if of != "jsonb" || is_computed {
                let kept = if of == "text" && !is_computed {
                    "'null', 'string'"
                } else {
                    "'null'"
                };
                let changed = format!("jsonb_typeof(document -> {name}) NOT IN ({kept})");
                let changed = Some(Rows::Where(changed));
                return Verdict::losing("the exact field values", &column.key, changed);
            }
        }
        // A domain may have a default.
        let gets_values = is_computed || has("DEFAULT", &column.key) || wanted.get(of).is_some();
        if gets_values && is_expiry(column, wanted) {
            return Verdict::losing("the expiring rows", table, Some(Rows::all()));
        }
        HARMLESS
    }

    /// For a declared rename, which has turned the schema `before` into `after`.
    pub fn renaming(before: &Catalog, after: &Catalog) -> Verdict {
        let mut columns = after.of_kind(Kind::Column);
        // A table that has got another name has had its column before.
        let is_new =
            |own: &Item| before.get(own.table()).is_some() && before.get(&own.key).is_none();
        match columns.find(|own| is_expiry(own, after) && is_new(own)) {
            Some(own) => Verdict::losing(
                "the expiring rows",
                own.table(),
                Some(Rows::with_value(&own.name)),
            ),
            None => Verdict::RENAME,
        }
    }

    /// For turning `old` into `new` in place.
    pub fn altering(old: &Item, new: &Item, current: &Catalog, wanted: &Catalog) -> Verdict {
        use Kind::*;
        match new.kind {
            Column => Verdict::converting(old, new, current, wanted),
            TableOption => Verdict::of_option(new),
            Setting => Verdict::of_setting(new, Some(old), Some(new)),
            Trigger if is_async(old) && !is_async(new) => Verdict::removing(old, current, wanted),
            Routine if let Some(table) = timed_by(old, current) => {
                Verdict::losing("the expiring rows", table, None)
            }
            // A constraint is only validated. A new key's effects on history and sync are steps of their own.
            Extension | Sequence | Routine | Model | AuthProvider | Identity | Expression
            | PrimaryKey | Constraint | View | Trigger | Webhook | Schedule | Privileges => {
                HARMLESS
            }
            Container | Collation | Enum | Composite | Domain | DomainRule | SequenceOwner
            | Tablespace | Table | Topic | NotNull | Generated | Embedding | Period | Index
            | Versioning | Attachment | MaterializedView | Refresh | Graph | Replaceable
            | Stream | ConsumerGroup | Publication => Verdict::losing("the data", &new.name, None),
        }
    }

    fn converting(old: &Item, new: &Item, current: &Catalog, wanted: &Catalog) -> Verdict {
        if is_expiry(new, wanted) && plain(type_of(old)) != "timestamp with time zone" {
            let rows = Some(Rows::with_value(&new.name));
            return Verdict::losing("the expiring rows", new.table(), rows);
        }
        if is_exact(type_of(old), type_of(new), current, wanted) {
            return HARMLESS;
        }
        Verdict::losing("the exact values", &new.key, None).unless(Unless::NoRewrite)
    }

    /// Says which rows a conversion changes, if that is its loss.
    pub fn changing(self, rows: Rows) -> Verdict {
        Verdict(self.0.map(|loss| Loss {
            rows: loss.rows.or(Some(rows)),
            ..loss
        }))
    }

    /// For removing an item of `current`, for good or for a while.
    pub fn removing(item: &Item, current: &Catalog, wanted: &Catalog) -> Verdict {
        use Kind::*;
        let (name, parent) = (&item.name, item.parent.as_deref().unwrap_or(item.table()));
        if item.hides_data() && !wanted.get(&item.key).is_some_and(Item::hides_data) {
            return Verdict::losing("the protection", parent, None);
        }
        match item.kind {
            Column | Sequence if is_unfinished(item, current) => HARMLESS,
            Table | Topic | MaterializedView | Refresh => {
                Verdict::losing("the rows", name, Some(Rows::all()))
            }
            Column => Verdict::losing("the values", &item.key, Some(Rows::with_value(name))),
            Sequence | ConsumerGroup => Verdict::losing("the position", name, None),
            Identity => Verdict::losing("the next number", parent, None),
            Versioning => Verdict::losing("the history", parent, None),
            // The files need not have them, and a webhook that is created again would then lack them.
            Webhook
                if wanted.get(&item.key).is_some()
                    && ["URL", "SECRET"].iter().any(|what| {
                        current.property(what, &item.key).is_some()
                            && wanted.property(what, &item.key).is_none()
                    }) =>
            {
                Verdict::losing("the unread events and the hidden secrets", name, None)
            }
            Stream | Webhook => Verdict::losing("the unread events", name, None),
            Publication => Verdict::losing("the changes for subscribers", name, None),
            Trigger if is_async(item) => {
                Verdict::losing("the events that wait for a trigger", parent, None)
            }
            // The files need not have the key.
            Model if current.property("KEY", &item.key).is_some() => {
                Verdict::losing("the API key", name, None)
            }
            // Retention skips the rows that a foreign key refers to.
            Constraint
                if let Some(to) = referenced(item)
                    && expires(&to, wanted)
                    && !has_same(item, wanted) =>
            {
                Verdict::losing("the expired rows that a foreign key keeps", &to, None)
            }
            TableOption => Verdict::of_option(item),
            Setting if has_parent(item, wanted) => Verdict::of_setting(item, Some(item), None),
            Container | Extension | Collation | Enum | Composite | Domain | DomainRule
            | SequenceOwner | Routine | Model | Tablespace | AuthProvider | NotNull | Generated
            | Expression | Embedding | PrimaryKey | Constraint | Period | Index | Attachment
            | View | Graph | Trigger | Replaceable | Schedule | Privileges | Setting => HARMLESS,
        }
    }

    /// Whether the verdict waits for [`Verdict::follow_server`].
    pub fn asks_server(&self) -> bool {
        self.loss()
            .is_some_and(|loss| loss.unless == Unless::NoDeletion)
    }

    /// Takes the verdict from the lines that `EXPLAIN` prints for the step.
    pub fn follow_server<'l>(&mut self, lines: impl Iterator<Item = &'l str> + Clone) {
        let field = |label| {
            lines
                .clone()
                .find_map(|line| line.trim_start().strip_prefix(label))
        };
        // An older server says nothing, and the step remains a loss.
        let (Some(loss), Some(what)) = (&self.0, field("Deletes: ")) else {
            return;
        };
        *self = if what == "nothing" {
            HARMLESS
        } else {
            let rows = field("Condition: ").map(|own| Rows::Where(own.to_owned()));
            Verdict::losing(what, &loss.name, rows)
        };
    }

    /// Completes the verdict of a step that has run in the rehearsal. `is_new`: the plan has created the step's table.
    pub fn observe(&mut self, is_new: bool, has_rewritten: bool) {
        self.0
            .take_if(|loss| is_new || loss.unless == Unless::NoRewrite && !has_rewritten);
    }
}

fn has_parent(item: &Item, schema: &Catalog) -> bool {
    (item.parent.as_ref()).is_some_and(|parent| schema.get(parent).is_some())
}

/// Whether the second `keep` of a tablespace deletes no file earlier than the first. The default waits for backups, so only
/// `forever` is as long.
fn keeps_files(old: Option<&str>, new: Option<&str>) -> bool {
    /// The default keeps files for at least so long.
    const DEFAULT_SECONDS: u64 = 30 * 86_400;
    let seconds = |text: &str| text.strip_suffix(" seconds")?.parse::<u64>().ok();
    let least = new.map_or(Some(DEFAULT_SECONDS), seconds);
    new == Some("forever")
        || (old.and_then(seconds).zip(least)).is_some_and(|(old, new)| old <= new)
}

/// Whether the second `publish` of a publication has all actions of the first.
fn publishes_all(old: Option<&str>, new: Option<&str>) -> bool {
    let mut actions = old.into_iter().flat_map(|own| own.split(','));
    new.is_none_or(|new| actions.all(|own| new.contains(own.trim())))
}

/// A type without its length or precision.
pub fn plain(of: &str) -> String {
    let mut words = Words::printed(of);
    let start = words.until(&["("]);
    words.group();
    match words.rest() {
        rest if rest.is_empty() || rest.starts_with('[') => format!("{start}{rest}"),
        rest => format!("{start} {rest}"),
    }
}

/// Whether a conversion from a type of `current` to one of `wanted` keeps each value, or fails.
pub fn is_exact(from: &str, to: &str, current: &Catalog, wanted: &Catalog) -> bool {
    let is_enum = |of, schema: &Catalog| schema.get(of).is_some_and(|own| own.kind == Kind::Enum);
    let is_printed_exactly = |of| PRINTED_EXACTLY.contains(&&*plain(of)) || is_enum(of, current);
    let has_negative_scale = to.contains('-');
    from == to
        || (["text", "character varying"].contains(&to) || is_enum(to, wanted))
            && is_printed_exactly(from)
        || from
            .strip_suffix("[]")
            .zip(to.strip_suffix("[]"))
            .is_some_and(|(from, to)| is_exact(from, to, current, wanted))
        || INTEGERS.contains(&from)
            && (INTEGERS.contains(&to) || plain(to) == "numeric" && !has_negative_scale)
        || ["real", "smallint", "integer"].contains(&from) && to == "double precision"
}

/// Whether a column may be the one by which the rows of a key-value table expire. A domain's base type is not looked at.
fn is_expiry(column: &Item, schema: &Catalog) -> bool {
    let of = type_of(column);
    column.name == EXPIRES_AT
        && schema.has_engine(column.table(), "kv")
        && (plain(of) == "timestamp with time zone" || schema.get(of).is_some())
}

/// A table whose rows expire by a generated column that may call a routine. A new body computes that column again.
fn timed_by<'c>(routine: &Item, schema: &'c Catalog) -> Option<&'c str> {
    let is_time = |column: &&Item| {
        is_expiry(column, schema)
            || schema.property("retention", column.table()).is_some()
                && ["date", "timestamp"]
                    .iter()
                    .any(|of| type_of(column).starts_with(of))
    };
    let times = schema.of_kind(Kind::Column).filter(is_time);
    let times = Vec::from_iter(
        times.filter_map(|own| Some((own.table(), schema.property("EXPRESSION", &own.key)?))),
    );
    let (mut names, mut at) = (vec![bare(&routine.name).to_lowercase()], 0);
    while !times.is_empty()
        && let Some(name) = names.get(at).cloned()
    {
        // A body may be a string, so any occurrence of the name counts.
        let has_name = |text: &str| text.to_lowercase().contains(&name);
        if let Some((table, _)) = times.iter().find(|(_, own)| has_name(&own.body)) {
            return Some(*table);
        }
        for caller in schema
            .of_kind(Kind::Routine)
            .filter(|own| has_name(&own.sql))
        {
            let caller = bare(&caller.name).to_lowercase();
            if !names.contains(&caller) {
                names.push(caller);
            }
        }
        at += 1;
    }
    None
}

fn is_async(trigger: &Item) -> bool {
    let mut words = Words::printed(&trigger.sql);
    words.through("ASYNC EXECUTE").is_some()
}

/// Whether a schema has a constraint like this one, by any name.
fn has_same(constraint: &Item, schema: &Catalog) -> bool {
    let rule = |own: &Item| own.body.trim_end_matches(" NOT VALID").to_owned();
    let mut all = schema.of_kind(Kind::Constraint);
    all.any(|own| own.table == constraint.table && rule(own) == rule(constraint))
}

/// Whether a constraint is a foreign key that deletes or changes its rows when retention deletes those that they refer to.
fn follows_retention(constraint: &Item, schema: &Catalog) -> bool {
    has_action(constraint, &["ON DELETE CASCADE", "ON DELETE SET"])
        && referenced(constraint).is_some_and(|to| expires(&to, schema))
}

fn has_action(constraint: &Item, actions: &[&str]) -> bool {
    let mut words = Words::printed(&constraint.body);
    words.until(actions);
    !words.is_over()
}

/// Whether retention deletes rows of a table, directly or through cascading foreign keys. These include the keys of its
/// partitions. A schema lists an inherited key for each partition too.
fn expires(table: &str, schema: &Catalog) -> bool {
    let (mut tables, mut at) = (vec![table.to_owned()], 0);
    while let Some(table) = tables.get(at).cloned() {
        if schema.property("retention", &table).is_some() {
            return true;
        }
        let keys = schema.of_kind(Kind::Constraint);
        let is_part = |of: &str| of == table || schema.tables_above(of).contains(&table.as_str());
        let keys =
            keys.filter(|own| is_part(own.table()) && has_action(own, &["ON DELETE CASCADE"]));
        for to in keys.filter_map(referenced) {
            if !tables.contains(&to) {
                tables.push(to);
            }
        }
        at += 1;
    }
    false
}
