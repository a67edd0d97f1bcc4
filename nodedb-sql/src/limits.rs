//! Caps on a statement before it is parsed: length, depth, and operators in one run.
//!
//! A parser and a planner recurse with the text, so a text that is too deep or too long a chain
//! would overflow a stack, which kills the process. The tokens are counted first; what passes
//! here is parsed on a worker's thread, whose stack is sized for it (`worker::STACK_BYTES`).

use nodedb_types::limits::{STATEMENT_DEPTH_MAX, STATEMENT_TERMS_MAX, STATEMENT_TEXT_BYTES_MAX};
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The binder limits the depth of expressions. A text may nest a little deeper, because a dump puts a definition into more
/// parentheses than the statement that made it.
const LEVELS_MAX: usize = STATEMENT_DEPTH_MAX + 4;

/// Fails with 54000 if the text exceeds the maximum length of a statement.
pub fn check_length(text: &str) -> Result<()> {
    if text.len() <= STATEMENT_TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::ProgramLimitExceeded,
        format!("the statement is longer than {STATEMENT_TEXT_BYTES_MAX} bytes"),
    )
    .with_hint("load many rows with COPY, or in several statements"))
}

/// Fails with 54001 if the tokens nest too deeply or chain too many operators.
pub fn check_shape(tokens: &[TokenWithSpan]) -> Result<()> {
    let mut levels = vec![Level::default()];
    let (mut expects_name, mut is_qualified) = (false, false);
    // Each pair of brackets in `int[][3][]` makes the type one level deeper.
    let mut brackets = 0;
    for token in tokens {
        brackets = match token.token {
            Token::RBracket => brackets + 1,
            Token::LBracket | Token::Number(..) => brackets,
            _ => 0,
        };
        if brackets > STATEMENT_DEPTH_MAX {
            return Err(too_complex("is nested too deeply"));
        }
        let shape = match shape(&token.token) {
            _ if is_qualified && matches!(token.token, Token::Word(_) | Token::Mul) => Shape::Leaf,
            // The parser takes these words for names where it expects an operand.
            Shape::Branch | Shape::End if expects_name || !innermost(&mut levels).is_case => {
                Shape::Leaf
            }
            other => other,
        };
        if !matches!(token.token, Token::Whitespace(_)) {
            // `at` is a common name of a column.
            let is_at = matches!(&token.token, Token::Word(word) if word.keyword == Keyword::AT);
            expects_name = shape == Shape::Operator && !is_at;
            is_qualified = token.token == Token::Period;
        }
        match shape {
            Shape::Open | Shape::Case => {
                // `CASE` may be a name, so the run goes on until a `WHEN`.
                let is_case = shape == Shape::Case;
                let operators = if is_case {
                    innermost(&mut levels).operators
                } else {
                    0
                };
                levels.push(Level { is_case, operators });
                if levels.len() > LEVELS_MAX {
                    return Err(too_complex("is nested too deeply"));
                }
            }
            Shape::Close => {
                let opened = levels.iter().rposition(|level| !level.is_case);
                levels.truncate(opened.unwrap_or(0).max(1));
            }
            Shape::End => {
                levels.pop();
            }
            Shape::Comma | Shape::Branch => innermost(&mut levels).operators = 0,
            Shape::StatementEnd => levels = vec![Level::default()],
            Shape::Operator => {
                let level = innermost(&mut levels);
                level.operators += 1;
                if level.operators > STATEMENT_TERMS_MAX {
                    return Err(too_complex("has too many terms"));
                }
            }
            Shape::Leaf => {}
        }
    }
    Ok(())
}

/// A statement, or a parenthesis or `CASE` in it that is open.
#[derive(Default)]
struct Level {
    is_case: bool,
    /// Operators since the last comma or branch.
    operators: usize,
}

fn innermost(levels: &mut [Level]) -> &mut Level {
    levels.last_mut().expect("the level of the statement stays")
}

fn too_complex(what: &str) -> Failure {
    Failure::new(SqlState::StatementTooComplex, format!("the statement {what}"))
        .with_detail(format!(
            "a statement may nest {STATEMENT_DEPTH_MAX} levels and chain {STATEMENT_TERMS_MAX} operators"
        ))
        .with_hint("use IN (…) for a long list of alternatives, or a join with VALUES")
}

/// What a token does to the depth and the length of a run.
#[derive(PartialEq)]
enum Shape {
    Open,
    Close,
    Case,
    /// `WHEN`, `THEN` or `ELSE`.
    Branch,
    End,
    Comma,
    StatementEnd,
    Operator,
    Leaf,
}

