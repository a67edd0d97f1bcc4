//! A routine's outermost scope, blocks, declarations and exception handlers.

use std::sync::Arc;

use nodedb_types::datatype::table::refcursor::REFCURSOR;
use nodedb_types::{DataType, Failure, SqlState};
use sqlparser::ast::{Ident, ObjectName};

use super::reader::{Reader, Region, is_token};
use super::{
    Access, Action, BoundCursor, Handler, Handlers, INITIALIZATION, Returns, TRIGGER_VARIABLES,
    Target, Type, is_sqlstate, sqlstates_of,
};
use crate::grammar::{Grammar, ParseResult, invalid, is};
use crate::statement::table::data_type;

fn object_name(parts: &[String]) -> ObjectName {
    let parts = parts.iter().map(|part| Ident::with_quote('"', part));
    ObjectName::from(parts.collect::<Vec<_>>())
}

impl Reader<'_> {
    /// Parses the whole body of a PL/pgSQL routine.
    pub fn routine(&mut self) -> ParseResult<()> {
        self.declare_given();
        while self.eat_any("#") {
            self.option()?;
        }
        let label = self.label()?;
        self.block(label)?;
        self.eat_any(";");
        if !self.is_at_end() {
            return self.unexpected("the end");
        }
        let needs_value = matches!(self.signature.returns, Returns::Value | Returns::Trigger);
        self.statement = (0, "");
        self.emit(if needs_value && !self.signature.has_outputs {
            Action::MissingReturn
        } else {
            Action::Return(None)
        });
        Ok(())
    }

    /// Declares the variables that a call brings.
    fn declare_given(&mut self) {
        let signature = self.signature;
        let label: Arc<str> = signature.name.into();
        let label = Some(&label);
        for (at, name) in signature.parameters.iter().enumerate() {
            let slot = self.declare(&format!("${}", at + 1), label, Type::Given);
            if !name.is_empty() {
                self.body.variables[slot].name = (*name).into();
                self.add_name(name, label, slot);
            }
        }
        if signature.has_result_variable {
            self.declare("$0", label, Type::Given);
        }
        if signature.returns == Returns::Trigger {
            for name in TRIGGER_VARIABLES {
                self.declare(name, label, Type::Given);
            }
        }
        self.body.found = self.declare("found", label, Type::Known(DataType::Bool));
    }

    /// What follows a `#` before the outermost block.
    fn option(&mut self) -> ParseResult<()> {
        if self.eat("variable_conflict") {
            let mut words = ["error", "use_variable", "use_column"].into_iter();
            self.body.variable_conflict = words.find(|word| self.eat(word));
            return self
                .body
                .variable_conflict
                .map_or_else(|| self.unexpected("a rule"), |_| Ok(()));
        }
        if self.eat("print_strict_params") {
            self.body.print_strict_params = self.choose(&[("on", true), ("off", false)]);
            return self
                .body
                .print_strict_params
                .map_or_else(|| self.unexpected("ON"), |_| Ok(()));
        }
        // It only prints to PostgreSQL's log.
        self.need("option dump")
    }

    /// Parses an optional `<<label>>`, and returns the label.
    pub fn label(&mut self) -> ParseResult<Option<Arc<str>>> {
        if !self.eat_any("<<") {
            return Ok(None);
        }
        let label = self.folded_name()?;
        self.need_any(">>")?;
        Ok(Some(label.into()))
    }

    /// Parses the optional label after `END` or `END LOOP`. Fails if it differs from the opening `label`.
    pub fn end_label(&mut self, label: Option<&str>) -> ParseResult<()> {
        if self.sees_any(";") || self.is_at_end() {
            return Ok(());
        }
        match (self.folded_name()?, label) {
            (end, Some(label)) if end == label => Ok(()),
            (end, Some(label)) => invalid(format!(
                "end label \"{end}\" differs from block's label \"{label}\""
            )),
            (end, None) => invalid(format!("end label \"{end}\" specified for unlabeled block")),
        }
    }

    /// Parses a block: `[DECLARE …] BEGIN … [EXCEPTION …] END [label]`.
    pub fn block(&mut self, label: Option<Arc<str>>) -> ParseResult<()> {
        let (scope, height, first_name) = (self.scope, self.height, self.body.names.len());
        if self.eat("declare") {
            while !self.sees("begin") {
                if self.sees_any("<<") {
                    return invalid("block label must be placed before DECLARE, not after");
                }
                if !self.eat("declare") {
                    self.declaration(label.as_ref(), first_name)?;
                }
            }
        }
        self.statement = (self.line(), "statement block");
        self.need("begin")?;
        self.regions.push(Region {
            label: label.clone(),
            height,
            next: None,
            exits: Vec::new(),
        });
        // Whether the block has handlers is known at its end. Its place on the stack stays empty if it has none.
        let start = self.emit(Action::Try(Box::default()));
        self.height += 1;
        self.statements()?;
        let mut exits = Vec::new();
        if self.eat("exception") {
            let handlers = self.handlers(label.as_ref(), &mut exits)?;
            self.body.steps[start].action = Action::Try(Box::new(handlers));
        } else {
            self.remove_try(start, height);
        }
        self.need("end")?;
        self.end_label(label.as_deref())?;
        exits.extend(
            self.regions
                .pop()
                .into_iter()
                .flat_map(|region| region.exits),
        );
        exits.into_iter().for_each(|exit| self.land(exit));
        (self.scope, self.height) = (scope, height);
        Ok(())
    }

    /// Turns a block that has no handlers into plain steps, which are one lower on the stack.
    fn remove_try(&mut self, start: usize, outside: usize) {
        self.body.steps[start].action = Action::Jump {
            height: outside,
            to: start + 1,
        };
        for step in nodedb_types::budget::ticking(&mut self.body.steps[start..]) {
            if let Action::Jump { height, .. } = &mut step.action
                && *height > outside
            {
                *height -= 1;
            }
        }
    }

    /// `exits` gets the jumps to the end of the block.
    fn handlers(
        &mut self,
        label: Option<&Arc<str>>,
        exits: &mut Vec<usize>,
    ) -> ParseResult<Handlers> {
        let outside = self.height - 1;
        exits.push(self.emit_jump(outside));
        let [sqlstate, message] = ["sqlstate", "sqlerrm"].map(|name| {
            let slot = self.declare(name, label, Type::Known(DataType::Text(None)));
            self.body.variables[slot].is_constant = true;
            slot
        });
        let mut list = Vec::new();
        while list.is_empty() || self.sees("when") {
            self.need("when")?;
            let mut conditions = self.handled_conditions()?;
            while self.eat("or") {
                conditions.extend(self.handled_conditions()?);
            }
            self.need("then")?;
            let start = self.body.steps.len();
            list.push(Handler { conditions, start });
            self.statements()?;
            exits.push(self.emit_jump(outside));
        }
        Ok(Handlers {
            list,
            sqlstate,
            message,
        })
    }

    fn handled_conditions(&mut self) -> ParseResult<Vec<Option<String>>> {
        if self.eat("sqlstate") {
            return Ok(vec![Some(self.sqlstate()?)]);
        }
        Ok(match &*self.folded_name()? {
            "others" => vec![None],
            name => sqlstates_of(name)?
                .into_iter()
                .map(|code| Some(code.to_owned()))
                .collect(),
        })
    }

    /// Parses and validates the error code string after `SQLSTATE`.
    pub fn sqlstate(&mut self) -> ParseResult<String> {
        let code = self.string()?;
        if !is_sqlstate(&code) {
            self.at -= 1;
            return Err(self.syntax("invalid SQLSTATE code").into());
        }
        Ok(code)
    }

    /// The name of a new variable. `first_name`: the first one of its scope.
    fn new_name(&mut self, first_name: usize) -> ParseResult<String> {
        let name = self.folded_name()?;
        let own = std::iter::successors(self.scope, |at| self.body.names[*at].outer);
        let mut own = nodedb_types::budget::ticking(own).take_while(|at| *at >= first_name);
        let is_taken = own.any(|at| *self.body.names[at].name == *name);
        drop(own);
        if is_taken {
            self.at -= 1;
            return Err(self.syntax("duplicate declaration").into());
        }
        Ok(name)
    }

    fn declaration(&mut self, label: Option<&Arc<str>>, first_name: usize) -> ParseResult<()> {
        let line = self.line();
        self.statement = (line, INITIALIZATION);
        let name = self.new_name(first_name)?;
        if self.eat("alias for") {
            let parts = self.dotted_name()?;
            let Some(target) = self.find(&parts).filter(|target| target.path.is_empty()) else {
                let message = format!("variable \"{}\" does not exist", parts.join("."));
                return Err(Failure::new(SqlState::UndefinedObject, message).into());
            };
            self.add_name(&name, label, target.slot);
            return self.need_any(";");
        }
        let scrolls = self.choose(&[("no scroll", false), ("scroll", true)]);
        if scrolls.is_some() || self.sees("cursor") {
            return self.cursor_declaration(&name, label, scrolls);
        }
        let is_constant = self.eat("constant");
        let data_type = self.declared_type("; := = default not collate")?;
        let collation = self
            .eat("collate")
            .then(|| self.dotted_name())
            .transpose()?;
        let is_not_null = self.eat("not null");
        let default = self
            .eat_any(":= = default")
            .then(|| self.expression(";"))
            .transpose()?;
        if is_not_null && default.is_none() {
            let message = format!(
                "variable \"{name}\" must have a default value, since it's declared NOT NULL"
            );
            return Err(Failure::new(SqlState::NullValueNotAllowed, message).into());
        }
        self.body.declared.push(self.body.names.len());
        let slot = self.declare(&name, label, data_type);
        let variable = &mut self.body.variables[slot];
        (variable.line, variable.is_constant, variable.is_not_null) =
            (line, is_constant, is_not_null);
        variable.collation = collation.map(|parts| object_name(&parts));
        self.emit(Action::Initialize(slot, default));
        self.need_any(";")
    }

    /// `CURSOR [(parameters)] FOR query;`
    fn cursor_declaration(
        &mut self,
        name: &str,
        label: Option<&Arc<str>>,
        scrolls: Option<bool>,
    ) -> ParseResult<()> {
        self.need("cursor")?;
        let (scope, first_name) = (self.scope, self.body.names.len());
        let own: Arc<str> = name.into();
        let mut parameters = Vec::new();
        if self.sees("(") {
            parameters = self.in_parentheses(|reader| {
                reader.list(|reader| {
                    let name = reader.new_name(first_name)?;
                    let data_type = reader.declared_type(", )")?;
                    Ok(reader.declare(&name, Some(&own), data_type))
                })
            })?;
        }
        self.need_any("for is")?;
        let query = self.query(";")?;
        self.scope = scope;
        self.body.declared.push(self.body.names.len());
        let slot = self.declare(name, label, Type::Known(REFCURSOR));
        self.body.variables[slot].cursor = Some(BoundCursor {
            parameters,
            query,
            scrolls,
        });
        self.emit(Action::Initialize(slot, None));
        self.need_any(";")
    }

    /// A type that ends before one of `ends`.
    fn declared_type(&mut self, ends: &str) -> ParseResult<Type> {
        let range = self.until(ends)?;
        match &self.tokens[range.clone()] {
            [] => Err(self.syntax("missing data type declaration").into()),
            [only] if is(&only.token, "record") => Ok(Type::Record),
            [.., percent, _] if is_token(&percent.token, "%") => {
                self.at = range.start;
                self.copied_type()
            }
            tokens => Ok(Type::Named(self.read(tokens.to_vec(), data_type)?)),
        }
    }

    /// `name%TYPE` or `name%ROWTYPE`.
    fn copied_type(&mut self) -> ParseResult<Type> {
        let parts = self.dotted_name()?;
        self.need_any("%")?;
        if self.eat("rowtype") {
            return Ok(Type::RowOf(object_name(&parts)));
        }
        self.need("type")?;
        if let Some(Target { slot, path }) = self.find(&parts) {
            let has_fields = matches!(
                self.body.variables[slot].data_type,
                Type::RowOf(_) | Type::Given
            );
            match &path[..] {
                [] => return Ok(Type::OfVariable(slot, None)),
                [Access::Field(field)] if has_fields => {
                    return Ok(Type::OfVariable(slot, Some(field.clone())));
                }
                _ => {}
            }
        }
        match &parts[..] {
            [table @ .., column] if !table.is_empty() => {
                Ok(Type::OfColumn(object_name(table), column.clone()))
            }
            _ => invalid("syntax error at or near \"%\""),
        }
    }
}
