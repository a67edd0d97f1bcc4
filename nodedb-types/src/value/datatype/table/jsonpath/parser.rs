//! Parses a path by precedence climbing.
//!
//! Predicates and values are parsed alike, and told apart where an operator needs one of them. Each operator and each
//! step counts as a level until its expression ends, so [`JSONPATH_DEPTH_MAX`] bounds the recursion of all readers.

use super::lexer::{Token, syntax_error, tokens};
use super::{Expression, LAST_LEVEL, Method, Path, Predicate, Step};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::json::Json;
use crate::limits::JSONPATH_DEPTH_MAX;
use crate::sqlstate::SqlState;

const OR: u8 = 0;
const AND: u8 = 1;
const COMPARISON: u8 = 2;
const SUM: u8 = 3;
const PRODUCT: u8 = 4;

impl Path {
    /// Parses the text of a `jsonpath`. Fails with 42601 for bad syntax, 22P02 for an empty text and 54001 for a path that
    /// is too deep.
    pub fn parse(text: &str) -> Result<Path> {
        let mut rest = tokens(text)?;
        if rest.is_empty() {
            let message = format!("invalid input syntax for type jsonpath: \"{text}\"");
            return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
        }
        rest.reverse();
        let mut parser = Parser {
            rest,
            filters: 0,
            subscripts: 0,
            depth: 0,
            deepest: 0,
        };
        let is_strict = !parser.keyword("lax") && parser.keyword("strict");
        let root = parser.expression(OR)?;
        if parser.rest.is_empty() {
            Ok(Path { is_strict, root })
        } else {
            Err(parser.unexpected())
        }
    }
}

struct Parser {
    /// The next token is the last.
    rest: Vec<Token>,
    /// Filters and subscripts around the position.
    filters: usize,
    subscripts: usize,
    /// Expressions around the position.
    depth: usize,
    /// The deepest level of the expression that is being read.
    deepest: usize,
}

fn predicate(predicate: Predicate) -> Expression {
    Expression::Predicate(Box::new(predicate))
}

impl Parser {
    fn unexpected(&self) -> Failure {
        let shown = match self.rest.last() {
            None => return syntax_error("syntax error at end"),
            Some(Token::Symbol(symbol)) => *symbol,
            Some(Token::Word(t) | Token::String(t) | Token::Variable(t) | Token::Number(t)) => t,
        };
        syntax_error(&format!("syntax error at or near \"{shown}\""))
    }

    fn symbol(&mut self, wanted: &'static str) -> bool {
        self.rest
            .pop_if(|token| *token == Token::Symbol(wanted))
            .is_some()
    }

    fn keyword(&mut self, wanted: &str) -> bool {
        let is_it = |token: &mut Token| matches!(token, Token::Word(word) if word.eq_ignore_ascii_case(wanted));
        self.rest.pop_if(is_it).is_some()
    }

    fn need(&mut self, wanted: &'static str) -> Result<()> {
        if self.symbol(wanted) || self.keyword(wanted) {
            Ok(())
        } else {
            Err(self.unexpected())
        }
    }

    fn string(&mut self) -> Result<String> {
        match self.rest.pop_if(|token| matches!(token, Token::String(_))) {
            Some(Token::String(text)) => Ok(text),
            _ => Err(self.unexpected()),
        }
    }

