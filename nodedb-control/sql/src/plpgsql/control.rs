//! `IF`, `CASE`, loops, `EXIT` and `CONTINUE`.

use std::sync::Arc;

use nodedb_types::DataType;
use sqlparser::tokenizer::Token;

use super::reader::{Reader, Region};
use super::{Action, Iteration, Rows, Target, Type};
use crate::grammar::{Grammar, ParseResult, invalid};

fn whole(slot: usize) -> Target {
    Target {
        slot,
        path: Vec::new(),
    }
}

impl Reader<'_> {
    /// Parses the rest of an `IF` statement, after the keyword.
    pub fn if_statement(&mut self) -> ParseResult<()> {
        let (statement, mut exits) = (self.statement, Vec::new());
        loop {
            self.statement = statement;
            let condition = self.expression("then")?;
            self.branch(condition, &mut exits)?;
            if !self.eat_any("elsif elseif") {
                break;
            }
        }
        if self.eat("else") {
            self.statements()?;
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        self.need("end if")
    }

    /// `THEN` and its statements. `exits` gets the jump behind all branches.
    fn branch(&mut self, condition: usize, exits: &mut Vec<usize>) -> ParseResult<()> {
        self.need("then")?;
        let test = self.emit(Action::JumpUnless { condition, to: 0 });
        self.statements()?;
        if !self.sees("end if") {
            exits.push(self.emit_jump(self.height));
        }
        self.land(test);
        Ok(())
    }

    /// Parses the rest of a `CASE` statement, after the keyword.
    pub fn case_statement(&mut self) -> ParseResult<()> {
        let (statement, scope, mut exits) = (self.statement, self.scope, Vec::new());
        let mut operand = None;
        if !self.sees("when") {
            let value = self.expression("when")?;
            let name = format!("__Case__Variable_{}__", self.body.variables.len());
            let slot = self.declare(&name, None, Type::Operand);
            self.emit(Action::Assign(whole(slot), value));
            operand = Some([
                Token::make_word(&name, Some('"')),
                Token::make_keyword("IN"),
                Token::LParen,
            ]);
        }
        while self.eat("when") {
            self.statement = statement;
            let range = self.until("then")?;
            let condition = match &operand {
                Some(before) => self.select(before, range, &[Token::RParen])?,
                None => self.expression_of(range)?,
            };
            self.branch(condition, &mut exits)?;
        }
        self.statement = statement;
        if self.eat("else") {
            self.statements()?;
        } else {
            self.emit(Action::CaseNotFound);
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        self.scope = scope;
        self.need("end case")
    }

    /// Parses a `LOOP`, `WHILE`, `FOR` or `FOREACH` statement.
    pub fn loop_statement(&mut self, label: Option<Arc<str>>) -> ParseResult<()> {
        let (scope, height) = (self.scope, self.height);
        let mut exits = Vec::new();
        let mut start = self.body.steps.len();
        if self.eat("while") {
            self.statement.1 = "WHILE";
            let condition = self.expression("loop")?;
            exits.push(self.emit(Action::JumpUnless { condition, to: 0 }));
        } else if self.sees("loop") {
            self.statement.1 = "LOOP";
        } else {
            let (iteration, targets) = if self.eat("foreach") {
                self.foreach_head()?
            } else {
                self.for_head(label.as_ref())?
            };
            self.emit(Action::Loop(Box::new(iteration)));
            self.height += 1;
            start = self.emit(Action::Next { targets, end: 0 });
            exits.push(start);
        }
        let statement = self.statement;
        self.need("loop")?;
        self.regions.push(Region {
            label: label.clone(),
            height,
            next: Some((start, self.height)),
            exits,
        });
        self.statements()?;
        self.statement = statement;
        self.emit(Action::Jump {
            height: self.height,
            to: start,
        });
        let exits = self
            .regions
            .pop()
            .into_iter()
            .flat_map(|region| region.exits);
        exits.for_each(|exit| self.land(exit));
        (self.scope, self.height) = (scope, height);
        self.need("end loop")?;
        self.end_label(label.as_deref())
    }

    fn foreach_head(&mut self) -> ParseResult<(Iteration, Vec<Target>)> {
        self.statement.1 = "FOREACH over array";
        let targets = self.list(Self::target)?;
        let slice = match self.eat("slice").then(|| self.number()) {
            None => 0,
            Some(number) => match number.and_then(|number| number.parse().ok()) {
                Some(slice) => slice,
                None => return self.unexpected("a number"),
            },
        };
        self.need("in array")?;
        let array = self.expression("loop")?;
        Ok((Iteration::Elements { array, slice }, targets))
    }

    fn for_head(&mut self, label: Option<&Arc<str>>) -> ParseResult<(Iteration, Vec<Target>)> {
        self.need("for")?;
        let first = self.at;
        let names = self.list(Self::dotted_name)?;
        self.need("in")?;
        let is_reverse = self.eat("reverse");
        let (iteration, own_type) = if self.eat("execute") {
            self.statement.1 = "FOR over EXECUTE statement";
            (Iteration::Rows(self.dynamic("loop")?), None)
        } else if let Some(cursor) = self.loop_cursor()? {
            (Iteration::Cursor(cursor), Some(Type::Record))
        } else {
            let range = self.until("loop ..")?;
            if self.eat_any("..") {
                self.statement.1 = "FOR with integer loop variable";
                let (from, to) = (self.expression_of(range)?, self.expression("loop by")?);
                let step = self.after("by", |reader| reader.expression("loop"))?;
                let range = Iteration::Range {
                    from,
                    to,
                    step,
                    is_reverse,
                };
                (range, Some(Type::Known(DataType::Int4)))
            } else {
                self.statement.1 = "FOR over SELECT rows";
                (
                    Iteration::Rows(Rows::Static(self.statement_of(range, 0..0)?)),
                    None,
                )
            }
        };
        let is_range = matches!(iteration, Iteration::Range { .. });
        if is_reverse && !is_range {
            return invalid("cannot specify REVERSE in query FOR loop");
        }
        let targets = match (own_type, &names[..]) {
            (Some(data_type), [name]) => {
                vec![whole(self.declare(&name.join("."), label, data_type))]
            }
            (Some(_), _) => {
                let kind = if is_range { "integer" } else { "cursor" };
                return invalid(format!(
                    "{kind} FOR loop must have only one target variable"
                ));
            }
            (None, [name]) if self.find(name).is_none() => {
                return invalid(
                    "loop variable of loop over rows must be a record variable or list of scalar variables",
                );
            }
            (None, _) => {
                let here = std::mem::replace(&mut self.at, first);
                let targets = self.list(Self::target)?;
                self.at = here;
                targets
            }
        };
        Ok((iteration, targets))
    }

    /// Parses the rest of an `EXIT` or `CONTINUE` statement, after the keyword.
    pub fn exit_statement(&mut self, is_exit: bool) -> ParseResult<()> {
        let label = (!self.sees_any("; when"))
            .then(|| self.folded_name())
            .transpose()?;
        let found = self.regions.iter().rposition(|region| match &label {
            Some(label) => region.label.as_deref() == Some(label),
            None => region.next.is_some(),
        });
        let found = match (found, &label) {
            (Some(found), _) if is_exit || self.regions[found].next.is_some() => found,
            // The routine's name is the label of a block around all others.
            (None, Some(label)) if is_exit && label == self.signature.name => 0,
            (Some(_), Some(label)) => {
                return invalid(format!(
                    "block label \"{label}\" cannot be used in CONTINUE"
                ));
            }
            (_, Some(label)) => {
                return invalid(format!(
                    "there is no label \"{label}\" attached to any block or loop enclosing this statement"
                ));
            }
            (_, None) if is_exit => {
                return invalid("EXIT cannot be used outside a loop, unless it has a label");
            }
            (_, None) => return invalid("CONTINUE cannot be used outside a loop"),
        };
        let condition = self.after("when", |reader| reader.expression(";"))?;
        let test = condition.map(|condition| self.emit(Action::JumpUnless { condition, to: 0 }));
        match self.regions[found].next.filter(|_| !is_exit) {
            Some((to, height)) => drop(self.emit(Action::Jump { height, to })),
            None => {
                let jump = self.emit_jump(self.regions[found].height);
                self.regions[found].exits.push(jump);
            }
        }
        test.into_iter().for_each(|test| self.land(test));
        Ok(())
    }
}
