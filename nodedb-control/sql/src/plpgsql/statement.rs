//! Lists of statements, and the statements that contain no others.

use nodedb_types::limits::STATEMENT_DEPTH_MAX;
use nodedb_types::notice::Level;
use nodedb_types::{Failure, SqlState};
use sqlparser::tokenizer::Token;

use super::reader::{Reader, is_token};
use super::{
    Access, Action, Diagnostic, IntoClause, Operand, Raise, RaiseOption, Returns, Rows, SqlId,
    sqlstates_of,
};
use crate::grammar::{Grammar, ParseResult, invalid, is_any};

type Rule = fn(&mut Reader<'_>) -> ParseResult<Action>;

/// The statements that are one step: their leading words, their name in a context, and what reads the rest.
#[rustfmt::skip]
const SIMPLE: &[(&str, &str, Rule)] = &[
    ("return", "RETURN", |reader| reader.return_statement()),
    ("raise", "RAISE", |reader| reader.raise()),
    ("perform", "PERFORM", |reader| reader.expression(";").map(Action::Perform)),
    ("execute", "EXECUTE", |reader| reader.execute()),
    ("assert", "ASSERT", |reader| reader.assert()),
    ("get", "GET DIAGNOSTICS", |reader| reader.diagnostics()),
    ("open", "OPEN", |reader| reader.open()),
    ("fetch", "FETCH", |reader| reader.fetch(false)),
    ("move", "MOVE", |reader| reader.fetch(true)),
    ("close", "CLOSE", |reader| reader.close()),
    ("commit", "COMMIT", |reader| Ok(reader.end_transaction(true))),
    ("rollback", "ROLLBACK", |reader| Ok(reader.end_transaction(false))),
    ("call", "CALL", |reader| reader.call()),
    ("do", "DO", |reader| reader.call()),
];

const RAISE_OPTIONS: &[(&str, RaiseOption)] = &[
    ("errcode", RaiseOption::Errcode),
    ("message", RaiseOption::Message),
    ("detail", RaiseOption::Detail),
    ("hint", RaiseOption::Hint),
    ("column", RaiseOption::Column),
    ("constraint", RaiseOption::Constraint),
    ("datatype", RaiseOption::Datatype),
    ("table", RaiseOption::Table),
    ("schema", RaiseOption::Schema),
];

#[rustfmt::skip]
const DIAGNOSTICS: &[(&str, Diagnostic)] = &[
    ("row_count", Diagnostic::RowCount),
    ("pg_context", Diagnostic::Context),
    ("pg_exception_context", Diagnostic::ExceptionContext),
    ("returned_sqlstate", Diagnostic::Field(RaiseOption::Errcode)),
    ("message_text", Diagnostic::Field(RaiseOption::Message)),
    ("pg_exception_detail", Diagnostic::Field(RaiseOption::Detail)),
    ("pg_exception_hint", Diagnostic::Field(RaiseOption::Hint)),
    ("column_name", Diagnostic::Field(RaiseOption::Column)),
    ("constraint_name", Diagnostic::Field(RaiseOption::Constraint)),
    ("pg_datatype_name", Diagnostic::Field(RaiseOption::Datatype)),
    ("table_name", Diagnostic::Field(RaiseOption::Table)),
    ("schema_name", Diagnostic::Field(RaiseOption::Schema)),
];

fn mismatch<T>(message: &str) -> ParseResult<T> {
    Err(Failure::new(SqlState::DatatypeMismatch, message).into())
}

/// The parts of a message around its `%`. `%%` is a percent sign.
fn format_parts(format: &str) -> Vec<String> {
    let (mut parts, mut part) = (Vec::new(), String::new());
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '%' && chars.next_if_eq(&'%').is_none() {
            parts.push(std::mem::take(&mut part))
        } else {
            part.push(c)
        }
    }
    parts.push(part);
    parts
}

