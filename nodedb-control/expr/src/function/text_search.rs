//! The functions and operators of text search.
//!
//! A form without a configuration is only a signature. The binder calls the full form with the session's
//! (`bind/setting.rs`).

pub mod rows;

use nodedb_types::datatype::table::identifier::oid_in;
use nodedb_types::datatype::table::json::{Fragment, JSON, from_written};
use nodedb_types::datatype::table::regconfig::{Dictionary, REGCONFIG, REGDICTIONARY};
use nodedb_types::datatype::table::tsquery::{self, Node, Operator, TSQUERY, Term};
use nodedb_types::datatype::table::tsvector::{self, Document, Lexeme, Position, TSVECTOR};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, json};

use super::{
    Argument, Function, INT4, JSONB, TEXT, TEXT_TYPE, TEXTS, arguments, array, row, stable,
    wrong_arguments,
};
use crate::text_search::configuration::{Configuration, find_in_list};
use crate::text_search::headline::{self, Options};
use crate::text_search::rank::{DEFAULT_WEIGHTS, Ranker};
use crate::text_search::{self as search, build, dictionary, matching, rewrite, unaccent};

const CONFIG: Argument = Argument::Is(REGCONFIG);
const DICTIONARY: Argument = Argument::Is(REGDICTIONARY);
const DOCUMENT: Argument = Argument::Is(TSVECTOR);
const QUERY: Argument = Argument::Is(TSQUERY);
const JSON_TEXT: Argument = Argument::Is(JSON);
const WEIGHTS: Argument = Argument::Is(DataType::Array(Element::Float4));
const B: DataType = DataType::Bool;
const F4: DataType = DataType::Float4;

pub const CURRENT_CONFIGURATION: &str = "get_current_ts_config";

/// The internal function that gives the text of `default_text_search_config`.
pub static CONFIGURATION_NAME: Function = stable(
    "configuration_name",
    &[],
    TEXT_TYPE,
    |_, e| e.session.text.configuration.clone().coerce(&TEXT_TYPE),
    "",
);

/// Like [`CONFIGURATION_NAME`], but ignores what the client has set.
pub static DEFAULT_CONFIGURATION_NAME: Function = stable(
    "default_configuration_name",
    &[],
    TEXT_TYPE,
    |_, e| {
        let settings = &e.session.end_user.default_text;
        settings.configuration.clone().coerce(&TEXT_TYPE)
    },
    "",
);

/// Like `get_current_ts_config()`, but ignores what the client has set.
pub static DEFAULT_CONFIGURATION: Function = stable(
    "default_configuration",
    &[],
    REGCONFIG,
    |_, e| built_in_default(&e.session.end_user.default_text.configuration),
    "",
);

/// The internal function that finds the encoded form of a configuration in a list. See [`search::configuration`].
pub static ENCODED_CONFIGURATION: Function = super::record::internal(
    "encoded_configuration",
    &[Argument::Any; 2],
    |values, _| arguments!(values, own, Value::Bytea(list) => Ok(Value::Bytea(find_in_list(oid_in(own).unwrap_or(0), list)))),
);

/// Whether the function `name` has a form with `count` arguments, of which the first is a configuration.
pub fn takes_configuration(name: &str, count: usize) -> bool {
    FUNCTIONS.iter().any(|own| {
        own.name == name
            && own.arguments.len() == count
            && matches!(own.arguments, [Argument::Is(REGCONFIG), ..])
    })
}

