//! Sequences as column defaults name them, and the definition of a sequence without options.

use nodedb_query::catalog::{qualified, quoted};
use nodedb_sql::spelling::is_word;
use nodedb_sql::tokens::{LineStarts, tokenize};
use nodedb_types::name::PUBLIC;
use nodedb_types::sequence::Sequence;
use nodedb_types::{DataType, RelationName, SequenceId};
use sqlparser::tokenizer::Token;

/// A sequence as it is without options.
pub fn new(name: RelationName) -> Sequence {
    Sequence {
        id: SequenceId(0),
        name,
        data_type: DataType::Int8,
        start: 1,
        increment: 1,
        min: 1,
        max: i64::MAX,
        cache: 1,
        is_cycle: false,
        owner: None,
        values: 0,
        first: 1,
        comments: Default::default(),
        access: Default::default(),
    }
}

/// A sequence as a default names it: what is kept means the same to every session.
pub(crate) fn literal(name: &RelationName) -> String {
    let shown = match name.schema() {
        PUBLIC => quoted(name),
        _ => qualified(name),
    };
    format!("'{}'::regclass", shown.replace('\'', "''"))
}

/// The relation that a name in a default means which the catalog keeps.
pub fn kept(schema: Option<&str>, name: &str) -> RelationName {
    RelationName::new(schema.unwrap_or(PUBLIC), name)
}

/// The sequences that a default calls, and its text with their names as the catalog keeps them. `meant`: the
/// relation that a schema and a name mean.
pub fn called(
    default: &str,
    meant: impl Fn(Option<&str>, &str) -> RelationName,
) -> (Vec<RelationName>, String) {
    let Ok(tokens) = tokenize(default) else {
        return (Vec::new(), default.to_owned());
    };
    let places: Vec<usize> = (0..tokens.len())
        .filter(|&i| !matches!(tokens[i].token, Token::Whitespace(_)))
        .collect();
    let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
    let mut starts = LineStarts::new(default);
    let (mut names, mut text, mut kept) = (Vec::new(), String::new(), 0);
    for n in 0..places.len() {
        let calls = ["nextval", "currval", "setval"];
        let is_call = calls.iter().any(|name| is_word(token(n), name));
        if let (true, Token::LParen, Token::SingleQuotedString(name)) =
            (is_call, token(n + 1), token(n + 2))
            && let Ok((schema, name)) = nodedb_query::catalog::relation_name(name)
        {
            let name = meant(schema.as_deref(), &name);
            let is_cast = *token(n + 3) == Token::DoubleColon && is_word(token(n + 4), "regclass");
            let last = places[if is_cast { n + 4 } else { n + 2 }];
            text.push_str(&default[kept..starts.byte(tokens[places[n + 2]].span.start)]);
            text.push_str(&literal(&name));
            kept = starts.byte(tokens[last].span.end);
            names.push(name);
        }
    }
    text.push_str(&default[kept..]);
    (names, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_tell_their_sequences() {
        let (names, text) = called("nextval('public.s') + 1", kept);
        assert_eq!(
            (names, text.as_str()),
            (vec!["s".into()], "nextval('s'::regclass) + 1")
        );
        let (names, text) = called("nextval('public.\"S x\"'::REGCLASS)", kept);
        assert_eq!(
            (names, text.as_str()),
            (vec!["S x".into()], "nextval('\"S x\"'::regclass)")
        );
        let (names, text) = called("nextval('o.s')", kept);
        assert_eq!(
            (names, text.as_str()),
            (
                vec![RelationName::new("o", "s")],
                "nextval('o.s'::regclass)"
            )
        );
        let other = "'nextval(''s'')' || 'é'";
        assert_eq!(called(other, kept), (Vec::new(), other.to_owned()));
    }
}
