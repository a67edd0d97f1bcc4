//! Where an expression begins, for the positions of errors.
//!
//! The parser's own `span` visits the whole tree. Asked at every level of a long chain of operators, that takes
//! quadratic time and a deep stack.

use nodedb_types::budget;
use sqlparser::ast::{Expr, Function, Spanned};
use sqlparser::tokenizer::Span;

/// What a walk over a whole subtree of unknown size counts, in the units of [`budget`].
const WALK_UNITS: usize = 1024;

pub(super) trait Start {
    /// Returns a span that begins at the start of this syntax node.
    fn start(&self) -> Span;
}

impl Start for Expr {
    fn start(&self) -> Span {
        match first_part(self) {
            Expr::Function(call) => match call.name.span() {
                // The parser gives the name of `COLLATION FOR` no position.
                at if at == Span::empty() && is_collation_for(call) => {
                    budget::spend(WALK_UNITS);
                    call.args.span()
                }
                at => at,
            },
            Expr::Case { case_token, .. } => case_token.0.span,
            first @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_)) => {
                first.span()
            }
            other => {
                budget::spend(WALK_UNITS);
                other.span()
            }
        }
    }
}

fn is_collation_for(call: &Function) -> bool {
    let name = call.name.0.last().and_then(|part| part.as_ident());
    name.is_some_and(|name| name.value == "pg_collation_for")
}

/// Whether an expression begins with an array constructor without values. Such an expression has no start.
pub(super) fn begins_with_empty_array(e: &Expr) -> bool {
    matches!(first_part(e), Expr::Array(array) if array.elem.iter().all(begins_with_empty_array))
}

/// The leftmost operand of an expression.
fn first_part(mut first: &Expr) -> &Expr {
    loop {
        budget::tick();
        first = match first {
            Expr::BinaryOp { left, .. }
            | Expr::AnyOp { left, .. }
            | Expr::AllOp { left, .. }
            | Expr::IsDistinctFrom(left, _)
            | Expr::IsNotDistinctFrom(left, _)
            | Expr::CompoundFieldAccess { root: left, .. }
            | Expr::AtTimeZone {
                timestamp: left, ..
            } => left,
            Expr::Nested(expr)
            | Expr::IsNull(expr)
            | Expr::IsNotNull(expr)
            | Expr::UnaryOp { expr, .. }
            | Expr::Cast { expr, .. }
            | Expr::Collate { expr, .. }
            | Expr::Between { expr, .. }
            | Expr::In { expr, .. }
            | Expr::Like { expr, .. } => expr,
            other => return other,
        };
    }
}
