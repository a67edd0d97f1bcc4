//! `OPEN`, `FETCH`, `MOVE` and `CLOSE`, and the arguments of bound cursors.

use nodedb_types::datatype::table::refcursor::REFCURSOR;
use nodedb_types::{Failure, SqlState};
use sqlparser::ast;
use sqlparser::tokenizer::Token;

use super::reader::Reader;
use super::{Action, Direction, Rows, Slot, Target, Type};
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::statement::cursor::Direction::{Absolute, Backward, Forward};

impl Reader<'_> {
    /// A variable that names a cursor. Its type is checked when the statement runs.
    fn cursor_variable(&mut self) -> ParseResult<Slot> {
        let Target { slot, path } = self.variable()?;
        if !path.is_empty() || self.sees_any("[") {
            let message = "cursor variable must be a simple variable";
            return Err(Failure::new(SqlState::DatatypeMismatch, message).into());
        }
        Ok(slot)
    }

    /// Parses the rest of an `OPEN` statement, after the keyword.
    pub fn open(&mut self) -> ParseResult<Action> {
        let cursor = self.cursor_variable()?;
        if let Some(bound) = self.body.variables[cursor].cursor.clone() {
            self.cursor_arguments(cursor, &bound.parameters)?;
            return Ok(Action::Open {
                cursor,
                query: Rows::Static(bound.query),
                scrolls: bound.scrolls,
            });
        }
        let scrolls = self.choose(&[("no scroll", false), ("scroll", true)]);
        self.need("for")?;
        let query = if self.eat("execute") {
            self.dynamic(";")?
        } else {
            Rows::Static(self.query(";")?)
        };
        Ok(Action::Open {
            cursor,
            query,
            scrolls,
        })
    }

    /// Parses the cursor variable of a cursor `FOR` loop, and returns its slot. Returns `None` if no cursor comes next.
    pub fn loop_cursor(&mut self) -> ParseResult<Option<Slot>> {
        let from = self.at;
        let Some(Target { slot, .. }) = self.only_variable("loop (") else {
            return Ok(None);
        };
        let variable = &self.body.variables[slot];
        let is_cursor =
            |name: &ast::ObjectName| name.to_string().eq_ignore_ascii_case(&REFCURSOR.name());
        let Some(bound) = variable.cursor.clone() else {
            if matches!(&variable.data_type, Type::Named(ast::DataType::Custom(name, _)) if is_cursor(name))
            {
                return invalid("cursor FOR loop must use a bound cursor variable");
            }
            self.at = from;
            return Ok(None);
        };
        self.statement.1 = "FOR over cursor";
        self.cursor_arguments(slot, &bound.parameters)?;
        Ok(Some(slot))
    }

    /// Reads the arguments of a bound cursor, and assigns them to its parameters.
    fn cursor_arguments(&mut self, cursor: Slot, parameters: &[Slot]) -> ParseResult<()> {
        let name = self.body.variables[cursor].name.clone();
        match (parameters.is_empty(), self.eat("(")) {
            (true, false) => return Ok(()),
            (true, true) => return invalid(format!("cursor \"{name}\" has no arguments")),
            (false, false) => return invalid(format!("cursor \"{name}\" has arguments")),
            (false, true) => {}
        }
        let mut values = vec![None; parameters.len()];
        for written in 0..parameters.len() {
            let mut at = written;
            if *self.ahead(1) == Token::RArrow {
                let wanted = self.folded_name()?;
                self.skip();
                match parameters
                    .iter()
                    .position(|slot| *self.body.variables[*slot].name == *wanted)
                {
                    Some(found) => at = found,
                    None => {
                        return invalid(format!(
                            "cursor \"{name}\" has no argument named \"{wanted}\""
                        ));
                    }
                }
            }
            if values[at].replace(self.expression(", )")?).is_some() {
                let parameter = &self.body.variables[parameters[at]].name;
                return invalid(format!(
                    "value for parameter \"{parameter}\" of cursor \"{name}\" specified more than once"
                ));
            }
            match (written + 1 == parameters.len(), self.sees(")")) {
                (false, true) => {
                    return invalid(format!("not enough arguments for cursor \"{name}\""));
                }
                (true, false) => {
                    return invalid(format!("too many arguments for cursor \"{name}\""));
                }
                _ => self.skip(),
            }
        }
        for (slot, value) in parameters.iter().zip(values) {
            self.emit(Action::Initialize(*slot, value));
        }
        Ok(())
    }

    /// Parses the rest of a `FETCH` or `MOVE` statement, after the keyword.
    pub fn fetch(&mut self, moves: bool) -> ParseResult<Action> {
        let direction = self.direction()?;
        self.body.scrolls |= !matches!(direction, Direction::Fixed(Forward(_)));
        let cursor = self.cursor_variable()?;
        let mut targets = Vec::new();
        if !moves {
            self.need("into")?;
            targets = self.list(Self::target)?;
            if let Direction::Forward(_)
            | Direction::Backward(_)
            | Direction::Fixed(Forward(None) | Backward(None)) = direction
            {
                let message = "FETCH statement cannot return multiple rows";
                return Err(Failure::new(SqlState::FeatureNotSupported, message).into());
            }
        }
        Ok(Action::Fetch {
            cursor,
            direction,
            targets,
        })
    }

    /// A direction with its `FROM` or `IN`.
    fn direction(&mut self) -> ParseResult<Direction> {
        let from = self.at;
        if self.only_variable("; into").is_some() || self.eat_any("from in") {
            self.at = if self.sees_any("; into") {
                from
            } else {
                self.at
            };
            return Ok(Direction::Fixed(Forward(Some(1))));
        }
        let fixed = [
            ("next", Forward(Some(1))),
            ("prior", Backward(Some(1))),
            ("first", Absolute(1)),
            ("last", Absolute(-1)),
            ("all", Forward(None)),
            ("forward all", Forward(None)),
            ("backward all", Backward(None)),
        ];
        type Counted = fn(usize) -> Direction;
        let counted: [(&str, Counted); 4] = [
            ("absolute", Direction::Absolute),
            ("relative", Direction::Relative),
            ("forward", Direction::Forward),
            ("backward", Direction::Backward),
        ];
        let direction = match self.choose(&fixed) {
            Some(fixed) => Direction::Fixed(fixed),
            None => {
                let is_backward = self.sees("backward");
                let with_count = self.choose(&counted).unwrap_or(Direction::Forward);
                if !self.sees_any("from in") {
                    with_count(self.expression("from in")?)
                } else if is_backward {
                    Direction::Fixed(Backward(Some(1)))
                } else {
                    Direction::Fixed(Forward(Some(1)))
                }
            }
        };
        if self.eat_any("from in") {
            Ok(direction)
        } else {
            Err(self.syntax("expected FROM or IN").into())
        }
    }

    /// Parses the rest of a `CLOSE` statement, after the keyword.
    pub fn close(&mut self) -> ParseResult<Action> {
        self.cursor_variable().map(Action::Close)
    }
}