impl Reader<'_> {
    /// Parses statements until a keyword that ends the list, such as `END` or `ELSE`.
    pub fn statements(&mut self) -> ParseResult<()> {
        self.nesting += 1;
        if self.nesting > STATEMENT_DEPTH_MAX {
            let message = "the routine is nested too deeply";
            return Err(Failure::new(SqlState::StatementTooComplex, message).into());
        }
        while self.sees_assignment() || !self.sees_any("end else elsif elseif when exception") {
            self.one_statement()?;
            self.need_any(";")?;
        }
        self.nesting -= 1;
        Ok(())
    }

    fn sees_assignment(&self) -> bool {
        matches!(self.ahead(0), Token::Word(_) | Token::Placeholder(_))
            && [":=", "=", "[", "."]
                .iter()
                .any(|symbol| is_token(self.ahead(1), symbol))
    }

    fn one_statement(&mut self) -> ParseResult<()> {
        let label = self.label()?;
        self.statement = (self.line(), "assignment");
        if self.sees_any("declare begin") {
            return self.block(label);
        }
        if self.sees_any("loop while for foreach") {
            return self.loop_statement(label);
        }
        if label.is_some() || !matches!(self.ahead(0), Token::Word(_) | Token::Placeholder(_)) {
            return self.unexpected("a statement");
        }
        let action = if self.sees_assignment() {
            self.assignment()?
        } else if let Some((_, what, rule)) = SIMPLE.iter().find(|(word, ..)| self.eat(word)) {
            self.statement.1 = what;
            rule(self)?
        } else if let Some(what) = ["IF", "CASE", "EXIT", "CONTINUE", "NULL"]
            .into_iter()
            .find(|word| self.eat(word))
        {
            self.statement.1 = what;
            return match what {
                "IF" => self.if_statement(),
                "CASE" => self.case_statement(),
                "NULL" => Ok(()),
                _ => self.exit_statement(what == "EXIT"),
            };
        } else {
            self.statement.1 = "SQL statement";
            self.sql_statement()?
        };
        self.emit(action);
        Ok(())
    }

    fn assignment(&mut self) -> ParseResult<Action> {
        let mut target = self.target()?;
        while !self.eat_any(":= =") {
            if self.eat(".") {
                target.path.push(Access::Field(self.folded_name()?));
                continue;
            }
            self.need_any("[")?;
            let from = (!self.sees_any(":"))
                .then(|| self.expression("] :"))
                .transpose()?;
            target.path.push(match (from, self.eat_any(":")) {
                (Some(position), false) => Access::Element(position),
                _ => Access::Slice(
                    from,
                    (!self.sees_any("]"))
                        .then(|| self.expression("]"))
                        .transpose()?,
                ),
            });
            self.need_any("]")?;
        }
        Ok(Action::Assign(target, self.expression(";")?))
    }

    /// What follows `INTO`.
    fn targets_clause(&mut self) -> ParseResult<IntoClause> {
        let is_strict = self.eat("strict");
        let targets = self.list(Self::target)?;
        Ok(IntoClause { targets, is_strict })
    }

    /// A statement of SQL, without its `INTO` clause.
    fn sql_statement(&mut self) -> ParseResult<Action> {
        let (from, mut into, mut clause) = (self.at, None, None);
        // The body of a routine in SQL has semicolons between `BEGIN ATOMIC` and `END`.
        let (mut parentheses, mut blocks) = (0usize, 0usize);
        while !self.sees_any(";") || parentheses > 0 || blocks > 0 {
            let is_target =
                self.at > from && is_any(&self.tokens[self.at - 1].token, "insert merge as");
            match self.ahead(0) {
                Token::EOF => {
                    return Err(self.syntax("unexpected end of function definition").into());
                }
                Token::LParen => parentheses += 1,
                Token::RParen => parentheses = parentheses.saturating_sub(1),
                _ if self.sees("begin atomic") || (blocks > 0 && self.sees("case")) => blocks += 1,
                _ if self.sees("end") => blocks = blocks.saturating_sub(1),
                _ if self.sees("into") && !is_target && blocks == 0 => {
                    if into.is_some() {
                        return Err(self.syntax("INTO specified more than once").into());
                    }
                    let start = self.at;
                    self.skip();
                    into = Some(self.targets_clause()?);
                    clause = Some(start..self.at);
                    continue;
                }
                _ => {}
            }
            self.skip();
        }
        let clause = clause.unwrap_or(self.at..self.at);
        let statement = Rows::Static(self.statement_of(from..clause.start, clause.end..self.at)?);
        Ok(Action::Run { statement, into })
    }

    /// Parses what follows `EXECUTE` in PL/pgSQL: the expression that yields the SQL text, and optional `USING` arguments.
    /// Stops before the token `end`.
    pub fn dynamic(&mut self, end: &str) -> ParseResult<Rows> {
        let text = self.expression(&[end, "using"].join(" "))?;
        Ok(Rows::Dynamic(text, self.using(end)?.unwrap_or_default()))
    }

    fn using(&mut self, ends: &str) -> ParseResult<Option<Vec<SqlId>>> {
        let ends = [ends, ","].join(" ");
        self.after("using", |reader| {
            reader.list(|reader| reader.expression(&ends))
        })
    }

    fn execute(&mut self) -> ParseResult<Action> {
        let text = self.expression("; into using")?;
        let mut into = self.after("into", Self::targets_clause)?;
        let arguments = self.using("; into using")?.unwrap_or_default();
        if into.is_none() {
            into = self.after("into", Self::targets_clause)?;
        }
        let statement = Rows::Dynamic(text, arguments);
        Ok(Action::Run { statement, into })
    }

    /// `CALL` or `DO`, after its first word.
    fn call(&mut self) -> ParseResult<Action> {
        let from = self.at - 1;
        let mut arguments = Vec::new();
        if self.statement.1 == "CALL" {
            self.dotted_name()?;
            self.need("(")?;
            while !self.sees(")") {
                if *self.ahead(1) == Token::RArrow {
                    self.at += 2;
                }
                arguments.push(self.only_variable(", )"));
                self.until(") ,")?;
                self.eat(",");
            }
        }
        self.at = from;
        Ok(Action::Call(self.query(";")?, arguments))
    }

    fn end_transaction(&mut self, commits: bool) -> Action {
        let chain = self.eat("and chain");
        self.eat("and no chain");
        Action::EndTransaction { commits, chain }
    }

    fn assert(&mut self) -> ParseResult<Action> {
        let condition = self.expression("; ,")?;
        let message = self.after(",", |reader| reader.expression(";"))?;
        Ok(Action::Assert(condition, message))
    }

    fn operand(&mut self) -> ParseResult<Operand> {
        let from = self.at;
        match self.only_variable(";") {
            Some(target) if target.path.is_empty() => Ok(Operand::Variable(target.slot)),
            _ => {
                self.at = from;
                self.expression(";").map(Operand::Expression)
            }
        }
    }

    fn return_statement(&mut self) -> ParseResult<Action> {
        let (returns, has_outputs) = (self.signature.returns, self.signature.has_outputs);
        // A variable may have the name of these words.
        let is_variable = |reader: &Self, word: &str| reader.find(&[word.to_owned()]).is_some();
        for (word, what) in [("next", "RETURN NEXT"), ("query", "RETURN QUERY")] {
            if (returns != Returns::Set && is_variable(self, word)) || !self.eat(word) {
                continue;
            }
            self.statement.1 = what;
            return match word {
                _ if returns != Returns::Set => {
                    mismatch(&format!("cannot use {what} in a non-SETOF function"))
                }
                "query" if self.eat("execute") => self.dynamic(";").map(Action::ReturnQuery),
                "query" => Ok(Action::ReturnQuery(Rows::Static(self.query(";")?))),
                _ if !has_outputs => Ok(Action::ReturnNext(Some(self.operand()?))),
                _ if self.sees_any(";") => Ok(Action::ReturnNext(None)),
                _ => {
                    mismatch("RETURN NEXT cannot have a parameter in function with OUT parameters")
                }
            };
        }
        match returns {
            Returns::Value | Returns::Trigger if !has_outputs => {
                Ok(Action::Return(Some(self.operand()?)))
            }
            _ if self.sees_any(";") => Ok(Action::Return(None)),
            Returns::Procedure => invalid("RETURN cannot have a parameter in a procedure"),
            Returns::Void => mismatch("RETURN cannot have a parameter in function returning void"),
            Returns::Set => {
                let message = "RETURN cannot have a parameter in function returning set";
                let failure = Failure::new(SqlState::DatatypeMismatch, message);
                Err(failure.with_hint("Use RETURN NEXT or RETURN QUERY.").into())
            }
            _ => mismatch("RETURN cannot have a parameter in function with OUT parameters"),
        }
    }

    fn raise(&mut self) -> ParseResult<Action> {
        if self.sees_any(";") {
            return Ok(Action::Reraise);
        }
        let mut raise = Raise::default();
        if let Token::Word(word) = self.ahead(0) {
            raise.level = Level::named(&word.value);
        }
        if raise.level.is_some() || self.sees("exception") {
            self.skip();
        }
        if matches!(self.ahead(0), Token::SingleQuotedString(_)) {
            raise.format = format_parts(&self.string()?);
            while self.eat(",") {
                raise.arguments.push(self.expression("; , using")?);
            }
            if raise.arguments.len() + 1 != raise.format.len() {
                let amount = if raise.arguments.len() < raise.format.len() {
                    "few"
                } else {
                    "many"
                };
                return invalid(format!("too {amount} parameters specified for RAISE"));
            }
        } else if self.eat("sqlstate") {
            let code = self.sqlstate()?;
            raise.condition = Some((code.clone(), code));
        } else if !self.sees("using") {
            let name = self.folded_name()?;
            let code = sqlstates_of(&name)?[0].to_owned();
            raise.condition = Some((name, code));
        }
        let options = self.after("using", |reader| reader.list(Self::raise_option))?;
        raise.options = options.unwrap_or_default();
        Ok(Action::Raise(Box::new(raise)))
    }

    fn raise_option(&mut self) -> ParseResult<(RaiseOption, SqlId)> {
        let Some(option) = self.choose(RAISE_OPTIONS) else {
            return Err(self.syntax("unrecognized RAISE statement option").into());
        };
        self.need_any("= :=")?;
        Ok((option, self.expression("; ,")?))
    }

    /// What follows `GET`.
    fn diagnostics(&mut self) -> ParseResult<Action> {
        let is_stacked = self.choose(&[("stacked", true), ("current", false)]) == Some(true);
        if is_stacked {
            self.statement.1 = "GET STACKED DIAGNOSTICS";
        }
        self.need("diagnostics")?;
        let items = self.list(|reader| {
            let target = reader.target()?;
            reader.need_any("= :=")?;
            let Some((name, item)) = DIAGNOSTICS.iter().find(|(name, _)| reader.eat(name)) else {
                return Err(reader.syntax("unrecognized GET DIAGNOSTICS item").into());
            };
            if *item != Diagnostic::Context && is_stacked == (*item == Diagnostic::RowCount) {
                let (name, area) = (
                    name.to_uppercase(),
                    if is_stacked { "STACKED" } else { "CURRENT" },
                );
                return invalid(format!(
                    "diagnostics item {name} is not allowed in GET {area} DIAGNOSTICS"
                ));
            }
            Ok((target, *item))
        })?;
        Ok(Action::Diagnostics { is_stacked, items })
    }
}
