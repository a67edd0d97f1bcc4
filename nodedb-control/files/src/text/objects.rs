//! Splits a JSON file into the texts of its objects. The file has one on each line, or is one array of them.
//!
//! An array is read element by element, so it need not fit into memory, even if it has no line breaks.

use std::io::BufRead;

use nodedb_types::Result;

use super::{Lines, malformed, unreadable};

/// Where a reader is in a JSON file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Start,
    InLines,
    InArray,
    AfterArray,
}

impl<R: BufRead> Lines<R> {
    /// Replaces `text` with the next line that is not blank, or with the next element if the file is an array. The text is
    /// not validated. Returns false at the end.
    pub fn next_json(&mut self, text: &mut Vec<u8>) -> Result<bool> {
        text.clear();
        if self.place == Place::Start {
            self.place = Place::InLines;
            if self.eat(b'[')? {
                self.place = if self.eat(b']')? {
                    Place::AfterArray
                } else {
                    Place::InArray
                };
            }
        }
        match (self.place, self.skip_spaces()?) {
            (Place::InArray, _) => self.element(text).map(|()| true),
            (_, None) => Ok(false),
            (Place::AfterArray, _) => Err(malformed("text follows the JSON array")),
            _ => self.add_to(text),
        }
    }

    /// Returns the first byte that is not white space, without consuming it.
    fn skip_spaces(&mut self) -> Result<Option<u8>> {
        loop {
            let buffer = self.source.fill_buf().map_err(unreadable)?;
            match buffer.len() - buffer.trim_ascii_start().len() {
                0 => return Ok(buffer.first().copied()),
                spaces => self.source.consume(spaces),
            }
        }
    }

    fn eat(&mut self, byte: u8) -> Result<bool> {
        let is_next = self.skip_spaces()? == Some(byte);
        self.source.consume(usize::from(is_next));
        Ok(is_next)
    }

    /// Reads an element of the array, and consumes the comma or bracket after it.
    fn element(&mut self, text: &mut Vec<u8>) -> Result<()> {
        let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
        let mut ends = |byte: &u8| {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'"' => in_string = !in_string,
                _ if in_string => is_escaped = *byte == b'\\',
                b',' | b']' if depth == 0 => return true,
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            false
        };
        loop {
            let buffer = self.source.fill_buf().map_err(unreadable)?;
            if buffer.is_empty() {
                return Err(malformed("the JSON array is not closed"));
            }
            let length = buffer.iter().position(&mut ends).unwrap_or(buffer.len());
            let end = buffer.get(length).copied();
            text.extend_from_slice(&buffer[..length]);
            self.source.consume(length + usize::from(end.is_some()));
            if text.len() > self.record_bytes_max {
                return Err(self.too_long());
            }
            if end == Some(b']') {
                self.place = Place::AfterArray;
            }
            if end.is_some() {
                return Ok(());
            }
        }
    }
}
