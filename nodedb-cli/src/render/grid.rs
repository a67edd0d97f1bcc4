//! A result as an aligned table, or as one block per row.
//!
//! On a terminal the table fits the width: the widest columns are cut first, and if that is not enough, columns in the
//! middle are left out. Of a long result only the first and the last rows are kept, so its memory is bounded. Output to a
//! file or a pipe is never cut.

use std::collections::VecDeque;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use nodedb_client::{DataType, Row};
use nodedb_types::text::Style;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::{Columns, cell, printable};

/// The last rows of a long result that are shown, at most.
const TAIL_ROWS: usize = 20;
/// Bytes of a value that are kept for a terminal, unless truncation is off.
const CELL_BYTES_MAX: usize = 16 << 10;
/// Lines of a value that a table on a terminal shows.
const CELL_LINES_MAX: usize = 10;
/// A column is not cut below this width. Numbers are cut only beyond the second.
const COLUMN_WIDTH_MIN: usize = 12;
const NUMBER_WIDTH_MIN: usize = 26;
/// What a column takes beside its text: a border and two spaces.
const COLUMN_PADDING: usize = 3;
/// The column of `EXPLAIN`'s answer.
const PLAN_COLUMN: &str = "QUERY PLAN";
const GAP: &str = "…";

/// The setting for expanded display, in which each row is shown as a block with one line per column.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Expanded {
    #[default]
    Off,
    On,
    /// Uses one block per row only if the table is wider than the terminal.
    Auto,
}

/// The options for displaying a query result as a table. By default, no rows or values are truncated.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The width of the terminal in columns. `None` for other outputs.
    pub width: Option<usize>,
    /// Whether long values are shown in full. If false, they are truncated when the output is a terminal.
    pub keeps_values: bool,
    pub rows_max: Option<usize>,
    pub expanded: Expanded,
    /// The text that is shown for NULL.
    pub null: String,
}

pub struct Grid {
    columns: Columns,
    layout: Layout,
    head: Vec<Vec<String>>,
    tail: VecDeque<Row>,
    style: Style,
    count: usize,
}

pub(super) fn is_number(data_type: &DataType) -> bool {
    use DataType::{Float4, Float8, Int2, Int4, Int8, Numeric};
    matches!(data_type, Int2 | Int4 | Int8 | Float4 | Float8 | Numeric(_))
}

/// A geometry or a geography as text that people can read. Its text in SQL is hexadecimal.
fn well_known_text(value: &nodedb_client::Value) -> Option<String> {
    use nodedb_client::Value::{Geography, Geometry};
    use nodedb_types::geo::{ewkb, wkt};
    match value {
        Geometry(bytes) | Geography(bytes) => Some(wkt::format_ewkt(&ewkb::decode(bytes).ok()?)),
        _ => None,
    }
}

impl Grid {
    pub fn new(columns: &Columns, mut layout: Layout) -> Grid {
        if is_plan(columns) {
            layout.rows_max = None;
        }
        Grid {
            columns: columns.clone(),
            layout,
            head: Vec::new(),
            tail: VecDeque::new(),
            style: Style::default(),
            count: 0,
        }
    }

    pub fn push(&mut self, row: &Row, style: &Style) {
        if self.count == 0 {
            self.style = style.clone();
        }
        self.count += 1;
        let rows_max = self.layout.rows_max.unwrap_or(usize::MAX);
        let tail_max = TAIL_ROWS.min(rows_max / 2);
        if self.head.len() < rows_max - tail_max {
            self.head.push(self.cells(row));
            return;
        }
        self.tail.push_back(row.clone());
        if self.tail.len() > tail_max {
            self.tail.pop_front();
        }
    }

    fn cells(&self, row: &Row) -> Vec<String> {
        let text = |value| {
            well_known_text(value)
                .or_else(|| cell(value, &self.style))
                .unwrap_or_else(|| self.layout.null.clone())
        };
        row.values().iter().map(|v| self.shown(text(v))).collect()
    }

