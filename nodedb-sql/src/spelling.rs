//! Spellings that the parser does not read, as tokens that it does.
//!
//! `CREATE COLLECTION`, pgvector's operators, and what PostgreSQL's grammar has and sqlparser's has
//! not: `ORDER BY x USING <`, `TRIM(BOTH FROM x)`, `BETWEEN SYMMETRIC`, `FROM ONLY t`,
//! `JOIN … USING (a) AS x`, `ASOF JOIN`, `LATEST ON`, `OVERRIDING SYSTEM VALUE`, `TABLE t`, a sign right behind an operator (`a>-1`), a string
//! literal that goes on in the next line, `ON CONFLICT (lower(a))`. Tokens keep their places, so errors point where they
//! should.

use crate::extension::{SYMMETRIC, USING_ALIAS, WEAKER_LOCK};
use nodedb_types::budget;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Whitespace, Word};

use crate::arbiter::{conflict_targets, dropped_expressions};
use crate::asof::{asof_joins, latest};
use crate::document::documents;
use crate::exclusion::{frame_exclusions, quoted_offsets};
use crate::like::like_columns;
use crate::merge::merge_actions;
use crate::reset::resets;
use crate::statement::sequence::overriding;
use crate::tokens::{behind, operators};

/// The tokens as the parser reads them.
pub(super) fn respell(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    // A pass may copy the tokens.
    let paid = |tokens: Vec<TokenWithSpan>| {
        budget::reserve(size_of_val(&tokens[..]));
        budget::spend(tokens.len());
        tokens
    };
    let tokens = merge_actions(documents(paid(tokens)));
    let tokens = like_columns(dropped_expressions(conflict_targets(paid(tokens))));
    let tokens = join_strings(join_operators(split_signs(paid(tokens))));
    let tokens = whole_tables(overriding(resets(paid(tokens))));
    let tokens = using_aliases(symmetric_ranges(clauses(row_locks(paid(tokens)))));
    let tokens = latest(asof_joins(paid(tokens)));
    ours_to_theirs(frame_exclusions(quoted_offsets(paid(tokens))))
}

/// `CREATE COLLECTION` is `CREATE TABLE` by another name, and so for `DROP`; the words are
/// exchanged as tokens, so that the rest is one grammar.
fn ours_to_theirs(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let words: Vec<usize> = (0..tokens.len())
        .filter(|&i| !matches!(tokens[i].token, Token::Whitespace(_)))
        .collect();
    let mut at_start = true;
    for pair in words.windows(2) {
        let (first, second) = (pair[0], pair[1]);
        let ddl = is_keyword(&tokens[first].token, Keyword::CREATE)
            || is_keyword(&tokens[first].token, Keyword::DROP);
        if at_start && ddl && is_word(&tokens[second].token, "collection") {
            tokens[second].token = Token::make_keyword("TABLE");
        }
        at_start = tokens[first].token == Token::SemiColon;
    }
    tokens
}

/// An operator ends in a sign only if it has one of some characters in it, as PostgreSQL's lexer
/// has it: in `a>-1` and `j->-1` the sign is the number's.
fn split_signs(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut split: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        let Some((operator, signs)) = signed(&token.token) else {
            split.push(token);
            continue;
        };
        let start = token.span.start;
        split.extend(operators(operator, start));
        for (n, sign) in signs.chars().enumerate() {
            let sign = if sign == '+' {
                Token::Plus
            } else {
                Token::Minus
            };
            let at = behind(start, operator.len() + n);
            split.push(TokenWithSpan::new(sign, Span::new(at, behind(at, 1))));
        }
    }
    split
}

/// An operator and the signs behind it that are not its own; of signs alone the first is the
/// operator.
fn signed(token: &Token) -> Option<(&str, &str)> {
    let Token::CustomBinaryOperator(text) = token else {
        return None;
    };
    let length = text.trim_end_matches(['+', '-']).len().max(1);
    let keeps_signs = text.contains(['~', '!', '@', '#', '%', '^', '&', '|', '`', '?']);
    (!keeps_signs && length < text.len()).then(|| text.split_at(length))
}

/// pgvector's `<+>` comes as three tokens, and its `<=>` as another system's comparison, which
/// would bind less tightly than PostgreSQL's other operators do.
fn join_operators(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut joined: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for mut token in tokens {
        let operator = |symbol: &str| Token::CustomBinaryOperator(symbol.to_owned());
        match (&token.token, &joined[..]) {
            (Token::Spaceship, _) => token.token = operator("<=>"),
            // The older form of `f(a => 1)`.
            (Token::Assignment, _) => token.token = Token::RArrow,
            (Token::Gt, [.., lt, plus]) if lt.token == Token::Lt && plus.token == Token::Plus => {
                token = TokenWithSpan::new(operator("<+>"), lt.span);
                joined.truncate(joined.len() - 2);
            }
            _ => {}
        }
        joined.push(token);
    }
    joined
}

