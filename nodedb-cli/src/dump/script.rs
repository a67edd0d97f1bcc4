//! The writer through which all text of a dump passes (S3).
//!
//! Statements are composed of names and definitions that users wrote. If one of these ended its statement, the rest would
//! run as a statement of its own, with the rights of the role that loads. So every whole statement is checked here, with
//! the rules by which `ndb load` and psql split a file.
//!
//! The writer also records the items that the statements create. There is no default: a caller either passes the items, or
//! says with [`Script::command`] that a statement has none. So `ndb schema` cannot miss a new kind of object by accident.

use std::borrow::Cow;
use std::io::Write;

use anyhow::{Result, bail};
use nodedb_types::role::OWNER;

use super::Object;
use super::item::{Catalog, Item, Kind};
use crate::split;

/// Where a statement has an empty line.
#[derive(Clone, Copy, PartialEq)]
pub enum Gap {
    None,
    Before,
    After,
}

/// The statements of a dump: their SQL text, in memory or in a file, and their items.
#[derive(Clone, Default, PartialEq)]
pub struct Script<W = Vec<u8>> {
    text: W,
    items: Vec<Item>,
}

impl Script {
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.text)
    }

    /// The schema that the statements create.
    pub fn into_catalog(self) -> Catalog {
        let mut catalog = Catalog::default();
        self.items.into_iter().for_each(|item| catalog.add(item));
        catalog
    }

    /// Whether the script has this statement. `statement` is without its semicolon.
    pub fn has(&self, statement: &str) -> bool {
        self.end_of(statement).is_some()
    }

    /// Adds key words to the end of a statement of the script.
    pub fn extend_statement(&mut self, statement: &str, words: &'static str) {
        if let Some(end) = self.end_of(statement) {
            self.text.splice(end..end, words.bytes());
        }
    }

    fn end_of(&self, statement: &str) -> Option<usize> {
        let found = str::from_utf8(&self.text)
            .ok()?
            .find(&format!("\n{statement};\n"))?;
        Some(found + 1 + statement.len())
    }
}

/// Puts a space after each colon with which psql would begin one of its variables, as in `a[1:NAME]`. It reads their values
/// as input, and a user can choose that of `LAST_ERROR_MESSAGE`.
fn without_variables(sql: &str) -> String {
    let (mut safe, mut is_after_colon) = (String::with_capacity(sql.len()), false);
    for token in split::tokens(sql) {
        let is_name = matches!(
            token.kind,
            split::Kind::Word | split::Kind::QuotedName | split::Kind::Text
        );
        if is_after_colon && (is_name || token.is("{")) {
            safe.push(' ');
        }
        safe.push_str(token.text);
        // Two colons are a cast.
        is_after_colon = token.is(":") && !is_after_colon;
    }
    safe
}

impl<W: Write> Script<W> {
    pub fn to(text: W) -> Script<W> {
        let items = Vec::new();
        Script { text, items }
    }

    /// Writes a statement that adds no item to the schema, such as `SET` or `COPY`. Fails unless `sql` is exactly one
    /// statement, without its semicolon.
    pub fn command(&mut self, gap: Gap, sql: &str) -> Result<()> {
        let statement = format!("{sql};");
        let end = split::first_boundary(&statement, true).filter(|end| end.is(";"));
        if end.is_none_or(|end| end.start != sql.len()) {
            bail!("this definition cannot be written as one statement; replace it:\n  {statement}");
        }
        let statement = without_variables(&statement);
        let [before, after] = [Gap::Before, Gap::After].map(|at| if gap == at { "\n" } else { "" });
        Ok(writeln!(self.text, "{before}{statement}{after}")?)
    }

    /// Writes the statement of an item.
    pub fn define(&mut self, gap: Gap, item: Item) -> Result<()> {
        self.define_by(gap, &item.sql.clone(), [item])
    }

    /// Writes a statement that creates several items, or that differs from the one with which a plan creates its item.
    pub fn define_by(
        &mut self,
        gap: Gap,
        sql: &str,
        items: impl IntoIterator<Item = Item>,
    ) -> Result<()> {
        self.items.extend(items);
        self.command(gap, sql)
    }

    /// Gives an object to the role `owner`, which is quoted for SQL. The default owner has no item.
    pub fn set_owner(&mut self, gap: Gap, object: &Object, owner: &str) -> Result<()> {
        let [set, reset] = [owner, OWNER].map(|role| format!("OWNER TO {role}"));
        let item = object.property(Kind::Setting, "OWNER", [&set, &reset]);
        if owner == OWNER {
            self.command(gap, &item.sql)
        } else {
            self.define(gap, item.compared_by(owner))
        }
    }

    /// Sets options of a relation. `list` is like `a = '1', b = '2'`.
    pub fn set_options(&mut self, gap: Gap, relation: &Object, list: &str) -> Result<()> {
        self.define_by(
            gap,
            &format!("ALTER {relation} SET ({list})"),
            relation.options(list),
        )
    }

    pub fn empty_line(&mut self) -> Result<()> {
        Ok(writeln!(self.text)?)
    }

    pub fn append(&mut self, other: &Script) -> Result<()> {
        self.items.extend_from_slice(&other.items);
        Ok(self.text.write_all(&other.text)?)
    }

    /// Writes a comment of one line.
    pub fn comment(&mut self, text: &str) -> Result<()> {
        Ok(writeln!(
            self.text,
            "-- {}",
            text.replace(['\n', '\r'], " ")
        )?)
    }

    /// Writes data of the preceding `COPY` statement, as the server has escaped it.
    pub fn copy_data(&mut self, data: &[u8]) -> Result<()> {
        Ok(self.text.write_all(data)?)
    }

    /// Ends the data of a `COPY` statement.
    pub fn end_copy(&mut self) -> Result<()> {
        self.copy_data(b"\\.\n\n")
    }

    pub fn flush(&mut self) -> Result<()> {
        Ok(self.text.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn psql_finds_no_variable() {
        let sql = "SELECT a[1:X], a[:\"X\"], a[1:'X'], a[1:2], a::text, a:::X, ':X'";
        let safe = "SELECT a[1: X], a[: \"X\"], a[1: 'X'], a[1:2], a::text, a::: X, ':X'";
        assert_eq!(without_variables(sql), safe);
    }

    #[test]
    fn only_one_whole_statement_is_written() {
        for (text, is_taken) in [
            ("SELECT ';', \"\\\"", true),
            ("CREATE PROCEDURE p() BEGIN ATOMIC SELECT 1; END", true),
            ("CREATE TABLE t () WITH (a);SELECT(1 = '1')", false),
            ("SELECT 1;", false),
            ("SELECT '", false),
            ("SELECT (1", false),
            ("SELECT 1 -- ", false),
            ("SELECT \\! id\n", false),
            ("SELECT \\", false),
        ] {
            let mut out: Script = Script::default();
            assert_eq!(out.command(Gap::None, text).is_ok(), is_taken, "{text}");
            assert_eq!(out.text().is_empty(), !is_taken, "{text}");
        }
    }
}
