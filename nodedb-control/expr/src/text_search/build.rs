//! Makes a `tsvector` or a `tsquery` from text.

use std::collections::BTreeMap;

use nodedb_types::datatype::table::tsquery::{Node, Operator, Term};
use nodedb_types::datatype::table::tsvector::{self, Position};
use nodedb_types::limits::{LEXEME_POSITION_MAX, LEXEME_POSITIONS_MAX};
use nodedb_types::{Result, Value, budget};

use super::configuration::Configuration;
use super::dictionary::Lexer;
use super::parser::{is_alphanumeric, tokens};

/// Builds one `tsvector` from several texts. One position is skipped between texts, so that no phrase spans two of them.
pub(crate) fn document<T: AsRef<str>>(
    configuration: Configuration<'_>,
    texts: impl IntoIterator<Item = T>,
) -> Result<Value> {
    let mut lexer = Lexer::new(configuration);
    let mut lexemes: BTreeMap<String, Vec<Position>> = BTreeMap::new();
    for text in texts {
        let mut has_lexemes = false;
        for (word, at) in tokens(text.as_ref()).filter_map(|token| lexer.read(token)) {
            let positions = lexemes.entry(word).or_default();
            // PostgreSQL keeps one less here than the type can hold.
            if positions.len() < LEXEME_POSITIONS_MAX - 1 {
                positions.push(Position::new(at, 0));
            }
            has_lexemes = true;
        }
        lexer.position += usize::from(has_lexemes);
    }
    tsvector::from_lexemes(lexemes.into_iter().collect())
}

/// Converts the text of a `tsquery` term into lexemes. If `is_phrase` is set, the lexemes form a phrase; otherwise they are
/// joined by `&`. Each lexeme gets the term's weights.
pub(crate) fn words(
    configuration: Configuration<'_>,
    written: &Term,
    is_phrase: bool,
) -> Result<Option<Node>> {
    let (mut lexer, mut query, mut last) = (Lexer::new(configuration), None, 0);
    for (word, at) in tokens(&written.word).filter_map(|token| lexer.read(token)) {
        let operator = if is_phrase {
            phrase(at - last)
        } else {
            Operator::And
        };
        let term = Node::Term(Term { word, ..*written });
        (query, last) = (Node::join(operator, query, Some(term))?, at);
    }
    Ok(query)
}

fn phrase(distance: usize) -> Operator {
    Operator::Phrase(distance.min(usize::from(LEXEME_POSITION_MAX) + 1) as u16)
}

/// A query without its stop words, and the positions that were dropped at its left and its right end. If nothing is
/// left, both numbers are its width.
type Reduced = (Option<Node>, [usize; 2]);

/// Replaces the terms of a query by their lexemes.
pub(crate) fn normalized(
    configuration: Configuration<'_>,
    written: Option<Node>,
) -> Result<Option<Node>> {
    written.map_or(Ok(None), |root| Ok(reduce(configuration, &root)?.0))
}

fn reduce(configuration: Configuration<'_>, node: &Node) -> Result<Reduced> {
    let (operator, operands) = match node {
        Node::Term(term) => return Ok((words(configuration, term, true)?, [0, 0])),
        Node::Not(operand, _) => {
            let (operand, dropped) = reduce(configuration, operand)?;
            return Ok((operand.map(Node::negated).transpose()?, dropped));
        }
        Node::Binary(operator, operands, _) => (*operator, operands),
    };
    let (left, [before, after_left]) = reduce(configuration, &operands[0])?;
    let (right, [before_right, after]) = reduce(configuration, &operands[1])?;
    let (operator, dropped) = match (operator, left.is_some(), right.is_some()) {
        (Operator::Phrase(distance), has_left, has_right) => {
            let gap = after_left + usize::from(distance) + before_right;
            let dropped = [
                if has_left { before } else { gap },
                if has_right { after } else { gap },
            ];
            (phrase(gap), dropped)
        }
        (_, true, true) => (operator, [0, 0]),
        (_, true, false) => (operator, [before, after_left]),
        (_, false, true) => (operator, [before_right, after]),
        (_, false, false) => (operator, [before.max(after); 2]),
    };
    Ok((Node::join(operator, left, right)?, dropped))
}

/// Parses web search syntax into a `tsquery`: words, phrases in quotes, `or`, and `-` for "not". No input causes a syntax
/// error.
pub(crate) fn parse_web(text: &str) -> Result<Option<Node>> {
    let is_ignored = |c: char| c.is_whitespace() || "!&|()<".contains(c);
    let (mut any, mut all, mut rest) = (None, None, text.trim_start_matches(is_ignored));
    while !rest.is_empty() {
        if all.is_some()
            && let Some(behind) = after_or(rest)
        {
            (any, rest) = (Node::join(Operator::Or, any, all.take())?, behind);
        }
        let operand = rest.trim_start_matches(|c| c == '-' || is_ignored(c));
        let negations = rest[..rest.len() - operand.len()].matches('-').count();
        let word;
        (word, rest) = match operand.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => {
                let mut ends = operand.char_indices().skip(1);
                let end = ends.find(|(_, c)| is_ignored(*c) || "\":".contains(*c));
                operand.split_at(end.map_or(operand.len(), |(at, _)| at))
            }
        };
        budget::scan(word.len());
        let term = Node::Term(Term::new(word.to_owned()));
        let term = (0..negations).try_fold(term, |node, _| node.negated())?;
        all = Node::join(Operator::And, all, Some(term))?;
        rest = rest.trim_start_matches(is_ignored);
    }
    Node::join(Operator::Or, any, all)
}

/// What follows the operator `or`. At the end of the text, or as the beginning of a word, it is none.
fn after_or(text: &str) -> Option<&str> {
    let (word, rest) = text.split_at_checked(2)?;
    let behind = rest.strip_prefix(|c| !is_alphanumeric(c) && c != '-' && c != '_')?;
    (word.eq_ignore_ascii_case("or") && !behind.trim_start().is_empty()).then_some(rest)
}
