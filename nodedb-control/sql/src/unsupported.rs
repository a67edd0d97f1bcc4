//! Constructs of PostgreSQL's queries that sqlparser cannot read and NodeDB does not support (law Q1).
//!
//! The table is consulted only after a syntax error. A statement with one of these constructs gets 0A000 instead.

use nodedb_types::Failure;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::grammar::is;

/// The tokens of a construct, and its name in the message. `_` is any word, `'` any string, and `~` any
/// operator that is no sign.
const CONSTRUCTS: &[(&str, &str)] = &[
    ("xmlelement (", "XML"),
    ("xmlexists (", "XML"),
    ("xmlforest (", "XML"),
    ("xmlparse (", "XML"),
    ("xmlpi (", "XML"),
    ("xmlroot (", "XML"),
    ("xmlserialize (", "XML"),
    ("xmltable (", "XML"),
    ("is document", "XML"),
    ("is not document", "XML"),
    (") overlaps (", "OVERLAPS"),
    ("using ~", "sorting with this operator"),
    ("using operator (", "sorting with this operator"),
    (":: setof _", "a cast to a set"),
    ("] . *", ".* directly after a subscript"),
    (". * ::", "a cast of .* in the arguments of a call"),
    (". * is", "a test of .* in the arguments of a call"),
];

/// Returns the 0A000 error for the first known unsupported construct in a statement's tokens, if there is one.
pub(crate) fn find(tokens: &[TokenWithSpan]) -> Option<Failure> {
    let matches = |token: &Token, wanted: &str| match (token, wanted) {
        (Token::Word(_), "_") | (Token::SingleQuotedString(_), "'") => true,
        (_, "~") => {
            !matches!(token, Token::Plus | Token::Minus | Token::Word(_))
                && crate::limits::is_operator(token)
        }
        (Token::Word(_), _) => is(token, wanted),
        (Token::SingleQuotedString(_) | Token::Number(..), _) => false,
        _ => token.to_string() == wanted,
    };
    (0..tokens.len()).find_map(|from| {
        let (_, what) = CONSTRUCTS.iter().find(|(pattern, _)| {
            let mut words = pattern.split(' ').zip(from..);
            words.all(|(word, at)| tokens.get(at).is_some_and(|t| matches(&t.token, word)))
        })?;
        Some(Failure::unsupported(*what))
    })
}
