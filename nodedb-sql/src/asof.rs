//! Clauses for time series that the parser does not read, as others that it does.
//!
//! * `LATEST ON time PARTITION BY a, b` is a `QUALIFY` that keeps the last row of each partition.
//! * `a ASOF [LEFT] JOIN b ON …` gets the MATCH_CONDITION that the parser wants, which says whether rows of `a` without a
//!   match stay.

use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::spelling::{is_word, visible};

/// Words that end a list behind PARTITION BY.
const ENDS: [&str; 10] = [
    "order",
    "limit",
    "offset",
    "fetch",
    "for",
    "union",
    "intersect",
    "except",
    "group",
    "window",
];

fn placed(tokens: impl IntoIterator<Item = Token>, span: Span) -> Vec<TokenWithSpan> {
    let tokens = tokens.into_iter();
    tokens
        .map(|token| TokenWithSpan::new(token, span))
        .collect()
}

fn words(text: &str) -> Vec<Token> {
    text.split(' ')
        .map(|word| match word {
            "(" => Token::LParen,
            ")" => Token::RParen,
            "=" => Token::Eq,
            "1" => Token::Number("1".to_owned(), false),
            word => Token::make_keyword(word),
        })
        .collect()
}

/// The first place from `from` on, outside of parentheses that begin behind it, for which `test` holds. A parenthesis that
/// closes an earlier one ends the search.
fn find(
    tokens: &[TokenWithSpan],
    places: &[usize],
    from: usize,
    test: impl Fn(usize, &Token) -> bool,
) -> Option<usize> {
    let mut depth = 0;
    for (n, place) in places.iter().enumerate().skip(from) {
        let token = &tokens[*place].token;
        if depth == 0 && test(n, token) {
            return Some(n);
        }
        match token {
            Token::LParen => depth += 1,
            Token::RParen if depth == 0 => return None,
            Token::RParen => depth -= 1,
            Token::SemiColon => return None,
            _ => {}
        }
    }
    None
}

/// `LATEST ON … PARTITION BY …`
pub(super) fn latest(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(&token.token, "latest")) {
        return tokens;
    }
    let places = visible(&tokens);
    let is = |n: usize, word: &str| {
        let token = places.get(n).map(|place| &tokens[*place].token);
        token.is_some_and(|token| is_word(token, word))
    };
    let mut found = Vec::new();
    for n in 0..places.len() {
        if !is(n, "latest") || !is(n + 1, "on") {
            continue;
        }
        let by = find(&tokens, &places, n + 2, |at, _| {
            is(at, "partition") && is(at + 1, "by")
        });
        // An alias of a join with this name has no partitions.
        let is_join = |at: usize, _: &Token| is(at, "join") || is(at, "where");
        let join = find(&tokens, &places, n + 2, is_join);
        let Some(by) = by.filter(|by| *by > n + 2 && join.is_none_or(|join| join > *by)) else {
            continue;
        };
        let ends = |at: usize, token: &Token| {
            matches!(token, Token::RParen | Token::SemiColon)
                || ENDS.iter().any(|word| is(at, word))
        };
        let end = find(&tokens, &places, by + 2, ends);
        found.push((n, by, end));
    }
    // From the last on, so that those before keep their places.
    for (n, by, end) in found.into_iter().rev() {
        let span = tokens[places[n]].span;
        let end = end.map_or(tokens.len(), |end| places[end]);
        let time = tokens[places[n + 1] + 1..places[by]].to_vec();
        let partition = tokens[places[by + 1] + 1..end].to_vec();
        let mut new = placed(words("QUALIFY"), span);
        new.extend(placed([Token::make_word("row_number", None)], span));
        new.extend(placed(words("( ) OVER ( PARTITION BY"), span));
        new.extend(partition);
        new.extend(placed(words("ORDER BY"), span));
        new.extend(time);
        new.extend(placed(words("DESC NULLS LAST ) = 1"), span));
        tokens.splice(places[n]..end, new);
    }
    tokens
}

/// `ASOF JOIN` and `ASOF LEFT JOIN`
pub(super) fn asof_joins(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(&token.token, "asof")) {
        return tokens;
    }
    let places = visible(&tokens);
    let is = |n: usize, word: &str| {
        let token = places.get(n).map(|place| &tokens[*place].token);
        token.is_some_and(|token| is_word(token, word))
    };
    let mut found = Vec::new();
    for n in 0..places.len() {
        let is_left = is(n + 1, "left");
        let join = n + 1 + usize::from(is_left) + usize::from(is_left && is(n + 2, "outer"));
        if !is(n, "asof") || !is(join, "join") {
            continue;
        }
        let on = find(&tokens, &places, join + 1, |at, _| {
            is(at, "on") || is(at, "using") || is(at, "match_condition") || is(at, "join")
        });
        if let Some(on) = on.filter(|on| is(*on, "on")) {
            found.push((n, join, on, is_left));
        }
    }
    for (n, join, on, is_left) in found.into_iter().rev() {
        let span = tokens[places[on]].span;
        let kind = if is_left { "TRUE" } else { "FALSE" };
        let condition = placed(words(&format!("MATCH_CONDITION ( {kind} )")), span);
        tokens.splice(places[on]..places[on], condition);
        tokens.drain(places[n] + 1..places[join]);
    }
    tokens
}

#[cfg(test)]
mod tests {
    use crate::parse::{Statement, parse};

    fn read(text: &str) -> String {
        let statement = parse(text).expect(text).remove(0).statement;
        match statement {
            Statement::Sql(statement) => statement.to_string(),
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn latest_rows_are_a_condition_on_windows() {
        assert_eq!(
            read("SELECT * FROM t WHERE a > 1 LATEST ON ts PARTITION BY b, c LIMIT 3"),
            "SELECT * FROM t WHERE a > 1 QUALIFY row_number() OVER (PARTITION BY b, c ORDER BY ts \
             DESC NULLS LAST) = 1 LIMIT 3"
        );
        let inner = "SELECT (SELECT x FROM t LATEST ON f(ts, 1) PARTITION BY b)";
        assert!(read(inner).ends_with("ORDER BY f(ts, 1) DESC NULLS LAST) = 1)"));
        let alias = "SELECT latest.a FROM t JOIN u AS latest ON latest.a = t.a";
        assert_eq!(read(alias), alias);
    }

    #[test]
    fn joins_in_time_say_whether_rows_stay() {
        assert_eq!(
            read("SELECT * FROM a ASOF JOIN b ON a.t >= b.t"),
            "SELECT * FROM a ASOF JOIN b MATCH_CONDITION (false) ON a.t >= b.t"
        );
        assert_eq!(
            read("SELECT * FROM a ASOF LEFT JOIN (SELECT 1) b ON a.t >= b.t"),
            "SELECT * FROM a ASOF JOIN (SELECT 1) b MATCH_CONDITION (true) ON a.t >= b.t"
        );
    }
}