fn shape(token: &Token) -> Shape {
    match token {
        Token::LParen | Token::LBracket | Token::LBrace => Shape::Open,
        Token::RParen | Token::RBracket | Token::RBrace => Shape::Close,
        Token::Comma => Shape::Comma,
        Token::SemiColon => Shape::StatementEnd,
        Token::Word(word) => match word.keyword {
            Keyword::CASE => Shape::Case,
            Keyword::END => Shape::End,
            Keyword::WHEN | Keyword::THEN | Keyword::ELSE => Shape::Branch,
            Keyword::AND
            | Keyword::OR
            | Keyword::NOT
            | Keyword::UNION
            | Keyword::INTERSECT
            | Keyword::EXCEPT
            | Keyword::JOIN
            | Keyword::LIKE
            | Keyword::ILIKE
            | Keyword::IS
            | Keyword::IN
            | Keyword::BETWEEN
            | Keyword::COLLATE
            | Keyword::AT
            | Keyword::SELECT
            | Keyword::EXPLAIN
            | Keyword::WITH => Shape::Operator,
            _ => Shape::Leaf,
        },
        Token::EOF
        | Token::Number(..)
        | Token::Char(_)
        | Token::SingleQuotedString(_)
        | Token::DoubleQuotedString(_)
        | Token::TripleSingleQuotedString(_)
        | Token::TripleDoubleQuotedString(_)
        | Token::DollarQuotedString(_)
        | Token::SingleQuotedByteStringLiteral(_)
        | Token::DoubleQuotedByteStringLiteral(_)
        | Token::NationalStringLiteral(_)
        | Token::EscapedStringLiteral(_)
        | Token::UnicodeStringLiteral(_)
        | Token::HexStringLiteral(_)
        | Token::Whitespace(_)
        | Token::Period
        | Token::Placeholder(_) => Shape::Leaf,
        // Whatever else there is, is an operator of one or two operands.
        _ => Shape::Operator,
    }
}

#[cfg(test)]
mod tests {
    use sqlparser::dialect::PostgreSqlDialect;
    use sqlparser::tokenizer::Tokenizer;

    use super::*;

    fn check(text: &str) -> Result<()> {
        check_shape(
            &Tokenizer::new(&PostgreSqlDialect {}, text)
                .tokenize_with_location()
                .expect("tokens"),
        )
    }

    #[test]
    fn long_lists_pass_and_long_chains_do_not() {
        let rows = vec!["(1 + 2, 'a')"; 50_000].join(", ");
        check(&format!("INSERT INTO t VALUES {rows}")).expect("a list recurses nowhere");
        let sum = vec!["1"; STATEMENT_TERMS_MAX + 2].join(" + ");
        let failure = check(&format!("SELECT {sum}")).expect_err("a chain recurses");
        assert_eq!(failure.code(), SqlState::StatementTooComplex);
        let not = "NOT ".repeat(STATEMENT_TERMS_MAX + 1);
        check(&format!("SELECT {not} true")).expect_err("unary operators chain too");
    }

    #[test]
    fn depth_is_counted_in_parentheses_and_cases() {
        let deep = |n: usize| format!("SELECT {}1{}", "(".repeat(n), ")".repeat(n));
        check(&deep(LEVELS_MAX - 1)).expect("fits");
        check(&deep(LEVELS_MAX)).expect_err("too deep");
        check(&"TABLE(end ".repeat(LEVELS_MAX)).expect_err("a name closes nothing");
        check(&format!(
            "CASE WHEN {}",
            "t.when + then + ".repeat(STATEMENT_TERMS_MAX)
        ))
        .expect_err("a name ends no run");
        let run = "1 + ".repeat(STATEMENT_TERMS_MAX - 1);
        for name in ["t.case", "case"] {
            check(&format!("SELECT {run} {name} + {run} 1")).expect_err("a name begins no run");
        }
        for value in ["t.at", "at", "t.*"] {
            let list = format!("CASE WHEN true THEN {value} END, ").repeat(LEVELS_MAX);
            check(&format!("SELECT {list} 1")).expect("each CASE ends");
        }
        let cases = "CASE WHEN true THEN ".repeat(LEVELS_MAX);
        check(&format!("SELECT {cases}")).expect_err("too deep");
    }

    #[test]
    fn text_beyond_the_limit_is_refused() {
        let text = " ".repeat(STATEMENT_TEXT_BYTES_MAX + 1);
        let failure = check_length(&text).expect_err("too long");
        assert_eq!(failure.code(), SqlState::ProgramLimitExceeded);
    }
}
