//! Rewrites locking clauses. sqlparser knows two strengths, one name after `OF`, and one place for the clause.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{Tokens, phrase};
use crate::extension::Tag;
use crate::grammar::is_any;

/// The words of each strength, the strength that sqlparser knows, and whether it locks only the key or all but the key.
const STRENGTHS: [(&str, &str, bool); 4] = [
    ("for update", "FOR UPDATE", false),
    ("for share", "FOR SHARE", false),
    ("for no key update", "FOR UPDATE", true),
    ("for key share", "FOR SHARE", true),
];

/// Rewrites a locking clause such as `FOR UPDATE` into a form that sqlparser accepts. `OF a, b` becomes `OF a.b`, and the
/// clause moves after `LIMIT`, `OFFSET` and `FETCH`.
pub(super) fn row_lock(tokens: &mut Tokens) {
    let Some((words, known, is_of_key)) =
        STRENGTHS.iter().find(|(words, ..)| tokens.sees(0, words))
    else {
        return;
    };
    let span = tokens.span(0);
    let strength = words.split(' ').count();
    let mut end = strength;
    while tokens.sees(end, if end == strength { "of" } else { "," })
        && matches!(tokens.ahead(end + 1), Token::Word(_))
    {
        end += 2;
    }
    let waiting = match tokens.sees(end, "skip locked") {
        true => 2,
        false => usize::from(tokens.sees(end, "nowait")),
    };
    // Other uses of the words, such as `FOR UPDATE TO role` of a policy, and a qualified name.
    let next = tokens.ahead(end + waiting);
    let is_limited = is_any(next, "limit offset fetch");
    if is_any(next, ".") || !is_limited && !is_of_key && end <= strength + 2 {
        return;
    }
    if is_limited {
        // The pass meets the clause again at its new place, after the subqueries of the limit.
        let clause = tokens.take(0, end + waiting);
        let place = tokens.find(0, |at| {
            tokens.sees(at, "on conflict") || tokens.sees(at, "returning")
        });
        return tokens.insert(place, clause);
    }
    let tables = tokens
        .take(0, end)
        .into_iter()
        .skip(strength + 1)
        .step_by(2);
    let tag = is_of_key.then(|| TokenWithSpan::new(Tag::KeyLock.token(), span));
    let mut clause = phrase(known, span);
    for (at, name) in tag.into_iter().chain(tables).enumerate() {
        clause.extend(phrase(if at == 0 { "OF" } else { "." }, span));
        clause.push(name);
    }
    tokens.insert(0, clause);
}
