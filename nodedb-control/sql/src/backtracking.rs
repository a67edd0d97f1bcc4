//! Keeps the parser's backtracking polynomial.
//!
//! sqlparser tries one reading of a construct after the other and parses the operands again for each, so nested
//! calls and casts take exponential time. Here the result of an operand that is parsed for the second time is
//! remembered by its position (packrat parsing, Ford 2002). Backtracking outside of expressions, such as between
//! subqueries and joins in parentheses, has a limit of steps instead.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use nodedb_types::{Failure, SqlState, budget};
use sqlparser::ast::Expr;
use sqlparser::parser::{Parser, ParserError};

/// Steps that any statement may take, and further ones for each of its tokens.
const STEPS_MIN: usize = 500_000;
const STEPS_PER_TOKEN: usize = 200;

type Operand = Result<Expr, ParserError>;

/// The memoized operands and the remaining step budget that limit one parser's backtracking.
#[derive(Debug)]
pub(super) struct Backtracking {
    steps_left: Cell<usize>,
    /// No operand has begun at this position or behind it.
    frontier: Cell<usize>,
    /// Operands by their first token, with the position behind them.
    known: RefCell<HashMap<usize, (Operand, usize)>>,
    /// The next call of [`Backtracking::operand`] comes from that function itself.
    is_reentered: Cell<bool>,
}

impl Backtracking {
    pub(super) fn new(tokens: usize) -> Backtracking {
        Backtracking {
            steps_left: Cell::new(STEPS_MIN + STEPS_PER_TOKEN * tokens),
            frontier: Cell::new(0),
            known: RefCell::default(),
            is_reentered: Cell::new(false),
        }
    }

    /// Counts one parser step against the backtracking limit.
    pub(super) fn step(&self) {
        budget::tick();
        match self.steps_left.get().checked_sub(1) {
            Some(left) => self.steps_left.set(left),
            None => budget::fail(Failure::new(
                SqlState::StatementTooComplex,
                "the statement is nested too deeply",
            )),
        }
    }

    /// Returns the memoized operand at the parser's position, if the parser has visited that position before. `None` lets
    /// the parser read the operand itself.
    pub(super) fn operand(&self, parser: &mut Parser) -> Option<Operand> {
        let start = parser.index();
        if self.is_reentered.replace(false) {
            return None;
        }
        if start >= self.frontier.get() {
            self.frontier.set(start + 1);
            return None;
        }
        if let Some((operand, end)) = self.known.borrow().get(&start) {
            budget::spend(end.saturating_sub(start));
            while parser.index() < *end {
                parser.next_token_no_skip();
            }
            return Some(operand.clone());
        }
        self.is_reentered.set(true);
        let operand = parser.parse_prefix();
        let mut known = self.known.borrow_mut();
        // The operands inside this one are not needed again, and copies of them would add up.
        let end = parser.index();
        budget::spend(end.saturating_sub(start));
        if operand.is_ok() {
            for inner in start + 1..end {
                known.remove(&inner);
            }
        }
        known.insert(start, (operand.clone(), end));
        Some(operand)
    }
}
