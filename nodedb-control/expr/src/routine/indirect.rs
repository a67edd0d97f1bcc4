//! Operators, casts and rules: the routines that no statement calls by name.
//!
//! Each is stored as a [`Routine`], so it has the locks, the dependencies and the comments of one. None is in `pg_proc`.
//!
//! | kind | parameters and result | `source` | `requires.routines` |
//! |---|---|---|---|
//! | operator | the operands and the result | the name of its function | its function, unless that is built in |
//! | cast | the source and the target | the name of its function, or empty | its function |
//! | rule | `old` and `new`, of the view's row type | its actions, as an unquoted body | what they call |

use nodedb_types::trigger::Event;
use nodedb_types::{CollectionId, DataType, RelationName};

pub use nodedb_sql::statement::indirect::CastContext;

use super::{Declared, Routine, RoutineKind};

/// Whether the source or the target of a cast is the type `of`.
pub fn is_type(declared: &Declared, of: DataType) -> bool {
    match declared {
        Declared::Is(own) => own.oid() == of.oid(),
        Declared::Named { name, is_array } => {
            of.user_name().as_ref() == Some(name) && *is_array == matches!(of, DataType::Array(_))
        }
        Declared::Polymorphic(_) => false,
    }
}

/// Whether a routine is a cast from the type `from` that applies in `context`.
pub fn is_cast_from(routine: &Routine, from: DataType, context: CastContext) -> bool {
    matches!(routine.attributes.indirect, Some(Indirect::Cast { context: widest, .. }) if widest >= context)
        && is_type(&routine.parameters[0].declared, from)
}

/// What an operator, a cast or a rule has besides the fields of a routine.
#[derive(Clone, PartialEq, Debug)]
pub enum Indirect {
    /// The fields are hints for PostgreSQL's planner, and are only stored.
    Operator {
        commutator: Option<RelationName>,
        negator: Option<RelationName>,
        hashes: bool,
        merges: bool,
    },
    Cast {
        context: CastContext,
        /// It was created `WITHOUT FUNCTION`. It converts through text all the same.
        is_binary: bool,
    },
    Rule {
        event: Event,
        /// Whether an action of the rule's own command has `RETURNING`.
        has_returning: bool,
    },
}

impl Routine {
    /// The user-defined function of an operator or a cast.
    pub fn function(&self) -> Option<CollectionId> {
        let has_one = matches!(self.kind, RoutineKind::Operator | RoutineKind::Cast);
        self.requires.routines.first().copied().filter(|_| has_one)
    }

    /// The view and the event of a rule.
    pub fn rule(&self) -> Option<(&RelationName, Event)> {
        match (
            &self.attributes.indirect,
            &self.parameters.first()?.declared,
        ) {
            (Some(Indirect::Rule { event, .. }), Declared::Named { name, .. }) => {
                Some((name, *event))
            }
            _ => None,
        }
    }

    /// The table of `pg_catalog` that lists the routine.
    pub fn class(&self) -> &'static str {
        match self.kind {
            RoutineKind::Operator => "pg_operator",
            RoutineKind::Cast => "pg_cast",
            RoutineKind::Rule => "pg_rewrite",
            _ => "pg_proc",
        }
    }
}