    fn shown(&self, text: String) -> String {
        match self.layout.width {
            None => text,
            Some(_) if text.len() > CELL_BYTES_MAX && !self.layout.keeps_values => {
                let end = text.floor_char_boundary(CELL_BYTES_MAX);
                format!("{}{GAP}", printable(&text[..end]))
            }
            Some(_) => printable(&text).into_owned(),
        }
    }

    /// Returns the rendered table, ending with a newline. With `has_count`, the last line gives the number of rows.
    pub fn finish(mut self, has_count: bool) -> String {
        let first = self.head.len();
        let tail: Vec<_> = self.tail.iter().map(|row| self.cells(row)).collect();
        self.head.extend(tail);
        // A plan is a tree, not a table.
        if is_plan(&self.columns) {
            return self
                .head
                .iter()
                .map(|row| format!("{}\n", row[0]))
                .collect();
        }
        let name = |(name, _): &(String, DataType)| self.shown(name.clone());
        let names: Vec<String> = self.columns.iter().map(name).collect();
        let width_of = |at: usize| {
            let cells = self.head.iter().map(|row| &row[at]).chain([&names[at]]);
            let lines = cells.flat_map(|cell| cell.split('\n'));
            lines.map(str::width).max().unwrap_or(0).max(1)
        };
        let widths = Vec::from_iter((0..names.len()).map(width_of));
        let is_wide = self.layout.width.is_some_and(|most| total(&widths) > most);
        let gap = (self.head.len() < self.count).then_some(first);
        let s = if self.count == 1 { "" } else { "s" };
        let mut notes = vec![format!("{} row{s}", self.count)];
        if gap.is_some() {
            let last = self.tail.len();
            notes.push(format!("the first {first} and the last {last} are shown"));
        }
        let mut text = match self.layout.expanded {
            Expanded::On => self.records(&names, gap),
            Expanded::Auto if is_wide => self.records(&names, gap),
            _ => {
                let widths = self.fitted(&widths);
                let shown = widths.iter().flatten().count();
                if shown < names.len() {
                    notes.push(format!("{shown} of {} columns, \\x shows all", names.len()));
                }
                self.table(&names, &widths, gap)
            }
        };
        if has_count || notes.len() > 1 {
            text += &format!("({})\n", notes.join("; "));
        }
        text
    }

    /// The terminal's width, if values are cut or wrapped to it.
    fn width_max(&self) -> Option<usize> {
        self.layout.width.filter(|_| !self.layout.keeps_values)
    }

    /// The width of each column; `None` for one that is left out.
    fn fitted(&self, widths: &[usize]) -> Vec<Option<usize>> {
        let Some(most) = self.width_max() else {
            return widths.iter().copied().map(Some).collect();
        };
        let capped = |at: usize, cap: usize| {
            if is_number(&self.columns[at].1) {
                widths[at].min(cap.max(NUMBER_WIDTH_MIN))
            } else {
                widths[at].min(cap)
            }
        };
        let count = widths.len();
        let fits = |kept: &[usize], cap: usize| {
            let gap = (kept.len() < count).then_some(GAP.width());
            let widths = kept.iter().map(|at| capped(*at, cap)).chain(gap);
            total(&Vec::from_iter(widths)) <= most
        };
        let mut kept = Vec::from_iter(0..count);
        while kept.len() > 1 && !fits(&kept, COLUMN_WIDTH_MIN) {
            // A third of the columns that remain are the last ones.
            kept.remove(kept.len() - 1 - kept.len() / 3);
        }
        let cap = (1..=most).rfind(|cap| fits(&kept, *cap)).unwrap_or(1);
        let width = |at| kept.contains(&at).then(|| capped(at, cap));
        (0..count).map(width).collect()
    }