/// Locking clauses as the parser takes them: behind LIMIT, and with one name. `FOR NO KEY UPDATE` and
/// `FOR KEY SHARE` become `FOR UPDATE OF` and `FOR SHARE OF` a name that says so, and `OF a, b` becomes
/// `OF a.b`.
fn row_locks(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    // From the last on, so that what stands before keeps its place.
    for n in (0..places.len()).rev() {
        if let Some((end, new)) = row_lock(&tokens, &places, n) {
            let to = places.get(end).copied().unwrap_or(tokens.len());
            tokens.splice(places[n]..to, new);
        }
    }
    tokens
}

/// The clause that begins at the `n`th visible token, if one does there: where what follows it begins, and
/// what takes its place.
fn row_lock(
    tokens: &[TokenWithSpan],
    places: &[usize],
    n: usize,
) -> Option<(usize, Vec<TokenWithSpan>)> {
    let token = |n: usize| places.get(n).map(|&i| &tokens[i]);
    let word = |n: usize, text: &str| token(n).is_some_and(|t| is_word(&t.token, text));
    if !word(n, "for") {
        return None;
    }
    let (kind, mut end, is_weaker) = match () {
        () if word(n + 1, "no") && word(n + 2, "key") => ("UPDATE", n + 4, true),
        () if word(n + 1, "key") && word(n + 2, "share") => ("SHARE", n + 3, true),
        () if word(n + 1, "update") => ("UPDATE", n + 2, false),
        () if word(n + 1, "share") => ("SHARE", n + 2, false),
        () => return None,
    };
    let span = tokens[places[n]].span;
    let at_clause = |token| TokenWithSpan::new(token, span);
    let mut names = Vec::new();
    if is_weaker {
        names.push(at_clause(Token::make_word(WEAKER_LOCK, Some('"'))));
    }
    if word(end, "of") {
        loop {
            names.push(token(end + 1)?.clone());
            end += 2;
            if token(end)?.token != Token::Comma {
                break;
            }
        }
    }
    let mut clause = ["FOR", kind]
        .map(|w| at_clause(Token::make_keyword(w)))
        .to_vec();
    for (at, name) in names.into_iter().enumerate() {
        let before = if at == 0 {
            Token::make_keyword("OF")
        } else {
            Token::Period
        };
        clause.extend([at_clause(before), name]);
    }
    let waiting = if word(end, "nowait") {
        1
    } else if word(end, "skip") && word(end + 1, "locked") {
        2
    } else {
        0
    };
    clause.extend((end..end + waiting).filter_map(token).cloned());
    end += waiting;
    // LIMIT and its like may stand on either side.
    let mut limits = Vec::new();
    if ["limit", "offset", "fetch"].iter().any(|w| word(end, w)) {
        let mut depth = 0;
        while let Some(next) = token(end) {
            match next.token {
                Token::LParen => depth += 1,
                Token::RParen if depth == 0 => break,
                Token::RParen => depth -= 1,
                Token::SemiColon | Token::EOF => break,
                _ => {}
            }
            limits.push(next.clone());
            end += 1;
        }
    }
    limits.extend(clause);
    Some((end, limits))
}

/// Two string literals with a line's end between them are one.
fn join_strings(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut joined: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // Where the last literal stands in `joined`, and whether a line has ended since.
    let mut last: Option<(usize, bool)> = None;
    for token in tokens {
        match (&token.token, last) {
            (Token::Whitespace(space), Some((at, ended))) => {
                let ends = matches!(
                    space,
                    Whitespace::Newline | Whitespace::SingleLineComment { .. }
                );
                last = Some((at, ended || ends));
                joined.push(token);
            }
            (Token::SingleQuotedString(more), Some((at, true))) => {
                if let Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) =
                    &mut joined[at].token
                {
                    text.push_str(more);
                }
                joined.truncate(at + 1);
                last = Some((at, false));
            }
            (Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_), _) => {
                last = Some((joined.len(), false));
                joined.push(token);
            }
            _ => {
                last = None;
                joined.push(token);
            }
        }
    }
    joined
}

