//! The options of COPY, checked as PostgreSQL checks them.

use nodedb_expr::catalog::ResultColumn;
use nodedb_sql::name;
use nodedb_sql::statement::copy::CopyValue;
use nodedb_types::delimited::{Dialect, Quoting};
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Collection, Failure, Result, SqlState};
use sqlparser::ast;

/// Whether the `COPY` data begins with a header row of column names, and how that row is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    None,
    /// The first row is a header, and is skipped without a check.
    Skipped,
    /// The first row is a header, and must match the column names.
    Matched,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The text or CSV dialect of the input. `None` means the binary format.
    pub dialect: Option<Dialect>,
    pub header: Header,
    pub encoding: Encoding,
    /// `FORCE_NULL` for each column of the statement: if set, a field that matches the NULL string is NULL even in quotes.
    pub force_null: Vec<bool>,
    /// `FORCE_NOT_NULL` for each column of the statement: if set, a field that matches the NULL string is read as text, not
    /// as NULL.
    pub force_not_null: Vec<bool>,
}

/// Options that CSV alone has.
const OF_CSV: [&str; 5] = [
    "quote",
    "escape",
    "force_quote",
    "force_not_null",
    "force_null",
];

/// Text format: characters that mean something behind a backslash.
const NO_DELIMITERS: &str = "\\.abcdefghijklmnopqrstuvwxyz0123456789";

impl Options {
    /// Parses and checks `given`, the options of a `COPY FROM`. `positions` says where each copied column is in the table.
    /// `client` is the session's client encoding.
    pub fn new(
        given: &[(String, CopyValue)],
        collection: &Collection,
        positions: &[usize],
        client: Encoding,
    ) -> Result<Options> {
        let dialect = dialect(given)?;
        let value = |wanted: &str| value(given, wanted);
        if value("force_quote").is_some() {
            return Err(only("COPY force quote only available using COPY TO"));
        }
        let columns = |name: &str| match value(name) {
            None => Ok(vec![false; positions.len()]),
            Some(CopyValue::Columns(columns)) => marked(name, columns, collection, positions),
            Some(_) => Err(invalid(format!(
                "argument to option \"{name}\" must be a list of column names"
            ))),
        };
        Ok(Options {
            header: header(value("header"))?,
            encoding: encoding(given, client)?,
            force_null: columns("force_null")?,
            force_not_null: columns("force_not_null")?,
            dialect,
        })
    }
}

/// The options of a `COPY … TO`.
#[derive(Clone)]
pub struct OutOptions {
    /// The text or CSV dialect of the output. `None` means the binary format.
    pub dialect: Option<Dialect>,
    pub has_header: bool,
    pub encoding: Encoding,
    /// For each output column, whether its values are always quoted.
    pub quoted: Vec<bool>,
}

impl OutOptions {
    pub fn new(
        given: &[(String, CopyValue)],
        columns: &[ResultColumn],
        client: Encoding,
    ) -> Result<OutOptions> {
        let dialect = dialect(given)?;
        for name in ["force_null", "force_not_null"] {
            if value(given, name).is_some() {
                let name = name.replace('_', " ");
                return Err(only(format!("COPY {name} only available using COPY FROM")));
            }
        }
        let has_header = match header(value(given, "header"))? {
            Header::None => false,
            Header::Skipped => true,
            Header::Matched => return Err(only("cannot use \"match\" with HEADER in COPY TO")),
        };
        let quoted = match value(given, "force_quote") {
            None => vec![false; columns.len()],
            Some(CopyValue::Text(all)) if all == "*" => vec![true; columns.len()],
            Some(CopyValue::Columns(named)) => {
                let names = named.iter().map(name::fold).collect::<Result<Vec<_>>>()?;
                let has = |name: &String| columns.iter().any(|column| column.name == *name);
                if let Some(unknown) = names.iter().find(|name| !has(name)) {
                    return Err(Failure::new(
                        SqlState::UndefinedColumn,
                        format!("column \"{unknown}\" does not exist"),
                    ));
                }
                columns.iter().map(|c| names.contains(&c.name)).collect()
            }
            Some(_) => {
                return Err(invalid(
                    "argument to option \"force_quote\" must be a list of column names",
                ));
            }
        };
        Ok(OutOptions {
            dialect,
            has_header,
            encoding: encoding(given, client)?,
            quoted,
        })
    }
}

fn value<'a>(given: &'a [(String, CopyValue)], wanted: &str) -> Option<&'a CopyValue> {
    let found = given.iter().find(|(name, _)| name == wanted);
    found.map(|(_, value)| value)
}

fn text<'a>(given: &'a [(String, CopyValue)], name: &str) -> Result<Option<&'a str>> {
    match value(given, name) {
        None => Ok(None),
        Some(CopyValue::Text(text)) => Ok(Some(text)),
        Some(_) => Err(syntax(format!("{name} requires a parameter"))),
    }
}

/// How the fields are written; `None` for the binary format.
fn dialect(given: &[(String, CopyValue)]) -> Result<Option<Dialect>> {
    check_names(given)?;
    let text = |name: &str| text(given, name);
    let is_csv = match text("format")? {
        None | Some("text") => false,
        Some("csv") => true,
        Some("binary") => return check_binary(given).map(|()| None),
        Some(other) => {
            return Err(invalid(format!("COPY format \"{other}\" not recognized")));
        }
    };
    let mut of_csv = OF_CSV.iter().filter(|name| value(given, name).is_some());
    if let Some(name) = of_csv.next()
        && !is_csv
    {
        let name = name.replace('_', " ");
        return Err(only(format!("COPY {name} available only in CSV mode")));
    }
    let mut dialect = if is_csv {
        Dialect::csv(b',')
    } else {
        Dialect::text()
    };
    if let Some(delimiter) = text("delimiter")? {
        dialect.delimiter = one_byte("delimiter", delimiter)?;
    }
    if let Some(null) = text("null")? {
        null.clone_into(&mut dialect.null);
    }
    if is_csv {
        let quote = text("quote")?.map_or(Ok(b'"'), |quote| one_byte("quote", quote))?;
        let escape = text("escape")?.map_or(Ok(quote), |escape| one_byte("escape", escape))?;
        dialect.quoting = Quoting::Csv { quote, escape };
    }
    check_dialect(&dialect)?;
    Ok(Some(dialect))
}

