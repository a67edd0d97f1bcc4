//! `CREATE SEQUENCE` and `ALTER SEQUENCE`, and the options of both, which identity columns have too.
//!
//! sqlparser reads some of the options, in one order. Here they are read in any, as PostgreSQL does, and
//! [`Options::define`] applies them by the rules of its `init_params`.

use nodedb_types::sequence::{Position, Sequence};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::parse::words;

/// A statement about one sequence; `DROP SEQUENCE` is like any other DROP.
#[derive(Debug, Clone)]
pub struct SequenceStatement {
    pub name: ObjectName,
    pub options: Options,
    pub action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create {
        is_temporary: bool,
        if_not_exists: bool,
    },
    Alter {
        if_exists: bool,
    },
}

/// An option as it is written. Numbers are read when it is applied.
#[derive(Debug, Clone, PartialEq)]
pub enum SequenceOption {
    As(ast::DataType),
    Increment(String),
    /// `None`: the type's own bound.
    Min(Option<String>),
    Max(Option<String>),
    Start(String),
    /// `None`: with the start value.
    Restart(Option<String>),
    Cache(String),
    Cycle(bool),
    /// `None`: by no column.
    OwnedBy(Option<ObjectName>),
    /// `SEQUENCE NAME`, of an identity column.
    Name(ObjectName),
}

/// The options of one statement, each at most once.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Options(Vec<SequenceOption>);

/// Reads `CREATE SEQUENCE` or `ALTER SEQUENCE`; `None` when the statement is another one.
pub(crate) fn sequence(
    parser: &mut Parser,
) -> std::result::Result<Option<SequenceStatement>, ParserError> {
    let is_temporary = words(parser, &["create", "temporary", "sequence"])
        || words(parser, &["create", "temp", "sequence"]);
    let action = if is_temporary || words(parser, &["create", "sequence"]) {
        Action::Create {
            is_temporary,
            if_not_exists: words(parser, &["if", "not", "exists"]),
        }
    } else if words(parser, &["alter", "sequence"]) {
        Action::Alter {
            if_exists: words(parser, &["if", "exists"]),
        }
    } else {
        return Ok(None);
    };
    let name = parser.parse_object_name(false)?;
    let options = options(parser)?;
    if options.0.is_empty() && matches!(action, Action::Alter { .. }) {
        return parser.expected_ref("an option", parser.peek_token_ref());
    }
    Ok(Some(SequenceStatement {
        name,
        options,
        action,
    }))
}

/// Reads options up to the first word that is none.
pub(super) fn options(parser: &mut Parser) -> std::result::Result<Options, ParserError> {
    let mut options = Vec::new();
    while let Some(option) = option(parser)? {
        options.push(option);
    }
    Ok(Options(options))
}

fn option(parser: &mut Parser) -> std::result::Result<Option<SequenceOption>, ParserError> {
    use SequenceOption as O;
    let is_number = |parser: &Parser| {
        let token = &parser.peek_token_ref().token;
        matches!(token, Token::Number(..) | Token::Plus | Token::Minus)
    };
    Ok(Some(if words(parser, &["as"]) {
        O::As(parser.parse_data_type()?)
    } else if words(parser, &["increment"]) {
        words(parser, &["by"]);
        O::Increment(number(parser)?)
    } else if words(parser, &["no", "minvalue"]) {
        O::Min(None)
    } else if words(parser, &["minvalue"]) {
        O::Min(Some(number(parser)?))
    } else if words(parser, &["no", "maxvalue"]) {
        O::Max(None)
    } else if words(parser, &["maxvalue"]) {
        O::Max(Some(number(parser)?))
    } else if words(parser, &["start"]) {
        words(parser, &["with"]);
        O::Start(number(parser)?)
    } else if words(parser, &["restart"]) {
        let is_given = words(parser, &["with"]) || is_number(parser);
        O::Restart(is_given.then(|| number(parser)).transpose()?)
    } else if words(parser, &["cache"]) {
        O::Cache(number(parser)?)
    } else if words(parser, &["no", "cycle"]) {
        O::Cycle(false)
    } else if words(parser, &["cycle"]) {
        O::Cycle(true)
    } else if words(parser, &["owned", "by", "none"]) {
        O::OwnedBy(None)
    } else if words(parser, &["owned", "by"]) {
        O::OwnedBy(Some(parser.parse_object_name(false)?))
    } else if words(parser, &["sequence", "name"]) {
        O::Name(parser.parse_object_name(false)?)
    } else {
        return Ok(None);
    }))
}

