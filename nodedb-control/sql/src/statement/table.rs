//! `CREATE TABLE`: columns, constraints and options.

use nodedb_types::schema::{AtCommit, Identity, ReferenceAction, ReferenceTiming};
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{self, Expr, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::index::{self, Element};
use super::partition::{self, PartitionBy, PartitionOf};
use super::schema::SchemaStatement;
use super::sequence;
use crate::grammar::{Grammar, ParseResult, invalid, is_any, unsupported};
use crate::name::fold;
use crate::print::Words;
use crate::print::{Literal, Name, Print, Printer, Spaced, clause, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateTable {
    pub name: ObjectName,
    /// Whether the statement is written as `CREATE COLLECTION` rather than `CREATE TABLE`.
    pub is_collection: bool,
    pub is_temporary: bool,
    pub is_unlogged: bool,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDefinition>,
    pub likes: Vec<Like>,
    pub constraints: Vec<Constraint>,
    pub options: Options,
    pub at_commit: Option<AtCommit>,
    /// The query of `CREATE TABLE … AS`. If it is set, the statement has no column definitions.
    pub query: Option<Box<ast::Query>>,
    /// The prepared statement and the arguments of `CREATE TABLE … AS EXECUTE`, which take the place of `query`.
    pub execute: Option<(Ident, Vec<Expr>)>,
    /// The column names in `CREATE TABLE name (a, b, …) AS query`. They rename the first columns of the query.
    pub names: Vec<Ident>,
    /// Whether `CREATE TABLE … AS` fills the table. It is false for `WITH NO DATA`.
    pub with_data: bool,
    pub partition_by: Option<PartitionBy>,
    pub partition_of: Option<PartitionOf>,
    pub of_type: Option<OfType>,
    /// Whether the table keeps the history of its rows (`WITH SYSTEM VERSIONING`).
    pub is_versioned: bool,
    pub period: Option<Period>,
}

/// The clause `OF type` of a typed table, with the clauses that its list gives to columns.
#[derive(Debug, Clone, PartialEq)]
pub struct OfType {
    pub name: ObjectName,
    pub columns: Vec<(Ident, Vec<ColumnClause>)>,
}

/// The table clause `PERIOD FOR name (start, end)`. It names the two columns that hold the time range in which a row is
/// valid.
#[derive(Debug, Clone, PartialEq)]
pub struct Period {
    pub name: Ident,
    pub columns: [Ident; 2],
}

/// A list of options as pairs of a case-folded name and a value. An option without a value gets `true`.
pub type Options = Vec<(String, String)>;

/// The `LIKE source [INCLUDING …]` clause of `CREATE TABLE`, which copies the column definitions of another table.
#[derive(Debug, Clone, PartialEq)]
pub struct Like {
    /// The number of columns that the statement defines before this `LIKE` clause.
    pub position: usize,
    pub source: ObjectName,
    /// What `CREATE TABLE … (LIKE source INCLUDING …)` copies besides the columns, such as defaults or indexes. Each entry
    /// is a word from [`LIKE_OPTIONS`].
    pub included: Vec<&'static str>,
}

/// The words that may follow `INCLUDING` in `CREATE TABLE … (LIKE …)`. Compression, storage and statistics are accepted
/// but copy nothing, because NodeDB has no such settings.
pub const LIKE_OPTIONS: [&str; 9] = [
    "comments",
    "compression",
    "constraints",
    "defaults",
    "generated",
    "identity",
    "indexes",
    "statistics",
    "storage",
];

#[derive(Debug, Clone, PartialEq)]
pub struct ColumnDefinition {
    pub name: Ident,
    pub data_type: ast::DataType,
    pub clauses: Vec<ColumnClause>,
}

#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a column has few clauses")]
pub enum ColumnClause {
    Null,
    Collate(ObjectName),
    NotNull,
    Default(Expr),
    /// `GENERATED ALWAYS AS (…) STORED`.
    Generated(Expr),
    Embed(super::model::Embed),
    Identity(Identity, sequence::Options),
    /// A column constraint, stored as a table constraint on this one column.
    Constraint(Constraint),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Constraint {
    pub name: Option<Ident>,
    pub kind: ConstraintKind,
    pub attributes: Attributes,
}

/// The optional clauses of a constraint, such as `NOT VALID` and `DEFERRABLE`. Not every clause applies to every kind of
/// constraint.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attributes {
    pub is_not_valid: bool,
    pub timing: ReferenceTiming,
    /// Whether the unique constraint treats NULLs as duplicates of each other (`NULLS NOT DISTINCT`).
    pub nulls_are_equal: bool,
    /// Whether the key's last column, a period or a range, is marked `WITHOUT OVERLAPS`.
    pub is_without_overlaps: bool,
    /// Whether a unique constraint was written as a deferrable `PRIMARY KEY`.
    pub is_primary: bool,
    pub included: Vec<Ident>,
    /// The storage parameters of the constraint's index.
    pub options: Options,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Exclude {
    pub method: Option<Ident>,
    /// The columns or expressions that the `EXCLUDE` constraint compares, each with its operator, as in `room WITH =`.
    pub elements: Vec<(Element, String)>,
    pub condition: Option<Expr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Persistence {
    Permanent,
    Unlogged,
    Temporary,
}

#[derive(Debug, Clone, PartialEq)]

pub enum ConstraintKind {
    Check(Expr),
    PrimaryKey(Vec<Ident>),
    Unique(Vec<Ident>),
    ForeignKey(ForeignKey),
    Exclude(Exclude),
    /// `PRIMARY KEY USING INDEX` or `UNIQUE USING INDEX`: turns an existing index into a constraint.
    UsingIndex {
        index: Ident,
        is_primary: bool,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct ForeignKey {
    pub columns: Vec<Ident>,
    pub to: ObjectName,
    /// The referenced columns. Empty means the primary key of the referenced table.
    pub to_columns: Vec<Ident>,
    pub on_delete: ReferenceAction,
    pub on_update: ReferenceAction,
    pub is_match_full: bool,
    /// The columns listed after `ON DELETE SET NULL` or `ON DELETE SET DEFAULT`.
    pub set_columns: Vec<Ident>,
}

const AT_COMMIT: [(&str, AtCommit); 3] = [
    ("ON COMMIT PRESERVE ROWS", AtCommit::Stays),
    ("ON COMMIT DELETE ROWS", AtCommit::LosesRows),
    ("ON COMMIT DROP", AtCommit::Goes),
];

pub(super) const IDENTITIES: [(&str, Identity); 2] = [
    ("GENERATED ALWAYS AS IDENTITY", Identity::Always),
    ("GENERATED BY DEFAULT AS IDENTITY", Identity::ByDefault),
];

const ACTIONS: [(&str, ReferenceAction); 5] = [
    ("NO ACTION", ReferenceAction::NoAction),
    ("RESTRICT", ReferenceAction::Restrict),
    ("CASCADE", ReferenceAction::Cascade),
    ("SET NULL", ReferenceAction::SetNull),
    ("SET DEFAULT", ReferenceAction::SetDefault),
];

impl CreateTable {
    /// Creates a `CREATE TABLE` statement that has only a name and no columns.
    pub fn new(name: ObjectName) -> CreateTable {
        CreateTable {
            name,
            is_collection: false,
            is_temporary: false,
            is_unlogged: false,
            with_data: true,
            execute: None,
            partition_by: None,
            partition_of: None,
            of_type: None,
            is_versioned: false,
            period: None,
            if_not_exists: false,
            columns: Vec::new(),
            likes: Vec::new(),
            constraints: Vec::new(),
            options: Vec::new(),
            at_commit: None,
            names: Vec::new(),
            query: None,
        }
    }
}

impl ColumnDefinition {
    pub fn constraints(&self) -> impl Iterator<Item = &Constraint> {
        self.clauses.iter().filter_map(|clause| match clause {
            ColumnClause::Constraint(constraint) => Some(constraint),
            _ => None,
        })
    }
}

/// Parses persistence keywords such as `TEMPORARY` or `UNLOGGED`, which follow `CREATE [OR REPLACE]`.
pub(super) fn persistence(parser: &mut Parser) -> ParseResult<Persistence> {
    if parser.eat("unlogged") {
        return Ok(Persistence::Unlogged);
    }
    let has_scope = parser.eat("global") || parser.eat("local");
    let is_temporary = parser.eat("temp") || parser.eat("temporary");
    if has_scope && !is_temporary {
        parser.unexpected("TEMPORARY")
    } else if is_temporary {
        Ok(Persistence::Temporary)
    } else {
        Ok(Persistence::Permanent)
    }
}

/// Parses the name after `TABLESPACE`. Fails unless it is `pg_default`: only `SET TABLESPACE` makes a table cold.
pub(super) fn tablespace(parser: &mut Parser) -> ParseResult<()> {
    only_name(parser, "pg_default", "tablespace")
}

/// Parses the name of a table access method. Fails unless it is `heap`, the only one.
pub(super) fn access_method(parser: &mut Parser) -> ParseResult<()> {
    only_name(parser, "heap", "access method")
}

fn only_name(parser: &mut Parser, known: &str, kind: &str) -> ParseResult<()> {
    match fold(&parser.name()?)? {
        name if name == known => Ok(()),
        name => Err(Failure::new(
            SqlState::UndefinedObject,
            format!("{kind} \"{name}\" does not exist"),
        )
        .into()),
    }
}

/// Parses an optional `NULLS [NOT] DISTINCT`. Returns true for `NULLS NOT DISTINCT`.
pub(super) fn nulls_are_equal(parser: &mut Parser) -> bool {
    parser.choose(&[("nulls not distinct", true), ("nulls distinct", false)]) == Some(true)
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    parser.refuse(&["or replace"], " for a table")?;
    let persistence = persistence(parser)?;
    let is_collection = parser.eat("collection");
    if !is_collection {
        parser.need("table")?;
    }
    let if_not_exists = parser.eat("if not exists");
    let mut table = CreateTable {
        is_collection,
        is_temporary: persistence == Persistence::Temporary,
        is_unlogged: persistence == Persistence::Unlogged,
        if_not_exists,
        ..CreateTable::new(parser.qualified_name()?)
    };
    if let Some(name) = parser.after("of", Grammar::qualified_name)? {
        let columns = partition::elements(parser, &mut table)?;
        table.of_type = Some(OfType { name, columns });
    }
    table.partition_of =
        parser.after("partition of", |parser| partition::of(parser, &mut table))?;
    let has_names = matches!(parser.ahead(1), Token::Word(_)) && is_any(parser.ahead(2), ", )");
    if has_names && has_query(parser) {
        table.names = parser.optional_names()?;
    }
    let is_derived = table.partition_of.is_some() || table.of_type.is_some();
    let has_list = is_derived || parser.eat("(");
    if has_list && !is_derived && !parser.eat(")") {
        parser.list(|parser| element(parser, &mut table))?;
        parser.need(")")?;
    }
    parser.refuse(&["inherits"], " in CREATE TABLE")?;
    if has_list {
        table.partition_by = parser.after("partition by", partition::by)?;
    }
    parser.after("using", access_method)?;
    if is_collection && !has_list && !parser.sees("as") {
        // An engine that the statement names comes later, and counts.
        table
            .options
            .push(("engine".to_owned(), "document".to_owned()));
    }
    table.is_versioned = parser.eat("with system versioning");
    table
        .options
        .extend(parser.after("with", options)?.unwrap_or_default());
    table.is_versioned |= parser.eat("with system versioning");
    parser.eat("without oids");
    table.at_commit = parser.choose(&AT_COMMIT);
    parser.after("tablespace", tablespace)?;
    if !has_list && (parser.sees("as") || !is_collection) {
        parser.need("as")?;
        if parser.sees("execute") {
            table.execute = Some(super::cursor::execute_call(parser)?);
        } else {
            table.query = Some(super::data::query(parser)?);
        }
        table.with_data = super::view::with_data(parser);
    }
    Ok(SchemaStatement::CreateTable(table).into())
}

fn has_query(parser: &Parser) -> bool {
    let rest = (0..).map(|at| parser.ahead(at));
    rest.take_while(|token| **token != Token::EOF)
        .any(|token| is_any(token, "as"))
}

fn element(parser: &mut Parser, table: &mut CreateTable) -> ParseResult<()> {
    if parser.eat("like") {
        let (source, position) = (parser.qualified_name()?, table.columns.len());
        let mut is_included = [false; LIKE_OPTIONS.len()];
        while let Some(includes) = parser.choose(&[("including", true), ("excluding", false)]) {
            match LIKE_OPTIONS.iter().position(|option| parser.eat(option)) {
                Some(at) => is_included[at] = includes,
                None => parser.need("all").map(|()| is_included.fill(includes))?,
            }
        }
        let included = LIKE_OPTIONS.into_iter().zip(is_included);
        let included = included
            .filter_map(|(option, is)| is.then_some(option))
            .collect();
        table.likes.push(Like {
            position,
            source,
            included,
        });
    } else if parser.eat("period for") {
        if table.period.replace(period(parser)?).is_some() {
            return unsupported("a second period");
        }
    } else if sees_constraint(parser) {
        let mut constraint = constraint(parser)?;
        // A new table has no rows to check.
        constraint.attributes.is_not_valid = false;
        table.constraints.push(constraint);
    } else {
        table.columns.push(column(parser)?);
    }
    Ok(())
}

/// Parses the name and the two columns after `PERIOD FOR`.
pub(super) fn period(parser: &mut Parser) -> ParseResult<Period> {
    if parser.sees("system_time") {
        return Err(implicit_system_time().into());
    }
    let name = parser.name()?;
    match parser.names()?.try_into() {
        Ok(columns) => Ok(Period { name, columns }),
        Err(_) => invalid("a period has two columns"),
    }
}

fn implicit_system_time() -> Failure {
    Failure::unsupported("declaring the columns of system time")
        .with_hint("A table WITH SYSTEM VERSIONING has the columns row_start and row_end.")
}

/// The columns of a primary key or a unique constraint.
fn key_columns(parser: &mut Parser, attributes: &mut Attributes) -> ParseResult<Vec<Ident>> {
    parser.in_parentheses(|parser| {
        let columns = parser.list(Grammar::name)?;
        attributes.is_without_overlaps = parser.eat("without overlaps");
        Ok(columns)
    })
}

/// Parses a list of options in parentheses: `(name [=] value, name, …)`.
pub(super) fn options(parser: &mut Parser) -> ParseResult<Options> {
    parser.in_parentheses(|parser| {
        parser.list(|parser| {
            let name = option_name(parser)?;
            if !parser.eat("=") && is_any(parser.ahead(0), ", )") {
                return Ok((name, "true".to_owned()));
            }
            let value = match parser.number() {
                Some(number) => number,
                None if matches!(parser.ahead(0), Token::Word(_)) => parser.name()?.value,
                None => parser.string()?,
            };
            Ok((name, value))
        })
    })
}

/// Parses the possibly dotted name of an option or a setting, and returns it case-folded.
pub(super) fn option_name(parser: &mut Parser) -> ParseResult<String> {
    let mut name = fold(&parser.name()?)?;
    while parser.eat(".") {
        name = format!("{name}.{}", fold(&parser.name()?)?);
    }
    Ok(name)
}

pub(super) fn column(parser: &mut Parser) -> ParseResult<ColumnDefinition> {
    let name = parser.name()?;
    let data_type = data_type(parser)?;
    let clauses = clauses(parser, &name)?;
    Ok(ColumnDefinition {
        name,
        data_type,
        clauses,
    })
}

/// Parses the clauses after a column's type, such as its default and constraints.
pub(super) fn clauses(parser: &mut Parser, name: &Ident) -> ParseResult<Vec<ColumnClause>> {
    let mut clauses = Vec::new();
    // Values are compressed by their engine, whatever this says.
    parser.after("compression", super::alter_table::compression)?;
    loop {
        parser.refuse(&["storage", "options"], " for a column")?;
        let label = parser.after("constraint", Grammar::name)?;
        let clause = if parser.eat("null") {
            ColumnClause::Null
        } else if parser.eat("collate") {
            ColumnClause::Collate(super::collation::of_column(parser, &clauses)?)
        } else if parser.eat("not null") {
            ColumnClause::NotNull
        } else if parser.eat("default") {
            match parser.expr()? {
                // A default ends before COLLATE, unless it is in parentheses.
                Expr::Collate { expr, collation } => {
                    clauses.push(ColumnClause::Default(*expr));
                    ColumnClause::Collate(collation)
                }
                value => ColumnClause::Default(value),
            }
        } else if let Some(identity) = parser.choose(&IDENTITIES) {
            let options = parser
                .sees("(")
                .then(|| parser.in_parentheses(sequence::options));
            ColumnClause::Identity(identity, options.transpose()?.unwrap_or_default())
        } else if parser.sees("generated always as row") {
            return Err(implicit_system_time().into());
        } else if parser.eat("generated always as") {
            let value = parser.in_parentheses(Grammar::expr)?;
            if !parser.eat("stored") {
                return unsupported("a generated column that is not STORED");
            }
            ColumnClause::Generated(value)
        } else if parser.eat("embed") {
            ColumnClause::Embed(super::model::embed(parser)?)
        } else if is_any(parser.ahead(0), "check primary unique references") {
            ColumnClause::Constraint(constraint_body(parser, label, Some(name))?)
        } else if label.is_some() {
            return parser.unexpected("a constraint");
        } else {
            check_clauses(name, &clauses)?;
            return Ok(clauses);
        };
        clauses.push(clause);
    }
}

/// Refuses clauses of a column that contradict each other.
fn check_clauses(column: &Ident, clauses: &[ColumnClause]) -> ParseResult<()> {
    let defaults = clauses
        .iter()
        .filter(|c| matches!(c, ColumnClause::Default(_)));
    let problem = if defaults.count() > 1 {
        "multiple default values specified"
    } else if clauses.contains(&ColumnClause::Null) && clauses.contains(&ColumnClause::NotNull) {
        "conflicting NULL/NOT NULL declarations"
    } else {
        return Ok(());
    };
    invalid(format!("{problem} for column \"{}\"", fold(column)?))
}

pub(crate) fn data_type(parser: &mut Parser) -> ParseResult<ast::DataType> {
    Ok(crate::data_type::data_type(parser)?)
}

pub(super) fn sees_constraint(parser: &Parser) -> bool {
    let starts = [
        "constraint",
        "check",
        "unique",
        "primary key",
        "foreign key",
        "exclude (",
        "exclude using",
    ];
    starts.iter().any(|words| parser.sees(words))
}

/// Parses a table constraint, which lists its own columns.
pub(super) fn constraint(parser: &mut Parser) -> ParseResult<Constraint> {
    let name = parser.after("constraint", Grammar::name)?;
    constraint_body(parser, name, None)
}

/// `of`: the column in whose definition it stands.
fn constraint_body(
    parser: &mut Parser,
    name: Option<Ident>,
    of: Option<&Ident>,
) -> ParseResult<Constraint> {
    let columns =
        |parser: &mut Parser| of.map_or_else(|| parser.names(), |column| Ok(vec![column.clone()]));
    let mut attributes = Attributes::default();
    let mut kind = if parser.eat("check") {
        ConstraintKind::Check(parser.in_parentheses(Grammar::expr)?)
    } else if let Some(is_primary) = parser.choose(&[("primary key", true), ("unique", false)]) {
        attributes.nulls_are_equal = !is_primary && nulls_are_equal(parser);
        if of.is_none() && parser.eat("using index") {
            ConstraintKind::UsingIndex {
                index: parser.name()?,
                is_primary,
            }
        } else {
            let columns = match of {
                Some(column) => vec![column.clone()],
                None => key_columns(parser, &mut attributes)?,
            };
            if is_primary {
                ConstraintKind::PrimaryKey(columns)
            } else {
                ConstraintKind::Unique(columns)
            }
        }
    } else if parser.eat("exclude") {
        ConstraintKind::Exclude(Exclude {
            method: parser.after("using", Grammar::name)?,
            elements: parser.in_parentheses(|parser| parser.list(excluded_element))?,
            condition: None,
        })
    } else {
        if of.is_none() {
            parser.need("foreign key")?;
        }
        let columns = columns(parser)?;
        ConstraintKind::ForeignKey(references(parser, columns)?)
    };
    let has_index = !matches!(
        kind,
        ConstraintKind::Check(_) | ConstraintKind::ForeignKey(_)
    );
    if has_index {
        attributes.included = parser.after("include", Grammar::names)?.unwrap_or_default();
        attributes.options = parser.after("with", options)?.unwrap_or_default();
        parser.after("using index tablespace", tablespace)?;
    }
    if let ConstraintKind::Exclude(exclude) = &mut kind {
        exclude.condition = parser.after("where", |parser| parser.in_parentheses(Grammar::expr))?;
    }
    for _ in 0..2 {
        // No table inherits from another.
        parser.eat("no inherit");
        attributes.is_not_valid |= of.is_none() && parser.eat("not valid");
        if attributes.timing == ReferenceTiming::Always {
            attributes.timing = timing(parser)?;
        }
    }
    let is_deferrable = attributes.timing != ReferenceTiming::Always;
    if is_deferrable
        && !attributes.is_without_overlaps
        && let ConstraintKind::PrimaryKey(columns) = &kind
    {
        (kind, attributes.is_primary) = (ConstraintKind::Unique(columns.clone()), true);
    }
    match kind {
        ConstraintKind::Check(_) if is_deferrable => unsupported("a deferrable check constraint"),
        ConstraintKind::PrimaryKey(_) | ConstraintKind::UsingIndex { .. } if is_deferrable => {
            unsupported("DEFERRABLE with USING INDEX, or for a primary key WITHOUT OVERLAPS")
        }
        _ if has_index && attributes.is_not_valid => {
            unsupported("NOT VALID for a constraint with an index")
        }
        kind => Ok(Constraint {
            name,
            kind,
            attributes,
        }),
    }
}

/// `element WITH operator`.
fn excluded_element(parser: &mut Parser) -> ParseResult<(Element, String)> {
    let (element, mut operator) = (index::element(parser)?, String::new());
    parser.need("with")?;
    let is_enclosed = parser.eat("operator (");
    parser.eat("pg_catalog .");
    while !is_any(parser.ahead(0), ", )") {
        let part = parser.ahead(0).to_string();
        if !part.bytes().all(|byte| b"+-*/<>=~!@#%^&|?".contains(&byte)) {
            break;
        }
        operator.push_str(&part);
        parser.skip();
    }
    if is_any(parser.ahead(1), ".") {
        unsupported("an operator of another schema in an exclusion constraint")
    } else if operator.is_empty() || is_enclosed && !parser.eat(")") {
        parser.unexpected("an operator")
    } else {
        Ok((element, operator))
    }
}

fn references(parser: &mut Parser, columns: Vec<Ident>) -> ParseResult<ForeignKey> {
    parser.need("references")?;
    let (to, to_columns) = (parser.qualified_name()?, parser.optional_names()?);
    parser.refuse(&["match partial"], "")?;
    let is_match_full =
        parser.choose(&[("match full", true), ("match simple", false)]) == Some(true);
    let action = |parser: &mut Parser| match parser.choose(&ACTIONS) {
        Some(action @ (ReferenceAction::SetNull | ReferenceAction::SetDefault)) => {
            Ok((action, parser.optional_names()?))
        }
        Some(action) => Ok((action, Vec::new())),
        None => parser.unexpected("a referential action"),
    };
    let mut on_delete = parser.after("on delete", action)?;
    let on_update = parser.after("on update", action)?;
    if on_delete.is_none() {
        on_delete = parser.after("on delete", action)?;
    }
    if on_update
        .as_ref()
        .is_some_and(|(_, columns)| !columns.is_empty())
    {
        return unsupported("a list of columns in ON UPDATE");
    }
    let (on_delete, set_columns) = on_delete.unwrap_or((ReferenceAction::NoAction, Vec::new()));
    Ok(ForeignKey {
        columns,
        to,
        to_columns,
        on_delete,
        on_update: on_update.map_or(ReferenceAction::NoAction, |(action, _)| action),
        is_match_full,
        set_columns,
    })
}

/// Parses a constraint's optional `[NOT] DEFERRABLE` and `INITIALLY …` clauses, in either order.
pub(super) fn timing(parser: &mut Parser) -> ParseResult<ReferenceTiming> {
    let deferrable = [("deferrable", true), ("not deferrable", false)];
    let mut is_deferrable = parser.choose(&deferrable);
    let is_deferred =
        parser.choose(&[("initially deferred", true), ("initially immediate", false)]);
    while let Some(again) = parser.choose(&deferrable) {
        if *is_deferrable.get_or_insert(again) != again {
            return invalid("conflicting constraint properties");
        }
    }
    parser.refuse(&["not enforced"], "")?;
    Ok(match (is_deferrable, is_deferred) {
        (Some(false), Some(true)) => {
            return invalid("constraint declared INITIALLY DEFERRED must be DEFERRABLE");
        }
        (_, Some(true)) => ReferenceTiming::Deferred,
        (Some(true), _) => ReferenceTiming::Immediate,
        _ => ReferenceTiming::Always,
    })
}

/// Returns the SQL keywords that are paired with `value` in `choices`. This is the reverse of [`Grammar::choose`].
pub(super) fn phrase_of<T: PartialEq>(choices: &[(&'static str, T)], value: &T) -> &'static str {
    let found = choices.iter().find(|(_, choice)| choice == value);
    found.map_or("", |(phrase, _)| phrase)
}

/// Prints options after `words`, if there are any.
pub(super) fn put_options(words: &str, options: &Options, out: &mut Printer<'_>) {
    let options = options
        .iter()
        .map(|(name, value)| (Name(name), " = ", Literal(value)));
    out.put(items(words, &options.collect::<Vec<_>>(), ")"));
}

impl Print for CreateTable {
    fn print(&self, out: &mut Printer<'_>) {
        let kind = if self.is_collection {
            "COLLECTION "
        } else {
            "TABLE "
        };
        out.put((
            "CREATE ",
            when(self.is_temporary, "TEMPORARY "),
            when(self.is_unlogged, "UNLOGGED "),
            kind,
        ));
        out.put((when(self.if_not_exists, "IF NOT EXISTS "), &self.name));
        out.put(items(" (", &self.names, ")"));
        if let Some(of) = &self.partition_of {
            of.put(&self.constraints, out);
        } else if let Some(of) = &self.of_type {
            out.put((" OF ", &of.name));
            partition::put_elements(&of.columns, &self.constraints, out);
        } else if self.query.is_none() && self.execute.is_none() {
            let mut elements: Vec<&dyn Print> = self.columns.iter().map(|c| c as _).collect();
            for like in self.likes.iter().rev() {
                elements.insert(like.position, like);
            }
            elements.extend(self.period.iter().map(|period| period as &dyn Print));
            elements.extend(self.constraints.iter().map(|c| c as &dyn Print));
            out.put((" (", elements, ")"));
        }
        out.put(clause(" PARTITION BY ", &self.partition_by));
        out.put(when(self.is_versioned, " WITH SYSTEM VERSIONING"));
        put_options(" WITH (", &self.options, out);
        out.put(
            self.at_commit
                .map(|action| (" ", phrase_of(&AT_COMMIT, &action))),
        );
        if let Some((name, arguments)) = &self.execute {
            out.put((" AS EXECUTE ", name, items(" (", arguments, ")")));
        }
        out.put((
            clause(" AS ", &self.query),
            when(!self.with_data, " WITH NO DATA"),
        ));
    }
}

impl Print for Period {
    fn print(&self, out: &mut Printer<'_>) {
        let [start, end] = &self.columns;
        out.put(("PERIOD FOR ", &self.name, (" (", start, ", ", end, ")")));
    }
}

impl Print for Like {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("LIKE ", &self.source));
        self.included
            .iter()
            .for_each(|option| out.put((" INCLUDING ", option)));
    }
}

impl Print for ColumnDefinition {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.name, " ", &self.data_type, Spaced(&self.clauses)));
    }
}

impl Print for ColumnClause {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ColumnClause::Null => out.put("NULL"),
            ColumnClause::Collate(name) => out.put(("COLLATE ", name)),
            ColumnClause::NotNull => out.put("NOT NULL"),
            ColumnClause::Default(value) => out.put(("DEFAULT ", value)),
            ColumnClause::Generated(value) => out.put(("GENERATED ALWAYS AS (", value, ") STORED")),
            ColumnClause::Embed(embed) => out.put(embed),
            ColumnClause::Identity(identity, options) => {
                let options = (!options.0.is_empty()).then_some((" (", options, " )"));
                out.put((phrase_of(&IDENTITIES, identity), options));
            }
            ColumnClause::Constraint(constraint) => constraint.put(false, out),
        }
    }
}

impl Print for Constraint {
    fn print(&self, out: &mut Printer<'_>) {
        self.put(true, out);
    }
}

impl Constraint {
    /// Creates a constraint without optional clauses.
    pub fn new(name: Option<Ident>, kind: ConstraintKind) -> Constraint {
        let attributes = Attributes::default();
        Constraint {
            name,
            kind,
            attributes,
        }
    }

    fn put(&self, names_columns: bool, out: &mut Printer<'_>) {
        out.put(self.name.as_ref().map(|name| ("CONSTRAINT ", name, " ")));
        let attributes = &self.attributes;
        let overlaps = when(attributes.is_without_overlaps, " WITHOUT OVERLAPS");
        let list = |columns| names_columns.then_some((" (", columns, overlaps, ")"));
        match &self.kind {
            ConstraintKind::Check(condition) => out.put(("CHECK (", condition, ")")),
            ConstraintKind::PrimaryKey(columns) => out.put(("PRIMARY KEY", list(columns))),
            ConstraintKind::Unique(columns) => {
                out.put((
                    if attributes.is_primary {
                        "PRIMARY KEY"
                    } else {
                        "UNIQUE"
                    },
                    when(attributes.nulls_are_equal, " NULLS NOT DISTINCT"),
                    list(columns),
                ));
            }
            ConstraintKind::UsingIndex { index, is_primary } => {
                out.put((
                    if *is_primary { "PRIMARY KEY" } else { "UNIQUE" },
                    " USING INDEX ",
                    index,
                ));
            }
            ConstraintKind::Exclude(exclude) => {
                let elements = exclude
                    .elements
                    .iter()
                    .map(|(element, operator)| (element, " WITH ", Words(operator)));
                out.put((
                    "EXCLUDE",
                    clause(" USING ", &exclude.method),
                    " (",
                    elements.collect::<Vec<_>>(),
                    ")",
                ));
            }
            ConstraintKind::ForeignKey(key) => {
                out.put(list(&key.columns).map(|columns| ("FOREIGN KEY", columns, " ")));
                out.put((
                    "REFERENCES ",
                    &key.to,
                    items("(", &key.to_columns, ")"),
                    when(key.is_match_full, " MATCH FULL"),
                ));
                for (event, action) in [
                    (" ON UPDATE ", key.on_update),
                    (" ON DELETE ", key.on_delete),
                ] {
                    out.put(
                        (action != ReferenceAction::NoAction)
                            .then(|| (event, phrase_of(&ACTIONS, &action))),
                    );
                }
                out.put(items(" (", &key.set_columns, ")"));
            }
        }
        out.put(items(" INCLUDE (", &attributes.included, ")"));
        put_options(" WITH (", &attributes.options, out);
        if let ConstraintKind::Exclude(Exclude {
            condition: Some(condition),
            ..
        }) = &self.kind
        {
            out.put((" WHERE (", condition, ")"));
        }
        out.put((
            timing_words(attributes.timing),
            when(attributes.is_not_valid, " NOT VALID"),
        ));
    }
}

/// Returns the `DEFERRABLE` clause for a constraint's timing, with a leading space. It is empty for a constraint that is
/// not deferrable.
pub fn timing_words(timing: ReferenceTiming) -> &'static str {
    match timing {
        ReferenceTiming::Always => "",
        ReferenceTiming::Immediate => " DEFERRABLE",
        ReferenceTiming::Deferred => " DEFERRABLE INITIALLY DEFERRED",
    }
}
