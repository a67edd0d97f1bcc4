//! What the parser does not support in window frames: `EXCLUDE`, and offsets that are quoted and no
//! intervals.
//!
//! In `(w ORDER BY a ROWS 2 PRECEDING EXCLUDE TIES)` the last two words are removed, and the name `w` is
//! replaced by one that contains them. Users cannot write such a name: it contains NUL characters, which
//! are refused in statements.

use crate::extension::{EXCLUDE, EXCLUDED};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace, Word};

use crate::spelling::{is_keyword, is_word};

/// An `EXCLUDE` among the tokens.
struct Found {
    /// The position of the window's opening parenthesis.
    open: usize,
    /// The positions of its words.
    words: std::ops::Range<usize>,
    excluded: &'static str,
}

/// The option of `EXCLUDE` and the number of its words, if a closing parenthesis follows them.
/// `token`: the tokens after `EXCLUDE`.
fn excluded<'a>(token: impl Fn(usize) -> &'a Token) -> Option<(&'static str, usize)> {
    EXCLUDED.iter().find_map(|known| {
        let mut count = 0;
        for word in known.split(' ') {
            if !is_word(token(count), word) {
                return None;
            }
            count += 1;
        }
        (*token(count) == Token::RParen).then_some((*known, count))
    })
}

fn find(tokens: &[TokenWithSpan]) -> Vec<Found> {
    let mut found = Vec::new();
    if !tokens.iter().any(|t| is_word(&t.token, "exclude")) {
        return found;
    }
    let is_blank = |at: &usize| matches!(tokens[*at].token, Token::Whitespace(_));
    let places: Vec<usize> = (0..tokens.len()).filter(|at| !is_blank(at)).collect();
    let mut open = Vec::new();
    for (n, &at) in places.iter().enumerate() {
        match &tokens[at].token {
            Token::LParen => open.push(at),
            Token::RParen => {
                open.pop();
            }
            token if n > 0 && is_word(token, "exclude") => {
                let bound = &tokens[places[n - 1]].token;
                let ends_frame = [Keyword::ROW, Keyword::PRECEDING, Keyword::FOLLOWING]
                    .iter()
                    .any(|keyword| is_keyword(bound, *keyword));
                let token = |more: usize| {
                    places
                        .get(n + 1 + more)
                        .map_or(&Token::EOF, |&i| &tokens[i].token)
                };
                if let (true, Some(&open), Some((excluded, count))) =
                    (ends_frame, open.last(), excluded(token))
                {
                    found.push(Found {
                        open,
                        words: at..places[n + count] + 1,
                        excluded,
                    });
                }
            }
            _ => {}
        }
    }
    found
}

/// Moves every `EXCLUDE` into the name of its window.
pub(super) fn frame_exclusions(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let found = find(&tokens);
    if found.is_empty() {
        return tokens;
    }
    // The names for windows without a base name, and the parentheses after which they are inserted.
    let mut names: Vec<(usize, Token)> = Vec::new();
    for exclusion in found {
        for token in &mut tokens[exclusion.words] {
            token.token = Token::Whitespace(Whitespace::Space);
        }
        let is_blank = |t: &TokenWithSpan| matches!(t.token, Token::Whitespace(_));
        let first = (exclusion.open + 1..tokens.len()).find(|at| !is_blank(&tokens[*at]));
        let base = first.and_then(|at| match &tokens[at].token {
            Token::Word(word) if word.keyword == Keyword::NoKeyword => Some((at, word)),
            _ => None,
        });
        let base_name = match base {
            Some((_, word)) if word.quote_style.is_some() => word.value.clone(),
            Some((_, word)) => word.value.to_lowercase(),
            None => String::new(),
        };
        let marked = Token::Word(Word {
            value: format!("{EXCLUDE}{}\0{base_name}", exclusion.excluded),
            quote_style: Some('"'),
            keyword: Keyword::NoKeyword,
        });
        match base {
            Some((at, _)) => tokens[at].token = marked,
            None => names.push((exclusion.open, marked)),
        }
    }
    names.sort_by_key(|(open, _)| *open);
    let mut names = names.into_iter().peekable();
    let mut all = Vec::with_capacity(tokens.len() + names.len());
    for (at, token) in tokens.into_iter().enumerate() {
        let span = token.span;
        all.push(token);
        if let Some((_, name)) = names.next_if(|(open, _)| *open == at) {
            all.push(TokenWithSpan::new(name, span));
        }
    }
    all
}