fn number(parser: &mut Parser) -> std::result::Result<String, ParserError> {
    let sign = if parser.consume_token(&Token::Minus) {
        "-"
    } else {
        let _ = parser.consume_token(&Token::Plus);
        ""
    };
    match &parser.peek_token_ref().token {
        Token::Number(digits, _) => {
            let number = format!("{sign}{digits}");
            parser.next_token();
            Ok(number)
        }
        _ => parser.expected_ref("a number", parser.peek_token_ref()),
    }
}

/// Reads `GENERATED { ALWAYS | BY DEFAULT } AS IDENTITY [ ( options ) ]`; `None` when a column's option
/// is another one.
pub fn identity(parser: &mut Parser) -> std::result::Result<Option<(bool, Options)>, ParserError> {
    let always = words(parser, &["generated", "always", "as", "identity"]);
    if !always && !words(parser, &["generated", "by", "default", "as", "identity"]) {
        return Ok(None);
    }
    let mut all = Options::default();
    if parser.consume_token(&Token::LParen) {
        all = options(parser)?;
        parser.expect_token(&Token::RParen)?;
    }
    Ok(Some((always, all)))
}

fn int8(text: &str) -> Result<i64> {
    match text.parse() {
        Ok(number) => Ok(number),
        Err(_)
            if text
                .trim_start_matches('-')
                .bytes()
                .all(|b| b.is_ascii_digit()) =>
        {
            Err(Failure::new(
                SqlState::NumericOutOfRange,
                format!("value \"{text}\" is out of range for type bigint"),
            ))
        }
        Err(_) => Err(Failure::new(
            SqlState::InvalidTextRepresentation,
            format!("invalid input syntax for type bigint: \"{text}\""),
        )),
    }
}

fn wrong(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Least and greatest value of an integer type.
fn bounds(data_type: DataType) -> (i64, i64) {
    match data_type {
        DataType::Int2 => (i64::from(i16::MIN), i64::from(i16::MAX)),
        DataType::Int4 => (i64::from(i32::MIN), i64::from(i32::MAX)),
        _ => (i64::MIN, i64::MAX),
    }
}

impl Options {
    /// `SEQUENCE NAME`.
    pub fn name(&self) -> Option<&ObjectName> {
        self.0.iter().find_map(|option| match option {
            SequenceOption::Name(name) => Some(name),
            _ => None,
        })
    }

    /// `OWNED BY`.
    pub fn owned_by(&self) -> Option<Option<&ObjectName>> {
        self.0.iter().find_map(|option| match option {
            SequenceOption::OwnedBy(column) => Some(column.as_ref()),
            _ => None,
        })
    }

    fn check_once(&self) -> Result<()> {
        for (at, option) in self.0.iter().enumerate() {
            let kind = std::mem::discriminant(option);
            if self.0[..at]
                .iter()
                .any(|o| std::mem::discriminant(o) == kind)
            {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "conflicting or redundant options",
                ));
            }
        }
        Ok(())
    }

    /// Applies them to a sequence; gives the value that it restarts with, if it does. `position`: where
    /// it stands, `None` for a new one. `column`: the type of the identity column that it is for.
    pub fn define(
        &self,
        sequence: &mut Sequence,
        position: Option<Position>,
        column: Option<DataType>,
        data_type: impl Fn(&ast::DataType) -> Result<DataType>,
    ) -> Result<Option<i64>> {
        use SequenceOption as O;
        self.check_once()?;
        if column.is_none() && self.name().is_some() {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "invalid sequence option SEQUENCE NAME",
            ));
        }
        let is_new = position.is_none();
        let find = |kind: &dyn Fn(&O) -> bool| self.0.iter().find(|option| kind(option));
        // Bounds that were the type's follow it.
        let (mut resets_min, mut resets_max) = (is_new, is_new);
        let ascends_or = |reset: bool, increment: i64| reset && !is_new || increment > 0;
        let data_type = match (find(&|o| matches!(o, O::As(_))), column) {
            (Some(_), Some(_)) => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "conflicting or redundant options",
                ));
            }
            (Some(O::As(written)), None) => data_type(written)?,
            (_, column) => column.unwrap_or(sequence.data_type),
        };
        if !matches!(data_type, DataType::Int2 | DataType::Int4 | DataType::Int8) {
            let what = if column.is_some() {
                "identity column"
            } else {
                "sequence"
            };
            return Err(wrong(format!(
                "{what} type must be smallint, integer, or bigint"
            )));
        }
        if !is_new && data_type != sequence.data_type {
            let (min, max) = bounds(sequence.data_type);
            (resets_min, resets_max) = (sequence.min == min, sequence.max == max);
        }
        sequence.data_type = data_type;
        let (least, greatest) = bounds(data_type);
        if let Some(O::Increment(by)) = find(&|o| matches!(o, O::Increment(_))) {
            sequence.increment = int8(by)?;
            if sequence.increment == 0 {
                return Err(wrong("INCREMENT must not be zero".to_owned()));
            }
        }
        if let Some(O::Cycle(is_cycle)) = find(&|o| matches!(o, O::Cycle(_))) {
            sequence.is_cycle = *is_cycle;
        }
        let increment = sequence.increment;
        let out_of_range = |what: &str, value: i64| {
            let name = data_type.name();
            wrong(format!(
                "{what} ({value}) is out of range for sequence data type {name}"
            ))
        };
        match find(&|o| matches!(o, O::Max(_))) {
            Some(O::Max(Some(max))) => sequence.max = int8(max)?,
            None if !resets_max => {}
            _ if ascends_or(resets_max, increment) => sequence.max = greatest,
            _ => sequence.max = -1,
        }
        if !(least..=greatest).contains(&sequence.max) {
            return Err(out_of_range("MAXVALUE", sequence.max));
        }
        match find(&|o| matches!(o, O::Min(_))) {
            Some(O::Min(Some(min))) => sequence.min = int8(min)?,
            None if !resets_min => {}
            _ if ascends_or(resets_min, -increment.signum()) => sequence.min = least,
            _ => sequence.min = 1,
        }
        if !(least..=greatest).contains(&sequence.min) {
            return Err(out_of_range("MINVALUE", sequence.min));
        }
        let (min, max) = (sequence.min, sequence.max);
        if min >= max {
            return Err(wrong(format!(
                "MINVALUE ({min}) must be less than MAXVALUE ({max})"
            )));
        }
        let within = |what: &str, value: i64| match value {
            value if value < min => Err(wrong(format!(
                "{what} value ({value}) cannot be less than MINVALUE ({min})"
            ))),
            value if value > max => Err(wrong(format!(
                "{what} value ({value}) cannot be greater than MAXVALUE ({max})"
            ))),
            _ => Ok(()),
        };
        match find(&|o| matches!(o, O::Start(_))) {
            Some(O::Start(start)) => sequence.start = int8(start)?,
            _ if is_new => sequence.start = if increment > 0 { min } else { max },
            _ => {}
        }
        within("START", sequence.start)?;
        let restart = match find(&|o| matches!(o, O::Restart(_))) {
            Some(O::Restart(Some(value))) => Some(int8(value)?),
            Some(_) => Some(sequence.start),
            None => is_new.then_some(sequence.start),
        };
        let stands = restart.or(position.map(|p| p.last_value));
        stands.map_or(Ok(()), |value| within("RESTART", value))?;
        if let Some(O::Cache(cache)) = find(&|o| matches!(o, O::Cache(_))) {
            sequence.cache = int8(cache)?;
            if sequence.cache <= 0 {
                let cache = sequence.cache;
                return Err(wrong(format!("CACHE ({cache}) must be greater than zero")));
            }
        }
        Ok(restart)
    }
}

