//! Counts the embedded rows in the body of a response, for the budget's `rows_returned`.
//!
//! The statement returns the body as one value. Its plan says which of the arrays in it hold rows, and which are only the
//! values of columns. A row that is embedded to one does not count, as it would not in a join.

use std::collections::BTreeMap;

use nodedb_types::{Failure, Result, budget};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::media::Media;

/// Where a JSON value has rows.
#[derive(Clone, Default)]
pub(super) struct Nesting {
    /// For the value as an array, for an array in that, and so on: whether its elements are rows.
    arrays: Vec<bool>,
    /// The members with rows, of the objects inside those arrays.
    members: BTreeMap<String, Nesting>,
}

impl Nesting {
    /// That of a row with these columns.
    pub(super) fn of_row(columns: impl IntoIterator<Item = (String, Nesting)>) -> Nesting {
        let mut row = Nesting::default();
        for (name, column) in columns.into_iter().filter(|own| own.1.has_rows()) {
            // A request can give two columns one name.
            row.members.entry(name).or_default().merge(column);
        }
        row
    }

    /// That of an array of such values, which `are_rows` or not.
    pub(super) fn in_array(mut self, are_rows: bool) -> Nesting {
        self.arrays.insert(0, are_rows);
        self
    }

    pub(super) fn has_rows(&self) -> bool {
        self.arrays.contains(&true) || !self.members.is_empty()
    }

    fn merge(&mut self, other: Nesting) {
        (self.arrays).resize(self.arrays.len().max(other.arrays.len()), false);
        for (own, other) in self.arrays.iter_mut().zip(other.arrays) {
            *own |= other;
        }
        for (name, member) in other.members {
            self.members.entry(name).or_default().merge(member);
        }
    }

    /// Counts the rows in the text of a value, which is inside `depth` of the arrays.
    fn count(&self, text: &str, depth: usize) -> serde_json::Result<u64> {
        budget::scan(text.len());
        match (text.as_bytes().first(), self.arrays.get(depth)) {
            (Some(b'['), Some(are_rows)) => {
                let elements: Vec<&RawValue> = serde_json::from_str(text)?;
                let count =
                    |own: &&RawValue| Ok(u64::from(*are_rows) + self.count(own.get(), depth + 1)?);
                budget::ticking(&elements).map(count).sum()
            }
            (Some(b'{'), _) if !self.members.is_empty() => {
                serde_json::Deserializer::from_str(text).deserialize_map(self)
            }
            _ => Ok(0),
        }
    }
}

/// Counts the rows in the members of an object.
impl<'de> Visitor<'de> for &Nesting {
    type Value = u64;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> std::result::Result<u64, A::Error> {
        let mut rows = 0;
        while let Some((name, value)) = object.next_entry::<String, &RawValue>()? {
            if let Some(member) = self.members.get(&name) {
                rows += (member.count(value.get(), 0)).map_err(serde::de::Error::custom)?;
            }
        }
        Ok(rows)
    }
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("the body of a response cannot be read: {error}"))
}

/// Counts the rows that are embedded in a body with these columns.
pub(super) fn embedded_rows(
    body: &[u8],
    media: &Media,
    columns: &[(String, Nesting)],
) -> Result<u64> {
    let row = Nesting::of_row(columns.iter().cloned());
    let whole = match media {
        Media::Json { .. } => row.in_array(false),
        Media::GeoJson => {
            let features = Nesting::of_row([("properties".to_owned(), row)]).in_array(false);
            Nesting::of_row([("features".to_owned(), features)])
        }
        Media::Csv => return in_csv(body, columns),
        Media::Raw(_) => return Ok(0),
    };
    let text = str::from_utf8(body).map_err(unreadable)?;
    whole.count(text, 0).map_err(unreadable)
}

/// A line is the text of a row value, which doubles each backslash too.
fn in_csv(body: &[u8], columns: &[(String, Nesting)]) -> Result<u64> {
    let header_bytes: usize = columns.iter().map(|own| own.0.len() + 1).sum();
    let lines = body.get(header_bytes..).unwrap_or_default();
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .from_reader(lines);
    let mut rows = 0;
    for line in budget::ticking(reader.records()) {
        let line = line.map_err(unreadable)?;
        for (cell, (_, column)) in line.iter().zip(columns).filter(|own| own.1.1.has_rows()) {
            rows += (column.count(&cell.replace("\\\\", "\\"), 0)).map_err(unreadable)?;
        }
    }
    Ok(rows)
}
