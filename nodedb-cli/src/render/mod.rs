//! Formats results and errors. CSV, TSV, Markdown and NDJSON are streamed row by row. Tables ([`grid`]) and JSON arrays are
//! buffered.

pub mod grid;

use std::borrow::Cow;
use std::io::{self, Write};
use std::sync::Arc;

use clap::ValueEnum;
use nodedb_client::{DataType, Failure, Row, Value};
use nodedb_types::text::Style;
use nodedb_types::{json, text};
use unicode_width::UnicodeWidthStr;

use grid::{Grid, Layout};

/// Characters of a line that are shown before the position of an error.
const CARET_CONTEXT_CHARS: usize = 120;

/// Names and types.
pub type Columns = Arc<[(String, DataType)]>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    Table,
    Vertical,
    Csv,
    Tsv,
    Markdown,
    Json,
    Ndjson,
}

impl Format {
    /// Whether the format is a table for people to read. The other formats carry only rows.
    pub fn is_table(self) -> bool {
        matches!(self, Format::Table | Format::Vertical)
    }

    /// Whether each row is a line that can be written when it arrives.
    pub fn is_streamed(self) -> bool {
        !self.is_table() && self != Format::Json
    }
}

/// Returns the header lines that precede the first row in a streamed output format, or `None` if the format has no header.
pub fn header(format: Format, columns: &Columns) -> Option<String> {
    let names = columns.iter().map(|(name, _)| Some(name.clone()));
    match format {
        Format::Csv | Format::Tsv => Some(joined(format, names)),
        Format::Markdown => {
            let rule =
                |(_, of): &(String, DataType)| if grid::is_number(of) { "---:|" } else { "---|" };
            let rules: String = columns.iter().map(rule).collect();
            Some(format!("{}\n|{rules}", joined(format, names)))
        }
        _ => None,
    }
}

/// Formats a row in any format but a table, without a newline. `style` is the session's output style for values.
pub fn line(format: Format, row: &Row, style: &Style) -> String {
    match format {
        Format::Json | Format::Ndjson => object(row, style),
        _ => joined(format, row.values().iter().map(|value| cell(value, style))),
    }
}

fn joined(format: Format, fields: impl Iterator<Item = Option<String>>) -> String {
    let delimiter = if format == Format::Tsv { "\t" } else { "," };
    let escaped = |field: String| match format {
        Format::Markdown => {
            let field = field.replace('\\', "\\\\").replace('|', "\\|");
            let field = field.replace('<', "\\<").replace('\r', "");
            field.replace('\n', "<br>")
        }
        // Without quotes, `COPY` reads an empty text as NULL, and a line with only `\.` as the end of the data.
        _ if matches!(&*field, "" | "\\.")
            || field.contains(['"', '\n', '\r'])
            || field.contains(delimiter) =>
        {
            format!("\"{}\"", field.replace('"', "\"\""))
        }
        _ => field,
    };
    let fields: Vec<String> = fields.map(|f| f.map(escaped).unwrap_or_default()).collect();
    match format {
        Format::Markdown => format!("| {} |", fields.join(" | ")),
        _ => fields.join(delimiter),
    }
}

/// Joins objects that are already formatted as JSON into one JSON array.
pub fn json_array(objects: &[String]) -> String {
    match objects {
        [] => "[\n]\n".to_owned(),
        _ => format!("[\n  {}\n]\n", objects.join(",\n  ")),
    }
}

/// One row as a JSON object, members in the order of the columns.
fn object(row: &Row, style: &Style) -> String {
    let mut line = String::from("{");
    for (at, ((name, data_type), value)) in row.columns().iter().zip(row.values()).enumerate() {
        if at > 0 {
            line.push_str(", ");
        }
        json::quote(name, &mut line);
        line.push_str(": ");
        match (data_type, value) {
            // A document is nested, not quoted.
            (DataType::Jsonb, Value::Jsonb(document)) => line.push_str(document),
            (_, Value::TimestampTz(micros)) => match json::moment_in(*micros, &style.zone) {
                Ok(moment) => json::quote(&moment, &mut line),
                // The local time is out of range, that of UTC is not.
                Err(_) => json::write_value(value, &mut line),
            },
            _ => json::write_value(value, &mut line),
        }
    }
    line.push('}');
    line
}