/// The value of `default_text_search_config`. Fails with 42704 unless that is a built-in configuration.
fn built_in_default(setting: &Value) -> Result<Value> {
    match setting {
        Value::Text(name) => nodedb_types::text::parse(name, &REGCONFIG),
        known => Ok(known.clone()),
    }
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The text of a `json` or a `jsonb`.
fn json_text(value: &Value) -> Result<&str> {
    match value {
        Value::Jsonb(text) => Ok(text),
        other => Fragment::of(other).map(Fragment::text),
    }
}

fn to_tsvector(values: &[Value]) -> Result<Value> {
    let configuration = Configuration::of(&values[0])?;
    match &values[1..] {
        [Value::Text(text)] => build::document(configuration, [text]),
        [document, filter @ ..] => {
            let filter = filter.first().map_or(Ok("\"string\""), json_text)?;
            build::document(
                configuration,
                search::json::texts(json_text(document)?, filter)?,
            )
        }
        [] => Err(wrong_arguments(values)),
    }
}

fn to_tsquery(values: &[Value], parse: fn(&str) -> Result<Option<Node>>) -> Result<Value> {
    arguments!(values, configuration, Value::Text(text) => {
        tsquery::from_node(build::normalized(Configuration::of(configuration)?, parse(text)?)?.as_ref())
    })
}

fn of_words(values: &[Value], is_phrase: bool) -> Result<Value> {
    arguments!(values, configuration, Value::Text(text) => {
        let query = build::words(Configuration::of(configuration)?, &Term::new(text.clone()), is_phrase)?;
        tsquery::from_node(query.as_ref())
    })
}

fn matches(document: &Value, query: &Value) -> Result<Value> {
    let document = Document::of(document)?;
    Ok(Node::of(query)?
        .is_some_and(|query| matching::matches(document, &query))
        .into())
}

/// The document with other positions for each lexeme, and without those that get `None`.
fn changed(
    document: &Value,
    change: impl Fn(Lexeme<'_>) -> Option<Vec<Position>>,
) -> Result<Value> {
    let lexemes = Document::of(document)?.lexemes();
    tsvector::from_lexemes(
        lexemes
            .filter_map(|lexeme| Some((lexeme.word, change(lexeme)?)))
            .collect(),
    )
}

fn concatenated(values: &[Value]) -> Result<Value> {
    let (first, second) = (Document::of(&values[0])?, Document::of(&values[1])?);
    let last = first
        .lexemes()
        .flat_map(Lexeme::positions)
        .map(|p| usize::from(p.at))
        .max();
    let all = [(first, 0), (second, last.unwrap_or(0))]
        .into_iter()
        .flat_map(|(document, by)| {
            let shifted = move |p: Position| Position::new(usize::from(p.at) + by, p.weight);
            document
                .lexemes()
                .map(move |own| (own.word, own.positions().map(shifted).collect()))
        });
    tsvector::from_lexemes(all.collect())
}

/// A text, or those of an array, in ascending order. NULLs are left out.
fn words(value: &Value) -> Result<Vec<String>> {
    let mut all: Vec<String> = match value {
        Value::Text(word) => vec![word.clone()],
        Value::Array(words) => super::json::path_steps(words)?
            .into_iter()
            .flatten()
            .collect(),
        other => return Err(wrong_arguments(std::slice::from_ref(other))),
    };
    all.sort_unstable();
    Ok(all)
}

fn is_among(words: &[String], lexeme: Lexeme<'_>) -> bool {
    words
        .binary_search_by(|word| word.as_str().cmp(lexeme.word))
        .is_ok()
}

/// The weight that a `"char"` stands for.
fn weight(value: &Value) -> Result<u8> {
    let Value::Text(text) = value else {
        return Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "weight array may not contain nulls",
        ));
    };
    let weight = text.chars().next().and_then(tsvector::weight_of);
    weight.ok_or_else(|| invalid(format!("unrecognized weight: \"{text}\"")))
}

fn set_weight(values: &[Value]) -> Result<Value> {
    let (weight, only) = (weight(&values[1])?, values.get(2).map(words).transpose()?);
    changed(&values[0], |lexeme| {
        let is_meant = only.as_ref().is_none_or(|words| is_among(words, lexeme));
        Some(
            lexeme
                .positions()
                .map(|p| {
                    if is_meant {
                        Position { weight, ..p }
                    } else {
                        p
                    }
                })
                .collect(),
        )
    })
}

fn delete(values: &[Value]) -> Result<Value> {
    let words = words(&values[1])?;
    changed(&values[0], |lexeme| {
        (!is_among(&words, lexeme)).then(|| lexeme.positions().collect())
    })
}

fn filter(values: &[Value]) -> Result<Value> {
    arguments!(values, document, Value::Array(weights) => {
        let bits = weights.items()?.iter().try_fold(0, |bits, w| weight(w).map(|w| bits | 1u8 << w))?;
        changed(document, |lexeme| {
            let kept: Vec<Position> = lexeme.positions().filter(|p| bits >> p.weight & 1 == 1).collect();
            (!kept.is_empty()).then_some(kept)
        })
    })
}

fn from_array(values: &[Value]) -> Result<Value> {
    let lexeme = |item| match item {
        Value::Text(word) if !word.is_empty() => Ok((word, Vec::new())),
        Value::Null => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "lexeme array may not contain nulls",
        )),
        _ => Err(Failure::new(
            SqlState::ZeroLengthCharacterString,
            "lexeme array may not contain empty strings",
        )),
    };
    arguments!(values, Value::Array(words) => {
        tsvector::from_lexemes(words.items()?.into_iter().map(lexeme).collect::<Result<_>>()?)
    })
}

