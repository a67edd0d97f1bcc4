//! `CREATE SEQUENCE` and `ALTER SEQUENCE`, and the options of both, which identity columns have too.
//!
//! The options may stand in any order. [`Options::define`] applies them as PostgreSQL does.

use nodedb_types::sequence::{Position, Sequence};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::alter_table::{self, RelationKind};
use super::table::Persistence;

use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer, Spaced, Words, clause, when};

/// A `CREATE SEQUENCE` or `ALTER SEQUENCE` statement. `DROP SEQUENCE` is parsed with the other `DROP` statements.
#[derive(Debug, Clone, PartialEq)]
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

/// One option of `CREATE SEQUENCE` or `ALTER SEQUENCE`, such as `INCREMENT BY 2`. Numbers are kept as unparsed text.
#[derive(Debug, Clone, PartialEq)]
pub enum SequenceOption {
    As(ast::DataType),
    Increment(String),
    /// `MINVALUE n`. `None` is `NO MINVALUE`, which selects the default bound.
    Min(Option<String>),
    Max(Option<String>),
    Start(String),
    /// `RESTART [WITH n]`. `None` restarts at the start value.
    Restart(Option<String>),
    Cache(String),
    Cycle(bool),
    /// `OWNED BY table.column`: the column that the sequence belongs to. `None` stands for `OWNED BY NONE`.
    OwnedBy(Option<ObjectName>),
    /// The `SEQUENCE NAME` option, which names the sequence of an identity column.
    Name(ObjectName),
}

/// The sequence options of one statement. Each option appears at most once.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Options(pub Vec<SequenceOption>);

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let is_temporary = super::table::persistence(parser)? == Persistence::Temporary;
    parser.need("sequence")?;
    let action = Action::Create {
        is_temporary,
        if_not_exists: parser.eat("if not exists"),
    };
    let (name, options) = (parser.qualified_name()?, options(parser)?);
    Ok(SchemaStatement::Sequence(SequenceStatement {
        name,
        options,
        action,
    })
    .into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter sequence")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.qualified_name()?);
    if ["rename to", "set", "owner to"]
        .iter()
        .any(|words| parser.sees(words))
    {
        return alter_table::operations(parser, RelationKind::Sequence, (name, false), if_exists);
    }
    let (options, action) = (options(parser)?, Action::Alter { if_exists });
    if options.0.is_empty() {
        return parser.unexpected("an option");
    }
    Ok(SchemaStatement::Sequence(SequenceStatement {
        name,
        options,
        action,
    })
    .into())
}

/// Parses sequence options until the next word is not an option.
pub(super) fn options(parser: &mut Parser) -> ParseResult<Options> {
    let mut options = Vec::new();
    loop {
        match option(parser)? {
            Some(option) => options.push(option),
            // `pg_dump` writes these for identity columns. Every sequence is logged here.
            None if parser.eat("logged") || parser.eat("unlogged") => {}
            None => return Ok(Options(options)),
        }
    }
}

pub(super) fn option(parser: &mut Parser) -> ParseResult<Option<SequenceOption>> {
    use SequenceOption as O;
    let is_number = |parser: &Parser| {
        let token = &parser.peek_token_ref().token;
        matches!(token, Token::Number(..) | Token::Plus | Token::Minus)
    };
    Ok(Some(if parser.eat("as") {
        O::As(parser.parse_data_type()?)
    } else if parser.eat("increment") {
        parser.eat("by");
        O::Increment(number(parser)?)
    } else if parser.eat("no minvalue") {
        O::Min(None)
    } else if parser.eat("minvalue") {
        O::Min(Some(number(parser)?))
    } else if parser.eat("no maxvalue") {
        O::Max(None)
    } else if parser.eat("maxvalue") {
        O::Max(Some(number(parser)?))
    } else if parser.eat("start") {
        parser.eat("with");
        O::Start(number(parser)?)
    } else if parser.eat("restart") {
        let is_given = parser.eat("with") || is_number(parser);
        O::Restart(is_given.then(|| number(parser)).transpose()?)
    } else if parser.eat("cache") {
        O::Cache(number(parser)?)
    } else if parser.eat("no cycle") {
        O::Cycle(false)
    } else if parser.eat("cycle") {
        O::Cycle(true)
    } else if parser.eat("owned by none") {
        O::OwnedBy(None)
    } else if parser.eat("owned by") {
        O::OwnedBy(Some(parser.qualified_name()?))
    } else if parser.eat("sequence name") {
        O::Name(parser.qualified_name()?)
    } else {
        return Ok(None);
    }))
}

fn number(parser: &mut Parser) -> ParseResult<String> {
    parser
        .number()
        .map_or_else(|| parser.unexpected("a number"), Ok)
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
    /// Returns the name in the `SEQUENCE NAME` option, if it is given.
    pub fn name(&self) -> Option<&ObjectName> {
        self.0.iter().find_map(|option| match option {
            SequenceOption::Name(name) => Some(name),
            _ => None,
        })
    }

    /// Returns the column in the `OWNED BY` option, if it is given. `Some(None)` is `OWNED BY NONE`.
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

    /// Validates these options and writes them into `sequence`: its type, increment, bounds and so on. Returns the value to
    /// restart at, if the sequence restarts.
    ///
    /// `position` is how far the sequence has advanced, or `None` if it is new. `column` is the type of the identity column
    /// that owns it, if any. `data_type` resolves the type name in the `AS` option.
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

impl Print for SequenceStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self.action {
            Action::Create {
                is_temporary,
                if_not_exists,
            } => {
                let condition = when(if_not_exists, "IF NOT EXISTS ");
                out.put((
                    "CREATE ",
                    when(is_temporary, "TEMPORARY "),
                    "SEQUENCE ",
                    condition,
                ));
            }
            Action::Alter { if_exists } => {
                out.put(("ALTER SEQUENCE ", when(if_exists, "IF EXISTS ")))
            }
        }
        out.put((&self.name, &self.options));
    }
}

/// With a blank before each.
impl Print for Options {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(Spaced(&self.0));
    }
}

impl Print for SequenceOption {
    fn print(&self, out: &mut Printer<'_>) {
        use SequenceOption as O;
        match self {
            O::As(data_type) => out.put(("AS ", data_type)),
            O::Increment(step) => out.put(("INCREMENT BY ", Words(step))),
            O::Min(Some(bound)) => out.put(("MINVALUE ", Words(bound))),
            O::Min(None) => out.put("NO MINVALUE"),
            O::Max(Some(bound)) => out.put(("MAXVALUE ", Words(bound))),
            O::Max(None) => out.put("NO MAXVALUE"),
            O::Start(value) => out.put(("START WITH ", Words(value))),
            O::Restart(value) => out.put(("RESTART", clause(" WITH ", &value.as_ref().map(Words)))),
            O::Cache(values) => out.put(("CACHE ", Words(values))),
            O::Cycle(is_cycle) => out.put((when(!is_cycle, "NO "), "CYCLE")),
            O::OwnedBy(column) => out.put(("OWNED BY ", column, when(column.is_none(), "NONE"))),
            O::Name(name) => out.put(("SEQUENCE NAME ", name)),
        }
    }
}