/// `TABLE t` as a query is `SELECT * FROM t`, and has no clauses but those of any query (a TABLE that
/// is left is refused when it is bound: the parser would drop what comes behind its name). Parentheses
/// and `*` about the name, which say something about what inherits from it, are not read.
fn whole_tables(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let mut inserts = false;
    let mut found = Vec::new();
    for (n, &at) in places.iter().enumerate() {
        let before = n.checked_sub(1).map(|n| &tokens[places[n]].token);
        let starts = before.is_none_or(|t| *t == Token::SemiColon);
        let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
        inserts &= !starts;
        inserts |= is_keyword(token(n), Keyword::INSERT) && is_keyword(token(n + 1), Keyword::INTO);
        let only = is_keyword(token(n + 1), Keyword::ONLY);
        if is_keyword(token(n), Keyword::TABLE)
            && (starts || before.is_some_and(|t| begins_query(t, inserts)))
            && end_of_name(&token, n + 1 + usize::from(only))
                .is_some_and(|end| may_follow_query(token(end)))
        {
            found.push(at);
        }
    }
    for at in found.into_iter().rev() {
        let span = tokens[at].span;
        let select = ["SELECT", "*", "FROM"].map(|word| {
            let token = match word {
                "*" => Token::Mul,
                word => Token::make_keyword(word),
            };
            TokenWithSpan::new(token, span)
        });
        tokens.splice(at..=at, select);
    }
    tokens
}

/// Whether a query may begin behind a token; behind a name it does where rows are inserted. TABLE
/// is reserved. Behind AS it may be a column's name too, which is never followed by a name and the
/// end of a query; behind a parenthesis, that of `EXPLAIN (…)`, of `WITH c AS (…)` or of a list of
/// columns, it is nothing else.
fn begins_query(token: &Token, inserts: bool) -> bool {
    const BEFORE: [Keyword; 9] = [
        Keyword::AS,
        Keyword::UNION,
        Keyword::INTERSECT,
        Keyword::EXCEPT,
        Keyword::ALL,
        Keyword::DISTINCT,
        Keyword::EXPLAIN,
        Keyword::ANALYZE,
        Keyword::VERBOSE,
    ];
    match token {
        Token::LParen | Token::RParen => true,
        Token::Word(word) => BEFORE.contains(&word.keyword) || inserts,
        _ => false,
    }
}

/// Where a name that may have a schema ends.
fn end_of_name<'a>(token: &impl Fn(usize) -> &'a Token, at: usize) -> Option<usize> {
    let is_name = |n: usize| matches!(token(n), Token::Word(_));
    match (is_name(at), token(at + 1) == &Token::Period) {
        (true, false) => Some(at + 1),
        (true, true) => is_name(at + 2).then_some(at + 3),
        (false, _) => None,
    }
}

/// Whether a token ends a query without clauses of its own, or adds to it.
fn may_follow_query(token: &Token) -> bool {
    const AFTER: [Keyword; 10] = [
        Keyword::UNION,
        Keyword::INTERSECT,
        Keyword::EXCEPT,
        Keyword::ORDER,
        Keyword::LIMIT,
        Keyword::OFFSET,
        Keyword::FETCH,
        Keyword::FOR,
        Keyword::ON,
        Keyword::RETURNING,
    ];
    match token {
        Token::EOF | Token::SemiColon | Token::RParen => true,
        Token::Word(word) => AFTER.contains(&word.keyword),
        _ => false,
    }
}

/// Positions of the tokens that are no white space.
pub(super) fn visible(tokens: &[TokenWithSpan]) -> Vec<usize> {
    (0..tokens.len())
        .filter(|&i| !matches!(tokens[i].token, Token::Whitespace(_)))
        .collect()
}

/// Clauses whose words differ by a token or two.
fn clauses(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let mut dropped: Vec<usize> = Vec::new();
    let mut blanks: Vec<usize> = Vec::new();
    for window in places.windows(3) {
        let [a, b, c] = [window[0], window[1], window[2]];
        let is = |at: usize, keyword| is_keyword(&tokens[at].token, keyword);
        // A relation alone, without what inherits from it: nothing does here.
        let names = is(a, Keyword::FROM) || is(a, Keyword::JOIN) || is(a, Keyword::UPDATE);
        if names && is(b, Keyword::ONLY) && matches!(tokens[c].token, Token::Word(_)) {
            dropped.push(b);
        }
        let side = is(b, Keyword::BOTH) || is(b, Keyword::LEADING) || is(b, Keyword::TRAILING);
        if tokens[a].token == Token::LParen && side && is(c, Keyword::FROM) {
            blanks.push(c);
        }
        if is(a, Keyword::TRIM) && tokens[b].token == Token::LParen && is(c, Keyword::FROM) {
            dropped.push(c);
        }
        if is(a, Keyword::BETWEEN) && is_word(&tokens[b].token, "asymmetric") {
            dropped.push(b);
        }
    }
    for pair in places.windows(2) {
        if is_keyword(&tokens[pair[0]].token, Keyword::USING) {
            let order = match tokens[pair[1]].token {
                Token::Lt => "ASC",
                Token::Gt => "DESC",
                _ => continue,
            };
            tokens[pair[0]].token = Token::make_keyword(order);
            dropped.push(pair[1]);
        }
    }
    if dropped.is_empty() && blanks.is_empty() {
        return tokens;
    }
    dropped.sort_unstable();
    let mut kept = Vec::with_capacity(tokens.len() + blanks.len());
    for (i, token) in tokens.into_iter().enumerate() {
        if blanks.binary_search(&i).is_ok() {
            let blank = Token::SingleQuotedString(" ".to_owned());
            kept.push(TokenWithSpan::new(blank, token.span));
        }
        if dropped.binary_search(&i).is_err() {
            kept.push(token);
        }
    }
    kept
}

