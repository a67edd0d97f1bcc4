//! Finds the parts of a query that read the working table of a recursion.

use super::Rel;
use crate::expr::Expr;

/// Whether `rel` reads the working table of an enclosing `WITH RECURSIVE` query, and so cannot be evaluated on its own.
/// `own` names the recursive queries defined inside the tree being checked, whose working tables do not count.
pub fn is_in_recursion(rel: &mut Rel, own: &mut Vec<String>) -> bool {
    match rel {
        Rel::Working { name, .. } => !own.contains(name),
        Rel::Recursive {
            name, start, step, ..
        } => {
            own.push(name.clone());
            let found = is_in_recursion(start, own) || is_in_recursion(step, own);
            own.pop();
            found
        }
        other => {
            let mut found = false;
            for slot in other.expressions_mut() {
                slot.visit(&mut |part| {
                    if let Expr::Subquery(s) = part {
                        found |= is_in_recursion(&mut s.rel.clone(), own);
                    }
                });
            }
            let mut inputs = other.inputs_mut().into_iter();
            found || inputs.any(|input| is_in_recursion(input, own))
        }
    }
}
