//! The texts of `COMMENT ON`. Each object stores its own comments, so they are renamed and dropped with
//! it.

use std::collections::BTreeMap;

/// The target of a `COMMENT ON`: a whole catalog object, or a part of it such as a column.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Described {
    Object,
    /// The target of `COMMENT ON COLUMN`: the column at this position in its table or view.
    Column(usize),
    /// The target of `COMMENT ON CONSTRAINT`: the `CHECK` constraint or foreign key with this name.
    Constraint(String),
    /// The target of `COMMENT ON CONSTRAINT` for a primary key or a unique constraint. The constraint's index has a
    /// separate comment.
    Key,
    /// The target of `COMMENT ON INDEX` for the index of a table's primary key.
    KeyIndex,
    /// The target of `COMMENT ON POLICY`: the row policy with this name.
    Policy(String),
}

pub type Comments = BTreeMap<Described, String>;
