//! Statements about a session's state: `SET`, `RESET`, `SHOW`, `DISCARD`, and `SELECT set_config(…)`.

use sqlparser::ast::{self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, SelectItem};

use super::Statement;
use super::table::{option_name, phrase_of};
use crate::grammar::{Grammar, ParseResult, is, is_any};
use crate::name::{fold, lowered};
use crate::print::{Literal, Name, Print, Printer, when};
use nodedb_types::quote::quoted;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

/// A query that only changes settings, such as `SELECT set_config('a', 'b', false)`. Its select list may begin with
/// `current_setting` calls.
#[derive(Debug, Clone, PartialEq)]
pub struct SetConfig {
    /// The `SELECT set_config(…)` query as the client wrote it.
    pub query: Box<ast::Query>,
    /// The names of the query's result columns, one for each `current_setting` or `set_config` call.
    pub names: Vec<String>,
    /// How many `current_setting` calls precede the `set_config` calls in the select list.
    pub reads: usize,
    /// A helper query that evaluates the inputs of `SELECT set_config(…)` without changing any setting. Its columns are the
    /// results of the `current_setting` calls, then the name, value and `is_local` flag of each `set_config` call.
    pub arguments: ast::Statement,
}

/// Recognizes a query that consists only of `set_config` calls, optionally after `current_setting` calls. Returns `None`
/// for any other statement.
pub(crate) fn set_config(statement: &ast::Statement) -> Option<SetConfig> {
    let ast::Statement::Query(query) = statement else {
        return None;
    };
    let ast::SetExpr::Select(select) = &*query.body else {
        return None;
    };
    let items = select.projection.iter();
    let read = |item| call(item, "current_setting");
    let reads: Vec<Call<'_>> = items.clone().map_while(read).collect();
    let set = |item| call(item, "set_config").filter(|call| call.arguments.len() == 3);
    let calls = items.skip(reads.len()).map(set);
    let calls: Vec<Call<'_>> = calls.collect::<Option<_>>()?;
    if calls.is_empty() {
        return None;
    }
    if !crate::query::is_bare_select(query) {
        return None;
    }
    let mut values: Vec<Expr> = reads.iter().map(|read| read.whole.clone()).collect();
    for call in &calls {
        let types = [
            ast::DataType::Text,
            ast::DataType::Text,
            ast::DataType::Boolean,
        ];
        for (argument, data_type) in call.arguments.iter().zip(types) {
            values.push(Expr::Cast {
                kind: ast::CastKind::Cast,
                expr: Box::new(Expr::Nested(Box::new((*argument).clone()))),
                data_type,
                format: None,
            });
        }
    }
    let (mut arguments, mut select) = (query.clone(), select.clone());
    select.projection = values.into_iter().map(SelectItem::UnnamedExpr).collect();
    *arguments.body = ast::SetExpr::Select(select);
    Some(SetConfig {
        query: query.clone(),
        reads: reads.len(),
        names: reads
            .into_iter()
            .chain(calls)
            .map(|call| call.name)
            .collect(),
        arguments: ast::Statement::Query(arguments),
    })
}

struct Call<'a> {
    /// The column's name.
    name: String,
    whole: &'a Expr,
    arguments: Vec<&'a Expr>,
}

/// Reads an item as a call of this function of the catalog.
fn call<'a>(item: &'a SelectItem, of: &str) -> Option<Call<'a>> {
    let (name, whole) = match item {
        SelectItem::UnnamedExpr(expression) => (of.to_owned(), expression),
        SelectItem::ExprWithAlias { expr, alias } => (fold(alias).ok()?, expr),
        _ => return None,
    };
    let Expr::Function(function) = whole else {
        return None;
    };
    let called = function.name.to_string().to_ascii_lowercase();
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    if called.strip_prefix("pg_catalog.").unwrap_or(&called) != of {
        return None;
    }
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expression)) => Some(expression),
        _ => None,
    });
    Some(Call {
        name,
        whole,
        arguments: arguments.collect::<Option<_>>()?,
    })
}

#[derive(Debug, Clone, PartialEq)]
pub enum SettingStatement {
    /// `SET name = value`. `value` is `None` for `SET name = DEFAULT`. A list of values becomes one comma-separated string.
    Set {
        name: String,
        value: Option<String>,
        is_local: bool,
    },
    /// `SET TIME ZONE INTERVAL '…'`: sets the session's time zone to a fixed offset from UTC.
    SetZoneOffset {
        interval: String,
        is_local: bool,
    },
    /// `SET name FROM CURRENT`.
    SetFromCurrent {
        name: String,
        is_local: bool,
    },
    /// `RESET name`, or `RESET ALL` if `None`.
    Reset(Option<String>),
    Show(Option<String>),
    Discard(Discard),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discard {
    All,
    Plans,
    Sequences,
    Temporary,
}

const DISCARDS: [(&str, Discard); 5] = [
    ("DISCARD ALL", Discard::All),
    ("DISCARD PLANS", Discard::Plans),
    ("DISCARD SEQUENCES", Discard::Sequences),
    ("DISCARD TEMP", Discard::Temporary),
    ("DISCARD TEMPORARY", Discard::Temporary),
];

impl Discard {
    pub fn tag(self) -> &'static str {
        phrase_of(&DISCARDS, &self)
    }
}

impl From<SettingStatement> for Statement {
    fn from(statement: SettingStatement) -> Statement {
        Statement::Setting(Box::new(statement))
    }
}

/// The setting whose value is a list of names.
const SEARCH_PATH: &str = "search_path";

