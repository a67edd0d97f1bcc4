//! The parts of the binder's state. The header of [`crate::bind`] says what belongs in each.

mod columns;
mod definition;
mod levels;
mod parameters;
mod source;
mod statement;

pub(super) use definition::OptionalDefinition;
pub(super) use levels::{Clause, Levels, Nesting};
pub(super) use source::Source;
pub(super) use statement::{Calls, Statement};
