//! The items of a table. A part gives the same item whether `CREATE TABLE` or a later `ALTER TABLE` writes it.

use super::item::{Item, Kind};
use super::{Object, Row};
use crate::words::Words;

/// The table's OID, and the column's number, name and type. Then `NOT NULL`, its kind of identity, its default or expression,
/// whether it is generated, and its collation. The last field is for a default that was moved to a later statement.
pub const COLUMNS: &str = "SELECT a.attrelid, a.attnum, quote_ident(a.attname), \
     format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, pg_get_expr(d.adbin, d.adrelid), \
     a.attgenerated, l.oid::regcollation::text, NULL \
     FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid LEFT JOIN pg_type t ON t.oid = a.atttypid \
     LEFT JOIN pg_collation l ON l.oid = a.attcollation AND l.oid <> coalesce(t.typcollation, 100) \
     LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
     WHERE c.relkind IN ('r', 'p') AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attrelid, a.attnum";

/// The item for a property of a table, with the actions of `ALTER TABLE` that set and remove it.
pub fn property(table: &str, kind: Kind, what: &str, actions: [&str; 2]) -> Item {
    let item = Object::new("TABLE", table).property(kind, what, actions);
    item.in_table(table)
}

/// `definition` is the result of `pg_get_constraintdef`.
pub fn constraint(table: &str, name: &str, definition: &str) -> Item {
    let kind = if definition.starts_with("PRIMARY KEY") {
        Kind::PrimaryKey
    } else {
        Kind::Constraint
    };
    let body = bare_check(definition).unwrap_or_else(|| definition.to_owned());
    let what = format!("CONSTRAINT {name}");
    let (add, drop) = (format!("ADD {what} {body}"), format!("DROP {what}"));
    let item = property(table, kind, &what, [&add, &drop]);
    item.named(name).compared_by(&body)
}

/// Removes the extra pair of parentheses that `pg_get_constraintdef` puts around a `CHECK` condition. Otherwise the
/// condition would gain a pair with each dump and load.
pub fn plain(constraint: &str) -> String {
    let inner = constraint.strip_prefix("CHECK ((");
    match inner.and_then(|inner| inner.strip_suffix("))")) {
        Some(condition) => format!("CHECK ({condition})"),
        None => constraint.to_owned(),
    }
}

/// A check as it is compared: with only one pair of parentheses around its condition.
/// Returns `None` for other constraints.
fn bare_check(definition: &str) -> Option<String> {
    let mut check = Words::printed(definition.strip_prefix("CHECK ")?);
    let mut condition = check.group()?;
    while let mut inner = Words::printed(condition)
        && let Some(text) = inner.group()
        && inner.is_over()
    {
        condition = text;
    }
    let text = format!("CHECK ({condition}) {}", check.rest());
    Some(text.trim_end().to_owned())
}

/// A query for the indexes that meet a condition. The columns are the OIDs of the table and of the index, the definition and
/// the name. Then the table's schema and name as SQL, whether the index is unique, and whether the table has partitions.
pub fn indexes(condition: &str) -> String {
    format!(
        "SELECT indrelid, indexrelid, pg_get_indexdef(indexrelid), c.relname, quote_ident(n.nspname), quote_ident(t.relname), \
         indisunique, indrelid IN (SELECT inhparent FROM pg_inherits) FROM pg_index JOIN pg_class c ON c.oid = indexrelid \
         JOIN pg_class t ON t.oid = indrelid JOIN pg_namespace n ON n.oid = t.relnamespace WHERE {condition} ORDER BY indexrelid"
    )
}

/// The item for a row of [`indexes`]. Unless `is_only` is set, its statement also indexes the table's partitions.
pub fn index(index: &Row, is_only: bool) -> Item {
    let (name, schema) = (super::quoted(index.text(3)), index.text(4));
    let table = format!("{schema}.{}", index.text(5));
    let unique = if index.text(6) == "t" { "UNIQUE " } else { "" };
    let only = if is_only { "ONLY " } else { "" };
    let mut definition = Words::printed(index.text(2));
    definition.until(&["USING"]);
    let target = format!("ON {only}{table} {}", definition.rest());
    let sql = format!("CREATE {unique}INDEX {name} {target}");
    let item = Object::new("INDEX", &format!("{schema}.{name}")).item(Kind::Index, &sql);
    item.compared_by(&format!("{unique}INDEX {target}"))
        .part_of(&table)
}

