//! The body of a routine in PL/pgSQL, and the types that its declarations name.

use std::sync::Arc;

use nodedb_sql::plpgsql::{self, Body, Returns, Signature};
use nodedb_types::Result;
use nodedb_types::datatype::table::pseudo::VOID;

use super::{Declared, Routine, RoutineKind};

/// Returns the syntax tree of a PL/pgSQL function or procedure. The source is parsed on first use and then cached.
pub fn body(routine: &Routine) -> Result<Arc<Body>> {
    routine
        .compiled
        .get_or_try(|| plpgsql::parse(&routine.source, &signature(routine)))
}

pub fn signature(routine: &Routine) -> Signature<'_> {
    let names = routine
        .parameters
        .iter()
        .map(|p| p.name.as_deref().unwrap_or_default());
    Signature {
        name: &routine.name,
        parameters: names.collect(),
        has_outputs: routine.outputs().next().is_some(),
        has_result_variable: matches!(routine.returns, Declared::Polymorphic(_)),
        returns: match routine.kind {
            RoutineKind::Procedure => Returns::Procedure,
            _ if routine.returns_set => Returns::Set,
            _ if routine.is_trigger() => Returns::Trigger,
            _ if routine.returns.is(VOID) => Returns::Void,
            _ => Returns::Value,
        },
    }
}
