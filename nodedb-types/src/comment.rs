//! The texts of `COMMENT ON`. Each object stores its own comments, so they are renamed and dropped with
//! it.

use std::collections::BTreeMap;

/// The target of a `COMMENT ON`: a whole catalog object, or a part of it such as a column.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Described {
    Object,
    /// A column, identified by its position.
    Column(usize),
    /// A check constraint or a foreign key.
    Constraint(String),
    /// A primary key or unique constraint, as opposed to the index behind it.
    Key,
    /// The index behind a primary key.
    KeyIndex,
}

pub type Comments = BTreeMap<Described, String>;
