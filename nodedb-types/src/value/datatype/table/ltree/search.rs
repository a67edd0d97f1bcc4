//! The syntax of `ltxtquery`, such as `europe & (rus* | !asia@)`. Nothing here is recursive.

use super::{Reader, Word};
use crate::budget;
use crate::datatype::Datum;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// An operand or an operator of a query in postfix order.
#[derive(Clone, Copy)]
pub enum Step<'a> {
    Word(Word<'a>),
    Not,
    And,
    Or,
}

impl Step<'_> {
    fn precedence(self) -> u8 {
        match self {
            Step::Or => 0,
            Step::And => 1,
            Step::Not => 2,
            Step::Word(_) => 3,
        }
    }
}

/// Parses a query into postfix order. Fails with 42601 if it is malformed.
pub fn parse(text: &str) -> Result<Vec<Step<'_>>> {
    let mut reader = Reader::new("ltxtquery", text)?;
    // `None` is an open parenthesis.
    let (mut steps, mut pending) = (Vec::new(), Vec::<Option<Step>>::new());
    let mut needs_operand = true;
    loop {
        reader.take_while(|c| c == ' ');
        if needs_operand {
            if reader.eat('!') {
                pending.push(Some(Step::Not));
            } else if reader.eat('(') {
                pending.push(None);
            } else {
                steps.push(Step::Word(word(&mut reader)?));
                needs_operand = false;
            }
            continue;
        }
        let operators = [('&', Step::And), ('|', Step::Or)];
        let operator = operators
            .into_iter()
            .find(|own| reader.eat(own.0))
            .map(|own| own.1);
        let least = operator.map_or(0, Step::precedence);
        while let Some(done) =
            pending.pop_if(|top| top.is_some_and(|top| top.precedence() >= least))
        {
            steps.extend(done);
        }
        if operator.is_some() {
            pending.push(operator);
            needs_operand = true;
        } else if pending.is_empty() && reader.rest.is_empty() {
            return Ok(steps);
        } else if pending.pop().is_none() || !reader.eat(')') {
            return Err(reader.unexpected());
        }
    }
}

fn word<'a>(reader: &mut Reader<'a>) -> Result<Word<'a>> {
    reader.word().map_err(|failure| match failure.code() {
        SqlState::NameTooLong => {
            Failure::new(SqlState::InvalidParameterValue, "operand is too long")
        }
        _ => failure,
    })
}

pub(super) fn input(text: &str) -> Result<Datum> {
    // The text of each operand, and the precedence of its outermost step.
    let mut operands: Vec<(String, u8)> = Vec::new();
    for step in parse(text)? {
        let mut operand = |bare_from: u8| {
            let (text, precedence) = operands.pop().unwrap_or_default();
            budget::scan(text.len());
            if precedence < bare_from {
                format!("( {text} )")
            } else {
                text
            }
        };
        let text = match step {
            Step::Word(word) => {
                let mut text = String::new();
                word.write(&mut text);
                text
            }
            Step::Not => format!("!{}", operand(Step::Not.precedence() + 1)),
            Step::And | Step::Or => {
                let right = operand(Step::And.precedence());
                let symbol = if matches!(step, Step::And) {
                    " & "
                } else {
                    " | "
                };
                operand(Step::And.precedence()) + symbol + &right
            }
        };
        operands.push((text, step.precedence()));
    }
    Ok(Datum::Text(operands.pop().unwrap_or_default().0))
}