/// The text of a value; `None` for NULL.
pub fn cell(value: &Value, style: &Style) -> Option<String> {
    (!value.is_null()).then(|| {
        let mut shown = String::new();
        text::format_in(value, style, &mut shown);
        shown
    })
}

/// Writes a whole result as an aligned table, with the default styles.
pub fn table(out: &mut dyn Write, columns: &Columns, rows: &[Row]) -> io::Result<()> {
    let mut grid = Grid::new(columns, Layout::default());
    for row in rows {
        grid.push(row, &Style::default());
    }
    out.write_all(grid.finish(true).as_bytes())
}

/// Escapes all control characters except line feeds, so that data cannot send commands to a terminal.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(|c: char| c.is_control() && c != '\n') {
        return Cow::Borrowed(text);
    }
    let mut shown = String::new();
    for c in text.chars() {
        match c {
            '\t' => shown.push_str("    "),
            '\r' => shown.push_str("\\r"),
            c if c.is_control() && c != '\n' => shown += &format!("\\x{:02X}", u32::from(c)),
            c => shown.push(c),
        }
    }
    Cow::Owned(shown)
}

/// Formats an error as psql does, with a caret under the error's position in the statement.
pub fn failure(failure: &Failure, statement: &str) -> String {
    let mut out = format!("ERROR:  {} ({})\n", failure.message(), failure.sqlstate());
    if let Some(position) = failure.position() {
        out.push_str(&caret(statement, position as usize));
    }
    out.push_str(&details(failure));
    if let Some(context) = failure.context() {
        out.push_str(&format!("CONTEXT:  {context}\n"));
    }
    out
}

/// Formats a notice as psql does.
pub fn notice(notice: &nodedb_client::Notice) -> String {
    let (level, report) = (notice.level.name(), &notice.report);
    format!("{level}:  {}\n{}", report.message(), details(report))
}

fn details(failure: &Failure) -> String {
    let all = [("DETAIL", failure.detail()), ("HINT", failure.hint())];
    let line = |(label, text): (&str, Option<&str>)| Some(format!("{label}:  {}\n", text?));
    all.into_iter().filter_map(line).collect()
}

/// The statement's line that holds the 1-based character position, and a caret below it.
fn caret(statement: &str, position: usize) -> String {
    let mut before = position.saturating_sub(1);
    for (number, line) in statement.lines().enumerate() {
        let length = line.chars().count();
        if before <= length {
            let label = format!("LINE {}: ", number + 1);
            let skipped = before.saturating_sub(CARET_CONTEXT_CHARS);
            let label = if skipped > 0 { label + "…" } else { label };
            let visible = line.chars().skip(skipped);
            let visible = visible.map(|c| if c == '\t' { ' ' } else { c });
            let shown: String = visible.clone().take(2 * CARET_CONTEXT_CHARS).collect();
            let indent: String = visible.take(before - skipped).collect();
            let indent = " ".repeat(label.width() + indent.width());
            return format!("{label}{shown}\n{indent}^\n");
        }
        before -= length + 1;
    }
    String::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nodedb_client::SqlState;

    #[test]
    fn the_caret_stands_under_the_position() {
        let failed = Failure::new(SqlState::UndefinedColumn, "column \"x\" does not exist").at(15);
        let shown = failure(&failed, "SELECT 1\nWHERE x = 1");
        assert_eq!(
            shown,
            "ERROR:  column \"x\" does not exist (42703)\nLINE 2: WHERE x = 1\n             ^\n"
        );
    }
}