/// Puts `OVERRIDING { SYSTEM | USER } VALUE`, which the parser does not know, into the list of columns.
pub(crate) fn overriding(
    mut tokens: Vec<sqlparser::tokenizer::TokenWithSpan>,
) -> Vec<sqlparser::tokenizer::TokenWithSpan> {
    use crate::extension::{OVERRIDING_SYSTEM, OVERRIDING_USER};
    use crate::spelling::is_word;
    use sqlparser::tokenizer::{TokenWithSpan, Word};
    if !tokens.iter().any(|t| is_word(&t.token, "overriding")) {
        return tokens;
    }
    let places: Vec<usize> = (0..tokens.len())
        .filter(|&i| !matches!(tokens[i].token, Token::Whitespace(_)))
        .collect();
    // From behind, so that the places before stay.
    for at in (1..places.len()).rev() {
        let word = |n: usize, text: &str| {
            let token = places.get(at + n).map(|&i| &tokens[i].token);
            token.is_some_and(|token| is_word(token, text))
        };
        let clause = match () {
            () if !word(0, "overriding") || !word(2, "value") => continue,
            () if word(1, "system") => OVERRIDING_SYSTEM,
            () if word(1, "user") => OVERRIDING_USER,
            () => continue,
        };
        let span = tokens[places[at]].span;
        let marker = Token::Word(Word {
            value: clause.to_owned(),
            quote_style: Some('"'),
            keyword: Keyword::NoKeyword,
        });
        tokens.drain(places[at]..=places[at + 2]);
        let before = places[at - 1];
        let has_columns = tokens[before].token == Token::RParen;
        let (place, first) = match has_columns {
            true => (before, Token::Comma),
            false => (before + 1, Token::LParen),
        };
        let mut new = vec![first, marker];
        if !has_columns {
            new.push(Token::RParen);
        }
        let new = new.into_iter().map(|token| TokenWithSpan::new(token, span));
        tokens.splice(place..place, new);
    }
    tokens
}