/// Puts quoted offsets of frames into parentheses. Without them the parser takes each for an interval.
pub(super) fn quoted_offsets(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    const UNITS: [Keyword; 3] = [Keyword::ROWS, Keyword::RANGE, Keyword::GROUPS];
    const ENDS: [Keyword; 3] = [Keyword::ROW, Keyword::PRECEDING, Keyword::FOLLOWING];
    let is_one = |token: &Token, of: [Keyword; 3]| of.iter().any(|k| is_keyword(token, *k));
    if !tokens.iter().any(|t| is_one(&t.token, UNITS)) {
        return tokens;
    }
    // The last two tokens but blanks, the older one first.
    let mut before = [Token::EOF, Token::EOF];
    let mut all = Vec::with_capacity(tokens.len());
    for token in tokens {
        let [older, last] = &before;
        let is_offset = matches!(token.token, Token::SingleQuotedString(_))
            && (is_one(last, UNITS)
                || is_keyword(last, Keyword::BETWEEN) && is_one(older, UNITS)
                || is_keyword(last, Keyword::AND) && is_one(older, ENDS));
        if !matches!(token.token, Token::Whitespace(_)) {
            before.swap(0, 1);
            before[1] = token.token.clone();
        }
        let span = token.span;
        if is_offset {
            all.push(TokenWithSpan::new(Token::LParen, span));
        }
        all.push(token);
        if is_offset {
            all.push(TokenWithSpan::new(Token::RParen, span));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use sqlparser::ast::{Expr, Ident, WindowFrame, WindowType};
    use sqlparser::parser::Parser;

    use super::*;
    use crate::tokens::{DIALECT, tokenize};

    fn window(text: &str) -> Option<(Option<Ident>, Option<WindowFrame>)> {
        let tokens = frame_exclusions(tokenize(text).expect(text));
        let mut parser = Parser::new(DIALECT).with_tokens_with_locations(tokens);
        let Ok(Expr::Function(call)) = parser.parse_expr() else {
            return None;
        };
        match call.over {
            Some(WindowType::WindowSpec(spec)) => Some((spec.window_name, spec.window_frame)),
            _ => None,
        }
    }

    #[test]
    fn an_exclusion_goes_into_the_name() {
        let cases = [
            (
                "f() OVER (ORDER BY a ROWS 1 PRECEDING EXCLUDE TIES)",
                "ties\0",
            ),
            (
                "f() OVER (w ROWS CURRENT ROW exclude current row )",
                "current row\0w",
            ),
            (
                "f() OVER (\"W\" GROUPS BETWEEN (1) PRECEDING AND 2 FOLLOWING EXCLUDE GROUP)",
                "group\0W",
            ),
            (
                "f() OVER (RANGE UNBOUNDED PRECEDING EXCLUDE NO OTHERS)",
                "no others\0",
            ),
        ];
        for (text, name) in cases {
            let (found, frame) = window(text).expect(text);
            assert_eq!(found.expect(text).value, format!("{EXCLUDE}{name}"));
            assert!(frame.is_some(), "{text}");
        }
    }

    #[test]
    fn other_uses_of_the_word_are_kept() {
        for text in [
            "f() OVER (ROWS 1 PRECEDING EXCLUDE)",
            "f() OVER (ROWS 1 PRECEDING EXCLUDE TIES GROUP)",
            "f() OVER (ORDER BY a EXCLUDE TIES)",
        ] {
            assert!(window(text).is_none(), "{text}");
        }
        let (name, _) = window("f(exclude) OVER (w)").expect("a column and a window");
        assert_eq!(name.expect("a name").value, "w");
    }

    #[test]
    fn a_quoted_offset_is_an_expression() {
        let text = "f() OVER (RANGE BETWEEN '1'::int PRECEDING AND 'Infinity' FOLLOWING)";
        let tokens = quoted_offsets(tokenize(text).expect(text));
        let shown: String = tokens.iter().map(|t| t.token.to_string()).collect();
        let wanted = "f() OVER (RANGE BETWEEN ('1')::int PRECEDING AND ('Infinity') FOLLOWING)";
        assert_eq!(shown, wanted);
    }
}