/// Returns the definition in `CREATE TABLE` for a row of [`COLUMNS`], and the items of that definition. `sequence` has the name
/// and the options of an identity's sequence. If `is_default_late` is set, the definition has no default.
pub fn column(
    table: &str,
    row: &Row,
    sequence: Option<String>,
    is_default_late: bool,
) -> (String, Vec<Item>) {
    let (column, expression) = (Column::new("TABLE", table, row.text(2)), row.text(6));
    let mut data_type = row.text(3).to_owned();
    if !row.text(8).is_empty() {
        data_type += &format!(" COLLATE {}", row.text(8));
    }
    let (mut text, mut items) = (format!("{} {data_type}", row.text(2)), Vec::new());
    if row.text(4) == "t" {
        text += " NOT NULL";
        items.push(column.property(Kind::NotNull, "NOT NULL", "SET", "NOT NULL"));
    }
    let mut late_default = row.field(9);
    match sequence {
        Some(sequence) => {
            let is_always = row.text(5) == "a";
            let when = if is_always { "ALWAYS" } else { "BY DEFAULT" };
            let identity = format!("GENERATED {when} AS IDENTITY (SEQUENCE NAME {sequence})");
            text += &format!(" {identity}");
            items.push(column.property(Kind::Identity, "IDENTITY", "ADD", &identity));
        }
        None if expression.is_empty() => {}
        None if row.text(7) == "s" => {
            text += &format!(" GENERATED ALWAYS AS ({expression}) STORED");
            items.push(column.property(Kind::Generated, "EXPRESSION", "AS", expression));
        }
        None if is_default_late => late_default = Some(expression),
        None => {
            text += &format!(" DEFAULT {expression}");
            items.push(column.default(expression));
        }
    }
    // The existing rows must get the default of a new column, even if a dump sets it later.
    let default = late_default.map_or_else(String::new, |own| format!(" DEFAULT {own}"));
    items.insert(0, column.item(&data_type, &format!("{text}{default}")));
    (text, items)
}

/// A column of a table or a view.
pub struct Column<'a> {
    relation: Object,
    name: &'a str,
}

impl<'a> Column<'a> {
    /// `word` is `TABLE` or `VIEW`.
    pub fn new(word: &str, relation: &str, name: &'a str) -> Column<'a> {
        let relation = Object::new(word, relation);
        Column { relation, name }
    }

    fn key(&self) -> String {
        format!("{}.{}", self.relation.name, self.name)
    }

    /// The item for the column itself. `definition` has its name, its type and all other clauses.
    fn item(&self, data_type: &str, definition: &str) -> Item {
        let Column { relation, name } = self;
        let sql = format!("ALTER {relation} ADD COLUMN {definition}");
        let item = Item::new(Kind::Column, &self.key(), &sql).part_of(&relation.name);
        item.named(name)
            .compared_by(data_type)
            .removed_by(format!("ALTER {relation} DROP COLUMN {name}"))
    }

    /// The item for the property `what`, which `ALTER COLUMN … DROP` removes. `verb` and `body` set it.
    pub fn property(&self, kind: Kind, what: &str, verb: &str, body: &str) -> Item {
        let start = format!("ALTER {} ALTER COLUMN {}", self.relation, self.name);
        let item = Item::property(kind, what, &self.key(), &format!("{start} {verb} {body}"));
        item.named(self.name)
            .compared_by(body)
            .in_table(&self.relation.name)
            .removed_by(format!("{start} DROP {what}"))
    }

    pub fn default(&self, expression: &str) -> Item {
        self.property(Kind::Expression, "DEFAULT", "SET DEFAULT", expression)
    }
}