/// The binary format leaves nothing to choose.
fn check_binary(given: &[(String, CopyValue)]) -> Result<()> {
    for name in ["delimiter", "null"] {
        if value(given, name).is_some() {
            let name = name.to_uppercase();
            return Err(syntax(format!("cannot specify {name} in BINARY mode")));
        }
    }
    if header(value(given, "header"))? != Header::None {
        return Err(only("cannot specify HEADER in BINARY mode"));
    }
    match OF_CSV.iter().find(|name| value(given, name).is_some()) {
        Some(name) => Err(only(format!(
            "COPY {} available only in CSV mode",
            name.replace('_', " ")
        ))),
        None => Ok(()),
    }
}

fn syntax(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::SyntaxError, message)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn only(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::FeatureNotSupported, message)
}

fn check_names(given: &[(String, CopyValue)]) -> Result<()> {
    for (at, (name, _)) in given.iter().enumerate() {
        match name.as_str() {
            // Rows need no freezing here.
            "format" | "header" | "delimiter" | "null" | "encoding" | "freeze" => {}
            name if OF_CSV.contains(&name) => {}
            name => return Err(syntax(format!("option \"{name}\" not recognized"))),
        }
        if given[..at].iter().any(|(before, _)| before == name) {
            return Err(syntax("conflicting or redundant options"));
        }
    }
    Ok(())
}

fn one_byte(what: &str, text: &str) -> Result<u8> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        _ => Err(only(format!(
            "COPY {what} must be a single one-byte character"
        ))),
    }
}

fn check_dialect(dialect: &Dialect) -> Result<()> {
    let is_line_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    let null = dialect.null.as_bytes();
    if is_line_end(&dialect.delimiter) {
        return Err(invalid(
            "COPY delimiter cannot be newline or carriage return",
        ));
    }
    if null.iter().any(is_line_end) {
        return Err(invalid(
            "COPY null representation cannot use newline or carriage return",
        ));
    }
    match dialect.quoting {
        Quoting::Csv { quote, .. } if quote == dialect.delimiter => {
            return Err(invalid("COPY delimiter and quote must be different"));
        }
        Quoting::Csv { quote, .. } if null.contains(&quote) => {
            return Err(only(
                "CSV quote character must not appear in the NULL specification",
            ));
        }
        Quoting::Backslash if NO_DELIMITERS.as_bytes().contains(&dialect.delimiter) => {
            let delimiter = char::from(dialect.delimiter);
            return Err(invalid(format!("COPY delimiter cannot be \"{delimiter}\"")));
        }
        _ => {}
    }
    if null.contains(&dialect.delimiter) {
        Err(only(
            "COPY delimiter must not appear in the NULL specification",
        ))
    } else {
        Ok(())
    }
}

fn header(value: Option<&CopyValue>) -> Result<Header> {
    let text = match value {
        None => return Ok(Header::None),
        Some(CopyValue::None) => return Ok(Header::Skipped),
        Some(CopyValue::Text(text)) => text.to_lowercase(),
        Some(CopyValue::Columns(_)) => String::new(),
    };
    match text.as_str() {
        "true" | "on" | "1" => Ok(Header::Skipped),
        "false" | "off" | "0" => Ok(Header::None),
        "match" => Ok(Header::Matched),
        _ => Err(syntax("header requires a Boolean value or \"match\"")),
    }
}

/// The encoding that the option names, or the client's. The binary format always has the client's.
fn encoding(given: &[(String, CopyValue)], client: Encoding) -> Result<Encoding> {
    let Some(name) = text(given, "encoding")? else {
        return Ok(client);
    };
    match Encoding::from_name(name) {
        Some(_) if dialect(given)?.is_none() => Ok(client),
        Some(encoding) => Ok(encoding),
        None if Encoding::is_unsupported(name) => {
            Err(Failure::unsupported(format!("the encoding {name}"))
                .with_hint("Convert the data to UTF-8: iconv -t UTF-8."))
        }
        None => Err(invalid(
            "argument to option \"encoding\" must be a valid encoding name",
        )),
    }
}

/// Which of the statement's columns an option names.
fn marked(
    option: &str,
    named: &[ast::Ident],
    collection: &Collection,
    positions: &[usize],
) -> Result<Vec<bool>> {
    let mut marks = vec![false; positions.len()];
    for ident in named {
        let name = name::fold(ident)?;
        let position = position(collection, &name)?;
        let at = positions.iter().position(|p| *p == position);
        let at = at.ok_or_else(|| {
            Failure::new(
                SqlState::InvalidColumnReference,
                format!(
                    "{} column \"{name}\" not referenced by COPY",
                    option.to_uppercase()
                ),
            )
        })?;
        marks[at] = true;
    }
    Ok(marks)
}

/// Returns the position of the column `name` among the table's columns. Fails with 42703 if there is no such column.
pub fn position(collection: &Collection, name: &str) -> Result<usize> {
    collection.target_column(name).ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedColumn,
            format!(
                "column \"{name}\" of relation \"{}\" does not exist",
                collection.name
            ),
        )
    })
}