    fn table(&self, names: &[String], widths: &[Option<usize>], gap: Option<usize>) -> String {
        // The first column that is left out stands for all of them.
        let omitted = widths.iter().position(Option::is_none);
        let shown = (0..widths.len()).filter(|at| widths[*at].is_some() || omitted == Some(*at));
        let shown = Vec::from_iter(shown);
        let line = |cells: &[String]| -> Vec<String> {
            let cell = |at: &usize| match (widths[*at], self.width_max()) {
                (None, _) => GAP.to_owned(),
                (Some(width), Some(_)) => cut(&cells[*at], width),
                (Some(_), None) => cells[*at].clone(),
            };
            shown.iter().map(cell).collect()
        };
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header(line(names));
        for (at, row) in self.head.iter().enumerate() {
            if gap == Some(at) {
                table.add_row(vec![GAP; shown.len()]);
            }
            table.add_row(line(row));
        }
        for (column, at) in table.column_iter_mut().zip(&shown) {
            if is_number(&self.columns[*at].1) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        format!("{table}\n")
    }

    fn records(&self, names: &[String], gap: Option<usize>) -> String {
        let names = Vec::from_iter(names.iter().map(|name| name.replace('\n', " ")));
        let indent = names.iter().map(|name| name.width()).max().unwrap_or(0);
        let room = |most: usize| most.saturating_sub(indent + 3).max(COLUMN_WIDTH_MIN);
        let room = self.width_max().map_or(usize::MAX, room);
        let mut text = String::new();
        for (at, row) in self.head.iter().enumerate() {
            let number = match gap {
                Some(gap) if at >= gap => self.count - self.head.len() + at + 1,
                _ => at + 1,
            };
            text += &format!("─[ row {number} ]{}\n", "─".repeat(indent.max(4)));
            for (name, value) in names.iter().zip(row) {
                let mut label = name.as_str();
                for line in value.split('\n').flat_map(|line| wrapped(line, room)) {
                    let padding = " ".repeat(indent - label.width());
                    let space = if line.is_empty() { "" } else { " " };
                    text += &format!("{label}{padding} ┆{space}{line}\n");
                    label = "";
                }
            }
        }
        text
    }
}

fn is_plan(columns: &Columns) -> bool {
    matches!(&columns[..], [(name, _)] if name == PLAN_COLUMN)
}

fn total(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + COLUMN_PADDING * widths.len() + 1
}

/// The longest beginning of a line that is at most `width` wide.
fn prefix(line: &str, width: usize) -> &str {
    let mut used = 0;
    let over = line.char_indices().find(|(_, c)| {
        used += c.width().unwrap_or(0);
        used > width
    });
    let mut prefix = &line[..over.map_or(line.len(), |(at, _)| at)];
    // A variation selector can widen the character before it.
    while prefix.width() > width {
        prefix = &prefix[..prefix.floor_char_boundary(prefix.len() - 1)];
    }
    prefix
}

fn cut(cell: &str, width: usize) -> String {
    let line = |(at, line): (usize, &str)| match line.width() {
        _ if at == CELL_LINES_MAX => GAP.to_owned(),
        own if own <= width => line.to_owned(),
        _ => format!("{}{GAP}", prefix(line, width - 1)),
    };
    let lines = cell.split('\n').enumerate().take(CELL_LINES_MAX + 1);
    Vec::from_iter(lines.map(line)).join("\n")
}

/// At least one piece. `width` is at least that of any character.
fn wrapped(mut line: &str, width: usize) -> Vec<&str> {
    let mut pieces = Vec::new();
    loop {
        let piece = prefix(line, width);
        pieces.push(piece);
        line = &line[piece.len()..];
        if line.is_empty() {
            return pieces;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_by_its_width_on_the_screen() {
        assert_eq!(cut("éééé", 3), "éé…");
        assert_eq!(cut("日本語です", 6), "日本…");
        assert_eq!(cut("ab\ncdef", 3), "ab\ncd…");
        assert_eq!(wrapped("日本語", 4), ["日本", "語"]);
        assert_eq!(wrapped("", 4), [""]);
    }
}
