//! `CREATE`, `ALTER` and `DROP` of functions and procedures, and `CALL`.

use sqlparser::ast::{self, Expr, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::grant::{GrantStatement, Owned};
use super::setting::{self, SettingStatement};
use super::table::{data_type, option_name, phrase_of};
use super::{Statement, data, indirect};
use crate::build::Sql;
use crate::grammar::{Grammar, ParseResult, is, is_any, unsupported};
use crate::name::lowered;
use crate::print::{Literal, Name, Print, Printer, Spaced, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub enum RoutineStatement {
    Create(CreateRoutine),
    Alter(Signature, Alteration),
    Drop {
        routines: Vec<Signature>,
        if_exists: bool,
        cascade: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoutineKind {
    Function,
    Procedure,
    Aggregate,
    Operator,
    Cast,
    Rule,
}

impl RoutineKind {
    /// Whether a statement about routines of this kind can name one of the kind `other`. An aggregate is a function too.
    pub fn includes(self, other: RoutineKind) -> bool {
        self == other || (self, other) == (RoutineKind::Function, RoutineKind::Aggregate)
    }

    /// Whether statements never call such a routine by its name. See [`super::indirect`].
    pub fn is_indirect(self) -> bool {
        matches!(
            self,
            RoutineKind::Operator | RoutineKind::Cast | RoutineKind::Rule
        )
    }

    /// Returns a word such as `function`, for use in messages.
    pub fn name(self) -> &'static str {
        match self {
            RoutineKind::Function => "function",
            RoutineKind::Procedure => "procedure",
            RoutineKind::Aggregate => "aggregate",
            RoutineKind::Operator => "operator",
            RoutineKind::Cast => "cast",
            RoutineKind::Rule => "rule",
        }
    }
}

/// `None` stands for all kinds.
const KINDS: [(&str, Option<RoutineKind>); 7] = [
    ("CAST", Some(RoutineKind::Cast)),
    ("OPERATOR", Some(RoutineKind::Operator)),
    ("RULE", Some(RoutineKind::Rule)),
    ("AGGREGATE", Some(RoutineKind::Aggregate)),
    ("FUNCTION", Some(RoutineKind::Function)),
    ("PROCEDURE", Some(RoutineKind::Procedure)),
    ("ROUTINE", None),
];

/// A reference to an existing routine in a statement: its kind, its name and an optional parameter list.
#[derive(Debug, Clone, PartialEq)]
pub struct Signature {
    /// Whether the statement says `FUNCTION` or `PROCEDURE`. `None` if it says `ROUTINE`.
    pub kind: Option<RoutineKind>,
    pub name: ObjectName,
    /// The parameter list. `None` if it is omitted, in which case the routine's name must be unique.
    pub parameters: Option<Vec<ParameterDefinition>>,
}

impl Signature {
    pub(super) fn word(&self) -> &'static str {
        phrase_of(&KINDS, &self.kind)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateRoutine {
    pub or_replace: bool,
    pub kind: RoutineKind,
    pub name: ObjectName,
    pub parameters: Vec<ParameterDefinition>,
    pub returns: Option<Returns>,
    pub options: Vec<RoutineOption>,
    /// The body of the function or procedure, if it is written as `RETURN …` or `BEGIN ATOMIC … END`. A body written as
    /// `AS '…'` is in [`RoutineOption::As`] instead.
    pub body: Option<Body>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    In,
    Out,
    InOut,
    Variadic,
    /// The parameter is an output column that is declared in the function's `RETURNS TABLE (…)` clause.
    Table,
}

impl Mode {
    pub fn is_input(self) -> bool {
        matches!(self, Mode::In | Mode::InOut | Mode::Variadic)
    }

    pub fn is_output(self) -> bool {
        matches!(self, Mode::Out | Mode::InOut | Mode::Table)
    }
}

const MODES: [(&str, Mode); 5] = [
    ("INOUT", Mode::InOut),
    ("IN OUT", Mode::InOut),
    ("IN", Mode::In),
    ("OUT", Mode::Out),
    ("VARIADIC", Mode::Variadic),
];

#[derive(Debug, Clone, PartialEq)]
pub struct ParameterDefinition {
    /// The parameter's mode, such as `OUT`. `None` if no mode is written, which means `IN`.
    pub mode: Option<Mode>,
    pub name: Option<Ident>,
    pub type_name: TypeName,
    pub default: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TypeName {
    Plain(ast::DataType),
    /// The type of an existing column, written as `table.column%TYPE`.
    OfColumn(ObjectName),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Returns {
    One(TypeName),
    Set(TypeName),
    Table(Vec<ParameterDefinition>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    Return(Box<Expr>),
    /// A `BEGIN ATOMIC` body of queries and writes. A `RETURN` in it is stored as a `SELECT`.
    Atomic(Vec<ast::Statement>),
    /// The clauses of `CREATE AGGREGATE`.
    Aggregate(Box<super::aggregate::Clauses>),
    /// The clauses of an operator, a cast or a rule.
    Indirect(Box<indirect::Definition>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum RoutineOption {
    Language(String),
    As(Vec<String>),
    Flag(Flag),
    Cost(String),
    Rows(String),
    /// A configuration parameter that is set while the routine runs, and its value. `None` removes the setting from the
    /// routine.
    Set(String, Option<String>),
    SetFromCurrent(String),
    ResetAll,
}

/// A routine option that consists only of keywords, such as `IMMUTABLE` or `SECURITY DEFINER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Immutable,
    Stable,
    Volatile,
    Strict(bool),
    Leakproof(bool),
    SecurityDefiner(bool),
    Parallel(Parallel),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parallel {
    Unsafe,
    Restricted,
    Safe,
}

const FLAGS: [(&str, Flag); 15] = [
    ("IMMUTABLE", Flag::Immutable),
    ("STABLE", Flag::Stable),
    ("VOLATILE", Flag::Volatile),
    ("STRICT", Flag::Strict(true)),
    ("RETURNS NULL ON NULL INPUT", Flag::Strict(true)),
    ("CALLED ON NULL INPUT", Flag::Strict(false)),
    ("LEAKPROOF", Flag::Leakproof(true)),
    ("NOT LEAKPROOF", Flag::Leakproof(false)),
    ("SECURITY DEFINER", Flag::SecurityDefiner(true)),
    ("SECURITY INVOKER", Flag::SecurityDefiner(false)),
    ("EXTERNAL SECURITY DEFINER", Flag::SecurityDefiner(true)),
    ("EXTERNAL SECURITY INVOKER", Flag::SecurityDefiner(false)),
    ("PARALLEL UNSAFE", Flag::Parallel(Parallel::Unsafe)),
    ("PARALLEL RESTRICTED", Flag::Parallel(Parallel::Restricted)),
    ("PARALLEL SAFE", Flag::Parallel(Parallel::Safe)),
];

#[derive(Debug, Clone, PartialEq)]
pub enum Alteration {
    Options(Vec<RoutineOption>),
    Rename(Ident),
    SetSchema(Ident),
}

impl From<RoutineStatement> for Statement {
    fn from(statement: RoutineStatement) -> Statement {
        Statement::Routine(Box::new(statement))
    }
}

pub(super) fn call(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("call")?;
    let name = parser.qualified_name()?;
    if !parser.sees("(") {
        return parser.unexpected("(");
    }
    match parser.parse_function(name)? {
        Expr::Function(call) => Ok(Statement::Sql(Box::new(ast::Statement::Call(call)))),
        _ => parser.unexpected("a call"),
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let or_replace = parser.eat("or replace");
    let Some(kind) = kind(parser)? else {
        return parser.unexpected("FUNCTION or PROCEDURE");
    };
    let (name, parameters) = (parser.qualified_name()?, parameters(parser, true)?);
    let has_result = kind == RoutineKind::Function && !parser.sees("returns null on");
    let returns = if has_result {
        parser.after("returns", returns)?
    } else {
        None
    };
    Ok(RoutineStatement::Create(CreateRoutine {
        or_replace,
        kind,
        name,
        parameters,
        returns,
        options: options(parser, true)?,
        body: body(parser)?,
    })
    .into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter")?;
    let kind = kind(parser)?;
    let routine = signature(parser, kind)?;
    match kind {
        Some(RoutineKind::Rule) if !parser.sees("rename to") => return parser.unexpected("RENAME"),
        Some(RoutineKind::Operator) if !parser.sees("owner to") && !parser.sees("set schema") => {
            indirect::estimators(parser)?;
            return Ok(RoutineStatement::Alter(routine, Alteration::Options(Vec::new())).into());
        }
        _ => {}
    }
    parser.refuse(&["depends on extension", "no depends on extension"], "")?;
    if let Some(to) = parser.after("owner to", Grammar::name)? {
        let (object, if_exists) = (Owned::Routine(routine), false);
        return Ok(GrantStatement::Owner {
            object,
            to,
            if_exists,
        }
        .into());
    }
    let alteration = if parser.eat("rename to") {
        Alteration::Rename(parser.name()?)
    } else if parser.eat("set schema") {
        Alteration::SetSchema(parser.name()?)
    } else {
        let options = options(parser, false)?;
        if options.is_empty() || kind == Some(RoutineKind::Aggregate) {
            return parser.unexpected("an option");
        }
        parser.eat("restrict");
        Alteration::Options(options)
    };
    Ok(RoutineStatement::Alter(routine, alteration).into())
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop")?;
    let (kind, if_exists) = (kind(parser)?, parser.eat("if exists"));
    Ok(RoutineStatement::Drop {
        routines: parser.list(|parser| signature(parser, kind))?,
        if_exists,
        cascade: parser.cascade(),
    }
    .into())
}

/// Parses the keyword `FUNCTION`, `PROCEDURE` or `ROUTINE`. Returns `None` for `ROUTINE`.
pub(super) fn kind(parser: &mut Parser) -> ParseResult<Option<RoutineKind>> {
    match parser.choose(&KINDS) {
        Some(kind) => Ok(kind),
        None => parser.unexpected("FUNCTION or PROCEDURE"),
    }
}

pub(super) fn signature(parser: &mut Parser, kind: Option<RoutineKind>) -> ParseResult<Signature> {
    if let Some(kind) = kind.filter(|kind| kind.is_indirect()) {
        return indirect::signature(parser, kind);
    }
    let name = parser.qualified_name()?;
    let parameters = match kind {
        Some(RoutineKind::Aggregate) => {
            Some(super::aggregate::parameters(parser).map(|(all, _)| all))
        }
        _ => parser.sees("(").then(|| parameters(parser, false)),
    };
    Ok(Signature {
        kind,
        name,
        parameters: parameters.transpose()?,
    })
}

fn parameters(parser: &mut Parser, has_defaults: bool) -> ParseResult<Vec<ParameterDefinition>> {
    if parser.eat("( )") {
        return Ok(Vec::new());
    }
    parser.in_parentheses(|parser| parser.list(|parser| parameter(parser, has_defaults)))
}

/// `[mode] [name] [mode] type [DEFAULT value]`.
pub(super) fn parameter(
    parser: &mut Parser,
    has_default: bool,
) -> ParseResult<ParameterDefinition> {
    let mut mode = parser.choose(&MODES);
    // Only what follows tells a name from a type: `timestamp with time zone`, but `timestamp text`.
    let start = parser.index();
    let is_type = type_name(parser).is_ok() && is_any(parser.ahead(0), ", ) = default order");
    while parser.index() > start {
        parser.prev_token();
    }
    let name = (!is_type).then(|| parser.name()).transpose()?;
    mode = mode.or_else(|| parser.choose(&MODES));
    let type_name = type_name(parser)?;
    let has_value = has_default && (parser.eat("default") || parser.eat("="));
    Ok(ParameterDefinition {
        mode,
        name,
        type_name,
        default: has_value.then(|| parser.expr()).transpose()?,
    })
}

pub(super) fn type_name(parser: &mut Parser) -> ParseResult<TypeName> {
    let dots = (0..).take_while(|at| is(parser.ahead(2 * at + 1), "."));
    let after = 2 * dots.count() + 1;
    if *parser.ahead(after) != Token::Mod {
        return data_type(parser).map(TypeName::Plain);
    }
    let column = parser.qualified_name()?;
    parser.skip();
    parser.need("type")?;
    Ok(TypeName::OfColumn(column))
}

fn returns(parser: &mut Parser) -> ParseResult<Returns> {
    if parser.eat("setof") {
        return type_name(parser).map(Returns::Set);
    }
    if !parser.eat("table") {
        return type_name(parser).map(Returns::One);
    }
    let column = |parser: &mut Parser| {
        Ok(ParameterDefinition {
            mode: Some(Mode::Table),
            name: Some(parser.name()?),
            type_name: type_name(parser)?,
            default: None,
        })
    };
    let columns = parser.in_parentheses(|parser| parser.list(column))?;
    Ok(Returns::Table(columns))
}

/// `is_new`: the language and the body may be among them.
fn options(parser: &mut Parser, is_new: bool) -> ParseResult<Vec<RoutineOption>> {
    let number = |parser: &mut Parser| match parser.number() {
        Some(number) => Ok(number),
        None => parser.unexpected("a number"),
    };
    let mut all = Vec::new();
    loop {
        parser.refuse(&["window", "support", "transform"], " in a routine")?;
        all.push(if let Some(flag) = parser.choose(&FLAGS) {
            RoutineOption::Flag(flag)
        } else if is_new && parser.eat("language") {
            RoutineOption::Language(match parser.ahead(0) {
                Token::Word(_) => lowered(&parser.name()?),
                _ => parser.string()?,
            })
        } else if is_new && parser.eat("as") {
            RoutineOption::As(parser.list(Grammar::string)?)
        } else if parser.eat("cost") {
            RoutineOption::Cost(number(parser)?)
        } else if parser.eat("rows") {
            RoutineOption::Rows(number(parser)?)
        } else if parser.eat("reset") {
            setting::named(parser)?.map_or(RoutineOption::ResetAll, |name| {
                RoutineOption::Set(name, None)
            })
        } else if parser.sees("set") {
            set(parser)?
        } else {
            return Ok(all);
        });
    }
}

fn set(parser: &mut Parser) -> ParseResult<RoutineOption> {
    let dots = (1..).take_while(|at| is(parser.ahead(2 * at), "."));
    if is(parser.ahead(2 * dots.count() + 2), "from") {
        parser.skip();
        let name = option_name(parser)?;
        parser.need("from current")?;
        return Ok(RoutineOption::SetFromCurrent(name));
    }
    match &setting::set(parser)? {
        Statement::Setting(statement)
            if let SettingStatement::Set { name, value, .. } = &**statement =>
        {
            Ok(RoutineOption::Set(name.clone(), value.clone()))
        }
        _ => unsupported("this form of SET in a routine"),
    }
}

fn body(parser: &mut Parser) -> ParseResult<Option<Body>> {
    if parser.eat("return") {
        return Ok(Some(Body::Return(Box::new(parser.expr()?))));
    }
    if !parser.eat("begin atomic") {
        return Ok(None);
    }
    let mut statements = Vec::new();
    loop {
        while parser.consume_token(&Token::SemiColon) {}
        if parser.eat("end") {
            return Ok(Some(Body::Atomic(statements)));
        }
        statements.push(if parser.eat("return") {
            select(&parser.expr()?)?
        } else if is_any(
            parser.ahead(0),
            "select values with table ( insert update delete merge",
        ) {
            data::data(parser)?
        } else {
            let tag = super::find(parser)?.tag;
            return unsupported(format!("{tag} in an unquoted SQL function body"));
        });
        parser.expect_token(&Token::SemiColon)?;
    }
}

/// Builds the `SELECT` that is equivalent to `RETURN value` in a routine's body.
pub fn select(mut value: &Expr) -> nodedb_types::Result<ast::Statement> {
    // It gets parentheses, which must not pile up when a dump is loaded.
    while let Expr::Nested(inner) = value {
        value = inner;
    }
    crate::sql!("SELECT {}", Sql::expression(value)).tree()
}

impl Print for RoutineStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            RoutineStatement::Create(new) => {
                let kind = phrase_of(&KINDS, &Some(new.kind));
                out.put(("CREATE ", when(new.or_replace, "OR REPLACE "), kind));
                if let Some(Body::Indirect(definition)) = &new.body {
                    out.put(" ");
                    return indirect::put_definition(new, definition, out);
                }
                out.put((" ", &new.name, "(", &new.parameters, ")"));
                out.put((clause(" RETURNS ", &new.returns), Spaced(&new.options)));
                out.put(clause(" ", &new.body));
            }
            RoutineStatement::Alter(routine, alteration) => {
                out.put(("ALTER ", routine.word(), " ", routine));
                match alteration {
                    Alteration::Options(_) if routine.kind == Some(RoutineKind::Operator) => {
                        out.put(" SET (RESTRICT = NONE)")
                    }
                    Alteration::Options(options) => out.put(Spaced(options)),
                    Alteration::Rename(to) => out.put((" RENAME TO ", to)),
                    Alteration::SetSchema(to) => out.put((" SET SCHEMA ", to)),
                }
            }
            RoutineStatement::Drop {
                routines,
                if_exists,
                cascade,
            } => {
                out.put(("DROP ", routines.first().map(Signature::word)));
                out.put((when(*if_exists, " IF EXISTS"), " ", routines));
                out.put(when(*cascade, " CASCADE"));
            }
        }
    }
}

impl Print for Signature {
    fn print(&self, out: &mut Printer<'_>) {
        if let (Some(kind), Some(parameters)) = (self.kind, &self.parameters)
            && kind.is_indirect()
        {
            return indirect::put_signature((kind, &self.name), parameters, out);
        }
        let parameters = self.parameters.as_ref().map(|all| ("(", all, ")"));
        out.put((&self.name, parameters));
    }
}

impl Print for ParameterDefinition {
    fn print(&self, out: &mut Printer<'_>) {
        let mode = self.mode.filter(|mode| *mode != Mode::Table);
        out.put(mode.map(|mode| (phrase_of(&MODES, &mode), " ")));
        out.put((self.name.as_ref().map(|name| (name, " ")), &self.type_name));
        out.put(clause(" DEFAULT ", &self.default));
    }
}

impl Print for TypeName {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            TypeName::Plain(data_type) => out.put(data_type),
            TypeName::OfColumn(column) => out.put((column, "%TYPE")),
        }
    }
}

impl Print for Returns {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Returns::One(type_name) => out.put(type_name),
            Returns::Set(type_name) => out.put(("SETOF ", type_name)),
            Returns::Table(columns) => out.put(("TABLE (", columns, ")")),
        }
    }
}

impl Print for Body {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Body::Return(value) => out.put(("RETURN ", value)),
            Body::Aggregate(clauses) => out.put(&**clauses),
            // The statement prints these clauses around its signature.
            Body::Indirect(_) => {}
            Body::Atomic(statements) => {
                out.put("BEGIN ATOMIC ");
                statements.iter().for_each(|one| out.put((one, "; ")));
                out.put("END");
            }
        }
    }
}

impl Print for RoutineOption {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            RoutineOption::Language(name) => out.put(("LANGUAGE ", Name(name))),
            RoutineOption::As(parts) => {
                let parts: Vec<_> = parts.iter().map(|part| Literal(part)).collect();
                out.put(("AS ", parts));
            }
            RoutineOption::Flag(flag) => out.put(phrase_of(&FLAGS, flag)),
            RoutineOption::Cost(number) => out.put(("COST ", &**number)),
            RoutineOption::Rows(number) => out.put(("ROWS ", &**number)),
            RoutineOption::Set(name, value) => out.put(SettingStatement::Set {
                name: name.clone(),
                value: value.clone(),
                is_local: false,
            }),
            RoutineOption::SetFromCurrent(name) => {
                out.put("SET ");
                for (at, part) in name.split('.').enumerate() {
                    out.put((when(at > 0, "."), Name(part)));
                }
                out.put(" FROM CURRENT");
            }
            RoutineOption::ResetAll => out.put("RESET ALL"),
        }
    }
}
