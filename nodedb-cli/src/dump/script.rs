//! The writer through which all text of a dump passes (S3).
//!
//! Statements are composed of names and definitions that users wrote. If one of these ended its statement, the rest would
//! run as a statement of its own, with the rights of the role that loads. So every whole statement is checked here, with
//! the rules by which `ndb load` and psql split a file.

use std::borrow::Cow;
use std::fmt::Arguments;
use std::io::Write;

use anyhow::{Result, bail};

use crate::split;

/// A writer for the SQL text of a dump, in memory or in a file. It checks that each `writeln!` writes one whole statement.
#[derive(Clone, Default, PartialEq)]
pub struct Script<W = Vec<u8>>(W);

impl Script {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }

    /// Whether the script has this statement. `statement` is without its semicolon.
    pub fn has(&self, statement: &str) -> bool {
        self.end_of(statement).is_some()
    }

    /// Adds key words to the end of a statement of the script.
    pub fn extend_statement(&mut self, statement: &str, words: &'static str) {
        if let Some(end) = self.end_of(statement) {
            self.0.splice(end..end, words.bytes());
        }
    }

    fn end_of(&self, statement: &str) -> Option<usize> {
        let found = str::from_utf8(&self.0)
            .ok()?
            .find(&format!("\n{statement};\n"))?;
        Some(found + 1 + statement.len())
    }
}

impl<W: Write> Script<W> {
    pub fn to(out: W) -> Script<W> {
        Script(out)
    }

    /// Writes one SQL statement to the dump. This is the method that `writeln!` calls. Fails unless the text is exactly one
    /// statement with its semicolon, or only white space.
    pub fn write_fmt(&mut self, statement: Arguments<'_>) -> Result<()> {
        let text = statement.to_string();
        let statement = text.trim_ascii();
        let end = split::first_boundary(statement, true).filter(|end| end.is(";"));
        if end.map_or(0, |end| end.end()) != statement.len() {
            bail!("this definition cannot be written as one statement; replace it:\n  {statement}");
        }
        Ok(self.0.write_all(text.as_bytes())?)
    }

    pub fn append(&mut self, other: &Script) -> Result<()> {
        Ok(self.0.write_all(&other.0)?)
    }

    /// Writes a comment of one line.
    pub fn comment(&mut self, text: &str) -> Result<()> {
        Ok(writeln!(self.0, "-- {}", text.replace(['\n', '\r'], " "))?)
    }

    /// Writes data of the preceding `COPY` statement, as the server has escaped it.
    pub fn copy_data(&mut self, data: &[u8]) -> Result<()> {
        Ok(self.0.write_all(data)?)
    }

    /// Ends the data of a `COPY` statement.
    pub fn end_copy(&mut self) -> Result<()> {
        self.copy_data(b"\\.\n\n")
    }

    pub fn flush(&mut self) -> Result<()> {
        Ok(self.0.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_statement_is_written() {
        for (text, is_taken) in [
            ("", true),
            ("\nSELECT ';', \"\\\";\n", true),
            ("CREATE PROCEDURE p() BEGIN ATOMIC SELECT 1; END;", true),
            ("CREATE TABLE t () WITH (a);SELECT(1 = '1');", false),
            ("SELECT 1", false),
            ("SELECT ';", false),
            ("SELECT (1;", false),
            ("SELECT 1 -- ;", false),
            ("SELECT \\! id\n;", false),
            ("SELECT \\", false),
        ] {
            let mut out: Script = Script::default();
            assert_eq!(writeln!(out, "{text}").is_ok(), is_taken, "{text}");
            assert_eq!(out.is_empty(), !is_taken, "{text}");
        }
    }
}
