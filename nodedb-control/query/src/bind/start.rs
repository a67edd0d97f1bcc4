//! Where an expression begins, for the positions of errors.
//!
//! The parser's own `span` visits the whole tree. Asked at every level of a long chain of operators, that takes
//! quadratic time and a deep stack.

use nodedb_types::budget;
use sqlparser::ast::{Expr, Spanned};
use sqlparser::tokenizer::Span;

/// What a walk over a whole subtree of unknown size counts, in the units of [`budget`].
const WALK_UNITS: usize = 1024;

pub(super) trait Start {
    /// Returns a span that begins at the start of this syntax node.
    fn start(&self) -> Span;
}

impl Start for Expr {
    fn start(&self) -> Span {
        let mut first = self;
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
                Expr::Function(call) => return call.name.span(),
                Expr::Case { case_token, .. } => return case_token.0.span,
                Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) => {
                    return first.span();
                }
                other => {
                    budget::spend(WALK_UNITS);
                    return other.span();
                }
            };
        }
    }
}
