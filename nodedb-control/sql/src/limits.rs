//! Caps on a statement before it is parsed: length, depth, operators in one run, and the height of its tree.
//!
//! A parser and a planner recurse with the text, so a text that is too deep or too long a chain
//! would overflow a stack, which kills the process. The tokens are counted first; what passes
//! here is parsed on a worker's thread, whose stack is sized for it (`worker::STACK_BYTES`).

use nodedb_types::limits::{STATEMENT_DEPTH_MAX, STATEMENT_TERMS_MAX, STATEMENT_TEXT_BYTES_MAX};
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::grammar::is;

/// The binder limits the depth of expressions. A text may nest a little deeper, because a dump puts a definition into more
/// parentheses than the statement that made it.
const LEVELS_MAX: usize = STATEMENT_DEPTH_MAX + 4;
/// The most operators on a path through the tree. Cloning and dropping it recurse, and cannot be interrupted.
const HEIGHT_MAX: usize = STATEMENT_TERMS_MAX / 2 * 3;
/// A set operator counts as this many others, because its stack frames are larger.
const SET_OPERATOR_HEIGHT: usize = 2;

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
    let mut statements = tokens.split(|own| own.token == Token::SemiColon);
    statements.try_for_each(|statement| match height(statement)? {
        ..=HEIGHT_MAX => Ok(()),
        _ => Err(too_complex("has too many terms")),
    })
}

/// Returns an upper bound of the operators on one path through a statement's tree.
///
/// The words of `CASE` can be names too. So each `CASE` opens a level, and the other words count only directly after an
/// operand, where no name can stand. A level that stays open too long only raises the bound.
fn height(tokens: &[TokenWithSpan]) -> Result<usize> {
    let mut levels = vec![Level::default()];
    let (mut previous, mut follows_operand) = (&Token::EOF, false);
    // Each pair of brackets in `int[][3][]` makes the type one level deeper.
    let mut brackets = 0;
    for token in tokens.iter().map(|own| &own.token) {
        brackets = match token {
            Token::Whitespace(_) => continue,
            Token::RBracket => brackets + 1,
            Token::LBracket | Token::Number(..) => brackets,
            _ => 0,
        };
        let (shape, last) = (shape(token), levels.len() - 1);
        let level = &mut levels[last];
        let mut ends_operand = false;
        match shape {
            Shape::Open | Shape::Case => {
                level.operators += usize::from(brackets > 0);
                let is_case = shape == Shape::Case;
                let inner = Level {
                    bracket: if is_case { level.bracket } else { last + 1 },
                    depth: level.depth + usize::from(!is_case || *previous != Token::Period),
                    is_operator: is(previous, "operator"),
                    ..Level::default()
                };
                levels.push(inner);
            }
            Shape::Close => {
                let bracket = level.bracket;
                ends_operand = !levels[bracket].is_operator;
                close(&mut levels, bracket);
            }
            Shape::Comma => {
                let bracket = level.bracket;
                close(&mut levels, bracket + 1);
                levels[bracket].end_run();
            }
            Shape::End if level.bracket < last => {
                let (bracket, depth) = (level.bracket, level.depth);
                if follows_operand {
                    close(&mut levels, last);
                }
                innermost(&mut levels).depth = depth.saturating_sub(1).max(levels[bracket].depth);
                ends_operand = follows_operand;
            }
            Shape::Branch if level.bracket < last && follows_operand => level.end_run(),
            Shape::End | Shape::Branch => {}
            Shape::Operator => level.operators += 1,
            Shape::SetOperator(height) => {
                let bracket = level.bracket;
                levels[bracket].set_height += height;
            }
            Shape::Leaf => ends_operand = *previous == Token::DoubleColon || is_operand(token),
        }
        let level = innermost(&mut levels);
        if level.depth >= LEVELS_MAX || brackets > STATEMENT_DEPTH_MAX {
            return Err(too_complex("is nested too deeply"));
        }
        if level.operators > STATEMENT_TERMS_MAX || last > HEIGHT_MAX {
            return Err(too_complex("has too many terms"));
        }
        (previous, follows_operand) = (token, ends_operand);
    }
    close(&mut levels, 1);
    Ok(levels.remove(0).height())
}

pub(crate) fn is_operator(token: &Token) -> bool {
    shape(token) == Shape::Operator
}

/// Whether a token is certainly a name or a constant, so that no further operand can follow it.
fn is_operand(token: &Token) -> bool {
    match token {
        Token::Word(word) => {
            matches!(
                word.keyword,
                Keyword::NoKeyword | Keyword::NULL | Keyword::TRUE | Keyword::FALSE
            ) && !is(token, "variadic")
        }
        other => *other != Token::Period,
    }
}

/// A statement, or a parenthesis or `CASE` in it that is open. A **run** is its part between two commas or branches.
#[derive(Default)]
struct Level {
    /// The position of the innermost level that is no `CASE`, which may be this one.
    bracket: usize,
    /// The nesting depth if each `END` is a keyword. The parser limits its own recursion too.
    depth: usize,
    /// Whether it is the parenthesis of `OPERATOR(+)`.
    is_operator: bool,
    /// The operators of the current run.
    operators: usize,
    /// The greatest height of a closed level in the current run.
    inner_height: usize,
    /// The greatest height of an earlier run.
    run_height: usize,
    /// The height of the set operators, whose chain no comma ends.
    set_height: usize,
}

impl Level {
    fn end_run(&mut self) {
        self.run_height = self.run_height.max(self.operators + self.inner_height);
        (self.operators, self.inner_height) = (0, 0);
    }

    fn height(mut self) -> usize {
        self.end_run();
        self.run_height + self.set_height
    }
}

