//! Rewrites of windows.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{Tokens, phrase};
use crate::extension::Exclusion;
use crate::grammar::is_any;
use crate::word::begins_window_clause;

/// Rewrites `LATEST ON time PARTITION BY a, b` to a `QUALIFY` clause that keeps the last row of each partition.
pub(super) fn latest(tokens: &mut Tokens) {
    if !tokens.sees(1, "on") {
        return;
    }
    // In a join, `latest` is an alias, and no partition follows.
    let by = tokens.find(2, |at| is_any(tokens.ahead(at), "partition join where"));
    if by == 2 || !tokens.sees(by, "partition by") {
        return;
    }
    let ends = "order limit offset fetch for union intersect except group window";
    let end = tokens.find(by + 2, |at| is_any(tokens.ahead(at), ends));
    let span = tokens.span(0);
    let partition = tokens.take(by, end - by);
    let time = tokens.take(0, by).split_off(2);
    let clause = [
        phrase("QUALIFY row_number ( ) OVER (", span),
        partition,
        phrase("ORDER BY", span),
        time,
        phrase("DESC NULLS LAST ) = 1", span),
    ];
    tokens.insert(0, clause.concat());
}

/// Encodes the `EXCLUDE` clause of a window frame in the window's base name, because sqlparser has no field for it.
pub(super) fn exclusion(tokens: &mut Tokens) {
    let length = |exclusion: &Exclusion| exclusion.words().split(' ').count();
    let is_next = |e: &Exclusion| tokens.sees(0, e.words()) && tokens.sees(length(e), ")");
    let (Some(exclusion), Some(&open), true) = (
        Exclusion::ALL.into_iter().find(is_next),
        tokens.open.last(),
        is_any(tokens.behind(0), "row preceding following"),
    ) else {
        return;
    };
    tokens.take(0, length(&exclusion));
    let first = &tokens.done[open + 1];
    let base = match &first.token {
        Token::Word(word) if !begins_window_clause(&first.token) => Some(word.to_ident(first.span)),
        _ => None,
    };
    let name = TokenWithSpan::new(exclusion.with_base(base.as_ref()), first.span);
    let replaced = open + 1..open + 1 + usize::from(base.is_some());
    tokens.done.splice(replaced, [name]);
}

/// Encloses the quoted offsets of a window frame in parentheses. Otherwise sqlparser would parse each one as an interval.
pub(super) fn quoted_offsets(tokens: &mut Tokens) {
    let enclose = |tokens: &mut Tokens, at: usize| {
        if matches!(tokens.ahead(at), Token::SingleQuotedString(_)) {
            let span = tokens.span(at);
            tokens.insert(at + 1, phrase(")", span));
            tokens.insert(at, phrase("(", span));
        }
    };
    let is_between = tokens.sees(1, "between");
    let first = 1 + usize::from(is_between);
    if !is_between && !matches!(tokens.ahead(1), Token::SingleQuotedString(_)) {
        return;
    }
    // A column may have the name of a unit.
    let end = tokens.find(first, |at| {
        is_any(tokens.ahead(at), "row preceding following and")
    });
    if !is_any(tokens.ahead(end), "row preceding following") {
        return;
    }
    if is_between && tokens.sees(end + 1, "and") {
        enclose(tokens, end + 2);
    }
    enclose(tokens, first);
}