fn joined(operator: Operator, values: &[Value]) -> Result<Value> {
    tsquery::from_node(Node::join(operator, Node::of(&values[0])?, Node::of(&values[1])?)?.as_ref())
}

fn phrase(values: &[Value]) -> Result<Value> {
    match values.get(2) {
        Some(Value::Int4(distance)) => joined(Operator::phrase((*distance).into())?, values),
        _ => joined(Operator::Phrase(1), values),
    }
}

fn mapped(query: &Value, change: impl Fn(Node) -> Result<Node>) -> Result<Value> {
    tsquery::from_node(Node::of(query)?.map(change).transpose()?.as_ref())
}

/// Whether a query has all the lexemes of another.
fn contains(whole: &Value, part: &Value) -> Result<Value> {
    let (whole, part) = (Node::of(whole)?, Node::of(part)?);
    let known: std::collections::HashSet<_> = whole
        .iter()
        .flat_map(Node::terms)
        .map(|term| &term.word)
        .collect();
    Ok(part
        .iter()
        .flat_map(Node::terms)
        .all(|term| known.contains(&term.word))
        .into())
}

fn query_tree(values: &[Value]) -> Result<Value> {
    let mut text = String::new();
    match Node::of(&values[0])?
        .as_ref()
        .map(rewrite::indexable)
        .transpose()?
    {
        Some(Some(part)) => part.print(&mut text),
        Some(None) => text.push('T'),
        None => {}
    }
    Ok(text.into())
}

fn rewritten(values: &[Value]) -> Result<Value> {
    let (Some(query), Some(target)) = (Node::of(&values[0])?, Node::of(&values[1])?) else {
        return Ok(values[0].clone());
    };
    tsquery::from_node(rewrite::rewrite(&query, &target, Node::of(&values[2])?.as_ref())?.as_ref())
}

fn rank(mut values: &[Value], is_of_covers: bool) -> Result<Value> {
    let mut weights = DEFAULT_WEIGHTS;
    if let [Value::Array(given), rest @ ..] = values {
        values = rest;
        if given.len() < weights.len() {
            return Err(Failure::new(
                SqlState::ArraySubscriptError,
                "array of weight is too short",
            ));
        }
        for (weight, given) in weights.iter_mut().zip(given.items()?) {
            match given {
                Value::Float4(given) if given > 1.0 => return Err(invalid("weight out of range")),
                Value::Float4(given) if given >= 0.0 => *weight = given,
                Value::Float4(_) => {}
                _ => {
                    return Err(Failure::new(
                        SqlState::NullValueNotAllowed,
                        "array of weight must not contain nulls",
                    ));
                }
            }
        }
    }
    let normalization = if let [_, _, Value::Int4(bits)] = values {
        *bits
    } else {
        0
    };
    let ranker = Ranker::new(Document::of(&values[0])?, weights, normalization);
    Ok(Value::Float4(match Node::of(&values[1])? {
        Some(query) if is_of_covers => ranker.cover_density(&query),
        Some(query) => ranker.rank(&query),
        None => 0.0,
    }))
}

fn headline(values: &[Value]) -> Result<Value> {
    let (configuration, query) = (Configuration::of(&values[0])?, Node::of(&values[2])?);
    let options = Options::parse(if let [_, _, _, Value::Text(options)] = values {
        options
    } else {
        ""
    })?;
    let of_text = |text: &str| headline::headline(configuration, text, query.as_ref(), &options);
    match &values[1] {
        Value::Text(text) => of_text(text).map(Value::Text),
        Value::Jsonb(text) => {
            json::canonical(&search::json::with_strings(text, of_text)?).map(Value::Jsonb)
        }
        document => from_written(search::json::with_strings(json_text(document)?, of_text)?),
    }
}

fn lexize(values: &[Value]) -> Result<Value> {
    arguments!(values, own, Value::Text(token) => {
        Ok(dictionary::lexemes(Dictionary::of(own)?, token).into())
    })
}

fn without_accents(values: &[Value]) -> Result<Value> {
    match values {
        [own, _] if Dictionary::of(own)? != Dictionary::Unaccent => {
            Err(Failure::unsupported("unaccent() with another dictionary"))
        }
        [.., Value::Text(text)] => Ok(unaccent::unaccent(text).into()),
        other => Err(wrong_arguments(other)),
    }
}

/// Declares a function overload that depends on a session setting. It has no implementation: the binder replaces it with
/// the overload that takes the setting as an argument.
pub(super) const fn with_setting(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    summary: &'static str,
) -> Function {
    stable(
        name,
        arguments,
        returns,
        |_, _| Err(Failure::internal("a call without its setting")),
        summary,
    )
}

