//! The definition of an aggregate that a user has created.

use nodedb_types::{CollectionId, RelationName};

use super::Declared;

#[derive(Clone, PartialEq, Debug)]
pub struct UserAggregate {
    /// Computes the next state from the state and the arguments of one row.
    pub transition: Support,
    pub state: Declared,
    /// The first state, as text. `None` is NULL.
    pub initial: Option<String>,
    /// Computes the result from the last state. Without it, that state is the result.
    pub finish: Option<Support>,
    /// Whether `finish` also gets a NULL for each argument of the aggregate.
    pub has_extra: bool,
}

/// A transition function or a final function.
#[derive(Clone, PartialEq, Debug)]
pub struct Support {
    pub name: RelationName,
    /// The id of a user's function. `None` for a built-in one.
    pub id: Option<CollectionId>,
}
