//! The set-returning functions of text search. Each column is a function of its own, as [`set::record`] needs it.

use nodedb_types::datatype::table::regconfig::{Dictionary, REGCONFIG, REGDICTIONARY};
use nodedb_types::datatype::table::tsvector::{Document, Lexeme, Position, TSVECTOR, WEIGHTS};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::function::array::TEXTS;
use crate::function::set::{self, SetFunction, set};
use crate::function::{TEXT_TYPE as T, arguments, wrong_arguments};
use crate::text_search::configuration::Configuration;
use crate::text_search::dictionary::lexemes;
use crate::text_search::parser::{KINDS, Kind, tokens};

const INT4: DataType = DataType::Int4;
const DEBUG: &[DataType] = &[REGCONFIG, T];
const DICTIONARIES: DataType = match REGDICTIONARY {
    DataType::Logical(of) => DataType::Array(Element::Logical(of)),
    _ => panic!("regdictionary is a logical type"),
};

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[SetFunction] = &[
    set("unnest.lexeme", &[TSVECTOR], T, |v| Ok(Document::of(&v[0])?.lexemes().map(|l| l.word.into()).collect())),
    set("unnest.positions", &[TSVECTOR], DataType::Array(Element::Int2), |v| of_positions(v, |p| p.at as i16)),
    set("unnest.weights", &[TSVECTOR], TEXTS, |v| of_positions(v, |p| WEIGHTS[usize::from(p.weight)].to_string())),
    set("ts_token_type.tokid", &[T], INT4, |v| kinds(v, |at| (at as i32 + 1).into())),
    set("ts_token_type.alias", &[T], T, |v| kinds(v, |at| KINDS[at].0.into())),
    set("ts_token_type.description", &[T], T, |v| kinds(v, |at| KINDS[at].1.into())),
    set("ts_parse.tokid", &[T, T], INT4, |v| parsed(v, |(kind, _)| (kind as i32 + 1).into())),
    set("ts_parse.token", &[T, T], T, |v| parsed(v, |(_, token)| token.into())),
    set("ts_debug.alias", DEBUG, T, |v| debug(v, |(kind, _), _| Ok(KINDS[kind as usize].0.into()))),
    set("ts_debug.description", DEBUG, T, |v| debug(v, |(kind, _), _| Ok(KINDS[kind as usize].1.into()))),
    set("ts_debug.token", DEBUG, T, |v| debug(v, |(_, token), _| Ok(token.into()))),
    set("ts_debug.dictionaries", DEBUG, DICTIONARIES, |v| debug(v, |_, own| dictionaries(own))),
    set("ts_debug.dictionary", DEBUG, REGDICTIONARY, |v| debug(v, |(_, token), all| Ok(recognized(all, token).map(|own| own.0.to_value()).into()))),
    set("ts_debug.lexemes", DEBUG, TEXTS, |v| debug(v, |(_, token), all| Ok(recognized(all, token).map(|own| own.1).into()))),
];

/// The columns of `unnest(tsvector)`.
pub const UNNEST: set::Columns = &[
    ("lexeme", "unnest.lexeme"),
    ("positions", "unnest.positions"),
    ("weights", "unnest.weights"),
];

pub(in crate::function) fn record(name: &str) -> Option<set::Columns> {
    Some(match name {
        "ts_token_type" => &[
            ("tokid", "ts_token_type.tokid"),
            ("alias", "ts_token_type.alias"),
            ("description", "ts_token_type.description"),
        ],
        "ts_parse" => &[("tokid", "ts_parse.tokid"), ("token", "ts_parse.token")],
        "ts_debug" => &[
            ("alias", "ts_debug.alias"),
            ("description", "ts_debug.description"),
            ("token", "ts_debug.token"),
            ("dictionaries", "ts_debug.dictionaries"),
            ("dictionary", "ts_debug.dictionary"),
            ("lexemes", "ts_debug.lexemes"),
        ],
        _ => return None,
    })
}

fn of_positions<T>(values: &[Value], part: fn(Position) -> T) -> Result<Vec<Value>>
where
    Value: From<Vec<T>>,
{
    let of_lexeme = |lexeme: Lexeme<'_>| match lexeme.positions().len() {
        0 => Value::Null,
        _ => Value::from(lexeme.positions().map(part).collect::<Vec<T>>()),
    };
    Ok(Document::of(&values[0])?.lexemes().map(of_lexeme).collect())
}

fn check_parser(values: &[Value]) -> Result<()> {
    match values {
        [Value::Text(name), ..] if ["default", "pg_catalog.default"].contains(&&**name) => Ok(()),
        [Value::Text(name), ..] => {
            let message = format!("text search parser \"{name}\" does not exist");
            Err(Failure::new(SqlState::UndefinedObject, message))
        }
        other => Err(wrong_arguments(other)),
    }
}

fn kinds(values: &[Value], column: fn(usize) -> Value) -> Result<Vec<Value>> {
    check_parser(values).map(|()| (0..KINDS.len()).map(column).collect())
}

fn parsed(values: &[Value], column: fn((Kind, &str)) -> Value) -> Result<Vec<Value>> {
    check_parser(values)?;
    arguments!(values, _, Value::Text(text) => Ok(tokens(text).map(column).collect()))
}

type DebugColumn = fn((Kind, &str), &[Dictionary]) -> Result<Value>;

fn debug(values: &[Value], column: DebugColumn) -> Result<Vec<Value>> {
    arguments!(values, configuration, Value::Text(text) => {
        let configuration = Configuration::of(configuration)?;
        tokens(text).map(|token| column(token, &Vec::from_iter(configuration.dictionaries(token.0)))).collect()
    })
}

/// The first of the dictionaries that recognizes a token, with its lexemes.
fn recognized(all: &[Dictionary], token: &str) -> Option<(Dictionary, Vec<String>)> {
    all.iter()
        .find_map(|own| Some((*own, lexemes(*own, token)?)))
}

fn dictionaries(all: &[Dictionary]) -> Result<Value> {
    let element = Element::of(REGDICTIONARY).ok_or_else(|| wrong_arguments(&[]))?;
    Array::new(
        element,
        &Vec::from_iter(all.iter().map(|own| own.to_value())),
    )
    .map(Value::Array)
}
