//! The shadows of a table, and the expressions that give them their values.

use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::quote::quoted;

use super::{SHADOW, is_unfinished, rewrites};
use crate::dump::item::{Catalog, Item, Kind};
use crate::schema::step::{Step, type_of};
use crate::schema::verdict::plain;
use crate::words::bare;

/// The types whose text depends on no setting of the session.
const STABLE_TEXT: [&str; 12] = [
    "bigint",
    "boolean",
    "character",
    "character varying",
    "cidr",
    "inet",
    "integer",
    "json",
    "jsonb",
    "numeric",
    "smallint",
    "text",
];

/// Where the values of a shadow come from.
pub enum Source<'a> {
    /// A column that it replaces, and the casts that follow its name if an assignment cannot convert it.
    Column { old: &'a Item, casts: String },
    /// A default that is evaluated for each row.
    Default(&'a str),
    /// An identity, with the name and the options of its sequence.
    Identity { sequence: String, options: &'a str },
    /// None: it is a new column that needs no rewrite. It has a shadow only to keep its place among the others.
    Definition,
}

pub struct Shadow<'a> {
    /// Its name, as SQL.
    pub name: String,
    /// The wanted column that it becomes.
    pub column: &'a Item,
    pub source: Source<'a>,
    /// The step of the plain plan that adds or converts the column. A column that only moves has none.
    pub plain: Option<Step>,
}

impl Shadow<'_> {
    /// The column that it replaces.
    pub fn old(&self) -> Option<&Item> {
        match &self.source {
            Source::Column { old, .. } => Some(old),
            _ => None,
        }
    }

    /// Whether its value may depend on the time zone or the formats of the session that computes it.
    pub fn depends_on_settings(&self, schemas: [&Catalog; 2]) -> bool {
        let Some(old) = self.old() else {
            return !matches!(self.source, Source::Definition);
        };
        let (from, to) = (type_of(old), type_of(self.column));
        plain(from) != plain(to)
            && !(has_stable_text(from, schemas[0]) && has_stable_text(to, schemas[1]))
    }

    /// The condition that a row is filled. `None` if no row shows that, because NULL is a possible value.
    pub fn is_filled(&self, schemas: [&Catalog; 2]) -> Option<String> {
        let Source::Column { old, casts } = &self.source else {
            return None;
        };
        let (name, to) = (&self.name, type_of(self.column));
        // Comparing the values also finds a row that was written while the trigger was disabled.
        // Without a conversion, the settings affect both texts alike.
        let is_copy = type_of(old) == to;
        Some(
            if is_copy || has_stable_text(to, schemas[1]) && !self.depends_on_settings(schemas) {
                let casts = if casts.is_empty() {
                    &format!("::{to}")
                } else {
                    casts
                };
                let value = format!("{}{casts}::text COLLATE \"C\"", old.name);
                format!("{name}::text IS NOT DISTINCT FROM ({value})")
            } else {
                format!("num_nulls({name}) = num_nulls({})", old.name)
            },
        )
    }
}

fn has_stable_text(of: &str, schema: &Catalog) -> bool {
    let of = plain(of.trim_end_matches("[]"));
    STABLE_TEXT.contains(&&*of)
        || of == "uuid"
        || schema.get(&of).is_some_and(|own| own.kind == Kind::Enum)
}

/// A table that the plain plan rewrites.
pub struct Table<'a> {
    pub name: &'a str,
    /// The schema after the declared renames.
    pub current: &'a Catalog,
    pub wanted: &'a Catalog,
    /// In the order in which the table ends up with them.
    pub shadows: Vec<Shadow<'a>>,
}

fn columns<'c>(table: &str, schema: &'c Catalog) -> Vec<&'c Item> {
    let all = schema.of_kind(Kind::Column);
    all.filter(|own| own.table() == table).collect()
}

