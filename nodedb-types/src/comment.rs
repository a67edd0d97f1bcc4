//! The texts of `COMMENT ON`. Each object stores its own comments, so they are renamed and dropped with
//! it.

use std::collections::BTreeMap;

/// What a comment is about: the object that keeps it, or a part of it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Described {
    Object,
    /// By its position.
    Column(usize),
    /// A check constraint or a foreign key.
    Constraint(String),
    /// The constraint of a primary key, or of a unique index.
    Key,
    /// The index behind a primary key.
    KeyIndex,
}

pub type Comments = BTreeMap<Described, String>;