/// Closes the levels from position `first` on, but not that of the statement.
fn close(levels: &mut Vec<Level>, first: usize) {
    while levels.len() > first.max(1) {
        let height = levels.pop().map_or(0, Level::height);
        let outer = innermost(levels);
        outer.inner_height = outer.inner_height.max(height);
    }
}

fn innermost(levels: &mut [Level]) -> &mut Level {
    levels.last_mut().expect("the level of the statement stays")
}

fn too_complex(what: &str) -> Failure {
    Failure::new(SqlState::StatementTooComplex, format!("the statement {what}"))
        .with_detail(format!(
            "a statement may nest {STATEMENT_DEPTH_MAX} levels and chain {STATEMENT_TERMS_MAX} operators, or half as many set operators"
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
    Operator,
    /// An operator over queries or tables, with its height.
    SetOperator(usize),
    Leaf,
}

fn shape(token: &Token) -> Shape {
    match token {
        Token::LParen | Token::LBracket | Token::LBrace => Shape::Open,
        Token::RParen | Token::RBracket | Token::RBrace => Shape::Close,
        Token::Comma => Shape::Comma,
        Token::Word(word) => match word.keyword {
            Keyword::CASE => Shape::Case,
            Keyword::END => Shape::End,
            Keyword::WHEN | Keyword::THEN | Keyword::ELSE => Shape::Branch,
            Keyword::AND
            | Keyword::OR
            | Keyword::NOT
            | Keyword::JOIN
            | Keyword::LIKE
            | Keyword::ILIKE
            | Keyword::IS
            | Keyword::IN
            | Keyword::BETWEEN
            | Keyword::COLLATE
            | Keyword::SELECT
            | Keyword::EXPLAIN
            | Keyword::AT
            | Keyword::NOTNULL
            | Keyword::OPERATOR
            | Keyword::OVERLAPS
            | Keyword::SIMILAR
            | Keyword::WITH => Shape::Operator,
            Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT => {
                Shape::SetOperator(SET_OPERATOR_HEIGHT)
            }
            // sqlparser chains these of other dialects where it tries to read a list as a query.
            Keyword::MINUS | Keyword::PIVOT | Keyword::UNPIVOT | Keyword::MATCH_RECOGNIZE => {
                Shape::SetOperator(4 * SET_OPERATOR_HEIGHT)
            }
            _ if is(token, "isnull") => Shape::Operator,
            _ => Shape::Leaf,
        },
        Token::EOF
        | Token::SemiColon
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
    fn the_chains_on_one_path_add_up() {
        let run = " + 1".repeat(9000);
        check(&format!("SELECT (1{run}) + (1{run})")).expect("they are side by side");
        check(&format!(
            "SELECT CASE {} END",
            "WHEN 1 = t.value THEN a::text ".repeat(20_000)
        ))
        .expect("a list");
        for text in [
            format!("SELECT (1{run}){run}"),
            format!("SELECT f(1{run}, 2){run}"),
            format!("SELECT CASE WHEN 1{run} THEN 1 END{run}; SELECT 1"),
            format!("SELECT CASE WHEN 1{run} OPERATOR(+) then{run}"),
            format!("SELECT case{run} AT TIME ZONE end + case{run}"),
            "SELECT 1, 1 UNION ".repeat(9000),
            "VALUES (1), (2) MINUS ".repeat(9000),
            format!("{} >", "[]".repeat(250)).repeat(100),
        ] {
            assert!(check(&text).is_err(), "{}", text.replace(&run, " + …"));
        }
    }

    /// The parser judges the bound, for chains whose links use the words of `CASE` as keywords and as names.
    #[test]
    fn no_link_hides_a_chain() {
        let operands = [
            "1",
            "name",
            "end",
            "then",
            "end + 1",
            "a.end",
            "a.interval end",
            "a.not end",
            "1::end",
            "1::case",
            "1 OPERATOR(+) end",
            "1 AT TIME ZONE end",
            "a.case",
            "case when 1 then name end",
        ];
        let (run, mut parsed) = (" || 1".repeat(40), 0);
        for (start, end) in [
            ("case", "end"),
            ("case", "end::case"),
            ("a.case", "end.b::case"),
        ] {
            for (first, second) in operands.iter().flat_map(|a| operands.map(|b| (a, b))) {
                let link = format!("{run} || {start} when {first} then {second} {end}");
                let text = format!("1::case{}", link.repeat(3));
                let Ok(mut tree) = crate::parse::expression(&text) else {
                    continue;
                };
                let mut chained = 0;
                while let sqlparser::ast::Expr::BinaryOp { left, .. } = tree {
                    (tree, chained) = (*left, chained + 1);
                }
                let tokens = crate::parse::tokens(&text).expect("it was parsed");
                assert!(height(&tokens).expect("it is short") >= chained, "{link}");
                parsed += 1;
            }
        }
        assert!(parsed > 200, "{parsed}");
    }

    #[test]
    fn each_word_that_continues_an_expression_is_counted() {
        for word in sqlparser::keywords::ALL_KEYWORDS.iter().chain(&["isnull"]) {
            for rest in ["(", "TIME ZONE", "IN"] {
                let parser = sqlparser::parser::Parser::new(crate::dialect::DIALECT);
                let parser = parser
                    .try_with_sql(&format!("{word} {rest}"))
                    .expect("tokens");
                let is_infix = parser.get_next_precedence().is_ok_and(|own| own > 0);
                assert!(
                    !is_infix || shape(&parser.peek_token().token) != Shape::Leaf,
                    "{word}"
                );
            }
        }
    }

    #[test]
    fn text_beyond_the_limit_is_refused() {
        let text = " ".repeat(STATEMENT_TEXT_BYTES_MAX + 1);
        let failure = check_length(&text).expect_err("too long");
        assert_eq!(failure.code(), SqlState::ProgramLimitExceeded);
    }
}