/// `BETWEEN SYMMETRIC a AND b`: the lower bound becomes a call of a name that nobody can write.
fn symmetric_ranges(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut from = 0;
    while let Some(at) = next_symmetric(&tokens, from) {
        from = at + 1;
        let Some(end) = end_of_bound(&tokens, at + 1) else {
            return tokens;
        };
        let span = tokens[at].span;
        tokens.insert(end, TokenWithSpan::new(Token::RParen, span));
        tokens[at].token = Token::Word(Word {
            value: SYMMETRIC.to_owned(),
            quote_style: Some('"'),
            keyword: Keyword::NoKeyword,
        });
        tokens.insert(at + 1, TokenWithSpan::new(Token::LParen, span));
    }
    tokens
}

/// `JOIN … USING (a, b) AS x`: the alias becomes one more column, of a name that nobody can write.
fn using_aliases(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    // From behind, so that the places before stay.
    for at in (0..places.len()).rev() {
        let token = |n: usize| places.get(at + n).map(|&i| &tokens[i].token);
        let begins = token(0).is_some_and(|t| is_keyword(t, Keyword::USING));
        if !begins || token(1) != Some(&Token::LParen) {
            continue;
        }
        let mut end = 2;
        while let (Some(Token::Word(_)), Some(Token::Comma)) = (token(end), token(end + 1)) {
            end += 2;
        }
        let closed =
            matches!(token(end), Some(Token::Word(_))) && token(end + 1) == Some(&Token::RParen);
        let named = token(end + 2).is_some_and(|t| is_keyword(t, Keyword::AS));
        let Some(Token::Word(alias)) = token(end + 3).filter(|_| closed && named) else {
            continue;
        };
        let name = match alias.quote_style {
            Some(_) => alias.value.clone(),
            None => alias.value.to_lowercase(),
        };
        let (paren, after_as, alias) = (
            places[at + end + 1],
            places[at + end + 2],
            places[at + end + 3],
        );
        let span = tokens[alias].span;
        tokens.drain(after_as..=alias);
        let column = Token::Word(Word {
            value: format!("{USING_ALIAS}{name}"),
            quote_style: Some('"'),
            keyword: Keyword::NoKeyword,
        });
        tokens.insert(paren, TokenWithSpan::new(column, span));
        tokens.insert(paren, TokenWithSpan::new(Token::Comma, span));
    }
    tokens
}

fn next_symmetric(tokens: &[TokenWithSpan], from: usize) -> Option<usize> {
    (from..tokens.len()).find(|&i| {
        is_word(&tokens[i].token, "symmetric")
            && tokens[..i]
                .iter()
                .rev()
                .find(|t| !matches!(t.token, Token::Whitespace(_)))
                .is_some_and(|t| is_keyword(&t.token, Keyword::BETWEEN))
    })
}

/// Where the AND behind a lower bound stands.
fn end_of_bound(tokens: &[TokenWithSpan], from: usize) -> Option<usize> {
    let mut depth = 0usize;
    for (i, token) in tokens.iter().enumerate().skip(from) {
        match &token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.checked_sub(1)?,
            Token::SemiColon => return None,
            other if depth == 0 && is_keyword(other, Keyword::AND) => return Some(i),
            _ => {}
        }
    }
    None
}

pub(super) fn is_keyword(token: &Token, keyword: Keyword) -> bool {
    budget::tick();
    matches!(token, Token::Word(w) if w.keyword == keyword)
}

pub fn is_word(token: &Token, word: &str) -> bool {
    budget::tick();
    matches!(token, Token::Word(Word { value, quote_style: None, .. })
        if value.eq_ignore_ascii_case(word))
}
