//! Definitions that earlier releases stored with markers in place of two clauses.

use sqlparser::tokenizer::Token;

use crate::grammar::is;
use crate::name::ident;
use crate::print;
use crate::tokens::{LineStarts, tokenize};

const SYMMETRIC: &str = "between symmetric";
const USING_ALIAS: &str = "using as ";

/// Replaces `BETWEEN "between symmetric"(a)` by `BETWEEN SYMMETRIC (a)`, and `USING(a, "using as x")` by
/// `USING(a) AS x`. Any other text stays as it is.
pub fn upgrade(text: &mut String) {
    // The printer of this release writes a blank after USING.
    let has_alias = text.contains(USING_ALIAS) && text.contains(" USING(");
    if !has_alias && !text.contains(SYMMETRIC) {
        return;
    }
    let tokens = tokenize(text).unwrap_or_default();
    let mut starts = LineStarts::new(text);
    let (mut upgraded, mut kept) = (String::new(), 0);
    for three in tokens.windows(3) {
        let [before, marker, after] = [&three[0], &three[1], &three[2]];
        let name = match &marker.token {
            Token::Word(word) if word.quote_style.is_some() => &word.value,
            _ => continue,
        };
        let (from, to, clause) = match (name.strip_prefix(USING_ALIAS), &before.token, &after.token)
        {
            (Some(alias), Token::Comma, Token::RParen) if has_alias => (
                before.span.start,
                after.span.end,
                format!(") AS {}", print::text(&ident(alias))),
            ),
            (_, word, Token::LParen) if name == SYMMETRIC && is(word, "between") => {
                (marker.span.start, marker.span.end, "SYMMETRIC ".to_owned())
            }
            _ => continue,
        };
        upgraded.push_str(&text[kept..starts.byte(from)]);
        upgraded.push_str(&clause);
        kept = starts.byte(to);
    }
    upgraded.push_str(&text[kept..]);
    *text = upgraded;
}

#[cfg(test)]
mod tests {
    use super::upgrade;

    #[test]
    fn markers_become_clauses_outside_of_literals() {
        let literal = "t = 'a BETWEEN \"between symmetric\"(3)'";
        for (stored, expected) in [
            (
                "é NOT BETWEEN \"between symmetric\"(3) AND 0",
                "é NOT BETWEEN SYMMETRIC (3) AND 0",
            ),
            (
                "a IN (SELECT x.a FROM t JOIN u USING(a, \"using as x\"))",
                "a IN (SELECT x.a FROM t JOIN u USING(a) AS x)",
            ),
            (literal, literal),
        ] {
            let mut text = stored.to_owned();
            upgrade(&mut text);
            assert_eq!(text, expected);
        }
    }
}
