//! Rewrites of joins.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{Tokens, phrase};
use crate::extension::Tag;
use crate::grammar::is_any;

/// Rewrites the tokens of `JOIN … USING (a, b) AS x` and `ORDER BY a USING <` into forms that sqlparser accepts.
pub(super) fn using(tokens: &mut Tokens) {
    let span = tokens.span(0);
    if let order @ (Token::Lt | Token::Gt) = tokens.ahead(1) {
        let order = if *order == Token::Lt { "ASC" } else { "DESC" };
        tokens.take(0, 2);
        return tokens.insert(0, phrase(order, span));
    }
    let is_name = |tokens: &Tokens, at| matches!(tokens.ahead(at), Token::Word(_));
    let mut last = 2;
    while is_name(tokens, last) && tokens.sees(last + 1, ",") {
        last += 2;
    }
    if tokens.sees(1, "(")
        && is_name(tokens, last)
        && tokens.sees(last + 1, ") as")
        && is_name(tokens, last + 3)
    {
        let alias = tokens.take(last + 2, 2).split_off(1);
        let tag = vec![TokenWithSpan::new(Tag::UsingAlias.token(), span)];
        let added = [phrase(",", span), tag, phrase(",", span), alias];
        tokens.insert(last + 1, added.concat());
    }
}

/// Rewrites `a JOIN b JOIN c ON x ON y` to `a JOIN (b JOIN c ON x) ON y`.
pub(super) fn nested(tokens: &mut Tokens) {
    if !needs_condition(|skipped| tokens.behind(skipped)) {
        return;
    }
    let (mut waiting, mut has_join) = (1, false);
    let end = tokens.find(1, |at| {
        if tokens.sees(at, "join") {
            has_join = true;
            let before = |skipped| tokens.ahead((at - 1).saturating_sub(skipped));
            waiting += usize::from(needs_condition(before));
        } else if is_any(tokens.ahead(at), "on using") {
            waiting -= 1;
        }
        waiting == 0 || is_any(tokens.ahead(at), ", where select")
    });
    if has_join && waiting == 0 {
        let span = tokens.span(1);
        tokens.insert(end, phrase(")", span));
        tokens.insert(1, phrase("(", span));
    }
}

/// Whether a join has `ON` or `USING`. `before`: the tokens before its `JOIN`, from the nearest.
fn needs_condition<'a>(before: impl Fn(usize) -> &'a Token) -> bool {
    let kind = (0..2).take_while(|at| is_any(before(*at), "inner left right full outer"));
    !is_any(before(kind.count()), "cross natural")
}

/// Rewrites `ASOF [LEFT [OUTER]] JOIN b ON …` by inserting the `MATCH_CONDITION` clause that sqlparser requires.
pub(super) fn asof(tokens: &mut Tokens) {
    let kinds = ["join", "left join", "left outer join"];
    let Some(words) = kinds.iter().position(|kind| tokens.sees(1, kind)) else {
        return;
    };
    let on = tokens.find(words + 2, |at| {
        is_any(tokens.ahead(at), "on using match_condition join")
    });
    if tokens.sees(on, "on") {
        let span = tokens.span(on);
        let tag = if words > 0 {
            Tag::LeftAsOf
        } else {
            Tag::InnerAsOf
        };
        let tag = vec![TokenWithSpan::new(tag.token(), span)];
        let condition = [phrase("MATCH_CONDITION (", span), tag, phrase(")", span)];
        tokens.insert(on, condition.concat());
        tokens.take(1, words);
    }
}