pub(super) fn set(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("set")?;
    let is_named = |parser: &Parser| is_any(parser.ahead(1), "= to .");
    let mut is_local = false;
    if !is_named(parser) && !parser.sees("session authorization") {
        is_local = parser.choose(&[("local", true), ("session", false)]) == Some(true);
    }
    // Settings with words of their own, and the word that means their default.
    let special = [
        ("time zone", ("timezone", "local")),
        ("names", ("client_encoding", "default")),
        ("xml option", ("xmloption", "default")),
        ("role", ("role", "none")),
        (
            "session authorization",
            ("session_authorization", "default"),
        ),
        ("schema", (SEARCH_PATH, "default")),
    ];
    let (name, default) = match (!is_named(parser))
        .then(|| parser.choose(&special))
        .flatten()
    {
        Some(("timezone", _)) if parser.eat("interval") => {
            if parser.sees("(") {
                // An offset has no fractions of a second.
                parser.parse_optional_precision()?;
            }
            let interval = parser.string()?;
            let _ = parser.eat("hour to minute") || parser.eat("hour");
            return Ok(SettingStatement::SetZoneOffset { interval, is_local }.into());
        }
        Some((name, default)) => (name.to_owned(), default),
        None => {
            let name = option_name(parser)?;
            if parser.eat("from current") {
                return Ok(SettingStatement::SetFromCurrent { name, is_local }.into());
            }
            if !parser.eat("=") {
                parser.need("to")?;
            }
            (name, "default")
        }
    };
    let is_omitted = parser.is_at_end() && is(&parser.get_current_token().token, "names");
    let value = if is_omitted || parser.eat("default") || parser.eat(default) {
        None
    } else {
        Some(
            parser
                .list(|parser| value(parser, name == SEARCH_PATH))?
                .join(", "),
        )
    };
    Ok(SettingStatement::Set {
        name,
        value,
        is_local,
    }
    .into())
}

/// Parses `UPDATE pg_settings SET setting = …`, if that comes next. As in PostgreSQL, it calls `set_config` for each row.
pub(super) fn update(parser: &mut Parser) -> ParseResult<Option<ast::Statement>> {
    if !parser.eat("update pg_settings set setting =")
        && !parser.eat("update pg_catalog . pg_settings set setting =")
    {
        return Ok(None);
    }
    let value = crate::build::Sql::expression(&parser.expr()?);
    let condition = parser.after("where", Grammar::expr)?;
    let condition = condition.map_or(crate::sql!("true"), |own| {
        crate::build::Sql::expression(&own)
    });
    let query = crate::sql!(
        "SELECT set_config(name, CAST({} AS text), false) FROM pg_catalog.pg_settings WHERE {}",
        value,
        condition
    );
    Ok(Some(query.tree()?))
}

/// `is_name`: the value is quoted where a list of names needs that.
fn value(parser: &mut Parser, is_name: bool) -> ParseResult<String> {
    let mut value = match parser.number() {
        Some(number) => number,
        None if matches!(parser.ahead(0), Token::Word(_)) => lowered(&parser.name()?),
        None => parser.string()?,
    };
    while parser.eat(".") {
        value = format!("{value}.{}", lowered(&parser.name()?));
    }
    Ok(if is_name { quoted(&value) } else { value })
}

/// The setting of `SHOW` or `RESET`; `None` for `ALL`.
pub(super) fn named(parser: &mut Parser) -> ParseResult<Option<String>> {
    let special = parser.choose(&[
        ("all", None),
        ("time zone", Some("timezone")),
        ("transaction isolation level", Some("transaction_isolation")),
        ("session authorization", Some("session_authorization")),
    ]);
    match special {
        Some(name) => Ok(name.map(str::to_owned)),
        None => option_name(parser).map(Some),
    }
}

pub(super) fn reset(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("reset")?;
    Ok(SettingStatement::Reset(named(parser)?).into())
}

pub(super) fn show(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("show")?;
    Ok(SettingStatement::Show(named(parser)?).into())
}

pub(super) fn discard(parser: &mut Parser) -> ParseResult<Statement> {
    let Some(what) = parser.choose(&DISCARDS) else {
        parser.skip();
        return parser.unexpected("ALL, PLANS, SEQUENCES or TEMP");
    };
    Ok(SettingStatement::Discard(what).into())
}

impl Print for SettingStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let set = |is_local: &bool| ("SET ", when(*is_local, "LOCAL "));
        let mut about = |verb, name: &Option<String>| {
            out.put((verb, name.as_deref().map(Name), when(name.is_none(), "ALL")));
        };
        match self {
            SettingStatement::Reset(name) => about("RESET ", name),
            SettingStatement::Show(name) => about("SHOW ", name),
            SettingStatement::Set {
                name,
                value,
                is_local,
            } => {
                out.put((set(is_local), Name(name), " TO "));
                match value {
                    None => out.put("DEFAULT"),
                    // `value` has quoted each of its names.
                    Some(names) if name == SEARCH_PATH => out.put(names.as_str()),
                    Some(value) => out.put(Literal(value)),
                }
            }
            SettingStatement::SetZoneOffset { interval, is_local } => {
                out.put((set(is_local), "TIME ZONE INTERVAL ", Literal(interval)));
            }
            SettingStatement::SetFromCurrent { name, is_local } => {
                out.put((set(is_local), Name(name), " FROM CURRENT"))
            }
            SettingStatement::Discard(what) => out.put(what.tag()),
        }
    }
}