/// Returns those of the `kept` columns of a table that get a shadow, and so move to its end.
///
/// All columns from the first converted one on move, which keeps their order. Fewer do only if that gives the table and each of
/// its partitions exactly the order that the files declare.
fn moved<'c>(
    kept: &[&'c Item],
    is_converted: &dyn Fn(&Item) -> bool,
    table: &str,
    wanted: &Catalog,
) -> Vec<&'c Item> {
    let declared = |of: &str| {
        let find = |column: &Item| kept.iter().copied().find(|own| own.name == column.name);
        Vec::from_iter(columns(of, wanted).into_iter().filter_map(find))
    };
    let from_first =
        |all: &[&'c Item]| Vec::from_iter(all.iter().copied().skip_while(|own| !is_converted(own)));
    let (order, all) = (declared(table), from_first(kept));
    let fewer = from_first(&order);
    let (last, first): (Vec<&Item>, Vec<&Item>) = kept.iter().partition(|own| fewer.contains(own));
    let mut partitions = wanted
        .of_kind(Kind::Table)
        .filter(|own| wanted.tables_above(&own.key).contains(&table));
    if [first, last].concat() == order && partitions.all(|own| declared(&own.key) == order) {
        fewer
    } else {
        all
    }
}

impl<'a> Table<'a> {
    /// `plain` are the steps of the plain plan.
    pub fn new(
        name: &'a str,
        current: &'a Catalog,
        wanted: &'a Catalog,
        plain: &[Step],
    ) -> Table<'a> {
        let step_of = |column: &Item| {
            let assigns = |step: &&Step| {
                step.assignment
                    .as_ref()
                    .is_some_and(|own| own.0 == column.name)
            };
            let mut steps = plain
                .iter()
                .filter(|own| own.table.as_deref() == Some(name));
            steps.find(assigns).cloned()
        };
        let declared = columns(name, wanted);
        let place = |column: &Item| declared.iter().position(|own| own.key == column.key);
        let mut kept = columns(name, current);
        kept.retain(|old| place(old).is_some() && !is_unfinished(old, current));
        let is_converted = |old: &Item| step_of(old).as_ref().is_some_and(rewrites);
        let mut found = Vec::new();
        for old in moved(&kept, &is_converted, name, wanted) {
            let step = step_of(old);
            let using = step.iter().filter(|own| own.sql.contains(" USING "));
            let value = using.flat_map(|own| &own.assignment).next();
            let casts = value.map_or("", |own| &own.1[old.name.len()..]).to_owned();
            found.extend(place(old).map(|at| (declared[at], Source::Column { old, casts }, step)));
        }
        for column in declared
            .iter()
            .filter(|own| current.get(&own.key).is_none())
        {
            let (step, property) = (step_of(column), |what| wanted.property(what, &column.key));
            let identity = property("IDENTITY").and_then(crate::schema::alter::identity);
            let source = match (identity, property("DEFAULT")) {
                (Some((_, sequence, options)), _) => Source::Identity { sequence, options },
                (None, Some(default)) if step.as_ref().is_some_and(rewrites) => {
                    Source::Default(&default.body)
                }
                _ => Source::Definition,
            };
            found.push((column, source, step));
        }
        let shadow = |(at, (column, source, plain)): (usize, (&'a Item, _, _))| {
            let name = format!("{SHADOW}{}", bare(&column.name));
            Shadow {
                name: match name.len() {
                    ..=NAME_BYTES_MAX => quoted(&name),
                    _ => format!("{SHADOW}{at}"),
                },
                column,
                source,
                plain,
            }
        };
        Table {
            name,
            current,
            wanted,
            shadows: found.into_iter().enumerate().map(shadow).collect(),
        }
    }

    pub fn schemas(&self) -> [&'a Catalog; 2] {
        [self.current, self.wanted]
    }

    /// Whether `table` is this one, or one of its partitions.
    pub fn has(&self, table: &str) -> bool {
        table == self.name || self.current.tables_above(table).contains(&self.name)
    }

    /// The present items of the table and its partitions.
    pub fn parts(&self) -> impl Iterator<Item = &'a Item> {
        self.current
            .items
            .iter()
            .filter(|own| self.has(own.table()))
    }

    /// The statements that give the wanted columns the names of their shadows.
    pub fn renames_to_shadows(&self) -> String {
        let rename = |own: &Shadow<'_>| {
            format!(
                "ALTER TABLE {} RENAME {} TO {};",
                self.name, own.column.name, own.name
            )
        };
        self.shadows.iter().map(rename).collect()
    }
}