const fn by_default(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
) -> Function {
    with_setting(
        name,
        arguments,
        returns,
        "the same with `default_text_search_config`",
    )
}

const HEADLINE: &str = "the best excerpts, with the matches marked";
const RANK: &str = "relevance by the frequency and the nearness of the matches";
const RANK_CD: &str = "relevance by cover density";
const FILTERED: &str = "the lexemes of the keys or values that a filter names";
const MATCHES: &str = "a document satisfies a query";

#[rustfmt::skip]
pub static FUNCTIONS: &[Function] = &[
    stable(CURRENT_CONFIGURATION, &[], REGCONFIG, |_, e| built_in_default(&e.session.text.configuration), "`default_text_search_config`"),
    row("to_tsvector", &[CONFIG, TEXT], TSVECTOR, to_tsvector, "the lexemes of a text, with their positions"),
    row("to_tsvector", &[CONFIG, JSONB], TSVECTOR, to_tsvector, "the lexemes of the strings of a document"),
    row("to_tsvector", &[CONFIG, JSON_TEXT], TSVECTOR, to_tsvector, "the lexemes of the strings of a document"),
    by_default("to_tsvector", &[TEXT], TSVECTOR),
    by_default("to_tsvector", &[JSONB], TSVECTOR),
    by_default("to_tsvector", &[JSON_TEXT], TSVECTOR),
    row("jsonb_to_tsvector", &[CONFIG, JSONB, JSONB], TSVECTOR, to_tsvector, FILTERED),
    by_default("jsonb_to_tsvector", &[JSONB, JSONB], TSVECTOR),
    row("json_to_tsvector", &[CONFIG, JSON_TEXT, JSONB], TSVECTOR, to_tsvector, FILTERED),
    by_default("json_to_tsvector", &[JSON_TEXT, JSONB], TSVECTOR),
    row("to_tsquery", &[CONFIG, TEXT], TSQUERY, |v| to_tsquery(v, tsquery::parse), "a query with operators, whose words become lexemes"),
    by_default("to_tsquery", &[TEXT], TSQUERY),
    row("plainto_tsquery", &[CONFIG, TEXT], TSQUERY, |v| of_words(v, false), "a query for all words of a text"),
    by_default("plainto_tsquery", &[TEXT], TSQUERY),
    row("phraseto_tsquery", &[CONFIG, TEXT], TSQUERY, |v| of_words(v, true), "a query for a phrase"),
    by_default("phraseto_tsquery", &[TEXT], TSQUERY),
    row("websearch_to_tsquery", &[CONFIG, TEXT], TSQUERY, |v| to_tsquery(v, build::parse_web), "a query from a search box"),
    by_default("websearch_to_tsquery", &[TEXT], TSQUERY),
    row("@@", &[DOCUMENT, QUERY], B, |v| matches(&v[0], &v[1]), MATCHES),
    row("@@", &[QUERY, DOCUMENT], B, |v| matches(&v[1], &v[0]), MATCHES),
    row("@@@", &[DOCUMENT, QUERY], B, |v| matches(&v[0], &v[1]), MATCHES),
    row("@@@", &[QUERY, DOCUMENT], B, |v| matches(&v[1], &v[0]), MATCHES),
    with_setting("@@", &[TEXT, QUERY], B, "`to_tsvector` of a text satisfies a query"),
    with_setting("@@", &[TEXT, TEXT], B, "a text has all words of another"),
    row("||", &[DOCUMENT, DOCUMENT], TSVECTOR, concatenated, "one document after another"),
    row("length", &[DOCUMENT], DataType::Int4, |v| Ok((Document::of(&v[0])?.count() as i32).into()), "the number of lexemes"),
    row("strip", &[DOCUMENT], TSVECTOR, |v| changed(&v[0], |_| Some(Vec::new())), "without positions and weights"),
    row("setweight", &[DOCUMENT, TEXT], TSVECTOR, set_weight, "with one weight for all positions"),
    row("setweight", &[DOCUMENT, TEXT, TEXTS], TSVECTOR, set_weight, "with one weight for some lexemes"),
    row("ts_delete", &[DOCUMENT, TEXT], TSVECTOR, delete, "without a lexeme"),
    row("ts_delete", &[DOCUMENT, TEXTS], TSVECTOR, delete, "without some lexemes"),
    row("ts_filter", &[DOCUMENT, TEXTS], TSVECTOR, filter, "only the positions with these weights"),
    row("array_to_tsvector", &[TEXTS], TSVECTOR, from_array, "a document of these lexemes"),
    row("tsvector_to_array", &[DOCUMENT], array::TEXTS, |v| Ok(Vec::from_iter(Document::of(&v[0])?.lexemes().map(|l| l.word)).into()), "the lexemes"),
    row("&&", &[QUERY, QUERY], TSQUERY, |v| joined(Operator::And, v), "both queries"),
    row("||", &[QUERY, QUERY], TSQUERY, |v| joined(Operator::Or, v), "either query"),
    row("!!", &[QUERY], TSQUERY, |v| mapped(&v[0], Node::negated), "the opposite query"),
    row("<->", &[QUERY, QUERY], TSQUERY, phrase, "one query directly before another"),
    row("tsquery_phrase", &[QUERY, QUERY], TSQUERY, phrase, "one query directly before another"),
    row("tsquery_phrase", &[QUERY, QUERY, INT4], TSQUERY, phrase, "one query so many positions before another"),
    row("@>", &[QUERY, QUERY], B, |v| contains(&v[0], &v[1]), "has all lexemes of another query"),
    row("<@", &[QUERY, QUERY], B, |v| contains(&v[1], &v[0]), "has only lexemes of another query"),
    row("numnode", &[QUERY], DataType::Int4, |v| Ok((Node::of(&v[0])?.iter().flat_map(Node::nodes).count() as i32).into()), "the number of lexemes and operators"),
    row("querytree", &[QUERY], TEXT_TYPE, query_tree, "the part of a query that an index can search for"),
    row("ts_rewrite", &[QUERY, QUERY, QUERY], TSQUERY, rewritten, "with a part replaced by another query"),
    row("tsquery_sorted", &[QUERY], TSQUERY, |v| mapped(&v[0], |query| rewrite::sorted(&query)), "with the operands of `&` and of \"or\" in a canonical order"),
    row("ts_rank", &[DOCUMENT, QUERY], F4, |v| rank(v, false), RANK),
    row("ts_rank", &[DOCUMENT, QUERY, INT4], F4, |v| rank(v, false), RANK),
    row("ts_rank", &[WEIGHTS, DOCUMENT, QUERY], F4, |v| rank(v, false), RANK),
    row("ts_rank", &[WEIGHTS, DOCUMENT, QUERY, INT4], F4, |v| rank(v, false), RANK),
    row("ts_rank_cd", &[DOCUMENT, QUERY], F4, |v| rank(v, true), RANK_CD),
    row("ts_rank_cd", &[DOCUMENT, QUERY, INT4], F4, |v| rank(v, true), RANK_CD),
    row("ts_rank_cd", &[WEIGHTS, DOCUMENT, QUERY], F4, |v| rank(v, true), RANK_CD),
    row("ts_rank_cd", &[WEIGHTS, DOCUMENT, QUERY, INT4], F4, |v| rank(v, true), RANK_CD),
    row("ts_headline", &[CONFIG, TEXT, QUERY], TEXT_TYPE, headline, HEADLINE),
    row("ts_headline", &[CONFIG, TEXT, QUERY, TEXT], TEXT_TYPE, headline, HEADLINE),
    row("ts_headline", &[CONFIG, JSONB, QUERY], DataType::Jsonb, headline, HEADLINE),
    row("ts_headline", &[CONFIG, JSONB, QUERY, TEXT], DataType::Jsonb, headline, HEADLINE),
    row("ts_headline", &[CONFIG, JSON_TEXT, QUERY], JSON, headline, HEADLINE),
    row("ts_headline", &[CONFIG, JSON_TEXT, QUERY, TEXT], JSON, headline, HEADLINE),
    by_default("ts_headline", &[TEXT, QUERY], TEXT_TYPE),
    by_default("ts_headline", &[TEXT, QUERY, TEXT], TEXT_TYPE),
    by_default("ts_headline", &[JSONB, QUERY], DataType::Jsonb),
    by_default("ts_headline", &[JSONB, QUERY, TEXT], DataType::Jsonb),
    by_default("ts_headline", &[JSON_TEXT, QUERY], JSON),
    by_default("ts_headline", &[JSON_TEXT, QUERY, TEXT], JSON),
    row("ts_lexize", &[DICTIONARY, TEXT], array::TEXTS, lexize, "what a dictionary makes of a word"),
    row("unaccent", &[TEXT], TEXT_TYPE, without_accents, "without accents"),
    row("unaccent", &[DICTIONARY, TEXT], TEXT_TYPE, without_accents, "without accents"),
];