    /// Puts a node above all that the current expression has so far.
    fn deepen(&mut self) -> Result<()> {
        budget::tick();
        self.deepest += 1;
        if self.deepest > JSONPATH_DEPTH_MAX {
            Err(Failure::new(
                SqlState::StatementTooComplex,
                format!("jsonpath is nested more than {JSONPATH_DEPTH_MAX} levels deep"),
            ))
        } else {
            Ok(())
        }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Parser) -> Result<T>) -> Result<T> {
        let before = std::mem::replace(&mut self.deepest, self.depth);
        self.depth += 1;
        self.deepen()?;
        let read = read(self)?;
        self.depth -= 1;
        self.deepest = self.deepest.max(before);
        Ok(read)
    }

    fn as_value(&self, e: Expression) -> Result<Expression> {
        match e {
            Expression::Predicate(_) => Err(self.unexpected()),
            value => Ok(value),
        }
    }

    fn as_predicate(&self, e: Expression) -> Result<Predicate> {
        match e {
            Expression::Predicate(predicate) => Ok(*predicate),
            _ => Err(self.unexpected()),
        }
    }

    fn value(&mut self, least: u8) -> Result<Expression> {
        let e = self.expression(least)?;
        self.as_value(e)
    }

    fn condition(&mut self, least: u8) -> Result<Predicate> {
        let e = self.expression(least)?;
        self.as_predicate(e)
    }

    /// Operands that are joined by operators of at least the precedence `least`.
    fn expression(&mut self, least: u8) -> Result<Expression> {
        self.nested(|parser| {
            let mut left = parser.unary()?;
            while let Some((operator, precedence)) = parser.operator().filter(|(_, p)| *p >= least)
            {
                parser.rest.pop();
                left = parser.binary(left, operator, precedence)?;
                parser.deepen()?;
            }
            Ok(left)
        })
    }

    fn operator(&self) -> Option<(&'static str, u8)> {
        Some(match self.rest.last()? {
            Token::Symbol("||") => ("||", OR),
            Token::Symbol("&&") => ("&&", AND),
            Token::Symbol("<>") => ("!=", COMPARISON),
            Token::Symbol(s @ ("==" | "!=" | "<" | "<=" | ">" | ">=")) => (s, COMPARISON),
            Token::Symbol(s @ ("+" | "-")) => (s, SUM),
            Token::Symbol(s @ ("*" | "/" | "%")) => (s, PRODUCT),
            Token::Word(word) => {
                let mut words = ["starts", "like_regex"].into_iter();
                (
                    words.find(|own| own.eq_ignore_ascii_case(word))?,
                    COMPARISON,
                )
            }
            _ => return None,
        })
    }

    fn binary(
        &mut self,
        left: Expression,
        operator: &'static str,
        precedence: u8,
    ) -> Result<Expression> {
        if precedence < COMPARISON {
            let both = Box::new([self.as_predicate(left)?, self.condition(precedence + 1)?]);
            return Ok(predicate(match precedence {
                OR => Predicate::Or(both),
                _ => Predicate::And(both),
            }));
        }
        let left = self.as_value(left)?;
        Ok(match operator {
            "like_regex" => predicate(self.like_regex(left)?),
            "starts" => {
                self.need("with")?;
                if !matches!(
                    self.rest.last(),
                    Some(Token::String(_) | Token::Variable(_))
                ) {
                    return Err(self.unexpected());
                }
                predicate(Predicate::StartsWith([left, self.primary()?]))
            }
            _ if precedence == COMPARISON => {
                predicate(Predicate::Compare(operator, [left, self.value(SUM)?]))
            }
            _ => {
                let both = Box::new([left, self.value(precedence + 1)?]);
                Expression::Arithmetic(operator.as_bytes()[0].into(), both)
            }
        })
    }

    fn like_regex(&mut self, operand: Expression) -> Result<Predicate> {
        const FLAGS: &str = "ismxq";
        let pattern = self.string()?;
        let given = if self.keyword("flag") {
            self.string()?
        } else {
            String::new()
        };
        if let Some(flag) = given.chars().find(|flag| !FLAGS.contains(*flag)) {
            let detail = format!("Unrecognized flag character \"{flag}\" in LIKE_REGEX predicate.");
            let failure = Failure::new(
                SqlState::SyntaxError,
                "invalid input syntax for type jsonpath",
            );
            return Err(failure.with_detail(detail));
        }
        if !given.contains('q') {
            if given.contains('x') {
                return Err(Failure::unsupported("the flag \"x\" of like_regex"));
            }
            check_parentheses(&pattern)?;
        }
        Ok(Predicate::LikeRegex {
            operand,
            pattern,
            flags: FLAGS.chars().filter(|flag| given.contains(*flag)).collect(),
        })
    }

    fn unary(&mut self) -> Result<Expression> {
        if self.symbol("!") {
            let is_delimited =
                matches!(self.rest.last(), Some(Token::Symbol("(") | Token::Word(_)));
            let operand = is_delimited.then(|| self.condition(PRODUCT + 1));
            let operand = operand.unwrap_or_else(|| Err(self.unexpected()))?;
            return Ok(predicate(Predicate::Not(Box::new(operand))));
        }
        if self.keyword("exists") {
            self.need("(")?;
            let operand = self.value(SUM)?;
            self.need(")")?;
            return Ok(predicate(Predicate::Exists(operand)));
        }
        let Some(sign) = ["+", "-"].into_iter().find(|sign| self.symbol(sign)) else {
            return self.chain();
        };
        Ok(match self.value(PRODUCT + 1)? {
            Expression::Literal(Json::Number(digits)) => {
                Expression::Literal(Json::Number(match sign {
                    "-" => crate::json::negated(&digits),
                    _ => digits,
                }))
            }
            operand => Expression::Sign(sign.as_bytes()[0].into(), Box::new(operand)),
        })
    }

    fn primary(&mut self) -> Result<Expression> {
        let misplaced = |message| Err(Failure::new(SqlState::SyntaxError, message));
        if self.keyword("last") {
            return match self.subscripts {
                0 => misplaced("LAST is allowed only in array subscripts"),
                _ => Ok(Expression::Last),
            };
        }
        Ok(match self.rest.pop() {
            Some(Token::Symbol("$")) => Expression::Root,
            Some(Token::Symbol("@")) if self.filters == 0 => {
                return misplaced("@ is not allowed in root expressions");
            }
            Some(Token::Symbol("@")) => Expression::Current,
            Some(Token::Symbol("(")) => {
                let inner = self.expression(OR)?;
                self.need(")")?;
                if !self.keyword("is") {
                    return Ok(inner);
                }
                self.need("unknown")?;
                predicate(Predicate::IsUnknown(Box::new(self.as_predicate(inner)?)))
            }
            Some(Token::Variable(name)) => Expression::Variable(name),
            Some(Token::String(text)) => Expression::Literal(Json::String(text)),
            Some(Token::Number(digits)) => Expression::Literal(Json::Number(digits)),
            Some(Token::Word(word)) if word == "null" => Expression::Literal(Json::Null),
            Some(Token::Word(word)) if word == "true" || word == "false" => {
                Expression::Literal(Json::Bool(word == "true"))
            }
            other => {
                self.rest.extend(other);
                return Err(self.unexpected());
            }
        })
    }

    fn chain(&mut self) -> Result<Expression> {
        let (start, mut steps) = match self.primary()? {
            Expression::Chain(start, steps) => (*start, steps),
            start => (start, Vec::new()),
        };
        while let Some(step) = self.step()? {
            self.deepen()?;
            steps.push(step);
        }
        Ok(if steps.is_empty() {
            start
        } else {
            Expression::Chain(Box::new(start), steps)
        })
    }

    fn step(&mut self) -> Result<Option<Step>> {
        if self.symbol("?") {
            self.need("(")?;
            self.filters += 1;
            let condition = self.condition(OR)?;
            self.filters -= 1;
            self.need(")")?;
            return Ok(Some(Step::Filter(condition)));
        }
        if self.symbol("[") {
            let step = if self.symbol("*") {
                Step::Elements
            } else {
                self.subscripts()?
            };
            self.need("]")?;
            return Ok(Some(step));
        }
        if !self.symbol(".") {
            return Ok(None);
        }
        Ok(Some(match self.rest.pop() {
            Some(Token::Symbol("*")) => Step::Members,
            Some(Token::Symbol("**")) if self.symbol("{") => {
                let first = self.level()?;
                let last = if self.keyword("to") {
                    self.level()?
                } else {
                    first
                };
                self.need("}")?;
                Step::Descendants(first, last)
            }
            Some(Token::Symbol("**")) => Step::Descendants(0, LAST_LEVEL),
            Some(Token::Word(name)) if self.symbol("(") => {
                let known = Method::ALL
                    .into_iter()
                    .find(|m| m.name().eq_ignore_ascii_case(&name));
                let step = match known {
                    Some(method) => Step::Method(method),
                    None if name.eq_ignore_ascii_case("datetime") => {
                        Step::Datetime(self.string().ok())
                    }
                    None => return Err(self.unexpected()),
                };
                self.need(")")?;
                step
            }
            Some(Token::Word(key) | Token::String(key)) => Step::Key(key),
            other => {
                self.rest.extend(other);
                return Err(self.unexpected());
            }
        }))
    }

    fn subscripts(&mut self) -> Result<Step> {
        self.subscripts += 1;
        let mut all = Vec::new();
        while all.is_empty() || self.symbol(",") {
            let from = self.value(SUM)?;
            all.push((
                from,
                self.keyword("to").then(|| self.value(SUM)).transpose()?,
            ));
        }
        self.subscripts -= 1;
        Ok(Step::Subscripts(all))
    }

    fn level(&mut self) -> Result<u32> {
        if self.keyword("last") {
            return Ok(LAST_LEVEL);
        }
        match self.rest.last() {
            Some(Token::Number(digits)) if let Ok(level) = digits.parse::<i32>() => {
                self.rest.pop();
                Ok(level.unsigned_abs())
            }
            _ => Err(self.unexpected()),
        }
    }
}

/// Finds the commonest mistake in a pattern. Others are found when it is first used, and so is this one in a pattern
/// with brackets or with a prefix that changes the syntax.
fn check_parentheses(pattern: &str) -> Result<()> {
    if pattern.contains('[') || pattern.contains("(?") || pattern.starts_with("***") {
        return Ok(());
    }
    let (mut bytes, mut open) = (pattern.bytes(), 0usize);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'(' => open += 1,
            b')' => open = open.saturating_sub(1),
            _ => {}
        }
    }
    let message = "invalid regular expression: parentheses () not balanced";
    match open {
        0 => Ok(()),
        _ => Err(Failure::new(SqlState::InvalidRegularExpression, message)),
    }
}
