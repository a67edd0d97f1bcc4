//! Text analysis: turns tokens ([`super::words`]) into stems, and numbers their positions in a
//! document.
//!
//! `english` stems tokens (`super::stem`) and has no stop words; under `simple` a token is its own
//! stem.

use std::borrow::Cow;

use nodedb_types::limits::{COLUMNS_MAX, ROW_BYTES_MAX};
use nodedb_types::{Failure, Index, Result};

use super::stem;
use super::words::TOKEN_BYTES_MAX;

/// Turns tokens into stems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Analyzer {
    is_english: bool,
    /// Columns of the index.
    pub columns: u32,
}

impl Analyzer {
    /// The analyser that the index's options name.
    pub fn of(index: &Index) -> Result<Analyzer> {
        let mut options = index.options.iter();
        let name = options.find(|(name, _)| name == "analyzer");
        let name = name.map_or("english", |(_, value)| value);
        Analyzer::named(name, index.columns.len() as u32)
    }

    /// The analyzer with this name, for documents of so many columns.
    pub fn named(name: &str, columns: u32) -> Result<Analyzer> {
        let is_english = match name {
            "english" => true,
            "simple" => false,
            other => return Err(Failure::internal(format!("unknown analyzer \"{other}\""))),
        };
        Ok(Analyzer {
            is_english,
            columns,
        })
    }

    /// The stem of a lower-cased token. It begins with the token's first byte.
    #[inline]
    pub fn stem<'a>(&self, token: &'a str) -> Cow<'a, str> {
        // Of a longer one the end is a hash.
        match self.is_english && token.len() <= TOKEN_BYTES_MAX {
            true => stem::english(token),
            false => Cow::Borrowed(token),
        }
    }
}

/// Positions of tokens in a document. Those of its n columns are interleaved: the token at p of
/// column c stands at p · n + c. So no phrase reaches from one column into another, and a position
/// tells its column.
#[derive(Clone, Copy, Debug)]
pub struct Positions {
    column: u32,
    columns: u32,
}

impl Positions {
    /// Begins with the first of so many columns.
    pub fn new(columns: u32) -> Positions {
        Positions { column: 0, columns }
    }

    /// The position in the document of a token at `position` in its column.
    pub fn place(&self, position: u32) -> u32 {
        position * self.columns + self.column
    }

    pub fn next_column(&mut self) {
        self.column += 1;
    }
}

/// The highest position is that of the last byte of the longest row in the last of all columns.
const _: () = assert!(ROW_BYTES_MAX * COLUMNS_MAX <= u32::MAX as usize);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn analyzer(name: &str) -> Analyzer {
        Analyzer::named(name, 1).unwrap()
    }

    #[test]
    fn stems() {
        let english = analyzer("english");
        for (token, stem) in [
            ("debugging", "debug"),
            ("analysis", "analysi"),
            ("performance", "perform"),
            ("the", "the"),
            ("dying", "die"),
        ] {
            assert_eq!(english.stem(token), stem);
        }
        assert_eq!(analyzer("simple").stem("debugging"), "debugging");
    }

    #[test]
    fn columns_are_interleaved() {
        let mut positions = Positions::new(3);
        assert_eq!((positions.place(0), positions.place(7)), (0, 21));
        positions.next_column();
        positions.next_column();
        assert_eq!(positions.place(2), 8);
        assert_eq!(Positions::new(1).place(7), 7);
    }

    proptest! {
        #[test]
        fn a_stem_keeps_the_first_byte(token in "([a-z]|[a-zà-ÿ0-9]|ing|ed|ly|ies|ation|y){1,12}") {
            let stem = analyzer("english").stem(&token).into_owned();
            prop_assert_eq!(stem.bytes().next(), token.bytes().next());
        }
    }
}
